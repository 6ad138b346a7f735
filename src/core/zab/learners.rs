//! Replicates to learners: first the missing part of the log (from memory or disk) or a snapshot, then each new batch. Used by the leader,
//! and by followers that relay to observers (`relay`). A slow learner never delays the others: once it exceeds its window, it is served
//! from the log on disk.

use super::election::EpochVote;
use super::message::{EncodedPeerMessage, PeerMessage, SyncMode};
use super::plan::{SyncPlan, plan};
use super::progress::CatchUpProgress;
use super::{Zab, ZabEffect, ZabRole};
use crate::log::snapshot::SnapshotPointer;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::members::encode_optional_id;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A learner gets an extra second for each this many bytes of the batch that it is receiving: the speed of a 256 kbit/s link.
const SLOWEST_BYTES_PER_S: usize = 32 << 10;

pub(super) enum LearnerStage {
    /// Receives every batch after `cursor`.
    Live,
    /// Is fetching this snapshot.
    Snapshot(SnapshotPointer),
    /// Follows this leader but receives its batches from the given relay.
    Elsewhere(u16),
}

/// Replication state of one follower or observer.
pub(super) struct Learner {
    /// Whether its acknowledgements count towards a quorum.
    pub counts: bool,
    /// The learner's disk id.
    pub incarnation: u128,
    /// An `Admit` record for its disk was proposed in this sync attempt.
    pub admission_proposed: bool,
    /// The learner's id for this sync attempt.
    attempt: u64,
    pub stage: LearnerStage,
    /// The last batch sent.
    cursor: LogPosition,
    /// The last batch of our history that is durable on the learner.
    pub acked: Zxid,
    /// Zxid and size in bytes of each batch that was sent but not acknowledged.
    in_flight: VecDeque<(Zxid, usize)>,
    in_flight_bytes: usize,
    /// Token of the log read in flight for this learner.
    feeding: Option<u64>,
    /// Whether the learner keeps up, so that losing another server would not stall commits.
    pace: CatchUpProgress,
    /// A snapshot chunk is being read. The learner requests one chunk at a time.
    reading: bool,
    pub round: u64,
    pub heard_ms: u64,
    /// Last time the learner acknowledged a batch or had none outstanding.
    progress_ms: u64,
    /// The last commit zxid sent. For a relayed observer, our last zxid at the time of its last report.
    told: Zxid,
    /// The learner's disk is full.
    pub full: bool,
}

/// The learners and the fields sent with every batch.
pub(super) struct ReplicationState<'a> {
    pub epoch: u32,
    pub round: u64,
    pub learners: &'a mut BTreeMap<u16, Learner>,
}

impl ZabRole {
    /// Returns the replication state of a leader or a relaying follower.
    pub fn feeding(&mut self) -> Option<ReplicationState<'_>> {
        match self {
            ZabRole::Leader(leader) => Some(ReplicationState { epoch: leader.epoch, round: leader.round, learners: &mut leader.learners }),
            ZabRole::Follower(follower) => {
                Some(ReplicationState { epoch: follower.epoch, round: follower.round, learners: &mut follower.behind })
            }
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => None,
        }
    }
}

impl Zab {
    fn learner(&mut self, peer: u16, epoch: u32) -> Option<&mut Learner> {
        self.role.feeding().filter(|feeding| feeding.epoch == epoch)?.learners.get_mut(&peer)
    }

