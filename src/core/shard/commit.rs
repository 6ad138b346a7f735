//! Handles the pipeline's output: committed batches, and responses that have no transaction.
//!
//! Batches are applied in order and none is skipped. A transaction's watch events are sent before its response.

use super::Shard;
use super::conn::{ClientConn, ConnPhase, QueuedRequest, SubmittedRequest};
use super::reads::ChildListCache;
use super::submits::DeferredResponse;
use crate::conn_id::ConnId;
use crate::handoff::committed::{BatchTimes, CommittedBatch, TxnOutcome};
use crate::handoff::message::op::BARRIER;
use crate::handoff::message::{FromSequencer, SequencerResponse, SessionParams};
use crate::tree::{OpResult, SessionRecord, TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::jute;
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedOrigin, ArchivedTxn, Origin};
use std::sync::Arc;

impl Shard {
    /// Applies a committed batch: sends each transaction's watch events and then its response, and finally advances the view of the tree.
    /// Responses emitted before the batch must be passed to `on_sequencer_message` first, because some belong between its transactions.
    pub fn apply(&mut self, committed: &Arc<CommittedBatch>) {
        self.record_history(committed);
        for (index, (txn, step)) in committed.steps().enumerate() {
            committed.prefetch_after(index);
            if let Some(view) = step.before {
                self.advance_view(view);
            }
            let (session, sequence) = (txn.session.to_native(), txn.origin.sequence.to_native());
            let origin = self.is_own(&txn.origin).then(|| ConnId(txn.origin.conn.to_native()));
            let requester = origin.filter(|_| sequence != Origin::NO_REQUEST);
            self.applied = txn.zxid.to_native();
            match &txn.op {
                ArchivedOp::CloseSession => self.detach_session(session, true, origin),
                ArchivedOp::AttachSession { .. } | ArchivedOp::CreateSession { .. } => {
                    requester.into_iter().for_each(|id| self.sessions.end_create(id, Some(session)));
                    self.detach_session(session, false, origin);
                }
                ArchivedOp::NewEpoch { leader } => self.is_on_leader = *leader == self.config.server,
                _ => {}
            }
            let notified = if self.watches().is_empty() { 0 } else { self.fire_watches(committed, index) };
            if self.audit.is_enabled() {
                requester.into_iter().for_each(|id| self.audit.on_applied(id, sequence, &txn.op, step.results));
                if self.config.shard == 0 && matches!(txn.op, ArchivedOp::CloseSession) {
                    step.changes.iter().for_each(|change| self.audit.on_ephemeral_deleted(session, committed.path(change)));
                }
            }
            if let Some(id) = requester {
                self.with_conn(id, |shard, conn| {
                    conn.told = notified;
                    shard.respond_after_events(conn, |shard, conn| shard.complete(conn, txn, step, committed.times()));
                });
            }
            if matches!(txn.op, ArchivedOp::Replace) && step.results[0] == OpResult::Checked {
                self.on_tree_replaced();
            }
            self.scheduler.count_changes(step.changes.len());
            self.release_deferred();
        }
        if let Some(times) = committed.times() {
            self.metrics.meter.passed(times, self.now_us);
        }
        self.advance_view(committed.view());
        if self.handshakes.can_unpark(self.applied) {
            self.unpark_handshakes();
        }
    }

    /// Like [`Shard::apply`], for a shard that never has clients and so needs only the new view.
    pub fn follow(&mut self, committed: &Arc<CommittedBatch>) {
        if committed.batch().is_some_and(|batch| batch.replaces_tree()) {
            return self.apply(committed);
        }
        self.applied = committed.view().applied();
        self.advance_view(committed.view());
    }

    /// Switches to the newer state from another server's snapshot. Closes all connections, because the watch events and responses of the
    /// skipped transactions are lost.
    pub fn replace_state(&mut self, state: Arc<TreeView>) {
        self.on_tree_replaced();
        self.completions.drop_deferred();
        self.history.reset();
        (self.applied, self.state) = (state.applied(), state);
    }

    fn on_tree_replaced(&mut self) {
        self.evict();
        self.sessions.clear_addresses();
        self.replays.on_tree_replaced();
        self.children_cache = ChildListCache::default();
    }

    /// Switches reads to `view` and resumes the connections that received a response, whose next requests must see those writes.
    fn advance_view(&mut self, view: &Arc<TreeView>) {
        self.state = view.clone();
        self.resume_completed();
    }

    fn resume_completed(&mut self) {
        while let Some((conns, responses)) = self.completions.take_resumable() {
            conns.into_iter().for_each(|id| self.with_conn(id, Shard::run));
            responses.into_iter().for_each(|response| self.release(response));
        }
    }

