//! Accepts connections on the peer port and runs each handshake on its own thread.
//!
//! Concurrent handshakes are limited in total and per address. At the limit, the oldest one from
//! the busiest address is closed. A genuine handshake takes milliseconds, so slow connections
//! cannot lock peers out. [`super::LinkFailureThrottle`] rate limits all failure messages.

use super::dial::DiallerEvent;
use super::handshake::{DeadlineSocket, LinkFailure, nonce, run_handshake};
use super::{ConnectorState, LinkFailureKind, LinkFailureSource};
use crate::os::listener::TcpListenSocket;
use falconer_auth::tls::{PeerTlsConfig, PeerTlsSession};
use falconer_wire::limits::{PEER_HANDSHAKES_MAX, PEER_HANDSHAKES_PER_ADDRESS_MAX};
use falconer_zab::peer::{HandshakeOutcome, HandshakeRefusal, PeerHandshake};
use std::collections::HashMap;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

pub(super) const BACKLOG: u32 = 128;
/// Enough for certificate verification and logging. Untouched pages cost no memory.
const STACK_BYTES: usize = 1 << 20;
/// Pause after running out of file descriptors or threads.
const PAUSE: Duration = Duration::from_millis(100);

/// Handshakes in flight, oldest first.
#[derive(Default)]
struct PendingHandshakes(Mutex<Vec<PendingHandshake>>);

#[derive(Clone)]
struct PendingHandshake {
    address: IpAddr,
    stream: Arc<TcpStream>,
}

impl PendingHandshakes {
    /// Registers a handshake and returns the one that must be closed to stay within the limits.
    fn enter(&self, visitor: PendingHandshake) -> Option<PendingHandshake> {
        let mut visitors = self.0.lock().expect("lock is not poisoned");
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for visitor in visitors.iter() {
            *counts.entry(visitor.address).or_default() += 1;
        }
        let here = counts.get(&visitor.address).copied().unwrap_or(0);
        let crowded = if here >= PEER_HANDSHAKES_PER_ADDRESS_MAX {
            Some(visitor.address)
        } else if visitors.len() >= PEER_HANDSHAKES_MAX {
            counts
                .into_iter()
                .max_by_key(|(_, count)| *count)
                .map(|(address, _)| address)
        } else {
            None
        };
        let oldest = crowded.and_then(|address| {
            visitors
                .iter()
                .position(|visitor| visitor.address == address)
        });
        let evicted = oldest.map(|index| visitors.remove(index));
        visitors.push(visitor);
        evicted
    }

    fn leave(&self, stream: &Arc<TcpStream>) {
        self.0
            .lock()
            .expect("lock is not poisoned")
            .retain(|visitor| !Arc::ptr_eq(&visitor.stream, stream));
    }
}

/// Starts the thread, which exits when the listener is interrupted.
pub(super) fn spawn(
    shared: Arc<ConnectorState>,
    listener: Arc<TcpListenSocket>,
) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new()
        .name("peers".into())
        .spawn(move || listen(&shared, &listener))
}

