//! A running server in the simulator: the production pipeline and shards, with queues in place of rings, mailboxes and background threads.
//! External effects are emitted as [`Out`]. It accesses the disk only to start and to load snapshots.

use crate::links::PeerLinks;
use crate::model::access::{self, SUPER};
use falconer_core::acl::AuthConfig;
use falconer_core::conn_id::ConnId;
use falconer_core::handoff::committed::Committed;
use falconer_core::handoff::message::{Down, next_record};
use falconer_core::log::recovery::Recovered;
use falconer_core::log::snapshot::SnapshotPointer;
use falconer_core::log::{Frame, Journal, LogConfig, OpId};
use falconer_core::pipeline::work::{Done, Lane, Task, Worker};
use falconer_core::pipeline::{Arrivals, Effect, LoadError, Now, Order, PeerNews, Pipeline, PipelineConfig, Tiding, Tree, load_state};
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::{LocalConfig, MembersConfig, Node, NodeConfig, WaitingConfig};
use falconer_core::shard::{Action, LongRead, Replica, ReplicaConfig};
use falconer_core::testing::disk::SimDisk;
use falconer_core::tree::View;
use falconer_core::zab::message::Outgoing;
use falconer_core::zab::positions::Positions;
use falconer_core::zab::{Start, ZabConfig};
use falconer_wire::batch::{Batch, Position};
use falconer_wire::limits::{COMMIT_RING_SLOTS, DISK_LAG_BYTES_MAX, LARGE_STEP_NODES, PEER_WINDOW_BYTES, READ_WORK_MAX, TURN_WORK_MAX};
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// Interval of shard reports to the pipeline and of session checks.
const TICK_MS: u64 = 50;
/// A fixed seed keeps the tree layout deterministic.
const HASH_SEED: u64 = 0;

/// The settings of a server that differ between runs.
#[derive(Clone, Debug)]
pub struct Settings {
    pub server: u16,
    /// See [`ZabConfig::version`].
    pub version: u16,
    /// The configured membership; `None` for a standalone server.
    pub members: Option<Members>,
    /// Clients may reconfigure the ensemble.
    pub reconfigures: bool,
    pub shards: usize,
    pub election_timeout_ms: u64,
    pub counter_max: u32,
    pub snapshot_txns: u64,
    pub linearizable_reads: bool,
    pub local_sessions: bool,
    /// See [`ZabConfig::relays`].
    pub relays: bool,
    /// Uses very small queue limits.
    pub tight: bool,
    /// See [`crate::plan::Plan::small_writes`].
    pub small_writes: bool,
    /// See [`crate::plan::Plan::offloads`].
    pub offloads: bool,
    /// Persists watermarks frequently and retains logs for lagging peers. Otherwise more syncs use snapshots.
    pub takes_notes: bool,
    pub seed: u64,
}

/// An effect that the world performs for a process.
pub enum Out {
    Send {
        peer: u16,
        message: Outgoing,
    },
    Disconnect {
        peer: u16,
        why: &'static str,
    },
    /// A batch was appended to the log.
    Took(Arc<Batch>),
    /// The log was truncated.
    Truncated(Position),
    Published(Arc<Batch>),
    /// This snapshot replaced the log.
    Installed(SnapshotPointer),
    /// The disk has lost acknowledged writes and must be quarantined.
    SetAside,
    StartAgain,
    /// Bytes for a client. `close` closes the connection after them.
    Client {
        shard: usize,
        conn: ConnId,
        bytes: Vec<u8>,
        close: bool,
    },
    /// The disk failed: the process ends.
    Died,
}

/// A write to the log that the disk has not confirmed.
pub struct Write {
    pub op: OpId,
    pub slot: u32,
    pub offset: u64,
    pub frame: Frame,
}

/// A message from another thread to the pipeline.
pub enum Notice {
    Done(Done),
    Evicted,
    Answered,
    Swapped,
}

/// A background thread.
pub struct Thread {
    pub tasks: VecDeque<Task>,
    /// The first task is running.
    pub busy: bool,
    pub worker: Worker<Rc<SimDisk>>,
}

