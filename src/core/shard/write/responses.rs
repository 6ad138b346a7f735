//! Builds the responses to submitted requests, from their transactions or from the sequencer's
//! messages.

use super::submits::{CompletionQueue, DeferredResponse};
use crate::handoff::committed::{BatchTimes, TxnOutcome};
use crate::handoff::message::op::BARRIER;
use crate::handoff::message::{SequencerResponse, SessionParams};
use crate::shard::connection::conn::{ClientConn, ConnPhase, QueuedRequest, SubmittedRequest};
use crate::shard::context::ShardContext;
use crate::shard::session::handshakes::Handshakes;
use falconer_tree::{OpResult, SessionRecord, path};
use falconer_wire::code::Code;
use falconer_wire::jute;
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};

impl CompletionQueue {
    /// Responds to the request whose transaction was just applied, and schedules the connection to
    /// resume.
    #[inline]
    pub(crate) fn complete(
        &mut self,
        cx: &mut ShardContext,
        handshakes: &mut Handshakes,
        conn: &mut ClientConn,
        txn: &ArchivedTxn<'_>,
        step: TxnOutcome<'_>,
        times: Option<&BatchTimes>,
    ) {
        let Some(submitted) = cx.take_submitted(conn, txn.origin.sequence.to_native()) else {
            return;
        };
        let SubmittedRequest {
            xid,
            opcode: op,
            at_us,
            ..
        } = submitted;
        cx.scheduler
            .check_charged_cost(&submitted, step.changes.len());
        if let Some(times) = times {
            cx.metrics
                .meter
                .written(at_us, submitted.admission_us, times);
        }
        let zxid = txn.zxid.to_native();
        cx.actions.attach_output(conn);
        let out = &mut conn.output.frames;
        match &txn.op {
            _ if step.has_skipped => return cx.on_out_of_order_response(conn),
            ArchivedOp::CreateSession { .. } | ArchivedOp::AttachSession { .. }
                if conn.phase == ConnPhase::Attaching =>
            {
                cx.metrics.stats.counters.sessions_resumed += u64::from(conn.session.id() != 0);
                match step.session {
                    Some(&SessionRecord {
                        timeout_ms,
                        password,
                        ..
                    }) => {
                        handshakes.on_attached(
                            cx,
                            conn,
                            txn.session.to_native(),
                            SessionParams {
                                timeout_ms,
                                password,
                            },
                        );
                    }
                    None => cx.send_session_expired(conn),
                }
            }
            ArchivedOp::Error { .. } if conn.phase == ConnPhase::Attaching => {
                cx.send_session_expired(conn)
            }
            ArchivedOp::Error { code } => {
                response::reply(out, xid, zxid, code.to_native());
                cx.metrics
                    .stats
                    .counters
                    .count_failed_write(code.to_native());
            }
            ArchivedOp::MultiError { codes } => {
                let codes = codes.iter().map(|c| c.to_native());
                response::multi_refused(out, xid, zxid, codes.clone());
                for code in codes {
                    cx.metrics.stats.counters.count_failed_write(code);
                }
            }
            ArchivedOp::Multi(changes) => {
                let mark = response::begin_reply(out, xid, zxid, Code::OK);
                for (change, result) in changes.iter().zip(step.results) {
                    response::multi_header(out, result_type_in_multi(change), false, Code::OK.0);
                    encode_result(out, change, result);
                }
                response::multi_end(out);
                response::end_frame(out, mark);
            }
            ArchivedOp::Change(change) => {
                let mark = response::begin_reply(out, xid, zxid, Code::OK);
                encode_result(out, change, &step.results[0]);
                response::end_frame(out, mark);
            }
            ArchivedOp::MembersSettled => {
                let mark = response::begin_reply(out, xid, zxid, Code::OK);
                let config = cx
                    .state
                    .find(path::CONFIG)
                    .expect("the config node cannot be deleted");
                jute::write_buffer(out, config.data());
                config.stat().encode(out);
                response::end_frame(out, mark);
            }
            ArchivedOp::Replace if let OpResult::Error(code) = step.results[0] => {
                response::reply(out, xid, zxid, code);
                cx.metrics.stats.counters.count_failed_write(code);
            }
            ArchivedOp::CloseSession | ArchivedOp::Replace => {
                response::reply(out, xid, zxid, Code::OK);
                cx.metrics.on_response(conn, xid, op, zxid, at_us);
                return cx.close(conn);
            }
            ArchivedOp::CreateSession { .. }
            | ArchivedOp::AttachSession { .. }
            | ArchivedOp::NewEpoch { .. }
            | ArchivedOp::Admit { .. }
            | ArchivedOp::Identify { .. }
            | ArchivedOp::Members { .. } => return cx.on_out_of_order_response(conn),
        }
        cx.metrics.on_response(conn, xid, op, zxid, at_us);
        cx.metrics
            .sample_write(conn, &submitted, times, || first_path(txn));
        self.resume_later(conn.id);
    }

