//! A session's non-blocking socket, and the sub-millisecond timer that wakes a worker. The worker
//! decides how to handle a lost connection.

use crate::failure::DisconnectCause;
use crate::meter::Meter;
use crate::operation::{OpTiming, Session};
use crate::security::Security;
use crate::server::Server;
use crate::workload::ConnectionHandle;
use falconer_client::ClientStream;
use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use socket2::{Domain, SockRef, Socket, Type};
use std::io::{self};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// Delay before reconnecting.
const RETRY_NS: u64 = 20_000_000;
/// Loopback connections per source address. The kernel searches linearly for a free port, starting
/// with the ports of one parity (14,116 by default); once those are taken, every connect scans all
/// of them.
const CONNECTIONS_PER_SOURCE: u32 = 4000;

/// Returns the source address for a loopback connection (127.0.0.2 and up), or `None` to let the
/// kernel choose.
fn source(server: SocketAddr, number: u32) -> Option<SocketAddr> {
    let block = number / CONNECTIONS_PER_SOURCE;
    (server.is_ipv4() && server.ip().is_loopback() && block > 0).then(|| {
        SocketAddr::from((
            Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + block),
            0,
        ))
    })
}

fn connect_from(source: SocketAddr, server: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
    socket.bind(&source.into())?;
    match socket.connect(&server.into()) {
        Err(error)
            if error.raw_os_error() != Some(rustix::io::Errno::INPROGRESS.raw_os_error()) =>
        {
            Err(error)
        }
        _ => Ok(TcpStream::from_std(socket.into())),
    }
}

/// A session and its socket.
pub(crate) struct WorkerConnection<S> {
    /// `None` while waiting to reconnect.
    pub stream: Option<ClientStream<TcpStream>>,
    pub session: Session<S>,
    /// Number of sockets opened so far.
    pub sockets: u64,
    /// Index into the server list.
    pub server: usize,
    /// Number of in-flight operations.
    pub running: u32,
    /// Start of the current attempt to open or resume the session.
    pub opening: OpTiming,
    /// Timing of the last operation started on this connection.
    pub last_operation: OpTiming,
    /// True if the last read completed the session's close.
    pub just_closed: bool,
    /// True once the session has been established.
    pub was_open: bool,
    /// Time of the next connection attempt; `u64::MAX` while there is a socket.
    pub retry_ns: u64,
}

impl<S> WorkerConnection<S> {
    pub(crate) fn new(server: usize, session: Session<S>, now_ns: u64) -> WorkerConnection<S> {
        let opening = OpTiming::at(now_ns);
        WorkerConnection {
            stream: None,
            session,
            sockets: 0,
            server,
            running: 0,
            opening,
            last_operation: opening,
            just_closed: false,
            was_open: false,
            retry_ns: u64::MAX,
        }
    }

    /// Starts connecting. `number` is the connection's index across all workers.
    pub(crate) fn connect(
        &mut self,
        server: &Server,
        security: &Security,
        number: u32,
        registry: &Registry,
        token: Token,
    ) -> Result<(), DisconnectCause> {
        self.retry_ns = u64::MAX;
        self.sockets += 1;
        let mut stream = match source(server.address, number) {
            Some(source) => connect_from(source, server.address)?,
            None => TcpStream::connect(server.address)?,
        };
        stream.set_nodelay(true)?;
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        self.stream = Some(security.stream(stream, server)?);
        Ok(security.authenticate(&mut self.session, server)?)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.stream.is_some()
    }

    /// Returns true if there may be more to read after the server has closed its side.
    pub(crate) fn expects_more(&self) -> bool {
        self.is_up() && !self.session.is_closed()
    }

    /// Drops the socket and all in-flight operations, and schedules a reconnect to the next server.
    pub(crate) fn schedule_reconnect(&mut self, session: Session<S>, servers: usize, now_ns: u64) {
        if self.session.is_open() {
            self.opening = OpTiming::at(now_ns);
        }
        self.stream = None;
        self.session = session;
        self.running = 0;
        self.server = (self.server + 1) % servers;
        self.retry_ns = now_ns + RETRY_NS;
    }

    /// Replaces a closed session with a new one. In an open loop, its connect latency counts from
    /// when the close was due.
    pub(crate) fn reopen(&mut self, session: Session<S>, scheduled: bool, now_ns: u64) {
        if let Some(stream) = &self.stream {
            // All responses have arrived. Close with RST instead of FIN to avoid TIME_WAIT, which
            // would exhaust the ports within seconds in a session storm. An error only means that
            // the server closed first.
            let _ = SockRef::from(stream.socket()).set_linger(Some(Duration::ZERO));
        }
        self.opening = OpTiming {
            due_ns: if scheduled {
                self.last_operation.due_ns
            } else {
                now_ns
            },
            begun_ns: now_ns,
        };
        self.stream = None;
        self.session = session;
        self.was_open = false;
    }

    /// Writes as much output as the socket accepts.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.stream.as_mut().map_or(Ok(()), |stream| {
            stream.send(self.session.output()).map(drop)
        })
    }

    /// Returns the workload's view of this connection.
    pub(crate) fn handle<'a>(
        &'a mut self,
        index: usize,
        meter: &'a mut Meter,
        now_ns: u64,
    ) -> ConnectionHandle<'a, S> {
        ConnectionHandle {
            index,
            server: self.server,
            now_ns,
            session: &mut self.session,
            meter,
            running: &mut self.running,
        }
    }
}

/// Wakes a poll with nanosecond resolution; epoll's own timeout has only milliseconds.
pub(crate) struct Timer {
    fd: OwnedFd,
    deadline_ns: u64,
}

impl Timer {
    pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<Timer> {
        let timer = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        registry.register(&mut SourceFd(&timer.as_raw_fd()), token, Interest::READABLE)?;
        Ok(Timer {
            fd: timer,
            deadline_ns: 0,
        })
    }

    pub(crate) fn is_armed(&self, now_ns: u64) -> bool {
        now_ns < self.deadline_ns
    }

    /// Arms the timer, replacing any earlier deadline. `wait_ns` must be positive and below one
    /// second.
    pub(crate) fn arm(&mut self, now_ns: u64, wait_ns: u64) -> io::Result<()> {
        self.deadline_ns = now_ns + wait_ns;

        let none = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        let value = Timespec {
            tv_sec: 0,
            tv_nsec: wait_ns as _,
        };
        timerfd_settime(
            &self.fd,
            TimerfdTimerFlags::empty(),
            &Itimerspec {
                it_interval: none,
                it_value: value,
            },
        )?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_loopback_connections_use_several_source_addresses() {
        let here: SocketAddr = "127.0.0.1:2181".parse().unwrap();
        let from = |server, number| source(server, number).map(|source| source.to_string());
        assert_eq!(from(here, 3999), None);
        assert_eq!(from(here, 4000).as_deref(), Some("127.0.0.2:0"));
        assert_eq!(from(here, 15_000).as_deref(), Some("127.0.0.4:0"));
        assert_eq!(from("[::1]:2181".parse().unwrap(), 15_000), None);
        assert_eq!(from("192.0.2.1:2181".parse().unwrap(), 15_000), None);
    }

    #[test]
    fn a_connection_uses_its_source_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = connect_from(
            "127.0.0.3:0".parse().unwrap(),
            listener.local_addr().unwrap(),
        )
        .unwrap();
        let (_, from) = listener.accept().unwrap();
        assert_eq!(from.ip(), Ipv4Addr::new(127, 0, 0, 3));
        assert_eq!(from, stream.local_addr().unwrap());
    }
}
