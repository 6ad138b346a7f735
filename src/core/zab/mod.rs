//! The replication state machine: elects the leader, replicates the log and decides what is committed. It keeps the phases and guarantees
//! of ZAB, with simplifications: the epoch is a log record, election and discovery are one exchange, and synchronisation and broadcast are
//! one stream. docs/internals/replication.md describes the messages, the durable state and the invariants.
//!
//! ```text
//! Looking ── pre-votes ──> Candidate ── a quorum has promised ──> Leader: Establish ── (e,0) committed ──> Broadcast
//!    ^                                                              │
//!    └── silence, reset ── Follower: promise -> ack -> truncate or snapshot -> appends, acks
//! ```
//! A single server takes the same path, without messages. Time, disk and network events are inputs; every output is a [`ZabEffect`].
//! Positions reported to peers are always durable. Batches are opaque, except for membership ([`voters`]) and admission records.

mod bootstrap;
mod config;
mod election;
mod follower;
mod identity;
mod leader;
mod learners;
mod liveness;
mod log_state;
mod membership;
pub mod message;
mod outbox;
pub mod plan;
pub mod positions;
mod progress;
pub mod quorum;
mod relay;
mod repair;
mod restart;
mod timeouts;
mod transitions;
mod upgrade;
pub mod voters;
pub mod watermarks;

#[cfg(test)]
mod message_tests;
#[cfg(test)]
mod tests;

use crate::log::repair::{CorruptRange, MissingBatch};
use crate::log::snapshot::SnapshotPointer;
use crate::log::{AckWatermark, EpochPromise};
use bootstrap::BootstrapGuard;
pub use config::{ZabConfig, ZabStartState};
use election::{CandidateState, EpochLimit, LookingState, PreVoteLease};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::members::{NO_SERVER, decode_optional_id, encode_optional_id};
use falconer_wire::mutant;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
pub use follower::HistoryConflict;
use follower::{FollowerStage, FollowerState};
use identity::DiskIdentity;
use leader::LeaderState;
pub use leader::TransferOutcome;
pub use learners::LearnerStats;
use liveness::AbandonedLeader;
use log_state::LogState;
use message::{EncodedPeerMessage, EpochKind, ForwardResponseCode, PeerMessage};
use outbox::Outbox;
use relay::RelayOffers;
use repair::LogRepair;
use restart::RestartGuard;
use std::collections::BTreeSet;
use std::sync::Arc;
use timeouts::Timeouts;
use transitions::{Cause, Transitions};
use voters::{VersionedMembership, VoterConfig};
use watermarks::AckWatermarks;

/// An action that the driver performs for the state machine.
pub enum ZabEffect {
    /// Send the message, preserving order.
    Send { peer: u16, message: EncodedPeerMessage },
    /// Close the connection after a protocol error or a stall. A new connection starts from scratch.
    Disconnect { peer: u16, why: &'static str },
    /// Make the promise durable, then call [`Zab::promised_durably`].
    Promise(EpochPromise),
    /// Truncate the log. Takes effect before the next append.
    Truncate(LogPosition),
    /// The batch is committed and shards may apply it. Emitted in order, once per batch.
    Commit(Arc<Batch>),
    /// Read batches after a position from the log, then call [`Zab::fed`] with the token.
    Feed { after: LogPosition, token: u64 },
    /// Read a snapshot chunk for a peer, then call [`Zab::snapshot_read`].
    ReadSnapshot { peer: u16, pointer: SnapshotPointer, offset: u64 },
    /// Store a chunk of the incoming snapshot, then call [`Zab::snapshot_wrote`]. After the last chunk, verify and install the snapshot,
    /// then call [`Zab::installed`].
    WriteSnapshot { pointer: SnapshotPointer, offset: u64, bytes: Vec<u8>, last: bool },
    /// The disk has lost acknowledged writes, is retired or cannot be repaired: quarantine its files and restart with an empty data
    /// directory.
    SetAside,
    /// Persist these watermarks in the superblock.
    Remember(Vec<AckWatermark>),
    /// Read the batch that `peer` needs for repair, then call [`Zab::found`].
    Find { peer: u16, missing: MissingBatch },
    /// Write these batches over the corrupt range, then restart.
    Fill { hole: CorruptRange, batches: Vec<Batch> },
    /// Notify the sequencer of a [`RoleChange`].
    Change(RoleChange),
}

/// A role change of this server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleChange {
    /// Propose (epoch,0) next, then transactions once it is committed.
    Lead { epoch: u32 },
    /// The leader's (epoch,0) is in the log and committed, so requests may be forwarded.
    Follow { epoch: u32, leader: u16 },
    /// The leader or the leadership is lost. The outcome of requests in flight is unknown.
    Lost,
}

