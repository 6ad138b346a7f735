//! The changes between one snapshot and the next, rebuilt from the log into a temporary file.
//!
//! The file is unlinked as soon as it is created, so it disappears with the process. Only its index is in memory.

use super::archive::ArchiveSource;
use super::{ChangeBatch, ChangeRecorder, Watermarks};
use crate::log::disk::{Disk, Errno};
use crate::log::feed::{self, LogReadError, LogReaderMap};
use crate::log::snapshot::{self, SnapshotFileError};
use crate::tree::snapshot::{SnapshotLoadError, SnapshotLoader};
use crate::tree::{ApplyOutput, TreeState};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::jute::JuteReader;
use falconer_wire::zxid::Zxid;
use xxhash_rust::xxh3::xxh3_64;

const FILE_NAME: &str = "feed.tmp";
/// Size from which a block is closed. A shard fetches one block at a time.
const BLOCK_BYTES: usize = 256 << 10;
/// Upper estimate of a tree's memory as a multiple of its snapshot's size.
const TREE_BYTES_PER_SNAPSHOT_BYTE: u64 = 2;

/// The reason why a span cannot be built or read.
#[derive(Debug, thiserror::Error)]
pub(super) enum SpanError {
    #[error("cannot read the snapshot: {0}")]
    Snapshot(#[from] SnapshotFileError),
    #[error("cannot load the snapshot: {0}")]
    Records(#[from] SnapshotLoadError),
    #[error("loading the snapshot may take {needed} bytes of memory, and {free} are free")]
    Memory { needed: u64, free: u64 },
    #[error(transparent)]
    Log(#[from] LogReadError),
    #[error("cannot use a temporary file in the data directory: {0}")]
    Io(#[from] Errno),
    #[error("the temporary file is corrupt")]
    Corrupt,
}

/// Consecutive batches in the file.
struct Block {
    end: Zxid,
    offset: u64,
    bytes: usize,
    checksum: u64,
}

pub(super) struct Span<F> {
    /// The span holds every change after the first zxid, up to and including the second.
    pub start: Zxid,
    pub end: Zxid,
    /// As far as the marks in this span show.
    pub watermarks: Watermarks,
    file: F,
    blocks: Vec<Block>,
}

impl<F> Span<F> {
    /// Creates an empty span after zxid `start`.
    pub fn new<D: Disk<File = F>>(disk: &D, start: Zxid) -> Result<Span<F>, SpanError> {
        let file = disk.create(FILE_NAME)?;
        disk.remove(FILE_NAME)?;
        Ok(Span { start, end: start, watermarks: Watermarks::default(), file, blocks: Vec::new() })
    }

    /// Applies the log to `tree`, which is at the span's end, up to the later batch boundary `end`.
    pub fn extend<D: Disk<File = F>>(&mut self, disk: &D, log: &LogReaderMap, tree: &mut PastTree, end: Zxid) -> Result<(), SpanError> {
        let (mut block, mut written) = (Vec::new(), Ok(()));
        feed::for_each(disk, log, tree.position, |batch| {
            let changes = tree.apply(&batch);
            changes.marks.iter().for_each(|(session, zxid)| self.watermarks.on_mark(*session, *zxid));
            changes.store(&mut block);
            self.end = changes.end.zxid;
            if block.len() >= BLOCK_BYTES || self.end >= end {
                written = self.write_block(disk, &std::mem::take(&mut block));
            }
            written.is_ok() && self.end < end
        })?;
        written?;
        if self.end == end { Ok(()) } else { Err(LogReadError::Gone.into()) }
    }

    fn write_block<D: Disk<File = F>>(&mut self, disk: &D, block: &[u8]) -> Result<(), Errno> {
        let offset = self.blocks.last().map_or(0, |last| last.offset + last.bytes as u64);
        self.blocks.push(Block { end: self.end, offset, bytes: block.len(), checksum: xxh3_64(block) });
        disk.write_at(&self.file, offset, block)
    }

    /// Returns the batches of one block that have transactions after `after`, which must be in the span and before its end.
    pub fn read<D: Disk<File = F>>(&self, disk: &D, after: Zxid) -> Result<Vec<ChangeBatch>, SpanError> {
        let block = &self.blocks[self.blocks.partition_point(|block| block.end <= after)];
        let mut bytes = vec![0; block.bytes];
        disk.read_at(&self.file, block.offset, &mut bytes)?;
        if xxh3_64(&bytes) != block.checksum {
            return Err(SpanError::Corrupt);
        }
        let (mut reader, mut batches) = (JuteReader::new(&bytes), Vec::new());
        while !reader.rest().is_empty() {
            let batch = ChangeBatch::load(&mut reader).map_err(|_| SpanError::Corrupt)?;
            batches.extend((batch.end.zxid > after).then_some(batch));
        }
        Ok(batches)
    }
}

/// A second tree, at a past batch boundary.
pub(super) struct PastTree {
    state: TreeState,
    pub position: LogPosition,
}

impl PastTree {
    /// Loads the tree as of `zxid`, which is 0 or that of a snapshot.
    pub fn load<D: Disk>(disk: &D, source: &ArchiveSource, zxid: Zxid) -> Result<PastTree, SpanError> {
        if zxid == Zxid::ZERO && source.starts_empty() {
            return Ok(PastTree { state: TreeState::with_seed(false, source.hash_seed), position: source.log_base });
        }
        let name = snapshot::file_name(zxid);
        let needed = disk.len(&disk.open(&name)?.ok_or(SnapshotFileError::Missing)?)? * TREE_BYTES_PER_SNAPSHOT_BYTE;
        if needed > source.free_memory_bytes {
            return Err(SpanError::Memory { needed, free: source.free_memory_bytes });
        }
        let mut loader = SnapshotLoader::with_seed(false, source.hash_seed);
        let pointer = snapshot::read(disk, &name, source.cluster, |chunk| loader.push(chunk), |_| ())?;
        Ok(PastTree { state: loader.finish()?, position: pointer.position })
    }

    fn apply(&mut self, batch: &Batch) -> ChangeBatch {
        let (mut recorder, mut applied) = (ChangeRecorder::new(&self.state, batch), ApplyOutput::default());
        let mut ahead = TreeState::ahead(batch.txns());
        for txn in batch.txns() {
            ahead.step(&self.state);
            recorder.apply(&mut self.state, txn, &mut applied);
        }
        self.position = batch.position();
        recorder.finish()
    }
}
