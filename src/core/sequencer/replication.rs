//! The sequencer's interface to other servers: requests waiting for a leader, responses waiting for a leadership check, session activity
//! reports, and the effects of the replication layer. Elections, commits and log truncation are decided by `zab`.

use super::deadlines::SessionHolder;
use super::leadership::{Leader, Leadership};
use super::memory::MemoryLimits;
use super::server_lists::ListAnnouncement;
use super::waiting::ParkedRequest;
use super::{Sequencer, SequencerEffect};
use crate::conn_id::ConnId;
use crate::handoff::message::{FromSequencer, SequencerResponse, SubmitRequest, ToSequencer, op};
use crate::log::repair::MissingBatch;
use crate::log::snapshot::SnapshotPointer;
use crate::tree::{TreeState, TreeView};
use crate::zab::message::{EncodedPeerMessage, ForwardResponseCode, PeerDecodeError, PeerMessage};
use crate::zab::priority::PriorityAnnouncement;
use crate::zab::voters::members_in;
use crate::zab::watermarks::AckWatermark;
use crate::zab::{RoleChange, RoleStatus, ZabEffect};
use falconer_wire::batch::Batch;
use falconer_wire::code::Code;
use falconer_wire::extension::opcode::LEAD;
use falconer_wire::mutant;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::request::opcode;
use falconer_wire::txn::{ArchivedOp, Op, Origin};
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// A response that is held until a quorum has confirmed heartbeat `round`.
pub(super) struct BarrierResponse {
    round: u64,
    origin: Origin,
    after: Zxid,
    what: SequencerResponse,
}

/// The leader's response to a request of this server. It is valid once everything up to `after` is committed. If the leader is lost first,
/// the request's outcome is as unknown as that of the requests before it.
pub(super) struct TentativeResponse {
    shard: u16,
    conn: u64,
    sequence: u32,
    after: Zxid,
    what: SequencerResponse,
}

/// A follower's record of active sessions, and of when each shard last drained its sockets.
pub(super) struct SessionActivity {
    sessions: BTreeSet<i64>,
    /// Per shard, on the local clock.
    drained_ms: Vec<u64>,
    /// The heartbeat round that the next report covers, and when it arrived.
    received: Option<(u64, u64)>,
    reported: u64,
    reported_ms: u64,
    /// The epoch whose heartbeats these are.
    epoch: u32,
}

impl SessionActivity {
    pub(super) fn new(shards: usize) -> SessionActivity {
        SessionActivity { sessions: BTreeSet::new(), drained_ms: vec![0; shards], received: None, reported: 0, reported_ms: 0, epoch: 0 }
    }

    pub(super) fn touch(&mut self, session: i64) {
        self.sessions.insert(session);
    }

    pub(super) fn drained(&mut self, shard: u16, at_ms: u64) {
        let drained = &mut self.drained_ms[usize::from(shard)];
        *drained = (*drained).max(at_ms);
    }

    /// Returns a report for the leader if every shard has drained its sockets since a heartbeat arrived. The leader does not wait
    /// indefinitely for that, so active sessions are reported with the previous round after `delay_ms_max`.
    fn report(&mut self, epoch: u32, round: u64, delay_ms_max: u64, now_ms: u64) -> Option<(u64, Vec<i64>)> {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            (self.received, self.reported) = (None, 0);
        }
        if round != self.reported && self.received.is_none() {
            self.received = Some((round, now_ms));
        }
        match self.received.take_if(|(_, at_ms)| self.drained_ms.iter().all(|drained_ms| *drained_ms >= *at_ms)) {
            Some((round, _)) => self.reported = round,
            None if !self.sessions.is_empty() && now_ms >= self.reported_ms + delay_ms_max => {}
            None => return None,
        }
        self.reported_ms = now_ms;
        let sessions = std::mem::take(&mut self.sessions);
        Some((self.reported, if mutant!(FollowerReadsIgnored) { Vec::new() } else { sessions.into_iter().collect() }))
    }
}

impl Sequencer {
    // ---- other servers

