//! The brain of the pipeline core. On a leader it orders writes: requests come up from the shards and from followers, prepare
//! turns each into a transaction with the next zxid, transactions gather in the open batch, and what a quorum has made
//! durable is published. On a follower it forwards requests to the leader and publishes what the leader says is committed.
//! Without a leader requests wait here, within a bound. Replication itself is `zab`'s; an ensemble of one is no exception.
//! Refuses to touch the log, the mesh and the clock: its effects are values.

mod check;
mod clients;
mod local;
mod members;
mod pace;
mod replacement;
mod replication;
mod requests;
mod waiting;

pub use check::{Check, Checked};
pub use local::LocalConfig;
pub use members::MembersConfig;

use super::deadlines::{Deadlines, Holder};
use super::id_map::IdMap;
use super::message::{Answer, ConnId, Down, Submit, Up};
use super::prepare::{Prepare, PrepareConfig};
use crate::limits::{
    BATCH_BYTES_POOLED, EXPIRED_NODES_PER_TURN, FORWARDED_BYTES_MAX, LARGE_STEP_NODES, PARKED_BYTES_MAX, PROPOSED_BYTES_MAX,
};
use crate::log::Promise;
use crate::log::mend::Missing;
use crate::log::snapshot::SnapshotPointer;
use crate::members::Members;
use crate::mutant;
use crate::tree::State;
use crate::wire::aligned::AlignedBuf;
use crate::wire::batch::{Batch, BatchBuilder, Full, Position};
use crate::wire::txn::{Op, Origin, Txn};
use crate::wire::zxid::Zxid;
use crate::zab::quorum::Ensemble;
use crate::zab::{self, LearnerFigures, Standing, Start, Zab, ZabConfig};
use check::Checking;
use clients::Clients;
use local::LocalSessions;
use members::Changing;
use pace::Pace;
use replication::{Pending, Promised, Touches};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use waiting::{Forwarded, Parked, Undecided};

/// What a Node must know before it starts.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Names this run of this server, see `Recovered::run`; part of every origin.
    pub boot: u32,
    pub shards: usize,
    /// A pause of the loop longer than this does not count against sessions.
    pub tick_ms: u64,
    /// Without a leader for longer than this all client connections close.
    pub leaderless_ms: u64,
    /// Counters of an epoch beyond which the leader goes on to the next epoch.
    pub counter_max: u32,
    pub waiting: WaitingConfig,
    /// What the tree may take of memory; beyond it, what would make it grow is refused.
    pub tree_bytes_max: usize,
    /// A transaction that changes so many nodes is a large step: see `pace`.
    pub large_step_nodes: u64,
    /// New sessions get the passwords that a ZooKeeper would give them, whatever their connection has drawn.
    pub zookeeper_passwords: bool,
    pub members: MembersConfig,
    pub local: LocalConfig,
    pub prepare: PrepareConfig,
    pub reap: ReapConfig,
    pub zab: ZabConfig,
}

/// Leaves room for what is under way when an epoch's counter runs out.
const COUNTER_MAX: u32 = u32::MAX - (1 << 20);

impl NodeConfig {
    /// An ensemble of one, in its first run.
    pub fn alone(server: u16, shards: usize) -> NodeConfig {
        NodeConfig {
            boot: 1,
            shards,
            tick_ms: 1000,
            leaderless_ms: 4000,
            counter_max: COUNTER_MAX,
            waiting: WaitingConfig::default(),
            tree_bytes_max: usize::MAX,
            large_step_nodes: LARGE_STEP_NODES,
            zookeeper_passwords: false,
            members: MembersConfig::default(),
            local: LocalConfig::default(),
            prepare: PrepareConfig::default(),
            reap: ReapConfig::default(),
            zab: ZabConfig::new(server, Ensemble::alone(server)),
        }
    }
}

/// How much may wait on a server before it leaves its rings alone, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct WaitingConfig {
    /// Proposed by this leader and not committed.
    pub proposed_bytes_max: usize,
    /// Requests on their way to the leader.
    pub forwarded_bytes_max: usize,
    /// Requests for which there is no leader.
    pub parked_bytes_max: usize,
}

