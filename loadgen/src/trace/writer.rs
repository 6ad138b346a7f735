//! Turns the requests and responses of any source into a trace.
//!
//! Responses of different sessions arrive out of order, so they wait briefly and are sorted by
//! zxid. The starting tree is known only at the end, so the requests go to a temporary file first.
//! Memory depends on the size of the tree, not on the number of requests.

use super::dependencies::Dependencies;
use super::names::Anonymiser;
use super::tree::TreeModel;
use super::{FORMAT, FORMAT_VERSION, Form, OpKind, TraceHeader, TraceOp, TraceRequest};
use falconer_wire::code::Code;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// How long a response waits for others with lower zxids, and how many may wait.
const REORDER_US: u64 = 2_000_000;
const REORDER_MAX: usize = 50_000;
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
        }
    }
}

impl ObservedOp {
    pub(crate) fn set_created_path(&mut self, path: &str) {
        (self.op.path, self.is_named) = (path.into(), true);
    }
}

/// A request and its response. Without operations, [`Form::Single`] is the start of a session.
#[derive(Default)]
pub(crate) struct Exchange {
    pub session: i64,
    /// Microseconds since any fixed time.
    pub sent_us: u64,
    pub replied_us: u64,
    /// The zxid of the response, or 0 if there is none.
    pub zxid: i64,
    pub form: Form,
    /// `None` is an operation that a trace cannot express.
    pub ops: Vec<Option<ObservedOp>>,
}

/// A position in the order of execution: a zxid, and whether it is after the write with that zxid.
type Position = (i64, bool);

pub(crate) struct TraceWriter {
    path: PathBuf,
    file: NamedTempFile,
    requests: BufWriter<GzEncoder<File>>,
    pub header: TraceHeader,
    names: Option<Anonymiser>,
    /// Exchanges by position and order of arrival.
    waiting: BTreeMap<(Position, u64), Exchange>,
    arrivals: u64,
    zxid_max: i64,
    positions: HashMap<i64, Position>,
    first_us: Option<u64>,
    lanes: HashMap<i64, u32>,
    free_lanes: VecDeque<u32>,
    lane_lengths: Vec<u64>,
    tree: TreeModel,
    dependencies: Dependencies,
}

fn write_line(out: &mut impl Write, record: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, record)?;
    out.write_all(b"\n")
}

fn compressed<W: Write>(out: W) -> BufWriter<GzEncoder<W>> {
    BufWriter::with_capacity(64 << 10, GzEncoder::new(out, Compression::default()))
}

