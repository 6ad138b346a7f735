//! Splits and hashes the path of a change once, for prefetching and for applying it.

use super::heap::HeapHandle;
use super::nodes::{NodeLocation, ROOT};
use super::path::{self, HashedPath};
use super::records::Record;
use super::{NodeRef, TreeState, TreeView};
use falconer_wire::prefetch;
use falconer_wire::txn::ArchivedChange;

/// 256 KiB. Unit tests must fill their sets.
const PARENT_SETS: usize = if cfg!(test) { 2 } else { 8192 };
const PARENTS_PER_SET: usize = 4;

/// The path of a change, and what is known about it.
#[derive(Clone, Copy)]
pub struct ChangePath<'t> {
    pub(super) node: HashedPath<'t>,
    /// The keyed hash of the path.
    pub(super) key: u64,
    /// Empty unless the change creates or deletes a node that can have a parent.
    pub(super) parent: HashedPath<'t>,
    pub(super) is_create: bool,
    /// The node's block, if it was looked up and nothing has changed since.
    pub(super) handle: HeapHandle,
}

impl<'t> ChangePath<'t> {
    pub(super) const EMPTY: ChangePath<'static> = ChangePath {
        node: HashedPath::EMPTY,
        key: 0,
        parent: HashedPath::EMPTY,
        is_create: false,
        handle: HeapHandle::NONE,
    };

    /// For a change of the node alone.
    #[inline]
    pub(super) fn of_node(view: &TreeView, path: &'t str) -> ChangePath<'t> {
        ChangePath {
            node: HashedPath::of(path),
            key: view.root.nodes.key(path),
            ..ChangePath::EMPTY
        }
    }

    #[inline]
    pub(super) fn of(view: &TreeView, change: &'t ArchivedChange<'t>) -> ChangePath<'t> {
        let (path, parent) = match change {
            ArchivedChange::Create { path, .. }
            | ArchivedChange::Delete { path, .. }
            | ArchivedChange::DeleteTree { path, .. } => (
                path,
                path::parent(path).filter(|_| !path.ends_with('/') && !path.starts_with("//")),
            ),
            ArchivedChange::SetData { path, .. } | ArchivedChange::SetAcl { path, .. } => {
                (path, None)
            }
            ArchivedChange::Check
            | ArchivedChange::CreateSkipped { .. }
            | ArchivedChange::DeleteSkipped => return ChangePath::EMPTY,
        };
        ChangePath {
            parent: parent.map_or(HashedPath::EMPTY, HashedPath::of),
            is_create: matches!(change, ArchivedChange::Create { .. }),
            ..ChangePath::of_node(view, path)
        }
    }

    /// Returns the [`path::hash`] of the node and, for a create or delete, of its parent, if this
    /// was made from the very same string.
    #[inline]
    pub fn hashes_of(&self, path: &str) -> Option<(u64, u64)> {
        std::ptr::eq(self.node.path, path).then_some((self.node.hash, self.parent.hash))
    }

    #[inline]
    pub(super) fn has_parent(&self) -> bool {
        !self.parent.path.is_empty()
    }

    #[inline(always)]
    pub(super) fn name(&self) -> &'t str {
        match self.parent.path.len() {
            0 | 1 => path::name(self.node.path),
            len => &self.node.path[len + 1..],
        }
    }
}

/// A set-associative cache from the path hashes of recent parents to their numbers, which saves a
/// lookup in the path index. An entry is only a guess: some number that has been assigned.
pub(super) struct ParentNumbers(Box<[ParentSet]>);

/// The newest entry is the first. Each has the high half of a hash, and a number as its low half.
type ParentSet = [u64; PARENTS_PER_SET];

impl Default for ParentNumbers {
    fn default() -> ParentNumbers {
        ParentNumbers(vec![[u64::from(ROOT); PARENTS_PER_SET]; PARENT_SETS].into())
    }
}

impl ParentNumbers {
    #[inline]
    fn set(&self, parent: HashedPath<'_>) -> &ParentSet {
        &self.0[parent.hash as usize % PARENT_SETS]
    }

    #[inline]
    pub(super) fn prefetch(&self, parent: HashedPath<'_>) {
        prefetch::value(self.set(parent));
    }

    #[inline]
    pub(super) fn guess(&self, parent: HashedPath<'_>) -> Option<u32> {
        let mut entries = self.set(parent).iter();
        let entry = entries.find(|entry| (**entry ^ parent.hash) >> u32::BITS == 0)?;
        Some(*entry as u32)
    }

    #[inline]
    pub(super) fn remember(&mut self, parent: HashedPath<'_>, number: u32) {
        if self.guess(parent) != Some(number) {
            let set = &mut self.0[parent.hash as usize % PARENT_SETS];
            set.rotate_right(1);
            set[0] = parent.hash >> u32::BITS << u32::BITS | u64::from(number);
        }
    }
}

impl TreeState {
    #[inline]
    pub(super) fn locate(&self, path: &ChangePath<'_>) -> Option<NodeLocation> {
        self.root
            .nodes
            .find_keyed(self.heap.mem(), path.node.path, path.key)
    }

    /// Returns the node of the change that is applied next, which then needs no lookup.
    #[inline]
    pub fn find_changed(&self, path: &mut ChangePath<'_>) -> Option<NodeRef<'_>> {
        path.handle = self.locate(path)?.handle;
        Some(self.node(path.handle))
    }

    /// Returns the number and the record of the node's parent, if the guess is right.
    #[inline(always)]
    pub(super) fn guessed_parent(&self, path: &ChangePath<'_>) -> Option<(u32, Record)> {
        let number = self.parent_numbers.guess(path.parent)?;
        let record = self.record(number);
        let is_parent = !record.node.is_none()
            && self
                .root
                .nodes
                .is_at(self.heap.mem(), record.node, path.parent.path);
        is_parent.then_some((number, record))
    }
}
