//! The leader role: keeps every follower's log a prefix of its own (`learners`), commits what is
//! durable on a quorum, and steps down when it loses contact with a quorum. Only batches that are
//! acknowledged as durable count towards a commit, on the leader's own disk too.
//!
//! A leader whose disk is not admitted yet counts towards no quorum. It proposes its own admission,
//! which the others commit.

mod preference;
mod transfer;

pub use transfer::TransferOutcome;

use super::context::ZabContext;
use super::election::Campaign;
use super::protocol::message::{EpochKind, ZabMessage};
use super::replication::learners::{Learner, Learners};
use super::replication::relay::REPORT_BEATS;
use super::role::{NextRole, PreVoteDelay};
use super::timing::liveness::OwnStall;
use super::timing::timeouts::Silence;
use super::transitions::Cause;
use super::voting::votes::EpochVote;
use super::voting::watermarks::AckWatermark;
use super::{RoleChange, RoleStatus, ZabEvent};
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use preference::PreferredVoters;
use std::collections::{BTreeMap, VecDeque};

/// Number of heartbeat send times kept for session touches and round trips: by default at least
/// `syncLimit`.
const ROUNDS_KEPT: usize = 512;

/// How far a non-voter's promise may be ahead of the leader's epoch. A candidate that was removed
/// from the voters may have promised a few epochs more, and can follow again only after the leader
/// moves past them. The limit keeps non-voters from exhausting epochs.
const NON_VOTER_EPOCH_LEAD_MAX: u32 = 16;

#[derive(Clone, Debug)]
pub(super) struct LeaderState {
    pub epoch: u32,
    pub learners: Learners,
    /// The first of the consecutive epochs that this server has led. Requests forwarded since then
    /// are valid.
    first: u32,
    established: bool,
    /// An `Admit` record for this server's own disk was proposed in this epoch.
    admission_proposed: bool,
    renew_to: Option<u32>,
    /// A sample of the heartbeat rounds, with their send times.
    pub rounds: VecDeque<(u64, u64)>,
    beat_wanted: bool,
    pub next_beat_ms: u64,
    /// How long a quorum had been silent at the last tick.
    quorum_silent_ms: u64,
    /// Start of a leadership transfer. Proposals pause so that a successor can catch up.
    transfer_since_ms: Option<u64>,
    /// The requested successor, if any.
    successor: Option<u16>,
    /// The watermarks last sent to followers.
    sent_watermarks: Vec<AckWatermark>,
    /// Time of the election or of the last failed leadership transfer.
    kept_since_ms: u64,
    preferred: PreferredVoters,
}

impl LeaderState {
    /// Starts leading, and synchronises the servers that have voted.
    pub(super) fn start(
        cx: &mut ZabContext,
        epoch: u32,
        first: u32,
        votes: &BTreeMap<u16, EpochVote>,
    ) -> LeaderState {
        assert_eq!(
            (cx.disk.promise().epoch, cx.disk.promise().to),
            (epoch, u64::from(cx.me())),
            "a leader's own promise is durable"
        );
        assert!(
            epoch > cx.log.appended().zxid.epoch(),
            "an epoch is never used twice"
        );

        cx.restart.end_grace_period();
        if !cx.disk.is_member() {
            tracing::info!(
                "leading with a new disk, which has the longest log; it counts towards the quorum once it is admitted"
            );
        }

        let mut leader = LeaderState {
            epoch,
            learners: Learners::of_leader(epoch),
            first,
            established: false,
            admission_proposed: false,
            renew_to: None,
            rounds: VecDeque::new(),
            beat_wanted: true,
            next_beat_ms: cx.now_ms,
            quorum_silent_ms: 0,
            transfer_since_ms: None,
            successor: None,
            sent_watermarks: Vec::new(),
            kept_since_ms: cx.now_ms,
            preferred: PreferredVoters::default(),
        };
        cx.transitions
            .record(leader.status(), epoch, Cause::VotesGranted);
        cx.outbox
            .notify(ZabEvent::RoleChange(RoleChange::Lead { epoch }));

        for (peer, vote) in votes {
            leader.learners.start_sync(cx, *peer, vote);
        }
        leader
    }

