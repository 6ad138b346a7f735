//! What operators can ask a running server. [`ServerStats`] is plain numbers that the loops fill in at the moment of
//! the question; the modules beside it turn them into text.
//! Refuses to reach for anything itself: no locks, no files, no clock.

pub mod api;
pub mod changes;
pub mod commands;
pub mod date;
pub mod dump;
pub mod findings;
pub mod fourletter;
pub mod history;
pub mod membership;
pub mod metrics;
pub mod sessions;
pub mod status;
pub mod top;
pub mod web;

pub use falconer_core::timing::Latency;

use api::Watchers;
use falconer_core::timing::{Sizes, Times};
use falconer_wire::zxid::Zxid;
use history::{Point, Totals, Windows};
use serde::{Deserialize, Serialize};
use status::{Disk, Memory};
use std::collections::BTreeMap;
use top::{Namespace, Top};

/// The version that is told to clients: the ZooKeeper release whose behaviour this follows, then our own.
pub const VERSION: &str = concat!("3.9.5-falconer-", env!("CARGO_PKG_VERSION"), ", built on ", env!("FALCONER_BUILD_DATE"));

/// What the server is to its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Mode {
    #[default]
    Standalone,
    Leader,
    Follower,
    Observer,
    ReadOnly,
}

impl Mode {
    /// ZooKeeper's word for it.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Standalone => "standalone",
            Mode::Leader => "leader",
            Mode::Follower => "follower",
            Mode::Observer => "observer",
            Mode::ReadOnly => "read-only",
        }
    }
}

/// A server at one moment. Sums over all cores.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ServerStats {
    /// False while the server starts, or has no leader and no [`Mode::ReadOnly`].
    pub serving: bool,
    /// How long it took from the start until all data was loaded.
    pub loaded_in_ms: u64,
    /// How much of the data is loaded, and how much there is, while the server starts.
    pub loading: Option<Loading>,
    pub mode: Mode,
    /// Of a member of an ensemble.
    pub replication: Option<Replication>,
    /// Of a server with TLS.
    pub certificate: Option<Certificate>,
    /// Lines that the audit log has lost; None: there is none.
    pub audit_lost: Option<u64>,
    pub latency: Latency,
    pub packets_received: u64,
    pub packets_sent: u64,
    /// Open client connections, the asking one included.
    pub connection_count: u64,
    /// Their particulars, in the order to show; left empty by who only needs the count.
    pub connections: Vec<ConnectionStats>,
    /// Requests that came in and were not answered yet.
    pub outstanding: u64,
    pub zxid: Zxid,
    pub node_count: u64,
    pub ephemeral_count: u64,
    /// Committed changes that did not fit the tree.
    pub skipped_changes: u64,
    /// Bytes of all paths and data.
    pub data_bytes: u64,
    /// Sessions that all servers know, and those that only this one does.
    pub session_count: u64,
    pub local_session_count: u64,
    pub watch_count: u64,
    /// Watches on data alone, the connections that have any, and the distinct paths.
    pub data_watches: u64,
    pub watching_connections: u64,
    pub watched_paths: u64,
    pub traffic: Traffic,
    pub limits: LimitFigures,
    /// How often somebody has waited for each of the rates, in their order.
    pub rate_waits: Vec<u64>,
    /// What `gtmk` shows.
    pub trace_mask: i64,
    /// Filled in for the words that list them.
    pub lists: Lists,
    pub uptime_ms: u64,
    /// Wall clock, ms since 1970.
    pub now_ms: i64,
    /// How long answers and the log took since the start, and lately.
    pub totals: Totals,
    pub windows: Windows,
    /// By the first part of paths, from samples.
    pub namespaces: BTreeMap<String, Namespace>,
    /// Writes that a leader has refused because of quotas, by the first part of paths.
    pub quota_refusals: BTreeMap<String, u64>,
    /// Filled in for [`fourletter::HISTORY`] and [`fourletter::TOP`].
    pub points: Vec<Point>,
    pub top: Option<Top>,
    /// Filled in for [`fourletter::WATCHERS`].
    pub watchers: Watchers,
    pub disks: Vec<Disk>,
    pub memory: Memory,
    pub memory_parts: MemoryParts,
    pub open_files: u64,
    pub open_files_max: u64,
    /// Bytes of snapshots and of the log on disk.
    pub data_dir_bytes: u64,
    pub log_dir_bytes: u64,
    pub last_snapshot: Option<LastSnapshot>,
    pub settings: Settings,
    /// What the machine is called and what runs on it, for `envi`.
    pub host: Host,
    /// Random, and new at every start.
    pub instance_id: u64,
    /// 0 until the server has joined an ensemble.
    pub cluster_id: u128,
    pub admin: status::AdminListener,
}

