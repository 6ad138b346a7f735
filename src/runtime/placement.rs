//! Chooses the number of threads and their CPUs.
//!
//! By default there is one pinned thread per usable CPU, up to [`SHARDS_BY_DEFAULT_MAX`] shards plus the pipeline and the apply stage.
//! CPUs are assigned in the
//! order of [`CpuTopology::best_first`], and the pipeline gets the best. Under a CPU quota the thread count follows the quota and threads are
//! not pinned, because other containers share the CPUs. No thread is pinned if there are more threads than CPUs.

use crate::config::{Config, Pinning, PipelinePlacement, ThreadsConfig};
use crate::os::topology::{CpuTopology, counted, cpu_list};
use std::fmt;

/// Every shard processes every write, and this many serve more reads than a 25 Gbit/s network card can carry.
const SHARDS_BY_DEFAULT_MAX: usize = 16;

/// With fewer shards, the apply stage would take a larger share of the cores than writes need.
const SHARDS_BESIDE_APPLY_MIN: usize = 6;

/// The pipeline copies and hashes a write several times. For a larger one, that would hold up the reads of a shard on the same thread.
const SHARED_FRAME_BYTES_MAX: usize = 16 << 20;

/// The number of shards and the CPU of each thread.
pub struct ThreadPlacement {
    /// Number of cores that serve clients. A dedicated pipeline core comes after them.
    pub shards: usize,
    cores: Vec<Option<usize>>,
    /// `Some` if the apply stage has its own thread, with its CPU if it is pinned.
    pub(crate) apply: Option<Option<usize>>,
}

impl ThreadPlacement {
    /// Places all threads of a server on `machine`.
    pub fn of(machine: &CpuTopology, config: &Config) -> ThreadPlacement {
        let mut threads = config.threads.clone();
        // A list of CPUs has already determined the number of shards.
        let is_free = threads.pipeline == PipelinePlacement::Auto && !matches!(threads.pinning, Pinning::Cpus(_));
        if is_free && config.client.frame_bytes_max > SHARED_FRAME_BYTES_MAX {
            threads.pipeline = PipelinePlacement::Dedicated;
        }
        ThreadPlacement::with_apply(machine, &threads, config.tuning.apply, config.server.id)
    }

    /// Places the shards and the pipeline of the server with id `server` on `machine`, without an apply stage.
    pub fn on(machine: &CpuTopology, threads: &ThreadsConfig, server: u16) -> ThreadPlacement {
        ThreadPlacement::with_apply(machine, threads, PipelinePlacement::Shared, server)
    }

    fn with_apply(machine: &CpuTopology, threads: &ThreadsConfig, apply: PipelinePlacement, server: u16) -> ThreadPlacement {
        let usable = if let Pinning::Cpus(cpus) = &threads.pinning { cpus.len() } else { machine.cpus.len().min(machine.time) };
        let has_pipeline = threads.is_dedicated(usable);
        let spare = usable.saturating_sub(2);
        let has_apply = match apply {
            PipelinePlacement::Auto => has_pipeline && (SHARDS_BESIDE_APPLY_MIN..=spare).contains(&threads.shards.unwrap_or(spare)),
            other => other == PipelinePlacement::Dedicated,
        };
        let extra = usize::from(has_pipeline) + usize::from(has_apply);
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
        let mut cores: Vec<_> = (0..count).map(|core| if cpus.len() >= count { Some(cpus[core]) } else { None }).collect();
        let apply = cores.pop_if(|_| has_apply);
        ThreadPlacement { shards, cores, apply }
    }

    /// Returns the CPU of each thread, or `None` for a thread that is not pinned.
    pub fn cores(&self) -> &[Option<usize>] {
        &self.cores
    }

    /// Returns those of the `allowed` CPUs on which a worker can submit log writes without delaying a serial stage. There are none without
    /// an apply stage.
    pub(crate) fn log_worker_cpus(&self, mut allowed: Vec<usize>) -> Vec<usize> {
        let pipeline = self.cores[if self.dedicated() { self.shards } else { 0 }];
        allowed.retain(|cpu| self.apply.is_some_and(|apply| ![pipeline, apply].contains(&Some(*cpu))));
        allowed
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
            None => write!(f, "{shards}, not pinned; the pipeline {pipeline}")?,
            Some(cpus) => {
                write!(f, "{shards} on {}; the pipeline {pipeline}", cpu_list(&cpus[..self.shards]))?;
                cpus.get(self.shards).map_or(Ok(()), |cpu| write!(f, " on CPU {cpu}"))?;
            }
        }
        let Some(cpu) = self.apply else { return Ok(()) };
        write!(f, "; the apply stage has a dedicated thread")?;
        cpu.map_or(Ok(()), |cpu| write!(f, " on CPU {cpu}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::IoRuntime;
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
    fn the_pipeline_gets_a_dedicated_core_from_four_cores_and_shards_are_capped() {
        let on = |cores, cpus, shards| {
            ThreadPlacement::on(&machine(1, cores, cpus), &threads(shards, Pinning::Auto, PipelinePlacement::Auto), 0)
        };
        assert_eq!(on(4, 4, None).to_string(), "3 shards on CPUs 1-3; the pipeline has a dedicated thread on CPU 0");
        assert_eq!(on(64, 128, None).to_string(), "16 shards on CPUs 1-16; the pipeline has a dedicated thread on CPU 0");
        assert_eq!([1, 2, 3, 7, 8].map(|shards| on(8, 8, Some(shards)).dedicated()), [false, false, true, true, false]);
    }

    #[test]
    fn the_apply_stage_gets_a_dedicated_core_from_eight_cores() {
        let on = |cores, shards, apply| {
            ThreadPlacement::with_apply(&machine(1, cores, cores), &threads(shards, Pinning::Auto, PipelinePlacement::Auto), apply, 0)
        };
        assert_eq!(
            on(8, None, PipelinePlacement::Auto).to_string(),
            "6 shards on CPUs 2-7; the pipeline has a dedicated thread on CPU 0; the apply stage has a dedicated thread on CPU 1"
        );
        assert_eq!(
            [(7, None), (8, Some(5)), (8, Some(7))].map(|(cores, shards)| on(cores, shards, PipelinePlacement::Auto).apply),
            [None; 3]
        );
        let crowded = on(2, Some(2), PipelinePlacement::Dedicated);
        assert_eq!((crowded.cores(), crowded.apply), (&[None; 2][..], Some(None)));
        let workers = [on(8, None, PipelinePlacement::Auto), on(7, None, PipelinePlacement::Auto), crowded];
        assert_eq!(workers.map(|placement| placement.log_worker_cpus(vec![0, 1, 2, 3])), [vec![2, 3], vec![], vec![0, 1, 2, 3]]);
    }

    #[test]
    fn a_cpu_quota_limits_the_shards_and_disables_automatic_pinning() {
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

    #[test]
    fn a_server_for_large_nodes_gives_the_pipeline_its_own_thread() {
        let mut config = Config::default();
        assert!(!ThreadPlacement::of(&machine(1, 2, 2), &config).dedicated());
        config.client.frame_bytes_max = 65 << 20;
        assert!(ThreadPlacement::of(&machine(1, 2, 2), &config).dedicated());
        config.threads = threads(Some(2), Pinning::Cpus(vec![0, 1]), PipelinePlacement::Auto);
        assert_eq!(ThreadPlacement::of(&machine(1, 2, 2), &config).cores(), [Some(0), Some(1)]);
        config.threads = threads(None, Pinning::Auto, PipelinePlacement::Shared);
        assert!(!ThreadPlacement::of(&machine(1, 2, 2), &config).dedicated());
    }
}
