//! Probes the ports of the old servers, and runs the operator's commands that stop and start them.
//!
//! A server counts as gone only when its ports refuse connections.

use falconer_runtime::send_signal;
use falconer_wire::members::Member;
use signal_hook::consts::SIGKILL;
use std::io::{self, ErrorKind, IsTerminal, Read, Seek};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// Polling interval.
pub const PAUSE: Duration = Duration::from_millis(2);
/// Timeout for an old server to accept or refuse a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to hold an idle connection. ZooKeeper closes one without a handshake after 10 s.
const WATCH_FOR: Duration = Duration::from_secs(5);

// ---- Probes

/// Result of probing a remote server's ports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbedState {
    /// All ports refuse connections.
    Gone,
    /// No response: the machine is down or unreachable from here.
    Silent,
    Runs,
}

pub fn look_at(server: &Member) -> ProbedState {
    let ports = server.client_port.into_iter().chain([server.election_port]);
    ports.map(|port| probe_port(&server.host, port)).max().expect("there is one port")
}

/// Probes all servers in parallel.
pub fn look_at_all(servers: &[Member]) -> Vec<(&Member, ProbedState)> {
    thread::scope(|scope| {
        let looks: Vec<_> = servers.iter().map(|server| scope.spawn(move || (server, look_at(server)))).collect();
        looks.into_iter().map(|look| look.join().expect("the probe thread does not panic")).collect()
    })
}

fn probe_port(host: &str, port: u16) -> ProbedState {
    let address = (host, port).to_socket_addrs().ok().and_then(|mut found| found.next());
    match address.map(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)) {
        // On the same machine, connecting to a closed port can result in a TCP self-connect.
        Some(Ok(stream)) if stream.local_addr().ok() == stream.peer_addr().ok() => ProbedState::Gone,
        Some(Ok(_)) => ProbedState::Runs,
        Some(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => ProbedState::Gone,
        _ => ProbedState::Silent,
    }
}

/// Blocks until the server is gone. Holds an idle connection, which closes as soon as the process exits.
pub fn watch_until_gone(server: &Member) {
    while look_at(server) != ProbedState::Gone {
        let address = (server.host.as_str(), server.client_port.unwrap_or_default());
        if let Ok(mut stream) = TcpStream::connect(address) {
            // Probe again whatever the outcome.
            let _ = stream.set_read_timeout(Some(WATCH_FOR)).and_then(|()| stream.read(&mut [0]));
        }
        thread::sleep(PAUSE);
    }
}

// ---- Operator commands

/// Runs a shell command with the server's `HOST` and `ID` in its environment. Returns its output and whether it succeeded.
pub fn run(command: &str, server: &Member, limit: Duration) -> (String, Result<(), String>) {
    // Unlike a pipe, a file never fills up, and a server that the command starts can keep writing to it.
    let mut said = tempfile::tempfile().ok();
    let output = || said.as_ref().and_then(|file| file.try_clone().ok()).map_or_else(Stdio::null, Stdio::from);
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env("HOST", &server.host).env("ID", server.id.to_string());
    shell.stdin(Stdio::null()).stdout(output()).stderr(output());
    // To prompt for a password on the terminal, the command must stay in the foreground process group.
    let group = !io::stdin().is_terminal();
    if group {
        shell.process_group(0);
    }
    let done = match shell.spawn().and_then(|child| wait(child, group, limit)) {
        Ok(Some(status)) if status.success() => Ok(()),
        Ok(Some(status)) => Err(format!("`{command}` failed with {status}")),
        Ok(None) => Err(format!("`{command}` timed out after {} s and was killed", limit.as_secs())),
        Err(error) => Err(error.to_string()),
    };
    let mut text = Vec::new();
    // Unreadable output does not fail the command.
    let _ = said.as_mut().map(|file| file.rewind().and_then(|()| file.read_to_end(&mut text)));
    (String::from_utf8_lossy(&text).into_owned(), done)
}

/// Waits for the child. On timeout, kills it and returns `None`.
fn wait(mut child: Child, group: bool, limit: Duration) -> io::Result<Option<ExitStatus>> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if Instant::now() > deadline {
            send_signal(&child, SIGKILL, group);
            child.wait()?;
            return Ok(None);
        }
        thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_a_limit_and_is_heard() {
        let server = Member::new(3, "zk3".into(), 2888);
        let run = |command: &str| run(command, &server, Duration::from_millis(500));
        assert_eq!(run("echo $ID on $HOST; echo fine >&2"), ("3 on zk3\nfine\n".into(), Ok(())));
        assert!(run("exit 7").1.unwrap_err().contains("exit status: 7"));
        let begin = Instant::now();
        let (said, done) = run("echo begun; sleep 30; true");
        assert!(said == "begun\n" && done.unwrap_err().contains("timed out after") && begin.elapsed() < Duration::from_secs(20));
    }
}
