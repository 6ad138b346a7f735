//! `falconer ensemble`: runs a local ensemble for development and testing. Each server is a child
//! process with its own directory and configuration. Its log lines are forwarded, prefixed with its
//! id.
//!
//! A server that exits is reported but not restarted.

mod files;

use crate::Exit;
use crate::ensemble::files::{LocalEnsemblePlan, LocalServer};
use clap::{Arg, ArgMatches, Args};
use falconer_runtime::logging::stderr_line;
use falconer_runtime::{die_with_parent, send_signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

/// Time that servers get to stop before they are killed. A healthy server stops within a second.
const STOP_WAIT: Duration = Duration::from_secs(10);
/// Marks the line that a server prints when it is ready, in every log format.
const READY_MARKER: &str = "serving clients on ";

/// Arguments of `falconer ensemble`.
#[derive(Args, Debug)]
#[command(arg = profile_flag())]
pub struct Ensemble {
    /// Number of voting servers.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=15))]
    pub servers: u16,
    /// Number of observers, in addition to the voting servers.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=15))]
    pub observers: u16,
    /// Directory for all data and configuration. An existing ensemble in it is restarted.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Client port of the first server. The other servers use the following ports; peer ports start
    /// 100 higher.
    #[arg(long, value_name = "P", default_value_t = 2181, value_parser = clap::value_parser!(u16).range(1..=65_400))]
    pub base_port: u16,
    /// Enable TLS on all ports, using server.pem and ca.pem from this directory (see
    /// `falconer certs`).
    #[arg(long, value_name = "DIR")]
    pub certs: Option<PathBuf>,
    /// Number of client-serving threads per server.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub shards: u16,
}

const PROFILE: &str = "profile";

/// Programs construct [`Ensemble`], so it cannot have a field for this flag.
fn profile_flag() -> Arg {
    Arg::new(PROFILE).long(PROFILE).value_name("NAME").help(
        "Settings profile of all servers: default, throughput, latency, small, paranoid, or a TOML file",
    )
}

/// `program` holds the whole command line.
pub(crate) fn profile_of(program: &ArgMatches) -> Option<String> {
    program
        .subcommand_matches("ensemble")?
        .get_one(PROFILE)
        .cloned()
}

/// Runs the ensemble until it is stopped or the last server exits.
pub fn run(arguments: &Ensemble) -> Exit {
    ensemble_with(arguments, None)
}

/// Like [`run`], with the flag that [`Ensemble`] lacks.
pub fn ensemble_with(arguments: &Ensemble, profile: Option<String>) -> Exit {
    let Ensemble {
        servers,
        observers,
        base_port,
        shards,
        ..
    } = *arguments;
    let plan = LocalEnsemblePlan::new(
        servers,
        observers,
        base_port,
        shards,
        arguments.certs.as_deref(),
    );
    let members = match plan.and_then(|plan| plan.with_profile(profile).write(&arguments.data_dir))
    {
        Ok(members) => members,
        Err(what) => {
            stderr_line!("{what}");
            return Exit::Usage;
        }
    };
    for LocalServer {
        id,
        client_port,
        peer_port,
        directory,
        observer,
        ..
    } in &members
    {
        let role = if *observer { " (an observer)" } else { "" };
        stderr_line!(
            "server {id}{role}: clients on 127.0.0.1:{client_port}, peers on 127.0.0.1:{peer_port}, in {}",
            directory.display()
        );
    }
    match LocalEnsemble::start(members) {
        Ok(running) => running.wait_for_all(),
        Err(error) => {
            stderr_line!("cannot start the servers: {error}");
            Exit::Failed
        }
    }
}

enum LocalEnsembleEvent {
    /// The server at this index is serving clients.
    Serves(usize),
    /// The server at this index closed its standard error, so it has exited.
    Ended(usize),
    Stop,
}

struct LocalEnsemble {
    members: Vec<LocalServer>,
    /// `None` for a server that has exited.
    children: Vec<Option<Child>>,
    serving: Vec<bool>,
    events: Receiver<LocalEnsembleEvent>,
    /// Time at which shutdown was requested.
    stopping: Option<Instant>,
    announced: bool,
    died: bool,
}

impl LocalEnsemble {
    fn start(members: Vec<LocalServer>) -> io::Result<LocalEnsemble> {
        let (sender, events) = mpsc::channel();
        let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP])?;
        let on_signal = sender.clone();
        std::thread::Builder::new()
            .name("signals".into())
            .spawn(move || {
                for _ in signals.forever() {
                    // The receiver lives until the process exits.
                    let _ = on_signal.send(LocalEnsembleEvent::Stop);
                }
            })?;
        let count = members.len();
        let mut running = LocalEnsemble {
            members,
            children: Vec::new(),
            serving: vec![false; count],
            events,
            stopping: None,
            announced: false,
            died: false,
        };
        for index in 0..count {
            match spawn(&running.members[index], index, sender.clone()) {
                Ok(child) => running.children.push(Some(child)),
                Err(error) => {
                    running.stop();
                    for child in running.children.iter_mut().flatten() {
                        let _ = child.wait();
                    }
                    return Err(error);
                }
            }
        }
        Ok(running)
    }

    fn wait_for_all(mut self) -> Exit {
        while self.children.iter().any(Option::is_some) {
            let wait = self.stopping.map_or(Duration::MAX, |since| {
                STOP_WAIT.saturating_sub(since.elapsed())
            });
            match self.events.recv_timeout(wait) {
                Ok(LocalEnsembleEvent::Serves(index)) => self.on_serving(index),
                Ok(LocalEnsembleEvent::Ended(index)) => self.on_exit(index),
                Ok(LocalEnsembleEvent::Stop) => self.stop(),
                Err(RecvTimeoutError::Timeout) => self.kill(),
                Err(RecvTimeoutError::Disconnected) => {
                    unreachable!("the signal thread holds a sender")
                }
            }
        }
        if self.died { Exit::Failed } else { Exit::Clean }
    }

    fn on_serving(&mut self, index: usize) {
        self.serving[index] = true;
        let all = self
            .children
            .iter()
            .zip(&self.serving)
            .all(|(child, serves)| child.is_none() || *serves);
        if all && !self.announced && self.stopping.is_none() {
            self.announced = true;
            let addresses: Vec<String> = self
                .members
                .iter()
                .map(|member| format!("127.0.0.1:{}", member.client_port))
                .collect();
            stderr_line!("serving clients on {}", addresses.join(","));
        }
    }

    fn on_exit(&mut self, index: usize) {
        let Some(mut child) = self.children[index].take() else {
            return;
        };
        let member = &self.members[index];
        let how = match child.wait() {
            Ok(status) if status.success() && self.stopping.is_some() => return,
            Ok(status) => describe(status),
            Err(error) => error.to_string(),
        };
        self.died |= self.stopping.is_none();
        let left = self.children.iter().flatten().count();
        let rest = match (left, self.stopping.is_some()) {
            (0, _) | (_, true) => String::new(),
            (1, false) => "; 1 server is still running. ".into(),
            (_, false) => format!("; {left} servers are still running. "),
        };
        let again = if rest.is_empty() {
            String::new()
        } else {
            format!("To restart it: {}", member.command_line())
        };
        stderr_line!("server {} exited ({how}){rest}{again}", member.id);
    }

    /// Sends SIGTERM to every server. A second SIGTERM makes a server exit immediately.
    fn stop(&mut self) {
        self.stopping.get_or_insert_with(Instant::now);
        for child in self.children.iter().flatten() {
            send_signal(child, SIGTERM, false);
        }
    }

    fn kill(&mut self) {
        for (child, member) in self.children.iter_mut().zip(&self.members) {
            if let Some(child) = child {
                stderr_line!("server {} did not stop in time; killing it", member.id);
                // The server may have just exited.
                let _ = child.kill();
            }
        }
        self.stopping = Some(Instant::now());
    }
}

