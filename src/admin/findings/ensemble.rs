//! The findings that follow from comparing servers: a missing leader, lag, and differences in their
//! data, versions and clocks.

use super::list::{FindingList, MIXED_SETTINGS, MIXED_VERSIONS};
use super::surveyed::{SurveyedServer, statuses};
use super::voters::joined;
use crate::membership::ListedServer;
use crate::severity::Severity;
use crate::status::ServerStatus;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

/// A follower lags if it lacks more transactions than this, and more than a second of writes.
const LAG_WARNING_TXNS: u64 = 10_000;
const CLOCK_SKEW_MAX_MS: i64 = 2000;

impl FindingList {
    pub(super) fn separate_ensembles(&mut self, leaders: &[String]) {
        let what = format!(
            "Found {} separate ensembles with different data, led by {}.",
            leaders.len(),
            leaders.join(" and ")
        );
        let advice = "A second ensemble was bootstrapped. Pick the one to keep; stop the other \
                      servers, move their data aside and restart them.";
        self.add(Severity::Broken, what, advice);
    }

    /// Reports what follows from the fact that no leader has responded.
    pub(super) fn no_leader(&mut self, servers: &[SurveyedServer], listed: &[ListedServer]) {
        let statuses = || servers.iter().filter_map(|seen| seen.status.as_ref());
        let responds = |id: u16| {
            servers
                .iter()
                .any(|seen| seen.id == id && seen.status.is_some())
        };
        let alone = listed.is_empty() && servers.len() < 2;
        // A follower that serves has a leader, whether or not that leader responds here.
        let follows = |status: &ServerStatus| {
            status.serving && status.leader.is_some_and(|leader| !responds(leader))
        };
        if alone || statuses().any(follows) {
            return;
        }
        if servers.iter().all(|seen| seen.status.is_none()) {
            let advice = if servers.iter().any(SurveyedServer::has_closed_connection) {
                "See the reason for each server below."
            } else {
                "Start the servers, or check their addresses and network connectivity."
            };
            return self.add(
                Severity::Broken,
                format!("None of the {} servers is responding.", servers.len()),
                advice,
            );
        }
        let voters = || listed.iter().filter(|server| !server.is_observer);
        let count = voters().count();
        let majority = count / 2 + 1;
        let advice = if statuses().any(|status| !status.obstacle.is_empty()) {
            "See the reason that each server reports below.".into()
        } else if count == 0 {
            "Start servers until a quorum is running and connected.".into()
        } else if servers.iter().all(|seen| seen.status.is_some()) {
            "All servers are running. Check their logs.".into()
        } else {
            format!(
                "Start servers until {majority} of the {count} voters are running and can reach \
                 each other."
            )
        };
        if voters().filter(|voter| !responds(voter.id)).count() >= majority {
            return self.add(
                Severity::Broken,
                "No leader can be reached from here, and the servers that respond accept no \
                 writes."
                    .into(),
                format!(
                    "Most voters do not respond. If they are only cut off, they still serve their \
                     own clients. {advice}"
                ),
            );
        }
        self.add(
            Severity::Broken,
            "No leader: writes are blocked and clients are not being served.".into(),
            advice,
        );
    }

    /// Checks the leader's view of its followers and observers.
    pub(super) fn learners(&mut self, servers: &[SurveyedServer]) {
        let leader = servers
            .iter()
            .filter_map(|seen| seen.status.as_ref())
            .find(|status| status.leads());
        let writes_per_s: f64 = statuses(servers)
            .map(|status| status.recent.writes_per_s)
            .sum();
        let behind_txns_max = LAG_WARNING_TXNS.max(writes_per_s as u64);

        for learner in leader.iter().flat_map(|status| &status.learners) {
            let seen = servers.iter().find(|seen| seen.id == learner.id);
            let name = seen.map_or(format!("server {}", learner.id), SurveyedServer::name);
            if learner.is_voter && !learner.counts {
                let what = format!("{name} is following but cannot vote: it has lost its data.");
                self.add(
                    Severity::Warning,
                    what,
                    "Until it is readmitted as a voter, the ensemble tolerates one failure fewer.",
                );
            }
            // The leader cannot tell a frozen follower from one that is catching up.
            if seen.is_some_and(|seen| seen.status.is_none() && !seen.is_unknown()) {
                continue;
            }
            if learner.is_voter && !learner.synced {
                let what = format!(
                    "{name} is catching up: {} transactions behind.",
                    learner.behind_txns
                );
                self.add(
                    Severity::Warning,
                    what,
                    "Do not stop another server until it has caught up: writes would stall.",
                );
            } else if learner.behind_txns > behind_txns_max {
                let what = format!(
                    "{name} is {} transactions behind the leader.",
                    learner.behind_txns
                );
                self.add(
                    Severity::Warning,
                    what,
                    "Check its disk and network latency.",
                );
            }
        }
    }

