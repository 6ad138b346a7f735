//! Disk space management for the log: slot allocation, segment reuse, snapshot scheduling and the background jobs for them.
//!
//! One job runs at a time; the event loop executes it and reports the result. A segment is reused only after the record that makes it
//! obsolete is on stable storage: a superblock, or the header of the segment that follows a truncation.

use super::disk::Errno;
use super::feed::LogReaderMap;
use super::recovery::RecoveredLog;
use super::retention::HistoryRetention;
use super::scan::LogSegment;
use super::segment::{SLOTS_MAX, SegmentHeader};
use super::snapshot::SnapshotPointer;
use super::superblock::{AckWatermark, EpochPromise, SEEN_MAX, Superblock};
use super::verify::LogGrowth;
use super::{DiskFailure, JournalEffect, LogJob};
use falconer_wire::batch::{BatchHeader, LogPosition};
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeSet, VecDeque};
use xxhash_rust::xxh3::xxh3_64;

/// Number of slots kept ready for rotation.
const READY_SLOTS: usize = 2;
/// Without a free slot the log waits, so the next segment is zero-filled in steps this many times as large, which need fewer fsyncs.
const URGENT_PREPARE_FACTOR: u64 = 32;
/// A snapshot is also due when the log, including frame padding, reaches this multiple of the payload threshold.
const PADDING_FACTOR: u64 = 8;
/// A log whose transactions average this size is replayed about as fast as a snapshot is loaded.
const LARGE_TXN_BYTES: u64 = 4 << 10;
/// Such a log may grow to this multiple of the last snapshot, as far as [`PADDING_FACTOR`] and the disk allow.
const LARGE_TXNS_LOG_FACTOR: u64 = 4;
/// A snapshot up to this size may be larger than the log that it makes obsolete.
const SMALL_SNAPSHOT_BYTES: u64 = 8 << 20;

/// Delay before repeating a write that the server cannot continue without.
pub(super) const REPEAT_MS: u64 = 50;

/// Tunable settings of the log. The segment size is not among them; it is fixed when the directory is formatted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// Minimum number of segment files. More are created on demand. Surplus segments retain older history.
    pub slots: u32,
    /// Maximum number of segment files when retaining batches for lagging peers. See `Journal::retain`.
    pub slots_for_peers: u32,
    /// Maximum number of segment files when retaining the log back to the previous snapshot, the fallback if the newest is unreadable.
    pub slots_for_fallback: u32,
    /// Bytes of a new segment zero-filled per job. A promise waits for at most one job.
    pub prepare_bytes: u64,
    /// Maximum size of a write that groups queued batches. The default takes a disk a few milliseconds.
    pub write_bytes_max: u64,
    /// Logged payload after which a snapshot is due. The size of the last snapshot applies instead if it is larger.
    pub snapshot_payload_bytes: u64,
    /// Number of transactions after which a snapshot is also due, if snapshots are small or smaller than the logged payload.
    pub snapshot_txns: u64,
    /// Number of complete snapshots to keep, at least 1.
    pub snapshots_retained: usize,
    /// Idle time after which a mark is written to record that the last batch is durable.
    pub mark_idle_ms: u64,
    /// Delay before retrying an operation that failed because the disk was full.
    pub retry_ms: u64,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            slots: 4,
            slots_for_peers: 8,
            slots_for_fallback: 0,
            prepare_bytes: 512 << 10,
            write_bytes_max: 1 << 20,
            snapshot_payload_bytes: 64 << 20,
            snapshot_txns: 1_000_000,
            snapshots_retained: 3,
            mark_idle_ms: 5,
            retry_ms: 2_000,
        }
    }
}

/// The changes that a completed superblock write has made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SuperblockChanges {
    pub promised: Option<EpochPromise>,
    pub installed: Option<SnapshotPointer>,
}

