//! Tests of synchronisation and broadcast: what a follower receives, and when a batch commits.

use super::*;

#[test]
fn a_batch_durable_on_a_quorum_is_committed() {
    let (mut net, leader, epoch, _) = led(500);
    let first = Zxid::begin(epoch);
    net.stuck = (1..=3).filter(|id| *id != leader).collect();
    net.propose(leader, first.next());
    net.settle();
    assert_eq!(
        net.servers[&leader].published.last(),
        Some(&first),
        "one disk is not a quorum"
    );
    net.stuck.pop_first();
    net.settle();
    for server in net.servers.values() {
        assert_eq!(server.published.last(), Some(&first.next()));
    }
}

/// Nothing is known about the release of a member that is not connected, even if it is an observer.
#[test]
fn a_newer_data_format_is_used_once_all_members_are_connected() {
    let mut net = ZabTestNet::new(3, 1, |_| ZabStartState::fresh(7));
    let formats = |net: &ZabTestNet| {
        let servers = net.servers.values();
        servers
            .map(|server| server.zab.data_format())
            .collect::<Vec<_>>()
    };
    net.wait(1000);
    let (leader, epoch) = net.leader().expect("a leader is elected");

    let now_ms = net.now_ms;
    net.zab(leader).peer_down(4, now_ms);
    net.zab(4).peer_down(leader, now_ms);
    net.zab(leader).cx.config.version = data_format::LARGE_TRANSACTIONS;
    net.wait(1000);
    assert_eq!(formats(&net), [data_format::DEFAULT; 4]);

    let now_ms = net.now_ms;
    net.zab(4).peer_up(leader, link_version::CURRENT, now_ms);
    net.zab(leader).peer_up(4, link_version::OLDEST, now_ms);
    net.wait(1000);
    assert_eq!(formats(&net), [data_format::LARGE_TRANSACTIONS; 4]);
    assert!(
        net.leader()
            .is_some_and(|(now, later)| now == leader && later > epoch),
        "the epoch is renewed without an election"
    );
}

#[test]
fn a_follower_that_stops_acknowledging_is_disconnected() {
    for full in [false, true] {
        let (mut net, leader, epoch, _) = led(1000);
        let follower = 1 + leader % 3;
        net.zab(follower).set_disk_full(full);
        net.stalled = BTreeSet::from([follower]);
        net.propose(leader, Zxid::new(epoch, 1));
        let ack_stall_ms = net.zab(leader).cx.config.ack_stall_ms;
        net.wait(ack_stall_ms - 100);
        net.given_up = Some(Vec::new());
        net.wait(200);
        let expected = if full {
            vec![]
        } else {
            vec![(leader, follower)]
        };
        assert_eq!(
            net.given_up,
            Some(expected),
            "reconnecting would not help a full disk"
        );
        net.stalled.clear();
        net.wait(500);
        assert_eq!(
            net.servers[&follower].published.last(),
            net.servers[&leader].published.last()
        );
        assert_eq!(net.leader(), Some((leader, epoch)));
    }
}

#[test]
fn a_follower_reconnects_when_its_sync_stalls() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    let call = ZabMessage::NewEpoch {
        epoch: 5,
        kind: EpochKind::Established,
        cluster: 7,
        last: LogPosition::default(),
        members: Zxid::ZERO,
        version: 1,
    };
    net.zab(1).receive(2, call, 0);
    let Some(ZabEffect::Promise(promise)) = net.zab(1).next_effect() else {
        panic!("a promise comes first")
    };
    net.zab(1).complete(ZabCompletion::Promised(promise), 0);
    assert!(
        matches!(
            net.zab(1).next_effect(),
            Some(ZabEffect::Send { peer: 2, .. })
        ),
        "the follower reports its log"
    );
    let zab = net.zab(1);
    let mut heard = |at_ms| {
        zab.receive(
            2,
            ZabMessage::Append {
                epoch: 5,
                committed: Zxid::ZERO,
                round: at_ms,
                batch: None,
            },
            at_ms,
        );
        zab.tick(at_ms);
        zab.next_effect()
    };
    let stall_ms = ZabConfig::new(1, Ensemble::alone(1)).join_stall_ms;
    assert!(
        (0..stall_ms)
            .step_by(50)
            .all(|at_ms| heard(at_ms).is_none()),
        "the leader is alive"
    );
    assert!(matches!(
        heard(stall_ms),
        Some(ZabEffect::Disconnect { peer: 2, .. })
    ));
    assert!(heard(stall_ms + 50).is_none(), "it happens only once");
}

#[test]
fn observers_receive_only_committed_batches() {
    let mut net = ZabTestNet::new(3, 1, |_| ZabStartState::fresh(7));
    net.wait(1000);
    let (leader, epoch) = net.leader().unwrap();
    net.stuck = (1..=3).filter(|id| *id != leader).collect();
    let zxid = Zxid::new(epoch, 1);
    net.propose(leader, zxid);
    net.settle();
    assert!(net.zab(4).appended().zxid < zxid);
    net.stuck.clear();
    net.settle();
    assert_eq!(net.servers[&4].published.last(), Some(&zxid));
}

#[test]
fn a_batch_that_does_not_continue_the_log_is_refused() {
    let (mut net, leader, epoch, _) = led(500);
    let follower = 1 + leader % 3;
    let first = Zxid::begin(epoch);
    let stray = batch(first.next(), 12345, Zxid::ZERO);
    let append = ZabMessage::Append {
        epoch,
        committed: Zxid::ZERO,
        round: 1,
        batch: Some(RawBatch::copy_of(stray.bytes())),
    };
    net.zab(follower).receive(leader, append, 500);
    assert!(matches!(
        net.zab(follower).next_effect(),
        Some(ZabEffect::Disconnect { .. })
    ));
    assert_eq!(net.zab(follower).appended().zxid, first);
}
