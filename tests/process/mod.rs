//! The process harness of all Rust integration tests: reserves ports, creates data directories, and
//! runs servers, ensembles and other child processes. Dropping a process kills it.

#![allow(dead_code)] // each test binary uses a part of it

mod child;
pub(crate) mod ensemble;
pub(crate) mod network;
pub(crate) mod timing;
pub(crate) mod zeros;

#[allow(unused_imports)] // as above
pub(crate) use child::{Process, send_signal};

use socket2::{Domain, Socket, Type};
use std::collections::VecDeque;
use std::ffi::OsString;
use std::net::{SocketAddr, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};
use zookeeper_client as zk;

/// One server process.
pub(crate) struct Server {
    process: Process,
    pub address: String,
}

/// Timeout for any expected condition, generous enough for a loaded machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The line that a server prints once it serves clients and, in an ensemble, is admitted.
pub(crate) const SERVING: &str = "serving clients on";

/// Claims a TCP port against other tests, in this process or another, by binding the UDP port with
/// the same number. The claim also holds while the server is down. Returns false if the port is
/// claimed or in use.
fn reserve(port: u16) -> bool {
    /// Exceeds the ports that concurrent tests use. Older claims are released to save file
    /// descriptors.
    const CLAIMS_MAX: usize = 256;
    static CLAIMS: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    let Ok(claim) = UdpSocket::bind(("127.0.0.1", port)) else {
        return false;
    };

    // The probe must not listen: a child that another test forks now holds it until its exec.
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    probe.set_reuse_address(true).unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    if probe.bind(&address.into()).is_err() {
        return false;
    }

    let mut claims = CLAIMS.lock().unwrap();
    claims.push_front(claim);
    claims.truncate(CLAIMS_MAX);
    true
}

/// Reserves the ports of `falconer ensemble --base-port`: three in a row, and those 100 and 200
/// above them.
pub(crate) fn free_base_port() -> u16 {
    loop {
        let base = free_port();
        if [1, 2, 100, 101, 102, 200, 201, 202]
            .into_iter()
            .all(|offset| reserve(base + offset))
        {
            return base;
        }
    }
}

/// Reserves a port below the kernel's ephemeral range, so that a client that reconnects to a
/// stopped server cannot connect to itself.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = (std::process::id() % 10_000) as u16;
    loop {
        let port = 20_000 + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % 12_000;
        if reserve(port) {
            return port;
        }
    }
}

/// Returns the path in `FALCONER_BIN`, or else that of the binary built with this test.
pub(crate) fn binary() -> OsString {
    std::env::var_os("FALCONER_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_falconer").into())
}

/// Returns a command that runs [`binary`].
pub(crate) fn falconer() -> Command {
    let mut command = Command::new(binary());
    zeros::skip_zeros(&mut command);
    command
}

/// Returns a command that runs a standalone server with this data directory and client port.
pub(crate) fn command(data_dir: &Path, port: u16) -> Command {
    let mut command = falconer();
    command.args(["serve", "--shards", "2", "--client-port", &port.to_string()]);
    command.arg("--data-dir").arg(data_dir);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command
}

impl Server {
    /// Starts a server and waits until it serves clients.
    pub(crate) fn start(data_dir: &Path, port: u16) -> Server {
        Server::spawn(command(data_dir, port), port)
    }

    pub(crate) fn spawn(command: Command, port: u16) -> Server {
        let server = Server::launch(command, port);
        server.wait_until_ready();
        server
    }

    /// Starts a server without waiting for it to serve.
    pub(crate) fn launch(mut command: Command, port: u16) -> Server {
        Server {
            process: Process::spawn(&mut command),
            address: format!("127.0.0.1:{port}"),
        }
    }

    /// Kills the server with SIGKILL and waits for it to exit.
    pub(crate) fn kill(self) {
        drop(self.process);
    }

    /// Sends SIGTERM, and returns the exit status and the duration of the shutdown.
    pub(crate) fn terminate(mut self) -> (ExitStatus, Duration) {
        let start = Instant::now();
        self.signal("-TERM");
        (self.wait(), start.elapsed())
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Calls `probe` until it returns a value. Returns `None` after [`WAIT_TIMEOUT`].
pub(crate) fn poll<T>(mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let found = probe();
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Repeats an idempotent request while it fails with a lost connection, which an overloaded machine
/// can cause at any time.
pub(crate) async fn despite_connection_loss<T, F>(request: impl Fn() -> F) -> Result<T, zk::Error>
where
    F: Future<Output = Result<T, zk::Error>>,
{
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match request().await {
            Err(zk::Error::ConnectionLoss | zk::Error::Custom(_)) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            result => return result,
        }
    }
}

/// Creates a data directory under the target directory, whose file system is more likely than /tmp
/// to support `O_DIRECT`.
pub(crate) fn data_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(PathBuf::from(env!("CARGO_TARGET_TMPDIR")))
        .expect("the target folder is writable")
}