    /// Reports a new connection to `peer`, which supports protocol versions up to `version`.
    pub fn peer_up(&mut self, peer: u16, version: u16, now_ms: u64) {
        let announcements = [self.lists.on_peer_up(peer, version), self.memory.on_peer_up(peer, version)];
        announcements.into_iter().flatten().for_each(|message| self.send_to_peer(peer, message));
        self.zab.peer_up(peer, version, now_ms);
        self.drain_zab_effects(now_ms);
    }

    pub fn peer_down(&mut self, peer: u16, now_ms: u64) {
        self.parked.forget(peer);
        self.clients.forget_server(peer);
        self.lists.on_peer_down(peer);
        self.zab.peer_down(peer, now_ms);
        self.drain_zab_effects(now_ms);
    }

    /// Handles one frame from `peer`, without its length prefix. A batch in the frame arrives in a separate buffer. Returns `None` if the
    /// connection must be closed.
    pub fn peer_frame(
        &mut self,
        peer: u16,
        fields: &[u8],
        batch: Option<RawBatch>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) -> Option<()> {
        let message = match batch {
            Some(batch) => PeerMessage::with_batch(fields, batch),
            None if fields.first() == Some(&ListAnnouncement::KIND) => {
                return match ListAnnouncement::decode(fields) {
                    Ok(announcement) => {
                        self.lists.on_announcement(peer, announcement);
                        Some(())
                    }
                    Err(bad) => self.bad_peer(peer, &bad),
                };
            }
            None if fields.first() == Some(&MemoryLimits::KIND) => {
                return self.memory.on_announcement(peer, fields).map_or_else(|bad| self.bad_peer(peer, &bad), Some);
            }
            None if fields.first() == Some(&PriorityAnnouncement::KIND) => {
                let decoded = PriorityAnnouncement::decode(fields).map(|announcement| self.zab.on_priority(peer, announcement));
                return decoded.map_or_else(|bad| self.bad_peer(peer, &bad), Some);
            }
            None if fields == [crate::zab::message::LARGE_REQUEST] => {
                self.zab.on_large_request(now_ms);
                return Some(());
            }
            None => PeerMessage::decode(fields),
        };
        self.receive(peer, message, state, now_ms, wall_ms)
    }

    fn receive(
        &mut self,
        peer: u16,
        message: Result<PeerMessage<'_>, PeerDecodeError>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) -> Option<()> {
        let message = match message {
            Ok(message) => message,
            Err(bad) => return self.bad_peer(peer, &bad),
        };
        if let Some(message) = self.zab.receive(peer, message, now_ms) {
            self.peer_message(peer, &message, state, now_ms, wall_ms)?;
        }
        self.drain_zab_effects(now_ms);
        Some(())
    }

    pub(super) fn send_to_peer(&mut self, peer: u16, message: EncodedPeerMessage) {
        self.effects.push_back(SequencerEffect::Replication(ZabEffect::Send { peer, message }));
    }

    fn bad_peer(&self, peer: u16, why: &dyn std::fmt::Display) -> Option<()> {
        tracing::error!(peer, error = %why, "closing peer connection: malformed message");
        None
    }

    fn peer_message(&mut self, peer: u16, message: &PeerMessage<'_>, state: &TreeView, now_ms: u64, wall_ms: i64) -> Option<()> {
        match message {
            PeerMessage::Forward { boot, shard, submit: record, .. } => {
                let Some(submit) = SubmitRequest::from_peer(record) else { return self.bad_peer(peer, &"invalid forwarded request") };
                if self.orders_at_once() {
                    let origin = Origin { conn: submit.conn.0, sequence: submit.sequence, boot: *boot, server: peer, shard: *shard };
                    self.submit(&origin, &submit, None, state, now_ms, wall_ms);
                } else if self.parked.bytes_of(peer) <= self.config.waiting.forwarded_bytes_max {
                    self.park(ParkedRequest::new(peer, *boot, *shard, record.to_vec()), state, now_ms, wall_ms);
                } else {
                    // A follower limits what it forwards, so the excess comes from several attempts to follow.
                    let why = "too many forwarded requests are queued";
                    self.effects.push_back(SequencerEffect::Replication(ZabEffect::Disconnect { peer, why }));
                }
            }
            PeerMessage::Answer { boot, shard, conn, sequence, after, code, .. } => {
                // Ignore responses to requests that are from an earlier run, unknown or already completed.
                if *boot != self.config.boot || !self.forwarded.has(*shard, *conn, *sequence) {
                    return Some(());
                }
                let what = match code {
                    ForwardResponseCode::Refused(code) => SequencerResponse::Refused { code: *code },
                    ForwardResponseCode::Drop => SequencerResponse::Drop,
                    ForwardResponseCode::Synced => SequencerResponse::Synced,
                };
                self.tentative.push_back(TentativeResponse { shard: *shard, conn: *conn, sequence: *sequence, after: *after, what });
                self.release_tentative(self.zab.committed());
                self.release_held();
            }
            PeerMessage::Touch { round, sessions, .. } => {
                let Some(Leader { deadlines, .. }) = self.leadership.leader_mut() else { return Some(()) };
                let session_ms = deadlines.turn(now_ms);
                sessions.iter().for_each(|session| deadlines.touch(*session, SessionHolder::Server(peer), session_ms));
                if let Some(sent_ms) = self.zab.round_sent_ms(*round) {
                    deadlines.report(SessionHolder::Server(peer), sent_ms);
                }
            }
            _ => return self.bad_peer(peer, &"unexpected message type"),
        }
        Some(())
    }

