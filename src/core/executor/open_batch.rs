//! The batch that the executor fills: the transactions, and what they have done to the tree.
//!
//! Between transactions, the tree has exactly those of the closed batches and of the open one.

use super::ordered::TxnHeader;
use super::spares::SpareBuffers;
use crate::handoff::committed::{ExecutedBatch, Recipients};
use crate::handoff::outcomes::{BeforeMulti, OutcomeSizes, Outcomes};
use falconer_tree::{MultiApplier, PathPlan, TreeChange, TreeState};
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::limits::{BATCH_BYTES_POOLED, SMALL_BATCH_BYTES_MAX};
use falconer_wire::txn::Txn;
use falconer_wire::zxid::Zxid;

const FITS: &str = "the limits guarantee that one transaction fits an empty batch";

pub(super) struct OpenBatch {
    builder: BatchBuilder,
    /// `None` until the first transaction.
    outcomes: Option<Outcomes>,
    /// The next batch is probably like the last.
    last_sizes: OutcomeSizes,
    cluster: u128,
    chain: u128,
    committed: Zxid,
    spares: SpareBuffers,
    closed: Vec<Batch>,
    executed: Vec<ExecutedBatch>,
    /// The batches that have not done their share of the compaction yet.
    uncompacted_batches: usize,
}

/// A multi that is being applied, and is not in the batch yet.
pub(super) struct OpenMulti<'a> {
    pub applier: MultiApplier<'a, 'a>,
    builder: &'a mut BatchBuilder,
    before: BeforeMulti,
}

impl OpenMulti<'_> {
    /// Adds the multi's transaction to the batch. The result is for [`OpenBatch::end_multi`]. If the
    /// batch has no room, undoes the multi instead.
    #[inline]
    pub(super) fn keep(self, txn: &Txn<'_>) -> Option<BeforeMulti> {
        if self.builder.push(txn).is_err() {
            assert!(!self.builder.is_empty(), "{FITS}");
            self.applier.undo();
            return None;
        }
        self.applier.keep();
        Some(self.before)
    }

    pub(super) fn undo(self) {
        self.applier.undo();
    }
}

impl OpenBatch {
    pub(super) fn new(cluster: u128, chain: u128, spares: SpareBuffers) -> OpenBatch {
        OpenBatch {
            builder: BatchBuilder::default(),
            outcomes: None,
            last_sizes: OutcomeSizes::default(),
            cluster,
            chain,
            committed: Zxid::ZERO,
            spares,
            closed: Vec::new(),
            executed: Vec::new(),
            uncompacted_batches: 0,
        }
    }

    /// Call at the start of each run.
    pub(super) fn resume(
        &mut self,
        state: &mut TreeState,
        committed: Zxid,
        recipients: &Recipients,
    ) {
        self.committed = committed;

        // The mark of the feed's first consumer may be among the next requests, and it must be
        // recorded.
        let is_unrecorded = self
            .outcomes
            .as_ref()
            .is_some_and(|open| !open.is_recorded());
        if is_unrecorded && recipients.feed.is_recording() {
            self.close(state);
        }

        // Compaction moves nodes, so it cannot run between the validation of a change and its
        // application, where a batch may be closed.
        for _ in 0..std::mem::take(&mut self.uncompacted_batches) {
            state.compact_for_batch();
        }
    }

    /// Adds a transaction. Call [`OpenBatch::apply_last`] next.
    #[inline]
    pub(super) fn push(&mut self, state: &mut TreeState, txn: &Txn<'_>) {
        if self.builder.push(txn).is_err() {
            self.close(state);
            self.builder.push(txn).expect(FITS);
        }
    }

    /// Applies the transaction that was pushed. `validated` is its change, if that is still at hand.
    #[inline]
    pub(super) fn apply_last(
        &mut self,
        state: &mut TreeState,
        validated: Option<(TreeChange<'_>, &mut PathPlan)>,
        recipients: &Recipients,
    ) {
        let outcomes = self
            .outcomes
            .get_or_insert_with(|| Outcomes::new(state, recipients, self.last_sizes));
        let (txn, batch_bytes) = self.builder.last();
        match validated {
            Some((change, plan)) => {
                outcomes.apply_change(state, txn, batch_bytes, (change, plan), recipients)
            }
            None => outcomes.apply(state, txn, batch_bytes, &mut [], recipients),
        }
    }

    /// Closes the batch unless a transaction of this size fits.
    pub(super) fn make_room(&mut self, state: &mut TreeState, bytes: usize) {
        if !self.builder.has_room_for(bytes) {
            self.close(state);
        }
    }

    #[inline]
    pub(super) fn begin_multi<'a>(
        &'a mut self,
        state: &'a mut TreeState,
        header: &TxnHeader,
        recipients: &Recipients,
    ) -> OpenMulti<'a> {
        let outcomes = self
            .outcomes
            .get_or_insert_with(|| Outcomes::new(state, recipients, self.last_sizes));
        let (before, output, want) = outcomes.before_multi(state, &header.origin, recipients);
        OpenMulti {
            applier: state.begin_multi(header.zxid, header.time_ms, output, want),
            builder: &mut self.builder,
            before,
        }
    }

    #[inline]
    pub(super) fn end_multi(
        &mut self,
        state: &TreeState,
        before: BeforeMulti,
        recipients: &Recipients,
    ) {
        let outcomes = self.outcomes.as_mut().expect("the multi has begun");
        let (txn, batch_bytes) = self.builder.last();
        outcomes.after_multi(state, before, txn, batch_bytes, recipients);
    }

    /// Adds a batch with one transaction, which is applied only when it is committed.
    pub(super) fn add_unapplied(&mut self, state: &mut TreeState, txn: &Txn<'_>) {
        self.close(state);
        self.builder.push(txn).expect(FITS);
        self.close(state);
    }

    /// Closes the batch, unless it is empty.
    pub(super) fn close(&mut self, state: &mut TreeState) {
        let outcomes = self.outcomes.take();
        if self.builder.is_empty() {
            return;
        }

        let bytes = self.builder.frame_bytes();
        let batch = if bytes <= SMALL_BATCH_BYTES_MAX {
            let small = self.spares.take(bytes);
            self.builder
                .close_into(self.cluster, self.committed, self.chain, small)
        } else {
            let next = self.spares.take(BATCH_BYTES_POOLED);
            self.builder
                .close(self.cluster, self.committed, self.chain, next)
        };
        self.chain = batch.header().chain;

        if let Some(outcomes) = outcomes {
            self.last_sizes = outcomes.sizes(&batch);
            self.executed.push(outcomes.finish(state, &batch));
        }
        self.closed.push(batch);
        self.uncompacted_batches += 1;
    }

    pub(super) fn take_closed(&mut self) -> (Vec<Batch>, Vec<ExecutedBatch>) {
        (
            std::mem::take(&mut self.closed),
            std::mem::take(&mut self.executed),
        )
    }
}
