//! Drives all workers through the phases of a run: open sessions, warm up, measure, drain. Merges
//! their per-second stats, samples the processes and starts scheduled commands.
//!
//! Waits for workers have a time limit. A protocol violation ends the run early and keeps the
//! measurements taken so far.

use crate::actions::{Action, ActionResult, ActionSchedule};
use crate::clock::{StartTime, now_ns};
use crate::failure::WorkerError;
use crate::meter::{RunPhase, SecondHistogram, SharedRunState};
use crate::process::{MonitorSample, ProcessError, ProcessMonitor};
use crate::stats::{Tally, Violation};
use crate::worker::{Worker, WorkerEvent, WorkerOutcome, WorkerSettings};
use crate::workload::{Ledger, Workload};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval at which the coordinator checks for due commands and interrupts while it waits.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The end condition of the measured phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PhaseEnd {
    /// After this duration.
    Elapsed(Duration),
    /// When every worker has reached its `ops_max` or the end of its workload.
    Finished,
}

/// The durations of a run's phases.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Phases {
    pub warm_up: Duration,
    /// The start of the measured phase. The warm-up is delayed or shortened to end then.
    pub start_at: Option<StartTime>,
    pub until: PhaseEnd,
    /// Time limit for each phase.
    pub limit: Duration,
}

/// The points of a run at which several generators coordinate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug, Serialize, Deserialize)]
pub(crate) enum RunStep {
    /// The sessions are open, and the warm-up is next.
    Opened,
    Measuring,
    Measured,
}

/// Monitoring and side activities of a run.
pub(crate) struct RunHooks<'a> {
    pub monitor: &'a ProcessMonitor,
    /// Scheduled commands, timed from the start of the measured phase.
    pub actions: &'a [Action],
    /// Called with each second's stats once that second is complete.
    pub on_row: &'a mut dyn FnMut(&SecondStats),
    /// The run waits until this returns.
    pub on_step: &'a dyn Fn(RunStep),
    /// Ends the measured phase when set.
    pub interrupted: &'a AtomicBool,
}

/// An error that leaves a run without a result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("cannot start a worker: {0}")]
    Start(#[from] io::Error),
    #[error("{phase} took longer than {limit:?}")]
    TooLong {
        phase: &'static str,
        limit: Duration,
    },
    #[error("interrupted before the measured phase")]
    Interrupted,
    #[error("the setup ended {:.1} s after --start-at; choose a later time", .0.as_secs_f64())]
    Late(Duration),
    #[error("a worker thread exited unexpectedly")]
    Died,
}

/// Stats for one second of a run.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SecondStats {
    /// Seconds since the start of the measured phase.
    pub second: u32,
    /// Operations completed in this second.
    pub ops: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
    pub wrong: u64,
    pub disconnects: u64,
}

impl SecondStats {
    fn of(second: &SecondHistogram) -> SecondStats {
        let us = |ns: u64| ns as f64 / 1000.0;
        SecondStats {
            second: second.index,
            ops: second.latencies.len(),
            p50_us: us(second.latencies.value_at_quantile(0.5)),
            p99_us: us(second.latencies.value_at_quantile(0.99)),
            max_us: us(second.latencies.max()),
            wrong: second.wrong,
            disconnects: second.disconnects,
        }
    }
}

/// The results of a finished run.
pub(crate) struct RunMeasurements {
    pub tally: Tally,
    pub ledger: Ledger,
    /// Time from the first connection attempt to the last handshake.
    pub opening: Duration,
    /// Duration of the measured phase.
    pub elapsed: Duration,
    /// Process samples: before the first connection, with all sessions open, and at the end of the
    /// measured phase.
    pub before: MonitorSample,
    pub opened: MonitorSample,
    pub after: MonitorSample,
    /// Process sample at the start of the measured phase.
    pub start: MonitorSample,
    pub rows: Vec<SecondStats>,
    /// The longest interval without a completed operation: its start in seconds, and its length.
    pub stall: (f64, Duration),
    pub actions: Vec<ActionResult>,
    /// The reason the measured phase ended early, if it did.
    pub ended_early: Option<String>,
}

/// Runs all phases, with one thread per entry of `workers`.
pub(crate) fn run<W: Workload>(
    workers: Vec<(WorkerSettings, W)>,
    phases: Phases,
    hooks: &mut RunHooks<'_>,
) -> Result<RunMeasurements, RunError> {
    let before = hooks.monitor.sample()?;
    let begin = Instant::now();
    let mut pool = WorkerPool::start(workers)?;
    let result = pool.measure(phases, hooks, before, begin);
    pool.shared.set(RunPhase::Drain);
    // An error ends the process, so workers still waiting for a server need not be joined.
    let mut measured = result?;
    pool.join(phases.limit, &mut measured, hooks)?;
    Ok(measured)
}

