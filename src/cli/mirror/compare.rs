//! Decides what a mirror does with each node by comparing source and target. Paths are relative to
//! the roots of the two subtrees.
//!
//! The target's ephemeral nodes are never changed. Nodes that another client wrote in the target
//! are replaced only with `--overwrite`.

use crate::path::{ROOT, below};
use crate::subtree::transfer::SubtreeEntry;
use crate::subtree::transfer::plan::ChangePlan;
use crate::subtree::transfer::sequence::counter;
use crate::subtree::walk::walk_order;
use falconer_tree::owner::NodeOwner;
use falconer_wire::record::Stat;
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

/// A node's contents and `Stat`, as read from a server.
pub(super) type MirroredNode = (SubtreeEntry, Stat);

/// Version of a node; changes whenever its data or ACL changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct NodeVersion {
    mzxid: i64,
    aversion: i32,
}

impl From<&Stat> for NodeVersion {
    fn from(stat: &Stat) -> NodeVersion {
        NodeVersion {
            mzxid: stat.mzxid,
            aversion: stat.aversion,
        }
    }
}

/// Last known state of a node in the target.
#[derive(Debug)]
enum TargetNodeState {
    /// Source and target were equal at these versions.
    Equal {
        source: NodeVersion,
        target: NodeVersion,
    },
    /// This mirror has written the node since it was last read.
    Ours,
    /// Another client has written the node.
    Foreign,
}

/// Reason why a target node that differs from the source cannot be changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum MirrorConflict {
    /// Another client has written the node.
    Foreign(String),
    /// The node is ephemeral, or has a descendant that must be kept.
    Blocked(String),
}

/// Tracks which target nodes are copies and which were written by other clients.
#[derive(Default)]
pub(super) struct MirrorLedger {
    nodes: HashMap<String, TargetNodeState>,
    /// A node that is not in `nodes` is a copy if it was last modified at or before this zxid of
    /// the target.
    copied_until: i64,
    /// Replace nodes that other clients have written.
    pub overwrite: bool,
    /// True if a side does not report node types, so that they cannot be compared.
    pub ignores_types: bool,
}

impl MirrorLedger {
    pub(super) fn new(overwrite: bool) -> MirrorLedger {
        MirrorLedger {
            overwrite,
            ..MirrorLedger::default()
        }
    }

    /// Resets tracking after a reconnect, when watch events may have been missed. Nodes written up
    /// to `copied_until` count as copies.
    pub(super) fn resume(&mut self, copied_until: i64) {
        self.copied_until = copied_until;
        self.nodes
            .retain(|_, known| !matches!(known, TargetNodeState::Ours));
    }

    /// Records that this mirror is about to write the node.
    pub(super) fn note_own(&mut self, path: &str) {
        self.nodes.insert(path.into(), TargetNodeState::Ours);
    }

    /// Forgets a node that no longer exists on either side.
    pub(super) fn forget(&mut self, path: &str) {
        self.nodes.remove(path);
    }

    /// Records that another client has written the node.
    pub(super) fn note_foreign(&mut self, path: &str) {
        self.nodes.insert(path.into(), TargetNodeState::Foreign);
    }

    fn is_equal(&self, path: &str, source: &Stat, target: &Stat) -> bool {
        let now = (NodeVersion::from(source), NodeVersion::from(target));
        matches!(self.nodes.get(path), Some(TargetNodeState::Equal { source, target }) if (*source, *target) == now)
    }

    /// Whether the source's node may have another ACL than when it was copied.
    pub(super) fn may_have_new_acl(&self, path: &str, source: &Stat) -> bool {
        if NodeOwner::of(source.ephemeral_owner).is_session() {
            return false;
        }
        match self.nodes.get(path) {
            Some(TargetNodeState::Equal { source: known, .. }) => known.aversion != source.aversion,
            _ => source.aversion != 0,
        }
    }

    /// Fails unless the mirror may replace the target's node.
    fn check(&self, path: &str, target: &Stat) -> Result<(), MirrorConflict> {
        let is_ours = match self.nodes.get(path) {
            Some(TargetNodeState::Equal { target: before, .. }) => *before == target.into(),
            Some(TargetNodeState::Ours) => true,
            Some(TargetNodeState::Foreign) => false,
            None => target.mzxid <= self.copied_until,
        };
        if is_ours || self.overwrite {
            Ok(())
        } else {
            Err(MirrorConflict::Foreign(path.into()))
        }
    }

