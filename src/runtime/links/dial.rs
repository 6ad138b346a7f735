//! Dials one peer, again whenever the link is lost, and at its next address whenever an attempt fails.
//! Refuses to give up, and to hurry: pauses grow to a quarter of a second, and a link that was lost at once counts as a failed
//! attempt. A server that starts ends the pauses of those that dial it: it dials them.

use super::shake::{Failure, Timed, nonce, shake};
use super::{About, HANDSHAKE_TIMEOUT, Kind, PeerAddress, Shared};
use crate::peer::{Established, Handshake, Refusal, Told};
use crate::tls::{Channel, LinkTls};
use socket2::SockRef;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use std::{io, thread};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A link that lasts for so long was good.
const GOOD_AFTER: Duration = Duration::from_secs(1);

/// What the thread is told.
#[derive(PartialEq, Eq, Debug)]
pub enum Word {
    /// The link is gone.
    Lost,
    /// Somebody has dialled as this peer, in the wrong direction: it has started, if that is true.
    There,
}

/// Starts the thread. It ends when nobody can tell it anything any more. With `linked` there is a link: it dials when that is lost.
pub fn spawn(shared: Arc<Shared>, peer: PeerAddress, linked: bool) -> io::Result<Sender<Word>> {
    let (sender, words) = channel();
    thread::Builder::new().name(format!("dial-{}", peer.server)).spawn(move || {
        if !linked || is_lost(&words) {
            dial(&shared, &peer, &words);
        }
    })?;
    Ok(sender)
}

/// Waits until the link is gone; false: it does not matter any more. That the peer is there changes nothing while there is a link.
fn is_lost(words: &Receiver<Word>) -> bool {
    words.iter().any(|word| word == Word::Lost)
}

fn dial(shared: &Shared, peer: &PeerAddress, words: &Receiver<Word>) {
    let (mut pause, mut places) = (PAUSE_MIN, peer.places.iter().cycle());
    let mut place = places.next().expect("it has one at least");
    loop {
        match attempt(shared, peer, place) {
            Ok((stream, established, tls)) => {
                let since = Instant::now();
                shared.hand_over(stream, established, tls);
                if !is_lost(words) {
                    return;
                }
                if since.elapsed() >= GOOD_AFTER {
                    pause = PAUSE_MIN;
                }
            }
            // It knows this server, and dials it.
            Err(Failure::Refused(Refusal::ByPeer(Told::Direction))) => return,
            Err(why) => {
                let what = format!("server {}: {why} (dialled {}:{})", peer.server, place.0, place.1);
                shared.complain(About::Server(peer.server), Kind::from(&why), &what);
                place = places.next().expect("they begin again");
            }
        }
        // Whoever pretends to be the peer must not make us dial all the time.
        thread::sleep(PAUSE_MIN / 2);
        if words.recv_timeout(jitter(pause) - PAUSE_MIN / 2) == Err(RecvTimeoutError::Disconnected) || shared.is_stopped() {
            return;
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Half of the pause, and a random part of the other half: servers that started together do not dial together.
fn jitter(pause: Duration) -> Duration {
    let part = u32::from(nonce()[0]);
    pause / 2 + pause / 2 * part / 255
}

fn attempt(shared: &Shared, peer: &PeerAddress, place: &(String, u16)) -> Result<(TcpStream, Established, Option<Channel>), Failure> {
    let (stream, credentials, mut first) = (connect(shared, place)?, shared.credentials.get(), Vec::new());
    let mut handshake = Handshake::dial(shared.introduction(), peer.server, credentials.secret.clone(), nonce(), &mut first);
    let mut tls = credentials.tls.as_ref().map(LinkTls::dial);
    let established =
        shake(Timed::new(&stream, HANDSHAKE_TIMEOUT)?, &credentials, tls.as_mut(), [peer].into_iter(), &mut handshake, first)?;
    Ok((stream, established, tls))
}

/// A connection to the first address of that name that answers.
pub fn connect(shared: &Shared, (host, port): &(String, u16)) -> Result<TcpStream, Failure> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "its name has no address");
    for address in (host.as_str(), *port).to_socket_addrs().map_err(Failure::Io)? {
        if !shared.trusts(address.ip()) {
            let text = format!(
                "{address} is another machine, and there is neither a secret nor a certificate: set peerSecretFile, the same on all servers"
            );
            failure = io::Error::new(io::ErrorKind::PermissionDenied, text);
            continue;
        }
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(stream) => {
                SockRef::from(&stream).set_tcp_user_timeout(Some(shared.silence)).map_err(Failure::Io)?;
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(Failure::Io(failure))
}
