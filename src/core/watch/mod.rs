//! Watch tables of one shard: the connections to notify when a node is created, deleted or changed,
//! or gains or loses a child.
//!
//! The rules are ZooKeeper's. A one-shot watch is consumed when it fires, a persistent watch stays,
//! and a recursive watch fires for the whole subtree. A connection receives each event at most
//! once. A watched path need not exist or even be valid.
//!
//! A watch costs one copy of its path per shard plus about 50 bytes per connection. Watchers are
//! ordered by connection, so equal histories fire in the same order. Clients choose the paths, so
//! the hash uses a secret key to prevent collision attacks.
//!
//! The caller checks ACLs after a watch has fired. A one-shot watch is consumed even if the caller
//! then drops the event.

mod backlog;
mod compaction;
mod filter;
#[cfg(test)]
mod model;
mod recursive;

use backlog::EventBacklog;
pub(crate) use backlog::PendingWatchEvent;
use compaction::Compaction;
use filter::FilterCounts;
pub use filter::WatchFilter;
pub(crate) use filter::{ChangeSlots, FilterProbe};
use recursive::LastSearch;

use crate::conn_id::ConnId;
use falconer_tree::id_map::IdMap;
use falconer_tree::index::SlotIndex;
use falconer_tree::slab::Slab;
use falconer_wire::record::event;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

/// The kind of watch that a request registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchKind {
    /// One-shot watch set by getData or exists.
    Data,
    /// One-shot watch set by getChildren.
    Child,
    /// Persistent watch for all events of the node itself.
    Persistent,
    /// Persistent watch for creation, deletion and data changes in the node's subtree. It never
    /// fires for child events.
    PersistentRecursive,
}

/// The watcher type in a checkWatches or removeWatches request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatcherType {
    Children,
    Data,
    Any,
    Persistent,
    PersistentRecursive,
}

impl WatcherType {
    /// Decodes the wire value. The caller responds to `None` with MARSHALLINGERROR.
    pub(crate) fn from_wire(kind: i32) -> Option<WatcherType> {
        match kind {
            1 => Some(WatcherType::Children),
            2 => Some(WatcherType::Data),
            3 => Some(WatcherType::Any),
            4 => Some(WatcherType::Persistent),
            5 => Some(WatcherType::PersistentRecursive),
            _ => None,
        }
    }

    fn modes(self) -> u8 {
        match self {
            WatcherType::Children => CHILD,
            WatcherType::Data => DATA,
            WatcherType::Any => DATA | CHILD | PERSISTENT | RECURSIVE,
            WatcherType::Persistent => PERSISTENT,
            WatcherType::PersistentRecursive => RECURSIVE,
        }
    }
}

/// The watches that an event may fire. Valid until any watch changes.
#[derive(Clone, Default)]
pub struct WatchAudience {
    /// Watched paths, each with the modes that fire.
    paths: SmallVec<(u32, u8), 6>,
    /// Number of watchers of these paths in any mode, and the number of those with a persistent
    /// watch.
    pub all: usize,
    pub persistent: usize,
    /// Number of tree levels searched for recursive watches.
    pub lookups: u64,
}

impl WatchAudience {
    fn add(&mut self, at: u32, watched: &WatchedPath, modes: u8) {
        if watched.persistent > 0 || modes & ONE_SHOT != 0 {
            self.paths.push((at, modes));
            self.all += watched.watchers.len();
            self.persistent += watched.persistent as usize;
        }
    }
}

/// The part of the tree that a connection's watches on one path cover.
#[derive(Clone, Copy)]
pub(crate) enum WatchScope {
    Node,
    NodeAndChildren,
    Subtree,
}

/// Depth of the search for recursive watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchSearch {
    Complete,
    /// Searches only a few levels. Valid only for events that go to the backlog.
    Bounded,
}

/// Mode bits: the ways in which one connection watches one path.
const DATA: u8 = 1;
const CHILD: u8 = 2;
const PERSISTENT: u8 = 4;
const RECURSIVE: u8 = 8;
/// Marks that the connection has recursive watches further down. It is not a watch itself; see
/// [`recursive`].
const ANCHOR: u8 = 16;
const ONE_SHOT: u8 = DATA | CHILD;
/// Modes in ZooKeeper's data watch table, which getData uses.
const DATA_TABLE: u8 = DATA | PERSISTENT | RECURSIVE;
/// Modes in ZooKeeper's child watch table, which getChildren uses.
const CHILD_TABLE: u8 = CHILD | PERSISTENT;