#[expect(clippy::large_enum_variant, reason = "a server has only one")]
enum ZabRole {
    Looking(LookingState),
    Candidate(CandidateState),
    Leader(Box<LeaderState>),
    Follower(FollowerState),
    Repairing(Box<LogRepair>),
}

/// The current role, as reported to operators and the sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleStatus {
    Looking,
    /// Follows `leader`. `serving` is set once the leader's history up to its (e,0) is committed here.
    Following {
        leader: u16,
        serving: bool,
    },
    /// Leads `epoch`. `established` is set once (e,0) is committed.
    Leading {
        epoch: u32,
        established: bool,
    },
}

/// The replication state machine of one server.
pub struct Zab {
    config: ZabConfig,
    voters: VoterConfig,
    role: ZabRole,
    disk: DiskIdentity,
    log: LogState,
    outbox: Outbox,
    watermarks: AckWatermarks,
    bootstrap: BootstrapGuard,
    restart: RestartGuard,
    /// Bounds the epochs that peers may claim.
    epoch_limit: EpochLimit,
    relays: RelayOffers,
    timeouts: Timeouts,
    transitions: Transitions,
    abandoned: Option<AbandonedLeader>,
    /// The start of the last loop iteration, and the last heartbeat sent in place of one.
    iteration_ms: u64,
    kept_alive_ms: u64,
    /// The earliest time for announcing a large request again.
    next_large_request_ms: u64,
    /// The start of the last promise write.
    promising_since_ms: u64,
    /// Set once the leader turns out to lack committed writes of this server, which then takes no further part.
    conflict: Option<HistoryConflict>,
    /// This server is shutting down and ignores its peers.
    has_left: bool,
    snapshot: Option<SnapshotPointer>,
    /// A partly received snapshot and the next offset.
    incoming: Option<(SnapshotPointer, u64)>,
    /// A snapshot chunk is being written, or the snapshot is replacing the log. The log must not be reported to peers meanwhile.
    storing: bool,
    /// The local disk is full.
    full: bool,
    lease: Option<PreVoteLease>,
    /// Peers whose repair request is being served.
    finding_for: BTreeSet<u16>,
    /// The last epoch whose leader announced that it stepped down.
    ended: u32,
    rng: u64,
    /// The next log read token. Unique across epochs, so that stale reads are ignored.
    next_token: u64,
    now_ms: u64,
}