fn describe(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// Starts a server in its own process group, so that terminal signals reach only this process,
/// which forwards them.
fn spawn(
    member: &LocalServer,
    index: usize,
    events: Sender<LocalEnsembleEvent>,
) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(member.arguments())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    die_with_parent(&mut command);
    let mut child = command.spawn()?;
    let stderr = child.stderr.take().expect("stderr is piped");
    let id = member.id;
    std::thread::Builder::new()
        .name(format!("log of {id}"))
        .spawn(move || {
            forward_lines(stderr, id, |line| {
                if String::from_utf8_lossy(line).contains(READY_MARKER) {
                    let _ = events.send(LocalEnsembleEvent::Serves(index));
                }
            });
            let _ = events.send(LocalEnsembleEvent::Ended(index));
        })?;
    Ok(child)
}

/// Copies lines to standard error, prefixed with the server id.
fn forward_lines(from: impl Read, id: u16, mut seen: impl FnMut(&[u8])) {
    let mut from = BufReader::new(from);
    let mut line = Vec::new();
    while from
        .read_until(b'\n', &mut line)
        .is_ok_and(|bytes| bytes > 0)
    {
        seen(&line);
        let mut marked = format!("[{id}] ").into_bytes();
        marked.append(&mut line);
        if !marked.ends_with(b"\n") {
            marked.push(b'\n');
        }
        let _ = io::stderr().lock().write_all(&marked);
    }
}