pub(super) struct LogSpace {
    config: LogConfig,
    seed: u128,
    /// The superblock on stable storage.
    superblock: Superblock,
    /// Segments of the log, oldest first. The last is the one being written.
    segments: VecDeque<LogSegment>,
    /// True if the last segment was truncated. It accepts no more frames, and the truncated ones stay in the file.
    sealed: bool,
    /// Slots of truncated segments. Recovery would still use them until the next segment header is durable, so they must not be reused.
    truncated: Vec<u32>,
    /// Sequence number for the next segment if `segments` is empty.
    sequence: u64,
    blank: BTreeSet<u32>,
    generation: u64,
    job: Option<LogJob>,
    /// When to repeat `job`, which was refused for lack of a resource.
    repeat_at_ms: Option<u64>,
    /// The last attempt of `job` was refused.
    is_job_refused: bool,
    /// Bytes zero-filled so far in the next slot's file, which the superblock does not count yet.
    prepared: u64,
    /// Superblock updates that were requested but are not yet durable.
    promise: Option<EpochPromise>,
    install: Option<SnapshotPointer>,
    seen: Option<[AckWatermark; SEEN_MAX]>,
    /// Lagging peers still need the batches after this zxid.
    retained: Option<Zxid>,
    history: HistoryRetention,
    /// A complete local snapshot that the superblock does not reference yet.
    unreferenced_snapshot: Option<SnapshotPointer>,
    snapshots: VecDeque<Zxid>,
    remove: VecDeque<Zxid>,
    since: LogGrowth,
    /// Log growth before the snapshot in progress, restored if that snapshot is cancelled.
    before_snapshot: Option<LogGrowth>,
    /// True if a snapshot is due immediately: recovery could not use the newest one, or the last attempt found the disk full.
    overdue: bool,
    segment_refused: bool,
    snapshot_refused: bool,
    retry_at_ms: u64,
}

impl LogSpace {
    pub(super) fn new(recovered: &RecoveredLog, config: LogConfig, seed: u128) -> LogSpace {
        assert!(config.snapshots_retained > 0, "at least one snapshot must be retained");
        LogSpace {
            config,
            seed,
            superblock: recovered.superblock,
            segments: recovered.segments.iter().cloned().collect(),
            sealed: false,
            truncated: Vec::new(),
            sequence: 1,
            blank: recovered.blank.iter().copied().collect(),
            generation: recovered.generation,
            job: None,
            repeat_at_ms: None,
            is_job_refused: false,
            prepared: 0,
            promise: None,
            install: None,
            seen: None,
            retained: None,
            history: HistoryRetention::default(),
            unreferenced_snapshot: None,
            snapshots: recovered.snapshots.iter().copied().collect(),
            remove: recovered.garbage.iter().copied().collect(),
            since: recovered.since,
            before_snapshot: None,
            overdue: recovered.fell_back.is_some(),
            segment_refused: false,
            snapshot_refused: false,
            retry_at_ms: 0,
        }
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        self.superblock.segment_bytes
    }

    pub(super) fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Returns the segment being written.
    pub(super) fn current(&self) -> Option<&SegmentHeader> {
        self.segments.back().filter(|_| !self.sealed).map(|segment| &segment.header)
    }

    /// Returns the segment before the newest one.
    pub(super) fn previous(&self) -> Option<&SegmentHeader> {
        self.segments.iter().nth_back(1).map(|segment| &segment.header)
    }

    /// Returns the position at which the oldest segment starts.
    pub(super) fn base(&self) -> Option<LogPosition> {
        self.segments.front().map(|segment| segment.header.base)
    }

    /// Returns the zxid of the superblock's snapshot.
    pub(super) fn floor(&self) -> Zxid {
        self.superblock.snapshot.map_or(Zxid::ZERO, |s| s.position.zxid)
    }

    /// Returns the zxid that recovery would start from if the newest snapshot were unreadable. Zero means the empty state.
    fn fallback(&self) -> Zxid {
        let before = self.snapshots.iter().rev().nth(1).copied();
        // A snapshot that replaced the log has no fallback.
        before.unwrap_or(if self.superblock.log_floor > 0 { self.floor() } else { Zxid::ZERO })
    }

    /// Returns the number of usable slots: the blank ones, plus up to `READY_SLOTS` segments that lie entirely before the snapshot.
    pub(super) fn available(&self) -> usize {
        self.slots_before(self.floor())
    }

    /// Counts the blank slots, plus up to `READY_SLOTS` segments that hold nothing after `zxid`.
    fn slots_before(&self, zxid: Zxid) -> usize {
        let superfluous = self.segments.iter().skip(1).take(READY_SLOTS).take_while(|next| next.header.base.zxid <= zxid);
        self.blank.len() + superfluous.count()
    }

