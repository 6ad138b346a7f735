//! Dials one peer, again after each lost link, and rotates through its addresses on failure.
//! Retries indefinitely with a backoff of up to 250 ms; a link that closes immediately counts as a
//! failure. An incoming connection from the peer cuts the backoff short.

use super::handshake::{DeadlineSocket, LinkFailure, nonce, run_handshake};
use super::{ConnectorState, LinkFailureKind, LinkFailureSource, PeerAddress};
use falconer_auth::tls::{PeerTlsConfig, PeerTlsSession};
use falconer_zab::peer::{HandshakeOutcome, HandshakeRefusal, PeerHandshake, RemoteRefusal};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use std::{io, thread};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A link that lasts this long resets the backoff.
const GOOD_AFTER: Duration = Duration::from_secs(1);

/// An event for a dialler thread.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum DiallerEvent {
    /// A link is in use.
    Linked,
    /// The link has closed.
    Lost,
    /// A connection in the wrong direction claimed to be this peer, which has probably just
    /// started.
    There,
}

/// Starts the thread, which exits when the returned sender is dropped. If `linked`, it first waits
/// for the existing link to close.
pub(super) fn spawn(
    shared: Arc<ConnectorState>,
    peer: PeerAddress,
    linked: bool,
) -> io::Result<Sender<DiallerEvent>> {
    let (sender, words) = channel();
    thread::Builder::new()
        .name(format!("dial-{}", peer.server))
        .spawn(move || {
            if !linked || is_lost(&words) {
                dial(&shared, &peer, &words);
            }
        })?;
    Ok(sender)
}

/// Waits until the link closes, ignoring other events. Returns false if the sender was dropped.
fn is_lost(words: &Receiver<DiallerEvent>) -> bool {
    words.iter().any(|word| word == DiallerEvent::Lost)
}

fn dial(shared: &ConnectorState, peer: &PeerAddress, words: &Receiver<DiallerEvent>) {
    let mut pause = PAUSE_MIN;
    let mut places = peer.places.iter().cycle();
    let mut place = places.next().expect("a peer has at least one address");
    // The failed attempts since the peer showed that it is running.
    let mut failures: Option<usize> = None;
    loop {
        let is_probe = shared.conflicts().standby.is_active();
        let outcome = attempt(shared, peer, place, is_probe);
        record_outcome(shared, peer.server, outcome.as_ref().err());
        match outcome {
            Ok((stream, established, tls)) => {
                let since = Instant::now();
                shared.hand_over(stream, established, tls);
                if !is_lost(words) {
                    return;
                }
                failures = None;
                if since.elapsed() >= GOOD_AFTER {
                    pause = PAUSE_MIN;
                }
            }
            // The peer knows this server and is the side that dials.
            Err(LinkFailure::Refused(HandshakeRefusal::ByPeer(RemoteRefusal::Direction))) => {
                pause = PAUSE_MAX
            }
            // The conflict is logged once it is certain.
            Err(LinkFailure::Id(_)) => {}
            Err(_) if is_probe => place = places.next().expect("the iterator cycles"),
            Err(why) => {
                let address = format!("{}:{}", place.0, place.1);
                let source = LinkFailureSource::Server(peer.server);
                shared.log_failure(
                    source,
                    LinkFailureKind::from(&why),
                    Some(peer.server),
                    Some(&address),
                    &why.to_string(),
                );
                place = places.next().expect("the iterator cycles");
                failures = failures.map(|count| count + 1);
                if failures
                    .take_if(|count| *count >= peer.places.len())
                    .is_some()
                {
                    shared.unreachable().insert(peer.server);
                }
            }
        }
        // A minimum pause, so that forged `DiallerEvent::There` events cannot cause continuous
        // dialling.
        thread::sleep(PAUSE_MIN / 2);
        let event = words.recv_timeout(jitter(pause) - PAUSE_MIN / 2);
        if event == Err(RecvTimeoutError::Disconnected) || shared.is_stopped() {
            return;
        }
        pause = (pause * 2).min(PAUSE_MAX);
        // Events queue up during a slow attempt, and only the latest state of the link counts.
        let mut is_linked = false;
        for event in event.into_iter().chain(words.try_iter()) {
            match event {
                DiallerEvent::There => failures = failures.or(Some(0)),
                DiallerEvent::Linked | DiallerEvent::Lost => {
                    is_linked = event == DiallerEvent::Linked;
                    failures = None;
                }
            }
        }
        if is_linked && !is_lost(words) {
            return;
        }
    }
}

