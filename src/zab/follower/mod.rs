//! The follower role: promise the epoch, report the durable log, truncate or fetch a snapshot as
//! the leader directs, then append batches in order. An observer may receive them from a relay
//! (`relay`). A follower acknowledges only durable batches and never truncates committed ones.

mod ahead;
mod relaying;
mod silence;

use super::context::ZabContext;
use super::election::EpochRequest;
use super::protocol::message::{EpochKind, SyncMode, ZabMessage};
use super::replication::conflict::HistoryConflict;
use super::replication::learners::Learners;
use super::role::{NextRole, PreVoteDelay};
use super::transitions::Cause;
use super::voting::voters;
use super::{RoleChange, RoleStatus, ZabEffect, ZabEvent};
use falconer_log::EpochPromise;
use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::batch::LogPosition;
use falconer_wire::members::{NO_SERVER, decode_optional_id};
use falconer_wire::mutant;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::zxid::Zxid;
use relaying::RelayState;
use silence::LeaderPoll;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FollowerStage {
    /// Waiting for the promise and earlier appends to become durable.
    Promising,
    /// The source has been sent our log positions.
    Joined,
    /// Our log lacks the position of a truncation, so the source has been asked for a snapshot.
    NeedsSnapshot,
    /// Fetching a snapshot.
    Snapshot(SnapshotPointer),
    /// Accepting batches.
    Active,
}

#[derive(Clone, Debug)]
pub(super) struct FollowerState {
    pub epoch: u32,
    pub leader: u16,
    /// The server that replicates to us: the leader or, for an observer, a relay. [`NO_SERVER`] if
    /// not chosen yet.
    source: u16,
    /// Identifies this sync attempt. Messages for an earlier attempt refer to an older log.
    pub attempt: u64,
    stage: FollowerStage,
    /// The leader's commit zxid, which may be ahead of our log.
    leader_commit: Zxid,
    pub round: u64,
    /// Time of the last sign of life from the source.
    pub received_ms: u64,
    /// Set while the leader is overdue.
    pub poll: Option<LeaderPoll>,
    /// The start of this sync attempt, or once the promise is durable the time of our `AckEpoch`.
    requested_ms: u64,
    /// Time of the last `Ack`.
    acked_ms: u64,
    /// Time of the last progress in catching up.
    pub progress_ms: u64,
    ack_due: bool,
    /// The leader's (e,0) is committed here.
    serving: bool,
    /// The leader was established when this server joined it, so it does not depend on this
    /// server's vote.
    joined_late: bool,
    /// Observers that this server relays to.
    pub observers: Learners,
    relay: RelayState,
}

impl FollowerState {
    /// Starts following `leader` and promises its epoch. A vote always goes to the candidate
    /// itself, even if this server later uses a relay, because the candidate's membership may list
    /// it as a voter.
    pub(super) fn start(cx: &mut ZabContext, leader: u16, request: EpochRequest) -> FollowerState {
        let epoch = request.epoch;
        let joined_late = request.kind == EpochKind::Established;
        cx.back_off_if_rejoining(leader, epoch);

        // Batches of the previous leader must not reach the log after this server has reported
        // where that log ends (A9).
        cx.log.clear_queue();
        cx.restart.end_grace_period();

        let received_ms = cx.now_ms + cx.config.election_timeout_ms;
        let mut follower = FollowerState {
            epoch,
            leader,
            source: if joined_late && relaying::may_use_relay(cx) {
                NO_SERVER
            } else {
                leader
            },
            attempt: cx.random_below(u64::MAX),
            stage: FollowerStage::Promising,
            leader_commit: Zxid::ZERO,
            round: 0,
            received_ms,
            poll: None,
            requested_ms: cx.now_ms,
            acked_ms: cx.now_ms,
            progress_ms: received_ms,
            ack_due: false,
            serving: false,
            joined_late,
            observers: Learners::of_relay(epoch),
            relay: RelayState::new(received_ms),
        };
        cx.transitions.record(
            follower.status(),
            epoch,
            if joined_late {
                Cause::Invited
            } else {
                Cause::Voted
            },
        );

        if !cx.quarantine_if_rolled_back(follower.is_dispensable()) {
            follower.promise_epoch(cx, request);
            follower.reconsider_source(cx);
        }
        follower
    }

