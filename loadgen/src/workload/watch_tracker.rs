//! The watches of a worker's connections. A *standing* watch lasts for the run: if it is one-shot,
//! it is set again after it fires. A step of a task may set further one-shot watches. All are
//! restored with `setWatches` when their session resumes, as client libraries do.
//!
//! Verifies that no event is unexpected or duplicated, that an event precedes any response that
//! shows its change, and that none of a standing watch is missing at the end.

use crate::group::WatchKind;
use crate::operation::{OpTiming, Reply};
use crate::stats::{Violation, ViolationKind};
use crate::trace::split_path;
use crate::workload::ConnectionHandle;
use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, write_i32, write_string};
use falconer_wire::record::Stat;
use falconer_wire::record::event::{
    NODE_CHILDREN_CHANGED, NODE_CREATED, NODE_DATA_CHANGED, NODE_DELETED,
};
use falconer_wire::request::{Request, SetWatches, StringList};
use falconer_wire::response::{Response, WatchEvent};
use hashbrown::HashMap;

/// Wire values of the `addWatch` modes.
const PERSISTENT: i32 = 0;
const PERSISTENT_RECURSIVE: i32 = 1;

impl WatchKind {
    fn is_one_shot(self) -> bool {
        !matches!(self, WatchKind::Persistent | WatchKind::Recursive)
    }

    /// Returns whether an event of the watched node itself fires the watch.
    fn fires_for(self, event: i32) -> bool {
        match self {
            WatchKind::Child => matches!(event, NODE_CHILDREN_CHANGED | NODE_DELETED),
            WatchKind::Persistent => true,
            _ => event != NODE_CHILDREN_CHANGED,
        }
    }
}

/// A request that sets or checks a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WatchRequest {
    /// Sets the watch at this index.
    Set(u32),
    /// Reads the watched node's current state without setting a watch.
    Read(u32),
    /// Restores all watches on a new connection.
    Restore,
}

/// What a watch can tell of its node's changes: the version, the `cversion`, their sum for a
/// persistent watch, or 1 if the node exists and 0 if not.
type ChangeCounter = i64;

/// A standing watch of one connection.
pub(crate) struct Watch {
    pub kind: WatchKind,
    /// In a mix, the offset of a key, or else the index of a neighbour.
    pub at: usize,
    pub path: String,
    /// True while the watch is registered on the server.
    set: bool,
    /// For a one-shot watch, the change counter when it was set. For a persistent watch, the
    /// counter minus the events received by then.
    seen: Option<ChangeCounter>,
    /// Events received since the watch was set or restored.
    events: i64,
}

impl Watch {
    /// Returns the offset of the key that a mix watches.
    pub(crate) fn key(&self) -> Option<usize> {
        matches!(self.kind, WatchKind::Data | WatchKind::Persistent).then_some(self.at)
    }