impl Zab {
    pub fn new(config: ZabConfig, start: ZabStartState, now_ms: u64) -> Zab {
        let last = start.positions.last();
        assert!(last.zxid.epoch() <= start.promise.epoch, "the log's epoch must not exceed the promised epoch");
        let disk = DiskIdentity::new(&start);
        let role = match start.hole {
            Some(hole) => ZabRole::Repairing(Box::new(LogRepair::new(hole, now_ms))),
            None => ZabRole::Looking(LookingState::new(now_ms)),
        };
        let mut voters = VoterConfig::new(VersionedMembership { since: config.ensemble_since, ensemble: config.ensemble.clone() });
        let mut watermarks = AckWatermarks::new(&start.seen, now_ms + config.remember_every_ms);
        watermarks.forget_standalone(config.server, disk.id());
        for batch in &start.pending {
            voters.took(batch);
            watermarks.on_append(batch);
        }
        let mut restart = RestartGuard::new(config.rollback_protection && last.zxid > Zxid::ZERO);
        restart.check_overlap(&voters, config.server);
        let mut zab = Zab {
            role,
            voters,
            disk,
            log: LogState::new(start.positions, start.committed, start.pending),
            outbox: Outbox::default(),
            watermarks,
            bootstrap: BootstrapGuard::new(config.server, start.promise, last.zxid),
            restart,
            epoch_limit: EpochLimit { from: start.promise.epoch, since_ms: now_ms },
            relays: RelayOffers::default(),
            timeouts: Timeouts::new(&config),
            transitions: Transitions::default(),
            abandoned: None,
            iteration_ms: now_ms,
            kept_alive_ms: now_ms,
            next_large_request_ms: 0,
            promising_since_ms: now_ms,
            conflict: None,
            has_left: false,
            snapshot: start.snapshot,
            incoming: None,
            storing: false,
            full: false,
            lease: None,
            finding_for: BTreeSet::new(),
            ended: 0,
            rng: config.seed,
            next_token: 0,
            now_ms,
            config,
        };
        zab.note_role(Cause::Started);
        zab
    }

    // ---- accessors

    pub fn server(&self) -> u16 {
        self.config.server
    }

    /// Returns the cluster id. It changes at most once, while the log is empty.
    pub fn cluster(&self) -> u128 {
        self.disk.promise().cluster
    }

    pub fn committed(&self) -> Zxid {
        self.log.committed()
    }

    /// Returns the position of the last appended batch, which may not be durable yet.
    pub fn appended(&self) -> LogPosition {
        self.log.positions().last()
    }

    pub fn role_status(&self) -> RoleStatus {
        match &self.role {
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => RoleStatus::Looking,
            ZabRole::Leader(leader) => RoleStatus::Leading { epoch: leader.epoch, established: leader.established },
            ZabRole::Follower(follower) => RoleStatus::Following { leader: follower.leader, serving: follower.serving },
        }
    }

    /// Whether a batch in the log ends at `position`, with the same zxid and chain hash.
    pub fn has(&self, position: LogPosition) -> bool {
        self.log.positions().has(position)
    }

    /// Returns the last membership record appended since the start, committed or not.
    pub(crate) fn logged_members(&self) -> Option<&falconer_wire::members::Members> {
        self.voters.logged.as_ref()
    }

    pub fn is_alone(&self) -> bool {
        self.voters.is_alone()
    }

    /// Returns the current leader's epoch, or else the last promised one.
    pub fn epoch(&self) -> u32 {
        match &self.role {
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => self.disk.promise().epoch,
            ZabRole::Leader(leader) => leader.epoch,
            ZabRole::Follower(follower) => follower.epoch,
        }
    }

    pub fn next_effect(&mut self) -> Option<ZabEffect> {
        self.outbox.pop()
    }

    /// Returns the time by which [`Zab::tick`] must be called.
    pub fn deadline_ms(&self) -> u64 {
        match &self.role {
            ZabRole::Looking(looking) if self.may_pre_vote() => looking.fire_ms,
            // The pre-vote waits for the pending disk write.
            ZabRole::Looking(looking) => looking.fire_ms.max(self.now_ms + self.config.heartbeat_ms),
            ZabRole::Candidate(candidate) => candidate.next_ms.min(candidate.until_ms),
            ZabRole::Leader(_) if self.disk_lags() => self.now_ms,
            ZabRole::Leader(leader) => leader.next_beat_ms,
            ZabRole::Follower(follower) if follower.source == NO_SERVER => follower.relay.wait_until_ms,
            ZabRole::Follower(_) => self.source_deadline_ms(),
            ZabRole::Repairing(repair) => repair.next_ms,
        }
    }

