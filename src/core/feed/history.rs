//! The changes that one shard has in memory, and the cursor that consumers and replays move through
//! them.
//!
//! A cursor advances only along consecutive batches that the shard has applied, so a reader never
//! skips a change or sees an uncommitted one. Where batches are missing, the scan stops and the
//! reader fetches them from the archive.

use super::{
    ChangeAccess, ChangeBatch, FeedHub, LookAhead, ReaderScope, RecordedChange, feed_position,
};
use falconer_tree::TreeView;
use falconer_wire::batch::Batch;
use falconer_wire::feed::{FeedError, FeedPosition};
use falconer_wire::limits::TURN_WORK_MAX;
use falconer_wire::mutant;
use falconer_wire::record::Acl;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;
use std::sync::Arc;

/// Number of batches and changes after which a scan pauses: about 0.2 ms.
const SCAN_STEPS_MAX: u64 = 8192;
/// Work for passing over one batch or change.
const STEP_WORK: u64 = 25;

/// Decides whether a reader may read a node with this ACL.
pub(crate) type ReadCheck<'a> = &'a dyn Fn(&[Acl]) -> bool;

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
    pub(crate) fn at(position: FeedPosition) -> ChangeCursor {
        ChangeCursor {
            position,
            precision: CursorPrecision::Position,
        }
    }

    pub(crate) fn at_zxid(zxid: Zxid) -> ChangeCursor {
        ChangeCursor {
            precision: CursorPrecision::Zxid,
            ..ChangeCursor::after(zxid)
        }
    }

    pub(crate) fn after(zxid: Zxid) -> ChangeCursor {
        ChangeCursor {
            position: FeedPosition {
                zxid,
                ..FeedPosition::default()
            },
            precision: CursorPrecision::LowerBound,
        }
    }
}

/// The reason why a scan stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScanOutcome {
    /// The cursor is at the shard's last transaction.
    CaughtUp,
    /// The reader or the budget stopped the scan.
    Paused,
    /// The changes after this zxid are not in memory.
    Missing(Zxid),
    Failed(FeedError),
}

/// What a scan has done, apart from visiting changes.
pub(crate) struct ScanWork {
    pub work: u64,
    /// The cursor's position was found in the history.
    pub has_checked_cursor: bool,
}

/// Consecutive batches, oldest first.
#[derive(Default)]
struct BatchRun {
    batches: VecDeque<Arc<ChangeBatch>>,
    bytes: usize,
}

impl BatchRun {
    fn covers(&self, after: Zxid) -> bool {
        self.batches
            .front()
            .zip(self.batches.back())
            .is_some_and(|(first, last)| (first.start.zxid..last.end.zxid).contains(&after))
    }

    /// Returns the batches with transactions after `zxid`.
    fn after(&self, zxid: Zxid) -> impl Iterator<Item = &Arc<ChangeBatch>> {
        // Nearly every reader is only one batch behind.
        let is_in_last = self
            .batches
            .back()
            .is_some_and(|last| last.start.zxid <= zxid);
        let first = if is_in_last {
            self.batches.len() - 1
        } else {
            self.batches.partition_point(|batch| batch.end.zxid <= zxid)
        };
        self.batches.range(first..)
    }

    fn push(&mut self, batch: Arc<ChangeBatch>) {
        if self
            .batches
            .back()
            .is_some_and(|last| last.end != batch.start)
        {
            *self = BatchRun::default();
        }
        self.bytes += batch.memory_bytes();
        self.batches.push_back(batch);
    }

    /// Drops the oldest batches. The newest stays, however large it is.
    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.batches.len() > 1 {
            self.bytes -= self
                .batches
                .pop_front()
                .map_or(0, |batch| batch.memory_bytes());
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
}

impl ChangeHistory {
    /// Starts at the tree that the pipeline has loaded.
    pub(crate) fn new(hub: Arc<FeedHub>) -> ChangeHistory {
        ChangeHistory {
            tip: hub.loaded_at(),
            hub,
            ..ChangeHistory::default()
        }
    }

    /// Starts again at the tree that the pipeline has loaded from a peer's snapshot.
    pub(crate) fn reset(&mut self) {
        *self = ChangeHistory::new(self.hub.clone());
    }

    pub(crate) fn hub(&self) -> &FeedHub {
        &self.hub
    }

    pub(crate) fn tip(&self) -> FeedPosition {
        self.tip
    }

