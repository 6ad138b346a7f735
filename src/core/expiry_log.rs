//! Logs expired sessions, at a bounded rate.
//!
//! The sequencer that expires a session knows the cause, but has the address only if the client has
//! written through it. So the shard that held the last connection logs a line too.

use crate::acl::identities::Identities;
use falconer_tree::TreeView;
use std::net::IpAddr;

const WINDOW_MS: u64 = 10_000;
const LINES_PER_WINDOW: u32 = 100;

#[derive(Default)]
pub(crate) struct ExpiryLog {
    window: u64,
    lines: u32,
    suppressed: u64,
}

impl ExpiryLog {
    /// `state` is a tree that still has the session.
    pub(crate) fn log_global(
        &mut self,
        session: i64,
        client: Option<&Identities>,
        state: &TreeView,
        now_ms: u64,
    ) {
        let Some(suppressed) = self.admit(now_ms) else {
            return;
        };
        let record = state.session(session);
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

    pub(crate) fn log_local(&mut self, session: i64, timeout_ms: i32, now_ms: u64) {
        let Some(suppressed) = self.admit(now_ms) else {
            return;
        };
        tracing::info!(
            session = %format_args!("{session:#x}"),
            timeout_ms,
            suppressed = (suppressed > 0).then_some(suppressed),
            "local session expired: no request or ping within its timeout"
        );
    }

    pub(crate) fn log_last_address(&mut self, session: i64, address: IpAddr, now_ms: u64) {
        let Some(suppressed) = self.admit(now_ms) else {
            return;
        };
        tracing::info!(
            session = %format_args!("{session:#x}"),
            %address,
            suppressed = (suppressed > 0).then_some(suppressed),
            "a disconnected client has lost its session"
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
