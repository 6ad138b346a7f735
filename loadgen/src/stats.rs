//! One worker's measurements and violations, mergeable across workers. Latencies are histograms
//! with three significant digits and a maximum of two minutes.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Number of violations whose messages are kept. Further ones are only counted.
const EXAMPLES_MAX: usize = 5;
/// Beyond this many examples, a replay keeps only the first one of each kind of difference.
const EXAMPLES_OF_ANY_KIND: usize = EXAMPLES_MAX - 2;
const LATENCY_NS_MAX: u64 = 120_000_000_000;
/// Completions are counted per 100 ms tick, to compute recovery times.
pub(crate) const TICK_NS: u64 = 100_000_000;

/// A timed operation type. One operation of a recipe may consist of several requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Op {
    Get,
    Exists,
    List,
    MultiRead,
    Sync,
    Set,
    Create,
    Delete,
    Multi,
    /// From requesting a lock to holding it.
    Acquire,
    Release,
    Enqueue,
    Dequeue,
    /// Setting a watch, or checking for a missing event.
    Watch,
    /// From when a write was due to the arrival of its watch event.
    Notify,
    /// From opening the socket to completing a new session's handshake.
    Connect,
    /// Like `Connect`, for a resumed session.
    Reattach,
    /// An operation that was due but never sent. The time that it waited is a lower bound on its
    /// latency.
    Unsent,
}

impl Op {
    pub(crate) fn is_read(self) -> bool {
        matches!(
            self,
            Op::Get | Op::Exists | Op::List | Op::MultiRead | Op::Sync | Op::Watch
        )
    }

    pub(crate) fn is_write(self) -> bool {
        self.is_throughput() && !self.is_read() && self != Op::Reattach
    }

    /// Returns whether the generator sent the operation, and the server answered it.
    pub(crate) fn is_throughput(self) -> bool {
        !matches!(self, Op::Notify | Op::Unsent)
    }
}

/// The kind of a violation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ViolationKind {
    /// An unexpected error code.
    Code,
    /// A malformed response or frame.
    Malformed,
    /// A lost, duplicated or reordered response.
    ReplyOrder,
    /// No response within the timeout.
    LostReply,
    /// A session's zxid decreased.
    ZxidWentBack,
    /// A read older than a version that had to be visible.
    StaleRead,
    /// A version that was never written.
    FromTheFuture,
    /// A write that did not produce the next version.
    Version,
    Data,
    Mzxid,
    Path,
    /// A child list that differs from the nodes created.
    List,
    /// An acknowledged write missing in the final check.
    LostWrite,
    /// A node that should be gone, such as an ephemeral node that outlived its session.
    LeftBehind,
    /// A duplicate or decreasing sequence number.
    Sequence,
    /// A response that showed a change before its watch event arrived.
    LostEvent,
    /// An unexpected or duplicate watch event.
    DuplicateEvent,
    /// A change that arrived after a later one.
    EventOrder,
    /// Changes that are not grouped as their transaction was.
    EventGroup,
    /// Two holders of one lock.
    Exclusion,
    /// An unexpected connection loss.
    Connection,
    /// A replayed result that differs from the recorded one.
    Recording,
}

/// An incorrect response, with a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Violation {
    pub kind: ViolationKind,
    pub text: String,
}

impl Violation {
    pub(crate) fn new(kind: ViolationKind, text: impl Into<String>) -> Violation {
        Violation {
            kind,
            text: text.into(),
        }
    }

    pub(crate) fn malformed(request: impl std::fmt::Display) -> Violation {
        Violation::new(
            ViolationKind::Malformed,
            format!("{request}: malformed response"),
        )
    }
}

/// Returns the first few examples of errors, without repeats.
pub(crate) fn distinct_examples<'a>(examples: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut distinct = Vec::new();
    for example in examples {
        if distinct.len() < EXAMPLES_MAX && !distinct.contains(example) {
            distinct.push(example.clone());
        }
    }
    distinct
}

/// How the results of a replay compare with the recording.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Comparison {
    pub compared: u64,
    pub different: u64,
    pub events_expected: u64,
    pub events_lost: u64,
    pub events_unexpected: u64,
    /// Extensions that were sent as standard operations.
    pub substituted: u64,
    /// Syncs that the replay added.
    pub syncs: u64,
    pub examples: Vec<String>,
}

