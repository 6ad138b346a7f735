//! Checks every change of a multi against the tree before the first one is applied, so that a multi is applied whole or not at all.
//!
//! The preconditions are those of `apply`. An overlay records the effect of earlier changes on the few fields that they read.

use super::apply::ApplyResult;
use super::owner::NodeOwner;
use super::prefetch::{ChangePrefetcher, path_of};
use super::view::MEMBERSHIP_VERSION;
use super::{TreeState, path};
use falconer_wire::txn::ArchivedChange;
use hashbrown::HashTable;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The fields of a node that preconditions read.
#[derive(Clone, Copy)]
struct NodeShape {
    is_ephemeral: bool,
    creates: u32,
    children: u32,
}

struct ChangedNode<'t> {
    path: &'t str,
    /// `None` if the node is deleted.
    shape: Option<NodeShape>,
}

struct MultiCheck<'s, 't> {
    state: &'s TreeState,
    /// The nodes that earlier changes created or deleted, and their parents, by the tree's keyed path hash.
    changed: HashTable<ChangedNode<'t>>,
    /// The paths in `changed`, in order. Sorting is expensive, so it starts only when a subtree is deleted.
    sorted: Option<BTreeSet<&'t str>>,
    /// The roots of deleted subtrees. Below them, only the nodes in `changed` exist.
    cleared: BTreeSet<&'t str>,
}

impl TreeState {
    /// Returns the reason why one of the changes could not be applied after those before it.
    pub(super) fn check_multi<'t>(&self, changes: &'t [ArchivedChange<'t>]) -> ApplyResult<()> {
        // A single change checks its own preconditions before it has any effect.
        if changes.len() < 2 {
            return Ok(());
        }
        let mut check =
            MultiCheck { state: self, changed: HashTable::with_capacity(changes.len()), sorted: None, cleared: BTreeSet::new() };
        let mut ahead = ChangePrefetcher::new(changes.iter().map(path_of));
        changes.iter().try_for_each(|change| {
            ahead.step(self);
            check.change(change)
        })
    }
}

impl<'t> MultiCheck<'_, 't> {
    fn change(&mut self, change: &'t ArchivedChange<'t>) -> ApplyResult<()> {
        match change {
            ArchivedChange::Create { path, owner, parent_creates, .. } => self.create(path, owner.to_native(), parent_creates.to_native()),
            ArchivedChange::Delete { path, .. } if self.node(path)?.children > 0 => Err("node has children"),
            ArchivedChange::Delete { path, .. } => self.delete(path),
            ArchivedChange::DeleteTree { path, .. } => self.delete(path).map(|()| self.clear_below(path)),
            ArchivedChange::SetData { path, version, .. } if *version == MEMBERSHIP_VERSION && &**path == path::CONFIG => {
                Err("setData uses the version reserved for the membership")
            }
            ArchivedChange::SetData { path, .. } | ArchivedChange::SetAcl { path, .. } => self.node(path).map(drop),
            ArchivedChange::Check | ArchivedChange::CreateSkipped { .. } | ArchivedChange::DeleteSkipped => Ok(()),
        }
    }

    fn node(&self, path: &str) -> ApplyResult<NodeShape> {
        let mut ancestors = std::iter::successors(Some(path), |&path| path::parent(path));
        let found = match self.changed.find(self.state.root.nodes.key(path), |changed| changed.path == path) {
            Some(changed) => changed.shape,
            None if !self.cleared.is_empty() && ancestors.any(|ancestor| self.cleared.contains(ancestor)) => None,
            None => self.state.find(path).map(|node| {
                let extra = node.extra().unwrap_or_default();
                NodeShape { is_ephemeral: session_of(extra.owner).is_some(), creates: extra.creates, children: extra.count }
            }),
        };
        found.ok_or("node does not exist")
    }

    fn set(&mut self, path: &'t str, shape: Option<NodeShape>) {
        let nodes = self.state.root.nodes;
        self.changed.entry(nodes.key(path), |other| other.path == path, |other| nodes.key(other.path)).insert(ChangedNode { path, shape });
        if let Some(sorted) = &mut self.sorted {
            sorted.insert(path);
        }
    }

    fn create(&mut self, path: &'t str, owner: i64, creates: u32) -> ApplyResult<()> {
        let parent_path = path::parent(path).filter(|_| !path.ends_with('/') && !path.starts_with("//")).ok_or("invalid path")?;
        let (parent, session) = (self.node(parent_path)?, session_of(owner));
        match () {
            () if self.node(path).is_ok() => return Err("node already exists"),
            () if parent.is_ephemeral => return Err("parent is ephemeral"),
            () if creates != parent.creates.wrapping_add(1) => return Err("parent's child creation count does not match"),
            () if session.is_some_and(|id| self.state.session(id).is_none()) => return Err("session does not exist"),
            () => {}
        }
        self.set(parent_path, Some(NodeShape { creates, children: parent.children + 1, ..parent }));
        self.set(path, Some(NodeShape { is_ephemeral: session.is_some(), creates: 0, children: 0 }));
        Ok(())
    }

    fn delete(&mut self, path: &'t str) -> ApplyResult<()> {
        self.node(path)?;
        let parent_path = path::parent(path).filter(|_| !path::is_special(path)).ok_or("system node cannot be deleted")?;
        let parent = self.node(parent_path)?;
        let children = parent.children.checked_sub(1).ok_or("parent has no children")?;
        self.set(parent_path, Some(NodeShape { children, ..parent }));
        self.set(path, None);
        Ok(())
    }

    fn clear_below(&mut self, top: &'t str) {
        // '0' follows '/'.
        let (from, to) = (format!("{top}/"), format!("{top}0"));
        let sorted = self.sorted.get_or_insert_with(|| self.changed.iter().map(|changed| changed.path).collect());
        while let Some(&below) = sorted.range::<str, _>((Bound::Included(&*from), Bound::Excluded(&*to))).next() {
            sorted.remove(below);
            let key = self.state.root.nodes.key(below);
            self.changed.find_entry(key, |changed| changed.path == below).ok().expect("both collections hold the same paths").remove();
        }
        self.cleared.insert(top);
    }
}

