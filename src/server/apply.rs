//! Committed batches on their way into the State. Nearly all are applied at once. One that changes very many nodes would keep the clients
//! of the pipeline's core from reading, so the State goes to a background thread for it. Until it is back the pipeline has no turns, as
//! if it did that work itself, and the shard on its core goes on. The same holds while a leader checks such a step.
//! Refuses to let a batch overtake another.

use super::work::{Done, Task};
use super::{Effect, Pipeline, PipelineConfig, Tiding};
use crate::pipeline::committed::{BatchTimes, Committed};
use crate::pipeline::node::{Check, Checked};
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

/// A request for such a step, and the State by which it is judged.
pub struct LongCheck {
    state: Box<State>,
    check: Check,
}

impl LongCheck {
    pub fn run(self) -> Done {
        let checked = self.check.run(&self.state);
        Done::Checked(Box::new((self.state, checked)))
    }
}

impl Pipeline {
    /// If the Node has one.
    pub(super) fn check_long_request(&mut self) {
        if self.is_busy() {
            return;
        }
        let Some(check) = self.node.next_check() else { return };
        if self.config.large_step_nodes.is_some() {
            self.effects.push_back(Effect::Work(Task::Check(Box::new(LongCheck { state: self.tree.lend(), check }))));
        } else {
            self.node.checked(check.run(self.tree.state()));
        }
    }

    pub(super) fn checked(&mut self, state: Box<State>, checked: Checked) {
        self.tree.take_back(state, None);
        self.node.checked(checked);
        self.publish_unapplied();
    }

    /// The State applies a committed batch and the cores hear of it, now or when a background thread is done.
    pub(super) fn publish(&mut self, batch: Arc<Batch>, times: Option<BatchTimes>) {
        if self.is_busy() || !self.unapplied.is_empty() {
            self.unapplied.push_back(batch);
        } else if batch.replaces_tree() {
            self.begin_replacement(batch);
        } else if self.config.large_step_nodes.is_some_and(|nodes| nodes_of_steps(self.tree.state(), &batch) >= nodes) {
            self.unapplied.push_back(batch.clone());
            let step = LargeStep { state: self.tree.lend(), batch, times, config: self.config };
            self.effects.push_back(Effect::Work(Task::Apply(step)));
        } else {
            let committed = self.tree.apply(batch, self.config.boot, self.config.server);
            self.tidings.push_back(Tiding::Batch(Arc::new(committed.timed(times))));
        }
    }

    /// Committed batches of which the shards have not been told, in order.
    pub fn untold(&self) -> impl Iterator<Item = &Arc<Batch>> {
        let applied = self.tidings.iter().filter_map(|tiding| if let Tiding::Batch(committed) = tiding { committed.batch() } else { None });
        applied.chain(&self.unapplied)
    }

    /// Whether the State is with a background thread: a turn does nothing until [`Pipeline::done`] has brought it back.
    pub fn is_busy(&self) -> bool {
        self.tree.is_lent()
    }

    /// A large step is applied.
    pub(super) fn applied(&mut self, state: Box<State>, committed: Committed) {
        self.tree.take_back(state, Some(&committed));
        if self.installing.is_some() {
            // A peer's snapshot has come meanwhile, which is further on.
            return self.swap_when_ready();
        }
        self.unapplied.pop_front();
        self.go_on_behind(committed);
    }

    /// The cores hear of what took long, and the batches that have waited for it follow.
    pub(super) fn go_on_behind(&mut self, committed: Committed) {
        self.tidings.push_back(Tiding::Batch(Arc::new(committed)));
        self.publish_unapplied();
    }

    fn publish_unapplied(&mut self) {
        std::mem::take(&mut self.unapplied).into_iter().for_each(|batch| self.publish(batch, None));
    }
}
