//! Leader election. A pre-vote round promises nothing, so an isolated server cannot disrupt a live
//! leader; then one durable promise per epoch decides. Among equal logs the highest id goes first.
//! A server campaigns only when its log and promise are durable.
//!
//! In Raft's words, an epoch is a term, and a promise is `currentTerm` with `votedFor`. `NewEpoch`
//! is RequestVote, and `AckEpoch` its reply. Unlike in Raft, a vote counts only if it comes from an
//! admitted disk (`member`): a replaced disk has forgotten its promises and its log.
//!
//! This file holds the voter's side, which applies in every role. `looking` collects pre-votes,
//! `tally` judges them, and `candidate` collects votes.

mod candidate;
mod looking;
mod tally;

pub(super) use candidate::{Campaign, CandidateState};
pub(super) use looking::{AwaitedSuccessor, LookingState};

use super::context::ZabContext;
use super::follower::FollowerState;
use super::protocol::message::{EpochKind, ZabMessage};
use super::role::ZabRole;
use super::voting::restart::RestartBlock;
use super::voting::votes::{EpochVote, PreVoteGrant, PreVoteResponse};
use super::voting::watermarks::DiskState;
use falconer_log::EpochPromise;
use falconer_wire::batch::LogPosition;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;

/// Candidates campaign a fifth of a heartbeat apart, which is long enough for the previous one to
/// collect its votes.
const CAMPAIGN_SLOTS_PER_HEARTBEAT: u64 = 5;

/// The contents of a `NewEpoch` message.
#[derive(Clone, Copy, Debug)]
pub(super) struct EpochRequest {
    pub epoch: u32,
    pub kind: EpochKind,
    pub cluster: u128,
    pub last: LogPosition,
    /// The sender's membership version.
    pub members: Zxid,
    /// The data format of the epoch.
    pub version: u16,
}

/// Why a server does not vote for a candidate, which may be the server itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rejection {
    /// The candidate is no voter, and its membership is older than this server's.
    NotVoter,
    /// Both logs end at the same zxid, with different chain hashes.
    DivergedLog,
    ShorterLog,
    /// The candidate would start a new history, although one is known to exist.
    IgnoresHistory,
    /// The candidate's log ends below a watermark, so it lacks committed writes.
    BelowWatermark,
    RollbackProtection(RestartBlock),
    /// This server leads, or has recently heard from another leader.
    HasLeader,
    /// This server or the holder of its pre-vote grant goes first. Applies only to pre-votes.
    Outranked,
}

impl ZabRole {
    /// Handles a pre-vote request.
    pub(super) fn on_pre_vote(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        round: u64,
        last: LogPosition,
        members: Zxid,
    ) {
        // The request shows that the peer no longer follows this server.
        if let Some(learners) = self.learners_mut() {
            learners.remove(peer);
        }
        if let Some(leader) = self.leader() {
            return leader.invite(cx, peer);
        }

        cx.notify_if_behind(peer, last.zxid);
        let verdict = self
            .check_vote(cx, peer, last, members)
            .and_then(|()| self.check_rank(cx, peer, last));
        if let Err(rejection) = verdict {
            tracing::debug!(peer, ?rejection, "rejected a pre-vote");
            self.on_pre_vote_denied(cx, peer, last.zxid);
        }

        let granted = verdict.is_ok();
        let PreVoteResponse {
            member,
            bootstraps,
            cluster,
            promised,
            last,
            ..
        } = cx.own_pre_vote();
        cx.outbox.send(
            peer,
            &ZabMessage::PreVoteReply {
                round,
                granted,
                member,
                bootstraps,
                cluster,
                promised,
                last,
            },
        );
    }

    /// Checks whether this server would vote for `peer`: the peer is eligible, and no leader is
    /// alive.
    fn check_vote(
        &self,
        cx: &ZabContext,
        peer: u16,
        last: LogPosition,
        members: Zxid,
    ) -> Result<(), Rejection> {
        cx.check_candidate(peer, last, members)?;

        // A server that has lost only its own link must not depose a working leader (L2).
        let follows_another = self
            .follower()
            .is_some_and(|follower| follower.leader != peer && !follower.suspects_leader(cx));
        if self.is_leader() || follows_another {
            Err(Rejection::HasLeader)
        } else {
            Ok(())
        }
    }

