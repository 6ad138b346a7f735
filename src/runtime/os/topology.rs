//! Lists of CPUs, and a summary of the CPUs that this process may use. `machine` has the full layout.

use super::machine::{CpuAccess, Machine};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One hardware thread.
#[derive(Clone, Copy, Debug)]
pub struct Cpu {
    pub number: usize,
    /// Physical core, numbered across all sockets.
    pub core: usize,
    pub socket: usize,
    /// Device interrupts since boot.
    pub interrupts: u64,
}

/// The CPUs available to this process.
pub struct CpuTopology {
    pub cpus: Vec<Cpu>,
    /// CPU quota in whole CPUs. Less than the number of CPUs under a cgroup limit.
    pub time: usize,
}

impl CpuTopology {
    pub fn of_this_machine() -> CpuTopology {
        let machine = Machine::detect();
        let allowed = machine.cpus.iter().filter(|cpu| cpu.access == CpuAccess::Allowed);
        let cpus: Vec<Cpu> =
            allowed.map(|cpu| Cpu { number: cpu.number, core: cpu.core, socket: cpu.socket, interrupts: cpu.interrupts }).collect();
        CpuTopology { time: machine.quota.unwrap_or(cpus.len()), cpus }
    }

    fn interrupts_where(&self, is: impl Fn(&Cpu) -> bool) -> u64 {
        self.cpus.iter().filter(|cpu| is(cpu)).map(|cpu| cpu.interrupts).sum()
    }

    fn count(&self, of: fn(&Cpu) -> usize) -> usize {
        self.cpus.iter().map(of).collect::<BTreeSet<_>>().len()
    }

    /// Returns true if the CPU's core handles more than twice an even share of the interrupts.
    fn is_interrupted(&self, cpu: &Cpu) -> bool {
        self.interrupts_where(|other| other.core == cpu.core) * self.count(|cpu| cpu.core) as u64 > 2 * self.interrupts_where(|_| true)
    }

    /// Returns all CPU numbers, best first:
    /// 1. one CPU of each physical core before any sibling, and the siblings of the very first last;
    /// 2. socket by socket, starting with the one that has the most interrupts and so is nearest to the devices;
    /// 3. within a socket, cores that are busy with interrupts last.
    ///
    /// Among the equally best CPUs the `nth` comes first, so that servers on one machine start at different CPUs.
    pub fn best_first(&self, nth: usize) -> Vec<usize> {
        let rank = |cpu: &Cpu| {
            let siblings_before = self.cpus.iter().filter(|other| other.core == cpu.core && other.number < cpu.number).count();
            (siblings_before, Reverse(self.interrupts_where(|other| other.socket == cpu.socket)), cpu.socket, self.is_interrupted(cpu))
        };
        let mut ranked: Vec<_> = self.cpus.iter().map(|cpu| (rank(cpu), cpu)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        let Some(best) = ranked.chunk_by_mut(|(one, _), (next, _)| one == next).next() else { return Vec::new() };
        best.rotate_left(nth % best.len());
        let first_core = best[0].1.core;
        ranked[1..].sort_by_key(|(_, cpu)| cpu.core == first_core);
        ranked.into_iter().map(|(_, cpu)| cpu.number).collect()
    }
}

impl fmt::Display for CpuTopology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cores, sockets) = (counted(self.count(|cpu| cpu.core), "physical core"), counted(self.count(|cpu| cpu.socket), "socket"));
        write!(f, "{} on {cores} in {sockets}", counted(self.cpus.len(), "CPU"))?;
        if self.time < self.cpus.len() {
            write!(f, ", with a CPU quota of {}", self.time)?;
        }
        let interrupted: Vec<usize> = self.cpus.iter().filter(|cpu| self.is_interrupted(cpu)).map(|cpu| cpu.number).collect();
        if interrupted.is_empty() { Ok(()) } else { write!(f, "; busy with interrupts: {}", cpu_list(&interrupted)) }
    }
}

