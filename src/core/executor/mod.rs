//! The executor: validates each request that a leader has ordered, applies it to the tree at once,
//! and adds the transaction to a batch.
//!
//! A request is validated against the tree itself, which has all earlier writes whether or not they
//! are committed. Each closed batch goes to the sequencer for the log. Its outcome is held back as an
//! [`ExecutedBatch`], whose view no reader can reach until that very batch is committed.
//!
//! An executor serves one epoch. It runs on whichever thread has the tree.

mod open_batch;
mod ordered;
mod spares;

pub use ordered::OrderedRequests;
pub(crate) use ordered::{ClientWrite, OrderedOp, TxnHeader};
pub(crate) use spares::SpareBuffers;

use crate::cost;
use crate::handoff::committed::{ExecutedBatch, Recipients};
use crate::prepare::{PlannedChange, PrepareConfig, Preparer, Removals, Requester};
use falconer_tree::{DISCARDED_BYTES_MIN, PathPlan, PathPlans, TreeState};
use falconer_wire::batch::Batch;
use falconer_wire::code::Code;
use falconer_wire::extension::opcode::REMOVE_RECURSIVE;
use falconer_wire::limits::LARGE_REQUEST_BYTES;
use falconer_wire::request::{MultiOps, Request};
use falconer_wire::txn::Op;
use falconer_wire::zxid::Zxid;
use open_batch::OpenBatch;
use ordered::{OrderedItem, QueuedWrite};
use std::ops::Range;

/// What a transaction takes beyond the bytes of its request, for each operation and for itself.
const TXN_OVERHEAD_BYTES: usize = 96;

/// A longer request is freed before its data is copied into the tree, so that there are never three
/// copies: see `shard::limits::large_requests`.
const KEPT_REQUEST_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Executor {
    preparer: Preparer,
    batch: OpenBatch,
}

/// What the sequencer learns from one run of the executor.
pub struct ExecutionReport {
    /// With what is left of them, if the run has reached its limit.
    pub(crate) requests: OrderedRequests,
    /// The batches that were closed, for the log.
    pub(crate) batches: Vec<Batch>,
    /// The first path component of each write that a quota has rejected.
    pub(crate) quota_refusals: Vec<String>,
    /// The last write that was expected to be large, and the nodes that it has really changed.
    pub(crate) large: Option<(Zxid, u64)>,
    /// The nodes that were asked for in multis, subtrees and sessions: see [`cost::nodes_asked`].
    pub(crate) nodes: u64,
}

/// Where the plans of a request's operations are.
struct RequestPlans<'p> {
    all: &'p mut PathPlans,
    own: Range<usize>,
}

impl RequestPlans<'_> {
    /// An uncommon operation has no plan, nor has any after it.
    #[inline]
    fn next(&mut self, state: &TreeState) -> PathPlan {
        self.own
            .next()
            .map_or(PathPlan::NONE, |index| self.all.get(state, index))
    }
}

impl Executor {
    /// Continues a history whose last batch has this `chain` hash.
    pub(crate) fn new(
        config: PrepareConfig,
        cluster: u128,
        chain: u128,
        spares: SpareBuffers,
    ) -> Executor {
        Executor {
            preparer: Preparer::new(config),
            batch: OpenBatch::new(cluster, chain, spares),
        }
    }