    /// Checks whether `peer`, which is eligible, goes first; if so, gives it the pre-vote grant.
    fn check_rank(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        last: LogPosition,
    ) -> Result<(), Rejection> {
        let yields = match self {
            ZabRole::Looking(looking) => looking.yields_to(cx, peer, last.zxid),
            ZabRole::Candidate(_) | ZabRole::Leader(_) => false,
            ZabRole::Follower(_) | ZabRole::Repairing(_) => {
                cx.grant_pre_vote(peer, last.zxid).is_some()
            }
        };
        if yields {
            Ok(())
        } else {
            Err(Rejection::Outranked)
        }
    }

    /// If the leader seems lost here too, this server campaigns instead of a peer with a shorter
    /// log.
    fn on_pre_vote_denied(&mut self, cx: &mut ZabContext, peer: u16, last: Zxid) {
        if last < cx.log.durable().zxid && cx.voters.is_voter(peer) {
            let next = self
                .follower()
                .filter(|follower| follower.suspects_leader(cx))
                .map(|follower| follower.leave_silent_leader(cx));
            self.change(cx, next);
        }
        if let ZabRole::Looking(looking) = self {
            looking.on_pre_vote_denied(cx, peer, last);
        }
    }

    pub(super) fn on_pre_vote_response(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        round: u64,
        response: PreVoteResponse,
    ) {
        if response.member {
            cx.notify_if_behind(peer, response.last.zxid);
        }
        cx.timeouts.on_pre_vote_reply(peer, round, cx.now_ms);
        let next = match self {
            ZabRole::Looking(looking) => looking.on_pre_vote_response(cx, peer, round, response),
            ZabRole::Follower(follower) if response.granted => {
                follower.on_poll_granted(cx, peer, round)
            }
            ZabRole::Candidate(candidate) if response.granted => {
                return candidate.on_pre_vote_granted(peer);
            }
            _ => None,
        };
        self.change(cx, next);
    }

    /// Handles a candidate's vote request or a leader's invitation.
    pub(super) fn on_new_epoch(&mut self, cx: &mut ZabContext, peer: u16, request: EpochRequest) {
        let EpochRequest {
            epoch,
            kind,
            cluster,
            last,
            members,
            version,
        } = request;

        // This server would log records that it cannot read after a restart (V1).
        if falconer_wire::data_format::usable_up_to(version) != version {
            return cx.disconnect(peer, "epoch uses an unsupported data format");
        }

        if self
            .follower()
            .is_some_and(|follower| follower.epoch == epoch && follower.leader == peer)
        {
            return; // already in progress
        }

        // The checks below see only the durable promise, so one in flight could become a second
        // vote (A3). A server that has missed its own removal counts an outdated quorum.
        if cx.disk.is_writing_promise() || !cx.may_lead(peer, members) {
            return; // the peer will retry
        }

        let EpochPromise {
            epoch: promised,
            to,
            member,
            cluster: own_cluster,
            ..
        } = cx.disk.promise();

        // Two votes in one epoch could elect two leaders (A2). Repeating a vote is safe, and
        // necessary if the first response was lost.
        let is_same_candidate = to == u64::from(peer) || mutant!(VotesTwice);
        let repeats_promise = epoch == promised && is_same_candidate;
        let may_promise = epoch > promised || repeats_promise;

        // The zxids of another cluster say nothing about this log, which a sync would overwrite.
        let is_same_cluster = cluster == own_cluster;
        let may_join_cluster = is_same_cluster || cx.is_empty();

        // A replaced disk has forgotten its votes and the writes that it acknowledged (A4).
        let is_admitted = member || mutant!(ReplacedDiskVotes);
        let may_vote = || may_promise && self.check_vote(cx, peer, last, members).is_ok();

        let granted = match kind {
            // A quorum has elected this leader, so joining is no vote and needs no admission.
            // Acknowledging an earlier epoch would break the promise to a later one (A1).
            EpochKind::Established => epoch >= promised && may_join_cluster,
            // No disk is admitted yet. Instead, the candidate needs every voter to be empty.
            EpochKind::Bootstrap => cx.may_bootstrap_with(peer, last) && may_vote(),
            // An empty majority may just have lost its disks, so an operator must have declared the
            // ensemble new (R4).
            EpochKind::Found => {
                cx.may_bootstrap_by_majority() && cx.may_bootstrap_with(peer, last) && may_vote()
            }
            // `check_vote` ensures that the candidate has every committed write (A5).
            EpochKind::Vote => is_same_cluster && is_admitted && may_vote(),
        };
        if !granted {
            let disk_id = cx.disk.id();
            let table = cx.log.positions().epochs();
            return cx.outbox.send(
                peer,
                &ZabMessage::AckEpoch {
                    epoch,
                    attempt: 0,
                    granted,
                    member,
                    disk_id,
                    promised,
                    table,
                },
            );
        }

        if cluster != own_cluster || kind.is_first() {
            cx.begin_history(kind.is_first() || member);
        }
        self.become_follower(cx, peer, request);
    }

