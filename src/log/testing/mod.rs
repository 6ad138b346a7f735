//! Deterministic test doubles, shared by the tests of several crates and by the simulator.
//! A server uses none of them.

pub mod disk;
pub mod log_model;
pub mod power;
