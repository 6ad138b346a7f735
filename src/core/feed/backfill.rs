//! Rebuilds changes from before this server began to record, by applying the log to a tree loaded from a snapshot.
//!
//! An ordinary resume never needs this. It serves a start at a zxid from before the first consumer, and a position from a release that did
//! not record. The result goes to the change files, so each interval is rebuilt once for all consumers.

use super::archive::ArchiveSource;
use super::files::{ChangeFileLimits, ChangeFiles};
use super::{ChangeBatch, ChangeRecorder};
use crate::log::disk::{Disk, Errno};
use crate::log::feed::{self, LogReadError};
use crate::log::snapshot::{self, SnapshotFileError};
use crate::tree::TreeState;
use crate::tree::snapshot::{SnapshotLoadError, SnapshotLoader};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

/// Upper estimate of a tree's memory as a multiple of its snapshot's size.
const TREE_BYTES_PER_SNAPSHOT_BYTE: u64 = 2;
/// The record of one batch may copy this fraction of the tree's limit.
const COPY_DIVISOR: u64 = 8;
/// Size from which rebuilt batches are written.
const PENDING_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum BackfillError {
    #[error("cannot read the snapshot: {0}")]
    Snapshot(#[from] SnapshotFileError),
    #[error("cannot load the snapshot: {0}")]
    Records(#[from] SnapshotLoadError),
    #[error("a second tree would take more than {0} bytes of memory")]
    Memory(u64),
    #[error("the changes do not fit in {0} bytes of disk space")]
    Space(u64),
    #[error(transparent)]
    Log(#[from] LogReadError),
    #[error(transparent)]
    Io(#[from] Errno),
}

/// An interval to rebuild, and what that may cost.
#[derive(Clone, Copy)]
pub(super) struct Backfill {
    /// 0, or the zxid of a snapshot.
    pub start: Zxid,
    /// A batch boundary.
    pub end: Zxid,
    pub memory_bytes_max: u64,
    pub disk_bytes_max: u64,
}

impl Backfill {
    /// Returns the last zxid up to `after` from which the log can be applied.
    pub(super) fn find_start<D: Disk>(disk: &D, source: &ArchiveSource, after: Zxid) -> Option<Zxid> {
        let is_usable = |zxid: &Zxid| (source.log_base.zxid..=after).contains(zxid) && Some(*zxid) <= source.snapshot_zxid;
        let snapshot = disk.list().ok()?.iter().filter_map(|name| snapshot::zxid_of(name)).filter(is_usable).max();
        snapshot.or(source.starts_empty().then_some(Zxid::ZERO))
    }

    /// Loads the tree at the start, unless it is too large.
    pub(super) fn load<D: Disk>(&self, disk: &D, source: &ArchiveSource) -> Result<(TreeState, LogPosition), BackfillError> {
        if self.start == Zxid::ZERO && source.starts_empty() {
            let tree = TreeState::with_seed(false, source.hash_seed);
            return self.check_memory(tree.memory_bytes() as u64).map(|()| (tree, source.log_base));
        }
        let name = snapshot::file_name(self.start);
        self.check_memory(disk.len(&disk.open(&name)?.ok_or(SnapshotFileError::Missing)?)? * TREE_BYTES_PER_SNAPSHOT_BYTE)?;
        let mut loader = SnapshotLoader::with_seed(false, source.hash_seed);
        let pointer = snapshot::read(disk, &name, source.cluster, |chunk| loader.push(chunk), |_| ())?;
        Ok((loader.finish()?, pointer.position))
    }

    fn check_memory(&self, tree_bytes: u64) -> Result<(), BackfillError> {
        if tree_bytes > self.memory_bytes_max { Err(BackfillError::Memory(self.memory_bytes_max)) } else { Ok(()) }
    }

    /// Applies the log to the loaded tree and writes the changes to new files. Leaves none behind if it fails.
    pub(super) fn run<D: Disk>(
        &self,
        disk: &D,
        source: &ArchiveSource,
        (mut tree, position): (TreeState, LogPosition),
        now_ms: u64,
    ) -> Result<ChangeFiles, BackfillError> {
        let limits = ChangeFileLimits { bytes_max: self.disk_bytes_max, bytes_kept: self.disk_bytes_max, keep_ms: 0 };
        let (mut files, mut pending, mut pending_bytes, mut failure) = (ChangeFiles::default(), Vec::<ChangeBatch>::new(), 0, None);
        let read = feed::for_each(disk, &source.log, position, |batch| {
            let changes = ChangeRecorder::apply_batch(&mut tree, &batch, (self.memory_bytes_max / COPY_DIVISOR) as usize);
            let is_last = changes.end.zxid >= self.end;
            pending_bytes += changes.memory_bytes();
            pending.push(changes);
            if is_last || pending_bytes >= PENDING_BYTES_MAX {
                files.append(disk, std::mem::take(&mut pending).iter(), limits, now_ms);
                (pending_bytes, failure) = (0, (files.start() != self.start).then_some(BackfillError::Space(self.disk_bytes_max)));
            }
            failure = failure.take().or(self.check_memory(tree.memory_bytes() as u64).err());
            failure.is_none() && !is_last
        });
        let incomplete = (files.end().zxid != self.end).then_some(LogReadError::Gone);
        match failure.or(read.err().or(incomplete).map(BackfillError::Log)) {
            None => Ok(files),
            Some(error) => {
                files.clear(disk);
                Err(error)
            }
        }
    }
}
