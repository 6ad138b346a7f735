//! Request dispatch: a leader turns a request into a transaction, a follower forwards it.
//!
//! A write that fails validation also gets a zxid. The validation itself is in `prepare`.

use super::Sequencer;
use super::config::ReapConfig;
use super::deadlines::SessionHolder;
use super::owners::PendingSessionOwner;
use super::pacing::LargeTxnPacing;
use super::validation::{LongRequest, ValidationState};
use super::waiting::ParkedRequest;
use crate::acl::identities::Identities;
use crate::cost;
use crate::handoff::message::{LocalSessionInfo, SequencerResponse, SessionParams, SubmitRequest, op};
use crate::prepare::RequestContext;
use crate::prepare::lookups::ShardLookups;
use crate::tree::{TreeState, TreeView, path};
use crate::zab::RoleStatus;
use crate::zookeeper;
use falconer_auth::digest::same_secret;
use falconer_wire::code::Code;
use falconer_wire::extension::opcode::{LEAD, REMOVE_RECURSIVE, REPLACE, TRY_REMOVE};
use falconer_wire::mutant;
use falconer_wire::request::{Request, opcode};
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::version;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// The lookups that a local shard has performed for a request, if any.
pub(crate) type Lookups<'a> = Option<&'a ShardLookups<'a>>;

impl Sequencer {
    /// Handles a request from a local shard.
    pub(super) fn on_request(
        &mut self,
        shard: u16,
        submit: &SubmitRequest<'_>,
        lookups: Lookups<'_>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) {
        if self.config.local.enabled && self.handle_locally(&self.origin(shard, submit), submit, state, now_ms) {
            return;
        }
        if self.orders_at_once() && self.has_forward_capacity() {
            return self.order_own(shard, submit, lookups, state, now_ms, wall_ms);
        }
        if let RoleStatus::Following { serving: true, .. } = self.zab.role_status()
            && self.parked.is_empty()
        {
            self.forward(shard, submit, state);
            return self.drain_zab_effects(now_ms);
        }
        self.park(ParkedRequest::new(self.server(), self.config.boot, shard, submit.record()), state, now_ms, wall_ms);
    }

    /// Returns whether this leader can order any request immediately.
    pub(super) fn orders_at_once(&self) -> bool {
        self.proposes() && self.parked.is_empty() && self.has_proposal_capacity() && self.pacing == LargeTxnPacing::Free
    }

    /// Queues the request. While pacing, it may overtake deferred requests at once.
    pub(super) fn park(&mut self, request: ParkedRequest, state: &TreeView, now_ms: u64, wall_ms: i64) {
        self.parked.push(request);
        if self.pacing != LargeTxnPacing::Free {
            self.unpark(state, now_ms, wall_ms);
        }
    }

    /// Returns the origin of a request from a local shard.
    fn origin(&self, shard: u16, submit: &SubmitRequest<'_>) -> Origin {
        Origin { conn: submit.conn.0, sequence: submit.sequence, boot: self.config.boot, server: self.server(), shard }
    }

    /// Orders a local request as the leader. Except on a standalone server it is tracked like a forwarded one, because this server may be
    /// deposed before it commits.
    pub(super) fn order_own(
        &mut self,
        shard: u16,
        submit: &SubmitRequest<'_>,
        lookups: Lookups<'_>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) {
        let origin = self.origin(shard, submit);
        let submit = &self.with_local_session(&origin, submit);
        if self.may_be_deposed() {
            let ids = if submit.ids.is_none() { self.clients.identities(submit.session, &origin) } else { None };
            self.forwarded.sent(shard, submit.conn.0, submit.sequence, submit.record(), ids);
        }
        self.submit(&origin, submit, lookups, state, now_ms, wall_ms);
    }

    /// False for a standalone server.
    pub(super) fn may_be_deposed(&self) -> bool {
        self.config.members.configured.is_some()
    }

    /// Returns whether another request fits within the forwarding limit.
    pub(super) fn has_forward_capacity(&self) -> bool {
        self.forwarded.bytes() < self.config.waiting.forwarded_bytes_max || mutant!(ForwardsWithoutEnd)
    }

