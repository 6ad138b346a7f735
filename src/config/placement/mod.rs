//! Chooses the number of threads and their CPUs. [`ThreadPlacement::plan`] is a pure function of
//! the machine and the settings.
//!
//! The *serial threads*, the pipeline and the apply stage, limit the write rate. They get whole
//! cores that share an L3 cache, and the tree is allocated on their NUMA node. The shards get the
//! nearest other cores. Background threads run anywhere but on the serial cores. Snapshots and scrubs
//! keep to the *spare* CPUs among those, which have no pinned thread.

mod cores;
mod counts;
mod pool;
mod problems;
#[cfg(test)]
mod tests;

use crate::thread_names::{APPLY_THREAD, thread_name};
use crate::{Pinning, PipelinePlacement, Settings};
use cores::PhysicalCore;
use counts::ThreadCounts;
use falconer_host::cpu_list::{counted, cpu_list, cpu_ranges};
use falconer_host::machine::{CpuAccess, HardwareThread, Machine};
use problems::PlacementProblems;
use std::fmt;

/// The number of shards and the CPU of each thread.
pub struct ThreadPlacement {
    /// Number of cores that serve clients. A dedicated pipeline core comes after them.
    pub shards: usize,
    cores: Vec<Option<usize>>,
    apply: Option<Option<usize>>,
    /// The CPUs of all other threads.
    background: Vec<usize>,
    /// The background CPUs without a pinned thread. Empty if no thread is pinned.
    spare: Vec<usize>,
    /// Set if threads are pinned on a machine with several NUMA nodes.
    tree_node: Option<usize>,
    /// Why no thread is pinned.
    unpinned_reason: Option<String>,
    problems: PlacementProblems,
}

impl ThreadPlacement {
    /// Places all threads of a server.
    pub fn plan(machine: &Machine, config: &Settings) -> ThreadPlacement {
        let mut placement = ThreadPlacement::place(machine, config);
        let mut automatic = config.clone();
        automatic.threads.shards = None;
        automatic.threads.pipeline = PipelinePlacement::Auto;
        automatic.tuning.apply = PipelinePlacement::Auto;
        placement.review_against(&ThreadPlacement::place(machine, &automatic), config);
        placement
    }

    fn place(machine: &Machine, config: &Settings) -> ThreadPlacement {
        let mut placement = match &config.threads.pinning {
            Pinning::None => {
                ThreadPlacement::unpinned(machine, config, "threads.pinning is \"none\"".into())
            }
            Pinning::Cpus(cpus) => ThreadPlacement::listed(machine, config, cpus),
            Pinning::Auto => ThreadPlacement::automatic(machine, config),
        };
        let serial = placement.serial_cpus(machine);
        let is_background = |cpu: &HardwareThread| {
            cpu.access == CpuAccess::Allowed && serial.iter().all(|taken| taken.core != cpu.core)
        };
        // A thread that starts on an isolated CPU stays there, beside whatever is pinned to it.
        let choices = [
            machine.numbers(|cpu| is_background(cpu) && !cpu.is_isolated),
            machine.numbers(is_background),
            machine.allowed(),
        ];
        placement.background = choices
            .into_iter()
            .find(|cpus| !cpus.is_empty())
            .unwrap_or_default();
        let pinned = placement.pinned_cpus();
        if !pinned.is_empty() {
            placement.spare = placement.background.clone();
            placement.spare.retain(|cpu| !pinned.contains(cpu));
        }
        let pipeline = placement.pipeline_cpu().and_then(|cpu| machine.cpu(cpu));
        if let Some(HardwareThread {
            node,
            has_memory: false,
            ..
        }) = pipeline
        {
            let text = "which has no memory or is outside cpuset.mems. That slows writes: allow \
                        CPUs and memory of one node";
            placement
                .problems
                .caution(format!("the sequencer runs on NUMA node {node}, {text}"));
        }
        placement.tree_node = pipeline
            .filter(|cpu| cpu.has_memory)
            .map(|cpu| cpu.node)
            .filter(|_| machine.count(|cpu| cpu.node) > 1);
        placement.review_serial_threads(machine, &serial);
        placement.review_isolation(machine);
        placement
    }

