//! The request path: `conn` frames requests, the shard serves reads and applies transactions, and `prepare` and the sequencer order writes.
//!
//! All of it is deterministic and does no I/O: time and randomness are arguments, and effects are returned as values.

mod audit;
pub mod auth;
mod backlog;
pub mod bounds;
pub mod committed;
pub mod conn;
pub mod deadlines;
pub mod digest;
mod extension;
pub mod guesses;
mod id_map;
pub mod identities;
mod input;
pub mod kerberos;
pub mod learners;
pub mod message;
pub mod meter;
pub mod node;
pub mod overlay;
pub mod prepare;
pub mod principals;
pub mod quota;
pub mod rates;
pub mod reads;
mod removals;
pub mod replica;
mod root_acl;
pub mod sampler;
pub mod sasl;
pub mod schemes;
pub mod work;

#[cfg(test)]
mod tests;
