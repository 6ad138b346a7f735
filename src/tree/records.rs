//! The records of numbered nodes: one cache line each, in a flat table that changes in place.
//!
//! ```text
//! record   pzxid   creates | children << 32   descendants | their weight << 32   their data size
//!          two words: block (36 bits), child list (36), parent's number (32), extent of the log (24)
//! ```
//! Most changes save a copy of the record for older versions (`heap::rows`). An append to the log
//! of the children does not. It stores the pzxid and then the last word, and a reader loads them in
//! the opposite order. A reader that finds a pzxid within its view therefore has no later entry in
//! its extent.

use super::children::{ChildList, ChildStat, StoredChildList};
use super::heap::{Heap, HeapHandle, HeapRef, RECORD_SLOTS, RecordRow};
use super::totals::SubtreeTotals;
use falconer_wire::zxid::Zxid;

const PZXID: usize = 0;
const LINKS_LOW: usize = 4;
const LINKS_HIGH: usize = 5;

/// Where the fields start within the last two words.
const CHILDREN_SHIFT: u32 = HeapHandle::BITS;
const PARENT_SHIFT: u32 = CHILDREN_SHIFT + HeapHandle::BITS;
const EXTENT_SHIFT: u32 = PARENT_SHIFT + u32::BITS;
const HANDLE_MASK: u64 = (1 << HeapHandle::BITS) - 1;

/// What only a parent or an owned node needs.
#[derive(Clone, Copy, Default)]
pub(super) struct Record {
    /// The node's block, or the null handle once the node is deleted.
    pub(super) node: HeapHandle,
    /// The parent's number.
    pub(super) parent: u32,
    pub(super) children: ChildList,
    /// Totals over all descendants, without the changes that are still deferred: see
    /// [`super::totals`].
    pub(super) below: SubtreeTotals,
}

impl Record {
    /// For a node that has never had a child.
    pub(super) fn of_leaf(node: HeapHandle, parent: u32, czxid: Zxid) -> Record {
        Record {
            node,
            parent,
            children: ChildList::new(Default::default(), ChildStat::none(czxid)),
            below: SubtreeTotals::default(),
        }
    }

    #[inline(always)]
    fn load(row: &RecordRow) -> Record {
        let links_high = row.shared_slot(LINKS_HIGH);
        let [pzxid, counts, nodes, data_bytes, links_low] = std::array::from_fn(|at| row.slot(at));
        let links = u128::from(links_high) << 64 | u128::from(links_low);

        let children = StoredChildList {
            object: HeapHandle::of((links >> CHILDREN_SHIFT) as u64 & HANDLE_MASK),
            log_extent: (links >> EXTENT_SHIFT) as u32,
            stat: ChildStat {
                pzxid: Zxid(pzxid),
                creates: counts as u32,
                count: (counts >> 32) as u32,
            },
        };
        Record {
            node: HeapHandle::of(links_low & HANDLE_MASK),
            parent: (links >> PARENT_SHIFT) as u32,
            children: ChildList::load(children),
            below: SubtreeTotals {
                nodes: nodes as u32,
                weight: (nodes >> 32) as u32,
                data_bytes,
            },
        }
    }

    #[inline(always)]
    fn words(&self) -> [u64; RECORD_SLOTS] {
        let children = self.children.stored();
        let links = u128::from(self.node.bits())
            | u128::from(children.object.bits()) << CHILDREN_SHIFT
            | u128::from(self.parent) << PARENT_SHIFT
            | u128::from(children.log_extent) << EXTENT_SHIFT;
        [
            children.stat.pzxid.0,
            u64::from(children.stat.creates) | u64::from(children.stat.count) << 32,
            u64::from(self.below.nodes) | u64::from(self.below.weight) << 32,
            self.below.data_bytes,
            links as u64,
            (links >> 64) as u64,
        ]
    }

