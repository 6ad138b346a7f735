//! Local sessions: those that nobody but this server knows, because nothing was asked for in them that has to end with them. No
//! transaction tells of them; this server gives them out, times them and ends them, and says with each write that they exist. Who asks
//! for something ephemeral gets a session that all servers know: the leader proposes it, with the same id, password and timeout, before
//! what was asked for.
//! Once that is under way only the leader can say what has become of the session: refuses to give it to another connection by itself.

use super::super::auth::same_secret;
use super::super::message::{Local, Terms, op};
use super::*;
use crate::tree::owner::Owner;
use crate::wire::code::Code;
use crate::wire::request::{Request, opcode};
use crate::wire::txn::ArchivedOp;
use crate::zookeeper;

/// See the module heading. By default there are none.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalConfig {
    pub enabled: bool,
    /// Something ephemeral makes them everybody's; otherwise it is refused.
    pub upgrading: bool,
    /// Sessions of both kinds on this server; 0 for no limit.
    pub sessions_max: usize,
}

struct Session {
    terms: Terms,
    owner: Origin,
    /// Something was asked for that makes it everybody's.
    in_doubt: bool,
}

/// The local sessions of this server.
pub(super) struct LocalSessions {
    by_id: IdMap<i64, Session>,
    deadlines: Deadlines,
    /// How many there were in this run.
    begun: u32,
    /// What is committed up to here has been looked at.
    as_of: Zxid,
}

/// In the byte below the server's number. No transaction gives out such an id before the epoch 0xff0000.
const MARK: i64 = 0xff << 48;

