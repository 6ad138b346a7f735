//! Monitoring and administration interfaces. The runtime fills in [`ServerStats`] for each request,
//! and the modules here format it.
//!
//! Nothing here takes a lock, does I/O or reads a clock.

pub mod api;
#[doc(hidden)]
pub mod certificate;
pub mod changes;
pub mod commands;
pub mod compat;
pub mod date;
pub mod dump;
#[doc(hidden)]
pub mod escape;
#[doc(hidden)]
pub mod failures;
#[doc(hidden)]
pub mod feed_events;
pub mod findings;
pub mod fourletter;
pub mod history;
pub mod integrity;
mod jackson;
#[doc(hidden)]
pub mod keeper;
#[doc(hidden)]
pub mod load_report;
pub mod membership;
pub mod metrics;
#[doc(hidden)]
pub mod node_history;
#[doc(hidden)]
pub mod obstacles;
#[doc(hidden)]
pub mod refusals;
#[doc(hidden)]
pub mod report;
mod response;
pub mod sessions;
mod severity;
mod stats;
pub mod status;
#[doc(hidden)]
pub mod stop_check;
#[doc(hidden)]
pub mod threads;
pub mod top;
pub mod web;
mod windows;
#[doc(hidden)]
pub mod write_path;

pub use falconer_core::timing::Latency;
pub use stats::{
    CertificateStatus, ConnectionStats, HostInfo, LastSnapshot, Learner, Loading, MemoryParts,
    ReplicationStats, ResourceStats, ServerMode, ServerStats, SessionStats, StatsListings, VERSION,
};
#[doc(hidden)]
pub use stats::{MemoryPressure, ProblemCounts, Symptoms};

pub use falconer_config::reported::{EnsembleSettings, ReportedSettings};
