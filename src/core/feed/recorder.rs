//! Records the node changes of a batch while its transactions are applied.
//!
//! Previous values, and the data that accompanies a setACL, are copied from the tree, so small
//! transactions can make a large record. Once a batch has used up its budget for previous values,
//! they are left out. The data of a setACL was charged when the write was admitted
//! (`cost::of_write`), and a batch holds each version of a large node once, however often its ACL
//! is set.
//!
//! Deleting a subtree or closing a session builds the full path of every node, which can be far
//! more than the request or the tree holds. Such a *long path* exists only once at any time: the
//! recorder saves its node under a digest, and then moves the path into the record.

use super::batch::{AclIndex, ChangeBatch, NodeState, SHARED_DATA_BYTES_MIN};
use falconer_tree::owner::NodeOwner;
use falconer_tree::replacement::PARTS;
use falconer_tree::{
    AclId, ApplyOptions, ApplyOutput, ChangeKind, ChangedPath, NodeRef, OpResult, PathPlan,
    TreeState, TreeView, TxnPlanner, path,
};
use falconer_wire::batch::Batch;
use falconer_wire::feed::FeedChangeKind;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::record::{Acl, Stat};
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn, Origin};
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Previous values beyond this size per transaction are not recorded, so that deleting a subtree
/// does not copy it. One always is.
const PREVIOUS_BYTES_MAX: usize = 4 << 20;
/// A previous value may be this many times as large as the budget for all of them, which is a small
/// part of the memory.
const LAST_COPY_FACTOR: usize = 4;
/// Searching this many changes for a path is cheaper than indexing it.
const SCANNED_CHANGES_MAX: usize = 8;
/// Shorter paths take no more memory than the rest of their change.
const LONG_PATH_BYTES_MIN: usize = 256;

/// Returns what stands for a long path among the saved nodes. Unlike a path, it has no slash.
fn long_path_digest(path: &str) -> Option<String> {
    (path.len() >= LONG_PATH_BYTES_MIN).then(|| blake3::hash(path.as_bytes()).to_string())
}

/// Returns whether the transaction is a feed mark or a delivery mark. Both show that the ensemble
/// has a reader of past changes.
#[inline]
pub(crate) fn is_mark(txn: &ArchivedTxn<'_>) -> bool {
    txn.origin.sequence == Origin::NO_REQUEST
        && matches!(txn.op, ArchivedOp::Multi(_) | ArchivedOp::MultiError { .. })
}

/// A node as it was before the current transaction.
struct SavedNode {
    /// The path, or its digest if the path is long and the transaction does not contain it.
    path: Range<usize>,
    /// `None` beyond [`PREVIOUS_BYTES_MAX`] or for a setACL, and `Some(None)` for null data.
    data: Option<Option<Range<usize>>>,
    stat: Stat,
    /// Only for a node whose ACL the transaction sets.
    acl: Option<AclIndex>,
}

/// The nodes that the current transaction changes or deletes.
#[derive(Default)]
struct SavedNodes {
    nodes: Vec<SavedNode>,
    paths: String,
    data: Vec<u8>,
}

impl SavedNodes {
    fn save(&mut self, path: &str, node: NodeRef<'_>, acl: Option<AclIndex>) {
        let path_start = self.paths.len();
        let data_start = self.data.len();
        self.paths.push_str(path);
        let data = (data_start < PREVIOUS_BYTES_MAX && acl.is_none()).then(|| {
            self.data.extend_from_slice(node.data()?);
            Some(data_start..self.data.len())
        });
        self.nodes.push(SavedNode {
            path: path_start..self.paths.len(),
            data,
            stat: node.stat(),
            acl,
        });
    }

    /// Saves a node that the transaction deletes without naming it.
    fn save_unnamed(&mut self, path: &str, node: NodeRef<'_>) {
        let digest = long_path_digest(path);
        self.save(digest.as_deref().unwrap_or(path), node, None);
    }

    fn save_subtree(&mut self, top: NodeRef<'_>) {
        let mut pending = vec![top];
        while let Some(node) = pending.pop() {
            self.save_unnamed(&node.path(), node);
            pending.extend(node.child_nodes());
        }
    }

    /// Call before [`SavedNodes::find`]. The sort is stable, and the first copy of a node is the
    /// most likely to have its data.
    fn sort(&mut self) {
        self.nodes.sort_by(|one, other| {
            self.paths[one.path.clone()].cmp(&self.paths[other.path.clone()])
        });
    }

    fn find(&self, path: &str) -> Option<&SavedNode> {
        self.find_exactly(path)
            .or_else(|| self.find_exactly(&long_path_digest(path)?))
    }