    /// Stops following, before the server starts looking.
    pub(super) fn stop(&mut self, cx: &mut ZabContext, cause: Cause) {
        self.withdraw_relay_offer(cx);
        cx.log.clear_queue();
        if let Cause::LeaderSteppedDown(_) = cause {
            cx.ended = cx.ended.max(self.epoch);
        }
        cx.transitions.has_leader_failed = cause.is_leader_failure();
        cx.outbox.notify(ZabEvent::RoleChange(RoleChange::Lost));
    }

    pub(super) fn assert_invariants(&self, cx: &ZabContext) {
        assert!(
            self.epoch >= cx.disk.promise().epoch,
            "a follower has promised no later epoch"
        );
        if self.stage != FollowerStage::Promising {
            assert_eq!(
                self.epoch,
                cx.disk.promise().epoch,
                "a follower reports its log only once its promise is durable"
            );
            assert_ne!(
                self.source, NO_SERVER,
                "a follower reports its log to a source"
            );
        }
        assert!(
            self.stage == FollowerStage::Active || cx.log.next_queued().is_none(),
            "batches are queued only once the logs agree"
        );
        assert!(
            !self.serving || cx.log.committed().epoch() == self.epoch,
            "a follower serves only once (e,0) is committed"
        );
        assert!(
            self.serving || self.observers.ids().next().is_none(),
            "only a serving follower relays"
        );
        self.observers.assert_invariants(cx);
    }

    pub(super) fn status(&self) -> RoleStatus {
        RoleStatus::Following {
            leader: self.leader,
            serving: self.serving,
        }
    }

    /// Whether the ensemble has a leader without this server, which does not serve yet.
    pub(super) fn is_dispensable(&self) -> bool {
        self.joined_late && !self.serving
    }

    /// Whether this server joined its leader before that was established, and does not serve yet.
    pub(super) fn awaits_its_candidate(&self) -> bool {
        !self.joined_late && !self.serving
    }

    /// Returns how long the promise, or else the next batch, has been waiting for the disk.
    pub(super) fn disk_wait_ms(&self, cx: &ZabContext) -> u64 {
        if self.stage == FollowerStage::Promising {
            cx.now_ms.saturating_sub(self.requested_ms)
        } else {
            cx.log.stalled_ms(cx.now_ms)
        }
    }

    // ---- inputs

    pub(super) fn deadline_ms(&self, cx: &ZabContext) -> u64 {
        if self.source == NO_SERVER {
            self.relay.wait_until_ms
        } else {
            self.source_deadline_ms(cx)
        }
    }

    #[must_use]
    pub(super) fn tick(&mut self, cx: &mut ZabContext) -> Option<NextRole> {
        if let Some(next) = self.check_source(cx) {
            return Some(next);
        }
        self.reconsider_source(cx);
        self.reconnect_if_stalled(cx);
        None
    }

    pub(super) fn flush(&mut self, cx: &mut ZabContext) {
        self.flush_relay(cx);
        self.send_ack(cx);
    }

    pub(super) fn keep_alive(&mut self, cx: &mut ZabContext) {
        self.observers.send_commits(cx, true);
        self.request_ack();
        self.send_ack(cx);
    }

