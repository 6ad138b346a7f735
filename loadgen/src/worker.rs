//! One thread's event loop. Opens connections, starts operations when one completes (closed loop)
//! or is due (open loop), passes responses to the workload, and closes the sessions. The
//! coordinator sets the current phase.

mod connect;
mod dispatch;
mod receive;

use crate::arrivals::{ArrivalGenerator, Schedule};
use crate::clock::now_ns;
use crate::connection::{Timer, WorkerConnection};
use crate::failure::{DisconnectCause, WorkerError};
use crate::meter::{Meter, RunPhase, SecondHistogram, SharedRunState};
use crate::process::thread_run_wait_ns;
use crate::security::Security;
use crate::server::Server;
use crate::stats::{Tally, ThreadTime};
use crate::workload::{Ledger, Workload};
use falconer_client::Password;
use mio::{Events, Poll, Token};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

const MS: u64 = 1_000_000;
const TICK_NS: u64 = 500_000_000;
/// Maximum poll timeout, which bounds the delay in noticing a phase change.
const POLL_TIMEOUT_NS: u64 = 10_000_000;
/// With `--spin`, shorter waits than this are busy-waits.
const SPIN_NS: u64 = 200_000;
/// Minimum wait for the next arrival while no connection has capacity. A response ends it early.
const BACKLOG_WAIT_NS: u64 = 200_000;
/// Poll token of the timer. Connections use their indexes.
const TIMER: Token = Token(usize::MAX - 1);

/// A worker's configuration.
#[derive(Clone, Debug)]
pub(crate) struct WorkerSettings {
    pub servers: Vec<Server>,
    pub security: Security,
    /// Global number of this worker's first connection.
    pub first_number: u32,
    /// The servers take turns, each with this many consecutive connections.
    pub connections_per_server: u32,
    pub connections: usize,
    /// Number of connections at the end that start no operations, but only receive.
    pub passive: usize,
    /// Maximum in-flight operations per connection.
    pub outstanding: usize,
    /// Requested session timeout.
    pub timeout_ms: u32,
    /// Time after which a response counts as lost.
    pub reply_timeout_ms: u64,
    /// Number of measured operations after which the worker finishes; `None` for no limit.
    pub ops_max: Option<u64>,
    /// Resume sessions after a connection loss.
    pub reconnect: bool,
    /// Replace each closed session with a new one, until the drain phase.
    pub storm: bool,
    /// Interval at which all connections are dropped and their sessions resumed; 0 disables this.
    pub herd_ns: u64,
    /// The open-loop schedule; `None` for a closed loop.
    pub schedule: Option<Schedule>,
    /// This worker's index and the number of workers.
    pub part: (u32, u32),
    pub seed: u64,
    /// Busy-wait to avoid about 50 us of timer delay.
    pub spin: bool,
    /// Digest credentials (`USER:PASSWORD`), sent before any other request.
    pub auth: Option<Password>,
}

/// A message from a worker to the coordinator.
pub(crate) enum WorkerEvent {
    /// All of the worker's sessions are open.
    Opened,
    /// The worker reached `ops_max` or the end of its workload.
    Finished,
    Second(SecondHistogram),
    Failed(WorkerError),
}

/// A worker's results.
pub(crate) struct WorkerOutcome {
    pub tally: Tally,
    pub ledger: Ledger,
    /// See [`Meter::remainder`].
    pub remainder: SecondHistogram,
}

/// An event loop and its connections.
pub(crate) struct Worker<W: Workload> {
    settings: WorkerSettings,
    workload: W,
    shared: Arc<SharedRunState>,
    meter: Meter,
    poll: Poll,
    timer: Timer,
    links: Vec<WorkerConnection<W::Sent>>,
    /// Numbers of open sessions and of permanently closed ones.
    open: usize,
    closed: usize,
    run_phase: RunPhase,
    /// True once the workload has ended or `ops_max` is reached.
    finished: bool,
    /// Deadline for the drain, in case some sessions cannot be resumed in order to close them, or a
    /// consumer never gets its last change.
    drain_deadline_ns: u64,
    /// Time at which all connections are next dropped.
    next_herd_ns: u64,
    pace: Option<ArrivalGenerator>,
    /// The time of the next operation of a workload with its own schedule.
    own_due_ns: Option<u64>,
    /// Due times of operations waiting for a connection with spare capacity.
    backlog: VecDeque<u64>,
    /// The connection that gets the next scheduled operation.
    next_link: usize,
    /// Connections with output to flush.
    dirty: Vec<usize>,
    /// The thread's run and wait times at the start of the measured phase, and the time of that
    /// reading.
    thread_before: Option<((u64, u64), u64)>,
    scratch: Vec<u8>,
}

