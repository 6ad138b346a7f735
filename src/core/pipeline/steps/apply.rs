//! Passes committed batches to the shards, strictly in order.
//!
//! A batch that this server has executed as the leader is passed on as it is. Any other is applied to
//! the `TreeState` first, mostly inline. One that changes very many nodes would stall reads on the
//! pipeline's core, so it goes to the apply stage. Until the state returns, the pipeline pauses while
//! the shard on its core keeps running.

use super::iteration::Pipeline;
use crate::cost::nodes_of_steps;
use crate::handoff::committed::{BatchTimes, CommittedBatch};
use crate::pipeline::effects::ShardMessage;
use crate::pipeline::tree::JobResult;
use crate::pipeline::work::TreeJob;
use falconer_wire::batch::Batch;
use falconer_wire::mutant;
use std::sync::Arc;

impl Pipeline {
    /// Publishes a committed batch to the shards, now or when the tree has it.
    pub(super) fn publish(&mut self, batch: Arc<Batch>, times: Option<BatchTimes>) {
        if !self.unapplied.is_empty() {
            return self.unapplied.push_back(batch);
        }
        if let Some(committed) = self.tree.commit_executed(&batch, &self.recipients) {
            return self.send_to_shards(committed.timed(times));
        }
        if self.tree.is_ahead() || self.apply_stage.is_executing() {
            self.unapplied.push_back(batch);
            return self.revert();
        }
        if !self.try_stream_batch(&batch, times) {
            self.apply(batch, times);
        }
    }

    /// Takes the writes of a lost leadership out of the tree. That passes over all its tables, so it
    /// is never done inline.
    fn revert(&mut self) {
        if self.tree.is_lent() {
            falconer_wire::mark!("tree recalled to revert uncommitted writes");
            return self.recall_state();
        }
        let job = self.tree.revert_job();
        self.run_at_stage(job, None);
    }

    fn apply(&mut self, batch: Arc<Batch>, times: Option<BatchTimes>) {
        let Some(state) = self.tree.executed_state() else {
            return self.unapplied.push_back(batch);
        };
        if batch.replaces_tree() {
            return self.begin_replacement(batch);
        }

        let large_step_nodes = self.config.large_step_nodes;
        if large_step_nodes.is_some_and(|nodes| nodes_of_steps(state, &batch) >= nodes) {
            return self.run_at_stage(TreeJob::Apply(batch), times);
        }
        let result = self.tree.run(TreeJob::Apply(batch), &self.recipients);
        self.on_job_result(result, times);
    }

    pub(super) fn on_job_result(&mut self, result: JobResult, times: Option<BatchTimes>) {
        match result {
            JobResult::Committed(committed) => self.send_to_shards(committed.timed(times)),
            JobResult::Executed(report) => {
                for batch in &report.batches {
                    self.apply_stage.note_load(batch);
                    if mutant!(PublishesBeforeCommit) {
                        self.publish(Arc::new(batch.clone()), None);
                    }
                }
                self.sequencer.on_executed(report);
            }
            JobResult::Reverted => falconer_wire::mark!("uncommitted writes reverted"),
        }
    }

    pub(super) fn send_to_shards(&mut self, committed: CommittedBatch) {
        self.shard_messages
            .push_back(ShardMessage::Batch(Arc::new(committed)));
    }

    /// Publishes the batches that have waited for the tree.
    pub(super) fn publish_unapplied(&mut self) {
        for batch in std::mem::take(&mut self.unapplied) {
            self.publish(batch, None);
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
            .chain(self.apply_stage.batches())
            .chain(&self.unapplied)
    }

    /// Returns whether the pipeline waits for the thread that has the `TreeState`. If so, iterations
    /// do nothing until the next [`Pipeline::on_task_done`].
    pub fn is_busy(&self) -> bool {
        self.tree.is_lent() && !self.apply_stage.overlaps()
    }
}
