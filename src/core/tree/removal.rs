//! Deletion of a node, a subtree or a session's ephemeral nodes.
//!
//! All other writes wait for a deletion, so shared work is batched: siblings are unlinked from their parent together, and sessions and
//! quotas are updated once for many nodes. The order of deletion depends only on the paths, never on memory layout, so every server fires
//! events in the same order.

use super::apply::{ChangeKind, Changed, Fit, Step};
use super::nodes::{Spot, Sums};
use super::owner::Owner;
use super::path::{self, Hashed};
use super::quota::{self, Uncounted};
use super::session::Owned;
use super::trie::TOGETHER;
use smallvec::SmallVec;
use std::borrow::Cow;

/// A node that is queued for deletion.
struct Doomed {
    path: String,
    /// The parent's number.
    parent: u32,
    progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Named,
    Prefetched,
    ChildrenDoomed,
}

/// A deletion in progress. It always records deleted nodes in the output's changes, and clears them at the end if they are not wanted.
pub(super) struct Removal<'a, 's, 'o, 't> {
    step: &'a mut Step<'s, 'o, 't>,
    /// Stack of nodes to delete.
    doomed: Vec<Doomed>,
    uncounted: Uncounted,
    /// Deleted ephemeral nodes that their sessions still list.
    owned: SmallVec<[Owned; 1]>,
    ends_session: bool,
}

impl<'a, 's, 'o, 't> Removal<'a, 's, 'o, 't> {
    pub(super) fn new(step: &'a mut Step<'s, 'o, 't>) -> Self {
        Removal { step, doomed: Vec::new(), uncounted: Uncounted::default(), owned: SmallVec::new(), ends_session: false }
    }

    /// Removes a node without children.
    pub(super) fn node(mut self, path: &'t str) -> Fit<()> {
        let (spot, parent) = self.find(path)?;
        if self.step.state.node(spot.handle).num_children() > 0 {
            return Err("node has children");
        }
        let gone = self.take_out(Cow::Borrowed(path), spot);
        self.leave(parent, 1, gone);
        self.finish();
        Ok(())
    }

    /// Removes a subtree, children before parents. Avoids recursion because only the path length limits the depth.
    pub(super) fn subtree(mut self, top: &str) -> Fit<()> {
        let (spot, parent) = self.find(top)?;
        self.step.out.changes.reserve(1 + self.step.state.node(spot.handle).descendants() as usize);
        self.doomed.push(Doomed { path: top.into(), parent, progress: Progress::Prefetched });
        let mut gone = Sums::default();
        while let Some((doomed, spot)) = self.next() {
            let node = self.step.state.node(spot.handle);
            if doomed.progress == Progress::ChildrenDoomed || node.num_children() == 0 {
                gone = gone.plus(self.take_out(Cow::Owned(doomed.path), spot));
                continue;
            }
            let (from, parent) = (self.doomed.len(), node.node().number());
            let child = |name| Doomed { path: [&doomed.path, "/", name].concat(), parent, progress: Progress::Named };
            self.doomed.reserve(1 + node.num_children() as usize);
            self.doomed.extend(node.children().map(child));
            self.doomed.push(Doomed { progress: Progress::ChildrenDoomed, ..doomed });
            self.doomed[from..].reverse();
        }
        self.leave(parent, 1, gone);
        self.finish();
        Ok(())
    }

    /// Removes the `count` ephemeral nodes of a closing session, without updating the session's own list.
    pub(super) fn ephemerals(mut self, session: i64, count: usize) {
        self.ends_session = true;
        self.step.out.changes.reserve(count);
        self.doomed.reserve(count);
        self.step.state.for_each_owned(session, |path, parent| {
            self.doomed.push(Doomed { path: path.into(), parent, progress: Progress::Named });
        });
        // The paths mostly arrive in long sorted runs, which the stable sort exploits.
        self.doomed.sort_by(|one, other| other.path.cmp(&one.path));
        let (mut siblings, mut gone) = (0, Sums::default());
        while let Some((Doomed { path, parent, .. }, spot)) = self.next() {
            (siblings, gone) = (siblings + 1, gone.plus(self.take_out(Cow::Owned(path), spot)));
            if self.doomed.last().is_none_or(|next| next.parent != parent) {
                self.leave(parent, std::mem::take(&mut siblings), std::mem::take(&mut gone));
            }
        }
        self.finish();
    }

