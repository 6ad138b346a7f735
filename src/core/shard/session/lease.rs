//! Disconnects the clients whose sessions the server's lease (`handoff::lease`) no longer covers.

use crate::handoff::lease::{ServerLease, lease_ms};
use crate::shard::Shard;
use crate::shard::connection::conn::ConnPhase;
use falconer_wire::mutant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Each check looks this far ahead, so that the loop iterations in between need none.
const CHECK_EVERY_MS: u64 = 100;

/// One shard's view of the lease.
#[derive(Default)]
pub(crate) struct ShardLease {
    server: Arc<ServerLease>,
    is_enforced: bool,
    ran_ms: Arc<AtomicU64>,
    /// When this shard last began to accept clients.
    opened_ms: u64,
    next_check_ms: u64,
}

impl ShardLease {
    /// The leader starts the timeout of every session on this shard after this time, so it is as
    /// good as a renewal. The first clients need not wait for one.
    pub(crate) fn on_opened(&mut self, now_ms: u64) {
        self.opened_ms = now_ms;
        self.server.on_opened(now_ms);
    }

    /// Returns a test of whether the lease lasts until the next check for a session timeout.
    pub(crate) fn coverage(&self) -> impl Fn(i32) -> bool + use<> {
        let is_enforced = self.is_enforced && !mutant!(RespondsWithoutLease);
        let from_ms = self.server.renewed_ms().max(self.opened_ms);
        let until_ms = self.next_check_ms;
        move |timeout_ms| !is_enforced || until_ms <= from_ms + lease_ms(timeout_ms as u64)
    }
}

impl Shard {
    pub(crate) fn set_lease(&mut self, server: Arc<ServerLease>) {
        self.cx.lease = ShardLease {
            ran_ms: server.add_shard(),
            server,
            // No other server can expire the sessions of a standalone one.
            is_enforced: !self.cx.config.alone,
            ..ShardLease::default()
        };
    }

    /// Must run before anything that can produce a response or an event in this loop iteration.
    #[inline]
    pub(crate) fn check_lease(&mut self) {
        if self.cx.now_ms >= self.cx.lease.next_check_ms {
            self.close_uncovered_sessions();
        }
    }

    #[cold]
    fn close_uncovered_sessions(&mut self) {
        let lease = &mut self.cx.lease;
        lease.ran_ms.store(self.cx.now_ms, Ordering::Relaxed);
        lease.next_check_ms = self.cx.now_ms + CHECK_EVERY_MS;

        let covers = lease.coverage();
        if covers(0) {
            return;
        }

        // A read-only client has been told that its server has no quorum.
        let clients = self.close_where(|conn| {
            matches!(conn.phase, ConnPhase::Open | ConnPhase::Attaching)
                && !conn.is_read_only()
                && !covers(conn.timeout_ms)
        });
        if clients > 0 {
            falconer_wire::mark!("clients disconnected because the lease expired");
            tracing::warn!(
                clients,
                "lease expired; disconnecting clients. This server has lost contact with the \
                 quorum, or one of its threads is stalled"
            );
        }
    }
}
