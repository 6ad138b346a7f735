//! Finds a workload's ceiling: raises the load until more of it gains nothing.
//!
//! A saturated thread does not end the search, because deeper pipelines make each request cheaper.

use super::measurement::{Load, Measure, Run, Trial, Workload, median, usual_limit};
use super::projection::Projection;
use super::shards::ShardRuns;
use crate::args::LoadArgs;
use crate::knob::Settings;
use crate::plan::PlanError;
use crate::report::{Doubt, Limit};
use crate::spec::{Recipe, WorkloadSpec};
use serde::Serialize;

/// Requests in flight per connection. The first is a client that blocks.
const DEPTHS: [u32; 5] = [1, 8, 32, 128, 512];
/// Enough to spread the load evenly over the shards.
const CONNECTIONS_PER_CPU: usize = 8;
const CONNECTIONS_MAX: usize = 256;
/// More data in flight could exceed the memory that a server grants its clients.
const BYTES_IN_FLIGHT_MAX: u64 = 64 << 20;
/// The load is raised again only if the last step raised the rate by this factor.
const GAIN_MIN: f64 = 1.1;
/// A long enough queue hides any disk, but no application would accept its latency.
const P50_US_MAX: f64 = 50_000.0;
/// A lighter load is preferred if it reaches this share of the highest rate.
const NEARLY: f64 = 0.97;

/// One load of the search, and its run.
#[derive(Serialize)]
pub(super) struct Step {
    pub load: Load,
    #[serde(flatten)]
    pub run: Run,
}

/// Everything that is measured for one workload.
#[derive(Serialize)]
pub(super) struct Ceiling {
    pub workload: Workload,
    /// The summary of a trace.
    pub trace: Option<String>,
    /// The loads that the search may try.
    #[serde(skip)]
    loads: Vec<Load>,
    pub steps: Vec<Step>,
    /// New runs at the best load. The search's own run was chosen for being high.
    runs: Vec<Run>,
    pub shards: Vec<ShardRuns>,
    pub projection: Vec<Projection>,
}

impl Ceiling {
    /// Plans a search with enough connections for `cpus`. It keeps what `-c` and `-o` give.
    pub(super) fn new(
        workload: Workload,
        spec: &WorkloadSpec,
        flags: &LoadArgs,
        cpus: usize,
    ) -> Ceiling {
        Ceiling {
            trace: spec.trace.as_ref().map(|trace| trace.header.to_string()),
            ..Ceiling::with_loads(
                workload,
                loads(spec, flags.connections, flags.outstanding, cpus),
            )
        }
    }

    pub(super) fn with_loads(workload: Workload, loads: Vec<Load>) -> Ceiling {
        Ceiling {
            workload,
            trace: None,
            loads,
            steps: Vec::new(),
            runs: Vec::new(),
            shards: Vec::new(),
            projection: Vec::new(),
        }
    }

    pub(super) fn ramp_runs_max(&self) -> usize {
        self.loads.len()
    }

    /// Returns whether the search chooses the load.
    pub(super) fn is_raised(&self) -> bool {
        self.loads.len() > 1
    }