fn modes_fired_by(kind: i32) -> u8 {
    match kind {
        event::NODE_CHILDREN_CHANGED => CHILD_TABLE,
        event::NODE_DELETED => DATA_TABLE | CHILD_TABLE,
        _ => DATA_TABLE,
    }
}

/// Connections that watch one path, with their modes. Most paths have one.
#[derive(Clone)]
enum Watchers {
    One(u64, u8),
    Many(BTreeMap<u64, u8>),
}

impl Default for Watchers {
    fn default() -> Watchers {
        Watchers::One(0, 0)
    }
}

impl Watchers {
    fn get(&self, conn: u64) -> u8 {
        match self {
            Watchers::One(one, modes) if *one == conn => *modes,
            Watchers::One(..) => 0,
            Watchers::Many(many) => many.get(&conn).copied().unwrap_or(0),
        }
    }

    /// Sets the connection's modes, and returns the previous ones. 0 removes the connection.
    fn set(&mut self, conn: u64, modes: u8) -> u8 {
        match self {
            Watchers::One(one, old) if *one == conn || *old == 0 => {
                *one = conn;
                std::mem::replace(old, modes)
            }
            Watchers::One(one, old) => {
                *self = Watchers::Many(BTreeMap::from([(*one, *old), (conn, modes)]));
                0
            }
            Watchers::Many(many) if modes != 0 => many.insert(conn, modes).unwrap_or(0),
            Watchers::Many(many) => {
                let old = many.remove(&conn).unwrap_or(0);
                if let (1, Some((conn, modes))) = (many.len(), many.first_key_value()) {
                    *self = Watchers::One(*conn, *modes);
                }
                old
            }
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self, Watchers::One(_, 0))
    }

    fn len(&self) -> usize {
        match self {
            Watchers::One(..) => 1,
            Watchers::Many(many) => many.len(),
        }
    }

    /// Returns the first connection whose id is at least `conn`.
    fn first_from(&self, conn: u64) -> Option<u64> {
        match self {
            Watchers::One(one, _) => (*one >= conn).then_some(*one),
            Watchers::Many(many) => many.range(conn..).next().map(|(conn, _)| *conn),
        }
    }

    /// Appends the connections that have any of `modes`, in id order. Returns the union of their
    /// modes.
    fn collect(&self, modes: u8, out: &mut Vec<u64>) -> u8 {
        let mut all = 0;
        let mut add = |conn: u64, have: u8| {
            if have & modes != 0 {
                out.push(conn);
                all |= have;
            }
        };
        match self {
            Watchers::One(conn, have) => add(*conn, *have),
            Watchers::Many(many) => {
                for (conn, have) in many {
                    add(*conn, *have);
                }
            }
        }
        all
    }
}

#[derive(Clone, Default)]
struct WatchedPath {
    path: Box<str>,
    hash: u64,
    /// Number of connections that watch this path in the data table.
    data: u32,
    /// Number of connections with a persistent watch on this path.
    persistent: u32,
    watchers: Watchers,
}

#[derive(Default)]
struct ConnectionWatches {
    paths: BTreeSet<u32>,
    /// Number of paths that the connection watches in the data table.
    data: u32,
    /// Memory used, as estimated by [`watch_bytes`].
    bytes: usize,
    /// The connection has caught up on backlogged events up to this number.
    caught_up_to: u64,
    /// The connection is closed, and its watches are being dropped.
    is_closed: bool,
}

/// Estimates the memory used by one watch, assuming that no other connection watches the path.
pub fn watch_bytes(path_bytes: usize) -> usize {
    path_bytes + PATH_ENTRY_BYTES + WATCHER_BYTES
}

/// Memory of a watched path without its text, and of each of its watchers.
const PATH_ENTRY_BYTES: usize = 68;
const WATCHER_BYTES: usize = 32;

/// Counts of the data watch table, as reported by `wchs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DataWatches {
    pub conns: usize,
    pub paths: usize,
    pub watches: usize,
}

