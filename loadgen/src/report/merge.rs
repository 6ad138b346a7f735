//! Combines the reports of generators that started at the same time (`--start-at`).
//!
//! Counts add up, and latency percentiles come from the sum of the histograms. Per-second
//! percentiles and the longest stall are the worst of any generator, which bounds the true value
//! from above.

use super::{GeneratorStats, Report, ThreadCpu};
use crate::stats::{Latencies, Op, OpLatencies, Tally, latencies};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum difference in the duration of runs that did not end early.
const DURATION_TOLERANCE_S: f64 = 0.1;

/// The non-empty buckets of a histogram: a latency in nanoseconds and its count.
type Buckets = Vec<(u64, u64)>;

fn buckets(histogram: &Latencies) -> Buckets {
    histogram
        .iter_recorded()
        .map(|bucket| (bucket.value_iterated_to(), bucket.count_at_value()))
        .collect()
}

fn add_buckets(histogram: &mut Latencies, buckets: &Buckets) {
    for (ns, count) in buckets {
        histogram.saturating_record_n(*ns, *count);
    }
}

/// The part of a report that only `merge` needs.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub(crate) struct JointRun {
    /// The agreed start, in seconds since the Unix epoch.
    start_at: u64,
    /// The root node of each generator, which identifies it.
    roots: Vec<String>,
    /// Response and service times.
    operations: BTreeMap<Op, (Buckets, Buckets)>,
    #[serde(default)]
    tasks: BTreeMap<String, Buckets>,
    servers: BTreeMap<String, Buckets>,
    /// Operations completed in each 100 ms.
    #[serde(default)]
    pub ticks: Vec<u32>,
}

impl JointRun {
    /// `servers` names the histograms of `tally.servers`.
    pub(crate) fn new(
        start_at: u64,
        roots: Vec<String>,
        tally: &Tally,
        servers: &[String],
    ) -> JointRun {
        let mut by_server: BTreeMap<String, Buckets> = BTreeMap::new();
        for (name, histogram) in servers.iter().zip(&tally.servers) {
            by_server
                .entry(name.clone())
                .or_default()
                .extend(buckets(histogram));
        }
        let operations = tally
            .ops
            .iter()
            .map(|(op, times)| (*op, (buckets(&times.response), buckets(&times.service))))
            .collect();
        JointRun {
            start_at,
            roots,
            operations,
            tasks: tally
                .tasks
                .iter()
                .map(|(name, all)| (name.clone(), buckets(all)))
                .collect(),
            servers: by_server,
            ticks: tally.ticks.clone(),
        }
    }
}

/// Merges reports, each given with its file name.
pub(crate) fn merge(reports: &[(String, Report)]) -> Result<Report, String> {
    check_joint_runs(reports)?;
    Ok(combine(reports))
}

/// Merges reports that have histograms and are known to belong together.
pub(crate) fn combine(reports: &[(String, Report)]) -> Report {
    let runs: Vec<&JointRun> = reports
        .iter()
        .filter_map(|(_, report)| report.joint.as_ref())
        .collect();
    let mut tally = Tally::new(0);
    let mut servers = BTreeMap::new();
    for run in &runs {
        for (op, (response, service)) in &run.operations {
            let times: &mut OpLatencies = tally.ops.entry(*op).or_default();
            add_buckets(&mut times.response, response);
            add_buckets(&mut times.service, service);
        }
        for (name, buckets) in &run.tasks {
            add_buckets(tally.task(name), buckets);
        }
        tally
            .ticks
            .resize(tally.ticks.len().max(run.ticks.len()), 0);
        for (sum, ops) in tally.ticks.iter_mut().zip(&run.ticks) {
            *sum += ops;
        }
        for (name, buckets) in &run.servers {
            add_buckets(
                servers.entry(name.clone()).or_insert_with(latencies),
                buckets,
            )
        }
    }
    let names: Vec<String> = servers.keys().cloned().collect();
    tally.servers = servers.into_values().collect();

    let all = || reports.iter().map(|(_, report)| report);
    // Generators that watch the same server process each see all of its work, so these figures come
    // from only one.
    let mut merged = all()
        .find(|report| report.server_cpu_percent.is_some())
        .unwrap_or(&reports[0].1)
        .clone();
    let own_ops = merged.ops as f64;
    merged.clear_counts();
    for (file, report) in reports {
        merged.add_counts(file, report);
    }
    merged.ops_per_s = if merged.seconds > 0.0 {
        merged.ops as f64 / merged.seconds
    } else {
        0.0
    };
    merged.spread_server_cost(own_ops / merged.ops.max(1) as f64);
    merged.set_latencies(&tally, &names);
    merged.add_stability();

    let mut workloads: Vec<&str> = all().map(|report| report.scenario.as_str()).collect();
    workloads.sort_unstable();
    workloads.dedup();
    let roots: Vec<String> = runs.iter().flat_map(|run| run.roots.clone()).collect();
    merged.scenario = workloads.join("+");
    merged.title = format!(
        "{} on {}: {} generators, merged",
        merged.scenario,
        names.join(","),
        roots.len()
    );
    merged.joint = Some(JointRun::new(runs[0].start_at, roots, &tally, &names));
    merged
}

