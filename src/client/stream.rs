//! A plaintext or TLS stream over the caller's blocking or non-blocking socket. It never falls back
//! to plaintext when TLS is configured.

use falconer_auth::tls::meaning;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

pub struct ClientStream<S> {
    socket: S,
    tls: Option<Box<ClientConnection>>,
    /// Number of bytes of the caller's output that have been sent.
    sent: usize,
}

impl<S: Read + Write> ClientStream<S> {
    /// Wraps a new connection. With `tls`, the server's certificate must be valid for `host`.
    pub fn new(
        socket: S,
        tls: Option<&Arc<ClientConfig>>,
        host: &str,
    ) -> io::Result<ClientStream<S>> {
        let start = |config: &Arc<ClientConfig>| {
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            ClientConnection::new(config.clone(), name)
                .map(Box::new)
                .map_err(io::Error::other)
        };
        Ok(ClientStream {
            socket,
            tls: tls.map(start).transpose()?,
            sent: 0,
        })
    }

    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// Sends as much of `output` as possible, and clears it once it has all been sent. Until then
    /// the caller may only append to it. Returns false if the socket is full.
    pub fn send(&mut self, output: &mut Vec<u8>) -> io::Result<bool> {
        loop {
            let rest = &output[self.sent..];
            let written = match &mut self.tls {
                Some(tls) if tls.wants_write() => tls.write_tls(&mut self.socket).map(|_| 0),
                _ if rest.is_empty() => break,
                Some(tls) => match tls.writer().write(rest) {
                    // The buffer stays full until the handshake completes.
                    Ok(0) => return Ok(true),
                    written => written,
                },
                None => self.socket.write(rest),
            };
            match written {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::WouldBlock | ErrorKind::NotConnected
                    ) =>
                {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        output.clear();
        self.sent = 0;
        Ok(true)
    }

    /// Reads from a non-blocking socket until it is drained or `into` is full. Over TLS, `read` may
    /// stop earlier.
    pub fn read_available(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut filled = self.read(into)?;
        // The next call returns an error or the end of the stream again.
        while self.tls.is_some()
            && filled < into.len()
            && let Ok(count @ 1..) = self.read(&mut into[filled..])
        {
            filled += count;
        }
        Ok(filled)
    }
}

impl<S: Read + Write> Read for ClientStream<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.socket.read(into);
        };
        loop {
            let processed = tls.process_new_packets();
            let is_closed = match tls.reader().read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => false,
                // Frames have lengths, so truncation is detected without close_notify.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => true,
                read => return read,
            };
            // Sends handshake messages and alerts. A failed write must not hide what the server
            // sent before it closed.
            while tls.wants_write() && tls.write_tls(&mut self.socket).is_ok() {}
            processed.map_err(|error| io::Error::new(ErrorKind::InvalidData, meaning(&error)))?;
            match is_closed {
                true if tls.is_handshaking() => {
                    return Err(io::Error::new(
                        ErrorKind::UnexpectedEof,
                        "closed the connection during the TLS handshake",
                    ));
                }
                true => return Ok(0),
                false => tls.read_tls(&mut self.socket)?,
            };
        }
    }
}
