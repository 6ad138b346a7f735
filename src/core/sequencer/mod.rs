//! The sequencer: the state machine that orders writes on the pipeline core.
//!
//! On a leader, requests arrive from shards and followers. Each gets the next zxid and goes to the
//! `executor`, which returns batches of transactions. Those that are durable on a quorum are
//! published. On a follower, the sequencer forwards requests to the leader and publishes what the
//! leader commits. Without a leader, requests wait in a bounded queue.
//!
//! Replication is delegated to `zab`, even on a standalone server. The sequencer does no I/O and
//! reads no clock: it returns effects.
//!
//! [`Sequencer`] receives the inputs. It passes them to the `Leader`, while this server is one, or
//! to `LocalSessions`. Their handlers borrow the `SequencerContext`. To follow a write, read
//! `routing::requests`, `leader::ordering` and `leader::proposals`.

mod config;
mod context;
mod ensemble;
mod leader;
mod outbox;
mod routing;
mod session;
mod status;

pub use config::{ReapConfig, SequencerConfig, SequencerQueueLimits};
pub use ensemble::frames::PeerMessage;
pub use ensemble::members::MembersConfig;
pub use ensemble::message::{ForwardResponseCode, SequencerMessage};
pub use session::deadlines;
pub use session::local::LocalSessionConfig;
pub use status::{SequencerQueueStats, SequencerStatus};

pub use ensemble::server_lists::PendingListChange;
pub(crate) use leader::pinned::{PinPressure, PinnedBudget};
pub use outbox::SequencerEffect;

use crate::executor::{ExecutionReport, OrderedRequests};
use crate::handoff::lease::ServerLease;
use crate::handoff::message::ToSequencer;
use context::{Now, SequencerContext};
use falconer_log::snapshot::SnapshotPointer;
use falconer_tree::{TreeMemory, TreeState, TreeView};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::zxid::Zxid;
use falconer_zab::{RoleStatus, Zab, ZabStartState};
use leader::leadership::Leader;
use leader::pacing::{ExpiryBacklog, LargeTxnPacing};
use routing::held::HeldCommits;
use session::activity::SessionActivity;
use session::deadlines::SessionHolder;
use session::lease::LeaseRenewal;
use session::local::LocalSessions;
use std::sync::Arc;

/// What decides whether a run of requests is due for the executor.
#[derive(Clone, Copy)]
pub struct ExecutorState {
    /// The log would take a batch now.
    pub is_log_ready: bool,
    /// A smaller run waits until its batch is needed.
    pub bytes_min: usize,
}

/// Orders, forwards and publishes writes.
pub struct Sequencer {
    cx: SequencerContext,
    /// `None` if another server leads, or none does.
    leader: Option<Box<Leader>>,
    local: LocalSessions,
    touches: SessionActivity,
    lease: LeaseRenewal,
    pub(crate) pinned: PinnedBudget,
    held: HeldCommits,
    /// The zxid of the last [`Sequencer::on_applied`].
    applied: Zxid,
    reaper: leader::reaping::Reaper,
    /// The next `TreeState` comes from another server's snapshot.
    has_new_state: bool,
}

impl Sequencer {
    /// Creates a sequencer from the state recovered from stable storage.
    pub fn new(
        config: SequencerConfig,
        start: ZabStartState,
        lease: Arc<ServerLease>,
        now_ms: u64,
    ) -> Sequencer {
        Sequencer {
            leader: None,
            local: LocalSessions::new(config.shards, config.tick_ms),
            touches: SessionActivity::new(config.shards),
            lease: LeaseRenewal::new(lease),
            pinned: PinnedBudget::default(),
            held: HeldCommits::default(),
            applied: Zxid::ZERO,
            reaper: leader::reaping::Reaper::new(config.reap, now_ms),
            has_new_state: false,
            cx: SequencerContext::new(config, start, now_ms),
        }
    }

