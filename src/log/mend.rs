//! Damage in the middle of the log that other servers make good. Batches are chained by their hashes, so what follows the damage names
//! the batch that was before it, and that one names the one before. What is got by these names is, byte for byte, what was there, and
//! a server whose log is whole again is the one that it was: all that it has promised and acknowledged still holds.
//!
//! ```text
//! start -> damage -> `open`: the Hole, and nothing loaded -> others are asked for what is Missing -> `fill` -> start
//! ```
//! Refuses to guess: damage that nothing names is not mended here.

use super::Failure;
use super::disk::{Disk, Errno};
use super::feed::{FeedError, ReaderMap};
use super::follow;
use super::load::copy;
use super::recovery::{Corruption, Recovered, RecoveryError, io, judge, open_as, read_superblock};
use super::scan::{FaultKind, ScanFault, Segment, SegmentReader, Step, Walk};
use super::segment::{FIRST_FRAME, LocalHeader, Place, SegmentHeader, file_name};
use super::slots::Slots;
use super::superblock::{self, Superblock};
use crate::limits::BLOCK_BYTES;
use crate::wire::aligned::AlignedBuf;
use crate::wire::batch::{Batch, Header, LOCAL_HEADER_BYTES, Position};
use crate::wire::zxid::Zxid;
use std::fmt;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Names a batch by what comes after it: the last one before this zxid, with this chain hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Missing {
    pub before: Zxid,
    pub chain: u128,
}

impl Missing {
    fn last_of(position: Position) -> Missing {
        Missing { before: position.zxid.next(), chain: position.chain }
    }

    /// What comes before a batch.
    pub fn before(batch: &Header) -> Missing {
        Missing { before: batch.first_zxid, chain: batch.prev_chain }
    }

    /// Whether it comes after `position`, a batch end of the same log.
    fn is_after(&self, position: Position) -> bool {
        position.zxid < self.before && position.chain != self.chain
    }
}

/// A part of a segment that was durable and cannot be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hole {
    segment: SegmentHeader,
    from: u64,
    to: u64,
    /// The log goes on at `to`; otherwise it goes on in the next segment, and what is behind the missing batches does not matter.
    goes_on: bool,
    /// The last batch before it.
    pub after: Position,
    /// The last batch in it; the one before it if it held none.
    pub last: Missing,
}

impl Hole {
    /// What the missing batches took in the log, at most.
    pub fn bytes(&self) -> u64 {
        self.to - self.from
    }

    /// It could not be filled.
    pub fn failure(&self, errno: Errno) -> Failure {
        Failure { file: file_name(self.segment.slot), offset: self.from, errno }
    }
}

impl fmt::Display for Hole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hole { segment, from, after, last, .. } = self;
        write!(
            f,
            "{} is damaged at byte {from}: what came after zxid {} and before {} is missing",
            file_name(segment.slot),
            after.zxid,
            last.before
        )
    }
}

/// As [`open_as`], for a server of an ensemble. Damage that the others may make good is no error: what is found then has a
/// [`Hole`], and no history.
pub fn open<D: Disk>(disk: &D, is_new: bool, settled: impl FnOnce()) -> Result<Recovered, RecoveryError> {
    match open_as(disk, is_new, settled) {
        Err(RecoveryError::Corrupt(damage)) => match survey(disk, &damage)? {
            Some(found) => Ok(found),
            None => Err(RecoveryError::Corrupt(damage)),
        },
        other => other,
    }
}

/// The log as others may read it, whatever is damaged in it, and the first hole. None: it cannot be mended.
fn survey<D: Disk>(disk: &D, damage: &Corruption) -> Result<Option<Recovered>, RecoveryError> {
    let (superblock, spare) = read_superblock(disk)?;
    let Ok(slots) = Slots::read(disk, &superblock) else { return Ok(None) };
    let Some(index) = slots.run.iter().position(|header| header.slot == damage.slot) else { return Ok(None) };
    let next = slots.run.get(index + 1).map(|next| next.base);
    let Some(hole) = find_hole(disk, &superblock, &slots.run[index], next, damage.offset)? else { return Ok(None) };
    let segments = slots.run.iter().map(|header| readable(disk, &superblock, header)).collect::<Result<Vec<_>, _>>()?;
    // This is a start, too: no two runs have the same name.
    let superblock = Superblock { boot: superblock.boot + 1, ..superblock.successor() };
    superblock.write(disk, spare).map_err(|errno| io(disk, superblock::FILE_NAME, 0, errno))?;
    Ok(Some(Recovered {
        salt: 0,
        superblock,
        // None of them is loaded.
        first_segment: segments.len(),
        segments,
        blank: slots.blank,
        generation: slots.generation,
        hole: Some(hole),
        ..Recovered::nothing(superblock.cluster, superblock.server as u16, Position::default())
    }))
}

