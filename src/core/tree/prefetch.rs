//! Prefetches the nodes that upcoming requests and changes will access.
//!
//! A large tree does not fit in the CPU caches, so an isolated lookup spends most of its time waiting for memory. Prefetching is only a
//! hint and never affects results.

use super::trie::TOGETHER;
use super::{TreeState, TreeView};
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};

/// Trees with fewer nodes fit in a core's caches and are not prefetched.
const NODES_MIN: usize = 2000;

/// Collects paths that are about to be looked up and prefetches them in groups. Dropping it prefetches the last group.
pub struct PathPrefetcher<'v> {
    view: &'v TreeView,
    keys: [u64; TOGETHER],
    len: usize,
}

impl TreeView {
    /// Returns a prefetcher, or `None` if the tree is too small to benefit.
    pub fn prefetch(&self) -> Option<PathPrefetcher<'_>> {
        (self.node_count() >= NODES_MIN).then(|| PathPrefetcher { view: self, keys: [0; TOGETHER], len: 0 })
    }
}

impl PathPrefetcher<'_> {
    /// Adds a path, which need not be valid.
    #[inline]
    pub fn add(&mut self, path: &[u8]) {
        self.keys[self.len] = self.view.root.nodes.key(path);
        self.len += 1;
        if self.len == TOGETHER {
            self.flush();
        }
    }

    fn flush(&mut self) {
        // A single lookup has no other cache misses to overlap with.
        if let keys @ [_, _, ..] = &self.keys[..std::mem::take(&mut self.len)] {
            self.view.root.nodes.prefetch(self.view.reader.mem(), keys);
        }
    }
}

impl Drop for PathPrefetcher<'_> {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Prefetches the nodes for a sequence of changes.
pub struct ChangePrefetcher<I> {
    /// Paths of the changes that have not been prefetched yet.
    upcoming: I,
    position: usize,
}

impl TreeState {
    /// Returns a prefetcher for the transactions of one batch.
    pub fn ahead<'t, I: Iterator<Item = &'t ArchivedTxn<'t>>>(txns: I) -> ChangePrefetcher<impl Iterator<Item = Option<&'t str>>> {
        ChangePrefetcher::new(txns.map(|txn| if let ArchivedOp::Change(change) = &txn.op { path_of(change) } else { None }))
    }
}

impl<'p, I: Iterator<Item = Option<&'p str>>> ChangePrefetcher<I> {
    pub(super) fn new(paths: I) -> ChangePrefetcher<I> {
        ChangePrefetcher { upcoming: paths, position: 0 }
    }

    /// Call before applying each change.
    pub fn step(&mut self, state: &TreeState) {
        if self.position.is_multiple_of(TOGETHER) {
            let paths = self.upcoming.by_ref().take(TOGETHER).flatten();
            match state.prefetch() {
                Some(mut prefetch) => paths.for_each(|path| prefetch.add(path.as_bytes())),
                None => paths.for_each(drop),
            }
        }
        self.position += 1;
    }
}

/// Returns the path to prefetch for a change, if any.
pub(super) fn path_of<'t>(change: &'t ArchivedChange<'t>) -> Option<&'t str> {
    match change {
        ArchivedChange::Create { path, .. } | ArchivedChange::Delete { path, .. } | ArchivedChange::SetData { path, .. } => Some(path),
        _ => None,
    }
}
