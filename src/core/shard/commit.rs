//! Handles the pipeline's output: committed batches, and responses that have no transaction.
//!
//! Batches are applied in order and none is skipped. A transaction's watch events are sent before its response.

use super::conn::{ClientConn, ConnPhase, QueuedRequest, SubmittedRequest};
use super::sampler::shortened;
use super::{DeferredResponse, Shard};
use crate::conn_id::ConnId;
use crate::handoff::committed::{BatchTimes, CommittedBatch, TxnOutcome};
use crate::handoff::message::op::BARRIER;
use crate::handoff::message::{FromSequencer, SequencerResponse, SessionParams};
use crate::tree::{OpResult, SessionRecord, TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::jute;
use falconer_wire::operation::Operation;
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedOrigin, ArchivedTxn, Origin};
use std::sync::Arc;

impl Shard {
    /// Applies a committed batch: sends each transaction's watch events and then its response, and finally advances the view of the tree.
    /// Responses emitted before the batch must already have been passed to `down`, because some belong between its transactions.
    pub fn apply(&mut self, committed: &Arc<CommittedBatch>) {
        for (index, (txn, step)) in committed.steps().enumerate() {
            if let Some(view) = step.before {
                self.advance_view(view);
            }
            let asker = self.is_own(&txn.origin).then(|| ConnId(txn.origin.conn.to_native()));
            let own = asker.is_some() && txn.origin.sequence != Origin::NO_REQUEST;
            self.applied = txn.zxid.to_native();
            match &txn.op {
                ArchivedOp::CloseSession => self.detach_session(txn.session.to_native(), true, asker),
                ArchivedOp::AttachSession { .. } | ArchivedOp::CreateSession { .. } => {
                    self.detach_session(txn.session.to_native(), false, asker);
                }
                _ => {}
            }
            let told = if self.watches.is_empty() { 0 } else { self.fire(committed, index) };
            if let Some(audit) = &mut self.audit {
                if own {
                    audit.settled(ConnId(txn.origin.conn.to_native()), txn.origin.sequence.to_native(), &txn.op);
                }
                if self.config.shard == 0 && matches!(txn.op, ArchivedOp::CloseSession) {
                    step.changes.iter().for_each(|change| audit.ends_with(txn.session.to_native(), committed.path(change)));
                }
            }
            if own {
                let id = ConnId(txn.origin.conn.to_native());
                self.with_conn(id, |replica, conn| {
                    conn.told = told;
                    replica.behind_events(conn, |replica, conn| replica.complete(conn, txn, step, committed.times()));
                });
            }
            if matches!(txn.op, ArchivedOp::Replace) && step.results[0] == OpResult::Checked {
                self.reset_sessions();
            }
            self.scheduler.changes += step.changes.len() as u64;
            self.release_deferred();
        }
        if let Some(times) = committed.times() {
            self.meter.passed(times, self.now_us);
        }
        self.advance_view(committed.view());
        if self.parked.iter().any(|(zxid, _)| *zxid <= self.applied) {
            self.unpark();
        }
    }

    /// Switches reads to `view` and resumes the connections that received a response, whose next requests must see those writes.
    fn advance_view(&mut self, view: &Arc<TreeView>) {
        self.state = view.clone();
        self.resume_completed();
    }

    fn resume_completed(&mut self) {
        while !self.resumable.is_empty() {
            for id in std::mem::take(&mut self.resumable) {
                self.with_conn(id, |replica, conn| replica.run(conn));
            }
            for message in std::mem::take(&mut self.behind_reads) {
                self.release(message);
            }
        }
    }

    fn is_own(&self, origin: &ArchivedOrigin) -> bool {
        origin.boot == self.config.boot && origin.server == self.config.server && origin.shard == self.config.shard
    }

    /// Closes the connection of a session that has ended or moved, unless that connection made the request.
    fn detach_session(&mut self, session: i64, ended: bool, asker: Option<ConnId>) {
        if ended {
            self.sessions_per_address.remove(session);
        }
        let Some(&id) = self.sessions.get(&session).filter(|id| asker != Some(**id)) else { return };
        self.with_conn(id, |replica, conn| {
            let why = if ended { "expired or was closed elsewhere" } else { "moved to another connection" };
            tracing::info!(address = %conn.peer, session = %format_args!("0x{session:x}"), "closing connection: session {why}");
            replica.close(conn);
        });
    }

