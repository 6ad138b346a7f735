//! Scans the frames of one segment and reports where and why they end.
//!
//! Recovery uses it to verify checksums and the hash chain, and replay to read the batches. The
//! scan collects the evidence; `recovery` decides whether an end is a torn tail or corruption.

use super::disk::{Disk, Errno};
use super::segment::{FIRST_FRAME, LocalHeader, LogLocation, SegmentHeader, file_name};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{BatchError, BatchHeader, LOCAL_HEADER_BYTES, LogPosition};
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::zxid::Zxid;
use std::sync::{Arc, Mutex};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Read size, large enough to reach a disk's full throughput.
const READ_BYTES: usize = 1 << 20;

/// A failed scan, with the byte offset in the segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ScanFault {
    pub offset: u64,
    pub kind: ScanFaultKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ScanFaultKind {
    Io(Errno),
    /// A frame has a valid checksum but is inconsistent with the log.
    Inconsistent(&'static str),
    Batch(BatchError),
}

/// A buffered sequential reader of one segment file.
pub(super) struct SegmentReader<'d, D: Disk> {
    disk: &'d D,
    file: D::File,
    bytes: u64,
    buf: AlignedBuf,
    start: u64,
    filled: usize,
}

impl<'d, D: Disk> SegmentReader<'d, D> {
    /// Opens a segment. Returns `None` if the file is missing or shorter than `bytes`. An oversized
    /// frame may have extended it.
    pub(super) fn open(
        disk: &'d D,
        slot: u32,
        bytes: u64,
    ) -> Result<Option<SegmentReader<'d, D>>, Errno> {
        let Some(file) = disk.open(&file_name(slot))? else {
            return Ok(None);
        };
        let file_bytes = disk.len(&file)?;
        if file_bytes < bytes {
            return Ok(None);
        }
        let bytes = file_bytes - file_bytes % BLOCK;
        let buf = AlignedBuf::with_capacity(READ_BYTES.min(bytes as usize));
        Ok(Some(SegmentReader {
            disk,
            file,
            bytes,
            buf,
            start: 0,
            filled: 0,
        }))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads the current first block from the file, bypassing the buffer.
    pub(super) fn first_block(&self) -> Result<AlignedBuf, ScanFault> {
        let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
        let read = self.disk.read_at(&self.file, 0, &mut block);
        read.map_err(|errno| ScanFault {
            offset: 0,
            kind: ScanFaultKind::Io(errno),
        })?;
        Ok(block)
    }

    /// Returns `len` bytes at `offset`. The range must be block-aligned and inside the file.
    pub(super) fn view(&mut self, offset: u64, len: usize) -> Result<&[u8], ScanFault> {
        assert!(
            offset + len as u64 <= self.bytes,
            "read past the end of the segment"
        );
        let inside = offset >= self.start && offset + len as u64 <= self.start + self.filled as u64;
        if !inside {
            self.fill(offset, len)?;
        }
        let at = (offset - self.start) as usize;
        Ok(&self.buf[at..at + len])
    }

    fn fill(&mut self, offset: u64, len: usize) -> Result<(), ScanFault> {
        if len > self.buf.len() {
            self.buf = AlignedBuf::with_capacity(len);
        }
        let want = (self.buf.len() as u64).min(self.bytes - offset) as usize;
        self.filled = 0;
        let read = self.disk.read_at(&self.file, offset, &mut self.buf[..want]);
        read.map_err(|errno| ScanFault {
            offset,
            kind: ScanFaultKind::Io(errno),
        })?;
        self.start = offset;
        self.filled = want;
        Ok(())
    }
}

/// A seek point: the frame at `offset` follows the batch `after`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SeekPoint {
    pub after: LogPosition,
    pub offset: u64,
}

/// A segment of the log with its seek points, in order and about [`SEEK_BYTES`] apart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LogSegment {
    pub header: SegmentHeader,
    pub seeks: Arc<Vec<SeekPoint>>,
    /// Set if startup has not scanned the segment, which then has no seek points.
    last_read: Option<LastRead>,
}

/// Where the last read of a segment stopped. All copies of the segment share it, and it is no part
/// of their value.
#[derive(Clone, Default, Debug)]
struct LastRead(Arc<Mutex<Option<SeekPoint>>>);

impl PartialEq for LastRead {
    fn eq(&self, _: &LastRead) -> bool {
        true
    }
}

impl Eq for LastRead {}

/// Minimum distance between seek points.
const SEEK_BYTES: u64 = 1 << 20;

impl LogSegment {
    pub(super) fn new(header: SegmentHeader) -> LogSegment {
        LogSegment {
            header,
            seeks: Arc::default(),
            last_read: None,
        }
    }