impl Default for WaitingConfig {
    fn default() -> WaitingConfig {
        WaitingConfig {
            proposed_bytes_max: PROPOSED_BYTES_MAX,
            forwarded_bytes_max: FORWARDED_BYTES_MAX,
            parked_bytes_max: PARKED_BYTES_MAX,
        }
    }
}

/// What waits on a server, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Waits {
    pub proposed_bytes: usize,
    pub forwarded_bytes: usize,
    /// The longest of what was forwarded.
    pub longest_bytes: usize,
    pub parked_bytes: usize,
    /// For how long a leader's own disk has owed a confirmation.
    pub lag_ms: u64,
}

/// When the server deletes containers and TTL nodes by itself (ZooKeeper's `znode.container.*`).
#[derive(Clone, Copy, Debug)]
pub struct ReapConfig {
    pub interval_ms: u64,
    /// Deletions per minute, at most.
    pub per_minute_max: usize,
    /// A container that never had a child goes after this; 0: never.
    pub never_used_ms: i64,
}

impl Default for ReapConfig {
    fn default() -> ReapConfig {
        ReapConfig { interval_ms: 60_000, per_minute_max: 10_000, never_used_ms: 0 }
    }
}

/// What is to be done for the Node.
pub enum NodeEffect {
    /// Committed: every shard may apply it. Answers that were given before it have come before it.
    Publish(Arc<Batch>),
    Down {
        shard: u16,
        message: Down,
    },
    /// These are the servers of the ensemble now: links are kept with them.
    Members(Members),
    /// What replication wants of the log and of other servers; never a commit or a change of role, which are the Node's.
    Replication(zab::Effect),
}

/// See [`Node::figures`].
#[derive(Clone, Debug, Default)]
pub struct NodeFigures {
    pub epoch: u32,
    /// Answers that wait for proof that this server still leads.
    pub barriers_waiting: usize,
    /// Of a leader: who follows it.
    pub learners: Vec<LearnerFigures>,
}

/// A session that begins, or goes to another connection, by the transaction `at`.
struct Moved {
    at: Zxid,
    owner: Origin,
    /// One that was local is known to its client before the State here has it.
    password: [u8; 16],
}

/// The pipeline's brain. See the module heading.
pub struct Node {
    config: NodeConfig,
    zab: Zab,
    prepare: Prepare,
    deadlines: Deadlines,
    builder: BatchBuilder,
    /// Closed because they were full, waiting for the log.
    closed: VecDeque<Batch>,
    /// Sent to the followers before our own log could take them; it gets them in this order.
    ahead: VecDeque<Arc<Batch>>,
    forwarded: Forwarded,
    undecided: Undecided,
    promised: VecDeque<Promised>,
    /// Committed, and not passed on yet: answers that belong before it are on their way.
    held: VecDeque<Arc<Batch>>,
    /// Who led when this server last had a leader.
    followed: u16,
    spares: Vec<AlignedBuf>,
    /// Bytes of batches that were given to the log and are not published, by zxid.
    proposed: VecDeque<(Zxid, usize)>,
    proposed_bytes: usize,
    last_proposed: Zxid,
    chain: u128,
    /// Some: leads this epoch. `.1`: its (e,0) is applied here, so requests are taken.
    leading: Option<(u32, bool)>,
    /// It takes more memory than it may.
    tree_is_full: bool,
    /// The deadlines are those of this leadership.
    clocks_run: bool,
    /// The number of the way to a leader; rises when one is lost.
    route: u32,
    parked: Parked,
    pending: VecDeque<Pending>,
    touches: Touches,
    leaderless_since_ms: Option<u64>,
    /// Whether client connections were closed because requests would not be answered here.
    shut: bool,
    /// Sessions that end, or begin or move, by a transaction not yet applied here.
    closing: IdMap<i64, Zxid>,
    moved: IdMap<i64, Moved>,
    /// The session that was last looked up in the State, as of which zxid, and its connection: requests come in runs.
    last_owner: Cell<Option<((i64, Zxid), Origin)>>,
    local: LocalSessions,
    /// Sessions that were local to another server until a transaction, which that server may not have seen yet.
    upgraded: IdMap<i64, (u16, Zxid)>,
    clients: Clients,
    changing: Option<Changing>,
    /// See [`Node::requested_members`]; with the epoch of the request.
    requested: Option<(u32, crate::members::Members)>,
    /// The zxid at which another tree takes the place of everything.
    replacing: Option<Zxid>,
    checking: Option<Checking>,
    pace: Pace,
    /// A session is due to expire when the next large step may be proposed.
    expiry_waits: bool,
    /// Who asked that another server shall lead, while this one makes way.
    making_way: Option<Origin>,
    /// This leader has not looked yet whether its ensemble has a list.
    list_due: bool,
    /// The next State comes from a snapshot of another server.
    has_new_state: bool,
    /// More sessions are due than were ended in this turn.
    expires_more: bool,
    /// The server is about to stop: it proposes nothing more.
    leaving: bool,
    next_reap_ms: u64,
    /// Sessions that this server has ended because they were not heard from.
    expired: u64,
    effects: VecDeque<NodeEffect>,
}

