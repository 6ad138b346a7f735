//! Graceful shutdown of a shard. Requests already received get a response; further input is not read and so never executed.
//!
//! In an ensemble, connections are closed a few at a time because each client reconnects to another server at once. They are served
//! normally until then. All are dismissed within [`DISMISSAL_MS`], regardless of their number.

use super::conn::{Conn, Phase};
use super::{Action, Replica};

/// Resuming a session with a hundred watches costs another server about 100 us.
const DISMISSED_PER_MS: usize = 5;
const DISMISSED_AT_ONCE: usize = 50;
const DISMISSAL_MS: usize = 700;

#[derive(Clone, Copy)]
pub(super) struct Leaving {
    since_ms: u64,
    /// Connections in slots below this one are dismissed.
    slots: usize,
}

impl Replica {
    /// Begins shutdown. The event loop must keep running until [`Replica::has_dismissed_all`].
    pub fn leave(&mut self) {
        self.leaving = Some(Leaving { since_ms: self.now_ms, slots: 0 });
        self.dismiss();
    }

    pub fn has_dismissed_all(&self) -> bool {
        self.leaving.is_some_and(|leaving| leaving.slots == self.conns.len())
    }

    /// Stops reading from the connections that are due to close.
    pub(super) fn dismiss(&mut self) {
        let Some(Leaving { since_ms, slots: from }) = self.leaving else { return };
        let all = self.conns.len();
        let due = DISMISSED_AT_ONCE + (self.now_ms - since_ms) as usize * all.div_ceil(DISMISSAL_MS).max(DISMISSED_PER_MS);
        let slots = if self.config.alone || self.figures.connections <= DISMISSED_AT_ONCE as u64 { all } else { due.clamp(from, all) };
        self.leaving = Some(Leaving { since_ms, slots });
        for slot in from..slots {
            if let Some(id) = self.conns[slot].as_ref().map(|conn| conn.id) {
                self.actions.push_back(Action::Pause(id));
                self.with_conn(id, |replica, conn| replica.run(conn));
            }
        }
    }

    pub(super) fn is_dismissed(&self, conn: &Conn) -> bool {
        self.leaving.is_some_and(|leaving| conn.id.slot() < leaving.slots)
    }

    /// Closes a connection that has nothing pending, so that its client moves to another server.
    pub(super) fn part_if_answered(&mut self, conn: &mut Conn) {
        if conn.pending.is_empty() && !conn.waits && !conn.backlog.awaits() && conn.phase != Phase::FourLetter {
            self.close(conn);
        }
    }
}
