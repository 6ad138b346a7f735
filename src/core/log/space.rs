//! Disk space management for the log: slot allocation, segment reuse, snapshot retention and the
//! background jobs for them.
//!
//! One job runs at a time; the event loop executes it and reports the result. A segment is reused
//! only after the record that makes it obsolete is on stable storage: a superblock, or the header
//! of the segment that follows a truncation.

use super::disk::Errno;
use super::error::DiskFailure;
use super::feed::LogReaderMap;
use super::job::{DeferrableWrites, LogJob};
use super::missing::MissingFiles;
use super::recovery::RecoveredLog;
use super::release;
use super::retention::HistoryRetention;
use super::room::DiskRoom;
use super::scan::LogSegment;
use super::schedule::{SnapshotFacts, SnapshotSchedule};
use super::segment::{SLOTS_MAX, SegmentHeader};
use super::snapshot::SnapshotPointer;
use super::superblock::{AckWatermark, EpochPromise, SEEN_MAX, Superblock};
use super::verify::LogGrowth;
use falconer_wire::batch::{BatchHeader, LogPosition};
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeSet, VecDeque};
use xxhash_rust::xxh3::xxh3_64;

pub use super::config::LogConfig;

/// Number of slots kept ready for rotation.
const READY_SLOTS: usize = 2;
/// Without a free slot the log waits, so the next segment is zero-filled in steps this many times
/// as large, which need fewer fsyncs.
const URGENT_PREPARE_FACTOR: u64 = 32;
/// Even beyond `LogConfig::slots_for_peers`, lagging peers may retain this multiple of the
/// snapshot's size: the log that grows while a learner fetches and loads it.
const PEER_LOG_FACTOR: u64 = 2;

/// Delay before repeating a write that the server cannot continue without.
pub(super) const REPEAT_MS: u64 = 50;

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
    /// True if the last segment was truncated. It accepts no more frames, and the truncated ones
    /// stay in the file.
    sealed: bool,
    /// Slots of truncated segments. Recovery would still use them until the next segment header is
    /// durable, so they must not be reused.
    truncated: Vec<u32>,
    /// Sequence number for the next segment if `segments` is empty.
    sequence: u64,
    blank: BTreeSet<u32>,
    /// Slots without disk space, which must be refilled before they are used.
    released: BTreeSet<u32>,
    /// One of those, and the offset up to which it is refilled.
    refilling: Option<(u32, u64)>,
    /// Slots whose files another program has deleted. Each stays in its place until it is recreated.
    missing: BTreeSet<u32>,
    is_superblock_missing: bool,
    room: DiskRoom,
    /// The expected size of the next snapshot.
    tree_bytes: u64,
    /// The part of a peer's snapshot that has yet to be stored.
    incoming_bytes: u64,
    /// See `Journal::set_reserve_in_use`.
    is_reserve_in_use: bool,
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
    /// A learner is fetching the snapshot with this zxid.
    sent: Option<Zxid>,
    history: HistoryRetention,
    /// A complete local snapshot that the superblock does not reference yet.
    unreferenced_snapshot: Option<SnapshotPointer>,
    snapshots: VecDeque<Zxid>,
    remove: VecDeque<Zxid>,
    pub schedule: SnapshotSchedule,
    /// True if a snapshot is due immediately: recovery could not use the newest one, a needed
    /// file is missing, or the last attempt found the disk full.
    overdue: bool,
    segment_refused: bool,
    snapshot_refused: bool,
    retry_at_ms: u64,
}