impl Node {
    /// A Node whose medium says `start`.
    pub fn new(config: NodeConfig, start: Start, now_ms: u64) -> Node {
        let zab = Zab::new(config.zab.clone(), start, now_ms);
        let tail = zab.appended();
        Node {
            prepare: Prepare::new(config.prepare.clone()),
            deadlines: Deadlines::new(config.shards, config.tick_ms),
            builder: BatchBuilder::default(),
            closed: VecDeque::new(),
            ahead: VecDeque::new(),
            forwarded: Forwarded::default(),
            undecided: Undecided::default(),
            promised: VecDeque::new(),
            held: VecDeque::new(),
            followed: 0,
            spares: Vec::new(),
            proposed: VecDeque::new(),
            proposed_bytes: 0,
            last_proposed: tail.zxid,
            chain: tail.chain,
            leading: None,
            tree_is_full: false,
            clocks_run: false,
            route: 0,
            parked: Parked::default(),
            pending: VecDeque::new(),
            touches: Touches::new(config.shards),
            leaderless_since_ms: Some(now_ms),
            // One that has never had a leader is no better than one without for long.
            shut: !zab.is_alone() || config.members.configured.is_some(),
            closing: IdMap::default(),
            moved: IdMap::default(),
            last_owner: Cell::new(None),
            local: LocalSessions::new(config.shards, config.tick_ms),
            upgraded: IdMap::default(),
            clients: Clients::default(),
            changing: None,
            requested: None,
            replacing: None,
            checking: None,
            pace: Pace::Free,
            expiry_waits: false,
            making_way: None,
            list_due: false,
            has_new_state: false,
            expires_more: false,
            leaving: false,
            next_reap_ms: now_ms + config.reap.interval_ms,
            expired: 0,
            effects: config.members.known.clone().map(NodeEffect::Members).into_iter().collect(),
            zab,
            config,
        }
    }

    // ---- what it knows

    fn server(&self) -> u16 {
        self.zab.server()
    }

    /// Whether requests of clients can be taken on: as the leader, or on the way to one.
    pub fn serves(&self) -> bool {
        match self.zab.standing() {
            Standing::Leading { .. } => matches!(self.leading, Some((_, true))),
            Standing::Following { serving, .. } => serving,
            Standing::Looking => false,
        }
    }

    /// Whether clients are let in: requests of theirs will be answered.
    pub fn takes_clients(&self) -> bool {
        self.serves() && !self.shut
    }

    /// Whether its start is over: it serves, and the ensemble can rely on it when another server fails.
    pub fn has_started(&self) -> bool {
        self.takes_clients() && !self.zab.awaits_vote()
    }

