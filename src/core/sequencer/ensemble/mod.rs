//! What sequencers tell each other: replication messages, the membership, memory limits and signs
//! of life.

pub(super) mod frames;
pub(super) mod liveness;
pub(super) mod members;
pub(super) mod memory;
pub(super) mod message;
pub(super) mod replication;
pub(super) mod server_lists;
