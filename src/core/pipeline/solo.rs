//! A single-threaded standalone server for tests, fuzz targets and benchmarks. It runs the production pipeline and shards, with clients
//! represented as byte strings. Log writes complete when the caller says so and are not stored. Run the steps one at a time, or all of them
//! with [`Server::settle`]:
//!
//! ```text
//! receive ── prepare ── publish ── apply ── act
//! ```

use super::work::{Done, Task};
use super::{Arrivals, Effect, Now, PeerNews, Pipeline, PipelineConfig, Tiding, Tree};
use crate::conn_id::ConnId;
use crate::handoff::committed::Committed;
use crate::handoff::message::next_record;
use crate::log::recovery::Recovered;
use crate::log::snapshot::SnapshotPointer;
use crate::log::{Journal, LogConfig, OpId};
use crate::sequencer::{Node, NodeConfig};
use crate::shard::{Action, Census, Replica, ReplicaConfig};
use crate::tree::State;
use crate::zab::Start;
use crate::zab::positions::Positions;
use crate::zk_learners::{Learners, LearnersConfig};
use falconer_wire::batch::{Batch, Position};
use falconer_wire::limits::LARGE_STEP_NODES;
use falconer_wire::record::{ConnectRequest, ConnectResponse};
use falconer_wire::request::Request;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

/// Wall-clock time at startup.
const WALL_MS: i64 = 1_000_000;

/// Configuration of a [`Server`].
pub struct Config {
    pub cluster: u128,
    /// The configuration of every shard; `shard` is overwritten for each.
    pub replica: ReplicaConfig,
    pub node: NodeConfig,
    /// The initial state.
    pub state: State,
    /// Whether to keep all committed batches for [`Server::batches`].
    pub keeps_batches: bool,
}

/// A client connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Client {
    pub shard: usize,
    pub conn: ConnId,
}

/// Records that a shard has submitted and the pipeline has not consumed.
#[derive(Default)]
struct Submitted {
    records: Vec<u8>,
    taken: usize,
}

/// A pipeline and its shards, driven step by step.
pub struct Server {
    pub pipeline: Pipeline,
    pub shards: Vec<Replica>,
    /// Serves ZooKeeper learners on the last core, if enabled by [`Server::expect_learners`].
    pub learners: Option<Learners>,
    pub now: Now,
    submitted: Vec<Submitted>,
    /// The log write in flight.
    write: Option<OpId>,
    /// Batches that each shard has yet to apply.
    published: Vec<VecDeque<Arc<Committed>>>,
    batches: Option<Vec<Arc<Batch>>>,
    received: HashMap<Client, Vec<u8>>,
    paused: HashSet<Client>,
    closed: HashSet<Client>,
    /// Clients that do not read.
    deaf: HashSet<Client>,
    /// Kerberos tokens for the caller to verify, in order.
    pub tokens: VecDeque<(Client, Vec<u8>)>,
    /// Background tasks queued while background work is suspended.
    stalled: Option<Vec<Task>>,
}

impl Submitted {
    fn add(&mut self, records: &mut Vec<u8>) {
        if self.is_empty() {
            self.records.clear();
            self.taken = 0;
            std::mem::swap(&mut self.records, records);
        } else {
            self.records.append(records);
        }
    }

    fn is_empty(&self) -> bool {
        self.taken == self.records.len()
    }
}

/// There are no other servers.
impl Arrivals for &mut [Submitted] {
    fn next_news(&mut self) -> Option<PeerNews> {
        None
    }

    fn refuse(&mut self, peer: u16, _: &'static str) {
        unreachable!("no link with server {peer}");
    }

    fn peek(&self, shard: usize, max: usize, mut see: impl FnMut(&[u8])) {
        let Submitted { records, taken } = &self[shard];
        std::iter::successors(next_record(&records[*taken..]), |(_, rest)| next_record(rest)).take(max).for_each(|(record, _)| see(record));
    }

