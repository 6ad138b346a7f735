//! The replicated state as of one zxid: znodes, ACLs, sessions, and the index of nodes to reap.
//!
//! [`TreeState::apply`] advances the state. A [`TreeView`] is an immutable published version that
//! any thread can read. The state is a function of the history, so servers that applied the same
//! transactions give the same responses. [`TreeView::digest`] verifies this.
//!
//! ```text
//! TreeView ── TreeRoot ── NodeStore ── PathIndex: keyed hash of the path -> block: stat, name, data
//!  │           │           └────────── RecordTable: parents and owned nodes ── ChildList: log ── HeapBTree of names
//!  │           └───────── SessionStore ── HeapBTree: id -> record ── HeapBTree: numbers of ephemeral nodes
//!  └── AclLists, Quotas   nodes and sessions live in the Heap; versions share unchanged blocks
//! TreeState = newest TreeView + writer-only indexes: AclTable, ReapIndex
//! ```
//! The module uses no clock, I/O or randomness. Applying cannot fail: the leader has made all
//! decisions, and an inconsistent change is skipped. The leader also enforces permissions, versions
//! and quotas; this module only tracks quota usage.
//!
//! To follow a write, read `plan`, `apply` and `accounts`. `undo` takes back a multi that fails, and
//! `revert` the writes of a deposed leader.

mod accounts;
mod acl;
mod apply;
mod block;
mod change;
pub mod child_sets;
mod children;
mod compaction;
mod digest;
mod flip;
mod heap;
mod hints;
pub mod id_map;
pub mod index;
#[cfg(test)]
mod model;
mod multi;
pub mod networks;
mod nodes;
mod ordered;
pub mod owner;
mod parent_numbers;
mod parents;
pub mod path;
mod path_index;
mod pinned;
mod plan;
mod preconditions;
mod prefetch;
mod quota;
mod reap;
mod records;
mod removal;
pub mod replacement;
mod replay;
mod revert;
mod scrub;
mod search;
mod session;
pub mod slab;
pub mod snapshot;
#[cfg(test)]
mod tests;
mod totals;
mod undo;
mod versions;
mod view;
mod walk;

pub use acl::{AclId, PERMS_ALL};
pub use change::{AclEntries, NewNode, TreeChange};
pub use change::{ApplyOptions, ApplyOutput, ChangeKind, ChangedPath, NodeChange, OpResult};
pub use flip::BitFlip;
pub use heap::{
    DISCARDED_BYTES_MIN, PrefaultTask, discard_bytes, set_huge_pages, set_numa_node, set_prefaulter,
};
pub use hints::NodeHints;
pub use multi::MultiApplier;
pub use path_index::TOGETHER as PREFETCHED_TOGETHER;
pub use pinned::TreeMemory;
pub use plan::{ParentOfNew, PathPlan, PathUse};
pub use prefetch::{PathPlans, TxnPlanner};
pub use quota::QuotaValues;
pub use scrub::TreeScrub;
pub use session::SessionRecord;
pub use view::{NodeRef, TreeView};
pub use walk::TreeDamage;

use acl::{AclLists, AclTable};
use block::NodeHeader;
use children::{ChildList, ChildStat};
use falconer_wire::zxid::Zxid;
use heap::Heap;
use nodes::NodeStore;
use ordered::HeapBTree;
use quota::Quotas;
use reap::ReapIndex;
use session::SessionStore;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use totals::SubtreeTotals;
use view::TreeRoot;

/// The mutable state that transactions are applied to. It is read through its [`TreeView`].
pub struct TreeState {
    heap: Heap,
    /// The version being built.
    view: TreeView,
    acls: AclTable,
    reap: ReapIndex,
    /// Cached hashes of long data ([`digest::LONG_DATA_BYTES`]), keyed by the secret and the public
    /// hash of the path.
    long_data: BTreeMap<(u64, u64), u128>,
    /// Position of the compaction in progress, if any.
    compaction: Option<compaction::CompactionCursor>,
    parents: parents::OpenParents,
    parent_numbers: parent_numbers::ParentNumbers,
    totals_writer: totals::TotalsWriter,
    pending_stats: digest::PendingStats,
    logged_parents: children::LoggedParents,
    undo: undo::UndoLog,
}

impl Deref for TreeState {
    type Target = TreeView;

    fn deref(&self) -> &TreeView {
        &self.view
    }
}

impl TreeState {
    /// Returns the state before the first transaction: `/`, `/zookeeper`, `/zookeeper/quota` and
    /// `/zookeeper/config`, with empty data and zero stats as in ZooKeeper. `/zookeeper/config` is
    /// read-only and has aversion -1.
    pub fn new(with_digest: bool) -> TreeState {
        TreeState::with_seed(with_digest, 0)
    }

    /// Like [`TreeState::new`], with a secret random `seed` that prevents clients from choosing
    /// colliding paths. The seed does not affect any result.
    pub fn with_seed(with_digest: bool, seed: u64) -> TreeState {
        let mut state = TreeState::empty(with_digest, seed);
        let read_only = state.acls.intern_read_only(&mut state.view.acls);
        let header = |acl: AclId, parent| NodeHeader::of(Zxid::ZERO, 0, acl.0, parent);

        let open = state.acls.add_ref(AclId::OPEN);
        let root = state.add_system_node(path::ROOT, &header(open, nodes::ROOT), &["zookeeper"]);
        assert_eq!(root, nodes::ROOT);

        let open = state.acls.add_ref(AclId::OPEN);
        let system = state.add_system_node("/zookeeper", &header(open, root), &["config", "quota"]);

        let open = state.acls.add_ref(AclId::OPEN);
        state.add_system_node("/zookeeper/quota", &header(open, system), &[]);

        let config = NodeHeader {
            aversion: -1,
            ..header(read_only, system)
        };
        state.add_system_node(path::CONFIG, &config, &[]);

        state.view.root.digest = with_digest.then(|| state.compute_digest());
        state
    }

