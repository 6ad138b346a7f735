//! Turns requests and their results into the operations of a trace. Keeps the sizes of values, and
//! nothing of credentials or ACLs.
//!
//! The matches name every request, so that a new one cannot be left out unnoticed.

use crate::trace::{Extension, Form, ObservedOp, OpKind, TraceOp};
use falconer_wire::code::Code;
use falconer_wire::path;
use falconer_wire::request::extension::{ChildFilter, ExtensionRequest};
use falconer_wire::request::keeper::{ListRecursive, decode_reads};
use falconer_wire::request::{CreateRequest, Request, opcode};
use falconer_wire::response::Response;

/// Returns the form and the operations of a request. `None` is one that a trace cannot express.
pub(super) fn observe_request(opcode: i32, body: &[u8]) -> (Form, Vec<Option<ObservedOp>>) {
    if opcode == opcode::MULTI_READ {
        let ops = decode_reads(body).map(|op| observe(&op.ok()?));
        return (Form::MultiRead, ops.collect());
    }
    match Request::decode(opcode, body) {
        Ok(Request::Multi(ops)) => (Form::Multi, ops.iter().map(|op| observe(&op)).collect()),
        Ok(Request::CloseSession) => (Form::Close, Vec::new()),
        request => (Form::Single, vec![request.ok().as_ref().and_then(observe)]),
    }
}

fn observe_recursive_list(list: &ListRecursive<'_>) -> ObservedOp {
    ObservedOp {
        is_partial_list: true,
        is_substitute: true,
        ..TraceOp::new(OpKind::List, &list.path).into()
    }
}

fn conditional(kind: OpKind, path: &str, version: i32) -> TraceOp {
    TraceOp {
        if_version: Some(version).filter(|version| *version != -1),
        ..TraceOp::new(kind, path)
    }
}

fn read(kind: OpKind, path: &str, watch: bool) -> TraceOp {
    TraceOp {
        watch,
        ..TraceOp::new(kind, path)
    }
}

fn on_watches(kind: OpKind, path: &str, watch_type: i32) -> TraceOp {
    TraceOp {
        watch_type,
        ..TraceOp::new(kind, path)
    }
}

fn create(kind: OpKind, node: &CreateRequest<'_>) -> TraceOp {
    TraceOp {
        size: node.data.map_or(0, <[u8]>::len) as u32,
        ephemeral: node.mode.is_ephemeral(),
        sequential: node.mode.is_sequential(),
        ..TraceOp::new(kind, &node.path)
    }
}

fn observe(request: &Request<'_>) -> Option<ObservedOp> {
    let op = match request {
        Request::Create(node) => create(OpKind::Create, node),
        // The server deletes containers and TTL nodes at times of its own. A replay deletes them
        // where the recording shows them gone.
        Request::Create2(node) | Request::CreateContainer(node) | Request::CreateTtl(node, _) => {
            create(OpKind::Create2, node)
        }
        Request::Delete { path, version } => conditional(OpKind::Delete, path, *version),
        Request::Check { path, version } => conditional(OpKind::Check, path, *version),
        Request::SetData {
            path,
            data,
            version,
        } => TraceOp {
            size: data.map_or(0, <[u8]>::len) as u32,
            ..conditional(OpKind::Set, path, *version)
        },
        Request::Exists { path, watch } => read(OpKind::Exists, path, *watch),
        Request::GetData { path, watch } => read(OpKind::Get, path, *watch),
        Request::GetChildren { path, watch } => read(OpKind::List, path, *watch),
        Request::GetChildren2 { path, watch } => read(OpKind::List2, path, *watch),
        Request::GetAcl { path } => TraceOp::new(OpKind::GetAcl, path),
        Request::SetAcl { path, .. } => TraceOp::new(OpKind::SetAcl, path),
        Request::Sync { path } => TraceOp::new(OpKind::Sync, path),
        Request::AddWatch { path, mode } => on_watches(OpKind::AddWatch, path, *mode),
        Request::CheckWatches { path, kind } => on_watches(OpKind::CheckWatches, path, *kind),
        Request::RemoveWatches { path, kind } => on_watches(OpKind::RemoveWatches, path, *kind),
        Request::GetAllChildrenNumber { path } => TraceOp::new(OpKind::CountDescendants, path),
        Request::GetEphemerals { prefix } if path::validate(prefix) => {
            TraceOp::new(OpKind::GetEphemerals, prefix)
        }
        Request::GetEphemerals { .. } => TraceOp::new(OpKind::GetEphemerals, path::ROOT),
        Request::WhoAmI => TraceOp::new(OpKind::WhoAmI, path::ROOT),
        Request::ListRecursive(list) => return Some(observe_recursive_list(list)),
        Request::Extension(extension) => return observe_extension(extension),
        // A replay must not change the ensemble, and its sessions keep their connections.
        Request::Reconfig(_) | Request::SetWatches(_) | Request::SetWatches2(_) => return None,
        // These are not operations.
        Request::Ping
        | Request::Auth { .. }
        | Request::CloseSession
        | Request::Multi(_)
        | Request::MultiRead(_) => return None,
    };
    Some(op.into())
}