    /// Whether this server serves and its disk is admitted, so that it no longer replays past memberships.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.takes_clients() && !self.zab.awaits_admission()
    }

    /// Whether this server has a vote in its ensemble.
    pub fn votes(&self) -> bool {
        self.zab.is_voter()
    }

    pub fn standing(&self) -> Standing {
        self.zab.standing()
    }

    /// See [`Zab::obstacle`].
    pub fn obstacle(&self) -> Option<String> {
        self.zab.obstacle()
    }

    /// Whether the log has a hole: nothing is known here before other servers have lent what was there.
    pub fn is_mending(&self) -> bool {
        self.zab.is_mending()
    }

    /// The batch that this server needs next for that.
    pub fn missing(&self) -> Option<Missing> {
        self.zab.missing()
    }

    /// Whether our log has this batch end, with this history before it.
    pub fn has(&self, position: Position) -> bool {
        self.zab.has(position)
    }

    pub fn committed(&self) -> Zxid {
        self.zab.committed()
    }

    /// Whether a request has got a zxid of which replication does not know yet.
    fn holds_proposals(&self) -> bool {
        self.checking.is_some() || !self.builder.is_empty() || !self.closed.is_empty()
    }

    /// Whether everything that was proposed is in the log and committed.
    fn is_settled(&self) -> bool {
        let idle = !self.holds_proposals() && self.ahead.is_empty() && self.changing.is_none();
        idle && self.zab.appended().zxid == self.zab.committed()
    }

    /// After [`Node::leave`]: nobody waits for this server any more.
    pub fn has_left(&self) -> bool {
        self.zab.has_left()
    }

    /// See [`Zab::held_by_others`].
    pub fn held_by_others(&self) -> Option<Zxid> {
        self.zab.held_by_others()
    }

    /// What operators want to know about the other servers.
    pub fn figures(&self) -> NodeFigures {
        NodeFigures { epoch: self.zab.epoch(), barriers_waiting: self.pending.len(), learners: self.zab.learners() }
    }

    /// Sessions that nobody but this server knows.
    pub fn local_sessions(&self) -> usize {
        self.local.len()
    }

    /// Sessions that this server has ended, as a leader or because nobody else knew them, when nobody was heard from, since the start.
    pub fn sessions_expired(&self) -> u64 {
        self.expired
    }

    /// Writes that this server has refused as a leader because of quotas, by the first part of their paths, since the start.
    pub fn quota_refusals(&self) -> &BTreeMap<String, u64> {
        self.prepare.quotas.refused()
    }

    /// False: leave the rings alone until the disk, the leader, or a new leader, has caught up.
    pub fn admits(&self) -> bool {
        self.has_room() && self.forwards_more() && self.parked.bytes() < self.config.waiting.parked_bytes_max
    }

    /// Whether this leader may propose more.
    fn has_room(&self) -> bool {
        self.proposed_bytes < self.config.waiting.proposed_bytes_max
    }

    /// What waits here.
    pub fn waits(&self) -> Waits {
        Waits {
            proposed_bytes: self.proposed_bytes,
            forwarded_bytes: self.forwarded.bytes(),
            longest_bytes: self.forwarded.longest_bytes(),
            parked_bytes: self.parked.bytes(),
            lag_ms: self.zab.lag_ms(),
        }
    }

    /// For how long a leader's own disk may owe one.
    pub fn disk_stall_ms(&self) -> u64 {
        self.config.zab.disk_stall_ms
    }

    /// When [`Node::tick`] has something to do at the latest, for replication's sake.
    pub fn deadline_ms(&self) -> u64 {
        self.zab.deadline_ms()
    }

    /// Sessions with the time (of `now_ms`) at which they expire unless they are heard from. Of those that all servers know only a
    /// leader can say.
    pub fn session_expiries(&self) -> impl Iterator<Item = (i64, u64)> {
        self.deadlines.all().chain(self.local.expiries())
    }

    // ---- inputs

    /// See [`Zab::make_way`].
    pub fn make_way(&mut self) -> bool {
        self.zab.make_way()
    }

    /// The server is about to stop. Proposes nothing more; once everything proposed is committed a leader of others says
    /// farewell, so that they need not wait until they miss it.
    pub fn leave(&mut self) {
        self.leaving = true;
        self.zab.remember_disks();
    }

    /// The disk has no room for growth, or has some again. Requests that make the tree grow are refused if too few disks have.
    pub fn set_space_low(&mut self, space_low: bool) {
        self.zab.set_full(space_low);
    }

    /// This core's State has applied everything up to its `applied`. Comes before `up` in every turn.
    pub fn applied(&mut self, state: &State, now_ms: u64, wall_ms: i64) {
        let zxid = state.applied();
        self.prepare.applied(zxid);
        self.pause_if_applied(zxid, now_ms);
        self.settle_replacement(state, now_ms);
        if std::mem::take(&mut self.has_new_state) {
            self.take_list_of(state);
        }
        if !self.closing.is_empty() {
            self.closing.retain(|_, at| *at > zxid);
        }
        if !self.moved.is_empty() {
            self.moved.retain(|_, moved| moved.at > zxid);
        }
        if let Some((epoch, false)) = self.leading
            && zxid >= Zxid::begin(epoch)
            && self.zab.committed() >= Zxid::begin(epoch)
        {
            self.leading = Some((epoch, true));
            self.resume(self.server());
            // Who only renews its epoch has watched the sessions all the time.
            if !std::mem::replace(&mut self.clocks_run, true) {
                self.restart_clocks(state, now_ms);
            }
            self.list_due = true;
        }
        if matches!(self.leading, Some((_, true))) {
            self.settle_members(zxid, wall_ms);
            if self.list_due && self.proposes() {
                self.write_list_down(state, wall_ms);
            }
        }
        self.go_on_leading();
        self.look_at_memory(state);
        self.unpark(state, now_ms, wall_ms);
    }

    fn look_at_memory(&mut self, state: &State) {
        let (bytes, max) = (state.memory_bytes(), self.config.tree_bytes_max);
        match std::mem::replace(&mut self.tree_is_full, bytes > max) {
            false if bytes > max => {
                tracing::warn!("the tree takes {} MiB of memory, more than limits.tree_bytes_max: only deletions go on", bytes >> 20);
            }
            true if bytes <= max => tracing::info!("the tree takes {} MiB of memory and may grow again", bytes >> 20),
            _ => {}
        }
    }

    /// A new leader gives every session its full timeout.
    fn restart_clocks(&mut self, state: &State, now_ms: u64) {
        self.deadlines = Deadlines::new(self.config.shards, self.config.tick_ms);
        let ours_ms = self.deadlines.turn(now_ms);
        for (id, session) in state.sessions() {
            let owner = session.owner;
            let holder = match owner {
                _ if owner.server != self.server() => Holder::Server(owner.server),
                _ if owner.boot == self.config.boot && usize::from(owner.shard) < self.config.shards => Holder::Shard(owner.shard),
                _ => Holder::Nobody,
            };
            self.deadlines.start(id, session.timeout_ms, holder, ours_ms);
        }
    }

    /// One record from a shard's ring.
    pub fn up(&mut self, shard: u16, up: Up<'_>, state: &State, now_ms: u64, wall_ms: i64) {
        match up {
            Up::Submit(submit) if submit.route != self.route => {}
            Up::Submit(submit) => self.request(shard, &submit, state, now_ms, wall_ms),
            Up::Touch { session } if self.local.touch(session, shard, now_ms) => {}
            Up::Touch { session } if self.leading.is_some() => {
                let ours_ms = self.deadlines.turn(now_ms);
                self.deadlines.touch(session, Holder::Shard(shard), ours_ms);
            }
            Up::Touch { session } => self.touches.heard(session),
            Up::Report { at_ms } => {
                self.deadlines.report(Holder::Shard(shard), at_ms);
                self.local.report(shard, at_ms);
                self.touches.drained(shard, at_ms);
            }
        }
    }

    /// Time passed: sessions expire, and nodes that nobody uses any more go.
    pub fn tick(&mut self, state: &State, now_ms: u64, wall_ms: i64) {
        self.zab.tick(now_ms);
        self.collect(now_ms);
        self.shut_if_useless(now_ms);
        self.expire_locally(now_ms);
        (self.expires_more, self.expiry_waits) = (false, false);
        if now_ms >= self.pause_end_ms() {
            self.allow_large_step();
        }
        if !self.proposes() {
            return;
        }
        self.expire(state, now_ms, wall_ms);
        self.admit_servers(wall_ms);
        if now_ms >= self.next_reap_ms && !self.ends_large_session() {
            self.next_reap_ms = now_ms + self.config.reap.interval_ms;
            self.reap(state, wall_ms);
        }
        // Last, so that large steps of clients cannot keep a large session from expiring.
        self.unpark(state, now_ms, wall_ms);
    }

    /// Ends sessions that are due, up to so many nodes of theirs in one go: many may be due at once, and the rest can wait for
    /// the next turn.
    fn expire(&mut self, state: &State, now_ms: u64, wall_ms: i64) {
        let ours_ms = self.deadlines.turn(now_ms);
        let mut nodes = 0;
        while let Some(session) = self.deadlines.due(ours_ms, |server| self.zab.is_followed_by(server)) {
            let weight = super::work::weight_owned(state, session);
            if self.ends_large_session() || self.pace != Pace::Free && weight >= self.config.large_step_nodes {
                self.expiry_waits = true;
                return;
            }
            if nodes >= EXPIRED_NODES_PER_TURN {
                self.expires_more = true;
                return;
            }
            nodes += 1 + weight as usize;
            self.deadlines.remove(session);
            self.expired += 1;
            self.close_session(session, Origin::default(), state, wall_ms);
        }
    }

    /// Whether [`Node::tick`] has left something for the next turn.
    pub fn has_more(&self) -> bool {
        self.expires_more
    }

    // ---- proposals

    /// Whether transactions may be proposed now.
    pub fn proposes(&self) -> bool {
        // While it renews its epoch a leader is none, for replication.
        let leads = matches!(self.zab.standing(), Standing::Leading { .. }) || mutant!(ProposesWhileRenewing);
        leads
            && matches!(self.leading, Some((_, applied)) if applied || mutant!(ProposesBeforeApplied))
            && !self.zab.wants_renewal()
            && !self.zab.is_yielding()
            // Who has asked for that is answered first.
            && self.making_way.is_none()
            && (self.changing.is_none() || mutant!(TwoChangesAtOnce))
            && (self.replacing.is_none() || mutant!(JudgesByReplacedTree))
            && !self.ends_large_session()
            && self.checking.is_none()
            // One that was voted out is about to hand over.
            && self.zab.is_voter()
            && !self.leaving
    }

    /// Proposes (e,0), the first record of this epoch. Nothing is served before it is committed.
    fn begin_epoch(&mut self, epoch: u32) {
        assert!(self.ahead.is_empty(), "who stands for election has everything on its medium");
        let tail = self.zab.appended();
        self.leading = Some((epoch, false));
        self.chain = tail.chain;
        self.last_proposed = Zxid::begin(epoch);
        self.drop_proposals();
        self.take_change_on();
        let op = Op::NewEpoch { leader: self.server() };
        let txn = Txn { zxid: self.last_proposed, time_ms: 0, session: 0, origin: Origin::default(), op };
        self.builder.push(&txn).expect("an empty batch takes any small transaction");
        self.close_open_batch();
    }

    /// What was proposed and is not in the log never happened, and what is in the log needs no overlay.
    fn drop_proposals(&mut self) {
        self.builder.clear();
        self.closed.clear();
        self.proposed.clear();
        self.proposed_bytes = 0;
        self.closing.clear();
        self.checking = None;
        self.allow_large_step();
        self.moved.clear();
        self.prepare.reset();
    }

    /// The zxid of the next transaction.
    fn next_zxid(&mut self) -> Zxid {
        if self.last_proposed.counter() >= self.config.counter_max {
            self.zab.renew_soon();
        }
        assert!(self.last_proposed.counter() < u32::MAX, "the next epoch comes well before the counter ends");
        self.last_proposed.next()
    }

    fn propose(&mut self, zxid: Zxid, time_ms: i64, session: i64, origin: &Origin, op: Op<'_>) {
        let txn = Txn { zxid, time_ms, session, origin: *origin, op };
        if self.builder.push(&txn) == Err(Full) {
            self.close_open_batch();
            self.builder.push(&txn).expect("a frame's transaction fits a batch of its own: limits assert it");
        }
        self.last_proposed = zxid;
    }

    fn close_open_batch(&mut self) {
        if self.builder.is_empty() {
            return;
        }
        let spare = self.spares.pop().unwrap_or_else(|| AlignedBuf::with_capacity(BATCH_BYTES_POOLED));
        let batch = self.builder.close(self.zab.cluster(), self.zab.committed(), self.chain, spare);
        self.chain = batch.header().chain;
        self.proposed_bytes += batch.frame().len();
        self.proposed.push_back((batch.position().zxid, batch.frame().len()));
        self.closed.push_back(batch);
    }

    // ---- the log

    /// The next batch for the log, or None. Call when the log is ready for one.
    pub fn next_batch(&mut self) -> Option<Batch> {
        if let Some(batch) = self.ahead.pop_front() {
            return Some(batch.copy(self.spares.pop().unwrap_or_else(|| AlignedBuf::with_capacity(0))));
        }
        if self.leading.is_none() {
            return self.zab.next_batch();
        }
        if self.closed.is_empty() {
            self.close_open_batch();
        }
        self.closed.pop_front()
    }

    /// The one after it, if it is there already and its frame takes no more than so many bytes.
    pub fn next_batch_within(&mut self, bytes: u64) -> Option<Batch> {
        let frame_bytes = match self.ahead.front() {
            Some(batch) => batch.frame().len(),
            None if self.leading.is_none() => self.zab.next_frame_bytes()?,
            None => self.closed.front()?.frame().len(),
        };
        if frame_bytes as u64 <= bytes { self.next_batch() } else { None }
    }

    /// The log has taken the batch.
    pub fn log_took(&mut self, batch: Arc<Batch>, now_ms: u64) {
        if batch.position().zxid > self.zab.appended().zxid {
            self.zab.log_took(batch);
            self.collect(now_ms);
        }
    }

    /// While our own log is busy, a batch goes to the followers as soon as the one before it is committed: a leader's slow
    /// disk does not stop the ensemble. How far the disk may lag behind is replication's to say.
    fn send_ahead(&mut self, now_ms: u64) {
        let alone = self.zab.is_alone();
        let follows_up = |zab: &Zab| zab.appended().zxid <= zab.committed() && !zab.disk_lags();
        while self.leading.is_some() && !alone && follows_up(&self.zab) {
            if self.closed.is_empty() {
                self.close_open_batch();
            }
            let Some(batch) = self.closed.pop_front().map(Arc::new) else { return };
            crate::mark!("a batch is sent ahead of the leader's own log");
            self.ahead.push_back(batch.clone());
            self.zab.log_took(batch);
            self.collect(now_ms);
        }
    }

    /// Leadership is over. What was sent ahead and is committed still goes into our log; the rest never was in it.
    fn drop_ahead(&mut self) {
        let committed = self.zab.committed();
        let kept = self.ahead.partition_point(|batch| batch.position().zxid <= committed);
        if let Some(first) = self.ahead.get(kept) {
            crate::mark!("what was sent ahead is forgotten with the leadership");
            self.zab.forget_from(first.header().first_zxid);
            self.ahead.truncate(kept);
        }
    }

    /// Everything up to `position` is durable here.
    pub fn durable(&mut self, position: Position, now_ms: u64) {
        self.zab.durable(position, now_ms);
        self.collect(now_ms);
    }

    /// A promise is durable.
    pub fn promised(&mut self, promise: Promise, now_ms: u64) {
        self.zab.promised_durably(promise, now_ms);
        self.collect(now_ms);
    }

    /// The Journal switched snapshots, or dropped old segments.
    pub fn log_kept(&mut self, base: Position, snapshot: Option<SnapshotPointer>) {
        self.zab.log_kept(base, snapshot);
    }

    /// Every shard has passed the batch and the log is done with it: its buffer is used again.
    pub fn recycle(&mut self, batch: Batch) {
        let buffer = batch.into_buffer();
        if buffer.len() == BATCH_BYTES_POOLED && self.spares.len() < 16 {
            self.spares.push(buffer);
        }
    }

    /// Nothing is written: buffers are not kept for that.
    pub fn drop_spares(&mut self) {
        self.spares.clear();
    }

    pub fn next_effect(&mut self) -> Option<NodeEffect> {
        self.effects.pop_front()
    }
}
