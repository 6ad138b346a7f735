//! Reading the tree as of one zxid: nodes as clients see them, sessions, lists and counts. A [`View`] that was published can
//! be read on any thread and stays as it is for as long as somebody holds it.
//! Refuses to change anything.

use super::acl::AclLists;
use super::heap::{Handle, Reader};
use super::nodes::{Extra, NONE, Node, Nodes};
use super::owner::Owner;
use super::path::Hashed;
use super::session::{Session, Sessions};
use super::trie::TOGETHER;
use super::{AclId, digest, path, quota};
use crate::wire::record::{Acl, Stat};
use crate::wire::text;
use crate::wire::zxid::Zxid;
use std::sync::Arc;

/// The version of `/zookeeper/config` when it holds a list of servers. No client's change gives it that.
pub(super) const LISTED: i32 = -1;

/// Everything that readers see, in a few words: the rest is reached from here.
#[derive(Clone, Copy)]
pub(super) struct Root {
    pub(super) nodes: Nodes,
    pub(super) sessions: Sessions,
    /// Kept only where somebody asks for it: it costs a few hashes per change.
    pub(super) digest: Option<u128>,
    pub(super) applied: Zxid,
    pub(super) ephemeral_count: usize,
    /// Bytes of all paths and data.
    pub(super) data_bytes: u64,
    pub(super) skipped: u64,
}

/// The tree as of [`View::applied`]. See the module heading.
pub struct View {
    pub(super) reader: Reader,
    pub(super) acls: AclLists,
    pub(super) root: Root,
}

/// One znode.
#[derive(Clone, Copy)]
pub struct NodeRef<'a> {
    view: &'a View,
    node: Node<'a>,
}

impl View {
    /// The zxid of the last transaction applied, 0 before the first.
    pub fn applied(&self) -> Zxid {
        self.root.applied
    }

