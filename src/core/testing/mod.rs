//! Deterministic test doubles, shared by this crate's tests, the runtime's tests and the simulator.
//! A server uses none of them.

pub mod disk;
pub mod log_model;
pub mod power;
pub mod random;
