//! What a server knows about itself at one moment. The runtime fills in [`ServerStats`] for each
//! request, and the other modules format it.

use super::api::NodeWatchers;
use super::certificate::CertificateLife;
use super::failures::{LeaderFailure, PeerRestart};
use super::integrity::IntegrityStatus;
use super::namespaces::Namespaces;
use super::obstacles::Obstacles;
use super::parts::{PipelineStats, TreeStats, WatchStats};
use super::refusals::Refusals;
use super::session_scope::SessionScope;
use super::threads::ThreadLoads;
use super::top::LoadReport;
use super::windows::{HistoryPoint, LatencyTotals, LatencyWindows};
use super::write_path::WritePath;
use falconer_config::reported::ReportedSettings;
use falconer_config::thread_names::shard_name;
use falconer_core::sequencer::PendingListChange;
use falconer_core::shard::ShardReport;
use falconer_core::timing::{Latency, LatencyHistogram};
use falconer_wire::zxid::Zxid;
use falconer_zab::LearnerStats;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// The version reported to clients: the compatible ZooKeeper release, then Falconer's own version.
pub const VERSION: &str = concat!(
    "3.9.5-falconer-",
    env!("CARGO_PKG_VERSION"),
    ", built on ",
    env!("FALCONER_BUILD_DATE")
);

pub(crate) const NO_LEASE: &str =
    "its lease has run out, because no quorum has confirmed the leader for 5 s";

/// The server's role as reported to clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ServerMode {
    #[default]
    Standalone,
    Leader,
    Follower,
    Observer,
    ReadOnly,
}

impl ServerMode {
    /// Returns ZooKeeper's name for the mode.
    pub fn name(self) -> &'static str {
        match self {
            ServerMode::Standalone => "standalone",
            ServerMode::Leader => "leader",
            ServerMode::Follower => "follower",
            ServerMode::Observer => "observer",
            ServerMode::ReadOnly => "read-only",
        }
    }
}

/// A point-in-time view of a server's stats, summed over all shards.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ServerStats {
    /// True while the server is ready, which means that it serves clients and counts for the
    /// quorum, and in [`ServerMode::ReadOnly`].
    pub serving: bool,
    /// Time from startup until all data was loaded.
    pub loaded_in_ms: u64,
    /// Loading progress during startup.
    pub loading: Option<Loading>,
    /// The same as text, with the phase and the remaining time.
    pub loading_text: Option<String>,
    pub mode: ServerMode,
    /// `None` for a standalone server.
    pub replication: Option<ReplicationStats>,
    /// `None` without TLS.
    pub certificate: Option<CertificateStatus>,
    /// Number of audit log lines dropped, or `None` if audit logging is off.
    pub audit_lost: Option<u64>,
    pub feed: falconer_core::feed::FeedStats,
    pub shards: ShardReport,
    pub watches: WatchStats,
    pub tree: TreeStats,
    pub pipeline: PipelineStats,
    pub integrity: IntegrityStatus,
    /// Per-connection details in display order. Empty if the request needs only the count.
    pub connections: Vec<ConnectionStats>,
    /// Number of times each rate limit delayed a client, in configuration order.
    pub rate_waits: Vec<u64>,
    /// The value that `gtmk` reports.
    pub trace_mask: i64,
    /// Filled in only for the commands that print them.
    pub lists: StatsListings,
    pub uptime_ms: u64,
    /// Unix time in milliseconds.
    pub now_ms: i64,
    /// Request and log latencies, since startup and in recent windows.
    pub totals: LatencyTotals,
    pub windows: LatencyWindows,
    /// Sampled traffic by top-level path component.
    pub namespaces: Namespaces,
    /// Filled in for [`crate::fourletter::HISTORY`] and [`crate::fourletter::TOP`].
    pub points: Vec<HistoryPoint>,
    pub top: Option<LoadReport>,
    /// Filled in for [`crate::fourletter::WATCHERS`].
    pub watchers: NodeWatchers,
    pub disks: Vec<DiskUsage>,
    pub memory: MemoryUsage,
    pub memory_parts: MemoryParts,
    pub resources: ResourceStats,
    pub open_files: u64,
    pub open_files_max: u64,
    /// Sizes of the snapshots and of the log on disk.
    pub data_dir_bytes: u64,
    pub log_dir_bytes: u64,
    pub last_snapshot: Option<LastSnapshot>,
    pub settings: ReportedSettings,
    /// Host name and environment, for `envi`.
    pub host: HostInfo,
    /// Random id, regenerated at every start.
    pub instance_id: u64,
    /// 0 until the server has joined an ensemble.
    pub cluster_id: u128,
    pub admin: AdminListener,
    pub session_scope: SessionScope,
    pub symptoms: Symptoms,
    pub started_unix_s: u64,
    /// `io_uring` or `epoll`.
    pub io_backend: &'static str,
    pub problems: ProblemCounts,
}