impl LocalSessions {
    pub fn new(shards: usize, gap_ms: u64) -> LocalSessions {
        LocalSessions { by_id: IdMap::default(), deadlines: Deadlines::new(shards, gap_ms), begun: 0, as_of: Zxid::ZERO }
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Each with the time at which it expires unless it is heard from.
    pub fn expiries(&self) -> impl Iterator<Item = (i64, u64)> {
        self.deadlines.all()
    }

    fn next_id(&mut self, server: u16, boot: u32, is_taken: impl Fn(i64) -> bool) -> i64 {
        let run = i64::from(server & 0x7f) << 56 | MARK | i64::from(boot & 0xffff) << 32;
        loop {
            self.begun = self.begun.wrapping_add(1);
            let id = run | i64::from(self.begun);
            if !is_taken(id) && !self.by_id.contains_key(&id) {
                return id;
            }
        }
    }

    /// The connection has it from now on.
    fn own(&mut self, id: i64, terms: Terms, owner: Origin, now_ms: u64) {
        let ours_ms = self.deadlines.turn(now_ms);
        self.deadlines.start(id, terms.timeout_ms, Holder::Shard(owner.shard), ours_ms);
        self.by_id.insert(id, Session { terms, owner, in_doubt: false });
    }

    fn remove(&mut self, id: i64) -> Option<Session> {
        self.deadlines.remove(id);
        self.by_id.remove(&id)
    }

    fn is_owned_by(&self, id: i64, origin: &Origin) -> bool {
        self.by_id.get(&id).is_some_and(|session| session.owner.is_connection_of(origin))
    }

    /// None: it is not known here, the password is another one, or the leader has to say.
    fn may_move(&self, id: i64, password: &[u8; 16]) -> Option<&Session> {
        self.by_id.get(&id).filter(|session| !session.in_doubt && same_secret(&session.terms.password, password))
    }

    /// The client was heard from. False: that is (also) for the leader to know.
    pub fn touch(&mut self, id: i64, shard: u16, now_ms: u64) -> bool {
        let Some(session) = self.by_id.get(&id) else { return false };
        let ours_ms = self.deadlines.turn(now_ms);
        self.deadlines.touch(id, Holder::Shard(shard), ours_ms);
        !session.in_doubt
    }

    pub fn report(&mut self, shard: u16, at_ms: u64) {
        self.deadlines.report(Holder::Shard(shard), at_ms);
    }

    /// What is committed may make some of them everybody's: these.
    pub fn pass(&mut self, batch: &Batch) -> Vec<(i64, Moved)> {
        self.as_of = batch.position().zxid;
        if self.by_id.is_empty() || mutant!(UpgradeGoesUnnoticed) {
            return Vec::new();
        }
        let begun = batch.txns().filter(|txn| matches!(txn.op, ArchivedOp::CreateSession { .. }));
        let upgraded = begun.filter_map(|txn| {
            let (id, at) = (txn.session.to_native(), txn.zxid.to_native());
            self.remove(id).map(|session| (id, Moved { at, owner: session.owner, password: session.terms.password }))
        });
        upgraded.collect()
    }

    /// What the leader has to know of the session in which this is asked for. `upgrades`: the request may make it everybody's.
    fn vouch(&mut self, origin: &Origin, submit: &Submit<'_>, upgrades: bool) -> Option<Local> {
        let session = self.by_id.get_mut(&submit.session)?;
        if submit.opcode != op::ATTACH_SESSION && !session.owner.is_connection_of(origin) {
            return None;
        }
        let makes_ephemeral = || Request::decode(submit.opcode, submit.body).is_ok_and(|request| request.makes_ephemeral());
        session.in_doubt |= upgrades && makes_ephemeral();
        Some(Local { terms: session.terms, as_of: self.as_of })
    }
}

impl Node {
    /// The request as a leader has to hear it. Where there are no local sessions one may still come with a request: a server of a ZooKeeper
    /// has chosen its id.
    pub(super) fn vouched<'s>(&mut self, origin: &Origin, submit: &Submit<'s>) -> Submit<'s> {
        if !self.config.local.enabled {
            return *submit;
        }
        let upgrades = self.config.local.upgrading;
        Submit { local: self.local.vouch(origin, submit, upgrades), ..*submit }
    }

    /// Does what concerns a local session alone: it begins, goes to another connection, or ends. False: a leader has to see to it.
    pub(super) fn settle_locally(&mut self, origin: &Origin, submit: &Submit<'_>, state: &State, now_ms: u64) -> bool {
        let what = match submit.opcode {
            op::CREATE_SESSION => self.begin_locally(origin, submit, state, now_ms),
            op::ATTACH_SESSION => {
                let terms = Terms::decode(submit.body).expect("a shard's encoding");
                match self.local.may_move(submit.session, &terms.password).map(|session| session.owner) {
                    Some(before) => {
                        let message = Down::Left { session: submit.session, ended: false, asker: None };
                        self.effects.push_back(NodeEffect::Down { shard: before.shard, message });
                        self.local.own(submit.session, terms, *origin, now_ms);
                        Answer::Attached { session: submit.session, terms }
                    }
                    // It wants to read, and nobody can be asked whether it is there.
                    None if self.shut => Answer::Drop,
                    None => return false,
                }
            }
            // What was asked for before has been answered: see `Replica::write`.
            opcode::CLOSE_SESSION if self.local.is_owned_by(submit.session, origin) => {
                self.end_locally(submit.session, Some(origin));
                Answer::Closed
            }
            _ => return false,
        };
        let message = Down::Answer { conn: submit.conn, sequence: submit.sequence, after: Zxid::ZERO, what };
        self.effects.push_back(NodeEffect::Down { shard: origin.shard, message });
        true
    }

    fn begin_locally(&mut self, origin: &Origin, submit: &Submit<'_>, state: &State, now_ms: u64) -> Answer {
        let most = self.config.local.sessions_max;
        if most > 0 && state.session_count() + self.local.len() >= most {
            return Answer::Refused { code: Code::QUOTA_EXCEEDED };
        }
        let mut terms = Terms::decode(submit.body).expect("a shard's encoding");
        let session = self.local.next_id(self.server(), self.config.boot, |id| state.session(id).is_some());
        if self.config.zookeeper_passwords {
            terms.password = zookeeper::password(session);
        }
        self.local.own(session, terms, *origin, now_ms);
        Answer::Attached { session, terms }
    }

    /// `asker`: the connection that wants it.
    fn end_locally(&mut self, session: i64, asker: Option<&Origin>) {
        self.local.remove(session);
        if self.clients.is_told(session)
            && let Standing::Following { serving: true, .. } = self.zab.standing()
        {
            let nobody = ConnId(u64::MAX);
            let submit = Submit { conn: nobody, sequence: 0, route: 0, opcode: op::FORGET, session, local: None, ids: None, body: &[] };
            self.zab.forward(self.config.boot, 0, &submit.record());
        }
        self.clients.forget(session);
        for shard in 0..self.config.shards as u16 {
            let asker = asker.filter(|origin| origin.shard == shard).map(|origin| ConnId(origin.conn));
            self.effects.push_back(NodeEffect::Down { shard, message: Down::Left { session, ended: true, asker } });
        }
    }

    /// Another tree is here, or nobody can say what was made of them: their clients begin anew.
    pub(super) fn end_local_sessions(&mut self) {
        let all: Vec<i64> = self.local.by_id.keys().copied().collect();
        all.into_iter().for_each(|session| self.end_locally(session, None));
    }

    /// Time passed. While no client can reach its session none is timed: a pause counts against nobody.
    pub(super) fn expire_locally(&mut self, now_ms: u64) {
        if self.shut || self.local.by_id.is_empty() {
            return;
        }
        let ours_ms = self.local.deadlines.turn(now_ms);
        while let Some(session) = self.local.deadlines.due(ours_ms, |_| false) {
            self.expired += 1;
            self.end_locally(session, None);
        }
    }

    /// A session that only its server knew is everybody's from the next transaction on: `owner` has it.
    pub(super) fn upgrade(&mut self, owner: &Origin, session: i64, terms: Terms, now_ms: u64, wall_ms: i64) {
        crate::mark!("a local session becomes everybody's");
        let zxid = self.next_zxid();
        if owner.server != self.server() {
            self.upgraded.insert(session, (owner.server, zxid));
        }
        self.begin_session(zxid, owner, session, terms, now_ms, wall_ms);
    }

    /// Its server says that the session is local, and has not just missed that it is no longer.
    pub(super) fn is_local(&self, submit: &Submit<'_>) -> bool {
        // A server of a ZooKeeper may have chosen any number.
        let may_be_session = matches!(Owner::of(submit.session), Owner::Session(_));
        submit.local.is_some() && may_be_session && !self.upgraded.contains_key(&submit.session)
    }

    /// Who speaks of local sessions as of some transaction knows which of them that has made everybody's.
    pub(super) fn forget_upgraded(&mut self, server: u16, submit: &Submit<'_>) {
        if let Some(Local { as_of, .. }) = submit.local {
            // A request that was set aside is older.
            self.upgraded.retain(|session, (from, at)| *from != server || *at > as_of || self.parked.has_aside(*session));
        }
    }
}