    /// Handles a granted `AckEpoch`, whose promise is durable on the sender: a vote for a
    /// candidate, or a request to sync for a leader or a relay.
    pub(super) fn on_vote_granted(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        epoch: u32,
        vote: EpochVote,
    ) {
        // A delayed vote describes the log as it was. Its sender may have acknowledged more since,
        // which raised its watermark, so the disk would look rolled back.
        if !self.expects_vote(cx, peer, epoch, &vote) {
            if let ZabRole::Follower(_) = self {
                FollowerState::reject_relay_request(cx, peer, epoch);
            }
            return;
        }

        match (
            &mut *self,
            cx.watermarks.check_disk(&mut cx.outbox, peer, &vote),
        ) {
            // An old copy may still be needed for a unanimous vote. Otherwise it must not count,
            // because it lacks writes that it has acknowledged.
            (ZabRole::Candidate(candidate), DiskState::Current | DiskState::RolledBack) => {
                let next = candidate.on_vote_granted(cx, peer, vote);
                self.change(cx, next);
            }
            (ZabRole::Leader(leader), DiskState::Current) => {
                leader.on_sync_request(cx, peer, &vote)
            }
            (ZabRole::Follower(follower), DiskState::Current) => {
                follower.observers.start_sync(cx, peer, &vote)
            }
            _ => {}
        }
    }

    /// Whether the current role has a use for a granted `AckEpoch` of `epoch`.
    fn expects_vote(&self, cx: &ZabContext, peer: u16, epoch: u32, vote: &EpochVote) -> bool {
        match self {
            ZabRole::Candidate(candidate) => candidate.has_requested_votes(epoch),
            ZabRole::Leader(leader) => epoch == leader.epoch,
            ZabRole::Follower(follower) => follower.accepts_relay_request(cx, peer, epoch, vote),
            ZabRole::Looking(_) | ZabRole::Repairing(_) => false,
        }
    }
}

impl ZabContext {
    /// Notes where the log of `peer` ends, if `message` says so.
    pub(super) fn note_reported_log(&mut self, peer: u16, message: &ZabMessage<'_>) {
        let (ZabMessage::PreVote { last, .. }
        | ZabMessage::PreVoteReply { last, .. }
        | ZabMessage::NewEpoch { last, .. }) = *message
        else {
            return;
        };
        self.bootstrap.on_report(
            peer,
            last.zxid,
            self.voters.is_voter(peer) && !self.is_quorum_by_itself(),
        );
        let is_leader = matches!(*message, ZabMessage::NewEpoch { kind: EpochKind::Established, epoch, members, .. }
            if epoch >= self.disk.promise().epoch && self.may_lead(peer, members));
        if is_leader || self.voters.is_voter(peer) {
            self.restart.on_report(peer, last.zxid, is_leader);
            let wants_no_vote = matches!(
                message,
                ZabMessage::PreVote {
                    members: Zxid::ZERO,
                    ..
                }
            );
            if wants_no_vote && self.voters.version() > Zxid::ZERO {
                self.restart.on_removed(peer, self.voters.earliest_change());
            }
            self.restart.check_overlap(&self.voters, self.config.server);
        }
    }

