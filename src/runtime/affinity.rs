//! Keeps threads pinned when the cpuset of a running server changes, which makes the kernel reset
//! every thread's affinity.
//!
//! A change of the affinity alone is an operator's decision. It is reported and left in place.

use crate::os::spare_cpus;
use falconer_host::cgroup;
use falconer_host::cpu_list::cpu_list;

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};
use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, io, thread};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the thread, if any thread is pinned. Call once all threads are in their places.
pub(crate) fn start() -> io::Result<()> {
    let mut guard = AffinityGuard {
        cpuset: cgroup::cpuset(),
        threads: BTreeMap::new(),
    };
    guard.check();
    let is_pinned = |thread: &PlacedThread| {
        guard
            .threads
            .values()
            .any(|other| other.wanted != thread.wanted)
    };
    if guard.threads.values().next().is_some_and(is_pinned) {
        thread::Builder::new()
            .name("affinity".into())
            .spawn(move || {
                loop {
                    thread::sleep(POLL_INTERVAL);
                    guard.check();
                }
            })?;
    }
    Ok(())
}

struct PlacedThread {
    name: String,
    wanted: Vec<usize>,
    /// Differs from `wanted` while the cpuset lacks some of those CPUs.
    actual: Vec<usize>,
}

struct AffinityGuard {
    cpuset: Option<Vec<usize>>,
    /// By thread id.
    threads: BTreeMap<i32, PlacedThread>,
}

impl AffinityGuard {
    fn check(&mut self) {
        let cpuset = cgroup::cpuset();
        let affinities = affinities();
        // A change in between would look like an operator's.
        if cpuset != cgroup::cpuset() {
            return;
        }
        self.threads.retain(|id, _| affinities.contains_key(id));
        let mut moved = Vec::new();
        for (id, actual) in affinities {
            let thread = self
                .threads
                .entry(id)
                .or_insert_with(|| PlacedThread::new(id, &actual));
            if cpuset != self.cpuset {
                thread.restore(id);
                moved.extend(
                    (thread.has_own_cpu() && thread.actual != thread.wanted)
                        .then(|| thread.name.clone()),
                );
            } else if actual != thread.actual {
                moved.extend(thread.has_own_cpu().then(|| thread.name.clone()));
                thread.wanted = actual.clone();
                thread.actual = actual;
            }
        }
        let threads = moved.join(",");
        let cpus = cpu_list(cpuset.as_deref().unwrap_or_default());
        match (cpuset != self.cpuset, moved.is_empty()) {
            (false, true) => {}
            (false, false) => {
                tracing::warn!(
                    threads,
                    "another process has changed the affinity of pinned threads; a restart pins them again"
                )
            }
            (true, true) => tracing::warn!(
                cpus,
                "the cpuset has changed; all threads are pinned as before until a restart plans for it"
            ),
            (true, false) => {
                tracing::warn!(
                    cpus,
                    threads,
                    "the cpuset has changed, and these threads are no longer pinned; restart the server"
                )
            }
        }
        self.cpuset = cpuset;
    }
}

impl PlacedThread {
    fn new(id: i32, cpus: &[usize]) -> PlacedThread {
        let name = fs::read_to_string(format!("/proc/self/task/{id}/comm"))
            .unwrap_or_default()
            .trim()
            .to_owned();
        PlacedThread {
            name,
            wanted: cpus.into(),
            actual: cpus.into(),
        }
    }

    /// A single spare CPU is shared, and a thread may leave it by itself.
    fn has_own_cpu(&self) -> bool {
        self.wanted.len() == 1 && !spare_cpus::are(&self.wanted)
    }

    fn restore(&mut self, id: i32) {
        let mut set = CpuSet::new();
        for cpu in &self.wanted {
            set.set(*cpu);
        }
        // The kernel keeps the CPUs that the cpuset has, and fails if there are none. `actual`
        // shows either.
        let _ = sched_setaffinity(Pid::from_raw(id), &set);
        self.actual = affinity(id).unwrap_or_default();
    }
}

/// Returns the affinity of each thread of this process.
fn affinities() -> BTreeMap<i32, Vec<usize>> {
    let ids = fs::read_dir("/proc/self/task")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|task| task.file_name().to_str()?.parse().ok());
    ids.filter_map(|id| Some((id, affinity(id)?))).collect()
}

fn affinity(id: i32) -> Option<Vec<usize>> {
    let set = sched_getaffinity(Pid::from_raw(id)).ok()?;
    Some(
        (0..CpuSet::MAX_CPU)
            .filter(|cpu| set.is_set(*cpu))
            .collect(),
    )
}
