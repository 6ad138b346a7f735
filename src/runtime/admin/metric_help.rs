//! Descriptions for the `# HELP` lines of `/metrics`. Every exported metric has one.

use super::metrics::ALWAYS_ZERO;

/// Description of the metrics that exist only so that ZooKeeper dashboards and alerts find them.
const COMPATIBILITY: &str = "Always 0; exported for compatibility with ZooKeeper.";

/// Exported names and their descriptions. Descriptions are not escaped, so they must not contain a
/// backslash or a newline.
pub(super) const HELP: &[(&str, &str)] = &[
    (
        "approximate_data_size",
        "Total size of all node paths and data, in bytes.",
    ),
    (
        "auth_failed_count",
        "Failed client authentication attempts.",
    ),
    (
        "avg_latency",
        "Mean request latency since startup or the last stats reset, in milliseconds.",
    ),
    ("bytes_received_count", "Bytes received from clients."),
    (
        "commit_count",
        "Committed transactions that this server proposed.",
    ),
    ("connection_drop_probability", COMPATIBILITY),
    (
        "connection_rejected",
        "Client connections rejected by a connection limit.",
    ),
    (
        "connection_request_count",
        "Session handshakes received, successful or not.",
    ),
    (
        "dbinittime",
        "Time taken to load the data at startup, in milliseconds.",
    ),
    (
        "digest_mismatches_count",
        "Committed changes skipped because they were inconsistent with the tree.",
    ),
    (
        "election_time",
        "Time from losing a leader until serving under the next one, in milliseconds.",
    ),
    (
        "ensemble_auth_fail",
        "Connections closed because the client named a different ensemble.",
    ),
    (
        "ensemble_auth_skip",
        "Ensemble name checks skipped because the client sent an empty name.",
    ),
    (
        "ensemble_auth_success",
        "Ensemble name checks that succeeded.",
    ),
    ("ephemerals_count", "Number of ephemeral nodes."),
    (
        "follower_sync_time",
        "Time taken to synchronize with a leader, in milliseconds.",
    ),
    ("followers", "Number of followers connected to this leader."),
    (
        "fsynctime",
        "Latency of durable log writes, in milliseconds.",
    ),
    (
        "global_sessions",
        "Number of sessions in the ensemble, excluding local sessions.",
    ),
    (
        "large_requests_rejected",
        "Requests rejected for exceeding the maximum size.",
    ),
    (
        "last_client_response_size",
        "Size of the last send to a client, in bytes.",
    ),
    (
        "last_proposal_size",
        "Size of the last proposed batch, in bytes.",
    ),
    (
        "leader_uptime",
        "Time since this server became leader, in milliseconds.",
    ),
    (
        "learner_commit_received_count",
        "Committed transactions that another server proposed.",
    ),
    (
        "learner_proposal_received_count",
        "Transactions received from a leader.",
    ),
    (
        "learners",
        "Number of followers and observers that replicate from this server.",
    ),
    ("local_sessions", "Number of sessions local to this server."),
    (
        "looking_count",
        "Times this server entered the looking state.",
    ),
    (
        "max_client_response_size",
        "Size of the largest send to a client, in bytes.",
    ),
    (
        "max_file_descriptor_count",
        "Limit on open file descriptors.",
    ),
    (
        "max_latency",
        "Maximum request latency since startup or the last stats reset, in milliseconds.",
    ),
    (
        "max_proposal_size",
        "Size of the largest proposed batch, in bytes.",
    ),
    (
        "min_client_response_size",
        "Size of the smallest send to a client, in bytes.",
    ),
    (
        "min_latency",
        "Minimum request latency since startup or the last stats reset, in milliseconds.",
    ),
    (
        "min_proposal_size",
        "Size of the smallest proposed batch, in bytes.",
    ),
    (
        "node_changed_watch_count",
        "NodeDataChanged watch events sent.",
    ),
    (
        "node_children_watch_count",
        "NodeChildrenChanged watch events sent.",
    ),
    ("node_created_watch_count", "NodeCreated watch events sent."),
    ("node_deleted_watch_count", "NodeDeleted watch events sent."),
    (
        "num_alive_connections",
        "Number of open client connections.",
    ),
    (
        "open_file_descriptor_count",
        "Number of open file descriptors.",
    ),
    (
        "outstanding_requests",
        "Number of requests received but not yet answered.",
    ),
    ("outstanding_tls_handshake", COMPATIBILITY),
    (
        "packets_received",
        "Packets received from clients since startup or the last stats reset.",
    ),
    (
        "packets_sent",
        "Packets sent to clients since startup or the last stats reset.",
    ),
    (
        "pending_syncs",
        "Number of requests waiting for confirmation that this server is still the leader.",
    ),
    (
        "proposal_count",
        "Transactions proposed by this server as leader.",
    ),
    (
        "proposal_latency",
        "Time from proposal (on a follower, from receipt) until commit, in milliseconds.",
    ),
    (
        "quorum_ack_latency",
        "Same as proposal_latency, in milliseconds.",
    ),
    ("quorum_size", "Number of voting members."),
    (
        "quota_exceeded_error_per_namespace",
        "Writes rejected for exceeding a quota, by top-level path component.",
    ),
    (
        "read_per_namespace",
        "Bytes read by top-level path component, estimated from samples.",
    ),
    ("readlatency", "Latency of read requests, in milliseconds."),
    ("response_bytes", "Bytes sent to clients."),
    ("revalidate_count", "Sessions resumed on a new connection."),
    (
        "sessionless_connections_expired",
        "Connections closed because their handshake timed out.",
    ),
    ("snap_count", "Snapshots sent to lagging servers."),
    (
        "snapshottime",
        "Time taken to write a snapshot, in milliseconds.",
    ),
    (
        "stale_sessions_expired",
        "Sessions expired by this server as leader.",
    ),
    (
        "synced_followers",
        "Number of voting followers in sync with this leader.",
    ),
    (
        "synced_non_voting_followers",
        "Number of followers in sync with this leader that do not count toward a quorum.",
    ),
    (
        "synced_observers",
        "Number of observers in sync with this server.",
    ),
    (
        "unsuccessful_handshake",
        "Failed TLS handshakes and broken TLS sessions.",
    ),
    (
        "updatelatency",
        "Latency of write requests, in milliseconds.",
    ),
    ("uptime", "Time since the server started, in milliseconds."),
    ("watch_bytes", "Bytes of watch events sent."),
    ("watch_count", "Number of watches on this server."),
    (
        "write_per_namespace",
        "Bytes written by top-level path component, estimated from samples.",
    ),
    ("znode_count", "Number of nodes in the tree."),
    ("falconer_audit_lines_lost", "Audit log lines dropped."),
    (
        "falconer_behind_txns",
        "Replication lag of each follower or observer, in transactions.",
    ),
    (
        "falconer_certificate_days_left",
        "Whole days until the TLS certificate expires.",
    ),
    (
        "falconer_certificate_stale",
        "1 if the certificate files have changed but could not be loaded, else 0.",
    ),
    (
        "falconer_client_memory_limit_bytes",
        "Limit on the memory for partial requests, queued requests and responses, and watches.",
    ),
    (
        "falconer_connections_limit",
        "Number of client connections above which new ones are rejected.",
    ),
    (
        "falconer_differing_peers",
        "Number of connected servers whose tree had a different digest at the same zxid.",
    ),
    (
        "falconer_digests_confirmed",
        "Comparisons in which a quorum had the same tree digest as this server.",
    ),
    (
        "falconer_disk_reserve_in_use",
        "1 if the disk is full and the server uses the space that it has reserved, else 0.",
    ),
    (
        "falconer_disk_free_bytes",
        "Free space on the data or log disk, whichever has less.",
    ),
    ("falconer_epoch", "Current leader epoch."),
    (
        "falconer_feed_changes_sent",
        "Changes and snapshot nodes sent to change feed consumers.",
    ),
    (
        "falconer_feed_consumers",
        "Number of change feed consumers.",
    ),
    (
        "falconer_feed_errors",
        "Change feeds that ended with an error, such as a position that is too old.",
    ),
    (
        "falconer_feed_oldest_zxid",
        "Every change after this zxid is available to the change feed and to watch replay.",
    ),
    (
        "falconer_feed_rebuilds",
        "Times that a snapshot was loaded to rebuild changes from before this server began to record.",
    ),
    (
        "falconer_in_flight_bytes",
        "Bytes sent to each follower or observer and not yet acknowledged.",
    ),
    (
        "falconer_io_shortages",
        "File operations that were delayed for lack of descriptors, memory or disk space.",
    ),
    (
        "falconer_log_write_p99_us",
        "p99 latency of durable log writes over the window, in microseconds.",
    ),
    (
        "falconer_log_write_seconds",
        "Latency of durable log writes.",
    ),
    ("falconer_memory_bytes", "Memory used by the process."),
    (
        "falconer_memory_limit_bytes",
        "Memory available to the process, given its cgroup and its address space.",
    ),
    (
        "falconer_memory_part_bytes",
        "Tracked memory use by component.",
    ),
    (
        "falconer_partial_requests_closed",
        "Connections closed because partially received requests exceeded their total size limit.",
    ),
    (
        "falconer_queued_bytes",
        "Size of unread responses and queued requests.",
    ),
    (
        "falconer_quorum_wait_seconds",
        "Time from a write being durable locally until it is durable on a quorum.",
    ),
    (
        "falconer_read_p99_us",
        "p99 read latency over the window, in microseconds.",
    ),
    (
        "falconer_readers_closed",
        "Connections closed because they did not read their responses while memory was low.",
    ),
    ("falconer_reads_per_second", "Read rate over the window."),
    (
        "falconer_receive_pauses",
        "Times backpressure paused reading from a connection.",
    ),
    ("falconer_request_seconds", "Request latency by operation."),
    (
        "falconer_scrub_duration_ms",
        "Duration of the last scrub of the tree, in milliseconds.",
    ),
    (
        "falconer_scrubs_passed",
        "Scrubs that found the tree in memory intact.",
    ),
    (
        "falconer_serving",
        "1 if the server is serving both reads and writes, else 0.",
    ),
    (
        "falconer_sessions_limit",
        "Number of sessions above which new ones are rejected; 0 for no limit.",
    ),
    (
        "falconer_sessions_refused",
        "New sessions rejected by a session limit.",
    ),
    (
        "falconer_thread_busy_us",
        "CPU time of a shard, the pipeline or the apply stage without polling for work, in microseconds.",
    ),
    (
        "falconer_thread_cpu_wait_us",
        "Time in which the thread was ready to run but had no CPU, in microseconds.",
    ),
    (
        "falconer_thread_utilization",
        "Share of the last few seconds in which the thread was busy or waited for a CPU, from 0 to 1.",
    ),
    (
        "falconer_tree_corrupt",
        "1 if the tree is known to be corrupt and has not been repaired.",
    ),
    (
        "falconer_tree_limit_bytes",
        "Memory of the tree above which this server has the leader reject writes that grow it.",
    ),
    (
        "falconer_tree_repairs",
        "Times this server has restarted to replace a corrupt tree. Survives restarts.",
    ),
    (
        "falconer_unparsed_bytes",
        "Size of partially received requests.",
    ),
    (
        "falconer_watch_replays",
        "Completed replays of missed watch events.",
    ),
    (
        "falconer_watch_replays_failed",
        "Replays for which the history was not available, so that the client may have missed events.",
    ),
    (
        "falconer_watchers_closed",
        "Connections closed because they did not read their watch events.",
    ),
    (
        "falconer_watches_refused",
        "Requests rejected by a watch limit.",
    ),
    (
        "falconer_write_p50_us",
        "p50 write latency over the window, in microseconds.",
    ),
    (
        "falconer_write_p99_us",
        "p99 write latency over the window, in microseconds.",
    ),
    ("falconer_write_stage_seconds", "Write latency by stage."),
    ("falconer_writes_per_second", "Write rate over the window."),
    (
        "falconer_writes_refused_bad_arguments",
        "Writes rejected with BadArguments.",
    ),
    (
        "falconer_writes_refused_invalid_acl",
        "Writes rejected with InvalidACL.",
    ),
    (
        "falconer_writes_refused_quota_exceeded",
        "Writes rejected with QuotaExceeded.",
    ),
    (
        "falconer_writes_refused_system_error",
        "Writes rejected with SystemError.",
    ),
];

/// Returns the description of the metric exported as `name`.
pub(super) fn help(name: &str) -> Option<&'static str> {
    if ALWAYS_ZERO.contains(&name) {
        return Some(COMPATIBILITY);
    }
    HELP.iter()
        .find(|(known, _)| *known == name)
        .map(|(_, help)| *help)
}
