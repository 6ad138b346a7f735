//! The findings for an ensemble that has a leader, but tolerates fewer failures than its size
//! promises.

use super::list::{Finding, FindingList};
use super::server::is_stalled;
use super::surveyed::{SurveyedServer, statuses};
use super::voters::{Voters, joined};
use crate::severity::Severity;
use crate::status::ServerStatus;
use std::collections::BTreeSet;

/// The smallest number of servers that can tolerate a failure.
const TOLERANT_SIZE_MIN: usize = 3;

impl FindingList {
    /// Must run after the other checks, because it reports what they leave unexplained.
    pub(super) fn tolerance(&mut self, servers: &[SurveyedServer]) {
        self.differing_secrets(servers);
        let Ok(voters) = Voters::of(servers) else {
            return;
        };
        self.stalled_quorum(servers, &voters);
        self.missing_links(servers, &voters);

        if voters.known_servers().len() < TOLERANT_SIZE_MIN {
            return;
        }
        self.essential_voters(&voters);
        if self.0.iter().all(Finding::is_part_of_rolling_change) {
            self.needed_voter(&voters);
        }
    }

    fn differing_secrets(&mut self, servers: &[SurveyedServer]) {
        let pairs = statuses(servers).flat_map(|status| {
            let ordered = |peer: &u16| (status.id.min(*peer), status.id.max(*peer));
            status.secret_differs_from.iter().map(ordered)
        });
        for (a, b) in BTreeSet::from_iter(pairs) {
            self.add(
                Severity::Warning,
                format!("Servers {a} and {b} have different peer secrets."),
                "Their link cannot be established again once it breaks. Give all servers the same \
                 peerSecretFile; they reload it without a restart.",
            );
        }
    }

    fn stalled_quorum(&mut self, servers: &[SurveyedServer], voters: &Voters<'_>) {
        let stalls = |id| statuses(servers).any(|status| status.id == id && is_stalled(status));
        let replicates = |id| id == voters.leader.id || voters.leader.learner(id).is_some();
        let can_commit = voters
            .ensemble
            .is_quorum(|id| replicates(id) && !stalls(id));
        if !can_commit && voters.ensemble.voters().any(stalls) {
            self.add(
                Severity::Broken,
                "Writes are blocked: too few voters can write their log.".into(),
                "See the cause that each server reports below.",
            );
        }
    }

    /// Followers need no link to each other until they have to elect a leader.
    fn missing_links(&mut self, servers: &[SurveyedServer], voters: &Voters<'_>) {
        let serving = || {
            statuses(servers)
                .filter(|status| status.serving && voters.ensemble.is_voter(status.id))
                .filter(|status| status.leader == Some(voters.leader.id))
        };
        let lacks_link = |from: &ServerStatus, to: &ServerStatus| {
            from.links
                .as_ref()
                .is_some_and(|links| !links.contains(&to.id))
        };
        let refusal = |from: &ServerStatus, to: &ServerStatus| {
            let reason = from.obstacles.refusal_of(to.id)?;
            Some(format!(
                "Server {} reaches server {}, but {reason}.",
                from.id, to.id
            ))
        };

        let pairs = serving().flat_map(|a| serving().map(move |b| (a, b)));
        for (a, b) in pairs.filter(|(a, b)| a.id < b.id && (lacks_link(a, b) || lacks_link(b, a))) {
            let remedy = refusal(a, b).or_else(|| refusal(b, a)).unwrap_or_else(|| {
                "Check the firewall and the peer addresses; their logs name the error.".into()
            });
            self.add(
                Severity::Warning,
                format!("Servers {} and {} have no link to each other.", a.id, b.id),
                format!("They cannot elect each other if the leader fails. {remedy}"),
            );
        }
    }

    fn essential_voters(&mut self, voters: &Voters<'_>) {
        let ensemble = &voters.ensemble;
        let is_essential = |id: &u16| !ensemble.is_quorum(|other| other != *id);
        let essential: Vec<u16> = ensemble.voters().filter(is_essential).collect();
        let noun = match essential.len() {
            0 => return,
            1 => "server",
            _ => "servers",
        };
        self.add(
            Severity::Warning,
            format!(
                "There are {} servers, but every quorum needs {noun} {}.",
                voters.known_servers().len(),
                joined(essential)
            ),
            "A single failure can stop the ensemble. Make at least three servers voters of equal \
             weight; `falconer members` shows their roles.",
        );
    }

    fn needed_voter(&mut self, voters: &Voters<'_>) {
        let why_needed = |id| Some((id, voters.quorum_without(id, u64::MAX).err()?.why));
        if let Some((id, why)) = voters.ensemble.voters().find_map(why_needed) {
            self.add(
                Severity::Warning,
                format!("A failure of server {id} would stop the ensemble: {why}."),
                "If this persists, check the logs of those servers.",
            );
        }
    }
}
