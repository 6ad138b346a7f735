//! Applies a batch to the tree and collects what the shards need, on one thread or on several.

use super::{CommittedBatch, CommittedChange, StoredTxnOutcome};
use crate::feed::{ChangeRecorder, FeedHub, is_mark};
use crate::parallel::Workers;
use crate::tree::{ApplyOptions, ApplyOutput, OpResult, TreeState, TreeView, TxnPrefetcher, is_forkable};
use falconer_wire::batch::Batch;
use falconer_wire::prefetch;
use falconer_wire::txn::{ArchivedOp, ArchivedOrigin, ArchivedTxn, Origin};
use smallvec::SmallVec;
use std::sync::Arc;

/// The longest pause, in batches, after attempts that have found nothing to apply in parallel.
const PAUSE_MAX: u32 = 32;

/// The threads that apply batches together. Looking for independent transactions has a cost, so it pauses while there are none.
pub struct ParallelApply {
    workers: Box<dyn Workers>,
    failures: u32,
    pause: u32,
}

impl ParallelApply {
    pub fn new(workers: Box<dyn Workers>) -> ParallelApply {
        ParallelApply { workers, failures: 0, pause: 0 }
    }

    fn is_due(&mut self, changes: usize) -> bool {
        self.pause = self.pause.saturating_sub(1);
        self.pause == 0 && changes >= 2 * self.workers.task_changes_min()
    }

    fn on_attempt(&mut self, has_forked: bool) {
        self.failures = if has_forked { 0 } else { self.failures.saturating_add(1) };
        self.pause = (self.failures / 2).min(PAUSE_MAX);
    }
}

pub struct BatchApplier<'t> {
    batch: &'t Arc<Batch>,
    boot: u32,
    server: u16,
    feed: Option<&'t FeedHub>,
}

/// The outcomes of some transactions.
struct TxnOutcomes {
    steps: Vec<StoredTxnOutcome>,
    results: Vec<OpResult>,
    changes: Vec<CommittedChange>,
}

impl TxnOutcomes {
    #[inline]
    fn with_capacity(txns: &[&ArchivedTxn<'_>]) -> TxnOutcomes {
        let total = txns.iter().map(|txn| txn.changes().len().max(1)).sum();
        TxnOutcomes { steps: Vec::with_capacity(txns.len()), results: Vec::with_capacity(total), changes: Vec::with_capacity(total) }
    }

    /// Moves the steps of `part` to their positions in the batch.
    fn merge(&mut self, mut part: TxnOutcomes, positions: impl Iterator<Item = usize>) {
        let shifted = |range: std::ops::Range<usize>, by: usize| range.start + by..range.end + by;
        for (step, at) in part.steps.into_iter().zip(positions) {
            let (results, changes) = (shifted(step.results, self.results.len()), shifted(step.changes, self.changes.len()));
            self.steps[at] = StoredTxnOutcome { results, changes, ..step };
        }
        self.results.append(&mut part.results);
        self.changes.append(&mut part.changes);
    }
}

/// Returns whether two requests to this process are adjacent on one connection, so that no read needs the tree between them.
fn follows_directly(previous: &ArchivedOrigin, next: &ArchivedOrigin) -> bool {
    let expected = ((previous.sequence.to_native() & Origin::REQUEST_NUMBERS) + 1) | Origin::BEHIND_READS | Origin::FOLLOWS_SUBMIT;
    let is_request = |origin: &ArchivedOrigin| origin.sequence != Origin::NO_REQUEST;
    (previous.shard, previous.conn) == (next.shard, next.conn) && next.sequence == expected && is_request(previous) && is_request(next)
}

/// The sequence number of a mark has this flag too, so other writes pay nothing for finding marks.
#[inline]
fn is_behind_reads(txn: &ArchivedTxn<'_>) -> bool {
    txn.origin.sequence.to_native() & Origin::BEHIND_READS != 0
}

impl<'t> BatchApplier<'t> {
    /// See [`CommittedBatch::new`].
    pub fn new(batch: &'t Arc<Batch>, boot: u32, server: u16, feed: Option<&'t FeedHub>) -> BatchApplier<'t> {
        BatchApplier { batch, boot, server, feed }
    }

    pub fn apply(&self, state: &mut TreeState, parallel: Option<&mut ParallelApply>) -> CommittedBatch {
        let feed = self.feed.filter(|feed| feed.is_recording());
        let mut recorder = feed.map(|feed| ChangeRecorder::new(state, self.batch, feed.copy_bytes_max()));
        let txns: SmallVec<[_; 32]> = self.batch.txns().collect();
        let mut out = TxnOutcomes::with_capacity(&txns);
        if let Some(parallel) = parallel.filter(|_| recorder.is_none())
            && parallel.is_due(out.changes.capacity())
        {
            let (mut has_forked, mut rest) = (false, &txns[..]);
            while !rest.is_empty() {
                let run;
                (run, rest) = rest.split_at(self.run_len(rest));
                match self.in_forks(state, run, &*parallel.workers, &mut out) {
                    Some(()) => has_forked = true,
                    None => self.in_order(state, run, None, &mut out),
                }
            }
            parallel.on_attempt(has_forked);
        } else {
            self.in_order(state, &txns, recorder.as_mut(), &mut out);
        }
        let recorded = recorder.map(|recorder| Arc::new(recorder.finish()));
        feed.zip(recorded.as_ref()).into_iter().for_each(|(feed, recorded)| feed.record(recorded));
        let TxnOutcomes { steps, results, changes } = out;
        CommittedBatch { steps, results, changes, view: state.publish(), batch: Some(self.batch.clone()), times: None, recorded }
    }

