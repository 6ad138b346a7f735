//! The deterministic state machines of a server. They use no clock, file, socket, thread or random
//! source: time and random bytes are arguments, and effects are return values. The runtime and the
//! simulator drive the same code.
//!
//! ```text
//! client -> shard -- request --> sequencer: prepare -> batch -> zab -> log
//!             ^                                                         |
//!             +------ committed batch, applied to the tree <-- pipeline +
//! ```
//!
//! To follow a write, read [`shard`], [`handoff`], [`sequencer`], [`prepare`], [`zab`], [`log`],
//! [`pipeline`] and [`tree`]. Modules do not import each other in cycles; `tests/tidy.rs` checks
//! that.

pub mod acl;
pub mod conn_id;
pub mod cost;
mod expiry_log;
pub mod feed;
pub mod handoff;
pub mod id_map;
pub mod integrity;
pub mod keeper;
pub mod log;
pub mod peer;
pub mod pipeline;
pub mod prepare;
pub mod sequencer;
pub mod shard;
pub mod testing;
pub mod timing;
pub mod tree;
pub mod watch;
pub mod zab;
pub mod zk_password;
