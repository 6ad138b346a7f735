//! The looking role: a server without a leader holds pre-vote rounds until it may campaign, or
//! until it accepts another server's epoch.

use super::Campaign;
use super::tally::{Mandate, Responses, tally};
use crate::context::ZabContext;
use crate::protocol::message::EpochKind;
use crate::role::NextRole;
use crate::voting::votes::PreVoteResponse;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

#[derive(Clone, Debug)]
pub(crate) struct LookingState {
    /// Time of the next pre-vote round; `u64::MAX` for never.
    pub next_round_ms: u64,
    pub requested_ms: Option<u64>,
    pub round: u64,
    responses: Responses,
    /// Responses from the previous round, for status reports: the current round may be incomplete.
    pub previous: Responses,
    /// The peers that have had the pre-vote grant. It is not renewed, or a peer that cannot win
    /// would block the others forever.
    granted: BTreeSet<u16>,
    pub successor: Option<AwaitedSuccessor>,
}

/// The peer that the last leader has named. No round starts before `until_ms` while it can still
/// win. Otherwise one slow fsync on that peer would give the leadership to another voter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedSuccessor {
    pub server: u16,
    pub until_ms: u64,
}

impl LookingState {
    pub(crate) fn new(next_round_ms: u64, successor: Option<AwaitedSuccessor>) -> LookingState {
        LookingState {
            next_round_ms,
            requested_ms: None,
            round: 0,
            responses: Default::default(),
            previous: Default::default(),
            granted: Default::default(),
            successor,
        }
    }

    fn due_ms(&self) -> u64 {
        let awaited_ms = self.successor.map_or(0, |successor| successor.until_ms);
        self.next_round_ms.max(awaited_ms)
    }

    /// Stops waiting for `peer`, which cannot get this server's vote.
    pub(crate) fn stop_awaiting(&mut self, peer: u16) {
        self.successor.take_if(|successor| successor.server == peer);
    }

    pub(crate) fn deadline_ms(&self, cx: &ZabContext) -> u64 {
        if cx.may_pre_vote() {
            self.due_ms()
        } else {
            self.due_ms().max(cx.now_ms + cx.config.heartbeat_ms)
        }
    }

    /// Starts a pre-vote round when one is due. If a disk write is pending, the round starts when
    /// it completes.
    #[must_use]
    pub(crate) fn tick(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        if cx.now_ms >= self.due_ms() && cx.may_pre_vote() {
            self.start_pre_vote(cx)
        } else {
            None
        }
    }

    /// Starts a pre-vote round. Observers send one too: it is never granted, but tells a leader
    /// that they no longer follow.
    #[must_use]
    fn start_pre_vote(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        let half_ms = cx.timeouts.response_ms(cx.now_ms) / 2;

        // A crash could take back a position that is not durable, after voters relied on it (D3).
        let last = if mutant!(ClaimsWhatIsInMemory) {
            cx.log.appended()
        } else {
            cx.log.durable()
        };

        self.next_round_ms = cx.now_ms + half_ms + cx.random_below(half_ms);
        self.requested_ms = Some(cx.now_ms);
        self.round = cx.random_below(u64::MAX);
        self.previous = std::mem::take(&mut self.responses);
        self.responses.insert(
            cx.me(),
            PreVoteResponse {
                last,
                ..cx.own_pre_vote()
            },
        );

        for peer in cx.outbox.peers().collect::<Vec<_>>() {
            cx.request_pre_vote(peer, self.round, last);
        }
        if cx.is_voter() {
            self.campaign(cx)
        } else {
            None
        }
    }

    /// Includes `peer` in the current round, because it has just connected or has lost its leader.
    pub(crate) fn send_pre_vote(&mut self, cx: &mut ZabContext, peer: u16) {
        if self.requested_ms.is_some() && cx.is_disk_idle() {
            // Two servers that ask each other at the same time must not both grant.
            self.requested_ms = Some(cx.now_ms);
            cx.request_pre_vote(peer, self.round, cx.log.durable());
        }
    }