    /// Orders or forwards parked requests for as long as that is possible.
    pub(super) fn unpark(&mut self, state: &TreeView, now_ms: u64, wall_ms: i64) {
        while !self.parked.is_empty() {
            let forwards = matches!(self.zab.role_status(), RoleStatus::Following { serving: true, .. });
            let orders = self.proposes() && self.has_proposal_capacity();
            if !self.has_forward_capacity() || !forwards && !orders {
                return;
            }
            let Some(request) = self.parked.pop().and_then(|request| self.defer_if_paced(request, state)) else { continue };
            let (&ParkedRequest { server, boot, shard, .. }, submit) = (&request, request.submit());
            match (forwards, server == self.server()) {
                (true, true) => self.forward(shard, &submit, state),
                (true, false) => {}
                (false, true) => self.order_own(shard, &submit, None, state, now_ms, wall_ms),
                (false, false) => {
                    let origin = Origin { conn: submit.conn.0, sequence: submit.sequence, boot, server, shard };
                    self.submit(&origin, &submit, None, state, now_ms, wall_ms);
                }
            }
            self.forwarded.inherit_crashes(&request);
        }
        self.drain_zab_effects(now_ms);
    }

    // ---- responses

    /// Queues a response that has no transaction, in request order.
    pub(super) fn respond(&mut self, origin: &Origin, what: SequencerResponse) {
        self.leadership.expect_leader().barriers.push_back(BarrierResponse {
            round: 0,
            origin: *origin,
            after: self.proposals.last(),
            what,
        });
        self.release_responses(None);
    }

    /// Queues the response to a `sync` until a quorum confirms that this server was still the leader after the request arrived (a read
    /// index). A later read then sees every acknowledged write. ZooKeeper responds at once, even from a deposed leader.
    pub(super) fn respond_after_barrier(&mut self, origin: &Origin) {
        let round = if mutant!(SyncWithoutQuorum) { 0 } else { self.zab.barrier() };
        self.leadership.expect_leader().barriers.push_back(BarrierResponse {
            round,
            origin: *origin,
            after: self.proposals.last(),
            what: SequencerResponse::Synced,
        });
    }