    fn find_exactly(&self, path: &str) -> Option<&SavedNode> {
        let path_of = |node: &SavedNode| &self.paths[node.path.clone()];
        self.nodes
            .get(self.nodes.partition_point(|node| path_of(node) < path))
            .filter(|node| path_of(node) == path)
    }

    fn state(&self, node: &SavedNode) -> Option<NodeState<'_>> {
        Some((node.data.clone()?.map(|range| &self.data[range]), node.stat))
    }
}

/// Builds a [`ChangeBatch`].
pub(crate) struct ChangeRecorder {
    batch: ChangeBatch,
    /// The last transaction before the batch.
    after: Zxid,
    /// The batch's ACLs by address. The batch holds them, so no address is reused.
    acl_indexes: BTreeMap<usize, AclIndex>,
    saved: SavedNodes,
    copied_bytes: usize,
    copy_bytes_max: usize,
    /// The path and mzxid of the large nodes whose data a setACL has copied.
    copied_versions: BTreeSet<(Box<str>, i64)>,
    /// For each long path that the last transaction has moved into the batch, in order: the index
    /// of its change in the [`ApplyOutput`], and its number in the batch.
    moved_paths: Vec<(usize, u32)>,
}

impl ChangeRecorder {
    /// `tree`: the state before the batch. `txns` and `batch_bytes` are estimates of its size.
    pub(crate) fn new(
        tree: &TreeView,
        txns: usize,
        batch_bytes: usize,
        copy_bytes_max: usize,
    ) -> ChangeRecorder {
        ChangeRecorder {
            batch: ChangeBatch::with_capacity(txns, batch_bytes),
            after: tree.applied(),
            acl_indexes: BTreeMap::new(),
            saved: SavedNodes::default(),
            copied_bytes: 0,
            copy_bytes_max,
            copied_versions: BTreeSet::new(),
            moved_paths: Vec::new(),
        }
    }

    /// Applies a batch that no shard needs, and returns its changes.
    pub(super) fn apply_batch(
        tree: &mut TreeState,
        batch: &Batch,
        copy_bytes_max: usize,
    ) -> ChangeBatch {
        let mut recorder = ChangeRecorder::new(
            tree,
            batch.txns().len(),
            batch.bytes().len(),
            copy_bytes_max,
        );
        let mut applied = ApplyOutput::default();
        let mut ahead = TxnPlanner::new(batch.txns().map(|txn| txn.changes()));
        for txn in batch.txns() {
            let plans = ahead.step(tree);
            recorder.apply(tree, txn, plans, &mut applied);
        }
        tree.settle();
        recorder.finish(batch)
    }

