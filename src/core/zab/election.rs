//! Leader election. A pre-vote round promises nothing, so an isolated server cannot disrupt a live leader; then one durable promise per
//! epoch decides. Among equal logs the highest id goes first. A server campaigns only when its log and promise are durable.

use super::message::{EpochKind, PeerMessage};
use super::transitions::Cause;
use super::watermarks::DiskState;
use super::{RoleChange, Zab, ZabEffect, ZabRole};
use crate::log::EpochPromise;
use falconer_wire::batch::LogPosition;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of elections assumed to have been held while this server was down.
const EPOCHS_MISSED_MAX: u64 = 1 << 20;

/// Bounds the epochs that peers may claim, so that a faulty peer cannot exhaust them. The bound grows with time, so a server that
/// missed more than `EPOCHS_MISSED_MAX` elections is only delayed, not locked out.
pub(super) struct EpochLimit {
    /// The epoch promised at startup.
    pub from: u32,
    pub since_ms: u64,
}

impl EpochLimit {
    /// Whether `epoch` is reachable by now, at one election per heartbeat.
    pub fn allows(&self, epoch: u32, now_ms: u64, heartbeat_ms: u64) -> bool {
        let held = now_ms.saturating_sub(self.since_ms) / heartbeat_ms.max(1);
        epoch < u32::MAX && u64::from(epoch) <= u64::from(self.from) + EPOCHS_MISSED_MAX + held
    }
}

/// How far a non-voter's promise may be ahead of the leader's epoch. A candidate that was removed from the voters may have promised a
/// few epochs more, and can follow again only after the leader moves past them. The limit keeps non-voters from exhausting epochs.
const NON_VOTER_EPOCH_LEAD_MAX: u32 = 16;

/// Candidates campaign a fifth of a heartbeat apart, which is long enough for the previous one to collect its votes.
const CAMPAIGN_SLOTS_PER_HEARTBEAT: u64 = 5;

/// The contents of a `NewEpoch` message.
#[derive(Clone, Copy, Debug)]
pub(super) struct EpochCall {
    pub epoch: u32,
    pub term: EpochKind,
    pub cluster: u128,
    pub last: LogPosition,
    /// The sender's membership version.
    pub members: Zxid,
    /// The protocol version of the epoch.
    pub version: u16,
}

/// A peer's response to our pre-vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreVoteResponse {
    pub granted: bool,
    pub member: bool,
    pub founds: bool,
    pub cluster: u128,
    pub promised: u32,
    pub last: LogPosition,
}

/// The contents of a granted `AckEpoch` message.
#[derive(Clone, Debug)]
pub(super) struct EpochVote {
    pub attempt: u64,
    pub member: bool,
    /// The voter's disk id.
    pub incarnation: u128,
    pub table: Vec<LogPosition>,
}

impl EpochVote {
    /// Returns the zxid at which the voter's log ends.
    pub fn last(&self) -> Zxid {
        self.table.last().map_or(Zxid::ZERO, |last| last.zxid)
    }
}

pub(super) struct LookingState {
    /// Time of the next pre-vote round; `u64::MAX` for never.
    pub fire_ms: u64,
    asked_ms: Option<u64>,
    round: u64,
    replies: BTreeMap<u16, PreVoteResponse>,
    /// Responses from the previous round, for status reports: the current round may be incomplete.
    answered: BTreeMap<u16, PreVoteResponse>,
}

impl LookingState {
    pub fn new(fire_ms: u64) -> LookingState {
        LookingState { fire_ms, asked_ms: None, round: 0, replies: BTreeMap::new(), answered: BTreeMap::new() }
    }

    /// Returns a state that never starts a pre-vote.
    pub fn retired() -> LookingState {
        LookingState::new(u64::MAX)
    }
}

/// A granted pre-vote. Until its holder has had time to campaign, candidates that rank lower by (last zxid, server id) are rejected.
pub(super) struct PreVoteLease {
    to: (Zxid, u16),
    until_ms: u64,
}

impl PreVoteLease {
    pub fn holder(&self) -> u16 {
        self.to.1
    }
}

