//! Applies independent transactions in parallel.
//!
//! A create or delete reads and changes only its node and that node's parent. Transactions that share neither therefore commute. Each
//! thread applies some of them, with the ordinary code, to a *fork*: a copy-on-write copy of the tree. The *trunk* then merges the forks.
//! The results and the digest are those of applying all transactions in zxid order; only the memory layout differs.

use super::heap::{HeapMerge, HeapTrunk};
use super::nodes::makes_parent_busy;
use super::shared::ForkLog;
use super::table::FreeNumbers;
use super::view::TreeRoot;
use super::{TreeState, path};
use crate::parallel::{Workers, WriteGroups};
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};
use std::num::NonZeroU64;

/// Free node numbers that a fork may keep beyond its need.
const SPARE_NUMBERS_MAX: u32 = 1024;

/// The forks of a tree. They are kept between batches for their free slots and caches.
pub(super) struct TreeForks {
    trunk: HeapTrunk,
    forks: Vec<TreeFork>,
}

/// Aligned so that threads do not share a cache line.
#[repr(align(128))]
struct TreeFork {
    state: TreeState,
    numbers: FreeNumbers,
}

impl TreeFork {
    fn log(&mut self) -> &mut ForkLog {
        self.state.fork_log.get_or_insert_default()
    }
}

/// Returns whether a fork can apply this kind of transaction. Others change sessions, whole subtrees, or ACLs that other changes read.
pub(crate) fn is_forkable(txn: &ArchivedTxn<'_>) -> bool {
    use ArchivedChange::{Check, Create, CreateSkipped, Delete, DeleteSkipped, SetData};
    match txn.op {
        ArchivedOp::Change(_) | ArchivedOp::Multi(_) => txn
            .changes()
            .iter()
            .all(|change| matches!(change, Create { .. } | Delete { .. } | SetData { .. } | Check | CreateSkipped { .. } | DeleteSkipped)),
        ArchivedOp::Error { .. } | ArchivedOp::MultiError { .. } | ArchivedOp::Identify { .. } => true,
        _ => false,
    }
}

impl TreeState {
    pub(crate) fn is_fork(&self) -> bool {
        self.fork_log.is_some()
    }

