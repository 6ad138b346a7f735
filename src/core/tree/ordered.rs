//! A copy-on-write B+ tree in the heap: an ordered set of byte strings, or a map from byte strings to words.
//!
//! It stores child names, sessions and each session's nodes. A change copies the published blocks on its path. Entries are packed in order
//! and searched linearly within a block.
//!
//! ```text
//! block   level << 56 | offset of the last entry << 28 | bytes of all entries   entries
//! entry   length u8   key                               value (maps and inner blocks)
//!         255         length u32, handle of the key     value (maps and inner blocks)
//! ```
//! A long key is a separate object owned by its entry. It is not copied with its block, and compaction never moves it. The first key of an
//! inner block is never compared: every key less than the second belongs to the first child. Underfull blocks are not merged; empty blocks
//! are removed.

use super::heap::{Heap, HeapHandle, HeapRef, bytes, bytes_mut};
use falconer_wire::jute;
use smallvec::SmallVec;

/// A block splits when its entries would exceed this size.
const BLOCK_BYTES: usize = 240;
/// Cache lines that a full block touches.
const BLOCK_LINES: usize = 5;
/// A block with fewer entries never splits, which keeps the height logarithmic for keys of any length.
const SPLIT_ENTRIES_MIN: usize = 8;
/// Minimum length of a long key, and the marker byte for one.
const LONG: u8 = 255;
/// Bytes that a long key occupies in its block.
const LONG_BYTES: usize = 1 + 4 + 8;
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

/// Returns the block size in words for `len` bytes of entries. It leaves some spare capacity and fills a heap slot exactly.
fn block_words(len: usize) -> usize {
    (len.div_ceil(8) + 2).next_multiple_of(4) - 1
}

fn entry_bytes(key: &[u8], valued: bool) -> usize {
    (if key.len() < LONG as usize { 1 + key.len() } else { LONG_BYTES }) + if valued { 8 } else { 0 }
}

fn store_if_long(heap: &mut Heap, key: &[u8]) -> HeapHandle {
    if key.len() < LONG as usize {
        return HeapHandle::NONE;
    }
    let object = heap.alloc_large(key.len().div_ceil(8));
    bytes_mut(heap.words_mut(object))[..key.len()].copy_from_slice(key);
    object
}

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
struct SearchKey<'k> {
    bytes: &'k [u8],
    prefix: u128,
}

/// By length, the bits of a [`SearchKey::prefix`] that belong to the key.
const PREFIX_MASKS: [u128; 17] = {
    let (mut masks, mut len) = ([0; 17], 1);
    while len < masks.len() {
        masks[len] = u128::MAX << (128 - 8 * len);
        len += 1;
    }
    masks
};

