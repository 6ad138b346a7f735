//! Visits every node of a view, family by family: the root, then the children of each parent in
//! name order. Snapshots and scrubs use it.
//!
//! The walk finds each name of a child list through the path index, so it verifies both. It
//! validates the lengths and numbers in a node before using them, so that a corrupt node is
//! reported. A corrupt heap handle or B-tree block can still crash the process.
//!
//! Siblings share their parent's path, and are usually close in memory. A snapshot in this order
//! also loads without random accesses.

use super::block::{NONE, NodeBlock, is_path};
use super::heap::HeapHandle;
use super::nodes::ROOT;
use super::path_index::TOGETHER;
use super::{NodeRef, TreeView, path};
use falconer_wire::text;
use smallvec::SmallVec;
use std::ops::{ControlFlow, Range};

/// What a scrub has found. It names no path, because the status that reports it is public.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TreeDamage {
    #[error("a node is malformed")]
    Node,
    #[error("a node is missing from the path index")]
    Index,
    #[error("a child list does not match the nodes")]
    ChildList,
    #[error("an ACL does not match its hash")]
    Acl,
    #[error("the number of nodes or sessions is wrong")]
    Count,
    #[error("the data does not match the digest")]
    Digest,
}

/// Whether a walk goes on after a node.
pub(super) type WalkStep = Result<ControlFlow<()>, TreeDamage>;

/// The position of a walk. All its runs must use the same view.
#[derive(Default)]
pub(super) struct TreeWalk {
    has_visited_root: bool,
    /// The number of the current parent, and the name of its child that was visited last.
    parent: u32,
    after: Option<String>,
}

/// Listed children whose lookups overlap in time. They may have different parents.
#[derive(Default)]
struct ListedChildren {
    paths: String,
    children: SmallVec<ListedChild, TOGETHER>,
    keys: SmallVec<u64, TOGETHER>,
}

struct ListedChild {
    parent: u32,
    /// In [`ListedChildren::paths`].
    path: Range<usize>,
    name_bytes: usize,
}