fn listen(shared: &Arc<ConnectorState>, listener: &TcpListenSocket) {
    let visitors = Arc::new(PendingHandshakes::default());
    loop {
        let accepted = listener.accept();
        if shared.is_stopped() {
            return;
        }
        match accepted {
            Ok((stream, from)) => {
                if let Err(error) = on_connection(shared, &visitors, Arc::new(stream), from) {
                    shared.log_failure(
                        LinkFailureSource::Us,
                        LinkFailureKind::Crowd,
                        None,
                        None,
                        &format!("cannot start a handshake thread: {error}"),
                    );
                    thread::sleep(PAUSE);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                shared.log_failure(
                    LinkFailureSource::Us,
                    LinkFailureKind::Io(error.kind()),
                    None,
                    None,
                    &format!("cannot accept connections: {error}"),
                );
                thread::sleep(PAUSE);
            }
        }
    }
}

fn on_connection(
    shared: &Arc<ConnectorState>,
    visitors: &Arc<PendingHandshakes>,
    stream: Arc<TcpStream>,
    from: SocketAddr,
) -> io::Result<()> {
    let address = from.ip().to_canonical();
    if !shared.allows_address(address) {
        let error = "non-loopback connections need a peer secret or certificate: set the same \
                     peerSecretFile on all servers";
        shared.log_failure(
            LinkFailureSource::Visitor(address),
            LinkFailureKind::Untrusted,
            None,
            Some(&address.to_string()),
            error,
        );
        return Ok(());
    }
    if let Some(evicted) = visitors.enter(PendingHandshake {
        address,
        stream: stream.clone(),
    }) {
        let error = "too many incomplete handshakes; closing the oldest";
        shared.log_failure(
            LinkFailureSource::Visitor(evicted.address),
            LinkFailureKind::Crowd,
            None,
            Some(&evicted.address.to_string()),
            error,
        );
        // This fails only if the connection is already closed.
        let _ = evicted.stream.shutdown(Shutdown::Both);
    }
    let shared = shared.clone();
    let guests = visitors.clone();
    let guest = stream.clone();
    let spawned = thread::Builder::new()
        .name("handshake".into())
        .stack_size(STACK_BYTES)
        .spawn(move || {
            let result = accept_handshake(&shared, &guest, address);
            guests.leave(&guest);
            let Some((established, tls)) = result else {
                return;
            };
            // Duplicate the descriptor, because the listener thread may still hold a reference to
            // the stream.
            match guest.try_clone() {
                Ok(stream) => {
                    shared.reset_failure_throttle(LinkFailureSource::Visitor(address));
                    shared.hand_over(stream, established, tls);
                }
                Err(error) => shared.log_failure(
                    LinkFailureSource::Us,
                    LinkFailureKind::Io(error.kind()),
                    None,
                    Some(&address.to_string()),
                    &error.to_string(),
                ),
            }
        });
    if spawned.is_err() {
        visitors.leave(&stream);
    }
    spawned.map(drop)
}

/// Runs the handshake on an accepted connection and logs any failure.
fn accept_handshake(
    shared: &ConnectorState,
    stream: &TcpStream,
    address: IpAddr,
) -> Option<(HandshakeOutcome, Option<PeerTlsSession>)> {
    if shared.conflicts().standby.is_active() {
        return None;
    }
    let credentials = shared.credentials.get();
    let peers = shared.peers();
    let me = shared.introduction();
    let known: Vec<u16> = peers.iter().map(|peer| peer.server).collect();
    // The `admission` module explains this rule. An empty server whose stale file lists no peer
    // must hear from its ensemble.
    let knows_nothing = known.is_empty() && !me.has_history;
    let accepts_unlisted = if credentials.secret.is_shared() {
        true
    } else if credentials.are_certificates_only() {
        shared.takes_new && knows_nothing
    } else {
        shared.takes_new || knows_nothing
    };
    let begin = if accepts_unlisted {
        PeerHandshake::listen_to_new
    } else {
        PeerHandshake::listen
    };
    let mut handshake = begin(me, known.clone(), credentials.secret.clone(), nonce());
    handshake.accept_from_unreachable(shared.unreachable().iter().copied().collect());
    handshake.set_holders(shared.conflicts().holders.clone());
    let mut tls = credentials.tls.as_ref().map(PeerTlsConfig::listen);
    let result = DeadlineSocket::new(stream, shared.handshake_timeout()).and_then(|socket| {
        run_handshake(
            socket,
            &credentials,
            tls.as_mut(),
            peers.iter(),
            &mut handshake,
            Vec::new(),
        )
    });
    shared.stop_if_superseded(&handshake);
    let failure = match result {
        Ok(HandshakeOutcome { peer, .. }) if handshake.id_verdict().is_some() => {
            shared
                .conflicts()
                .holders
                .on_rejected(peer.server, peer.run_id, address);
            return None;
        }
        Ok(established) => return Some((established, tls)),
        Err(failure) => failure,
    };
    let why = match &failure {
        // Health checks connect and close without sending anything.
        LinkFailure::Closed if handshake.claimed().is_none() => return None,
        LinkFailure::Refused(HandshakeRefusal::Direction(server)) => {
            shared.notify_dialler(*server, DiallerEvent::There);
            return None;
        }
        LinkFailure::Refused(HandshakeRefusal::Stranger) => {
            "a client that is not a Falconer server connected to the peer port".to_string()
        }
        other => other.to_string(),
    };
    // The claimed id is unverified, so it labels the message only if it is a known peer's.
    let peer = handshake.claimed().filter(|server| known.contains(server));
    // The cluster ids are compared after the proof, so this refusal concerns the real peer.
    if let (Some(peer), LinkFailure::Refused(refusal @ HandshakeRefusal::Cluster { .. })) =
        (handshake.claimed(), &failure)
    {
        shared
            .refusals()
            .insert(peer, (*refusal, std::time::Instant::now()));
    }
    shared.log_failure(
        LinkFailureSource::Visitor(address),
        LinkFailureKind::from(&failure),
        peer,
        Some(&address.to_string()),
        &why,
    );
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_new_handshake_evicts_the_oldest_instead_of_waiting() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).unwrap();
        let handshake = || PendingHandshake {
            address: address.ip(),
            stream: Arc::new(stream.try_clone().unwrap()),
        };
        let pending = PendingHandshakes::default();
        let oldest = handshake();
        assert!(pending.enter(oldest.clone()).is_none());
        for _ in 1..PEER_HANDSHAKES_PER_ADDRESS_MAX {
            assert!(pending.enter(handshake()).is_none());
        }
        assert!(Arc::ptr_eq(
            &pending.enter(handshake()).unwrap().stream,
            &oldest.stream
        ));
    }
}
