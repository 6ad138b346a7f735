//! The list of the ensemble's servers: the first leader writes down what its configuration says, from then on clients change it
//! (reconfig). ZooKeeper's checks in ZooKeeper's order. Refuses to say when a list counts: replication does.

use super::super::auth::perm;
use super::super::message::op;
use super::super::prepare::Asker;
use super::*;
use crate::members::{BadMembers, Members};
use crate::tree::path::CONFIG;
use crate::wire::code::Code;
use crate::wire::extension::{Extension, opcode::LEAD};
use crate::wire::request::{Reconfig, Request};
use crate::wire::zxid::Zxid;
use crate::zab::HandOver;
use crate::zab::electorate::List;

/// A list of servers that was proposed. Nothing else is until it is committed.
pub(super) struct Changing {
    zxid: Zxid,
    /// Session and origin of the request.
    asker: Option<(i64, Origin)>,
}

/// Who is in the ensemble, and whether that can be changed.
#[derive(Clone, Debug, Default)]
pub struct MembersConfig {
    /// What the configuration says. None: a server of its own, which is in no ensemble.
    pub configured: Option<Members>,
    /// What this server's history says. Then the configuration does not count.
    pub known: Option<Members>,
    /// `reconfigEnabled`.
    pub may_change: bool,
}

impl MembersConfig {
    /// The servers that count at the start, and since which transaction. `server`: this one.
    pub fn at_start(&self, server: u16) -> (Ensemble, Zxid) {
        let list = self.known.as_ref().filter(|_| self.configured.is_some()).or(self.configured.as_ref());
        list.map_or_else(|| (Ensemble::alone(server), Zxid::ZERO), |members| (Ensemble::from(members), Zxid(members.version)))
    }
}

impl Node {
    /// Returns the last membership record appended since the start, committed or not.
    pub(crate) fn logged_members(&self) -> Option<&Members> {
        self.zab.logged_members()
    }

    /// Returns the membership of the last authorized reconfig request, if it failed because its new voters had not caught up.
    /// The request admits them, so that they can catch up before the retry. It lapses with the leader's epoch.
    pub(crate) fn requested_members(&self) -> Option<&Members> {
        let (requested_in, members) = self.requested.as_ref()?;
        matches!(self.zab.standing(), Standing::Leading { epoch, .. } if epoch == *requested_in).then_some(members)
    }

    /// An ensemble that has no list yet gets the one of this leader's configuration.
    pub(super) fn write_list_down(&mut self, state: &State, wall_ms: i64) {
        self.list_due = false;
        if state.members().is_none()
            && let Some(members) = self.config.members.configured.clone()
        {
            let zxid = self.next_zxid();
            self.propose_members(zxid, wall_ms, members, None);
        }
    }

    /// The list that reconfig asks for, or why it cannot be had.
    pub(super) fn reconfigured(&mut self, asker: &Asker<'_>, wanted: &Reconfig<'_>) -> Result<Members, Code> {
        if !self.config.members.may_change {
            return Err(Code::RECONFIG_DISABLED);
        }
        if self.config.members.configured.is_none() {
            return Err(Code::UNIMPLEMENTED);
        }
        let current = asker.state.members().ok_or(Code::RECONFIG_IN_PROGRESS)?;
        let current = Members::parse(current).expect("it was parsed before it was proposed");
        if wanted.version != -1 && wanted.version as u64 != current.version {
            return Err(Code::BAD_VERSION);
        }
        let members = match &wanted.members {
            Some(all) => Members::parse(all),
            None => current.changed(wanted.joining.as_deref(), wanted.leaving.as_deref()),
        };
        let members = members.and_then(|members| match members.servers().iter().find(|server| !server.has_valid_hosts()) {
            Some(server) if !mutant!(ProposesMalformedHost) => Err(BadMembers::Server(server.to_string())),
            _ => Ok(members),
        });
        let members = members.map_err(|bad| {
            self.prepare.warn(asker, &format!("no such list of servers: {bad}"));
            Code::BAD_ARGUMENTS
        })?;
        if !self.zab.could_commit(&Ensemble::from(&members)) {
            let what = "other servers are refused: too few of those that are to vote are connected and have caught up";
            self.prepare.warn(asker, what);
            if self.prepare.existing(asker, CONFIG, perm::WRITE).is_ok() {
                self.requested = Some((self.zab.epoch(), members));
            }
            return Err(Code::NEW_CONFIG_NO_QUORUM);
        }
        self.prepare.existing(asker, CONFIG, perm::WRITE)?;
        self.requested = None;
        Ok(members)
    }

