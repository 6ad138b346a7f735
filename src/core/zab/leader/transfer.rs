//! Leadership transfer: on an operator's request, on shutdown, after removal from the voters, or with a full disk. The leader stops
//! proposing, then names a successor that has the whole log and campaigns at once.
//!
//! Full disks: followers report them in every acknowledgement. Writes that grow the tree are rejected when too few voters have space. A
//! leader with a full disk transfers leadership only if a quorum of the others has space.

use crate::zab::learners::Learner;
use crate::zab::transitions::Cause;
use crate::zab::{Zab, ZabRole};
use falconer_wire::zxid::Zxid;

/// Election timeouts to wait after an election or a failed transfer before attempting a transfer.
const TRANSFER_COOLDOWN_TIMEOUTS: u64 = 4;

/// The result of a leadership transfer request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    Begun,
    /// The target is not a voter, awaits admission, has a full disk or has not caught up.
    Unable,
    /// The leader was just elected, or a transfer is already in flight.
    TooSoon,
}

impl Zab {
    /// Whether writes that grow the tree must be rejected because too few voters have disk space. For one election timeout after an
    /// election, voters that have not joined yet are assumed to have space.
    pub fn lacks_disk_space(&self) -> bool {
        let ZabRole::Leader(leader) = &self.role else { return self.full };
        if !self.full && !leader.learners.values().any(|l| l.counts && l.full) {
            return false;
        }
        let me = self.me();
        let new = self.now_ms < leader.kept_since_ms + self.timeouts.write_ms(self.now_ms);
        let has_room = |s: u16| if s == me { !self.full } else { leader.learners.get(&s).map_or(new, |l| l.counts && !l.full) };
        !self.voters.is_quorum(has_room)
    }

    /// Whether the requested successor, or else a quorum without this server, has disk space and the log up to `zxid`.
    fn others_can_lead(&self, zxid: Zxid) -> bool {
        let ZabRole::Leader(leader) = &self.role else { return false };
        let has_all = |learner: &Learner| learner.could_lead() && learner.acked >= zxid;
        match leader.successor {
            None => self.voters.is_quorum(|server| leader.learners.get(&server).is_some_and(has_all)),
            // This server will vote for the successor.
            Some(server) => leader.learners.get(&server).is_some_and(has_all),
        }
    }

    /// Returns the requested successor, or else the best one: among responsive voters with disk space, the longest log, then the highest
    /// id. Returns `None` if there is none or this server does not lead.
    pub(in crate::zab) fn best_successor(&self) -> Option<u16> {
        let ZabRole::Leader(leader) = &self.role else { return None };
        if leader.successor.is_some() {
            return leader.successor;
        }
        let could = |(id, learner): &(&u16, &Learner)| learner.could_lead() && self.voters.is_voter(**id) && self.is_responsive(**id);
        leader.learners.iter().filter(could).map(|(id, learner)| (learner.acked, *id)).max().map(|(_, id)| id)
    }

    /// Starts a leadership transfer to `server`. The transfer is abandoned if it does not catch up in time.
    pub fn hand_over(&mut self, server: u16) -> TransferOutcome {
        let (now_ms, timeout_ms) = (self.now_ms, self.config.election_timeout_ms);
        let (first, votes) = (Zxid::begin(self.epoch()), self.voters.is_voter(server));
        let Some(leader) = self.leader().filter(|_| votes) else { return TransferOutcome::Unable };
        // Competing transfer requests must not stall the ensemble, and followers may still be catching up.
        if leader.yielding_since_ms.is_some() || now_ms < leader.kept_since_ms + timeout_ms {
            return TransferOutcome::TooSoon;
        }
        let able = |learner: &Learner| learner.could_lead() && learner.acked >= first;
        if !leader.learners.get(&server).is_some_and(able) {
            return TransferOutcome::Unable;
        }
        leader.yielding_since_ms = Some(now_ms);
        leader.successor = Some(server);
        TransferOutcome::Begun
    }

    /// Starts a leadership transfer before shutdown. Returns false if this server does not lead or the others are not a quorum.
    pub fn transfer_before_shutdown(&mut self) -> bool {
        let (now_ms, successor, could) = (self.now_ms, self.best_successor(), self.others_can_lead(Zxid::begin(self.epoch())));
        let Some(leader) = self.leader().filter(|leader| leader.established && could && successor.is_some()) else { return false };
        leader.yielding_since_ms.get_or_insert(now_ms);
        leader.successor = successor;
        true
    }

    /// Starts a leadership transfer if this server is no longer a voter, or if its disk is full and a quorum of the others has space
    /// (otherwise the next leader could not accept writes either). Abandons a transfer that has timed out, unless this server was removed.
    pub(super) fn consider_leadership_transfer(&mut self) {
        let (now_ms, timeout_ms) = (self.now_ms, self.timeouts.write_ms(self.now_ms));
        let may = self.full && self.others_can_lead(Zxid::begin(self.epoch()));
        let is_voted_out = self.is_voted_out();
        let Some(leader) = self.leader() else { return };
        match leader.yielding_since_ms {
            None if is_voted_out => {
                tracing::info!("transferring leadership: this server is no longer a voter");
                leader.yielding_since_ms = Some(now_ms);
            }
            Some(_) if is_voted_out => {}
            None if may && leader.established && now_ms >= leader.kept_since_ms + TRANSFER_COOLDOWN_TIMEOUTS * timeout_ms => {
                tracing::warn!("transferring leadership: disk is full");
                leader.yielding_since_ms = Some(now_ms);
            }
            Some(since_ms) if !may && leader.successor.is_none() || now_ms >= since_ms + timeout_ms => {
                leader.yielding_since_ms = None;
                leader.successor = None;
                leader.kept_since_ms = now_ms;
            }
            _ => {}
        }
    }

    /// Whether a leadership transfer is in flight. The caller stops proposing and calls [`Zab::yield_to_others`] once all proposals are
    /// committed.
    pub fn is_yielding(&self) -> bool {
        matches!(&self.role, ZabRole::Leader(leader) if leader.yielding_since_ms.is_some())
    }

    /// Steps down if the successors have the whole log, which starts an election at once.
    pub fn yield_to_others(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        if self.is_yielding() && self.others_can_lead(self.appended().zxid) {
            let cause = if self.is_voted_out() {
                falconer_wire::mark!("leadership transferred by a removed voter");
                Cause::TransferAfterRemoval
            } else if let ZabRole::Leader(leader) = &self.role
                && let Some(successor) = leader.successor
            {
                falconer_wire::mark!("leadership transferred to a chosen successor");
                Cause::TransferTo(successor)
            } else {
                falconer_wire::mark!("leadership transferred because of a full disk");
                Cause::TransferForSpace
            };
            self.become_looking(true, cause);
        }
    }
}
