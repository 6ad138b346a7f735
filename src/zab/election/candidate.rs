//! The candidate role: promises a new epoch to itself, then requests votes for it. A leader that
//! renews its epoch is a candidate too.

use crate::context::ZabContext;
use crate::protocol::message::{EpochKind, ZabMessage};
use crate::role::{NextRole, PreVoteDelay};
use crate::transitions::Cause;
use crate::voting::votes::EpochVote;
use falconer_log::EpochPromise;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// What a candidate stands for.
#[derive(Clone, Debug)]
pub(crate) struct Campaign {
    pub epoch: u32,
    pub kind: EpochKind,
    /// Set if this server has led since that epoch and is only renewing its epoch.
    pub renews: Option<u32>,
    pub cluster: u128,
    /// The voters that have granted a pre-vote and have not rejected the vote.
    pub supporters: BTreeSet<u16>,
}

#[derive(Clone, Debug)]
pub(crate) struct CandidateState {
    campaign: Campaign,
    /// Votes received so far. Each is durable on its voter.
    granted: BTreeMap<u16, EpochVote>,
    has_requested: bool,
    started_ms: u64,
    /// Time at which to resend the vote request to voters that have not granted it. The campaign is
    /// abandoned at `until_ms`.
    pub next_ms: u64,
    pub until_ms: u64,
}

impl CandidateState {
    /// Votes for this server. Vote requests are sent once that promise is durable.
    pub(crate) fn start(cx: &mut ZabContext, campaign: Campaign) -> CandidateState {
        falconer_wire::mark!("election started");
        let Campaign {
            epoch,
            kind,
            renews,
            cluster,
            ..
        } = &campaign;
        let started_ms = cx.now_ms;

        // The time for the promise to become durable. The followers of a renewing leader wait
        // meanwhile, so its disk must not stall.
        let promise_timeout_ms = if renews.is_some() {
            cx.timeouts.renewal_ms(started_ms)
        } else {
            cx.config.join_stall_ms
        };
        let until_ms = started_ms + promise_timeout_ms;

        let cause = if renews.is_some() {
            Cause::Renewal
        } else {
            Cause::PreVotesGranted
        };
        cx.transitions.record_campaign(*epoch, cause);

        if kind.is_first() {
            cx.begin_history(true);
        }
        let member = cx.disk.is_member() || kind.is_first();
        let version = cx.next_data_format(kind.is_first());
        cx.start_promise(EpochPromise {
            epoch: *epoch,
            to: u64::from(cx.me()),
            cluster: *cluster,
            member,
            version,
        });

        let next_ms = started_ms + cx.config.heartbeat_ms;
        CandidateState {
            campaign,
            granted: BTreeMap::new(),
            has_requested: false,
            started_ms,
            next_ms,
            until_ms,
        }
    }

    pub(crate) fn assert_invariants(&self, cx: &ZabContext) {
        let has_promised = (cx.disk.promise().epoch, cx.disk.promise().to)
            == (self.campaign.epoch, u64::from(cx.me()));
        let is_promising = cx.disk.is_writing_promise() && !self.has_requested;
        assert!(
            has_promised || is_promising,
            "a candidate votes for itself first"
        );
        assert_eq!(
            self.has_requested,
            !self.granted.is_empty(),
            "votes count only once they were requested"
        );
        assert!(
            self.campaign.epoch > cx.log.appended().zxid.epoch(),
            "a candidate's epoch is new"
        );
    }

    /// During a renewal, returns the epochs from the first that this server has led up to the new
    /// one.
    pub(crate) fn renewed_epochs(&self) -> Option<Range<u32>> {
        self.campaign.renews.map(|first| first..self.campaign.epoch)
    }

    pub(crate) fn deadline_ms(&self) -> u64 {
        self.next_ms.min(self.until_ms)
    }

    #[must_use]
    pub(crate) fn tick(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        if cx.now_ms >= self.until_ms {
            cx.timeouts.on_campaign_timeout();
            return Some(NextRole::Looking(
                PreVoteDelay::Random,
                Cause::CampaignTimedOut {
                    after_ms: cx.now_ms - self.started_ms,
                },
            ));
        }
        if cx.now_ms < self.next_ms {
            return None;
        }
        self.next_ms = cx.now_ms + cx.config.heartbeat_ms;
        self.send_heartbeat(cx);
        self.send_vote_requests(cx)
    }

    /// Tells the servers that wait for this candidate that it is alive: its voters, and during a
    /// renewal its followers.
    fn send_heartbeat(&self, cx: &mut ZabContext) {
        let heartbeat = ZabMessage::Append {
            epoch: self.campaign.epoch,
            committed: Zxid::ZERO,
            round: 0,
            batch: None,
        };
        cx.outbox.broadcast(&heartbeat, |peer| {
            self.campaign.renews.is_some() || self.granted.contains_key(&peer)
        });
    }

