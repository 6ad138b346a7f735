//! A server's status for `falconer status` and the console, sent as JSON in response to `stts`.
//! `findings` evaluates it.
//!
//! Any client may send `stts`, so the status holds only operational stats, addresses and the
//! membership, and no node data.

pub use super::stats::{AdminListener, DiskUsage, ListChangeStatus, MemoryUsage};
pub(crate) use super::windows::RecentStats;

use super::certificate::CertificateLife;
use super::integrity::IntegrityStatus;
use super::obstacles::{Obstacles, startup_progress};
use super::stats::{
    CertificateStatus, MemoryParts, NO_LEASE, ServerMode, ServerStats, Symptoms, VERSION,
};
use falconer_wire::zxid::Zxid;
use falconer_zab::LearnerStats;
use serde::{Deserialize, Serialize};

/// A point-in-time status. Fields that a server of another version omits take their defaults.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerStatus {
    pub id: u16,
    pub version: String,
    pub serving: bool,
    /// ZooKeeper's name for the server's mode.
    pub mode: String,
    /// Role and phase in ZooKeeper's terms; empty for a standalone server.
    pub state: String,
    /// The reason this server is not ready. On a server that is ready, a duplicate server id or
    /// peers with another history, or else empty.
    pub obstacle: String,
    pub epoch: u32,
    /// The leader known to this server.
    pub leader: Option<u16>,
    pub leads_for_ms: u64,
    pub uptime_ms: u64,
    /// The server's Unix time in milliseconds.
    pub now_ms: i64,
    pub zxid: Zxid,
    pub nodes: u64,
    pub data_bytes: u64,
    pub sessions: u64,
    pub connections: u64,
    pub outstanding: u64,
    pub watches: u64,
    /// Loading progress during startup.
    pub loaded_percent: Option<u8>,
    pub disks: Vec<DiskUsage>,
    pub memory: MemoryUsage,
    pub memory_parts: MemoryParts,
    /// The certificate presented to clients; `None` without TLS.
    pub certificate: Option<CertificateStatus>,
    pub open_files: u64,
    pub open_files_max: u64,
    /// Rates and latencies over the last minute.
    pub recent: RecentStats,
    /// On a leader, its followers and observers. On another server, the observers that it
    /// replicates to.
    pub learners: Vec<LearnerStatus>,
    /// The text of `/zookeeper/config`; empty for a standalone server.
    pub membership: String,
    /// Random id of this process, in hex. Clients compare it to check that two ports belong to one
    /// server.
    pub instance_id: Option<String>,
    /// Id of the ensemble's history, in hex. Ensembles restored from the same backup share it.
    pub cluster_id: Option<String>,
    pub admin: Option<AdminListener>,
    /// The port for clients without TLS, or else the one with TLS.
    pub client_port: Option<u16>,
    /// Describes committed writes that this server has and the ensemble has lost.
    pub data_loss: Option<String>,
    pub list_change: Option<ListChangeStatus>,
    pub integrity: IntegrityStatus,
    /// The tree has reached the memory limit of this server or another member.
    pub is_tree_full: bool,
    /// The server lacks the disk space for writes that grow the tree.
    pub is_disk_full: bool,
    /// The peers that the server has links to. `None` for a standalone server.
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
    pub obstacles: Obstacles,
    /// The linked peers that no longer share a secret with this server.
    pub secret_differs_from: Vec<u16>,
    /// `io_uring` or `epoll`; empty if the server does not report it.
    pub io_backend: String,
    /// `features.enforce_quota`; `None` for releases up to 0.7.0.
    pub enforces_quotas: Option<bool>,
    /// The age of the oldest change that the change feed retains. `None` if it has recorded none.
    pub feed_history_s: Option<u64>,
    #[serde(flatten)]
    pub symptoms: Symptoms,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LearnerStatus {
    pub id: u16,
    pub is_voter: bool,
    /// True if its acknowledgements count toward a quorum.
    pub counts: bool,
    pub synced: bool,
    pub behind_txns: u64,
    /// Id of the server that relays batches to it; 0 if this server sends them directly, and 65535
    /// for server 0.
    #[serde(default)]
    pub fed_by: u16,
}