pub(super) struct CandidateState {
    pub epoch: u32,
    term: EpochKind,
    /// Set if this server has led since that epoch and is only renewing its epoch.
    pub renews: Option<u32>,
    /// Votes received so far. Each is durable on its voter.
    pub granted: BTreeMap<u16, EpochVote>,
    /// The voters that have granted a pre-vote and have not rejected the vote.
    supporters: BTreeSet<u16>,
    called: bool,
    started_ms: u64,
    /// Time at which to resend the vote request to voters that have not granted it. The campaign is abandoned at `until_ms`.
    pub next_ms: u64,
    pub until_ms: u64,
}

impl Zab {
    /// Whether this server is a voter.
    pub fn is_voter(&self) -> bool {
        self.voters.is_voter(self.me())
    }

    /// Whether this server and the peers that it has links to form a quorum.
    pub(crate) fn reaches_quorum(&self) -> bool {
        self.voters.is_quorum(|server| server == self.me() || self.outbox.is_up(server))
    }

    /// Whether this server has no history.
    pub(super) fn is_empty(&self) -> bool {
        self.appended().zxid == Zxid::ZERO
    }

    /// Whether this server may bootstrap an ensemble with only a majority present.
    fn may_bootstrap_by_majority(&self) -> bool {
        (self.disk.is_declared_new() || mutant!(FoundsUnasked)) && self.is_empty() && !self.knows_of_history()
    }

    /// Explains to an operator why there is no leader, if this server knows.
    pub fn no_leader_reason(&self) -> Option<String> {
        if let ZabRole::Repairing(repair) = &self.role {
            return Some(repair.to_string());
        }
        if let Some(conflict) = self.conflict {
            return Some(conflict.to_string());
        }
        let ZabRole::Looking(LookingState { replies, answered, .. }) = &self.role else { return None };
        if let Some(obstacle) = self.no_bootstrap_reason() {
            return Some(obstacle);
        }
        let replies: BTreeMap<u16, &PreVoteResponse> = answered.iter().chain(replies).map(|(server, reply)| (*server, reply)).collect();
        let voters = |has: &dyn Fn(Option<&PreVoteResponse>, u16) -> bool| {
            let voters = self.voters.voters().into_iter().filter(|server| has(replies.get(server).copied(), *server));
            voters.map(|server| server.to_string()).collect::<Vec<_>>().join(", ")
        };
        let silent = voters(&|reply, _| reply.is_none());
        if !self.voters.is_quorum(|server| replies.contains_key(&server)) {
            return Some(format!("too few voters are responding; no response from: {silent}"));
        }
        if replies.values().all(|reply| reply.last.zxid == Zxid::ZERO) && self.is_empty() {
            if self.disk.replaces_corrupt_disk() {
                let remedy = "restore a backup, or rebuild the ensemble from the quarantined files with `falconer recover`";
                return Some(match silent.is_empty() {
                    true => format!("this server has quarantined its files, and no other voter has data; {remedy}"),
                    false => format!("this server has quarantined its files; start these servers: {silent}. If none has data, {remedy}"),
                });
            }
            return (!silent.is_empty()).then(|| {
                format!(
                    "no server has data, and bootstrapping needs all voters; no response from: {silent}. If the ensemble is new, \
                     start the available servers with --new"
                )
            });
        }
        if self.has_unreplicated_history() && !silent.is_empty() {
            return Some(format!("this server's data is replicated once the new servers are running; start these: {silent}"));
        }
        let empty = voters(&|reply, _| reply.is_some_and(|reply| !reply.member));
        let stale = voters(&|reply, server| reply.is_some_and(|reply| reply.member && self.watermarks.is_behind(server, reply.last.zxid)));
        let problems = [(empty, "servers with new disks cannot vote yet"), (stale, "servers lack writes that they have acknowledged")];
        let problems = problems.iter().filter(|(servers, _)| !servers.is_empty()).map(|(servers, what)| format!("{what}: {servers}. "));
        let remedy = match silent.is_empty() {
            true => "Mount their current disks. If those",
            false => &format!("Start these servers: {silent}. If they"),
        };
        let problems = Some(problems.collect::<String>()).filter(|problems| !problems.is_empty());
        let remedy =
            |problems| format!("{problems}{remedy} are gone for good, rebuild the ensemble with `falconer recover --from-this-server`");
        problems.map(remedy).or_else(|| self.restart.no_leader_reason(self.log.durable().zxid, &silent))
    }

