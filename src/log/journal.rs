//! The `Journal`: the state machine of the log in a running server. It turns batches into write
//! effects, and treats a batch as durable only after its write has completed.
//!
//! ```text
//! append(batches) ── stamps the local headers ──> Write ──> written(Ok) ──> Durable(position)
//!          └── segment full: Write(header of the next segment) ──> written(Ok) ──> Write(the batches)
//! idle for 5 ms ──> Write(mark): tells recovery that the last batch was durable
//! snapshot_written ──> Background(WriteSuperblock), once the local log has reached it ──> older segments may be reused
//! promise ──> Background(WriteSuperblock) ──> Promised
//! truncate ── nothing is written: the next append starts a segment at the truncation point
//! install ──> Background(WriteSuperblock): records the new snapshot, invalidates the log ──> Installed
//! ```
//! At most one write is in flight. It holds one batch, or several that queued up during the
//! previous write. A disk failure ends the process. After any other error the whole write is
//! repeated until it succeeds. The journal reads no clock and does no I/O.

use super::config::LogConfig;
use super::disk::Errno;
use super::job::{DeferrableWrites, LogJob};
use super::missing::MissingFiles;
use super::reader::LogReaderMap;
use super::recovery::RecoveredLog;
use super::room::DiskRoom;
use super::segment::{FIRST_FRAME, LocalHeader, LogLocation, SegmentHeader, file_name};
use super::snapshot::SnapshotPointer;
use super::space::{LogSpace, REPEAT_MS};
use super::superblock::{AckWatermark, EpochPromise, Superblock};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::deadline::earliest;
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::positions::DurablePosition;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

pub use super::error::DiskFailure;
pub use super::write_buffer::LogWriteBuffer;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Identifies a write until it completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogWriteId(pub u64);

/// An action for the event loop.
pub enum JournalEffect {
    /// Write the frame durably (`O_DSYNC`) to the slot's file, then call [`Journal::on_written`]. A
    /// short write is an error.
    Write {
        op: LogWriteId,
        slot: u32,
        offset: u64,
        frame: LogWriteBuffer,
    },
    /// Every batch up to this position is on stable storage.
    Durable(LogPosition),
    /// Call [`LogJob::run`] on a thread that runs no slower work, then call
    /// [`Journal::background_done`].
    Background(LogJob),
    /// The promise is on stable storage, so the server may act on it.
    Promised(EpochPromise),
    /// The snapshot has replaced this server's history. [`Journal::appended`] and
    /// [`Journal::durable`] return its position.
    Installed(SnapshotPointer),
    /// End the process. The server must send nothing more that depends on this disk.
    Fatal(DiskFailure),
}

enum LogWriteKind {
    /// A segment header, with any batches to write after it.
    Header(Option<LogWriteBuffer>),
    Batches,
    Mark,
}

/// The write in flight.
struct LogWriteInFlight {
    op: LogWriteId,
    kind: LogWriteKind,
    slot: u32,
    offset: u64,
    /// True if the log was truncated or replaced after the write was issued, so the write is no
    /// longer part of it.
    void: bool,
    frame: LogWriteBuffer,
    /// When to repeat the write, which was refused for lack of a resource.
    repeat_at_ms: Option<u64>,
}

/// The state machine that appends to the log and manages its segments, snapshots and superblock.
pub struct Journal {
    space: LogSpace,
    config: LogConfig,
    /// Offset of the next frame in the current segment.
    end: u64,
    appended: LogPosition,
    durable: LogPosition,
    in_flight: Option<LogWriteInFlight>,
    next_op: u64,
    /// Time at which the last batch became durable, while no later frame records that.
    unmarked_since_ms: Option<u64>,
    now_ms: u64,
    failed: bool,
    /// The last attempt to write was refused.
    is_refused: bool,
}

impl Journal {
    /// Creates the journal for a recovered log. `seed` salts the segments; it must be secret and
    /// random for each startup.
    pub fn new(recovered: &RecoveredLog, config: LogConfig, seed: u128) -> Journal {
        Journal {
            space: LogSpace::new(recovered, config, seed),
            config,
            end: recovered.end,
            appended: recovered.tail,
            durable: recovered.tail,
            in_flight: None,
            next_op: 0,
            unmarked_since_ms: (!recovered.marked).then_some(0),
            now_ms: 0,
            failed: false,
            is_refused: false,
        }
    }

