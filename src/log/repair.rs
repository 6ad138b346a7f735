//! Repairs corruption in the middle of the log with batches from peers.
//!
//! The hash chain identifies the missing batches: the first intact frame after the corruption names
//! its predecessor, which names its own, and so on. The fetched batches are byte-identical to the
//! originals, so all earlier promises and acknowledgements remain valid.
//!
//! ```text
//! startup -> corruption -> `open` returns a CorruptRange, loads nothing -> fetch each MissingBatch from peers -> `fill` -> startup
//! ```
//! Corruption whose contents the hash chain does not identify is not repaired here.

use super::directory::read_superblock;
use super::disk::{Disk, Errno};
use super::error::{LogCorruption, RecoveryError, to_recovery_error};
use super::load::copy;
use super::reader::{LogReadError, LogReaderMap};
use super::recovery::{RecoveredLog, SnapshotVerdict, sync_and_inspect, without_verdict};
use super::scan::{LogSegment, ScanFault, ScanFaultKind, ScanStep, SegmentReader, SegmentScan};
use super::segment::{FIRST_FRAME, LocalHeader, LogLocation, SegmentHeader, file_name};
use super::slots::SegmentSlots;
use super::superblock::Superblock;
use super::verify;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchHeader, LOCAL_HEADER_BYTES, LogPosition};
use falconer_wire::limits::BLOCK_BYTES;

pub use super::corrupt_range::{CorruptRange, MissingBatch};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Like `super::recovery::open_as`, for a member of an ensemble. Corruption that peers can repair
/// is not an error: the result then has a [`CorruptRange`] and no history.
pub fn open<D: Disk>(
    disk: &D,
    is_new: bool,
    settled: impl FnOnce(),
) -> Result<RecoveredLog, RecoveryError> {
    let found = inspect(disk, without_verdict(settled))?.next_run(is_new);
    found.begin_run(disk)?;
    Ok(found)
}

/// The part of [`open`] that modifies nothing.
pub fn inspect<D: Disk>(
    disk: &D,
    settled: impl FnOnce() -> Option<SnapshotVerdict>,
) -> Result<RecoveredLog, RecoveryError> {
    accept_repairable(disk, sync_and_inspect(disk, settled))
}

/// Turns corruption that peers can repair into a result with a [`CorruptRange`].
pub fn accept_repairable<D: Disk>(
    disk: &D,
    inspected: Result<RecoveredLog, RecoveryError>,
) -> Result<RecoveredLog, RecoveryError> {
    match inspected {
        Err(RecoveryError::Corrupt(corruption)) => match scan_for_repair(disk, &corruption)? {
            Some(found) => Ok(found),
            None => Err(RecoveryError::Corrupt(corruption)),
        },
        other => other,
    }
}

/// Finds the first corrupt range and indexes the readable parts of the log for peers. Returns
/// `None` if it cannot be repaired.
fn scan_for_repair<D: Disk>(
    disk: &D,
    corruption: &LogCorruption,
) -> Result<Option<RecoveredLog>, RecoveryError> {
    let (superblock, spare) = read_superblock(disk)?;
    let Ok(slots) = SegmentSlots::read(disk, &superblock) else {
        return Ok(None);
    };
    let Some(index) = slots
        .run
        .iter()
        .position(|header| header.slot == corruption.slot)
    else {
        return Ok(None);
    };
    let next = slots.run.get(index + 1).map(|next| next.base);
    let Some(range) = find_corrupt_range(
        disk,
        &superblock,
        &slots.run[index],
        next,
        corruption.offset,
    )?
    else {
        return Ok(None);
    };
    if holds_last_write(
        disk,
        &superblock,
        &range,
        slots.run.last().unwrap_or(&range.segment),
    )? {
        return Ok(None);
    }
    let segments = slots
        .run
        .iter()
        .map(|header| index_readable_frames(disk, &superblock, header))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Some(RecoveredLog {
        salt: 0,
        superblock,
        // No segment is loaded.
        first_segment: segments.len(),
        segments,
        blank: slots.blank,
        released: slots.released,
        missing_slots: slots.missing,
        slots: slots.count,
        generation: slots.generation,
        spare,
        corrupt_range: Some(range),
        ..RecoveredLog::nothing(
            superblock.cluster,
            superblock.server as u16,
            LogPosition::default(),
        )
    }))
}

