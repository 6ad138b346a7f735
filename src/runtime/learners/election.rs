//! The election port for ZooKeeper learners, with one thread per connection. It reports the current leader and never votes.

use super::Doors;
use crate::control::Server;
use falconer_core::zookeeper::election::{Greeting, notification, read_notification};
use falconer_core::zookeeper::{Damage, Input};
use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Each learner uses one or two connections.
const CONNECTIONS_MAX: usize = 64;
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a request waits for a leader to be elected. The learner retries with increasing backoff.
const LEADERLESS: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

/// State shared by the connection threads.
struct Desk {
    doors: Arc<Doors>,
    server: Arc<Server>,
    own: u16,
    connections: AtomicUsize,
}

/// Starts the thread that accepts connections.
pub fn listen(doors: Arc<Doors>, server: Arc<Server>, own: u16) -> io::Result<()> {
    let desk = Arc::new(Desk { doors, server, own, connections: AtomicUsize::new(0) });
    let accept = move || desk.doors.let_in(&desk.doors.election, |stream, _| desk.clone().receive(stream));
    thread::Builder::new().name("election-door".into()).spawn(accept)?;
    Ok(())
}

impl Desk {
    fn receive(self: Arc<Desk>, stream: TcpStream) {
        if self.connections.fetch_add(1, Ordering::Relaxed) >= CONNECTIONS_MAX {
            self.connections.fetch_sub(1, Ordering::Relaxed);
            return;
        }
        let desk = self.clone();
        let talk = move || {
            if let Err(error) = desk.talk(stream) {
                tracing::debug!(%error, "election connection of a ZooKeeper learner ended");
            }
            desk.connections.fetch_sub(1, Ordering::Relaxed);
        };
        if thread::Builder::new().name("election".into()).spawn(talk).is_err() {
            self.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn talk(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut input = Input::new(&stream);
        let greeting = Greeting::read(&mut input).map_err(broken)?;
        if greeting.awaits_call(self.own) {
            drop(input);
            let called = self.call(&greeting, stream)?;
            return self.answer(&called, Input::new(&called));
        }
        stream.set_read_timeout(None)?;
        self.answer(&stream, input)
    }

    /// Closes the learner's connection and connects back to it, as ZooKeeper's election protocol requires.
    fn call(&self, greeting: &Greeting, theirs: TcpStream) -> io::Result<TcpStream> {
        drop(theirs);
        let found = greeting.address.to_socket_addrs()?.find(|address| self.doors.admit(address.ip()));
        let address = found.ok_or_else(|| io::Error::other(format!("{} is not listed in learners.allowed", greeting.address)))?;
        let mut stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        let port = self.doors.election.address().port();
        let own = format!("{}:{port}", stream.local_addr()?.ip());
        stream.write_all(&Greeting { server: self.own.into(), address: own }.encode())?;
        Ok(stream)
    }

    /// Responds to each leader query as soon as there is a leader.
    fn answer(&self, mut stream: &TcpStream, mut input: Input<&TcpStream>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        while !self.doors.are_shut() {
            if !read_notification(&mut input).map_err(broken)? {
                continue;
            }
            let start = Instant::now();
            let leader = loop {
                match self.server.leader() {
                    None if start.elapsed() < LEADERLESS => thread::sleep(PAUSE),
                    leader => break leader,
                }
            };
            if let Some(leader) = leader {
                stream.write_all(&notification(self.own, leader))?;
            }
        }
        Ok(())
    }
}

fn broken(damage: Damage) -> io::Error {
    io::Error::other(damage)
}
