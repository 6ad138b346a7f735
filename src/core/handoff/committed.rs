//! A committed batch as delivered to the shards: its transactions, their results and the resulting
//! view of the tree.
//!
//! The owner of the `TreeState` builds it once. It is immutable, and every shard reads it in place.
//!
//! The changes that watches need are always included, because a shard can set watches before it
//! applies the batch. A read queued between two writes of its connection must see the first and not
//! the second, so it gets a view from the middle of the batch. A value without a batch carries a
//! compacted view of the unchanged tree.

use super::audience::BatchAudience;
use crate::feed::{ChangeBatch, ChangeRecorder, FeedHub, is_mark};
use crate::watch::{ChangeSlots, FilterProbe};
use falconer_tree::{
    ApplyOptions, ApplyOutput, ChangeKind, ChangePath, NodeChange, OpResult, SessionRecord,
    TreeState, TreeView, TxnPrefetcher, path,
};
use falconer_wire::batch::Batch;
use falconer_wire::prefetch;
use falconer_wire::record::Acl;
use falconer_wire::text;
use falconer_wire::txn::{ArchivedOp, ArchivedOrigin, ArchivedTxn, Origin};
use falconer_wire::zxid::Zxid;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// Enough for most multis, whose output would otherwise be reallocated several times per batch.
const TXN_CHANGES_RESERVED: usize = 16;

/// An applied batch and its results, shared by all shards.
pub struct CommittedBatch {
    batch: Option<Arc<Batch>>,
    steps: Vec<StoredTxnOutcome>,
    /// The results of all transactions, concatenated; likewise `changes`.
    results: Vec<OpResult>,
    changes: Vec<CommittedChange>,
    audience: BatchAudience,
    view: Arc<TreeView>,
    times: Option<BatchTimes>,
    recorded: Option<Arc<ChangeBatch>>,
}

/// Timestamps of a batch on the event loop's clock; 0 for a stage not reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BatchTimes {
    /// The batch's last zxid.
    pub zxid: Zxid,
    /// When the batch was passed to the log, which on a leader is when it was ordered.
    pub ordered_us: u64,
    /// How long it had waited for the log by then. This is a duration.
    pub log_wait_us: u64,
    /// When it became durable locally.
    pub durable_us: u64,
    /// When it was known to be durable on a quorum.
    pub committed_us: u64,
}

impl BatchTimes {
    /// Returns the time to local durability, and from then to the commit. The second is 0 if a
    /// quorum was faster than the local disk.
    pub fn log_and_quorum_us(&self) -> (u64, u64) {
        let durable_us = if self.durable_us > 0 {
            self.durable_us
        } else {
            self.committed_us
        };
        (durable_us - self.ordered_us, self.committed_us - durable_us)
    }
}

/// The outcome of one transaction.
#[derive(Clone, Copy)]
pub struct TxnOutcome<'a> {
    /// The tree before the transaction, if reads of its connection precede it.
    pub before: Option<&'a Arc<TreeView>>,
    /// One result per change, if a client of this server made the request or the transaction
    /// replaces the tree.
    pub results: &'a [OpResult],
    /// The node changes, for matching against watches.
    pub changes: &'a [CommittedChange],
    /// The session that the transaction attaches to a connection of this server.
    pub session: Option<&'a SessionRecord>,
    /// See [`ApplyOutput::has_skipped`].
    pub has_skipped: bool,
}

/// The stored form of a [`TxnOutcome`].
struct StoredTxnOutcome {
    before: Option<Arc<TreeView>>,
    results: Range<usize>,
    changes: Range<usize>,
    session: Option<Box<SessionRecord>>,
    has_skipped: bool,
}

/// A change of one node. An ACL is `None` if it is open to everyone.
pub struct CommittedChange {
    pub kind: ChangeKind,
    path: StoredPath,
    /// Known for most changes, so that no thread reads their paths just to rule out watches.
    slots: Option<ChangeSlots>,
    /// The node's ACL, even if the node was deleted.
    pub acl: Option<Arc<[Acl]>>,
    /// The parent's ACL; for the root, its own.
    pub parent_acl: Option<Arc<[Acl]>>,
}

/// The location of a path. Most are a byte range of the batch.
enum StoredPath {
    InBatch(Range<usize>),
    Owned(Box<str>),
    /// The path of the change with this number in the change feed's record.
    Recorded(u32),
}

