//! ClickHouse Keeper's `cversion`, which also rises when the data of a child is set. ClickHouse
//! polls it to notice a changed named collection.
//!
//! A tree counts from the transaction `Op::start_counting_sets`, so every server, backup and
//! replay has the same counts. They are kept beside the nodes, and a tree that does not count pays
//! one branch. The digest does not cover them.

use super::TreeState;
use super::heap::{Heap, HeapRef};
use super::ordered::HeapBTree;
use super::undo::ChangeRecord;

/// How often the data of a child has been set, by the number of the parent.
#[derive(Clone, Copy, Default)]
pub(super) struct ChildSets {
    pub(super) is_counting: bool,
    counts: HeapBTree<true>,
}

impl ChildSets {
    #[inline]
    pub(super) fn of(self, mem: HeapRef<'_>, parent: u32) -> u32 {
        if self.is_counting {
            self.counts.get(mem, &parent.to_be_bytes()).unwrap_or(0) as u32
        } else {
            0
        }
    }

    /// Adds to the count of `parent`, which wraps as `cversion` does. Call only while counting.
    #[inline]
    pub(super) fn add(&mut self, heap: &mut Heap, parent: u32, sets: u32) {
        let key = parent.to_be_bytes();
        match self.counts.get(heap.mem(), &key) {
            Some(count) => self
                .counts
                .set(heap, &key, (count as u32).wrapping_add(sets).into()),
            None => self.counts.insert(heap, &key, sets.into()),
        }
    }

    /// Forgets a deleted node, whose number will be used again.
    #[inline]
    pub(super) fn remove(&mut self, heap: &mut Heap, parent: u32) {
        if self.is_counting && self.counts.get(heap.mem(), &parent.to_be_bytes()).is_some() {
            self.counts.remove(heap, [parent.to_be_bytes()]);
        }
    }

    pub(super) fn replace(&mut self, heap: &mut Heap, parent: u32, sets: u32) {
        self.remove(heap, parent);
        if sets != 0 {
            self.add(heap, parent, sets);
        }
    }

    /// Starts counting, or stops and forgets the counts.
    pub(super) fn set_counting(&mut self, heap: &mut Heap, is_counting: bool) {
        self.is_counting = is_counting;
        if !is_counting {
            self.counts.clear(heap);
        }
    }

    /// Moves the entry of `parent` out of closed chunks.
    pub(super) fn compact(&mut self, heap: &mut Heap, parent: u32) {
        if self
            .counts
            .any_block_on_path(heap.mem(), &parent.to_be_bytes(), |block| {
                heap.is_closed(block)
            })
        {
            self.counts.make_path_mut(heap, &parent.to_be_bytes());
        }
    }
}

impl TreeState {
    pub(super) fn start_counting_sets(&mut self) {
        if !self.counts_child_sets() {
            self.undo.push(ChangeRecord::StartedCountingSets);
            let (heap, root) = self.parts();
            root.child_sets.set_counting(heap, true);
        }
    }

    /// Counts that the data of a child of `parent` is set.
    #[inline]
    pub(super) fn count_child_set(&mut self, parent: u32) {
        // A snapshot has counts only for nodes that have had a child created. The children of
        // `/zookeeper` exist from the start.
        if self.counts_child_sets() && self.record(parent).children.stat().creates != 0 {
            self.record_child_sets(parent);
            let (heap, root) = self.parts();
            root.child_sets.add(heap, parent, 1);
        }
    }

    /// Call when a parent is removed.
    pub(super) fn forget_child_sets(&mut self, parent: u32) {
        self.record_child_sets(parent);
        let (heap, root) = self.parts();
        root.child_sets.remove(heap, parent);
    }

    fn record_child_sets(&mut self, parent: u32) {
        if self.undo.is_open() {
            let sets = self.root.child_sets.of(self.heap.mem(), parent);
            self.undo.push(ChangeRecord::CountedSets { parent, sets });
        }
    }
}
