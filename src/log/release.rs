//! Returns the disk space of an obsolete segment to the file system, and allocates it again.
//!
//! ```text
//! block 0   "FREL"   slot u32   zeros        block 1   zeros        the rest   a hole
//! ```
//! The file keeps its length, so the superblock does not change. The marker stays until the slot is
//! reused. Earlier releases see an unreadable header without frames, which is a blank slot.

use super::disk::{Disk, Errno};
use super::segment::{file_name, reopen, write_zeros};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::limits::BLOCK_BYTES;
use std::ops::Range;

const MAGIC: &[u8; 4] = b"FREL";
/// The bytes that a released segment keeps.
pub(super) const KEPT_BYTES: u64 = 2 * BLOCK_BYTES as u64;

/// Returns whether these first blocks of a slot's file are those of a released segment.
pub(super) fn is_marked(blocks: &[u8], slot: u32) -> bool {
    let rest = blocks
        .strip_prefix(MAGIC)
        .and_then(|rest| rest.strip_prefix(&slot.to_le_bytes()));
    rest.is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
}

/// The slot must be one that could be reused.
pub(super) fn release<D: Disk>(disk: &D, slot: u32) -> Result<(), Errno> {
    let file = reopen(disk, &file_name(slot))?;
    disk.write_at(&file, 0, &marker(slot))?;
    // A header without its frames would look like corruption.
    disk.sync(&file)?;
    disk.release_from(&file, KEPT_BYTES)?;
    disk.sync(&file)
}

/// Creates the missing file of a slot that could be reused, as a released one of length `bytes`.
pub(super) fn recreate<D: Disk>(disk: &D, slot: u32, bytes: u64) -> Result<(), Errno> {
    let file = disk.create(&file_name(slot))?;
    // A reader would take a file of full length without the marker for corrupt.
    disk.write_at(&file, 0, &marker(slot))?;
    disk.allocate(&file, bytes)?;
    disk.sync(&file)?;
    disk.sync_names()
}

fn marker(slot: u32) -> AlignedBuf {
    let mut marker = AlignedBuf::with_capacity(KEPT_BYTES as usize);
    marker[..8].copy_from_slice([*MAGIC, slot.to_le_bytes()].as_flattened());
    marker
}

/// Allocates a part of a released segment, so that later writes change no metadata.
pub(super) fn refill<D: Disk>(disk: &D, slot: u32, part: Range<u64>) -> Result<(), Errno> {
    write_zeros(disk, &reopen(disk, &file_name(slot))?, part)
}
