//! Verifies a published view against itself, to find memory corruption.
//!
//! The incremental digest records what transactions wrote. A scrub recomputes it from the bytes that are in memory now, and checks that the
//! path index and the child lists lead to the same nodes. It validates the lengths and numbers in a node before using them, so that a
//! corrupt node is reported. A corrupt heap handle or B-tree block can still crash the process.

use super::block::{NONE, NodeBlock, is_path};
use super::nodes::ROOT;
use super::path::HashedPath;
use super::snapshot::IdSet;
use super::trie::TOGETHER;
use super::{NodeRef, TreeView, digest};
use falconer_wire::{mutant, text};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// What a scrub has found. It names no path, because the status that reports it is public.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TreeDamage {
    #[error("a node is malformed")]
    Node,
    #[error("a node is missing from the path index")]
    Index,
    #[error("a child list does not match the nodes")]
    ChildList,
    #[error("an ACL does not match its hash")]
    Acl,
    #[error("the number of nodes or sessions is wrong")]
    Count,
    #[error("the data does not match the digest")]
    Digest,
}

/// A scrub in progress. All its steps must use the same view.
#[derive(Default)]
pub(crate) struct TreeScrub {
    checks_indexes: bool,
    digest: u128,
    nodes: usize,
    /// The hashes of all nodes' names minus those of all child list entries.
    names: u64,
    verified_acls: IdSet,
    path: Vec<u8>,
}

impl TreeView {
    /// Verifies the whole view. Takes about as long as encoding a snapshot.
    pub fn scrub(&self) -> Result<(), TreeDamage> {
        let (mut scrub, mut next) = (TreeScrub { checks_indexes: !mutant!(ScrubsNothing), ..TreeScrub::default() }, Some(0));
        while let Some(at) = next {
            next = scrub.part(self, at)?;
        }
        scrub.finish(self)
    }
}

impl TreeScrub {
    /// Returns a scrub of what a snapshot contains. It leaves out the indexes, which loading rebuilds.
    pub(crate) fn of_contents() -> TreeScrub {
        TreeScrub::default()
    }

    /// Verifies the part of the tree at `at`, and returns the start of the next part. See [`TreeView::part`].
    pub(super) fn part(&mut self, view: &TreeView, at: u64) -> Result<Option<u64>, TreeDamage> {
        let (nodes, next) = view.part(at);
        for group in SmallVec::<[NodeRef<'_>; 64]>::from_iter(nodes).chunks(TOGETHER) {
            prefetch_parents(view, group);
            group.iter().try_for_each(|node| self.node(view, *node))?;
        }
        Ok(next)
    }

    /// Verifies the sessions and the totals. Call after the last part.
    pub(super) fn finish(&self, view: &TreeView) -> Result<(), TreeDamage> {
        let add = |(count, sum): (usize, u128), (id, session)| (count + 1, sum.wrapping_add(digest::session_item(id, &session)));
        let (sessions, digest) = view.sessions().fold((0, self.digest), add);
        match () {
            () if mutant!(ScrubsNothing) => Ok(()),
            () if (self.nodes, sessions) != (view.node_count(), view.session_count()) => Err(TreeDamage::Count),
            () if view.digest().is_some_and(|expected| expected != digest) => Err(TreeDamage::Digest),
            () if self.names != 0 => Err(TreeDamage::ChildList),
            () => Ok(()),
        }
    }

    fn node(&mut self, view: &TreeView, node: NodeRef<'_>) -> Result<(), TreeDamage> {
        let block = node.node();
        write_path(view, block, &mut self.path).ok_or(TreeDamage::Node)?;
        let path = HashedPath::of(text::of(&self.path).ok_or(TreeDamage::Node)?);
        let acl = node.acl_id();
        if !view.acls.contains(acl) || self.verified_acls.insert(acl.0) && !view.acls.is_intact(acl) {
            return Err(TreeDamage::Acl);
        }
        self.digest = self.digest.wrapping_add(node.stat_item(path, node.extra().as_ref())).wrapping_add(node.data_item(path));
        self.nodes += 1;
        if !self.checks_indexes {
            return Ok(());
        }
        if !view.find(path.path).is_some_and(|found| is_same(found.node(), block)) {
            return Err(TreeDamage::Index);
        }
        if block.number() != ROOT {
            self.names = self.names.wrapping_add(name_hash(block.parent(), block.name_bytes()));
        }
        let mut previous: &[u8] = &[];
        for (name, _) in view.root.nodes.children(view.reader.mem(), block.number(), None).into_iter().flatten() {
            if std::mem::replace(&mut previous, name) >= name {
                return Err(TreeDamage::ChildList);
            }
            self.names = self.names.wrapping_sub(name_hash(block.number(), name));
        }
        Ok(())
    }
}

