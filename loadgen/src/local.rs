//! Falconer servers that `tune` and `scale` start on this machine, each on a free loopback port and in a directory of its own.
//!
//! The generator and the server get separate CPUs if there are enough, so that no setting wins by leaving CPU time to the generator.

use crate::args::{LoadArgs, LocalArgs, TargetArgs};
use crate::arrivals::Schedule;
use crate::plan::{PlanError, RunPlan};
use crate::progress::ProgressDisplay;
use crate::report::Report;
use crate::run::run_once;
use crate::server::Server;
use crate::spec::WorkloadSpec;
use falconer_host::process::{self, die_with_parent};
use falconer_host::topology::CpuTopology;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const SERVING: &str = "serving clients on ";

/// Server settings by dotted key.
pub type Settings = BTreeMap<String, toml::Value>;

/// Formats settings as a profile.
pub fn profile_text(settings: &Settings) -> String {
    let (mut text, mut current) = (String::new(), "");
    for (key, value) in settings {
        let (section, name) = key.split_once('.').expect("every setting is in a section");
        if std::mem::replace(&mut current, section) != section {
            text += &format!("\n[{section}]\n");
        }
        text += &format!("{name} = {value}\n");
    }
    text
}

/// Starts servers and applies loads to them.
pub struct LocalBench<'a> {
    binary: PathBuf,
    dir: PathBuf,
    server_cpus: Vec<usize>,
    generator_cpus: Vec<usize>,
    /// The number of CPUs that a server can keep busy.
    pub cpus: usize,
    interrupted: &'a AtomicBool,
}

fn stay_on(cpus: &[usize]) -> Result<(), PlanError> {
    process::stay_on(cpus).map_err(|error| PlanError::Refused(format!("cannot set the CPU affinity: {error}")))
}

