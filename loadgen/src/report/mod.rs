//! The report of one run, for printing, saving and comparing.
//!
//! Errors are always reported, and a run is marked invalid if the load generator was the
//! bottleneck.

mod bottleneck;
pub(crate) mod chart;
pub(crate) mod compare;
mod curve;
mod doubt;
mod files;
mod header;
mod host_load;
pub(crate) mod html;
mod merge;
mod replay;
mod server_load;
mod text;

pub(crate) use bottleneck::{Bottleneck, Limit};
pub(crate) use curve::CurvePoint;
pub(crate) use doubt::{Doubt, DoubtCounts, qualified};
pub(crate) use files::{csv, curve_rows, hgrm, md};
pub(crate) use header::{DiskProbe, JVM_WARM_UP, RunEnvironment};
pub(crate) use html::{compare_html, html};
pub(crate) use merge::{JointRun, combine, merge};
pub(crate) use replay::ReplaySummary;
pub(crate) use text::{one_line, screen, si, us_text};

use crate::actions::ActionResult;
use crate::coordinator::{RunMeasurements, SecondStats};
use crate::process::MonitorSample;
use crate::server_metrics::ServerMetrics;
use crate::stats::{Latencies, Op, OpLatencies, Tally, distinct_examples};
use host_load::HostLoad;
use serde::{Deserialize, Serialize};
use server_load::{LogUtilization, ThreadUtilization};
use std::collections::BTreeMap;
use std::time::Duration;

/// A worker thread that is running or runnable for more than this fraction of the time is
/// saturated.
const THREAD_BUSY_MAX: f64 = 0.9;
/// Generator lag invalidates the latencies if its p99 exceeds both this and a tenth of the p99
/// latency.
const LAG_US_MAX: f64 = 1000.0;

/// The unit for which a run reports memory use, if any.
#[derive(Clone, Copy)]
pub(crate) enum MemoryUnit {
    None,
    /// Number of nodes created by `fill`; memory is reported per node.
    Nodes(u32),
    /// Number of idle sessions; memory is reported per session.
    Sessions(u32),
}

/// Latencies in microseconds.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
pub(crate) struct LatencySummary {
    pub ops: u64,
    pub mean_us: f64,
    pub p50_us: f64,
    pub p90_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub p9999_us: f64,
    pub max_us: f64,
}

impl LatencySummary {
    fn of(histogram: &Latencies) -> Option<LatencySummary> {
        let us = |quantile| histogram.value_at_quantile(quantile) as f64 / 1000.0;
        (!histogram.is_empty()).then(|| LatencySummary {
            ops: histogram.len(),
            mean_us: histogram.mean() / 1000.0,
            p50_us: us(0.5),
            p90_us: us(0.9),
            p99_us: us(0.99),
            p999_us: us(0.999),
            p9999_us: us(0.9999),
            max_us: histogram.max() as f64 / 1000.0,
        })
    }
}

/// Response and service times of one operation type.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub(crate) struct OpReport {
    /// Measured from when the operation was due.
    pub response: LatencySummary,
    /// Measured from when it was sent. Open loop only.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub service: Option<LatencySummary>,
}

/// The load generator's own resource use and lag.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
pub(crate) struct GeneratorStats {
    /// CPU use of the whole process, as a percentage of one core.
    pub cpu_percent: f64,
    /// Percentages of time that the busiest worker thread spent running and waiting for a core.
    pub thread_running_percent: f64,
    pub thread_waiting_percent: f64,
    /// Delay between an operation being due and the generator noticing. Open loop only.
    pub lag_p99_us: Option<f64>,
    pub lag_max_us: Option<f64>,
    /// Reasons the generator was the bottleneck; empty for a valid run.
    pub invalid: Vec<String>,
}

/// The CPU time of one server thread during the measured phase.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
pub(crate) struct ThreadCpu {
    pub name: String,
    pub cpu_us_per_op: f64,
    /// As a percentage of one core.
    pub cpu_percent: f64,
}

/// The range of results across repeated runs.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
pub(crate) struct RunSpread {
    pub runs: u32,
    pub ops_per_s_min: f64,
    pub ops_per_s_max: f64,
    pub p99_us_min: f64,
    pub p99_us_max: f64,
}

