//! The write pipeline: connects the sequencer, which orders writes, to the journal, which stores
//! them, and has them executed or applied on the `TreeState`.
//!
//! It runs on exactly one core. In every loop iteration the host calls [`Pipeline::on_log_written`]
//! for each completed log write, [`Pipeline::on_task_done`] and similar methods for messages from
//! other threads, and [`Pipeline::run_iteration`] once its shard has applied what was published.
//! After each call the host executes the effects and delivers the shard messages.

use super::apply_stage::{ApplyStage, ApplyStageOptions};
use super::commit_window::CommitWindow;
use super::fetch_retry::FetchRetry;
use super::install::SnapshotInstall;
use super::integrity::IntegrityChecks;
use super::stopping::ShutdownStage;
use crate::feed::FeedHub;
use crate::handoff::committed::Recipients;
use crate::handoff::lease::ServerLease;
use crate::handoff::long_record::LongRecord;
use crate::integrity::IntegrityConfig;
use crate::pipeline::backup::BackupSource;
use crate::pipeline::effects::{PipelineEffect, ShardMessage};
use crate::pipeline::inputs::{ClockReading, PeerEvent, PipelineInputs};
use crate::pipeline::timeline::BatchTimeline;
use crate::pipeline::tree::AppliedTree;
use crate::pipeline::work::{BackgroundTask, LoadPermit, SnapshotSource};
use crate::sequencer::SequencerConfig;
use crate::sequencer::{PeerMessage, PinPressure, Sequencer};
use falconer_log::LogConfig;
use falconer_log::disk::Errno;
use falconer_log::recovery::RecoveredLog;
use falconer_log::snapshot::SnapshotPointer;
use falconer_log::{self as log, DiskRoom, Journal, LogWriteId};
use falconer_wire::batch::Batch;
use falconer_wire::deadline::earliest;
use falconer_wire::limits::{BATCH_BYTES_POOLED, RETRY_MS, SUBMIT_COPIED_BYTES_MAX};
use falconer_wire::zxid::Zxid;
use falconer_zab::RoleStatus;
use falconer_zab::ZabStartState;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A batch of this size that already waits for the log shows that writes outpace the disk.
const BACKLOG_BYTES_MIN: usize = BATCH_BYTES_POOLED / 2;

/// Compaction interval when idle. At this rate a million nodes are freed in about three seconds.
const IDLE_COMPACTION_MS: u64 = 3;

/// Interval at which the pipeline runs while a deadline waits for a completion.
const OVERDUE_MS: u64 = 5;

/// Configuration of the pipeline.
#[derive(Clone, Copy, Debug)]
pub struct PipelineConfig {
    /// The server's start count and id, which together identify the origins of this run.
    pub boot: u32,
    pub server: u16,
    /// Number of cores that read the tree.
    pub cores: usize,
    /// The server has no peers.
    pub is_standalone: bool,
    /// Interval between session expiry checks.
    pub tick_ms: u64,
    /// A secret for [`falconer_tree::TreeState::with_seed`].
    pub hash_seed: u64,
    /// Number of changed nodes from which requests and batches go to the apply stage. `None` if this
    /// core has no clients to delay.
    pub large_step_nodes: Option<u64>,
    /// How long a small batch may wait for more transactions.
    pub commit_window_us: u64,
    pub apply_stage: ApplyStageOptions,
}

/// The configuration, the recovered state and the shared state from which a pipeline starts.
pub struct PipelineParts<'a> {
    pub config: PipelineConfig,
    pub sequencer: SequencerConfig,
    pub log: LogConfig,
    pub integrity: IntegrityConfig,
    pub recovered: &'a RecoveredLog,
    pub start: ZabStartState,
    pub tree: AppliedTree,
    /// Random bits for the journal.
    pub seed: u128,
    pub feed: Arc<FeedHub>,
    pub lease: Arc<ServerLease>,
    /// Shared with the worker that stores the snapshots of peers.
    pub load_permit: LoadPermit,
}

/// A local snapshot being written.
pub(super) struct SnapshotInProgress {
    /// Cleared to cancel the snapshot.
    pub(super) keep_going: Arc<AtomicBool>,
    pub(super) since_ms: u64,
}

