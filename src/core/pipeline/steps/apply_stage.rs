//! The apply stage: applies committed batches on another thread while the pipeline orders the next
//! ones.
//!
//! The pipeline lends the `TreeState` with the first large batch and then streams every batch to
//! it. Meanwhile the sequencer validates against the last view that came back, and its overlay
//! covers all later transactions. Under light load the state is recalled, because two thread
//! switches take longer than applying a small batch. It is also recalled for work that needs more
//! than a view.
//!
//! A server without a core for the stage uses it only to catch up. Its log is then written while
//! the tree is built, instead of in turns.
//!
//! ```text
//! Home ── large batch ──> Streaming ── recall ──> Returning ── StageResult with the state ──> Home
//! ```

use super::iteration::Pipeline;
use crate::handoff::committed::BatchTimes;
use crate::pipeline::effects::{PipelineEffect, ShardMessage};
use crate::pipeline::work::BackgroundTask;
use crate::pipeline::work::stage::{Outcome, StageResult, StageTask, Step};
use falconer_wire::batch::Batch;
use falconer_zab::RoleStatus;
use std::collections::VecDeque;
use std::sync::Arc;

/// When the apply stage is used.
#[derive(Clone, Copy, Debug)]
pub struct ApplyStageConfig {
    /// Size from which a batch is worth sending to the stage.
    pub batch_bytes_min: usize,
    /// Size of the unapplied batches at which the pipeline waits for the stage.
    pub backlog_bytes_max: usize,
}

impl Default for ApplyStageConfig {
    fn default() -> ApplyStageConfig {
        // About 64 writes of 100 bytes, and about 20 ms of work.
        ApplyStageConfig {
            batch_bytes_min: 16 << 10,
            backlog_bytes_max: 8 << 20,
        }
    }
}

/// How a server uses the apply stage.
#[derive(Clone, Copy, Debug, Default)]
pub struct ApplyStageOptions {
    /// Without a core of its own, the stage is used only to catch up.
    pub has_core: bool,
    pub config: ApplyStageConfig,
}

/// From this many batches at the stage, one to apply and one to go on with, a leader lets its open
/// batch grow. A further batch would only wait, and one large batch copies fewer parts of the tree
/// than several small ones.
const BACKLOG_BATCHES: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Home,
    Streaming,
    Returning,
}

/// The pipeline's record of the apply stage.
#[derive(Default)]
pub(super) struct ApplyStage {
    options: ApplyStageOptions,
    phase: Phase,
    /// Batches that were sent and have not come back, and their total size.
    in_flight: VecDeque<Arc<Batch>>,
    in_flight_bytes: usize,
    /// A large batch was sent since the last tick.
    is_loaded: bool,
    /// The state is not lent again before the next tick, which needs it.
    is_reserved: bool,
}

impl ApplyStage {
    pub(super) fn new(options: ApplyStageOptions) -> ApplyStage {
        ApplyStage {
            options,
            ..ApplyStage::default()
        }
    }

    /// Returns whether the state is lent to the stage and the pipeline may keep running.
    pub(super) fn overlaps(&self) -> bool {
        self.phase == Phase::Streaming
            && self.in_flight_bytes < self.options.config.backlog_bytes_max
    }

    /// See [`BACKLOG_BATCHES`].
    pub(super) fn is_backlogged(&self) -> bool {
        self.in_flight.len() >= BACKLOG_BATCHES
    }

    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Arc<Batch>> {
        self.in_flight.iter()
    }

    pub(super) fn is_applying(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Forgets the batches in flight, which a peer's snapshot has made obsolete.
    pub(super) fn abandon(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }
}

impl Pipeline {
    /// Returns whether the server has a core for the apply stage.
    pub fn has_apply_stage(&self) -> bool {
        self.apply_stage.options.has_core
    }

    /// Returns whether the load is high enough that committed batches go to the apply stage.
    pub fn is_using_apply_stage(&self) -> bool {
        self.apply_stage.phase == Phase::Streaming
    }

    /// Sends the next committed batch to the stage. Returns false if the caller must apply or queue
    /// it.
    pub(super) fn try_stage(&mut self, batch: &Arc<Batch>, times: Option<BatchTimes>) -> bool {
        let may_stage = self.has_apply_stage() || self.is_catching_up();
        if !may_stage || batch.replaces_tree() || !self.unapplied.is_empty() {
            self.recall_state();
            return false;
        }
        let stage = &mut self.apply_stage;
        let is_large = batch.bytes().len() >= stage.options.config.batch_bytes_min;
        let state = match stage.phase {
            Phase::Streaming => None,
            Phase::Home if is_large && !stage.is_reserved && !self.tree.is_lent() => {
                Some(self.tree.lend())
            }
            Phase::Home | Phase::Returning => return false,
        };
        if !stage.options.has_core {
            falconer_wire::mark!("apply stage used to catch up");
        }
        stage.phase = Phase::Streaming;
        stage.is_loaded |= is_large;
        stage.in_flight_bytes += batch.bytes().len();
        stage.in_flight.push_back(batch.clone());
        let boot = self.config.boot;
        let server = self.config.server;
        let feed = self.feed.clone();
        self.send_to_stage(Step::Apply {
            state,
            batch: batch.clone(),
            times,
            boot,
            server,
            feed,
        });
        true
    }

    fn is_catching_up(&self) -> bool {
        !self.sequencer.has_caught_up()
            && matches!(
                self.sequencer.zab().role_status(),
                RoleStatus::Following { .. }
            )
    }

    fn send_to_stage(&mut self, step: Step) {
        self.effects
            .push_back(PipelineEffect::Work(BackgroundTask::Stage(StageTask(step))));
    }

    /// Asks the stage for the state, if it has it. The pipeline pauses until the state is back, and
    /// keeps it until the next tick.
    pub(super) fn recall_state(&mut self) {
        if self.apply_stage.phase == Phase::Streaming {
            self.apply_stage.phase = Phase::Returning;
            self.apply_stage.is_reserved = true;
            self.send_to_stage(Step::Return);
        }
    }

    /// Recalls the state if the load has dropped or `is_needed`. Call at each tick.
    pub(super) fn tick_stage(&mut self, is_needed: bool) {
        self.apply_stage.is_reserved = false;
        if !std::mem::take(&mut self.apply_stage.is_loaded) || is_needed {
            self.recall_state();
        }
    }

    pub(super) fn on_staged(&mut self, result: StageResult) {
        match result.0 {
            Outcome::Applied { .. } if self.installing.is_some() => {
                falconer_wire::mark!("staged batch discarded for a peer snapshot");
            }
            Outcome::Applied {
                committed,
                memory_bytes,
            } => {
                let stage = &mut self.apply_stage;
                stage.in_flight_bytes -= stage
                    .in_flight
                    .pop_front()
                    .expect("every result has its batch")
                    .bytes()
                    .len();
                self.tree.advance(&committed, memory_bytes);
                self.shard_messages
                    .push_back(ShardMessage::Batch(committed));
            }
            Outcome::Returned(state) => {
                falconer_wire::mark!("apply stage returns the tree");
                self.apply_stage.phase = Phase::Home;
                self.tree.take_back(state, None);
                // The tick does the work for which the state was recalled.
                self.next_tick_ms = 0;
                if self.installing.is_some() {
                    self.swap_when_ready()
                } else {
                    self.publish_unapplied()
                }
            }
        }
    }
}
