//! Passes the journal's writes to the ring, one at a time.
//!
//! A write that has a record of the [`newest`] segment goes out together with it, and completes only
//! when both are durable.

use crate::data_dir::{FileDisk, OpenSegment, lock_for_ring, unlock_after_ring};
use crate::ring::{IoRing, WriteTarget};
use falconer_log::disk::Errno;
use falconer_log::segment::{FIRST_FRAME, SegmentHeader};
use falconer_log::superblock::Superblock;
use falconer_log::{LogWriteBuffer, LogWriteId, newest};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After the log was idle for this long, a worker submits the next write. The submission updates the
/// file's mtime, which blocks if the disk has hung in the meantime and stalled the file system's
/// journal. Under load, a write in flight hangs first, and no further one is submitted.
const IDLE_BEFORE_WORKER: Duration = Duration::from_millis(250);

/// The contents of a `PipelineEffect::Write`.
pub(super) struct LogWrite {
    pub op: LogWriteId,
    pub slot: u32,
    pub offset: u64,
    pub frame: LogWriteBuffer,
}

pub(super) struct LogWriter {
    disk: Arc<FileDisk>,
    /// The segment and the offset of the last write.
    last_write: Option<(Arc<OpenSegment>, u64)>,
    /// The number of ring operations that the write in flight still waits for.
    pending: u32,
    /// The record of the newest segment, if one of them writes it.
    record_file: Option<Arc<File>>,
    /// The gravest error of the others.
    error: Option<Errno>,
    last_started: Instant,
    last_bytes: usize,
}

impl LogWriter {
    pub(super) fn new(disk: Arc<FileDisk>) -> LogWriter {
        LogWriter {
            disk,
            last_write: None,
            pending: 0,
            record_file: None,
            error: None,
            last_started: Instant::now(),
            last_bytes: 0,
        }
    }

    /// Starts a write. After an error, no completion follows.
    pub(super) fn start(
        &mut self,
        ring: &mut IoRing,
        write: LogWrite,
        superblock: &Superblock,
        is_worth_a_worker: bool,
    ) -> Result<(), Errno> {
        assert_eq!(self.pending, 0, "one log write at a time");
        let LogWrite {
            op,
            slot,
            offset,
            frame,
        } = write;

        let segment = self.segment_for(offset, &frame, superblock)?;
        assert_eq!(segment.header.slot, slot, "frames go to the newest segment");
        let target = durably(&segment.file, offset);
        self.last_write = Some((segment, offset));

        self.last_bytes = frame.byte_count();
        let now = Instant::now();
        let may_block = now - std::mem::replace(&mut self.last_started, now) >= IDLE_BEFORE_WORKER;
        let submit = if is_worth_a_worker || may_block {
            IoRing::write_on_worker
        } else {
            IoRing::write
        };

        if let Some(record) = newest::record_for(superblock, offset, &frame)
            && let Some(file) = self.disk.newest_record()
        {
            let record = Arc::new(record);
            lock_for_ring(&file, newest::FILE_NAME);
            self.pending += 1;
            submit(ring, op.0, durably(&file, 0), LogWriteBuffer::Block(record));
            self.record_file = Some(file);
        }

        self.pending += 1;
        submit(ring, op.0, target, frame);
        Ok(())
    }

    fn segment_for(
        &mut self,
        offset: u64,
        frame: &LogWriteBuffer,
        superblock: &Superblock,
    ) -> Result<Arc<OpenSegment>, Errno> {
        let last = self.last_write.take().map(|(segment, _)| segment);

        // A slot's file may have been replaced since its last use, so a header opens it again.
        if offset < FIRST_FRAME {
            let header = SegmentHeader::decode(frame.bytes()).expect("block 0 is a header");
            return self.disk.begin_segment(header, superblock.segment_bytes);
        }

        if offset == FIRST_FRAME {
            self.disk.leave_earlier_segments();
        }
        let newest = last.or_else(|| self.disk.newest_segment());
        Ok(newest.expect("a frame follows a header"))
    }

    pub(super) fn is_writing(&self) -> bool {
        self.pending > 0
    }

    /// Returns the result of the write in flight, if it has completed.
    pub(super) fn next_completion(
        &mut self,
        ring: &mut IoRing,
    ) -> Option<(LogWriteId, Result<(), Errno>)> {
        while self.pending > 0 {
            let written = ring.next_written()?;
            if written.errno != 0 && !self.error.is_some_and(Errno::is_failure) {
                self.error = Some(Errno(written.errno));
            }
            self.pending -= 1;
            if self.pending == 0 {
                if let Some(file) = self.record_file.take() {
                    unlock_after_ring(&file);
                }
                self.disk.on_log_written(self.last_bytes, self.last_started);
                if let (Some((segment, offset)), None) = (&self.last_write, self.error) {
                    segment.on_written(*offset);
                }
                return Some((
                    LogWriteId(written.op),
                    self.error.take().map_or(Ok(()), Err),
                ));
            }
        }
        None
    }
}

fn durably(file: &File, offset: u64) -> WriteTarget {
    WriteTarget {
        file: file.as_raw_fd(),
        offset,
        dsync: true,
    }
}
