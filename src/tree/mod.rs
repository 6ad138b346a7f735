//! The replicated state: znodes, access control lists, sessions, and what is due to be reaped, as of one zxid.
//! [`State::apply`] is the only way forward; a [`View`] is the state as it was when it was published, for any thread.
//! Everything in here is a function of the history, so replicas that applied the same transactions answer alike, which
//! [`View::digest`] checks.
//!
//! ```text
//! View ── Root ── Nodes ── Trie: keyed hash of the path -> block: stat, name, data
//!  │       │        └───── Table: records of parents and owned nodes ── Ordered: names of the children
//!  │       └──── Sessions ── Ordered: id -> record ── Ordered: numbers of ephemeral nodes
//!  └── AclLists           all of it in the Heap, and what did not change is shared between versions
//! State = its newest View + what only the writer needs: AclTable, ReapIndex, Quotas
//! ```
//! No clock, no I/O, no randomness. Applying cannot fail: prepare has decided everything, and what does not fit all the same
//! is skipped. Refuses to check permissions, versions or quotas; it counts for the last.

mod acl;
mod ahead;
mod apply;
mod digest;
mod heap;
pub(crate) mod index;
#[cfg(test)]
mod model;
mod nodes;
mod ordered;
pub mod owner;
pub mod path;
mod quota;
#[cfg(test)]
mod quota_tests;
mod reap;
mod removal;
pub mod replacement;
mod search;
mod session;
pub(crate) mod slab;
pub mod snapshot;
mod table;
mod tidy;
mod trie;
mod versions;
mod view;

pub use acl::{AclId, PERMS_ALL};
pub use apply::{Applied, ChangeKind, Changed, OpResult, Want};
pub use quota::{Quota, Track};
pub use search::Found;
pub use session::Session;
pub use trie::TOGETHER as PREFETCHED_TOGETHER;
pub use view::{NodeRef, View};

use crate::wire::zxid::Zxid;
use acl::{AclLists, AclTable};
use heap::Heap;
use nodes::{Birth, Head, Nodes};
use quota::Quotas;
use reap::ReapIndex;
use session::Sessions;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use view::Root;

/// The state that transactions are applied to. What can be read of it is its [`View`].
pub struct State {
    heap: Heap,
    /// The version being built.
    view: View,
    acls: AclTable,
    reap: ReapIndex,
    quotas: Quotas,
    /// See [`digest::LONG_DATA_BYTES`]. By the secret and the public hash of the path.
    long_data: BTreeMap<(u64, u64), u128>,
    /// Where the emptying of chunks has come to, while it goes on.
    tidying: Option<tidy::Next>,
    last_parent: apply::LastParent,
}

impl Deref for State {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl State {
    /// The state before the first transaction: `/`, `/zookeeper`, `/zookeeper/quota` and `/zookeeper/config`, all with
    /// empty data and zero stats like ZooKeeper's; the last one is readable only and has aversion -1.
    pub fn new(with_digest: bool) -> State {
        State::with_seed(with_digest, 0)
    }

    /// As [`State::new`]. `seed`: a secret random number, without which clients could choose paths that are all found in one
    /// place. It shows in nothing that leaves the process.
    pub fn with_seed(with_digest: bool, seed: u64) -> State {
        let mut state = State::empty(with_digest, seed);
        let read_only = state.acls.intern_read_only(&mut state.view.acls);
        let open = state.acls.add_ref(AclId::OPEN);
        let (heap, root) = state.parts();
        let node = Nodes::store(heap, &Head::of(Zxid::ZERO, 0, open.0, nodes::ROOT), "", Some(b""));
        let mut top = root.nodes.spot(node, path::ROOT);
        root.nodes.index(heap, top);
        assert_eq!(root.nodes.number(heap, &mut top), nodes::ROOT);
        root.data_bytes = path::ROOT.len() as u64;
        let mut parent = nodes::ROOT;
        for path in ["/zookeeper", "/zookeeper/quota", "/zookeeper/config"] {
            let acl = if path == "/zookeeper/config" { read_only } else { state.acls.add_ref(AclId::OPEN) };
            let birth = Birth { head: Head::of(Zxid::ZERO, 0, acl.0, parent), owner: 0, path, data: Some(b"") };
            let (heap, root) = state.parts();
            let mut spot = root.nodes.locate(heap.mem(), path);
            root.nodes.create(heap, &mut spot, &birth);
            root.data_bytes += path.len() as u64;
            match path {
                "/zookeeper" => parent = root.nodes.number(heap, &mut spot),
                "/zookeeper/config" => {
                    let number = root.nodes.number(heap, &mut spot);
                    root.nodes.change_extra(heap, number, |extra| extra.aversion = -1);
                }
                _ => {}
            }
        }
        // Nobody asked for these, so they do not count as created.
        for parent in [nodes::ROOT, parent] {
            let (heap, root) = state.parts();
            root.nodes.change_extra(heap, parent, |extra| extra.creates = 0);
        }
        state.view.root.digest = with_digest.then(|| state.compute_digest());
        state
    }

    fn empty(with_digest: bool, seed: u64) -> State {
        let (mut heap, mut acls) = (Heap::new(), AclLists::default());
        let table = AclTable::new(&mut acls, seed);
        let root = Root {
            nodes: Nodes::new(&mut heap, seed),
            sessions: Sessions::default(),
            digest: with_digest.then_some(0),
            applied: Zxid::ZERO,
            ephemeral_count: 0,
            data_bytes: 0,
            skipped: 0,
        };
        let view = View { reader: heap.own_reader(), acls, root };
        let (reap, quotas, long_data, last_parent) = Default::default();
        State { heap, view, acls: table, reap, quotas, long_data, tidying: None, last_parent }
    }

    /// The state as it is now, for any thread and for as long as it is held. Costs next to nothing, but what is changed later
    /// is copied first.
    pub fn publish(&mut self) -> Arc<View> {
        Arc::new(View { reader: self.heap.publish(), acls: self.view.acls.clone(), root: self.view.root })
    }

    /// Bytes of memory that nodes, sessions, access control lists and quotas take; nodes included that only older views reach.
    pub fn memory_bytes(&self) -> usize {
        self.heap.used_bytes() + self.acls.bytes() + self.quotas.bytes
    }

    /// Whether much is still to be freed when the next versions are published.
    pub fn has_garbage(&self) -> bool {
        self.heap.has_garbage()
    }

    /// Bytes of memory that the heap has from the system: those of objects, and of free places between them.
    pub fn resident_bytes(&self) -> usize {
        self.heap.resident_bytes()
    }

    /// Containers that have had children and have none now.
    pub fn idle_containers(&self) -> impl Iterator<Item = NodeRef<'_>> {
        self.reap.containers().map(|number| self.numbered(number))
    }

    /// Containers created before `before_ms` (wall clock, ms since 1970) that never had a child, oldest first.
    pub fn unused_containers(&self, before_ms: i64) -> impl Iterator<Item = NodeRef<'_>> {
        self.reap.unused_before(before_ms).map(|number| self.numbered(number))
    }

    /// TTL nodes without children whose time ran out before `now_ms` (wall clock, ms since 1970), oldest first.
    pub fn expired_ttl(&self, now_ms: i64) -> impl Iterator<Item = NodeRef<'_>> {
        self.reap.expired_before(now_ms).map(|number| self.numbered(number))
    }
}