    /// Gives `cpus` to the shards, the pipeline and the apply stage, in this order. Threads beyond
    /// them are not pinned.
    fn in_order(counts: ThreadCounts, cpus: &[usize]) -> ThreadPlacement {
        ThreadPlacement {
            shards: counts.shards,
            cores: (0..counts.event_loops())
                .map(|core| cpus.get(core).copied())
                .collect(),
            apply: counts
                .has_apply
                .then(|| cpus.get(counts.event_loops()).copied()),
            background: Vec::new(),
            spare: Vec::new(),
            tree_node: None,
            unpinned_reason: None,
            problems: PlacementProblems::default(),
        }
    }

    /// Gives the first of the `ranked` cores to the serial threads, and their other CPUs to shards
    /// only if nothing else is left. The cores must have a CPU for every thread.
    fn on_cores(counts: ThreadCounts, ranked: &[PhysicalCore]) -> ThreadPlacement {
        // The pipeline is a serial thread even where it shares the first shard's.
        let serial_threads = 1 + usize::from(counts.has_apply);
        let (serial, others) = ranked.split_at(serial_threads.min(ranked.len()));
        let mut cpus: Vec<usize> = cores::spread(serial).collect();
        cpus.splice(serial_threads..serial_threads, cores::spread(others));
        cpus.truncate(counts.total());
        cpus[usize::from(!counts.has_pipeline)..].rotate_left(counts.total() - counts.shards);
        ThreadPlacement::in_order(counts, &cpus)
    }

    fn unpinned(machine: &Machine, config: &Settings, reason: String) -> ThreadPlacement {
        let scheduled = machine.scheduled().len().max(1);
        let cpus = scheduled.min(machine.quota.unwrap_or(usize::MAX));
        ThreadPlacement {
            unpinned_reason: Some(reason),
            ..ThreadPlacement::in_order(ThreadCounts::for_cpus(config, cpus), &[])
        }
    }

    fn automatic(machine: &Machine, config: &Settings) -> ThreadPlacement {
        let ranked = match pool::automatic(machine, config) {
            Ok(ranked) => ranked,
            Err(reason) => return ThreadPlacement::unpinned(machine, config, reason),
        };
        let cpus = cores::spread(&ranked).count();
        // If the server takes only a part of the machine, the rest is spare.
        let counts = if cpus < machine.scheduled().len() {
            ThreadCounts::for_cores(config, &ranked)
        } else {
            ThreadCounts::with_spare_cpu(config, &ranked)
        };
        if counts.total() <= cpus {
            return ThreadPlacement::on_cores(counts, &ranked);
        }
        let reason = format!(
            "the settings need {} threads on {}",
            counts.total(),
            counted(cpus, "CPU")
        );
        let mut placement = ThreadPlacement::unpinned(machine, config, reason.clone());
        placement.problems.caution(format!(
            "no thread is pinned, because {reason}: lower threads.shards"
        ));
        placement
    }

    fn listed(machine: &Machine, config: &Settings, listed: &[usize]) -> ThreadPlacement {
        let mut problems = PlacementProblems::default();
        let usable = pool::listed(machine, config, listed, &mut problems);
        let ranked = cores::best_first(&cores::of(machine, &usable));
        let counts = ThreadCounts::for_cores(config, &ranked);
        if counts.total() > usable.len() {
            let cpus = counted(usable.len(), "usable CPU");
            let threads = counts.total();
            problems.unmet(format!(
                "threads.pinning lists {cpus} for {threads} threads, so the apply stage is not \
                 pinned: list more"
            ));
        }
        if let Some(quota) = machine.quota.filter(|quota| *quota < counts.total()) {
            problems.caution(format!(
                "threads.pinning starts {} threads under a CPU quota of {quota}: list fewer CPUs",
                counts.total()
            ));
        }
        // A list with one CPU for each of a set number of threads is the operator's own assignment.
        let is_assignment = config.threads.shards.is_some() && counts.total() == listed.len();
        let placement = if is_assignment || counts.total() > usable.len() {
            ThreadPlacement::in_order(counts, &usable)
        } else {
            ThreadPlacement::on_cores(counts, &ranked)
        };
        ThreadPlacement {
            problems,
            ..placement
        }
    }

