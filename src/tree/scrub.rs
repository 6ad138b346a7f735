//! Verifies a published view against itself, to find memory corruption.
//!
//! The incremental digest records what transactions wrote. A scrub recomputes it from the bytes
//! that are in memory now, during a [walk](super::walk) that checks the path index and the child
//! lists. Writing a snapshot includes a scrub.

use super::acl::AclIdSet;
use super::path::HashedPath;
use super::walk::TreeWalk;
use super::{NodeRef, TreeDamage, TreeView, digest};
use falconer_wire::mutant;
use std::ops::ControlFlow;

/// A scrub in progress. All its steps must use the same view.
#[derive(Default)]
pub struct TreeScrub {
    digest: u128,
    nodes: usize,
    verified_acls: AclIdSet,
}

impl TreeView {
    /// Verifies the whole view. Takes about as long as encoding a snapshot.
    pub fn scrub(&self) -> Result<(), TreeDamage> {
        let mut scrub = TreeScrub::default();
        let _ = TreeWalk::default().run(self, |path, node| {
            scrub.node(self, path, node).map(ControlFlow::Continue)
        })?;
        scrub.finish(self)
    }
}

impl TreeScrub {
    #[inline]
    pub(super) fn node(
        &mut self,
        view: &TreeView,
        path: &str,
        node: NodeRef<'_>,
    ) -> Result<(), TreeDamage> {
        let path = HashedPath::of(path);
        let acl = node.acl_id();
        if !view.acls.contains(acl) || (self.verified_acls.insert(acl) && !view.acls.is_intact(acl))
        {
            return Err(TreeDamage::Acl);
        }
        self.digest = self
            .digest
            .wrapping_add(node.stat_item(path))
            .wrapping_add(node.data_item(path));
        self.nodes += 1;
        Ok(())
    }

    /// Verifies the sessions and the totals. Call after the last node.
    pub(super) fn finish(&self, view: &TreeView) -> Result<(), TreeDamage> {
        let add = |(count, sum): (usize, u128), (id, session)| {
            (
                count + 1,
                sum.wrapping_add(digest::session_item(id, &session)),
            )
        };
        let (sessions, digest) = view.sessions().fold((0, self.digest), add);
        if mutant!(ScrubsNothing) {
            Ok(())
        } else if (self.nodes, sessions) != (view.node_count(), view.session_count()) {
            Err(TreeDamage::Count)
        } else if view.digest().is_some_and(|expected| expected != digest) {
            Err(TreeDamage::Digest)
        } else {
            Ok(())
        }
    }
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
        let mut state = TreeState::new(true);
        let long = format!("/a/{}", "n".repeat(300));
        let mut apply = |op: &dyn Fn(&TreeState) -> OwnedOp| {
            let batch = batch_of(state.applied().max(Zxid::begin(1)).next(), &op(&state));
            for txn in batch.txns() {
                state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default())
            }
        };
        apply(&|_| OwnedOp::CreateSession(7));
        let quota = [
            "/zookeeper/quota/a",
            "/zookeeper/quota/a/zookeeper_limits",
            "/zookeeper/quota/a/zookeeper_stats",
        ];
        let deep = [
            "/a",
            "/a/b",
            "/a/b/c",
            "/a/b/c/d",
            "/a/b/c/d/leaf",
            "/a/b/e",
            &long,
        ];
        for (index, path) in quota.into_iter().chain(deep).enumerate() {
            apply(&|state| {
                let parent_creates = state
                    .find(super::super::path::parent(path).unwrap())
                    .unwrap()
                    .creates()
                    + 1;
                let data = Some(b"count=9,bytes=-1".to_vec());
                let owner = if path == "/a/b/e" { 7 } else { 0 };
                OwnedOp::One(OwnedChange::Create {
                    path: path.into(),
                    data,
                    acl: index,
                    owner,
                    parent_creates,
                })
            });
        }
        apply(&|_| {
            OwnedOp::One(OwnedChange::SetData {
                path: "/a/b/c".into(),
                data: Some(b"changed".to_vec()),
                version: 1,
            })
        });
        assert_eq!((state.skipped_changes(), state.node_count()), (0, 14));
        state
    }

    fn verified_snapshot(view: Arc<TreeView>) -> Result<Vec<u8>, TreeDamage> {
        let mut records = Vec::new();
        SnapshotEncoder::new(view)
            .write_verified(usize::MAX, &mut records, &mut TreeScrub::default())
            .map(|_| records)
    }

    /// Everything that a client can read of the nodes at these paths.
    fn visible(view: &TreeView, paths: &[&str]) -> String {
        let show = |path: &&str| {
            view.find(path)
                .map(|n| format!("{:?} {:?} {:?}", n.stat(), n.data(), view.acl(n.acl_id())))
        };
        format!("{:?}", paths.iter().map(show).collect::<Vec<_>>())
    }

    #[test]
    fn an_intact_tree_passes() {
        assert_eq!(TreeState::new(true).scrub(), Ok(()));
        let view = tree().publish();
        let mut loader = SnapshotLoader::new(true);
        assert_eq!(view.scrub(), Ok(()));
        loader.push(&verified_snapshot(view).unwrap());
        assert_eq!(loader.finish().unwrap().scrub(), Ok(()));
    }

    #[test]
    fn a_flipped_bit_of_a_node_is_found_or_has_no_effect() {
        let paths = ["/a/b/c", "/a/b/c/d/leaf", "/a/b/e"];
        let mut state = tree();
        let mut found = 0;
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
        for (bit, damage) in [(1, TreeDamage::Index), (0x80, TreeDamage::ChildList)] {
            let mut state = tree();
            let parent = state.find("/a/b/c/d").unwrap().number().unwrap();
            let list = state.record(parent).children.stored().object;
            let bytes = super::super::heap::bytes_mut(state.heap.words_mut(list));
            let at = bytes.windows(4).position(|name| name == b"leaf").unwrap();
            bytes[at] ^= bit;
            assert_eq!(
                (state.scrub(), verified_snapshot(state.publish())),
                (Err(damage), Err(damage))
            );
        }
    }

    #[test]
    fn no_snapshot_of_corrupt_nodes_is_completed() {
        for (flip, damage) in [
            (BitFlip::Data, TreeDamage::Digest),
            (BitFlip::Stat, TreeDamage::Digest),
            (BitFlip::Name, TreeDamage::Index),
        ] {
            let mut state = tree();
            state.flip_bit("/a/b/c/d/leaf", flip, 1);
            assert_eq!(
                (state.scrub(), verified_snapshot(state.publish())),
                (Err(damage), Err(damage)),
                "{flip:?}"
            );
            let mut records = Vec::new();
            let mut loader = SnapshotLoader::new(true);
            assert!(!SnapshotEncoder::new(state.publish()).write(usize::MAX, &mut records));
            loader.push(&records);
            assert!(loader.finish().is_err(), "{flip:?}");
        }
    }

    #[test]
    fn a_snapshot_is_the_same_wherever_its_chunks_end() {
        let view = tree().publish();
        let mut encoder = SnapshotEncoder::new(view.clone());
        let mut scrub = TreeScrub::default();
        let mut records = Vec::new();
        while encoder
            .write_verified(records.len() + 1, &mut records, &mut scrub)
            .unwrap()
        {}
        assert_eq!(Ok(records), verified_snapshot(view));
    }
}
