//! Probes the ports of the old servers, and runs the operator's commands that stop and start them.
//!
//! A server counts as gone only when its ports refuse connections.

use super::old::{client_address, host_and_port};
use falconer_runtime::send_signal;
use falconer_wire::members::Member;
use signal_hook::consts::SIGKILL;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Read, Seek};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeouts of the attempts to connect. A port that is closing can drop a SYN, which the kernel
/// would resend only after a second.
const CONNECT_TIMEOUTS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// How long an idle connection counts as evidence that the server is running.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// Interval between probes of a stopped server. A JVM opens its ports for much longer than this
/// before it can acknowledge a write.
const RETURN_POLL_INTERVAL: Duration = Duration::from_millis(50);

// ---- Probes

/// Result of probing a remote server's ports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbedState {
    /// All ports refuse connections.
    Gone,
    /// No response: the machine is down or unreachable from here.
    Silent,
    Running,
}

/// Probes all servers in parallel.
pub(super) fn probe_all(servers: &[Member]) -> Vec<(&Member, ProbedState)> {
    thread::scope(|scope| {
        let probes: Vec<_> = servers
            .iter()
            .map(|server| scope.spawn(move || (server, PortWatcher::new(server).poll())))
            .collect();
        probes
            .into_iter()
            .map(|probe| probe.join().expect("the probe thread does not panic"))
            .collect()
    })
}

/// Probes a server repeatedly without flooding it. It holds an idle connection, which closes as
/// soon as the process exits.
pub(super) struct PortWatcher<'m> {
    server: &'m Member,
    idle: Option<(TcpStream, Instant)>,
}

impl PortWatcher<'_> {
    pub(super) fn new(server: &Member) -> PortWatcher<'_> {
        PortWatcher { server, idle: None }
    }

    pub(super) fn poll(&mut self) -> ProbedState {
        let is_open = |stream: &TcpStream| {
            stream
                .peek(&mut [0])
                .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        };
        if self
            .idle
            .as_ref()
            .is_some_and(|(stream, since)| since.elapsed() < IDLE_MAX && is_open(stream))
        {
            return ProbedState::Running;
        }
        self.idle = None;
        let client = client_address(self.server);
        let election = host_and_port(&self.server.host, self.server.election_port);
        match client.map_or(Err(ProbedState::Gone), |address| connect(&address)) {
            Ok(stream) => {
                self.idle = stream
                    .set_nonblocking(true)
                    .ok()
                    .map(|()| (stream, Instant::now()));
                ProbedState::Running
            }
            Err(state) => connect(&election)
                .err()
                .map_or(ProbedState::Running, |other| other.max(state)),
        }
    }
}

/// Probes a stopped server in the background, to notice a return that does not last.
pub(super) struct ReturnWatcher {
    /// Dropping it ends the thread.
    keep_going: mpsc::Sender<()>,
    thread: JoinHandle<bool>,
}

impl ReturnWatcher {
    pub(super) fn start(server: &Member) -> ReturnWatcher {
        let server = server.clone();
        let (keep_going, ended) = mpsc::channel();
        let thread = thread::spawn(move || {
            while ended.recv_timeout(RETURN_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if PortWatcher::new(&server).poll() == ProbedState::Running {
                    return true;
                }
            }
            false
        });
        ReturnWatcher { keep_going, thread }
    }

    /// Ends the watch, and returns whether the server was seen running. Does not wait for a probe
    /// in progress.
    pub(super) fn has_returned(self) -> bool {
        let has_returned = self.thread.is_finished()
            && self.thread.join().expect("the probe thread does not panic");
        drop(self.keep_going);
        has_returned
    }
}

/// Tries every address of `HOST:PORT`. The port is gone only if each of them refuses, apart from
/// those in a network that this machine is not on, such as IPv6.
fn connect(address: &str) -> Result<TcpStream, ProbedState> {
    let mut undecided: Vec<_> = address.to_socket_addrs().into_iter().flatten().collect();
    let mut is_refused = false;
    for timeout in CONNECT_TIMEOUTS {
        for address in std::mem::take(&mut undecided) {
            match TcpStream::connect_timeout(&address, timeout).map_err(|error| error.kind()) {
                // On the same machine, connecting to a closed port can result in a TCP
                // self-connect.
                Ok(stream) if stream.local_addr().ok() == Some(address) => is_refused = true,
                Ok(stream) => return Ok(stream),
                Err(ErrorKind::ConnectionRefused) => is_refused = true,
                Err(ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable) => {}
                Err(_) => undecided.push(address),
            }
        }
    }
    if is_refused && undecided.is_empty() {
        Err(ProbedState::Gone)
    } else {
        Err(ProbedState::Silent)
    }
}