    pub(super) fn is_quorum_by_itself(&self) -> bool {
        self.voters.is_quorum(|server| server == self.me())
    }

    /// Whether this server may bootstrap an ensemble with only a majority present.
    fn may_bootstrap_by_majority(&self) -> bool {
        let is_declared_new = self.disk.is_declared_new() || mutant!(FoundsUnasked);
        is_declared_new && self.is_empty() && !self.knows_of_history()
    }

    /// Whether this server may bootstrap with `peer`: neither has a history, and only the
    /// configured membership applies.
    fn may_bootstrap_with(&self, peer: u16, last: LogPosition) -> bool {
        self.is_empty() && last.zxid == Zxid::ZERO && self.voters.is_voter(peer)
    }

    /// Whether the log and the promise are durable, and so may be reported to peers.
    fn may_pre_vote(&self) -> bool {
        let is_log_durable = self.is_disk_idle() || mutant!(ClaimsWhatIsInMemory);
        is_log_durable && !self.disk.is_writing_promise()
    }

    /// Whether `peer` may lead: it is a voter, or its membership is not older than ours. A newer
    /// one may make it a voter. If ours removes it, the peer has not seen that commit and needs a
    /// quorum of both memberships; its log may be the only one that they accept.
    pub(super) fn may_lead(&self, peer: u16, members: Zxid) -> bool {
        let is_leaving = members == self.voters.version() && members > Zxid::ZERO;
        self.voters.is_voter(peer) || members > self.voters.version() || is_leaving
    }

    fn check_own_log(&self) -> Result<(), Rejection> {
        self.check_log(self.log.durable().zxid, self.voters.version())
    }

    /// Checks that a log that ends at `last`, with the membership version `members`, can hold every
    /// committed write, as far as this server knows.
    fn check_log(&self, last: Zxid, members: Zxid) -> Result<(), Rejection> {
        if last < self.watermarks.highest() {
            return Err(Rejection::BelowWatermark);
        }
        self.restart
            .check(last, members)
            .map_err(Rejection::RollbackProtection)
    }

    /// Checks that `peer` may lead with a log that ends at `last`.
    fn check_candidate(
        &self,
        peer: u16,
        last: LogPosition,
        members: Zxid,
    ) -> Result<(), Rejection> {
        let durable = self.log.durable();
        let has_diverged = last.zxid == durable.zxid && last.chain != durable.chain;
        if has_diverged {
            tracing::error!(peer, zxid = %last.zxid, "log diverges from the peer's at this zxid; one log is corrupt");
        }

        if !self.may_lead(peer, members) {
            return Err(Rejection::NotVoter);
        }
        if has_diverged {
            return Err(Rejection::DivergedLog);
        }

        // Every quorum has a voter with each committed write. That voter's refusal keeps a
        // candidate without the write from winning (A5).
        let is_shorter = last.zxid < self.last_zxid_for_votes(members);
        if is_shorter && !mutant!(VotesForShorterHistory) {
            return Err(Rejection::ShorterLog);
        }

        // That argument fails if this disk is new or rolled back, so the candidate must also match
        // what this server knows of the other disks.
        if self.ignores_history(last.zxid, members) {
            return Err(Rejection::IgnoresHistory);
        }
        self.check_log(last.zxid, members)
    }

