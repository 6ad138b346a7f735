//! The finding for an ensemble whose servers run on both sides of a `falconer recover`. It is the
//! same from either side, and names the side to keep. If both sides were rebuilt, only the operator
//! can choose.

use super::list::Finding;
use super::surveyed::SurveyedServer;
use crate::severity::Severity;
use crate::status::ServerStatus;
use falconer_zab::peer::lineage::is_rebuilt_from;
use std::collections::{BTreeMap, BTreeSet};

/// The running servers with the old history, and those with the one that was rebuilt from it.
#[derive(Default)]
struct Sides {
    old: BTreeSet<u16>,
    rebuilt: BTreeSet<u16>,
}

impl Sides {
    /// A server may be known only from another's refusal, and a refusal may not have happened yet.
    fn of(statuses: &[&ServerStatus]) -> Sides {
        let mut sides = Sides::default();
        for status in statuses {
            for peer in rejected_for(status, is_rebuilt_from) {
                sides.add(status.id, peer);
            }
            for peer in rejected_for(status, |ours, theirs| is_rebuilt_from(theirs, ours)) {
                sides.add(peer, status.id);
            }
            for other in statuses {
                let clusters = cluster(status).zip(cluster(other));
                if clusters.is_some_and(|(old, new)| is_rebuilt_from(old, new)) {
                    sides.add(status.id, other.id);
                }
            }
        }
        // After two recoveries in a row, only the last counts as rebuilt.
        sides.rebuilt.retain(|id| !sides.old.contains(id));
        sides
    }

    fn add(&mut self, old: u16, rebuilt: u16) {
        self.old.insert(old);
        self.rebuilt.insert(rebuilt);
    }
}

pub(super) fn split_history(servers: &[SurveyedServer]) -> Option<Finding> {
    let statuses: Vec<_> = servers
        .iter()
        .filter_map(|seen| seen.status.as_ref())
        .collect();
    let sides = Sides::of(&statuses);
    if sides.rebuilt.is_empty() {
        return rival_rebuilds(&statuses);
    }
    let old = names(&sides.old);
    let rebuilt = names(&sides.rebuilt);
    let is_old_serving = statuses
        .iter()
        .any(|status| sides.old.contains(&status.id) && status.serving && status.leader.is_some());
    let (what, advice) = if is_old_serving && sides.rebuilt.len() == 1 {
        (
            format!(
                "`falconer recover` has made a second ensemble of {rebuilt}, but the first still \
                 has a quorum: keep {old}."
            ),
            format!(
                "Stop {rebuilt} and quarantine its data. Only if you meant to replace the first \
                 ensemble, do that to {old} instead"
            ),
        )
    } else {
        (
            format!(
                "`falconer recover` has replaced the history that is still running on {old}: keep \
                 {rebuilt}."
            ),
            format!(
                "Stop {old} and quarantine the data there. A majority with the old history serves \
                 its own clients, whose writes never reach the new ensemble"
            ),
        )
    };
    // A minority with the old history serves no client.
    let is_new_side_surveyed = statuses
        .iter()
        .any(|status| sides.rebuilt.contains(&status.id));
    let severity = if is_old_serving || !is_new_side_surveyed {
        Severity::Broken
    } else {
        Severity::Warning
    };
    Some(Finding {
        severity,
        what,
        advice: format!("{advice}: see docs/operating/recover-from-disaster.md."),
    })
}

/// Reports a serving server that has met another rebuild of the same ensemble. Its membership may
/// not list that rival, so the survey may not include it.
fn rival_rebuilds(statuses: &[&ServerStatus]) -> Option<Finding> {
    let may_serve = |id: &u16| {
        statuses
            .iter()
            .all(|status| status.id != *id || status.serving)
    };
    let mut serving = statuses.iter().filter(|status| status.serving);
    serving.find_map(|status| {
        let ours = cluster(status)?;
        let mut rivals: BTreeMap<u128, BTreeSet<u16>> = BTreeMap::new();
        for (id, theirs) in status.obstacles.foreign_peers() {
            if are_rivals(ours, theirs) && may_serve(&id) {
                rivals.entry(theirs).or_default().insert(id);
            }
        }
        if rivals.is_empty() {
            return None;
        }

        // This adds the reporting side, and the rivals that it has not met.
        for other in statuses.iter().filter(|other| other.serving) {
            if let Some(theirs) = cluster(other).filter(|theirs| are_rivals(ours, *theirs)) {
                rivals.entry(theirs).or_default().insert(other.id);
            }
        }
        let sides: BTreeSet<&BTreeSet<u16>> = rivals.values().collect();
        let sides: Vec<String> = sides.into_iter().map(|ids| format!("that of {}", names(ids))).collect();
        let (last, others) = sides.split_last()?;
        Some(Finding {
            severity: Severity::Broken,
            what: format!(
                "`falconer recover` has made {} separate ensembles from the same data: {}, and {last}.",
                sides.len(),
                others.join(", ")
            ),
            advice: "Choose the one to keep. Stop all other servers and quarantine their data: see \
                     docs/operating/recover-from-disaster.md."
                .into(),
        })
    })
}

