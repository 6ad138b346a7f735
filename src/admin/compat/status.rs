//! The released form of a server's status and of a survey, and the functions that take or return
//! them. Programs construct these structs, so they cannot grow. They convert to and from the
//! server's own.

use super::stats::ServerStats;
use crate::findings::{self, Finding, SurveyError};
use crate::integrity::IntegrityStatus;
use crate::membership::ListedServer;
use crate::report::EnsembleReport;
use crate::response::HttpResponse;
use crate::stats::{AdminListener, DiskUsage, ListChangeStatus, MemoryUsage};
use crate::stats::{CertificateStatus, MemoryParts};
use crate::status::{self, LearnerStatus};
use crate::windows::RecentStats;
use falconer_wire::zxid::Zxid;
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
}

/// Defines the conversions in both directions. Other fields get their defaults.
macro_rules! convert_status {
    ($($field:ident)*) => {
        impl From<status::ServerStatus> for ServerStatus {
            fn from(own: status::ServerStatus) -> Self {
                Self { $($field: own.$field,)* }
            }
        }

        impl From<ServerStatus> for status::ServerStatus {
            fn from(released: ServerStatus) -> Self {
                Self { $($field: released.$field,)* ..Self::default() }
            }
        }
    };
}

convert_status! {
    id version serving mode state obstacle epoch leader leads_for_ms uptime_ms now_ms zxid nodes
    data_bytes sessions connections outstanding watches loaded_percent disks memory memory_parts
    certificate open_files open_files_max recent learners membership instance_id cluster_id admin
    client_port data_loss list_change integrity is_tree_full is_disk_full
}

impl ServerStatus {
    pub fn of(stats: &ServerStats, asked_by_client: bool) -> ServerStatus {
        status::ServerStatus::of(&stats.into(), asked_by_client).into()
    }

    /// Parses a ZooKeeper server's response to `srvr`. Returns `None` if it lacks a version or
    /// mode.
    pub fn of_srvr(answer: &str) -> Option<ServerStatus> {
        status::ServerStatus::of_srvr(answer).map(Into::into)
    }

    pub fn leads(&self) -> bool {
        status::ServerStatus::from(self.clone()).leads()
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

/// The result of querying one server for its status.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SurveyedServer {
    /// Server id, or 0 if unknown.
    pub id: u16,
    /// Client address.
    pub address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<ServerStatus>,
    /// The reason `status` is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl SurveyedServer {
    /// Whether the server could not be asked, as opposed to being down.
    pub fn is_unknown(&self) -> bool {
        self.to_own().is_unknown()
    }

    fn to_own(&self) -> findings::SurveyedServer {
        findings::SurveyedServer {
            id: self.id,
            address: self.address.clone(),
            status: self.status.clone().map(Into::into),
            error: self.error.clone().map(SurveyError::from_released_text),
        }
    }
}

#[doc(hidden)]
pub fn to_own(servers: &[SurveyedServer]) -> Vec<findings::SurveyedServer> {
    servers.iter().map(SurveyedServer::to_own).collect()
}

/// Returns all findings, most severe first.
pub fn findings(servers: &[SurveyedServer], listed: &[ListedServer]) -> Vec<Finding> {
    findings::findings(&to_own(servers), listed)
}

/// Summarizes the ensemble's health in one sentence.
pub fn verdict(servers: &[SurveyedServer], findings: &[Finding]) -> String {
    findings::verdict(&to_own(servers), findings)
}

/// Returns the value of the `health` field in JSON output. `learner` is the leader's view of that
/// server.
pub fn health(seen: &SurveyedServer, learner: Option<&LearnerStatus>) -> String {
    findings::health(&seen.to_own(), learner)
}

/// Returns the status of every server and the findings, in the format of `falconer status --json`,
/// and the membership.
pub fn ensemble_json(servers: &[SurveyedServer], listed: &[ListedServer]) -> String {
    let report = EnsembleReport {
        servers: to_own(servers),
        listed: listed.into(),
        ..EnsembleReport::default()
    };
    report.to_json_with(serde_json::json!(servers))
}

/// Returns the status of every server and the findings.
pub fn ensemble_page(servers: &[SurveyedServer], listed: &[ListedServer]) -> HttpResponse {
    HttpResponse::json(ensemble_json(servers, listed))
}
