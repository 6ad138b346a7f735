//! Handles the pipeline's output: committed batches, and responses that have no transaction.
//!
//! Batches are applied in order and none is skipped. A transaction's watch events are sent before
//! its response.

use super::Shard;
use super::read::reads::ReadCache;
use super::write::submits::DeferredResponse;
use crate::conn_id::ConnId;
use crate::handoff::committed::CommittedBatch;
use crate::handoff::message::{FromSequencer, SequencerResponse};
use falconer_tree::{OpResult, TreeView};
use falconer_wire::txn::{ArchivedOp, Origin};
use std::sync::Arc;

impl Shard {
    /// Applies a committed batch: sends each transaction's watch events and then its response, and
    /// finally advances the view of the tree. Responses emitted before the batch must be passed to
    /// `on_sequencer_message` first, because some belong between its transactions.
    pub fn apply(&mut self, committed: &Arc<CommittedBatch>) {
        self.apply_in_sequence(committed, true);
    }

    /// Like [`Shard::apply`]. Unless the batch `is_last`, the caller must apply the next one before
    /// any other call.
    pub fn apply_in_sequence(&mut self, committed: &Arc<CommittedBatch>, is_last: bool) {
        self.readers.on_batch(&mut self.cx, committed);
        if let Some(batch) = committed.batch() {
            self.cx.budgets.on_applied(batch.bytes().len());
        }
        if self.is_concerned_by(committed) {
            self.apply_txns(committed);
        } else if let Some(batch) = committed.batch() {
            self.cx.applied = batch.position().zxid;
            self.cx.scheduler.count_changes(committed.changes().len());
        }
        if let Some(times) = committed.times() {
            self.cx.metrics.meter.passed(times, self.cx.now_us);
        }

        // Taking a view writes a reference count that all shards share. If nothing reads the tree
        // here, this batch and the next can be applied like one.
        let is_view_read = self.completions.has_resumable()
            || self.handshakes.can_unpark(self.cx.applied)
            || committed.audience().concerns_all();
        if !is_last && !is_view_read {
            return;
        }

        self.advance_view(committed.view());
        if self.handshakes.can_unpark(self.cx.applied) {
            self.unpark_handshakes();
        }
    }

    /// Returns false only if this shard has nothing to send for any transaction of the batch.
    fn is_concerned_by(&self, committed: &CommittedBatch) -> bool {
        let audience = committed.audience();
        audience.may_be_from(self.cx.config.shard.into())
            || audience.concerns_all()
            || !self.watches().is_empty()
            || self.completions.has_deferred()
    }

    fn apply_txns(&mut self, committed: &Arc<CommittedBatch>) {
        for (index, (txn, step)) in committed.steps().enumerate() {
            let session = txn.session.to_native();
            let sequence = txn.origin.sequence.to_native();
            let origin = self
                .cx
                .config
                .is_origin_of(&txn.origin)
                .then(|| ConnId(txn.origin.conn.to_native()));

            // Only the reads of the transaction's own connection need this view.
            if let Some(view) = step.before
                && (origin.is_some() || matches!(txn.op, ArchivedOp::Replace))
            {
                self.advance_view(view);
            }
            let requester = origin.filter(|_| sequence != Origin::NO_REQUEST);
            self.cx.applied = txn.zxid.to_native();
            match &txn.op {
                ArchivedOp::CloseSession => self.detach_session(session, true, origin),
                ArchivedOp::AttachSession { .. } | ArchivedOp::CreateSession { .. } => {
                    if let Some(id) = requester {
                        self.cx.sessions.end_create(id, Some(session));
                    }
                    self.detach_session(session, false, origin);
                }
                _ => {}
            }

            // A client must get a watch event before any response that shows the change.
            let notified = if self.watches().is_empty() {
                0
            } else {
                self.fire_watches(committed, index)
            };

            if self.cx.audit.is_enabled() {
                if let Some(id) = requester {
                    self.cx
                        .audit
                        .on_applied(id, sequence, &txn.op, step.results)
                }
                if self.cx.config.shard == 0 && matches!(txn.op, ArchivedOp::CloseSession) {
                    for change in step.changes {
                        self.cx
                            .audit
                            .on_ephemeral_deleted(session, committed.path(change))
                    }
                }
            }
            if let Some(id) = requester {
                self.with_conn(id, |shard, conn| {
                    conn.schedule.on_watchers_notified(notified);
                    shard
                        .delivery
                        .respond_after_events(&mut shard.cx, conn, |cx, conn| {
                            shard.completions.complete(
                                cx,
                                &mut shard.handshakes,
                                conn,
                                txn,
                                step,
                                committed.times(),
                            )
                        });
                });
            }

            if matches!(txn.op, ArchivedOp::Replace) && step.results[0] == OpResult::Checked {
                self.on_tree_replaced();
            }
            self.cx.scheduler.count_changes(step.changes.len());
            self.release_deferred();
        }
    }

    /// Like [`Shard::apply`], for a shard that never has clients and so needs only the new view.
    pub fn follow(&mut self, committed: &Arc<CommittedBatch>) {
        if committed.batch().is_some_and(|batch| batch.replaces_tree()) {
            return self.apply(committed);
        }
        self.cx.applied = committed.view().applied();
        self.advance_view(committed.view());
    }

    /// Switches to the newer state from another server's snapshot. Closes all connections, because
    /// the watch events and responses of the skipped transactions are lost.
    pub fn replace_state(&mut self, state: Arc<TreeView>) {
        self.on_tree_replaced();
        self.completions.drop_deferred();
        self.cx.history.reset();
        self.cx.applied = state.applied();
        self.cx.state = state;
    }

