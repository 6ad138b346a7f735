//! CPU time and resident memory of processes, read from `/proc`. An unreadable process is an error.
//!
//! CPU time is the sum of the threads' `schedstat`, accurate to a scheduler tick. That sum omits
//! threads that have exited, so the coarser process-wide counter is used when it is clearly larger.

use crate::cpu_times::{CpuTime, CpuTimes, TICK_NS};
use crate::security::Security;
use crate::server::Server;
use crate::server_metrics::{self, MetricsPage, ServerMetrics};
use procfs::process::{Process, Schedstat};
use procfs::{FromRead, ProcError};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum rounding error between two readings of the user and system counters.
const ROUNDING_NS: u64 = 4 * TICK_NS;

/// A process that cannot be sampled.
#[derive(Debug, thiserror::Error)]
#[error("cannot sample process {pid}: {reason}")]
pub(crate) struct ProcessError {
    pid: u32,
    reason: String,
}

/// One sample of a process's resource use.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ProcessSample {
    /// Run time of each live thread, in nanoseconds.
    threads: BTreeMap<i32, u64>,
    names: BTreeMap<i32, String>,
    /// The CPUs on which any of the threads may run.
    cpus: BTreeSet<usize>,
    /// Run time of all threads, including exited ones, with tick resolution.
    process_cpu_ns: u64,
    pub rss_bytes: u64,
    /// Bytes written to disk so far; 0 if unavailable.
    pub disk_bytes: u64,
}

impl ProcessSample {
    /// Samples a process.
    pub(crate) fn of(pid: u32) -> Result<ProcessSample, ProcessError> {
        let error = |reason: String| ProcessError { pid, reason };
        let mut threads = BTreeMap::new();
        let mut names = BTreeMap::new();
        let mut cpus = BTreeSet::new();
        let unreadable = |cause: ProcError| error(cause.to_string());
        let process = Process::new(pid.cast_signed()).map_err(unreadable)?;
        for task in process.tasks().map_err(unreadable)?.flatten() {
            // A thread may exit after the directory is listed.
            let (Ok(times), Ok(stat)) = (task.schedstat(), task.stat()) else {
                continue;
            };
            threads.insert(task.tid, times.sum_exec_runtime);
            // `status` would cut a name such as `SyncThread:0` at the colon.
            names.insert(task.tid, stat.comm);

            let allowed = task
                .status()
                .ok()
                .and_then(|status| status.cpus_allowed_list);
            for (first, last) in allowed.unwrap_or_default() {
                cpus.extend(first as usize..=last as usize);
            }
        }
        if threads.is_empty() {
            return Err(error(
                "no readable thread in /proc (does the kernel have schedstat?)".into(),
            ));
        }

        let stat = process.stat().map_err(unreadable)?;
        let rss_bytes = exact_rss_bytes(&process).unwrap_or(stat.rss * procfs::page_size());
        Ok(ProcessSample {
            threads,
            names,
            cpus,
            process_cpu_ns: (stat.utime + stat.stime) * TICK_NS,
            rss_bytes,
            disk_bytes: process.io().map_or(0, |io| io.write_bytes),
        })
    }

    /// Returns the CPU time used since an earlier sample, in nanoseconds.
    pub(crate) fn cpu_ns_since(&self, earlier: &ProcessSample) -> u64 {
        let exact = self
            .thread_ns_since(earlier)
            .map(|(_, run_ns)| run_ns)
            .sum();
        let whole = self.process_cpu_ns.saturating_sub(earlier.process_cpu_ns);
        if whole > exact + ROUNDING_NS {
            whole
        } else {
            exact
        }
    }

    /// Returns the name of each live thread, and the CPU time that it has used since an earlier
    /// sample.
    fn thread_ns_since<'a>(
        &'a self,
        earlier: &'a ProcessSample,
    ) -> impl Iterator<Item = (&'a str, u64)> {
        self.threads.iter().map(|(tid, run_ns)| {
            let before_ns = earlier.threads.get(tid).copied().unwrap_or(0);
            (
                self.names.get(tid).map_or("", String::as_str),
                run_ns.saturating_sub(before_ns),
            )
        })
    }
}

