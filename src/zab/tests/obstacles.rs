//! Tests of ensembles that restart with lost disks: which of them elect a leader, and what the
//! others tell an operator.

use super::*;

const END: LogPosition = LogPosition {
    zxid: Zxid(1 << 32 | 1),
    chain: 1,
};

/// Restarts `voters` servers with rollback protection. Those in `new` are not admitted, and have
/// one more batch than the others.
fn restart(voters: u16, new: &[u16], down: &[u16]) -> ZabTestNet {
    let extra = Arc::new(batch(END.zxid.next(), END.chain, END.zxid));
    let starts = |id| {
        let mut start = ZabStartState {
            committed: END.zxid,
            disk_id: id as u128 + 10,
            ..start(&[END], 1)
        };
        if new.contains(&id) {
            start.positions.push(extra.position());
            start.promise.member = false;
            start.pending = vec![extra.clone()];
        }
        start
    };
    let mut net = ZabTestNet::with(voters, 0, starts, |config| ZabConfig {
        rollback_protection: true,
        ensemble_since: END.zxid,
        ..config
    });
    net.cut = down.iter().copied().collect();
    net.wait(2000);
    net
}

#[test]
fn a_new_disk_with_the_longest_log_leads_but_does_not_count() {
    let mut net = restart(3, &[1], &[]);
    let (leader, epoch) = net.leader().unwrap();
    assert_eq!(leader, 1);
    assert_eq!(
        [(); 2].map(|()| net.zab(1).next_admission()),
        [Some((1, 11)), None]
    );
    let admission = Zxid::new(epoch, 1);
    net.stuck = BTreeSet::from([3]);
    net.propose_op(
        1,
        admission,
        Op::Admit {
            server: 1,
            disk_id: 11u128.to_le_bytes(),
        },
    );
    net.settle();
    assert!(
        net.zab(1).committed() < admission && net.zab(1).awaits_vote(),
        "servers 1 and 2 are no quorum yet"
    );
    net.stuck.clear();
    net.settle();
    net.stuck = BTreeSet::from([3]);
    net.propose(1, admission.next());
    net.settle();
    assert_eq!(
        net.zab(1).committed(),
        admission.next(),
        "the admitted leader counts"
    );
}

#[test]
fn recovery_is_advised_only_without_a_quorum_of_intact_disks() {
    assert_eq!(
        restart(5, &[1], &[5]).leader().map(|(leader, _)| leader),
        Some(1)
    );
    let mut net = restart(3, &[1], &[3]);
    for server in [1, 2] {
        let reason = net.zab(server).status().no_leader_reason.unwrap();
        let parts = [
            "cannot vote yet: 1.",
            "replication.rollback_protection",
            "Start these servers: 3.",
            "on server 1, which has the longest log",
        ];
        assert!(parts.iter().all(|part| reason.contains(part)), "{reason}");
    }
    let reason = restart(3, &[], &[3])
        .zab(1)
        .status()
        .no_leader_reason
        .unwrap();
    assert!(
        reason.contains("rollback_protection is on")
            && reason.contains("no response from: 3")
            && !reason.contains("recover"),
        "{reason}"
    );
}

#[test]
fn rollback_protection_names_the_server_that_it_waits_for() {
    let mut net = restart(3, &[], &[1, 2, 3]);
    let longer = LogPosition {
        zxid: END.zxid.next(),
        chain: 2,
    };
    for server in [2, 3] {
        let now_ms = net.now_ms;
        net.zab(server).receive(
            1,
            ZabMessage::PreVote {
                round: 1,
                last: longer,
                members: END.zxid,
                ended: 0,
            },
            now_ms,
        );
    }
    net.cut = BTreeSet::from([1]);
    net.wait(2000);
    for server in [2, 3] {
        let reason = net.zab(server).status().no_leader_reason.unwrap();
        assert!(
            reason.contains("server 1, which has reported the longest log, is not responding")
                && !reason.contains("recover"),
            "{reason}"
        );
    }
}

#[test]
fn a_list_without_the_first_voters_elects_no_leader() {
    let first = LogPosition {
        zxid: Zxid::begin(1),
        chain: 1,
    };
    let seen = [2, 3]
        .map(|server| AckWatermark {
            server,
            disk_id: 1,
            zxid: Zxid::ZERO,
        })
        .to_vec();
    let mut net = ZabTestNet::new(1, 0, |_| ZabStartState {
        seen: seen.clone(),
        ..start(&[LogPosition::default(), first], 1)
    });
    net.wait(2000);
    assert!(
        net.zab(1)
            .status()
            .no_leader_reason
            .is_some_and(|reason| reason.contains("its list omits: 2, 3"))
    );
}
