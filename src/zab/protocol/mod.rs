//! The messages between servers.

pub mod frame_kind;
pub mod message;