/// Needs more permissions than the estimate in `stat`.
fn exact_rss_bytes(process: &Process) -> Option<u64> {
    let rollup = process.smaps_rollup().ok()?.memory_map_rollup;
    rollup.0.first()?.extension.map.get("Rss").copied()
}

/// Returns the calling thread's total run time and run queue wait, in nanoseconds.
pub(crate) fn thread_run_wait_ns() -> Option<(u64, u64)> {
    let times = Schedstat::from_file("/proc/thread-self/schedstat").ok()?;
    Some((times.sum_exec_runtime, times.run_delay))
}

/// The server processes to sample in addition to this one, and the endpoints to query for metrics.
#[derive(Default)]
pub(crate) struct ProcessMonitor {
    pub servers: Vec<u32>,
    pub mntr: Vec<Server>,
    pub pages: Vec<MetricsPage>,
    /// TLS settings for `mntr`.
    pub security: Security,
}

/// One sample of all monitored processes.
#[derive(Clone, Debug)]
pub(crate) struct MonitorSample {
    servers: Vec<ProcessSample>,
    own: ProcessSample,
    machine: CpuTimes,
    /// Metrics by endpoint address. Only [`ProcessMonitor::sample_with_metrics`] fills this in.
    pub metrics: BTreeMap<String, ServerMetrics>,
}

impl ProcessMonitor {
    pub(crate) fn sample(&self) -> Result<MonitorSample, ProcessError> {
        let servers = self
            .servers
            .iter()
            .map(|&pid| ProcessSample::of(pid))
            .collect::<Result<_, _>>()?;
        Ok(MonitorSample {
            servers,
            own: ProcessSample::of(std::process::id())?,
            machine: CpuTimes::read(),
            metrics: BTreeMap::new(),
        })
    }

    /// Like [`ProcessMonitor::sample`], but also collects the servers' metrics.
    pub(crate) fn sample_with_metrics(&self) -> Result<MonitorSample, ProcessError> {
        let from_mntr = self.mntr.iter().map(|server| {
            (
                server.to_string(),
                server_metrics::from_mntr(server, &self.security),
            )
        });
        let of_pages = self
            .pages
            .iter()
            .map(|page| (format!("{}/metrics", page.server), page.read()));
        let metrics = from_mntr
            .chain(of_pages)
            .filter(|(_, metrics)| !metrics.is_empty())
            .collect();
        Ok(MonitorSample {
            metrics,
            ..self.sample()?
        })
    }
}

impl MonitorSample {
    /// Returns the servers' total CPU time since an earlier sample in nanoseconds, or `None` if no
    /// server is monitored.
    pub(crate) fn server_cpu_ns_since(&self, earlier: &MonitorSample) -> Option<u64> {
        let pairs = self.servers.iter().zip(&earlier.servers);
        (!self.servers.is_empty())
            .then(|| pairs.map(|(now, before)| now.cpu_ns_since(before)).sum())
    }