    /// Panics if the state of the sequencer or of replication is inconsistent. Call between the
    /// steps of the pipeline.
    pub fn assert_invariants(&self) {
        self.cx.zab.assert_invariants();
        self.cx.proposals.assert_invariants(&self.cx.zab);
        self.cx.parked.assert_invariants();
        self.cx.in_flight.forwarded.assert_invariants();
        match (self.leader.as_deref(), self.cx.zab.role_status()) {
            (Some(leader), RoleStatus::Leading { epoch, established }) => {
                assert_eq!(
                    (leader.epoch, self.cx.proposals.last().epoch()),
                    (epoch, epoch),
                    "a leader proposes in its own epoch"
                );
                assert!(
                    established || !leader.accepts_requests(),
                    "a leader serves only once (e,0) is committed"
                );
            }
            (Some(_), RoleStatus::Following { .. }) | (None, RoleStatus::Leading { .. }) => {
                panic!("the sequencer has missed a role change")
            }
            // This includes a leader that renews its epoch.
            (_, RoleStatus::Looking | RoleStatus::Following { .. }) => {
                assert!(!self.cx.holds_proposals(), "only a leader proposes")
            }
        }
        assert!(
            self.cx.pacing != LargeTxnPacing::Free || self.cx.parked.deferred_bytes() == 0,
            "only pacing defers requests"
        );
        self.held.assert_invariants(self.cx.zab.committed());
        self.local.assert_invariants();
        self.assert_lease_invariants();
    }

    // ---- queries

    /// Returns the replication layer for its queries. Its inputs go through the sequencer.
    pub fn zab(&self) -> &Zab {
        &self.cx.zab
    }

    /// Returns whether requests can be processed, as the leader or by forwarding to one.
    pub fn serves(&self) -> bool {
        match self.cx.zab.role_status() {
            RoleStatus::Leading { .. } => {
                self.leader.as_deref().is_some_and(Leader::accepts_requests)
            }
            RoleStatus::Following { serving, .. } => serving,
            RoleStatus::Looking => false,
        }
    }

    /// Returns whether client connections are accepted.
    pub fn takes_clients(&self) -> bool {
        self.serves() && self.cx.gate.is_open()
    }

    /// Returns whether this server is ready: it accepts clients, and the ensemble can rely on it if
    /// another server fails. Every signal of readiness derives from this. A server that still
    /// replays past memberships cannot know yet whether it is a voter.
    pub fn has_started(&self) -> bool {
        self.has_caught_up() && !self.cx.zab.awaits_vote()
    }

    /// Whether this server serves and its disk is admitted, so that it no longer replays past
    /// memberships.
    pub fn has_caught_up(&self) -> bool {
        self.takes_clients() && !self.cx.zab.awaits_admission()
    }

    /// Returns false if the caller must stop reading the shards' rings until the disk or the leader
    /// catches up, or a leader is elected.
    pub(crate) fn admits(&self) -> bool {
        self.cx.has_proposal_capacity()
            && self.cx.has_forward_capacity()
            && self.cx.parked.bytes() < self.cx.config.waiting.parked_bytes_max
    }

    /// Returns each session with the time (on the `now_ms` clock) at which it expires unless it is
    /// touched. Only the leader knows this for global sessions.
    pub fn session_expiries(&self) -> impl Iterator<Item = (i64, u64)> {
        self.leader
            .as_deref()
            .into_iter()
            .flat_map(|leader| leader.deadlines.all())
            .chain(self.local.expiries())
    }

    // ---- inputs

    /// See [`Zab::transfer_before_shutdown`].
    pub(crate) fn transfer_before_shutdown(&mut self) -> bool {
        self.cx.zab.transfer_before_shutdown()
    }

    /// Begins shutdown: nothing more is proposed. Once all proposals have committed, a leader
    /// notifies its followers so that they need not wait for a timeout.
    pub(crate) fn leave(&mut self) {
        self.cx.leaving = true;
        self.cx.zab.persist_watermarks();
    }

    /// Ends `session`, and returns true, if it is local and no upgrade is in flight.
    pub(crate) fn end_if_local(&mut self, session: i64) -> bool {
        self.local.end_if_local(&mut self.cx, session)
    }

    /// Reports whether the local disk is low on space. Writes that grow the tree are rejected if
    /// too few disks have space.
    pub(crate) fn set_space_low(&mut self, space_low: bool) {
        self.cx.zab.set_disk_full(space_low);
    }

