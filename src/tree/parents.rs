//! Parents whose children are being created or deleted.
//!
//! Each such change also changes the parent's stat, and siblings often change together. The first
//! change therefore *opens* the parent, which takes it out of the digest and the reap index. It
//! returns to both when it is closed, at the latest when the state is settled.

use super::TreeState;
use super::path::HashedPath;
use super::records::Record;

/// Few enough that a parent is still in the first-level cache when it is closed.
const SLOTS: usize = 16;

/// A direct-mapped table of the open parents.
#[derive(Default)]
pub(super) struct OpenParents {
    /// One bit per slot in use.
    used: u16,
    /// A parent's number and the hash of its path.
    slots: [(u32, u64); SLOTS],
}

impl OpenParents {
    #[inline]
    fn number_in(&self, slot: usize) -> Option<u32> {
        (self.used >> slot & 1 == 1).then_some(self.slots[slot % SLOTS].0)
    }
}

impl TreeState {
    /// Call before the record of the parent at `path` gains or loses a child.
    #[inline(always)]
    pub(super) fn open_parent(&mut self, number: u32, record: &Record, path: HashedPath<'_>) {
        let slot = number as usize % SLOTS;
        match self.parents.number_in(slot) {
            Some(open) if open == number => return,
            Some(_) => self.close_slot(slot),
            None => {}
        }
        self.parent_numbers.remember(path.hash, number);
        let fields = self.node(record.node).node().fields();
        self.remove_stat(&fields, record.children.stat(), path.hash);
        self.parents.used |= 1 << slot;
        self.parents.slots[slot] = (number, path.hash);
    }

    /// Closes the node with this number if it is an open parent.
    #[inline]
    pub(super) fn close_parent(&mut self, number: u32) {
        if self.parents.number_in(number as usize % SLOTS) == Some(number) {
            self.close_slot(number as usize % SLOTS);
        }
    }

    pub(super) fn close_parents(&mut self) {
        while self.parents.used != 0 {
            self.close_slot(self.parents.used.trailing_zeros() as usize);
        }
    }

    fn close_slot(&mut self, slot: usize) {
        let (number, path_hash) = self.parents.slots[slot];
        self.parents.used &= !(1 << slot);
        let record = self.record(number);
        let fields = self.node(record.node).node().fields();
        self.add_stat(&fields, record.children.stat(), path_hash);
    }
}
