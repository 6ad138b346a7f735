//! What has been proposed but not yet applied here: the nodes that prepare must see differently from the State.
//! A step stays until the State has applied it. Refuses to read or change the State.

use super::id_map::IdMap;
use super::removals::Removals;
use crate::tree::owner::Owner;
use crate::tree::{AclId, State};
use crate::wire::record::{Acl, Stat};
use crate::wire::zxid::Zxid;
use hashbrown::HashTable;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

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

/// What a transaction makes of one node.
struct Step {
    zxid: Zxid,
    hash: u64,
    /// Only the newest step of a path has it.
    path: Option<Box<str>>,
    /// The number of the step that was the newest of this path before.
    before: Option<u64>,
    /// None: deleted.
    node: Option<NodeView>,
}

impl Step {
    /// The session whose node it is.
    fn session(&self) -> Option<i64> {
        if let Owner::Session(session) = Owner::of(self.node.as_ref()?.owner) { Some(session) } else { None }
    }
}

/// Steps in the order of their zxids, numbered from the first one ever. They come and go at the ends, where memory is at hand.
#[derive(Default)]
struct Steps {
    queue: VecDeque<Step>,
    first: u64,
}

impl Steps {
    fn next_number(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    fn get(&self, number: u64) -> &Step {
        &self.queue[(number - self.first) as usize]
    }

    fn get_mut(&mut self, number: u64) -> &mut Step {
        &mut self.queue[(number - self.first) as usize]
    }

    fn is_of(&self, number: u64, hash: u64, path: &str) -> bool {
        let step = self.get(number);
        step.hash == hash && step.path.as_deref() == Some(path)
    }
}

/// Room for more steps than this is given back when there are none.
const STEPS_KEPT: usize = 4096;

/// Proposed changes by path.
#[derive(Default)]
pub struct Overlay {
    /// A secret that goes into the hashes of paths: clients can find any number with the same [`crate::tree::path::hash`].
    key: u64,
    steps: Steps,
    /// The number of the newest step of each path.
    newest: HashTable<u64>,
    /// The numbers of the steps that set nodes of a session.
    owned: IdMap<i64, VecDeque<u64>>,
    /// What goes as a whole.
    removals: Removals,
    /// All paths in their order: made when a subtree is asked for, and kept until nothing is proposed any more.
    sorted: Option<BTreeSet<Box<str>>>,
    /// While a multi is prepared: the number of its first step.
    multi_from: Option<u64>,
}

impl Overlay {
    pub fn new(key: u64) -> Overlay {
        Overlay { key, ..Overlay::default() }
    }

    fn hash(&self, path: &str) -> u64 {
        xxh3_64_with_seed(path.as_bytes(), self.key)
    }

    /// None: the overlay says nothing. Some(None): proposed to be deleted.
    pub fn get(&self, path: &str) -> Option<Option<&NodeView>> {
        let hash = self.hash(path);
        match self.newest.find(hash, |number| self.steps.is_of(*number, hash, path)) {
            _ if crate::mutant!(PreparesAgainstStateAlone) => None,
            Some(number) => Some(self.steps.get(*number).node.as_ref()),
            None => self.removals.cover(path).then_some(None),
        }
    }

    /// Whether a node that the State has, and of which the overlay says nothing else, goes with the session that owns it.
    pub fn goes_with_session(&self, owner: i64) -> bool {
        self.removals.take(owner)
    }

    pub fn is_empty(&self) -> bool {
        self.newest.is_empty()
    }

    /// Sets what `path` will be once `zxid` is applied.
    pub fn set(&mut self, path: &str, zxid: Zxid, node: Option<NodeView>) {
        let (hash, number) = (self.hash(path), self.steps.next_number());
        let Overlay { steps, newest, sorted, .. } = self;
        let before = newest.find_mut(hash, |other| steps.is_of(*other, hash, path)).map(|other| std::mem::replace(other, number));
        let path = before.and_then(|before| steps.get_mut(before).path.take()).unwrap_or_else(|| {
            newest.insert_unique(hash, number, |other| steps.get(*other).hash);
            sorted.as_mut().map(|sorted| sorted.insert(path.into()));
            path.into()
        });
        let step = Step { zxid, hash, path: Some(path), before, node };
        if let Some(session) = step.session() {
            self.owned.entry(session).or_default().push_back(number);
        }
        steps.queue.push_back(step);
    }

