//! The looking role: a server without a leader holds pre-vote rounds until it may campaign, or until it accepts another server's epoch.

use super::{Campaign, PreVoteResponse};
use crate::zab::context::ZabContext;
use crate::zab::message::EpochKind;
use crate::zab::role::NextRole;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet};

pub(in crate::zab) struct LookingState {
    /// Time of the next pre-vote round; `u64::MAX` for never.
    next_round_ms: u64,
    requested_ms: Option<u64>,
    round: u64,
    responses: BTreeMap<u16, PreVoteResponse>,
    /// Responses from the previous round, for status reports: the current round may be incomplete.
    previous: BTreeMap<u16, PreVoteResponse>,
    /// The peers that have had the pre-vote lease. It is not renewed, or a peer that cannot win would block the others forever.
    leased: BTreeSet<u16>,
}

impl LookingState {
    pub(crate) fn new(next_round_ms: u64) -> LookingState {
        let (responses, previous, leased) = Default::default();
        LookingState { next_round_ms, requested_ms: None, round: 0, responses, previous, leased }
    }

    pub(crate) fn deadline_ms(&self, cx: &ZabContext) -> u64 {
        if cx.may_pre_vote() { self.next_round_ms } else { self.next_round_ms.max(cx.now_ms + cx.config.heartbeat_ms) }
    }

    /// Starts a pre-vote round when one is due. If a disk write is pending, the round starts when it completes.
    #[must_use]
    pub(crate) fn tick(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        if cx.now_ms >= self.next_round_ms && cx.may_pre_vote() { self.start_pre_vote(cx) } else { None }
    }

    /// Starts a pre-vote round. Observers send one too: it is never granted, but tells a leader that they no longer follow.
    #[must_use]
    fn start_pre_vote(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        let half_ms = cx.timeouts.response_ms(cx.now_ms) / 2;
        let last = if mutant!(ClaimsWhatIsInMemory) { cx.log.appended() } else { cx.log.durable() };
        self.next_round_ms = cx.now_ms + half_ms + cx.random_below(half_ms);
        self.requested_ms = Some(cx.now_ms);
        self.round = cx.random_below(u64::MAX);
        self.previous = std::mem::take(&mut self.responses);
        self.responses.insert(cx.me(), PreVoteResponse { last, ..cx.own_pre_vote() });
        for peer in cx.outbox.peers().collect::<Vec<_>>() {
            cx.request_pre_vote(peer, self.round, last);
        }
        if cx.is_voter() { self.tally_pre_votes(cx) } else { None }
    }

    /// Includes `peer` in the current round, because it has just connected or has lost its leader.
    pub(crate) fn send_pre_vote(&mut self, cx: &mut ZabContext, peer: u16) {
        if self.requested_ms.is_some() && cx.is_disk_idle() {
            // Two servers that ask each other at the same time must not both grant.
            self.requested_ms = Some(cx.now_ms);
            cx.request_pre_vote(peer, self.round, cx.log.durable());
        }
    }

    /// Grants `peer` the pre-vote lease if it has priority, and postpones the next round. Between two concurrent candidates with equal logs
    /// the higher id wins, unless its disk is full.
    pub(super) fn yields_to(&mut self, cx: &mut ZabContext, peer: u16, last: Zxid) -> bool {
        let goes_first = last == cx.log.durable().zxid && peer < cx.me() && !cx.full;
        let is_recent = self.requested_ms.is_some_and(|requested_ms| cx.now_ms < requested_ms + cx.config.heartbeat_ms);
        if goes_first && (is_recent || cx.timeouts.awaits_pre_vote_reply(peer, self.round)) {
            return false;
        }
        if self.leased.contains(&peer) && !mutant!(LeaseNeverEnds) {
            return !cx.is_outranked(peer, last);
        }
        let Some(until_ms) = cx.grant_lease(peer, last) else { return false };
        self.leased.insert(peer);
        self.next_round_ms = self.next_round_ms.max(until_ms);
        true
    }

    /// Follows up on a pre-vote that this server has denied to `peer`, whose log ends at `last`.
    pub(super) fn on_pre_vote_denied(&mut self, cx: &mut ZabContext, peer: u16, last: Zxid) {
        let own = cx.log.durable().zxid;
        if last < own && self.requested_ms.is_none() && self.next_round_ms != u64::MAX && !cx.full {
            self.next_round_ms = cx.now_ms;
        }
        if (last, peer) < (own, cx.me()) {
            // The peer may have rejected our pre-vote while it still had a leader.
            self.send_pre_vote(cx, peer);
        }
    }

    #[must_use]
    pub(super) fn on_pre_vote_response(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        round: u64,
        response: PreVoteResponse,
    ) -> Option<NextRole> {
        if round != self.round || round == 0 || !cx.is_voter() || !cx.voters.is_voter(peer) {
            return None;
        }
        self.responses.insert(peer, response);
        self.tally_pre_votes(cx)
    }

