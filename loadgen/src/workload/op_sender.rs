//! Sends operations on arbitrary paths as requests, and makes their data. Replays and tasks
//! share this.

use super::ConnectionHandle;
use crate::acl::default_acl;
use crate::content::XorShiftRng;
use crate::operation::{OpTiming, Reply};
use crate::results::op_results;
use crate::stats::{Op, Violation};
use crate::trace::{Extension, Form, OpKind, TraceOp};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::Stat;
use falconer_wire::request::extension::{ChildFilter, ExtensionRequest};
use falconer_wire::request::{CreateRequest, MultiOps, Request};
use falconer_wire::response::{Response, multi_end, multi_header};
use std::borrow::Cow;
use std::sync::Arc;

/// The number of different offsets into the random bytes.
const STARTS: usize = 4093;

/// Random data that depends on the path, so that a read can be checked without knowing the write.
#[derive(Clone)]
pub(crate) struct Filler(Arc<[u8]>);

impl Filler {
    pub(crate) fn new(bytes_max: usize) -> Filler {
        let mut rng = XorShiftRng::new(0x5eed);
        Filler((0..bytes_max + STARTS).map(|_| rng.draw() as u8).collect())
    }

    pub(crate) fn data(&self, path: &str, size: usize) -> &[u8] {
        self.labelled(path, size, 0)
    }

    /// Trailing digits do not count, because a sequential node is written before its name is known.
    /// A label tells such nodes apart.
    pub(crate) fn labelled(&self, path: &str, size: usize, label: u32) -> &[u8] {
        if size == 0 {
            return &[];
        }
        let start = path
            .trim_end_matches(|c: char| c.is_ascii_digit())
            .bytes()
            .map(usize::from)
            .fold(label as usize, |sum, byte| sum + byte)
            % STARTS;
        &self.0[start..self.0.len().min(start + size)]
    }
}

/// The context of a request: its opcode, and a number of the workload's choice.
pub(super) type SentOps = (i32, u32);

pub(super) struct OpSender {
    pub filler: Filler,
    path: String,
    multi: Vec<u8>,
}

impl OpSender {
    pub(super) fn new(filler: Filler) -> OpSender {
        OpSender {
            filler,
            path: String::new(),
            multi: Vec::new(),
        }
    }

    /// `write_path` appends the path on the server of an operation.
    pub(super) fn send<S: From<SentOps>>(
        &mut self,
        handle: &mut ConnectionHandle<'_, S>,
        (form, ops): (Form, &[TraceOp]),
        (number, timing): (u32, OpTiming),
        write_path: impl Fn(&TraceOp, &mut String),
    ) {
        self.multi.clear();
        for op in ops {
            self.path.clear();
            write_path(op, &mut self.path);
            let request = request(op, &self.path, &self.filler);
            if form == Form::Single {
                return handle.send(&request, (request.opcode(), number).into(), timing);
            }
            multi_header(&mut self.multi, request.opcode(), false, -1);
            request.encode(&mut self.multi);
        }
        multi_end(&mut self.multi);
        let ops = MultiOps::from_encoded(&self.multi)
            .expect("the operations and their number were validated");
        let request = if form == Form::Multi {
            Request::Multi(ops)
        } else {
            Request::MultiRead(ops)
        };
        handle.send(&request, (request.opcode(), number).into(), timing);
    }
}

fn request<'a>(op: &TraceOp, path: &'a str, filler: &'a Filler) -> Request<'a> {
    match op.sent_as {
        Some(extension) => extension_request(extension, op, path, filler),
        None => standard_request(op, path, filler),
    }
}

pub(super) fn create_mode(ephemeral: bool, sequential: bool) -> CreateMode {
    match (ephemeral, sequential) {
        (false, false) => CreateMode::Persistent,
        (true, false) => CreateMode::Ephemeral,
        (false, true) => CreateMode::PersistentSequential,
        (true, true) => CreateMode::EphemeralSequential,
    }
}

fn create_record<'a>(op: &TraceOp, path: Cow<'a, str>, filler: &'a Filler) -> CreateRequest<'a> {
    CreateRequest {
        path,
        data: Some(filler.labelled(&op.path, op.size as usize, op.label)),
        acl: default_acl(),
        mode: create_mode(op.ephemeral, op.sequential),
    }
}

fn child_filter(number: u8) -> ChildFilter {
    match number {
        1 => ChildFilter::Persistent,
        2 => ChildFilter::Ephemeral,
        _ => ChildFilter::All,
    }
}

