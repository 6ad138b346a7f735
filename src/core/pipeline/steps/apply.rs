//! Applies committed batches to the `TreeState`, strictly in order.
//!
//! Most are applied inline. A batch that changes very many nodes would stall reads on the
//! pipeline's core, so the `TreeState` is lent to a background thread for it. Until it returns, the
//! pipeline pauses while the shard on its core keeps running. The same applies while a leader
//! validates such a transaction.

use super::iteration::Pipeline;
use crate::cost::nodes_of_steps;
use crate::handoff::committed::{BatchTimes, CommittedBatch};
use crate::pipeline::effects::{PipelineEffect, ShardMessage};
use crate::pipeline::work::tree_tasks::LargeBatch;
use crate::pipeline::work::{BackgroundTask, ValidationTask};
use crate::sequencer::ValidationResult;
use falconer_tree::TreeState;
use falconer_wire::batch::Batch;
use std::sync::Arc;

impl Pipeline {
    /// Validates the sequencer's pending large request, if any.
    pub(super) fn check_long_request(&mut self) {
        if self.config.large_step_nodes.is_some() && self.sequencer.has_queued_check() {
            self.recall_state();
        }
        if self.is_busy() {
            return;
        }
        let Some(check) = self.sequencer.next_check() else {
            return;
        };
        if self.config.large_step_nodes.is_some() {
            self.effects
                .push_back(PipelineEffect::Work(BackgroundTask::Check(Box::new(
                    ValidationTask {
                        state: self.tree.lend(),
                        check,
                    },
                ))));
        } else {
            self.sequencer.checked(check.run(self.tree.view()));
        }
    }

    pub(super) fn on_validated(&mut self, state: Box<TreeState>, checked: ValidationResult) {
        self.tree.take_back(state, None);
        self.sequencer.checked(checked);
        self.publish_unapplied();
    }

    /// Applies a committed batch and publishes it to the shards, now or when a background thread
    /// finishes.
    pub(super) fn publish(&mut self, batch: Arc<Batch>, times: Option<BatchTimes>) {
        if self.try_stage(&batch, times) {
            return;
        }
        if self.tree.is_lent() || !self.unapplied.is_empty() {
            self.unapplied.push_back(batch);
        } else if batch.replaces_tree() {
            self.begin_replacement(batch);
        } else if self
            .config
            .large_step_nodes
            .is_some_and(|nodes| nodes_of_steps(self.tree.state(), &batch) >= nodes)
        {
            self.unapplied.push_back(batch.clone());
            let step = LargeBatch {
                state: self.tree.lend(),
                batch,
                times,
                boot: self.config.boot,
                server: self.config.server,
                feed: self.feed.clone(),
            };
            self.effects
                .push_back(PipelineEffect::Work(BackgroundTask::Apply(step)));
        } else {
            let committed =
                self.tree
                    .apply(batch, self.config.boot, self.config.server, &self.feed);
            self.shard_messages
                .push_back(ShardMessage::Batch(Arc::new(committed.timed(times))));
        }
    }

    /// Returns the committed batches not yet delivered to the shards, in order.
    pub fn untold(&self) -> impl Iterator<Item = &Arc<Batch>> {
        let applied = self.shard_messages.iter().filter_map(|message| {
            if let ShardMessage::Batch(committed) = message {
                committed.batch()
            } else {
                None
            }
        });
        applied
            .chain(self.apply_stage.in_flight())
            .chain(&self.unapplied)
    }

    /// Returns whether the pipeline waits for the background thread that has the `TreeState`. If
    /// so, iterations do nothing until the next [`Pipeline::on_task_done`].
    pub fn is_busy(&self) -> bool {
        self.tree.is_lent() && !self.apply_stage.overlaps()
    }

    /// Handles a large batch that a background thread has applied.
    pub(super) fn on_applied(&mut self, state: Box<TreeState>, committed: CommittedBatch) {
        self.tree.take_back(state, Some(&committed));
        if self.installing.is_some() {
            // A newer snapshot from a peer has arrived in the meantime.
            return self.swap_when_ready();
        }
        self.unapplied.pop_front();
        self.publish_and_continue(committed);
    }

    /// Publishes a batch that was applied in the background, then the batches queued behind it.
    pub(super) fn publish_and_continue(&mut self, committed: CommittedBatch) {
        self.shard_messages
            .push_back(ShardMessage::Batch(Arc::new(committed)));
        self.publish_unapplied();
    }

    pub(super) fn publish_unapplied(&mut self) {
        for batch in std::mem::take(&mut self.unapplied) {
            self.publish(batch, None);
        }
    }
}
