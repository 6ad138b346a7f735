//! The note in a segment that was moved away from a running server, whose log then continued in
//! another file. Without the note, the moved files would look like a complete data directory.
//!
//! It occupies unused bytes of block 0, between the two copies of the header:
//! ```text
//! 512 xxh3-64 of the rest, seeded with the segment's salt   520 length u16   522 the log directory
//! ```
//! A new header erases it. It matters only in the last segment of a log.

use super::disk::Disk;
use super::recovery::RecoveredLog;
use super::segment::{SegmentHeader, file_name, read_start};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const NOTE: Range<usize> = 512..2048;
const CHECKSUM_BYTES: usize = 8;
const LENGTH_BYTES: usize = 2;

/// Adds the note to `block`, which is block 0 of the segment `header`. A long path is cut.
pub fn add_note(block: &mut [u8], header: &SegmentHeader, log_dir: &str) {
    let (checksum, body) = block[NOTE].split_at_mut(CHECKSUM_BYTES);
    let (length, path) = body.split_at_mut(LENGTH_BYTES);

    let bytes = log_dir.len().min(path.len());
    length.copy_from_slice(&(bytes as u16).to_le_bytes());
    path[..bytes].copy_from_slice(&log_dir.as_bytes()[..bytes]);

    checksum.copy_from_slice(&xxh3_64_with_seed(body, header.salt).to_le_bytes());
}

fn read_note(block: &[u8], header: &SegmentHeader) -> Option<String> {
    let (checksum, body) = block[NOTE].split_first_chunk::<CHECKSUM_BYTES>()?;
    if u64::from_le_bytes(*checksum) != xxh3_64_with_seed(body, header.salt) {
        return None;
    }

    let (length, path) = body.split_first_chunk::<LENGTH_BYTES>()?;
    let path = path.get(..u16::from_le_bytes(*length).into())?;
    Some(String::from_utf8_lossy(path).into_owned())
}

impl RecoveredLog {
    /// Returns the directory in which the log has continued, if these files were moved away from a
    /// running server and lack its later writes.
    pub(crate) fn continued_in<D: Disk>(&self, disk: &D) -> Option<String> {
        let last = self.last_segment()?;
        read_note(&read_start(disk, &file_name(last.slot)).ok()??, &last)
    }
}
