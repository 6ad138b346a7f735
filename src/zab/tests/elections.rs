//! Tests of votes, bootstrap and epochs.

use super::*;

#[test]
fn the_longer_log_leads_and_the_other_is_truncated() {
    let zero = LogPosition::default();
    let first = batch(Zxid::begin(1), 0, Zxid::ZERO);
    let second = batch(Zxid::new(1, 1), first.position().chain, Zxid::ZERO);
    let garbage = batch(Zxid::begin(2), first.position().chain, Zxid::ZERO).position();
    let mut net = ZabTestNet::new(3, 0, |id| match id {
        1 => start(&[zero, first.position(), second.position()], 2),
        2 => start(&[zero, first.position()], 2),
        _ => start(&[zero, first.position(), garbage], 2),
    });
    net.servers.get_mut(&1).unwrap().log = vec![Arc::new(copy(&first)), Arc::new(copy(&second))];
    net.cut = BTreeSet::from([3]);
    net.wait(2000);
    assert_eq!(
        net.leader().unwrap().0,
        1,
        "the server with the longer log leads"
    );
    assert!(
        net.servers[&1].log_reads > 0,
        "batches that are not in memory are read from the log"
    );
    net.cut.clear();
    net.wait(2000);
    let (leader, _) = net.leader().unwrap();
    assert_ne!(
        leader, 3,
        "an epoch that no other server has must not win the election"
    );
    assert_eq!(net.servers[&3].truncated, [first.position()]);
    assert_eq!(net.zab(3).committed(), net.zab(leader).committed());
}

#[test]
fn a_leader_without_a_quorum_steps_down_and_its_successor_starts_a_new_epoch() {
    let (mut net, old, _, _) = led(500);
    net.cut = BTreeSet::from([old]);
    net.wait(2000);
    let (new, epoch) = net.leader().unwrap();
    assert!(new != old && epoch > 1);
    assert_eq!(net.servers[&old].changes.last(), Some(&RoleChange::Lost));
    net.cut.clear();
    net.wait(1000);
    assert_eq!(
        net.leader(),
        Some((new, epoch)),
        "a returning server does not disrupt the leader"
    );
    assert_eq!(
        net.servers[&old].changes.last(),
        Some(&RoleChange::Follow { epoch, leader: new })
    );
}

/// A follower does not retry forwarded requests during a renewal, because it has not lost its
/// leader.
#[test]
fn a_leader_answers_while_it_renews_its_epoch() {
    let (mut net, leader, epoch, _) = led(500);
    let now_ms = net.now_ms;
    let zab = net.zab(leader);
    zab.request_renewal();
    zab.renew(now_ms);
    assert_eq!(zab.role_status(), RoleStatus::Looking);
    assert_eq!(zab.responding_epoch(leader % 3 + 1), Some(epoch + 1));
    net.wait(500);
    assert_eq!(net.leader(), Some((leader, epoch + 1)));
}

