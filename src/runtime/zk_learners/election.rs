//! The election port for ZooKeeper learners, with one thread per connection. It reports the current
//! leader and never votes.

use super::ZkLearnerListeners;
use crate::control::ServerShared;
use falconer_zookeeper::election::{ElectionGreeting, notification, read_notification};
use falconer_zookeeper::{ZkInput, ZkReadError};
use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Each learner uses one or two connections.
const CONNECTIONS_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a leader to be elected. The learner retries with increasing
/// backoff.
const LEADER_WAIT: Duration = Duration::from_secs(10);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// State shared by the connection threads.
struct ElectionResponder {
    listeners: Arc<ZkLearnerListeners>,
    server: Arc<ServerShared>,
    server_id: u16,
    connections: AtomicUsize,
}

/// Starts the thread that accepts connections.
pub(super) fn listen(
    listeners: Arc<ZkLearnerListeners>,
    server: Arc<ServerShared>,
    own: u16,
) -> io::Result<()> {
    let responder = Arc::new(ElectionResponder {
        listeners,
        server,
        server_id: own,
        connections: AtomicUsize::new(0),
    });
    let accept = move || {
        responder
            .listeners
            .accept_loop(&responder.listeners.election, |stream, _| {
                responder.clone().on_connection(stream)
            })
    };
    thread::Builder::new()
        .name("election-door".into())
        .spawn(accept)?;
    Ok(())
}

impl ElectionResponder {
    fn on_connection(self: Arc<ElectionResponder>, stream: TcpStream) {
        if self.connections.fetch_add(1, Ordering::Relaxed) >= CONNECTIONS_MAX {
            self.connections.fetch_sub(1, Ordering::Relaxed);
            return;
        }
        let responder = self.clone();
        let exchange = move || {
            if let Err(error) = responder.serve(stream) {
                tracing::debug!(%error, "election connection of a ZooKeeper learner ended");
            }
            responder.connections.fetch_sub(1, Ordering::Relaxed);
        };
        if thread::Builder::new()
            .name("election".into())
            .spawn(exchange)
            .is_err()
        {
            self.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let mut input = ZkInput::new(&stream);
        let greeting = ElectionGreeting::read(&mut input).map_err(to_io_error)?;
        if greeting.awaits_call(self.server_id) {
            drop(input);
            let called = self.connect_back(&greeting, stream)?;
            return self.respond(&called, ZkInput::new(&called));
        }
        stream.set_read_timeout(None)?;
        self.respond(&stream, input)
    }

    /// Closes the learner's connection and connects back to it, as ZooKeeper's election protocol
    /// requires.
    fn connect_back(
        &self,
        greeting: &ElectionGreeting,
        theirs: TcpStream,
    ) -> io::Result<TcpStream> {
        drop(theirs);
        let mut connected = Err(io::Error::other(format!(
            "{} is not listed in learners.allowed",
            greeting.address
        )));
        let addresses = greeting.address.to_socket_addrs()?;
        for address in addresses.filter(|address| self.listeners.admit(address.ip())) {
            connected =
                connected.or_else(|_| TcpStream::connect_timeout(&address, HANDSHAKE_TIMEOUT));
        }
        let mut stream = connected?;
        let port = self.listeners.election.address().port();
        let own = format!("{}:{port}", stream.local_addr()?.ip());
        stream.write_all(
            &ElectionGreeting {
                server: self.server_id.into(),
                address: own,
            }
            .encode(),
        )?;
        Ok(stream)
    }

    /// Responds to each leader query as soon as there is a leader.
    fn respond(&self, mut stream: &TcpStream, mut input: ZkInput<&TcpStream>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        while !self.listeners.are_shut() {
            if !read_notification(&mut input).map_err(to_io_error)? {
                continue;
            }
            let start = Instant::now();
            let leader = loop {
                match self.server.leader() {
                    None if start.elapsed() < LEADER_WAIT => thread::sleep(LEADER_POLL_INTERVAL),
                    leader => break leader,
                }
            };
            if let Some(leader) = leader {
                stream.write_all(&notification(self.server_id, leader))?;
            }
        }
        Ok(())
    }
}

fn to_io_error(damage: ZkReadError) -> io::Error {
    io::Error::other(damage)
}
