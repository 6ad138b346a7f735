//! The overlay of proposed but unapplied changes, which `prepare` consults before the `TreeState`.
//! An entry stays until the `TreeState` has applied its transaction.

use super::lookups::AppliedChanges;
use super::removals::BulkRemovals;
use crate::acl::StoredAcl;
use falconer_tree::id_map::IdMap;
use falconer_tree::networks::ParsedAcl;
use falconer_tree::owner::NodeOwner;
use falconer_tree::{AclId, NodeRef, TreeView};
use falconer_wire::record::{Acl, Stat};
use falconer_wire::zxid::Zxid;
use hashbrown::hash_table::{Entry, HashTable};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Included};
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The ACL of a node, which may not be applied yet.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum AclView {
    /// An entry of the `TreeState`'s ACL table.
    Interned(AclId),
    /// An ACL proposed by a create or a setACL.
    Proposed(Arc<[Acl]>),
}

impl AclView {
    pub(super) fn proposed(acl: &StoredAcl) -> AclView {
        acl.clone()
            .map_or(AclView::Interned(AclId::OPEN), AclView::Proposed)
    }

    pub(crate) fn list<'a>(&'a self, state: &'a TreeView) -> &'a [Acl] {
        self.parsed(state).entries
    }

    pub(super) fn parsed<'a>(&'a self, state: &'a TreeView) -> ParsedAcl<'a> {
        match self {
            AclView::Interned(id) => state.parsed_acl(*id),
            AclView::Proposed(list) => ParsedAcl::unparsed(list),
        }
    }
}

/// A node including its proposed changes.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct NodeView {
    pub version: i32,
    pub aversion: i32,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    /// Milliseconds since the Unix epoch.
    pub ctime_ms: i64,
    /// Children ever created under it (ZooKeeper's internal cversion).
    pub creates: u32,
    pub num_children: u32,
    /// 0, a session, or an encoded container or TTL.
    pub owner: i64,
    /// Milliseconds since the Unix epoch.
    pub mtime_ms: i64,
    /// Size of the node's data.
    pub data_bytes: usize,
    pub acl: AclView,
}

impl NodeView {
    #[inline(always)]
    pub(super) fn of(node: NodeRef<'_>) -> NodeView {
        // One lookup of the node's record serves all fields.
        let (stat, creates, owner) = node.stat_with_internals();
        NodeView {
            version: stat.version,
            aversion: stat.aversion,
            czxid: stat.czxid.into(),
            mzxid: stat.mzxid.into(),
            pzxid: stat.pzxid.into(),
            ctime_ms: stat.ctime,
            creates,
            num_children: stat.num_children as u32,
            owner,
            mtime_ms: stat.mtime,
            data_bytes: stat.data_length as usize,
            acl: AclView::Interned(node.acl_id()),
        }
    }

    /// Returns the Stat that a client will see once all proposals are applied, with ZooKeeper's
    /// cversion.
    pub(crate) fn stat(&self) -> Stat {
        Stat {
            czxid: self.czxid.into(),
            mzxid: self.mzxid.into(),
            ctime: self.ctime_ms,
            mtime: self.mtime_ms,
            version: self.version,
            cversion: (self.creates as i32)
                .wrapping_mul(2)
                .wrapping_sub(self.num_children as i32),
            aversion: self.aversion,
            ephemeral_owner: if let NodeOwner::Session(id) = NodeOwner::of(self.owner) {
                id
            } else {
                0
            },
            data_length: self.data_bytes as i32,
            num_children: self.num_children as i32,
            pzxid: self.pzxid.into(),
        }
    }
}

/// A path with its hash in the overlay.
#[derive(Clone, Copy)]
pub(super) struct OverlayKey<'p> {
    pub path: &'p str,
    pub hash: u64,
}

/// The state of one node after one transaction.
struct OverlayEntry {
    zxid: Zxid,
    hash: u64,
    /// The position in [`OverlayQueue::paths`], counted from its creation.
    path: Range<usize>,
    /// Whether no later entry has the same path.
    is_newest: bool,
    sets_data: bool,
    /// The distance to the previous entry for the same path, or 0 if there was none.
    before: u32,
    /// `None` if the node is deleted.
    node: Option<NodeView>,
}

