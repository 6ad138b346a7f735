//! Chooses the number of threads and their CPUs.
//!
//! By default there is one pinned thread per usable CPU, up to [`SHARDS_BY_DEFAULT_MAX`] shards plus the pipeline. CPUs are assigned in the
//! order of [`CpuTopology::best_first`], and the pipeline gets the best. Under a CPU quota the thread count follows the quota and threads are
//! not pinned, because other containers share the CPUs. No thread is pinned if there are more threads than CPUs.

use crate::config::{Pinning, ThreadsConfig};
use crate::os::topology::{CpuTopology, counted, cpu_list};
use std::fmt;

/// Every shard processes every write, and this many serve more reads than a 25 Gbit/s network card can carry.
const SHARDS_BY_DEFAULT_MAX: usize = 16;

/// The number of shards and the CPU of each thread.
pub struct ThreadPlacement {
    /// Number of cores that serve clients. A dedicated pipeline core comes after them.
    pub shards: usize,
    cores: Vec<Option<usize>>,
}

impl ThreadPlacement {
    /// Places the threads of the server with id `server` on `machine`.
    pub fn on(machine: &CpuTopology, threads: &ThreadsConfig, server: u16) -> ThreadPlacement {
        let usable = if let Pinning::Cpus(cpus) = &threads.pinning { cpus.len() } else { machine.cpus.len().min(machine.time) };
        let extra = usize::from(threads.is_dedicated(usable));
        let shards = threads.shards.unwrap_or(usable.saturating_sub(extra).clamp(1, SHARDS_BY_DEFAULT_MAX));
        let count = shards + extra;
        let cpus: Vec<usize> = match &threads.pinning {
            Pinning::None => Vec::new(),
            Pinning::Cpus(cpus) => cpus.clone(),
            Pinning::Auto if usable < machine.cpus.len() || usable < count => Vec::new(),
            Pinning::Auto => {
                let mut cpus = machine.best_first(server.into());
                cpus[..count].rotate_left(extra);
                cpus
            }
        };
        let cores = (0..count).map(|core| if cpus.len() >= count { Some(cpus[core]) } else { None }).collect();
        ThreadPlacement { shards, cores }
    }

    /// Returns the CPU of each thread, or `None` for a thread that is not pinned.
    pub fn cores(&self) -> &[Option<usize>] {
        &self.cores
    }

    /// Returns true if the last thread is dedicated to the pipeline.
    pub fn dedicated(&self) -> bool {
        self.cores.len() > self.shards
    }
}

impl fmt::Display for ThreadPlacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shards = counted(self.shards, "shard");
        let pipeline = if self.dedicated() { "has a dedicated thread" } else { "shares the first shard's thread" };
        match self.cores.iter().copied().collect::<Option<Vec<usize>>>() {
            None => write!(f, "{shards}, not pinned; the pipeline {pipeline}"),
            Some(cpus) => {
                write!(f, "{shards} on {}; the pipeline {pipeline}", cpu_list(&cpus[..self.shards]))?;
                cpus.get(self.shards).map_or(Ok(()), |cpu| write!(f, " on CPU {cpu}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{IoRuntime, PipelinePlacement};
    use crate::os::topology::tests::machine;

    fn threads(shards: Option<usize>, pinning: Pinning, pipeline: PipelinePlacement) -> ThreadsConfig {
        ThreadsConfig { shards, pinning, pipeline, runtime: IoRuntime::Auto }
    }

    #[test]
    fn one_pinned_shard_per_core_and_servers_spread() {
        let auto = threads(None, Pinning::Auto, PipelinePlacement::Auto);
        assert_eq!(ThreadPlacement::on(&machine(1, 3, 3), &auto, 0).cores(), [Some(0), Some(1), Some(2)]);
        assert_eq!(
            ThreadPlacement::on(&machine(1, 3, 3), &auto, 4).to_string(),
            "3 shards on CPUs 1-2,0; the pipeline shares the first shard's thread"
        );
        assert_eq!(ThreadPlacement::on(&machine(1, 1, 0), &auto, 4).cores(), [None]);
    }

    #[test]
    fn from_four_cores_on_the_pipeline_has_one_and_a_large_machine_is_not_filled() {
        let on = |cores, cpus, shards| {
            ThreadPlacement::on(&machine(1, cores, cpus), &threads(shards, Pinning::Auto, PipelinePlacement::Auto), 0)
        };
        assert_eq!(on(4, 4, None).to_string(), "3 shards on CPUs 1-3; the pipeline has a dedicated thread on CPU 0");
        assert_eq!(on(64, 128, None).to_string(), "16 shards on CPUs 1-16; the pipeline has a dedicated thread on CPU 0");
        assert_eq!([1, 2, 3, 7, 8].map(|shards| on(8, 8, Some(shards)).dedicated()), [false, false, true, true, false]);
    }

    #[test]
    fn a_share_of_the_cores_is_neither_a_thread_for_each_nor_a_pin() {
        let container = CpuTopology { time: 2, ..machine(1, 4, 4) };
        let share = ThreadPlacement::on(&container, &threads(None, Pinning::Auto, PipelinePlacement::Auto), 1);
        assert_eq!((share.cores(), share.shards), (&[None, None][..], 2));
        let chosen = threads(Some(1), Pinning::Cpus(vec![3]), PipelinePlacement::Shared);
        assert_eq!(ThreadPlacement::on(&container, &chosen, 1).cores(), [Some(3)]);
    }

    #[test]
    fn more_threads_than_cores_are_not_pinned() {
        let two = machine(1, 2, 2);
        let many = ThreadPlacement::on(&two, &threads(Some(2), Pinning::Auto, PipelinePlacement::Dedicated), 1);
        assert_eq!((many.cores(), many.shards, many.dedicated()), (&[None; 3][..], 2, true));
        let own = ThreadPlacement::on(&two, &threads(None, Pinning::Auto, PipelinePlacement::Dedicated), 1);
        assert_eq!((own.cores(), own.shards), (&[Some(0), Some(1)][..], 1));
        let listed = ThreadPlacement::on(&two, &threads(Some(1), Pinning::Cpus(vec![1]), PipelinePlacement::Shared), 7);
        assert_eq!((listed.cores(), listed.dedicated()), (&[Some(1)][..], false));
        assert_eq!(ThreadPlacement::on(&two, &threads(Some(1), Pinning::None, PipelinePlacement::Shared), 0).cores(), [None]);
    }
}
