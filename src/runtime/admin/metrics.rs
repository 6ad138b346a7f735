//! The server's metrics, computed from [`ServerStats`]. `mntr`, the `monitor` command and
//! `/metrics` render the same list.
//!
//! Metrics keep ZooKeeper's names; those that ZooKeeper lacks have the prefix [`OWN_PREFIX`].

use super::escape::Label;
use super::history::LatencyWindow;
use super::integrity::IntegrityStatus;
use super::{
    CertificateStatus, Latency, Learner, LimitCounters, ReplicationStats, ServerMode, ServerStats,
    metric_help,
};
use falconer_core::timing::{LatencyHistogram, WriteStage};
use falconer_wire::operation::Operation;
use std::borrow::Cow;
use std::fmt::Write;

/// Prefix of metrics that ZooKeeper does not have. In `mntr` it follows `zk_`.
pub const OWN_PREFIX: &str = "falconer_";

/// ZooKeeper counters that are always zero in Falconer. They are exported because dashboards and
/// alerts query them.
pub(super) const ALWAYS_ZERO: [&str; 11] = [
    "connection_drop_count",
    "response_packet_cache_hits",
    "response_packet_cache_misses",
    "response_packet_get_children_cache_hits",
    "response_packet_get_children_cache_misses",
    "unrecoverable_error_count",
    "quit_leading_due_to_disloyal_voter",
    "dead_watchers_queued",
    "dead_watchers_cleared",
    "add_dead_watcher_stall_time",
    "tls_handshake_exceeded",
];

