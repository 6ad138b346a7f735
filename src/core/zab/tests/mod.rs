//! Step-by-step replication tests. The harness delivers messages immediately and in order, and the
//! test controls time and disks. These tests document intended behaviour; the simulator explores
//! the rest.

use super::protocol::message::EpochKind;
use super::replication::positions::Positions;
use super::voting::quorum::Ensemble;
use super::*;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::BatchBuilder;
use falconer_wire::code::Code;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::version;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

mod conflicts;
mod disks;
mod failover;
mod obstacles;
mod priorities;
mod relays;
mod removals;
mod slowness;

struct ZabTestServer {
    zab: Zab,
    /// Appended but not durable yet.
    writing: VecDeque<Arc<Batch>>,
    published: Vec<Zxid>,
    changes: Vec<RoleChange>,
    truncated: Vec<LogPosition>,
    /// The contents of the log.
    log: Vec<Arc<Batch>>,
    log_reads: usize,
}

struct ZabTestNet {
    servers: BTreeMap<u16, ZabTestServer>,
    now_ms: u64,
    /// Servers whose writes never become durable. The logs of those in `stalled` accept no batches
    /// at all.
    stuck: BTreeSet<u16>,
    stalled: BTreeSet<u16>,
    /// Disconnects as (server, peer). `None` if the test expects none.
    given_up: Option<Vec<(u16, u16)>>,
    cut: BTreeSet<u16>,
}

fn start(positions: &[LogPosition], epoch: u32) -> ZabStartState {
    let fresh = ZabStartState::fresh(7);
    let promise = EpochPromise {
        epoch,
        ..fresh.promise
    };
    ZabStartState {
        promise,
        positions: Positions::new(positions.iter().copied()),
        ..fresh
    }
}

impl ZabTestNet {
    fn new(voters: u16, observers: u16, starts: impl Fn(u16) -> ZabStartState) -> ZabTestNet {
        ZabTestNet::with(voters, observers, starts, |config| config)
    }

    fn with(
        voters: u16,
        observers: u16,
        starts: impl Fn(u16) -> ZabStartState,
        configured: impl Fn(ZabConfig) -> ZabConfig,
    ) -> ZabTestNet {
        let ensemble = Ensemble::majority(1..=voters, voters + 1..=voters + observers);
        let server = |id: u16| {
            let zab = Zab::new(
                configured(ZabConfig::new(id, ensemble.clone())),
                starts(id),
                0,
            );
            let writing = VecDeque::new();
            let published = Vec::new();
            let changes = Vec::new();
            let server = ZabTestServer {
                zab,
                writing,
                published,
                changes,
                truncated: Vec::new(),
                log: Vec::new(),
                log_reads: 0,
            };
            (id, server)
        };
        let servers = (1..=voters + observers).map(server).collect();
        let mut net = ZabTestNet {
            servers,
            now_ms: 0,
            stuck: BTreeSet::new(),
            stalled: BTreeSet::new(),
            given_up: None,
            cut: BTreeSet::new(),
        };
        let ids: Vec<u16> = net.servers.keys().copied().collect();
        for a in &ids {
            for b in ids.iter().filter(|b| a != *b) {
                net.servers
                    .get_mut(a)
                    .unwrap()
                    .zab
                    .peer_up(*b, version::NEWEST, 0)
            }
        }
        net
    }

    fn zab(&mut self, server: u16) -> &mut Zab {
        &mut self.servers.get_mut(&server).unwrap().zab
    }