pub struct Shard {
    pub replica: Replica,
    /// Batches of `published` already passed.
    applied: usize,
    answers: VecDeque<Down>,
    orders: VecDeque<Order>,
    /// Answered in the next loop iteration, after the batches committed by then.
    long_read: Option<LongRead>,
    /// Bytes received from clients, by connection.
    pub inbox: VecDeque<(ConnId, Vec<u8>)>,
    next_tick_ms: u64,
    /// The pipeline is waiting for this shard to drain its responses.
    parting: bool,
    /// Time of the shard's next loop iteration, in µs.
    pub turn_us: Option<u64>,
}

/// A simulated server process.
pub struct Process {
    pub incarnation: u64,
    /// See [`ZabConfig::version`].
    pub reads: u16,
    pub shards: Vec<Shard>,
    pub pipeline: Pipeline,
    published: Vec<Arc<Committed>>,
    /// Batches that a shard may be behind.
    ring_slots: usize,
    /// The zxid of the last [`Out::Published`].
    reported: Zxid,
    /// Requests on their way to the pipeline, by shard.
    requests: Vec<VecDeque<Vec<u8>>>,
    pub write: Option<Write>,
    /// A write is in flight.
    pub writing: bool,
    pub threads: BTreeMap<Lane, Thread>,
    /// The last durable batch and promised epoch reported to the invariant checker.
    pub medium: (Position, u32),
    pub notices: VecDeque<Notice>,
    pub links: PeerLinks,
    /// Time of the pipeline's next loop iteration, in µs.
    pub turn_us: Option<u64>,
    pub outs: Vec<Out>,
    /// A graceful stop was requested.
    pub stops: bool,
}

/// The inputs pending for the pipeline's next loop iteration.
struct Waiting<'a> {
    links: &'a mut PeerLinks,
    requests: &'a mut [VecDeque<Vec<u8>>],
    outs: &'a mut Vec<Out>,
}

impl Arrivals for Waiting<'_> {
    fn next_news(&mut self) -> Option<PeerNews> {
        self.links.next_news()
    }

    fn refuse(&mut self, peer: u16, why: &'static str) {
        self.links.close(peer);
        self.outs.push(Out::Disconnect { peer, why });
    }

    fn peek(&self, shard: usize, max: usize, see: impl FnMut(&[u8])) {
        self.requests[shard].iter().take(max).map(Vec::as_slice).for_each(see);
    }

    fn requests(&mut self, shard: usize, max: usize, mut take: impl FnMut(&[u8]) -> bool) {
        for _ in 0..max {
            let Some(record) = self.requests[shard].pop_front() else { return };
            if !take(&record) {
                return;
            }
        }
    }
}

impl Process {
    /// Starts from the recovered state, loading the tree up to the known commit zxid.
    pub fn start(settings: &Settings, disk: &Rc<SimDisk>, found: &Recovered, incarnation: u64, now: Now) -> Result<Process, LoadError> {
        let boot = found.run();
        let committed = found.committed;
        let known = found.positions().iter().copied().chain(found.snapshot.map(|s| s.position));
        let position = known.into_iter().find(|p| p.zxid == committed).expect("what is committed is a batch end");
        let tree = Tree::new(load_state(disk, found, committed, HASH_SEED, |_| ())?, position);
        let replica = replica_config(settings, boot);
        let shard = |k| Shard {
            replica: Replica::new(ReplicaConfig { shard: k as u16, ..replica.clone() }, tree.view().clone()),
            applied: 0,
            answers: VecDeque::new(),
            orders: VecDeque::new(),
            long_read: None,
            inbox: VecDeque::new(),
            next_tick_ms: 0,
            parting: false,
            turn_us: None,
        };
        let shards = (0..settings.shards).map(shard).collect();
        let journal = Journal::new(found, log_config(settings), u128::from(settings.seed) + u128::from(boot));
        let pending = found.pending(disk, committed)?;
        let start = Start {
            promise: found.promise(),
            positions: Positions::new(found.positions().iter().copied()),
            committed,
            pending: pending.into_iter().map(Arc::new).collect(),
            snapshot: found.snapshot,
            incarnation: found.superblock.incarnation,
            after_damage: found.superblock.after_damage,
            founds: found.superblock.founds,
            hole: found.hole.clone(),
            seen: found.superblock.seen.to_vec(),
        };
        let thread = |lane| (lane, Thread { tasks: VecDeque::new(), busy: false, worker: Worker::new(disk.clone()) });
        let known = tree.view().members().and_then(|text| Members::parse(text).ok());
        let node = Node::new(node_config(settings, boot, known), start, now.ms);
        let medium = (journal.durable(), journal.superblock().promise().epoch);
        let mut process = Process {
            incarnation,
            reads: settings.version,
            shards,
            pipeline: Pipeline::new(pipeline_config(settings, boot), tree, node, journal),
            published: Vec::new(),
            reported: Zxid::ZERO,
            ring_slots: if settings.tight { 4 } else { COMMIT_RING_SLOTS },
            requests: vec![VecDeque::new(); settings.shards],
            write: None,
            writing: false,
            threads: Lane::ALL.into_iter().map(thread).collect(),
            medium,
            notices: VecDeque::new(),
            links: PeerLinks::default(),
            turn_us: None,
            outs: Vec::new(),
            stops: false,
        };
        process.pipeline.begin(now);
        process.carry_out();
        Ok(process)
    }

