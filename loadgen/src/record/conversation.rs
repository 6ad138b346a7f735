//! Decodes both directions of one connection into exchanges. Keeps the sizes of values, and nothing
//! of credentials or ACLs.

use crate::output::warn;
use crate::results::op_results;
use crate::trace::{Exchange, Form, ObservedOp, OpKind, TraceOp};
use falconer_client::REPLY_BYTES_MAX;
use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::{ConnectResponse, xid};
use falconer_wire::request::extension::{ChildFilter, ExtensionRequest};
use falconer_wire::request::{CreateRequest, Request, opcode};
use falconer_wire::response::{ReplyHeader, Response};
use std::collections::VecDeque;
use std::sync::Once;

/// A longer first frame is a four-letter command or TLS.
const HANDSHAKE_BYTES_MAX: usize = 1024;
const TLS_HANDSHAKE: u8 = 0x16;

/// A request without a response.
struct Pending {
    xid: i32,
    opcode: i32,
    exchange: Exchange,
}

#[derive(Default)]
pub(super) struct Conversation {
    /// The bytes of incomplete frames.
    from_client: Vec<u8>,
    from_server: Vec<u8>,
    has_handshake: bool,
    /// The id and timeout, from the handshake until the session is closed.
    session: Option<(i64, u64)>,
    pending: VecDeque<Pending>,
    is_unreadable: bool,
}

impl Conversation {
    /// Returns the session's id and its timeout in microseconds.
    pub(super) fn open_session(&self) -> Option<(i64, u64)> {
        self.session
    }

    pub(super) fn unanswered(&self) -> u64 {
        self.pending
            .iter()
            .map(|pending| pending.exchange.ops.len() as u64)
            .sum()
    }

    pub(super) fn on_client_bytes(&mut self, bytes: &[u8], us: u64) {
        if !self.has_handshake
            && !self.is_unreadable
            && self.from_client.is_empty()
            && bytes.first() == Some(&TLS_HANDSHAKE)
        {
            static ONCE: Once = Once::new();
            ONCE.call_once(|| {
                warn("a client uses TLS; such connections are forwarded but not recorded")
            });
        }
        let partial = std::mem::take(&mut self.from_client);
        self.from_client = self.split(partial, bytes, |this, frame| this.on_request(frame, us));
    }

    pub(super) fn on_server_bytes(&mut self, bytes: &[u8], us: u64) -> Vec<Exchange> {
        let (partial, mut exchanges) = (std::mem::take(&mut self.from_server), Vec::new());
        self.from_server = self.split(partial, bytes, |this, frame| {
            this.on_response(frame, us)
                .map(|exchange| exchanges.extend(exchange))
        });
        exchanges
    }

    /// Passes on each complete frame, and returns the rest.
    fn split(
        &mut self,
        mut all: Vec<u8>,
        bytes: &[u8],
        mut on_frame: impl FnMut(&mut Self, &[u8]) -> Result<(), Malformed>,
    ) -> Vec<u8> {
        all.extend_from_slice(bytes);
        let mut rest = &all[..];
        while let Some((length, body)) = rest.split_first_chunk().filter(|_| !self.is_unreadable) {
            let length = u32::from_be_bytes(*length) as usize;
            self.is_unreadable = length
                > if self.has_handshake {
                    REPLY_BYTES_MAX
                } else {
                    HANDSHAKE_BYTES_MAX
                };
            let Some(frame) = body.get(..length) else {
                break;
            };
            self.is_unreadable = self.is_unreadable || on_frame(self, frame).is_err();
            rest = &body[length..];
        }
        all.drain(..all.len() - if self.is_unreadable { 0 } else { rest.len() });
        all
    }

    fn on_request(&mut self, frame: &[u8], us: u64) -> Result<(), Malformed> {
        if !std::mem::replace(&mut self.has_handshake, true) {
            return Ok(());
        }
        let mut reader = JuteReader::new(frame);
        let (xid, opcode) = (reader.i32()?, reader.i32()?);
        if matches!(opcode, opcode::PING | opcode::AUTH | opcode::SASL) {
            return Ok(());
        }
        let (form, ops) = match Request::decode_of_keeper(opcode, reader.rest()) {
            Ok(Request::Multi(ops)) => (Form::Multi, ops.iter().map(|op| observe(&op)).collect()),
            Ok(Request::MultiRead(ops)) => {
                (Form::MultiRead, ops.iter().map(|op| observe(&op)).collect())
            }
            Ok(Request::CloseSession) => (Form::Close, Vec::new()),
            request => (Form::Single, vec![request.ok().as_ref().and_then(observe)]),
        };
        self.pending.push_back(Pending {
            xid,
            opcode,
            exchange: Exchange {
                sent_us: us,
                form,
                ops,
                ..Exchange::default()
            },
        });
        Ok(())
    }

