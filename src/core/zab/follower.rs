//! The follower role: promise the epoch, report the durable log, truncate or fetch a snapshot as the leader directs, then append batches in
//! order. An observer may receive them from a relay (`relay`). A follower acknowledges only durable batches and never truncates committed
//! ones.

use super::election::LookingState;
use super::learners::Learner;
use super::liveness::LeaderPoll;
use super::message::{EpochKind, PeerMessage, SyncMode};
use super::relay::RelayState;
use super::transitions::Cause;
use super::{RoleChange, Zab, ZabEffect, ZabRole, voters};
use crate::log::snapshot::SnapshotPointer;
use falconer_wire::batch::LogPosition;
use falconer_wire::limits::SNAPSHOT_CHUNK_BYTES;
use falconer_wire::members::NO_SERVER;
use falconer_wire::mutant;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FollowerStage {
    /// Waiting for the promise and earlier appends to become durable.
    Promising,
    /// The source has been sent our log positions.
    Joined,
    /// Fetching a snapshot.
    Snapshot(SnapshotPointer),
    /// Accepting batches.
    Active,
}

pub(super) struct FollowerState {
    pub epoch: u32,
    pub leader: u16,
    /// The server that replicates to us: the leader or, for an observer, a relay. [`NO_SERVER`] if not chosen yet.
    pub source: u16,
    /// Identifies this sync attempt. Messages for an earlier attempt refer to an older log.
    pub attempt: u64,
    pub stage: FollowerStage,
    /// The leader's commit zxid, which may be ahead of our log.
    pub leader_commit: Zxid,
    pub round: u64,
    /// Time of the last sign of life from the source.
    pub heard_ms: u64,
    /// Set while the leader is overdue.
    pub poll: Option<LeaderPoll>,
    /// The start of this sync attempt, or once the promise is durable the time of our `AckEpoch`.
    pub asked_ms: u64,
    /// Time of the last `Ack`.
    pub acked_ms: u64,
    /// Time of the last progress in catching up.
    pub progress_ms: u64,
    pub ack_due: bool,
    /// The leader's (e,0) is committed here.
    pub serving: bool,
    /// The leader was established when this server joined it, so it does not depend on this server's vote.
    pub joined_late: bool,
    /// Observers that this server relays to.
    pub behind: BTreeMap<u16, Learner>,
    pub relay: RelayState,
}

/// This server has committed the writes after `shared`, up to `committed`, and the leader does not have them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryConflict {
    pub shared: Zxid,
    pub committed: Zxid,
}

impl std::fmt::Display for HistoryConflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "data loss: the ensemble continued without the committed writes after zxid {}, up to {}, which only this server's log holds. \
             To list them and rejoin, see docs/operating/recover-from-disaster.md#resolve-a-conflicting-history",
            self.shared, self.committed
        )
    }
}

impl Zab {
    /// Becomes a follower of `leader`. An epoch renewal does not disconnect clients. A vote always goes to the candidate itself, even
    /// if this server later uses a relay, because the candidate's membership may list it as a voter.
    pub(super) fn become_follower(&mut self, leader: u16, epoch: u32, term: EpochKind) {
        if !self.follows(leader) && !matches!(self.role, ZabRole::Looking(_)) {
            self.become_looking(true, Cause::Superseded(leader));
        }
        self.back_off_if_rejoining(leader, epoch);
        self.log.clear_queue();
        self.restart.end_grace_period();
        let heard_ms = self.now_ms + self.config.election_timeout_ms;
        let attempt = self.random_below(u64::MAX);
        let source = if term == EpochKind::Established && self.may_use_relay() { NO_SERVER } else { leader };
        self.role = ZabRole::Follower(FollowerState {
            epoch,
            leader,
            source,
            attempt,
            stage: FollowerStage::Promising,
            leader_commit: Zxid::ZERO,
            round: 0,
            heard_ms,
            poll: None,
            asked_ms: self.now_ms,
            acked_ms: self.now_ms,
            progress_ms: heard_ms,
            ack_due: false,
            serving: false,
            joined_late: term == EpochKind::Established,
            behind: BTreeMap::new(),
            relay: RelayState::new(heard_ms),
        });
        self.note_role(if term == EpochKind::Established { Cause::Invited } else { Cause::Voted });
    }