    /// Releases the responses whose barrier is confirmed, and all that precede transaction `before`, whose commit also proves the barrier.
    fn release_responses(&mut self, before: Option<Zxid>) {
        let confirmed = if self.leadership.leader().is_none_or(|leader| leader.barriers.is_empty()) { 0 } else { self.zab.confirmed() };
        let is_due = |p: &mut BarrierResponse| p.round <= confirmed || before.is_some_and(|zxid| p.after < zxid);
        while let Some(BarrierResponse { origin, after, what, .. }) =
            self.leadership.leader_mut().and_then(|leader| leader.barriers.pop_front_if(is_due))
        {
            let Origin { conn, sequence, server, shard, .. } = origin;
            if server == self.server() {
                if self.may_be_deposed() && !mutant!(AnswersUncommitted) {
                    self.tentative.push_back(TentativeResponse { shard, conn, sequence, after, what });
                } else {
                    self.forwarded.done(shard, conn, sequence);
                    self.effects.push_back(SequencerEffect::Down {
                        shard,
                        message: FromSequencer::Answer { conn: ConnId(conn), sequence, after, what },
                    });
                }
                continue;
            }
            let code = match what {
                SequencerResponse::Refused { code } => ForwardResponseCode::Refused(code),
                SequencerResponse::Drop => ForwardResponseCode::Drop,
                SequencerResponse::Synced => ForwardResponseCode::Synced,
                SequencerResponse::Attached { .. } | SequencerResponse::Closed => {
                    unreachable!("responses about local sessions never go through the leader")
                }
            };
            if let Some(message) = self.zab.answer(&origin, after, code) {
                self.send_to_peer(server, message);
            }
        }
        // During a commit, `publish` releases the tentative responses up to the batch's zxid.
        if before.is_none() {
            self.release_tentative(self.zab.committed());
        }
    }

    // ---- replication effects

    /// Reports the result of searching the log for a batch that `peer` needs for a repair.
    pub fn found(&mut self, peer: u16, missing: MissingBatch, batch: Option<Batch>, now_ms: u64) {
        self.zab.found(peer, missing, batch.map(Arc::new));
        self.drain_zab_effects(now_ms);
    }

    /// Sends commits, heartbeats, acknowledgements and activity reports. Call at the end of each loop iteration.
    pub fn flush(&mut self, now_ms: u64) {
        if self.zab.wants_renewal() && !self.holds_proposals() {
            self.zab.renew(now_ms);
        }
        let leads = matches!(self.zab.role_status(), RoleStatus::Leading { .. });
        if self.leaving && !self.zab.has_left() && (!leads || self.is_drained()) {
            self.zab.leave(now_ms);
        }
        if self.zab.is_yielding() && self.is_drained() {
            self.zab.yield_to_others(now_ms);
        }
        // A follower that is catching up reports too, because the leader waits for it before expiring its former clients.
        if let RoleStatus::Following { serving, .. } = self.zab.role_status()
            && (serving || !mutant!(ExpiryWaitsForCatchUp))
            && let Some((round, sessions)) = self.touches.report(self.zab.epoch(), self.zab.heard_round(), self.config.tick_ms, now_ms)
        {
            self.zab.touch(round, sessions);
        }
        self.send_ahead(now_ms);
        for (peer, message) in self.lists.announce(self.zab.logged_members()) {
            self.send_to_peer(peer, message);
        }
        self.zab.flush(now_ms);
        self.drain_zab_effects(now_ms);
        self.release_responses(None);
        self.drain_zab_effects(now_ms);
    }

    /// Handles the replication layer's commits and role changes, and passes its other effects on.
    pub(super) fn drain_zab_effects(&mut self, now_ms: u64) {
        while let Some(effect) = self.zab.next_effect() {
            match effect {
                ZabEffect::Commit(batch) => self.commit(batch),
                ZabEffect::Change(change) => self.on_role_change(change, now_ms),
                effect => self.effects.push_back(SequencerEffect::Replication(effect)),
            }
        }
    }

    /// Publishes a committed batch, or holds it until the responses that precede it arrive. A relayed observer gets commits from its relay
    /// but responses from the leader, so either can overtake the other.
    fn commit(&mut self, batch: Arc<Batch>) {
        if self.held.is_empty() && !self.awaits_responses(&batch) {
            return self.publish(batch);
        }
        falconer_wire::mark!("committed batch held for earlier responses");
        self.held.push_back(batch);
    }

