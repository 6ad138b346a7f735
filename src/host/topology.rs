//! A summary of the CPUs that this process may use. `machine` has the full layout.

use crate::cpu_list::{counted, cpu_list};
use crate::machine::{CpuAccess, HardwareThread, Machine};
use std::cmp::Reverse;
use std::collections::BTreeSet;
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
        let allowed = machine
            .cpus
            .iter()
            .filter(|cpu| cpu.access == CpuAccess::Allowed);
        let cpus: Vec<Cpu> = allowed
            .map(|cpu| Cpu {
                number: cpu.number,
                core: cpu.core,
                socket: cpu.socket,
                interrupts: cpu.interrupts,
            })
            .collect();
        CpuTopology {
            time: machine.quota.unwrap_or(cpus.len()),
            cpus,
        }
    }

    fn interrupts_where(&self, is: impl Fn(&Cpu) -> bool) -> u64 {
        self.cpus
            .iter()
            .filter(|cpu| is(cpu))
            .map(|cpu| cpu.interrupts)
            .sum()
    }

    fn count(&self, of: fn(&Cpu) -> usize) -> usize {
        self.cpus.iter().map(of).collect::<BTreeSet<_>>().len()
    }

    /// Returns true if the CPU's core handles more than twice an even share of the interrupts.
    fn is_interrupted(&self, cpu: &Cpu) -> bool {
        self.interrupts_where(|other| other.core == cpu.core) * self.count(|cpu| cpu.core) as u64
            > 2 * self.interrupts_where(|_| true)
    }

    /// Returns all CPU numbers, best first:
    /// 1. one CPU of each physical core before any sibling, and the siblings of the very first
    ///    last;
    /// 2. socket by socket, starting with the one that has the most interrupts and so is nearest to
    ///    the devices;
    /// 3. within a socket, cores that are busy with interrupts last.
    ///
    /// Among the equally best CPUs the `nth` comes first, so that servers on one machine start at
    /// different CPUs.
    pub(crate) fn best_first(&self, nth: usize) -> Vec<usize> {
        let rank = |cpu: &Cpu| {
            let siblings_before = self
                .cpus
                .iter()
                .filter(|other| other.core == cpu.core && other.number < cpu.number)
                .count();
            (
                siblings_before,
                Reverse(self.interrupts_where(|other| other.socket == cpu.socket)),
                cpu.socket,
                self.is_interrupted(cpu),
            )
        };
        let mut ranked: Vec<_> = self.cpus.iter().map(|cpu| (rank(cpu), cpu)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        let Some(best) = ranked
            .chunk_by_mut(|(one, _), (next, _)| one == next)
            .next()
        else {
            return Vec::new();
        };
        best.rotate_left(nth % best.len());
        let first_core = best[0].1.core;
        ranked[1..].sort_by_key(|(_, cpu)| cpu.core == first_core);
        ranked.into_iter().map(|(_, cpu)| cpu.number).collect()
    }
}

impl fmt::Display for CpuTopology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cores = counted(self.count(|cpu| cpu.core), "physical core");
        let sockets = counted(self.count(|cpu| cpu.socket), "socket");
        write!(
            f,
            "{} on {cores} in {sockets}",
            counted(self.cpus.len(), "CPU")
        )?;
        if self.time < self.cpus.len() {
            write!(f, ", with a CPU quota of {}", self.time)?;
        }
        let interrupted: Vec<usize> = self
            .cpus
            .iter()
            .filter(|cpu| self.is_interrupted(cpu))
            .map(|cpu| cpu.number)
            .collect();
        if interrupted.is_empty() {
            Ok(())
        } else {
            write!(f, "; busy with interrupts: {}", cpu_list(&interrupted))
        }
    }
}

/// Assumes one node and one L3 cache per socket, and no other CPUs.
impl From<&CpuTopology> for Machine {
    fn from(topology: &CpuTopology) -> Machine {
        let thread = |&Cpu {
                          number,
                          core,
                          socket,
                          interrupts,
                      }: &Cpu| HardwareThread {
            number,
            core,
            cache: socket,
            node: socket,
            socket,
            has_memory: true,
            interrupts,
            is_efficiency: false,
            is_isolated: false,
            access: CpuAccess::Allowed,
        };
        Machine {
            cpus: topology.cpus.iter().map(thread).collect(),
            quota: Some(topology.time).filter(|time| *time < topology.cpus.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a machine with a common numbering: sockets alternate, and siblings come after all
    /// cores.
    fn machine(sockets: usize, cores: usize, cpus: usize) -> CpuTopology {
        let cpu = |number| Cpu {
            number,
            core: number % cores,
            socket: number % sockets,
            interrupts: 10,
        };
        CpuTopology {
            cpus: (0..cpus).map(cpu).collect(),
            time: cpus,
        }
    }

    #[test]
    fn cpus_are_ordered_by_socket_with_hyperthread_siblings_last() {
        assert_eq!(
            machine(2, 6, 12).best_first(0),
            [0, 2, 4, 1, 3, 5, 8, 10, 7, 9, 11, 6]
        );
        assert_eq!(
            machine(2, 6, 12).best_first(4),
            [2, 4, 0, 1, 3, 5, 6, 10, 7, 9, 11, 8]
        );
    }

    #[test]
    fn the_socket_with_interrupts_is_preferred_and_its_interrupt_core_comes_last() {
        let mut machine = machine(2, 6, 12);
        machine.cpus[7].interrupts = 1000;
        assert_eq!(machine.best_first(0)[..6], [3, 5, 1, 0, 2, 4]);
        assert_eq!(
            machine.to_string(),
            "12 CPUs on 6 physical cores in 2 sockets; busy with interrupts: CPUs 1,7"
        );
    }
}