    fn request(&self, asked: WatchRequest) -> Request<'_> {
        let path = self.path.as_str().into();
        match (asked, self.kind) {
            (WatchRequest::Read(_) | WatchRequest::Restore, _) => {
                Request::Exists { path, watch: false }
            }
            (_, WatchKind::Data) => Request::GetData { path, watch: true },
            (_, WatchKind::Child) => Request::GetChildren2 { path, watch: true },
            (_, WatchKind::Exist) => Request::Exists { path, watch: true },
            (_, WatchKind::Persistent) => Request::AddWatch {
                path,
                mode: PERSISTENT,
            },
            (_, WatchKind::Recursive) => Request::AddWatch {
                path,
                mode: PERSISTENT_RECURSIVE,
            },
        }
    }

    fn counter(&self, stat: Option<&Stat>) -> ChangeCounter {
        match (self.kind, stat) {
            (WatchKind::Exist, _) => stat.is_some().into(),
            (_, None) => -1,
            (WatchKind::Data, Some(stat)) => stat.version.into(),
            (WatchKind::Child, Some(stat)) => stat.cversion.into(),
            (_, Some(stat)) => i64::from(stat.version) + i64::from(stat.cversion),
        }
    }

    /// Compares the node's current counter with the events that have arrived.
    fn on_read(&mut self, shown: ChangeCounter) -> Result<(), Violation> {
        if !self.set {
            return Ok(());
        }
        let changes = shown - *self.seen.get_or_insert(shown - self.events);
        let kind = match changes.cmp(&self.events) {
            std::cmp::Ordering::Equal => return Ok(()),
            std::cmp::Ordering::Less if !self.kind.is_one_shot() => ViolationKind::DuplicateEvent,
            _ => ViolationKind::LostEvent,
        };
        let events = match self.events {
            0 => "no event".into(),
            count => format!("{count} events"),
        };
        let text = format!(
            "{:?} watch of {}: {changes} changes, and {events}",
            self.kind, self.path
        );
        Err(Violation::new(kind, text))
    }

    /// Counts an event that has fired the watch.
    fn on_event(&mut self, slot: u32, event: &WatchEvent<'_>) -> Fired {
        let is_own = event.path == self.path;
        let is_structural = is_structural(event.kind);
        let is_of_child = || split_path(&event.path).is_some_and(|(parent, _)| parent == self.path);
        // The counter shows no other change of a descendant.
        if is_own || (is_structural && is_of_child()) {
            self.events += 1;
        }
        let change = self.key().zip(self.seen.map(|seen| seen + self.events));
        let renewal = self.kind.is_one_shot().then_some(WatchRequest::Set(slot));
        self.set = renewal.is_none();
        // The counter of a new node starts again.
        if renewal.is_some() || (is_own && is_structural) {
            self.seen = None;
            self.events = 0;
        }
        Fired { change, renewal }
    }
}

fn is_structural(event: i32) -> bool {
    matches!(event, NODE_CREATED | NODE_DELETED)
}

/// A standing watch that has fired.
pub(crate) struct Fired {
    /// In a mix, the key's offset and its new version.
    pub change: Option<(usize, i64)>,
    /// The request that sets the watch again.
    pub renewal: Option<WatchRequest>,
}

/// The data, if it was asked for, and the Stat of a watched node.
type Shown<'a> = (Option<&'a [u8]>, Stat);

#[derive(Default)]
struct SessionWatches {
    standing: Vec<Watch>,
    /// By path, the watches that the server has: the kind, and the slot of a standing one.
    registered: HashMap<String, Vec<(WatchKind, Option<u32>)>>,
    has_recursive: bool,
    is_drained: bool,
}

/// The watches of one worker's connections.
pub(crate) struct WatchTracker {
    of: Vec<SessionWatches>,
}

impl WatchTracker {
    /// `wanted` lists the kind, target index and path of each connection's standing watches.
    pub(crate) fn new(wanted: Vec<Vec<(WatchKind, usize, String)>>) -> WatchTracker {
        let watch = |(kind, at, path)| Watch {
            kind,
            at,
            path,
            set: false,
            seen: None,
            events: 0,
        };
        let session = |list: Vec<(WatchKind, usize, String)>| SessionWatches {
            has_recursive: list.iter().any(|(kind, ..)| *kind == WatchKind::Recursive),
            standing: list.into_iter().map(watch).collect(),
            ..SessionWatches::default()
        };
        let of = wanted.into_iter().map(session).collect();
        WatchTracker { of }
    }

    pub(crate) fn watch(&mut self, index: usize, slot: u32) -> &mut Watch {
        &mut self.of[index].standing[slot as usize]
    }

    /// Returns the requests that restore the watches of a session that is opened or resumed.
    pub(crate) fn opened(&mut self, index: usize, resumed: bool) -> Vec<WatchRequest> {
        let session = &mut self.of[index];
        session
            .registered
            .retain(|_, watches| resumed && !watches.is_empty());
        let mut requests =
            Vec::from_iter((!session.registered.is_empty()).then_some(WatchRequest::Restore));
        for (watch, slot) in session.standing.iter_mut().zip(0..) {
            watch.set &= resumed;
            watch.events = 0;
            // A persistent watch misses the changes of an outage, so it counts from here.
            if watch.set && !watch.kind.is_one_shot() {
                requests.push(WatchRequest::Read(slot));
            }
            watch
                .seen
                .take_if(|_| !watch.set || !watch.kind.is_one_shot());
        }
        requests
    }

