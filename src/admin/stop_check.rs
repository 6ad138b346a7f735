//! Decides from a survey whether a server can be stopped now without the ensemble losing its
//! quorum. `findings::voters` has the rule.
//!
//! A follower counts as caught up for some time after it has started to fall behind, and its
//! backlog may take far longer to clear. So it must also acknowledge, within a second, everything
//! that the leader had at the first survey.
//!
//! The answer reserves nothing, so servers must still be stopped one at a time.

pub use super::findings::voters::StopRefusal;

use super::findings::SurveyedServer;
use super::findings::voters::{Voters, joined};
use super::report::EnsembleReport;
use falconer_wire::zxid::Zxid;
use std::time::{Duration, Instant};

/// How long the followers may take to acknowledge their backlog.
const BACKLOG_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause between the surveys of one check.
pub const SURVEY_PAUSE: Duration = Duration::from_millis(100);

/// One check, which takes several surveys if a follower has a backlog.
#[derive(Default)]
pub struct StopCheck {
    /// The time of the first survey, and the leader's zxid then.
    start: Option<(Instant, Zxid)>,
}

impl StopCheck {
    /// Returns a sentence that says why server `id` can be stopped, or as the error, why it cannot.
    /// `None` asks for another survey after [`SURVEY_PAUSE`].
    pub fn on_survey(
        &mut self,
        found: &EnsembleReport,
        id: u16,
        now: Instant,
    ) -> Option<Result<String, StopRefusal>> {
        let answer = self.check_quorum(found, id, now)?;
        // Second, because callers wait for a quorum but not for new files.
        Some(answer.and_then(|why| check_return(&found.servers, id).map(|()| why)))
    }

    fn check_quorum(
        &mut self,
        found: &EnsembleReport,
        id: u16,
        now: Instant,
    ) -> Option<Result<String, StopRefusal>> {
        if let Err(why) = check_stop(&found.servers, id, u64::MAX) {
            return Some(Err(why));
        }
        let zxid = Voters::of(&found.servers)
            .expect("checked above")
            .leader
            .zxid;
        let (since, first_zxid) = *self.start.get_or_insert((now, zxid));
        let later_txns = zxid.since(first_zxid).unwrap_or(0);
        let answer = check_stop(&found.servers, id, later_txns);
        (answer.is_ok() || now >= since + BACKLOG_TIME_MAX).then_some(answer)
    }
}

/// Fails if the server could not start again with the credentials on its disk.
fn check_return(servers: &[SurveyedServer], id: u16) -> Result<(), StopRefusal> {
    let mut statuses = servers.iter().filter_map(|seen| seen.status.as_ref());
    let own = statuses.find(|status| status.id == id);
    match own.and_then(|status| status.symptoms.unusable_credentials.as_ref()) {
        Some(why) => Err(StopRefusal::lasting(format!(
            "Server {id} cannot be stopped, because it could not return: {why}."
        ))),
        None => Ok(()),
    }
}

/// A follower that is more than `behind_txns_max` behind is not ready.
fn check_stop(
    servers: &[SurveyedServer],
    id: u16,
    behind_txns_max: u64,
) -> Result<String, StopRefusal> {
    if servers.iter().all(|seen| seen.status.is_none()) {
        let errors = servers
            .iter()
            .filter_map(|seen| Some(format!("{} ({})", seen.address, seen.error.as_ref()?)));
        return Err(StopRefusal::lasting(format!(
            "Cannot tell whether server {id} can be stopped: no status from {}.",
            joined(errors)
        )));
    }

    let quorum = remaining_quorum(servers, id, behind_txns_max).map_err(|refusal| StopRefusal {
        why: format!("Server {id} cannot be stopped: {}.", refusal.why),
        ..refusal
    })?;
    Ok(format!(
        "Server {id} can be stopped: these voters are ready and form a quorum: {}.",
        joined(quorum)
    ))
}

