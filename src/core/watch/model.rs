//! Tests that compare the watch tables with a naive model of ZooKeeper's rules.

use super::*;
use falconer_tree::{ChangeKind, path};
use proptest::prelude::*;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ModelWatchMode {
    Standard,
    Persistent,
    Recursive,
}

/// A notified connection and the event type.
type Fired = (u64, i32);

/// Maps each path to its connections and their modes.
#[derive(Default)]
struct ModelWatchTable(BTreeMap<String, BTreeMap<u64, BTreeSet<ModelWatchMode>>>);

impl ModelWatchTable {
    fn add(&mut self, path: &str, conn: u64, mode: ModelWatchMode) {
        self.0
            .entry(path.into())
            .or_default()
            .entry(conn)
            .or_default()
            .insert(mode);
    }

    fn remove(&mut self, path: &str, conn: u64, mode: Option<ModelWatchMode>) -> bool {
        let Some(modes) = self.0.get_mut(path).and_then(|w| w.get_mut(&conn)) else {
            return false;
        };
        let before = modes.len();
        modes.retain(|m| mode.is_some_and(|mode| *m != mode));
        let removed = modes.len() < before;
        self.remove_empty();
        removed
    }

    fn has(&self, path: &str, conn: u64, mode: Option<ModelWatchMode>) -> bool {
        self.0
            .get(path)
            .and_then(|w| w.get(&conn))
            .is_some_and(|modes| mode.is_none_or(|m| modes.contains(&m)))
    }

    fn remove_empty(&mut self) {
        for conns in self.0.values_mut() {
            conns.retain(|_, modes| !modes.is_empty());
        }
        self.0.retain(|_, conns| !conns.is_empty());
    }

    fn trigger(&mut self, path: &str) -> BTreeSet<u64> {
        let mut notified = BTreeSet::new();
        for (conn, modes) in self.0.get_mut(path).into_iter().flatten() {
            notified.insert(*conn);
            modes.remove(&ModelWatchMode::Standard);
        }
        let mut above = path;
        while let Some(parent) = path::parent(above) {
            above = parent;
            notified.extend(
                self.0
                    .get(above)
                    .into_iter()
                    .flatten()
                    .filter(|(_, modes)| modes.contains(&ModelWatchMode::Recursive))
                    .map(|(c, _)| *c),
            );
        }
        self.remove_empty();
        notified
    }

    fn size(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }
}

#[derive(Default)]
struct WatchModel {
    data: ModelWatchTable,
    child: ModelWatchTable,
}

impl WatchModel {
    fn add(&mut self, path: &str, conn: u64, kind: WatchKind) {
        match kind {
            WatchKind::Data => self.data.add(path, conn, ModelWatchMode::Standard),
            WatchKind::Child => self.child.add(path, conn, ModelWatchMode::Standard),
            WatchKind::Persistent => {
                self.data.add(path, conn, ModelWatchMode::Persistent);
                self.child.add(path, conn, ModelWatchMode::Persistent);
            }
            WatchKind::PersistentRecursive => self.data.add(path, conn, ModelWatchMode::Recursive),
        }
    }

    fn remove(&mut self, path: &str, conn: u64, kind: WatcherType) -> bool {
        let data = &mut self.data;
        let child = &mut self.child;
        match kind {
            WatcherType::Children => child.remove(path, conn, Some(ModelWatchMode::Standard)),
            WatcherType::Data => data.remove(path, conn, Some(ModelWatchMode::Standard)),
            WatcherType::Any => data.remove(path, conn, None) | child.remove(path, conn, None),
            WatcherType::Persistent => {
                data.remove(path, conn, Some(ModelWatchMode::Persistent))
                    | child.remove(path, conn, Some(ModelWatchMode::Persistent))
            }
            WatcherType::PersistentRecursive => {
                data.remove(path, conn, Some(ModelWatchMode::Recursive))
            }
        }
    }

    fn check(&self, path: &str, conn: u64, kind: WatcherType) -> bool {
        match kind {
            WatcherType::Children => self.child.has(path, conn, Some(ModelWatchMode::Standard)),
            WatcherType::Data => self.data.has(path, conn, Some(ModelWatchMode::Standard)),
            WatcherType::Any => self.data.has(path, conn, None) || self.child.has(path, conn, None),
            WatcherType::Persistent => self.data.has(path, conn, Some(ModelWatchMode::Persistent)),
            WatcherType::PersistentRecursive => {
                self.data.has(path, conn, Some(ModelWatchMode::Recursive))
            }
        }
    }