/// Checks that the reports are of different generators that measured the same interval in the same
/// way.
fn check_joint_runs(reports: &[(String, Report)]) -> Result<(), String> {
    let mut runs: Vec<&JointRun> = Vec::new();
    for (file, report) in reports {
        let run = report.joint.as_ref().ok_or_else(|| {
            format!("{file} has no histograms; run every generator with --start-at")
        })?;
        for ((other_file, other), other_run) in reports.iter().zip(&runs) {
            let are_complete = report.ended_early.is_none() && other.ended_early.is_none();
            let why = if run.start_at != other_run.start_at {
                format!(
                    "they started at different times, {} and {}",
                    other_run.start_at, run.start_at
                )
            } else if let Some(root) = run.roots.iter().find(|root| other_run.roots.contains(root))
            {
                format!(
                    "both include the generator with the root {root}; give each generator its own --root"
                )
            } else if are_complete && (report.seconds - other.seconds).abs() > DURATION_TOLERANCE_S
            {
                format!(
                    "they measured for different durations, {:.1} s and {:.1} s",
                    other.seconds, report.seconds
                )
            } else if report.offered_per_s.is_some() != other.offered_per_s.is_some() {
                "one is an open loop and the other a closed loop".into()
            } else {
                continue;
            };
            return Err(format!("cannot merge {other_file} and {file}: {why}"));
        }
        runs.push(run);
    }
    Ok(())
}

impl Report {
    /// Keeps only the description of the run and the figures of the server processes.
    fn clear_counts(&mut self) {
        let old = std::mem::take(self);
        *self = Report {
            header: old.header,
            server_cpu_us_per_op: old.server_cpu_us_per_op,
            server_cpu_percent: old.server_cpu_percent,
            server_threads: old.server_threads,
            server_utilization: old.server_utilization,
            server_log: old.server_log,
            server_disk_bytes_per_op: old.server_disk_bytes_per_op,
            server_disk_bytes_per_s: old.server_disk_bytes_per_s,
            server_rss_before_bytes: old.server_rss_before_bytes,
            server_rss_after_bytes: old.server_rss_after_bytes,
            ..Report::default()
        };
    }

    /// Scales the server's cost per operation, which was computed from the given share of all
    /// operations.
    fn spread_server_cost(&mut self, share: f64) {
        let threads = self
            .server_threads
            .iter_mut()
            .map(|ThreadCpu { cpu_us_per_op, .. }| cpu_us_per_op);
        for cost in threads
            .chain(&mut self.server_cpu_us_per_op)
            .chain(&mut self.server_disk_bytes_per_op)
        {
            *cost *= share;
        }
    }

