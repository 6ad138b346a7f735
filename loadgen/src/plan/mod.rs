//! One complete run: set up the tree, apply the load, verify the final state and clean up.
//!
//! All test nodes are under one root node, which must be empty unless `--force` is given.

mod replay;
pub(crate) mod root;
mod tasks;

use crate::acl::EncodedAcl;
use crate::actions::{Action, compute_recovery_times};
use crate::args::{FillOptions as FillArgs, LoadArgs, TargetArgs};
use crate::arrivals::Schedule;
use crate::clock::StartTime;
use crate::content::{Directories, NodePaths, SizeDistribution};
use crate::control::{ControlClient, ControlError};
use crate::coordinator::{
    PhaseEnd, Phases, RunError, RunHooks, RunMeasurements, RunStep, SecondStats, run,
};
use crate::output::warn;
use crate::pace::Pace;
use crate::process::ProcessMonitor;
use crate::progress::ProgressDisplay;
use crate::server::Server;
use crate::server_metrics::{MetricsPage, find_metrics_page};
use crate::spec::{Recipe, WorkloadSpec};
use crate::stats::{Violation, ViolationKind};
use crate::trace::StartNode;
use crate::worker::WorkerSettings;
use crate::workload::{
    BLOCK_BYTES, FILLED_LEAVES, Feed, FeedShared, Fill, Filler, FinalCheck, Holders, Lock, Mix,
    MixPlan, Queue, Registry, Storm, TablePaths, Workload,
};
use falconer_client::Password;
use falconer_host::process::raise_open_files;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// Connections, and in-flight requests per connection, for prefilling and the final check.
const PIPELINED: (u32, u32) = (4, 250);
/// Keys per directory for the `fill` command.
const FILL_PER_DIR: u32 = 1000;

/// Nodes of a starting tree that are held in memory at once.
const TREE_CHUNK_NODES: usize = 10_000;

/// An error that leaves a run without a result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Run(#[from] RunError),
    #[error("{root} exists and has {children} children; use --force to delete them")]
    NotEmpty { root: String, children: usize },
    #[error("cannot prefill the tree: {0}")]
    Prefill(String),
    #[error("no rate met the conditions; at {rate:.0}/s: {why}")]
    NoRate { rate: f64, why: String },
    #[error("--budget ran out before the search had ended")]
    OutOfBudget,
    #[error("the server did not start: {0}")]
    ServerStart(String),
    #[error("the server returned an incorrect result: {0}")]
    Incorrect(String),
    /// A signal ended a command that performs many runs.
    #[error("interrupted")]
    Interrupted,
    #[error("{0}")]
    Refused(String),
}

impl PlanError {
    /// Returns true if the run was interrupted before it had a result.
    pub(crate) fn is_interruption(&self) -> bool {
        matches!(self, PlanError::Run(RunError::Interrupted))
    }
}

/// The progress display and interrupt flag of a run.
pub(crate) struct RunObserver<'a> {
    pub display: &'a mut ProgressDisplay,
    pub interrupted: &'a AtomicBool,
}

/// One run of one workload against one service.
#[derive(Clone)]
pub(crate) struct RunPlan<'a> {
    pub target: &'a TargetArgs,
    pub spec: &'a WorkloadSpec,
    pub load: &'a LoadArgs,
    pub schedule: Option<Schedule>,
    pub actions: &'a [Action],
    /// Servers that respond to four-letter commands.
    pub responsive_servers: Vec<Server>,
    /// The agreed start of the measured phase.
    pub start_at: Option<StartTime>,
    /// Present if this is one of several generators of a command.
    pub on_step: Option<&'a dyn Fn(RunStep)>,
}

/// The results of a run.
pub(crate) struct RunResult {
    pub measured: RunMeasurements,
    /// Number of nodes and directories verified by the final check.
    pub checked_at_end: Option<u64>,
    /// Present for a trace.
    pub pace: Option<Pace>,
}

fn connect(target: &TargetArgs) -> Result<ControlClient, ControlError> {
    ControlClient::connect(
        &target.servers[0],
        &target.security,
        target.reply_timeout_ms,
    )
}