impl Comparison {
    /// Counts one request, with the description of its difference if it has one.
    pub(crate) fn count(&mut self, difference: Option<String>) {
        self.compared += 1;
        if let Some(text) = difference {
            self.add_example(text, self.different);
            self.different += 1;
        }
    }

    pub(crate) fn count_lost_events(&mut self, count: u64, example: String) {
        self.add_example(example, self.events_lost);
        self.events_lost += count;
    }

    pub(crate) fn count_unexpected_events(&mut self, count: u64, example: String) {
        self.add_example(example, self.events_unexpected);
        self.events_unexpected += count;
    }

    fn add_example(&mut self, text: String, earlier_of_its_kind: u64) {
        let has_room = earlier_of_its_kind == 0 || self.examples.len() < EXAMPLES_OF_ANY_KIND;
        if has_room && !self.examples.contains(&text) {
            self.examples.push(text);
        }
    }

    pub(crate) fn add(&mut self, other: &Comparison) {
        self.compared += other.compared;
        self.different += other.different;
        self.events_expected += other.events_expected;
        self.events_lost += other.events_lost;
        self.events_unexpected += other.events_unexpected;
        self.substituted += other.substituted;
        self.syncs += other.syncs;
        self.examples = distinct_examples(self.examples.iter().chain(&other.examples));
    }
}

pub(crate) type Latencies = Histogram<u64>;

/// Returns an empty histogram of nanoseconds.
pub(crate) fn latencies() -> Latencies {
    Histogram::new_with_bounds(1000, LATENCY_NS_MAX, 3).expect("constant bounds")
}

/// Response and service times of one operation type, in nanoseconds. In a closed loop they are
/// equal, and `service` stays empty.
#[derive(Clone)]
pub(crate) struct OpLatencies {
    /// Measured from when the operation was due.
    pub response: Latencies,
    /// Measured from when it was sent.
    pub service: Latencies,
}

impl Default for OpLatencies {
    fn default() -> Self {
        OpLatencies {
            response: latencies(),
            service: latencies(),
        }
    }
}

impl OpLatencies {
    fn add(&mut self, other: &OpLatencies) {
        self.response.add(&other.response).expect("same bounds");
        self.service.add(&other.service).expect("same bounds");
    }
}

/// A worker thread's scheduler times during the measured phase, in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ThreadTime {
    pub running: u64,
    /// Runnable but waiting for a core.
    pub waiting: u64,
    pub elapsed: u64,
}

impl ThreadTime {
    /// Returns the fraction of time that the thread was running or runnable.
    pub(crate) fn wanted(&self) -> f64 {
        if self.elapsed == 0 {
            0.0
        } else {
            (self.running + self.waiting) as f64 / self.elapsed as f64
        }
    }
}

/// Counts and latencies of the measured phase, and violations from all phases.
#[derive(Clone)]
pub(crate) struct Tally {
    pub ops: BTreeMap<Op, OpLatencies>,
    /// Response times of whole tasks, by name.
    pub tasks: BTreeMap<String, Latencies>,
    /// Response times, indexed by server.
    pub servers: Vec<Latencies>,
    /// Delay between an operation being due and the generator noticing, in nanoseconds.
    pub lag: Latencies,
    /// Requests that were lost with their connection.
    pub unanswered: u64,
    /// Counts of the unexpected error codes.
    pub codes: BTreeMap<i32, u64>,
    pub misses: BTreeMap<ViolationKind, u64>,
    pub examples: Vec<String>,
    pub comparison: Comparison,
    /// The latencies that a replay's requests had in the recording.
    pub recorded_latencies: Latencies,
    pub disconnects: u64,
    pub expiries: u64,
    pub events: u64,
    /// The time that the slowest feed consumer took to catch up; 0 if none did.
    pub catch_up_ns: u64,
    /// Operations completed in each 100 ms tick.
    pub ticks: Vec<u32>,
    /// The busiest worker thread.
    pub thread: ThreadTime,
    recorded: u64,
}

impl Tally {
    pub(crate) fn new(servers: usize) -> Tally {
        Tally {
            ops: BTreeMap::new(),
            tasks: BTreeMap::new(),
            servers: vec![latencies(); servers],
            lag: latencies(),
            unanswered: 0,
            codes: BTreeMap::new(),
            misses: BTreeMap::new(),
            examples: Vec::new(),
            comparison: Comparison::default(),
            recorded_latencies: latencies(),
            disconnects: 0,
            expiries: 0,
            events: 0,
            catch_up_ns: 0,
            ticks: Vec::new(),
            thread: ThreadTime::default(),
            recorded: 0,
        }
    }

