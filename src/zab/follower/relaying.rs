//! A follower as a relay, and an observer as the client of one. `relay` describes the scheme.

use super::{FollowerStage, FollowerState};
use crate::context::ZabContext;
use crate::protocol::message::ZabMessage;
use crate::replication::relay::REPORT_BEATS;
use crate::voting::votes::EpochVote;
use falconer_wire::members::NO_SERVER;
use falconer_wire::mutant;

/// Election timeouts for which a server stops relaying after it has lagged for one timeout.
const RECOVERY_TIMEOUTS: u64 = 10;

/// A follower's state as a relay or as the client of one.
#[derive(Clone, Debug)]
pub(super) struct RelayState {
    /// Time until which an observer waits for a relay before using the leader.
    pub wait_until_ms: u64,
    next_choice_ms: u64,
    /// This server has announced itself as a relay.
    is_offered: bool,
    /// Time since which our log has been behind the leader's commit zxid.
    behind_since_ms: Option<u64>,
    offers_from_ms: u64,
    /// The last heartbeat round relayed to observers.
    passed_round: u64,
    reported_round: u64,
    next_report_ms: u64,
}

impl RelayState {
    pub(super) fn new(wait_until_ms: u64) -> RelayState {
        RelayState {
            wait_until_ms,
            next_choice_ms: 0,
            is_offered: false,
            behind_since_ms: None,
            offers_from_ms: 0,
            passed_round: 0,
            reported_round: 0,
            next_report_ms: 0,
        }
    }
}

pub(super) fn may_use_relay(cx: &ZabContext) -> bool {
    cx.config.relays && !cx.is_voter()
}

impl FollowerState {
    // ---- an observer

    /// Switches to the preferred source if it has changed: at most once per heartbeat, or at once
    /// if the current one has stopped relaying.
    pub(super) fn reconsider_source(&mut self, cx: &mut ZabContext) {
        let FollowerState {
            leader,
            source,
            epoch,
            ..
        } = *self;
        let is_good = source == leader || cx.relays.is_available(source, epoch, cx.now_ms);
        if is_good && (cx.now_ms < self.relay.next_choice_ms || self.stage != FollowerStage::Active)
        {
            return;
        }
        let best = if may_use_relay(cx) {
            cx.relays.best_source(cx, leader, epoch)
        } else {
            leader
        };
        let waits = source == NO_SERVER
            && best == leader
            && cx.now_ms < self.relay.wait_until_ms
            && may_use_relay(cx);
        self.relay.next_choice_ms = cx.now_ms + cx.config.heartbeat_ms;
        if best != source && !waits {
            self.switch_source(cx, best);
        }
    }

    /// Switches replication to `source` without affecting clients.
    fn switch_source(&mut self, cx: &mut ZabContext, source: u16) {
        let now_ms = cx.now_ms;
        let attempt = cx.random_below(u64::MAX);
        // The new source resends batches that were not appended yet.
        cx.log.clear_queue();
        let leader = self.leader;
        let epoch = self.epoch;
        let before = self.source;
        self.source = source;
        self.attempt = attempt;
        self.stage = FollowerStage::Promising;
        self.received_ms = self.received_ms.max(now_ms);
        self.progress_ms = now_ms;
        self.requested_ms = now_ms;
        self.poll = None;
        if source != leader {
            falconer_wire::mark!("observer replicates from a relay");
        }
        if before != NO_SERVER && before != leader {
            falconer_wire::mark!("observer leaves its relay");
            let member = cx.disk.is_member();
            let disk_id = cx.disk.id();
            cx.outbox.send(
                before,
                &ZabMessage::RelayedBy {
                    epoch,
                    source,
                    member,
                    disk_id,
                },
            );
        }
        self.send_ack_epoch(cx);
    }

    fn report_to_leader(&mut self, cx: &mut ZabContext) {
        if self.source != self.leader
            && self.stage == FollowerStage::Active
            && cx.now_ms >= self.relay.next_report_ms
        {
            self.relay.next_report_ms = cx.now_ms + REPORT_BEATS * cx.config.heartbeat_ms;
            self.relay.reported_round = self.round;
            cx.outbox.send(
                self.leader,
                &ZabMessage::Ack {
                    epoch: self.epoch,
                    upto: cx.log.durable(),
                    round: self.round,
                    full: cx.is_disk_full,
                },
            );
        }
    }

