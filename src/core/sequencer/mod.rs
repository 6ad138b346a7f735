//! The sequencer: the state machine that orders writes on the pipeline core.
//!
//! On a leader, requests arrive from shards and followers. `prepare` turns each into a transaction with the next zxid, transactions collect
//! in the open batch, and batches that are durable on a quorum are published. On a follower, the sequencer forwards requests to the leader
//! and publishes what the leader commits. Without a leader, requests wait in a bounded queue.
//!
//! Replication is delegated to `zab`, even on a standalone server. The sequencer does no I/O and reads no clock: it returns effects.

mod clients;
mod config;
pub mod deadlines;
mod gate;
mod leadership;
mod liveness;
mod local;
mod members;
mod memory;
mod owners;
mod pacing;
mod pinned;
mod proposals;
mod replacement;
mod replication;
mod requests;
mod server_lists;
mod validation;
mod waiting;

pub use config::{ReapConfig, SequencerConfig, SequencerQueueLimits};
pub use local::LocalSessionConfig;
pub use members::MembersConfig;
pub use memory::MemoryLimits;
pub(crate) use pinned::{PinPressure, PinnedBudget};
pub use server_lists::{ListAnnouncement, PendingListChange};
pub use validation::{ValidationJob, ValidationResult};

use crate::handoff::message::{FromSequencer, ToSequencer};
use crate::log::EpochPromise;
use crate::log::repair::MissingBatch;
use crate::log::snapshot::SnapshotPointer;
use crate::prepare::Preparer;
use crate::tree::{TreeState, TreeView};
use crate::zab::{self, LearnerStats, RoleStatus, Zab, ZabStartState};
use clients::ClientIdentities;
use deadlines::{SessionDeadlines, SessionHolder};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::EXPIRED_NODES_PER_TURN;
use falconer_wire::members::Members;
use falconer_wire::mutant;
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use gate::ClientGate;
use leadership::{EpochStage, Leader, Leadership};
use local::LocalSessions;
use memory::EnsembleMemory;
use owners::SessionOwners;
use pacing::LargeTxnPacing;
use proposals::Proposals;
use replication::{SessionActivity, TentativeResponse};
use requests::Lookups;
use server_lists::ServerLists;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use validation::ValidationState;
use waiting::{ForwardedRequests, ParkedRequests, UndecidedRequests};

/// An action that the sequencer asks its caller to perform.
pub enum SequencerEffect {
    /// A committed batch for all shards to apply. Responses that precede it have already been emitted.
    Publish(Arc<Batch>),
    Down {
        shard: u16,
        message: FromSequencer,
    },
    /// The new membership. The host keeps connections to these servers.
    Members(Members),
    /// A log or network effect of the replication layer. Never a commit or a role change, which the sequencer handles itself.
    Replication(zab::ZabEffect),
}

/// Replication statistics: see [`Sequencer::stats`].
#[derive(Clone, Debug, Default)]
pub struct SequencerStats {
    pub epoch: u32,
    /// Responses waiting for a quorum to confirm that this server is still the leader.
    pub barriers_waiting: usize,
    /// On a leader, the servers that follow it.
    pub learners: Vec<LearnerStats>,
}

/// Current sizes of the sequencer's queues, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SequencerQueueStats {
    pub proposed_bytes: usize,
    pub forwarded_bytes: usize,
    /// Size of the largest forwarded request.
    pub longest_bytes: usize,
    pub parked_bytes: usize,
    /// How long the leader has been waiting for its own disk to confirm a write.
    pub lag_ms: u64,
}

/// Orders, forwards and publishes writes.
pub struct Sequencer {
    config: SequencerConfig,
    zab: Zab,
    leadership: Leadership,
    gate: ClientGate,
    lists: ServerLists,