/// Drives the sequencer, the journal and the tree of one server.
pub struct Pipeline {
    pub(super) config: PipelineConfig,
    pub(super) tree: AppliedTree,
    /// Boxed like `journal`, because the simulator moves the pipeline at every step.
    pub(super) sequencer: Box<Sequencer>,
    pub(super) journal: Box<Journal>,
    /// Journal effects not yet handled.
    pub(super) journal_effects: Vec<log::JournalEffect>,
    pub(super) effects: VecDeque<PipelineEffect>,
    pub(super) shard_messages: VecDeque<ShardMessage>,
    pub(super) writing: Option<SnapshotInProgress>,
    /// Set while a peer's snapshot is being installed.
    pub(super) installing: Option<SnapshotInstall>,
    load_permit: LoadPermit,
    pub(super) fetch_retry: FetchRetry,
    /// Committed batches that wait for the tree to return, to be reverted or to be replaced.
    pub(super) unapplied: VecDeque<Arc<Batch>>,
    pub(super) apply_stage: ApplyStage,
    /// The shard whose requests the next iteration takes first.
    pub(super) first_shard: usize,
    pub(super) commit_window: CommitWindow,
    pub(super) timeline: BatchTimeline,
    pub(super) next_tick_ms: u64,
    /// When the log was last maintained, unless an event has changed something since. Iterations
    /// that only serve reads then skip it.
    pub(super) maintained_ms: Option<u64>,
    /// The applied zxid at the last tick.
    compacted_at: Zxid,
    /// Every core has its view of the tree.
    pub(super) begun: bool,
    pub(super) stage: ShutdownStage,
    pub(super) feed: Arc<FeedHub>,
    pub(super) recipients: Recipients,
    pub(super) integrity: IntegrityChecks,
}

impl Pipeline {
    pub fn new(parts: PipelineParts<'_>, now_ms: u64) -> Pipeline {
        let PipelineParts {
            config, tree, feed, ..
        } = parts;
        let mut sequencer = Sequencer::new(parts.sequencer, parts.start, parts.lease, now_ms);
        sequencer.restore_admissions(tree.view());
        let journal = Journal::new(parts.recovered, parts.log, parts.seed);
        feed.set_loaded_at(journal.superblock().cluster, tree.position().0);

        let mut pipeline = Pipeline {
            config,
            tree,
            sequencer: Box::new(sequencer),
            journal: Box::new(journal),
            journal_effects: Vec::new(),
            effects: VecDeque::new(),
            shard_messages: VecDeque::new(),
            writing: None,
            installing: None,
            load_permit: parts.load_permit,
            fetch_retry: FetchRetry::default(),
            unapplied: VecDeque::new(),
            apply_stage: ApplyStage::new(config.apply_stage),
            first_shard: 0,
            commit_window: CommitWindow::new(config.commit_window_us),
            timeline: BatchTimeline::default(),
            next_tick_ms: 0,
            maintained_ms: None,
            compacted_at: Zxid::ZERO,
            begun: false,
            stage: ShutdownStage::Running,
            recipients: Recipients {
                boot: config.boot,
                server: config.server,
                feed: feed.clone(),
            },
            feed,
            integrity: IntegrityChecks::new(parts.integrity, now_ms),
        };
        pipeline.postpone_scrub(now_ms);
        pipeline
    }

    /// Replaces the configured server list of an ensemble member.
    pub fn set_server_list(&mut self, configured: falconer_wire::members::Members) {
        self.sequencer.set_server_list(configured);
    }

    pub fn tree(&self) -> &AppliedTree {
        &self.tree
    }

    /// For checks in tests and in the simulator. An I/O driver uses the queries in `status`.
    pub fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    /// Like [`Pipeline::sequencer`].
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    pub fn deferrable_writes(&self) -> log::DeferrableWrites {
        let mut writes = self.journal.deferrable_writes();
        writes.snapshot &=
            self.stage == ShutdownStage::Running && !self.sequencer.pinned.hurries_jobs();
        writes
    }

    pub fn timeline(&self) -> &BatchTimeline {
        &self.timeline
    }

    /// Returns whether this server is the leader.
    pub(super) fn leads(&self) -> bool {
        matches!(
            self.sequencer.zab().role_status(),
            RoleStatus::Leading { .. }
        )
    }

