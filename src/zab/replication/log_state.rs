//! What replication knows about the local log: how far it is appended, durable, committed and
//! published, and the batches in between.
//!
//! Invariants: `published <= committed`, and `durable` is a batch end at or before the last
//! appended one. Nothing committed is discarded.

use super::positions::Positions;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::FRAME_BYTES_BASIC_MAX;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(crate) struct LogState {
    positions: Positions,
    durable: LogPosition,
    committed: Zxid,
    /// The last batch returned by [`LogState::publish`].
    published: Zxid,
    /// Batches received but not yet appended.
    queue: VecDeque<Batch>,
    /// Committed batches that count as appended, although the log has yet to take them. They
    /// precede `queue`.
    ahead: VecDeque<Arc<Batch>>,
    ahead_bytes: usize,
    /// Since when the log has taken no batch from `ahead` or `queue`.
    queued_since_ms: u64,
    /// Appended batches that are not yet both durable and published.
    recent: VecDeque<Arc<Batch>>,
    /// Batches that are not durable yet: zxid, append time and size in bytes.
    unsynced: VecDeque<(Zxid, u64, usize)>,
    unsynced_bytes: usize,
}

impl LogState {
    /// Starts from a durable log. `pending` holds its batches after `committed`.
    pub(crate) fn new(positions: Positions, committed: Zxid, pending: Vec<Arc<Batch>>) -> LogState {
        let durable = positions.last();
        let recent = pending.into();
        let queue = VecDeque::new();
        let unsynced = VecDeque::new();
        LogState {
            positions,
            durable,
            committed,
            published: committed,
            queue,
            ahead: VecDeque::new(),
            ahead_bytes: 0,
            queued_since_ms: 0,
            recent,
            unsynced,
            unsynced_bytes: 0,
        }
    }

    pub(crate) fn assert_invariants(&self) {
        let appended = self.appended();
        assert!(
            self.published <= self.committed && self.committed <= appended.zxid,
            "only appended batches commit, and only those are published"
        );
        assert!(
            self.positions.has(self.durable),
            "the durable position is a batch end"
        );
        assert_eq!(
            self.unsynced
                .back()
                .map_or(self.durable.zxid, |(zxid, ..)| *zxid),
            appended.zxid,
            "a batch is durable or unsynced"
        );
        assert_eq!(
            self.unsynced_bytes,
            self.unsynced.iter().map(|(.., bytes)| bytes).sum::<usize>()
        );
        assert!(
            self.recent
                .back()
                .is_none_or(|batch| batch.position() == appended),
            "the batches in memory are the end of the log"
        );
        assert!(
            self.queue
                .front()
                .is_none_or(|batch| batch.header().prev_chain == appended.chain),
            "queued batches continue the log"
        );
        assert!(
            self.ahead.back().is_none_or(|batch| {
                batch.position() == appended && appended.zxid == self.committed
            }),
            "only committed batches are ahead of the log"
        );
    }

    pub(crate) fn positions(&self) -> &Positions {
        &self.positions
    }

    pub(crate) fn appended(&self) -> LogPosition {
        self.positions.last()
    }

    pub(crate) fn durable(&self) -> LogPosition {
        self.durable
    }

    pub(crate) fn committed(&self) -> Zxid {
        self.committed
    }

    pub(crate) fn published(&self) -> Zxid {
        self.published
    }

    /// Whether the whole log is durable and no batch is queued.
    pub(crate) fn is_idle(&self) -> bool {
        self.durable == self.appended() && self.queue.is_empty()
    }

    /// Returns when the oldest batch that is not durable was appended, and the size of all such
    /// batches.
    pub(crate) fn unsynced(&self) -> (Option<u64>, usize) {
        (
            self.unsynced.front().map(|(_, since_ms, _)| *since_ms),
            self.unsynced_bytes,
        )
    }

    /// Returns when the oldest batch after `after` and up to `upto` that is not durable was
    /// appended.
    pub(crate) fn unsynced_since_ms(&self, after: Zxid, upto: Zxid) -> Option<u64> {
        let (zxid, since_ms, _) = self
            .unsynced
            .get(self.unsynced.partition_point(|(zxid, ..)| *zxid <= after))?;
        (*zxid <= upto).then_some(*since_ms)
    }

    /// Returns the first batch after `zxid` that is still in memory.
    pub(crate) fn recent_after(&self, zxid: Zxid) -> Option<&Arc<Batch>> {
        self.recent.get(
            self.recent
                .partition_point(|batch| batch.position().zxid <= zxid),
        )
    }

    // ---- received batches

    /// Returns the position that the next received batch must continue.
    pub(crate) fn received(&self) -> LogPosition {
        self.queue.back().map_or(self.appended(), Batch::position)
    }

    pub(crate) fn enqueue(&mut self, batch: Batch, now_ms: u64) {
        if self.next_for_log().is_none() {
            self.queued_since_ms = now_ms;
        }
        self.queue.push_back(batch);
    }

