//! Read-only access to the tree as of one zxid: nodes, sessions, ACLs and counts. A published
//! [`TreeView`] is immutable and can be read on any thread.

use super::acl::AclLists;
use super::block::{NONE, NodeBlock, NodeHeader};
use super::children::ChildStat;
use super::heap::{HeapHandle, HeapReader};
use super::nodes::NodeStore;
use super::owner::is_session;
use super::path::HashedPath;
use super::path_index::TOGETHER;
use super::records::Record;
use super::session::{SessionRecord, SessionStore};
use super::totals::{DeferredTotals, SubtreeTotals};
use super::{AclId, digest, path, quota};
use crate::networks::ParsedAcl;
use falconer_wire::record::{Acl, Stat};
use falconer_wire::text;
use falconer_wire::zxid::Zxid;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The version of `/zookeeper/config` when it holds the membership. No client write can set this
/// version.
pub(super) const MEMBERSHIP_VERSION: i32 = -1;

/// The roots and counters of one version. All its nodes and sessions are reachable from here.
#[derive(Clone, Copy)]
pub(super) struct TreeRoot {
    pub(super) nodes: NodeStore,
    pub(super) sessions: SessionStore,
    pub(super) child_sets: super::child_sets::ChildSets,
    /// `None` if the digest is disabled. Maintaining it costs a few hashes per change.
    pub(super) digest: Option<u128>,
    pub(super) applied: Zxid,
    pub(super) ephemeral_count: usize,
    /// Total size of all paths and data.
    pub(super) data_bytes: u64,
    pub(super) skipped: u64,
}

/// A read-only version of the tree as of [`TreeView::applied`].
// The alignment keeps the reference count of an `Arc`, which every shard writes, out of the cache
// lines that reads use.
#[repr(align(128))]
pub struct TreeView {
    pub(super) reader: HeapReader,
    pub(super) acls: AclLists,
    pub(super) quotas: quota::Quotas,
    pub(super) root: TreeRoot,
    pub(super) totals: DeferredTotals,
    pub(super) pinned: super::pinned::PinnedVersions,
    /// By server id: the disk that was admitted last, and the zxid of its first admission.
    /// Snapshots do not include this.
    pub(super) admissions: Arc<BTreeMap<u16, (u128, Zxid)>>,
    pub(super) largest_object_bytes: usize,
}

/// A reference to a znode in a [`TreeView`].
#[derive(Clone, Copy)]
pub struct NodeRef<'a> {
    view: &'a TreeView,
    node: NodeBlock<'a>,
}

impl TreeView {
    /// Returns an upper bound on the data of a node above 4 KiB, in a published view.
    pub fn largest_object_bytes(&self) -> usize {
        self.largest_object_bytes
    }

    /// The zxid of the last transaction applied, 0 before the first.
    pub fn applied(&self) -> Zxid {
        self.root.applied
    }