    /// Advances time and processes all resulting effects.
    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now_ms += 10;
            let now_ms = self.now_ms;
            for s in self.servers.values_mut() {
                s.zab.tick(now_ms);
            }
            self.settle();
        }
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            for id in self.servers.keys().copied().collect::<Vec<_>>() {
                self.turn(id);
            }
        }
    }

    fn turn(&mut self, id: u16) {
        let now_ms = self.now_ms;
        let stuck = self.stuck.contains(&id);
        let stalled = self.stalled.contains(&id);
        let server = self.servers.get_mut(&id).unwrap();
        while !stalled && let Some(batch) = server.zab.next_batch() {
            let batch = Arc::new(batch);
            server.zab.on_appended(batch.clone());
            server.log.push(batch.clone());
            server.writing.push_back(batch);
        }
        while let Some(batch) = server.writing.pop_front_if(|_| !stuck) {
            server.zab.on_durable(batch.position(), now_ms);
        }
        if server.writing.is_empty() {
            server.zab.yield_to_others(now_ms);
            if server.zab.wants_renewal() {
                server.zab.renew(now_ms);
            }
        }
        server.zab.flush(now_ms);
        server.zab.assert_invariants();
        while let Some(effect) = self.servers.get_mut(&id).unwrap().zab.next_effect() {
            self.effect(id, effect);
        }
    }

    fn effect(&mut self, id: u16, effect: ZabEffect) {
        let now_ms = self.now_ms;
        let cut = self.cut.contains(&id);
        let server = self.servers.get_mut(&id).unwrap();
        match effect {
            ZabEffect::Send { peer, message } if !cut && !self.cut.contains(&peer) => {
                let frame = message.to_frame();
                if frame[4] == crate::zab::protocol::frame_kind::FrameKind::LeaderPriority as u8 {
                    let announcement = PriorityAnnouncement::decode(&frame[5..]).unwrap();
                    return self.zab(peer).on_priority(id, announcement);
                }
                let message = PeerMessage::decode(&frame[4..]).unwrap();
                self.zab(peer).receive(id, message, now_ms);
            }
            ZabEffect::Send { .. } => {}
            ZabEffect::Promise(promise) => {
                server.zab.promised_durably(promise, now_ms);
            }
            ZabEffect::Truncate(to) => server.truncated.push(to),
            ZabEffect::Commit(batch) => server.published.push(batch.position().zxid),
            ZabEffect::Feed { after, token } => {
                server.log_reads += 1;
                let log: Vec<Batch> = server
                    .log
                    .iter()
                    .filter(|b| b.position().zxid > after.zxid)
                    .map(|b| copy(b))
                    .collect();
                server.zab.on_batches_read(token, Some(log), now_ms);
            }
            ZabEffect::Change(RoleChange::Lead { epoch }) => {
                server.changes.push(RoleChange::Lead { epoch });
                self.propose(id, Zxid::begin(epoch));
            }
            ZabEffect::Change(change) => server.changes.push(change),
            ZabEffect::Disconnect { peer, why } => {
                self.given_up
                    .as_mut()
                    .unwrap_or_else(|| panic!("server {id} disconnects: {why}"))
                    .push((id, peer));
                for (one, other) in [(id, peer), (peer, id)] {
                    self.zab(one).peer_down(other, now_ms);
                    self.zab(one).peer_up(other, version::NEWEST, now_ms);
                }
            }
            ZabEffect::ReadSnapshot { .. } | ZabEffect::WriteSnapshot { .. } => {
                panic!("these tests use no snapshots")
            }
            ZabEffect::SetAside => panic!("server {id} must not quarantine its disk"),
            ZabEffect::Remember(_) => {}
            ZabEffect::Find { .. } | ZabEffect::Fill { .. } => {
                panic!("these tests have no corrupt logs")
            }
        }
    }

    /// Makes the leader propose one transaction.
    fn propose(&mut self, leader: u16, zxid: Zxid) {
        let op = if zxid.counter() == 0 {
            Op::NewEpoch { leader: 1 }
        } else {
            Op::Error {
                code: Code::SYSTEM_ERROR,
            }
        };
        self.propose_op(leader, zxid, op);
    }

    /// Makes the leader propose a membership with these voters.
    fn propose_voters(&mut self, leader: u16, zxid: Zxid, voters: &[u16]) {
        let lines: Vec<String> = voters
            .iter()
            .map(|server| format!("server.{server}=s{server}:1:2"))
            .collect();
        self.propose_op(
            leader,
            zxid,
            Op::Members {
                text: &lines.join("\n"),
            },
        );
    }

    fn propose_op(&mut self, leader: u16, zxid: Zxid, op: Op<'_>) {
        let server = self.servers.get_mut(&leader).unwrap();
        let batch = Arc::new(batch_of(
            zxid,
            server.zab.appended().chain,
            server.zab.committed(),
            op,
        ));
        server.zab.on_appended(batch.clone());
        server.log.push(batch.clone());
        server.writing.push_back(batch);
    }

    fn leader(&self) -> Option<(u16, u32)> {
        let leads = |(id, s): (&u16, &ZabTestServer)| match s.zab.role_status() {
            RoleStatus::Leading {
                epoch,
                established: true,
            } => Some((*id, epoch)),
            _ => None,
        };
        self.servers.iter().find_map(leads)
    }
}

