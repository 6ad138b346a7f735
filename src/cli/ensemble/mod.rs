//! `falconer ensemble`: runs a local ensemble for development and testing. Each server is a child
//! process with its own directory and configuration. Its log lines are forwarded, prefixed with its
//! id.
//!
//! A server that exits is reported but not restarted. A temporary ensemble also ends with the
//! process that has started it, so that a test run that is killed leaves nothing behind.

mod control;
mod files;
mod temporary;

use crate::Exit;
use crate::ensemble::control::{Controller, ExitNotice, ServerAction};
use crate::ensemble::files::{LocalEnsemblePlan, LocalServer};
use crate::ensemble::temporary::TemporaryDirectory;
use crate::output::print;
use crate::storage::private_files::is_ignored;
use crate::terminal::welcome;
use clap::Args;
use falconer_admin::web::TOKEN_FILE;
use falconer_config::Settings;
use falconer_host::process::die_with_parent;
use falconer_runtime::logging::stderr_line;
use falconer_runtime::send_signal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGKILL, SIGTERM};
use signal_hook::iterator::Signals;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

/// Time that servers get to stop before they are killed. A healthy server stops within a second.
const STOP_WAIT: Duration = Duration::from_secs(10);
/// Marks the line that a server prints when it is ready, in every log format.
const READY_MARKER: &str = "serving clients on ";
/// Marks the warning about a peer that does not listen.
const REFUSED_MARKER: &str = "error=Connection refused";
const PARENT_POLL: Duration = Duration::from_millis(100);
/// A server opens its admin port in the background, and gives up after two seconds.
const ADMIN_PORT_WAIT: Duration = Duration::from_secs(3);
const ADMIN_PORT_POLL: Duration = Duration::from_millis(10);
const LOG_VARIABLE: &str = "FALCONER_LOG";

/// Arguments of `falconer ensemble`.
#[derive(Args, Debug)]
pub struct Ensemble {
    /// Number of voting servers.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=15))]
    pub servers: u16,
    /// Number of observers, in addition to the voting servers.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=15))]
    pub observers: u16,
    /// Directory for all data and configuration. An existing ensemble in it is restarted.
    #[arg(long, value_name = "DIR", required_unless_present = "temporary")]
    pub data_dir: Option<PathBuf>,
    /// For tests: use free ports and a small directory that is deleted at the end. Print the
    /// connection string and then the admin URLs on standard output, and stop when the parent
    /// process exits.
    #[arg(long, conflicts_with = "data_dir")]
    pub temporary: bool,
    /// With --temporary: take `stop N`, `kill N`, `start N` and `leader` on standard input, answer
    /// each with a line, and stop at the end of the input.
    #[arg(long, requires = "temporary", conflicts_with = "data_dir")]
    pub control: bool,
    /// Client port of the first server. The other servers use the following ports; peer ports start
    /// 100 higher. 0 picks free ports.
    #[arg(
        long,
        value_name = "P",
        default_value_t = 2181,
        default_value_if("temporary", "true", "0"),
        value_parser = clap::value_parser!(u16).range(..=65_400)
    )]
    pub base_port: u16,
    /// Enable TLS on all ports, using server.pem and ca.pem from this directory (see
    /// `falconer certs`).
    #[arg(long, value_name = "DIR")]
    pub certs: Option<PathBuf>,
    /// Number of client-serving threads per server.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub shards: u16,
    /// Settings profile of all servers: default, throughput, latency, small, paranoid, or a TOML
    /// file.
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
}

/// Runs the ensemble until it is stopped or the last server exits.
pub(crate) fn run(arguments: &Ensemble) -> Exit {
    // From here on a signal ends the command in an orderly way.
    let ran = Events::start(arguments.temporary).and_then(|events| match &arguments.data_dir {
        Some(root) => run_in(root, arguments, events),
        None => run_in(TemporaryDirectory::create()?.path(), arguments, events),
    });
    ran.unwrap_or_else(|error| {
        stderr_line!("cannot start the servers: {error}");
        Exit::Failed
    })
}

fn run_in(root: &Path, arguments: &Ensemble, events: Events) -> io::Result<Exit> {
    let prepared = LocalEnsemblePlan::new(arguments).and_then(|plan| {
        let members = plan.write(root)?;
        Ok((members[0].settings()?, members, plan))
    });
    let (config, members, _plan) = match prepared {
        Ok(prepared) => prepared,
        Err(what) => {
            stderr_line!("{what}");
            return Ok(Exit::Usage);
        }
    };
    for member in &members {
        let role = if member.observer {
            " (an observer)"
        } else {
            ""
        };
        stderr_line!(
            "server {}{role}: clients on 127.0.0.1:{}, peers on 127.0.0.1:{}, in {}",
            member.id,
            member.client_port,
            member.peer_port,
            member.directory.display()
        );
    }
    Ok(LocalEnsemble::start(members, config, arguments, events)?.wait_for_all())
}

