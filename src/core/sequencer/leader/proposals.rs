//! The leader's transactions on their way into the log: the open batch, closed batches, and those
//! that were replicated ahead of the log.
//!
//! Invariants: zxids and chain hashes continue from batch to batch, and `unpublished_bytes` is the
//! size of the batches in `unpublished`.

use super::spares::Spares;
use falconer_wire::batch::{Batch, BatchBuilder, BatchFull, LogPosition};
use falconer_wire::limits::{BATCH_BYTES_POOLED, SMALL_BATCH_BYTES_MAX};
use falconer_wire::txn::Txn;
use falconer_wire::zxid::Zxid;
use falconer_zab::Zab;
use std::collections::VecDeque;
use std::sync::Arc;

pub(crate) struct Proposals {
    open: BatchBuilder,
    /// [`Proposals::pop`] leaves the open batch open.
    holds_open: bool,
    /// Closed batches waiting for the log.
    closed: VecDeque<Batch>,
    /// Batches sent to followers before the local log could accept them, in log order.
    ahead: VecDeque<Arc<Batch>>,
    /// Last zxid and size of each batch that is closed but not yet published.
    unpublished: VecDeque<(Zxid, usize)>,
    unpublished_bytes: usize,
    last: Zxid,
    chain: u128,
    spares: Spares,
}

impl Proposals {
    /// Continues a log that ends at `tail`.
    pub(crate) fn new(tail: LogPosition) -> Proposals {
        Proposals {
            open: BatchBuilder::default(),
            holds_open: false,
            closed: VecDeque::new(),
            ahead: VecDeque::new(),
            unpublished: VecDeque::new(),
            unpublished_bytes: 0,
            last: tail.zxid,
            chain: tail.chain,
            spares: Spares::default(),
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
        assert!(
            self.closed
                .back()
                .is_none_or(|batch| batch.header().chain == self.chain),
            "the open batch continues the closed ones"
        );
    }

    /// Returns the zxid of the last proposed transaction.
    pub(crate) fn last(&self) -> Zxid {
        self.last
    }

    pub(crate) fn open_txns(&self) -> usize {
        self.open.count()
    }

    pub(crate) fn hold_open(&mut self, holds: bool) {
        self.holds_open = holds;
    }

    pub(crate) fn unpublished_bytes(&self) -> usize {
        self.unpublished_bytes
    }

    /// Whether every transaction has been passed to the replication layer.
    pub(crate) fn is_replicated(&self) -> bool {
        self.open.is_empty() && self.closed.is_empty()
    }

    /// Returns the oldest batch that was replicated but has not been passed to the log.
    pub(crate) fn first_ahead(&self) -> Option<&Batch> {
        self.ahead.front().map(Arc::as_ref)
    }

    pub(crate) fn first_closed(&self) -> Option<&Batch> {
        self.closed.front()
    }

    /// Starts an epoch with the record `first`, in a batch of its own.
    pub(crate) fn begin_epoch(&mut self, first: &Txn<'_>, zab: &Zab) {
        assert!(
            self.ahead.is_empty() && self.is_replicated(),
            "a candidate's log holds all its batches"
        );
        self.chain = zab.appended().chain;
        self.push(first, zab);
        // Everything else in a history's first batch is public. Anybody could compute its feed
        // position, which gives access to old changes. No client learns the disk id.
        self.open.set_salt(zab.disk_id());
        self.close(zab);
    }

    #[inline]
    pub(crate) fn push(&mut self, txn: &Txn<'_>, zab: &Zab) {
        if self.open.push(txn) == Err(BatchFull) {
            self.close(zab);
            self.open
                .push(txn)
                .expect("the limits guarantee that one transaction fits an empty batch");
        }
        self.last = txn.zxid;
    }

    /// Continues with a batch that holds only the transaction `zxid`.
    pub(crate) fn push_batch(&mut self, batch: BatchBuilder, zxid: Zxid, zab: &Zab) {
        assert_eq!(
            zxid,
            self.last.next(),
            "nothing is proposed while a request is validated"
        );
        self.close(zab);
        self.open = batch;
        self.last = zxid;
    }

    /// Closes the open batch, unless it is empty.
    pub(crate) fn close(&mut self, zab: &Zab) {
        if self.open.is_empty() {
            return;
        }
        let bytes = self.open.frame_bytes();
        let batch = if bytes <= SMALL_BATCH_BYTES_MAX {
            let small = self.spares.take(bytes);
            self.open
                .close_into(zab.cluster(), zab.committed(), self.chain, small)
        } else {
            let next = self.spares.take(BATCH_BYTES_POOLED);
            self.open
                .close(zab.cluster(), zab.committed(), self.chain, next)
        };
        self.chain = batch.header().chain;
        self.unpublished_bytes += batch.frame().len();
        self.unpublished
            .push_back((batch.position().zxid, batch.frame().len()));
        self.closed.push_back(batch);
    }

    /// Takes the next batch, closing the open one if there is no other and it is not held.
    pub(crate) fn pop(&mut self, zab: &Zab) -> Option<Batch> {
        if self.closed.is_empty() && !self.holds_open {
            self.close(zab);
        }
        self.closed.pop_front()
    }

    /// Takes the next batch for replication, and keeps it for [`Proposals::pop_ahead`].
    pub(crate) fn send_ahead(&mut self, zab: &Zab) -> Option<Arc<Batch>> {
        let batch = Arc::new(self.pop(zab)?);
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
        self.open.clear();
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
        self.spares = Spares::default();
    }
}
