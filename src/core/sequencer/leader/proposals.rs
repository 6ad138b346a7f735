//! The leader's transactions on their way into the log.
//!
//! ```text
//! ordered ── executor: its open batch ── closed ── log, or ahead of it to the followers
//! ```
//! Invariants: zxids and chain hashes continue from batch to batch, and `unpublished_bytes` is the
//! size of the batches in `unpublished`.

use super::queue::OrderedQueue;
use crate::executor::{ClientWrite, Executor, OrderedOp, OrderedRequests, SpareBuffers, TxnHeader};
use crate::prepare::PrepareConfig;
use falconer_tree::TreeView;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder, LogPosition};
use falconer_wire::txn::Txn;
use falconer_wire::zxid::Zxid;
use falconer_zab::Zab;
use std::collections::VecDeque;
use std::sync::Arc;

pub(crate) struct Proposals {
    ordered: OrderedQueue,
    /// The estimated size of the transactions that the executor has not reported on.
    unexecuted_bytes: usize,
    /// The epoch's executor, until it leaves with the first requests.
    executor: Option<Box<Executor>>,
    /// The open batch stays open until it is full.
    holds_open: bool,
    /// Closed batches waiting for the log.
    closed: VecDeque<Batch>,
    /// Batches sent to followers before the local log could accept them, in log order.
    ahead: VecDeque<Arc<Batch>>,
    /// Last zxid and size of each batch that is closed but not yet published.
    unpublished: VecDeque<(Zxid, usize)>,
    unpublished_bytes: usize,
    /// The last transaction that is ordered.
    last: Zxid,
    /// The last one whose batch is closed, or is about to be because the log has asked for it.
    closing: Zxid,
    /// The last one that is in no open batch.
    closed_until: Zxid,
    spares: SpareBuffers,
}

impl Proposals {
    /// Continues a log that ends at `tail`.
    pub(crate) fn new(tail: LogPosition) -> Proposals {
        Proposals {
            ordered: OrderedQueue::default(),
            unexecuted_bytes: 0,
            executor: None,
            holds_open: false,
            closed: VecDeque::new(),
            ahead: VecDeque::new(),
            unpublished: VecDeque::new(),
            unpublished_bytes: 0,
            last: tail.zxid,
            closing: tail.zxid,
            closed_until: tail.zxid,
            spares: SpareBuffers::default(),
        }
    }

    pub(crate) fn assert_invariants(&self, zab: &Zab) {
        assert_eq!(
            self.unpublished_bytes,
            self.unpublished
                .iter()
                .map(|(_, bytes)| bytes)
                .sum::<usize>()
        );
        assert!(
            self.ahead
                .back()
                .is_none_or(|batch| batch.position() == zab.appended()),
            "batches sent ahead are the last replicated"
        );
        assert!(
            self.closed
                .front()
                .is_none_or(|batch| batch.header().prev_chain == zab.appended().chain),
            "proposals continue the log"
        );
        assert!(self.closed_until <= self.closing && self.closing <= self.last);
    }

    /// Returns the zxid of the last proposed transaction.
    pub(crate) fn last(&self) -> Zxid {
        self.last
    }

    /// Returns the number of transactions that would be in the next batch.
    pub(crate) fn open_txns(&self) -> usize {
        (self.last.0 - self.closing.0) as usize
    }

    pub(crate) fn hold_open(&mut self, holds: bool) {
        self.holds_open = holds;
    }

    /// Leaves out the executor's open batch, which has a limit of its own.
    pub(crate) fn unpublished_bytes(&self) -> usize {
        self.unexecuted_bytes + self.unpublished_bytes
    }

    /// Whether every transaction has been passed to the replication layer.
    pub(crate) fn is_replicated(&self) -> bool {
        self.closed_until == self.last && self.closed.is_empty()
    }

    /// Returns the oldest batch that was replicated but has not been passed to the log.
    pub(crate) fn first_ahead(&self) -> Option<&Batch> {
        self.ahead.front().map(Arc::as_ref)
    }

    pub(crate) fn first_closed(&self) -> Option<&Batch> {
        self.closed.front()
    }

    /// Starts an epoch with the record `first`, in a batch of its own. The tree may still lack
    /// inherited transactions, so this batch is applied only once it is committed.
    pub(crate) fn begin_epoch(&mut self, first: &Txn<'_>, config: &PrepareConfig, zab: &Zab) {
        assert!(
            self.ahead.is_empty() && self.is_replicated(),
            "a candidate's log holds all its batches"
        );
        let mut builder = BatchBuilder::default();
        builder.push(first).expect("the record is small");
        // Everything else in a history's first batch is public. Anybody could compute its feed
        // position, which gives access to old changes. No client learns the disk id.
        builder.set_salt(zab.disk_id());
        let buffer = AlignedBuf::with_capacity(builder.frame_bytes());
        let batch =
            builder.close_into(zab.cluster(), zab.committed(), zab.appended().chain, buffer);

        let chain = batch.header().chain;
        let executor = Executor::new(config.clone(), zab.cluster(), chain, self.spares.clone());
        self.executor = Some(Box::new(executor));
        self.last = first.zxid;
        self.closing = first.zxid;
        self.add_closed(batch);
    }