/// One metric value.
pub struct Metric {
    /// Name without any prefix.
    pub name: Cow<'static, str>,
    /// Label name and value. Formats without labels embed them in the metric name.
    pub label: Option<(&'static str, String)>,
    pub value: MetricValue,
    is_ours: bool,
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
/// Upper bounds of the histogram buckets in microseconds. They are exported in seconds.
const BOUNDS_US: [u64; 14] = [
    50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 500_000, 2_000_000,
    10_000_000,
];

/// Returns all metrics. As in ZooKeeper, some exist only on a leader.
pub fn all(stats: &ServerStats) -> Vec<Metric> {
    let mut list = MetricList(Vec::new());
    list.of_zookeeper(stats);
    list.times(stats);
    list.limits(&stats.limits);
    list.feed(&stats.feed);
    list.resources(stats);
    list.integrity(&stats.integrity);
    stats
        .certificate
        .iter()
        .for_each(|certificate| list.certificate(certificate));
    stats
        .audit_lost
        .iter()
        .for_each(|lost| list.add_own("audit_lines_lost", MetricValue::Counter(*lost)));
    list.window("10s", &stats.windows.ten_seconds);
    list.window("1m", &stats.windows.minute);
    if let Some(replication) = &stats.replication {
        list.replication(stats, replication);
    }
    list.0
}

struct MetricList(Vec<Metric>);

impl MetricList {
    fn add(&mut self, name: &'static str, value: MetricValue) {
        self.0.push(Metric {
            name: name.into(),
            label: None,
            value,
            is_ours: false,
        });
    }

    fn add_for(&mut self, name: &'static str, label: (&'static str, String), value: MetricValue) {
        self.0.push(Metric {
            name: name.into(),
            label: Some(label),
            value,
            is_ours: false,
        });
    }

    fn add_own(&mut self, name: &'static str, value: MetricValue) {
        self.0.push(Metric {
            name: name.into(),
            label: None,
            value,
            is_ours: true,
        });
    }

    fn gauges<const N: usize>(&mut self, gauges: [(&'static str, u64); N]) {
        gauges
            .into_iter()
            .for_each(|(name, value)| self.add(name, MetricValue::Gauge(value)));
    }

    fn counters<const N: usize>(&mut self, counters: [(&'static str, u64); N]) {
        counters
            .into_iter()
            .for_each(|(name, value)| self.add(name, MetricValue::Counter(value)));
    }

    fn of_zookeeper(&mut self, stats: &ServerStats) {
        self.add(
            "avg_latency",
            MetricValue::Average(stats.latency.average_ms()),
        );
        self.gauges([
            ("max_latency", stats.latency.max_ms),
            ("min_latency", stats.latency.min_ms),
            ("packets_received", stats.packets_received),
            ("packets_sent", stats.packets_sent),
            ("num_alive_connections", stats.connection_count),
            ("outstanding_requests", stats.outstanding),
            ("znode_count", stats.node_count),
            ("watch_count", stats.watch_count),
            ("ephemerals_count", stats.ephemeral_count),
            ("approximate_data_size", stats.data_bytes),
            ("open_file_descriptor_count", stats.open_files),
            ("max_file_descriptor_count", stats.open_files_max),
            ("global_sessions", stats.session_count),
            ("uptime", stats.uptime_ms),
        ]);
        let traffic = &stats.traffic;
        self.counters([
            ("bytes_received_count", traffic.bytes_received),
            ("connection_request_count", traffic.connection_requests),
            ("connection_rejected", traffic.connections_rejected),
            ("auth_failed_count", traffic.auth_failures),
            ("unsuccessful_handshake", traffic.handshakes_failed),
            (
                "sessionless_connections_expired",
                traffic.sessionless_expired,
            ),
            ("watch_bytes", traffic.watch_bytes),
            (
                "large_requests_rejected",
                stats.limits.large_requests_rejected,
            ),
            ("digest_mismatches_count", stats.skipped_changes),
        ]);
        ALWAYS_ZERO
            .into_iter()
            .for_each(|name| self.add(name, MetricValue::Counter(0)));
        self.counters([
            ("ensemble_auth_success", stats.ensemble_auth.success),
            ("ensemble_auth_fail", stats.ensemble_auth.fail),
            ("ensemble_auth_skip", stats.ensemble_auth.skip),
        ]);
        self.gauges([
            ("local_sessions", stats.local_session_count),
            ("outstanding_tls_handshake", 0),
        ]);
        self.add("connection_drop_probability", MetricValue::Average(0.0));
        let (sizes, log) = (traffic.response_sizes, &stats.totals.log);
        self.gauges([
            ("last_client_response_size", sizes.last),
            ("min_client_response_size", sizes.min),
            ("max_client_response_size", sizes.max),
        ]);
        self.counters([
            ("response_bytes", traffic.response_bytes),
            ("revalidate_count", traffic.sessions_resumed),
            ("proposal_count", log.proposed),
            ("learner_proposal_received_count", log.received),
            ("commit_count", log.committed),
            ("learner_commit_received_count", log.learned),
            ("snap_count", log.snapshots_sent),
            ("stale_sessions_expired", log.sessions_expired),
        ]);
    }

    fn feed(&mut self, feed: &falconer_core::feed::FeedStats) {
        self.add_own("feed_oldest_zxid", MetricValue::Gauge(feed.oldest.0));
        self.add_own("feed_consumers", MetricValue::Gauge(feed.consumers));
        self.add_own("feed_changes_sent", MetricValue::Counter(feed.changes_sent));
        self.add_own("feed_errors", MetricValue::Counter(feed.errors));
        self.add_own("feed_rebuilds", MetricValue::Counter(feed.rebuilds));
        self.add_own("watch_replays", MetricValue::Counter(feed.replays));
        self.add_own(
            "watch_replays_failed",
            MetricValue::Counter(feed.replays_failed),
        );
    }

    fn integrity(&mut self, status: &IntegrityStatus) {
        self.add_own("scrubs_passed", MetricValue::Counter(status.scrubs_passed));
        self.add_own("scrub_duration_ms", MetricValue::Gauge(status.scrub_ms));
        self.add_own(
            "digests_confirmed",
            MetricValue::Counter(status.digests_confirmed),
        );
        self.add_own(
            "differing_peers",
            MetricValue::Gauge(status.differs_from.len() as u64),
        );
        self.add_own(
            "tree_corrupt",
            MetricValue::Gauge(u64::from(status.corruption.is_some())),
        );
        self.add_own(
            "tree_repairs",
            MetricValue::Counter(status.last_repair.as_ref().map_or(0, |last| last.count)),
        );
    }

    fn certificate(&mut self, certificate: &CertificateStatus) {
        self.add_own(
            "certificate_days_left",
            MetricValue::Gauge(certificate.days_left),
        );
        self.add_own(
            "certificate_stale",
            MetricValue::Gauge(u64::from(certificate.is_stale)),
        );
    }

    fn times(&mut self, stats: &ServerStats) {
        let log = &stats.totals.log;
        self.add(
            "readlatency",
            MetricValue::Quantiles(stats.totals.answers(false)),
        );
        self.add(
            "updatelatency",
            MetricValue::Quantiles(stats.totals.answers(true)),
        );
        self.add(
            "proposal_latency",
            MetricValue::Quantiles(log.commits.clone()),
        );
        self.add(
            "quorum_ack_latency",
            MetricValue::Quantiles(log.commits.clone()),
        );
        self.add("fsynctime", MetricValue::Median(log.syncs.clone()));
        self.add("snapshottime", MetricValue::Median(log.snapshots.clone()));
        let mut loading = LatencyHistogram::default();
        loading.record_n(stats.loaded_in_ms * 1000, u64::from(stats.loaded_in_ms > 0));
        self.add("dbinittime", MetricValue::Median(loading));
        let names = [
            "node_created_watch_count",
            "node_deleted_watch_count",
            "node_changed_watch_count",
            "node_children_watch_count",
        ];
        for (name, events) in names.into_iter().zip(stats.traffic.events) {
            let each = u64::from(events > 0);
            self.add(
                name,
                MetricValue::Summary(Latency {
                    min_ms: each,
                    max_ms: each,
                    sum_ms: events,
                    count: events,
                }),
            );
        }
        for (name, namespace) in &stats.namespaces {
            let bytes = |sum_ms, count| {
                MetricValue::Summary(Latency {
                    min_ms: 0,
                    max_ms: 0,
                    sum_ms,
                    count,
                })
            };
            self.add_for(
                "read_per_namespace",
                ("key", name.clone()),
                bytes(namespace.read_bytes, namespace.reads),
            );
            self.add_for(
                "write_per_namespace",
                ("key", name.clone()),
                bytes(namespace.written_bytes, namespace.writes),
            );
        }
        for (name, refused) in &stats.quota_refusals {
            self.add_for(
                "quota_exceeded_error_per_namespace",
                ("key", name.clone()),
                MetricValue::Counter(*refused),
            );
        }
        for (operation, times) in Operation::ALL.into_iter().zip(&stats.totals.operations) {
            let label = Some(("operation", operation.name().to_owned()));
            self.0.push(Metric {
                name: "request_seconds".into(),
                label,
                value: MetricValue::Histogram(times.clone()),
                is_ours: true,
            });
        }
        for (stage, times) in WriteStage::ALL.into_iter().zip(&stats.totals.stages) {
            let label = Some(("stage", stage.name().to_owned()));
            self.0.push(Metric {
                name: "write_stage_seconds".into(),
                label,
                value: MetricValue::Histogram(times.clone()),
                is_ours: true,
            });
        }
        self.add_own(
            "log_write_seconds",
            MetricValue::Histogram(log.syncs.clone()),
        );
        self.add_own(
            "quorum_wait_seconds",
            MetricValue::Histogram(log.quorums.clone()),
        );
        self.add_own("memory_bytes", MetricValue::Gauge(stats.memory.used_bytes));
        for (part, bytes) in stats.memory_parts.named() {
            let label = Some(("part", part.to_owned()));
            self.0.push(Metric {
                name: "memory_part_bytes".into(),
                label,
                value: MetricValue::Gauge(bytes),
                is_ours: true,
            });
        }
        self.add_own(
            "disk_free_bytes",
            MetricValue::Gauge(
                stats
                    .disks
                    .iter()
                    .map(|disk| disk.free_bytes)
                    .min()
                    .unwrap_or(0),
            ),
        );
        self.add_own("serving", MetricValue::Gauge(u64::from(stats.serves_all())));
    }

    /// Adds recent rates and percentiles, for monitoring systems that cannot derive them from
    /// counters.
    fn window(&mut self, name: &'static str, window: &LatencyWindow) {
        let recent = window.recent();
        let values = [
            ("reads_per_second", MetricValue::Average(recent.reads_per_s)),
            (
                "writes_per_second",
                MetricValue::Average(recent.writes_per_s),
            ),
            ("read_p99_us", MetricValue::Gauge(recent.read_p99_us)),
            ("write_p50_us", MetricValue::Gauge(recent.write_p50_us)),
            ("write_p99_us", MetricValue::Gauge(recent.write_p99_us)),
            ("log_write_p99_us", MetricValue::Gauge(recent.sync_p99_us)),
        ];
        for (metric, value) in values {
            self.0.push(Metric {
                name: metric.into(),
                label: Some(("window", name.into())),
                value,
                is_ours: true,
            });
        }
    }

    fn resources(&mut self, stats: &ServerStats) {
        let resources = &stats.resources;
        let gauges = [
            ("memory_limit_bytes", stats.memory.total_bytes),
            ("tree_limit_bytes", resources.tree_bytes_max),
            ("client_memory_limit_bytes", resources.client_bytes_max),
            ("connections_limit", resources.connections_max),
            ("sessions_limit", resources.sessions_max),
            (
                "disk_reserve_in_use",
                u64::from(resources.is_disk_reserve_in_use),
            ),
        ];
        gauges
            .into_iter()
            .for_each(|(name, value)| self.add_own(name, MetricValue::Gauge(value)));
        self.add_own("io_shortages", MetricValue::Counter(resources.io_shortages));
        for thread in resources.threads.iter() {
            let values = [
                ("thread_busy_us", MetricValue::Counter(thread.busy_us)),
                (
                    "thread_cpu_wait_us",
                    MetricValue::Counter(thread.waiting_us),
                ),
                (
                    "thread_utilization",
                    MetricValue::Average(thread.percent() / 100.0),
                ),
            ];
            for (name, value) in values {
                self.0.push(Metric {
                    name: name.into(),
                    label: Some(("thread", thread.name.clone())),
                    value,
                    is_ours: true,
                });
            }
        }
    }

    fn limits(&mut self, limits: &LimitCounters) {
        // The flag is true for gauges and false for counters.
        let counters = [
            ("unparsed_bytes", limits.unparsed_bytes, true),
            ("queued_bytes", limits.queued_bytes, true),
            ("receive_pauses", limits.receive_pauses, false),
            (
                "partial_requests_closed",
                limits.partial_requests_closed,
                false,
            ),
            ("watchers_closed", limits.watchers_closed, false),
            ("readers_closed", limits.readers_closed, false),
            ("sessions_refused", limits.sessions_refused, false),
            ("watches_refused", limits.watches_refused, false),
            (
                "writes_refused_system_error",
                limits.writes_system_error,
                false,
            ),
            (
                "writes_refused_bad_arguments",
                limits.writes_bad_arguments,
                false,
            ),
            (
                "writes_refused_invalid_acl",
                limits.writes_invalid_acl,
                false,
            ),
            (
                "writes_refused_quota_exceeded",
                limits.writes_quota_exceeded,
                false,
            ),
        ];
        for (name, value, is_gauge) in counters {
            self.add_own(
                name,
                if is_gauge {
                    MetricValue::Gauge(value)
                } else {
                    MetricValue::Counter(value)
                },
            );
        }
    }

    fn replication(&mut self, stats: &ServerStats, replication: &ReplicationStats) {
        self.gauges([(
            "quorum_size",
            stats
                .settings
                .ensemble
                .as_ref()
                .map_or(0, |ensemble| ensemble.voters),
        )]);
        self.add(
            "election_time",
            MetricValue::Median(replication.elections.clone()),
        );
        self.add(
            "follower_sync_time",
            MetricValue::Median(replication.syncs.clone()),
        );
        self.counters([("looking_count", replication.lookings)]);
        if replication.mode == ServerMode::Leader {
            let count = |is: fn(&Learner) -> bool| {
                replication
                    .learners
                    .iter()
                    .filter(|learner| is(learner))
                    .count() as u64
            };
            self.gauges([
                ("learners", replication.learners.len() as u64),
                ("followers", count(|l| l.is_voter)),
                (
                    "synced_followers",
                    count(|l| l.is_voter && l.counts && l.synced),
                ),
                (
                    "synced_non_voting_followers",
                    count(|l| l.is_voter && !l.counts && l.synced),
                ),
                ("synced_observers", count(|l| !l.is_voter && l.synced)),
                ("pending_syncs", replication.barriers_waiting),
                ("leader_uptime", replication.leads_for_ms),
                ("last_proposal_size", stats.totals.log.sizes.last),
                ("min_proposal_size", stats.totals.log.sizes.min),
                ("max_proposal_size", stats.totals.log.sizes.max),
            ]);
        } else if !replication.learners.is_empty() {
            let synced = replication
                .learners
                .iter()
                .filter(|learner| learner.synced)
                .count() as u64;
            self.gauges([
                ("learners", replication.learners.len() as u64),
                ("synced_observers", synced),
            ]);
        }
        self.add_own("epoch", MetricValue::Gauge(u64::from(replication.epoch)));
        for learner in &replication.learners {
            let mut of_learner = |name: &'static str, value| {
                let label = Some(("server", learner.server.to_string()));
                self.0.push(Metric {
                    name: name.into(),
                    label,
                    value: MetricValue::Gauge(value),
                    is_ours: true,
                });
            };
            of_learner("behind_txns", learner.behind_txns);
            of_learner("in_flight_bytes", learner.in_flight_bytes);
        }
    }
}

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
            .map_or(String::new(), |(name, value)| match metric.is_ours {
                true => format!("{name}_{value}_"),
                false => format!("{value}_"),
            });
        let mut line = |part: &str, value: String| {
            lines.push((format!("{prefix}{part}{label}{}", metric.name), value))
        };
        match metric.value {
            MetricValue::Gauge(value) | MetricValue::Counter(value) => line("", value.to_string()),
            MetricValue::Average(value) => line("", java_double(value)),
            MetricValue::Summary(latency) => sums(&latency)
                .into_iter()
                .for_each(|(part, value)| line(part, value)),
            MetricValue::Median(times) => sums(&times.latency())
                .into_iter()
                .for_each(|(part, value)| line(part, value)),
            MetricValue::Quantiles(times) => {
                sums(&times.latency())
                    .into_iter()
                    .for_each(|(part, value)| line(part, value));
                QUANTILES.iter().for_each(|(quantile, part)| {
                    line(part, (times.quantile_us(*quantile) / 1000).to_string())
                });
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
pub fn java_double(value: f64) -> String {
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
            if let Some(help) = metric_help::help(&name) {
                line(&mut out, format_args!("# HELP {name} {help}"));
            }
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
    use super::super::history::LatencyTotals;
    use super::*;

    fn learner(server: u16, is_voter: bool, counts: bool, synced: bool) -> Learner {
        Learner {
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
        [100_000, 200_000]
            .into_iter()
            .for_each(|us| elections.record(us));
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
        };
        let namespaces = [("app".to_owned(), Default::default())].into();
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
        (replication.mode, replication.learners) = (ServerMode::Follower, Vec::new());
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
        stats.resources.threads = [crate::admin::threads::ThreadStats {
            name: "apply".into(),
            ..Default::default()
        }]
        .into_iter()
        .collect();
        stats.quota_refusals = [("app".to_owned(), 1)].into();
        stats.totals.stages = vec![LatencyHistogram::default(); WriteStage::ALL.len()];
        let text = prometheus(&stats);
        let names = |prefix: &str| -> Vec<&str> {
            text.lines()
                .filter_map(|line| line.strip_prefix(prefix)?.split(' ').next())
                .collect()
        };
        let exported = names("# TYPE ");
        assert_eq!(names("# HELP "), exported);
        assert!(text.contains("# HELP znode_count Number of nodes in the tree.\n# TYPE znode_count gauge\nznode_count 0\n"), "{text}");
        for (name, help) in metric_help::HELP {
            assert!(
                exported.contains(name),
                "{name} is described but not exported"
            );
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
    const JAVA: [&str; 21] = [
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
        "diff_count",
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
        let ensemble_auth = falconer_core::shard::EnsembleAuthCounts {
            success: 3,
            fail: 2,
            skip: 1,
        };
        let text = prometheus(&ServerStats {
            ensemble_auth,
            ..ServerStats::default()
        });
        for sample in [
            "ensemble_auth_success 3",
            "ensemble_auth_fail 2",
            "ensemble_auth_skip 1",
        ] {
            assert!(text.lines().any(|line| line == sample), "{sample}");
        }
    }
}