    // Ordering.
    prepare: Preparer,
    proposals: Proposals,
    validation: Option<ValidationState>,
    pacing: LargeTxnPacing,
    memory: EnsembleMemory,
    pub(crate) pinned: PinnedBudget,
    next_reap_ms: u64,

    // Requests in flight.
    parked: ParkedRequests,
    forwarded: ForwardedRequests,
    undecided: UndecidedRequests,
    tentative: VecDeque<TentativeResponse>,
    /// Committed batches held back until the responses that precede them arrive.
    held: VecDeque<Arc<Batch>>,
    /// The most recent leader.
    last_leader: u16,

    // Sessions.
    owners: SessionOwners,
    clients: ClientIdentities,
    local: LocalSessions,
    touches: SessionActivity,
    expiry: ExpiryBacklog,
    /// Number of sessions that this server has expired.
    expired: u64,

    /// The next `TreeState` comes from another server's snapshot.
    has_new_state: bool,
    /// The server is stopping and proposes nothing more.
    leaving: bool,
    effects: VecDeque<SequencerEffect>,
}

/// Why sessions that are due have not been expired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpiryBacklog {
    None,
    /// The next one must wait until a large transaction is allowed.
    Paced,
    /// There were more than one loop iteration could handle.
    More,
}

impl Sequencer {
    /// Creates a sequencer from the state recovered from stable storage.
    pub fn new(config: SequencerConfig, start: ZabStartState, now_ms: u64) -> Sequencer {
        let zab = Zab::new(config.zab.clone(), start, now_ms);
        let tail = zab.appended();
        Sequencer {
            leadership: Leadership::Elsewhere,
            // An ensemble member stays closed to clients until it has a leader.
            gate: ClientGate::new(zab.is_alone() && config.members.configured.is_none(), now_ms),
            lists: ServerLists::new(config.zab.server, &config.members, tail.zxid > Zxid::ZERO),
            prepare: Preparer::new(config.prepare.clone()),
            proposals: Proposals::new(tail),
            validation: None,
            pacing: LargeTxnPacing::Free,
            memory: EnsembleMemory::new(config.zab.server, config.tree_bytes_max),
            pinned: PinnedBudget::default(),
            next_reap_ms: now_ms + config.reap.interval_ms,
            parked: ParkedRequests::default(),
            forwarded: ForwardedRequests::default(),
            undecided: UndecidedRequests::default(),
            tentative: VecDeque::new(),
            held: VecDeque::new(),
            last_leader: 0,
            owners: SessionOwners::default(),
            clients: ClientIdentities::default(),
            local: LocalSessions::new(config.shards, config.tick_ms),
            touches: SessionActivity::new(config.shards),
            expiry: ExpiryBacklog::None,
            expired: 0,
            has_new_state: false,
            leaving: false,
            effects: config.members.known.clone().map(SequencerEffect::Members).into_iter().collect(),
            zab,
            config,
        }
    }

    /// Panics if the state of the sequencer or of replication is inconsistent. Call between the steps of the pipeline.
    #[doc(hidden)]
    pub fn assert_invariants(&self) {
        self.zab.assert_invariants();
        self.proposals.assert_invariants(&self.zab);
        self.parked.assert_invariants();
        self.forwarded.assert_invariants();
        match (self.leadership.leader(), self.zab.role_status()) {
            (Some(leader), RoleStatus::Leading { epoch, established }) => {
                assert_eq!((leader.epoch, self.proposals.last().epoch()), (epoch, epoch), "a leader proposes in its own epoch");
                assert!(established || !leader.accepts_requests(), "a leader serves only once (e,0) is committed");
            }
            (Some(_), RoleStatus::Following { .. }) | (None, RoleStatus::Leading { .. }) => {
                panic!("the sequencer has missed a role change")
            }
            // This includes a leader that renews its epoch.
            (_, RoleStatus::Looking | RoleStatus::Following { .. }) => assert!(!self.holds_proposals(), "only a leader proposes"),
        }
        assert!(self.pacing != LargeTxnPacing::Free || self.parked.deferred_bytes() == 0, "only pacing defers requests");
        assert!(self.held.back().is_none_or(|batch| batch.position().zxid <= self.zab.committed()), "only committed batches are held");
    }

