//! The servers of `tune` and `scale`. Unless the user's command restarts them, they start on this
//! machine, on free loopback ports and in a temporary directory.
//!
//! The generator and the server get separate CPUs if there are enough, so that no setting wins by
//! leaving CPU time to the generator.

use crate::args::{LoadArgs, LocalArgs, TargetArgs};
use crate::arrivals::Schedule;
use crate::knob::Settings;
use crate::pace::Speed;
use crate::plan::{PlanError, RunPlan};
use crate::profile::Profile;
use crate::progress::ProgressDisplay;
use crate::report::{Report, RunEnvironment};
use crate::restart::restart;
use crate::run::{run_once, spec_of};
use crate::server::Server;
use crate::spec::WorkloadSpec;
use crate::trace::TraceFile;
use falconer_host::machine::Machine;
use falconer_host::process::{self, die_with_parent};
use std::cell::Cell;
use std::fs::{self, File};
use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const SERVING: &str = "serving clients on ";
/// Below the ephemeral range, from which the kernel could give a port to another socket before the
/// server binds it.
const PEER_PORTS: Range<u16> = 10_000..20_000;

const FOREIGN_KEYS: [&str; 3] = ["audit.file", "data.log_dir", "ensemble.servers"];

/// Formats settings as a profile.
pub(crate) fn profile_text(settings: &Settings) -> String {
    let mut text = String::new();
    let mut current = "";
    for (key, value) in settings {
        let (section, name) = key.split_once('.').expect("every setting is in a section");
        if std::mem::replace(&mut current, section) != section {
            text += &format!("\n[{section}]\n");
        }
        text += &format!("{name} = {value}\n");
    }
    text
}

/// Returns what every started server needs: an admin port that is free, since its metrics show the
/// bottleneck, and room for all connections from one address.
fn bench_settings() -> Settings {
    ["admin.port", "client.connections_per_address_max"]
        .map(|key| (key.into(), 0.into()))
        .into()
}

/// Starts servers and applies loads to them.
pub(crate) struct LocalBench<'a> {
    binary: PathBuf,
    options: &'a LocalArgs,
    server_cpus: Vec<usize>,
    generator_cpus: Vec<usize>,
    /// The number of CPUs that a server can keep busy.
    pub cpus: usize,
    /// The CPUs of this machine, of which the generator sees only its own once a server runs.
    machine_cpus: usize,
    /// Whether the restarted servers may have other settings than the default.
    is_changed: Cell<bool>,
    interrupted: &'a AtomicBool,
}

fn stay_on(cpus: &[usize]) -> Result<(), PlanError> {
    process::stay_on(cpus)
        .map_err(|error| PlanError::Refused(format!("cannot set the CPU affinity: {error}")))
}