    pub(super) fn unscanned(header: SegmentHeader) -> LogSegment {
        LogSegment {
            last_read: Some(LastRead::default()),
            ..LogSegment::new(header)
        }
    }

    /// Lets the next read of an unscanned segment start where this one stops.
    pub(super) fn note_read(&self, seek: SeekPoint) {
        if let Some(last) = &self.last_read {
            *last.0.lock().expect("lock poisoned") = Some(seek);
        }
    }

    /// Records that the frame at `offset` follows the batch `after`. Offsets must ascend.
    pub(super) fn note(&mut self, after: LogPosition, offset: u64) {
        let last = self.seeks.last().map_or(FIRST_FRAME, |seek| seek.offset);
        if offset >= last + SEEK_BYTES {
            Arc::make_mut(&mut self.seeks).push(SeekPoint { after, offset });
        }
    }

    /// Returns the last seek point at or before zxid `after`.
    pub(super) fn seek(&self, after: Zxid) -> SeekPoint {
        let first = SeekPoint {
            after: self.header.base,
            offset: FIRST_FRAME,
        };
        let last_read = self
            .last_read
            .as_ref()
            .and_then(|last| *last.0.lock().expect("lock poisoned"));
        self.seeks
            .iter()
            .copied()
            .chain(last_read)
            .take_while(|seek| seek.after.zxid <= after)
            .last()
            .unwrap_or(first)
    }
}

/// The reason why a scan ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ScanEnd {
    /// The next segment continues from here. Any later frames in this segment were truncated.
    Continued,
    /// Zeros or the end of the file follow.
    Clean,
    /// A frame of an earlier generation.
    Stale,
    /// A frame of this generation whose body fails its checksum.
    Torn,
    /// Unrecognized bytes follow.
    Garbage,
}

/// The result of one scan step.
pub(super) enum ScanStep<'a> {
    /// A batch header and the whole frame, starting with the local header.
    Batch(BatchHeader, &'a [u8]),
    End(ScanEnd),
}

/// A scan of one segment.
pub(super) struct SegmentScan {
    segment: SegmentHeader,
    /// The base of the next segment, where the scan stops.
    until: Option<LogPosition>,
    /// Offset of the next frame.
    pub offset: u64,
    /// Position of the last batch scanned.
    pub position: LogPosition,
    /// False if the last frame scanned was a batch rather than a durability mark.
    pub marked: bool,
    /// The last batch that a later frame records as durable.
    pub vouched: LogPosition,
}

impl SegmentScan {
    /// Starts a scan at the first frame. It ends at `until`, or where the frames end.
    pub(super) fn new(segment: SegmentHeader, until: Option<LogPosition>) -> SegmentScan {
        SegmentScan {
            segment,
            until,
            offset: FIRST_FRAME,
            position: segment.base,
            marked: true,
            vouched: segment.base,
        }
    }

    /// Like [`SegmentScan::new`], but starts at `seek`.
    pub(super) fn resume(
        segment: SegmentHeader,
        until: Option<LogPosition>,
        seek: SeekPoint,
    ) -> SegmentScan {
        SegmentScan {
            offset: seek.offset,
            position: seek.after,
            ..SegmentScan::new(segment, until)
        }
    }

    pub(super) fn place(&self) -> LogLocation {
        LogLocation {
            sequence: self.segment.sequence,
            offset: self.offset,
        }
    }

    fn fault(&self, kind: ScanFaultKind) -> ScanFault {
        ScanFault {
            offset: self.offset,
            kind,
        }
    }