/// A cursor over all watches that stays valid when watches change. The default is the start.
/// It can miss a watch that is set meanwhile, and repeat one that a shard moves to free memory.
///
/// It descends through a connection's slots. Compaction moves paths only downwards, so none passes
/// the cursor unseen.
#[derive(Clone, Copy)]
pub struct WatchTableCursor {
    conn: u64,
    at: u32,
}

impl Default for WatchTableCursor {
    fn default() -> WatchTableCursor {
        WatchTableCursor {
            conn: 0,
            at: u32::MAX,
        }
    }
}

/// All watches of one shard.
pub struct Watches {
    /// Hasher seeded with the secret key. Each path is hashed with a clone of it.
    keyed: DefaultHasher,
    paths: Slab<WatchedPath>,
    index: SlotIndex,
    conns: IdMap<u64, ConnectionWatches>,
    /// The keys of `conns`, for the reports that list them in order.
    conn_order: BTreeSet<u64>,
    data: DataWatches,
    child_watches: usize,
    bytes: usize,
    /// Unlike `bytes`, this counts each path once.
    memory_bytes: usize,
    /// The part of `bytes` that belongs to closed connections.
    closed_bytes: usize,
    /// The memory of the other shards' watches, which count towards the same limit.
    pub(crate) bytes_elsewhere: usize,
    /// Number of recursive watches per tree level.
    recursive: BTreeMap<usize, usize>,
    /// Number of recursive watches per connection and anchor.
    anchored: BTreeMap<(u64, u32), u32>,
    last_search: LastSearch,
    backlog: EventBacklog,
    summary: FilterCounts,
    compaction: Compaction,
}

impl Watches {
    /// Creates empty tables. `key` must be random and secret unless all clients are trusted.
    pub fn new(key: [u8; 16]) -> Watches {
        let mut keyed = DefaultHasher::new();
        keyed.write(&key);
        Watches {
            keyed,
            paths: Slab::new(),
            index: SlotIndex::new(),
            conns: IdMap::default(),
            conn_order: BTreeSet::new(),
            data: DataWatches::default(),
            child_watches: 0,
            bytes: 0,
            memory_bytes: 0,
            closed_bytes: 0,
            bytes_elsewhere: 0,
            recursive: BTreeMap::new(),
            anchored: BTreeMap::new(),
            last_search: LastSearch::default(),
            backlog: EventBacklog::default(),
            summary: FilterCounts::default(),
            compaction: Compaction::default(),
        }
    }

    /// Registers a watch. Registering it again has no effect.
    pub fn add(&mut self, path: &str, conn: ConnId, kind: WatchKind) {
        let modes = match kind {
            WatchKind::Data => DATA,
            WatchKind::Child => CHILD,
            WatchKind::Persistent => PERSISTENT,
            WatchKind::PersistentRecursive => RECURSIVE,
        };
        let at = self.find_or_add(path);
        let have = self.modes(at, conn.0);
        if modes & !have != 0 {
            self.set(at, conn.0, have | modes);
        }
        if modes & !have & RECURSIVE != 0 {
            self.add_anchor(path, conn.0);
        }
    }

    /// Removes the connection's watches of type `kind` on `path`. Returns false if there were none.
    pub fn remove(&mut self, path: &str, conn: ConnId, kind: WatcherType) -> bool {
        let Some(at) = self.find(path) else {
            return false;
        };
        let have = self.modes(at, conn.0);
        if have & kind.modes() == 0 {
            return false;
        }
        self.set(at, conn.0, have & !kind.modes());
        if have & kind.modes() & RECURSIVE != 0 {
            self.remove_anchor(path, conn.0);
        }
        true
    }

    /// Returns whether the connection has a watch of type `kind` on `path`.
    pub fn check(&self, path: &str, conn: ConnId, kind: WatcherType) -> bool {
        self.find(path)
            .is_some_and(|at| self.modes(at, conn.0) & kind.modes() != 0)
    }

    /// Notes that a connection will set no more watches, and that [`Watches::drop_conn`] follows.
    pub(crate) fn mark_closed(&mut self, conn: ConnId) {
        if let Some(watching) = self.conns.get_mut(&conn.0)
            && !watching.is_closed
        {
            watching.is_closed = true;
            self.closed_bytes += watching.bytes;
        }
    }