impl CommittedChange {
    #[inline]
    fn of(
        state: &TreeState,
        batch: &Batch,
        changed: NodeChange<'_>,
        paths: &[ChangePath<'_>],
    ) -> CommittedChange {
        let slots = paths
            .iter()
            .find_map(|path| path.hashes_of(&changed.path))
            .map(ChangeSlots::of);
        let path = match changed.path {
            Cow::Borrowed(path) => {
                let start = path.as_ptr() as usize - batch.bytes().as_ptr() as usize;
                StoredPath::InBatch(start..start + path.len())
            }
            Cow::Owned(path) => StoredPath::Owned(path.into()),
        };
        CommittedChange {
            kind: changed.kind,
            path,
            slots,
            acl: state.closed_acl(changed.acl),
            parent_acl: state.closed_acl(changed.parent_acl),
        }
    }
}

/// Returns whether two requests to this process are adjacent on one connection, so that no read
/// needs the tree between them.
fn follows_directly(previous: &ArchivedOrigin, next: &ArchivedOrigin) -> bool {
    let expected = ((previous.sequence.to_native() & Origin::REQUEST_NUMBERS) + 1)
        | Origin::BEHIND_READS
        | Origin::FOLLOWS_SUBMIT;
    let is_request = |origin: &ArchivedOrigin| origin.sequence != Origin::NO_REQUEST;
    (previous.shard, previous.conn) == (next.shard, next.conn)
        && next.sequence == expected
        && is_request(previous)
        && is_request(next)
}

impl CommittedBatch {
    /// Applies `batch`, which must be the next in the history. `boot` and `server` identify the
    /// origins of this run.
    pub fn new(state: &mut TreeState, batch: Arc<Batch>, boot: u32, server: u16) -> CommittedBatch {
        CommittedBatch::apply(state, batch, boot, server, None)
    }

    /// Like [`CommittedBatch::new`]. Also passes the changes to `feed`, if that records them.
    pub(crate) fn apply(
        state: &mut TreeState,
        batch: Arc<Batch>,
        boot: u32,
        server: u16,
        feed: Option<&FeedHub>,
    ) -> CommittedBatch {
        let mut recorder = feed
            .filter(|feed| feed.is_recording())
            .map(|feed| ChangeRecorder::new(state, &batch, feed.copy_bytes_max()));
        let count = batch.header().count as usize;
        let total = batch.txns().map(|txn| txn.changes().len().max(1)).sum();
        let mut steps = Vec::with_capacity(count);
        let mut results = Vec::with_capacity(total);
        let mut changes = Vec::with_capacity(total);
        let mut applied = ApplyOutput::with_capacity(total.min(TXN_CHANGES_RESERVED));
        let mut ahead = TxnPrefetcher::new(batch.txns().map(|txn| txn.changes()));
        let mut previous = None;
        let mut audience = BatchAudience::default();
        for txn in batch.txns() {
            let paths = ahead.step(state);
            // The allocator returns memory that the shards have read.
            prefetch::tail(&steps);
            prefetch::tail(&results);
            prefetch::tail(&changes);
            let own = txn.origin.boot == boot && txn.origin.server == server;
            audience.add(txn, own);
            let mut before = None;
            // The sequence number of a mark has this flag too, so other writes pay nothing for
            // finding marks.
            if txn.origin.sequence.to_native() & Origin::BEHIND_READS != 0 {
                before = (own
                    && !previous.is_some_and(|previous| follows_directly(previous, &txn.origin)))
                .then(|| state.publish());
                feed.into_iter()
                    .filter(|_| is_mark(txn))
                    .for_each(FeedHub::activate);
            }
            previous = own.then_some(&txn.origin);
            // Every shard needs to know whether a replacement succeeded.
            let wants_results = own || matches!(txn.op, ArchivedOp::Replace);
            match &mut recorder {
                Some(recorder) => recorder.apply(state, txn, paths, &mut applied),
                None => state.apply_unsettled(
                    txn,
                    paths,
                    &mut applied,
                    ApplyOptions {
                        results: wants_results,
                        paths: true,
                    },
                ),
            }
            let first_result = results.len();
            let first_change = changes.len();
            results.extend_from_slice(&applied.results);
            changes.extend(
                applied
                    .changes
                    .drain(..)
                    .map(|changed| CommittedChange::of(state, &batch, changed, paths)),
            );
            if let Some(recorder) = &mut recorder {
                for (index, number) in recorder.take_moved_paths() {
                    changes[first_change + index].path = StoredPath::Recorded(number);
                }
            }
            let attaches = matches!(
                txn.op,
                ArchivedOp::CreateSession { .. } | ArchivedOp::AttachSession { .. }
            );
            let session = if own && attaches {
                state.session(txn.session.to_native()).map(Box::new)
            } else {
                None
            };
            let results = first_result..results.len();
            let changes = first_change..changes.len();
            steps.push(StoredTxnOutcome {
                before,
                results,
                changes,
                session,
                has_skipped: applied.has_skipped,
            });
        }
        drop((applied, ahead));
        let recorded = recorder.map(|recorder| Arc::new(recorder.finish()));
        if let Some((feed, recorded)) = feed.zip(recorded.as_ref()) {
            feed.record(recorded);
        }
        CommittedBatch {
            steps,
            results,
            changes,
            audience,
            view: state.publish(),
            batch: Some(batch),
            times: None,
            recorded,
        }
    }

