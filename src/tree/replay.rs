//! Applies logged batches, without responses or watch events.
//!
//! Adding a node to the path index of a large tree misses the CPU caches at every level, and takes
//! about half the time of a create. While nothing reads the tree, a [`LogReplayer`] therefore
//! collects the index entries of new nodes and inserts them in hash order, which visits each part
//! of the index once. Creates and sets fetch a missing node from the collected entries. Any other
//! change to nodes first completes the index.

use super::nodes::NodeLocation;
use super::prefetch::TxnPrefetcher;
use super::{ApplyOptions, ApplyOutput, TreeState, path, path_index};
use falconer_wire::batch::Batch;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};

/// 32 MiB of entries.
const ENTRIES_MAX: usize = 4 << 20;
/// From this many entries on, the index is unlikely to be completed while prefetched blocks are
/// still in the cache.
const ENTRIES_PREFETCHED_MAX: usize = 256;
/// Searches may read each entry this many times on average, which still costs less than inserting
/// it.
const READS_PER_ENTRY_MAX: usize = 32;

/// Nodes that are in their parent's child list but not yet in the path index. Empty except within a
/// [`LogReplayer`].
#[derive(Default)]
pub(super) struct UnindexedNodes {
    /// Whether the current transaction adds its node here.
    is_open: bool,
    /// See [`path_index::entry`]. The newest are at the end.
    entries: Vec<u64>,
    /// Entries that searches have read since the index was last complete.
    reads: usize,
}

impl UnindexedNodes {
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn push(&mut self, location: NodeLocation) {
        self.entries
            .push(path_index::entry(location.key, location.handle));
    }

    /// Removes an entry that may be the one for `key`. Returns `None` if there is none, or if
    /// searches have become too expensive.
    fn take(&mut self, key: u64) -> Option<u64> {
        let at = self
            .entries
            .iter()
            .rposition(|entry| path_index::has_hash(*entry, key))?;
        self.reads += self.entries.len() - at;
        (self.reads <= READS_PER_ENTRY_MAX * self.entries.len())
            .then(|| self.entries.swap_remove(at))
    }
}

impl TreeState {
    /// Applies the next batch of the log without producing responses or watch events.
    /// [`LogReplayer`] is faster for many batches.
    pub fn replay(&mut self, batch: &Batch) {
        self.replay_unsettled(batch, false);
        self.settle();
    }

    /// Applies a batch without results. The caller must then [settle](TreeState::settle) the state.
    /// If `defers_index` is set, it must also complete the index.
    pub(crate) fn replay_unsettled(&mut self, batch: &Batch, defers_index: bool) {
        if self.unindexed.entries.len() >= ENTRIES_MAX {
            self.complete_index();
        }
        let prefetches_creates = self.unindexed.entries.len() < ENTRIES_PREFETCHED_MAX;
        let mut ahead = TxnPrefetcher::new(batch.txns().map(|txn| match &txn.op {
            ArchivedOp::Change(ArchivedChange::Create { .. }) if !prefetches_creates => &[],
            _ => txn.changes(),
        }));
        let mut output = ApplyOutput::default();
        for txn in batch.txns() {
            let paths = ahead.step(self);
            self.unindexed.is_open = defers_index && self.tolerates_unindexed(txn);
            if defers_index && !self.unindexed.is_open {
                self.complete_index();
            }
            self.apply_unsettled(txn, paths, &mut output, ApplyOptions::default());
        }
    }

    /// Finds a node that the index lacks, and adds it to the index.
    #[cold]
    pub(super) fn find_unindexed(&mut self, path: &str) -> Option<NodeLocation> {
        if let Some(entry) = self.unindexed.take(self.view.root.nodes.key(path)) {
            self.view.root.nodes.index_entries(&mut self.heap, &[entry]);
        }
        self.locate_existing(path).or_else(|| {
            self.complete_index();
            self.locate_existing(path)
        })
    }

    fn complete_index(&mut self) {
        let UnindexedNodes { entries, reads, .. } = &mut self.unindexed;
        entries.sort_unstable();
        self.view.root.nodes.index_entries(&mut self.heap, entries);
        entries.clear();
        *reads = 0;
    }

    /// Returns whether the transaction finds the nodes that it needs although the index is
    /// incomplete.
    fn tolerates_unindexed(&self, txn: &ArchivedTxn<'_>) -> bool {
        match &txn.op {
            // Quota nodes are looked up by any change in their subtree, and creating one looks up
            // that subtree.
            ArchivedOp::Change(ArchivedChange::Create { path, .. }) => {
                !path::is_within(path, "/zookeeper")
            }
            ArchivedOp::CloseSession => self
                .session(txn.session.to_native())
                .is_none_or(|session| session.ephemeral_count() == 0),
            ArchivedOp::Change(ArchivedChange::SetData { .. })
            | ArchivedOp::Error { .. }
            | ArchivedOp::MultiError { .. }
            | ArchivedOp::CreateSession { .. }
            | ArchivedOp::AttachSession { .. }
            | ArchivedOp::Identify { .. } => true,
            _ => false,
        }
    }
}

