//! Leadership transfer: on an operator's request, on shutdown, after removal from the voters, with
//! a full disk, or to a voter with a higher priority (`preference`). The leader stops proposing,
//! then names a successor that has the whole log and campaigns at once.
//!
//! Full disks: followers report them in every acknowledgement. Writes that grow the tree are
//! rejected when too few voters have space. A leader with a full disk transfers leadership only if
//! a quorum of the others has space.

use super::LeaderState;
use super::preference::unlinked_learner;
use crate::context::ZabContext;
use crate::replication::learners::Learner;
use crate::role::{NextRole, PreVoteDelay};
use crate::transitions::Cause;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;

/// Election timeouts to wait after an election or a failed transfer before attempting a transfer.
const TRANSFER_COOLDOWN_TIMEOUTS: u64 = 4;

/// The result of a leadership transfer request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    Begun,
    /// The target is not a voter, awaits admission, has a full disk, has not caught up or has
    /// priority 0.
    Unable,
    /// The leader was just elected, or a transfer is already in flight.
    TooSoon,
}

impl LeaderState {
    pub(crate) fn lacks_disk_space(&self, cx: &ZabContext) -> bool {
        if !cx.is_disk_full
            && !self
                .learners
                .iter()
                .any(|(_, learner)| learner.counts && learner.full)
        {
            return false;
        }
        let is_new = cx.now_ms < self.kept_since_ms + cx.timeouts.write_ms(cx.now_ms);
        let has_space = |peer| {
            self.learners
                .get(peer)
                .map_or(is_new, |learner| learner.counts && !learner.full)
        };
        !cx.voters.is_quorum(|server| {
            if server == cx.me() {
                !cx.is_disk_full
            } else {
                has_space(server)
            }
        })
    }

    /// Whether `server` has disk space and the log up to `zxid`.
    fn can_lead(&self, server: u16, zxid: Zxid) -> bool {
        self.learners
            .get(server)
            .is_some_and(|learner| learner.could_lead() && learner.acked >= zxid)
    }

    /// Whether the requested successor, or else a quorum without this server, has disk space and
    /// the log up to `zxid`.
    fn others_can_lead(&self, cx: &ZabContext, zxid: Zxid) -> bool {
        match self.successor {
            None => cx.voters.is_quorum(|server| self.can_lead(server, zxid)),
            // This server will vote for the successor.
            Some(server) => self.can_lead(server, zxid),
        }
    }

    /// Returns the requested successor, or else the best one: among responsive voters with disk
    /// space, the highest priority of those that keep up and reach every learner, then the longest
    /// log, then the highest id.
    pub(crate) fn best_successor(&self, cx: &ZabContext) -> Option<u16> {
        let could = |(id, learner): &(u16, &Learner)| {
            learner.could_lead() && cx.voters.is_voter(*id) && self.is_responsive(cx, *id)
        };
        let priority = |id, learner| {
            let is_fit = cx.priorities.are_used()
                && self.learners.keeps_up(cx, learner)
                && unlinked_learner(cx, &self.learners, id).is_none();
            is_fit.then(|| cx.priorities.of(id))
        };
        let ranked = self
            .learners
            .iter()
            .filter(could)
            .map(|(id, learner)| (priority(id, learner), learner.acked, id));
        self.successor.or_else(|| ranked.max().map(|(.., id)| id))
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer_since_ms.is_some()
    }

    pub(crate) fn transfer_to(&mut self, cx: &ZabContext, server: u16) -> TransferOutcome {
        let must_not_lead = cx.priorities.of(server) == 0 && cx.priorities.of(cx.me()) > 0;
        if !cx.voters.is_voter(server) || must_not_lead {
            return TransferOutcome::Unable;
        }

        // Competing transfer requests must not stall the ensemble, and followers may still be
        // catching up.
        if self.is_transferring() || cx.now_ms < self.kept_since_ms + cx.config.election_timeout_ms
        {
            return TransferOutcome::TooSoon;
        }
        if !self.can_lead(server, Zxid::begin(self.epoch)) {
            return TransferOutcome::Unable;
        }

        self.transfer_since_ms = Some(cx.now_ms);
        self.successor = Some(server);
        TransferOutcome::Begun
    }

