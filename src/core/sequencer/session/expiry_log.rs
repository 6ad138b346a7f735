//! Logs expired sessions, at a bounded rate.
//!
//! A leader knows the address only of clients that have written since its election. The server that
//! held the connection may know more, so it logs the expiry too.

use crate::acl::identities::Identities;
use crate::tree::TreeView;

const WINDOW_MS: u64 = 10_000;
const LINES_PER_WINDOW: u32 = 100;

#[derive(Default)]
pub(crate) struct ExpiryLog {
    window: u64,
    lines: u32,
    suppressed: u64,
}

impl ExpiryLog {
    /// `state` is a tree that still has the session. `now_ms` is Unix time.
    pub(crate) fn log(
        &mut self,
        session: i64,
        client: Option<&Identities>,
        state: Option<&TreeView>,
        now_ms: i64,
    ) {
        let Some(suppressed) = self.admit(now_ms as u64) else {
            return;
        };
        let record = state.and_then(|state| state.session(session));
        let address = client.and_then(Identities::address);
        tracing::info!(
            session = %format_args!("{session:#x}"),
            address = address.map(|address| tracing::field::display(address.to_canonical())),
            user = client.map(Identities::name).filter(|name| !name.is_empty()),
            server = record.map(|record| record.owner.server),
            timeout_ms = record.map(|record| record.timeout_ms),
            ephemerals = record.map(|record| record.ephemeral_count()),
            suppressed = (suppressed > 0).then_some(suppressed),
            "session expired: no request or ping within its timeout"
        );
    }

    /// If a line may be logged, returns the number that were suppressed since the last one.
    fn admit(&mut self, now_ms: u64) -> Option<u64> {
        if self.window != now_ms / WINDOW_MS {
            self.window = now_ms / WINDOW_MS;
            self.lines = 0;
        }
        if self.lines == LINES_PER_WINDOW {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storm_of_expiries_is_counted_instead_of_logged() {
        let mut log = ExpiryLog::default();
        assert_eq!((0..5000).filter_map(|ms| log.admit(ms)).count(), 100);
        assert_eq!(log.admit(WINDOW_MS), Some(4900));
    }
}