impl<'a> LocalBench<'a> {
    pub(crate) fn new(
        options: &'a LocalArgs,
        generator_threads: u32,
        interrupted: &'a AtomicBool,
    ) -> LocalBench<'a> {
        let beside_this_program = std::env::current_exe()
            .ok()
            .map(|path| path.with_file_name("falconer"))
            .filter(|path| path.is_file());
        let binary = options
            .falconer
            .clone()
            .or(beside_this_program)
            .unwrap_or_else(|| "falconer".into());
        let mut machine = Machine::detect();
        // Hardware threads of one core stay on the same side.
        machine.cpus.sort_by_key(|cpu| cpu.core);
        let all = machine.allowed();
        let machine_cpus = machine.quota.unwrap_or(all.len());
        let (server_cpus, generator_cpus) =
            match all.len().saturating_sub(generator_threads as usize) {
                0 => (all.clone(), all),
                count => (all[..count].to_vec(), all[count..].to_vec()),
            };
        let cpus = match options.restart {
            Some(_) => options
                .server_cpus
                .map_or(machine_cpus, |cpus| cpus as usize),
            None => (server_cpus.len().min(machine_cpus) / options.ensemble.unwrap_or(1) as usize)
                .max(1),
        };
        LocalBench {
            binary,
            options,
            server_cpus,
            generator_cpus,
            cpus,
            machine_cpus,
            is_changed: Cell::new(false),
            interrupted,
        }
    }

    /// Returns whether the figures of a run come from several servers, or from other machines.
    pub(crate) fn is_ensemble(&self) -> bool {
        self.options.ensemble.is_some() || self.options.restart.is_some()
    }

    /// Describes the machine of a run, and how it was divided.
    pub(crate) fn describe(&self, header: &RunEnvironment) -> String {
        if self.options.restart.is_some() {
            return format!(
                "Servers: {}, taken to have {} CPUs each.",
                header.servers.join(", "),
                self.cpus
            );
        }
        let ensemble = self.options.ensemble.map_or(String::new(), |count| {
            format!(" An ensemble of {count} servers on one disk.")
        });
        let cpus = if self.server_cpus == self.generator_cpus {
            format!(
                "CPUs: {}, shared by the server and the generator",
                self.cpus
            )
        } else {
            format!(
                "CPUs: {} for the server, {} for the generator",
                self.cpus,
                self.generator_cpus.len()
            )
        };
        format!(
            "{}, Linux {}. {cpus}. Load average: {}.{ensemble}",
            header.cpu, header.kernel, header.load_average
        )
    }

    /// Starts the servers with `settings` as their profile, and waits until they serve clients.
    pub(crate) fn start(&self, settings: &Settings) -> Result<LocalServer, PlanError> {
        let target = TargetArgs {
            server_pids: Vec::new(),
            disk: None,
            ..self.options.target.clone()
        };
        if let Some(command) = &self.options.restart {
            self.check_interrupt()?;
            self.is_changed.set(!settings.is_empty());
            restart(command, &profile_text(settings), &target)?;
            return Ok(LocalServer {
                target,
                _processes: None,
            });
        }
        let dir = self
            .options
            .dir
            .join(format!("falconer-loadgen-{}", std::process::id()));
        let unusable = |error| PlanError::Refused(format!("cannot use {}: {error}", dir.display()));
        fs::create_dir(&dir).map_err(unusable)?;
        let mut processes = ServerProcesses {
            dir: dir.clone(),
            children: Vec::new(),
        };
        let mut profile = bench_settings();
        profile.extend(settings.clone());
        fs::write(dir.join("profile.toml"), profile_text(&profile)).map_err(unusable)?;
        if let Some(count) = self.options.ensemble {
            ensemble_config(count)
                .and_then(|text| fs::write(dir.join("ensemble.toml"), text))
                .map_err(unusable)?;
        }
        let logs: Vec<PathBuf> = (1..=self.options.ensemble.unwrap_or(1))
            .map(|id| dir.join(format!("output-{id}")))
            .collect();
        for (index, log) in logs.iter().enumerate() {
            let output = File::create(log).map_err(unusable)?;
            let mut command = self.command(&dir, index + 1);
            command
                .stdout(output.try_clone().map_err(unusable)?)
                .stderr(output);
            // Each server has its own CPUs if there are enough.
            let share = self.server_cpus.len() / logs.len();
            stay_on(if share == 0 {
                &self.server_cpus
            } else {
                &self.server_cpus[index * share..][..share]
            })?;
            processes.children.push(command.spawn().map_err(|error| {
                PlanError::Refused(format!(
                    "cannot run {}: {error}; name the server's binary with --falconer",
                    self.binary.display()
                ))
            })?);
        }
        stay_on(&self.generator_cpus)?;
        let servers = processes
            .children
            .iter_mut()
            .zip(&logs)
            .map(|(child, log)| self.wait_until_serving(child, log));
        let servers = servers.collect::<Result<_, _>>()?;
        let server_pids = processes.children.iter().map(Child::id).collect();
        Ok(LocalServer {
            target: TargetArgs {
                servers,
                server_pids,
                metrics: Vec::new(),
                ..target
            },
            _processes: Some(processes),
        })
    }

    fn command(&self, dir: &Path, id: usize) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(["serve", "--client-port", "0", "--profile"])
            .arg(dir.join("profile.toml"));
        command
            .arg("--data-dir")
            .arg(dir.join(format!("data-{id}")))
            .env_remove("FALCONER_RUNTIME")
            .stdin(Stdio::null());
        if self.options.ensemble.is_some() {
            command
                .arg(dir.join("ensemble.toml"))
                .args(["--id", &id.to_string()]);
        }
        die_with_parent(&mut command);
        // Ctrl-C must not stop the server before the run has ended.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command
    }

    fn wait_until_serving(&self, child: &mut Child, log: &Path) -> Result<Server, PlanError> {
        let begin = Instant::now();
        loop {
            let has_exited = !matches!(child.try_wait(), Ok(None));
            let output = fs::read_to_string(log).map_err(|error| {
                PlanError::Refused(format!("cannot read {}: {error}", log.display()))
            })?;
            if let Some(server) = served_address(&output) {
                return Ok(server);
            }
            self.check_interrupt()?;
            if has_exited || begin.elapsed() > START_TIMEOUT {
                let last_lines: Vec<&str> = output
                    .lines()
                    .skip(output.lines().count().saturating_sub(2))
                    .collect();
                return Err(PlanError::ServerStart(last_lines.join(" ")));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Fails if the server has no setting `key`. A value that it rejects fails only the trial of
    /// that value.
    pub(crate) fn check_key(&self, key: &str, value: &toml::Value) -> Result<(), PlanError> {
        if self.options.restart.is_some() {
            return Ok(());
        }
        match self.start(&Settings::from([(key.into(), value.clone())])) {
            Err(PlanError::ServerStart(output)) => match output.split_once("unknown key ") {
                Some((_, key_and_hint)) => Err(PlanError::Refused(format!(
                    "--try: unknown setting {key_and_hint}"
                ))),
                None => Ok(()),
            },
            started => started.map(drop),
        }
    }

    /// Fails if servers that this program starts cannot run with `profile`.
    pub(crate) fn check_profile(&self, profile: &Profile) -> Result<(), PlanError> {
        if self.options.restart.is_some() {
            return Ok(());
        }
        let refused = |why| PlanError::Refused(format!("--profile {}: {why}", profile.name));
        // These would lead a test server to the files or the peers of a real one.
        let mut keys = FOREIGN_KEYS.iter();
        if let Some(key) = keys.find(|key| profile.settings.contains_key(**key)) {
            return Err(refused(format!(
                "remove {key}: the test servers run by themselves, with all their files in --dir"
            )));
        }
        match self.start(&profile.settings) {
            Err(error @ PlanError::ServerStart(_)) => Err(refused(error.to_string())),
            started => started.map(drop),
        }
    }

    fn check_interrupt(&self) -> Result<(), PlanError> {
        if self.interrupted.load(Ordering::Relaxed) {
            Err(PlanError::Interrupted)
        } else {
            Ok(())
        }
    }

    /// Performs one run. An incorrect response is an error, since no measurement of such a server
    /// is of use.
    pub(crate) fn run(
        &self,
        server: &LocalServer,
        (name, spec): &(String, WorkloadSpec),
        load: &LoadArgs,
        schedule: Option<Schedule>,
    ) -> Result<Report, PlanError> {
        let plan = RunPlan {
            schedule,
            ..RunPlan::new(&server.target, spec, load)
        };
        let report = run_once(
            name,
            &plan,
            &mut ProgressDisplay::new(false),
            self.interrupted,
        );
        self.check_interrupt()?;
        let mut report = report?;
        if !report.is_clean() {
            return Err(PlanError::Incorrect(report.examples.join("; ")));
        }
        report.header.cores = self.machine_cpus;
        Ok(report)
    }
}

impl Drop for LocalBench<'_> {
    fn drop(&mut self) {
        if let Some(command) = self
            .options
            .restart
            .as_ref()
            .filter(|_| self.is_changed.get())
            && let Err(error) = restart(command, "", &self.options.target)
        {
            crate::output::warn(format_args!(
                "cannot return the servers to the default settings: {error}"
            ));
        }
    }
}

/// Checks the options of `command`, and returns them with the workloads. A trace runs at the
/// maximum speed unless it is given a rate.
pub(crate) fn bench_load(
    command: &str,
    local: &LocalArgs,
    load: &LoadArgs,
    names: &[String],
) -> Result<(LoadArgs, Vec<(String, WorkloadSpec)>), PlanError> {
    if !load.generators.is_empty() && local.restart.is_none() {
        return Err(PlanError::Refused(format!(
            "--generators needs --restart: the servers that `{command}` starts listen only on loopback"
        )));
    }
    let mut load = LoadArgs {
        speed: Some(Speed::Max),
        is_rating: true,
        ..load.clone()
    };
    // The default number of threads follows the machine, and a copy cannot use several.
    if names
        .iter()
        .any(|name| TraceFile::is_compressed(name.as_ref()))
    {
        load.threads = load.threads.min(load.copies);
    }
    let workloads = names
        .iter()
        .map(|name| spec_of(name, &load))
        .collect::<Result<_, _>>()?;
    Ok((load, workloads))
}

/// Returns the configuration of an ensemble on free loopback ports. It allows `mntr`, which tells
/// the servers' figures apart.
fn ensemble_config(count: u32) -> std::io::Result<String> {
    let mut ports = free_peer_ports();
    let mut text = "[admin]\nport = 0\nfour_letter_words = \"srvr,mntr\"\n".to_string();
    for id in 1..=count {
        let port = ports.next().ok_or_else(|| {
            std::io::Error::other(format!("no free loopback port in {PEER_PORTS:?}"))
        })?;
        text +=
            &format!("[[ensemble.servers]]\nid = {id}\nhost = \"127.0.0.1\"\npeer_port = {port}\n");
    }
    Ok(text)
}

/// Returns the peer ports that are not in use. Generators that run at the same time start at
/// different ones.
fn free_peer_ports() -> impl Iterator<Item = u16> {
    let first = std::process::id() as usize * 101 % PEER_PORTS.len();
    PEER_PORTS
        .cycle()
        .skip(first)
        .take(PEER_PORTS.len())
        .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
}

/// Finds the client address in a server's output.
fn served_address(output: &str) -> Option<Server> {
    let (line, _) = output.split_once(SERVING)?.1.split_once('\n')?;
    line.split([' ', ',']).next()?.parse().ok()
}

/// A running server or ensemble.
pub(crate) struct LocalServer {
    pub target: TargetArgs,
    _processes: Option<ServerProcesses>,
}

/// Kills the servers and deletes their directory when dropped.
struct ServerProcesses {
    dir: PathBuf,
    children: Vec<Child>,
}

impl Drop for ServerProcesses {
    fn drop(&mut self) {
        for child in &mut self.children {
            // These fail only if the server has already exited.
            let _ = child.kill().and_then(|()| child.wait());
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            crate::output::warn(format_args!(
                "cannot delete {}: {error}",
                self.dir.display()
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_one_table_per_section() {
        let settings: [(&str, toml::Value); 3] = [
            ("threads.shards", 2.into()),
            ("threads.pinning", "none".into()),
            ("data.x", 5.into()),
        ];
        let text = profile_text(
            &settings
                .into_iter()
                .map(|(key, value)| (key.into(), value))
                .collect(),
        );
        assert_eq!(
            text,
            "\n[data]\nx = 5\n\n[threads]\npinning = \"none\"\nshards = 2\n"
        );
    }

    #[test]
    fn an_ensemble_gets_distinct_ports_below_the_ephemeral_range() {
        let taken = free_peer_ports()
            .find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok())
            .unwrap();
        let config = ensemble_config(5).unwrap();
        let ports = config
            .lines()
            .filter_map(|line| line.strip_prefix("peer_port = ")?.parse().ok());
        let ports: std::collections::BTreeSet<u16> = ports.collect();
        assert!(
            ports.len() == 5 && ports.iter().all(|port| *port < 32_768),
            "{config}"
        );
        assert!(
            !ports.contains(&taken.local_addr().unwrap().port()),
            "{config}"
        );
    }

    #[test]
    fn a_partial_line_is_not_taken_for_the_address() {
        assert_eq!(
            served_address("falconer: serving clients on 127.0.0.1:40"),
            None
        );
        assert_eq!(
            served_address("falconer: serving clients on 127.0.0.1:4021\n")
                .unwrap()
                .address
                .port(),
            4021
        );
    }
}