    /// Whether this server may bootstrap with `peer`: neither has a history, and only the configured membership applies.
    fn may_bootstrap_with(&self, peer: u16, last: LogPosition) -> bool {
        self.is_empty() && last.zxid == Zxid::ZERO && self.voters.is_voter(peer)
    }

    /// Starts a pre-vote round when one is due. If a disk write is pending, the round starts when it completes.
    pub(super) fn looking_tick(&mut self) {
        let ZabRole::Looking(looking) = &self.role else { return };
        if self.now_ms >= looking.fire_ms && self.may_pre_vote() {
            self.start_pre_vote();
        }
    }

    /// Whether the log and the promise are durable, and so may be reported to peers.
    pub(super) fn may_pre_vote(&self) -> bool {
        !self.disk.is_writing_promise() && (self.is_disk_idle() || mutant!(ClaimsWhatIsInMemory))
    }

    /// Whether `peer` may lead: it is a voter, or it has a newer membership than ours, in which it may have become one.
    pub(super) fn may_lead(&self, peer: u16, members: Zxid) -> bool {
        self.voters.is_voter(peer) || members > self.voters.version()
    }

    /// Returns the membership version to send with a pre-vote, or 0 if this server is not asking for votes.
    fn advertised_membership(&self) -> Zxid {
        if self.is_voter() { self.voters.version() } else { Zxid::ZERO }
    }

    /// Returns the delay before campaigning after the leader is lost. The connected voter with the highest id starts at once and the others
    /// follow at short intervals, which avoids split votes and waiting for a server that is down.
    pub(super) fn campaign_delay_ms(&self) -> u64 {
        let lost = if let ZabRole::Follower(follower) = &self.role { follower.leader } else { 0 };
        let before_us = |peer: &u16| *peer > self.me() && *peer != lost && self.voters.is_voter(*peer);
        self.outbox.peers().filter(before_us).count() as u64 * self.config.heartbeat_ms / CAMPAIGN_SLOTS_PER_HEARTBEAT
    }

    /// Handles our leader stepping down in favour of `successor`, or else of any server.
    pub(super) fn on_step_down(&mut self, successor: Option<u16>) {
        self.ended = self.ended.max(self.epoch());
        let ZabRole::Follower(follower) = &self.role else { return };
        self.become_looking(true, Cause::LeaderSteppedDown(follower.leader));
        let (now_ms, me) = (self.now_ms, self.me());
        if let Some(successor) = successor
            && !self.full
            && let ZabRole::Looking(looking) = &mut self.role
        {
            looking.fire_ms = if successor == me { now_ms } else { now_ms + self.timeouts.pre_vote_lease_ms(successor, now_ms) };
        }
    }

    /// Handles a voter's report that the leader of epoch `ended` stepped down. Its own `StepDown` may still be in flight.
    pub(super) fn on_epoch_ended(&mut self, peer: u16, ended: u32) {
        if matches!(&self.role, ZabRole::Follower(follower) if follower.epoch <= ended) && self.voters.is_voter(peer) {
            self.on_step_down(Some(peer));
        }
    }

    /// Starts a pre-vote round. Observers send one too: it is never granted, but tells a leader that they no longer follow.
    fn start_pre_vote(&mut self) {
        let half_ms = self.timeouts.response_ms(self.now_ms) / 2;
        let wait_ms = half_ms + self.random_below(half_ms);
        let last = if mutant!(ClaimsWhatIsInMemory) { self.appended() } else { self.log.durable() };
        let EpochPromise { epoch: promised, cluster, .. } = self.disk.promise();
        let member = self.disk.is_member() || mutant!(ReplacedDiskVotes);
        let founds = self.may_bootstrap_by_majority();
        let (now_ms, me, round_seed) = (self.now_ms, self.me(), self.random_below(u64::MAX));
        let ZabRole::Looking(looking) = &mut self.role else { return };
        looking.fire_ms = now_ms + wait_ms;
        looking.asked_ms = Some(now_ms);
        looking.round = round_seed;
        looking.answered = std::mem::take(&mut looking.replies);
        looking.replies.insert(me, PreVoteResponse { granted: true, member, founds, cluster, promised, last });
        for peer in self.outbox.peers().collect::<Vec<_>>() {
            self.request_pre_vote(peer, round_seed, last);
        }
        if self.is_voter() {
            self.tally_pre_votes();
        }
    }

