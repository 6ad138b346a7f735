//! The part of a server's status that [`ServerStatus`] has no fields for. Programs construct that
//! type, so it cannot grow. Both share one JSON object.

use super::status::ServerStatus;
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};

/// Releases before 0.4.0 and standalone servers report none of this.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusDetails {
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

/// The response to `stts`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct FullStatus {
    #[serde(flatten)]
    pub status: ServerStatus,
    #[serde(flatten)]
    pub details: StatusDetails,
}
