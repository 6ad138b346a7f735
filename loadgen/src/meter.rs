//! Per-worker measurement: records the operations of the measured phase and produces per-second
//! stats.
//!
//! In a closed loop, an operation counts if it completes within the phase. In an open loop, it
//! counts if it was due within the phase, however late it completes. Events and unsent operations
//! have latencies, but are no throughput. The coordinator sets the phase boundaries.

use crate::operation::OpTiming;
use crate::stats::{Op, TICK_NS, Tally, Violation};
use hdrhistogram::Histogram;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};

const SECOND_NS: u64 = 1_000_000_000;
/// Number of 100 ms ticks tracked (one day). Later operations count in one further tick.
const TICKS_MAX: u64 = 864_000;

/// The current phase of a run. It only advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
#[repr(u8)]
pub(crate) enum RunPhase {
    Open,
    WarmUp,
    Measure,
    Drain,
}

/// State shared by the coordinator and its workers.
pub(crate) struct SharedRunState {
    run_phase: AtomicU8,
    /// Bounds of the measured phase on the `now_ns` clock; `u64::MAX` until known.
    from_ns: AtomicU64,
    to_ns: AtomicU64,
    /// Time of the latest completion on any worker, and the length and start of the longest gap
    /// between completions.
    replied_ns: AtomicU64,
    stall_ns: AtomicU64,
    stall_from_ns: AtomicU64,
    /// Whether the workload pauses by itself, and if so the number of workers that await a
    /// response. A gap counts only while one does.
    has_pauses: AtomicBool,
    waiting_workers: AtomicU32,
}

impl Default for SharedRunState {
    fn default() -> Self {
        let never = || AtomicU64::new(u64::MAX);
        SharedRunState {
            run_phase: AtomicU8::new(RunPhase::Open as u8),
            from_ns: never(),
            to_ns: never(),
            replied_ns: AtomicU64::new(0),
            stall_ns: AtomicU64::new(0),
            stall_from_ns: AtomicU64::new(0),
            has_pauses: AtomicBool::new(false),
            waiting_workers: AtomicU32::new(0),
        }
    }
}

impl SharedRunState {
    pub(crate) fn set(&self, run_phase: RunPhase) {
        self.run_phase.store(run_phase as u8, Ordering::Release);
    }

    pub(crate) fn run_phase(&self) -> RunPhase {
        match self.run_phase.load(Ordering::Acquire) {
            0 => RunPhase::Open,
            1 => RunPhase::WarmUp,
            2 => RunPhase::Measure,
            _ => RunPhase::Drain,
        }
    }

    /// Starts the measured phase. Without a length, it lasts until [`SharedRunState::end`].
    pub(crate) fn begin(&self, from_ns: u64, length_ns: Option<u64>) {
        self.replied_ns.store(from_ns, Ordering::Relaxed);
        self.to_ns.store(
            length_ns.map_or(u64::MAX, |length_ns| from_ns + length_ns),
            Ordering::Release,
        );
        self.from_ns.store(from_ns, Ordering::Release);
        self.set(RunPhase::Measure);
    }

    /// Ends the measured phase if it has not ended yet. Returns its start and end.
    pub(crate) fn end(&self, now_ns: u64) -> (u64, u64) {
        let to_ns = self.to_ns.fetch_min(now_ns, Ordering::AcqRel).min(now_ns);
        let is_paused = self.has_pauses.load(Ordering::Relaxed)
            && self.waiting_workers.load(Ordering::Relaxed) == 0;
        if !is_paused {
            self.note_silence(to_ns);
        }
        self.set(RunPhase::Drain);
        (self.from_ns.load(Ordering::Acquire).min(to_ns), to_ns)
    }

    fn note_reply(&self, now_ns: u64) {
        let before = self.replied_ns.fetch_max(now_ns, Ordering::Relaxed);
        self.note_gap(before, now_ns);
    }

    /// Notes that no operation has completed until now.
    fn note_silence(&self, now_ns: u64) {
        self.note_gap(self.replied_ns.load(Ordering::Relaxed), now_ns);
    }

