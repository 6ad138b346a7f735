//! One block of the B+ tree: its layout, the search within it, and changes to it.
//!
//! ```text
//! block   level << 56 | offset of the last entry << 28 | bytes of all entries   entries
//! entry   length u8   key                               value (maps and inner blocks)
//!         255         length u32, handle of the key     value (maps and inner blocks)
//! ```

use crate::heap::{Heap, HeapHandle, HeapRef, bytes, bytes_mut};
use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::ops::Range;

/// A leaf splits when its entries would exceed this size. Inner blocks are larger, so that a few
/// hundred names need only one.
pub(super) const BLOCK_BYTES: usize = 240;
const INNER_BYTES: usize = 368;
/// Cache lines that a full block touches.
pub(super) const BLOCK_LINES: usize = 5;
/// A block with fewer entries never splits, which keeps the height logarithmic for keys of any
/// length.
pub(super) const SPLIT_ENTRIES_MIN: usize = 8;
/// Minimum length of a long key, and the marker byte for one.
pub(super) const LONG: u8 = 255;
/// Bytes that a long key occupies in its block.
const LONG_BYTES: usize = 1 + 4 + 8;
const HEAD_BYTES: usize = 8;
const OFFSET_BITS: u32 = 28;

/// A decoded entry and the offset of the next one.
#[derive(Clone, Copy)]
pub(super) struct BTreeEntry<'a> {
    pub(super) key: &'a [u8],
    /// The object that holds a long key, or the null handle.
    pub(super) object: HeapHandle,
    pub(super) value: u64,
    pub(super) next: usize,
}

#[derive(Clone, Copy)]
pub(super) struct BTreeBlock<'a> {
    pub(super) mem: HeapRef<'a>,
    pub(super) entries: &'a [u8],
    /// The entries and the spare capacity after them.
    pub(super) padded: &'a [u8],
    pub(super) last: usize,
    pub(super) level: u8,
    /// True if each entry has a value.
    pub(super) valued: bool,
}

fn head(level: u8, last: usize, len: usize) -> u64 {
    debug_assert!(len < 1 << OFFSET_BITS);
    u64::from(level) << (2 * OFFSET_BITS) | (last as u64) << OFFSET_BITS | len as u64
}

/// Returns the block size in words for `len` bytes of entries. It leaves some spare capacity and
/// fills a heap slot exactly.
fn block_words(len: usize) -> usize {
    (len.div_ceil(8) + 2).next_multiple_of(4) - 1
}

/// Returns the bytes that a key with this length, or this length byte, occupies in its block.
#[inline]
pub(super) fn key_bytes(len: usize) -> usize {
    if len < LONG as usize {
        1 + len
    } else {
        LONG_BYTES
    }
}

pub(super) fn entry_bytes(key: &[u8], valued: bool) -> usize {
    key_bytes(key.len()) + if valued { 8 } else { 0 }
}

/// Returns the offset of each of these packed entries.
#[inline]
pub(super) fn entry_starts(entries: &[u8], valued: bool) -> impl Iterator<Item = usize> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let len = *entries.get(next)?;
        let end = next + key_bytes(len.into()) + if valued { 8 } else { 0 };
        Some(std::mem::replace(&mut next, end))
    })
}

/// Returns the size of the entries at which a block of this level splits.
pub(super) fn block_bytes_max(level: u8) -> usize {
    if level > 0 { INNER_BYTES } else { BLOCK_BYTES }
}

#[inline(always)]
pub(super) fn store_if_long(heap: &mut Heap, key: &[u8]) -> HeapHandle {
    if key.len() < LONG as usize {
        return HeapHandle::NONE;
    }
    let object = heap.alloc_large(key.len().div_ceil(8));
    bytes_mut(heap.words_mut(object))[..key.len()].copy_from_slice(key);
    object
}