    /// Includes `peer` in the current round, because it has just connected or has lost its leader.
    pub(super) fn send_pre_vote(&mut self, peer: u16) {
        let (settled, last, now_ms) = (self.is_disk_idle(), self.log.durable(), self.now_ms);
        let ZabRole::Looking(looking) = &mut self.role else { return };
        if looking.asked_ms.is_some() && settled {
            // Two servers that ask each other at the same time must not both grant.
            looking.asked_ms = Some(now_ms);
            let round = looking.round;
            self.request_pre_vote(peer, round, last);
        }
    }

    pub(super) fn request_pre_vote(&mut self, peer: u16, round: u64, last: LogPosition) {
        if self.voters.is_voter(peer) {
            self.timeouts.on_pre_vote_sent(peer, round, self.now_ms);
        }
        let (members, ended) = (self.advertised_membership(), self.ended);
        self.outbox.send(peer, &PeerMessage::PreVote { round, last, members, ended });
    }

    /// Handles a pre-vote request.
    pub(super) fn on_pre_vote(&mut self, peer: u16, round: u64, last: LogPosition, members: Zxid) {
        self.forget_learner(peer);
        if matches!(self.role, ZabRole::Leader(_)) {
            return self.invite(peer);
        }
        self.notify_if_behind(peer, last.zxid);
        let granted = self.would_vote(peer, last, members) && self.yields_to(peer, last);
        if !granted && last.zxid < self.log.durable().zxid {
            self.pre_vote_instead(peer);
        }
        if !granted && (last.zxid, peer) < (self.log.durable().zxid, self.me()) {
            // The peer may have rejected our pre-vote while it still had a leader.
            self.send_pre_vote(peer);
        }
        let (member, promised, durable) =
            (self.disk.is_member() || mutant!(ReplacedDiskVotes), self.disk.promise().epoch, self.log.durable());
        let (cluster, founds) = (self.disk.promise().cluster, self.may_bootstrap_by_majority());
        self.outbox.send(peer, &PeerMessage::PreVoteReply { round, granted, member, founds, cluster, promised, last: durable });
    }

    /// Whether this server would vote for `peer`: the peer's log is not shorter, and no leader is alive.
    fn would_vote(&self, peer: u16, last: LogPosition, members: Zxid) -> bool {
        let live = match &self.role {
            ZabRole::Follower(f) => f.leader != peer && !self.suspects_leader(),
            ZabRole::Leader(_) => true,
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => false,
        };
        let fork = last.zxid == self.log.durable().zxid && last.chain != self.log.durable().chain;
        if fork {
            tracing::error!(peer, zxid = %last.zxid, "log diverges from the peer's at this zxid; one log is corrupt");
        }
        let ours = match () {
            () if mutant!(VotesByApplied) => self.log.published(),
            // Only a peer that missed this server's removal asks for its vote. Commits after the removal were made by quorums without this
            // server, so its log counts only up to that point.
            () if !self.is_voter() => self.log.durable().zxid.min(self.voters.settled_since()),
            () => self.log.durable().zxid,
        };
        let as_long = last.zxid >= ours || mutant!(VotesForShorterHistory);
        let forgets = (last.zxid == Zxid::ZERO || members == Zxid::ZERO && !self.disk.is_member()) && self.knows_of_history();
        self.may_lead(peer, members) && !live && !fork && as_long && !forgets && self.may_hold_all_commits(last.zxid)
    }

    /// Whether a log that ends at `last` can hold every committed write, as far as this server knows.
    fn may_hold_all_commits(&self, last: Zxid) -> bool {
        last >= self.watermarks.highest() && self.restart.permits(last)
    }

