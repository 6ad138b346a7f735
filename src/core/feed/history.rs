//! The changes that one shard has in memory, and the cursor that consumers and replays move through them.
//!
//! A cursor advances only along consecutive batches that the shard has applied, so a reader never skips a change or sees an uncommitted
//! one. Where batches are missing, the scan stops and the reader fetches them from the archive.

use super::{ChangeBatch, FeedHub, RecordedChange, feed_position};
use falconer_wire::batch::Batch;
use falconer_wire::feed::{FeedError, FeedPosition};
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Time for which a shard keeps buffering after its last consumer has left, so that a returning consumer needs no rebuild.
const LINGER_MS: u64 = 600_000;
/// Number of batches and changes after which a scan pauses: about 0.2 ms.
const SCAN_STEPS_MAX: u64 = 8192;
/// Work for passing over one batch or change.
const STEP_WORK: u64 = 25;

/// The position of a reader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeCursor {
    pub position: FeedPosition,
    precision: CursorPrecision,
}

/// What a cursor knows of its position. The first scan finds the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CursorPrecision {
    Position,
    /// Only the zxid, which must be in this history.
    Zxid,
    /// Only a zxid, which need not be that of a transaction.
    LowerBound,
}

impl ChangeCursor {
    pub fn at(position: FeedPosition) -> ChangeCursor {
        ChangeCursor { position, precision: CursorPrecision::Position }
    }

    pub fn at_zxid(zxid: Zxid) -> ChangeCursor {
        ChangeCursor { precision: CursorPrecision::Zxid, ..ChangeCursor::after(zxid) }
    }

    pub fn after(zxid: Zxid) -> ChangeCursor {
        ChangeCursor { position: FeedPosition { zxid, ..FeedPosition::default() }, precision: CursorPrecision::LowerBound }
    }
}

/// The reason why a scan stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScanOutcome {
    /// The cursor is at the shard's last transaction.
    CaughtUp,
    /// The reader or the budget stopped the scan.
    Paused,
    /// The changes after the cursor are not in memory.
    Missing,
    Failed(FeedError),
}

/// Consecutive batches, oldest first.
#[derive(Default)]
struct BatchRun {
    batches: VecDeque<Arc<ChangeBatch>>,
    bytes: usize,
}

impl BatchRun {
    fn covers(&self, after: Zxid) -> bool {
        self.batches.front().zip(self.batches.back()).is_some_and(|(first, last)| (first.start.zxid..last.end.zxid).contains(&after))
    }

    /// Returns the batches with transactions after `zxid`.
    fn after(&self, zxid: Zxid) -> impl Iterator<Item = &Arc<ChangeBatch>> {
        // Nearly every reader is only one batch behind.
        let is_in_last = self.batches.back().is_some_and(|last| last.start.zxid <= zxid);
        let first = if is_in_last { self.batches.len() - 1 } else { self.batches.partition_point(|batch| batch.end.zxid <= zxid) };
        self.batches.range(first..)
    }

    fn push(&mut self, batch: Arc<ChangeBatch>) {
        if self.batches.back().is_some_and(|last| last.end != batch.start) {
            *self = BatchRun::default();
        }
        self.bytes += batch.memory_bytes();
        self.batches.push_back(batch);
    }

    /// Drops the oldest batches. The newest stays, however large it is.
    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.batches.len() > 1 {
            self.bytes -= self.batches.pop_front().map_or(0, |batch| batch.memory_bytes());
        }
    }
}

#[derive(Default)]
pub(crate) struct ChangeHistory {
    hub: Arc<FeedHub>,
    /// The end of the last batch, which the shard may still be applying, and of the one before it.
    tip: FeedPosition,
    previous_tip: FeedPosition,
    recent: BatchRun,
    /// The last batches read from the archive.
    fetched: BatchRun,
    buffer_until_ms: Option<u64>,
}

impl ChangeHistory {
    /// Starts at the tree that the pipeline has loaded.
    pub fn new(hub: Arc<FeedHub>) -> ChangeHistory {
        ChangeHistory { tip: hub.loaded_at(), hub, ..ChangeHistory::default() }
    }

    /// Starts again at the tree that the pipeline has loaded from a peer's snapshot.
    pub fn reset(&mut self) {
        *self = ChangeHistory { buffer_until_ms: self.buffer_until_ms, ..ChangeHistory::new(self.hub.clone()) };
    }

    pub fn hub(&self) -> &FeedHub {
        &self.hub
    }

    pub fn tip(&self) -> FeedPosition {
        self.tip
    }

    pub fn previous_tip(&self) -> FeedPosition {
        self.previous_tip
    }

    /// Returns the position of the shard's view of the tree, which is in the last batch or immediately before it.
    pub fn position_of_view(&self, zxid: Zxid) -> FeedPosition {
        if zxid == self.previous_tip.zxid && zxid != self.tip.zxid { self.previous_tip } else { FeedPosition { zxid, ..self.tip } }
    }