    /// Forwards a local request, with the client's identities if this leader has not received them yet.
    pub(super) fn forward(&mut self, shard: u16, submit: &SubmitRequest<'_>, state: &TreeView) {
        let origin = self.origin(shard, submit);
        let submit = &self.with_local_session(&origin, submit);
        if let Some(ids) = submit.ids {
            self.record_identities(&origin, submit, ids, state);
        }
        let ids = self.clients.unsent_identities(submit.session, &origin);
        let record = SubmitRequest { ids: ids.as_ref().map(|ids| ids.encoded()), ..*submit }.record();
        self.zab.forward(self.config.boot, shard, &record);
        let client_ids = self.clients.identities(submit.session, &origin);
        self.forwarded.sent(shard, submit.conn.0, submit.sequence, record, client_ids);
    }

    /// Orders a request as the leader.
    pub(super) fn submit(
        &mut self,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        lookups: Lookups<'_>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) {
        self.forget_upgraded(origin.server, submit);
        if let Some(ids) = submit.ids {
            self.record_identities(origin, submit, ids, state);
        }
        // The sender may have promised a newer version to a candidate that lost.
        if submit.body.len() > falconer_wire::limits::FRAME_BYTES_BASIC_MAX && self.zab.version() < version::LARGE_TRANSACTIONS {
            return self.respond(origin, SequencerResponse::Refused { code: Code::BAD_ARGUMENTS });
        }
        if self.zab.lacks_disk_space() && grows(submit) || self.is_tree_full() && grows(submit) && !only_overwrites(submit, state) {
            return self.respond(origin, SequencerResponse::Refused { code: Code::SYSTEM_ERROR });
        }
        match submit.opcode {
            op::CREATE_SESSION => self.create_session(origin, submit.body, state, now_ms, wall_ms),
            op::ATTACH_SESSION => self.attach_session(origin, submit, state, now_ms, wall_ms),
            op::FORGET => self.clients.forget_of(origin.server, submit.session),
            _ if !self.owns(origin, submit, state) || self.clients.is_dropped(submit.session, origin) => {
                self.respond(origin, SequencerResponse::Drop);
            }
            opcode::SYNC | op::BARRIER => self.respond_after_barrier(origin),
            LEAD | op::LEADS => self.on_transfer_leadership(origin, submit, state, wall_ms),
            REPLACE => self.replace(origin, submit.session, state, wall_ms),
            opcode::CLOSE_SESSION => {
                self.leadership.expect_leader().deadlines.remove(submit.session);
                self.close_session(submit.session, *origin, state, wall_ms);
            }
            _ => self.write(origin, submit, lookups, state, now_ms, wall_ms),
        }
    }

    /// Records the client's identities for this and later requests. Ignores a connection that has lost its session, whose requests can
    /// arrive after those of the new owner.
    fn record_identities(&mut self, origin: &Origin, submit: &SubmitRequest<'_>, ids: &[u8], state: &TreeView) {
        if !self.owners.is_closing(submit.session) && (self.owns(origin, submit, state) || mutant!(TrustsAnotherConnection)) {
            self.clients.insert(submit.session, origin, Identities::decode(ids).expect("identities were validated on arrival"));
        }
    }

    /// Returns the identities of the request's client. If they were evicted, closes the connection; the next one resends them.
    pub(super) fn identities_or_drop(&mut self, session: i64, origin: &Origin) -> Option<Arc<Identities>> {
        let ids = self.clients.identities(session, origin);
        if ids.is_none() {
            self.clients.drop_connection(session, origin);
            self.respond(origin, SequencerResponse::Drop);
        }
        ids
    }

    /// Gives a session to a connection and restarts its timeout. It can expire before that transaction is applied.
    fn assign_session(&mut self, session: i64, pending: PendingSessionOwner, timeout_ms: i32, now_ms: u64) {
        let Origin { server, shard, .. } = pending.owner;
        let holder = if server == self.server() { SessionHolder::Shard(shard) } else { SessionHolder::Server(server) };
        let deadlines = &mut self.leadership.expect_leader().deadlines;
        let session_ms = deadlines.turn(now_ms);
        deadlines.start(session, timeout_ms, holder, session_ms);
        self.owners.on_moved(session, pending);
    }

    /// Returns whether the session exists, globally or on the request's server, and this connection owns it.
    fn owns(&self, origin: &Origin, submit: &SubmitRequest<'_>, state: &TreeView) -> bool {
        self.owners.owner(submit.session, state).map_or_else(|| self.is_local(submit), |owner| owner.is_connection_of(origin))
    }

    fn create_session(&mut self, origin: &Origin, body: &[u8], state: &TreeView, now_ms: u64, wall_ms: i64) {
        let mut terms = SessionParams::decode(body).expect("request was validated on arrival");
        let zxid = self.next_zxid();
        let session = session_id(origin.server, zxid, |id| state.session(id).is_some());
        if self.config.zookeeper_passwords {
            terms.password = zookeeper::password(session);
        }
        self.begin_session(zxid, origin, session, terms, now_ms, wall_ms);
    }

