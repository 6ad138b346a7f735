//! What runs on the thread of the apply stage. `steps::apply_stage` decides when it is used.

use super::tree_jobs::{JobDone, TreeJob, TreeWriter};
use crate::handoff::committed::Recipients;

/// A task for the thread of the apply stage.
pub struct StageTask {
    /// Set in the first task after the writer was at home.
    pub(crate) lent: Option<Box<TreeWriter>>,
    pub(crate) job: Option<TreeJob>,
    pub(crate) recipients: Recipients,
    /// The writer goes back with the result.
    pub(crate) returns: bool,
}

/// The result of a [`StageTask`].
pub struct StageResult {
    pub(crate) done: Option<JobDone>,
    pub(crate) returned: Option<Box<TreeWriter>>,
}

impl StageTask {
    /// Runs the task. `held` keeps the writer between the tasks of a stream.
    pub fn run(self, held: &mut Option<Box<TreeWriter>>) -> Box<StageResult> {
        let writer = held.get_or_insert_with(|| {
            self.lent
                .expect("the first task of a stream carries the writer")
        });
        let done = self.job.map(|job| writer.run(job, &self.recipients));
        let returned = held.take_if(|_| self.returns);
        Box::new(StageResult { done, returned })
    }
}