fn unwritable(path: &Path, error: io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

impl TraceWriter {
    /// The file appears only when it is complete.
    pub(crate) fn create(path: &Path, anonymise: bool) -> Result<TraceWriter, String> {
        if path.symlink_metadata().is_ok() {
            return Err(format!(
                "{} exists; delete it or choose another name",
                path.display()
            ));
        }
        let directory = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let failed = |error| unwritable(path, error);
        Ok(TraceWriter {
            path: path.into(),
            requests: compressed(tempfile::tempfile_in(directory).map_err(failed)?),
            file: NamedTempFile::new_in(directory).map_err(failed)?,
            header: TraceHeader {
                format: FORMAT.into(),
                version: FORMAT_VERSION,
                anonymised: anonymise,
                ..TraceHeader::default()
            },
            names: anonymise.then(Anonymiser::new).transpose()?,
            waiting: BTreeMap::new(),
            arrivals: 0,
            zxid_max: 0,
            positions: HashMap::new(),
            first_us: None,
            lanes: HashMap::new(),
            free_lanes: VecDeque::new(),
            lane_lengths: Vec::new(),
            tree: TreeModel::new(),
            dependencies: Dependencies::new(),
        })
    }

    /// Adds an exchange. Those of one session must be added in their order.
    pub(crate) fn add(&mut self, exchange: Exchange) -> Result<(), String> {
        let ops = || exchange.ops.iter().flatten().map(|seen| &seen.op);
        let writes = |op: &TraceOp| {
            op.kind.is_create() || matches!(op.kind, OpKind::Delete | OpKind::Set | OpKind::SetAcl)
        };
        let is_write =
            exchange.form == Form::Close || (ops().any(writes) && ops().all(TraceOp::is_ok));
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
        self.waiting.insert((position, self.arrivals), exchange);
        while self.waiting.len() > REORDER_MAX
            || self
                .waiting
                .values()
                .next()
                .is_some_and(|first| first.replied_us + REORDER_US < now_us)
        {
            self.write_first()?;
        }
        Ok(())
    }

    fn write_first(&mut self) -> Result<(), String> {
        let Some((
            _,
            Exchange {
                session,
                sent_us,
                mut form,
                ops,
                ..
            },
        )) = self.waiting.pop_first()
        else {
            return Ok(());
        };
        let lane = self.lane_of(session);
        let ops = self.replayable(&mut form, ops);
        if form == Form::Close {
            self.free_lanes.extend(self.lanes.remove(&session));
        } else if ops.is_empty() {
            return Ok(());
        }
        let us = sent_us.saturating_sub(*self.first_us.get_or_insert(sent_us));
        let ops = self.tree.add(lane, form, ops);
        for op in std::mem::take(&mut self.tree.inferred) {
            self.header.inferred += 1;
            self.write(TraceRequest {
                us,
                lane,
                ops: vec![op],
                ..TraceRequest::default()
            })?;
        }
        self.write(TraceRequest {
            us,
            lane,
            form,
            ops,
            after: Vec::new(),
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
                (Form::MultiRead, OpKind::Exists) => OpKind::Get,
                (Form::MultiRead, OpKind::List2) => OpKind::List,
                (Form::Single, OpKind::Check) => {
                    *form = Form::Multi;
                    OpKind::Check
                }
                (_, kind) => kind,
            };
        }
        let is_valid =
            |op: &TraceOp| REPRODUCIBLE.contains(&Code(op.code)) && op.is_well_formed(*form);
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
                self.lane_lengths.push(0);
                self.lane_lengths.len() as u32 - 1
            })
        })
    }

    fn write(&mut self, mut request: TraceRequest) -> Result<(), String> {
        let length = &mut self.lane_lengths[request.lane as usize];
        *length += 1;
        request.after = self
            .dependencies
            .add(request.lane, *length, request.form, &request.ops);
        if let Some(names) = &self.names {
            request
                .ops
                .iter_mut()
                .for_each(|op| op.path = names.path(&op.path));
        }
        self.header.requests += 1;
        self.header.duration_us = self.header.duration_us.max(request.us);
        write_line(&mut self.requests, &request).map_err(|error| unwritable(&self.path, error))
    }

    /// Writes the file, and returns a line that describes it.
    pub(crate) fn finish(mut self) -> Result<String, String> {
        while !self.waiting.is_empty() {
            self.write_first()?;
        }
        let path = self.path.clone();
        if self.header.requests == 0 {
            return Err(format!(
                "there were no requests to replay, so {} was not written",
                path.display()
            ));
        }
        (self.header.lanes, self.header.nodes) =
            (self.lane_lengths.len() as u32, self.tree.start.len() as u64);
        let summary = format!("{}: {}", path.display(), self.header);
        self.assemble()
            .map(|()| summary)
            .map_err(|error| unwritable(&path, error))
    }

    fn assemble(mut self) -> io::Result<()> {
        let mut head = compressed(self.file.as_file_mut());
        write_line(&mut head, &self.header)?;
        for (path, size) in &self.tree.start {
            write_line(
                &mut head,
                &(
                    self.names
                        .as_ref()
                        .map_or(path.clone(), |names| names.path(path)),
                    size,
                ),
            )?;
        }
        head.into_inner()?.finish()?;
        let mut requests = self.requests.into_inner()?.finish()?;
        requests.rewind()?;
        io::copy(&mut requests, self.file.as_file_mut())?;
        self.file.persist(&self.path)?.sync_all()
    }
}
