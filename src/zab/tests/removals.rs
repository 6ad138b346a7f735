//! Elections after a voter's removal: its log may be disregarded only for a candidate that has
//! logged the removal.

use super::*;

/// The membership with the voters 1, 2 and 3.
const BEFORE: Zxid = Zxid::new(1, 2);
/// The membership without server 3. Epoch 2 lacks it, and epoch 3 has committed it.
const REMOVAL: Zxid = Zxid::new(1, 5);
const DIVERGED_END: Zxid = Zxid::new(2, 0);
const REMOVED_VOTERS_END: Zxid = Zxid::new(3, 1);

fn position(zxid: Zxid) -> LogPosition {
    LogPosition { zxid, chain: 1 }
}

/// Whether `voter` votes for `candidate`, given the end of its log and its membership version.
fn grants_vote(voter: &mut Zab, candidate: u16, last: Zxid, members: Zxid) -> bool {
    let request = ZabMessage::NewEpoch {
        epoch: 4,
        kind: EpochKind::Vote,
        cluster: 7,
        last: position(last),
        members,
        version: 1,
    };
    voter.receive(candidate, request, 0);
    std::iter::from_fn(|| voter.next_effect()).any(|effect| matches!(effect, ZabEffect::Promise(_)))
}

/// Starts servers that have committed the removal.
fn after_removal(log: &[LogPosition]) -> ZabTestNet {
    let configure = |config| ZabConfig {
        ensemble_since: REMOVAL,
        ..config
    };
    ZabTestNet::with(2, 1, |_| start(log, 3), configure)
}

/// Starts servers that lack the removal, with rollback protection. Server 1 has the removed voter's
/// report.
fn protected_before_removal() -> ZabTestNet {
    let configure = |config| ZabConfig {
        ensemble_since: BEFORE,
        rollback_protection: true,
        ..config
    };
    let mut net = ZabTestNet::with(3, 0, |_| start(&[position(BEFORE)], 1), configure);
    let report = ZabMessage::PreVote {
        round: 1,
        last: position(REMOVED_VOTERS_END),
        members: Zxid::ZERO,
        ended: 0,
    };
    net.zab(1).receive(3, report, 0);
    net
}

#[test]
fn a_voter_that_has_not_seen_its_removal_commit_gets_votes() {
    let votes_for = |members| {
        let mut net = after_removal(&[position(REMOVAL)]);
        grants_vote(net.zab(1), 3, REMOVAL, members)
    };
    assert_eq!(
        [Zxid::ZERO, BEFORE, REMOVAL].map(votes_for),
        [false, false, true]
    );
}

#[test]
fn a_removed_voter_rejects_a_shorter_log_that_lacks_its_removal() {
    let votes_for = |last, members| {
        let mut net = after_removal(&[REMOVAL, REMOVED_VOTERS_END].map(position));
        grants_vote(net.zab(3), 2, last, members)
    };
    assert!(votes_for(REMOVAL, REMOVAL));
    assert!(!votes_for(BEFORE, BEFORE));
    assert!(!votes_for(DIVERGED_END, BEFORE));
}

#[test]
fn rollback_protection_rejects_a_shorter_log_that_lacks_a_removal() {
    let votes_for = |last, members| {
        let mut net = protected_before_removal();
        grants_vote(net.zab(1), 2, last, members)
    };
    assert!(votes_for(REMOVAL, REMOVAL));
    assert!(!votes_for(BEFORE, BEFORE));
    assert!(!votes_for(DIVERGED_END, BEFORE));
}

#[test]
fn rollback_protection_names_the_missing_removal() {
    let mut net = protected_before_removal();
    net.cut = BTreeSet::from([3]);
    net.wait(2000);
    let reason = net.zab(1).status().no_leader_reason.unwrap();
    assert!(reason.contains("lacks the removal of server 3"), "{reason}");
}
