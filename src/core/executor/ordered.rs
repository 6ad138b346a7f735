//! Requests that have their zxids, on their way from the sequencer to the executor.
//!
//! The sequencer also plans their paths, which needs no tree. The executor can then prefetch the
//! nodes of many requests without reading them.

use super::Executor;
use crate::acl::identities::Identities;
use crate::handoff::long_record::LongRecord;
use crate::handoff::message::SessionParams;
use falconer_tree::{PathPlans, PathUse, TreeView};
use falconer_wire::code::Code;
use falconer_wire::limits::SUBMIT_COPIED_BYTES_MAX;
use falconer_wire::prefetch;
use falconer_wire::request::scan::NodeWrite;
use falconer_wire::request::{MultiShape, opcode};
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use std::ops::Range;
use std::sync::Arc;

/// A longer multi would hold up the sequencer, so the executor plans it.
pub(super) const PLANNED_OPS_MAX: usize = 256;

/// A request that is smaller than this counts as this much.
const ITEM_BYTES: usize = 96;

/// Prefetch distance in requests, and how much of each is prefetched. The hardware loads the rest.
const PREFETCHED_AHEAD: usize = 2;
const PREFETCHED_BYTES_MAX: usize = 1024;

/// All fields of a transaction but its operation.
#[derive(Clone, Copy)]
pub(crate) struct TxnHeader {
    pub zxid: Zxid,
    pub time_ms: i64,
    pub session: i64,
    pub origin: Origin,
}

impl TxnHeader {
    #[inline(always)]
    pub(crate) fn txn<'a>(&self, op: Op<'a>) -> Txn<'a> {
        Txn {
            zxid: self.zxid,
            time_ms: self.time_ms,
            session: self.session,
            origin: self.origin,
            op,
        }
    }
}

/// A client's change or multi, which the executor validates.
pub(crate) struct ClientWrite<'a> {
    pub opcode: i32,
    pub body: &'a [u8],
    /// See [`crate::handoff::message::SubmitRequest::buffer`].
    pub buffer: Option<&'a LongRecord>,
    pub multi: Option<MultiShape>,
    pub ids: &'a Arc<Identities>,
    /// See [`crate::prepare::Requester::new`].
    pub owns_nothing: bool,
    /// The sequencer paces other large writes behind this one.
    pub is_large: bool,
}

/// Any other transaction. All but `Reap` are decided: see [`Op`].
pub(crate) enum OrderedOp {
    Error(Code),
    CreateSession(SessionParams),
    AttachSession {
        timeout_ms: i32,
    },
    CloseSession,
    Admit {
        server: u16,
        disk_id: [u8; 16],
    },
    Members {
        text: Box<str>,
    },
    MembersSettled,
    Identify {
        address: Box<str>,
        user: Box<str>,
    },
    Replace,
    StartCountingSets,
    /// Deletes a container or a TTL node, if it is still due.
    Reap {
        path: Box<str>,
    },
}

pub(super) enum OrderedItem {
    Write(TxnHeader, QueuedWrite),
    Other(TxnHeader, OrderedOp),
    CloseBatch,
}

/// A [`ClientWrite`], with indexes in place of references.
pub(super) struct QueuedWrite {
    pub opcode: i32,
    pub body: QueuedBody,
    pub multi: Option<MultiShape>,
    pub plans: Range<usize>,
    pub identities: u32,
    pub owns_nothing: bool,
    pub is_large: bool,
}

pub(super) enum QueuedBody {
    /// In [`OrderedRequests::bodies`].
    Short(Range<usize>),
    Long(LongRecord),
}

impl QueuedBody {
    #[inline]
    pub(super) fn bytes<'a>(&'a self, bodies: &'a [u8]) -> &'a [u8] {
        match self {
            QueuedBody::Short(range) => &bodies[range.clone()],
            QueuedBody::Long(record) => record,
        }
    }
}

/// Consecutive requests of one epoch, which are executed in one run.
#[derive(Default)]
pub struct OrderedRequests {
    /// The first requests of an epoch bring its executor.
    executor: Option<Box<Executor>>,
    pub(super) items: Vec<OrderedItem>,
    /// The first item that is not executed yet.
    pub(super) next: usize,
    pub(super) bodies: Vec<u8>,
    pub(super) plans: PathPlans,
    pub(super) identities: Vec<Arc<Identities>>,
    /// An estimate of the size of the transactions.
    bytes: usize,
    last: Zxid,
    /// For the headers of the batches.
    pub(super) committed: Zxid,
    /// The next item changes too many nodes for the thread of the pipeline.
    pub(super) is_long: bool,
}

