//! One server of an ensemble, with one shard and one client, among others that say whatever the input says: the Node and a
//! Replica as they ship, a log and a medium that are lists. Keeps the loop's promises, closes a link when it is asked to, and
//! opens it again at once. Now and then the others answer as they should, so that scripts get far. Refuses to let anybody lie but them.

use falconer::log::Promise;
use falconer::log::snapshot::SnapshotPointer;
use falconer::pipeline::committed::Committed;
use falconer::pipeline::message::{ConnId, Up, next_record};
use falconer::pipeline::node::{Node, NodeConfig, NodeEffect};
use falconer::pipeline::replica::{Action, Census, Replica, ReplicaConfig};
use falconer::sim::lies::{self, Known};
use falconer::tree::snapshot::{Loader, Walk};
use falconer::tree::{State, View};
use falconer::wire::aligned::AlignedBuf;
use falconer::wire::batch::{Batch, BatchBuilder, Position};
use falconer::wire::create_mode::CreateMode;
use falconer::wire::raw_batch::RawBatch;
use falconer::wire::record::ConnectRequest;
use falconer::wire::request::{Create, OPEN_ACL, Request};
use falconer::wire::txn::{Op, Origin, Txn};
use falconer::wire::version;
use falconer::wire::zxid::Zxid;
use falconer::zab::message::{Message, Sync, frame_len};
use falconer::zab::quorum::Ensemble;
use falconer::zab::{Effect, Standing, Start, ZabConfig};
use std::collections::VecDeque;
use std::sync::Arc;

/// The server under test, and the others: the last one is an observer.
const ME: u16 = 2;
const OTHERS: [u16; 3] = [1, 3, 4];
const CLUSTER: u128 = 7;
const WALL_MS: i64 = 1_000_000;
/// Steps of one script, at most.
const STEPS_MAX: usize = 600;
/// What is remembered of what was said, of each kind.
const REMEMBERED: usize = 16;

/// See the module.
pub struct Member {
    state: State,
    shard: Replica,
    node: Node,
    client: Option<ConnId>,
    requests: u32,
    /// Given to the log, and what of it is not on the medium.
    log: Vec<Arc<Batch>>,
    writing: VecDeque<Position>,
    promises: VecDeque<Promise>,
    snapshot: Option<SnapshotPointer>,
    published: Position,
    known: Known,
    /// What honest servers would answer, and to whom it was said.
    honest: VecDeque<(u16, Vec<u8>)>,
    now_ms: u64,
}

impl Default for Member {
    fn default() -> Member {
        let ensemble = Ensemble::majority(1..=3, [4]);
        let config = NodeConfig { zab: ZabConfig::new(ME, ensemble), ..NodeConfig::alone(ME, 1) };
        let replica = ReplicaConfig { server: ME, alone: false, ..ReplicaConfig::default() };
        let mut state = State::new(true);
        let mut member = Member {
            shard: Replica::new(replica, state.publish()),
            state,
            node: Node::new(config, Start::fresh(CLUSTER), 0),
            client: None,
            requests: 0,
            log: Vec::new(),
            writing: VecDeque::new(),
            promises: VecDeque::new(),
            snapshot: None,
            published: Position::default(),
            known: Known { cluster: CLUSTER, ..Known::default() },
            honest: VecDeque::new(),
            now_ms: 0,
        };
        OTHERS.into_iter().for_each(|peer| member.node.peer_up(peer, version::NEWEST, 0));
        member
    }
}

fn remember<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
    if list.len() > REMEMBERED {
        list.remove(0);
    }
}

