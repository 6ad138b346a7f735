//! The watches of one shard's connections: who is told when a node is created, deleted, changed, or gets or loses a
//! child. The rules are ZooKeeper's: one-shot watches are consumed when they fire, persistent ones stay, a recursive
//! one fires for everything below it, and a connection hears of one change at most once per event.
//!
//! A watch costs its path once per shard plus about 50 bytes per connection; watching a path that does not exist, or
//! is no path at all, is allowed. Everything is ordered by connection, so equal histories fire in equal order. Paths are hashed
//! with a secret key, because clients choose them: nobody can make many that collide.
//! Refuses to know permissions: the caller filters what fired, and what it filters stays consumed.

mod arrears;
#[cfg(test)]
mod model;
mod recursive;

use arrears::Arrears;
pub use arrears::Event;
use recursive::LastSearch;

use crate::pipeline::message::ConnId;
use crate::tree::index::Index;
use crate::tree::slab::Slab;
use crate::wire::record::event;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};

/// What a request registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchKind {
    /// One shot, by getData or exists.
    Data,
    /// One shot, by getChildren.
    Child,
    /// Stays, for all events of the node itself.
    Persistent,
    /// Stays, for creation, deletion and data of the node and everything below; never for children.
    PersistentRecursive,
}

/// What checkWatches and removeWatches name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatcherType {
    Children,
    Data,
    Any,
    Persistent,
    PersistentRecursive,
}

impl WatcherType {
    /// Reads the number in a request. None is answered with MARSHALLINGERROR.
    pub fn from_wire(kind: i32) -> Option<WatcherType> {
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

/// Whom an event may concern. Valid until a watch changes.
#[derive(Clone, Default)]
pub struct Audience {
    /// Watched paths, each with the modes that fire.
    paths: SmallVec<[(u32, u8); 6]>,
    /// Their watchers in whatever mode, and those of them with a watch that stays.
    pub all: usize,
    pub persistent: usize,
    /// Levels on which recursive watches were looked for.
    pub lookups: u64,
}

impl Audience {
    fn add(&mut self, at: u32, watched: &Watched, modes: u8) {
        if watched.persistent > 0 || modes & ONE_SHOT != 0 {
            self.paths.push((at, modes));
            self.all += watched.watchers.len();
            self.persistent += watched.persistent as usize;
        }
    }
}

/// What the watches of one connection on one path are about.
#[derive(Clone, Copy)]
pub enum Interest {
    Node,
    NodeAndChildren,
    Subtree,
}

/// How far recursive watches are looked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Search {
    Complete,
    /// On a few levels at most. Only for events that are kept.
    Bounded,
}

/// Ways in which one connection watches one path.
const DATA: u8 = 1;
const CHILD: u8 = 2;
const PERSISTENT: u8 = 4;
const RECURSIVE: u8 = 8;
/// Not a watch: the connection has recursive ones further down. See [`recursive`].
const ANCHOR: u8 = 16;
const ONE_SHOT: u8 = DATA | CHILD;
/// ZooKeeper keeps two tables; these modes stand in the one that getData registers in, ...
const DATA_TABLE: u8 = DATA | PERSISTENT | RECURSIVE;
/// ... and these in the one of getChildren.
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

