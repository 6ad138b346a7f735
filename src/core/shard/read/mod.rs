//! Requests that a shard serves from its own view of the tree. `serve` decides when each runs, and
//! `reads` builds the response.

pub(super) mod extension_reads;
pub(super) mod long_reads;
pub mod reads;
pub(super) mod serve;
pub(super) mod subtree_reads;
