//! Decides whether an ensemble keeps accepting writes without one of its servers.
//! `falconer status --can-stop` and the simulator both supply their observations to this rule.

use super::quorum::Ensemble;
use falconer_wire::mutant;

/// What is known about a voter that follows the leader or is the leader, has caught up, and is
/// admitted.
pub struct ReadyVoter {
    pub id: u16,
    pub is_disk_full: bool,
    /// The servers that it has links to. `None` if its release does not report them.
    pub links: Option<Vec<u16>>,
}

/// Why a server must keep running.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StopObstacle {
    InEveryQuorum,
    /// These other voters are not ready, or their disks are full.
    NotReady(Vec<u16>),
    /// The others would have to elect a leader, and these two have no link.
    NoLink(u16, u16),
}

/// Returns a quorum that accepts writes after `stopping` has stopped.
pub fn quorum_without(
    stopping: u16,
    ensemble: &Ensemble,
    leader: u16,
    ready: &[ReadyVoter],
) -> Result<Vec<u16>, StopObstacle> {
    if !ensemble.is_quorum(|server| server != stopping) {
        return Err(StopObstacle::InEveryQuorum);
    }
    let can_write = |id: &u16| {
        ready
            .iter()
            .any(|voter| voter.id == *id && (!voter.is_disk_full || mutant!(StopIgnoresFullDisks)))
    };
    let (others, unready): (Vec<u16>, Vec<u16>) = ensemble
        .voters()
        .filter(|server| *server != stopping)
        .partition(can_write);
    if !ensemble.is_quorum(|server| others.contains(&server)) {
        return Err(StopObstacle::NotReady(unready));
    }
    // A leader whose disk is full hands over, so it does not stay either.
    if others.contains(&leader) || mutant!(StopIgnoresLinks) {
        Ok(others)
    } else {
        linked_quorum(others, ensemble, ready)
    }
}

/// Returns a quorum within the quorum `servers` whose servers all have links to each other. Any of
/// them may have the longest log, and then needs the votes of the rest.
fn linked_quorum(
    servers: Vec<u16>,
    ensemble: &Ensemble,
    ready: &[ReadyVoter],
) -> Result<Vec<u16>, StopObstacle> {
    let lacks_link = |a, b| {
        ready.iter().any(|voter| {
            voter.id == a
                && voter
                    .links
                    .as_ref()
                    .is_some_and(|links| !links.contains(&b))
        })
    };
    let mut pairs = servers
        .iter()
        .flat_map(|a| servers.iter().map(move |b| (*a, *b)));
    let Some((a, b)) = pairs.find(|&(a, b)| a < b && (lacks_link(a, b) || lacks_link(b, a))) else {
        return Ok(servers);
    };
    let without = |dropped| {
        servers
            .iter()
            .copied()
            .filter(|server| *server != dropped)
            .collect::<Vec<_>>()
    };
    let quorums = [b, a]
        .map(without)
        .into_iter()
        .filter(|rest| ensemble.is_quorum(|server| rest.contains(&server)));
    quorums
        .into_iter()
        .find_map(|rest| linked_quorum(rest, ensemble, ready).ok())
        .ok_or(StopObstacle::NoLink(a, b))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stops `stopping` in an ensemble that server 1 leads, with the links in `cut` down and the
    /// disks of `full` full.
    fn stop(
        stopping: u16,
        voters: u16,
        cut: &[(u16, u16)],
        full: &[u16],
    ) -> Result<Vec<u16>, StopObstacle> {
        let links = |id| {
            Some(
                (1..=voters)
                    .filter(|peer| !cut.contains(&(id, *peer)))
                    .collect(),
            )
        };
        let ready: Vec<_> = (1..=voters)
            .map(|id| ReadyVoter {
                id,
                is_disk_full: full.contains(&id),
                links: links(id),
            })
            .collect();
        quorum_without(stopping, &Ensemble::majority(1..=voters, []), 1, &ready)
    }

    #[test]
    fn an_election_needs_a_quorum_of_linked_voters() {
        assert_eq!(stop(1, 3, &[(3, 2)], &[]), Err(StopObstacle::NoLink(2, 3)));
        assert_eq!(
            stop(2, 3, &[(3, 2)], &[]),
            Ok(vec![1, 3]),
            "the leader stays"
        );
        assert_eq!(stop(1, 5, &[(2, 3), (2, 4)], &[]), Ok(vec![3, 4, 5]));
        assert_eq!(
            stop(1, 5, &[(2, 3), (4, 5)], &[]),
            Err(StopObstacle::NoLink(2, 3))
        );
        assert_eq!(
            stop(5, 5, &[(2, 3)], &[1]),
            Err(StopObstacle::NoLink(2, 3)),
            "a leader with a full disk hands over"
        );
    }

    #[test]
    fn a_full_disk_does_not_count() {
        assert_eq!(
            [2, 3].map(|id| stop(id, 3, &[], &[2])),
            [Ok(vec![1, 3]), Err(StopObstacle::NotReady(vec![2]))]
        );
    }
}