    /// Returns whether the batch contains a request of this server whose predecessor has no response yet. A connection's responses arrive
    /// in order, so only the immediate predecessor is checked.
    fn awaits_responses(&self, batch: &Batch) -> bool {
        if !self.config.zab.relays || self.leadership.is_here() || self.forwarded.is_empty() || mutant!(AnswersAreOvertaken) {
            return false;
        }
        let mut here = HashSet::new();
        batch.txns().map(|txn| &txn.origin).any(|origin| {
            let is_ours = (origin.server.to_native(), origin.boot.to_native()) == (self.server(), self.config.boot);
            let (shard, conn) = (origin.shard.to_native(), origin.conn.to_native());
            let number = origin.sequence.to_native() & Origin::REQUEST_NUMBERS;
            let before = number.checked_sub(1).unwrap_or(Origin::REQUEST_NUMBERS - 1);
            let is_open = |sequence| self.forwarded.has(shard, conn, sequence) && !self.has_tentative_response(shard, conn, sequence);
            let flags = [0, Origin::BEHIND_READS, Origin::BEHIND_READS | Origin::FOLLOWS_SUBMIT];
            let waits = is_ours && !here.contains(&(shard, conn, before)) && flags.iter().any(|flags| is_open(before | flags));
            if is_ours {
                here.insert((shard, conn, number));
            }
            waits
        })
    }

    /// Returns whether the response has arrived and only waits for a commit.
    fn has_tentative_response(&self, shard: u16, conn: u64, sequence: u32) -> bool {
        self.tentative.iter().any(|response| (response.shard, response.conn, response.sequence) == (shard, conn, sequence))
    }

    /// Publishes the held batches that no longer wait for a response.
    fn release_held(&mut self) {
        while self.held.front().is_some_and(|batch| !self.awaits_responses(batch))
            && let Some(batch) = self.held.pop_front()
        {
            self.publish(batch);
        }
    }

    fn publish(&mut self, batch: Arc<Batch>) {
        let zxid = batch.position().zxid;
        self.release_responses(Some(if mutant!(SyncAnsweredLate) { batch.header().first_zxid } else { zxid }));
        self.proposals.on_published(zxid);
        self.release_tentative(zxid);
        let upgraded = self.local.pass(&batch);
        if !self.leadership.is_here() {
            // Their clients continue before the local `TreeState` has the sessions. A leader recorded them when it proposed the upgrade.
            upgraded.into_iter().for_each(|(session, owner)| self.owners.on_moved(session, owner));
        }
        self.complete_forwarded(&batch);
        self.forget_clients(&batch);
        self.resolve_undecided(&batch);
        if let Some(members) = members_in(&batch) {
            tracing::info!(members = %members.in_one_line(), "ensemble membership committed");
            self.on_members_committed(members);
        }
        self.effects.push_back(SequencerEffect::Publish(batch));
    }

    /// Releases the leader's responses that depend only on committed transactions.
    fn release_tentative(&mut self, committed: Zxid) {
        while let Some(TentativeResponse { shard, conn, sequence, after, what }) =
            self.tentative.pop_front_if(|response| response.after <= committed)
        {
            if self.forwarded.done(shard, conn, sequence) {
                self.effects.push_back(SequencerEffect::Down {
                    shard,
                    message: FromSequencer::Answer { conn: ConnId(conn), sequence, after, what },
                });
            }
        }
    }

    /// Drops the identities of sessions that the batch closes or moves. A leader has already done so when proposing.
    fn forget_clients(&mut self, batch: &Batch) {
        if !self.leadership.is_here() && !self.clients.is_empty() {
            let left = batch.txns().filter(|txn| matches!(txn.op, ArchivedOp::CloseSession | ArchivedOp::AttachSession { .. }));
            left.for_each(|txn| self.clients.forget(txn.session.to_native()));
        }
    }

    /// Proposes the admission of servers with a new disk once they have caught up.
    pub(super) fn admit_servers(&mut self, wall_ms: i64) {
        while let Some((server, incarnation)) = self.zab.next_admission() {
            tracing::info!(peer = server, "admitting the new disk of a server that has caught up");
            let zxid = self.next_zxid();
            let op = Op::Admit { server, incarnation: incarnation.to_le_bytes() };
            self.propose(zxid, wall_ms, 0, &Origin::default(), op);
        }
    }

    /// Passes the admissions that were replayed into `state` at startup to the replication layer.
    pub(crate) fn restore_admissions(&mut self, state: &TreeState) {
        self.zab.restore_admissions(state.admissions().map(|(server, incarnation, zxid)| AckWatermark { server, incarnation, zxid }));
    }