    pub(super) fn assert_invariants(&self, cx: &ZabContext) {
        let promise = cx.disk.promise();
        assert_eq!(
            (promise.epoch, promise.to),
            (self.epoch, u64::from(cx.me())),
            "a leader keeps its own promise"
        );
        assert_eq!(
            self.established,
            cx.log.committed().epoch() == self.epoch,
            "a leader is established once (e,0) is committed"
        );
        assert!(
            self.first <= self.epoch && self.renew_to.is_none_or(|next| next > self.epoch),
            "a leader's epochs ascend"
        );
        assert!(
            self.successor.is_none() || self.is_transferring(),
            "only a leadership transfer has a successor"
        );
        self.learners.assert_invariants(cx);
    }

    pub(super) fn status(&self) -> RoleStatus {
        RoleStatus::Leading {
            epoch: self.epoch,
            established: self.established,
        }
    }

    // ---- inputs

    pub(super) fn deadline_ms(&self, cx: &ZabContext) -> u64 {
        if cx.is_lag_excessive(cx.disk_lag_ms()) {
            cx.now_ms
        } else {
            self.next_beat_ms
        }
    }

    #[must_use]
    pub(super) fn tick(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        if let Some(next) = self.check_disk_lag(cx).or_else(|| self.check_quorum(cx)) {
            return Some(next);
        }

        self.renew_for_data_format(cx);
        self.consider_leadership_transfer(cx);

        if cx.now_ms >= self.next_beat_ms {
            self.next_beat_ms = cx.now_ms + cx.config.heartbeat_ms;
            self.beat_wanted = true;
            self.learners.drop_stuck_learners(cx);
            self.recall_promoted_observers(cx);
            self.invite_all(cx);
            self.consider_priorities(cx);
        }
        None
    }

    pub(super) fn on_message(&mut self, cx: &mut ZabContext, peer: u16, message: &ZabMessage<'_>) {
        match *message {
            ZabMessage::Ack {
                epoch,
                upto,
                round,
                full,
            } if epoch == self.epoch => {
                // Only the leader can check the round: a relay may be behind the observer's
                // previous source.
                if round > self.learners.round {
                    return cx.disconnect(peer, "acknowledgement of a heartbeat that was not sent");
                }
                self.measure_round_trip(cx, peer, round);
                if self.learners.on_ack(cx, peer, upto, round, full) {
                    self.advance_commit(cx);
                    self.learners.replicate_to(cx, peer);
                }
            }
            ZabMessage::AckEpoch {
                epoch,
                granted: false,
                promised,
                ..
            } if epoch == self.epoch => self.on_invitation_rejected(cx, peer, promised),
            ZabMessage::Admitted { epoch } if epoch == self.epoch => {
                self.on_peer_admitted(cx, peer)
            }
            _ => self.learners.on_message(cx, peer, message),
        }
    }

    pub(super) fn flush(&mut self, cx: &mut ZabContext) {
        if !std::mem::take(&mut self.beat_wanted) {
            return self.learners.send_commits(cx, false);
        }

        self.learners.round += 1;
        // Each barrier sends a heartbeat, possibly thousands per second, so keep only a sample.
        if self
            .rounds
            .back()
            .is_none_or(|(_, sent_ms)| cx.now_ms >= sent_ms + cx.config.heartbeat_ms / 2)
        {
            self.rounds.push_back((self.learners.round, cx.now_ms));
        }
        if self.rounds.len() > ROUNDS_KEPT {
            self.rounds.pop_front();
        }

        self.learners.send_commits(cx, true);
        self.broadcast_watermarks(cx);
    }

    // ---- commit

    /// Returns the learner if its acknowledgements count towards a quorum.
    fn counting(&self, server: u16) -> Option<&Learner> {
        self.learners.get(server).filter(|learner| learner.counts)
    }