    fn is_own(&self, origin: &ArchivedOrigin) -> bool {
        origin.boot == self.config.boot && origin.server == self.config.server && origin.shard == self.config.shard
    }

    /// Closes the connection of a session that has ended or moved, unless that connection made the request.
    fn detach_session(&mut self, session: i64, ended: bool, requester: Option<ConnId>) {
        if ended {
            self.sessions.on_session_ended(session);
            self.replays.on_session_ended(session);
        }
        let Some(id) = self.sessions.conn_of(session).filter(|id| requester != Some(*id)) else { return };
        self.with_conn(id, |shard, conn| {
            let reason = if ended { "expired or was closed elsewhere" } else { "moved to another connection" };
            tracing::info!(address = %conn.peer, session = %format_args!("0x{session:x}"), "closing connection: session {reason}");
            shard.close(conn);
        });
    }

    /// Responds to the request whose transaction was just applied, and schedules the connection to resume.
    fn complete(&mut self, conn: &mut ClientConn, txn: &ArchivedTxn<'_>, step: TxnOutcome<'_>, times: Option<&BatchTimes>) {
        let Some(submitted) = self.take_submitted(conn, txn.origin.sequence.to_native()) else { return };
        let SubmittedRequest { xid, opcode: op, at_us, .. } = submitted;
        self.scheduler.check_charged_cost(&submitted, step.changes.len());
        if let Some(times) = times {
            self.metrics.meter.written(times.ordered_us.saturating_sub(at_us));
        }
        let zxid = txn.zxid.to_native();
        self.actions.attach_output(conn);
        let out = &mut conn.output;
        match &txn.op {
            _ if step.has_skipped => return self.on_out_of_order_response(conn),
            ArchivedOp::CreateSession { .. } | ArchivedOp::AttachSession { .. } if conn.phase == ConnPhase::Attaching => {
                self.metrics.stats.sessions_resumed += u64::from(conn.session != 0);
                match step.session {
                    Some(&SessionRecord { timeout_ms, password, .. }) => {
                        self.on_attached(conn, txn.session.to_native(), SessionParams { timeout_ms, password });
                    }
                    None => self.send_session_expired(conn),
                }
            }
            ArchivedOp::Error { .. } if conn.phase == ConnPhase::Attaching => self.send_session_expired(conn),
            ArchivedOp::Error { code } => {
                response::reply(out, xid, zxid, code.to_native());
                self.metrics.stats.writes_refused.count(code.to_native());
            }
            ArchivedOp::MultiError { codes } => {
                let codes = codes.iter().map(|c| c.to_native());
                response::multi_refused(out, xid, zxid, codes.clone());
                codes.for_each(|code| self.metrics.stats.writes_refused.count(code));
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
                let config = self.state.find(path::CONFIG).expect("the config node cannot be deleted");
                jute::write_buffer(out, config.data());
                config.stat().encode(out);
                response::end_frame(out, mark);
            }
            ArchivedOp::Replace if let OpResult::Error(code) = step.results[0] => {
                response::reply(out, xid, zxid, code);
                self.metrics.stats.writes_refused.count(code);
            }
            ArchivedOp::CloseSession | ArchivedOp::Replace => {
                response::reply(out, xid, zxid, Code::OK);
                self.metrics.on_response(conn, xid, op, zxid, at_us);
                return self.close(conn);
            }
            ArchivedOp::CreateSession { .. }
            | ArchivedOp::AttachSession { .. }
            | ArchivedOp::NewEpoch { .. }
            | ArchivedOp::Admit { .. }
            | ArchivedOp::Identify { .. }
            | ArchivedOp::Members { .. } => return self.on_out_of_order_response(conn),
        }
        self.metrics.on_response(conn, xid, op, zxid, at_us);
        self.metrics.sample_write(conn, &submitted, times, || first_path(txn));
        self.completions.resume_later(conn.id);
    }

    /// Pops the connection's oldest pending request if it has sequence number `wanted`. A closing connection has none, and an
    /// open read-only one has abandoned its request for a session.
    fn take_submitted(&mut self, conn: &mut ClientConn, sequence: u32) -> Option<SubmittedRequest> {
        if conn.phase == ConnPhase::Closing || conn.is_read_only() && conn.phase == ConnPhase::Open {
            return None;
        }
        let Some(QueuedRequest::Submitted(submitted)) =
            conn.pending.pop_front_if(|request| matches!(request, QueuedRequest::Submitted(submitted) if submitted.sequence == sequence))
        else {
            self.on_out_of_order_response(conn);
            return None;
        };
        self.scheduler.on_completed(conn, submitted.price);
        Some(submitted)
    }