    /// Returns the last heartbeat round to report to the leader.
    pub(crate) fn reported_round(&self) -> u64 {
        if self.source == self.leader {
            self.round
        } else {
            self.relay.reported_round
        }
    }

    // ---- a relay

    /// Whether `vote` is an observer's request to replicate from this server, and can be granted.
    pub(crate) fn accepts_relay_request(
        &self,
        cx: &ZabContext,
        peer: u16,
        epoch: u32,
        vote: &EpochVote,
    ) -> bool {
        let may_be_vote = cx.requested_votes.contains(epoch, peer) && !mutant!(RelaysToLateVoter);
        // The observer may have been promoted since it sent the request. The leader checks the
        // disks of voters.
        let is_outdated = cx.voters.is_voter(peer) && cx.watermarks.is_behind(peer, vote.last());

        epoch == self.epoch && self.relay.is_offered && !may_be_vote && !is_outdated
    }

    pub(crate) fn reject_relay_request(cx: &mut ZabContext, peer: u16, epoch: u32) {
        if cx.config.relays {
            cx.outbox
                .send(peer, &ZabMessage::RelayOffer { epoch, on: false });
        }
    }

    /// Ends a follower's loop iteration: relays commits and heartbeats, and reports to the leader
    /// if this server uses a relay.
    pub(super) fn flush_relay(&mut self, cx: &mut ZabContext) {
        if !cx.config.relays {
            return;
        }
        self.update_relay_offer(cx);
        let beat = std::mem::replace(&mut self.relay.passed_round, self.round) != self.round;
        self.observers.send_commits(cx, beat);
        if beat {
            self.observers.drop_stuck_learners(cx);
        }
        self.report_to_leader(cx);
    }

    /// Starts or stops relaying, depending on whether this server keeps up with the leader.
    fn update_relay_offer(&mut self, cx: &mut ZabContext) {
        let now_ms = cx.now_ms;
        let committed = cx.log.committed();
        let timeout_ms = cx.timeouts.write_ms(cx.now_ms);
        let relay = &mut self.relay;
        relay.behind_since_ms = if self.leader_commit > committed {
            relay.behind_since_ms.or(Some(now_ms))
        } else {
            None
        };
        let lags = relay
            .behind_since_ms
            .is_some_and(|since_ms| now_ms >= since_ms + timeout_ms);
        let has_leader = self.serving && self.poll.is_none();
        let could = has_leader && !matches!(self.stage, FollowerStage::Snapshot(_)) && !lags;
        if relay.is_offered && !could {
            falconer_wire::mark!("lagging relay withdraws its offer");
            relay.offers_from_ms = now_ms + RECOVERY_TIMEOUTS * timeout_ms;
            self.withdraw_relay_offer(cx);
        } else if !relay.is_offered && could && now_ms >= relay.offers_from_ms {
            relay.is_offered = true;
            self.notify_observers(cx);
        }
    }

    /// Stops relaying, so that observers pick another source.
    pub(super) fn withdraw_relay_offer(&mut self, cx: &mut ZabContext) {
        if std::mem::take(&mut self.relay.is_offered) {
            self.observers.clear();
            self.notify_observers(cx);
        }
    }

    fn notify_observers(&self, cx: &mut ZabContext) {
        cx.outbox.broadcast(
            &ZabMessage::RelayOffer {
                epoch: self.epoch,
                on: self.relay.is_offered,
            },
            |peer| !cx.voters.is_voter(peer),
        );
    }

    /// Repeats the relay offer on a new connection.
    pub(crate) fn send_relay_offer(&self, cx: &mut ZabContext, peer: u16) {
        if self.relay.is_offered {
            cx.outbox.send(
                peer,
                &ZabMessage::RelayOffer {
                    epoch: self.epoch,
                    on: true,
                },
            );
        }
    }
}
