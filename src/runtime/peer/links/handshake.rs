//! Drives the TLS and peer handshakes over a blocking socket, under one deadline. In plain text it
//! never reads past the handshake; with TLS, the session buffers any extra bytes.

use super::{PeerAddress, PeerCredentials};
use falconer_auth::tls::{PeerTlsSession, is_not_tls};
use falconer_zab::peer::{HandshakeOutcome, HandshakeRefusal, IdVerdict, PeerHandshake};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

/// The reason why a link was not established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkFailure {
    #[error("{0}")]
    Refused(#[from] HandshakeRefusal),
    #[error("it closed the connection during the handshake")]
    Closed,
    #[error("the handshake timed out")]
    Late,
    #[error(
        "it does not speak TLS: it is not a Falconer server, or has neither a peer secret nor a certificate"
    )]
    Plain,
    #[error("{0}")]
    Io(io::Error),
    #[error("another process has this server's id, or had it until recently")]
    Id(IdVerdict),
}

pub(super) fn io(error: io::Error) -> LinkFailure {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => LinkFailure::Late,
        io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe
        | io::ErrorKind::UnexpectedEof => LinkFailure::Closed,
        _ if is_not_tls(&error) => LinkFailure::Plain,
        _ => LinkFailure::Io(error),
    }
}

/// A socket with a fixed deadline, which a slow sender cannot extend.
pub(super) struct DeadlineSocket<'a> {
    stream: &'a TcpStream,
    deadline: Instant,
}

impl<'a> DeadlineSocket<'a> {
    pub(super) fn new(
        stream: &'a TcpStream,
        timeout: Duration,
    ) -> Result<DeadlineSocket<'a>, LinkFailure> {
        stream.set_nodelay(true).map_err(io)?;
        Ok(DeadlineSocket {
            stream,
            deadline: Instant::now() + timeout,
        })
    }

    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(Some(left))
        }
    }
}

impl Read for DeadlineSocket<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.left()?)?;
        self.stream.read(into)
    }
}

impl Write for DeadlineSocket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `handshake` with one of `peers`, inside `channel` if given. `first` is the handshake's
/// initial output.
pub(super) fn run_handshake<'a>(
    mut socket: DeadlineSocket<'_>,
    credentials: &PeerCredentials,
    channel: Option<&mut PeerTlsSession>,
    peers: impl Iterator<Item = &'a PeerAddress>,
    handshake: &mut PeerHandshake,
    first: Vec<u8>,
) -> Result<HandshakeOutcome, LinkFailure> {
    let outcome = match channel {
        None => exchange_messages(&mut socket, handshake, first),
        Some(channel) => {
            channel.complete_handshake(&mut socket).map_err(io)?;
            if let Some(session) = credentials.within(channel, peers) {
                handshake.within(session);
            }
            exchange_messages(&mut channel.over(&mut socket), handshake, first)
        }
    };
    if outcome.is_err() {
        // The connection may already be closed.
        let _ = socket.stream.shutdown(Shutdown::Write);
    }
    outcome
}

fn exchange_messages(
    socket: &mut (impl Read + Write),
    handshake: &mut PeerHandshake,
    mut out: Vec<u8>,
) -> Result<HandshakeOutcome, LinkFailure> {
    let mut buffer = [0; 128];
    loop {
        socket.write_all(&out).map_err(io)?;
        out.clear();
        let wanted = handshake.wanted().min(buffer.len());
        let bytes = socket.read(&mut buffer[..wanted]).map_err(io)?;
        if bytes == 0 {
            return Err(LinkFailure::Closed);
        }
        let result = handshake.receive(&buffer[..bytes], &mut out);
        if let Ok(None) = result {
            continue;
        }
        // The final message is a proof or a refusal. A refusal takes precedence over a failure to
        // send it.
        let sent = socket.write_all(&out).map_err(io);
        let established = result?.expect("the handshake is complete");
        return sent.map(|()| established);
    }
}

/// Returns 32 cryptographically random bytes.
pub(super) fn nonce() -> [u8; 32] {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).expect("getrandom succeeds");
    nonce
}
