//! Tests of quorums and elections while the voters change.

use super::*;

#[test]
fn a_change_of_voters_needs_quorums_of_both_memberships() {
    let (mut net, leader, epoch, _) = led(500);
    let first = Zxid::begin(epoch);
    let others: BTreeSet<u16> = (1..=3).filter(|id| *id != leader).collect();
    net.stuck = others.clone();
    net.propose_voters(leader, first.next(), &[leader]);
    net.settle();
    assert_eq!(
        net.zab(leader).committed(),
        first,
        "the new voter alone is not a quorum"
    );
    assert!(net.zab(leader).is_reconfiguring());
    net.stuck.pop_first();
    net.settle();
    assert_eq!(net.zab(leader).committed(), first.next());
    net.cut = others;
    net.propose(leader, Zxid::new(epoch, 2));
    net.wait(1000);
    assert_eq!(
        net.leader(),
        Some((leader, epoch)),
        "the leader is a quorum by itself"
    );
    assert_eq!(net.zab(leader).committed(), Zxid::new(epoch, 2));
}

#[test]
fn a_server_that_knows_older_voters_follows_and_elects_the_new_ones() {
    let mut net = ZabTestNet::new(3, 1, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (leader, epoch) = net.leader().unwrap();
    let away = (1..=3).find(|id| *id != leader).unwrap();
    let stays = (1..=3).find(|id| *id != leader && *id != away).unwrap();
    // The observer's disk is admitted.
    net.zab(4).on_admitted();
    net.wait(100);
    net.cut = BTreeSet::from([away]);
    net.propose_voters(leader, Zxid::new(epoch, 1), &[stays, away, 4]);
    net.wait(300);
    net.cut = BTreeSet::from([leader, stays]);
    net.wait(2000);
    assert_eq!(
        net.leader().map(|(leader, _)| leader),
        Some(4),
        "the returning server votes for a server that it knows as an observer"
    );
}