    pub(super) fn is_measured(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Performs the search.
    pub(super) fn raise(&mut self, measure: &mut Measure<'_>) -> Result<(), PlanError> {
        for &load in &self.loads {
            let run = measure(&self.trial_at(load))?;
            let has_gained = run.ops_per_s >= GAIN_MIN * self.highest_rate();
            let has_room = run.limited_by.kind == Limit::Concurrency;
            let goes_on = (has_gained || has_room) && run.p50_us <= P50_US_MAX;
            self.steps.push(Step { load, run });
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    /// Adds a run at the best load.
    pub(super) fn repeat(&mut self, measure: &mut Measure<'_>) -> Result<(), PlanError> {
        self.runs.push(measure(&self.trial())?);
        Ok(())
    }

    fn highest_rate(&self) -> f64 {
        let rates = self.steps.iter().map(|step| step.run.ops_per_s);
        rates.fold(0.0, f64::max)
    }

    /// Returns the lightest step that comes near the highest rate, if possible a saturated one.
    pub(super) fn best(&self) -> &Step {
        self.steps
            .iter()
            .filter(|step| step.run.ops_per_s >= NEARLY * self.highest_rate())
            .min_by_key(|step| step.run.limited_by.kind == Limit::Concurrency)
            .expect("the search has begun")
    }

    /// Returns the runs at the best load. After an early interrupt, that is the search's own.
    pub(super) fn runs(&self) -> &[Run] {
        if self.runs.is_empty() {
            std::slice::from_ref(&self.best().run)
        } else {
            &self.runs
        }
    }

    /// Returns why the median of [`Ceiling::runs`] cannot be trusted, if it cannot.
    pub(super) fn doubt(&self) -> Option<Doubt> {
        let runs = self.runs();
        Doubt::of(usual_limit(runs).kind).or(Doubt::of(median(runs).limited_by.kind))
    }

    /// Returns the trial of the best load with the default settings.
    pub(super) fn trial(&self) -> Trial {
        self.trial_at(self.best().load)
    }

    pub(super) fn trial_at(&self, load: Load) -> Trial {
        Trial {
            workload: self.workload.clone(),
            load,
            settings: Settings::new(),
            label: String::new(),
        }
    }
}

/// Returns the loads to try, lightest first.
fn loads(
    spec: &WorkloadSpec,
    connections: Option<u32>,
    outstanding: Option<u32>,
    cpus: usize,
) -> Vec<Load> {
    let mut own = Load {
        connections: spec.connections,
        outstanding: spec.outstanding,
    };
    // In a recipe or a trace, these numbers are part of the behaviour.
    if spec.recipe != Recipe::Mix || spec.trace.is_some() {
        return vec![own];
    }

    if connections.is_none() && spec.connections == WorkloadSpec::default().connections {
        let wanted = (cpus * CONNECTIONS_PER_CPU).min(CONNECTIONS_MAX) as u32;
        let larger = WorkloadSpec {
            connections: spec.connections.max(wanted),
            ..spec.clone()
        };
        if larger.validate().is_ok() {
            own.connections = larger.connections;
        }
    }
    if outstanding.is_some() {
        return vec![own];
    }

    let ops_max = spec.operation.iter().map(|entry| entry.ops[1]).max();
    let request_bytes = spec.size.max() as u64 * u64::from(ops_max.unwrap_or(1));
    let fits = |load: &Load| {
        load.outstanding == 1 || load.in_flight() * request_bytes <= BYTES_IN_FLIGHT_MAX
    };
    let all = DEPTHS.map(|outstanding| Load { outstanding, ..own });
    let mut loads: Vec<Load> = all.into_iter().filter(fits).collect();
    // The workload's own load is known to work.
    if loads.iter().all(|load| load.outstanding < own.outstanding) {
        loads.push(own);
    }
    loads
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::SizeDistribution;

    fn spec(name: &str) -> WorkloadSpec {
        WorkloadSpec::find(name).unwrap().1
    }

    /// Returns the depths that a search tries, and the best one.
    fn search(server: impl Fn(u32) -> Run) -> (Vec<u32>, u32) {
        let mut ceiling = Ceiling::with_loads(
            Workload::example("write"),
            loads(&spec("write"), None, None, 1),
        );
        let mut measure = |trial: &Trial| Ok(server(trial.load.outstanding));
        ceiling.raise(&mut measure).unwrap();
        let depths = ceiling.steps.iter().map(|step| step.load.outstanding);
        (depths.collect(), ceiling.best().load.outstanding)
    }

    #[test]
    fn the_load_rises_past_a_saturated_thread_until_the_rate_is_flat() {
        let server = |depth: u32| Run::example(f64::from(depth.min(32)), Limit::Shards);
        assert_eq!(search(server), (vec![1, 8, 32, 128], 32));
    }

    #[test]
    fn a_flat_rate_does_not_end_the_search_while_nothing_is_saturated() {
        let server = |depth| match depth {
            ..128 => Run::example(100.0, Limit::Concurrency),
            _ => Run::example(100.0, Limit::Sequencer),
        };
        assert_eq!(search(server), (vec![1, 8, 32, 128], 128));
    }

    #[test]
    fn a_slow_disk_is_not_hidden_behind_a_long_queue() {
        let server = |depth| Run {
            p50_us: 100_000.0,
            ..Run::example(f64::from(depth), Limit::Disk)
        };
        assert_eq!(search(server), (vec![1], 1));
    }

    #[test]
    fn the_load_follows_the_machine_unless_it_is_given() {
        let last = |spec: &WorkloadSpec, connections, outstanding, cpus| {
            let loads = loads(spec, connections, outstanding, cpus);
            loads.last().unwrap().to_string()
        };
        let read = spec("read");
        assert_eq!(last(&read, None, None, 1), "50 x 512");
        assert_eq!(last(&read, None, None, 16), "128 x 512");
        assert_eq!(last(&read, Some(50), Some(20), 16), "50 x 20");

        let few_large_keys = WorkloadSpec {
            keys: 60,
            size: SizeDistribution::Fixed(1 << 20),
            ..read
        };
        assert_eq!(last(&few_large_keys, None, None, 16), "50 x 20");
        assert_eq!(loads(&spec("lock"), None, None, 16).len(), 1);
    }
}
