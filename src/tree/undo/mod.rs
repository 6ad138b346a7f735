//! Undoes the changes of a multi that turns out to be inconsistent, so that it is applied whole or
//! not at all.
//!
//! Each change leaves a small record that refers to the node's earlier block. The heap keeps those
//! blocks until the multi has ended. Undoing goes from the last record to the first, so each finds
//! the tree as its change has left it. It restores everything that a client or a peer can observe,
//! but not the layout: blocks may have moved, and parents lose their logs.

use super::block::NodeHeader;
use super::children::{ChildChange, ChildStat};
use super::heap::HeapHandle;
use super::nodes::NodeLocation;
use super::path::{self, HashedPath};
use super::{AclId, ChangePath, TreeState};
use falconer_wire::zxid::Zxid;

/// The number of records whose memory is kept for the next multi.
const KEPT_RECORDS: usize = 1024;

/// What a change has replaced.
#[derive(Clone, Copy)]
pub(super) enum ChangeRecord {
    Created {
        node: HeapHandle,
        parent: ParentBefore,
    },
    Removed {
        node: HeapHandle,
        parent: ParentBefore,
    },
    /// The node's data or ACL has changed, or the usage in a quota's stats node.
    Updated {
        node: HeapHandle,
    },
    /// Keeper's count of sets below a parent has changed.
    CountedSets {
        parent: u32,
        sets: u32,
    },
    StartedCountingSets,
}

/// The fields of a parent's Stat that cannot be derived from its children.
#[derive(Clone, Copy)]
pub(super) struct ParentBefore {
    pzxid: Zxid,
    creates: u32,
}

impl From<ChildStat> for ParentBefore {
    #[inline]
    fn from(stat: ChildStat) -> ParentBefore {
        ParentBefore {
            pzxid: stat.pzxid,
            creates: stat.creates,
        }
    }
}

/// The number of a removed node.
#[derive(Clone, Copy)]
pub(super) enum RemovedNumber {
    Ephemeral(u32),
    /// Of a node that may have had children.
    Parent(u32),
}

/// The records of the multi that is being applied.
#[derive(Default)]
pub(super) struct UndoLog {
    is_open: bool,
    records: Vec<ChangeRecord>,
    /// The records of removed nodes stay, and the blocks of their children refer to them.
    numbers: Vec<RemovedNumber>,
}

impl UndoLog {
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Does nothing outside a multi.
    #[inline]
    pub(super) fn push(&mut self, record: ChangeRecord) {
        if self.is_open {
            self.records.push(record);
        }
    }
}

impl TreeState {
    /// Frees a number, once the removal of its node can no longer be undone.
    #[inline]
    pub(super) fn free_number(&mut self, number: RemovedNumber) {
        match number {
            _ if self.undo.is_open => self.undo.numbers.push(number),
            RemovedNumber::Ephemeral(number) => self.heap.free_record(number),
            RemovedNumber::Parent(number) => self.release_number(number),
        }
    }

    /// Starts recording changes. Call [`TreeState::keep_changes`] or [`TreeState::undo_changes`]
    /// before the state is published.
    #[inline]
    pub(super) fn record_changes(&mut self) {
        self.undo.is_open = true;
        self.heap.postpone_frees();
    }

    #[inline]
    pub(super) fn keep_changes(&mut self) {
        self.undo.is_open = false;
        self.undo.records.clear();
        self.undo.records.shrink_to(KEPT_RECORDS);
        while let Some(number) = self.undo.numbers.pop() {
            self.free_number(number);
        }
        self.heap.resume_frees();
    }

    #[cold]
    pub(super) fn undo_changes(&mut self) {
        self.undo.is_open = false;
        if !self.undo.numbers.is_empty() {
            // Their nodes come back with empty totals, to which no deferred change may be added.
            self.undo.numbers.clear();
            self.write_totals();
        }

        while let Some(record) = self.undo.records.pop() {
            self.undo(record);
        }
        self.keep_changes();
    }

    fn undo(&mut self, record: ChangeRecord) {
        match record {
            ChangeRecord::Created { node, parent } => self.undo_create(node, parent),
            ChangeRecord::Removed { node, parent } => self.undo_removal(node, parent),
            ChangeRecord::Updated { node } => self.undo_update(node),
            ChangeRecord::CountedSets { parent, sets } => {
                let (heap, root) = self.parts();
                root.child_sets.remove(heap, parent);
                if sets != 0 {
                    root.child_sets.add(heap, parent, sets);
                }
            }
            ChangeRecord::StartedCountingSets => {
                let (heap, root) = self.parts();
                root.child_sets.set_counting(heap, false);
            }
        }
    }

    /// Returns the path and the present location of the node that once had this block.
    fn locate_again(&self, block: HeapHandle) -> (String, NodeLocation) {
        let path = self.node(block).path();
        let location = self.locate_existing(&path);
        (path, location.expect("the later changes are undone"))
    }

    fn undo_create(&mut self, block: HeapHandle, before: ParentBefore) {
        let (path, location) = self.locate_again(block);
        let node = self.node(location.handle);
        let parent = node.node().parent();

        let removed = self.remove_node(HashedPath::of(&path), location, node.child_stat());
        if let Some(owned) = removed.owned {
            let (heap, root) = self.parts();
            root.sessions.disown(heap, &mut [owned]);
        }
        self.add_to_totals(parent, removed.totals.negated(), removed.levels);
        self.restore_parent(parent, &path, ChildChange::Delete, before);
    }

    fn undo_removal(&mut self, block: HeapHandle, before: ParentBefore) {
        let node = self.node(block);
        let path = node.path();
        let data = node.data().map(<[u8]>::to_vec);
        let fields = node.node().fields();

        self.acls.add_ref(AclId(fields.acl));
        let target = ChangePath::of_node(self, &path);
        self.add_node(&target, &fields, data.as_deref());
        self.restore_parent(fields.parent, &path, ChildChange::Create, before);
    }

    fn undo_update(&mut self, block: HeapHandle) {
        let (path, mut location) = self.locate_again(block);
        let hashed = HashedPath::of(&path);
        let current = self.node(location.handle).node().fields();
        let earlier = self.node(block);
        let data = earlier.data().map(<[u8]>::to_vec);
        // The node keeps a number that it has got since.
        let fields = NodeHeader {
            number: current.number,
            ..earlier.node().fields()
        };

        self.acls.add_ref(AclId(fields.acl));
        self.update_node(&mut location, hashed, &fields, data.as_deref());
        self.acls.drop_ref(AclId(current.acl));
    }

    /// Adds the node at `path` to its parent's children or removes it, and restores the parent's Stat.
    fn restore_parent(
        &mut self,
        parent: u32,
        path: &str,
        change: ChildChange,
        before: ParentBefore,
    ) {
        let record = self.record(parent);
        let parent_path = path::parent(path).expect("the root is neither created nor removed");
        self.open_parent(parent, &record, HashedPath::of(parent_path));

        // Readers may be passing the log's entries, so none can be taken back.
        let children =
            record
                .children
                .changed(&mut self.heap, path::name(path), change, before.pzxid);
        self.set_children(parent, children.with_creates(before.creates));
    }
}

#[cfg(test)]
mod tests;
