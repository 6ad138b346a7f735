//! Keeps the change files, and serves the changes that are no longer in memory from them.
//!
//! One background thread writes, another reads and a third rebuilds. A read costs in proportion to
//! the changes after its position, and a slow reader holds nothing. If a position cannot be served,
//! the reader gets a final error; no error stops the server.

use super::backfill::{Backfill, BackfillError, BackfillHost};
use super::files::{ChangeFileLimits, ChangeFiles};
use super::flags::FlagFile;
use super::opening::Opening;
use super::{ChangeBatch, FeedHub, feed_position};
use falconer_log::disk::Disk;
use falconer_log::reader::LogReaderMap;
use falconer_wire::batch::LogPosition;
use falconer_wire::feed::FeedError;
use falconer_wire::zxid::Zxid;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};

/// Time for which rebuilt files are kept beyond [`ChangeFileLimits::bytes_kept`], so that their
/// reader can catch up.
const REBUILT_KEEP_MS: u64 = 600_000;
/// Time for which a backfill is not repeated.
const BACKFILL_RETRY_MS: u64 = 10_000;

/// The data directory as the pipeline sees it at one moment.
pub struct ArchiveSource {
    pub(crate) cluster: u128,
    pub(crate) log: LogReaderMap,
    pub(crate) log_base: LogPosition,
    /// The end of the last batch applied to the live tree. The log may hold uncommitted batches
    /// after it.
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
    opening: Opening,
    /// The ensemble has had a consumer.
    active: FlagFile,
    is_backfilling: bool,
    rebuilt_kept_until_ms: u64,
    /// The positions that recent backfills have served or failed to serve, and when each may be
    /// tried again.
    backfilled: Vec<(RangeInclusive<Zxid>, u64)>,
    /// A backfill has shown that no position before this zxid fits in this many bytes.
    hopeless: Option<(Zxid, u64)>,
}

impl ArchiveState {
    fn free_bytes(&self) -> u64 {
        self.limits.bytes_max.saturating_sub(self.files.bytes())
    }

    /// No file expires while a backfill runs, whose files must still lead to the others, or while
    /// its reader catches up.
    fn current_limits(&self, now_ms: u64) -> ChangeFileLimits {
        let keeps_all = self.is_backfilling || now_ms < self.rebuilt_kept_until_ms;
        ChangeFileLimits {
            bytes_kept: if keeps_all {
                self.limits.bytes_max
            } else {
                self.limits.bytes_kept
            },
            ..self.limits
        }
    }
}

/// Writes and reads the change files of a data directory.
pub struct FeedArchive<D: Disk> {
    disk: D,
    hub: Arc<FeedHub>,
    state: Mutex<ArchiveState>,
}

impl<D: Disk> FeedArchive<D> {
    /// Opens the files, and makes the server record if the ensemble has had a consumer. Call before
    /// the log is replayed.
    pub fn new(disk: D, hub: Arc<FeedHub>) -> FeedArchive<D> {
        let mut files = ChangeFiles::open(&disk);
        let mut active = FlagFile::open(&disk, "changes.active");
        // Only release 0.3.0 uses this file.
        FlagFile::open(&disk, "changes.trimmed").clear(&disk);
        if active.is_set() {
            hub.activate();
        }
        if !hub.is_recording() {
            files.clear(&disk);
            active.clear(&disk);
        }
        hub.set_stored(files.start(), files.end().zxid);
        FeedArchive {
            disk,
            hub,
            state: Mutex::new(ArchiveState {
                files,
                limits: ChangeFileLimits::default(),
                opening: Opening::default(),
                active,
                is_backfilling: false,
                rebuilt_kept_until_ms: 0,
                backfilled: Vec::new(),
                hopeless: None,
            }),
        }
    }

    /// Returns the size of the files.
    pub fn bytes(&self) -> u64 {
        self.lock().files.bytes()
    }

    /// Updates the reach in the hub's statistics. This may read a file.
    pub fn measure_reach(&self) {
        let reach = self.lock().files.reach(&self.disk);
        self.hub.update_stats(|stats| stats.reach = reach);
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
        let limits = state.current_limits(now_ms);
        let ArchiveState {
            files,
            active,
            opening,
            ..
        } = &mut *state;
        files.append(
            &self.disk,
            self.hub.take_queue().iter().map(Arc::as_ref),
            limits,
            now_ms,
        );
        files.trim(&self.disk, limits, 0, now_ms);
        active.set_if(&self.disk, self.hub.is_activated());
        self.hub.set_stored(files.start(), files.end().zxid);
        if !self.hub.is_history_open() {
            opening.examine(files, &self.disk, self.hub.cluster());
            self.hub.set_opening(*opening);
        }
        state
    }