impl SearchKey<'_> {
    #[inline(always)]
    fn of(bytes: &[u8]) -> SearchKey<'_> {
        let head = &bytes[..bytes.len().min(16)];
        let (high, low) = match head.first_chunk().zip(head.last_chunk()) {
            Some((first, last)) => (u64::from_be_bytes(*first), u64::from_be_bytes(*last).unbounded_shl(128 - 8 * head.len() as u32)),
            None => (head.iter().rev().fold(0, |high, byte| high >> 8 | u64::from(*byte) << 56), 0),
        };
        SearchKey { bytes, prefix: u128::from(high) << 64 | u128::from(low) }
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
        let (level, len) = ((words[0] >> (2 * OFFSET_BITS)) as u8, (words[0] & mask) as usize);
        let last = (words[0] >> OFFSET_BITS & mask) as usize;
        BTreeBlock { mem, entries: &bytes(&words[1..])[..len], padded: bytes(&words[1..]), last, level, valued: VALUED || level > 0 }
    }

    #[inline(always)]
    fn entry(&self, at: usize) -> BTreeEntry<'a> {
        let rest = &self.entries[at..];
        let word = |at: usize| u64::from_le_bytes(rest[at..at + 8].try_into().expect("eight bytes"));
        let (key, object, end) = match rest[0] {
            LONG => {
                let (len, object) = (word(1) as u32, HeapHandle::of(word(5)));
                (&bytes(self.mem.words(object))[..len as usize], object, LONG_BYTES)
            }
            len => (&rest[1..1 + len as usize], HeapHandle::NONE, 1 + len as usize),
        };
        if self.valued {
            BTreeEntry { key, object, value: word(end), next: at + end + 8 }
        } else {
            BTreeEntry { key, object, value: 0, next: at + end }
        }
    }

    /// Returns the offset of each entry.
    fn starts(&self) -> impl Iterator<Item = usize> {
        let first = (!self.entries.is_empty()).then_some(0);
        std::iter::successors(first, |at| (*at < self.last).then(|| self.entry(*at).next))
    }

    /// Returns the separator key between this block and the next. For leaves it is the shortest possible.
    fn separator(&self, next: &BTreeBlock<'a>) -> &'a [u8] {
        let (last, first) = (self.entry(self.last).key, next.entry(0).key);
        if self.level > 0 { first } else { shortest_separator(last, first) }
    }

    /// Returns whether the entry at `at` is less than `key`, or with `OR_EQUAL` not greater, and the offset after its key.
    #[inline(always)]
    fn precedes<const OR_EQUAL: bool>(&self, at: usize, key: SearchKey<'_>) -> (bool, usize) {
        if let Some(&[len, ref head @ ..]) = self.padded[at..].first_chunk::<17>()
            && len != LONG
        {
            let prefix = u128::from_be_bytes(*head) & PREFIX_MASKS[usize::from(len).min(16)];
            if prefix != key.prefix {
                return (prefix < key.prefix, at + 1 + usize::from(len));
            }
        }
        let own = self.entry(at).key;
        (if OR_EQUAL { own <= key.bytes } else { own < key.bytes }, at + entry_bytes(own, false))
    }

    /// Returns the offset of the first entry not less than `key`, or the end of the block.
    #[inline(always)]
    fn seek(&self, key: &[u8]) -> usize {
        let (key, mut at) = (SearchKey::of(key), 0);
        if self.entries.is_empty() || self.precedes::<false>(self.last, key).0 {
            return self.entries.len();
        }
        while at < self.last
            && let (true, end) = self.precedes::<false>(at, key)
        {
            at = end + if self.valued { 8 } else { 0 };
        }
        at
    }

    /// Returns the offset of the entry of an inner block whose subtree covers `key`.
    #[inline(always)]
    fn below(&self, key: &[u8]) -> usize {
        let key = SearchKey::of(key);
        if self.last == 0 || self.precedes::<true>(self.last, key).0 {
            return self.last;
        }
        let (mut at, mut next) = (0, self.entry(0).next);
        while next < self.last
            && let (true, end) = self.precedes::<true>(next, key)
        {
            (at, next) = (next, end + 8);
        }
        at
    }

    /// Returns the split offset of a full block: the middle, or the end if keys are being appended in ascending order.
    fn split_offset(&self, new: usize, ascending: bool) -> usize {
        if new == self.entries.len() && ascending {
            return new;
        }
        self.starts().nth(self.starts().count().div_ceil(2)).expect("a full block has several entries")
    }

    fn last_of(&self, range: std::ops::Range<usize>) -> usize {
        let (mut at, mut last) = (range.start, range.start);
        while at < range.end {
            (last, at) = (at, self.entry(at).next);
        }
        last - range.start
    }
}

/// The separator key and the new right sibling, if a block was split.
type BTreeSplit = Option<(SmallVec<[u8; 64]>, HeapHandle)>;

/// An entry being inserted.
#[derive(Clone, Copy)]
struct BTreeInsert<'k> {
    key: &'k [u8],
    value: Option<u64>,
    /// True if the path so far follows the right edge of the tree.
    rightmost: bool,
}

impl<const VALUED: bool> HeapBTree<VALUED> {
    /// Returns the value of `key`. All values in a set are 0.
    pub(super) fn get(self, mem: HeapRef<'_>, key: &[u8]) -> Option<u64> {
        let mut handle = self.top;
        while !handle.is_none() {
            let block = BTreeBlock::read::<VALUED>(mem, handle);
            if block.level == 0 {
                let at = block.seek(key);
                let found = (at < block.entries.len()).then(|| block.entry(at));
                return found.filter(|entry| entry.key == key).map(|entry| entry.value);
            }
            handle = HeapHandle::of(block.entry(block.below(key)).value);
        }
        None
    }

