//! The log of a busy parent: the children that were created and deleted since its names were last
//! merged. Appending searches nothing and copies nothing.
//!
//! ```text
//! log     top of the merged names   pzxid before the first entry   entries
//! entry   name   padding   length of the name u8   1 for a create u8   zxid u64
//! ```
//! All versions share the log while it grows. A [`ChildLog`] holds the length that the writer had
//! shared when the parent's record was read, and entries never change. Together that is rule 4 of
//! the [heap](crate::heap). A reader skips the entries that are later than its view.

use super::ChildChange;
use crate::heap::{Heap, HeapHandle, HeapRef, LOG_WORDS, bytes, bytes_mut};
use crate::ordered::{HeapBTree, SearchKey, SetChange};
use falconer_wire::zxid::Zxid;
use std::cmp::Ordering::{Equal, Greater, Less};

const HEAD_WORDS: usize = 2;
/// The length of the name and the kind of change.
const TRAILER_BYTES: usize = 2;
/// A longer name would leave room for few others.
pub(super) const NAME_BYTES_MAX: usize = 200;

const _: () = assert!(LOG_WORDS <= u8::MAX as usize);
const _: () = assert!(HEAD_WORDS + entry_words(NAME_BYTES_MAX) <= LOG_WORDS);

/// A log up to some entry.
#[derive(Clone, Copy)]
pub(super) struct ChildLog {
    pub(super) handle: HeapHandle,
    pub(super) extent: LogExtent,
}

/// The words in use, and the number of entries of each kind. All are zero without a log.
#[derive(Clone, Copy, Default)]
pub(super) struct LogExtent {
    pub(super) words: u8,
    pub(super) creates: u8,
    pub(super) deletes: u8,
}

struct LogEntry<'a> {
    name: SearchKey<'a>,
    change: ChildChange,
    zxid: Zxid,
}

const fn entry_words(name_bytes: usize) -> usize {
    (name_bytes + TRAILER_BYTES).div_ceil(8) + 1
}

/// Takes the last entry off the words of a log.
#[inline]
fn pop_entry<'a>(words: &mut &'a [u64]) -> Option<LogEntry<'a>> {
    let [_, _, .., trailer, zxid] = **words else {
        return None;
    };
    let [.., name_bytes, is_create] = trailer.to_ne_bytes();

    let entry;
    (*words, entry) = words.split_at(words.len() - entry_words(name_bytes.into()));
    Some(LogEntry {
        name: SearchKey::at_start(bytes(entry), name_bytes),
        change: if is_create == 1 {
            ChildChange::Create
        } else {
            ChildChange::Delete
        },
        zxid: Zxid(zxid),
    })
}

impl LogExtent {
    #[inline]
    fn count_mut(&mut self, change: ChildChange) -> &mut u8 {
        match change {
            ChildChange::Create => &mut self.creates,
            ChildChange::Delete => &mut self.deletes,
        }
    }
}

impl ChildLog {
    pub(super) fn accepts(name: &str) -> bool {
        name.len() <= NAME_BYTES_MAX
    }

    /// Allocates an empty log in front of `merged`.
    pub(super) fn new(heap: &mut Heap, merged: HeapBTree<false>, pzxid: Zxid) -> ChildLog {
        let handle = heap.alloc(LOG_WORDS);
        heap.words_mut(handle)[..HEAD_WORDS].copy_from_slice(&[merged.top.bits(), pzxid.0]);

        let extent = LogExtent {
            words: HEAD_WORDS as u8,
            ..LogExtent::default()
        };
        ChildLog { handle, extent }
    }

    #[inline]
    fn words(self, mem: HeapRef<'_>) -> &[u64] {
        mem.log(self.handle, self.extent.words.into())
    }

    #[inline]
    pub(super) fn has_room_for(self, name: &str) -> bool {
        let words = usize::from(self.extent.words) + entry_words(name.len());
        words <= LOG_WORDS && ChildLog::accepts(name)
    }

