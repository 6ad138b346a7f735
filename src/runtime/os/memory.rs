//! Measures this process's memory use and limit, and returns free memory to the system. A value that the kernel does not report is 0.

use super::sys;
use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

/// Shorter than the one second after which mimalloc purges on whichever thread next calls it.
const RELEASE_EVERY: Duration = Duration::from_millis(750);

/// Starts the thread that returns free memory to the system. Without it a core would do that work and delay its clients, and an idle server
/// would never release memory.
pub fn release_regularly() -> io::Result<()> {
    let release = || {
        loop {
            thread::sleep(RELEASE_EVERY);
            sys::release_free_memory();
        }
    };
    thread::Builder::new().name("memory".into()).spawn(release).map(drop)
}

/// Returns the machine's memory, or the lowest cgroup limit of this process if that is less.
pub fn total_bytes() -> u64 {
    let machine = field("/proc/meminfo", "MemTotal:");
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let group = group.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let limits = Path::new("/sys/fs/cgroup").join(group);
    let limits = limits.ancestors().take_while(|dir| dir.starts_with("/sys/fs/cgroup"));
    // A cgroup without a limit reports "max".
    let limits = limits.filter_map(|dir| fs::read_to_string(dir.join("memory.max")).ok()?.trim().parse().ok());
    limits.fold(machine, u64::min)
}

/// Returns the resident set size of this process.
pub fn used_bytes() -> u64 {
    field("/proc/self/status", "VmRSS:")
}

/// Reads a field given in kB from a procfs file, and returns it in bytes.
fn field(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let value = text.lines().find_map(|line| line.strip_prefix(name)).and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    value.unwrap_or(0) << 10
}