    /// The background thread for these tasks.
    pub fn thread(&mut self, lane: Lane) -> &mut Thread {
        self.threads.get_mut(&lane).expect("every lane has one")
    }

    /// Begins a graceful stop (SIGTERM): transfers leadership, sends pending responses and drains the pipeline. The caller polls for
    /// completion.
    pub fn stop(&mut self, now: Now) {
        self.stops = true;
        self.pipeline.stop(now);
        self.carry_out();
    }

    // ---- a shard

    /// Takes responses, then applies published batches. The order matters: responses belong between transactions.
    fn hear(&mut self, k: usize, now_ms: u64, mut applied: impl FnMut(&View)) {
        let shard = &mut self.shards[k];
        shard.replica.begin_turn(now_ms * 1000);
        while let Some(message) = shard.answers.pop_front() {
            shard.replica.down(message);
        }
        while let Some(committed) = self.published.get(shard.applied) {
            shard.replica.apply(committed);
            shard.applied += 1;
            applied(shard.replica.state());
        }
    }

    /// Whether shard `k` has pending input.
    pub fn has_news(&self, k: usize) -> bool {
        let shard = &self.shards[k];
        shard.applied < self.published.len() || !shard.answers.is_empty() || !shard.orders.is_empty() || shard.long_read.is_some()
    }

    /// Runs one loop iteration of a shard. Returns true if the pipeline has new input.
    pub fn shard_turn(&mut self, k: usize, now_ms: u64, applied: impl FnMut(&View)) -> bool {
        self.hear(k, now_ms, applied);
        while let Some(order) = self.shards[k].orders.pop_front() {
            self.obey(k, order);
        }
        let shard = &mut self.shards[k];
        while let Some((conn, bytes)) = shard.inbox.pop_front() {
            shard.replica.receive(conn, &bytes);
        }
        if let Some(read) = shard.long_read.take() {
            shard.replica.long_reply(read.answer());
        }
        if now_ms >= shard.next_tick_ms {
            shard.next_tick_ms = now_ms + TICK_MS;
            shard.replica.tick();
        }
        self.act(k);
        !self.requests[k].is_empty() || !self.notices.is_empty() || self.pipeline.tiding().is_some() || self.shards[k].long_read.is_some()
    }

    fn obey(&mut self, k: usize, order: Order) {
        let shard = &mut self.shards[k];
        match order {
            Order::Evict => {
                shard.replica.evict();
                self.notices.push_back(Notice::Evicted);
            }
            Order::Leave => {
                shard.parting = true;
                shard.replica.leave();
            }
            Order::Swap(view) => {
                shard.replica.replace_state(view);
                self.notices.push_back(Notice::Swapped);
            }
        }
    }

