//! The names of a server's main threads, as the placement, the metrics and the operating system
//! show them.

pub const PIPELINE_THREAD: &str = "pipeline";
pub const APPLY_THREAD: &str = "apply";

/// Returns the thread name of event loop `core` in a server with `shards` shards.
pub fn thread_name(core: usize, shards: usize) -> String {
    if core < shards {
        shard_name(core)
    } else {
        PIPELINE_THREAD.into()
    }
}

pub fn shard_name(shard: usize) -> String {
    format!("shard-{shard}")
}
