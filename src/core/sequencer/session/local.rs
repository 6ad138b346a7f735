//! Local sessions: sessions that only this server knows, because they own no ephemeral nodes.
//!
//! They never appear in the log. This server creates, times and ends them, and attaches their
//! details to each write. A request that creates an ephemeral node upgrades the session to a global
//! one: the leader proposes it with the same id, password and timeout just before the request. Once
//! an upgrade may be in flight, only the leader can move the session to another connection.

use super::deadlines::{SessionDeadlines, SessionHolder};
use super::owners::PendingSessionOwner;
use crate::conn_id::ConnId;
use crate::handoff::message::{
    FromSequencer, LocalSessionInfo, SequencerResponse, SessionParams, SubmitRequest, op,
};
use crate::sequencer::SequencerConfig;
use crate::sequencer::context::SequencerContext;
use crate::sequencer::outbox::ShardResponse;
use crate::zk_password;
use falconer_auth::digest::same_secret;
use falconer_tree::TreeView;
use falconer_tree::id_map::IdMap;
use falconer_tree::owner::is_session;
use falconer_wire::batch::Batch;
use falconer_wire::code::Code;
use falconer_wire::mutant;
use falconer_wire::request::{Request, opcode};
use falconer_wire::txn::{ArchivedOp, Origin};
use falconer_wire::zxid::Zxid;
use falconer_zab::RoleStatus;

/// Settings for local sessions, which are disabled by default.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalSessionConfig {
    pub enabled: bool,
    /// Whether creating an ephemeral node upgrades a local session to a global one. If false, the
    /// request is rejected.
    pub upgrading: bool,
    /// Maximum number of local and global sessions on this server; 0 for no limit.
    pub sessions_max: usize,
}

struct LocalSession {
    params: SessionParams,
    /// Its sequence number is that of the last request for the leader.
    owner: Origin,
    /// A request that upgrades the session has been submitted.
    upgrade_pending: bool,
}

/// The local sessions of this server.
pub(crate) struct LocalSessions {
    by_id: IdMap<i64, LocalSession>,
    deadlines: SessionDeadlines,
    /// Number of session ids issued since the server started.
    ids_issued: u32,
    /// The last committed zxid that has been scanned for upgrades.
    as_of: Zxid,
    /// The server has turned clients away since the timeouts last started.
    was_unreachable: bool,
}

/// Marks local session ids, in the byte below the server id. No transaction generates such an id
/// before epoch 0xff0000.
const LOCAL_SESSION_TAG: i64 = 0xff << 48;

impl LocalSessions {
    pub(crate) fn new(shards: usize, gap_ms: u64) -> LocalSessions {
        LocalSessions {
            by_id: IdMap::default(),
            deadlines: SessionDeadlines::new(shards, gap_ms),
            ids_issued: 0,
            as_of: Zxid::ZERO,
            was_unreachable: false,
        }
    }

