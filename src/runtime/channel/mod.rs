//! Lock-free rings between cores.

mod atomic;
pub mod commit_ring;
pub mod mesh;
