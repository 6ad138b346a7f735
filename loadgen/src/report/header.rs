//! The context needed to reproduce a run: command line, versions, machine and server configuration.
//! Unavailable values are left empty.

use crate::clock::now_ns;
use crate::control::ControlClient;
use crate::secrets::shown_command_line;
use crate::security::Security;
use crate::server::Server;
use crate::server_metrics::four_letters;
use falconer_host::disk::durable_writes;
use falconer_host::memory::machine_bytes;
use falconer_host::names::{host_name, kernel_release};
use procfs::{CpuInfo, Current, LoadAverage};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

const RESPONSE_TIMEOUT_MS: u64 = 2000;
/// Duration of the disk probe.
const DISK_PROBE: Duration = Duration::from_secs(2);

const ROUND_TRIPS: usize = 21;

/// A JVM has compiled the paths of a load after this warm-up, or after this many requests.
pub(crate) const JVM_WARM_UP: Duration = Duration::from_secs(20);
const JVM_WARM_REQUESTS: u64 = 500_000;

/// Results of sequential 4 KiB durable writes, measured before the run.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub(crate) struct DiskProbe {
    pub directory: String,
    /// True if the writes bypassed the page cache.
    pub direct: bool,
    pub writes_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

impl DiskProbe {
    pub(crate) fn of(dir: &Path) -> Result<DiskProbe, String> {
        let (direct, times) = durable_writes(dir, DISK_PROBE)
            .map_err(|error| format!("--disk {}: {error}", dir.display()))?;
        let us = |quantile| times.value_at_quantile(quantile) as f64 / 1000.0;
        Ok(DiskProbe {
            directory: dir.display().to_string(),
            direct,
            writes_per_s: times.len() as f64 / DISK_PROBE.as_secs_f64(),
            p50_us: us(0.5),
            p99_us: us(0.99),
            max_us: times.max() as f64 / 1000.0,
        })
    }
}

/// The environment of a run.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub(crate) struct RunEnvironment {
    pub command: String,
    pub generator: String,
    pub seed: u64,
    pub servers: Vec<String>,
    /// Each server's version and mode, from `srvr`.
    pub server_versions: Vec<String>,
    /// One of the servers is a ZooKeeper that has had too little load to run at its full speed.
    pub has_cold_jvm: bool,
    /// The first server's response to `conf`.
    pub server_configuration: Vec<String>,
    /// Median latency of a few reads on the first server, measured before the run.
    pub round_trip_us: Option<f64>,
    /// Probe of the directory given with `--disk`.
    pub disk: Option<DiskProbe>,
    pub host: String,
    pub kernel: String,
    pub cpu: String,
    pub cores: usize,
    pub memory_mb: u64,
    pub load_average: String,
}

impl RunEnvironment {
    /// Collects the header. Fails only if the `--disk` directory is not writable.
    pub(crate) fn collect(
        servers: &[Server],
        security: &Security,
        disk: Option<&Path>,
        seed: u64,
    ) -> Result<RunEnvironment, String> {
        let query = |server, word| four_letters(server, security, word).unwrap_or_default();
        let responses: Vec<String> = servers.iter().map(|server| query(server, "srvr")).collect();
        let cpus = CpuInfo::current().ok();
        let cpu = cpus.as_ref().and_then(|cpus| cpus.model_name(0));
        let load_text =
            |load: LoadAverage| format!("{:.2} {:.2} {:.2}", load.one, load.five, load.fifteen);
        Ok(RunEnvironment {
            command: shown_command_line(std::env::args()),
            generator: format!("falconer-loadgen {}", env!("CARGO_PKG_VERSION")),
            seed,
            servers: servers.iter().map(Server::to_string).collect(),
            server_versions: responses
                .iter()
                .map(|response| version_and_mode(response))
                .collect(),
            has_cold_jvm: responses.iter().any(|response| is_cold_jvm(response)),
            // Avoid a second timeout if the server did not respond to `srvr`.
            server_configuration: if responses[0].is_empty() {
                Vec::new()
            } else {
                query(&servers[0], "conf")
                    .lines()
                    .map(str::to_string)
                    .collect()
            },
            round_trip_us: round_trip_us(&servers[0], security),
            disk: disk.map(DiskProbe::of).transpose()?,
            host: host_name(),
            kernel: kernel_release(),
            cpu: cpu.unwrap_or_default().into(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_mb: machine_bytes().unwrap_or(0) >> 20,
            load_average: LoadAverage::current().map(load_text).unwrap_or_default(),
        })
    }

    /// Returns the servers that responded to `srvr`.
    pub(crate) fn responsive_servers(&self, servers: &[Server]) -> Vec<Server> {
        let answered =
            |(server, version): (&Server, &String)| (!version.is_empty()).then(|| server.clone());
        servers
            .iter()
            .zip(&self.server_versions)
            .filter_map(answered)
            .collect()
    }
}

fn round_trip_us(server: &Server, security: &Security) -> Option<f64> {
    let mut control = ControlClient::connect(server, security, RESPONSE_TIMEOUT_MS).ok()?;
    let mut times_ns = Vec::new();
    for _ in 0..ROUND_TRIPS {
        let begin_ns = now_ns();
        control.exists("/zookeeper").ok()?;
        times_ns.push(now_ns() - begin_ns);
    }
    control.close().ok()?;
    times_ns.sort_unstable();
    Some(times_ns[ROUND_TRIPS / 2] as f64 / 1000.0)
}

/// Judges by the response to `srvr`. Keeper's starts differently, and Falconer's names it.
fn is_cold_jvm(response: &str) -> bool {
    let after = |name: &str| response.lines().find_map(|line| line.strip_prefix(name));
    let is_jvm = after("Zookeeper version:").is_some_and(|version| !version.contains("falconer"));
    let received = after("Received:").and_then(|count| count.trim().parse::<u64>().ok());
    is_jvm && received.is_some_and(|count| count < JVM_WARM_REQUESTS)
}

/// Extracts a string such as "3.9.3-… standalone" from the response to `srvr`.
fn version_and_mode(response: &str) -> String {
    let after = |name: &str| {
        response
            .lines()
            .find_map(|line| Some(line.split_once(name)?.1.trim().to_string()))
    };
    let version =
        after("version:").map(|text| text.split(',').next().unwrap_or_default().to_string());
    [version, after("Mode:")]
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_zookeeper_with_few_requests_is_cold() {
        for (response, expected) in [
            ("Zookeeper version: 3.9.3-c266\nReceived: 12\n", true),
            ("Zookeeper version: 3.9.3-c266\nReceived: 9000000\n", false),
            (
                "Zookeeper version: 3.9.5-falconer-0.7.0\nReceived: 1\n",
                false,
            ),
            ("ClickHouse Keeper version: v25.1\nReceived: 1\n", false),
        ] {
            assert_eq!(is_cold_jvm(response), expected, "{response}");
        }
    }

    #[test]
    fn version_and_mode_are_found() {
        let response = "Zookeeper version: 3.9.3-c26634f34490bb0ea7a09cc51e05ede3b4e320ee, built \
                        on 2024\nLatency: 0\nMode: standalone\n";
        assert_eq!(
            version_and_mode(response),
            "3.9.3-c26634f34490bb0ea7a09cc51e05ede3b4e320ee standalone"
        );
        assert_eq!(version_and_mode(""), "");
    }
}