    fn act(&mut self, k: usize) {
        let shard = &mut self.shards[k];
        let requests = &mut self.requests[k];
        shard.submit(requests);
        shard.replica.resume();
        shard.submit(requests);
        while let Some(action) = shard.replica.next_action() {
            let (conn, close) = match action {
                Action::Flush(conn) => (conn, false),
                Action::Close(conn) => (conn, true),
                Action::Pause(_) | Action::Resume(_) | Action::FourLetter(..) | Action::Kerberos(_) => continue,
            };
            let bytes = if close { shard.replica.take_last_output(conn) } else { shard.replica.take_output(conn) };
            self.outs.push(Out::Client { shard: k, conn, bytes: bytes.clone(), close });
            shard.replica.sent(conn, bytes);
            if close {
                shard.replica.closed(conn);
            }
            shard.submit(requests);
        }
        shard.long_read = shard.long_read.take().or_else(|| shard.replica.next_long_read());
        if shard.replica.conns().next().is_none() && std::mem::take(&mut shard.parting) {
            self.notices.push_back(Notice::Answered);
        }
        shard.replica.check_accounts();
    }

    // ---- the pipeline

    /// Runs one loop iteration of the pipeline.
    pub fn pipeline_turn(&mut self, now: Now, applied: impl FnMut(&View)) {
        self.hear(0, now.ms, applied);
        while let Some(notice) = self.notices.pop_front() {
            match notice {
                Notice::Done(done) => self.pipeline.done(done, now),
                Notice::Evicted => self.pipeline.evicted(),
                Notice::Answered => self.pipeline.answered(now),
                Notice::Swapped => self.pipeline.swapped(now),
            }
            self.carry_out();
        }
        self.act(0);
        let Process { pipeline, links, requests, outs, .. } = self;
        pipeline.turn(&mut Waiting { links, requests, outs }, now);
        self.carry_out();
        self.links.end_turn();
    }

    /// Performs the pipeline's effects that stay within the process.
    pub fn carry_out(&mut self) {
        while let Some(effect) = self.pipeline.next_effect() {
            match effect {
                Effect::Write { op, slot, offset, frame } => {
                    self.outs.extend(frame.batches().iter().cloned().map(Out::Took));
                    self.write = Some(Write { op, slot, offset, frame });
                }
                // Simulated servers are always fully meshed.
                Effect::Members(_) => {}
                Effect::Send { peer, message } => self.outs.push(Out::Send { peer, message }),
                Effect::Disconnect { peer, why } => {
                    self.links.close(peer);
                    self.outs.push(Out::Disconnect { peer, why });
                }
                Effect::Work(task) => {
                    if let Task::Load { pointer, .. } = &task {
                        self.outs.push(Out::Installed(*pointer));
                    }
                    self.threads.get_mut(&task.lane()).expect("every lane has a thread").tasks.push_back(task);
                }
                Effect::TellAll(order) => self.shards.iter_mut().for_each(|shard| shard.orders.push_back(order.clone())),
                Effect::SetAside => self.outs.push(Out::SetAside),
                Effect::StartAgain => self.outs.push(Out::StartAgain),
                Effect::Fatal(_) => self.outs.push(Out::Died),
            }
        }
        // The log may say that a batch is committed before it is applied.
        for batch in self.pipeline.untold() {
            if batch.position().zxid > self.reported {
                self.reported = batch.position().zxid;
                self.outs.push(Out::Published(batch.clone()));
            }
        }
        while let Some(tiding) = self.pipeline.tiding() {
            match tiding {
                Tiding::Answer { shard, message } => self.shards[usize::from(*shard)].answers.push_back(*message),
                Tiding::Batch(committed) => {
                    let slowest = self.shards.iter().map(|shard| shard.applied).min().expect("a server has a shard");
                    if self.published.len() - slowest >= self.ring_slots {
                        return;
                    }
                    self.published.push(committed.clone());
                }
            }
            self.pipeline.told();
        }
    }
}

