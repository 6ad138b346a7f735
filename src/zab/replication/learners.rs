//! Replicates to learners: first the missing part of the log (from memory or disk) or a snapshot,
//! then each new batch. Used by the leader, and by followers that relay to observers (`relay`). A
//! slow learner never delays the others: once it exceeds its window, it is served from the log on
//! disk.

use super::outgoing::SnapshotSend;
use super::plan::{SyncPlan, plan};
use super::progress::CatchUpProgress;
use crate::ZabEffect;
use crate::context::ZabContext;
use crate::protocol::message::{EncodedPeerMessage, SyncMode, ZabMessage};
use crate::voting::votes::EpochVote;
use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::members::encode_optional_id;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A learner gets an extra second for each this many bytes of the batch that it is receiving: the
/// speed of a 256 kbit/s link.
const SLOWEST_BYTES_PER_S: usize = 32 << 10;

#[derive(Clone, Debug)]
enum LearnerStage {
    /// Receives every batch after `cursor`.
    Live,
    /// Is fetching this snapshot.
    Snapshot(SnapshotSend),
    /// Follows this leader but receives its batches from the given relay.
    Relayed(u16),
}

/// Replication state of one follower or observer.
#[derive(Clone, Debug)]
pub(crate) struct Learner {
    /// Whether its acknowledgements count towards a quorum.
    pub counts: bool,
    pub disk_id: u128,
    /// An `Admit` record for its disk was proposed in this sync attempt.
    pub admission_proposed: bool,
    /// The learner's id for this sync attempt.
    attempt: u64,
    stage: LearnerStage,
    /// The last batch sent.
    cursor: LogPosition,
    /// The last batch of our history that is durable on the learner.
    pub acked: Zxid,
    /// Zxid and size in bytes of each batch that was sent but not acknowledged.
    in_flight: VecDeque<(Zxid, usize)>,
    in_flight_bytes: usize,
    /// Token of the log read in flight for this learner.
    log_read: Option<u64>,
    /// Whether the learner keeps up, so that losing another server would not stall commits.
    pace: CatchUpProgress,
    /// The last snapshot that it was offered in this sync attempt.
    offered: Option<Zxid>,
    pub round: u64,
    pub received_ms: u64,
    /// Last time the learner acknowledged a batch or had none outstanding.
    progress_ms: u64,
    /// The last commit zxid sent. For a relayed observer, our last zxid at the time of its last
    /// report.
    sent_commit: Zxid,
    /// The learner's disk is full.
    pub full: bool,
}

/// The servers that a leader or a relay replicates to in one epoch.
#[derive(Clone, Debug)]
pub(crate) struct Learners {
    epoch: u32,
    /// False on a relay.
    leads: bool,
    /// The heartbeat round that every `Append` carries. The leader counts it, and a relay passes it
    /// on.
    pub round: u64,
    by_id: BTreeMap<u16, Learner>,
}

impl Learners {
    pub(crate) fn of_leader(epoch: u32) -> Learners {
        Learners {
            epoch,
            leads: true,
            round: 0,
            by_id: BTreeMap::new(),
        }
    }

    pub(crate) fn of_relay(epoch: u32) -> Learners {
        Learners {
            leads: false,
            ..Learners::of_leader(epoch)
        }
    }

    pub(crate) fn assert_invariants(&self, cx: &ZabContext) {
        for (peer, learner) in self.iter() {
            assert_ne!(peer, cx.me(), "a server does not replicate to itself");
            assert_eq!(
                learner.in_flight_bytes,
                learner
                    .in_flight
                    .iter()
                    .map(|(_, bytes)| bytes)
                    .sum::<usize>(),
                "bytes in flight to {peer}"
            );
            assert!(
                learner
                    .in_flight
                    .back()
                    .is_none_or(|(zxid, _)| *zxid == learner.cursor.zxid),
                "the cursor of {peer} is the last batch sent"
            );
            if self.leads {
                assert!(
                    learner.cursor.zxid.max(learner.acked) <= cx.log.appended().zxid,
                    "the log of {peer} is a prefix of the leader's"
                );
                assert!(
                    learner.round <= self.round,
                    "{peer} acknowledges only heartbeats that were sent"
                );
            }
        }
    }

