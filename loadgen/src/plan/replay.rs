//! The run of a trace: builds a starting tree for each copy, and replays them once.

use super::{PlanError, RunObserver, RunPlan, RunResult, connect, partition, run_unmeasured};
use crate::arrivals::{RateStep, Schedule};
use crate::coordinator::{PhaseEnd, Phases, RunError};
use crate::pace::{Pace, Speed};
use crate::stats::{Tally, ViolationKind};
use crate::trace::{KeeperFeatures, TraceFile, TraceReader};
use crate::worker::WorkerSettings;
use crate::workload::{Filler, Replay, ReplaySettings, SequenceNames};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The share of results that may differ from the recording without failing the run. The inference
/// of unrecorded changes is not perfect.
const DIFFERENT_SHARE_MAX: f64 = 0.001;
/// What ZooKeeper and Falconer allow by default.
const CONNECTIONS_PER_ADDRESS: u32 = 60;

/// Returns how many consecutive lanes share a server. A copy on one server needs no added syncs, so
/// it is split only if it would otherwise reach that server's limit.
fn consecutive_lanes(lanes: u32, copies: u32, servers: u32) -> u32 {
    let is_crowded = copies.div_ceil(servers).saturating_mul(lanes) >= CONNECTIONS_PER_ADDRESS;
    if is_crowded && !copies.is_multiple_of(servers) {
        1
    } else {
        lanes
    }
}

/// Turns the differences from the recording into errors, unless they are few enough.
fn count_errors(tally: &mut Tally) {
    let results = &mut tally.comparison;
    let exceeds = |count: u64, all: u64| count as f64 > DIFFERENT_SHARE_MAX * all as f64;
    let wrong_events = results.events_lost + results.events_unexpected;
    // A result that differs may explain an event, but nothing else does.
    let has_wrong_events = if results.different == 0 {
        wrong_events > 0
    } else {
        exceeds(wrong_events, results.events_expected)
    };
    if !has_wrong_events && !exceeds(results.different, results.compared) {
        return;
    }
    let counts = [
        (ViolationKind::Recording, results.different),
        (ViolationKind::LostEvent, results.events_lost),
        (ViolationKind::DuplicateEvent, results.events_unexpected),
    ];
    for (kind, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
        *tally.misses.entry(kind).or_default() += count;
    }
    tally.examples.append(&mut results.examples);
}

impl RunPlan<'_> {
    pub(super) fn replay(
        &self,
        trace: &TraceFile,
        observer: &mut RunObserver<'_>,
    ) -> Result<RunResult, PlanError> {
        let load = self.load;
        let filler = Filler::new(trace.data_bytes_max as usize);
        let speed = match self.schedule.as_ref().map(|schedule| &schedule.steps[..]) {
            None => load.speed.unwrap_or(Speed::Times(1.0)),
            Some([RateStep { rate, length: None }]) => Speed::Rate(*rate),
            Some(_) => {
                return Err(PlanError::Refused(
                    "a trace has its own bursts, so --rate takes only one rate".into(),
                ));
            }
        };
        let duration = load.duration.filter(|_| !load.rates_whole_trace());
        let pace =
            Pace::new(trace, load.copies, speed, duration, load.ops).map_err(PlanError::Refused)?;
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
            super::root::empty(self.target)?;
            warm_up = warm_up.saturating_sub(began.elapsed());
            if observer.interrupted.load(Ordering::Relaxed) {
                return Err(RunError::Interrupted.into());
            }
        }
        let workers = self.set_up_replay(trace, pace, &filler, observer)?;
        let limit = self.target.limit.saturating_add(pace.planned_time());
        let phases = Phases {
            warm_up: Duration::ZERO,
            start_at: self.start_at,
            until: PhaseEnd::Finished,
            limit,
        };
        let mut measured = self.run_measured(workers, phases, observer)?;
        count_errors(&mut measured.tally);
        Ok(RunResult {
            measured,
            checked_at_end: None,
            pace: Some(pace),
        })
    }

    fn keeper_features(&self) -> Result<KeeperFeatures, PlanError> {
        let mut control = connect(self.target)?;
        let flags = control.readable_data(KeeperFeatures::PATH)?;
        control.close()?;
        Ok(KeeperFeatures::new(&flags))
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
            let mut reader = TraceReader::open(&trace.path).map_err(PlanError::Refused)?;
            let names = SequenceNames::new(root(copy));
            let nodes = std::iter::from_fn(|| reader.next_node().transpose());
            self.create_tree(
                nodes,
                |path, out| names.write_path(path, out),
                filler,
                observer,
            )?;
        }
        let lanes = trace.header.lanes;
        let parts = self.load.threads;
        let outstanding = self.spec.outstanding;
        let replay_settings = ReplaySettings {
            pace,
            outstanding,
            pipeline: self.load.pipeline,
            features: self.keeper_features()?,
        };
        let connections_per_server =
            consecutive_lanes(lanes, pace.copies, self.target.servers.len() as u32);
        let worker = |part| {
            let copies = partition(pace.copies, part, parts);
            let settings = WorkerSettings {
                first_number: copies.start * lanes,
                connections: copies.len() * lanes as usize,
                connections_per_server,
                storm: true,
                schedule: pace
                    .offered_per_s()
                    .map(|rate| Schedule::steady(rate, self.load.arrivals)),
                spin: self.load.spin,
                ..self.worker_settings((part, parts), 0, outstanding)
            };
            Ok((
                settings,
                Replay::new(
                    trace,
                    replay_settings,
                    copies.map(|copy| (copy, root(copy))).collect(),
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