    /// Applies the next transaction of the batch and records its changes. Fills `applied` with both
    /// results and paths, except for those of [`ChangeRecorder::take_moved_paths`]. The caller must
    /// publish or settle the tree after the last one.
    pub(crate) fn apply<'t>(
        &mut self,
        tree: &mut TreeState,
        txn: &'t ArchivedTxn<'t>,
        plans: &mut [PathPlan],
        applied: &mut ApplyOutput,
    ) {
        const OPTIONS: ApplyOptions = ApplyOptions {
            results: true,
            paths: true,
        };
        // The most common writes change one node, whose previous value can go directly into the
        // record.
        let (write, kind) = match &txn.op {
            ArchivedOp::Change(write @ ArchivedChange::Create { .. }) => {
                (write, FeedChangeKind::Created)
            }
            ArchivedOp::Change(write @ ArchivedChange::SetData { path, .. }) => {
                // A very large write comes without a plan.
                let node = match plans {
                    [plan] => tree.find_planned(path, plan),
                    _ => tree.find(path),
                };
                self.push_previous(node.map(|node| (node.data(), node.stat())));
                (write, FeedChangeKind::DataChanged)
            }
            _ => {
                self.before_txn(tree, txn);
                tree.apply_unsettled(txn, plans, applied, OPTIONS);
                self.after_txn(tree, txn, applied);
                return self.move_long_paths(applied);
            }
        };
        tree.apply_unsettled(txn, plans, applied, OPTIONS);
        debug_assert!(
            applied.changes.len() <= 1,
            "a create or setData changes one node"
        );
        let Some(change) = applied
            .changes
            .first()
            .filter(|_| is_reported(write.path()))
        else {
            return self.batch.discard_previous();
        };
        let acls = (
            self.index_of(tree, change.acl),
            self.index_of(tree, change.parent_acl),
        );
        self.batch.push(
            txn,
            kind,
            write.path(),
            written_by(txn, write, &applied.results[0]),
            acls,
        );
    }

    /// Like [`ChangeRecorder::apply`], for a transaction that has taken the tree from `before` to
    /// `after` with this output.
    pub(crate) fn record_applied(
        &mut self,
        before: &TreeView,
        after: &TreeView,
        txn: &ArchivedTxn<'_>,
        applied: &mut ApplyOutput,
    ) {
        self.before_txn(before, txn);
        self.after_txn(after, txn, applied);
        self.move_long_paths(applied);
    }

    fn move_long_paths(&mut self, applied: &mut ApplyOutput) {
        for &(index, number) in &self.moved_paths {
            if let ChangedPath::Unnamed(path) = &mut applied.changes[index].path {
                self.batch.complete_deletion(number, &std::mem::take(path));
            }
        }
    }

    /// Returns the changes of the last transaction whose paths only the record has: the index of
    /// each in the [`ApplyOutput`], and its number in the [`ChangeBatch`].
    pub(crate) fn take_moved_paths(&mut self) -> Vec<(usize, u32)> {
        std::mem::take(&mut self.moved_paths)
    }

    /// Charges a copy to the budget. The last one may exceed it, by up to [`LAST_COPY_FACTOR`]
    /// times the budget.
    #[inline]
    fn may_copy(&mut self, data: &[u8]) -> bool {
        let fits = self.copied_bytes < self.copy_bytes_max
            && data.len() / LAST_COPY_FACTOR <= self.copy_bytes_max;
        self.copied_bytes += if fits { data.len() } else { 0 };
        fits || data.is_empty()
    }

    #[inline]
    fn push_previous(&mut self, previous: Option<NodeState<'_>>) {
        if let Some(node @ (data, _)) = previous
            && self.may_copy(data.unwrap_or_default())
        {
            self.batch.push_previous(node);
        }
    }

    fn before_txn(&mut self, tree: &TreeView, txn: &ArchivedTxn<'_>) {
        self.moved_paths.clear();
        self.saved.nodes.clear();
        self.saved.paths.clear();
        self.saved.data.clear();
        for change in txn.changes() {
            match change {
                ArchivedChange::SetData { path, .. } | ArchivedChange::Delete { path, .. } => {
                    self.save(tree, path, false)
                }
                ArchivedChange::SetAcl { path, .. } => self.save(tree, path, true),
                ArchivedChange::DeleteTree { path, .. } => {
                    if let Some(top) = tree.find(path) {
                        self.saved.save_subtree(top);
                    }
                }
                _ => {}
            }
        }
        match txn.op {
            ArchivedOp::CloseSession => tree.for_each_ephemeral(txn.session.to_native(), |path| {
                if let Some(node) = tree.find(path) {
                    self.saved.save_unnamed(path, node);
                }
            }),
            ArchivedOp::Members { .. } => self.save(tree, path::CONFIG, false),
            _ => {}
        }
        if self.saved.nodes.len() > 1 {
            self.saved.sort();
        }
    }

    fn save(&mut self, tree: &TreeView, path: &str, with_acl: bool) {
        let Some(node) = tree.find(path) else { return };
        let acl = with_acl.then(|| self.index_of(tree, node.acl_id()));
        self.saved.save(path, node, acl);
    }

    fn after_txn(&mut self, tree: &TreeView, txn: &ArchivedTxn<'_>, applied: &ApplyOutput) {
        let saved = std::mem::take(&mut self.saved);
        let current = |path: &str| tree.find(path).map(|node| (node.data(), node.stat()));
        // A multi may change a node again, so the tree does not show the result of each change.
        let mut written = txn
            .changes()
            .iter()
            .zip(&applied.results)
            .filter_map(|(change, result)| written_by(txn, change, result));
        let mut rewritten = BTreeMap::<&str, NodeState<'_>>::new();
        // A saved Stat does not count the children that the same multi has created.
        let mut restricted_parents = BTreeSet::new();
        for (index, change) in applied.changes.iter().enumerate() {
            let changed = change.path.in_txn(txn);
            let (kind, node) = match change.kind {
                ChangeKind::Created => (FeedChangeKind::Created, written.next()),
                // A reconfiguration sets data without being a setData.
                ChangeKind::DataChanged => (
                    FeedChangeKind::DataChanged,
                    written.next().or_else(|| current(changed)),
                ),
                ChangeKind::Deleted => (FeedChangeKind::Deleted, None),
            };
            if !is_reported(changed) {
                continue;
            }
            let mut previous = None;
            let mut stat = None;
            if change.kind != ChangeKind::Created {
                let in_txn = rewritten.get(changed).copied();
                let before = saved.find(changed);
                previous = in_txn.or_else(|| saved.state(before?));
                stat = in_txn
                    .map(|(_, stat)| stat)
                    .or(before.map(|node| node.stat));
            }
            let acls = (
                self.index_of(tree, change.acl),
                self.index_of(tree, change.parent_acl),
            );
            self.push_previous(previous);
            let is_long_and_unnamed = matches!(change.path, ChangedPath::Unnamed(_))
                && changed.len() >= LONG_PATH_BYTES_MIN;
            if change.kind == ChangeKind::Deleted && is_long_and_unnamed {
                let number = self.batch.push_detached_deletion(txn, changed, acls);
                self.moved_paths.push((index, number));
            } else {
                self.batch.push(txn, kind, changed, node, acls);
            }
            if change.kind == ChangeKind::Created && !acls.1.is_open() {
                restricted_parents.extend(path::parent(changed));
            }
            let has_had_child = |stat: &Stat| {
                stat.cversion != 0 || stat.num_children > 0 || restricted_parents.contains(changed)
            };
            let is_protected =
                |stat: &Stat| !acls.0.is_open() && (stat.aversion != 0 || has_had_child(stat));
            if let Some(stat) =
                stat.filter(|stat| change.kind == ChangeKind::Deleted && is_protected(stat))
            {
                self.batch
                    .protected
                    .push((self.batch.changes.len() as u32 - 1, stat.czxid.into()));
            }
            let later = &applied.changes[index + 1..];
            if let Some(node) = node.filter(|_| {
                later.len() > SCANNED_CHANGES_MAX
                    || later.iter().any(|later| later.path.in_txn(txn) == changed)
            }) {
                rewritten.insert(changed, node);
            }
        }
        for before in &saved.nodes {
            if let Some(previous_acl) = before.acl
                && let path = &saved.paths[before.path.clone()]
                && let Some(node) = tree.find(path).filter(|_| is_reported(path))
            {
                let acls = (self.index_of(tree, node.acl_id()), previous_acl);
                let data = node.data().filter(|data| {
                    data.len() < SHARED_DATA_BYTES_MIN
                        || self
                            .copied_versions
                            .insert((path.into(), node.stat().mzxid))
                });
                self.batch.push(
                    txn,
                    FeedChangeKind::AclChanged,
                    path,
                    Some((data, node.stat())),
                    acls,
                );
            }
        }
        self.saved = saved;
        match &txn.op {
            ArchivedOp::Replace => {
                self.batch.is_restore = applied.results.first() == Some(&OpResult::Checked)
            }
            ArchivedOp::Multi(changes) if changes.is_empty() && is_mark(txn) => {
                self.batch
                    .marks
                    .push((txn.session.to_native(), txn.zxid.to_native()));
            }
            _ => self.batch.has_feed_mark |= is_mark(txn),
        }
    }

    /// Call before each transaction, with the size of the batch up to its end.
    #[inline]
    pub(crate) fn expect(&mut self, batch_bytes: usize) {
        // A buffer that grew in steps would leave several copies of a large value behind, which no
        // reservation covers.
        if batch_bytes > BATCH_BYTES_POOLED {
            self.batch.reserve(batch_bytes);
        }
    }

    pub(crate) fn finish(mut self, batch: &Batch) -> ChangeBatch {
        self.batch.trim(batch.bytes().len());
        self.batch.of_batch(batch, self.after)
    }

    #[inline]
    fn index_of(&mut self, tree: &TreeView, id: AclId) -> AclIndex {
        tree.closed_acl(id)
            .map_or(AclIndex::OPEN, |acl| self.intern(acl))
    }

    #[inline(never)]
    fn intern(&mut self, acl: Arc<[Acl]>) -> AclIndex {
        *self
            .acl_indexes
            .entry(acl.as_ptr() as usize)
            .or_insert_with(|| self.batch.add_acl(acl))
    }
}