    /// A gap that begins within the measured phase counts in full, however late it ends.
    fn note_gap(&self, from_ns: u64, now_ns: u64) {
        let gap = now_ns.saturating_sub(from_ns);
        if from_ns < self.to_ns.load(Ordering::Acquire)
            && gap > self.stall_ns.fetch_max(gap, Ordering::Relaxed)
        {
            self.stall_from_ns.store(from_ns, Ordering::Relaxed);
        }
    }

    /// Returns the start, within the measured phase, and the length of the longest interval in which no worker completed an
    /// operation.
    pub(crate) fn longest_stall(&self) -> (u64, u64) {
        (
            self.stall_from_ns
                .load(Ordering::Relaxed)
                .saturating_sub(self.from_ns.load(Ordering::Acquire)),
            self.stall_ns.load(Ordering::Relaxed),
        )
    }
}

/// Stats for one second, of one worker or merged across workers.
pub(crate) struct SecondHistogram {
    /// Seconds since the start of the measured phase.
    pub index: u32,
    /// Response times of the operations completed in this second, in nanoseconds with two
    /// significant digits.
    pub latencies: Histogram<u64>,
    pub wrong: u64,
    pub disconnects: u64,
}

impl SecondHistogram {
    pub(crate) fn new(index: u32) -> SecondHistogram {
        let latencies =
            Histogram::new_with_bounds(1000, 120 * SECOND_NS, 2).expect("constant bounds");
        SecondHistogram {
            index,
            latencies,
            wrong: 0,
            disconnects: 0,
        }
    }

    pub(crate) fn add(&mut self, other: &SecondHistogram) {
        self.latencies.add(&other.latencies).expect("same bounds");
        self.wrong += other.wrong;
        self.disconnects += other.disconnects;
    }
}

/// One worker's recorder.
pub(crate) struct Meter {
    pub tally: Tally,
    /// True if operations follow a schedule.
    open_loop: bool,
    /// Maximum number of operations to record.
    ops_max: u64,
    shared: Arc<SharedRunState>,
    from_ns: u64,
    to_ns: u64,
    now: SecondHistogram,
    /// Operations that were due within the phase, and completed after it.
    late: SecondHistogram,
    /// Totals at the start of the current second.
    wrong_before: u64,
    disconnects_before: u64,
    passed: Vec<SecondHistogram>,
}

impl Meter {
    pub(crate) fn new(
        servers: usize,
        open_loop: bool,
        ops_max: Option<u64>,
        shared: Arc<SharedRunState>,
    ) -> Meter {
        Meter {
            tally: Tally::new(servers),
            open_loop,
            ops_max: ops_max.unwrap_or(u64::MAX),
            shared,
            from_ns: u64::MAX,
            to_ns: u64::MAX,
            now: SecondHistogram::new(0),
            late: SecondHistogram::new(0),
            wrong_before: 0,
            disconnects_before: 0,
            passed: Vec::new(),
        }
    }

    /// Refreshes the phase bounds and closes completed seconds. Call once per event loop iteration.
    pub(crate) fn refresh(&mut self, now_ns: u64) {
        if self.from_ns == u64::MAX {
            self.from_ns = self.shared.from_ns.load(Ordering::Acquire);
        }
        self.to_ns = self.shared.to_ns.load(Ordering::Acquire);
        if self.from_ns < now_ns {
            while u64::from(self.now.index + 1) * SECOND_NS <= now_ns.min(self.to_ns) - self.from_ns
            {
                self.close_second();
            }
        }
    }

