//! Decides when the log gets or gives up disk space, and runs the background jobs for that and for
//! the superblock. `SlotTable` has the state of the slots, and `KeptSnapshots` that of the
//! snapshot files.
//!
//! One job runs at a time; the event loop executes it and reports the result. A segment is reused
//! only after the record that makes it obsolete is on stable storage: a superblock, or the header
//! of the segment that follows a truncation.

use super::disk::Errno;
use super::error::DiskFailure;
use super::job::{DeferrableWrites, LogJob};
use super::kept_snapshots::KeptSnapshots;
use super::missing::MissingFiles;
use super::reader::LogReaderMap;
use super::recovery::RecoveredLog;
use super::room::DiskRoom;
use super::schedule::{SnapshotFacts, SnapshotSchedule};
use super::segment::{SLOTS_MAX, SegmentHeader};
use super::slot_table::SlotTable;
use super::snapshot::SnapshotPointer;
use super::superblock::{AckWatermark, EpochPromise, SEEN_MAX, Superblock};
use super::verify::LogGrowth;
use falconer_wire::batch::{BatchHeader, LogPosition};
use falconer_wire::zxid::Zxid;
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
    slots: SlotTable,
    snapshots: KeptSnapshots,
    is_superblock_missing: bool,
    room: DiskRoom,
    /// The expected size of the next snapshot.
    tree_bytes: u64,
    /// Its lowest value since the last snapshot started, or since this server did.
    tree_bytes_min: u64,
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
    /// A complete local snapshot that the superblock does not reference yet.
    unreferenced_snapshot: Option<SnapshotPointer>,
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
            slots: SlotTable::new(recovered),
            snapshots: KeptSnapshots::new(recovered),
            is_superblock_missing: false,
            room: DiskRoom::default(),
            tree_bytes: 0,
            tree_bytes_min: u64::MAX,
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
            unreferenced_snapshot: None,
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

    pub(super) fn slots(&self) -> &SlotTable {
        &self.slots
    }

    /// Returns the zxid of the superblock's snapshot.
    pub(super) fn floor(&self) -> Zxid {
        self.superblock.snapshot_zxid()
    }

    /// Returns the zxid that recovery would start from if the newest snapshot were unreadable. Zero
    /// means the empty state.
    fn fallback(&self) -> Zxid {
        let before = self.snapshots.previous();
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

    #[inline]
    pub(super) fn has_available(&self) -> bool {
        self.slots.blank_count() > 0 || self.available() > 0
    }

    /// Returns whether a slot remains available after the next segment has started.
    pub(super) fn has_spare_segment(&self) -> bool {
        self.available() >= READY_SLOTS && !self.low()
    }

    /// Counts the blank slots, plus up to `READY_SLOTS` segments that hold nothing after `zxid`.
    fn slots_before(&self, zxid: Zxid) -> usize {
        let segments = self.slots.segments();
        let has_successor_before = |index: &usize| {
            let successor = segments.get(index + 1);
            successor.is_some_and(|next| next.header.base.zxid <= zxid)
        };
        self.slots.blank_count() + (0..READY_SLOTS).take_while(has_successor_before).count()
    }

    /// Starts the next segment, which continues from `base`.
    pub(super) fn take(&mut self, base: LogPosition) -> SegmentHeader {
        assert!(self.available() > 0, "the journal is not ready");
        self.generation += 1;

        let mut salted = [0; 24];
        salted[..16].copy_from_slice(&self.seed.to_le_bytes());
        salted[16..].copy_from_slice(&self.generation.to_le_bytes());

        self.slots.take(|slot, sequence, previous| SegmentHeader {
            cluster: self.superblock.cluster,
            server: self.superblock.server,
            sequence,
            generation: self.generation,
            salt: xxh3_64(&salted),
            base,
            previous,
            slot,
        })
    }

    /// Records that the newest segment's header is durable.
    pub(super) fn begun(&mut self) {
        self.slots.free_truncated();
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
        self.slots.truncate(to);
    }

    /// Records that the frame at `offset` of the current segment follows the batch `after`.
    pub(super) fn note(&mut self, after: LogPosition, offset: u64) {
        self.slots.note_frame(after, offset);
    }

    pub(super) fn reader_map(&self, durable: LogPosition) -> LogReaderMap {
        LogReaderMap {
            segments: self.slots.segments().iter().cloned().collect(),
            segment_bytes: self.segment_bytes(),
            durable,
        }
    }

    /// See `Journal::on_missing_files`.
    pub(super) fn on_missing_files(&mut self, files: &MissingFiles) {
        for slot in &files.slots {
            self.slots.on_missing(*slot);
        }
        self.is_superblock_missing |= !files.superblocks.is_empty();

        let floor = self.floor();
        self.overdue |= self.slots.lacks_needed_segment(floor) || files.snapshot == Some(floor);
    }

    /// See `Journal::retain`.
    pub(super) fn retain_for_peers(&mut self, after: Option<Zxid>) {
        self.retained = after;
    }

    /// See `Journal::retain_snapshot`.
    pub(super) fn retain_snapshot(&mut self, zxid: Option<Zxid>) {
        self.snapshots.set_sent(zxid);
    }

    pub(super) fn set_room(&mut self, room: DiskRoom) {
        self.room = room;
    }

    pub(super) fn set_tree_bytes(&mut self, bytes: u64) {
        self.tree_bytes = bytes;
        self.tree_bytes_min = self.tree_bytes_min.min(bytes);
    }

    pub(super) fn snapshot_started(&mut self, now_ms: u64) {
        self.schedule.on_started(now_ms);
        self.tree_bytes_min = self.tree_bytes;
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
        matches!(self.job, Some(LogJob::Release { .. })) || self.is_removing()
    }

    fn is_removing(&self) -> bool {
        !self.snapshots.removals().is_empty()
            || matches!(self.job, Some(LogJob::RemoveSnapshot { .. }))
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
            .saturating_sub(self.snapshots.count()) as u64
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

    /// Returns the number of segments that lie entirely before the snapshot.
    fn obsolete_segments(&self) -> usize {
        self.slots.segments_before(self.floor())
    }

    /// Returns the zxid at which the log starts.
    fn log_start(&self) -> Zxid {
        self.slots.base().map_or(self.floor(), |base| base.zxid)
    }

    /// See `Journal::history_base`.
    pub(super) fn history_base(&self) -> Zxid {
        let mut starts = self.snapshots.history_starts(self.log_start());
        starts.next().unwrap_or(self.floor())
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
            || self.is_snapshot_due(now_ms)
            || (self.segment_refused && self.available() == 0)
    }

    fn is_snapshot_due(&self, now_ms: u64) -> bool {
        self.schedule.has_reached_minimum() && self.schedule.is_due(self.snapshot_facts(), now_ms)
    }

    /// The second bound keeps a tree that has come from a peer's snapshot from counting as growth.
    fn grown_bytes(&self) -> u64 {
        let grown_bytes = self.tree_bytes.saturating_sub(self.tree_bytes_min);
        grown_bytes.min(self.tree_bytes.saturating_sub(self.last_snapshot_bytes()))
    }

    fn snapshot_facts(&self) -> SnapshotFacts {
        SnapshotFacts {
            last_bytes: self.last_snapshot_bytes(),
            grown_bytes: self.grown_bytes(),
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
            && !self.is_snapshot_due(now_ms);
        // Without a spare slot the log waits for the job, and a promise always does.
        let segment = self.has_available() && self.promise.is_none();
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
            self.snapshots.discard(pointer.position.zxid);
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
            && !self.snapshots.removals().contains(&zxid)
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
    pub(super) fn store_watermarks(&mut self, disks: &[AckWatermark]) {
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
        self.snapshots.set_sent(None);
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

        if let Some(zxid) = self.snapshots.take_removal() {
            return Some(LogJob::RemoveSnapshot { zxid });
        }

        let floor = self.floor();
        let bytes = self.segment_bytes();
        let recreate = |slot| LogJob::Recreate { slot, bytes };
        // Missing slots are refilled one at a time, because the log can use the others meanwhile.
        self.release_slot()
            .or_else(|| self.remove_oldest_snapshot())
            .or_else(|| self.slots.take_missing_released().map(recreate))
            .or_else(|| self.wants_slot(now_ms).then(|| self.prepare_slot())?)
            .or_else(|| self.slots.take_missing_obsolete(floor).map(recreate))
    }

    /// Returns whether the log does without a second spare slot, because the snapshot in progress
    /// will free one and another segment would displace snapshots.
    fn awaits_snapshot(&self) -> bool {
        // Only a successful attempt clears this flag, which rejects writes.
        if self.segment_refused {
            return false;
        }
        // The log could use up the last spare slot during a larger snapshot, and would then wait.
        let ends_soon =
            self.schedule.is_running() && self.next_snapshot_bytes() <= self.segment_bytes();
        ends_soon && self.has_available() && !self.may_grow()
    }

    /// Returns whether the rest of the next segment fits beside the next snapshot.
    fn next_segment_fits(&self) -> bool {
        let refilling = self.slots.refilling();
        let filled_bytes = refilling.map_or(self.prepared, |(_, offset)| offset);
        let rest_bytes = self.segment_bytes() - filled_bytes;
        self.room.fits(rest_bytes, self.next_snapshot_bytes())
    }

    /// Returns whether a started segment is filled further although the log does not need it.
    fn continues_segment(&self) -> bool {
        let is_started = self.prepared > 0 || self.slots.refilling().is_some();
        // Only a complete segment can be released for a snapshot.
        is_started && (self.next_segment_fits() || self.starves_snapshots())
    }

    /// Gives up an old snapshot before a needed segment or the next snapshot fails for lack of its
    /// space.
    fn remove_oldest_snapshot(&mut self) -> Option<LogJob> {
        let is_short = if self.available() < READY_SLOTS && !self.awaits_snapshot() {
            self.room.holds_snapshots && !self.next_segment_fits()
        } else {
            self.starves_snapshots()
        };
        // A snapshot is overdue if the current one is corrupt, and an older one then holds the
        // state.
        if !is_short || self.overdue {
            return None;
        }
        let zxid = self.snapshots.take_oldest()?;
        tracing::info!(%zxid, "deleting an old snapshot early, because the disk is nearly full");
        Some(LogJob::RemoveSnapshot { zxid })
    }

    /// Gives up a blank slot or the oldest segment if a snapshot needs the space, and the log can
    /// do without.
    fn release_slot(&mut self) -> Option<LogJob> {
        let has_surplus = self.slots.allocated_count() > self.config.slots
            && self.slots.blank_count() + self.obsolete_segments() > READY_SLOTS;
        if !has_surplus || !self.starves_snapshots() {
            return None;
        }
        falconer_wire::mark!("log segment released for a snapshot");
        let slot = self.slots.release()?;
        Some(LogJob::Release { slot })
    }

    /// Returns whether the log needs another slot, or should have one for peers or as a fallback.
    fn wants_slot(&self, now_ms: u64) -> bool {
        // Truncated slots become free only once a new segment starts, which itself needs one free
        // slot.
        let few_before = |zxid| {
            let free = self.slots_before(zxid);
            free == 0 || free + self.slots.truncated_count() < READY_SLOTS
        };
        let slots = self.slots.allocated_count();
        let kept = self
            .retained
            .map_or(self.floor(), |after| after.min(self.floor()));
        let peer_slots = PEER_LOG_FACTOR * self.last_snapshot_bytes() / self.segment_bytes();
        let for_peers = (slots < self.config.slots_for_peers
            || (self.obsolete_segments() as u64) < peer_slots)
            && few_before(kept);
        let for_fallback = slots < self.config.slots_for_fallback && few_before(self.fallback());
        let is_needed = slots < self.config.slots
            || (few_before(self.floor()) && !self.awaits_snapshot())
            || self.continues_segment();
        let is_refused = self.segment_refused && now_ms < self.retry_at_ms;
        !is_refused && (is_needed || ((for_peers || for_fallback) && self.may_grow()))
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
        let part_from = |from: u64| from..self.segment_bytes().min(from.saturating_add(step));

        let may_start_refill = self.prepared == 0 && !self.is_reserve_in_use;
        let released = self.slots.first_released().filter(|_| may_start_refill);
        if let Some((slot, from)) = self.slots.refilling().or(released) {
            let part = part_from(from);
            return Some(LogJob::Refill { slot, part });
        }

        let slot = self.superblock.slots;
        let part = part_from(self.prepared);
        let bytes = self.segment_bytes();
        (slot < SLOTS_MAX).then_some(LogJob::Create { slot, bytes, part })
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
            (LogJob::Release { slot } | LogJob::Refill { slot, .. }, Err(Errno::ENOENT)) => {
                self.slots.on_missing(*slot);
            }
            (LogJob::Create { .. }, Err(Errno::ENOENT)) if self.prepared > 0 => self.prepared = 0,
            // A slot that could not be released is still obsolete, and one that could not be
            // recreated is reported again.
            (LogJob::Release { .. } | LogJob::Recreate { .. }, result)
                if !result.is_err_and(Errno::is_failure) => {}
            (LogJob::Refill { slot, part }, Ok(())) => {
                self.segment_refused = false;
                if part.end < self.segment_bytes() {
                    self.slots.on_partly_refilled(*slot, part.end);
                } else {
                    self.slots.on_refilled(*slot);
                }
            }
            (LogJob::Create { part, .. }, Ok(())) => {
                self.segment_refused = false;
                self.prepared = part.end;
            }
            (LogJob::Create { .. } | LogJob::Refill { .. }, Err(errno)) if !errno.is_failure() => {
                if !self.segment_refused {
                    tracing::warn!(error = %errno, "cannot allocate a log segment; retrying");
                }
                self.segment_refused = true;
                self.prepared = 0;
                self.slots.abandon_refill();
                self.retry_at_ms = now_ms + self.config.retry_ms;
            }
            (LogJob::WriteSuperblock(written), Ok(())) => {
                return Ok(self.on_superblock_written(**written, now_ms));
            }
            (_, Ok(())) => {}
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
            self.slots.add();
            self.prepared = 0;
        }
        if written.log_floor > before.log_floor {
            self.slots.discard_log();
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
            self.snapshots.set_sent(None);
            self.snapshot_refused = false;
            self.on_snapshot_referenced(pointer, 1);
        } else if let Some(pointer) = written.snapshot.filter(|new| Some(*new) != before.snapshot) {
            assert_eq!(self.unreferenced_snapshot.take(), Some(pointer));
            self.schedule.on_finished(now_ms);
            self.on_snapshot_referenced(pointer, self.config.snapshots_retained);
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

    /// Records that the superblock references a new snapshot, and keeps only the newest `count`.
    fn on_snapshot_referenced(&mut self, pointer: SnapshotPointer, count: usize) {
        self.overdue = false;
        self.snapshots.add(pointer.position.zxid);
        self.retain(count);
    }

    /// Keeps the newest `count` snapshots, and the one that a learner is fetching while the log
    /// continues it and the disk has room.
    fn retain(&mut self, count: usize) {
        let is_continued = |zxid: &Zxid| self.slots.base().is_some_and(|base| base.zxid <= *zxid);
        let sent = self.snapshots.sent().filter(is_continued);
        self.snapshots
            .keep_newest(count, sent.filter(|_| self.may_grow()));
    }

    /// Panics if a slot has two owners, or a job would destroy what recovery reads.
    pub(super) fn assert_invariants(&self) {
        self.slots.assert_invariants(self.superblock.slots);
        assert!(
            self.log_start() <= self.floor(),
            "the log starts after the snapshot"
        );

        let assert_unreferenced = |zxid: Zxid| {
            let mut referenced = self.superblock.snapshot.iter().chain(&self.install);
            assert!(
                referenced.all(|pointer| pointer.position.zxid != zxid),
                "the snapshot at {zxid} is removed while recovery needs it"
            );
        };
        for zxid in self.snapshots.removals() {
            assert_unreferenced(*zxid);
        }

        match &self.job {
            Some(LogJob::Create { slot, .. }) => assert_eq!(*slot, self.superblock.slots),
            Some(
                LogJob::Refill { slot, .. }
                | LogJob::Release { slot }
                | LogJob::Recreate { slot, .. },
            ) => self.slots.assert_disposable(*slot),
            Some(LogJob::WriteSuperblock(next)) => assert!(
                next.snapshot_zxid() >= self.floor()
                    && next.promised_epoch >= self.superblock.promised_epoch,
                "the superblock moves back"
            ),
            Some(LogJob::RemoveSnapshot { zxid }) => assert_unreferenced(*zxid),
            None => {}
        }
    }
}
