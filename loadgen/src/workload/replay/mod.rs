//! Replays copies of a trace, each below its own root and with a connection for each lane, and
//! compares the results and the watch events with the recording.
//!
//! A copy reads a bounded window ahead. A request is sent once it is due, it is the next of its
//! lane, the responses that its client waited for have arrived, and its dependencies have
//! completed. Dependencies point backwards, so the oldest request of the window can always be sent.

mod copy;
mod difference;
mod events;
mod lane;
mod watches;

use super::op_sender::{Filler, OpSender, SentOps, op_type, results};
use super::{ConnectionHandle, NextOperation, Workload};
use crate::meter::Meter;
use crate::operation::{OpTiming, Reply};
use crate::pace::Pace;
use crate::stats::{Violation, ViolationKind};
use crate::trace::{Form, KeeperFeatures, SEQUENCE_DIGITS, TraceFile, TraceRequest};
use copy::TraceCopy;
use difference::difference;
use events::EventKey;
use falconer_wire::code::Code;
use falconer_wire::request::{Request, opcode};
use falconer_wire::response::{Response, WatchEvent};
use lane::{Lane, Moment, Step};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

/// The window of a copy is the largest of these: per copy, per lane, and the share of one worker's.
const WINDOW_PER_COPY: usize = 128;
const WINDOW_PER_LANE: usize = 4;
const WINDOW_PER_WORKER: usize = 4096;
/// The contexts of the requests that are not in the trace.
const ADDED_SYNC: SentOps = (opcode::SYNC, 1);
const ADDED_FLAGS_READ: SentOps = (opcode::GET_DATA, 1);

#[derive(Clone, Copy)]
pub(crate) struct ReplaySettings {
    pub pace: Pace,
    /// The limit on the requests in flight of one session.
    pub outstanding: u32,
    /// Send requests without waiting for the responses that the client waited for.
    pub pipeline: bool,
    pub features: KeeperFeatures,
}

pub(crate) struct Replay {
    settings: ReplaySettings,
    copies: Vec<TraceCopy>,
    /// The lanes of all copies, by index of the connection.
    lanes: Vec<Lane>,
    lanes_per_copy: usize,
    /// The number of requests in all windows, and of those in flight.
    open: usize,
    in_flight: usize,
    /// Lanes whose next request waits only for its time: that time, the lane, and whether it was
    /// ready before then.
    ready: BinaryHeap<Reverse<(u64, usize, bool)>>,
    /// By server, the time up to which it is known to have applied every completed write.
    current_until_ns: HashMap<usize, u64>,
    start_ns: Option<u64>,
    /// Set when the sessions begin to close: whether no request was in flight then.
    drained_cleanly: Option<bool>,
    sender: OpSender,
    /// The file became unreadable during the run.
    read_error: Option<String>,
}

impl Replay {
    /// `copies` are the number and the root of each of this worker's copies.
    pub(crate) fn new(
        trace: &TraceFile,
        settings: ReplaySettings,
        copies: Vec<(u32, String)>,
        filler: Filler,
    ) -> Result<Replay, String> {
        let lanes_per_copy = trace.header.lanes as usize;
        let window = WINDOW_PER_COPY
            .max(WINDOW_PER_LANE * lanes_per_copy)
            .max(WINDOW_PER_WORKER / copies.len());
        let copy = |(number, root)| TraceCopy::open(trace, number, root, &settings);
        let mut replay = Replay {
            settings,
            lanes: (0..copies.len() * lanes_per_copy)
                .map(|_| Lane::default())
                .collect(),
            copies: copies.into_iter().map(copy).collect::<Result<_, _>>()?,
            lanes_per_copy,
            open: 0,
            in_flight: 0,
            ready: BinaryHeap::new(),
            current_until_ns: HashMap::new(),
            start_ns: None,
            drained_cleanly: None,
            sender: OpSender::new(filler),
            read_error: None,
        };
        for at in 0..replay.copies.len() * window {
            replay.read_one(at / window, 0);
        }
        Ok(replay)
    }

