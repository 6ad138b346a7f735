//! Decides whether a silent peer is dead or only slow.
//!
//! * Any part of a message is a sign of life, except election messages, which a server also sends after it has given up its role.
//! * Time in which this server did not run is not a peer's silence.
//! * Copying a large node holds up an event loop, so the server that receives one warns the others first.
//! * A follower whose leader is overdue first polls the other voters, and keeps following unless a quorum has lost the leader too. A delay
//!   on one link therefore costs no synchronisation and no client connection.

use super::follower::FollowerStage;
use super::message::{EncodedPeerMessage, PeerMessage};
use super::timeouts::Silence;
use super::transitions::Cause;
use super::{Zab, ZabEffect, ZabRole};
use falconer_wire::members::NO_SERVER;
use falconer_wire::version;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

/// Timeouts after which a follower leaves a silent leader that the other voters still follow.
const GIVE_UP_TIMEOUTS: u64 = 3;
/// Timeouts without any input after which a link is closed.
const LINK_TIMEOUTS: u64 = 5;
/// Heartbeats after which a follower or leader runs again at the latest, unless it is stalled.
const WAKE_BEATS: u64 = 2;

/// A follower's pre-vote round among the other voters.
pub(super) struct LeaderPoll {
    round: u64,
    next_ms: u64,
    /// The voters that have lost the leader too.
    agreed: BTreeSet<u16>,
}

/// A leader that this server left because it was silent.
#[derive(Clone, Copy)]
pub(super) struct AbandonedLeader {
    server: u16,
    epoch: u32,
    timeout_ms: u64,
    at_ms: u64,
}

