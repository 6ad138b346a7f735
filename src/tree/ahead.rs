//! Looks at requests and changes before their turn and asks the processor to have ready what they will need: a tree is larger than its
//! caches, and handling one would mostly be waiting for memory.
//! Refuses to do more than ask.

use super::trie::TOGETHER;
use super::{State, View};
use crate::wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};

/// A smaller tree stays in the caches of a core.
const NODES_MIN: usize = 2000;

/// Collects paths that are about to be looked up. They are asked for in groups, the last one when this is dropped.
pub struct Prefetch<'v> {
    view: &'v View,
    keys: [u64; TOGETHER],
    len: usize,
}

impl View {
    /// None: it would gain nothing.
    pub fn prefetch(&self) -> Option<Prefetch<'_>> {
        (self.node_count() >= NODES_MIN).then(|| Prefetch { view: self, keys: [0; TOGETHER], len: 0 })
    }
}

impl Prefetch<'_> {
    /// Any bytes will do.
    #[inline]
    pub fn add(&mut self, path: &[u8]) {
        self.keys[self.len] = self.view.root.nodes.key(path);
        self.len += 1;
        if self.len == TOGETHER {
            self.ask();
        }
    }

    fn ask(&mut self) {
        // One alone has nothing to overlap with.
        if let keys @ [_, _, ..] = &self.keys[..std::mem::take(&mut self.len)] {
            self.view.root.nodes.prefetch(self.view.reader.mem(), keys);
        }
    }
}

impl Drop for Prefetch<'_> {
    fn drop(&mut self) {
        self.ask();
    }
}

/// Changes that come one after the other.
pub struct Ahead<I> {
    /// The paths of those that were not asked for yet.
    coming: I,
    turn: usize,
}

impl State {
    /// For the transactions of one batch.
    pub fn ahead<'t, I: Iterator<Item = &'t ArchivedTxn<'t>>>(txns: I) -> Ahead<impl Iterator<Item = Option<&'t str>>> {
        Ahead::new(txns.map(|txn| if let ArchivedOp::Change(change) = &txn.op { path_of(change) } else { None }))
    }
}

impl<'p, I: Iterator<Item = Option<&'p str>>> Ahead<I> {
    pub(super) fn new(paths: I) -> Ahead<I> {
        Ahead { coming: paths, turn: 0 }
    }

    /// Comes before each change.
    pub fn step(&mut self, state: &State) {
        if self.turn.is_multiple_of(TOGETHER) {
            let paths = self.coming.by_ref().take(TOGETHER).flatten();
            match state.prefetch() {
                Some(mut prefetch) => paths.for_each(|path| prefetch.add(path.as_bytes())),
                None => paths.for_each(drop),
            }
        }
        self.turn += 1;
    }
}

/// The node that a change is about.
pub(super) fn path_of<'t>(change: &'t ArchivedChange<'t>) -> Option<&'t str> {
    match change {
        ArchivedChange::Create { path, .. } | ArchivedChange::Delete { path, .. } | ArchivedChange::SetData { path, .. } => Some(path),
        _ => None,
    }
}