    /// Describes a batch that replaces the tree `before` with `state`, unless `result` is an error.
    pub fn replaced(
        state: &mut TreeState,
        before: Arc<TreeView>,
        batch: Arc<Batch>,
        result: OpResult,
    ) -> CommittedBatch {
        let recorded = Some(Arc::new(ChangeBatch::replacement(
            &batch,
            before.applied(),
            result,
        )));
        let step = StoredTxnOutcome {
            before: Some(before),
            results: 0..1,
            changes: 0..0,
            session: None,
            has_skipped: false,
        };
        CommittedBatch {
            steps: vec![step],
            results: vec![result],
            audience: BatchAudience::EVERY_SHARD,
            batch: Some(batch),
            recorded,
            ..CommittedBatch::nothing(state.publish())
        }
    }

    /// Wraps a view without a batch. Cores that switch to it release the memory of older versions.
    pub fn nothing(view: Arc<TreeView>) -> CommittedBatch {
        CommittedBatch {
            batch: None,
            steps: Vec::new(),
            results: Vec::new(),
            changes: Vec::new(),
            audience: BatchAudience::default(),
            view,
            times: None,
            recorded: None,
        }
    }

    /// Attaches the batch's timestamps.
    pub(crate) fn timed(self, times: Option<BatchTimes>) -> CommittedBatch {
        CommittedBatch { times, ..self }
    }

    /// Returns the batch's timestamps, if they were recorded.
    pub(crate) fn times(&self) -> Option<&BatchTimes> {
        self.times.as_ref()
    }

    pub fn batch(&self) -> Option<&Arc<Batch>> {
        self.batch.as_ref()
    }

    pub fn audience(&self) -> BatchAudience {
        self.audience
    }

    /// Returns the changes for the change feed, if they were recorded.
    pub(crate) fn recorded(&self) -> Option<&Arc<ChangeBatch>> {
        self.recorded.as_ref()
    }

    /// Returns the tree after the last transaction.
    pub fn view(&self) -> &Arc<TreeView> {
        &self.view
    }

    /// Returns the transactions in order, with their outcomes.
    pub fn steps(&self) -> impl Iterator<Item = (&ArchivedTxn<'_>, TxnOutcome<'_>)> {
        self.batch
            .iter()
            .flat_map(|batch| batch.txns())
            .enumerate()
            .map(|(index, txn)| (txn, self.step(index)))
    }

    #[inline]
    pub fn step(&self, index: usize) -> TxnOutcome<'_> {
        let StoredTxnOutcome {
            before,
            results,
            changes,
            session,
            has_skipped,
        } = &self.steps[index];
        let results = &self.results[results.clone()];
        let changes = &self.changes[changes.clone()];
        TxnOutcome {
            before: before.as_ref(),
            results,
            changes,
            session: session.as_deref(),
            has_skipped: *has_skipped,
        }
    }

    /// Returns the changes of all transactions.
    pub(crate) fn changes(&self) -> &[CommittedChange] {
        &self.changes
    }

    /// Returns the path of a change in this batch.
    pub fn path<'a>(&'a self, change: &'a CommittedChange) -> &'a str {
        match &change.path {
            StoredPath::InBatch(range) => {
                let batch = self.batch.as_ref().expect("a change belongs to a batch");
                text::of(&batch.bytes()[range.clone()]).expect("paths are UTF-8")
            }
            StoredPath::Owned(path) => path,
            StoredPath::Recorded(number) => {
                let recorded = self.recorded.as_ref().expect("the record has the path");
                recorded.path(&recorded.changes[*number as usize])
            }
        }
    }

    /// Returns the probes for watches on a changed node and on its parent.
    #[inline]
    pub(crate) fn probes(&self, change: &CommittedChange) -> [FilterProbe; 2] {
        change
            .slots
            .unwrap_or_else(|| self.compute_slots(change))
            .probes(change.kind)
    }

    #[inline(never)]
    fn compute_slots(&self, change: &CommittedChange) -> ChangeSlots {
        let path = self.path(change);
        ChangeSlots::of((path::hash(path), path::parent(path).map_or(0, path::hash)))
    }

    /// Discards everything but the batch.
    pub fn into_batch(self) -> Option<Arc<Batch>> {
        self.batch
    }
}