    /// Gives `peer` the pre-vote grant if it goes first, and postpones the next round. Between two
    /// concurrent candidates with equal logs the higher id wins, unless its disk is full.
    pub(super) fn yields_to(&mut self, cx: &mut ZabContext, peer: u16, last: Zxid) -> bool {
        let goes_first = last == cx.log.durable().zxid && peer < cx.me() && !cx.is_disk_full;
        let is_recent = self
            .requested_ms
            .is_some_and(|requested_ms| cx.now_ms < requested_ms + cx.config.heartbeat_ms);
        if goes_first && (is_recent || cx.timeouts.awaits_pre_vote_reply(peer, self.round)) {
            return false;
        }

        // A peer that cannot win would otherwise postpone this server's rounds forever.
        if self.granted.contains(&peer) && !mutant!(LeaseNeverEnds) {
            return !cx.is_outranked(peer, last);
        }

        let Some(until_ms) = cx.grant_pre_vote(peer, last) else {
            return false;
        };
        self.granted.insert(peer);
        self.next_round_ms = self.next_round_ms.max(until_ms);
        true
    }

    /// Follows up on a pre-vote that this server has denied to `peer`, whose log ends at `last`.
    pub(super) fn on_pre_vote_denied(&mut self, cx: &mut ZabContext, peer: u16, last: Zxid) {
        self.stop_awaiting(peer);

        let own = cx.log.durable().zxid;
        if last < own
            && self.requested_ms.is_none()
            && self.next_round_ms != u64::MAX
            && !cx.is_disk_full
        {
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
        self.campaign(cx)
    }

    /// Campaigns if the responses allow it.
    #[must_use]
    fn campaign(&self, cx: &mut ZabContext) -> Option<NextRole> {
        let responses = &self.responses;

        // The epoch must exceed every promise of this server, including one in flight (A1).
        let mandate = tally(cx, responses)
            .ok()
            .filter(|_| !cx.disk.is_writing_promise())?;
        let kind = mandate.kind();

        // After a restart the disks that respond first may be old copies. A short wait lets the
        // newest one win.
        let is_longest = cx.voters.is_unanimous(|server| {
            responses
                .get(&server)
                .is_some_and(|r| r.last.zxid <= cx.log.durable().zxid)
        });
        let awaits_longer_log = kind == EpochKind::Vote && !is_longest;
        let grace_ms = cx.timeouts.response_ms(cx.now_ms);
        // The first such call starts the grace period.
        if awaits_longer_log && cx.restart.is_in_grace_period(cx.now_ms, grace_ms) {
            return None;
        }

        if mandate == Mandate::LeadAlone {
            falconer_wire::mark!("standalone history becomes an ensemble");
            tracing::info!(
                "only this server has data; leading alone until the other servers have caught up"
            );
            cx.voters.start_alone(cx.config.server);
        }

        let last_promise = responses
            .values()
            .max_by_key(|r| (r.member, r.promised))
            .expect("the responses include this server's own");
        // An interrupted bootstrap may have left its first record on a server, so keep the same
        // cluster id.
        let cluster = if kind == EpochKind::Found {
            last_promise.cluster
        } else {
            cx.disk.promise().cluster
        };

        // A voter rejects an epoch that it has promised to another candidate (A3).
        let highest = responses
            .values()
            .map(|r| r.promised)
            .max()
            .unwrap_or(0)
            .max(cx.disk.promise().epoch);
        let supporters = responses
            .iter()
            .filter(|(_, response)| response.granted)
            .map(|(server, _)| *server)
            .collect();
        Some(NextRole::Candidate(Campaign {
            epoch: highest + 1,
            kind,
            renews: None,
            cluster,
            supporters,
        }))
    }

    pub(crate) fn no_leader_reason(&self, cx: &ZabContext) -> Option<String> {
        let responses = self
            .previous
            .iter()
            .chain(&self.responses)
            .map(|(server, response)| (*server, *response))
            .collect();
        tally(cx, &responses).err()?.explain(cx, &responses)
    }
}
