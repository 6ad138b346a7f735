//! A resumable walk over subtrees in one version of the tree: parents first, siblings in name
//! order.

use falconer_tree::replacement::PARTS;
use falconer_tree::{NodeRef, TreeView, path};
use std::collections::VecDeque;
use std::sync::Arc;

/// A walk holds an old version of the tree, so it ends if its client falls this far behind
/// [`BYTES_PER_MS_MIN`].
const STALL_MS: u64 = 60_000;
const BYTES_PER_MS_MIN: u64 = 100;

pub(crate) struct SubtreeWalk {
    view: Arc<TreeView>,
    /// The time by which the slowest permitted client would have read as much.
    earned_ms: u64,
    top_bytes: usize,
    /// The tops of the subtrees that follow the current one, and that no earlier one has included.
    later_tops: VecDeque<String>,
    is_recursive: bool,
    /// The node to visit next, or `None` at the end of a subtree.
    next: Option<String>,
}

impl SubtreeWalk {
    /// `tops` must be sorted.
    pub(crate) fn new<'a>(
        view: Arc<TreeView>,
        tops: impl Iterator<Item = &'a str>,
        is_recursive: bool,
        now_ms: u64,
    ) -> SubtreeWalk {
        let later_tops = tops
            .filter(|top| view.find(top).is_some())
            .map(String::from)
            .collect();
        SubtreeWalk {
            view,
            earned_ms: now_ms,
            top_bytes: 0,
            later_tops,
            is_recursive,
            next: None,
        }
    }

    pub(crate) fn view(&self) -> &Arc<TreeView> {
        &self.view
    }

    pub(crate) fn on_sent(&mut self, bytes: usize, now_ms: u64) {
        self.earned_ms = now_ms.min(self.earned_ms + bytes as u64 / BYTES_PER_MS_MIN);
    }

    /// Whether the client reads too slowly, or old versions hold too much memory.
    pub(crate) fn must_end(&self, now_ms: u64) -> bool {
        self.view.is_recalled() || now_ms >= self.earned_ms + STALL_MS
    }

    /// Returns the path of the next node, and moves on. A node that `may_read` rejects is skipped
    /// with its descendants, which getChildren would not reveal either; the inner result is then
    /// `None`.
    pub(crate) fn step(
        &mut self,
        may_read: impl FnOnce(&str, NodeRef<'_>) -> bool,
    ) -> Option<Option<String>> {
        let path = self.next.take().or_else(|| {
            self.later_tops
                .pop_front()
                .inspect(|top| self.top_bytes = top.len())
        })?;
        self.later_tops.retain(|top| *top != path);
        let node = self
            .view
            .find(&path)
            .expect("the walk names only existing nodes");
        let is_visible = !path::is_within(&path, PARTS) && may_read(&path, node);
        let first_child = if is_visible && self.is_recursive {
            node.children().next()
        } else {
            None
        };
        self.next = first_child
            .map(|name| join(&path, name))
            .or_else(|| self.after_subtree(&path));
        Some(is_visible.then_some(path))
    }

    /// Returns the next sibling of the node, or of its nearest ancestor that has one.
    fn after_subtree(&self, mut at: &str) -> Option<String> {
        while at.len() > self.top_bytes {
            let parent = path::parent(at)?;
            if let Some(name) = self
                .view
                .find(parent)?
                .children_after(path::name(at))
                .next()
            {
                return Some(join(parent, name));
            }
            at = parent;
        }
        None
    }
}

fn join(parent: &str, name: &str) -> String {
    [parent.strip_suffix('/').unwrap_or(parent), "/", name].concat()
}
