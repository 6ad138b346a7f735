//! Thin wrappers around Linux: system calls, files, listening sockets, memory and systemd
//! notifications.

pub(crate) mod abort;
pub(crate) mod allocator;
pub mod files;
pub(crate) mod listener;
pub(crate) mod memory;
pub(crate) mod readiness;
pub(crate) mod sys;

pub use listener::{ReservedPort, bind_tcp};
