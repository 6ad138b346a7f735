//! Forwards connections to the servers, with a thread for each direction, and copies their bytes to
//! a bounded queue.
//!
//! Bytes are queued before they are forwarded, so a response is never queued before its request.

use crate::clock::now_ns;
use crate::output::warn;
use crate::server::Server;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed accept, which is usually a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 64 << 10;

pub(super) enum Traffic {
    FromClient(Vec<u8>),
    FromServer(Vec<u8>),
    End,
}

pub(super) struct Tapped {
    pub connection: u64,
    pub us: u64,
    pub traffic: Traffic,
}

impl Tapped {
    fn bytes(&self) -> usize {
        size_of::<Tapped>()
            + if let Traffic::FromClient(bytes) | Traffic::FromServer(bytes) = &self.traffic {
                bytes.len()
            } else {
                0
            }
    }
}

/// The sending side of the queue. Once full, it stays stopped, because a stream with a gap cannot
/// be decoded.
pub(super) struct Tap {
    queue: Sender<Tapped>,
    queued_bytes: AtomicUsize,
    queued_bytes_max: usize,
    is_stopped: AtomicBool,
}

impl Tap {
    pub(super) fn new(queued_bytes_max: usize) -> (Arc<Tap>, Receiver<Tapped>) {
        let (queue, receiver) = channel();
        (
            Arc::new(Tap {
                queue,
                queued_bytes: AtomicUsize::new(0),
                queued_bytes_max,
                is_stopped: AtomicBool::new(false),
            }),
            receiver,
        )
    }

    fn send(&self, connection: u64, traffic: Traffic) {
        let tapped = Tapped {
            connection,
            us: now_ns() / 1000,
            traffic,
        };
        if self.is_stopped()
            || self
                .queued_bytes
                .fetch_add(tapped.bytes(), Ordering::Relaxed)
                > self.queued_bytes_max
        {
            self.stop();
        } else {
            // The receiver is gone only when the program ends.
            let _ = self.queue.send(tapped);
        }
    }

    /// Frees the room of an entry that has left the queue.
    pub(super) fn release(&self, tapped: &Tapped) {
        self.queued_bytes
            .fetch_sub(tapped.bytes(), Ordering::Relaxed);
    }

    /// Returns whether it had stopped before.
    pub(super) fn stop(&self) -> bool {
        self.is_stopped.swap(true, Ordering::SeqCst)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }
}

/// Forwards connections until the program ends. Fails if no server is reachable.
pub(super) fn start(
    listener: TcpListener,
    servers: Vec<Server>,
    tap: Arc<Tap>,
) -> Result<(), String> {
    if servers
        .iter()
        .any(|server| listener.local_addr().is_ok_and(|own| own == server.address))
    {
        return Err("--listen and --server must differ".into());
    }
    connect(&servers, 0).map_err(|error| error.to_string())?;
    falconer_host::process::raise_open_files();
    let servers = Arc::new(servers);
    thread::spawn(move || {
        for (connection, client) in (0..).zip(listener.incoming()) {
            let (servers, tap) = (servers.clone(), tap.clone());
            let serve =
                move |client| serve(&client, &servers, connection, &tap).unwrap_or_else(warn);
            if let Err(error) =
                client.and_then(|client| thread::Builder::new().spawn(move || serve(client)))
            {
                warn(format_args!("cannot accept a connection: {error}"));
                thread::sleep(ACCEPT_PAUSE);
            }
        }
    });
    Ok(())
}

/// Connects to the next server in turn that is reachable.
fn connect(servers: &[Server], turn: u64) -> io::Result<TcpStream> {
    let mut failures = Vec::new();
    for server in servers
        .iter()
        .cycle()
        .skip(turn as usize % servers.len())
        .take(servers.len())
    {
        match TcpStream::connect_timeout(&server.address, CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => failures.push(format!("{server}: {error}")),
        }
    }
    Err(io::Error::other(format!(
        "cannot connect to {}",
        failures.join(", ")
    )))
}

fn serve(client: &TcpStream, servers: &[Server], connection: u64, tap: &Tap) -> io::Result<()> {
    let server = &connect(servers, connection)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let served = thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || {
            // The client may still read, as after a four-letter command.
            let ended = forward(client, server, |bytes| {
                tap.send(connection, Traffic::FromClient(bytes))
            });
            let _ = server.shutdown(if ended.is_ok() {
                Shutdown::Write
            } else {
                Shutdown::Both
            });
        })?;
        // Either side reports a broken connection itself.
        let _ = forward(server, client, |bytes| {
            tap.send(connection, Traffic::FromServer(bytes))
        });
        let _ = (
            client.shutdown(Shutdown::Both),
            server.shutdown(Shutdown::Both),
        );
        Ok(())
    });
    tap.send(connection, Traffic::End);
    served
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, copy: impl Fn(Vec<u8>)) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => {
                copy(buffer[..count].to_vec());
                to.write_all(&buffer[..count])?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
