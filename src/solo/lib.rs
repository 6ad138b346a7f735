//! A single-threaded standalone server for tests, fuzz targets and benchmarks. It runs the
//! production pipeline and shards, with clients represented as byte strings. Log writes complete
//! when the caller says so and are not stored. Run the steps one at a time, or all of them with
//! [`SoloServer::settle`]:
//!
//! ```text
//! receive ── prepare ── publish ── apply ── act
//! ```

use falconer_core::conn_id::ConnId;
use falconer_core::feed::FeedHub;
use falconer_core::handoff::committed::CommittedBatch;
use falconer_core::handoff::lease::ServerLease;
use falconer_core::integrity::IntegrityConfig;
use falconer_core::pipeline::PipelineParts;
use falconer_core::pipeline::submit_queues::SubmitQueues;
use falconer_core::pipeline::work::{BackgroundTask, TaskResult};
use falconer_core::pipeline::{
    AppliedTree, ClockReading, Pipeline, PipelineConfig, PipelineEffect, ShardMessage,
};
use falconer_core::pipeline::{ApplyStageOptions, LoadPermit};
use falconer_core::sequencer::SequencerConfig;
use falconer_core::shard::{ConnectionCounts, Shard, ShardAction, ShardConfig, ShardShared};
use falconer_log::recovery::RecoveredLog;
use falconer_log::snapshot::SnapshotPointer;
use falconer_log::{LogConfig, LogWriteId};
use falconer_tree::TreeState;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::LARGE_STEP_NODES;
use falconer_wire::record::{ConnectRequest, ConnectResponse};
use falconer_wire::request::Request;
use falconer_zab::ZabStartState;
use falconer_zab::positions::Positions;
use falconer_zookeeper::learners::{ZkLearners, ZkLearnersConfig};
pub use inline_tree::InlineTree;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

/// Wall-clock time at startup.
const WALL_MS: i64 = 1_000_000;

/// Configuration of a [`SoloServer`].
pub struct SoloConfig {
    pub cluster: u128,
    /// The configuration of every shard; `shard` is overwritten for each.
    pub shard: ShardConfig,
    pub sequencer: SequencerConfig,
    pub integrity: IntegrityConfig,
    /// It has no archive, because the log is not stored.
    pub feed: Arc<FeedHub>,
    /// The initial state.
    pub state: TreeState,
    /// Whether to keep all committed batches for [`SoloServer::batches`].
    pub keeps_batches: bool,
}

impl SoloConfig {
    /// Returns the configuration of an empty server without optional features.
    pub fn new(shard: ShardConfig, sequencer: SequencerConfig) -> SoloConfig {
        SoloConfig {
            cluster: 1,
            shard,
            sequencer,
            integrity: IntegrityConfig::default(),
            feed: Arc::default(),
            state: TreeState::new(false),
            keeps_batches: false,
        }
    }
}

/// A client connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SoloClient {
    pub shard: usize,
    pub conn: ConnId,
}

/// A pipeline and its shards, driven step by step.
pub struct SoloServer {
    pub pipeline: Pipeline,
    pub shards: Vec<Shard>,
    /// Serves ZooKeeper learners on the last core, if enabled by [`SoloServer::expect_learners`].
    pub learners: Option<ZkLearners>,
    pub now: ClockReading,
    submitted: SubmitQueues,
    /// The log write in flight.
    write: Option<LogWriteId>,
    /// Batches that each shard has yet to apply.
    published: Vec<VecDeque<Arc<CommittedBatch>>>,
    batches: Option<Vec<Arc<Batch>>>,
    received: HashMap<SoloClient, Vec<u8>>,
    paused: HashSet<SoloClient>,
    closed: HashSet<SoloClient>,
    /// Clients that do not read.
    not_reading: HashSet<SoloClient>,
    /// Kerberos tokens for the caller to verify, in order.
    pub tokens: VecDeque<(SoloClient, Vec<u8>)>,
    /// Background tasks queued while background work is suspended.
    stalled: Option<Vec<BackgroundTask>>,
}

