//! Chooses how many threads of each kind a server runs.

use super::cores::PhysicalCore;
use crate::{Pinning, PipelinePlacement, Settings};

/// Every shard processes every write, and this many serve more reads than a 25 Gbit/s network card
/// can carry.
const SHARDS_BY_DEFAULT_MAX: usize = 16;

/// With fewer CPUs left, the apply stage would take a larger share of the cores than writes need.
const CPUS_BESIDE_APPLY_MIN: usize = 6;

/// One of those CPUs may be the spare one.
const SHARDS_BESIDE_APPLY_MIN: usize = CPUS_BESIDE_APPLY_MIN - 1;

/// The pipeline copies and hashes a write several times. For a larger one, that would hold up the
/// reads of a shard on the same thread.
const SHARED_FRAME_BYTES_MAX: usize = 16 << 20;

/// The shards, and which serial stages have their own thread.
#[derive(Clone, Copy)]
pub(super) struct ThreadCounts {
    pub shards: usize,
    pub has_pipeline: bool,
    pub has_apply: bool,
}

impl ThreadCounts {
    /// Chooses the threads for `cpus` CPUs, of which each serial thread takes one.
    pub(super) fn for_cpus(config: &Settings, cpus: usize) -> ThreadCounts {
        ThreadCounts::choose(config, |serial| cpus.saturating_sub(serial))
    }

    /// Chooses the threads for `ranked` cores. The serial threads take the first ones whole, unless
    /// the number of shards is set.
    pub(super) fn for_cores(config: &Settings, ranked: &[PhysicalCore]) -> ThreadCounts {
        match config.threads.shards {
            Some(_) => ThreadCounts::for_cpus(config, cpus_after(ranked, 0)),
            None => ThreadCounts::choose(config, |serial| cpus_after(ranked, serial)),
        }
    }

    /// Like [`ThreadCounts::for_cores`], but leaves a CPU without a thread, for snapshots and scrubs.
    pub(super) fn with_spare_cpu(config: &Settings, ranked: &[PhysicalCore]) -> ThreadCounts {
        let mut counts = ThreadCounts::for_cores(config, ranked);
        let remaining = cpus_after(ranked, counts.total() - counts.shards);

        // A set number is the operator's decision, and a small machine cannot afford the CPU.
        let is_affordable = counts.has_apply && remaining >= CPUS_BESIDE_APPLY_MIN;
        if config.threads.shards.is_none() && is_affordable {
            counts.shards = counts.shards.min(remaining - 1);
        }
        counts
    }

    /// `left` returns the CPUs that remain for shards beside a number of serial threads.
    fn choose(config: &Settings, left: impl Fn(usize) -> usize) -> ThreadCounts {
        let threads = &config.threads;
        let fits = |serial, shards_min| {
            (shards_min..=left(serial)).contains(&threads.shards.unwrap_or(left(serial)))
        };
        let has_large_nodes = threads.pipeline == PipelinePlacement::Auto
            && config.client.frame_bytes_max > SHARED_FRAME_BYTES_MAX;
        let is_listed = matches!(threads.pinning, Pinning::Cpus(_));
        let has_pipeline =
            threads.is_dedicated(left(1) + 1) || (has_large_nodes && (!is_listed || fits(1, 1)));
        let has_apply = match config.tuning.apply {
            PipelinePlacement::Auto => {
                has_pipeline && left(2) >= CPUS_BESIDE_APPLY_MIN && fits(2, SHARDS_BESIDE_APPLY_MIN)
            }
            other => other == PipelinePlacement::Dedicated,
        };
        let by_default = left(usize::from(has_pipeline) + usize::from(has_apply))
            .clamp(1, SHARDS_BY_DEFAULT_MAX);
        ThreadCounts {
            shards: threads.shards.unwrap_or(by_default),
            has_pipeline,
            has_apply,
        }
    }

    pub(super) fn event_loops(self) -> usize {
        self.shards + usize::from(self.has_pipeline)
    }

    pub(super) fn total(self) -> usize {
        self.event_loops() + usize::from(self.has_apply)
    }
}

/// Returns the number of CPUs after the first `serial` cores.
fn cpus_after(ranked: &[PhysicalCore], serial: usize) -> usize {
    ranked.iter().skip(serial).map(|core| core.cpus.len()).sum()
}