    fn on_tree_replaced(&mut self) {
        self.evict();
        self.cx.sessions.clear_addresses();
        self.readers.replays.on_tree_replaced();
        self.cx.read_cache = ReadCache::default();
    }

    /// Switches reads to `view` and resumes the connections that received a response, whose next
    /// requests must see those writes.
    fn advance_view(&mut self, view: &Arc<TreeView>) {
        self.cx.state = view.clone();
        self.resume_completed();
    }

    fn resume_completed(&mut self) {
        while let Some((conns, responses)) = self.completions.take_resumable() {
            for id in conns {
                self.with_conn(id, Shard::run);
            }
            for response in responses {
                self.release(response);
            }
        }
    }

    /// Closes the connection of a session that has ended or moved, unless that connection made the
    /// request.
    fn detach_session(&mut self, session: i64, ended: bool, requester: Option<ConnId>) {
        if ended {
            self.cx
                .sessions
                .on_session_ended(session, requester.is_some(), self.cx.now_ms);
            self.readers.replays.on_session_ended(session);
        }

        let connection = self.cx.sessions.conn_of(session);
        if let Some(id) = connection.filter(|id| requester != Some(*id)) {
            let reason = if ended {
                "expired or was closed elsewhere"
            } else {
                "moved to another connection"
            };
            self.with_conn(id, |shard, conn| {
                tracing::info!(
                    address = %conn.peer,
                    session = %format_args!("0x{session:x}"),
                    "closing connection: session {reason}"
                );
                shard.cx.close(conn);
            });
        }

        // After the close, which records the client as disconnected.
        if !ended && requester.is_none() {
            self.cx.sessions.on_session_moved(session);
        }
    }

    /// Handles a message from the sequencer that is not a transaction.
    pub fn on_sequencer_message(&mut self, message: FromSequencer) {
        match message {
            FromSequencer::LeaderGeneration { number, open } => {
                self.on_leader_generation(number, open)
            }
            FromSequencer::Quorum { is_lost } => self.on_quorum_change(is_lost),
            FromSequencer::LargeRequests => {
                Arc::make_mut(&mut self.cx.config).bounds.frame_bytes_max =
                    self.configured_frame_bytes
            }
            FromSequencer::Left {
                session,
                ended,
                asker,
            } => self.detach_session(session, ended, asker),
            // The leader has rejected a delivery mark.
            FromSequencer::Response {
                conn,
                sequence: Origin::NO_REQUEST,
                what,
                ..
            } => match what {
                SequencerResponse::Drop => self.with_conn(conn, |shard, conn| shard.cx.close(conn)),
                _ => self.readers.replays.restart_confirmation(conn),
            },
            FromSequencer::Response {
                conn,
                sequence,
                after,
                what,
            } => {
                self.cx.sessions.end_create(
                    conn,
                    if let SequencerResponse::Attached { session, .. } = what {
                        Some(session)
                    } else {
                        None
                    },
                );
                if self.cx.audit.is_enabled() {
                    self.cx.audit.on_answered(conn, sequence, what);
                }
                self.completions.defer(DeferredResponse {
                    conn,
                    sequence,
                    after,
                    what,
                });
                self.release_deferred();
                self.resume_completed();
            }
        }
    }

    fn release_deferred(&mut self) {
        while let Some(message) = self.completions.pop_due(self.cx.applied) {
            self.release(message);
        }
    }

    /// Delivers a due response, unless earlier reads are waiting for the view to advance.
    fn release(&mut self, message: DeferredResponse) {
        if self
            .cx
            .conns
            .get(message.conn)
            .is_some_and(|conn| conn.is_held_next())
        {
            return self.completions.defer_behind_reads(message);
        }
        self.with_conn(message.conn, |shard, conn| {
            shard
                .delivery
                .respond_after_events(&mut shard.cx, conn, |cx, conn| {
                    shard
                        .completions
                        .send_deferred(cx, &mut shard.handshakes, conn, &message)
                })
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handoff::committed::Recipients;
    use crate::shard::ShardConfig;
    use falconer_tree::TreeState;
    use falconer_wire::aligned::AlignedBuf;
    use falconer_wire::batch::BatchBuilder;
    use falconer_wire::code::Code;
    use falconer_wire::txn::{Op, Txn};
    use falconer_wire::zxid::Zxid;

    fn commit(state: &mut TreeState, op: Op<'_>) -> Arc<CommittedBatch> {
        let txn = Txn {
            zxid: state.applied().max(Zxid::begin(1)).next(),
            time_ms: 0,
            session: 0,
            origin: Origin::default(),
            op,
        };
        let mut builder = BatchBuilder::default();
        builder.push(&txn).unwrap();
        let batch = builder.close(0, Zxid::ZERO, 0, AlignedBuf::with_capacity(1));
        Arc::new(CommittedBatch::new(
            state,
            Arc::new(batch),
            &Recipients {
                boot: 1,
                server: 1,
                ..Recipients::default()
            },
        ))
    }

    #[test]
    fn a_shard_takes_only_the_views_that_it_may_read() {
        let mut state = TreeState::new(false);
        let mut shard = Shard::new(ShardConfig::default(), state.publish(), Default::default());
        let failed_write = || Op::Error {
            code: Code::NO_NODE,
        };

        let mut is_view_taken = |op, is_last| {
            let committed = commit(&mut state, op);
            shard.apply_in_sequence(&committed, is_last);
            Arc::ptr_eq(shard.state(), committed.view())
        };
        assert!(!is_view_taken(failed_write(), false));
        assert!(is_view_taken(Op::NewEpoch { leader: 1 }, false));
        assert!(is_view_taken(failed_write(), true));
    }
}