/// Runs a task against a disk that accepts every write and stores nothing.
fn run_without_disk(task: BackgroundTask) -> TaskResult {
    match task {
        BackgroundTask::Job(_) => TaskResult::Job(Ok(())),
        BackgroundTask::Snapshot(cut) => TaskResult::SnapshotWritten(Ok(SnapshotPointer {
            position: cut.position.0,
            bytes: 0,
            digest: 0,
        })),
        // A standalone server without a core for the stage sends it only single jobs.
        BackgroundTask::Stage(task) => TaskResult::Staged(task.run(&mut None)),
        BackgroundTask::Replace(replacement) => TaskResult::Replaced(replacement.make()),
        _ => unreachable!("a standalone server has no peers"),
    }
}

impl SoloServer {
    pub fn start(config: SoloConfig) -> SoloServer {
        SoloServer::start_with(config, |_| ())
    }

    /// Starts a server, after `adjust` has changed what each shard starts with.
    fn start_with(config: SoloConfig, adjust: impl Fn(&mut ShardShared)) -> SoloServer {
        let SoloConfig {
            cluster,
            shard: shard_config,
            sequencer: sequencer_config,
            integrity,
            feed,
            mut state,
            keeps_batches,
        } = config;
        let view = state.publish();
        let lease = Arc::<ServerLease>::default();
        let tail = LogPosition {
            zxid: state.applied(),
            chain: 0,
        };
        let found = RecoveredLog::nothing(cluster, shard_config.server, tail);
        let start = ZabStartState {
            promise: found.promise(),
            positions: Positions::new([tail]),
            committed: tail.zxid,
            ..ZabStartState::fresh(cluster)
        };
        let cores = sequencer_config.shards;
        let large_step_nodes = Some(LARGE_STEP_NODES);
        let pipeline = PipelineConfig {
            boot: sequencer_config.boot,
            server: shard_config.server,
            cores,
            is_standalone: true,
            tick_ms: 1,
            hash_seed: 0,
            large_step_nodes,
            commit_window_us: 0,
            apply_stage: ApplyStageOptions::default(),
        };
        let parts = PipelineParts {
            config: pipeline,
            sequencer: sequencer_config,
            log: LogConfig::default(),
            integrity,
            recovered: &found,
            start,
            tree: AppliedTree::new(state, tail),
            seed: 0,
            feed: feed.clone(),
            lease: lease.clone(),
            load_permit: LoadPermit::default(),
        };
        let pipeline = Pipeline::new(parts, 0);

        let shard = |k| {
            let config = ShardConfig {
                shard: k as u16,
                ..shard_config.clone()
            };
            let mut shared = ShardShared {
                budgets: Arc::default(),
                feed: feed.clone(),
                lease: lease.clone(),
            };
            adjust(&mut shared);
            Shard::new(config, view.clone(), shared)
        };
        let shards = (0..cores).map(shard).collect();
        let mut server = SoloServer {
            pipeline,
            submitted: SubmitQueues::new(cores),
            published: vec![VecDeque::new(); cores],
            shards,
            learners: None,
            now: ClockReading {
                ms: 0,
                us: 0,
                wall_ms: WALL_MS,
            },
            write: None,
            batches: keeps_batches.then(Vec::new),
            received: HashMap::new(),
            paused: HashSet::new(),
            closed: HashSet::new(),
            not_reading: HashSet::new(),
            tokens: VecDeque::new(),
            stalled: None,
        };

        server.pipeline.begin(server.now);
        server.execute_effects();
        server.settle();
        server
    }

    /// Accepts ZooKeeper learners on the last core, which must have no clients.
    pub fn expect_learners(&mut self, config: ZkLearnersConfig) {
        let last = self.shards.last().expect("a server has at least one shard");
        self.learners = Some(ZkLearners::new(config, last.state().clone()));
    }

    /// Returns all committed batches if `keeps_batches` is set.
    pub fn batches(&self) -> &[Arc<Batch>] {
        self.batches.as_deref().unwrap_or_default()
    }

    // ---- clients

    /// Opens a connection. A session created on it gets `entropy` as its password.
    pub fn accept(&mut self, shard: usize, entropy: [u8; 16]) -> SoloClient {
        let peer = "127.0.0.1:5000".parse().expect("an address");
        let conn = self.shards[shard]
            .accept(peer, ConnectionCounts::default(), entropy)
            .expect("no limit is reached");
        SoloClient { shard, conn }
    }