    #[inline]
    fn is_own(&self, txn: &ArchivedTxn<'_>) -> bool {
        txn.origin.boot == self.boot && txn.origin.server == self.server
    }

    /// Returns whether reads of the transaction's connection need the tree as it is just before it.
    #[inline]
    fn needs_view(&self, previous: Option<&ArchivedTxn<'_>>, txn: &ArchivedTxn<'_>) -> bool {
        let is_adjacent = |previous: &ArchivedTxn<'_>| self.is_own(previous) && follows_directly(&previous.origin, &txn.origin);
        is_behind_reads(txn) && self.is_own(txn) && !previous.is_some_and(is_adjacent)
    }

    /// Returns how many of the next transactions may be divided among forks, or 1.
    fn run_len(&self, txns: &[&ArchivedTxn<'_>]) -> usize {
        let joining = txns.windows(2).take_while(|pair| is_forkable(pair[1]) && !self.needs_view(Some(pair[0]), pair[1]));
        if is_forkable(txns[0]) { 1 + joining.count() } else { 1 }
    }

    fn view_before(&self, state: &mut TreeState, previous: Option<&ArchivedTxn<'_>>, txn: &ArchivedTxn<'_>) -> Option<Arc<TreeView>> {
        (self.needs_view(previous, txn) && !state.is_fork()).then(|| state.publish())
    }

    /// Applies transactions of which only the first may need a view. Returns `None`, and applies nothing, if they cannot be divided.
    fn in_forks(&self, state: &mut TreeState, run: &[&'t ArchivedTxn<'t>], workers: &dyn Workers, out: &mut TxnOutcomes) -> Option<()> {
        let parts = state.split(run, workers)?;
        falconer_wire::mark!("transactions applied in parallel");
        let (first, before) = (out.steps.len(), self.view_before(state, None, run[0]));
        let outcomes = state.apply_in_forks(&parts, workers, |fork, txns| {
            let mut out = TxnOutcomes::with_capacity(txns);
            self.in_order(fork, txns, None, &mut out);
            out
        });
        out.steps.resize_with(first + run.len(), StoredTxnOutcome::default);
        let position = |txn: &&ArchivedTxn<'_>| (txn.zxid.to_native().0 - self.batch.header().first_zxid.0) as usize;
        outcomes.into_iter().zip(&parts).for_each(|(part, txns)| out.merge(part, txns.iter().map(position)));
        out.steps[first].before = before;
        Some(())
    }

    fn in_order(
        &self,
        state: &mut TreeState,
        txns: &[&'t ArchivedTxn<'t>],
        mut recorder: Option<&mut ChangeRecorder>,
        out: &mut TxnOutcomes,
    ) {
        let TxnOutcomes { steps, results, changes } = out;
        let (mut applied, mut ahead) = (ApplyOutput::default(), TxnPrefetcher::new(txns.iter().map(|txn| txn.changes())));
        let mut previous = None;
        for &txn in txns {
            let paths = ahead.step(state);
            // The allocator returns memory that the shards have read.
            prefetch::tail(steps);
            prefetch::tail(results);
            prefetch::tail(changes);
            let (own, mut before) = (self.is_own(txn), None);
            if is_behind_reads(txn) {
                before = self.view_before(state, previous, txn);
                self.feed.into_iter().filter(|_| is_mark(txn)).for_each(FeedHub::activate);
            }
            previous = Some(txn);
            // Every shard needs to know whether a replacement succeeded.
            let wants_results = own || matches!(txn.op, ArchivedOp::Replace);
            match &mut recorder {
                Some(recorder) => recorder.apply(state, txn, paths, &mut applied),
                None => state.apply_unsettled(txn, paths, &mut applied, ApplyOptions { results: wants_results, paths: true }),
            }
            let (first_result, first_change) = (results.len(), changes.len());
            results.extend_from_slice(&applied.results);
            changes.extend(applied.changes.drain(..).map(|changed| CommittedChange::of(state, self.batch, changed, paths)));
            let attaches = matches!(txn.op, ArchivedOp::CreateSession { .. } | ArchivedOp::AttachSession { .. });
            let session = if own && attaches { state.session(txn.session.to_native()).map(Box::new) } else { None };
            let (results, changes) = (first_result..results.len(), first_change..changes.len());
            steps.push(StoredTxnOutcome { before, results, changes, session, has_skipped: applied.has_skipped });
        }
    }
}