    /// The node at `path`. Any string may be asked for: what is not a valid path does not exist.
    pub fn find(&self, path: &str) -> Option<NodeRef<'_>> {
        self.root.nodes.find(self.reader.mem(), path).map(|spot| self.node(spot.handle))
    }

    /// The list of the ensemble's servers, as ZooKeeper writes it; None for a server that is in none, or in one that has only its
    /// configuration.
    pub fn members(&self) -> Option<&str> {
        let node = self.find(path::CONFIG).filter(|node| node.version() == LISTED)?;
        std::str::from_utf8(node.data()?).ok()
    }

    pub(super) fn node(&self, handle: Handle) -> NodeRef<'_> {
        NodeRef { view: self, node: Node::at(self.reader.mem(), handle) }
    }

    /// The node with this number, which must be in use.
    pub(super) fn numbered(&self, number: u32) -> NodeRef<'_> {
        self.node(self.root.nodes.numbered(self.reader.mem(), number))
    }

    /// The nodes of one small part of the tree, in no order that means anything, and where the next part begins; None behind
    /// the last. Starts at 0.
    pub(super) fn part(&self, at: u64) -> (impl Iterator<Item = NodeRef<'_>>, Option<u64>) {
        let (nodes, next) = self.root.nodes.part(self.reader.mem(), at);
        (nodes.map(|node| NodeRef { view: self, node }), next)
    }

    pub fn session(&self, id: i64) -> Option<Session> {
        self.root.sessions.get(self.reader.mem(), id)
    }

    /// All sessions by id.
    pub fn sessions(&self) -> impl Iterator<Item = (i64, Session)> {
        self.sessions_after(None)
    }

    pub(super) fn sessions_after(&self, after: Option<i64>) -> impl Iterator<Item = (i64, Session)> {
        self.root.sessions.iter(self.reader.mem(), after)
    }

    pub fn session_count(&self) -> usize {
        self.root.sessions.len
    }

    /// Paths of the session's ephemeral nodes, sorted; none for an unknown session.
    pub fn ephemerals(&self, session: i64) -> Vec<String> {
        let mut paths = Vec::new();
        self.for_each_ephemeral(session, |path| paths.push(path.to_owned()));
        // They mostly come in long runs, of which this sort makes use.
        paths.sort();
        paths
    }

    /// The same paths in no order that means anything.
    pub fn for_each_ephemeral(&self, session: i64, mut visit: impl FnMut(&str)) {
        self.for_each_owned(session, |path, _| visit(path));
    }

    /// Each with its parent's number.
    pub(super) fn for_each_owned(&self, session: i64, mut visit: impl FnMut(&str, u32)) {
        let Some(session) = self.session(session) else { return };
        let numbers: Vec<u32> = session.nodes.iter(self.reader.mem()).map(|(key, _)| number(key)).collect();
        let prefetch = |some: &&[u32]| self.root.nodes.prefetch_lineages(self.reader.mem(), (*some).into());
        let (mut path, mut parent, mut name_at) = (String::new(), NONE, 0);
        for node in numbers.chunks(TOGETHER).inspect(prefetch).flatten().map(|number| self.numbered(*number)) {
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

    /// As [`View::acl`], to keep. None is [`AclId::OPEN`]'s.
    #[inline]
    pub fn closed_acl(&self, id: AclId) -> Option<Arc<[Acl]>> {
        (id != AclId::OPEN).then(|| self.acls.share(id))
    }

    /// The list behind a number that a node or a change of the last transaction named.
    pub fn acl(&self, id: AclId) -> &[Acl] {
        self.acls.get(id)
    }

    /// Znodes, the four system nodes included. ZooKeeper counts its root twice and shows one more.
    pub fn node_count(&self) -> usize {
        self.root.nodes.len()
    }

    pub fn ephemeral_count(&self) -> usize {
        self.root.ephemeral_count
    }

    /// Bytes of all paths and data: ZooKeeper's approximate data size.
    pub fn data_bytes(&self) -> u64 {
        self.root.data_bytes
    }

    /// Changes that did not fit, since this tree was made or loaded.
    pub fn skipped_changes(&self) -> u64 {
        self.root.skipped
    }

    /// The sum of all items, kept up to date. None without `with_digest`.
    pub fn digest(&self) -> Option<u128> {
        self.root.digest
    }

    /// The same sum from scratch: walks everything.
    pub fn compute_digest(&self) -> u128 {
        let (mut sum, mut path, mut next) = (0u128, String::new(), Some(0));
        while let Some(at) = next {
            let (nodes, beyond) = self.part(at);
            for node in nodes {
                path.clear();
                node.push_path(&mut path);
                let path = Hashed::of(&path);
                sum = sum.wrapping_add(node.stat_item(path, node.extra().as_ref())).wrapping_add(node.data_item(path));
            }
            next = beyond;
        }
        self.sessions().fold(sum, |sum, (id, session)| sum.wrapping_add(digest::session_item(id, &session)))
    }
}

/// The number that a key in a session's set of nodes stands for.
pub(super) fn number(key: &[u8]) -> u32 {
    u32::from_be_bytes(key.try_into().expect("four bytes"))
}

impl<'a> NodeRef<'a> {
    pub(super) fn node(&self) -> Node<'a> {
        self.node
    }

    /// Its number, if it has one.
    pub(super) fn number(&self) -> Option<u32> {
        Some(self.node.number()).filter(|number| *number != NONE)
    }

    #[inline(always)]
    pub(super) fn extra(&self) -> Option<Extra> {
        self.view.root.nodes.extra(self.view.reader.mem(), self.node.number())
    }

    /// None is null, which clients tell from empty.
    pub fn data(&self) -> Option<&'a [u8]> {
        self.node.data()
    }

    /// The Stat as a client sees it: cversion counts creations and deletions of children, and only an ephemeral has an owner.
    pub fn stat(&self) -> Stat {
        let (node, extra) = (self.node.fields(), self.extra().unwrap_or_else(|| Extra { pzxid: self.czxid(), ..Extra::default() }));
        let children = extra.count as i32;
        Stat {
            czxid: node.czxid.into(),
            mzxid: node.mzxid.into(),
            ctime: node.ctime_ms,
            mtime: node.mtime_ms,
            version: node.version,
            cversion: (extra.creates as i32).wrapping_mul(2).wrapping_sub(children),
            aversion: extra.aversion,
            ephemeral_owner: if let Owner::Session(id) = Owner::of(extra.owner) { id } else { 0 },
            data_length: self.node.data_bytes() as i32,
            num_children: children,
            pzxid: extra.pzxid.into(),
        }
    }

    /// Bytes of data; 0 for null.
    pub fn data_bytes(&self) -> usize {
        self.node.data_bytes() as usize
    }

    pub fn version(&self) -> i32 {
        self.node.fields().version
    }

    pub fn aversion(&self) -> i32 {
        self.extra().map_or(0, |e| e.aversion)
    }

    /// How many children were ever created here: the number of the next sequential child.
    pub fn creates(&self) -> u32 {
        self.extra().map_or(0, |e| e.creates)
    }

    pub fn num_children(&self) -> u32 {
        self.extra().map_or(0, |e| e.count)
    }

    /// All nodes below.
    pub fn descendants(&self) -> u32 {
        self.extra().map_or(0, |e| e.below.nodes)
    }

    /// Their [`super::path::weight`].
    pub fn weight_below(&self) -> usize {
        self.extra().map_or(0, |e| e.below.weight as usize)
    }

    /// Bytes of its own data and of that of all nodes below.
    pub fn subtree_bytes(&self) -> u64 {
        self.data_bytes() as u64 + self.extra().map_or(0, |e| e.below.data_bytes)
    }

    /// The raw owner field; [`Owner::of`] reads it.
    pub fn owner(&self) -> i64 {
        self.extra().map_or(0, |e| e.owner)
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

    /// The last change of the set of children, or the node's creation.
    pub fn pzxid(&self) -> Zxid {
        self.extra().map_or_else(|| self.czxid(), |e| e.pzxid)
    }

    /// Wall clock of the creation, ms since 1970.
    pub fn ctime_ms(&self) -> i64 {
        self.node.fields().ctime_ms
    }

    /// Wall clock of the last change of the data, ms since 1970.
    pub fn mtime_ms(&self) -> i64 {
        self.node.fields().mtime_ms
    }

    fn names(&self, after: Option<&str>) -> impl Iterator<Item = &'a str> + use<'a> {
        let names = self.view.root.nodes.children(self.view.reader.mem(), self.node.number(), after);
        names.into_iter().flatten().map(|(name, _)| text::of(name).expect("names come from strings"))
    }

    /// Names of the children, ordered by their bytes.
    pub fn children(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.names(None)
    }

    /// As [`NodeRef::children`], from the first name greater than `name` on.
    pub fn children_after(&self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.names(Some(name))
    }

    /// The children, ordered by their names.
    pub fn child_nodes(&self) -> impl Iterator<Item = NodeRef<'a>> + use<'a> {
        let (view, path) = (self.view, if self.num_children() > 0 { self.path() } else { String::new() });
        view.root.nodes.spots(view.reader.mem(), self.node.number(), path).map(|(_, spot)| view.node(spot.handle))
    }

    /// The last component of the path, empty for the root.
    pub fn name(&self) -> &'a str {
        self.node.name()
    }

    /// The full path.
    pub fn path(&self) -> String {
        let mut path = String::new();
        self.push_path(&mut path);
        path
    }

    fn push_path(&self, out: &mut String) {
        self.view.root.nodes.push_path(self.view.reader.mem(), self.node, out);
    }

    /// What the node's stat adds to the digest. `extra` is its own.
    pub(super) fn stat_item(&self, path: Hashed<'_>, extra: Option<&Extra>) -> u128 {
        digest::stat_item(path.hash, &self.node.fields(), extra, self.view.acls.hash(self.acl_id()))
    }

    /// What its data adds: 0 for what the server keeps in place, outside of the history.
    pub(super) fn data_item(&self, path: Hashed<'_>) -> u128 {
        if quota::is_stats(path.path) { 0 } else { digest::data_item(path.hash, self.data()) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::{Applied, State, View, Want};
    use crate::wire::zxid::Zxid;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    const SAME: u32 = 16;
    const VERSIONS: u32 = 1500;

    fn create(path: String, data: Vec<u8>, parent_creates: u32) -> OwnedChange {
        OwnedChange::Create { path, data: Some(data), acl: 0, owner: 0, parent_creates }
    }

    /// Every version sets some nodes to its own number; others come and go in between, some of them large.
    fn next(state: &mut State, version: u32) {
        let mut creates = state.find("/d").map_or(0, |node| node.creates());
        let mut changes: Vec<OwnedChange> = (0..SAME)
            .map(|i| {
                let data = Some(version.to_le_bytes().to_vec());
                OwnedChange::SetData { path: format!("/d/same-{i}"), data, version: version as i32 }
            })
            .collect();
        for i in 0..30 {
            let path = format!("/d/more-{}", version.wrapping_mul(31).wrapping_add(i * 7) % 500);
            if state.find(&path).is_some() {
                changes.push(OwnedChange::Delete { path });
            } else {
                creates += 1;
                let len = if i == 0 { 9000 } else { (version + i) as usize % 300 };
                changes.push(create(path, vec![version as u8; len], creates));
            }
        }
        apply(state, changes);
    }

    fn apply(state: &mut State, changes: Vec<OwnedChange>) {
        let batch = batch_of(state.applied().max(Zxid::begin(1)).next(), &OwnedOp::Multi(changes));
        let mut applied = Applied::default();
        batch.txns().for_each(|txn| state.apply(txn, &mut applied, Want::default()));
    }

    fn assert_whole(view: &View) {
        let data = |i: u32| view.find(&format!("/d/same-{i}")).and_then(|node| node.data()).expect("it is never deleted");
        assert!((1..SAME).all(|i| data(i) == data(0)), "a version is there as a whole");
        let node = view.find("/d").expect("it is never deleted");
        assert_eq!((node.children().count(), view.node_count()), (node.num_children() as usize, node.num_children() as usize + 5));
        for child in node.child_nodes() {
            let bytes = child.data().expect("none is null");
            assert!(child.name().starts_with("same-") || bytes.iter().all(|byte| *byte == bytes[0]), "{}", child.path());
        }
    }

    /// What is freed is overwritten in a build with debug assertions.
    #[test]
    fn threads_see_whole_versions_while_memory_is_freed_and_used_again() {
        let mut state = State::new(false);
        apply(&mut state, vec![create("/d".into(), vec![], 1)]);
        apply(&mut state, (0..SAME).map(|i| create(format!("/d/same-{i}"), vec![0; 4], i + 1)).collect());
        let (newest, done) = (Mutex::new(state.publish()), AtomicBool::new(false));
        std::thread::scope(|scope| {
            for reader in 0..3 {
                let (newest, done) = (&newest, &done);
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

    /// The test above would notice a version that is freed too early: this one is not held by its reader.
    #[cfg(not(asan))]
    #[test]
    fn a_version_that_nobody_holds_does_not_stay_whole() {
        let mut state = State::new(false);
        apply(&mut state, vec![create("/d".into(), vec![], 1)]);
        apply(&mut state, (0..SAME).map(|i| create(format!("/d/same-{i}"), vec![0; 4], i + 1)).collect());
        let held = state.publish();
        let not_held = View { reader: state.heap.own_reader(), acls: held.acls.clone(), root: held.root };
        let look = |view: &View| std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| assert_whole(view)));
        (1..10).for_each(|version| {
            next(&mut state, version);
            state.publish();
        });
        assert!(look(&held).is_ok() && look(&not_held).is_ok(), "one version, held once");
        drop(held);
        (10..20).for_each(|version| {
            next(&mut state, version);
            state.publish();
        });
        assert!(look(&not_held).is_err());
    }
}
