//! Workloads: state machines without sockets or clocks that generate requests and verify responses.
//!
//! The worker controls concurrency: it asks for each next operation and delivers every response and
//! event. At the end, a workload returns a ledger of the server's expected state.

mod feed;
mod feed_check;
mod fill;
mod final_check;
mod ledger;
mod lock;
mod mix;
mod mix_check;
mod op_sender;
mod queue;
mod registry;
mod replay;
mod sequence_names;
mod storm;
mod table;
mod tasks;
mod watch_tracker;

pub(crate) use feed::{Feed, FeedShared};
pub(crate) use fill::Fill;
pub(crate) use final_check::FinalCheck;
pub(crate) use ledger::{KeyEntry, Ledger, OwnEntry};
pub(crate) use lock::{Holders, Lock};
pub(crate) use mix::{Mix, MixPlan};
pub(crate) use op_sender::Filler;
pub(crate) use queue::Queue;
pub(crate) use registry::Registry;
pub(crate) use replay::{Replay, ReplaySettings};
pub(crate) use sequence_names::SequenceNames;
pub(crate) use storm::Storm;
pub(crate) use table::{BLOCK_BYTES, FILLED_LEAVES, TablePaths};
pub(crate) use tasks::{Tasks, TasksShared};

use crate::meter::Meter;
use crate::operation::{OpTiming, Reply, Session};
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::feed::FeedMessage;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::request::Request;
use falconer_wire::response::WatchEvent;

/// A workload's handle to one connection, valid during a callback.
pub(crate) struct ConnectionHandle<'a, S> {
    /// Index of the connection within its worker.
    pub index: usize,
    /// Index into the server list.
    pub server: usize,
    pub now_ns: u64,
    pub session: &'a mut Session<S>,
    pub meter: &'a mut Meter,
    /// Number of in-flight operations on this connection.
    pub running: &'a mut u32,
}

impl<S> ConnectionHandle<'_, S> {
    /// Sends one request of an operation.
    pub(crate) fn send(&mut self, request: &Request<'_>, context: S, timing: OpTiming) {
        self.session.send(request, (context, timing), self.now_ns);
    }

    /// Completes an operation successfully.
    pub(crate) fn done(&mut self, op: Op, timing: OpTiming) {
        *self.running -= 1;
        self.meter.done(op, self.server, timing, self.now_ns);
    }

    /// Completes an operation with a violation.
    pub(crate) fn failed(&mut self, violation: Violation) {
        *self.running -= 1;
        self.meter.violation(violation);
    }

    /// Completes an operation with `result`.
    pub(crate) fn ended(&mut self, op: Op, timing: OpTiming, result: Result<(), Violation>) {
        match result {
            Ok(()) => self.done(op, timing),
            Err(violation) => self.failed(violation),
        }
    }

    /// Counts an unexpected error code and returns it as a violation.
    pub(crate) fn bad_code(&mut self, operation: &str, code: Code) -> Violation {
        *self.meter.tally.codes.entry(code.0).or_default() += 1;
        Violation::new(
            ViolationKind::Code,
            format!("{operation}: error {code} ({})", code.name()),
        )
    }
}

/// What a workload with its own schedule does next.
pub(crate) enum NextOperation {
    /// An operation on the connection `index`.
    At {
        due_ns: u64,
        index: usize,
    },
    AfterResponse,
    Finished,
}

/// The behaviour of one worker's connections.
pub(crate) trait Workload: Sized + Send + 'static {
    /// The context of a request, used to verify its response.
    type Sent: Copy + Send;

    /// Whether [`Workload::next_operation`] chooses the time and the connection of each operation,
    /// instead of the worker.
    const HAS_OWN_SCHEDULE: bool = false;

    /// Called in the measured phase. If the operation is due, the worker then calls
    /// [`Workload::issue`] for it.
    fn next_operation(&mut self, _now_ns: u64) -> NextOperation {
        NextOperation::Finished
    }

    /// Called when a session is opened or resumed.
    fn opened(&mut self, _port: &mut ConnectionHandle<'_, Self::Sent>) {}

    /// Returns false while the load must not start, although all sessions are open.
    fn is_ready(&self) -> bool {
        true
    }

    /// Called for each connection before its first operation.
    fn start_load(&mut self, _handle: &mut ConnectionHandle<'_, Self::Sent>) {}

    /// Returns the end of the pause that ends first, and its connection.
    fn next_wake(&self) -> Option<(u64, usize)> {
        None
    }

    /// Ends that pause.
    fn wake(&mut self, _handle: &mut ConnectionHandle<'_, Self::Sent>) {}

    /// Starts the connection's next operation, which the worker counts as in flight. Returns false
    /// if there are none left.
    fn issue(&mut self, handle: &mut ConnectionHandle<'_, Self::Sent>, timing: OpTiming) -> bool;

    /// Handles a response, completing or continuing its operation.
    fn reply(
        &mut self,
        handle: &mut ConnectionHandle<'_, Self::Sent>,
        reply: &Reply<'_, Self::Sent>,
    );

    /// Handles a watch event. Its zxid is positive if the server reports it.
    fn event(
        &mut self,
        handle: &mut ConnectionHandle<'_, Self::Sent>,
        event: &WatchEvent<'_>,
        _zxid: i64,
    ) {
        let text = format!(
            "unexpected watch event for {}: no watch was set",
            event.path
        );
        handle
            .meter
            .violation(Violation::new(ViolationKind::DuplicateEvent, text));
    }

    /// Handles a message of the change feed.
    fn feed(&mut self, handle: &mut ConnectionHandle<'_, Self::Sent>, _message: &FeedMessage<'_>) {
        handle.meter.violation(Violation::new(
            ViolationKind::DuplicateEvent,
            "unexpected feed message: no feed was started",
        ));
    }

    /// Called for each request lost with its connection. The request may or may not have been
    /// applied.
    fn lost(&mut self, _index: usize, _what: Self::Sent) {}

    /// Called when a connection's session has expired, which deletes its ephemeral nodes.
    fn expired(&mut self, _index: usize) {}

    /// Called on an idle connection at the end of the run, to send final checks. Returns true when
    /// none remain.
    fn drain_checks(&mut self, _port: &mut ConnectionHandle<'_, Self::Sent>) -> bool {
        true
    }

    /// Called after all sessions have closed, to record what only the end shows.
    fn finish(&mut self, _meter: &mut Meter) {}

    /// Returns the server's expected state after all sessions have closed.
    fn ledger(self) -> Ledger {
        Ledger::default()
    }
}

/// Returns the sequence numbers in a child list: the digits after the last `-` of each name.
fn sequence_numbers(body: &[u8]) -> Result<Vec<u32>, Malformed> {
    let mut reader = JuteReader::new(body);
    let count = reader.vector(4)?.unwrap_or(0);
    (0..count)
        .map(|_| {
            let name = reader.utf8()?;
            name.rsplit_once('-')
                .and_then(|(_, digits)| digits.parse().ok())
                .ok_or(Malformed)
        })
        .collect()
}