    #[must_use]
    pub(super) fn on_message(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        message: ZabMessage<'_>,
    ) -> Option<NextRole> {
        // Nothing of an epoch may change the log before its promise is durable (A1, V1).
        let is_source = |epoch| {
            peer == self.source && epoch == self.epoch && self.stage != FollowerStage::Promising
        };

        match message {
            ZabMessage::Append {
                epoch,
                committed,
                round,
                batch,
            } if is_source(epoch) => self.on_append(cx, committed, round, batch),
            ZabMessage::SyncStart {
                epoch,
                attempt,
                sync,
            } if is_source(epoch) => return self.on_sync_start(cx, attempt, sync),
            ZabMessage::SnapshotChunk {
                epoch,
                zxid,
                offset,
                bytes,
            } if is_source(epoch) => self.on_chunk(cx, zxid, offset, bytes),
            ZabMessage::StepDown { successor } if peer == self.leader => {
                return Some(self.on_step_down(decode_optional_id(successor)));
            }
            ZabMessage::RelayOffer { .. } => self.reconsider_source(cx),
            ZabMessage::Ack {
                epoch,
                upto,
                round,
                full,
            } if epoch == self.epoch => {
                if self.observers.on_ack(cx, peer, upto, round, full) {
                    self.observers.replicate_to(cx, peer);
                }
            }
            message => self.observers.on_message(cx, peer, &message),
        }
        None
    }

    #[must_use]
    pub(super) fn on_peer_down(&mut self, cx: &mut ZabContext, peer: u16) -> Option<NextRole> {
        if peer == self.leader {
            return Some(NextRole::Looking(
                PreVoteDelay::Ranked,
                Cause::LeaderLinkClosed(peer),
            ));
        }
        self.observers.remove(peer);
        self.reconsider_source(cx);
        None
    }

    /// Handles our leader stepping down in favour of `successor`, or else of any server.
    #[must_use]
    fn on_step_down(&self, successor: Option<u16>) -> NextRole {
        let delay = successor.map_or(PreVoteDelay::Ranked, PreVoteDelay::Successor);
        NextRole::Looking(delay, Cause::LeaderSteppedDown(self.leader))
    }

    /// Handles a voter's report that the leader of epoch `ended` stepped down. Its own `StepDown`
    /// may still be in flight.
    #[must_use]
    pub(super) fn on_epoch_ended(
        &self,
        cx: &ZabContext,
        peer: u16,
        ended: u32,
    ) -> Option<NextRole> {
        (self.epoch <= ended && cx.voters.is_voter(peer)).then(|| self.on_step_down(Some(peer)))
    }

    pub(super) fn on_log_durable(&mut self, cx: &mut ZabContext) {
        self.request_ack();
        self.send_ack_epoch(cx);
    }

    /// If the promise `admits` this disk, tells the leader that this server counts towards quorums
    /// again.
    pub(super) fn on_promise_durable(&mut self, cx: &mut ZabContext, admits: bool) {
        if admits && self.stage != FollowerStage::Promising {
            cx.outbox
                .send(self.leader, &ZabMessage::Admitted { epoch: self.epoch });
        }
        self.send_ack_epoch(cx);
    }

    // ---- synchronisation

    fn promise_epoch(&mut self, cx: &mut ZabContext, request: EpochRequest) {
        let member = cx.disk.is_member() || request.kind.is_first();
        let version = request.version.max(cx.data_format());
        let promise = EpochPromise {
            epoch: self.epoch,
            to: u64::from(self.leader),
            cluster: request.cluster,
            member,
            version,
        };
        if promise != cx.disk.promise() {
            cx.start_promise(promise);
        }
        self.send_ack_epoch(cx);
    }