/// The text of the error is a clause.
fn remaining_quorum(
    servers: &[SurveyedServer],
    id: u16,
    behind_txns_max: u64,
) -> Result<Vec<u16>, StopRefusal> {
    let voters = Voters::of(servers).map_err(StopRefusal::lasting)?;
    if !voters.known_servers().contains(&id) {
        let members = joined(voters.ensemble.servers());
        let why = format!("it is not a member; the members are {members}");
        return Err(StopRefusal::lasting(why));
    }

    let mut statuses = servers.iter().filter_map(|seen| seen.status.as_ref());
    if statuses.any(|status| status.id == id && !status.symptoms.missing_files.is_empty()) {
        let why = "replacements for its deleted data files are not ready";
        return Err(StopRefusal::temporary(why.into()));
    }

    voters.quorum_without(id, behind_txns_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::findings;
    use crate::status::{LearnerStatus, ServerStatus};

    /// Returns three voters, led by server 1, and an observer. `extra` is appended to the
    /// membership.
    fn ensemble(extra: &str) -> Vec<SurveyedServer> {
        let membership = format!(
            "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer\n{extra}version=1"
        );
        let learner = |id| LearnerStatus {
            id,
            is_voter: id < 4,
            counts: true,
            synced: true,
            behind_txns: 0,
            fed_by: 0,
        };
        let server = |id| {
            let (mode, learners) = if id == 1 {
                ("leader", (2..=4).map(learner).collect())
            } else {
                ("follower", Vec::new())
            };
            let mode = mode.into();
            let membership = membership.clone();
            let status = ServerStatus {
                id,
                serving: true,
                leader: Some(1),
                mode,
                learners,
                membership,
                ..ServerStatus::default()
            };
            SurveyedServer {
                id,
                address: String::new(),
                status: Some(status),
                error: None,
            }
        };
        (1..=4).map(server).collect()
    }

    fn stoppable(servers: &[SurveyedServer]) -> Vec<u16> {
        (1..=4)
            .filter(|id| check_stop(servers, *id, 0).is_ok())
            .collect()
    }

    #[test]
    fn a_server_can_stop_if_the_other_ready_voters_are_a_quorum() {
        assert_eq!(stoppable(&ensemble("")), [1, 2, 3, 4]);
        assert_eq!(
            stoppable(&ensemble(
                "group.1=1:2:3\nweight.1=3\nweight.2=1\nweight.3=1\n"
            )),
            [2, 3, 4]
        );
        let faults: [fn(&mut [SurveyedServer]); 4] = [
            |servers| servers[1].status = None,
            |servers| servers[1].status.as_mut().unwrap().serving = false,
            |servers| servers[0].status.as_mut().unwrap().learners[0].counts = false,
            |servers| servers[0].status.as_mut().unwrap().learners[0].synced = false,
        ];
        for fault in faults {
            let mut servers = ensemble("");
            fault(&mut servers);
            assert_eq!(stoppable(&servers), [2, 4]);
            assert_eq!(
                check_stop(&servers, 3, 0),
                Err(StopRefusal::temporary(
                    "Server 3 cannot be stopped: these voters are not ready: 2.".into()
                ))
            );
        }
        assert!(
            stoppable(&ensemble("")[1..]).is_empty(),
            "the leader does not respond"
        );
    }

    #[test]
    fn an_ensemble_is_healthy_only_if_every_server_can_stop() {
        assert_eq!(findings(&ensemble(""), &[]), []);
        let check = |expected: &str, index: usize, fault: fn(&mut ServerStatus)| {
            let mut servers = ensemble("");
            fault(servers[index].status.as_mut().unwrap());
            let found = findings(&servers, &[]);
            assert!(stoppable(&servers).len() < 4, "{expected}");
            assert!(found[0].what.contains(expected), "{found:?}");
        };
        check("2 and 3 have no link", 1, |status| {
            status.links = Some(vec![1])
        });
        check("has stalled", 1, |status| {
            status.symptoms.log_wait_ms = 9000
        });
        check("lacks data files", 1, |status| {
            status.symptoms.missing_files = vec!["log.0001".into()]
        });
        check("not ready: 2", 1, |status| status.leader = Some(3));
        check("not ready: 2", 0, |status| _ = status.learners.remove(0));
        check("every quorum needs server 1.", 0, |status| {
            status.membership = "server.1=a:1:2".into()
        });
    }

    /// Returns a survey in which the leader is at `counter`, and server 2 lacks `behind_txns`.
    fn lagging(counter: u32, behind_txns: u64) -> EnsembleReport {
        let mut servers = ensemble("");
        let leader = servers[0].status.as_mut().unwrap();
        leader.zxid = Zxid::new(1, counter);
        leader.learners[0].behind_txns = behind_txns;
        EnsembleReport {
            servers,
            ..EnsembleReport::default()
        }
    }

    #[test]
    fn a_needed_follower_must_clear_its_backlog_in_time() {
        let start = Instant::now();
        let mut check = StopCheck::default();
        assert_eq!(check.on_survey(&lagging(100, 50), 3, start), None);
        let why =
            "Server 3 cannot be stopped: these voters are not ready: 2 (55 transactions behind).";
        assert_eq!(
            check.on_survey(&lagging(110, 55), 3, start + BACKLOG_TIME_MAX),
            Some(Err(StopRefusal::temporary(why.into())))
        );

        let mut under_load = StopCheck::default();
        assert_eq!(under_load.on_survey(&lagging(100, 50), 3, start), None);
        let answer = under_load.on_survey(&lagging(900, 60), 3, start + SURVEY_PAUSE);
        assert!(answer.unwrap().is_ok());

        let of_the_lagging_one = StopCheck::default().on_survey(&lagging(100, 50), 2, start);
        assert!(of_the_lagging_one.unwrap().is_ok());
    }

    #[test]
    fn unusable_credentials_come_after_the_quorum() {
        let mut found = lagging(100, 0);
        let own = found.servers[2].status.as_mut().unwrap();
        own.symptoms.unusable_credentials = Some("its keytab cannot be read".into());
        let answer = |found: &EnsembleReport, id| {
            StopCheck::default()
                .on_survey(found, id, Instant::now())
                .unwrap()
        };
        let refusal = answer(&found, 3).unwrap_err();
        assert!(refusal.why.ends_with("its keytab cannot be read."));
        assert!(!refusal.is_temporary);
        assert!(answer(&found, 2).is_ok());
        found.servers[1].status = None;
        assert!(answer(&found, 3).unwrap_err().is_temporary);
    }

    #[test]
    fn waiting_helps_only_while_there_is_a_leader_and_another_quorum() {
        let is_temporary =
            |servers: &[SurveyedServer]| check_stop(servers, 1, 0).unwrap_err().is_temporary;
        let mut servers = ensemble("");
        servers[1].status.as_mut().unwrap().links = Some(vec![1, 4]);
        assert!(is_temporary(&servers));
        assert!(!is_temporary(&servers[1..]), "no leader");

        let weighted = ensemble("group.1=1:2:3\nweight.1=3\nweight.2=1\nweight.3=1\n");
        assert!(!is_temporary(&weighted), "in every quorum");
    }

    #[test]
    fn a_full_disk_a_missing_link_and_an_unknown_id_are_named() {
        let mut servers = ensemble("");
        let error = |servers: &[SurveyedServer], id| check_stop(servers, id, 0).unwrap_err().why;
        assert_eq!(
            error(&servers, 99),
            "Server 99 cannot be stopped: it is not a member; the members are 1, 2, 3, 4."
        );
        servers[1].status.as_mut().unwrap().links = Some(vec![1, 4]);
        assert!(error(&servers, 1).ends_with("servers 2 and 3 have no link to each other."));
        servers[1].status.as_mut().unwrap().is_disk_full = true;
        assert_eq!(
            error(&servers, 3),
            "Server 3 cannot be stopped: these voters are not ready: 2 (disk full)."
        );
    }
}
