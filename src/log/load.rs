//! Reads the recovered history: first the snapshot's chunks, then every later batch. The caller's
//! closures build the state from them.

use super::disk::Disk;
use super::error::{RecoveryError, io, to_recovery_error};
use super::recovery::RecoveredLog;
use super::scan::{ScanFault, ScanFaultKind, ScanStep, SegmentReader, SegmentScan};
use super::segment::file_name;
use super::snapshot;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::Batch;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::zxid::Zxid;

impl RecoveredLog {
    /// Returns the number of bytes that [`RecoveredLog::load_snapshot`] and
    /// [`RecoveredLog::replay`] read in total.
    pub fn bytes_to_load(&self) -> u64 {
        let segments = &self.segments[self.first_segment..];
        let log = (segments.len() as u64).saturating_sub(1) * self.superblock.segment_bytes;
        self.snapshot_bytes() + log + if segments.is_empty() { 0 } else { self.end }
    }

    fn snapshot_bytes(&self) -> u64 {
        self.snapshot.map_or(0, |s| s.bytes)
    }

    /// Calls `on_chunk` with each chunk of the snapshot, if there is one, and `progress` with the
    /// bytes done and the total. The chunks are valid only if this returns `Ok`.
    pub fn load_snapshot<D: Disk>(
        &self,
        disk: &D,
        on_chunk: impl FnMut(&[u8]),
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), RecoveryError> {
        let Some(pointer) = self.snapshot else {
            return Ok(());
        };
        let mut done = 0;
        let total = self.bytes_to_load();
        let name = pointer.file_name();
        let read = snapshot::read(disk, &name, self.superblock.cluster, on_chunk, |bytes| {
            done += bytes;
            progress(done, total);
        });
        let path = disk.path(&name);
        match read {
            Ok(found) if found == pointer => Ok(()),
            Ok(_) => Err(RecoveryError::Snapshot {
                path,
                bad: snapshot::SnapshotFileError::Other,
            }),
            Err(bad) => Err(RecoveryError::Snapshot { path, bad }),
        }
    }

    /// Calls `on_batch`, in order, with each fully validated batch after the snapshot whose last
    /// zxid is at most `until`. Reports `progress` like [`RecoveredLog::load_snapshot`]. A
    /// standalone server passes the tail's zxid.
    pub fn replay<D: Disk>(
        &self,
        disk: &D,
        until: Zxid,
        on_batch: impl FnMut(&Batch),
        progress: impl FnMut(u64, u64),
    ) -> Result<(), RecoveryError> {
        self.replay_after(
            disk,
            self.snapshot.map_or(Zxid::ZERO, |s| s.position.zxid),
            until,
            on_batch,
            progress,
        )
    }

    /// Like [`RecoveredLog::replay`], but starts at `after`, which must be a batch boundary and not
    /// before the snapshot.
    pub fn replay_after<D: Disk>(
        &self,
        disk: &D,
        after: Zxid,
        until: Zxid,
        mut on_batch: impl FnMut(&Batch),
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), RecoveryError> {
        let total = self.bytes_to_load();
        let first = self.segment_after(after);
        let mut replay = LogReplay::new(after, until);
        let skipped_bytes = self.snapshot_bytes()
            + (first - self.first_segment) as u64 * self.superblock.segment_bytes;
        let take = |batch: Batch| {
            on_batch(&batch);
            Some(batch.into_buffer())
        };
        replay.run(self, disk, first, take, |done| {
            progress(skipped_bytes + done, total)
        })?;
        assert!(
            until < self.tail.zxid || replay.reached == self.tail.zxid,
            "replay must end at the recovered tail of the log"
        );
        progress(total, total);
        Ok(())
    }

    /// Loads all batches from `after` to the tail into memory. `after` must be a batch boundary and
    /// not before the snapshot. With [`RecoveredLog::committed`], these are the logged batches that
    /// are not known to be committed.
    pub fn pending<D: Disk>(&self, disk: &D, after: Zxid) -> Result<Vec<Batch>, RecoveryError> {
        let mut batches = Vec::new();
        let take = |batch: Batch| {
            batches.push(batch);
            None
        };
        LogReplay::new(after, Zxid::MAX).run(
            self,
            disk,
            self.segment_after(after),
            take,
            |_| (),
        )?;
        Ok(batches)
    }

    /// Returns the index of the segment in which the log continues after `zxid`.
    fn segment_after(&self, zxid: Zxid) -> usize {
        self.segments
            .iter()
            .rposition(|segment| segment.header.base.zxid <= zxid)
            .unwrap_or(0)
            .max(self.first_segment)
    }
}

/// Reads the whole batches in a range of zxids.
struct LogReplay {
    /// The last zxid passed to the caller.
    reached: Zxid,
    until: Zxid,
    spare: AlignedBuf,
}

impl LogReplay {
    fn new(after: Zxid, until: Zxid) -> LogReplay {
        LogReplay {
            reached: after,
            until,
            spare: AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
        }
    }

    /// Passes each batch to `take`, which may return its buffer for reuse. `progress` receives the
    /// bytes done since segment `first`.
    fn run<D: Disk>(
        &mut self,
        found: &RecoveredLog,
        disk: &D,
        first: usize,
        mut take: impl FnMut(Batch) -> Option<AlignedBuf>,
        mut progress: impl FnMut(u64),
    ) -> Result<(), RecoveryError> {
        let bytes = found.superblock.segment_bytes;
        for (index, segment) in found.segments.iter().enumerate().skip(first) {
            let slot = segment.header.slot;
            let next = found.segments.get(index + 1).map(|next| next.header.base);
            let opened = SegmentReader::open(disk, slot, bytes)
                .map_err(|errno| io(disk, &file_name(slot), 0, errno))?;
            let reader = opened.expect("recovery has read this file");
            let done = (index - first) as u64 * bytes;
            let scan = SegmentScan::resume(segment.header, next, segment.seek(self.reached));
            let run = self.segment(scan, reader, &mut take, |offset| progress(done + offset));
            run.map_err(|fault| to_recovery_error(disk, slot, self.reached, fault))?;
        }
        Ok(())
    }

    fn segment<D: Disk>(
        &mut self,
        mut scan: SegmentScan,
        mut reader: SegmentReader<'_, D>,
        take: &mut impl FnMut(Batch) -> Option<AlignedBuf>,
        mut progress: impl FnMut(u64),
    ) -> Result<(), ScanFault> {
        while let ScanStep::Batch(batch, frame) = scan.next(&mut reader)? {
            if batch.first_zxid <= self.reached {
                continue;
            }
            if batch.last_zxid > self.until {
                break;
            }
            let offset = scan.offset - frame.len() as u64;
            let spare = std::mem::replace(&mut self.spare, AlignedBuf::with_capacity(0));
            let checked = Batch::check(copy(frame, spare)).map_err(|bad| ScanFault {
                offset,
                kind: ScanFaultKind::Batch(bad),
            })?;
            self.reached = batch.last_zxid;
            self.spare = take(checked).unwrap_or_else(|| AlignedBuf::with_capacity(0));
            progress(scan.offset);
        }
        Ok(())
    }
}

/// Copies a frame, reusing `spare` if it is large enough.
pub(super) fn copy(frame: &[u8], spare: AlignedBuf) -> AlignedBuf {
    let mut buf = if frame.len() <= spare.len() {
        spare
    } else {
        AlignedBuf::with_capacity(frame.len())
    };
    buf[..frame.len()].copy_from_slice(frame);
    buf
}
