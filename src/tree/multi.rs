//! Checks every change of a multi against the tree before the first one is applied, so that a multi
//! is applied whole or not at all.
//!
//! An overlay records the effect of earlier changes on the few fields that the `preconditions`
//! read. Each path is looked up once, and `apply` continues from the result.

use super::block::NONE;
use super::children::ChildStat;
use super::heap::HeapHandle;
use super::nodes::NodeLocation;
use super::owner::is_session;
use super::path::{self, HashedPath};
use super::preconditions::{
    ApplyResult, EXISTS, HAS_CHILDREN, MISSING, NO_SESSION, check_deletable, check_new_version,
    check_parent,
};
use super::{ChangePath, TreeState, quota};
use falconer_wire::txn::ArchivedChange;
use hashbrown::HashTable;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// An overlay of up to this many nodes needs no allocation and no index.
const SCANNED_NODES_MAX: usize = 16;

/// The fields of a node that preconditions read.
#[derive(Clone, Copy)]
struct NodeShape {
    is_ephemeral: bool,
    creates: u32,
    children: u32,
    /// The numbers that the node and its parent have had since before the multi, or [`NONE`].
    number: u32,
    parent: u32,
    /// The block of a node without a number, until a change of the node or of a child may have
    /// moved it.
    handle: HeapHandle,
}

impl NodeShape {
    #[inline]
    fn at(state: &TreeState, location: NodeLocation) -> NodeShape {
        let node = state.node(location.handle);
        let shape = NodeShape::of(
            node.node().number(),
            node.node().parent(),
            node.owner(),
            node.child_stat(),
        );
        if shape.number == NONE {
            NodeShape {
                handle: location.handle,
                ..shape
            }
        } else {
            shape
        }
    }

    #[inline]
    fn of(number: u32, parent: u32, owner: i64, children: ChildStat) -> NodeShape {
        NodeShape {
            is_ephemeral: is_session(owner),
            creates: children.creates,
            children: children.count,
            number,
            parent,
            handle: HeapHandle::NONE,
        }
    }
}

struct CheckedNode<'t> {
    path: &'t str,
    hash: u64,
    /// `None` if the node does not exist.
    shape: Option<NodeShape>,
}

#[derive(Default)]
struct DeletedSubtrees<'t> {
    /// Below these roots, only the nodes in the overlay exist.
    roots: BTreeSet<&'t str>,
    /// The positions of the overlay's nodes that may exist, by path.
    sorted: BTreeMap<&'t str, usize>,
}

impl<'t> DeletedSubtrees<'t> {
    /// Notes the position of a node in the overlay, and returns whether it lies in a deleted
    /// subtree.
    #[cold]
    fn add(&mut self, path: &'t str, at: usize) -> bool {
        self.sorted.insert(path, at);
        std::iter::successors(Some(path), |&path| path::parent(path))
            .any(|ancestor| self.roots.contains(ancestor))
    }
}

struct MultiCheck<'s, 't> {
    state: &'s TreeState,
    /// The overlay: the nodes that earlier changes named, and their parents.
    nodes: SmallVec<CheckedNode<'t>, SCANNED_NODES_MAX>,
    /// The positions of the nodes beyond [`SCANNED_NODES_MAX`], by the tree's keyed hash.
    index: HashTable<(u64, usize)>,
    /// Sorting is expensive, so it starts only when a subtree is deleted.
    deleted: Option<DeletedSubtrees<'t>>,
}

