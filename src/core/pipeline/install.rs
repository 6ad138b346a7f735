//! Installs a peer's snapshot on a running server, atomically as seen by clients:
//!
//! ```text
//! stored, verified ──> Journal switches ──> every core closes its clients ─┐
//!                              └──> its tree is loaded ────────────────────┴──> every core swaps ──> the sequencer resumes
//! ```
//! Nothing is published between the switch and the last swap, so no client sees two histories. The
//! snapshot is loaded on a background thread, because the pipeline must keep sending heartbeats. If
//! memory allows, verification has loaded it already.

use super::work::BackgroundTask;
use super::{AppliedTree, ClockReading, CoreControl, Pipeline, PipelineEffect, ShardMessage};
use crate::log::snapshot::SnapshotPointer;
use crate::tree::TreeState;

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
    /// Starts the installation after the journal has switched to the snapshot.
    pub(super) fn begin_install(&mut self, pointer: SnapshotPointer) {
        assert!(
            self.installing.is_none(),
            "the sequencer fetches one snapshot at a time"
        );
        // The snapshot already includes these batches.
        self.shard_messages
            .retain(|message| !matches!(message, ShardMessage::Batch(_)));
        if !self.unapplied.is_empty() {
            falconer_wire::mark!("peer snapshot preempts a tree replacement");
            self.unapplied.clear();
        }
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
            .can_load_beside(self.tree.memory_bytes(), pointer.bytes)
        {
            // The journal has switched, so the next run loads only the new tree.
            return self.effects.push_back(PipelineEffect::StartAgain);
        }
        self.effects
            .push_back(PipelineEffect::TellAll(CoreControl::Evict));
        let (cluster, hash_seed) = (self.journal.superblock().cluster, self.config.hash_seed);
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
        let (cores, is_busy) = (self.config.cores, self.is_busy());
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
            .push_back(PipelineEffect::TellAll(CoreControl::Swap(
                self.tree.view().clone(),
            )));
    }

    /// Reports that a core has switched to the new view.
    pub fn swapped(&mut self, now: ClockReading) {
        let cores = self.config.cores;
        let installing = self.installing();
        installing.swapped += 1;
        let (pointer, swapped) = (installing.pointer, installing.swapped);
        if swapped == cores {
            self.installing = None;
            tracing::info!(zxid = %pointer.position.zxid, "loaded the leader's snapshot");
            self.sequencer.installed(pointer, now.ms);
            self.drain_effects(now);
        }
    }
}
