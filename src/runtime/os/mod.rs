//! Thin wrappers around Linux: system calls, listening sockets, memory and systemd notifications.

pub(crate) mod abort;
pub(crate) mod allocator;
pub(crate) mod listener;
pub(crate) mod memory;
pub(crate) mod readiness;
pub(crate) mod sys;

pub use listener::{ReservedPort, bind_tcp};
