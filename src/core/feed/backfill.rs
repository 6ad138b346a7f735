//! Rebuilds changes from before this server began to record, by applying the log to a tree loaded
//! from a snapshot.
//!
//! An ordinary resume never needs this. It serves a start at a zxid from before the first consumer,
//! and a position from a release that did not record. The result goes to the change files, so each
//! interval is rebuilt once for all consumers.

use super::archive::ArchiveSource;
use super::files::{ChangeFileLimits, ChangeFiles};
use super::{ChangeBatch, ChangeRecorder};
use falconer_log::disk::{Disk, Errno};
use falconer_log::reader::{self, LogReadError};
use falconer_log::snapshot::{self, SnapshotFileError};
use falconer_tree::TreeState;
use falconer_tree::snapshot::{SnapshotLoadError, SnapshotLoader};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// The record of one batch may copy this fraction of the free memory.
const COPY_DIVISOR: u64 = 64;
/// Size from which rebuilt batches are written.
const PENDING_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum BackfillError {
    #[error("cannot read the snapshot: {0}")]
    Snapshot(#[from] SnapshotFileError),
    #[error("cannot load the snapshot: {0}")]
    Records(#[from] SnapshotLoadError),
    #[error(
        "a second tree does not fit in the {0} MiB of free memory; give the server more memory"
    )]
    Memory(u64),
    #[error(
        "the changes do not fit in the {mib} MiB that are left for change files; raise \
         feed.retention_mb, or free disk space"
    )]
    Space {
        mib: u64,
        /// No position before this one can be served with that space. 0 if unknown.
        hopeless_before: Zxid,
    },
    #[error(transparent)]
    Log(#[from] LogReadError),
    #[error(transparent)]
    Io(#[from] Errno),
}

/// Finds how far back the latest changes could fit in a given space.
#[derive(Default)]
struct SpaceWindow {
    /// The first zxid and the least size of each group of batches that may fit.
    groups: VecDeque<(Zxid, u64)>,
    bytes: u64,
    hopeless_before: Zxid,
}

impl SpaceWindow {
    fn push(&mut self, batches: &[ChangeBatch], bytes_max: u64) {
        let bytes = batches.iter().map(ChangeBatch::stored_bytes_min).sum();
        self.groups.push_back((batches[0].first_zxid, bytes));
        self.bytes += bytes;

        while self.bytes > bytes_max
            && let Some((first_zxid, bytes)) = self.groups.pop_front()
        {
            self.bytes -= bytes;
            self.hopeless_before = first_zxid;
        }
    }
}

/// What a backfill needs to know while it runs.
#[derive(Clone, Copy)]
pub struct BackfillHost<'a> {
    pub now_ms: &'a dyn Fn() -> u64,
    /// Whether the process still has memory to spare. The server's own tree may grow meanwhile.
    pub has_memory: &'a dyn Fn() -> bool,
}

/// An interval to rebuild, and what that may cost.
pub struct Backfill {
    pub(super) source: ArchiveSource,
    /// 0, or the zxid of a snapshot.
    pub(super) start: Zxid,
    /// The changes after this zxid are needed. Earlier ones are kept if there is space.
    pub(super) after: Zxid,
    /// A batch boundary.
    pub(super) end: Zxid,
    pub(super) disk_bytes_max: u64,
}

impl Backfill {
    /// Returns the last zxid up to `after` from which the log can be applied.
    pub(super) fn find_start<D: Disk>(
        disk: &D,
        source: &ArchiveSource,
        after: Zxid,
    ) -> Option<Zxid> {
        let is_usable = |zxid: &Zxid| {
            (source.log_base.zxid..=after).contains(zxid) && Some(*zxid) <= source.snapshot_zxid
        };
        let snapshot = disk
            .list()
            .ok()?
            .iter()
            .filter_map(|name| snapshot::zxid_of(name))
            .filter(is_usable)
            .max();
        snapshot.or(source.starts_empty().then_some(Zxid::ZERO))
    }

