//! Blocking work for background threads: journal jobs, writing and loading snapshots, and reading
//! old batches and snapshot chunks for peers.
//!
//! A [`LaneWorker`] runs the tasks of one [`TaskLane`] in order and reports each result as a
//! [`TaskResult`]. The pipeline decides what to run. Evidence of an unreliable disk is fatal.

mod receive;
pub(super) mod stage;
mod task;
pub(super) mod tree_jobs;
mod worker;

pub use receive::LoadPermit;
pub use task::{BackgroundTask, FatalDiskError, SnapshotSource, TaskLane, TaskResult};
pub use tree_jobs::TreeJob;
pub use worker::LaneWorker;
