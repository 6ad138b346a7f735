//! The state of the change feed that a server's pipeline, shards and archive share.
//!
//! The pipeline passes each recorded batch to the hub before it publishes the batch, so the hub is
//! never behind a shard's buffer.

use super::deleted::DeletedAcls;
use super::opening::Opening;
use super::{ChangeBatch, ChangeRecorder, HistoryReach, feed_position};
use crate::cost;
use falconer_tree::TreeState;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::feed::FeedPosition;
use falconer_wire::limits::SMALL_SHARE;
use falconer_wire::zxid::Zxid;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard};

/// The queue for the change files may hold this much even if the buffer is smaller. Both hold the
/// same copies.
const QUEUE_BYTES_MIN: usize = 8 << 20;
/// The readers that look ahead may take as much memory as the buffer, and at least this much.
const LOOK_AHEAD_BYTES_MIN: usize = 8 << 20;
/// Precision of [`FeedHub::wall_ms`].
const CLOCK_DRIFT_MS_MAX: u64 = 50;

/// Settings of the change feed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeedConfig {
    /// Memory for recent changes. All shards share the same copies.
    pub buffer_bytes: usize,
    /// Record changes even if the ensemble has never had a consumer.
    pub always_buffer: bool,
    /// Every consumer may read old changes from a bare zxid: see `age_limit`.
    pub is_history_open: bool,
}

impl Default for FeedConfig {
    fn default() -> FeedConfig {
        FeedConfig {
            buffer_bytes: 16 << 20,
            always_buffer: false,
            is_history_open: false,
        }
    }
}

/// Statistics of one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FeedStats {
    /// The data directory has every change after this zxid.
    pub oldest: Zxid,
    pub reach: HistoryReach,
    pub consumers: u64,
    /// Changes and snapshot nodes sent to consumers.
    pub changes_sent: u64,
    /// Feeds that ended with an error.
    pub errors: u64,
    /// Number of times that a snapshot was loaded to rebuild changes that were never recorded.
    pub rebuilds: u64,
    /// Watch replays that completed, and those for which the history was not available.
    pub replays: u64,
    pub replays_failed: u64,
}

/// How far the recorded history reaches.
#[derive(Default)]
struct RecordedRange {
    /// The position of the tree that was last loaded, at startup or from a peer's snapshot.
    loaded_at: FeedPosition,
    /// The whole cluster id of that tree.
    cluster: u128,
    /// [`DeletedAcls`] has seen every batch after `indexed_after`, up to `end`.
    indexed_after: Zxid,
    end: FeedPosition,
    /// The first and last zxid of the change files, as the archive last reported them.
    stored: Option<(Zxid, Zxid)>,
    opening: Opening,
    /// The batches that the archive has yet to write. A gap makes it discard everything older.
    queue: Vec<Arc<ChangeBatch>>,
    queue_bytes: usize,
    /// The part of `queue_bytes` that was queued without copies from the tree, because the queue
    /// was full.
    lean_bytes: usize,
}

#[derive(Default)]
pub struct FeedHub {
    pub(super) config: FeedConfig,
    is_disabled: AtomicBool,
    is_activated: AtomicBool,
    /// The Unix time at which the server's monotonic clock was 0.
    clock_start_ms: AtomicI64,
    copy_bytes_max: OnceLock<usize>,
    range: Mutex<RecordedRange>,
    /// Locked for writing only for the few batches that add to it, so readers rarely delay the
    /// pipeline.
    deleted: RwLock<DeletedAcls>,
    look_ahead_bytes: AtomicUsize,
    wake_writer: OnceLock<Box<dyn Fn() + Send + Sync>>,
    stats: Mutex<FeedStats>,
}

impl FeedHub {
    pub fn new(config: FeedConfig) -> FeedHub {
        FeedHub {
            config,
            ..FeedHub::default()
        }
    }

    /// Limits the previous values that the record of one batch copies from the tree: see
    /// `recorder`. Call before the server starts.
    pub fn limit_copies(&self, bytes_max: usize) {
        self.copy_bytes_max
            .set(bytes_max)
            .expect("the limit is set once");
    }

