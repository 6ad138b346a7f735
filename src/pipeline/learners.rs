//! Servers of a ZooKeeper that follow this one while it leads: a core of its own beside the shards, whose clients they are. They get a
//! copy of the tree and then every transaction in their own words, and hand on what their clients ask for.
//!
//! ```text
//! Greeting ── its epoch is not above ours ──> Accepting ── copy of the tree ──> Joining ── it has the copy ──> Following
//! ```
//! A transaction answers who has asked for it: the server finds its client by session and number (cxid). What ours answers without a
//! transaction takes one there, so it is made by a request that is always refused. All requests of a server come by one connection, as
//! [`Origin`] knows them, which owns the sessions of its clients.
//! Refuses to answer for another leader: all links end with a leadership, and their servers look for the next one.

use super::committed::{Committed, Step};
use super::id_map::IdMap;
use super::identities::Identities;
use super::message::{Answer, ConnId, Down, Local, Submit, Terms, Up, op};
use crate::limits::FRAME_BYTES_CEILING;
use crate::tree::{ChangeKind, View};
use crate::wire::code::Code;
use crate::wire::jute::Reader;
use crate::wire::request::{Request, opcode};
use crate::wire::txn::{ArchivedOp, ArchivedTxn, Origin};
use crate::wire::zxid::Zxid;
use crate::zookeeper::packet::{self, Said};
use crate::zookeeper::{self, password};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Servers that may follow at once.
const LINKS_MAX: usize = 16;
/// How long one may take to load its copy. The largest trees take minutes.
const LOADING_MS_MAX: u64 = 600_000;
/// ZooKeeper's answer to who has lost a session to another connection: it closes the client's.
const SESSION_MOVED: Code = Code(-118);

/// See the module heading.
#[derive(Clone, Copy, Debug)]
pub struct LearnersConfig {
    pub server: u16,
    /// The number of this core.
    pub shard: u16,
    pub boot: u32,
    /// How often servers are asked whether they are there, and whom they have heard.
    pub ping_ms: u64,
    /// How long one may take to say who it is.
    pub greeting_ms: u64,
    /// How long it may say nothing afterwards.
    pub silence_ms: u64,
}

/// What is to be done with a link.
pub enum Effect {
    Say {
        link: ConnId,
        bytes: Vec<u8>,
    },
    /// See [`zookeeper::write_streamed`].
    SendTree {
        link: ConnId,
        view: Arc<View>,
    },
    /// Once everything is said.
    Close {
        link: ConnId,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    Greeting,
    Accepting,
    Joining,
    Following,
}

/// What a server waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wanted {
    /// What becomes of a request, by the number that its client has given it.
    Outcome {
        session: i64,
        cxid: i32,
    },
    /// The next transaction of ours says that it is refused, and why.
    Refusal {
        session: i64,
        cxid: i32,
        code: Code,
    },
    Sync,
    /// Whether a client may go on with its session.
    Validity {
        session: i64,
    },
}

struct Link {
    name: String,
    phase: Phase,
    observes: bool,
    /// In order, by number.
    waiting: VecDeque<(u32, Wanted)>,
    next_sequence: u32,
    /// Who the clients of its sessions are, as the leader was told.
    told: IdMap<i64, Vec<u8>>,
    output: Vec<u8>,
    since_ms: u64,
    heard_ms: u64,
    /// When each ping was sent that has no answer.
    pings: VecDeque<u64>,
    /// It has told whom it had heard up to here.
    drained_ms: u64,
}

impl Link {
    /// Whether it is news for the leader who the session's client is. It is told from now on.
    fn tell(&mut self, session: i64, identities: &[u8]) -> bool {
        let is_news = self.told.get(&session).is_none_or(|told| told != identities);
        if is_news {
            self.told.insert(session, identities.to_vec());
        }
        is_news
    }
}

