//! Passes effects between the sequencer and the journal, queues the others for the host, and
//! returns the results of background tasks to whichever asked for them.

use super::iteration::Pipeline;
use crate::pipeline::effects::{PipelineEffect, ShardMessage};
use crate::pipeline::inputs::ClockReading;
use crate::pipeline::work::{BackgroundTask, TaskResult};
use crate::sequencer::SequencerEffect;
use falconer_log as log;
use falconer_log::snapshot::SnapshotPointer;
use falconer_zab::{ZabCompletion, ZabEffect};
use std::sync::atomic::Ordering;

impl Pipeline {
    /// Routes effects between the sequencer and the journal until both are idle, and queues the
    /// remaining ones for the host.
    #[inline]
    pub(super) fn drain_effects(&mut self, now: ClockReading) {
        if self.sequencer.has_effects() || !self.journal_effects.is_empty() {
            self.route_effects(now);
        }
    }

    pub(super) fn route_effects(&mut self, now: ClockReading) {
        self.maintained_ms = None;
        loop {
            while let Some(effect) = self.sequencer.next_effect() {
                self.on_sequencer_effect(effect, now);
            }
            if self.journal_effects.is_empty() {
                return;
            }
            let mut journal_effects = std::mem::take(&mut self.journal_effects);
            for effect in journal_effects.drain(..) {
                self.on_journal_effect(effect, now);
            }
            if self.journal_effects.is_empty() {
                self.journal_effects = journal_effects;
            }
        }
    }

    fn on_journal_effect(&mut self, effect: log::JournalEffect, now: ClockReading) {
        match effect {
            log::JournalEffect::Write {
                op,
                slot,
                offset,
                frame,
            } => {
                self.timeline.write_begins(now.us);
                self.effects.push_back(PipelineEffect::Write {
                    op,
                    slot,
                    offset,
                    frame,
                });
            }
            log::JournalEffect::Durable(position) => {
                self.commit_window
                    .on_completed(position.zxid, self.sequencer.open_txns());
                self.timeline.durable(position.zxid, now.us);
                self.sequencer.on_durable(position, now.ms);
            }
            log::JournalEffect::Background(job) => self
                .effects
                .push_back(PipelineEffect::Work(BackgroundTask::Job(job))),
            log::JournalEffect::Promised(promise) => self
                .sequencer
                .complete(ZabCompletion::Promised(promise), now.ms),
            log::JournalEffect::Installed(pointer) => self.begin_install(pointer),
            log::JournalEffect::Fatal(failure) => {
                self.effects.push_back(PipelineEffect::Fatal(failure))
            }
        }
    }

    fn on_sequencer_effect(&mut self, effect: SequencerEffect, now: ClockReading) {
        match effect {
            SequencerEffect::Publish(batch) => {
                assert!(
                    self.installing.is_none(),
                    "nothing is published while a snapshot is installed"
                );
                self.commit_window
                    .on_completed(batch.position().zxid, self.sequencer.open_txns());
                let times = self.timeline.committed(&batch, self.leads(), now.us);
                self.publish(batch, times);
            }
            SequencerEffect::ToShard { shard, message } => self
                .shard_messages
                .push_back(ShardMessage::Sequencer { shard, message }),
            SequencerEffect::Members(members) => {
                self.effects.push_back(PipelineEffect::Members(members))
            }
            SequencerEffect::Replication(effect) => self.on_replication_effect(effect, now),
        }
    }

    fn on_replication_effect(&mut self, effect: ZabEffect, now: ClockReading) {
        let cluster = self.journal.superblock().cluster;
        let effect = match effect {
            ZabEffect::Send { peer, message } => PipelineEffect::Send { peer, message },
            ZabEffect::Disconnect { peer, why } => PipelineEffect::Disconnect { peer, why },
            ZabEffect::Quarantine => PipelineEffect::Quarantine,
            ZabEffect::StoreWatermarks(disks) => {
                return self
                    .journal
                    .store_watermarks(&disks, &mut self.journal_effects);
            }
            ZabEffect::FindRepairBatch { peer, missing } => {
                PipelineEffect::Work(BackgroundTask::FindRepairBatch {
                    log: self.journal.reader_map(),
                    peer,
                    missing,
                })
            }
            ZabEffect::WriteRepairBatches {
                corrupt_range,
                batches,
            } => PipelineEffect::Work(BackgroundTask::WriteRepairBatches {
                corrupt_range,
                batches,
            }),
            ZabEffect::Promise(promise) => {
                return self.journal.promise(promise, &mut self.journal_effects);
            }
            ZabEffect::Truncate(to) => {
                return self.journal.truncate(to, &mut self.journal_effects);
            }
            ZabEffect::ReadBatches { after, token } => {
                PipelineEffect::Work(BackgroundTask::ReadBatches {
                    log: self.journal.reader_map(),
                    after,
                    token,
                })
            }
            ZabEffect::ReadSnapshot {
                peer,
                pointer,
                offset,
            } => {
                if offset == 0 {
                    self.timeline.snapshot_sent();
                }
                PipelineEffect::Work(BackgroundTask::ReadChunk {
                    peer,
                    pointer,
                    cluster,
                    offset,
                })
            }
            ZabEffect::WriteSnapshot {
                pointer,
                offset,
                bytes,
                last,
            } => {
                let can_store = self.prepare_to_receive(&pointer)
                    && (offset > 0 || self.make_room_for(&pointer, now));
                if !can_store {
                    return self
                        .sequencer
                        .complete(ZabCompletion::SnapshotFailed, now.ms);
                }
                if offset == 0 {
                    self.begin_fetch(pointer);
                }
                PipelineEffect::Work(BackgroundTask::StoreChunk {
                    pointer,
                    cluster,
                    offset,
                    bytes,
                    last,
                })
            }
        };
        self.effects.push_back(effect);
    }

