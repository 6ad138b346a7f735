//! Blocking work for background threads: journal jobs, writing and loading snapshots, and reading old batches and snapshot chunks for
//! peers.
//!
//! A [`Worker`] runs the tasks of one [`Lane`] in order and reports each result as a [`Done`]. The pipeline decides what to run. Evidence
//! of an unreliable disk is fatal.

use super::apply::{LargeStep, LongCheck};
use super::load::{LoadError, load_snapshot};
use super::replacement::Replacement;
use crate::handoff::committed::Committed;
use crate::log::disk::{Disk, Errno};
use crate::log::feed::{self, FeedError, ReaderMap};
use crate::log::incoming::IncomingSnapshot;
use crate::log::mend::{self, Hole, Missing};
use crate::log::outgoing::OutgoingSnapshots;
use crate::log::snapshot::{BadSnapshot, SnapshotFile, SnapshotPointer};
use crate::log::{Failure, Job};
use crate::sequencer::Checked;
use crate::tree::snapshot::{BadSnapshot as BadTree, Walk};
use crate::tree::{State, View};
use falconer_wire::batch::{Batch, Position};
use falconer_wire::limits::{FEED_BYTES, SNAPSHOT_CHUNK_BYTES};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Chunk size of a local snapshot.
const CHUNK_BYTES: usize = 256 << 10;

/// A unit of background work.
pub enum Task {
    Job(Job),
    /// Write a local snapshot.
    Snapshot(Cut),
    /// Store the next chunk of a peer's snapshot, and verify the file after the last one.
    StorePiece {
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
        bytes: Vec<u8>,
        last: bool,
    },
    /// Load the `State` from an installed snapshot. `hash_seed`: see [`State::with_seed`].
    Load {
        pointer: SnapshotPointer,
        cluster: u128,
        hash_seed: u64,
    },
    Check(Box<LongCheck>),
    Apply(LargeStep),
    /// Build a replacement tree from the data staged in the current one.
    Replace(Replacement),
    /// Read the batches after this position, for a lagging peer.
    Feed {
        log: ReaderMap,
        after: Position,
        token: u64,
    },
    /// Read a chunk of the local snapshot, for a peer that is too far behind to use the log.
    ReadPiece {
        peer: u16,
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
    },
    /// Search for a batch that a peer needs for a repair, skipping any corruption in the local log.
    Find {
        log: ReaderMap,
        peer: u16,
        missing: Missing,
    },
    /// Write repaired batches over a corrupt range.
    Fill {
        hole: Hole,
        batches: Vec<Batch>,
    },
}

/// The input of a local snapshot.
pub struct Cut {
    pub view: Arc<View>,
    pub position: Position,
    pub cluster: u128,
    /// Cleared to cancel the snapshot.
    pub still: Arc<AtomicBool>,
}

/// The result of a task.
pub enum Done {
    Job(Result<(), Errno>),
    /// Writing a local snapshot has finished or failed.
    SnapshotWritten(Result<SnapshotPointer, Errno>),
    /// The snapshot was cancelled and its partial file removed.
    SnapshotCancelled,
    /// `end`: the offset of the next chunk, or `None` if storing failed and the partial file was discarded.
    PieceStored {
        pointer: SnapshotPointer,
        end: Option<u64>,
    },
    /// A peer's snapshot is complete and verified.
    SnapshotReceived(SnapshotPointer),
    Loaded(Box<State>),
    Checked(Box<(Box<State>, Checked)>),
    Applied((Box<State>, Committed)),
    Replaced(Result<Box<State>, BadTree>),
    /// `None`: the log does not contain this position, so the peer needs a snapshot.
    Fed {
        token: u64,
        batches: Option<Vec<Batch>>,
    },
    /// `None`: a newer snapshot has replaced this one.
    PieceRead {
        peer: u16,
        pointer: SnapshotPointer,
        offset: u64,
        bytes: Option<Vec<u8>>,
    },
    Found {
        peer: u16,
        missing: Missing,
        batch: Option<Batch>,
    },
    /// The log is repaired, and the server can start from it.
    Filled,
}