#[inline(always)]
pub(super) fn put(out: &mut [u8], key: &[u8], object: HeapHandle, value: Option<u64>) {
    let end = entry_bytes(key, false);
    if object.is_none() {
        out[0] = key.len() as u8;
        out[1..end].copy_from_slice(key);
    } else {
        out[0] = LONG;
        out[1..5].copy_from_slice(&(key.len() as u32).to_le_bytes());
        out[5..end].copy_from_slice(&object.bits().to_le_bytes());
    }
    if let Some(value) = value {
        out[end..end + 8].copy_from_slice(&value.to_le_bytes());
    }
}

/// A key with its first sixteen bytes as a zero-padded number, which decides most comparisons.
#[derive(Clone, Copy)]
pub(crate) struct SearchKey<'k> {
    pub(super) bytes: &'k [u8],
    prefix: u128,
}

/// By length, the bits of a [`SearchKey::prefix`] that belong to the key.
static PREFIX_MASKS: [u128; 256] = {
    let mut masks = [0; 256];
    let mut len = 1;
    while len < masks.len() {
        masks[len] = u128::MAX << 128usize.saturating_sub(8 * len);
        len += 1;
    }
    masks
};

impl<'k> SearchKey<'k> {
    /// Returns the key in the first `len` bytes of `padded`, which has at least sixteen.
    #[inline]
    pub(crate) fn at_start(padded: &'k [u8], len: u8) -> SearchKey<'k> {
        let head = padded.first_chunk().expect("the key is padded");
        SearchKey {
            bytes: &padded[..len.into()],
            prefix: u128::from_be_bytes(*head) & PREFIX_MASKS[usize::from(len)],
        }
    }

    #[inline]
    pub(crate) fn order(&self, other: &SearchKey<'_>) -> Ordering {
        let by_prefix = self.prefix.cmp(&other.prefix);
        by_prefix.then_with(|| self.bytes.cmp(other.bytes))
    }

    #[inline]
    pub(super) fn of(bytes: &'k [u8]) -> SearchKey<'k> {
        let head = &bytes[..bytes.len().min(16)];
        let (high, low) = match head.first_chunk().zip(head.last_chunk()) {
            Some((first, last)) => (
                u64::from_be_bytes(*first),
                u64::from_be_bytes(*last).unbounded_shl(128 - 8 * head.len() as u32),
            ),
            None => (
                head.iter()
                    .rev()
                    .fold(0, |high, byte| high >> 8 | u64::from(*byte) << 56),
                0,
            ),
        };
        SearchKey {
            bytes,
            prefix: u128::from(high) << 64 | u128::from(low),
        }
    }
}

/// Returns the shortest prefix of `first` that is greater than `last`.
pub(super) fn shortest_separator<'k>(last: &[u8], first: &'k [u8]) -> &'k [u8] {
    &first[..=last.iter().zip(first).take_while(|(a, b)| a == b).count()]
}

impl<'a> BTreeBlock<'a> {
    #[inline]
    pub(super) fn read<const VALUED: bool>(mem: HeapRef<'a>, handle: HeapHandle) -> BTreeBlock<'a> {
        let words = mem.words(handle);
        let mask = (1 << OFFSET_BITS) - 1;
        let level = (words[0] >> (2 * OFFSET_BITS)) as u8;
        let len = (words[0] & mask) as usize;
        let last = (words[0] >> OFFSET_BITS & mask) as usize;
        BTreeBlock {
            mem,
            entries: &bytes(&words[1..])[..len],
            padded: bytes(&words[1..]),
            last,
            level,
            valued: VALUED || level > 0,
        }
    }

    #[inline(always)]
    pub(super) fn entry(&self, at: usize) -> BTreeEntry<'a> {
        let rest = &self.entries[at..];
        let word =
            |at: usize| u64::from_le_bytes(rest[at..at + 8].try_into().expect("eight bytes"));
        let (key, object, end) = match rest[0] {
            LONG => {
                let len = word(1) as u32;
                let object = HeapHandle::of(word(5));
                (
                    &bytes(self.mem.words(object))[..len as usize],
                    object,
                    LONG_BYTES,
                )
            }
            len => (
                &rest[1..1 + len as usize],
                HeapHandle::NONE,
                1 + len as usize,
            ),
        };
        if self.valued {
            BTreeEntry {
                key,
                object,
                value: word(end),
                next: at + end + 8,
            }
        } else {
            BTreeEntry {
                key,
                object,
                value: 0,
                next: at + end,
            }
        }
    }

