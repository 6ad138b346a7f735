//! Accepts connections on the peer port and runs each handshake on its own thread.
//!
//! Concurrent handshakes are limited in total and per address. At the limit, the oldest one from the busiest address is closed. A genuine
//! handshake takes milliseconds, so slow connections cannot lock peers out. [`super::Complaints`] rate limits all failure messages.

use super::dial::Word;
use super::shake::{Failure, Timed, nonce, shake};
use super::{About, HANDSHAKE_TIMEOUT, Kind, Shared, discovery};
use crate::os::listener::Listener;
use falconer_auth::tls::{BadCertificate, Channel, LinkTls};
use falconer_core::peer::{Established, Handshake, Refusal};
use falconer_wire::limits::{PEER_HANDSHAKES_MAX, PEER_HANDSHAKES_PER_ADDRESS_MAX};
use socket2::SockRef;
use std::collections::HashMap;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

pub const BACKLOG: u32 = 128;
/// Enough for certificate verification and logging. Untouched pages cost no memory.
const STACK_BYTES: usize = 1 << 20;
/// Pause after running out of file descriptors or threads.
const PAUSE: Duration = Duration::from_millis(100);

/// Handshakes in flight, oldest first.
#[derive(Default)]
struct Visitors(Mutex<Vec<Visitor>>);

#[derive(Clone)]
struct Visitor {
    address: IpAddr,
    stream: Arc<TcpStream>,
}

impl Visitors {
    /// Registers a handshake and returns the one that must be closed to stay within the limits.
    fn enter(&self, visitor: Visitor) -> Option<Visitor> {
        let mut visitors = self.0.lock().expect("lock is not poisoned");
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        visitors.iter().for_each(|visitor| *counts.entry(visitor.address).or_default() += 1);
        let here = counts.get(&visitor.address).copied().unwrap_or(0);
        let crowded = if here >= PEER_HANDSHAKES_PER_ADDRESS_MAX {
            Some(visitor.address)
        } else if visitors.len() >= PEER_HANDSHAKES_MAX {
            counts.into_iter().max_by_key(|(_, count)| *count).map(|(address, _)| address)
        } else {
            None
        };
        let oldest = crowded.and_then(|address| visitors.iter().position(|visitor| visitor.address == address));
        let evicted = oldest.map(|index| visitors.remove(index));
        visitors.push(visitor);
        evicted
    }

    fn leave(&self, stream: &Arc<TcpStream>) {
        self.0.lock().expect("lock is not poisoned").retain(|visitor| !Arc::ptr_eq(&visitor.stream, stream));
    }
}

/// Starts the thread, which exits when the listener is interrupted.
pub fn spawn(shared: Arc<Shared>, listener: Arc<Listener>) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name("peers".into()).spawn(move || listen(&shared, &listener))
}

