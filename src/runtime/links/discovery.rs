//! Lets a server with a stale membership learn the current one from the peers that it knows.
//!
//! Where certificates are the only credential, a server that missed a reconfig rejects the servers it added, and one of them may be the
//! leader. So a server without a leader that rejects a trusted certificate asks each peer in its roster, on a separate TLS connection.
//! Both ends verify the other's certificate against their own roster first. Integers are little endian.
//!
//! ```text
//! Request     "FMEM" | from u16 | to u16
//! Response    "FMEM" | cluster u128 | length u32 | membership, as in /zookeeper/config; empty if the peer has none
//! ```
//! Release 0.1.0 closes the connection without a response.

use super::dial::connect;
use super::shake::{DeadlineSocket, LinkFailure, io};
use super::{ConnectorState, HANDSHAKE_TIMEOUT, PeerAddress, PeerCredentials};
use falconer_auth::tls::{BadCertificate, PeerTlsSession};
use falconer_core::peer::HandshakeRefusal;
use falconer_wire::members::Members;
use std::io::{Read, Write};
use std::thread;
use std::time::Duration;

const MAGIC: [u8; 4] = *b"FMEM";
/// Ample for 254 servers with several long host names each.
const MEMBERSHIP_BYTES_MAX: u32 = 1 << 20;
/// Minimum time between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(500);

/// Asks every known peer for its membership. Does nothing if this server has a leader or another thread is already asking.
pub(super) fn refresh(shared: &ConnectorState) {
    let Ok(_single_flight) = shared.discovery.try_lock() else { return };
    if shared.roster().is_serving() {
        return;
    }
    for peer in shared.peers().iter() {
        // The peer's dialler logs why it is unreachable.
        let Some(members) = peer.places.iter().find_map(|place| request(shared, peer, place).ok()).flatten() else { continue };
        let membership = members.in_one_line();
        if shared.roster().on_report(members) {
            tracing::info!(peer = peer.server, membership, "learned a newer membership from a peer");
        }
    }
    thread::sleep(PAUSE);
}

fn request(shared: &ConnectorState, peer: &PeerAddress, place: &(String, u16)) -> Result<Option<Members>, LinkFailure> {
    let (stream, credentials) = (connect(shared, place)?, shared.credentials.get());
    let mut socket = DeadlineSocket::new(&stream, HANDSHAKE_TIMEOUT)?;
    let mut channel = credentials.tls.as_ref().ok_or(LinkFailure::Plain)?.dial();
    channel.shake_hands(&mut socket).map_err(io)?;
    verify(&credentials, &channel, peer)?;
    let mut tls = channel.over(&mut socket);
    tls.write_all(&[&MAGIC[..], &shared.server.to_le_bytes(), &peer.server.to_le_bytes()].concat()).map_err(io)?;
    let (magic, cluster, length) = (read::<4>(&mut tls)?, u128::from_le_bytes(read(&mut tls)?), u32::from_le_bytes(read(&mut tls)?));
    if magic != MAGIC || length > MEMBERSHIP_BYTES_MAX {
        return Err(HandshakeRefusal::Stranger.into());
    }
    let mut text = vec![0; length as usize];
    tls.read_exact(&mut text).map_err(io)?;
    let own = shared.identity.get();
    if own.has_history && own.cluster != cluster {
        return Ok(None);
    }
    Ok(std::str::from_utf8(&text).ok().and_then(|text| Members::parse(text).ok()))
}

/// Completes the TLS handshake of an accepted connection and responds if it carries a request. Returns false if it does not.
pub(super) fn respond(
    shared: &ConnectorState,
    credentials: &PeerCredentials,
    channel: &mut PeerTlsSession,
    socket: &mut DeadlineSocket<'_>,
) -> Result<bool, LinkFailure> {
    channel.shake_hands(socket).map_err(io)?;
    if !channel.over(socket).starts_with(&MAGIC).map_err(io)? {
        return Ok(false);
    }
    let [_, _, _, _, from @ .., to_low, to_high] = read::<8>(&mut channel.over(socket))?;
    let (from, to) = (u16::from_le_bytes(from), u16::from_le_bytes([to_low, to_high]));
    if to != shared.server {
        return Err(HandshakeRefusal::NotMe(to).into());
    }
    let peers = shared.peers();
    verify(credentials, channel, peers.iter().find(|peer| peer.server == from).ok_or(HandshakeRefusal::Unknown(from))?)?;
    let text = shared.roster().newest().map(Members::to_string).unwrap_or_default();
    let (cluster, length) = (shared.identity.get().cluster.to_le_bytes(), (text.len() as u32).to_le_bytes());
    channel.over(socket).write_all(&[&MAGIC[..], &cluster, &length, text.as_bytes()].concat()).map_err(io)?;
    Ok(true)
}

fn verify(credentials: &PeerCredentials, channel: &PeerTlsSession, peer: &PeerAddress) -> Result<(), HandshakeRefusal> {
    let session = credentials.within(channel, [peer].into_iter()).ok_or(HandshakeRefusal::Encrypted)?;
    let servers = session.vouched.map_err(HandshakeRefusal::Certificate)?;
    if servers.contains(&peer.server) { Ok(()) } else { Err(HandshakeRefusal::Certificate(BadCertificate::Name)) }
}

fn read<const N: usize>(from: &mut impl Read) -> Result<[u8; N], LinkFailure> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map_err(io)?;
    Ok(bytes)
}