/// Signs of trouble on a server that may still be serving.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Symptoms {
    pub recent_refusals: Refusals,
    pub memory_pressure: MemoryPressure,
    pub certificate_life: Option<CertificateLife>,
    /// The server has a leader, but no recent confirmation that a quorum still follows it.
    pub lacks_lease: bool,
    pub leader_failures: Vec<LeaderFailure>,
    /// On a leader, the restarts of other servers while it has led.
    pub peer_restarts: Vec<PeerRestart>,
    pub write_path: WritePath,
    /// The age of the oldest log write in flight.
    pub log_wait_ms: u64,
    /// The time since the slowest event loop last ran.
    pub loop_wait_ms: u64,
    /// The names of data files that another program has deleted or moved, and that are still missing.
    pub missing_files: Vec<String>,
    /// Those that the server has replaced in the last day.
    pub replaced_files: Vec<String>,
    /// The settings whose paths no longer lead to the directories that the server uses.
    pub displaced_paths: Vec<String>,
    /// The zxid of a client that was rejected in the last minute for being ahead of this server.
    pub future_zxid: Option<Zxid>,
    /// On a leader, the peers with other settings that decide what a request gets.
    pub settings_differ_from: Vec<u16>,
    /// The credentials on disk that would fail at a restart, and why. It names no file.
    pub unusable_credentials: Option<String>,
}

/// How close a server is to delaying its clients for lack of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryPressure {
    /// What clients hold of the memory that they may hold before any is delayed.
    pub client_percent: u64,
    /// The part of the tree's memory that only snapshots, backups and feeds still need.
    pub old_version_bytes: u64,
    /// The connection that holds the most, from 50%.
    pub largest_client: Option<std::net::SocketAddr>,
    pub largest_client_bytes: u64,
}

/// The findings of a server's last health check, by severity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProblemCounts {
    pub outages: u64,
    pub warnings: u64,
}

impl ServerStats {
    /// Returns the response to `wtop`.
    pub fn load_report(&self) -> LoadReport {
        LoadReport {
            threads: self.resources.threads.iter().collect(),
            ..self.top.clone().unwrap_or_default()
        }
    }

    /// Returns true if the server serves all clients, not only read-only ones.
    pub(crate) fn serves_all(&self) -> bool {
        self.serving && self.mode != ServerMode::ReadOnly
    }

    /// Merges the stats of the top-level nodes under one label, except for those that the operator
    /// has listed.
    pub fn hide_namespaces(&mut self) {
        self.namespaces.hide_unlisted();
        for (name, count) in std::mem::take(&mut self.pipeline.quota_refusals) {
            let shown = self.namespaces.public_name(&name);
            *self
                .pipeline
                .quota_refusals
                .entry(shown.into())
                .or_default() += count;
        }
    }

    /// Returns the reason the server should not receive clients, or `None` if it is ready.
    pub fn not_ready_reason(&self) -> Option<String> {
        if let Some(loading) = self.loading {
            let done_mib = loading.done_bytes >> 20;
            let total_mib = loading.total_bytes >> 20;
            let bytes = || format!("loading data: {done_mib} of {total_mib} MiB");
            return Some(self.loading_text.clone().unwrap_or_else(bytes));
        }
        if self.serves_all() {
            return None;
        }
        if self.symptoms.lacks_lease {
            return Some(NO_LEASE.into());
        }
        let rest = if self.mode == ServerMode::ReadOnly {
            ", serving only read-only clients"
        } else {
            ""
        };
        Some(match &self.replication {
            Some(ReplicationStats {
                leader: Some(_),
                obstacle,
                ..
            }) if !obstacle.is_empty() => obstacle.clone(),
            Some(ReplicationStats {
                state, obstacle, ..
            }) if obstacle.is_empty() => format!("no leader: {state}{rest}"),
            Some(ReplicationStats {
                state, obstacle, ..
            }) => format!("no leader: {state}{rest}. Reason: {obstacle}"),
            None => "starting".into(),
        })
    }
}

