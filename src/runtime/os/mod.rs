//! Thin wrappers around Linux: system calls, files, listening sockets, memory, CPU topology and
//! systemd notifications.

pub(crate) mod abort;
pub mod files;
pub(crate) mod listener;
pub(crate) mod memory;
pub(crate) mod readiness;
pub(crate) mod sys;

pub(crate) use falconer_host::{cgroup, machine};
pub use listener::{ReservedPort, bind_tcp};