    /// The node and all below it are gone once `zxid` is applied. `nodes`: how many of them the State has, at most.
    pub fn remove_subtree(&mut self, top: &str, zxid: Zxid, nodes: usize) {
        for proposed in self.subtree(top) {
            self.set(&proposed, zxid, None);
        }
        self.set(top, zxid, None);
        self.removals.remove_below(top, zxid, nodes);
    }

    /// What the session owns in the State is gone once `zxid` is applied.
    pub fn end_session(&mut self, session: i64, zxid: Zxid) {
        self.removals.end_session(session, zxid);
    }

    /// From here on changes can be taken back.
    pub fn begin(&mut self) {
        assert!(self.multi_from.is_none(), "one multi at a time");
        self.multi_from = Some(self.steps.next_number());
        self.removals.begin();
    }

    /// Keeps what was set since `begin`.
    pub fn keep(&mut self) {
        self.multi_from.take().expect("keep follows begin");
        self.removals.keep();
    }

    /// Takes back what was set since `begin`.
    pub fn take_back(&mut self) {
        self.removals.take_back();
        for number in (self.multi_from.take().expect("take_back follows begin")..self.steps.next_number()).rev() {
            let step = self.steps.queue.pop_back().expect("counted");
            self.forget_owned(&step, VecDeque::pop_back);
            let Some(before) = step.before else {
                self.forget_path(&step, number);
                continue;
            };
            *self.newest.find_mut(step.hash, |newest| *newest == number).expect("no step came behind it") = before;
            self.steps.get_mut(before).path = step.path;
        }
    }

    /// Forgets the steps that are applied.
    pub fn applied(&mut self, zxid: Zxid) {
        while let Some(step) = self.steps.queue.pop_front_if(|step| step.zxid <= zxid) {
            self.forget_owned(&step, VecDeque::pop_front);
            self.forget_path(&step, self.steps.first);
            self.steps.first += 1;
        }
        self.removals.applied(zxid);
        if self.is_empty() {
            self.sorted = None;
            if self.steps.queue.capacity() > STEPS_KEPT {
                (self.steps.queue, self.newest) = Default::default();
            }
        }
    }

    /// The step with this number is gone, and if it was the newest of its path, so is the path.
    fn forget_path(&mut self, step: &Step, number: u64) {
        if let Some(path) = &step.path {
            self.newest.find_entry(step.hash, |newest| *newest == number).expect("it has the path").remove();
            self.sorted.as_mut().map(|sorted| sorted.remove(path));
        }
    }

    /// The step is gone. `pop` takes it from the end of its session's steps at which it stands.
    fn forget_owned(&mut self, step: &Step, pop: fn(&mut VecDeque<u64>) -> Option<u64>) {
        let Some(session) = step.session() else { return };
        let numbers = self.owned.get_mut(&session).expect("every step of a session is counted");
        pop(numbers);
        if numbers.is_empty() {
            self.owned.remove(&session);
        }
    }

    /// Paths that it says something of, and nodes of the State that it says are gone, at most.
    pub fn len(&self) -> usize {
        self.newest.len() + self.removals.nodes()
    }

    /// Paths that it says something of, among `root` and what is below it, in their order.
    fn within(&mut self, root: &str) -> impl Iterator<Item = &str> {
        let Overlay { steps, sorted, .. } = self;
        let sorted = sorted.get_or_insert_with(|| steps.queue.iter().filter_map(|step| step.path.clone()).collect());
        // '0' comes right after '/'.
        let (from, to) = (format!("{root}/"), format!("{root}0"));
        let below = sorted.range::<str, _>((Included(from.as_str()), Excluded(to.as_str())));
        sorted.get(root).into_iter().chain(below).map(|path| &**path)
    }

    /// Whether `root` and what is below it may be others than the State has. What goes as a whole has changed its parent, too.
    pub fn may_touch(&mut self, root: &str) -> bool {
        !self.is_empty() && self.within(root).next().is_some()
    }

