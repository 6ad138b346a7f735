//! Scans the log from the snapshot to its end and checks that the end is legitimate. Read-only.
//!
//! Segments older than the snapshot are also scanned, for lagging peers. Corrupt ones are dropped,
//! because recovery does not need them. A starting server scans only the last few, and a peer that
//! lags further gets the snapshot. The others are verified when they are read.

use super::disk::Disk;
use super::error::{RecoveryError, corrupt, io, to_recovery_error};
use super::scan::{
    LogSegment, ScanEnd, ScanFault, ScanStep, SegmentReader, SegmentScan, any_headers,
};
use super::segment::{FIRST_FRAME, SegmentHeader, file_name};
use super::superblock::Superblock;
use falconer_wire::batch::{BatchHeader, LogPosition};
use falconer_wire::zxid::Zxid;

/// Totals of the batches logged since the snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct LogGrowth {
    pub payload_bytes: u64,
    pub frame_bytes: u64,
    pub txns: u64,
}

impl LogGrowth {
    pub(super) fn add(&mut self, batch: &BatchHeader, frame_bytes: u64) {
        self.payload_bytes += u64::from(batch.bytes);
        self.frame_bytes += frame_bytes;
        self.txns += u64::from(batch.count);
    }
}

/// The result of scanning the log from the snapshot on.
pub(super) struct ScannedLog {
    pub tail: LogPosition,
    /// The highest commit watermark in any batch.
    pub committed: Zxid,
    pub end: u64,
    pub marked: bool,
    pub vouched: LogPosition,
    pub since: LogGrowth,
    pub cut: Option<(String, u64)>,
    /// Offsets of frames in the last segment that lie beyond the end of the log.
    pub orphans: Vec<u64>,
    pub segments: Vec<LogSegment>,
    /// Every batch boundary, including the base of the first segment.
    pub positions: Vec<LogPosition>,
}

pub(super) fn open<'d, D: Disk>(
    disk: &'d D,
    superblock: &Superblock,
    slot: u32,
) -> Result<SegmentReader<'d, D>, RecoveryError> {
    let opened = SegmentReader::open(disk, slot, superblock.segment_bytes)
        .map_err(|e| io(disk, &file_name(slot), 0, e))?;
    Ok(opened.expect("the segment's header was just read"))
}

/// Verifies checksums and the hash chain across the segments in `run`. `floor` is the snapshot's
/// position, or the start of the history. `on_frame` receives each batch after it.
pub(super) fn scan_log<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    run: &[SegmentHeader],
    floor: LogPosition,
    mut on_frame: impl FnMut(&[u8]),
) -> Result<ScannedLog, RecoveryError> {
    let mut log = ScannedLog {
        tail: floor,
        committed: floor.zxid,
        end: FIRST_FRAME,
        marked: true,
        vouched: floor,
        since: LogGrowth::default(),
        cut: None,
        orphans: Vec::new(),
        segments: Vec::new(),
        positions: vec![run.first().map_or(floor, |first| first.base)],
    };
    for (index, header) in run.iter().enumerate() {
        log.segment(
            disk,
            superblock,
            header,
            run.get(index + 1),
            floor,
            &mut on_frame,
        )?;
    }
    // The superblock's snapshot was taken from this log too, even if its file is unusable.
    let mut snapshots =
        std::iter::once(floor).chain(superblock.snapshot.map(|pointer| pointer.position));
    match (
        snapshots.find(|position| !log.positions.contains(position)),
        run.last(),
    ) {
        (Some(position), Some(last)) => {
            let is_short = log.tail.zxid < position.zxid;
            let why = if is_short {
                "the log ends before the snapshot"
            } else {
                "the log and the snapshot have different histories"
            };
            Err(corrupt(disk, last.slot, log.end, log.tail.zxid, why))
        }
        _ => Ok(log),
    }
}

