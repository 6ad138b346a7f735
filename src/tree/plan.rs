//! The plan of a change: its path, split and hashed once.
//!
//! Planning needs only the tree's seed, so any thread can do it. The plan then serves to prefetch
//! the node, to validate the change and to apply it. Validation leaves what it has found in the
//! plan, and applying looks nothing up again.

use super::block::NONE;
use super::heap::HeapHandle;
use super::nodes::NodeLocation;
use super::path::{self, HashedPath};
use super::records::Record;
use super::{AclId, NodeRef, TreeState, TreeView};
use falconer_wire::txn::ArchivedChange;
use xxhash_rust::xxh3::xxh3_64;

/// The digits that end the name of a sequential node.
const SEQUENCE_BYTES: usize = 10;

/// What a change does with its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathUse {
    None,
    Create,
    /// The path lacks its digits, so only its parent is known.
    CreateSequential,
    Delete,
    /// The change sets the node's data or ACL, or only reads the node.
    Update,
}

/// The hashes of one path, and what has been found there.
///
/// What was found is valid only until the tree changes, so a plan serves one change.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PathPlan {
    /// The keyed hash of the path. That of a sequential node is not known yet.
    pub(super) key: u64,
    hash: u64,
    pub(super) parent_hash: u64,
    pub(super) path_bytes: u32,
    /// 0 unless the change creates or deletes a node that can have a parent.
    parent_bytes: u32,
    pub(super) path_use: PathUse,
    found: Found,
}

/// The results of the lookups so far.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Found {
    pub(super) node: HeapHandle,
    pub(super) parent_number: u32,
    pub(super) is_absent: bool,
}

impl Found {
    const NOTHING: Found = Found {
        node: HeapHandle::NONE,
        parent_number: NONE,
        is_absent: false,
    };
}

impl PathPlan {
    /// The plan of a change without a path.
    pub const NONE: PathPlan = PathPlan {
        key: 0,
        hash: 0,
        parent_hash: 0,
        path_bytes: 0,
        parent_bytes: 0,
        path_use: PathUse::None,
        found: Found::NOTHING,
    };

    /// Plans a change of `path`, which need not be valid. `tree` may be any version of the tree.
    #[inline]
    pub fn new(tree: &TreeView, path: &[u8], path_use: PathUse) -> PathPlan {
        let mut plan = PathPlan {
            path_use,
            ..PathPlan::NONE
        };
        if path_use != PathUse::Update
            && let Some(slash) = path::last_slash(path)
        {
            let parent = &path[..slash.max(1)];
            plan.parent_bytes = parent.len() as u32;
            plan.parent_hash = xxh3_64(parent);
        }

        plan.path_bytes = path.len() as u32;
        if path_use != PathUse::CreateSequential {
            plan.hash_node(tree, path);
        }
        plan
    }

    #[inline]
    pub(super) fn of_change(tree: &TreeView, change: &ArchivedChange<'_>) -> PathPlan {
        let (path, path_use) = match change {
            ArchivedChange::Create { path, .. } => (path, PathUse::Create),
            ArchivedChange::Delete { path, .. } | ArchivedChange::DeleteTree { path, .. } => {
                (path, PathUse::Delete)
            }
            ArchivedChange::SetData { path, .. } | ArchivedChange::SetAcl { path, .. } => {
                (path, PathUse::Update)
            }
            ArchivedChange::Check
            | ArchivedChange::CreateSkipped { .. }
            | ArchivedChange::DeleteSkipped => return PathPlan::NONE,
        };
        PathPlan::new(tree, path.as_bytes(), path_use)
    }

    #[inline]
    fn hash_node(&mut self, tree: &TreeView, path: &[u8]) {
        self.key = tree.root.nodes.key(path);
        self.hash = xxh3_64(path);
    }

    /// Completes the plan of a sequential create, now that `path` has its digits.
    #[inline]
    pub fn complete_sequential(&mut self, tree: &TreeView, path: &str) {
        self.path_use = PathUse::Create;
        self.path_bytes = path.len() as u32;
        self.hash_node(tree, path.as_bytes());
    }

    pub fn path_use(&self) -> PathUse {
        self.path_use
    }

    /// Returns the [`path::hash`].
    pub fn path_hash(&self) -> u64 {
        self.hash
    }

    #[inline]
    pub fn has_parent(&self) -> bool {
        self.parent_bytes > 0
    }

    /// Returns at least the length of the node's name.
    #[inline]
    pub(super) fn name_bytes(&self) -> usize {
        let is_sequential = self.path_use == PathUse::CreateSequential;
        (self.path_bytes - self.parent_bytes) as usize + SEQUENCE_BYTES * usize::from(is_sequential)
    }