/// The results of one run. Optional fields are empty if they do not apply or no server process was
/// given.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub(crate) struct Report {
    pub scenario: String,
    pub title: String,
    pub header: RunEnvironment,
    /// Operations that the server answered.
    pub ops: u64,
    pub seconds: f64,
    pub ops_per_s: f64,
    /// The scheduled rate. Open loop only.
    pub offered_per_s: Option<f64>,
    /// Maximum number of in-flight operations.
    pub under_way: u32,
    /// Operations that were due but never sent.
    pub unsent: u64,
    pub errors: u64,
    pub misses: BTreeMap<String, u64>,
    pub codes: BTreeMap<i32, u64>,
    pub examples: Vec<String>,
    pub ended_early: Option<String>,
    /// Number of nodes and directories verified by the final check.
    pub checked_at_end: Option<u64>,
    pub disconnects: u64,
    /// Requests that were lost with their connection. They are no incorrect results.
    pub unanswered: u64,
    pub expiries: u64,
    pub events: u64,
    /// The workload counts its watch events, but does not predict them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub events_unchecked: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replay: Option<ReplaySummary>,
    /// The time that the slowest feed consumer took to receive all changes of the run afterwards.
    pub catch_up_s: Option<f64>,
    pub all: Option<LatencySummary>,
    pub service: Option<LatencySummary>,
    pub read: Option<LatencySummary>,
    pub write: Option<LatencySummary>,
    pub operations: BTreeMap<String, OpReport>,
    /// The named tasks, each from its due time to its last response, without its pauses.
    pub tasks: BTreeMap<String, LatencySummary>,
    /// The offered rate is nominal, because tasks may end early.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_tasks: bool,
    pub servers: BTreeMap<String, LatencySummary>,
    /// Response times by the names that a condition can use. A saved report lacks them.
    #[serde(skip)]
    pub histograms: BTreeMap<String, Latencies>,
    /// Operations in the slowest full second, and the number of full seconds below half the mean.
    pub worst_second_ops: Option<u64>,
    pub slow_seconds: u32,
    pub longest_stall_ms: f64,
    pub longest_stall_at_s: f64,
    pub actions: Vec<ActionResult>,
    pub generator: GeneratorStats,
    /// The load of the generator's machine. Absent if there were several generators.
    pub host: Option<HostLoad>,
    pub spread: Option<RunSpread>,
    pub client_cpu_us_per_op: Option<f64>,
    pub server_cpu_us_per_op: Option<f64>,
    pub server_cpu_percent: Option<f64>,
    /// The server threads that ran, busiest first.
    pub server_threads: Vec<ThreadCpu>,
    /// The load of the threads that requests wait for, busiest first, and of the busiest log. Both
    /// come from the servers' metrics.
    pub server_utilization: Vec<ThreadUtilization>,
    pub server_log: Option<LogUtilization>,
    /// Bytes that the servers wrote to disk, per operation and per second.
    pub server_disk_bytes_per_op: Option<f64>,
    pub server_disk_bytes_per_s: Option<f64>,
    /// Server metrics (`mntr`, `/metrics`) at the start and end of the measured phase.
    pub server_figures: BTreeMap<String, BTreeMap<String, (f64, f64)>>,
    pub server_rss_before_bytes: Option<u64>,
    pub server_rss_after_bytes: Option<u64>,
    pub bytes_per_node: Option<f64>,
    pub bytes_per_session: Option<f64>,
    pub sessions_per_s: Option<f64>,
    pub rows: Vec<SecondStats>,
    /// Pairs of quantile and latency in microseconds, for response time and for service time.
    pub spectrum: Vec<(f64, f64)>,
    pub service_spectrum: Vec<(f64, f64)>,
    /// Response time histogram: each bucket's upper bound in microseconds (a power of two) and its
    /// count.
    pub bars: Vec<(f64, u64)>,
    /// For `--find-max`: latency by offered rate, and the latency limits as label and microseconds.
    pub curve: Vec<CurvePoint>,
    pub curve_limits: Vec<(String, f64)>,
    /// For `--find-max`: what limited the lowest rate that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub curve_bottleneck: Option<Bottleneck>,
    /// Present if the run had an agreed start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joint: Option<JointRun>,
}

