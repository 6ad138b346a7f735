//! Decides what becomes of the clients whose sessions the server's lease (`handoff::lease`) no
//! longer covers.
//!
//! Safety needs only silence, and a closed connection costs its client a lock or a leadership. So a
//! shard withholds its output while it expects a renewal, and closes a connection when moving can
//! help the client or its time runs out.

use crate::conn_id::ConnId;
use crate::handoff::lease::{ServerLease, lease_ms};
use crate::shard::Shard;
use crate::shard::connection::conn::{ClientConn, ConnPhase, QueuedRequest};
use crate::shard::context::ShardContext;
use falconer_wire::mutant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Each check looks this far ahead, so that the loop iterations in between need none.
const CHECK_EVERY_MS: u64 = 100;

/// What the lease allows a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaseVerdict {
    Respond,
    /// Requests are executed, but no output is sent.
    Withhold,
    Disconnect,
}

/// One shard's view of the lease.
pub(crate) struct ShardLease {
    server: Arc<ServerLease>,
    is_enforced: bool,
    ran_ms: Arc<AtomicU64>,
    /// When this shard last began to accept clients.
    opened_ms: u64,
    next_check_ms: u64,
    /// The last check has left a connection at [`LeaseVerdict::Withhold`].
    is_withholding: bool,
}

impl ShardLease {
    pub(crate) fn new(server: Arc<ServerLease>, is_standalone: bool) -> ShardLease {
        ShardLease {
            ran_ms: server.add_shard(),
            server,
            // No other server can expire the sessions of a standalone one.
            is_enforced: !is_standalone,
            opened_ms: 0,
            next_check_ms: 0,
            is_withholding: false,
        }
    }

    /// The leader starts the timeout of every session on this shard after this time, so it is as
    /// good as a renewal. The first clients need not wait for one.
    pub(crate) fn on_opened(&mut self, now_ms: u64) {
        self.opened_ms = now_ms;
        self.server.on_opened(now_ms);
    }

    /// Returns whether the lease for a session timeout lasts until the next check.
    pub(crate) fn covers(&self, timeout_ms: i32) -> bool {
        self.overrun_ms(timeout_ms) == 0
    }

    /// Returns for how long the lease for a session timeout will have ended at the next check.
    fn overrun_ms(&self, timeout_ms: i32) -> u64 {
        if !self.is_enforced || mutant!(RespondsWithoutLease) {
            return 0;
        }
        let from_ms = self.server.renewed_ms().max(self.opened_ms);
        self.next_check_ms
            .saturating_sub(from_ms + lease_ms(timeout_ms as u64))
    }

    /// Returns when the shard must run to release withheld output. A renewal does not wake it.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        self.is_withholding.then_some(self.next_check_ms)
    }
}

/// Returns whether a request in flight may make the connection's local session a global one.
fn may_be_upgrading(conn: &ClientConn) -> bool {
    let is_submitted = |request: &QueuedRequest| matches!(request, QueuedRequest::Submitted(_));
    conn.session.has_asked_for_upgrade && conn.pending.iter().any(is_submitted)
}

impl ShardContext {
    /// Returns whether `session`, if it exists at all, is a local one that this server can keep.
    ///
    /// Its client gains nothing by leaving. A sequencer that runs closes the server to clients by
    /// itself, after `leaderless_ms`.
    pub(super) fn is_tied_to_server(&self, session: i64) -> bool {
        self.config.local_sessions
            && session != 0
            && self.state.session(session).is_none()
            && self.lease.server.is_sequencer_running(self.now_ms)
    }

    /// Returns whether no other server can expire the session of an open connection, or take it
    /// over.
    pub(crate) fn needs_no_lease(&self, conn: &ClientConn) -> bool {
        self.is_tied_to_server(conn.session.id()) && !may_be_upgrading(conn)
    }

