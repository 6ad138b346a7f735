//! Adds, updates and removes a node together with everything that accounts for it: the digest, the
//! reap index, the totals, its session and the index of quotas. Applying and undoing share this.
//!
//! The callers check the change, and maintain the parent's children and the usage of quotas.

use super::block::{NONE, NodeHeader};
use super::change::AclEntries;
use super::children::ChildStat;
use super::digest::{PendingStats, StatItem};
use super::heap::HeapHandle;
use super::nodes::{NodeLocation, ROOT};
use super::owner::{NodeOwner, is_session};
use super::path::{self, HashedPath};
use super::plan::ChangePath;
use super::reap::ReapKey;
use super::session::{OwnedEphemeral, SessionRecord};
use super::totals::SubtreeTotals;
use super::undo::{ChangeRecord, RemovedNumber};
use super::{AclId, TreeState, digest};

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
    /// Adds a node that does not exist, and has no number yet. The caller has added a reference to
    /// its ACL, and its session exists.
    #[inline(always)]
    pub(super) fn add_node(
        &mut self,
        target: &ChangePath<'_>,
        fields: &NodeHeader,
        data: Option<&[u8]>,
    ) -> NodeLocation {
        let (heap, root) = self.parts();
        let location = root
            .nodes
            .create(heap, target.key, fields, target.name(), data);
        self.count_node(location, target.node, fields, data.map_or(0, <[u8]>::len));
        self.digest_data(location, target.node, data);
        location
    }

    /// Accounts for a node that has just been indexed, apart from the digest of its data.
    #[inline(always)]
    pub(super) fn count_node(
        &mut self,
        location: NodeLocation,
        hashed: HashedPath<'_>,
        fields: &NodeHeader,
        data_bytes: usize,
    ) {
        let path = hashed.path;
        let levels = path::levels(path);
        let totals = SubtreeTotals::of_node_at(path, levels, data_bytes);
        self.view.root.data_bytes += path.len() as u64 + totals.data_bytes;
        self.add_to_totals(fields.parent, totals, levels);

        let children = match fields.number {
            NONE => ChildStat::none(fields.czxid),
            number => self.record(number).children.stat(),
        };
        // A node with an owner has just got its number.
        let number = match fields.owner {
            0 => fields.number,
            _ => self.node(location.handle).node().number(),
        };
        self.add_stat(&NodeHeader { number, ..*fields }, children, hashed.hash);

        if is_session(fields.owner) {
            let (heap, root) = self.parts();
            root.ephemeral_count += 1;
            root.sessions.own(heap, fields.owner, number, totals.weight);
        }
        self.view.quotas.node_created(path);
    }

    /// Replaces the header and the data of a node. Returns the growth of the data in bytes, and what
    /// its children add to its Stat.
    #[inline(always)]
    pub(super) fn update_node(
        &mut self,
        location: &mut NodeLocation,
        path: HashedPath<'_>,
        fields: &NodeHeader,
        data: Option<&[u8]>,
    ) -> (i64, ChildStat) {
        let children = self.before_stat_change(location.handle, path);
        self.undigest_data(*location, path);
        let growth = self.replace_data(location, path.path, fields, data);
        self.digest_data(*location, path, data);
        self.add_stat(fields, children, path.hash);
        (growth, children)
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
        let fields = node.node().fields();
        let number = fields.number;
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
        self.remove_stat(&fields, children, path.hash);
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

    /// Removes the node's stat from the digest and the reap index. Call before changing its header,
    /// and pass the result to [`TreeState::add_stat`] afterwards.
    #[inline(always)]
    pub(super) fn before_stat_change(
        &mut self,
        node: HeapHandle,
        path: HashedPath<'_>,
    ) -> ChildStat {
        let fields = self.node(node).node().fields();
        let mut children = ChildStat::none(fields.czxid);
        if fields.number != NONE {
            self.close_parent(fields.number);
            children = self.record(fields.number).children.stat();
        }
        self.remove_stat(&fields, children, path.hash);
        children
    }

    #[inline(always)]
    pub(super) fn remove_stat(&mut self, node: &NodeHeader, children: ChildStat, path_hash: u64) {
        self.queue_stat(node, children, path_hash, |pending| &mut pending.removed);
        if let Some(due) = due(node, children) {
            self.reap.remove(node.number, due);
        }
    }

    #[inline(always)]
    pub(super) fn add_stat(&mut self, node: &NodeHeader, children: ChildStat, path_hash: u64) {
        self.queue_stat(node, children, path_hash, |pending| &mut pending.added);
        if let Some(due) = due(node, children) {
            self.reap.insert(node.number, due);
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
        self.count_growth(path, fields, growth);
        growth
    }

    /// Adds the growth of a node's data to all sums of data sizes.
    #[inline]
    pub(super) fn count_growth(&mut self, path: &str, fields: &NodeHeader, growth: i64) {
        let root = &mut self.view.root;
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
    }

    /// Adds the node's stat to one `list` of pending items, unless the digest is disabled.
    #[inline(always)]
    fn queue_stat(
        &mut self,
        node: &NodeHeader,
        children: ChildStat,
        path_hash: u64,
        list: impl FnOnce(&mut PendingStats) -> &mut Vec<StatItem>,
    ) {
        if self.pending_stats.is_full() {
            self.digest_pending_stats();
        }
        if self.view.digest().is_some() {
            let acl = self.view.acls.hash(AclId(node.acl));
            list(&mut self.pending_stats).push(StatItem::new(path_hash, node, children, acl));
        }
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
            self.add_data_item(location, path, data.map_or(0, <[u8]>::len), item);
        }
    }

    #[inline]
    pub(super) fn add_data_item(
        &mut self,
        location: NodeLocation,
        path: HashedPath<'_>,
        data_bytes: usize,
        item: u128,
    ) {
        if data_bytes >= digest::LONG_DATA_BYTES {
            self.long_data.insert((location.key, path.hash), item);
        }
        self.digest_with(|all| all.wrapping_add(item));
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
            if is_long {
                self.undo.keep_long_item(location.handle, item);
            }
            self.digest_with(|all| all.wrapping_sub(item));
        }
    }

    /// Returns the id of an ACL, and adds a reference to it.
    #[inline]
    pub(super) fn intern(&mut self, acl: AclEntries<'_>) -> AclId {
        let lists = &mut self.view.acls;
        match acl {
            AclEntries::Open => self.acls.add_ref(AclId::OPEN),
            AclEntries::Archived(list) => {
                let entries = list
                    .iter()
                    .map(|acl| (acl.perms.to_native() as i32, &*acl.scheme, &*acl.id));
                self.acls.intern(lists, entries)
            }
            AclEntries::Owned(list) => self.acls.intern(lists, list.iter().map(super::acl::entry)),
        }
    }

    /// Adds or replaces a session.
    pub(super) fn put_session(&mut self, id: i64, session: &SessionRecord) {
        let before = self
            .session(id)
            .map_or(0, |before| digest::session_item(id, &before));
        let after = digest::session_item(id, session);
        self.digest_with(|all| all.wrapping_sub(before).wrapping_add(after));
        let (heap, root) = self.parts();
        root.sessions.put(heap, id, session);
    }

    /// Removes a session whose nodes have been removed.
    pub(super) fn remove_session(&mut self, id: i64, mut session: SessionRecord) {
        self.digest_with(|all| all.wrapping_sub(digest::session_item(id, &session)));
        let (heap, root) = self.parts();
        root.sessions.remove(heap, id);
        session.nodes.clear(heap);
    }
}

/// Returns the node's entry in the reap index. A node with children has none.
#[inline]
fn due(node: &NodeHeader, children: ChildStat) -> Option<ReapKey> {
    if children.count > 0 || node.owner == 0 {
        return None;
    }
    let owner = NodeOwner::of(node.owner);
    ReapKey::of(owner, children.creates, node.ctime_ms, node.mtime_ms)
}