    /// Returns the next batch, skipping durability marks.
    pub(super) fn next<'a, D: Disk>(
        &mut self,
        reader: &'a mut SegmentReader<'_, D>,
    ) -> Result<ScanStep<'a>, ScanFault> {
        loop {
            if self.until == Some(self.position) {
                return Ok(ScanStep::End(ScanEnd::Continued));
            }
            let local = self.header_here(reader)?;
            if local.is_ok_and(|local| local.durable_upto == self.place()) {
                self.vouched = self.position;
            }
            let frame_bytes = match local {
                Err(end) => return Ok(ScanStep::End(end)),
                Ok(local) if local.length == 0 => {
                    self.offset += BLOCK;
                    self.marked = true;
                    continue;
                }
                Ok(local) => local.frame_bytes(),
            };
            let frame = reader.view(self.offset, frame_bytes as usize)?;
            let header = BatchHeader::decode(&frame[LOCAL_HEADER_BYTES..])
                .map_err(|bad| self.fault(ScanFaultKind::Batch(bad)))?;
            self.check_follows(&header, frame_bytes)?;
            self.offset += frame_bytes;
            self.position = LogPosition {
                zxid: header.last_zxid,
                chain: header.chain,
            };
            self.marked = false;
            return Ok(ScanStep::Batch(header, frame));
        }
    }

    /// Returns the local header of the intact frame at the current offset, or the reason why there
    /// is none.
    fn header_here<D: Disk>(
        &self,
        reader: &mut SegmentReader<'_, D>,
    ) -> Result<Result<LocalHeader, ScanEnd>, ScanFault> {
        if self.offset + BLOCK > reader.bytes() {
            return Ok(Err(ScanEnd::Clean));
        }
        let block = reader.view(self.offset, BLOCK_BYTES)?;
        let Some(local) = LocalHeader::decode(block) else {
            let clean = block.iter().all(|byte| *byte == 0);
            return Ok(Err(if clean {
                ScanEnd::Clean
            } else {
                ScanEnd::Garbage
            }));
        };
        if !local.belongs(&self.segment, self.offset) {
            return Ok(Err(ScanEnd::Stale));
        }
        if self.offset + local.frame_bytes() > reader.bytes() {
            // The write that extends the file may have been interrupted.
            if self.offset == FIRST_FRAME {
                return Ok(Err(ScanEnd::Torn));
            }
            return Err(self.fault(ScanFaultKind::Inconsistent(
                "a frame is longer than its segment",
            )));
        }
        let frame = reader.view(self.offset, local.frame_bytes() as usize)?;
        Ok(if local.body_intact(frame) {
            Ok(local)
        } else {
            Err(ScanEnd::Torn)
        })
    }

    fn check_follows(&self, header: &BatchHeader, frame_bytes: u64) -> Result<(), ScanFault> {
        let inconsistent = |why| Err(self.fault(ScanFaultKind::Inconsistent(why)));
        let length = (LOCAL_HEADER_BYTES as u64 + u64::from(header.bytes)).next_multiple_of(BLOCK);
        let last = self.position.zxid;
        let first = header.first_zxid;
        if header.cluster != self.segment.cluster {
            return inconsistent("a batch belongs to another cluster");
        }
        if length != frame_bytes {
            return inconsistent("a batch and its frame differ in length");
        }
        if header.prev_chain != self.position.chain {
            return inconsistent("a batch does not continue the hash chain");
        }
        if first != last.next() && first.epoch() <= last.epoch() {
            return inconsistent("zxids are missing");
        }
        Ok(())
    }

    /// Searches the rest of the segment for evidence that the log cannot end at the current offset.
    /// Evidence is a frame of this generation that records a later offset as durable, one at the
    /// wrong offset, or the header of the next segment. The last two are misdirected writes, which
    /// may have overwritten durable data.
    ///
    /// If there is no evidence, returns the offsets of the frames that were written together with
    /// the missing one.
    pub(super) fn find_later_frames<D: Disk>(
        &self,
        reader: &mut SegmentReader<'_, D>,
    ) -> Result<Result<Vec<u64>, &'static str>, ScanFault> {
        let mut offset = self.offset;
        let mut orphans = Vec::new();
        while offset + BLOCK <= reader.bytes() {
            let block = reader.view(offset, BLOCK_BYTES)?;
            if let Some(local) =
                LocalHeader::decode(block).filter(|local| local.is_of(&self.segment))
            {
                if local.at.offset != offset {
                    return Ok(Err(
                        "a misdirected write left a frame at the wrong offset, here or later in the segment",
                    ));
                }
                if local.durable_upto > self.place() {
                    return Ok(Err("a later frame records this data as durable"));
                }
                orphans.push(offset);
            } else if self.segment.is_continued_by(block) {
                return Ok(Err(
                    "a misdirected write left the next segment's header here or later in the segment",
                ));
            }
            offset += BLOCK;
        }
        Ok(Ok(orphans))
    }
}

/// Calls `found` with every intact, correctly placed local header in the file, of any generation.
pub(super) fn any_headers<D: Disk>(
    reader: &mut SegmentReader<'_, D>,
    mut found: impl FnMut(LocalHeader, Option<BatchHeader>),
) -> Result<(), ScanFault> {
    let mut offset = FIRST_FRAME;
    while offset + BLOCK <= reader.bytes() {
        let block = reader.view(offset, BLOCK_BYTES)?;
        if let Some(local) = LocalHeader::decode(block).filter(|local| local.at.offset == offset) {
            found(
                local,
                BatchHeader::decode(&block[LOCAL_HEADER_BYTES..]).ok(),
            );
        }
        offset += BLOCK;
    }
    Ok(())
}
