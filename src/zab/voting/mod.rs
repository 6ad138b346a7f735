//! Whose vote counts, which sets of votes are a quorum, and who should lead.

pub(super) mod bootstrap;
pub(super) mod epoch_limit;
pub(super) mod identity;
pub(super) mod membership;
pub mod priority;
pub mod quorum;
pub(super) mod restart;
pub mod stop;
pub mod voters;
pub(super) mod votes;
pub mod watermarks;
