//! Forks of a heap: writers on several threads that build one version together.
//!
//! A fork takes free slots from the trunk, a few at a time. The caller must start the forks from published objects only. Each then writes
//! only the objects that it has allocated, which no other thread can reach until they are merged.

use super::{Heap, HeapHandle, SMALL_WORDS};
use crate::id_map::IdMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// Limits on what a fork takes from the trunk at a time.
const REFILL_SLOTS_MAX: usize = 64;
const REFILL_WORDS_MAX: usize = 4 * SMALL_WORDS;

/// Holds a heap while its forks are being written.
#[derive(Clone)]
pub(in crate::tree) struct HeapTrunk(Arc<Mutex<Heap>>);

impl HeapTrunk {
    pub(in crate::tree) fn of(heap: &Heap) -> HeapTrunk {
        HeapTrunk(Arc::new(Mutex::new(Heap::in_region(heap.region.clone()))))
    }

    pub(in crate::tree) fn new_fork(&self) -> Heap {
        Heap { trunk: Some(self.clone()), ..Heap::in_region(self.lock().region.clone()) }
    }

    /// Lets the forks allocate from `heap` during `work`. They must not be written at any other time.
    pub(in crate::tree) fn lend<R>(&self, heap: &mut Heap, work: impl FnOnce() -> R) -> R {
        std::mem::swap(heap, &mut self.lock());
        let result = work();
        std::mem::swap(heap, &mut self.lock());
        result
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Heap> {
        self.0.lock().expect("lock poisoned")
    }
}

impl Heap {
    /// Makes this fork build the same version as `trunk`.
    pub(in crate::tree) fn catch_up(&mut self, trunk: &Heap) {
        self.building = trunk.building;
    }

    /// Takes slots for this fork, and returns one of them.
    #[inline(never)]
    pub(super) fn refill(&mut self, stride: usize) -> HeapHandle {
        let (count, slots) = ((REFILL_WORDS_MAX / stride).min(REFILL_SLOTS_MAX), &mut self.recent[stride]);
        let trunk = &mut *self.trunk.as_ref().expect("this is a fork").lock();
        assert_eq!(trunk.building, self.building, "the heap is lent");
        let reused = &mut trunk.recent[stride];
        slots.extend(reused.drain(reused.len().saturating_sub(count)..));
        trunk.recent_words -= slots.len() * stride;
        if slots.is_empty() {
            slots.resize_with(count.div_ceil(4), || trunk.chunks.take(stride, false));
        }
        self.recent_words += (slots.len() - 1) * stride;
        slots.pop().expect("a refill is not empty")
    }

    pub(super) fn discard_in_fork(&mut self, handle: HeapHandle) {
        match self.mem().stride(handle) {
            0 => self.trunk.as_ref().expect("this is a fork").lock().discard(handle),
            stride => {
                self.recent[stride].push(handle);
                self.recent_words += stride;
            }
        }
    }

    /// Takes back the free slots of a fork that is no longer needed.
    pub(in crate::tree) fn drop_fork(&mut self, fork: Heap) {
        fork.recent.iter().flatten().for_each(|slot| self.chunks.free(*slot));
    }
}

/// The merge of one fork into the trunk.
pub(in crate::tree) struct HeapMerge<'h> {
    pub heap: &'h mut Heap,
    /// Published objects that the trunk and the fork have both retired.
    duplicates: IdMap<u64, ()>,
}

impl HeapMerge<'_> {
    pub(in crate::tree) fn new(heap: &mut Heap) -> HeapMerge<'_> {
        HeapMerge { heap, duplicates: IdMap::default() }
    }

    /// Call for each published object that both sides have replaced.
    pub(in crate::tree) fn replaced_twice(&mut self, base: HeapHandle) {
        if self.duplicates.is_empty() {
            self.duplicates.reserve(128);
        }
        self.duplicates.insert(base.0, ());
        self.heap.garbage_words -= self.heap.mem().words(base).len();
    }

    /// Retires the objects that the fork has retired.
    pub(in crate::tree) fn finish(self, fork: &mut Heap) {
        let expected = self.heap.versions.retired_count() + fork.versions.retired_count() - self.duplicates.len();
        fork.versions.drain_retired().filter(|old| !self.duplicates.contains_key(&old.0)).for_each(|old| self.heap.versions.retire(old));
        assert_eq!(self.heap.versions.retired_count(), expected, "the fork has retired every object that it replaced");
        self.heap.garbage_words += std::mem::take(&mut fork.garbage_words);
    }
}