    /// Returns the name and CPU time in nanoseconds of each server thread that has run since an
    /// earlier sample, busiest first.
    pub(crate) fn server_thread_ns_since<'a>(
        &'a self,
        earlier: &'a MonitorSample,
    ) -> Vec<(&'a str, u64)> {
        let all = self
            .servers
            .iter()
            .zip(&earlier.servers)
            .flat_map(|(now, before)| now.thread_ns_since(before));
        let mut threads: Vec<_> = all.filter(|(_, run_ns)| *run_ns > 0).collect();
        threads.sort_by_key(|(_, run_ns)| std::cmp::Reverse(*run_ns));
        threads
    }

    /// Returns the bytes that the servers wrote to disk since an earlier sample, or `None` if no
    /// server is monitored.
    pub(crate) fn server_disk_bytes_since(&self, earlier: &MonitorSample) -> Option<u64> {
        let pairs = self.servers.iter().zip(&earlier.servers);
        (!self.servers.is_empty()).then(|| {
            pairs
                .map(|(now, before)| now.disk_bytes.saturating_sub(before.disk_bytes))
                .sum()
        })
    }

    pub(crate) fn own_cpu_ns_since(&self, earlier: &MonitorSample) -> u64 {
        self.own.cpu_ns_since(&earlier.own)
    }

    /// Returns the times since an earlier sample of the CPUs that the monitored processes may use.
    pub(crate) fn cpu_times_since(&self, earlier: &MonitorSample) -> Vec<CpuTime> {
        let processes = || self.servers.iter().chain([&self.own]);
        self.machine
            .since(&earlier.machine)
            .filter(|(cpu, _)| processes().any(|process| process.cpus.contains(cpu)))
            .map(|(_, time)| time)
            .collect()
    }

    /// Returns the number of CPUs on which the servers may run, or `None` if that is unknown.
    pub(crate) fn server_cpus(&self) -> Option<usize> {
        let cpus = self.servers.iter().flat_map(|server| &server.cpus);
        Some(cpus.collect::<BTreeSet<_>>().len()).filter(|count| *count > 0)
    }

    /// Returns the servers' total resident memory, or `None` if no server is monitored.
    pub(crate) fn server_rss_bytes(&self) -> Option<u64> {
        (!self.servers.is_empty()).then(|| self.servers.iter().map(|sample| sample.rss_bytes).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the calling thread busy until it has used this much CPU time, however long that takes.
    fn use_cpu(ms: u64) {
        let run_ns = || thread_run_wait_ns().unwrap().0;
        let until_ns = run_ns() + ms * 1_000_000;
        while run_ns() < until_ns {
            std::hint::spin_loop();
        }
    }

    #[test]
    fn own_cpu_time_and_memory_are_measured() {
        let monitor = ProcessMonitor {
            servers: vec![std::process::id()],
            ..ProcessMonitor::default()
        };
        let before = monitor.sample().unwrap();
        let allocation = std::hint::black_box(vec![1u8; 64 << 20]);
        use_cpu(20);
        let after = monitor.sample().unwrap();
        drop(allocation);
        assert!(after.own_cpu_ns_since(&before) > 5_000_000);
        assert!(
            after.server_rss_bytes().unwrap() > before.server_rss_bytes().unwrap() + (48 << 20)
        );
    }

    #[test]
    fn cpu_time_is_attributed_to_named_threads() {
        let monitor = ProcessMonitor {
            servers: vec![std::process::id()],
            ..ProcessMonitor::default()
        };
        let before = monitor.sample().unwrap();
        let work = move || {
            use_cpu(20);
            monitor.sample().unwrap()
        };
        let after = std::thread::Builder::new()
            .name("stage".into())
            .spawn(work)
            .unwrap()
            .join()
            .unwrap();
        let threads = after.server_thread_ns_since(&before);
        assert!(
            threads
                .iter()
                .any(|(name, run_ns)| *name == "stage" && *run_ns >= 20_000_000),
            "{threads:?}"
        );
    }

    #[test]
    fn threads_that_exit_between_samples_do_not_reduce_cpu_time() {
        let sample = |threads: &[(i32, u64)]| ProcessSample {
            threads: threads.iter().copied().collect(),
            ..ProcessSample::default()
        };
        assert_eq!(
            sample(&[(1, 50), (3, 7)]).cpu_ns_since(&sample(&[(1, 20), (2, 1000)])),
            37
        );
    }

    #[test]
    fn cpu_time_includes_exited_threads() {
        let before = ProcessSample::of(std::process::id()).unwrap();
        std::thread::spawn(|| use_cpu(200)).join().unwrap();
        let used_ns = ProcessSample::of(std::process::id())
            .unwrap()
            .cpu_ns_since(&before);
        assert!(used_ns > 50_000_000, "{used_ns} ns");
    }

    #[test]
    fn sampling_a_missing_process_is_an_error() {
        assert!(ProcessSample::of(u32::MAX / 2).is_err());
    }
}
