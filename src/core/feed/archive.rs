//! Keeps the change files, and serves the changes that are no longer in memory from them.
//!
//! One background thread writes and another reads. A read costs in proportion to the changes after its position, and a slow reader holds
//! nothing. If the files cannot serve a position, the reader gets a final error; unlike those of replication, no error stops the server.

use super::backfill::Backfill;
use super::files::{ChangeFileLimits, ChangeFiles};
use super::flags::FlagFile;
use super::{ChangeBatch, FeedHub, feed_position};
use crate::log::disk::Disk;
use crate::log::feed::LogReaderMap;
use falconer_wire::batch::LogPosition;
use falconer_wire::feed::FeedError;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

/// Maximum size of the tree that a backfill loads, except for a position from release 0.2.0.
const BACKFILL_TREE_BYTES_MAX: u64 = 32 << 20;

/// The data directory as the pipeline sees it at one moment.
pub struct ArchiveSource {
    pub(crate) cluster: u128,
    pub(crate) log: LogReaderMap,
    pub(crate) log_base: LogPosition,
    /// The end of the last batch applied to the live tree. The log may hold uncommitted batches after it.
    pub(crate) committed: LogPosition,
    /// The current snapshot. A newer file may be incomplete.
    pub(crate) snapshot_zxid: Option<Zxid>,
    pub(crate) hash_seed: u64,
    pub(crate) free_memory_bytes: u64,
}

impl ArchiveSource {
    /// Returns whether the log reaches back to the empty tree.
    pub(super) fn starts_empty(&self) -> bool {
        self.log_base == LogPosition::default()
    }
}

/// A shard's request to the archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveRead {
    pub(crate) after: Zxid,
    /// The reader resumes at a position that a server has given it.
    pub(crate) is_resuming: bool,
    /// Asks for this session's watermark, if it is later than `after`, instead of the changes.
    pub(crate) watermark_of: Option<i64>,
}

/// The result of an [`ArchiveRead`], to be passed to `Shard::archive_reply`.
pub struct ArchiveReply(pub(crate) ArchiveOutcome);

pub(crate) enum ArchiveOutcome {
    /// The next batches; at least one.
    Batches(Vec<ChangeBatch>),
    Watermark(Option<Zxid>),
    /// The changes are not on this server's disk yet.
    NotYet,
    Failed(FeedError),
}

struct ArchiveState {
    files: ChangeFiles,
    limits: ChangeFileLimits,
    /// The ensemble has had a consumer.
    active: FlagFile,
    /// The files may not reach back to the first consumer. Until then, only release 0.2.0 can have issued a position that precedes them.
    trimmed: FlagFile,
    /// The backfills that have been tried: end, start and whether a large tree was allowed. All have the same end.
    backfills: BTreeSet<(Zxid, Zxid, bool)>,
}

/// Writes and reads the change files of a data directory.
pub struct FeedArchive<D: Disk> {
    disk: D,
    hub: Arc<FeedHub>,
    state: Mutex<ArchiveState>,
}

impl<D: Disk> FeedArchive<D> {
    /// Opens the files, and makes the server record if the ensemble has had a consumer. Call before the log is replayed.
    pub fn new(disk: D, hub: Arc<FeedHub>) -> FeedArchive<D> {
        let mut files = ChangeFiles::open(&disk);
        let [mut active, mut trimmed] = ["changes.active", "changes.trimmed"].map(|name| FlagFile::open(&disk, name));
        if active.is_set() {
            hub.activate();
        }
        if !hub.is_recording() {
            files.clear(&disk);
            active.clear(&disk);
            trimmed.clear(&disk);
        }
        hub.set_stored(files.start(), files.end().zxid);
        FeedArchive {
            disk,
            hub,
            state: Mutex::new(ArchiveState { files, limits: ChangeFileLimits::default(), active, trimmed, backfills: BTreeSet::new() }),
        }
    }

    /// Returns the size of the files.
    pub fn bytes(&self) -> u64 {
        self.lock().files.bytes()
    }

    /// Sets the limits, which the next write enforces.
    pub fn set_limits(&self, limits: ChangeFileLimits) {
        self.lock().limits = limits;
    }

