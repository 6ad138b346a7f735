//! The least that a replicated log must do, with a fixed leader and no handling of failures.
//!
//! A follower forwards its clients' writes. The leader sends the bytes of each log write to all
//! followers, which acknowledge them once they are durable. The leader tells only the follower that
//! waits for a commit about it.
//!
//! ```text
//! message   kind u8 | value u64 | `value` bytes, if the kind is RECORDS
//! ```

use crate::log::GroupLog;
use falconer_runtime::ring::{IoEvent, IoRing, SendBuffer, SocketToken};
use falconer_zab::peer::ReceiveBuffers;
use std::collections::VecDeque;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// Write requests, to the leader or from it.
const RECORDS: u8 = 0;
/// From a follower, its durable position. From the leader, how many of the follower's forwarded
/// bytes are committed.
const POSITION: u8 = 1;
const HEADER_BYTES: usize = 9;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The connection between the leader and one follower.
struct Link {
    socket: TcpStream,
    /// `None` while a receive is in flight.
    memory: Option<Vec<u8>>,
    input: Vec<u8>,
    output: Vec<u8>,
    is_sending: bool,
    /// The value of the last `POSITION` received.
    position: u64,
    /// On the leader: the bytes that this follower has forwarded.
    forwarded: u64,
    /// On the leader: the log position and the value of `forwarded` after each uncommitted message.
    uncommitted: VecDeque<(u64, u64)>,
}

impl Link {
    fn new(socket: TcpStream) -> io::Result<Link> {
        socket.set_nodelay(true)?;
        Ok(Link {
            socket,
            memory: Some(Vec::new()),
            input: Vec::new(),
            output: Vec::new(),
            is_sending: false,
            position: 0,
            forwarded: 0,
            uncommitted: VecDeque::new(),
        })
    }

    fn push(&mut self, kind: u8, value: u64) {
        self.output.push(kind);
        self.output.extend_from_slice(&value.to_le_bytes());
    }

    fn push_records(&mut self, records: &[u8]) {
        self.push(RECORDS, records.len() as u64);
        self.output.extend_from_slice(records);
    }

    /// Handles the complete messages in `input`. `append` logs records and returns their end.
    fn parse(&mut self, is_leader: bool, mut append: impl FnMut(&[u8]) -> u64) {
        let mut rest = &self.input[..];
        while let Some(([kind, value @ ..], body)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let value = u64::from_le_bytes(*value);
            if *kind == POSITION {
                self.position = value;
                rest = body;
                continue;
            }
            let Some((records, after)) = body.split_at_checked(value as usize) else {
                break;
            };
            let end = append(records);
            if is_leader {
                self.forwarded += value;
                self.uncommitted.push_back((end, self.forwarded));
            }
            rest = after;
        }
        let parsed = self.input.len() - rest.len();
        self.input.drain(..parsed);
    }

    /// Tells the follower which of its writes are within `committed`.
    fn announce(&mut self, committed: u64) {
        let mut forwarded = None;
        while let Some((_, bytes)) = self.uncommitted.pop_front_if(|(end, _)| *end <= committed) {
            forwarded = Some(bytes);
        }
        if let Some(bytes) = forwarded {
            self.push(POSITION, bytes);
        }
    }

    fn start_io(&mut self, ring: &mut IoRing, token: SocketToken) {
        let socket = self.socket.as_raw_fd();
        if let Some(memory) = self.memory.take() {
            ring.link_receive(socket, token, ReceiveBuffers::plain(memory));
        }
        if !self.is_sending && !self.output.is_empty() {
            self.is_sending = true;
            let output = SendBuffer::Own(std::mem::take(&mut self.output));
            ring.link_send(socket, token, vec![output]);
        }
    }
}

/// One server's log and links. A server without links is a leader.
pub struct Replica {
    log: GroupLog,
    links: Vec<Link>,
    is_leader: bool,
    /// Records for the links: the next log write on the leader, and new writes on a follower.
    unsent: Vec<u8>,
    /// On a follower: the bytes of its clients' writes.
    forwarded: u64,
    /// On a follower: the durable position that it has reported.
    acknowledged: u64,
    committed: u64,
}

impl Replica {
    pub fn alone(log: GroupLog) -> Replica {
        Replica {
            log,
            links: Vec::new(),
            is_leader: true,
            unsent: Vec::new(),
            forwarded: 0,
            acknowledged: 0,
            committed: 0,
        }
    }

    /// Waits until `followers` have connected to `port`.
    pub fn lead(log: GroupLog, port: u16, followers: usize) -> io::Result<Replica> {
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        let mut replica = Replica::alone(log);
        for socket in listener.incoming().take(followers) {
            replica.links.push(Link::new(socket?)?);
        }
        Ok(replica)
    }

