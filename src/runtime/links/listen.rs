//! Takes connections of other servers, and of whoever else comes. A handshake has a thread of its own for as long as it
//! takes; there are few at a time, fewer from one address, and when there are too many the oldest of the address with most
//! gives way: an honest one is over in milliseconds. So nobody keeps servers out by being slow.
//! Refuses to log more than [`super::Complaints`] lets through.

use super::dial::Word;
use super::shake::{Failure, Timed, nonce, shake};
use super::{About, HANDSHAKE_TIMEOUT, Kind, Shared, discovery};
use crate::limits::{PEER_HANDSHAKES_MAX, PEER_HANDSHAKES_PER_ADDRESS_MAX};
use crate::peer::{Established, Handshake, Refusal};
use crate::runtime::listener::Listener;
use crate::tls::{BadCertificate, Channel, LinkTls};
use socket2::SockRef;
use std::collections::HashMap;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

pub const BACKLOG: u32 = 128;
/// What a handshake with certificates needs, and a log line. Memory that is not touched costs nothing.
const STACK_BYTES: usize = 1 << 20;
/// When no connection can be taken, for want of descriptors or threads.
const PAUSE: Duration = Duration::from_millis(100);

/// Handshakes under way, the oldest first.
#[derive(Default)]
struct Visitors(Mutex<Vec<Visitor>>);

#[derive(Clone)]
struct Visitor {
    address: IpAddr,
    stream: Arc<TcpStream>,
}

impl Visitors {
    /// Lets one in. Returns who has to leave for it.
    fn enter(&self, visitor: Visitor) -> Option<Visitor> {
        let mut visitors = self.0.lock().expect("no panic under this lock");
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
        self.0.lock().expect("no panic under this lock").retain(|visitor| !Arc::ptr_eq(&visitor.stream, stream));
    }
}

/// Starts the thread. It ends when the listener is interrupted.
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
                    shared.complain(About::Us, Kind::Crowd, &format!("anybody: a thread cannot be started: {error}"));
                    thread::sleep(PAUSE);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                shared.complain(About::Us, Kind::Io(error.kind()), &format!("anybody: connections cannot be taken: {error}"));
                thread::sleep(PAUSE);
            }
        }
    }
}

fn receive(shared: &Arc<Shared>, visitors: &Arc<Visitors>, stream: Arc<TcpStream>, from: SocketAddr) -> io::Result<()> {
    let address = from.ip().to_canonical();
    if !shared.trusts(address) {
        let what = format!(
            "{address}: it is another machine, and there is neither a secret nor a certificate: set peerSecretFile, the same on all servers"
        );
        shared.complain(About::Visitor(address), Kind::Untrusted, &what);
        return Ok(());
    }
    if let Some(evicted) = visitors.enter(Visitor { address, stream: stream.clone() }) {
        let what = format!("{}: too many connections that do not get through the handshake; the oldest are closed", evicted.address);
        shared.complain(About::Visitor(evicted.address), Kind::Crowd, &what);
        // It fails only if the connection is gone, which is what is wanted.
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
        // A descriptor of its own: this one may still be in the hands of the thread that took the connection.
        match guest.try_clone() {
            Ok(stream) => {
                shared.forget_complaints(About::Visitor(address));
                shared.hand_over(stream, established, tls);
            }
            Err(error) => shared.complain(About::Us, Kind::Io(error.kind()), &format!("{address}: {error}")),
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
        // An id counts as a name only if it is a peer's: a stranger may claim any.
        let who = match handshake.claimed().filter(|server| known.contains(server)) {
            Some(server) => format!("server {server}"),
            None => address.to_string(),
        };
        let why = match &failure {
            // Health checks connect and leave without a word.
            Failure::Closed if handshake.claimed().is_none() => return Accepted::Done,
            Failure::Refused(Refusal::Direction(server)) => {
                shared.tell(*server, Word::There);
                return Accepted::Done;
            }
            Failure::Refused(Refusal::Stranger) => "something else than a server has connected to the port for servers".to_string(),
            other => format!("{other} (it dialled from {address})"),
        };
        shared.complain(About::Visitor(address), Kind::from(&failure), &format!("{who}: {why}"));
        let by_roster = matches!(failure, Failure::Refused(Refusal::Unknown(_) | Refusal::Certificate(BadCertificate::Name)));
        // A rejected membership request has claimed no id. It must not trigger another, or two servers would ask each other forever.
        if by_roster && certificates_only && shared.takes_new && handshake.claimed().is_some() {
            Accepted::NotInRoster
        } else {
            Accepted::Done
        }
    })
}
