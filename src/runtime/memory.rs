//! What memory this process has, gives back and may have: the machine's, or less in a container or a service with a limit.
//! Refuses to guess: what the kernel does not say is 0.

use super::sys;
use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

/// Less than the second after which mimalloc leaves it to whichever thread comes by.
const RELEASE_EVERY: Duration = Duration::from_millis(750);

/// Starts the thread that gives free memory back to the system. Without it a core does, and its clients wait; and an idle
/// server keeps all of it.
pub fn release_regularly() -> io::Result<()> {
    let release = || {
        loop {
            thread::sleep(RELEASE_EVERY);
            sys::release_free_memory();
        }
    };
    thread::Builder::new().name("memory".into()).spawn(release).map(drop)
}

/// Of the machine, or of the narrowest control group around this process.
pub fn total_bytes() -> u64 {
    let machine = field("/proc/meminfo", "MemTotal:");
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let group = group.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let limits = Path::new("/sys/fs/cgroup").join(group);
    let limits = limits.ancestors().take_while(|dir| dir.starts_with("/sys/fs/cgroup"));
    // A group without a limit says "max".
    let limits = limits.filter_map(|dir| fs::read_to_string(dir.join("memory.max")).ok()?.trim().parse().ok());
    limits.fold(machine, u64::min)
}

/// What is in memory of this process.
pub fn used_bytes() -> u64 {
    field("/proc/self/status", "VmRSS:")
}

/// A line of a file of the kernel's that counts in kB.
fn field(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let value = text.lines().find_map(|line| line.strip_prefix(name)).and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    value.unwrap_or(0) << 10
}
