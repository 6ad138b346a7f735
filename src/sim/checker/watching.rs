//! Models the watches of one connection and computes which events are due, in order, from the
//! changes committed between two frames. An extra, late or wrong event is a violation.

use super::violated;
use crate::model::access::{READ, permits};
use crate::model::{Ids, Model, WatchTrigger, WatchTriggerKind, parent};
use crate::request::WatchLists;
use falconer_wire::record::event;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

/// Watch mode bits. ZooKeeper keeps two tables, and a persistent watch is in both.
const DATA: u8 = 1;
const CHILD: u8 = 2;
const PERSISTENT: u8 = 4;
const RECURSIVE: u8 = 8;

/// The kind of watch that a request registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CheckedWatchMode {
    Data,
    Child,
    Persistent,
    Recursive,
}

/// An expected event. It is optional if it is uncertain which identities the server knew.
#[derive(Debug)]
struct DueEvent {
    zxid: Zxid,
    kind: i32,
    path: Rc<str>,
    must: bool,
}

/// The expected watch state of one connection.
pub(super) struct ExpectedWatches {
    paths: BTreeMap<Rc<str>, u8>,
    recursive: usize,
    due: VecDeque<DueEvent>,
    /// Events suppressed because the client may not read the node.
    hidden: Vec<(Zxid, Rc<str>)>,
    /// Events up to this zxid have been collected in `due`.
    upto: Zxid,
    /// The number of the first watch trigger after `upto`. Valid while any watch is registered.
    next_notice: u64,
    /// Events without a zxid, which a setWatches produces before its reply.
    caught_up: Vec<(i32, String)>,
    ids: Ids,
    /// The identities before the last auth response, kept while the zxid of the change is unknown.
    ids_before: Option<Ids>,
}

impl ExpectedWatches {
    pub(super) fn new(ids: Ids) -> ExpectedWatches {
        ExpectedWatches {
            paths: BTreeMap::new(),
            recursive: 0,
            due: VecDeque::new(),
            hidden: Vec::new(),
            upto: Zxid::ZERO,
            next_notice: 0,
            caught_up: Vec::new(),
            ids,
            ids_before: None,
        }
    }

    /// Handles an auth response. Later events are filtered by these identities.
    pub(super) fn authenticated(&mut self, ids: Ids) {
        let before = std::mem::replace(&mut self.ids, ids);
        self.ids_before.get_or_insert(before);
    }

    /// Collects the events due up to `zxid`.
    pub(super) fn advance(&mut self, model: &Model, zxid: Zxid) {
        while !self.paths.is_empty()
            && let Some(notice) = model.notice_at(self.next_notice)
            && notice.zxid <= zxid
        {
            self.next_notice += 1;
            self.trigger(notice);
        }
        self.upto = self.upto.max(zxid);
        self.ids_before = None;
    }

    fn trigger(&mut self, notice: &WatchTrigger) {
        let path = &notice.path;
        let (kind, child) = match notice.kind {
            WatchTriggerKind::Created => (event::NODE_CREATED, true),
            WatchTriggerKind::Deleted => (event::NODE_DELETED, true),
            WatchTriggerKind::Changed => (event::NODE_DATA_CHANGED, false),
        };
        let above = self.recursive > 0 && self.recursive_above(path);
        let notified = self.consume(path, DATA | PERSISTENT | RECURSIVE, DATA) || above;
        let notified_of_children =
            kind == event::NODE_DELETED && self.consume(path, CHILD | PERSISTENT, CHILD);
        if notified || notified_of_children {
            self.owe(notice.zxid, kind, path, &notice.acl);
        }
        if child
            && let Some(parent) = parent(path)
            && self.consume(parent, CHILD | PERSISTENT, CHILD)
        {
            self.owe(
                notice.zxid,
                event::NODE_CHILDREN_CHANGED,
                parent,
                &notice.parent_acl,
            );
        }
    }

    /// Returns whether `path` is watched in one of `modes`, and removes the one-shot watch.
    fn consume(&mut self, path: &str, modes: u8, one_shot: u8) -> bool {
        let Some(have) = self.paths.get_mut(path) else {
            return false;
        };
        let found = *have & modes != 0;
        *have &= !one_shot;
        if *have == 0 {
            self.paths.remove(path);
        }
        found
    }

    fn recursive_above(&self, path: &str) -> bool {
        std::iter::successors(parent(path), |above| parent(above))
            .any(|above| self.paths.get(above).is_some_and(|m| m & RECURSIVE != 0))
    }

    fn owe(&mut self, zxid: Zxid, kind: i32, path: &str, acl: &[falconer_wire::record::Acl]) {
        let must = permits(acl, self.ids_before.as_ref().unwrap_or(&self.ids), READ);
        if must || permits(acl, &self.ids, READ) {
            self.due.push_back(DueEvent {
                zxid,
                kind,
                path: path.into(),
                must,
            });
        } else {
            self.hidden.push((zxid, path.into()));
        }
    }

