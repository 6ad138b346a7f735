//! Deletion of a node, a subtree or a session's ephemeral nodes.
//!
//! All other writes wait for a deletion, so shared work is batched: siblings are unlinked from
//! their parent together, and sessions and quotas are updated once for many nodes. The order of
//! deletion depends only on the paths, never on memory layout, so every server fires events in the
//! same order.

use super::AclId;
use super::accounts::RemovedNode;
use super::apply::TxnApplier;
use super::change::{ChangeKind, ChangedPath, NodeChange};
use super::children::{ChildChange, ChildStat};
use super::nodes::{NodeLocation, ROOT};
use super::path::{self, HashedPath};
use super::path_index::TOGETHER;
use super::plan::ChangePath;
use super::preconditions::{ApplyResult, HAS_CHILDREN, check_deletable};
use super::quota::{self, PendingQuotaUsage};
use super::records::Record;
use super::session::OwnedEphemeral;
use super::totals::SubtreeTotals;
use super::undo::ChangeRecord;
use smallvec::SmallVec;

/// A node that is queued for deletion.
struct PendingDelete {
    path: String,
    /// The parent's number.
    parent: u32,
    progress: DeleteProgress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DeleteProgress {
    Named,
    Prefetched,
    ChildrenQueued,
}

/// A deletion in progress. It always records deleted nodes in the output's changes, and clears them
/// at the end if they are not wanted.
pub(super) struct Removal<'a, 's, 'o> {
    step: &'a mut TxnApplier<'s, 'o>,
    /// Stack of nodes to delete.
    pending: Vec<PendingDelete>,
    uncounted: PendingQuotaUsage,
    /// Deleted ephemeral nodes that their sessions still list.
    owned: SmallVec<OwnedEphemeral, 1>,
    ends_session: bool,
}

impl<'a, 's, 'o> Removal<'a, 's, 'o> {
    pub(super) fn new(step: &'a mut TxnApplier<'s, 'o>) -> Self {
        Removal {
            step,
            pending: Vec::new(),
            uncounted: PendingQuotaUsage::default(),
            owned: SmallVec::new(),
            ends_session: false,
        }
    }

    /// Removes a node without children.
    pub(super) fn node(&mut self, path: &ChangePath<'_>, shown: ChangedPath) -> ApplyResult<()> {
        let (location, parent) = self.find(path)?;
        let children = self.step.state.node(location.handle).child_stat();
        if children.count > 0 {
            return Err(HAS_CHILDREN);
        }

        let record = self.step.state.record(parent);
        let (removed, acls) = self.remove_found(path.node, location, children, &record);
        self.report(shown, acls);

        let state = &mut *self.step.state;
        state.open_parent(parent, &record, path.parent);
        state.change_child(
            (parent, record),
            path.name(),
            ChildChange::Delete,
            self.step.zxid,
        );
        state.add_to_totals(parent, removed.totals.negated(), removed.levels);
        self.finish();
        Ok(())
    }

    /// Removes a subtree, children before parents. Avoids recursion because only the path length
    /// limits the depth.
    pub(super) fn subtree(mut self, top: &ChangePath<'_>) -> ApplyResult<()> {
        let (location, parent) = self.find(top)?;
        self.step.state.write_totals();
        self.step
            .out
            .changes
            .reserve(1 + self.step.state.node(location.handle).descendants() as usize);
        self.pending.push(PendingDelete {
            path: top.node.path.into(),
            parent,
            progress: DeleteProgress::Prefetched,
        });
        let mut gone = SubtreeTotals::default();
        while let Some((target, location)) = self.next() {
            let node = self.step.state.node(location.handle);
            if target.progress == DeleteProgress::ChildrenQueued || node.num_children() == 0 {
                gone = gone.plus(self.remove_node(target.path, location));
                continue;
            }
            let from = self.pending.len();
            let parent = node.node().number();
            let child = |name| PendingDelete {
                path: [&target.path, "/", name].concat(),
                parent,
                progress: DeleteProgress::Named,
            };
            self.pending.reserve(1 + node.num_children() as usize);
            self.pending.extend(node.children().map(child));
            self.pending.push(PendingDelete {
                progress: DeleteProgress::ChildrenQueued,
                ..target
            });
            self.pending[from..].reverse();
        }
        self.unlink_siblings(parent, top.parent, 1, gone);
        self.finish();
        Ok(())
    }

    /// Removes the `count` ephemeral nodes of a closing session, without updating the session's own
    /// list.
    pub(super) fn ephemerals(mut self, session: i64, count: usize) {
        self.ends_session = true;
        self.step.out.changes.reserve(count);
        self.pending.reserve(count);
        self.step.state.for_each_owned(session, |path, parent| {
            self.pending.push(PendingDelete {
                path: path.into(),
                parent,
                progress: DeleteProgress::Named,
            });
        });
        // The paths mostly arrive in long sorted runs, which the stable sort exploits.
        self.pending.sort_by(|one, other| other.path.cmp(&one.path));
        let mut siblings = 0;
        let mut gone = SubtreeTotals::default();
        while let Some((PendingDelete { path, parent, .. }, location)) = self.next() {
            let above = path::parent(&path)
                .filter(|_| self.pending.last().is_none_or(|next| next.parent != parent))
                .map(str::to_owned);
            siblings += 1;
            gone = gone.plus(self.remove_node(path, location));
            if let Some(above) = above {
                self.unlink_siblings(
                    parent,
                    HashedPath::of(&above),
                    std::mem::take(&mut siblings),
                    std::mem::take(&mut gone),
                );
            }
        }
        self.finish();
    }