/// The hole that begins at `damaged`. `next`: where the next segment goes on.
fn find_hole<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    segment: &SegmentHeader,
    next: Option<Position>,
    damaged: u64,
) -> Result<Option<Hole>, RecoveryError> {
    let fault = |fault: ScanFault| judge(disk, segment.slot, segment.base.zxid, fault);
    let mut reader = follow::open(disk, superblock, segment.slot)?;
    let mut walk = Walk::new(*segment, next);
    while walk.offset < damaged && matches!(walk.next(&mut reader), Ok(Step::Batch(..))) {}
    let (from, after) = (walk.offset, walk.position);
    if from != damaged {
        return Ok(None);
    }
    // A batch behind the hole names the last one in it; at the end of the log a mark does.
    let (mut behind, mut marked) = (None, None);
    let look = |offset: u64, local: &LocalHeader, frame: &[u8]| {
        if local.length == 0 {
            marked = LocalHeader::marked(frame).map(|last| (offset, Missing::last_of(last))).or(marked);
            return true;
        }
        behind = Header::decode(&frame[LOCAL_HEADER_BYTES..]).ok().map(|batch| (offset, Missing::before(&batch)));
        behind.is_none()
    };
    intact_frames(&mut reader, segment, from, look).map_err(fault)?;
    let cut_off = |missing: &Missing| next.is_some_and(|next| missing.before > next.zxid);
    let end = match (behind.filter(|(_, missing)| !cut_off(missing)), next) {
        (Some((to, last)), _) => Some((to, last, true)),
        (None, Some(next)) => Some((behind.map_or(reader.bytes(), |(to, _)| to), Missing::last_of(next), false)),
        (None, None) => marked.map(|(to, last)| (to, last, true)),
    };
    let is_one = |(to, last, _): &(u64, Missing, bool)| *to > from && (last.is_after(after) || last.chain == after.chain);
    Ok(end.filter(is_one).map(|(to, last, goes_on)| Hole { segment: *segment, from, to, goes_on, after, last }))
}

/// A segment with the places from which reading may start, behind every damage too.
fn readable<D: Disk>(disk: &D, superblock: &Superblock, header: &SegmentHeader) -> Result<Segment, RecoveryError> {
    let mut reader = follow::open(disk, superblock, header.slot)?;
    let mut segment = Segment::new(*header);
    let note = |offset: u64, local: &LocalHeader, frame: &[u8]| {
        if let Ok(batch) = Header::decode(&frame[LOCAL_HEADER_BYTES..]) {
            segment.note(Position { zxid: batch.last_zxid, chain: batch.chain }, offset + local.frame_bytes());
        }
        true
    };
    let read = intact_frames(&mut reader, header, FIRST_FRAME, note);
    read.map_err(|fault| judge(disk, header.slot, header.base.zxid, fault))?;
    Ok(segment)
}

/// Calls `found` with every frame of this use of the segment that is intact and in its place, from `offset` on, until it returns false.
fn intact_frames<D: Disk>(
    reader: &mut SegmentReader<'_, D>,
    segment: &SegmentHeader,
    mut offset: u64,
    mut found: impl FnMut(u64, &LocalHeader, &[u8]) -> bool,
) -> Result<(), ScanFault> {
    while offset + BLOCK <= reader.bytes() {
        let local = LocalHeader::decode(reader.view(offset, BLOCK_BYTES)?).filter(|local| local.belongs(segment, offset));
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

/// The batch that somebody else misses, if the log has it and it can be read.
pub fn find<D: Disk>(disk: &D, map: &ReaderMap, missing: Missing) -> Result<Option<Batch>, FeedError> {
    let Some(segment) = map.segments.iter().rev().find(|segment| missing.is_after(segment.header.base)) else { return Ok(None) };
    let slot = segment.header.slot;
    let io = |offset, errno| FeedError::Io { path: disk.path(&file_name(slot)), offset, errno };
    let Some(mut reader) = SegmentReader::open(disk, slot, map.segment_bytes).map_err(|errno| io(0, errno))? else { return Ok(None) };
    let from = segment.seeks.iter().rev().find(|seek| missing.is_after(seek.after)).map_or(FIRST_FRAME, |seek| seek.offset);
    let mut batch = None;
    let look = |_: u64, _: &LocalHeader, frame: &[u8]| match Header::decode(&frame[LOCAL_HEADER_BYTES..]) {
        Ok(header) if header.chain == missing.chain => {
            batch = Batch::check(copy(frame, AlignedBuf::with_capacity(frame.len()))).ok();
            false
        }
        Ok(header) => header.first_zxid < missing.before,
        Err(_) => true,
    };
    match intact_frames(&mut reader, &segment.header, from, look) {
        Err(ScanFault { offset, kind: FaultKind::Io(errno) }) => Err(io(offset, errno)),
        Err(_) | Ok(()) => Ok(batch),
    }
}

/// Puts the missing batches in their place, in order, and reads them back. If that is broken off the next start finds what is left of
/// the hole.
pub fn fill<D: Disk>(disk: &D, hole: &Hole, batches: Vec<Batch>) -> Result<(), Errno> {
    let Hole { segment, from, goes_on, after, .. } = hole;
    let batches_bytes: u64 = batches.iter().map(|batch| batch.frame().len() as u64).sum();
    let bytes = if *goes_on { hole.bytes() } else { batches_bytes };
    assert!(batches_bytes <= bytes, "they were there before");
    let mut all = AlignedBuf::with_capacity(bytes as usize);
    let (durable_upto, mut offset, mut last) = (Place { sequence: segment.sequence, offset: *from }, *from, *after);
    let mut put = |offset: u64, frame: &[u8]| all[(offset - from) as usize..][..frame.len()].copy_from_slice(frame);
    for mut batch in batches {
        LocalHeader::new(segment, offset, batch.header().bytes, durable_upto).stamp(&mut batch);
        put(offset, batch.frame());
        offset += batch.frame().len() as u64;
        last = batch.position();
    }
    // There were marks between them.
    while offset < from + bytes {
        put(offset, &LocalHeader::new(segment, offset, 0, Place { sequence: segment.sequence, offset }).mark(last));
        offset += BLOCK;
    }
    let file = disk.open(&file_name(segment.slot))?.ok_or(Errno::EIO)?;
    disk.write_at(&file, *from, &all)?;
    disk.sync(&file)?;
    disk.forget_cache(&file)?;
    let mut read = AlignedBuf::with_capacity(all.len());
    disk.read_at(&file, *from, &mut read)?;
    if read[..] == all[..] { Ok(()) } else { Err(Errno::EIO) }
}
