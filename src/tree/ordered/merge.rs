//! Applies many changes to a set in one pass, which rewrites each affected block once.
//!
//! A block is replaced by any number of new ones. The level above collects their entries in a
//! buffer: it appends the key of the old block, and the level below completes that entry and adds
//! one for each further block.

use super::HeapBTree;
use super::block::{
    BLOCK_LINES, BTreeBlock, SPLIT_ENTRIES_MIN, SearchKey, block_bytes_max, entry_bytes,
    entry_starts, make, put, store_if_long,
};
use crate::heap::{Heap, HeapHandle};
use smallvec::SmallVec;
use std::cmp::Ordering::Greater;
use std::ops::Range;

const HANDLE_BYTES: usize = size_of::<u64>();

/// The insertion of a key that is absent, or the removal of one that is present. The key is not
/// [long](super::LONG).
#[derive(Clone, Copy)]
pub(crate) struct SetChange<'k> {
    pub key: SearchKey<'k>,
    pub is_insert: bool,
}

/// Packed entries that are not in a block yet.
type Entries = SmallVec<u8, 1536>;

/// The byte range of an inner block's entry, and the changes below it.
type Part<'c, 'k> = (Range<usize>, &'c [SetChange<'k>]);

impl HeapBTree<false> {
    /// Applies changes of distinct keys, which are in ascending order.
    pub(crate) fn merge(&mut self, heap: &mut Heap, changes: &[SetChange<'_>]) {
        if changes.is_empty() {
            return;
        }

        let mut tops = Entries::new();
        push_key(heap, &mut tops, b"");
        let mut level = 0;
        if self.top.is_none() {
            let mut entries = Entries::new();
            for change in changes {
                assert!(change.is_insert, "cannot remove a missing key");
                push_key(heap, &mut entries, change.key.bytes);
            }
            pack(heap, level, &entries, true, &mut tops);
        } else {
            level = BTreeBlock::read::<false>(heap.mem(), self.top).level;
            if !merge_block(heap, self.top, changes, true, &mut tops) {
                self.top = HeapHandle::NONE;
                return;
            }
        }

        // A top that has split gets a new level above it.
        while tops.len() > entry_bytes(b"", true) {
            level += 1;
            let entries = std::mem::take(&mut tops);
            push_key(heap, &mut tops, b"");
            pack(heap, level, &entries, true, &mut tops);
        }

        let top = tops.last_chunk().expect("an entry ends with a handle");
        self.top = HeapHandle::of(u64::from_le_bytes(*top));
        self.lower_top(heap);
    }
}

/// Replaces a block. Returns false, and appends nothing to `above`, if none of its keys remains.
fn merge_block(
    heap: &mut Heap,
    handle: HeapHandle,
    changes: &[SetChange<'_>],
    is_rightmost: bool,
    above: &mut Entries,
) -> bool {
    let block = BTreeBlock::read::<false>(heap.mem(), handle);
    let level = block.level;
    let last_entry_bytes = block.entries.len() - block.last;
    let mut merged = Entries::new();
    let has_changed_end = if level == 0 {
        merge_leaf(&block, changes, &mut merged)
    } else {
        merge_children(heap, handle, changes, is_rightmost, &mut merged)
    };

    // Its long keys live on in the merged entries.
    heap.retire(handle);

    if !has_changed_end && merged.len() <= block_bytes_max(level) {
        // This spares `pack` its search for the last entry.
        push_handle(
            above,
            make(heap, level, &merged, merged.len() - last_entry_bytes),
        );
    } else {
        pack(heap, level, &merged, is_rightmost && has_changed_end, above);
    }
    !merged.is_empty()
}

/// Fills `merged`, and returns whether its last key is another one.
fn merge_leaf(leaf: &BTreeBlock<'_>, changes: &[SetChange<'_>], merged: &mut Entries) -> bool {
    let mut at = 0;
    for change in changes {
        let key = change.key.bytes;
        let found = leaf.seek_from(at, change.key);
        assert_eq!(found.is_err(), change.is_insert, "the change fits the set");

        let (Ok(end) | Err(end)) = found;
        if end > at {
            merged.extend_from_slice_copy(&leaf.entries[at..end]);
        }
        at = end;

        if change.is_insert {
            merged.push(key.len() as u8);
            merged.extend_from_slice_copy(key);
        } else {
            at += entry_bytes(key, false);
        }
    }
    merged.extend_from_slice_copy(&leaf.entries[at..]);
    at == leaf.entries.len()
}

/// Replaces the children of an inner block that have changes. Fills `merged`, and returns whether
/// the last child is among them.
fn merge_children(
    heap: &mut Heap,
    handle: HeapHandle,
    changes: &[SetChange<'_>],
    is_rightmost: bool,
    merged: &mut Entries,
) -> bool {
    let block = BTreeBlock::read::<false>(heap.mem(), handle);
    let len = block.entries.len();

    let parts = distribute(&block, changes);
    if block.level > 1 && parts.len() > 2 {
        prefetch_leaves(&block, &parts);
    }

    let mut at = 0;
    for (entry, changes) in parts {
        let block = BTreeBlock::read::<false>(heap.mem(), handle);
        let child = block.child(entry.end);
        let long_key = block.entry(entry.start).object;
        merged.extend_from_slice_copy(&block.entries[at..entry.end - HANDLE_BYTES]);
        at = entry.end;

        if !merge_block(heap, child, changes, is_rightmost && at == len, merged) {
            let key_bytes = entry.len() - HANDLE_BYTES;
            merged.truncate(merged.len() - key_bytes);
            if !long_key.is_none() {
                heap.retire(long_key);
            }
        }
    }

    let block = BTreeBlock::read::<false>(heap.mem(), handle);
    merged.extend_from_slice_copy(&block.entries[at..]);
    at == len
}

/// Returns the entries of an inner block that have changes, each with its own. Prefetches their
/// blocks, so that the cache misses overlap.
fn distribute<'c, 'k>(
    block: &BTreeBlock<'_>,
    mut changes: &'c [SetChange<'k>],
) -> SmallVec<Part<'c, 'k>, 32> {
    let mut parts = SmallVec::<Part<'c, 'k>, 32>::new();
    let mut at = 0;
    while let Some((first, later)) = changes.split_first() {
        let entry = block.below_from(at, first.key);
        at = entry.end;

        let is_last = at == block.entries.len();
        let is_covered =
            |change: &&SetChange<'_>| is_last || block.compare(at, change.key).0 == Greater;
        let own;
        (own, changes) = changes.split_at(1 + later.iter().take_while(is_covered).count());
        parts.push((entry, own));
    }

    for (entry, _) in &parts {
        block.mem.prefetch(block.child(entry.end), BLOCK_LINES + 1);
    }
    parts
}

/// Descends to the first change of each part in lockstep. Scattered changes have a path each, and
/// would otherwise wait for its blocks one at a time.
fn prefetch_leaves(block: &BTreeBlock<'_>, parts: &[Part<'_, '_>]) {
    let mem = block.mem;
    let children = parts.iter().map(|(entry, _)| block.child(entry.end));
    let mut blocks: SmallVec<HeapHandle, 32> = children.collect();
    for _ in 1..block.level {
        for (handle, (_, changes)) in blocks.iter_mut().zip(parts) {
            let inner = BTreeBlock::read::<false>(mem, *handle);
            *handle = inner.child(inner.below(changes[0].key).end);
        }
        for handle in &blocks {
            mem.prefetch(*handle, BLOCK_LINES + 1);
        }
    }
}

/// Stores entries in as many blocks as they need, and adds those to `above`. Ascending keys fill
/// their blocks, because no key will arrive between them. Others share the room evenly.
fn pack(heap: &mut Heap, level: u8, entries: &[u8], is_ascending: bool, above: &mut Entries) {
    let valued = level > 0;
    if entries.len() <= block_bytes_max(level) {
        if let Some(last) = entry_starts(entries, valued).last() {
            push_handle(above, make(heap, level, entries, last));
        }
        return;
    }

    let starts: SmallVec<usize, 128> = entry_starts(entries, valued).collect();
    let count = starts.len();
    let fitting = (block_bytes_max(level) * count / entries.len()).max(SPLIT_ENTRIES_MIN);
    let per_block = if is_ascending {
        fitting
    } else {
        count.div_ceil(count.div_ceil(fitting))
    };

    let mut previous = HeapHandle::NONE;
    for first in (0..count).step_by(per_block) {
        let next = count.min(first + per_block);
        let start = starts[first];
        let end = starts.get(next).copied().unwrap_or(entries.len());
        let block = make(heap, level, &entries[start..end], starts[next - 1] - start);

        if !previous.is_none() {
            let [before, after] =
                [previous, block].map(|handle| BTreeBlock::read::<false>(heap.mem(), handle));
            let separator = SmallVec::<u8, 64>::from(before.separator(&after));
            push_key(heap, above, &separator);
        }
        push_handle(above, block);
        previous = block;
    }
}

fn push_key(heap: &mut Heap, entries: &mut Entries, key: &[u8]) {
    let start = entries.len();
    entries.resize(start + entry_bytes(key, false), 0);
    put(&mut entries[start..], key, store_if_long(heap, key), None);
}

fn push_handle(entries: &mut Entries, block: HeapHandle) {
    entries.extend_from_slice_copy(&block.bits().to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::super::LONG;
    use super::super::tests::key;
    use super::*;
    use falconer_wire::jute;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// Returns the changes that toggle these keys.
    fn toggles<'k>(set: &BTreeSet<Vec<u8>>, keys: &'k BTreeSet<Vec<u8>>) -> Vec<SetChange<'k>> {
        let toggle = |key: &'k Vec<u8>| SetChange {
            key: SearchKey::of(key),
            is_insert: !set.contains(key),
        };
        keys.iter().map(toggle).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn a_set_reads_the_same_before_and_after_a_merge(
            first in prop::collection::vec(0..900u32, 0..600),
            rounds in prop::collection::vec((0..900u32, prop::collection::vec(0..90u32, 0..60)), 1..30),
        ) {
            let mut heap = Heap::new();
            let mut model: BTreeSet<Vec<u8>> = first.into_iter().map(key).collect();
            let mut set = HeapBTree::of_sorted(&mut heap, model.iter().map(Vec::as_slice));

            for (start, picks) in rounds {
                let keys = picks.into_iter().map(|pick| key(start + pick));
                let keys = keys.filter(|key| key.len() < LONG.into()).collect();
                let changes = toggles(&model, &keys);
                model = &model ^ &keys;

                let mut expected = Vec::new();
                for key in &model {
                    jute::write_buffer(&mut expected, Some(key));
                }
                let mut encoded = Vec::new();
                set.encode_with(heap.mem(), &changes, &mut encoded, usize::MAX);
                prop_assert_eq!(encoded, expected);

                let after = key(start);
                let later = set.keys_with(heap.mem(), changes.clone(), Some(&after));
                prop_assert!(later.eq(model.iter().filter(|key| **key > after)));

                set.merge(&mut heap, &changes);
                prop_assert!(set.iter(heap.mem()).map(|(key, _)| key).eq(&model));
                prop_assert!(model.iter().all(|key| set.get(heap.mem(), key).is_some()));
            }

            let (long, short): (BTreeSet<_>, _) =
                model.iter().cloned().partition(|key| key.len() >= LONG.into());
            set.remove(&mut heap, long);
            set.merge(&mut heap, &toggles(&model, &short));
            prop_assert_eq!((set.top, heap.used_bytes()), (HeapHandle::NONE, 0));
        }
    }

    #[test]
    fn ascending_keys_fill_their_blocks() {
        const KEYS: usize = 30_000;
        let mut heap = Heap::new();
        let mut set = HeapBTree::<false>::default();
        for first in (0..KEYS).step_by(30) {
            let keys = (first..first + 30).map(|n| format!("n-{n:010}").into_bytes());
            set.merge(&mut heap, &toggles(&BTreeSet::new(), &keys.collect()));
        }
        assert!(heap.used_bytes() < KEYS * 17, "{}", heap.used_bytes());
        assert_eq!(set.iter(heap.mem()).count(), KEYS);
    }
}
