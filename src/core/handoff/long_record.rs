//! The buffer of a long write. It passes from a shard or a peer link to the executor without being
//! copied.

use falconer_wire::limits::LARGE_REQUEST_BYTES;
use std::ops::Deref;
use std::range::Range;
use std::sync::Arc;

/// Bytes that contain a request. Its parts share them.
#[derive(PartialEq, Eq, Debug)]
pub struct LongRecord {
    buffer: Arc<Buffer>,
    range: Range<usize>,
}

#[derive(PartialEq, Eq, Debug)]
struct Buffer(Vec<u8>);

impl LongRecord {
    pub fn new(bytes: Vec<u8>) -> LongRecord {
        LongRecord {
            range: (0..bytes.len()).into(),
            buffer: Arc::new(Buffer(bytes)),
        }
    }

    /// Returns `part` as a record. It shares the bytes of `whole`, if it is a slice of them.
    pub(crate) fn share_or_copy(whole: Option<&LongRecord>, part: &[u8]) -> LongRecord {
        let share = |whole: &LongRecord| {
            Some(LongRecord {
                range: whole.buffer.0.subslice_range(part)?,
                buffer: whole.buffer.clone(),
            })
        };
        let copy = || LongRecord::new(part.to_vec());
        whole.and_then(share).unwrap_or_else(copy)
    }
}

/// Frees bytes as the last part of a [`LongRecord`] would.
#[inline]
pub(crate) fn free_bytes(bytes: Vec<u8>) {
    drop(Buffer(bytes));
}

impl Deref for LongRecord {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer.0[self.range]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        // The allocator would return the pages only later, and no reservation covers them once the
        // next copy of the write exists.
        if self.0.len() > LARGE_REQUEST_BYTES {
            falconer_tree::discard_bytes(&mut self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_outlives_its_record_and_only_foreign_bytes_are_copied() {
        let whole = LongRecord::new(vec![7; LARGE_REQUEST_BYTES + 1]);
        let part = LongRecord::share_or_copy(Some(&whole), &whole[5..]);
        assert_eq!(part.as_ptr(), whole[5..].as_ptr());
        assert_eq!(
            *LongRecord::share_or_copy(Some(&whole), b"other"),
            *b"other"
        );

        drop(whole);
        assert!(part.iter().all(|byte| *byte == 7));
    }
}
