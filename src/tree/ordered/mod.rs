//! A copy-on-write B+ tree in the heap: an ordered set of byte strings, or a map from byte strings
//! to words.
//!
//! It stores child names, sessions and each session's nodes. A change copies the published blocks
//! on its path. Entries are packed in order and searched linearly within a block.
//!
//! A long key is a separate object owned by its entry. It is not copied with its block, and
//! compaction never moves it. The first key of an inner block is never compared: every key less
//! than the second belongs to the first child. Underfull blocks are not merged; empty blocks are
//! removed.

mod block;
mod merge;
#[cfg(test)]
mod tests;
mod with_changes;

pub(super) use block::SearchKey;
pub(super) use merge::SetChange;
pub(super) use with_changes::KeysWithChanges;

use super::heap::{Heap, HeapHandle, HeapRef};
use block::{
    BLOCK_BYTES, BLOCK_LINES, BTreeBlock, LONG, SPLIT_ENTRIES_MIN, cut_out, entry_bytes, make,
    make_single, place, put, retire_block, set_value, shortest_separator, store_if_long,
};
use smallvec::SmallVec;
use std::ops::Range;

/// An ordered set, or a map if `VALUED`. It is stored as one word, the handle of its root block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct HeapBTree<const VALUED: bool> {
    pub(super) top: HeapHandle,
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
