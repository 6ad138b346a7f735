//! The formats of the server's metrics. `mntr`, the `monitor` command and `/metrics` render the
//! same list.

mod list;

pub use list::all;

use super::escape::Label;
use crate::stats::ServerStats;
use falconer_core::timing::Latency;
use falconer_core::timing::LatencyHistogram;
use std::borrow::Cow;
use std::fmt::Write;

/// Prefix of metrics that ZooKeeper does not have. In `mntr` it follows `zk_`.
pub(crate) const OWN_PREFIX: &str = "falconer_";

/// One metric value.
pub struct Metric {
    /// Name without any prefix.
    pub name: Cow<'static, str>,
    /// Label name and value. Formats without labels embed them in the metric name.
    pub label: Option<(&'static str, String)>,
    pub value: MetricValue,
    is_ours: bool,
    help: &'static str,
}

#[derive(Clone, Debug)]
pub enum MetricValue {
    /// A current value.
    Gauge(u64),
    Average(f64),
    /// A count since startup or the last `srst`.
    Counter(u64),
    Summary(Latency),
    /// A summary in milliseconds with the median.
    Median(LatencyHistogram),
    /// A summary in milliseconds with p50, p95, p99 and p99.9, like ZooKeeper's advanced summaries.
    Quantiles(LatencyHistogram),
    /// A histogram in seconds, following Prometheus conventions.
    Histogram(LatencyHistogram),
}

/// ZooKeeper's quantiles and their name prefixes in `mntr`.
const QUANTILES: [(f64, &str); 4] = [
    (0.5, "p50_"),
    (0.95, "p95_"),
    (0.99, "p99_"),
    (0.999, "p999_"),
];
/// Upper bounds of the histogram buckets in microseconds. They are exported in seconds. An alert's
/// threshold must be one of them, because Prometheus interpolates within a bucket.
///
/// From 100 µs to 1 s, each is at most 1.7 times the one before, so that a doubling shows.
const BOUNDS_US: [u64; 28] = [
    50, 100, 150, 250, 350, 500, 700, 1000, 1500, 2500, 3500, 5000, 7000, 10_000, 15_000, 25_000,
    35_000, 50_000, 70_000, 100_000, 150_000, 250_000, 350_000, 500_000, 700_000, 1_000_000,
    2_000_000, 10_000_000,
];

// ---- name-value format

/// Returns names and values for `mntr` and the `monitor` command, without the `zk_` prefix.
pub fn plain(stats: &ServerStats) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    for metric in all(stats) {
        let prefix = if metric.is_ours { OWN_PREFIX } else { "" };
        // ZooKeeper's metric sets embed only the label's value.
        let label = metric
            .label
            .as_ref()
            .map_or(String::new(), |(name, value)| {
                if metric.is_ours {
                    format!("{name}_{value}_")
                } else {
                    format!("{value}_")
                }
            });
        let mut line = |part: &str, value: String| {
            lines.push((format!("{prefix}{part}{label}{}", metric.name), value))
        };
        match metric.value {
            MetricValue::Gauge(value) | MetricValue::Counter(value) => line("", value.to_string()),
            MetricValue::Average(value) => line("", java_double(value)),
            MetricValue::Summary(latency) => {
                for (part, value) in sums(&latency) {
                    line(part, value);
                }
            }
            MetricValue::Median(times) => {
                for (part, value) in sums(&times.latency()) {
                    line(part, value);
                }
            }
            MetricValue::Quantiles(times) => {
                for (part, value) in sums(&times.latency()) {
                    line(part, value);
                }
                for (quantile, part) in &QUANTILES {
                    line(part, (times.quantile_us(*quantile) / 1000).to_string())
                }
            }
            // Histograms would add hundreds of lines; the window metrics summarize them.
            MetricValue::Histogram(_) => {}
        }
    }
    lines
}