impl OverlayEntry {
    /// Returns the session that owns the node, if it is ephemeral.
    fn session(&self) -> Option<i64> {
        if let NodeOwner::Session(session) = NodeOwner::of(self.node.as_ref()?.owner) {
            Some(session)
        } else {
            None
        }
    }
}

/// Entries in zxid order, numbered consecutively since creation. They are added and removed only at
/// the ends, which stay in cache.
#[derive(Default)]
struct OverlayQueue {
    queue: VecDeque<OverlayEntry>,
    first: u64,
    /// The paths of the entries in order, and the number of bytes that were dropped before them.
    paths: String,
    dropped_bytes: usize,
}

impl OverlayQueue {
    fn next_number(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    fn get(&self, number: u64) -> &OverlayEntry {
        &self.queue[(number - self.first) as usize]
    }

    fn get_mut(&mut self, number: u64) -> &mut OverlayEntry {
        &mut self.queue[(number - self.first) as usize]
    }

    #[inline]
    fn path(&self, step: &OverlayEntry) -> &str {
        &self.paths[step.path.start - self.dropped_bytes..step.path.end - self.dropped_bytes]
    }

    #[inline]
    fn is_of(&self, number: u64, key: OverlayKey<'_>) -> bool {
        let step = self.get(number);
        step.hash == key.hash && self.path(step) == key.path
    }

    /// Drops the paths before that of the first entry, once they are most of the buffer.
    fn drop_unused_paths(&mut self) {
        let unused = self.queue.front().map_or(self.paths.len(), |step| {
            step.path.start - self.dropped_bytes
        });
        if unused >= self.paths.len() / 4 * 3 {
            self.paths.drain(..unused);
            self.dropped_bytes += unused;
        }
    }
}

/// Capacity above this many entries is freed when the overlay becomes empty.
const RETAINED_CAPACITY: usize = 4096;
const RETAINED_PATH_BYTES: usize = 128 * RETAINED_CAPACITY;

/// Proposed changes by path.
#[derive(Default)]
pub struct Overlay {
    /// Secret seed for path hashes, because clients can find any number of collisions of
    /// [`falconer_tree::path::hash`].
    pub(super) key: u64,
    steps: OverlayQueue,
    /// The number of each path's newest entry.
    newest: HashTable<u64>,
    /// Per session, the numbers of the entries for its ephemeral nodes.
    owned: IdMap<i64, VecDeque<u64>>,
    /// Subtrees and sessions that are removed as a whole.
    removals: BulkRemovals,
    /// All paths in order. Built on the first subtree query and kept until the overlay is empty.
    sorted: Option<BTreeSet<Box<str>>>,
    /// The zxids of the entries that set data, by the hash of the parent's path, and the number of
    /// the first entry that is not included. Built on demand and kept until an entry is dropped.
    sets_by_parent: Option<(IdMap<u64, Vec<Zxid>>, u64)>,
    /// While a multi is being prepared, the number of its first entry.
    multi_from: Option<u64>,
    pub(super) applied_changes: AppliedChanges,
}

impl Overlay {
    pub(crate) fn new(key: u64) -> Overlay {
        Overlay {
            key,
            ..Overlay::default()
        }
    }

