//! The state that exists only while this server leads. It survives an epoch renewal, and is dropped when the leadership is lost.

use super::deadlines::SessionDeadlines;
use super::members::PendingReconfig;
use super::replication::BarrierResponse;
use crate::id_map::IdMap;
use falconer_wire::members::Members;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// The sequencer's role.
pub(super) enum Leadership {
    /// Another server leads, or none does.
    Elsewhere,
    Here(Box<Leader>),
}

/// How far a leader has started its epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EpochStage {
    /// The first record (e,0) is not applied locally yet.
    Starting,
    /// Like `Starting`, after an earlier epoch in which this leader already tracked the sessions.
    Renewing,
    /// Requests are accepted, but the ensemble may have no logged membership.
    Started,
    Serving,
}

pub(super) struct Leader {
    pub epoch: u32,
    pub stage: EpochStage,
    pub deadlines: SessionDeadlines,
    /// Responses that wait for a quorum to confirm this leadership, in request order.
    pub barriers: VecDeque<BarrierResponse>,
    /// Upgraded local sessions of other servers: the server, and the zxid of the upgrade, which it may not have seen yet.
    pub upgraded: IdMap<i64, (u16, Zxid)>,
    pub reconfig: Option<PendingReconfig>,
    /// The membership of the last authorized reconfig request of this epoch, if it failed because its new voters had not caught up. The
    /// request admits them, so that they can catch up before the retry.
    pub requested: Option<Members>,
    /// The zxid of a proposed restore, which replaces the whole tree.
    pub replacing: Option<Zxid>,
    /// The origin of the leadership transfer request in progress.
    pub transfer: Option<Origin>,
}

impl Leader {
    pub(super) fn accepts_requests(&self) -> bool {
        matches!(self.stage, EpochStage::Started | EpochStage::Serving)
    }
}

impl Leadership {
    #[inline]
    pub(super) fn leader(&self) -> Option<&Leader> {
        if let Leadership::Here(leader) = self { Some(leader) } else { None }
    }

    #[inline]
    pub(super) fn leader_mut(&mut self) -> Option<&mut Leader> {
        if let Leadership::Here(leader) = self { Some(leader) } else { None }
    }

    #[inline]
    pub(super) fn is_here(&self) -> bool {
        self.leader().is_some()
    }

    /// Returns the leader's state in code that orders requests.
    #[inline]
    pub(super) fn expect_leader(&mut self) -> &mut Leader {
        self.leader_mut().expect("only a leader orders requests")
    }

    /// Starts or renews the leadership. A new leader starts with `deadlines`.
    pub(super) fn begin_epoch(&mut self, epoch: u32, deadlines: SessionDeadlines) {
        if let Leadership::Here(leader) = self {
            assert!(epoch > leader.epoch, "a renewal moves to a later epoch");
            let stage = if leader.stage == EpochStage::Starting { EpochStage::Starting } else { EpochStage::Renewing };
            (leader.epoch, leader.stage, leader.requested) = (epoch, stage, None);
            return;
        }
        *self = Leadership::Here(Box::new(Leader {
            epoch,
            stage: EpochStage::Starting,
            deadlines,
            barriers: VecDeque::new(),
            upgraded: IdMap::default(),
            reconfig: None,
            requested: None,
            replacing: None,
            transfer: None,
        }));
    }
}