    /// Reports our log to the source once the log and the promise are durable.
    pub(super) fn send_ack_epoch(&mut self) {
        let settled =
            (self.is_disk_idle() || mutant!(AcksEpochWhileWriting)) && (!self.disk.is_writing_promise() || mutant!(ActsOnUnwrittenPromise));
        let promised = self.disk.promise().epoch;
        let ZabRole::Follower(follower) = &mut self.role else { return };
        let settled = settled && follower.source != NO_SERVER;
        if follower.stage != FollowerStage::Promising || !settled || promised != follower.epoch && !mutant!(ActsOnUnwrittenPromise) {
            return;
        }
        follower.stage = FollowerStage::Joined;
        (follower.progress_ms, follower.asked_ms, follower.heard_ms) = (self.now_ms, self.now_ms, follower.heard_ms.max(self.now_ms));
        let (leader, source, epoch, attempt) = (follower.leader, follower.source, follower.epoch, follower.attempt);
        let (member, incarnation) = (self.disk.is_member() || mutant!(ReplacedDiskVotes), self.disk.id());
        let table = self.log.positions().epochs();
        self.outbox.send(source, &PeerMessage::AckEpoch { epoch, attempt, granted: true, member, incarnation, promised, table });
        if source != leader {
            self.outbox.send(leader, &PeerMessage::FedBy { epoch, source, member, incarnation });
        }
    }

    /// Notifies the leader that this server counts towards quorums again.
    pub(super) fn send_admitted(&mut self) {
        let ZabRole::Follower(FollowerState { stage, leader, epoch, .. }) = self.role else { return };
        if stage != FollowerStage::Promising {
            self.outbox.send(leader, &PeerMessage::Counts { epoch });
        }
    }

    pub(super) fn follower_tick(&mut self) {
        self.check_source();
        self.reconsider_source();
        self.reconnect_if_stalled();
    }

    /// Reconnects if the source is alive but catching up has stalled. Waiting for our own disk is not a stall.
    fn reconnect_if_stalled(&mut self) {
        let (now_ms, stall_ms, storing) = (self.now_ms, self.config.join_stall_ms, self.storing);
        let ZabRole::Follower(follower) = &mut self.role else { return };
        let caught_up = follower.serving && follower.stage == FollowerStage::Active;
        if caught_up || storing || follower.stage == FollowerStage::Promising {
            follower.progress_ms = now_ms;
        } else if now_ms >= follower.progress_ms + stall_ms {
            falconer_wire::mark!("follower reconnects after a stalled sync");
            follower.progress_ms = now_ms;
            self.outbox.push(ZabEffect::Disconnect { peer: follower.source, why: "sync with the peer stalled" });
        }
    }

    /// Returns the follower state if `peer` is our source in `epoch` and our `AckEpoch` has been sent.
    fn following(&mut self, peer: u16, epoch: u32) -> Option<&mut FollowerState> {
        let ZabRole::Follower(follower) = &mut self.role else { return None };
        (follower.source == peer && follower.epoch == epoch && follower.stage != FollowerStage::Promising).then_some(follower)
    }

    pub(super) fn sync_start(&mut self, peer: u16, epoch: u32, attempt: u64, sync: SyncMode) {
        let now_ms = self.now_ms;
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.heard_ms = now_ms;
        if follower.attempt != attempt && !mutant!(TakesWordForEarlierTry) {
            return;
        }
        follower.progress_ms = now_ms;
        let stage = follower.stage;
        // A candidate responds only once it has won, so only an established leader shows the round trip.
        if stage == FollowerStage::Joined && follower.joined_late {
            let asked_ms = follower.asked_ms;
            self.timeouts.on_round_trip(peer, asked_ms, now_ms);
        }
        match (sync, stage) {
            (SyncMode::Diff, FollowerStage::Joined) => self.following(peer, epoch).expect("checked above").stage = FollowerStage::Active,
            (SyncMode::Trunc(to), FollowerStage::Joined) => self.cut(peer, epoch, to),
            (SyncMode::Snap(pointer), _) if pointer.position.zxid.epoch() <= epoch => self.fetch(peer, epoch, pointer),
            _ => self.disconnect(peer, "unexpected sync instruction"),
        }
    }