    /// Returns the node at `path`. Any string is accepted; an invalid path matches no node.
    pub fn find(&self, path: &str) -> Option<NodeRef<'_>> {
        self.root
            .nodes
            .find(self.reader.mem(), path)
            .map(|location| self.node(location.handle))
    }

    /// Returns the membership in ZooKeeper's format. `None` for a standalone server, or if the
    /// membership comes only from the configuration.
    pub fn members(&self) -> Option<&str> {
        let node = self
            .find(path::CONFIG)
            .filter(|node| node.version() == MEMBERSHIP_VERSION)?;
        std::str::from_utf8(node.data()?).ok()
    }

    #[inline]
    pub(super) fn node(&self, handle: HeapHandle) -> NodeRef<'_> {
        NodeRef {
            view: self,
            node: NodeBlock::at(self.reader.mem(), handle),
        }
    }

    /// The record with this number, which must have been assigned.
    #[inline(always)]
    pub(super) fn record(&self, number: u32) -> Record {
        self.root.nodes.record(self.reader.mem(), number)
    }

    /// The node with this number, which must be in use.
    #[inline(always)]
    pub(super) fn numbered(&self, number: u32) -> NodeRef<'_> {
        self.node(self.root.nodes.numbered(self.reader.mem(), number))
    }

    /// Returns the nodes of the small part of the tree at `at` in arbitrary order, and the start of
    /// the next part or `None` after the last. Start with 0.
    pub(super) fn part(&self, at: u64) -> (impl Iterator<Item = NodeRef<'_>>, Option<u64>) {
        let (nodes, next) = self.root.nodes.part(self.reader.mem(), at);
        (nodes.map(|node| NodeRef { view: self, node }), next)
    }

    pub fn session(&self, id: i64) -> Option<SessionRecord> {
        self.root.sessions.get(self.reader.mem(), id)
    }

    /// Returns all sessions in id order.
    pub fn sessions(&self) -> impl Iterator<Item = (i64, SessionRecord)> {
        self.sessions_after(None)
    }

    pub(super) fn sessions_after(
        &self,
        after: Option<i64>,
    ) -> impl Iterator<Item = (i64, SessionRecord)> {
        self.root.sessions.iter(self.reader.mem(), after)
    }

    /// The latest admission of each server since the snapshot that this state was loaded from:
    /// server id, disk id and zxid.
    pub fn admissions(&self) -> impl Iterator<Item = (u16, u128, Zxid)> {
        self.admissions
            .iter()
            .map(|(server, (disk, zxid))| (*server, *disk, *zxid))
    }

    pub fn session_count(&self) -> usize {
        self.root.sessions.len
    }

    /// Returns the sorted paths of the session's ephemeral nodes. Empty for an unknown session.
    pub fn ephemerals(&self, session: i64) -> Vec<String> {
        self.ephemerals_with_prefix(session, "")
    }

    /// Like [`TreeView::ephemerals`], for the paths that start with `prefix`.
    pub fn ephemerals_with_prefix(&self, session: i64, prefix: &str) -> Vec<String> {
        let mut paths = Vec::new();
        self.for_each_ephemeral(session, |path| {
            if path.starts_with(prefix) {
                paths.push(path.to_owned());
            }
        });
        // The paths mostly arrive in long sorted runs, which the stable sort exploits.
        paths.sort();
        paths
    }

    /// Visits the paths of the session's ephemeral nodes in arbitrary order.
    pub fn for_each_ephemeral(&self, session: i64, mut visit: impl FnMut(&str)) {
        self.for_each_owned(session, |path, _| visit(path));
    }

    /// Visits the path and parent number of each of the session's ephemeral nodes.
    pub(super) fn for_each_owned(&self, session: i64, mut visit: impl FnMut(&str, u32)) {
        let Some(session) = self.session(session) else {
            return;
        };
        let numbers: Vec<u32> = session
            .nodes
            .iter(self.reader.mem())
            .map(|(key, _)| number(key))
            .collect();
        let nodes = &self.root.nodes;
        let mem = self.reader.mem();
        let prefetch = |some: &&[u32]| {
            nodes.prefetch_records(mem, some.iter().copied());
            let found: SmallVec<HeapHandle, TOGETHER> = some
                .iter()
                .map(|number| nodes.numbered(mem, *number))
                .collect();
            for node in &found {
                mem.prefetch(*node, 2);
            }
            nodes.prefetch_lineages(mem, &found);
        };
        let mut path = String::new();
        let mut parent = NONE;
        let mut name_at = 0;
        for node in numbers
            .chunks(TOGETHER)
            .inspect(prefetch)
            .flatten()
            .map(|number| self.numbered(*number))
        {
            if std::mem::replace(&mut parent, node.node.parent()) == parent {
                path.truncate(name_at);
                path.push_str(node.name());
            } else {
                path.clear();
                node.push_path(&mut path);
                name_at = path.len() - node.name().len();
            }
            visit(&path, parent);
        }
    }

    /// Like [`TreeView::acl`], but returns an owned reference. Returns `None` for [`AclId::OPEN`].
    #[inline]
    pub fn closed_acl(&self, id: AclId) -> Option<Arc<[Acl]>> {
        (id != AclId::OPEN).then(|| self.acls.share(id))
    }

    /// Returns every ACL that a node may have except the open one, or `None` if there may be more
    /// than `most`.
    pub fn closed_acls(&self, most: u32) -> Option<impl Iterator<Item = &[Acl]>> {
        self.acls.closed(most)
    }

    /// Returns the ACL for an id taken from a node or from a change of the last transaction.
    pub fn acl(&self, id: AclId) -> &[Acl] {
        self.acls.get(id)
    }

    /// Like [`TreeView::acl`], in the form that is fastest to evaluate.
    pub fn parsed_acl(&self, id: AclId) -> ParsedAcl<'_> {
        self.acls.parsed(id)
    }

    /// Returns the number of znodes, including the four system nodes. ZooKeeper counts its root
    /// twice and reports one more.
    pub fn node_count(&self) -> usize {
        self.root.nodes.len()
    }

    /// Whether `cversion` is ClickHouse Keeper's, which also counts the sets of children's data.
    pub fn counts_child_sets(&self) -> bool {
        self.root.child_sets.is_counting
    }

    pub fn ephemeral_count(&self) -> usize {
        self.root.ephemeral_count
    }

    /// Returns the total size of all paths and data: ZooKeeper's approximate data size.
    pub fn data_bytes(&self) -> u64 {
        self.root.data_bytes
    }

    /// Returns the number of inconsistent changes skipped since this tree was created or loaded.
    pub fn skipped_changes(&self) -> u64 {
        self.root.skipped
    }

    /// Returns the incrementally maintained digest, or `None` if it is disabled.
    pub fn digest(&self) -> Option<u128> {
        self.root.digest
    }

    /// Computes the digest from scratch by walking the whole tree.
    pub fn compute_digest(&self) -> u128 {
        let mut sum = 0u128;
        let mut path = String::new();
        let mut next = Some(0);
        while let Some(at) = next {
            let (nodes, beyond) = self.part(at);
            for node in nodes {
                path.clear();
                node.push_path(&mut path);
                let path = HashedPath::of(&path);
                sum = sum
                    .wrapping_add(node.stat_item(path))
                    .wrapping_add(node.data_item(path));
            }
            next = beyond;
        }
        self.sessions().fold(sum, |sum, (id, session)| {
            sum.wrapping_add(digest::session_item(id, &session))
        })
    }
}