    /// Another server shall lead, or this one. Who asks may do what reconfig does. A leader that makes way answers nobody: the next one is
    /// asked whether it is the one that was wanted ([`op::LEADS`]).
    pub(super) fn lead(&mut self, origin: &Origin, submit: &Submit<'_>, state: &State, wall_ms: i64) {
        let Some(ids) = self.asker(submit.session, origin) else { return };
        let Ok(Request::Extension(Extension::Lead { server })) = Request::decode(LEAD, submit.body) else {
            unreachable!("it was decoded where it came in")
        };
        let zxid = self.next_zxid();
        let may = self.prepare.existing(&Asker::new(state, submit.session, &ids, zxid, wall_ms), CONFIG, perm::WRITE);
        if may.is_err() {
            return self.answer(origin, Answer::Refused { code: Code::NO_AUTH });
        }
        let server = u16::try_from(server).unwrap_or(0);
        if server == self.server() || mutant!(NamesLeaderTooEarly) {
            return self.answer_after_barrier(origin);
        }
        if submit.opcode == op::LEADS {
            crate::mark!("a wish for a leader ends, since another one was elected");
            return self.answer(origin, Answer::Refused { code: Code::RECONFIG_IN_PROGRESS });
        }
        match self.zab.hand_over(server) {
            HandOver::Begun => self.making_way = Some(*origin),
            HandOver::Unable => self.answer(origin, Answer::Refused { code: Code::NEW_CONFIG_NO_QUORUM }),
            HandOver::TooSoon => self.answer(origin, Answer::Refused { code: Code::RECONFIG_IN_PROGRESS }),
        }
    }

    /// Whoever was to lead has not caught up in time: this server goes on, and may be asked again.
    pub(super) fn go_on_leading(&mut self) {
        if !self.zab.is_yielding()
            && let Some(origin) = self.making_way.take()
        {
            self.answer(&origin, Answer::Refused { code: Code::RECONFIG_IN_PROGRESS });
        }
    }

    /// The list takes the version of its transaction, and has a batch of its own: so replication finds it. `asker`: session and
    /// origin of the request.
    pub(super) fn propose_members(&mut self, zxid: Zxid, wall_ms: i64, mut members: Members, asker: Option<(i64, Origin)>) {
        members.version = zxid.0;
        let text = members.to_string();
        self.close_open_batch();
        self.propose(zxid, wall_ms, 0, &Origin::default(), Op::Members { text: &text });
        self.close_open_batch();
        self.changing = Some(Changing { zxid, asker });
    }

    /// A leader that finds a list in its log which may not be committed has to complete the change.
    pub(super) fn take_change_on(&mut self) {
        if self.changing.is_none() && self.zab.changes_members() {
            self.changing = Some(Changing { zxid: self.zab.members_version(), asker: None });
        }
    }

    /// The last list is committed. That is written down, so that servers which only know of it from their logs need those that left no
    /// more; then who asked for it is answered.
    pub(super) fn settle_members(&mut self, applied: Zxid, wall_ms: i64) {
        if self.zab.wants_renewal() || !matches!(self.zab.standing(), Standing::Leading { .. }) {
            return;
        }
        if let Some(Changing { asker, .. }) = self.changing.take_if(|changing| changing.zxid <= applied) {
            let (session, origin) = asker.unwrap_or_default();
            let zxid = self.next_zxid();
            self.propose(zxid, wall_ms, session, &origin, Op::MembersSettled);
        }
    }

    /// A snapshot has brought a State: its list counts now.
    pub(super) fn take_list_of(&mut self, state: &State) {
        let Some(members) = state.members().and_then(|text| Members::parse(text).ok()) else { return };
        self.zab.take_list(List { since: Zxid(members.version), ensemble: Ensemble::from(&members) });
        self.effects.push_back(NodeEffect::Members(members));
    }
}
