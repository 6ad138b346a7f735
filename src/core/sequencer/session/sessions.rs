//! The leader's handling of global sessions: it creates, moves, upgrades, closes and expires them.

use super::deadlines::{SessionDeadlines, SessionHolder};
use super::local::claims_local_session;
use super::owners::PendingSessionOwner;
use crate::cost;
use crate::executor::OrderedOp;
use crate::handoff::message::{LocalSessionInfo, SessionParams, SubmitRequest};
use crate::sequencer::context::{Now, SequencerContext};
use crate::sequencer::leader::leadership::Leader;
use crate::sequencer::leader::pacing::{ExpiryBacklog, LargeTxnPacing};
use crate::zk_password;
use falconer_auth::digest::same_secret;
use falconer_tree::TreeView;
use falconer_wire::code::Code;
use falconer_wire::limits::EXPIRED_NODES_PER_TURN;
use falconer_wire::txn::Origin;

use falconer_wire::zxid::Zxid;

impl Leader {
    pub(crate) fn create_session(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        body: &[u8],
        now: Now<'_>,
    ) {
        let mut terms = SessionParams::decode(body).expect("request was validated on arrival");
        let zxid = cx.next_zxid();
        let is_taken = |id| now.state.session(id).is_some();
        let session = session_id(origin.server, zxid, cx.config.boot, is_taken);
        if cx.config.zookeeper_passwords {
            terms.password = zk_password::password(session);
        }
        self.begin_session(cx, zxid, origin, session, terms, now);
    }

    fn begin_session(
        &mut self,
        cx: &mut SequencerContext,
        zxid: Zxid,
        owner: &Origin,
        session: i64,
        terms: SessionParams,
        now: Now<'_>,
    ) {
        let SessionParams {
            timeout_ms,
            password,
        } = terms;
        self.assign_session(
            cx,
            session,
            PendingSessionOwner {
                at: zxid,
                owner: *owner,
                password,
            },
            timeout_ms,
            now,
        );
        cx.propose(
            zxid,
            now.wall_ms,
            session,
            owner,
            OrderedOp::CreateSession(terms),
        );
    }

    pub(crate) fn attach_session(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        now: Now<'_>,
    ) {
        let terms = SessionParams::decode(submit.body).expect("request was validated on arrival");
        let is_known = cx.owners.owner(submit.session, now.state).is_some();
        let password = cx
            .owners
            .password(submit.session, now.state)
            .or(submit.local.map(|local| local.terms.password));
        let is_authentic = (is_known || self.is_local(submit))
            && password.is_some_and(|password| same_secret(&password, &terms.password));
        if is_authentic && !is_known {
            return self.upgrade(cx, origin, submit.session, terms, now);
        }

        // The rejection is a transaction too. A deposed leader cannot commit it, and so cannot tell
        // a client that a live session has expired.
        let zxid = cx.next_zxid();
        if !is_authentic || cx.owners.is_closing(submit.session) {
            return cx.propose(
                zxid,
                now.wall_ms,
                submit.session,
                origin,
                OrderedOp::Error(Code::SESSION_EXPIRED),
            );
        }

        let SessionParams {
            timeout_ms,
            password,
        } = terms;
        self.assign_session(
            cx,
            submit.session,
            PendingSessionOwner {
                at: zxid,
                owner: *origin,
                password,
            },
            timeout_ms,
            now,
        );
        cx.propose(
            zxid,
            now.wall_ms,
            submit.session,
            origin,
            OrderedOp::AttachSession { timeout_ms },
        );
    }

    /// Gives a session to a connection and restarts its timeout. It can expire before that
    /// transaction is applied.
    fn assign_session(
        &mut self,
        cx: &mut SequencerContext,
        session: i64,
        pending: PendingSessionOwner,
        timeout_ms: i32,
        now: Now<'_>,
    ) {
        let Origin { server, shard, .. } = pending.owner;
        let holder = if server == cx.server() {
            SessionHolder::Shard(shard)
        } else {
            SessionHolder::Server(server)
        };
        let session_ms = self.deadlines.session_time(now.ms);
        let longest_timeout_ms = self.deadlines.longest_timeout_ms(session, session_ms);
        self.deadlines
            .start(session, timeout_ms, holder, session_ms);
        if !cx.is_standalone() {
            let is_move = cx.owners.owner(session, now.state).is_some();
            let earlier_timeout_ms = is_move.then_some(longest_timeout_ms);
            self.deadlines
                .set_owner(session, &pending.owner, earlier_timeout_ms);
        }
        cx.owners.on_moved(session, pending);
    }

    pub(crate) fn close_session(
        &mut self,
        cx: &mut SequencerContext,
        session: i64,
        origin: Origin,
        state: &TreeView,
        wall_ms: i64,
    ) {
        let zxid = cx.next_zxid();
        if cx.owners.is_closing(session) || cx.owners.owner(session, state).is_none() {
            return cx.propose(
                zxid,
                wall_ms,
                session,
                &origin,
                OrderedOp::Error(Code::SESSION_EXPIRED),
            );
        }

        cx.clients.forget(session);
        cx.begin_if_large(zxid, cost::weight_owned(state, session));
        cx.owners.on_closed(session, zxid);
        cx.propose(zxid, wall_ms, session, &origin, OrderedOp::CloseSession);
    }

