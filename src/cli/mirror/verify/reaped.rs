//! Finds the nodes that one side lacks because its server has deleted them by itself: containers
//! without children, and TTL nodes. That starts when the clients stop, so it often happens between
//! the copy and the verification.

use super::census::{Census, CensusNode};
use crate::subtree::transfer::sequence::parent;
use falconer_tree::owner::NodeOwner;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct ReapedNodes {
    paths: BTreeSet<Box<str>>,
    parents: BTreeSet<Box<str>>,
}

impl ReapedNodes {
    /// ZooKeeper and Keeper do not reveal their containers. With `assumes_containers`, each node
    /// that such a source lacks counts as one, if it has had children and keeps none.
    pub(super) fn of(source: &Census, target: &Census, assumes_containers: bool) -> ReapedNodes {
        let assumes_containers = assumes_containers && !source.reports_types();
        let mut reaped = ReapedNodes::default();
        reaped.add(target, source, |node| {
            can_expire(node) || (assumes_containers && has_had_children(node))
        });
        if target.reports_types() {
            reaped.add(source, target, can_expire);
        }
        reaped
    }

    /// Adds the nodes of `side` that `other` lacks, if they and all their descendants may expire.
    fn add(&mut self, side: &Census, other: &Census, may_expire: impl Fn(&CensusNode) -> bool) {
        let mut with_lasting_child = BTreeSet::new();
        // Children come before their parents.
        for (path, node) in side.nodes.iter().rev() {
            let Some(parent) = parent(path).filter(|_| !other.nodes.contains_key(path)) else {
                continue;
            };
            if may_expire(node) && !with_lasting_child.contains(&**path) {
                self.paths.insert(path.clone());
                self.parents.insert(parent.into());
            } else {
                with_lasting_child.insert(parent);
            }
        }
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.paths.contains(path)
    }

    pub(super) fn has_child_of(&self, path: &str) -> bool {
        self.parents.contains(path)
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().map(|path| &**path)
    }
}

fn has_had_children(node: &CensusNode) -> bool {
    node.stat.cversion != 0
}

fn can_expire(node: &CensusNode) -> bool {
    match node.typed_owner.map(NodeOwner::of) {
        Some(NodeOwner::Container) => has_had_children(node),
        Some(NodeOwner::Ttl(_)) => true,
        _ => false,
    }
}