impl Shard {
    /// Moves the shard's submitted requests into the ring, record by record.
    fn submit(&mut self, ring: &mut VecDeque<Vec<u8>>) {
        let submits = std::mem::take(self.replica.submits());
        let mut rest = &submits[..];
        while let Some((record, behind)) = next_record(rest) {
            ring.push_back(record.to_vec());
            rest = behind;
        }
    }
}

fn auth_config() -> AuthConfig {
    AuthConfig { digest_enabled: true, super_digest: Some(access::digest_id(SUPER)), ..AuthConfig::default() }
}

fn pipeline_config(settings: &Settings, boot: u32) -> PipelineConfig {
    let (server, cores, alone) = (settings.server, settings.shards, settings.members.is_none());
    PipelineConfig { boot, server, cores, alone, tick_ms: TICK_MS, hash_seed: HASH_SEED, large_step_nodes: settings.offloads.then_some(1) }
}

fn log_config(settings: &Settings) -> LogConfig {
    let defaults = LogConfig::default();
    LogConfig {
        slots: 3,
        slots_for_peers: if settings.takes_notes { defaults.slots_for_peers } else { 3 },
        write_bytes_max: if settings.small_writes { 0 } else { defaults.write_bytes_max },
        snapshot_payload_bytes: 1 << 30,
        snapshot_txns: settings.snapshot_txns,
        ..defaults
    }
}

fn replica_config(settings: &Settings, boot: u32) -> ReplicaConfig {
    let alone = settings.members.is_none();
    let Settings { server, linearizable_reads, local_sessions, .. } = *settings;
    let (read_work_max, event_work_max) = if settings.offloads { (0, 0) } else { (READ_WORK_MAX, TURN_WORK_MAX) };
    ReplicaConfig {
        server,
        boot,
        alone,
        read_work_max,
        event_work_max,
        auth: auth_config(),
        linearizable_reads,
        local_sessions,
        ..ReplicaConfig::default()
    }
}

/// See [`Settings::tight`].
pub fn waiting_config(tight: bool) -> WaitingConfig {
    match tight {
        true => WaitingConfig { proposed_bytes_max: 32 << 10, forwarded_bytes_max: 400, parked_bytes_max: 2 << 10 },
        false => WaitingConfig::default(),
    }
}

fn zab_config(settings: &Settings, boot: u32, members: &MembersConfig) -> ZabConfig {
    let election_timeout_ms = settings.election_timeout_ms;
    let (ensemble, ensemble_since) = members.at_start(settings.server);
    ZabConfig {
        version: settings.version,
        ensemble_since,
        seed: settings.seed ^ u64::from(boot),
        election_timeout_ms,
        heartbeat_ms: election_timeout_ms / 6,
        remember_every_ms: if settings.takes_notes { 150 } else { 10_000 },
        join_stall_ms: 10 * settings.election_timeout_ms,
        ack_stall_ms: 5 * settings.election_timeout_ms,
        relays: settings.relays,
        relay_seats: 1,
        // Only where it matters: runs are short.
        bootstrap_delay_ms: if settings.members.as_ref().is_some_and(|members| members.servers().len() == 1) { 400 } else { 0 },
        disk_lag_bytes_max: if settings.tight { 64 << 10 } else { DISK_LAG_BYTES_MAX },
        peer_window_bytes: if settings.tight { 8 << 10 } else { PEER_WINDOW_BYTES },
        ..ZabConfig::new(settings.server, ensemble)
    }
}

fn node_config(settings: &Settings, boot: u32, known: Option<Members>) -> NodeConfig {
    let members = MembersConfig { configured: settings.members.clone(), known, may_change: settings.reconfigures };
    let lists_members = settings.members.is_some();
    NodeConfig {
        boot,
        counter_max: settings.counter_max,
        large_step_nodes: if settings.offloads { 1 } else { LARGE_STEP_NODES },
        waiting: waiting_config(settings.tight),
        local: LocalConfig { enabled: settings.local_sessions, upgrading: true, sessions_max: 0 },
        prepare: PrepareConfig { auth: auth_config(), extended_types_enabled: true, lists_members, ..PrepareConfig::default() },
        zab: zab_config(settings, boot, &members),
        members,
        ..NodeConfig::alone(settings.server, settings.shards)
    }
}
