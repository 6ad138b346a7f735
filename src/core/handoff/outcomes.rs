//! Applies the transactions of a batch, and collects what the shards and the change feed need to
//! know about them. A leader does this before the batch is logged, and a follower once it is
//! committed.

use super::audience::BatchAudience;
use super::committed::{
    BatchOutcome, CommittedChange, ExecutedBatch, Recipients, StoredPath, StoredTxnOutcome,
};
use crate::feed::{ChangeRecorder, is_mark};
use falconer_tree::{
    ApplyOptions, ApplyOutput, OpResult, PathPlan, TreeChange, TreeState, TreeView, TxnPlanner,
};
use falconer_wire::batch::Batch;
use falconer_wire::prefetch;
use falconer_wire::txn::{ArchivedOp, ArchivedTxn, Origin};
use std::sync::Arc;

/// Enough for most multis, whose output would otherwise be reallocated several times per batch.
const TXN_CHANGES_RESERVED: usize = 16;
/// An estimate from one huge batch must not make the next one reserve as much.
const ESTIMATED_CHANGES_MAX: usize = 16 << 10;
const ESTIMATED_BYTES_MAX: usize = 256 << 10;

/// The expected size of a batch.
#[derive(Clone, Copy, Default)]
pub(crate) struct OutcomeSizes {
    txns: usize,
    changes: usize,
    bytes: usize,
}

/// The outcomes of a batch's transactions so far.
pub(crate) struct Outcomes {
    steps: Vec<StoredTxnOutcome>,
    results: Vec<OpResult>,
    changes: Vec<CommittedChange>,
    audience: BatchAudience,
    recorder: Option<ChangeRecorder>,
    /// Of the transaction that was applied last.
    output: ApplyOutput,
    /// The origin of that transaction, if it is this process.
    previous: Option<Origin>,
}

/// The tree before a multi, for the change feed and for reads that precede the multi.
pub(crate) struct BeforeMulti {
    view: Option<Arc<TreeView>>,
    is_for_reads: bool,
}

/// Applies `batch`, which must be the next in the history.
pub(crate) fn apply_batch(
    state: &mut TreeState,
    batch: &Batch,
    recipients: &Recipients,
) -> ExecutedBatch {
    let sizes = OutcomeSizes {
        txns: batch.header().count as usize,
        changes: batch.txns().map(|txn| txn.changes().len().max(1)).sum(),
        bytes: batch.bytes().len(),
    };
    let mut outcomes = Outcomes::new(state, recipients, sizes);
    let mut planner = TxnPlanner::new(batch.txns().map(|txn| txn.changes()));
    for txn in batch.txns() {
        let plans = planner.step(state);
        outcomes.apply(state, txn, batch.bytes(), plans, recipients);
    }
    outcomes.finish(state, batch)
}

/// Returns whether two requests to this process are adjacent on one connection, so that no read
/// needs the tree between them.
fn follows_directly(previous: &Origin, next: &Origin) -> bool {
    let expected = ((previous.sequence & Origin::REQUEST_NUMBERS) + 1)
        | Origin::BEHIND_READS
        | Origin::FOLLOWS_SUBMIT;
    let is_request = |origin: &Origin| origin.sequence != Origin::NO_REQUEST;
    (previous.shard, previous.conn) == (next.shard, next.conn)
        && next.sequence == expected
        && is_request(previous)
        && is_request(next)
}

impl Outcomes {
    pub(crate) fn new(state: &TreeState, recipients: &Recipients, sizes: OutcomeSizes) -> Outcomes {
        let feed = &recipients.feed;
        let new_recorder =
            || ChangeRecorder::new(state, sizes.txns, sizes.bytes, feed.copy_bytes_max());
        Outcomes {
            steps: Vec::with_capacity(sizes.txns),
            results: Vec::with_capacity(sizes.changes),
            changes: Vec::with_capacity(sizes.changes),
            audience: BatchAudience::default(),
            recorder: feed.is_recording().then(new_recorder),
            output: ApplyOutput::with_capacity(sizes.changes.min(TXN_CHANGES_RESERVED)),
            previous: None,
        }
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.recorder.is_some()
    }

    /// Returns an estimate for the batch after `batch`, with some room to grow.
    pub(crate) fn sizes(&self, batch: &Batch) -> OutcomeSizes {
        let with_room = |count: usize| (count + count / 4).min(ESTIMATED_CHANGES_MAX);
        OutcomeSizes {
            txns: with_room(self.steps.len()),
            changes: with_room(self.results.len().max(self.changes.len())),
            bytes: batch.bytes().len().min(ESTIMATED_BYTES_MAX),
        }
    }

    /// Returns whether reads of its connection wait before this write, and must not see it.
    #[inline]
    fn is_behind_reads(&self, origin: &Origin, recipients: &Recipients) -> bool {
        let is_adjacent = |previous: &Origin| follows_directly(previous, origin);
        origin.sequence & Origin::BEHIND_READS != 0
            && recipients.is_own(origin)
            && !self.previous.as_ref().is_some_and(is_adjacent)
    }