    /// Removes a closed connection's watches on up to `limit` paths. Returns the number of paths.
    pub(crate) fn drop_conn(&mut self, conn: ConnId, limit: usize) -> usize {
        for dropped in 0..limit {
            let Some(at) = self
                .conns
                .get(&conn.0)
                .and_then(|watching| watching.paths.first())
            else {
                return dropped;
            };
            self.set(*at, conn.0, 0);
        }
        limit
    }

    /// Returns the summary of these tables that other threads can read.
    pub fn filter(&self) -> &Arc<WatchFilter> {
        &self.summary.filter
    }

    /// Finds the watches that an event of `kind` (see [`event`]) on `path` may fire. The cost is
    /// independent of the number of watchers.
    pub fn audience(&mut self, kind: i32, path: &str, search: WatchSearch) -> WatchAudience {
        let modes = modes_fired_by(kind);
        if modes == CHILD_TABLE && self.child_watches == 0 {
            return WatchAudience::default();
        }
        let mut audience = match search {
            _ if modes & RECURSIVE == 0 || self.recursive.is_empty() => WatchAudience::default(),
            WatchSearch::Complete => self.audience_above(path),
            WatchSearch::Bounded => self.bounded_audience_above(path),
        };
        if let Some(at) = self.find(path) {
            audience.add(at, self.paths.get(at), modes);
        }
        audience
    }

    /// Fills `fired`, which must be empty, with the connections to notify, sorted and without
    /// duplicates. Consumes one-shot watches.
    pub fn fire(&mut self, audience: &WatchAudience, fired: &mut Vec<u64>) {
        debug_assert!(fired.is_empty() && self.backlog_bytes() == 0);
        for &(at, modes) in &audience.paths {
            let from = fired.len();
            let consumed = self.paths.get(at).watchers.collect(modes, fired) & modes & ONE_SHOT;
            if consumed != 0 && !falconer_wire::mutant!(OneShotWatchesStay) {
                for conn in &fired[from..] {
                    self.set(at, *conn, self.modes(at, *conn) & !consumed);
                }
            }
        }
        if audience.paths.len() > 1 {
            fired.sort_unstable();
            fired.dedup();
        }
    }

    /// Adds an event with a non-empty audience to the backlog, as an alternative to
    /// [`Watches::fire`]. Each connection receives it through [`Watches::catch_up`]. Events must be
    /// added in the order of their numbers; see [`Watches::number_events`].
    pub(crate) fn add_to_backlog(
        &mut self,
        audience: &WatchAudience,
        number: u64,
        event: PendingWatchEvent<'_>,
    ) {
        self.backlog.push(number, event, &audience.paths);
    }

    fn modes(&self, at: u32, conn: u64) -> u8 {
        self.paths.get(at).watchers.get(conn)
    }

    fn hash(&self, path: &str) -> u64 {
        let mut hasher = self.keyed.clone();
        hasher.write(path.as_bytes());
        hasher.finish()
    }

    fn find(&self, path: &str) -> Option<u32> {
        self.find_hashed(path, self.hash(path))
    }

    fn find_hashed(&self, path: &str, hash: u64) -> Option<u32> {
        self.index.find(hash as u32, |at| {
            self.paths.get(at).hash == hash && *self.paths.get(at).path == *path
        })
    }

    fn find_or_add(&mut self, path: &str) -> u32 {
        let hash = self.hash(path);
        if let Some(at) = self.find_hashed(path, hash) {
            return at;
        }
        self.memory_bytes += PATH_ENTRY_BYTES + path.len();
        let at = self.paths.insert(WatchedPath {
            path: path.into(),
            hash,
            ..WatchedPath::default()
        });
        self.index
            .insert(hash as u32, at, |at| self.paths.get(at).hash as u32);
        at
    }