    /// Whether `peer`, whose log is not shorter than ours, has priority; if so, grants it the pre-vote lease. Between two concurrent
    /// candidates with equal logs the higher id wins, unless its disk is full. A third server rejects candidates that rank below the
    /// lease holder.
    fn yields_to(&mut self, peer: u16, last: LogPosition) -> bool {
        let (now_ms, beat_ms) = (self.now_ms, self.config.heartbeat_ms);
        let until_ms = now_ms + self.timeouts.pre_vote_lease_ms(peer, now_ms);
        let goes_first = last.zxid == self.log.durable().zxid && peer < self.me() && !self.full;
        let has_just_asked = |looking: &LookingState| {
            looking.asked_ms.is_some_and(|asked_ms| now_ms < asked_ms + beat_ms) || self.timeouts.awaits_pre_vote_reply(peer, looking.round)
        };
        match &self.role {
            ZabRole::Looking(looking) if goes_first && has_just_asked(looking) => return false,
            ZabRole::Candidate(_) => return false,
            _ => {}
        }
        let requester = (last.zxid, peer);
        if self.lease.as_ref().is_some_and(|lease| now_ms < lease.until_ms && requester < lease.to) {
            return false;
        }
        self.lease = Some(PreVoteLease { to: requester, until_ms });
        if let ZabRole::Looking(looking) = &mut self.role {
            looking.fire_ms = looking.fire_ms.max(until_ms);
        }
        true
    }

    /// Handles a pre-vote from a peer with a shorter log: if the leader seems lost here too, this server campaigns instead.
    fn pre_vote_instead(&mut self, peer: u16) {
        if self.suspects_leader() && self.voters.is_voter(peer) {
            self.leave_silent_leader();
        }
        let now_ms = self.now_ms;
        if let ZabRole::Looking(looking) = &mut self.role
            && looking.asked_ms.is_none()
            && looking.fire_ms != u64::MAX
            && !self.full
        {
            looking.fire_ms = now_ms;
        }
    }

    pub(super) fn pre_vote_reply(&mut self, peer: u16, round: u64, reply: PreVoteResponse) {
        if reply.member {
            self.notify_if_behind(peer, reply.last.zxid);
        }
        self.timeouts.on_pre_vote_reply(peer, round, self.now_ms);
        let looking = match &mut self.role {
            ZabRole::Looking(looking) => looking,
            ZabRole::Follower(_) if reply.granted => return self.on_poll_granted(peer, round),
            ZabRole::Candidate(candidate) if reply.granted => return candidate.supporters.extend([peer]),
            _ => return,
        };
        let voters = &self.voters;
        if looking.round == round && looking.round != 0 && voters.is_voter(self.config.server) && voters.is_voter(peer) {
            looking.replies.insert(peer, reply);
            self.tally_pre_votes();
        }
    }