    /// Returns `Some` if the apply stage has its own thread, with its CPU if it is pinned.
    pub fn apply(&self) -> Option<Option<usize>> {
        self.apply
    }

    fn pipeline_cpu(&self) -> Option<usize> {
        self.cores[if self.dedicated() { self.shards } else { 0 }]
    }

    /// Returns the CPUs of the serial stages that have their own pinned thread.
    fn serial_cpus<'a>(&self, machine: &'a Machine) -> Vec<&'a HardwareThread> {
        self.cores[self.shards..]
            .iter()
            .chain(&self.apply)
            .flatten()
            .filter_map(|cpu| machine.cpu(*cpu))
            .collect()
    }

    fn pinned_cpus(&self) -> Vec<usize> {
        let threads = self.cores.iter().chain(&self.apply);
        threads.flatten().copied().collect()
    }

    fn review_serial_threads(&mut self, machine: &Machine, serial: &[&HardwareThread]) {
        let pinned = self.pinned_cpus();
        let is_sibling = |cpu: &HardwareThread| {
            serial
                .iter()
                .any(|own| own.core == cpu.core && own.number != cpu.number)
        };
        let siblings = machine.numbers(|cpu| pinned.contains(&cpu.number) && is_sibling(cpu));
        if !siblings.is_empty() {
            let text =
                "shares a physical core with the sequencer or the apply stage, which slows writes";
            self.problems.caution(format!(
                "a thread on {} {text}: lower threads.shards or add CPUs",
                cpu_list(&siblings)
            ));
        }
        if let [pipeline, apply] = serial
            && (pipeline.node, pipeline.cache) != (apply.node, apply.cache)
        {
            let cpus = format!(
                "the sequencer on CPU {} and the apply stage on CPU {}",
                pipeline.number, apply.number
            );
            self.problems.caution(format!(
                "{cpus} are not on one L3 cache and NUMA node, which slows writes: choose other \
                 CPUs"
            ));
        }
    }

    /// Warns if the settings cost a machine the serial threads that it has in the `automatic`
    /// placement.
    fn review_against(&mut self, automatic: &ThreadPlacement, config: &Settings) {
        let lost = match (self.dedicated(), self.apply.is_some()) {
            _ if automatic.apply.is_none() => return,
            (true, true) => return,
            (true, false) => "the apply stage has no thread of its own",
            (false, true) => "the sequencer has no thread of its own",
            (false, false) => "the sequencer and the apply stage have no threads of their own",
        };
        let causes = [
            ("threads.shards", config.threads.shards.is_some()),
            (
                "threads.pipeline",
                config.threads.pipeline == PipelinePlacement::Shared,
            ),
            (
                "tuning.apply",
                config.tuning.apply == PipelinePlacement::Shared,
            ),
        ];
        let causes: Vec<&str> = causes
            .into_iter()
            .filter_map(|(key, is_set)| is_set.then_some(key))
            .collect();
        let causes = causes.join(" and ");
        let shards = counted(automatic.shards, "shard");
        self.problems.caution(format!(
            "{lost}, which lowers the write throughput: unset {causes} to run both beside {shards}"
        ));
    }

    fn review_isolation(&mut self, machine: &Machine) {
        let isolated = machine.numbers(|cpu| cpu.is_isolated && cpu.access != CpuAccess::Forbidden);
        if !isolated.is_empty()
            && !self
                .cores
                .iter()
                .flatten()
                .any(|cpu| isolated.contains(cpu))
        {
            self.problems.caution(format!(
                "no thread is pinned to the isolated {}: to use them, list them in threads.pinning",
                cpu_list(&isolated)
            ));
        }
    }

    /// Returns the warnings about this placement, or the reason why a server cannot run with it.
    /// With `is_strict`, any setting that is not honoured in full is such a reason.
    pub fn check(&self, is_strict: bool) -> Result<Vec<String>, String> {
        self.problems.check(is_strict)
    }

    /// Returns the CPU of each thread, or `None` for a thread that is not pinned.
    pub fn cores(&self) -> &[Option<usize>] {
        &self.cores
    }

    /// Returns true if the last thread is dedicated to the pipeline.
    pub fn dedicated(&self) -> bool {
        self.cores.len() > self.shards
    }

    pub fn background_cpus(&self) -> &[usize] {
        &self.background
    }

    pub fn spare_cpus(&self) -> &[usize] {
        &self.spare
    }

    pub fn tree_node(&self) -> Option<usize> {
        self.tree_node
    }

    /// Returns the CPUs on which a worker can submit log writes without delaying a serial stage.
    /// There are none without an apply stage.
    pub fn log_worker_cpus(&self) -> Vec<usize> {
        let is_free = |cpu: &usize| {
            self.apply
                .is_some_and(|apply| ![self.pipeline_cpu(), apply].contains(&Some(*cpu)))
        };
        self.background.iter().copied().filter(is_free).collect()
    }

    /// Returns a table with a header and one row per thread. `machine` must be the one that was
    /// planned for.
    pub fn table(&self, machine: &Machine) -> Vec<Vec<String>> {
        let loops = self
            .cores
            .iter()
            .enumerate()
            .map(|(core, cpu)| (thread_name(core, self.shards), *cpu));
        let mut threads: Vec<_> = loops
            .chain(self.apply.map(|cpu| (APPLY_THREAD.into(), cpu)))
            .collect();
        threads.rotate_left(self.shards);
        let row = |name: String, cpus: &[usize]| {
            let mut row = vec![name, cpu_ranges(cpus)];
            if let Some(own) = cpus
                .first()
                .filter(|_| cpus.len() == 1)
                .and_then(|cpu| machine.cpu(*cpu))
            {
                let core = machine.numbers(|cpu| cpu.core == own.core);
                let cache = machine.numbers(|cpu| cpu.cache == own.cache);
                row.extend([cpu_ranges(&core), cpu_ranges(&cache), own.node.to_string()]);
            }
            row
        };
        let mut rows = vec![
            ["THREAD", "CPUS", "CORE", "L3 CACHE", "NODE"]
                .map(String::from)
                .to_vec(),
        ];
        rows.extend(threads.into_iter().map(|(name, cpu)| {
            row(
                name,
                if cpu.is_some() {
                    cpu.as_slice()
                } else {
                    &self.background
                },
            )
        }));
        if !self.spare.is_empty() {
            rows.push(row("snapshots".into(), &self.spare));
        }
        rows.push(row("background".into(), &self.background));
        rows
    }
}

impl fmt::Display for ThreadPlacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shards = counted(self.shards, "shard");
        let pipeline = if self.dedicated() {
            "has a dedicated thread"
        } else {
            "shares the first shard's thread"
        };
        match self.cores.iter().copied().collect::<Option<Vec<usize>>>() {
            None => write!(f, "{shards}, not pinned; the sequencer {pipeline}")?,
            Some(cpus) => {
                write!(
                    f,
                    "{shards} on {}; the sequencer {pipeline}",
                    cpu_list(&cpus[..self.shards])
                )?;
                cpus.get(self.shards)
                    .map_or(Ok(()), |cpu| write!(f, " on CPU {cpu}"))?;
            }
        }
        if let Some(cpu) = self.apply {
            write!(f, "; the apply stage has a dedicated thread")?;
            cpu.map_or(Ok(()), |cpu| write!(f, " on CPU {cpu}"))?;
        }
        self.tree_node.map_or(Ok(()), |node| {
            write!(f, "; the tree is on NUMA node {node}")
        })?;
        self.unpinned_reason.as_ref().map_or(Ok(()), |reason| {
            write!(f, "; pinning is off because {reason}")
        })
    }
}