    /// Writes the batches that the pipeline has recorded since the last call.
    pub fn write(&self, now_ms: u64) {
        drop(self.written(now_ms));
    }

    fn lock(&self) -> MutexGuard<'_, ArchiveState> {
        self.state.lock().expect("lock poisoned")
    }

    fn written(&self, now_ms: u64) -> MutexGuard<'_, ArchiveState> {
        let mut state = self.lock();
        let ArchiveState { files, limits, active, trimmed, .. } = &mut *state;
        files.append(&self.disk, self.hub.take_queue().iter().map(Arc::as_ref), *limits, now_ms);
        files.trim(&self.disk, *limits, 0, now_ms);
        active.set_if(&self.disk, self.hub.is_activated());
        trimmed.set_if(&self.disk, self.hub.is_recording() && (files.has_dropped() || self.hub.has_gap()));
        self.hub.set_stored(files.start(), files.end().zxid);
        state
    }

    /// Serves a read. `source` is `None` while a peer's snapshot is being installed.
    pub fn read(&self, source: Option<ArchiveSource>, read: ArchiveRead, now_ms: u64) -> ArchiveReply {
        let Some(source) = source else { return ArchiveReply(ArchiveOutcome::NotYet) };
        self.hub.skip_to(feed_position(source.cluster, source.committed));
        let mut may_backfill = true;
        // Each step takes the lock anew and writes first, so a long search does not make the queue overflow.
        ArchiveReply(loop {
            let indexed_after = self.hub.indexed().0;
            let mut state = self.written(now_ms);
            let files = &mut state.files;
            let oldest = files.start();
            let watermark = read.watermark_of.and_then(|session| files.watermark(session));
            if watermark.is_none() && indexed_after > read.after.max(oldest) && (read.after >= oldest || read.watermark_of.is_some()) {
                let start = files.scan_before(&self.disk, indexed_after, |batch| self.hub.index(batch));
                start.into_iter().for_each(|start| self.hub.on_indexed(start, indexed_after));
            } else if watermark.is_some() || read.watermark_of.is_some() && !(may_backfill && read.after < oldest) {
                break ArchiveOutcome::Watermark(watermark);
            } else if read.after >= files.end().zxid.max(oldest) {
                break ArchiveOutcome::NotYet;
            } else if read.after >= oldest {
                if let Some(batches) = files.read(&self.disk, read.after) {
                    break ArchiveOutcome::Batches(batches);
                }
            } else if !std::mem::take(&mut may_backfill) {
                break ArchiveOutcome::Failed(FeedError::TooOld { oldest });
            } else if let Some(start) = Backfill::find_start(&self.disk, &source, read.after) {
                // A quorum can commit a batch before it is durable here.
                if oldest > source.log.durable().zxid {
                    break ArchiveOutcome::NotYet;
                }
                self.backfill(state, &source, start, read.is_resuming, now_ms);
            }
        })
    }

    /// Extends the files back to `start`, unless that has failed before or would cost too much.
    fn backfill(&self, mut state: MutexGuard<'_, ArchiveState>, source: &ArchiveSource, start: Zxid, is_resuming: bool, now_ms: u64) {
        let (end, bytes_max) = (state.files.start(), state.limits.bytes_max.min(state.limits.bytes_kept));
        let is_upgrade = is_resuming && !state.trimmed.is_set();
        state.backfills.retain(|(tried_end, ..)| *tried_end == end);
        // Files that are this full may have dropped the very changes that are wanted.
        if state.files.bytes() >= bytes_max / 2 || !state.backfills.insert((end, start, is_upgrade)) {
            return;
        }
        let memory_bytes_max = source.free_memory_bytes.min(if is_upgrade { u64::MAX } else { BACKFILL_TREE_BYTES_MAX });
        let backfill = Backfill { start, end, memory_bytes_max, disk_bytes_max: bytes_max - state.files.bytes() };
        drop(state);
        let older = backfill.load(&self.disk, source).and_then(|tree| {
            self.hub.update_stats(|stats| stats.rebuilds += 1);
            backfill.run(&self.disk, source, tree, now_ms)
        });
        match older {
            Ok(older) => self.lock().files.prepend(&self.disk, older),
            Err(error) => tracing::warn!(%start, %end, %error, "cannot rebuild old changes for a consumer"),
        }
    }
}