/// Applies consecutive batches to a state, without responses or watch events.
pub struct LogReplayer {
    state: TreeState,
}

impl LogReplayer {
    pub fn new(state: TreeState) -> LogReplayer {
        LogReplayer { state }
    }

    pub fn apply(&mut self, batch: &Batch) {
        self.state.replay_unsettled(batch, true);
    }

    pub fn finish(mut self) -> TreeState {
        self.state.complete_index();
        self.state.unindexed = UnindexedNodes::default();
        self.state.settle();
        self.state
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, TreeModel, batch_of, model_request};
    use super::*;
    use falconer_wire::zxid::Zxid;
    use proptest::prelude::*;

    fn create(path: &str, parent_creates: u32) -> OwnedOp {
        OwnedOp::One(OwnedChange::Create {
            path: path.into(),
            data: Some(vec![1]),
            acl: 0,
            owner: 0,
            parent_creates,
        })
    }

    fn set(path: &str, data: &[u8]) -> OwnedOp {
        OwnedOp::One(OwnedChange::SetData {
            path: path.into(),
            data: Some(data.into()),
            version: 1,
        })
    }

    /// Replays the transactions, and checks the result against applying them one by one.
    fn replay(ops: &[OwnedOp]) -> TreeState {
        let mut replayer = LogReplayer::new(TreeState::new(true));
        let mut expected = TreeState::new(true);
        let mut zxid = Zxid::begin(1);
        for op in ops {
            zxid = zxid.next();
            let batch = batch_of(zxid, op);
            replayer.apply(&batch);
            expected.replay(&batch);
        }
        let state = replayer.finish();
        let summary =
            |state: &TreeState| (state.digest(), state.node_count(), state.skipped_changes());
        assert_eq!(
            (summary(&state), state.scrub()),
            (summary(&expected), Ok(()))
        );
        state
    }

    #[test]
    fn unindexed_nodes_are_found_at_any_distance() {
        let mut ops = vec![create("/a", 1)];
        ops.extend((1..=3000).map(|number| create(&format!("/a/{number}"), number)));
        // Searches from the oldest node on exceed their budget, and the index is completed.
        ops.extend((1..=3000).step_by(7).flat_map(|number| {
            [
                create(&format!("/a/{number}/b"), 1),
                set(&format!("/a/{number}/b"), b"x"),
            ]
        }));
        let state = replay(&ops);
        assert_eq!(
            (
                state.skipped_changes(),
                state.find("/a/2997/b").and_then(|node| node.data())
            ),
            (0, Some(&b"x"[..]))
        );
    }

    #[test]
    fn inconsistent_changes_are_skipped_although_the_index_is_incomplete() {
        let state = replay(&[
            create("/a", 1),
            create("/a", 2),
            create("/b", 2),
            set("/c", b""),
            create("/c/d", 1),
            create("/b", 3),
        ]);
        assert_eq!(state.skipped_changes(), 4);
    }

    #[test]
    fn a_recreated_container_is_indexed_before_it_stores_its_path() {
        let container = |parent_creates| {
            OwnedOp::One(OwnedChange::Create {
                path: "/a/b".into(),
                data: None,
                acl: 0,
                owner: i64::MIN,
                parent_creates,
            })
        };
        let delete = OwnedOp::One(OwnedChange::DeleteTree {
            path: "/a/b".into(),
        });
        let mut ops = vec![
            create("/a", 1),
            container(1),
            create("/a/b/c", 1),
            delete,
            container(2),
        ];
        ops.extend((1..=40).map(|number| create(&format!("/a/b/{number}"), number)));
        assert_eq!(replay(&ops).find("/a/b").unwrap().num_children(), 40);
    }

    #[test]
    fn a_quota_counts_unindexed_nodes() {
        let quota = [
            "/zookeeper/quota/a",
            "/zookeeper/quota/a/zookeeper_limits",
            "/zookeeper/quota/a/zookeeper_stats",
        ];
        let ops = [
            create("/a", 1),
            create(quota[0], 1),
            create(quota[1], 1),
            create("/a/b", 1),
            create(quota[2], 2),
            create("/a/c", 2),
        ];
        assert_eq!(
            replay(&ops).find(quota[2]).and_then(|node| node.data()),
            Some(&b"count=3,bytes=3"[..])
        );
    }

    proptest! {
        #[test]
        fn a_replay_equals_the_model(requests in prop::collection::vec(model_request(), 0..120)) {
            let mut model = TreeModel::new();
            let mut replayer = LogReplayer::new(TreeState::new(true));
            for request in &requests {
                if let Some((op, ..)) = model.prepare(request) {
                    replayer.apply(&batch_of(model.zxid, &op));
                }
            }
            let state = replayer.finish();
            model.assert_equals(&state);
            prop_assert_eq!(
                (state.digest(), state.scrub()),
                (Some(state.compute_digest()), Ok(()))
            );
        }
    }
}
