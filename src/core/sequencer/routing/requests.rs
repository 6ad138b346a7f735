//! Request dispatch: a leader orders a request (`ordering`), a follower forwards it, and otherwise
//! it is parked until one of them can.

use super::waiting::ParkedRequest;
use crate::handoff::message::SubmitRequest;
use crate::sequencer::context::{Now, SequencerContext};
use crate::sequencer::leader::leadership::Leader;
use crate::sequencer::leader::pacing::LargeTxnPacing;
use crate::sequencer::session::local::{LocalSessions, claims_local_session};
use crate::sequencer::{Sequencer, SequencerMessage};
use falconer_tree::TreeView;
use falconer_wire::txn::Origin;
use falconer_zab::RoleStatus;

impl Sequencer {
    /// Handles a request from a local shard. A leader orders it, and a follower forwards it.
    /// Otherwise, and behind other waiting requests, it is parked in a queue.
    pub(crate) fn on_request(&mut self, shard: u16, submit: &SubmitRequest<'_>, now: Now<'_>) {
        let origin = self.cx.origin(shard, submit);
        if self.cx.config.local.enabled {
            let is_reachable = self.accepts_handshakes(now.ms);
            let (local, cx) = (&mut self.local, &mut self.cx);
            if local.handle(cx, &origin, submit, is_reachable, now.state, now.ms) {
                return;
            }
        }

        if let Some(leader) = self
            .leader
            .as_deref_mut()
            .filter(|leader| leader.orders_at_once(&self.cx, submit, now.state))
            && self.cx.has_forward_capacity()
        {
            return leader.order(&mut self.cx, &mut self.local, &origin, submit, now);
        }

        // A request must not overtake parked ones, which may be from the same connection.
        if self.cx.forwards() && self.cx.parked.is_empty() {
            self.cx.forward(&mut self.local, &origin, submit, now.state);
            return self.drain_zab_effects(now.ms);
        }

        self.park(
            ParkedRequest::new(origin.server, origin.boot, shard, submit.record()),
            now,
        );
    }

    /// Queues the request. While pacing, it may overtake deferred requests at once.
    pub(crate) fn park(&mut self, request: ParkedRequest, now: Now<'_>) {
        self.cx.parked.push(request);
        if self.cx.pacing != LargeTxnPacing::Free {
            self.unpark(now);
        }
    }

    pub(crate) fn can_unpark(&self) -> bool {
        let Some(first) = self.cx.parked.first() else {
            return false;
        };
        let orders = self.leader.as_deref().is_some_and(|leader| {
            leader.proposes(&self.cx)
                && self.cx.has_proposal_capacity()
                && !leader.awaits_acls(&first.submit(), self.applied)
        });
        (self.cx.forwards() || orders) && self.cx.has_forward_capacity()
    }

    /// Orders or forwards parked requests for as long as that is possible.
    pub(crate) fn unpark(&mut self, now: Now<'_>) {
        while self.can_unpark() {
            let forwards = self.cx.forwards();
            let Some(request) = self
                .cx
                .parked
                .pop()
                .and_then(|request| self.cx.defer_if_paced(request, now.state))
            else {
                continue;
            };
            let &ParkedRequest {
                server,
                boot,
                shard,
                ..
            } = &request;
            let submit = request.submit();
            let origin = Origin {
                conn: submit.conn.0,
                sequence: submit.sequence,
                boot,
                server,
                shard,
            };

            if !forwards {
                let leader = self
                    .leader
                    .as_deref_mut()
                    .expect("only a leader orders requests");
                leader.order(&mut self.cx, &mut self.local, &origin, &submit, now);
            } else if server == self.cx.server() {
                self.cx
                    .forward(&mut self.local, &origin, &submit, now.state);
            }
            self.cx.in_flight.forwarded.inherit_crashes(&request);
        }
        self.drain_zab_effects(now.ms);
    }
}

impl Leader {
    /// Returns whether the request can be ordered immediately.
    #[inline]
    pub(crate) fn orders_at_once(
        &self,
        cx: &SequencerContext,
        submit: &SubmitRequest<'_>,
        state: &TreeView,
    ) -> bool {
        self.proposes(cx)
            && !self.awaits_acls(submit, state.applied())
            && cx.parked.is_empty()
            && cx.has_proposal_capacity()
            && cx.pacing == LargeTxnPacing::Free
    }

    /// Orders a request. Except on a standalone server, a local one is tracked like a forwarded
    /// one, because this server may be deposed before it commits.
    pub(crate) fn order(
        &mut self,
        cx: &mut SequencerContext,
        local: &mut LocalSessions,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        now: Now<'_>,
    ) {
        if origin.server != cx.server() {
            return self.submit(cx, origin, submit, now);
        }
        let submit = &local.with_details(&cx.config.local, origin, submit);
        if cx.tracks_requests() {
            let ids = if submit.ids.is_none() {
                cx.clients.identities(submit.session, origin)
            } else {
                None
            };
            cx.in_flight.forwarded.sent(
                origin.shard,
                origin.conn,
                origin.sequence,
                submit.record(),
                ids,
            );
        }
        self.submit(cx, origin, submit, now);
    }
}

impl SequencerContext {
    /// Returns whether this server may forward requests to a leader.
    fn forwards(&self) -> bool {
        let role = self.zab.role_status();
        matches!(role, RoleStatus::Following { serving: true, .. })
            && !self.in_flight.withdrawal.is_running()
    }

    /// Forwards a local request, with the client's identities if this leader has not received them
    /// yet.
    fn forward(
        &mut self,
        local: &mut LocalSessions,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        state: &TreeView,
    ) {
        let submit = &local.with_details(&self.config.local, origin, submit);
        if let Some(ids) = submit.ids {
            self.record_identities(origin, submit, ids, state, claims_local_session(submit));
        }
        let ids = self.clients.unsent_identities(submit.session, origin);
        let record = SubmitRequest {
            ids: ids.as_ref().map(|ids| ids.encoded()),
            ..*submit
        }
        .record();
        self.send_forward(origin.boot, origin.shard, &record);
        let client_ids = self.clients.identities(submit.session, origin);
        self.in_flight.forwarded.sent(
            origin.shard,
            origin.conn,
            origin.sequence,
            record,
            client_ids,
        );
    }

    /// Sends the leader an encoded request of `shard` in the run `boot`.
    pub(crate) fn send_forward(&mut self, boot: u32, shard: u16, submit: &[u8]) {
        let epoch = self.zab.followed_epoch().expect("only a follower forwards");
        self.zab.send_to_leader(&SequencerMessage::Forward {
            epoch,
            boot,
            shard,
            submit,
        });
    }
}
