//! The roles of a server, and the changes between them. A role never replaces itself: its handler
//! returns a [`NextRole`].

use super::context::ZabContext;
use super::election::{AwaitedSuccessor, Campaign, CandidateState, EpochRequest, LookingState};
use super::follower::FollowerState;
use super::leader::LeaderState;
use super::protocol::message::ZabMessage;
use super::replication::learners::Learners;
use super::replication::repair::LogRepair;
use super::timing::liveness::is_sign_of_life;
use super::transitions::Cause;
use super::voting::votes::EpochVote;
use super::{HistoryConflict, RoleChange, RoleStatus, ZabEvent};
use falconer_wire::members::encode_optional_id;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub(super) enum ZabRole {
    Looking(LookingState),
    Candidate(CandidateState),
    Leader(Box<LeaderState>),
    Follower(FollowerState),
    Repairing(Box<LogRepair>),
}

/// A role change that a handler has decided.
pub(super) enum NextRole {
    Looking(PreVoteDelay, Cause),
    Candidate(Campaign),
    /// `first`: the first of the consecutive epochs that this server leads. `votes`: the servers to
    /// synchronise.
    Leader {
        epoch: u32,
        first: u32,
        votes: BTreeMap<u16, EpochVote>,
    },
    /// Leave the ensemble until an operator has decided what happens to the writes that `leader`
    /// lacks.
    Stopped {
        leader: u16,
        conflict: HistoryConflict,
    },
}

/// How long a server that starts looking waits before its first pre-vote.
#[derive(Clone, Copy)]
pub(super) enum PreVoteDelay {
    Random,
    /// The peers have lost the leader too, so servers campaign in the order of their ids.
    Ranked,
    /// The leader has named this server or another to go first.
    Successor(u16),
    Forever,
}

impl ZabRole {
    pub(super) fn status(&self) -> RoleStatus {
        match self {
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {
                RoleStatus::Looking
            }
            ZabRole::Leader(leader) => leader.status(),
            ZabRole::Follower(follower) => follower.status(),
        }
    }

    pub(super) fn leader(&self) -> Option<&LeaderState> {
        if let ZabRole::Leader(leader) = self {
            Some(leader)
        } else {
            None
        }
    }

    pub(super) fn leader_mut(&mut self) -> Option<&mut LeaderState> {
        if let ZabRole::Leader(leader) = self {
            Some(leader)
        } else {
            None
        }
    }

    pub(super) fn follower(&self) -> Option<&FollowerState> {
        if let ZabRole::Follower(follower) = self {
            Some(follower)
        } else {
            None
        }
    }

    pub(super) fn follower_mut(&mut self) -> Option<&mut FollowerState> {
        if let ZabRole::Follower(follower) = self {
            Some(follower)
        } else {
            None
        }
    }