    /// Modes 0 take the connection out.
    fn set(&mut self, conn: u64, modes: u8) {
        match self {
            Watchers::One(one, old) if *one == conn || *old == 0 => (*one, *old) = (conn, modes),
            Watchers::One(one, old) => *self = Watchers::Many(BTreeMap::from([(*one, *old), (conn, modes)])),
            Watchers::Many(many) if modes != 0 => drop(many.insert(conn, modes)),
            Watchers::Many(many) => {
                many.remove(&conn);
                if let (1, Some((conn, modes))) = (many.len(), many.first_key_value()) {
                    *self = Watchers::One(*conn, *modes);
                }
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

    /// The first connection that does not come before this one.
    fn first_from(&self, conn: u64) -> Option<u64> {
        match self {
            Watchers::One(one, _) => (*one >= conn).then_some(*one),
            Watchers::Many(many) => many.range(conn..).next().map(|(conn, _)| *conn),
        }
    }

    /// Appends the connections with any of `modes`, in their order. Returns all modes that any of them has.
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
            Watchers::Many(many) => many.iter().for_each(|(conn, have)| add(*conn, *have)),
        }
        all
    }
}

#[derive(Clone, Default)]
struct Watched {
    path: Box<str>,
    hash: u64,
    /// Connections of the data table.
    data: u32,
    /// Connections with a watch that stays.
    persistent: u32,
    watchers: Watchers,
}

#[derive(Default)]
struct Watching {
    paths: BTreeSet<u32>,
    /// Paths it watches in the data table.
    data: u32,
    /// See [`watch_bytes`].
    bytes: usize,
    /// Kept events up to this number do not concern it any more.
    heard: u64,
}

/// What a watch of one connection takes in memory, as if nobody else watched the path.
pub fn watch_bytes(path_bytes: usize) -> usize {
    const TABLES: usize = 100;
    path_bytes + TABLES
}

/// Counts of the data table alone: what `wchs` shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DataWatches {
    pub conns: usize,
    pub paths: usize,
    pub watches: usize,
}

/// A place among all watches, which stays valid whatever becomes of them. By default the first.
#[derive(Clone, Copy, Default)]
pub struct WatchPlace {
    conn: u64,
    at: u32,
}

/// All watches of one shard.
pub struct Watches {
    /// Has taken in the key: what follows is the path.
    keyed: DefaultHasher,
    paths: Slab<Watched>,
    index: Index,
    conns: BTreeMap<u64, Watching>,
    data: DataWatches,
    child_watches: usize,
    bytes: usize,
    /// How many recursive watches there are, by level of the tree, ...
    recursive: BTreeMap<usize, usize>,
    /// ... and by connection and anchor.
    anchored: BTreeMap<(u64, u32), u32>,
    last_search: LastSearch,
    arrears: Arrears,
}

impl Watches {
    /// `key` is secret and random, or fixed where nobody attacks.
    pub fn new(key: [u8; 16]) -> Watches {
        let mut keyed = DefaultHasher::new();
        keyed.write(&key);
        Watches {
            keyed,
            paths: Slab::new(),
            index: Index::new(),
            conns: BTreeMap::new(),
            data: DataWatches::default(),
            child_watches: 0,
            bytes: 0,
            recursive: BTreeMap::new(),
            anchored: BTreeMap::new(),
            last_search: LastSearch::default(),
            arrears: Arrears::default(),
        }
    }

    /// Registers a watch. Registering the same once more changes nothing.
    pub fn add(&mut self, path: &str, conn: ConnId, kind: WatchKind) {
        let modes = match kind {
            WatchKind::Data => DATA,
            WatchKind::Child => CHILD,
            WatchKind::Persistent => PERSISTENT,
            WatchKind::PersistentRecursive => RECURSIVE,
        };
        let at = self.find_or_add(path);
        let have = self.modes(at, conn.0);
        self.set(at, conn.0, have | modes);
        if modes & !have & RECURSIVE != 0 {
            self.add_anchor(path, conn.0);
        }
    }

