//! The sequencer's interface to other servers: their messages, and the effects of the replication
//! layer. Elections, commits and log truncation are decided by `zab`.

use crate::sequencer::context::Now;
use crate::sequencer::leader::leadership::Leader;
use crate::sequencer::session::deadlines::SessionHolder;

use crate::sequencer::outbox::ShardResponse;

use crate::handoff::long_record::LongRecord;
use crate::handoff::message::SubmitRequest;
use crate::sequencer::routing::waiting::ParkedRequest;
use crate::sequencer::{Sequencer, SequencerEffect};
use falconer_log::snapshot::SnapshotPointer;
use falconer_tree::TreeView;

use falconer_wire::batch::Batch;
use falconer_wire::mutant;
use falconer_zab::voters::members_in;
use falconer_zab::watermarks::AckWatermark;
use falconer_zab::{RoleStatus, ZabCompletion, ZabEffect, ZabEvent, ZabOutput};

use falconer_wire::txn::{ArchivedOp, Origin};
use std::sync::Arc;

impl Sequencer {
    // ---- other servers

    /// Reports a new connection to `peer`, which has the link `version`.
    pub fn peer_up(&mut self, peer: u16, version: u16, now_ms: u64) {
        let announcements = [
            self.cx.lists.on_peer_up(peer),
            self.cx.memory.on_peer_up(peer),
        ];
        for message in announcements.into_iter().flatten() {
            self.cx.outbox.send_to_peer(peer, message);
        }
        self.cx.zab.peer_up(peer, version, now_ms);
        self.drain_zab_effects(now_ms);
    }

    pub fn peer_down(&mut self, peer: u16, now_ms: u64) {
        self.cx.parked.forget(peer);
        self.cx.clients.forget_server(peer);
        self.cx.lists.on_peer_down(peer);
        self.cx.zab.peer_down(peer, now_ms);
        self.drain_zab_effects(now_ms);
    }

    /// Orders or parks a request of `peer`. Returns `None` if it is malformed.
    pub(super) fn on_forward(
        &mut self,
        peer: u16,
        boot: u32,
        shard: u16,
        record: &[u8],
        buffer: Option<&LongRecord>,
        now: Now<'_>,
    ) -> Option<()> {
        let Some(submit) = SubmitRequest::from_peer(record) else {
            return bad_peer(peer, &"invalid forwarded request");
        };
        let submit = SubmitRequest { buffer, ..submit };
        if let Some(leader) = self
            .leader
            .as_deref_mut()
            .filter(|leader| leader.orders_at_once(&self.cx, &submit, now.state))
        {
            let origin = Origin {
                conn: submit.conn.0,
                sequence: submit.sequence,
                boot,
                server: peer,
                shard,
            };
            leader.order(&mut self.cx, &mut self.local, &origin, &submit, now);
        } else if self.cx.parked.bytes_of(peer) <= self.cx.config.waiting.forwarded_bytes_max {
            let record = LongRecord::share_or_copy(buffer, record);
            self.park(ParkedRequest::of_record(peer, boot, shard, record), now);
        } else {
            // A follower limits what it forwards, so the excess comes from several attempts to
            // follow.
            let why = "too many forwarded requests are queued";
            self.cx
                .outbox
                .push(SequencerEffect::Replication(ZabEffect::Disconnect {
                    peer,
                    why,
                }));
        }
        Some(())
    }

    /// Takes the leader's response to a request of the run `boot`.
    pub(super) fn on_response(&mut self, boot: u32, response: ShardResponse) {
        let in_flight = &mut self.cx.in_flight;
        // Ignore responses to requests that are from an earlier run, unknown or already completed.
        if boot != self.cx.config.boot
            || !in_flight
                .forwarded
                .has(response.shard, response.conn, response.sequence)
        {
            return;
        }
        in_flight.tentative.push_back(response);
        in_flight.release_tentative(self.cx.zab.committed(), &mut self.cx.outbox);
        self.release_held();
    }

    pub(super) fn on_activity_report(
        &mut self,
        peer: u16,
        round: u64,
        sessions: &[i64],
        now_ms: u64,
    ) {
        let Some(Leader { deadlines, .. }) = self.leader.as_deref_mut() else {
            return;
        };
        let session_ms = deadlines.session_time(now_ms);
        for session in sessions {
            deadlines.touch(*session, SessionHolder::Server(peer), session_ms)
        }
        if let Some(sent_ms) = self.cx.zab.round_sent_ms(round) {
            deadlines.report(SessionHolder::Server(peer), sent_ms);
        }
    }

    // ---- replication effects