    /// Creates a session (if `session` is 0) or resumes one. Returns its id, or 0 if the handshake
    /// is rejected.
    pub fn shake_hands(
        &mut self,
        client: SoloClient,
        session: i64,
        password: &[u8; 16],
        timeout_ms: i32,
    ) -> i64 {
        let mut frame = Vec::new();
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout_ms,
            session,
            password,
            read_only: Some(false),
        }
        .encode(&mut frame);
        self.receive(client, &frame);
        self.settle();
        let answer = self.take_received(client);
        answer
            .get(4..)
            .and_then(|record| ConnectResponse::decode(record).ok())
            .map_or(0, |response| response.session)
    }

    /// Delivers bytes from a client. They are dropped if the connection is paused or closed.
    pub fn receive(&mut self, client: SoloClient, bytes: &[u8]) {
        if !self.paused.contains(&client) && !self.is_closed(client) {
            self.shards[client.shard].receive(client.conn, bytes);
        }
    }

    pub fn send(&mut self, client: SoloClient, xid: i32, request: &Request<'_>) {
        let mut frame = Vec::new();
        request.encode_frame(xid, &mut frame);
        self.receive(client, &frame);
    }

    /// Takes the bytes sent to the client since the last call.
    pub fn take_received(&mut self, client: SoloClient) -> Vec<u8> {
        self.received.remove(&client).unwrap_or_default()
    }

    /// Sets whether the client reads its output.
    pub fn listen(&mut self, client: SoloClient, listens: bool) {
        if !listens {
            self.not_reading.insert(client);
        } else if self.not_reading.remove(&client) && !self.is_closed(client) {
            let bytes = self.shards[client.shard].take_output(client.conn);
            self.shards[client.shard].sent(client.conn, bytes);
        }
    }

    /// Closes the client's end of the connection.
    pub fn hang_up(&mut self, client: SoloClient) {
        if self.closed.insert(client) {
            self.shards[client.shard].closed(client.conn);
        }
        self.not_reading.remove(&client);
    }

    pub fn is_closed(&self, client: SoloClient) -> bool {
        self.closed.contains(&client)
    }

    // ---- steps

    /// Orders the shards' submitted requests, and starts a log write if none is in flight.
    pub fn prepare(&mut self) {
        for (index, shard) in self.shards.iter_mut().enumerate() {
            while shard.has_submits() {
                self.submitted.add(index, shard.submits());
            }
        }
        if let Some(learners) = &mut self.learners {
            self.submitted
                .add(self.shards.len() - 1, learners.submits());
        }
        self.run_iteration();
    }

    /// Runs a pipeline iteration, and another whenever the `TreeState` returns from a background
    /// task.
    fn run_iteration(&mut self) {
        loop {
            self.pipeline
                .run_iteration(&mut self.submitted.inputs(), self.now);
            let was_busy = self.pipeline.is_busy();
            self.execute_effects();
            if !was_busy || self.pipeline.is_busy() {
                return;
            }
        }
    }

    /// Completes all log writes and publishes their batches. Returns whether there were any.
    pub fn publish(&mut self) -> bool {
        let had_write = self.write.is_some();
        while let Some(op) = self.write.take() {
            self.pipeline.on_log_written(op, Ok(()), self.now);
            self.execute_effects();
            self.run_iteration();
        }
        had_write
    }

    /// Returns the batches that the shard has yet to apply.
    pub fn published(&self, shard: usize) -> impl Iterator<Item = &Arc<CommittedBatch>> {
        self.published[shard].iter()
    }

    /// Applies the published batches on one shard. Returns whether there were any.
    pub fn apply(&mut self, shard: usize) -> bool {
        let had_commits = !self.published[shard].is_empty();
        if let Some(learners) = self
            .learners
            .as_mut()
            .filter(|_| shard + 1 == self.shards.len())
        {
            for committed in &self.published[shard] {
                learners.apply(committed);
            }
        }
        for committed in self.published[shard].drain(..) {
            self.shards[shard].apply(&committed);
            if let Some(batch) = Arc::into_inner(committed)
                .and_then(CommittedBatch::into_batch)
                .and_then(Arc::into_inner)
            {
                self.pipeline.recycle(batch);
            }
        }
        had_commits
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
                self.perform_action(shard, action);
            }
            acted |= self.shards[shard].has_event_backlog();
            self.shards[shard].resume();
            if self.stalled.is_none()
                && let Some(read) = self.shards[shard].next_long_read()
            {
                acted = true;
                self.shards[shard].long_reply(read.answer());
            }
            acted |= !self.shards[shard].submits().is_empty();
            // Benchmarks must not measure these checks.
            if cfg!(debug_assertions) {
                self.shards[shard].check_accounts();
            }
        }
        acted
    }

    /// Repeats all steps until the server is idle.
    pub fn settle(&mut self) {
        loop {
            self.prepare();
            let moved = self.commit() | self.act();
            let has_submits = self
                .learners
                .as_mut()
                .is_some_and(|learners| !learners.submits().is_empty());
            let takes_more = !self.pipeline.is_busy() && !self.submitted.is_empty();
            if !moved && !has_submits && !takes_more && self.pipeline.sequencer().serves() {
                return;
            }
        }
    }

    /// Suspends background work while `meanwhile` runs, then runs until idle.
    #[cfg(test)]
    pub(crate) fn without_background(&mut self, meanwhile: impl FnOnce(&mut SoloServer)) {
        self.stalled = Some(Vec::new());
        meanwhile(self);
        for task in self.stalled.take().into_iter().flatten() {
            self.pipeline.on_task_done(run_without_disk(task), self.now);
        }
        self.settle();
    }

    /// Advances the clock and ticks the shards. The pipeline sees the new time in its next
    /// iteration.
    pub fn pass(&mut self, ms: u64) {
        self.now = ClockReading {
            ms: self.now.ms + ms,
            us: self.now.us + ms * 1000,
            wall_ms: self.now.wall_ms + ms as i64,
        };
        for shard in &mut self.shards {
            shard.begin_iteration(self.now.us);
            shard.tick();
        }
        if let Some(learners) = &mut self.learners {
            learners.begin_iteration(self.now.ms);
            learners.tick();
        }
    }

    /// Advances the clock and runs until idle.
    pub fn wait(&mut self, ms: u64) {
        self.pass(ms);
        self.settle();
    }

    fn perform_action(&mut self, shard: usize, action: ShardAction) {
        let client = |conn| SoloClient { shard, conn };
        match action {
            ShardAction::Flush(conn) if self.not_reading.contains(&client(conn)) => {}
            ShardAction::Flush(conn) => {
                let bytes = self.shards[shard].take_output(conn);
                self.received
                    .entry(client(conn))
                    .or_default()
                    .extend_from_slice(&bytes);
                self.shards[shard].sent(conn, bytes);
            }
            ShardAction::Close(conn) => {
                let bytes = self.shards[shard].take_last_output(conn);
                self.received
                    .entry(client(conn))
                    .or_default()
                    .extend_from_slice(&bytes);
                self.hang_up(client(conn));
            }
            // Every shard runs in every round.
            ShardAction::WakeShard(_) => {}
            ShardAction::Kerberos(conn) => self
                .tokens
                .push_back((client(conn), self.shards[shard].kerberos_token(conn))),
            ShardAction::FourLetter(conn, ..) => {
                self.shards[shard].four_letter_response(conn, "imok".into())
            }
            ShardAction::Pause(conn) => {
                self.paused.insert(client(conn));
            }
            ShardAction::Resume(conn) => {
                self.paused.remove(&client(conn));
            }
        }
    }

    /// Executes the pipeline's effects and delivers its shard messages.
    fn execute_effects(&mut self) {
        while let Some(effect) = self.pipeline.next_effect() {
            match effect {
                PipelineEffect::Write { op, .. } => self.write = Some(op),
                PipelineEffect::Work(task) if let Some(stalled) = &mut self.stalled => {
                    stalled.push(task)
                }
                PipelineEffect::Work(task) => {
                    self.pipeline.on_task_done(run_without_disk(task), self.now)
                }
                PipelineEffect::Members(_) => {}
                _ => unreachable!("a standalone server has no peers, and this disk never fails"),
            }
        }
        while let Some(message) = self.pipeline.next_shard_message() {
            match message {
                ShardMessage::Sequencer { shard, message } => match &mut self.learners {
                    Some(learners) if usize::from(*shard) + 1 == self.shards.len() => {
                        learners.down(*message)
                    }
                    _ => self.shards[usize::from(*shard)].on_sequencer_message(*message),
                },
                ShardMessage::Batch(committed) => {
                    for waiting in &mut self.published {
                        waiting.push_back(committed.clone());
                    }
                    if let Some(batches) = &mut self.batches {
                        batches.extend(committed.batch().cloned());
                    }
                }
            }
            self.pipeline.pop_shard_message();
        }
    }
}

mod inline_tree;
#[cfg(test)]
mod tests;
