//! Tests of the election that follows the loss of a leader.

use super::*;

/// Makes `server` notice that the leader is down.
fn miss(net: &mut ZabTestNet, server: u16, leader: u16) {
    let now_ms = net.now_ms;
    net.zab(server).peer_down(leader, now_ms);
    net.settle();
}

/// The survivor that notices first is rejected by the other, which still considers the leader
/// alive.
#[test]
fn a_dead_leader_is_replaced_within_two_heartbeats_in_any_detection_order() {
    for phase in 0..40 {
        let (mut net, old, epoch, mut others) = led(1000 + 10 * phase);
        others.rotate_left(phase as usize % 2);
        net.cut = BTreeSet::from([old]);
        miss(&mut net, others[0], old);
        net.wait(10 * (phase / 4));
        miss(&mut net, others[1], old);
        net.wait(100);
        let leads = |id: &u16| matches!(net.servers[id].zab.role_status(), RoleStatus::Leading { epoch: later, .. } if later == epoch + 1);
        assert!(others.iter().any(leads), "phase {phase}: {others:?}");
    }
}

/// After a restart two followers may have no connection yet when their leader dies.
#[test]
fn survivors_that_connect_late_do_not_split_the_vote() {
    let (mut net, old, epoch, others) = led(500);
    let a = others[0];
    let b = others[1];
    net.cut = BTreeSet::from([old]);
    for (one, other) in [(a, b), (b, a), (a, old), (b, old)] {
        miss(&mut net, one, other);
    }
    net.wait(110);
    let now_ms = net.now_ms;
    for (one, other) in [(a, b), (b, a)] {
        net.zab(one).peer_up(other, link_version::CURRENT, now_ms);
    }
    net.settle();
    assert_eq!(
        net.zab(b).role_status(),
        RoleStatus::Leading {
            epoch: epoch + 1,
            established: true
        }
    );
}

#[test]
fn a_pre_vote_starts_as_soon_as_the_pending_write_is_durable() {
    let (mut net, old, epoch, others) = led(500);
    net.stuck.extend(&others);
    net.propose(old, Zxid::new(epoch, 1));
    net.settle();
    net.cut = BTreeSet::from([old]);
    for id in &others {
        miss(&mut net, *id, old);
    }
    net.wait(60);
    let leads = |net: &ZabTestNet| {
        others.iter().any(|id| {
            matches!(
                net.servers[id].zab.role_status(),
                RoleStatus::Leading { .. }
            )
        })
    };
    assert!(!leads(&net), "a server reports only durable state");
    net.stuck.clear();
    net.settle();
    assert!(leads(&net));
}

#[test]
fn a_peer_that_connects_during_a_round_gets_a_pre_vote() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    let asked = |zab: &mut Zab| match zab.next_effect() {
        Some(ZabEffect::Send { peer, message }) => {
            match ZabMessage::decode(&message.head[4..]).unwrap() {
                ZabMessage::PreVote { round, .. } => Some((peer, round)),
                _ => None,
            }
        }
        _ => None,
    };
    let zab = net.zab(1);
    zab.peer_down(3, 0);
    zab.tick(0);
    let (peer, round) = asked(zab).unwrap();
    assert_eq!((peer, asked(zab)), (2, None));
    zab.peer_up(3, link_version::CURRENT, 20);
    assert_eq!(asked(zab), Some((3, round)));
}

#[test]
fn a_follower_grants_a_pre_vote_once_it_suspects_the_leader() {
    let (mut net, leader, _, _) = led(1000);
    let one = 1 + leader % 3;
    let two = 1 + (leader + 1) % 3;
    let last = net.zab(one).appended();
    let heard_ms = net.now_ms;
    let mut ask = |at_ms| {
        net.zab(two).receive(
            one,
            ZabMessage::PreVote {
                round: at_ms,
                last,
                members: Zxid::ZERO,
                ended: 0,
            },
            at_ms,
        );
        let Some(ZabEffect::Send { message, .. }) = net.zab(two).next_effect() else {
            panic!("a pre-vote gets a response")
        };
        matches!(
            ZabMessage::decode(&message.head[4..]).unwrap(),
            ZabMessage::PreVoteReply { granted: true, .. }
        )
    };
    assert!(!ask(heard_ms + 140), "a few heartbeats may be late");
    assert!(ask(heard_ms + 200));
    let behind = LogPosition::default();
    net.zab(two).receive(
        one,
        ZabMessage::PreVote {
            round: 1,
            last: behind,
            members: Zxid::ZERO,
            ended: 0,
        },
        heard_ms + 210,
    );
    assert_eq!(
        net.zab(two).role_status(),
        RoleStatus::Looking,
        "the requester's log is shorter, so this server campaigns"
    );
    assert!(net.zab(two).deadline_ms() <= heard_ms + 210);
}