/// Prefetches the parents and grandparents that [`write_path`] reads. Like that function, it trusts no number.
fn prefetch_parents(view: &TreeView, group: &[NodeRef<'_>]) {
    let (nodes, mem) = (&view.root.nodes, view.reader.mem());
    if !nodes.has_cold_parents() {
        return;
    }
    let blocks = group.iter().map(|node| node.node()).filter(|block| block.is_well_formed());
    let mut numbers: SmallVec<[u32; TOGETHER]> = blocks.map(NodeBlock::parent).collect();
    for _ in 0..2 {
        numbers.retain(|number| *number < nodes.numbers());
        nodes.prefetch_records(mem, &numbers);
        for number in &mut numbers {
            let record = nodes.record(mem, *number);
            mem.prefetch(record.node, 2);
            *number = record.parent;
        }
    }
}

fn name_hash(parent: u32, name: &[u8]) -> u64 {
    xxh3_64_with_seed(name, u64::from(parent))
}

fn is_same(one: NodeBlock<'_>, other: NodeBlock<'_>) -> bool {
    std::ptr::eq(one.name_bytes(), other.name_bytes())
}

/// Returns the node with this number, or `None` if the number does not lead to a well-formed node that has it.
fn numbered(view: &TreeView, number: u32) -> Option<NodeBlock<'_>> {
    let (nodes, mem) = (&view.root.nodes, view.reader.mem());
    let handle = (number < nodes.numbers()).then(|| nodes.numbered(mem, number)).filter(|handle| !handle.is_none())?;
    Some(NodeBlock::at(mem, handle)).filter(|block| block.is_well_formed() && block.number() == number)
}