    #[inline]
    fn parent<'p>(&self, path: &'p str) -> HashedPath<'p> {
        HashedPath {
            path: &path[..self.parent_bytes as usize],
            hash: self.parent_hash,
        }
    }
}

/// A path together with its plan.
#[derive(Clone, Copy)]
pub(super) struct ChangePath<'t> {
    pub(super) node: HashedPath<'t>,
    /// The keyed hash of the path.
    pub(super) key: u64,
    /// Empty unless the change creates or deletes a node that can have a parent.
    pub(super) parent: HashedPath<'t>,
    pub(super) found: Found,
}

impl<'t> ChangePath<'t> {
    #[inline(always)]
    pub(super) fn new(path: &'t str, plan: &PathPlan) -> ChangePath<'t> {
        debug_assert_eq!(plan.hash, path::hash(path), "the plan is that of {path}");
        let is_malformed = path.ends_with('/') || path.starts_with("//");
        ChangePath {
            node: HashedPath {
                path,
                hash: plan.hash,
            },
            key: plan.key,
            parent: if is_malformed {
                HashedPath::EMPTY
            } else {
                plan.parent(path)
            },
            found: plan.found,
        }
    }

    /// For a change of the node alone.
    pub(super) fn of_node(tree: &TreeView, path: &'t str) -> ChangePath<'t> {
        ChangePath::new(path, &PathPlan::new(tree, path.as_bytes(), PathUse::Update))
    }

    #[inline(always)]
    pub(super) fn name(&self) -> &'t str {
        match self.parent.path.len() {
            0 | 1 => path::name(self.node.path),
            len => &self.node.path[len + 1..],
        }
    }
}

/// What validating a create needs to know about the parent.
#[derive(Clone, Copy)]
pub struct ParentOfNew {
    pub acl: AclId,
    /// See [`NodeRef::owner`].
    pub owner: i64,
    /// See [`NodeRef::creates`].
    pub creates: u32,
    pub children: u32,
}

impl TreeState {
    #[inline]
    pub(super) fn locate(&self, path: &ChangePath<'_>) -> Option<NodeLocation> {
        if !path.found.node.is_none() {
            return Some(NodeLocation {
                handle: path.found.node,
                key: path.key,
            });
        }
        self.root
            .nodes
            .find_keyed(self.heap.mem(), path.node.path, path.key)
    }

    /// Returns the node of the change that is applied next.
    #[inline]
    pub fn find_planned(&self, path: &str, plan: &mut PathPlan) -> Option<NodeRef<'_>> {
        if plan.found.node.is_none() {
            let nodes = &self.root.nodes;
            plan.found.node = nodes.find_keyed(self.heap.mem(), path, plan.key)?.handle;
        }
        Some(self.node(plan.found.node))
    }

    /// Returns the parent of the node that is created next.
    #[inline]
    pub fn find_parent_of_new(&self, path: &str, plan: &mut PathPlan) -> Option<ParentOfNew> {
        let parent = plan.parent(path);
        let (node, children) = match self.guessed_parent(parent) {
            Some((_, record)) => (self.node(record.node), record.children.stat()),
            None => self
                .find(parent.path)
                .map(|node| (node, node.child_stat()))?,
        };
        plan.found.parent_number = node.node().number();
        Some(ParentOfNew {
            acl: node.acl_id(),
            owner: node.owner(),
            creates: children.creates,
            children: children.count,
        })
    }

    /// Returns whether the node that is created next exists already. Call after
    /// [`TreeState::find_parent_of_new`].
    #[inline]
    pub fn has_new(&self, path: &str, plan: &mut PathPlan) -> bool {
        // A node without a number has no children.
        let parent = plan.found.parent_number;
        let exists = parent != NONE && self.has_child(parent, &ChangePath::new(path, plan));
        plan.found.is_absent = !exists;
        exists
    }

    #[inline]
    pub(super) fn has_child(&self, parent: u32, child: &ChangePath<'_>) -> bool {
        let nodes = &self.root.nodes;
        nodes
            .find_child(self.heap.mem(), parent, child.name(), child.key)
            .is_some()
    }

    /// Returns the number and the record of a parent, if the guess is right.
    #[inline(always)]
    pub(super) fn guessed_parent(&self, parent: HashedPath<'_>) -> Option<(u32, Record)> {
        let number = self.parent_numbers.guess(parent.hash)?;
        let record = self.record(number);
        let nodes = &self.root.nodes;
        let is_parent =
            !record.node.is_none() && nodes.is_at(self.heap.mem(), record.node, parent.path);
        is_parent.then_some((number, record))
    }
}
