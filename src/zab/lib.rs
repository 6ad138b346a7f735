//! The replication state machine: elects the leader, replicates the log and decides what is
//! committed. It keeps the phases and guarantees of ZAB, with simplifications: the epoch is a log
//! record, election and discovery are one exchange, and synchronisation and broadcast are one
//! stream. docs/internals/specification.md lists the state, the actions and the invariants.
//!
//! ```text
//! Looking ── pre-votes ──> Candidate ── a quorum has promised ──> Leader: Establish ── (e,0) committed ──> Broadcast
//!    ^                                                              │
//!    └── silence, reset ── Follower: promise -> ack -> truncate or snapshot -> appends, acks
//! ```
//! A single server takes the same path, without messages. Time, disk and network events are inputs;
//! every output is a [`ZabOutput`]. Positions reported to peers are always durable. Batches are
//! opaque, except for membership ([`voters`]) and admission records.
//!
//! [`Zab`] passes each input to its current role. A role's handlers borrow the state that all roles
//! share (`context`), and return the next role if it changes (`role`). The shared state, with
//! its parts in `voting`, `timing` and `replication`, knows no role, and `protocol` knows neither.

mod config;
mod context;
mod effects;
mod election;
pub mod explore;
mod follower;
mod leader;
mod outbox;
pub mod peer;
mod protocol;
mod queries;
mod replication;
mod role;
mod status;
mod timing;
mod transitions;
mod voting;

#[cfg(test)]
mod tests;

pub use config::{ZabConfig, ZabStartState};
use context::ZabContext;
pub use effects::{RoleChange, ZabCompletion, ZabEffect, ZabEvent, ZabOutput};
use election::{EpochRequest, LookingState};
use falconer_log::snapshot::SnapshotPointer;
use falconer_log::{AckWatermark, EpochPromise};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
pub use leader::TransferOutcome;
use protocol::message::{Encode, PriorityAnnouncement, ZabMessage};
pub use protocol::{frame_kind, message};
pub use replication::conflict::HistoryConflict;
pub use replication::learners::LearnerStats;
use replication::repair::LogRepair;
pub use replication::{plan, positions};
use role::{PreVoteDelay, ZabRole};
pub use status::ZabStatus;
use std::sync::Arc;
use transitions::Cause;
use voting::priority::LeadershipMove;
pub use voting::stop;
use voting::voters::VersionedMembership;
use voting::votes::{EpochVote, PreVoteResponse};
pub use voting::{priority, quorum, voters, watermarks};

/// The current role, as reported to operators and the sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleStatus {
    Looking,
    /// Follows `leader`. `serving` is set once the leader's history up to its (e,0) is committed
    /// here.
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
///
/// Only the sequencer changes it. In each loop iteration it calls, in this order:
///
/// | Step | Methods |
/// |---|---|
/// | Begin | [`Zab::begin_iteration`] |
/// | Peers | [`Zab::peer_up`], [`Zab::peer_down`], [`Zab::receive`] |
/// | Time, by [`Zab::deadline_ms`] | [`Zab::tick`] |
/// | Log | [`Zab::next_batch`], [`Zab::on_appended`] |
/// | End | [`Zab::flush`] |
///
/// [`Zab::on_durable`] and [`Zab::complete`] report I/O at any time. After each input, the caller
/// drains [`Zab::next_output`]. Decisions use the queries in `queries`, and reports
/// [`Zab::status`].
pub struct Zab {
    role: ZabRole,
    cx: ZabContext,
}

impl Zab {
    pub fn new(config: ZabConfig, mut start: ZabStartState, now_ms: u64) -> Zab {
        let role = match start.corrupt_range.take() {
            Some(range) => ZabRole::Repairing(Box::new(LogRepair::new(range, now_ms))),
            None => ZabRole::Looking(LookingState::new(now_ms, None)),
        };
        let mut cx = ZabContext::new(config, start, now_ms);
        cx.transitions
            .record(RoleStatus::Looking, cx.disk.promise().epoch, Cause::Started);
        Zab { role, cx }
    }