impl<W: Workload> Worker<W> {
    pub(crate) fn new(
        settings: WorkerSettings,
        workload: W,
        shared: Arc<SharedRunState>,
    ) -> io::Result<Worker<W>> {
        let poll = Poll::new()?;
        let timer = Timer::new(poll.registry(), TIMER)?;
        let open_loop = settings.schedule.is_some();
        let (part, parts) = settings.part;
        let schedule = settings.schedule.clone().filter(|_| !W::HAS_OWN_SCHEDULE);
        Ok(Worker {
            workload,
            meter: Meter::new(
                settings.servers.len(),
                open_loop,
                settings.ops_max,
                shared.clone(),
            ),
            shared,
            poll,
            timer,
            links: Vec::new(),
            open: 0,
            closed: 0,
            run_phase: RunPhase::Open,
            finished: false,
            drain_deadline_ns: u64::MAX,
            next_herd_ns: u64::MAX,
            pace: schedule
                .map(|schedule| ArrivalGenerator::new(schedule, part, parts, settings.seed)),
            own_due_ns: None,
            backlog: VecDeque::new(),
            next_link: 0,
            dirty: Vec::new(),
            thread_before: None,
            scratch: vec![0; receive::READ_BYTES],
            settings,
        })
    }

    /// Runs until the drain completes. Each event other than [`WorkerEvent::SecondHistogram`] is
    /// passed to `tell` at most once.
    pub(crate) fn run(mut self, mut notify: impl FnMut(WorkerEvent)) -> WorkerOutcome {
        let result = self.event_loop(&mut notify);
        if result.is_ok() {
            self.workload.finish(&mut self.meter);
        }
        let remainder = self.meter.remainder();
        let tally = self.meter.tally;
        match result {
            Ok(()) => WorkerOutcome {
                tally,
                ledger: self.workload.ledger(),
                remainder,
            },
            Err(error) => {
                notify(WorkerEvent::Failed(error));
                // After a failure, the server's expected state is unknown.
                WorkerOutcome {
                    tally,
                    ledger: Ledger::default(),
                    remainder,
                }
            }
        }
    }

    fn event_loop(&mut self, notify: &mut impl FnMut(WorkerEvent)) -> Result<(), WorkerError> {
        let mut events = Events::with_capacity(1024);
        let mut next_tick_ns = now_ns() + TICK_NS;
        let mut reported_opened = false;
        let mut reported_finished = false;
        while self.closed < self.settings.connections && now_ns() < self.drain_deadline_ns {
            self.open_more()?;
            let timeout = self.time_to_sleep()?;
            if let Err(error) = self.poll.poll(&mut events, Some(timeout))
                && error.kind() != ErrorKind::Interrupted
            {
                return Err(error.into());
            }
            for event in events.iter().filter(|event| event.token() != TIMER) {
                self.on_ready(
                    event.token().0,
                    event.is_readable() || event.is_read_closed(),
                    event.is_read_closed(),
                )?;
            }
            let now_ns = now_ns();
            self.follow_phase(now_ns)?;
            self.end_pauses(now_ns);
            if W::HAS_OWN_SCHEDULE {
                self.begin_own_due(now_ns)
            } else {
                self.begin_due(now_ns)
            }
            if now_ns >= self.next_herd_ns {
                self.next_herd_ns += self.settings.herd_ns;
                self.drop_all()?;
            }
            self.flush_dirty()?;
            if now_ns > next_tick_ns {
                self.tick(now_ns)?;
                next_tick_ns = now_ns + TICK_NS;
            }
            self.meter.refresh(now_ns);
            for second in self.meter.passed_seconds() {
                notify(WorkerEvent::Second(second));
            }
            if !reported_opened
                && self.open == self.settings.connections
                && self.workload.is_ready()
            {
                reported_opened = true;
                notify(WorkerEvent::Opened);
            }
            if self.finished
                && self.links.iter().all(|link| link.running == 0)
                && !std::mem::replace(&mut reported_finished, true)
            {
                notify(WorkerEvent::Finished);
            }
        }
        Ok(())
    }

