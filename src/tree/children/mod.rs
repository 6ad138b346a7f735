//! The children of one parent: their names, and the fields of the parent's Stat that count them.
//!
//! The names are a copy-on-write [B-tree](crate::ordered). A busy parent has a [`log`] in front of
//! it, so that a create or delete copies neither the B-tree's blocks nor the parent's record. The
//! [`writer`] merges a full log, and decides which parents have one.

mod log;
#[cfg(all(test, not(feature = "loom")))]
mod tests;
mod writer;

pub(super) use writer::LoggedParents;

use crate::heap::{Heap, HeapHandle, HeapRef};
use crate::ordered::{HeapBTree, KeysWithChanges, SetChange};
use crate::path;
use falconer_wire::zxid::Zxid;
use log::{ChildLog, LogExtent};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChildChange {
    Create,
    Delete,
}

/// The fields of a node's Stat that its children determine.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ChildStat {
    pub(super) pzxid: Zxid,
    /// Number of children ever created: ZooKeeper's internal cversion.
    pub(super) creates: u32,
    /// Current number of children.
    pub(super) count: u32,
}

impl ChildStat {
    /// For a node that has never had a child.
    #[inline]
    pub(super) fn none(czxid: Zxid) -> ChildStat {
        ChildStat {
            pzxid: czxid,
            ..ChildStat::default()
        }
    }
}

/// The part of a parent's record that describes its children.
#[derive(Clone, Copy, Default)]
pub(super) struct ChildList {
    /// The log if there is one, and otherwise the top of the B-tree.
    object: HeapHandle,
    extent: LogExtent,
    /// The pzxid includes the log, and the counts do not.
    stat: ChildStat,
}

/// The fields of a [`ChildList`] as its record stores them.
pub(super) struct StoredChildList {
    pub(super) object: HeapHandle,
    /// 24 bits. Only this and the pzxid change when the log grows.
    pub(super) log_extent: u32,
    pub(super) stat: ChildStat,
}

impl ChildList {
    pub(super) fn new(names: HeapBTree<false>, stat: ChildStat) -> ChildList {
        ChildList {
            object: names.top,
            extent: LogExtent::default(),
            stat,
        }
    }

    #[inline(always)]
    pub(super) fn load(stored: StoredChildList) -> ChildList {
        let [words, creates, deletes, _] = stored.log_extent.to_le_bytes();
        ChildList {
            object: stored.object,
            extent: LogExtent {
                words,
                creates,
                deletes,
            },
            stat: stored.stat,
        }
    }

    #[inline(always)]
    pub(super) fn stored(self) -> StoredChildList {
        let extent = self.extent;
        StoredChildList {
            object: self.object,
            log_extent: u32::from_le_bytes([extent.words, extent.creates, extent.deletes, 0]),
            stat: self.stat,
        }
    }

    #[inline(always)]
    fn log(self) -> Option<ChildLog> {
        (self.extent.words > 0).then_some(ChildLog {
            handle: self.object,
            extent: self.extent,
        })
    }

    /// Returns the list without the changes after `zxid`, which a view may find in the log.
    #[inline(always)]
    pub(super) fn as_of(self, mem: HeapRef<'_>, zxid: Zxid) -> ChildList {
        let Some(log) = self.log().filter(|_| self.stat.pzxid > zxid) else {
            return self;
        };
        let (log, pzxid) = log.as_of(mem, zxid);
        ChildList {
            object: log.handle,
            extent: log.extent,
            stat: ChildStat { pzxid, ..self.stat },
        }
    }

    #[inline(always)]
    pub(super) fn stat(self) -> ChildStat {
        let created = u32::from(self.extent.creates);
        let deleted = u32::from(self.extent.deletes);
        ChildStat {
            pzxid: self.stat.pzxid,
            creates: path::add_creates(self.stat.creates, created),
            count: self.stat.count + created - deleted,
        }
    }

    fn read(self, mem: HeapRef<'_>) -> (HeapBTree<false>, Vec<SetChange<'_>>) {
        match self.log() {
            Some(log) => log.read(mem),
            None => (HeapBTree { top: self.object }, Vec::new()),
        }
    }

    /// Returns the names in order, starting after `after` if it is given.
    pub(super) fn names<'a>(self, mem: HeapRef<'a>, after: Option<&str>) -> KeysWithChanges<'a> {
        let (merged, changes) = self.read(mem);
        merged.keys_with(mem, changes, after.map(str::as_bytes))
    }

    /// Appends the names as jute strings. May stop early once `out` is longer than `len_max`.
    pub(super) fn encode(self, mem: HeapRef<'_>, out: &mut Vec<u8>, len_max: usize) {
        let (merged, changes) = self.read(mem);
        merged.encode_with(mem, &changes, out, len_max);
    }

    /// Prefetches what creating or deleting a child needs first.
    #[inline]
    pub(super) fn prefetch_for(self, mem: HeapRef<'_>, name_bytes: usize) {
        match self.log() {
            Some(log) => log.prefetch_for(mem, name_bytes),
            None => HeapBTree::<false> { top: self.object }.prefetch(mem),
        }
    }

    /// Retires the log, if there is one, and returns all names.
    fn merge(self, heap: &mut Heap) -> HeapBTree<false> {
        match self.log() {
            Some(log) => log.merge(heap),
            None => HeapBTree { top: self.object },
        }
    }

    /// Returns the list with this change, and without a log.
    pub(super) fn changed(
        self,
        heap: &mut Heap,
        name: &str,
        change: ChildChange,
        zxid: Zxid,
    ) -> ChildList {
        let mut stat = self.stat();
        let mut names = self.merge(heap);
        match change {
            ChildChange::Create => {
                names.insert(heap, name.as_bytes(), 0);
                stat.creates = path::next_creates(stat.creates);
                stat.count += 1;
            }
            ChildChange::Delete => {
                names.remove(heap, [name]);
                stat.count -= 1;
            }
        }
        stat.pzxid = zxid;
        ChildList::new(names, stat)
    }

    /// Returns the same names with another stat, and without a log.
    pub(super) fn with_stat(self, heap: &mut Heap, stat: ChildStat) -> ChildList {
        ChildList::new(self.merge(heap), stat)
    }

    /// For a list without a log.
    pub(super) fn with_creates(mut self, creates: u32) -> ChildList {
        debug_assert!(self.log().is_none());
        self.stat.creates = creates;
        self
    }

    /// Retires everything that the list refers to, and returns it without any child.
    pub(super) fn cleared(self, heap: &mut Heap) -> ChildList {
        let mut names = match self.log() {
            Some(log) => log.discard(heap),
            None => HeapBTree { top: self.object },
        };
        names.clear(heap);
        ChildList::new(
            names,
            ChildStat {
                count: 0,
                ..self.stat()
            },
        )
    }

    /// Returns the list with the blocks on the way to `name` moved out of closed chunks, or `None`
    /// if nothing had to move.
    ///
    /// A log is always merged, because the blocks behind it may hold only deleted names, which no
    /// child would lead to.
    pub(super) fn compact(self, heap: &mut Heap, name: Option<&[u8]>) -> Option<ChildList> {
        let mut names = self.merge(heap);
        let is_closed = |block| heap.is_closed(block);
        match name.filter(|name| names.any_block_on_path(heap.mem(), name, is_closed)) {
            Some(name) => _ = names.make_path_mut(heap, name),
            None if self.log().is_none() => return None,
            None => {}
        }
        Some(ChildList::new(names, self.stat()))
    }
}