/// Returns the path that `write` generates for each number.
fn paths(numbers: Range<u32>, write: impl Fn(&mut String, u32)) -> impl Iterator<Item = String> {
    numbers.map(move |number| {
        let mut path = String::new();
        write(&mut path, number);
        path
    })
}

/// Returns range `part` of `parts` nearly equal ranges that cover `0..total`.
fn partition(total: u32, part: u32, parts: u32) -> Range<u32> {
    let cut = |part: u32| (u64::from(total) * u64::from(part) / u64::from(parts)) as u32;
    cut(part)..cut(part + 1)
}

/// Returns the base worker settings for thread `part` of `parts`, with `connections` in total: a
/// closed loop without reconnects.
fn worker_settings(
    target: &TargetArgs,
    (part, parts): (u32, u32),
    connections: u32,
    outstanding: u32,
) -> WorkerSettings {
    let numbers = partition(connections, part, parts);
    WorkerSettings {
        servers: target.servers.clone(),
        security: target.security.clone(),
        first_number: numbers.start,
        connections_per_server: 1,
        connections: numbers.len(),
        passive: 0,
        outstanding: outstanding as usize,
        timeout_ms: target.session_timeout_ms,
        reply_timeout_ms: target.reply_timeout_ms,
        ops_max: None,
        reconnect: false,
        storm: false,
        herd_ns: 0,
        schedule: None,
        part: (part, parts),
        seed: 0,
        spin: false,
        auth: None,
    }
}

/// File descriptors reserved for uses other than connections: standard streams, polls and reads of
/// `/proc`.
const OTHER_FILES: u64 = 30;

/// Raises the open file limit to its maximum. Fails if `connections` would exceed it.
fn ensure_file_limit(connections: u32, threads: u32) -> Result<(), PlanError> {
    let limit = raise_open_files();
    let others = OTHER_FILES + 3 * u64::from(threads);
    if u64::from(connections) + others <= limit {
        Ok(())
    } else {
        Err(PlanError::Refused(format!(
            "cannot open {connections} connections: the open file limit of {limit} allows {}; \
             raise it with `ulimit -Hn`",
            limit.saturating_sub(others)
        )))
    }
}

/// Runs an unmeasured workload.
fn run_unmeasured<W: Workload>(
    target: &TargetArgs,
    workers: Vec<(WorkerSettings, W)>,
    until: PhaseEnd,
    on_row: &mut dyn FnMut(&SecondStats),
    interrupted: &AtomicBool,
) -> Result<RunMeasurements, RunError> {
    let phases = Phases {
        warm_up: Duration::ZERO,
        start_at: None,
        until,
        limit: target.limit,
    };
    let monitor = ProcessMonitor::default();
    run(
        workers,
        phases,
        &mut RunHooks {
            monitor: &monitor,
            actions: &[],
            on_row,
            on_step: &|_| {},
            interrupted,
        },
    )
}