/// See the module heading.
pub struct Learners {
    config: LearnersConfig,
    view: Arc<View>,
    applied: Zxid,
    /// The epoch in which this server leads.
    epoch: Option<u32>,
    links: BTreeMap<ConnId, Link>,
    next_link: u64,
    route: u32,
    /// Answers that belong behind transactions which have yet to come.
    deferred: VecDeque<(Zxid, ConnId, u32, Answer)>,
    submits: Vec<u8>,
    effects: VecDeque<Effect>,
    now_ms: u64,
    next_ping_ms: u64,
    leaving: bool,
}

impl Learners {
    pub fn new(config: LearnersConfig, view: Arc<View>) -> Learners {
        Learners {
            config,
            applied: view.applied(),
            view,
            epoch: None,
            links: BTreeMap::new(),
            next_link: 0,
            route: 0,
            deferred: VecDeque::new(),
            submits: Vec::new(),
            effects: VecDeque::new(),
            now_ms: 0,
            next_ping_ms: 0,
            leaving: false,
        }
    }

    // ---- the core

    pub fn begin_turn(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    pub fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Encoded `Up` records for the pipeline. What it does not take stays.
    pub fn submits(&mut self) -> &mut Vec<u8> {
        &mut self.submits
    }

    /// What the turn has made to be done.
    pub fn take_effects(&mut self) -> VecDeque<Effect> {
        for (link, Link { output, .. }) in self.links.iter_mut().filter(|(_, link)| !link.output.is_empty()) {
            self.effects.push_back(Effect::Say { link: *link, bytes: std::mem::take(output) });
        }
        std::mem::take(&mut self.effects)
    }

    /// Nothing new is asked for any more.
    pub fn leave(&mut self) {
        self.leaving = true;
    }

    /// After [`Learners::leave`]: nobody waits for anything.
    pub fn has_answered(&self) -> bool {
        self.leaving && self.links.values().all(|link| link.waiting.is_empty())
    }

    /// The epoch in which this server leads, if it does. Everything that it has committed before must have been given to [`Learners::apply`].
    pub fn lead(&mut self, epoch: Option<u32>) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.close_all("this server does not lead any more");
        }
    }

    /// Another tree takes the place of everything.
    pub fn replace(&mut self, view: Arc<View>) {
        self.close_all("the tree is another one");
        self.deferred.clear();
        (self.applied, self.view) = (view.applied(), view);
    }

    /// Regular work: who is there, and whose clients were heard.
    pub fn tick(&mut self) {
        let LearnersConfig { greeting_ms, silence_ms, ping_ms, .. } = self.config;
        let now_ms = self.now_ms;
        let pings = now_ms >= self.next_ping_ms;
        if pings {
            self.next_ping_ms = now_ms + ping_ms;
        }
        let is_late = |link: &Link| match link.phase {
            Phase::Following => now_ms - link.heard_ms > silence_ms,
            Phase::Joining => now_ms - link.since_ms > LOADING_MS_MAX,
            Phase::Greeting | Phase::Accepting => now_ms - link.since_ms > greeting_ms,
        };
        let late: Vec<ConnId> = self.links.iter().filter(|(_, link)| is_late(link)).map(|(id, _)| *id).collect();
        late.into_iter().for_each(|id| self.close(id, "it was not heard for too long"));
        let following = self.links.values_mut().filter(|link| link.phase == Phase::Following);
        let mut drained_ms = now_ms;
        for link in following {
            if pings {
                packet::ping(self.applied, &mut link.output);
                link.pings.push_back(now_ms);
            }
            drained_ms = drained_ms.min(link.drained_ms);
        }
        Up::Report { at_ms: drained_ms }.encode(&mut self.submits);
    }

    // ---- links

    /// A new connection from `name`.
    pub fn accept(&mut self, name: String) -> ConnId {
        let id = ConnId(self.next_link);
        self.next_link += 1;
        let link = Link {
            name,
            phase: Phase::Greeting,
            observes: false,
            waiting: VecDeque::new(),
            next_sequence: 0,
            told: IdMap::default(),
            output: Vec::new(),
            since_ms: self.now_ms,
            heard_ms: self.now_ms,
            pings: VecDeque::new(),
            drained_ms: self.now_ms,
        };
        self.links.insert(id, link);
        if self.links.len() > LINKS_MAX {
            self.close(id, "there are too many already");
        }
        id
    }

    /// The connection is gone.
    pub fn closed(&mut self, id: ConnId, why: &str) {
        if let Some(link) = self.links.remove(&id) {
            tracing::info!("{} does not follow any more: {why}", link.name);
        }
    }

    fn close(&mut self, id: ConnId, why: &str) {
        let Some(link) = self.links.remove(&id) else { return };
        tracing::info!("{}: {why}, closed", link.name);
        if !link.output.is_empty() {
            self.effects.push_back(Effect::Say { link: id, bytes: link.output });
        }
        self.effects.push_back(Effect::Close { link: id });
    }

    fn close_all(&mut self, why: &str) {
        let all: Vec<ConnId> = self.links.keys().copied().collect();
        all.into_iter().for_each(|id| self.close(id, why));
    }

    /// Takes what a server says.
    pub fn take(&mut self, id: ConnId, said: Said) {
        let (now_ms, applied) = (self.now_ms, self.applied);
        let Some(link) = self.links.get_mut(&id) else { return };
        link.heard_ms = now_ms;
        match (link.phase, said) {
            (Phase::Greeting, Said::Info { server, observes, epoch }) => self.greet(id, server, observes, epoch),
            (Phase::Accepting, Said::AckEpoch { last }) if last > applied => {
                // Its log would come back to life behind our snapshot.
                self.close(id, &format!("it has transactions up to {last}, and here they end at {applied}: its data is not from here"));
            }
            (Phase::Accepting, Said::AckEpoch { .. }) => {
                let epoch = applied.epoch();
                packet::snap(applied, &mut link.output);
                let bytes = std::mem::take(&mut link.output);
                self.effects.push_back(Effect::Say { link: id, bytes });
                self.effects.push_back(Effect::SendTree { link: id, view: self.view.clone() });
                packet::new_leader(epoch, &mut link.output);
                link.phase = Phase::Joining;
            }
            (Phase::Joining, Said::Ack) => {
                packet::up_to_date(&mut link.output);
                (link.phase, link.drained_ms) = (Phase::Following, now_ms);
                tracing::info!("{} follows", link.name);
            }
            (Phase::Following, Said::Ack) => {}
            (Phase::Following, Said::Pong { sessions }) => {
                link.drained_ms = link.pings.pop_front().unwrap_or(link.drained_ms);
                sessions.into_iter().for_each(|session| Up::Touch { session }.encode(&mut self.submits));
            }
            (Phase::Following, _) if self.leaving => {}
            (Phase::Following, Said::Request { session, cxid, opcode, identities, record }) => {
                self.request(id, (session, cxid), opcode, &identities, &record);
            }
            (Phase::Following, Said::Revalidate { session, timeout_ms }) => {
                let terms = Terms { timeout_ms: timeout_ms.max(0), password: password(session) };
                self.submit(id, Wanted::Validity { session }, op::ATTACH_SESSION, session, None, None, &terms.encode());
            }
            _ => self.close(id, "it says something out of place"),
        }
    }

    fn greet(&mut self, id: ConnId, server: i64, observes: bool, accepted: u32) {
        let leads = self.epoch.filter(|epoch| *epoch == self.applied.epoch() && !self.leaving);
        let Some(epoch) = leads else { return self.close(id, "this server does not lead") };
        if accepted > epoch {
            return self.close(id, &format!("it has been in epoch {accepted}, and this one is {epoch}: its data is not from here"));
        }
        let link = self.links.get_mut(&id).expect("it speaks");
        let role = if observes { "an observer" } else { "a follower without a vote" };
        link.name = format!("server {server} of a ZooKeeper ({}), {role},", link.name);
        (link.observes, link.phase) = (observes, Phase::Accepting);
        packet::leader_info(epoch, &mut link.output);
    }

    // ---- requests

    fn request(&mut self, id: ConnId, (session, cxid): (i64, i32), opcode: i32, identities: &[u8], record: &[u8]) {
        let wanted = Wanted::Outcome { session, cxid };
        match opcode {
            op::CREATE_SESSION => {
                let timeout_ms = Reader::new(record).i32().unwrap_or_default().max(0);
                if self.view.session(session).is_some() {
                    return self.refuse(id, session, cxid, Code::SESSION_EXPIRED);
                }
                // The server has chosen its id, as it would for a session that only it knows.
                let terms = Terms { timeout_ms, password: password(session) };
                let local = Some(Local { terms, as_of: self.applied });
                self.submit(id, wanted, op::ATTACH_SESSION, session, local, None, &terms.encode());
            }
            opcode::CLOSE_SESSION => self.submit(id, wanted, opcode, session, None, None, &[]),
            opcode::SYNC => self.submit(id, Wanted::Sync, opcode, session, None, None, record),
            opcode::CREATE
            | opcode::CREATE2
            | opcode::CREATE_CONTAINER
            | opcode::CREATE_TTL
            | opcode::DELETE
            | opcode::SET_DATA
            | opcode::SET_ACL
            | opcode::MULTI => match (Request::decode(opcode, record), trusted(identities)) {
                // It would be told of other steps than its client has asked for.
                (Ok(Request::Multi(ops)), _) if ops.iter().any(|op| matches!(op, Request::Extension(_))) => {
                    self.refuse(id, session, cxid, Code::UNIMPLEMENTED);
                }
                (Ok(_), Some(ids)) if record.len() <= FRAME_BYTES_CEILING => {
                    let is_news = self.links.get_mut(&id).is_some_and(|link| link.tell(session, ids.encoded()));
                    self.submit(id, wanted, opcode, session, None, Some(ids.encoded()).filter(|_| is_news), record);
                }
                _ => self.refuse(id, session, cxid, Code::MARSHALLING_ERROR),
            },
            _ => self.refuse(id, session, cxid, Code::UNIMPLEMENTED),
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the parts of a submit")]
    fn submit(&mut self, id: ConnId, wanted: Wanted, opcode: i32, session: i64, local: Option<Local>, ids: Option<&[u8]>, body: &[u8]) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let sequence = link.next_sequence;
        link.next_sequence = (sequence + 1) % Origin::NUMBERS;
        link.waiting.push_back((sequence, wanted));
        Up::Submit(Submit { conn: id, sequence, route: self.route, opcode, session, local, ids, body }).encode(&mut self.submits);
    }

    /// Has a transaction made that changes nothing and says so.
    fn refuse(&mut self, id: ConnId, session: i64, cxid: i32, code: Code) {
        self.mark(id, session, Wanted::Refusal { session, cxid, code });
    }

    /// No session has this password, so nothing becomes of it but a transaction.
    fn mark(&mut self, id: ConnId, session: i64, wanted: Wanted) {
        let terms = Terms { timeout_ms: 0, password: password(session).map(|byte| !byte) };
        self.submit(id, wanted, op::ATTACH_SESSION, session, None, None, &terms.encode());
    }

    // ---- what comes back

    /// Passes a committed batch.
    pub fn apply(&mut self, committed: &Committed) {
        for (txn, step) in committed.steps() {
            self.applied = txn.zxid.to_native();
            if !self.links.is_empty() {
                self.tell(committed, txn, step);
            }
            self.release();
        }
        self.view = committed.view().clone();
    }

    fn tell(&mut self, committed: &Committed, txn: &ArchivedTxn<'_>, step: Step<'_>) {
        let deleted = step.changes.iter().filter(|change| change.kind == ChangeKind::Deleted).map(|change| committed.path(change));
        let Some(entry) = zookeeper::entry(txn, deleted).filter(|_| !step.has_skipped) else {
            return self.close_all("it needs a new copy of the tree");
        };
        let (asker, wanted) = self.asked(txn).unzip();
        if matches!(txn.op, ArchivedOp::CloseSession | ArchivedOp::AttachSession { .. }) {
            self.links.values_mut().for_each(|link| drop(link.told.remove(&txn.session.to_native())));
        }
        for (id, link) in self.links.iter_mut().filter(|(_, link)| link.phase >= Phase::Joining) {
            let own = match wanted.filter(|_| asker == Some(*id)) {
                Some(Wanted::Outcome { cxid, .. }) => Some(zookeeper::answer(&entry, cxid)),
                Some(Wanted::Refusal { session, cxid, code }) => Some(zookeeper::refusal(&entry, session, cxid, code)),
                Some(Wanted::Sync | Wanted::Validity { .. }) | None => None,
            };
            packet::committed(self.applied, own.as_ref().unwrap_or(&entry), link.observes, &mut link.output);
        }
        let Some(link) = asker.and_then(|asker| self.links.get_mut(&asker)) else { return };
        match wanted {
            Some(Wanted::Validity { session }) => {
                packet::revalidated(session, matches!(txn.op, ArchivedOp::AttachSession { .. }), &mut link.output);
            }
            Some(Wanted::Sync) => packet::synced(&mut link.output),
            _ => {}
        }
    }

    /// Who has asked for the transaction, and waits for it.
    fn asked(&mut self, txn: &ArchivedTxn<'_>) -> Option<(ConnId, Wanted)> {
        let LearnersConfig { server, shard, boot, .. } = self.config;
        let origin = &txn.origin;
        let is_own = (origin.server.to_native(), origin.shard.to_native(), origin.boot.to_native()) == (server, shard, boot);
        let id = ConnId(origin.conn.to_native());
        if is_own { self.take_waiting(id, origin.sequence.to_native()).map(|wanted| (id, wanted)) } else { None }
    }

    fn take_waiting(&mut self, id: ConnId, sequence: u32) -> Option<Wanted> {
        let link = self.links.get_mut(&id)?;
        let found = link.waiting.pop_front_if(|(first, _)| *first == sequence);
        if found.is_none() {
            self.close(id, "something else was answered than was due");
        }
        found.map(|(_, wanted)| wanted)
    }

    /// What is not a transaction.
    pub fn down(&mut self, message: Down) {
        match message {
            Down::Route { number, .. } => {
                if std::mem::replace(&mut self.route, number) != number {
                    self.close_all("nobody knows what became of its requests");
                }
            }
            // There are no sessions here that only one server knows.
            Down::Left { .. } => {}
            Down::Answer { conn, sequence, after, what } => {
                self.deferred.push_back((after, conn, sequence, what));
                self.release();
            }
        }
    }

    fn release(&mut self) {
        while let Some((_, id, sequence, what)) = self.deferred.pop_front_if(|(after, ..)| *after <= self.applied) {
            self.answer(id, sequence, what);
        }
    }

    fn answer(&mut self, id: ConnId, sequence: u32, what: Answer) {
        let Some(wanted) = self.take_waiting(id, sequence) else { return };
        let code = if let Answer::Refused { code } = what { code } else { SESSION_MOVED };
        match (wanted, what) {
            (Wanted::Sync, Answer::Synced) => {
                let link = self.links.get_mut(&id).expect("it waits");
                packet::synced(&mut link.output);
            }
            // A transaction proves as much.
            (Wanted::Sync, _) => self.mark(id, 0, Wanted::Sync),
            (Wanted::Outcome { session, cxid }, Answer::Refused { .. } | Answer::Drop) => {
                // It may have been dropped because who asks was forgotten.
                self.links.get_mut(&id).into_iter().for_each(|link| drop(link.told.remove(&session)));
                self.refuse(id, session, cxid, code);
            }
            _ => self.close(id, "an answer that makes no sense"),
        }
    }
}

/// Who the client has shown to be there. Nobody is the super user by the word of another server.
fn trusted(identities: &[u8]) -> Option<Identities> {
    let ids = Identities::decode(identities).ok()?;
    Some(if ids.is_super() { Identities::new(ids.list().iter().filter(|id| id.scheme != "super").cloned().collect()) } else { ids })
}
