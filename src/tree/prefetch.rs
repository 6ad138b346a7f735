//! Prefetches the nodes that upcoming requests and changes will access.
//!
//! A large tree does not fit in the CPU caches, so an isolated lookup spends most of its time
//! waiting for memory. Prefetching is only a hint and never affects results.

use super::heap::HeapHandle;
use super::path_index::{NODE_LINES, TOGETHER};
use super::{ChangePath, TreeState, TreeView, path};
use falconer_wire::request::scan::NodeWrite;
use falconer_wire::txn::ArchivedChange;
use smallvec::SmallVec;
use std::ops::Range;

/// Trees with fewer nodes fit in a core's caches and are not prefetched.
const NODES_MIN: usize = 2000;

/// The changes that are prefetched as a group. Even a prefetch waits for a TLB miss, and only
/// prefetches that follow each other closely wait together.
const GROUP_CHANGES: usize = 2 * TOGETHER;

/// Collects paths that are about to be looked up and prefetches them in groups. Dropping it
/// prefetches the last group.
pub struct PathPrefetcher<'v> {
    view: &'v TreeView,
    keys: [u64; TOGETHER],
    len: usize,
    /// The number of parents among the keys, and the key of the last.
    parents: usize,
    last_parent: u64,
}

impl TreeView {
    /// Returns a prefetcher, or `None` if the tree is too small to benefit.
    pub fn prefetch(&self) -> Option<PathPrefetcher<'_>> {
        (self.node_count() >= NODES_MIN).then(|| PathPrefetcher {
            view: self,
            keys: [0; TOGETHER],
            len: 0,
            parents: 0,
            last_parent: 0,
        })
    }

    /// Returns the `items` unchanged, and prefetches the nodes at their paths one group at a time.
    #[inline]
    pub fn prefetching<T>(
        &self,
        items: impl Iterator<Item = T>,
        path: impl Fn(&T) -> &str,
    ) -> impl Iterator<Item = T> {
        let mut items = items.fuse();
        let mut group = [const { None }; TOGETHER];
        let mut next = TOGETHER;
        std::iter::from_fn(move || {
            if next == TOGETHER {
                let Some(mut prefetch) = self.prefetch() else {
                    return items.next();
                };
                for (slot, item) in group.iter_mut().zip(&mut items) {
                    prefetch.add(path(slot.insert(item)).as_bytes());
                }
                next = 0;
            }
            next += 1;
            group[next - 1].take()
        })
    }

    /// Call before each operation of a multi is validated. Continues where
    /// `PathPrefetcher::add_write` has stopped.
    #[inline]
    pub fn prefetch_in_request<'r>(
        &self,
        writes: &mut impl Iterator<Item = NodeWrite<'r>>,
        index: usize,
    ) {
        if index > 0
            && index.is_multiple_of(TOGETHER)
            && let Some(mut prefetch) = self.prefetch()
        {
            prefetch.add_group(writes.skip(if index == TOGETHER { TOGETHER } else { 0 }));
        }
    }
}

impl PathPrefetcher<'_> {
    /// Adds a path, which need not be valid.
    #[inline]
    pub(crate) fn add(&mut self, path: &[u8]) {
        self.add_key(self.view.root.nodes.key(path));
    }

    /// Adds the nodes that validating a request reads. Only the start of a long multi would stay in
    /// the cache. Returns the number of operations that it covers.
    #[inline]
    pub fn add_write(&mut self, op: i32, body: &[u8]) -> usize {
        self.add_group(NodeWrite::all(op, body))
    }

    #[inline]
    fn add_group<'r>(&mut self, writes: impl Iterator<Item = NodeWrite<'r>>) -> usize {
        let mut count = 0;
        for write in writes.take(TOGETHER) {
            count += 1;
            if !write.is_sequential {
                self.add(write.path);
            }
            if write.changes_parent() {
                let key = self
                    .view
                    .root
                    .nodes
                    .key(&write.path[..path::last_slash(write.path).unwrap_or(0)]);
                if std::mem::replace(&mut self.last_parent, key) != key {
                    self.parents += 1;
                    self.add_key(key);
                }
            }
        }
        count
    }

    #[inline]
    fn add_key(&mut self, key: u64) {
        self.keys[self.len] = key;
        self.len += 1;
        if self.len == TOGETHER {
            self.flush();
        }
    }

    fn flush(&mut self) {
        // A single lookup has no other cache misses to overlap with.
        if let keys @ [_, _, ..] = &self.keys[..std::mem::take(&mut self.len)] {
            let nodes = &self.view.root.nodes;
            let mem = self.view.reader.mem();
            let found = nodes.prefetch(mem, keys);
            if std::mem::take(&mut self.parents) > 1 {
                nodes.prefetch_records_of(mem, &found);
            }
            nodes.prefetch_lineages(mem, &found);
        }
    }
}

impl Drop for PathPrefetcher<'_> {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Prepares the paths of a sequence of transactions in groups, and prefetches what applying them
/// reads.
pub struct TxnPrefetcher<'t, I: Iterator> {
    /// The changes of each transaction that has not been prefetched yet.
    upcoming: std::iter::Peekable<I>,
    paths: Vec<ChangePath<'t>>,
    /// The number of paths of each transaction in the group.
    counts: [u8; GROUP_CHANGES],
    /// The transactions of the group that are not applied yet.
    unapplied: Range<usize>,
    /// The position of the next path.
    next: usize,
}