    /// Adds a node with empty data and the sorted names of its children, which do not count as
    /// creations. Returns its number.
    fn add_system_node(&mut self, path: &str, header: &NodeHeader, children: &[&str]) -> u32 {
        let (heap, root) = self.parts();
        let key = root.nodes.key(path);
        let mut location = root
            .nodes
            .create(heap, key, header, path::name(path), Some(b""));
        let number = root.nodes.number(heap, &mut location);
        root.data_bytes += path.len() as u64;

        let names = HeapBTree::of_sorted(heap, children.iter().map(|name| name.as_bytes()));
        let stat = ChildStat {
            count: children.len() as u32,
            ..ChildStat::default()
        };
        self.set_children(number, ChildList::new(names, stat));

        if path != path::ROOT {
            self.add_to_totals(
                header.parent,
                SubtreeTotals::of_node(path, 0),
                path::levels(path),
            );
        }
        number
    }

    fn empty(with_digest: bool, seed: u64) -> TreeState {
        let mut heap = Heap::new();
        let mut acls = AclLists::default();
        let table = AclTable::new(&mut acls, seed);
        let root = TreeRoot {
            nodes: NodeStore::new(&mut heap, seed),
            sessions: SessionStore::default(),
            child_sets: Default::default(),
            digest: with_digest.then_some(0),
            applied: Zxid::ZERO,
            ephemeral_count: 0,
            data_bytes: 0,
            skipped: 0,
        };
        let view = TreeView {
            // SAFETY: the `TreeState` owns the heap and this view. It lends the view only through
            // `&self`, and writes only through `&mut self`.
            reader: unsafe { heap.own_reader() },
            acls,
            quotas: Quotas::new(seed),
            root,
            totals: Default::default(),
            pinned: Default::default(),
            admissions: Default::default(),
            largest_object_bytes: 0,
        };
        TreeState {
            heap,
            view,
            acls: table,
            reap: Default::default(),
            long_data: Default::default(),
            compaction: None,
            parents: Default::default(),
            parent_numbers: Default::default(),
            totals_writer: Default::default(),
            pending_stats: Default::default(),
            logged_parents: Default::default(),
            undo: Default::default(),
        }
    }

    fn admit(&mut self, server: u16, disk: u128, zxid: Zxid) {
        if self
            .admissions
            .get(&server)
            .is_none_or(|(known, _)| *known != disk)
        {
            Arc::make_mut(&mut self.view.admissions).insert(server, (disk, zxid));
        }
    }

    /// Publishes the current state as an immutable view for any thread. This is cheap, but later
    /// changes copy the blocks they modify.
    pub fn publish(&mut self) -> Arc<TreeView> {
        self.settle();
        let totals = self.publish_totals();
        let reader = self.heap.publish();
        self.view.pinned.on_published(self.memory());
        Arc::new(TreeView {
            reader,
            totals,
            pinned: self.view.pinned.clone(),
            largest_object_bytes: self.heap.largest_object_bytes(),
            admissions: self.view.admissions.clone(),
            acls: self.view.acls.clone(),
            quotas: self.view.quotas.clone(),
            root: TreeRoot {
                nodes: self.root.nodes.as_of(self.applied()),
                ..self.root
            },
        })
    }

    /// Returns the memory used by nodes, sessions, ACLs and quotas, including nodes that only older
    /// views reach.
    pub fn memory_bytes(&self) -> usize {
        self.heap.used_bytes() + self.acls.bytes() + self.quotas.bytes
    }

    pub fn memory(&self) -> TreeMemory {
        TreeMemory {
            total_bytes: self.memory_bytes(),
            garbage_bytes: self.heap.garbage_bytes(),
            freed_bytes: self.heap.freed_bytes(),
        }
    }

    /// Returns whether publishing more versions would free a significant amount of memory.
    pub fn has_garbage(&self) -> bool {
        self.heap.has_garbage()
    }

    /// Returns the memory that the heap holds from the operating system, including free slots
    /// between objects.
    pub fn resident_bytes(&self) -> usize {
        self.heap.resident_bytes()
    }

    /// Returns the empty containers that once had children.
    pub fn idle_containers(&self) -> impl Iterator<Item = NodeRef<'_>> {
        self.reap.containers().map(|number| self.numbered(number))
    }

    /// Returns the first Unix time in milliseconds at which a container or TTL node may be deleted.
    /// `never_used_ms` is the lifetime of a container that never had a child, or 0 for no end.
    pub fn next_reap_ms(&self, never_used_ms: i64) -> Option<i64> {
        self.reap.first_due_ms(never_used_ms)
    }

    /// Returns the containers created before `before_ms` (Unix time) that never had a child, oldest
    /// first.
    pub fn unused_containers(&self, before_ms: i64) -> impl Iterator<Item = NodeRef<'_>> {
        self.reap
            .unused_before(before_ms)
            .map(|number| self.numbered(number))
    }

    /// Returns the childless TTL nodes that expired before `now_ms` (Unix time), oldest first.
    pub fn expired_ttl(&self, now_ms: i64) -> impl Iterator<Item = NodeRef<'_>> {
        self.reap
            .expired_before(now_ms)
            .map(|number| self.numbered(number))
    }
}
