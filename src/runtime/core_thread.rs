//! One core's thread: a glommio executor, used only to name and pin it, or a plain thread where io_uring is unavailable.
//!
//! The thread builds the state machines and then runs the event loop. The pipeline core first loads the `State`; the other cores wait for
//! their view of it. A panic on any core aborts the process.

use crate::admin::{Loading, fourletter};
use crate::config::{Config, EnsembleConfig};
use crate::control::Server;
use crate::core_loop::CoreLoop;
use crate::head_start::{HeadStart, replay_log};
use crate::os::files::FileDisk;
use crate::os::memory;
use crate::os::sys;
use crate::pipeline::{Ends, Pipeline};
use crate::ring::{Host, RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS, Ring};
use crate::shard::{Shard, ShardEnds};
use crate::start::{Milestone, StartError};
use falconer_core::acl::AuthConfig;
use falconer_core::acl::schemes::Schemes;
use falconer_core::log::recovery::Recovered;
use falconer_core::log::{Journal, LogConfig};
use falconer_core::pipeline::{self, PipelineConfig, Tree, load_state};
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::{LocalConfig, MembersConfig, Node, NodeConfig, ReapConfig};
use falconer_core::shard::bounds::Bounds;
use falconer_core::shard::{Replica, ReplicaConfig};
use falconer_core::tree::View;
use falconer_core::zab::positions::Positions;
use falconer_core::zab::{Start, ZabConfig};
use falconer_wire::limits::SEGMENT_BYTES;
use falconer_wire::limits::{LARGE_STEP_NODES, READ_WORK_MAX, TURN_WORK_MAX};
use falconer_wire::members::Members;
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// glommio's own rings are unused, so they get the smallest sizes it accepts.
const EXECUTOR_IO_BYTES: usize = 64 << 10;
const EXECUTOR_RING_DEPTH: usize = 128;
const EXECUTOR_PREEMPT: Duration = Duration::from_secs(3600);
/// Bounds of the interval at which session activity and expiry are handled. Within them it is an eighth of the tick time.
const TICK_MS: std::ops::RangeInclusive<u64> = 10..=250;

/// Covers a peer's connection attempt that times out (1 s), its pause (250 ms) and the next attempt.
const BOOTSTRAP_DELAY_MS: u64 = 2000;

/// Progress of loading the data at startup.
pub struct Progress {
    done: Arc<AtomicU64>,
    total: u64,
    /// Number of cores whose loops have not started.
    loading: AtomicUsize,
    /// Time from startup until the last core was ready.
    took_ms: AtomicU64,
}

impl Progress {
    /// `total` bytes must be loaded before the `cores` can start; `done` counts the bytes loaded.
    pub fn new(cores: usize, total: u64, done: Arc<AtomicU64>) -> Progress {
        Progress { done, total, loading: AtomicUsize::new(cores), took_ms: AtomicU64::new(0) }
    }

    /// Returns the progress, or `None` once loading has finished.
    pub fn loading(&self) -> Option<Loading> {
        let loading = self.loading.load(Ordering::Relaxed) > 0;
        loading.then(|| Loading { done_bytes: self.done.load(Ordering::Relaxed), total_bytes: self.total })
    }

    /// Records that one more core has its view of the tree.
    pub fn has_loaded(&self, now_ms: u64) {
        self.took_ms.fetch_max(now_ms, Ordering::Relaxed);
        self.loading.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns how long loading took; 0 until a core is ready.
    pub fn took_ms(&self) -> u64 {
        self.took_ms.load(Ordering::Relaxed)
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} MiB", self.done.load(Ordering::Relaxed) >> 20, self.total >> 20)
    }
}

/// Arguments of a core's thread.
pub struct CoreSeed {
    pub host: Host,
    pub links: ShardEnds,
    /// Set on the pipeline core: its ring ends, and a sender for each core that waits for its first view of the tree.
    pub ends: Option<(Ends, Vec<mpsc::Sender<Arc<View>>>)>,
    pub first_view: mpsc::Receiver<Arc<View>>,
    /// Set on the pipeline core if the snapshot is being preloaded.
    pub head_start: Option<HeadStart>,
    pub disk: Arc<FileDisk>,
    pub recovered: Arc<Recovered>,
    pub config: Arc<Config>,
    pub progress: Arc<Progress>,
    pub milestones: mpsc::Sender<Milestone>,
}

