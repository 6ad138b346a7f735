//! The leader turns requests into transactions. Those that concern sessions are in `sessions`.
//!
//! A write that fails validation also gets a zxid. The sequencer therefore needs no result of
//! the validation, which the `executor` does later.

use super::leadership::Leader;
use crate::acl::identities::Identities;
use crate::cost;
use crate::executor::{ClientWrite, OrderedOp, TxnHeader};
use crate::handoff::message::{LocalSessionInfo, SequencerResponse, SubmitRequest, op};
use crate::prepare::Requester;
use crate::sequencer::context::{Now, SequencerContext};
use falconer_tree::TreeView;
use falconer_wire::code::Code;
use falconer_wire::data_format;
use falconer_wire::extension::opcode::{LEAD, REMOVE_RECURSIVE, REPLACE, TRY_REMOVE};
use falconer_wire::mutant;
use falconer_wire::request::{MultiShape, Request, opcode};
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

impl Leader {
    /// Orders a request as the leader.
    pub(crate) fn submit(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        now: Now<'_>,
    ) {
        self.forget_upgraded(cx, origin.server, submit);
        if let Some(ids) = submit.ids {
            cx.record_identities(origin, submit, ids, now.state, self.is_local(submit));
        }

        // The sender may have promised a newer version to a candidate that lost.
        if submit.body.len() > falconer_wire::limits::FRAME_BYTES_BASIC_MAX
            && cx.zab.data_format() < data_format::LARGE_TRANSACTIONS
        {
            return self.respond(
                cx,
                origin,
                SequencerResponse::Refused {
                    code: Code::BAD_ARGUMENTS,
                },
            );
        }

        // Every server must apply what is committed, so this is the last point at which a write can
        // be rejected for lack of space.
        let exceeds_disk = cx.zab.lacks_disk_space() && grows(submit);
        let exceeds_memory =
            || cx.memory.is_full() && grows(submit) && !only_overwrites(submit, now.state);
        if exceeds_disk || exceeds_memory() {
            return self.respond(
                cx,
                origin,
                SequencerResponse::Refused {
                    code: Code::SYSTEM_ERROR,
                },
            );
        }

        match submit.opcode {
            op::CREATE_SESSION => self.create_session(cx, origin, submit.body, now),
            op::ATTACH_SESSION => self.attach_session(cx, origin, submit, now),
            op::FORGET => cx.clients.forget_of(origin.server, submit.session),
            // A late request of a former connection, or one behind a dropped request, would break
            // the order of the session's writes (G6).
            _ if !self.owns(cx, origin, submit, now.state)
                || cx.clients.is_dropped(submit.session, origin) =>
            {
                self.respond(cx, origin, SequencerResponse::Drop);
            }
            opcode::SYNC | op::BARRIER => self.respond_after_barrier(cx, origin),
            LEAD | op::LEADS => {
                self.on_transfer_leadership(cx, origin, submit, now.state, now.wall_ms)
            }
            REPLACE => self.replace(cx, origin, submit.session, now.state, now.wall_ms),
            opcode::CLOSE_SESSION => {
                self.deadlines.remove(submit.session);
                self.close_session(cx, submit.session, *origin, now.state, now.wall_ms);
            }
            _ => self.write(cx, origin, submit, now),
        }
    }

    /// Returns the identities of the request's client. If they were evicted, closes the connection;
    /// the next one resends them.
    pub(crate) fn identities_or_drop(
        &mut self,
        cx: &mut SequencerContext,
        session: i64,
        origin: &Origin,
    ) -> Option<Arc<Identities>> {
        let ids = cx.clients.identities(session, origin);
        if ids.is_none() {
            cx.clients.drop_connection(session, origin);
            self.respond(cx, origin, SequencerResponse::Drop);
        }
        ids
    }

    /// Returns whether the session exists, globally or on the request's server, and this connection
    /// owns it.
    fn owns(
        &self,
        cx: &SequencerContext,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        state: &TreeView,
    ) -> bool {
        cx.owners.owner(submit.session, state).map_or_else(
            || self.is_local(submit),
            |owner| owner.is_connection_of(origin),
        )
    }

    /// Gives a write its zxid, and queues it for the executor.
    fn write(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        now: Now<'_>,
    ) {
        // An ephemeral node that follows its session's close would never be deleted.
        if cx.owners.is_closing(submit.session) {
            let zxid = cx.next_zxid();
            return cx.propose(
                zxid,
                now.wall_ms,
                submit.session,
                origin,
                OrderedOp::Error(Code::SESSION_EXPIRED),
            );
        }

        // Cloning the identities takes two atomic operations, which most writes avoid.
        if !cx.clients.is_logged(submit.session, origin, now.wall_ms) {
            let Some(ids) = self.identities_or_drop(cx, submit.session, origin) else {
                return;
            };
            cx.log_identity(submit.session, &ids, now.wall_ms);
        }

        let decode = || {
            Request::decode(submit.opcode, submit.body).expect("request was validated on arrival")
        };

        // The session must be in the log before a node that it owns.
        let local = submit
            .local
            .filter(|_| cx.owners.owner(submit.session, now.state).is_none());
        let upgrading = cx.config.local.upgrading;
        if let Some(LocalSessionInfo { terms, .. }) = local
            && upgrading
            && decode().makes_ephemeral()
        {
            self.upgrade(
                cx,
                &Origin {
                    sequence: Origin::NO_REQUEST,
                    ..*origin
                },
                submit.session,
                terms,
                now,
            );
        }

        let header = TxnHeader {
            zxid: cx.next_zxid(),
            time_ms: now.wall_ms,
            session: submit.session,
            origin: *origin,
        };
        let (multi, nodes) = match submit.opcode {
            opcode::RECONFIG => return self.reconfigure(cx, header, &decode(), now.state),
            opcode::MULTI | REMOVE_RECURSIVE => {
                size_of_request(now.state, submit.session, &decode())
            }
            _ => (None, 0),
        };
        if submit.opcode == opcode::SET_ACL {
            self.last_acl_change = header.zxid;
        }

        let is_large = cx.begin_if_large(header.zxid, nodes);
        let ids = cx.clients.get(submit.session, origin);
        let write = ClientWrite {
            opcode: submit.opcode,
            body: submit.body,
            buffer: submit.buffer,
            multi,
            ids: ids.expect("checked above"),
            owns_nothing: local.is_some() && !upgrading,
            is_large,
        };
        cx.proposals.push_write(header, &write, now.state);
    }

