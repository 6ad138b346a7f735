//! A copy-on-write B+ tree in the heap: an ordered set of byte strings, or a map from byte strings
//! to words.
//!
//! It stores child names, sessions and each session's nodes. A change copies the published blocks
//! on its path. Entries are packed in order and searched linearly within a block.
//!
//! ```text
//! block   level << 56 | offset of the last entry << 28 | bytes of all entries   entries
//! entry   length u8   key                               value (maps and inner blocks)
//!         255         length u32, handle of the key     value (maps and inner blocks)
//! ```
//! A long key is a separate object owned by its entry. It is not copied with its block, and
//! compaction never moves it. The first key of an inner block is never compared: every key less
//! than the second belongs to the first child. Underfull blocks are not merged; empty blocks are
//! removed.

mod merge;
mod with_changes;

pub(super) use merge::SetChange;
pub(super) use with_changes::KeysWithChanges;

use super::heap::{Heap, HeapHandle, HeapRef, bytes, bytes_mut};
use smallvec::SmallVec;
use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::ops::Range;

/// A leaf splits when its entries would exceed this size. Inner blocks are larger, so that a few
/// hundred names need only one.
const BLOCK_BYTES: usize = 240;
const INNER_BYTES: usize = 368;
/// Cache lines that a full block touches.
const BLOCK_LINES: usize = 5;
/// A block with fewer entries never splits, which keeps the height logarithmic for keys of any
/// length.
const SPLIT_ENTRIES_MIN: usize = 8;
/// Minimum length of a long key, and the marker byte for one.
const LONG: u8 = 255;
/// Bytes that a long key occupies in its block.
const LONG_BYTES: usize = 1 + 4 + 8;
const HEAD_BYTES: usize = 8;
const OFFSET_BITS: u32 = 28;

/// An ordered set, or a map if `VALUED`. It is stored as one word, the handle of its root block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct HeapBTree<const VALUED: bool> {
    pub(super) top: HeapHandle,
}

/// A decoded entry and the offset of the next one.
#[derive(Clone, Copy)]
struct BTreeEntry<'a> {
    key: &'a [u8],
    /// The object that holds a long key, or the null handle.
    object: HeapHandle,
    value: u64,
    next: usize,
}

#[derive(Clone, Copy)]
struct BTreeBlock<'a> {
    mem: HeapRef<'a>,
    entries: &'a [u8],
    /// The entries and the spare capacity after them.
    padded: &'a [u8],
    last: usize,
    level: u8,
    /// True if each entry has a value.
    valued: bool,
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
fn key_bytes(len: usize) -> usize {
    if len < LONG as usize {
        1 + len
    } else {
        LONG_BYTES
    }
}

fn entry_bytes(key: &[u8], valued: bool) -> usize {
    key_bytes(key.len()) + if valued { 8 } else { 0 }
}

/// Returns the offset of each of these packed entries.
#[inline]
fn entry_starts(entries: &[u8], valued: bool) -> impl Iterator<Item = usize> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let len = *entries.get(next)?;
        let end = next + key_bytes(len.into()) + if valued { 8 } else { 0 };
        Some(std::mem::replace(&mut next, end))
    })
}

/// Returns the size of the entries at which a block of this level splits.
fn block_bytes_max(level: u8) -> usize {
    if level > 0 { INNER_BYTES } else { BLOCK_BYTES }
}

#[inline(always)]
fn store_if_long(heap: &mut Heap, key: &[u8]) -> HeapHandle {
    if key.len() < LONG as usize {
        return HeapHandle::NONE;
    }
    let object = heap.alloc_large(key.len().div_ceil(8));
    bytes_mut(heap.words_mut(object))[..key.len()].copy_from_slice(key);
    object
}