/// Loading progress of the slowest core, in bytes of snapshot and log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loading {
    pub done_bytes: u64,
    pub total_bytes: u64,
}

/// The newest complete snapshot on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastSnapshot {
    pub zxid: Zxid,
    /// Unix time in milliseconds.
    pub at_ms: i64,
}

/// Replication state of an ensemble member.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ReplicationStats {
    pub mode: ServerMode,
    /// Role and phase in ZooKeeper's terms, such as `leading - broadcast`.
    pub state: &'static str,
    /// The reason this server is not ready. On a server that is ready, a duplicate server id or
    /// peers with another history, or else empty.
    pub obstacle: String,
    pub obstacles: Obstacles,
    /// The linked peers that no longer share a secret with this server.
    pub secret_differs_from: Vec<u16>,
    /// Describes committed writes that only this server has.
    pub data_loss: Option<String>,
    pub list_change: Option<ListChangeStatus>,
    /// The leader known to this server.
    pub leader: Option<u16>,
    pub epoch: u32,
    /// Time since this server became leader; 0 if it is not the leader.
    pub leads_for_ms: u64,
    /// Requests waiting for confirmation that this server is still the leader.
    pub barriers_waiting: u64,
    /// Time from losing a leader until serving under the next one.
    pub elections: LatencyHistogram,
    /// Number of times this server entered the looking state.
    pub lookings: u64,
    /// Number of learners that this server has synchronized from its log.
    pub diff_syncs: u64,
    /// Time taken to synchronize with each leader.
    pub syncs: LatencyHistogram,
    /// On a leader, its followers and observers. On another server, the observers that it
    /// replicates to.
    pub learners: Vec<LearnerStats>,
    /// The peers that the server has links to.
    pub links: Option<Vec<u16>>,
    /// `replication.leader_priority`.
    pub priority: Option<u32>,
    /// On a leader, why a voter with a higher priority does not lead.
    pub preferred_leader: Option<String>,
    /// The end of the server's log.
    pub logged_zxid: Zxid,
    /// The highest zxid that the server knows to be committed.
    pub known_zxid: Zxid,
    /// The time since the server lost its leader. `None` if it has one, or has had none since it
    /// started.
    pub leaderless_ms: Option<u64>,
}

/// State of the TLS certificate presented to clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// Whole days until expiry; 0 on the last day and after expiry.
    pub days_left: u64,
    /// True if the certificate files have changed but could not be loaded.
    pub is_stale: bool,
}

/// Tracked memory use by component, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryParts {
    /// Nodes and sessions, including versions retained only by older views of the tree.
    pub tree: u64,
    pub watches: u64,
    /// Responses that clients have not yet read.
    pub replies: u64,
    /// Requests waiting for an earlier write or for a leader.
    pub requests: u64,
    /// Partially received requests.
    pub partial_requests: u64,
    /// Proposals that a quorum has not yet acknowledged.
    pub log: u64,
}

impl MemoryParts {
    pub fn of(shards: &ShardReport, watches: &WatchStats, pipeline: &PipelineStats) -> MemoryParts {
        let queues = pipeline.queues;
        let waiting_bytes = queues.map_or(0, |queues| queues.forwarded_bytes + queues.parked_bytes);
        MemoryParts {
            tree: pipeline.tree_bytes,
            watches: watches.memory_bytes,
            replies: shards.queued_bytes - shards.held_bytes,
            requests: shards.held_bytes + waiting_bytes as u64,
            partial_requests: shards.unparsed_bytes,
            log: queues.map_or(0, |queues| queues.proposed_bytes) as u64,
        }
    }

    pub fn named(&self) -> [(&'static str, u64); 6] {
        let MemoryParts {
            tree,
            watches,
            replies,
            requests,
            partial_requests,
            log,
        } = *self;
        [
            ("tree", tree),
            ("watches", watches),
            ("replies", replies),
            ("requests", requests),
            ("partial_requests", partial_requests),
            ("log", log),
        ]
    }
}

/// The limits of the resource plan, the shortages that the server has met, and the load of its
/// threads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ResourceStats {
    pub(crate) threads: ThreadLoads,
    pub tree_bytes_max: u64,
    pub client_bytes_max: u64,
    pub connections_max: u64,
    pub sessions_max: u64,
    pub is_disk_reserve_in_use: bool,
    /// Also set if the reserve is complete but the log cannot get another segment.
    pub is_disk_full: bool,
    pub io_shortages: u64,
}

