//! Tests of servers whose disk is full, stalled or replaced.

use super::*;

/// Long enough for a leader to attempt a leadership transfer.
const KEPT_MS: u64 = 2000;

#[test]
fn a_leader_with_a_full_disk_transfers_leadership() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(KEPT_MS);
    let (old, epoch) = net.leader().unwrap();
    net.zab(old).set_disk_full(true);
    assert!(!net.zab(old).lacks_disk_space(), "the others are a quorum");
    net.wait(500);
    let (new, later) = net.leader().unwrap();
    assert!(new != old && later == epoch + 1);
    assert_eq!(
        net.servers[&old].changes.last(),
        Some(&RoleChange::Follow {
            epoch: later,
            leader: new
        })
    );
    net.wait(3 * KEPT_MS);
    assert_eq!(net.leader(), Some((new, later)), "leader stays");
    assert!(!net.zab(new).lacks_disk_space());
}

#[test]
fn leadership_is_not_passed_around_among_full_disks() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(KEPT_MS);
    let (old, epoch) = net.leader().unwrap();
    let one = 1 + old % 3;
    let two = 1 + (old + 1) % 3;
    net.zab(one).set_disk_full(true);
    net.wait(100);
    assert!(
        !net.zab(old).lacks_disk_space(),
        "two of three disks have space"
    );
    net.zab(old).set_disk_full(true);
    net.wait(2 * KEPT_MS);
    assert_eq!(
        net.leader(),
        Some((old, epoch)),
        "one server with space is not a quorum"
    );
    assert!(net.zab(old).lacks_disk_space());
    net.zab(one).set_disk_full(false);
    net.wait(500);
    let (new, _) = net.leader().unwrap();
    assert!(new == one || new == two);
    for server in &[one, two] {
        net.zab(*server).set_disk_full(true);
    }
    net.wait(2 * KEPT_MS);
    assert_eq!(net.leader().unwrap().0, new, "all disks are full");
    net.zab(old).set_disk_full(false);
    net.zab(new).set_disk_full(false);
    net.wait(100);
    assert!(
        !net.zab(new).lacks_disk_space(),
        "the disks have space again"
    );
}

#[test]
fn growth_is_rejected_without_a_quorum_of_disks_with_space() {
    let (mut net, leader, _, _) = led(500);
    let one = 1 + leader % 3;
    let two = 1 + (leader + 1) % 3;
    net.zab(one).set_disk_full(true);
    net.wait(100);
    net.zab(leader).peer_down(two, 600);
    assert!(
        net.zab(leader).lacks_disk_space(),
        "one of the two running servers has a full disk"
    );
    net.zab(one).set_disk_full(false);
    net.wait(100);
    assert!(
        !net.zab(leader).lacks_disk_space(),
        "no disk is full, however few servers are up"
    );
}

#[test]
fn a_stalled_log_is_detected() {
    let (mut net, leader, epoch, _) = led(500);
    let follower = 1 + leader % 3;
    net.wait(500);
    assert_eq!(
        net.zab(follower).follower_disk_wait_ms(),
        0,
        "no batch is queued for the log"
    );
    net.stalled = BTreeSet::from([follower]);
    net.propose(leader, Zxid::new(epoch, 1));
    net.wait(700);
    assert!((680..=700).contains(&net.zab(follower).follower_disk_wait_ms()));
    net.stalled.clear();
    net.settle();
    assert_eq!(net.zab(follower).follower_disk_wait_ms(), 0);
}

#[test]
fn a_server_with_a_replaced_disk_follows_but_is_excluded_from_quorums() {
    let history = [
        LogPosition::default(),
        batch(Zxid::begin(1), 0, Zxid::ZERO).position(),
    ];
    let mut net = ZabTestNet::new(3, 0, |id| {
        if id == 1 {
            let fresh = ZabStartState::fresh(99);
            return ZabStartState {
                promise: EpochPromise {
                    member: false,
                    ..fresh.promise
                },
                ..fresh
            };
        }
        start(&history, 1)
    });
    for id in &[2, 3] {
        net.servers.get_mut(id).unwrap().log = vec![Arc::new(batch(Zxid::begin(1), 0, Zxid::ZERO))]
    }
    net.cut = BTreeSet::from([2]);
    net.wait(2000);
    assert_eq!(
        net.leader(),
        None,
        "two of three servers are not a quorum if one has a new disk"
    );
    net.cut.clear();
    net.wait(2000);
    let (leader, epoch) = net.leader().unwrap();
    assert_ne!(leader, 1);
    let before = net.zab(leader).committed();
    net.cut = BTreeSet::from([5 - leader]);
    net.propose(leader, Zxid::new(epoch, 1));
    net.settle();
    assert_eq!(
        net.zab(leader).committed(),
        before,
        "its acknowledgement does not commit"
    );
}

#[test]
fn a_server_with_a_replaced_disk_joins_quorums_after_admission() {
    let history = [
        LogPosition::default(),
        batch(Zxid::begin(1), 0, Zxid::ZERO).position(),
    ];
    let mut net = ZabTestNet::new(3, 0, |id| {
        if id == 1 {
            let fresh = ZabStartState::fresh(99);
            return ZabStartState {
                promise: EpochPromise {
                    member: false,
                    ..fresh.promise
                },
                disk_id: 5,
                ..fresh
            };
        }
        start(&history, 1)
    });
    for id in &[2, 3] {
        net.servers.get_mut(id).unwrap().log = vec![Arc::new(batch(Zxid::begin(1), 0, Zxid::ZERO))]
    }
    net.wait(1000);
    let (leader, epoch) = net.leader().unwrap();
    assert_eq!(net.zab(leader).next_admission(), Some((1, 5)));
    assert_eq!(
        net.zab(leader).next_admission(),
        None,
        "it happens only once"
    );
    let counts = |net: &mut ZabTestNet| {
        net.zab(leader)
            .status()
            .learners
            .iter()
            .find(|l| l.server == 1)
            .unwrap()
            .counts
    };
    net.wait(100);
    assert!(!counts(&mut net), "the admission is not committed yet");
    assert!(net.zab(1).awaits_admission());
    net.zab(1).on_admitted();
    net.settle();
    assert!(counts(&mut net) && !net.zab(1).awaits_admission());
    net.cut = BTreeSet::from([5 - leader]);
    let next = Zxid::new(epoch, 1);
    net.propose(leader, next);
    net.settle();
    assert_eq!(
        net.zab(leader).committed(),
        next,
        "its acknowledgement commits"
    );
}

#[test]
fn a_server_that_quarantined_corrupt_data_does_not_bootstrap() {
    let after_damage = |member| {
        let fresh = ZabStartState::fresh(7);
        ZabStartState {
            promise: EpochPromise {
                member,
                ..fresh.promise
            },
            after_damage: !member,
            ..fresh
        }
    };
    let mut net = ZabTestNet::new(3, 0, |id| after_damage(id != 1));
    net.wait(2000);
    assert_eq!(
        net.leader(),
        None,
        "all logs are empty, but one server knows that a history exists"
    );
}