    #[inline]
    pub(super) fn key<'p>(&self, path: &'p str) -> OverlayKey<'p> {
        OverlayKey {
            path,
            hash: xxh3_64_with_seed(path.as_bytes(), self.key),
        }
    }

    /// Returns `None` if the overlay has nothing for `path`, and `Some(None)` if its deletion is
    /// proposed.
    pub(crate) fn get(&self, path: &str) -> Option<Option<&NodeView>> {
        self.get_keyed(self.key(path))
    }

    #[inline]
    pub(super) fn get_keyed(&self, key: OverlayKey<'_>) -> Option<Option<&NodeView>> {
        match self
            .newest
            .find(key.hash, |number| self.steps.is_of(*number, key))
        {
            _ if falconer_wire::mutant!(PreparesAgainstStateAlone) => None,
            Some(number) => Some(self.steps.get(*number).node.as_ref()),
            None => self.removals.cover(key.path).then_some(None),
        }
    }

    /// Returns whether a node of the `TreeState` that has no overlay entry is deleted by the
    /// proposed close of its `owner` session.
    pub(crate) fn is_owner_closing(&self, owner: i64) -> bool {
        self.removals.take(owner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.newest.is_empty()
    }

    /// Sets the state of `path` after transaction `zxid`.
    pub(crate) fn set(&mut self, path: &str, zxid: Zxid, node: Option<NodeView>) {
        self.set_keyed(self.key(path), zxid, node);
    }

    #[inline(always)]
    pub(super) fn set_keyed(&mut self, key: OverlayKey<'_>, zxid: Zxid, node: Option<NodeView>) {
        let before = self.index_next(key);
        let end = self.steps.dropped_bytes + self.steps.paths.len();
        let step = OverlayEntry {
            zxid,
            hash: key.hash,
            path: end - key.path.len()..end,
            is_newest: true,
            sets_data: false,
            before,
            node,
        };
        if let Some(session) = step.session() {
            self.owned
                .entry(session)
                .or_default()
                .push_back(self.steps.next_number());
        }
        self.steps.queue.push_back(step);
    }

    /// Like [`Overlay::set_keyed`], for a setData.
    #[inline]
    pub(super) fn set_data_keyed(&mut self, key: OverlayKey<'_>, zxid: Zxid, node: NodeView) {
        self.set_keyed(key, zxid, Some(node));
        self.steps
            .queue
            .back_mut()
            .expect("an entry was just added")
            .sets_data = true;
    }

    /// Returns how many proposed setData of the children of `parent` have a zxid of at least
    /// `from`.
    pub(super) fn child_sets(&mut self, parent: &str, from: Zxid) -> u32 {
        let (mut sets, next) = self
            .sets_by_parent
            .take()
            .unwrap_or((IdMap::default(), self.steps.first));
        for step in (next..self.steps.next_number())
            .map(|number| self.steps.get(number))
            .filter(|step| step.sets_data)
        {
            let path = self.steps.path(step);
            sets.entry(
                self.key(falconer_tree::path::parent(path).unwrap_or(path))
                    .hash,
            )
            .or_default()
            .push(step.zxid);
        }
        let count = sets.get(&self.key(parent).hash).map_or(0, |zxids| {
            zxids.len() - zxids.partition_point(|zxid| *zxid < from)
        });
        self.sets_by_parent = Some((sets, self.steps.next_number()));
        count as u32
    }

    /// Stores and indexes the path of the next entry. Returns its [`OverlayEntry::before`].
    fn index_next(&mut self, key: OverlayKey<'_>) -> u32 {
        let number = self.steps.next_number();
        let Overlay {
            steps,
            newest,
            sorted,
            ..
        } = self;
        steps.paths.push_str(key.path);
        match newest.entry(
            key.hash,
            |other| steps.is_of(*other, key),
            |other| steps.get(*other).hash,
        ) {
            Entry::Occupied(mut entry) => {
                let before = std::mem::replace(entry.get_mut(), number);
                steps.get_mut(before).is_newest = false;
                (number - before) as u32
            }
            Entry::Vacant(entry) => {
                entry.insert(number);
                sorted.as_mut().map(|sorted| sorted.insert(key.path.into()));
                0
            }
        }
    }

    /// Records that `zxid` deletes `top` and its descendants. `nodes`: an upper bound on their
    /// number in the `TreeState`.
    pub(crate) fn remove_subtree(&mut self, top: &str, zxid: Zxid, nodes: usize) {
        for proposed in self.subtree(top) {
            self.set(&proposed, zxid, None);
        }
        self.set(top, zxid, None);
        self.removals.remove_below(top, zxid, nodes);
        self.applied_changes.record_for_all(zxid);
    }

    /// Records that `zxid` deletes the session's ephemeral nodes in the `TreeState`. `nodes`: an
    /// upper bound on their number.
    pub(crate) fn remove_owned(&mut self, session: i64, zxid: Zxid, nodes: usize) {
        self.removals.end_session(session, zxid, nodes);
        self.applied_changes.record_for_all(zxid);
    }

    /// Starts a multi, whose changes can be rolled back.
    pub(crate) fn begin(&mut self) {
        assert!(self.multi_from.is_none(), "multis do not nest");
        self.multi_from = Some(self.steps.next_number());
        self.removals.begin();
    }

    /// Keeps the changes made since `begin`.
    pub(crate) fn keep(&mut self) {
        self.multi_from.take().expect("keep follows begin");
        self.removals.keep();
    }

    /// Rolls back the changes made since `begin`.
    pub(crate) fn take_back(&mut self) {
        self.removals.take_back();
        self.sets_by_parent = None;
        for number in (self.multi_from.take().expect("take_back follows begin")
            ..self.steps.next_number())
            .rev()
        {
            let step = self.steps.queue.pop_back().expect("counted");
            self.forget_owned(&step, VecDeque::pop_back);
            if step.before == 0 {
                self.forget_path(&step, number);
            } else {
                let before = number - u64::from(step.before);
                *self
                    .newest
                    .find_mut(step.hash, |newest| *newest == number)
                    .expect("the popped entry is the newest of its path") = before;
                self.steps.get_mut(before).is_newest = true;
            }
            self.steps
                .paths
                .truncate(step.path.start - self.steps.dropped_bytes);
        }
    }

    /// Drops the entries up to `zxid`, which the `TreeState` has applied.
    pub(crate) fn applied(&mut self, zxid: Zxid) {
        // Entries are large, so they are dropped in place.
        if self
            .steps
            .queue
            .front()
            .is_some_and(|step| step.zxid <= zxid)
        {
            let mut queue = std::mem::take(&mut self.steps.queue);
            let first = self.steps.first;
            for step in queue.iter().take_while(|step| step.zxid <= zxid) {
                self.forget_owned(step, VecDeque::pop_front);
                self.forget_path(step, self.steps.first);
                self.steps.first += 1;
            }
            let dropped = ..(self.steps.first - first) as usize;
            self.applied_changes
                .record(zxid, queue.range(dropped).map(|step| step.hash));
            queue.drain(dropped);
            self.steps.queue = queue;
            self.steps.drop_unused_paths();
            self.sets_by_parent = None;
        }
        self.removals.applied(zxid);
        if self.is_empty() {
            self.sorted = None;
            self.steps.paths.shrink_to(RETAINED_PATH_BYTES);
            if self.steps.queue.capacity() > RETAINED_CAPACITY {
                self.steps.queue = Default::default();
                self.newest = Default::default();
            }
        }
    }

    /// Removes the path from the indexes if the dropped entry was its newest.
    #[inline]
    fn forget_path(&mut self, step: &OverlayEntry, number: u64) {
        if step.is_newest {
            self.newest
                .find_entry(step.hash, |newest| *newest == number)
                .expect("the newest entry of a path is indexed")
                .remove();
            self.sorted
                .as_mut()
                .map(|sorted| sorted.remove(self.steps.path(step)));
        }
    }

    /// Removes a dropped entry from its session's list. `pop` selects the end at which it is.
    #[inline]
    fn forget_owned(&mut self, step: &OverlayEntry, pop: fn(&mut VecDeque<u64>) -> Option<u64>) {
        let Some(session) = step.session() else {
            return;
        };
        let numbers = self
            .owned
            .get_mut(&session)
            .expect("every entry of a session is indexed");
        pop(numbers);
        if numbers.is_empty() {
            self.owned.remove(&session);
        }
    }

    /// Returns an upper bound on the number of paths with an entry plus the nodes of the
    /// `TreeState` in removed subtrees and closing sessions.
    pub(crate) fn len(&self) -> usize {
        self.newest.len() + self.removals.nodes()
    }

    /// Returns the paths at or below `root` that have an entry, in order.
    fn within(&mut self, root: &str) -> impl Iterator<Item = &str> {
        let Overlay { steps, sorted, .. } = self;
        let sorted = sorted.get_or_insert_with(|| {
            steps
                .queue
                .iter()
                .filter(|step| step.is_newest)
                .map(|step| steps.path(step).into())
                .collect()
        });
        // '0' comes right after '/'.
        let from = format!("{root}/");
        let to = format!("{root}0");
        let below = sorted.range::<str, _>((Included(from.as_str()), Excluded(to.as_str())));
        sorted
            .get(root)
            .into_iter()
            .chain(below)
            .map(|path| &**path)
    }

    /// Returns whether the subtree at `root` may differ from the `TreeState`. A bulk removal is
    /// covered, since it also changes the parent.
    pub(crate) fn may_touch(&mut self, root: &str) -> bool {
        !self.is_empty() && self.within(root).next().is_some()
    }

    /// Returns the paths of the proposed nodes at or below `root`, in order. Takes time
    /// proportional to the entries in that subtree.
    pub(crate) fn subtree(&mut self, root: &str) -> Vec<String> {
        let mut paths: Vec<String> = self.within(root).map(str::to_owned).collect();
        paths.retain(|path| matches!(self.get(path), Some(Some(_))));
        paths
    }

    /// Returns the number of proposed changes to the session's ephemeral nodes.
    pub(crate) fn changes_owned_by(&self, session: i64) -> usize {
        self.owned.get(&session).map_or(0, VecDeque::len)
    }

    /// Returns the sorted paths of the session's proposed nodes. Takes time proportional to their
    /// number.
    pub(crate) fn owned_by(&self, session: i64) -> Vec<String> {
        let steps = self
            .owned
            .get(&session)
            .into_iter()
            .flatten()
            .map(|number| self.steps.get(*number));
        let mut paths: Vec<String> = steps
            .filter(|step| step.is_newest)
            .map(|step| self.steps.path(step).to_owned())
            .collect();
        paths.sort_unstable();
        paths
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(version: i32) -> Option<NodeView> {
        let acl = AclView::Interned(AclId::OPEN);
        let czxid = Zxid::ZERO;
        let mzxid = Zxid::ZERO;
        let pzxid = Zxid::ZERO;
        let ctime_ms = 0;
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
        assert_eq!(
            (version(&overlay, "/a"), version(&overlay, "/b")),
            (Some(None), None)
        );
        overlay.applied(Zxid(12));
        assert!(overlay.is_empty());
    }

    #[test]
    fn lookup_by_owner_and_by_subtree() {
        let mut overlay = Overlay::default();
        let paths = ["/a", "/a/b", "/a/b/c", "/a-", "/a0", "/ab"];
        for (zxid, path) in (1..).zip(paths) {
            overlay.set(path, Zxid(zxid), node(1));
        }
        assert_eq!(
            (overlay.owned_by(7).len(), overlay.owned_by(8).len()),
            (6, 0)
        );
        assert_eq!(overlay.subtree("/a"), ["/a", "/a/b", "/a/b/c"]);
        overlay.set("/a/b", Zxid(7), None);
        overlay.set("/a/d", Zxid(8), node(1));
        assert_eq!(overlay.subtree("/a"), ["/a", "/a/b/c", "/a/d"]);
        overlay.applied(Zxid(5));
        assert_eq!(
            (overlay.subtree("/a"), overlay.owned_by(7)),
            (
                vec!["/a/d".to_owned()],
                vec!["/a/d".to_owned(), "/ab".to_owned()]
            )
        );
        overlay.applied(Zxid(8));
        assert!(overlay.is_empty() && overlay.owned.is_empty() && overlay.sorted.is_none());
    }

    #[test]
    fn the_capacity_of_a_long_multi_is_released() {
        let mut overlay = Overlay::default();
        for path in (0..3 * RETAINED_CAPACITY).map(|n| format!("/{n}")) {
            overlay.set(&path, Zxid(1), node(1));
        }
        overlay.applied(Zxid(1));
        assert!(
            overlay
                .steps
                .queue
                .capacity()
                .max(overlay.newest.capacity())
                <= RETAINED_CAPACITY
        );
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
        assert_eq!(
            (version(&overlay, "/a"), version(&overlay, "/b")),
            (Some(Some(1)), None)
        );
        assert_eq!(
            (overlay.owned_by(7), overlay.changes_owned_by(7)),
            (vec!["/a".to_owned()], 1)
        );
        overlay.begin();
        overlay.set("/a", Zxid(11), None);
        overlay.keep();
        assert_eq!(version(&overlay, "/a"), Some(None));
        overlay.applied(Zxid(11));
        assert!(overlay.is_empty());
    }
}
