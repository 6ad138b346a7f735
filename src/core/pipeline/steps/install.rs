//! Installs a peer's snapshot on a running server, atomically as seen by clients:
//!
//! ```text
//! stored, verified ──> Journal switches ──> every core closes its clients ─┐
//!                              └──> its tree is loaded ────────────────────┴──> every core swaps ──> the sequencer resumes
//! ```
//! Nothing is published between the switch and the last swap, so no client sees two histories. The
//! snapshot is loaded on a background thread, because the pipeline must keep sending heartbeats. If
//! memory allows, verification has loaded it already.

use super::iteration::Pipeline;
use crate::pipeline::effects::{CoreControl, PipelineEffect, ShardMessage};
use crate::pipeline::inputs::ClockReading;
use crate::pipeline::tree::AppliedTree;
use crate::pipeline::work::BackgroundTask;
use falconer_log::snapshot::SnapshotPointer;
use falconer_tree::TreeState;
use falconer_zab::ZabCompletion;

/// Progress of a snapshot installation.
pub(super) struct SnapshotInstall {
    pointer: SnapshotPointer,
    /// Number of cores that have closed their clients, and number that have switched to the new
    /// view.
    evicted: usize,
    swapped: usize,
    /// Set once the snapshot is loaded.
    state: Option<Box<TreeState>>,
}

impl Pipeline {
    /// Frees disk space for a peer's snapshot whose first chunk has arrived. Returns false if the
    /// attempt must end.
    pub(super) fn make_room_for(&mut self, pointer: &SnapshotPointer, now: ClockReading) -> bool {
        let bytes = self.fetch_retry.missing_bytes(pointer);
        let fits = self
            .journal
            .expect_snapshot(bytes, &mut self.journal_effects);
        if fits || (!self.journal.is_freeing_space() && self.fetch_retry.may_try_without_room()) {
            return true;
        }
        let pause_ms = self.pause_fetch(now);
        tracing::warn!(
            size_mib = pointer.bytes >> 20,
            pause_ms,
            "not enough disk space for the leader's snapshot; deleting old files and trying again later"
        );
        false
    }

    /// `end`: the offset of the next chunk, or `None` if the attempt has failed.
    pub(super) fn on_chunk_stored(
        &mut self,
        pointer: SnapshotPointer,
        end: Option<u64>,
        now: ClockReading,
    ) {
        // The chunks that were queued behind a failed one fail too.
        if end.is_none() && !self.fetch_retry.is_paused() {
            let is_write_failure = self.fetch_retry.missing_bytes(&pointer) > 0;
            if is_write_failure {
                self.journal.remove_old_snapshots();
            }
            self.pause_fetch(now);
        }
        self.note_stored(&pointer, end.unwrap_or(0));
        let completion = match end {
            Some(end) => ZabCompletion::SnapshotWritten { pointer, end },
            None => ZabCompletion::SnapshotFailed,
        };
        self.sequencer.complete(completion, now.ms);
    }

    /// Notes that the file of a peer's snapshot now has `bytes`.
    pub(super) fn note_stored(&mut self, pointer: &SnapshotPointer, bytes: u64) {
        self.fetch_retry.on_stored(bytes);
        let missing_bytes = self.fetch_retry.missing_bytes(pointer);
        self.journal
            .expect_snapshot(missing_bytes, &mut self.journal_effects);
    }

    /// Returns the length of the pause.
    fn pause_fetch(&mut self, now: ClockReading) -> u64 {
        self.sequencer.pause_snapshot_fetch(true, now.ms);
        let timeout_ms = self.sequencer.zab().election_timeout_ms();
        self.fetch_retry.pause(timeout_ms, now.ms)
    }

    pub(super) fn resume_fetch_if_due(&mut self, now: ClockReading) {
        if self.fetch_retry.resume_if_due(now.ms) {
            self.sequencer.pause_snapshot_fetch(false, now.ms);
            self.drain_effects(now);
        }
    }

    /// Starts the installation after the journal has switched to the snapshot.
    pub(super) fn begin_install(&mut self, pointer: SnapshotPointer) {
        assert!(
            self.installing.is_none(),
            "the sequencer fetches one snapshot at a time"
        );
        // The snapshot already includes these batches.
        self.sequencer.on_log_replaced();
        self.shard_messages
            .retain(|message| !matches!(message, ShardMessage::Batch(_)));
        if !self.unapplied.is_empty() {
            falconer_wire::mark!("peer snapshot preempts a tree replacement");
            self.unapplied.clear();
        }
        self.fetch_retry.on_installed();
        self.recall_state();
        self.apply_stage.abandon();
        self.installing = Some(SnapshotInstall {
            pointer,
            evicted: 0,
            swapped: 0,
            state: None,
        });
        if !self
            .sequencer
            .can_load_beside(self.tree.memory().total_bytes, pointer.bytes)
        {
            // The journal has switched, so the next run loads only the new tree.
            return self.effects.push_back(PipelineEffect::Restart);
        }
        self.effects
            .push_back(PipelineEffect::Broadcast(CoreControl::Evict));
        let cluster = self.journal.superblock().cluster;
        let hash_seed = self.config.hash_seed;
        self.effects
            .push_back(PipelineEffect::Work(BackgroundTask::Load {
                pointer,
                cluster,
                hash_seed,
            }));
    }

    /// Returns whether a peer's snapshot is being installed.
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    fn installing(&mut self) -> &mut SnapshotInstall {
        self.installing
            .as_mut()
            .expect("a snapshot is being installed")
    }

    /// Reports that a core has closed its client connections.
    pub fn evicted(&mut self) {
        // A corrupt server evicts its clients too, and completes no installation.
        if self.integrity.has_withdrawn() {
            return;
        }
        self.installing().evicted += 1;
        self.swap_when_ready();
    }

    pub(super) fn on_loaded(&mut self, state: Box<TreeState>) {
        self.installing().state = Some(state);
        self.swap_when_ready();
    }

    /// Swaps the tree once no client reads the old one and the new one is loaded.
    pub(super) fn swap_when_ready(&mut self) {
        let cores = self.config.cores;
        let is_busy = self.is_busy();
        let SnapshotInstall {
            pointer,
            evicted,
            state,
            ..
        } = self.installing();
        if *evicted < cores || is_busy {
            return;
        }
        let (position, Some(state)) = (pointer.position, state.take()) else {
            return;
        };
        self.tree = AppliedTree::new(*state, position);
        self.feed
            .set_loaded_at(self.journal.superblock().cluster, position);
        self.effects
            .push_back(PipelineEffect::Broadcast(CoreControl::Swap(
                self.tree.view().clone(),
            )));
    }

    /// Reports that a core has switched to the new view.
    pub fn swapped(&mut self, now: ClockReading) {
        let cores = self.config.cores;
        let installing = self.installing();
        installing.swapped += 1;
        let pointer = installing.pointer;
        let swapped = installing.swapped;
        if swapped == cores {
            self.installing = None;
            tracing::info!(zxid = %pointer.position.zxid, "loaded the leader's snapshot");
            self.postpone_scrub(now.ms);
            self.sequencer.on_snapshot_installed(pointer, now.ms);
            self.drain_effects(now);
        }
    }
}
