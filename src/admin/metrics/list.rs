//! The list of the server's metrics, each with its name, value and help text. Those that shards
//! count are declared in `falconer_core::shard::monitoring::counters`.
//!
//! Metrics keep ZooKeeper's names; those that ZooKeeper lacks start with [`OWN_PREFIX`]. Help texts
//! are not escaped, so they must not contain a backslash or a newline.

use super::{Metric, MetricValue, OWN_PREFIX};
use crate::integrity::IntegrityStatus;
use crate::stats::{ReplicationStats, ServerMode, ServerStats};
use crate::windows::LatencyWindow;
use MetricValue::{Average, Counter, Gauge, Histogram, Median, Quantiles, Summary};
use falconer_core::feed::FeedStats;
use falconer_core::timing::Latency;
use falconer_core::timing::{LatencyHistogram, QueueParts, WriteStage};
use falconer_wire::operation::Operation;
use falconer_zab::LearnerStats;

/// Help text of the metrics that exist only so that ZooKeeper dashboards and alerts find them.
const COMPATIBILITY: &str = "Always 0; exported for compatibility with ZooKeeper.";

/// ZooKeeper counters that are always zero in Falconer. They are exported because dashboards and
/// alerts query them.
const ALWAYS_ZERO: [&str; 11] = [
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

/// Returns all metrics. As in ZooKeeper, some exist only on a leader.
pub fn all(stats: &ServerStats) -> Vec<Metric> {
    let mut list = MetricList(Vec::new());
    list.requests_and_tree(stats);
    // Early, because collectd reads only the first 4 KiB of `mntr`.
    if let Some(replication) = &stats.replication {
        list.replication(stats, replication);
    }
    list.traffic(stats);
    list.log(stats);
    list.times(stats);
    list.by_kind(stats);
    list.feed(&stats.feed, stats.now_ms);
    list.resources(stats);
    list.integrity(&stats.integrity);
    list.security(stats);
    list.health(stats);
    list.window("10s", &stats.windows.ten_seconds);
    list.window("1m", &stats.windows.minute);
    list.elections(
        stats
            .replication
            .as_ref()
            .unwrap_or(&ReplicationStats::default()),
    );
    list.0
}

struct MetricList(Vec<Metric>);

impl MetricList {
    fn add(&mut self, name: &'static str, value: MetricValue, help: &'static str) {
        let own_name = name.strip_prefix(OWN_PREFIX);
        self.0.push(Metric {
            name: own_name.unwrap_or(name).into(),
            label: None,
            value,
            is_ours: own_name.is_some(),
            help,
        });
    }

    fn add_labelled(
        &mut self,
        name: &'static str,
        (key, label): (&'static str, &str),
        value: MetricValue,
        help: &'static str,
    ) {
        self.add(name, value, help);
        self.0.last_mut().expect("just added").label = Some((key, label.into()));
    }

    fn gauge(&mut self, name: &'static str, value: u64, help: &'static str) {
        self.add(name, Gauge(value), help);
    }

    fn counter(&mut self, name: &'static str, value: u64, help: &'static str) {
        self.add(name, Counter(value), help);
    }

    fn requests_and_tree(&mut self, stats: &ServerStats) {
        self.add(
            "avg_latency",
            Average(stats.shards.responses.latency().average_ms()),
            "Mean request latency since startup or the last stats reset, in milliseconds.",
        );
        self.gauge(
            "max_latency",
            stats.shards.responses.latency().max_ms,
            "Maximum request latency since startup or the last stats reset, in milliseconds.",
        );
        self.gauge(
            "min_latency",
            stats.shards.responses.latency().min_ms,
            "Minimum request latency since startup or the last stats reset, in milliseconds.",
        );
        self.gauge(
            "packets_received",
            stats.shards.received,
            "Packets received from clients since startup or the last stats reset.",
        );
        self.gauge(
            "packets_sent",
            stats.shards.sent(),
            "Packets sent to clients since startup or the last stats reset.",
        );
        self.gauge(
            "num_alive_connections",
            stats.shards.connections,
            "Number of open client connections.",
        );
        self.gauge(
            "outstanding_requests",
            stats.shards.outstanding,
            "Number of requests received but not yet answered.",
        );
        self.gauge(
            "znode_count",
            stats.tree.nodes,
            "Number of nodes in the tree.",
        );
        self.gauge(
            "watch_count",
            stats.watches.count,
            "Number of watches on this server.",
        );
        self.gauge(
            "ephemerals_count",
            stats.tree.ephemerals,
            "Number of ephemeral nodes.",
        );
        self.gauge(
            "approximate_data_size",
            stats.tree.data_bytes,
            "Total size of all node paths and data, in bytes.",
        );
        self.gauge(
            "open_file_descriptor_count",
            stats.open_files,
            "Number of open file descriptors.",
        );
        self.gauge(
            "max_file_descriptor_count",
            stats.open_files_max,
            "Limit on open file descriptors.",
        );
        self.gauge(
            "global_sessions",
            stats.tree.sessions,
            "Number of sessions in the ensemble, excluding local sessions.",
        );
        self.gauge(
            "uptime",
            stats.uptime_ms,
            "Time since the server started, in milliseconds.",
        );
        self.gauge(
            "local_sessions",
            stats.pipeline.local_sessions,
            "Number of sessions local to this server.",
        );
        self.counter(
            "digest_mismatches_count",
            stats.tree.skipped_changes,
            "Committed changes skipped because they were inconsistent with the tree.",
        );
        self.gauge(
            "falconer_serving",
            stats.serves_all().into(),
            "1 if the server is serving both reads and writes, else 0.",
        );
    }

    fn traffic(&mut self, stats: &ServerStats) {
        for counter in stats.shards.counters.exported() {
            self.counter(counter.name, counter.value, counter.help);
        }
        self.counter(
            "connection_revalidate_count",
            stats.shards.counters.sessions_resumed,
            "Same as revalidate_count.",
        );
        for name in ALWAYS_ZERO {
            self.counter(name, 0, COMPATIBILITY);
        }
        self.gauge("outstanding_tls_handshake", 0, COMPATIBILITY);
        self.add("connection_drop_probability", Average(0.0), COMPATIBILITY);
        let sizes = stats.shards.response_sizes;
        self.gauge(
            "last_client_response_size",
            sizes.last,
            "Size of the last send to a client, in bytes.",
        );
        self.gauge(
            "min_client_response_size",
            sizes.min,
            "Size of the smallest send to a client, in bytes.",
        );
        self.gauge(
            "max_client_response_size",
            sizes.max,
            "Size of the largest send to a client, in bytes.",
        );
        self.gauge(
            "falconer_unparsed_bytes",
            stats.shards.unparsed_bytes,
            "Size of partially received requests.",
        );
        self.gauge(
            "falconer_queued_bytes",
            stats.shards.queued_bytes,
            "Size of unread responses and queued requests.",
        );
    }

    fn log(&mut self, stats: &ServerStats) {
        let log = &stats.totals.log;
        self.counter(
            "proposal_count",
            log.proposed,
            "Transactions proposed by this server as leader.",
        );
        self.counter(
            "learner_proposal_received_count",
            log.received,
            "Transactions received from a leader.",
        );
        self.counter(
            "commit_count",
            log.committed,
            "Committed transactions that this server proposed.",
        );
        self.counter(
            "learner_commit_received_count",
            log.learned,
            "Committed transactions that another server proposed.",
        );
        self.counter(
            "snap_count",
            log.snapshots_sent,
            "Snapshots sent to lagging servers.",
        );
        self.counter(
            "stale_sessions_expired",
            log.sessions_expired,
            "Sessions expired by this server.",
        );
    }

    fn times(&mut self, stats: &ServerStats) {
        let log = &stats.totals.log;
        self.add(
            "readlatency",
            Quantiles(stats.totals.responses(false)),
            "Latency of read requests, in milliseconds.",
        );
        self.add(
            "updatelatency",
            Quantiles(stats.totals.responses(true)),
            "Latency of write requests, in milliseconds.",
        );
        self.add(
            "proposal_latency",
            Quantiles(log.commits.clone()),
            "Time from proposal (on a follower, from receipt) until commit, in milliseconds.",
        );
        self.add(
            "quorum_ack_latency",
            Quantiles(log.commits.clone()),
            "Same as proposal_latency, in milliseconds.",
        );
        self.add(
            "fsynctime",
            Median(log.syncs.clone()),
            "Latency of durable log writes, in milliseconds.",
        );
        self.add(
            "snapshottime",
            Median(log.snapshots.clone()),
            "Time taken to write a snapshot, in milliseconds.",
        );
        self.counter(
            "falconer_snapshot_bytes_total",
            log.snapshot_bytes,
            "Size of the snapshots that this server has written.",
        );
        let mut loading = LatencyHistogram::default();
        loading.record_n(stats.loaded_in_ms * 1000, u64::from(stats.loaded_in_ms > 0));
        self.add(
            "dbinittime",
            Median(loading),
            "Time taken to load the data at startup, in milliseconds.",
        );
        self.add(
            "falconer_log_write_seconds",
            Histogram(log.syncs.clone()),
            "Latency of durable log writes.",
        );
        self.add(
            "falconer_quorum_wait_seconds",
            Histogram(log.quorums.clone()),
            "Time from a write being durable locally until it is durable on a quorum.",
        );
        for (operation, times) in Operation::ALL.into_iter().zip(&stats.totals.operations) {
            self.add_labelled(
                "falconer_request_seconds",
                ("operation", operation.name()),
                Histogram(times.clone()),
                "Request latency by operation.",
            );
        }
        for (stage, times) in WriteStage::ALL.into_iter().zip(&stats.totals.stages) {
            self.add_labelled(
                "falconer_write_stage_seconds",
                ("stage", stage.name()),
                Histogram(times.clone()),
                "Write latency by stage.",
            );
        }
        for (part, times) in QueueParts::NAMES.into_iter().zip(&stats.totals.queue_parts) {
            self.add_labelled(
                "falconer_write_queue_seconds",
                ("part", part),
                Histogram(times.clone()),
                "The parts of the write stage `queue`.",
            );
        }
    }

    /// Adds the watch events by type, and the traffic by namespace.
    fn by_kind(&mut self, stats: &ServerStats) {
        let [created, deleted, changed, children] = stats.shards.events.map(|events| {
            let each = u64::from(events > 0);
            Summary(Latency {
                min_ms: each,
                max_ms: each,
                sum_ms: events,
                count: events,
            })
        });
        self.add(
            "node_created_watch_count",
            created,
            "NodeCreated watch events sent.",
        );
        self.add(
            "node_deleted_watch_count",
            deleted,
            "NodeDeleted watch events sent.",
        );
        self.add(
            "node_changed_watch_count",
            changed,
            "NodeDataChanged watch events sent.",
        );
        self.add(
            "node_children_watch_count",
            children,
            "NodeChildrenChanged watch events sent.",
        );
        let bytes = |sum_ms, count| {
            Summary(Latency {
                min_ms: 0,
                max_ms: 0,
                sum_ms,
                count,
            })
        };
        for (name, namespace) in stats.namespaces.traffic() {
            self.add_labelled(
                "read_per_namespace",
                ("key", name),
                bytes(namespace.read_bytes, namespace.reads),
                "Bytes read by top-level path component, estimated from samples.",
            );
            self.add_labelled(
                "write_per_namespace",
                ("key", name),
                bytes(namespace.written_bytes, namespace.writes),
                "Bytes written by top-level path component, estimated from samples.",
            );
        }
        for (name, refused) in &stats.pipeline.quota_refusals {
            self.add_labelled(
                "quota_exceeded_error_per_namespace",
                ("key", name),
                Counter(*refused),
                "Writes rejected for exceeding a quota, by top-level path component.",
            );
        }
    }

    fn feed(&mut self, feed: &FeedStats, now_ms: i64) {
        self.gauge(
            "falconer_feed_oldest_zxid",
            feed.oldest.0,
            "Every change after this zxid is available to the change feed and to watch replay.",
        );
        self.gauge(
            "falconer_feed_history_seconds",
            feed.reach.seconds(now_ms),
            "Age of the oldest change that the change feed retains.",
        );
        self.gauge(
            "falconer_feed_history_cut",
            u64::from(feed.reach.is_cut),
            "1 if a size limit has dropped older changes of the change feed.",
        );
        self.gauge(
            "falconer_feed_consumers",
            feed.consumers,
            "Number of change feed consumers.",
        );
        self.counter(
            "falconer_feed_changes_sent",
            feed.changes_sent,
            "Changes and snapshot nodes sent to change feed consumers.",
        );
        self.counter(
            "falconer_feed_errors",
            feed.errors,
            "Change feeds that ended with an error, such as a position that is too old.",
        );
        self.counter(
            "falconer_feed_rebuilds",
            feed.rebuilds,
            "Times that a snapshot was loaded to rebuild changes from before this server began to \
             record.",
        );
        self.counter(
            "falconer_watch_replays",
            feed.replays,
            "Completed replays of missed watch events.",
        );
        self.counter(
            "falconer_watch_replays_failed",
            feed.replays_failed,
            "Replays for which the history was not available, so that the client may have missed \
             events.",
        );
    }

    fn resources(&mut self, stats: &ServerStats) {
        let resources = &stats.resources;
        self.gauge(
            "falconer_memory_bytes",
            stats.memory.used_bytes,
            "Memory used by the process.",
        );
        for (part, bytes) in stats.memory_parts.named() {
            self.add_labelled(
                "falconer_memory_part_bytes",
                ("part", part),
                Gauge(bytes),
                "Tracked memory use by component.",
            );
        }
        let disk = stats.disks.iter().min_by_key(|disk| disk.free_bytes);
        self.gauge(
            "falconer_disk_free_bytes",
            disk.map_or(0, |disk| disk.free_bytes),
            "Free space on the data or log disk, whichever has less.",
        );
        self.gauge(
            "falconer_disk_size_bytes",
            disk.map_or(0, |disk| disk.total_bytes),
            "Size of the disk with the least free space.",
        );
        self.gauge(
            "falconer_memory_limit_bytes",
            stats.memory.total_bytes,
            "Memory available to the process, given its cgroup and its address space.",
        );
        self.gauge(
            "falconer_tree_limit_bytes",
            resources.tree_bytes_max,
            "Memory of the tree above which this server has the leader reject writes that grow it.",
        );
        self.gauge(
            "falconer_client_memory_limit_bytes",
            resources.client_bytes_max,
            "Limit on the memory for partial requests, queued requests and responses, and watches.",
        );
        self.gauge(
            "falconer_client_memory_percent",
            stats.symptoms.memory_pressure.client_percent,
            "What clients hold of the memory that they may hold before any is delayed.",
        );
        self.gauge(
            "falconer_connections_limit",
            resources.connections_max,
            "Number of client connections above which new ones are rejected.",
        );
        self.gauge(
            "falconer_sessions_limit",
            resources.sessions_max,
            "Number of sessions above which new ones are rejected; 0 for no limit.",
        );
        self.gauge(
            "falconer_disk_reserve_in_use",
            resources.is_disk_reserve_in_use.into(),
            "1 if the disk is full and the server uses the space that it has reserved, else 0.",
        );
        self.counter(
            "falconer_io_shortages",
            resources.io_shortages,
            "File operations that were delayed for lack of descriptors, memory or disk space.",
        );
        for thread in resources.threads.iter() {
            let label = ("thread", thread.name.as_str());
            self.add_labelled(
                "falconer_thread_busy_us",
                label,
                Counter(thread.busy_us),
                "CPU time of a shard, the sequencer or the apply stage without polling for work, \
                 in microseconds.",
            );
            self.add_labelled(
                "falconer_thread_cpu_wait_us",
                label,
                Counter(thread.waiting_us),
                "Time in which the thread was ready to run but had no CPU, in microseconds.",
            );
            self.add_labelled(
                "falconer_thread_utilization",
                label,
                Average(thread.percent() / 100.0),
                "Share of the last few seconds in which the thread was busy or waited for a CPU, \
                 from 0 to 1.",
            );
        }
    }

    fn integrity(&mut self, status: &IntegrityStatus) {
        self.counter(
            "falconer_scrubs_passed",
            status.scrubs_passed,
            "Scrubs that found the tree in memory intact.",
        );
        self.gauge(
            "falconer_scrub_duration_ms",
            status.scrub_ms,
            "Duration of the last scrub of the tree, in milliseconds.",
        );
        self.counter(
            "falconer_digests_confirmed",
            status.digests_confirmed,
            "Comparisons in which a quorum had the same tree digest as this server.",
        );
        self.gauge(
            "falconer_differing_peers",
            status.differs_from.len() as u64,
            "Number of connected servers whose tree had a different digest at the same zxid.",
        );
        self.gauge(
            "falconer_tree_corrupt",
            status.corruption.is_some().into(),
            "1 if the tree is known to be corrupt and has not been repaired.",
        );
        self.counter(
            "falconer_tree_repairs",
            status.last_repair.as_ref().map_or(0, |last| last.count),
            "Times this server has restarted to replace a corrupt tree. Survives restarts.",
        );
    }

    fn health(&mut self, stats: &ServerStats) {
        let problems = stats.problems;
        for (state, count) in [("outage", problems.outages), ("warning", problems.warnings)] {
            self.add_labelled(
                "falconer_problems",
                ("state", state),
                Gauge(count),
                "Problems that `falconer status` lists: on a leader those of the ensemble, and \
                 otherwise those of this server.",
            );
        }
        self.gauge(
            "falconer_peers_with_other_settings",
            stats.symptoms.settings_differ_from.len() as u64,
            "On a leader, the servers whose settings give a request another result.",
        );
        self.gauge(
            "falconer_start_time_seconds",
            stats.started_unix_s,
            "Unix time at which the server started.",
        );
        self.gauge(
            "falconer_recent_refusals",
            stats.symptoms.recent_refusals.total(),
            "Connections, sessions, watches and large requests that a limit has rejected or closed \
             in the last 30 seconds.",
        );
    }

    fn security(&mut self, stats: &ServerStats) {
        if let Some(certificate) = stats.certificate {
            self.gauge(
                "falconer_certificate_days_left",
                certificate.days_left,
                "Whole days until the first of the TLS certificates or their issuers expires.",
            );
            self.gauge(
                "falconer_certificate_stale",
                certificate.is_stale.into(),
                "1 if the certificate files have changed but could not be loaded, else 0.",
            );
        }
        if let Some(life) = stats.symptoms.certificate_life {
            self.gauge("falconer_certificate_overdue", life.urgency().is_some().into(),
                "1 if a certificate or an issuer has less than 14 days and a fifth of its lifetime left.");
        }
        if let Some(lost) = stats.audit_lost {
            self.counter(
                "falconer_audit_lines_lost",
                lost,
                "Audit log lines dropped.",
            );
        }
    }

    /// Adds recent rates and percentiles, for monitoring systems that cannot derive them from
    /// counters.
    fn window(&mut self, name: &str, window: &LatencyWindow) {
        let recent = window.recent();
        let label = ("window", name);
        self.add_labelled(
            "falconer_reads_per_second",
            label,
            Average(recent.reads_per_s),
            "Read rate over the window.",
        );
        self.add_labelled(
            "falconer_writes_per_second",
            label,
            Average(recent.writes_per_s),
            "Write rate over the window.",
        );
        self.add_labelled(
            "falconer_read_p99_us",
            label,
            Gauge(recent.read_p99_us),
            "p99 read latency over the window, in microseconds.",
        );
        self.add_labelled(
            "falconer_write_p50_us",
            label,
            Gauge(recent.write_p50_us),
            "p50 write latency over the window, in microseconds.",
        );
        self.add_labelled(
            "falconer_write_p99_us",
            label,
            Gauge(recent.write_p99_us),
            "p99 write latency over the window, in microseconds.",
        );
        self.add_labelled(
            "falconer_log_write_p99_us",
            label,
            Gauge(recent.sync_p99_us),
            "p99 latency of durable log writes over the window, in microseconds.",
        );
    }

    /// As in ZooKeeper, a standalone server has these too. Zabbix's template requires them.
    fn elections(&mut self, replication: &ReplicationStats) {
        self.add(
            "election_time",
            Median(replication.elections.clone()),
            "Time from losing a leader until serving under the next one, in milliseconds.",
        );
        self.add(
            "follower_sync_time",
            Median(replication.syncs.clone()),
            "Time taken to synchronize with a leader, in milliseconds.",
        );
        self.counter(
            "looking_count",
            replication.lookings,
            "Times this server entered the looking state.",
        );
        self.counter(
            "diff_count",
            replication.diff_syncs,
            "Servers synchronized from this server's log, without a snapshot.",
        );
    }

    fn replication(&mut self, stats: &ServerStats, replication: &ReplicationStats) {
        let ensemble = stats.settings.ensemble.as_ref();
        self.gauge(
            "quorum_size",
            ensemble.map_or(0, |ensemble| ensemble.voters),
            "Number of voting members.",
        );
        let learners = &replication.learners;
        let count =
            |is: &dyn Fn(&LearnerStats) -> bool| learners.iter().filter(|l| is(l)).count() as u64;
        let leads = replication.mode == ServerMode::Leader;
        if leads || !learners.is_empty() {
            self.gauge(
                "learners",
                learners.len() as u64,
                "Number of followers and observers that replicate from this server.",
            );
            // Every learner of a relay counts as an observer.
            let is_observer = |learner: &LearnerStats| !leads || !learner.is_voter;
            self.gauge(
                "synced_observers",
                count(&|l| is_observer(l) && l.synced),
                "Number of observers in sync with this server.",
            );
        }
        if leads {
            let sizes = stats.totals.log.sizes;
            self.gauge(
                "followers",
                count(&|l| l.is_voter),
                "Number of followers connected to this leader.",
            );
            self.gauge(
                "synced_followers",
                count(&|l| l.is_voter && l.counts && l.synced),
                "Number of voting followers in sync with this leader.",
            );
            self.gauge(
                "synced_non_voting_followers",
                count(&|l| l.is_voter && !l.counts && l.synced),
                "Number of followers in sync with this leader that do not count toward a quorum.",
            );
            self.gauge(
                "pending_syncs",
                replication.barriers_waiting,
                "Number of requests waiting for confirmation that this server is still the leader.",
            );
            self.gauge(
                "leader_uptime",
                replication.leads_for_ms,
                "Time since this server became leader, in milliseconds.",
            );
            self.gauge(
                "last_proposal_size",
                sizes.last,
                "Size of the last proposed batch, in bytes.",
            );
            self.gauge(
                "min_proposal_size",
                sizes.min,
                "Size of the smallest proposed batch, in bytes.",
            );
            self.gauge(
                "max_proposal_size",
                sizes.max,
                "Size of the largest proposed batch, in bytes.",
            );
        }
        self.gauge(
            "falconer_epoch",
            replication.epoch.into(),
            "Current leader epoch.",
        );
        for learner in learners {
            let server = learner.server.to_string();
            self.add_labelled(
                "falconer_behind_txns",
                ("server", &server),
                Gauge(learner.behind_txns),
                "Replication lag of each follower or observer, in transactions.",
            );
            self.add_labelled(
                "falconer_in_flight_bytes",
                ("server", &server),
                Gauge(learner.in_flight_bytes),
                "Bytes sent to each follower or observer and not yet acknowledged.",
            );
        }
    }
}