    fn on_response(&mut self, frame: &[u8], us: u64) -> Result<Option<Exchange>, Malformed> {
        let Some((session, _)) = self.session else {
            let ConnectResponse {
                session,
                timeout_ms,
                ..
            } = ConnectResponse::decode(frame)?;
            self.session =
                (session != 0 && timeout_ms > 0).then(|| (session, timeout_ms as u64 * 1000));
            return Ok(self.session.map(|_| Exchange {
                session,
                sent_us: us,
                replied_us: us,
                ..Exchange::default()
            }));
        };
        let mut reader = JuteReader::new(frame);
        let ReplyHeader { xid, zxid, err } = ReplyHeader::decode(&mut reader)?;
        let at = (xid != xid::NOTIFICATION)
            .then(|| self.pending.iter().position(|pending| pending.xid == xid))
            .flatten();
        let Some(Pending {
            opcode,
            mut exchange,
            ..
        }) = at.and_then(|at| self.pending.remove(at))
        else {
            return Ok(None);
        };
        match op_results(opcode, exchange.ops.len(), err, reader.rest()) {
            Ok(results) => exchange
                .ops
                .iter_mut()
                .zip(results)
                .for_each(|(seen, result)| {
                    seen.iter_mut().for_each(|seen| add_result(seen, &result))
                }),
            Err(Malformed) => exchange.ops.fill_with(|| None),
        }
        if exchange.form == Form::Close {
            (self.session, self.is_unreadable) = (None, true);
        }
        Ok(Some(Exchange {
            session,
            zxid,
            replied_us: us,
            ..exchange
        }))
    }
}

/// Returns the operation of a request, or `None` if a trace cannot express it.
fn observe(request: &Request<'_>) -> Option<ObservedOp> {
    let path = request.path()?;
    let (op, size) = (
        |kind| TraceOp::new(kind, path),
        |data: &Option<&[u8]>| data.map_or(0, <[u8]>::len) as u32,
    );
    let conditional = |kind, version: &i32| TraceOp {
        if_version: Some(*version).filter(|version| *version != -1),
        ..op(kind)
    };
    let read = |kind, watch: &bool| TraceOp {
        watch: *watch,
        ..op(kind)
    };
    let create = |kind, CreateRequest { data, mode, .. }: &CreateRequest<'_>| TraceOp {
        size: size(data),
        ephemeral: mode.is_ephemeral(),
        sequential: mode.is_sequential(),
        ..op(kind)
    };
    let op = match request {
        Request::Create(node) => create(OpKind::Create, node),
        // The server deletes containers and TTL nodes at times of its own. A replay deletes them
        // where the recording shows them gone.
        Request::Create2(node) | Request::CreateContainer(node) | Request::CreateTtl(node, _) => {
            create(OpKind::Create2, node)
        }
        Request::Delete { version, .. } => conditional(OpKind::Delete, version),
        Request::Check { version, .. } => conditional(OpKind::Check, version),
        Request::SetData { data, version, .. } => TraceOp {
            size: size(data),
            ..conditional(OpKind::Set, version)
        },
        Request::Exists { watch, .. } => read(OpKind::Exists, watch),
        Request::GetData { watch, .. } => read(OpKind::Get, watch),
        Request::GetChildren { watch, .. } => read(OpKind::List, watch),
        Request::GetChildren2 { watch, .. }
        | Request::Extension(
            ExtensionRequest::FilteredList {
                watch,
                filter: ChildFilter::All,
                ..
            }
            | ExtensionRequest::ListWithStatsAndData {
                watch,
                filter: ChildFilter::All,
                ..
            },
        ) => read(OpKind::List2, watch),
        Request::GetAcl { .. } => op(OpKind::GetAcl),
        Request::SetAcl { .. } => op(OpKind::SetAcl),
        Request::Sync { .. } => op(OpKind::Sync),
        Request::AddWatch { mode, .. } => TraceOp {
            watch_type: *mode,
            ..op(OpKind::AddWatch)
        },
        Request::CheckWatches { kind, .. } => TraceOp {
            watch_type: *kind,
            ..op(OpKind::CheckWatches)
        },
        Request::RemoveWatches { kind, .. } => TraceOp {
            watch_type: *kind,
            ..op(OpKind::RemoveWatches)
        },
        _ => return None,
    };
    Some(op.into())
}

fn add_result(seen: &mut ObservedOp, (code, response): &(Code, Response<'_>)) {
    seen.op.code = code.0;
    match response {
        Response::Path(path) | Response::Created(path, _) if seen.op.sequential => {
            seen.set_created_path(path)
        }
        Response::Stat(stat) | Response::Data(_, stat) if seen.op.kind != OpKind::SetAcl => {
            (seen.version, seen.op.size) = (Some(stat.version), stat.data_length as u32);
        }
        Response::Names(names) | Response::Children(names, _) | Response::Listing { names, .. } => {
            seen.names = Some(names.iter().map(String::from).collect());
        }
        _ => {}
    }
}