    /// Removes the requests that the batch commits from `forwarded`.
    fn complete_forwarded(&mut self, batch: &Batch) {
        if self.forwarded.is_empty() {
            return;
        }
        for origin in batch.txns().map(|txn| &txn.origin) {
            if (origin.server.to_native(), origin.boot.to_native()) == (self.server(), self.config.boot) {
                self.forwarded.done(origin.shard.to_native(), origin.conn.to_native(), origin.sequence.to_native());
            }
        }
    }

    fn on_role_change(&mut self, change: RoleChange, now_ms: u64) {
        if change != RoleChange::Lost && self.zab.version() >= falconer_wire::version::LARGE_TRANSACTIONS {
            self.send_to_shards(FromSequencer::LargeRequests);
        }
        match change {
            RoleChange::Lead { epoch } => {
                self.begin_epoch(epoch);
                self.gate.on_epoch(epoch);
                self.on_leader_found();
            }
            RoleChange::Follow { epoch, leader } => {
                self.gate.on_epoch(epoch);
                self.on_leader_found();
                self.resume(leader);
            }
            RoleChange::Lost => self.on_leader_lost(now_ms),
        }
    }

    /// Handles the loss of the leader, whether this server or another. Client connections stay open: the next leader's history decides the
    /// outcome of the requests in flight.
    fn on_leader_lost(&mut self, now_ms: u64) {
        let me = self.server();
        if std::mem::replace(&mut self.leadership, Leadership::Elsewhere).is_here() {
            if !self.forwarded.is_empty() {
                falconer_wire::mark!("clients of a deposed leader wait for the next leader");
            }
            self.drop_proposals();
            self.drop_ahead();
            self.clients.keep_only(me);
        }
        self.clients.on_leader_lost();
        self.tentative.clear();
        self.parked.keep_only(me);
        if self.zab.take_leader_failure() {
            self.forwarded.on_leader_crash();
        }
        self.undecided.add(&mut self.forwarded);
        self.release_held();
        self.gate.on_leader_lost(now_ms);
        if mutant!(ForgetsRequestsUnderWay) {
            self.undecided.clear();
        }
    }

    /// Abandons this server's requests in flight because their outcome cannot be determined. Their connections close. A new leader keeps
    /// the requests that its followers have forwarded, because they wait for the responses.
    fn abandon_in_flight(&mut self) {
        falconer_wire::mark!("requests in flight abandoned");
        self.undecided.clear();
        if mutant!(LeaderAbandonsForwarded) {
            self.parked.clear();
        }
        self.parked.forget(self.server());
        self.gate.abandon_requests();
        self.send_route();
    }

    /// Called once this server has the history of `leader`. Requests missing from it were never executed and are resubmitted before all
    /// others. If the same remote server leads again, it may still have them queued, so they are abandoned instead.
    pub(super) fn resume(&mut self, leader: u16) {
        if !self.undecided.is_empty() {
            if self.last_leader == leader && leader != self.server() && !mutant!(AskedAgainTooSoon) {
                falconer_wire::mark!("requests in flight abandoned because the same server leads again");
                self.abandon_in_flight();
            } else if self.undecided.has_exhausted_resends() && !mutant!(ResendsWithoutLimit) {
                falconer_wire::mark!("requests in flight abandoned after two leader crashes");
                tracing::warn!("two leaders in a row failed with the same request in flight; failing it instead of resending it");
                self.abandon_in_flight();
            } else {
                falconer_wire::mark!("requests in flight resubmitted to the next leader");
                let requests = self.undecided.take(self.server(), self.config.boot, self.zab.version());
                self.parked.push_front(requests);
            }
        }
        self.last_leader = leader;
    }

    /// Resolves undecided requests that appear in the batch, and reconstructs the lost responses that preceded them.
    fn resolve_undecided(&mut self, batch: &Batch) {
        if self.undecided.is_empty() || mutant!(RequestsHappenTwice) {
            return;
        }
        for txn in batch.txns() {
            let origin = &txn.origin;
            if (origin.server.to_native(), origin.boot.to_native()) != (self.server(), self.config.boot) {
                continue;
            }
            let (shard, conn, after) = (origin.shard.to_native(), origin.conn.to_native(), txn.zxid.to_native().previous());
            for (sequence, record) in self.undecided.found(shard, conn, origin.sequence.to_native()) {
                let ToSequencer::Submit(submit) = ToSequencer::decode(&record) else { unreachable!("only submits are forwarded") };
                let what = match submit.opcode {
                    // The later transaction proves that the leader was still leading.
                    opcode::SYNC | op::BARRIER => SequencerResponse::Synced,
                    LEAD | op::LEADS => SequencerResponse::Refused { code: Code::RECONFIG_IN_PROGRESS },
                    // A write without a transaction was rejected.
                    _ => SequencerResponse::Refused { code: Code::SYSTEM_ERROR },
                };
                self.effects.push_back(SequencerEffect::Down {
                    shard,
                    message: FromSequencer::Answer { conn: ConnId(conn), sequence, after, what },
                });
            }
        }
    }