    fn add_counts(&mut self, file: &str, other: &Report) {
        let named = |text: &String| format!("{file}: {text}");
        self.ops += other.ops;
        self.seconds = self.seconds.max(other.seconds);
        self.offered_per_s = other
            .offered_per_s
            .map(|rate| rate + self.offered_per_s.unwrap_or(0.0));
        self.under_way = self.under_way.saturating_add(other.under_way);
        self.errors += other.errors;
        self.disconnects += other.disconnects;
        self.unanswered += other.unanswered;
        self.header.has_cold_jvm |= other.header.has_cold_jvm;
        self.expiries += other.expiries;
        self.events += other.events;
        self.has_tasks |= other.has_tasks;
        self.events_unchecked |= other.events_unchecked;
        match (&mut self.replay, &other.replay) {
            (Some(sum), Some(replay)) => sum.results.add(&replay.results),
            (None, replay) => self.replay = replay.clone(),
            (Some(_), None) => {}
        }
        if other.generator.thread_running_percent >= self.generator.thread_running_percent {
            // Their CPU time was not taken from the server's machine.
            self.generator = GeneratorStats {
                cpu_percent: 0.0,
                invalid: std::mem::take(&mut self.generator.invalid),
                ..other.generator.clone()
            };
            self.client_cpu_us_per_op = other.client_cpu_us_per_op;
        }
        self.catch_up_s = [self.catch_up_s, other.catch_up_s]
            .into_iter()
            .flatten()
            .reduce(f64::max);
        for (kind, count) in &other.misses {
            *self.misses.entry(kind.clone()).or_default() += count;
        }
        for (code, count) in &other.codes {
            *self.codes.entry(*code).or_default() += count;
        }
        self.examples.extend(other.examples.iter().map(named));
        self.ended_early = self
            .ended_early
            .take()
            .or(other.ended_early.as_ref().map(named));
        self.checked_at_end = [self.checked_at_end, other.checked_at_end]
            .into_iter()
            .flatten()
            .reduce(|a, b| a + b);
        self.actions.extend(other.actions.iter().cloned());
        self.generator
            .invalid
            .extend(other.generator.invalid.iter().map(named));
        self.server_figures.extend(other.server_figures.clone());
        if other.longest_stall_ms > self.longest_stall_ms {
            self.longest_stall_ms = other.longest_stall_ms;
            self.longest_stall_at_s = other.longest_stall_at_s;
        }
        for (sum, row) in self.rows.iter_mut().zip(&other.rows) {
            sum.ops += row.ops;
            sum.wrong += row.wrong;
            sum.disconnects += row.disconnects;
            sum.p50_us = sum.p50_us.max(row.p50_us);
            sum.p99_us = sum.p99_us.max(row.p99_us);
            sum.max_us = sum.max_us.max(row.max_us);
        }
        let known = self.rows.len();
        self.rows.extend(other.rows.iter().skip(known));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::SecondStats;

    /// A saved and reloaded report of one second with `ops` reads of `us` each.
    fn saved(root: &str, ops: u64, us: u64) -> (String, Report) {
        let mut tally = Tally::new(1);
        for _ in 0..ops {
            tally.record(Op::Get, 0, us * 1000, None);
        }
        let joint = Some(JointRun::new(
            1000,
            vec![root.into()],
            &tally,
            &["s:1".into()],
        ));
        let rows = vec![SecondStats {
            ops,
            p99_us: us as f64,
            ..SecondStats::default()
        }];
        let report = Report {
            ops,
            seconds: 1.0,
            rows,
            joint,
            ..Report::default()
        };
        (
            format!("{root}.json"),
            serde_json::from_str(&report.to_json()).unwrap(),
        )
    }

    #[test]
    fn percentiles_come_from_the_sum_of_the_histograms() {
        let first_two = merge(&[saved("/a", 900, 100), saved("/b", 95, 1000)]).unwrap();
        let merged = merge(&[("ab".into(), first_two), saved("/c", 5, 50_000)]).unwrap();
        let all = merged.all.unwrap();
        assert_eq!(
            (merged.ops_per_s, all.ops, merged.servers["s:1"].ops),
            (1000.0, 1000, 1000)
        );
        for (us, expected) in [
            (all.p50_us, 100.0),
            (all.p99_us, 1000.0),
            (all.p999_us, 50_000.0),
        ] {
            assert!(
                (us / expected - 1.0).abs() < 0.01,
                "{us} instead of {expected}"
            );
        }
        assert_eq!(
            (
                merged.rows[0].ops,
                merged.rows[0].p99_us,
                merged.worst_second_ops
            ),
            (1000, 50_000.0, Some(1000))
        );
    }

    #[test]
    fn merging_keeps_errors_and_counts_server_cpu_once() {
        let mut reports = [saved("/a", 100, 100), saved("/b", 300, 100)];
        for (_, report) in &mut reports {
            report.server_cpu_percent = Some(0.12);
            report.server_cpu_us_per_op = Some(1200.0 / report.ops as f64);
        }
        reports[1].1.errors = 1;
        reports[1].1.examples = vec!["stale".into()];
        reports[1].1.generator.invalid.push("late".into());
        let merged = merge(&reports).unwrap();
        assert_eq!((merged.errors, merged.server_cpu_us_per_op), (1, Some(3.0)));
        assert_eq!(
            [merged.examples, merged.generator.invalid],
            [["/b.json: stale"], ["/b.json: late"]]
        );
    }

    #[test]
    fn reports_of_different_runs_are_rejected() {
        let error = |change: fn(&mut Report)| {
            let mut other = saved("/b", 1, 1);
            change(&mut other.1);
            merge(&[saved("/a", 1, 1), other]).unwrap_err()
        };
        assert!(error(|report| report.joint = None).contains("--start-at"));
        assert!(
            error(|report| report.joint.as_mut().unwrap().start_at += 1)
                .contains("different times")
        );
        assert!(
            error(|report| report.joint.as_mut().unwrap().roots = vec!["/a".into()])
                .contains("own --root")
        );
        assert!(error(|report| report.seconds = 2.0).contains("different durations"));
        assert!(error(|report| report.offered_per_s = Some(1.0)).contains("open loop"));
    }
}