impl Zab {
    /// Starts a loop iteration. Call before passing in messages.
    pub(crate) fn begin_iteration(&mut self, now_ms: u64) {
        let due_ms = std::mem::replace(&mut self.iteration_ms, now_ms) + WAKE_BEATS * self.config.heartbeat_ms;
        let stalled_ms = now_ms.saturating_sub(due_ms);
        if stalled_ms == 0 {
            return;
        }
        let forgive = |heard_ms: &mut u64| *heard_ms = (*heard_ms + stalled_ms).min(now_ms).max(*heard_ms);
        match &mut self.role {
            ZabRole::Follower(follower) => forgive(&mut follower.heard_ms),
            ZabRole::Leader(leader) => leader.learners.values_mut().for_each(|learner| forgive(&mut learner.heard_ms)),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    /// Tells the peers that this server is alive, in place of a loop iteration that has to wait for a background thread. Stops after
    /// `syncLimit`, so that a server that hangs is replaced. A leader whose disk lags steps down, as it would in the iteration.
    pub(crate) fn keep_alive(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        if !falconer_wire::mutant!(BusyLeaderIgnoresDisk) && self.step_down_if_disk_lags() {
            return;
        }
        let (quiet_since_ms, beat_ms) = (self.iteration_ms.max(self.kept_alive_ms), self.config.heartbeat_ms);
        if now_ms < quiet_since_ms + beat_ms || now_ms >= self.iteration_ms + self.config.ack_stall_ms {
            return;
        }
        self.kept_alive_ms = now_ms;
        self.send_commits(true);
        if let ZabRole::Follower(follower) = &mut self.role {
            follower.ack_due = true;
            self.send_ack();
        }
    }

    /// Reports that part of a message from `peer` has arrived.
    pub(crate) fn on_partial_message(&mut self, peer: u16, now_ms: u64) {
        self.now_ms = now_ms;
        if let ZabRole::Follower(follower) = &mut self.role
            && follower.source == peer
        {
            follower.progress_ms = now_ms;
        }
        self.on_sign_of_life(peer);
    }

    pub(super) fn on_whole_message(&mut self, peer: u16, message: &PeerMessage<'_>) {
        let is_sign_of_life = match message {
            // The leader repeats its invitation until the promise is durable here.
            PeerMessage::NewEpoch { epoch, .. } => {
                matches!(&self.role, ZabRole::Follower(f) if f.stage == FollowerStage::Promising && f.epoch == *epoch)
            }
            PeerMessage::PreVote { .. } | PeerMessage::PreVoteReply { .. } | PeerMessage::AckEpoch { .. } => false,
            // Any server may send watermarks.
            PeerMessage::Seen { .. } => false,
            _ => true,
        };
        if is_sign_of_life {
            self.on_sign_of_life(peer);
        }
    }

    fn on_sign_of_life(&mut self, peer: u16) {
        let now_ms = self.now_ms;
        match &mut self.role {
            ZabRole::Follower(follower) if follower.source == peer => {
                self.timeouts.on_silence(Silence::Source, now_ms.saturating_sub(follower.heard_ms), now_ms);
                (follower.heard_ms, follower.poll) = (follower.heard_ms.max(now_ms), None);
                // The heartbeats that would prompt an acknowledgement may be stuck in the network behind this data.
                follower.ack_due |= now_ms > follower.acked_ms + self.config.heartbeat_ms;
            }
            ZabRole::Leader(leader) => leader.learners.get_mut(&peer).into_iter().for_each(|learner| learner.heard_ms = now_ms),
            _ => {}
        }
    }

    /// Whether the ensemble takes large requests, and none was announced within the election timeout.
    pub(crate) fn may_announce_large_request(&self, now_ms: u64) -> bool {
        self.version() >= version::LARGE_TRANSACTIONS && now_ms >= self.next_large_request_ms
    }

    /// Makes every server allow for the pauses that a large request causes.
    pub(crate) fn announce_large_request(&mut self, now_ms: u64) {
        if !self.may_announce_large_request(now_ms) {
            return;
        }
        self.next_large_request_ms = now_ms + self.config.election_timeout_ms;
        self.on_large_request(now_ms);
        let reads_it = |peer: &u16| self.outbox.version_of(*peer) >= version::LARGE_TRANSACTIONS;
        for peer in self.outbox.peers().filter(reads_it).collect::<Vec<_>>() {
            self.outbox.push(ZabEffect::Send { peer, message: EncodedPeerMessage::large_request() });
        }
    }

    pub(crate) fn on_large_request(&mut self, now_ms: u64) {
        self.timeouts.expect_pauses(now_ms);
    }

    /// Returns how long a link may receive nothing before it is closed.
    pub(crate) fn link_timeout_ms(&self) -> u64 {
        let minimum_ms = LINK_TIMEOUTS * self.config.election_timeout_ms;
        (LINK_TIMEOUTS * self.timeouts.longest_silence_ms(self.now_ms)).min(self.config.ack_stall_ms).max(minimum_ms)
    }

    // ---- a follower

    /// Returns how long the source of this follower has been silent, and its timeout.
    fn source_silence_ms(&self) -> Option<(u64, u64)> {
        let ZabRole::Follower(follower) = &self.role else { return None };
        Some((self.now_ms.saturating_sub(follower.heard_ms), self.timeouts.silence_ms(Silence::Source, follower.source, self.now_ms)))
    }

    /// Whether the leader has been silent long enough to believe a peer that reports a full election timeout.
    pub(super) fn suspects_leader(&self) -> bool {
        self.source_silence_ms().is_some_and(|(silent_ms, timeout_ms)| silent_ms >= timeout_ms * 2 / 3)
    }

    /// Returns when [`Zab::check_source`] is due.
    pub(super) fn source_deadline_ms(&self) -> u64 {
        let (ZabRole::Follower(follower), Some((_, timeout_ms))) = (&self.role, self.source_silence_ms()) else { return u64::MAX };
        let due_ms = follower.poll.as_ref().map_or(follower.heard_ms + timeout_ms, |poll| poll.next_ms);
        due_ms.min(self.now_ms + WAKE_BEATS * self.config.heartbeat_ms)
    }

    /// Acts on the silence of the leader or the relay.
    pub(super) fn check_source(&mut self) {
        let Some((silent_ms, timeout_ms)) = self.source_silence_ms().filter(|(silent_ms, timeout_ms)| silent_ms >= timeout_ms) else {
            return;
        };
        let ZabRole::Follower(follower) = &mut self.role else { return };
        let give_up_ms = (GIVE_UP_TIMEOUTS * timeout_ms).min(self.config.ack_stall_ms);
        if follower.source != follower.leader {
            // A relay sends nothing until it has our log positions.
            if follower.stage == FollowerStage::Promising && follower.source != NO_SERVER {
                follower.heard_ms = self.now_ms;
            } else {
                self.avoid_current_relay();
            }
        } else if !follower.serving || silent_ms >= give_up_ms {
            self.leave_silent_leader();
        } else if follower.poll.as_ref().is_none_or(|poll| self.now_ms >= poll.next_ms) {
            self.poll_voters(self.now_ms + (timeout_ms / 2).min(give_up_ms - silent_ms));
        }
    }

    /// Asks the other voters whether they have lost the leader too. The leader is not asked: it would drop this follower.
    fn poll_voters(&mut self, next_ms: u64) {
        let (round, me) = (self.random_below(u64::MAX), self.me());
        let ZabRole::Follower(follower) = &mut self.role else { return };
        follower.poll = Some(LeaderPoll { round, next_ms, agreed: BTreeSet::new() });
        let leader = follower.leader;
        if self.is_voter() {
            let voters: Vec<u16> = self.outbox.peers().filter(|peer| *peer != leader && self.voters.is_voter(*peer)).collect();
            voters.into_iter().for_each(|peer| self.request_pre_vote(peer, round, self.log.durable()));
            self.on_poll_granted(me, round);
        }
    }

    /// Handles a granted pre-vote while this server still follows.
    pub(super) fn on_poll_granted(&mut self, peer: u16, round: u64) {
        let ZabRole::Follower(follower) = &mut self.role else { return };
        let Some(poll) = follower.poll.as_mut().filter(|poll| poll.round == round) else { return };
        poll.agreed.insert(peer);
        if self.voters.is_quorum(|server| poll.agreed.contains(&server)) {
            self.leave_silent_leader();
        }
    }

    pub(super) fn leave_silent_leader(&mut self) {
        let (ZabRole::Follower(follower), Some((silent_ms, timeout_ms))) = (&self.role, self.source_silence_ms()) else { return };
        falconer_wire::mark!("follower times out its leader");
        let leader = follower.leader;
        self.abandoned = Some(AbandonedLeader { server: leader, epoch: follower.epoch, timeout_ms, at_ms: self.now_ms });
        self.become_looking(true, Cause::LeaderSilent { leader, silent_ms });
    }

    /// Backs off if this server is about to rejoin the leader that it has just left: that leader was slow, not dead.
    pub(super) fn back_off_if_rejoining(&mut self, leader: u16, epoch: u32) {
        if let Some(left) = self.abandoned.take()
            && (left.server, left.epoch) == (leader, epoch)
            && self.now_ms < left.at_ms + self.config.ack_stall_ms
        {
            self.timeouts.back_off(Silence::Source, left.timeout_ms, self.now_ms);
        }
    }

    // ---- a candidate

    /// Tells the servers that wait for this candidate that it is alive: its voters, and during a renewal its followers.
    pub(super) fn send_candidate_heartbeat(&mut self) {
        let ZabRole::Candidate(candidate) = &self.role else { return };
        let heartbeat = PeerMessage::Append { epoch: candidate.epoch, committed: Zxid::ZERO, round: 0, batch: None };
        self.outbox.broadcast(&heartbeat, |peer| candidate.renews.is_some() || candidate.granted.contains_key(&peer));
    }

    // ---- a leader

    /// Whether `peer` is a learner of this leader and has been heard within its timeout.
    pub(super) fn is_responsive(&self, peer: u16) -> bool {
        let ZabRole::Leader(leader) = &self.role else { return false };
        leader.learners.get(&peer).is_some_and(|learner| {
            let reports_ms = if learner.is_fed_elsewhere() { 2 * self.report_ms() } else { 0 };
            self.now_ms < learner.heard_ms + self.timeouts.silence_ms(Silence::Quorum, peer, self.now_ms) + reports_ms
        })
    }

    /// Steps down, and returns false, if the leader has lost contact with a quorum.
    pub(super) fn check_quorum(&mut self) -> bool {
        let (me, now_ms) = (self.me(), self.now_ms);
        let ZabRole::Leader(leader) = &self.role else { return false };
        let counting = |server: u16| leader.learners.get(&server).filter(|learner| learner.counts);
        let heard_ms = self.voters.reached(|server| if server == me { now_ms } else { counting(server).map_or(0, |l| l.heard_ms) });
        if !self.voters.is_quorum(|server| server == me || counting(server).is_some() && self.is_responsive(server)) {
            let silent_ms = self.timeouts.silence_ms(Silence::Quorum, me, now_ms);
            // Voters whose links have closed are gone, not slow.
            if heard_ms > 0 {
                self.timeouts.back_off(Silence::Quorum, silent_ms, now_ms);
            }
            self.become_looking(false, Cause::QuorumSilent { silent_ms });
            return false;
        }
        let silent_ms = now_ms.saturating_sub(heard_ms);
        let ZabRole::Leader(leader) = &mut self.role else { return false };
        let before_ms = std::mem::replace(&mut leader.quorum_silent_ms, silent_ms);
        if silent_ms < before_ms {
            self.timeouts.on_silence(Silence::Quorum, before_ms, now_ms);
        }
        true
    }
}
