//! The apply stage: another thread that changes the tree while the pipeline does the ordering and the
//! I/O. It executes a leader's requests, and applies a follower's committed batches.
//!
//! The pipeline lends the `TreeState` after a large batch, and then streams every job to the stage.
//! Under light load the state is recalled, because two thread switches take longer than a small job.
//! It is also recalled for work that needs more than a view.
//!
//! A server without a core for the stage streams only to catch up. Its log is then written while the
//! tree is built, instead of in turns. Any server sends single jobs that would take too long inline.
//!
//! ```text
//! Home ── load ──> Streaming ── recall ──> Returning ── StageResult with the state ──> Home
//!   └───────────── one long job ──────────────^
//! ```

use super::iteration::Pipeline;
use crate::handoff::committed::BatchTimes;
use crate::pipeline::effects::PipelineEffect;
use crate::pipeline::work::stage::{StageResult, StageTask};
use crate::pipeline::work::{BackgroundTask, TreeJob};
use falconer_wire::batch::Batch;
use falconer_zab::RoleStatus;
use std::collections::VecDeque;
use std::sync::Arc;

/// When the apply stage is used.
#[derive(Clone, Copy, Debug)]
pub struct ApplyStageConfig {
    /// Size from which a batch or a run of requests is worth sending to the stage.
    pub batch_bytes_min: usize,
    /// Size of the unapplied batches at which the pipeline waits for the stage.
    pub backlog_bytes_max: usize,
}

impl Default for ApplyStageConfig {
    fn default() -> ApplyStageConfig {
        // About 64 writes of 100 bytes, and about 20 ms of work.
        ApplyStageConfig {
            batch_bytes_min: 16 << 10,
            backlog_bytes_max: 8 << 20,
        }
    }
}

/// How a server uses the apply stage.
#[derive(Clone, Copy, Debug, Default)]
pub struct ApplyStageOptions {
    /// Without a core of its own, the stage gets a stream only to catch up.
    pub has_core: bool,
    pub config: ApplyStageConfig,
}

/// The runs of requests at the stage: one to execute, and enough to go on with until the pipeline
/// has sent more. A batch that the log asks for is closed behind them, so there should be few.
const RUNS_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Home,
    Streaming,
    Returning,
}

/// A job that was sent and has not come back.
enum SentJob {
    Apply(Arc<Batch>, Option<BatchTimes>),
    Execute,
    Revert,
}

/// The pipeline's record of the apply stage.
#[derive(Default)]
pub(super) struct ApplyStage {
    options: ApplyStageOptions,
    phase: Phase,
    in_flight: VecDeque<SentJob>,
    /// The size of the batches in flight.
    in_flight_bytes: usize,
    /// There was a large batch since the last tick.
    is_loaded: bool,
    /// The state is not streamed to again before the next tick, which needs it.
    is_reserved: bool,
}

impl ApplyStage {
    pub(super) fn new(options: ApplyStageOptions) -> ApplyStage {
        ApplyStage {
            options,
            ..ApplyStage::default()
        }
    }

    pub(super) fn is_streaming(&self) -> bool {
        self.phase == Phase::Streaming
    }

    /// Returns whether the state is lent to the stage and the pipeline may keep running.
    pub(super) fn overlaps(&self) -> bool {
        self.is_streaming() && self.in_flight_bytes < self.options.config.backlog_bytes_max
    }

    /// Returns whether the stage takes another run of requests.
    pub(super) fn has_room(&self) -> bool {
        self.is_streaming() && self.in_flight.len() < RUNS_MAX
    }

    pub(super) fn job_bytes_min(&self) -> usize {
        self.options.config.batch_bytes_min
    }

    /// Returns the committed batches that the stage has yet to apply.
    pub(super) fn batches(&self) -> impl Iterator<Item = &Arc<Batch>> {
        self.in_flight.iter().filter_map(|job| match job {
            SentJob::Apply(batch, _) => Some(batch),
            SentJob::Execute | SentJob::Revert => None,
        })
    }

    pub(super) fn is_applying(&self) -> bool {
        self.in_flight_bytes > 0
    }