impl<'a> RunPlan<'a> {
    /// Returns the plan of a single generator at the rate of `--rate` or the file, without commands.
    pub(crate) fn new(
        target: &'a TargetArgs,
        spec: &'a WorkloadSpec,
        load: &'a LoadArgs,
    ) -> RunPlan<'a> {
        RunPlan {
            target,
            spec,
            load,
            schedule: load.schedule_for(spec),
            actions: &[],
            responsive_servers: Vec::new(),
            start_at: None,
            on_step: None,
        }
    }

    fn paths(&self) -> NodePaths {
        let directories = Directories::new(&self.spec.keys_per_directory, self.spec.keys);
        NodePaths {
            root: self
                .levels()
                .last()
                .unwrap_or_else(|| self.target.root.clone()),
            directories,
            names: self.spec.name.clone(),
        }
    }

    /// Returns the directories between the root and the test nodes, from the top down.
    fn levels(&self) -> impl Iterator<Item = String> {
        (1..=self.spec.depth).scan(self.target.root.clone(), |path, level| {
            *path += &format!("/level-{level:05}");
            Some(path.clone())
        })
    }

    fn access(&self) -> EncodedAcl {
        EncodedAcl::new(&self.spec.acl).expect("the workload was validated")
    }

    /// Like [`worker_settings`], with the workload's credentials.
    fn worker_settings(
        &self,
        part: (u32, u32),
        connections: u32,
        outstanding: u32,
    ) -> WorkerSettings {
        WorkerSettings {
            auth: self.spec.auth.clone().map(Password),
            ..worker_settings(self.target, part, connections, outstanding)
        }
    }

    fn reconnects(&self) -> bool {
        self.load.reconnect || !self.actions.is_empty() || self.spec.herd_ms > 0
    }

    /// Returns the target without the servers that the run has left down.
    pub(crate) fn survivors(&self) -> TargetArgs {
        let mut target = self.target.clone();
        // Without reconnects, a lost server is an error.
        if !self.reconnects() {
            return target;
        }

        target.servers.retain(|server| {
            ControlClient::connect(server, &target.security, target.reply_timeout_ms)
                .and_then(ControlClient::close)
                .is_ok()
        });
        // The caller's own attempt then reports the cause.
        if target.servers.is_empty() {
            return self.target.clone();
        }
        target
    }

    /// Performs the run, including setup and cleanup.
    pub(crate) fn execute(&self, observer: &mut RunObserver<'_>) -> Result<RunResult, PlanError> {
        use Recipe::{Lock, Queue, Registry, Replay, Storm};
        if self.reconnects() && matches!(self.spec.recipe, Lock | Queue | Registry | Storm | Replay)
        {
            let text = "--reconnect and --at do not apply to a trace or to the recipes lock, queue, \
                        registry and storm, which cannot recover from a connection loss";
            return Err(PlanError::Refused(text.into()));
        }
        if let Some(start_at) = self.start_at {
            start_at
                .check(self.target.limit)
                .map_err(PlanError::Refused)?;
        }
        // Each copy of a trace reads the file.
        let copies = self.spec.trace.as_ref().map_or(0, |_| self.load.copies);
        ensure_file_limit(
            self.spec.connections + self.spec.consumers + self.spec.idle_watchers + copies,
            self.load.threads * self.spec.groups().len() as u32,
        )?;
        let owner = root::prepare(self.target, &self.directories())?;
        let result = self.run_load(observer);
        if !self.load.keep {
            // A failed run reports its own error rather than a cleanup error.
            let cleanup = root::remove_test_nodes(&self.survivors(), owner);
            if result.is_ok() {
                cleanup?;
            }
        }
        result
    }

    fn directories(&self) -> Vec<String> {
        let names = self.paths();
        let spec = self.spec;
        let mut all: Vec<String> = self.levels().collect();
        all.extend(paths(
            0..names.directories.count(spec.keys),
            |out, number| names.dir(out, number),
        ));
        if spec.has_own_nodes() {
            all.extend(paths(0..spec.connections, |out, number| {
                names.own_dir(out, number)
            }));
        }
        all.extend(paths(0..spec.line_count(), |out, number| {
            names.line(out, number)
        }));
        all
    }

    fn run_load(&self, observer: &mut RunObserver<'_>) -> Result<RunResult, PlanError> {
        if let Some(trace) = &self.spec.trace {
            return self.replay(trace, observer);
        }
        self.prefill(observer)?;
        let mut measured = if self.spec.idle_watchers == 0 {
            self.run_recipe(observer)?
        } else {
            self.run_with_idle_watchers(observer)?
        };
        compute_recovery_times(&mut measured.actions, &measured.tally.ticks);
        let checked_at_end = if self.load.skip_final_check {
            None
        } else {
            self.final_check(&mut measured)?
        };
        Ok(RunResult {
            measured,
            checked_at_end,
            pace: None,
        })
    }

    fn run_recipe(&self, observer: &mut RunObserver<'_>) -> Result<RunMeasurements, RunError> {
        Ok(match self.spec.recipe {
            Recipe::Mix => self.measure(|plan, part| Mix::new(plan.mix(part)), observer)?,
            Recipe::Storm => self.measure(|_, _| Storm, observer)?,
            Recipe::Lock => {
                let holders: Holders =
                    Arc::new((0..self.spec.lines).map(|_| AtomicU32::new(0)).collect());
                self.measure(
                    |plan, part| {
                        Lock::new(
                            plan.paths(),
                            plan.numbers(part),
                            holders.clone(),
                            plan.load.seed,
                        )
                    },
                    observer,
                )?
            }
            Recipe::Queue => self.measure(RunPlan::queue, observer)?,
            Recipe::Registry => self.measure(RunPlan::registry, observer)?,
            Recipe::Feed => {
                let shared = FeedShared::new(self.paths(), self.spec);
                self.measure(|plan, part| plan.feed(shared.clone(), part), observer)?
            }
            Recipe::Tasks | Recipe::Insert | Recipe::Discovery | Recipe::Idle => {
                self.run_tasks(observer)?
            }
            Recipe::Replay => unreachable!("a trace has its own kind of run"),
        })
    }

    /// Creates the nodes of a trace or a description, in their order. `write_path` appends a node's
    /// path on the server.
    fn create_tree(
        &self,
        mut nodes: impl Iterator<Item = Result<StartNode, String>>,
        write_path: impl Fn(&str, &mut String),
        filler: &Filler,
        observer: &RunObserver<'_>,
    ) -> Result<(), PlanError> {
        let mut control = connect(self.target)?;
        loop {
            let chunk: Vec<StartNode> = nodes
                .by_ref()
                .take(TREE_CHUNK_NODES)
                .collect::<Result<_, _>>()
                .map_err(PlanError::Refused)?;
            let paths: Vec<String> = paths(0..chunk.len() as u32, |out, at| {
                write_path(&chunk[at as usize].0, out)
            })
            .collect();
            control
                .create_with_data(&paths, |at| filler.data(&chunk[at].0, chunk[at].1 as usize))?;
            if observer.interrupted.load(Ordering::Relaxed) {
                return Err(RunError::Interrupted.into());
            }
            if chunk.len() < TREE_CHUNK_NODES {
                return Ok(control.close()?);
            }
        }
    }

    fn prefill(&self, observer: &mut RunObserver<'_>) -> Result<(), PlanError> {
        let spec = self.spec;
        if spec.has_tasks() {
            self.create_nodes(observer)?;
        }
        if spec.keys == 0 && spec.population == 0 {
            return Ok(());
        }
        let parts = self.load.threads;
        let worker = |part| {
            let settings = self.worker_settings((part, parts), PIPELINED.0.max(parts), PIPELINED.1);
            let keys = partition(spec.keys, part, parts);
            let numbers = partition(spec.connections, part, parts);
            (
                settings,
                Fill::new(
                    self.paths(),
                    spec.size.clone(),
                    keys,
                    numbers,
                    spec.population,
                )
                .with_access(self.access()),
            )
        };
        let nodes = u64::from(spec.keys) + u64::from(spec.population) * u64::from(spec.connections);
        let filled = observer.display.with_bar("setup", nodes, |display| {
            run_unmeasured(
                self.target,
                (0..parts).map(worker).collect(),
                PhaseEnd::Finished,
                &mut |row| display.advance(row.ops),
                observer.interrupted,
            )
        })?;
        match filled.tally.examples.first() {
            Some(example) => Err(PlanError::Prefill(example.clone())),
            None if filled.ended_early.is_some() => Err(RunError::Interrupted.into()),
            None => Ok(()),
        }
    }

    /// Returns the keys that the connections `numbers` write. Keys are divided in proportion to the
    /// connections.
    fn keys_of(&self, numbers: &Range<u32>) -> Range<u32> {
        let at = |number: u32| {
            (u64::from(self.spec.keys) * u64::from(number) / u64::from(self.spec.connections))
                as u32
        };
        at(numbers.start)..at(numbers.end)
    }

    /// Returns the connection numbers of thread `part`.
    fn numbers(&self, part: u32) -> Range<u32> {
        partition(self.spec.connections, part, self.load.threads)
    }

    /// Returns the number of feed consumers on thread `part`.
    fn consumers(&self, part: u32) -> usize {
        partition(self.spec.consumers, part, self.load.threads).len()
    }

    fn feed(&self, shared: Arc<FeedShared>, part: u32) -> Feed {
        let numbers = self.numbers(part);
        Feed::new(
            shared,
            self.keys_of(&numbers),
            numbers.len(),
            self.consumers(part),
        )
    }

    fn queue(&self, part: u32) -> Queue {
        Queue::new(
            self.paths(),
            self.spec.size.clone(),
            self.numbers(part),
            self.spec.lines,
            self.load.seed,
        )
    }

    fn registry(&self, part: u32) -> Registry {
        let numbers = self.numbers(part);
        let keys = self.keys_of(&numbers);
        Registry::new(
            self.paths(),
            self.spec.size.clone(),
            keys,
            numbers.len(),
            self.spec.watches,
        )
    }

    fn mix(&self, part: u32) -> MixPlan {
        let numbers = self.numbers(part);
        MixPlan {
            paths: self.paths(),
            sizes: self.spec.size.clone(),
            keys: self.keys_of(&numbers),
            keys_total: self.spec.keys,
            numbers,
            population: self.spec.population,
            operations: self.spec.operation.clone(),
            pick: self.spec.pick,
            watch: self.spec.watch,
            access: self.access(),
            one_server: self.target.servers.len() == 1,
            seed: self.load.seed,
        }
    }

    /// Returns the settings of a worker that applies its part of the load on `connections`.
    fn load_settings(&self, (part, parts): (u32, u32), connections: u32) -> WorkerSettings {
        let load = self.load;
        let settings = self.worker_settings((part, parts), connections, self.spec.outstanding);
        let count = settings.connections as u64;
        WorkerSettings {
            first_number: settings.first_number + partition(self.spec.consumers, part, parts).start,
            connections: settings.connections + self.consumers(part),
            passive: self.consumers(part),
            ops_max: load
                .ops
                .map(|ops| (ops * count).div_ceil(u64::from(connections))),
            reconnect: self.reconnects(),
            storm: self.spec.recipe == Recipe::Storm,
            herd_ns: u64::from(self.spec.herd_ms) * 1_000_000,
            schedule: self.schedule.clone(),
            seed: load.seed,
            spin: load.spin,
            ..settings
        }
    }

    fn measure<W: Workload>(
        &self,
        workload: impl Fn(&Self, u32) -> W,
        observer: &mut RunObserver<'_>,
    ) -> Result<RunMeasurements, RunError> {
        let parts = self.load.threads;
        let settings = |part| self.load_settings((part, parts), self.spec.connections);
        let workers = (0..parts).map(|part| (settings(part), workload(self, part)));
        self.measure_workers(workers.collect(), observer)
    }

    fn measure_workers<W: Workload>(
        &self,
        workers: Vec<(WorkerSettings, W)>,
        observer: &mut RunObserver<'_>,
    ) -> Result<RunMeasurements, RunError> {
        let load = self.load;
        let until = if load.ops.is_some() {
            PhaseEnd::Finished
        } else {
            PhaseEnd::Elapsed(load.duration())
        };
        let phases = Phases {
            warm_up: load.warmup,
            start_at: self.start_at,
            until,
            limit: self.target.limit,
        };
        self.run_measured(workers, phases, observer)
    }

    /// Returns the sources of the servers' figures.
    pub(crate) fn monitor(&self) -> ProcessMonitor {
        ProcessMonitor {
            servers: self.target.server_pids.clone(),
            mntr: self.responsive_servers.clone(),
            pages: if self.target.metrics.is_empty() {
                self.responsive_servers
                    .iter()
                    .filter_map(|server| find_metrics_page(server, &self.target.security))
                    .collect()
            } else {
                self.target.metrics.iter().map(MetricsPage::plain).collect()
            },
            security: self.target.security.clone(),
        }
    }

    fn run_measured<W: Workload>(
        &self,
        workers: Vec<(WorkerSettings, W)>,
        phases: Phases,
        observer: &mut RunObserver<'_>,
    ) -> Result<RunMeasurements, RunError> {
        let RunObserver {
            display,
            interrupted,
        } = observer;
        let on_step = self.on_step.unwrap_or(&|_| {});
        run(
            workers,
            phases,
            &mut RunHooks {
                monitor: &self.monitor(),
                actions: self.actions,
                on_row: &mut |row| display.row(row),
                on_step,
                interrupted,
            },
        )
    }

    /// Verifies that the server has every acknowledged write, and returns the number of nodes
    /// checked. This runs even after an interrupt; a second signal ends the process.
    fn final_check(&self, measured: &mut RunMeasurements) -> Result<Option<u64>, PlanError> {
        let mut ledger = std::mem::take(&mut measured.ledger);
        for (path, number) in ledger.repeated_sequences() {
            let text = format!("{path}: sequence number {number} was assigned twice");
            measured
                .tally
                .violation(Violation::new(ViolationKind::Sequence, text));
        }
        if ledger.is_empty() {
            return Ok(None);
        }

        let servers = self.survivors().servers;
        for server in &self.target.servers {
            if !servers.iter().any(|up| up.address == server.address) {
                warn(format!(
                    "the final check skips {server}, which is not serving"
                ));
            }
        }

        // At least one connection checks each server.
        let connections = PIPELINED.0.max(servers.len() as u32);
        let parts = self.load.threads.min(connections);
        let ledgers = ledger.split(parts as usize).into_iter().enumerate();
        let worker = |(part, ledger)| {
            let settings = WorkerSettings {
                servers: servers.clone(),
                ..self.worker_settings((part as u32, parts), connections, PIPELINED.1)
            };
            (
                settings,
                FinalCheck::new(self.paths(), self.spec.size.clone(), ledger),
            )
        };
        let swept = run_unmeasured(
            self.target,
            ledgers.map(worker).collect(),
            PhaseEnd::Finished,
            &mut |_| {},
            &AtomicBool::new(false),
        )?;
        measured.tally.add_violations(&swept.tally);
        Ok(Some(swept.tally.count()))
    }
}