    /// Returns the requests that set the standing watches which the server lacks.
    pub(crate) fn unset(&self, index: usize) -> Vec<WatchRequest> {
        let slots = self.of[index].standing.iter().zip(0..);
        let unset = slots.filter(|(watch, _)| !watch.set);
        unset.map(|(_, slot)| WatchRequest::Set(slot)).collect()
    }

    pub(crate) fn send_request<S>(
        &self,
        handle: &mut ConnectionHandle<'_, S>,
        asked: WatchRequest,
        context: S,
    ) {
        *handle.running += 1;
        let timing = OpTiming::at(handle.now_ns);
        match asked {
            WatchRequest::Restore => self.restore(handle, context, timing),
            WatchRequest::Set(slot) | WatchRequest::Read(slot) => {
                let watch = &self.of[handle.index].standing[slot as usize];
                handle.send(&watch.request(asked), context, timing);
            }
        }
    }

    fn restore<S>(&self, handle: &mut ConnectionHandle<'_, S>, context: S, timing: OpTiming) {
        let list = |wanted: WatchKind| {
            let all = self.of[handle.index].registered.iter();
            let paths = all.filter(|(_, list)| list.iter().any(|(kind, _)| *kind == wanted));
            let mut raw = Vec::new();
            write_i32(&mut raw, paths.clone().count() as i32);
            for (path, _) in paths {
                write_string(&mut raw, path);
            }
            raw
        };
        use WatchKind::{Child, Data, Exist, Persistent, Recursive};
        let [data, exist, child, persistent, recursive] =
            [Data, Exist, Child, Persistent, Recursive].map(list);
        let read = |raw| StringList::from_encoded(raw).expect("just encoded");
        let set = SetWatches {
            relative_zxid: handle.session.ticket().last_zxid,
            data: read(&data),
            exist: read(&exist),
            child: read(&child),
            persistent: read(&persistent),
            persistent_recursive: read(&recursive),
        };
        // Servers without persistent watches support only `setWatches`.
        let newer = !set.persistent.is_empty() || !set.persistent_recursive.is_empty();
        let request = if newer {
            Request::SetWatches2(set)
        } else {
            Request::SetWatches(set)
        };
        handle.send(&request, context, timing);
    }