    /// Allocates the next segment. It prefers a blank slot to the oldest obsolete segment, to retain as much history as possible.
    pub(super) fn take(&mut self, base: LogPosition) -> SegmentHeader {
        assert!(self.available() > 0, "the journal is not ready");
        let slot = self.blank.pop_first().unwrap_or_else(|| self.segments.pop_front().expect("available").header.slot);
        self.generation += 1;
        let mut salted = [0; 24];
        salted[..16].copy_from_slice(&self.seed.to_le_bytes());
        salted[16..].copy_from_slice(&self.generation.to_le_bytes());
        let last = self.segments.back().map(|last| last.header);
        let header = SegmentHeader {
            cluster: self.superblock.cluster,
            server: self.superblock.server,
            sequence: last.map_or(self.sequence, |last| last.sequence + 1),
            generation: self.generation,
            salt: xxh3_64(&salted),
            base,
            previous: last.map_or(0, |last| last.generation),
            slot,
        };
        self.segments.push_back(LogSegment::new(header));
        self.sealed = false;
        header
    }

    /// Records that the newest segment's header is durable, which frees the slots of truncated segments.
    pub(super) fn begun(&mut self) {
        self.blank.extend(self.truncated.drain(..));
    }

    /// Truncates the log so that it ends at `to`.
    pub(super) fn truncate(&mut self, to: LogPosition) {
        assert!(to.zxid >= self.floor(), "cannot truncate the log before the snapshot");
        assert!(
            self.unreferenced_snapshot.is_none_or(|pointer| pointer.position.zxid <= to.zxid),
            "cannot truncate the log before a completed snapshot"
        );
        while let Some(last) = self.segments.pop_back_if(|last| last.header.base.zxid >= to.zxid) {
            assert!(last.header.base.zxid > to.zxid || last.header.base == to, "the truncation point is not in this log");
            self.truncated.push(last.header.slot);
            self.sequence = last.header.sequence;
        }
        self.sealed = true;
    }

    /// Records that the frame at `offset` of the current segment follows the batch `after`.
    pub(super) fn note(&mut self, after: LogPosition, offset: u64) {
        self.segments.back_mut().expect("a segment is being written").note(after, offset);
    }

    pub(super) fn reader_map(&self, durable: LogPosition) -> LogReaderMap {
        LogReaderMap { segments: self.segments.iter().cloned().collect(), segment_bytes: self.segment_bytes(), durable }
    }

    /// See `Journal::retain`.
    pub(super) fn retain_for_peers(&mut self, after: Option<Zxid>) {
        self.retained = after;
    }

    /// See `Journal::retain_history`.
    pub(super) fn retain_history(&mut self, keep_ms: u64, bytes_max: u64) {
        self.history = HistoryRetention::new(keep_ms, (bytes_max / self.segment_bytes()).min(SLOTS_MAX.into()) as u32);
    }

    /// Returns the zxids from which the log can be applied, in order: 0 if it is complete, and those of the snapshots.
    pub(super) fn history_starts(&self) -> impl Iterator<Item = Zxid> {
        let base = self.base().map_or(self.floor(), |base| base.zxid);
        std::iter::once(Zxid::ZERO).chain(self.snapshots.iter().copied()).filter(move |zxid| *zxid >= base)
    }

    /// Counts an appended batch towards the next snapshot.
    pub(super) fn count(&mut self, batch: &BatchHeader, frame_bytes: u64) {
        self.since.add(batch, frame_bytes);
    }