impl ServerStats {
    /// Whether every client is served, and not those alone that are content with reads.
    pub fn serves_all(&self) -> bool {
        self.serving && self.mode != Mode::ReadOnly
    }

    /// Why clients should not be sent to this server; None if they may.
    pub fn why_not_ready(&self) -> Option<String> {
        if let Some(loading) = self.loading {
            return Some(format!("loading data: {} of {} MiB", loading.done_bytes >> 20, loading.total_bytes >> 20));
        }
        if self.serves_all() {
            return None;
        }
        let rest = if self.mode == Mode::ReadOnly { ", and only clients in read-only mode are served" } else { "" };
        Some(match &self.replication {
            Some(Replication { state, obstacle, .. }) if obstacle.is_empty() => format!("no leader is followed: {state}{rest}"),
            Some(Replication { state, obstacle, .. }) => format!("no leader is followed: {state}{rest}. It says: {obstacle}"),
            None => "starting".into(),
        })
    }
}

/// Bytes of snapshot and log, of the core that has got least far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loading {
    pub done_bytes: u64,
    pub total_bytes: u64,
}

/// The newest complete snapshot on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastSnapshot {
    pub zxid: Zxid,
    /// Wall clock, ms since 1970.
    pub at_ms: i64,
}

/// A member of an ensemble at one moment.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Replication {
    pub mode: Mode,
    /// ZooKeeper's words for role and phase.
    pub state: &'static str,
    /// Why nobody leads, as far as this server knows; empty if somebody does.
    pub obstacle: String,
    /// Who leads, as far as this server knows.
    pub leader: Option<u16>,
    pub epoch: u32,
    /// How long a leader has led, else 0.
    pub leads_for_ms: u64,
    /// Requests that wait for proof that this server leads.
    pub barriers_waiting: u64,
    /// From the loss of a leader until the next one served here.
    pub elections: Times,
    /// How often it began to look for one.
    pub lookings: u64,
    /// How long it took to catch up with each.
    pub syncs: Times,
    /// Of a leader: who follows it. Of another server: the observers that it feeds.
    pub learners: Vec<Learner>,
}

/// A server that follows this leader, or is fed by this follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Learner {
    pub server: u16,
    pub is_voter: bool,
    /// Its acknowledgements count; not those of a voter that has lost its disk.
    pub counts: bool,
    pub synced: bool,
    pub behind_txns: u64,
    pub in_flight_bytes: u64,
    /// The server that gives it its batches, if it is not this one; 0 otherwise.
    pub fed_by: u16,
}

/// What a server with TLS shows its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Certificate {
    /// Whole days; 0 on the last one, and when it is over.
    pub days_left: u64,
    /// Its files have changed and cannot be used.
    pub is_stale: bool,
}

/// What has come and gone since the start, or since `srst`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    /// Of all frames, lengths included.
    pub bytes_received: u64,
    /// Handshakes, whatever became of them.
    pub connection_requests: u64,
    /// Refused because there were too many.
    pub connections_rejected: u64,
    pub auth_failures: u64,
    /// TLS handshakes, and sessions that broke.
    pub handshakes_failed: u64,
    /// Closed because they did not shake hands in time.
    pub sessionless_expired: u64,
    /// Bytes of watch events.
    pub watch_bytes: u64,
    /// Of everything sent to clients.
    pub response_bytes: u64,
    /// Of what was sent to one client at once.
    pub response_sizes: Sizes,
    /// Sessions that came from another connection.
    pub sessions_resumed: u64,
    /// Watch events: a node was created, deleted or changed, or its children were.
    pub events: [u64; 4],
}

/// What takes memory in the process, in bytes, as far as that is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryParts {
    /// Nodes and sessions, and what only older views of the tree show.
    pub tree: u64,
    pub watches: u64,
    /// Not read by clients yet.
    pub replies: u64,
    /// They wait for a write, or for a leader.
    pub requests: u64,
    /// They have not come to their end.
    pub partial_requests: u64,
    /// What this leader has ordered and a quorum has not confirmed.
    pub log: u64,
}

