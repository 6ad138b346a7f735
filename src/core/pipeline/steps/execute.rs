//! Has the requests executed that a leader has ordered: inline, or under load on the apply stage.
//!
//! The executor keeps its batch open from run to run. It is told to close the batch once the log or
//! the followers can take it, which is the group commit.

use super::iteration::Pipeline;
use crate::pipeline::tree::JobResult;
use crate::pipeline::work::TreeJob;
use crate::sequencer::ExecutorState;

impl Pipeline {
    fn executor_state(&self) -> ExecutorState {
        // A few requests are not worth two thread switches, unless the log waits for them.
        let bytes_min = if self.apply_stage.is_streaming() {
            self.apply_stage.job_bytes_min()
        } else {
            0
        };
        ExecutorState {
            is_log_ready: self.journal.ready(),
            bytes_min,
        }
    }

    /// Returns whether [`Pipeline::execute`] has anything to do.
    pub(super) fn can_execute(&self) -> bool {
        let is_free = !self.tree.is_lent() || self.apply_stage.has_room();
        is_free && self.sequencer.has_ordered(self.executor_state())
    }

    pub(super) fn execute(&mut self) {
        // Beyond this, the shard on this core gets its turn first.
        let nodes_max = self.config.large_step_nodes.unwrap_or(u64::MAX);
        let mut nodes = 0;
        while nodes < nodes_max && self.can_execute() {
            let streams = self.should_stream_requests();
            let requests = self.sequencer.take_ordered(self.executor_state(), streams);
            if streams {
                self.stream(TreeJob::Execute(requests, u64::MAX), None);
            } else if requests.is_long() {
                self.run_at_stage(TreeJob::Execute(requests, u64::MAX), None);
            } else {
                let job = TreeJob::Execute(requests, nodes_max);
                let result = self.tree.run(job, &self.recipients);
                if let JobResult::Executed(report) = &result {
                    nodes += report.nodes;
                }
                self.on_job_result(result, None);
            }
        }
    }
}