    /// Sends commits, heartbeats, acknowledgements and activity reports. Call at the end of each
    /// loop iteration.
    pub fn flush(&mut self, now_ms: u64) {
        if self.cx.zab.wants_renewal() && !self.cx.holds_proposals() {
            self.cx.zab.renew(now_ms);
        }
        let leads = matches!(self.cx.zab.role_status(), RoleStatus::Leading { .. });
        if self.cx.leaving
            && !self.cx.zab.has_left()
            && (!leads || self.cx.is_drained(self.leader.as_deref()))
        {
            self.cx.zab.leave(now_ms);
        }
        if self.cx.zab.is_transferring() && self.cx.is_drained(self.leader.as_deref()) {
            self.cx.zab.complete_transfer(now_ms);
        }

        self.report_to_leader(now_ms);
        self.confirm_withdrawals();
        self.send_ahead(now_ms);
        for (peer, message) in self.cx.lists.announce(self.cx.zab.logged_members()) {
            self.cx.outbox.send_to_peer(peer, message);
        }
        self.cx.zab.flush(now_ms);
        self.drain_zab_effects(now_ms);

        if let Some(leader) = &mut self.leader {
            leader.release_responses(&mut self.cx, None);
        }
        self.cx
            .in_flight
            .release_tentative(self.cx.zab.committed(), &mut self.cx.outbox);
        self.drain_zab_effects(now_ms);
    }

    /// Handles the replication layer's events, and passes its effects on.
    pub(crate) fn drain_zab_effects(&mut self, now_ms: u64) {
        while let Some(output) = self.cx.zab.next_output() {
            match output {
                ZabOutput::Event(ZabEvent::Commit(batch)) => {
                    if let Some(batch) = self.held.admit(batch, &self.cx, self.leader.is_some()) {
                        self.publish(batch);
                    }
                }
                ZabOutput::Event(ZabEvent::RoleChange(change)) => {
                    self.on_role_change(change, now_ms)
                }
                ZabOutput::Effect(effect) => {
                    self.cx.outbox.push(SequencerEffect::Replication(effect))
                }
            }
        }
    }

    /// Publishes the held batches that no longer wait for a response.
    pub(crate) fn release_held(&mut self) {
        while let Some(batch) = self.held.pop_ready(&self.cx, self.leader.is_some()) {
            self.publish(batch);
        }
    }

    fn publish(&mut self, batch: Arc<Batch>) {
        let zxid = batch.position().zxid;

        // Responses that precede a transaction of this batch must reach their shard first, or a
        // client would get its responses out of order.
        if let Some(leader) = &mut self.leader {
            leader.release_responses(
                &mut self.cx,
                Some(if mutant!(SyncAnsweredLate) {
                    batch.header().first_zxid
                } else {
                    zxid
                }),
            );
        }
        self.cx.proposals.on_published(zxid);
        self.cx
            .in_flight
            .release_tentative(zxid, &mut self.cx.outbox);

        let upgraded = self.local.pass(&batch);
        if self.leader.is_none() {
            // Their clients continue before the local `TreeState` has the sessions. A leader
            // recorded them when it proposed the upgrade.
            for (session, owner) in upgraded {
                self.cx.owners.on_moved(session, owner);
            }
            // A leader also dropped the identities of closed and moved sessions when it proposed
            // that.
            if !self.cx.clients.is_empty() {
                let left = batch.txns().filter(|txn| {
                    matches!(
                        txn.op,
                        ArchivedOp::CloseSession | ArchivedOp::AttachSession { .. }
                    )
                });
                for txn in left {
                    self.cx.clients.forget(txn.session.to_native());
                }
            }
        }

        self.cx.in_flight.complete_forwarded(&batch);
        self.cx
            .in_flight
            .resolve_undecided(&batch, &mut self.cx.outbox);
        if let Some(members) = members_in(&batch) {
            tracing::info!(members = %members.in_one_line(), "ensemble membership committed");
            self.cx.on_members_committed(members);
        }
        self.cx.outbox.push(SequencerEffect::Publish(batch));
        self.finish_withdrawal();
    }

    /// Passes the admissions that were replayed into `state` at startup to the replication layer.
    pub(crate) fn restore_admissions(&mut self, state: &TreeView) {
        self.cx
            .zab
            .restore_admissions(
                state
                    .admissions()
                    .map(|(server, disk_id, zxid)| AckWatermark {
                        server,
                        disk_id,
                        zxid,
                    }),
            );
    }

    // ---- completions of background work

    /// Reports the result of a [`SequencerEffect::Replication`].
    pub fn complete(&mut self, completion: ZabCompletion, now_ms: u64) {
        self.cx.zab.complete(completion, now_ms);
        self.drain_zab_effects(now_ms);
    }

    pub(crate) fn pause_snapshot_fetch(&mut self, is_paused: bool, now_ms: u64) {
        self.cx.zab.pause_snapshot_fetch(is_paused);
        self.drain_zab_effects(now_ms);
    }

    /// Reports that the snapshot is installed and every shard has switched to its state.
    pub(crate) fn on_snapshot_installed(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        self.cx.in_flight.forwarded.clear();
        self.cx.in_flight.published = pointer.position.zxid;
        self.held.clear();
        // Clients were disconnected. Their latest requests must not be executed without the earlier
        // ones.
        self.cx.abandon_in_flight();
        self.finish_withdrawal();
        // The skipped transactions may have upgraded and closed any local session.
        self.local.end_all(&mut self.cx);
        self.cx.zab.on_snapshot_installed(pointer, now_ms);
        self.has_new_state = true;
        self.drain_zab_effects(now_ms);
    }
}

pub(crate) fn bad_peer(peer: u16, why: &dyn std::fmt::Display) -> Option<()> {
    tracing::error!(peer, error = %why, "closing peer connection: malformed message");
    None
}
