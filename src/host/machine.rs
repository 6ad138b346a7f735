//! Reads the machine's layout from sysfs: cores, L3 caches, NUMA nodes and sockets, and which CPUs
//! this process may use.
//!
//! Detection never fails. Without information from the kernel, each CPU counts as its own core, on
//! one node in one socket.

use crate::cpu_list::{counted, cpu_list, parse_cpu_list};
use crate::{cgroup, process};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, fs};

/// A core below this share of the fastest core's speed is an efficiency core. Favoured cores of one
/// kind differ by a few percent.
const EFFICIENCY_PERCENT: u64 = 85;

/// How far this process may use a CPU.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CpuAccess {
    /// In the affinity that the process was started with.
    Allowed,
    /// Outside that affinity, but a thread can be pinned to it.
    OnRequest,
    /// Outside the cgroup's cpuset.
    Forbidden,
}

/// One online CPU. Cores and caches are identified by their lowest CPU number.
#[derive(Clone, Copy, Debug)]
pub struct HardwareThread {
    pub number: usize,
    pub core: usize,
    pub cache: usize,
    pub node: usize,
    pub socket: usize,
    /// Its node has memory that this process may use.
    pub has_memory: bool,
    /// Device interrupts since boot.
    pub interrupts: u64,
    pub is_efficiency: bool,
    /// Listed in `isolcpus`: the scheduler moves no thread to or from it.
    pub is_isolated: bool,
    pub access: CpuAccess,
}

/// The online CPUs of a machine, as seen by one process.
pub struct Machine {
    /// Ordered by number.
    pub cpus: Vec<HardwareThread>,
    /// The cgroup's CPU quota in whole CPUs, if it is less than the allowed CPUs.
    pub quota: Option<usize>,
}

impl Machine {
    pub fn detect() -> Machine {
        let allowed = process::allowed_cpus();
        let mut cpus = read_cpus(
            Path::new("/sys/devices"),
            &allowed,
            cgroup::cpuset(),
            cgroup::memory_nodes(),
        );
        let interrupts =
            device_interrupts(&fs::read_to_string("/proc/interrupts").unwrap_or_default());
        for cpu in &mut cpus {
            cpu.interrupts = interrupts.get(&cpu.number).copied().unwrap_or(0);
        }
        // The result is also limited by the affinity, which a running server has narrowed.
        let affinity = process::background_cpus().len();
        let quota = std::thread::available_parallelism()
            .ok()
            .map(usize::from)
            .filter(|quota| *quota < affinity);
        Machine { cpus, quota }
    }

    /// Limits the machine as a quota of `cpus` does. 0 is no limit.
    pub fn with_share(self, cpus: usize) -> Machine {
        let share = Some(cpus).filter(|cpus| (1..self.allowed().len()).contains(cpus));
        Machine {
            quota: self.quota.into_iter().chain(share).min(),
            ..self
        }
    }

    pub fn cpu(&self, number: usize) -> Option<&HardwareThread> {
        self.cpus.iter().find(|cpu| cpu.number == number)
    }

    /// Returns the numbers of the CPUs that satisfy `predicate`.
    pub fn numbers(&self, predicate: impl Fn(&HardwareThread) -> bool) -> Vec<usize> {
        self.cpus
            .iter()
            .filter(|cpu| predicate(cpu))
            .map(|cpu| cpu.number)
            .collect()
    }

    pub fn allowed(&self) -> Vec<usize> {
        self.numbers(|cpu| cpu.access == CpuAccess::Allowed)
    }

    /// Returns the allowed CPUs between which the kernel moves threads.
    pub fn scheduled(&self) -> Vec<usize> {
        self.numbers(|cpu| cpu.access == CpuAccess::Allowed && !cpu.is_isolated)
    }

    /// Counts the distinct values of `key`.
    pub fn count(&self, key: fn(&HardwareThread) -> usize) -> usize {
        self.cpus.iter().map(key).collect::<BTreeSet<_>>().len()
    }

    pub fn interrupts(&self, predicate: impl Fn(&HardwareThread) -> bool) -> u64 {
        self.cpus
            .iter()
            .filter(|cpu| predicate(cpu))
            .map(|cpu| cpu.interrupts)
            .sum()
    }