fn extension_request<'a>(
    extension: Extension,
    op: &TraceOp,
    path: &'a str,
    filler: &'a Filler,
) -> Request<'a> {
    let path = path.into();
    let version = op.if_version.unwrap_or(-1);
    let watch = op.watch;
    Request::Extension(match extension {
        Extension::ExistsInMulti => return Request::Exists { path, watch },
        Extension::RemovedDescendant => return Request::Delete { path, version },
        Extension::FilteredList { filter } => ExtensionRequest::FilteredList {
            path,
            watch,
            filter: child_filter(filter),
        },
        Extension::ListWithData {
            filter,
            stats,
            data,
        } => ExtensionRequest::ListWithStatsAndData {
            path,
            watch,
            filter: child_filter(filter),
            stats,
            data,
        },
        Extension::CheckNotExists => ExtensionRequest::CheckNotExists { path, version: -1 },
        Extension::CreateIfNotExists => {
            ExtensionRequest::CreateIfNotExists(create_record(op, path, filler))
        }
        Extension::CheckStat => ExtensionRequest::CheckStat {
            path,
            version,
            stat: Stat::ANY,
        },
        Extension::TryRemove => ExtensionRequest::TryRemove { path, version },
        // In a trace, the node of a removal that failed has a child.
        Extension::RemoveRecursive if op.code == Code::NOT_EMPTY.0 => {
            ExtensionRequest::RemoveRecursive { path, nodes_max: 1 }
        }
        Extension::RemoveRecursive => ExtensionRequest::RemoveRecursive {
            path,
            nodes_max: i32::MAX as u32,
        },
    })
}

fn standard_request<'a>(op: &TraceOp, path: &'a str, filler: &'a Filler) -> Request<'a> {
    let path = path.into();
    let version = op.if_version.unwrap_or(-1);
    let watch = op.watch;
    match op.kind {
        OpKind::Create => Request::Create(create_record(op, path, filler)),
        OpKind::Create2 => Request::Create2(create_record(op, path, filler)),
        OpKind::GetEphemerals => Request::GetEphemerals { prefix: path },
        OpKind::CountDescendants => Request::GetAllChildrenNumber { path },
        OpKind::WhoAmI => Request::WhoAmI,
        OpKind::NoEffect => unreachable!("a replay sends it as an extension, a check or an exists"),
        OpKind::Delete => Request::Delete { path, version },
        OpKind::Set => Request::SetData {
            path,
            data: Some(filler.labelled(&op.path, op.size as usize, op.label)),
            version,
        },
        OpKind::Check => Request::Check { path, version },
        OpKind::Exists => Request::Exists { path, watch },
        OpKind::Get => Request::GetData { path, watch },
        OpKind::List => Request::GetChildren { path, watch },
        OpKind::List2 => Request::GetChildren2 { path, watch },
        OpKind::GetAcl => Request::GetAcl { path },
        OpKind::SetAcl => Request::SetAcl {
            path,
            acl: default_acl(),
            version: -1,
        },
        OpKind::Sync => Request::Sync { path },
        OpKind::AddWatch => Request::AddWatch {
            path,
            mode: op.watch_type,
        },
        OpKind::CheckWatches => Request::CheckWatches {
            path,
            kind: op.watch_type,
        },
        OpKind::RemoveWatches => Request::RemoveWatches {
            path,
            kind: op.watch_type,
        },
    }
}

/// Returns the result of each operation.
pub(super) fn results<'a>(
    reply: &Reply<'a, SentOps>,
    ops: &[TraceOp],
) -> Result<Vec<(Code, Response<'a>)>, Violation> {
    let malformed = |_| Violation::malformed(&ops[0].path);
    op_results(reply.context.0, ops.len(), reply.err, reply.body).map_err(malformed)
}

/// Returns the type under which a request is reported.
pub(super) fn op_type(form: Form, ops: &[TraceOp]) -> Op {
    match (form, ops.first().map(|op| op.kind)) {
        (Form::MultiRead, _) => Op::MultiRead,
        (Form::Multi | Form::Close, _) | (_, None | Some(OpKind::Check)) => Op::Multi,
        (_, Some(OpKind::Create | OpKind::Create2)) => Op::Create,
        (_, Some(OpKind::Delete)) => Op::Delete,
        (_, Some(OpKind::Set | OpKind::SetAcl)) => Op::Set,
        (_, Some(OpKind::Exists | OpKind::NoEffect)) => Op::Exists,
        (_, Some(OpKind::Get | OpKind::GetAcl | OpKind::WhoAmI)) => Op::Get,
        (
            _,
            Some(OpKind::List | OpKind::List2 | OpKind::GetEphemerals | OpKind::CountDescendants),
        ) => Op::List,
        (_, Some(OpKind::Sync)) => Op::Sync,
        (_, Some(OpKind::AddWatch | OpKind::CheckWatches | OpKind::RemoveWatches)) => Op::Watch,
    }
}
