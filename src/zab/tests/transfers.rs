//! Tests of a leader that hands over to another voter.

use super::*;

#[test]
fn a_leader_that_is_voted_out_hands_over_and_follows() {
    let (mut net, old, epoch, others) = led(500);
    net.propose_voters(old, Zxid::new(epoch, 1), &others);
    net.wait(1000);
    let (new, epoch) = net.leader().unwrap();
    assert!(others.contains(&new) && !net.zab(old).is_voter());
    assert_eq!(
        net.zab(old).role_status(),
        RoleStatus::Following {
            leader: new,
            serving: true
        }
    );
    assert_eq!(net.zab(old).epoch(), epoch);
}

#[test]
fn a_leader_that_is_voted_out_hands_over_to_full_disks() {
    let (mut net, old, epoch, others) = led(500);
    net.zab(others[0]).set_disk_full(true);
    net.propose_voters(old, Zxid::new(epoch, 1), &others);
    net.wait(2000);
    assert_eq!(net.leader().map(|(new, _)| new), Some(others[1]));
}

#[test]
fn a_stopping_leader_is_replaced_before_the_election_timeout() {
    let (mut net, old, epoch, _) = led(500);
    let now_ms = net.now_ms;
    net.zab(old).leave(now_ms);
    net.wait(20);
    let (new, later) = net.leader().expect("a successor is elected at once");
    assert!(new != old && later > epoch);
    net.wait(1000);
    assert_eq!(net.leader(), Some((new, later)));
    assert_eq!(
        net.servers[&old].changes.last(),
        Some(&RoleChange::Lost),
        "a stopping server does not follow"
    );
    let learners = net.zab(new).status().learners;
    assert!(
        learners.len() == 1
            && learners[0].synced
            && learners[0].counts
            && learners[0].behind_txns == 0
    );
}

#[test]
fn an_operator_transfers_leadership() {
    let mut net = ZabTestNet::new(5, 1, |_| ZabStartState::fresh(7));
    net.wait(500);
    for server in [2, 4, 1] {
        let (old, epoch) = net.leader().unwrap();
        assert_eq!(
            [6, 9].map(|who| net.zab(old).start_transfer(who)),
            [TransferOutcome::Unable; 2],
            "an observer and an unknown server cannot lead"
        );
        assert_eq!(net.zab(old).start_transfer(server), TransferOutcome::Begun);
        assert!(net.zab(old).is_transferring());
        net.wait(20);
        assert_eq!(net.leader(), Some((server, epoch + 1)));
        assert_eq!(
            net.zab(server).start_transfer(old),
            TransferOutcome::TooSoon
        );
        net.wait(500);
    }
}

#[test]
fn a_transfer_is_abandoned_if_the_successor_does_not_catch_up() {
    let (mut net, old, epoch, _) = led(500);
    let successor = if old == 1 { 2 } else { 1 };
    net.stuck.insert(successor);
    net.propose(old, Zxid::new(epoch, 1));
    assert_eq!(
        net.zab(old).start_transfer(successor),
        TransferOutcome::Begun
    );
    net.wait(200);
    assert!(net.zab(old).is_transferring());
    net.wait(200);
    assert_eq!(
        (net.leader(), net.zab(old).is_transferring()),
        (Some((old, epoch)), false)
    );
}

/// The lowest id, which loses every race against another candidate.
const SUCCESSOR: u16 = 1;

/// Returns five voters whose leader has just stepped down for a paused [`SUCCESSOR`].
fn with_paused_successor(prepare: impl FnOnce(&mut ZabTestNet)) -> ZabTestNet {
    let mut net = ZabTestNet::new(5, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    prepare(&mut net);

    let (old, _) = net.leader().unwrap();
    assert_eq!(
        net.zab(old).start_transfer(SUCCESSOR),
        TransferOutcome::Begun
    );
    net.paused.insert(SUCCESSOR);
    net.settle();
    assert_eq!(net.leader(), None);
    net
}

fn assert_successor_wins_after_pause(mut net: ZabTestNet) {
    net.wait(250);
    net.paused.clear();
    net.wait(20);
    assert_eq!(net.leader().map(|(new, _)| new), Some(SUCCESSOR));
}

#[test]
fn a_successor_that_starts_late_wins() {
    assert_successor_wins_after_pause(with_paused_successor(|_| {}));
}

#[test]
fn a_successor_with_one_slow_fsync_wins() {
    let mut net = with_paused_successor(|_| {});
    let now_ms = net.now_ms;
    net.zab(SUCCESSOR).tick(now_ms);
    net.run_iteration(SUCCESSOR);
    net.settle();
    assert!(net.zab(SUCCESSOR).cx.disk.is_writing_promise());

    assert_successor_wins_after_pause(net);
}

#[test]
fn the_pre_vote_of_a_lagging_voter_does_not_end_a_transfer() {
    let mut net = with_paused_successor(|net| {
        let (old, epoch) = net.leader().unwrap();
        net.cut.insert(2);
        net.propose(old, Zxid::new(epoch, 1));
        net.wait(1500);
    });
    net.cut.clear();
    let now_ms = net.now_ms;
    net.zab(2).peer_up(3, link_version::CURRENT, now_ms);

    assert_successor_wins_after_pause(net);
}

#[test]
fn a_hung_successor_is_replaced_after_the_election_timeout_by_a_voter_with_space() {
    let mut net = with_paused_successor(|net| {
        for server in [3, 4, 5] {
            net.zab(server).set_disk_full(true);
        }
    });
    net.wait(320);
    assert_eq!(net.leader().map(|(new, _)| new), Some(2));
}

#[test]
fn a_crashed_successor_is_replaced_before_the_election_timeout() {
    let mut net = with_paused_successor(|_| {});
    let now_ms = net.now_ms;
    for server in net.running() {
        net.zab(server).peer_down(SUCCESSOR, now_ms);
    }
    net.wait(100);
    assert!(net.leader().is_some());
}