    // ---- to the executor

    /// `tree` may be any version of the tree.
    #[inline]
    pub(crate) fn push_write(
        &mut self,
        header: TxnHeader,
        write: &ClientWrite<'_>,
        tree: &TreeView,
    ) {
        self.unexecuted_bytes += self.ordered.tail(self.last).push_write(header, write, tree);
        self.last = header.zxid;
    }

    pub(crate) fn push(&mut self, header: TxnHeader, op: OrderedOp) {
        self.unexecuted_bytes += self.ordered.tail(self.last).push(header, op);
        self.last = header.zxid;
    }

    /// Makes the next transaction start a new batch.
    pub(crate) fn close(&mut self) {
        self.ordered.tail(self.last).close_batch();
    }

    /// Returns whether the open batch is the only one left, and may be closed.
    pub(crate) fn can_close(&self) -> bool {
        let is_closing = self.closing > self.closed_until;
        self.closed.is_empty() && !is_closing && self.last > self.closing && !self.holds_open
    }

    pub(crate) fn has_ordered(&self, bytes_min: usize) -> bool {
        self.ordered.has_run_of(bytes_min)
    }

    /// Takes the next run for the executor. If the log `wants_batch`, the batch is closed after the
    /// last run that waits, or with `closes_early` after this one.
    pub(crate) fn take_ordered(
        &mut self,
        wants_batch: bool,
        closes_early: bool,
        zab: &Zab,
    ) -> OrderedRequests {
        let mut run = self.ordered.pop(self.last);
        if wants_batch && (closes_early || self.ordered.is_empty()) {
            run.close_batch();
            self.closing = run.last();
        }
        run.hand_over(self.executor.take(), zab.committed());
        run
    }

    /// Takes a run back from the executor, with the batches that it has closed.
    pub(crate) fn on_executed(&mut self, run: OrderedRequests, batches: Vec<Batch>) {
        for batch in batches {
            self.add_closed(batch);
        }
        if run.is_executed() {
            self.unexecuted_bytes -= run.bytes();
            self.ordered.recycle(run);
        } else {
            self.ordered.push_front(run);
        }
    }

    fn add_closed(&mut self, batch: Batch) {
        self.closed_until = batch.position().zxid;
        self.closing = self.closing.max(self.closed_until);
        self.unpublished_bytes += batch.frame().len();
        self.unpublished
            .push_back((batch.position().zxid, batch.frame().len()));
        self.closed.push_back(batch);
    }

    // ---- to the log and the followers

    /// Takes the next closed batch.
    pub(crate) fn pop(&mut self) -> Option<Batch> {
        self.closed.pop_front()
    }

    /// Takes the next batch for replication, and keeps it for [`Proposals::pop_ahead`].
    pub(crate) fn send_ahead(&mut self) -> Option<Arc<Batch>> {
        let batch = Arc::new(self.pop()?);
        self.ahead.push_back(batch.clone());
        Some(batch)
    }

    /// Takes a copy of [`Proposals::first_ahead`] for the log.
    pub(crate) fn pop_ahead(&mut self) -> Option<Batch> {
        let batch = self.ahead.pop_front()?;
        Some(batch.copy(self.spares.take(batch.frame().len())))
    }

    pub(crate) fn on_published(&mut self, zxid: Zxid) {
        while let Some((_, bytes)) = self.unpublished.pop_front_if(|(last, _)| *last <= zxid) {
            self.unpublished_bytes -= bytes;
        }
    }

    /// Discards the transactions that have not been replicated.
    pub(crate) fn clear(&mut self) {
        self.ordered = OrderedQueue::default();
        self.unexecuted_bytes = 0;
        self.executor = None;
        self.closing = self.last;
        self.closed_until = self.last;
        self.closed.clear();
        self.unpublished.clear();
        self.unpublished_bytes = 0;
    }

    /// Discards the batches that were sent ahead and are not `committed`, and returns their first
    /// zxid.
    pub(crate) fn discard_ahead(&mut self, committed: Zxid) -> Option<Zxid> {
        let kept = self
            .ahead
            .partition_point(|batch| batch.position().zxid <= committed);
        self.ahead
            .drain(kept..)
            .next()
            .map(|batch| batch.header().first_zxid)
    }

    pub(crate) fn recycle(&mut self, batch: Batch) {
        self.spares.put(batch.into_buffer());
    }

    pub(crate) fn drop_spares(&mut self) {
        self.spares.clear();
        self.ordered.drop_spares();
    }
}