    /// Responds to the request whose transaction was just applied, and schedules the connection to resume.
    fn complete(&mut self, conn: &mut ClientConn, txn: &ArchivedTxn<'_>, step: TxnOutcome<'_>, times: Option<&BatchTimes>) {
        let Some(submitted) = self.take_submitted(conn, txn.origin.sequence.to_native()) else { return };
        let SubmittedRequest { xid, opcode: op, at_us, price, .. } = submitted;
        self.check_charged_cost(&submitted, step.changes.len());
        if let Some(times) = times {
            self.meter.written(times.ordered_us.saturating_sub(at_us));
        }
        let zxid = txn.zxid.to_native();
        self.attach_output_buffer(conn);
        let out = &mut conn.output;
        match &txn.op {
            _ if step.has_skipped => return self.on_out_of_order_response(conn),
            ArchivedOp::CreateSession { .. } | ArchivedOp::AttachSession { .. } if conn.phase == ConnPhase::Attaching => {
                self.stats.sessions_resumed += u64::from(conn.session != 0);
                match step.session {
                    Some(&SessionRecord { timeout_ms, password, .. }) => {
                        self.attached(conn, txn.session.to_native(), SessionParams { timeout_ms, password });
                    }
                    None => self.refuse_session(conn),
                }
            }
            ArchivedOp::Error { .. } if conn.phase == ConnPhase::Attaching => self.refuse_session(conn),
            ArchivedOp::Error { code } => {
                response::reply(out, xid, zxid, code.to_native());
                self.stats.writes_refused.count(code.to_native());
            }
            ArchivedOp::MultiError { codes } => {
                let codes = codes.iter().map(|c| c.to_native());
                response::multi_refused(out, xid, zxid, codes.clone());
                codes.for_each(|code| self.stats.writes_refused.count(code));
            }
            ArchivedOp::Multi(changes) => {
                let mark = response::begin_reply(out, xid, zxid, Code::OK);
                for (change, result) in changes.iter().zip(step.results) {
                    response::multi_header(out, multi_kind(change), false, Code::OK.0);
                    result_body(out, change, result);
                }
                response::multi_end(out);
                response::end_frame(out, mark);
            }
            ArchivedOp::Change(change) => {
                let mark = response::begin_reply(out, xid, zxid, Code::OK);
                result_body(out, change, &step.results[0]);
                response::end_frame(out, mark);
            }
            ArchivedOp::MembersSettled => {
                let mark = response::begin_reply(out, xid, zxid, Code::OK);
                let config = self.state.find(path::CONFIG).expect("the config node cannot be deleted");
                jute::write_buffer(out, config.data());
                config.stat().encode(out);
                response::end_frame(out, mark);
            }
            ArchivedOp::Replace if let OpResult::Error(code) = step.results[0] => {
                response::reply(out, xid, zxid, code);
                self.stats.writes_refused.count(code);
            }
            ArchivedOp::CloseSession | ArchivedOp::Replace => {
                response::reply(out, xid, zxid, Code::OK);
                self.record_response(conn, xid, op, at_us);
                return self.close(conn);
            }
            ArchivedOp::CreateSession { .. }
            | ArchivedOp::AttachSession { .. }
            | ArchivedOp::NewEpoch { .. }
            | ArchivedOp::Admit { .. }
            | ArchivedOp::Identify { .. }
            | ArchivedOp::Members { .. } => return self.on_out_of_order_response(conn),
        }
        self.record_response(conn, xid, op, at_us);
        if self.sampler.is_slow(self.now_us.saturating_sub(at_us)) {
            self.keep_slow(conn, Operation::of(op), shortened(subject(txn)), at_us, price, times.copied());
        }
        self.resumable.push(conn.id);
    }

    /// Pops the connection's oldest pending request if it has sequence number `wanted`. A closing connection has none.
    fn take_submitted(&mut self, conn: &mut ClientConn, wanted: u32) -> Option<SubmittedRequest> {
        if conn.phase == ConnPhase::Closing {
            return None;
        }
        let Some(QueuedRequest::Submitted(submitted)) =
            conn.pending.front().filter(|p| matches!(p, QueuedRequest::Submitted(s) if s.sequence == wanted))
        else {
            self.on_out_of_order_response(conn);
            return None;
        };
        let submitted = *submitted;
        conn.pending.pop_front();
        self.stats.outstanding -= 1;
        self.done(conn, submitted.price);
        Some(submitted)
    }

    /// Closes the connection after an out-of-order response, so that the client cannot match it to the wrong request. A remote leader is
    /// not trusted to keep the order; on a standalone server this is a bug.
    fn on_out_of_order_response(&mut self, conn: &mut ClientConn) {
        assert!(!self.config.alone, "out-of-order response on connection {:?}", conn.id);
        tracing::error!(address = %conn.peer, "closing connection: out-of-order response from the leader");
        self.stats.answers_astray += 1;
        self.close(conn);
    }