    /// Reports how far `state` has been applied. Call before `on_shard_message` in every loop
    /// iteration.
    pub fn on_applied(&mut self, state: &TreeView, memory: TreeMemory, now_ms: u64, wall_ms: i64) {
        let zxid = state.applied();
        self.applied = zxid;
        let now = Now {
            state,
            ms: now_ms,
            wall_ms,
        };

        self.cx.pause_if_applied(zxid, now_ms);

        if let Some(leader) = &mut self.leader {
            leader.complete_replacement(&self.cx, state, now_ms);
        }
        if std::mem::take(&mut self.has_new_state) {
            self.cx.adopt_members_of(state);
        }
        self.cx.owners.on_applied(zxid);
        if let Some(leader) = &mut self.leader {
            leader.advance_epoch(&mut self.cx, now);
            leader.resolve_aborted_transfer(&mut self.cx);
        }

        let live_bytes = memory.live_bytes();
        let pinned_bytes = memory.pinned_before(state);
        self.cx
            .memory
            .on_applied(live_bytes, pinned_bytes, self.cx.lists.membership());
        // Even without a background job, the writes in flight pin what they replace.
        let spare_bytes = self
            .cx
            .memory
            .spare_bytes()
            .max(self.cx.config.waiting.proposed_bytes_max);
        self.pinned
            .update(live_bytes, pinned_bytes, spare_bytes, now_ms);

        self.unpark(now);
    }

    /// Returns whether [`Sequencer::on_applied`] has work now that the tree is at `applied`. It
    /// runs first in an iteration, so it has not seen what that iteration went on to commit.
    pub(crate) fn can_continue(&self, applied: Zxid) -> bool {
        let leader = self.leader.as_deref();
        let awaits_apply = leader.is_some_and(Leader::awaits_apply)
            || leader.is_some_and(|leader| {
                leader.last_acl_change > self.applied && !self.cx.parked.is_empty()
            })
            || matches!(self.cx.pacing, LargeTxnPacing::InFlight { .. });
        (awaits_apply && applied != self.applied)
            || leader.is_some_and(|leader| leader.can_advance(&self.cx))
            || self.can_unpark()
    }

    /// Handles one record from a shard's ring.
    pub fn on_shard_message(
        &mut self,
        shard: u16,
        message: &ToSequencer<'_>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) {
        match *message {
            ToSequencer::Submit(ref submit) if submit.generation != self.cx.gate.generation() => {}
            ToSequencer::Submit(ref submit) => self.on_request(
                shard,
                submit,
                Now {
                    state,
                    ms: now_ms,
                    wall_ms,
                },
            ),
            ToSequencer::Touch { session } if self.local.touch(session, shard, now_ms) => {}
            ToSequencer::Touch { session } => self.on_touch(session, shard, now_ms),
            ToSequencer::LargeRequest => {
                self.cx.zab.announce_large_request(now_ms);
                self.drain_zab_effects(now_ms);
            }
            ToSequencer::Report { at_ms } => {
                if let Some(leader) = self.leader.as_deref_mut() {
                    leader.deadlines.report(SessionHolder::Shard(shard), at_ms);
                }
                self.local.report(shard, at_ms);
                self.touches.drained(shard, at_ms);
            }
        }
    }

    /// Returns whether the next tick would delete container and TTL nodes, which only the
    /// `TreeState` indexes.
    pub(crate) fn is_reaping_due(&self, now_ms: u64) -> bool {
        now_ms >= self.reaper.next_check_ms() && self.proposes()
    }

    /// Finds out whether a container or TTL node must be deleted before the tick at `tick_ms`.
    /// Without `indexed`, that tick deletes it.
    #[inline]
    pub(crate) fn plan_reaping(
        &mut self,
        indexed: Option<&TreeState>,
        tick_ms: u64,
        now_ms: u64,
        wall_ms: i64,
    ) {
        let state = indexed.filter(|_| self.reaper.next_check_ms() < tick_ms && self.proposes());
        self.reaper.plan(state, now_ms, wall_ms);
    }

    /// Returns when [`Sequencer::tick`] has work that the regular tick would delay.
    pub(crate) fn early_tick_ms(&self) -> u64 {
        self.pause_end_ms().min(self.reaper.wake_ms())
    }

