//! What a search asks for, and the figures that it gets back.

use crate::knob::Settings;
use crate::plan::PlanError;
use crate::report::{Bottleneck, Report};
use crate::stage::{STAGES, Stage};
use serde::Serialize;
use std::fmt;

/// The size of a closed loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(super) struct Load {
    pub connections: u32,
    /// Requests in flight on each connection.
    pub outstanding: u32,
}

impl Load {
    pub(super) fn in_flight(self) -> u64 {
        u64::from(self.connections) * u64::from(self.outstanding)
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} x {}", self.connections, self.outstanding)
    }
}

/// A workload of the command line. Files in different directories may have the same name.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Workload {
    #[serde(skip)]
    pub index: usize,
    pub name: String,
}

#[cfg(test)]
impl Workload {
    pub(super) fn example(name: &str) -> Workload {
        Workload {
            index: 0,
            name: name.into(),
        }
    }
}

/// One run to perform.
#[derive(Clone, Debug)]
pub(super) struct Trial {
    pub workload: Workload,
    pub load: Load,
    pub settings: Settings,
    /// Names the settings. Empty for the default.
    pub label: String,
}

/// Performs a trial.
pub(super) type Measure<'a> = dyn FnMut(&Trial) -> Result<Run, PlanError> + 'a;

/// The kinds of operation in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Operations {
    Reads,
    Writes,
    Mixed,
}

/// The figures of one run.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Run {
    pub operations: Operations,
    pub ops_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub limited_by: Bottleneck,
    /// The name and the utilization in percent of the busiest thread that requests wait for.
    pub busiest_thread: Option<(String, f64)>,
    pub generator_percent: f64,
    pub log_percent: Option<f64>,
    /// CPU time per operation, in the order of [`STAGES`].
    pub stage_us: [f64; 4],
}

impl Run {
    /// Returns `None` if no operation completed. The stages of an ensemble are those of its busiest
    /// server, from that server's own metrics.
    pub(super) fn of(report: &Report, is_ensemble: bool) -> Option<Run> {
        let all = report.all.as_ref().filter(|_| report.ops > 0)?;
        let costs: Vec<(&str, f64)> = if is_ensemble {
            let threads = || report.server_utilization.iter();
            let busiest = threads().max_by(|a, b| a.busy_percent.total_cmp(&b.busy_percent));
            threads()
                .filter(|thread| busiest.is_some_and(|busiest| busiest.server == thread.server))
                .map(|thread| (&*thread.name, thread.busy_percent * 1e4 / report.ops_per_s))
                .collect()
        } else {
            let threads = report.server_threads.iter();
            threads
                .map(|thread| (&*thread.name, thread.cpu_us_per_op))
                .collect()
        };
        let stage_us = STAGES.map(|stage| {
            costs
                .iter()
                .filter(|(name, _)| Stage::of(name) == stage)
                .fold(0.0, |sum, (_, us)| sum + us)
        });

        let threads = report.request_threads();
        let generator = &report.generator;
        Some(Run {
            operations: match (&report.read, &report.write) {
                (Some(_), None) => Operations::Reads,
                (None, Some(_)) => Operations::Writes,
                _ => Operations::Mixed,
            },
            ops_per_s: report.ops_per_s,
            p50_us: all.p50_us,
            p99_us: all.p99_us,
            limited_by: report.limited_by()?,
            busiest_thread: threads
                .first()
                .map(|thread| (thread.name.clone(), thread.percent())),
            generator_percent: generator.thread_running_percent + generator.thread_waiting_percent,
            log_percent: report.server_log.as_ref().map(|log| log.busy_percent),
            stage_us,
        })
    }

    pub(super) fn cost_us(&self, stage: Stage) -> f64 {
        self.stage_us[stage as usize]
    }

    /// Returns a run of writes with a p50 of 1 ms.
    #[cfg(test)]
    pub(super) fn example(ops_per_s: f64, limit: crate::report::Limit) -> Run {
        Run {
            operations: Operations::Writes,
            ops_per_s,
            p50_us: 1000.0,
            p99_us: 2000.0,
            limited_by: Bottleneck::new(limit, "the cause", "follow the advice"),
            busiest_thread: None,
            generator_percent: 0.0,
            log_percent: None,
            stage_us: [0.0; 4],
        }
    }
}

/// Returns the run with the median throughput. Of two middle runs it is the slower.
pub(super) fn median(runs: &[Run]) -> &Run {
    let mut sorted: Vec<&Run> = runs.iter().collect();
    sorted.sort_by(|a, b| a.ops_per_s.total_cmp(&b.ops_per_s));
    sorted[(runs.len() - 1) / 2]
}

/// Returns the lowest and the highest throughput.
pub(super) fn range(runs: &[Run]) -> (f64, f64) {
    let rates = || runs.iter().map(|run| run.ops_per_s);
    (
        rates().fold(f64::MAX, f64::min),
        rates().fold(0.0, f64::max),
    )
}

/// Returns the most frequent bottleneck. In a tie, it is that of the median run.
pub(super) fn usual_limit(runs: &[Run]) -> &Bottleneck {
    let count = |limit: &&Bottleneck| {
        let same = runs.iter().filter(|run| run.limited_by.kind == limit.kind);
        same.count()
    };
    // Of equal elements, `max_by_key` returns the last.
    let limits = runs.iter().chain([median(runs)]).map(|run| &run.limited_by);
    limits.max_by_key(count).expect("there is a median")
}

/// Formats a rate with this many significant digits: "850,000".
pub(super) fn rate_text(rate: f64, digits: u32) -> String {
    let whole = rate.round() as u64;
    let unit = 10u64.pow((whole.max(1).ilog10() + 1).saturating_sub(digits));
    let mut text = ((whole + unit / 2) / unit * unit).to_string();
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Formats a range of rates with two significant digits.
pub(super) fn range_text((low, high): (f64, f64)) -> String {
    format!("{} to {}", rate_text(low, 2), rate_text(high, 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Limit;

    #[test]
    fn a_rate_has_no_false_precision() {
        assert_eq!(
            [0.0, 7.4, 996.0, 12_499.0, 847_123.0, 3_041_100.0].map(|rate| rate_text(rate, 2)),
            ["0", "7", "1,000", "12,000", "850,000", "3,000,000"]
        );
    }

    #[test]
    fn one_disturbed_run_does_not_decide_the_limit() {
        let runs = [
            Run::example(1.0, Limit::Disk),
            Run::example(2.0, Limit::OtherWork),
            Run::example(3.0, Limit::Disk),
        ];
        assert_eq!(usual_limit(&runs).kind, Limit::Disk);
        assert_eq!(usual_limit(&runs[1..]).kind, Limit::OtherWork);
    }
}