    pub(super) fn repair(&self) -> Option<&LogRepair> {
        if let ZabRole::Repairing(repair) = self {
            Some(repair)
        } else {
            None
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leader().is_some()
    }

    pub(super) fn follows(&self, peer: u16) -> bool {
        self.follower()
            .is_some_and(|follower| follower.leader == peer)
    }

    /// Returns the established leader, unless it is this server and is transferring the leadership.
    pub(super) fn settled_leader(&self, cx: &ZabContext) -> Option<u16> {
        match self.status() {
            RoleStatus::Following {
                leader,
                serving: true,
            } => Some(leader),
            RoleStatus::Leading {
                established: true, ..
            } if !self.leader()?.is_transferring() => Some(cx.me()),
            _ => None,
        }
    }

    /// Returns the servers that a leader or a relay replicates to.
    pub(super) fn learners(&self) -> Option<&Learners> {
        match self {
            ZabRole::Leader(leader) => Some(&leader.learners),
            ZabRole::Follower(follower) => Some(&follower.observers),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => None,
        }
    }

    pub(super) fn learners_mut(&mut self) -> Option<&mut Learners> {
        match self {
            ZabRole::Leader(leader) => Some(&mut leader.learners),
            ZabRole::Follower(follower) => Some(&mut follower.observers),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => None,
        }
    }

    /// Returns the epoch that this server leads, or that it is moving to as the leader.
    pub(super) fn led_epoch(&self) -> Option<u32> {
        match self {
            ZabRole::Leader(leader) => Some(leader.epoch),
            ZabRole::Candidate(candidate) => candidate.renewed_epochs().map(|epochs| epochs.end),
            ZabRole::Looking(_) | ZabRole::Follower(_) | ZabRole::Repairing(_) => None,
        }
    }

    /// Whether this server has led without interruption since `epoch`, including renewals. If so, a
    /// request forwarded in that epoch cannot have been overtaken by a later one.
    pub(super) fn has_led_since(&self, epoch: u32) -> bool {
        match self {
            ZabRole::Leader(leader) => leader.has_led_since(epoch),
            ZabRole::Candidate(candidate) => candidate
                .renewed_epochs()
                .is_some_and(|epochs| epochs.contains(&epoch)),
            ZabRole::Looking(_) | ZabRole::Follower(_) | ZabRole::Repairing(_) => false,
        }
    }

    pub(super) fn assert_invariants(&self, cx: &ZabContext) {
        assert!(
            cx.log.next_queued().is_none() || self.follower().is_some(),
            "only a follower queues batches"
        );
        assert!(
            cx.conflict.is_none() || matches!(self, ZabRole::Looking(_)),
            "a server with a conflicting history takes no role"
        );
        match self {
            ZabRole::Candidate(candidate) => candidate.assert_invariants(cx),
            ZabRole::Leader(leader) => leader.assert_invariants(cx),
            ZabRole::Follower(follower) => follower.assert_invariants(cx),
            ZabRole::Repairing(_) => assert!(
                cx.is_disk_idle(),
                "nothing is appended to a log under repair"
            ),
            ZabRole::Looking(_) => {}
        }
    }

    // ---- inputs

    pub(super) fn note_sign_of_life(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        message: &ZabMessage<'_>,
    ) {
        match self {
            ZabRole::Leader(leader) if is_sign_of_life(message) => leader.on_sign_of_life(cx, peer),
            ZabRole::Follower(follower)
                if is_sign_of_life(message) || follower.is_repeated_invitation(message) =>
            {
                follower.on_sign_of_life(cx, peer)
            }
            _ => {}
        }
    }

    pub(super) fn on_sign_of_life(&mut self, cx: &mut ZabContext, peer: u16) {
        match self {
            ZabRole::Leader(leader) => leader.on_sign_of_life(cx, peer),
            ZabRole::Follower(follower) => follower.on_sign_of_life(cx, peer),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    /// Passes a message to the current role. A role ignores messages that are meant for another
    /// one.
    pub(super) fn on_message(&mut self, cx: &mut ZabContext, peer: u16, message: ZabMessage<'_>) {
        let next = match self {
            ZabRole::Leader(leader) => return leader.on_message(cx, peer, &message),
            ZabRole::Follower(follower) => follower.on_message(cx, peer, message),
            ZabRole::Candidate(candidate) => candidate.on_message(cx, peer, &message),
            ZabRole::Repairing(repair) => return repair.on_message(cx, peer, message),
            ZabRole::Looking(_) => None,
        };
        self.change(cx, next);
    }

    pub(super) fn on_log_durable(&mut self, cx: &mut ZabContext) {
        let next = match self {
            ZabRole::Leader(leader) => return leader.advance_commit(cx),
            ZabRole::Follower(follower) => return follower.on_log_durable(cx),
            ZabRole::Candidate(candidate) => candidate.send_vote_requests(cx),
            ZabRole::Looking(looking) => looking.tick(cx),
            ZabRole::Repairing(_) => None,
        };
        self.change(cx, next);
    }

    /// `admits`: the promise has made this disk a member.
    pub(super) fn on_promise_durable(&mut self, cx: &mut ZabContext, admits: bool) {
        let next = match self {
            ZabRole::Follower(follower) => return follower.on_promise_durable(cx, admits),
            ZabRole::Candidate(candidate) => candidate.send_vote_requests(cx),
            ZabRole::Looking(looking) => looking.tick(cx),
            ZabRole::Leader(leader) => return leader.advance_commit(cx),
            ZabRole::Repairing(_) => None,
        };
        self.change(cx, next);
    }

    // ---- role changes

    #[inline]
    pub(super) fn change(&mut self, cx: &mut ZabContext, next: Option<NextRole>) {
        match next {
            None => {}
            Some(NextRole::Looking(delay, cause)) => self.become_looking(cx, delay, cause),
            Some(NextRole::Candidate(campaign)) => {
                *self = ZabRole::Candidate(CandidateState::start(cx, campaign))
            }
            Some(NextRole::Leader {
                epoch,
                first,
                votes,
            }) => *self = ZabRole::Leader(Box::new(LeaderState::start(cx, epoch, first, &votes))),
            Some(NextRole::Stopped { leader, conflict }) => {
                self.become_looking(cx, PreVoteDelay::Forever, Cause::HistoryConflict);
                cx.conflict = Some(conflict);
                cx.disconnect(leader, HistoryConflict::DISCONNECT_REASON);
            }
        }
    }

    /// Gives up the current role.
    pub(super) fn become_looking(
        &mut self,
        cx: &mut ZabContext,
        delay: PreVoteDelay,
        cause: Cause,
    ) {
        let successor = self.leader().and_then(|leader| leader.best_successor(cx));
        let own_delay = match (delay, successor) {
            (PreVoteDelay::Ranked, Some(named)) => PreVoteDelay::Successor(named),
            _ => delay,
        };
        let looking = self.schedule_pre_vote(cx, own_delay);

        if let PreVoteDelay::Successor(named) = delay {
            cx.priorities.on_leader(named, cx.now_ms);
        }
        match self {
            ZabRole::Leader(leader) => cx.ended = leader.epoch,
            ZabRole::Follower(follower) => follower.stop(cx, cause),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
        if self.led_epoch().is_some() {
            // Include followers that have not seen the last renewal yet.
            cx.outbox.broadcast(
                &ZabMessage::StepDown {
                    successor: encode_optional_id(successor),
                },
                |_| true,
            );
            cx.outbox.notify(ZabEvent::RoleChange(RoleChange::Lost));
        }

        *self = ZabRole::Looking(looking);
        cx.transitions
            .record(RoleStatus::Looking, cx.disk.promise().epoch, cause);
    }

    /// Returns the looking role that follows this one. A server with a full disk waits an extra
    /// election timeout, so that the others go first.
    fn schedule_pre_vote(&self, cx: &mut ZabContext, delay: PreVoteDelay) -> LookingState {
        let timeout_ms = cx.timeouts.response_ms(cx.now_ms);
        let start_ms = cx.now_ms + if cx.is_disk_full { timeout_ms } else { 0 };

        let delay_ms = match delay {
            PreVoteDelay::Successor(named) if named == cx.me() => 0,
            PreVoteDelay::Successor(named) => cx.timeouts.pre_vote_grant_ms(named, cx.now_ms),
            PreVoteDelay::Ranked => {
                cx.campaign_delay_ms(self.follower().map(|follower| follower.leader))
            }
            PreVoteDelay::Random => cx.random_below(timeout_ms),
            PreVoteDelay::Forever => u64::MAX,
        };

        let successor = match delay {
            PreVoteDelay::Successor(server) if cx.outbox.is_up(server) => Some(AwaitedSuccessor {
                server,
                until_ms: start_ms + timeout_ms,
            }),
            _ => None,
        };
        LookingState::new(start_ms.saturating_add(delay_ms), successor)
    }

    /// Accepts the vote request or the invitation of `leader`. An epoch renewal does not disconnect
    /// clients.
    pub(super) fn become_follower(
        &mut self,
        cx: &mut ZabContext,
        leader: u16,
        request: EpochRequest,
    ) {
        if !self.follows(leader) && !matches!(self, ZabRole::Looking(_)) {
            self.become_looking(cx, PreVoteDelay::Ranked, Cause::Superseded(leader));
        }
        *self = ZabRole::Follower(FollowerState::start(cx, leader, request));
    }
}