    /// Checks the response to a request of [`WatchTracker::send_request`]. Returns the node, if it
    /// shows one.
    pub(crate) fn on_reply<'a, S>(
        &mut self,
        handle: &mut ConnectionHandle<'_, S>,
        reply: &Reply<'a, WatchRequest>,
        context: fn(WatchRequest) -> S,
    ) -> Result<Option<Shown<'a>>, Violation> {
        let asked = reply.context;
        let (WatchRequest::Set(slot) | WatchRequest::Read(slot)) = asked else {
            return match reply.err {
                Code::OK => Ok(None),
                code => Err(handle.bad_code("setWatches", code)),
            };
        };
        let watch = self.watch(handle.index, slot);
        let request = watch.request(asked);
        let operation = || format!("{:?} watch of {}", watch.kind, watch.path);
        let shown = match (reply.err, &request) {
            (Code::NO_NODE, Request::Exists { .. }) | (Code::OK, Request::AddWatch { .. }) => None,
            (Code::OK, _) => {
                match Response::decode(request.opcode(), &mut JuteReader::new(reply.body)) {
                    Ok(Response::Data(data, stat)) => Some((Some(data.unwrap_or_default()), stat)),
                    Ok(Response::Stat(stat) | Response::Children(_, stat)) => Some((None, stat)),
                    _ => {
                        return Err(Violation::malformed(operation()));
                    }
                }
            }
            (code, _) => return Err(handle.bad_code(&operation(), code)),
        };
        let counter = watch.counter(shown.as_ref().map(|(_, stat)| stat));
        if asked == WatchRequest::Read(slot) {
            watch.on_read(counter)?;
        } else if let Some(next) = self.on_set(handle.index, slot, counter) {
            self.send_request(handle, next, context(next));
        }
        Ok(shown)
    }

    /// Returns the request that reads the first counter of a persistent watch.
    fn on_set(&mut self, index: usize, slot: u32, shown: ChangeCounter) -> Option<WatchRequest> {
        let session = &mut self.of[index];
        let watch = &mut session.standing[slot as usize];
        watch.set = true;
        watch.seen = watch.kind.is_one_shot().then_some(shown);
        let kind = match watch.kind {
            // On an existing node, it is the same as a watch that `getData` sets.
            WatchKind::Exist if shown == 1 => WatchKind::Data,
            kind => kind,
        };
        let registered = session.registered.entry_ref(watch.path.as_str());
        registered.or_default().push((kind, Some(slot)));
        watch.seen.is_none().then_some(WatchRequest::Read(slot))
    }

    /// Notes a one-shot watch that a step has set.
    pub(crate) fn register(&mut self, index: usize, kind: WatchKind, path: String) {
        let registered = self.of[index].registered.entry(path).or_default();
        if !registered.contains(&(kind, None)) {
            registered.push((kind, None));
        }
    }

    /// Checks a response that shows `key` at `version`: if this connection watches the key, the
    /// event must already have arrived.
    pub(crate) fn shown(
        &mut self,
        index: usize,
        key: usize,
        version: i32,
    ) -> Result<(), Violation> {
        let mut standing = self.of[index].standing.iter_mut();
        let watch = standing.find(|watch| watch.kind == WatchKind::Data && watch.at == key);
        watch.map_or(Ok(()), |watch| watch.on_read(version.into()))
    }

    /// Checks the response to a write: the connection's one-shot watches must already have fired.
    pub(crate) fn on_written(
        &self,
        index: usize,
        path: &str,
        changes_parent: bool,
    ) -> Result<(), Violation> {
        let waits = |path: &str, event| {
            let mut watches = self.of[index].registered.get(path).into_iter().flatten();
            watches.any(|(kind, _)| kind.is_one_shot() && kind.fires_for(event))
        };
        let of_parent = split_path(path).filter(|_| changes_parent);
        if waits(path, NODE_DATA_CHANGED)
            || of_parent.is_some_and(|(parent, _)| waits(parent, NODE_CHILDREN_CHANGED))
        {
            let text = format!("{path}: a write changed a watched node, and no event came first");
            return Err(Violation::new(ViolationKind::LostEvent, text));
        }
        Ok(())
    }

    /// Handles an event. The server sends one for all watches of the session that a change fires.
    pub(crate) fn on_event(
        &mut self,
        index: usize,
        event: &WatchEvent<'_>,
        resumed: bool,
    ) -> Result<Vec<Fired>, Violation> {
        let session = &mut self.of[index];
        let mut fired = Vec::new();
        // `setWatches` reports a deletion once for each kind of watch.
        let mut is_expected = resumed && event.kind == NODE_DELETED;
        let next = |path: &&str| {
            path.rfind('/')
                .filter(|_| session.has_recursive)
                .map(|end| &event.path[..end])
        };
        for path in std::iter::successors(Some(&*event.path), next) {
            let Some(watches) = session.registered.get_mut(path) else {
                continue;
            };
            watches.retain(|(kind, slot)| {
                let is_in_reach = path == event.path || *kind == WatchKind::Recursive;
                let fires = is_in_reach && kind.fires_for(event.kind);
                is_expected |= fires;
                if let Some(slot) = slot.filter(|_| fires) {
                    fired.push(session.standing[slot as usize].on_event(slot, event));
                }
                !(fires && kind.is_one_shot())
            });
            // A standing watch is about to be set again, and can reuse the entry.
            if watches.is_empty() && (fired.is_empty() || is_structural(event.kind)) {
                session.registered.remove(path);
            }
        }
        if !is_expected {
            let text = format!("unexpected or duplicate event for {}", event.path);
            return Err(Violation::new(ViolationKind::DuplicateEvent, text));
        }
        Ok(fired)
    }

    /// Returns the final checks to send before the connection closes. Later calls return `None`.
    pub(crate) fn drain_checks(&mut self, index: usize) -> Option<Vec<WatchRequest>> {
        let session = &mut self.of[index];
        let slots = 0..session.standing.len() as u32;
        let is_first = !std::mem::replace(&mut session.is_drained, true);
        is_first.then(|| slots.map(WatchRequest::Read).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ViolationKind::{DuplicateEvent, LostEvent};

    fn tracker(kind: WatchKind) -> WatchTracker {
        WatchTracker::new(vec![vec![(kind, 3, "/k".into())]])
    }

    fn fire(tracker: &mut WatchTracker, kind: i32, path: &str) -> Result<Vec<Fired>, Violation> {
        let (state, path) = (3, path.into());
        tracker.on_event(0, &WatchEvent { kind, state, path }, false)
    }

    fn read(tracker: &mut WatchTracker, counter: i64) -> Option<ViolationKind> {
        tracker
            .watch(0, 0)
            .on_read(counter)
            .err()
            .map(|wrong| wrong.kind)
    }

    #[test]
    fn a_one_shot_watch_fires_once_and_is_set_again() {
        let mut tracker = tracker(WatchKind::Data);
        assert!(tracker.on_set(0, 0, 5).is_none() && tracker.shown(0, 3, 5).is_ok());
        assert_eq!(tracker.shown(0, 3, 6).unwrap_err().kind, LostEvent);
        assert!(tracker.on_written(0, "/k", false).is_err());
        let fired = fire(&mut tracker, NODE_DATA_CHANGED, "/k").unwrap();
        assert_eq!(fired[0].change, Some((3, 6)));
        assert_eq!(fired[0].renewal, Some(WatchRequest::Set(0)));
        assert!(tracker.shown(0, 3, 6).is_ok());
        assert!(fire(&mut tracker, NODE_DATA_CHANGED, "/k").is_err());
    }

    #[test]
    fn a_lost_event_is_detected_at_the_end() {
        for kind in [WatchKind::Data, WatchKind::Child, WatchKind::Exist] {
            let mut tracker = tracker(kind);
            tracker.on_set(0, 0, 0);
            assert_eq!(tracker.drain_checks(0).unwrap(), [WatchRequest::Read(0)]);
            assert_eq!(
                [0, 1].map(|now| read(&mut tracker, now)),
                [None, Some(LostEvent)]
            );
            assert!(tracker.drain_checks(0).is_none());
        }
    }

    #[test]
    fn a_persistent_watch_fires_once_per_change() {
        let mut tracker = tracker(WatchKind::Recursive);
        assert_eq!(tracker.on_set(0, 0, -1), Some(WatchRequest::Read(0)));
        // An event received before the baseline read is already included in it.
        fire(&mut tracker, NODE_DELETED, "/k/a").unwrap();
        assert_eq!(read(&mut tracker, 10), None);
        fire(&mut tracker, NODE_DELETED, "/k/b").unwrap();
        fire(&mut tracker, NODE_DELETED, "/k/c/deeper").unwrap();
        let verdicts = [10, 11, 12].map(|now| read(&mut tracker, now));
        assert_eq!(verdicts, [Some(DuplicateEvent), None, Some(LostEvent)]);
        assert!(fire(&mut tracker, NODE_DELETED, "/other").is_err());
    }

    #[test]
    fn watches_survive_a_resume_but_not_an_expiry() {
        let mut tracker = tracker(WatchKind::Persistent);
        assert_eq!(tracker.opened(0, true), [], "none was set yet");
        tracker.on_set(0, 0, -1);
        assert_eq!(
            tracker.opened(0, true),
            [WatchRequest::Restore, WatchRequest::Read(0)]
        );
        assert_eq!(tracker.unset(0), []);
        assert_eq!(tracker.opened(0, false), []);
        assert_eq!(tracker.unset(0), [WatchRequest::Set(0)]);
        assert!(fire(&mut tracker, NODE_DATA_CHANGED, "/k").is_err());
    }
}
