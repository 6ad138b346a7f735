//! The messages between servers, and the negotiation of their version.

pub mod frame_kind;
pub mod message;
pub(super) mod upgrade;