    // ---- queries

    fn server(&self) -> u16 {
        self.zab.server()
    }

    /// Returns whether requests can be processed, as the leader or by forwarding to one.
    pub fn serves(&self) -> bool {
        match self.zab.role_status() {
            RoleStatus::Leading { .. } => self.leadership.leader().is_some_and(Leader::accepts_requests),
            RoleStatus::Following { serving, .. } => serving,
            RoleStatus::Looking => false,
        }
    }

    /// Returns whether client connections are accepted.
    pub fn takes_clients(&self) -> bool {
        self.serves() && self.gate.is_open()
    }

    /// Returns whether this server is ready: it accepts clients, and the ensemble can rely on it if another server fails. Every signal of
    /// readiness derives from this. A server that still replays past memberships cannot know yet whether it is a voter.
    pub fn has_started(&self) -> bool {
        self.has_caught_up() && !self.zab.awaits_vote()
    }

    /// Whether this server serves and its disk is admitted, so that it no longer replays past memberships.
    #[doc(hidden)]
    pub fn has_caught_up(&self) -> bool {
        self.takes_clients() && !self.zab.awaits_admission()
    }

    /// Returns whether this server is a voter.
    pub fn votes(&self) -> bool {
        self.zab.is_voter()
    }

    /// Returns whether the servers for which `has` holds include a quorum of the voters.
    pub(crate) fn is_quorum(&self, has: impl Fn(u16) -> bool) -> bool {
        self.zab.is_quorum(has)
    }

    pub fn role_status(&self) -> RoleStatus {
        self.zab.role_status()
    }

    /// See [`Zab::no_leader_reason`].
    pub fn no_leader_reason(&self) -> Option<String> {
        let obstacle = self.zab.no_leader_reason()?;
        let is_new = |members: &&Members| members.get(self.server()).is_none() && self.zab.appended().zxid == Zxid::ZERO;
        if let Some(members) = self.lists.reported().filter(is_new) {
            let ids: Vec<String> = members.servers().iter().map(|server| server.id.to_string()).collect();
            return Some(format!(
                "this new server waits for the leader of the current members, servers {}. A quorum of them must be running, and must \
                 admit this server by an edited server list or `falconer members add`",
                ids.join(", ")
            ));
        }
        Some(match self.lists.pending().filter(|_| self.conflict().is_none()) {
            Some(_) => format!(
                "{obstacle}. The edited server list needs a quorum of the current voters too. If they are gone for good, rebuild the \
                 ensemble with `falconer recover --from-this-server`"
            ),
            None => obstacle,
        })
    }

    /// Returns the committed writes that this server has and the ensemble has lost.
    pub fn conflict(&self) -> Option<zab::HistoryConflict> {
        self.zab.conflict()
    }

    /// Returns whether the log has a corrupt range that must first be repaired from other servers.
    pub fn is_repairing(&self) -> bool {
        self.zab.is_repairing()
    }

    /// Returns the next batch that the repair needs.
    pub fn missing(&self) -> Option<MissingBatch> {
        self.zab.missing()
    }

    /// Returns whether a batch in the local log ends at `position`, with the same zxid and chain hash.
    pub fn has(&self, position: LogPosition) -> bool {
        self.zab.has(position)
    }

    pub fn committed(&self) -> Zxid {
        self.zab.committed()
    }

    /// Returns whether any request has a zxid but has not been passed to the replication layer.
    fn holds_proposals(&self) -> bool {
        self.validation.is_some() || !self.proposals.is_replicated()
    }