    pub(crate) fn copy_bytes_max(&self) -> usize {
        self.copy_bytes_max.get().copied().unwrap_or(usize::MAX)
    }

    /// Rejects feed requests and ignores feed marks. Call before the server starts.
    pub fn disable(&self) {
        self.is_disabled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.is_disabled.load(Ordering::Relaxed)
    }

    pub(crate) fn is_history_open(&self) -> bool {
        self.config.is_history_open
    }

    /// Relates the monotonic clock to the wall clock, which shards do not read.
    #[inline]
    pub(crate) fn set_clock(&self, now_ms: u64, wall_ms: i64) {
        let start_ms = wall_ms - now_ms as i64;
        // A store in every iteration would evict the cache line from the shards.
        if start_ms.abs_diff(self.clock_start_ms.load(Ordering::Relaxed)) > CLOCK_DRIFT_MS_MAX {
            self.clock_start_ms.store(start_ms, Ordering::Relaxed);
        }
    }

    /// Returns the Unix time at the monotonic time `now_ms`.
    pub(crate) fn wall_ms(&self, now_ms: u64) -> i64 {
        self.clock_start_ms.load(Ordering::Relaxed) + now_ms as i64
    }

    /// Records every batch that the pipeline begins to apply from now on.
    pub fn activate(&self) {
        if self.is_enabled()
            && !self.is_activated.swap(true, Ordering::Relaxed)
            && let Some(wake) = self.wake_writer.get()
        {
            wake();
        }
    }

    pub(super) fn is_activated(&self) -> bool {
        self.is_activated.load(Ordering::Relaxed)
    }

    /// Returns whether the pipeline must record changes.
    #[inline]
    pub fn is_recording(&self) -> bool {
        self.config.always_buffer || self.is_activated()
    }

    /// Sets the function that is called when `FeedArchive::write` has new work, and again when that
    /// work becomes urgent.
    pub fn set_writer(&self, wake: impl Fn() + Send + Sync + 'static) {
        assert!(
            self.wake_writer.set(Box::new(wake)).is_ok(),
            "a server has one writer"
        );
    }

    /// Adds the next batch.
    pub(crate) fn record(&self, batch: &Arc<ChangeBatch>) {
        self.index(batch);
        self.enqueue(self.range(), batch.clone());
    }

    fn enqueue(&self, mut range: MutexGuard<'_, RecordedRange>, mut batch: Arc<ChangeBatch>) {
        if (range.end.zxid, range.end.chain) != (batch.start.zxid, batch.start.chain) {
            range.indexed_after = batch.start.zxid;
        }
        range.end = batch.end;
        if range.lean_bytes > self.queue_bytes_max() {
            range.queue = Vec::new();
            range.queue_bytes = 0;
            range.lean_bytes = 0;
        }
        // Small writes can produce copies faster than any disk takes them. The rest of a batch is
        // about as large as its log write.
        if range.queue_bytes > self.queue_bytes_max() {
            batch = Arc::new(batch.without_copies());
            range.lean_bytes += batch.memory_bytes();
        }
        let before = range.queue_bytes;
        range.queue_bytes += batch.memory_bytes();
        range.queue.push(batch);
        let wakes = before == 0 || (!self.is_urgent(before) && self.is_urgent(range.queue_bytes));
        drop(range);
        if let Some(wake) = self.wake_writer.get().filter(|_| wakes) {
            wake();
        }
    }

    fn queue_bytes_max(&self) -> usize {
        self.config.buffer_bytes.max(QUEUE_BYTES_MIN)
    }

    fn is_urgent(&self, queue_bytes: usize) -> bool {
        queue_bytes >= self.queue_bytes_max() / 8
    }

    /// Returns whether the queue should be written without waiting for more.
    pub fn is_backlogged(&self) -> bool {
        self.is_urgent(self.range().queue_bytes)
    }

    pub(super) fn take_queue(&self) -> Vec<Arc<ChangeBatch>> {
        let mut range = self.range();
        range.queue_bytes = 0;
        range.lean_bytes = 0;
        std::mem::take(&mut range.queue)
    }

