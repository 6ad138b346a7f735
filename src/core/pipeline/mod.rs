//! The composition of a server's state machines. Every host (the runtime, the simulator) runs it
//! and only executes its effects.
//!
//! ```text
//! one loop iteration on the pipeline's core, see [`Pipeline`]:
//!   completed log writes ── publish what they commit ── this core's shard applies it
//!   ── background completions ── peer events ── order requests ── execute them ── next log write
//!   ── messages, snapshots
//! ```
//! No clocks, files, sockets or threads are used here: time is an argument, disks are behind
//! [`falconer_log::disk::Disk`], and everything else is an [`PipelineEffect`].

mod backup;
mod effects;
mod inputs;
mod load;
pub mod new_data_dir;
mod start_state;
mod steps;
pub mod submit_queues;
pub mod survivor;
mod timeline;
mod tree;
pub mod work;

pub use backup::BackupSource;
pub use effects::{CoreControl, PipelineEffect, ShardMessage};
pub use inputs::{ClockReading, PeerEvent, PipelineInputs};
pub use load::{LoadError, load_snapshot, load_state};
pub use start_state::read_start_state;
pub use steps::apply_stage::{ApplyStageConfig, ApplyStageOptions};
pub use steps::iteration::{Pipeline, PipelineConfig, PipelineParts};
pub use steps::status::{PipelineStatus, ServiceState};
pub use steps::stopping::DRAIN_MS;
pub use tree::{AppliedTree, JobResult};
pub use work::LoadPermit;