    /// Adds to `changes` the writes that make the target's node at `place` equal to the source's.
    /// Returns false if the node types differ: the node must then be deleted and recreated, which
    /// needs a full comparison.
    pub(super) fn plan(
        &mut self,
        path: &str,
        place: &str,
        source: Option<MirroredNode>,
        target: Option<MirroredNode>,
        changes: &mut ChangePlan,
    ) -> Result<bool, MirrorConflict> {
        let source = source.filter(|(entry, _)| !entry.owner.is_session());
        match (source, target) {
            (None, None) => drop(self.nodes.remove(path)),
            (None, Some((entry, _))) if entry.owner.is_session() => drop(self.nodes.remove(path)),
            (Some(_), Some((entry, _))) if entry.owner.is_session() => {
                return Err(MirrorConflict::Blocked(path.into()));
            }
            (None, Some((entry, stat))) => {
                self.check(path, &stat)?;
                changes.delete.push(entry);
            }
            (Some((entry, _)), None) => changes.create.push(SubtreeEntry {
                path: place.into(),
                ..entry
            }),
            (Some((wanted, source)), Some((there, target))) => {
                let same_data = wanted.data == there.data;
                let same_acl = wanted.acl == there.acl;
                // The type of the root node cannot be changed.
                let same_kind = wanted.owner == there.owner || place == ROOT || self.ignores_types;
                if same_data && same_acl && same_kind {
                    self.nodes.insert(
                        path.into(),
                        TargetNodeState::Equal {
                            source: (&source).into(),
                            target: (&target).into(),
                        },
                    );
                    return Ok(true);
                }
                self.check(path, &target)?;
                if !same_kind {
                    return Ok(false);
                }
                if !same_acl {
                    changes.protect.push(SubtreeEntry {
                        path: place.into(),
                        data: None,
                        acl: wanted.acl,
                        ..there
                    });
                }
                if !same_data {
                    changes.set.push(SubtreeEntry {
                        path: place.into(),
                        data: wanted.data,
                        acl: None,
                        ..there
                    });
                }
            }
        }
        Ok(true)
    }
}

/// A relative path and its `Stat`.
pub(super) type ListedNode = (String, Stat);

/// Merges two listings in walk order, pairing nodes with the same path. The caller must stop at the
/// first error.
pub(super) fn side_by_side<E>(
    source: impl Iterator<Item = Result<ListedNode, E>>,
    target: impl Iterator<Item = Result<ListedNode, E>>,
) -> impl Iterator<Item = Result<(String, Option<Stat>, Option<Stat>), E>> {
    let mut source = source.peekable();
    let mut target = target.peekable();
    std::iter::from_fn(move || {
        let order = match (source.peek(), target.peek()) {
            (None, None) => return None,
            (Some(Ok((a, _))), Some(Ok((b, _)))) => walk_order(a, b),
            (None, _) | (Some(Ok(_)), Some(Err(_))) => Ordering::Greater,
            _ => Ordering::Less,
        };
        let source = if order.is_le() { source.next() } else { None };
        let target = if order.is_ge() { target.next() } else { None };
        Some(
            source
                .transpose()
                .and_then(|source| Ok((source, target.transpose()?)))
                .map(|found| match found {
                    (Some((path, source)), target) => {
                        (path, Some(source), target.map(|(_, stat)| stat))
                    }
                    (None, Some((path, target))) => (path, None, Some(target)),
                    (None, None) => unreachable!("at least one listing had an item"),
                }),
        )
    })
}

/// Differences between two listings.
#[derive(Default)]
pub(super) struct ListingDiff {
    /// Nodes that exist only in the source; parents first.
    pub missing: Vec<String>,
    /// Nodes that exist on both sides and whose data or ACL may differ.
    pub unverified: Vec<String>,
    /// Nodes that exist only in the target or have a different type there; parents first.
    surplus: Vec<(String, Stat)>,
    /// Nodes whose sequence counter is lower in the target, with their `Stat` in the source.
    pub behind: Vec<ListedNode>,
    /// Nodes that must be kept because a descendant is ephemeral or excluded.
    kept: HashSet<String>,
    /// The most recently seen node whose type differs in the target.
    replaced: Option<String>,
    /// Number of non-ephemeral nodes in the source.
    pub nodes: usize,
}