    /// Waits until the leader listens on `port`.
    pub fn follow(log: GroupLog, port: u16) -> io::Result<Replica> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let socket = loop {
            match TcpStream::connect(("127.0.0.1", port)) {
                Err(_) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(10))
                }
                result => break result?,
            }
        };
        Ok(Replica {
            links: vec![Link::new(socket)?],
            is_leader: false,
            ..Replica::alone(log)
        })
    }

    /// Takes a client's write. It is committed once [`Replica::committed`] reaches the result.
    pub(crate) fn append(&mut self, record: &[u8]) -> u64 {
        if !self.links.is_empty() {
            self.unsent.extend_from_slice(record);
        }
        if self.is_leader {
            self.log.append(record)
        } else {
            self.forwarded += record.len() as u64;
            self.forwarded
        }
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    /// Handles the completion of a send or a receive. A broken link is an error.
    pub(crate) fn on_link_event(&mut self, event: IoEvent) -> io::Result<()> {
        match event {
            IoEvent::LinkSent { token, errno: 0 } => {
                self.links[token.slot as usize].is_sending = false;
            }
            IoEvent::LinkReceived {
                token,
                room,
                bytes: bytes @ 1..,
                errno: 0,
            } => {
                let link = &mut self.links[token.slot as usize];
                let memory = link.memory.insert(room.into_plain());
                link.input.extend_from_slice(&memory[..bytes]);
                link.parse(self.is_leader, |records| {
                    if self.is_leader {
                        self.unsent.extend_from_slice(records);
                    }
                    self.log.append(records)
                });
            }
            _ => return Err(io::Error::other("a peer link has ended")),
        }
        Ok(())
    }

    /// Starts the next log write and the links' I/O. Returns whether more writes are committed.
    pub(crate) fn advance(&mut self, ring: &mut IoRing) -> io::Result<bool> {
        self.log.reap(ring)?;
        let before = self.committed;
        let waits_for_log = self.is_leader && self.log.is_writing();
        if !waits_for_log && !self.unsent.is_empty() {
            for link in &mut self.links {
                link.push_records(&self.unsent);
            }
            self.unsent.clear();
        }
        if self.is_leader {
            self.commit();
        } else {
            self.acknowledge();
        }
        for (slot, link) in (0..).zip(&mut self.links) {
            let generation = 0;
            link.start_io(ring, SocketToken { slot, generation });
        }
        self.log.write(ring)?;
        Ok(self.committed > before)
    }

    fn commit(&mut self) {
        let positions = || {
            let acknowledged = self.links.iter().map(|link| link.position);
            acknowledged.chain([self.log.durable()])
        };
        let is_on_quorum = |position: &u64| {
            let copies = positions().filter(|other| other >= position).count();
            2 * copies > self.links.len() + 1
        };
        self.committed = positions().filter(is_on_quorum).max().unwrap_or(0);
        for link in &mut self.links {
            link.announce(self.committed);
        }
    }

    fn acknowledge(&mut self) {
        let leader = &mut self.links[0];
        self.committed = leader.position;
        if self.log.durable() > self.acknowledged {
            self.acknowledged = self.log.durable();
            leader.push(POSITION, self.acknowledged);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::LogFile;
    use falconer_runtime::Waker;
    use falconer_runtime::ring::IoBackend;
    use std::sync::Arc;

    fn replica(sockets: Vec<TcpStream>, is_leader: bool) -> (Replica, IoRing) {
        let log = GroupLog::new(LogFile::create(&std::env::temp_dir()).unwrap());
        let replica = Replica {
            links: sockets
                .into_iter()
                .map(|socket| Link::new(socket).unwrap())
                .collect(),
            is_leader,
            ..Replica::alone(log)
        };
        let waker = Arc::new(Waker::new().unwrap());
        (
            replica,
            IoRing::new(IoBackend::Epoll, waker, 4, 4096).unwrap(),
        )
    }

    fn run_until(
        servers: &mut [(Replica, IoRing)],
        is_done: impl Fn(&[(Replica, IoRing)]) -> bool,
    ) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !is_done(servers) {
            assert!(Instant::now() < deadline, "timed out");
            for (replica, ring) in &mut *servers {
                let mut events = Vec::new();
                ring.enter(Some(Duration::from_millis(1))).unwrap();
                ring.reap(&mut events).unwrap();
                events.retain(|event| !matches!(event, IoEvent::Bell));
                for event in events {
                    replica.on_link_event(event).unwrap();
                }
                replica.advance(ring).unwrap();
            }
        }
    }

    #[test]
    fn a_write_commits_only_on_a_quorum_and_its_follower_learns_of_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let [near, _silent] =
            [(); 2].map(|()| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let accepted = listener.incoming().take(2).map(Result::unwrap).collect();
        let mut servers = [replica(accepted, true), replica(vec![near], false)];

        let own = servers[0].0.append(b"first");
        run_until(&mut servers[..1], |leader| leader[0].0.log.durable() == own);
        assert_eq!(servers[0].0.committed(), 0);

        let forwarded = servers[1].0.append(b"second");
        run_until(&mut servers, |servers| {
            servers[1].0.committed() == forwarded
        });
        assert_eq!(servers[0].0.committed(), own + forwarded);
        assert_eq!(servers[1].0.log.durable(), own + forwarded);
    }
}
