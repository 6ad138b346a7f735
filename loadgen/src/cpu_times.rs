//! The time that each CPU of this machine has worked, for any process, read from `/proc/stat`.

use std::collections::BTreeMap;

/// Resolution of the kernel's CPU counters. `USER_HZ` is 100 on all supported architectures.
pub(crate) const TICK_NS: u64 = 10_000_000;

/// The times of one CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct CpuTime {
    /// Excludes interrupts, which the load itself causes.
    pub busy_ns: u64,
    /// Time in which the CPU had work, but the hypervisor ran something else.
    pub stolen_ns: u64,
}

/// The times of all CPUs by their numbers. Empty if they are unavailable.
#[derive(Clone, Debug, Default)]
pub(crate) struct CpuTimes(BTreeMap<usize, CpuTime>);

impl CpuTimes {
    pub(crate) fn read() -> CpuTimes {
        CpuTimes::parse(&std::fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    /// `procfs::KernelStats` drops the CPUs' numbers, which have gaps if some are offline.
    fn parse(text: &str) -> CpuTimes {
        let cpu = |line: &str| {
            let (number, ticks) = line.strip_prefix("cpu")?.split_once(' ')?;
            let ticks: Vec<u64> = ticks.split(' ').flat_map(str::parse).collect();
            let [user, nice, system, _idle, _io, _irq, _soft, steal, ..] = ticks[..] else {
                return None;
            };
            let time = CpuTime {
                busy_ns: (user + nice + system) * TICK_NS,
                stolen_ns: steal * TICK_NS,
            };
            Some((number.parse().ok()?, time))
        };
        CpuTimes(text.lines().filter_map(cpu).collect())
    }

    /// Returns each CPU's number, and its times since an earlier reading.
    pub(crate) fn since<'a>(
        &'a self,
        earlier: &'a CpuTimes,
    ) -> impl Iterator<Item = (usize, CpuTime)> + 'a {
        self.0.iter().filter_map(|(number, now)| {
            let before = earlier.0.get(number)?;
            let time = CpuTime {
                busy_ns: now.busy_ns.saturating_sub(before.busy_ns),
                stolen_ns: now.stolen_ns.saturating_sub(before.stolen_ns),
            };
            Some((*number, time))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_interrupts_and_the_sum_of_all_cpus_are_not_counted() {
        let before = CpuTimes::parse("cpu  1 1 1 1 1 1 1 1 0 0\ncpu3 1 1 1 1 1 1 1 1 0 0\n");
        let after = CpuTimes::parse("cpu  9 9 9 9 9 9 9 9 0 0\ncpu3 2 3 4 9 9 9 9 5 0 0\nctxt 7\n");
        let time = CpuTime {
            busy_ns: 6 * TICK_NS,
            stolen_ns: 4 * TICK_NS,
        };
        assert_eq!(after.since(&before).collect::<Vec<_>>(), [(3, time)]);
    }
}