    /// Returns the position of the last batch on stable storage.
    pub fn durable(&self) -> DurablePosition {
        DurablePosition(self.durable)
    }

    /// Returns the position of the last batch passed to [`Journal::append`].
    pub fn appended(&self) -> LogPosition {
        self.appended
    }

    /// Returns the superblock that is on stable storage.
    pub fn superblock(&self) -> &Superblock {
        self.space.superblock()
    }

    /// Returns the size of the largest frame that does not extend its segment.
    pub(crate) fn frame_bytes_max(&self) -> u64 {
        self.space.segment_bytes() - 2 * BLOCK
    }

    /// Returns the oldest position that [`super::reader::read`] can start from.
    pub fn log_base(&self) -> LogPosition {
        self.space.slots().base().unwrap_or(self.appended)
    }

    /// Returns a map of the current log, for [`super::reader::read`] on another thread.
    pub fn reader_map(&self) -> LogReaderMap {
        self.space.reader_map(self.durable)
    }

    /// Retains the batches after this zxid for a lagging peer, within `LogConfig::slots_for_peers`
    /// and the space that snapshots leave. Retention never blocks appends: if no other slot is
    /// available, the oldest segment is reused.
    pub fn retain(&mut self, after: Option<Zxid>) {
        self.space.retain_for_peers(after);
    }

    /// Keeps the snapshot that a learner is fetching, even if enough newer ones are complete.
    pub fn retain_snapshot(&mut self, zxid: Option<Zxid>) {
        self.space.retain_snapshot(zxid);
    }

    /// Returns the zxid after which every change can be rebuilt.
    pub fn history_base(&self) -> Zxid {
        self.space.history_base()
    }

    /// Returns whether a batch of any size can be appended: no write is in flight, the log is not
    /// being replaced, and there is space.
    pub fn ready(&self) -> bool {
        let free = !self.failed && self.in_flight.is_none() && !self.space.switching();
        free && (self.space.has_available() || self.fits(self.frame_bytes_max()))
    }

    /// Returns how many bytes of frames the log is sure to take without a new snapshot or more disk
    /// space.
    pub fn assured_bytes(&self) -> u64 {
        if self.space.has_spare_segment() {
            self.frame_bytes_max()
        } else {
            0
        }
    }

    /// Returns whether a frame, followed by a durability mark, fits in the current segment. Any
    /// frame fits in an empty one, whose file it may extend.
    fn fits(&self, frame_bytes: u64) -> bool {
        self.space.slots().current().is_some()
            && !self.space.slots().is_newest_missing()
            && (self.end == FIRST_FRAME
                || self.end + frame_bytes + BLOCK <= self.space.segment_bytes())
    }

    /// Returns whether disk space is low, in which case requests that grow the tree must be
    /// rejected. Clears once space is available.
    pub fn space_low(&self) -> bool {
        self.space.low()
    }

    /// Reports whether the host has had to release the disk space that it reserves for the log,
    /// which counts as low space.
    pub fn set_reserve_in_use(&mut self, is_in_use: bool) {
        self.space.set_reserve_in_use(is_in_use);
    }

    pub fn deferrable_writes(&self) -> DeferrableWrites {
        self.space.deferrable_writes(self.now_ms)
    }

    pub fn set_disk_room(&mut self, room: DiskRoom) {
        self.space.set_room(room);
    }

    /// Reports the time, and the size of the tree, which is about that of its next snapshot. Call
    /// after any [`Journal::tick`] that is due, because a retry whose time has passed is no
    /// deadline any more.
    pub fn observe(&mut self, tree_bytes: u64, now_ms: u64) {
        self.space.set_tree_bytes(tree_bytes);
        self.now_ms = now_ms;
    }