    /// Disconnects learners whose acknowledgements have stalled. Exempts those with a full disk, which reconnecting would not help, and
    /// those fetching a snapshot.
    pub(super) fn drop_stuck_learners(&mut self) {
        let (now_ms, join_ms, ack_ms) = (self.now_ms, self.config.join_stall_ms, self.config.ack_stall_ms);
        let Some(ReplicationState { epoch, learners, .. }) = self.role.feeding() else { return };
        let first = Zxid::begin(epoch);
        for (peer, learner) in learners {
            // Reconnecting discards a partly received batch, so a large one would never arrive over a slow link.
            let next_bytes = learner.in_flight.front().filter(|_| !mutant!(LargeBatchLooksStalled)).map_or(0, |(_, bytes)| *bytes);
            let stall_ms = (next_bytes / SLOWEST_BYTES_PER_S) as u64 * 1000 + if learner.acked >= first { ack_ms } else { join_ms };
            if learner.in_flight.is_empty() || learner.full || matches!(learner.stage, LearnerStage::Snapshot(_)) {
                learner.progress_ms = now_ms;
            } else if now_ms >= learner.progress_ms + stall_ms {
                falconer_wire::mark!("learner disconnected for stalled acknowledgements");
                learner.progress_ms = now_ms;
                self.outbox.push(ZabEffect::Disconnect { peer: *peer, why: "peer stopped acknowledging batches" });
            }
        }
    }

    /// Starts syncing a learner that has promised our epoch and reported its log.
    pub(super) fn start_sync(&mut self, peer: u16, vote: &EpochVote) {
        let EpochVote { attempt, table, .. } = vote;
        if peer == self.me() {
            return;
        }
        let last = *table.last().expect("decoding rejects an empty epoch table");
        let Some(ReplicationState { epoch, .. }) = self.role.feeding() else { return };
        // The observer's previous source in this epoch was ahead of us. We will catch up.
        let is_ahead = last.zxid > self.appended().zxid && last.zxid.epoch() == epoch && !matches!(self.role, ZabRole::Leader(_));
        let plan = if is_ahead && !mutant!(CutsWhoIsAhead) { SyncPlan::Diff } else { plan(self.log.positions(), table) };
        let (sync, cursor) = match plan {
            SyncPlan::Diff => (SyncMode::Diff, last),
            SyncPlan::Trunc(to) => (SyncMode::Trunc(to), to),
            SyncPlan::Snap => (SyncMode::Diff, LogPosition::default()),
        };
        let learner = Learner::new(vote, LearnerStage::Live, cursor, self.log.committed(), self.now_ms);
        self.request_heartbeat();
        let Some(feeding) = self.role.feeding() else { return };
        feeding.learners.insert(peer, learner);
        match plan {
            SyncPlan::Diff => falconer_wire::mark!("sync by diff"),
            SyncPlan::Trunc(_) => falconer_wire::mark!("sync by truncation"),
            SyncPlan::Snap => return self.start_snapshot(peer),
        }
        self.outbox.send(peer, &PeerMessage::SyncStart { epoch, attempt: *attempt, sync });
        if !vote.member {
            self.send_watermarks(peer);
        }
        self.replicate_to(peer);
    }

    pub(super) fn need_snapshot(&mut self, peer: u16, epoch: u32) {
        if self.learner(peer, epoch).is_some() {
            self.start_snapshot(peer);
        }
    }

    /// Offers our newest snapshot, which the learner fetches chunk by chunk.
    fn start_snapshot(&mut self, peer: u16) {
        let Some(pointer) = self.snapshot else {
            // Without a snapshot our log reaches back to the start, so the peer has a foreign history. An operator must resolve it.
            tracing::error!(peer, "peer has a foreign history; it needs a new, empty data directory");
            self.forget_learner(peer);
            return self.disconnect(peer, "peer has a foreign history");
        };
        falconer_wire::mark!("sync by snapshot");
        let Some(ReplicationState { epoch, learners, .. }) = self.role.feeding() else { return };
        let Some(learner) = learners.get_mut(&peer) else { return };
        learner.stage = LearnerStage::Snapshot(pointer);
        (learner.feeding, learner.reading) = (None, false);
        // The snapshot may cover the admission record, which the learner would then never receive.
        learner.admission_proposed = false;
        learner.in_flight.clear();
        learner.in_flight_bytes = 0;
        let attempt = learner.attempt;
        self.outbox.send(peer, &PeerMessage::SyncStart { epoch, attempt, sync: SyncMode::Snap(pointer) });
        self.send_watermarks(peer);
    }