/// What a server without any history says to that, or one that leads and has just begun.
fn honest_answers(message: Message<'_>) -> Vec<Vec<u8>> {
    let (last, member, granted) = (Position::default(), true, true);
    let answers = match message {
        Message::PreVote { round, .. } => {
            vec![Message::PreVoteReply { round, granted, member, founds: false, cluster: CLUSTER, promised: 0, last }]
        }
        Message::NewEpoch { epoch, .. } => {
            vec![Message::AckEpoch { epoch, attempt: 1, granted, member, incarnation: 1, promised: epoch, table: vec![last] }]
        }
        Message::AckEpoch { epoch, attempt, granted: true, table, .. } => {
            let first = Zxid::begin(epoch);
            let mut builder = BatchBuilder::default();
            let op = Op::NewEpoch { leader: 1 };
            builder.push(&Txn { zxid: first, time_ms: 0, session: 0, origin: Origin::default(), op }).expect("it is small");
            let after = table.last().expect("a table has an entry").chain;
            let batch = builder.close(CLUSTER, Zxid::ZERO, after, AlignedBuf::with_capacity(0));
            let batch = Some(RawBatch::copy_of(batch.bytes()));
            vec![Message::SyncStart { epoch, attempt, sync: Sync::Diff }, Message::Append { epoch, committed: first, round: 1, batch }]
        }
        Message::Append { epoch, round, batch, .. } => {
            let upto = batch.and_then(|batch| batch.check().ok()).map_or(last, |batch| batch.position());
            vec![Message::Ack { epoch, upto, round, full: false }]
        }
        _ => Vec::new(),
    };
    let encoded = |message: Message<'_>| {
        let mut frame = Vec::new();
        message.encode(&mut frame);
        frame
    };
    answers.into_iter().map(encoded).collect()
}

fn copy(batch: &Batch) -> Batch {
    RawBatch::copy_of(batch.bytes()).check().expect("it was one")
}

impl Member {
    /// What happens to it, as `choose` says with numbers below the given ones; None: that was all.
    pub fn live(&mut self, mut choose: impl FnMut(usize) -> Option<usize>) {
        for _ in 0..STEPS_MAX {
            let Some(step) = choose(18) else { return };
            match step {
                0 => self.time_passes(choose(256).unwrap_or(0) as u64 * 2),
                1 => self.time_passes(20),
                2..=4 => self.disk_catches_up(),
                5 => self.link_breaks(OTHERS[choose(OTHERS.len()).unwrap_or(0)]),
                6 => self.client_asks(),
                7 => self.cut_snapshot(),
                8..=11 => {
                    if let Some((peer, answer)) = self.honest.pop_front() {
                        self.hears(peer, &answer);
                    }
                }
                16.. => {
                    if let (Standing::Following { leader, .. }, Some(last)) = (self.node.standing(), self.log.last()) {
                        let frame = lies::invent_history(&self.known, last.position(), &mut |n| choose(n).unwrap_or(0));
                        self.hears(leader, &frame);
                    }
                }
                _ => {
                    let peer = OTHERS[choose(OTHERS.len()).unwrap_or(0)];
                    let frame = lies::invent(&self.known, &mut |n| choose(n).unwrap_or(0));
                    self.hears(peer, &frame);
                }
            }
        }
    }

    /// What it is, and whether it has a history: how far a script has got.
    pub fn standing(&self) -> (Standing, bool) {
        (self.node.standing(), self.published.zxid > Zxid::ZERO)
    }

    /// Its tree, of which a snapshot can be written and loaded whatever was committed.
    pub fn checked_tree(&mut self) -> Arc<View> {
        let (view, mut records, mut loader) = (self.state.publish(), Vec::new(), Loader::new(true));
        Walk::new(view.clone()).write(usize::MAX, &mut records);
        loader.push(&records);
        assert_eq!(loader.finish().expect("its own snapshot").digest(), view.digest());
        view
    }

    fn wall_ms(&self) -> i64 {
        WALL_MS + self.now_ms as i64
    }

    /// Bytes from another server, as they come on a link.
    fn hears(&mut self, peer: u16, bytes: &[u8]) {
        if self.takes(peer, bytes).is_none() {
            self.link_breaks(peer);
        }
        self.turn();
    }