    /// Returns whether a chunk of the leader's snapshot can be stored. A local snapshot in progress
    /// is obsolete and could have the same file name, so it is cancelled and must finish first.
    fn prepare_to_receive(&mut self, pointer: &SnapshotPointer) -> bool {
        if self.writing.is_some() {
            falconer_wire::mark!("local snapshot abandoned for a peer snapshot");
            self.cancel_snapshot();
        }
        self.writing.is_none() && self.journal.receivable(pointer)
    }

    // ---- background completions

    /// Reports the completion of a background task.
    pub fn on_task_done(&mut self, done: TaskResult, now: ClockReading) {
        self.maintained_ms = None;
        if let TaskResult::SnapshotReceived(pointer) = &done {
            self.note_stored(pointer, pointer.bytes);
        }
        match done {
            TaskResult::Job(result) => {
                self.journal
                    .background_done(result, now.ms, &mut self.journal_effects)
            }
            TaskResult::SnapshotWritten(result) => {
                self.timeline.set_writing_snapshot(false);
                if let Some(writing) = self.writing.take() {
                    let bytes = result.map_or(0, |pointer| pointer.bytes);
                    self.timeline.snapshot(now.ms - writing.since_ms, bytes);
                    self.sequencer.pinned.on_snapshot_written();
                    if result.is_ok() {
                        self.integrity.on_snapshot_verified();
                        self.postpone_scrub(now.ms);
                    }
                }
                self.journal
                    .snapshot_written(result, now.ms, &mut self.journal_effects);
            }
            TaskResult::SnapshotCancelled => {
                self.timeline.set_writing_snapshot(false);
                if self
                    .writing
                    .take()
                    .is_some_and(|writing| writing.keep_going.load(Ordering::Relaxed))
                {
                    self.integrity.on_snapshot_rejected();
                }
                self.journal.snapshot_cancelled();
            }
            TaskResult::SnapshotReceived(pointer)
                if self
                    .sequencer
                    .can_load_beside(self.tree.memory().total_bytes, pointer.bytes) =>
            {
                let cluster = self.journal.superblock().cluster;
                let hash_seed = self.config.hash_seed;
                self.effects
                    .push_back(PipelineEffect::Work(BackgroundTask::Verify {
                        pointer,
                        cluster,
                        hash_seed,
                    }));
            }
            TaskResult::SnapshotReceived(pointer) | TaskResult::SnapshotVerified(pointer)
                if self.journal.receivable(&pointer) =>
            {
                self.journal.install(pointer, &mut self.journal_effects)
            }
            TaskResult::SnapshotReceived(_) | TaskResult::SnapshotVerified(_) => self
                .sequencer
                .complete(ZabCompletion::SnapshotFailed, now.ms),
            TaskResult::ChunkStored { pointer, end } => self.on_chunk_stored(pointer, end, now),
            TaskResult::ChunkRead {
                peer,
                pointer,
                offset,
                bytes,
            } => self.sequencer.complete(
                ZabCompletion::SnapshotRead {
                    peer,
                    pointer,
                    offset,
                    bytes,
                },
                now.ms,
            ),
            TaskResult::Loaded(state) => self.on_loaded(state),
            TaskResult::Staged(result) => self.on_staged(*result),
            TaskResult::Replaced(made) => self.on_replaced(made),
            TaskResult::BatchesRead { token, batches } => self
                .sequencer
                .complete(ZabCompletion::BatchesRead { token, batches }, now.ms),
            TaskResult::RepairBatchFound {
                peer,
                missing,
                batch,
            } => self.sequencer.complete(
                ZabCompletion::RepairBatchFound {
                    peer,
                    missing,
                    batch,
                },
                now.ms,
            ),
            TaskResult::LogRepaired => self.effects.push_back(PipelineEffect::Restart),
        }
        self.drain_effects(now);
    }
}