/// Replaces `out` with the node's path. Returns `None` if the node or one of its ancestors is malformed.
fn write_path<'v>(view: &'v TreeView, mut block: NodeBlock<'v>, out: &mut Vec<u8>) -> Option<()> {
    if !block.is_well_formed() || block.number() != NONE && !is_same(numbered(view, block.number())?, block) {
        return None;
    }
    let mut names = SmallVec::<[&[u8]; 16]>::from_slice(&[block.name_bytes()]);
    let label = block.label();
    out.clear();
    while block.parent() != ROOT {
        // More ancestors than numbers means a cycle.
        block = numbered(view, block.parent()).filter(|_| names.len() <= view.root.nodes.numbers() as usize)?;
        // The ancestor's path is verified with that node.
        if is_path(block.label()) {
            out.extend_from_slice(block.label());
            break;
        }
        names.push(block.label());
    }
    for name in names.iter().rev() {
        out.push(b'/');
        out.extend_from_slice(name);
    }
    (!is_path(label) || label == out).then_some(())
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::snapshot::{SnapshotEncoder, SnapshotLoader};
    use super::super::{ApplyOptions, ApplyOutput, BitFlip, TreeState};
    use super::*;
    use falconer_wire::zxid::Zxid;
    use std::sync::Arc;

    /// Returns a tree with a session, several ACLs, a quota, long names and a deep branch.
    fn tree() -> TreeState {
        let (mut state, long) = (TreeState::new(true), format!("/a/{}", "n".repeat(300)));
        let mut apply = |op: &dyn Fn(&TreeState) -> OwnedOp| {
            let batch = batch_of(state.applied().max(Zxid::begin(1)).next(), &op(&state));
            batch.txns().for_each(|txn| state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default()));
        };
        apply(&|_| OwnedOp::CreateSession(7));
        let quota = ["/zookeeper/quota/a", "/zookeeper/quota/a/zookeeper_limits", "/zookeeper/quota/a/zookeeper_stats"];
        let deep = ["/a", "/a/b", "/a/b/c", "/a/b/c/d", "/a/b/c/d/leaf", "/a/b/e", &long];
        for (index, path) in quota.into_iter().chain(deep).enumerate() {
            apply(&|state| {
                let parent_creates = state.find(super::super::path::parent(path).unwrap()).unwrap().creates() + 1;
                let (data, owner) = (Some(b"count=9,bytes=-1".to_vec()), if path == "/a/b/e" { 7 } else { 0 });
                OwnedOp::One(OwnedChange::Create { path: path.into(), data, acl: index, owner, parent_creates })
            });
        }
        apply(&|_| OwnedOp::One(OwnedChange::SetData { path: "/a/b/c".into(), data: Some(b"changed".to_vec()), version: 1 }));
        assert_eq!((state.skipped_changes(), state.node_count()), (0, 14));
        state
    }

    fn verified_snapshot(view: Arc<TreeView>) -> Result<Vec<u8>, TreeDamage> {
        let mut records = Vec::new();
        SnapshotEncoder::new(view).write_verified(usize::MAX, &mut records, &mut TreeScrub::of_contents()).map(|_| records)
    }

    /// Everything that a client can read of the nodes at these paths.
    fn visible(view: &TreeView, paths: &[&str]) -> String {
        let show = |path: &&str| view.find(path).map(|n| format!("{:?} {:?} {:?}", n.stat(), n.data(), view.acl(n.acl_id())));
        format!("{:?}", paths.iter().map(show).collect::<Vec<_>>())
    }

    #[test]
    fn an_intact_tree_passes() {
        assert_eq!(TreeState::new(true).scrub(), Ok(()));
        let (view, mut loader) = (tree().publish(), SnapshotLoader::new(true));
        assert_eq!(view.scrub(), Ok(()));
        loader.push(&verified_snapshot(view).unwrap());
        assert_eq!(loader.finish().unwrap().scrub(), Ok(()));
    }

    #[test]
    fn a_flipped_bit_of_a_node_is_found_or_has_no_effect() {
        let paths = ["/a/b/c", "/a/b/c/d/leaf", "/a/b/e"];
        let (mut state, mut found) = (tree(), 0);
        let intact = visible(&state, &paths);
        for path in paths {
            let handle = state.locate_existing(path).unwrap().handle;
            for bit in 0..state.heap.words_mut(handle).len() * 64 {
                state.heap.words_mut(handle)[bit / 64] ^= 1 << (bit % 64);
                match state.scrub() {
                    Ok(()) => assert_eq!(visible(&state, &paths), intact, "bit {bit} of {path}"),
                    Err(_) => found += 1,
                }
                state.heap.words_mut(handle)[bit / 64] ^= 1 << (bit % 64);
            }
        }
        assert!(found > 1200, "{found}");
    }

    #[test]
    fn a_flipped_bit_of_a_child_list_is_found() {
        let mut state = tree();
        let list = state.find("/a/b/c/d").unwrap().extra().unwrap().children.top;
        let bytes = super::super::heap::bytes_mut(state.heap.words_mut(list));
        let at = bytes.windows(4).position(|name| name == b"leaf").unwrap();
        bytes[at] ^= 1;
        assert_eq!(state.scrub(), Err(TreeDamage::ChildList));
        assert!(verified_snapshot(state.publish()).is_ok(), "a snapshot holds no child list");
    }

    #[test]
    fn no_snapshot_of_corrupt_nodes_is_completed() {
        for (flip, damage) in [(BitFlip::Data, TreeDamage::Digest), (BitFlip::Stat, TreeDamage::Digest), (BitFlip::Name, TreeDamage::Index)]
        {
            let mut state = tree();
            state.flip_bit("/a/b/c/d/leaf", flip, 1);
            assert_eq!((state.scrub(), verified_snapshot(state.publish())), (Err(damage), Err(TreeDamage::Digest)), "{flip:?}");
        }
    }
}
