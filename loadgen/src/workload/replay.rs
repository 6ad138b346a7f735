//! Replays copies of a trace, each below its own root and with a connection for each lane, and
//! compares the results with the recording.
//!
//! A copy reads a bounded window ahead. A request is sent once it is due, it is the next of its
//! lane, and its dependencies have completed. Dependencies point backwards, so the oldest request
//! of the window can always be sent.

use super::op_sender::{Filler, OpSender, SentOps, op_type, results};
use super::sequence_names::SequenceNames;
use super::{ConnectionHandle, Ledger, NextOperation, Workload};
use crate::operation::{OpTiming, Reply};
use crate::pace::Pace;
use crate::stats::{Op, Violation, ViolationKind};
use crate::trace::{Form, OpKind, SEQUENCE_DIGITS, TraceFile, TraceOp, TraceReader, TraceRequest};
use falconer_wire::code::Code;
use falconer_wire::response::{Response, WatchEvent};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

/// The window of a copy is the largest of these: per copy, per lane, and the share of one worker's.
const WINDOW_PER_COPY: usize = 128;
const WINDOW_PER_LANE: usize = 4;
const WINDOW_PER_WORKER: usize = 4096;

#[derive(Default)]
struct Lane {
    queued: VecDeque<TraceRequest>,
    sent: VecDeque<TraceRequest>,
    completed: u64,
    /// The lanes whose next request waits for this one.
    waiters: Vec<usize>,
    /// Whether the lane is among the ready ones, or among the waiters of a lane.
    is_listed: bool,
}

struct TraceCopy {
    number: u32,
    reader: TraceReader,
    unread: u64,
    names: SequenceNames,
}

pub(crate) struct Replay {
    pace: Pace,
    outstanding: usize,
    copies: Vec<TraceCopy>,
    /// The lanes of all copies, by index of the connection.
    lanes: Vec<Lane>,
    lanes_per_copy: usize,
    /// The number of requests in all windows.
    open: usize,
    /// Lanes whose next request waits only for its time: that time, the lane, and whether it was
    /// ready before then.
    ready: BinaryHeap<Reverse<(u64, usize, bool)>>,
    start_ns: Option<u64>,
    sender: OpSender,
    /// The file became unreadable during the run.
    read_error: Option<String>,
}

impl Replay {
    /// `copies` are the number and the root of each of this worker's copies.
    pub(crate) fn new(
        trace: &TraceFile,
        pace: Pace,
        copies: Vec<(u32, String)>,
        outstanding: u32,
        filler: Filler,
    ) -> Result<Replay, String> {
        let lanes_per_copy = trace.header.lanes as usize;
        let window = WINDOW_PER_COPY
            .max(WINDOW_PER_LANE * lanes_per_copy)
            .max(WINDOW_PER_WORKER / copies.len());
        let copy = |(number, root)| {
            TraceReader::open(&trace.path).map(|reader| TraceCopy {
                number,
                reader,
                unread: pace.requests,
                names: SequenceNames::new(root),
            })
        };
        let mut replay = Replay {
            pace,
            outstanding: outstanding as usize,
            lanes: (0..copies.len() * lanes_per_copy)
                .map(|_| Lane::default())
                .collect(),
            copies: copies.into_iter().map(copy).collect::<Result<_, _>>()?,
            lanes_per_copy,
            open: 0,
            ready: BinaryHeap::new(),
            start_ns: None,
            sender: OpSender::new(filler),
            read_error: None,
        };
        (0..replay.copies.len() * window).for_each(|at| replay.read_one(at / window, 0));
        Ok(replay)
    }

    fn read_one(&mut self, copy: usize, now_ns: u64) {
        let TraceCopy {
            reader,
            unread: unread @ 1..,
            ..
        } = &mut self.copies[copy]
        else {
            return;
        };
        match reader.next_request() {
            Ok(Some(request)) => {
                let index = copy * self.lanes_per_copy + request.lane as usize;
                (*unread, self.open) = (*unread - 1, self.open + 1);
                self.lanes[index].queued.push_back(request);
                self.consider(index, now_ns);
            }
            other => (*unread, self.read_error) = (0, other.err()),
        }
    }

    /// Lists a lane as ready or as a waiter, if it has a request and room to send it.
    fn consider(&mut self, index: usize, now_ns: u64) {
        let (lane, copy) = (&self.lanes[index], index / self.lanes_per_copy);
        let is_full = lane.sent.len() >= self.outstanding
            || lane
                .sent
                .back()
                .is_some_and(|request| request.form == Form::Close);
        let Some(next) = lane.queued.front().filter(|_| !lane.is_listed && !is_full) else {
            return;
        };
        let mut after = next
            .after
            .iter()
            .map(|(other, count)| (copy * self.lanes_per_copy + *other as usize, *count));
        match after.find(|(other, count)| self.lanes[*other].completed < *count) {
            Some((other, _)) => self.lanes[other].waiters.push(index),
            None => {
                let due_ns = self.pace.due_ns(self.copies[copy].number, next.us);
                self.ready.push(Reverse((
                    due_ns,
                    index,
                    self.start_ns
                        .is_none_or(|start_ns| now_ns < start_ns + due_ns),
                )));
            }
        }
        self.lanes[index].is_listed = true;
    }