/// Determines the corrupt range that starts at offset `corrupt_at`. `next` is the base of the next
/// segment.
fn find_corrupt_range<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    segment: &SegmentHeader,
    next: Option<LogPosition>,
    corrupt_at: u64,
) -> Result<Option<CorruptRange>, RecoveryError> {
    let fault = |fault: ScanFault| to_recovery_error(disk, segment.slot, segment.base.zxid, fault);
    let mut reader = verify::open(disk, superblock, segment.slot)?;
    let mut scan = SegmentScan::new(*segment, next);
    while scan.offset < corrupt_at && matches!(scan.next(&mut reader), Ok(ScanStep::Batch(..))) {}
    let from = scan.offset;
    let after = scan.position;
    if from != corrupt_at {
        return Ok(None);
    }
    // The first batch after the range identifies the last batch in it. At the end of the log, a
    // durability mark does.
    let mut next_batch = None;
    let mut marked = None;
    let on_frame = |offset: u64, local: &LocalHeader, frame: &[u8]| {
        if local.length == 0 {
            marked = LocalHeader::marked(frame)
                .map(|last| (offset, MissingBatch::last_of(last)))
                .or(marked);
            return true;
        }
        next_batch = BatchHeader::decode(&frame[LOCAL_HEADER_BYTES..])
            .ok()
            .map(|batch| (offset, MissingBatch::before(&batch)));
        next_batch.is_none()
    };
    intact_frames(&mut reader, segment, from, on_frame).map_err(fault)?;
    let is_truncated = |missing: &MissingBatch| next.is_some_and(|next| missing.before > next.zxid);
    let end = match (
        next_batch.filter(|(_, missing)| !is_truncated(missing)),
        next,
    ) {
        (Some((to, last)), _) => Some((to, last, true)),
        (None, Some(next)) => Some((
            next_batch.map_or(reader.bytes(), |(to, _)| to),
            MissingBatch::last_of(next),
            false,
        )),
        (None, None) => marked.map(|(to, last)| (to, last, true)),
    };
    let is_repairable = |(to, last, _): &(u64, MissingBatch, bool)| {
        *to > from && (last.is_after(after) || last.chain == after.chain)
    };
    Ok(end
        .filter(is_repairable)
        .map(|(to, last, log_continues)| CorruptRange {
            segment: *segment,
            from,
            to,
            log_continues,
            after,
            last,
        }))
}

/// Whether a misdirected write has left a batch in `range` that belongs at the end of the `last`
/// segment. A repair would erase the only evidence that the server may have acknowledged it.
fn holds_last_write<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    range: &CorruptRange,
    last: &SegmentHeader,
) -> Result<bool, RecoveryError> {
    let mut reader = verify::open(disk, superblock, range.segment.slot)?;
    let mut newest = None;
    for offset in (range.from..range.to).step_by(BLOCK_BYTES) {
        let block = reader.view(offset, BLOCK_BYTES).map_err(|fault| {
            to_recovery_error(disk, range.segment.slot, range.after.zxid, fault)
        })?;
        let stray = LocalHeader::decode(block).filter(|local| {
            local.length > 0 && local.is_of(last) && !local.belongs(&range.segment, offset)
        });
        newest = newest.max(stray.map(|local| local.at));
    }
    let Some(stray) = newest.filter(|_| !falconer_wire::mutant!(RepairErasesLastWrite)) else {
        return Ok(false);
    };
    let mut is_recorded = false;
    let read = intact_frames(
        &mut verify::open(disk, superblock, last.slot)?,
        last,
        stray.offset,
        |_, local, _| {
            is_recorded = local.at == stray || local.durable_upto > stray;
            !is_recorded
        },
    );
    read.map_err(|fault| to_recovery_error(disk, last.slot, last.base.zxid, fault))?;
    Ok(!is_recorded)
}

/// Builds the seek points of a segment, including those after corrupt ranges.
fn index_readable_frames<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    header: &SegmentHeader,
) -> Result<LogSegment, RecoveryError> {
    let mut reader = verify::open(disk, superblock, header.slot)?;
    let mut segment = LogSegment::new(*header);
    let note = |offset: u64, local: &LocalHeader, frame: &[u8]| {
        if let Ok(batch) = BatchHeader::decode(&frame[LOCAL_HEADER_BYTES..]) {
            segment.note(
                LogPosition {
                    zxid: batch.last_zxid,
                    chain: batch.chain,
                },
                offset + local.frame_bytes(),
            );
        }
        true
    };
    let read = intact_frames(&mut reader, header, FIRST_FRAME, note);
    read.map_err(|fault| to_recovery_error(disk, header.slot, header.base.zxid, fault))?;
    Ok(segment)
}