    /// Returns whether every proposal is logged and committed.
    fn is_drained(&self) -> bool {
        let reconfigures = self.leadership.leader().is_some_and(|leader| leader.reconfig.is_some());
        let idle = !self.holds_proposals() && self.proposals.first_ahead().is_none() && !reconfigures;
        idle && self.zab.appended().zxid == self.zab.committed()
    }

    /// After [`Sequencer::leave`], returns whether the other servers no longer wait for this one.
    pub fn has_left(&self) -> bool {
        self.zab.has_left()
    }

    /// See [`Zab::held_by_others`].
    pub fn held_by_others(&self) -> Option<Zxid> {
        self.zab.held_by_others()
    }

    /// Returns replication statistics.
    pub fn stats(&self) -> SequencerStats {
        SequencerStats {
            epoch: self.zab.epoch(),
            barriers_waiting: self.leadership.leader().map_or(0, |leader| leader.barriers.len()),
            learners: self.zab.learners(),
        }
    }

    /// Returns the number of local sessions.
    pub fn local_sessions(&self) -> usize {
        self.local.len()
    }

    /// Returns the number of sessions that this server has expired since startup, as leader or as owner of a local session.
    pub fn sessions_expired(&self) -> u64 {
        self.expired
    }

    /// Returns the number of writes rejected by quotas while leading, by first path component, since startup.
    pub fn quota_refusals(&self) -> &BTreeMap<String, u64> {
        self.prepare.quotas.refused()
    }

    /// Returns false if the caller must stop reading the shards' rings until the disk or the leader catches up, or a leader is elected.
    pub fn admits(&self) -> bool {
        self.has_proposal_capacity() && self.has_forward_capacity() && self.parked.bytes() < self.config.waiting.parked_bytes_max
    }

    /// Returns whether this leader may propose more.
    fn has_proposal_capacity(&self) -> bool {
        self.proposals.unpublished_bytes() < self.config.waiting.proposed_bytes_max
    }

    /// Returns the current queue sizes.
    pub fn waits(&self) -> SequencerQueueStats {
        SequencerQueueStats {
            proposed_bytes: self.proposals.unpublished_bytes(),
            forwarded_bytes: self.forwarded.bytes(),
            longest_bytes: self.forwarded.longest_bytes(),
            parked_bytes: self.parked.bytes(),
            lag_ms: self.zab.lag_ms(),
        }
    }

    /// Returns how long a leader may wait for its own disk to confirm a write.
    pub fn disk_stall_ms(&self) -> u64 {
        self.zab.disk_stall_ms()
    }

    /// Returns the latest time at which the replication layer needs [`Sequencer::tick`].
    pub fn deadline_ms(&self) -> u64 {
        self.zab.deadline_ms()
    }

    /// Returns each session with the time (on the `now_ms` clock) at which it expires unless it is touched. Only the leader knows this for
    /// global sessions.
    pub fn session_expiries(&self) -> impl Iterator<Item = (i64, u64)> {
        self.leadership.leader().into_iter().flat_map(|leader| leader.deadlines.all()).chain(self.local.expiries())
    }

    // ---- inputs

    /// See [`Zab::transfer_before_shutdown`].
    pub fn transfer_before_shutdown(&mut self) -> bool {
        self.zab.transfer_before_shutdown()
    }

    /// Begins shutdown: nothing more is proposed. Once all proposals have committed, a leader notifies its followers so that they need not
    /// wait for a timeout.
    pub fn leave(&mut self) {
        self.leaving = true;
        self.zab.remember_disks();
    }

    /// Reports whether the local disk is low on space. Writes that grow the tree are rejected if too few disks have space.
    pub fn set_space_low(&mut self, space_low: bool) {
        self.zab.set_full(space_low);
    }

    /// Reports how far `state` has been applied. Call before `on_shard_message` in every loop iteration.
    pub fn applied(&mut self, state: &TreeState, now_ms: u64, wall_ms: i64) {
        self.view_applied(state, state.memory_bytes(), now_ms, wall_ms);
    }

