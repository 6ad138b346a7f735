//! A plaintext or TLS stream over a blocking or non-blocking socket. It never falls back to plaintext when TLS is configured.

use crate::args::TargetArgs;
use crate::server::Server;
use falconer::config::SaslLogin;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::sync::Arc;

/// TLS and SASL settings for connections to the servers.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// `None` for plaintext.
    tls: Option<Arc<ClientConfig>>,
    /// `None` to skip SASL.
    pub sasl: Option<SaslLogin>,
}

impl Security {
    /// Builds the settings from the command line and the client configuration file.
    pub fn of(target: &TargetArgs) -> Result<Security, String> {
        let access = target.tls.named_access().map_err(|error| error.to_string())?;
        let tls = access.tls_config().map_err(|error| error.to_string())?;
        Ok(Security { tls, sasl: target.sasl.clone().or(access.sasl) })
    }
}

/// A socket, optionally wrapped in TLS.
pub enum Stream<T: Read + Write> {
    Plain(T),
    Tls(Box<StreamOwned<ClientConnection, T>>),
}

impl<T: Read + Write> Stream<T> {
    /// Wraps a fresh `socket` to `server`.
    pub fn new(socket: T, server: &Server, security: &Security) -> io::Result<Stream<T>> {
        let Some(config) = &security.tls else { return Ok(Stream::Plain(socket)) };
        let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
        let session = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        Ok(Stream::Tls(Box::new(StreamOwned::new(session, socket))))
    }

    pub fn socket(&self) -> &T {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Tls(stream) => &stream.sock,
        }
    }
}

impl<T: Read + Write> Stream<T> {
    /// Reads from a non-blocking socket until it is drained or `into` is full. Readiness is edge-triggered, and TLS returns one record per
    /// read.
    pub fn read_out(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Stream::Tls(stream) = self else { return self.read(into) };
        let mut filled = 0;
        while filled < into.len() {
            match stream.read(&mut into[filled..]) {
                Ok(0) => break,
                Ok(count) => filled += count,
                // The next read returns the error again.
                Err(_) if filled > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }
}

impl<T: Read + Write> Read for Stream<T> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.read(into),
            Stream::Tls(stream) => stream.read(into),
        }
    }
}

impl<T: Read + Write> Write for Stream<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.write(bytes),
            Stream::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Stream::Plain(socket) => socket.flush(),
            Stream::Tls(stream) => stream.flush(),
        }
    }
}
