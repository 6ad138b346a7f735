//! The status of a whole ensemble, as `falconer status`, `falconer members` and the console present
//! it.

use super::details::{FullStatus, StatusDetails};
use super::findings::{Finding, Severity, SurveyedServer, findings, verdict};
use super::membership::ListedServer;
use super::sites;
use falconer_core::zab::priority::DEFAULT_PRIORITY;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The peers of each server whose links are known.
pub type Links = BTreeMap<u16, Vec<u16>>;

#[derive(Default)]
pub struct EnsembleReport {
    pub servers: Vec<SurveyedServer>,
    /// The reported membership. Empty for a standalone server and for Apache ZooKeeper.
    pub listed: Vec<ListedServer>,
    /// By server id, of the servers that have responded.
    pub details: BTreeMap<u16, StatusDetails>,
}

impl EnsembleReport {
    pub(crate) fn new(
        responses: Vec<(SurveyedServer, StatusDetails)>,
        listed: Vec<ListedServer>,
    ) -> EnsembleReport {
        let details = responses
            .iter()
            .filter(|(seen, _)| seen.status.is_some())
            .map(|(seen, details)| (seen.id, details.clone()))
            .collect();
        EnsembleReport {
            servers: responses.into_iter().map(|(seen, _)| seen).collect(),
            listed,
            details,
        }
    }

    /// Returns all findings, most severe first.
    pub fn findings(&self) -> Vec<Finding> {
        let mut found = findings(&self.servers, &self.listed);
        if let Some(lag) = sites::standby(&self.servers, &self.listed, &self.details) {
            found.insert(
                found.partition_point(|finding| finding.severity == Severity::Broken),
                lag,
            );
        }
        found
    }

    pub fn links(&self) -> Links {
        self.details
            .iter()
            .filter_map(|(id, details)| Some((*id, details.links.clone()?)))
            .collect()
    }

    pub fn priority(&self, server: u16) -> Option<u32> {
        self.details.get(&server)?.priority
    }

    /// Returns the leader's explanation of why a voter with a higher priority does not lead.
    pub fn preferred_leader(&self) -> Option<&str> {
        self.details
            .values()
            .find_map(|details| details.preferred_leader.as_deref())
    }

    /// Whether any server is known to have a leader priority other than the default.
    pub fn has_priorities(&self) -> bool {
        let mut priorities = self.details.values().filter_map(|details| details.priority);
        priorities.any(|priority| priority != DEFAULT_PRIORITY) || self.preferred_leader().is_some()
    }

    /// Returns the servers as JSON, with the details in each status.
    pub fn servers_json(&self) -> Vec<Value> {
        let with_details = |seen: &SurveyedServer| {
            let mut json = json!(seen);
            if let Some((status, details)) =
                seen.status.clone().zip(self.details.get(&seen.id).cloned())
            {
                json["status"] = json!(FullStatus { status, details });
            }
            json
        };
        self.servers.iter().map(with_details).collect()
    }

    /// Returns the response to `/api/ensemble`.
    pub(crate) fn to_json(&self) -> String {
        let findings = self.findings();
        let member = |server: &ListedServer| json!({ "id": server.id, "peer_address": server.peer_address, "is_observer": server.is_observer });
        let members: Vec<Value> = self.listed.iter().map(member).collect();
        json!({ "verdict": verdict(&self.servers, &findings), "findings": findings, "servers": self.servers_json(), "members": members })
            .to_string()
    }
}