/// Returns latencies at quantiles that approach 1.
fn spectrum(histogram: &Latencies) -> Vec<(f64, f64)> {
    let mut points = Vec::new();
    let mut rest = 1.0;
    while !histogram.is_empty() && rest * histogram.len() as f64 >= 1.0 {
        for step in [1.0, 0.75, 0.6, 0.5, 0.4, 0.3, 0.2, 0.15] {
            let quantile: f64 = 1.0 - rest * step;
            points.push((
                quantile,
                histogram.value_at_quantile(quantile) as f64 / 1000.0,
            ));
        }
        rest /= 10.0;
    }
    if !histogram.is_empty() {
        points.push((1.0, histogram.max() as f64 / 1000.0));
    }
    points
}

/// Returns a histogram whose bucket bounds are powers of two in microseconds.
fn bars(histogram: &Latencies) -> Vec<(f64, u64)> {
    let mut bars: Vec<(f64, u64)> = Vec::new();
    for value in histogram.iter_recorded() {
        let upper_us = (value.value_iterated_to().max(1) as f64 / 1000.0)
            .log2()
            .ceil()
            .exp2();
        while bars.last().is_some_and(|(last, _)| *last < upper_us / 2.0) {
            bars.push((bars[bars.len() - 1].0 * 2.0, 0));
        }
        match bars.last_mut() {
            Some((last, count)) if *last == upper_us => *count += value.count_at_value(),
            _ => bars.push((upper_us, value.count_at_value())),
        }
    }
    bars
}

/// Returns the start and end value of every metric present in both samples.
fn metric_pairs(
    start: &MonitorSample,
    end: &MonitorSample,
) -> BTreeMap<String, BTreeMap<String, (f64, f64)>> {
    let of = |(server, last): (&String, &ServerMetrics)| {
        let first = start.metrics.get(server)?;
        let pairs = last
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), (*first.get(name)?, *value))));
        Some((server.clone(), pairs.collect()))
    };
    end.metrics.iter().filter_map(of).collect()
}

impl Report {
    pub(crate) fn new(
        scenario: &str,
        title: String,
        header: RunEnvironment,
        measured: &RunMeasurements,
        extra: MemoryUnit,
    ) -> Report {
        let tally = &measured.tally;
        let seconds = measured.elapsed.as_secs_f64();
        // An open loop also completes operations of the warm-up within the phase, and some of its
        // own after it. At a steady rate the two cancel out, and neither may raise the rate.
        let completed: u64 = tally.ticks.iter().map(|&ops| u64::from(ops)).sum();
        let ops = completed.min(tally.count());
        let per_op = |cpu_ns: u64| (ops > 0).then(|| cpu_ns as f64 / 1000.0 / ops as f64);
        let mut report = Report {
            scenario: scenario.into(),
            title,
            ops,
            seconds,
            ops_per_s: if seconds > 0.0 {
                ops as f64 / seconds
            } else {
                0.0
            },
            errors: tally.wrong(),
            misses: tally
                .misses
                .iter()
                .map(|(kind, count)| (kebab(kind), *count))
                .collect(),
            codes: tally.codes.clone(),
            examples: tally.examples.clone(),
            ended_early: measured.ended_early.clone(),
            disconnects: tally.disconnects,
            unanswered: tally.unanswered,
            expiries: tally.expiries,
            events: tally.events,
            catch_up_s: (tally.catch_up_ns > 0).then(|| tally.catch_up_ns as f64 / 1e9),
            longest_stall_ms: measured.stall.1.as_secs_f64() * 1000.0,
            longest_stall_at_s: measured.stall.0,
            actions: measured.actions.clone(),
            client_cpu_us_per_op: per_op(measured.after.own_cpu_ns_since(&measured.start)),
            host: HostLoad::of(&measured.start, &measured.after, seconds),
            rows: measured.rows.clone(),
            ..Report::default()
        };
        report.set_latencies(tally, &header.servers);
        report.set_server_costs(&measured.before, &measured.start, &measured.after);
        report.header = header;
        report.add_stability();
        report.add_generator(measured);
        report.add_extra(measured, extra);
        report
    }

