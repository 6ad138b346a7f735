//! Listening sockets, connection counts, and the assignment of connections to cores.
//!
//! Every shard accepts on the same listener. A core that is clearly busier than another, or has
//! clearly more connections, hands new connections on. Ports are never shared: a second server on
//! the same port fails to start.
//!
//! As in Java, both wildcard addresses, `0.0.0.0` and `::`, accept IPv4 and IPv6. IPv4 clients are
//! reported with IPv4 addresses.

use super::memory;
use falconer_core::shard::ConnectionCounts;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The output that may wait in a client's socket, beyond what is in flight.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// Reason why listening on an address failed.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(
        "cannot listen on {0}: address already in use (`ss -ltnp` shows the process); choose \
         another port with --client-port"
    )]
    Taken(SocketAddr),
    #[error(
        "cannot listen on {0}: not an address of this machine; set client.address to a local \
         address or 0.0.0.0"
    )]
    NotOurs(SocketAddr),
    #[error("cannot listen on {0}: permission denied; ports below 1024 need root privileges")]
    Forbidden(SocketAddr),
    #[error("cannot listen on {0}: {1}")]
    Other(SocketAddr, io::Error),
}

/// A bound socket. Connections are refused until [`TcpListenSocket::listen`].
pub(crate) struct TcpListenSocket {
    socket: Socket,
    address: SocketAddr,
}

