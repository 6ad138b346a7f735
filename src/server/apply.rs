//! Committed batches on their way into the State. Nearly all are applied at once. One that changes very many nodes would keep the clients
//! of the pipeline's core from reading, so the State goes to a background thread for it. Until it is back the pipeline has no turns, as
//! if it did that work itself, and the shard on its core goes on.
//! Refuses to let a batch overtake another.

use super::work::Task;
use super::{Effect, Pipeline, PipelineConfig, Tiding};
use crate::pipeline::committed::{BatchTimes, Committed};
use crate::pipeline::work::nodes_of_steps;
use crate::tree::State;
use crate::wire::batch::Batch;
use std::sync::Arc;

/// A batch that changes very many nodes, and the State before it.
pub struct LargeStep {
    state: Box<State>,
    batch: Arc<Batch>,
    times: Option<BatchTimes>,
    config: PipelineConfig,
}

impl LargeStep {
    /// The State behind it, and what it did.
    pub fn apply(mut self) -> (Box<State>, Committed) {
        let committed = Committed::new(&mut self.state, self.batch, self.config.boot, self.config.server);
        (self.state, committed.timed(self.times))
    }
}

impl Pipeline {
    /// The State applies a committed batch and the cores hear of it, now or when a background thread is done.
    pub(super) fn publish(&mut self, batch: Arc<Batch>, times: Option<BatchTimes>) {
        if self.is_busy() || !self.unapplied.is_empty() {
            self.unapplied.push_back(batch);
        } else if batch.replaces_tree() {
            self.begin_replacement(batch);
        } else if self.config.large_step_nodes.is_some_and(|nodes| nodes_of_steps(self.tree.state(), &batch) >= nodes) {
            let step = LargeStep { state: self.tree.lend(), batch, times, config: self.config };
            self.effects.push_back(Effect::Work(Task::Apply(step)));
        } else {
            let committed = self.tree.apply(batch, self.config.boot, self.config.server);
            self.tidings.push_back(Tiding::Batch(Arc::new(committed.timed(times))));
        }
    }

    /// Whether the State is with a background thread: a turn does nothing until [`Pipeline::done`] has brought it back.
    pub fn is_busy(&self) -> bool {
        self.tree.is_lent()
    }

    /// A large step is applied.
    pub(super) fn applied(&mut self, state: Box<State>, committed: Committed) {
        self.tree.take_back(state, &committed);
        if self.installing.is_some() {
            // A peer's snapshot has come meanwhile, which is further on.
            return self.swap_when_ready();
        }
        self.go_on_behind(committed);
    }

    /// The cores hear of what took long, and the batches that have waited for it follow.
    pub(super) fn go_on_behind(&mut self, committed: Committed) {
        self.tidings.push_back(Tiding::Batch(Arc::new(committed)));
        std::mem::take(&mut self.unapplied).into_iter().for_each(|batch| self.publish(batch, None));
    }
}
