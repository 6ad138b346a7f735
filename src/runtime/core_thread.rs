//! One core's thread: a glommio executor, used only to start and pin it, or a plain thread where
//! io_uring is unavailable or glommio cannot start (`probe::can_start_executors`).
//!
//! The thread builds the state machines and then runs the event loop. The pipeline core first loads
//! the tree; the other cores wait for their view of it. A panic on any core aborts the process.

use crate::core_config::{log_config, sequencer_config, shard_config, tick_ms};
use crate::data_dir::FileDisk;
use crate::event_loop::core_loop::CoreLoop;
use crate::event_loop::pipeline::{PipelineChannels, PipelineDriver};
use crate::event_loop::shard::{ShardChannels, ShardDriver};
use crate::lifecycle::{LifecycleEvent, StartError};
use crate::os::abort::AbortOnPanic;
use crate::os::sys;
use crate::os::sys::server_hash_seed;
use crate::preload::{SnapshotPreload, replay_log};
use crate::progress::LoadPhase;
use crate::repair;
use crate::ring::{IoBackend, IoRing, RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS};
use falconer_config::Settings;
use falconer_config::thread_names::thread_name;

use falconer_core::pipeline::{
    AppliedTree, ApplyStageOptions, Pipeline, PipelineConfig, load_state,
};
use falconer_core::pipeline::{PipelineParts, read_start_state};
use falconer_core::shard::{Shard, ShardShared};
use falconer_log::recovery::RecoveredLog;
use falconer_tree::TreeView;

use falconer_wire::limits::LARGE_STEP_NODES;
use falconer_wire::members::Members;
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement};
use std::io::ErrorKind;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// glommio's own rings are unused, so they get the smallest sizes it accepts.
const EXECUTOR_IO_BYTES: usize = 64 << 10;
const EXECUTOR_RING_DEPTH: usize = 128;
const EXECUTOR_PREEMPT: Duration = Duration::from_secs(3600);
/// Arguments of a core's thread.
pub(crate) struct CoreThreadArgs {
    pub host: IoBackend,
    pub links: ShardChannels,
    /// Set on the pipeline core: its ring ends, and a sender for each core that waits for its first
    /// view of the tree.
    pub ends: Option<(PipelineChannels, Vec<mpsc::Sender<Arc<TreeView>>>)>,
    pub first_view: mpsc::Receiver<Arc<TreeView>>,
    /// Set on the pipeline core if the snapshot is being preloaded.
    pub preload: Option<SnapshotPreload>,
    pub disk: Arc<FileDisk>,
    pub recovered: Arc<RecoveredLog>,
    pub config: Arc<Settings>,
    pub milestones: mpsc::Sender<LifecycleEvent>,
    /// Applying has its own thread.
    pub has_apply_stage: bool,
    /// On the pipeline core, see `ThreadPlacement::log_worker_cpus`. Empty on the others.
    pub log_worker_cpus: Vec<usize>,
}

/// A thread that runs a core's loop.
pub(crate) enum CoreThread {
    Hosted(ExecutorJoinHandle<()>),
    Plain(JoinHandle<()>),
}

impl CoreThread {
    /// Waits for the thread to exit.
    pub(crate) fn join(self) {
        // A panic in the thread has already aborted the process.
        match self {
            CoreThread::Hosted(thread) => drop(thread.join()),
            CoreThread::Plain(thread) => drop(thread.join()),
        }
    }
}

/// Starts the thread, pinned to `cpu` if given.
pub(crate) fn spawn(args: CoreThreadArgs, cpu: Option<usize>) -> Result<CoreThread, StartError> {
    let name = thread_name(args.links.core, args.links.server.shards);
    if args.links.server.plan.has_executors {
        spawn_hosted(args, cpu).map(CoreThread::Hosted)
    } else {
        spawn_plain(args, name, cpu).map(CoreThread::Plain)
    }
}

/// Starts a thread without glommio.
fn spawn_plain(
    args: CoreThreadArgs,
    name: String,
    cpu: Option<usize>,
) -> Result<JoinHandle<()>, StartError> {
    let on_its_core = move || match cpu.map_or(Ok(()), |cpu| sys::stay_on(&[cpu])) {
        Ok(()) => run(args),
        // The main thread receives this unless another core has already failed.
        Err(error) => drop(
            args.milestones
                .send(LifecycleEvent::Failed(StartError::Thread(
                    error.to_string(),
                ))),
        ),
    };
    std::thread::Builder::new()
        .name(name)
        .spawn(on_its_core)
        .map_err(|error| StartError::Thread(error.to_string()))
}