impl ResourceStats {
    pub fn with_threads(threads: ThreadLoads) -> ResourceStats {
        ResourceStats {
            threads,
            ..ResourceStats::default()
        }
    }

    pub fn threads(&self) -> &ThreadLoads {
        &self.threads
    }

    /// Returns how busy a shard is; 0 if that is unknown.
    pub fn shard_percent(&self, shard: usize) -> f64 {
        let name = shard_name(shard);
        self.threads
            .iter()
            .find(|thread| thread.name == name)
            .map_or(0.0, |thread| thread.busy_percent)
    }
}

/// Large listings, collected only on request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StatsListings {
    /// Session ids with their expiry times (Unix time in milliseconds).
    pub session_expiries: Vec<(i64, i64)>,
    /// Sessions that own ephemeral nodes, ordered by id, with the nodes' paths.
    pub ephemerals: Vec<(i64, Vec<String>)>,
    /// Connections without a session, with their handshake deadlines (Unix time in milliseconds).
    pub sessionless: Vec<(std::net::SocketAddr, i64)>,
    /// Session and path of every data watch.
    pub watches: Vec<(i64, String)>,
    /// The identity of each authenticated session.
    pub identities: BTreeMap<i64, String>,
    /// The sessions that the admin port has opened.
    pub internal_sessions: BTreeSet<i64>,
    /// The digest of the whole state at the tree's zxid.
    pub digest: Option<u128>,
    /// Width of the expiry buckets for sessions and connections.
    pub expiry_step_ms: i64,
}

impl StatsListings {
    /// Adds the lists of a shard's connections.
    pub fn add_shard(&mut self, shard: &StatsListings) {
        self.sessionless.extend(&shard.sessionless);
        self.identities.extend(shard.identities.clone());
        self.internal_sessions.extend(&shard.internal_sessions);
    }
}

/// One client connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectionStats {
    pub peer: std::net::SocketAddr,
    /// True if the connection uses TLS.
    pub is_secure: bool,
    /// False while reading from the connection is paused.
    pub reading: bool,
    pub queued: u64,
    pub received: u64,
    pub sent: u64,
    /// Number of watched paths.
    pub watches: u64,
    /// `None` before the handshake.
    pub session: Option<SessionStats>,
}

/// The session on a connection, as `cons` shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionStats {
    pub id: i64,
    /// ZooKeeper's four-letter name of the last operation, "NA" before the first.
    pub last_op: &'static str,
    /// Unix time in milliseconds.
    pub established_ms: i64,
    pub timeout_ms: u32,
    /// The xid of the last request; negative before the first.
    pub last_cxid: i64,
    /// The zxid of the last response; -1 before the first.
    pub last_zxid: i64,
    /// Time of the last response on the server's clock, in milliseconds; 0 before the first.
    pub last_response_ms: u64,
    pub last_latency_ms: u64,
    pub latency: Latency,
}

/// The host and user that the server runs under.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostInfo {
    pub name: String,
    pub os_version: String,
    pub user: String,
    pub home: String,
    pub working_dir: String,
}

/// An edited server list that has not taken effect.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ListChangeStatus {
    pub description: String,
    /// The servers that still have to start or restart with the list, as far as the reporting
    /// server knows.
    pub waiting_for: Vec<u16>,
}

impl From<&PendingListChange> for ListChangeStatus {
    fn from(change: &PendingListChange) -> ListChangeStatus {
        ListChangeStatus {
            description: change.to_string(),
            waiting_for: change.waiting_for.clone(),
        }
    }
}

/// How to reach a server's admin port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AdminListener {
    pub enabled: bool,
    /// The bound address. `None` until the port is open, and if another process occupies it.
    pub address: Option<SocketAddr>,
    pub https: bool,
    pub https_only: bool,
}

/// Usage of a file system that holds the data or log directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskUsage {
    /// Size of this server's files.
    pub used_bytes: u64,
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl DiskUsage {
    pub fn free_percent(&self) -> u64 {
        self.free_bytes * 100 / self.total_bytes.max(1)
    }
}

/// Memory used by the process, and its limit: the machine's memory or a lower container limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemoryUsage {
    pub used_bytes: u64,
    pub total_bytes: u64,
}