    /// Takes [`LogState::next_for_log`]. The log writes into a batch, so it gets a copy of one that
    /// is already shared.
    pub(crate) fn dequeue(&mut self, now_ms: u64) -> Option<Batch> {
        self.queued_since_ms = now_ms;
        let Some(batch) = self.ahead.pop_front() else {
            return self.queue.pop_front();
        };
        self.ahead_bytes -= batch.frame().len();

        // Its write starts only now. One hang would otherwise count as several slow writes.
        let index = self.unsynced.len() - self.ahead.len() - 1;
        let (_, since_ms, _) = &mut self.unsynced[index];
        *since_ms = now_ms;
        Some(Arc::unwrap_or_clone(batch))
    }

    pub(crate) fn next_queued(&self) -> Option<&Batch> {
        self.queue.front()
    }

    pub(crate) fn next_for_log(&self) -> Option<&Batch> {
        self.ahead.front().map(Arc::as_ref).or(self.queue.front())
    }

    pub(crate) fn clear_queue(&mut self) {
        self.queue.clear();
    }

    /// Takes the next queued batch if it ends at or before `committed`, and if no more than
    /// `bytes_max` are then ahead of the log. The caller appends and commits it.
    pub(crate) fn take_ahead(&mut self, committed: Zxid, bytes_max: usize) -> Option<Arc<Batch>> {
        let batch = self.queue.pop_front_if(|batch| {
            batch.position().zxid <= committed
                && self.ahead_bytes + batch.frame().len() <= bytes_max
        })?;
        self.ahead_bytes += batch.frame().len();
        let batch = Arc::new(batch);
        self.ahead.push_back(batch.clone());
        Some(batch)
    }

    /// Drops the batches that continue a log which a snapshot has replaced.
    pub(crate) fn clear_ahead(&mut self) {
        self.ahead.clear();
        self.ahead_bytes = 0;
    }

    /// Returns how long the log has taken none of the batches that wait for it.
    pub(crate) fn stalled_ms(&self, now_ms: u64) -> u64 {
        self.next_for_log()
            .map_or(0, |_| now_ms.saturating_sub(self.queued_since_ms))
    }

    // ---- progress

    pub(crate) fn append(&mut self, batch: Arc<Batch>, now_ms: u64) {
        self.positions.push(batch.position());
        // One large node must not look like a disk that lags.
        let bytes = batch.frame().len().min(FRAME_BYTES_BASIC_MAX);
        self.unsynced
            .push_back((batch.position().zxid, now_ms, bytes));
        self.unsynced_bytes += bytes;
        self.recent.push_back(batch);
    }

    pub(crate) fn on_durable(&mut self, position: LogPosition) {
        assert!(
            self.positions.has(position),
            "a durable position must have been appended"
        );
        self.durable = position;
        while let Some((_, _, bytes)) = self
            .unsynced
            .pop_front_if(|(zxid, ..)| *zxid <= position.zxid)
        {
            self.unsynced_bytes -= bytes;
        }
    }

    /// Raises the commit zxid to `zxid`, as far as the log reaches.
    pub(crate) fn commit(&mut self, zxid: Zxid) {
        self.committed = self.committed.max(zxid.min(self.appended().zxid));
    }

    /// Returns the next committed batch. Each is returned once, in order.
    pub(crate) fn publish(&mut self) -> Option<Arc<Batch>> {
        let batch = self
            .recent_after(self.published)
            .filter(|batch| batch.position().zxid <= self.committed)?
            .clone();
        self.published = batch.position().zxid;
        Some(batch)
    }

    /// Drops durable, published batches from memory. Call after sending to observers, which would
    /// otherwise need a log read.
    pub(crate) fn release(&mut self) {
        let upto = self.durable.zxid.min(self.published);
        while self
            .recent
            .pop_front_if(|batch| batch.position().zxid <= upto)
            .is_some()
        {}
    }

    // ---- removal

    /// Discards the batches after `to`.
    pub(crate) fn truncate(&mut self, to: LogPosition) {
        assert!(
            to.zxid >= self.committed,
            "committed batches must not be discarded"
        );
        self.positions.truncate(to);
        if self.durable.zxid > to.zxid {
            self.durable = to;
        }
        while self
            .recent
            .pop_back_if(|batch| batch.position().zxid > to.zxid)
            .is_some()
        {}
        while let Some((_, _, bytes)) = self.unsynced.pop_back_if(|(zxid, ..)| *zxid > to.zxid) {
            self.unsynced_bytes -= bytes;
        }
    }

    /// Forgets the batches before `base`, whose segments were removed.
    pub(crate) fn trim(&mut self, base: LogPosition) {
        self.positions.trim(base);
    }

    /// Replaces the log by a snapshot that ends at `base`.
    pub(crate) fn restart(&mut self, base: LogPosition) {
        assert!(
            self.queue.is_empty(),
            "no batch is queued while a snapshot replaces the log"
        );
        *self = LogState::new(
            Positions::new([base]),
            self.committed.max(base.zxid),
            Vec::new(),
        );
    }
}