impl NodeHeader {
    /// Returns the node's Stat, with ZooKeeper's cversion.
    #[inline(always)]
    pub(super) fn stat(&self, children: ChildStat, data_bytes: u32) -> Stat {
        Stat {
            czxid: self.czxid.into(),
            mzxid: self.mzxid.into(),
            ctime: self.ctime_ms,
            mtime: self.mtime_ms,
            version: self.version,
            cversion: (children.creates as i32)
                .wrapping_mul(2)
                .wrapping_sub(children.count as i32),
            aversion: self.aversion,
            ephemeral_owner: if is_session(self.owner) {
                self.owner
            } else {
                0
            },
            data_length: data_bytes as i32,
            num_children: children.count as i32,
            pzxid: children.pzxid.into(),
        }
    }
}

/// Decodes a key of a session's node set into a node number.
pub(super) fn number(key: &[u8]) -> u32 {
    u32::from_be_bytes(key.try_into().expect("four bytes"))
}

impl<'a> NodeRef<'a> {
    #[inline]
    pub(super) fn node(&self) -> NodeBlock<'a> {
        self.node
    }

    /// Returns the node's number, if it has one.
    pub(super) fn number(&self) -> Option<u32> {
        Some(self.node.number()).filter(|number| *number != NONE)
    }

    #[inline]
    fn record(&self) -> Option<Record> {
        self.number().map(|number| self.view.record(number))
    }

    #[inline(always)]
    pub(super) fn child_stat(&self) -> ChildStat {
        match self.record() {
            Some(record) => record.children.stat(),
            None => ChildStat::none(self.czxid()),
        }
    }

    /// Returns the data, or `None` for null data, which clients distinguish from empty data.
    #[inline]
    pub fn data(&self) -> Option<&'a [u8]> {
        self.node.data()
    }

    /// Returns the stat as clients see it: cversion counts child creations and deletions, and in
    /// place of Keeper the sets of their data. Only an ephemeral node has an owner.
    pub fn stat(&self) -> Stat {
        let stat = self.stat_with_internals().0;
        Stat {
            cversion: stat.cversion.wrapping_add(self.child_sets() as i32),
            ..stat
        }
    }

    /// Returns what Keeper's `cversion` adds to ZooKeeper's.
    #[inline]
    pub fn child_sets(&self) -> u32 {
        if self.view.counts_child_sets() {
            self.number().map_or(0, |number| {
                self.view.root.child_sets.of(self.view.reader.mem(), number)
            })
        } else {
            0
        }
    }

    /// Returns the stat with ZooKeeper's cversion, [`NodeRef::creates`] and [`NodeRef::owner`].
    #[inline(always)]
    pub fn stat_with_internals(&self) -> (Stat, u32, i64) {
        let node = self.node.fields();
        let children = self.child_stat();
        let stat = node.stat(children, self.node.data_bytes());
        (stat, children.creates, node.owner)
    }

    /// Returns the data length, or 0 for null data.
    pub fn data_bytes(&self) -> usize {
        self.node.data_bytes() as usize
    }

    pub fn version(&self) -> i32 {
        self.node.fields().version
    }

    pub fn aversion(&self) -> i32 {
        self.node.fields().aversion
    }

    /// Returns the number of children ever created, which is the suffix of the next sequential
    /// child.
    pub fn creates(&self) -> u32 {
        self.child_stat().creates
    }

    pub fn num_children(&self) -> u32 {
        self.child_stat().count
    }

    fn totals_below(&self) -> SubtreeTotals {
        self.record()
            .map(|record| self.view.totals_below(self.node.number(), &record))
            .unwrap_or_default()
    }

    /// Returns the number of descendants.
    pub fn descendants(&self) -> u32 {
        self.totals_below().nodes
    }

    /// Returns the total [`super::path::weight`] of all descendants.
    pub fn weight_below(&self) -> usize {
        self.totals_below().weight as usize
    }

    /// Returns the total data size of all descendants.
    pub fn bytes_below(&self) -> u64 {
        self.totals_below().data_bytes
    }

    /// Returns the total data size of the node and its descendants.
    pub(crate) fn subtree_bytes(&self) -> u64 {
        self.data_bytes() as u64 + self.bytes_below()
    }

    /// Returns the raw owner field, which [`crate::owner::NodeOwner::of`] decodes.
    pub fn owner(&self) -> i64 {
        self.node.owner()
    }

    pub fn acl_id(&self) -> AclId {
        AclId(self.node.acl())
    }

    pub fn czxid(&self) -> Zxid {
        self.node.fields().czxid
    }

    pub fn mzxid(&self) -> Zxid {
        self.node.fields().mzxid
    }

    /// Returns the zxid of the last child creation or deletion, or else that of the node's
    /// creation.
    #[inline]
    pub fn pzxid(&self) -> Zxid {
        self.child_stat().pzxid
    }

    fn names(&self, after: Option<&str>) -> impl Iterator<Item = &'a str> + use<'a> {
        let names =
            self.view
                .root
                .nodes
                .children(self.view.reader.mem(), self.node.number(), after);
        names
            .into_iter()
            .flatten()
            .map(|name| text::of(name).expect("names are UTF-8"))
    }

    /// Returns the child names in byte order.
    pub fn children(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.names(None)
    }

    /// Appends the child names as jute strings. May stop early once `out` is longer than `len_max`.
    pub fn encode_children(&self, out: &mut Vec<u8>, len_max: usize) {
        if let Some(record) = self
            .record()
            .filter(|record| record.children.stat().count > 0)
        {
            record.children.encode(self.view.reader.mem(), out, len_max);
        }
    }

    /// Like [`NodeRef::children`], but starts at the first name greater than `name`.
    pub fn children_after(&self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.names(Some(name))
    }

    /// The children, ordered by their names.
    pub fn child_nodes(&self) -> impl Iterator<Item = NodeRef<'a>> + use<'a> {
        let view = self.view;
        let path = if self.num_children() > 0 {
            self.path()
        } else {
            String::new()
        };
        view.root
            .nodes
            .child_locations(view.reader.mem(), self.node.number(), path)
            .map(|(_, location)| view.node(location.handle))
    }

    /// The last component of the path, empty for the root.
    pub fn name(&self) -> &'a str {
        self.node.name()
    }

    /// The root is its own parent.
    #[inline]
    pub fn parent(&self) -> NodeRef<'a> {
        self.view.numbered(self.node.parent())
    }

    /// The full path.
    pub fn path(&self) -> String {
        let mut path = String::new();
        self.push_path(&mut path);
        path
    }

    fn push_path(&self, out: &mut String) {
        self.view
            .root
            .nodes
            .push_path(self.view.reader.mem(), self.node, out);
    }

    /// Returns the stat's contribution to the digest.
    #[inline]
    pub(super) fn stat_item(&self, path: HashedPath<'_>) -> u128 {
        let acl = self.view.acls.hash(self.acl_id());
        digest::StatItem::new(path.hash, &self.node.fields(), self.child_stat(), acl).hash()
    }

    /// Returns the data's contribution to the digest.
    #[inline]
    pub(super) fn data_item(&self, path: HashedPath<'_>) -> u128 {
        digest::data_item(path, self.data())
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::{ApplyOptions, ApplyOutput, TreeState, TreeView};
    use falconer_wire::zxid::Zxid;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    const SAME: u32 = 16;
    const VERSIONS: u32 = 1500;

    fn create(path: String, data: Vec<u8>, parent_creates: u32) -> OwnedChange {
        OwnedChange::Create {
            path,
            data: Some(data),
            acl: 0,
            owner: 0,
            parent_creates,
        }
    }

    /// Builds a version that writes its own number to a fixed set of nodes, and creates or deletes
    /// other nodes, some of them large.
    fn next(state: &mut TreeState, version: u32) {
        let mut creates = state.find("/d").map_or(0, |node| node.creates());
        let mut changes: Vec<OwnedChange> = (0..SAME)
            .map(|i| {
                let data = Some(version.to_le_bytes().to_vec());
                OwnedChange::SetData {
                    path: format!("/d/same-{i}"),
                    data,
                    version: version as i32,
                }
            })
            .collect();
        for i in 0..30 {
            let path = format!(
                "/d/more-{}",
                version.wrapping_mul(31).wrapping_add(i * 7) % 500
            );
            if state.find(&path).is_some() {
                changes.push(OwnedChange::Delete { path });
            } else {
                creates += 1;
                let len = if i == 0 {
                    9000
                } else {
                    (version + i) as usize % 300
                };
                changes.push(create(path, vec![version as u8; len], creates));
            }
        }
        apply(state, changes);
    }

    fn apply(state: &mut TreeState, changes: Vec<OwnedChange>) {
        let batch = batch_of(
            state.applied().max(Zxid::begin(1)).next(),
            &OwnedOp::Multi(changes),
        );
        let mut applied = ApplyOutput::default();
        for txn in batch.txns() {
            state.apply(txn, &mut applied, ApplyOptions::default());
        }
    }

    fn assert_whole(view: &TreeView) {
        let data = |i: u32| {
            view.find(&format!("/d/same-{i}"))
                .and_then(|node| node.data())
                .expect("the node is never deleted")
        };
        assert!(
            (1..SAME).all(|i| data(i) == data(0)),
            "all nodes are from the same version"
        );
        let node = view.find("/d").expect("the node is never deleted");
        assert_eq!(
            (node.children().count(), view.node_count()),
            (
                node.num_children() as usize,
                node.num_children() as usize + 5
            )
        );
        for child in node.child_nodes() {
            let bytes = child.data().expect("no node has null data");
            assert!(
                child.name().starts_with("same-") || bytes.iter().all(|byte| *byte == bytes[0]),
                "{}",
                child.path()
            );
        }
    }

    /// Relies on debug builds overwriting freed memory.
    #[test]
    fn threads_see_whole_versions_while_memory_is_freed_and_used_again() {
        let mut state = TreeState::new(false);
        apply(&mut state, vec![create("/d".into(), vec![], 1)]);
        apply(
            &mut state,
            (0..SAME)
                .map(|i| create(format!("/d/same-{i}"), vec![0; 4], i + 1))
                .collect(),
        );
        let newest = Mutex::new(state.publish());
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for reader in 0..3 {
                let newest = &newest;
                let done = &done;
                scope.spawn(move || {
                    let mut held = newest.lock().unwrap().clone();
                    for turn in 0.. {
                        let view = newest.lock().unwrap().clone();
                        assert_whole(&view);
                        if turn % (reader * 40 + 1) == 0 {
                            assert_whole(&held);
                            held = view;
                        }
                        if done.load(Ordering::Relaxed) {
                            break;
                        }
                    }
                });
            }
            for version in 1..=VERSIONS {
                next(&mut state, version);
                *newest.lock().unwrap() = state.publish();
            }
            done.store(true, Ordering::Relaxed);
        });
    }

    /// Shows that the previous test would detect a version freed too early, by reading a version
    /// without holding it.
    #[cfg(not(asan))]
    #[test]
    fn an_unreferenced_version_is_reclaimed() {
        let mut state = TreeState::new(false);
        apply(&mut state, vec![create("/d".into(), vec![], 1)]);
        apply(
            &mut state,
            (0..SAME)
                .map(|i| create(format!("/d/same-{i}"), vec![0; 4], i + 1))
                .collect(),
        );
        let held = state.publish();
        let not_held = TreeView {
            // SAFETY: this thread never reads through the view while it writes.
            reader: unsafe { state.heap.own_reader() },
            acls: held.acls.clone(),
            quotas: held.quotas.clone(),
            root: held.root,
            totals: Default::default(),
            pinned: held.pinned.clone(),
            admissions: Default::default(),
            largest_object_bytes: 0,
        };
        let look = |view: &TreeView| {
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| assert_whole(view)))
        };
        for version in 1..10 {
            next(&mut state, version);
            state.publish();
        }
        assert!(
            look(&held).is_ok() && look(&not_held).is_ok(),
            "one holder keeps the version intact for both views"
        );
        drop(held);
        for version in 10..20 {
            next(&mut state, version);
            state.publish();
        }
        assert!(look(&not_held).is_err());
    }
}
