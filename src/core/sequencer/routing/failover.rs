//! Handles the loss of a leader and the arrival of the next: what becomes of the requests in
//! flight, and whether clients may stay.

use crate::handoff::message::FromSequencer;
use crate::sequencer::Sequencer;
use crate::sequencer::context::SequencerContext;
use crate::sequencer::leader::leadership::Leader;
use falconer_wire::{link_version, mutant};
use falconer_zab::RoleChange;

impl Sequencer {
    pub(crate) fn on_role_change(&mut self, change: RoleChange, now_ms: u64) {
        if change != RoleChange::Lost
            && self.cx.zab.data_format() >= falconer_wire::data_format::LARGE_TRANSACTIONS
        {
            self.cx.outbox.send_to_shards(FromSequencer::LargeRequests);
        }
        match change {
            RoleChange::Lead { epoch } => {
                if self.leader.is_none() {
                    self.touches.clear();
                }
                self.leader = Some(Leader::begin_epoch(self.leader.take(), &mut self.cx, epoch));
                self.cx.gate.on_epoch(epoch);
                self.cx.on_leader_found(self.leader.is_some());
            }
            RoleChange::Follow { epoch, leader } => {
                self.cx.gate.on_epoch(epoch);
                self.cx.on_leader_found(self.leader.is_some());
                self.cx.resume(leader);
            }
            RoleChange::Lost => {
                self.touches.repeat_unconfirmed();
                self.cx.on_leader_lost(self.leader.take().is_some(), now_ms);
                self.release_held();
            }
        }
    }
}

impl SequencerContext {
    /// Handles the loss of the leader, whether this server or another. Client connections stay
    /// open: the next leader's history decides the outcome of the requests in flight.
    fn on_leader_lost(&mut self, was_leader: bool, now_ms: u64) {
        let me = self.server();
        if was_leader {
            if !self.in_flight.forwarded.is_empty() {
                falconer_wire::mark!("clients of a deposed leader wait for the next leader");
            }
            self.drop_proposals();
            self.drop_ahead();
            self.clients.keep_only(me);
        }
        self.clients.on_leader_lost();
        self.parked.keep_only(me);
        self.in_flight
            .on_leader_lost(self.zab.take_leader_failure());
        self.gate.on_leader_lost(now_ms);
        // A standalone server does not track its requests, so it cannot resubmit those that the
        // leader had yet to answer.
        if self.zab.is_alone() && !self.tracks_requests() && !self.leaving {
            self.abandon_in_flight();
        }
        if mutant!(ForgetsRequestsUnderWay) {
            self.in_flight.undecided.clear();
        }
    }

    /// On loss of leadership, drops the uncommitted batches that were sent ahead. Committed ones
    /// still go into the local log.
    fn drop_ahead(&mut self) {
        if let Some(first) = self.proposals.discard_ahead(self.zab.committed()) {
            falconer_wire::mark!("unlogged proposals discarded on loss of leadership");
            self.zab.discard_proposals_from(first);
        }
    }

    /// Abandons this server's requests in flight because their outcome cannot be determined. Their
    /// connections close. A new leader keeps the requests that its followers have forwarded,
    /// because they wait for the responses.
    pub(crate) fn abandon_in_flight(&mut self) {
        falconer_wire::mark!("requests in flight abandoned");
        self.in_flight.undecided.clear();
        if mutant!(LeaderAbandonsForwarded) {
            self.parked.clear();
        }
        self.parked.forget(self.server());
        self.gate.abandon_requests();
        self.outbox.send_to_shards(self.gate.announcement());
    }

    /// Called once this server has the history of `leader`. Requests missing from it were never
    /// executed, unless the same remote server leads again and still has them queued.
    pub(crate) fn resume(&mut self, leader: u16) {
        let last_leader = std::mem::replace(&mut self.in_flight.last_leader, leader);
        if self.in_flight.undecided.is_empty() {
            return;
        }

        if last_leader != leader || leader == self.server() || mutant!(AskedAgainTooSoon) {
            self.resubmit_undecided();
        } else if self.zab.link_version(leader) >= link_version::WITHDRAWALS {
            self.withdraw_requests(leader);
        } else {
            falconer_wire::mark!(
                "requests in flight abandoned because the same server leads again"
            );
            self.abandon_in_flight();
        }
    }

    /// Queues the undecided requests before all others. No leader may have executed them, or still
    /// hold them.
    pub(super) fn resubmit_undecided(&mut self) {
        if self.in_flight.undecided.has_exhausted_resends() && !mutant!(ResendsWithoutLimit) {
            falconer_wire::mark!("requests in flight abandoned after two leader crashes");
            tracing::warn!(
                "two leaders in a row failed with the same request in flight; failing it instead of resending it"
            );
            return self.abandon_in_flight();
        }

        falconer_wire::mark!("requests in flight resubmitted to the next leader");
        let requests = self
            .in_flight
            .undecided
            .take(self.server(), self.config.boot);
        self.parked.push_front(requests);
    }

    fn on_leader_found(&mut self, is_leader: bool) {
        let has_opened = self.gate.on_leader_found();
        self.report_quorum(is_leader);
        if has_opened {
            self.outbox.send_to_shards(self.gate.announcement());
        }
    }

    pub(crate) fn report_quorum(&mut self, is_leader: bool) {
        if let Some(message) = self
            .gate
            .update_quorum(is_leader, || self.zab.reaches_quorum())
        {
            self.outbox.send_to_shards(message);
        }
    }

    /// Closes the server to clients if for `leaderless_ms` it has had no leader, or its log has
    /// accepted nothing from the leader. Their writes cannot complete here, so they should connect
    /// to another server.
    pub(crate) fn close_to_clients_if_stalled(&mut self, is_leader: bool, now_ms: u64) {
        let leaderless_ms = self.gate.leaderless_ms(now_ms);
        let stalls_ms = self.zab.follower_disk_wait_ms();
        if leaderless_ms.is_none() && stalls_ms == 0 {
            return self.on_leader_found(is_leader);
        }
        if leaderless_ms.unwrap_or(0).max(stalls_ms) >= self.config.leaderless_ms
            && self.gate.close()
        {
            if leaderless_ms.is_none() {
                falconer_wire::mark!("follower with a stalled log disconnects its clients");
                tracing::warn!(
                    stalled_ms = stalls_ms,
                    "log writes are stalled; disconnecting clients"
                );
            }
            self.parked.clear();
            self.in_flight.undecided.clear();
            self.outbox.send_to_shards(self.gate.announcement());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sequencer::SequencerConfig;
    use falconer_zab::ZabStartState;
    use std::sync::Arc;

    /// The simulator does not get here with a pending sync: that needs a renewal for a new data
    /// format in the very iteration that has ordered the sync.
    #[test]
    fn a_standalone_server_that_loses_the_leadership_abandons_its_requests() {
        let config = SequencerConfig::alone(1, 1);
        let mut sequencer = Sequencer::new(config, ZabStartState::fresh(7), Arc::default(), 0);
        let generation = sequencer.cx.gate.generation();

        sequencer.cx.on_leader_lost(true, 0);
        assert_eq!(sequencer.cx.gate.generation(), generation + 1);
    }
}
