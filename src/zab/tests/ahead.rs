//! Tests of a follower that has committed batches ahead of its log.

use super::*;
use crate::protocol::message::SyncMode;

/// Five servers. The log of `follower` is stalled, and lacks the two batches that it has committed.
struct AheadOfLog {
    net: ZabTestNet,
    leader: u16,
    epoch: u32,
    follower: u16,
    others: Vec<u16>,
}

impl AheadOfLog {
    fn new() -> AheadOfLog {
        let mut net = ZabTestNet::new(5, 0, |_| ZabStartState::fresh(7));
        net.wait(1500);
        let (leader, epoch) = net.leader().unwrap();
        let mut others: Vec<u16> = (1..=5).filter(|id| *id != leader).collect();
        let follower = others.remove(0);
        net.given_up = Some(Vec::new());

        net.stalled.insert(follower);
        net.propose(leader, Zxid::new(epoch, 1));
        net.propose(leader, Zxid::new(epoch, 2));
        net.wait(200);
        let now_ms = net.now_ms;
        net.zab(follower).commit_ahead_of_log(usize::MAX, now_ms);
        net.settle();

        let test = AheadOfLog {
            net,
            leader,
            epoch,
            follower,
            others,
        };
        assert_eq!(test.server().published, test.first_zxids(3));
        assert_eq!(test.logged(), test.first_zxids(1));
        test
    }

    fn server(&self) -> &ZabTestServer {
        &self.net.servers[&self.follower]
    }

    fn first_zxids(&self, count: u32) -> Vec<Zxid> {
        (0..count).map(|n| Zxid::new(self.epoch, n)).collect()
    }

    /// Returns every batch that the follower's log has taken, even if it was truncated later.
    fn logged(&self) -> Vec<Zxid> {
        let log = self.server().log.iter();
        log.map(|batch| batch.position().zxid).collect()
    }

    /// Proposes a batch that only the follower receives.
    fn propose_to_follower(&mut self) {
        self.net.cut.extend(&self.others);
        self.net.propose(self.leader, Zxid::new(self.epoch, 3));
        self.net.settle();
        let now_ms = self.net.now_ms;
        let zab = self.net.zab(self.follower);
        zab.commit_ahead_of_log(usize::MAX, now_ms);
    }

    /// Lets the others elect a leader without the follower, and returns the start of its epoch.
    fn replace_leader(&mut self) -> Zxid {
        self.net.paused.insert(self.leader);
        self.net.cut = BTreeSet::from([self.leader]);
        self.net.wait(3000);
        let zab = self.net.zab(self.others[0]);
        let begun = zab.committed();
        assert!(begun.epoch() > self.epoch);
        begun
    }

    /// Delivers a snapshot with later writes, and returns once it is to be stored.
    fn receive_snapshot(&mut self) -> SnapshotPointer {
        let (leader, epoch, now_ms) = (self.leader, self.epoch, self.net.now_ms);
        let zxid = Zxid::new(epoch, 9);
        let pointer = SnapshotPointer {
            position: LogPosition { zxid, chain: 9 },
            bytes: 3,
            digest: 0,
        };
        let zab = self.net.zab(self.follower);
        let offer = ZabMessage::SyncStart {
            epoch,
            attempt: zab.role.follower().unwrap().attempt,
            sync: SyncMode::Snap(pointer),
        };
        zab.receive(leader, offer, now_ms);
        let chunk = ZabMessage::SnapshotChunk {
            epoch,
            zxid,
            offset: 0,
            bytes: b"abc",
        };
        zab.receive(leader, chunk, now_ms);

        let last = std::iter::from_fn(|| zab.next_effect()).last();
        assert!(matches!(
            last,
            Some(ZabEffect::WriteSnapshot { last: true, .. })
        ));
        zab.assert_invariants();
        pointer
    }
}

#[test]
fn a_new_leader_is_followed_only_once_the_log_has_the_committed_batches() {
    let mut test = AheadOfLog::new();
    test.propose_to_follower();
    let begun = test.replace_leader();
    assert_eq!(test.server().published, test.first_zxids(3));

    test.net.stalled.clear();
    test.net.wait(1000);
    let history = [test.first_zxids(3), vec![begun]].concat();
    assert_eq!(test.logged(), history);
    assert_eq!(test.server().published, history);
    assert_eq!(test.server().truncated, []);
}

#[test]
fn a_truncation_waits_for_the_batches_that_were_ahead_and_keeps_them() {
    let mut test = AheadOfLog::new();
    let committed = test.server().zab.appended();
    test.propose_to_follower();

    // One write takes the committed batches and the proposal, and hangs.
    test.net.stuck = std::mem::take(&mut test.net.stalled);
    test.net.settle();
    assert_eq!(test.logged(), test.first_zxids(4));
    let begun = test.replace_leader();
    assert_eq!(test.server().truncated, []);

    test.net.stuck.clear();
    test.net.wait(1000);
    assert_eq!(test.server().truncated, [committed]);
    let history = [test.first_zxids(3), vec![begun]].concat();
    assert_eq!(test.server().published, history);
}

#[test]
fn a_snapshot_replaces_the_batches_that_are_ahead_of_the_log() {
    let mut test = AheadOfLog::new();
    let pointer = test.receive_snapshot();
    let (leader, epoch, now_ms) = (test.leader, test.epoch, test.net.now_ms);
    let zab = test.net.zab(test.follower);

    // The log is ready again while the snapshot is being loaded.
    zab.on_log_replaced();
    zab.assert_invariants();
    assert!(zab.next_batch().is_none());
    zab.on_snapshot_installed(pointer, now_ms);
    zab.assert_invariants();

    let LogPosition { zxid, chain } = pointer.position;
    let next = batch(zxid.next(), chain, zxid);
    let append = ZabMessage::Append {
        epoch,
        committed: zxid,
        round: 0,
        batch: Some(RawBatch::copy_of(next.bytes())),
    };
    zab.receive(leader, append, now_ms);
    assert_eq!(zab.next_batch().unwrap().position(), next.position());
}

#[test]
fn the_log_gets_the_batches_that_are_ahead_of_it_if_a_snapshot_fails() {
    let mut test = AheadOfLog::new();
    test.receive_snapshot();
    test.net
        .zab(test.follower)
        .complete(ZabCompletion::SnapshotFailed, 0);
    test.net.stalled.clear();
    test.net.wait(1000);

    test.net.propose(test.leader, Zxid::new(test.epoch, 3));
    test.net.settle();
    assert_eq!(test.logged(), test.first_zxids(4));
    assert_eq!(test.server().published, test.first_zxids(4));
}

#[test]
fn the_wait_for_the_log_does_not_lengthen_later_elections() {
    let mut test = AheadOfLog::new();
    let grant_ms = |test: &AheadOfLog| {
        let timeouts = &test.server().zab.cx.timeouts;
        timeouts.pre_vote_grant_ms(test.leader, test.net.now_ms)
    };
    let usual_ms = grant_ms(&test);
    test.net.wait(1000);

    test.net.stalled.clear();
    test.net.settle();
    assert_eq!(test.logged(), test.first_zxids(3));
    assert_eq!(grant_ms(&test), usual_ms);
}