    /// Paths of the proposed nodes among `root` and what is below it, in their order. Takes time by what is found.
    pub fn subtree(&mut self, root: &str) -> Vec<String> {
        let mut paths: Vec<String> = self.within(root).map(str::to_owned).collect();
        paths.retain(|path| matches!(self.get(path), Some(Some(_))));
        paths
    }

    /// How many changes of nodes of one session are proposed.
    pub fn changes_owned_by(&self, session: i64) -> usize {
        self.owned.get(&session).map_or(0, VecDeque::len)
    }

    /// Proposed nodes of one session, by path. Takes time by their number.
    pub fn owned_by(&self, session: i64) -> Vec<String> {
        let steps = self.owned.get(&session).into_iter().flatten().map(|number| self.steps.get(*number));
        let mut paths: Vec<String> = steps.filter_map(|step| step.path.as_deref().map(str::to_owned)).collect();
        paths.sort_unstable();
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
        overlay.get(path).map(|n| n.map(|n| n.version))
    }

    #[test]
    fn entries_go_only_when_their_last_change_is_applied() {
        let mut overlay = Overlay::default();
        overlay.set("/a", Zxid(10), node(1));
        overlay.set("/b", Zxid(11), node(2));
        overlay.set("/a", Zxid(12), None);
        overlay.applied(Zxid(11));
        assert_eq!((version(&overlay, "/a"), version(&overlay, "/b")), (Some(None), None));
        overlay.applied(Zxid(12));
        assert!(overlay.is_empty());
    }

    #[test]
    fn what_a_session_owns_and_what_is_below_a_node() {
        let mut overlay = Overlay::default();
        let paths = ["/a", "/a/b", "/a/b/c", "/a-", "/a0", "/ab"];
        (1..).zip(paths).for_each(|(zxid, path)| overlay.set(path, Zxid(zxid), node(1)));
        assert_eq!((overlay.owned_by(7).len(), overlay.owned_by(8).len()), (6, 0));
        assert_eq!(overlay.subtree("/a"), ["/a", "/a/b", "/a/b/c"]);
        overlay.set("/a/b", Zxid(7), None);
        overlay.set("/a/d", Zxid(8), node(1));
        assert_eq!(overlay.subtree("/a"), ["/a", "/a/b/c", "/a/d"]);
        overlay.applied(Zxid(5));
        assert_eq!((overlay.subtree("/a"), overlay.owned_by(7)), (vec!["/a/d".to_owned()], vec!["/a/d".to_owned(), "/ab".to_owned()]));
        overlay.applied(Zxid(8));
        assert!(overlay.is_empty() && overlay.owned.is_empty() && overlay.sorted.is_none());
    }

    #[test]
    fn the_room_of_a_long_multi_is_given_back() {
        let mut overlay = Overlay::default();
        (0..3 * STEPS_KEPT).map(|n| format!("/{n}")).for_each(|path| overlay.set(&path, Zxid(1), node(1)));
        overlay.applied(Zxid(1));
        assert!(overlay.steps.queue.capacity().max(overlay.newest.capacity()) <= STEPS_KEPT);
        overlay.set("/a", Zxid(2), node(3));
        assert_eq!(version(&overlay, "/a"), Some(Some(3)));
    }

    #[test]
    fn a_refused_multi_leaves_no_trace() {
        let mut overlay = Overlay::default();
        overlay.set("/a", Zxid(10), node(1));
        overlay.begin();
        overlay.set("/a", Zxid(11), None);
        overlay.set("/b", Zxid(11), node(1));
        overlay.set("/b", Zxid(11), node(2));
        overlay.take_back();
        assert_eq!((version(&overlay, "/a"), version(&overlay, "/b")), (Some(Some(1)), None));
        assert_eq!((overlay.owned_by(7), overlay.changes_owned_by(7)), (vec!["/a".to_owned()], 1));
        overlay.begin();
        overlay.set("/a", Zxid(11), None);
        overlay.keep();
        assert_eq!(version(&overlay, "/a"), Some(None));
        overlay.applied(Zxid(11));
        assert!(overlay.is_empty());
    }
}