    /// Passes each of the parts from [`TreeState::split`] to `apply` with a fork, and merges the forks.
    pub(crate) fn apply_in_forks<'t, R: Send>(
        &mut self,
        parts: &[Vec<&'t ArchivedTxn<'t>>],
        workers: &dyn Workers,
        apply: impl Fn(&mut TreeState, &[&'t ArchivedTxn<'t>]) -> R + Sync,
    ) -> Vec<R> {
        let TreeForks { trunk, mut forks } = self.start_forks(parts);
        let results = trunk.lend(&mut self.heap, || {
            workers.map(forks.iter_mut().zip(parts), |(fork, txns)| {
                let result = apply(&mut fork.state, txns);
                fork.state.settle();
                result
            })
        });
        let (base, used) = (self.root, &mut forks[..results.len()]);
        used.iter_mut().for_each(|fork| self.merge(&base, fork));
        // These updates can change any record, so they follow all merges.
        used.iter_mut().for_each(|fork| fork.log().replay(self));
        self.forks = Some(TreeForks { trunk, forks });
        results
    }

    /// Divides the next transactions into independent parts, if that is worthwhile. Several must all be [forkable](is_forkable).
    pub(crate) fn split<'t>(&self, txns: &[&'t ArchivedTxn<'t>], workers: &dyn Workers) -> Option<Vec<Vec<&'t ArchivedTxn<'t>>>> {
        let changes: usize = txns.iter().map(|txn| txn.changes().len()).sum();
        let count = workers.count().min(txns.len()).min(changes / workers.task_changes_min());
        if count < 2 || self.has_quotas() {
            return None;
        }
        let keys = workers.map(txns.chunks(txns.len().div_ceil(count)), |txns| self.used_nodes(txns));
        let keys: Vec<_> = keys.into_iter().collect::<Option<_>>()?;
        let (mut groups, mut keys) = (WriteGroups::with_capacity(txns.len(), 2 * changes), keys.iter().flatten());
        for txn in txns {
            groups.add_write(txn.changes().len());
            keys.by_ref().take(txn.changes().len()).flatten().flatten().for_each(|key| groups.add_node(key.get()));
        }
        groups.split(txns, count)
    }

    /// Returns the keys of the nodes that each change uses, or `None` if one may change a quota or the membership.
    fn used_nodes(&self, txns: &[&ArchivedTxn<'_>]) -> Option<Vec<[Option<NonZeroU64>; 2]>> {
        let (mut keys, key) = (Vec::with_capacity(4 * txns.len()), |path| NonZeroU64::MIN | self.root.nodes.key(path));
        for change in txns.iter().flat_map(|txn| txn.changes()) {
            let (path, uses_parent) = match change {
                ArchivedChange::Create { path, .. } | ArchivedChange::Delete { path, .. } => (Some(&**path), true),
                ArchivedChange::SetData { path, version, .. } => (Some(&**path), makes_parent_busy(version.to_native() as u32)),
                _ => (None, false),
            };
            if path.is_some_and(|path| path::is_within(path, "/zookeeper")) {
                return None;
            }
            keys.push([path.map(key), path.filter(|_| uses_parent).and_then(path::parent).map(key)]);
        }
        Some(keys)
    }

    /// Returns at least one fork of the current state for each part.
    fn start_forks(&mut self, parts: &[Vec<&ArchivedTxn<'_>>]) -> TreeForks {
        let TreeForks { trunk, mut forks } =
            self.forks.take().unwrap_or_else(|| TreeForks { trunk: HeapTrunk::of(&self.heap), forks: Vec::new() });
        let new_fork = || TreeFork { state: TreeState::over(trunk.new_fork(), self.root), numbers: FreeNumbers::default() };
        forks.resize_with(forks.len().max(parts.len()), new_fork);
        self.settle();
        forks.iter_mut().zip(parts).for_each(|(fork, txns)| self.supply(fork, txns));
        if !self.root.nodes.is_published(&self.heap) {
            self.heap.publish();
        }
        for TreeFork { state, numbers } in &mut forks[..parts.len()] {
            state.heap.catch_up(&self.heap);
            state.view.root = TreeRoot { nodes: self.root.nodes.fork(*numbers), ..self.root };
            (state.view.acls, state.long_data) = (self.view.acls.clone(), self.long_data.clone());
        }
        TreeForks { trunk, forks }
    }

    /// Gives a fork the ACLs and the node numbers that its creates may need.
    fn supply(&mut self, fork: &mut TreeFork, txns: &[&ArchivedTxn<'_>]) {
        let (log, mut numbers) = (fork.log(), 0);
        for (txn, change) in txns.iter().flat_map(|txn| txn.changes().iter().map(move |change| (txn, change))) {
            if let ArchivedChange::Create { acl, owner, .. } = change {
                let zxid = txn.zxid.to_native();
                acl.iter().for_each(|list| log.supply_acl(zxid, self.intern_acl(list, zxid)));
                // One for the parent, and one for an owned node.
                numbers += 1 + u32::from(*owner != 0);
            }
        }
        self.view.root.nodes.restock(&mut self.heap, &mut fork.numbers, numbers, numbers + SPARE_NUMBERS_MAX);
    }

    fn merge(&mut self, base: &TreeRoot, TreeFork { state: fork, numbers }: &mut TreeFork) {
        let (own, mut merge) = (&mut self.view.root, HeapMerge::new(&mut self.heap));
        let TreeRoot { nodes, sessions: _, digest, applied, ephemeral_count, data_bytes, skipped } = fork.root;
        *numbers = own.nodes.merge(&mut merge, &base.nodes, &nodes);
        merge.finish(&mut fork.heap);
        own.digest = own.digest.zip(digest.zip(base.digest)).map(|(own, (fork, base))| own.wrapping_add(fork).wrapping_sub(base));
        own.applied = own.applied.max(applied);
        own.ephemeral_count = own.ephemeral_count + ephemeral_count - base.ephemeral_count;
        own.data_bytes = own.data_bytes + data_bytes - base.data_bytes;
        own.skipped += skipped - base.skipped;
        // The trunk would have to copy what a fork still holds.
        (fork.view.acls, fork.long_data) = Default::default();
    }

    /// Takes back the memory and the numbers that the forks hold.
    pub(super) fn drop_forks(&mut self) {
        for mut fork in self.forks.take().into_iter().flat_map(|forks| forks.forks) {
            self.heap.drop_fork(fork.state.heap);
            self.view.root.nodes.restock(&mut self.heap, &mut fork.numbers, 0, 0);
        }
    }
}
