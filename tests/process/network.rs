//! The network between the servers of an ensemble: one TCP proxy per ordered pair, so that each
//! direction can be cut, delayed or reset at run time. Like TCP, it never loses, reorders or
//! changes bytes: data waits at a cut and is delivered when the cut heals.

use socket2::SockRef;
use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// Maximum number of chunks, of up to 64 KiB each, in flight in one direction of a connection.
const CHUNKS_IN_FLIGHT: usize = 64;
/// Interval at which a proxy checks whether it should exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Default)]
struct Condition {
    cut: bool,
    delay: Duration,
}

/// One direction between two servers, regardless of which one dialled.
#[derive(Default)]
struct Direction {
    condition: Mutex<Condition>,
    changed: Condvar,
}

impl Direction {
    fn set(&self, change: impl FnOnce(&mut Condition)) {
        change(&mut self.condition.lock().unwrap());
        self.changed.notify_all();
    }

    /// Waits until this direction is not cut. Returns false if the connection ends first.
    fn wait_until_open(&self, is_closed: &AtomicBool) -> bool {
        let mut condition = self.condition.lock().unwrap();
        while condition.cut && !is_closed.load(Ordering::Relaxed) {
            condition = self
                .changed
                .wait_timeout(condition, POLL_INTERVAL)
                .unwrap()
                .0;
        }
        !is_closed.load(Ordering::Relaxed)
    }

    fn delay(&self) -> Duration {
        self.condition.lock().unwrap().delay
    }
}

/// The two sockets of a proxied connection, and whether it has ended.
struct Pair {
    between: (u16, u16),
    ends: [TcpStream; 2],
    is_closed: Arc<AtomicBool>,
}

#[derive(Default)]
struct Shared {
    directions: Mutex<HashMap<(u16, u16), Arc<Direction>>>,
    pairs: Mutex<Vec<Pair>>,
    is_closed: AtomicBool,
}

impl Shared {
    fn direction(&self, from: u16, to: u16) -> Arc<Direction> {
        self.directions
            .lock()
            .unwrap()
            .entry((from, to))
            .or_default()
            .clone()
    }

    fn end(&self, which: impl Fn((u16, u16)) -> bool) {
        self.pairs.lock().unwrap().retain(|pair| {
            if pair.is_closed.load(Ordering::Relaxed) {
                return false;
            }
            if which(pair.between) {
                pair.is_closed.store(true, Ordering::Relaxed);
                for end in &pair.ends {
                    // With a zero linger time, the last close resets the connection. The socket may
                    // already be closed.
                    let _ = SockRef::from(end).set_linger(Some(Duration::ZERO));
                    let _ = end.shutdown(Shutdown::Read);
                }
                return false;
            }
            true
        });
    }
}

/// All proxies of one ensemble. Dropping it stops them.
pub(crate) struct Network {
    shared: Arc<Shared>,
    ports: HashMap<(u16, u16), u16>,
}

impl Network {
    /// Starts proxies for servers given as (id, peer port on loopback).
    pub(crate) fn new(servers: &[(u16, u16)]) -> Network {
        let shared = Arc::<Shared>::default();
        let mut ports = HashMap::new();
        for &(from, _) in servers {
            for &(to, target) in servers.iter().filter(|(to, _)| *to != from) {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, super::free_port()))
                    .expect("a free port");
                ports.insert(
                    (from, to),
                    listener.local_addr().expect("the listener is bound").port(),
                );
                let shared = shared.clone();
                std::thread::spawn(move || accept(&listener, (from, to), target, &shared));
            }
        }
        Network { shared, ports }
    }

    /// Returns the proxy port that `from` dials to reach `to`.
    pub(crate) fn port(&self, from: u16, to: u16) -> u16 {
        self.ports[&(from, to)]
    }

    /// Blocks all traffic from `from` to `to`.
    pub(crate) fn cut(&self, from: u16, to: u16) {
        self.shared
            .direction(from, to)
            .set(|condition| condition.cut = true);
    }

    /// Cuts both directions between `server` and each of the others.
    pub(crate) fn isolate(&self, server: u16, others: impl IntoIterator<Item = u16>) {
        for other in others {
            self.cut(server, other);
            self.cut(other, server);
        }
    }

    /// Delays all traffic from `from` to `to`.
    pub(crate) fn delay(&self, from: u16, to: u16, delay: Duration) {
        self.shared
            .direction(from, to)
            .set(|condition| condition.delay = delay);
    }

    /// Resets every connection between the two servers.
    pub(crate) fn reset(&self, one: u16, other: u16) {
        self.shared
            .end(|between| between == (one, other) || between == (other, one));
    }

    /// Removes all cuts and delays.
    pub(crate) fn heal(&self) {
        for direction in self.shared.directions.lock().unwrap().values() {
            direction.set(|condition| *condition = Condition::default());
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        self.shared.end(|_| true);
        // Wakes the threads that are blocked in `accept`.
        for port in self.ports.values() {
            drop(TcpStream::connect((Ipv4Addr::LOCALHOST, *port)));
        }
    }
}