    pub(super) fn snapshot_wanted(&mut self, peer: u16, epoch: u32, zxid: Zxid, offset: u64) {
        let Some(learner) = self.learner(peer, epoch) else { return };
        match learner.stage {
            LearnerStage::Snapshot(pointer) if pointer.position.zxid == zxid && offset < pointer.bytes => {
                if !std::mem::replace(&mut learner.reading, true) {
                    self.outbox.push(ZabEffect::ReadSnapshot { peer, pointer, offset });
                }
            }
            _ => self.start_snapshot(peer),
        }
    }

    /// Completes [`ZabEffect::ReadSnapshot`]. `bytes` is `None` if the file is gone.
    pub fn snapshot_read(&mut self, peer: u16, pointer: SnapshotPointer, offset: u64, bytes: Option<&[u8]>) {
        let Some(ReplicationState { epoch, learners, .. }) = self.role.feeding() else { return };
        let fetches = |l: &&mut Learner| matches!(l.stage, LearnerStage::Snapshot(p) if p == pointer);
        let Some(learner) = learners.get_mut(&peer).filter(fetches) else { return };
        learner.reading = false;
        match bytes {
            Some(bytes) => self.outbox.send(peer, &PeerMessage::SnapshotChunk { epoch, zxid: pointer.position.zxid, offset, bytes }),
            None if self.snapshot == Some(pointer) => self.disconnect(peer, "cannot read the local snapshot"),
            None => self.start_snapshot(peer),
        }
    }

    /// Returns the oldest zxid after which a learner still needs the log, so that one snapshot is not followed by another.
    pub(super) fn needed_by_learners(&self) -> Option<Zxid> {
        let learners = match &self.role {
            ZabRole::Leader(leader) => &leader.learners,
            ZabRole::Follower(follower) => &follower.behind,
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => return None,
        };
        let needs = |learner: &Learner| match learner.stage {
            LearnerStage::Live => Some(learner.cursor.zxid),
            LearnerStage::Snapshot(pointer) => Some(pointer.position.zxid),
            LearnerStage::Elsewhere(_) => None,
        };
        learners.values().filter_map(needs).min()
    }

    // ---- sending batches

    pub(super) fn replicate_to_all(&mut self) {
        let Some(feeding) = self.role.feeding() else { return };
        for peer in feeding.learners.keys().copied().collect::<Vec<_>>() {
            self.replicate_to(peer);
        }
    }

    /// Sends the batches that the learner may receive, as far as its window allows.
    pub(super) fn replicate_to(&mut self, peer: u16) {
        let (limit, committed, window_bytes) = (self.send_limit(peer), self.log.committed(), self.config.peer_window_bytes);
        let Some(ReplicationState { epoch, round, learners }) = self.role.feeding() else { return };
        let Some(learner) = learners.get_mut(&peer).filter(|l| matches!(l.stage, LearnerStage::Live)) else { return };
        while learner.cursor.zxid < limit && learner.in_flight_bytes < window_bytes && learner.feeding.is_none() {
            match self
                .log
                .recent_after(learner.cursor.zxid)
                .filter(|b| mutant!(SendsWithHole) || b.header().prev_chain == learner.cursor.chain)
            {
                Some(batch) if batch.position().zxid > limit => return,
                Some(batch) => {
                    let message = learner.send(epoch, committed, round, batch.clone());
                    self.outbox.push(ZabEffect::Send { peer, message });
                }
                None => {
                    falconer_wire::mark!("learner served from the log on disk");
                    self.next_token += 1;
                    learner.feeding = Some(self.next_token);
                    self.outbox.push(ZabEffect::Feed { after: learner.cursor, token: self.next_token });
                }
            }
        }
    }

    /// Returns the last zxid that `peer` may receive. Only the leader sends uncommitted batches, and only to voters.
    fn send_limit(&self, peer: u16) -> Zxid {
        let votes = self.voters.is_voter(peer) && matches!(self.role, ZabRole::Leader(_));
        if votes || mutant!(ObserversGetUncommitted) { self.appended().zxid } else { self.log.committed().min(self.appended().zxid) }
    }

