//! Turns the requests and responses of any source into a trace.
//!
//! Responses of different sessions arrive out of order, so they wait briefly and are sorted by
//! zxid. Memory depends on the size of the tree, not on the number of requests.

use super::dependencies::Dependencies;
use super::file::TraceOutput;
use super::names::Anonymiser;
use super::tree::TreeModel;
use super::{Extension, Form, OpKind, TraceHeader, TraceOp, TraceRequest};
use falconer_wire::code::Code;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::path::Path;

/// How long a response waits for others with lower zxids.
const REORDER_US: u64 = 2_000_000;
/// What an allocation and its place in a collection cost beyond its content.
const ALLOCATION_BYTES: usize = 64;
/// The limit on the length of a path times its depth. The tree holds the path of every ancestor,
/// and is walked recursively.
const ANCESTRY_BYTES_MAX: usize = 8 << 20;
/// The results that follow from the tree and the watches. A replay cannot reproduce others, such as
/// NoAuth.
const REPRODUCIBLE: [Code; 8] = [
    Code::OK,
    Code::RUNTIME_INCONSISTENCY,
    Code::NO_NODE,
    Code::BAD_VERSION,
    Code::NO_CHILDREN_FOR_EPHEMERALS,
    Code::NODE_EXISTS,
    Code::NOT_EMPTY,
    Code::NO_WATCHER,
];

/// An operation with the parts of its result that the trace does not keep.
pub(crate) struct ObservedOp {
    pub op: TraceOp,
    /// The version that the server returned.
    pub version: Option<i32>,
    pub names: Option<BTreeSet<String>>,
    /// Whether `names` lacks some children, because of a filter or a page size.
    pub is_partial_list: bool,
    /// The trace has a different request than the client sent, such as a list for a page.
    pub is_substitute: bool,
    /// False for a sequential create that returned no path.
    pub is_named: bool,
}

impl From<TraceOp> for ObservedOp {
    fn from(op: TraceOp) -> ObservedOp {
        ObservedOp {
            is_named: !op.sequential,
            op,
            version: None,
            names: None,
            is_partial_list: false,
            is_substitute: false,
        }
    }
}

impl ObservedOp {
    pub(crate) fn set_created_path(&mut self, path: &str) {
        self.op.path = path.into();
        self.is_named = true;
    }

    fn memory_bytes(&self) -> usize {
        let texts = self.names.iter().flatten().chain([&self.op.path]);
        texts.map(|text| text.len() + ALLOCATION_BYTES).sum()
    }
}

/// A request and its response. Without operations, [`Form::Single`] is the start of a session.
#[derive(Default)]
pub(crate) struct Exchange {
    pub session: i64,
    /// Microseconds since any fixed time.
    pub sent_us: u64,
    pub replied_us: u64,
    /// Whether the two times were observed, as opposed to being the time of a transaction.
    pub is_timed: bool,
    /// The zxid of the response, or 0 if there is none.
    pub zxid: i64,
    pub form: Form,
    /// `None` is an operation that a trace cannot express.
    pub ops: Vec<Option<ObservedOp>>,
}

impl Exchange {
    fn memory_bytes(&self) -> usize {
        let contents: usize = self
            .ops
            .iter()
            .flatten()
            .map(ObservedOp::memory_bytes)
            .sum();
        2 * size_of::<Exchange>() + self.ops.capacity() * size_of::<ObservedOp>() + contents
    }
}

/// The requests of a lane so far.
#[derive(Default)]
struct WrittenLane {
    requests: u64,
    /// The times of the responses that a later request may have been sent before.
    replies_us: VecDeque<u64>,
}

impl WrittenLane {
    /// Adds a request, and returns the number of earlier ones that were in flight at its time.
    fn add(&mut self, sent_us: u64, replied_us: u64) -> u32 {
        while self.replies_us.pop_front_if(|us| *us <= sent_us).is_some() {}
        let in_flight = self.replies_us.len() as u32;
        self.replies_us.push_back(replied_us);
        self.requests += 1;
        in_flight
    }
}

/// A position in the order of execution: a zxid, and whether it is after the write with that zxid.
type Position = (i64, bool);

