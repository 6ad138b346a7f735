//! Measures the machine's memory, and how much more this process can get beside all other programs.

use crate::cgroup::LimitingGroups;
use std::fs;

/// Returns the size of the machine's memory, or `None` if the kernel does not tell.
pub fn machine_bytes() -> Option<u64> {
    meminfo_bytes("MemTotal:")
}

/// The machine and the cgroups that limit this process.
pub struct AvailableMemory {
    groups: LimitingGroups,
}

impl AvailableMemory {
    pub fn find() -> AvailableMemory {
        AvailableMemory {
            groups: LimitingGroups::find(machine_bytes().unwrap_or(u64::MAX)),
        }
    }

    /// Returns the least that any of them has available, or `None` if the kernel does not tell. The
    /// page cache is available, but files in tmpfs are not. This can take milliseconds.
    pub fn bytes(&self) -> Option<u64> {
        let machine_bytes = meminfo_bytes("MemAvailable:");
        machine_bytes
            .into_iter()
            .chain(self.groups.available_bytes())
            .min()
    }
}

/// `procfs::Meminfo` requires fields that a sandbox such as gVisor does not report.
fn meminfo_bytes(name: &str) -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}