    /// Returns the record in the version being built.
    #[inline(always)]
    pub(super) fn newest(heap: &Heap, number: u32) -> Record {
        Record::load(heap.mem().records().current(number))
    }

    /// Stores the record, if it has changed only by appends to its log.
    #[inline(always)]
    pub(super) fn share_log_growth(&self, row: &RecordRow) {
        let words = self.words();
        row.share(PZXID, words[PZXID]);
        row.share(LINKS_HIGH, words[LINKS_HIGH]);
    }
}

/// The root of the table. [`RecordTable::as_of`] makes a snapshot of it. A heap has only one table.
#[derive(Clone, Copy)]
pub(super) struct RecordTable {
    /// The version of the heap that last changed a record.
    version: u64,
    /// The last zxid whose entries in the logs count.
    zxid: Zxid,
    /// Lowest number that has never been assigned.
    end: u32,
}

impl RecordTable {
    pub(super) fn new() -> RecordTable {
        RecordTable {
            version: 0,
            zxid: Zxid::MAX,
            end: 0,
        }
    }

    /// Returns the table for a version that is published after `zxid`.
    pub(super) fn as_of(self, zxid: Zxid) -> RecordTable {
        RecordTable { zxid, ..self }
    }

    /// Returns an exclusive upper bound of all assigned numbers.
    pub(super) fn numbers(self) -> u32 {
        self.end
    }

    #[inline(always)]
    fn read<T>(&self, mem: HeapRef<'_>, number: u32, read: impl Fn(&RecordRow) -> T) -> T {
        let rows = mem.records();
        rows.read(rows.current(number), self.version, read)
    }

    #[inline(always)]
    pub(super) fn get(&self, mem: HeapRef<'_>, number: u32) -> Record {
        let record = self.read(mem, number, Record::load);
        Record {
            children: record.children.as_of(mem, self.zxid),
            ..record
        }
    }

    /// Returns [`Record::node`], without looking at the log.
    #[inline(always)]
    pub(super) fn node(&self, mem: HeapRef<'_>, number: u32) -> HeapHandle {
        let links_low = self.read(mem, number, |row| row.slot(LINKS_LOW));
        HeapHandle::of(links_low & HANDLE_MASK)
    }

    #[inline(always)]
    pub(super) fn change(
        &mut self,
        heap: &mut Heap,
        number: u32,
        change: impl FnOnce(&mut Record),
    ) {
        self.version = heap.building();
        let row = heap.record_mut(number);
        let mut record = Record::load(&row);
        change(&mut record);
        for (slot, word) in record.words().into_iter().enumerate() {
            row.set_slot(slot, word);
        }
    }

    /// Adds a record and returns its number.
    pub(super) fn insert(&mut self, heap: &mut Heap, record: Record) -> u32 {
        let number = heap.add_record();
        self.end = self.end.max(number + 1);
        self.change(heap, number, |stored| *stored = record);
        number
    }
}

#[cfg(all(test, feature = "loom"))]
mod loom_tests {
    use super::*;

    /// Returns a record whose log has this many creates, with the zxids from 1.
    fn with_log(creates: u8) -> Record {
        let children = ChildList::load(StoredChildList {
            object: HeapHandle::NONE,
            log_extent: u32::from_le_bytes([1, creates, 0, 0]),
            stat: ChildStat::none(Zxid(creates.into())),
        });
        Record {
            children,
            ..Record::default()
        }
    }

    #[test]
    fn loom_a_pzxid_is_never_older_than_the_extent_of_its_log() {
        loom::model(|| {
            let row = loom::sync::Arc::new(RecordRow::default());
            let shared = row.clone();
            let reader = loom::thread::spawn(move || Record::load(&shared).children.stat());

            for creates in 1..=2 {
                with_log(creates).share_log_growth(&row);
            }

            let stat = reader.join().unwrap();
            assert!(stat.pzxid.0 >= stat.creates.into());
        });
    }
}