    /// Reports our log to the source once the log and the promise are durable.
    pub(super) fn send_ack_epoch(&mut self, cx: &mut ZabContext) {
        let FollowerState {
            leader,
            source,
            epoch,
            attempt,
            ..
        } = *self;
        if self.stage != FollowerStage::Promising || source == NO_SERVER {
            return;
        }

        // A vote that a crash can take back could be cast twice (A3). The leader also plans the
        // sync from this report, so no write may still change the log (D2).
        let promised = cx.disk.promise().epoch;
        let is_promise_durable = promised == epoch && !cx.disk.is_writing_promise();
        let has_promised = is_promise_durable || mutant!(ActsOnUnwrittenPromise);
        let is_log_durable = cx.is_disk_idle() || mutant!(AcksEpochWhileWriting);
        if !has_promised || !is_log_durable {
            return;
        }

        self.stage = FollowerStage::Joined;
        self.progress_ms = cx.now_ms;
        self.requested_ms = cx.now_ms;
        self.received_ms = self.received_ms.max(cx.now_ms);

        let member = cx.disk.is_member() || mutant!(ReplacedDiskVotes);
        let disk_id = cx.disk.id();
        let table = cx.log.positions().epochs();
        cx.outbox.send(
            source,
            &ZabMessage::AckEpoch {
                epoch,
                attempt,
                granted: true,
                member,
                disk_id,
                promised,
                table,
            },
        );

        if source != leader {
            cx.outbox.send(
                leader,
                &ZabMessage::RelayedBy {
                    epoch,
                    source,
                    member,
                    disk_id,
                },
            );
        }
    }

    /// Reconnects if the source is alive but catching up has stalled. Waiting for our own disk is
    /// not a stall.
    fn reconnect_if_stalled(&mut self, cx: &mut ZabContext) {
        let caught_up = self.serving && self.stage == FollowerStage::Active;
        if caught_up || cx.fetch.is_storing() || self.stage == FollowerStage::Promising {
            self.progress_ms = cx.now_ms;
        } else if cx.now_ms >= self.progress_ms + cx.config.join_stall_ms {
            falconer_wire::mark!("follower reconnects after a stalled sync");
            self.progress_ms = cx.now_ms;
            cx.outbox.push(ZabEffect::Disconnect {
                peer: self.source,
                why: "sync with the peer stalled",
            });
        }
    }

    #[must_use]
    fn on_sync_start(
        &mut self,
        cx: &mut ZabContext,
        attempt: u64,
        sync: SyncMode,
    ) -> Option<NextRole> {
        self.received_ms = cx.now_ms;

        // An instruction for an earlier attempt was planned for a log that has changed since (A9).
        if self.attempt != attempt && !mutant!(TakesWordForEarlierTry) {
            return None;
        }

        self.progress_ms = cx.now_ms;
        // A candidate responds only once it has won, so only an established leader shows the round
        // trip.
        if self.stage == FollowerStage::Joined && self.joined_late {
            cx.timeouts
                .on_round_trip(self.source, self.requested_ms, cx.now_ms);
        }

        match (sync, self.stage) {
            (SyncMode::Trunc(to), FollowerStage::Joined) if !mutant!(KeepsDivergedTail) => {
                return self.truncate(cx, to);
            }
            (SyncMode::Diff | SyncMode::Trunc(_), FollowerStage::Joined) => {
                self.stage = FollowerStage::Active
            }
            (SyncMode::Snap(pointer), _) if pointer.position.zxid.epoch() <= self.epoch => {
                let is_leaders_plan =
                    self.stage == FollowerStage::Joined && self.source == self.leader;
                if is_leaders_plan
                    && let Some(conflict) = HistoryConflict::in_snapshot(cx, pointer.position)
                {
                    return Some(self.stop_for(conflict));
                }
                self.fetch_snapshot(cx, pointer)
            }
            _ => cx.disconnect(self.source, "unexpected sync instruction"),
        }
        None
    }

    #[must_use]
    fn truncate(&mut self, cx: &mut ZabContext, to: LogPosition) -> Option<NextRole> {
        // Clients may have seen what this server has committed, and this may be the last copy (B3).
        if let Some(conflict) = HistoryConflict::in_truncation(cx, to) {
            if self.source == self.leader {
                return Some(self.stop_for(conflict));
            }
            cx.disconnect(self.source, HistoryConflict::DISCONNECT_REASON);
        } else if !cx.log.positions().has(to) {
            self.stage = FollowerStage::NeedsSnapshot;
            cx.outbox
                .send(self.source, &ZabMessage::NeedSnapshot { epoch: self.epoch });
        } else {
            assert!(
                cx.is_disk_idle(),
                "nothing is appended before the logs agree"
            );
            cx.forget_after(to);
            cx.outbox.push(ZabEffect::Truncate(to));
            self.stage = FollowerStage::Active;
        }
        None
    }

