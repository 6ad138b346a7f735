//! What only a leader does: it validates requests, turns them into transactions and proposes those
//! in batches. `leadership` has its state, and `ordering` is where a write enters.

pub(super) mod leadership;
pub(super) mod ordering;
pub(super) mod pacing;
pub(super) mod pinned;
pub(super) mod proposals;
pub(super) mod reaping;
pub(super) mod replacement;
pub(super) mod responses;
mod spares;
pub(super) mod validation;