    /// Executes the requests in order. Stops before one that would bring the run to `nodes_max`.
    pub(crate) fn run(
        &mut self,
        state: &mut TreeState,
        mut requests: OrderedRequests,
        recipients: &Recipients,
        nodes_max: u64,
    ) -> (ExecutionReport, Vec<ExecutedBatch>) {
        self.batch.resume(state, requests.committed, recipients);
        let mut run = Run {
            preparer: &mut self.preparer,
            batch: &mut self.batch,
            state,
            recipients,
            nodes: 0,
            nodes_max,
            large: None,
        };
        while let Some(item) = requests.items.get(requests.next) {
            requests.prefetch_upcoming();
            let progress = match item {
                OrderedItem::Write(header, write) => {
                    let requester = Requester::new(
                        header.session,
                        &requests.identities[write.identities as usize],
                        header.time_ms,
                        write.owns_nothing,
                    );
                    let body = write.body.bytes(&requests.bodies);
                    run.write(header, write, &requester, body, &mut requests.plans)
                }
                OrderedItem::Other(header, op) => run.other(header, op),
                OrderedItem::CloseBatch => {
                    run.batch.close(run.state);
                    Progress::Applied
                }
            };
            match progress {
                Progress::Postponed => {
                    requests.is_long = true;
                    break;
                }
                Progress::Encoded => {
                    requests.release_next_body();
                    run.batch.apply_last(run.state, None, recipients);
                }
                Progress::Applied => {}
            }
            requests.next += 1;
        }

        let Run { nodes, large, .. } = run;
        // The sequencer reads the reap index.
        state.settle();
        let (batches, executed) = self.batch.take_closed();
        let report = ExecutionReport {
            requests,
            batches,
            quota_refusals: self.preparer.take_quota_refusals(),
            large,
            nodes,
        };
        (report, executed)
    }
}

/// How far a call has got with its transaction.
enum Progress {
    /// It is too large for this run, and has had no effect.
    Postponed,
    /// It is in the batch, but not in the tree.
    Encoded,
    Applied,
}

/// One call of [`Executor::run`].
struct Run<'a> {
    preparer: &'a mut Preparer,
    batch: &'a mut OpenBatch,
    state: &'a mut TreeState,
    recipients: &'a Recipients,
    nodes: u64,
    nodes_max: u64,
    large: Option<(Zxid, u64)>,
}