/// Returns the five values that `mntr` prints for a summary.
fn sums(latency: &Latency) -> [(&'static str, String); 5] {
    [
        ("avg_", java_double(latency.average_ms())),
        ("min_", latency.min_ms.to_string()),
        ("max_", latency.max_ms.to_string()),
        ("cnt_", latency.count.to_string()),
        ("sum_", latency.sum_ms.to_string()),
    ]
}

/// Formats a double as Java does, rounded to four decimals: at least one decimal digit, and no
/// other trailing zeros.
pub(crate) fn java_double(value: f64) -> String {
    let rounded = format!("{value:.4}");
    let short = rounded.trim_end_matches('0');
    if short.ends_with('.') {
        format!("{short}0")
    } else {
        short.into()
    }
}

// ---- Prometheus format

/// Renders the Prometheus text format, version 0.0.4. Samples are grouped by metric name, under
/// `HELP` and `TYPE` lines.
pub fn prometheus(stats: &ServerStats) -> String {
    let mut metrics = all(stats);
    metrics.sort_by(|a, b| (a.is_ours, &a.name).cmp(&(b.is_ours, &b.name)));
    let mut out = String::new();
    let mut last = String::new();
    for metric in &metrics {
        let name = format!(
            "{}{}",
            if metric.is_ours { OWN_PREFIX } else { "" },
            metric.name
        );
        if name != last {
            let kind = match metric.value {
                MetricValue::Gauge(_) | MetricValue::Average(_) => "gauge",
                MetricValue::Counter(_) => "counter",
                MetricValue::Summary(_) | MetricValue::Median(_) | MetricValue::Quantiles(_) => {
                    "summary"
                }
                MetricValue::Histogram(_) => "histogram",
            };
            line(&mut out, format_args!("# HELP {name} {}", metric.help));
            line(&mut out, format_args!("# TYPE {name} {kind}"));
        }
        samples(&mut out, &name, metric);
        last = name;
    }
    out
}

/// Writes the sample lines of one metric.
fn samples(out: &mut String, name: &str, metric: &Metric) {
    let labels = |more: Option<Label<String>>| {
        let own = metric.label.clone().map(|(name, value)| Label(name, value));
        let all: Vec<String> = own
            .into_iter()
            .chain(more)
            .map(|label| label.to_string())
            .collect();
        if all.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", all.join(","))
        }
    };
    let own = labels(None);
    match &metric.value {
        MetricValue::Gauge(value) | MetricValue::Counter(value) => {
            line(out, format_args!("{name}{own} {value}"))
        }
        MetricValue::Average(value) => line(out, format_args!("{name}{own} {value}")),
        MetricValue::Summary(latency) => {
            line(out, format_args!("{name}_sum{own} {}", latency.sum_ms));
            line(out, format_args!("{name}_count{own} {}", latency.count));
        }
        MetricValue::Median(times) | MetricValue::Quantiles(times) => {
            let shown = if matches!(metric.value, MetricValue::Median(_)) {
                &QUANTILES[..1]
            } else {
                &QUANTILES
            };
            for (quantile, _) in shown {
                let ms = times.quantile_us(*quantile) as f64 / 1000.0;
                line(
                    out,
                    format_args!(
                        "{name}{} {ms}",
                        labels(Some(Label("quantile", quantile.to_string())))
                    ),
                );
            }
            line(
                out,
                format_args!("{name}_sum{own} {}", times.sum_us() as f64 / 1000.0),
            );
            line(out, format_args!("{name}_count{own} {}", times.count()));
        }
        MetricValue::Histogram(times) => {
            for (bound_us, count) in BOUNDS_US.into_iter().zip(times.counts_up_to(BOUNDS_US)) {
                let bound = bound_us as f64 / 1e6;
                line(
                    out,
                    format_args!(
                        "{name}_bucket{} {count}",
                        labels(Some(Label("le", bound.to_string())))
                    ),
                );
            }
            line(
                out,
                format_args!(
                    "{name}_bucket{} {}",
                    labels(Some(Label("le", "+Inf".into()))),
                    times.count()
                ),
            );
            line(
                out,
                format_args!("{name}_sum{own} {}", times.sum_us() as f64 / 1e6),
            );
            line(out, format_args!("{name}_count{own} {}", times.count()));
        }
    }
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(out, "{text}").expect("writing to a String cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::{CertificateStatus, ReplicationStats, ServerMode};
    use crate::windows::LatencyTotals;
    use falconer_core::shard::ShardCounters;
    use falconer_core::timing::WriteStage;
    use falconer_wire::operation::Operation;
    use falconer_zab::LearnerStats;

    fn learner(server: u16, is_voter: bool, counts: bool, synced: bool) -> LearnerStats {
        LearnerStats {
            server,
            is_voter,
            counts,
            synced,
            behind_txns: u64::from(server),
            in_flight_bytes: 0,
            fed_by: 0,
        }
    }

    fn leader() -> ServerStats {
        let mut elections = LatencyHistogram::default();
        for us in [100_000, 200_000] {
            elections.record(us);
        }
        let replication = ReplicationStats {
            data_loss: None,
            list_change: None,
            mode: ServerMode::Leader,
            state: "leading - broadcast",
            obstacle: String::new(),
            leader: Some(3),
            epoch: 7,
            leads_for_ms: 5000,
            barriers_waiting: 3,
            elections,
            lookings: 3,
            syncs: LatencyHistogram::default(),
            learners: vec![
                learner(1, true, true, true),
                learner(2, true, true, false),
                learner(4, true, false, true),
                learner(9, false, false, true),
            ],
            ..ReplicationStats::default()
        };
        let namespaces = crate::namespaces::Namespaces::new(&["/app".into()]);
        let totals = LatencyTotals {
            operations: vec![LatencyHistogram::default(); Operation::ALL.len()],
            ..LatencyTotals::default()
        };
        ServerStats {
            replication: Some(replication),
            namespaces,
            totals,
            ..ServerStats::default()
        }
    }

    #[test]
    fn a_leader_counts_its_followers() {
        let mut stats = leader();
        let lines = plain(&stats);
        for (name, value) in [
            ("learners", "4"),
            ("followers", "3"),
            ("synced_followers", "1"),
            ("synced_non_voting_followers", "1"),
            ("synced_observers", "1"),
            ("pending_syncs", "3"),
            ("leader_uptime", "5000"),
            ("avg_election_time", "150.0"),
            ("falconer_epoch", "7"),
            ("falconer_server_4_behind_txns", "4"),
            ("cnt_app_read_per_namespace", "0"),
        ] {
            assert!(
                lines.contains(&(name.into(), value.into())),
                "{name} {value} in {lines:?}"
            );
        }
        let replication = stats.replication.as_mut().unwrap();
        replication.mode = ServerMode::Follower;
        replication.learners = Vec::new();
        let names: Vec<String> = plain(&stats).into_iter().map(|(name, _)| name).collect();
        assert!(
            names.contains(&"cnt_election_time".into())
                && !names.iter().any(|name| name.contains("synced")),
            "{names:?}"
        );
    }

    #[test]
    fn each_prometheus_metric_has_one_type_line() {
        let text = prometheus(&leader());
        let kinds: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
            .collect();
        let mut unique = kinds.clone();
        unique.sort_unstable();
        unique.dedup();
        assert_eq!(kinds.len(), unique.len(), "{text}");
        for line in [
            "# TYPE election_time summary",
            "election_time_sum 300",
            "# TYPE packets_received gauge",
            "# TYPE bytes_received_count counter",
            "falconer_behind_txns{server=\"4\"} 4",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in {text}");
        }
    }

    #[test]
    fn every_prometheus_metric_has_a_help_line() {
        // Enable every optional metric.
        let mut stats = leader();
        stats.certificate = Some(CertificateStatus {
            days_left: 30,
            is_stale: false,
        });
        stats.audit_lost = Some(0);
        stats.resources.threads = [crate::threads::ThreadStats {
            name: "apply".into(),
            ..Default::default()
        }]
        .into_iter()
        .collect();
        stats.pipeline.quota_refusals = [("app".to_owned(), 1)].into();
        stats.totals.stages = vec![LatencyHistogram::default(); WriteStage::ALL.len()];
        let text = prometheus(&stats);
        let names = |prefix: &str| -> Vec<&str> {
            text.lines()
                .filter_map(|line| line.strip_prefix(prefix)?.split(' ').next())
                .collect()
        };
        let exported = names("# TYPE ");
        assert_eq!(names("# HELP "), exported);
        assert!(
            text.contains(
                "# HELP znode_count Number of nodes in the tree.\n# TYPE znode_count gauge\n\
                 znode_count 0\n"
            ),
            "{text}"
        );
        for Metric { name, help, .. } in all(&stats) {
            assert!(
                !help.is_empty() && !help.contains(['\\', '\n']),
                "{name}: {help:?}"
            );
        }
    }

    /// Checks the queries of the widely used Grafana dashboard "ZooKeeper by Prometheus".
    #[test]
    fn dashboard_10465_finds_its_metrics() {
        let text = prometheus(&leader());
        let known = |name: &str| {
            text.lines()
                .any(|line| line.split([' ', '{']).next() == Some(name) && !line.starts_with('#'))
        };
        let queries = include_str!("../../../tests/golden/grafana-10465.txt");
        let queried = queries
            .lines()
            .filter(|line| !line.starts_with('#'))
            .flat_map(names);
        let is_java =
            |name: &str| name == "ack_latency_sum" || JAVA.iter().any(|java| name.contains(java));
        let missing: std::collections::BTreeSet<&str> = queried
            .filter(|name| !known(name) && !is_java(name))
            .collect();
        assert!(missing.is_empty(), "{missing:?}");
    }

    /// Substrings of metric names that describe ZooKeeper's internals: the JVM, queues between its
    /// threads, and latencies measured across two machines' clocks.
    const JAVA: [&str; 20] = [
        "jvm_",
        "prep_process",
        "sync_process",
        "commit_proc",
        "commitproc",
        "final_proc",
        "session_queue",
        "commit_queued",
        "committed_time",
        "outstanding_changes",
        "learner_handler",
        "om_",
        "close_session_prep",
        "startup_",
        "connection_token",
        "cleaner_latency",
        "write_batch_time",
        "propagation_latency",
        "ack_creation_latency",
        "concurrent_request",
    ];

    /// Returns the metric names in a PromQL expression, without functions and labels.
    fn names(query: &str) -> Vec<&str> {
        let mut rest = query;
        let mut found = Vec::new();
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphabetic()) {
            rest = &rest[start..];
            let end = rest
                .find(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
                .unwrap_or(rest.len());
            let (name, behind) = rest.split_at(end);
            if !behind.starts_with('(') {
                found.push(name);
            }
            rest = if behind.starts_with('{') {
                behind.split_once('}').map_or("", |(_, after)| after)
            } else {
                behind
            };
            // A range, such as [5m].
            rest = if rest.starts_with('[') {
                rest.split_once(']').map_or("", |(_, after)| after)
            } else {
                rest
            };
        }
        found
    }

    #[test]
    fn ensemble_auth_outcomes_are_exported() {
        let counters = ShardCounters {
            ensemble_auth_success: 3,
            ensemble_auth_fail: 2,
            ensemble_auth_skip: 1,
            ..ShardCounters::default()
        };
        let mut stats = ServerStats::default();
        stats.shards.counters = counters;
        let text = prometheus(&stats);
        for sample in [
            "ensemble_auth_success 3",
            "ensemble_auth_fail 2",
            "ensemble_auth_skip 1",
        ] {
            assert!(text.lines().any(|line| line == sample), "{sample}");
        }
    }
}