struct WorkerPool {
    shared: Arc<SharedRunState>,
    events: Receiver<WorkerEvent>,
    threads: Vec<JoinHandle<WorkerOutcome>>,
    servers: usize,
    /// Seconds that only some workers have reported, with the number of reports.
    seconds: BTreeMap<u32, (usize, SecondHistogram)>,
    rows: Vec<SecondStats>,
    /// The source of the last row.
    last_second: SecondHistogram,
    /// The first server fault that stopped a worker.
    failure: Option<WorkerError>,
}

impl WorkerPool {
    fn start<W: Workload>(workers: Vec<(WorkerSettings, W)>) -> Result<WorkerPool, RunError> {
        let shared = Arc::new(SharedRunState::default());
        let (notify, events) = channel();
        let mut threads = Vec::new();
        let servers = workers
            .first()
            .map_or(1, |(settings, _)| settings.servers.len());
        for (settings, workload) in workers {
            let worker = Worker::new(settings, workload, shared.clone())?;
            let notify = notify.clone();
            // The receiver is dropped only after the run has failed.
            let body = move || worker.run(|event| drop(notify.send(event)));
            threads.push(
                std::thread::Builder::new()
                    .name("worker".into())
                    .spawn(body)?,
            );
        }
        Ok(WorkerPool {
            shared,
            events,
            threads,
            servers,
            seconds: BTreeMap::new(),
            rows: Vec::new(),
            last_second: SecondHistogram::new(0),
            failure: None,
        })
    }

    fn measure(
        &mut self,
        phases: Phases,
        hooks: &mut RunHooks<'_>,
        before: MonitorSample,
        begin: Instant,
    ) -> Result<RunMeasurements, RunError> {
        let mut nothing = ActionSchedule::new(&[]);
        self.wait(
            "opening the sessions",
            WaitCondition::Reports(phases.limit),
            &mut nothing,
            hooks,
        )?;
        let opening = begin.elapsed();
        let opened = hooks.monitor.sample()?;
        (hooks.on_step)(RunStep::Opened);
        let mut warm_up = phases.warm_up;
        if let Some(start_at) = phases.start_at.filter(|_| self.failure.is_none()) {
            let pause = start_at
                .remaining()
                .map_err(RunError::Late)?
                .saturating_sub(warm_up);
            self.wait(
                "the wait for the start",
                WaitCondition::Pause(pause),
                &mut nothing,
                hooks,
            )?;
            warm_up = start_at.remaining().unwrap_or_default();
        }
        if !warm_up.is_zero() && self.failure.is_none() {
            self.shared.set(RunPhase::WarmUp);
            self.wait(
                "the warm-up",
                WaitCondition::Pause(warm_up),
                &mut nothing,
                hooks,
            )?;
        }
        if hooks.interrupted.load(Ordering::Relaxed) {
            return Err(RunError::Interrupted);
        }
        let start = hooks.monitor.sample_with_metrics()?;
        let length = if let PhaseEnd::Elapsed(duration) = phases.until {
            Some(duration.as_nanos() as u64)
        } else {
            None
        };
        self.shared.begin(now_ns(), length);
        (hooks.on_step)(RunStep::Measuring);
        let mut actions = ActionSchedule::new(hooks.actions);
        let wait = match phases.until {
            PhaseEnd::Elapsed(duration) => WaitCondition::Pause(duration),
            PhaseEnd::Finished => WaitCondition::Reports(phases.limit),
        };
        self.wait("the measured phase", wait, &mut actions, hooks)?;
        // Sample before draining: a thread's exact CPU time disappears when it exits.
        let mut after = hooks.monitor.sample()?;
        let (from_ns, to_ns) = self.shared.end(now_ns());
        (hooks.on_step)(RunStep::Measured);
        // Querying the servers takes time, so it happens outside the measured phase.
        after.metrics = hooks.monitor.sample_with_metrics()?.metrics;
        Ok(RunMeasurements {
            tally: Tally::new(self.servers),
            ledger: Ledger::default(),
            opening,
            elapsed: Duration::from_nanos(to_ns - from_ns),
            before,
            opened,
            start,
            after,
            rows: Vec::new(),
            stall: (0.0, Duration::ZERO),
            actions: actions.finish(),
            ended_early: hooks
                .interrupted
                .load(Ordering::Relaxed)
                .then(|| "interrupted".to_string()),
        })
    }