    fn drop_conn(&mut self, conn: u64) {
        for table in [&mut self.data, &mut self.child] {
            for conns in table.0.values_mut() {
                conns.remove(&conn);
            }
            table.remove_empty();
        }
    }

    fn fire(&mut self, path: &str, change: usize) -> Vec<Fired> {
        let parent = path::parent(path).unwrap_or("/");
        let kind = CHANGES[change];
        let notified = self.data.trigger(path);
        let mut fired: Vec<Fired> = notified.iter().map(|c| (*c, kind)).collect();
        if kind == event::NODE_DELETED {
            fired.extend(
                self.child
                    .trigger(path)
                    .difference(&notified)
                    .map(|c| (*c, kind)),
            );
            fired.sort_unstable();
        }
        if kind != event::NODE_DATA_CHANGED {
            fired.extend(
                self.child
                    .trigger(parent)
                    .iter()
                    .map(|c| (*c, event::NODE_CHILDREN_CHANGED)),
            );
        }
        fired
    }
}

#[derive(Clone, Debug)]
enum WatchTestStep {
    Add(usize, u64, usize),
    Remove(usize, u64, usize),
    Change(usize, usize),
    DropConn(u64),
    /// Compaction reaches a path.
    Move(usize),
}

/// The last two are not valid node paths, but can be watched.
const PATHS: [&str; 15] = [
    "/",
    "/a",
    "/ab",
    "/a/b",
    "/a/b/c",
    "/a/b/c/d",
    "/a/b/c/d/e",
    "/a/b/c/d/e/f",
    "/a/b/c/x",
    "/a/b/c/x/y/z",
    "/a/c",
    "/ä/b",
    "/ä",
    "nonsense",
    "",
];
const CHANGES: [i32; 3] = [
    event::NODE_CREATED,
    event::NODE_DELETED,
    event::NODE_DATA_CHANGED,
];
const KINDS: [WatchKind; 4] = [
    WatchKind::Data,
    WatchKind::Child,
    WatchKind::Persistent,
    WatchKind::PersistentRecursive,
];

fn step() -> impl Strategy<Value = WatchTestStep> {
    prop_oneof![
        8 => (0..PATHS.len(), 1..6u64, 0..4usize).prop_map(|(p, c, k)| WatchTestStep::Add(p, c, k)),
        2 => (0..PATHS.len(), 1..6u64, 1..6usize).prop_map(|(p, c, k)| WatchTestStep::Remove(p, c, k)),
        8 => (0..PATHS.len() - 2, 0..3usize).prop_map(|(p, change)| WatchTestStep::Change(p, change)),
        1 => (1..6u64).prop_map(WatchTestStep::DropConn),
        6 => (0..PATHS.len()).prop_map(WatchTestStep::Move),
    ]
}

/// Returns the events that a change produces.
fn events(path: &str, change: usize) -> impl Iterator<Item = (i32, &str)> {
    let both = [
        (CHANGES[change], path),
        (
            event::NODE_CHILDREN_CHANGED,
            path::parent(path).unwrap_or("/"),
        ),
    ];
    both.into_iter()
        .take(if CHANGES[change] == event::NODE_DATA_CHANGED {
            1
        } else {
            2
        })
}

fn fire(watches: &mut Watches, path: &str, change: usize) -> Vec<Fired> {
    let watchers = |(kind, path)| {
        let audience = watches.audience(kind, path, WatchSearch::Complete);
        let mut fired = Vec::new();
        let change = [
            ChangeKind::Created,
            ChangeKind::Deleted,
            ChangeKind::DataChanged,
        ]
        .into_iter()
        .find(|change| change.event() == kind);
        let probes = ChangeSlots::of((path::hash(path), path::hash(path)))
            .probes(change.unwrap_or(ChangeKind::Created));
        let may_fire = watches.filter().may_fire(probes, || path)[usize::from(change.is_none())];
        watches.fire(&audience, &mut fired);
        assert_eq!(
            may_fire,
            !fired.is_empty(),
            "these few paths do not collide in the filter"
        );
        fired.into_iter().map(move |conn| (conn, kind))
    };
    events(path, change).flat_map(watchers).collect()
}

fn take(step: WatchTestStep, watches: &mut Watches, model: &mut WatchModel) {
    match step {
        WatchTestStep::Add(path, conn, kind) => {
            watches.add(PATHS[path], ConnId(conn), KINDS[kind]);
            model.add(PATHS[path], conn, KINDS[kind]);
        }
        WatchTestStep::Remove(path, conn, kind) => {
            let kind = WatcherType::from_wire(kind as i32).unwrap();
            assert_eq!(
                watches.remove(PATHS[path], ConnId(conn), kind),
                model.remove(PATHS[path], conn, kind)
            );
        }
        WatchTestStep::Change(path, change) => assert_eq!(
            fire(watches, PATHS[path], change),
            model.fire(PATHS[path], change)
        ),
        WatchTestStep::DropConn(conn) => {
            watches.drop_conn(ConnId(conn), usize::MAX);
            model.drop_conn(conn);
        }
        WatchTestStep::Move(path) => {
            if let Some(at) = watches.find(PATHS[path]) {
                watches.move_path(at);
            }
        }
    }
}

