//! The tree of a sequencer that runs without a pipeline, as in tests of several servers. Every job
//! runs at once, on the caller's thread.

use falconer_core::handoff::committed::{CommittedBatch, Recipients};
use falconer_core::pipeline::work::TreeJob;
use falconer_core::pipeline::{AppliedTree, JobResult};
use falconer_core::sequencer::{ExecutorState, Sequencer};
use falconer_tree::{TreeState, TreeView};
use falconer_wire::batch::{Batch, LogPosition};
use std::sync::Arc;

pub struct InlineTree {
    tree: AppliedTree,
    recipients: Recipients,
}

impl InlineTree {
    /// `state` has no history yet. `boot` and `server` are those of the sequencer.
    pub fn new(state: TreeState, boot: u32, server: u16) -> InlineTree {
        InlineTree {
            tree: AppliedTree::new(state, LogPosition::default()),
            recipients: Recipients {
                boot,
                server,
                ..Recipients::default()
            },
        }
    }

    pub fn view(&self) -> &Arc<TreeView> {
        self.tree.view()
    }

    /// See [`Sequencer::on_applied`].
    pub fn report_to(&self, sequencer: &mut Sequencer, now_ms: u64, wall_ms: i64) {
        sequencer.on_applied(self.view(), self.tree.memory(), now_ms, wall_ms);
    }

    pub fn tick(&self, sequencer: &mut Sequencer, now_ms: u64, wall_ms: i64) {
        sequencer.tick(self.view(), self.tree.executed_state(), now_ms, wall_ms);
    }

    /// Executes all that the sequencer has ordered.
    pub fn execute(&mut self, sequencer: &mut Sequencer, is_log_ready: bool) {
        let executor = ExecutorState {
            is_log_ready,
            bytes_min: 0,
        };
        while sequencer.has_ordered(executor) {
            let job = TreeJob::Execute(sequencer.take_ordered(executor, false), u64::MAX);
            let JobResult::Executed(report) = self.tree.run(job, &self.recipients) else {
                unreachable!("requests are executed")
            };
            sequencer.on_executed(report);
        }
    }

    /// Takes the next committed batch.
    pub fn commit(&mut self, batch: Arc<Batch>) -> CommittedBatch {
        if let Some(committed) = self.tree.commit_executed(&batch, &self.recipients) {
            return committed;
        }
        if self.tree.is_ahead() {
            let revert = self.tree.revert_job();
            self.tree.run(revert, &self.recipients);
        }
        match self.tree.run(TreeJob::Apply(batch), &self.recipients) {
            JobResult::Committed(committed) => committed,
            _ => unreachable!("a batch is applied"),
        }
    }
}