    pub(crate) fn get(&self, peer: u16) -> Option<&Learner> {
        self.by_id.get(&peer)
    }

    pub(crate) fn get_mut(&mut self, peer: u16) -> Option<&mut Learner> {
        self.by_id.get_mut(&peer)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u16> {
        self.by_id.keys().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &Learner)> {
        self.by_id.iter().map(|(peer, learner)| (*peer, learner))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (u16, &mut Learner)> {
        self.by_id
            .iter_mut()
            .map(|(peer, learner)| (*peer, learner))
    }

    pub(crate) fn remove(&mut self, peer: u16) {
        self.by_id.remove(&peer);
    }

    pub(crate) fn clear(&mut self) {
        self.by_id.clear();
    }

    /// Returns the oldest zxid after which a learner still needs the log, so that one snapshot is
    /// not followed by another.
    pub(crate) fn oldest_needed(&self) -> Option<Zxid> {
        let needs = |learner: &Learner| match learner.stage {
            LearnerStage::Live => Some(learner.cursor.zxid),
            LearnerStage::Snapshot(send) => Some(send.pointer.position.zxid),
            LearnerStage::Relayed(_) => None,
        };
        self.by_id.values().filter_map(needs).min()
    }

    /// Returns the zxid of the oldest snapshot that a learner is fetching.
    pub(crate) fn oldest_snapshot_sent(&self) -> Option<Zxid> {
        let sent = |learner: &Learner| {
            if let LearnerStage::Snapshot(send) = learner.stage {
                Some(send.pointer.position.zxid)
            } else {
                None
            }
        };
        self.by_id.values().filter_map(sent).min()
    }

    /// Whether the learner has this epoch's history, and acknowledges new batches in time.
    pub(crate) fn keeps_up(&self, cx: &ZabContext, learner: &Learner) -> bool {
        learner.has_joined(self.epoch)
            && learner
                .pace
                .keeps_up(cx.now_ms, cx.timeouts.write_ms(cx.now_ms))
    }

    pub(crate) fn stats(&self, cx: &ZabContext) -> Vec<LearnerStats> {
        let stats = |(server, learner): (u16, &Learner)| {
            let (last, relay) = match learner.stage {
                LearnerStage::Relayed(relay) => {
                    (learner.sent_commit, encode_optional_id(Some(relay)))
                }
                LearnerStage::Live | LearnerStage::Snapshot(_) => (cx.log.appended().zxid, 0),
            };
            LearnerStats {
                server,
                is_voter: cx.voters.is_voter(server),
                counts: learner.counts,
                synced: self.keeps_up(cx, learner),
                behind_txns: last
                    .since(learner.acked.max(Zxid::begin(self.epoch)))
                    .unwrap_or(0),
                in_flight_bytes: learner.in_flight_bytes as u64,
                fed_by: relay,
            }
        };
        self.iter().map(stats).collect()
    }

    /// Disconnects learners whose acknowledgements have stalled. Exempts those with a full disk,
    /// which reconnecting would not help, and those fetching a snapshot.
    pub(crate) fn drop_stuck_learners(&mut self, cx: &mut ZabContext) {
        let now_ms = cx.now_ms;
        let join_ms = cx.config.join_stall_ms;
        let ack_ms = cx.config.ack_stall_ms;
        let first = Zxid::begin(self.epoch);
        for (peer, learner) in &mut self.by_id {
            // Reconnecting discards a partly received batch, so a large one would never arrive over
            // a slow link.
            let next_bytes = learner
                .in_flight
                .front()
                .filter(|_| !mutant!(LargeBatchLooksStalled))
                .map_or(0, |(_, bytes)| *bytes);
            let stall_ms = (next_bytes / SLOWEST_BYTES_PER_S) as u64 * 1000
                + if learner.acked >= first {
                    ack_ms
                } else {
                    join_ms
                };

            if learner.in_flight.is_empty()
                || learner.full
                || matches!(learner.stage, LearnerStage::Snapshot(_))
            {
                learner.progress_ms = now_ms;
            } else if now_ms >= learner.progress_ms + stall_ms {
                falconer_wire::mark!("learner disconnected for stalled acknowledgements");
                learner.progress_ms = now_ms;
                cx.outbox.push(ZabEffect::Disconnect {
                    peer: *peer,
                    why: "peer stopped acknowledging batches",
                });
            }
        }
    }

    // ---- synchronisation

    /// Handles the messages that a leader and a relay treat alike.
    pub(crate) fn on_message(&mut self, cx: &mut ZabContext, peer: u16, message: &ZabMessage<'_>) {
        match *message {
            ZabMessage::NeedSnapshot { epoch } if epoch == self.epoch => {
                self.start_snapshot(cx, peer)
            }
            ZabMessage::SnapshotWanted {
                epoch,
                zxid,
                offset,
            } if epoch == self.epoch => self.on_chunk_request(cx, peer, zxid, offset),
            ZabMessage::RelayedBy {
                epoch,
                source,
                member,
                disk_id,
            } if epoch == self.epoch && source != cx.me() => {
                self.on_observer_relayed(
                    cx,
                    peer,
                    source,
                    &EpochVote {
                        attempt: 0,
                        member,
                        disk_id,
                        table: Vec::new(),
                    },
                );
            }
            _ => {}
        }
    }

    /// Handles an observer's notice that it replicates from `source`. It may have replicated from
    /// us before.
    fn on_observer_relayed(&mut self, cx: &ZabContext, peer: u16, source: u16, vote: &EpochVote) {
        self.remove(peer);
        if self.leads {
            self.by_id.insert(
                peer,
                Learner::new(
                    vote,
                    LearnerStage::Relayed(source),
                    LogPosition::default(),
                    cx.log.committed(),
                    cx.now_ms,
                ),
            );
        }
    }

    /// Starts syncing a learner that has promised our epoch and reported its log.
    pub(crate) fn start_sync(&mut self, cx: &mut ZabContext, peer: u16, vote: &EpochVote) {
        let last = *vote
            .table
            .last()
            .expect("decoding rejects an empty epoch table");

        // The observer's previous source in this epoch was ahead of us. We will catch up.
        let is_ahead =
            last.zxid > cx.log.appended().zxid && last.zxid.epoch() == self.epoch && !self.leads;
        let plan = if is_ahead && !mutant!(CutsWhoIsAhead) {
            SyncPlan::Diff
        } else {
            plan(cx.log.positions(), &vote.table)
        };
        let (sync, cursor) = match plan {
            SyncPlan::Diff => (SyncMode::Diff, last),
            SyncPlan::Trunc(to) => (SyncMode::Trunc(to), to),
            SyncPlan::Snap => (SyncMode::Diff, LogPosition::default()),
        };

        // The learner starts with nothing acknowledged: an earlier attempt may have been on another
        // disk.
        self.by_id.insert(
            peer,
            Learner::new(
                vote,
                LearnerStage::Live,
                cursor,
                cx.log.committed(),
                cx.now_ms,
            ),
        );
        match plan {
            SyncPlan::Diff => falconer_wire::mark!("sync by diff"),
            SyncPlan::Trunc(_) => falconer_wire::mark!("sync by truncation"),
            SyncPlan::Snap => return self.start_snapshot(cx, peer),
        }

        cx.diff_syncs += 1;
        cx.outbox.send(
            peer,
            &ZabMessage::SyncStart {
                epoch: self.epoch,
                attempt: vote.attempt,
                sync,
            },
        );
        if self.leads && !vote.member {
            cx.watermarks.send_all(&mut cx.outbox, peer);
        }
        self.replicate_to(cx, peer);
    }

    /// Offers our newest snapshot, which the learner fetches chunk by chunk.
    fn start_snapshot(&mut self, cx: &mut ZabContext, peer: u16) {
        let Some(learner) = self.by_id.get_mut(&peer) else {
            return;
        };
        let Some(pointer) = cx.snapshot else {
            // Without a snapshot our log reaches back to the start, so the peer has a foreign
            // history. An operator must resolve it.
            tracing::error!(
                peer,
                "peer has a foreign history; it needs a new, empty data directory"
            );
            self.remove(peer);
            return cx.disconnect(peer, "peer has a foreign history");
        };

        falconer_wire::mark!("sync by snapshot");
        if learner
            .offered
            .replace(pointer.position.zxid)
            .is_some_and(|offered| offered != pointer.position.zxid)
        {
            falconer_wire::mark!("learner needs a second snapshot");
            tracing::warn!(
                peer,
                "peer needs another snapshot: its link or disk is slower than the writes, or this disk is too small"
            );
        }

        let send = SnapshotSend::new(pointer, cx.config.peer_window_bytes);
        learner.stage = LearnerStage::Snapshot(send);
        learner.log_read = None;
        // The snapshot may cover the admission record, which the learner would then never receive.
        learner.admission_proposed = false;
        learner.in_flight.clear();
        learner.in_flight_bytes = 0;

        cx.outbox.send(
            peer,
            &ZabMessage::SyncStart {
                epoch: self.epoch,
                attempt: learner.attempt,
                sync: SyncMode::Snap(pointer),
            },
        );
        if self.leads {
            cx.watermarks.send_all(&mut cx.outbox, peer);
        }
    }

    fn on_chunk_request(&mut self, cx: &mut ZabContext, peer: u16, zxid: Zxid, offset: u64) {
        let Some(learner) = self.get_mut(peer) else {
            return;
        };
        match &mut learner.stage {
            LearnerStage::Snapshot(send)
                if send.pointer.position.zxid == zxid && offset < send.pointer.bytes =>
            {
                send.on_request(offset);
                read_next_chunk(cx, peer, send);
            }
            // The reports of a whole window may be in flight when a newer snapshot is offered.
            LearnerStage::Snapshot(send) if zxid < send.pointer.position.zxid => {}
            _ => self.start_snapshot(cx, peer),
        }
    }

    pub(crate) fn on_chunk_read(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        pointer: SnapshotPointer,
        offset: u64,
        bytes: Option<&[u8]>,
    ) {
        let epoch = self.epoch;
        let Some(Learner {
            stage: LearnerStage::Snapshot(send),
            ..
        }) = self.get_mut(peer)
        else {
            return;
        };
        match bytes {
            _ if send.pointer != pointer => {}
            Some(bytes) => {
                if send.on_read(offset, bytes.len()) {
                    cx.outbox.send(
                        peer,
                        &ZabMessage::SnapshotChunk {
                            epoch,
                            zxid: pointer.position.zxid,
                            offset,
                            bytes,
                        },
                    );
                }
                read_next_chunk(cx, peer, send);
            }
            None if cx.snapshot == Some(pointer) => {
                cx.disconnect(peer, "cannot read the local snapshot")
            }
            None => self.start_snapshot(cx, peer),
        }
    }

    // ---- sending batches

    pub(crate) fn replicate_to_all(&mut self, cx: &mut ZabContext) {
        for (peer, learner) in &mut self.by_id {
            learner.replicate(
                cx,
                *peer,
                (self.epoch, self.round),
                send_limit(cx, self.leads, *peer),
            );
        }
    }

    /// Call after a commit, before which observers receive nothing.
    pub(crate) fn replicate_to_observers(&mut self, cx: &mut ZabContext) {
        for (peer, learner) in &mut self.by_id {
            if !cx.voters.is_voter(*peer) {
                learner.replicate(
                    cx,
                    *peer,
                    (self.epoch, self.round),
                    send_limit(cx, self.leads, *peer),
                );
            }
        }
    }

    /// Sends the batches that the learner may receive, as far as its window allows.
    pub(crate) fn replicate_to(&mut self, cx: &mut ZabContext, peer: u16) {
        if let Some(learner) = self.by_id.get_mut(&peer) {
            learner.replicate(
                cx,
                peer,
                (self.epoch, self.round),
                send_limit(cx, self.leads, peer),
            );
        }
    }

    /// Sends the commit zxid to learners that have not received it with a batch, or to all of them
    /// if `beat` is set.
    pub(crate) fn send_commits(&mut self, cx: &mut ZabContext, beat: bool) {
        let epoch = self.epoch;
        let round = self.round;
        let committed = cx.log.committed();
        let mut concerned = BTreeSet::new();
        for (peer, learner) in self
            .by_id
            .iter_mut()
            .filter(|(_, l)| !l.is_relayed() && (beat || l.sent_commit < committed))
        {
            learner.sent_commit = committed;
            concerned.insert(*peer);
        }
        if !concerned.is_empty() {
            cx.outbox.broadcast(
                &ZabMessage::Append {
                    epoch,
                    committed,
                    round,
                    batch: None,
                },
                |peer| concerned.contains(&peer),
            );
        }
    }

    pub(crate) fn on_batches_read(
        &mut self,
        cx: &mut ZabContext,
        token: u64,
        batches: Option<Vec<Batch>>,
    ) {
        let Some((&peer, learner)) = self
            .by_id
            .iter_mut()
            .find(|(_, learner)| learner.log_read == Some(token))
        else {
            return;
        };

        let limit = send_limit(cx, self.leads, peer);
        learner.log_read = None;
        let Some(batches) = batches.filter(|b| !b.is_empty()) else {
            return self.start_snapshot(cx, peer);
        };

        for batch in batches {
            assert_eq!(
                batch.header().prev_chain,
                learner.cursor.chain,
                "a log read continues at the learner's cursor"
            );
            // The log on disk also holds uncommitted batches, which an observer must not get (R2).
            if batch.position().zxid > limit {
                break;
            }
            let message = learner.send(self.epoch, cx.log.committed(), self.round, Arc::new(batch));
            cx.outbox.push(ZabEffect::Send { peer, message });
        }
        self.replicate_to(cx, peer);
    }

    /// Handles a learner's acknowledgement. Returns true if it covers batches; the caller then
    /// commits what it can, and replicates more.
    pub(crate) fn on_ack(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        upto: LogPosition,
        round: u64,
        full: bool,
    ) -> bool {
        let Some(learner) = self.by_id.get_mut(&peer) else {
            return false;
        };
        learner.received_ms = cx.now_ms;
        learner.round = learner.round.max(round);
        learner.full = full;
        if upto.zxid == Zxid::ZERO {
            self.replicate_to(cx, peer);
            return false;
        }

        // The chain hash must match too. Another history with this zxid is no copy of the batch,
        // and must not count towards its commit (B1).
        let known = cx.log.positions().has(upto);
        let appended = cx.log.appended().zxid;
        match learner.stage {
            LearnerStage::Snapshot(send) if send.pointer.position == upto => {
                learner.stage = LearnerStage::Live;
                learner.cursor = upto;
            }
            // This position is in the log that the snapshot replaces.
            LearnerStage::Snapshot(_) => return false,
            LearnerStage::Live
                if !known
                    && upto.zxid > cx.log.positions().base().zxid
                    && (self.leads || upto.zxid <= appended) =>
            {
                tracing::error!(peer, zxid = %upto.zxid, "peer acknowledged a zxid of a foreign history");
                self.remove(peer);
                cx.disconnect(peer, "acknowledgement of a batch that was not sent");
                return false;
            }
            LearnerStage::Live => {}
            LearnerStage::Relayed(_) if !known => return false,
            LearnerStage::Relayed(_) => learner.sent_commit = appended,
        }

        if upto.zxid > learner.acked {
            learner.progress_ms = cx.now_ms;
        }
        learner.acknowledge(upto.zxid);
        learner.pace.acknowledged(
            upto.zxid,
            cx.log.committed(),
            cx.now_ms,
            cx.timeouts.write_ms(cx.now_ms),
        );
        true
    }
}

fn read_next_chunk(cx: &mut ZabContext, peer: u16, send: &mut SnapshotSend) {
    if let Some(offset) = send.next_read() {
        cx.outbox.push(ZabEffect::ReadSnapshot {
            peer,
            pointer: send.pointer,
            offset,
        });
    }
}

/// Returns the last zxid that `peer` may receive. Only the leader sends uncommitted batches, and
/// only to voters.
fn send_limit(cx: &ZabContext, leads: bool, peer: u16) -> Zxid {
    let appended = cx.log.appended().zxid;
    let acknowledges = leads && cx.voters.is_voter(peer);
    if acknowledges || mutant!(ObserversGetUncommitted) {
        appended
    } else {
        cx.log.committed().min(appended)
    }
}

/// Statistics of one learner of this leader or relay.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LearnerStats {
    pub server: u16,
    /// Whether the server is a voter. A voter that lost its disk does not count towards quorums
    /// until it is readmitted.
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

impl Learner {
    fn new(
        vote: &EpochVote,
        stage: LearnerStage,
        cursor: LogPosition,
        committed: Zxid,
        now_ms: u64,
    ) -> Learner {
        Learner {
            counts: vote.member,
            disk_id: vote.disk_id,
            admission_proposed: false,
            attempt: vote.attempt,
            stage,
            cursor,
            acked: Zxid::ZERO,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            log_read: None,
            pace: CatchUpProgress::new(committed, now_ms),
            offered: None,
            round: 0,
            received_ms: now_ms,
            progress_ms: now_ms,
            sent_commit: Zxid::ZERO,
            full: false,
        }
    }

    pub(crate) fn is_relayed(&self) -> bool {
        matches!(self.stage, LearnerStage::Relayed(_))
    }

    /// Whether the learner has the first record of `epoch`, and receives batches rather than a
    /// snapshot.
    pub(crate) fn has_joined(&self, epoch: u32) -> bool {
        !matches!(self.stage, LearnerStage::Snapshot(_)) && self.acked >= Zxid::begin(epoch)
    }

    /// Whether the learner receives live batches directly from this server and counts towards
    /// quorums.
    pub(crate) fn is_live_member(&self) -> bool {
        self.counts && matches!(self.stage, LearnerStage::Live)
    }

    pub(crate) fn could_lead(&self) -> bool {
        self.is_live_member() && !self.full
    }

    /// Sends the batches up to `limit` that fit in the window, or starts reading them from the log.
    fn replicate(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        (epoch, round): (u32, u64),
        limit: Zxid,
    ) {
        if !matches!(self.stage, LearnerStage::Live) {
            return;
        }

        while self.cursor.zxid < limit
            && self.in_flight_bytes < cx.config.peer_window_bytes
            && self.log_read.is_none()
        {
            // The oldest batch in memory may be later than the one that the learner needs (A9).
            let continues = |batch: &&Arc<Batch>| {
                batch.header().prev_chain == self.cursor.chain || mutant!(SendsWithHole)
            };
            match cx.log.recent_after(self.cursor.zxid).filter(continues) {
                Some(batch) if batch.position().zxid > limit => return,
                Some(batch) => {
                    let message = self.send(epoch, cx.log.committed(), round, batch.clone());
                    cx.outbox.push(ZabEffect::Send { peer, message });
                }
                None => {
                    falconer_wire::mark!("learner served from the log on disk");
                    self.log_read = Some(cx.read_log_after(self.cursor));
                }
            }
        }
    }

    /// Records `batch` as sent and returns its message.
    fn send(
        &mut self,
        epoch: u32,
        committed: Zxid,
        round: u64,
        batch: Arc<Batch>,
    ) -> EncodedPeerMessage {
        self.cursor = batch.position();
        self.sent_commit = committed;
        let message = EncodedPeerMessage::append(epoch, committed, round, batch);
        self.in_flight
            .push_back((self.cursor.zxid, message.bytes()));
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