    /// Returns whether a request must wait until more is applied. The sequencer itself checks the
    /// permission for these few, against the applied tree, which must then have every setACL.
    #[inline]
    pub(crate) fn awaits_acls(&self, submit: &SubmitRequest<'_>, applied: Zxid) -> bool {
        self.last_acl_change > applied
            && matches!(submit.opcode, opcode::RECONFIG | LEAD | op::LEADS | REPLACE)
    }

    /// Proposes the requested membership, or the reason for rejecting it.
    fn reconfigure(
        &mut self,
        cx: &mut SequencerContext,
        header: TxnHeader,
        request: &Request<'_>,
        state: &TreeView,
    ) {
        let Request::Reconfig(request) = request else {
            unreachable!("the opcode is that of a reconfig")
        };
        let TxnHeader {
            zxid,
            time_ms,
            session,
            origin,
        } = header;
        let ids = cx.clients.identities(session, &origin);
        let ids = ids.expect("the caller has checked");
        let requester = Requester::new(session, &ids, time_ms, false);
        match self.validate_reconfig(cx, state, &requester, request) {
            Ok(members) => {
                self.propose_members(cx, zxid, time_ms, members, Some((session, origin)))
            }
            Err(code) => cx.proposals.push(header, OrderedOp::Error(code)),
        }
    }
}

/// Returns the shape of a multi, and the number of nodes that the request asks for.
fn size_of_request(
    state: &TreeView,
    session: i64,
    request: &Request<'_>,
) -> (Option<MultiShape>, u64) {
    let multi = match request {
        Request::Multi(ops) => Some(ops.shape()),
        _ => None,
    };
    (multi, cost::nodes_asked(state, session, request))
}

impl SequencerContext {
    /// Logs the client's address and user when due, so that the history shows the author of each
    /// write.
    pub(crate) fn log_identity(&mut self, session: i64, ids: &Identities, wall_ms: i64) {
        if self.zab.data_format() >= data_format::IDENTITIES_AND_TREES
            && self.clients.is_due_for_log(session, wall_ms)
        {
            let zxid = self.next_zxid();
            let address = ids
                .address()
                .map_or(String::new(), |address| address.to_canonical().to_string());
            self.propose(
                zxid,
                wall_ms,
                session,
                &Origin::default(),
                OrderedOp::Identify {
                    address: address.into(),
                    user: ids.name().into(),
                },
            );
        }
    }

    /// Proposes the admission of servers with a new disk once they have caught up.
    pub(crate) fn admit_servers(&mut self, wall_ms: i64) {
        while let Some((server, disk_id)) = self.zab.next_admission() {
            tracing::info!(
                peer = server,
                "admitting the new disk of a server that has caught up"
            );
            let zxid = self.next_zxid();
            let op = OrderedOp::Admit {
                server,
                disk_id: disk_id.to_le_bytes(),
            };
            self.propose(zxid, wall_ms, 0, &Origin::default(), op);
        }
    }
}

/// Returns whether a request is rejected while memory or disk space is short. No remedy is: a
/// client needs a session to delete nodes, and a reconfig to remove the server that is short.
fn grows(submit: &SubmitRequest<'_>) -> bool {
    match submit.opcode {
        op::CREATE_SESSION | op::ATTACH_SESSION | opcode::CLOSE_SESSION | op::FORGET => false,
        opcode::RECONFIG => mutant!(ReconfigCountsAsGrowth),
        LEAD | op::LEADS | opcode::SYNC | op::BARRIER => false,
        opcode::MULTI => {
            !matches!(Request::decode(submit.opcode, submit.body), Ok(Request::Multi(ops)) if ops.iter().all(|op| shrinks(op.opcode())))
        }
        opcode => !shrinks(opcode),
    }
}

fn shrinks(opcode: i32) -> bool {
    matches!(
        opcode,
        opcode::DELETE | REMOVE_RECURSIVE | TRY_REMOVE | opcode::CHECK
    )
}

/// Returns whether a request needs disk space but no memory: it leaves no node with more data than
/// that node has in `state`.
fn only_overwrites(submit: &SubmitRequest<'_>, state: &TreeView) -> bool {
    let fits = |request: &Request<'_>| match request {
        Request::SetData { path, data, .. } => {
            data.map_or(0, <[u8]>::len) <= state.find(path).map_or(0, |node| node.data_bytes())
        }
        request => shrinks(request.opcode()),
    };
    match Request::decode(submit.opcode, submit.body) {
        Ok(Request::Multi(ops)) => ops.iter().all(|op| fits(&op)),
        request => request.is_ok_and(|request| fits(&request)),
    }
}
