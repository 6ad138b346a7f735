//! The jobs that change the tree. They are the same on the thread of the pipeline and on the apply
//! stage.

use crate::executor::{ExecutionReport, Executor, OrderedRequests};
use crate::handoff::committed::{ExecutedBatch, Recipients};
use crate::handoff::outcomes::apply_batch;
use falconer_tree::snapshot::SnapshotLoadError;
use falconer_tree::{TreeMemory, TreeState, TreeView};
use falconer_wire::batch::Batch;
use falconer_wire::positions::ExecutedZxid;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

pub enum TreeJob {
    /// Apply a committed batch. The tree must have no uncommitted writes.
    Apply(Arc<Batch>),
    /// Execute a leader's requests, as long as they ask for fewer nodes than this.
    Execute(OrderedRequests, u64),
    /// Take the tree back to its committed view.
    Revert(Arc<TreeView>),
}

pub(crate) enum JobOutcome {
    Applied(Arc<Batch>, ExecutedBatch),
    Executed(ExecutionReport, Vec<ExecutedBatch>),
    Reverted,
}

pub(crate) struct JobDone {
    pub outcome: JobOutcome,
    pub executed: ExecutedZxid,
    pub memory: TreeMemory,
}

/// All that moves to the thread that changes the tree.
pub struct TreeWriter {
    pub(crate) state: TreeState,
    /// That of the last epoch in which this server has executed requests.
    executor: Option<Box<Executor>>,
}

impl TreeWriter {
    pub(crate) fn new(state: TreeState) -> TreeWriter {
        TreeWriter {
            state,
            executor: None,
        }
    }

    pub(crate) fn run(&mut self, job: TreeJob, recipients: &Recipients) -> JobDone {
        let state = &mut self.state;
        let outcome = match job {
            TreeJob::Apply(batch) => {
                state.compact_for_batch();
                let executed = apply_batch(state, &batch, recipients);
                JobOutcome::Applied(batch, executed)
            }
            TreeJob::Execute(mut requests, nodes_max) => {
                self.executor = requests.take_executor().or(self.executor.take());
                let executor = self
                    .executor
                    .as_mut()
                    .expect("an epoch brings its executor");
                let (report, batches) = executor.run(state, requests, recipients, nodes_max);
                JobOutcome::Executed(report, batches)
            }
            TreeJob::Revert(committed) => {
                // Its open batch goes with it.
                self.executor = None;
                state.revert_to(&committed);
                JobOutcome::Reverted
            }
        };
        JobDone {
            outcome,
            executed: ExecutedZxid(state.applied()),
            memory: state.memory(),
        }
    }
}

/// The inputs for building the replacement tree.
pub struct TreeReplacement {
    pub(crate) view: Arc<TreeView>,
    pub(crate) session: i64,
    pub(crate) zxid: Zxid,
    pub(crate) time_ms: i64,
}

impl TreeReplacement {
    /// Builds the new `TreeState`, which takes as long as loading a snapshot.
    pub fn make(self) -> Result<Box<TreeState>, SnapshotLoadError> {
        self.view
            .replacement(self.session, self.zxid, self.time_ms)
            .map(Box::new)
    }
}
