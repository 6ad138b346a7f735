//! The event loop of a core, and the drivers of the state machines that it runs.

pub(crate) mod core_loop;
pub(crate) mod pipeline;
mod report;
pub(crate) mod shard;
mod sockets;
mod wake_window;