    /// Returns the time at which [`Journal::tick`] next has work to do, on the caller's clock.
    pub fn deadline_ms(&self) -> Option<u64> {
        let own_ms = match &self.in_flight {
            Some(flight) => flight.repeat_at_ms,
            None => self
                .unmarked_since_ms
                .map(|since_ms| since_ms + self.config.mark_idle_ms),
        };
        let space_ms = earliest(
            self.space.repeat_at_ms(),
            self.space.retry_at_ms(self.now_ms),
        );
        earliest(own_ms, space_ms)
    }

    /// Starts a write of `first` and any batches queued after it. Grouping lets a lagging server
    /// with a slow disk catch up. `next` receives the remaining byte budget and returns the next
    /// batch if its frame fits.
    ///
    /// Call only when [`Journal::ready`]. The batches must be consecutive and follow
    /// [`Journal::appended`].
    pub fn append(
        &mut self,
        first: Batch,
        mut next: impl FnMut(u64) -> Option<Batch>,
        out: &mut Vec<JournalEffect>,
    ) -> Vec<Arc<Batch>> {
        assert!(self.ready(), "append called while the journal is not ready");

        let frame_bytes = first.frame().len() as u64;
        let rotates = !self.fits(frame_bytes);
        let segment = if rotates {
            self.rotate()
        } else {
            *self
                .space
                .slots()
                .current()
                .expect("the frame fits in the current segment")
        };

        let start = self.end;
        let mut end = self.end;
        let mut batches = Vec::new();
        let mut batch = Some(first);
        while let Some(one) = batch {
            let one = self.stamp(one, &segment, start, end);
            end += one.frame().len() as u64;
            batches.push(one);
            // One block stays free for the durability mark.
            let in_segment = (self.space.segment_bytes() - BLOCK).saturating_sub(end);
            batch = next(in_segment.min((start + self.config.write_bytes_max).saturating_sub(end)));
        }

        self.unmarked_since_ms = None;
        let frame = LogWriteBuffer::of(&batches);
        // Recovery finds frames only through their segment's header, so the header must be durable
        // before they are written (B2).
        if rotates {
            self.write_header(&segment, Some(frame), out);
            self.start_due_job(self.now_ms, out);
        } else {
            self.issue(LogWriteKind::Batches, &segment, self.end, frame, out);
        }
        batches
    }

    /// Fills in the batch's local header for `offset`. Only one write is in flight, so everything
    /// before its `start` is already durable.
    fn stamp(
        &mut self,
        mut batch: Batch,
        segment: &SegmentHeader,
        start: u64,
        offset: u64,
    ) -> Arc<Batch> {
        let header = *batch.header();
        assert_eq!(
            header.prev_chain, self.appended.chain,
            "a batch must continue the hash chain"
        );
        assert!(
            header.first_zxid > self.appended.zxid
                && header.cluster == self.space.superblock().cluster
        );

        // Recovery needs this to tell corruption of acknowledged data from a torn write (D22).
        let durable_upto = LogLocation {
            sequence: segment.sequence,
            offset: start,
        };
        LocalHeader::new(segment, offset, header.bytes, durable_upto).stamp(&mut batch);

        self.space.note(self.appended, offset);
        self.appended = batch.position();
        self.space.count(&header, batch.frame().len() as u64);
        Arc::new(batch)
    }

    fn rotate(&mut self) -> SegmentHeader {
        self.end = FIRST_FRAME;
        self.space.take(self.appended)
    }

    fn write_header(
        &mut self,
        segment: &SegmentHeader,
        batches: Option<LogWriteBuffer>,
        out: &mut Vec<JournalEffect>,
    ) {
        let block =
            LogWriteBuffer::Block(Arc::new(segment.block_after(self.space.slots().previous())));
        self.issue(LogWriteKind::Header(batches), segment, 0, block, out);
    }

    /// Starts to replace deleted files. The host repeats the call while any is missing.
    pub fn on_missing_files(&mut self, files: &MissingFiles, out: &mut Vec<JournalEffect>) {
        if self.failed {
            return;
        }
        self.space.on_missing_files(files);

        // A segment becomes obsolete only once it has a successor, and an idle log starts none.
        if self.space.slots().is_newest_missing() && self.ready() {
            let segment = self.rotate();
            self.unmarked_since_ms = None;
            self.write_header(&segment, None, out);
        }
        self.start_due_job(self.now_ms, out);
    }