    /// Returns the source for a backup, or `None` while the tree is being replaced.
    pub fn backup_source(&self) -> Option<BackupSource> {
        let journal = &self.journal;
        (self.installing.is_none() && !self.integrity.has_withdrawn()).then(|| BackupSource {
            view: self.tree.view().clone(),
            position: self.tree.position(),
            cluster: journal.superblock().cluster,
            log: journal.reader_map(),
            log_base: journal.log_base(),
            snapshot_zxid: journal
                .superblock()
                .snapshot
                .map(|snapshot| snapshot.position.zxid),
        })
    }

    /// Starts a leadership transfer on an operator's command, and returns whether it has begun.
    pub fn move_leadership(
        &mut self,
        to: falconer_zab::priority::LeadershipMove,
        now: ClockReading,
    ) -> bool {
        let has_begun = self.sequencer.move_leadership(to, now.ms);
        self.drain_effects(now);
        has_begun
    }

    /// Ends a local session of this server on an operator's request. Returns false if there is no
    /// such session.
    pub fn end_local_session(&mut self, session: i64, now: ClockReading) -> bool {
        let ended = self.sequencer.end_if_local(session);
        self.drain_effects(now);
        ended
    }

    // ---- outputs

    pub fn next_effect(&mut self) -> Option<PipelineEffect> {
        self.effects.pop_front()
    }

    /// Returns the next message for the shards. Call [`Pipeline::pop_shard_message`] after
    /// delivering it; until then it blocks all later messages.
    pub fn next_shard_message(&self) -> Option<&ShardMessage> {
        self.shard_messages.front()
    }

    /// Removes the message that [`Pipeline::next_shard_message`] returned.
    pub fn pop_shard_message(&mut self) {
        self.shard_messages.pop_front();
    }

    // ---- loop iteration

    /// Starts the pipeline and allows log writes. Call once every core has its view of the tree.
    pub fn begin(&mut self, now: ClockReading) {
        self.begun = true;
        self.journal.tick(now.ms, &mut self.journal_effects);
        self.drain_effects(now);
    }

    /// See [`Journal::set_reserve_in_use`].
    pub fn set_reserve_in_use(&mut self, is_in_use: bool) {
        self.journal.set_reserve_in_use(is_in_use);
    }

    /// Reports the free space of the log's disk.
    pub fn set_disk_room(&mut self, room: DiskRoom) {
        self.journal.set_disk_room(room);
    }

    /// Reports the files that another program has deleted. Call repeatedly while there are any.
    pub fn on_missing_files(&mut self, files: &log::missing::MissingFiles, now: ClockReading) {
        if self.begun && self.stage == ShutdownStage::Running {
            self.journal
                .on_missing_files(files, &mut self.journal_effects);
            self.route_effects(now);
        }
    }

    /// Keeps the tree within `bytes`, which the host derives from the memory that the process
    /// really uses. Ignored while a background thread has the tree or builds another, whose memory
    /// is not counted yet.
    /// Closing connections would free another `client_bytes`.
    pub fn cap_tree_bytes(&mut self, bytes: usize, client_bytes: usize, now: ClockReading) {
        if self.installing.is_none() && self.unapplied.is_empty() && !self.is_busy() {
            self.sequencer.cap_tree_bytes(bytes, client_bytes);
            self.drain_effects(now);
        }
    }

    /// Reports the completion of a log write.
    pub fn on_log_written(&mut self, op: LogWriteId, result: Result<(), Errno>, now: ClockReading) {
        if let Some(began_us) = self.timeline.write_began_us() {
            self.commit_window.on_fsync(now.us - began_us);
        }
        self.timeline.write_ended(now.us);
        self.journal
            .on_written(op, result, now.ms, &mut self.journal_effects);
        self.drain_effects(now);

        // The disk is the limit, and would idle while this thread handles its next input.
        let waiting_bytes = self.sequencer.next_frame_bytes().unwrap_or(0);
        if waiting_bytes >= BACKLOG_BYTES_MIN && !self.is_busy() {
            falconer_wire::mark!("log write started as the last one completes");
            self.append(now);
        }
    }