/// Keeps what an attempt reveals about this server's id and about the reason for a missing link.
fn record_outcome(shared: &ConnectorState, peer: u16, failure: Option<&LinkFailure>) {
    match failure {
        Some(LinkFailure::Id(verdict)) => shared.conflicts().on_verdict(peer, *verdict),
        _ => shared.conflicts().standby.on_unreachable(peer),
    }
    match failure {
        // The peer dials, so the listener learns of any refusal.
        Some(LinkFailure::Refused(HandshakeRefusal::ByPeer(RemoteRefusal::Direction))) => {}
        Some(LinkFailure::Refused(refusal)) => {
            shared.refusals().insert(peer, (*refusal, Instant::now()));
        }
        _ => drop(shared.refusals().remove(&peer)),
    }
}

/// Returns a random duration between half of `pause` and all of it, so that servers started
/// together do not dial in step.
fn jitter(pause: Duration) -> Duration {
    let part = u32::from(nonce()[0]);
    pause / 2 + pause / 2 * part / 255
}

fn attempt(
    shared: &ConnectorState,
    peer: &PeerAddress,
    place: &(String, u16),
    is_probe: bool,
) -> Result<(TcpStream, HandshakeOutcome, Option<PeerTlsSession>), LinkFailure> {
    let stream = connect(shared, place)?;
    let credentials = shared.credentials.get();
    let mut first = Vec::new();
    let begin = if is_probe {
        PeerHandshake::probe
    } else {
        PeerHandshake::dial
    };
    let mut handshake = begin(
        shared.introduction(),
        peer.server,
        credentials.secret.clone(),
        nonce(),
        &mut first,
    );
    let mut tls = credentials.tls.as_ref().map(PeerTlsConfig::dial);
    let timeout = shared.handshake_timeout();
    let outcome = run_handshake(
        DeadlineSocket::new(&stream, timeout)?,
        &credentials,
        tls.as_mut(),
        [peer].into_iter(),
        &mut handshake,
        first,
    );
    shared.stop_if_superseded(&handshake);
    if matches!(outcome, Err(LinkFailure::Late)) {
        shared.set_handshake_timeout(2 * timeout);
    }
    let outcome = outcome.map_err(|failure| match (&failure, handshake.cluster_mismatch()) {
        // The two ids say more than the peer's code.
        (
            LinkFailure::Refused(HandshakeRefusal::ByPeer(RemoteRefusal::Cluster)),
            Some(mismatch),
        ) => LinkFailure::Refused(mismatch),
        _ => failure,
    })?;
    handshake
        .id_verdict()
        .map_or(Ok((stream, outcome, tls)), |verdict| {
            Err(LinkFailure::Id(verdict))
        })
}

/// Resolves the host and connects to the first address that accepts.
fn connect(
    shared: &ConnectorState,
    (host, port): &(String, u16),
) -> Result<TcpStream, LinkFailure> {
    let mut failure = io::Error::new(
        io::ErrorKind::NotFound,
        "the host name resolves to no address",
    );
    for address in (host.as_str(), *port)
        .to_socket_addrs()
        .map_err(LinkFailure::Io)?
    {
        if !shared.allows_address(address.ip()) {
            let text = format!(
                "cannot dial non-loopback address {address} without a peer secret or certificate: \
                 set the same peerSecretFile on all servers"
            );
            failure = io::Error::new(io::ErrorKind::PermissionDenied, text);
            continue;
        }
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(LinkFailure::Io(failure))
}