    /// Returns whether a snapshot is due. None starts while removals are pending, because one might target the new file's name.
    pub(super) fn wants_snapshot(&self, now_ms: u64) -> bool {
        let refused = self.snapshot_refused && now_ms < self.retry_at_ms;
        let removing = !self.remove.is_empty() || matches!(self.job, Some(LogJob::RemoveSnapshot { .. }));
        if self.before_snapshot.is_some() || self.install.is_some() || refused || removing || self.since.txns == 0 {
            return false;
        }
        let last_bytes = self.superblock.snapshot.map_or(0, |s| s.bytes);
        let due_bytes = self.config.snapshot_payload_bytes.max(last_bytes);
        let has_large_txns = self.since.payload_bytes / self.since.txns >= LARGE_TXN_BYTES;
        // The log reaches back to the second newest snapshot.
        let capacity_bytes = u64::from(self.config.slots_for_fallback) * self.segment_bytes() / 2;
        let extended_bytes = (LARGE_TXNS_LOG_FACTOR * last_bytes).min(self.config.snapshot_payload_bytes.saturating_mul(PADDING_FACTOR));
        let small = last_bytes <= self.config.snapshot_payload_bytes.min(SMALL_SNAPSHOT_BYTES.max(self.since.payload_bytes));
        self.overdue
            || self.since.payload_bytes >= if has_large_txns { due_bytes.max(extended_bytes.min(capacity_bytes)) } else { due_bytes }
            || self.since.frame_bytes / PADDING_FACTOR >= due_bytes
            || (small && self.since.txns >= self.config.snapshot_txns)
            || (self.segment_refused && self.available() == 0)
    }

    pub(super) fn snapshot_started(&mut self) {
        assert!(self.before_snapshot.is_none(), "a snapshot is already in progress");
        self.before_snapshot = Some(std::mem::take(&mut self.since));
    }

    /// Records that the local snapshot is complete, synced and verified.
    pub(super) fn snapshot_written(&mut self, pointer: SnapshotPointer) {
        assert!(self.before_snapshot.is_some() && self.unreferenced_snapshot.is_none(), "no snapshot is being written");
        self.snapshot_refused = false;
        match self.install {
            None if pointer.position.zxid > self.floor() => self.unreferenced_snapshot = Some(pointer),
            _ => self.discard_superseded(pointer),
        }
    }

    /// Discards a local snapshot that a peer's snapshot has superseded.
    fn discard_superseded(&mut self, pointer: SnapshotPointer) {
        self.before_snapshot = None;
        let names = [self.install, self.superblock.snapshot].map(|named| named.map(|p| p.position.zxid));
        if !names.contains(&Some(pointer.position.zxid)) {
            self.remove.push_back(pointer.position.zxid);
        }
    }

    /// See `Journal::receivable`.
    pub(super) fn receivable(&self, pointer: &SnapshotPointer) -> bool {
        let zxid = pointer.position.zxid;
        let named_like_ours = self.unreferenced_snapshot.is_some_and(|own| own.position.zxid == zxid);
        zxid > self.floor() && !named_like_ours && !self.remove.contains(&zxid) && self.job != Some(LogJob::RemoveSnapshot { zxid })
    }

    /// See `Journal::install`.
    pub(super) fn install(&mut self, pointer: SnapshotPointer) {
        assert!(self.install.is_none(), "a snapshot is already being installed");
        assert!(pointer.position.zxid >= self.floor(), "cannot install a snapshot older than the current one");
        self.install = Some(pointer);
    }

    /// See `Journal::promise`. Returns true if the promise is already durable.
    pub(super) fn promise(&mut self, promise: EpochPromise, log_is_empty: bool) -> bool {
        let last = self.promise.unwrap_or(self.superblock.promise());
        assert!(promise.epoch >= last.epoch, "the promised epoch must not decrease");
        assert!(promise.cluster == last.cluster || log_is_empty, "cannot change the cluster id of a non-empty log");
        if self.promise.is_none() && !matches!(self.job, Some(LogJob::WriteSuperblock(_))) && promise == last {
            return true;
        }
        self.promise = Some(promise);
        false
    }

    /// See `Journal::remember`.
    pub(super) fn remember(&mut self, disks: &[AckWatermark]) {
        let seen = self.seen.insert(Default::default());
        seen.iter_mut().zip(disks).for_each(|(seen, disk)| *seen = *disk);
    }

    /// Returns whether the watermarks are durable and no superblock write is in flight.
    pub(super) fn is_written_down(&self) -> bool {
        self.seen.is_none() && !matches!(self.job, Some(LogJob::WriteSuperblock(_)))
    }

    /// Returns whether the log is about to be replaced, which blocks appends.
    pub(super) fn switching(&self) -> bool {
        self.install.is_some() || self.promise.is_some_and(|promise| promise.cluster != self.superblock.cluster)
    }