    /// Adds `key`, which must not be present.
    pub(super) fn insert(&mut self, heap: &mut Heap, key: &[u8], value: u64) {
        assert!(self.try_insert(heap, key, value), "cannot insert a key twice");
    }

    /// Adds `key`. Returns false and changes nothing if it is present.
    pub(super) fn try_insert(&mut self, heap: &mut Heap, key: &[u8], value: u64) -> bool {
        let new = BTreeInsert { key, value: VALUED.then_some(value), rightmost: true };
        if self.top.is_none() {
            self.top = make(heap, 0, &[], 0);
        }
        let Some((top, right)) = insert::<VALUED>(heap, self.top, new) else { return false };
        self.top = top;
        if let Some((border, right)) = right {
            let level = BTreeBlock::read::<VALUED>(heap.mem(), top).level + 1;
            let upper = make(heap, level, &[], 0);
            let upper = place::<VALUED>(heap, upper, 0, BTreeInsert { key: b"", value: Some(top.bits()), rightmost: true });
            let len = BTreeBlock::read::<VALUED>(heap.mem(), upper).entries.len();
            self.top = place::<VALUED>(heap, upper, len, BTreeInsert { key: &border, value: Some(right.bits()), rightmost: true });
        }
        true
    }

    /// Returns whether `is` accepts any block on the path to `key`.
    pub(super) fn any_block_on_path(self, mem: HeapRef<'_>, key: &[u8], is: impl Fn(HeapHandle) -> bool) -> bool {
        let mut handle = self.top;
        while !handle.is_none() && !is(handle) {
            let block = BTreeBlock::read::<VALUED>(mem, handle);
            if block.level == 0 {
                return false;
            }
            handle = HeapHandle::of(block.entry(block.below(key)).value);
        }
        !handle.is_none()
    }

    /// Makes the blocks on the path to `key` mutable and returns the leaf.
    pub(super) fn make_path_mut(&mut self, heap: &mut Heap, key: &[u8]) -> HeapHandle {
        self.top = heap.make_mut(self.top, 0);
        let mut handle = self.top;
        loop {
            let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
            if block.level == 0 {
                return handle;
            }
            let BTreeEntry { value: old, next, .. } = block.entry(block.below(key));
            let child = heap.make_mut(HeapHandle::of(old), 0);
            if child.bits() != old {
                set_value(heap, handle, next, child.bits());
            }
            handle = child;
        }
    }

    /// Replaces the value of `key`, which must be present.
    pub(super) fn set(&mut self, heap: &mut Heap, key: &[u8], value: u64) {
        let handle = self.make_path_mut(heap, key);
        let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
        let at = block.seek(key);
        assert!(VALUED && at < block.entries.len() && block.entry(at).key == key, "cannot set the value of a missing key");
        let next = block.entry(at).next;
        set_value(heap, handle, next, value);
    }

    /// Removes keys, which must be present. Adjacent keys given in ascending order share one descent.
    pub(super) fn remove(&mut self, heap: &mut Heap, keys: impl IntoIterator<Item: AsRef<[u8]>>) {
        let mut keys = keys.into_iter().peekable();
        while let Some(key) = keys.next() {
            self.top = remove::<VALUED>(heap, self.top, key.as_ref(), &mut |next| keys.next_if(|key| key.as_ref() == next).is_some());
        }
        while !self.top.is_none() {
            let block = BTreeBlock::read::<VALUED>(heap.mem(), self.top);
            if block.level == 0 || block.last > 0 {
                break;
            }
            let only = HeapHandle::of(block.entry(0).value);
            retire_block::<VALUED>(heap, self.top);
            self.top = only;
        }
    }

    /// Retires every block of the map.
    pub(super) fn clear(&mut self, heap: &mut Heap) {
        let mut left: SmallVec<[HeapHandle; 4]> = Some(self.top).filter(|top| !top.is_none()).into_iter().collect();
        while let Some(handle) = left.pop() {
            let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
            if block.level > 0 {
                left.extend(block.starts().map(|at| HeapHandle::of(block.entry(at).value)));
            }
            retire_block::<VALUED>(heap, handle);
        }
        self.top = HeapHandle::NONE;
    }

