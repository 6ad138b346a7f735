//! What else ran on the generator's machine during a run.

use super::Report;
use crate::process::MonitorSample;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The load of the CPUs that the generator and any local server may use, in percent of one core.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub(crate) struct HostLoad {
    /// The work of all processes.
    pub busy_percent: f64,
    /// The most that the hypervisor withheld from one CPU.
    pub stolen_percent: f64,
    /// The number of CPUs on which the server processes may run, if they are known.
    pub server_cpus: Option<usize>,
}

impl HostLoad {
    pub(super) fn of(start: &MonitorSample, end: &MonitorSample, seconds: f64) -> Option<HostLoad> {
        let times = end.cpu_times_since(start);
        let percent = |ns: u64| ns as f64 / seconds / 1e7;
        let stolen_ns = times.iter().map(|time| time.stolen_ns).max()?;
        (seconds > 0.0).then(|| HostLoad {
            busy_percent: percent(times.iter().map(|time| time.busy_ns).sum()),
            stolen_percent: percent(stolen_ns),
            server_cpus: end.server_cpus(),
        })
    }
}

impl Report {
    /// Returns whether the servers are known to run on the generator's machine.
    pub(super) fn is_local(&self) -> bool {
        let is_loopback = |server: &String| {
            server
                .parse::<SocketAddr>()
                .is_ok_and(|address| address.ip().is_loopback())
        };
        self.server_cpu_percent.is_some() || self.header.servers.iter().any(is_loopback)
    }

    /// Returns the CPU time of the servers on this machine, if it is known. Their metrics omit
    /// background threads.
    pub(super) fn local_server_percent(&self) -> Option<f64> {
        let threads = &self.server_utilization;
        if !self.is_local() {
            return Some(0.0);
        }
        self.server_cpu_percent.or_else(|| {
            (!threads.is_empty()).then(|| threads.iter().map(|thread| thread.busy_percent).sum())
        })
    }

    /// Returns the CPU time of everything but the generator and the servers, if it is known.
    pub(super) fn other_work_percent(&self) -> Option<f64> {
        let ours = self.generator.cpu_percent + self.local_server_percent()?;
        Some(self.host.as_ref()?.busy_percent - ours)
    }
}
