//! Predicts the watch events of a trace from its requests, in their order.
//!
//! It also adds the dependencies that make a concurrent replay cause the same events: a write waits
//! for the requests that set or removed the watches on its path, and these wait for earlier writes.

use super::events::{EventKey, ExpectedEvent};
use crate::trace::{Form, OpKind, TraceOp, TraceRequest, path_and_ancestors, split_path};
use crate::workload::SequenceNames;
use falconer_wire::code::Code;
use falconer_wire::record::event;
use std::collections::{BTreeMap, HashMap, HashSet};

#[derive(Clone, Copy, PartialEq)]
enum WatchKind {
    Data,
    Child,
    Persistent,
    Recursive,
}

impl WatchKind {
    /// Returns the watch that an operation has set.
    fn set_by(op: &TraceOp) -> Option<WatchKind> {
        match (op.kind, Code(op.code)) {
            (OpKind::AddWatch, Code::OK) if op.watch_type == 0 => Some(WatchKind::Persistent),
            (OpKind::AddWatch, Code::OK) => Some(WatchKind::Recursive),
            _ if !op.watch => None,
            (OpKind::Get | OpKind::Exists, Code::OK) => Some(WatchKind::Data),
            (OpKind::Exists, Code::NO_NODE) => Some(WatchKind::Data),
            (OpKind::Get, Code::NO_NODE) if op.sent_as.is_some() => Some(WatchKind::Data),
            (OpKind::List | OpKind::List2, Code::OK) => Some(WatchKind::Child),
            _ => None,
        }
    }

    /// Returns whether the type of a removeWatches includes this kind.
    fn has_type(self, watch_type: i32) -> bool {
        matches!(
            (watch_type, self),
            (1, WatchKind::Child)
                | (2, WatchKind::Data)
                | (3, _)
                | (4, WatchKind::Persistent)
                | (5, WatchKind::Recursive)
        )
    }

    fn is_fired_by(self, event_kind: i32, is_on_ancestor: bool) -> bool {
        match self {
            WatchKind::Recursive => event_kind != event::NODE_CHILDREN_CHANGED,
            _ if is_on_ancestor => false,
            WatchKind::Data => event_kind != event::NODE_CHILDREN_CHANGED,
            WatchKind::Child => matches!(
                event_kind,
                event::NODE_CHILDREN_CHANGED | event::NODE_DELETED
            ),
            WatchKind::Persistent => true,
        }
    }