/// A queue of tasks that run in order, independently of other lanes. A promise thus waits only for short journal jobs, and a peer never
/// waits for a local snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    Journal,
    Snapshots,
    Peers,
    Tree,
}

impl Lane {
    pub const ALL: [Lane; 4] = [Lane::Journal, Lane::Snapshots, Lane::Peers, Lane::Tree];

    pub fn name(self) -> &'static str {
        match self {
            Lane::Journal => "journal",
            Lane::Snapshots => "snapshots",
            Lane::Peers => "feed",
            Lane::Tree => "tree",
        }
    }
}

impl Task {
    pub fn lane(&self) -> Lane {
        match self {
            Task::Job(_) | Task::Fill { .. } => Lane::Journal,
            Task::Feed { .. } | Task::ReadPiece { .. } | Task::Find { .. } => Lane::Peers,
            Task::Check(_) | Task::Apply(_) => Lane::Tree,
            _ => Lane::Snapshots,
        }
    }
}

/// A fatal disk error: the server must send nothing more that depends on this disk.
#[derive(Debug, thiserror::Error)]
pub enum Unreliable {
    #[error(transparent)]
    Write(#[from] Failure),
    #[error(transparent)]
    Log(#[from] FeedError),
    #[error("cannot read snapshot {path} at byte {offset} for server {peer}: {bad}")]
    Snapshot { path: String, bad: BadSnapshot, offset: u64, peer: u16 },
    /// Loading failed although the snapshot was verified after it was received.
    #[error("cannot load the leader's snapshot {path}, which was just verified: {error}")]
    Load { path: String, error: LoadError },
}

/// Runs the tasks of one lane.
pub struct Worker<D: Disk + Clone> {
    disk: D,
    incoming: Option<IncomingSnapshot<D>>,
    outgoing: OutgoingSnapshots,
    /// Size of the snapshot chunks sent to a peer.
    pub piece_bytes: usize,
}

impl<D: Disk + Clone> Worker<D> {
    pub fn new(disk: D) -> Worker<D> {
        Worker { disk, incoming: None, outgoing: OutgoingSnapshots::default(), piece_bytes: SNAPSHOT_CHUNK_BYTES }
    }

    /// Runs the task and returns its result for the pipeline.
    pub fn run(&mut self, task: Task) -> Result<Done, Unreliable> {
        Ok(match task {
            Task::Job(job) => Done::Job(job.run(&self.disk)),
            Task::Snapshot(cut) => self.write(cut),
            Task::StorePiece { pointer, cluster, offset, bytes, last } => self.store(pointer, cluster, offset, &bytes, last)?,
            Task::Load { pointer, cluster, hash_seed } => {
                let loaded = load_snapshot(&self.disk, &pointer, cluster, hash_seed, |_| ());
                Done::Loaded(Box::new(loaded.map_err(|error| Unreliable::Load { path: self.disk.path(&pointer.file_name()), error })?))
            }
            Task::Check(check) => check.run(),
            Task::Apply(step) => Done::Applied(step.apply()),
            Task::Replace(replacement) => Done::Replaced(replacement.make()),
            Task::Feed { log, after, token } => Done::Fed { token, batches: self.feed(&log, after)? },
            Task::ReadPiece { peer, pointer, cluster, offset } => {
                Done::PieceRead { peer, pointer, offset, bytes: self.read(peer, &pointer, cluster, offset)? }
            }
            Task::Find { log, peer, missing } => Done::Found { peer, missing, batch: mend::find(&self.disk, &log, missing)? },
            Task::Fill { hole, batches } => {
                mend::fill(&self.disk, &hole, batches).map_err(|errno| hole.failure(errno))?;
                Done::Filled
            }
        })
    }

    // ---- local snapshots

    fn write(&self, cut: Cut) -> Done {
        let mut file = match SnapshotFile::create(self.disk.clone(), cut.cluster, cut.position) {
            Ok(file) => file,
            Err(errno) => return Done::SnapshotWritten(Err(errno)),
        };
        let (mut walk, mut chunk, mut more) = (Walk::new(cut.view), Vec::with_capacity(CHUNK_BYTES * 2), true);
        while more {
            chunk.clear();
            more = walk.write(CHUNK_BYTES, &mut chunk);
            let wanted = cut.still.load(Ordering::Relaxed);
            let pushed = if wanted { file.push(&chunk) } else { Ok(()) };
            if !wanted || pushed.is_err() {
                // If removal fails too, the next startup removes the file, since the superblock does not name it.
                let _ = file.abandon();
                return pushed.map_or_else(|errno| Done::SnapshotWritten(Err(errno)), |()| Done::SnapshotCancelled);
            }
        }
        // Let the tree free the memory that only this view retains.
        drop(walk);
        Done::SnapshotWritten(file.finish())
    }

    // ---- a peer's snapshot

    fn store(&mut self, pointer: SnapshotPointer, cluster: u128, offset: u64, bytes: &[u8], last: bool) -> Result<Done, Unreliable> {
        let bad = match self.add(pointer, cluster, offset, bytes) {
            Ok(end) if !last => return Ok(Done::PieceStored { pointer, end: Some(end) }),
            Ok(end) => match self.incoming.take().expect("a chunk was just stored").finish() {
                Ok(pointer) => return Ok(Done::SnapshotReceived(pointer)),
                Err(bad) => {
                    tracing::warn!(bytes = end, error = %bad, "the leader's snapshot failed verification; fetching it again");
                    bad
                }
            },
            Err(bad) => bad,
        };
        // A full disk is retried later; any other I/O error is fatal.
        if let BadSnapshot::Io(errno) = bad
            && !errno.is_full()
        {
            return Err(Failure { file: pointer.file_name(), offset: 0, errno }.into());
        }
        if let Some(file) = self.incoming.take() {
            // If removal fails, the next startup removes the file.
            let _ = file.abandon();
        }
        Ok(Done::PieceStored { pointer, end: None })
    }

    /// Stores a chunk and returns the offset of the next one.
    fn add(&mut self, pointer: SnapshotPointer, cluster: u128, offset: u64, bytes: &[u8]) -> Result<u64, BadSnapshot> {
        if offset == 0 {
            self.incoming = Some(IncomingSnapshot::create(self.disk.clone(), cluster, pointer)?);
        }
        let file = self.incoming.as_mut().filter(|file| file.pointer() == pointer).ok_or(BadSnapshot::Misplaced(0))?;
        file.write(offset, bytes)?;
        Ok(file.received())
    }

    // ---- for peers

    fn feed(&self, log: &ReaderMap, after: Position) -> Result<Option<Vec<Batch>>, FeedError> {
        match feed::read(&self.disk, log, after, FEED_BYTES) {
            Ok(batches) => Ok(Some(batches)),
            Err(FeedError::Gone) => Ok(None),
            Err(bad) => Err(bad),
        }
    }

    fn read(&mut self, peer: u16, pointer: &SnapshotPointer, cluster: u128, offset: u64) -> Result<Option<Vec<u8>>, Unreliable> {
        let mut bytes = vec![0; self.piece_bytes];
        match self.outgoing.read(&self.disk, cluster, peer, pointer, offset, &mut bytes) {
            Ok(len) => {
                bytes.truncate(len);
                Ok(Some(bytes))
            }
            Err(BadSnapshot::Missing) => Ok(None),
            Err(bad) => Err(Unreliable::Snapshot { path: self.disk.path(&pointer.file_name()), bad, offset, peer }),
        }
    }
}