    /// Like [`Sequencer::applied`], for a view of a tree that uses `memory_bytes`.
    pub(crate) fn view_applied(&mut self, state: &TreeView, memory_bytes: usize, now_ms: u64, wall_ms: i64) {
        let zxid = state.applied();
        self.prepare.applied(if mutant!(ForgetsUnappliedCommits) { zxid.max(self.zab.committed()) } else { zxid });
        self.pause_if_applied(zxid, now_ms);
        self.complete_replacement(state, now_ms);
        if std::mem::take(&mut self.has_new_state) {
            self.adopt_members_of(state);
        }
        self.owners.on_applied(zxid);
        self.advance_epoch(state, now_ms, wall_ms);
        self.resolve_aborted_transfer();
        self.account_memory(state, memory_bytes, now_ms);
        self.unpark(state, now_ms, wall_ms);
    }

    /// Gives every session its full timeout, as a new leader must.
    fn restart_deadlines(&mut self, state: &TreeView, now_ms: u64) {
        let mut deadlines = SessionDeadlines::new(self.config.shards, self.config.tick_ms);
        let session_ms = deadlines.turn(now_ms);
        for (id, session) in state.sessions() {
            let owner = session.owner;
            let holder = match owner {
                _ if owner.server != self.server() => SessionHolder::Server(owner.server),
                _ if owner.boot == self.config.boot && usize::from(owner.shard) < self.config.shards => SessionHolder::Shard(owner.shard),
                _ => SessionHolder::Unassigned,
            };
            deadlines.start(id, session.timeout_ms, holder, session_ms);
        }
        self.leadership.expect_leader().deadlines = deadlines;
    }

    /// Handles one record from a shard's ring.
    pub fn on_shard_message(&mut self, shard: u16, message: ToSequencer<'_>, state: &TreeView, now_ms: u64, wall_ms: i64) {
        self.on_shard_record(shard, &message, None, state, now_ms, wall_ms);
    }

    /// Like [`Sequencer::on_shard_message`], for a record that may have a prefix with lookups.
    pub(crate) fn on_shard_record(
        &mut self,
        shard: u16,
        message: &ToSequencer<'_>,
        lookups: Lookups<'_>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) {
        match *message {
            ToSequencer::Submit(ref submit) if submit.route != self.gate.generation() => {}
            ToSequencer::Submit(ref submit) => self.on_request(shard, submit, lookups, state, now_ms, wall_ms),
            ToSequencer::Touch { session } if self.local.touch(session, shard, now_ms) => {}
            ToSequencer::Touch { session } => match self.leadership.leader_mut() {
                Some(Leader { deadlines, .. }) => {
                    let session_ms = deadlines.turn(now_ms);
                    deadlines.touch(session, SessionHolder::Shard(shard), session_ms);
                }
                None => self.touches.touch(session),
            },
            ToSequencer::LargeRequest => {
                self.zab.announce_large_request(now_ms);
                self.drain_zab_effects(now_ms);
            }
            ToSequencer::Report { at_ms } => {
                if let Some(leader) = self.leadership.leader_mut() {
                    leader.deadlines.report(SessionHolder::Shard(shard), at_ms);
                }
                self.local.report(shard, at_ms);
                self.touches.drained(shard, at_ms);
            }
        }
    }

    /// Advances time: expires sessions and deletes unused container and TTL nodes.
    pub fn tick(&mut self, state: &TreeState, now_ms: u64, wall_ms: i64) {
        self.view_tick(state, Some(state), now_ms, wall_ms);
    }

    /// Returns whether the next tick would delete container and TTL nodes, which only the `TreeState` indexes.
    pub(crate) fn is_reaping_due(&self, now_ms: u64) -> bool {
        now_ms >= self.next_reap_ms && self.proposes()
    }

