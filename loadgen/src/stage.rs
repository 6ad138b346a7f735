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
    /// Release 0.2.0 names its event loops `core-N`, possibly with a suffix, and the pipeline's
    /// follows those of the shards.
    pub(crate) fn of(thread: &str, shards: u32) -> Stage {
        match thread
            .strip_prefix("core-")
            .and_then(|rest| rest.split('-').next()?.parse::<u32>().ok())
        {
            Some(core) if core < shards => Stage::Shards,
            Some(_) => Stage::Pipeline,
            None if thread.starts_with("shard-") => Stage::Shards,
            None if thread == "pipeline" => Stage::Pipeline,
            None if thread == "apply" || thread == "tree" => Stage::Apply,
            None => Stage::Background,
        }
    }
}

/// Returns whether this is the name of a Falconer thread that requests wait for.
pub(crate) fn serves_requests(thread: &str) -> bool {
    Stage::of(thread, 0) != Stage::Background
}