    fn stop_for(&self, conflict: HistoryConflict) -> NextRole {
        tracing::error!("{conflict}");
        NextRole::Stopped {
            leader: self.leader,
            conflict,
        }
    }

    // ---- the source's snapshot

    fn fetch_snapshot(&mut self, cx: &mut ZabContext, pointer: SnapshotPointer) {
        if pointer.position.zxid < cx.log.committed() {
            // Wait for the leader's next snapshot, which will be newer.
            return cx.disconnect(
                self.source,
                "peer's snapshot is older than the local commit zxid",
            );
        }

        if !mutant!(AppendsToReplacedLog) {
            // Queued batches continue the log that the snapshot replaces.
            cx.log.clear_queue();
        }

        self.stage = FollowerStage::Snapshot(pointer);
        self.request_snapshot(cx);
    }

    /// Asks for the rest of the snapshot that the source has offered, if there is one.
    pub(super) fn request_snapshot(&self, cx: &mut ZabContext) {
        if let FollowerStage::Snapshot(pointer) = self.stage
            && let Some(offset) = cx.fetch.start(pointer)
        {
            self.request_chunk(cx, pointer, offset);
        }
    }

    fn request_chunk(&self, cx: &mut ZabContext, pointer: SnapshotPointer, offset: u64) {
        cx.outbox.send(
            self.source,
            &ZabMessage::SnapshotWanted {
                epoch: self.epoch,
                zxid: pointer.position.zxid,
                offset,
            },
        );
    }

    fn on_chunk(&mut self, cx: &mut ZabContext, zxid: Zxid, offset: u64, bytes: &[u8]) {
        self.received_ms = cx.now_ms;
        let FollowerStage::Snapshot(pointer) = self.stage else {
            return;
        };
        if pointer.position.zxid != zxid {
            return;
        }
        match cx.fetch.on_chunk(offset, bytes) {
            Ok(Some((offset, new))) => {
                self.progress_ms = cx.now_ms;
                let last = offset + new.len() as u64 == pointer.bytes;
                cx.outbox.push(ZabEffect::WriteSnapshot {
                    pointer,
                    offset,
                    bytes: new.to_vec(),
                    last,
                });
            }
            Ok(None) => {}
            Err(why) => cx.disconnect(self.source, why),
        }
    }

    /// `stored`: the snapshot and the end of its stored part, if the write has advanced that.
    pub(super) fn on_chunk_stored(
        &mut self,
        cx: &mut ZabContext,
        stored: Option<(SnapshotPointer, u64)>,
    ) {
        self.send_ack_epoch(cx);
        if let Some((pointer, end)) = stored.filter(|(pointer, end)| {
            self.stage == FollowerStage::Snapshot(*pointer) && *end < pointer.bytes
        }) {
            self.request_chunk(cx, pointer, end);
        }
    }

    pub(super) fn on_snapshot_failed(&mut self, cx: &mut ZabContext) {
        self.send_ack_epoch(cx);
        cx.outbox.push(ZabEffect::Disconnect {
            peer: self.source,
            why: "cannot store the peer's snapshot",
        });
    }

    pub(super) fn on_snapshot_installed(&mut self, cx: &mut ZabContext, pointer: SnapshotPointer) {
        if self.stage == FollowerStage::Snapshot(pointer) {
            self.stage = FollowerStage::Active;
            self.progress_ms = cx.now_ms;
            self.request_ack();
        }
        self.advance_commit(cx);
        self.send_ack_epoch(cx);
    }

    // ---- batches

