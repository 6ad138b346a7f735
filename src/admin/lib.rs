//! Monitoring and administration interfaces. The runtime fills in [`ServerStats`] for each request,
//! and the modules here format it.
//!
//! Nothing here takes a lock, does I/O or reads a clock.

pub mod api;
pub mod certificate;
pub mod changes;
pub mod commands;
pub mod date;
pub mod dump;
pub mod escape;
pub mod failures;
pub mod feed_events;
mod feed_json;
pub mod findings;
pub mod fourletter;
pub mod history;
pub mod integrity;
mod jackson;
pub mod keeper;
pub mod membership;
pub mod metrics;
pub mod namespaces;
pub mod node_history;
pub mod obstacles;
mod parts;
pub mod refusals;
pub mod report;
mod response;
pub mod session_scope;
pub mod sessions;
mod severity;
pub mod slow_log;
mod stats;
pub mod status;
pub mod stop_check;
pub mod threads;
pub mod top;
pub mod web;
mod windows;
pub mod write_path;

pub use parts::{PipelineStats, TreeStats, WatchStats};
pub use stats::{
    CertificateStatus, ConnectionStats, HostInfo, LastSnapshot, Loading, MemoryParts,
    MemoryPressure, ProblemCounts, ReplicationStats, ResourceStats, ServerMode, ServerStats,
    SessionStats, StatsListings, Symptoms, VERSION,
};