    /// Returns all entries in order.
    pub(super) fn iter(self, mem: HeapRef<'_>) -> BTreeIter<'_, VALUED> {
        let mut iter = BTreeIter { mem, stack: SmallVec::new() };
        iter.descend(self.top, |_| 0);
        iter
    }

    /// Returns the entries whose keys are greater than `key`, in order.
    pub(super) fn iter_after<'a>(self, mem: HeapRef<'a>, key: &[u8]) -> BTreeIter<'a, VALUED> {
        let mut iter = BTreeIter { mem, stack: SmallVec::new() };
        iter.descend(self.top, |block| if block.level > 0 { block.below(key) } else { block.seek(key) });
        if let Some((block, at)) = iter.stack.last_mut()
            && *at < block.entries.len()
            && block.entry(*at).key == key
        {
            *at = block.entry(*at).next;
        }
        iter
    }
}

impl HeapBTree<false> {
    /// Prefetches the blocks on the path to a key in each of several non-empty sets, in lockstep so that the cache misses overlap.
    pub(super) fn prefetch(mem: HeapRef<'_>, mut searches: &mut [(HeapBTree<false>, &[u8])]) {
        searches.iter().for_each(|(set, _)| mem.prefetch(set.top, BLOCK_LINES));
        while !searches.is_empty() {
            let mut left = 0;
            for at in 0..searches.len() {
                let (set, key) = searches[at];
                let block = BTreeBlock::read::<false>(mem, set.top);
                if block.level > 0 {
                    let top = HeapHandle::of(block.entry(block.below(key)).value);
                    // Leaves with long names exceed the usual size.
                    mem.prefetch(top, if key.len() * SPLIT_ENTRIES_MIN > BLOCK_BYTES { BLOCK_LINES + 3 } else { BLOCK_LINES });
                    searches[left] = (HeapBTree { top }, key);
                    left += usize::from(block.level > 1);
                }
            }
            searches = &mut searches[..left];
        }
    }

    /// Appends the keys of a non-empty set as jute strings. Stops early, and returns false, once `out` is longer than `len_max`.
    pub(super) fn encode_keys(self, mem: HeapRef<'_>, out: &mut Vec<u8>, len_max: usize) -> bool {
        /// Short keys are copied with this fixed length, which needs no call.
        const COPIED: usize = 24;
        let (block, mut at) = (BTreeBlock::read::<false>(mem, self.top), 0);
        if block.level > 0 {
            let children = || block.starts().map(|at| HeapBTree::<false> { top: HeapHandle::of(block.entry(at).value) });
            children().for_each(|child| mem.prefetch(child.top, BLOCK_LINES));
            return children().all(|child| child.encode_keys(mem, out, len_max));
        }
        // A non-empty key grows to at most 2.5 times its entry.
        let (mut padded, mut strings, mut end) = ([0; 256 + COPIED], [0; 3 * BLOCK_BYTES + COPIED], 0);
        if block.entries.len() <= BLOCK_BYTES {
            padded[..block.entries.len()].copy_from_slice(block.entries);
            while let len @ 1..=COPIED = usize::from(padded[at]) {
                let string = strings[end..].first_chunk_mut::<{ 4 + COPIED }>().expect("the buffer has room for all keys");
                string[..4].copy_from_slice(&(len as u32).to_be_bytes());
                string[4..].copy_from_slice(&padded[at % 256 + 1..][..COPIED]);
                (at, end) = (at + 1 + len, end + 4 + len);
            }
            out.extend_from_slice(&strings[..end]);
        }
        while at < block.entries.len() && out.len() <= len_max {
            let BTreeEntry { key, next, .. } = block.entry(at);
            jute::write_buffer(out, Some(key));
            at = next;
        }
        out.len() <= len_max
    }