    /// Returns the zxid after which the batches that startup replays must go through
    /// [`FeedHub::replay`].
    pub fn unrecorded_after(&self) -> Zxid {
        if self.is_recording() {
            self.range().stored.map_or(Zxid::ZERO, |(_, end)| end)
        } else {
            Zxid::MAX
        }
    }

    /// Applies and records a batch that the last run logged but did not write to the change files.
    pub fn replay(&self, state: &mut TreeState, batch: &Batch) {
        self.record(&Arc::new(ChangeRecorder::apply_batch(
            state,
            batch,
            self.copy_bytes_max(),
        )));
    }

    pub(crate) fn set_loaded_at(&self, cluster: u128, position: LogPosition) {
        let mut range = self.range();
        let position = feed_position(cluster, position);
        range.loaded_at = position;
        range.cluster = cluster;
        self.enqueue(range, Arc::new(ChangeBatch::at(position)));
    }

    /// Notes that the tree has reached `position`, even if the batches up to it were not recorded.
    pub(super) fn skip_to(&self, position: FeedPosition) {
        let range = self.range();
        if range.end.zxid < position.zxid {
            self.enqueue(range, Arc::new(ChangeBatch::at(position)));
        }
    }

    pub(super) fn loaded_at(&self) -> FeedPosition {
        self.range().loaded_at
    }

    pub(super) fn cluster(&self) -> u128 {
        self.range().cluster
    }

    pub(super) fn set_opening(&self, opening: Opening) {
        self.range().opening = opening;
    }

    /// Returns whether anybody could have computed `position`: see `opening`.
    pub(super) fn is_computable(&self, position: FeedPosition) -> bool {
        self.range().opening.may_contain(position)
    }

    /// Adds what a batch has deleted to [`DeletedAcls`].
    pub(super) fn index(&self, batch: &ChangeBatch) {
        if batch.is_restore || !batch.protected.is_empty() {
            self.deleted
                .write()
                .expect("lock poisoned")
                .add(batch, self.config.buffer_bytes / 2);
        }
    }

    pub(super) fn deleted(&self) -> RwLockReadGuard<'_, DeletedAcls> {
        self.deleted.read().expect("lock poisoned")
    }

    /// Reserves more memory for a reader that has `own_bytes`, unless that exceeds its share.
    pub(super) fn reserve_look_ahead(&self, own_bytes: usize, bytes: usize) -> bool {
        let all_bytes = self.look_ahead_bytes.load(Ordering::Relaxed);
        let bytes_max = self.config.buffer_bytes.max(LOOK_AHEAD_BYTES_MIN);
        let has_room = own_bytes + bytes
            <= cost::share_of(bytes_max, all_bytes - own_bytes).max(SMALL_SHARE as usize);
        self.look_ahead_bytes
            .fetch_add(if has_room { bytes } else { 0 }, Ordering::Relaxed);
        has_room
    }

    pub(super) fn release_look_ahead(&self, bytes: usize) {
        self.look_ahead_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns the zxids between which [`DeletedAcls`] has seen every batch.
    pub(super) fn indexed(&self) -> (Zxid, Zxid) {
        let range = self.range();
        (range.indexed_after, range.end.zxid)
    }

    /// Notes that the batches between two zxids have been passed to [`FeedHub::index`].
    pub(super) fn on_indexed(&self, after: Zxid, until: Zxid) {
        let mut range = self.range();
        if range.indexed_after == until {
            range.indexed_after = after;
        }
    }

    pub(super) fn set_stored(&self, start: Zxid, end: Zxid) {
        self.range().stored = Some((start, end));
    }

    fn range(&self) -> MutexGuard<'_, RecordedRange> {
        self.range.lock().expect("lock poisoned")
    }

    pub fn stats(&self) -> FeedStats {
        let stats = *self.stats.lock().expect("lock poisoned");
        let stored = self.range().stored.filter(|_| self.is_recording());
        FeedStats {
            oldest: stored.map_or(stats.oldest, |(start, _)| start),
            ..stats
        }
    }

    pub(crate) fn update_stats(&self, update: impl FnOnce(&mut FeedStats)) {
        update(&mut self.stats.lock().expect("lock poisoned"));
    }
}