    /// Closes the connection after an out-of-order response, so that the client cannot match it to the wrong request. A remote leader is
    /// not trusted to keep the order; on a standalone server this is a bug.
    fn on_out_of_order_response(&mut self, conn: &mut ClientConn) {
        assert!(!self.config.alone, "out-of-order response on connection {:?}", conn.id);
        tracing::error!(address = %conn.peer, "closing connection: out-of-order response from the leader");
        self.metrics.stats.answers_astray += 1;
        self.close(conn);
    }

    /// Handles a message from the sequencer that is not a transaction.
    pub fn on_sequencer_message(&mut self, message: FromSequencer) {
        match message {
            FromSequencer::Route { number, open } => self.on_leader_generation(number, open),
            FromSequencer::Quorum { is_lost } => self.on_quorum_change(is_lost),
            FromSequencer::LargeRequests => self.allow_large_requests(),
            FromSequencer::Left { session, ended, asker } => self.detach_session(session, ended, asker),
            // The leader has rejected a delivery mark.
            FromSequencer::Answer { conn, sequence: Origin::NO_REQUEST, what, .. } => match what {
                SequencerResponse::Drop => self.with_conn(conn, Shard::close),
                _ => self.replays.restart_confirmation(conn),
            },
            FromSequencer::Answer { conn, sequence, after, what } => {
                self.sessions.end_create(conn, if let SequencerResponse::Attached { session, .. } = what { Some(session) } else { None });
                if self.audit.is_enabled() {
                    self.audit.on_answered(conn, sequence, what);
                }
                self.completions.defer(DeferredResponse { conn, sequence, after, what });
                self.release_deferred();
                self.resume_completed();
            }
        }
    }

    fn release_deferred(&mut self) {
        while let Some(message) = self.completions.pop_due(self.applied) {
            self.release(message);
        }
    }

    /// Delivers a due response, unless earlier reads are waiting for the view to advance.
    fn release(&mut self, message: DeferredResponse) {
        if self.conns.get(message.conn).is_some_and(|conn| conn.is_held_next()) {
            return self.completions.defer_behind_reads(message);
        }
        self.with_conn(message.conn, |shard, conn| shard.respond_after_events(conn, |shard, conn| shard.send_deferred(conn, &message)));
    }

    fn send_deferred(&mut self, conn: &mut ClientConn, message: &DeferredResponse) {
        let Some(submitted) = self.take_submitted(conn, message.sequence) else { return };
        let SubmittedRequest { xid, opcode: op, at_us, echo_bytes, .. } = submitted;
        let echo = conn.take_held(echo_bytes);
        let zxid = self.applied;
        match message.what {
            SequencerResponse::Synced if op == BARRIER => return self.completions.resume_later(conn.id),
            SequencerResponse::Drop => return self.close(conn),
            SequencerResponse::Attached { session, terms } => {
                self.metrics.stats.sessions_resumed += u64::from(conn.session != 0);
                self.on_attached(conn, session, terms);
            }
            SequencerResponse::Closed => {
                response::reply(&mut conn.output, xid, zxid, Code::OK);
                self.metrics.on_response(conn, xid, op, zxid, at_us);
                return self.close(conn);
            }
            SequencerResponse::Refused { code: Code::QUOTA_EXCEEDED } if conn.phase == ConnPhase::Attaching => {
                return self.close_at_session_limit(conn, self.config.bounds.sessions_max);
            }
            SequencerResponse::Refused { .. } if conn.phase == ConnPhase::Attaching => return self.close(conn),
            SequencerResponse::Refused { code } => {
                response::reply(&mut conn.output, xid, zxid, code);
                self.metrics.stats.writes_refused.count(code);
            }
            SequencerResponse::Synced => {
                let mark = response::begin_reply(&mut conn.output, xid, zxid, Code::OK);
                conn.output.extend_from_slice(&echo);
                response::end_frame(&mut conn.output, mark);
            }
        }
        self.metrics.on_response(conn, xid, op, zxid, at_us);
        self.completions.resume_later(conn.id);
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
        OpResult::Created { stat: Some(stat) } | OpResult::DataSet { stat } | OpResult::AclSet { stat } => stat.encode(out),
        OpResult::Created { stat: None } | OpResult::Deleted | OpResult::Checked => {}
        OpResult::Error(code) => unreachable!("successful change has error code {code}"),
    }
}

/// Returns the result type within a multi response. All creates that return a Stat use create2 (T03). Extensions use the type of the
/// standard operation they extend, so that clients can decode the record.
fn result_type_in_multi(change: &ArchivedChange<'_>) -> i32 {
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