    /// Builds a set from distinct keys in ascending order.
    pub(super) fn of_sorted<'k>(heap: &mut Heap, keys: impl Iterator<Item = &'k [u8]>) -> HeapBTree<false> {
        let (mut blocks, mut level) = (fill_level(heap, 0, keys.map(|key| (key, None))), 0);
        while blocks.len() > 1 {
            level += 1;
            blocks = fill_level(heap, level, blocks.into_iter().map(|(key, block)| (key, Some(block.bits()))));
        }
        HeapBTree { top: blocks.first().map_or(HeapHandle::NONE, |(_, block)| *block) }
    }
}

/// Packs sorted entries into full blocks. Returns each block with its key for the level above.
fn fill_level<'k>(
    heap: &mut Heap,
    level: u8,
    entries: impl Iterator<Item = (&'k [u8], Option<u64>)>,
) -> SmallVec<[(&'k [u8], HeapHandle); 1]> {
    let mut packed = SmallVec::<[u8; 256]>::new();
    let (mut blocks, mut count, mut last, mut separator, mut previous) = (SmallVec::new(), 0, 0, &[][..], &[][..]);
    for (key, value) in entries {
        let size = entry_bytes(key, value.is_some());
        if packed.len() + size > BLOCK_BYTES && count >= SPLIT_ENTRIES_MIN {
            blocks.push((separator, make(heap, level, &packed, last)));
            packed.clear();
            (count, separator) = (0, if level > 0 { key } else { shortest_separator(previous, key) });
        }
        (count, last, previous) = (count + 1, packed.len(), key);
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
    stack: SmallVec<[(BTreeBlock<'a>, usize); 4]>,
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

/// Retires a block and its long keys.
fn retire_block<const VALUED: bool>(heap: &mut Heap, handle: HeapHandle) {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let keys: Vec<HeapHandle> = block.starts().map(|at| block.entry(at).object).filter(|key| !key.is_none()).collect();
    keys.into_iter().chain([handle]).for_each(|object| heap.retire(object));
}

/// Replaces the value that ends at offset `end`.
fn set_value(heap: &mut Heap, block: HeapHandle, end: usize, value: u64) {
    bytes_mut(&mut heap.words_mut(block)[1..])[end - 8..end].copy_from_slice(&value.to_le_bytes());
}

/// Returns `None` if the key is present.
fn insert<const VALUED: bool>(heap: &mut Heap, handle: HeapHandle, new: BTreeInsert<'_>) -> Option<(HeapHandle, BTreeSplit)> {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    if block.level == 0 {
        let at = block.seek(new.key);
        let is_present = at < block.entries.len() && block.entry(at).key == new.key;
        return (!is_present).then(|| add::<VALUED>(heap, handle, at, new));
    }
    let at = block.below(new.key);
    let (entry, rightmost) = (block.entry(at), new.rightmost && at == block.last);
    let (next, old) = (entry.next, entry.value);
    let (child, right) = insert::<VALUED>(heap, HeapHandle::of(old), BTreeInsert { rightmost, ..new })?;
    let handle = if child.bits() == old { handle } else { heap.make_mut(handle, 0) };
    if child.bits() != old {
        set_value(heap, handle, next, child.bits());
    }
    Some(match right {
        None => (handle, None),
        Some((border, right)) => add::<VALUED>(heap, handle, next, BTreeInsert { key: &border, value: Some(right.bits()), rightmost }),
    })
}

/// Inserts an entry at offset `at`, splitting the block if it is full.
fn add<const VALUED: bool>(heap: &mut Heap, handle: HeapHandle, at: usize, new: BTreeInsert<'_>) -> (HeapHandle, BTreeSplit) {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let len = block.entries.len();
    if len + entry_bytes(new.key, new.value.is_some()) <= BLOCK_BYTES || block.starts().nth(SPLIT_ENTRIES_MIN - 1).is_none() {
        return (place::<VALUED>(heap, handle, at, new), None);
    }
    let cut = block.split_offset(at, new.rightmost);
    let (level, left_last, right_last) = (block.level, block.last_of(0..cut), block.last_of(cut..len));
    let upper: SmallVec<[u8; 256]> = SmallVec::from_slice(&block.entries[cut..]);
    let (mut left, mut right) = (handle, make(heap, level, &upper, right_last));
    if cut < len {
        left = heap.make_mut(handle, 0);
        heap.words_mut(left)[0] = head(level, left_last, cut);
    }
    if at <= cut && cut < len {
        left = place::<VALUED>(heap, left, at, new);
    } else {
        right = place::<VALUED>(heap, right, at - cut, new);
    }
    let border =
        SmallVec::from_slice(BTreeBlock::read::<VALUED>(heap.mem(), left).separator(&BTreeBlock::read::<VALUED>(heap.mem(), right)));
    (left, Some((border, right)))
}

/// Inserts an entry at offset `at` without splitting.
fn place<const VALUED: bool>(heap: &mut Heap, handle: HeapHandle, at: usize, new: BTreeInsert<'_>) -> HeapHandle {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let (len, size) = (block.entries.len(), entry_bytes(new.key, new.value.is_some()));
    let last = if at == len { at } else { block.last + size };
    let head = head(block.level, last, len + size);
    let (handle, object) = (heap.make_mut(handle, block_words(len + size)), store_if_long(heap, new.key));
    let words = heap.words_mut(handle);
    words[0] = head;
    let entries = bytes_mut(&mut words[1..]);
    entries.copy_within(at..len, at + size);
    put(&mut entries[at..], new.key, object, new.value);
    handle
}

/// Removes `key` from the subtree at `handle`, and the short keys that follow it in its leaf while `removes_next` accepts them. Returns the
/// subtree's new root, or the null handle if it is empty.
fn remove<const VALUED: bool>(heap: &mut Heap, handle: HeapHandle, key: &[u8], removes_next: &mut dyn FnMut(&[u8]) -> bool) -> HeapHandle {
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let at = if block.level > 0 { block.below(key) } else { block.seek(key) };
    assert!(at < block.entries.len() && (block.level > 0 || block.entry(at).key == key), "cannot remove a missing key");
    let BTreeEntry { value: old, mut next, object, .. } = block.entry(at);
    while block.level == 0 && block.entries.get(next).is_some_and(|len| *len != LONG) && removes_next(block.entry(next).key) {
        next = block.entry(next).next;
    }
    if block.level > 0 {
        let child = remove::<VALUED>(heap, HeapHandle::of(old), key, removes_next);
        if !child.is_none() {
            let handle = if child.bits() == old { handle } else { heap.make_mut(handle, 0) };
            if child.bits() != old {
                set_value(heap, handle, next, child.bits());
            }
            return handle;
        }
    }
    let block = BTreeBlock::read::<VALUED>(heap.mem(), handle);
    let len = block.entries.len();
    if next - at == len {
        retire_block::<VALUED>(heap, handle);
        return HeapHandle::NONE;
    }
    let last = if next == len { block.last_of(0..at) } else { block.last - (next - at) };
    let (level, kept) = (block.level, len - (next - at));
    if !object.is_none() {
        heap.retire(object);
    }
    let handle = heap.make_mut(handle, 0);
    let words = heap.words_mut(handle);
    words[0] = head(level, last, kept);
    bytes_mut(&mut words[1..]).copy_within(next..len, at);
    if words.len() <= 2 * block_words(kept) {
        return handle;
    }
    let entries: SmallVec<[u8; 256]> = SmallVec::from_slice(&bytes(&words[1..])[..kept]);
    heap.retire(handle);
    make(heap, level, &entries, last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn key(pick: u32) -> Vec<u8> {
        match pick % 10 {
            0..3 => vec![b'k'; pick as usize % 700],
            3..6 => format!("n-{pick:010}").into_bytes(),
            _ => pick.to_be_bytes()[pick as usize % 4..].to_vec(),
        }
    }

    fn agree(map: HeapBTree<true>, heap: &Heap, model: &BTreeMap<Vec<u8>, u64>) {
        assert!(map.iter(heap.mem()).eq(model.iter().map(|(key, value)| (&key[..], *value))));
    }

    proptest! {
        #[test]
        fn it_is_a_map_and_old_versions_of_it_stay(steps in prop::collection::vec((any::<bool>(), 0..400u32), 1..1500)) {
            let (mut heap, mut map, mut model) = (Heap::new(), HeapBTree::<true>::default(), BTreeMap::<Vec<u8>, u64>::new());
            let mut old = Vec::new();
            for (nth, (adds, pick)) in steps.into_iter().enumerate() {
                let (key, value) = (key(pick), nth as u64);
                prop_assert_eq!(map.get(heap.mem(), &key), model.get(&key).copied());
                match model.contains_key(&key) {
                    true if adds => map.set(&mut heap, &key, value),
                    true => {
                        let behind: Vec<_> = model.range(key.clone()..).map(|(key, _)| key.clone()).step_by(1 + nth % 2).take(1 + nth % 5).collect();
                        map.remove(&mut heap, &behind);
                        behind[1..].iter().for_each(|key| _ = model.remove(key));
                    }
                    false => map.insert(&mut heap, &key, value),
                }
                if model.remove(&key).is_none() || adds {
                    model.insert(key.clone(), value);
                }
                let after = map.iter_after(heap.mem(), &key).next();
                let wanted = model.range::<[u8], _>((std::ops::Bound::Excluded(&key[..]), std::ops::Bound::Unbounded)).next();
                prop_assert_eq!(after, wanted.map(|(key, value)| (&key[..], *value)));
                if nth % 100 == 0 {
                    old.push((heap.publish(), map, model.clone()));
                }
                if old.len() > 3 {
                    let (reader, map, model) = old.remove(nth % 3);
                    prop_assert!(map.iter(reader.mem()).eq(model.iter().map(|(key, value)| (&key[..], *value))));
                }
            }
            agree(map, &heap, &model);
            map.clear(&mut heap);
            drop(old);
            (0..3).for_each(|_| drop(heap.publish()));
            prop_assert_eq!(heap.used_bytes(), 0);
        }
    }

    #[test]
    fn a_set_built_from_sorted_keys_can_be_searched_and_changed() {
        for count in [0, 1, 9, 100, 5000] {
            let keys: std::collections::BTreeSet<Vec<u8>> = (1..=count).map(key).collect();
            let mut heap = Heap::new();
            let mut set = HeapBTree::of_sorted(&mut heap, keys.iter().step_by(2).map(Vec::as_slice));
            assert!(keys.iter().enumerate().all(|(at, key)| set.get(heap.mem(), key).is_some() == (at % 2 == 0)));
            keys.iter().skip(1).step_by(2).for_each(|key| set.insert(&mut heap, key, 0));
            assert!(set.iter(heap.mem()).map(|(key, _)| key).eq(&keys));
            set.remove(&mut heap, &keys);
            assert_eq!(heap.used_bytes(), 0);
        }
    }

    #[test]
    fn height_and_memory_are_in_proportion_for_keys_of_any_length() {
        const KEYS: usize = 2000;
        for (bytes, stride) in [60, 120, 254, 255, 5000].into_iter().flat_map(|bytes| [1, KEYS - 1, 777].map(|stride| (bytes, stride))) {
            let (mut heap, mut names) = (Heap::new(), HeapBTree::<false>::default());
            let keys = (0..KEYS).map(|i| format!("{:0bytes$}", i * stride % KEYS));
            for key in keys.clone() {
                names.insert(&mut heap, key.as_bytes(), 0);
                assert!(BTreeBlock::read::<false>(heap.mem(), names.top).level <= 5, "keys of {bytes} bytes");
            }
            assert!(heap.used_bytes() < 3 * KEYS * bytes, "{} bytes for keys of {bytes}", heap.used_bytes());
            names.remove(&mut heap, keys);
            assert_eq!(heap.used_bytes(), 0);
        }
    }

    #[test]
    fn ascending_keys_fill_their_blocks() {
        let (mut heap, mut names) = (Heap::new(), HeapBTree::<false>::default());
        for i in 0..100_000 {
            names.insert(&mut heap, format!("n-{i:010}").as_bytes(), 0);
        }
        assert!(heap.used_bytes() < 100_000 * 17, "{} bytes", heap.used_bytes());
        assert_eq!(names.iter(heap.mem()).count(), 100_000);
    }
}
