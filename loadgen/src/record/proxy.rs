//! Forwards connections to the servers, with a thread for each direction, and copies their bytes to
//! a bounded queue.
//!
//! Bytes are queued before they are forwarded, so a response is never queued before its request.

use super::config_filter::ConfigFilter;
use super::tap::{Tap, Traffic};
use crate::output::warn;
use crate::server::Server;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed accept, which is usually a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 64 << 10;

/// Fails if no server is reachable, or if the proxy would forward to itself.
pub(super) fn check(listener: &TcpListener, servers: &[Server]) -> Result<(), String> {
    if servers
        .iter()
        .any(|server| listener.local_addr().is_ok_and(|own| own == server.address))
    {
        return Err("--listen and --server must differ".into());
    }
    connect(servers, 0)
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Forwards connections until the program ends.
pub(super) fn start(listener: TcpListener, servers: Vec<Server>, tap: Arc<Tap>) {
    falconer_host::process::raise_open_files();
    let servers = Arc::new(servers);
    thread::spawn(move || {
        for (connection, client) in (0..).zip(listener.incoming()) {
            let servers = servers.clone();
            let tap = tap.clone();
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

fn serve(mut client: &TcpStream, servers: &[Server], connection: u64, tap: &Tap) -> io::Result<()> {
    let mut server = &connect(servers, connection)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let filter = Mutex::new(ConfigFilter::default());
    let filter = || filter.lock().expect("no holder panics");
    let served = thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, move || {
            let ended = read_all(client, |bytes| {
                tap.send(connection, Traffic::FromClient, bytes);
                filter().on_client_bytes(bytes);
                server.write_all(bytes)
            });
            // The client may still read, as after a four-letter command.
            let _ = server.shutdown(if ended.is_ok() {
                Shutdown::Write
            } else {
                Shutdown::Both
            });
        })?;
        let mut filtered = Vec::new();
        // Either side reports a broken connection itself.
        let _ = read_all(server, |bytes| {
            tap.send(connection, Traffic::FromServer, bytes);
            filtered.clear();
            filter().on_server_bytes(bytes, &mut filtered);
            client.write_all(&filtered)
        });
        let _ = client.shutdown(Shutdown::Both);
        let _ = server.shutdown(Shutdown::Both);
        Ok(())
    });
    tap.send(connection, Traffic::End, &[]);
    served
}

fn read_all(
    mut from: &TcpStream,
    mut forward: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => forward(&buffer[..count])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