impl MemoryParts {
    pub fn named(&self) -> [(&'static str, u64); 6] {
        let MemoryParts { tree, watches, replies, requests, partial_requests, log } = *self;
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

/// What clients make the server hold, and how often they have met a limit since the start or since `srst`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LimitFigures {
    /// Input that is not a whole request yet, at this moment.
    pub unparsed_bytes: u64,
    /// Replies that were not read and requests that wait, at this moment.
    pub queued_bytes: u64,
    /// Connections closed for a request beyond the largest frame.
    pub large_requests_rejected: u64,
    /// Times that a connection was not read on.
    pub receive_pauses: u64,
    /// Connections closed for an unfinished request when all had too many bytes of them.
    pub partial_requests_closed: u64,
    /// Connections closed because they did not read their watch events.
    pub watchers_closed: u64,
    /// Connections closed because they did not read their replies while memory was short.
    pub readers_closed: u64,
    pub sessions_refused: u64,
    /// Requests refused because there were too many watches.
    pub watches_refused: u64,
    /// Writes refused with the codes that limits give, whatever the reason was.
    pub writes_system_error: u64,
    pub writes_bad_arguments: u64,
    pub writes_invalid_acl: u64,
    pub writes_quota_exceeded: u64,
}

/// What is too long to be gathered unless it is asked for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lists {
    /// Sessions with the wall time, ms since 1970, at which they expire unless they are heard from.
    pub session_expiries: Vec<(i64, i64)>,
    /// Sessions that own ephemeral nodes, by id, with the paths.
    pub ephemerals: Vec<(i64, Vec<String>)>,
    /// Connections that have not shaken hands, with the wall time at which they are closed.
    pub sessionless: Vec<(std::net::SocketAddr, i64)>,
    /// Session and path of every watch on data.
    pub watches: Vec<(i64, String)>,
    /// The digest of the whole state at `zxid`.
    pub digest: Option<u128>,
    /// Sessions and connections expire in steps of this.
    pub expiry_step_ms: i64,
}

/// One client connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectionStats {
    pub peer: std::net::SocketAddr,
    /// Whether it goes through TLS.
    pub is_secure: bool,
    /// Whether requests are being read from it.
    pub reading: bool,
    pub queued: u64,
    pub received: u64,
    pub sent: u64,
    /// Paths it watches.
    pub watches: u64,
    /// None before the handshake.
    pub session: Option<SessionStats>,
}

/// The session on a connection, as `cons` shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionStats {
    pub id: i64,
    /// ZooKeeper's four-letter name of the last operation, "NA" before the first.
    pub last_op: &'static str,
    /// Wall clock, ms since 1970.
    pub established_ms: i64,
    pub timeout_ms: u32,
    /// The xid of the last request; negative: none yet.
    pub last_cxid: i64,
    /// The zxid of the last reply; -1: none yet.
    pub last_zxid: i64,
    /// Clock of the server, ms, when the last reply left; 0: none yet.
    pub last_response_ms: u64,
    pub last_latency_ms: u64,
    pub latency: Latency,
}

/// Settings that are told.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    pub client_port: Option<u16>,
    /// For TLS alone.
    pub secure_client_port: Option<u16>,
    pub data_dir: String,
    pub log_dir: String,
    pub tick_time_ms: u32,
    pub connections_per_address_max: u32,
    pub session_timeout_ms_min: u32,
    pub session_timeout_ms_max: u32,
    pub backlog: u32,
    pub server_id: u16,
    /// Of a member of an ensemble.
    pub ensemble: Option<EnsembleSettings>,
    /// All settings as TOML, without secrets.
    pub text: String,
}

/// What a member of an ensemble tells about that.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EnsembleSettings {
    pub init_limit_ticks: u32,
    pub sync_limit_ticks: u32,
    pub peer_port: u16,
    pub is_observer: bool,
    /// Servers that vote.
    pub voters: u64,
    /// As `/zookeeper/config` has it.
    pub membership: String,
}

/// Where the server runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Host {
    pub name: String,
    pub os_version: String,
    pub user: String,
    pub home: String,
    pub working_dir: String,
}
