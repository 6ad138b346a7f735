//! Tests of a server that returns with committed writes that the ensemble lacks.

use super::*;

const RETURNING: u16 = 3;

/// Returns the batch ends of one history. All histories agree in epoch 1, and in no later one.
fn history(name: u128, ends: &[(u32, u32)]) -> Vec<LogPosition> {
    let position = |&(epoch, counter): &(u32, u32)| LogPosition {
        zxid: Zxid::new(epoch, counter),
        chain: if epoch == 1 { 0 } else { name },
    };
    ends.iter().map(position).collect()
}

/// Returns the state of a server with a snapshot at the base of its log, which is all committed.
fn committed(log: &[LogPosition]) -> ZabStartState {
    ZabStartState {
        committed: log[log.len() - 1].zxid,
        snapshot: Some(SnapshotPointer {
            position: log[0],
            bytes: 100,
            digest: 0,
        }),
        ..start(log, 3)
    }
}

/// Lets two servers elect a leader. Returns the zxid after which the third then reports data loss.
fn lost_after(ensemble: &[(u32, u32)], returning: ZabStartState) -> Option<Zxid> {
    let returning = std::cell::Cell::new(Some(returning));
    let mut net = ZabTestNet::new(3, 0, |id| match id {
        RETURNING => returning.take().unwrap(),
        _ => committed(&history(1, ensemble)),
    });
    net.given_up = Some(Vec::new());
    net.cut.insert(RETURNING);
    net.wait(2000);
    let leader = net.leader().unwrap();
    net.cut.clear();
    net.wait(2000);
    assert_eq!(net.leader(), Some(leader));
    assert_eq!(net.servers[&RETURNING].truncated, []);
    let conflict = net.zab(RETURNING).status().conflict?;
    assert_eq!(net.given_up, Some(vec![(RETURNING, leader.0)]));
    Some(conflict.shared)
}

/// Appends a batch that is not known to be committed.
fn append(start: &mut ZabStartState, zxid: Zxid) {
    let batch = batch(zxid, start.positions.last().chain, start.committed);
    start.positions.push(batch.position());
    start.pending.push(Arc::new(batch));
}

#[test]
fn all_writes_of_a_reused_epoch_are_reported_as_lost() {
    for ensemble_end in [3, 4, 7] {
        let mut returning = committed(&history(2, &[(1, 9), (2, 0), (2, 4), (2, 7)]));
        append(&mut returning, Zxid::new(2, 8));
        assert_eq!(
            lost_after(&[(1, 9), (2, 0), (2, ensemble_end)], returning),
            Some(Zxid::begin(2)),
            "the ensemble's epoch ends at {ensemble_end}"
        );
    }
}

#[test]
fn a_conflict_is_reported_after_the_leader_has_trimmed_its_log() {
    let returning = committed(&history(2, &[(1, 9), (2, 0), (2, 7)]));
    let lost_after = lost_after(&[(2, 4), (2, 9)], returning);
    assert_eq!(lost_after, Some(Zxid::begin(2)));
}

#[test]
fn a_conflict_is_reported_after_the_follower_has_trimmed_its_log() {
    for epoch in [2, 3] {
        let returning = committed(&history(2, &[(epoch, 4), (epoch, 7)]));
        let lost_after = lost_after(&[(1, 9), (2, 0), (2, 9)], returning);
        assert_eq!(lost_after, Some(Zxid::begin(epoch)));
    }
}

#[test]
fn a_reused_epoch_without_commits_is_no_conflict() {
    let mut returning = committed(&history(2, &[(1, 4), (1, 9)]));
    append(&mut returning, Zxid::begin(2));
    append(&mut returning, Zxid::new(2, 1));
    assert_eq!(lost_after(&[(1, 4), (1, 9), (2, 0)], returning), None);
}
