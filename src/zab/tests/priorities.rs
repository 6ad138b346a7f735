//! Leader priorities. The probation is 1 s here.

use super::*;

fn net(priorities: &[u32]) -> ZabTestNet {
    net_with_observers(priorities, 0)
}

fn net_with_observers(priorities: &[u32], observers: u16) -> ZabTestNet {
    let voters = priorities.len() as u16;
    let mut net = ZabTestNet::with(
        voters,
        observers,
        |_| ZabStartState::fresh(7),
        |config| ZabConfig {
            ack_stall_ms: 1000,
            priority: priorities
                .get(usize::from(config.server) - 1)
                .copied()
                .unwrap_or(config.priority),
            ..config
        },
    );
    for server in 1..=priorities.len() as u16 {
        for peer in (1..=voters + observers).filter(|peer| *peer != server) {
            net.zab(server).peer_up(peer, link_version::CURRENT, 0);
        }
    }
    net
}

/// Returns the successive leaders of the next `ms`.
fn leaders(net: &mut ZabTestNet, ms: u64) -> Vec<u16> {
    let mut step = |_| {
        net.wait(10);
        net.leader().map(|(leader, _)| leader)
    };
    let mut leaders: Vec<u16> = (0..ms / 10).filter_map(&mut step).collect();
    leaders.dedup();
    leaders
}

#[test]
fn the_highest_priority_gets_the_leadership_in_one_transfer_and_keeps_it() {
    let mut net = net(&[3, 2, 1]);
    assert_eq!(leaders(&mut net, 900), [3]);
    assert!(
        net.zab(3)
            .status()
            .preferred_leader_note
            .unwrap()
            .ends_with("it must keep up for another 1 s")
    );
    assert_eq!(leaders(&mut net, 4000), [3, 1]);
    assert_eq!(leaders(&mut self::net(&[2, 2, 2]), 3000), [3]);
}

#[test]
fn priority_0_leads_only_until_another_server_can() {
    let mut net = net(&[1, 1, 0]);
    assert_eq!(leaders(&mut net, 800), [3, 2]);
    net.wait(400);
    assert_eq!(net.zab(2).start_transfer(3), TransferOutcome::Unable);
}

#[test]
fn a_full_disk_or_a_missing_link_keeps_the_preferred_server_from_leading() {
    let mut net = net(&[2, 1, 1]);
    net.wait(500);
    net.zab(1).set_disk_full(true);
    assert_eq!(leaders(&mut net, 2000), [3]);
    assert_eq!(
        net.zab(3).status().preferred_leader_note.unwrap(),
        "server 1 has a higher priority, but its disk is full"
    );
    net.zab(1).set_disk_full(false);
    let now_ms = net.now_ms;
    net.zab(1).peer_down(2, now_ms);
    assert_eq!(leaders(&mut net, 2000), [3]);
    assert!(
        net.zab(3)
            .status()
            .preferred_leader_note
            .unwrap()
            .ends_with("it has no link to server 2")
    );
}

#[test]
fn no_transfer_leaves_an_observer_without_its_leader() {
    for priorities in [[2, 1, 1], [1, 0, 0]] {
        let mut net = net_with_observers(&priorities, 1);
        net.zab(1).peer_down(4, 0);
        net.zab(4).peer_down(1, 0);
        assert_eq!(leaders(&mut net, 2000), [3], "{priorities:?}");
        let note = net.zab(3).status().preferred_leader_note.unwrap();
        assert!(note.ends_with("it has no link to server 4"), "{note}");
        let now_ms = net.now_ms;
        net.zab(1).peer_up(4, link_version::CURRENT, now_ms);
        net.zab(4).peer_up(1, link_version::CURRENT, now_ms);
        assert_eq!(leaders(&mut net, 2000).last(), Some(&1), "{priorities:?}");
    }
}

#[test]
fn a_server_that_asks_for_the_leadership_keeps_it_until_it_yields() {
    let mut net = net(&[2, 1, 1]);
    assert_eq!(leaders(&mut net, 2500), [3, 1]);
    assert!(net.zab(2).request_leadership());
    assert_eq!(leaders(&mut net, 4000).last(), Some(&2));
    assert!(
        net.zab(2)
            .status()
            .preferred_leader_note
            .unwrap()
            .ends_with("an operator has chosen the current leader")
    );
    assert!(net.zab(2).yield_leadership());
    assert_eq!(
        leaders(&mut net, 200).last(),
        Some(&1),
        "the successor is chosen by priority"
    );
}