impl ScannedLog {
    fn segment<D: Disk>(
        &mut self,
        disk: &D,
        superblock: &Superblock,
        header: &SegmentHeader,
        next: Option<&SegmentHeader>,
        floor: LogPosition,
        on_frame: &mut impl FnMut(&[u8]),
    ) -> Result<(), RecoveryError> {
        let slot = header.slot;
        let mut reader = open(disk, superblock, slot)?;
        let mut scan = SegmentScan::new(*header, next.map(|next| next.base));
        let mut segment = LogSegment::new(*header);
        let end = loop {
            match scan
                .next(&mut reader)
                .map_err(|fault| to_recovery_error(disk, slot, scan.position.zxid, fault))?
            {
                ScanStep::End(end) => break end,
                ScanStep::Batch(batch, frame) => {
                    if batch.first_zxid > floor.zxid {
                        self.since.add(&batch, frame.len() as u64);
                        on_frame(frame);
                    }
                    self.committed = self.committed.max(batch.committed);
                    self.positions.push(scan.position);
                    segment.note(scan.position, scan.offset);
                }
            }
        };
        self.orphans = check_end(disk, &mut reader, &scan, end, next.is_some(), slot)?;
        self.tail = scan.position;
        self.end = scan.offset;
        self.marked = scan.marked;
        self.vouched = scan.vouched;
        let torn = next.is_none() && matches!(end, ScanEnd::Torn | ScanEnd::Garbage);
        self.cut = torn.then(|| (disk.path(&file_name(slot)), scan.offset));
        self.segments.push(segment);
        Ok(())
    }

    /// Prepends segments older than the snapshot, back to the first unreadable one. Scans at most
    /// `scanned_max` of them. Returns the slots of the segments left out.
    pub(super) fn reach_back<D: Disk>(
        &mut self,
        disk: &D,
        superblock: &Superblock,
        older: &[SegmentHeader],
        scanned_max: usize,
    ) -> Vec<u32> {
        let unscanned = older.len().saturating_sub(scanned_max);
        for (index, header) in older.iter().enumerate().skip(unscanned).rev() {
            let base = self.positions[0];
            let Some((segment, ends)) = read_older(disk, superblock, header, base) else {
                return older[..=index].iter().map(|header| header.slot).collect();
            };
            self.segments.insert(0, segment);
            self.positions.splice(0..1, ends);
        }
        self.segments.splice(
            0..0,
            older[..unscanned]
                .iter()
                .copied()
                .map(LogSegment::unscanned),
        );
        Vec::new()
    }
}

/// Reads a segment older than the snapshot and returns its batch boundaries from its base to
/// `until`, or `None` if it is unreadable.
fn read_older<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    header: &SegmentHeader,
    until: LogPosition,
) -> Option<(LogSegment, Vec<LogPosition>)> {
    let mut reader = SegmentReader::open(disk, header.slot, superblock.segment_bytes).ok()??;
    let mut scan = SegmentScan::new(*header, Some(until));
    let mut segment = LogSegment::new(*header);
    let mut ends = vec![header.base];
    loop {
        match scan.next(&mut reader).ok()? {
            ScanStep::Batch(..) => {
                ends.push(scan.position);
                segment.note(scan.position, scan.offset);
            }
            ScanStep::End(ScanEnd::Continued) => return Some((segment, ends)),
            ScanStep::End(_) => return None,
        }
    }
}

/// Checks that a segment's frames may end here. An inner segment must reach the base of the next.
/// In the last segment, no later frame may record anything beyond this point as durable. Returns
/// the offsets of the later frames.
fn check_end<D: Disk>(
    disk: &D,
    reader: &mut SegmentReader<'_, D>,
    scan: &SegmentScan,
    end: ScanEnd,
    in_the_middle: bool,
    slot: u32,
) -> Result<Vec<u64>, RecoveryError> {
    let after = scan.position.zxid;
    if end == ScanEnd::Continued {
        return Ok(Vec::new());
    }
    if in_the_middle {
        return Err(corrupt(
            disk,
            slot,
            scan.offset,
            after,
            "the batch that precedes the next segment is missing",
        ));
    }
    match scan
        .find_later_frames(reader)
        .map_err(|fault: ScanFault| to_recovery_error(disk, slot, after, fault))?
    {
        Err(why) => Err(corrupt(disk, slot, scan.offset, after, why)),
        Ok(orphans) => Ok(orphans),
    }
}

/// Checks that a slot with an unreadable header is blank. A header torn at the start of reuse has
/// no frames of its generation, so a frame newer than every known segment proves corruption.
pub(super) fn check_no_hidden_frames<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    slot: u32,
    last: Option<&SegmentHeader>,
    tail_zxid: Zxid,
) -> Result<(), RecoveryError> {
    let mut reader = open(disk, superblock, slot)?;
    let last = last.map_or(superblock.log_floor.saturating_sub(1), |header| {
        header.generation
    });
    let mut hidden = false;
    any_headers(&mut reader, |local, _| hidden |= local.generation > last)
        .map_err(|fault| to_recovery_error(disk, slot, tail_zxid, fault))?;
    if hidden {
        return Err(corrupt(
            disk,
            slot,
            0,
            tail_zxid,
            "the segment contains batches but its header is unreadable",
        ));
    }
    Ok(())
}