    /// Returns the poll timeout, and arms the timer if an operation is due sooner.
    fn time_to_sleep(&mut self) -> Result<Duration, WorkerError> {
        let due_ns = self
            .pace
            .as_ref()
            .map(ArrivalGenerator::next_ns)
            .or(self.own_due_ns);
        let wake_ns = self.workload.next_wake().map(|(wake_ns, _)| wake_ns);
        let Some(due_ns) = due_ns.into_iter().chain(wake_ns).min() else {
            return Ok(Duration::from_nanos(POLL_TIMEOUT_NS));
        };

        let now_ns = now_ns();
        let mut wait_ns = due_ns.saturating_sub(now_ns);
        // The operation could only join the backlog. A timer for each one would saturate this
        // thread, and the report would blame the generator for a slow server.
        if !self.backlog.is_empty() && !self.settings.spin {
            if self.timer.is_armed(now_ns) {
                return Ok(Duration::from_nanos(POLL_TIMEOUT_NS));
            }
            wait_ns = wait_ns.max(BACKLOG_WAIT_NS);
        }

        if wait_ns == 0 || (self.settings.spin && wait_ns < SPIN_NS) {
            return Ok(Duration::ZERO);
        }
        if wait_ns < POLL_TIMEOUT_NS {
            self.timer.arm(now_ns, wait_ns)?;
        }
        Ok(Duration::from_nanos(POLL_TIMEOUT_NS))
    }

    /// Returns the number of connections that start operations.
    fn active(&self) -> usize {
        self.settings.connections - self.settings.passive
    }

    fn number(&self, index: usize) -> u32 {
        self.settings.first_number + index as u32
    }

    fn error(&self, index: usize, cause: impl Into<DisconnectCause>) -> WorkerError {
        let open = self.links.get(index).is_some_and(|link| link.was_open);
        WorkerError::Connection {
            number: self.number(index),
            open,
            cause: cause.into(),
        }
    }

    /// Applies a phase change made by the coordinator.
    fn follow_phase(&mut self, now_ns: u64) -> Result<(), WorkerError> {
        let run_phase = self.shared.run_phase();
        if run_phase == self.run_phase {
            return Ok(());
        }
        let idle = self.run_phase == RunPhase::Open;
        self.run_phase = run_phase;
        self.meter.refresh(now_ns);
        match (run_phase, &mut self.pace) {
            (RunPhase::WarmUp, Some(pace)) => pace.hold(now_ns),
            (RunPhase::Measure, Some(pace)) => {
                // What the warm-up left unsent would take the place of measured operations.
                self.backlog.clear();
                pace.start(now_ns);
            }
            (RunPhase::Drain, pace) => {
                *pace = None;
                if self.settings.reconnect || self.settings.passive > 0 {
                    self.drain_deadline_ns = now_ns + self.settings.reply_timeout_ms * MS;
                }
                for due_ns in self.backlog.drain(..) {
                    self.meter.unsent(due_ns, now_ns);
                }
            }
            _ => {}
        }
        match run_phase {
            RunPhase::Measure => {
                self.thread_before = thread_run_wait_ns().map(|time| (time, now_ns));
                self.next_herd_ns = if self.settings.herd_ns > 0 {
                    now_ns + self.settings.herd_ns
                } else {
                    u64::MAX
                };
            }
            RunPhase::Drain => {
                self.meter.tally.thread = self.thread_time(now_ns);
                self.next_herd_ns = u64::MAX;
            }
            _ => {}
        }
        for index in 0..self.links.len() {
            match run_phase {
                RunPhase::Open => {}
                RunPhase::WarmUp | RunPhase::Measure if idle => self.start_load(index, now_ns),
                RunPhase::WarmUp | RunPhase::Measure => {}
                RunPhase::Drain => self.close_if_idle(index, now_ns),
            }
            self.flush(index)?;
        }
        Ok(())
    }

    fn thread_time(&self, now_ns: u64) -> ThreadTime {
        match (self.thread_before, thread_run_wait_ns()) {
            (Some(((running, waiting), since_ns)), Some((running_now, waiting_now))) => {
                ThreadTime {
                    running: running_now - running,
                    waiting: waiting_now - waiting,
                    elapsed: now_ns - since_ns,
                }
            }
            _ => ThreadTime::default(),
        }
    }

    fn tick(&mut self, now_ns: u64) -> Result<(), WorkerError> {
        let mut active = self.links.iter().take(self.active());
        if self.run_phase == RunPhase::Drain && active.any(|link| link.running > 0) {
            self.meter.on_overdue(now_ns);
        }

        for index in 0..self.links.len() {
            if self.links[index].is_up()
                && let Err(broken) = self.links[index]
                    .session
                    .tick(now_ns, self.settings.reply_timeout_ms)
            {
                self.on_disconnect(index, broken.into())?;
            }
            // A passive connection may wait for other connections instead of a response.
            if self.run_phase == RunPhase::Drain && index >= self.active() {
                self.close_if_idle(index, now_ns);
            }
            self.flush(index)?;
        }
        Ok(())
    }
}