    /// Returns the zxid that a candidate's log must reach, given its membership version.
    fn last_zxid_for_votes(&self, members: Zxid) -> Zxid {
        if mutant!(VotesByApplied) {
            return self.log.published();
        }
        let durable = self.log.durable().zxid;
        if self.is_voter() {
            return durable;
        }
        // A candidate that has logged this server's removal also needs a quorum of the new voters,
        // which holds every later commit. The end of its log does not prove that it has: an epoch
        // that lacks the removal can have higher zxids.
        let removal = self.voters.settled_since();
        let has_logged_removal = members >= removal || mutant!(RemovedVoterComparesZxids);
        if has_logged_removal {
            durable.min(removal)
        } else {
            durable
        }
    }

    /// Whether a candidate with this log and membership would start anew although a history exists.
    fn ignores_history(&self, last: Zxid, members: Zxid) -> bool {
        if last == Zxid::ZERO {
            // A first batch that is still being written is a history too. A second bootstrap would
            // leave its server in another cluster.
            return self.knows_of_history() || !self.is_empty();
        }
        members == Zxid::ZERO && !self.disk.is_member() && self.knows_of_history()
    }

    /// Whether the pre-vote grant is held by a server that ranks above `peer`.
    fn is_outranked(&self, peer: u16, last: Zxid) -> bool {
        self.pre_vote_grant
            .as_ref()
            .is_some_and(|grant| self.now_ms < grant.until_ms && (last, peer) < grant.to)
    }

    /// Gives `peer` the pre-vote grant and returns its end, unless the peer ranks below the
    /// current holder.
    fn grant_pre_vote(&mut self, peer: u16, last: Zxid) -> Option<u64> {
        if self.is_outranked(peer, last) {
            return None;
        }
        let until_ms = self.now_ms + self.timeouts.pre_vote_grant_ms(peer, self.now_ms);
        self.pre_vote_grant = Some(PreVoteGrant {
            to: (last, peer),
            until_ms,
        });
        Some(until_ms)
    }

    /// Returns this server's response to a pre-vote that it grants.
    fn own_pre_vote(&self) -> PreVoteResponse {
        let EpochPromise {
            epoch: promised,
            cluster,
            member,
            ..
        } = self.disk.promise();
        let member = member || mutant!(ReplacedDiskVotes);
        let bootstraps = self.may_bootstrap_by_majority();
        PreVoteResponse {
            granted: true,
            member,
            bootstraps,
            cluster,
            promised,
            last: self.log.durable(),
        }
    }

    /// Returns the delay before campaigning after the leader is lost. The connected voter with the
    /// highest id starts at once and the others follow at short intervals, which avoids split votes
    /// and waiting for a server that is down.
    pub(super) fn campaign_delay_ms(&self, lost_leader: Option<u16>) -> u64 {
        let before_us = |peer: &u16| {
            *peer > self.me() && Some(*peer) != lost_leader && self.voters.is_voter(*peer)
        };
        self.outbox.peers().filter(before_us).count() as u64 * self.config.heartbeat_ms
            / CAMPAIGN_SLOTS_PER_HEARTBEAT
    }

    /// Returns the membership version to send with a pre-vote, or 0 if this server is not asking
    /// for votes.
    fn advertised_membership(&self) -> Zxid {
        if self.is_voter() {
            self.voters.version()
        } else {
            Zxid::ZERO
        }
    }

    pub(super) fn request_pre_vote(&mut self, peer: u16, round: u64, last: LogPosition) {
        if self.voters.is_voter(peer) {
            self.timeouts.on_pre_vote_sent(peer, round, self.now_ms);
        }
        let members = self.advertised_membership();
        let ended = self.ended;
        self.outbox.send(
            peer,
            &ZabMessage::PreVote {
                round,
                last,
                members,
                ended,
            },
        );
    }

    /// Sends a vote request or an invitation.
    pub(super) fn send_new_epoch(&mut self, peer: u16, epoch: u32, kind: EpochKind) {
        let cluster = self.disk.promise().cluster;
        let last = self.log.durable();
        let members = self.voters.version();
        self.outbox.send(
            peer,
            &ZabMessage::NewEpoch {
                epoch,
                kind,
                cluster,
                last,
                members,
                version: self.data_format(),
            },
        );
    }
}
