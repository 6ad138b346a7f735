//! Speeds up startup by using several CPUs.
//!
//! A loader thread builds the tree from the snapshot that the superblock names, and then applies
//! the batches that recovery scans. The result is used only if recovery selects that snapshot.
//! Chunks and batches are applied while the next ones are read and verified, and nodes are linked
//! on all CPUs. A process that has just written the directory passes its tree instead.

use crate::data_dir::FileDisk;
use crate::lifecycle::StartError;
use crate::os::sys::server_hash_seed;
use crate::os::{memory, sys};
use crate::progress::{LoadPhase, LoadProgress};
use falconer_core::feed::FeedHub;
use falconer_log::ScannedBatches;
use falconer_log::recovery::{ConcurrentLoad, RecoveredLog, named_snapshot};
use falconer_log::snapshot::{self, SnapshotPointer};
use falconer_tree::TreeState;
use falconer_tree::snapshot::{LoadJob, SnapshotLoader};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::Batch;
use falconer_wire::zxid::Zxid;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Maximum number of batches or snapshot chunks read but not yet applied.
const READ_AHEAD: usize = 32;
/// Snapshot size from which the load uses huge pages. Partly used ones cost some tens of MiB.
pub(crate) const HUGE_PAGES_FROM_BYTES: u64 = 256 << 20;

/// A locked data directory that this process has written, with the results of recovering and
/// loading it.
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
    /// Starts loading on a new thread, which reports its `progress` and applies no batch after
    /// `until`. Returns `None` if there is no snapshot or no thread.
    pub(crate) fn begin(
        disk: Arc<FileDisk>,
        until: Zxid,
        progress: Arc<LoadProgress>,
    ) -> Option<(SnapshotPreload, LoaderFeed)> {
        let (pointer, cluster) = named_snapshot(&*disk)?;
        if pointer.bytes >= HUGE_PAGES_FROM_BYTES {
            memory::use_huge_pages();
        }
        progress.set_sizes(pointer.bytes, pointer.bytes);
        let (on_verified, verified) = mpsc::channel();
        let (sender, batches) = mpsc::sync_channel(READ_AHEAD);
        let (recycle, spares) = mpsc::channel();
        let scanned = ScannedBatches::new(pointer.position, until);
        let feed = LoaderFeed {
            scanned,
            sender,
            spares,
            verified,
            unreported: Some((progress.clone(), pointer.bytes)),
        };
        let load = move || {
            progress.begin(LoadPhase::ReadingSnapshot);
            let loader = read_snapshot(&disk, pointer, cluster, &progress)?;
            progress.begin(LoadPhase::BuildingTree);
            // Recovery may have failed already.
            let _ = on_verified.send(pointer);
            let mut state = loader.finish_on(run_on_all_cpus).ok()?;
            let mut done_bytes = pointer.bytes;
            progress.begin(LoadPhase::ReplayingLog);
            // The first buffer starts the scan, unless recovery has ended.
            let _ = recycle.send(AlignedBuf::with_capacity(0));
            for batch in batches {
                state.replay(&batch);
                done_bytes += batch.frame().len() as u64;
                progress.set_done(done_bytes);
                // Recovery may have ended.
                let _ = recycle.send(batch.into_buffer());
            }
            Some((pointer, state))
        };
        Some((
            SnapshotPreload::Loading(Builder::new().name("loader".into()).spawn(load).ok()?),
            feed,
        ))
    }

    /// Waits for the load. Returns the state if it is part of the `recovered` history, and has
    /// skipped nothing that `feed` must record.
    pub(crate) fn finish(self, recovered: &RecoveredLog, feed: &FeedHub) -> Option<TreeState> {
        match self {
            SnapshotPreload::Loading(loader) => {
                let (pointer, state) = loader.join().expect("the loader thread panicked")?;
                let is_recorded =
                    state.applied() <= feed.unrecorded_after().max(pointer.position.zxid);
                (recovered.confirms(pointer, state.applied()) && is_recorded).then_some(state)
            }
            SnapshotPreload::Loaded(state) => Some(*state),
        }
    }
}

