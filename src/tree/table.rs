//! A copy-on-write radix tree in the heap that maps numbers to opaque fixed-size records. It
//! assigns the numbers and reuses freed ones first.

use super::heap::{Heap, HeapHandle, HeapRef, PAGE_WORDS};
use super::path_index::TOGETHER;

/// Words of one record.
pub(super) const RECORD_WORDS: usize = 8;
const LEAF_BITS: u32 = (PAGE_WORDS / RECORD_WORDS).ilog2();
/// Cache lines occupied by a leaf and its header.
const LEAF_LINES: usize = 5;
const WAY_BITS: u32 = PAGE_WORDS.ilog2();

/// The root of the table. A copy taken when a version is published is a snapshot of that version.
#[derive(Clone, Copy)]
pub(super) struct RecordTable {
    root: HeapHandle,
    /// Number of inner levels above the leaves.
    height: u32,
    /// Lowest number that has never been assigned.
    next: u32,
    /// Head of the free list, which is linked through the first word of each free record. A value
    /// of `next` or more ends the list.
    free: u32,
}

impl RecordTable {
    pub(super) fn new(heap: &mut Heap) -> RecordTable {
        RecordTable {
            root: heap.alloc_zeroed(PAGE_WORDS),
            height: 0,
            next: 0,
            free: u32::MAX,
        }
    }

    #[inline]
    pub(super) fn get(self, mem: HeapRef<'_>, number: u32) -> &[u64] {
        let mut at = self.root;
        let mut shift = LEAF_BITS + self.height * WAY_BITS;
        while shift > LEAF_BITS {
            shift -= WAY_BITS;
            at = HeapHandle::of(mem.page(at)[child_index(number, shift)]);
        }
        &mem.page(at)[leaf_range(number)]
    }

    /// Prefetches the leaves of up to [`TOGETHER`] records. All paths descend in lockstep, so their
    /// cache misses overlap.
    pub(super) fn prefetch(self, mem: HeapRef<'_>, numbers: &[u32]) {
        let mut blocks = [self.root; TOGETHER];
        let mut shift = LEAF_BITS + self.height * WAY_BITS;
        while shift > LEAF_BITS {
            shift -= WAY_BITS;
            for (block, number) in blocks.iter_mut().zip(numbers) {
                *block = HeapHandle::of(mem.page(*block)[child_index(*number, shift)]);
                if shift == LEAF_BITS {
                    mem.prefetch(*block, LEAF_LINES);
                }
            }
        }
    }

    /// Returns whether `is` accepts any block on the path to the record.
    pub(super) fn any_block_on_path(
        self,
        mem: HeapRef<'_>,
        number: u32,
        is: impl Fn(HeapHandle) -> bool,
    ) -> bool {
        let mut at = self.root;
        let mut shift = LEAF_BITS + self.height * WAY_BITS;
        while !is(at) {
            if shift == LEAF_BITS {
                return false;
            }
            shift -= WAY_BITS;
            at = HeapHandle::of(mem.page(at)[child_index(number, shift)]);
        }
        true
    }

    /// Returns the record for writing, copying the published blocks on its path.
    pub(super) fn get_mut<'h>(&mut self, heap: &'h mut Heap, number: u32) -> &'h mut [u64] {
        self.root = heap.make_mut(self.root);
        let mut at = self.root;
        let mut shift = LEAF_BITS + self.height * WAY_BITS;
        while shift > LEAF_BITS {
            shift -= WAY_BITS;
            let old = HeapHandle::of(heap.mem().page(at)[child_index(number, shift)]);
            let child = if old.is_none() {
                heap.alloc_zeroed(PAGE_WORDS)
            } else {
                heap.make_mut(old)
            };
            if child != old {
                heap.page_mut(at)[child_index(number, shift)] = child.bits();
            }
            at = child;
        }
        &mut heap.page_mut(at)[leaf_range(number)]
    }

    /// Adds a record and returns its number.
    pub(super) fn insert(&mut self, heap: &mut Heap, record: [u64; RECORD_WORDS]) -> u32 {
        let number = if self.free < self.next {
            let number = self.free;
            self.free = self.get(heap.mem(), number)[0] as u32;
            number
        } else {
            assert!(self.next < u32::MAX, "more than 4 billion records");
            self.next += 1;
            self.next - 1
        };
        while u64::from(number) >> (LEAF_BITS + self.height * WAY_BITS) != 0 {
            let root = heap.alloc_zeroed(PAGE_WORDS);
            heap.page_mut(root)[0] = self.root.bits();
            self.root = root;
            self.height += 1;
        }
        self.get_mut(heap, number).copy_from_slice(&record);
        number
    }

    /// Frees a number. All words of its record but the first become zero.
    pub(super) fn remove(&mut self, heap: &mut Heap, number: u32) {
        let free = self.free;
        let record = self.get_mut(heap, number);
        record.fill(0);
        record[0] = u64::from(free);
        self.free = number;
    }

    /// Returns an exclusive upper bound of all assigned numbers.
    pub(super) fn numbers(self) -> u32 {
        self.next
    }
}

fn child_index(number: u32, shift: u32) -> usize {
    number as usize >> shift & (PAGE_WORDS - 1)
}

fn leaf_range(number: u32) -> std::ops::Range<usize> {
    let start = (number as usize & ((1 << LEAF_BITS) - 1)) * RECORD_WORDS;
    start..start + RECORD_WORDS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_numbers_and_numbers_are_used_again() {
        let mut heap = Heap::new();
        let mut table = RecordTable::new(&mut heap);
        for i in 0..10_000 {
            assert_eq!(table.insert(&mut heap, [u64::from(i); RECORD_WORDS]), i);
        }
        let old = heap.publish();
        let then = table;
        table.get_mut(&mut heap, 77)[3] = 5;
        table.remove(&mut heap, 8000);
        table.remove(&mut heap, 3);
        assert_eq!(
            [7, 8, 9].map(|i| table.insert(&mut heap, [i; RECORD_WORDS])),
            [3, 8000, 10_000]
        );
        for i in 0..10_000 {
            assert_eq!(then.get(old.mem(), i), [u64::from(i); RECORD_WORDS]);
        }
        assert_eq!(
            (
                table.get(heap.mem(), 77)[3],
                table.get(heap.mem(), 3)[0],
                table.numbers()
            ),
            (5, 7, 10_001)
        );
    }
}
