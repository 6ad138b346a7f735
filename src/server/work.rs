//! Work on the data files that may take a while, for threads that may block: the Journal's jobs, snapshots of our own and of
//! a peer as they are written and loaded, old batches and pieces of our snapshot for peers that need them. A [`Worker`] does the
//! tasks of one [`Lane`] one after the other; what the pipeline has to know of each comes back as [`Done`].
//! Refuses to decide what is due, and to go on with a disk that cannot be relied on.

use super::apply::{LargeStep, LongCheck};
use super::load::{LoadError, load_snapshot};
use super::replacement::Replacement;
use crate::limits::{FEED_BYTES, SNAPSHOT_CHUNK_BYTES};
use crate::log::disk::{Disk, Errno};
use crate::log::feed::{self, FeedError, ReaderMap};
use crate::log::incoming::IncomingSnapshot;
use crate::log::mend::{self, Hole, Missing};
use crate::log::outgoing::OutgoingSnapshots;
use crate::log::snapshot::{BadSnapshot, SnapshotFile, SnapshotPointer};
use crate::log::{Failure, Job};
use crate::pipeline::committed::Committed;
use crate::pipeline::node::Checked;
use crate::tree::snapshot::{BadSnapshot as BadTree, Walk};
use crate::tree::{State, View};
use crate::wire::batch::{Batch, Position};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Size of a chunk of a snapshot of our own.
const CHUNK_BYTES: usize = 256 << 10;

/// Something to be done, start to end.
pub enum Task {
    Job(Job),
    /// Write a snapshot of our own.
    Snapshot(Cut),
    /// Store the next piece of a peer's snapshot; after the last one verify the whole.
    StorePiece {
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
        bytes: Vec<u8>,
        last: bool,
    },
    /// Make a State of a snapshot that is installed. `hash_seed`: see [`State::with_seed`].
    Load {
        pointer: SnapshotPointer,
        cluster: u128,
        hash_seed: u64,
    },
    Check(Box<LongCheck>),
    Apply(LargeStep),
    /// Make another tree of what lies in this one.
    Replace(Replacement),
    /// Read batches after this position, for a peer that lags.
    Feed {
        log: ReaderMap,
        after: Position,
        token: u64,
    },
    /// Read a piece of our snapshot, for a peer that has none of its history in our log.
    ReadPiece {
        peer: u16,
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
    },
    /// Look for a batch that a peer misses, whatever is damaged in our own log.
    Find {
        log: ReaderMap,
        peer: u16,
        missing: Missing,
    },
    /// Put back what was lost.
    Fill {
        hole: Hole,
        batches: Vec<Batch>,
    },
}

/// What a snapshot of our own is written from.
pub struct Cut {
    pub view: Arc<View>,
    pub position: Position,
    pub cluster: u128,
    /// False: it is not wanted any more.
    pub still: Arc<AtomicBool>,
}

/// How a task ended.
pub enum Done {
    Job(Result<(), Errno>),
    /// Our own snapshot's file is complete, or failed.
    SnapshotWritten(Result<SnapshotPointer, Errno>),
    /// It was not wanted any more, and what there was of its file is gone.
    SnapshotCancelled,
    /// `end`: where the next piece begins; None: it could not be stored, and nothing of it is kept.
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
    /// None: the log does not hold this position (any more), the peer needs a snapshot.
    Fed {
        token: u64,
        batches: Option<Vec<Batch>>,
    },
    /// None: a newer snapshot has replaced this one.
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
    /// The log is whole again: the server can start on it.
    Filled,
}

/// Tasks of one lane wait for each other, and for no others: a promise behind nothing longer than a job, a peer behind no
/// snapshot of ours.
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

/// What a disk has done that ends the process: nothing that depends on it may be said any more.
#[derive(Debug, thiserror::Error)]
pub enum Unreliable {
    #[error(transparent)]
    Write(#[from] Failure),
    #[error(transparent)]
    Log(#[from] FeedError),
    #[error("{path}: {bad}, found at byte {offset} for server {peer}")]
    Snapshot { path: String, bad: BadSnapshot, offset: u64, peer: u16 },
    /// It was verified when it was complete.
    #[error("{path}: the leader's snapshot, verified a moment ago: {error}")]
    Load { path: String, error: LoadError },
}

/// Does the tasks of one lane.
pub struct Worker<D: Disk + Clone> {
    disk: D,
    incoming: Option<IncomingSnapshot<D>>,
    outgoing: OutgoingSnapshots,
    /// How much of a snapshot goes to a peer in one piece.
    pub piece_bytes: usize,
}

impl<D: Disk + Clone> Worker<D> {
    pub fn new(disk: D) -> Worker<D> {
        Worker { disk, incoming: None, outgoing: OutgoingSnapshots::default(), piece_bytes: SNAPSHOT_CHUNK_BYTES }
    }

    /// Does the task; returns what the pipeline has to know.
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

    // ---- our own snapshots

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
                // If even removing it fails, the next start does: the superblock does not name it.
                let _ = file.abandon();
                return pushed.map_or_else(|errno| Done::SnapshotWritten(Err(errno)), |()| Done::SnapshotCancelled);
            }
        }
        // The tree can free what only this snapshot has kept.
        drop(walk);
        Done::SnapshotWritten(file.finish())
    }

    // ---- a peer's snapshot

    fn store(&mut self, pointer: SnapshotPointer, cluster: u128, offset: u64, bytes: &[u8], last: bool) -> Result<Done, Unreliable> {
        let bad = match self.add(pointer, cluster, offset, bytes) {
            Ok(end) if !last => return Ok(Done::PieceStored { pointer, end: Some(end) }),
            Ok(end) => match self.incoming.take().expect("a piece of it was just written").finish() {
                Ok(pointer) => return Ok(Done::SnapshotReceived(pointer)),
                Err(bad) => {
                    tracing::warn!("the snapshot from the leader is not usable after {end} bytes: {bad}; it is fetched again");
                    bad
                }
            },
            Err(bad) => bad,
        };
        // No room is a reason to try again later, another error of the disk is the end.
        if let BadSnapshot::Io(errno) = bad
            && !errno.is_full()
        {
            return Err(Failure { file: pointer.file_name(), offset: 0, errno }.into());
        }
        if let Some(file) = self.incoming.take() {
            // As above.
            let _ = file.abandon();
        }
        Ok(Done::PieceStored { pointer, end: None })
    }

    /// Where the next piece begins.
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