    /// Campaigns once enough pre-votes are granted.
    fn tally_pre_votes(&mut self) {
        let ZabRole::Looking(looking) = &self.role else { return };
        let voters = &self.voters;
        let replies = &looking.replies;
        // Two interrupted bootstraps can leave members of two clusters, which do not vote for each other.
        let ours = self.disk.promise().cluster;
        let member = |server| replies.get(&server).is_some_and(|r| r.granted && r.member && r.cluster == ours);
        let is_intact = |server| member(server) && !self.watermarks.is_behind(server, replies[&server].last.zxid);
        let is_empty = |server| replies.get(&server).is_some_and(|r| r.granted && r.last.zxid == Zxid::ZERO);
        let founds = |server| replies.get(&server).is_some_and(|r| r.granted && r.founds);
        // A bootstrap must be unanimous, so that no server is excluded permanently, unless an operator has declared the ensemble new.
        let is_elected = voters.is_quorum(is_intact) || voters.is_unanimous(member) && !mutant!(OldCopiesNeverVote);
        let leads_alone = !is_elected && self.may_lead_alone(replies);
        let may_bootstrap = self.is_empty() && !self.knows_of_history() && self.has_waited_to_bootstrap();
        let is_declared_new = self.may_bootstrap_by_majority() && replies.values().all(|r| r.last.zxid == Zxid::ZERO);
        let term = if self.disk.is_member() && !self.is_empty() && (is_elected || leads_alone) {
            EpochKind::Vote
        } else if may_bootstrap && voters.is_unanimous(is_empty) {
            EpochKind::Bootstrap
        } else if is_declared_new && voters.is_quorum(founds) || may_bootstrap && self.is_quorum_by_itself() {
            EpochKind::Found
        } else {
            return;
        };
        let last_promise = replies.values().max_by_key(|r| (r.member, r.promised)).expect("the replies include this server's own");
        // An interrupted bootstrap may have left its first record on a server, so keep the same cluster id.
        let cluster = if term == EpochKind::Found { last_promise.cluster } else { ours };
        let highest = replies.values().map(|r| r.promised).max().unwrap_or(0).max(self.disk.promise().epoch);
        let is_longest = voters.is_unanimous(|server| replies.get(&server).is_some_and(|r| r.last.zxid <= self.log.durable().zxid));
        if self.disk.is_writing_promise() || !self.may_hold_all_commits(self.log.durable().zxid) {
            return;
        }
        if term == EpochKind::Vote && !is_longest && self.restart.is_in_grace_period(self.now_ms, self.timeouts.response_ms(self.now_ms)) {
            return;
        }
        if leads_alone {
            falconer_wire::mark!("standalone history becomes an ensemble");
            tracing::info!("only this server has data; leading alone until the other servers have caught up");
            self.voters.start_alone(self.config.server);
        }
        self.campaign(highest + 1, term, None, cluster);
    }

    /// Becomes a candidate and votes for itself. Vote requests are sent once that promise is durable.
    pub(super) fn campaign(&mut self, epoch: u32, term: EpochKind, renews: Option<u32>, cluster: u128) {
        falconer_wire::mark!("election started");
        let started_ms = self.now_ms;
        // Until the promise is durable. The followers of a renewing leader wait meanwhile, so its disk must not stall.
        let until_ms = started_ms + if renews.is_some() { self.timeouts.renewal_ms(started_ms) } else { self.config.join_stall_ms };
        let supporters = match &self.role {
            ZabRole::Looking(looking) => looking.replies.iter().filter(|(_, reply)| reply.granted).map(|(server, _)| *server).collect(),
            _ => self.learner_ids().collect(),
        };
        let next_ms = self.now_ms + self.config.heartbeat_ms;
        let granted = BTreeMap::new();
        self.role =
            ZabRole::Candidate(CandidateState { epoch, term, renews, granted, supporters, called: false, started_ms, next_ms, until_ms });
        self.note_role(if renews.is_some() { Cause::Renewal } else { Cause::PreVotesGranted });
        if term.is_first() {
            self.clear_watermarks();
        }
        let member = self.disk.is_member() || term.is_first();
        let version = self.next_version(term.is_first());
        self.start_promise(EpochPromise { epoch, to: u64::from(self.me()), cluster, member, version });
    }

    pub(super) fn candidate_tick(&mut self) {
        let (now_ms, beat_ms) = (self.now_ms, self.config.heartbeat_ms);
        let ZabRole::Candidate(candidate) = &mut self.role else { return };
        if now_ms >= candidate.until_ms {
            let after_ms = now_ms - candidate.started_ms;
            self.timeouts.on_campaign_timeout();
            return self.become_looking(false, Cause::CampaignTimedOut { after_ms });
        }
        if now_ms >= candidate.next_ms {
            candidate.next_ms = now_ms + beat_ms;
            self.send_candidate_heartbeat();
            self.send_vote_requests();
        }
    }

    /// Requests votes. Called once our own promise and the log that we report are durable.
    pub(super) fn send_vote_requests(&mut self) {
        let (promised, settled) = (self.disk.promise().epoch, self.is_disk_idle());
        let (me, incarnation, table) = (self.me(), self.disk.id(), self.log.positions().epochs());
        let ZabRole::Candidate(candidate) = &mut self.role else { return };
        if promised != candidate.epoch || !settled {
            return;
        }
        if !std::mem::replace(&mut candidate.called, true) {
            candidate.until_ms = self.now_ms + self.timeouts.campaign_ms(self.now_ms);
        }
        candidate.granted.insert(me, EpochVote { attempt: 0, member: true, incarnation, table });
        for peer in self.outbox.peers().collect::<Vec<_>>() {
            self.call(peer);
        }
        self.count_votes();
    }