pub(crate) struct TraceWriter {
    output: TraceOutput,
    pub header: TraceHeader,
    names: Option<Anonymiser>,
    /// Exchanges by position and order of arrival.
    waiting: BTreeMap<(Position, u64), Exchange>,
    waiting_bytes: usize,
    waiting_bytes_max: usize,
    arrivals: u64,
    zxid_max: i64,
    positions: HashMap<i64, Position>,
    first_us: Option<u64>,
    lanes: HashMap<i64, u32>,
    free_lanes: VecDeque<u32>,
    written: Vec<WrittenLane>,
    tree: TreeModel,
    dependencies: Dependencies,
}

impl TraceWriter {
    /// `waiting_bytes_max` limits the memory of the exchanges that wait to be sorted.
    pub(crate) fn create(
        path: &Path,
        anonymise: bool,
        waiting_bytes_max: usize,
    ) -> Result<TraceWriter, String> {
        Ok(TraceWriter {
            output: TraceOutput::create(path)?,
            header: TraceHeader::new(anonymise),
            waiting_bytes: 0,
            waiting_bytes_max,
            names: anonymise.then(Anonymiser::new).transpose()?,
            waiting: BTreeMap::new(),
            arrivals: 0,
            zxid_max: 0,
            positions: HashMap::new(),
            first_us: None,
            lanes: HashMap::new(),
            free_lanes: VecDeque::new(),
            written: Vec::new(),
            tree: TreeModel::new(),
            dependencies: Dependencies::new(),
        })
    }

    /// Adds an exchange. Those of one session must be added in their order.
    pub(crate) fn add(&mut self, exchange: Exchange) -> Result<(), String> {
        let ops = || exchange.ops.iter().flatten().map(|seen| &seen.op);
        let has_write = ops().any(|op| op.kind.is_write());
        let is_write = exchange.form == Form::Close || (has_write && ops().all(TraceOp::is_ok));
        self.zxid_max = self.zxid_max.max(exchange.zxid);
        let own = if exchange.zxid > 0 {
            (exchange.zxid, !is_write)
        } else {
            (self.zxid_max, true)
        };
        let position = own.max(self.positions.remove(&exchange.session).unwrap_or_default());
        if exchange.form != Form::Close {
            self.positions.insert(exchange.session, position);
        }
        let now_us = exchange.replied_us;
        self.arrivals += 1;
        self.waiting_bytes += exchange.memory_bytes();
        self.waiting.insert((position, self.arrivals), exchange);
        self.advance_to(now_us)
    }

    /// Writes the exchanges that need not wait any longer.
    pub(crate) fn advance_to(&mut self, now_us: u64) -> Result<(), String> {
        while let Some(first) = self.waiting.first_entry() {
            let is_settled = first.get().replied_us.saturating_add(REORDER_US) < now_us;
            if !is_settled && self.waiting_bytes <= self.waiting_bytes_max {
                break;
            }
            let exchange = first.remove();
            self.waiting_bytes -= exchange.memory_bytes();
            self.write_exchange(exchange)?;
        }
        Ok(())
    }

    fn write_exchange(&mut self, exchange: Exchange) -> Result<(), String> {
        let Exchange {
            session,
            sent_us,
            replied_us,
            is_timed,
            mut form,
            ops,
            ..
        } = exchange;
        let lane = self.lane_of(session);
        let ops = self.replayable(&mut form, ops);
        if form == Form::Close {
            self.free_lanes.extend(self.lanes.remove(&session));
        } else if ops.is_empty() {
            return Ok(());
        }
        self.header.substituted += ops.iter().filter(|seen| seen.is_substitute).count() as u64;
        let us = sent_us.saturating_sub(*self.first_us.get_or_insert(sent_us));
        let ops = self.tree.add(lane, form, ops);
        // An extension may stand for several operations, or for one that only a multi allows.
        if form == Form::Single && (ops.len() > 1 || ops[0].kind == OpKind::Check) {
            form = Form::Multi;
        }
        for op in std::mem::take(&mut self.tree.inferred) {
            self.header.inferred += 1;
            let in_flight = self.written[lane as usize].add(sent_us, sent_us);
            self.write(TraceRequest {
                us,
                lane,
                in_flight,
                ops: vec![op],
                ..TraceRequest::default()
            })?;
        }
        let in_flight = self.written[lane as usize].add(sent_us, replied_us);
        self.write(TraceRequest {
            us,
            lane,
            form,
            after: Vec::new(),
            in_flight,
            took_us: is_timed.then(|| replied_us.saturating_sub(sent_us)),
            ops,
        })
    }