#[inline(always)]
fn put(out: &mut [u8], key: &[u8], object: HeapHandle, value: Option<u64>) {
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
pub(super) struct SearchKey<'k> {
    bytes: &'k [u8],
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
    pub(super) fn at_start(padded: &'k [u8], len: u8) -> SearchKey<'k> {
        let head = padded.first_chunk().expect("the key is padded");
        SearchKey {
            bytes: &padded[..len.into()],
            prefix: u128::from_be_bytes(*head) & PREFIX_MASKS[usize::from(len)],
        }
    }

    #[inline]
    pub(super) fn order(&self, other: &SearchKey<'_>) -> Ordering {
        let by_prefix = self.prefix.cmp(&other.prefix);
        by_prefix.then_with(|| self.bytes.cmp(other.bytes))
    }

    #[inline]
    fn of(bytes: &'k [u8]) -> SearchKey<'k> {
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
fn shortest_separator<'k>(last: &[u8], first: &'k [u8]) -> &'k [u8] {
    &first[..=last.iter().zip(first).take_while(|(a, b)| a == b).count()]
}

impl<'a> BTreeBlock<'a> {
    #[inline]
    fn read<const VALUED: bool>(mem: HeapRef<'a>, handle: HeapHandle) -> BTreeBlock<'a> {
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
    fn entry(&self, at: usize) -> BTreeEntry<'a> {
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
    fn starts(&self) -> impl Iterator<Item = usize> {
        entry_starts(self.entries, self.valued)
    }

    /// Returns the separator key between this block and the next. For leaves it is the shortest
    /// possible.
    fn separator(&self, next: &BTreeBlock<'a>) -> &'a [u8] {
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
    fn compare(&self, at: usize, key: SearchKey<'_>) -> (Ordering, usize) {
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
    fn seek(&self, key: SearchKey<'_>) -> Result<usize, usize> {
        self.seek_from(0, key)
    }

    /// Like [`BTreeBlock::seek`], if the entries before offset `at` are less than `key`.
    #[inline(always)]
    fn seek_from(&self, mut at: usize, key: SearchKey<'_>) -> Result<usize, usize> {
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
    fn below(&self, key: SearchKey<'_>) -> Range<usize> {
        self.below_from(0, key)
    }

    /// Like [`BTreeBlock::below`], if no entry before offset `at` covers `key`.
    #[inline(always)]
    fn below_from(&self, at: usize, key: SearchKey<'_>) -> Range<usize> {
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
    fn child(&self, end: usize) -> HeapHandle {
        HeapHandle::of(u64::from_le_bytes(
            *self.entries[..end]
                .last_chunk()
                .expect("an inner entry ends with a handle"),
        ))
    }

    #[inline]
    fn has_room_for(&self, entry_bytes: usize) -> bool {
        let bytes_max = block_bytes_max(self.level);
        self.entries.len() + entry_bytes <= bytes_max.max(SPLIT_ENTRIES_MIN * entry_bytes)
            || self.starts().nth(SPLIT_ENTRIES_MIN - 1).is_none()
    }

    /// Returns the split offset of a full block: the middle, or the end if keys are being appended
    /// in ascending order.
    fn split_offset(&self, new: usize, ascending: bool) -> usize {
        if new == self.entries.len() && ascending {
            return new;
        }
        self.starts()
            .nth(self.starts().count().div_ceil(2))
            .expect("a full block has several entries")
    }
}

/// An inner block on the way to a leaf, and the entry that leads on.
struct BTreeStep {
    block: HeapHandle,
    entry: Range<usize>,
    child: HeapHandle,
}

type BTreePath = SmallVec<BTreeStep, 8>;

impl<const VALUED: bool> HeapBTree<VALUED> {
    /// Returns the leaf that covers `key`, and passes the inner blocks to `visit`. The tree must
    /// not be empty.
    #[inline(always)]
    fn leaf<'a>(
        self,
        mem: HeapRef<'a>,
        key: SearchKey<'_>,
        mut visit: impl FnMut(BTreeStep),
    ) -> (HeapHandle, BTreeBlock<'a>) {
        let mut handle = self.top;
        assert!(!handle.is_none(), "an empty tree has no keys");
        loop {
            let block = BTreeBlock::read::<VALUED>(mem, handle);
            if block.level == 0 {
                return (handle, block);
            }
            let entry = block.below(key);
            let child = block.child(entry.end);
            visit(BTreeStep {
                block: std::mem::replace(&mut handle, child),
                entry,
                child,
            });
        }
    }

    /// Makes `child` the block at the end of `path`, and copies the published blocks above it.
    #[inline(always)]
    fn relink(&mut self, heap: &mut Heap, path: &[BTreeStep], mut child: HeapHandle) {
        for step in path.iter().rev() {
            if step.child == child {
                return;
            }
            child = set_value(heap, step.block, step.entry.end, child.bits());
        }
        self.top = child;
    }

    /// Returns the value of `key`. All values in a set are 0.
    #[inline]
    pub(super) fn get(self, mem: HeapRef<'_>, key: &[u8]) -> Option<u64> {
        let key = SearchKey::of(key);
        let (_, leaf) = (!self.top.is_none()).then(|| self.leaf(mem, key, drop))?;
        leaf.seek(key).ok().map(|at| leaf.entry(at).value)
    }

    /// Adds `key`, which must not be present.
    pub(super) fn insert(&mut self, heap: &mut Heap, key: &[u8], value: u64) {
        let value = VALUED.then_some(value);
        if self.top.is_none() {
            self.top = make_single(heap, 0, key, value);
            return;
        }
        let wanted = SearchKey::of(key);
        let mut path = BTreePath::new();
        let (handle, leaf) = self.leaf(heap.mem(), wanted, |step| path.push(step));
        let at = leaf.seek(wanted).expect_err("cannot insert a key twice");
        self.add(heap, &path, (handle, at), key, value);
    }

    /// Inserts an entry at offset `at` of the block at the end of `path`.
    #[inline(always)]
    fn add(
        &mut self,
        heap: &mut Heap,
        path: &[BTreeStep],
        (handle, at): (HeapHandle, usize),
        key: &[u8],
        value: Option<u64>,
    ) {
        if !BTreeBlock::read::<VALUED>(heap.mem(), handle)
            .has_room_for(entry_bytes(key, value.is_some()))
        {
            return self.split(heap, path, (handle, at), key, value);
        }
        let handle = place::<VALUED>(heap, handle, at, key, value);
        self.relink(heap, path, handle);
    }

    /// Like [`HeapBTree::add`], for a full block.
    #[inline(never)]
    fn split(
        &mut self,
        heap: &mut Heap,
        path: &[BTreeStep],
        (handle, at): (HeapHandle, usize),
        key: &[u8],
        value: Option<u64>,
    ) {
        let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
        let is_rightmost = path.iter().all(|step| {
            step.entry.start == BTreeBlock::read::<VALUED>(heap.mem(), step.block).last
        });
        let level = block.level;
        let len = block.entries.len();
        let cut = block.split_offset(at, is_rightmost);
        let (left, right) = if cut == len {
            (handle, make_single(heap, level, key, value))
        } else {
            let upper = SmallVec::<u8, 512>::from(&block.entries[cut..]);
            let last = block.last - cut;
            let left = cut_out::<VALUED>(heap, handle, cut..len);
            let right = make(heap, level, &upper, last);
            if at <= cut {
                (place::<VALUED>(heap, left, at, key, value), right)
            } else {
                (left, place::<VALUED>(heap, right, at - cut, key, value))
            }
        };
        let [before, after] =
            [left, right].map(|half| BTreeBlock::read::<VALUED>(heap.mem(), half));
        let separator = SmallVec::<u8, 64>::from(before.separator(&after));
        let (parent, above) = match path.split_last() {
            Some((step, above)) => (
                (
                    set_value(heap, step.block, step.entry.end, left.bits()),
                    step.entry.end,
                ),
                above,
            ),
            None => (
                (
                    make_single(heap, level + 1, b"", Some(left.bits())),
                    entry_bytes(b"", true),
                ),
                path,
            ),
        };
        self.add(heap, above, parent, &separator, Some(right.bits()));
    }

    /// Returns whether `is` accepts any block on the path to `key`.
    pub(super) fn any_block_on_path(
        self,
        mem: HeapRef<'_>,
        key: &[u8],
        is: impl Fn(HeapHandle) -> bool,
    ) -> bool {
        let mut is_above = false;
        !self.top.is_none()
            && (is(self
                .leaf(mem, SearchKey::of(key), |step| is_above |= is(step.block))
                .0)
                || is_above)
    }

    /// Makes the blocks on the path to `key` mutable and returns the leaf.
    pub(super) fn make_path_mut(&mut self, heap: &mut Heap, key: &[u8]) -> HeapHandle {
        let mut path = BTreePath::new();
        let leaf = heap.make_mut(
            self.leaf(heap.mem(), SearchKey::of(key), |step| path.push(step))
                .0,
        );
        self.relink(heap, &path, leaf);
        leaf
    }

    /// Replaces the value of `key`, which must be present.
    pub(super) fn set(&mut self, heap: &mut Heap, key: &[u8], value: u64) {
        let handle = self.make_path_mut(heap, key);
        let leaf = BTreeBlock::read::<VALUED>(heap.mem(), handle);
        let at = leaf
            .seek(SearchKey::of(key))
            .ok()
            .filter(|_| VALUED)
            .expect("cannot set the value of a missing key");
        set_value(heap, handle, leaf.entry(at).next, value);
    }

    /// Removes keys, which must be present. Adjacent keys given in ascending order share one
    /// descent.
    #[inline]
    pub(super) fn remove(&mut self, heap: &mut Heap, keys: impl IntoIterator<Item: AsRef<[u8]>>) {
        let mut keys = keys.into_iter().peekable();
        while let Some(key) = keys.next() {
            let key = SearchKey::of(key.as_ref());
            let mut path = BTreePath::new();
            let (handle, leaf) = self.leaf(heap.mem(), key, |step| path.push(step));
            let at = leaf.seek(key).expect("cannot remove a missing key");
            let mut end = at + entry_bytes(key.bytes, VALUED);
            let is_short = |at: usize| leaf.entries.get(at).is_some_and(|len| *len != LONG);
            while keys
                .next_if(|key| is_short(end) && key.as_ref() == leaf.entry(end).key)
                .is_some()
            {
                end = leaf.entry(end).next;
            }
            self.remove_entries(heap, &path, handle, at..end);
        }
    }

    /// Removes entries from the block at the end of `path`. Only the first may have a long key.
    fn remove_entries(
        &mut self,
        heap: &mut Heap,
        path: &[BTreeStep],
        handle: HeapHandle,
        entries: Range<usize>,
    ) {
        let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
        let level = block.level;
        let is_all = entries.len() == block.entries.len();
        if block.entries[entries.start] == LONG {
            heap.retire(block.entry(entries.start).object);
        }
        if is_all {
            heap.retire(handle);
            return match path.split_last() {
                Some((step, above)) => {
                    self.remove_entries(heap, above, step.block, step.entry.clone())
                }
                None => self.top = HeapHandle::NONE,
            };
        }
        let handle = cut_out::<VALUED>(heap, handle, entries);
        self.relink(heap, path, handle);
        if level > 0 {
            self.lower_top(heap);
        }
    }

    /// Removes the inner blocks at the top that have only one child. The tree must not be empty.
    fn lower_top(&mut self, heap: &mut Heap) {
        loop {
            let top = BTreeBlock::read::<VALUED>(heap.mem(), self.top);
            if top.level == 0 || top.last > 0 {
                return;
            }
            let old = std::mem::replace(&mut self.top, top.child(top.entries.len()));
            retire_block::<VALUED>(heap, old);
        }
    }

    /// Retires every block of the map.
    pub(super) fn clear(&mut self, heap: &mut Heap) {
        let top = std::mem::take(&mut self.top);
        if top.is_none() {
            return;
        }
        if let block @ BTreeBlock { level: 1.., .. } = BTreeBlock::read::<VALUED>(heap.mem(), top) {
            let children: Vec<HeapHandle> = block
                .starts()
                .map(|at| HeapHandle::of(block.entry(at).value))
                .collect();
            for top in children {
                HeapBTree::<VALUED> { top }.clear(heap);
            }
        }
        retire_block::<VALUED>(heap, top);
    }

    /// Returns all entries in order.
    pub(super) fn iter(self, mem: HeapRef<'_>) -> BTreeIter<'_, VALUED> {
        let mut iter = BTreeIter {
            mem,
            stack: SmallVec::new(),
        };
        iter.descend(self.top, |_| 0);
        iter
    }

    /// Returns the entries whose keys are greater than `key`, in order.
    pub(super) fn iter_after<'a>(self, mem: HeapRef<'a>, key: &[u8]) -> BTreeIter<'a, VALUED> {
        let mut iter = BTreeIter {
            mem,
            stack: SmallVec::new(),
        };
        let key = SearchKey::of(key);
        iter.descend(self.top, |block| match block.level {
            0 => block
                .seek(key)
                .map_or_else(|at| at, |at| block.entry(at).next),
            _ => block.below(key).start,
        });
        iter
    }
}

impl HeapBTree<false> {
    /// Prefetches the top block.
    #[inline]
    pub(super) fn prefetch(self, mem: HeapRef<'_>) {
        mem.prefetch(self.top, BLOCK_LINES + 1);
    }

    /// Builds a set from distinct keys in ascending order.
    pub(super) fn of_sorted<'k>(
        heap: &mut Heap,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> HeapBTree<false> {
        let mut blocks = fill_level(heap, 0, keys.map(|key| (key, None)));
        let mut level = 0;
        while blocks.len() > 1 {
            level += 1;
            blocks = fill_level(
                heap,
                level,
                blocks
                    .into_iter()
                    .map(|(key, block)| (key, Some(block.bits()))),
            );
        }
        HeapBTree {
            top: blocks.first().map_or(HeapHandle::NONE, |(_, block)| *block),
        }
    }
}

/// Packs sorted entries into full blocks. Returns each block with its key for the level above.
fn fill_level<'k>(
    heap: &mut Heap,
    level: u8,
    entries: impl Iterator<Item = (&'k [u8], Option<u64>)>,
) -> SmallVec<(&'k [u8], HeapHandle), 1> {
    let mut packed = SmallVec::<u8, 256>::new();
    let mut blocks = SmallVec::new();
    let mut count = 0;
    let mut last = 0;
    let mut separator = &[][..];
    let mut previous = &[][..];
    for (key, value) in entries {
        let size = entry_bytes(key, value.is_some());
        if packed.len() + size > BLOCK_BYTES && count >= SPLIT_ENTRIES_MIN {
            blocks.push((separator, make(heap, level, &packed, last)));
            packed.clear();
            count = 0;
            separator = if level > 0 {
                key
            } else {
                shortest_separator(previous, key)
            };
        }
        count += 1;
        last = packed.len();
        previous = key;
        packed.resize(last + size, 0);
        put(&mut packed[last..], key, store_if_long(heap, key), value);
    }
    blocks.extend((count > 0).then(|| (separator, make(heap, level, &packed, last))));
    blocks
}

/// Iterator returned by [`HeapBTree::iter`].
pub(super) struct BTreeIter<'a, const VALUED: bool> {
    mem: HeapRef<'a>,
    /// The blocks from the root down, each with the offset of its next entry.
    stack: SmallVec<(BTreeBlock<'a>, usize), 4>,
}

impl<'a, const VALUED: bool> BTreeIter<'a, VALUED> {
    fn descend(&mut self, mut handle: HeapHandle, start: impl Fn(&BTreeBlock<'a>) -> usize) {
        while !handle.is_none() {
            let block = BTreeBlock::read::<VALUED>(self.mem, handle);
            let at = start(&block);
            if block.level == 0 {
                self.stack.push((block, at));
                return;
            }
            let entry = block.entry(at);
            self.stack.push((block, entry.next));
            handle = HeapHandle::of(entry.value);
        }
    }
}

impl<'a, const VALUED: bool> Iterator for BTreeIter<'a, VALUED> {
    type Item = (&'a [u8], u64);

    fn next(&mut self) -> Option<(&'a [u8], u64)> {
        loop {
            let (block, at) = self.stack.last_mut()?;
            if *at == block.entries.len() {
                self.stack.pop();
                continue;
            }
            let entry = block.entry(*at);
            *at = entry.next;
            if block.level == 0 {
                return Some((entry.key, entry.value));
            }
            self.descend(HeapHandle::of(entry.value), |_| 0);
        }
    }
}

/// Allocates a block that holds these entries.
fn make(heap: &mut Heap, level: u8, entries: &[u8], last: usize) -> HeapHandle {
    let handle = heap.alloc(block_words(entries.len()));
    let words = heap.words_mut(handle);
    words[0] = head(level, last, entries.len());
    bytes_mut(&mut words[1..])[..entries.len()].copy_from_slice(entries);
    handle
}

/// Allocates a block with one entry.
fn make_single(heap: &mut Heap, level: u8, key: &[u8], value: Option<u64>) -> HeapHandle {
    let len = entry_bytes(key, value.is_some());
    let handle = heap.alloc(block_words(len));
    let object = store_if_long(heap, key);
    let words = heap.words_mut(handle);
    words[0] = head(level, 0, len);
    put(bytes_mut(&mut words[1..]), key, object, value);
    handle
}

/// Retires a block and its long keys.
fn retire_block<const VALUED: bool>(heap: &mut Heap, handle: HeapHandle) {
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
fn set_value(heap: &mut Heap, handle: HeapHandle, end: usize, value: u64) -> HeapHandle {
    let handle = heap.make_mut(handle);
    bytes_mut(heap.words_mut(handle))[HEAD_BYTES + end - 8..][..8]
        .copy_from_slice(&value.to_le_bytes());
    handle
}

/// Inserts an entry at offset `at` without splitting.
fn place<const VALUED: bool>(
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
fn cut_out<const VALUED: bool>(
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    pub(super) fn key(pick: u32) -> Vec<u8> {
        match pick % 10 {
            0..3 => vec![b'k'; pick as usize % 700],
            3..6 => format!("n-{pick:010}").into_bytes(),
            _ => pick.to_be_bytes()[pick as usize % 4..].to_vec(),
        }
    }

    fn agree(map: HeapBTree<true>, heap: &Heap, model: &BTreeMap<Vec<u8>, u64>) {
        assert!(
            map.iter(heap.mem())
                .eq(model.iter().map(|(key, value)| (&key[..], *value)))
        );
    }

    proptest! {
        #[test]
        fn it_is_a_map_and_old_versions_of_it_stay(steps in prop::collection::vec((any::<bool>(), 0..400u32), 1..1500)) {
            let mut heap = Heap::new();
            let mut map = HeapBTree::<true>::default();
            let mut model = BTreeMap::<Vec<u8>, u64>::new();
            let mut old = Vec::new();
            for (nth, (adds, pick)) in steps.into_iter().enumerate() {
                let key = key(pick);
                let value = nth as u64;
                prop_assert_eq!(map.get(heap.mem(), &key), model.get(&key).copied());
                match model.contains_key(&key) {
                    true if adds => map.set(&mut heap, &key, value),
                    true => {
                        let behind: Vec<_> = model
                            .range(key.clone()..)
                            .map(|(key, _)| key.clone())
                            .step_by(1 + nth % 2)
                            .take(1 + nth % 5)
                            .collect();
                        map.remove(&mut heap, &behind);
                        for key in &behind[1..] {
                            model.remove(key);
                        }
                    }
                    false => map.insert(&mut heap, &key, value),
                }
                if model.remove(&key).is_none() || adds {
                    model.insert(key.clone(), value);
                }
                let after = map.iter_after(heap.mem(), &key).next();
                let wanted = model
                    .range::<[u8], _>((
                        std::ops::Bound::Excluded(&key[..]),
                        std::ops::Bound::Unbounded,
                    ))
                    .next();
                prop_assert_eq!(after, wanted.map(|(key, value)| (&key[..], *value)));
                if nth % 100 == 0 {
                    old.push((heap.publish(), map, model.clone()));
                }
                if old.len() > 3 {
                    let (reader, map, model) = old.remove(nth % 3);
                    prop_assert!(
                        map.iter(reader.mem())
                            .eq(model.iter().map(|(key, value)| (&key[..], *value)))
                    );
                }
            }
            agree(map, &heap, &model);
            map.clear(&mut heap);
            drop(old);
            for _ in 0..3 {
                heap.publish();
            }
            prop_assert_eq!(heap.used_bytes(), 0);
        }
    }

    #[test]
    fn a_set_built_from_sorted_keys_can_be_searched_and_changed() {
        for count in [0, 1, 9, 100, 5000] {
            let keys: std::collections::BTreeSet<Vec<u8>> = (1..=count).map(key).collect();
            let mut heap = Heap::new();
            let mut set =
                HeapBTree::of_sorted(&mut heap, keys.iter().step_by(2).map(Vec::as_slice));
            assert!(
                keys.iter()
                    .enumerate()
                    .all(|(at, key)| set.get(heap.mem(), key).is_some() == (at % 2 == 0))
            );
            for key in keys.iter().skip(1).step_by(2) {
                set.insert(&mut heap, key, 0);
            }
            assert!(set.iter(heap.mem()).map(|(key, _)| key).eq(&keys));
            set.remove(&mut heap, &keys);
            assert_eq!(heap.used_bytes(), 0);
        }
    }

    #[test]
    fn height_and_memory_are_in_proportion_for_keys_of_any_length() {
        const KEYS: usize = 2000;
        for (bytes, stride) in [60, 120, 254, 255, 5000]
            .into_iter()
            .flat_map(|bytes| [1, KEYS - 1, 777].map(|stride| (bytes, stride)))
        {
            let mut heap = Heap::new();
            let mut names = HeapBTree::<false>::default();
            let keys = (0..KEYS).map(|i| format!("{:0bytes$}", i * stride % KEYS));
            for key in keys.clone() {
                names.insert(&mut heap, key.as_bytes(), 0);
                assert!(
                    BTreeBlock::read::<false>(heap.mem(), names.top).level <= 5,
                    "keys of {bytes} bytes"
                );
            }
            assert!(
                heap.used_bytes() < 3 * KEYS * bytes,
                "{} bytes for keys of {bytes}",
                heap.used_bytes()
            );
            names.remove(&mut heap, keys);
            assert_eq!(heap.used_bytes(), 0);
        }
    }

    #[test]
    fn ascending_keys_fill_their_blocks() {
        let mut heap = Heap::new();
        let mut names = HeapBTree::<false>::default();
        for i in 0..100_000 {
            names.insert(&mut heap, format!("n-{i:010}").as_bytes(), 0);
        }
        assert!(
            heap.used_bytes() < 100_000 * 17,
            "{} bytes",
            heap.used_bytes()
        );
        assert_eq!(names.iter(heap.mem()).count(), 100_000);
    }
}