    /// Serves a read on one thread, including any backfill that it needs.
    pub fn read(
        &self,
        source: Option<ArchiveSource>,
        read: ArchiveRead,
        now_ms: u64,
    ) -> ArchiveReply {
        let (reply, backfill) = self.start_read(source, read, now_ms);
        if let Some(backfill) = backfill {
            self.backfill(
                backfill,
                BackfillHost {
                    now_ms: &|| now_ms,
                    has_memory: &|| true,
                },
            )
        }
        reply
    }

    /// Serves a read. If it also returns a backfill, pass that to [`FeedArchive::backfill`]; the
    /// reader retries meanwhile. `source` is `None` while a peer's snapshot is being installed.
    pub fn start_read(
        &self,
        source: Option<ArchiveSource>,
        read: ArchiveRead,
        now_ms: u64,
    ) -> (ArchiveReply, Option<Backfill>) {
        let Some(source) = source else {
            return (ArchiveReply(ArchiveOutcome::NotYet), None);
        };
        self.hub
            .skip_to(feed_position(source.cluster, source.committed));
        // Each step takes the lock anew and writes first, so a long search does not make the queue
        // overflow.
        let outcome = loop {
            let indexed_after = self.hub.indexed().0;
            let mut state = self.written(now_ms);
            let files = &mut state.files;
            let oldest = files.start();
            let watermark = read
                .watermark_of
                .and_then(|session| files.watermark(session));
            if watermark.is_some() {
                break ArchiveOutcome::Watermark(watermark);
            } else if indexed_after > read.after.max(oldest)
                && (read.after >= oldest || read.watermark_of.is_some())
            {
                let start =
                    files.scan_before(&self.disk, indexed_after, |batch| self.hub.index(batch));
                if let Some(start) = start {
                    self.hub.on_indexed(start, indexed_after);
                }
            } else if read.after < oldest {
                match self.backfill_start(&mut state, &source, read.after, now_ms) {
                    None if read.watermark_of.is_some() => break ArchiveOutcome::Watermark(None),
                    None => break ArchiveOutcome::Failed(FeedError::TooOld { oldest }),
                    // A quorum can commit a batch before it is durable here.
                    Some(_) if state.is_backfilling || oldest > source.log.durable().zxid() => {
                        break ArchiveOutcome::NotYet;
                    }
                    Some(start) => {
                        state.is_backfilling = true;
                        let disk_bytes_max = state.free_bytes();
                        let backfill = Backfill {
                            source,
                            start,
                            after: read.after,
                            end: oldest,
                            disk_bytes_max,
                        };
                        return (ArchiveReply(ArchiveOutcome::NotYet), Some(backfill));
                    }
                }
            } else if read.watermark_of.is_some() {
                break ArchiveOutcome::Watermark(None);
            } else if read.after >= files.end().zxid {
                break ArchiveOutcome::NotYet;
            } else if let Some(batches) = files.read(&self.disk, read.after) {
                break ArchiveOutcome::Batches(batches);
            }
        };
        (ArchiveReply(outcome), None)
    }

    /// Returns the zxid from which the changes after `after` can be rebuilt, unless that has just
    /// been tried or they are known not to fit.
    fn backfill_start(
        &self,
        state: &mut ArchiveState,
        source: &ArchiveSource,
        after: Zxid,
        now_ms: u64,
    ) -> Option<Zxid> {
        state.backfilled.retain(|(_, retry_ms)| now_ms < *retry_ms);
        let is_tried = state
            .backfilled
            .iter()
            .any(|(positions, _)| positions.contains(&after));
        let is_hopeless = state
            .hopeless
            .is_some_and(|(before, bytes)| after < before && state.free_bytes() <= bytes);
        if is_tried || is_hopeless {
            None
        } else {
            Backfill::find_start(&self.disk, source, after)
        }
    }

    /// Extends the files backwards. This can take as long as a restart.
    pub fn backfill(&self, backfill: Backfill, host: BackfillHost<'_>) {
        let older = backfill.run(&self.disk, host, || {
            self.hub.update_stats(|stats| stats.rebuilds += 1)
        });
        let mut state = self.lock();
        let now_ms = (host.now_ms)();
        let after = backfill.after;
        let result = older.and_then(|older| {
            state.files.prepend(&self.disk, older);
            state.rebuilt_kept_until_ms = now_ms + REBUILT_KEEP_MS;
            Some(state.files.start())
                .filter(|oldest| *oldest <= after)
                .ok_or(backfill.space_error(Zxid::ZERO))
        });
        if let Err(BackfillError::Space {
            hopeless_before, ..
        }) = result
        {
            state.hopeless = Some((hopeless_before, backfill.disk_bytes_max));
        }
        let oldest = result.inspect_err(
            |error| tracing::warn!(%after, %error, "cannot rebuild old changes for a consumer"),
        );
        state.backfilled.push((
            oldest.unwrap_or(Zxid::ZERO)..=after,
            now_ms + BACKFILL_RETRY_MS,
        ));
        state.is_backfilling = false;
    }
}