/// Calls `found` with each intact, correctly placed frame of the segment's generation from `offset`
/// on, until it returns false.
fn intact_frames<D: Disk>(
    reader: &mut SegmentReader<'_, D>,
    segment: &SegmentHeader,
    mut offset: u64,
    mut found: impl FnMut(u64, &LocalHeader, &[u8]) -> bool,
) -> Result<(), ScanFault> {
    while offset + BLOCK <= reader.bytes() {
        let local = LocalHeader::decode(reader.view(offset, BLOCK_BYTES)?)
            .filter(|local| local.belongs(segment, offset));
        let mut bytes = BLOCK;
        if let Some(local) = local.filter(|local| offset + local.frame_bytes() <= reader.bytes()) {
            let frame = reader.view(offset, local.frame_bytes() as usize)?;
            if local.body_intact(frame) {
                bytes = local.frame_bytes();
                if !found(offset, &local, frame) {
                    return Ok(());
                }
            }
        }
        offset += bytes;
    }
    Ok(())
}

/// Returns the batch that a peer requests for a repair, if it is in the log and intact.
pub fn find<D: Disk>(
    disk: &D,
    map: &LogReaderMap,
    missing: MissingBatch,
) -> Result<Option<Batch>, LogReadError> {
    let Some(segment) = map
        .segments
        .iter()
        .rev()
        .find(|segment| missing.is_after(segment.header.base))
    else {
        return Ok(None);
    };
    let slot = segment.header.slot;
    let io = |offset, errno| LogReadError::Io {
        path: disk.path(&file_name(slot)),
        offset,
        errno,
    };
    let Some(mut reader) =
        SegmentReader::open(disk, slot, map.segment_bytes).map_err(|errno| io(0, errno))?
    else {
        return Ok(None);
    };
    let from = segment
        .seeks
        .iter()
        .rev()
        .find(|seek| missing.is_after(seek.after))
        .map_or(FIRST_FRAME, |seek| seek.offset);
    let mut batch = None;
    let on_frame = |_: u64, _: &LocalHeader, frame: &[u8]| match BatchHeader::decode(
        &frame[LOCAL_HEADER_BYTES..],
    ) {
        Ok(header) if header.chain == missing.chain => {
            batch = Batch::check(copy(frame, AlignedBuf::with_capacity(frame.len()))).ok();
            false
        }
        Ok(header) => header.first_zxid < missing.before,
        Err(_) => true,
    };
    match intact_frames(&mut reader, &segment.header, from, on_frame) {
        Err(ScanFault {
            offset,
            kind: ScanFaultKind::Io(errno),
        }) => Err(io(offset, errno)),
        Err(_) | Ok(()) => Ok(batch),
    }
}

/// Writes the missing batches in order at their original location and reads them back. If this is
/// interrupted, the next startup finds the remaining corrupt range.
pub fn fill<D: Disk>(disk: &D, range: &CorruptRange, batches: Vec<Batch>) -> Result<(), Errno> {
    let CorruptRange {
        segment,
        from,
        log_continues,
        after,
        ..
    } = range;
    let batches_bytes: u64 = batches.iter().map(|batch| batch.frame().len() as u64).sum();
    let bytes = if *log_continues {
        range.bytes()
    } else {
        batches_bytes
    };
    assert!(
        batches_bytes <= bytes,
        "the repaired batches must fit in the corrupt range"
    );
    let mut all = AlignedBuf::with_capacity(bytes as usize);
    let durable_upto = LogLocation {
        sequence: segment.sequence,
        offset: *from,
    };
    let mut offset = *from;
    let mut last = *after;
    let mut put = |offset: u64, frame: &[u8]| {
        all[(offset - from) as usize..][..frame.len()].copy_from_slice(frame)
    };
    for mut batch in batches {
        LocalHeader::new(segment, offset, batch.header().bytes, durable_upto).stamp(&mut batch);
        put(offset, batch.frame());
        offset += batch.frame().len() as u64;
        last = batch.position();
    }
    // Fill the remaining blocks, which originally held durability marks.
    while offset < from + bytes {
        put(
            offset,
            &LocalHeader::new(
                segment,
                offset,
                0,
                LogLocation {
                    sequence: segment.sequence,
                    offset,
                },
            )
            .mark(last),
        );
        offset += BLOCK;
    }
    let file = disk.open(&file_name(segment.slot))?.ok_or(Errno::EIO)?;
    disk.write_at(&file, *from, &all)?;
    disk.sync(&file)?;
    disk.forget_cache(&file)?;
    let mut read = AlignedBuf::with_capacity(all.len());
    disk.read_at(&file, *from, &mut read)?;
    if read[..] == all[..] {
        Ok(())
    } else {
        Err(Errno::EIO)
    }
}