    /// None: something among it is no message.
    fn takes(&mut self, peer: u16, mut bytes: &[u8]) -> Option<()> {
        let wall_ms = self.wall_ms();
        while !bytes.is_empty() {
            let (frame, rest) = bytes.split_at(frame_len(bytes).ok()??);
            self.node.peer_frame(peer, &frame[4..], None, &self.state, self.now_ms, wall_ms)?;
            bytes = rest;
        }
        Some(())
    }

    /// A new link follows at once.
    fn link_breaks(&mut self, peer: u16) {
        self.node.peer_down(peer, self.now_ms);
        self.node.peer_up(peer, version::NEWEST, self.now_ms);
    }

    fn time_passes(&mut self, ms: u64) {
        self.now_ms += ms;
        self.shard.begin_turn(self.now_ms);
        self.shard.tick();
        let wall_ms = self.wall_ms();
        self.node.tick(&self.state, self.now_ms, wall_ms);
        self.turn();
    }

    /// Everything that was given to the disk is on the medium.
    fn disk_catches_up(&mut self) {
        while let Some(promise) = self.promises.pop_front() {
            self.node.promised(promise, self.now_ms);
            self.turn();
        }
        while let Some(position) = self.writing.pop_front() {
            self.node.durable(position, self.now_ms);
            self.turn();
        }
    }

    /// A snapshot of what is applied.
    fn cut_snapshot(&mut self) {
        if self.published.zxid > Zxid::ZERO && self.writing.is_empty() {
            self.snapshot = Some(SnapshotPointer { position: self.published, bytes: 900, digest: 1 });
            self.node.log_kept(Position::default(), self.snapshot);
        }
    }

    /// The client connects, or writes.
    fn client_asks(&mut self) {
        let mut frame = Vec::new();
        let client = match self.client {
            Some(client) => {
                let path = format!("/{}", self.requests);
                let create = Create { path: path.into(), data: None, acl: OPEN_ACL, mode: CreateMode::Persistent };
                Request::Create(create).encode_frame(self.requests as i32, &mut frame);
                client
            }
            None => {
                let request = ConnectRequest {
                    protocol_version: 0,
                    last_zxid_seen: 0,
                    timeout_ms: 4000,
                    session: 0,
                    password: &[0; 16],
                    read_only: None,
                };
                request.encode(&mut frame);
                let peer = "127.0.0.1:5000".parse().expect("an address");
                self.shard.accept(peer, Census::default(), [1; 16]).expect("no limit is set")
            }
        };
        self.client = Some(client);
        self.requests += 1;
        self.shard.receive(client, &frame);
        self.turn();
    }

    fn turn(&mut self) {
        for _ in 0..4 {
            self.serve_client();
            let (now_ms, wall_ms) = (self.now_ms, self.wall_ms());
            self.node.applied(&self.state, now_ms, wall_ms);
            self.take_submits();
            self.effects();
            while self.writing.is_empty()
                && let Some(batch) = self.node.next_batch()
            {
                let batch = Arc::new(batch);
                self.log.push(batch.clone());
                self.writing.push_back(batch.position());
                self.node.log_took(batch, now_ms);
                self.effects();
            }
            self.node.flush(now_ms);
            self.effects();
        }
    }

    fn take_submits(&mut self) {
        let submits = std::mem::take(self.shard.submits());
        let mut rest = &submits[..];
        while let Some((record, behind)) = next_record(rest) {
            let up = Up::decode(record);
            if let Up::Submit(submit) = up {
                let origin = Origin { conn: submit.conn.0, sequence: submit.sequence, boot: 1, server: ME, shard: 0 };
                remember(&mut self.known.origins, origin);
            }
            let wall_ms = self.wall_ms();
            self.node.up(0, up, &self.state, self.now_ms, wall_ms);
            rest = behind;
        }
    }

