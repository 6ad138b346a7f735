//! What has been proposed but not yet applied here: the nodes that prepare must see differently from the State.
//! An entry lives until this core's State has applied its last change. Refuses to read or change the State.

use super::removals::Removals;
use crate::tree::index::keyed;
use crate::tree::owner::Owner;
use crate::tree::path;
use crate::tree::{AclId, State};
use crate::wire::record::{Acl, Stat};
use crate::wire::zxid::Zxid;
use hashbrown::HashTable;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

/// The access control list of a node that may not be applied yet.
#[derive(Clone, Debug)]
pub enum AclView {
    /// In the State's table.
    Interned(AclId),
    /// Proposed with the node or by a setACL.
    Proposed(Arc<[Acl]>),
}

impl AclView {
    pub fn list<'a>(&'a self, state: &'a State) -> &'a [Acl] {
        match self {
            AclView::Interned(id) => state.acl(*id),
            AclView::Proposed(list) => list,
        }
    }
}

/// A node as prepare sees it.
#[derive(Clone, Debug)]
pub struct NodeView {
    pub version: i32,
    pub aversion: i32,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    /// ms since 1970.
    pub ctime_ms: i64,
    /// Children ever created under it (ZooKeeper's internal cversion).
    pub creates: u32,
    pub num_children: u32,
    /// 0, a session, or an encoded container or TTL.
    pub owner: i64,
    /// ms since 1970.
    pub mtime_ms: i64,
    /// Bytes of data.
    pub data_bytes: usize,
    pub acl: AclView,
}

impl NodeView {
    /// The Stat that a client would see once everything proposed is applied.
    pub fn stat(&self) -> Stat {
        Stat {
            czxid: self.czxid.into(),
            mzxid: self.mzxid.into(),
            ctime: self.ctime_ms,
            mtime: self.mtime_ms,
            version: self.version,
            cversion: (self.creates as i32).wrapping_mul(2).wrapping_sub(self.num_children as i32),
            aversion: self.aversion,
            ephemeral_owner: if let Owner::Session(id) = Owner::of(self.owner) { id } else { 0 },
            data_length: self.data_bytes as i32,
            num_children: self.num_children as i32,
            pzxid: self.pzxid.into(),
        }
    }
}

struct Entry {
    hash: u64,
    path: Box<str>,
    /// The last transaction that touched it.
    zxid: Zxid,
    /// None: deleted.
    node: Option<NodeView>,
}

/// What was set in one step.
struct Step {
    zxid: Zxid,
    hash: u64,
    /// The session whose node it is, or 0.
    session: i64,
}

/// Proposed changes by path.
#[derive(Default)]
pub struct Overlay {
    /// A secret, see [`keyed`].
    key: u64,
    table: HashTable<Entry>,
    /// Which entries may go once a zxid is applied, in zxid order.
    order: VecDeque<Step>,
    /// The steps of `order` that set nodes of a session, by their hashes.
    owned: HashMap<i64, VecDeque<u64>, BuildHasherDefault<DefaultHasher>>,
    /// What goes as a whole.
    removals: Removals,
    /// All paths in their order, with their hashes: made when a subtree is asked for, and kept until nothing is proposed any more.
    sorted: Option<BTreeMap<Box<str>, u64>>,
    /// While a multi is prepared: how to take back what it changed.
    undo: Option<Vec<Undo>>,
}

/// A path and what the overlay said of it before.
type Undo = (u64, Box<str>, Option<Box<(Zxid, Option<NodeView>)>>);

impl Overlay {
    pub fn new(key: u64) -> Overlay {
        Overlay { key, ..Overlay::default() }
    }

    /// None: the overlay says nothing. Some(None): proposed to be deleted.
    pub fn get(&self, hash: u64, path: &str) -> Option<Option<&NodeView>> {
        let hash = keyed(hash, self.key);
        match self.table.find(hash, |e| e.hash == hash && *e.path == *path) {
            _ if crate::mutant!(PreparesAgainstStateAlone) => None,
            Some(entry) => Some(entry.node.as_ref()),
            None => self.removals.cover(path).then_some(None),
        }
    }