impl<'t, I: Iterator<Item = &'t [ArchivedChange<'t>]>> TxnPrefetcher<'t, I> {
    pub fn new(txns: I) -> Self {
        TxnPrefetcher {
            upcoming: txns.peekable(),
            paths: Vec::new(),
            counts: [0; GROUP_CHANGES],
            unapplied: 0..0,
            next: 0,
        }
    }

    /// Call before applying each transaction. Returns the paths of its changes, or none for a long
    /// multi.
    #[inline]
    pub fn step(&mut self, state: &TreeState) -> &mut [ChangePath<'t>] {
        if self.unapplied.is_empty() {
            self.prepare_group(state);
        }
        let txn = self.unapplied.next();
        let count = txn.map_or(0, |txn| usize::from(self.counts[txn]));
        self.next += count;
        &mut self.paths[self.next - count..self.next]
    }

    fn prepare_group(&mut self, state: &TreeState) {
        self.paths.clear();
        let mut txns = 0;
        while let Some(changes) = self.upcoming.next_if(|changes| {
            self.paths.len() + changes.len() <= GROUP_CHANGES && txns < GROUP_CHANGES
        }) {
            let paths = changes.iter().map(|change| ChangePath::of(state, change));
            self.paths.extend(paths);
            self.counts[txns] = changes.len() as u8;
            txns += 1;
        }
        if txns == 0 {
            self.upcoming.next();
        }
        self.unapplied = 0..txns;
        self.next = 0;
        state.prefetch_changes(&self.paths);
    }
}

impl TreeState {
    /// Call before each change of a multi. A [`TxnPrefetcher`] covers only short ones.
    #[inline]
    pub(super) fn prefetch_in_multi(&self, paths: &[ChangePath<'_>], index: usize) {
        if paths.len() > GROUP_CHANGES && index.is_multiple_of(GROUP_CHANGES) {
            self.prefetch_changes(&paths[index..paths.len().min(index + GROUP_CHANGES)]);
        }
    }

    /// Prefetches the nodes of a group of changes. For creates and deletes, also prefetches the
    /// parents and their child lists. Each stage finds the addresses for the next.
    fn prefetch_changes(&self, paths: &[ChangePath<'_>]) {
        if paths.len() < 2 || self.node_count() < NODES_MIN {
            return;
        }
        let nodes = &self.root.nodes;
        let mem = self.heap.mem();

        let mut with_parent = SmallVec::<&ChangePath<'_>, GROUP_CHANGES>::new();
        with_parent.extend(paths.iter().filter(|path| path.has_parent()));
        with_parent.dedup_by_key(|path| path.parent.hash);
        for path in &with_parent {
            self.parent_numbers.prefetch(path.parent);
        }

        let mut new_keys = SmallVec::<u64, GROUP_CHANGES>::new();
        let mut existing = SmallVec::<&ChangePath<'_>, GROUP_CHANGES>::new();
        for path in paths {
            if path.is_create {
                new_keys.push(path.key);
            } else {
                existing.push(path);
            }
        }
        nodes.prefetch_absent(mem, &new_keys);

        // Only the block of a node leads to its parent, unless the change deletes it.
        let mut updated = SmallVec::<HeapHandle, GROUP_CHANGES>::new();
        for group in existing.chunks(TOGETHER) {
            let keys: SmallVec<u64, TOGETHER> = group.iter().map(|path| path.key).collect();
            for (path, node) in group.iter().zip(nodes.prefetch(mem, &keys)) {
                if !path.has_parent() {
                    updated.push(node);
                }
            }
        }

        let mut parents = SmallVec::<(u32, &str), GROUP_CHANGES>::new();
        parents.extend(with_parent.iter().filter_map(|path| {
            let number = self.parent_numbers.guess(path.parent)?;
            Some((number, path.name()))
        }));
        nodes.prefetch_records(mem, parents.iter().map(|(number, _)| *number));

        for (number, name) in parents {
            let record = self.record(number);
            mem.prefetch(record.node, NODE_LINES);
            record.children.prefetch_for(mem, name);
        }
        for group in updated.chunks(TOGETHER) {
            nodes.prefetch_lineages(mem, group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::*;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn prefetching_returns_every_item_in_order() {
        let create = |path, parent_creates| OwnedChange::Create {
            path,
            data: None,
            acl: 0,
            owner: 0,
            parent_creates,
        };
        let changes = (1..=NODES_MIN as u32 / 2)
            .flat_map(|n| [create(format!("/{n}"), n), create(format!("/{n}/a"), 1)]);
        let mut state = TreeState::new(false);
        let batch = batch_of(Zxid::new(1, 1), &OwnedOp::Multi(changes.collect()));
        for txn in batch.txns() {
            state.apply(txn, &mut Default::default(), Default::default());
        }
        assert!(state.prefetch().is_some());
        for count in [0, 1, TOGETHER, TOGETHER + 1, 3 * TOGETHER - 1] {
            let paths = (0..count).map(|n| format!("/{n}/a"));
            assert!(state.prefetching(paths.clone(), String::as_str).eq(paths));
        }
    }
}