    /// Sets a connection's modes on a path. Every watch change goes through here, which keeps both
    /// indexes and all counts consistent.
    fn set(&mut self, at: u32, conn: u64, modes: u8) {
        self.last_search.invalidate();
        let watched = self.paths.get_mut(at);
        let old = watched.watchers.set(conn, modes);
        let bytes = watch_bytes(watched.path.len());
        self.summary.update(&watched.path, old, modes);
        self.count(at, conn, old, modes);
        let watching = self
            .conns
            .get_mut(&conn)
            .expect("`count` inserted the connection");
        if modes == 0 && watching.paths.remove(&at) {
            watching.bytes -= bytes;
            self.bytes -= bytes;
            self.closed_bytes -= if watching.is_closed { bytes } else { 0 };
            self.memory_bytes -= WATCHER_BYTES;
        } else if modes != 0 && watching.paths.insert(at) {
            watching.bytes += bytes;
            self.bytes += bytes;
            self.closed_bytes += if watching.is_closed { bytes } else { 0 };
            self.memory_bytes += WATCHER_BYTES;
            self.compaction.on_growth(self.memory_bytes);
        }
        if watching.paths.is_empty() {
            self.conns.remove(&conn);
            self.conn_order.remove(&conn);
        }
        if self.paths.get(at).watchers.is_empty() {
            let watched = self.paths.remove(at);
            self.memory_bytes -= PATH_ENTRY_BYTES + watched.path.len();
            self.index.remove(watched.hash as u32, at);
            self.backlog.drop_until(at, u64::MAX);
        }
    }