    fn issue(
        &mut self,
        kind: LogWriteKind,
        segment: &SegmentHeader,
        offset: u64,
        frame: LogWriteBuffer,
        out: &mut Vec<JournalEffect>,
    ) {
        assert!(self.in_flight.is_none(), "a write is already in flight");
        let op = LogWriteId(self.next_op);
        self.next_op += 1;

        if offset > 0 {
            assert_eq!(offset, self.end);
            self.end += frame.byte_count() as u64;
            let may_extend = offset == FIRST_FRAME || matches!(kind, LogWriteKind::Mark);
            assert!(
                self.end <= self.space.segment_bytes() || may_extend,
                "only a segment's first frame and its mark extend the file"
            );
        }

        self.in_flight = Some(LogWriteInFlight {
            op,
            kind,
            slot: segment.slot,
            offset,
            void: false,
            frame: frame.clone(),
            repeat_at_ms: None,
        });
        out.push(JournalEffect::Write {
            op,
            slot: segment.slot,
            offset,
            frame,
        });
    }

    /// Handles the completion of write `op`. This is the only event that makes batches durable.
    pub fn on_written(
        &mut self,
        op: LogWriteId,
        result: Result<(), Errno>,
        now_ms: u64,
        out: &mut Vec<JournalEffect>,
    ) {
        self.now_ms = now_ms;
        let flight = self.in_flight.take().expect("a write is in flight");
        assert_eq!(op, flight.op);

        match result {
            // After an I/O error the kernel may have dropped the data, and a later fsync can still
            // report success (D1).
            Err(errno) if errno.is_failure() && !falconer_wire::mutant!(GoesOnAfterFailedWrite) => {
                return self.fail(
                    DiskFailure {
                        file: file_name(flight.slot),
                        offset: flight.offset,
                        errno,
                    },
                    out,
                );
            }
            // Skipping this write would leave a gap, which hides all later batches from recovery.
            Err(errno) if !errno.is_failure() && !falconer_wire::mutant!(SkipsRefusedWrite) => {
                return self.repeat_later(flight, errno);
            }
            _ if std::mem::take(&mut self.is_refused) => {
                tracing::info!("the log can be written again")
            }
            _ => {}
        }

        let LogWriteInFlight { kind, void, .. } = flight;
        match kind {
            // A truncation or a snapshot has discarded these batches, so they must not be
            // acknowledged.
            _ if void => self.start_due_job(now_ms, out),
            LogWriteKind::Header(None) => self.space.begun(),
            LogWriteKind::Header(Some(frame)) => {
                self.space.begun();
                let segment = *self
                    .space
                    .slots()
                    .current()
                    .expect("the segment was just started");
                self.issue(LogWriteKind::Batches, &segment, self.end, frame, out);
            }
            LogWriteKind::Mark => self.unmarked_since_ms = None,
            LogWriteKind::Batches => {
                self.durable = self.appended;
                self.unmarked_since_ms = Some(now_ms);
                out.push(JournalEffect::Durable(self.durable));
                self.start_due_job(now_ms, out);
            }
        }
    }

    /// Keeps a refused write in flight, so that it looks like a slow one.
    fn repeat_later(&mut self, flight: LogWriteInFlight, errno: Errno) {
        if !std::mem::replace(&mut self.is_refused, true) {
            tracing::warn!(path = file_name(flight.slot), error = %errno, "cannot write the log; retrying");
        }
        self.in_flight = Some(LogWriteInFlight {
            repeat_at_ms: Some(self.now_ms + REPEAT_MS),
            ..flight
        });
    }

    /// Truncates the log to `to`, discarding uncommitted batches. `to` must be a batch boundary of
    /// this log and not before the snapshot.
    ///
    /// The truncation takes effect in memory at once, but becomes durable only with the next
    /// segment header. Until then a crash restores the longer log, so nothing may depend on the
    /// truncation yet. A write in flight is awaited but not reported as durable.
    pub fn truncate(&mut self, to: LogPosition, out: &mut Vec<JournalEffect>) {
        assert!(!self.space.switching(), "the log is being replaced");
        if self.failed || to == self.appended {
            return;
        }
        assert!(
            to.zxid < self.appended.zxid && to.zxid <= self.durable.zxid,
            "cannot truncate inside the write in flight"
        );
        assert!(
            to.zxid != self.durable.zxid || to == self.durable,
            "the truncation point is not in this log"
        );
        self.space.truncate(to);
        self.appended = to;
        self.durable = to;
        self.void_write_in_flight();
        self.start_due_job(self.now_ms, out);
    }