    /// Like [`Sequencer::tick`]. Without `indexed`, reaping is postponed.
    pub(crate) fn view_tick(&mut self, state: &TreeView, indexed: Option<&TreeState>, now_ms: u64, wall_ms: i64) {
        self.announce_large_request_in_flight(now_ms);
        self.zab.tick(now_ms);
        self.drain_zab_effects(now_ms);
        self.report_quorum();
        self.close_to_clients_if_stalled(now_ms);
        self.expire_locally(now_ms);
        self.expiry = ExpiryBacklog::None;
        if now_ms >= self.pause_end_ms() {
            self.allow_large_txn();
        }
        if !self.proposes() {
            return;
        }
        self.limit_wait_for_reports(now_ms);
        self.expire(state, now_ms, wall_ms);
        self.admit_servers(wall_ms);
        if self.propose_configured_members(wall_ms) {
            return;
        }
        if let Some(indexed) = indexed.filter(|_| now_ms >= self.next_reap_ms && !self.ends_large_session()) {
            self.next_reap_ms = now_ms + self.config.reap.interval_ms;
            self.reap(indexed, wall_ms);
        }
        // Last, so that clients' large transactions cannot starve the expiry of a large session.
        self.unpark(state, now_ms, wall_ms);
    }

    /// Expires due sessions until their nodes add up to `EXPIRED_NODES_PER_TURN`. The rest wait for the next loop iteration.
    fn expire(&mut self, state: &TreeView, now_ms: u64, wall_ms: i64) {
        let session_ms = self.leadership.expect_leader().deadlines.turn(now_ms);
        let mut nodes = 0;
        while let Some(session) = self.leadership.expect_leader().deadlines.due(session_ms, |server| self.zab.is_followed_by(server)) {
            let weight = crate::cost::weight_owned(state, session);
            if self.ends_large_session() || self.pacing != LargeTxnPacing::Free && weight >= self.config.large_step_nodes {
                self.expiry = ExpiryBacklog::Paced;
                return;
            }
            if nodes >= EXPIRED_NODES_PER_TURN {
                self.expiry = ExpiryBacklog::More;
                return;
            }
            nodes += 1 + weight as usize;
            self.leadership.expect_leader().deadlines.remove(session);
            self.expired += 1;
            self.close_session(session, Origin::default(), state, wall_ms);
        }
    }

    /// Returns whether [`Sequencer::tick`] left work for the next loop iteration.
    pub fn has_more(&self) -> bool {
        self.expiry == ExpiryBacklog::More
    }

    // ---- memory

    /// Limits the memory of the tree together with its old versions, or with a new tree while a restore or a peer's snapshot replaces it.
    /// Call before the first link comes up.
    pub fn set_peak_bytes_max(&mut self, bytes: usize) {
        self.memory.set_peak_bytes_max(bytes);
    }

    /// Keeps the tree within `bytes` as well as its configured limit, and announces a change.
    pub(crate) fn cap_tree_bytes(&mut self, bytes: usize) {
        self.memory.set_available_bytes(bytes).into_iter().for_each(|(peer, message)| self.send_to_peer(peer, message));
    }

    /// Whether writes that could grow the tree are rejected for lack of memory on some member.
    pub fn is_tree_full(&self) -> bool {
        self.memory.is_full()
    }

    /// Returns false if the current tree must be freed before a snapshot of this size is loaded.
    pub(crate) fn can_load_beside(&self, tree_bytes: usize, snapshot_bytes: u64) -> bool {
        self.memory.can_load_beside(tree_bytes, snapshot_bytes)
    }

    fn account_memory(&mut self, state: &TreeView, memory_bytes: usize, now_ms: u64) {
        let (live_bytes, pinned_bytes) = (memory_bytes.saturating_sub(state.pinned_bytes()), state.pinned_bytes());
        self.memory.on_applied(live_bytes, pinned_bytes, self.lists.membership());
        // Even without a background job, the writes in flight pin what they replace.
        self.pinned.update(live_bytes, pinned_bytes, self.memory.spare_bytes().max(self.config.waiting.proposed_bytes_max), now_ms);
    }