/// A thread that runs a core's loop.
pub enum CoreThread {
    Hosted(ExecutorJoinHandle<()>),
    Plain(JoinHandle<()>),
}

impl CoreThread {
    /// Waits for the thread to exit.
    pub fn join(self) {
        // A panic in the thread has already aborted the process.
        match self {
            CoreThread::Hosted(thread) => drop(thread.join()),
            CoreThread::Plain(thread) => drop(thread.join()),
        }
    }
}

/// Starts the thread, pinned to `cpu` if given.
pub fn spawn(seed: CoreSeed, cpu: Option<usize>) -> Result<CoreThread, StartError> {
    let name = format!("core-{}", seed.links.core);
    match seed.host {
        Host::Uring => spawn_hosted(seed, &name, cpu).map(CoreThread::Hosted),
        Host::Epoll => spawn_plain(seed, name, cpu).map(CoreThread::Plain),
    }
}

/// Starts a thread without glommio, which cannot run without io_uring.
fn spawn_plain(seed: CoreSeed, name: String, cpu: Option<usize>) -> Result<JoinHandle<()>, StartError> {
    let on_its_core = move || match cpu.map_or(Ok(()), |cpu| sys::stay_on(&[cpu])) {
        Ok(()) => run(seed),
        // The main thread receives this unless another core has already failed.
        Err(error) => drop(seed.milestones.send(Milestone::Failed(StartError::Thread(error.to_string())))),
    };
    std::thread::Builder::new().name(name).spawn(on_its_core).map_err(|error| StartError::Thread(error.to_string()))
}

