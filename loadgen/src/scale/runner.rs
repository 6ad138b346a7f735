//! Performs each trial on a new server, and shows the progress of the whole command.

use super::machine::{Disk, Machine};
use super::measurement::{Measure, Run, Trial, rate_text};
use crate::args::{LoadArgs, LocalArgs};
use crate::local::LocalBench;
use crate::plan::PlanError;
use crate::progress::StatusLine;
use crate::server_metrics::io_backend;
use crate::spec::WorkloadSpec;
use std::time::Instant;

pub(super) struct Runner<'a> {
    bench: &'a LocalBench<'a>,
    workloads: &'a [(String, WorkloadSpec)],
    flags: &'a LoadArgs,
    machine: Machine,
    live: StatusLine,
    started: Instant,
    done: usize,
    /// The most runs that the command may still turn out to need in all.
    expected: usize,
}

impl<'a> Runner<'a> {
    pub(super) fn new(
        bench: &'a LocalBench<'a>,
        options: &LocalArgs,
        workloads: &'a [(String, WorkloadSpec)],
        flags: &'a LoadArgs,
    ) -> Runner<'a> {
        let live = StatusLine::new();
        let disk = if options.restart.is_none() {
            live.show(0.0, "measuring the disk", "");
            Disk::of(&options.dir)
        } else {
            Disk::default()
        };
        Runner {
            bench,
            workloads,
            flags,
            machine: Machine {
                server_cpus: bench.cpus,
                is_ensemble: bench.is_ensemble(),
                disk,
                ..Machine::default()
            },
            live,
            started: Instant::now(),
            done: 0,
            expected: 0,
        }
    }

    pub(super) fn server_cpus(&self) -> usize {
        self.bench.cpus
    }

    pub(super) fn expect(&mut self, runs: usize) {
        self.expected = runs;
    }

    /// Performs a search that accounts for `runs_max` of the expected runs.
    pub(super) fn phase<T>(
        &mut self,
        runs_max: usize,
        search: impl FnOnce(&mut Measure<'_>) -> T,
    ) -> T {
        let before = self.done;
        let result = search(&mut |trial| self.measure(trial));
        self.expected -= runs_max - (self.done - before);
        result
    }

    /// Removes the progress display.
    pub(super) fn finish(self) -> Machine {
        self.machine
    }

    fn measure(&mut self, trial: &Trial) -> Result<Run, PlanError> {
        let (name, spec) = &self.workloads[trial.workload.index];
        let is_raised = trial.load.outstanding != spec.outstanding;
        let spec = WorkloadSpec {
            connections: trial.load.connections,
            outstanding: trial.load.outstanding,
            ..spec.clone()
        };
        // Generators on other hosts take the load from the flags.
        let flags = LoadArgs {
            outstanding: is_raised
                .then_some(trial.load.outstanding)
                .or(self.flags.outstanding),
            ..self.flags.clone()
        };
        let name_settings = |error| match error {
            PlanError::ServerStart(why) if !trial.label.is_empty() => {
                PlanError::ServerStart(format!("with {}: {why}", trial.label))
            }
            error => error,
        };
        let server = self.bench.start(&trial.settings).map_err(name_settings)?;
        let report = self
            .bench
            .run(&server, &(name.clone(), spec), &flags, None)?;

        if self.done == 0 {
            let target = &server.target;
            self.machine.io_backend = io_backend(&target.servers[0], &target.security);
            self.machine.division = self.bench.describe(&report.header);
            self.machine.environment = report.header.clone();
        }
        if let Some(log) = report
            .server_log
            .as_ref()
            .filter(|_| report.write.is_some())
        {
            self.machine.disk.fsync_us.get_or_insert(log.write_us);
        }

        let run = Run::of(&report, self.bench.is_ensemble()).ok_or_else(|| {
            PlanError::Refused(format!("the workload {name} completed no operations"))
        })?;
        self.done += 1;
        self.show(trial, &run);
        Ok(run)
    }

    fn show(&self, trial: &Trial, run: &Run) {
        let share = self.done as f64 / self.expected as f64;
        let left_s = (self.started.elapsed().as_secs_f64() * (1.0 - share) / share) as u64;
        let brief = format!(
            "run {} of at most {}, {}:{:02} left",
            self.done,
            self.expected,
            left_s / 60,
            left_s % 60
        );

        let separator = if trial.label.is_empty() { "" } else { ", " };
        let detail = format!(
            ": {} {}{separator}{}: {} ops/s, limited by {}",
            trial.workload.name,
            trial.load,
            trial.label,
            rate_text(run.ops_per_s, 3),
            run.limited_by.kind.name()
        );
        self.live.show(share, &brief, &detail);
    }
}