fn observe_extension(request: &ExtensionRequest<'_>) -> Option<ObservedOp> {
    let path = request.path();
    let sent_as = |extension, op| {
        ObservedOp::from(TraceOp {
            sent_as: Some(extension),
            ..op
        })
    };
    let list = || read(OpKind::List2, path, request.watches());
    Some(match *request {
        ExtensionRequest::FilteredList { filter, .. } => ObservedOp {
            is_partial_list: filter != ChildFilter::All,
            ..sent_as(
                Extension::FilteredList {
                    filter: filter as u8,
                },
                list(),
            )
        },
        ExtensionRequest::ListWithStatsAndData {
            filter,
            stats,
            data,
            ..
        } => ObservedOp {
            is_partial_list: filter != ChildFilter::All,
            ..sent_as(
                Extension::ListWithData {
                    filter: filter as u8,
                    stats,
                    data,
                },
                list(),
            )
        },
        ExtensionRequest::CheckNotExists { version, .. } => sent_as(
            Extension::CheckNotExists,
            conditional(OpKind::NoEffect, path, version),
        ),
        ExtensionRequest::CreateIfNotExists(ref node) => {
            sent_as(Extension::CreateIfNotExists, create(OpKind::Create, node))
        }
        ExtensionRequest::RemoveRecursive { .. } => sent_as(
            Extension::RemoveRecursive,
            TraceOp::new(OpKind::Delete, path),
        ),
        // Any field of the Stat may fail the check, which a replay reproduces with the version.
        ExtensionRequest::CheckStat { .. } => {
            sent_as(Extension::CheckStat, conditional(OpKind::Check, path, 0))
        }
        ExtensionRequest::TryRemove { version, .. } => sent_as(
            Extension::TryRemove,
            conditional(OpKind::Delete, path, version),
        ),
        ExtensionRequest::ChildrenPage(_) | ExtensionRequest::SubtreePage { .. } => ObservedOp {
            is_partial_list: true,
            is_substitute: true,
            ..list().into()
        },
        ExtensionRequest::TypedStat { .. } => ObservedOp {
            is_substitute: true,
            ..TraceOp::new(OpKind::Exists, path).into()
        },
        ExtensionRequest::Lead { .. } | ExtensionRequest::Replace => return None,
    })
}

pub(super) fn add_result(seen: &mut ObservedOp, (code, response): &(Code, Response<'_>)) {
    seen.op.code = code.0;
    match response {
        Response::Path(path) | Response::Created(path, _) if seen.op.sequential => {
            seen.set_created_path(path)
        }
        Response::Stat(stat) | Response::Data(_, stat) if seen.op.kind != OpKind::SetAcl => {
            seen.version = Some(stat.version);
            seen.op.size = stat.data_length as u32;
        }
        Response::Names(_) if seen.op.kind == OpKind::GetEphemerals => {}
        Response::Names(names)
        | Response::Children(names, _)
        | Response::Page(names, ..)
        | Response::Listing { names, .. } => {
            // A recursive list returns paths, and these begin with those of the children.
            let parent = format!("{}/", seen.op.path.trim_end_matches('/'));
            let children = names
                .iter()
                .map(|name| name.strip_prefix(&parent).unwrap_or(&name).to_string())
                .filter(|name| !name.contains('/'));
            seen.names = Some(children.collect());
        }
        _ => {}
    }
}