    /// Returns the operations that can be replayed, in the form that every server accepts. Counts
    /// the others.
    fn replayable(&mut self, form: &mut Form, ops: Vec<Option<ObservedOp>>) -> Vec<ObservedOp> {
        let count = ops.len();
        let mut ops: Vec<ObservedOp> = ops.into_iter().flatten().collect();
        for seen in &mut ops {
            if !seen.is_named {
                seen.op.path += "0000000000";
            }
            seen.op.kind = match (*form, seen.op.kind) {
                (Form::MultiRead, OpKind::Exists) => {
                    seen.op.sent_as = Some(Extension::ExistsInMulti);
                    OpKind::Get
                }
                (Form::MultiRead, OpKind::List2) => OpKind::List,
                (Form::Single, OpKind::Check) => {
                    *form = Form::Multi;
                    OpKind::Check
                }
                (_, kind) => kind,
            };
        }
        let is_valid = |op: &TraceOp| {
            let ancestry_bytes = op.path.len() * op.path.matches('/').count();
            REPRODUCIBLE.contains(&Code(op.code))
                && op.is_well_formed(*form)
                && ancestry_bytes <= ANCESTRY_BYTES_MAX
        };
        // Without the operation that failed, the others of a multi would succeed.
        let first_error = ops
            .iter()
            .map(|seen| Code(seen.op.code))
            .find(|code| *code != Code::OK);
        if !ops.iter().all(|seen| is_valid(&seen.op))
            || first_error == Some(Code::RUNTIME_INCONSISTENCY)
            || !self.tree.can_reproduce(&ops)
        {
            ops.clear();
        }
        self.header.left_out += (count - ops.len()) as u64;
        ops
    }

    fn lane_of(&mut self, session: i64) -> u32 {
        *self.lanes.entry(session).or_insert_with(|| {
            self.header.sessions += 1;
            self.free_lanes.pop_front().unwrap_or_else(|| {
                self.written.push(WrittenLane::default());
                self.written.len() as u32 - 1
            })
        })
    }

    fn write(&mut self, mut request: TraceRequest) -> Result<(), String> {
        let number = self.written[request.lane as usize].requests;
        request.after = self
            .dependencies
            .add(request.lane, number, request.form, &request.ops);
        if let Some(names) = &self.names {
            for op in &mut request.ops {
                op.path = names.path(&op.path);
            }
        }
        self.header.requests += 1;
        self.header.duration_us = self.header.duration_us.max(request.us);
        self.output.append(&request)
    }

    /// Saves what has been written so far as a trace that is marked as unfinished.
    pub(crate) fn checkpoint(&mut self) -> Result<(), String> {
        self.header.unfinished = true;
        self.save()
    }

    /// Writes the file, and returns a line that describes it.
    pub(crate) fn finish(mut self) -> Result<String, String> {
        self.waiting_bytes_max = 0;
        self.advance_to(u64::MAX)?;
        let path = self.output.path().display().to_string();
        if self.header.requests == 0 {
            let fidelity = self.header.fidelity();
            return Err(format!(
                "there were no requests to replay, so {path} was not written ({fidelity})"
            ));
        }
        self.header.unfinished = false;
        self.save()?;
        Ok(format!("{path}: {}", self.header))
    }

    fn save(&mut self) -> Result<(), String> {
        self.header.lanes = self.written.len() as u32;
        self.header.nodes = self.tree.start.len() as u64;
        let nodes = self
            .tree
            .start
            .iter()
            .map(|(path, size)| match &self.names {
                Some(names) => (names.path(path), *size),
                None => (path.clone(), *size),
            });
        self.output.save(&self.header, nodes)
    }
}