    pub(super) fn begin_session(&mut self, zxid: Zxid, owner: &Origin, session: i64, terms: SessionParams, now_ms: u64, wall_ms: i64) {
        let SessionParams { timeout_ms, password } = terms;
        self.assign_session(session, PendingSessionOwner { at: zxid, owner: *owner, password }, timeout_ms, now_ms);
        self.propose(zxid, wall_ms, session, owner, Op::CreateSession { timeout_ms, password });
    }

    fn attach_session(&mut self, origin: &Origin, submit: &SubmitRequest<'_>, state: &TreeView, now_ms: u64, wall_ms: i64) {
        let terms = SessionParams::decode(submit.body).expect("request was validated on arrival");
        let is_known = self.owners.owner(submit.session, state).is_some();
        let password = self.owners.password(submit.session, state).or(submit.local.map(|local| local.terms.password));
        let may = (is_known || self.is_local(submit)) && password.is_some_and(|password| same_secret(&password, &terms.password));
        if may && !is_known {
            return self.upgrade(origin, submit.session, terms, now_ms, wall_ms);
        }
        let zxid = self.next_zxid();
        if !may || self.owners.is_closing(submit.session) {
            return self.propose(zxid, wall_ms, submit.session, origin, Op::Error { code: Code::SESSION_EXPIRED });
        }
        let SessionParams { timeout_ms, password } = terms;
        self.assign_session(submit.session, PendingSessionOwner { at: zxid, owner: *origin, password }, timeout_ms, now_ms);
        self.propose(zxid, wall_ms, submit.session, origin, Op::AttachSession { timeout_ms });
    }

    pub(super) fn close_session(&mut self, session: i64, origin: Origin, state: &TreeView, wall_ms: i64) {
        let zxid = self.next_zxid();
        if self.owners.is_closing(session) || self.owners.owner(session, state).is_none() {
            return self.propose(zxid, wall_ms, session, &origin, Op::Error { code: Code::SESSION_EXPIRED });
        }
        self.clients.forget(session);
        // A large close skips the overlay: later writes wait for it anyway, and walking its nodes here would also stall reads.
        if self.begin_if_large(zxid, cost::weight_owned(state, session), true) {
            self.prepare.bypassed_by(zxid);
        } else {
            self.prepare.close_session(&RequestContext::new(state, session, &Identities::default(), zxid, wall_ms));
        }
        self.owners.on_closed(session, zxid);
        self.propose(zxid, wall_ms, session, &origin, Op::CloseSession);
    }

    fn write(&mut self, origin: &Origin, submit: &SubmitRequest<'_>, lookups: Lookups<'_>, state: &TreeView, now_ms: u64, wall_ms: i64) {
        if self.owners.is_closing(submit.session) {
            let zxid = self.next_zxid();
            return self.propose(zxid, wall_ms, submit.session, origin, Op::Error { code: Code::SESSION_EXPIRED });
        }
        // Cloning the identities takes two atomic operations, which most writes avoid.
        if !self.clients.is_logged(submit.session, origin, wall_ms) {
            let Some(ids) = self.identities_or_drop(submit.session, origin) else { return };
            self.log_identity(submit.session, &ids, wall_ms);
        }
        let request = Request::decode(submit.opcode, submit.body).expect("request was validated on arrival");
        let local = submit.local.filter(|_| self.owners.owner(submit.session, state).is_none());
        let upgrading = self.config.local.upgrading;
        if let Some(LocalSessionInfo { terms, .. }) = local
            && upgrading
            && request.makes_ephemeral()
        {
            self.upgrade(&Origin { sequence: Origin::NO_REQUEST, ..*origin }, submit.session, terms, now_ms, wall_ms);
        }
        let zxid = self.next_zxid();
        let ids = self.clients.get(submit.session, origin).expect("checked above");
        if let Request::Reconfig(wanted) = &request {
            return match self.validate_reconfig(&RequestContext::new(state, submit.session, &ids.clone(), zxid, wall_ms), wanted) {
                Ok(members) => self.propose_members(zxid, wall_ms, members, Some((submit.session, *origin))),
                Err(code) => self.propose(zxid, wall_ms, submit.session, origin, Op::Error { code }),
            };
        }
        let &SubmitRequest { session, opcode, body, .. } = submit;
        let mut context = RequestContext::new(state, session, ids, zxid, wall_ms);
        context.owns_nothing = local.is_some() && !upgrading;
        if cost::nodes_asked(state, session, &request) >= self.config.large_step_nodes {
            let (origin, ids, owns_nothing, body) = (*origin, ids.clone(), context.owns_nothing, body.to_vec());
            self.validation =
                Some(ValidationState::Queued(LongRequest { zxid, time_ms: wall_ms, session, origin, ids, owns_nothing, opcode, body }));
            return;
        }
        if let Some(lookups) = lookups {
            self.prepare.offer_lookups(&mut context, *lookups);
        }
        let decision = self.prepare.decide(&context, &request);
        self.proposals.push(&Txn { zxid, time_ms: wall_ms, session, origin: *origin, op: decision.op() }, &self.zab);
    }