    pub(crate) fn previous_tip(&self) -> FeedPosition {
        self.previous_tip
    }

    /// Returns the position of the shard's view of the tree, which is in the last batch or
    /// immediately before it.
    pub(crate) fn position_of_view(&self, zxid: Zxid) -> FeedPosition {
        if zxid == self.previous_tip.zxid && zxid != self.tip.zxid {
            self.previous_tip
        } else {
            FeedPosition { zxid, ..self.tip }
        }
    }

    /// Adds the next batch. `changes` is `None` if the pipeline did not record them.
    #[inline]
    pub(crate) fn on_batch(&mut self, batch: &Batch, changes: Option<&Arc<ChangeBatch>>) {
        self.previous_tip = std::mem::replace(
            &mut self.tip,
            feed_position(batch.header().cluster, batch.position()),
        );
        match changes {
            Some(changes) => {
                self.recent.push(changes.clone());
                self.recent.shrink_to(self.hub.config.buffer_bytes);
            }
            None if self.recent.bytes > 0 => self.recent = BatchRun::default(),
            None => {}
        }
    }

    pub(crate) fn set_fetched(&mut self, batches: Vec<ChangeBatch>) {
        self.fetched = BatchRun::default();
        for batch in batches {
            self.fetched.push(Arc::new(batch));
        }
    }

    /// Returns whether a scan from `after` needs nothing from the archive to start.
    pub(crate) fn covers(&self, after: Zxid) -> bool {
        after == self.tip.zxid || self.recent.covers(after) || self.fetched.covers(after)
    }

    /// Returns the batches from which the changes after `after` can be read, if the hub has seen
    /// all deletions since.
    fn run_after(&self, after: Zxid) -> Option<&BatchRun> {
        if self.recent.covers(after) {
            return Some(&self.recent);
        }
        let (indexed_after, indexed_until) = self.hub.indexed();
        (self.fetched.covers(after) && indexed_after <= after && self.tip.zxid <= indexed_until)
            .then_some(&self.fetched)
    }

