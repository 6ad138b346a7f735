//! Follows the leader of a running ZooKeeper ensemble as a non-voting server. It keeps a copy of
//! the tree and detects the barrier after which that ensemble can no longer commit.
//!
//! ```text
//! dial ──> greeting ── LEADERINFO ──> catching up: DIFF or SNAP, proposals ── NEWLEADER, UPTODATE ──> following
//!   ^                                                                                                    │
//!   └──────────── the link closes for any reason: all uncommitted proposals are dropped <────────────────┘
//! ```
//! A proposal is applied when its commit arrives. If ZooKeeper sends a tree digest, it must then
//! match the local one. A leader of an earlier epoch is rejected.
//!
//! A switch starts with a checkpoint, so that the tree is on disk before writes pause:
//!
//! ```text
//! expected ── its marker commits ──> reached: the caller writes the tree ── start_log ──> logging: transactions become batches
//! ```
//! The marker has the same zxid on every server. A checkpoint lasts only as long as its link, so it
//! never spans two epochs.
//!
//! The link stays open after the barrier. If the leader commits the barrier, it still had a quorum,
//! and the attempt fails.

use super::convert::ZkTxnConverter;
use super::history::{DigestStatus, ImportWarning, ZkHistory, ZkLoadError, ZkReplay};
use super::packet::{self, ZkLeaderPacket};
use super::snapshot::ZkSnapshot;
use super::tree::ZkTree;
use super::txn::{ZkTxn, kind, zxid_of};
use super::{ZkReadError, ZkReadErrorKind};
use falconer_tree::path::CONFIG;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::jute::{self, JuteReader, Malformed};
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;

/// Name of the transactions' source in error messages.
const LEADER: &str = "the leader";
/// ZooKeeper's opcode for delete.
const DELETE: i32 = 2;
/// First cxid of marker requests. Client cxids start at 1 and do not reach it.
const MARK_CXID: i32 = 0x4d41_524b;
/// The cxid of a checkpoint's marker, after those of [`TakeoverMarker`].
const CHECKPOINT_CXID: i32 = MARK_CXID + 2;
const STILL_COMMITTING: &str = "the old ensemble still had a quorum after the barrier: a stopped \
    server has returned, or a setting such as oraclePath lets the leader commit alone";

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
    #[error("{STILL_COMMITTING}")]
    StillCommitting,
    #[error("{0}")]
    Differs(ImportWarning),
}

impl ZkLinkError {
    /// Returns whether the local tree has diverged from the ensemble's. That needs a new snapshot,
    /// not just a reconnect.
    pub fn needs_new_copy(&self) -> bool {
        matches!(self, ZkLinkError::Fork | ZkLinkError::Differs(_))
    }
}

impl From<Malformed> for ZkLinkError {
    fn from(_: Malformed) -> ZkLinkError {
        ZkLinkError::Damage(ZkReadError {
            offset: 0,
            fault: ZkReadErrorKind::Wrong("malformed transaction"),
        })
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

/// A marker request that probes the old ensemble without changing it. It deletes a node for a
/// nonexistent session and is rejected. ZooKeeper proposes every rejection as a transaction, and
/// commits it if there is still a quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TakeoverMarker {
    /// A marker whose commit proves that a quorum follows this leader.
    Proof,
    /// A marker whose proposal ends the history, provided the quorum was already lost when it was
    /// sent.
    Barrier,
}

impl TakeoverMarker {
    /// Encodes the request for the leader. `attempt` distinguishes the markers of different switch
    /// attempts.
    pub fn request(self, attempt: i64) -> Vec<u8> {
        marker_request(self.cxid(), attempt)
    }

    fn cxid(self) -> i32 {
        MARK_CXID + self as i32
    }
}

fn marker_request(cxid: i32, attempt: i64) -> Vec<u8> {
    let mut record = Vec::new();
    let mut out = Vec::new();
    jute::write_string(&mut record, "/zookeeper/takeover");
    jute::write_i32(&mut record, -1);
    packet::request(attempt, cxid, DELETE, &record, &mut out);
    out
}

/// Returns a transaction's session, cxid and type.
fn header_of(entry: &[u8]) -> Result<(i64, i32, i32), Malformed> {
    let mut reader = JuteReader::new(entry);
    let session = reader.i64()?;
    let cxid = reader.i32()?;
    let _zxid = reader.i64()?;
    let _time_ms = reader.i64()?;
    Ok((session, cxid, reader.i32()?))
}

/// Returns the attempt if `entry` is the transaction of a marker with this cxid.
fn marker_attempt(entry: &[u8], cxid: i32) -> Result<Option<i64>, Malformed> {
    let (session, found, kind) = header_of(entry)?;
    Ok((found == cxid && kind == kind::ERROR).then_some(session))
}

/// The end of the old ensemble's history, provided the quorum was already lost when the barrier was
/// sent.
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

/// Read access to the tree at one zxid, for slow work on another thread. While a lease exists, the
/// follower keeps acknowledging proposals but defers applying them.
#[derive(Clone)]
pub struct ZkTreeLease(Arc<ZkReplay>);

impl ZkTreeLease {
    pub fn tree(&self) -> &ZkTree {
        self.0.tree()
    }

