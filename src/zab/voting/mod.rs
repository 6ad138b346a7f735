//! Whose vote counts, and which sets of votes are a quorum.

pub(super) mod bootstrap;
pub(super) mod identity;
pub(super) mod membership;
pub mod quorum;
pub(super) mod restart;
pub mod stop;
pub mod voters;
pub mod watermarks;