    pub(crate) fn send_deferred(
        &mut self,
        cx: &mut ShardContext,
        handshakes: &mut Handshakes,
        conn: &mut ClientConn,
        message: &DeferredResponse,
    ) {
        let Some(submitted) = cx.take_submitted(conn, message.sequence) else {
            return;
        };
        let SubmittedRequest {
            xid,
            opcode: op,
            at_us,
            echo_bytes,
            ..
        } = submitted;
        let echo = conn.take_held(echo_bytes);
        let zxid = cx.applied;
        match message.what {
            SequencerResponse::Synced if op == BARRIER => return self.resume_later(conn.id),
            SequencerResponse::Drop => return cx.close(conn),
            SequencerResponse::Attached { session, terms } => {
                cx.metrics.stats.counters.sessions_resumed += u64::from(conn.session.id() != 0);
                handshakes.on_attached(cx, conn, session, terms);
            }
            SequencerResponse::Closed => {
                response::reply(&mut conn.output.frames, xid, zxid, Code::OK);
                cx.metrics.on_response(conn, xid, op, zxid, at_us);
                return cx.close(conn);
            }
            SequencerResponse::Refused {
                code: Code::QUOTA_EXCEEDED,
            } if conn.phase == ConnPhase::Attaching => {
                return cx.close_at_session_limit(conn, cx.config.bounds.sessions_max);
            }
            SequencerResponse::Refused { .. } if conn.phase == ConnPhase::Attaching => {
                return cx.close(conn);
            }
            SequencerResponse::Refused { code } => {
                response::reply(&mut conn.output.frames, xid, zxid, code);
                cx.metrics.stats.counters.count_failed_write(code);
            }
            SequencerResponse::Synced => {
                let mark = response::begin_reply(&mut conn.output.frames, xid, zxid, Code::OK);
                conn.output.frames.extend_from_slice(&echo);
                response::end_frame(&mut conn.output.frames, mark);
            }
        }
        cx.metrics.on_response(conn, xid, op, zxid, at_us);
        cx.metrics.report_if_slow(conn, &submitted, None, || "");
        self.resume_later(conn.id);
    }
}

impl ShardContext {
    /// Pops the connection's oldest pending request if it has sequence number `wanted`. A closing
    /// connection has none, and an open read-only one has abandoned its request for a session.
    fn take_submitted(&mut self, conn: &mut ClientConn, sequence: u32) -> Option<SubmittedRequest> {
        if conn.phase == ConnPhase::Closing
            || (conn.session.is_read_only() && conn.phase == ConnPhase::Open)
        {
            return None;
        }
        let Some(QueuedRequest::Submitted(submitted)) =
            conn.pending.pop_front_if(|request| matches!(request, QueuedRequest::Submitted(submitted) if submitted.sequence == sequence))
        else {
            self.on_out_of_order_response(conn);
            return None;
        };
        self.scheduler.on_completed(conn, submitted.cost);
        Some(submitted)
    }

    /// Closes the connection after an out-of-order response, so that the client cannot match it to
    /// the wrong request. A remote leader is not trusted to keep the order; on a standalone server
    /// this is a bug.
    fn on_out_of_order_response(&mut self, conn: &mut ClientConn) {
        assert!(
            !self.config.is_standalone,
            "out-of-order response on connection {:?}",
            conn.id
        );
        tracing::error!(
            address = %conn.peer,
            "closing connection: out-of-order response from the leader"
        );
        self.metrics.stats.answers_astray += 1;
        self.close(conn);
    }
}

/// Returns the first path that a transaction affects, or an empty string.
fn first_path<'a>(txn: &'a ArchivedTxn<'_>) -> &'a str {
    match &txn.op {
        ArchivedOp::Change(change) => path_of(change),
        ArchivedOp::Multi(changes) => changes.first().map_or("", path_of),
        ArchivedOp::MembersSettled => path::CONFIG,
        _ => "",
    }
}

fn path_of<'a>(change: &'a ArchivedChange<'_>) -> &'a str {
    match change {
        ArchivedChange::Create { path, .. }
        | ArchivedChange::CreateSkipped { path }
        | ArchivedChange::Delete { path, .. }
        | ArchivedChange::DeleteTree { path, .. }
        | ArchivedChange::SetData { path, .. }
        | ArchivedChange::SetAcl { path, .. } => path,
        ArchivedChange::Check | ArchivedChange::DeleteSkipped => "",
    }
}

/// Encodes the result record of a successful change.
fn encode_result(out: &mut Vec<u8>, change: &ArchivedChange<'_>, result: &OpResult) {
    if let ArchivedChange::Create { path, .. } | ArchivedChange::CreateSkipped { path } = change {
        jute::write_string(out, path);
    }
    match result {
        OpResult::Created { stat: Some(stat) }
        | OpResult::DataSet { stat }
        | OpResult::AclSet { stat } => stat.encode(out),
        OpResult::Created { stat: None } | OpResult::Deleted | OpResult::Checked => {}
        OpResult::Error(code) => unreachable!("successful change has error code {code}"),
    }
}

/// Returns the result type within a multi response. All creates that return a Stat use create2
/// (T03). Extensions use the type of the standard operation they extend, so that clients can decode
/// the record.
fn result_type_in_multi(change: &ArchivedChange<'_>) -> i32 {
    match change {
        ArchivedChange::Create {
            with_stat: false, ..
        }
        | ArchivedChange::CreateSkipped { .. } => opcode::CREATE,
        ArchivedChange::Create { .. } => opcode::CREATE2,
        ArchivedChange::Delete { .. }
        | ArchivedChange::DeleteTree { .. }
        | ArchivedChange::DeleteSkipped => opcode::DELETE,
        ArchivedChange::SetData { .. } => opcode::SET_DATA,
        // Never part of a multi that Falconer prepares.
        ArchivedChange::SetAcl { .. } => opcode::SET_ACL,
        ArchivedChange::Check => opcode::CHECK,
    }
}
