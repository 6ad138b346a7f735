//! Runs the checks of `falconer status` inside the server, for the metrics and the log.
//!
//! The leader checks the ensemble, and any other server checks itself. A check takes two ticks of
//! the admin thread, which must not wait for peers: the first queries them, and the second evaluates.

use super::peer_query::PeerQuery;
use crate::control::ServerShared;
use crate::peer::queries::{PeerResponse, values_of};
use crate::running_settings::{SETTINGS_QUERY, SettingDifference};
use crate::survey::PeerStatuses;
use falconer_admin::failures::FailureLog;
use falconer_admin::findings::{Finding, Severity, SurveyError, SurveyedServer};
use falconer_admin::history::TICK_MS;
use falconer_admin::membership::ListedServer;
use falconer_admin::report::EnsembleReport;
use falconer_admin::status::ServerStatus;
use falconer_admin::{ProblemCounts, ServerStats, membership};
use falconer_config::fourletter::STATUS;
use std::time::Duration;

/// The figures in a finding change at every check, so it is logged again at most this often.
const LOG_INTERVAL_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct HealthMonitor {
    /// This server's status at the start of the current check, and its query to the peers.
    started: Option<(ServerStatus, Option<PeerQuery>)>,
    findings: Vec<Finding>,
    logged: Vec<Finding>,
    logged_ms: u64,
    failures: FailureLog,
    /// The epoch in which this server last queried its peers.
    queried_epoch: Option<u32>,
    /// On a leader, the query for the peers' settings, and the result of the last one.
    settings_query: Option<PeerQuery>,
    differences: Vec<SettingDifference>,
}

impl HealthMonitor {
    /// `failed_leader` is the id and the epoch of the last leader that this server has seen fail.
    pub(super) fn tick(&mut self, server: &ServerShared, stats: &ServerStats) {
        self.failures
            .tick(stats.uptime_ms, stats.pipeline.failed_leader);
        let Some((own, query)) = self.started.take() else {
            return self.start_check(server, ServerStatus::of(stats, false));
        };

        self.compare_settings(server);
        let mut responses = query
            .map(|query| query.collect(Duration::ZERO))
            .unwrap_or_default();
        let elapsed_ms = stats.uptime_ms - own.uptime_ms;
        self.note_failures(&own, &responses, elapsed_ms);

        let report = if own.serving && own.leads() {
            let listed = membership::servers(&own.membership);
            responses.insert(own.id, PeerResponse::Value(own));
            // The peers have usually responded at once, but a late tick admits later responses.
            EnsembleReport {
                span_ms: elapsed_ms.saturating_sub(TICK_MS),
                ..ensemble_report(listed, &responses)
            }
        } else {
            EnsembleReport {
                servers: vec![surveyed(own.id, &stats.host.name, Ok(own))],
                ..EnsembleReport::default()
            }
        };
        let mut findings = report.findings();
        findings.retain(|finding| !finding.is_part_of_rolling_change());

        // A restart or an election causes findings that are gone by the next check.
        let has_lasted = findings.is_empty() == self.findings.is_empty();
        self.findings = findings;
        if has_lasted && stats.loading.is_none() {
            self.log_changes(stats.uptime_ms);
        }
    }

    fn start_check(&mut self, server: &ServerShared, own: ServerStatus) {
        // Once in each epoch, a follower too asks for the failures that it has missed.
        let is_due = own.serving
            && own.leader.is_some()
            && (self.queried_epoch.replace(own.epoch) != Some(own.epoch) || own.leads());
        let query = is_due.then(|| PeerQuery::send(server, &STATUS));
        let compares = own.serving && own.leads();
        self.settings_query = compares.then(|| PeerQuery::send(server, &SETTINGS_QUERY));
        self.started = Some((own, query));
    }

    fn compare_settings(&mut self, server: &ServerShared) {
        let responses = self
            .settings_query
            .take()
            .map(|query| query.collect(Duration::ZERO));
        let differences = server
            .settings
            .differences(values_of(responses.unwrap_or_default()));
        for difference in differences
            .iter()
            .filter(|new| !self.differences.contains(new))
        {
            tracing::warn!(%difference, "servers have different settings");
        }
        self.differences = differences;
    }

    pub(super) fn settings_differ_from(&self) -> Vec<u16> {
        let mut servers: Vec<u16> = self.differences.iter().map(|found| found.server).collect();
        servers.dedup();
        servers
    }

    fn note_failures(&mut self, own: &ServerStatus, responses: &PeerStatuses, elapsed_ms: u64) {
        for (id, response) in responses {
            if let PeerResponse::Value(status) = response {
                self.failures
                    .merge(&status.symptoms.leader_failures, elapsed_ms);
                if let Some(instance) = &status.instance_id {
                    self.failures.note_instance(*id, instance);
                }
            }
        }

        // A rolling restart replaces the leader, so its restarts never add up.
        if !own.leads() {
            self.failures.forget_restarts();
        }
    }

    pub(super) fn failures(&self) -> &FailureLog {
        &self.failures
    }

    pub(super) fn problems(&self) -> ProblemCounts {
        let severities = || self.findings.iter().map(|finding| finding.severity);
        let count = |wanted| severities().filter(|severity| *severity == wanted).count() as u64;
        ProblemCounts {
            outages: count(Severity::Broken),
            warnings: count(Severity::Warning),
        }
    }

    fn log_changes(&mut self, now_ms: u64) {
        let is_due =
            self.findings.len() != self.logged.len() || now_ms >= self.logged_ms + LOG_INTERVAL_MS;
        if !is_due || self.findings == self.logged {
            return;
        }

        for finding in self
            .findings
            .iter()
            .filter(|new| !self.logged.contains(new))
        {
            tracing::warn!(problem = %finding.what, "health check failed");
        }
        if self.findings.is_empty() {
            tracing::info!("health check passed");
        }
        self.logged.clone_from(&self.findings);
        self.logged_ms = now_ms;
    }
}

fn ensemble_report(listed: Vec<ListedServer>, responses: &PeerStatuses) -> EnsembleReport {
    let is_replicated_to = |id| {
        responses.values().any(|response| {
            matches!(response, PeerResponse::Value(status) if status.learner(id).is_some())
        })
    };

    let servers = listed.iter().filter_map(|member| {
        let status = match responses.get(&member.id) {
            Some(PeerResponse::Value(status)) => Ok(status.clone()),
            Some(PeerResponse::Failed(error)) => Err(error.clone()),
            // An observer behind a relay needs no link to the leader.
            None if member.is_observer && is_replicated_to(member.id) => return None,
            None => Err("not connected to the leader".into()),
        };
        Some(surveyed(member.id, &member.peer_address, status))
    });
    EnsembleReport {
        servers: servers.collect(),
        listed,
        ..EnsembleReport::default()
    }
}

fn surveyed(id: u16, address: &str, status: Result<ServerStatus, String>) -> SurveyedServer {
    SurveyedServer {
        id,
        address: address.into(),
        error: status.as_ref().err().cloned().map(SurveyError::Other),
        status: status.ok(),
    }
}