    fn serve_client(&mut self) {
        while let Some(action) = self.shard.next_action() {
            let (Action::Flush(conn) | Action::Close(conn)) = action else { continue };
            let bytes = self.shard.take_output(conn);
            self.shard.sent(conn, bytes);
            if matches!(action, Action::Close(_)) {
                self.shard.closed(conn);
                self.client = None;
            }
        }
    }

    fn effects(&mut self) {
        while let Some(effect) = self.node.next_effect() {
            self.effect(effect);
        }
    }

    fn effect(&mut self, effect: NodeEffect) {
        match effect {
            NodeEffect::Publish(batch) => {
                self.published = batch.position();
                self.shard.apply(&Arc::new(Committed::new(&mut self.state, batch, 1, ME)));
            }
            NodeEffect::Down { message, .. } => self.shard.down(message),
            NodeEffect::Members(_) => {}
            NodeEffect::Replication(effect) => self.replicate(effect),
        }
    }

    fn replicate(&mut self, effect: Effect) {
        let now_ms = self.now_ms;
        match effect {
            Effect::Send { peer, message } => {
                let frame = message.to_frame();
                self.overhear(&frame);
                let answers = honest_answers(Message::decode(&frame[4..]).expect("servers send messages"));
                self.honest.extend(answers.into_iter().map(|answer| (peer, answer)));
                self.honest.drain(..self.honest.len().saturating_sub(REMEMBERED));
            }
            Effect::Disconnect { peer, .. } => self.link_breaks(peer),
            Effect::Promise(promise) => self.promises.push_back(promise),
            Effect::Truncate(to) => {
                assert!(to == Position::default() || self.log.iter().any(|batch| batch.position() == to), "it is cut where a batch ends");
                assert!(to.zxid >= self.published.zxid, "what is applied stays");
                self.log.retain(|batch| batch.position().zxid <= to.zxid);
                self.writing.clear();
            }
            Effect::Feed { after, token } => {
                let batches = self.log.iter().filter(|batch| batch.position().zxid > after.zxid).map(|batch| copy(batch));
                self.node.fed(token, Some(batches.collect()), now_ms);
            }
            Effect::ReadSnapshot { peer, pointer, offset } => {
                let bytes = vec![1; 300.min(pointer.bytes - offset) as usize];
                self.node.snapshot_read(peer, pointer, offset, Some(&bytes), now_ms);
            }
            // What is whole is not what was announced.
            Effect::WriteSnapshot { pointer, offset, bytes, last } => {
                let end = (!last).then_some(offset + bytes.len() as u64);
                self.node.snapshot_wrote(pointer, end, now_ms);
            }
            // It would start again with an empty disk.
            Effect::SetAside | Effect::Remember(_) => {}
            Effect::Find { peer, missing } => self.node.found(peer, missing, None, now_ms),
            Effect::Fill { .. } => unreachable!("its log is whole"),
            Effect::Commit(_) | Effect::Change(_) => unreachable!("the Node keeps these"),
        }
    }

    /// The others know what they are told.
    fn overhear(&mut self, frame: &[u8]) {
        let known = &mut self.known;
        match Message::decode(&frame[4..]).expect("servers send messages") {
            Message::PreVote { round, last, .. } => {
                remember(&mut known.numbers, round);
                remember(&mut known.positions, last);
            }
            Message::NewEpoch { epoch, last, .. } => {
                known.epoch = epoch;
                remember(&mut known.positions, last);
            }
            Message::AckEpoch { attempt, promised, table, .. } => {
                known.epoch = promised;
                remember(&mut known.numbers, attempt);
                table.into_iter().for_each(|position| remember(&mut known.positions, position));
            }
            Message::Append { round, batch, .. } => {
                remember(&mut known.numbers, round);
                batch.and_then(|batch| batch.check().ok()).into_iter().for_each(|b| remember(&mut known.positions, b.position()));
            }
            Message::Ack { upto, round, .. } => {
                remember(&mut known.numbers, round);
                remember(&mut known.positions, upto);
            }
            _ => {}
        }
    }
}