    fn cut(&mut self, peer: u16, epoch: u32, to: LogPosition) {
        if mutant!(KeepsDivergedTail) {
            self.following(peer, epoch).expect("checked by the caller").stage = FollowerStage::Active;
            return;
        }
        let committed = self.log.committed().max(self.watermarks.own_commits(self.me(), self.disk.id(), self.log.durable().zxid));
        if to.zxid < committed {
            if self.follows(peer) {
                self.stop_for_conflict(HistoryConflict { shared: to.zxid, committed });
            }
            return self.disconnect(peer, "peer asked to truncate committed transactions");
        }
        if !self.log.positions().has(to) {
            return self.outbox.send(peer, &PeerMessage::NeedSnapshot { epoch });
        }
        assert!(self.is_disk_idle(), "nothing is appended before the logs agree");
        self.forget_after(to);
        self.outbox.push(ZabEffect::Truncate(to));
        if let Some(follower) = self.following(peer, epoch) {
            follower.stage = FollowerStage::Active;
        }
    }

    /// Leaves the ensemble until an operator has decided what happens to the writes that only this server has.
    fn stop_for_conflict(&mut self, conflict: HistoryConflict) {
        tracing::error!("{conflict}");
        self.become_looking(true, Cause::HistoryConflict);
        self.role = ZabRole::Looking(LookingState::retired());
        self.conflict = Some(conflict);
    }

    /// Returns the committed writes that this server has and the ensemble has lost.
    pub(crate) fn conflict(&self) -> Option<HistoryConflict> {
        self.conflict
    }

    fn fetch(&mut self, peer: u16, epoch: u32, pointer: SnapshotPointer) {
        if pointer.position.zxid < self.log.committed() {
            // Wait for the leader's next snapshot, which will be newer.
            return self.disconnect(peer, "peer's snapshot is older than the local commit zxid");
        }
        if !mutant!(AppendsToReplacedLog) {
            // Queued batches continue the log that the snapshot replaces.
            self.log.clear_queue();
        }
        let offset = match self.incoming {
            Some((known, offset)) if known == pointer && offset < pointer.bytes => offset,
            _ => 0,
        };
        self.incoming = Some((pointer, offset));
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.stage = FollowerStage::Snapshot(pointer);
        self.outbox.send(peer, &PeerMessage::SnapshotWanted { epoch, zxid: pointer.position.zxid, offset });
    }

    pub(super) fn snapshot_chunk(&mut self, peer: u16, epoch: u32, zxid: Zxid, offset: u64, bytes: &[u8]) {
        let now_ms = self.now_ms;
        let (incoming, storing) = (self.incoming, self.storing);
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.heard_ms = now_ms;
        let FollowerStage::Snapshot(pointer) = follower.stage else { return };
        if pointer.position.zxid != zxid || incoming != Some((pointer, offset)) || storing || bytes.len() > SNAPSHOT_CHUNK_BYTES {
            return;
        }
        follower.progress_ms = now_ms;
        let end = offset + bytes.len() as u64;
        if end > pointer.bytes {
            return self.disconnect(peer, "snapshot is longer than announced");
        }
        self.storing = true;
        self.outbox.push(ZabEffect::WriteSnapshot { pointer, offset, bytes: bytes.to_vec(), last: end == pointer.bytes });
    }

    /// Reports that a snapshot chunk was written. `end` is the offset of the next chunk.
    pub fn snapshot_wrote(&mut self, pointer: SnapshotPointer, end: u64) {
        self.storing = false;
        self.send_ack_epoch();
        if self.incoming.is_none_or(|(known, _)| known != pointer) {
            return;
        }
        self.incoming = Some((pointer, end));
        if end < pointer.bytes
            && let ZabRole::Follower(follower) = &self.role
            && follower.stage == FollowerStage::Snapshot(pointer)
        {
            let (source, epoch) = (follower.source, follower.epoch);
            self.outbox.send(source, &PeerMessage::SnapshotWanted { epoch, zxid: pointer.position.zxid, offset: end });
        }
    }

    /// Reports that the incoming snapshot is invalid or the disk is full. The transfer restarts on a new connection.
    pub fn snapshot_failed(&mut self) {
        self.incoming = None;
        self.storing = false;
        self.send_ack_epoch();
        if let ZabRole::Follower(follower) = &self.role {
            self.outbox.push(ZabEffect::Disconnect { peer: follower.source, why: "cannot store the peer's snapshot" });
        }
    }

    /// Reports that the snapshot has durably replaced the log.
    pub fn installed(&mut self, pointer: SnapshotPointer, now_ms: u64) {
        self.now_ms = now_ms;
        falconer_wire::mark!("peer snapshot installed");
        assert!(self.storing, "the last chunk was being stored");
        self.incoming = None;
        self.storing = false;
        self.snapshot = Some(pointer);
        self.log.restart(pointer.position);
        self.voters.forget_after(Zxid::ZERO);
        self.watermarks.on_truncate(Zxid::ZERO);
        if let ZabRole::Follower(follower) = &mut self.role
            && follower.stage == FollowerStage::Snapshot(pointer)
        {
            (follower.stage, follower.progress_ms) = (FollowerStage::Active, now_ms);
            follower.ack_due = true;
        }
        self.advance_follower();
        self.send_ack_epoch();
        self.persist_admission();
    }