    fn elapsed_ns(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.start_ns.unwrap_or(now_ns))
    }

    /// Returns the index of a lane of the same copy as `index`.
    fn sibling(&self, index: usize, lane: u32) -> usize {
        index - index % self.lanes_per_copy + lane as usize
    }

    fn read_one(&mut self, copy: usize, now_ns: u64) {
        match self.copies[copy].next_step(self.settings.features) {
            Ok(Some(step)) => {
                let index = copy * self.lanes_per_copy + step.request.lane as usize;
                self.open += 1;
                self.lanes[index].queued.push_back(step);
                self.consider(index, now_ns);
            }
            Ok(None) => {}
            Err(error) => self.read_error = Some(error),
        }
    }

    /// Returns the number of the lane's earlier requests that may be unanswered at this one.
    fn in_flight_max(&self, request: &TraceRequest) -> usize {
        let limit = self.settings.outstanding as usize - 1;
        if self.settings.pipeline {
            limit
        } else {
            limit.min(request.in_flight as usize)
        }
    }

    /// Lists a lane as ready or as a waiter, if it has a request and room to send it.
    fn consider(&mut self, index: usize, now_ns: u64) {
        let lane = &self.lanes[index];
        let Some(Step { request, .. }) = lane.queued.front() else {
            return;
        };
        if lane.is_listed || !lane.has_room(self.in_flight_max(request)) {
            return;
        }
        let awaited = request
            .after
            .iter()
            .map(|(other, count)| (self.sibling(index, *other), *count))
            .find(|(other, count)| self.lanes[*other].completed < *count);
        match awaited {
            Some((other, _)) => self.lanes[other].waiters.push(index),
            None => {
                let due_ns = self.due_ns(index, request);
                let is_early = self.elapsed_ns(now_ns) <= due_ns;
                self.ready.push(Reverse((due_ns, index, is_early)));
            }
        }
        self.lanes[index].is_listed = true;
    }

    /// Returns the time of a request that waits for no other, in nanoseconds since the start.
    fn due_ns(&self, index: usize, request: &TraceRequest) -> u64 {
        let pace = &self.settings.pace;
        if !pace.keeps_pauses {
            return pace.due_ns(self.copies[index / self.lanes_per_copy].number, request.us);
        }
        let lane = &self.lanes[index];
        let sent = lane.completed + lane.sent.len() as u64;
        let own = (
            request.lane,
            sent.saturating_sub(self.in_flight_max(request) as u64),
        );
        let unblocked = request
            .after
            .iter()
            .chain([&own])
            .map(|(other, count)| {
                self.lanes[self.sibling(index, *other)]
                    .completion(*count)
                    .moment
            })
            .fold(lane.last_sent, Moment::latest);
        let pause_us = request.us.saturating_sub(unblocked.recorded_us);
        let pause_ns = pause_us.saturating_mul(1000).saturating_sub(lane.lag_ns);
        unblocked.replayed_ns.saturating_add(pause_ns)
    }

    /// Returns whether the lane's next request is a read of what another server has acknowledged,
    /// which its own server may not have applied.
    fn needs_sync(&self, index: usize) -> bool {
        let lane = &self.lanes[index];
        let request = &lane
            .queued
            .front()
            .expect("a ready lane has a request")
            .request;
        let is_ordered_by_leader = matches!(request.form, Form::Multi | Form::Close)
            || request.ops.iter().any(|op| op.kind.is_write());
        let current_until_ns = self
            .current_until_ns
            .get(&lane.server)
            .copied()
            .unwrap_or(0);
        let is_missing = |(other, count): &(u32, u64)| {
            let other = &self.lanes[self.sibling(index, *other)];
            other.server != lane.server && other.completion(*count).last_write_ns > current_until_ns
        };
        !is_ordered_by_leader && request.after.iter().any(is_missing)
    }

    /// Notes that the server has answered a write or a sync with this timing.
    fn note_current(&mut self, server: usize, timing: OpTiming) {
        let sent_ns = self.elapsed_ns(timing.begun_ns);
        let known_ns = self.current_until_ns.entry(server).or_default();
        *known_ns = sent_ns.max(*known_ns);
    }

    fn note_sent(&mut self, handle: &mut ConnectionHandle<'_, SentOps>) {
        self.in_flight += 1;
        if self.in_flight == 1 {
            handle.meter.begin_waiting(handle.now_ns);
        }
    }

    fn note_answered(&mut self, handle: &mut ConnectionHandle<'_, SentOps>) {
        self.in_flight -= 1;
        if self.in_flight == 0 {
            handle.meter.end_waiting();
        }
    }

    /// Falconer sets the watches of a multiRead only for a session that has read the feature flags.
    fn enable_multi_watches(
        &mut self,
        handle: &mut ConnectionHandle<'_, SentOps>,
        request: &TraceRequest,
        timing: OpTiming,
    ) {
        let lane = &mut self.lanes[handle.index];
        let has_watches = request.form == Form::MultiRead && request.ops.iter().any(|op| op.watch);
        if has_watches && !lane.has_read_flags && self.settings.features.has_multi_watches() {
            lane.has_read_flags = true;
            let read = Request::GetData {
                path: KeeperFeatures::PATH.into(),
                watch: false,
            };
            handle.send(&read, ADDED_FLAGS_READ, timing);
        }
    }

    fn send_step(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, timing: OpTiming) {
        let index = handle.index;
        let step = self.lanes[index]
            .queued
            .pop_front()
            .expect("a ready lane has a request");
        let request = step.request;
        self.enable_multi_watches(handle, &request, timing);
        let names = &mut self.copies[index / self.lanes_per_copy].names;
        if request.form == Form::Close {
            handle.session.close(handle.now_ns);
            // The timed operation is the handshake of the lane's next session.
            *handle.running -= 1;
        } else {
            self.sender.send(
                handle,
                (request.form, &request.ops),
                (0, timing),
                |op, out| {
                    names.write_path(&op.path, out);
                    out.truncate(out.len() - if op.sequential { SEQUENCE_DIGITS } else { 0 });
                },
            );
        }
        for path in &step.freed_names {
            names.remove(path);
        }
        let comparison = &mut handle.meter.tally.comparison;
        comparison.substituted += step.substitutes;
        for event in step.events {
            comparison.events_expected += u64::from(!event.is_optional);
            let watcher = self.sibling(index, event.lane);
            self.lanes[watcher].events.expect(event);
        }
        let replayed_ns = self.elapsed_ns(handle.now_ns);
        let lane = &mut self.lanes[index];
        lane.last_sent = Moment {
            recorded_us: request.us,
            replayed_ns,
        };
        lane.sent.push_back(request);
        lane.is_listed = false;
        self.consider(index, handle.now_ns);
    }

    fn on_synced(
        &mut self,
        handle: &mut ConnectionHandle<'_, SentOps>,
        reply: &Reply<'_, SentOps>,
    ) {
        *handle.running -= 1;
        if reply.err != Code::OK {
            let violation = handle.bad_code("sync", reply.err);
            handle.meter.violation(violation);
        }
        self.note_current(handle.server, reply.timing);
        self.note_answered(handle);
        self.lanes[handle.index].is_listed = false;
        self.consider(handle.index, handle.now_ns);
    }

    fn complete(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, request: &TraceRequest) {
        let index = handle.index;
        let elapsed_ns = self.elapsed_ns(handle.now_ns);
        self.open -= 1;
        self.note_answered(handle);
        self.lanes[index].complete(request, elapsed_ns);
        for waiter in std::mem::take(&mut self.lanes[index].waiters) {
            self.lanes[waiter].is_listed = false;
            self.consider(waiter, handle.now_ns);
        }
        self.consider(index, handle.now_ns);
        self.read_one(index / self.lanes_per_copy, handle.now_ns);
    }
}