    /// Campaigns once enough pre-votes are granted.
    #[must_use]
    fn tally_pre_votes(&self, cx: &mut ZabContext) -> Option<NextRole> {
        let (voters, responses) = (&cx.voters, &self.responses);
        // Two interrupted bootstraps can leave members of two clusters, which do not vote for each other.
        let ours = cx.disk.promise().cluster;
        let member = |server| responses.get(&server).is_some_and(|r| r.granted && r.member && r.cluster == ours);
        let is_intact = |server| member(server) && !cx.watermarks.is_behind(server, responses[&server].last.zxid);
        let is_empty = |server| responses.get(&server).is_some_and(|r| r.granted && r.last.zxid == Zxid::ZERO);
        let bootstraps = |server| responses.get(&server).is_some_and(|r| r.granted && r.bootstraps);
        // A bootstrap must be unanimous, so that no server is excluded permanently, unless an operator has declared the ensemble new.
        let is_elected = voters.is_quorum(is_intact) || voters.is_unanimous(member) && !mutant!(OldCopiesNeverVote);
        let leads_alone = !is_elected && cx.bootstrap.may_lead_alone(cx, responses);
        let may_bootstrap = cx.is_empty() && !cx.knows_of_history() && cx.bootstrap.has_waited_to_bootstrap(cx);
        let is_declared_new = cx.may_bootstrap_by_majority() && responses.values().all(|r| r.last.zxid == Zxid::ZERO);
        let term = if cx.disk.is_member() && !cx.is_empty() && (is_elected || leads_alone) {
            EpochKind::Vote
        } else if may_bootstrap && voters.is_unanimous(is_empty) {
            EpochKind::Bootstrap
        } else if is_declared_new && voters.is_quorum(bootstraps) || may_bootstrap && cx.is_quorum_by_itself() {
            EpochKind::Found
        } else {
            return None;
        };
        let last_promise = responses.values().max_by_key(|r| (r.member, r.promised)).expect("the responses include this server's own");
        // An interrupted bootstrap may have left its first record on a server, so keep the same cluster id.
        let cluster = if term == EpochKind::Found { last_promise.cluster } else { ours };
        let highest = responses.values().map(|r| r.promised).max().unwrap_or(0).max(cx.disk.promise().epoch);
        let is_longest = voters.is_unanimous(|server| responses.get(&server).is_some_and(|r| r.last.zxid <= cx.log.durable().zxid));
        if cx.disk.is_writing_promise() || !cx.may_hold_all_commits(cx.log.durable().zxid) {
            return None;
        }
        if term == EpochKind::Vote && !is_longest && cx.restart.is_in_grace_period(cx.now_ms, cx.timeouts.response_ms(cx.now_ms)) {
            return None;
        }
        if leads_alone {
            falconer_wire::mark!("standalone history becomes an ensemble");
            tracing::info!("only this server has data; leading alone until the other servers have caught up");
            cx.voters.start_alone(cx.config.server);
        }
        let supporters = responses.iter().filter(|(_, response)| response.granted).map(|(server, _)| *server).collect();
        Some(NextRole::Candidate(Campaign { epoch: highest + 1, term, renews: None, cluster, supporters }))
    }

    pub(crate) fn no_leader_reason(&self, cx: &ZabContext) -> Option<String> {
        if let Some(obstacle) = cx.bootstrap.no_bootstrap_reason().filter(|_| cx.is_empty()) {
            return Some(obstacle);
        }
        let responses: BTreeMap<u16, &PreVoteResponse> =
            self.previous.iter().chain(&self.responses).map(|(server, response)| (*server, response)).collect();
        let voters = |has: &dyn Fn(Option<&PreVoteResponse>, u16) -> bool| {
            let voters = cx.voters.voters().into_iter().filter(|server| has(responses.get(server).copied(), *server));
            voters.map(|server| server.to_string()).collect::<Vec<_>>().join(", ")
        };
        let silent = voters(&|response, _| response.is_none());
        if !cx.voters.is_quorum(|server| responses.contains_key(&server)) {
            return Some(format!("too few voters are responding; no response from: {silent}"));
        }
        if responses.values().all(|response| response.last.zxid == Zxid::ZERO) && cx.is_empty() {
            if cx.disk.replaces_corrupt_disk() {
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
        if cx.has_unreplicated_history() && !silent.is_empty() {
            return Some(format!("this server's data is replicated once the new servers are running; start these: {silent}"));
        }
        let empty = voters(&|response, _| response.is_some_and(|response| !response.member));
        let stale = voters(&|response, server| {
            response.is_some_and(|response| response.member && cx.watermarks.is_behind(server, response.last.zxid))
        });
        let admitted = |server| responses.get(&server).filter(|response| response.member).map(|response| response.last.zxid);
        let has_candidate = responses.keys().filter_map(|server| admitted(*server)).any(|last| cx.restart.permits(last));
        let has_intact_quorum = stale.is_empty() && cx.voters.is_quorum(|server| admitted(server).is_some());
        if has_intact_quorum && !has_candidate && silent.is_empty() && !empty.is_empty() {
            return Some(format!(
                "replication.rollback_protection is on, and the longest log is on a server that cannot vote yet: {empty}. If this \
                 server's disk is not an old copy, restart it with the setting off"
            ));
        }
        let problems = [(empty, "servers with new disks cannot vote yet"), (stale, "servers lack writes that they have acknowledged")];
        let problems = problems.iter().filter(|(servers, _)| !servers.is_empty()).map(|(servers, what)| format!("{what}: {servers}. "));
        let remedy = match silent.is_empty() {
            true => "Mount their current disks. If those",
            false => &format!("Start these servers: {silent}. If they"),
        };
        let problems = Some(problems.collect::<String>()).filter(|problems| !problems.is_empty());
        let remedy =
            |problems| format!("{problems}{remedy} are gone for good, rebuild the ensemble with `falconer recover --from-this-server`");
        problems.map(remedy).or_else(|| cx.restart.no_leader_reason(cx.log.durable().zxid, &silent))
    }
}
