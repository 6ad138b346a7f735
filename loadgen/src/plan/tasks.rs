//! The run of a workload with tasks. Each group has its own workers, and so its own schedule.

use super::{PlanError, RunObserver, RunPlan, partition, run_unmeasured};
use crate::coordinator::{PhaseEnd, RunError, RunMeasurements};
use crate::description::starting_tree;
use crate::group::tasks_per_request;
use crate::spec::{Recipe, WorkloadSpec};
use crate::stats::{Violation, ViolationKind};
use crate::worker::WorkerSettings;
use crate::workload::{Filler, Tasks, TasksShared};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

impl RunPlan<'_> {
    pub(super) fn create_nodes(&self, observer: &RunObserver<'_>) -> Result<(), PlanError> {
        let spec = self.spec;
        let root = self.paths().root;
        self.create_tree(
            starting_tree(&spec.node, 0..spec.actors(), &spec.size).map(Ok),
            |path, out| out.extend([&root, path]),
            &Filler::new(spec.data_bytes_max()),
            observer,
        )
    }

    pub(super) fn run_tasks(
        &self,
        observer: &mut RunObserver<'_>,
    ) -> Result<RunMeasurements, RunError> {
        let groups = self.spec.groups();
        let shared = TasksShared::new(self.paths().root, self.spec, self.load.seed);
        let mut workers = Vec::new();
        let mut first_connection = 0;
        let mut first_actor = 0;
        for group in &groups {
            let share = match self.spec.recipe {
                // Its rate counts restarts.
                Recipe::Discovery => Some(1.0),
                _ => tasks_per_request(group, &groups),
            };
            let schedule = self.schedule.as_ref().zip(share);
            let parts = self.load.threads.min(group.connections);
            for part in 0..parts {
                let mut settings = self.load_settings((part, parts), group.connections);
                settings.first_number += first_connection;
                settings.outstanding = group.outstanding as usize;
                settings.schedule = schedule.map(|(schedule, share)| schedule.scaled(share));
                // Otherwise the arrivals of all groups would coincide.
                settings.seed ^= u64::from(first_connection) << 8;
                let numbers = partition(group.connections, part, parts);
                let actor = |number| first_actor + number * group.outstanding;
                let actors = actor(numbers.start)..actor(numbers.end);
                workers.push((settings, Tasks::new(shared.clone(), group, actors)));
            }
            first_connection += group.connections;
            first_actor += group.actors();
        }
        self.measure_workers(workers, observer)
    }

    /// Runs the recipe once every idle watcher has set its watch. The watchers have their own
    /// thread, and are not measured.
    pub(super) fn run_with_idle_watchers(
        &self,
        observer: &mut RunObserver<'_>,
    ) -> Result<RunMeasurements, RunError> {
        let count = self.spec.idle_watchers;
        let spec = WorkloadSpec::parse(include_str!("../../recipes/idle-watchers.toml"));
        let spec = spec.expect("the recipes are valid");
        let shared = TasksShared::new(self.paths().root, &spec, 0);
        let settings = WorkerSettings {
            reconnect: self.reconnects(),
            ..self.worker_settings((0, 1), count, 1)
        };
        let workers = vec![(settings, Tasks::new(shared, &spec.group[0], 0..count))];
        let is_over = &AtomicBool::new(false);
        let (seconds, watching) = mpsc::channel();
        std::thread::scope(|scope| {
            let until = PhaseEnd::Elapsed(Duration::from_secs(u32::MAX.into()));
            let target = self.target;
            let watchers = scope.spawn(move || {
                run_unmeasured(
                    target,
                    workers,
                    until,
                    &mut |_| _ = seconds.send(()),
                    is_over,
                )
            });
            // Their first second follows their start. If they fail before, their result says why.
            let measured = watching.recv().map(|()| self.run_recipe(observer));
            is_over.store(true, Ordering::Relaxed);
            let watched = watchers
                .join()
                .expect("the watchers' thread does not panic");
            let Ok(measured) = measured else {
                return watched;
            };
            let mut measured = measured?;
            let watched = watched?.tally;
            measured.tally.add_violations(&watched);
            if watched.events > 0 {
                let text = "an idle watcher received an event";
                measured
                    .tally
                    .violation(Violation::new(ViolationKind::DuplicateEvent, text));
            }
            Ok(measured)
        })
    }
}