    /// Returns the location and parent number of a node that a transaction deletes.
    fn find(&self, path: &str) -> Fit<(Spot, u32)> {
        if path::is_special(path) {
            return Err("system node cannot be deleted");
        }
        let spot = self.step.find(path)?;
        Ok((spot, self.step.state.node(spot.handle).node().parent()))
    }

    fn next(&mut self) -> Option<(Doomed, Spot)> {
        if self.doomed.last()?.progress == Progress::Named {
            self.prefetch();
        }
        let (doomed, state) = (self.doomed.pop()?, &mut *self.step.state);
        if quota::is_stats(&doomed.path) {
            state.count_now(&mut self.uncounted);
        }
        let nodes = state.view.root.nodes;
        let spot = nodes.child(state.heap.mem(), doomed.parent, path::name(&doomed.path), nodes.key(&doomed.path));
        Some((doomed, spot))
    }

    fn prefetch(&mut self) {
        let (nodes, mem) = (self.step.state.view.root.nodes, self.step.state.heap.mem());
        let mut keys = SmallVec::<[u64; TOGETHER]>::new();
        for doomed in self.doomed.iter_mut().rev().take(TOGETHER).take_while(|doomed| doomed.progress == Progress::Named) {
            doomed.progress = Progress::Prefetched;
            keys.push(nodes.key(&doomed.path));
        }
        nodes.prefetch_families(mem, &keys);
    }

    /// Removes a node that has no children left, without unlinking it from its parent.
    fn take_out(&mut self, path: Cow<'t, str>, spot: Spot) -> Sums {
        let state = &mut *self.step.state;
        let (hashed, node) = (Hashed::of(&path), state.node(spot.handle));
        let (acl, parent_acl) = (node.acl_id(), state.numbered(node.node().parent()).acl_id());
        let (number, gone) = (node.node().number(), Sums::of_node(&path, node.data_bytes()));
        if let Owner::Session(session) = Owner::of(node.owner()) {
            state.view.root.ephemeral_count -= 1;
            if !self.ends_session {
                self.owned.push(Owned { session, number, weight: gone.weight });
            }
        }
        state.before(spot.handle, hashed);
        state.undigest_data(spot, hashed);
        let (heap, root) = state.parts();
        root.nodes.remove(heap, spot);
        root.data_bytes -= path.len() as u64 + gone.data_bytes;
        state.acls.drop_ref(acl);
        state.quotas.node_deleted(&path);
        state.count_later(&mut self.uncounted, &path, -1, -(gone.data_bytes as i64));
        self.step.out.changes.push(Changed { kind: ChangeKind::Deleted, path, acl, parent_acl });
        gone
    }

    /// Unlinks the last `siblings` deleted nodes from `parent`. `gone` totals them and their descendants.
    fn leave(&mut self, parent: u32, siblings: usize, gone: Sums) {
        let Step { state, out, zxid, .. } = self.step;
        let siblings = &out.changes[out.changes.len() - siblings..];
        let above = Hashed::of(path::parent(&siblings[0].path).expect("the root is never deleted"));
        let handle = state.view.root.nodes.numbered(state.heap.mem(), parent);
        state.before(handle, above);
        let (heap, root) = state.parts();
        root.nodes.leave(heap, parent, siblings.iter().map(|sibling| path::name(&sibling.path)), gone, *zxid);
        state.after(handle, above);
    }

    fn finish(mut self) {
        self.step.state.count_now(&mut self.uncounted);
        let (heap, root) = self.step.state.parts();
        root.sessions.disown(heap, &mut self.owned);
        if !self.step.want.paths {
            self.step.out.changes.clear();
        }
    }
}