/// Expected events per connection: the event type and the number of the step that caused it.
#[derive(Default)]
struct ExpectedEvents([std::collections::VecDeque<(i32, u8)>; 6]);

impl ExpectedEvents {
    fn catch_up(&mut self, watches: &mut Watches, conn: ConnId, work_max: u64) {
        let due = &mut self.0[conn.0 as usize];
        let scans = (due.len() as u64 + conn.0).is_multiple_of(3);
        let hear = |_, event: PendingWatchEvent<'_>| {
            assert_eq!(due.pop_front(), Some((event.kind, event.frame[0])));
            0
        };
        _ = if scans {
            watches.scan(conn, work_max, hear)
        } else {
            watches.catch_up(conn, work_max, hear)
        };
        assert!(due.is_empty() || watches.search_work(conn) > 0);
    }

    fn run_round_robin(&mut self, watches: &mut Watches) {
        if let (Some(conn), _) = watches.next_behind() {
            self.catch_up(watches, conn, 0);
        }
    }
}

fn compare(watches: &Watches, model: &WatchModel) {
    let data = &model.data.0;
    let child = &model.child.0;
    let conns =
        |tables: &[&BTreeMap<String, BTreeMap<u64, BTreeSet<ModelWatchMode>>>]| -> BTreeSet<u64> {
            tables
                .iter()
                .flat_map(|t| t.values())
                .flat_map(|w| w.keys().copied())
                .collect()
        };
    let counts = DataWatches {
        conns: conns(&[data]).len(),
        paths: data.len(),
        watches: model.data.size(),
    };
    assert_eq!(watches.data_watches(), counts);
    assert_eq!(watches.watch_count(), counts.watches + model.child.size());
    let recursive = data.iter().filter(|(_, conns)| {
        conns
            .values()
            .any(|modes| modes.contains(&ModelWatchMode::Recursive))
    });
    let anchors = recursive.filter_map(|(path, _)| recursive::anchor(path));
    assert_eq!(
        watches.paths.count(),
        data.keys()
            .chain(child.keys())
            .map(String::as_str)
            .chain(anchors)
            .collect::<BTreeSet<_>>()
            .len()
    );
    assert_eq!(watches.conns.len(), conns(&[data, child]).len());
    assert_eq!(watches.is_empty(), data.is_empty() && child.is_empty());
    let mut listed = BTreeSet::new();
    let mut next = Some(super::WatchTableCursor::default());
    while let Some(from) = next {
        next = watches.for_each_data(from, 250, |conn, path| {
            assert!(listed.insert((path.to_owned(), conn.0)))
        });
    }
    let expected = data
        .iter()
        .flat_map(|(p, w)| w.keys().map(|c| (p.clone(), *c)))
        .collect();
    assert_eq!(listed, expected);
    for (path, conn, kind) in PATHS
        .iter()
        .flat_map(|p| (1..6).flat_map(move |c| (1..6).map(move |k| (p, c, k))))
    {
        let kind = WatcherType::from_wire(kind).unwrap();
        assert_eq!(
            watches.check(path, ConnId(conn), kind),
            model.check(path, conn, kind)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn watches_agree_with_the_model(steps in prop::collection::vec(step(), 1..120)) {
        let mut watches = Watches::new([0; 16]);
        let mut model = WatchModel::default();
        for step in steps {
            take(step, &mut watches, &mut model);
            compare(&watches, &model);
        }
    }

    #[test]
    fn backlogged_events_equal_immediate_events(steps in prop::collection::vec((step(), 0..8), 1..120)) {
        let mut watches = Watches::new([0; 16]);
        let mut model = WatchModel::default();
        let mut due = ExpectedEvents::default();
        for (number, (step, turns)) in (0..).zip(steps) {
            match step {
                WatchTestStep::Change(path, change) => {
                    for (conn, kind) in model.fire(PATHS[path], change) {
                        due.0[conn as usize].push_back((kind, number));
                    }
                    for (kind, path) in events(PATHS[path], change) {
                        let audience = watches.audience(kind, path, WatchSearch::Bounded);
                        let frame = [&[number], path.as_bytes()].concat();
                        if audience.all > 0 {
                            let first = watches.number_events(1 + u64::from(number % 5) * 7);
                            watches.add_to_backlog(
                                &audience,
                                first,
                                PendingWatchEvent {
                                    kind,
                                    frame: &frame,
                                    path_bytes: path.len() as u32,
                                    acl: None,
                                },
                            );
                        }
                    }
                }
                WatchTestStep::Move(_) => take(step, &mut watches, &mut model),
                WatchTestStep::Add(_, conn, _)
                | WatchTestStep::Remove(_, conn, _)
                | WatchTestStep::DropConn(conn) => {
                    due.catch_up(&mut watches, ConnId(conn), u64::MAX);
                    take(step, &mut watches, &mut model);
                }
            }
            for _ in 0..turns {
                due.run_round_robin(&mut watches);
            }
        }
        while watches.backlog_bytes() > 0 {
            due.run_round_robin(&mut watches);
        }
        prop_assert!(due.0.iter().all(|events| events.is_empty()));
        compare(&watches, &model);
    }
}

#[test]
fn a_bounded_search_leaves_deep_watches_to_their_connections() {
    let mut watches = Watches::new([0; 16]);
    for level in 1..=500 {
        watches.add(
            &"/d".repeat(level),
            ConnId(level as u64),
            WatchKind::PersistentRecursive,
        )
    }
    let path = "/d".repeat(300) + "/x";
    assert_eq!(
        watches
            .audience(event::NODE_CREATED, &path, WatchSearch::Complete)
            .lookups,
        300
    );
    let audience = watches.audience(event::NODE_CREATED, &path, WatchSearch::Bounded);
    assert_eq!((audience.lookups, audience.paths.len()), (2, 3));
    let number = watches.number_events(1);
    watches.add_to_backlog(
        &audience,
        number,
        PendingWatchEvent {
            kind: event::NODE_CREATED,
            frame: path.as_bytes(),
            path_bytes: path.len() as u32,
            acl: None,
        },
    );
    let mut notifications = Vec::new();
    for conn in 1..=500 {
        watches.catch_up(ConnId(conn), u64::MAX, |_, _| {
            notifications.push(conn);
            0
        });
        watches.drop_conn(ConnId(conn), usize::MAX);
    }
    assert_eq!(notifications, Vec::from_iter(1..=300));
    assert!(
        watches.anchored.is_empty() && watches.paths.count() == 0 && watches.backlog_bytes() == 0
    );
}

#[test]
fn a_deletion_fires_once_and_removes_both_watches() {
    let mut watches = Watches::new([0; 16]);
    for kind in [WatchKind::Data, WatchKind::Child] {
        watches.add("/a/b", ConnId(1), kind);
    }
    watches.add("/a", ConnId(1), WatchKind::Child);
    watches.add("/a", ConnId(2), WatchKind::PersistentRecursive);
    let notified = [
        (1, event::NODE_DELETED),
        (2, event::NODE_DELETED),
        (1, event::NODE_CHILDREN_CHANGED),
    ];
    assert_eq!(fire(&mut watches, "/a/b", 1), notified);
    assert_eq!(fire(&mut watches, "/a/b", 1), [(2, event::NODE_DELETED)]);
    watches.drop_conn(ConnId(2), usize::MAX);
    assert!(watches.is_empty() && watches.recursive.is_empty() && watches.paths.count() == 0);
}

#[test]
fn a_new_watch_does_not_fire_for_a_just_freed_path() {
    let mut watches = Watches::new([0; 16]);
    watches.add("/a", ConnId(1), WatchKind::Data);
    assert_eq!(fire(&mut watches, "/a", 2).len(), 1);
    watches.add("/b", ConnId(1), WatchKind::Data);
    assert_eq!(fire(&mut watches, "/a", 2), []);
    assert_eq!(fire(&mut watches, "/b", 2).len(), 1);
}

#[test]
fn watchers_share_the_memory_of_a_path() {
    let mut watches = Watches::new([0; 16]);
    let conns = || (0..11).map(ConnId);
    for conn in conns() {
        // Only the last connection has paths of its own.
        for number in 0..100 {
            let path = format!("/{}{number:0930}", conn.0 / 10);
            watches.add(&path, conn, WatchKind::Data);
        }
    }
    let parts: Vec<usize> = conns().map(|conn| watches.memory_of(conn)).collect();
    assert_eq!(parts.iter().sum::<usize>(), watches.memory_bytes());
    assert!(parts[10] > 7 * parts[0]);

    for conn in conns() {
        watches.drop_conn(conn, usize::MAX);
    }
    assert_eq!(watches.memory_bytes(), 0);
}