    // ---- proposals

    /// Returns whether transactions may be proposed.
    pub fn proposes(&self) -> bool {
        let Some(leader) = self.leadership.leader() else { return false };
        // The replication layer does not report a leader as leading while it renews its epoch.
        let leads = matches!(self.zab.role_status(), RoleStatus::Leading { .. }) || mutant!(ProposesWhileRenewing);
        leads
            && (leader.accepts_requests() || mutant!(ProposesBeforeApplied))
            && !self.zab.wants_renewal()
            && !self.zab.is_yielding()
            // The leadership transfer request gets its response first.
            && leader.transfer.is_none()
            && (leader.reconfig.is_none() || mutant!(TwoChangesAtOnce))
            && (leader.replacing.is_none() || mutant!(JudgesByReplacedTree))
            && !self.ends_large_session()
            && self.validation.is_none()
            // A leader removed from the voters is about to step down.
            && self.zab.is_voter()
            && !self.leaving
    }

    /// Proposes (e,0), the first record of this epoch. Nothing is served before it is committed.
    fn begin_epoch(&mut self, epoch: u32) {
        self.leadership.begin_epoch(epoch, SessionDeadlines::new(self.config.shards, self.config.tick_ms));
        self.drop_proposals();
        self.adopt_pending_reconfig();
        let op = Op::NewEpoch { leader: self.server() };
        self.proposals.begin_epoch(&Txn { zxid: Zxid::begin(epoch), time_ms: 0, session: 0, origin: Origin::default(), op }, &self.zab);
    }

    /// Starts serving as the leader once (e,0) is applied, and completes what the membership needs.
    fn advance_epoch(&mut self, state: &TreeView, now_ms: u64, wall_ms: i64) {
        let Some(leader) = self.leadership.leader_mut() else { return };
        if !leader.accepts_requests() {
            if state.applied().min(self.zab.committed()) < Zxid::begin(leader.epoch) {
                return;
            }
            let stage = std::mem::replace(&mut leader.stage, EpochStage::Started);
            self.resume(self.server());
            if stage == EpochStage::Starting {
                self.restart_deadlines(state, now_ms);
            }
        }
        self.complete_reconfig(state.applied(), wall_ms);
        if self.leadership.expect_leader().stage == EpochStage::Started && self.proposes() {
            self.leadership.expect_leader().stage = EpochStage::Serving;
            // First, because nothing may follow a membership until it is committed.
            if self.zab.version() >= falconer_wire::version::KEEPER_CVERSION && !state.counts_child_sets() {
                let zxid = self.next_zxid();
                self.propose(zxid, wall_ms, 0, &Origin::default(), crate::tree::child_sets::start_counting());
            }
            self.propose_initial_members(state, wall_ms);
        }
    }

    /// Discards proposals that have not reached the log, and resets the overlay, which logged ones do not need.
    fn drop_proposals(&mut self) {
        self.proposals.clear();
        self.owners.clear();
        self.validation = None;
        self.allow_large_txn();
        self.prepare.reset();
    }

    /// Returns the zxid of the next transaction.
    fn next_zxid(&mut self) -> Zxid {
        let last = self.proposals.last();
        if last.counter() >= self.config.counter_max {
            self.zab.renew_soon();
        }
        assert!(last.counter() < u32::MAX, "the epoch is renewed before its counter overflows");
        last.next()
    }

    fn propose(&mut self, zxid: Zxid, time_ms: i64, session: i64, origin: &Origin, op: Op<'_>) {
        self.proposals.push(&Txn { zxid, time_ms, session, origin: *origin, op }, &self.zab);
    }

    // ---- the log

    /// Returns the number of transactions in the open batch.
    pub(crate) fn open_txns(&self) -> usize {
        self.proposals.open_txns()
    }

