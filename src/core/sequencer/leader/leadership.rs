//! The state that exists only while this server leads. It survives an epoch renewal, and is dropped
//! when the leadership is lost.
//!
//! Its handlers borrow the `SequencerContext`. They are in `ordering`, `sessions`, `responses`,
//! `members` and `replacement`.

use super::responses::BarrierResponse;
use crate::executor::OrderedOp;
use crate::sequencer::context::{Now, SequencerContext};
use crate::sequencer::ensemble::members::PendingReconfig;
use crate::sequencer::routing::withdrawal::Withdrawal;
use crate::sequencer::session::deadlines::SessionDeadlines;
use crate::sequencer::session::lease::PendingGrants;
use falconer_tree::id_map::IdMap;
use falconer_wire::members::Members;
use falconer_wire::mutant;
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use falconer_zab::RoleStatus;
use std::collections::{BTreeMap, VecDeque};

/// How far a leader has started its epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EpochStage {
    /// The first record (e,0) is not applied locally yet.
    Starting,
    /// Like `Starting`, after an earlier epoch in which this leader already tracked the sessions.
    Renewing,
    /// Requests are accepted, but the ensemble may have no logged membership.
    Started,
    Serving,
}

pub(crate) struct Leader {
    pub epoch: u32,
    pub stage: EpochStage,
    pub deadlines: SessionDeadlines,
    pub grants: PendingGrants,
    /// Responses that wait for a quorum to confirm this leadership, in request order.
    pub barriers: VecDeque<BarrierResponse>,
    /// Upgraded local sessions of other servers: the server, and the zxid of the upgrade, which it
    /// may not have seen yet.
    pub upgraded: IdMap<i64, (u16, Zxid)>,
    pub reconfig: Option<PendingReconfig>,
    /// The membership of the last authorized reconfig request of this epoch, if it failed because
    /// its new voters had not caught up. The request admits them, so that they can catch up before
    /// the retry.
    pub requested: Option<Members>,
    /// The zxid of a proposed restore, which replaces the whole tree.
    pub replacing: Option<Zxid>,
    /// The zxid of the last setACL that was ordered.
    pub last_acl_change: Zxid,
    /// The origin of the leadership transfer request in progress.
    pub transfer: Option<Origin>,
    /// The withdrawals that are not confirmed yet, by follower.
    pub withdrawals: BTreeMap<u16, Withdrawal>,
}

impl Leader {
    pub(crate) fn accepts_requests(&self) -> bool {
        matches!(self.stage, EpochStage::Started | EpochStage::Serving)
    }

    /// Returns whether transactions may be proposed.
    pub(crate) fn proposes(&self, cx: &SequencerContext) -> bool {
        // The replication layer does not report a leader as leading while it renews its epoch.
        let leads = matches!(cx.zab.role_status(), RoleStatus::Leading { .. })
            || mutant!(ProposesWhileRenewing);
        leads
            && (self.accepts_requests() || mutant!(ProposesBeforeApplied))
            && !cx.zab.wants_renewal()
            && !cx.zab.is_transferring()
            // The leadership transfer request gets its response first.
            && self.transfer.is_none()
            && (self.reconfig.is_none() || mutant!(TwoChangesAtOnce))
            && (self.replacing.is_none() || mutant!(JudgesByReplacedTree))
            // A leader removed from the voters is about to step down.
            && cx.zab.is_voter()
            && !cx.leaving
    }

    /// Starts the leadership, or renews the `previous` one, and proposes (e,0). Nothing is served
    /// before that is committed.
    pub(crate) fn begin_epoch(
        previous: Option<Box<Leader>>,
        cx: &mut SequencerContext,
        epoch: u32,
    ) -> Box<Leader> {
        let mut leader = match previous {
            Some(mut leader) => {
                assert!(epoch > leader.epoch, "a renewal moves to a later epoch");
                let stage = if leader.stage == EpochStage::Starting {
                    EpochStage::Starting
                } else {
                    EpochStage::Renewing
                };
                leader.epoch = epoch;
                leader.stage = stage;
                leader.requested = None;
                // Heartbeat rounds start again in each epoch.
                leader.grants.clear();
                leader
            }
            None => Box::new(Leader {
                epoch,
                stage: EpochStage::Starting,
                deadlines: SessionDeadlines::new(cx.config.shards, cx.config.tick_ms),
                grants: PendingGrants::new(),
                barriers: VecDeque::new(),
                upgraded: IdMap::default(),
                reconfig: None,
                requested: None,
                replacing: None,
                last_acl_change: Zxid::ZERO,
                transfer: None,
                withdrawals: BTreeMap::new(),
            }),
        };

        cx.drop_proposals();
        leader.adopt_pending_reconfig(cx);

        let op = Op::NewEpoch {
            leader: cx.server(),
        };
        cx.proposals.begin_epoch(
            &Txn {
                zxid: Zxid::begin(epoch),
                time_ms: 0,
                session: 0,
                origin: Origin::default(),
                op,
            },
            &cx.config.prepare,
            &cx.zab,
        );
        leader
    }

    /// Returns whether proposals wait until a certain transaction is applied.
    pub(crate) fn awaits_apply(&self) -> bool {
        !self.accepts_requests() || self.reconfig.is_some() || self.replacing.is_some()
    }

    /// Returns whether the next iteration would begin to serve, or end an aborted transfer.
    pub(crate) fn can_advance(&self, cx: &SequencerContext) -> bool {
        let can_serve = self.stage == EpochStage::Started && self.proposes(cx);
        can_serve || (self.transfer.is_some() && !cx.zab.is_transferring())
    }

    /// Starts serving once (e,0) is applied, and completes what the membership needs.
    pub(crate) fn advance_epoch(&mut self, cx: &mut SequencerContext, now: Now<'_>) {
        if !self.accepts_requests() {
            // Writes are validated against the tree, which lacks inherited transactions until then.
            if now.state.applied().min(cx.zab.committed()) < Zxid::begin(self.epoch) {
                return;
            }
            let stage = std::mem::replace(&mut self.stage, EpochStage::Started);
            cx.resume(cx.server());
            if stage == EpochStage::Starting {
                self.restart_deadlines(cx, now.state, now.ms);
            }
        }

        self.complete_reconfig(cx, now.state.applied(), now.wall_ms);
        if self.stage == EpochStage::Started && self.proposes(cx) {
            self.stage = EpochStage::Serving;
            // First, because nothing may follow a membership until it is committed.
            if cx.zab.data_format() >= falconer_wire::data_format::KEEPER_CVERSION
                && !now.state.counts_child_sets()
            {
                let zxid = cx.next_zxid();
                cx.propose(
                    zxid,
                    now.wall_ms,
                    0,
                    &Origin::default(),
                    OrderedOp::StartCountingSets,
                );
            }
            self.propose_initial_members(cx, now.state, now.wall_ms);
        }
    }
}