    /// Sends the commit zxid to learners that have not received it with a batch, or to all of them if `beat` is set.
    pub(super) fn send_commits(&mut self, beat: bool) {
        let committed = self.log.committed();
        let Some(ReplicationState { epoch, round, learners }) = self.role.feeding() else { return };
        let mut concerned = BTreeSet::new();
        for (peer, learner) in learners.iter_mut().filter(|(_, l)| !l.is_fed_elsewhere() && (beat || l.told < committed)) {
            learner.told = committed;
            concerned.insert(*peer);
        }
        if !concerned.is_empty() {
            self.outbox.broadcast(&PeerMessage::Append { epoch, committed, round, batch: None }, |peer| concerned.contains(&peer));
        }
    }

    /// Completes [`ZabEffect::Feed`]. `batches` is `None` if the log no longer reaches back that far.
    pub fn fed(&mut self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) {
        self.now_ms = now_ms;
        let Some(ReplicationState { learners, .. }) = self.role.feeding() else { return };
        let Some(peer) = learners.iter().find(|(_, l)| l.feeding == Some(token)).map(|(peer, _)| *peer) else { return };
        let limit = self.send_limit(peer);
        let committed = self.log.committed();
        let Some(ReplicationState { epoch, round, learners }) = self.role.feeding() else { return };
        let Some(learner) = learners.get_mut(&peer) else { return };
        learner.feeding = None;
        let Some(batches) = batches.filter(|b| !b.is_empty()) else { return self.start_snapshot(peer) };
        for batch in batches {
            assert_eq!(batch.header().prev_chain, learner.cursor.chain, "a log read continues at the learner's cursor");
            if batch.position().zxid > limit {
                break;
            }
            let message = learner.send(epoch, committed, round, Arc::new(batch));
            self.outbox.push(ZabEffect::Send { peer, message });
        }
        self.replicate_to(peer);
    }

    /// Handles a learner's acknowledgement.
    pub(super) fn on_ack(&mut self, peer: u16, epoch: u32, upto: LogPosition, round: u64, full: bool) {
        let (now_ms, known, base, committed) =
            (self.now_ms, self.log.positions().has(upto), self.log.positions().base(), self.log.committed());
        let (appended, leads) = (self.appended().zxid, matches!(self.role, ZabRole::Leader(_)));
        let (timeout_ms, sent_ms) = (self.timeouts.write_ms(now_ms), self.round_sent_ms(round));
        let Some(feeding) = self.role.feeding().filter(|feeding| feeding.epoch == epoch) else { return };
        // Only the leader can check the round: a relay may be behind the observer's previous source.
        if leads && round > feeding.round {
            return self.disconnect(peer, "acknowledgement of a heartbeat that was not sent");
        }
        let Some(learner) = feeding.learners.get_mut(&peer) else { return };
        learner.heard_ms = now_ms;
        if let Some(sent_ms) = sent_ms.filter(|_| round > learner.round && self.voters.is_voter(peer)) {
            self.timeouts.on_round_trip(peer, sent_ms, now_ms);
        }
        learner.round = learner.round.max(round);
        learner.full = full;
        if upto.zxid == Zxid::ZERO {
            return self.replicate_to(peer); // it has none of our batches yet
        }
        match learner.stage {
            LearnerStage::Snapshot(pointer) if pointer.position == upto => {
                learner.stage = LearnerStage::Live;
                learner.cursor = upto;
            }
            LearnerStage::Snapshot(_) => return,
            LearnerStage::Live if !known && upto.zxid > base.zxid && (leads || upto.zxid <= appended) => {
                tracing::error!(peer, zxid = %upto.zxid, "peer acknowledged a zxid of a foreign history");
                self.forget_learner(peer);
                return self.disconnect(peer, "acknowledgement of a batch that was not sent");
            }
            LearnerStage::Live => {}
            LearnerStage::Elsewhere(_) if !known => return,
            LearnerStage::Elsewhere(_) => learner.told = appended,
        }
        if upto.zxid > learner.acked {
            learner.progress_ms = now_ms;
        }
        learner.acknowledge(upto.zxid);
        learner.pace.acknowledged(upto.zxid, committed, now_ms, timeout_ms);
        self.advance_commit();
        self.replicate_to(peer);
    }
}

