//! Follows the leader of a running ZooKeeper ensemble as a non-voting server. It keeps a copy of the tree and detects the barrier after
//! which that ensemble can no longer commit.
//!
//! ```text
//! dial ──> greeting ── LEADERINFO ──> catching up: DIFF or SNAP, proposals ── NEWLEADER, UPTODATE ──> following
//!   ^                                                                                                    │
//!   └──────────── the link closes for any reason: all uncommitted proposals are dropped <────────────────┘
//! ```
//! A proposal is applied when its commit arrives. If ZooKeeper sends a tree digest, it must then match the local one. Nothing is written to
//! disk, because the old ensemble holds all data until the switch. A leader of an earlier epoch is rejected.

use super::history::{DigestStatus, ImportWarning, ZkHistory, ZkLoadError, ZkReplay};
use super::packet::{self, ZkLeaderPacket};
use super::snapshot::ZkSnapshot;
use super::tree::ZkTree;
use super::txn::{ZkTxn, zxid_of};
use super::{ZkReadError, ZkReadErrorKind};
use falconer_wire::jute::{self, JuteReader, Malformed};
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Name of the transactions' source in error messages.
const LEADER: &str = "the leader";
/// ZooKeeper's opcode for delete.
const DELETE: i32 = 2;
/// First cxid of marker requests. Client cxids start at 1 and do not reach it.
const MARK_CXID: i32 = 0x4d41_524b;

/// The reason why a link to the leader must be closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ZkLinkError {
    #[error(transparent)]
    Damage(#[from] ZkReadError),
    #[error("the leader's epoch {epoch} is stale")]
    OldLeader { epoch: u32 },
    #[error("unexpected packet from the leader: {0}")]
    Unexpected(&'static str),
    #[error("the leader committed {zxid}, which is not the next proposal")]
    Order { zxid: Zxid },
    #[error("the leader is missing committed transactions")]
    Fork,
    #[error("{0}")]
    Differs(ImportWarning),
}

impl ZkLinkError {
    /// Returns whether the local tree has diverged from the ensemble's. That needs a new snapshot, not just a reconnect.
    pub fn needs_new_copy(&self) -> bool {
        matches!(self, ZkLinkError::Fork | ZkLinkError::Differs(_))
    }
}

impl From<Malformed> for ZkLinkError {
    fn from(_: Malformed) -> ZkLinkError {
        ZkLinkError::Damage(ZkReadError { offset: 0, fault: ZkReadErrorKind::Wrong("malformed transaction") })
    }
}

/// The state of the link to the leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ZkLinkPhase {
    /// Not connected.
    Apart,
    Greeting,
    CatchingUp,
    Following,
}

/// A marker request that probes the old ensemble without changing it. It deletes a node for a nonexistent session and is rejected.
/// ZooKeeper proposes every rejection as a transaction, and commits it if there is still a quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TakeoverMarker {
    /// A marker whose commit proves that a quorum follows this leader.
    Proof,
    /// A marker whose proposal ends the history, provided the quorum was already lost when it was sent.
    Barrier,
}

impl TakeoverMarker {
    /// Encodes the request for the leader. `attempt` distinguishes the markers of different switch attempts.
    pub fn request(self, attempt: i64) -> Vec<u8> {
        let (mut record, mut out) = (Vec::new(), Vec::new());
        jute::write_string(&mut record, "/zookeeper/takeover");
        jute::write_i32(&mut record, -1);
        packet::request(attempt, MARK_CXID + self as i32, DELETE, &record, &mut out);
        out
    }

    /// Returns the marker and its attempt if `entry` is a marker transaction.
    fn of(entry: &[u8]) -> Result<Option<(TakeoverMarker, i64)>, Malformed> {
        const REFUSED: i32 = -1;
        let mut reader = JuteReader::new(entry);
        let (session, cxid, _zxid, _time_ms, kind) = (reader.i64()?, reader.i32()?, reader.i64()?, reader.i64()?, reader.i32()?);
        let mark =
            [TakeoverMarker::Proof, TakeoverMarker::Barrier].into_iter().find(|mark| cxid == MARK_CXID + *mark as i32 && kind == REFUSED);
        Ok(mark.map(|mark| (mark, session)))
    }
}

/// The end of the old ensemble's history, provided the quorum was already lost when the barrier was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TakeoverBarrier {
    pub attempt: i64,
    pub zxid: Zxid,
}

