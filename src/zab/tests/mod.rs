//! Step-by-step replication tests. The harness delivers messages immediately and in order, and the
//! test controls time and disks. These tests document intended behaviour; the simulator explores
//! the rest.

use super::protocol::message::{Decode, EpochKind};
use super::replication::positions::Positions;
use super::voting::quorum::Ensemble;
use super::*;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::BatchBuilder;
use falconer_wire::code::Code;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use falconer_wire::{data_format, link_version};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

mod ahead;
mod broadcast;
mod conflicts;
mod disks;
mod elections;
mod epochs;
mod failover;
mod membership;
mod obstacles;
mod priorities;
mod relays;
mod removals;
mod slowness;
mod transfers;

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
    /// Servers whose timers, messages and disk writes wait.
    paused: BTreeSet<u16>,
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
            paused: BTreeSet::new(),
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
                    .peer_up(*b, link_version::CURRENT, 0)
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
            for id in self.running() {
                self.zab(id).tick(now_ms);
            }
            self.settle();
        }
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            for id in self.running() {
                self.run_iteration(id);
            }
        }
    }

    fn running(&self) -> Vec<u16> {
        let ids = self.servers.keys().copied();
        ids.filter(|id| !self.paused.contains(id)).collect()
    }

    fn run_iteration(&mut self, id: u16) {
        let now_ms = self.now_ms;
        let stuck = self.stuck.contains(&id);
        let stalled = self.stalled.contains(&id);
        let server = self.servers.get_mut(&id).unwrap();
        while !stalled && let Some(batch) = server.zab.next_batch() {
            let batch = Arc::new(batch);
            // A batch that was committed ahead of the log already counts as appended.
            if batch.position().zxid > server.zab.appended().zxid {
                server.zab.on_appended(batch.clone());
            }
            server.log.push(batch.clone());
            server.writing.push_back(batch);
        }
        while let Some(batch) = server.writing.pop_front_if(|_| !stuck) {
            server.zab.on_durable(batch.position(), now_ms);
        }
        if server.writing.is_empty() {
            server.zab.complete_transfer(now_ms);
            if server.zab.wants_renewal() {
                server.zab.renew(now_ms);
            }
        }
        server.zab.flush(now_ms);
        server.zab.assert_invariants();
        while let Some(output) = self.zab(id).next_output() {
            match output {
                ZabOutput::Event(event) => self.event(id, event),
                ZabOutput::Effect(effect) => self.effect(id, effect),
            }
        }
    }

    fn event(&mut self, id: u16, event: ZabEvent) {
        let server = self.servers.get_mut(&id).unwrap();
        match event {
            ZabEvent::Commit(batch) => server.published.push(batch.position().zxid),
            ZabEvent::RoleChange(change) => {
                server.changes.push(change);
                if let RoleChange::Lead { epoch } = change {
                    self.propose(id, Zxid::begin(epoch));
                }
            }
        }
    }

    fn effect(&mut self, id: u16, effect: ZabEffect) {
        let now_ms = self.now_ms;
        let cut = self.cut.contains(&id);
        let server = self.servers.get_mut(&id).unwrap();
        match effect {
            ZabEffect::Send { peer, message } if !cut && !self.cut.contains(&peer) => {
                let frame = message.to_frame();
                let message = ZabMessage::decode(&frame[4..]).unwrap();
                self.zab(peer).receive(id, message, now_ms);
            }
            ZabEffect::Send { .. } => {}
            ZabEffect::Promise(promise) => {
                server
                    .zab
                    .complete(ZabCompletion::Promised(promise), now_ms);
            }
            ZabEffect::Truncate(to) => server.truncated.push(to),
            ZabEffect::ReadBatches { after, token } => {
                server.log_reads += 1;
                let log: Vec<Batch> = server
                    .log
                    .iter()
                    .filter(|b| b.position().zxid > after.zxid)
                    .map(|b| copy(b))
                    .collect();
                server.zab.complete(
                    ZabCompletion::BatchesRead {
                        token,
                        batches: Some(log),
                    },
                    now_ms,
                );
            }
            ZabEffect::Disconnect { peer, why } => {
                self.given_up
                    .as_mut()
                    .unwrap_or_else(|| panic!("server {id} disconnects: {why}"))
                    .push((id, peer));
                for (one, other) in [(id, peer), (peer, id)] {
                    self.zab(one).peer_down(other, now_ms);
                    self.zab(one).peer_up(other, link_version::CURRENT, now_ms);
                }
            }
            ZabEffect::ReadSnapshot { .. } | ZabEffect::WriteSnapshot { .. } => {
                panic!("these tests use no snapshots")
            }
            ZabEffect::Quarantine => panic!("server {id} must not quarantine its disk"),
            ZabEffect::StoreWatermarks(_) => {}
            ZabEffect::FindRepairBatch { .. } | ZabEffect::WriteRepairBatches { .. } => {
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

impl Zab {
    /// Returns the next effect, for a test that takes the place of the network. Drops events.
    fn next_effect(&mut self) -> Option<ZabEffect> {
        std::iter::from_fn(|| self.next_output()).find_map(|output| match output {
            ZabOutput::Effect(effect) => Some(effect),
            ZabOutput::Event(_) => None,
        })
    }
}