    /// Sets the servers' figures from samples before the run, and at the start and the end of the
    /// measured phase.
    pub(crate) fn set_server_costs(
        &mut self,
        before: &MonitorSample,
        start: &MonitorSample,
        after: &MonitorSample,
    ) {
        let ops = self.ops;
        let seconds = self.seconds;
        let cpu_ns = after.server_cpu_ns_since(start);
        let disk_bytes = after.server_disk_bytes_since(start);
        let per_op = |cpu_ns: u64| (ops > 0).then(|| cpu_ns as f64 / 1000.0 / ops as f64);
        let thread = |(name, cpu_ns): (&str, u64)| {
            Some(ThreadCpu {
                name: name.into(),
                cpu_us_per_op: per_op(cpu_ns)?,
                cpu_percent: cpu_ns as f64 / seconds / 1e7,
            })
        };
        self.server_cpu_us_per_op = cpu_ns.and_then(per_op);
        self.server_cpu_percent = cpu_ns.map(|cpu_ns| cpu_ns as f64 / seconds / 1e7);
        self.server_disk_bytes_per_op = disk_bytes
            .filter(|_| ops > 0)
            .map(|bytes| bytes as f64 / ops as f64);
        self.server_disk_bytes_per_s = disk_bytes
            .filter(|_| seconds > 0.0)
            .map(|bytes| bytes as f64 / seconds);
        self.server_rss_before_bytes = before.server_rss_bytes();
        self.server_rss_after_bytes = after.server_rss_bytes();
        self.server_threads = after
            .server_thread_ns_since(start)
            .into_iter()
            .filter_map(thread)
            .collect();
        self.server_figures = metric_pairs(start, after);
        self.server_utilization = server_load::threads(&self.server_figures);
        self.server_log = server_load::busiest_log(&self.server_figures);
    }

    /// Summarises the histograms. `servers` names those of `tally.servers`.
    fn set_latencies(&mut self, tally: &Tally, servers: &[String]) {
        let all = tally.times(|_| true);
        let read = tally.times(Op::is_read).response;
        let write = tally.times(Op::is_write).response;
        self.all = LatencySummary::of(&all.response);
        self.service = LatencySummary::of(&all.service);
        self.read = LatencySummary::of(&read);
        self.write = LatencySummary::of(&write);
        let operations = tally.ops.iter();
        self.operations = operations
            .clone()
            .filter_map(|(op, times)| Some((kebab(op), op_report(times)?)))
            .collect();
        let tasks = tally.tasks.iter();
        self.tasks = tasks
            .filter_map(|(name, all)| Some((name.clone(), LatencySummary::of(all)?)))
            .collect();
        self.histograms = tally.tasks.clone();
        self.histograms
            .extend(operations.map(|(op, times)| (kebab(op), times.response.clone())));
        let sums = [
            ("all", all.response.clone()),
            ("read", read),
            ("write", write),
        ];
        self.histograms
            .extend(sums.map(|(name, sum)| (name.into(), sum)));
        self.histograms.retain(|_, histogram| !histogram.is_empty());
        self.unsent = self.count_of(Op::Unsent);
        self.spectrum = spectrum(&all.response);
        self.service_spectrum = spectrum(&all.service);
        self.bars = bars(&all.response);
        let by_server = servers.iter().zip(&tally.servers);
        self.servers = by_server
            .filter_map(|(name, latencies)| Some((name.clone(), LatencySummary::of(latencies)?)))
            .collect();
    }

    /// Returns a quantile of the response times with this name.
    pub(crate) fn latency_us(&self, name: &str, quantile: f64) -> Option<f64> {
        let mut histogram = self.histograms.get(name)?.clone();
        let answered_ns = histogram.value_at_quantile(quantile);
        // An unsent operation might have been of this kind. It would have taken longer than it has
        // waited, so it must not lower the result.
        if let Some(unsent) = self
            .histograms
            .get(&kebab(&Op::Unsent))
            .filter(|_| name != "all")
        {
            histogram.add(unsent).expect("same bounds");
        }
        Some(answered_ns.max(histogram.value_at_quantile(quantile)) as f64 / 1000.0)
    }