    pub fn next_output(&mut self) -> Option<ZabOutput> {
        self.cx.outbox.pop()
    }

    /// Panics if the state is inconsistent. Holds between any two calls.
    pub fn assert_invariants(&self) {
        self.cx.assert_invariants();
        self.role.assert_invariants(&self.cx);
    }

    // ---- time

    /// Starts a loop iteration. Call before passing in messages.
    pub fn begin_iteration(&mut self, now_ms: u64) {
        let Some(stall) = self.cx.activity.begin_iteration(&self.cx.config, now_ms) else {
            return;
        };
        match &mut self.role {
            ZabRole::Follower(follower) => follower.on_own_stall(stall),
            ZabRole::Leader(leader) => leader.on_own_stall(stall),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    pub fn tick(&mut self, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        if let Some(leader) = self.role.settled_leader(cx) {
            cx.priorities.on_leader(leader, now_ms);
        }
        cx.bootstrap.on_tick(now_ms);
        if cx.watermarks.is_persist_due(now_ms) {
            cx.persist_watermarks(self.role.is_leader());
        }
        let next = match &mut self.role {
            ZabRole::Looking(looking) => looking.tick(cx),
            ZabRole::Candidate(candidate) => candidate.tick(cx),
            ZabRole::Leader(leader) => leader.tick(cx),
            ZabRole::Follower(follower) => follower.tick(cx),
            ZabRole::Repairing(repair) => return repair.tick(cx),
        };
        self.role.change(cx, next);
    }

    /// Ends a loop iteration: sends new commits, and a heartbeat if one is due or a barrier needs
    /// it.
    pub fn flush(&mut self, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        match &mut self.role {
            ZabRole::Leader(leader) => leader.flush(cx),
            ZabRole::Follower(follower) => follower.flush(cx),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    /// Tells the peers that this server is alive, in place of a loop iteration that has to wait for
    /// a background thread. Stops after `syncLimit`, so that a server that hangs is replaced. A
    /// leader whose disk lags steps down, as it would in the iteration.
    pub fn keep_alive(&mut self, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        let next = self
            .role
            .leader()
            .filter(|_| !mutant!(BusyLeaderIgnoresDisk))
            .and_then(|leader| leader.check_disk_lag(cx));
        if next.is_some() {
            return self.role.change(cx, next);
        }
        if cx.activity.take_keep_alive(&cx.config, now_ms) {
            match &mut self.role {
                ZabRole::Leader(leader) => leader.learners.send_commits(cx, true),
                ZabRole::Follower(follower) => follower.keep_alive(cx),
                ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
            }
        }
    }

    // ---- links and messages

    /// Reports a fresh two-way connection to `peer`, which has the link `version`.
    pub fn peer_up(&mut self, peer: u16, version: u16, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        if cx.has_left {
            return;
        }
        cx.outbox.on_peer_up(peer, version);
        cx.priorities.on_peer_up(peer);
        cx.announce_priority();
        if self.role.repair().is_none() {
            cx.report_own_rollback(|to| to == peer);
        }
        match &mut self.role {
            ZabRole::Leader(leader) => leader.invite(cx, peer),
            ZabRole::Candidate(candidate) => candidate.request_vote(cx, peer),
            ZabRole::Looking(looking) => looking.send_pre_vote(cx, peer),
            ZabRole::Repairing(repair) => repair.send_repair_request(cx),
            ZabRole::Follower(follower) => follower.send_relay_offer(cx, peer),
        }
    }

    /// Reports that the connection to `peer` and any messages in flight on it are lost.
    pub fn peer_down(&mut self, peer: u16, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        cx.on_peer_down(peer);
        match &mut self.role {
            ZabRole::Leader(leader) => leader.learners.remove(peer),
            ZabRole::Follower(follower) => {
                let next = follower.on_peer_down(cx, peer);
                self.role.change(cx, next);
            }
            ZabRole::Repairing(repair) => repair.send_repair_request(cx),
            ZabRole::Looking(looking) => looking.stop_awaiting(peer),
            ZabRole::Candidate(_) => {}
        }
    }

    /// Reports that part of a message from `peer` has arrived.
    pub fn on_partial_message(&mut self, peer: u16, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        match &mut self.role {
            ZabRole::Follower(follower) => follower.on_partial_message(cx, peer),
            ZabRole::Leader(leader) => leader.on_sign_of_life(cx, peer),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    /// Handles a message from `peer`.
    pub fn receive(&mut self, peer: u16, message: ZabMessage<'_>, now_ms: u64) {
        match message {
            // Announcements hold in every state, and say nothing about the sender's role.
            ZabMessage::LargeRequest => return self.cx.timeouts.expect_pauses(now_ms),
            ZabMessage::LeaderPriority(announcement) => {
                return self.on_priority(peer, announcement);
            }
            _ => {}
        }

        let role = &mut self.role;
        let cx = self.cx.at(now_ms);

        if cx.ignores_peers() {
            return;
        }
        if !cx.is_plausible_epoch(message.epoch_claimed()) {
            cx.disconnect(peer, "peer claims an implausibly high epoch");
            return;
        }

        cx.note_reported_log(peer, &message);
        role.note_sign_of_life(cx, peer, &message);
        match message {
            ZabMessage::RepairRequest(missing) => cx.on_repair_request(peer, missing),
            // A server under repair behaves as if it were down.
            message if role.repair().is_some() && !mutant!(DamagedLogVotes) => {
                role.on_message(cx, peer, message)
            }
            ZabMessage::PreVote {
                round,
                last,
                members,
                ended,
            } => {
                role.change(
                    cx,
                    role.follower()
                        .and_then(|follower| follower.on_epoch_ended(cx, peer, ended)),
                );
                role.on_pre_vote(cx, peer, round, last, members);
            }
            ZabMessage::PreVoteReply {
                round,
                granted,
                member,
                bootstraps,
                cluster,
                promised,
                last,
            } => {
                role.on_pre_vote_response(
                    cx,
                    peer,
                    round,
                    PreVoteResponse {
                        granted,
                        member,
                        bootstraps,
                        cluster,
                        promised,
                        last,
                    },
                );
            }
            ZabMessage::NewEpoch {
                epoch,
                kind,
                cluster,
                last,
                members,
                version,
            } => {
                role.on_new_epoch(
                    cx,
                    peer,
                    EpochRequest {
                        epoch,
                        kind,
                        cluster,
                        last,
                        members,
                        version,
                    },
                );
            }
            ZabMessage::AckEpoch {
                epoch,
                attempt,
                granted: true,
                member,
                disk_id,
                table,
                ..
            } => {
                role.on_vote_granted(
                    cx,
                    peer,
                    epoch,
                    EpochVote {
                        attempt,
                        member,
                        disk_id,
                        table,
                    },
                );
            }
            ZabMessage::RelayOffer { epoch, on } => {
                cx.relays.on_offer(peer, epoch, on);
                role.on_message(cx, peer, message);
            }
            ZabMessage::Watermarks { disks } => {
                cx.on_watermarks(
                    peer,
                    &disks,
                    role.status(),
                    role.follower()
                        .is_some_and(|follower| follower.is_dispensable()),
                );
            }
            message => role.on_message(cx, peer, message),
        }
    }

    /// Makes every server allow for the pauses that a large request causes.
    pub fn announce_large_request(&mut self, now_ms: u64) {
        self.cx.announce_large_request(now_ms);
    }

    // ---- the log

    /// Takes the next received batch off the queue. Call when the log is ready to append one.
    pub fn next_batch(&mut self) -> Option<Batch> {
        self.cx.log.dequeue(self.cx.now_ms)
    }

    /// Reports whether the local disk is full.
    pub fn set_disk_full(&mut self, full: bool) {
        if std::mem::replace(&mut self.cx.is_disk_full, full) != full
            && let Some(follower) = self.role.follower_mut()
        {
            follower.request_ack();
        }
    }

    /// Reports an appended batch, from [`Zab::next_batch`] or proposed by this leader. A proposal
    /// may reach the log later, in the same order: it is replicated at once, so a slow leader disk
    /// does not delay followers.
    pub fn on_appended(&mut self, batch: Arc<Batch>) {
        let cx = &mut self.cx;
        cx.voters.on_append(&batch);
        cx.watermarks.on_append(&batch);
        cx.log.append(batch, cx.now_ms);
        match &mut self.role {
            ZabRole::Leader(leader) => leader.learners.replicate_to_all(cx),
            ZabRole::Follower(follower) => follower.advance_commit(cx),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    /// Discards uncommitted proposals from `first_zxid` on, which had not reached the log when
    /// leadership was lost.
    pub fn discard_proposals_from(&mut self, first_zxid: Zxid) {
        let to = self.cx.log.positions().before(first_zxid);
        assert!(
            to.zxid >= self.cx.log.durable().zxid,
            "durable batches must not be discarded"
        );
        self.cx.forget_after(to);
        if let Some(follower) = self.role.follower_mut() {
            follower.send_ack_epoch(&mut self.cx);
        }
    }

    /// Reports that the log is durable up to `position`.
    pub fn on_durable(&mut self, position: LogPosition, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        if let Some(since_ms) = cx.log.unsynced().0 {
            cx.timeouts.on_disk_write(now_ms.saturating_sub(since_ms));
        }
        cx.log.on_durable(position);
        self.role.on_log_durable(cx);
        cx.log.release();
        cx.persist_admission();
    }

    /// Reports a new local snapshot or the removal of old log segments.
    pub fn on_log_retained(&mut self, base: LogPosition, snapshot: Option<SnapshotPointer>) {
        self.cx.log.trim(base);
        self.cx.snapshot = snapshot;
    }

    /// Persists the watermarks if they have changed. A sole server persists only its own, by which
    /// startup detects an old copy of the log.
    pub fn persist_watermarks(&mut self) {
        self.cx.persist_watermarks(self.role.is_leader());
    }

    // ---- completions of background work

    /// Reports the result of an effect.
    pub fn complete(&mut self, completion: ZabCompletion, now_ms: u64) {
        let Zab { role, cx } = self;
        match completion {
            ZabCompletion::Promised(promise) => self.on_promise_durable(promise, now_ms),
            ZabCompletion::BatchesRead { token, batches } => {
                let cx = cx.at(now_ms);
                if let Some(learners) = role.learners_mut() {
                    learners.on_batches_read(cx, token, batches);
                }
            }
            ZabCompletion::SnapshotRead {
                peer,
                pointer,
                offset,
                bytes,
            } => {
                if let Some(learners) = role.learners_mut() {
                    learners.on_chunk_read(cx, peer, pointer, offset, bytes.as_deref());
                }
            }
            ZabCompletion::SnapshotWritten { pointer, end } => {
                let has_advanced = cx.fetch.on_stored(pointer, end);
                if let Some(follower) = role.follower_mut() {
                    follower.on_chunk_stored(cx, has_advanced.then_some((pointer, end)));
                }
            }
            ZabCompletion::SnapshotFailed => {
                cx.fetch.on_ended();
                if let Some(follower) = role.follower_mut() {
                    follower.on_snapshot_failed(cx);
                }
            }
            ZabCompletion::RepairBatchFound {
                peer,
                missing,
                batch,
            } => cx.send_repair_response(peer, missing, batch.map(Arc::new)),
        }
    }

    fn on_promise_durable(&mut self, promise: EpochPromise, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        let before = cx.complete_promise(promise);
        self.role
            .on_promise_durable(cx, promise.member && !before.member);
        cx.persist_admission();
    }

    /// While paused, this server does not ask for a snapshot that it is offered. That is no
    /// different from a slow link.
    pub fn pause_snapshot_fetch(&mut self, is_paused: bool) {
        self.cx.fetch.set_paused(is_paused);
        if !is_paused && let Some(follower) = self.role.follower_mut() {
            follower.request_snapshot(&mut self.cx);
        }
    }

    /// Reports that the snapshot has durably replaced the log.
    pub fn on_snapshot_installed(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        cx.on_snapshot_installed(pointer);
        if let Some(follower) = self.role.follower_mut() {
            follower.on_snapshot_installed(cx, pointer);
        }
        cx.persist_admission();
    }

    // ---- membership

    /// Returns the server id and disk id of this leader or a caught-up learner that needs an
    /// `Admit` record, once per attempt. Observers are admitted too, so that they count as soon as
    /// they are promoted.
    pub fn next_admission(&mut self) -> Option<(u16, u128)> {
        self.role.leader_mut()?.next_admission(&self.cx)
    }

    /// Notes that a committed record has admitted this server's disk.
    pub fn on_admitted(&mut self) {
        self.cx.on_admitted();
    }

    /// Takes the admissions that recovery replayed from the log. A crash may have kept them out of
    /// the superblock.
    pub fn restore_admissions(&mut self, admissions: impl Iterator<Item = AckWatermark>) {
        self.cx
            .watermarks
            .restore_admissions(admissions, self.cx.now_ms);
    }

    /// Adopts the membership from the leader's snapshot.
    pub fn adopt_membership(&mut self, list: VersionedMembership) {
        self.cx.voters.replace(list);
    }

    // ---- leadership

    /// Starts a leadership check. Once [`Zab::confirmed_round`] reaches the returned round, this
    /// server was still the leader at some time after this call.
    pub fn barrier(&mut self) -> u64 {
        self.role
            .leader_mut()
            .expect("only a leader starts a leadership check")
            .barrier()
    }

    /// Requests an epoch renewal, because the zxid counter is nearly exhausted or a newer data
    /// format is available.
    pub fn request_renewal(&mut self) {
        if let Some(leader) = self.role.leader_mut() {
            leader.request_epoch_after(leader.epoch);
        }
    }

    pub fn renew(&mut self, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        self.role
            .change(cx, self.role.leader().and_then(|leader| leader.renew(cx)));
    }

    /// Starts a leadership transfer to `server`. The transfer is abandoned if it does not catch up
    /// in time.
    pub fn start_transfer(&mut self, server: u16) -> TransferOutcome {
        self.role
            .leader_mut()
            .map_or(TransferOutcome::Unable, |leader| {
                leader.transfer_to(&self.cx, server)
            })
    }

    fn on_priority(&mut self, peer: u16, announcement: PriorityAnnouncement) {
        let asks_to_lead = announcement.asks_to_lead;
        let were_used = self.cx.priorities.are_used();
        self.cx.priorities.on_announcement(peer, announcement);
        if !were_used {
            self.cx.announce_priority();
        }
        if asks_to_lead {
            let outcome = self.start_transfer(peer);
            tracing::info!(peer, ?outcome, "a peer asks for the leadership");
        }
    }

    /// Starts a leadership transfer on an operator's command, and returns whether it has begun.
    pub fn move_leadership(&mut self, to: LeadershipMove) -> bool {
        match to {
            LeadershipMove::Here => self.request_leadership(),
            LeadershipMove::Away => self.yield_leadership(),
        }
    }

    /// Asks the leader for the leadership on behalf of an operator. Returns false if this server
    /// neither leads nor could send the request.
    fn request_leadership(&mut self) -> bool {
        let cx = &mut self.cx;
        let may_lead = cx.is_voter() && cx.priorities.of(cx.me()) > 0;
        let leader = self.role.settled_leader(cx);
        let is_on_its_way = leader.is_some_and(|leader| leader == cx.me() || may_lead);
        if let Some(leader) = leader.filter(|leader| may_lead && *leader != cx.me()) {
            cx.send_priority(leader, true);
        }
        if is_on_its_way {
            self.keep_leadership();
        }
        is_on_its_way
    }

    /// Notes that an operator has chosen this leader, which overrides the priorities until the next
    /// change of leader.
    pub fn keep_leadership(&mut self) {
        self.cx.priorities.on_chosen(self.cx.now_ms);
    }

    /// Starts a leadership transfer to the best successor on behalf of an operator. Returns whether
    /// it has begun.
    fn yield_leadership(&mut self) -> bool {
        let successor = self
            .role
            .leader()
            .and_then(|leader| leader.best_successor(&self.cx));
        successor.is_some_and(|server| self.start_transfer(server) == TransferOutcome::Begun)
    }

    /// Starts a leadership transfer before shutdown. Returns false if this server does not lead or
    /// the others are not a quorum.
    pub fn transfer_before_shutdown(&mut self) -> bool {
        self.role
            .leader_mut()
            .is_some_and(|leader| leader.transfer_to_best(&self.cx))
    }

    /// Steps down if the successors have the whole log, which starts an election at once.
    pub fn complete_transfer(&mut self, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        self.role.change(
            cx,
            self.role
                .leader()
                .and_then(|leader| leader.complete_transfer(cx)),
        );
    }

    /// Returns whether the latest `RoleChange::Lost` was due to a failure of another server that
    /// was leading. Call once per such change.
    pub fn take_leader_failure(&mut self) -> bool {
        std::mem::take(&mut self.cx.transitions.has_leader_failed)
    }

    /// Stops taking part in elections and replication before shutdown. On a leader, everything must
    /// be committed; its followers start an election at once.
    pub fn leave(&mut self, now_ms: u64) {
        let cx = self.cx.at(now_ms);
        cx.persist_watermarks(self.role.is_leader());
        if !cx.voters.is_alone() {
            self.role
                .become_looking(cx, PreVoteDelay::Forever, Cause::Stopping);
        }
        cx.has_left = true;
    }

    // ---- the sequencer's messages

    /// Returns the epoch in which this server follows a leader.
    pub fn followed_epoch(&self) -> Option<u32> {
        self.role.follower().map(|follower| follower.epoch)
    }

    /// Sends `message` to the leader, after the effects that are already queued.
    pub fn send_to_leader(&mut self, message: &impl Encode) {
        let follower = self.role.follower().expect("only a follower has a leader");
        self.cx.outbox.send(follower.leader, message);
    }

    /// Returns the epoch in which this leader answers a request of `peer`, if that is connected. It
    /// answers during an epoch renewal too, because followers do not retry.
    pub fn responding_epoch(&self, peer: u16) -> Option<u32> {
        self.role.led_epoch().filter(|_| self.cx.outbox.is_up(peer))
    }

    /// Notes a request that `peer` forwarded in `epoch`, and returns whether to execute it. The
    /// sender resubmits what an earlier leadership did not commit, so a late copy would execute
    /// twice.
    pub fn accept_forward(&mut self, peer: u16, epoch: u32, now_ms: u64) -> bool {
        self.accept_from(peer, now_ms) && self.role.has_led_since(epoch)
    }

    /// Notes a response to a forwarded request, and returns whether it is from the leader.
    pub fn accept_response(&mut self, peer: u16, now_ms: u64) -> bool {
        self.accept_from(peer, now_ms) && self.role.follows(peer)
    }

    /// Notes a report of active sessions, and returns whether it is for this leader. Its heartbeat
    /// round has a meaning only in its own epoch.
    pub fn accept_touch(&mut self, peer: u16, epoch: u32, now_ms: u64) -> bool {
        self.accept_from(peer, now_ms)
            && self
                .role
                .leader()
                .is_some_and(|leader| leader.epoch == epoch)
    }

    /// Takes a message of the sequencer as a sign of life. Returns false if this server ignores its
    /// peers.
    fn accept_from(&mut self, peer: u16, now_ms: u64) -> bool {
        let cx = self.cx.at(now_ms);
        if cx.ignores_peers() {
            return false;
        }
        self.role.on_sign_of_life(cx, peer);
        true
    }
}