/// A proposal that is waiting for its commit.
struct ZkProposal {
    entry: Vec<u8>,
    zxid: Zxid,
}

/// A copy of a ZooKeeper ensemble's state, and the protocol state that keeps it current.
pub struct ZkFollower {
    replay: ZkReplay,
    proposals: VecDeque<ZkProposal>,
    phase: ZkLinkPhase,
    epoch: u32,
    /// True after NEWLEADER, from when each proposal is acknowledged individually.
    acknowledges: bool,
    /// The highest zxid that the leader has announced.
    proposed: Zxid,
    members: Vec<u8>,
    /// The attempt whose [`TakeoverMarker::Proof`] was committed on this link, if any.
    proof: Option<i64>,
    barrier: Option<TakeoverBarrier>,
    outgoing: Vec<u8>,
}

impl Default for ZkFollower {
    /// Starts with the tree of a new ZooKeeper server.
    fn default() -> ZkFollower {
        ZkFollower {
            replay: ZkReplay::new(ZkSnapshot { tree: ZkTree::fresh(), digest: None }, LEADER, Zxid::ZERO),
            proposals: VecDeque::new(),
            phase: ZkLinkPhase::Apart,
            epoch: 0,
            acknowledges: false,
            proposed: Zxid::ZERO,
            members: Vec::new(),
            proof: None,
            barrier: None,
            outgoing: Vec::new(),
        }
    }
}

impl ZkFollower {
    // ---- state

    pub fn phase(&self) -> ZkLinkPhase {
        self.phase
    }

    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Returns the last zxid known to be committed.
    pub fn committed(&self) -> Zxid {
        self.replay.last()
    }

    /// Returns the number of transactions of this epoch that the leader has announced but that are not known to be committed.
    pub fn behind(&self) -> u64 {
        let (committed, proposed) = (self.committed(), self.proposed);
        if committed.epoch() == proposed.epoch() { proposed.since(committed).unwrap_or(0) } else { proposed.counter().into() }
    }

    pub fn checked(&self) -> DigestStatus {
        self.replay.checked()
    }

    pub fn tree(&self) -> &ZkTree {
        self.replay.tree()
    }

    /// Returns the membership as the leader reports it. Empty before ZooKeeper 3.5.
    pub fn members(&self) -> &[u8] {
        &self.members
    }

    /// Returns the attempt whose [`TakeoverMarker::Proof`] was committed on this link.
    pub fn proof(&self) -> Option<i64> {
        self.proof
    }

    /// Returns the barrier, if one has arrived. All later proposals are ignored.
    pub fn barrier(&self) -> Option<TakeoverBarrier> {
        self.barrier
    }

    // ---- link to the leader

    /// Starts a new link with the id `server`. It must not be a voter's id, or the leader would count these acknowledgements.
    pub fn dial(&mut self, server: i64) {
        self.hang_up();
        self.outgoing.clear();
        packet::follower_info(server, self.committed().epoch(), &mut self.outgoing);
        self.phase = ZkLinkPhase::Greeting;
    }

    /// Resets the link's state. Uncommitted proposals are dropped; the next leader resends those that were committed.
    pub fn hang_up(&mut self) {
        self.proposals.clear();
        (self.phase, self.acknowledges, self.proof, self.barrier) = (ZkLinkPhase::Apart, false, None, None);
    }

    /// Ends the current attempt and invalidates its proof. If its barrier has arrived, closes the link so that the caller reconnects.
    pub fn end_attempt(&mut self) {
        self.proof = None;
        if self.barrier.is_some() {
            self.hang_up();
        }
    }

