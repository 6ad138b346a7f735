//! Threads for blocking work: one per lane of `pipeline::work`, one for scrubs, and one per shard
//! for long reads.
//!
//! Results are posted to the requesting core. A fatal disk error ends the process.

use crate::control::{CoreMessage, PipelineMessage, ServerShared};
use crate::data_dir::FileDisk;
use crate::lifecycle::{die, give_up, restart};
use crate::os::abort::AbortOnPanic;
use crate::os::{allocator, memory, spare_cpus, sys};
use crate::preload::{HUGE_PAGES_FROM_BYTES, run_on_all_cpus};
use falconer_config::thread_names::APPLY_THREAD;
use falconer_core::pipeline::work::{
    BackgroundTask, FatalDiskError, LaneWorker, TaskLane, TaskResult,
};
use falconer_core::shard::LongRead;
use falconer_log::snapshot::SnapshotPointer;
use falconer_tree::TreeView;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// A busy thread returns its empty pages to the system at most this often, and an idle one after
/// this long.
const RELEASE_EVERY: Duration = Duration::from_millis(100);
/// A snapshot transfer that has stalled for this long gives up its memory.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// Sends tasks to the lane threads, which exit when this is dropped.
pub(crate) struct BackgroundThreads {
    /// Indexed by lane.
    threads: [mpsc::Sender<BackgroundTask>; TaskLane::ALL.len()],
    scrubs: mpsc::Sender<Arc<TreeView>>,
}

impl BackgroundThreads {
    /// Starts the threads. `apply` is the placement of the apply stage, which runs in the tree
    /// lane.
    pub(crate) fn start(
        disk: &Arc<FileDisk>,
        server: &Arc<ServerShared>,
        apply: Option<Option<usize>>,
    ) -> std::io::Result<BackgroundThreads> {
        let apply = |lane| apply.filter(|_| lane == TaskLane::Tree);
        let [journal, snapshots, peers, tree] =
            TaskLane::ALL.map(|lane| spawn(lane, apply(lane), disk.clone(), server.clone()));
        Ok(BackgroundThreads {
            threads: [journal?, snapshots?, peers?, tree?],
            scrubs: spawn_scrubs(server.clone())?,
        })
    }

    pub(crate) fn send(&self, task: BackgroundTask) {
        self.threads[task.lane() as usize]
            .send(task)
            .expect("the background threads outlive the cores");
    }

    pub(crate) fn scrub(&self, view: Arc<TreeView>) {
        self.scrubs
            .send(view)
            .expect("the background threads outlive the cores");
    }
}

/// Starts the scrub thread. It keeps its normal priority, because the tree cannot free what an
/// unfinished scrub's view holds.
fn spawn_scrubs(server: Arc<ServerShared>) -> std::io::Result<mpsc::Sender<Arc<TreeView>>> {
    let (sender, views) = mpsc::channel::<Arc<TreeView>>();
    thread::Builder::new().name("scrub".into()).spawn(move || {
        let _abort = AbortOnPanic;
        spare_cpus::enter();
        for view in views {
            let started = Instant::now();
            let zxid = view.applied();
            let result = view.scrub();
            server.post_pipeline(PipelineMessage::Scrubbed {
                zxid,
                result,
                took_ms: started.elapsed().as_millis() as u64,
            });
        }
    })?;
    Ok(sender)
}

/// Starts the thread that serves one shard's long reads. It exits when the sender is dropped.
pub(crate) fn long_reads(
    server: Arc<ServerShared>,
    core: usize,
) -> std::io::Result<mpsc::Sender<LongRead>> {
    let (sender, reads) = mpsc::channel::<LongRead>();
    thread::Builder::new()
        .name(format!("reads-{core}"))
        .spawn(move || {
            let _abort = AbortOnPanic;
            sys::lower_priority();
            for read in &reads {
                server.cores[core].post(CoreMessage::LongReply(read.answer()));
            }
        })?;
    Ok(sender)
}