/// Accepts connections from `from` and forwards them to `to`.
fn accept(listener: &TcpListener, (from, to): (u16, u16), target: u16, shared: &Arc<Shared>) {
    while let Ok((dialed, _)) = listener.accept() {
        if shared.is_closed.load(Ordering::Relaxed) {
            return;
        }
        let shared = shared.clone();
        std::thread::spawn(move || connect(dialed, (from, to), target, &shared));
    }
}

/// Proxies one connection. Like a TCP handshake, this starts only when both directions are open.
fn connect(dialed: TcpStream, (from, to): (u16, u16), target: u16, shared: &Shared) {
    let there = shared.direction(from, to);
    let back = shared.direction(to, from);
    if !there.wait_until_open(&shared.is_closed) || !back.wait_until_open(&shared.is_closed) {
        return;
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, target));
    let Ok(reached) = TcpStream::connect_timeout(&address, Duration::from_secs(2)) else {
        return;
    };
    let clone = |stream: &TcpStream| stream.try_clone().expect("a file descriptor is available");
    for stream in [&dialed, &reached] {
        stream.set_nodelay(true).expect("a TCP option");
    }
    let is_closed = Arc::new(AtomicBool::new(false));
    shared.pairs.lock().unwrap().push(Pair {
        between: (from, to),
        ends: [clone(&dialed), clone(&reached)],
        is_closed: is_closed.clone(),
    });
    for (source, sink, direction) in [
        (clone(&dialed), clone(&reached), there),
        (reached, dialed, back),
    ] {
        let (sender, chunks) = sync_channel(CHUNKS_IN_FLIGHT);
        let reads = direction.clone();
        let is_closed = is_closed.clone();
        std::thread::spawn(move || read_chunks(source, &reads, &sender));
        std::thread::spawn(move || deliver(sink, &direction, &chunks, &is_closed));
    }
}

/// Reads `source` into `chunks` until it ends. An empty chunk marks the end.
fn read_chunks(
    mut source: TcpStream,
    direction: &Direction,
    chunks: &SyncSender<(Instant, Vec<u8>)>,
) {
    let mut buffer = vec![0; 65_536];
    loop {
        let read = source.read(&mut buffer).unwrap_or(0);
        if chunks
            .send((Instant::now() + direction.delay(), buffer[..read].to_vec()))
            .is_err()
            || read == 0
        {
            return;
        }
    }
}

fn deliver(
    mut sink: TcpStream,
    direction: &Direction,
    chunks: &Receiver<(Instant, Vec<u8>)>,
    is_closed: &AtomicBool,
) {
    for (due, chunk) in chunks {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        if !direction.wait_until_open(is_closed) {
            return;
        }
        if chunk.is_empty() {
            // Propagates the end of the stream. The receiver may be gone.
            let _ = sink.shutdown(Shutdown::Write);
            return;
        }
        if sink.write_all(&chunk).is_err() {
            return;
        }
    }
}
