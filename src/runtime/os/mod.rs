//! Thin wrappers around Linux: system calls, listening sockets, memory, the replacement of a file
//! and systemd notifications.

pub(crate) mod abort;
pub(crate) mod allocator;
pub(crate) mod listener;
pub(crate) mod memory;
pub(crate) mod readiness;
mod replacement;
pub(crate) mod spare_cpus;
pub(crate) mod sys;

pub use listener::{ReservedPort, bind_tcp};
pub use replacement::FileReplacement;