    /// Logs the client's address and user when due, so that the history shows the author of each write.
    pub(super) fn log_identity(&mut self, session: i64, ids: &Identities, wall_ms: i64) {
        if self.zab.version() >= version::IDENTITIES_AND_TREES && self.clients.is_due_for_log(session, wall_ms) {
            let (zxid, address) = (self.next_zxid(), ids.address().map_or(String::new(), |address| address.to_canonical().to_string()));
            self.propose(zxid, wall_ms, session, &Origin::default(), Op::Identify { address: &address, user: &ids.name() });
        }
    }

    /// Deletes due container and TTL nodes. Age and emptiness are rechecked against proposed transactions.
    pub(super) fn reap(&mut self, state: &TreeState, wall_ms: i64) {
        let ReapConfig { interval_ms, per_minute_max, never_used_ms } = self.config.reap;
        let most = (per_minute_max as u64 * interval_ms / 60_000).max(1) as usize;
        let unused_before_ms = if never_used_ms > 0 { wall_ms - never_used_ms } else { i64::MIN };
        let candidates = state.idle_containers().chain(state.unused_containers(unused_before_ms)).chain(state.expired_ttl(wall_ms));
        let mut weight = 0;
        for path in candidates.map(|node| node.path()) {
            let zxid = self.next_zxid();
            let no_ids = Identities::default();
            if let Some(planned) = self.prepare.reap(&RequestContext::new(state, 0, &no_ids, zxid, wall_ms), &path) {
                self.propose(zxid, wall_ms, 0, &Origin::default(), Op::Change(planned.change()));
            }
            weight += path::weight(&path) as usize;
            if weight >= most {
                return;
            }
        }
    }
}

/// Returns the id of the session that transaction `zxid` creates. The top byte is the server id (1 to 127, so that ids are positive and
/// never look like a TTL), and the rest is the unique zxid. Only a session imported from ZooKeeper can collide; then the top bits of the
/// zxid part are varied.
fn session_id(server: u16, zxid: Zxid, is_taken: impl Fn(i64) -> bool) -> i64 {
    let id = (i64::from(server & 0x7f) << 56) | (zxid.0 & 0x00ff_ffff_ffff_ffff) as i64;
    (0..=0xff).map(|bits| id ^ bits << 48).find(|id| !is_taken(*id)).unwrap_or(id)
}

/// Returns whether a request is rejected while memory or disk space is short. No remedy is: a client needs a session to delete nodes,
/// and a reconfig to remove the server that is short.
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
    matches!(opcode, opcode::DELETE | REMOVE_RECURSIVE | TRY_REMOVE | opcode::CHECK)
}

/// Returns whether a request needs disk space but no memory: it leaves no node with more data than that node has in `state`.
fn only_overwrites(submit: &SubmitRequest<'_>, state: &TreeView) -> bool {
    let fits = |request: &Request<'_>| match request {
        Request::SetData { path, data, .. } => data.map_or(0, <[u8]>::len) <= state.find(path).map_or(0, |node| node.data_bytes()),
        request => shrinks(request.opcode()),
    };
    match Request::decode(submit.opcode, submit.body) {
        Ok(Request::Multi(ops)) => ops.iter().all(|op| fits(&op)),
        request => request.is_ok_and(|request| fits(&request)),
    }
}

#[cfg(test)]
mod tests {
    use super::session_id;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn an_imported_session_keeps_its_id() {
        let first = session_id(3, Zxid::new(0x1001, 7), |_| false);
        assert_eq!(first, 0x0300_1001_0000_0007);
        let second = session_id(3, Zxid::new(0x1001, 7), |id| id == first);
        assert!(second != first && second >> 56 == 3, "{second:x}");
    }
}