    /// Applies the next transaction. `batch_bytes` start where [`Batch::bytes`] do, and contain it.
    #[inline]
    pub(crate) fn apply<'t>(
        &mut self,
        state: &mut TreeState,
        txn: &'t ArchivedTxn<'t>,
        batch_bytes: &[u8],
        plans: &mut [PathPlan],
        recipients: &Recipients,
    ) {
        let origin = txn.origin.to_native();
        let before = self
            .is_behind_reads(&origin, recipients)
            .then(|| state.publish());

        // Every shard needs to know whether a replacement succeeded.
        let want = ApplyOptions {
            results: recipients.is_own(&origin) || matches!(txn.op, ArchivedOp::Replace),
            paths: true,
        };
        match &mut self.recorder {
            Some(recorder) => {
                recorder.expect(batch_bytes.len());
                recorder.apply(state, txn, plans, &mut self.output);
            }
            None => state.apply_unsettled(txn, plans, &mut self.output, want),
        }
        self.add(state, before, txn, batch_bytes, recipients);
    }

    /// Like [`Outcomes::apply`], for a transaction that was encoded from `change` just now. Reading
    /// its path and data from the batch would wait for those stores.
    #[inline]
    pub(crate) fn apply_change<'t>(
        &mut self,
        state: &mut TreeState,
        txn: &'t ArchivedTxn<'t>,
        batch_bytes: &[u8],
        (change, plan): (TreeChange<'_>, &mut PathPlan),
        recipients: &Recipients,
    ) {
        let origin = txn.origin.to_native();
        if self.is_recorded() || self.is_behind_reads(&origin, recipients) {
            return self.apply(
                state,
                txn,
                batch_bytes,
                std::slice::from_mut(plan),
                recipients,
            );
        }

        let want = ApplyOptions {
            results: recipients.is_own(&origin),
            paths: true,
        };
        let when = (txn.zxid.to_native(), txn.time_ms.to_native());
        state.apply_change(when, change, plan, &mut self.output, want);
        self.add(state, None, txn, batch_bytes, recipients);
    }

    /// Call before a multi that the caller applies itself. Returns where its output must go.
    #[inline]
    pub(crate) fn before_multi(
        &mut self,
        state: &mut TreeState,
        origin: &Origin,
        recipients: &Recipients,
    ) -> (BeforeMulti, &mut ApplyOutput, ApplyOptions) {
        // The feed copies the previous values only once the multi has succeeded.
        let is_for_reads = self.is_behind_reads(origin, recipients);
        let view = (is_for_reads || self.is_recorded()).then(|| state.publish());
        let want = ApplyOptions {
            results: recipients.is_own(origin) || self.is_recorded(),
            paths: true,
        };
        (BeforeMulti { view, is_for_reads }, &mut self.output, want)
    }

    /// Call once that multi is applied, unless it is undone.
    #[inline]
    pub(crate) fn after_multi(
        &mut self,
        state: &TreeState,
        before: BeforeMulti,
        txn: &ArchivedTxn<'_>,
        batch_bytes: &[u8],
        recipients: &Recipients,
    ) {
        if let (Some(recorder), Some(view)) = (&mut self.recorder, &before.view) {
            recorder.expect(batch_bytes.len());
            recorder.record_applied(view, state, txn, &mut self.output);
        }
        let view = before.view.filter(|_| before.is_for_reads);
        self.add(state, view, txn, batch_bytes, recipients);
    }

    /// Stores the output of the transaction that was applied last.
    #[inline(always)]
    fn add(
        &mut self,
        state: &TreeState,
        before: Option<Arc<TreeView>>,
        txn: &ArchivedTxn<'_>,
        batch_bytes: &[u8],
        recipients: &Recipients,
    ) {
        // The allocator returns memory that the shards have read.
        prefetch::tail(&self.steps);
        prefetch::tail(&self.results);
        prefetch::tail(&self.changes);

        let origin = txn.origin.to_native();
        let is_own = recipients.is_own(&origin);
        self.audience.add(txn, is_own);
        self.previous = is_own.then_some(origin);
        if is_mark(txn) {
            recipients.feed.activate();
        }

        let first_result = self.results.len();
        match self.output.results[..] {
            // A call to copy one result would take longer than the copy.
            [result] => self.results.push(result),
            _ => self.results.extend_from_slice(&self.output.results),
        }

        let first_change = self.changes.len();
        for change in &mut self.output.changes {
            self.changes
                .push(CommittedChange::of(state, txn, batch_bytes, change));
        }
        if let Some(recorder) = &mut self.recorder {
            for (index, number) in recorder.take_moved_paths() {
                self.changes[first_change + index].path = StoredPath::Recorded(number);
            }
        }

        let attaches = matches!(
            txn.op,
            ArchivedOp::CreateSession { .. } | ArchivedOp::AttachSession { .. }
        );
        let session = if is_own && attaches {
            state.session(txn.session.to_native()).map(Box::new)
        } else {
            None
        };
        self.steps.push(StoredTxnOutcome {
            before,
            results: first_result..self.results.len(),
            changes: first_change..self.changes.len(),
            session,
            has_skipped: self.output.has_skipped,
        });
    }

    /// Publishes the tree after the last transaction of `batch`.
    pub(crate) fn finish(self, state: &mut TreeState, batch: &Batch) -> ExecutedBatch {
        let recorded = self
            .recorder
            .map(|recorder| Arc::new(recorder.finish(batch)));
        let outcome = BatchOutcome {
            steps: self.steps,
            results: self.results,
            changes: self.changes,
            audience: self.audience,
            view: state.publish(),
            recorded,
        };
        ExecutedBatch::new(batch.position(), outcome)
    }
}