fn copy(batch: &Batch) -> Batch {
    RawBatch::copy_of(batch.bytes()).check().unwrap()
}

fn batch(zxid: Zxid, chain: u128, committed: Zxid) -> Batch {
    let op = if zxid.counter() == 0 {
        Op::NewEpoch { leader: 1 }
    } else {
        Op::Error {
            code: Code::SYSTEM_ERROR,
        }
    };
    batch_of(zxid, chain, committed, op)
}

fn batch_of(zxid: Zxid, chain: u128, committed: Zxid, op: Op<'_>) -> Batch {
    let mut builder = BatchBuilder::default();
    builder
        .push(&Txn {
            zxid,
            time_ms: 0,
            session: 0,
            origin: Origin::default(),
            op,
        })
        .unwrap();
    builder.close(7, committed, chain, AlignedBuf::with_capacity(4096))
}

#[test]
fn a_batch_durable_on_a_quorum_is_committed() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (leader, epoch) = net.leader().unwrap();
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

#[test]
fn a_change_of_voters_needs_quorums_of_both_memberships() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (leader, epoch) = net.leader().unwrap();
    let first = Zxid::begin(epoch);
    let others: BTreeSet<u16> = (1..=3).filter(|id| *id != leader).collect();
    net.stuck = others.clone();
    net.propose_voters(leader, first.next(), &[leader]);
    net.settle();
    assert_eq!(
        net.zab(leader).committed(),
        first,
        "the new voter alone is not a quorum"
    );
    assert!(net.zab(leader).changes_members());
    net.stuck.pop_first();
    net.settle();
    assert_eq!(net.zab(leader).committed(), first.next());
    net.cut = others;
    net.propose(leader, Zxid::new(epoch, 2));
    net.wait(1000);
    assert_eq!(
        net.leader(),
        Some((leader, epoch)),
        "the leader is a quorum by itself"
    );
    assert_eq!(net.zab(leader).committed(), Zxid::new(epoch, 2));
}

/// Runs three servers for `after_ms`. Returns the network, the leader, its epoch and the followers.
fn led(after_ms: u64) -> (ZabTestNet, u16, u32, Vec<u16>) {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(after_ms);
    let (leader, epoch) = net.leader().unwrap();
    (
        net,
        leader,
        epoch,
        (1..=3).filter(|id| *id != leader).collect(),
    )
}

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
    net.zab(others[0]).set_full(true);
    net.propose_voters(old, Zxid::new(epoch, 1), &others);
    net.wait(2000);
    assert_eq!(net.leader().map(|(new, _)| new), Some(others[1]));
}

