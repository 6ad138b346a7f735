//! Describes what was measured: the server's version and I/O back end, the CPUs and the disk.

use crate::report::{DiskProbe, RunEnvironment, us_text};
use falconer_host::mounts::mount_of;
use serde::Serialize;
use std::path::Path;

/// The disk of the servers.
#[derive(Default, Serialize)]
pub(super) struct Disk {
    pub file_system: Option<String>,
    pub device: Option<String>,
    /// The median of single durable writes. For other machines, it is the mean of a server's log
    /// writes under the lightest load.
    pub fsync_us: Option<f64>,
}

impl Disk {
    /// Examines the disk of a local directory, which takes two seconds. The first run reports a
    /// directory that cannot be used.
    pub(super) fn of(dir: &Path) -> Disk {
        let mount = mount_of(dir);
        Disk {
            file_system: mount.as_ref().map(|mount| mount.fs_type.clone()),
            device: mount.map(|mount| mount.mount_source.unwrap_or_else(|| "none".into())),
            fsync_us: DiskProbe::of(dir).ok().map(|probe| probe.p50_us),
        }
    }

    pub(super) fn is_memory(&self) -> bool {
        matches!(self.file_system.as_deref(), Some("tmpfs" | "ramfs"))
    }

    fn text(&self) -> Option<String> {
        let name = self.file_system.as_ref().zip(self.device.as_ref());
        let name = name.map(|(file_system, device)| format!("{file_system} on {device}"));
        let fsync = self.fsync_us.map(|us| format!("{} per fsync", us_text(us)));
        let parts: Vec<String> = name.into_iter().chain(fsync).collect();
        (!parts.is_empty()).then(|| format!("Disk: {}.", parts.join(", ")))
    }
}

/// The servers and their machine.
#[derive(Default, Serialize)]
pub(super) struct Machine {
    pub io_backend: Option<String>,
    /// The CPUs of each server.
    pub server_cpus: usize,
    pub is_ensemble: bool,
    /// The processor, and how the CPUs were divided.
    #[serde(skip)]
    pub division: String,
    pub disk: Disk,
    /// That of the first run.
    pub environment: RunEnvironment,
}

impl Machine {
    /// Returns Falconer's own version from one such as "3.9.5-falconer-0.7.0 leader".
    pub(super) fn version(&self) -> Option<&str> {
        let full = self.environment.server_versions.first()?;
        full.split_once("falconer-")?.1.split(' ').next()
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let version = self.version().unwrap_or("of an unknown version");
        let backend = self.io_backend.as_ref();
        let backend = backend.map_or(String::new(), |name| format!(" with {name}"));
        let disk = self.disk.text();
        let server = [format!("Falconer {version}{backend}.")].into_iter();
        let server: Vec<String> = server.chain(disk).collect();
        vec![server.join(" "), self.division.clone()]
    }
}