    fn requests(&mut self, shard: usize, max: usize, mut take: impl FnMut(&[u8]) -> bool) {
        let Submitted { records, taken } = &mut self[shard];
        for _ in 0..max {
            let Some((record, rest)) = next_record(&records[*taken..]) else { return };
            *taken = records.len() - rest.len();
            if !take(record) {
                return;
            }
        }
    }
}

/// Runs a task against a disk that accepts every write and stores nothing.
fn forget(task: Task) -> Done {
    match task {
        Task::Job(_) => Done::Job(Ok(())),
        Task::Snapshot(cut) => Done::SnapshotWritten(Ok(SnapshotPointer { position: cut.position, bytes: 0, digest: 0 })),
        Task::Check(check) => check.run(),
        Task::Apply(step) => Done::Applied(step.apply()),
        Task::Replace(replacement) => Done::Replaced(replacement.make()),
        _ => unreachable!("a standalone server has no peers"),
    }
}

impl Server {
    pub fn start(config: Config) -> Server {
        let Config { cluster, replica, node, mut state, keeps_batches } = config;
        let view = state.publish();
        let shards: Vec<_> =
            (0..node.shards).map(|k| Replica::new(ReplicaConfig { shard: k as u16, ..replica.clone() }, view.clone())).collect();
        let tail = Position { zxid: state.applied(), chain: 0 };
        let found = Recovered::nothing(cluster, replica.server, tail);
        let start = Start { promise: found.promise(), positions: Positions::new([tail]), committed: tail.zxid, ..Start::fresh(cluster) };
        let (cores, large_step_nodes) = (shards.len(), Some(LARGE_STEP_NODES));
        let pipeline =
            PipelineConfig { boot: node.boot, server: replica.server, cores, alone: true, tick_ms: 1, hash_seed: 0, large_step_nodes };
        let journal = Journal::new(&found, LogConfig::default(), 0);
        let mut server = Server {
            pipeline: Pipeline::new(pipeline, Tree::new(state, tail), Node::new(node, start, 0), journal),
            submitted: shards.iter().map(|_| Submitted::default()).collect(),
            published: vec![VecDeque::new(); cores],
            shards,
            learners: None,
            now: Now { ms: 0, us: 0, wall_ms: WALL_MS },
            write: None,
            batches: keeps_batches.then(Vec::new),
            received: HashMap::new(),
            paused: HashSet::new(),
            closed: HashSet::new(),
            deaf: HashSet::new(),
            tokens: VecDeque::new(),
            stalled: None,
        };
        server.pipeline.begin(server.now);
        server.carry_out();
        server.settle();
        server
    }

    /// Accepts ZooKeeper learners on the last core, which must have no clients.
    pub fn expect_learners(&mut self, config: LearnersConfig) {
        let last = self.shards.last().expect("a server has at least one shard");
        self.learners = Some(Learners::new(config, last.state().clone()));
    }

    /// Returns all committed batches if `keeps_batches` is set.
    pub fn batches(&self) -> &[Arc<Batch>] {
        self.batches.as_deref().unwrap_or_default()
    }

    // ---- clients

    /// Opens a connection. A session created on it gets `entropy` as its password.
    pub fn accept(&mut self, shard: usize, entropy: [u8; 16]) -> Client {
        let peer = "127.0.0.1:5000".parse().expect("an address");
        let conn = self.shards[shard].accept(peer, Census::default(), entropy).expect("no limit is reached");
        Client { shard, conn }
    }

    /// Creates a session (if `session` is 0) or resumes one. Returns its id, or 0 if the handshake is rejected.
    pub fn shake_hands(&mut self, client: Client, session: i64, password: &[u8; 16], timeout_ms: i32) -> i64 {
        let mut frame = Vec::new();
        ConnectRequest { protocol_version: 0, last_zxid_seen: 0, timeout_ms, session, password, read_only: Some(false) }.encode(&mut frame);
        self.receive(client, &frame);
        self.settle();
        let answer = self.take_received(client);
        answer.get(4..).and_then(|record| ConnectResponse::decode(record).ok()).map_or(0, |response| response.session)
    }