impl Run<'_> {
    /// Counts these nodes, or returns false if they are too many for this run.
    #[inline]
    fn admits(&mut self, nodes: u64) -> bool {
        let fits = self.nodes + nodes < self.nodes_max;
        self.nodes += if fits { nodes } else { 0 };
        fits
    }

    #[inline]
    fn apply(&mut self, header: &TxnHeader, op: Op<'_>) {
        self.batch.push(self.state, &header.txn(op));
        self.batch.apply_last(self.state, None, self.recipients);
    }

    #[inline]
    fn write(
        &mut self,
        header: &TxnHeader,
        write: &QueuedWrite,
        requester: &Requester<'_>,
        body: &[u8],
        plans: &mut PathPlans,
    ) -> Progress {
        let request = match write.multi {
            Some(shape) => Request::Multi(shape.with(body)),
            None => Request::decode(write.opcode, body).expect("request was validated on arrival"),
        };
        let removes_subtree = match &request {
            Request::Multi(ops) => ops.removes_subtree,
            _ => write.opcode == REMOVE_RECURSIVE,
        };
        if removes_subtree {
            self.state.write_totals();
        }
        let nodes = cost::nodes_asked(self.state, header.session, &request);
        if !self.admits(nodes + cost::nodes_of_bytes(body.len())) {
            return Progress::Postponed;
        }

        let mut plans = RequestPlans {
            all: plans,
            own: write.plans.clone(),
        };
        let (progress, changed_nodes) = if let Request::Multi(ops) = &request {
            self.multi(header, requester, ops, plans)
        } else {
            let mut plan = plans.next(self.state);
            let context = requester.context(self.state);
            let decision = self.preparer.change(&context, &request, &mut plan);
            let progress = match &decision {
                Ok(change) if body.len() > KEPT_REQUEST_BYTES_MAX => {
                    let op = Op::Change(change.change(plan.path_hash()));
                    self.batch.push(self.state, &header.txn(op));
                    Progress::Encoded
                }
                _ => {
                    self.apply_decision(header, &decision, &mut plan);
                    Progress::Applied
                }
            };
            let weight = decision.map_or(0, |change| change.weight_removed());
            (progress, weight as u64)
        };
        if write.is_large {
            self.large = Some((header.zxid, changed_nodes));
        }
        progress
    }

    #[inline(always)]
    fn apply_decision(
        &mut self,
        header: &TxnHeader,
        decision: &Result<PlannedChange<'_>, Code>,
        plan: &mut PathPlan,
    ) {
        match decision {
            Ok(change) => {
                let op = Op::Change(change.change(plan.path_hash()));
                self.batch.push(self.state, &header.txn(op));
                let validated = Some((change.tree_change(), plan));
                self.batch
                    .apply_last(self.state, validated, self.recipients);
            }
            Err(code) => self.apply(header, Op::Error { code: *code }),
        }
    }

    /// Also returns the number of nodes that were changed, even if they were then restored.
    fn multi(
        &mut self,
        header: &TxnHeader,
        requester: &Requester<'_>,
        ops: &MultiOps<'_>,
        plans: RequestPlans<'_>,
    ) -> (Progress, u64) {
        let mut long_plans = PathPlans::default();
        let mut plans = if ops.count > ordered::PLANNED_OPS_MAX {
            RequestPlans {
                own: ordered::plan(self.state, ops.node_writes(), &mut long_plans),
                all: &mut long_plans,
            }
        } else {
            plans
        };

        // A batch ends with the tree as it is, so it cannot be closed once the multi has begun.
        let expected_bytes = ops.encoded_bytes() + (1 + ops.count) * TXN_OVERHEAD_BYTES;
        self.batch.make_room(self.state, expected_bytes);
        let own_plans = plans.own.clone();
        let mut removals = Removals::Skipped;
        loop {
            plans.own = own_plans.clone();
            let mut multi = self.batch.begin_multi(self.state, header, self.recipients);
            let next_plan = |state: &TreeState| plans.next(state);
            let applier = &mut multi.applier;
            let outcome = self
                .preparer
                .multi(requester, applier, ops, removals, next_plan);
            let Some((decision, nodes)) = outcome else {
                falconer_wire::mark!("multi executed again with its removals");
                multi.undo();
                removals = Removals::Applied;
                continue;
            };

            let changes = match decision {
                Ok(changes) => changes,
                Err(codes) => {
                    multi.undo();
                    self.apply(header, Op::MultiError { codes });
                    return (Progress::Applied, nodes);
                }
            };
            let changes = changes.iter().map(|(change, hash)| change.change(*hash));
            let txn = header.txn(Op::Multi(changes.collect()));
            // A very large multi of large values must not have three copies either. This pass has
            // only decided, and the next one applies it from the batch.
            if ops.encoded_bytes() > LARGE_REQUEST_BYTES.max(ops.count * DISCARDED_BYTES_MIN) {
                multi.undo();
                self.batch.push(self.state, &txn);
                return (Progress::Encoded, nodes);
            }
            if let Some(before) = multi.keep(&txn) {
                self.batch.end_multi(self.state, before, self.recipients);
                return (Progress::Applied, nodes);
            }

            // An `auth` ACL has expanded beyond the estimate.
            falconer_wire::mark!("multi executed again in a new batch");
            self.batch.close(self.state);
        }
    }

    /// Executes a transaction that the sequencer has made.
    fn other(&mut self, header: &TxnHeader, op: &OrderedOp) -> Progress {
        let op = match op {
            OrderedOp::Reap { path } => {
                let mut plan = PathPlan::NONE;
                let decision = Preparer::reap(self.state, path, header.time_ms, &mut plan);
                self.apply_decision(header, &decision, &mut plan);
                return Progress::Applied;
            }
            // The new tree is built in the background, once this is committed.
            OrderedOp::Replace => {
                self.batch
                    .add_unapplied(self.state, &header.txn(Op::Replace));
                return Progress::Applied;
            }
            OrderedOp::CloseSession => {
                if !self.admits(cost::weight_owned(self.state, header.session)) {
                    return Progress::Postponed;
                }
                Op::CloseSession
            }
            OrderedOp::Error(code) => Op::Error { code: *code },
            OrderedOp::CreateSession(terms) => Op::CreateSession {
                timeout_ms: terms.timeout_ms,
                password: terms.password,
            },
            &OrderedOp::AttachSession { timeout_ms } => Op::AttachSession { timeout_ms },
            &OrderedOp::Admit { server, disk_id } => Op::Admit { server, disk_id },
            OrderedOp::Members { text } => Op::Members { text },
            OrderedOp::MembersSettled => Op::MembersSettled,
            OrderedOp::Identify { address, user } => Op::Identify { address, user },
            OrderedOp::StartCountingSets => Op::start_counting_sets(),
        };
        self.apply(header, op);
        Progress::Applied
    }
}