impl TreeWalk {
    /// Passes the next nodes and their paths to `visit`. Returns `Break` if that has paused the
    /// walk, and `Continue` after the last node.
    pub(super) fn run(
        &mut self,
        view: &TreeView,
        mut visit: impl FnMut(&str, NodeRef<'_>) -> WalkStep,
    ) -> WalkStep {
        if !std::mem::replace(&mut self.has_visited_root, true)
            && visit(path::ROOT, root(view)?)?.is_break()
        {
            return Ok(ControlFlow::Break(()));
        }
        let nodes = &view.root.nodes;
        let mem = view.reader.mem();
        let mut listed = ListedChildren::default();
        let mut prefix = Vec::new();
        let after = self.after.take();
        for (parent, after) in (self.parent..nodes.numbers())
            .zip(std::iter::once(after.as_deref()).chain(std::iter::repeat(None)))
        {
            let mut names = nodes
                .children(mem, parent, after)
                .into_iter()
                .flatten()
                .peekable();
            if names.peek().is_none() {
                continue;
            }
            let prefix = prefix_of_children(view, parent, &mut prefix).ok_or(TreeDamage::Node)?;
            let mut previous = after.unwrap_or("");
            for name in names {
                previous = text::of(name)
                    .filter(|name| *name > previous)
                    .ok_or(TreeDamage::ChildList)?;
                listed.push(view, parent, prefix, previous);
                if listed.children.len() == TOGETHER
                    && self.visit_listed(view, &mut listed, &mut visit)?.is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        self.parent = nodes.numbers();
        self.visit_listed(view, &mut listed, &mut visit)
    }

    /// Empties `listed`. If `visit` pauses the walk, it later continues after that child.
    fn visit_listed(
        &mut self,
        view: &TreeView,
        listed: &mut ListedChildren,
        visit: &mut impl FnMut(&str, NodeRef<'_>) -> WalkStep,
    ) -> WalkStep {
        let nodes = &view.root.nodes;
        let mem = view.reader.mem();
        for ((child, key), likely) in listed
            .children
            .iter()
            .zip(&listed.keys)
            .zip(nodes.prefetch_old(mem, &listed.keys))
        {
            let path = &listed.paths[child.path.clone()];
            let name = &path[path.len() - child.name_bytes..];
            let is_it = |handle: HeapHandle| {
                let block = NodeBlock::at(mem, handle);
                block.is_well_formed()
                    && block.parent() == child.parent
                    && block.name_bytes() == name.as_bytes()
            };
            let found = Some(likely)
                .filter(|likely| !likely.is_none() && is_it(*likely))
                .or_else(|| nodes.find_by(mem, *key, is_it));
            let node = checked(view, found.ok_or(TreeDamage::Index)?, path)?;
            if visit(path, node)?.is_break() {
                self.parent = child.parent;
                self.after = Some(name.into());
                return Ok(ControlFlow::Break(()));
            }
        }
        listed.paths.clear();
        listed.children.clear();
        listed.keys.clear();
        Ok(ControlFlow::Continue(()))
    }
}

impl ListedChildren {
    fn push(&mut self, view: &TreeView, parent: u32, prefix: &str, name: &str) {
        let start = self.paths.len();
        self.paths.push_str(prefix);
        self.paths.push_str(name);
        self.children.push(ListedChild {
            parent,
            path: start..self.paths.len(),
            name_bytes: name.len(),
        });
        self.keys.push(view.root.nodes.key(&self.paths[start..]));
    }
}

fn root(view: &TreeView) -> Result<NodeRef<'_>, TreeDamage> {
    let nodes = &view.root.nodes;
    let mem = view.reader.mem();
    numbered(view, ROOT)
        .filter(|root| root.label().is_empty() && root.parent() == ROOT)
        .ok_or(TreeDamage::Node)?;
    let found = nodes.find_by(mem, nodes.key(path::ROOT), |handle| {
        handle == nodes.numbered(mem, ROOT)
    });
    found
        .map(|handle| view.node(handle))
        .ok_or(TreeDamage::Index)
}

/// Returns the well-formed node at `path`, unless its number or its stored path is wrong.
fn checked<'v>(
    view: &'v TreeView,
    handle: HeapHandle,
    path: &str,
) -> Result<NodeRef<'v>, TreeDamage> {
    let nodes = &view.root.nodes;
    let mem = view.reader.mem();
    let block = NodeBlock::at(mem, handle);
    let has_own_number = block.number() == NONE
        || (block.number() < nodes.numbers() && nodes.numbered(mem, block.number()) == handle);
    let has_own_path = !is_path(block.label()) || block.label() == path.as_bytes();
    if has_own_number && has_own_path {
        Ok(view.node(handle))
    } else {
        Err(TreeDamage::Node)
    }
}

/// Returns the node with this number, or `None` if the number does not lead to a well-formed node
/// that has it.
fn numbered(view: &TreeView, number: u32) -> Option<NodeBlock<'_>> {
    let nodes = &view.root.nodes;
    let mem = view.reader.mem();
    let handle = (number < nodes.numbers())
        .then(|| nodes.numbered(mem, number))
        .filter(|handle| !handle.is_none())?;
    Some(NodeBlock::at(mem, handle))
        .filter(|block| block.is_well_formed() && block.number() == number)
}

/// Builds the path of a numbered node and a final slash in `out`. Returns `None` if the node or one
/// of its ancestors is malformed.
fn prefix_of_children<'o>(
    view: &TreeView,
    mut number: u32,
    out: &'o mut Vec<u8>,
) -> Option<&'o str> {
    let mut names = SmallVec::<&[u8], 16>::new();
    out.clear();
    while number != ROOT {
        // More ancestors than numbers means a cycle.
        let block =
            numbered(view, number).filter(|_| names.len() <= view.root.nodes.numbers() as usize)?;
        // A stored path is verified when its node is visited.
        if is_path(block.label()) {
            out.extend_from_slice(block.label());
            break;
        }
        names.push(block.label());
        number = block.parent();
    }
    for name in names.iter().rev() {
        out.push(b'/');
        out.extend_from_slice(name);
    }
    out.push(b'/');
    text::of(out)
}