    fn lease_verdict(&self, conn: &ClientConn) -> LeaseVerdict {
        let timeout_ms = match conn.phase {
            ConnPhase::Open | ConnPhase::Attaching => conn.session.timeout_ms(),
            ConnPhase::Parked { request, .. } => request.timeout_ms,
            ConnPhase::Handshake | ConnPhase::FourLetter | ConnPhase::Closing => return conn.lease,
        };

        // A read-only client has been told that its server has no quorum.
        let overrun_ms = self.lease.overrun_ms(timeout_ms);
        if overrun_ms == 0 || conn.session.is_read_only() {
            return LeaseVerdict::Respond;
        }

        // Only the sequencer's response shows whether the session that is being resumed is local.
        let is_tied_to_server = self.is_tied_to_server(conn.session.id());
        if conn.phase == ConnPhase::Attaching && is_tied_to_server {
            return LeaseVerdict::Withhold;
        }

        // Any other client that is still connecting loses nothing by trying another server.
        if conn.phase != ConnPhase::Open || mutant!(DisconnectsWhenLeaseEnds) {
            return LeaseVerdict::Disconnect;
        }

        if self.needs_no_lease(conn) {
            return LeaseVerdict::Respond;
        }

        // The session can expire one timeout after the lease. Some clients never give up on a silent
        // server, and they too need time to move.
        let has_time = overrun_ms <= timeout_ms as u64 / 2;
        if has_time && (is_tied_to_server || self.lease.server.expects_renewal(self.now_ms)) {
            LeaseVerdict::Withhold
        } else {
            LeaseVerdict::Disconnect
        }
    }
}

impl Shard {
    /// Returns whether the connection is closing because the lease has ended.
    pub fn has_lost_lease(&self, id: ConnId) -> bool {
        let conn = self.cx.conns.get(id);
        conn.is_some_and(|conn| conn.lease == LeaseVerdict::Disconnect)
    }

    /// Must run before anything that can produce a response or an event in this loop iteration.
    #[inline]
    pub(crate) fn check_lease(&mut self) {
        if self.cx.now_ms >= self.cx.lease.next_check_ms {
            self.enforce_lease();
        }
    }

    #[cold]
    fn enforce_lease(&mut self) {
        let now_ms = self.cx.now_ms;
        let lease = &mut self.cx.lease;
        lease.next_check_ms = now_ms + CHECK_EVERY_MS;
        let last_ran_ms = lease.ran_ms.load(Ordering::Relaxed);
        lease.server.on_thread_ran(last_ran_ms, now_ms);

        if lease.is_withholding || !lease.covers(0) {
            self.apply_lease_verdicts();
        }

        // This allows a renewal. Any earlier, one could hide that a connection's time has run out.
        self.cx.lease.ran_ms.store(now_ms, Ordering::Relaxed);
    }

    fn apply_lease_verdicts(&mut self) {
        let mut changes = Vec::new();
        let mut withheld = 0;
        for conn in self.cx.conns.iter() {
            let verdict = self.cx.lease_verdict(conn);
            withheld += usize::from(verdict == LeaseVerdict::Withhold);
            if verdict != conn.lease {
                changes.push((conn.id, verdict));
            }
        }

        let mut disconnected = 0;
        for (id, verdict) in changes {
            self.with_conn(id, |shard, conn| {
                if verdict == LeaseVerdict::Disconnect {
                    disconnected += 1;
                    shard.cx.close(conn);
                }
                conn.lease = verdict;
            });
        }

        let was_withholding = std::mem::replace(&mut self.cx.lease.is_withholding, withheld > 0);
        if withheld > 0 && !was_withholding {
            falconer_wire::mark!("responses withheld because the lease expired");
            tracing::warn!(
                clients = withheld,
                "lease expired; withholding responses until it is renewed"
            );
        }
        if disconnected > 0 {
            falconer_wire::mark!("clients disconnected because the lease expired");
            tracing::warn!(
                clients = disconnected,
                "lease expired; disconnecting clients. This server has lost contact with the \
                 quorum, or one of its threads is stalled"
            );
        }
    }
}

#[cfg(test)]
mod tests;