impl ListingDiff {
    /// Nodes in `excluded` are ignored on both sides.
    pub(super) fn new(excluded: &[String]) -> ListingDiff {
        let mut diff = ListingDiff::default();
        for path in excluded {
            diff.keep(path);
        }
        diff
    }

    /// Records the next pair of nodes. `is_root` is true if the target's node is the root of the
    /// whole tree.
    pub(super) fn take(
        &mut self,
        path: String,
        source: Option<Stat>,
        target: Option<Stat>,
        ledger: &MirrorLedger,
        is_root: bool,
    ) -> Result<(), MirrorConflict> {
        let owner = |stat: &Stat| NodeOwner::of(stat.ephemeral_owner);
        let source = source.filter(|stat| !owner(stat).is_session());
        self.nodes += usize::from(source.is_some());
        let is_replaced = self
            .replaced
            .as_ref()
            .is_some_and(|above| below(above, &path).is_some());
        match (source, target) {
            (None, None) => {}
            (source, Some(stat))
                if owner(&stat).is_session() && (source.is_some() || is_replaced) =>
            {
                return Err(MirrorConflict::Blocked(path));
            }
            (None, Some(stat)) if owner(&stat).is_session() => self.keep(&path),
            // Created in a later pass, after the ancestor of the wrong type has been deleted.
            (Some(_), None) if is_replaced => {}
            (Some(_), None) => self.missing.push(path),
            (Some(source), Some(target))
                if !is_replaced
                    && (is_root || ledger.ignores_types || owner(&source) == owner(&target)) =>
            {
                if counter(&source) > counter(&target) {
                    self.behind.push((path.clone(), source));
                }
                if !ledger.is_equal(&path, &source, &target) {
                    self.unverified.push(path);
                }
            }
            (source, Some(target)) => {
                ledger.check(&path, &target)?;
                if source.is_some() && !is_replaced {
                    if self.kept.contains(&path) {
                        return Err(MirrorConflict::Blocked(path));
                    }
                    self.replaced = Some(path.clone());
                }
                self.surplus.push((path, target));
            }
        }
        Ok(())
    }

    fn keep(&mut self, path: &str) {
        self.kept.extend(
            path.match_indices('/')
                .map(|(at, _)| if at == 0 { ROOT } else { &path[..at] }.to_owned()),
        );
    }

    /// Returns true if a node must be recreated with a different type, which needs another pass.
    pub(super) fn is_replacing(&self) -> bool {
        self.replaced.is_some()
    }