    /// Starts a transfer to the best successor. Returns false if the others cannot take over.
    pub(crate) fn transfer_to_best(&mut self, cx: &ZabContext) -> bool {
        let successor = self.best_successor(cx);
        if !self.established
            || successor.is_none()
            || !self.others_can_lead(cx, Zxid::begin(self.epoch))
        {
            return false;
        }
        self.transfer_since_ms.get_or_insert(cx.now_ms);
        self.successor = successor;
        true
    }

    /// Starts a leadership transfer if this server is no longer a voter, or if its disk is full and
    /// a quorum of the others has space (otherwise the next leader could not accept writes either).
    /// Abandons a transfer that has timed out, unless this server was removed.
    pub(super) fn consider_leadership_transfer(&mut self, cx: &ZabContext) {
        let now_ms = cx.now_ms;
        let timeout_ms = cx.timeouts.write_ms(cx.now_ms);
        let yields_for_space = cx.is_disk_full && self.others_can_lead(cx, Zxid::begin(self.epoch));
        match self.transfer_since_ms {
            None if !cx.is_voter() => {
                tracing::info!("transferring leadership: this server is no longer a voter");
                self.transfer_since_ms = Some(now_ms);
            }
            Some(_) if !cx.is_voter() => {}
            None if yields_for_space
                && self.established
                && now_ms >= self.kept_since_ms + TRANSFER_COOLDOWN_TIMEOUTS * timeout_ms =>
            {
                tracing::warn!("transferring leadership: disk is full");
                self.transfer_since_ms = Some(now_ms);
            }
            Some(since_ms)
                if (!yields_for_space && self.successor.is_none())
                    || now_ms >= since_ms + timeout_ms =>
            {
                self.transfer_since_ms = None;
                self.successor = None;
                self.kept_since_ms = now_ms;
            }
            _ => {}
        }
    }

    /// Starts a leadership transfer if a voter with a higher priority has kept up for long enough.
    /// Call with each heartbeat.
    pub(super) fn consider_priorities(&mut self, cx: &mut ZabContext) {
        if !cx.priorities.are_used() || !self.established || mutant!(IgnoresPriorities) {
            return;
        }
        self.preferred.update(cx, &self.learners);
        if let Some(server) = self.preferred.due(cx, &self.learners)
            && self.transfer_to(cx, server) == TransferOutcome::Begun
        {
            falconer_wire::mark!("leadership offered to a voter with a higher priority");
            tracing::info!(
                peer = server,
                "transferring leadership to a voter with a higher priority"
            );
            self.preferred.clear();
            cx.priorities.on_leader(server, cx.now_ms);
        }
    }

    /// Explains to an operator why a voter with a higher priority does not lead.
    pub(crate) fn preferred_leader_note(&self, cx: &ZabContext) -> Option<String> {
        let (server, hindrance) = self.preferred.hindrance(cx, &self.learners)?;
        Some(format!(
            "server {server} has a higher priority, but {hindrance}"
        ))
    }

    /// Steps down if a transfer is in flight and the successors have the whole log. A removed
    /// leader can never propose again, so it does not wait until they have disk space.
    #[must_use]
    pub(crate) fn complete_transfer(&self, cx: &ZabContext) -> Option<NextRole> {
        // The voters would reject a successor with a shorter log, and writes would wait for another
        // election.
        let last = cx.log.appended().zxid;
        let has_log = |server| {
            self.learners
                .get(server)
                .is_some_and(|learner| learner.is_live_member() && learner.acked >= last)
        };
        let is_removed_and_replicated = || !cx.is_voter() && cx.voters.is_quorum(has_log);
        let may_step_down = self.is_transferring()
            && (self.others_can_lead(cx, last) || is_removed_and_replicated());
        if !may_step_down {
            return None;
        }

        let cause = if !cx.is_voter() {
            falconer_wire::mark!("leadership transferred by a removed voter");
            Cause::TransferAfterRemoval
        } else if let Some(successor) = self.successor {
            falconer_wire::mark!("leadership transferred to a chosen successor");
            Cause::TransferTo(successor)
        } else {
            falconer_wire::mark!("leadership transferred because of a full disk");
            Cause::TransferForSpace
        };
        Some(NextRole::Looking(PreVoteDelay::Ranked, cause))
    }
}
