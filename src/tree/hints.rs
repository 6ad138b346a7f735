//! Keeps what prefetching has found, so that a pipelined read hashes its path and probes the index
//! once.

use super::heap::{HeapHandle, VersionId};
use super::path_index::TOGETHER;
use super::{NodeRef, TreeView};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The likely nodes of the next lookups, in order. A wrong hint never affects a result.
#[derive(Default)]
pub struct NodeHints {
    keys: [u64; TOGETHER],
    added: usize,
    nodes: [HeapHandle; TOGETHER],
    /// The part of `nodes` that no lookup has used. One thread changes it, but a `Cell` would keep
    /// threads from sharing the tree.
    next: AtomicUsize,
    end: usize,
    /// The version of the tree that has these nodes.
    version: Option<VersionId>,
}

impl NodeHints {
    pub fn clear(&mut self) {
        self.added = 0;
        self.end = 0;
    }

    /// Adds one of at most [`TOGETHER`] paths, which need not be valid.
    #[inline]
    pub fn add(&mut self, view: &TreeView, path: &[u8]) {
        self.keys[self.added] = view.root.nodes.key(path);
        self.added += 1;
    }

    /// Prefetches the nodes of the added paths.
    pub fn prefetch(&mut self, view: &TreeView) {
        // A single lookup has no other cache misses to overlap with.
        if self.added < 2 {
            return;
        }

        let nodes = &view.root.nodes;
        let mem = view.reader.mem();
        self.nodes = nodes.prefetch(mem, &self.keys[..self.added]);
        nodes.prefetch_lineages(mem, &self.nodes);

        self.version = view.reader.version();
        self.next = AtomicUsize::new(0);
        self.end = self.version.map_or(0, |_| self.added);
    }

    /// Like [`TreeView::find`], but tries the next hint first.
    #[inline]
    pub fn find<'v>(&self, view: &'v TreeView, path: &str) -> Option<NodeRef<'v>> {
        let next = self.next.load(Relaxed);
        // The block of a node in another version may have been freed.
        if next < self.end && self.version == view.reader.version() {
            self.next.store(next + 1, Relaxed);
            let node = self.nodes[next];
            if !node.is_none() && view.root.nodes.is_at(view.reader.mem(), node, path) {
                return Some(view.node(node));
            }
        }
        view.find(path)
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::{ApplyOptions, ApplyOutput, TreeState};
    use super::*;
    use falconer_wire::zxid::Zxid;

    fn apply(state: &mut TreeState, changes: Vec<OwnedChange>) {
        let zxid = state.applied().max(Zxid::begin(1)).next();
        let batch = batch_of(zxid, &OwnedOp::Multi(changes));
        for txn in batch.txns() {
            state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default());
        }
    }

    fn tree_of(paths: [&str; 2]) -> TreeState {
        let mut state = TreeState::new(false);
        let create = |(path, parent_creates): (&str, u32)| OwnedChange::Create {
            path: path.into(),
            data: Some(path.into()),
            acl: 0,
            owner: 0,
            parent_creates,
        };
        apply(&mut state, paths.into_iter().zip(1..).map(create).collect());
        state
    }

    fn hints_for(view: &TreeView, paths: &[&str]) -> NodeHints {
        let mut hints = NodeHints::default();
        for path in paths {
            hints.add(view, path.as_bytes());
        }
        hints.prefetch(view);
        hints
    }

    #[test]
    fn lookups_in_another_order_find_their_own_nodes() {
        let view = tree_of(["/a", "/b"]).publish();
        let hints = hints_for(&view, &["/a", "/missing", "/b", "/a"]);

        let data = |path| hints.find(&view, path).and_then(|node| node.data());
        let found = ["/b", "/a", "/missing", "/a", "/b"].map(data);

        let [a, b] = [Some(&b"/a"[..]), Some(&b"/b"[..])];
        assert_eq!(found, [b, a, None, a, b]);
    }

    #[test]
    fn hints_from_an_earlier_version_are_ignored() {
        let mut state = tree_of(["/a", "/b"]);
        let before = state.publish();
        let hints = hints_for(&before, &["/a", "/b"]);

        apply(&mut state, vec![OwnedChange::Delete { path: "/a".into() }]);
        let after = state.publish();

        assert!(hints.find(&after, "/a").is_none());
    }
}
