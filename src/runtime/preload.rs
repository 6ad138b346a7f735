//! Speeds up startup by using several CPUs.
//!
//! The snapshot that the superblock names is loaded while recovery scans the log, and is used only if recovery selects it. Its chunks,
//! and then the log's batches, are applied while the next ones are read and verified. Nodes are linked on all CPUs. A process that has
//! just written the directory passes its tree instead.

use crate::lifecycle::StartError;
use crate::os::files::FileDisk;
use crate::os::sys::server_hash_seed;
use crate::os::{memory, sys};
use crate::progress::{LoadPhase, LoadProgress};
use falconer_core::feed::FeedHub;
use falconer_core::log::recovery::{RecoveredLog, SnapshotVerdict, named_snapshot};
use falconer_core::log::snapshot::{self, SnapshotPointer};
use falconer_core::tree::snapshot::{LoadJob, SnapshotLoader};
use falconer_core::tree::{LogReplayer, TreeState};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::Batch;
use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Maximum number of batches or snapshot chunks read but not yet applied.
const READ_AHEAD: usize = 32;
/// Snapshot size from which the load uses huge pages. Partly used ones cost some tens of MiB.
const HUGE_PAGES_FROM_BYTES: u64 = 256 << 20;

/// A locked data directory that this process has written, with the results of recovering and loading it.
pub struct PreparedData {
    pub disk: FileDisk,
    pub recovered: RecoveredLog,
    /// The state at `recovered.committed`.
    pub state: TreeState,
}

/// A tree that is loaded ahead of the pipeline's thread.
pub(crate) enum SnapshotPreload {
    Loading(JoinHandle<Option<(SnapshotPointer, TreeState)>>),
    /// From [`PreparedData`].
    Loaded(Box<TreeState>),
}

impl SnapshotPreload {
    /// Starts loading on a new thread, which reports its `progress`. Its verdict saves recovery from reading the file too.
    pub(crate) fn begin(disk: Arc<FileDisk>, progress: Arc<LoadProgress>) -> io::Result<(SnapshotPreload, SnapshotVerdict)> {
        let (on_verified, verified) = mpsc::channel();
        let load = move || {
            let (pointer, cluster) = named_snapshot(&*disk)?;
            if pointer.bytes >= HUGE_PAGES_FROM_BYTES {
                memory::use_huge_pages();
            }
            progress.set_sizes(pointer.bytes, pointer.bytes);
            progress.begin(LoadPhase::ReadingSnapshot);
            let loader = read_snapshot(&disk, pointer, cluster, &progress)?;
            progress.begin(LoadPhase::BuildingTree);
            // Recovery may have failed already.
            let _ = on_verified.send(pointer);
            Some((pointer, loader.finish_on(run_on_all_cpus).ok()?))
        };
        let loader = Builder::new().name("loader".into()).spawn(load)?;
        Ok((SnapshotPreload::Loading(loader), Box::new(move || verified.recv().ok())))
    }

    /// Waits for the load, and returns the state if it starts from the `wanted` snapshot.
    pub(crate) fn finish(self, wanted: Option<SnapshotPointer>) -> Option<TreeState> {
        match self {
            SnapshotPreload::Loading(loader) => {
                let (pointer, state) = loader.join().expect("the loader thread panicked")?;
                (Some(pointer) == wanted).then_some(state)
            }
            SnapshotPreload::Loaded(state) => Some(*state),
        }
    }
}

/// Stores the nodes of a snapshot while another thread reads and verifies its file. Returns `None` on any error, because the regular
/// load path hits the same error and reports it.
fn read_snapshot(disk: &FileDisk, pointer: SnapshotPointer, cluster: u128, progress: &LoadProgress) -> Option<SnapshotLoader> {
    let ((sender, chunks), (recycle, spares)) = (mpsc::sync_channel(READ_AHEAD), mpsc::channel());
    let read = move || {
        let hand_on = |chunk: &[u8]| {
            let mut copy: Vec<u8> = spares.try_recv().unwrap_or_default();
            chunk.clone_into(&mut copy);
            sender.send(copy).expect("the receiver drains every chunk");
        };
        let mut done_bytes = 0;
        let report = |bytes| {
            done_bytes += bytes;
            progress.set_done(done_bytes);
        };
        snapshot::read(disk, &pointer.file_name(), cluster, hand_on, report)
    };
    let mut loader = SnapshotLoader::with_seed(true, server_hash_seed());
    let found = std::thread::scope(|scope| {
        let reader = Builder::new().name("loader".into()).spawn_scoped(scope, read).ok()?;
        for chunk in chunks {
            loader.push(&chunk);
            // The reader exits after the last chunk.
            let _ = recycle.send(chunk);
        }
        reader.join().expect("the loader thread panicked").ok()
    })?;
    (found == pointer).then_some(loader)
}

pub(crate) fn run_on_all_cpus(jobs: Vec<LoadJob<'_>>) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(jobs.len());
    let jobs = Mutex::new(jobs);
    let work = || std::iter::from_fn(|| jobs.lock().expect("lock poisoned").pop()).for_each(|job| job());
    std::thread::scope(|scope| {
        for _ in 1..threads {
            // The other threads do the work of one that cannot start.
            let _ = Builder::new().name("loader".into()).spawn_scoped(scope, work);
        }
        work();
    });
}

/// Applies the committed batches after the snapshot that `state` was loaded from. Records those that the change files lack, and
/// calls `report` with the bytes read so far.
pub(crate) fn replay_log(
    disk: &FileDisk,
    recovered: &RecoveredLog,
    state: TreeState,
    feed: &FeedHub,
    report: impl Fn(u64) + Send,
) -> Result<TreeState, StartError> {
    if state.applied() == recovered.committed {
        return Ok(state);
    }
    let ((sender, batches), (recycle, spares)) = (mpsc::sync_channel(READ_AHEAD), mpsc::channel());
    let read = move || {
        // Undo the pinning inherited from the parent thread. A failure only slows startup.
        let _ = sys::stay_on(&sys::allowed_cpus());
        let spare = || spares.try_recv().unwrap_or_else(|_| AlignedBuf::with_capacity(0));
        let hand_on = |batch: &Batch| sender.send(batch.copy(spare())).expect("the receiver drains every batch");
        recovered.replay(disk, recovered.committed, hand_on, |bytes, _total| report(bytes))
    };
    std::thread::scope(|scope| {
        let reader = Builder::new().name("loader".into()).spawn_scoped(scope, read)?;
        let (mut replayer, mut batches, unrecorded_after) = (LogReplayer::new(state), batches.iter().peekable(), feed.unrecorded_after());
        while let Some(batch) = batches.next_if(|batch| batch.position().zxid <= unrecorded_after) {
            replayer.apply(&batch);
            // The reader exits after the last batch.
            let _ = recycle.send(batch.into_buffer());
        }
        let mut state = replayer.finish();
        for batch in batches {
            feed.replay(&mut state, &batch);
            while feed.is_backlogged() {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        reader.join().expect("the loader thread panicked")?;
        Ok(state)
    })
}