    /// Forgets what `kind` names. False if there was nothing of the kind.
    pub fn remove(&mut self, path: &str, conn: ConnId, kind: WatcherType) -> bool {
        let Some(at) = self.find(path) else { return false };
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

    /// Whether the connection has a watch of this kind.
    pub fn check(&self, path: &str, conn: ConnId, kind: WatcherType) -> bool {
        self.find(path).is_some_and(|at| self.modes(at, conn.0) & kind.modes() != 0)
    }

    /// Forgets what a connection that is gone has watched, up to `most` paths. Returns how many those were.
    pub fn drop_conn(&mut self, conn: ConnId, most: usize) -> usize {
        for dropped in 0..most {
            let Some(at) = self.conns.get(&conn.0).and_then(|watching| watching.paths.first()) else { return dropped };
            self.set(*at, conn.0, 0);
        }
        most
    }

    /// Of an event of this `kind` (see [`event`]) about the node at `path`. Takes no time per watcher.
    pub fn audience(&mut self, kind: i32, path: &str, search: Search) -> Audience {
        let modes = modes_fired_by(kind);
        if modes == CHILD_TABLE && self.child_watches == 0 {
            return Audience::default();
        }
        let mut audience = match search {
            _ if modes & RECURSIVE == 0 || self.recursive.is_empty() => Audience::default(),
            Search::Complete => self.audience_above(path),
            Search::Bounded => self.bounded_audience_above(path),
        };
        if let Some(at) = self.find(path) {
            audience.add(at, self.paths.get(at), modes);
        }
        audience
    }

    /// Fills `fired`, which is empty, with the connections that hear the event, in order and once each. One-shot watches are used up.
    pub fn fire(&mut self, audience: &Audience, fired: &mut Vec<u64>) {
        debug_assert!(fired.is_empty() && self.arrears_bytes() == 0);
        for &(at, modes) in &audience.paths {
            let from = fired.len();
            let used_up = self.paths.get(at).watchers.collect(modes, fired) & modes & ONE_SHOT;
            if used_up != 0 && !crate::mutant!(OneShotWatchesStay) {
                fired[from..].iter().for_each(|conn| self.set(at, *conn, self.modes(at, *conn) & !used_up));
            }
        }
        if audience.paths.len() > 1 {
            fired.sort_unstable();
            fired.dedup();
        }
    }

    /// In place of [`Watches::fire`], for an audience that is not empty: each hears it by [`Watches::catch_up`]. Events come in the order
    /// of their numbers, see [`Watches::number_events`].
    pub fn keep(&mut self, audience: &Audience, number: u64, event: Event<'_>) {
        self.arrears.keep(number, event, &audience.paths);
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
        self.index.find(hash as u32, |at| self.paths.get(at).hash == hash && *self.paths.get(at).path == *path)
    }

    fn find_or_add(&mut self, path: &str) -> u32 {
        let hash = self.hash(path);
        if let Some(at) = self.find_hashed(path, hash) {
            return at;
        }
        let at = self.paths.insert(Watched { path: path.into(), hash, ..Watched::default() });
        self.index.insert(hash as u32, at, |at| self.paths.get(at).hash as u32);
        at
    }

    /// The one place where a watch changes: keeps both directions and all counts together.
    fn set(&mut self, at: u32, conn: u64, modes: u8) {
        self.last_search.forget();
        let watched = self.paths.get_mut(at);
        let (old, bytes) = (watched.watchers.get(conn), watch_bytes(watched.path.len()));
        watched.watchers.set(conn, modes);
        self.count(at, conn, old, modes);
        let watching = self.conns.get_mut(&conn).expect("counted a moment ago");
        if modes == 0 && watching.paths.remove(&at) {
            (watching.bytes, self.bytes) = (watching.bytes - bytes, self.bytes - bytes);
        } else if modes != 0 && watching.paths.insert(at) {
            (watching.bytes, self.bytes) = (watching.bytes + bytes, self.bytes + bytes);
        }
        if watching.paths.is_empty() {
            self.conns.remove(&conn);
        }
        if self.paths.get(at).watchers.is_empty() {
            let watched = self.paths.remove(at);
            self.index.remove(watched.hash as u32, at);
            self.arrears.forget(at, u64::MAX);
        }
    }

    fn count(&mut self, at: u32, conn: u64, old: u8, new: u8) {
        let watching = self.conns.entry(conn).or_insert_with(|| Watching { heard: self.arrears.last, ..Watching::default() });
        let watched = self.paths.get_mut(at);
        watched.persistent = watched.persistent + u32::from(new & !ONE_SHOT != 0) - u32::from(old & !ONE_SHOT != 0);
        match (old & DATA_TABLE != 0, new & DATA_TABLE != 0) {
            (false, true) => {
                self.data.watches += 1;
                self.data.paths += usize::from(watched.data == 0);
                self.data.conns += usize::from(watching.data == 0);
                (watched.data, watching.data) = (watched.data + 1, watching.data + 1);
            }
            (true, false) => {
                self.data.watches -= 1;
                (watched.data, watching.data) = (watched.data - 1, watching.data - 1);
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
            *held = if new & RECURSIVE != 0 { *held + 1 } else { *held - 1 };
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

    /// Who hears of what happens to the node, in order; true for those that watch it only because they watch all below a node above.
    pub fn watchers(&self, path: &str) -> Vec<(ConnId, bool)> {
        let mut own = Vec::new();
        if let Some(at) = self.find(path) {
            self.paths.get(at).watchers.collect(DATA_TABLE | CHILD_TABLE, &mut own);
        }
        let mut all = own.clone();
        self.ancestors(path.as_bytes()).flatten().for_each(|at| _ = self.paths.get(at).watchers.collect(RECURSIVE, &mut all));
        all.sort_unstable();
        all.dedup();
        all.into_iter().map(|conn| (ConnId(conn), own.binary_search(&conn).is_err())).collect()
    }

    /// Connections times paths in both tables, as ZooKeeper's `watch_count`: a persistent watch counts twice.
    pub fn watch_count(&self) -> usize {
        self.data.watches + self.child_watches
    }

    /// Paths that this connection watches, in whatever way; anchors are among them.
    pub fn watched_by(&self, conn: ConnId) -> usize {
        self.conns.get(&conn.0).map_or(0, |watching| watching.paths.len())
    }

    /// Those paths.
    pub fn interests(&self, ConnId(conn): ConnId) -> impl Iterator<Item = (&str, Interest)> {
        let interest = move |at| match self.modes(at, conn) {
            DATA => Interest::Node,
            modes if modes & (RECURSIVE | ANCHOR) == 0 => Interest::NodeAndChildren,
            _ => Interest::Subtree,
        };
        self.conns.get(&conn).into_iter().flat_map(|watching| &watching.paths).map(move |&at| (&*self.paths.get(at).path, interest(at)))
    }

    /// About `most` of all watched paths with who watches them, evenly chosen, and for how many each stands. Looks at all: a million takes
    /// some milliseconds.
    pub fn sample(&self, most: usize) -> (usize, impl Iterator<Item = (ConnId, &str)>) {
        let all: usize = self.conns.values().map(|watching| watching.paths.len()).sum();
        let every = all.div_ceil(most).max(1);
        let watched = self.conns.iter().flat_map(|(conn, watching)| watching.paths.iter().map(|at| (ConnId(*conn), *at)));
        (every, watched.step_by(every).map(|(conn, at)| (conn, &*self.paths.get(at).path)))
    }

    /// What the watches of all connections take in memory. See [`watch_bytes`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// And those of this one.
    pub fn bytes_of(&self, conn: ConnId) -> usize {
        self.conns.get(&conn.0).map_or(0, |watching| watching.bytes)
    }

    /// Counts of the data table: what `wchs` shows.
    pub fn data_watches(&self) -> DataWatches {
        self.data
    }

    /// Data watches as (connection, path), by connection: what `wchc` and `wchp` show. Looks at watches of about so many `bytes`
    /// (see [`watch_bytes`]), and returns where the next ones begin.
    pub fn for_each_data(&self, from: WatchPlace, mut bytes: usize, mut visit: impl FnMut(ConnId, &str)) -> Option<WatchPlace> {
        for (&conn, watching) in self.conns.range(from.conn..) {
            for &at in watching.paths.range(if conn == from.conn { from.at } else { 0 }..) {
                if bytes == 0 {
                    return Some(WatchPlace { conn, at });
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
