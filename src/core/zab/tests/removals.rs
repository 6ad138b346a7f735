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

/// Whether `voter` votes for server 2, given the end of its log and its membership version.
fn grants_vote(voter: &mut Zab, last: Zxid, members: Zxid) -> bool {
    let request = PeerMessage::NewEpoch {
        epoch: 4,
        term: EpochKind::Vote,
        cluster: 7,
        last: position(last),
        members,
        version: 1,
    };
    voter.receive(2, request, 0);
    std::iter::from_fn(|| voter.next_effect()).any(|effect| matches!(effect, ZabEffect::Promise(_)))
}

#[test]
fn a_removed_voter_rejects_a_shorter_log_that_lacks_its_removal() {
    let votes_for = |last, members| {
        let log = [REMOVAL, REMOVED_VOTERS_END].map(position);
        let configure = |config| ZabConfig {
            ensemble_since: REMOVAL,
            ..config
        };
        let mut net = ZabTestNet::with(2, 1, |_| start(&log, 3), configure);
        grants_vote(net.zab(3), last, members)
    };
    assert!(votes_for(REMOVAL, REMOVAL));
    assert!(!votes_for(BEFORE, BEFORE));
    assert!(!votes_for(DIVERGED_END, BEFORE));
}

#[test]
fn rollback_protection_rejects_a_shorter_log_that_lacks_a_removal() {
    let votes_for = |last, members| {
        let configure = |config| ZabConfig {
            ensemble_since: BEFORE,
            rollback_protection: true,
            ..config
        };
        let mut net = ZabTestNet::with(3, 0, |_| start(&[position(BEFORE)], 1), configure);
        let report = PeerMessage::PreVote {
            round: 1,
            last: position(REMOVED_VOTERS_END),
            members: Zxid::ZERO,
            ended: 0,
        };
        net.zab(1).receive(3, report, 0);
        grants_vote(net.zab(1), last, members)
    };
    assert!(votes_for(REMOVAL, REMOVAL));
    assert!(!votes_for(BEFORE, BEFORE));
    assert!(!votes_for(DIVERGED_END, BEFORE));
}
