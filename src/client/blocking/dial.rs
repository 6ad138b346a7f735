//! Connects to one of several servers and opens or resumes a session there.

use super::access::ClientSettings;
use super::error::ClientError;
use super::login::start_sasl;
use crate::address::host;
use crate::{ClientStream, SaslLogin, SessionError, SessionMachine};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::ClientConfig;
use std::io::{self, ErrorKind, Read};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_PORT: u16 = 2181;
/// Delay between passes over the server list.
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for the reply to closeSession.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Server addresses and the TLS and SASL settings for connecting to them.
pub struct Dialer {
    pub servers: Vec<String>,
    /// `None` for plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    sasl: Option<SaslLogin>,
}

enum HandshakeError {
    /// Another server may succeed.
    Io(io::Error),
    Session(SessionError),
}

impl Dialer {
    /// `servers` is `HOST:PORT,...`. Ports are optional.
    pub fn new(servers: &str, access: &ClientSettings) -> Result<Dialer, ClientError> {
        let servers: Vec<String> = servers
            .split(',')
            .map(str::trim)
            .filter(|server| !server.is_empty())
            .map(Into::into)
            .collect();
        if servers.is_empty() {
            return Err(ClientError::Invalid(
                "--server: HOST:PORT is missing".into(),
            ));
        }
        Ok(Dialer {
            servers,
            tls: access.tls_config()?,
            sasl: access.sasl.clone(),
        })
    }

    /// Returns a non-blocking stream to the first server that accepts a session from `new_session`,
    /// and that session.
    pub fn connect<T>(
        &self,
        new_session: impl Fn() -> SessionMachine<T>,
        timeout: Duration,
    ) -> Result<(ClientStream<TcpStream>, SessionMachine<T>), ClientError> {
        const CLOSED: &str =
            "connection closed by the server (run `falconer status` for the cause)";
        let mut reasons = Vec::new();
        for server in &self.servers {
            let mut session = new_session();
            let reason = match self
                .open(server, timeout)
                .map_err(HandshakeError::Io)
                .and_then(|s| self.handshake(s, &mut session, server))
            {
                Ok(stream) => return Ok((stream, session)),
                Err(HandshakeError::Session(SessionError::Refused)) => CLOSED.into(),
                Err(HandshakeError::Session(error)) => return Err(error.into()),
                Err(HandshakeError::Io(error)) if error.kind() == ErrorKind::WouldBlock => {
                    "connected, but the handshake timed out".into()
                }
                Err(HandshakeError::Io(error)) => error.to_string(),
            };
            reasons.push(format!("{server}: {reason}"));
        }
        Err(ClientError::NoServer(reasons.join("; ")))
    }

    /// Tries every address that the host name resolves to.
    fn open(&self, server: &str, timeout: Duration) -> io::Result<ClientStream<TcpStream>> {
        let has_port = server.rsplit_once(':').is_some_and(|(host, port)| {
            port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']'))
        });
        let addresses = if has_port {
            server.to_socket_addrs()?
        } else {
            (server.trim_matches(['[', ']']), DEFAULT_PORT).to_socket_addrs()?
        };
        let mut socket = Err(io::Error::new(
            ErrorKind::NotFound,
            "the host name resolves to no address",
        ));
        for address in addresses {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        ClientStream::new(socket, self.tls.as_ref(), host(server))
    }

    fn handshake<T>(
        &self,
        mut stream: ClientStream<TcpStream>,
        session: &mut SessionMachine<T>,
        server: &str,
    ) -> Result<ClientStream<TcpStream>, HandshakeError> {
        if let Some(login) = &self.sasl {
            session.use_sasl(start_sasl(login, server).map_err(HandshakeError::Session)?);
        }
        let mut buffer = [0; 4096];
        while !session.is_open() {
            // The read reports why a write failed.
            let _ = stream.send(session.output());
            let received = match stream.read(&mut buffer) {
                Ok(0) => session.on_end_of_input(),
                Ok(count) => session.receive(&buffer[..count], |_, _| {}),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                    session.on_end_of_input()
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
                Err(error) => return Err(HandshakeError::Io(error)),
            };
            received.map_err(HandshakeError::Session)?;
        }
        stream
            .socket()
            .set_nonblocking(true)
            .map_err(HandshakeError::Io)?;
        Ok(stream)
    }
}

/// Returns false if `timeout` passes first. A signal ends the wait early.
pub fn wait_until_ready(socket: &TcpStream, direction: PollFlags, timeout: Duration) -> bool {
    poll(
        &mut [PollFd::new(socket, direction)],
        Timespec::try_from(timeout).ok().as_ref(),
    ) != Ok(0)
}
