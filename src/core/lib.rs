//! The state machines on the path of a request. They use no clock, file, socket, thread or random
//! source: time and random bytes are arguments, and effects are return values. The runtime and the
//! simulator drive the same code.
//!
//! ```text
//! client -> shard -- request --> sequencer -> executor: prepare, tree -> batch -> zab -> log
//!             ^                                                                           |
//!             +------ committed batch, with its view of the tree <------------- pipeline -+
//! ```
//!
//! To follow a write, read [`shard`], [`handoff`], [`sequencer`], [`executor`], [`prepare`],
//! [`falconer_tree`], [`falconer_zab`], [`falconer_log`] and [`pipeline`]. Modules do not import each
//! other in cycles; `tests/tidy.rs` checks that.

pub mod acl;
pub mod conn_id;
pub mod cost;
pub mod executor;
mod expiry_log;
pub mod feed;
pub mod handoff;
pub mod integrity;
pub mod keeper;
pub mod pipeline;
pub mod prepare;
pub mod sequencer;
pub mod shard;
pub mod timing;
pub mod watch;
pub mod zk_password;