    /// Checks a received event. The caller must have advanced to its zxid.
    pub(super) fn event(&mut self, zxid: Zxid, kind: i32, path: &str) {
        while let Some(due) = self.due.pop_front() {
            if due.zxid == zxid && due.kind == kind && *due.path == *path {
                return;
            }
            if due.must {
                let id = if due.zxid < zxid && *due.path != *path {
                    "W7"
                } else {
                    "W4"
                };
                violated(
                    id,
                    format_args!("received event {kind} of {path} at {zxid}, expected {due:?}"),
                );
            }
        }
        let hidden = self
            .hidden
            .iter()
            .any(|(at, of)| *at == zxid && **of == *path);
        let (id, why) = if hidden {
            ("W6", "the client lacks read permission")
        } else {
            ("W2", "no watch is registered")
        };
        violated(
            id,
            format_args!("event {kind} of {path} at {zxid} is not due: {why}"),
        );
    }

    /// Records a catch-up event, which has no zxid.
    pub(super) fn catch_up(&mut self, kind: i32, path: &str) {
        self.caught_up.push((kind, path.into()));
    }

    /// Asserts that no event is outstanding.
    pub(super) fn none_due(&mut self, id: &str, zxid: Zxid) {
        if let Some(due) = self.due.iter().find(|due| due.must) {
            violated(
                id,
                format_args!("a client saw {zxid} without an earlier event: {due:?}"),
            );
        }
        self.due.clear();
        self.hidden.clear();
        if let Some((kind, path)) = self.caught_up.first() {
            violated(
                "W3",
                format_args!("unexpected catch-up event {kind} of {path}"),
            );
        }
    }

    /// Registers a watch as of the current zxid.
    pub(super) fn register(&mut self, model: &Model, path: &str, mode: CheckedWatchMode) {
        if self.paths.is_empty() {
            self.next_notice = model.notices_after(self.upto);
        }
        let bit = match mode {
            CheckedWatchMode::Data => DATA,
            CheckedWatchMode::Child => CHILD,
            CheckedWatchMode::Persistent => PERSISTENT,
            CheckedWatchMode::Recursive => RECURSIVE,
        };
        let have = self.paths.entry(path.into()).or_default();
        self.recursive += usize::from(bit == RECURSIVE && *have & RECURSIVE == 0);
        *have |= bit;
    }

    /// Returns the mode bits for a `WatcherType` of the protocol.
    fn named(kind: i32) -> u8 {
        match kind {
            1 => CHILD,
            2 => DATA,
            3 => DATA | CHILD | PERSISTENT | RECURSIVE,
            4 => PERSISTENT,
            5 => RECURSIVE,
            _ => 0,
        }
    }

    /// Whether the path is watched in a mode that `kind` names.
    pub(super) fn has(&self, path: &str, kind: i32) -> bool {
        self.paths
            .get(path)
            .is_some_and(|have| have & ExpectedWatches::named(kind) != 0)
    }

    /// Removes the watches of type `kind`. Returns false if there were none.
    pub(super) fn remove(&mut self, path: &str, kind: i32) -> bool {
        if !self.has(path, kind) {
            return false;
        }
        let have = self.paths.get_mut(path).expect("just seen");
        let named = ExpectedWatches::named(kind);
        self.recursive -= usize::from(*have & named & RECURSIVE != 0);
        *have &= !named;
        if *have == 0 {
            self.paths.remove(path);
        }
        true
    }

    /// Checks the catch-up events of a setWatches and registers its remaining watches, at the
    /// current zxid. `ids` are the client's identities at the time of the request.
    pub(super) fn set(&mut self, model: &Model, lists: &WatchLists, ids: &Ids) -> usize {
        let zxid = self.upto;
        let mut notified = Vec::new();
        let mut arm = Vec::new();
        let since = lists.relative_zxid;
        let at = |path: &str| model.changed_at(if path.is_empty() { "/" } else { path }, zxid);
        for path in &lists.data {
            match at(path) {
                None => notified.push((event::NODE_DELETED, path.clone())),
                Some((mzxid, _)) if mzxid > since => {
                    notified.push((event::NODE_DATA_CHANGED, path.clone()))
                }
                Some(_) => arm.push((path, CheckedWatchMode::Data)),
            }
        }
        for path in &lists.exist {
            match at(path) {
                Some(_) => notified.push((event::NODE_CREATED, path.clone())),
                None => arm.push((path, CheckedWatchMode::Data)),
            }
        }
        for path in &lists.child {
            match at(path) {
                None => notified.push((event::NODE_DELETED, path.clone())),
                Some((_, pzxid)) if pzxid > since => {
                    notified.push((event::NODE_CHILDREN_CHANGED, path.clone()))
                }
                Some(_) => arm.push((path, CheckedWatchMode::Child)),
            }
        }
        arm.extend(
            lists
                .persistent
                .iter()
                .map(|path| (path, CheckedWatchMode::Persistent)),
        );
        arm.extend(
            lists
                .recursive
                .iter()
                .map(|path| (path, CheckedWatchMode::Recursive)),
        );
        let came = std::mem::take(&mut self.caught_up);
        // A client gets no events for nodes that it may not read.
        notified.retain(|(_, path)| {
            let acl = model.acl_at(if path.is_empty() { "/" } else { path }, zxid);
            acl.is_none_or(|acl| permits(acl, ids, READ))
        });
        if came != notified {
            violated(
                "W3",
                format_args!(
                    "{lists:?} at {zxid} must trigger {notified:?}, but triggered {came:?}"
                ),
            );
        }
        for (path, mode) in arm {
            self.register(model, path, mode);
        }
        notified.len()
    }
}
