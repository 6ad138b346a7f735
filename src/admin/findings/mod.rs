//! Ensemble health checks. Derives problems and their remedies from the status that each server
//! reports.
//!
//! The checks are stateless and do no I/O.

mod crash_loop;
mod ensemble;
mod list;
mod memory;
mod server;
pub(crate) mod sites;
mod slowness;
mod split;
mod surveyed;
mod tolerance;
pub(crate) mod voters;

pub use crate::severity::Severity;
pub use list::Finding;
pub use split::is_lone_rival;
pub use surveyed::SurveyError;
pub use surveyed::SurveyedServer;

use crate::membership::ListedServer;
use crate::stats::ServerMode;
use crate::status::{LearnerStatus, ServerStatus};
use list::FindingList;
use server::{has_slow_disk, is_stalled, nearly_full_disk};
use surveyed::statuses;

/// Returns all findings, most severe first.
pub fn findings(servers: &[SurveyedServer], listed: &[ListedServer]) -> Vec<Finding> {
    findings_over(servers, listed, 0)
}

/// Like [`findings`], for statuses that were taken up to `span_ms` apart.
pub(crate) fn findings_over(
    servers: &[SurveyedServer],
    listed: &[ListedServer],
    span_ms: u64,
) -> Vec<Finding> {
    let split = split::split_history(servers);
    // The verdict on a recovery replaces the general advice for servers with different data.
    let is_split = split.is_some();
    let mut found = FindingList(Vec::from_iter(split));
    let leaders = leaders(servers);
    if leaders.is_empty() {
        found.no_leader(servers, listed);
    } else if leaders.len() > 1 && !is_split {
        found.separate_ensembles(&leaders);
    }
    // A follower that serves has a leader, whether or not that leader responds here.
    let has_leader = !leaders.is_empty()
        || statuses(servers).any(|status| status.serving && status.leader.is_some());
    for seen in servers {
        let refusal = statuses(servers).find_map(|status| status.obstacles.refusal_of(seen.id));
        match (&seen.status, &seen.error, refusal) {
            (Some(status), ..) => found.server(&seen.name(), status),
            (None, Some(why), _) if seen.is_unknown() => {
                found.add(
                    Severity::Warning,
                    format!("{}: {why}.", seen.name()),
                    "Pass its client address to `falconer status --server`.",
                );
            }
            (None, _, Some(reason)) => {
                let what = format!(
                    "{} is running, but the other servers cannot link with it.",
                    seen.name()
                );
                found.add(Severity::Warning, what, format!("Reason: {reason}."));
            }
            (None, why, None) => {
                let consequence = lost_tolerance(seen, servers, listed).filter(|_| has_leader);
                found.unresponsive(&seen.name(), why.as_ref(), servers.len() == 1, consequence);
            }
        }
    }
    found.learners(servers);
    found.differences(servers, span_ms);
    found.list_change(servers);
    found.duplicate_ids(servers);
    if !leaders.is_empty() {
        found.future_clients(servers);
    }
    if !is_split {
        found.clusters(servers);
    }
    if !is_split && leaders.len() < 2 {
        found.tolerance(servers);
    }
    found.crash_loops(servers);
    found.slow_writes(servers);
    found.0.sort_by_key(|finding| finding.severity);
    found.0
}

/// Says what the absence of a server costs an ensemble that still has a quorum. An observer's costs
/// no tolerance.
fn lost_tolerance(
    absent: &SurveyedServer,
    servers: &[SurveyedServer],
    listed: &[ListedServer],
) -> Option<String> {
    let is_voter = |seen: &SurveyedServer| {
        !listed
            .iter()
            .any(|member| member.id == seen.id && member.is_observer)
    };
    let absent_voters = servers
        .iter()
        .filter(|seen| is_voter(seen) && seen.status.is_none() && !seen.is_unknown())
        .count();
    is_voter(absent).then(|| match absent_voters {
        1 => "Until it is back, the ensemble tolerates one failure fewer.".into(),
        count => {
            format!("With {count} voters down, the ensemble tolerates {count} failures fewer.")
        }
    })
}

/// Returns the names of the serving leaders. A standalone server counts as one.
fn leaders(servers: &[SurveyedServer]) -> Vec<String> {
    let mut standalone_ids = Vec::new();
    let mut leads = |status: &ServerStatus| {
        if status.mode != ServerMode::Standalone.name() {
            return status.leads();
        }
        // One server may have been named under two addresses.
        let is_repeated =
            status.cluster_id.is_some() && standalone_ids.contains(&status.cluster_id);
        standalone_ids.push(status.cluster_id.clone());
        !is_repeated
    };
    let leaders = servers.iter().filter(|seen| {
        seen.status
            .as_ref()
            .is_some_and(|status| status.serving && leads(status))
    });
    leaders.map(SurveyedServer::name).collect()
}

/// Summarizes the ensemble's health in one sentence.
pub fn verdict(servers: &[SurveyedServer], findings: &[Finding]) -> String {
    let serving = servers
        .iter()
        .filter(|seen| seen.status.as_ref().is_some_and(|status| status.serving))
        .count();
    match (
        findings.first().map(|finding| finding.severity),
        servers.len(),
    ) {
        (Some(Severity::Broken), _) => findings[0].what.clone(),
        (Some(Severity::Warning), 1) if serving == 0 => findings[0].what.clone(),
        (Some(Severity::Warning), 1) => "The server is serving clients, with warnings.".into(),
        (Some(Severity::Warning), count) if servers.iter().any(SurveyedServer::is_unknown) => {
            format!("At least {serving} of {count} servers are serving clients, with warnings.")
        }
        (Some(Severity::Warning), count) if serving == count => {
            format!("All {count} servers are serving clients, with warnings.")
        }
        (Some(Severity::Warning), count) => {
            format!("{serving} of {count} servers are serving clients, with warnings.")
        }
        (None, 1) => "Healthy.".into(),
        (None, count) => format!("Healthy: {count} servers are serving clients."),
    }
}

/// Returns a short description of a server's most important problem. `learner` is the leader's view
/// of that server.
///
/// These strings are the values of the `health` field in JSON output, so scripts may compare them.
pub fn health(seen: &SurveyedServer, learner: Option<&LearnerStatus>) -> String {
    let Some(status) = &seen.status else {
        return seen
            .error
            .as_ref()
            .map_or("no answer", SurveyError::as_str)
            .into();
    };
    if let Some(percent) = status.loaded_percent {
        return format!("loading its data, {percent} %");
    }
    if status.data_loss.is_some() {
        "data loss".into()
    } else if status.integrity.corruption.is_some() {
        "corrupt".into()
    } else if !status.integrity.differs_from.is_empty() {
        "data differs".into()
    } else if !status.serving && learner.is_none() {
        "looking for a leader".into()
    } else if learner.is_some_and(|learner| learner.synced && learner.is_voter && !learner.counts) {
        "no vote yet: it has a new disk".into()
    } else if learner.is_some_and(|learner| !learner.synced) || !status.serving {
        "catching up".into()
    } else if status.is_disk_full {
        "its disk is full".into()
    } else if nearly_full_disk(status).is_some() {
        "its disk is nearly full".into()
    } else if has_slow_disk(status) || is_stalled(status) {
        "its disk is slow".into()
    } else {
        "well".into()
    }
}

#[cfg(test)]
mod tests;
