//! Graceful shutdown of a shard. Requests already received get a response; further input is not read and so never executed.
//!
//! In an ensemble, connections are closed a few at a time because each client reconnects to another server at once. They are served
//! normally until then. All are dismissed within [`DISMISSAL_MS`], regardless of their number.

use super::conn::{ClientConn, ConnPhase};
use super::{Shard, ShardAction};

/// Resuming a session with a hundred watches costs another server about 100 us.
const DISMISSED_PER_MS: usize = 5;
const DISMISSED_AT_ONCE: usize = 50;
const DISMISSAL_MS: usize = 700;

#[derive(Clone, Copy)]
pub(super) struct ShardShutdown {
    since_ms: u64,
    /// Connections in slots below this index have been dismissed.
    slots: usize,
}

impl Shard {
    /// Begins shutdown. The event loop must keep running until [`Shard::has_dismissed_all`].
    pub fn leave(&mut self) {
        self.leaving = Some(ShardShutdown { since_ms: self.now_ms, slots: 0 });
        self.dismiss();
    }

    pub fn has_dismissed_all(&self) -> bool {
        self.leaving.is_some_and(|leaving| leaving.slots == self.conns.len())
    }

    /// Stops reading from the connections that are due to close.
    pub(super) fn dismiss(&mut self) {
        let Some(ShardShutdown { since_ms, slots: from }) = self.leaving else { return };
        let all = self.conns.len();
        let due = DISMISSED_AT_ONCE + (self.now_ms - since_ms) as usize * all.div_ceil(DISMISSAL_MS).max(DISMISSED_PER_MS);
        let slots = if self.config.alone || self.stats.connections <= DISMISSED_AT_ONCE as u64 { all } else { due.clamp(from, all) };
        self.leaving = Some(ShardShutdown { since_ms, slots });
        for slot in from..slots {
            if let Some(id) = self.conns[slot].as_ref().map(|conn| conn.id) {
                self.actions.push_back(ShardAction::Pause(id));
                self.with_conn(id, |replica, conn| replica.run(conn));
            }
        }
    }

    pub(super) fn is_dismissed(&self, conn: &ClientConn) -> bool {
        self.leaving.is_some_and(|leaving| conn.id.slot() < leaving.slots)
    }

    /// Closes a connection that has nothing pending, so that its client moves to another server.
    pub(super) fn close_if_drained(&mut self, conn: &mut ClientConn) {
        if conn.pending.is_empty() && !conn.waits && !conn.backlog.awaits() && conn.phase != ConnPhase::FourLetter {
            self.close(conn);
        }
    }
}