/// Runs the `fill` command: creates many nodes and keeps them.
pub(crate) fn fill(
    options: &FillArgs,
    observer: &mut RunObserver<'_>,
) -> Result<RunMeasurements, PlanError> {
    let directories = Directories::Even(FILL_PER_DIR);
    let names = NodePaths {
        root: options.target.root.clone(),
        directories,
        names: SizeDistribution::Fixed(0),
    };
    let mut parents = Vec::new();
    if options.clickhouse {
        parents.push(format!("{}/tables", names.root));
        for table in 0..options.nodes.div_ceil(FILLED_LEAVES) {
            parents.extend(TablePaths::new(&names.root, table).filled_parents());
        }
    } else {
        parents.extend(paths(
            0..options.nodes.div_ceil(FILL_PER_DIR),
            |out, number| names.dir(out, number),
        ));
    }
    root::prepare(&options.target, &parents)?;
    let worker = |part| {
        let settings = worker_settings(
            &options.target,
            (part, options.threads),
            options.connections,
            options.outstanding,
        );
        let keys = partition(options.nodes, part, options.threads);
        let fill = |size| Fill::new(names.clone(), SizeDistribution::Fixed(size), keys, 0..0, 0);
        (
            settings,
            if options.clickhouse {
                fill(BLOCK_BYTES).in_tables()
            } else {
                fill(options.size)
            },
        )
    };
    let phases = Phases {
        warm_up: Duration::ZERO,
        start_at: None,
        until: PhaseEnd::Finished,
        limit: options.target.limit,
    };
    let servers = options.target.server_pids.clone();
    let pages = options.target.metrics.iter().map(MetricsPage::plain);
    let monitor = ProcessMonitor {
        servers,
        pages: pages.collect(),
        ..ProcessMonitor::default()
    };
    observer
        .display
        .with_bar("nodes", options.nodes.into(), |display| {
            let mut on_row = |row: &SecondStats| {
                display.row(row);
                display.advance(row.ops);
            };
            let mut hooks = RunHooks {
                monitor: &monitor,
                actions: &[],
                on_row: &mut on_row,
                on_step: &|_| {},
                interrupted: observer.interrupted,
            };
            Ok(run(
                (0..options.threads).map(worker).collect(),
                phases,
                &mut hooks,
            )?)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_above_the_file_descriptor_limit_are_rejected() {
        assert!(ensure_file_limit(1, 1).is_ok());
        // This exceeds any finite limit.
        let refused = ensure_file_limit(u32::MAX, 1)
            .err()
            .map(|error| error.to_string());
        assert!(refused.is_none_or(|text| text.contains("allows") && text.contains("ulimit")));
    }

    #[test]
    fn partitions_cover_the_range_exactly_once() {
        for (total, parts) in [(10, 3), (7, 7), (50, 4), (1, 1), (0, 2)] {
            let mut next = 0;
            for part in 0..parts {
                let range = partition(total, part, parts);
                assert_eq!(range.start, next);
                next = range.end;
            }
            assert_eq!(next, total);
        }
    }
}