    /// Returns the nodes to delete from the target, children first.
    pub(super) fn surplus(&self) -> impl Iterator<Item = (&str, &Stat)> {
        self.surplus
            .iter()
            .rev()
            .filter(|(path, _)| !self.kept.contains(path))
            .map(|(path, stat)| (path.as_str(), stat))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    /// A model tree that panics on operations that a server would reject.
    #[derive(Clone, Default, Debug)]
    struct MirrorModelTree {
        nodes: BTreeMap<String, (Vec<u8>, Stat)>,
        zxid: i64,
    }

    impl MirrorModelTree {
        /// Builds a tree from paths, data and owners. Creates missing parents and skips nodes below
        /// ephemeral ones.
        fn of(nodes: Vec<(Vec<usize>, u8, i64)>) -> MirrorModelTree {
            let mut tree = MirrorModelTree::default();
            tree.put(ROOT, &[], 0);
            for (names, data, owner) in nodes {
                let mut path = String::new();
                let (last, above) = names.split_last().expect("at least one");
                let fits = above.iter().all(|name| {
                    path += ["/a", "/a-b", "/b"][*name];
                    if !tree.nodes.contains_key(&path) {
                        tree.put(&path, &[], 0);
                    }
                    !NodeOwner::of(tree.nodes[&path].1.ephemeral_owner).is_session()
                });
                path += ["/a", "/a-b", "/b"][*last];
                if fits && !tree.nodes.contains_key(&path) {
                    tree.put(&path, &[data], owner);
                }
            }
            tree
        }

        fn put(&mut self, path: &str, data: &[u8], owner: i64) {
            self.zxid += 1;
            self.nodes.insert(
                path.into(),
                (
                    data.into(),
                    Stat {
                        mzxid: self.zxid,
                        ephemeral_owner: owner,
                        ..Stat::default()
                    },
                ),
            );
        }

        fn children(&self, path: &str) -> usize {
            self.nodes
                .keys()
                .filter(|other| below(path, other).is_some_and(|rest| rest != ROOT))
                .count()
        }

        fn list(&self) -> Vec<Result<ListedNode, Infallible>> {
            let mut paths: Vec<&String> = self.nodes.keys().collect();
            paths.sort_by(|a, b| walk_order(a, b));
            paths
                .into_iter()
                .map(|path| Ok((path.clone(), self.nodes[path].1)))
                .collect()
        }

        fn read(&self, path: &str) -> Option<MirroredNode> {
            let (data, stat) = self.nodes.get(path)?;
            let owner = NodeOwner::of(stat.ephemeral_owner);
            Some((
                SubtreeEntry {
                    data: Some(data[..].into()),
                    owner,
                    ..SubtreeEntry::at(path.into())
                },
                *stat,
            ))
        }

        fn make(&mut self, changes: ChangePlan) {
            for entry in changes.delete {
                self.delete(&entry.path);
            }
            for entry in changes.create {
                let parent = &entry.path[..entry.path.rfind('/').unwrap()];
                let parent = &self.nodes[if parent.is_empty() { ROOT } else { parent }];
                assert!(
                    !NodeOwner::of(parent.1.ephemeral_owner).is_session()
                        && !self.nodes.contains_key(&entry.path),
                    "{}",
                    entry.path
                );
                self.put(&entry.path, &entry.data.unwrap(), entry.owner.raw());
            }
            for entry in changes.set {
                let owner = self.nodes[&entry.path].1.ephemeral_owner;
                self.put(&entry.path, &entry.data.unwrap(), owner);
            }
        }

        fn delete(&mut self, path: &str) {
            assert!(
                self.children(path) == 0 && path != ROOT,
                "{path} has children"
            );
            self.nodes.remove(path).unwrap();
        }

        /// Returns the non-ephemeral nodes, which a mirror must keep equal.
        fn non_ephemeral(&self) -> BTreeMap<&String, (&Vec<u8>, i64)> {
            let nodes = self
                .nodes
                .iter()
                .map(|(path, (data, stat))| (path, (data, stat.ephemeral_owner)));
            nodes
                .filter(|(_, (_, owner))| !NodeOwner::of(*owner).is_session())
                .collect()
        }
    }

    /// Runs one comparison and applies the resulting changes.
    fn compare(
        source: &MirrorModelTree,
        target: &mut MirrorModelTree,
        ledger: &mut MirrorLedger,
    ) -> Result<(), MirrorConflict> {
        let mut diff = ListingDiff::new(&[]);
        for pair in side_by_side(source.list().into_iter(), target.list().into_iter()) {
            let (path, source, target) = pair.unwrap();
            let is_root = path == ROOT;
            diff.take(path, source, target, ledger, is_root)?;
        }
        for path in diff.missing.iter().chain(&diff.unverified) {
            let mut changes = ChangePlan::default();
            assert!(ledger.plan(
                path,
                path,
                source.read(path),
                target.read(path),
                &mut changes
            )?);
            target.make(changes);
        }
        for (path, _) in diff.surplus() {
            target.delete(path);
        }
        Ok(())
    }

    fn tree() -> impl Strategy<Value = MirrorModelTree> {
        let owner = prop_oneof![4 => Just(0), 1 => Just(NodeOwner::Container.raw()), 1 => Just(7)];
        let names = prop::collection::vec(0..3_usize, 1..4);
        prop::collection::vec((names, 0..2_u8, owner), 0..12).prop_map(MirrorModelTree::of)
    }

    proptest! {
        #[test]
        fn any_target_converges_to_the_source(source in tree(), there in tree()) {
            let mut target = there.clone();
            let mut ledger = MirrorLedger::new(true);
            // A node of the wrong type is deleted in the first pass and recreated in the second.
            for _ in 0..2 {
                match compare(&source, &mut target, &mut ledger) {
                    Ok(()) => {}
                    Err(MirrorConflict::Blocked(path)) => {
                        let has_ephemeral = there.nodes.iter().any(|(other, (_, stat))| {
                            NodeOwner::of(stat.ephemeral_owner).is_session()
                                && below(&path, other).is_some()
                        });
                        prop_assert!(has_ephemeral);
                        return Ok(());
                    }
                    Err(conflict) => panic!("{conflict:?}"),
                }
            }
            let wanted = source.non_ephemeral();
            let got = target.non_ephemeral();
            for (path, node) in &wanted {
                prop_assert_eq!(got.get(*path), Some(node), "{}", path);
            }
            // Any extra node in the target is an ancestor of an ephemeral node, and all ephemeral
            // nodes are kept.
            for path in got.keys().filter(|path| !wanted.contains_key(**path)) {
                prop_assert!(target.children(path) > 0, "{}", path);
            }
            let ephemeral = |tree: &MirrorModelTree| {
                tree.nodes
                    .iter()
                    .filter(|(_, (_, stat))| stat.ephemeral_owner == 7)
                    .map(|(path, _)| path.clone())
                    .collect::<Vec<_>>()
            };
            prop_assert_eq!(ephemeral(&target), ephemeral(&there));
            // A further comparison changes nothing.
            let zxid = target.zxid;
            compare(&source, &mut target, &mut ledger).unwrap();
            prop_assert_eq!(target.zxid, zxid);
        }

        #[test]
        fn foreign_nodes_are_never_changed(source in tree(), there in tree()) {
            let mut target = there.clone();
            let done = compare(&source, &mut target, &mut MirrorLedger::new(false));
            let left = target.non_ephemeral();
            prop_assert!(
                there
                    .non_ephemeral()
                    .iter()
                    .all(|(path, node)| *path == ROOT || left.get(path) == Some(node))
            );
            if done.is_ok() {
                prop_assert!(
                    there
                        .non_ephemeral()
                        .iter()
                        .all(|(path, node)| *path == ROOT
                            || source.non_ephemeral().get(path) == Some(node)
                            || there.children(path) > 0)
                );
            }
        }
    }

    fn node(data: &str, mzxid: i64) -> Option<MirroredNode> {
        let entry = SubtreeEntry {
            data: Some(data.as_bytes().into()),
            ..SubtreeEntry::at("/a".into())
        };
        Some((
            entry,
            Stat {
                mzxid,
                ..Stat::default()
            },
        ))
    }

    #[test]
    fn copies_are_distinguished_from_foreign_writes() {
        let judge = |ledger: &mut MirrorLedger, target| {
            ledger.plan(
                "/a",
                "/a",
                node("new", 1),
                target,
                &mut ChangePlan::default(),
            )
        };
        let foreign = Err(MirrorConflict::Foreign("/a".into()));
        let mut ledger = MirrorLedger::new(false);
        ledger.resume(10);
        assert_eq!(
            (
                judge(&mut ledger, node("old", 10)),
                judge(&mut ledger, node("old", 11))
            ),
            (Ok(true), foreign.clone())
        );
        // Equal at first, then changed in the target.
        assert_eq!(
            (
                judge(&mut ledger, node("new", 11)),
                judge(&mut ledger, node("old", 12))
            ),
            (Ok(true), foreign.clone())
        );
        // Written by this mirror, then by another client.
        ledger.note_own("/a");
        assert_eq!(judge(&mut ledger, node("old", 13)), Ok(true));
        ledger.note_foreign("/a");
        assert_eq!(judge(&mut ledger, node("old", 14)), foreign);
        // After a reconnect, the zxid of the mirror's last transaction decides.
        ledger.note_own("/a");
        ledger.resume(15);
        assert_eq!(
            (
                judge(&mut ledger, node("old", 15)),
                judge(&mut ledger, node("old", 16))
            ),
            (Ok(true), foreign)
        );
    }

    #[test]
    fn lagging_sequence_counters_are_found() {
        let stat = |cversion, num_children| {
            Some(Stat {
                cversion,
                num_children,
                ..Stat::default()
            })
        };
        let mut diff = ListingDiff::new(&[]);
        // The source created seven children and deleted five; the target created two.
        diff.take(
            "/queue".into(),
            stat(12, 2),
            stat(2, 2),
            &MirrorLedger::default(),
            false,
        )
        .unwrap();
        diff.take(
            "/ahead".into(),
            stat(2, 2),
            stat(12, 2),
            &MirrorLedger::default(),
            false,
        )
        .unwrap();
        assert_eq!(diff.behind, [("/queue".into(), stat(12, 2).unwrap())]);
    }
}