    /// Handles a message from the sequencer that is not a transaction.
    pub fn down(&mut self, message: FromSequencer) {
        match message {
            FromSequencer::Route { number, open } => self.on_leader_generation(number, open),
            FromSequencer::Left { session, ended, asker } => self.detach_session(session, ended, asker),
            FromSequencer::Answer { conn, sequence, after, what } => {
                self.deferred.push_back(DeferredResponse { conn, sequence, after, what });
                self.release_deferred();
                self.resume_completed();
            }
        }
    }

    fn release_deferred(&mut self) {
        let applied = self.applied;
        while let Some(message) = self.deferred.pop_front_if(|m| m.after <= applied) {
            self.release(message);
        }
    }

    /// Delivers a due response, unless earlier reads are waiting for the view to advance.
    fn release(&mut self, message: DeferredResponse) {
        if self.conn_mut(message.conn).is_some_and(|conn| conn.reads_next()) {
            return self.behind_reads.push_back(message);
        }
        self.with_conn(message.conn, |replica, conn| replica.behind_events(conn, |replica, conn| replica.send_deferred(conn, &message)));
    }

    fn send_deferred(&mut self, conn: &mut ClientConn, message: &DeferredResponse) {
        let Some(submitted) = self.take_submitted(conn, message.sequence) else { return };
        let SubmittedRequest { xid, opcode: op, at_us, echo_bytes, .. } = submitted;
        let echo = conn.take_held(echo_bytes);
        let zxid = self.applied;
        match message.what {
            SequencerResponse::Synced if op == BARRIER => return self.resumable.push(conn.id),
            SequencerResponse::Drop => return self.close(conn),
            SequencerResponse::Attached { session, terms } => {
                self.stats.sessions_resumed += u64::from(conn.session != 0);
                self.attached(conn, session, terms);
            }
            SequencerResponse::Closed => {
                response::reply(&mut conn.output, xid, zxid, Code::OK);
                self.record_response(conn, xid, op, at_us);
                return self.close(conn);
            }
            SequencerResponse::Refused { code: Code::QUOTA_EXCEEDED } if conn.phase == ConnPhase::Attaching => {
                let all = self.config.bounds.sessions_max;
                return self.refuse_another_session(conn, &all.to_string());
            }
            SequencerResponse::Refused { .. } if conn.phase == ConnPhase::Attaching => return self.close(conn),
            SequencerResponse::Refused { code } => {
                if let Some(audit) = &mut self.audit {
                    audit.refused(conn.id, message.sequence);
                }
                response::reply(&mut conn.output, xid, zxid, code);
                self.stats.writes_refused.count(code);
            }
            SequencerResponse::Synced => {
                let mark = response::begin_reply(&mut conn.output, xid, zxid, Code::OK);
                conn.output.extend_from_slice(&echo);
                response::end_frame(&mut conn.output, mark);
            }
        }
        self.record_response(conn, xid, op, at_us);
        self.resumable.push(conn.id);
    }
}

/// Returns the first path that a transaction affects, or an empty string.
fn subject<'a>(txn: &'a ArchivedTxn<'_>) -> &'a str {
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
fn result_body(out: &mut Vec<u8>, change: &ArchivedChange<'_>, result: &OpResult) {
    if let ArchivedChange::Create { path, .. } | ArchivedChange::CreateSkipped { path } = change {
        jute::write_string(out, path);
    }
    match result {
        OpResult::Created { stat: Some(stat) } | OpResult::DataSet { stat } | OpResult::AclSet { stat } => stat.encode(out),
        OpResult::Created { stat: None } | OpResult::Deleted | OpResult::Checked => {}
        OpResult::Error(code) => unreachable!("successful change has error code {code}"),
    }
}

/// Returns the result type within a multi response. All creates that return a Stat use create2 (T03). Extensions use the type of the
/// standard operation they extend, so that clients can decode the record.
fn multi_kind(change: &ArchivedChange<'_>) -> i32 {
    match change {
        ArchivedChange::Create { with_stat: false, .. } | ArchivedChange::CreateSkipped { .. } => opcode::CREATE,
        ArchivedChange::Create { .. } => opcode::CREATE2,
        ArchivedChange::Delete { .. } | ArchivedChange::DeleteTree { .. } | ArchivedChange::DeleteSkipped => opcode::DELETE,
        ArchivedChange::SetData { .. } => opcode::SET_DATA,
        // Never part of a multi that Falconer prepares.
        ArchivedChange::SetAcl { .. } => opcode::SET_ACL,
        ArchivedChange::Check => opcode::CHECK,
    }
}
