//! The latency of a watch event, from when its write was due. The write may belong to another
//! worker, and its response may come later than the event, so events wait before they are matched.

use super::Handle;
use crate::meter::Meter;
use crate::operation::OpTiming;
use crate::stats::Op;
use falconer_wire::record::event::NODE_CHILDREN_CHANGED;
use hashbrown::DefaultHashBuilder;
use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::{LazyLock, Mutex};

/// The time for which an event waits for the response to its write.
const SETTLE_NS: u64 = 2_000_000_000;
const CHANGES_MAX: usize = 1_000_000;

/// A hash of what has changed, a node or its children, and a zxid.
type Change = (u64, i64);

fn change(path: &str, is_of_children: bool, zxid: i64) -> Change {
    static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);
    (HASHER.hash_one((path, is_of_children)), zxid)
}

/// The due times of the latest acknowledged changes of all workers, and the order of their arrival.
#[derive(Default)]
pub(super) struct WriteLog(Mutex<(BTreeMap<Change, u64>, VecDeque<Change>)>);

impl WriteLog {
    pub(super) fn add(&self, (path, changes_parent): (&str, bool), zxid: i64, due_ns: u64) {
        let parent = path.rsplit_once('/').filter(|_| changes_parent);
        let of_parent = parent.map(|(parent, _)| change(parent, true, zxid));
        let (times, order) = &mut *self.0.lock().expect("no worker panics");
        for change in [change(path, false, zxid)].into_iter().chain(of_parent) {
            times.insert(change, due_ns);
            order.push_back(change);
            if order.len() > CHANGES_MAX {
                times.remove(&order.pop_front().expect("it is full"));
            }
        }
    }

    /// Returns the due time of the first change with this zxid or a later one.
    fn due_ns(&self, (what, zxid): Change) -> Option<u64> {
        let (times, _) = &*self.0.lock().expect("no worker panics");
        let (_, due_ns) = times.range((what, zxid)..=(what, i64::MAX)).next()?;
        Some(*due_ns)
    }
}

/// One worker's waiting events, each with its time of arrival.
#[derive(Default)]
pub(super) struct EventTimes(VecDeque<(Change, u64)>);

impl EventTimes {
    pub(super) fn add(
        &mut self,
        handle: &Handle<'_>,
        (kind, path, zxid): (i32, &str, i64),
        is_one_shot: bool,
    ) {
        let zxid = match zxid {
            1.. => zxid,
            // Before ZooKeeper 3.9, events have no zxid. An event precedes every response that
            // shows its change, so a one-shot watch fires for the first change after those.
            _ if is_one_shot => handle.session.ticket().last_zxid + 1,
            _ => return,
        };
        let change = change(path, kind == NODE_CHILDREN_CHANGED, zxid);
        self.0.push_back((change, handle.now_ns));
    }

    /// Records the events that have waited long enough.
    pub(super) fn record_settled(&mut self, writes: &WriteLog, meter: &mut Meter, now_ns: u64) {
        let is_settled = |(_, arrived_ns): &mut (Change, u64)| *arrived_ns + SETTLE_NS < now_ns;
        while let Some((change, arrived_ns)) = self.0.pop_front_if(is_settled) {
            // The end of a session has no write, and a lost write no zxid.
            if let Some(due_ns) = writes.due_ns(change).filter(|due_ns| *due_ns < arrived_ns) {
                meter.done(Op::Notify, 0, OpTiming::at(due_ns), arrived_ns);
            }
        }
    }
}