/// Statistics of one learner of this leader or relay.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LearnerStats {
    pub server: u16,
    /// Whether the server is a voter. A voter that lost its disk does not count towards quorums until it is readmitted.
    pub is_voter: bool,
    pub counts: bool,
    /// The learner has made our (e,0) durable and has caught up.
    pub synced: bool,
    /// Unacknowledged transactions of this epoch.
    pub behind_txns: u64,
    /// Bytes sent but not acknowledged.
    pub in_flight_bytes: u64,
    /// The relay that replicates to it; 0 for this server, and 65535 for server 0.
    pub fed_by: u16,
}

impl Zab {
    /// Returns the learners of a leader, or the observers of a relay.
    pub fn learners(&self) -> Vec<LearnerStats> {
        let (epoch, learners) = match &self.role {
            ZabRole::Leader(leader) => (leader.epoch, &leader.learners),
            ZabRole::Follower(follower) => (follower.epoch, &follower.behind),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => return Vec::new(),
        };
        let (first, last) = (Zxid::begin(epoch), self.appended().zxid);
        let stats = |(server, learner): (&u16, &Learner)| {
            let (last, fed_by) = if let LearnerStage::Elsewhere(fed_by) = learner.stage {
                (learner.told, encode_optional_id(Some(fed_by)))
            } else {
                (last, 0)
            };
            LearnerStats {
                server: *server,
                is_voter: self.voters.is_voter(*server),
                counts: learner.counts,
                synced: learner.is_in_step()
                    && learner.acked >= first
                    && learner.pace.keeps_up(self.now_ms, self.timeouts.write_ms(self.now_ms)),
                behind_txns: last.since(learner.acked.max(first)).unwrap_or(0),
                in_flight_bytes: learner.in_flight_bytes as u64,
                fed_by,
            }
        };
        learners.iter().map(stats).collect()
    }
}

impl Learner {
    fn new(vote: &EpochVote, stage: LearnerStage, cursor: LogPosition, committed: Zxid, now_ms: u64) -> Learner {
        Learner {
            counts: vote.member,
            incarnation: vote.incarnation,
            admission_proposed: false,
            attempt: vote.attempt,
            stage,
            cursor,
            acked: Zxid::ZERO,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            feeding: None,
            pace: CatchUpProgress::new(committed, now_ms),
            reading: false,
            round: 0,
            heard_ms: now_ms,
            progress_ms: now_ms,
            told: Zxid::ZERO,
            full: false,
        }
    }

    /// Creates the state of an observer that replicates from relay `by`.
    pub fn fed_elsewhere(vote: &EpochVote, by: u16, committed: Zxid, now_ms: u64) -> Learner {
        Learner::new(vote, LearnerStage::Elsewhere(by), LogPosition::default(), committed, now_ms)
    }

    pub fn is_fed_elsewhere(&self) -> bool {
        matches!(self.stage, LearnerStage::Elsewhere(_))
    }

    /// Whether the learner receives live batches rather than a snapshot.
    pub fn is_in_step(&self) -> bool {
        !matches!(self.stage, LearnerStage::Snapshot(_))
    }

    /// Whether the learner receives live batches directly from this server, counts towards quorums and has disk space.
    pub fn could_lead(&self) -> bool {
        self.counts && !self.full && matches!(self.stage, LearnerStage::Live)
    }

    /// Records `batch` as sent and returns its message.
    fn send(&mut self, epoch: u32, committed: Zxid, round: u64, batch: Arc<Batch>) -> EncodedPeerMessage {
        self.cursor = batch.position();
        self.told = committed;
        let message = EncodedPeerMessage::append(epoch, committed, round, batch);
        self.in_flight.push_back((self.cursor.zxid, message.bytes()));
        self.in_flight_bytes += message.bytes();
        message
    }

    fn acknowledge(&mut self, zxid: Zxid) {
        self.acked = self.acked.max(zxid);
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(sent, _)| *sent <= zxid) {
            self.in_flight_bytes -= bytes;
        }
    }
}