    /// Writes the changes to new files, without previous values if they do not fit otherwise.
    /// Leaves no file behind if it fails.
    pub(super) fn run<D: Disk>(
        &self,
        disk: &D,
        host: BackfillHost<'_>,
        on_loaded: impl Fn(),
    ) -> Result<ChangeFiles, BackfillError> {
        let attempt = |copy_bytes_max: u64| {
            let tree = self.load(disk, host).inspect(|_| on_loaded())?;
            self.apply_log(disk, host, tree, copy_bytes_max as usize)
        };
        match attempt(self.source.free_memory_bytes / COPY_DIVISOR) {
            Err(BackfillError::Space {
                hopeless_before, ..
            }) if self.after >= hopeless_before => attempt(0),
            result => result,
        }
    }

    pub(super) fn space_error(&self, hopeless_before: Zxid) -> BackfillError {
        BackfillError::Space {
            mib: self.disk_bytes_max >> 20,
            hopeless_before,
        }
    }

    /// Loads the tree at the start, unless it is too large.
    fn load<D: Disk>(
        &self,
        disk: &D,
        host: BackfillHost<'_>,
    ) -> Result<(TreeState, LogPosition), BackfillError> {
        let source = &self.source;
        if self.start == Zxid::ZERO && source.starts_empty() {
            let tree = TreeState::with_seed(false, source.hash_seed);
            return self
                .check_memory(tree.memory().total_bytes as u64, host)
                .map(|()| (tree, source.log_base));
        }
        let name = snapshot::file_name(self.start);
        self.check_memory(
            disk.len(&disk.open(&name)?.ok_or(SnapshotFileError::Missing)?)?,
            host,
        )?;
        let mut loader = Some(SnapshotLoader::with_seed(false, source.hash_seed));
        let push = |chunk: &[u8]| {
            loader.take_if(|_| !(host.has_memory)());
            if let Some(loader) = &mut loader {
                loader.push(chunk);
            }
        };
        let pointer = snapshot::read(disk, &name, source.cluster, push, |_| ())?;
        Ok((
            loader.ok_or(self.memory_error())?.finish()?,
            pointer.position,
        ))
    }

    fn memory_error(&self) -> BackfillError {
        BackfillError::Memory(self.source.free_memory_bytes >> 20)
    }

    fn check_memory(&self, tree_bytes: u64, host: BackfillHost<'_>) -> Result<(), BackfillError> {
        if tree_bytes <= self.source.free_memory_bytes && (host.has_memory)() {
            Ok(())
        } else {
            Err(self.memory_error())
        }
    }

    fn apply_log<D: Disk>(
        &self,
        disk: &D,
        host: BackfillHost<'_>,
        (mut tree, position): (TreeState, LogPosition),
        copy_bytes_max: usize,
    ) -> Result<ChangeFiles, BackfillError> {
        let limits = ChangeFileLimits {
            bytes_max: self.disk_bytes_max,
            bytes_kept: self.disk_bytes_max,
            keep_ms: 0,
        };
        let mut files = ChangeFiles::default();
        let mut pending = Vec::<ChangeBatch>::new();
        let mut pending_bytes = 0;
        let mut window = SpaceWindow::default();
        let mut fits = true;
        let mut failure = None;
        let read = reader::for_each(disk, &self.source.log, position, |batch| {
            let changes = ChangeRecorder::apply_batch(&mut tree, &batch, copy_bytes_max);
            let is_last = changes.end.zxid >= self.end;
            pending_bytes += changes.memory_bytes();
            pending.push(changes);
            if is_last || pending_bytes >= PENDING_BYTES_MAX {
                // Changes that do not fit are still measured, so that one pass answers all consumers.
                window.push(&pending, self.disk_bytes_max);
                if fits {
                    files.append(disk, pending.iter(), limits, (host.now_ms)());
                    fits = files.start() <= self.after;
                }
                pending.clear();
                pending_bytes = 0;
                failure = self
                    .check_memory(tree.memory().total_bytes as u64, host)
                    .err();
            }
            failure.is_none() && !is_last
        });
        if !fits && failure.is_none() {
            failure = Some(self.space_error(window.hopeless_before));
        }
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
