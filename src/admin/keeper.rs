//! ClickHouse Keeper's forms of the four-letter commands, the readiness probe and the metrics.

use super::escape::Lines;
use super::membership;
use super::metrics::java_double;
use super::response::HttpResponse;
use super::stats::{ServerMode, ServerStats};
use falconer_core::keeper::KeeperProfile;

/// Formats the response to `ftfl`.
pub(crate) fn feature_flags(profile: &KeeperProfile) -> Lines {
    let mut out = Lines::default();
    for (name, on) in profile.features() {
        out.fields([name, if on { "1" } else { "0" }]);
    }
    out
}

/// Formats the response to `lgif`, with zxids for indices and the epoch for the term. Positions
/// that the stats lack are left out.
pub(super) fn log_positions(stats: &ServerStats) -> Lines {
    let on_leader = matches!(stats.mode, ServerMode::Leader | ServerMode::Standalone)
        .then_some(stats.tree.zxid.0);
    let positions = [
        ("last_log_idx", Some(stats.tree.zxid.0)),
        ("last_log_term", Some(stats.tree.zxid.epoch().into())),
        ("last_committed_log_idx", Some(stats.tree.zxid.0)),
        ("leader_committed_log_idx", on_leader),
        ("target_committed_log_idx", on_leader),
        (
            "last_snapshot_idx",
            Some(stats.last_snapshot.map_or(0, |snapshot| snapshot.zxid.0)),
        ),
    ];
    let mut out = Lines::default();
    for fields in positions
        .into_iter()
        .filter_map(|(name, value)| Some([name.into(), value?.to_string()]))
    {
        out.fields(fields);
    }
    out
}

/// Formats the response to `rqld`.
pub fn requested(is_sent: bool) -> String {
    if is_sent {
        "Sent leadership request to leader."
    } else {
        "Failed to send leadership request to leader."
    }
    .into()
}

/// Formats the response to `ydld`. Keeper gives the first one in any case.
pub fn yielded(has_begun: bool) -> String {
    if has_begun {
        "Sent yield leadership request to leader."
    } else {
        "Failed to yield leadership: not the leader, or no successor is ready."
    }
    .into()
}

/// Keeper calls the leader of an ensemble of one standalone, and its operator waits for that.
fn role(stats: &ServerStats) -> &'static str {
    let is_alone = stats
        .settings
        .ensemble
        .as_ref()
        .is_some_and(|ensemble| membership::servers(&ensemble.membership).len() == 1);
    if is_alone && stats.mode == ServerMode::Leader {
        ServerMode::Standalone
    } else {
        stats.mode
    }
    .name()
}

/// Changes ZooKeeper's response to a command where Keeper's consumers could not read it.
pub fn adapt(word: [u8; 4], text: String, stats: &ServerStats) -> String {
    let with = |text: String, key: &str, old: &str, new: &str| {
        text.replacen(&format!("\n{key}{old}\n"), &format!("\n{key}{new}\n"), 1)
    };
    match &word {
        b"mntr" => {
            let average_ms = stats.shards.responses.latency().average_ms();
            let text = with(
                text,
                "zk_avg_latency\t",
                &java_double(average_ms),
                &(average_ms as u64).to_string(),
            );
            with(text, "zk_server_state\t", stats.mode.name(), role(stats))
        }
        b"srvr" | b"stat" => with(text, "Mode: ", stats.mode.name(), role(stats)),
        b"dirs" if stats.serving => format!(
            "{text}snapshot_dir_size: {}\nlog_dir_size: {}\n",
            stats.data_dir_bytes, stats.log_dir_bytes
        ),
        _ => text,
    }
}

/// Formats the response to `/ready`. Probes search it for `"status":"ok"`, so it has no spaces.
pub fn readiness(is_ready: bool, stats: Option<&ServerStats>) -> HttpResponse {
    let has_leader = is_ready
        || stats
            .and_then(|stats| stats.replication.as_ref()?.leader)
            .is_some();
    let details = serde_json::json!({
        "role": stats.filter(|_| has_leader).map_or("unknown", role),
        "hasLeader": has_leader,
    });
    let body =
        serde_json::json!({ "details": details, "status": if is_ready { "ok" } else { "fail" } });
    HttpResponse {
        status: if is_ready { 200 } else { 503 },
        ..HttpResponse::json(body.to_string())
    }
}