fn spawn(
    lane: TaskLane,
    apply: Option<Option<usize>>,
    disk: Arc<FileDisk>,
    server: Arc<ServerShared>,
) -> std::io::Result<mpsc::Sender<BackgroundTask>> {
    let (sender, tasks) = mpsc::channel();
    let name = if apply.is_some() {
        APPLY_THREAD
    } else {
        lane.name()
    };
    thread::Builder::new().name(name.into()).spawn(move || {
        if let Some(Err(error)) = apply.flatten().map(|cpu| sys::stay_on(&[cpu])) {
            tracing::warn!(thread = name, %error, "cannot pin thread");
        }
        if apply.is_some() {
            server.threads.register(name);
        }
        let mut worker = LaneWorker::new(disk.clone());
        if lane == TaskLane::Snapshots {
            spare_cpus::enter();
            // This lane also loads the leader's snapshot, for which the server waits.
            worker.enable_fast_loads(server.load_permit.clone(), |jobs| {
                spare_cpus::leave_for(|| run_on_all_cpus(jobs))
            });
        }
        let mut huge_pages = HugePages::default();
        while let Some(first) = next_task(&tasks, &mut worker, &mut huge_pages) {
            let release_at = Instant::now() + RELEASE_EVERY;
            let mut next = Some(first);
            while let Some(task) = next {
                huge_pages.before(&task);
                let started = Instant::now();
                let outcome = worker.run(task);
                if let Ok(TaskResult::SnapshotWritten(Ok(snapshot))) = &outcome {
                    log_snapshot(snapshot, started.elapsed());
                }
                if matches!(
                    outcome,
                    Ok(TaskResult::Job(_) | TaskResult::SnapshotWritten(_))
                ) {
                    disk.measure_room();
                }
                match outcome {
                    Ok(result) => server.post_pipeline(PipelineMessage::Done(result)),
                    // The repair of a corrupt log, during which the server serves no clients.
                    Err(FatalDiskError::Write(shortage)) if !shortage.errno.is_failure() => {
                        give_up(&shortage)
                    }
                    // Startup repairs a corrupt file from the peers.
                    Err(failure) if failure.is_corruption() => restart(&failure.to_string()),
                    Err(failure) => die(&failure),
                }
                next = release_at
                    .checked_duration_since(Instant::now())
                    .and_then(|left| tasks.recv_timeout(left).ok());
            }
            allocator::release_own_pages();
        }
    })?;
    Ok(sender)
}

/// Logs a snapshot that may have delayed writes. A small tree under load writes several per second.
fn log_snapshot(snapshot: &SnapshotPointer, took: Duration) {
    const LOGGED_BYTES_MIN: u64 = 32 << 20;
    const LOGGED_TIME_MIN: Duration = Duration::from_millis(100);

    if snapshot.bytes >= LOGGED_BYTES_MIN || took >= LOGGED_TIME_MIN {
        tracing::info!(
            zxid = %snapshot.position.zxid,
            size_kib = snapshot.bytes >> 10,
            duration_ms = took.as_millis() as u64,
            "wrote a snapshot"
        );
    }
}

/// Waits for a task. Returns `None` when the server stops.
fn next_task(
    tasks: &mpsc::Receiver<BackgroundTask>,
    worker: &mut LaneWorker<Arc<FileDisk>>,
    huge_pages: &mut HugePages,
) -> Option<BackgroundTask> {
    tasks.recv_timeout(IDLE_AFTER).ok().or_else(|| {
        worker.on_idle();
        huge_pages.set(false);
        tasks.recv().ok()
    })
}

/// Allows huge pages while a large tree is loaded from the leader, as at startup.
#[derive(Default)]
struct HugePages {
    are_allowed: bool,
}

impl HugePages {
    fn before(&mut self, task: &BackgroundTask) {
        self.set(match task {
            BackgroundTask::StoreChunk { pointer, .. } | BackgroundTask::Verify { pointer, .. } => {
                pointer.bytes >= HUGE_PAGES_FROM_BYTES
            }
            _ => false,
        });
    }

    fn set(&mut self, are_allowed: bool) {
        if are_allowed == self.are_allowed {
            return;
        }
        self.are_allowed = are_allowed;
        if are_allowed {
            memory::use_huge_pages();
        } else {
            memory::stop_using_huge_pages();
        }
    }
}