enum LocalEnsembleEvent {
    /// The server at this index is serving clients.
    Serves(usize),
    /// The server at this index closed its standard error, so it has exited.
    Ended(usize),
    /// A command of `--control` for the server at this index.
    Control(usize, ServerAction, ExitNotice),
    Stop,
}

struct Events {
    sender: Sender<LocalEnsembleEvent>,
    receiver: Receiver<LocalEnsembleEvent>,
}

impl Events {
    /// Turns signals into events, and with `ends_with_parent` the exit of the parent process.
    fn start(ends_with_parent: bool) -> io::Result<Events> {
        let (sender, receiver) = mpsc::channel();
        let mut signals = Signals::new([SIGTERM, SIGINT])?;
        // Under `nohup` the ensemble must outlive its terminal.
        if !is_ignored(SIGHUP) {
            signals.add_signal(SIGHUP)?;
        }
        let on_signal = sender.clone();
        thread::Builder::new()
            .name("signals".into())
            .spawn(move || {
                for _ in signals.forever() {
                    // Without a receiver, the command is ending anyway.
                    let _ = on_signal.send(LocalEnsembleEvent::Stop);
                }
            })?;

        if ends_with_parent {
            let parent = parent_id();
            let on_orphaned = sender.clone();
            // The kernel's signal for this comes when the parent's thread exits, which in a test
            // runner may be long before the tests end.
            thread::Builder::new()
                .name("parent".into())
                .spawn(move || {
                    while parent_id() == parent {
                        thread::sleep(PARENT_POLL);
                    }
                    let _ = on_orphaned.send(LocalEnsembleEvent::Stop);
                })?;
        }
        Ok(Events { sender, receiver })
    }
}

struct LocalEnsemble {
    members: Vec<LocalServer>,
    /// The settings of the first server.
    config: Settings,
    is_temporary: bool,
    is_quiet: bool,
    /// It outlives its last server.
    is_controlled: bool,
    /// Until the ensemble has been announced.
    controller: Option<Controller>,
    /// For each server, the last command of `--control`.
    commands: Vec<Option<(ServerAction, ExitNotice)>>,
    /// `None` for a server that has exited.
    children: Vec<Option<Child>>,
    serving: Vec<bool>,
    events: Receiver<LocalEnsembleEvent>,
    sender: Sender<LocalEnsembleEvent>,
    /// Time at which shutdown was requested.
    stopping: Option<Instant>,
    announced: bool,
    died: bool,
}