    /// Adds the next batch. `changes` is `None` if the pipeline did not record them.
    #[inline]
    pub fn on_batch(&mut self, batch: &Batch, changes: Option<&Arc<ChangeBatch>>) {
        self.previous_tip = std::mem::replace(&mut self.tip, feed_position(batch.header().cluster, batch.position()));
        match changes {
            Some(changes) => {
                self.recent.push(changes.clone());
                self.recent.shrink_to(self.hub.config.buffer_bytes);
            }
            None if self.recent.bytes > 0 => self.recent = BatchRun::default(),
            None => {}
        }
    }

    /// Makes the pipeline record every batch that it applies after this shard's next request.
    pub fn keep_buffering(&mut self, now_ms: u64) {
        if self.buffer_until_ms.replace(now_ms + LINGER_MS).is_none() {
            self.hub.buffering_shards.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn stop_buffering_if_due(&mut self, now_ms: u64) {
        if self.buffer_until_ms.take_if(|until_ms| *until_ms <= now_ms).is_some() {
            self.hub.buffering_shards.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub fn set_fetched(&mut self, batches: Vec<ChangeBatch>) {
        self.fetched = BatchRun::default();
        batches.into_iter().for_each(|batch| self.fetched.push(Arc::new(batch)));
    }

    /// Returns whether a scan from `after` needs nothing from the archive to start.
    pub fn covers(&self, after: Zxid) -> bool {
        after == self.tip.zxid || self.recent.covers(after) || self.fetched.covers(after)
    }

    /// Passes the changes of each transaction after the cursor to `visit`, until it returns false, and advances the cursor past them. Also
    /// returns the work done, excluding that of `visit`. Must not be called while the shard applies a batch.
    pub fn scan(&self, cursor: &mut ChangeCursor, mut visit: impl FnMut(&ChangeBatch, &[RecordedChange]) -> bool) -> (ScanOutcome, u64) {
        let mut steps = 0;
        let outcome = loop {
            let after = cursor.position.zxid;
            if after == self.tip.zxid {
                break self.check(cursor, self.tip).map_or_else(ScanOutcome::Failed, |()| ScanOutcome::CaughtUp);
            }
            let Some(run) = [&self.recent, &self.fetched].into_iter().find(|run| run.covers(after)) else {
                if let Some(first) = self.recent.batches.front().filter(|_| steps > 0 && mutant!(FeedSkipsToLive)) {
                    *cursor = ChangeCursor::at(first.start);
                }
                break ScanOutcome::Missing;
            };
            // The archive may be ahead of this shard.
            let mut batches = run.after(after).take_while(|batch| batch.end.zxid <= self.tip.zxid || mutant!(FeedDeliversUncommitted));
            if let Some(outcome) = batches.find_map(|batch| self.scan_batch(batch, cursor, &mut steps, &mut visit)) {
                break outcome;
            }
            assert!(cursor.position.zxid > after, "a cursor is never ahead of its shard");
        };
        (outcome, steps * STEP_WORK)
    }

    /// Returns `None` if the scan continues with the next batch.
    fn scan_batch(
        &self,
        batch: &ChangeBatch,
        cursor: &mut ChangeCursor,
        steps: &mut u64,
        visit: &mut impl FnMut(&ChangeBatch, &[RecordedChange]) -> bool,
    ) -> Option<ScanOutcome> {
        let after = cursor.position.zxid;
        let own = if after < batch.first_zxid { batch.start } else { FeedPosition { zxid: after, ..batch.end } };
        if let Err(error) = self.check(cursor, own) {
            return Some(ScanOutcome::Failed(error));
        }
        if batch.is_restore {
            return Some(ScanOutcome::Failed(FeedError::Restored { at: batch.end.zxid }));
        }
        let is_seen = |change: &RecordedChange| change.zxid < after || change.zxid == after && !mutant!(FeedResumesOneEarly);
        let unseen = &batch.changes[batch.changes.partition_point(is_seen)..];
        for group in unseen.chunk_by(|one, next| one.zxid == next.zxid && !mutant!(FeedSplitsGroups)) {
            let wants_more = visit(batch, group);
            cursor.position = FeedPosition { zxid: group[0].zxid, ..batch.end };
            *steps += group.len() as u64;
            if !wants_more || *steps >= SCAN_STEPS_MAX {
                return Some(ScanOutcome::Paused);
            }
        }
        cursor.position = batch.end;
        *steps += 1;
        (*steps >= SCAN_STEPS_MAX).then_some(ScanOutcome::Paused)
    }

    /// Compares the cursor with `own`, this history's last position at or before the cursor's zxid. Completes a cursor without a chain.
    fn check(&self, cursor: &mut ChangeCursor, own: FeedPosition) -> Result<(), FeedError> {
        // A server that has no batch yet may still adopt another cluster id, so that field is checked only when a feed starts.
        let is_in_history = match cursor.precision {
            CursorPrecision::Position => (cursor.position.zxid, cursor.position.chain) == (own.zxid, own.chain),
            // A zxid between two epochs of this history belongs to transactions that a restore or a recovery has discarded.
            CursorPrecision::Zxid => cursor.position.zxid == own.zxid,
            CursorPrecision::LowerBound => true,
        };
        if !is_in_history {
            return Err(FeedError::NotInHistory { newest: self.tip.zxid });
        }
        *cursor = ChangeCursor::at(own);
        Ok(())
    }
}