    /// Returns a report with, for each entry, that many operations of that many microseconds.
    #[cfg(test)]
    pub(crate) fn with_latencies(operations: &[(Op, u64, f64)]) -> Report {
        let mut tally = Tally::new(0);
        for (op, count, us) in operations {
            let times = tally.ops.entry(*op).or_default();
            times
                .response
                .saturating_record_n((us * 1000.0) as u64, *count);
        }
        let mut report = Report::default();
        report.set_latencies(&tally, &[]);
        report
    }

    /// Returns the response times of each operation type, and then of each named task.
    fn named_latencies(&self) -> impl Iterator<Item = (&String, &LatencySummary)> {
        let operations = self.operations.iter();
        operations
            .map(|(name, op)| (name, &op.response))
            .chain(&self.tasks)
    }

    fn count_of(&self, op: Op) -> u64 {
        let times = self.operations.get(&kebab(&op));
        times.map_or(0, |times| times.response.ops)
    }

    fn add_stability(&mut self) {
        self.worst_second_ops = self.rows.iter().map(|row| row.ops).min();
        let half = self.ops_per_s / 2.0;
        self.slow_seconds = self
            .rows
            .iter()
            .filter(|row| (row.ops as f64) < half)
            .count() as u32;
    }

    fn add_generator(&mut self, measured: &RunMeasurements) {
        let tally = &measured.tally;
        let percent = |part: u64, whole: u64| 100.0 * part as f64 / whole.max(1) as f64;
        let thread = tally.thread;
        let own_ns = measured.after.own_cpu_ns_since(&measured.start);
        let generator = &mut self.generator;
        generator.cpu_percent = percent(own_ns, measured.elapsed.as_nanos() as u64);
        generator.thread_running_percent = percent(thread.running, thread.elapsed);
        generator.thread_waiting_percent = percent(thread.waiting, thread.elapsed);
        if thread.wanted() > THREAD_BUSY_MAX {
            let running = generator.thread_running_percent;
            let waiting = generator.thread_waiting_percent;
            let text = format!(
                "a generator thread ran {running:.0} % and waited for a core {waiting:.0} % of the \
                 time (raise -t, or use a separate machine)"
            );
            generator.invalid.push(text);
        }
        if let Some(lag) = LatencySummary::of(&tally.lag) {
            generator.lag_p99_us = Some(lag.p99_us);
            generator.lag_max_us = Some(lag.max_us);
            let p99_us = self.all.as_ref().map_or(0.0, |all| all.p99_us);
            if lag.p99_us > LAG_US_MAX && lag.p99_us > p99_us / 10.0 {
                generator.invalid.push(format!(
                    "the generator lagged: p99 {} (raise -t, use --spin, or free a core)",
                    us_text(lag.p99_us)
                ));
            }
        }
    }

    fn add_extra(&mut self, measured: &RunMeasurements, extra: MemoryUnit) {
        let grown = |to: Option<u64>, count: u32| {
            Some((to? as f64 - measured.before.server_rss_bytes()? as f64) / f64::from(count))
        };
        match extra {
            MemoryUnit::None => {}
            MemoryUnit::Nodes(count) => {
                self.bytes_per_node = grown(self.server_rss_after_bytes, count)
            }
            MemoryUnit::Sessions(count) => {
                self.bytes_per_session = grown(measured.opened.server_rss_bytes(), count);
                self.sessions_per_s = Some(f64::from(count) / measured.opening.as_secs_f64());
            }
        }
    }

    /// Returns the report of the `clean` command.
    pub(crate) fn cleaned(title: String, gone: u64, elapsed: Duration) -> Report {
        let seconds = elapsed.as_secs_f64();
        Report {
            scenario: "clean".into(),
            title,
            ops: gone,
            seconds,
            ops_per_s: gone as f64 / seconds,
            ..Report::default()
        }
    }

    /// Returns true if every response was correct.
    pub(crate) fn is_clean(&self) -> bool {
        self.errors == 0
    }

    /// Returns the headline of a run with errors, which precedes its figures in every format.
    pub(crate) fn wrong_headline(&self) -> Option<String> {
        match self.errors {
            0 => None,
            1 => Some("1 response or event was wrong".into()),
            errors => Some(format!("{errors} responses or events were wrong")),
        }
    }