    /// Voids the write in flight and cancels the pending durability mark.
    fn void_write_in_flight(&mut self) {
        self.unmarked_since_ms = None;
        if let Some(flight) = &mut self.in_flight {
            flight.void = true;
        }
    }

    /// Persists a promise. [`JournalEffect::Promised`] reports it once it is durable, or
    /// immediately if it already is. A promise that is superseded before its write starts is never
    /// reported.
    ///
    /// The epoch must not decrease. The cluster id may change only while there is no batch and no
    /// snapshot, and [`Journal::ready`] is false during that change.
    pub fn promise(&mut self, promise: EpochPromise, out: &mut Vec<JournalEffect>) {
        if self.failed {
            return;
        }
        let empty = self.appended == LogPosition::default()
            && self.in_flight.is_none()
            && self.space.without_snapshot();
        if self.space.promise(promise, empty) {
            out.push(JournalEffect::Promised(promise));
        }
        self.start_due_job(self.now_ms, out);
    }

    /// Persists the acknowledgement watermarks of as many disks as fit in the superblock.
    pub fn store_watermarks(&mut self, disks: &[AckWatermark], out: &mut Vec<JournalEffect>) {
        if !self.failed {
            self.space.store_watermarks(disks);
            // The first voters of a bootstrap share the write of the promise that follows.
            if disks.is_empty() || disks.iter().any(|seen| seen.zxid > Zxid::ZERO) {
                self.start_due_job(self.now_ms, out);
            }
        }
    }

    /// Returns whether the watermarks are durable and no superblock write is in flight.
    pub fn is_written_down(&self) -> bool {
        self.space.is_written_down()
    }

    /// Returns whether `IncomingSnapshot` may write this snapshot's file: it is newer than the
    /// local snapshot, and no file with its name is being removed. Otherwise, retry later or
    /// install the existing file.
    pub fn receivable(&self, pointer: &SnapshotPointer) -> bool {
        !self.failed && self.space.receivable(pointer)
    }

    /// Starts to free space for `bytes` more of a peer's snapshot, as for a local one. Returns
    /// false if they do not fit yet.
    pub fn expect_snapshot(&mut self, bytes: u64, out: &mut Vec<JournalEffect>) -> bool {
        let fits = self.space.expect_snapshot(bytes);
        if !self.failed {
            self.start_due_job(self.now_ms, out);
        }
        fits
    }

    pub fn is_freeing_space(&self) -> bool {
        self.space.is_freeing()
    }

    /// Removes the snapshots that recovery does not need. Call when a peer's snapshot could not be
    /// written: the free space is unknown if the log has a file system of its own.
    pub fn remove_old_snapshots(&mut self) {
        self.space.remove_old_snapshots();
    }

    /// Replaces the whole log with a complete, verified snapshot from a peer. One superblock write
    /// atomically records the snapshot and invalidates all existing segments.
    ///
    /// Nothing can be appended until [`JournalEffect::Installed`], and a write in flight is not
    /// reported as durable. The snapshot must not be older than what this server knows to be
    /// committed. A local snapshot in progress finishes normally and is then discarded.
    pub fn install(&mut self, pointer: SnapshotPointer, out: &mut Vec<JournalEffect>) {
        if self.failed {
            return;
        }
        self.space.install(pointer);
        self.void_write_in_flight();
        self.start_due_job(self.now_ms, out);
    }

    fn fail(&mut self, failure: DiskFailure, out: &mut Vec<JournalEffect>) {
        self.failed = true;
        out.push(JournalEffect::Fatal(failure));
    }