    /// While `holds` is set, the open batch is neither logged nor replicated until it is full.
    pub(crate) fn hold_open_batch(&mut self, holds: bool) {
        self.proposals.hold_open(holds);
    }

    /// Returns the next batch for the log. Call when the log is ready for one.
    pub fn next_batch(&mut self) -> Option<Batch> {
        if self.proposals.first_ahead().is_some() || self.pinned.pause_end_ms().is_some() {
            return self.proposals.pop_ahead();
        }
        let batch = if self.leadership.is_here() { self.proposals.pop(&self.zab) } else { self.zab.next_batch() }?;
        self.pinned.charge(batch.bytes().len());
        Some(batch)
    }

    /// Returns the next batch if it is already closed and its frame is at most `bytes` long.
    pub fn next_batch_within(&mut self, bytes: u64) -> Option<Batch> {
        let frame_bytes = match self.proposals.first_ahead() {
            Some(batch) => batch.frame().len(),
            None if !self.leadership.is_here() => self.zab.next_frame_bytes()?,
            None => self.proposals.first_closed()?.frame().len(),
        };
        if frame_bytes as u64 <= bytes { self.next_batch() } else { None }
    }

    /// Reports that the log has accepted the batch.
    pub fn on_appended(&mut self, batch: Arc<Batch>, now_ms: u64) {
        if batch.position().zxid > self.zab.appended().zxid {
            self.zab.on_appended(batch);
            self.drain_zab_effects(now_ms);
        }
    }

    /// While the local log is busy, sends a batch to the followers as soon as the previous one commits, so that a slow leader disk does not
    /// stall the ensemble. The replication layer limits how far the disk may lag.
    fn send_ahead(&mut self, now_ms: u64) {
        let alone = self.zab.is_alone();
        let follows_up = |zab: &Zab| zab.appended().zxid <= zab.committed() && !zab.disk_lags();
        while self.leadership.is_here() && !alone && follows_up(&self.zab) && self.pinned.pause_end_ms().is_none() {
            let Some(batch) = self.proposals.send_ahead(&self.zab) else { return };
            falconer_wire::mark!("batch replicated before the leader logs it");
            self.pinned.charge(batch.bytes().len());
            self.zab.on_appended(batch);
            self.drain_zab_effects(now_ms);
        }
    }

    /// On loss of leadership, drops the uncommitted batches that were sent ahead. Committed ones still go into the local log.
    fn drop_ahead(&mut self) {
        if let Some(first) = self.proposals.discard_ahead(self.zab.committed()) {
            falconer_wire::mark!("unlogged proposals discarded on loss of leadership");
            self.zab.forget_from(first);
        }
    }

    /// Reports that the local log is durable up to `position`.
    pub fn on_durable(&mut self, position: LogPosition, now_ms: u64) {
        self.zab.on_durable(position, now_ms);
        self.drain_zab_effects(now_ms);
    }

    /// Reports that a promise is durable.
    pub fn promised(&mut self, promise: EpochPromise, now_ms: u64) {
        self.zab.promised_durably(promise, now_ms);
        self.drain_zab_effects(now_ms);
    }

    /// Reports the log's base and current snapshot, which change when the journal switches snapshots or drops segments.
    pub fn log_kept(&mut self, base: LogPosition, snapshot: Option<SnapshotPointer>) {
        self.zab.log_kept(base, snapshot);
    }

    /// Reuses the buffer of a batch that all shards and the log have finished with.
    pub fn recycle(&mut self, batch: Batch) {
        self.proposals.recycle(batch);
    }

    /// Frees the spare batch buffers of an idle server.
    pub fn drop_spares(&mut self) {
        self.proposals.drop_spares();
    }

    pub(crate) fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    pub fn next_effect(&mut self) -> Option<SequencerEffect> {
        self.effects.pop_front()
    }
}