    pub(super) fn call(&mut self, peer: u16) {
        let ZabRole::Candidate(candidate) = &self.role else { return };
        if candidate.called && !candidate.granted.contains_key(&peer) && self.voters.is_voter(peer) {
            let (epoch, term) = (candidate.epoch, candidate.term);
            let (cluster, last, members) = (self.disk.promise().cluster, self.log.durable(), self.voters.version());
            let version = self.version();
            self.outbox.send(peer, &PeerMessage::NewEpoch { epoch, term, cluster, last, members, version });
        }
    }

    /// Handles a candidate's vote request or a leader's invitation.
    pub(super) fn on_new_epoch(&mut self, peer: u16, call: EpochCall) {
        let EpochCall { epoch, term, cluster, last, members, version } = call;
        if !self.supports(version) {
            return self.disconnect(peer, "epoch uses an unsupported protocol version");
        }
        if matches!(&self.role, ZabRole::Follower(f) if f.epoch == epoch && f.leader == peer) {
            return; // already in progress
        }
        if self.disk.is_writing_promise() || !self.may_lead(peer, members) {
            return; // the peer will retry
        }
        let again = epoch == self.disk.promise().epoch && self.disk.promise().to == u64::from(peer);
        let free = epoch > self.disk.promise().epoch || mutant!(VotesTwice) && epoch == self.disk.promise().epoch;
        let stranger = cluster != self.disk.promise().cluster;
        let votes = || (again || free) && self.would_vote(peer, last, members);
        let granted = match term {
            EpochKind::Established => epoch >= self.disk.promise().epoch && (!stranger || self.is_empty()),
            EpochKind::Bootstrap => self.may_bootstrap_with(peer, last) && votes(),
            EpochKind::Found => self.may_bootstrap_by_majority() && self.may_bootstrap_with(peer, last) && votes(),
            EpochKind::Vote => !stranger && (self.disk.is_member() || mutant!(ReplacedDiskVotes)) && votes(),
        };
        if !granted {
            let EpochPromise { member, epoch: promised, .. } = self.disk.promise();
            let (incarnation, table) = (self.disk.id(), self.log.positions().epochs());
            return self
                .outbox
                .send(peer, &PeerMessage::AckEpoch { epoch, attempt: 0, granted: false, member, incarnation, promised, table });
        }
        if stranger || term.is_first() {
            self.clear_watermarks();
        }
        self.become_follower(peer, epoch, term);
        if self.quarantine_if_rolled_back() {
            return;
        }
        let member = self.disk.is_member() || term.is_first();
        let version = version.max(self.disk.promise().version);
        let promise = EpochPromise { epoch, to: u64::from(peer), cluster, member, version };
        if promise != self.disk.promise() {
            self.start_promise(promise);
        }
        if promise == self.disk.promise() || mutant!(ActsOnUnwrittenPromise) {
            self.send_ack_epoch();
        }
        self.reconsider_source();
    }

    /// Handles a granted `AckEpoch`, whose promise is durable on the sender: a vote for a candidate, or a request to sync for a leader
    /// or a relay.
    pub(super) fn on_vote_granted(&mut self, peer: u16, epoch: u32, vote: EpochVote) {
        let disk = self.check_disk(peer, &vote);
        match &mut self.role {
            _ if disk == DiskState::Retired => {}
            ZabRole::Candidate(candidate) if candidate.epoch == epoch && candidate.called => {
                candidate.granted.insert(peer, vote);
                self.count_votes();
            }
            _ if disk == DiskState::RolledBack => {}
            ZabRole::Leader(leader) if leader.epoch == epoch => self.start_sync(peer, &vote),
            ZabRole::Follower(_) => self.on_relay_request(peer, epoch, &vote),
            _ => {}
        }
    }