#[test]
fn a_server_that_knows_older_voters_follows_and_elects_the_new_ones() {
    let mut net = ZabTestNet::new(3, 1, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (leader, epoch) = net.leader().unwrap();
    let away = (1..=3).find(|id| *id != leader).unwrap();
    let stays = (1..=3).find(|id| *id != leader && *id != away).unwrap();
    // The observer's disk is admitted.
    net.zab(4).admitted();
    net.wait(100);
    net.cut = BTreeSet::from([away]);
    net.propose_voters(leader, Zxid::new(epoch, 1), &[stays, away, 4]);
    net.wait(300);
    net.cut = BTreeSet::from([leader, stays]);
    net.wait(2000);
    assert_eq!(
        net.leader().map(|(leader, _)| leader),
        Some(4),
        "the returning server votes for a server that it knows as an observer"
    );
}

#[test]
fn a_voter_that_has_not_seen_its_removal_commit_gets_votes() {
    let removal = Zxid::new(1, 5);
    let votes_for = |members| {
        let last = LogPosition {
            zxid: removal,
            chain: 1,
        };
        let mut net = ZabTestNet::with(
            2,
            1,
            |_| start(&[last], 1),
            |config| ZabConfig {
                ensemble_since: removal,
                ..config
            },
        );
        net.zab(1).receive(
            3,
            PeerMessage::NewEpoch {
                epoch: 2,
                term: EpochKind::Vote,
                cluster: 7,
                last,
                members,
                version: 1,
            },
            0,
        );
        std::iter::from_fn(|| net.zab(1).next_effect())
            .any(|effect| matches!(effect, ZabEffect::Promise(_)))
    };
    assert_eq!(
        [Zxid::ZERO, Zxid::new(1, 2), removal].map(votes_for),
        [false, false, true]
    );
}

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
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (old, _) = net.leader().unwrap();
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

#[test]
fn a_stopping_leader_is_replaced_before_the_election_timeout() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (old, epoch) = net.leader().unwrap();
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
    let learners = net.zab(new).learners();
    assert!(
        learners.len() == 1
            && learners[0].synced
            && learners[0].counts
            && learners[0].behind_txns == 0
    );
}