    pub(crate) fn assert_invariants(&self) {
        self.deadlines.assert_invariants();
        assert_eq!(
            self.deadlines.all().count(),
            self.by_id.len(),
            "every local session has a timer"
        );
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns each session with the time at which it expires unless it is touched.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = (i64, u64)> {
        self.deadlines.all()
    }

    /// Returns a new id. `is_taken` misses a session of an earlier run whose upgrade is not applied
    /// here yet, so all bits of the random `boot` keep the runs apart: the lower half precedes the
    /// counter, and the upper half decides where that starts.
    fn next_id(&mut self, server: u16, boot: u32, is_taken: impl Fn(i64) -> bool) -> i64 {
        let run =
            i64::from(server & 0x7f) << 56 | LOCAL_SESSION_TAG | i64::from(boot & 0xffff) << 32;
        let first = if mutant!(LocalIdsIgnoreHalfOfRun) {
            0
        } else {
            boot & !0xffff
        };
        loop {
            self.ids_issued = self.ids_issued.wrapping_add(1);
            let id = run | i64::from(first.wrapping_add(self.ids_issued));
            if !is_taken(id) && !self.by_id.contains_key(&id) {
                return id;
            }
        }
    }

    fn create(
        &mut self,
        config: &SequencerConfig,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        state: &TreeView,
        now_ms: u64,
    ) -> SequencerResponse {
        let most = config.local.sessions_max;
        if most > 0 && state.session_count() + self.len() >= most {
            return SequencerResponse::Refused {
                code: Code::QUOTA_EXCEEDED,
            };
        }
        let mut terms =
            SessionParams::decode(submit.body).expect("the shard encodes valid session parameters");
        let session = self.next_id(origin.server, config.boot, |id| state.session(id).is_some());
        if config.zookeeper_passwords {
            terms.password = zk_password::password(session);
        }
        self.own(session, terms, *origin, now_ms);
        SequencerResponse::Attached { session, terms }
    }

    /// Returns a session whose timeout has passed. The caller ends it.
    fn next_expired(&mut self, now_ms: u64) -> Option<i64> {
        let session_ms = self.deadlines.session_time(now_ms);
        self.deadlines.due(session_ms, |_| false)
    }

    /// Makes `owner` the session's connection and restarts its timeout.
    fn own(&mut self, id: i64, terms: SessionParams, owner: Origin, now_ms: u64) {
        let session_ms = self.deadlines.session_time(now_ms);
        self.deadlines.start(
            id,
            terms.timeout_ms,
            SessionHolder::Shard(owner.shard),
            session_ms,
        );
        self.by_id.insert(
            id,
            LocalSession {
                params: terms,
                owner,
                upgrade_pending: false,
            },
        );
    }

    fn remove(&mut self, id: i64) -> Option<LocalSession> {
        self.deadlines.remove(id);
        self.by_id.remove(&id)
    }

    fn is_owned_by(&self, id: i64, origin: &Origin) -> bool {
        self.by_id
            .get(&id)
            .is_some_and(|session| session.owner.is_connection_of(origin))
    }

    /// Returns the session if it can move without the leader: it is known here, the password
    /// matches and no upgrade is pending.
    fn may_move(&self, id: i64, password: &[u8; 16]) -> Option<&LocalSession> {
        self.by_id.get(&id).filter(|session| {
            !session.upgrade_pending && same_secret(&session.params.password, password)
        })
    }

    /// Records activity of the client. Returns false if the leader must be notified as well.
    pub(crate) fn touch(&mut self, id: i64, shard: u16, now_ms: u64) -> bool {
        let Some(session) = self.by_id.get(&id) else {
            return false;
        };
        let session_ms = self.deadlines.session_time(now_ms);
        self.deadlines
            .touch(id, SessionHolder::Shard(shard), session_ms);
        !session.upgrade_pending
    }

    pub(crate) fn report(&mut self, shard: u16, at_ms: u64) {
        self.deadlines.report(SessionHolder::Shard(shard), at_ms);
    }

    /// Removes and returns the local sessions that a committed batch upgrades.
    pub(crate) fn pass(&mut self, batch: &Batch) -> Vec<(i64, PendingSessionOwner)> {
        self.as_of = batch.position().zxid;
        if self.by_id.is_empty() || mutant!(UpgradeGoesUnnoticed) {
            return Vec::new();
        }
        let begun = batch
            .txns()
            .filter(|txn| matches!(txn.op, ArchivedOp::CreateSession { .. }));
        let upgraded = begun.filter_map(|txn| {
            let id = txn.session.to_native();
            let at = txn.zxid.to_native();
            self.remove(id).map(|session| {
                (
                    id,
                    PendingSessionOwner {
                        at,
                        owner: session.owner,
                        password: session.params.password,
                    },
                )
            })
        });
        upgraded.collect()
    }

    /// Returns the session details that the leader needs for this request. If `upgrades` is set and
    /// the request creates an ephemeral node, marks the session's upgrade as pending.
    fn session_details(
        &mut self,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        upgrades: bool,
    ) -> Option<LocalSessionInfo> {
        let session = self.by_id.get_mut(&submit.session)?;
        if submit.opcode != op::ATTACH_SESSION && !session.owner.is_connection_of(origin) {
            return None;
        }
        if submit.opcode != op::ATTACH_SESSION && submit.sequence != Origin::NO_REQUEST {
            session.owner.sequence = submit.sequence;
        }
        let makes_ephemeral = || {
            Request::decode(submit.opcode, submit.body)
                .is_ok_and(|request| request.makes_ephemeral())
        };
        session.upgrade_pending |= upgrades && makes_ephemeral();
        Some(LocalSessionInfo {
            terms: session.params,
            as_of: self.as_of,
        })
    }

    /// Attaches the local session's details to a request for the leader. With local sessions
    /// disabled the request is unchanged; it may already carry a local session of a ZooKeeper
    /// learner.
    #[inline]
    pub(crate) fn with_details<'s>(
        &mut self,
        config: &LocalSessionConfig,
        origin: &Origin,
        submit: &SubmitRequest<'s>,
    ) -> SubmitRequest<'s> {
        if !config.enabled {
            return *submit;
        }
        SubmitRequest {
            local: self.session_details(origin, submit, config.upgrading),
            ..*submit
        }
    }

    /// Creates, moves or closes a local session. Returns false if the request must go to the
    /// leader. `is_reachable`: the server is open to all clients.
    pub(crate) fn handle(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        is_reachable: bool,
        state: &TreeView,
        now_ms: u64,
    ) -> bool {
        let what = match submit.opcode {
            op::CREATE_SESSION
                if cx.gate.is_starting(state.applied())
                    && !falconer_wire::mutant!(LocalSessionStartsEarly) =>
            {
                SequencerResponse::Drop
            }
            op::CREATE_SESSION => self.create(&cx.config, origin, submit, state, now_ms),
            op::ATTACH_SESSION => {
                let terms = SessionParams::decode(submit.body)
                    .expect("the shard encodes valid session parameters");
                match self
                    .may_move(submit.session, &terms.password)
                    .map(|session| session.owner)
                {
                    // A move has no transaction, so reads and a close would overtake those writes.
                    // The client connects again.
                    Some(before)
                        if cx.in_flight.has_any_up_to(&before)
                            && !mutant!(LocalMoveOvertakesWrites) =>
                    {
                        SequencerResponse::Drop
                    }
                    Some(before) => {
                        let message = FromSequencer::Left {
                            session: submit.session,
                            ended: false,
                            asker: None,
                        };
                        cx.outbox.send_to_shard(before.shard, message);
                        self.own(submit.session, terms, *origin, now_ms);
                        SequencerResponse::Attached {
                            session: submit.session,
                            terms,
                        }
                    }
                    // A read-only client, and there is no leader to look its session up.
                    None if !cx.gate.is_open() => SequencerResponse::Drop,
                    // Without a lease, the shard has only passed it on because it might be local.
                    None if !is_reachable && state.session(submit.session).is_none() => {
                        SequencerResponse::Drop
                    }
                    None => return false,
                }
            }
            // Earlier requests of the connection have completed: see `WriteAdmission::on_write`.
            opcode::CLOSE_SESSION if self.is_owned_by(submit.session, origin) => {
                self.end(cx, submit.session, Some(origin));
                SequencerResponse::Closed
            }
            _ => return false,
        };
        cx.outbox.respond(ShardResponse {
            shard: origin.shard,
            conn: origin.conn,
            sequence: origin.sequence,
            after: Zxid::ZERO,
            what,
        });
        true
    }

    /// Ends a local session. `requester`: the connection that requested this, if any.
    fn end(&mut self, cx: &mut SequencerContext, session: i64, requester: Option<&Origin>) {
        self.remove(session);
        if cx.clients.is_sent(session)
            && let RoleStatus::Following { serving: true, .. } = cx.zab.role_status()
        {
            let no_conn = ConnId(u64::MAX);
            let submit = SubmitRequest {
                conn: no_conn,
                sequence: 0,
                generation: 0,
                opcode: op::FORGET,
                session,
                local: None,
                ids: None,
                body: &[],
                buffer: None,
            };
            cx.send_forward(cx.config.boot, 0, &submit.record());
        }
        cx.clients.forget(session);
        for shard in 0..cx.config.shards as u16 {
            let requester = requester
                .filter(|origin| origin.shard == shard)
                .map(|origin| ConnId(origin.conn));
            cx.outbox.send_to_shard(
                shard,
                FromSequencer::Left {
                    session,
                    ended: true,
                    asker: requester,
                },
            );
        }
    }

    /// Ends all local sessions, because the tree was replaced or it is unknown whether they were
    /// upgraded.
    pub(crate) fn end_all(&mut self, cx: &mut SequencerContext) {
        let all: Vec<i64> = self.by_id.keys().copied().collect();
        for session in all {
            self.end(cx, session, None);
        }
    }

    /// Expires local sessions. None expires while the server turns clients away, and afterwards each
    /// has its full timeout to reconnect.
    pub(crate) fn expire(&mut self, cx: &mut SequencerContext, is_reachable: bool, now_ms: u64) {
        let was_unreachable = std::mem::replace(&mut self.was_unreachable, !is_reachable);
        if !is_reachable || self.by_id.is_empty() {
            return;
        }

        if was_unreachable {
            let session_ms = self.deadlines.session_time(now_ms);
            for (id, session) in self.by_id.iter() {
                let holder = SessionHolder::Shard(session.owner.shard);
                self.deadlines.touch(*id, holder, session_ms);
            }
        }

        while let Some(session) = self.next_expired(now_ms) {
            cx.expired += 1;
            if let Some(local) = self.by_id.get(&session) {
                cx.expiry_log
                    .log_local(session, local.params.timeout_ms, now_ms);
            }
            self.end(cx, session, None);
        }
    }

    /// Ends `session`, and returns true, if it is local and no upgrade is in flight.
    pub(crate) fn end_if_local(&mut self, cx: &mut SequencerContext, session: i64) -> bool {
        let is_local = self
            .by_id
            .get(&session)
            .is_some_and(|session| !session.upgrade_pending);
        if is_local {
            self.end(cx, session, None);
        }
        is_local
    }
}

/// Returns whether the request's server says that it has the session as a local one.
pub(crate) fn claims_local_session(submit: &SubmitRequest<'_>) -> bool {
    // A ZooKeeper learner can send any value as a session id.
    submit.local.is_some() && is_session(submit.session)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_wrap_and_skip_those_in_use() {
        let mut sessions = LocalSessions::new(1, 1000);
        let first = sessions.next_id(3, 7, |_| false);

        sessions.ids_issued = u32::MAX;
        let mut next = || sessions.next_id(3, 7, |id| id == first);
        assert_eq!([next(), next()], [first - 1, first + 1]);
    }
}
