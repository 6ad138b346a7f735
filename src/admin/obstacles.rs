//! What keeps a server from being ready or from linking with its peers, as data. Verdicts depend on
//! these fields, and never on the wording of the text `obstacle`.

use falconer_zab::peer::HandshakeRefusal;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Obstacles {
    pub refused_peers: Vec<RefusedPeer>,
    pub duplicate_id: Option<DuplicateId>,
    /// The server serves, but its disk is new and does not count towards a quorum yet.
    pub awaits_admission: bool,
    /// The phase and the progress of a server that is loading its data, for display.
    pub startup: Option<String>,
}

/// A running peer with which the handshake fails.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusedPeer {
    pub id: u16,
    /// For display.
    pub reason: String,
    /// The peer's cluster id in hex, if it is refused for having another history.
    pub cluster_id: Option<String>,
}

/// A server id that two processes use.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct DuplicateId {
    pub id: u16,
    /// The address of the rejected process. `None` if that is the reporting server.
    pub rejected_address: Option<String>,
}

impl RefusedPeer {
    pub fn new(id: u16, refusal: HandshakeRefusal) -> RefusedPeer {
        let cluster_id = match refusal {
            HandshakeRefusal::Cluster { theirs, .. } => Some(format!("{theirs:032x}")),
            _ => None,
        };
        RefusedPeer {
            id,
            reason: refusal.to_string(),
            cluster_id,
        }
    }
}

impl DuplicateId {
    pub(crate) fn consequence_and_remedy(&self) -> (String, &'static str) {
        match &self.rejected_address {
            Some(address) => (
                format!("a second process with this id, at {address}, is rejected"),
                "Stop it, or give it an unused id",
            ),
            None => (
                "another process with this id is a member, so this one stands by until that one \
                 has been gone for 10 s"
                    .into(),
                "Give every server a unique id",
            ),
        }
    }
}

impl std::fmt::Display for DuplicateId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (consequence, remedy) = self.consequence_and_remedy();
        write!(
            f,
            "duplicate server id {}: {consequence}. {remedy}",
            self.id
        )
    }
}

impl Obstacles {
    /// Returns the server id and the cluster id of each running peer with another history.
    pub(crate) fn foreign_peers(&self) -> impl Iterator<Item = (u16, u128)> {
        self.refused_peers.iter().filter_map(|peer| {
            Some((
                peer.id,
                u128::from_str_radix(peer.cluster_id.as_ref()?, 16).ok()?,
            ))
        })
    }

    pub(crate) fn has_foreign_peers(&self) -> bool {
        self.foreign_peers().next().is_some()
    }

    /// Returns the reason why the handshake with server `id` is refused.
    pub(crate) fn refusal_of(&self, id: u16) -> Option<String> {
        let peer = self.refused_peers.iter().find(|peer| peer.id == id)?;
        Some(peer.reason.clone())
    }

    /// Returns the text `obstacle` of a server that has loaded its data.
    pub fn describe(&self, no_leader_reason: Option<String>) -> String {
        if let Some(duplicate) = &self.duplicate_id {
            return duplicate.to_string();
        }
        if self.awaits_admission {
            return "this server has a new disk, which the quorum has not admitted yet".into();
        }

        let has_no_leader = no_leader_reason.is_some();
        // That reason takes refused peers for lost ones, and may advise a recovery that would make
        // yet another history.
        let no_leader_reason = no_leader_reason.filter(|_| !self.has_foreign_peers());
        let refusals = self
            .refused_peers
            .iter()
            .filter(|peer| has_no_leader || peer.cluster_id.is_some())
            .map(|peer| format!("server {} is running, but {}", peer.id, peer.reason));
        Vec::from_iter(no_leader_reason.into_iter().chain(refusals)).join("; ")
    }
}

/// Returns the progress in the line with which `/readyz` reports that a server is loading its data.
pub(crate) fn startup_progress(line: &str) -> Option<&str> {
    Some(
        line.strip_prefix("loading data")?
            .trim_start_matches([':', ' ']),
    )
}