// ---- Operator commands

/// A shell command with the server's `HOST` and `ID` in its environment.
pub(super) struct OperatorCommand {
    text: String,
    child: Option<Child>,
    /// True if the command has its own process group.
    is_group: bool,
    /// Unlike a pipe, a file never fills up, and a server that the command starts can keep writing
    /// to it.
    output: Option<File>,
    started: Instant,
    timeout: Duration,
    outcome: Option<Result<(), String>>,
}

impl OperatorCommand {
    pub(super) fn spawn(text: &str, server: &Member, timeout: Duration) -> OperatorCommand {
        let output = tempfile::tempfile().ok();
        let stream = || {
            output
                .as_ref()
                .and_then(|file| file.try_clone().ok())
                .map_or_else(Stdio::null, Stdio::from)
        };
        let mut shell = Command::new("sh");
        shell
            .args(["-c", text])
            .env("HOST", &server.host)
            .env("ID", server.id.to_string());
        shell.stdin(Stdio::null()).stdout(stream()).stderr(stream());
        // To prompt for a password on the terminal, the command must stay in the foreground process
        // group.
        let is_group = !io::stdin().is_terminal();
        if is_group {
            shell.process_group(0);
        }
        let child = shell.spawn();
        let outcome = child.as_ref().err().map(|error| Err(error.to_string()));
        OperatorCommand {
            text: text.into(),
            child: child.ok(),
            is_group,
            output,
            started: Instant::now(),
            timeout,
            outcome,
        }
    }

    /// Returns the outcome if the command has ended. Kills a command that has exceeded its timeout.
    pub(super) fn poll(&mut self) -> Option<&Result<(), String>> {
        if let (None, Some(child), text) = (&self.outcome, &mut self.child, &self.text) {
            self.outcome = match child.try_wait() {
                Ok(Some(status)) if status.success() => Some(Ok(())),
                Ok(Some(status)) => Some(Err(format!("`{text}` failed with {status}"))),
                Ok(None) if self.started.elapsed() <= self.timeout => None,
                Ok(None) => {
                    send_signal(child, SIGKILL, self.is_group);
                    drop(child.wait());
                    Some(Err(format!(
                        "`{text}` timed out after {} s and was killed",
                        self.timeout.as_secs()
                    )))
                }
                Err(error) => Some(Err(error.to_string())),
            };
        }
        self.outcome.as_ref()
    }

    /// Waits for the command, and returns its output and its outcome.
    pub(super) fn wait(mut self) -> (String, Result<(), String>) {
        while self.poll().is_none() {
            thread::sleep(POLL_INTERVAL);
        }
        let mut text = Vec::new();
        // Unreadable output does not fail the command.
        let _ = self
            .output
            .map(|mut file| file.rewind().and_then(|()| file.read_to_end(&mut text)));
        (
            String::from_utf8_lossy(&text).into_owned(),
            self.outcome.expect("the command has ended"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_a_timeout_and_its_output_is_captured() {
        let server = Member::new(3, "zk3".into(), 2888);
        let run_for = |command: &str, timeout_s| {
            OperatorCommand::spawn(command, &server, Duration::from_secs(timeout_s)).wait()
        };
        let run = |command: &str| run_for(command, 60);
        assert_eq!(
            run("echo $ID on $HOST; echo fine >&2"),
            ("3 on zk3\nfine\n".into(), Ok(()))
        );
        assert!(run("exit 7").1.unwrap_err().contains("exit status: 7"));
        let begin = Instant::now();
        let (output, done) = run_for("echo begun; sleep 120; true", 2);
        assert!(
            output == "begun\n"
                && done.unwrap_err().contains("timed out after")
                && begin.elapsed() < Duration::from_secs(60)
        );
    }
}
