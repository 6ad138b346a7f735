//! Decides whether a server can be stopped now without the ensemble losing its quorum.
//!
//! Only servers that are ready, and that the leader counts and reports as caught up, are relied on. The answer reserves nothing, so servers
//! must still be stopped one at a time.

use super::findings::SurveyedServer;
use falconer_core::zab::quorum::Ensemble;
use falconer_wire::members::Members;

/// Returns a sentence that says why server `id` can be stopped, or as the error, why it cannot.
pub fn check_stop(servers: &[SurveyedServer], id: u16) -> Result<String, String> {
    let no = |why: &str| format!("Server {id} cannot be stopped: {why}.");
    let statuses = || servers.iter().filter_map(|seen| seen.status.as_ref());
    if statuses().any(|status| status.membership.is_empty()) {
        return Err(no("only the members of a Falconer ensemble can keep a quorum for each other"));
    }
    let leaders = statuses().filter(|status| status.serving && status.leads());
    let leader = leaders.max_by_key(|status| status.epoch).ok_or_else(|| no("no leader is responding"))?;
    let ensemble = Ensemble::from(&Members::parse(&leader.membership).map_err(|error| no(&error.to_string()))?);
    let is_ready = |server: u16| {
        let is_counted = server == leader.id || leader.learner(server).is_some_and(|learner| learner.counts && learner.synced);
        is_counted && statuses().any(|status| status.id == server && status.serving && status.leader == Some(leader.id))
    };
    let (ready, unready): (Vec<u16>, Vec<u16>) = ensemble.voters().filter(|server| *server != id).partition(|server| is_ready(*server));
    let ids = |servers: &[u16]| servers.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    match () {
        () if ensemble.is_quorum(|server| ready.contains(&server)) => {
            Ok(format!("Server {id} can be stopped: these voters are ready and form a quorum: {}.", ids(&ready)))
        }
        () if ensemble.is_quorum(|server| server != id) => Err(no(&format!("these voters are not ready: {}", ids(&unready)))),
        () => Err(no("every quorum includes it")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::status::{LearnerStatus, ServerStatus};
    use super::*;

    /// Returns three voters, led by server 1, and an observer. `extra` is appended to the membership.
    fn ensemble(extra: &str) -> Vec<SurveyedServer> {
        let membership = format!("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer\n{extra}version=1");
        let learner = |id| LearnerStatus { id, is_voter: id < 4, counts: true, synced: true, behind_txns: 0, fed_by: 0 };
        let server = |id| {
            let (mode, learners) = if id == 1 { ("leader", (2..=4).map(learner).collect()) } else { ("follower", Vec::new()) };
            let (mode, membership) = (mode.into(), membership.clone());
            let status = ServerStatus { id, serving: true, leader: Some(1), mode, learners, membership, ..ServerStatus::default() };
            SurveyedServer { id, address: String::new(), status: Some(status), error: None }
        };
        (1..=4).map(server).collect()
    }

    fn stoppable(servers: &[SurveyedServer]) -> Vec<u16> {
        (1..=4).filter(|id| check_stop(servers, *id).is_ok()).collect()
    }

    #[test]
    fn a_server_can_stop_if_the_other_ready_voters_are_a_quorum() {
        assert_eq!(stoppable(&ensemble("")), [1, 2, 3, 4]);
        assert_eq!(stoppable(&ensemble("group.1=1:2:3\nweight.1=3\nweight.2=1\nweight.3=1\n")), [2, 3, 4]);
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
            assert_eq!(check_stop(&servers, 3), Err("Server 3 cannot be stopped: these voters are not ready: 2.".into()));
        }
        assert!(stoppable(&ensemble("")[1..]).is_empty(), "the leader does not respond");
    }
}