    /// Runs one loop iteration: orders the new requests and starts the next log write.
    pub fn run_iteration(&mut self, inputs: &mut impl PipelineInputs, now: ClockReading) {
        self.feed.set_clock(now.ms, now.wall_ms);
        if self.is_busy() {
            // A batch that was sent ahead must not wait for the tree, or its wait counts as a lag
            // of the disk and deposes this leader.
            let is_log_behind =
                self.leads() && self.sequencer.zab().appended().zxid > self.journal.appended().zxid;
            if is_log_behind && !falconer_wire::mutant!(BusyLeaderLeavesLogIdle) {
                self.append(now);
            }

            self.sequencer.keep_alive(now.ms);
            return self.drain_effects(now);
        }

        // First, so that a stall of this thread does not count as the silence of a peer, and
        // requests are validated against the current view.
        self.sequencer
            .begin_iteration(std::iter::from_fn(|| inputs.next_receiving()), now.ms);
        self.sequencer
            .on_applied(self.tree.view(), self.tree.memory(), now.ms, now.wall_ms);
        self.release_old_versions();

        // All input precedes the tick. It would otherwise time out a peer whose message is waiting.
        self.take_peer_events(inputs, now);
        self.advance_shutdown(now);
        if self.stage != ShutdownStage::Leaving {
            self.take_requests(inputs, now);
        }
        self.tick(now);
        self.drain_effects(now);

        // After everything that proposes, so that one log write covers it all.
        let awaits_writes = self.commit_window.holds(self.sequencer.open_txns(), now.us);
        self.sequencer.hold_open_batch(awaits_writes);
        self.execute();
        self.append(now);
        let appended = self.journal.appended().zxid;
        self.timeline
            .waits_for_log(self.sequencer.last_ordered(), appended, now.us);
        if self.sequencer.zab().follower_disk_wait_ms() > 0 {
            let assured_bytes = self.journal.assured_bytes() as usize;
            self.sequencer.commit_ahead_of_log(assured_bytes, now.ms);
        }

        // After the append, because a batch carries the commit zxid and saves a message.
        self.sequencer.flush(now.ms);
        self.drain_effects(now);

        if self.begun {
            self.sequencer.set_space_low(self.journal.space_low());
            if self.maintained_ms.replace(now.ms) != Some(now.ms) {
                self.maintain_log(now);
            }
            self.check_integrity(now);
            let indexed = self.tree.executed_state();
            self.sequencer
                .plan_reaping(indexed, self.next_tick_ms, now.ms, now.wall_ms);
        }
    }

    /// Asks background jobs for their views if those pin too much memory.
    fn release_old_versions(&mut self) {
        match self.sequencer.pinned.pressure() {
            PinPressure::Low => return,
            PinPressure::High => self.tree.view().recall_older_views(),
            PinPressure::Exhausted => self.tree.view().revoke_older_views(),
        }
        if self
            .writing
            .as_ref()
            .is_some_and(|writing| writing.keep_going.load(Ordering::Relaxed))
            && self.sequencer.pinned.take_snapshot_abort()
        {
            self.cancel_snapshot();
        }
    }

    fn take_peer_events(&mut self, inputs: &mut impl PipelineInputs, now: ClockReading) {
        while let Some(event) = inputs.next_peer_event() {
            self.maintained_ms = None;
            match event {
                PeerEvent::Up { peer, version } => {
                    self.integrity.poll.on_peer_up(peer);
                    self.sequencer.peer_up(peer, version, now.ms);
                }
                PeerEvent::Down { peer, .. } => {
                    self.integrity.poll.on_peer_down(peer);
                    self.sequencer.peer_down(peer, now.ms);
                }
                PeerEvent::Message { peer, mut frame } => {
                    // A long forwarded write stays in its frame until it is executed.
                    let is_long = frame.fields.len() > SUBMIT_COPIED_BYTES_MAX;
                    let buffer =
                        is_long.then(|| LongRecord::new(std::mem::take(&mut frame.fields)));
                    let fields = buffer.as_deref().unwrap_or(&frame.fields);
                    let taken = match PeerMessage::decode(fields, frame.batch) {
                        Ok(PeerMessage::Digest(message)) => {
                            self.on_digest_message(peer, message, now);
                            Some(())
                        }
                        decoded => self.sequencer.on_frame(
                            peer,
                            decoded,
                            buffer.as_ref(),
                            self.tree.view(),
                            now.ms,
                            now.wall_ms,
                        ),
                    };
                    if taken.is_none() {
                        inputs.refuse(peer, "received a malformed message");
                    }
                }
            }
        }
    }