    /// Writes a durability mark after an idle period, and retries work that failed for lack of a
    /// resource. Call once after [`Journal::new`] to start the first jobs, then at each
    /// [`Journal::deadline_ms`].
    pub fn tick(&mut self, now_ms: u64, out: &mut Vec<JournalEffect>) {
        self.now_ms = now_ms;
        if self.failed {
            return;
        }
        self.start_due_job(now_ms, out);
        if let Some(LogWriteInFlight {
            op,
            slot,
            offset,
            frame,
            repeat_at_ms,
            ..
        }) = &mut self.in_flight
            && repeat_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some()
        {
            out.push(JournalEffect::Write {
                op: *op,
                slot: *slot,
                offset: *offset,
                frame: frame.clone(),
            });
        }
        let idle = self
            .unmarked_since_ms
            .is_some_and(|since| now_ms >= since + self.config.mark_idle_ms);
        if idle && self.in_flight.is_none() {
            let segment = *self
                .space
                .slots()
                .current()
                .expect("an unmarked batch is in the current segment");
            let here = LogLocation {
                sequence: segment.sequence,
                offset: self.end,
            };
            let mark = LocalHeader::new(&segment, self.end, 0, here).mark(self.appended);
            self.issue(
                LogWriteKind::Mark,
                &segment,
                self.end,
                LogWriteBuffer::Block(Arc::new(mark)),
                out,
            );
        }
    }

    /// Handles the completion of the last [`JournalEffect::Background`] job.
    pub fn background_done(
        &mut self,
        result: Result<(), Errno>,
        now_ms: u64,
        out: &mut Vec<JournalEffect>,
    ) {
        self.now_ms = now_ms;
        let switched = match self.space.job_done(result, now_ms) {
            Err(failure) => return self.fail(failure, out),
            Ok(_) if self.failed => return,
            Ok(switched) => switched,
        };
        out.extend(switched.promised.map(JournalEffect::Promised));
        if let Some(pointer) = switched.installed {
            self.appended = pointer.position;
            self.durable = pointer.position;
            out.push(JournalEffect::Installed(pointer));
        }
        self.start_due_job(now_ms, out);
    }

    /// Returns whether a snapshot is due and none is in progress.
    pub fn wants_snapshot(&self) -> bool {
        !self.failed
            && self.durable.zxid > self.space.floor()
            && self.space.wants_snapshot(self.now_ms)
    }

    /// Records the start of a snapshot, at a committed batch boundary after the snapshot in
    /// [`Journal::superblock`].
    pub fn snapshot_started(&mut self) {
        self.space.snapshot_started(self.now_ms);
    }

    /// Records that the snapshot in progress was cancelled and its file removed, because the state
    /// is being replaced.
    pub fn snapshot_cancelled(&mut self) {
        self.space.schedule.on_cancelled();
    }

    /// Handles the result of writing a snapshot (see `SnapshotFile::finish`). Only a disk failure
    /// is fatal.
    pub fn snapshot_written(
        &mut self,
        result: Result<SnapshotPointer, Errno>,
        now_ms: u64,
        out: &mut Vec<JournalEffect>,
    ) {
        self.now_ms = now_ms;
        match result {
            Ok(pointer) => self.space.snapshot_written(pointer, now_ms),
            Err(errno) if !errno.is_failure() => self.space.snapshot_refused(now_ms),
            Err(errno) => {
                let file = "snapshot".to_string();
                return self.fail(
                    DiskFailure {
                        file,
                        offset: 0,
                        errno,
                    },
                    out,
                );
            }
        }
        self.start_due_job(now_ms, out);
    }

    /// Panics if the state is inconsistent. For the simulator and tests.
    pub fn assert_invariants(&self) {
        self.space.assert_invariants();
        assert!(
            self.durable.zxid <= self.appended.zxid,
            "a batch is durable before it was appended"
        );

        if let Some(flight) = self.in_flight.as_ref().filter(|flight| !flight.void) {
            let current = self.space.slots().current().map(|segment| segment.slot);
            assert_eq!(Some(flight.slot), current, "a write left its segment");
        }
    }

    fn start_due_job(&mut self, now_ms: u64, out: &mut Vec<JournalEffect>) {
        out.extend(
            self.space
                .start_due_job(self.durable.zxid, now_ms)
                .map(JournalEffect::Background),
        );
    }
}