    pub fn zxid(&self) -> Zxid {
        self.0.last()
    }

    /// Fails if a node lacks its ACL or its parent.
    pub fn check_nodes(&self) -> Result<(), ZkLoadError> {
        self.0.check_nodes()
    }
}

/// Progress of a switch attempt's checkpoint.
enum CheckpointPhase {
    Expected,
    Reached(ZkTreeLease),
    Logging(Box<ZkTxnConverter>),
    Failed(&'static str),
}

/// A copy of a ZooKeeper ensemble's state, and the protocol state that keeps it current.
pub struct ZkFollower {
    replay: Arc<ZkReplay>,
    /// Committed transactions that wait for a [`ZkTreeLease`] to end.
    deferred: VecDeque<ZkProposal>,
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
    /// The last attempt whose barrier did not end the old ensemble's history.
    revoked: Option<i64>,
    /// The attempt that has a checkpoint on this link, if any.
    checkpoint: Option<(i64, CheckpointPhase)>,
    outgoing: Vec<u8>,
}

impl Default for ZkFollower {
    /// Starts with the tree of a new ZooKeeper server.
    fn default() -> ZkFollower {
        ZkFollower {
            replay: Arc::new(ZkReplay::new(
                ZkSnapshot {
                    tree: ZkTree::fresh(),
                    digest: None,
                },
                LEADER,
                Zxid::ZERO,
            )),
            deferred: VecDeque::new(),
            proposals: VecDeque::new(),
            phase: ZkLinkPhase::Apart,
            epoch: 0,
            acknowledges: false,
            proposed: Zxid::ZERO,
            members: Vec::new(),
            proof: None,
            barrier: None,
            revoked: None,
            checkpoint: None,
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
        self.deferred
            .back()
            .map_or(self.applied(), |last| last.zxid)
    }

    /// Returns the zxid of [`ZkFollower::tree`].
    pub fn applied(&self) -> Zxid {
        self.replay.last()
    }

    pub fn lease(&self) -> ZkTreeLease {
        ZkTreeLease(self.replay.clone())
    }

    /// Returns the number of transactions of this epoch that the leader has announced but that are
    /// not known to be committed.
    pub fn behind(&self) -> u64 {
        let committed = self.committed();
        let proposed = self.proposed;
        if committed.epoch() == proposed.epoch() {
            proposed.since(committed).unwrap_or(0)
        } else {
            proposed.counter().into()
        }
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

    /// Starts a new link with the id `server`. It must not be a voter's id, or the leader would
    /// count these acknowledgements.
    pub fn dial(&mut self, server: i64) {
        self.hang_up();
        self.outgoing.clear();
        packet::follower_info(server, self.committed().epoch(), &mut self.outgoing);
        self.phase = ZkLinkPhase::Greeting;
    }

    /// Resets the link's state. Uncommitted proposals are dropped; the next leader resends those
    /// that were committed.
    pub fn hang_up(&mut self) {
        self.proposals.clear();
        self.checkpoint = None;
        self.phase = ZkLinkPhase::Apart;
        self.acknowledges = false;
        self.proof = None;
        self.barrier = None;
    }

    /// Ends the current attempt and invalidates its checkpoint and proof. If its barrier has
    /// arrived, the caller must reconnect.
    pub fn end_attempt(&mut self) {
        self.proof = None;
        self.checkpoint = None;
        if self.barrier.is_some() {
            self.hang_up();
        }
    }

    /// Fails the attempt whose barrier has arrived, because the old ensemble has had a quorum since.
    /// The caller must reconnect.
    pub fn revoke_barrier(&mut self) {
        if let Some(barrier) = self.barrier {
            self.revoked = Some(barrier.attempt);
            self.hang_up();
        }
    }

    /// Returns and clears the bytes to send to the leader.
    pub fn outgoing(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.outgoing)
    }

    /// Handles a packet from the leader. If it returns a zxid, a snapshot follows on the link; pass
    /// it to [`ZkFollower::install`].
    pub fn take(&mut self, packet: ZkLeaderPacket) -> Result<Option<Zxid>, ZkLinkError> {
        match (self.phase, packet) {
            (ZkLinkPhase::Greeting, ZkLeaderPacket::LeaderInfo { epoch }) => {
                self.on_leader_info(epoch)?
            }
            (ZkLinkPhase::Apart | ZkLinkPhase::Greeting, _) => {
                return Err(ZkLinkError::Unexpected("expected LEADERINFO first"));
            }
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::Diff) => {}
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::Trunc) => return Err(ZkLinkError::Fork),
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::Snap { zxid }) => return Ok(Some(zxid)),
            (ZkLinkPhase::CatchingUp, ZkLeaderPacket::NewLeader { zxid, members }) => {
                self.acknowledges = true;
                self.members = members;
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
                return Err(ZkLinkError::Unexpected(
                    "synchronization packet out of order",
                ));
            }
        }
        self.apply_deferred()?;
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
        let zxid = zxid_of(&entry)?;
        if self.acknowledges {
            packet::ack(zxid, &mut self.outgoing);
        }
        if self.barrier.is_some() {
            return Ok(());
        }
        self.proposed = self.proposed.max(zxid);
        if zxid
            <= self
                .proposals
                .back()
                .map_or(self.committed(), |last| last.zxid)
        {
            return Ok(());
        }
        ZkTxn::decode(&entry)?;
        if let Some(attempt) = marker_attempt(&entry, TakeoverMarker::Barrier.cxid())?
            && self.proof == Some(attempt)
        {
            self.barrier = Some(TakeoverBarrier { attempt, zxid });
        }
        self.proposals.push_back(ZkProposal { entry, zxid });
        Ok(())
    }