    /// Returns whether requests are accepted in this iteration. They are not while earlier messages
    /// wait for space in the shards' rings.
    pub fn admits(&self) -> bool {
        self.stage != ShutdownStage::Leaving
            && self.shard_messages.is_empty()
            && self.sequencer.admits()
    }

    fn tick_due_ms(&self) -> u64 {
        self.next_tick_ms.min(self.sequencer.early_tick_ms())
    }

    fn tick(&mut self, now: ClockReading) {
        // A standalone server has no replication deadlines; only the regular tick applies.
        let due = now.ms >= self.tick_due_ms()
            || self.sequencer.has_more()
            || (!self.config.is_standalone && now.ms >= self.sequencer.zab().deadline_ms());
        let stopped = self.stage == ShutdownStage::Leaving && self.config.is_standalone;
        if due && self.begun && !stopped {
            self.next_tick_ms = (now.ms + 1).next_multiple_of(self.config.tick_ms);
            self.feed
                .update_stats(|stats| stats.oldest = self.journal.history_base());
            self.sequencer.tick(
                self.tree.view(),
                self.tree.executed_state(),
                now.ms,
                now.wall_ms,
            );
            self.tick_stage(self.sequencer.is_reaping_due(now.ms));
            if self.installing.is_none() && self.shard_messages.is_empty() {
                self.compact(now);
            }
        }
    }

    /// Compacts the tree. Under load each batch does part of that work; when idle, the next tick is
    /// brought forward.
    fn compact(&mut self, now: ClockReading) {
        let is_idle = std::mem::replace(&mut self.compacted_at, self.tree.position().zxid())
            == self.compacted_at;
        if let Some(committed) = self.tree.compact(is_idle) {
            self.send_to_shards(committed);
            if is_idle {
                self.next_tick_ms = self.next_tick_ms.min(now.ms + IDLE_COMPACTION_MS);
            }
        } else if is_idle && let Some(state) = self.tree.idle_state() {
            state.drop_spares();
            self.sequencer.drop_spares();
        }
    }

    /// Passes the next batches to the journal while it is ready for them.
    fn append(&mut self, now: ClockReading) {
        while self.journal.ready()
            && let Some(batch) = self.sequencer.next_batch()
        {
            assert!(
                self.installing.is_none(),
                "no batch of the old log remains while a snapshot is installed"
            );
            let Pipeline {
                journal,
                sequencer,
                journal_effects,
                ..
            } = self;
            for batch in journal.append(
                batch,
                |bytes| sequencer.next_batch_within(bytes),
                journal_effects,
            ) {
                self.timeline.ordered(&batch, self.leads(), now.us);
                self.sequencer.on_appended(batch, now.ms);
            }
            self.drain_effects(now);
        }
    }

    /// Writes the durability marker, updates log retention and starts a snapshot if one is due.
    fn maintain_log(&mut self, now: ClockReading) {
        if self
            .journal
            .deadline_ms()
            .is_some_and(|deadline_ms| deadline_ms <= now.ms)
        {
            self.journal.tick(now.ms, &mut self.journal_effects);
            self.drain_effects(now);
        }
        self.journal
            .observe(self.tree.memory().live_bytes() as u64, now.ms);
        self.resume_fetch_if_due(now);
        if self.installing.is_some() {
            return;
        }

        let snapshot = self.journal.superblock().snapshot;
        self.sequencer
            .on_log_retained(self.journal.log_base(), snapshot);
        self.journal.retain(self.sequencer.zab().held_by_others());
        self.journal
            .retain_snapshot(self.sequencer.zab().oldest_snapshot_sent());

        // Only committed batches are applied; a follower's log may hold more.
        let from_zxid = self
            .journal
            .durable()
            .zxid()
            .min(self.sequencer.zab().committed());
        let floor = snapshot.map_or(Zxid::ZERO, |s| s.position.zxid);
        // Under load a follower's apply stage never catches up with the log.
        let applied = self.tree.position().zxid();
        let has_new_state = (applied >= from_zxid || self.apply_stage.is_applying())
            && from_zxid.min(applied) > floor;
        let may_snapshot = self.stage == ShutdownStage::Running
            && self.integrity.allows_snapshot()
            && self.sequencer.pinned.pressure() != PinPressure::Exhausted;
        if may_snapshot && has_new_state && self.sequencer.serves() && self.journal.wants_snapshot()
        {
            self.begin_snapshot(now);
        }
    }

