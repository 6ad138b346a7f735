//! What runs on the thread of the apply stage. `steps::apply_stage` decides when it is used.

use crate::feed::FeedHub;
use crate::handoff::committed::{BatchTimes, CommittedBatch};
use crate::pipeline::tree::apply_batch;
use falconer_tree::TreeState;
use falconer_wire::batch::Batch;
use std::sync::Arc;

/// A task for the thread of the apply stage.
pub struct StageTask(pub(crate) Step);

pub(crate) enum Step {
    /// `state` is set in the first task of a stream.
    Apply {
        state: Option<Box<TreeState>>,
        batch: Arc<Batch>,
        times: Option<BatchTimes>,
        boot: u32,
        server: u16,
        feed: Arc<FeedHub>,
    },
    Return,
}

/// The result of a [`StageTask`].
pub struct StageResult(pub(crate) Outcome);

pub(crate) enum Outcome {
    Applied {
        committed: Arc<CommittedBatch>,
        memory_bytes: usize,
    },
    Returned(Box<TreeState>),
}

impl StageTask {
    /// Runs the task. `held` keeps the state between the tasks of a stream.
    pub(super) fn run(self, held: &mut Option<Box<TreeState>>) -> StageResult {
        StageResult(match self.0 {
            Step::Apply {
                state,
                batch,
                times,
                boot,
                server,
                feed,
            } => {
                let state = held.get_or_insert_with(|| {
                    state.expect("the first task of a stream carries the state")
                });
                let committed =
                    Arc::new(apply_batch(state, batch, boot, server, &feed).timed(times));
                Outcome::Applied {
                    committed,
                    memory_bytes: state.memory_bytes(),
                }
            }
            Step::Return => Outcome::Returned(held.take().expect("only a lent state is recalled")),
        })
    }
}
