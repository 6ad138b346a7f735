//! What only a leader does: it gives requests their zxids, has them executed, and proposes the
//! resulting batches. `leadership` has its state, and `ordering` is where a write enters.

pub(super) mod leadership;
pub(super) mod ordering;
pub(super) mod pacing;
pub(super) mod pinned;
pub(super) mod proposals;
mod queue;
pub(super) mod reaping;
pub(super) mod replacement;
pub(super) mod responses;