    /// Waits for a report from every worker, or for a fixed time. Returns early on a worker failure
    /// or an interrupt.
    fn wait(
        &mut self,
        phase: &'static str,
        wait: WaitCondition,
        actions: &mut ActionSchedule<'_>,
        hooks: &mut RunHooks<'_>,
    ) -> Result<(), RunError> {
        let begin = Instant::now();
        let length = match wait {
            WaitCondition::Pause(length) | WaitCondition::Reports(length) => length,
        };
        let mut missing = self.threads.len();
        loop {
            actions.start_due(begin.elapsed());
            let left = length.saturating_sub(begin.elapsed());
            match self.events.recv_timeout(left.min(POLL_INTERVAL)) {
                Ok(event) => missing -= usize::from(self.on_event(event, hooks)?),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) if self.failure.is_none() => {
                    return Err(RunError::Died);
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            let reports = matches!(wait, WaitCondition::Reports(_));
            if self.failure.is_some()
                || hooks.interrupted.load(Ordering::Relaxed)
                || (reports && missing == 0)
            {
                return Ok(());
            }
            if begin.elapsed() >= length {
                return if reports {
                    Err(RunError::TooLong {
                        phase,
                        limit: length,
                    })
                } else {
                    Ok(())
                };
            }
        }
    }

    /// Handles a worker event. Returns true for `Opened` and `Finished`, the reports that `wait`
    /// counts.
    fn on_event(&mut self, event: WorkerEvent, hooks: &mut RunHooks<'_>) -> Result<bool, RunError> {
        match event {
            WorkerEvent::Opened | WorkerEvent::Finished => return Ok(true),
            WorkerEvent::Failed(error) if error.violation_kind().is_none() => {
                return Err(error.into());
            }
            WorkerEvent::Failed(error) => self.failure = self.failure.take().or(Some(error)),
            WorkerEvent::Second(second) => self.add_second(second, hooks),
        }
        Ok(false)
    }

    fn add_second(&mut self, second: SecondHistogram, hooks: &mut RunHooks<'_>) {
        let index = second.index;
        match self.seconds.get_mut(&index) {
            Some((reporters, sum)) => {
                *reporters += 1;
                sum.add(&second);
            }
            None => drop(self.seconds.insert(index, (1, second))),
        }
        while let Some(entry) = self
            .seconds
            .first_entry()
            .filter(|entry| entry.get().0 == self.threads.len())
        {
            self.last_second = entry.remove().1;
            let row = SecondStats::of(&self.last_second);
            (hooks.on_row)(&row);
            self.rows.push(row);
        }
    }

    /// Lets the last row cover the rest of the run, so that a stall at the end is in its latencies.
    /// Its `ops` remain those of one second.
    fn extend_last_row(&mut self, (stall_at_s, stall): (f64, Duration)) {
        let Some(row) = self.rows.last_mut() else {
            return;
        };
        *row = SecondStats {
            ops: row.ops,
            ..SecondStats::of(&self.last_second)
        };
        // No response has ended a stall in which the connections were lost.
        if stall_at_s + stall.as_secs_f64() >= f64::from(row.second + 1) {
            row.max_us = row.max_us.max(stall.as_secs_f64() * 1e6);
        }
    }

    /// Waits for the workers to drain and merges their results.
    fn join(
        &mut self,
        limit: Duration,
        measured: &mut RunMeasurements,
        hooks: &mut RunHooks<'_>,
    ) -> Result<(), RunError> {
        let end = Instant::now() + limit;
        while self.threads.iter().any(|thread| !thread.is_finished()) {
            if Instant::now() > end {
                return Err(RunError::TooLong {
                    phase: "closing the sessions",
                    limit,
                });
            }
            if let Ok(event) = self.events.recv_timeout(Duration::from_millis(1)) {
                self.on_event(event, hooks)?;
            }
        }
        while let Ok(event) = self.events.try_recv() {
            self.on_event(event, hooks)?;
        }
        for thread in self.threads.drain(..) {
            let outcome = thread.join().map_err(|_| RunError::Died)?;
            measured.tally.add(&outcome.tally);
            measured.ledger.add(outcome.ledger);
            self.last_second.add(&outcome.remainder);
        }
        // A stall can last into the drain.
        let (stall_at_ns, stall_ns) = self.shared.longest_stall();
        measured.stall = (stall_at_ns as f64 / 1e9, Duration::from_nanos(stall_ns));
        self.extend_last_row(measured.stall);
        measured.rows = std::mem::take(&mut self.rows);
        if let Some(failure) = self.failure.take() {
            let text = failure.to_string();
            let violation_kind = failure
                .violation_kind()
                .expect("only server faults are stored in `failure`");
            measured
                .tally
                .violation(Violation::new(violation_kind, text.clone()));
            measured.ended_early = Some(text);
            measured.ledger = Ledger::default();
        }
        Ok(())
    }
}

/// The end condition of a wait: all workers' reports within a time limit, or a fixed pause.
#[derive(Clone, Copy)]
enum WaitCondition {
    Reports(Duration),
    Pause(Duration),
}