/// Appends the plans of `writes`, and returns their indexes.
#[inline]
pub(super) fn plan<'a>(
    tree: &TreeView,
    writes: impl Iterator<Item = NodeWrite<'a>>,
    plans: &mut PathPlans,
) -> Range<usize> {
    let first = plans.next_index();
    for write in writes {
        let path_use = match write.opcode {
            opcode::DELETE => PathUse::Delete,
            opcode::SET_DATA | opcode::CHECK => PathUse::Update,
            _ if write.is_sequential => PathUse::CreateSequential,
            _ => PathUse::Create,
        };
        plans.add(tree, write.path, path_use);
    }
    first..plans.next_index()
}

impl OrderedRequests {
    /// Returns the estimated size of the transaction. `tree` may be any version of the tree.
    #[inline]
    pub(crate) fn push_write(
        &mut self,
        header: TxnHeader,
        write: &ClientWrite<'_>,
        tree: &TreeView,
    ) -> usize {
        let ops = write.multi.map_or(1, |multi| multi.count);
        let planned = if ops <= PLANNED_OPS_MAX { ops } else { 0 };
        let writes = NodeWrite::all(write.opcode, write.body).take(planned);
        let plans = plan(tree, writes, &mut self.plans);

        let last_ids = self.identities.last();
        if !last_ids.is_some_and(|last| Arc::ptr_eq(last, write.ids)) {
            self.identities.push(write.ids.clone());
        }

        let queued = QueuedWrite {
            opcode: write.opcode,
            body: self.keep_body(write),
            multi: write.multi,
            plans,
            identities: self.identities.len() as u32 - 1,
            owns_nothing: write.owns_nothing,
            is_large: write.is_large,
        };
        self.items.push(OrderedItem::Write(header, queued));

        // An ACL with the `auth` scheme expands to all of the client's identities.
        let bytes = ITEM_BYTES.max(write.ids.encoded().len()) + write.body.len();
        self.count(header.zxid, bytes)
    }

    #[inline]
    fn keep_body(&mut self, write: &ClientWrite<'_>) -> QueuedBody {
        if write.body.len() > SUBMIT_COPIED_BYTES_MAX {
            return QueuedBody::Long(LongRecord::share_or_copy(write.buffer, write.body));
        }
        let start = self.bodies.len();
        self.bodies.extend_from_slice(write.body);
        QueuedBody::Short(start..self.bodies.len())
    }

    /// Starts loading the requests after the next one, which the sequencer's core has written.
    #[inline]
    pub(super) fn prefetch_upcoming(&self) {
        // A body is found through its item, so the items are further ahead.
        if let Some(item) = self.items.get(self.next + 2 * PREFETCHED_AHEAD) {
            prefetch::value(item);
        }
        if let Some(OrderedItem::Write(_, write)) = self.items.get(self.next + PREFETCHED_AHEAD) {
            let body = write.body.bytes(&self.bodies);
            prefetch::value(&body[..body.len().min(PREFETCHED_BYTES_MAX)]);
        }
    }

    /// Frees the buffer of the next request, which no longer needs its body.
    pub(super) fn release_next_body(&mut self) {
        if let OrderedItem::Write(_, write) = &mut self.items[self.next] {
            write.body = QueuedBody::Short(0..0);
        }
    }

    /// Returns the estimated size of the transaction.
    pub(crate) fn push(&mut self, header: TxnHeader, op: OrderedOp) -> usize {
        let text_bytes = match &op {
            OrderedOp::Members { text } | OrderedOp::Reap { path: text } => text.len(),
            OrderedOp::Identify { address, user } => address.len() + user.len(),
            _ => 0,
        };
        self.items.push(OrderedItem::Other(header, op));
        self.count(header.zxid, ITEM_BYTES + text_bytes)
    }

    #[inline]
    fn count(&mut self, zxid: Zxid, bytes: usize) -> usize {
        self.last = zxid;
        self.bytes += bytes;
        bytes
    }

    /// Makes the next transaction start a new batch.
    pub(crate) fn close_batch(&mut self) {
        self.items.push(OrderedItem::CloseBatch);
    }

    /// Starts again without requests, after the transaction `last`.
    pub(crate) fn reset(&mut self, last: Zxid) {
        self.items.clear();
        self.next = 0;
        self.bodies.clear();
        self.plans.clear();
        self.identities.clear();
        self.bytes = 0;
        self.last = last;
        self.is_long = false;
    }

    /// Adds what the executor needs besides the requests.
    pub(crate) fn hand_over(&mut self, executor: Option<Box<Executor>>, committed: Zxid) {
        self.executor = executor;
        self.committed = committed;
    }

    pub(crate) fn take_executor(&mut self) -> Option<Box<Executor>> {
        self.executor.take()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the zxid of the last request, or of the last one before these.
    pub(crate) fn last(&self) -> Zxid {
        self.last
    }

    pub(crate) fn is_executed(&self) -> bool {
        self.next == self.items.len()
    }

    pub(crate) fn is_long(&self) -> bool {
        self.is_long
    }
}
