//! Black-box tests of `falconer ensemble`, based on its output and on what clients observe.

use crate::load::{connect, persistent};
use crate::process::{
    Process, WAIT_TIMEOUT, data_dir, despite_connection_loss, falconer, free_base_port, poll,
    send_signal,
};
use std::net::TcpStream;
use std::ops::Range;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

/// Starts `falconer ensemble` with three servers. Returns the process and its ready line.
fn start(dir: &Path, base_port: u16) -> (Process, String) {
    let mut command = falconer();
    command
        .args([
            "ensemble",
            "--servers",
            "3",
            "--base-port",
            &base_port.to_string(),
            "--data-dir",
        ])
        .arg(dir);
    let process = Process::spawn(command.stdin(Stdio::null()).stderr(Stdio::piped()));
    let ready = process.wait_until_ready();
    (process, ready)
}

fn client_ports(base_port: u16) -> Range<u16> {
    base_port..base_port + 3
}

/// Returns the process ids of the servers.
fn server_pids(command: &Process) -> Vec<u32> {
    let text = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", command.pid()))
        .expect("the kernel lists child processes");
    text.split_whitespace()
        .map(|pid| pid.parse().expect("a number"))
        .collect()
}

fn wait_until_ports_close(base_port: u16) {
    let is_closed = |port| TcpStream::connect(("127.0.0.1", port)).is_err();
    poll(|| client_ports(base_port).all(is_closed).then_some(()))
        .expect("all servers stop listening");
}

/// The command prints a ready line, reports a server that dies while the others keep serving, and
/// finds its data after a restart.
pub(crate) async fn one_command() {
    let dir = data_dir();
    let base = free_base_port();
    let hosts = client_ports(base)
        .map(|port| format!("127.0.0.1:{port}"))
        .collect::<Vec<_>>()
        .join(",");
    let (mut first, ready) = start(dir.path(), base);
    assert_eq!(ready, format!("falconer: serving clients on {hosts}"));
    let client = connect(&hosts).await;
    client
        .create("/kept", b"old", &persistent())
        .await
        .expect("the ensemble serves");

    let servers = server_pids(&first);
    assert_eq!(servers.len(), 3);
    send_signal(servers[0], "-KILL");
    let line = first.wait_for("exited (killed by signal 9)");
    assert!(
        line.contains("2 servers are still running. To restart it: falconer serve "),
        "{line}"
    );
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while let Err(error) = client.set_data("/kept", b"new", None).await {
        assert!(
            Instant::now() < deadline,
            "two of three servers are a quorum: {error}\n{}",
            first.output()
        );
    }
    drop(client);
    first.signal("-TERM");
    assert_eq!(
        first.wait().code(),
        Some(1),
        "a server had exited unexpectedly"
    );

    let (mut second, _) = start(dir.path(), base);
    let client = connect(&hosts).await;
    assert_eq!(
        despite_connection_loss(|| client.get_data("/kept"))
            .await
            .expect("the write was acknowledged")
            .0,
        b"new"
    );
    drop(client);
    second.signal("-INT");
    assert_eq!(second.wait().code(), Some(0), "{}", second.output());
    wait_until_ports_close(base);
}

/// Killing the command with SIGKILL also stops its servers.
pub(crate) async fn no_orphans() {
    let dir = data_dir();
    let base = free_base_port();
    let (mut command, _) = start(dir.path(), base);
    command.signal("-KILL");
    command.wait();
    wait_until_ports_close(base);
}
