//! Moves the bytes of one handshake over a blocking socket, with one deadline for all of it: that of TLS first, if this server has a
//! secret or certificates. Refuses to read a byte more than a handshake in plain text asks for; behind TLS the session keeps it.

use super::{Credentials, PeerAddress};
use crate::peer::{Established, Handshake, Refusal};
use crate::tls::{Channel, is_not_tls};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

/// Why a connection did not come about.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Refused(#[from] Refusal),
    #[error("it closed the connection before the handshake was over")]
    Closed,
    #[error("the handshake was not over in time")]
    Late,
    #[error("it does not speak TLS: it is no server, or has neither a secret nor certificates")]
    Plain,
    #[error("{0}")]
    Io(io::Error),
}

pub fn io(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Failure::Late,
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof => Failure::Closed,
        _ if is_not_tls(&error) => Failure::Plain,
        _ => Failure::Io(error),
    }
}

/// A socket that is given up at one moment, however its bytes drip.
pub struct Timed<'a> {
    stream: &'a TcpStream,
    deadline: Instant,
}

impl<'a> Timed<'a> {
    pub fn new(stream: &'a TcpStream, timeout: Duration) -> Result<Timed<'a>, Failure> {
        stream.set_nodelay(true).map_err(io)?;
        Ok(Timed { stream, deadline: Instant::now() + timeout })
    }

    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(Some(left)) }
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.left()?)?;
        self.stream.read(into)
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Performs `handshake` with one of `peers`, within `channel` if there is one; `first`: what it wants sent first.
pub fn shake<'a>(
    mut socket: Timed<'_>,
    credentials: &Credentials,
    channel: Option<&mut Channel>,
    peers: impl Iterator<Item = &'a PeerAddress>,
    handshake: &mut Handshake,
    first: Vec<u8>,
) -> Result<Established, Failure> {
    let outcome = match channel {
        None => talk(&mut socket, handshake, first),
        Some(channel) => {
            channel.shake_hands(&mut socket).map_err(io)?;
            credentials.within(channel, peers).into_iter().for_each(|session| handshake.within(session));
            talk(&mut channel.over(&mut socket), handshake, first)
        }
    };
    if outcome.is_err() {
        // It may be gone already.
        let _ = socket.stream.shutdown(Shutdown::Write);
    }
    outcome
}

fn talk(socket: &mut (impl Read + Write), handshake: &mut Handshake, mut out: Vec<u8>) -> Result<Established, Failure> {
    let mut buffer = [0; 128];
    loop {
        socket.write_all(&out).map_err(io)?;
        out.clear();
        let wanted = handshake.wanted().min(buffer.len());
        let bytes = socket.read(&mut buffer[..wanted]).map_err(io)?;
        if bytes == 0 {
            return Err(Failure::Closed);
        }
        let result = handshake.receive(&buffer[..bytes], &mut out);
        if let Ok(None) = result {
            continue;
        }
        // The last word: a proof, or a refusal that the other side may be too far gone to hear.
        let sent = socket.write_all(&out).map_err(io);
        let established = result?.expect("it is neither under way nor refused");
        return sent.map(|()| established);
    }
}

/// 32 bytes that nobody can guess.
pub fn nonce() -> [u8; 32] {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).expect("the kernel has random bytes");
    nonce
}