    fn on_leader_found(&mut self) {
        let has_opened = self.gate.on_leader_found();
        self.report_quorum();
        if has_opened {
            self.send_route();
        }
    }

    pub(super) fn report_quorum(&mut self) {
        if let Some(message) = self.gate.update_quorum(self.leadership.leader().is_some(), || self.zab.reaches_quorum()) {
            self.send_to_shards(message);
        }
    }

    fn send_route(&mut self) {
        self.send_to_shards(self.gate.route());
    }

    fn send_to_shards(&mut self, message: FromSequencer) {
        self.effects.extend((0..self.config.shards as u16).map(|shard| SequencerEffect::Down { shard, message }));
    }

    /// Closes the server to clients if for `leaderless_ms` it has had no leader, or its log has accepted nothing from the leader. Their
    /// writes cannot complete here, so they should connect to another server.
    pub(super) fn close_to_clients_if_stalled(&mut self, now_ms: u64) {
        let (leaderless_ms, stalls_ms) = (self.gate.leaderless_ms(now_ms), self.zab.log_stalls_ms());
        if leaderless_ms.is_none() && stalls_ms == 0 {
            return self.on_leader_found();
        }
        if leaderless_ms.unwrap_or(0).max(stalls_ms) >= self.config.leaderless_ms && self.gate.close() {
            if leaderless_ms.is_none() {
                falconer_wire::mark!("follower with a stalled log disconnects its clients");
                tracing::warn!(stalled_ms = stalls_ms, "log writes are stalled; disconnecting clients");
            }
            self.parked.clear();
            self.undecided.clear();
            self.send_route();
        }
    }

    // ---- completions of background work

    /// Completes [`ZabEffect::Feed`]. `None`: the log no longer reaches back that far.
    pub fn on_batches_read(&mut self, token: u64, batches: Option<Vec<Batch>>, now_ms: u64) {
        self.zab.on_batches_read(token, batches, now_ms);
        self.drain_zab_effects(now_ms);
    }

    /// See [`crate::zab::Zab::oldest_snapshot_sent`].
    pub(crate) fn oldest_snapshot_sent(&self) -> Option<Zxid> {
        self.zab.oldest_snapshot_sent()
    }

    /// Completes [`ZabEffect::ReadSnapshot`]. `None`: the file no longer exists.
    pub fn snapshot_read(&mut self, peer: u16, pointer: SnapshotPointer, offset: u64, bytes: Option<&[u8]>, now_ms: u64) {
        self.zab.snapshot_read(peer, pointer, offset, bytes);
        self.drain_zab_effects(now_ms);
    }

    /// Completes [`ZabEffect::WriteSnapshot`]. `end`: the offset of the next chunk, or `None` if storing failed.
    pub fn snapshot_wrote(&mut self, pointer: SnapshotPointer, end: Option<u64>, now_ms: u64) {
        match end {
            Some(end) => self.zab.snapshot_wrote(pointer, end),
            None => self.zab.snapshot_failed(),
        }
        self.drain_zab_effects(now_ms);
    }

    /// Reports that the snapshot is installed and every shard has switched to its state.
    pub fn installed(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        self.forwarded.clear();
        self.held.clear();
        // Clients were disconnected. Their latest requests must not be executed without the earlier ones.
        self.abandon_in_flight();
        // The skipped transactions may have upgraded and closed any local session.
        self.end_local_sessions();
        self.zab.installed(pointer, now_ms);
        self.has_new_state = true;
        self.drain_zab_effects(now_ms);
    }
}
