//! Reads batches from the log for a peer or a consumer that lags behind what is in memory.
//!
//! Reads run on a background thread, concurrently with the `Journal`. A [`LogReaderMap`] describes
//! the log when the map was made, and each read verifies that the description still holds. A read
//! never returns a batch that was not durable or data from a reused segment.

use super::disk::{Disk, Errno};
use super::load::copy;
use super::release;
use super::scan::{
    LogSegment, ScanEnd, ScanFault, ScanFaultKind, ScanStep, SeekPoint, SegmentReader, SegmentScan,
};
use super::segment::{SegmentHeader, file_name};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchError, BatchHeader, LogPosition};
use falconer_wire::positions::DurablePosition;
use std::sync::Arc;

/// The log's segments in order, and its durable position. Cheap to clone and send to another
/// thread.
#[derive(Clone, Debug)]
pub struct LogReaderMap {
    pub(super) segments: Arc<[LogSegment]>,
    pub(super) segment_bytes: u64,
    pub(super) durable: LogPosition,
}

impl LogReaderMap {
    /// Returns the last position that [`read`] can reach with this map.
    pub fn durable(&self) -> DurablePosition {
        DurablePosition(self.durable)
    }
}

/// The reason why batches could not be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LogReadError {
    /// The position is not in the log. Either the peer needs a snapshot or the caller needs a newer
    /// map.
    #[error("the position is no longer in the log")]
    Gone,
    #[error("cannot read {path} at byte {offset}: {errno}")]
    Io {
        path: String,
        offset: u64,
        errno: Errno,
    },
    /// Durable data is corrupt.
    #[error("{path}: corrupt at byte {offset}")]
    Corrupt { path: String, offset: u64 },
}

/// Returns the fully validated batches after `after`, in order: as many as fit in `bytes_max`, but
/// at least one. The result is empty if `after` is the map's durable position.
///
/// A map does not notice a truncation, so it may return batches that have since been truncated.
/// After truncating the log, the caller must discard the results of earlier reads.
pub fn read<D: Disk>(
    disk: &D,
    map: &LogReaderMap,
    after: LogPosition,
    bytes_max: usize,
) -> Result<Vec<Batch>, LogReadError> {
    let mut batches = Vec::new();
    let mut bytes = 0;
    visit_frames(disk, map, after, |header, frame| {
        bytes += header.bytes as usize;
        let fits = batches.is_empty() || bytes <= bytes_max;
        if fits {
            batches.push(check_frame(frame)?);
        }
        Ok(fits)
    })?;
    Ok(batches)
}

/// Like [`read`], but passes each batch to `take` until that returns false.
pub fn for_each<D: Disk>(
    disk: &D,
    map: &LogReaderMap,
    after: LogPosition,
    mut take: impl FnMut(Batch) -> bool,
) -> Result<(), LogReadError> {
    visit_frames(disk, map, after, |_, frame| {
        check_frame(frame).map(&mut take)
    })
}

fn check_frame(frame: &[u8]) -> Result<Batch, BatchError> {
    Batch::check(copy(frame, AlignedBuf::with_capacity(frame.len())))
}

fn visit_frames<D: Disk>(
    disk: &D,
    map: &LogReaderMap,
    after: LogPosition,
    visit: impl FnMut(&BatchHeader, &[u8]) -> Result<bool, BatchError>,
) -> Result<(), LogReadError> {
    if after == map.durable {
        return Ok(());
    }
    let mut feed = LogRangeReader {
        disk,
        map,
        at: after,
        visit,
    };
    let holder = map
        .segments
        .iter()
        .rposition(|segment| segment.header.base.zxid <= after.zxid)
        .ok_or(LogReadError::Gone)?;
    for (index, segment) in map.segments.iter().enumerate().skip(holder) {
        let until = map
            .segments
            .get(index + 1)
            .map_or(map.durable, |next| next.header.base);
        if !feed.segment(segment, until)? || feed.at == map.durable {
            break;
        }
    }
    Ok(())
}

struct LogRangeReader<'d, D: Disk, V> {
    disk: &'d D,
    map: &'d LogReaderMap,
    /// Position of the last batch read, or the starting position.
    at: LogPosition,
    /// Receives each frame and returns whether to continue.
    visit: V,
}