fn cluster(status: &ServerStatus) -> Option<u128> {
    u128::from_str_radix(status.cluster_id.as_ref()?, 16).ok()
}

fn names(ids: &BTreeSet<u16>) -> String {
    let noun = if ids.len() == 1 { "server" } else { "servers" };
    let ids: Vec<String> = ids.iter().map(u16::to_string).collect();
    format!("{noun} {}", ids.join(", "))
}

/// Whether two ensembles were rebuilt from the same one, which gives their ids the same lower half.
fn are_rivals(ours: u128, theirs: u128) -> bool {
    ours as u64 == theirs as u64
}

/// Whether the server leads an ensemble of its own, because `falconer recover` ran on its peers too.
pub fn is_lone_rival(status: &ServerStatus) -> bool {
    let members = crate::membership::servers(&status.membership);
    let mut voters = members.iter().filter(|member| !member.is_observer);
    voters.all(|voter| voter.id == status.id) && !rejected_for(status, are_rivals).is_empty()
}

/// Returns the refused peers for which `relation` holds between this server's cluster id and theirs.
fn rejected_for(status: &ServerStatus, relation: fn(u128, u128) -> bool) -> Vec<u16> {
    status
        .obstacles
        .foreign_peers()
        .filter(|(_, theirs)| cluster(status).is_some_and(|ours| relation(ours, *theirs)))
        .map(|(id, _)| id)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::findings;
    use super::*;
    use crate::obstacles::{Obstacles, RefusedPeer};
    use falconer_zab::peer::HandshakeRefusal;

    const OLD: u128 = 0x1111 << 64 | 0x2222;
    const REBUILT: u128 = 0x3333 << 64 | 0x1111;

    fn serving(id: u16, cluster: u128, leader: u16) -> SurveyedServer {
        let status = ServerStatus {
            id,
            serving: true,
            mode: if id == leader { "leader" } else { "follower" }.into(),
            leader: Some(leader),
            cluster_id: Some(format!("{cluster:032x}")),
            membership: "server.1=a:1:2".into(),
            zxid: 7.into(),
            ..ServerStatus::default()
        };
        SurveyedServer {
            id,
            address: String::new(),
            status: Some(status),
            error: None,
        }
    }

    fn only_finding(servers: &[SurveyedServer]) -> Finding {
        let mut found = findings(servers, &[]);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[test]
    fn two_serving_sites_get_one_verdict() {
        let servers = [
            serving(1, OLD, 1),
            serving(2, OLD, 1),
            serving(4, REBUILT, 4),
            serving(5, REBUILT, 4),
        ];
        let finding = only_finding(&servers);
        assert_eq!(finding.severity, Severity::Broken);
        assert!(
            finding
                .what
                .ends_with("on servers 1, 2: keep servers 4, 5.")
        );
        assert!(
            only_finding(&servers[..3])
                .what
                .ends_with("keep servers 1, 2.")
        );
    }

    #[test]
    fn each_separate_rebuild_is_an_ensemble() {
        let rebuilt = |number: u128| number << 64 | 0x1111;
        let refused = |id: u16| {
            let refusal = HandshakeRefusal::Cluster {
                ours: rebuilt(1),
                theirs: rebuilt(id.into()),
            };
            RefusedPeer::new(id, refusal)
        };
        let mut first = serving(1, rebuilt(1), 1);
        first.status.as_mut().unwrap().obstacles = Obstacles {
            refused_peers: vec![refused(2), refused(3)],
            ..Obstacles::default()
        };
        assert!(only_finding(&[first]).what.ends_with(
            "3 separate ensembles from the same data: that of server 1, that of server 2, and that of server 3."
        ));
    }

    #[test]
    fn a_refusal_reveals_the_side_that_was_not_asked() {
        let mut old = serving(1, OLD, 1);
        let refusal = HandshakeRefusal::Cluster {
            ours: OLD,
            theirs: REBUILT,
        };
        let refusals = [
            (4, HandshakeRefusal::SecretWrong),
            (5, refusal),
            (6, refusal),
        ];
        old.status.as_mut().unwrap().obstacles = Obstacles {
            refused_peers: refusals.map(|(id, why)| RefusedPeer::new(id, why)).into(),
            ..Obstacles::default()
        };
        assert!(only_finding(&[old]).what.ends_with("keep servers 5, 6."));
    }
}
