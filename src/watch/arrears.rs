//! Events that there was no time to deliver. One step may make millions: changes times watchers. So each is kept once with the watched paths
//! that it concerns, which takes no time per watcher, and each connection catches up later: before it is answered, or when its turn comes.
//!
//! Invariant: the watches of a connection change only when it has caught up. So it hears exactly what it would have heard at once.
//! Refuses to let an event overtake another: while any is kept, all are.

use super::{ANCHOR, ONE_SHOT, Watches};
use crate::pipeline::message::ConnId;
use crate::wire::record::Acl;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// Work, in ns, of looking at one watched path or one kept event.
const STEP: u64 = 50;

/// What watchers hear.
#[derive(Clone, Copy)]
pub struct Event<'a> {
    /// One of [`crate::wire::record::event`].
    pub kind: i32,
    /// Ends with the path.
    pub frame: &'a [u8],
    pub path_bytes: u32,
    /// Who may hear it. None: everybody.
    pub acl: Option<&'a Arc<[Acl]>>,
}

struct OwnedEvent {
    number: u64,
    kind: i32,
    frame: Box<[u8]>,
    path_bytes: u32,
    acl: Option<Arc<[Acl]>>,
}

impl OwnedEvent {
    fn of(number: u64, Event { kind, frame, path_bytes, acl }: Event<'_>) -> OwnedEvent {
        OwnedEvent { number, kind, frame: frame.into(), path_bytes, acl: acl.cloned() }
    }

    fn borrowed(&self) -> Event<'_> {
        Event { kind: self.kind, frame: &self.frame, path_bytes: self.path_bytes, acl: self.acl.as_ref() }
    }

    fn path(&self) -> &[u8] {
        &self.frame[self.frame.len() - self.path_bytes as usize..]
    }

    fn bytes(&self) -> usize {
        size_of::<OwnedEvent>() + self.frame.len()
    }
}

/// An event, for those who watch one path in any of these modes.
struct Kept {
    modes: u8,
    event: Rc<OwnedEvent>,
}

/// The events of one watched path. Its watchers take turns in rounds; what was there when a round began is forgotten when it ends.
#[derive(Default)]
struct Owed {
    events: VecDeque<Kept>,
    round_until: Option<u64>,
    next_conn: u64,
}

/// See the module heading.
#[derive(Default)]
pub(super) struct Arrears {
    paths: BTreeMap<u32, Owed>,
    /// Paths take turns, too, so that a lone watcher does not wait for a crowd.
    next_path: u32,
    /// The number of the last event that was kept.
    pub last: u64,
    bytes: usize,
}

impl Arrears {
    /// `paths`: each with the modes in which it is concerned.
    pub fn keep(&mut self, event: Event<'_>, paths: &[(u32, u8)]) {
        self.last += 1;
        let event = Rc::new(OwnedEvent::of(self.last, event));
        self.bytes += event.bytes() + paths.len() * size_of::<Kept>();
        for &(at, modes) in paths {
            self.paths.entry(at).or_default().events.push_back(Kept { modes, event: event.clone() });
        }
    }

    /// No watcher of the path needs events up to this number any more. Returns how many those were.
    pub fn forget(&mut self, at: u32, until: u64) -> u64 {
        let Some(owed) = self.paths.get_mut(&at) else { return 0 };
        let count = owed.events.partition_point(|kept| kept.event.number <= until);
        for kept in owed.events.drain(..count) {
            self.bytes -= size_of::<Kept>() + Rc::into_inner(kept.event).map_or(0, |event| event.bytes());
        }
        (owed.round_until, owed.next_conn) = (None, 0);
        if owed.events.is_empty() {
            self.paths.remove(&at);
        }
        count as u64
    }
}

impl Watches {
    /// What the kept events take in memory; 0 if there are none.
    pub fn arrears_bytes(&self) -> usize {
        self.arrears.bytes
    }

    /// Kept events are numbered, from 1.
    pub fn last_kept(&self) -> u64 {
        self.arrears.last
    }

    /// The work of finding out what the connection has to hear. 0: it has caught up.
    pub fn search_work(&self, conn: ConnId) -> u64 {
        let behind = self.conns.get(&conn.0).filter(|watching| watching.heard < self.arrears.last);
        behind.map_or(0, |watching| watching.paths.len().min(self.arrears.paths.len()) as u64 * STEP)
    }