    /// Handles a batch, a commit or a heartbeat.
    pub(super) fn on_append(&mut self, peer: u16, epoch: u32, committed: Zxid, round: u64, batch: Option<RawBatch>) {
        let now_ms = self.now_ms;
        let Some(follower) = self.following(peer, epoch) else { return };
        follower.heard_ms = now_ms;
        follower.leader_commit = follower.leader_commit.max(committed);
        // A batch that was overtaken by a heartbeat carries an older round.
        if follower.round < round || follower.round != round && batch.is_none() {
            follower.round = round;
            follower.ack_due = true;
        }
        let active = follower.stage == FollowerStage::Active;
        if let Some(batch) = batch {
            // A batch that arrives before the logs agree belongs to an earlier sync attempt.
            if active {
                follower.progress_ms = now_ms;
                if let Err(why) = self.enqueue_batch(batch) {
                    return self.disconnect(peer, why);
                }
            }
        }
        self.advance_follower();
    }

    /// Validates a batch and queues it if it continues the log.
    fn enqueue_batch(&mut self, batch: RawBatch) -> Result<(), &'static str> {
        let batch = batch.check().map_err(|_| "malformed batch")?;
        let last = self.log.received();
        let header = batch.header();
        let follows = header.first_zxid == last.zxid.next() || (header.first_zxid.counter() == 0 && header.first_zxid > last.zxid);
        let known = header.epoch <= self.disk.promise().epoch && header.cluster == self.disk.promise().cluster;
        if header.prev_chain != last.chain || !follows || !known {
            return Err("batch does not continue the local log");
        }
        if batch.mixes_what_stands_alone() {
            return Err("batch mixes a standalone transaction with others");
        }
        if voters::has_invalid_membership(&batch) {
            return Err("batch contains an invalid membership");
        }
        self.log.enqueue(batch, self.now_ms);
        Ok(())
    }

    /// Advances the commit zxid to the leader's, as far as our log reaches.
    pub(super) fn advance_follower(&mut self) {
        let appended = self.appended().zxid;
        let ZabRole::Follower(follower) = &mut self.role else { return };
        if follower.stage != FollowerStage::Active && !mutant!(TakesCommitForDivergedLog) {
            return;
        }
        let leader_commit = if mutant!(AppliesUncommitted) { appended } else { follower.leader_commit };
        self.log.commit(leader_commit);
        self.voters.settle(self.log.committed());
        let (epoch, leader) = (follower.epoch, follower.leader);
        let begins_serving = !follower.serving && self.log.committed().epoch() == epoch;
        follower.serving |= begins_serving;
        self.publish();
        self.replicate_to_all();
        self.log.release();
        if begins_serving {
            self.timeouts.on_leader_established();
            self.note_role(Cause::FirstRecordCommitted);
            self.outbox.push(ZabEffect::Change(RoleChange::Follow { epoch, leader }));
        }
    }

    pub(super) fn flush_follower(&mut self) {
        self.flush_relay();
        self.send_ack();
    }

    /// Sends an `Ack` if one is due.
    pub(super) fn send_ack(&mut self) {
        let (durable, appended) = (self.log.durable(), self.appended());
        let ZabRole::Follower(follower) = &mut self.role else { return };
        if !std::mem::take(&mut follower.ack_due) || follower.stage == FollowerStage::Promising {
            return;
        }
        let durable = if mutant!(AcksUnconfirmed) { appended } else { durable };
        let upto = if follower.stage == FollowerStage::Active { durable } else { LogPosition::default() };
        follower.acked_ms = self.now_ms;
        let (source, epoch, round) = (follower.source, follower.epoch, follower.round);
        self.outbox.send(source, &PeerMessage::Ack { epoch, upto, round, full: self.full });
    }

    /// Returns the last heartbeat round to report to the leader, or 0.
    pub fn heard_round(&self) -> u64 {
        match &self.role {
            ZabRole::Follower(follower) if follower.source == follower.leader => follower.round,
            ZabRole::Follower(follower) => follower.relay.reported_round,
            _ => 0,
        }
    }
}