    /// Returns and clears the bytes to send to the leader.
    pub fn outgoing(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.outgoing)
    }

    /// Handles a packet from the leader. If it returns a zxid, a snapshot follows on the link; pass it to [`ZkFollower::install`].
    pub fn take(&mut self, packet: ZkLeaderPacket) -> Result<Option<Zxid>, ZkLinkError> {
        match (self.phase, packet) {
            (ZkLinkPhase::Greeting, ZkLeaderPacket::LeaderInfo { epoch }) => self.on_leader_info(epoch)?,
            (ZkLinkPhase::Apart | ZkLinkPhase::Greeting, _) => return Err(ZkLinkError::Unexpected("expected LEADERINFO first")),
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::Diff) => {}
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::Trunc) => return Err(ZkLinkError::Fork),
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::Snap { zxid }) => return Ok(Some(zxid)),
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::NewLeader { zxid, members }) => {
                (self.acknowledges, self.members) = (true, members);
                packet::ack(zxid, &mut self.outgoing);
            }
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::UpToDate) => {
                packet::ack(Zxid::begin(self.epoch), &mut self.outgoing);
                self.phase = ZkLinkPhase::Following;
            }
            (_, ZkLeaderPacket::Proposal { entry }) => self.on_proposal(entry)?,
            (_, ZkLeaderPacket::Commit { zxid }) => self.on_commit(zxid)?,
            (_, ZkLeaderPacket::Ping { zxid }) => {
                self.proposed = self.proposed.max(zxid);
                packet::pong(zxid, &mut self.outgoing);
            }
            (_, ZkLeaderPacket::Other) => {}
            (ZkLinkPhase::CatchingUp | ZkLinkPhase::Following, _) => {
                return Err(ZkLinkError::Unexpected("synchronization packet out of order"));
            }
        }
        Ok(None)
    }

    fn on_leader_info(&mut self, epoch: u32) -> Result<(), ZkLinkError> {
        if epoch < self.epoch {
            return Err(ZkLinkError::OldLeader { epoch });
        }
        self.epoch = epoch;
        packet::ack_epoch(self.committed(), &mut self.outgoing);
        self.phase = ZkLinkPhase::CatchingUp;
        Ok(())
    }

    fn on_proposal(&mut self, entry: Vec<u8>) -> Result<(), ZkLinkError> {
        if self.barrier.is_some() {
            return Ok(());
        }
        let zxid = zxid_of(&entry)?;
        if self.acknowledges {
            packet::ack(zxid, &mut self.outgoing);
        }
        self.proposed = self.proposed.max(zxid);
        if zxid <= self.proposals.back().map_or(self.committed(), |last| last.zxid) {
            return Ok(());
        }
        ZkTxn::decode(&entry)?;
        if let Some((TakeoverMarker::Barrier, attempt)) = TakeoverMarker::of(&entry)?
            && self.proof == Some(attempt)
        {
            self.barrier = Some(TakeoverBarrier { attempt, zxid });
        }
        self.proposals.push_back(ZkProposal { entry, zxid });
        Ok(())
    }

    fn on_commit(&mut self, zxid: Zxid) -> Result<(), ZkLinkError> {
        // The transaction is already in the snapshot, or the barrier has arrived.
        if zxid <= self.committed() || self.barrier.is_some() {
            return Ok(());
        }
        let Some(proposal) = self.proposals.pop_front_if(|first| first.zxid == zxid) else { return Err(ZkLinkError::Order { zxid }) };
        if self.phase == ZkLinkPhase::Following
            && let Some((TakeoverMarker::Proof, attempt)) = TakeoverMarker::of(&proposal.entry)?
        {
            self.proof = Some(attempt);
        }
        self.apply(&proposal)
    }

    fn apply(&mut self, proposal: &ZkProposal) -> Result<(), ZkLinkError> {
        self.replay.entry(LEADER, proposal.zxid, &proposal.entry)?;
        self.replay.doubts().first().map_or(Ok(()), |doubt| Err(ZkLinkError::Differs(doubt.clone())))
    }

    /// Replaces the tree with the leader's snapshot, which contains everything up to `zxid` and possibly later changes.
    pub fn install(&mut self, tree: ZkTree, zxid: Zxid) {
        self.replay = ZkReplay::new(ZkSnapshot { tree, digest: None }, LEADER, zxid);
        self.proposals.clear();
        self.proposed = self.proposed.max(zxid);
    }

    // ---- takeover

    /// Returns the old ensemble's final state, with all proposals up to the barrier applied.
    pub fn take_over(mut self) -> Result<ZkHistory, ZkTakeoverError> {
        let TakeoverBarrier { zxid, .. } = self.barrier.ok_or(ZkTakeoverError::NoBarrier)?;
        while let Some(proposal) = self.proposals.pop_front_if(|first| first.zxid <= zxid) {
            self.apply(&proposal)?;
        }
        Ok(self.replay.finish(None)?)
    }
}

/// The reason why a takeover is not possible.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ZkTakeoverError {
    #[error("the old ensemble can still commit transactions")]
    NoBarrier,
    #[error(transparent)]
    Broken(#[from] ZkLinkError),
    #[error(transparent)]
    Failure(#[from] ZkLoadError),
}