impl<'a> LocalBench<'a> {
    pub fn new(options: &LocalArgs, generator_threads: u32, interrupted: &'a AtomicBool) -> LocalBench<'a> {
        let beside_this_program = std::env::current_exe().ok().map(|path| path.with_file_name("falconer")).filter(|path| path.is_file());
        let binary = options.falconer.clone().or(beside_this_program).unwrap_or_else(|| "falconer".into());
        let mut machine = CpuTopology::of_this_machine();
        // Hardware threads of one core stay on the same side.
        machine.cpus.sort_by_key(|cpu| cpu.core);
        let all: Vec<usize> = machine.cpus.iter().map(|cpu| cpu.number).collect();
        let (server_cpus, generator_cpus) = match all.len().saturating_sub(generator_threads as usize) {
            0 => (all.clone(), all),
            count => (all[..count].to_vec(), all[count..].to_vec()),
        };
        let cpus = server_cpus.len().min(machine.time);
        LocalBench { binary, dir: options.dir.clone(), server_cpus, generator_cpus, cpus, interrupted }
    }

    /// Describes the machine of a run, and how it was divided.
    pub fn describe(&self, report: &Report) -> String {
        let header = &report.header;
        let cpus = match self.server_cpus == self.generator_cpus {
            true => format!("CPUs: {}, shared by the server and the generator", self.cpus),
            false => format!("CPUs: {} for the server, {} for the generator", self.cpus, self.generator_cpus.len()),
        };
        format!("{}, Linux {}. {cpus}. Load average: {}.", header.cpu, header.kernel, header.load_average)
    }

    /// Starts a server with `settings` as its profile, and waits until it serves clients.
    pub fn start(&self, settings: &Settings) -> Result<LocalServer, PlanError> {
        let dir = self.dir.join(format!("falconer-loadgen-{}", std::process::id()));
        let unusable = |error| PlanError::Refused(format!("cannot use {}: {error}", dir.display()));
        fs::create_dir(&dir).map_err(unusable)?;
        let mut process = ServerProcess { dir: dir.clone(), child: None };
        let (profile, log) = (dir.join("profile.toml"), dir.join("output"));
        fs::write(&profile, profile_text(settings)).map_err(unusable)?;
        let output = File::create(&log).map_err(unusable)?;
        let mut command = Command::new(&self.binary);
        command.args(["serve", "--client-port", "0", "--profile"]).arg(profile).arg("--data-dir").arg(dir.join("data"));
        command.env_remove("FALCONER_RUNTIME").stdin(Stdio::null()).stdout(output.try_clone().map_err(unusable)?).stderr(output);
        die_with_parent(&mut command);
        // Ctrl-C must not stop the server before the run has ended.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        stay_on(&self.server_cpus)?;
        let child = command.spawn().map_err(|error| {
            PlanError::Refused(format!("cannot run {}: {error}; name the server's binary with --falconer", self.binary.display()))
        });
        let child = process.child.insert(child?);
        stay_on(&self.generator_cpus)?;
        let begin = Instant::now();
        loop {
            let has_exited = !matches!(child.try_wait(), Ok(None));
            let output = fs::read_to_string(&log).map_err(unusable)?;
            if let Some(server) = served_address(&output) {
                let target = TargetArgs { servers: vec![server], server_pids: vec![child.id()], ..TargetArgs::defaults() };
                return Ok(LocalServer { target, _process: process });
            }
            self.check_interrupt()?;
            if has_exited || begin.elapsed() > START_TIMEOUT {
                let last_lines: Vec<&str> = output.lines().skip(output.lines().count().saturating_sub(2)).collect();
                return Err(PlanError::ServerStart(last_lines.join(" ")));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Fails if the server has no setting `key`. A value that it rejects fails only the trial of that value.
    pub fn check_key(&self, key: &str, value: &toml::Value) -> Result<(), PlanError> {
        match self.start(&Settings::from([(key.into(), value.clone())])) {
            Err(PlanError::ServerStart(output)) => match output.split_once("unknown key ") {
                Some((_, key_and_hint)) => Err(PlanError::Refused(format!("--try: unknown setting {key_and_hint}"))),
                None => Ok(()),
            },
            started => started.map(drop),
        }
    }

    fn check_interrupt(&self) -> Result<(), PlanError> {
        if self.interrupted.load(Ordering::Relaxed) { Err(PlanError::Refused("interrupted".into())) } else { Ok(()) }
    }

    /// Performs one run. An incorrect response is an error, since no measurement of such a server is of use.
    pub fn run(
        &self,
        server: &LocalServer,
        (name, spec): &(String, WorkloadSpec),
        load: &LoadArgs,
        schedule: Option<Schedule>,
    ) -> Result<Report, PlanError> {
        let plan = RunPlan { target: &server.target, spec, load, schedule, actions: &[], responsive_servers: Vec::new(), start_at: None };
        let report = run_once(name, &plan, &mut ProgressDisplay::new(false), self.interrupted);
        self.check_interrupt()?;
        match report? {
            report if report.is_clean() => Ok(report),
            report => Err(PlanError::Incorrect(report.examples.join("; "))),
        }
    }
}

/// Finds the client address in a server's output.
fn served_address(output: &str) -> Option<Server> {
    let (line, _) = output.split_once(SERVING)?.1.split_once('\n')?;
    line.split([' ', ',']).next()?.parse().ok()
}

/// A running server.
pub struct LocalServer {
    target: TargetArgs,
    _process: ServerProcess,
}

/// Kills the server and deletes its directory when dropped.
struct ServerProcess {
    dir: PathBuf,
    child: Option<Child>,
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // These fail only if the server has already exited.
            let _ = child.kill().and_then(|()| child.wait());
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            crate::output::warn(format_args!("cannot delete {}: {error}", self.dir.display()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_one_table_per_section() {
        let settings: [(&str, toml::Value); 3] = [("threads.shards", 2.into()), ("threads.pinning", "none".into()), ("data.x", 5.into())];
        let text = profile_text(&settings.into_iter().map(|(key, value)| (key.into(), value)).collect());
        assert_eq!(text, "\n[data]\nx = 5\n\n[threads]\npinning = \"none\"\nshards = 2\n");
    }

    #[test]
    fn a_partial_line_is_not_taken_for_the_address() {
        assert_eq!(served_address("falconer: serving clients on 127.0.0.1:40"), None);
        assert_eq!(served_address("falconer: serving clients on 127.0.0.1:4021\n").unwrap().address.port(), 4021);
    }
}