/// A backup that is staged for a restore holds the data of every node, whatever its ACL.
#[inline]
fn is_reported(path: &str) -> bool {
    !path::is_within(path, PARTS)
}

/// Returns the node immediately after a successful create or setData.
#[inline]
fn written_by<'a>(
    txn: &ArchivedTxn<'_>,
    change: &'a ArchivedChange<'_>,
    result: &OpResult,
) -> Option<NodeState<'a>> {
    match (change, result) {
        (ArchivedChange::Create { data, owner, .. }, OpResult::Created { .. }) => {
            let data = data.as_ref().map(|data| &**data);
            let zxid = i64::from(txn.zxid.to_native());
            let time_ms = txn.time_ms.to_native();
            let ephemeral_owner = if let NodeOwner::Session(id) = NodeOwner::of(owner.to_native()) {
                id
            } else {
                0
            };
            let data_length = data.map_or(0, <[u8]>::len) as i32;
            let created = Stat {
                czxid: zxid,
                mzxid: zxid,
                pzxid: zxid,
                ctime: time_ms,
                mtime: time_ms,
                ..Stat::default()
            };
            Some((
                data,
                Stat {
                    ephemeral_owner,
                    data_length,
                    ..created
                },
            ))
        }
        (ArchivedChange::SetData { data, .. }, OpResult::DataSet { stat }) => {
            Some((data.as_ref().map(|data| &**data), *stat))
        }
        _ => None,
    }
}