    /// Requests votes, if our own promise and the log that we report are durable.
    #[must_use]
    pub(crate) fn send_vote_requests(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        // After a crash, this server could otherwise vote again in this epoch (A3), or lack batches
        // for which it was elected (D3).
        if cx.disk.promise().epoch != self.campaign.epoch || !cx.is_disk_idle() {
            return None;
        }

        if !self.has_requested {
            self.has_requested = true;
            self.until_ms = cx.now_ms + cx.timeouts.campaign_ms(cx.now_ms);
        }
        let member = cx.disk.is_member() || mutant!(ReplacedDiskVotes);
        self.granted.insert(
            cx.me(),
            EpochVote {
                attempt: 0,
                member,
                disk_id: cx.disk.id(),
                table: cx.log.positions().epochs(),
            },
        );

        for peer in cx.outbox.peers().collect::<Vec<_>>() {
            self.request_vote(cx, peer);
        }
        self.count_votes(cx)
    }

    pub(crate) fn request_vote(&self, cx: &mut ZabContext, peer: u16) {
        if self.has_requested && !self.granted.contains_key(&peer) && cx.voters.is_voter(peer) {
            if cx.config.relays {
                cx.requested_votes.insert(self.campaign.epoch, peer);
            }
            cx.send_new_epoch(peer, self.campaign.epoch, self.campaign.kind);
        }
    }

    #[must_use]
    pub(crate) fn on_message(
        &mut self,
        cx: &ZabContext,
        peer: u16,
        message: &ZabMessage<'_>,
    ) -> Option<NextRole> {
        match *message {
            ZabMessage::AckEpoch {
                epoch,
                granted: false,
                promised,
                ..
            } => self.on_vote_rejected(cx, peer, epoch, promised),
            _ => None,
        }
    }

    pub(super) fn on_pre_vote_granted(&mut self, peer: u16) {
        self.campaign.supporters.insert(peer);
    }

    pub(super) fn has_requested_votes(&self, epoch: u32) -> bool {
        epoch == self.campaign.epoch && self.has_requested
    }

    #[must_use]
    pub(super) fn on_vote_granted(
        &mut self,
        cx: &ZabContext,
        peer: u16,
        vote: EpochVote,
    ) -> Option<NextRole> {
        self.granted.insert(peer, vote);
        self.count_votes(cx)
    }

    /// Handles a rejected vote, which may reveal a later epoch.
    #[must_use]
    fn on_vote_rejected(
        &mut self,
        cx: &ZabContext,
        peer: u16,
        epoch: u32,
        promised: u32,
    ) -> Option<NextRole> {
        if epoch != self.campaign.epoch || promised < epoch {
            return None;
        }
        // A rival rejects at once, while the votes that beat it may still be waiting for their
        // disks.
        self.campaign.supporters.remove(&peer);
        let may_vote = |server| {
            self.granted.contains_key(&server) || self.campaign.supporters.contains(&server)
        };
        let has_lost =
            promised > epoch || self.campaign.kind.is_first() || !cx.voters.is_quorum(may_vote);
        has_lost.then_some(NextRole::Looking(
            PreVoteDelay::Random,
            Cause::VotesRejected,
        ))
    }

    /// Returns the leader role once a quorum of intact disks has voted, or else all voters.
    #[must_use]
    fn count_votes(&mut self, cx: &ZabContext) -> Option<NextRole> {
        let Campaign {
            epoch,
            kind,
            renews,
            ..
        } = self.campaign;

        // A new or rolled-back disk grants its vote to a log that lacks writes which its server has
        // acknowledged. A quorum with such a disk could lose them (A4, A5).
        let voted = |server| self.granted.get(&server).is_some_and(|vote| vote.member);
        let is_intact = |server| {
            voted(server)
                && !cx
                    .watermarks
                    .is_behind(server, self.granted[&server].last())
        };
        let has_intact_quorum = cx.voters.is_quorum(is_intact) || mutant!(LeadsWithoutQuorum);

        // A bootstrap needs all voters, because an absent one may hold a history. If all voters
        // agree, none has a longer log, so even old copies may decide.
        let has_quorum = kind != EpochKind::Bootstrap && has_intact_quorum;
        if !has_quorum && !cx.voters.is_unanimous(voted) {
            return None;
        }

        if kind == EpochKind::Found {
            falconer_wire::mark!("ensemble bootstrapped by a majority");
        } else if kind == EpochKind::Vote && !has_quorum {
            falconer_wire::mark!("newest copy elected by all voters");
            tracing::warn!(
                zxid = %cx.log.durable().zxid,
                "most data directories are old copies; continuing from this one, which is the \
                 newest"
            );
        }

        let mut votes = std::mem::take(&mut self.granted);
        votes.remove(&cx.me());
        // A rolled-back disk that was not needed is quarantined once the epoch is established.
        votes.retain(|peer, vote| {
            !has_quorum || !vote.member || !cx.watermarks.is_behind(*peer, vote.last())
        });
        Some(NextRole::Leader {
            epoch,
            first: renews.unwrap_or(epoch),
            votes,
        })
    }
}