    /// Whether `server` is this leader, and counts towards a quorum.
    fn is_counting_leader(cx: &ZabContext, server: u16) -> bool {
        let is_admitted = cx.disk.is_member() || mutant!(NewDiskAdmitsItself);
        server == cx.me() && is_admitted
    }

    /// Returns the highest value that a quorum has reached, given this server's own.
    fn reached<T: Ord + Copy + Default>(
        &self,
        cx: &ZabContext,
        own: T,
        of: impl Fn(&Learner) -> T,
    ) -> T {
        cx.voters.reached(|server| {
            if Self::is_counting_leader(cx, server) {
                own
            } else {
                self.counting(server).map(&of).unwrap_or_default()
            }
        })
    }

    /// Commits what is durable on a quorum. Batches of earlier epochs commit only together with
    /// (e,0).
    pub(super) fn advance_commit(&mut self, cx: &mut ZabContext) {
        // The leader's copy counts only once it would survive a power loss (B1).
        let durable = if mutant!(LeaderCountsUnconfirmed) {
            cx.log.appended()
        } else {
            cx.log.durable()
        };
        let reached = self.reached(cx, durable.zxid, |learner| learner.acked);

        // A batch of an earlier epoch can be on a quorum and still lose to a candidate with a later
        // epoch. Once a quorum has (e,0), no such candidate can win (A5).
        let includes_epoch_start =
            reached >= Zxid::begin(self.epoch) || mutant!(CommitsOldEpochsByCounting);
        if reached <= cx.log.committed() || !includes_epoch_start {
            return;
        }

        if let Some(since_ms) = cx.log.unsynced_since_ms(cx.log.committed(), reached) {
            cx.timeouts
                .on_commit(cx.now_ms.saturating_sub(since_ms), cx.now_ms);
        }
        cx.log.commit(reached);
        let has_new_voters = cx.voters.settle(reached);

        let begins = !std::mem::replace(&mut self.established, true);
        if begins {
            self.beat_wanted = true;
            cx.timeouts.on_leader_established();
            cx.transitions
                .record(self.status(), self.epoch, Cause::FirstRecordCommitted);
        }

        cx.publish(true);
        if begins && cx.voters.is_alone() {
            cx.persist_watermarks(true);
        }
        self.learners.replicate_to_observers(cx);
        cx.log.release();
        if begins && cx.config.relays {
            self.invite_all(cx);
        }

        if has_new_voters {
            // The new membership may allow a further commit.
            self.advance_commit(cx);
        }
    }

    /// Tells the followers, with a heartbeat, how far each voter has acknowledged the committed
    /// history.
    fn broadcast_watermarks(&mut self, cx: &mut ZabContext) {
        // An uncommitted batch may be truncated, which must not look like a rollback (A8).
        let watermark = |server, disk_id, acked: Zxid| AckWatermark {
            server,
            disk_id,
            zxid: acked.min(cx.log.committed()),
        };
        let own = cx
            .disk
            .is_member()
            .then(|| watermark(cx.me(), cx.disk.id(), cx.log.durable().zxid));
        let others = self
            .learners
            .iter()
            .filter(|(server, learner)| learner.counts && cx.voters.is_voter(*server));
        let others =
            others.map(|(server, learner)| watermark(server, learner.disk_id, learner.acked));
        let disks: Vec<AckWatermark> = own
            .into_iter()
            .chain(others)
            .filter(|seen| seen.zxid > Zxid::ZERO)
            .collect();

        if disks != self.sent_watermarks {
            self.sent_watermarks.clone_from(&disks);
            cx.raise_watermarks(&disks, true);
            cx.outbox
                .broadcast(&ZabMessage::Watermarks { disks }, |peer| {
                    !self.learners.get(peer).is_some_and(Learner::is_relayed)
                });
        }
    }

    // ---- joining servers

    /// Invites a server that is not following yet.
    pub(super) fn invite(&self, cx: &mut ZabContext, peer: u16) {
        // Observers that can use a relay wait until relays are available.
        let waits = cx.config.relays && !self.established && !cx.voters.is_voter(peer);
        if self.learners.get(peer).is_none() && !waits {
            cx.send_new_epoch(
                peer,
                self.epoch,
                if self.established {
                    EpochKind::Established
                } else {
                    EpochKind::Vote
                },
            );
        }
    }