    /// Handles a batch, a commit or a heartbeat.
    fn on_append(
        &mut self,
        cx: &mut ZabContext,
        committed: Zxid,
        round: u64,
        batch: Option<RawBatch>,
    ) {
        self.received_ms = cx.now_ms;
        self.leader_commit = self.leader_commit.max(committed);

        // A batch that was overtaken by a heartbeat carries an older round.
        let is_new_heartbeat = batch.is_none() && round != self.round;
        if round > self.round || is_new_heartbeat {
            self.round = round;
            self.observers.round = round;
            self.request_ack();
        }

        // A batch that arrives before the logs agree belongs to an earlier sync attempt.
        if let Some(batch) = batch.filter(|_| self.stage == FollowerStage::Active) {
            self.progress_ms = cx.now_ms;
            if let Err(why) = enqueue_batch(cx, batch) {
                return cx.disconnect(self.source, why);
            }
        }
        self.advance_commit(cx);
    }

    /// Advances the commit zxid to the leader's, as far as our log reaches.
    pub(super) fn advance_commit(&mut self, cx: &mut ZabContext) {
        // Until the logs agree, this log may hold batches below the leader's commit zxid that the
        // leader has discarded (B4).
        if self.stage != FollowerStage::Active && !mutant!(TakesCommitForDivergedLog) {
            return;
        }

        cx.log.commit(if mutant!(AppliesUncommitted) {
            cx.log.appended().zxid
        } else {
            self.leader_commit
        });
        cx.voters.settle(cx.log.committed());
        cx.publish(false);
        self.observers.replicate_to_all(cx);
        cx.log.release();

        // Before (e,0), this server may lack acknowledged writes, and cannot tell which of its
        // requests in flight were executed.
        if !self.serving && cx.log.committed().epoch() == self.epoch {
            self.serving = true;
            cx.timeouts.on_leader_established();
            cx.transitions
                .record(self.status(), self.epoch, Cause::FirstRecordCommitted);
            cx.outbox.notify(ZabEvent::RoleChange(RoleChange::Follow {
                epoch: self.epoch,
                leader: self.leader,
            }));
        }
    }

    /// Schedules an `Ack` for the end of this loop iteration.
    pub(super) fn request_ack(&mut self) {
        self.ack_due = true;
    }

    /// Sends an `Ack` if one is due.
    fn send_ack(&mut self, cx: &mut ZabContext) {
        if !std::mem::take(&mut self.ack_due) || self.stage == FollowerStage::Promising {
            return;
        }

        // The leader commits on this acknowledgement. It must cover only batches that are durable
        // (D1), and known to be the leader's (A9).
        let durable = if mutant!(AcksUnconfirmed) {
            cx.log.appended()
        } else {
            cx.log.durable()
        };
        let upto = if self.stage == FollowerStage::Active {
            durable
        } else {
            LogPosition::default()
        };

        self.acked_ms = cx.now_ms;
        cx.outbox.send(
            self.source,
            &ZabMessage::Ack {
                epoch: self.epoch,
                upto,
                round: self.round,
                full: cx.is_disk_full,
            },
        );
    }
}

/// Validates a batch and queues it if it continues the log.
fn enqueue_batch(cx: &mut ZabContext, batch: RawBatch) -> Result<(), &'static str> {
    let batch = batch.check().map_err(|_| "malformed batch")?;
    let last = cx.log.received();
    let header = batch.header();

    // An acknowledgement covers all earlier batches, so the log must have no gap (A9). An epoch
    // above the promise would let this log win elections that it must not.
    let follows = header.first_zxid == last.zxid.next()
        || (header.first_zxid.counter() == 0 && header.first_zxid > last.zxid);
    let known =
        header.epoch <= cx.disk.promise().epoch && header.cluster == cx.disk.promise().cluster;
    if header.prev_chain != last.chain || !follows || !known {
        return Err("batch does not continue the local log");
    }

    // Once in the log, a batch that this server cannot apply would stop it at every start.
    if batch.mixes_what_stands_alone() {
        return Err("batch mixes a standalone transaction with others");
    }
    if voters::has_invalid_membership(&batch) {
        return Err("batch contains an invalid membership");
    }

    cx.log.enqueue(batch, cx.now_ms);
    Ok(())
}