    /// Advances time: expires sessions, and deletes the container and TTL nodes that are due in
    /// `indexed`, the executed tree. Without that, reaping is postponed.
    pub fn tick(
        &mut self,
        state: &TreeView,
        indexed: Option<&TreeState>,
        now_ms: u64,
        wall_ms: i64,
    ) {
        self.cx.announce_large_request_in_flight(now_ms);
        self.cx.zab.tick(now_ms);
        self.drain_zab_effects(now_ms);

        self.cx.report_quorum(self.leader.is_some());
        self.cx
            .close_to_clients_if_stalled(self.leader.is_some(), now_ms);
        self.publish_lease_outlook(now_ms);
        self.grant_leases(now_ms);

        let is_reachable = self.accepts_handshakes(now_ms);
        self.local.expire(&mut self.cx, is_reachable, now_ms);
        self.cx.expiry = ExpiryBacklog::None;
        if now_ms >= self.pause_end_ms() {
            self.cx.allow_large_txn();
        }

        let Some(leader) = self
            .leader
            .as_deref_mut()
            .filter(|leader| leader.proposes(&self.cx))
        else {
            return;
        };
        let now = Now {
            state,
            ms: now_ms,
            wall_ms,
        };

        leader.expire(&mut self.cx, now);
        self.cx.admit_servers(wall_ms);
        if leader.propose_configured_members(&mut self.cx, wall_ms) {
            return;
        }

        if let Some(indexed) = indexed.filter(|_| now_ms >= self.reaper.next_check_ms()) {
            self.reaper.reap(&mut self.cx, indexed, now_ms, wall_ms);
        }

        // Last, so that clients' large transactions cannot starve the expiry of a large session.
        self.unpark(now);
    }

    /// Returns whether [`Sequencer::tick`] left work for the next loop iteration.
    pub fn has_more(&self) -> bool {
        self.cx.expiry == ExpiryBacklog::More
    }

    // ---- memory

    /// Limits the memory of the tree together with its old versions, or with a new tree while a
    /// restore or a peer's snapshot replaces it. Call before the first link comes up.
    pub fn set_peak_bytes_max(&mut self, bytes: usize) {
        self.cx.memory.set_peak_bytes_max(bytes);
    }

    /// Keeps the tree within `bytes` as well as its configured limit, and announces a change.
    pub(crate) fn cap_tree_bytes(&mut self, bytes: usize, client_bytes: usize) {
        for (peer, message) in self.cx.memory.set_available_bytes(bytes, client_bytes) {
            self.cx.outbox.send_to_peer(peer, message);
        }
    }

    /// Returns false if the current tree must be freed before a snapshot of this size is loaded.
    pub(crate) fn can_load_beside(&self, tree_bytes: usize, snapshot_bytes: u64) -> bool {
        self.cx.memory.can_load_beside(tree_bytes, snapshot_bytes)
    }

    // ---- proposals