impl TreeState {
    /// Returns the reason why a change could not be applied after those before it. Otherwise notes
    /// what it has found in `paths`.
    pub(super) fn check_multi(
        &self,
        changes: &[ArchivedChange<'_>],
        paths: &mut [ChangePath<'_>],
    ) -> ApplyResult<()> {
        let mut check = MultiCheck {
            state: self,
            nodes: SmallVec::new(),
            index: HashTable::new(),
            deleted: None,
        };
        for (index, change) in changes.iter().enumerate() {
            self.prefetch_in_multi(paths, index);
            let path = &mut paths[index];
            let (parent, handle) = check.change(change, path)?;
            // Any earlier change may move a quota's stats node.
            path.parent_number = parent;
            path.handle = if quota::is_stats(path.node.path) {
                HeapHandle::NONE
            } else {
                handle
            };
        }
        Ok(())
    }
}

impl<'t> MultiCheck<'_, 't> {
    /// Returns the [`NodeShape::parent`] and [`NodeShape::handle`] of the changed node.
    fn change(
        &mut self,
        change: &ArchivedChange<'_>,
        path: &ChangePath<'t>,
    ) -> ApplyResult<(u32, HeapHandle)> {
        match change {
            ArchivedChange::Create {
                owner,
                parent_creates,
                ..
            } => self.create(path, owner.to_native(), parent_creates.to_native()),
            ArchivedChange::Delete { .. } => self.delete(path, false),
            ArchivedChange::DeleteTree { .. } => self.delete(path, true),
            ArchivedChange::SetData { version, .. } => {
                check_new_version(path.node.path, version.to_native()).and_then(|()| self.set(path))
            }
            ArchivedChange::SetAcl { .. } => self.set(path),
            ArchivedChange::Check
            | ArchivedChange::CreateSkipped { .. }
            | ArchivedChange::DeleteSkipped => Ok((NONE, HeapHandle::NONE)),
        }
    }

    /// Returns the node's entry in the overlay. If it has none, adds the result of `look_up`.
    #[inline(always)]
    fn entry(
        &mut self,
        HashedPath { path, hash }: HashedPath<'t>,
        look_up: impl FnOnce(&TreeState) -> Option<NodeShape>,
    ) -> &mut Option<NodeShape> {
        let at = match self
            .nodes
            .iter()
            .take(SCANNED_NODES_MAX)
            .position(|node| node.hash == hash && node.path == path)
        {
            Some(at) => at,
            None if self.nodes.len() < SCANNED_NODES_MAX => self.nodes.len(),
            None => self.indexed_position(path),
        };
        let is_deleted = self
            .deleted
            .as_mut()
            .is_some_and(|deleted| deleted.add(path, at));
        if at == self.nodes.len() {
            self.nodes.push(CheckedNode {
                path,
                hash,
                shape: if is_deleted {
                    None
                } else {
                    look_up(self.state)
                },
            });
        }
        &mut self.nodes[at].shape
    }

    /// Returns the position that a node beyond the scanned ones has, or is about to get.
    fn indexed_position(&mut self, path: &str) -> usize {
        let key = self.state.root.nodes.key(path);
        let len = self.nodes.len();
        self.index
            .entry(key, |(_, at)| self.nodes[*at].path == path, |(key, _)| *key)
            .or_insert((key, len))
            .get()
            .1
    }

    /// `parent` is the parent's number, or [`NONE`] if that is unknown.
    #[inline(always)]
    fn node(&mut self, path: &ChangePath<'t>, parent: u32) -> &mut Option<NodeShape> {
        self.entry(path.node, |state| {
            state
                .locate(path, parent)
                .map(|found| NodeShape::at(state, found))
        })
    }

    #[inline(always)]
    fn parent(&mut self, path: &ChangePath<'t>) -> ApplyResult<&mut NodeShape> {
        let look_up = |state: &TreeState| match state.guessed_parent(path) {
            Some((number, record)) => {
                let owner = state.node(record.node).owner();
                Some(NodeShape::of(
                    number,
                    record.parent,
                    owner,
                    record.children.stat(),
                ))
            }
            None => state
                .locate_existing(path.parent.path)
                .map(|found| NodeShape::at(state, found)),
        };
        self.entry(path.parent, look_up).as_mut().ok_or(MISSING)
    }

    fn create(
        &mut self,
        path: &ChangePath<'t>,
        owner: i64,
        creates: u32,
    ) -> ApplyResult<(u32, HeapHandle)> {
        let state = self.state;
        let parent = self.parent(path)?;
        check_parent(parent.is_ephemeral, parent.creates, creates)?;
        if is_session(owner) && state.session(owner).is_none() {
            return Err(NO_SESSION);
        }
        parent.creates = creates;
        parent.children += 1;
        parent.handle = HeapHandle::NONE;
        let parent = parent.number;
        match self.node(path, parent).replace(NodeShape::of(
            NONE,
            parent,
            owner,
            ChildStat::default(),
        )) {
            Some(_) => Err(EXISTS),
            None => Ok((parent, HeapHandle::NONE)),
        }
    }

    fn set(&mut self, path: &ChangePath<'t>) -> ApplyResult<(u32, HeapHandle)> {
        let node = self.node(path, NONE).as_mut().ok_or(MISSING)?;
        Ok((node.parent, std::mem::take(&mut node.handle)))
    }

    fn delete(
        &mut self,
        path: &ChangePath<'t>,
        is_recursive: bool,
    ) -> ApplyResult<(u32, HeapHandle)> {
        check_deletable(path.node.path)?;
        let parent = self.parent(path)?;
        parent.children = parent.children.checked_sub(1).ok_or(MISSING)?;
        let parent = parent.number;
        let node = self.node(path, parent).take().ok_or(MISSING)?;
        match node.children {
            0 => {}
            _ if is_recursive => self.clear_below(path.node.path),
            _ => return Err(HAS_CHILDREN),
        }
        Ok((parent, node.handle))
    }

    fn clear_below(&mut self, top: &'t str) {
        // '0' follows '/'.
        let from = format!("{top}/");
        let to = format!("{top}0");
        let DeletedSubtrees { roots, sorted } =
            self.deleted.get_or_insert_with(|| DeletedSubtrees {
                sorted: self.nodes.iter().map(|node| node.path).zip(0..).collect(),
                ..DeletedSubtrees::default()
            });
        while let Some((&below, &at)) = sorted
            .range::<str, _>((Bound::Included(&*from), Bound::Excluded(&*to)))
            .next()
        {
            sorted.remove(below);
            self.nodes[at].shape = None;
        }
        roots.insert(top);
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::{ApplyOptions, ApplyOutput};
    use super::*;
    use falconer_wire::random::SimRng;
    use falconer_wire::zxid::Zxid;

    const PATHS: [&str; 10] = [
        "/a",
        "/a",
        "/a/b",
        "/a/b",
        "/a/b/c",
        "/a/c",
        "/a-",
        "/a0",
        "/a/",
        "/zookeeper/quota",
    ];

    /// Applies `op` and returns whether it was skipped.
    fn apply(state: &mut TreeState, op: &OwnedOp) -> bool {
        let batch = batch_of(state.applied().max(Zxid::begin(1)).next(), op);
        let mut applied = ApplyOutput::default();
        for txn in batch.txns() {
            state.apply(txn, &mut applied, ApplyOptions::default());
        }
        applied.has_skipped
    }

    fn random_change(state: &TreeState, rng: &mut SimRng) -> OwnedChange {
        let path = rng.pick(&PATHS).to_string();
        let creates = path::parent(&path)
            .and_then(|parent| state.find(parent))
            .map_or(0, |parent| parent.creates());
        let owner = *rng.pick(&[0, 0, 0, 0, 0, 7, 8]);
        let parent_creates = creates + if rng.chance(95) { 1 } else { 2 };
        match rng.below(10) {
            0..5 => OwnedChange::Create {
                path,
                data: None,
                acl: 0,
                owner,
                parent_creates,
            },
            5 | 6 => OwnedChange::Delete { path },
            7 => OwnedChange::DeleteTree { path },
            8 => OwnedChange::SetData {
                path,
                data: None,
                version: 1,
            },
            _ => OwnedChange::SetAcl {
                path,
                acl: 1,
                aversion: 1,
            },
        }
    }

    #[test]
    fn each_subtree_delete_hides_the_nodes_created_earlier_in_the_multi() {
        let create = |path: &str, parent_creates| OwnedChange::Create {
            path: path.into(),
            data: None,
            acl: 0,
            owner: 0,
            parent_creates,
        };
        let mut state = TreeState::new(true);
        let first = state.find("/").unwrap().creates() + 1;
        let round = |creates| {
            [
                create("/a", creates),
                create("/a/b", 1),
                OwnedChange::DeleteTree { path: "/a".into() },
            ]
        };
        assert!(!apply(
            &mut state,
            &OwnedOp::Multi((first..first + 3).flat_map(round).collect())
        ));
        assert!(state.find("/a").is_none());
    }

    #[test]
    fn a_multi_finds_the_stats_node_that_its_earlier_change_has_moved() {
        let create = |(path, parent_creates): (&str, u32)| OwnedChange::Create {
            path: path.into(),
            data: None,
            acl: 0,
            owner: 0,
            parent_creates,
        };
        let mut state = TreeState::new(true);
        let stats = "/zookeeper/quota/a/zookeeper_stats";
        let nodes = [
            ("/a", 1),
            ("/zookeeper/quota/a", 1),
            ("/zookeeper/quota/a/zookeeper_limits", 1),
            (stats, 2),
        ];
        assert!(!apply(
            &mut state,
            &OwnedOp::Multi(nodes.map(create).into())
        ));
        assert!(!apply(
            &mut state,
            &OwnedOp::Multi(vec![
                create(("/a/b", 1)),
                OwnedChange::Delete { path: stats.into() }
            ])
        ));
        assert_eq!(
            (state.find(stats).is_some(), state.scrub()),
            (false, Ok(()))
        );
    }

    /// The oracle is a second tree that applies the same changes one at a time.
    #[test]
    fn a_multi_is_skipped_whole_exactly_if_one_of_its_changes_is_inconsistent() {
        let mut rng = SimRng::new(1);
        let mut state = TreeState::new(true);
        let mut oracle = TreeState::new(true);
        assert!(
            !apply(&mut state, &OwnedOp::CreateSession(7))
                && !apply(&mut oracle, &OwnedOp::CreateSession(7))
        );
        for round in 0..400 {
            // Other nodes come first, so that those of `PATHS` are on either side of the overlay's
            // scanned part.
            let first = oracle.find("/").unwrap().creates() + 1;
            let mut changes = Vec::new();
            for parent_creates in first..first + [0, 0, 13, 20][round % 4] {
                let path = format!("/{parent_creates}");
                changes.push(OwnedChange::Create {
                    path: path.clone(),
                    data: None,
                    acl: 0,
                    owner: 0,
                    parent_creates,
                });
                changes.push(OwnedChange::Delete { path });
            }
            assert!(
                !changes
                    .iter()
                    .any(|change| apply(&mut oracle, &OwnedOp::One(change.clone())))
            );
            let len = changes.len() + 6;
            while changes.len() < len {
                let change = random_change(&oracle, &mut rng);
                let is_inconsistent = apply(&mut oracle, &OwnedOp::One(change.clone()));
                changes.push(change);
                if is_inconsistent {
                    let digest = state.digest();
                    assert!(
                        apply(&mut state, &OwnedOp::Multi(changes.clone()))
                            && state.digest() == digest,
                        "{changes:?}"
                    );
                    changes.pop();
                }
            }
            assert!(
                !apply(&mut state, &OwnedOp::Multi(changes.clone())),
                "{changes:?}"
            );
            assert_eq!(
                (state.node_count(), state.scrub()),
                (oracle.node_count(), Ok(()))
            );
        }
        assert!(state.skipped_changes() > 1000);
    }
}
