//! Assigns the threads of a Falconer server to its stages, by their names.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Shards,
    Pipeline,
    Apply,
    /// Snapshots, the kernel's I/O workers and other threads for which requests do not wait in
    /// turn.
    Background,
}

pub(crate) const STAGES: [Stage; 4] = [
    Stage::Shards,
    Stage::Pipeline,
    Stage::Apply,
    Stage::Background,
];

impl Stage {
    /// Returns the stage of the thread with this name.
    pub(crate) fn of(thread: &str) -> Stage {
        match thread {
            _ if thread.starts_with("shard-") => Stage::Shards,
            "pipeline" => Stage::Pipeline,
            "apply" => Stage::Apply,
            _ => Stage::Background,
        }
    }
}

/// Returns whether this is the name of a Falconer thread that requests wait for.
pub(crate) fn serves_requests(thread: &str) -> bool {
    Stage::of(thread) != Stage::Background
}