    /// Returns the CPUs whose core handles more than twice an even share of the interrupts.
    pub fn interrupted(&self) -> Vec<usize> {
        let cores = self.count(|cpu| cpu.core) as u64;
        let total = self.interrupts(|_| true);
        self.numbers(|cpu| self.interrupts(|other| other.core == cpu.core) * cores > 2 * total)
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cores = counted(self.count(|cpu| cpu.core), "physical core");
        let sockets = counted(self.count(|cpu| cpu.socket), "socket");
        let nodes = counted(self.count(|cpu| cpu.node), "NUMA node");
        let caches = counted(self.count(|cpu| cpu.cache), "L3 cache");
        write!(
            f,
            "{} on {cores} in {sockets}, with {nodes} and {caches}",
            counted(self.cpus.len(), "CPU")
        )?;
        if let Some(quota) = self.quota {
            write!(f, ", with a CPU quota of {quota}")?;
        }
        let subsets = [
            ("allowed", self.allowed()),
            ("isolated", self.numbers(|cpu| cpu.is_isolated)),
            ("efficiency cores", self.numbers(|cpu| cpu.is_efficiency)),
            ("without local memory", self.numbers(|cpu| !cpu.has_memory)),
            ("busy with interrupts", self.interrupted()),
        ];
        let mut subsets = subsets
            .iter()
            .filter(|(_, cpus)| (1..self.cpus.len()).contains(&cpus.len()));
        subsets.try_for_each(|(name, cpus)| write!(f, "; {name}: {}", cpu_list(cpus)))
    }
}

fn read_list(path: &Path) -> Vec<usize> {
    fs::read_to_string(path)
        .ok()
        .and_then(|text| parse_cpu_list(&text))
        .unwrap_or_default()
}

fn read_number<T: std::str::FromStr>(path: &Path) -> Option<T> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Reads the online CPUs below `devices`, without their interrupts.
fn read_cpus(
    devices: &Path,
    allowed: &[usize],
    cpuset: Option<Vec<usize>>,
    memory_nodes: Option<Vec<usize>>,
) -> Vec<HardwareThread> {
    let cpu_root = devices.join("system/cpu");
    let node_root = devices.join("system/node");
    let online: BTreeSet<usize> = read_list(&cpu_root.join("online"))
        .into_iter()
        .chain(allowed.iter().copied())
        .collect();
    let isolated = read_list(&cpu_root.join("isolated"));
    let atoms = read_list(&devices.join("cpu_atom/cpus"));
    let node_cpus = |node| {
        (
            node,
            read_list(&node_root.join(format!("node{node}/cpulist"))),
        )
    };
    let nodes: Vec<_> = read_list(&node_root.join("online"))
        .into_iter()
        .map(node_cpus)
        .collect();
    // The kernel keeps the affinity within the cpuset, so any other list is that of another group.
    let cpuset = cpuset.filter(|cpuset| allowed.iter().all(|cpu| cpuset.contains(cpu)));
    let memory_nodes = memory_nodes.filter(|_| cpuset.is_some());
    let with_memory = read_list(&node_root.join("has_memory"));
    let has_memory = |node| {
        (with_memory.is_empty() || with_memory.contains(node))
            && memory_nodes
                .as_ref()
                .is_none_or(|nodes| nodes.contains(node))
    };
    let speed =
        |number: usize, file| read_number::<u64>(&cpu_root.join(format!("cpu{number}/{file}")));
    let top_speeds = ["cpu_capacity", "cpufreq/cpuinfo_max_freq"].map(|file| {
        (
            file,
            online.iter().filter_map(|cpu| speed(*cpu, file)).max(),
        )
    });
    let read = |&number: &usize| {
        let dir = cpu_root.join(format!("cpu{number}"));
        let first_in = |file: &str| read_list(&dir.join(file)).into_iter().min();
        let socket = read_number(&dir.join("topology/physical_package_id")).unwrap_or(0);
        let node = nodes.iter().find(|(_, cpus)| cpus.contains(&number));
        let level_3 = (0..8)
            .rfind(|index| read_number(&dir.join(format!("cache/index{index}/level"))) == Some(3));
        let cache = first_in(&format!(
            "cache/index{}/shared_cpu_list",
            level_3.unwrap_or(3)
        ));
        let is_slow = |&(file, top): &(_, Option<u64>)| {
            speed(number, file)
                .zip(top)
                .is_some_and(|(own, top)| own * 100 < top * EFFICIENCY_PERCENT)
        };
        HardwareThread {
            number,
            core: first_in("topology/thread_siblings_list")
                .or_else(|| first_in("topology/core_cpus_list"))
                .unwrap_or(number),
            cache: cache.or_else(|| node?.1.first().copied()).unwrap_or(0),
            node: node.map_or(0, |(node, _)| *node),
            socket,
            has_memory: node.is_none_or(|(node, _)| has_memory(node)),
            interrupts: 0,
            is_efficiency: atoms.contains(&number) || top_speeds.iter().any(is_slow),
            is_isolated: isolated.contains(&number),
            access: match &cpuset {
                _ if allowed.contains(&number) => CpuAccess::Allowed,
                Some(cpuset) if !cpuset.contains(&number) => CpuAccess::Forbidden,
                _ => CpuAccess::OnRequest,
            },
        }
    };
    let mut cpus: Vec<HardwareThread> = online.iter().map(read).collect();
    merge_private_caches(&mut cpus);
    cpus
}

