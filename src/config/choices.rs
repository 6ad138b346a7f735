//! The values of the settings that offer a choice.

/// Kernel interface used for I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoRuntime {
    /// io_uring, or epoll where io_uring is unavailable.
    Auto,
    Uring,
    Epoll,
}

/// CPU affinity of the threads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Pinning {
    /// Pins each thread to its own CPU if the CPUs appear to be the server's own.
    Auto,
    /// Leaves scheduling to the kernel.
    None,
    /// CPUs to use. Not empty, without duplicates, and with at least one per event loop.
    Cpus(Vec<usize>),
}

/// Thread on which writes are ordered and logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PipelinePlacement {
    /// On a separate thread if a core remains beside at least three shards.
    Auto,
    /// On the first shard's thread.
    Shared,
    /// On a separate thread that serves no clients.
    Dedicated,
}

/// Format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    Text,
    /// One object per line.
    Json,
}