    fn begin_snapshot(&mut self, now: ClockReading) {
        self.journal.snapshot_started();
        self.timeline.set_writing_snapshot(true);
        // A diverged server must find out before a peer fetches this snapshot.
        self.integrity.compare_soon();
        let keep_going = Arc::new(AtomicBool::new(true));
        self.writing = Some(SnapshotInProgress {
            keep_going: keep_going.clone(),
            since_ms: now.ms,
        });
        let view = self.tree.view().clone();
        let position = self.tree.position();
        let cluster = self.journal.superblock().cluster;
        self.effects
            .push_back(PipelineEffect::Work(BackgroundTask::Snapshot(
                SnapshotSource {
                    view,
                    position,
                    cluster,
                    still: keep_going,
                },
            )));
    }

    /// Lets the worker load the leader's snapshot while it arrives, if it fits beside the tree.
    pub(super) fn begin_fetch(&self, pointer: SnapshotPointer) {
        tracing::info!(
            zxid = %pointer.position.zxid,
            size_mib = pointer.bytes >> 20,
            "fetching the leader's snapshot"
        );
        let fits = self
            .sequencer
            .can_load_beside(self.tree.memory().total_bytes, pointer.bytes);
        self.load_permit
            .set(fits.then_some((pointer, self.config.hash_seed)));
    }

    pub(super) fn is_writing_snapshot(&self) -> bool {
        self.writing.is_some()
    }

    pub(super) fn cancel_snapshot(&self) {
        if let Some(writing) = &self.writing {
            writing.keep_going.store(false, Ordering::Relaxed);
        }
    }

    /// Reuses the buffer of a batch that all shards have applied and nothing else references.
    pub fn recycle(&mut self, batch: Batch) {
        self.sequencer.recycle(batch);
    }

    // ---- deadlines

    /// Returns when the batch that waits for more transactions is due. [`Pipeline::deadline_ms`]
    /// includes this time, rounded up.
    pub fn commit_window_end_us(&self) -> Option<u64> {
        self.commit_window.end_us().filter(|_| !self.is_busy())
    }

    /// Returns when the next iteration is due if no event arrives.
    pub fn wake_ms(&self, now: ClockReading) -> u64 {
        let can_continue = !self.is_busy()
            && (self.sequencer.can_continue(self.tree.view().applied()) || self.can_execute());
        if can_continue && !falconer_wire::mutant!(SequencerWaitsForTimer) {
            now.ms
        } else if self.has_more() {
            now.ms + RETRY_MS
        } else {
            self.deadline_ms(now, OVERDUE_MS)
        }
    }

    /// Returns the next deadline. One that has already passed is waiting for a completion, and is
    /// checked again after `timeout_ms`.
    pub fn deadline_ms(&self, now: ClockReading, timeout_ms: u64) -> u64 {
        if self.is_busy() {
            return now.ms + timeout_ms;
        }
        let later = |ms: u64| if ms > now.ms { ms } else { now.ms + timeout_ms };
        // Nothing is due before `begin`, which wakes the loop itself.
        let tick_ms = if self.begun {
            self.tick_due_ms()
        } else {
            now.ms + self.config.tick_ms
        };
        let sequencer_ms = (!self.config.is_standalone && self.begun)
            .then(|| later(self.sequencer.zab().deadline_ms()));
        let window_ms = self.commit_window.end_us().map(|us| us.div_ceil(1000));
        let pause_ms = self.sequencer.pinned.pause_end_ms();
        let journal_ms = self.journal.deadline_ms().map(later);
        let first = earliest(
            earliest(sequencer_ms, window_ms),
            earliest(pause_ms, journal_ms),
        );
        first.map_or(tick_ms, |ms| ms.min(tick_ms))
    }
}
