//! Runs background tasks against the disk.

use super::receive::{LoadPermit, SnapshotReceiver, report_leftover};
use super::task::{BackgroundTask, FatalDiskError, SnapshotSource, TaskResult};
use super::tree_jobs::TreeWriter;
use falconer_log::disk::Disk;
use falconer_log::outgoing::OutgoingSnapshots;
use falconer_log::reader::{self, LogReadError, LogReaderMap};
use falconer_log::repair;
use falconer_log::snapshot::{SnapshotFile, SnapshotFileError, SnapshotPointer};
use falconer_tree::TreeScrub;
use falconer_tree::snapshot::{JobRunner, SnapshotEncoder};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::{LOG_READ_BYTES, SNAPSHOT_CHUNK_BYTES};
use falconer_wire::{mark, mutant};
use std::sync::atomic::Ordering;

/// Chunk size of a local snapshot.
const CHUNK_BYTES: usize = 256 << 10;

/// Runs the tasks of one lane.
pub struct LaneWorker<D: Disk + Clone> {
    disk: D,
    receiver: SnapshotReceiver<D>,
    outgoing: OutgoingSnapshots,
    /// The writer that is lent to the apply stage.
    staged: Option<Box<TreeWriter>>,
    /// Size of the snapshot chunks sent to a peer.
    pub chunk_bytes: usize,
}

impl<D: Disk + Clone> LaneWorker<D> {
    pub fn new(disk: D) -> LaneWorker<D> {
        LaneWorker {
            receiver: SnapshotReceiver::new(disk.clone()),
            disk,
            outgoing: OutgoingSnapshots::default(),
            staged: None,
            chunk_bytes: SNAPSHOT_CHUNK_BYTES,
        }
    }

    /// Lets this worker load a peer's snapshot while it arrives, and finish it with `run_jobs`. See
    /// `PipelineParts::load_permit`.
    pub fn enable_fast_loads(&mut self, permit: LoadPermit, run_jobs: JobRunner) {
        self.receiver.permit = permit;
        self.receiver.run_jobs = run_jobs;
    }

    /// Frees the memory of a transfer that has stalled. Call after a long time without a task.
    pub fn on_idle(&mut self) {
        self.receiver.release_memory();
    }

    /// Runs the task and returns its result for the pipeline.
    pub fn run(&mut self, task: BackgroundTask) -> Result<TaskResult, FatalDiskError> {
        Ok(match task {
            BackgroundTask::Job(job) => TaskResult::Job(job.run(&self.disk)),
            BackgroundTask::Snapshot(cut) => self.write(cut),
            BackgroundTask::StoreChunk {
                pointer,
                cluster,
                offset,
                bytes,
                last,
            } => self
                .receiver
                .store(pointer, cluster, offset, &bytes, last)?,
            BackgroundTask::Verify {
                pointer,
                cluster,
                hash_seed,
            } => self.receiver.verify(pointer, cluster, hash_seed)?,
            BackgroundTask::Load {
                pointer,
                cluster,
                hash_seed,
            } => self.receiver.load(pointer, cluster, hash_seed)?,
            BackgroundTask::Stage(task) => TaskResult::Staged(task.run(&mut self.staged)),
            BackgroundTask::Replace(replacement) => TaskResult::Replaced(replacement.make()),
            BackgroundTask::ReadBatches { log, after, token } => TaskResult::BatchesRead {
                token,
                batches: self.feed(&log, after)?,
            },
            BackgroundTask::ReadChunk {
                peer,
                pointer,
                cluster,
                offset,
            } => TaskResult::ChunkRead {
                peer,
                pointer,
                offset,
                bytes: self.read(peer, &pointer, cluster, offset)?,
            },
            BackgroundTask::FindRepairBatch { log, peer, missing } => {
                TaskResult::RepairBatchFound {
                    peer,
                    missing,
                    batch: repair::find(&self.disk, &log, missing)?,
                }
            }
            BackgroundTask::WriteRepairBatches {
                corrupt_range,
                batches,
            } => {
                repair::fill(&self.disk, &corrupt_range, batches)
                    .map_err(|errno| corrupt_range.failure(errno))?;
                TaskResult::LogRepaired
            }
        })
    }

    // ---- local snapshots

    fn write(&mut self, cut: SnapshotSource) -> TaskResult {
        self.receiver.abandon();
        let mut file = match SnapshotFile::create(self.disk.clone(), cut.cluster, cut.position.0) {
            Ok(file) => file,
            Err(errno) => return TaskResult::SnapshotWritten(Err(errno)),
        };
        let mut walk = SnapshotEncoder::without_copies(cut.view);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES * 2);
        let mut more = true;
        let mut scrub = TreeScrub::default();
        while more {
            chunk.clear();
            let written = if mutant!(SnapshotsUnverified) {
                Ok(walk.write(CHUNK_BYTES, &mut chunk))
            } else {
                walk.write_verified(CHUNK_BYTES, &mut chunk, &mut scrub)
            };
            if let Err(damage) = written {
                mark!("snapshot of a corrupt tree discarded");
                tracing::error!(
                    zxid = %cut.position.zxid(),
                    error = %damage,
                    "discarding a snapshot: the tree in memory is corrupt"
                );
            }
            more = written == Ok(true);
            let wanted = written.is_ok() && cut.still.load(Ordering::Relaxed);
            let pushed = if wanted {
                file.push_parts(&walk.parts(&chunk))
            } else {
                Ok(())
            };
            if !wanted || pushed.is_err() {
                report_leftover(file.abandon());
                return pushed.map_or_else(
                    |errno| TaskResult::SnapshotWritten(Err(errno)),
                    |()| TaskResult::SnapshotCancelled,
                );
            }
        }
        // Let the tree free the memory that only this view retains.
        drop(walk);
        TaskResult::SnapshotWritten(file.finish())
    }

    // ---- for peers

    fn feed(
        &self,
        log: &LogReaderMap,
        after: LogPosition,
    ) -> Result<Option<Vec<Batch>>, LogReadError> {
        match reader::read(&self.disk, log, after, LOG_READ_BYTES) {
            Ok(batches) => Ok(Some(batches)),
            Err(LogReadError::Gone) => Ok(None),
            Err(bad) => Err(bad),
        }
    }

    fn read(
        &mut self,
        peer: u16,
        pointer: &SnapshotPointer,
        cluster: u128,
        offset: u64,
    ) -> Result<Option<Vec<u8>>, FatalDiskError> {
        let mut bytes = vec![0; self.chunk_bytes];
        match self
            .outgoing
            .read(&self.disk, cluster, peer, pointer, offset, &mut bytes)
        {
            Ok(len) => {
                bytes.truncate(len);
                Ok(Some(bytes))
            }
            Err(SnapshotFileError::Missing) => Ok(None),
            Err(bad) => Err(FatalDiskError::Snapshot {
                path: self.disk.path(&pointer.file_name()),
                bad,
                offset,
                peer,
            }),
        }
    }
}
