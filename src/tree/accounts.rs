//! Adds, updates and removes a node together with everything that accounts for it: the digest, the
//! reap index, the totals, its session and the index of quotas. Applying and undoing share this.
//!
//! The callers check the change, and maintain the parent's children and the usage of quotas.

use super::block::{NONE, NodeHeader};
use super::children::ChildStat;
use super::digest::{PendingStats, StatItem};
use super::heap::HeapHandle;
use super::nodes::{NodeLocation, ROOT};
use super::owner::{NodeOwner, is_session};
use super::path::{self, HashedPath};
use super::reap::ReapKey;
use super::session::OwnedEphemeral;
use super::totals::SubtreeTotals;
use super::undo::{ChangeRecord, RemovedNumber};
use super::{ChangePath, NodeRef, TreeState, digest};

/// What the caller of [`TreeState::remove_node`] must still take out, which is faster for many
/// nodes at once.
pub(super) struct RemovedNode {
    /// For its ancestors.
    pub(super) totals: SubtreeTotals,
    pub(super) levels: usize,
    /// For its session.
    pub(super) owned: Option<OwnedEphemeral>,
}

impl TreeState {
    /// Adds a node that does not exist. The caller has added a reference to its ACL, and its session
    /// exists. If it has a number, it gets that record back.
    #[inline(always)]
    pub(super) fn add_node(
        &mut self,
        target: &ChangePath<'_>,
        fields: &NodeHeader,
        data: Option<&[u8]>,
    ) -> NodeLocation {
        let path = target.node.path;
        let levels = path::levels(path);
        let totals = SubtreeTotals::of_node_at(path, levels, data.map_or(0, <[u8]>::len));
        let (heap, root) = self.parts();
        let location = root
            .nodes
            .create(heap, target.key, fields, target.name(), data);
        root.data_bytes += path.len() as u64 + totals.data_bytes;
        self.add_to_totals(fields.parent, totals, levels);

        let children = match fields.number {
            NONE => ChildStat::none(fields.czxid),
            number => self.record(number).children.stat(),
        };
        self.add_stat(location.handle, children, target.node.hash);
        self.digest_data(location, target.node, data);

        if is_session(fields.owner) {
            let number = self.node(location.handle).node().number();
            let (heap, root) = self.parts();
            root.ephemeral_count += 1;
            root.sessions.own(heap, fields.owner, number, totals.weight);
        }
        self.view.quotas.node_created(path);
        location
    }

    /// Replaces the header and the data of a node. Returns the growth of the data in bytes.
    #[inline(always)]
    pub(super) fn update_node(
        &mut self,
        location: &mut NodeLocation,
        path: HashedPath<'_>,
        fields: &NodeHeader,
        data: Option<&[u8]>,
    ) -> i64 {
        self.before_stat_change(location.handle, path);
        self.undigest_data(*location, path);
        let growth = self.replace_data(location, path.path, fields, data);
        self.digest_data(*location, path, data);
        self.after_stat_change(location.handle, path);
        growth
    }

    /// Removes a node whose descendants have been removed. `children` is from its record.
    #[inline(always)]
    pub(super) fn remove_node(
        &mut self,
        path: HashedPath<'_>,
        location: NodeLocation,
        children: ChildStat,
    ) -> RemovedNode {
        let node = self.node(location.handle);
        let acl = node.acl_id();
        let number = node.node().number();
        let levels = path::levels(path.path);
        let totals = SubtreeTotals::of_node_at(path.path, levels, node.data_bytes());
        let owned = is_session(node.owner()).then(|| OwnedEphemeral {
            session: node.owner(),
            number,
            weight: totals.weight,
        });
        let is_parent = number != NONE && owned.is_none();

        if is_parent {
            self.close_parent(number);
            self.forget_child_sets(number);
        }
        self.remove_stat(location.handle, children, path.hash);
        self.undigest_data(location, path);

        let (heap, root) = self.parts();
        root.nodes.remove(heap, location, number);
        root.data_bytes -= path.path.len() as u64 + totals.data_bytes;
        if owned.is_some() {
            root.ephemeral_count -= 1;
            self.free_number(RemovedNumber::Ephemeral(number));
        } else if is_parent {
            self.free_number(RemovedNumber::Parent(number));
        }

        self.acls.drop_ref(acl);
        self.view.quotas.node_deleted(path.path);
        RemovedNode {
            totals,
            levels,
            owned,
        }
    }

    /// Completes the work that changes have deferred. Call before using the digest or the reap
    /// index.
    #[inline]
    pub fn settle(&mut self) {
        self.close_parents();
        self.digest_pending_stats();
    }

    fn digest_pending_stats(&mut self) {
        let sum = self.pending_stats.take_sum();
        self.digest_with(|all| all.wrapping_add(sum));
    }