    fn on_commit(&mut self, zxid: Zxid) -> Result<(), ZkLinkError> {
        if self.barrier.is_some_and(|barrier| zxid >= barrier.zxid) {
            self.revoke_barrier();
            return Err(ZkLinkError::StillCommitting);
        }
        // The transaction is already in the snapshot, or the barrier has arrived.
        if zxid <= self.committed() || self.barrier.is_some() {
            return Ok(());
        }
        let Some(proposal) = self.proposals.pop_front_if(|first| first.zxid == zxid) else {
            return Err(ZkLinkError::Order { zxid });
        };
        if self.phase == ZkLinkPhase::Following
            && let Some(attempt) = marker_attempt(&proposal.entry, TakeoverMarker::Proof.cxid())?
        {
            self.proof = Some(attempt);
        }
        self.deferred.push_back(proposal);
        Ok(())
    }

    /// Applies the committed transactions until the tree is leased.
    fn apply_deferred(&mut self) -> Result<(), ZkLinkError> {
        while let Some(replay) = Arc::get_mut(&mut self.replay)
            && let Some(ZkProposal { entry, zxid }) = self.deferred.pop_front()
        {
            if let Some((_, phase)) = &mut self.checkpoint
                && let CheckpointPhase::Logging(converter) = phase
            {
                if self.barrier.is_some_and(|barrier| barrier.zxid == zxid) {
                    converter.close_batch();
                }
                if let Err(why) = converter.push(&ZkTxn::decode(&entry)?, replay.tree()) {
                    *phase = CheckpointPhase::Failed(why);
                }
            }
            replay.entry(LEADER, zxid, &entry)?;
            if let Some(warning) = replay.doubts().first() {
                return Err(ZkLinkError::Differs(warning.clone()));
            }
            if let (.., kind::RECONFIG) = header_of(&entry)?
                && let Some(config) = replay.tree().node(CONFIG)
            {
                self.members = config.data.as_deref().unwrap_or_default().to_vec();
            }
            if let Some((attempt, phase @ CheckpointPhase::Expected)) = &mut self.checkpoint
                && marker_attempt(&entry, CHECKPOINT_CXID)? == Some(*attempt)
            {
                replay.update_system_nodes();
                *phase = CheckpointPhase::Reached(ZkTreeLease(self.replay.clone()));
            }
        }
        Ok(())
    }

    /// Replaces the tree with the leader's snapshot, which contains everything up to `zxid` and
    /// possibly later changes.
    pub fn install(&mut self, tree: ZkTree, zxid: Zxid) {
        self.replay = Arc::new(ZkReplay::new(
            ZkSnapshot { tree, digest: None },
            LEADER,
            zxid,
        ));
        self.deferred.clear();
        self.proposals.clear();
        self.proposed = self.proposed.max(zxid);
    }

    // ---- takeover