    fn invite_all(&self, cx: &mut ZabContext) {
        for peer in cx.outbox.peers().collect::<Vec<_>>() {
            self.invite(cx, peer);
        }
    }

    pub(super) fn on_sync_request(&mut self, cx: &mut ZabContext, peer: u16, vote: &EpochVote) {
        self.beat_wanted = true;
        self.learners.start_sync(cx, peer, vote);
    }

    /// Moves past a later epoch that the peer has promised, so that it can follow.
    fn on_invitation_rejected(&mut self, cx: &ZabContext, peer: u16, promised: u32) {
        let is_plausible = cx.voters.is_voter(peer)
            || promised <= self.epoch.saturating_add(NON_VOTER_EPOCH_LEAD_MAX);
        if promised > self.epoch && is_plausible {
            self.request_epoch_after(promised);
        }
    }

    /// Makes observers that are being promoted replicate directly: voters need uncommitted batches,
    /// which only the leader sends.
    fn recall_promoted_observers(&self, cx: &mut ZabContext) {
        for (peer, _) in self
            .learners
            .iter()
            .filter(|(peer, learner)| learner.is_relayed() && cx.voters.is_voter(*peer))
        {
            falconer_wire::mark!("promoted observer recalled from its relay");
            cx.outbox.send(
                peer,
                &ZabMessage::RelayOffer {
                    epoch: self.epoch,
                    on: true,
                },
            );
        }
    }

    pub(super) fn next_admission(&mut self, cx: &ZabContext) -> Option<(u16, u128)> {
        if cx.disk.awaits_admission() && !std::mem::replace(&mut self.admission_proposed, true) {
            return Some((cx.me(), cx.disk.id()));
        }
        let is_due = |learner: &Learner| {
            !learner.counts && !learner.admission_proposed && learner.has_joined(self.epoch)
        };
        let (server, learner) = self
            .learners
            .iter_mut()
            .find(|(_, learner)| is_due(learner))?;
        learner.admission_proposed = true;
        learner.counts = mutant!(NewDiskAdmitsItself);
        Some((server, learner.disk_id))
    }

    /// Handles a follower's notice that it has persisted its admission.
    fn on_peer_admitted(&mut self, cx: &mut ZabContext, peer: u16) {
        if let Some(learner) = self.learners.get_mut(peer) {
            learner.counts = true;
            self.advance_commit(cx);
        }
    }

    pub(super) fn has_caught_up(&self, cx: &ZabContext, server: u16) -> bool {
        let has_joined = if Self::is_counting_leader(cx, server) {
            // Our own disk may be the slow one.
            cx.log.durable().zxid >= Zxid::begin(self.epoch)
        } else {
            self.counting(server)
                .is_some_and(|learner| learner.has_joined(self.epoch))
        };
        has_joined || mutant!(VotesBeforeCaughtUp)
    }

    // ---- heartbeats

    pub(super) fn barrier(&mut self) -> u64 {
        self.beat_wanted = true;
        self.learners.round + 1
    }

    pub(super) fn confirmed_round(&self, cx: &ZabContext) -> u64 {
        self.reached(cx, self.learners.round, |learner| learner.round)
    }

    pub(super) fn round_sent_ms(&self, round: u64) -> Option<u64> {
        self.rounds
            .iter()
            .rfind(|(sampled, _)| *sampled <= round)
            .map(|(_, sent_ms)| *sent_ms)
    }

    fn measure_round_trip(&self, cx: &mut ZabContext, peer: u16, round: u64) {
        if self
            .learners
            .get(peer)
            .is_some_and(|learner| round > learner.round)
            && cx.voters.is_voter(peer)
            && let Some(sent_ms) = self.round_sent_ms(round)
        {
            cx.timeouts.on_round_trip(peer, sent_ms, cx.now_ms);
        }
    }

    pub(super) fn on_sign_of_life(&mut self, cx: &ZabContext, peer: u16) {
        if let Some(learner) = self.learners.get_mut(peer) {
            learner.received_ms = cx.now_ms;
        }
    }