    // ---- inputs: time, links, messages

    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.start_bootstrap_delay();
        self.persist_watermarks_if_due();
        match &self.role {
            ZabRole::Looking(_) => self.looking_tick(),
            ZabRole::Candidate(_) => self.candidate_tick(),
            ZabRole::Leader(_) => self.leader_tick(),
            ZabRole::Follower(_) => self.follower_tick(),
            ZabRole::Repairing(_) => self.repair_tick(),
        }
    }

    /// Reports a fresh two-way connection to `peer`, which supports protocol versions up to `version`.
    pub fn peer_up(&mut self, peer: u16, version: u16, now_ms: u64) {
        self.now_ms = now_ms;
        if self.has_left {
            return;
        }
        self.outbox.on_peer_up(peer, version);
        self.disconnect_outdated_peers();
        self.report_own_rollback(|to| to == peer);
        match &self.role {
            ZabRole::Leader(_) => self.invite(peer),
            ZabRole::Candidate(_) => self.call(peer),
            ZabRole::Looking(_) => self.send_pre_vote(peer),
            ZabRole::Repairing(_) => self.send_repair_request(),
            ZabRole::Follower(_) => self.send_relay_offer(peer),
        }
    }

    /// Reports that the connection to `peer` and any messages in flight on it are lost.
    pub fn peer_down(&mut self, peer: u16, now_ms: u64) {
        self.now_ms = now_ms;
        self.outbox.on_peer_down(peer);
        self.forget_learner(peer);
        self.relays.forget(peer);
        self.timeouts.on_peer_down(peer);
        self.lease.take_if(|lease| lease.holder() == peer);
        match &self.role {
            ZabRole::Follower(follower) if follower.leader == peer => self.become_looking(true, Cause::LeaderLinkClosed(peer)),
            ZabRole::Follower(_) => self.reconsider_source(),
            ZabRole::Repairing(_) => self.send_repair_request(),
            _ => {}
        }
    }

    /// Handles a message from `peer`. Returns it if it is for the sequencer: a valid forwarded request, or a response or session touch of
    /// the right epoch.
    pub fn receive<'a>(&mut self, peer: u16, message: PeerMessage<'a>, now_ms: u64) -> Option<PeerMessage<'a>> {
        self.now_ms = now_ms;
        if self.has_left || self.conflict.is_some() {
            return None;
        }
        if !self.epoch_limit.allows(message.epoch_claimed(), now_ms, self.config.heartbeat_ms) {
            self.disconnect(peer, "peer claims an implausibly high epoch");
            return None;
        }
        if let PeerMessage::PreVote { last, .. } | PeerMessage::PreVoteReply { last, .. } | PeerMessage::NewEpoch { last, .. } = message {
            self.note_history(peer, last);
            let is_leader = matches!(message, PeerMessage::NewEpoch { term: EpochKind::Established, epoch, members, .. }
                if epoch >= self.disk.promise().epoch && self.may_lead(peer, members));
            if is_leader || self.voters.is_voter(peer) {
                // A voter whose log holds its own removal never leads, so no candidate could catch up with the end of that log.
                let known = self.voters.version();
                let was_removed = known > Zxid::ZERO && matches!(message, PeerMessage::PreVote { members: Zxid::ZERO, .. });
                self.restart.on_report(peer, if was_removed { last.zxid.min(known) } else { last.zxid }, is_leader);
                self.restart.check_overlap(&self.voters, self.config.server);
            }
        }
        self.on_whole_message(peer, &message);
        match message {
            PeerMessage::Lacks(missing) => self.on_repair_request(peer, missing),
            PeerMessage::Lends(missing, batch) => self.on_repair_response(peer, missing, batch),
            // A server under repair behaves as if it were down.
            message if matches!(self.role, ZabRole::Repairing(_)) && !mutant!(DamagedLogVotes) => {
                self.on_message_during_repair(peer, &message)
            }
            PeerMessage::PreVote { round, last, members, ended } => {
                self.on_epoch_ended(peer, ended);
                self.on_pre_vote(peer, round, last, members);
            }
            PeerMessage::PreVoteReply { round, granted, member, founds, cluster, promised, last } => {
                let reply = election::PreVoteResponse { granted, member, founds, cluster, promised, last };
                self.pre_vote_reply(peer, round, reply);
            }
            PeerMessage::NewEpoch { epoch, term, cluster, last, members, version } => {
                self.on_new_epoch(peer, election::EpochCall { epoch, term, cluster, last, members, version });
            }
            PeerMessage::AckEpoch { epoch, attempt, granted: true, member, incarnation, table, .. } => {
                self.on_vote_granted(peer, epoch, election::EpochVote { attempt, member, incarnation, table });
            }
            PeerMessage::AckEpoch { epoch, granted: false, promised, .. } => self.on_vote_rejected(peer, epoch, promised),
            PeerMessage::SyncStart { epoch, attempt, sync } => self.sync_start(peer, epoch, attempt, sync),
            PeerMessage::NeedSnapshot { epoch } => self.need_snapshot(peer, epoch),
            PeerMessage::SnapshotWanted { epoch, zxid, offset } => self.snapshot_wanted(peer, epoch, zxid, offset),
            PeerMessage::SnapshotChunk { epoch, zxid, offset, bytes } => self.snapshot_chunk(peer, epoch, zxid, offset, bytes),
            PeerMessage::Append { epoch, committed, round, batch } => self.on_append(peer, epoch, committed, round, batch),
            PeerMessage::Ack { epoch, upto, round, full } => self.on_ack(peer, epoch, upto, round, full),
            PeerMessage::Counts { epoch } => self.on_peer_admitted(peer, epoch),
            PeerMessage::Feeds { epoch, on } => self.on_relay_offer(peer, epoch, on),
            PeerMessage::FedBy { epoch, source, member, incarnation } => self.on_observer_relayed(peer, epoch, source, member, incarnation),
            PeerMessage::Seen { disks } => self.on_watermarks(peer, &disks),
            PeerMessage::StepDown { heir: successor } if self.follows(peer) => self.on_step_down(decode_optional_id(successor)),
            PeerMessage::StepDown { .. } => {}
            PeerMessage::Touch { epoch, .. } => return self.leads(epoch).then_some(message),
            PeerMessage::Forward { epoch, .. } => return self.has_led_since(epoch).then_some(message),
            PeerMessage::Answer { .. } => return self.follows(peer).then_some(message),
        }
        None
    }

    // ---- inputs: the log

    /// Takes the next received batch off the queue. Call when the log is ready to append one.
    pub fn next_batch(&mut self) -> Option<Batch> {
        self.log.dequeue(self.now_ms)
    }

    /// Returns the frame length of the batch that [`Zab::next_batch`] would return.
    pub fn next_frame_bytes(&self) -> Option<usize> {
        self.log.next_queued().map(|batch| batch.frame().len())
    }

    /// Returns how long a follower has been waiting for its disk to accept a batch or a promise, because it hangs or is out of space.
    pub fn log_stalls_ms(&self) -> u64 {
        match &self.role {
            ZabRole::Follower(follower) if follower.stage == FollowerStage::Promising => self.now_ms.saturating_sub(follower.asked_ms),
            _ => self.log.stalled_ms(self.now_ms),
        }
    }

    /// Reports whether the local disk is full.
    pub fn set_full(&mut self, full: bool) {
        if std::mem::replace(&mut self.full, full) != full
            && let ZabRole::Follower(follower) = &mut self.role
        {
            follower.ack_due = true;
        }
    }

    /// Reports an appended batch, from [`Zab::next_batch`] or proposed by this leader. A proposal may reach the log later, in the same
    /// order: it is replicated at once, so a slow leader disk does not delay followers.
    pub fn log_took(&mut self, batch: Arc<Batch>) {
        self.voters.took(&batch);
        self.watermarks.on_append(&batch);
        self.log.append(batch, self.now_ms);
        match &self.role {
            ZabRole::Leader(_) => self.replicate_to_all(),
            ZabRole::Follower(_) => self.advance_follower(),
            _ => {}
        }
    }

    /// Discards uncommitted proposals from `first_zxid` on, which had not reached the log when leadership was lost.
    pub fn forget_from(&mut self, first_zxid: Zxid) {
        let to = self.log.positions().before(first_zxid);
        assert!(to.zxid >= self.log.durable().zxid, "durable batches must not be discarded");
        self.forget_after(to);
        self.send_ack_epoch();
    }

    /// Discards the in-memory state of batches after `to`.
    fn forget_after(&mut self, to: LogPosition) {
        self.log.truncate(to);
        self.voters.forget_after(to.zxid);
        self.watermarks.on_truncate(to.zxid);
    }

    /// Reports that the log is durable up to `position`.
    pub fn durable(&mut self, position: LogPosition, now_ms: u64) {
        self.now_ms = now_ms;
        if let Some(since_ms) = self.log.unsynced().0 {
            self.timeouts.on_disk_write(now_ms.saturating_sub(since_ms));
        }
        self.log.on_durable(position);
        match &mut self.role {
            ZabRole::Leader(_) => self.advance_commit(),
            ZabRole::Follower(follower) => {
                follower.ack_due = true;
                self.send_ack_epoch();
            }
            ZabRole::Candidate(_) => self.send_vote_requests(),
            ZabRole::Looking(_) => self.looking_tick(),
            ZabRole::Repairing(_) => {}
        }
        self.log.release();
        self.persist_admission();
    }

    /// Completes [`ZabEffect::Promise`].
    pub fn promised_durably(&mut self, promise: EpochPromise, now_ms: u64) {
        self.now_ms = now_ms;
        self.timeouts.on_disk_write(now_ms.saturating_sub(self.promising_since_ms));
        let before = self.disk.complete_promise(promise);
        if promise.version > before.version {
            self.disconnect_outdated_peers();
        }
        if promise.member && !before.member {
            self.send_admitted();
        }
        match &self.role {
            ZabRole::Candidate(candidate) if candidate.epoch == promise.epoch => self.send_vote_requests(),
            ZabRole::Follower(_) => self.send_ack_epoch(),
            ZabRole::Looking(_) => self.looking_tick(),
            _ => {}
        }
        self.persist_admission();
    }

    /// Reports a new local snapshot or the removal of old log segments.
    pub fn log_kept(&mut self, base: LogPosition, snapshot: Option<SnapshotPointer>) {
        if (base, snapshot) == (self.log.positions().base(), self.snapshot) {
            return;
        }
        self.log.trim(base);
        self.snapshot = snapshot;
    }

    // ---- shared steps

    fn me(&self) -> u16 {
        self.config.server
    }

    /// Whether the whole log is durable, no batch is queued and no snapshot is being stored. Does not cover a promise in flight.
    fn is_disk_idle(&self) -> bool {
        self.log.is_idle() && !self.storing
    }

    fn leads(&self, epoch: u32) -> bool {
        matches!(&self.role, ZabRole::Leader(leader) if leader.epoch == epoch)
    }

    /// Whether this server has led without interruption since `epoch`, including renewals. If so, a request forwarded in that epoch cannot
    /// have been overtaken by a later one.
    fn has_led_since(&self, epoch: u32) -> bool {
        match &self.role {
            ZabRole::Leader(leader) if mutant!(ForgetsForwardedOnRenewal) => leader.epoch == epoch,
            ZabRole::Leader(leader) => (leader.first..=leader.epoch).contains(&epoch),
            ZabRole::Candidate(CandidateState { renews: Some(first), epoch: next, .. }) => (*first..*next).contains(&epoch),
            ZabRole::Looking(_) | ZabRole::Follower(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => false,
        }
    }

    fn follows(&self, peer: u16) -> bool {
        matches!(&self.role, ZabRole::Follower(follower) if follower.leader == peer)
    }

    /// Disconnects `peer` after a protocol error, and avoids it as a relay for a while.
    fn disconnect(&mut self, peer: u16, why: &'static str) {
        self.avoid_relay(peer);
        self.outbox.push(ZabEffect::Disconnect { peer, why });
    }

    fn start_promise(&mut self, promise: EpochPromise) {
        self.promising_since_ms = self.now_ms;
        self.disk.start_promise(promise);
        self.outbox.push(ZabEffect::Promise(promise));
    }

    /// Returns a pseudo-random number in `0..n`.
    fn random_below(&mut self, n: u64) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.rng ^ (self.rng >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 31)) % n.max(1)
    }

    /// Emits the appended batches that are committed.
    fn publish(&mut self) {
        self.commit_admissions();
        while let Some(batch) = self.log.publish() {
            self.outbox.push(ZabEffect::Commit(batch));
        }
    }

    /// Enters the looking state. `at_once` means that peers have lost the leader too, so servers campaign in priority order instead of
    /// after a random delay. A server with a full disk waits an extra election timeout, so that the others go first.
    fn become_looking(&mut self, at_once: bool, cause: Cause) {
        let (timeout_ms, successor) = (self.timeouts.response_ms(self.now_ms), self.best_successor());
        let yields_ms = if self.full { timeout_ms } else { 0 };
        let turn_ms = match at_once {
            true if let Some(successor) = successor => self.timeouts.pre_vote_lease_ms(successor, self.now_ms),
            true => self.campaign_delay_ms(),
            false => self.random_below(timeout_ms),
        };
        let looking = ZabRole::Looking(LookingState::new(self.now_ms + yields_ms + turn_ms));
        self.withdraw_relay_offer();
        let old = std::mem::replace(&mut self.role, looking);
        self.note_role(cause);
        self.log.clear_queue();
        if let ZabRole::Leader(leader) = &old {
            self.ended = leader.epoch;
        }
        match old {
            // Include followers that have not seen the last renewal yet.
            ZabRole::Leader(_) | ZabRole::Candidate(CandidateState { renews: Some(_), .. }) => {
                self.outbox.broadcast(&PeerMessage::StepDown { heir: encode_optional_id(successor) }, |_| true);
                self.outbox.push(ZabEffect::Change(RoleChange::Lost));
            }
            ZabRole::Follower(_) => {
                self.transitions.has_leader_failed = cause.is_leader_failure();
                self.outbox.push(ZabEffect::Change(RoleChange::Lost));
            }
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    // ---- for the sequencer

    /// Stops taking part in elections and replication before shutdown. On a leader, everything must be committed; its followers start an
    /// election at once.
    pub fn leave(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.remember_disks();
        if !self.is_alone() {
            self.become_looking(true, Cause::Stopping);
            self.role = ZabRole::Looking(LookingState::retired());
        }
        self.has_left = true;
    }

    /// Whether [`Zab::leave`] has been called.
    pub fn has_left(&self) -> bool {
        self.has_left
    }

    /// Forwards a request to the leader.
    pub fn forward(&mut self, boot: u32, shard: u16, submit: &[u8]) {
        let ZabRole::Follower(follower) = &self.role else { unreachable!("only a follower forwards") };
        let (leader, epoch) = (follower.leader, follower.epoch);
        self.outbox.send(leader, &PeerMessage::Forward { epoch, boot, shard, submit });
    }

    /// Builds the response to a forwarded request, also during an epoch renewal, because followers do not retry. Send it before any queued
    /// effects, which may announce a commit that must follow it.
    pub fn answer(&self, origin: &Origin, after: Zxid, code: ForwardResponseCode) -> Option<EncodedPeerMessage> {
        let epoch = match &self.role {
            ZabRole::Leader(leader) => leader.epoch,
            ZabRole::Candidate(CandidateState { renews: Some(_), epoch, .. }) => *epoch,
            ZabRole::Looking(_) | ZabRole::Follower(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => return None,
        };
        let Origin { conn, sequence, boot, server, shard } = *origin;
        let message = PeerMessage::Answer { epoch, boot, shard, conn, sequence, after, code };
        self.outbox.is_up(server).then(|| EncodedPeerMessage::new(&message))
    }

    /// Reports active sessions to the leader, and that all sockets were drained after heartbeat `round`.
    pub fn touch(&mut self, round: u64, sessions: Vec<i64>) {
        if let ZabRole::Follower(follower) = &self.role {
            let (leader, epoch) = (follower.leader, follower.epoch);
            self.outbox.send(leader, &PeerMessage::Touch { epoch, round, sessions });
        }
    }
}