    /// Returns the old ensemble's final state, with all proposals up to the barrier applied.
    pub fn take_over(mut self) -> Result<ZkHistory, ZkTakeoverError> {
        self.checkpoint = None;
        self.apply_up_to_barrier()?;
        Ok(Arc::into_inner(self.replay)
            .expect("the caller holds no lease")
            .finish(None)?)
    }

    fn apply_up_to_barrier(&mut self) -> Result<(), ZkTakeoverError> {
        let TakeoverBarrier { zxid, .. } = self.barrier.ok_or(ZkTakeoverError::NoBarrier)?;
        self.deferred.extend(
            self.proposals
                .drain(..)
                .filter(|proposal| proposal.zxid <= zxid),
        );
        Ok(self.apply_deferred()?)
    }
}

/// The checkpoint of a switch attempt. Errors are messages for the operator.
impl ZkFollower {
    /// Encodes the marker request of a checkpoint. Send it only after every new server expects it;
    /// the first one to commit counts.
    pub fn checkpoint_request(attempt: i64) -> Vec<u8> {
        marker_request(CHECKPOINT_CXID, attempt)
    }

    /// Fails during synchronization, because the marker could then precede the point at which the
    /// fuzzy snapshot is consistent.
    pub fn expect_checkpoint(&mut self, attempt: i64) -> Result<(), &'static str> {
        if self.phase != ZkLinkPhase::Following {
            return Err("it is not following the old leader");
        }
        self.checkpoint = Some((attempt, CheckpointPhase::Expected));
        Ok(())
    }

    /// Returns a value that changes whenever a marker has been processed.
    pub fn markers_seen(&self) -> (bool, Option<i64>, Option<TakeoverBarrier>) {
        (
            matches!(self.checkpoint, Some((_, CheckpointPhase::Expected))),
            self.proof,
            self.barrier,
        )
    }

    fn checkpoint_phase(&mut self, attempt: i64) -> Result<&mut CheckpointPhase, &'static str> {
        if self.revoked == Some(attempt) {
            return Err(STILL_COMMITTING);
        }
        match self.checkpoint.as_mut().filter(|(of, _)| *of == attempt) {
            None => Err("the switch was aborted, or the connection to the old leader has ended"),
            Some((_, CheckpointPhase::Failed(why))) => Err(why),
            Some((_, phase)) => Ok(phase),
        }
    }

    /// Returns the tree at the checkpoint, once its marker has committed.
    pub fn checkpoint_tree(&mut self, attempt: i64) -> Result<Option<ZkTreeLease>, &'static str> {
        Ok(
            if let CheckpointPhase::Reached(lease) = self.checkpoint_phase(attempt)? {
                Some(lease.clone())
            } else {
                None
            },
        )
    }

    /// Converts all later transactions into batches that continue the snapshot at `position`. The
    /// caller must have dropped its lease.
    pub fn start_log(
        &mut self,
        attempt: i64,
        cluster: u128,
        position: LogPosition,
    ) -> Result<(), &'static str> {
        *self.checkpoint_phase(attempt)? =
            CheckpointPhase::Logging(Box::new(ZkTxnConverter::new(cluster, position)));
        Ok(())
    }

    fn converter(&mut self, attempt: i64) -> Result<&mut ZkTxnConverter, &'static str> {
        match self.checkpoint_phase(attempt)? {
            CheckpointPhase::Logging(converter) => Ok(converter),
            _ => Err("its snapshot is not complete yet"),
        }
    }

    /// Fails unless the checkpoint is complete and can still lead to a takeover.
    pub fn check_log(&mut self, attempt: i64) -> Result<(), &'static str> {
        self.converter(attempt).map(drop)
    }

    /// Returns the batches that have filled up since the last call.
    pub fn take_batches(&mut self, attempt: i64) -> Result<Vec<Batch>, &'static str> {
        self.converter(attempt).map(ZkTxnConverter::take_batches)
    }

    /// Marks the checkpoint as unusable.
    pub fn fail_checkpoint(&mut self, attempt: i64, why: &'static str) {
        if let Ok(phase) = self.checkpoint_phase(attempt) {
            *phase = CheckpointPhase::Failed(why);
        }
    }

    /// Applies all proposals up to the barrier and returns the remaining batches. The last one
    /// holds only the barrier. The tree may then contain transactions that ZooKeeper never commits,
    /// so this follower must not be used again.
    pub fn finish_log(&mut self, attempt: i64) -> Result<Vec<Batch>, String> {
        self.apply_up_to_barrier()
            .map_err(|error| error.to_string())?;
        if !self.deferred.is_empty() {
            return Err("its tree is still being read".into());
        }
        let converter = self.converter(attempt)?;
        converter.close_batch();
        Ok(converter.take_batches())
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
