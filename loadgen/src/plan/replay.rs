//! The run of a trace: builds a starting tree for each copy, and replays them once.

use super::{
    PlanError, RunObserver, RunPlan, RunResult, partition, prepare, remove_root, run_unmeasured,
};
use crate::arrivals::{RateStep, Schedule};
use crate::coordinator::{PhaseEnd, Phases, RunError};
use crate::pace::{Pace, Speed};
use crate::stats::ViolationKind;
use crate::trace::{TraceFile, TraceReader};
use crate::worker::WorkerSettings;
use crate::workload::{Filler, Replay, SequenceNames};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The share of results that may differ from the recording without failing the run. The inference
/// of unrecorded changes is not perfect.
const DIFFERENT_SHARE_MAX: f64 = 0.001;

impl RunPlan<'_> {
    pub(super) fn replay(
        &self,
        trace: &TraceFile,
        observer: &mut RunObserver<'_>,
    ) -> Result<RunResult, PlanError> {
        let (load, filler) = (self.load, Filler::new(trace.data_bytes_max as usize));
        let speed = match self.schedule.as_ref().map(|schedule| &schedule.steps[..]) {
            None => load.speed.unwrap_or(Speed::Times(1.0)),
            Some([RateStep { rate, length: None }]) => Speed::Rate(*rate),
            Some(_) => {
                return Err(PlanError::Refused(
                    "a trace has its own bursts, so --rate takes only one rate".into(),
                ));
            }
        };
        let pace = Pace::new(trace, load.copies, speed, load.duration, load.ops)
            .map_err(PlanError::Refused)?;
        // The measurement must start at the starting tree, so the warm-up has trees of its own.
        let mut warm_up = load.warmup;
        while !warm_up.is_zero() {
            let workers = self.set_up_replay(trace, pace.cut_at(warm_up), &filler, observer)?;
            let began = Instant::now();
            run_unmeasured(
                self.target,
                workers,
                PhaseEnd::Finished,
                &mut |_| {},
                observer.interrupted,
            )?;
            remove_root(self.target)?;
            prepare(self.target, &[])?;
            warm_up = warm_up.saturating_sub(began.elapsed());
            if observer.interrupted.load(Ordering::Relaxed) {
                return Err(RunError::Interrupted.into());
            }
        }
        let workers = self.set_up_replay(trace, pace, &filler, observer)?;
        let limit = self
            .target
            .limit
            .saturating_add(pace.length.max(pace.cut.unwrap_or_default()));
        let phases = Phases {
            warm_up: Duration::ZERO,
            start_at: self.start_at,
            until: PhaseEnd::Finished,
            limit,
        };
        let mut measured = self.run_measured(workers, phases, observer)?;
        let tally = &mut measured.tally;
        if tally.comparison.different as f64
            > DIFFERENT_SHARE_MAX * tally.comparison.compared as f64
        {
            tally
                .misses
                .insert(ViolationKind::Recording, tally.comparison.different);
            tally.examples.append(&mut tally.comparison.examples);
        }
        Ok(RunResult {
            measured,
            checked_at_end: None,
            pace: Some(pace),
        })
    }

    /// Creates the starting trees, and returns the workers.
    fn set_up_replay(
        &self,
        trace: &TraceFile,
        pace: Pace,
        filler: &Filler,
        observer: &mut RunObserver<'_>,
    ) -> Result<Vec<(WorkerSettings, Replay)>, PlanError> {
        let root = |copy: u32| format!("{}/{copy}", self.target.root);
        for copy in 0..pace.copies {
            let (mut reader, names) = (
                TraceReader::open(&trace.path).map_err(PlanError::Refused)?,
                SequenceNames::new(root(copy)),
            );
            let nodes = std::iter::from_fn(|| reader.next_node().transpose());
            self.create_tree(
                nodes,
                |path, out| names.write_path(path, out),
                filler,
                observer,
            )?;
        }
        let (lanes, parts, outstanding) =
            (trace.header.lanes, self.load.threads, self.spec.outstanding);
        let worker = |part| {
            let copies = partition(pace.copies, part, parts);
            let settings = WorkerSettings {
                first_number: copies.start * lanes,
                connections: copies.len() * lanes as usize,
                // Only on the same server is a session sure to see the completed writes of another.
                connections_per_server: lanes,
                storm: true,
                schedule: pace.offered_per_s().map(|rate| Schedule {
                    steps: vec![RateStep { rate, length: None }],
                    arrivals: self.load.arrivals,
                }),
                spin: self.load.spin,
                ..self.worker_settings((part, parts), 0, outstanding)
            };
            Ok((
                settings,
                Replay::new(
                    trace,
                    pace,
                    copies.map(|copy| (copy, root(copy))).collect(),
                    outstanding,
                    filler.clone(),
                )?,
            ))
        };
        (0..parts)
            .map(worker)
            .collect::<Result<_, String>>()
            .map_err(PlanError::Refused)
    }
}