    /// Returns the offset of each entry.
    #[inline]
    pub(super) fn starts(&self) -> impl Iterator<Item = usize> {
        entry_starts(self.entries, self.valued)
    }

    /// Returns the separator key between this block and the next. For leaves it is the shortest
    /// possible.
    pub(super) fn separator(&self, next: &BTreeBlock<'a>) -> &'a [u8] {
        let last = self.entry(self.last).key;
        let first = next.entry(0).key;
        if self.level > 0 {
            first
        } else {
            shortest_separator(last, first)
        }
    }

    /// Compares the entry at `at` with `key`. Also returns the offset after the entry's key.
    #[inline(always)]
    pub(super) fn compare(&self, at: usize, key: SearchKey<'_>) -> (Ordering, usize) {
        if let Some(&[len, ref head @ ..]) = self
            .padded
            .get(at..at + 17)
            .and_then(|bytes| bytes.first_chunk::<17>())
            && len != LONG
        {
            let len = usize::from(len);
            let prefix = u128::from_be_bytes(*head) & PREFIX_MASKS[len];
            if prefix < key.prefix {
                return (Less, at + 1 + len);
            } else if prefix > key.prefix {
                return (Greater, at + 1 + len);
            } else if len <= 16 {
                return (len.cmp(&key.bytes.len()), at + 1 + len);
            }
        }
        let own = self.entry(at).key;
        (own.cmp(key.bytes), at + entry_bytes(own, false))
    }

    /// Returns the offset of `key` in a leaf, or as an error the offset at which it belongs.
    #[inline(always)]
    pub(super) fn seek(&self, key: SearchKey<'_>) -> Result<usize, usize> {
        self.seek_from(0, key)
    }

    /// Like [`BTreeBlock::seek`], if the entries before offset `at` are less than `key`.
    #[inline(always)]
    pub(super) fn seek_from(&self, mut at: usize, key: SearchKey<'_>) -> Result<usize, usize> {
        match self.compare(self.last, key).0 {
            Less => return Err(self.entries.len()),
            Equal => return Ok(self.last),
            Greater => {}
        }
        loop {
            match self.compare(at, key) {
                (Less, end) => at = end + if self.valued { 8 } else { 0 },
                (Equal, _) => return Ok(at),
                (Greater, _) => return Err(at),
            }
        }
    }

    /// Returns the byte range of the entry of an inner block whose subtree covers `key`.
    #[inline(always)]
    pub(super) fn below(&self, key: SearchKey<'_>) -> Range<usize> {
        self.below_from(0, key)
    }

    /// Like [`BTreeBlock::below`], if no entry before offset `at` covers `key`.
    #[inline(always)]
    pub(super) fn below_from(&self, at: usize, key: SearchKey<'_>) -> Range<usize> {
        if self.last == 0 || self.compare(self.last, key).0 != Greater {
            return self.last..self.entries.len();
        }
        let mut entry = at..at + 8 + key_bytes(self.entries[at].into());
        while let (Less | Equal, end) = self.compare(entry.end, key) {
            entry = entry.end..end + 8;
        }
        entry
    }

    /// Returns the block that the entry which ends at `end` refers to.
    #[inline]
    pub(super) fn child(&self, end: usize) -> HeapHandle {
        HeapHandle::of(u64::from_le_bytes(
            *self.entries[..end]
                .last_chunk()
                .expect("an inner entry ends with a handle"),
        ))
    }

    #[inline]
    pub(super) fn has_room_for(&self, entry_bytes: usize) -> bool {
        let bytes_max = block_bytes_max(self.level);
        self.entries.len() + entry_bytes <= bytes_max.max(SPLIT_ENTRIES_MIN * entry_bytes)
            || self.starts().nth(SPLIT_ENTRIES_MIN - 1).is_none()
    }

    /// Returns the split offset of a full block: the middle, or the end if keys are being appended
    /// in ascending order.
    pub(super) fn split_offset(&self, new: usize, ascending: bool) -> usize {
        if new == self.entries.len() && ascending {
            return new;
        }
        self.starts()
            .nth(self.starts().count().div_ceil(2))
            .expect("a full block has several entries")
    }
}

/// Allocates a block that holds these entries.
pub(super) fn make(heap: &mut Heap, level: u8, entries: &[u8], last: usize) -> HeapHandle {
    let handle = heap.alloc(block_words(entries.len()));
    let words = heap.words_mut(handle);
    words[0] = head(level, last, entries.len());
    bytes_mut(&mut words[1..])[..entries.len()].copy_from_slice(entries);
    handle
}

/// Allocates a block with one entry.
pub(super) fn make_single(
    heap: &mut Heap,
    level: u8,
    key: &[u8],
    value: Option<u64>,
) -> HeapHandle {
    let len = entry_bytes(key, value.is_some());
    let handle = heap.alloc(block_words(len));
    let object = store_if_long(heap, key);
    let words = heap.words_mut(handle);
    words[0] = head(level, 0, len);
    put(bytes_mut(&mut words[1..]), key, object, value);
    handle
}

/// Retires a block and its long keys.
pub(super) fn retire_block<const VALUED: bool>(heap: &mut Heap, handle: HeapHandle) {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let keys: Vec<HeapHandle> = block
        .starts()
        .filter(|at| block.entries[*at] == LONG)
        .map(|at| block.entry(at).object)
        .collect();
    for object in keys {
        heap.retire(object);
    }
    heap.retire(handle);
}

/// Replaces the value that ends at offset `end`. Like the next two functions, returns the block,
/// which may have moved.
#[inline(always)]
pub(super) fn set_value(heap: &mut Heap, handle: HeapHandle, end: usize, value: u64) -> HeapHandle {
    let handle = heap.make_mut(handle);
    bytes_mut(heap.words_mut(handle))[HEAD_BYTES + end - 8..][..8]
        .copy_from_slice(&value.to_le_bytes());
    handle
}

/// Inserts an entry at offset `at` without splitting.
pub(super) fn place<const VALUED: bool>(
    heap: &mut Heap,
    handle: HeapHandle,
    at: usize,
    key: &[u8],
    value: Option<u64>,
) -> HeapHandle {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let len = block.entries.len();
    let size = entry_bytes(key, value.is_some());
    let start = HEAD_BYTES + at;
    let head = head(
        block.level,
        if at == len { at } else { block.last + size },
        len + size,
    );
    let handle = heap.splice(
        handle,
        HEAD_BYTES + len,
        start..start,
        size,
        block_words(len + size),
    );
    let object = store_if_long(heap, key);
    let words = heap.words_mut(handle);
    words[0] = head;
    put(&mut bytes_mut(words)[start..], key, object, value);
    handle
}

/// Removes some, but not all, of a block's entries. Does not retire their long keys.
#[inline(always)]
pub(super) fn cut_out<const VALUED: bool>(
    heap: &mut Heap,
    handle: HeapHandle,
    gap: Range<usize>,
) -> HeapHandle {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let len = block.entries.len();
    let kept = block.entries.len() - gap.len();
    let last = if gap.end == len {
        block
            .starts()
            .take_while(|at| *at < gap.start)
            .last()
            .unwrap_or(0)
    } else {
        block.last - gap.len()
    };
    let head = head(block.level, last, kept);
    let handle = heap.splice(
        handle,
        HEAD_BYTES + len,
        HEAD_BYTES + gap.start..HEAD_BYTES + gap.end,
        0,
        block_words(kept),
    );
    heap.words_mut(handle)[0] = head;
    handle
}