fn session_of(owner: i64) -> Option<i64> {
    if let NodeOwner::Session(id) = NodeOwner::of(owner) { Some(id) } else { None }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::{ApplyOptions, ApplyOutput};
    use super::*;
    use crate::testing::random::SimRng;
    use falconer_wire::zxid::Zxid;

    const PATHS: [&str; 10] = ["/a", "/a", "/a/b", "/a/b", "/a/b/c", "/a/c", "/a-", "/a0", "/a/", "/zookeeper/quota"];

    /// Applies `op` and returns whether it was skipped.
    fn apply(state: &mut TreeState, op: &OwnedOp) -> bool {
        let (batch, mut applied) = (batch_of(state.applied().max(Zxid::begin(1)).next(), op), ApplyOutput::default());
        batch.txns().for_each(|txn| state.apply(txn, &mut applied, ApplyOptions::default()));
        applied.has_skipped
    }

    fn random_change(state: &TreeState, rng: &mut SimRng) -> OwnedChange {
        let path = rng.pick(&PATHS).to_string();
        let creates = path::parent(&path).and_then(|parent| state.find(parent)).map_or(0, |parent| parent.creates());
        let (owner, parent_creates) = (*rng.pick(&[0, 0, 0, 0, 0, 7, 8]), creates + if rng.chance(95) { 1 } else { 2 });
        match rng.below(10) {
            0..5 => OwnedChange::Create { path, data: None, acl: 0, owner, parent_creates },
            5 | 6 => OwnedChange::Delete { path },
            7 => OwnedChange::DeleteTree { path },
            8 => OwnedChange::SetData { path, data: None, version: 1 },
            _ => OwnedChange::SetAcl { path, acl: 1, aversion: 1 },
        }
    }

    #[test]
    fn each_subtree_delete_hides_the_nodes_created_earlier_in_the_multi() {
        let create = |path: &str, parent_creates| OwnedChange::Create { path: path.into(), data: None, acl: 0, owner: 0, parent_creates };
        let mut state = TreeState::new(true);
        let first = state.find("/").unwrap().creates() + 1;
        let round = |creates| [create("/a", creates), create("/a/b", 1), OwnedChange::DeleteTree { path: "/a".into() }];
        assert!(!apply(&mut state, &OwnedOp::Multi((first..first + 3).flat_map(round).collect())));
        assert!(state.find("/a").is_none());
    }

    /// The oracle is a second tree that applies the same changes one at a time.
    #[test]
    fn a_multi_is_skipped_whole_exactly_if_one_of_its_changes_is_inconsistent() {
        let (mut rng, mut state, mut oracle) = (SimRng::new(1), TreeState::new(true), TreeState::new(true));
        assert!(!apply(&mut state, &OwnedOp::CreateSession(7)) && !apply(&mut oracle, &OwnedOp::CreateSession(7)));
        for _ in 0..400 {
            let mut changes = Vec::new();
            while changes.len() < 6 {
                let change = random_change(&oracle, &mut rng);
                let is_inconsistent = apply(&mut oracle, &OwnedOp::One(change.clone()));
                changes.push(change);
                if is_inconsistent {
                    let digest = state.digest();
                    assert!(apply(&mut state, &OwnedOp::Multi(changes.clone())) && state.digest() == digest, "{changes:?}");
                    changes.pop();
                }
            }
            assert!(!apply(&mut state, &OwnedOp::Multi(changes.clone())), "{changes:?}");
            assert_eq!((state.node_count(), state.scrub()), (oracle.node_count(), Ok(())));
        }
        assert!(state.skipped_changes() > 1000);
    }
}
