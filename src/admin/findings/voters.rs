//! Which voters an ensemble can lose. The findings and `--can-stop` both decide from this, so an
//! ensemble is never called healthy while a voter must not stop. `zab::voting::stop` has the rule.

use super::server::is_stalled;
use super::surveyed::{SurveyedServer, statuses};
use crate::status::{LearnerStatus, ServerStatus};
use falconer_wire::members::Members;
use falconer_zab::quorum::Ensemble;
use falconer_zab::stop::{ReadyVoter, StopObstacle, quorum_without};
use std::collections::BTreeSet;

/// Why a server must keep running.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StopRefusal {
    pub why: String,
    /// The obstacle may pass without an operator, as when another voter is catching up.
    pub is_temporary: bool,
}

impl StopRefusal {
    pub(crate) fn temporary(why: String) -> StopRefusal {
        StopRefusal {
            why,
            is_temporary: true,
        }
    }

    pub fn lasting(why: String) -> StopRefusal {
        StopRefusal {
            why,
            is_temporary: false,
        }
    }
}

/// The voters of an ensemble that has a leader.
pub(crate) struct Voters<'a> {
    servers: &'a [SurveyedServer],
    pub leader: &'a ServerStatus,
    pub ensemble: Ensemble,
}

impl<'a> Voters<'a> {
    /// The error is a clause that says why there is nothing to evaluate.
    pub(crate) fn of(servers: &'a [SurveyedServer]) -> Result<Voters<'a>, String> {
        if statuses(servers).any(|status| status.membership.is_empty()) {
            return Err(
                "only the members of a Falconer ensemble can keep a quorum for each other".into(),
            );
        }

        let leader = statuses(servers)
            .filter(|status| status.serving && status.leads())
            .max_by_key(|status| status.epoch)
            .ok_or("no leader is responding")?;
        let members = Members::parse(&leader.membership).map_err(|error| error.to_string())?;
        Ok(Voters {
            servers,
            leader,
            ensemble: Ensemble::from(&members),
        })
    }

    /// Returns the members, and the servers that run without being members.
    pub(crate) fn known_servers(&self) -> BTreeSet<u16> {
        let learners = self.leader.learners.iter().map(|learner| learner.id);
        let responding = statuses(self.servers).map(|status| status.id);
        self.ensemble
            .servers()
            .chain(learners)
            .chain(responding)
            .collect()
    }

    /// Returns a quorum that accepts writes without server `id`, or a clause that says why there is
    /// none. A follower that is more than `behind_txns_max` behind does not count.
    pub(crate) fn quorum_without(
        &self,
        id: u16,
        behind_txns_max: u64,
    ) -> Result<Vec<u16>, StopRefusal> {
        let ready: Vec<ReadyVoter> = statuses(self.servers)
            .filter(|status| self.is_ready(status, behind_txns_max))
            .map(|status| ReadyVoter {
                id: status.id,
                is_disk_full: status.is_disk_full,
                links: status.links.clone(),
            })
            .collect();
        let with_cause = |server: u16| match self.leader.learner(server) {
            _ if ready.iter().any(|voter| voter.id == server) => format!("{server} (disk full)"),
            Some(learner) if learner.behind_txns > behind_txns_max => {
                format!("{server} ({} transactions behind)", learner.behind_txns)
            }
            _ => server.to_string(),
        };

        quorum_without(id, &self.ensemble, self.leader.id, &ready).map_err(|why| match why {
            StopObstacle::InEveryQuorum => StopRefusal::lasting("every quorum includes it".into()),
            StopObstacle::NotReady(unready) => StopRefusal::temporary(format!(
                "these voters are not ready: {}",
                joined(unready.into_iter().map(with_cause))
            )),
            StopObstacle::NoLink(a, b) => StopRefusal::temporary(format!(
                "the other voters are not ready to elect a leader, because servers {a} and {b} \
                 have no link to each other"
            )),
        })
    }

    fn is_ready(&self, status: &ServerStatus, behind_txns_max: u64) -> bool {
        let leader = self.leader;
        let keeps_up = |learner: &LearnerStatus| {
            learner.counts && learner.synced && learner.behind_txns <= behind_txns_max
        };
        let is_counted = status.id == leader.id || leader.learner(status.id).is_some_and(keeps_up);
        is_counted
            && status.serving
            && status.leader == Some(leader.id)
            && !status.obstacles.awaits_admission
            && !is_stalled(status)
    }
}

pub(crate) fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