    fn is_one_shot(self) -> bool {
        matches!(self, WatchKind::Data | WatchKind::Child)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum WatchState {
    Set,
    /// A multiRead asked for it, and the server does not announce that it honours that.
    MaybeSet,
    /// It is kept so that a later write waits for the removal.
    Removed,
}

struct Watch {
    lane: u32,
    kind: WatchKind,
    state: WatchState,
    /// The number of the lane's request that caused the state.
    request: u64,
}

#[derive(Clone, Default)]
struct Watcher {
    requests: u64,
    last_write: u64,
    paths: HashSet<String>,
    /// By lane, the latest write that fired one of its watches.
    fired_by: BTreeMap<u32, u64>,
}

/// The request that is being added, and what it waits for and causes.
struct Effects {
    lane: u32,
    number: u64,
    form: Form,
    after: BTreeMap<u32, u64>,
    events: Vec<ExpectedEvent>,
}

impl Effects {
    fn wait_for(&mut self, lane: u32, number: u64) {
        if lane != self.lane && number > 0 {
            let known = self.after.entry(lane).or_default();
            *known = number.max(*known);
        }
    }
}

pub(super) struct WatchModel {
    /// Names nodes as the server will, except that sequential nodes keep their recorded numbers.
    names: SequenceNames,
    watches: HashMap<String, Vec<Watch>>,
    lanes: Vec<Watcher>,
    has_multi_watches: bool,
}

impl WatchModel {
    pub(super) fn new(root: String, lanes: usize, has_multi_watches: bool) -> WatchModel {
        WatchModel {
            names: SequenceNames::new(root),
            watches: HashMap::new(),
            lanes: vec![Watcher::default(); lanes],
            has_multi_watches,
        }
    }

    /// Adds the next request of the trace, and returns the events that it causes.
    pub(super) fn add(&mut self, request: &mut TraceRequest) -> Vec<ExpectedEvent> {
        self.lanes[request.lane as usize].requests += 1;
        let mut effects = Effects {
            lane: request.lane,
            number: self.lanes[request.lane as usize].requests,
            form: request.form,
            after: BTreeMap::new(),
            events: Vec::new(),
        };
        if request.changes_tree() {
            self.lanes[request.lane as usize].last_write = effects.number;
            for op in &request.ops {
                self.on_write(op, &mut effects);
            }
            for op in request.final_deletes() {
                self.names.remove(&op.path);
            }
        }
        for op in &request.ops {
            if let Some(kind) = WatchKind::set_by(op) {
                self.set(op, kind, &mut effects);
            } else if op.kind == OpKind::RemoveWatches {
                let paths = [self.path_of(op)];
                self.remove(
                    &paths,
                    |kind| op.is_ok() && kind.has_type(op.watch_type),
                    &mut effects,
                );
            }
        }
        if request.form == Form::Close {
            let paths = Vec::from_iter(self.lanes[request.lane as usize].paths.iter().cloned());
            self.remove(&paths, |_| true, &mut effects);
        }
        request.after.extend(effects.after);
        effects.events
    }

    /// Forgets the watches that a lane's first `completed` requests have removed.
    pub(super) fn forget_removed(&mut self, lane: u32, completed: u64) {
        self.lanes[lane as usize].paths.retain(|path| {
            let Some(watches) = self.watches.get_mut(path) else {
                return false;
            };
            watches.retain(|watch| {
                watch.lane != lane
                    || watch.state != WatchState::Removed
                    || watch.request > completed
            });
            let is_watched = watches.iter().any(|watch| watch.lane == lane);
            if watches.is_empty() {
                self.watches.remove(path);
            }
            is_watched
        });
    }

    fn path_of(&self, op: &TraceOp) -> String {
        let mut path = String::new();
        self.names.write_path(&op.path, &mut path);
        path
    }

    fn set(&mut self, op: &TraceOp, kind: WatchKind, effects: &mut Effects) {
        if !kind.is_one_shot() {
            for (lane, other) in (0..).zip(&self.lanes) {
                effects.wait_for(lane, other.last_write);
            }
        }
        let path = self.path_of(op);
        let lane = effects.lane;
        self.lanes[lane as usize].paths.insert(path.clone());
        let watches = self.watches.entry(path).or_default();
        let earlier = watches
            .extract_if(.., |watch| watch.lane == lane && watch.kind == kind)
            .next();
        let was_set = earlier.is_some_and(|watch| watch.state == WatchState::Set);
        let state = if was_set || self.has_multi_watches || effects.form == Form::Single {
            WatchState::Set
        } else {
            WatchState::MaybeSet
        };
        watches.push(Watch {
            lane,
            kind,
            state,
            request: effects.number,
        });
    }

    fn remove(
        &mut self,
        paths: &[String],
        is_included: impl Fn(WatchKind) -> bool,
        effects: &mut Effects,
    ) {
        for (lane, number) in std::mem::take(&mut self.lanes[effects.lane as usize].fired_by) {
            effects.wait_for(lane, number);
        }
        for path in paths {
            for watch in self.watches.get_mut(path).into_iter().flatten() {
                if watch.lane == effects.lane
                    && watch.state != WatchState::Removed
                    && is_included(watch.kind)
                {
                    watch.state = WatchState::Removed;
                    watch.request = effects.number;
                }
            }
        }
    }

    fn on_write(&mut self, op: &TraceOp, effects: &mut Effects) {
        let event_kind = match op.kind {
            OpKind::Create | OpKind::Create2 => event::NODE_CREATED,
            OpKind::Delete => event::NODE_DELETED,
            OpKind::Set => event::NODE_DATA_CHANGED,
            _ => return,
        };
        if op.sequential {
            self.names.insert(&op.path, &op.path);
        }
        if self.watches.is_empty() {
            return;
        }
        let path = self.path_of(op);
        self.fire(event_kind, &path, effects);
        if let Some((parent, _)) = split_path(&path).filter(|_| op.kind != OpKind::Set) {
            self.fire(event::NODE_CHILDREN_CHANGED, parent, effects);
        }
    }

    fn fire(&mut self, event_kind: i32, path: &str, effects: &mut Effects) {
        let mut fired: Vec<(u32, WatchState)> = Vec::new();
        for watched in path_and_ancestors(path) {
            let Some(watches) = self.watches.get_mut(watched) else {
                continue;
            };
            let mut spent_lanes = Vec::new();
            watches.retain(|watch| {
                if !watch.kind.is_fired_by(event_kind, watched != path) {
                    return true;
                }
                effects.wait_for(watch.lane, watch.request);
                if watch.state == WatchState::Removed {
                    return true;
                }
                fired.push((watch.lane, watch.state));
                spent_lanes.extend(watch.kind.is_one_shot().then_some(watch.lane));
                !watch.kind.is_one_shot()
            });
            for lane in spent_lanes {
                if watches.iter().all(|watch| watch.lane != lane) {
                    self.lanes[lane as usize].paths.remove(watched);
                }
            }
            if watches.is_empty() {
                self.watches.remove(watched);
            }
        }
        fired.sort_by_key(|(lane, state)| (*lane, *state != WatchState::Set));
        let mut previous_lane = None;
        for (lane, state) in fired {
            // ZooKeeper sends one event for all watches of a session, and Keeper one for each.
            let is_repeated = previous_lane.replace(lane) == Some(lane);
            let is_closing = lane == effects.lane && effects.form == Form::Close;
            self.lanes[lane as usize]
                .fired_by
                .insert(effects.lane, effects.number);
            effects.events.push(ExpectedEvent {
                lane,
                key: EventKey::new(event_kind, path),
                is_optional: state == WatchState::MaybeSet || is_repeated || is_closing,
            });
        }
    }
}