impl LogSpace {
    pub(super) fn new(recovered: &RecoveredLog, config: LogConfig, seed: u128) -> LogSpace {
        assert!(
            config.snapshots_retained > 0,
            "at least one snapshot must be retained"
        );
        LogSpace {
            config,
            seed,
            superblock: recovered.superblock,
            segments: recovered.segments.iter().cloned().collect(),
            sealed: false,
            truncated: Vec::new(),
            sequence: 1,
            blank: recovered
                .blank
                .iter()
                .copied()
                .filter(|slot| !recovered.released.contains(slot))
                .collect(),
            released: recovered.released.iter().copied().collect(),
            refilling: None,
            missing: BTreeSet::new(),
            is_superblock_missing: false,
            room: DiskRoom::default(),
            tree_bytes: 0,
            incoming_bytes: 0,
            is_reserve_in_use: false,
            generation: recovered.generation,
            job: None,
            repeat_at_ms: None,
            is_job_refused: false,
            prepared: 0,
            promise: None,
            install: None,
            seen: None,
            retained: None,
            sent: None,
            history: HistoryRetention::default(),
            unreferenced_snapshot: None,
            snapshots: recovered.snapshots.iter().copied().collect(),
            remove: recovered.garbage.iter().copied().collect(),
            schedule: SnapshotSchedule::new(config, recovered.since, seed),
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
        self.segments
            .back()
            .filter(|_| !self.sealed)
            .map(|segment| &segment.header)
    }

    /// Returns the segment before the newest one.
    pub(super) fn previous(&self) -> Option<&SegmentHeader> {
        self.segments
            .iter()
            .nth_back(1)
            .map(|segment| &segment.header)
    }

    /// Returns the position at which the oldest segment starts.
    pub(super) fn base(&self) -> Option<LogPosition> {
        self.segments.front().map(|segment| segment.header.base)
    }

    /// Returns the zxid of the superblock's snapshot.
    pub(super) fn floor(&self) -> Zxid {
        self.superblock.snapshot_zxid()
    }

    /// Returns the zxid that recovery would start from if the newest snapshot were unreadable. Zero
    /// means the empty state.
    fn fallback(&self) -> Zxid {
        let before = self.snapshots.iter().rev().nth(1).copied();
        // A snapshot that replaced the log has no fallback.
        before.unwrap_or(if self.superblock.log_floor > 0 {
            self.floor()
        } else {
            Zxid::ZERO
        })
    }

    /// Returns the number of usable slots: the blank ones, plus up to `READY_SLOTS` segments that
    /// lie entirely before the snapshot.
    pub(super) fn available(&self) -> usize {
        self.slots_before(self.floor())
    }

    /// Counts the blank slots, plus up to `READY_SLOTS` segments that hold nothing after `zxid`.
    fn slots_before(&self, zxid: Zxid) -> usize {
        let superfluous = self
            .segments
            .iter()
            .skip(1)
            .take(READY_SLOTS)
            .take_while(|next| next.header.base.zxid <= zxid);
        self.blank.len() + superfluous.count()
    }

    /// Allocates the next segment. It prefers a blank slot to the oldest obsolete segment, to
    /// retain as much history as possible.
    pub(super) fn take(&mut self, base: LogPosition) -> SegmentHeader {
        assert!(self.available() > 0, "the journal is not ready");
        let slot = self
            .blank
            .pop_first()
            .unwrap_or_else(|| self.segments.pop_front().expect("available").header.slot);
        // The host creates a missing file when it writes the header.
        self.missing.remove(&slot);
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

    /// Records that the newest segment's header is durable, which frees the slots of truncated
    /// segments.
    pub(super) fn begun(&mut self) {
        self.blank.extend(self.truncated.drain(..));
    }

    /// Truncates the log so that it ends at `to`.
    pub(super) fn truncate(&mut self, to: LogPosition) {
        assert!(
            to.zxid >= self.floor(),
            "cannot truncate the log before the snapshot"
        );
        assert!(
            self.unreferenced_snapshot
                .is_none_or(|pointer| pointer.position.zxid <= to.zxid),
            "cannot truncate the log before a completed snapshot"
        );
        while let Some(last) = self
            .segments
            .pop_back_if(|last| last.header.base.zxid >= to.zxid)
        {
            assert!(
                last.header.base.zxid > to.zxid || last.header.base == to,
                "the truncation point is not in this log"
            );
            self.truncated.push(last.header.slot);
            self.sequence = last.header.sequence;
        }
        self.sealed = true;
    }

    /// Records that the frame at `offset` of the current segment follows the batch `after`.
    pub(super) fn note(&mut self, after: LogPosition, offset: u64) {
        self.segments
            .back_mut()
            .expect("a segment is being written")
            .note(after, offset);
    }

    pub(super) fn reader_map(&self, durable: LogPosition) -> LogReaderMap {
        LogReaderMap {
            segments: self.segments.iter().cloned().collect(),
            segment_bytes: self.segment_bytes(),
            durable,
        }
    }

    /// See `Journal::on_missing_files`.
    pub(super) fn on_missing_files(&mut self, files: &MissingFiles) {
        self.missing.extend(&files.slots);
        self.is_superblock_missing |= !files.superblocks.is_empty();

        let mut needed = self.segments.iter().skip(self.obsolete_segments());
        let lacks_segment = needed.any(|segment| self.missing.contains(&segment.header.slot));
        self.overdue |= lacks_segment || files.snapshot == Some(self.floor());
    }

    /// Returns whether the file of the newest segment is missing.
    pub(super) fn is_newest_missing(&self) -> bool {
        self.segments
            .back()
            .is_some_and(|last| self.missing.contains(&last.header.slot))
    }

    /// See `Journal::retain`.
    pub(super) fn retain_for_peers(&mut self, after: Option<Zxid>) {
        self.retained = after;
    }

    /// See `Journal::retain_snapshot`.
    pub(super) fn retain_snapshot(&mut self, zxid: Option<Zxid>) {
        self.sent = zxid;
    }

    pub(super) fn set_room(&mut self, room: DiskRoom) {
        self.room = room;
    }

    pub(super) fn set_tree_bytes(&mut self, bytes: u64) {
        self.tree_bytes = bytes;
    }

    pub(super) fn set_reserve_in_use(&mut self, is_in_use: bool) {
        self.is_reserve_in_use = is_in_use;
    }

    fn last_snapshot_bytes(&self) -> u64 {
        self.superblock
            .snapshot
            .map_or(0, |snapshot| snapshot.bytes)
    }

    fn next_snapshot_bytes(&self) -> u64 {
        self.tree_bytes
            .max(self.last_snapshot_bytes())
            .max(self.incoming_bytes)
    }

    /// See `Journal::expect_snapshot`.
    pub(super) fn expect_snapshot(&mut self, bytes: u64) -> bool {
        self.incoming_bytes = bytes;
        self.room.fits(0, bytes)
    }

    /// Returns whether files are being removed or released.
    pub(super) fn is_freeing(&self) -> bool {
        let is_release = matches!(
            self.job,
            Some(LogJob::PrepareSegment {
                bytes: 0,
                to: 0,
                ..
            })
        );
        is_release || self.is_removing()
    }

    fn is_removing(&self) -> bool {
        !self.remove.is_empty() || matches!(self.job, Some(LogJob::RemoveSnapshot { .. }))
    }

    /// See `Journal::remove_old_snapshots`.
    pub(super) fn remove_old_snapshots(&mut self) {
        // A snapshot is overdue if the current one is corrupt, and an older one then holds the
        // state.
        if !self.overdue {
            self.retain(1);
        }
    }

    /// Returns whether another segment leaves room for the retained snapshots and the one being
    /// written.
    fn may_grow(&self) -> bool {
        let missing = self
            .config
            .snapshots_retained
            .saturating_sub(self.snapshots.len()) as u64
            + 1;
        !self.snapshot_refused
            && self.room.fits(
                self.segment_bytes(),
                missing.saturating_mul(self.next_snapshot_bytes()),
            )
    }

    /// Returns whether the log takes space that the next snapshot needs.
    fn starves_snapshots(&self) -> bool {
        let is_short = self.snapshot_refused
            || (!self.schedule.is_running() && !self.room.fits(0, self.next_snapshot_bytes()));
        is_short && self.room.holds_snapshots
    }

    /// Returns the number of slots that have their disk space.
    fn allocated_slots(&self) -> u32 {
        self.superblock.slots - self.released.len() as u32
    }

    /// Returns the number of segments that lie entirely before the snapshot.
    fn obsolete_segments(&self) -> usize {
        self.segments
            .partition_point(|segment| segment.header.base.zxid <= self.floor())
            .saturating_sub(1)
    }

    /// See `Journal::retain_history`.
    pub(super) fn retain_history(&mut self, keep_ms: u64, bytes_max: u64) {
        self.history = HistoryRetention::new(
            keep_ms,
            (bytes_max / self.segment_bytes()).min(SLOTS_MAX.into()) as u32,
        );
    }

    /// Returns the zxids from which the log can be applied, in order: 0 if it is complete, and
    /// those of the snapshots.
    pub(super) fn history_starts(&self) -> impl Iterator<Item = Zxid> {
        let base = self.base().map_or(self.floor(), |base| base.zxid);
        std::iter::once(Zxid::ZERO)
            .chain(self.snapshots.iter().copied())
            .filter(move |zxid| *zxid >= base)
    }

    /// Counts an appended batch towards the next snapshot.
    pub(super) fn count(&mut self, batch: &BatchHeader, frame_bytes: u64) {
        self.schedule.growth_mut().add(batch, frame_bytes);
        // A log that continues is not about to be replaced.
        self.incoming_bytes = 0;
    }

    /// Returns whether a snapshot is due. None starts while removals are pending, because one might
    /// target the new file's name.
    pub(super) fn wants_snapshot(&self, now_ms: u64) -> bool {
        let refused = self.snapshot_refused && now_ms < self.retry_at_ms;
        if !self.schedule.may_start() || self.install.is_some() || refused || self.is_removing() {
            return false;
        }
        self.overdue
            || self.schedule.is_due(self.snapshot_facts(), now_ms)
            || (self.segment_refused && self.available() == 0)
    }

    fn snapshot_facts(&self) -> SnapshotFacts {
        SnapshotFacts {
            last_bytes: self.last_snapshot_bytes(),
            segment_bytes: self.segment_bytes(),
            may_grow: self.may_grow(),
        }
    }

    pub(super) fn deferrable_writes(&self, now_ms: u64) -> DeferrableWrites {
        // Only a finished snapshot frees segments, and bounds the time of a restart.
        let snapshot = self.schedule.is_running()
            && !self.overdue
            && !self.low()
            && self.may_grow()
            && !self.schedule.is_due(self.snapshot_facts(), now_ms);
        // Without a spare slot the log waits for the job, and a promise always does.
        let segment = self.available() > 0 && self.promise.is_none();
        DeferrableWrites { snapshot, segment }
    }

    /// Records that the local snapshot is complete, synced and verified.
    pub(super) fn snapshot_written(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        assert!(
            self.schedule.is_running() && self.unreferenced_snapshot.is_none(),
            "no snapshot is being written"
        );
        self.snapshot_refused = false;
        match self.install {
            None if pointer.position.zxid > self.floor() => {
                self.unreferenced_snapshot = Some(pointer)
            }
            _ => self.discard_superseded(pointer, now_ms),
        }
    }

    /// Discards a local snapshot that a peer's snapshot has superseded.
    fn discard_superseded(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        self.schedule.on_finished(now_ms);
        let names =
            [self.install, self.superblock.snapshot].map(|named| named.map(|p| p.position.zxid));
        if !names.contains(&Some(pointer.position.zxid)) {
            self.remove.push_back(pointer.position.zxid);
        }
    }

    /// See `Journal::receivable`.
    pub(super) fn receivable(&self, pointer: &SnapshotPointer) -> bool {
        let zxid = pointer.position.zxid;
        let named_like_ours = self
            .unreferenced_snapshot
            .is_some_and(|own| own.position.zxid == zxid);
        zxid > self.floor()
            && !named_like_ours
            && !self.remove.contains(&zxid)
            && self.job != Some(LogJob::RemoveSnapshot { zxid })
    }

    /// See `Journal::install`.
    pub(super) fn install(&mut self, pointer: SnapshotPointer) {
        assert!(
            self.install.is_none(),
            "a snapshot is already being installed"
        );
        assert!(
            pointer.position.zxid >= self.floor(),
            "cannot install a snapshot older than the current one"
        );
        self.install = Some(pointer);
    }

    /// See `Journal::promise`. Returns true if the promise is already durable.
    pub(super) fn promise(&mut self, promise: EpochPromise, log_is_empty: bool) -> bool {
        let last = self.promise.unwrap_or(self.superblock.promise());
        assert!(
            promise.epoch >= last.epoch,
            "the promised epoch must not decrease"
        );
        assert!(
            promise.cluster == last.cluster || log_is_empty,
            "cannot change the cluster id of a non-empty log"
        );
        if self.promise.is_none()
            && !matches!(self.job, Some(LogJob::WriteSuperblock(_)))
            && promise == last
        {
            return true;
        }
        self.promise = Some(promise);
        false
    }

    /// See `Journal::remember`.
    pub(super) fn remember(&mut self, disks: &[AckWatermark]) {
        let seen = self.seen.insert(Default::default());
        for (seen, disk) in seen.iter_mut().zip(disks) {
            *seen = *disk;
        }
    }

    /// Returns whether the watermarks are durable and no superblock write is in flight.
    pub(super) fn is_written_down(&self) -> bool {
        self.seen.is_none() && !matches!(self.job, Some(LogJob::WriteSuperblock(_)))
    }

    /// Returns whether the log is about to be replaced, which blocks appends.
    pub(super) fn switching(&self) -> bool {
        self.install.is_some()
            || self
                .promise
                .is_some_and(|promise| promise.cluster != self.superblock.cluster)
    }

    /// Returns whether no snapshot exists or is in progress.
    pub(super) fn without_snapshot(&self) -> bool {
        self.superblock.snapshot.is_none()
            && self.unreferenced_snapshot.is_none()
            && self.install.is_none()
            && !self.schedule.is_running()
    }

    /// Handles a snapshot that failed because the disk is full: removes all but the newest snapshot
    /// and schedules a retry.
    pub(super) fn snapshot_refused(&mut self, now_ms: u64) {
        self.schedule.on_cancelled();
        self.sent = None;
        self.overdue = true;
        self.snapshot_refused = true;
        self.retry_at_ms = now_ms + self.config.retry_ms;
        self.retain(1);
    }

    pub(super) fn low(&self) -> bool {
        self.snapshot_refused
            || (self.segment_refused && self.available() < READY_SLOTS)
            || self.is_reserve_in_use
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

    /// Returns the job to run, if one is due and none is running.
    pub(super) fn start_due_job(&mut self, durable_zxid: Zxid, now_ms: u64) -> Option<LogJob> {
        if self.job.is_none() {
            self.job = self.next_job(durable_zxid, now_ms);
        } else if self
            .repeat_at_ms
            .take_if(|at_ms| *at_ms <= now_ms)
            .is_none()
        {
            return None;
        }
        self.job.clone()
    }

    fn next_job(&mut self, durable_zxid: Zxid, now_ms: u64) -> Option<LogJob> {
        // After a crash, a snapshot that is ahead of the durable log would look like a lost log.
        let arrived = self
            .unreferenced_snapshot
            .filter(|pointer| pointer.position.zxid <= durable_zxid && self.install.is_none());
        let prepared = self.prepared == self.segment_bytes();
        if prepared
            || arrived.is_some()
            || self.install.is_some()
            || self.promise.is_some()
            || self.seen.is_some()
            || self.is_superblock_missing
        {
            self.is_superblock_missing = false;
            let slots = self.superblock.slots + u32::from(prepared);
            let snapshot = self.install.or(arrived).or(self.superblock.snapshot);
            let next = self
                .superblock
                .successor()
                .promising(self.promise.unwrap_or(self.superblock.promise()));

            let mut log_floor = self.superblock.log_floor;
            if self.switching() {
                // The new floor is above every existing segment and every earlier floor.
                self.generation += 1;
                log_floor = if falconer_wire::mutant!(SnapshotKeepsOldLog) {
                    log_floor
                } else {
                    self.generation
                };
            }

            let seen = self.seen.take().unwrap_or(self.superblock.seen);
            return Some(LogJob::WriteSuperblock(Box::new(Superblock {
                slots,
                snapshot,
                log_floor,
                seen,
                ..next
            })));
        }

        if let Some(zxid) = self.remove.pop_front() {
            return Some(LogJob::RemoveSnapshot { zxid });
        }
        // Missing slots are refilled one at a time, because the log can use the others meanwhile.
        self.release_slot()
            .or_else(|| self.remove_oldest_snapshot())
            .or_else(|| self.recreate_released_slot())
            .or_else(|| self.wants_slot(now_ms).then(|| self.prepare_slot())?)
            .or_else(|| self.release_missing_slot())
    }

    fn recreate_released_slot(&mut self) -> Option<LogJob> {
        let slot = *self.missing.intersection(&self.released).next()?;
        self.missing.remove(&slot);
        self.refilling.take_if(|(refilled, _)| *refilled == slot);
        Some(LogJob::recreate(slot, self.segment_bytes()))
    }

    /// Gives up a slot whose file is missing, once the log does not need it.
    fn release_missing_slot(&mut self) -> Option<LogJob> {
        if self.missing.is_empty() {
            return None;
        }

        // The segments before a gap are of no use either.
        let mut obsolete = self.segments.range(..self.obsolete_segments());
        if let Some(gap) = obsolete.rposition(|segment| self.missing.contains(&segment.header.slot))
        {
            self.blank.extend(
                self.segments
                    .drain(..=gap)
                    .map(|segment| segment.header.slot),
            );
        }

        let slot = *self.missing.intersection(&self.blank).next()?;
        self.blank.remove(&slot);
        self.released.insert(slot);
        self.recreate_released_slot()
    }

    /// Gives up an old snapshot before a needed segment or the next snapshot fails for lack of its
    /// space.
    fn remove_oldest_snapshot(&mut self) -> Option<LogJob> {
        let is_short = if self.available() < READY_SLOTS {
            self.room.holds_snapshots
                && !self.room.fits(
                    self.segment_bytes() - self.prepared,
                    self.next_snapshot_bytes(),
                )
        } else {
            self.starves_snapshots()
        };
        // A snapshot is overdue if the current one is corrupt, and an older one then holds the
        // state.
        let has_spare = self.snapshots.len() > 1 && !self.overdue;
        self.snapshots
            .pop_front_if(|_| is_short && has_spare)
            .map(|zxid| LogJob::RemoveSnapshot { zxid })
    }

    /// Gives up a blank slot or the oldest segment if a snapshot needs the space, and the log can
    /// do without.
    fn release_slot(&mut self) -> Option<LogJob> {
        let has_surplus = self.allocated_slots() > self.config.slots
            && self.blank.len() + self.obsolete_segments() > READY_SLOTS;
        if !has_surplus || !self.starves_snapshots() {
            return None;
        }
        falconer_wire::mark!("log segment released for a snapshot");
        let slot = self
            .blank
            .pop_last()
            .or_else(|| self.segments.pop_front().map(|segment| segment.header.slot))?;
        self.released.insert(slot);
        Some(LogJob::release(slot))
    }

    /// Returns whether the log needs another slot, or should have one to keep history.
    fn wants_slot(&self, now_ms: u64) -> bool {
        // Truncated slots become free only once a new segment starts, which itself needs one free
        // slot.
        let few_before = |zxid| {
            self.slots_before(zxid) == 0
                || self.slots_before(zxid) + self.truncated.len() < READY_SLOTS
        };
        let slots = self.allocated_slots();
        let kept = self
            .retained
            .map_or(self.floor(), |after| after.min(self.floor()));
        let peer_slots = PEER_LOG_FACTOR * self.last_snapshot_bytes() / self.segment_bytes();
        let for_peers = (slots < self.config.slots_for_peers
            || (self.obsolete_segments() as u64) < peer_slots)
            && few_before(kept);
        let for_fallback = slots < self.config.slots_for_fallback && few_before(self.fallback());
        let for_history = slots < self.history.slots_max()
            && self
                .history
                .retained_from(self.history_starts(), now_ms)
                .is_some_and(few_before);
        let is_needed = slots < self.config.slots
            || few_before(self.floor())
            || self.prepared > 0
            || self.refilling.is_some();
        let is_refused = self.segment_refused && now_ms < self.retry_at_ms;
        !is_refused
            && (is_needed || ((for_peers || for_fallback || for_history) && self.may_grow()))
    }

    /// Returns the next step in refilling a released slot, or else in adding one. The host refuses
    /// a new file while its reserve is in use.
    fn prepare_slot(&self) -> Option<LogJob> {
        let step = self
            .config
            .prepare_bytes
            .saturating_mul(if self.available() == 0 {
                URGENT_PREPARE_FACTOR
            } else {
                1
            });
        let released = self
            .released
            .first()
            .filter(|_| self.prepared == 0 && !self.is_reserve_in_use);
        let (slot, bytes, from) = match self
            .refilling
            .or(released.map(|slot| (*slot, release::KEPT_BYTES)))
        {
            Some((slot, from)) => (slot, 0, from),
            None => (self.superblock.slots, self.segment_bytes(), self.prepared),
        };
        (slot < SLOTS_MAX).then(|| LogJob::PrepareSegment {
            slot,
            bytes,
            from,
            to: self.segment_bytes().min(from.saturating_add(step)),
        })
    }

    /// Handles the result of the running job. An error is fatal.
    pub(super) fn job_done(
        &mut self,
        result: Result<(), Errno>,
        now_ms: u64,
    ) -> Result<SuperblockChanges, DiskFailure> {
        let job = self.job.take().expect("a job is running");
        let was_refused = std::mem::take(&mut self.is_job_refused);
        match (&job, result) {
            // Another program has deleted the file of a released slot, or of the next one.
            (&LogJob::PrepareSegment { slot, bytes: 0, .. }, Err(Errno::ENOENT)) => {
                self.missing.insert(slot);
            }
            (LogJob::PrepareSegment { from: 1.., .. }, Err(Errno::ENOENT)) => self.prepared = 0,
            // A slot that could not be released is still obsolete, and one that could not be
            // recreated is reported again.
            (LogJob::PrepareSegment { to: 0, .. }, result)
                if !result.is_err_and(Errno::is_failure) => {}
            (
                &LogJob::PrepareSegment {
                    slot, bytes: 0, to, ..
                },
                Ok(()),
            ) => {
                self.segment_refused = false;
                self.refilling = (to < self.segment_bytes()).then_some((slot, to));
                if self.refilling.is_none() {
                    self.released.remove(&slot);
                    self.blank.insert(slot);
                }
            }
            (LogJob::PrepareSegment { to, .. }, Ok(())) => {
                self.segment_refused = false;
                self.prepared = *to;
            }
            (LogJob::PrepareSegment { .. }, Err(errno)) if !errno.is_failure() => {
                if !self.segment_refused {
                    tracing::warn!(error = %errno, "cannot allocate a log segment; retrying");
                }
                self.segment_refused = true;
                self.prepared = 0;
                self.refilling = None;
                self.retry_at_ms = now_ms + self.config.retry_ms;
            }
            (LogJob::WriteSuperblock(written), Ok(())) => {
                return Ok(self.on_superblock_written(**written, now_ms));
            }
            (LogJob::RemoveSnapshot { .. }, Ok(())) => {}
            (_, Err(errno)) if !errno.is_failure() => {
                if !was_refused {
                    tracing::warn!(path = job.file_name(), error = %errno, "cannot update a data file; retrying");
                }
                self.job = Some(job);
                self.repeat_at_ms = Some(now_ms + REPEAT_MS);
                self.is_job_refused = true;
            }
            (_, Err(errno)) => {
                return Err(DiskFailure {
                    file: job.file_name(),
                    offset: 0,
                    errno,
                });
            }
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
        let installed = self.install.take_if(|pointer| {
            written.log_floor > before.log_floor && written.snapshot == Some(*pointer)
        });
        if let Some(pointer) = installed {
            *self.schedule.growth_mut() = LogGrowth::default();
            if let Some(own) = self.unreferenced_snapshot.take() {
                self.discard_superseded(own, now_ms);
            }
            // A refused local snapshot is not retried after this one, so nothing else would clear
            // the flag.
            self.sent = None;
            self.snapshot_refused = false;
            self.on_snapshot_referenced(pointer, 1, now_ms);
        } else if let Some(pointer) = written.snapshot.filter(|new| Some(*new) != before.snapshot) {
            assert_eq!(self.unreferenced_snapshot.take(), Some(pointer));
            self.schedule.on_finished(now_ms);
            self.on_snapshot_referenced(pointer, self.config.snapshots_retained, now_ms);
        }
        let requested = self
            .promise
            .take_if(|promise| *promise == written.promise());
        let promised =
            requested.or(Some(written.promise()).filter(|promise| *promise != before.promise()));
        SuperblockChanges {
            promised,
            installed,
        }
    }

    /// Records that the superblock references a new snapshot, and keeps only the newest `count` and
    /// those of the retained history.
    fn on_snapshot_referenced(&mut self, pointer: SnapshotPointer, count: usize, now_ms: u64) {
        self.overdue = false;
        self.snapshots.retain(|zxid| *zxid != pointer.position.zxid);
        self.snapshots.push_back(pointer.position.zxid);
        self.history.on_snapshot(&self.snapshots, now_ms);
        let retained_from = self.history.retained_from(self.history_starts(), now_ms);
        let for_history = retained_from.map_or(0, |from| {
            self.snapshots.iter().filter(|zxid| **zxid >= from).count()
        });
        self.retain(count.max(for_history.min(self.history.snapshots_max())));
    }

    /// Frees all segments after the log floor has risen above them.
    fn discard_log(&mut self) {
        self.blank
            .extend(self.segments.drain(..).map(|segment| segment.header.slot));
        self.begun();
        self.sealed = false;
        self.sequence = 1;
    }

    /// Keeps the newest `count` snapshots, and the one that a learner is fetching while the log
    /// continues it and the disk has room.
    fn retain(&mut self, count: usize) {
        let sent = self
            .sent
            .filter(|zxid| self.base().is_some_and(|base| base.zxid <= *zxid) && self.may_grow());
        let (kept, removed): (Vec<Zxid>, Vec<Zxid>) = self
            .snapshots
            .drain(..self.snapshots.len().saturating_sub(count))
            .partition(|zxid| Some(*zxid) == sent);
        self.remove.extend(removed);
        for zxid in kept {
            self.snapshots.push_front(zxid);
        }
    }
}