/// A follower does not retry forwarded requests during a renewal, because it has not lost its
/// leader.
#[test]
fn a_leader_answers_while_it_renews_its_epoch() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (leader, epoch) = net.leader().unwrap();
    let now_ms = net.now_ms;
    let zab = net.zab(leader);
    zab.renew_soon();
    zab.renew(now_ms);
    assert_eq!(zab.role_status(), RoleStatus::Looking);
    let requester = Origin {
        server: leader % 3 + 1,
        ..Origin::default()
    };
    assert!(
        zab.answer(&requester, Zxid::begin(epoch), ForwardResponseCode::Synced)
            .is_some()
    );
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
        let refusal = PeerMessage::AckEpoch {
            epoch,
            attempt: 0,
            granted: false,
            member: true,
            incarnation: 1,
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
    let new = |founds| {
        let fresh = ZabStartState::fresh(7);
        ZabStartState {
            promise: EpochPromise {
                member: false,
                ..fresh.promise
            },
            founds,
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
fn an_operator_transfers_leadership() {
    let mut net = ZabTestNet::new(5, 1, |_| ZabStartState::fresh(7));
    net.wait(500);
    for server in [2, 4, 1] {
        let (old, epoch) = net.leader().unwrap();
        assert_eq!(
            [6, 9].map(|who| net.zab(old).hand_over(who)),
            [TransferOutcome::Unable; 2],
            "an observer and an unknown server cannot lead"
        );
        assert_eq!(net.zab(old).hand_over(server), TransferOutcome::Begun);
        assert!(net.zab(old).is_yielding());
        net.wait(20);
        assert_eq!(net.leader(), Some((server, epoch + 1)));
        assert_eq!(net.zab(server).hand_over(old), TransferOutcome::TooSoon);
        net.wait(500);
    }
}

#[test]
fn a_transfer_is_abandoned_if_the_successor_does_not_catch_up() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (old, epoch) = net.leader().unwrap();
    let successor = if old == 1 { 2 } else { 1 };
    net.stuck.insert(successor);
    net.propose(old, Zxid::new(epoch, 1));
    assert_eq!(net.zab(old).hand_over(successor), TransferOutcome::Begun);
    net.wait(200);
    assert!(net.zab(old).is_yielding());
    net.wait(200);
    assert_eq!(
        (net.leader(), net.zab(old).is_yielding()),
        (Some((old, epoch)), false)
    );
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

/// A voter and an observer are one release behind. The newer version is used only after both are
/// upgraded.
#[test]
fn a_newer_version_is_used_once_all_servers_support_it() {
    let mut net = ZabTestNet::new(3, 1, |_| ZabStartState::fresh(7));
    let meet = |net: &mut ZabTestNet, server: u16, reads: u16| {
        let now_ms = net.now_ms;
        for other in (1..=4).filter(|other| *other != server) {
            for (one, peer, version) in [(other, server, reads), (server, other, 2)] {
                net.zab(one).peer_down(peer, now_ms);
                net.zab(one).peer_up(peer, version, now_ms);
            }
        }
    };
    let versions = |net: &ZabTestNet| {
        net.servers
            .values()
            .map(|server| server.zab.version())
            .collect::<Vec<_>>()
    };
    for behind in [4, 1] {
        net.zab(behind).cx.config.version = 1;
        meet(&mut net, behind, 1);
    }
    net.wait(1000);
    let (leader, epoch) = net.leader().expect("both releases follow one leader");
    assert_eq!(versions(&net), [1; 4]);
    for (upgraded, expected) in [(1, [1; 4]), (4, [2; 4])] {
        net.zab(upgraded).cx.config.version = 2;
        meet(&mut net, upgraded, 2);
        net.wait(1000);
        assert_eq!(
            versions(&net),
            expected,
            "with server {upgraded}; observers count, too"
        );
    }
    assert!(
        net.leader()
            .is_some_and(|(now, later)| now == leader && later > epoch),
        "the epoch is renewed without an election"
    );
    net.given_up = Some(Vec::new());
    let now_ms = net.now_ms;
    net.zab(2).peer_up(4, 1, now_ms);
    assert!(
        matches!(
            net.zab(2).next_effect(),
            Some(ZabEffect::Disconnect { peer: 4, .. })
        ),
        "an older release is rejected after the upgrade"
    );
}

#[test]
fn a_follower_that_stops_acknowledging_is_disconnected() {
    for full in [false, true] {
        let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
        net.wait(1000);
        let (leader, epoch) = net.leader().unwrap();
        let follower = 1 + leader % 3;
        net.zab(follower).set_full(full);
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
    let call = PeerMessage::NewEpoch {
        epoch: 5,
        term: EpochKind::Established,
        cluster: 7,
        last: LogPosition::default(),
        members: Zxid::ZERO,
        version: 1,
    };
    net.zab(1).receive(2, call, 0);
    let Some(ZabEffect::Promise(promise)) = net.zab(1).next_effect() else {
        panic!("a promise comes first")
    };
    net.zab(1).promised_durably(promise, 0);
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
            PeerMessage::Append {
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
fn a_vote_is_persisted_before_it_is_sent_and_granted_once_per_epoch() {
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    let call = |epoch| PeerMessage::NewEpoch {
        epoch,
        term: EpochKind::Vote,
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
    net.zab(1).promised_durably(promise, now_ms);
    let granted = |effect| match effect {
        Some(ZabEffect::Send { message, peer }) => {
            match PeerMessage::decode(&message.head[4..]).unwrap() {
                PeerMessage::AckEpoch { granted, .. } => Some((peer, granted)),
                _ => None,
            }
        }
        _ => None,
    };
    assert_eq!(granted(net.zab(1).next_effect()), Some((2, true)));
    net.zab(1).receive(3, call(5), now_ms);
    assert_eq!(granted(net.zab(1).next_effect()), Some((3, false)));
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
    let mut net = ZabTestNet::new(3, 0, |_| ZabStartState::fresh(7));
    net.wait(500);
    let (leader, epoch) = net.leader().unwrap();
    let follower = 1 + leader % 3;
    let first = Zxid::begin(epoch);
    let stray = batch(first.next(), 12345, Zxid::ZERO);
    let append = PeerMessage::Append {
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