impl LocalEnsemble {
    fn start(
        members: Vec<LocalServer>,
        config: Settings,
        arguments: &Ensemble,
        Events { sender, receiver }: Events,
    ) -> io::Result<LocalEnsemble> {
        let is_temporary = arguments.temporary;
        let controller = arguments
            .control
            .then(|| Controller::new(&members, &config, sender.clone()));
        // Routine events would bury what a person or a test has to read.
        let is_quiet = (is_temporary || welcome::is_wanted(&config))
            && config.log.level == "info"
            && std::env::var_os(LOG_VARIABLE).is_none();
        let count = members.len();
        let mut running = LocalEnsemble {
            members,
            config,
            is_temporary,
            is_quiet,
            is_controlled: arguments.control,
            controller: controller.transpose()?,
            commands: (0..count).map(|_| None).collect(),
            children: Vec::new(),
            serving: vec![false; count],
            events: receiver,
            sender,
            stopping: None,
            announced: false,
            died: false,
        };
        for index in 0..count {
            match running.spawn(index) {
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

    fn spawn(&self, index: usize) -> io::Result<Child> {
        spawn(
            &self.members[index],
            index,
            self.is_quiet,
            self.sender.clone(),
        )
    }

    fn wait_for_all(mut self) -> Exit {
        while self.children.iter().any(Option::is_some)
            || (self.is_controlled && self.stopping.is_none())
        {
            let wait = self.stopping.map_or(Duration::MAX, |since| {
                STOP_WAIT.saturating_sub(since.elapsed())
            });
            match self.events.recv_timeout(wait) {
                Ok(LocalEnsembleEvent::Serves(index)) => self.on_serving(index),
                Ok(LocalEnsembleEvent::Ended(index)) => self.on_exit(index),
                Ok(LocalEnsembleEvent::Control(index, action, notice)) => {
                    self.on_control(index, action, notice)
                }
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
            self.announce();
            // Its responses must follow the addresses.
            if let Some(Err(error)) = self.controller.take().map(Controller::spawn) {
                stderr_line!("cannot read commands: {error}");
                self.died = true;
                self.stop();
            }
        }
    }

    fn on_control(&mut self, index: usize, action: ServerAction, notice: ExitNotice) {
        match (&action, &self.children[index]) {
            (ServerAction::Signal(signal), Some(child)) => send_signal(child, *signal, false),
            (ServerAction::Start, None) if self.stopping.is_none() => {
                let id = self.members[index].id;
                let child = self.spawn(index);
                let child =
                    child.inspect_err(|error| stderr_line!("cannot start server {id}: {error}"));
                self.children[index] = child.ok();
            }
            _ => {}
        }
        if self.children[index].is_some() {
            self.commands[index] = Some((action, notice));
        }
    }

    fn announce(&self) {
        let client_address = |member: &LocalServer| (Ipv4Addr::LOCALHOST, member.client_port);
        let addresses = self.members.iter().map(client_address);
        let addresses: Vec<SocketAddr> = addresses.map(Into::into).collect();
        let listed: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let listed = listed.join(",");
        stderr_line!("serving clients on {listed}");
        if self.is_temporary {
            let urls = self.members.iter().filter_map(|one| self.admin_url(one));
            let urls = urls.collect::<Vec<_>>().join(",");
            print(format!("{listed}\n{urls}\n"), Exit::Clean);
        }
        self.announce_consoles();
        if welcome::is_wanted(&self.config) {
            let console_url = self.admin_url(&self.members[0]);
            welcome::print(&self.config, &addresses, console_url.as_deref());
        }
    }

    /// Says how to sign in to each running server, because each has its own token.
    fn announce_consoles(&self) {
        let members = self.members.iter().zip(&self.children);
        for (member, _) in members.filter(|(_, child)| child.is_some()) {
            if let Some(url) = self.admin_url(member) {
                stderr_line!(
                    "server {}: console at {url}, sign in with the token in {}",
                    member.id,
                    member.data_dir().join(TOKEN_FILE).display()
                );
            }
        }
    }

    /// Returns the URL of a server's admin port once that is open, or `None` if it does not open.
    fn admin_url(&self, member: &LocalServer) -> Option<String> {
        let admin = Some(&self.config.admin).filter(|admin| admin.enabled)?;
        let address = SocketAddr::new(admin.address, member.admin_port);
        let began = Instant::now();
        while TcpStream::connect(address).is_err() {
            if began.elapsed() > ADMIN_PORT_WAIT {
                return None;
            }
            thread::sleep(ADMIN_PORT_POLL);
        }
        let scheme = if admin.https_only { "https" } else { "http" };
        Some(format!("{scheme}://{address}"))
    }

    fn on_exit(&mut self, index: usize) {
        let Some(mut child) = self.children[index].take() else {
            return;
        };
        let member = &self.members[index];
        // Dropping it answers the command, so that must follow the wait.
        let command = self.commands[index].take();
        let how = match child.wait() {
            Ok(_) if matches!(command, Some((ServerAction::Signal(_), _))) => return,
            Ok(_) if self.is_temporary && self.stopping.is_some() => return,
            Ok(status) if status.success() && self.stopping.is_some() => return,
            Ok(status) => describe(status),
            Err(error) => error.to_string(),
        };
        self.died |= self.stopping.is_none();
        // A test would wait forever for the address of an ensemble without a quorum.
        if self.is_temporary && !self.announced {
            stderr_line!("server {} exited ({how})", member.id);
            return self.stop();
        }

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

    /// Signals every server. A second SIGTERM makes a server exit immediately.
    fn stop(&mut self) {
        // Temporary data needs no orderly shutdown.
        let signal = if self.is_temporary { SIGKILL } else { SIGTERM };
        self.stopping.get_or_insert_with(Instant::now);
        for child in self.children.iter().flatten() {
            send_signal(child, signal, false);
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
/// which forwards them. Its log lines go to standard error, prefixed with its id.
fn spawn(
    member: &LocalServer,
    index: usize,
    is_quiet: bool,
    events: Sender<LocalEnsembleEvent>,
) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(member.arguments())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    if is_quiet {
        command.env(LOG_VARIABLE, "warn");
    }
    die_with_parent(&mut command);
    let mut child = command.spawn()?;
    let stderr = child.stderr.take().expect("stderr is piped");
    let id = member.id;
    thread::Builder::new()
        .name(format!("log of {id}"))
        .spawn(move || {
            let mut is_starting = true;
            for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line);
                // The servers start together, so the first ones find no peer listening yet.
                if !(is_quiet && is_starting && line.contains(REFUSED_MARKER)) {
                    let _ = io::stderr().write_all(format!("[{id}] {line}\n").as_bytes());
                }
                if line.contains(READY_MARKER) {
                    is_starting = false;
                    let _ = events.send(LocalEnsembleEvent::Serves(index));
                }
            }
            let _ = events.send(LocalEnsembleEvent::Ended(index));
        })?;
    Ok(child)
}
