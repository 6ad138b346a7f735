//! How a follower reacts when its source falls silent. `liveness` states the rules.

use super::{FollowerStage, FollowerState};
use crate::context::ZabContext;
use crate::protocol::message::ZabMessage;
use crate::role::{NextRole, PreVoteDelay};
use crate::timing::liveness::{AbandonedLeader, OwnStall, WAKE_BEATS};
use crate::timing::timeouts::Silence;
use crate::transitions::Cause;
use falconer_wire::members::NO_SERVER;
use std::collections::BTreeSet;

/// Timeouts after which a follower leaves a silent leader that the other voters still follow.
const GIVE_UP_TIMEOUTS: u64 = 3;

/// A follower's pre-vote round among the other voters.
#[derive(Clone, Debug)]
pub(crate) struct LeaderPoll {
    pub round: u64,
    next_ms: u64,
    /// The voters that have lost the leader too.
    agreed: BTreeSet<u16>,
}

impl FollowerState {
    /// The leader repeats its invitation until the promise is durable here, and sends nothing else
    /// meanwhile.
    pub(crate) fn is_repeated_invitation(&self, message: &ZabMessage<'_>) -> bool {
        self.stage == FollowerStage::Promising
            && matches!(*message, ZabMessage::NewEpoch { epoch, .. } if epoch == self.epoch)
    }

    pub(crate) fn on_partial_message(&mut self, cx: &mut ZabContext, peer: u16) {
        if peer == self.source {
            self.progress_ms = cx.now_ms;
        }
        self.on_sign_of_life(cx, peer);
    }

    pub(crate) fn on_sign_of_life(&mut self, cx: &mut ZabContext, peer: u16) {
        if peer == self.source {
            cx.timeouts.on_silence(
                Silence::Source,
                cx.now_ms.saturating_sub(self.received_ms),
                cx.now_ms,
            );
            self.received_ms = self.received_ms.max(cx.now_ms);
            self.poll = None;
            // The heartbeats that would prompt an acknowledgement may be stuck in the network
            // behind this data.
            self.ack_due |= cx.now_ms > self.acked_ms + cx.config.heartbeat_ms;
        }
    }

    pub(crate) fn on_own_stall(&mut self, stall: OwnStall) {
        stall.discount(&mut self.received_ms);
    }

    /// Returns how long the source of this follower has been silent, and its timeout.
    fn source_silence_ms(&self, cx: &ZabContext) -> (u64, u64) {
        (
            cx.now_ms.saturating_sub(self.received_ms),
            cx.timeouts
                .silence_ms(Silence::Source, self.source, cx.now_ms),
        )
    }

    /// Whether the leader has been silent long enough to believe a peer that reports a full
    /// election timeout.
    pub(crate) fn suspects_leader(&self, cx: &ZabContext) -> bool {
        let (silent_ms, timeout_ms) = self.source_silence_ms(cx);
        silent_ms >= timeout_ms * 2 / 3
    }

    /// Returns when [`FollowerState::check_source`] is due.
    pub(super) fn source_deadline_ms(&self, cx: &ZabContext) -> u64 {
        let (_, timeout_ms) = self.source_silence_ms(cx);
        let due_ms = self
            .poll
            .as_ref()
            .map_or(self.received_ms + timeout_ms, |poll| poll.next_ms);
        due_ms.min(cx.now_ms + WAKE_BEATS * cx.config.heartbeat_ms)
    }

    /// Acts on the silence of the leader or the relay.
    #[must_use]
    pub(super) fn check_source(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        let (silent_ms, timeout_ms) = self.source_silence_ms(cx);
        let give_up_ms = (GIVE_UP_TIMEOUTS * timeout_ms).min(cx.config.ack_stall_ms);
        if silent_ms < timeout_ms {
            return None;
        }
        if self.source != self.leader {
            self.on_relay_silent(cx);
            return None;
        }
        if !self.serving || silent_ms >= give_up_ms {
            return Some(self.leave_silent_leader(cx));
        }
        if self
            .poll
            .as_ref()
            .is_some_and(|poll| cx.now_ms < poll.next_ms)
        {
            return None;
        }
        self.poll_voters(cx, cx.now_ms + (timeout_ms / 2).min(give_up_ms - silent_ms))
    }

    /// Avoids the relay. If it is silent because the leader is down, the leader times out next.
    fn on_relay_silent(&mut self, cx: &mut ZabContext) {
        // A relay sends nothing until it has our log positions.
        if self.stage == FollowerStage::Promising && self.source != NO_SERVER {
            self.received_ms = cx.now_ms;
        } else {
            falconer_wire::mark!("observer times out its relay");
            cx.avoid_relay(self.source);
        }
    }

    /// Asks the other voters whether they have lost the leader too. The leader is not asked: it
    /// would drop this follower.
    #[must_use]
    fn poll_voters(&mut self, cx: &mut ZabContext, next_ms: u64) -> Option<NextRole> {
        let round = cx.random_below(u64::MAX);
        self.poll = Some(LeaderPoll {
            round,
            next_ms,
            agreed: BTreeSet::new(),
        });
        if !cx.is_voter() {
            return None;
        }
        let voters: Vec<u16> = cx
            .outbox
            .peers()
            .filter(|peer| *peer != self.leader && cx.voters.is_voter(*peer))
            .collect();
        for peer in voters {
            cx.request_pre_vote(peer, round, cx.log.durable());
        }
        self.on_poll_granted(cx, cx.me(), round)
    }

    /// Handles a granted pre-vote while this server still follows.
    #[must_use]
    pub(crate) fn on_poll_granted(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        round: u64,
    ) -> Option<NextRole> {
        let poll = self.poll.as_mut().filter(|poll| poll.round == round)?;
        poll.agreed.insert(peer);
        cx.voters
            .is_quorum(|server| poll.agreed.contains(&server))
            .then(|| self.leave_silent_leader(cx))
    }

    #[must_use]
    pub(crate) fn leave_silent_leader(&self, cx: &mut ZabContext) -> NextRole {
        falconer_wire::mark!("follower times out its leader");
        let (silent_ms, timeout_ms) = self.source_silence_ms(cx);
        cx.abandoned = Some(AbandonedLeader {
            server: self.leader,
            epoch: self.epoch,
            timeout_ms,
            at_ms: cx.now_ms,
        });
        NextRole::Looking(
            PreVoteDelay::Ranked,
            Cause::LeaderSilent {
                leader: self.leader,
                silent_ms,
            },
        )
    }
}