/// Assumes one L3 cache per node if no two cores report the same one. Some hypervisors report such
/// a layout whatever the hardware is.
fn merge_private_caches(cpus: &mut [HardwareThread]) {
    let mut core_of_cache = BTreeMap::new();
    let is_private =
        |cpu: &HardwareThread| *core_of_cache.entry(cpu.cache).or_insert(cpu.core) == cpu.core;
    if !cpus.iter().all(is_private) {
        return;
    }
    let mut first_of_node = BTreeMap::new();
    for cpu in cpus {
        cpu.cache = *first_of_node.entry(cpu.node).or_insert(cpu.number);
    }
}

/// Sums device interrupts per CPU from /proc/interrupts. Device lines start with a number; on some
/// machines timer lines do too.
fn device_interrupts(text: &str) -> BTreeMap<usize, u64> {
    let mut lines = text.lines();
    let columns = lines
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .filter_map(|name| name.strip_prefix("CPU")?.parse().ok());
    let mut sums: BTreeMap<usize, u64> = columns.map(|cpu| (cpu, 0)).collect();
    for (name, counts) in lines.filter_map(|line| line.split_once(':')) {
        if name.trim().parse::<u32>().is_ok() && !counts.contains("timer") {
            for (sum, count) in sums.values_mut().zip(counts.split_whitespace()) {
                *sum += count.parse().unwrap_or(0);
            }
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_hybrid_processor_with_a_cpuset() {
        let devices = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = devices.path().join("system").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        write("cpu/online", "0-3");
        write("cpu/isolated", "2");
        for (cpu, (siblings, khz)) in [
            ("0-1", "5400000"),
            ("0-1", "5400000"),
            ("2", "5200000"),
            ("3", "4300000"),
        ]
        .iter()
        .enumerate()
        {
            write(
                &format!("cpu/cpu{cpu}/topology/thread_siblings_list"),
                siblings,
            );
            write(&format!("cpu/cpu{cpu}/cpufreq/cpuinfo_max_freq"), khz);
        }
        let cpus = read_cpus(devices.path(), &[0, 1], Some(vec![0, 1, 2]), None);
        assert_eq!(
            [cpus[2].access, cpus[3].access],
            [CpuAccess::OnRequest, CpuAccess::Forbidden]
        );
        assert_eq!(
            Machine { cpus, quota: None }.to_string(),
            "4 CPUs on 3 physical cores in 1 socket, with 1 NUMA node and 1 L3 cache; allowed: \
             CPUs 0-1; isolated: CPU 2; efficiency cores: CPU 3"
        );
    }

    #[test]
    fn a_node_has_memory_only_if_the_cpuset_allows_it() {
        let devices = tempfile::tempdir().unwrap();
        let nodes = devices.path().join("system/node");
        for node in 0..3 {
            fs::create_dir_all(nodes.join(format!("node{node}"))).unwrap();
            fs::write(nodes.join(format!("node{node}/cpulist")), node.to_string()).unwrap();
        }
        fs::write(nodes.join("online"), "0-2").unwrap();
        fs::write(nodes.join("has_memory"), "1-2").unwrap();
        let cpus = read_cpus(
            devices.path(),
            &[0, 1, 2],
            Some(vec![0, 1, 2]),
            Some(vec![0, 1]),
        );
        assert_eq!(
            cpus.iter().map(|cpu| cpu.has_memory).collect::<Vec<_>>(),
            [false, true, false]
        );
    }

    #[test]
    fn l3_caches_count_only_if_cores_share_them() {
        for (shared, expected) in [
            (["0", "1", "2", "3"], [0, 0, 0, 0]),
            (["0-1", "0-1", "2-3", "2-3"], [0, 0, 2, 2]),
        ] {
            let devices = tempfile::tempdir().unwrap();
            for (cpu, list) in shared.iter().enumerate() {
                let cache = devices
                    .path()
                    .join(format!("system/cpu/cpu{cpu}/cache/index3"));
                fs::create_dir_all(&cache).unwrap();
                fs::write(cache.join("shared_cpu_list"), list).unwrap();
            }
            let cpus = read_cpus(devices.path(), &[0, 1, 2, 3], None, None);
            assert_eq!(Vec::from_iter(cpus.iter().map(|cpu| cpu.cache)), expected);
        }
    }

    #[test]
    fn without_sysfs_each_allowed_cpu_is_a_core() {
        let cpus = read_cpus(tempfile::tempdir().unwrap().path(), &[2, 5], None, None);
        assert_eq!(
            cpus.iter()
                .map(|cpu| (cpu.core, cpu.cache, cpu.node))
                .collect::<Vec<_>>(),
            [(2, 0, 0), (5, 0, 0)]
        );
    }

    #[test]
    fn only_device_interrupts_are_counted() {
        let text = "  CPU0 CPU2\n 11: 90 90 GICv3 arch_timer\n 36: 1 30 PCI-MSIX-0000:00:02.0 \
                    nvme0q1\n 41: 4 0 PCI eth0\nLOC: 70 70 Local\nERR: 0";
        assert_eq!(device_interrupts(text), BTreeMap::from([(0, 5), (2, 30)]));
        assert!(device_interrupts("").is_empty());
    }
}
