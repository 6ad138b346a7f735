//! The path of a request: Conn frames it, Replica answers reads and applies transactions, prepare and Node order writes.
//! Pure code: time and randomness come in as arguments, effects go out as values.
//! Refuses to touch sockets, files, clocks and threads.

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