/// Recovery's end of the channels to the loader thread.
pub(crate) struct LoaderFeed {
    scanned: ScannedBatches,
    sender: mpsc::SyncSender<Batch>,
    spares: mpsc::Receiver<AlignedBuf>,
    verified: mpsc::Receiver<SnapshotPointer>,
    /// The progress and the snapshot's size, until the first frame.
    unreported: Option<(Arc<LoadProgress>, u64)>,
}

impl ConcurrentLoad for LoaderFeed {
    fn on_frame(&mut self, frame: &[u8], log_bytes: u64) {
        if let Some((progress, snapshot_bytes)) = self.unreported.take() {
            progress.set_sizes(snapshot_bytes, snapshot_bytes + log_bytes);
            // Until the loader takes batches, large ones would pile up beside the snapshot. It
            // fails if the loader has exited.
            let _ = self.spares.recv();
        }
        self.scanned.push(frame, || spare(&self.spares));
        while let Some(batch) = self.scanned.pop_committed() {
            // The loader exits if the snapshot is corrupt.
            let _ = self.sender.send(batch);
        }
    }

    fn verdict(self) -> Option<SnapshotPointer> {
        self.verified.recv().ok()
    }
}

fn spare(spares: &mpsc::Receiver<AlignedBuf>) -> AlignedBuf {
    spares
        .try_recv()
        .unwrap_or_else(|_| AlignedBuf::with_capacity(0))
}

/// Stores the nodes of a snapshot while another thread reads and verifies its file. Returns `None`
/// on any error, because the regular load path hits the same error and reports it.
fn read_snapshot(
    disk: &FileDisk,
    pointer: SnapshotPointer,
    cluster: u128,
    progress: &LoadProgress,
) -> Option<SnapshotLoader> {
    let (sender, chunks) = mpsc::sync_channel(READ_AHEAD);
    let (recycle, spares) = mpsc::channel();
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
        let reader = Builder::new()
            .name("loader".into())
            .spawn_scoped(scope, read)
            .ok()?;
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
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(jobs.len());
    let jobs = Mutex::new(jobs);
    let work = || {
        for job in std::iter::from_fn(|| jobs.lock().expect("lock poisoned").pop()) {
            job();
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            // The other threads do the work of one that cannot start.
            let _ = Builder::new()
                .name("loader".into())
                .spawn_scoped(scope, work);
        }
        work();
    });
}

/// Applies the committed batches that `state` lacks. Records those that the change files lack, and
/// calls `report` with the bytes read so far.
pub(crate) fn replay_log(
    disk: &FileDisk,
    recovered: &RecoveredLog,
    mut state: TreeState,
    feed: &FeedHub,
    report: impl Fn(u64) + Send,
) -> Result<TreeState, StartError> {
    let after = state.applied();
    if after == recovered.committed {
        return Ok(state);
    }
    let (sender, batches) = mpsc::sync_channel(READ_AHEAD);
    let (recycle, spares) = mpsc::channel();
    let read = move || {
        // Undo the pinning inherited from the parent thread. A failure only slows startup.
        let _ = sys::stay_on(&sys::allowed_cpus());
        let hand_on = |batch: &Batch| {
            sender
                .send(batch.copy(spare(&spares)))
                .expect("the receiver drains every batch")
        };
        recovered.replay_after(
            disk,
            after,
            recovered.committed,
            hand_on,
            |bytes, _total| report(bytes),
        )
    };
    std::thread::scope(|scope| {
        let reader = Builder::new()
            .name("loader".into())
            .spawn_scoped(scope, read)?;
        let mut batches = batches.iter().peekable();
        let unrecorded_after = feed.unrecorded_after();
        while let Some(batch) = batches.next_if(|batch| batch.position().zxid <= unrecorded_after) {
            state.replay(&batch);
            // The reader exits after the last batch.
            let _ = recycle.send(batch.into_buffer());
        }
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