    /// Returns the seconds completed since the last call.
    pub(crate) fn passed_seconds(&mut self) -> std::vec::Drain<'_, SecondHistogram> {
        self.passed.drain(..)
    }

    fn close_second(&mut self) {
        let next = SecondHistogram::new(self.now.index + 1);
        let mut over = std::mem::replace(&mut self.now, next);
        over.wrong = self.tally.wrong() - self.wrong_before;
        over.disconnects = self.tally.disconnects - self.disconnects_before;
        self.wrong_before = self.tally.wrong();
        self.disconnects_before = self.tally.disconnects;
        self.passed.push(over);
    }

    /// Returns what has happened since the last whole second of the phase. Call once, at the end.
    pub(crate) fn remainder(&mut self) -> SecondHistogram {
        self.close_second();
        let mut remainder = self.passed.pop().expect("a second was just closed");
        remainder.add(&self.late);
        remainder
    }

    /// Returns true once `ops_max` is reached.
    pub(crate) fn is_full(&self) -> bool {
        // Errors count too, so that the run ends even if every response is wrong.
        self.tally.count() + self.tally.wrong() >= self.ops_max
    }

    /// Records a successful operation.
    pub(crate) fn done(&mut self, op: Op, server: usize, timing: OpTiming, now_ns: u64) {
        let response_ns = now_ns.saturating_sub(timing.due_ns);
        if op.is_throughput() {
            self.note_completion(timing, now_ns);
        }
        let has_room = self.tally.count() < self.ops_max || !op.is_throughput();
        if self.is_measured(timing, now_ns) && has_room {
            let service_ns = self
                .open_loop
                .then(|| now_ns.saturating_sub(timing.begun_ns));
            self.tally.record(op, server, response_ns, service_ns);
        }
    }

    pub(crate) fn task_done(&mut self, name: &str, timing: OpTiming, now_ns: u64) {
        if self.is_measured(timing, now_ns) {
            self.tally
                .task(name)
                .saturating_record(now_ns - timing.due_ns);
        }
    }

    fn is_measured(&self, timing: OpTiming, now_ns: u64) -> bool {
        let judged_ns = if self.open_loop {
            timing.due_ns
        } else {
            now_ns
        };
        (self.from_ns..self.to_ns).contains(&judged_ns)
    }

    fn note_completion(&mut self, timing: OpTiming, now_ns: u64) {
        let response_ns = now_ns.saturating_sub(timing.due_ns);
        if (self.from_ns..self.to_ns).contains(&now_ns) {
            self.now.latencies.saturating_record(response_ns);
            self.shared.note_reply(now_ns);
            let tick = ((now_ns - self.from_ns) / TICK_NS).min(TICKS_MAX) as usize;
            if self.tally.ticks.len() <= tick {
                self.tally.ticks.resize(tick + 1, 0);
            }
            self.tally.ticks[tick] += 1;
        } else if now_ns >= self.to_ns {
            self.shared.note_reply(now_ns);
            if timing.due_ns < self.to_ns {
                self.late.latencies.saturating_record(response_ns);
            }
        }
    }

    /// Notes that the worker still waits for an operation after the measured phase.
    pub(crate) fn on_overdue(&self, now_ns: u64) {
        self.shared.note_silence(now_ns);
    }

    /// Ends a pause of the workload, which is not a stall of the server.
    pub(crate) fn begin_waiting(&self, now_ns: u64) {
        self.shared.has_pauses.store(true, Ordering::Relaxed);
        if self.shared.waiting_workers.fetch_add(1, Ordering::Relaxed) == 0 {
            self.shared.replied_ns.fetch_max(now_ns, Ordering::Relaxed);
        }
    }

    /// Begins a pause: the worker has no request in flight.
    pub(crate) fn end_waiting(&self) {
        self.shared.waiting_workers.fetch_sub(1, Ordering::Relaxed);
    }

    /// Records the generator's lag for an operation that was due at `due_ns`.
    pub(crate) fn record_lag(&mut self, due_ns: u64, now_ns: u64) {
        if (self.from_ns..self.to_ns).contains(&due_ns) {
            self.tally
                .lag
                .saturating_record(now_ns.saturating_sub(due_ns));
        }
    }

    /// Records an operation that was due but never sent.
    pub(crate) fn unsent(&mut self, due_ns: u64, now_ns: u64) {
        if (self.from_ns..self.to_ns).contains(&due_ns) {
            let waited_ns = now_ns.saturating_sub(due_ns);
            self.late.latencies.saturating_record(waited_ns);
            self.tally.record(Op::Unsent, 0, waited_ns, None);
        }
    }

    pub(crate) fn violation(&mut self, violation: Violation) {
        self.tally.violation(violation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn meter(open_loop: bool) -> (Meter, Arc<SharedRunState>) {
        let shared = Arc::new(SharedRunState::default());
        shared.begin(1000 * MS, Some(2000 * MS));
        let mut meter = Meter::new(1, open_loop, None, shared.clone());
        meter.refresh(1000 * MS);
        (meter, shared)
    }

    fn timing(due_ms: u64, begun_ms: u64) -> OpTiming {
        OpTiming {
            due_ns: due_ms * MS,
            begun_ns: begun_ms * MS,
        }
    }

    #[test]
    fn a_closed_loop_counts_responses_that_arrive_within_the_phase() {
        let (mut meter, _) = meter(false);
        for (sent_ms, reply_ms) in [(900, 999), (999, 1001), (2999, 3001)] {
            meter.done(Op::Get, 0, timing(sent_ms, sent_ms), reply_ms * MS);
        }
        assert_eq!(meter.tally.count(), 1);
    }

    #[test]
    fn an_open_loop_counts_requests_due_within_the_phase_from_their_due_time() {
        let (mut meter, _) = meter(true);
        meter.done(Op::Get, 0, timing(999, 1500), 1501 * MS);
        meter.done(Op::Get, 0, timing(2999, 3400), 3500 * MS);
        meter.unsent(2000 * MS, 3000 * MS);
        let times = meter.tally.times(|_| true);
        assert_eq!(
            (
                times.response.len(),
                times.service.len(),
                meter.tally.count()
            ),
            (2, 1, 1)
        );
        assert!(times.response.max() >= 1000 * MS && times.service.max() < 101 * MS);
    }

    #[test]
    fn a_stall_that_outlasts_the_phase_counts_in_full() {
        let (mut meter, shared) = meter(false);
        for reply_ms in [1900, 2800] {
            meter.done(Op::Get, 0, timing(1000, 1000), reply_ms * MS);
        }
        shared.end(3000 * MS);
        meter.on_overdue(4000 * MS);
        assert_eq!(shared.longest_stall(), (1800 * MS, 1200 * MS));

        for reply_ms in [5800, 20_000] {
            meter.done(Op::Get, 0, timing(2800, 2800), reply_ms * MS);
        }
        assert_eq!(shared.longest_stall(), (1800 * MS, 3000 * MS));
    }

    #[test]
    fn the_remainder_has_the_responses_that_the_phase_waited_for() {
        let (mut meter, _) = meter(false);
        meter.refresh(3000 * MS);
        meter.done(Op::Get, 0, timing(2800, 2800), 5800 * MS);
        meter.done(Op::Get, 0, timing(5800, 5800), 5801 * MS);
        let latencies = meter.remainder().latencies;
        assert!(latencies.len() == 1 && latencies.max() >= 3000 * MS);
    }

    #[test]
    fn seconds_and_the_longest_stall_are_recorded() {
        let (mut meter, shared) = meter(false);
        meter.done(Op::Get, 0, timing(1000, 1000), 1100 * MS);
        meter.done(Op::Get, 0, timing(1000, 1000), 1700 * MS);
        meter.refresh(2500 * MS);
        let seconds: Vec<_> = meter
            .passed_seconds()
            .map(|second| (second.index, second.latencies.len()))
            .collect();
        assert_eq!(seconds, [(0, 2)]);
        meter.done(Op::Get, 0, timing(1000, 1000), 2500 * MS);
        assert_eq!(shared.end(9000 * MS), (1000 * MS, 3000 * MS));
        assert_eq!(shared.longest_stall(), (700 * MS, 800 * MS));
        meter.refresh(4000 * MS);
        assert_eq!(
            meter
                .passed_seconds()
                .map(|second| second.index)
                .collect::<Vec<_>>(),
            [1]
        );
        assert_eq!(meter.tally.ticks[1], 1);
    }
}