    /// Delivers bytes from a client. They are dropped if the connection is paused or closed.
    pub fn receive(&mut self, client: Client, bytes: &[u8]) {
        if !self.paused.contains(&client) && !self.is_closed(client) {
            self.shards[client.shard].receive(client.conn, bytes);
        }
    }

    pub fn send(&mut self, client: Client, xid: i32, request: &Request<'_>) {
        let mut frame = Vec::new();
        request.encode_frame(xid, &mut frame);
        self.receive(client, &frame);
    }

    /// Takes the bytes sent to the client since the last call.
    pub fn take_received(&mut self, client: Client) -> Vec<u8> {
        self.received.remove(&client).unwrap_or_default()
    }

    /// Sets whether the client reads its output.
    pub fn listen(&mut self, client: Client, listens: bool) {
        if !listens {
            self.deaf.insert(client);
        } else if self.deaf.remove(&client) && !self.is_closed(client) {
            let bytes = self.shards[client.shard].take_output(client.conn);
            self.shards[client.shard].sent(client.conn, bytes);
        }
    }

    /// Closes the client's end of the connection.
    pub fn hang_up(&mut self, client: Client) {
        if self.closed.insert(client) {
            self.shards[client.shard].closed(client.conn);
        }
        self.deaf.remove(&client);
    }

    pub fn is_closed(&self, client: Client) -> bool {
        self.closed.contains(&client)
    }

    // ---- steps

    /// Orders the shards' submitted requests, and starts a log write if none is in flight.
    pub fn prepare(&mut self) {
        for (submitted, shard) in self.submitted.iter_mut().zip(&mut self.shards) {
            submitted.add(shard.submits());
        }
        if let (Some(learners), Some(submitted)) = (&mut self.learners, self.submitted.last_mut()) {
            submitted.records.append(learners.submits());
        }
        self.turn();
    }

    /// Runs a pipeline iteration, and another whenever the `State` returns from a background task.
    fn turn(&mut self) {
        loop {
            self.pipeline.turn(&mut &mut self.submitted[..], self.now);
            let was_busy = self.pipeline.is_busy();
            self.carry_out();
            if !was_busy || self.pipeline.is_busy() {
                return;
            }
        }
    }

    /// Completes all log writes and publishes their batches. Returns whether there were any.
    pub fn publish(&mut self) -> bool {
        let had_write = self.write.is_some();
        while let Some(op) = self.write.take() {
            self.pipeline.written(op, Ok(()), self.now);
            self.carry_out();
            self.turn();
        }
        had_write
    }

    /// Returns the batches that the shard has yet to apply.
    pub fn published(&self, shard: usize) -> impl Iterator<Item = &Arc<Committed>> {
        self.published[shard].iter()
    }

    /// Applies the published batches on one shard. Returns whether there were any.
    pub fn apply(&mut self, shard: usize) -> bool {
        let had_news = !self.published[shard].is_empty();
        if let Some(learners) = self.learners.as_mut().filter(|_| shard + 1 == self.shards.len()) {
            self.published[shard].iter().for_each(|committed| learners.apply(committed));
        }
        self.published[shard].drain(..).for_each(|committed| self.shards[shard].apply(&committed));
        had_news
    }

    /// Publishes all ordered writes and applies them on every shard.
    pub fn commit(&mut self) -> bool {
        let published = self.publish();
        (0..self.shards.len()).fold(published, |any, shard| self.apply(shard) | any)
    }

    /// Performs the shards' socket actions. Returns whether there was any work.
    pub fn act(&mut self) -> bool {
        let mut acted = false;
        for shard in 0..self.shards.len() {
            while let Some(action) = self.shards[shard].next_action() {
                acted = true;
                self.see_to(shard, action);
            }
            acted |= self.shards[shard].has_arrears();
            self.shards[shard].resume();
            if self.stalled.is_none()
                && let Some(read) = self.shards[shard].next_long_read()
            {
                acted = true;
                self.shards[shard].long_reply(read.answer());
            }
            acted |= !self.shards[shard].submits().is_empty();
            self.shards[shard].check_accounts();
        }
        acted
    }