    /// Returns whether no snapshot exists or is in progress.
    pub(super) fn without_snapshot(&self) -> bool {
        self.superblock.snapshot.is_none()
            && self.unreferenced_snapshot.is_none()
            && self.install.is_none()
            && self.before_snapshot.is_none()
    }

    /// Cancels the snapshot in progress. The log growth before it counts towards the next one again.
    pub(super) fn snapshot_cancelled(&mut self) {
        let before = self.before_snapshot.take().expect("a snapshot is in progress");
        self.since.payload_bytes += before.payload_bytes;
        self.since.frame_bytes += before.frame_bytes;
        self.since.txns += before.txns;
    }

    /// Handles a snapshot that failed because the disk is full: removes all but the newest snapshot and schedules a retry.
    pub(super) fn snapshot_refused(&mut self, now_ms: u64) {
        self.snapshot_cancelled();
        self.overdue = true;
        self.snapshot_refused = true;
        self.retry_at_ms = now_ms + self.config.retry_ms;
        self.retain(1);
    }

    pub(super) fn low(&self) -> bool {
        self.snapshot_refused || (self.segment_refused && self.available() < READY_SLOTS)
    }

    /// Returns the time of the next retry after a full disk.
    pub(super) fn retry_at_ms(&self, now_ms: u64) -> Option<u64> {
        let waits = (self.segment_refused || self.snapshot_refused) && self.retry_at_ms > now_ms;
        waits.then_some(self.retry_at_ms)
    }

    /// Returns when the refused job is repeated.
    pub(super) fn repeat_at_ms(&self) -> Option<u64> {
        self.repeat_at_ms
    }

    /// Starts the next job if one is due and none is running.
    pub(super) fn pump(&mut self, durable_zxid: Zxid, now_ms: u64, out: &mut Vec<JournalEffect>) {
        if self.job.is_none() {
            self.job = self.next_job(durable_zxid, now_ms);
        } else if self.repeat_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_none() {
            return;
        }
        out.extend(self.job.clone().map(JournalEffect::Background));
    }

    fn next_job(&mut self, durable_zxid: Zxid, now_ms: u64) -> Option<LogJob> {
        let arrived = self.unreferenced_snapshot.filter(|pointer| pointer.position.zxid <= durable_zxid && self.install.is_none());
        let prepared = self.prepared == self.segment_bytes();
        if prepared || arrived.is_some() || self.install.is_some() || self.promise.is_some() || self.seen.is_some() {
            let slots = self.superblock.slots + u32::from(prepared);
            let snapshot = self.install.or(arrived).or(self.superblock.snapshot);
            let next = self.superblock.successor().promising(self.promise.unwrap_or(self.superblock.promise()));
            let mut log_floor = self.superblock.log_floor;
            if self.switching() {
                // The new floor is above every existing segment and every earlier floor.
                self.generation += 1;
                log_floor = if falconer_wire::mutant!(SnapshotKeepsOldLog) { log_floor } else { self.generation };
            }
            let seen = self.seen.take().unwrap_or(self.superblock.seen);
            return Some(LogJob::WriteSuperblock(Box::new(Superblock { slots, snapshot, log_floor, seen, ..next })));
        }
        if let Some(zxid) = self.remove.pop_front() {
            return Some(LogJob::RemoveSnapshot { zxid });
        }
        let slot = self.superblock.slots;
        // Truncated slots become free only once a new segment starts, which itself needs one free slot.
        let few_before = |zxid| self.slots_before(zxid) == 0 || self.slots_before(zxid) + self.truncated.len() < READY_SLOTS;
        let kept = self.retained.map_or(self.floor(), |after| after.min(self.floor()));
        let for_peers = slot < self.config.slots_for_peers && few_before(kept);
        let for_fallback = slot < self.config.slots_for_fallback && few_before(self.fallback());
        let for_history =
            slot < self.history.slots_max() && self.history.retained_from(self.history_starts(), now_ms).is_some_and(few_before);
        let few = slot < self.config.slots || few_before(self.floor()) || for_peers || for_fallback || for_history || self.prepared > 0;
        let may = slot < SLOTS_MAX && !(self.segment_refused && now_ms < self.retry_at_ms);
        (few && may).then(|| {
            let (bytes, from) = (self.segment_bytes(), self.prepared);
            let step = self.config.prepare_bytes.saturating_mul(if self.available() == 0 { URGENT_PREPARE_FACTOR } else { 1 });
            LogJob::PrepareSegment { slot, bytes, from, to: bytes.min(from.saturating_add(step)) }
        })
    }