    /// Returns the recorded latency of a replay, and the replayed one that corresponds to it.
    fn recorded_and_replayed(&self) -> Option<(&LatencySummary, &LatencySummary)> {
        let recorded = self.replay.as_ref()?.recorded.as_ref()?;
        Some((recorded, self.service.as_ref().or(self.all.as_ref())?))
    }

    pub(crate) fn to_json(&self) -> String {
        let mut all = serde_json::json!(self);
        all["unreliable"] = self.unreliable_because().into();
        all.to_string()
    }

    /// Returns the run with the median throughput, annotated with the range of all runs. Of two
    /// middle runs it is the slower.
    pub(crate) fn median(mut reports: Vec<Report>) -> Report {
        reports.sort_by(|a, b| a.ops_per_s.total_cmp(&b.ops_per_s));
        let p99 = |report: &Report| report.all.as_ref().map_or(0.0, |all| all.p99_us);
        let spread = RunSpread {
            runs: reports.len() as u32,
            ops_per_s_min: reports[0].ops_per_s,
            ops_per_s_max: reports[reports.len() - 1].ops_per_s,
            p99_us_min: reports.iter().map(p99).fold(f64::INFINITY, f64::min),
            p99_us_max: reports.iter().map(p99).fold(0.0, f64::max),
        };
        // Keep the errors of all runs, not only those of the median.
        let wrong: Vec<Report> = reports
            .iter()
            .filter(|report| !report.is_clean())
            .cloned()
            .collect();
        let mut median = reports.swap_remove((reports.len() - 1) / 2);
        median.spread = (spread.runs > 1).then_some(spread);
        median.errors = wrong.iter().map(|report| report.errors).sum();
        median.examples = distinct_examples(wrong.iter().flat_map(|report| &report.examples));
        median.misses.clear();
        for (kind, count) in wrong.iter().flat_map(|report| &report.misses) {
            *median.misses.entry(kind.clone()).or_default() += count;
        }
        median
    }
}

fn op_report(times: &OpLatencies) -> Option<OpReport> {
    Some(OpReport {
        response: LatencySummary::of(&times.response)?,
        service: LatencySummary::of(&times.service),
    })
}

/// Returns the JSON name of a unit variant.
fn kebab(value: &impl Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        _ => unreachable!("unit variants become strings"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::latencies;

    #[test]
    fn the_percentile_spectrum_is_monotonic_and_ends_at_the_maximum() {
        let mut histogram = latencies();
        for us in 1..=1000 {
            histogram.record(us * 1000).unwrap();
        }
        let points = spectrum(&histogram);
        assert!(
            points
                .windows(2)
                .all(|pair| pair[0].0 <= pair[1].0 && pair[0].1 <= pair[1].1)
        );
        assert!((points.last().unwrap().1 - 1000.0).abs() < 2.0);
        assert!(spectrum(&latencies()).is_empty());
    }

    #[test]
    fn histogram_bars_count_every_operation_once() {
        let mut histogram = latencies();
        for ns in &[3_000, 3_500, 5_000, 60_000] {
            histogram.record(*ns).unwrap();
        }
        assert_eq!(
            bars(&histogram),
            [(4.0, 2), (8.0, 1), (16.0, 0), (32.0, 0), (64.0, 1)]
        );
    }

    #[test]
    fn the_median_run_keeps_all_violations() {
        let report = |ops_per_s: f64, errors: u64| Report {
            ops_per_s,
            errors,
            misses: [("data".to_string(), errors)]
                .into_iter()
                .filter(|(_, count)| *count > 0)
                .collect(),
            ..Report::default()
        };
        let median = Report::median(vec![report(300.0, 0), report(100.0, 2), report(200.0, 0)]);
        assert_eq!(
            (median.ops_per_s, median.errors, median.misses["data"]),
            (200.0, 2, 2)
        );
        let spread = median.spread.unwrap();
        assert_eq!(
            (spread.runs, spread.ops_per_s_min, spread.ops_per_s_max),
            (3, 100.0, 300.0)
        );
    }
}
