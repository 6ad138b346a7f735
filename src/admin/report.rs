//! The status of a whole ensemble, as `falconer status`, `falconer members` and the console present
//! it.

use super::findings::sites;
use super::findings::{Finding, SurveyedServer, findings_over, verdict};
use super::membership::ListedServer;
use super::severity::Severity;
use super::status::ServerStatus;
use falconer_zab::priority::DEFAULT_PRIORITY;
use serde_json::{Value, json};

#[derive(Default)]
pub struct EnsembleReport {
    pub servers: Vec<SurveyedServer>,
    /// The reported membership. Empty for a standalone server and for Apache ZooKeeper.
    pub listed: Vec<ListedServer>,
    /// The time between the first query and the last response.
    pub span_ms: u64,
    /// The servers that have responded at their client port, but not over a peer link.
    pub silent_on_link: Vec<u16>,
}

impl EnsembleReport {
    /// Returns the ids and the statuses of the servers that have responded.
    fn statuses(&self) -> impl Iterator<Item = (u16, &ServerStatus)> {
        self.servers
            .iter()
            .filter_map(|seen| Some((seen.id, seen.status.as_ref()?)))
    }

    /// Returns all findings, most severe first.
    pub fn findings(&self) -> Vec<Finding> {
        let mut found = findings_over(&self.servers, &self.listed, self.span_ms);
        found.extend(self.silent_on_link.iter().map(|id| Finding {
            severity: Severity::Warning,
            what: format!("Server {id} responds to clients, but not in time over its peer link."),
            advice: "The link is saturated or interrupted, or the machine is overloaded.".into(),
        }));
        if let Some(lag) = sites::standby(&self.servers, &self.listed) {
            found.insert(
                found.partition_point(|finding| finding.severity == Severity::Broken),
                lag,
            );
        }
        found
    }

    pub fn priority(&self, server: u16) -> Option<u32> {
        let (_, status) = self.statuses().find(|(id, _)| *id == server)?;
        status.priority
    }

    /// Returns the leader's explanation of why a voter with a higher priority does not lead.
    pub fn preferred_leader(&self) -> Option<&str> {
        self.statuses()
            .find_map(|(_, status)| status.preferred_leader.as_deref())
    }

    /// Whether any server is known to have a leader priority other than the default.
    pub fn has_priorities(&self) -> bool {
        let mut priorities = self.statuses().filter_map(|(_, status)| status.priority);
        priorities.any(|priority| priority != DEFAULT_PRIORITY) || self.preferred_leader().is_some()
    }

    pub fn servers_json(&self) -> Vec<Value> {
        self.servers.iter().map(|seen| json!(seen)).collect()
    }

    /// Returns the response to `/api/ensemble`.
    pub fn to_json(&self) -> String {
        self.to_json_with(json!(self.servers))
    }

    /// Like [`Self::to_json`], with `servers` in the place of the servers.
    pub(crate) fn to_json_with(&self, servers: Value) -> String {
        let findings = self.findings();
        let member = |server: &ListedServer| {
            json!({
                "id": server.id,
                "peer_address": server.peer_address,
                "is_observer": server.is_observer,
            })
        };
        let members: Vec<Value> = self.listed.iter().map(member).collect();
        json!({
            "verdict": verdict(&self.servers, &findings),
            "findings": findings,
            "servers": servers,
            "members": members,
        })
        .to_string()
    }
}