    /// One step of the rounds, while events are kept: the connection that is to catch up next, if the step has found one, and its work.
    pub fn next_behind(&mut self) -> (Option<ConnId>, u64) {
        let Arrears { paths, next_path, last, .. } = &mut self.arrears;
        let Some((&at, owed)) = paths.range_mut(std::mem::take(next_path)..).next() else { return (None, STEP) };
        *next_path = at + 1;
        let (until, mut steps) = (*owed.round_until.get_or_insert(*last), 4);
        match self.paths.get(at).watchers.first_from(owed.next_conn) {
            Some(conn) if self.conns[&conn].heard < until => return (Some(ConnId(conn)), steps * STEP),
            Some(conn) => owed.next_conn = conn + 1,
            None => steps += self.arrears.forget(at, until),
        }
        (None, steps * STEP)
    }

    /// The connection needs none of the events that are kept now.
    pub fn skip(&mut self, conn: ConnId) {
        self.set_heard(conn.0, self.arrears.last);
    }

    fn set_heard(&mut self, conn: u64, number: u64) {
        self.conns.entry(conn).and_modify(|watching| watching.heard = number);
    }

    /// Gives the connection's events to `hear` in order, with their numbers, until their work is beyond `work_max`; `hear` returns its own.
    /// Returns the work, without that of [`Watches::search_work`].
    pub fn catch_up(&mut self, ConnId(conn): ConnId, work_max: u64, mut hear: impl FnMut(u64, Event<'_>) -> u64) -> u64 {
        let mut sources = self.sources(conn, usize::MAX);
        let mut merged: BinaryHeap<_> = sources.iter().enumerate().filter_map(|(index, source)| source.key(index)).collect();
        let (mut work, mut seen, mut told, mut used_up) = (0, 0, 0, Vec::new());
        // An event may come by several paths: never stop between these.
        while merged.peek().is_some_and(|Reverse((number, _))| work <= work_max || *number == seen)
            && let Some(Reverse((number, index))) = merged.pop()
        {
            let source = &mut sources[index];
            let kept = &source.events[source.next];
            let fired = source.modes & kept.modes;
            let mut hears = fired != 0 && told != number;
            if hears && fired == ANCHOR {
                let (found, lookups) = self.watches_above(kept.event.path(), conn);
                (hears, work) = (found, work + lookups * STEP + u64::from(kept.event.path_bytes));
            }
            if hears {
                (told, work) = (number, work + hear(number, kept.event.borrowed()));
            }
            if fired & ONE_SHOT != 0 {
                source.modes &= !(fired & ONE_SHOT);
                used_up.push((source.at, source.modes));
                work += 20 * STEP;
            }
            (source.next, seen, work) = (source.next + 1, number, work + STEP);
            merged.extend(source.key(index));
        }
        work += sources.len() as u64 * 4 * STEP;
        self.set_heard(conn, if merged.is_empty() { self.arrears.last } else { seen });
        used_up.into_iter().for_each(|(at, modes)| self.set(at, conn, modes));
        work
    }

    /// Whether fewer than so many of the connection's paths have kept events.
    pub fn owes_on_fewer(&self, conn: ConnId, paths: usize) -> bool {
        self.sources(conn.0, paths).len() < paths
    }

    /// Up to `most` of these, found from the side that has fewer paths.
    fn sources(&self, conn: u64, most: usize) -> Vec<Source<'_>> {
        let Some(watching) = self.conns.get(&conn).filter(|watching| watching.heard < self.arrears.last) else { return Vec::new() };
        let owed = &self.arrears.paths;
        let source = |&at: &u32| {
            let events = &owed.get(&at)?.events;
            let next = events.partition_point(|kept| kept.event.number <= watching.heard);
            Some(Source { at, modes: self.modes(at, conn), events, next })
        };
        if watching.paths.len() < owed.len() {
            watching.paths.iter().filter_map(source).take(most).collect()
        } else {
            owed.keys().filter(|at| watching.paths.contains(at)).filter_map(source).take(most).collect()
        }
    }
}

/// How one connection watches one path, and how far it has come in its events.
struct Source<'a> {
    at: u32,
    modes: u8,
    events: &'a VecDeque<Kept>,
    next: usize,
}

impl Source<'_> {
    /// Its place among all sources, of which it has this index; None at its end.
    fn key(&self, index: usize) -> Option<Reverse<(u64, usize)>> {
        self.events.get(self.next).filter(|_| self.modes != 0).map(|kept| Reverse((kept.event.number, index)))
    }
}
