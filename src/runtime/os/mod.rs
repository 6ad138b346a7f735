//! Thin wrappers around Linux: system calls, files, listening sockets, memory, CPU topology and systemd notifications.

mod cgroup;
pub mod files;
pub(crate) mod listener;
pub(crate) mod machine;
pub(crate) mod memory;
pub(crate) mod readiness;
pub(crate) mod sys;
pub(crate) mod topology;

pub use listener::bind_tcp;
pub(crate) mod user;