impl ServerStatus {
    pub fn of(stats: &ServerStats, asked_by_client: bool) -> ServerStatus {
        let replication = stats.replication.clone().unwrap_or_default();
        let learner = |learner: &LearnerStats| {
            let LearnerStats {
                server,
                is_voter,
                counts,
                synced,
                behind_txns,
                fed_by,
                ..
            } = *learner;
            LearnerStatus {
                id: server,
                is_voter,
                counts,
                synced,
                behind_txns,
                fed_by,
            }
        };
        let reach = stats.feed.reach;
        ServerStatus {
            id: stats.settings.server_id,
            version: falconer_host::version::with_commit(VERSION),
            serving: stats.serving,
            mode: stats.mode.name().into(),
            state: replication.state.into(),
            obstacle: match &stats.loading_text {
                Some(progress) => progress.clone(),
                None if stats.symptoms.lacks_lease && replication.obstacle.is_empty() => {
                    NO_LEASE.into()
                }
                None => replication.obstacle,
            },
            epoch: replication.epoch,
            leader: replication.leader,
            leads_for_ms: replication.leads_for_ms,
            uptime_ms: stats.uptime_ms,
            now_ms: stats.now_ms,
            zxid: stats.tree.zxid,
            nodes: stats.tree.nodes,
            data_bytes: stats.tree.data_bytes,
            sessions: stats.tree.sessions,
            // Excludes the connection that requested the status.
            connections: stats
                .shards
                .connections
                .saturating_sub(u64::from(asked_by_client)),
            outstanding: stats.shards.outstanding,
            watches: stats.watches.count,
            loaded_percent: stats.loading.map(|loading| {
                (loading.done_bytes * 100 / loading.total_bytes.max(1)).min(99) as u8
            }),
            disks: stats.disks.clone(),
            memory: stats.memory,
            memory_parts: stats.memory_parts,
            certificate: stats.certificate,
            open_files: stats.open_files,
            open_files_max: stats.open_files_max,
            recent: stats.windows.minute.recent(),
            learners: replication.learners.iter().map(learner).collect(),
            membership: stats
                .settings
                .ensemble
                .as_ref()
                .map_or(String::new(), |ensemble| ensemble.membership.clone()),
            instance_id: Some(format!("{:016x}", stats.instance_id)),
            cluster_id: (stats.cluster_id != 0).then(|| format!("{:032x}", stats.cluster_id)),
            admin: Some(stats.admin),
            client_port: stats
                .settings
                .client_port
                .or(stats.settings.secure_client_port),
            data_loss: replication.data_loss,
            list_change: replication.list_change,
            integrity: stats.integrity.clone(),
            is_tree_full: stats.pipeline.is_tree_full,
            is_disk_full: stats.resources.is_disk_full,
            links: replication.links,
            priority: replication.priority,
            preferred_leader: replication.preferred_leader,
            logged_zxid: replication.logged_zxid,
            known_zxid: replication.known_zxid,
            leaderless_ms: replication.leaderless_ms,
            obstacles: Obstacles {
                startup: stats
                    .loading_text
                    .as_deref()
                    .and_then(startup_progress)
                    .map(Into::into),
                ..replication.obstacles
            },
            secret_differs_from: replication.secret_differs_from,
            io_backend: stats.io_backend.into(),
            enforces_quotas: Some(stats.settings.enforces_quotas),
            feed_history_s: (reach.oldest_change_ms.is_some() || reach.is_cut)
                .then(|| reach.seconds(stats.now_ms)),
            symptoms: stats.symptoms.clone(),
        }
    }

    /// Returns the certificate that needs renewal most, for a server of any release.
    pub(crate) fn certificate_life(&self) -> Option<CertificateLife> {
        let in_days = || Some(CertificateLife::of_days(self.certificate?.days_left));
        self.symptoms.certificate_life.or_else(in_days)
    }

    /// Parses a ZooKeeper server's response to `srvr`. Returns `None` if it lacks a version or
    /// mode.
    pub fn of_srvr(answer: &str) -> Option<ServerStatus> {
        let field = |name: &str| {
            answer
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .map(str::trim)
        };
        let number = |name| field(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let zxid =
            field("Zxid:").and_then(|text| Zxid::from_hex(text.trim_start_matches("0x")).ok());
        Some(ServerStatus {
            version: field("Zookeeper version:")?.into(),
            serving: true,
            mode: field("Mode:")?.into(),
            zxid: zxid.unwrap_or_default(),
            nodes: number("Node count:"),
            connections: number("Connections:"),
            outstanding: number("Outstanding:"),
            ..ServerStatus::default()
        })
    }

    pub fn leads(&self) -> bool {
        self.mode == ServerMode::Leader.name()
    }

    /// Returns this server's view of learner `id`, or `None` if that server does not replicate from
    /// it.
    pub fn learner(&self, id: u16) -> Option<&LearnerStatus> {
        self.learners.iter().find(|learner| learner.id == id)
    }

    /// Returns the disk with the lowest percentage of free space.
    pub fn fullest_disk(&self) -> Option<&DiskUsage> {
        self.disks.iter().min_by_key(|disk| disk.free_percent())
    }
}
