//! Values that pass between the shards and the sequencer: requests, responses and committed
//! batches.

pub mod audience;
pub mod committed;
pub mod lease;
pub mod long_record;
pub mod message;
pub(crate) mod outcomes;
pub mod wake;