    /// Repeats all steps until the server is idle.
    pub fn settle(&mut self) {
        loop {
            self.prepare();
            let moved = self.commit() | self.act();
            let asks_more = self.learners.as_mut().is_some_and(|learners| !learners.submits().is_empty());
            let takes_more = !self.pipeline.is_busy() && !self.submitted.iter().all(Submitted::is_empty);
            if !moved && !asks_more && !takes_more && self.pipeline.node().serves() {
                return;
            }
        }
    }

    /// Suspends background work while `meanwhile` runs, then runs until idle.
    pub fn without_background(&mut self, meanwhile: impl FnOnce(&mut Server)) {
        self.stalled = Some(Vec::new());
        meanwhile(self);
        self.stalled.take().into_iter().flatten().for_each(|task| self.pipeline.done(forget(task), self.now));
        self.settle();
    }

    /// Advances the clock and ticks the shards. The pipeline sees the new time in its next iteration.
    pub fn pass(&mut self, ms: u64) {
        self.now = Now { ms: self.now.ms + ms, us: self.now.us + ms * 1000, wall_ms: self.now.wall_ms + ms as i64 };
        for shard in &mut self.shards {
            shard.begin_turn(self.now.us);
            shard.tick();
        }
        if let Some(learners) = &mut self.learners {
            learners.begin_turn(self.now.ms);
            learners.tick();
        }
    }

    /// Advances the clock and runs until idle.
    pub fn wait(&mut self, ms: u64) {
        self.pass(ms);
        self.settle();
    }

    fn see_to(&mut self, shard: usize, action: Action) {
        let client = |conn| Client { shard, conn };
        match action {
            Action::Flush(conn) if self.deaf.contains(&client(conn)) => {}
            Action::Flush(conn) => {
                let bytes = self.shards[shard].take_output(conn);
                self.received.entry(client(conn)).or_default().extend_from_slice(&bytes);
                self.shards[shard].sent(conn, bytes);
            }
            Action::Close(conn) => {
                let bytes = self.shards[shard].take_last_output(conn);
                self.received.entry(client(conn)).or_default().extend_from_slice(&bytes);
                self.hang_up(client(conn));
            }
            Action::Kerberos(conn) => self.tokens.push_back((client(conn), self.shards[shard].kerberos_token(conn))),
            Action::FourLetter(conn, ..) => self.shards[shard].four_letter_answer(conn, "imok".into()),
            Action::Pause(conn) => {
                self.paused.insert(client(conn));
            }
            Action::Resume(conn) => {
                self.paused.remove(&client(conn));
            }
        }
    }

    /// Executes the pipeline's effects and delivers its shard messages.
    fn carry_out(&mut self) {
        while let Some(effect) = self.pipeline.next_effect() {
            match effect {
                Effect::Write { op, .. } => self.write = Some(op),
                Effect::Work(task) if let Some(stalled) = &mut self.stalled => stalled.push(task),
                Effect::Work(task) => self.pipeline.done(forget(task), self.now),
                Effect::Members(_) => {}
                _ => unreachable!("a standalone server has no peers, and this disk never fails"),
            }
        }
        while let Some(tiding) = self.pipeline.tiding() {
            match tiding {
                Tiding::Answer { shard, message } => match &mut self.learners {
                    Some(learners) if usize::from(*shard) + 1 == self.shards.len() => learners.down(*message),
                    _ => self.shards[usize::from(*shard)].down(*message),
                },
                Tiding::Batch(committed) => {
                    self.published.iter_mut().for_each(|waiting| waiting.push_back(committed.clone()));
                    self.batches.iter_mut().for_each(|batches| batches.extend(committed.batch().cloned()));
                }
            }
            self.pipeline.told();
        }
    }
}