    fn count_votes(&mut self) {
        let ZabRole::Candidate(candidate) = &self.role else { return };
        let voters = &self.voters;
        let voted = |server| candidate.granted.get(&server).is_some_and(|vote| vote.member);
        let is_intact = |server| voted(server) && !self.watermarks.is_behind(server, candidate.granted[&server].last());
        let has_quorum = candidate.term != EpochKind::Bootstrap && (voters.is_quorum(is_intact) || mutant!(LeadsWithoutQuorum));
        if !has_quorum && !voters.is_unanimous(voted) {
            return;
        }
        if candidate.term == EpochKind::Found {
            falconer_wire::mark!("ensemble bootstrapped by a majority");
        } else if candidate.term == EpochKind::Vote && !has_quorum {
            falconer_wire::mark!("newest copy elected by all voters");
            tracing::warn!(zxid = %self.log.durable().zxid, "most data directories are old copies; continuing from this one, which is the newest");
        }
        let ZabRole::Candidate(candidate) = std::mem::replace(&mut self.role, ZabRole::Looking(LookingState::new(0))) else { return };
        self.lead(candidate.epoch, candidate.renews);
        for (peer, vote) in candidate.granted {
            // A rolled-back disk that was not needed is quarantined once the epoch is established.
            if !has_quorum || !vote.member || !self.watermarks.is_behind(peer, vote.last()) {
                self.start_sync(peer, &vote);
            }
        }
    }

    /// Handles a rejected vote, which may reveal a later epoch.
    pub(super) fn on_vote_rejected(&mut self, peer: u16, epoch: u32, promised: u32) {
        let is_believed = self.voters.is_voter(peer) || promised <= epoch.saturating_add(NON_VOTER_EPOCH_LEAD_MAX);
        match &mut self.role {
            ZabRole::Candidate(candidate) if candidate.epoch == epoch && promised >= epoch => {
                // A rival rejects at once, while the votes that beat it may still be waiting for their disks.
                candidate.supporters.remove(&peer);
                let may_vote = |server| candidate.granted.contains_key(&server) || candidate.supporters.contains(&server);
                if promised > epoch || candidate.term.is_first() || !self.voters.is_quorum(may_vote) {
                    self.become_looking(false, Cause::VotesRejected);
                }
            }
            ZabRole::Leader(leader) if leader.epoch == epoch && promised > epoch && is_believed => {
                leader.renew_to = leader.renew_to.max(Some(promised + 1));
            }
            _ => {}
        }
    }

    /// Requests an epoch renewal, because the zxid counter is nearly exhausted or a newer protocol version is available.
    pub fn renew_soon(&mut self) {
        if let ZabRole::Leader(leader) = &mut self.role {
            leader.renew_to = leader.renew_to.max(Some(leader.epoch + 1));
        }
    }

    /// Whether the leader must move to a new epoch. The caller stops proposing and calls [`Zab::renew`] once all proposals are durable.
    /// Clients are not affected.
    pub fn wants_renewal(&self) -> bool {
        matches!(&self.role, ZabRole::Leader(leader) if leader.renew_to.is_some())
    }

    pub fn renew(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        let ZabRole::Leader(leader) = &self.role else { return };
        if let Some(epoch) = leader.renew_to.filter(|_| self.is_disk_idle() && !self.disk.is_writing_promise()) {
            falconer_wire::mark!("leader renews its epoch");
            let first = leader.first;
            self.campaign(epoch.max(self.disk.promise().epoch + 1), EpochKind::Vote, Some(first), self.disk.promise().cluster);
        }
    }

    fn lead(&mut self, epoch: u32, renews: Option<u32>) {
        assert_eq!((self.disk.promise().epoch, self.disk.promise().to), (epoch, u64::from(self.me())), "a leader's own promise is durable");
        assert!(epoch > self.appended().zxid.epoch(), "an epoch is never used twice");
        self.restart.end_grace_period();
        self.role = ZabRole::Leader(Box::new(super::leader::LeaderState::new(epoch, renews.unwrap_or(epoch), self.now_ms)));
        self.note_role(Cause::VotesGranted);
        self.outbox.push(ZabEffect::Change(RoleChange::Lead { epoch }));
    }
}