    /// Appends an entry for which there is room. `self` must be the whole log.
    #[inline]
    pub(super) fn append(&mut self, heap: &mut Heap, name: &str, change: ChildChange, zxid: Zxid) {
        let words = entry_words(name.len());
        let entry = &mut heap.log_tail_mut(self.handle, self.extent.words.into())[..words];

        let is_create = u8::from(change == ChildChange::Create);
        entry[words - 2] = u64::from_ne_bytes([0, 0, 0, 0, 0, 0, name.len() as u8, is_create]);
        entry[words - 1] = zxid.0;
        bytes_mut(entry)[..name.len()].copy_from_slice(name.as_bytes());

        self.extent.words += words as u8;
        *self.extent.count_mut(change) += 1;
    }

    /// Prefetches what appending a name needs: the end of the log, or all of a full one.
    #[inline]
    pub(super) fn prefetch_for(self, mem: HeapRef<'_>, name_bytes: usize) {
        let used = usize::from(self.extent.words);
        let end = used + entry_words(name_bytes);
        if end <= LOG_WORDS {
            mem.prefetch_word(self.handle, 1 + used);
            mem.prefetch_word(self.handle, end);
        } else {
            self.prefetch(mem);
        }
    }

    #[inline]
    fn prefetch(self, mem: HeapRef<'_>) {
        mem.prefetch(self.handle, usize::from(self.extent.words) / 8 + 2);
    }

    /// Returns the log without the entries after `zxid`, and the pzxid at its end.
    pub(super) fn as_of(mut self, mem: HeapRef<'_>, zxid: Zxid) -> (ChildLog, Zxid) {
        let mut words = self.words(mem);
        while let Some(entry) = pop_entry(&mut words) {
            if entry.zxid <= zxid {
                return (self, entry.zxid);
            }
            self.extent.words = words.len() as u8;
            *self.extent.count_mut(entry.change) -= 1;
        }
        (self, Zxid(words[1]))
    }

    /// Returns the merged names, and what the log changes about them.
    pub(super) fn read(self, mem: HeapRef<'_>) -> (HeapBTree<false>, Vec<SetChange<'_>>) {
        self.prefetch(mem);
        let words = self.words(mem);
        let merged = merged_names(words);
        merged.prefetch(mem);
        (merged, net_changes(words, self.extent))
    }

    /// Retires the log, and returns the names with its changes.
    pub(super) fn merge(self, heap: &mut Heap) -> HeapBTree<false> {
        // The changes borrow their names while the heap is written.
        let mut copy = [0; LOG_WORDS];
        let words = &mut copy[..self.extent.words.into()];
        words.copy_from_slice(self.words(heap.mem()));
        heap.retire(self.handle);

        let mut names = merged_names(words);
        names.prefetch(heap.mem());
        names.merge(heap, &net_changes(words, self.extent));
        names
    }

    /// Retires the log, and returns the names without its changes.
    pub(super) fn discard(self, heap: &mut Heap) -> HeapBTree<false> {
        let merged = merged_names(self.words(heap.mem()));
        heap.retire(self.handle);
        merged
    }
}

fn merged_names(words: &[u64]) -> HeapBTree<false> {
    HeapBTree {
        top: HeapHandle::of(words[0]),
    }
}

/// Returns the changes in name order. The creates and deletes of one name alternate, so they cancel
/// in pairs and leave at most one.
fn net_changes(mut words: &[u64], extent: LogExtent) -> Vec<SetChange<'_>> {
    let mut created = Vec::with_capacity(extent.creates.into());
    let mut deleted = Vec::with_capacity(extent.deletes.into());
    while let Some(entry) = pop_entry(&mut words) {
        match entry.change {
            ChildChange::Create => created.push(entry.name),
            ChildChange::Delete => deleted.push(entry.name),
        }
    }

    // A queue creates and deletes in order. Apart, the two lists are then sorted already. They
    // descend, so that the least name is the first to be popped.
    for names in [&mut created, &mut deleted] {
        names.sort_unstable_by(|one, other| other.order(one));
    }

    let mut changes = Vec::with_capacity(created.len() + deleted.len());
    loop {
        let order = match (created.last(), deleted.last()) {
            (Some(created), Some(deleted)) => created.order(deleted),
            (Some(_), None) => Less,
            (None, Some(_)) => Greater,
            (None, None) => return changes,
        };
        let (key, is_insert) = match order {
            Less => (created.pop(), true),
            Greater => (deleted.pop(), false),
            Equal => {
                created.pop();
                deleted.pop();
                continue;
            }
        };
        changes.extend(key.map(|key| SetChange { key, is_insert }));
    }
}