    /// Returns the location and parent number of a node that a transaction deletes.
    #[inline(always)]
    fn find(&mut self, path: &ChangePath<'_>) -> ApplyResult<(NodeLocation, u32)> {
        check_deletable(path.node.path)?;
        let location = self.step.find(path)?;
        Ok((
            location,
            self.step.state.node(location.handle).node().parent(),
        ))
    }

    fn next(&mut self) -> Option<(PendingDelete, NodeLocation)> {
        if self.pending.last()?.progress == DeleteProgress::Named {
            self.prefetch();
        }
        let target = self.pending.pop()?;
        let state = &mut *self.step.state;
        if quota::is_stats(&target.path) {
            state.count_now(&mut self.uncounted);
        }
        let nodes = state.view.root.nodes;
        let location = nodes.child(
            state.heap.mem(),
            target.parent,
            path::name(&target.path),
            nodes.key(&target.path),
        );
        Some((target, location))
    }

    fn prefetch(&mut self) {
        let nodes = self.step.state.view.root.nodes;
        let mem = self.step.state.heap.mem();
        let mut keys = SmallVec::<u64, TOGETHER>::new();
        for target in self
            .pending
            .iter_mut()
            .rev()
            .take(TOGETHER)
            .take_while(|target| target.progress == DeleteProgress::Named)
        {
            target.progress = DeleteProgress::Prefetched;
            keys.push(nodes.key(&target.path));
        }
        let found = nodes.prefetch(mem, &keys);
        nodes.prefetch_records_of(mem, &found);
        nodes.prefetch_lineages(mem, &found);
    }

    /// Removes a node that has no children left, without unlinking it from its parent.
    fn remove_node(&mut self, path: String, location: NodeLocation) -> SubtreeTotals {
        let node = self.step.state.node(location.handle);
        let children = node.child_stat();
        let parent = self.step.state.record(node.node().parent());
        let (removed, acls) = self.remove_found(HashedPath::of(&path), location, children, &parent);
        self.report(ChangedPath::Unnamed(path), acls);
        removed.totals
    }

    /// Also returns the ACLs of the node and of its parent.
    #[inline(always)]
    fn remove_found(
        &mut self,
        path: HashedPath<'_>,
        location: NodeLocation,
        children: ChildStat,
        parent: &Record,
    ) -> (RemovedNode, [AclId; 2]) {
        let state = &mut *self.step.state;
        let node = state.node(location.handle);
        let acl = node.acl_id();
        let parent_acl = state.node(parent.node).acl_id();
        state.undo.push(ChangeRecord::Removed {
            node: location.handle,
            parent: parent.children.stat().into(),
        });

        let removed = state.remove_node(path, location, children);
        if let Some(owned) = removed.owned.filter(|_| !self.ends_session) {
            self.owned.push(owned);
        }
        state.count_later(
            &mut self.uncounted,
            path.path,
            -1,
            -(removed.totals.data_bytes as i64),
        );
        (removed, [acl, parent_acl])
    }

    #[inline(always)]
    fn report(&mut self, path: ChangedPath, [acl, parent_acl]: [AclId; 2]) {
        self.step.out.changes.push(NodeChange {
            kind: ChangeKind::Deleted,
            path,
            acl,
            parent_acl,
        });
    }

    /// Unlinks the last `siblings` deleted nodes from `parent`. `gone` totals them and their
    /// descendants.
    fn unlink_siblings(
        &mut self,
        parent: u32,
        above: HashedPath<'_>,
        siblings: usize,
        gone: SubtreeTotals,
    ) {
        let TxnApplier {
            state, out, zxid, ..
        } = self.step;
        let siblings = &out.changes[out.changes.len() - siblings..];
        let name_at = if parent == ROOT {
            1
        } else {
            above.path.len() + 1
        };
        let names = siblings.iter().map(|sibling| &unnamed(sibling)[name_at..]);

        let record = state.record(parent);
        state.open_parent(parent, &record, above);
        state.remove_children((parent, record), names, *zxid);
        state.add_to_totals(parent, gone.negated(), path::levels(unnamed(&siblings[0])));
    }

    #[inline(always)]
    fn finish(&mut self) {
        self.step.state.count_now(&mut self.uncounted);
        if !self.owned.is_empty() {
            let (heap, root) = self.step.state.parts();
            root.sessions.disown(heap, &mut self.owned);
        }
        if !self.step.want.paths {
            self.step.out.changes.clear();
        }
    }
}

fn unnamed(deleted: &NodeChange) -> &str {
    match &deleted.path {
        ChangedPath::Unnamed(path) => path,
        ChangedPath::Named { .. } => unreachable!("only a single node is deleted by name"),
    }
}