    /// Committed batches wait for the requests in flight, so those are always the last jobs.
    pub(super) fn is_executing(&self) -> bool {
        matches!(self.in_flight.back(), Some(SentJob::Execute))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns whether the batch is large.
    pub(super) fn note_load(&mut self, batch: &Batch) -> bool {
        let is_large = batch.bytes().len() >= self.options.config.batch_bytes_min;
        self.is_loaded |= is_large;
        is_large
    }

    /// Forgets the jobs in flight, which a peer's snapshot has made obsolete.
    pub(super) fn abandon(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    fn can_start_stream(&self) -> bool {
        self.phase == Phase::Home && !self.is_reserved
    }
}

impl Pipeline {
    /// Returns whether the server has a core for the apply stage.
    pub fn has_apply_stage(&self) -> bool {
        self.apply_stage.options.has_core
    }

    /// Returns whether the load is high enough that all jobs go to the apply stage.
    pub fn is_using_apply_stage(&self) -> bool {
        self.apply_stage.is_streaming()
    }

    pub(super) fn should_stream_requests(&self) -> bool {
        let stage = &self.apply_stage;
        stage.is_streaming()
            || (self.has_apply_stage() && stage.is_loaded && stage.can_start_stream())
    }

    /// Streams the next committed batch. Returns false if the caller must apply or queue it.
    pub(super) fn try_stream_batch(
        &mut self,
        batch: &Arc<Batch>,
        times: Option<BatchTimes>,
    ) -> bool {
        let may_stream = self.has_apply_stage() || self.is_catching_up();
        if !may_stream || batch.replaces_tree() {
            self.recall_state();
            return false;
        }

        let stage = &mut self.apply_stage;
        let is_large = stage.note_load(batch);
        let streams = stage.is_streaming() || (is_large && stage.can_start_stream());
        if streams {
            if !self.has_apply_stage() {
                falconer_wire::mark!("apply stage used to catch up");
            }
            self.stream(TreeJob::Apply(batch.clone()), times);
        }
        streams
    }

    fn is_catching_up(&self) -> bool {
        !self.sequencer.has_caught_up()
            && matches!(
                self.sequencer.zab().role_status(),
                RoleStatus::Following { .. }
            )
    }

    /// Sends a job, and leaves the state at the stage.
    pub(super) fn stream(&mut self, job: TreeJob, times: Option<BatchTimes>) {
        self.send_to_stage(Some(job), times, Phase::Streaming);
    }

    /// Sends a job, and pauses until it is done.
    pub(super) fn run_at_stage(&mut self, job: TreeJob, times: Option<BatchTimes>) {
        self.send_to_stage(Some(job), times, Phase::Returning);
    }

    /// Asks the stage for the state, if it streams. The pipeline pauses until the state is back, and
    /// keeps it until the next tick.
    pub(super) fn recall_state(&mut self) {
        if self.apply_stage.is_streaming() {
            self.apply_stage.is_reserved = true;
            self.send_to_stage(None, None, Phase::Returning);
        }
    }

    fn send_to_stage(&mut self, job: Option<TreeJob>, times: Option<BatchTimes>, phase: Phase) {
        let stage = &mut self.apply_stage;
        let was_home = std::mem::replace(&mut stage.phase, phase) == Phase::Home;
        stage.in_flight.extend(job.as_ref().map(|job| match job {
            TreeJob::Apply(batch) => SentJob::Apply(batch.clone(), times),
            TreeJob::Execute(..) => SentJob::Execute,
            TreeJob::Revert(_) => SentJob::Revert,
        }));
        if let Some(TreeJob::Apply(batch)) = &job {
            stage.in_flight_bytes += batch.bytes().len();
        }

        let task = StageTask {
            lent: was_home.then(|| self.tree.lend()),
            job,
            recipients: self.recipients.clone(),
            returns: phase == Phase::Returning,
        };
        self.effects
            .push_back(PipelineEffect::Work(BackgroundTask::Stage(Box::new(task))));
    }

    /// Recalls the state if the load has dropped or `is_needed`. Call at each tick.
    pub(super) fn tick_stage(&mut self, is_needed: bool) {
        self.apply_stage.is_reserved = false;
        if !std::mem::take(&mut self.apply_stage.is_loaded) || is_needed {
            self.recall_state();
        }
    }

    pub(super) fn on_staged(&mut self, result: StageResult) {
        match result.done {
            Some(_) if self.installing.is_some() => {
                falconer_wire::mark!("staged job discarded for a peer snapshot");
            }
            Some(done) => {
                let times = self.end_job();
                let result = self.tree.on_job_done(done, &self.recipients);
                self.on_job_result(result, times);
            }
            None => {
                falconer_wire::mark!("apply stage returns the tree");
                // The tick does the work for which the state was recalled.
                self.next_tick_ms = 0;
            }
        }

        if let Some(writer) = result.returned {
            self.apply_stage.phase = Phase::Home;
            self.tree.take_back(writer);
            if self.installing.is_some() {
                self.swap_when_ready()
            } else {
                self.publish_unapplied()
            }
        }
    }

    /// Forgets the oldest job in flight, and returns the times of its batch.
    fn end_job(&mut self) -> Option<BatchTimes> {
        let stage = &mut self.apply_stage;
        match stage
            .in_flight
            .pop_front()
            .expect("every result has its job")
        {
            SentJob::Apply(batch, times) => {
                stage.in_flight_bytes -= batch.bytes().len();
                times
            }
            SentJob::Execute => {
                falconer_wire::mark!("requests executed on the apply stage");
                None
            }
            SentJob::Revert => None,
        }
    }
}