    pub(super) fn on_own_stall(&mut self, stall: OwnStall) {
        for (_, learner) in self.learners.iter_mut() {
            stall.discount(&mut learner.received_ms);
        }
    }

    /// Whether `peer` is a learner and has sent something within its timeout.
    fn is_responsive(&self, cx: &ZabContext, peer: u16) -> bool {
        self.learners.get(peer).is_some_and(|learner| {
            let reports_ms = if learner.is_relayed() {
                2 * REPORT_BEATS * cx.config.heartbeat_ms
            } else {
                0
            };
            cx.now_ms
                < learner.received_ms
                    + cx.timeouts.silence_ms(Silence::Quorum, peer, cx.now_ms)
                    + reports_ms
        })
    }

    /// Steps down if the leader has lost contact with a quorum.
    #[must_use]
    fn check_quorum(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        let received_ms = self.reached(cx, cx.now_ms, |learner| learner.received_ms);
        let is_present = |server| {
            let is_following = self.counting(server).is_some() && self.is_responsive(cx, server);
            is_following || Self::is_counting_leader(cx, server)
        };
        if !cx.voters.is_quorum(is_present) {
            let silent_ms = cx.timeouts.silence_ms(Silence::Quorum, cx.me(), cx.now_ms);
            // Voters whose links have closed are gone, not slow.
            if received_ms > 0 {
                cx.timeouts.back_off(Silence::Quorum, silent_ms, cx.now_ms);
            }
            return Some(NextRole::Looking(
                PreVoteDelay::Random,
                Cause::QuorumSilent { silent_ms },
            ));
        }

        let before_ms = std::mem::replace(
            &mut self.quorum_silent_ms,
            cx.now_ms.saturating_sub(received_ms),
        );
        if self.quorum_silent_ms < before_ms {
            cx.timeouts
                .on_silence(Silence::Quorum, before_ms, cx.now_ms);
        }
        None
    }

    /// Steps down if the local disk lags too far.
    #[must_use]
    pub(super) fn check_disk_lag(&self, cx: &ZabContext) -> Option<NextRole> {
        let lag_ms = cx.disk_lag_ms();
        cx.is_lag_excessive(lag_ms).then(|| {
            falconer_wire::mark!("leader steps down because its disk lags");
            NextRole::Looking(
                PreVoteDelay::Random,
                Cause::DiskLags {
                    lag_ms,
                    bytes: cx.log.unsynced().1,
                },
            )
        })
    }

    // ---- epoch renewal

    pub(super) fn has_led_since(&self, epoch: u32) -> bool {
        let first = if mutant!(ForgetsForwardedOnRenewal) {
            self.epoch
        } else {
            self.first
        };
        (first..=self.epoch).contains(&epoch)
    }

    pub(super) fn request_epoch_after(&mut self, epoch: u32) {
        self.renew_to = self.renew_to.max(Some(epoch + 1));
    }

    /// Renews the leader's epoch once every server supports a newer version.
    fn renew_for_data_format(&mut self, cx: &ZabContext) {
        if self.established && cx.next_data_format(false) > cx.data_format() {
            falconer_wire::mark!("data format upgraded");
            self.request_epoch_after(self.epoch);
        }
    }

    pub(super) fn wants_renewal(&self) -> bool {
        self.renew_to.is_some()
    }

    /// Campaigns for the requested epoch once the disk is idle.
    #[must_use]
    pub(super) fn renew(&self, cx: &ZabContext) -> Option<NextRole> {
        let epoch = self
            .renew_to
            .filter(|_| cx.is_disk_idle() && !cx.disk.is_writing_promise())?;
        falconer_wire::mark!("leader renews its epoch");
        let cluster = cx.disk.promise().cluster;
        let supporters = self.learners.ids().collect();
        Some(NextRole::Candidate(Campaign {
            epoch,
            kind: EpochKind::Vote,
            renews: Some(self.first),
            cluster,
            supporters,
        }))
    }
}