/// This also holds for a non-voter: a candidate that was removed from the voters has promised a
/// later epoch and could otherwise never follow.
#[test]
fn a_leader_renews_its_epoch_above_a_higher_promised_epoch() {
    let mut net = ZabTestNet::new(3, 1, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (leader, epoch) = net.leader().unwrap();
    let now_ms = net.now_ms;
    let mut refuse = |promised| {
        let table = vec![LogPosition::default()];
        let refusal = ZabMessage::AckEpoch {
            epoch,
            attempt: 0,
            granted: false,
            member: true,
            disk_id: 1,
            promised,
            table,
        };
        net.zab(leader).receive(4, refusal, now_ms);
        net.zab(leader).wants_renewal()
    };
    assert!(
        !refuse(epoch + 1000),
        "a non-voter's promise far ahead of the epoch is ignored"
    );
    assert!(refuse(epoch + 1));
    net.zab(leader).renew(now_ms);
    net.wait(500);
    assert_eq!(net.leader(), Some((leader, epoch + 2)));
}

/// A majority bootstraps only if an operator has told each of its servers that the ensemble is new.
#[test]
fn a_majority_bootstraps_an_ensemble_declared_new() {
    let new = |bootstraps| {
        let fresh = ZabStartState::fresh(7);
        ZabStartState {
            promise: EpochPromise {
                member: false,
                ..fresh.promise
            },
            bootstraps,
            ..fresh
        }
    };
    for sent_to in 0..=3 {
        let mut net = ZabTestNet::new(3, 0, |id| new(id <= sent_to));
        net.cut = BTreeSet::from([3]);
        net.wait(2000);
        assert_eq!(
            net.leader().is_some(),
            sent_to >= 2,
            "{sent_to} of three servers were told to bootstrap"
        );
        net.cut.clear();
        net.wait(2000);
        assert!(
            net.leader().is_some()
                && net
                    .servers
                    .values()
                    .all(|server| server.published.last() >= Some(&Zxid::begin(1)))
        );
    }
}

#[test]
fn a_silent_leader_is_replaced_soon_after_the_election_timeout() {
    for phase in 0..20 {
        let mut net = ZabTestNet::new(if phase % 2 == 0 { 3 } else { 5 }, 0, |_| {
            ZabStartState::fresh(7)
        });
        net.wait(1000 + 10 * phase);
        let (old, epoch) = net.leader().unwrap();
        net.cut = BTreeSet::from([old]);
        let ZabConfig {
            election_timeout_ms,
            heartbeat_ms,
            ..
        } = ZabConfig::new(1, Ensemble::alone(1));
        net.wait(election_timeout_ms + 2 * heartbeat_ms);
        let successor = net.servers.iter().find(|(id, s)| {
            **id != old && matches!(s.zab.role_status(), RoleStatus::Leading { .. })
        });
        let (_, successor) = successor.expect("the election takes only one timeout");
        assert_eq!(successor.zab.epoch(), epoch + 1, "at the first attempt");
    }
}

#[test]
fn a_vote_is_persisted_before_it_is_sent_and_granted_once_per_epoch() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    let call = |epoch| ZabMessage::NewEpoch {
        epoch,
        kind: EpochKind::Vote,
        cluster: 7,
        last: LogPosition::default(),
        members: Zxid::ZERO,
        version: 1,
    };
    let now_ms = 0;
    net.zab(1).receive(2, call(5), now_ms);
    let Some(ZabEffect::Promise(promise)) = net.zab(1).next_effect() else {
        panic!("a promise comes first")
    };
    assert_eq!((promise.epoch, promise.to), (5, 2));
    assert!(
        net.zab(1).next_effect().is_none(),
        "no vote is sent before the promise is durable"
    );
    net.zab(1)
        .complete(ZabCompletion::Promised(promise), now_ms);
    let granted = |effect| match effect {
        Some(ZabEffect::Send { message, peer }) => {
            match ZabMessage::decode(&message.head[4..]).unwrap() {
                ZabMessage::AckEpoch { granted, .. } => Some((peer, granted)),
                _ => None,
            }
        }
        _ => None,
    };
    assert_eq!(granted(net.zab(1).next_effect()), Some((2, true)));
    net.zab(1).receive(3, call(5), now_ms);
    assert_eq!(granted(net.zab(1).next_effect()), Some((3, false)));
}

/// Returns whether `server` tells `peer` that its disk is rolled back, on a vote of `epoch` from an
/// empty log.
fn reports_rollback(net: &mut ZabTestNet, server: u16, peer: u16, epoch: u32) -> bool {
    let vote = ZabMessage::AckEpoch {
        epoch,
        attempt: 0,
        granted: true,
        member: true,
        disk_id: net.zab(peer).cx.disk.id(),
        promised: epoch,
        table: vec![LogPosition::default()],
    };
    let now_ms = net.now_ms;
    net.zab(server).receive(peer, vote, now_ms);

    std::iter::from_fn(|| net.zab(server).next_effect()).any(|effect| match effect {
        ZabEffect::Send { message, .. } => matches!(
            ZabMessage::decode(&message.to_frame()[4..]),
            Ok(ZabMessage::Watermarks { .. })
        ),
        _ => false,
    })
}

#[test]
fn a_delayed_vote_says_nothing_about_the_disk() {
    let (mut net, leader, old_epoch, followers) = led(500);
    let now_ms = net.now_ms;
    net.zab(leader).request_renewal();
    net.zab(leader).renew(now_ms);
    net.wait(2000);
    let (leader, epoch) = net.leader().unwrap();
    let [voter, other] = followers[..] else {
        unreachable!("there are two followers")
    };
    assert!(net.zab(other).cx.watermarks.is_behind(voter, Zxid::ZERO));

    assert!(!reports_rollback(&mut net, leader, voter, old_epoch));
    assert!(!reports_rollback(&mut net, other, voter, old_epoch));
    // A vote for a rival of the leader has the current epoch.
    assert!(!reports_rollback(&mut net, other, voter, epoch));
    assert!(reports_rollback(&mut net, leader, voter, epoch));
}

#[test]
fn only_a_leader_that_is_replaced_without_stepping_down_has_failed() {
    let failed = |net: &mut ZabTestNet| -> BTreeSet<(u16, u32)> {
        (1..=3)
            .filter_map(|id| net.zab(id).status().failed_leader)
            .collect()
    };
    let (mut net, first, _, followers) = led(500);

    net.cut = BTreeSet::from([followers[0]]);
    net.wait(2000);
    net.cut.clear();
    net.wait(2000);
    assert!(net.zab(first).transfer_before_shutdown());
    net.wait(2000);
    let (second, epoch) = net.leader().unwrap();
    assert_ne!(first, second);
    assert_eq!(failed(&mut net), BTreeSet::new());

    net.cut = BTreeSet::from([second]);
    net.wait(5000);
    assert_eq!(failed(&mut net), BTreeSet::from([(second, epoch)]));
}
