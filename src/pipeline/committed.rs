//! A committed batch on its way to the shards: its transactions, what they did, and the tree behind them. It is made once, by
//! whoever has the State; every shard reads it in place and moves its view of the tree on.
//!
//! Watches may be set on a shard that has yet to pass a batch, so what they need is always there. A read that waits between two
//! writes of its connection must see the first and not the second: for these there is a view in the middle of the batch.
//! Without a batch the tree is the same as before and only stands elsewhere in memory.
//! Refuses to change.

use crate::tree::{Applied, ChangeKind, Changed, OpResult, Session, State, View, Want};
use crate::wire::batch::Batch;
use crate::wire::record::Acl;
use crate::wire::text;
use crate::wire::txn::{ArchivedOp, ArchivedTxn, Origin};
use crate::wire::zxid::Zxid;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// See the module heading.
pub struct Committed {
    batch: Option<Arc<Batch>>,
    steps: Vec<Entry>,
    /// Of all steps, one after the other.
    results: Vec<OpResult>,
    changes: Vec<Change>,
    view: Arc<View>,
    times: Option<BatchTimes>,
}

/// When a batch got how far, by the loop's clock; 0 for what has not happened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BatchTimes {
    /// Its last transaction.
    pub zxid: Zxid,
    /// Given to the log: on a leader, ordered.
    pub ordered_us: u64,
    /// Durable here.
    pub durable_us: u64,
    /// Known to be durable on a quorum.
    pub committed_us: u64,
}

impl BatchTimes {
    /// Until it was durable here, and from then until it was on a quorum. A quorum of others may have been faster than our own disk.
    pub fn log_and_quorum_us(&self) -> (u64, u64) {
        let durable_us = if self.durable_us > 0 { self.durable_us } else { self.committed_us };
        (durable_us - self.ordered_us, self.committed_us - durable_us)
    }
}

/// What one transaction did.
#[derive(Clone, Copy)]
pub struct Step<'a> {
    /// The tree before it, if it stands behind reads of its connection.
    pub before: Option<&'a Arc<View>>,
    /// One per change, if a connection of this server asked or the change is another tree.
    pub results: &'a [OpResult],
    /// What watches may want to know.
    pub changes: &'a [Change],
    /// The session that a connection of this server has from here on.
    pub session: Option<&'a Session>,
    /// See [`Applied::has_skipped`].
    pub has_skipped: bool,
}

/// How a [`Step`] is kept.
struct Entry {
    before: Option<Arc<View>>,
    results: Range<usize>,
    changes: Range<usize>,
    session: Option<Box<Session>>,
    has_skipped: bool,
}

/// A change of one node. The lists are None where everybody may do everything.
pub struct Change {
    pub kind: ChangeKind,
    path: Place,
    /// Of the node itself, even if it is gone.
    pub acl: Option<Arc<[Acl]>>,
    /// Of its parent; the root's own for the root.
    pub parent_acl: Option<Arc<[Acl]>>,
}

/// Most paths stand in the batch.
enum Place {
    There(Range<usize>),
    Here(Box<str>),
}

impl Change {
    fn of(state: &State, batch: &Batch, changed: Changed<'_>) -> Change {
        let path = match changed.path {
            Cow::Borrowed(path) => {
                let start = path.as_ptr() as usize - batch.bytes().as_ptr() as usize;
                Place::There(start..start + path.len())
            }
            Cow::Owned(path) => Place::Here(path.into()),
        };
        Change { kind: changed.kind, path, acl: state.closed_acl(changed.acl), parent_acl: state.closed_acl(changed.parent_acl) }
    }
}

impl Committed {
    /// Applies `batch`, the next one of the history. `boot` and `server` are those of this run, as origins name them.
    pub fn new(state: &mut State, batch: Arc<Batch>, boot: u32, server: u16) -> Committed {
        let count = batch.header().count as usize;
        let (mut steps, mut results, mut changes) = (Vec::with_capacity(count), Vec::with_capacity(count), Vec::with_capacity(count));
        let (mut applied, mut ahead) = (Applied::default(), State::ahead(batch.txns()));
        for txn in batch.txns() {
            ahead.step(state);
            let own = txn.origin.boot == boot && txn.origin.server == server;
            let behind_reads = own && txn.origin.sequence.to_native() & Origin::BEHIND_READS != 0;
            let before = behind_reads.then(|| state.publish());
            // Whether there is another tree concerns everybody.
            let wants_results = own || matches!(txn.op, ArchivedOp::Replace);
            state.apply(txn, &mut applied, Want { results: wants_results, paths: true });
            let (first_result, first_change) = (results.len(), changes.len());
            results.extend_from_slice(&applied.results);
            changes.extend(applied.changes.drain(..).map(|changed| Change::of(state, &batch, changed)));
            let attaches = matches!(txn.op, ArchivedOp::CreateSession { .. } | ArchivedOp::AttachSession { .. });
            let session = if own && attaches { state.session(txn.session.to_native()).map(Box::new) } else { None };
            let (results, changes) = (first_result..results.len(), first_change..changes.len());
            steps.push(Entry { before, results, changes, session, has_skipped: applied.has_skipped });
        }
        drop((applied, ahead));
        Committed { steps, results, changes, view: state.publish(), batch: Some(batch), times: None }
    }

    /// `state` has taken the place of everything that `before` shows, as `batch` says, if `result` does not refuse it.
    pub fn replaced(state: &mut State, before: Arc<View>, batch: Arc<Batch>, result: OpResult) -> Committed {
        let step = Entry { before: Some(before), results: 0..1, changes: 0..0, session: None, has_skipped: false };
        Committed { steps: vec![step], results: vec![result], batch: Some(batch), ..Committed::nothing(state.publish()) }
    }

    /// Nothing was committed, but cores that go on with this view let go of memory that nobody else needs.
    pub fn nothing(view: Arc<View>) -> Committed {
        Committed { batch: None, steps: Vec::new(), results: Vec::new(), changes: Vec::new(), view, times: None }
    }

    /// The same, with when its batch got how far.
    pub fn timed(self, times: Option<BatchTimes>) -> Committed {
        Committed { times, ..self }
    }

    /// None: nobody has looked at the clock.
    pub fn times(&self) -> Option<&BatchTimes> {
        self.times.as_ref()
    }

    pub fn batch(&self) -> Option<&Arc<Batch>> {
        self.batch.as_ref()
    }

    /// The tree behind the last transaction.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// The transactions in order, with what they did.
    pub fn steps(&self) -> impl Iterator<Item = (&ArchivedTxn<'_>, Step<'_>)> {
        self.batch.iter().flat_map(|batch| batch.txns()).enumerate().map(|(index, txn)| (txn, self.step(index)))
    }

    #[inline]
    pub fn step(&self, index: usize) -> Step<'_> {
        let Entry { before, results, changes, session, has_skipped } = &self.steps[index];
        let (results, changes) = (&self.results[results.clone()], &self.changes[changes.clone()]);
        Step { before: before.as_ref(), results, changes, session: session.as_deref(), has_skipped: *has_skipped }
    }

    /// The path of a change of this batch.
    pub fn path<'a>(&'a self, change: &'a Change) -> &'a str {
        match &change.path {
            Place::There(range) => {
                let batch = self.batch.as_ref().expect("changes have one");
                text::of(&batch.bytes()[range.clone()]).expect("paths are text")
            }
            Place::Here(path) => path,
        }
    }

    /// Only the batch is left.
    pub fn into_batch(self) -> Option<Arc<Batch>> {
        self.batch
    }
}
