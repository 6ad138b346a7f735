//! The tasks that the pipeline gives to background threads, and their results.

use super::stage::{StageResult, StageTask};
use super::tree_jobs::TreeReplacement;
use crate::pipeline::load::LoadError;
use falconer_log::disk::Errno;
use falconer_log::reader::{LogReadError, LogReaderMap};
use falconer_log::repair::{CorruptRange, MissingBatch};
use falconer_log::snapshot::{SnapshotFileError, SnapshotPointer};
use falconer_log::{DiskFailure, LogJob};
use falconer_tree::snapshot::SnapshotLoadError as BadTree;
use falconer_tree::{TreeState, TreeView};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::positions::AppliedPosition;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// A unit of background work.
pub enum BackgroundTask {
    Job(LogJob),
    /// Write a local snapshot.
    Snapshot(SnapshotSource),
    /// Store the next chunk of a peer's snapshot, and verify the file after the last one.
    StoreChunk {
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
        bytes: Vec<u8>,
        last: bool,
    },
    /// Load a received snapshot to see that it is sound, and keep the tree for
    /// [`BackgroundTask::Load`].
    Verify {
        pointer: SnapshotPointer,
        cluster: u128,
        hash_seed: u64,
    },
    /// Load the `TreeState` from an installed snapshot. `hash_seed`: see [`TreeState::with_seed`].
    Load {
        pointer: SnapshotPointer,
        cluster: u128,
        hash_seed: u64,
    },
    Stage(Box<StageTask>),
    /// Build a replacement tree from the data staged in the current one.
    Replace(TreeReplacement),
    /// Read the batches after this position, for a lagging peer.
    ReadBatches {
        log: LogReaderMap,
        after: LogPosition,
        token: u64,
    },
    /// Read a chunk of the local snapshot, for a peer that is too far behind to use the log.
    ReadChunk {
        peer: u16,
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
    },
    /// Search for a batch that a peer needs for a repair, skipping any corruption in the local log.
    FindRepairBatch {
        log: LogReaderMap,
        peer: u16,
        missing: MissingBatch,
    },
    /// Write repaired batches over a corrupt range.
    WriteRepairBatches {
        corrupt_range: CorruptRange,
        batches: Vec<Batch>,
    },
}

/// The input of a local snapshot.
pub struct SnapshotSource {
    pub view: Arc<TreeView>,
    pub position: AppliedPosition,
    pub cluster: u128,
    /// Cleared to cancel the snapshot.
    pub still: Arc<AtomicBool>,
}

impl BackgroundTask {
    pub fn lane(&self) -> TaskLane {
        match self {
            BackgroundTask::Job(_) | BackgroundTask::WriteRepairBatches { .. } => TaskLane::Journal,
            BackgroundTask::ReadBatches { .. }
            | BackgroundTask::ReadChunk { .. }
            | BackgroundTask::FindRepairBatch { .. } => TaskLane::Peers,
            BackgroundTask::Stage(_) => TaskLane::Tree,
            _ => TaskLane::Snapshots,
        }
    }
}

/// The result of a task.
pub enum TaskResult {
    Job(Result<(), Errno>),
    /// Writing a local snapshot has finished or failed.
    SnapshotWritten(Result<SnapshotPointer, Errno>),
    /// The snapshot was cancelled, or else the tree failed verification. The partial file is
    /// removed.
    SnapshotCancelled,
    /// `end`: the offset of the next chunk, or `None` if storing failed and the partial file was
    /// discarded.
    ChunkStored {
        pointer: SnapshotPointer,
        end: Option<u64>,
    },
    /// A peer's snapshot is complete and matches its checksums.
    SnapshotReceived(SnapshotPointer),
    /// It also loads, and matches the tree digest that it records.
    SnapshotVerified(SnapshotPointer),
    Loaded(Box<TreeState>),
    Staged(Box<StageResult>),
    Replaced(Result<Box<TreeState>, BadTree>),
    /// `None`: the log does not contain this position, so the peer needs a snapshot.
    BatchesRead {
        token: u64,
        batches: Option<Vec<Batch>>,
    },
    /// `None`: a newer snapshot has replaced this one.
    ChunkRead {
        peer: u16,
        pointer: SnapshotPointer,
        offset: u64,
        bytes: Option<Vec<u8>>,
    },
    RepairBatchFound {
        peer: u16,
        missing: MissingBatch,
        batch: Option<Batch>,
    },
    /// The log is repaired, and the server can start from it.
    LogRepaired,
}

/// A queue of tasks that run in order, independently of other lanes. A promise thus waits only for
/// short journal jobs, and a peer never waits for a local snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TaskLane {
    Journal,
    Snapshots,
    Peers,
    Tree,
}

impl TaskLane {
    pub const ALL: [TaskLane; 4] = [
        TaskLane::Journal,
        TaskLane::Snapshots,
        TaskLane::Peers,
        TaskLane::Tree,
    ];

    pub fn name(self) -> &'static str {
        match self {
            TaskLane::Journal => "journal",
            TaskLane::Snapshots => "snapshots",
            TaskLane::Peers => "feed",
            TaskLane::Tree => "tree",
        }
    }
}

/// A fatal disk error: the server must send nothing more that depends on this disk.
#[derive(Debug, thiserror::Error)]
pub enum FatalDiskError {
    #[error(transparent)]
    Write(#[from] DiskFailure),
    #[error(transparent)]
    Log(#[from] LogReadError),
    #[error("cannot read snapshot {path} at byte {offset} for server {peer}: {bad}")]
    Snapshot {
        path: String,
        bad: SnapshotFileError,
        offset: u64,
        peer: u16,
    },
    /// Loading failed although the snapshot was verified after it was received.
    #[error("cannot load the leader's snapshot {path}, which was just verified: {error}")]
    Load { path: String, error: LoadError },
}

impl FatalDiskError {
    /// Whether the disk works, but a file that a peer needs failed its checksum.
    pub fn is_corruption(&self) -> bool {
        match self {
            FatalDiskError::Log(error) => matches!(error, LogReadError::Corrupt { .. }),
            FatalDiskError::Snapshot { bad, .. } => !matches!(bad, SnapshotFileError::Io(_)),
            FatalDiskError::Write(_) | FatalDiskError::Load { .. } => false,
        }
    }
}