    fn count(&mut self, at: u32, conn: u64, old: u8, new: u8) {
        let watching = self.conns.entry(conn).or_insert_with(|| {
            self.conn_order.insert(conn);
            ConnectionWatches {
                caught_up_to: self.backlog.last,
                ..ConnectionWatches::default()
            }
        });
        let watched = self.paths.get_mut(at);
        watched.persistent =
            watched.persistent + u32::from(new & !ONE_SHOT != 0) - u32::from(old & !ONE_SHOT != 0);
        match (old & DATA_TABLE != 0, new & DATA_TABLE != 0) {
            (false, true) => {
                self.data.watches += 1;
                self.data.paths += usize::from(watched.data == 0);
                self.data.conns += usize::from(watching.data == 0);
                watched.data += 1;
                watching.data += 1;
            }
            (true, false) => {
                self.data.watches -= 1;
                watched.data -= 1;
                watching.data -= 1;
                self.data.paths -= usize::from(watched.data == 0);
                self.data.conns -= usize::from(watching.data == 0);
            }
            _ => {}
        }
        self.child_watches += usize::from(new & CHILD_TABLE != 0);
        self.child_watches -= usize::from(old & CHILD_TABLE != 0);
        if (old ^ new) & RECURSIVE != 0 {
            let level = recursive::level(&watched.path);
            let held = self.recursive.entry(level).or_default();
            *held = if new & RECURSIVE != 0 {
                *held + 1
            } else {
                *held - 1
            };
            if *held == 0 {
                self.recursive.remove(&level);
            }
        }
        if old & !new & ANCHOR != 0 {
            self.anchored.remove(&(conn, at));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.conns.is_empty()
    }

    /// Returns the connections that watch the node, in id order. The flag is true if only a
    /// recursive watch on an ancestor applies.
    pub(crate) fn watchers(&self, path: &str) -> Vec<(ConnId, bool)> {
        let mut own = Vec::new();
        if let Some(at) = self.find(path) {
            self.paths
                .get(at)
                .watchers
                .collect(DATA_TABLE | CHILD_TABLE, &mut own);
        }
        let mut all = own.clone();
        for at in self.ancestors(path.as_bytes()).flatten() {
            self.paths.get(at).watchers.collect(RECURSIVE, &mut all);
        }
        all.sort_unstable();
        all.dedup();
        all.into_iter()
            .map(|conn| (ConnId(conn), own.binary_search(&conn).is_err()))
            .collect()
    }

    /// Returns the number of entries in both tables, like ZooKeeper's `watch_count`. A persistent
    /// watch counts twice.
    pub fn watch_count(&self) -> usize {
        self.data.watches + self.child_watches
    }

    /// Returns the number of paths that the connection watches in any mode, including anchors.
    pub fn watched_by(&self, conn: ConnId) -> usize {
        self.conns
            .get(&conn.0)
            .map_or(0, |watching| watching.paths.len())
    }

    /// Returns the paths that the connection watches, including anchors, each with its scope.
    pub(crate) fn interests(
        &self,
        ConnId(conn): ConnId,
    ) -> impl Iterator<Item = (&str, WatchScope)> {
        let scope = move |at| match self.modes(at, conn) {
            DATA => WatchScope::Node,
            modes if modes & (RECURSIVE | ANCHOR) == 0 => WatchScope::NodeAndChildren,
            _ => WatchScope::Subtree,
        };
        self.conns
            .get(&conn)
            .into_iter()
            .flat_map(|watching| &watching.paths)
            .map(move |&at| (&*self.paths.get(at).path, scope(at)))
    }

    /// Returns a sampling interval and about `limit` evenly spaced watches. Visits every watch,
    /// which takes a few milliseconds per million.
    pub(crate) fn sample(&self, limit: usize) -> (usize, impl Iterator<Item = (ConnId, &str)>) {
        let all: usize = self
            .conns
            .values()
            .map(|watching| watching.paths.len())
            .sum();
        let every = all.div_ceil(limit).max(1);
        let watched = self
            .conn_order
            .iter()
            .flat_map(|conn| self.conns[conn].paths.iter().map(|at| (ConnId(*conn), *at)));
        (
            every,
            watched
                .step_by(every)
                .map(|(conn, at)| (conn, &*self.paths.get(at).path)),
        )
    }

    /// Returns the memory used by all watches, as estimated by [`watch_bytes`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the memory used by the watches of one connection.
    pub(crate) fn bytes_of(&self, conn: ConnId) -> usize {
        self.conns.get(&conn.0).map_or(0, |watching| watching.bytes)
    }

    /// Returns the memory of the tables, which hold each path once.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the least memory that remains once the watches of closed connections are dropped.
    pub(crate) fn open_memory_bytes(&self) -> usize {
        self.memory_bytes.saturating_sub(self.closed_bytes)
    }

    /// Returns whether the tables hold memory that they are about to free.
    pub(crate) fn is_freeing(&self) -> bool {
        self.closed_bytes > 0 || !self.compaction.is_idle()
    }

    /// Estimates an open connection's part of [`Watches::memory_bytes`]. The watchers of a path share
    /// its cost, and a few of the connection's paths stand for all.
    pub(crate) fn memory_of(&self, conn: ConnId) -> usize {
        const SAMPLES_PER_END: usize = 8;
        let Some(watching) = self.conns.get(&conn.0).filter(|own| !own.is_closed) else {
            return 0;
        };

        let first = watching.paths.iter().take(SAMPLES_PER_END);
        let last = watching.paths.iter().rev().take(SAMPLES_PER_END);
        let mut unshared_bytes = 0;
        let mut shared_bytes = 0;
        for watched in first.chain(last).map(|at| self.paths.get(*at)) {
            let path_bytes = PATH_ENTRY_BYTES + watched.path.len();
            unshared_bytes += WATCHER_BYTES + path_bytes;
            shared_bytes += WATCHER_BYTES + path_bytes / watched.watchers.len();
        }
        (watching.bytes as u128 * shared_bytes as u128 / unshared_bytes as u128) as usize
    }

    /// Returns the counts that `wchs` reports.
    pub fn data_watches(&self) -> DataWatches {
        self.data
    }

    /// Visits data watches in connection order, for `wchc` and `wchp`. Stops after about `bytes` of
    /// watches (see [`watch_bytes`]) and returns the cursor to resume from, or `None` at the end.
    pub(crate) fn for_each_data(
        &self,
        from: WatchTableCursor,
        mut bytes: usize,
        mut visit: impl FnMut(ConnId, &str),
    ) -> Option<WatchTableCursor> {
        for &conn in self.conn_order.range(from.conn..) {
            let highest = if conn == from.conn { from.at } else { u32::MAX };
            for &at in self.conns[&conn].paths.range(..=highest).rev() {
                if bytes == 0 {
                    return Some(WatchTableCursor { conn, at });
                }
                let watched = self.paths.get(at);
                bytes = bytes.saturating_sub(watch_bytes(watched.path.len()));
                if watched.watchers.get(conn) & DATA_TABLE != 0 {
                    visit(ConnId(conn), &watched.path);
                }
            }
        }
        None
    }
}