fn spawn_hosted(seed: CoreSeed, name: &str, cpu: Option<usize>) -> Result<ExecutorJoinHandle<()>, StartError> {
    let placement = cpu.map_or(Placement::Unbound, Placement::Fixed);
    LocalExecutorBuilder::new(placement)
        .name(name)
        .io_memory(EXECUTOR_IO_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .preempt_timer(EXECUTOR_PREEMPT)
        .spawn(move || async move { run(seed) })
        .map_err(|error| StartError::Thread(error.to_string()))
}

/// Aborts the process if the thread panics, even in builds that unwind.
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

fn run(seed: CoreSeed) {
    let _abort = AbortOnPanic;
    let (milestones, progress, server) = (seed.milestones.clone(), seed.progress.clone(), seed.links.server.clone());
    match build(seed) {
        // The core that failed to load the `State` reports the error.
        Ok(None) => {}
        Ok(Some(core)) => {
            progress.has_loaded(server.now().ms);
            // The main thread receives this unless another core has already failed.
            let _ = milestones.send(Milestone::Loaded);
            core.run();
        }
        Err(error) => {
            // As above.
            let _ = milestones.send(Milestone::Failed(error));
        }
    }
}

fn build(seed: CoreSeed) -> Result<Option<CoreLoop>, StartError> {
    let (server, core) = (seed.links.server.clone(), seed.links.core);
    let ring = Ring::new(seed.host, server.cores[core].bell.clone(), RECEIVE_BUFFERS, RECEIVE_BUFFER_BYTES)?;
    server.cores[core].set_ring(ring.fd());
    let CoreSeed { links, ends, first_view, head_start, disk, recovered, config, progress, .. } = seed;
    let loaded = recovered.positions().iter().find(|p| p.zxid == recovered.committed);
    let position = *loaded.expect("the committed zxid is at a batch boundary");
    let tick_ms = tick_ms(&config);
    let boot = recovered.run();
    let pipeline = ends.map(|(ends, waiting)| -> Result<Pipeline, StartError> {
        let report = |bytes| progress.done.store(bytes, Ordering::Relaxed);
        let (hash_seed, committed) = (hash_seed(), recovered.committed);
        let state = match head_start.and_then(|begun| begun.finish(recovered.snapshot)) {
            Some(state) => replay_log(&disk, &recovered, state, report)?,
            None => load_state(&*disk, &recovered, committed, hash_seed, report)?,
        };
        check_standalone(&config, &state)?;
        let tree = Tree::new(state, position);
        for core in waiting {
            // The send fails only if that core has failed, which aborts startup.
            let _ = core.send(tree.view().clone());
        }
        let mut seed = [0; 16];
        getrandom::fill(&mut seed).expect("cannot get random bytes from the kernel");
        let seed = u128::from_le_bytes(seed);
        let node_config = node_config(&config, &recovered, tree.view(), server.cores.len(), seed as u64);
        let node = Node::new(node_config, start(&disk, &recovered)?, server.now().ms);
        let journal = Journal::new(&recovered, log_config(&config), seed);
        let (alone, cores, id) = (config.ensemble.is_none(), server.cores.len(), config.server.id);
        let large_step_nodes = (core < server.shards).then_some(LARGE_STEP_NODES);
        let brain_config = PipelineConfig { boot, server: id, cores, alone, tick_ms, hash_seed, large_step_nodes };
        Ok(Pipeline::new(ends, pipeline::Pipeline::new(brain_config, tree, node, journal), (boot, id), alone))
    });
    let pipeline = pipeline.transpose()?;
    let Ok(view) = first_view.recv() else { return Ok(None) };
    let audit = server.audit.as_ref().map(|audit| audit.user().to_owned());
    let replica = Replica::new(ReplicaConfig { audit, ..replica_config(&config, boot, core, &server) }, view);
    let shard = Shard::new(links, replica, tick_ms, config.client.requests_outstanding_max > 0);
    Ok(Some(CoreLoop::new(server, core, ring, shard, pipeline)))
}

/// Returns the interval at which a core reports session activity.
pub fn tick_ms(config: &Config) -> u64 {
    (u64::from(config.session.tick_time_ms) / 8).clamp(*TICK_MS.start(), *TICK_MS.end())
}

/// Returns a random secret for [`falconer_core::tree::State::with_seed`].
pub fn hash_seed() -> u64 {
    let mut seed = [0; 8];
    getrandom::fill(&mut seed).expect("cannot get random bytes from the kernel");
    u64::from_le_bytes(seed)
}

/// Builds ZAB's initial state from stable storage. Batches not known to be committed are published once an epoch is established.
fn start(disk: &FileDisk, recovered: &Recovered) -> Result<Start, StartError> {
    let pending = recovered.pending(disk, recovered.committed)?;
    Ok(Start {
        promise: recovered.promise(),
        positions: Positions::new(recovered.positions().iter().copied()),
        committed: recovered.committed,
        pending: pending.into_iter().map(Arc::new).collect(),
        snapshot: recovered.snapshot,
        incarnation: recovered.superblock.incarnation,
        after_damage: recovered.superblock.after_damage,
        founds: recovered.superblock.founds,
        hole: recovered.hole.clone(),
        seen: recovered.superblock.seen.to_vec(),
    })
}

// ---- configuration of each state machine

pub fn auth_config(config: &Config) -> AuthConfig {
    AuthConfig {
        skip_acl: config.features.skip_acl,
        super_digest: config.digest_auth.super_digest.clone(),
        digest_enabled: config.digest_auth.enabled,
        digest_algorithm: config.digest_auth.algorithm,
        schemes: schemes(config),
        acl_entries_max: config.limits.acl_entries_max as usize,
        acl_bytes_max: config.limits.acl_bytes_max as usize,
    }
}

fn schemes(config: &Config) -> Schemes {
    let named = |scheme: &str| config.auth.schemes.iter().any(|named| named == scheme);
    Schemes {
        x509: config.client.takes_tls() || named("x509"),
        super_certificate: config.auth.super_certificate.clone(),
        sasl: config.sasl.has_somebody() || named("sasl"),
        users: config.sasl.users.clone(),
        kerberos: config.sasl.kerberos.is_some(),
        super_sasl: config.sasl.super_users.clone(),
        every_sasl: config.sasl.every_user.clone(),
        keep_failed: config.sasl.keep_failed,
        required: config.auth.required.clone(),
        ensembles: config.auth.ensembles.clone(),
    }
}

/// Fails if a standalone server is about to serve the data of an ensemble whose other voters may still be running.
fn check_standalone(config: &Config, tree: &View) -> Result<(), StartError> {
    let members = tree.members().filter(|_| config.ensemble.is_none()).and_then(|text| Members::parse(text).ok());
    match members.filter(|members| members.servers().iter().filter(|server| !server.observer).count() > 1) {
        Some(members) => {
            Err(StartError::NotStandalone { directory: config.data.dir.display().to_string(), members: members.in_one_line() })
        }
        None => Ok(()),
    }
}

/// Collects the configured membership and the one stored in the tree, which takes precedence.
fn members_config(config: &Config, tree: &View) -> MembersConfig {
    let configured = config.ensemble.as_ref().map(EnsembleConfig::members);
    let known = tree.members().filter(|_| configured.is_some()).and_then(|text| Members::parse(text).ok());
    if let (Some(configured), Some(known)) = (&configured, &known)
        && !configured.is_same_ensemble(known)
    {
        tracing::warn!(members = known.in_one_line(), "ignoring the configured server list: it differs from the ensemble's membership");
    }
    MembersConfig { configured, known, may_change: config.features.reconfig }
}

fn zab_config(config: &Config, members: &MembersConfig, seed: u64) -> ZabConfig {
    let replication = &config.replication;
    let (ensemble, ensemble_since) = members.at_start(config.server.id);
    ZabConfig {
        ensemble_since,
        election_timeout_ms: replication.election_timeout_ms,
        heartbeat_ms: replication.heartbeat_ms,
        disk_stall_ms: replication.disk_stall_ms,
        join_stall_ms: config.ticks_ms(replication.init_limit_ticks),
        ack_stall_ms: config.ticks_ms(replication.sync_limit_ticks),
        relays: replication.feed_observers,
        bootstrap_delay_ms: if members.may_change && members.configured.is_some() { BOOTSTRAP_DELAY_MS } else { 0 },
        seed,
        ..ZabConfig::new(config.server.id, ensemble)
    }
}

fn node_config(config: &Config, recovered: &Recovered, tree: &View, cores: usize, seed: u64) -> NodeConfig {
    let members = members_config(config, tree);
    NodeConfig {
        boot: recovered.run(),
        tick_ms: u64::from(config.session.tick_time_ms),
        leaderless_ms: config.replication.leaderless_ms,
        tree_bytes_max: tree_bytes_max(config),
        zab: zab_config(config, &members, seed),
        members,
        prepare: PrepareConfig {
            auth: auth_config(config),
            extended_types_enabled: config.features.extended_types,
            enforce_quota: config.features.enforce_quota,
            lists_members: config.ensemble.is_some(),
            hash_key: hash_seed(),
        },
        zookeeper_passwords: config.session.zookeeper_passwords,
        local: LocalConfig {
            enabled: has_local_sessions(config),
            upgrading: config.replication.upgrade_local_sessions,
            sessions_max: config.limits.sessions_max as usize,
        },
        reap: ReapConfig {
            interval_ms: config.container.check_interval_ms,
            per_minute_max: config.container.deletions_per_minute_max as usize,
            never_used_ms: config.container.never_used_ms as i64,
        },
        ..NodeConfig::alone(config.server.id, cores)
    }
}

/// A standalone server has no local sessions: as in ZooKeeper, its sessions survive a restart.
fn has_local_sessions(config: &Config) -> bool {
    config.replication.local_sessions && config.ensemble.is_some()
}

fn tree_bytes_max(config: &Config) -> usize {
    match config.limits.tree_bytes_max {
        0 => (memory::total_bytes() / 4 * 3) as usize,
        bytes => bytes as usize,
    }
}

/// Returns the limits of one shard. Server-wide limits are divided among the `shards`, as connections are.
fn bounds(config: &Config, shards: usize) -> Bounds {
    let limits = &config.limits;
    Bounds {
        frame_bytes_max: config.client.frame_bytes_max,
        set_watches_bytes_max: limits.set_watches_bytes_max as usize,
        requests_per_connection_max: limits.requests_per_connection_max as usize,
        held_bytes_max: limits.held_bytes_max as usize,
        output_bytes_max: limits.output_bytes_max as usize,
        event_bytes_max: limits.event_bytes_max as usize,
        identities_bytes_max: limits.identities_bytes_max as usize,
        unparsed_bytes_max: limits.unparsed_bytes_max as usize / shards,
        queued_bytes_max: limits.queued_bytes_max as usize / shards,
        watches_per_connection_max: limits.watches_per_connection_max as usize,
        watch_bytes_per_connection_max: limits.watch_bytes_per_connection_max as usize,
        watches_max: limits.watches_per_shard_max as usize,
        watch_bytes_max: limits.watch_bytes_max as usize / shards,
        sessions_max: limits.sessions_max as usize,
        sessions_per_address_max: (limits.sessions_per_address_max as usize).div_ceil(shards),
    }
}

fn replica_config(config: &Config, boot: u32, core: usize, server: &Server) -> ReplicaConfig {
    let mut hash_key = [0; 16];
    getrandom::fill(&mut hash_key).expect("cannot get random bytes from the kernel");
    ReplicaConfig {
        server: config.server.id,
        shard: core as u16,
        boot,
        auth: auth_config(config),
        session_timeout_ms_min: config.session.timeout_ms_min as i32,
        session_timeout_ms_max: config.session.timeout_ms_max as i32,
        connections_per_address_max: config.client.connections_per_address_max as usize,
        loopback_exempt: !config.client.limit_loopback,
        connections_max: config.client.connections_max as usize,
        bounds: bounds(config, server.shards),
        read_work_max: READ_WORK_MAX,
        event_work_max: TURN_WORK_MAX,
        credit_pool: server.credit_pool.clone(),
        handshake_timeout_ms: config.limits.handshake_timeout_ms,
        // Do not wait for the argument of a command that will be rejected.
        word_argument: match config.admin.four_letter_words.allows(*b"stmk") {
            true => fourletter::argument_bytes,
            false => |word, rest| fourletter::argument_bytes(word, rest).map(|len| if word == *b"stmk" { 0 } else { len }),
        },
        requests_outstanding_max: u64::from(config.client.requests_outstanding_max),
        alone: config.ensemble.is_none(),
        linearizable_reads: config.replication.linearizable_reads,
        read_only_mode: config.replication.read_only_mode,
        local_sessions: has_local_sessions(config),
        membership: config.ensemble.as_ref().map_or(String::new(), |ensemble| ensemble.members().to_string()),
        audit: None,
        hash_key,
    }
}

/// The log may use 1/`LOG_SHARE` of its file system to reach back to the second newest snapshot.
const LOG_SHARE: u64 = 8;

/// ZooKeeper's log size limit caps our snapshot threshold, which follows the size of the last snapshot.
fn log_config(config: &Config) -> LogConfig {
    let room_bytes = sys::room(&config.data.log_dir).map_or(0, |(_, total_bytes)| total_bytes);
    let defaults = LogConfig::default();
    let payload_bytes = match config.data.snapshot_log_kb {
        0 => defaults.snapshot_payload_bytes,
        kib => defaults.snapshot_payload_bytes.min(kib.saturating_mul(1024)),
    };
    LogConfig {
        snapshot_payload_bytes: payload_bytes,
        snapshot_txns: u64::from(config.data.snapshot_txns),
        snapshots_retained: config.data.snapshots_retained as usize,
        slots_for_fallback: (room_bytes / LOG_SHARE / SEGMENT_BYTES as u64).min(u64::from(u32::MAX)) as u32,
        ..defaults
    }
}