impl<D: Disk, V: FnMut(&BatchHeader, &[u8]) -> Result<bool, BatchError>> LogRangeReader<'_, D, V> {
    /// Reads the segment up to `until`. Returns false if the visitor has stopped.
    fn segment(&mut self, segment: &LogSegment, until: LogPosition) -> Result<bool, LogReadError> {
        let slot = segment.header.slot;
        let opened = SegmentReader::open(self.disk, slot, self.map.segment_bytes)
            .map_err(|errno| self.io(slot, 0, errno))?;
        // A server restarts on corruption, and would lose the tree from which it replaces the file.
        let mut reader = opened.ok_or(LogReadError::Gone)?;
        self.check_not_reused(segment, &reader)?;
        let walk = SegmentScan::resume(segment.header, Some(until), segment.seek(self.at.zxid));
        match self.walk(segment, walk, &mut reader, until) {
            Ok(more) => more.ok_or(LogReadError::Gone),
            // The segment may have been reused during the read.
            Err(fault) => self
                .check_not_reused(segment, &reader)
                .and(Err(self.fault(slot, fault))),
        }
    }

    /// Checks that the segment has been neither reused nor released. Reuse starts by writing a
    /// header with a later generation, so any other unexpected header is corruption.
    fn check_not_reused(
        &self,
        segment: &LogSegment,
        reader: &SegmentReader<'_, D>,
    ) -> Result<(), LogReadError> {
        let slot = segment.header.slot;
        let block = reader
            .first_block()
            .map_err(|fault| self.fault(slot, fault))?;
        match SegmentHeader::decode(&block) {
            None if release::is_marked(&block, slot) => Err(LogReadError::Gone),
            Some(header) if header == segment.header => Ok(()),
            Some(header)
                if header.slot == slot && header.generation > segment.header.generation =>
            {
                Err(LogReadError::Gone)
            }
            _ => Err(LogReadError::Corrupt {
                path: self.disk.path(&file_name(slot)),
                offset: 0,
            }),
        }
    }

    /// Returns `None` if the starting position is not in the segment, and otherwise whether the
    /// visitor wants more.
    fn walk(
        &mut self,
        segment: &LogSegment,
        mut walk: SegmentScan,
        reader: &mut SegmentReader<'_, D>,
        until: LogPosition,
    ) -> Result<Option<bool>, ScanFault> {
        let ends_too_soon = |offset| ScanFault {
            offset,
            kind: ScanFaultKind::Inconsistent("the log ends prematurely"),
        };
        while walk.position.zxid < self.at.zxid {
            match walk.next(reader)? {
                ScanStep::Batch(..) => {}
                ScanStep::End(ScanEnd::Continued) => return Ok(None),
                ScanStep::End(_) => return Err(ends_too_soon(walk.offset)),
            }
        }
        if walk.position != self.at {
            return Ok(None);
        }
        while self.at != until {
            let offset = walk.offset;
            let ScanStep::Batch(header, frame) = walk.next(reader)? else {
                return Err(ends_too_soon(offset));
            };
            if !(self.visit)(&header, frame).map_err(|bad| ScanFault {
                offset,
                kind: ScanFaultKind::Batch(bad),
            })? {
                segment.note_read(SeekPoint {
                    after: self.at,
                    offset,
                });
                return Ok(Some(false));
            }
            self.at = walk.position;
        }
        Ok(Some(true))
    }

    fn io(&self, slot: u32, offset: u64, errno: Errno) -> LogReadError {
        LogReadError::Io {
            path: self.disk.path(&file_name(slot)),
            offset,
            errno,
        }
    }

    fn fault(&self, slot: u32, fault: ScanFault) -> LogReadError {
        match fault.kind {
            ScanFaultKind::Io(errno) => self.io(slot, fault.offset, errno),
            ScanFaultKind::Inconsistent(_) | ScanFaultKind::Batch(_) => LogReadError::Corrupt {
                path: self.disk.path(&file_name(slot)),
                offset: fault.offset,
            },
        }
    }
}