impl Workload for Replay {
    type Sent = SentOps;
    const HAS_OWN_SCHEDULE: bool = true;

    fn next_operation(&mut self, now_ns: u64) -> NextOperation {
        let start_ns = *self.start_ns.get_or_insert(now_ns);
        let cut = self.settings.pace.cut;
        if self.open == 0 || cut.is_some_and(|cut| u128::from(now_ns - start_ns) >= cut.as_nanos())
        {
            return NextOperation::Finished;
        }
        match self.ready.peek() {
            Some(Reverse((due_ns, index, _))) => NextOperation::At {
                due_ns: start_ns.saturating_add(*due_ns),
                index: *index,
            },
            None => NextOperation::AfterResponse,
        }
    }

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, mut timing: OpTiming) -> bool {
        let Reverse((_, index, was_early)) =
            self.ready.pop().expect("`next_operation` named this lane");
        if self.settings.pace.length.is_zero() {
            self.lanes[index].lag_ns = timing.begun_ns - timing.due_ns;
            // In a closed loop, the latency begins when the request is sent.
            timing.due_ns = timing.begun_ns;
        } else if was_early {
            handle.meter.record_lag(timing.due_ns, handle.now_ns);
        }
        self.note_sent(handle);
        if self.needs_sync(index) {
            handle.meter.tally.comparison.syncs += 1;
            handle.send(&Request::Sync { path: "/".into() }, ADDED_SYNC, timing);
        } else {
            self.send_step(handle, timing);
        }
        true
    }

    fn opened(&mut self, handle: &mut ConnectionHandle<'_, SentOps>) {
        let lane = &mut self.lanes[handle.index];
        lane.server = handle.server;
        lane.has_read_flags = false;
        if let Some(close) = lane.sent.pop_front() {
            lane.events.settle(true, &mut handle.meter.tally.comparison);
            let copy = &mut self.copies[handle.index / self.lanes_per_copy];
            copy.watches.forget_removed(close.lane, lane.completed + 1);
            self.complete(handle, &close);
        }
    }

    fn reply(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, reply: &Reply<'_, SentOps>) {
        if reply.context == ADDED_FLAGS_READ {
            return;
        }
        if reply.context == ADDED_SYNC {
            return self.on_synced(handle, reply);
        }
        let request = self.lanes[handle.index]
            .sent
            .pop_front()
            .expect("the session matched it to a request");
        let names = &mut self.copies[handle.index / self.lanes_per_copy].names;
        let checked = results(reply, &request.ops).map(|results| {
            let mut first_difference = None;
            for (op, result) in request.ops.iter().zip(&results) {
                if let Response::Path(created) | Response::Created(created, _) = &result.1
                    && op.sequential
                {
                    names.insert(&op.path, created);
                }
                first_difference = first_difference.or_else(|| {
                    difference(op, result, &self.sender.filler).map(|how| format!("{op}: {how}"))
                });
            }
            handle.meter.tally.comparison.count(first_difference);
        });
        if let Some(took_us) = request.took_us {
            let recorded = &mut handle.meter.tally.recorded_latencies;
            recorded.saturating_record(took_us.saturating_mul(1000));
        }
        if request.changes_tree() {
            self.note_current(handle.server, reply.timing);
        }
        handle.ended(op_type(request.form, &request.ops), reply.timing, checked);
        self.complete(handle, &request);
    }

    fn event(
        &mut self,
        handle: &mut ConnectionHandle<'_, SentOps>,
        event: &WatchEvent<'_>,
        _zxid: i64,
    ) {
        let key = EventKey::new(event.kind, &event.path);
        let events = &mut self.lanes[handle.index].events;
        // The sessions that close at the end delete their ephemeral nodes, which the trace lacks.
        let may_follow_close = self.drained_cleanly.is_some() && key.may_follow_deletion();
        if !may_follow_close || events.is_owed(&key) {
            events.receive(key);
        }
    }

    fn drain_checks(&mut self, _handle: &mut ConnectionHandle<'_, SentOps>) -> bool {
        self.drained_cleanly.get_or_insert(self.in_flight == 0);
        true
    }

    fn finish(&mut self, meter: &mut Meter) {
        // After an interrupt, a watcher may have closed before a write in flight took effect.
        if self.drained_cleanly == Some(true) {
            for lane in &mut self.lanes {
                lane.events
                    .settle(self.open == 0, &mut meter.tally.comparison);
            }
        }
        if let Some(error) = &self.read_error {
            meter.violation(Violation::new(ViolationKind::Recording, error));
        }
    }
}
