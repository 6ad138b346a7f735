//! Peers that are slow but alive.

use super::*;
use crate::transitions::Cause;

fn follows(net: &mut ZabTestNet, server: u16, leader: u16) -> bool {
    net.zab(server).role_status()
        == RoleStatus::Following {
            leader,
            serving: true,
        }
}

#[test]
fn partial_messages_count_as_heartbeats() {
    let (mut net, leader, epoch, others) = led(500);
    net.cut = BTreeSet::from([leader]);
    for _ in 0..30 {
        let now_ms = net.now_ms;
        for follower in &others {
            net.zab(*follower).on_partial_message(leader, now_ms);
            net.zab(leader).on_partial_message(*follower, now_ms);
        }
        net.wait(100);
    }
    assert!(
        net.leader() == Some((leader, epoch))
            && others
                .iter()
                .all(|follower| follows(&mut net, *follower, leader))
    );
}

#[test]
fn a_follower_keeps_an_overdue_leader_that_the_others_still_hear() {
    let (mut net, leader, _, others) = led(500);
    let changes = net.servers[&others[0]].changes.len();
    net.cut = BTreeSet::from([others[0]]);
    net.wait(700);
    net.cut.clear();
    net.wait(100);
    assert!(
        follows(&mut net, others[0], leader) && net.servers[&others[0]].changes.len() == changes
    );
}

#[test]
fn a_follower_that_left_a_live_leader_backs_off_for_a_while() {
    let (mut net, leader, _, others) = led(500);
    let leaves_within = |net: &mut ZabTestNet, ms| {
        net.cut = BTreeSet::from([others[0]]);
        net.wait(ms);
        let cause = net.zab(others[0]).cx.transitions.last_cause();
        net.cut.clear();
        net.wait(400);
        matches!(cause, Cause::LeaderSilent { leader: silent, .. } if silent == leader)
    };
    assert!(leaves_within(&mut net, 1000));
    assert!(!leaves_within(&mut net, 1000));
    net.wait(20_000);
    assert!(leaves_within(&mut net, 1000));
}

#[test]
fn a_local_stall_does_not_time_out_peers() {
    let (mut net, leader, epoch, others) = led(500);
    for now_ms in (0..=500).step_by(50).chain([5000]) {
        for server in 1..=3 {
            net.zab(server).begin_iteration(now_ms);
        }
    }
    net.now_ms = 5000;
    net.wait(10);
    assert!(net.leader() == Some((leader, epoch)) && follows(&mut net, others[0], leader));
}

#[test]
fn a_leader_steps_down_for_its_disk_only_if_the_others_are_faster() {
    for others_too in [false, true] {
        let (mut net, leader, epoch, _) = led(500);
        net.stuck = (1..=3)
            .filter(|server| others_too || *server == leader)
            .collect();
        net.propose(leader, Zxid::new(epoch, 1));
        net.wait(1500);
        assert_eq!(net.leader() == Some((leader, epoch)), others_too);
    }
}

#[test]
fn a_large_request_temporarily_extends_the_leader_timeout() {
    let (mut net, leader, epoch, others) = led(500);
    let keeps_leader_for = |net: &mut ZabTestNet, ms| {
        net.cut = BTreeSet::from([leader]);
        net.wait(ms);
        net.cut.clear();
        net.wait(100);
        net.leader() == Some((leader, epoch))
    };
    for server in others.iter().chain([&leader]) {
        let sender = server % 3 + 1;
        net.zab(*server)
            .receive(sender, ZabMessage::LargeRequest, 500);
    }
    assert!(keeps_leader_for(&mut net, 4000));
    net.wait(35_000);
    assert!(!keeps_leader_for(&mut net, 500));
}
