//! Undoes the changes of a multi that fails validation halfway or turns out to be inconsistent, so
//! that it is applied whole or not at all.
//!
//! Each change leaves a small record that refers to the node's earlier block. The heap keeps those
//! blocks until the multi has ended. Undoing goes from the last record to the first, so each finds
//! the tree as its change has left it. It restores everything that a client or a peer can observe,
//! but not the layout: parents lose their logs. A node gets its earlier block back, so the cost does
//! not depend on the size of its data.

use super::block::NodeHeader;
use super::children::{ChildChange, ChildStat};
use super::heap::HeapHandle;
use super::nodes::NodeLocation;
use super::path::{self, HashedPath};
use super::{AclId, TreeState};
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
    /// The blocks with long data that have left the digest, and the items of that data.
    long_items: Vec<(HeapHandle, u128)>,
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

    /// Does nothing outside a multi.
    pub(super) fn keep_long_item(&mut self, block: HeapHandle, item: u128) {
        if self.is_open {
            self.long_items.push((block, item));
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
        self.undo.long_items.clear();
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
        // No reservation covers this copy of a very large multi once its transaction is encoded.
        self.heap.discard_postponed_pages();
        self.keep_changes();
    }

    fn undo(&mut self, record: ChangeRecord) {
        match record {
            ChangeRecord::Created { node, parent } => self.undo_create(node, parent),
            ChangeRecord::Removed { node, parent } => self.undo_removal(node, parent),
            ChangeRecord::Updated { node } => self.undo_update(node),
            ChangeRecord::CountedSets { parent, sets } => {
                let (heap, root) = self.parts();
                root.child_sets.replace(heap, parent, sets);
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
        let parent = self.take_out(&path, location);
        self.restore_parent(parent, &path, ChildChange::Delete, before);
    }

    /// Removes a node that has no children, except from its parent's list. Returns the parent.
    pub(super) fn take_out(&mut self, path: &str, location: NodeLocation) -> u32 {
        let node = self.node(location.handle);
        let parent = node.node().parent();

        let removed = self.remove_node(HashedPath::of(path), location, node.child_stat());
        if let Some(owned) = removed.owned {
            let (heap, root) = self.parts();
            root.sessions.disown(heap, &mut [owned]);
        }
        self.add_to_totals(parent, removed.totals.negated(), removed.levels);
        parent
    }

    fn undo_removal(&mut self, block: HeapHandle, before: ParentBefore) {
        let node = self.node(block);
        let path = node.path();
        let hashed = HashedPath::of(&path);
        let data_bytes = node.data_bytes();
        let fields = node.node().fields();

        self.acls.add_ref(AclId(fields.acl));
        let (heap, root) = self.parts();
        let location = root.nodes.location_of(block, &path);
        root.nodes.revive(heap, location);
        self.count_node(location, hashed, &fields, data_bytes);
        self.digest_data_again(location, hashed);
        self.restore_parent(fields.parent, &path, ChildChange::Create, before);
    }

    fn undo_update(&mut self, block: HeapHandle) {
        let (path, mut location) = self.locate_again(block);
        let hashed = HashedPath::of(&path);
        let current = self.node(location.handle).node().fields();
        let earlier = self.node(block).node().fields();
        self.acls.add_ref(AclId(earlier.acl));

        if earlier.number == current.number {
            self.revive_block(location, hashed, block);
        } else {
            // The node keeps a number that it has got since, so this happens to it only once.
            let fields = NodeHeader {
                number: current.number,
                ..earlier
            };
            let data = self.node(block).data().map(<[u8]>::to_vec);
            self.undo.long_items.pop_if(|(of, _)| *of == block);
            self.update_node(&mut location, hashed, &fields, data.as_deref());
        }
        self.acls.drop_ref(AclId(current.acl));
    }

    /// Like [`TreeState::update_node`], with an `earlier` block of the node.
    fn revive_block(
        &mut self,
        mut location: NodeLocation,
        path: HashedPath<'_>,
        earlier: HeapHandle,
    ) {
        let fields = self.node(earlier).node().fields();
        let growth =
            self.node(earlier).data_bytes() as i64 - self.node(location.handle).data_bytes() as i64;
        let children = self.before_stat_change(location.handle, path);
        self.undigest_data(location, path);

        let (heap, root) = self.parts();
        root.nodes.revive_block(heap, &mut location, earlier);

        self.count_growth(path.path, &fields, growth);
        self.digest_data_again(location, path);
        self.add_stat(&fields, children, path.hash);
    }

    /// Adds the data of a revived block to the digest, without hashing long data again.
    fn digest_data_again(&mut self, location: NodeLocation, path: HashedPath<'_>) {
        if self.digest().is_none() {
            return;
        }
        let kept = self
            .undo
            .long_items
            .pop_if(|(of, _)| *of == location.handle);
        let node = self.node(location.handle);
        let item = kept.map_or_else(|| node.data_item(path), |(_, item)| item);
        self.add_data_item(location, path, node.data_bytes(), item);
    }

    /// Adds the node at `path` to its parent's children or removes it, and restores the parent's Stat.
    pub(super) fn restore_parent(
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