    /// Handles the result of the running job. An error is fatal.
    pub(super) fn job_done(&mut self, result: Result<(), Errno>, now_ms: u64) -> Result<SuperblockChanges, DiskFailure> {
        let job = self.job.take().expect("a job is running");
        let was_refused = std::mem::take(&mut self.is_job_refused);
        match (&job, result) {
            (LogJob::PrepareSegment { to, .. }, Ok(())) => {
                self.segment_refused = false;
                self.prepared = *to;
            }
            (LogJob::PrepareSegment { .. }, Err(errno)) if !errno.is_failure() => {
                self.segment_refused = true;
                self.prepared = 0;
                self.retry_at_ms = now_ms + self.config.retry_ms;
            }
            (LogJob::WriteSuperblock(written), Ok(())) => return Ok(self.on_superblock_written(**written, now_ms)),
            (LogJob::RemoveSnapshot { .. }, Ok(())) => {}
            (_, Err(errno)) if !errno.is_failure() => {
                if !was_refused {
                    tracing::warn!(path = job.file_name(), error = %errno, "cannot update a data file; retrying");
                }
                (self.job, self.repeat_at_ms, self.is_job_refused) = (Some(job), Some(now_ms + REPEAT_MS), true);
            }
            (_, Err(errno)) => return Err(DiskFailure { file: job.file_name(), offset: 0, errno }),
        }
        Ok(SuperblockChanges::default())
    }

    fn on_superblock_written(&mut self, written: Superblock, now_ms: u64) -> SuperblockChanges {
        assert_eq!(written.sequence, self.superblock.sequence + 1);
        let before = std::mem::replace(&mut self.superblock, written);
        if written.slots > before.slots {
            self.blank.insert(before.slots);
            self.prepared = 0;
        }
        if written.log_floor > before.log_floor {
            self.discard_log();
        }
        let installed = self.install.take_if(|pointer| written.log_floor > before.log_floor && written.snapshot == Some(*pointer));
        if let Some(pointer) = installed {
            self.since = LogGrowth::default();
            if let Some(own) = self.unreferenced_snapshot.take() {
                self.discard_superseded(own);
            }
            self.on_snapshot_referenced(pointer, 1, now_ms);
        } else if let Some(pointer) = written.snapshot.filter(|new| Some(*new) != before.snapshot) {
            assert_eq!(self.unreferenced_snapshot.take(), Some(pointer));
            self.before_snapshot = None;
            self.on_snapshot_referenced(pointer, self.config.snapshots_retained, now_ms);
        }
        let requested = self.promise.take_if(|promise| *promise == written.promise());
        let promised = requested.or(Some(written.promise()).filter(|promise| *promise != before.promise()));
        SuperblockChanges { promised, installed }
    }

    /// Records that the superblock references a new snapshot, and keeps only the newest `count` and those of the retained history.
    fn on_snapshot_referenced(&mut self, pointer: SnapshotPointer, count: usize, now_ms: u64) {
        self.overdue = false;
        self.snapshots.retain(|zxid| *zxid != pointer.position.zxid);
        self.snapshots.push_back(pointer.position.zxid);
        self.history.on_snapshot(&self.snapshots, now_ms);
        let retained_from = self.history.retained_from(self.history_starts(), now_ms);
        let for_history = retained_from.map_or(0, |from| self.snapshots.iter().filter(|zxid| **zxid >= from).count());
        self.retain(count.max(for_history.min(self.history.snapshots_max())));
    }

    /// Frees all segments after the log floor has risen above them.
    fn discard_log(&mut self) {
        self.blank.extend(self.segments.drain(..).map(|segment| segment.header.slot));
        self.begun();
        self.sealed = false;
        self.sequence = 1;
    }

    fn retain(&mut self, count: usize) {
        while self.snapshots.len() > count {
            self.remove.extend(self.snapshots.pop_front());
        }
    }
}