    /// Returns the number of measured operations that the server answered.
    pub(crate) fn count(&self) -> u64 {
        self.recorded
    }

    /// Returns the number of violations.
    pub(crate) fn wrong(&self) -> u64 {
        self.misses.values().sum()
    }

    pub(crate) fn record(
        &mut self,
        op: Op,
        server: usize,
        response_ns: u64,
        service_ns: Option<u64>,
    ) {
        let times = self.ops.entry(op).or_default();
        times.response.saturating_record(response_ns);
        if let Some(service_ns) = service_ns {
            times.service.saturating_record(service_ns);
        }
        if op.is_throughput() {
            self.recorded += 1;
            self.servers[server].saturating_record(response_ns);
        }
    }

    pub(crate) fn task(&mut self, name: &str) -> &mut Latencies {
        self.tasks.entry(name.into()).or_insert_with(latencies)
    }

    pub(crate) fn violation(&mut self, violation: Violation) {
        *self.misses.entry(violation.kind).or_default() += 1;
        if self.examples.len() < EXAMPLES_MAX && !self.examples.contains(&violation.text) {
            self.examples.push(violation.text);
        }
    }

    /// Merges another worker's tally of the same run.
    pub(crate) fn add(&mut self, other: &Tally) {
        for (op, times) in &other.ops {
            self.ops.entry(*op).or_default().add(times);
        }
        for (name, theirs) in &other.tasks {
            self.task(name).add(theirs).expect("same bounds");
        }
        for (own, theirs) in self.servers.iter_mut().zip(&other.servers) {
            own.add(theirs).expect("same bounds");
        }
        self.lag.add(&other.lag).expect("same bounds");
        self.add_violations(other);
        self.comparison.add(&other.comparison);
        self.recorded_latencies
            .add(&other.recorded_latencies)
            .expect("same bounds");
        self.unanswered += other.unanswered;
        self.disconnects += other.disconnects;
        self.expiries += other.expiries;
        self.events += other.events;
        self.catch_up_ns = self.catch_up_ns.max(other.catch_up_ns);
        self.recorded += other.recorded;
        if self.ticks.len() < other.ticks.len() {
            self.ticks.resize(other.ticks.len(), 0);
        }
        for (own, theirs) in self.ticks.iter_mut().zip(&other.ticks) {
            *own += theirs;
        }
        if other.thread.wanted() > self.thread.wanted() {
            self.thread = other.thread;
        }
    }

    /// Merges only the violations and error codes of another tally.
    pub(crate) fn add_violations(&mut self, other: &Tally) {
        for (code, count) in &other.codes {
            *self.codes.entry(*code).or_default() += count;
        }
        for (kind, count) in &other.misses {
            *self.misses.entry(*kind).or_default() += count;
        }
        self.examples = distinct_examples(self.examples.iter().chain(&other.examples));
    }

    /// Returns the merged times of the operation types that `wanted` selects.
    pub(crate) fn times(&self, wanted: impl Fn(Op) -> bool) -> OpLatencies {
        let mut all = OpLatencies::default();
        for (_, times) in self.ops.iter().filter(|(op, _)| wanted(**op)) {
            all.add(times);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_are_merged() {
        let mut one = Tally::new(2);
        let mut two = Tally::new(2);
        one.record(Op::Get, 0, 5_000, None);
        two.record(Op::Get, 1, 7_000, None);
        two.record(Op::Set, 1, 9_000, Some(8_000));
        two.ticks = vec![0, 3];
        two.violation(Violation::new(ViolationKind::Data, "bad"));
        two.thread = ThreadTime {
            running: 5,
            waiting: 1,
            elapsed: 10,
        };
        one.add(&two);
        assert_eq!((one.count(), one.wrong(), one.examples.len()), (3, 1, 1));
        assert_eq!((one.servers[0].len(), one.servers[1].len()), (1, 2));
        assert_eq!(one.times(Op::is_read).response.len(), 2);
        assert_eq!(one.times(|op| op == Op::Set).service.len(), 1);
        assert_eq!(one.ticks, [0, 3]);
        assert!((one.thread.wanted() - 0.6).abs() < 1e-9);
    }
}
