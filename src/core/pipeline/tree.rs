//! The server's single `TreeState`, and how far it is ahead of what readers may see.
//!
//! [`AppliedTree::view`] has committed transactions only, and is all that shards, snapshots, backups
//! and digest comparisons get. On a leader, the state also has the writes that are executed but not
//! committed. Their batches wait here, and are reverted if another batch is committed in their place.

use super::work::tree_jobs::{JobDone, JobOutcome, TreeJob, TreeWriter};
use crate::executor::ExecutionReport;
use crate::handoff::committed::{CommittedBatch, ExecutedBatch, Recipients};
use crate::integrity::DigestHistory;
use falconer_tree::snapshot::SnapshotLoadError;
use falconer_tree::{TreeMemory, TreeState, TreeView};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::positions::{AppliedPosition, ExecutedZxid};
use std::collections::VecDeque;
use std::sync::Arc;

/// Parts compacted at each tick: less than a millisecond.
const PARTS_PER_TICK: usize = 64;

/// What the host of an [`AppliedTree`] does after a job.
pub enum JobResult {
    /// Publish this to the shards.
    Committed(CommittedBatch),
    /// Pass this to [`crate::sequencer::Sequencer::on_executed`].
    Executed(ExecutionReport),
    Reverted,
}

/// The `TreeState`, its committed view and the log position of that view.
pub struct AppliedTree {
    /// `None` while lent to another thread.
    writer: Option<Box<TreeWriter>>,
    /// As last reported, while the writer is lent.
    lent_memory: TreeMemory,
    /// The last transaction that the state is known to have.
    executed: ExecutedZxid,
    /// The closed batches after `position`.
    uncommitted: VecDeque<ExecutedBatch>,
    /// The view that the shards use once they have applied the last batch.
    view: Arc<TreeView>,
    position: AppliedPosition,
    /// The digests before `position`.
    history: DigestHistory,
}

impl AppliedTree {
    pub fn new(mut state: TreeState, position: LogPosition) -> AppliedTree {
        assert_eq!(
            state.applied(),
            position.zxid,
            "the state is at the given log position"
        );
        AppliedTree {
            view: state.publish(),
            writer: Some(Box::new(TreeWriter::new(state))),
            lent_memory: TreeMemory::default(),
            executed: ExecutedZxid(position.zxid),
            uncommitted: VecDeque::new(),
            position: AppliedPosition(position),
            history: DigestHistory::default(),
        }
    }

    pub fn view(&self) -> &Arc<TreeView> {
        &self.view
    }

    pub fn position(&self) -> AppliedPosition {
        self.position
    }

    pub fn memory(&self) -> TreeMemory {
        self.executed_state()
            .map_or(self.lent_memory, TreeState::memory)
    }

    /// Returns the digest as of a recent batch.
    pub(super) fn digest_at(&self, position: LogPosition) -> Option<u128> {
        if position == self.position.0 {
            self.view.digest()
        } else {
            self.history.at(position)
        }
    }

    // ---- the state

    /// Returns the state with its uncommitted writes, unless it is lent. No client may learn anything
    /// from it.
    pub fn executed_state(&self) -> Option<&TreeState> {
        self.writer.as_ref().map(|writer| &writer.state)
    }

    /// Returns whether the state is known to have uncommitted writes.
    pub fn is_ahead(&self) -> bool {
        self.executed.is_ahead_of(self.position)
    }

    /// Returns the state if it is here and equal to the view.
    pub(super) fn idle_state(&mut self) -> Option<&mut TreeState> {
        if self.is_ahead() {
            return None;
        }
        self.writer.as_mut().map(|writer| &mut writer.state)
    }

    pub(super) fn is_lent(&self) -> bool {
        self.writer.is_none()
    }

    pub(super) fn lend(&mut self) -> Box<TreeWriter> {
        self.lent_memory = self.memory();
        self.writer.take().expect("the state is not already lent")
    }

    pub(super) fn take_back(&mut self, writer: Box<TreeWriter>) {
        self.writer = Some(writer);
    }

    // ---- jobs

    /// Runs a job on this thread.
    pub fn run(&mut self, job: TreeJob, recipients: &Recipients) -> JobResult {
        let writer = self.writer.as_mut().expect("the state is not lent");
        let done = writer.run(job, recipients);
        self.on_job_done(done, recipients)
    }

    /// Takes the result of the oldest job, on whichever thread it has run.
    pub(super) fn on_job_done(&mut self, done: JobDone, recipients: &Recipients) -> JobResult {
        self.lent_memory = done.memory;
        self.executed = done.executed;
        match done.outcome {
            JobOutcome::Applied(batch, executed) => {
                JobResult::Committed(self.commit(batch, executed, recipients))
            }
            JobOutcome::Executed(report, batches) => {
                self.uncommitted.extend(batches);
                JobResult::Executed(report)
            }
            JobOutcome::Reverted => JobResult::Reverted,
        }
    }

    /// Moves the view past the next committed batch, if this server has executed that very batch.
    pub fn commit_executed(
        &mut self,
        batch: &Arc<Batch>,
        recipients: &Recipients,
    ) -> Option<CommittedBatch> {
        let executed = self
            .uncommitted
            .pop_front_if(|executed| executed.is_of(batch))?;
        Some(self.commit(batch.clone(), executed, recipients))
    }

    /// Returns the job that takes the uncommitted writes out of the state.
    pub fn revert_job(&mut self) -> TreeJob {
        self.uncommitted.clear();
        TreeJob::Revert(self.view.clone())
    }

    fn commit(
        &mut self,
        batch: Arc<Batch>,
        executed: ExecutedBatch,
        recipients: &Recipients,
    ) -> CommittedBatch {
        self.move_to(batch.position());
        let committed = executed.commit(batch, recipients);
        self.view = committed.view().clone();
        committed
    }

    /// Moves to the position of the next batch. Call before replacing the view.
    fn move_to(&mut self, position: LogPosition) {
        let before = std::mem::replace(&mut self.position.0, position);
        if let Some(digest) = self.view.digest() {
            self.history.push(before, digest);
        }
    }

    // ---- between batches

    /// Applies a replacement batch, given the new `TreeState` or the error from building it.
    pub(super) fn replace(
        &mut self,
        made: Result<TreeState, SnapshotLoadError>,
        batch: Arc<Batch>,
    ) -> CommittedBatch {
        let position = batch.position();
        let before = self.view.clone();
        let state = self
            .idle_state()
            .expect("nothing follows a replacement until it is applied");
        let result = state.take_on(made, position.zxid);
        assert_eq!(
            state.applied(),
            position.zxid,
            "the new state was built for this batch"
        );
        let committed = CommittedBatch::replaced(state, before, batch, result);

        self.move_to(position);
        self.executed = ExecutedZxid(position.zxid);
        self.view = committed.view().clone();
        committed
    }

    /// Continues compaction between batches. Returns `None` if there is nothing to do.
    pub(super) fn compact(&mut self, is_idle: bool) -> Option<CommittedBatch> {
        let state = self.idle_state()?;
        if !state.compact(PARTS_PER_TICK, is_idle) && !state.has_garbage() {
            return None;
        }
        self.republish()
    }

    /// Publishes a new view at the same position, if the state is idle.
    pub(super) fn republish(&mut self) -> Option<CommittedBatch> {
        self.view = self.idle_state()?.publish();
        Some(CommittedBatch::nothing(self.view.clone()))
    }
}