/// How long to retry a port that is in use. The kernel releases a killed server's listener only
/// after tearing down its io_uring instances, shortly after the process has exited.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl TcpListenSocket {
    /// Binds with SO_REUSEADDR, so that a restart does not wait for old connections, and without
    /// SO_REUSEPORT.
    pub(crate) fn bind(address: SocketAddr) -> Result<TcpListenSocket, ListenError> {
        let start = Instant::now();
        loop {
            match TcpListenSocket::bind_once(address) {
                Err(ListenError::Taken(_)) if start.elapsed() < BIND_TIMEOUT => {
                    std::thread::sleep(BIND_RETRY_INTERVAL)
                }
                outcome => return outcome,
            }
        }
    }

    fn bind_once(address: SocketAddr) -> Result<TcpListenSocket, ListenError> {
        let attempt = || {
            let socket = bind_socket(address)?;
            let mut bound = address;
            bound.set_port(socket.local_addr()?.as_socket().unwrap_or(address).port());
            Ok(TcpListenSocket {
                socket,
                address: bound,
            })
        };
        attempt().map_err(|error| listen_error(address, error))
    }

    /// Starts listening, with room for `backlog` connections that are not yet accepted.
    pub(crate) fn listen(&self, backlog: u32) -> Result<(), ListenError> {
        self.socket
            .listen(backlog.min(i32::MAX as u32) as i32)
            .map_err(|error| listen_error(self.address, error))
    }

    /// Blocks until the next connection arrives.
    pub(crate) fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (socket, from) = self.socket.accept()?;
        let from = from.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok((socket.into(), canonical(from)))
    }

    /// Makes current and future calls to [`TcpListenSocket::accept`] fail.
    pub(crate) fn interrupt(&self) {
        // This fails only if the socket is not listening, in which case no thread is blocked on it.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    /// Returns the bound address, including a port that the kernel chose.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// Listens on `address` like [`TcpListener::bind`], but a wildcard address covers both IPv4 and
/// IPv6. The listener reports IPv4 clients with IPv4-mapped addresses.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    /// The backlog of [`TcpListener::bind`].
    const BACKLOG: i32 = 128;
    let socket = bind_socket(address)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// A free loopback port that is held for a server. The kernel gives it to no socket that asks for
/// any port, but a server can listen on it, because both set SO_REUSEADDR.
pub struct ReservedPort(TcpListenSocket);

impl ReservedPort {
    pub fn any() -> Result<ReservedPort, ListenError> {
        TcpListenSocket::bind((Ipv4Addr::LOCALHOST, 0).into()).map(ReservedPort)
    }

    pub fn number(&self) -> u16 {
        self.0.address.port()
    }
}

fn bind_socket(address: SocketAddr) -> io::Result<Socket> {
    let open = |domain| Socket::new(domain, Type::STREAM, Some(Protocol::TCP));
    let (socket, local) = if !address.ip().is_unspecified() {
        (open(Domain::for_address(address))?, address)
    } else if let Ok(socket) = open(Domain::IPV6) {
        socket.set_only_v6(false)?;
        (socket, (Ipv6Addr::UNSPECIFIED, address.port()).into())
    } else {
        // The kernel or a sandbox has disabled IPv6.
        (
            open(Domain::IPV4)?,
            (Ipv4Addr::UNSPECIFIED, address.port()).into(),
        )
    };
    socket.set_reuse_address(true)?;
    socket.bind(&local.into())?;
    Ok(socket)
}

/// Converts an IPv4-mapped address to IPv4.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

fn listen_error(address: SocketAddr, error: io::Error) -> ListenError {
    match error.kind() {
        io::ErrorKind::AddrInUse => ListenError::Taken(address),
        io::ErrorKind::AddrNotAvailable => ListenError::NotOurs(address),
        io::ErrorKind::PermissionDenied => ListenError::Forbidden(address),
        _ => ListenError::Other(address, error),
    }
}

/// Sets the options of a new connection. Returns the client's address, or `None` if it has already
/// disconnected.
pub(crate) fn welcome(socket: &impl AsFd) -> Option<SocketAddr> {
    let socket = SockRef::from(socket);
    socket.set_tcp_nodelay(true).ok()?;

    // The kernel sizes its buffers by the machine's memory, and would take megabytes for each slow
    // reader. Output that waits in the shard instead counts for its connection.
    if memory::are_sockets_charged() {
        // Some sandboxes lack the option, and the connection works without it.
        let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    }

    socket.peer_addr().ok()?.as_socket().map(canonical)
}

/// Loads that differ by less than this many percentage points count as equal, so that noise does
/// not unbalance the connection counts.
const LOAD_TOLERANCE: f64 = 20.0;

/// Connection counts per core and per address. Updated on connect and disconnect, never per
/// request.
pub(crate) struct ConnectionRegistry(Mutex<ConnectionTotals>);

struct ConnectionTotals {
    per_core: Vec<usize>,
    /// Each core's last measured load in percent, plus `connection_load` for each connection that
    /// it has received since. Without that estimate, a burst of connections would all go to the
    /// core that was idle before it.
    loads: Vec<f64>,
    /// The mean load of a connection at that measurement.
    connection_load: f64,
    per_address: HashMap<IpAddr, usize>,
    total: usize,
}

impl ConnectionRegistry {
    /// `cores` is the number of cores that serve clients.
    pub(crate) fn new(cores: usize) -> ConnectionRegistry {
        let per_core = vec![0; cores];
        let loads = vec![0.0; cores];
        ConnectionRegistry(Mutex::new(ConnectionTotals {
            per_core,
            loads,
            connection_load: 0.0,
            per_address: HashMap::new(),
            total: 0,
        }))
    }

    fn totals(&self) -> std::sync::MutexGuard<'_, ConnectionTotals> {
        self.0.lock().expect("lock poisoned")
    }

    /// Records the load of each core, in percent.
    pub(crate) fn set_loads(&self, load_of: impl Fn(usize) -> f64) {
        let mut totals = self.totals();
        totals.loads = (0..totals.per_core.len()).map(load_of).collect();
        totals.connection_load = totals.loads.iter().sum::<f64>() / totals.total.max(1) as f64;
    }

    /// Assigns a connection to one of the least busy cores: to `acceptor`, unless it has over 1/16
    /// more connections than another of them. The connection counts against that core until
    /// `leave`.
    pub(crate) fn place(&self, acceptor: usize) -> usize {
        let mut totals = self.totals();
        let ConnectionTotals {
            per_core,
            loads,
            connection_load,
            ..
        } = &mut *totals;
        let load_max = loads.iter().copied().fold(f64::INFINITY, f64::min) + LOAD_TOLERANCE;
        let fewest = (0..loads.len())
            .filter(|core| loads[*core] <= load_max)
            .min_by_key(|core| per_core[*core])
            .expect("at least one core");
        let stays = loads[acceptor] <= load_max
            && per_core[acceptor] <= per_core[fewest] + per_core[fewest] / 16;
        let core = if stays { acceptor } else { fewest };
        per_core[core] += 1;
        loads[core] += *connection_load;
        core
    }

    /// Counts a connection from `address`, and returns the counts from before it.
    pub(crate) fn enter(&self, address: IpAddr) -> ConnectionCounts {
        let mut present = self.totals();
        let total = present.total;
        present.total += 1;
        let here = present
            .per_address
            .entry(address.to_canonical())
            .or_default();
        *here += 1;
        ConnectionCounts {
            from_address: *here - 1,
            total,
        }
    }

    /// Uncounts a connection assigned to `core`. Pass `address` if `enter` was called for it.
    pub(crate) fn leave(&self, core: usize, address: Option<IpAddr>) {
        let mut present = self.totals();
        present.per_core[core] -= 1;
        let Some(address) = address.map(|a| a.to_canonical()) else {
            return;
        };
        present.total -= 1;
        let here = present
            .per_address
            .get_mut(&address)
            .expect("`enter` counted this address");
        *here -= 1;
        if *here == 0 {
            present.per_address.remove(&address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn any_port(host: &str) -> SocketAddr {
        format!("{host}:0").parse().unwrap()
    }

    #[test]
    fn bind_errors_name_the_address_and_the_cause() {
        let first = TcpListenSocket::bind(any_port("127.0.0.1")).unwrap();
        first.listen(16).unwrap();
        let second = TcpListenSocket::bind(first.address()).and_then(|second| second.listen(16));
        let text = second.unwrap_err().to_string();
        assert!(
            text.starts_with(&format!(
                "cannot listen on {}: address already in use",
                first.address()
            )),
            "{text}"
        );
        assert!(matches!(
            TcpListenSocket::bind("192.0.2.1:0".parse().unwrap()),
            Err(ListenError::NotOurs(_))
        ));
    }

    #[test]
    fn clients_connect_over_ipv4_and_ipv6() {
        for host in ["127.0.0.1", "[::1]"] {
            let Ok(listener) = TcpListenSocket::bind(any_port(host)) else {
                continue;
            };
            listener.listen(16).unwrap();
            let client = TcpStream::connect(listener.address()).unwrap();
            let (accepted, _) = listener.socket.accept().unwrap();
            assert_eq!(welcome(&accepted), Some(client.local_addr().unwrap()));
            assert!(accepted.tcp_nodelay().unwrap());
        }
    }

    #[test]
    fn wildcard_addresses_accept_both_families() {
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        for wildcard in ["0.0.0.0", "[::]"] {
            let listener = TcpListenSocket::bind(any_port(wildcard)).unwrap();
            listener.listen(16).unwrap();
            assert_eq!(listener.address().ip(), any_port(wildcard).ip());
            for host in std::iter::once("127.0.0.1").chain(has_ipv6.then_some("::1")) {
                let client = TcpStream::connect((host, listener.address().port())).unwrap();
                let (accepted, from) = listener.accept().unwrap();
                assert_eq!(
                    (from, welcome(&accepted)),
                    (client.local_addr().unwrap(), Some(from))
                );
            }
        }
    }

    #[test]
    fn new_connections_avoid_a_busy_core_until_a_burst_evens_the_load() {
        let registry = ConnectionRegistry::new(3);
        let address = IpAddr::from([10, 0, 0, 1]);
        for _ in 0..9 {
            registry.place(0);
            registry.enter(address);
        }
        registry.set_loads(|core| [90.0, 0.0, 0.0][core]);
        let placed: Vec<usize> = (0..314).map(|_| registry.place(0)).collect();
        assert!(!placed[..14].contains(&0), "{placed:?}");
        assert!((95..=105).contains(&placed.iter().filter(|core| **core == 0).count()));
    }

    #[test]
    fn connections_spread_evenly_from_one_acceptor() {
        let admission = ConnectionRegistry::new(3);
        let placed: Vec<usize> = (0..300).map(|_| admission.place(0)).collect();
        for core in 0..3 {
            let share = placed.iter().filter(|p| **p == core).count();
            assert!((90..=110).contains(&share), "{share}");
        }
        let address: IpAddr = "::ffff:10.0.0.1".parse().unwrap();
        admission.enter(address);
        let counts = admission.enter("10.0.0.1".parse().unwrap());
        assert_eq!((counts.from_address, counts.total), (1, 1));
        admission.leave(0, Some(address));
        admission.leave(1, None);
        assert_eq!(admission.enter(address).total, 1);
    }
}