    /// Proposes the upgrade of a local session to a global one, owned by `owner`.
    pub(crate) fn upgrade(
        &mut self,
        cx: &mut SequencerContext,
        owner: &Origin,
        session: i64,
        terms: SessionParams,
        now: Now<'_>,
    ) {
        falconer_wire::mark!("local session upgraded");
        let zxid = cx.next_zxid();
        if owner.server != cx.server() {
            self.upgraded.insert(session, (owner.server, zxid));
        }
        self.begin_session(cx, zxid, owner, session, terms, now);
    }

    /// Drops the upgrade records that `server` has seen, as shown by the request's `as_of`.
    pub(crate) fn forget_upgraded(
        &mut self,
        cx: &SequencerContext,
        server: u16,
        submit: &SubmitRequest<'_>,
    ) {
        if let Some(LocalSessionInfo { as_of, .. }) = submit.local {
            // A deferred request of the session is older and still needs the record.
            self.upgraded.retain(|session, (from, at)| {
                *from != server || *at > as_of || cx.parked.has_deferred(*session)
            });
        }
    }

    /// Gives every session its full timeout, as a new leader must.
    pub(crate) fn restart_deadlines(
        &mut self,
        cx: &SequencerContext,
        state: &TreeView,
        now_ms: u64,
    ) {
        let mut deadlines = SessionDeadlines::new(cx.config.shards, cx.config.tick_ms);
        let session_ms = deadlines.session_time(now_ms);
        for (id, session) in state.sessions() {
            let owner = session.owner;
            let holder = match owner {
                _ if owner.server != cx.server() => SessionHolder::Server(owner.server),
                _ if owner.boot == cx.config.boot
                    && usize::from(owner.shard) < cx.config.shards =>
                {
                    SessionHolder::Shard(owner.shard)
                }
                _ => SessionHolder::Unassigned,
            };
            deadlines.start(id, session.timeout_ms, holder, session_ms);
            if !cx.is_standalone() {
                // Only the previous leader knew whether the session had just moved.
                deadlines.set_owner(id, &owner, Some(session.timeout_ms as u64));
            }
        }
        self.deadlines = deadlines;
    }

    /// Expires due sessions until their nodes add up to `EXPIRED_NODES_PER_TURN`. The rest wait for
    /// the next loop iteration.
    pub(crate) fn expire(&mut self, cx: &mut SequencerContext, now: Now<'_>) {
        let session_ms = self.deadlines.session_time(now.ms);
        let mut nodes = 0;
        while let Some(session) = self.next_due(cx, session_ms) {
            let weight = cost::weight_owned(now.state, session);
            if cx.pacing != LargeTxnPacing::Free && weight >= cx.config.large_step_nodes {
                cx.expiry = ExpiryBacklog::Paced;
                return;
            }
            if nodes >= EXPIRED_NODES_PER_TURN {
                cx.expiry = ExpiryBacklog::More;
                return;
            }

            nodes += 1 + weight as usize;
            self.deadlines.remove(session);
            cx.expired += 1;
            if !cx.owners.is_closing(session) {
                let client = cx.clients.last_known(session);
                cx.expiry_log.log_global(session, client, now.state, now.ms);
            }
            self.close_session(cx, session, Origin::default(), now.state, now.wall_ms);
        }
    }

    fn next_due(&mut self, cx: &SequencerContext, session_ms: u64) -> Option<i64> {
        if cx.is_standalone() {
            self.deadlines
                .due(session_ms, |server| cx.zab.is_followed_by(server))
        } else {
            self.deadlines.due_after_lease(session_ms, cx.server())
        }
    }

    /// Returns whether the request's server claims a local session that has not been upgraded in
    /// the meantime.
    pub(crate) fn is_local(&self, submit: &SubmitRequest<'_>) -> bool {
        claims_local_session(submit) && !self.upgraded.contains_key(&submit.session)
    }
}

/// Returns the id of the session that transaction `zxid` creates. The top byte is the server id (1
/// to 127, so that ids are positive and never look like a TTL), and the rest is the unique zxid.
/// Only a session imported from ZooKeeper can collide; then the top bits of the zxid part are
/// varied.
///
/// A server that starts empty repeats its zxids, so the leader's random `boot` is added to the
/// counter. An epoch has one such run, which keeps the ids of a history unique.
fn session_id(server: u16, zxid: Zxid, boot: u32, is_taken: impl Fn(i64) -> bool) -> i64 {
    let id = i64::from(server & 0x7f) << 56
        | i64::from(zxid.epoch() & 0x00ff_ffff) << 32
        | i64::from(zxid.counter().wrapping_add(boot));
    (0..=0xff)
        .map(|bits| id ^ bits << 48)
        .find(|id| !is_taken(*id))
        .unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::session_id;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn the_run_changes_only_the_counter() {
        let ids = [1, u32::MAX].map(|boot| session_id(3, Zxid::new(2, 7), boot, |_| false));
        assert_eq!(ids, [0x0300_0002_0000_0008, 0x0300_0002_0000_0006]);
    }

    #[test]
    fn an_imported_session_keeps_its_id() {
        let first = session_id(3, Zxid::new(0x1001, 7), 0, |_| false);
        assert_eq!(first, 0x0300_1001_0000_0007);
        let second = session_id(3, Zxid::new(0x1001, 7), 0, |id| id == first);
        assert!(second != first && second >> 56 == 3, "{second:x}");
    }
}
