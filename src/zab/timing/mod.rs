//! Failure detection: how long to wait for a peer, and whether a silent one is dead.

pub(super) mod liveness;
pub(super) mod timeouts;
