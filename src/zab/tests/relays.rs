//! Tests of observers that replicate from relays.

use super::*;

/// Runs an ensemble of relays, each with `seats` seats, for one second.
fn relaying(voters: u16, observers: u16, seats: usize) -> (ZabTestNet, u16, u32) {
    let configured = |config| ZabConfig {
        relays: true,
        relay_seats: seats,
        ..config
    };
    let mut net = ZabTestNet::with(voters, observers, |_| ZabStartState::fresh(7), configured);
    net.wait(1000);
    let (leader, epoch) = net.leader().unwrap();
    for server in net.servers.values_mut() {
        server.changes.clear();
    }
    (net, leader, epoch)
}

impl ZabTestNet {
    /// Returns the source of each observer, or 0 if it has none.
    fn sources(&mut self) -> BTreeMap<u16, u16> {
        let observers: Vec<u16> = self
            .servers
            .keys()
            .copied()
            .filter(|id| !self.servers[id].zab.is_voter())
            .collect();
        let mut sources: BTreeMap<u16, u16> = observers
            .into_iter()
            .map(|observer| (observer, 0))
            .collect();
        for (id, server) in &self.servers {
            for learner in server
                .zab
                .status()
                .learners
                .iter()
                .filter(|learner| learner.fed_by == 0 && !learner.is_voter)
            {
                assert_eq!(
                    sources.insert(learner.server, *id),
                    Some(0),
                    "server {} has two sources",
                    learner.server
                );
            }
        }
        sources
    }

    /// Asserts that a transaction reaches every connected server.
    fn writes_reach_all(&mut self, leader: u16, zxid: Zxid) {
        self.propose(leader, zxid);
        self.wait(50);
        for (id, server) in &self.servers {
            assert!(
                self.cut.contains(id) || server.published.last() == Some(&zxid),
                "server {id} lacks {zxid}"
            );
        }
    }
}

#[test]
fn observers_are_spread_over_the_followers_and_cost_the_leader_nothing() {
    let (mut net, leader, epoch) = relaying(3, 6, 8);
    let sources = net.sources();
    for follower in (1..=3).filter(|id| *id != leader) {
        assert_eq!(
            sources
                .values()
                .filter(|source| **source == follower)
                .count(),
            3,
            "{sources:?}"
        );
    }
    net.writes_reach_all(leader, Zxid::new(epoch, 1));
    net.wait(1000);
    let seen = net.zab(leader).status().learners;
    assert_eq!(seen.len(), 8);
    assert!(
        seen.iter()
            .all(|learner| learner.synced && learner.behind_txns == 0),
        "{seen:?}"
    );
    assert!(
        seen.iter()
            .all(|learner| learner.is_voter || learner.fed_by == sources[&learner.server]),
        "{seen:?}"
    );
}

#[test]
fn observers_relay_when_the_followers_are_at_capacity() {
    let (mut net, leader, epoch) = relaying(3, 6, 1);
    let sources = net.sources();
    assert!(
        sources
            .values()
            .all(|source| *source != leader && *source != 0),
        "{sources:?}"
    );
    assert!(
        sources.iter().filter(|(_, source)| **source > 3).count() == 4,
        "{sources:?}"
    );
    assert!(
        sources.iter().all(|(observer, source)| source < observer),
        "relays could form a cycle: {sources:?}"
    );
    net.writes_reach_all(leader, Zxid::new(epoch, 1));
}

/// The observer's clients stay connected, because it has not lost its leader.
#[test]
fn an_observer_leaves_a_silent_server_and_keeps_its_leader() {
    let (mut net, leader, epoch) = relaying(5, 1, 8);
    let source = net.sources()[&6];
    net.cut.insert(source);
    net.wait(400);
    let next = net.sources().remove(&6).unwrap();
    assert!(next != source && next != 0);
    net.writes_reach_all(leader, Zxid::new(epoch, 1));
    assert!(!net.servers[&6].changes.contains(&RoleChange::Lost));
    assert_eq!(
        net.zab(6).role_status(),
        RoleStatus::Following {
            leader,
            serving: true
        }
    );
}

#[test]
fn an_observer_leaves_a_server_that_falls_behind() {
    let (mut net, leader, epoch) = relaying(5, 1, 8);
    let source = net.sources()[&6];
    net.stalled.insert(source);
    net.propose(leader, Zxid::new(epoch, 1));
    net.wait(100);
    assert_eq!(net.sources()[&6], source, "a short lag is tolerated");
    net.wait(400);
    assert_ne!(net.sources()[&6], source);
    assert_eq!(net.servers[&6].published.last(), Some(&Zxid::new(epoch, 1)));
    assert!(!net.servers[&6].changes.contains(&RoleChange::Lost));
    net.stalled.clear();
    net.wait(4000);
    assert_eq!(net.sources()[&6], source, "the server relays again");
}

#[test]
fn without_relays_observers_fall_back_to_the_leader() {
    let (mut net, leader, epoch) = relaying(1, 1, 8);
    assert_eq!(net.sources()[&2], leader);
    net.writes_reach_all(leader, Zxid::new(epoch, 1));
}

#[test]
fn a_relayed_observer_can_be_promoted() {
    let (mut net, leader, epoch) = relaying(3, 1, 8);
    let others: Vec<u16> = (1..=3).filter(|id| *id != leader).collect();
    assert!(others.contains(&net.sources()[&4]));
    // The new membership has no quorum without the new voter.
    net.propose_voters(leader, Zxid::new(epoch, 1), &[leader, 4]);
    net.wait(500);
    assert_eq!(net.zab(leader).committed(), Zxid::new(epoch, 1));
    assert!(net.zab(4).is_voter());
    assert!(
        net.zab(leader)
            .status()
            .learners
            .iter()
            .any(|learner| learner.server == 4 && learner.fed_by == 0 && learner.is_voter)
    );
    assert_eq!(net.leader(), Some((leader, epoch)));
}

/// An observer that is ahead of its new relay does not truncate its log.
#[test]
fn an_observer_that_is_ahead_waits() {
    let (mut net, leader, epoch) = relaying(5, 1, 8);
    let source = net.sources()[&6];
    // The next relay lags slightly when the observer arrives.
    let next = (1..=5).find(|id| *id != leader && *id != source).unwrap();
    net.stalled.insert(next);
    net.propose(leader, Zxid::new(epoch, 1));
    net.settle();
    let now_ms = net.now_ms;
    for (one, other) in [(6, source), (source, 6)] {
        net.zab(one).peer_down(other, now_ms);
    }
    net.wait(50);
    assert_eq!(net.sources()[&6], next);
    let late = net.zab(next).appended().zxid;
    let ahead = net.zab(6).appended().zxid;
    assert!(late < ahead);
    net.stalled.clear();
    net.writes_reach_all(leader, Zxid::new(epoch, 2));
    assert!(net.servers[&6].truncated.is_empty());
}

/// Without the batches in memory, every batch would need a log read, which costs more than sending
/// it.
#[test]
fn observers_that_keep_up_are_served_from_memory() {
    for relays in [false, true] {
        let mut net = ZabTestNet::with(
            3,
            2,
            |_| ZabStartState::fresh(7),
            |config| ZabConfig { relays, ..config },
        );
        net.wait(1000);
        let (leader, epoch) = net.leader().unwrap();
        let fed = |net: &ZabTestNet| {
            net.servers
                .values()
                .map(|server| server.log_reads)
                .sum::<usize>()
        };
        let before = fed(&net);
        for counter in 1..=20 {
            net.writes_reach_all(leader, Zxid::new(epoch, counter));
        }
        assert_eq!(fed(&net), before);
    }
}