/// Formats a count with its noun: "1 shard", "2 shards".
pub fn counted(count: usize, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Formats CPU numbers: "CPU 3", "CPUs 0,2,4-7".
pub fn cpu_list(cpus: &[usize]) -> String {
    format!("{} {}", if cpus.len() == 1 { "CPU" } else { "CPUs" }, cpu_ranges(cpus))
}

/// Formats CPU numbers as the kernel does: "0,2,4-7".
pub(crate) fn cpu_ranges(cpus: &[usize]) -> String {
    let show = |run: &[usize]| if let [first, .., last] = run { format!("{first}-{last}") } else { run[0].to_string() };
    cpus.chunk_by(|one, next| one + 1 == *next).map(show).collect::<Vec<_>>().join(",")
}

/// Parses that format. Returns `None` for an empty list, a repeated CPU, or one that does not fit into an affinity mask.
pub(crate) fn parse_cpu_list(text: &str) -> Option<Vec<usize>> {
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (first.trim().parse::<usize>().ok()?, last.trim().parse::<usize>().ok()?);
        if first > last || last >= libc::CPU_SETSIZE as usize || cpus.iter().any(|cpu| (first..=last).contains(cpu)) {
            return None;
        }
        cpus.extend(first..=last);
    }
    Some(cpus)
}

/// Sums device interrupts per CPU from /proc/interrupts. Device lines start with a number; on some machines timer lines do too.
pub(super) fn device_interrupts(text: &str) -> BTreeMap<usize, u64> {
    let mut lines = text.lines();
    let columns = lines.next().unwrap_or_default().split_whitespace().filter_map(|name| name.strip_prefix("CPU")?.parse().ok());
    let mut sums: BTreeMap<usize, u64> = columns.map(|cpu| (cpu, 0)).collect();
    for (name, counts) in lines.filter_map(|line| line.split_once(':')) {
        if name.trim().parse::<u32>().is_ok() && !counts.contains("timer") {
            sums.values_mut().zip(counts.split_whitespace()).for_each(|(sum, count)| *sum += count.parse().unwrap_or(0));
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a machine with a common numbering: sockets alternate, and siblings come after all cores.
    fn machine(sockets: usize, cores: usize, cpus: usize) -> CpuTopology {
        let cpu = |number| Cpu { number, core: number % cores, socket: number % sockets, interrupts: 10 };
        CpuTopology { cpus: (0..cpus).map(cpu).collect(), time: cpus }
    }

    #[test]
    fn cpus_are_ordered_by_socket_with_hyperthread_siblings_last() {
        assert_eq!(machine(2, 6, 12).best_first(0), [0, 2, 4, 1, 3, 5, 8, 10, 7, 9, 11, 6]);
        assert_eq!(machine(2, 6, 12).best_first(4), [2, 4, 0, 1, 3, 5, 6, 10, 7, 9, 11, 8]);
    }

    #[test]
    fn the_socket_with_interrupts_is_preferred_and_its_interrupt_core_comes_last() {
        let mut machine = machine(2, 6, 12);
        machine.cpus[7].interrupts = 1000;
        assert_eq!(machine.best_first(0)[..6], [3, 5, 1, 0, 2, 4]);
        assert_eq!(machine.to_string(), "12 CPUs on 6 physical cores in 2 sockets; busy with interrupts: CPUs 1,7");
    }

    #[test]
    fn only_device_interrupts_are_counted() {
        let text = "  CPU0 CPU2\n 11: 90 90 GICv3 arch_timer\n 36: 1 30 PCI-MSIX-0000:00:02.0 nvme0q1\n 41: 4 0 PCI eth0\nLOC: 70 70 Local\nERR: 0";
        assert_eq!(device_interrupts(text), BTreeMap::from([(0, 5), (2, 30)]));
        assert!(device_interrupts("").is_empty());
    }
}