fn spawn_hosted(
    args: CoreThreadArgs,
    cpu: Option<usize>,
) -> Result<ExecutorJoinHandle<()>, StartError> {
    let placement = cpu.map_or(Placement::Unbound, Placement::Fixed);
    let unstarted = UnstartedExecutor(Some(args.milestones.clone()));
    LocalExecutorBuilder::new(placement)
        .name("executor")
        .io_memory(EXECUTOR_IO_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .preempt_timer(EXECUTOR_PREEMPT)
        .spawn(move || async move {
            unstarted.on_started();
            run(args)
        })
        .map_err(|error| StartError::Thread(error.to_string()))
}

/// Reports an executor that fails on its own thread. glommio then drops the task without running it,
/// and the main thread would wait for that core forever.
struct UnstartedExecutor(Option<mpsc::Sender<LifecycleEvent>>);

impl UnstartedExecutor {
    fn on_started(mut self) {
        self.0 = None;
    }
}

impl Drop for UnstartedExecutor {
    fn drop(&mut self) {
        if let Some(milestones) = self.0.take() {
            let _ = milestones.send(LifecycleEvent::Failed(StartError::LockedMemory));
        }
    }
}

fn run(args: CoreThreadArgs) {
    let _abort = AbortOnPanic;
    let milestones = args.milestones.clone();
    let server = args.links.server.clone();
    match build(args) {
        // The core that failed to load the tree reports the error.
        Ok(None) => {}
        Ok(Some(core)) => {
            server.progress.has_loaded(server.now().ms);
            // The main thread receives this unless another core has already failed.
            let _ = milestones.send(LifecycleEvent::Loaded);
            let_kernel_workers_preempt();
            core.run();
        }
        Err(error) => {
            // As above.
            let _ = milestones.send(LifecycleEvent::Failed(error));
        }
    }
}

/// A kernel worker completes each `O_DSYNC` write, on the CPU that took the disk's interrupt. With
/// equal time slices, it waits there until a busy event loop sleeps or its slice ends.
fn let_kernel_workers_preempt() {
    const SLICE_FACTOR: u64 = 4;

    // On shared CPUs, the longer slice would only let other programs go first.
    if rustix::thread::sched_getaffinity(None).is_ok_and(|cpus| cpus.count() == 1) {
        sys::lengthen_time_slice(SLICE_FACTOR);
    }
}

fn build(args: CoreThreadArgs) -> Result<Option<CoreLoop>, StartError> {
    let server = args.links.server.clone();
    let core = args.links.core;
    // glommio appends a number to the name, and its idle helper thread keeps that name.
    sys::set_thread_name(&thread_name(core, server.shards))?;
    if core != server.pipeline {
        sys::prefer_local_node()?;
    }
    let mut ring = IoRing::new(
        args.host,
        server.cores[core].waker.clone(),
        RECEIVE_BUFFERS,
        RECEIVE_BUFFER_BYTES,
    )
    .map_err(|error| match (args.host, error.kind()) {
        (IoBackend::Uring, ErrorKind::OutOfMemory) => StartError::LockedMemory,
        _ => error.into(),
    })?;
    server.cores[core].set_ring(ring.fd());
    if let busy_poll_us @ 1.. = args.config.tuning.napi_busy_poll_us
        && let Err(error) = ring.enable_napi(busy_poll_us)
        && core == 0
    {
        tracing::warn!(%error, "tuning.napi_busy_poll_us has no effect: it needs io_uring on Linux 6.9 or newer");
    }
    if !args.log_worker_cpus.is_empty()
        && let Err(error) = ring.set_worker_cpus(&args.log_worker_cpus)
    {
        tracing::warn!(%error, "cannot set the CPUs of io_uring's workers; they may share the sequencer's CPU");
    }
    let CoreThreadArgs {
        links,
        ends,
        first_view,
        preload,
        disk,
        recovered,
        config,
        has_apply_stage,
        ..
    } = args;
    let loaded = recovered
        .positions()
        .iter()
        .find(|p| p.zxid == recovered.committed);
    let position = *loaded.expect("the committed zxid is at a batch boundary");
    let tick_ms = tick_ms(&config);
    let boot = recovered.run();
    let pipeline = ends.map(|(ends, waiting)| -> Result<PipelineDriver, StartError> {
        let report = |bytes| server.progress.set_done(bytes);
        let hash_seed = server_hash_seed();
        let snapshot_zxid = recovered
            .snapshot
            .map(|snapshot| snapshot.position.zxid)
            .unwrap_or_default();
        let state = match preload.and_then(|begun| begun.finish(&recovered, &server.feed)) {
            Some(state) => state,
            None => load_state(&*disk, &recovered, snapshot_zxid, hash_seed, report).map_err(
                |error| repair::restart_without_bad_snapshot(&disk, &config, &recovered, error),
            )?,
        };
        server.progress.begin(LoadPhase::ReplayingLog);
        let state = replay_log(&disk, &recovered, state, &server.feed, report)?;
        check_standalone(&config, &state)?;
        let tree = AppliedTree::new(state, position);
        let mut seed = [0; 16];
        getrandom::fill(&mut seed).expect("cannot get random bytes from the kernel");
        let seed = u128::from_le_bytes(seed);
        let sequencer = sequencer_config(
            &config,
            &disk,
            &recovered,
            tree.view(),
            &server,
            seed as u64,
        );
        let committed = sequencer.members.known.clone();
        let id = config.server.id;
        let is_standalone = config.ensemble.is_none();
        let parts = PipelineParts {
            config: PipelineConfig {
                boot,
                server: id,
                cores: server.cores.len(),
                is_standalone,
                tick_ms,
                hash_seed,
                large_step_nodes: (core < server.shards).then_some(LARGE_STEP_NODES),
                commit_window_us: config.tuning.commit_window_us.into(),
                apply_stage: ApplyStageOptions {
                    has_core: has_apply_stage,
                    ..ApplyStageOptions::default()
                },
            },
            sequencer,
            log: log_config(&config),
            integrity: repair::integrity_config(&disk, &config, server.now().wall_ms),
            recovered: &recovered,
            start: read_start_state(&*disk, &recovered)?,
            tree,
            seed,
            feed: server.feed.clone(),
            lease: server.lease.clone(),
            load_permit: server.load_permit.clone(),
        };
        let pipeline = Pipeline::new(parts, server.now().ms);
        let view = pipeline.replication_view();
        if let Some(line) = view.line_of(id, committed.as_ref()) {
            server.loaded_line.get_or_init(|| line.clone());
        }
        for core in waiting {
            // The send fails only if that core has failed, which aborts startup.
            let _ = core.send(pipeline.tree().view().clone());
        }
        Ok(PipelineDriver::new(ends, pipeline, id, is_standalone))
    });
    let pipeline = pipeline.transpose()?;
    let Ok(view) = first_view.recv() else {
        return Ok(None);
    };
    let shard_config = shard_config(&config, boot, core, &server);
    let shared = ShardShared {
        budgets: server.budgets.clone(),
        feed: server.feed.clone(),
        lease: server.lease.clone(),
    };
    let shard = ShardDriver::new(
        links,
        Shard::new(shard_config, view, shared),
        tick_ms,
        config.client.requests_outstanding_max > 0,
    );
    Ok(Some(CoreLoop::new(
        server,
        core,
        ring,
        shard,
        pipeline,
        &config.tuning,
    )))
}

/// Fails if a standalone server is about to serve the data of an ensemble whose other voters may
/// still be running.
fn check_standalone(config: &Settings, tree: &TreeView) -> Result<(), StartError> {
    let members = tree
        .members()
        .filter(|_| config.ensemble.is_none())
        .and_then(|text| Members::parse(text).ok());
    match members.filter(|members| {
        members
            .servers()
            .iter()
            .filter(|server| !server.observer)
            .count()
            > 1
    }) {
        Some(members) => Err(StartError::NotStandalone {
            directory: config.data.dir.display().to_string(),
            members: members.in_one_line(),
        }),
        None => Ok(()),
    }
}