fn listen(shared: &Arc<Shared>, listener: &Listener) {
    let visitors = Arc::new(Visitors::default());
    loop {
        let accepted = listener.accept();
        if shared.is_stopped() {
            return;
        }
        match accepted {
            Ok((stream, from)) => {
                if let Err(error) = receive(shared, &visitors, Arc::new(stream), from) {
                    shared.complain(About::Us, Kind::Crowd, None, None, &format!("cannot start a handshake thread: {error}"));
                    thread::sleep(PAUSE);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                shared.complain(About::Us, Kind::Io(error.kind()), None, None, &format!("cannot accept connections: {error}"));
                thread::sleep(PAUSE);
            }
        }
    }
}

fn receive(shared: &Arc<Shared>, visitors: &Arc<Visitors>, stream: Arc<TcpStream>, from: SocketAddr) -> io::Result<()> {
    let address = from.ip().to_canonical();
    if !shared.trusts(address) {
        let error = "non-loopback connections need a peer secret or certificate: set the same peerSecretFile on all servers";
        shared.complain(About::Visitor(address), Kind::Untrusted, None, Some(&address.to_string()), error);
        return Ok(());
    }
    if let Some(evicted) = visitors.enter(Visitor { address, stream: stream.clone() }) {
        let error = "too many incomplete handshakes; closing the oldest";
        shared.complain(About::Visitor(evicted.address), Kind::Crowd, None, Some(&evicted.address.to_string()), error);
        // This fails only if the connection is already closed.
        let _ = evicted.stream.shutdown(Shutdown::Both);
    }
    let (shared, guests, guest) = (shared.clone(), visitors.clone(), stream.clone());
    let spawned = thread::Builder::new().name("handshake".into()).stack_size(STACK_BYTES).spawn(move || {
        let result = answer(&shared, &guest, address);
        guests.leave(&guest);
        let (established, tls) = match result {
            Accepted::Link(established, tls) => (established, tls),
            Accepted::NotInRoster => return discovery::refresh(&shared),
            Accepted::Done => return,
        };
        // Duplicate the descriptor, because the listener thread may still hold a reference to the stream.
        match guest.try_clone() {
            Ok(stream) => {
                shared.forget_complaints(About::Visitor(address));
                shared.hand_over(stream, established, tls);
            }
            Err(error) => shared.complain(About::Us, Kind::Io(error.kind()), None, Some(&address.to_string()), &error.to_string()),
        }
    });
    if spawned.is_err() {
        visitors.leave(&stream);
    }
    spawned.map(drop)
}

/// The outcome of an accepted connection.
#[expect(clippy::large_enum_variant, reason = "returned once per connection")]
enum Accepted {
    Link(Established, Option<Channel>),
    /// The peer has a trusted server certificate and was rejected by the roster, which may be stale.
    NotInRoster,
    Done,
}

/// Runs the handshake on an accepted connection and logs any failure.
fn answer(shared: &Shared, stream: &TcpStream, address: IpAddr) -> Accepted {
    let (credentials, peers, me) = (shared.credentials.get(), shared.peers(), shared.introduction());
    let known: Vec<u16> = peers.iter().map(|peer| peer.server).collect();
    let certificates_only = credentials.are_certificates_only();
    // The `admission` module explains this rule.
    let accepts_unlisted = shared.takes_new && (!certificates_only || (known.is_empty() && !me.has_history));
    let begin = if accepts_unlisted { Handshake::listen_to_new } else { Handshake::listen };
    let mut handshake = begin(me, known.clone(), credentials.secret.clone(), nonce());
    let mut tls = credentials.tls.as_ref().map(LinkTls::listen);
    let result = SockRef::from(stream).set_tcp_user_timeout(Some(shared.silence)).map_err(Failure::Io).and_then(|()| {
        let mut socket = Timed::new(stream, HANDSHAKE_TIMEOUT)?;
        if let Some(channel) = tls.as_mut().filter(|_| certificates_only)
            && discovery::respond(shared, &credentials, channel, &mut socket)?
        {
            return Ok(Accepted::Done);
        }
        let established = shake(socket, &credentials, tls.as_mut(), peers.iter(), &mut handshake, Vec::new())?;
        Ok(Accepted::Link(established, tls))
    });
    result.unwrap_or_else(|failure| {
        // The claimed id is unverified, so it labels the message only if it is a known peer's.
        let peer = handshake.claimed().filter(|server| known.contains(server));
        let why = match &failure {
            // Health checks connect and close without sending anything.
            Failure::Closed if handshake.claimed().is_none() => return Accepted::Done,
            Failure::Refused(Refusal::Direction(server)) => {
                shared.tell(*server, Word::There);
                return Accepted::Done;
            }
            Failure::Refused(Refusal::Stranger) => "a client that is not a Falconer server connected to the peer port".to_string(),
            other => other.to_string(),
        };
        shared.complain(About::Visitor(address), Kind::from(&failure), peer, Some(&address.to_string()), &why);
        let by_roster = matches!(failure, Failure::Refused(Refusal::Unknown(_) | Refusal::Certificate(BadCertificate::Name)));
        // A rejected membership request has claimed no id. It must not trigger another, or two servers would ask each other forever.
        if by_roster && certificates_only && shared.takes_new && handshake.claimed().is_some() {
            Accepted::NotInRoster
        } else {
            Accepted::Done
        }
    })
}