    fn complete(&mut self, index: usize, now_ns: u64) {
        self.open -= 1;
        self.lanes[index].completed += 1;
        for waiter in std::mem::take(&mut self.lanes[index].waiters) {
            self.lanes[waiter].is_listed = false;
            self.consider(waiter, now_ns);
        }
        self.consider(index, now_ns);
        self.read_one(index / self.lanes_per_copy, now_ns);
    }
}

/// Describes how a result differs from the recorded one, if it does.
fn difference(
    op: &TraceOp,
    (code, response): &(Code, Response<'_>),
    filler: &Filler,
) -> Option<String> {
    let differs = |what: &str, recorded: i64, replayed: i64| {
        (recorded != replayed).then(|| format!("{what} {replayed}, recorded {recorded}"))
    };
    if code.0 != op.code {
        return Some(format!(
            "{}, recorded {}",
            code.name(),
            Code(op.code).name()
        ));
    }
    match response {
        Response::Data(data, _)
            if data.unwrap_or_default() != filler.data(&op.path, op.size as usize) =>
        {
            differs(
                "size",
                op.size.into(),
                data.unwrap_or_default().len() as i64,
            )
            .or(Some("other data than was written".into()))
        }
        Response::Data(_, stat) | Response::Stat(stat) => {
            differs("version", op.version?.into(), stat.version.into())
                .or_else(|| differs("size", op.size.into(), stat.data_length.into()))
        }
        Response::Names(names) | Response::Children(names, _) => {
            differs("children", op.children?.into(), names.len() as i64)
        }
        _ => None,
    }
}

impl Workload for Replay {
    type Sent = SentOps;
    const HAS_OWN_SCHEDULE: bool = true;

    fn next_operation(&mut self, now_ns: u64) -> NextOperation {
        let start_ns = *self.start_ns.get_or_insert(now_ns);
        if self.open == 0
            || self
                .pace
                .cut
                .is_some_and(|cut| u128::from(now_ns - start_ns) >= cut.as_nanos())
        {
            return NextOperation::Finished;
        }
        match self.ready.peek() {
            Some(Reverse((_, index, _))) if self.pace.length.is_zero() => NextOperation::At {
                due_ns: now_ns,
                index: *index,
            },
            Some(Reverse((due_ns, index, _))) => NextOperation::At {
                due_ns: start_ns + due_ns,
                index: *index,
            },
            None => NextOperation::AfterResponse,
        }
    }

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, timing: OpTiming) -> bool {
        let Reverse((_, index, was_early)) =
            self.ready.pop().expect("`next_operation` named this lane");
        if was_early && !self.pace.length.is_zero() {
            handle.meter.record_lag(timing.due_ns, handle.now_ns);
        }
        let (lane, names) = (
            &mut self.lanes[index],
            &mut self.copies[index / self.lanes_per_copy].names,
        );
        let request = lane.queued.pop_front().expect("a ready lane has a request");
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
        if request.ops.iter().all(TraceOp::is_ok) {
            // A node that the same multi creates again keeps the name that it was sent with.
            let is_recreated = |op: &TraceOp| {
                request
                    .ops
                    .iter()
                    .any(|other| other.kind.is_create() && other.path == op.path)
            };
            request
                .ops
                .iter()
                .filter(|op| op.kind == OpKind::Delete && !is_recreated(op))
                .for_each(|op| names.remove(&op.path));
        }
        lane.sent.push_back(request);
        lane.is_listed = false;
        self.consider(index, handle.now_ns);
        true
    }

    fn opened(&mut self, handle: &mut ConnectionHandle<'_, SentOps>) {
        if self.lanes[handle.index].sent.pop_front().is_some() {
            self.complete(handle.index, handle.now_ns);
        }
    }

    fn reply(&mut self, handle: &mut ConnectionHandle<'_, SentOps>, reply: &Reply<'_, SentOps>) {
        let TraceRequest { form, ops, .. } = self.lanes[handle.index]
            .sent
            .pop_front()
            .expect("the session matched it to a request");
        let checked = results(reply, &ops).map(|results| {
            let mut first_difference = None;
            for (op, result) in ops.iter().zip(&results) {
                if let (true, Response::Path(created) | Response::Created(created, _)) =
                    (op.sequential, &result.1)
                {
                    self.copies[handle.index / self.lanes_per_copy]
                        .names
                        .insert(&op.path, created);
                }
                first_difference = first_difference.or_else(|| {
                    difference(op, result, &self.sender.filler).map(|how| format!("{op}: {how}"))
                });
            }
            handle.meter.tally.comparison.count(first_difference);
        });
        handle.ended(op_type(form, &ops), reply.timing, checked);
        self.complete(handle.index, handle.now_ns);
    }

    fn event(&mut self, _handle: &mut ConnectionHandle<'_, SentOps>, _event: &WatchEvent<'_>) {}

    fn unfinished(&self) -> Option<Violation> {
        self.read_error
            .as_ref()
            .map(|error| Violation::new(ViolationKind::Recording, error))
    }

    fn default_op(&self) -> Op {
        Op::Get
    }

    fn ledger(self) -> Ledger {
        Ledger::default()
    }
}