    /// Whether a node that the State has, and of which the overlay says nothing else, goes with the session that owns it.
    pub fn goes_with_session(&self, owner: i64) -> bool {
        self.removals.take(owner)
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Sets what `path` will be once `zxid` is applied.
    pub fn set(&mut self, hash: u64, path: &str, zxid: Zxid, node: Option<NodeView>) {
        let hash = keyed(hash, self.key);
        let session = match node.as_ref().map(|node| Owner::of(node.owner)) {
            Some(Owner::Session(session)) => session,
            _ => 0,
        };
        if session != 0 {
            self.owned.entry(session).or_default().push_back(hash);
        }
        self.order.push_back(Step { zxid, hash, session });
        if let Some(entry) = self.table.find_mut(hash, |e| e.hash == hash && *e.path == *path) {
            let (old_zxid, old_node) = (std::mem::replace(&mut entry.zxid, zxid), std::mem::replace(&mut entry.node, node));
            // What the same multi has set before is taken back with that.
            if let Some(undo) = self.undo.as_mut().filter(|_| old_zxid != zxid) {
                undo.push((hash, path.into(), Some(Box::new((old_zxid, old_node)))));
            }
            return;
        }
        if let Some(undo) = &mut self.undo {
            undo.push((hash, path.into(), None));
        }
        if let Some(sorted) = &mut self.sorted {
            sorted.insert(path.into(), hash);
        }
        self.table.insert_unique(hash, Entry { hash, path: path.into(), zxid, node }, |e| e.hash);
    }

    /// The node and all below it are gone once `zxid` is applied. `nodes`: how many of them the State has, at most.
    pub fn remove_subtree(&mut self, hash: u64, top: &str, zxid: Zxid, nodes: usize) {
        for proposed in self.subtree(top) {
            self.set(path::hash(&proposed), &proposed, zxid, None);
        }
        self.set(hash, top, zxid, None);
        self.removals.remove_below(top, zxid, nodes);
    }

    /// What the session owns in the State is gone once `zxid` is applied.
    pub fn end_session(&mut self, session: i64, zxid: Zxid) {
        self.removals.end_session(session, zxid);
    }

    /// From here on changes can be taken back.
    pub fn begin(&mut self) {
        assert!(self.undo.is_none(), "one multi at a time");
        self.undo = Some(Vec::new());
        self.removals.begin();
    }

    /// Keeps what was set since `begin`.
    pub fn keep(&mut self) {
        self.undo.take().expect("keep follows begin");
        self.removals.keep();
    }

    /// Takes back what was set since `begin`.
    pub fn take_back(&mut self) {
        self.removals.take_back();
        for (hash, path, old) in self.undo.take().expect("take_back follows begin").into_iter().rev() {
            let found = self.table.find_entry(hash, |e| e.hash == hash && *e.path == *path);
            let Ok(mut found) = found else { unreachable!("what was set is there") };
            match old {
                Some(old) => (found.get_mut().zxid, found.get_mut().node) = *old,
                None => {
                    found.remove();
                    self.sorted.as_mut().map(|sorted| sorted.remove(&path));
                }
            }
        }
    }

    /// Forgets entries whose last change is applied.
    pub fn applied(&mut self, zxid: Zxid) {
        while let Some(Step { hash, session, .. }) = self.order.pop_front_if(|step| step.zxid <= zxid) {
            if session != 0 {
                self.forget_owned(session);
            }
            while let Ok(found) = self.table.find_entry(hash, |e| e.hash == hash && e.zxid <= zxid) {
                let (entry, _) = found.remove();
                self.sorted.as_mut().map(|sorted| sorted.remove(&entry.path));
            }
        }
        self.removals.applied(zxid);
        if self.table.is_empty() {
            self.sorted = None;
        }
    }

    /// The oldest step of a session is applied.
    fn forget_owned(&mut self, session: i64) {
        let steps = self.owned.get_mut(&session).expect("every step of a session is counted");
        steps.pop_front();
        if steps.is_empty() {
            self.owned.remove(&session);
        }
    }

    /// Paths that it says something of, and nodes of the State that it says are gone, at most.
    pub fn len(&self) -> usize {
        self.table.len() + self.removals.nodes()
    }

    /// Paths that it says something of, among `root` and what is below it, in their order, with their hashes.
    fn within(&mut self, root: &str) -> impl Iterator<Item = (&str, u64)> {
        let Overlay { table, sorted, .. } = self;
        let sorted = sorted.get_or_insert_with(|| table.iter().map(|entry| (entry.path.clone(), entry.hash)).collect());
        // '0' comes right after '/'.
        let (from, to) = (format!("{root}/"), format!("{root}0"));
        let below = sorted.range::<str, _>((Included(from.as_str()), Excluded(to.as_str())));
        sorted.get_key_value(root).into_iter().chain(below).map(|(path, hash)| (&**path, *hash))
    }

    /// Whether `root` and what is below it may be others than the State has. What goes as a whole has changed its parent, too.
    pub fn may_touch(&mut self, root: &str) -> bool {
        !self.table.is_empty() && self.within(root).next().is_some()
    }

    /// Paths of the proposed nodes among `root` and what is below it, in their order. Takes time by what is found.
    pub fn subtree(&mut self, root: &str) -> Vec<String> {
        let within: Vec<(String, u64)> = self.within(root).map(|(path, hash)| (path.to_owned(), hash)).collect();
        let there = |path: &str, hash| self.table.find(hash, |e| *e.path == *path).is_some_and(|e| e.node.is_some());
        within.into_iter().filter(|(path, hash)| there(path, *hash)).map(|(path, _)| path).collect()
    }

    /// How many changes of nodes of one session are proposed.
    pub fn changes_owned_by(&self, session: i64) -> usize {
        self.owned.get(&session).map_or(0, VecDeque::len)
    }

    /// Proposed nodes of one session, by path. Takes time by their number.
    pub fn owned_by(&self, session: i64) -> Vec<String> {
        let hashes = self.owned.get(&session).into_iter().flatten();
        let entries = hashes.flat_map(|hash| self.table.iter_hash(*hash));
        let owned = entries.filter(|entry| entry.node.as_ref().is_some_and(|node| node.owner == session));
        let mut paths: Vec<String> = owned.map(|entry| entry.path.to_string()).collect();
        paths.sort_unstable();
        paths.dedup();
        paths
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(version: i32) -> Option<NodeView> {
        let acl = AclView::Interned(AclId::OPEN);
        let (czxid, mzxid, pzxid, ctime_ms) = (Zxid::ZERO, Zxid::ZERO, Zxid::ZERO, 0);
        Some(NodeView {
            version,
            aversion: 0,
            czxid,
            mzxid,
            pzxid,
            ctime_ms,
            creates: 0,
            num_children: 0,
            owner: 7,
            mtime_ms: 0,
            data_bytes: 0,
            acl,
        })
    }

    fn version(overlay: &Overlay, path: &str) -> Option<Option<i32>> {
        overlay.get(1, path).map(|n| n.map(|n| n.version))
    }

    #[test]
    fn entries_go_only_when_their_last_change_is_applied() {
        let mut overlay = Overlay::default();
        overlay.set(1, "/a", Zxid(10), node(1));
        overlay.set(1, "/b", Zxid(11), node(2));
        overlay.set(1, "/a", Zxid(12), None);
        overlay.applied(Zxid(11));
        assert_eq!((version(&overlay, "/a"), version(&overlay, "/b")), (Some(None), None));
        overlay.applied(Zxid(12));
        assert!(overlay.is_empty());
    }

    #[test]
    fn what_a_session_owns_and_what_is_below_a_node() {
        let mut overlay = Overlay::default();
        let paths = ["/a", "/a/b", "/a/b/c", "/a-", "/a0", "/ab"];
        (1..).zip(paths).for_each(|(hash, path)| overlay.set(hash, path, Zxid(hash), node(1)));
        assert_eq!((overlay.owned_by(7).len(), overlay.owned_by(8).len()), (6, 0));
        assert_eq!(overlay.subtree("/a"), ["/a", "/a/b", "/a/b/c"]);
        overlay.set(2, "/a/b", Zxid(7), None);
        overlay.set(9, "/a/d", Zxid(8), node(1));
        assert_eq!(overlay.subtree("/a"), ["/a", "/a/b/c", "/a/d"]);
        overlay.applied(Zxid(5));
        assert_eq!((overlay.subtree("/a"), overlay.owned_by(7)), (vec!["/a/d".to_owned()], vec!["/a/d".to_owned(), "/ab".to_owned()]));
        overlay.applied(Zxid(8));
        assert!(overlay.is_empty() && overlay.owned.is_empty() && overlay.sorted.is_none());
    }

    #[test]
    fn a_refused_multi_leaves_no_trace() {
        let mut overlay = Overlay::default();
        overlay.set(1, "/a", Zxid(10), node(1));
        overlay.begin();
        overlay.set(1, "/a", Zxid(11), None);
        overlay.set(1, "/b", Zxid(11), node(1));
        overlay.set(1, "/b", Zxid(11), node(2));
        overlay.take_back();
        assert_eq!((version(&overlay, "/a"), version(&overlay, "/b")), (Some(Some(1)), None));
        assert_eq!(overlay.owned_by(7), ["/a"]);
        overlay.begin();
        overlay.set(1, "/a", Zxid(11), None);
        overlay.keep();
        assert_eq!(version(&overlay, "/a"), Some(None));
        overlay.applied(Zxid(11));
        assert!(overlay.is_empty());
    }
}
