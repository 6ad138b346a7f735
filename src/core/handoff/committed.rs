//! A committed batch as delivered to the shards: its transactions, their results and the resulting
//! view of the tree.
//!
//! The thread that has the `TreeState` builds it once (`outcomes`). It is immutable, and every shard
//! reads it in place. On a leader it is an [`ExecutedBatch`] until it is committed.
//!
//! The changes that watches need are always included, because a shard can set watches before it
//! applies the batch. A read queued between two writes of its connection must see the first and not
//! the second, so it gets a view from the middle of the batch. A value without a batch carries a
//! compacted view of the unchanged tree.

use super::audience::BatchAudience;
use crate::feed::{ChangeBatch, FeedHub};
use crate::watch::{ChangeSlots, FilterProbe};
use falconer_tree::{
    ChangeKind, ChangedPath, NodeChange, OpResult, SessionRecord, TreeState, TreeView, path,
};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::record::Acl;
use falconer_wire::text;
use falconer_wire::txn::{ArchivedTxn, Origin};
use falconer_wire::zxid::Zxid;
use std::ops::Range;
use std::sync::Arc;

/// Whom the outcomes of transactions are for.
#[derive(Clone, Default)]
pub struct Recipients {
    /// These identify the origins of this run of the server, which need results.
    pub boot: u32,
    pub server: u16,
    pub feed: Arc<FeedHub>,
}

impl Recipients {
    #[inline]
    pub(super) fn is_own(&self, origin: &Origin) -> bool {
        origin.boot == self.boot && origin.server == self.server
    }
}

/// What a batch has done to the tree.
pub(super) struct BatchOutcome {
    pub steps: Vec<StoredTxnOutcome>,
    /// The results of all transactions, concatenated; likewise `changes`.
    pub results: Vec<OpResult>,
    pub changes: Vec<CommittedChange>,
    pub audience: BatchAudience,
    pub view: Arc<TreeView>,
    pub recorded: Option<Arc<ChangeBatch>>,
}

/// The outcome of a batch that may never be committed. It gives access to nothing.
pub(crate) struct ExecutedBatch {
    position: LogPosition,
    outcome: BatchOutcome,
}

impl ExecutedBatch {
    pub(super) fn new(position: LogPosition, outcome: BatchOutcome) -> ExecutedBatch {
        ExecutedBatch { position, outcome }
    }

    pub(crate) fn is_of(&self, batch: &Batch) -> bool {
        self.position == batch.position()
    }

    /// Releases the outcome, and passes it to the change feed. `batch` must be committed.
    pub(crate) fn commit(self, batch: Arc<Batch>, recipients: &Recipients) -> CommittedBatch {
        assert!(self.is_of(&batch), "the outcome is that of this batch");
        if let Some(recorded) = &self.outcome.recorded {
            recipients.feed.record(recorded);
        }
        CommittedBatch {
            batch: Some(batch),
            outcome: self.outcome,
            times: None,
        }
    }
}

/// An applied batch and its results, shared by all shards.
pub struct CommittedBatch {
    batch: Option<Arc<Batch>>,
    outcome: BatchOutcome,
    times: Option<BatchTimes>,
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
    /// See [`falconer_tree::ApplyOutput::has_skipped`].
    pub has_skipped: bool,
}

/// The stored form of a [`TxnOutcome`].
pub(super) struct StoredTxnOutcome {
    pub before: Option<Arc<TreeView>>,
    pub results: Range<usize>,
    pub changes: Range<usize>,
    pub session: Option<Box<SessionRecord>>,
    pub has_skipped: bool,
}

/// A change of one node. An ACL is `None` if it is open to everyone.
pub struct CommittedChange {
    pub kind: ChangeKind,
    pub(super) path: StoredPath,
    /// Known for most changes, so that no thread reads their paths just to rule out watches.
    slots: Option<ChangeSlots>,
    /// The node's ACL, even if the node was deleted.
    pub acl: Option<Arc<[Acl]>>,
    /// The parent's ACL; for the root, its own.
    pub parent_acl: Option<Arc<[Acl]>>,
}

/// The location of a path. Most are a byte range of the batch.
pub(super) enum StoredPath {
    InBatch(Range<usize>),
    Owned(Box<str>),
    /// The path of the change with this number in the change feed's record.
    Recorded(u32),
}

impl CommittedChange {
    /// `batch_bytes` start where [`Batch::bytes`] do, and contain `txn`. An unnamed path moves out of
    /// `changed`.
    #[inline(always)]
    pub(super) fn of(
        state: &TreeState,
        txn: &ArchivedTxn<'_>,
        batch_bytes: &[u8],
        changed: &mut NodeChange,
    ) -> CommittedChange {
        let (path, slots) = match &mut changed.path {
            &mut ChangedPath::Named { index, hashes } => {
                let path = txn.changes()[index as usize].path();
                let start = path.as_ptr().addr() - batch_bytes.as_ptr().addr();
                let range = start..start + path.len();
                (StoredPath::InBatch(range), Some(ChangeSlots::of(hashes)))
            }
            ChangedPath::Unnamed(path) => (StoredPath::Owned(std::mem::take(path).into()), None),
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

impl CommittedBatch {
    /// Applies `batch`, which must be committed and the next in the history.
    pub fn new(
        state: &mut TreeState,
        batch: Arc<Batch>,
        recipients: &Recipients,
    ) -> CommittedBatch {
        super::outcomes::apply_batch(state, &batch, recipients).commit(batch, recipients)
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
        let outcome = BatchOutcome {
            steps: vec![step],
            results: vec![result],
            changes: Vec::new(),
            audience: BatchAudience::EVERY_SHARD,
            view: state.publish(),
            recorded,
        };
        CommittedBatch {
            batch: Some(batch),
            outcome,
            times: None,
        }
    }

    /// Wraps a view without a batch. Cores that switch to it release the memory of older versions.
    pub fn nothing(view: Arc<TreeView>) -> CommittedBatch {
        let outcome = BatchOutcome {
            steps: Vec::new(),
            results: Vec::new(),
            changes: Vec::new(),
            audience: BatchAudience::default(),
            view,
            recorded: None,
        };
        CommittedBatch {
            batch: None,
            outcome,
            times: None,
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
        self.outcome.audience
    }

    /// Returns the changes for the change feed, if they were recorded.
    pub(crate) fn recorded(&self) -> Option<&Arc<ChangeBatch>> {
        self.outcome.recorded.as_ref()
    }

    /// Returns the tree after the last transaction.
    pub fn view(&self) -> &Arc<TreeView> {
        &self.outcome.view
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
        } = &self.outcome.steps[index];
        let results = &self.outcome.results[results.clone()];
        let changes = &self.outcome.changes[changes.clone()];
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
        &self.outcome.changes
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
                let recorded = self
                    .outcome
                    .recorded
                    .as_ref()
                    .expect("the record has the path");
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
