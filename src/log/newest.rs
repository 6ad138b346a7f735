//! The file `newest-segment`, which proves that a missing segment was not the end of the log.
//!
//! A segment names its predecessor but not its successor, so the log cannot show that by itself.
//! This record is durable before a new segment gets its first frame: see [`record_for`].
//!
//! ```text
//! 0 magic "FNEW"   4 boot u32   8 disk id u128   24 generation u64   32 xxh3-64 of the above
//! ```
//! A record counts only for the run that wrote it, because earlier releases do not update it.
//! Without a valid record, every missing segment is an error.

use super::disk::{Disk, Errno};
use super::segment::{FIRST_FRAME, LocalHeader, SegmentHeader};
use super::superblock::Superblock;
use super::write_buffer::LogWriteBuffer;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::limits::BLOCK_BYTES;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// Clean-up jobs match `log.*`, so the name must not.
pub const FILE_NAME: &str = "newest-segment";
const GENERATION: Range<usize> = 24..32;

/// Returns the record that goes with the journal's write of `frame` at `offset`, if that starts a
/// segment. The host may write both at once, and reports the write as complete only when both are
/// durable. The journal writes no frame before that, so the record covers every segment with one.
pub fn record_for(
    superblock: &Superblock,
    offset: u64,
    frame: &LogWriteBuffer,
) -> Option<AlignedBuf> {
    // The tests of the log detect this bug, because they delete a segment after each power cut.
    if falconer_wire::mutant!(RecordsSegmentLate) {
        let later = LocalHeader::decode(frame.bytes()).filter(|_| offset > FIRST_FRAME)?;
        return Some(record(superblock, later.generation));
    }

    if offset >= FIRST_FRAME {
        return None;
    }
    let header = SegmentHeader::decode(frame.bytes()).expect("block 0 is a header");
    Some(record(superblock, header.generation))
}

/// Returns the record that no segment after `generation` holds a frame.
pub fn record(superblock: &Superblock, generation: u64) -> AlignedBuf {
    let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
    block[0..4].copy_from_slice(b"FNEW");
    block[4..8].copy_from_slice(&superblock.boot.to_le_bytes());
    block[8..24].copy_from_slice(&superblock.disk_id.to_le_bytes());
    block[GENERATION].copy_from_slice(&generation.to_le_bytes());
    let checksum = xxh3_64(&block[..32]);
    block[32..40].copy_from_slice(&checksum.to_le_bytes());
    block
}

/// Writes the first record of a run, and returns the file for the later ones. It needs no fsync: a
/// record that is lost proves nothing.
pub fn begin_run<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    last: Option<SegmentHeader>,
) -> Result<D::File, Errno> {
    let generation = last.map_or(0, |last| last.generation);
    let file = match disk.open(FILE_NAME)? {
        Some(file) => file,
        None => disk.create(FILE_NAME)?,
    };
    disk.write_at(&file, 0, &record(superblock, generation))?;
    Ok(file)
}

/// Returns the generation that the last run has recorded.
pub(super) fn read<D: Disk>(disk: &D, superblock: &Superblock) -> Option<u64> {
    let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
    let file = disk.open(FILE_NAME).ok()??;
    disk.read_at(&file, 0, &mut block).ok()?;
    let generation = u64::from_le_bytes(block[GENERATION].try_into().expect("eight bytes"));
    (block[..] == record(superblock, generation)[..]).then_some(generation)
}