    /// Passes the changes of each transaction after the cursor to `visit`, until it returns false,
    /// and advances the cursor past them. Also returns the work done, excluding that of `visit`.
    /// `view` is the shard's tree, and `ahead` is kept by the reader between scans. Must not be
    /// called while the shard applies a batch.
    pub(crate) fn scan(
        &self,
        (cursor, ahead): (&mut ChangeCursor, &mut Option<Box<LookAhead>>),
        (view, scope): (&TreeView, ReaderScope<'_>),
        mut visit: impl FnMut(&ChangeBatch, &[RecordedChange], &ChangeAccess<'_>) -> bool,
    ) -> (ScanOutcome, ScanWork) {
        let deleted = self.hub.deleted();
        let mut steps = 0;
        let mut ahead_work = 0;
        let unindexed_until = deleted.complete_after().min(self.tip.zxid);
        if cursor.position.zxid < unindexed_until {
            ahead.take_if(|ahead| ahead.until < cursor.position.zxid);
            let ahead = ahead.get_or_insert_with(|| {
                Box::new(LookAhead::new(self.hub.clone(), cursor.position.zxid))
            });
            if let Err(outcome) = self.look_ahead(ahead, unindexed_until, scope, &mut ahead_work) {
                return (
                    outcome,
                    ScanWork {
                        work: ahead_work,
                        has_checked_cursor: false,
                    },
                );
            }
        } else {
            *ahead = None;
        }
        let access = ChangeAccess::new(view, &deleted, ahead.as_deref(), scope.permits);
        let mut visit = |batch: &ChangeBatch, group: &[RecordedChange]| {
            visit(batch, group, &access) && access.work() < TURN_WORK_MAX
        };
        // The ACLs that protected the changes before a restore are lost with the old tree.
        let restore = deleted
            .restore_after(cursor.position.zxid)
            .filter(|at| *at <= self.tip.zxid);
        let outcome = loop {
            let after = cursor.position.zxid;
            if after == self.tip.zxid {
                break self
                    .check(cursor, self.tip)
                    .map_or_else(ScanOutcome::Failed, |()| ScanOutcome::CaughtUp);
            }
            let Some(run) = self.run_after(after) else {
                if let Some(first) = self
                    .recent
                    .batches
                    .front()
                    .filter(|_| steps > 0 && mutant!(FeedSkipsToLive))
                {
                    *cursor = ChangeCursor::at(first.start);
                }
                break ScanOutcome::Missing(after);
            };
            // The archive may be ahead of this shard.
            let mut batches = run
                .after(after)
                .take_while(|batch| batch.end.zxid <= self.tip.zxid);
            if let Some(outcome) = batches
                .find_map(|batch| self.scan_batch(batch, cursor, restore, &mut steps, &mut visit))
            {
                break outcome;
            }
            assert!(
                cursor.position.zxid > after,
                "a cursor is never ahead of its shard"
            );
        };
        let has_checked_cursor = steps > 0 || outcome == ScanOutcome::CaughtUp;
        (
            outcome,
            ScanWork {
                work: ahead_work + steps * STEP_WORK + access.work(),
                has_checked_cursor,
            },
        )
    }

    /// Examines batches until `ahead` has every protected deletion up to `needed_until`, or returns
    /// why it has to stop.
    #[cold]
    fn look_ahead(
        &self,
        ahead: &mut LookAhead,
        needed_until: Zxid,
        scope: ReaderScope<'_>,
        work: &mut u64,
    ) -> Result<(), ScanOutcome> {
        if ahead.target < needed_until {
            ahead.target = self.tip.zxid;
        }
        while ahead.until < ahead.target {
            if *work >= TURN_WORK_MAX {
                return Err(ScanOutcome::Paused);
            }
            let batch = self
                .run_after(ahead.until)
                .and_then(|run| run.after(ahead.until).next())
                .ok_or(ScanOutcome::Missing(ahead.until))?;
            *work += STEP_WORK
                + ahead
                    .add(batch, scope)
                    .ok_or(ScanOutcome::Failed(FeedError::TooOld {
                        oldest: needed_until,
                    }))?;
        }
        Ok(())
    }

    /// Returns `None` if the scan continues with the next batch.
    fn scan_batch(
        &self,
        batch: &ChangeBatch,
        cursor: &mut ChangeCursor,
        restore: Option<Zxid>,
        steps: &mut u64,
        visit: &mut impl FnMut(&ChangeBatch, &[RecordedChange]) -> bool,
    ) -> Option<ScanOutcome> {
        let after = cursor.position.zxid;
        let own = if after < batch.first_zxid {
            batch.start
        } else {
            FeedPosition {
                zxid: after,
                ..batch.end
            }
        };
        if let Err(error) = self.check(cursor, own) {
            return Some(ScanOutcome::Failed(error));
        }
        if let Some(at) = restore {
            return Some(ScanOutcome::Failed(FeedError::Restored { at }));
        }
        let is_seen = |change: &RecordedChange| {
            change.zxid < after || (change.zxid == after && !mutant!(FeedResumesOneEarly))
        };
        let unseen = &batch.changes[batch.changes.partition_point(is_seen)..];
        for group in
            unseen.chunk_by(|one, next| one.zxid == next.zxid && !mutant!(FeedSplitsGroups))
        {
            let wants_more = visit(batch, group);
            cursor.position = FeedPosition {
                zxid: group[0].zxid,
                ..batch.end
            };
            *steps += group.len() as u64;
            if !wants_more || *steps >= SCAN_STEPS_MAX {
                return Some(ScanOutcome::Paused);
            }
        }
        cursor.position = batch.end;
        *steps += 1;
        (*steps >= SCAN_STEPS_MAX).then_some(ScanOutcome::Paused)
    }

    /// Compares the cursor with `own`, this history's last position at or before the cursor's zxid.
    /// Completes a cursor without a chain.
    fn check(&self, cursor: &mut ChangeCursor, own: FeedPosition) -> Result<(), FeedError> {
        // A server that has no batch yet may still adopt another cluster id, so that field is
        // checked only when a feed starts.
        let is_in_history = match cursor.precision {
            CursorPrecision::Position => {
                (cursor.position.zxid, cursor.position.chain) == (own.zxid, own.chain)
            }
            // A zxid between two epochs of this history belongs to transactions that a restore or a
            // recovery has discarded.
            CursorPrecision::Zxid => cursor.position.zxid == own.zxid,
            CursorPrecision::LowerBound => true,
        };
        if !is_in_history {
            return Err(FeedError::NotInHistory {
                newest: self.tip.zxid,
            });
        }
        *cursor = ChangeCursor::at(own);
        Ok(())
    }
}
