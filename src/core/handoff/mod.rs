//! Values that pass between the shards and the sequencer: requests, responses and committed
//! batches.

#[doc(hidden)]
pub mod audience;
pub mod committed;
#[doc(hidden)]
pub mod lease;
pub mod message;
#[doc(hidden)]
pub mod wake;
