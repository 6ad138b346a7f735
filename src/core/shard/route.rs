//! Closing connections after a change of leader generation or a replacement of the whole state.
//!
//! A connection is closed whenever the outcome of its requests or the continuity of its watches is unknown.

use super::Shard;
use super::conn::{ClientConn, ConnPhase, QueuedRequest};
use super::reads::ChildListCache;
use super::session::SessionsPerAddress;
use crate::conn_id::ConnId;
use crate::tree::TreeView;
use std::sync::Arc;

impl Shard {
    /// Handles a change of the leader generation or of whether the server is open. The old leader may or may not have ordered the requests
    /// in flight, so their connections are closed before later requests can overtake them. A new generation does not affect other
    /// connections.
    pub(super) fn on_leader_generation(&mut self, number: u32, open: bool) {
        let is_lost = std::mem::replace(&mut self.leader_generation, number) != number;
        self.open = open;
        let under_way = |conn: &ClientConn| is_lost && conn.pending.iter().any(|p| matches!(p, QueuedRequest::Submitted(_)));
        // Read-only connections are served only without a leader and all others only with one. Four-letter commands need no leader.
        let out_of_place = |conn: &ClientConn| open == conn.reader_heard_ms.is_some() && conn.phase != ConnPhase::FourLetter;
        self.close_where(|conn| out_of_place(conn) || under_way(conn));
    }

    /// Switches to the newer state from another server's snapshot. Closes all connections, because the watch events and responses of the
    /// skipped transactions are lost.
    pub fn replace_state(&mut self, state: Arc<TreeView>) {
        self.reset_sessions();
        self.deferred.clear();
        (self.applied, self.state) = (state.applied(), state);
    }

    /// Closes all connections and drops the state derived from the old tree.
    pub(super) fn reset_sessions(&mut self) {
        self.evict();
        (self.sessions_per_address, self.children_cache) = (SessionsPerAddress::default(), ChildListCache::default());
    }

    /// Closes every connection that may have observed the current state.
    pub fn evict(&mut self) {
        self.close_where(|conn| conn.phase != ConnPhase::FourLetter);
    }

    /// Closes `percentage` percent of the open connections, rounded, so that their clients move to other servers. Returns the number
    /// closed.
    pub fn shed(&mut self, percentage: usize) -> usize {
        let open = self.conns().filter(|conn| conn.phase == ConnPhase::Open).map(|conn| conn.id);
        // Spread the selection evenly, because clients that connected together are often of the same kind.
        let upto = |at: usize| (at * percentage + 50) / 100;
        let doomed: Vec<ConnId> = open.enumerate().filter(|(at, _)| upto(at + 1) > upto(*at)).map(|(_, id)| id).collect();
        self.close_all(&doomed);
        doomed.len()
    }

    fn close_where(&mut self, doomed: impl Fn(&ClientConn) -> bool) {
        let ids: Vec<ConnId> = self.conns().filter(|conn| doomed(conn)).map(|conn| conn.id).collect();
        self.close_all(&ids);
    }

    fn close_all(&mut self, ids: &[ConnId]) {
        for id in ids {
            self.with_conn(*id, |replica, conn| replica.close(conn));
        }
    }
}