    /// Removes the node's stat from the digest and the reap index. Call before changing the stat.
    #[inline]
    pub(super) fn before_stat_change(&mut self, node: HeapHandle, path: HashedPath<'_>) {
        self.close_parent(self.node(node).node().number());
        self.remove_stat(node, self.node(node).child_stat(), path.hash);
    }

    /// Reverses [`TreeState::before_stat_change`] after the stat has changed.
    #[inline]
    pub(super) fn after_stat_change(&mut self, node: HeapHandle, path: HashedPath<'_>) {
        self.add_stat(node, self.node(node).child_stat(), path.hash);
    }

    #[inline(always)]
    pub(super) fn remove_stat(&mut self, node: HeapHandle, children: ChildStat, path_hash: u64) {
        if let Some((number, due)) =
            self.queue_stat(node, children, path_hash, |pending| &mut pending.removed)
        {
            self.reap.remove(number, due);
        }
    }

    #[inline(always)]
    pub(super) fn add_stat(&mut self, node: HeapHandle, children: ChildStat, path_hash: u64) {
        if let Some((number, due)) =
            self.queue_stat(node, children, path_hash, |pending| &mut pending.added)
        {
            self.reap.insert(number, due);
        }
    }

    /// Replaces the header and the data of the node at `path`, and updates all sums of data sizes.
    /// Returns the growth in bytes.
    #[inline]
    pub(super) fn replace_data(
        &mut self,
        location: &mut NodeLocation,
        path: &str,
        fields: &NodeHeader,
        data: Option<&[u8]>,
    ) -> i64 {
        self.undo.push(ChangeRecord::Updated {
            node: location.handle,
        });
        let growth =
            data.map_or(0, <[u8]>::len) as i64 - self.node(location.handle).data_bytes() as i64;
        let (heap, root) = self.parts();
        root.nodes.rewrite(heap, location, fields, Some(data));
        root.data_bytes = root.data_bytes.wrapping_add_signed(growth);
        if growth != 0 && fields.number != ROOT {
            self.add_to_totals(
                fields.parent,
                SubtreeTotals {
                    data_bytes: growth as u64,
                    ..SubtreeTotals::default()
                },
                path::levels(path),
            );
        }
        growth
    }

    /// Adds the node's stat to one `list` of pending items, unless the digest is disabled. Returns
    /// the node's entry in the reap index.
    #[inline(always)]
    fn queue_stat(
        &mut self,
        node: HeapHandle,
        children: ChildStat,
        path_hash: u64,
        list: impl FnOnce(&mut PendingStats) -> &mut Vec<StatItem>,
    ) -> Option<(u32, ReapKey)> {
        if self.pending_stats.is_full() {
            self.digest_pending_stats();
        }
        let node = self.view.node(node);
        if self.view.digest().is_some() {
            list(&mut self.pending_stats).push(node.unhashed_stat(path_hash, children));
        }
        due(&node, children)
    }

    #[inline]
    pub(super) fn digest_with(&mut self, change: impl FnOnce(u128) -> u128) {
        self.view.root.digest = self.view.root.digest.map(change);
    }

    /// Adds the node's new data to the digest. It takes the caller's `data`, because reading the
    /// fresh copy would stall.
    #[inline]
    pub(super) fn digest_data(
        &mut self,
        location: NodeLocation,
        path: HashedPath<'_>,
        data: Option<&[u8]>,
    ) {
        if self.digest().is_some() {
            let item = digest::data_item(path, data);
            if data.is_some_and(|data| data.len() >= digest::LONG_DATA_BYTES) {
                self.long_data.insert((location.key, path.hash), item);
            }
            self.digest_with(|all| all.wrapping_add(item));
        }
    }

    /// Removes the node's data from the digest. Call before replacing or deleting the data.
    #[inline]
    pub(super) fn undigest_data(&mut self, location: NodeLocation, path: HashedPath<'_>) {
        if self.digest().is_some() {
            let node = self.view.node(location.handle);
            let is_long = node.data_bytes() >= digest::LONG_DATA_BYTES;
            let known = if is_long {
                self.long_data.remove(&(location.key, path.hash))
            } else {
                None
            };
            let item = known.unwrap_or_else(|| node.data_item(path));
            self.digest_with(|all| all.wrapping_sub(item));
        }
    }
}

/// Returns the node's entry in the reap index. A node with children has none.
#[inline]
fn due(node: &NodeRef<'_>, children: ChildStat) -> Option<(u32, ReapKey)> {
    if children.count > 0 || node.owner() == 0 {
        return None;
    }
    let due = ReapKey::of(
        NodeOwner::of(node.owner()),
        children.creates,
        node.ctime_ms(),
        node.mtime_ms(),
    )?;
    Some((node.node().number(), due))
}