/// Renders the metrics that dashboards and alerts for Keeper query, in Prometheus's text format.
pub fn prometheus(stats: &ServerStats) -> String {
    let gauges = [
        (
            "AsyncMetrics_KeeperMaxFileDescriptorCount",
            "max_file_descriptor_count",
            stats.open_files_max as f64,
        ),
        (
            "AsyncMetrics_KeeperApproximateDataSize",
            "approximate_data_size",
            stats.tree.data_bytes as f64,
        ),
        (
            "AsyncMetrics_KeeperAvgLatency",
            "avg_latency",
            stats.shards.responses.latency().average_ms(),
        ),
        (
            "AsyncMetrics_KeeperEphemeralsCount",
            "ephemerals_count",
            stats.tree.ephemerals as f64,
        ),
        (
            "AsyncMetrics_KeeperMaxLatency",
            "max_latency",
            stats.shards.responses.latency().max_ms as f64,
        ),
        (
            "AsyncMetrics_KeeperOpenFileDescriptorCount",
            "open_file_descriptor_count",
            stats.open_files as f64,
        ),
        (
            "AsyncMetrics_KeeperPacketsReceived",
            "packets_received",
            stats.shards.received as f64,
        ),
        (
            "AsyncMetrics_KeeperPacketsSent",
            "packets_sent",
            stats.shards.sent() as f64,
        ),
        (
            "AsyncMetrics_KeeperWatchCount",
            "watch_count",
            stats.watches.count as f64,
        ),
        (
            "AsyncMetrics_KeeperZnodeCount",
            "znode_count",
            stats.tree.nodes as f64,
        ),
        (
            "Metrics_KeeperAliveConnections",
            "num_alive_connections",
            stats.shards.connections as f64,
        ),
        (
            "Metrics_KeeperOutstandingRequests",
            "outstanding_requests",
            stats.shards.outstanding as f64,
        ),
    ];
    let alias = |(name, same_as, value)| metric(name, &format!("Same as {same_as}."), value);
    gauges.map(alias).concat() + &health_metrics(stats)
}

/// As in Keeper, every server has all of these, so that an alert can compare them with 0.
fn health_metrics(stats: &ServerStats) -> String {
    let serves_as = |mode| stats.serving && stats.mode == mode;
    let leads = serves_as(ServerMode::Leader) || serves_as(ServerMode::Standalone);
    let followers = || {
        let learners = stats.replication.iter().flat_map(|own| &own.learners);
        learners.filter(|learner| leads && learner.is_voter)
    };
    let synced = followers().filter(|follower| follower.counts && follower.synced);

    let metrics = [
        (
            "AsyncMetrics_KeeperIsLeader",
            "1 on a serving leader or standalone server.",
            u64::from(leads),
        ),
        (
            "AsyncMetrics_KeeperIsFollower",
            "1 on a serving follower.",
            serves_as(ServerMode::Follower).into(),
        ),
        (
            "AsyncMetrics_KeeperIsObserver",
            "1 on a serving observer.",
            serves_as(ServerMode::Observer).into(),
        ),
        (
            "AsyncMetrics_KeeperFollowers",
            "Followers of this server.",
            followers().count() as u64,
        ),
        (
            "AsyncMetrics_KeeperSyncedFollowers",
            "Voting followers in sync with this server.",
            synced.count() as u64,
        ),
        (
            "AsyncMetrics_KeeperIsExceedingMemorySoftLimitHit",
            "1 while the tree is at its memory limit.",
            stats.pipeline.is_tree_full.into(),
        ),
        (
            "ProfileEvents_KeeperCommitsFailed",
            "Same as digest_mismatches_count.",
            stats.tree.skipped_changes,
        ),
        (
            "ProfileEvents_KeeperSnapshotCreationsFailed",
            "Snapshots that could not be written.",
            stats.pipeline.snapshots_failed,
        ),
    ];
    metrics
        .map(|(name, help, value)| metric(name, help, value as f64))
        .concat()
}

fn metric(name: &str, help: &str, value: f64) -> String {
    let kind = if name.starts_with("ProfileEvents") {
        "counter"
    } else {
        "gauge"
    };
    let name = format!("ClickHouse{name}");
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
}
