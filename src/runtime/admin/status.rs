//! How one server is, in what `falconer status` and the console need of it; it travels as JSON in the answer to the word
//! `stts`, which every client may ask: it says no more than `srvr` and `/zookeeper/config` do, but for the room on disks.
//! Refuses to judge: `findings` does.

use super::{Certificate, Learner, MemoryParts, Mode, ServerStats, VERSION};
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// One server at one moment. What a server of another version does not say has its default.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerStatus {
    pub id: u16,
    pub version: String,
    pub serving: bool,
    /// ZooKeeper's word for what it is to its clients.
    pub mode: String,
    /// ZooKeeper's words for role and phase; empty for a server alone.
    pub state: String,
    /// Why nobody leads, as far as it knows; empty if somebody does.
    pub obstacle: String,
    pub epoch: u32,
    /// Who leads, as far as it knows.
    pub leader: Option<u16>,
    pub leads_for_ms: u64,
    pub uptime_ms: u64,
    /// Its wall clock, ms since 1970.
    pub now_ms: i64,
    pub zxid: Zxid,
    pub nodes: u64,
    pub data_bytes: u64,
    pub sessions: u64,
    pub connections: u64,
    pub outstanding: u64,
    pub watches: u64,
    /// Percent of the data that is loaded, while it starts.
    pub loaded_percent: Option<u8>,
    pub disks: Vec<Disk>,
    pub memory: Memory,
    pub memory_parts: MemoryParts,
    /// What it shows to clients, with TLS.
    pub certificate: Option<Certificate>,
    pub open_files: u64,
    pub open_files_max: u64,
    /// Of the last minute.
    pub recent: Recent,
    /// Of a leader: who follows it. Of another server: the observers that it feeds.
    pub learners: Vec<LearnerStatus>,
    /// All servers as `/zookeeper/config` has them; empty for a server alone.
    pub membership: String,
    /// Random id of this process, in hex. Clients compare it to check that two ports belong to one server.
    pub instance_id: Option<String>,
    /// Id of the ensemble's history, in hex. Ensembles restored from the same backup share it.
    pub cluster_id: Option<String>,
    pub admin: Option<AdminListener>,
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

/// Where data or log lie.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Disk {
    /// Of this server's files.
    pub used_bytes: u64,
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl Disk {
    pub fn free_percent(&self) -> u64 {
        self.free_bytes * 100 / self.total_bytes.max(1)
    }
}

/// Of the process, and of what it may have: the machine's, or less in a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Memory {
    pub used_bytes: u64,
    pub total_bytes: u64,
}

/// The last minute, or what there is of it.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recent {
    pub reads_per_s: f64,
    pub writes_per_s: f64,
    pub read_p99_us: u64,
    pub write_p50_us: u64,
    pub write_p99_us: u64,
    /// Durable writes of the log.
    pub sync_p99_us: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LearnerStatus {
    pub id: u16,
    pub is_voter: bool,
    /// Its acknowledgements count.
    pub counts: bool,
    pub synced: bool,
    pub behind_txns: u64,
    /// The server that gives it its batches, if it is not this one; 0 otherwise.
    #[serde(default)]
    pub fed_by: u16,
}

impl ServerStatus {
    pub fn of(stats: &ServerStats, asked_by_client: bool) -> ServerStatus {
        let replication = stats.replication.clone().unwrap_or_default();
        let learner = |learner: &Learner| {
            let Learner { server, is_voter, counts, synced, behind_txns, fed_by, .. } = *learner;
            LearnerStatus { id: server, is_voter, counts, synced, behind_txns, fed_by }
        };
        ServerStatus {
            id: stats.settings.server_id,
            version: VERSION.into(),
            serving: stats.serving,
            mode: stats.mode.name().into(),
            state: replication.state.into(),
            obstacle: replication.obstacle,
            epoch: replication.epoch,
            leader: replication.leader,
            leads_for_ms: replication.leads_for_ms,
            uptime_ms: stats.uptime_ms,
            now_ms: stats.now_ms,
            zxid: stats.zxid,
            nodes: stats.node_count,
            data_bytes: stats.data_bytes,
            sessions: stats.session_count,
            // Without the one that asks.
            connections: stats.connection_count.saturating_sub(u64::from(asked_by_client)),
            outstanding: stats.outstanding,
            watches: stats.watch_count,
            loaded_percent: stats.loading.map(|loading| (loading.done_bytes * 100 / loading.total_bytes.max(1)).min(99) as u8),
            disks: stats.disks.clone(),
            memory: stats.memory,
            memory_parts: stats.memory_parts,
            certificate: stats.certificate,
            open_files: stats.open_files,
            open_files_max: stats.open_files_max,
            recent: stats.windows.minute.recent(),
            learners: replication.learners.iter().map(learner).collect(),
            membership: stats.settings.ensemble.as_ref().map_or(String::new(), |ensemble| ensemble.membership.clone()),
            instance_id: Some(format!("{:016x}", stats.instance_id)),
            cluster_id: (stats.cluster_id != 0).then(|| format!("{:032x}", stats.cluster_id)),
            admin: Some(stats.admin),
        }
    }

    /// From a plain ZooKeeper's answer to `srvr`; None if that says nothing.
    pub fn of_srvr(answer: &str) -> Option<ServerStatus> {
        let field = |name: &str| answer.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let number = |name| field(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let zxid = field("Zxid:").and_then(|text| Zxid::from_hex(text.trim_start_matches("0x")).ok());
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
        self.mode == Mode::Leader.name()
    }

    /// How a leader finds another server; None: that one does not follow it.
    pub fn learner(&self, id: u16) -> Option<&LearnerStatus> {
        self.learners.iter().find(|learner| learner.id == id)
    }

    /// The one with the least room, in percent.
    pub fn fullest_disk(&self) -> Option<&Disk> {
        self.disks.iter().min_by_key(|disk| disk.free_percent())
    }
}