    /// Reports an edited server list, as seen by the server that is connected to most of those that
    /// run with it.
    pub(super) fn list_change(&mut self, servers: &[SurveyedServer]) {
        let changes = servers
            .iter()
            .filter_map(|seen| seen.status.as_ref()?.list_change.as_ref());
        if let Some(change) = changes.min_by_key(|change| change.waiting_for.len()) {
            let advice = "To keep the current membership instead, restart the servers that have \
                          the other list with the current one.";
            self.add(
                Severity::Warning,
                format!("Pending change: {}.", change.description),
                advice,
            );
        }
    }

    /// Reports members whose data belongs to different clusters, which reject each other.
    pub(super) fn clusters(&mut self, servers: &[SurveyedServer]) {
        let members = servers
            .iter()
            .filter_map(|seen| Some((seen, seen.status.as_ref()?)))
            .filter(|(_, status)| !status.membership.is_empty());
        let mut with_data =
            members.filter(|(_, status)| status.zxid > Zxid::ZERO && status.cluster_id.is_some());
        let surveyed_pair = with_data.next().and_then(|(first, status)| {
            let (other, _) = with_data.find(|(_, other)| other.cluster_id != status.cluster_id)?;
            Some((first.name(), other.name()))
        });
        let refused_pair = || {
            servers.iter().find_map(|seen| {
                let (peer, _) = seen.status.as_ref()?.obstacles.foreign_peers().next()?;
                Some((seen.name(), format!("server {peer}")))
            })
        };

        if let Some((first, other)) = surveyed_pair.or_else(refused_pair) {
            self.add(
                Severity::Warning,
                format!("{first} and {other} have the data of different clusters."),
                "They were bootstrapped or restored separately. Choose the data to keep; after a \
                 restore, that is the restored data. Stop the other servers, move their files \
                 aside and start them empty.",
            );
        }
    }

    /// A lagging follower rejects clients too, so only a zxid that no server has is a problem.
    pub(super) fn future_clients(&mut self, servers: &[SurveyedServer]) {
        let newest = statuses(servers).map(|status| status.zxid).max();
        let ahead = servers
            .iter()
            .filter_map(|seen| Some((seen.name(), seen.status.as_ref()?.symptoms.future_zxid?)))
            .filter(|(_, zxid)| Some(*zxid) > newest);
        for (name, zxid) in ahead {
            self.add(
                Severity::Warning,
                format!(
                    "{name} rejects clients that have seen zxid {zxid}, which this ensemble has \
                     not reached."
                ),
                "They come from another ensemble, or from before a recovery. Restart them, or see \
                 docs/operating/recover-from-disaster.md#keep-zxids-growing.",
            );
        }
    }

    /// Reports each duplicate id that serving servers know of once.
    pub(super) fn duplicate_ids(&mut self, servers: &[SurveyedServer]) {
        let duplicates = statuses(servers)
            .filter(|status| status.serving)
            .filter_map(|status| status.obstacles.duplicate_id.clone());
        for duplicate in BTreeSet::from_iter(duplicates) {
            let (consequence, remedy) = duplicate.consequence_and_remedy();
            self.add(
                Severity::Warning,
                format!("Duplicate server id {}: {consequence}.", duplicate.id),
                format!("{remedy}."),
            );
        }
    }

    pub(super) fn differences(&mut self, servers: &[SurveyedServer], span_ms: u64) {
        let answers: Vec<&ServerStatus> = servers
            .iter()
            .filter_map(|seen| seen.status.as_ref())
            .collect();
        let Some(first) = answers.first() else { return };
        if let Some(other) = answers
            .iter()
            .find(|status| status.version != first.version)
        {
            let what = format!("{MIXED_VERSIONS}: {} and {}.", first.version, other.version);
            self.add(
                Severity::Warning,
                what,
                "This is expected during a rolling upgrade. Finish the upgrade.",
            );
        }
        for status in answers.iter().filter(|status| status.leads()) {
            let others = &status.symptoms.settings_differ_from;
            if !others.is_empty() {
                let others = joined(others.iter());
                self.add(
                    Severity::Warning,
                    format!("{MIXED_SETTINGS}: a request may get another result on {others} than on {}.", status.id),
                    "This is expected during a rolling change. The leader's log names the settings, \
                     and so does GET /settings on an admin port.",
                );
            }
        }
        let clocks = || {
            answers
                .iter()
                .map(|status| status.now_ms)
                .filter(|ms| *ms > 0)
        };
        if let (Some(first), Some(last)) = (clocks().min(), clocks().max())
            && last - first > CLOCK_SKEW_MAX_MS + span_ms as i64
        {
            let what = format!("Clock skew between servers is {} s.", (last - first) / 1000);
            self.add(
                Severity::Warning,
                what,
                "Run chrony or another time service: node timestamps and TTL expiry depend on the \
                 clock.",
            );
        }
    }
}
