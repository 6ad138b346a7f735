//! Decides from a survey whether a server can be stopped now without the ensemble losing its
//! quorum. `zab::stop` has the rule.
//!
//! The answer reserves nothing, so servers must still be stopped one at a time.

use super::findings::SurveyedServer;
use super::status::ServerStatus;
use falconer_core::zab::quorum::Ensemble;
use falconer_core::zab::stop::{ReadyVoter, StopObstacle, quorum_without};
use falconer_wire::members::Members;
use std::collections::BTreeMap;

/// The `obstacle` of a server that serves, but does not count towards a quorum.
pub(crate) const NOT_ADMITTED: &str =
    "this server has a new disk, which the quorum has not admitted yet";

/// The peers of each server whose links are known.
pub type Links = BTreeMap<u16, Vec<u16>>;

/// Returns a sentence that says why server `id` can be stopped, or as the error, why it cannot.
pub fn check_stop(servers: &[SurveyedServer], links: &Links, id: u16) -> Result<String, String> {
    let no = |why: &str| format!("Server {id} cannot be stopped: {why}.");
    let statuses = || servers.iter().filter_map(|seen| seen.status.as_ref());
    if statuses().any(|status| status.membership.is_empty()) {
        return Err(no(
            "only the members of a Falconer ensemble can keep a quorum for each other",
        ));
    }
    let leaders = statuses().filter(|status| status.serving && status.leads());
    let leader = leaders
        .max_by_key(|status| status.epoch)
        .ok_or_else(|| no("no leader is responding"))?;
    let ensemble = Ensemble::from(
        &Members::parse(&leader.membership).map_err(|error| no(&error.to_string()))?,
    );
    let ids = |servers: &mut dyn Iterator<Item = u16>| {
        servers
            .map(|server| server.to_string())
            .collect::<Vec<_>>()
            .join(", ")
    };
    // A removed server may still be running.
    if !ensemble.servers().any(|member| member == id)
        && leader.learner(id).is_none()
        && !statuses().any(|status| status.id == id)
    {
        return Err(no(&format!(
            "it is not a member; the members are {}",
            ids(&mut ensemble.servers())
        )));
    }
    let is_ready = |status: &&ServerStatus| {
        let is_counted = status.id == leader.id
            || leader
                .learner(status.id)
                .is_some_and(|learner| learner.counts && learner.synced);
        is_counted
            && status.serving
            && status.leader == Some(leader.id)
            && status.obstacle != NOT_ADMITTED
    };
    let voter = |status: &ServerStatus| ReadyVoter {
        id: status.id,
        is_disk_full: status.is_disk_full,
        links: links.get(&status.id).cloned(),
    };
    let ready: Vec<ReadyVoter> = statuses().filter(is_ready).map(voter).collect();
    // The Helm chart waits while the answer contains "are not ready".
    match quorum_without(id, &ensemble, leader.id, &ready) {
        Ok(quorum) => Ok(format!(
            "Server {id} can be stopped: these voters are ready and form a quorum: {}.",
            ids(&mut quorum.into_iter())
        )),
        Err(StopObstacle::InEveryQuorum) => Err(no("every quorum includes it")),
        Err(StopObstacle::NotReady(unready)) => {
            let is_full = |server: &u16| ready.iter().any(|voter| voter.id == *server);
            let name = |server: &u16| {
                format!(
                    "{server}{}",
                    if is_full(server) { " (disk full)" } else { "" }
                )
            };
            Err(no(&format!(
                "these voters are not ready: {}",
                unready.iter().map(name).collect::<Vec<_>>().join(", ")
            )))
        }
        Err(StopObstacle::NoLink(a, b)) => Err(no(&format!(
            "the other voters are not ready to elect a leader, because servers {a} and {b} have no link to each other"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::super::status::LearnerStatus;
    use super::*;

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
            let (mode, membership) = (mode.into(), membership.clone());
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
            .filter(|id| check_stop(servers, &Links::default(), *id).is_ok())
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
                check_stop(&servers, &Links::default(), 3),
                Err("Server 3 cannot be stopped: these voters are not ready: 2.".into())
            );
        }
        assert!(
            stoppable(&ensemble("")[1..]).is_empty(),
            "the leader does not respond"
        );
    }

    #[test]
    fn a_full_disk_a_missing_link_and_an_unknown_id_are_named() {
        let (mut servers, unknown) = (ensemble(""), Links::default());
        let error = |servers: &[SurveyedServer], links: &Links, id| {
            check_stop(servers, links, id).unwrap_err()
        };
        assert_eq!(
            error(&servers, &unknown, 99),
            "Server 99 cannot be stopped: it is not a member; the members are 1, 2, 3, 4."
        );
        let links = Links::from([(1, vec![2, 3, 4]), (2, vec![1, 4])]);
        assert!(
            error(&servers, &links, 1).ends_with("servers 2 and 3 have no link to each other.")
        );
        servers[1].status.as_mut().unwrap().is_disk_full = true;
        assert_eq!(
            error(&servers, &unknown, 3),
            "Server 3 cannot be stopped: these voters are not ready: 2 (disk full)."
        );
    }
}
