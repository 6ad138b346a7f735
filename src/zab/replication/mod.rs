//! Copies the log, or a snapshot, from one server to another. The roles in `leader` and `follower`
//! drive it.

pub(super) mod conflict;
pub(super) mod incoming;
pub(super) mod learners;
pub(super) mod log_state;
pub(super) mod outgoing;
pub mod plan;
pub mod positions;
pub(super) mod progress;
pub(super) mod relay;
pub(super) mod repair;
pub(super) mod upgrade;