    /// Returns whether transactions may be proposed.
    pub fn proposes(&self) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| leader.proposes(&self.cx))
    }

    /// Returns whether the log or the followers would take the open batch if it were closed.
    fn wants_batch(&self, executor: ExecutorState) -> bool {
        let is_log_free = executor.is_log_ready && self.cx.proposals.first_ahead().is_none();
        self.cx.proposals.can_close()
            && self.pinned.pause_end_ms().is_none()
            && (is_log_free || self.can_send_ahead())
    }

    /// Returns whether [`Sequencer::take_ordered`] is due.
    pub fn has_ordered(&self, executor: ExecutorState) -> bool {
        self.cx.proposals.has_ordered(executor.bytes_min) || self.wants_batch(executor)
    }

    /// Takes the next run of requests. Pass its report to [`Sequencer::on_executed`]. `is_remote`: the
    /// executor is on another thread, so the log need not wait for later runs.
    pub fn take_ordered(&mut self, executor: ExecutorState, is_remote: bool) -> OrderedRequests {
        let wants_batch = self.wants_batch(executor);
        self.cx
            .proposals
            .take_ordered(wants_batch, is_remote, &self.cx.zab)
    }

    pub fn on_executed(&mut self, report: ExecutionReport) {
        // The leadership may have been lost since the run was taken.
        let epoch = report.requests.last().epoch();
        if self
            .leader
            .as_ref()
            .is_none_or(|leader| leader.epoch != epoch)
        {
            return falconer_wire::mark!("executed requests of a lost leadership discarded");
        }

        for namespace in report.quota_refusals {
            *self.cx.quota_refusals.entry(namespace).or_default() += 1;
        }
        if let Some((zxid, nodes)) = report.large {
            self.cx.on_large_executed(zxid, nodes);
        }
        self.cx
            .proposals
            .on_executed(report.requests, report.batches);
    }

    // ---- the log

    /// Returns the last transaction that this server has proposed or received.
    pub(crate) fn last_ordered(&self) -> Zxid {
        let received = self.cx.zab.received().zxid;
        if self.leader.is_some() {
            received.max(self.cx.proposals.last())
        } else {
            received
        }
    }

    /// Returns the number of transactions in the open batch.
    pub(crate) fn open_txns(&self) -> usize {
        self.cx.proposals.open_txns()
    }

    /// While `holds` is set, the open batch is neither logged nor replicated until it is full.
    pub(crate) fn hold_open_batch(&mut self, holds: bool) {
        self.cx.proposals.hold_open(holds);
    }

    /// Returns the next batch for the log. Call when the log is ready for one.
    pub fn next_batch(&mut self) -> Option<Batch> {
        if self.cx.proposals.first_ahead().is_some() || self.pinned.pause_end_ms().is_some() {
            return self.cx.proposals.pop_ahead();
        }
        let batch = if self.leader.is_some() {
            self.cx.proposals.pop()
        } else {
            self.cx.zab.next_batch()
        }?;
        self.pinned.charge(batch.bytes().len());
        Some(batch)
    }

    /// Returns the size of the next batch for the log, if that is already closed.
    pub(crate) fn next_frame_bytes(&self) -> Option<usize> {
        match self.cx.proposals.first_ahead() {
            Some(batch) => Some(batch.frame().len()),
            None if self.leader.is_none() => self.cx.zab.next_frame_bytes(),
            None => Some(self.cx.proposals.first_closed()?.frame().len()),
        }
    }

    /// Returns the next batch if it is already closed and its frame is at most `bytes` long.
    pub(crate) fn next_batch_within(&mut self, bytes: u64) -> Option<Batch> {
        if self.next_frame_bytes()? as u64 <= bytes {
            self.next_batch()
        } else {
            None
        }
    }

    /// Reports that the log has accepted the batch.
    pub fn on_appended(&mut self, batch: Arc<Batch>, now_ms: u64) {
        if batch.position().zxid > self.cx.zab.appended().zxid {
            self.cx.zab.on_appended(batch);
            self.drain_zab_effects(now_ms);
        }
    }

    /// While the local log is busy, sends a batch to the followers as soon as the previous one
    /// commits, so that a slow leader disk does not stall the ensemble. The replication layer
    /// limits how far the disk may lag.
    fn send_ahead(&mut self, now_ms: u64) {
        while self.can_send_ahead() {
            let Some(batch) = self.cx.proposals.send_ahead() else {
                return;
            };
            falconer_wire::mark!("batch replicated before the leader logs it");
            self.pinned.charge(batch.bytes().len());
            self.cx.zab.on_appended(batch);
            self.drain_zab_effects(now_ms);
        }
    }

    fn can_send_ahead(&self) -> bool {
        let zab = &self.cx.zab;
        self.leader.is_some()
            && !zab.is_alone()
            && zab.appended().zxid <= zab.committed()
            && !zab.disk_lags()
            && self.pinned.pause_end_ms().is_none()
    }

    /// See [`Zab::commit_ahead_of_log`]. Call once the log has taken what it can.
    pub fn commit_ahead_of_log(&mut self, assured_bytes: usize, now_ms: u64) {
        // Pacing holds batches back so that they are not applied.
        if self.pinned.pause_end_ms().is_none() {
            self.cx.zab.commit_ahead_of_log(assured_bytes, now_ms);
            self.drain_zab_effects(now_ms);
        }
    }

    /// See [`Zab::on_log_replaced`].
    pub(crate) fn on_log_replaced(&mut self) {
        self.cx.zab.on_log_replaced();
    }

    /// Reports that the local log is durable up to `position`.
    pub fn on_durable(&mut self, position: LogPosition, now_ms: u64) {
        self.cx.zab.on_durable(position, now_ms);
        self.drain_zab_effects(now_ms);
    }

    /// Reports the log's base and current snapshot, which change when the journal switches
    /// snapshots or drops segments.
    pub fn on_log_retained(&mut self, base: LogPosition, snapshot: Option<SnapshotPointer>) {
        self.cx.zab.on_log_retained(base, snapshot);
    }

    /// Reuses the buffer of a batch that all shards and the log have finished with.
    pub(crate) fn recycle(&mut self, batch: Batch) {
        self.cx.proposals.recycle(batch);
    }

    /// Frees the spare batch buffers of an idle server.
    pub(crate) fn drop_spares(&mut self) {
        self.cx.proposals.drop_spares();
    }

    pub(crate) fn has_effects(&self) -> bool {
        !self.cx.outbox.is_empty()
    }

    pub fn next_effect(&mut self) -> Option<SequencerEffect> {
        self.cx.outbox.pop()
    }
}
