//! The server side of one TLS session with a client. Buffers only an incomplete record and unsent
//! handshake messages. Renegotiation and early data are rejected.
//!
//! rustls keeps offsets into input that it has not finished with, such as a handshake message that
//! spans records, and panics if that input is missing from the next call. So every call receives
//! the unconsumed bytes, and no call follows an error.

use super::acceptor::{ServerConfigs, TlsAcceptor};
use super::certificate::Certificate;
use rustls::server::{Acceptor, ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{ServerConfig, SupportedCipherSuite};
use std::sync::Arc;

/// Upper bound on a record's header, content type and authentication tag. TLS 1.2 needs 29.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Maximum plaintext per record. Shorter records cost clients a system call and a wakeup each.
const RECORD_BYTES: usize = 16 << 10;
/// The plaintext that one AES-GCM key may encrypt. TLS 1.2 cannot change keys.
const TLS12_BYTES_MAX: u64 = (1 << 24) * RECORD_BYTES as u64;
/// Maximum input buffered during the handshake. No legitimate client sends this much.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;

/// The reason why a session ended. Displays as a clause about the client.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum TlsSessionError {
    #[error("TLS failed: {0}")]
    Tls(#[from] rustls::Error),
    #[error("TLS failed: more than {HANDSHAKE_BYTES_MAX} bytes before the handshake completed")]
    TooMuch,
    #[error("its certificate is no longer trusted: {0}")]
    Distrusted(rustls::Error),
}

/// Reads ahead to the end of the ClientHello, which determines the session's configuration.
struct HelloReader {
    configs: ServerConfigs,
    reader: Acceptor,
    consumed: usize,
}

impl HelloReader {
    /// Takes all input so far, and returns `None` until the ClientHello is complete. The session
    /// itself reports malformed input.
    fn select_config(&mut self, input: &[u8]) -> Option<&Arc<ServerConfig>> {
        while self.consumed < input.len() {
            match (
                self.reader.read_tls(&mut &input[self.consumed..]),
                self.reader.accept(),
            ) {
                (Ok(len @ 1..), Ok(None)) => self.consumed += len,
                (_, Ok(Some(accepted))) => {
                    return Some(self.configs.select(&accepted.client_hello()));
                }
                _ => return Some(&self.configs.fast_groups),
            }
        }
        None
    }
}

/// The server side of a TLS session with a client.
pub struct TlsSession {
    tls: UnbufferedServerConnection,
    /// Present until the ClientHello is complete. `tls` receives no input before that.
    hello: Option<Box<HelloReader>>,
    /// Input that has not been decrypted yet.
    received: Vec<u8>,
    /// Handshake and alert records waiting to be sent.
    outgoing: Vec<u8>,
    sent_close_notify: bool,
    /// The plaintext encrypted so far.
    pub(super) sealed_bytes: u64,
    /// Set after an error; nothing more is read or written.
    has_failed: bool,
    /// An error in `seal`, which the next `receive` returns.
    unreported: Option<rustls::Error>,
}

impl TlsSession {
    pub fn new(acceptor: &TlsAcceptor) -> TlsSession {
        TlsSession {
            tls: connection(&acceptor.configs.fast_groups),
            hello: Some(Box::new(HelloReader {
                configs: acceptor.configs.clone(),
                reader: Acceptor::default(),
                consumed: 0,
            })),
            received: Vec::new(),
            outgoing: Vec::new(),
            sent_close_notify: false,
            sealed_bytes: 0,
            has_failed: false,
            unreported: None,
        }
    }

    pub fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Returns true if handshake or alert records are waiting to be sent.
    pub fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns the subject of the client's certificate in ZooKeeper's format, or `None` without a
    /// certificate.
    pub fn client_name(&self) -> Option<String> {
        Certificate::read(self.tls.peer_certificates()?.first()?)?.subject_text()
    }

    /// Verifies the client's certificate again, against `acceptor`. A client without a certificate
    /// passes.
    pub fn reverify(&self, acceptor: &TlsAcceptor) -> Result<(), TlsSessionError> {
        let chain = self.tls.peer_certificates().unwrap_or_default();
        super::reverify_client(acceptor, chain).map_err(TlsSessionError::Distrusted)
    }

    /// Buffers input without processing it. A handshake costs as much as a thousand requests, so
    /// the caller schedules it.
    pub fn keep(&mut self, bytes: &[u8]) -> Result<(), TlsSessionError> {
        self.received.extend_from_slice(bytes);
        if self.received.len() > HANDSHAKE_BYTES_MAX {
            Err(TlsSessionError::TooMuch)
        } else {
            Ok(())
        }
    }

    /// Processes the buffered input and appends any plaintext to `plain`.
    pub fn go_on(&mut self, plain: &mut Vec<u8>) -> Result<(), TlsSessionError> {
        self.receive(&mut [], plain)
    }

    /// Decrypts the complete records in `bytes` in place, appends the plaintext to `plain` and
    /// buffers the rest.
    pub fn receive(
        &mut self,
        bytes: &mut [u8],
        plain: &mut Vec<u8>,
    ) -> Result<(), TlsSessionError> {
        if self.has_failed {
            return self
                .unreported
                .take()
                .map_or(Ok(()), |error| Err(error.into()));
        }
        if let Some(hello) = &mut self.hello {
            self.received.extend_from_slice(bytes);
            let Some(config) = hello.select_config(&self.received) else {
                return Ok(());
            };
            self.tls = connection(config);
            self.hello = None;
            return self.go_on(plain);
        }
        if self.received.is_empty() {
            let used = self.process(bytes, plain)?;
            self.received.extend_from_slice(&bytes[used..]);
            return Ok(());
        }
        let mut received = std::mem::take(&mut self.received);
        received.extend_from_slice(bytes);
        let used = self.process(&mut received, plain)?;
        if used < received.len() {
            received.drain(..used);
            self.received = received;
        }
        Ok(())
    }

    /// Processes the complete records at the start of `bytes` and returns the number of bytes
    /// consumed.
    fn process(&mut self, bytes: &mut [u8], plain: &mut Vec<u8>) -> Result<usize, TlsSessionError> {
        let mut used = 0;
        loop {
            let (discard, is_idle) = self.step(&mut bytes[used..], plain);
            used += discard;
            match is_idle {
                Ok(true) if discard == 0 => return Ok(used),
                // All input was application data and is consumed. Skip the final call, which would
                // cost as much as this one.
                Ok(false)
                    if used == bytes.len()
                        && !self.tls.wants_write()
                        && !self.tls.is_handshaking() =>
                {
                    return Ok(used);
                }
                Ok(_) => {}
                Err(error) => {
                    self.has_failed = true;
                    // Collect the alert. Without pending output, this call would continue reading.
                    while self.tls.wants_write()
                        && let Ok(ConnectionState::EncodeTlsData(data)) =
                            self.tls.process_tls_records(&mut bytes[used..]).state
                    {
                        write_message(&mut self.outgoing, data);
                    }
                    return Err(error.into());
                }
            }
        }
    }

    /// Returns the number of bytes consumed, and true if more input is needed to make progress.
    fn step(
        &mut self,
        bytes: &mut [u8],
        plain: &mut Vec<u8>,
    ) -> (usize, Result<bool, rustls::Error>) {
        let UnbufferedStatus { mut discard, state } = self.tls.process_tls_records(bytes);
        let is_idle = match state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                let mut outcome = Ok(false);
                while let Some(record) = traffic.next_record() {
                    match record {
                        Ok(record) => {
                            discard += record.discard;
                            plain.extend_from_slice(record.payload);
                        }
                        Err(error) => outcome = Err(error),
                    }
                }
                outcome
            }
            Ok(ConnectionState::EncodeTlsData(data)) => {
                write_message(&mut self.outgoing, data);
                Ok(false)
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                data.done();
                Ok(false)
            }
            Ok(ConnectionState::PeerClosed) => Ok(false),
            Ok(_) => Ok(true),
            Err(error) => Err(error),
        };
        (discard, is_idle)
    }

    /// Appends pending protocol records and then the encrypted `plain` to `out`. With `last`, also
    /// closes the session.
    ///
    /// If `plain` cannot be encrypted, the session is closed instead. The client sees that at once,
    /// and the next `receive` fails.
    pub fn seal(&mut self, plain: &[u8], last: bool, out: &mut Vec<u8>) {
        let parts = Some(plain).filter(|plain| !plain.is_empty());
        self.seal_parts(parts.into_iter(), last, out);
    }

    /// Like [`TlsSession::seal`], but ends a record after each of the `parts`.
    pub fn seal_parts<'a>(
        &mut self,
        parts: impl Iterator<Item = &'a [u8]>,
        last: bool,
        out: &mut Vec<u8>,
    ) {
        let mut parts = parts.peekable();
        out.append(&mut self.outgoing);
        let close = last && !self.sent_close_notify;
        self.sent_close_notify |= last;
        if self.has_failed || self.is_handshaking() || (parts.peek().is_none() && !close) {
            return;
        }
        let is_exhausted = self.sealed_bytes >= TLS12_BYTES_MAX && self.has_limited_key();
        let parts = parts.inspect(|part| self.sealed_bytes += part.len() as u64);
        let outcome = loop {
            match self.tls.process_tls_records(&mut self.received).state {
                Ok(ConnectionState::EncodeTlsData(data)) => write_message(out, data),
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => {}
                Ok(ConnectionState::WriteTraffic(traffic)) if is_exhausted => {
                    break write_plaintext(out, traffic, std::iter::empty(), true)
                        .and(Err(exhausted_key()));
                }
                Ok(ConnectionState::WriteTraffic(traffic)) => {
                    break write_plaintext(out, traffic, parts, close);
                }
                Ok(_) => break Err(rustls::Error::EncryptError),
                Err(error) => break Err(error),
            }
        };
        if let Err(error) = outcome {
            self.has_failed = true;
            self.unreported = Some(error);
        }
    }

    fn has_limited_key(&self) -> bool {
        matches!(
            self.tls.negotiated_cipher_suite(),
            Some(SupportedCipherSuite::Tls12(suite)) if suite.common.confidentiality_limit < u64::MAX
        )
    }
}

fn exhausted_key() -> rustls::Error {
    rustls::Error::General(
        "the session key has reached its record limit; TLS 1.3 has no such limit".into(),
    )
}

fn connection(config: &Arc<ServerConfig>) -> UnbufferedServerConnection {
    UnbufferedServerConnection::new(config.clone()).expect("the fragment size is valid")
}

fn write_message(out: &mut Vec<u8>, mut data: EncodeTlsData<'_, ServerConnectionData>) {
    let encode = |space: &mut [u8]| match data.encode(space) {
        Err(EncodeError::InsufficientSize(size)) => Err(EncryptError::InsufficientSize(size)),
        encoded => Ok(encoded.expect("each message is encoded once")),
    };
    append(out, 0, encode).expect("the message is already encrypted");
}

fn write_plaintext<'a>(
    out: &mut Vec<u8>,
    mut traffic: WriteTraffic<'_, ServerConnectionData>,
    mut parts: impl Iterator<Item = &'a [u8]>,
    close: bool,
) -> Result<(), rustls::Error> {
    let outcome = parts.try_for_each(|part| {
        let capacity = part.len() + (part.len() / RECORD_BYTES + 1) * RECORD_OVERHEAD_BYTES;
        append(out, capacity, |space| traffic.encrypt(part, space))
    });
    if close || outcome.is_err() {
        append(out, RECORD_OVERHEAD_BYTES, |space| {
            traffic.queue_close_notify(space)
        })?;
    }
    outcome
}

/// Lets `write` append to `out`, and retries if it needs more than `capacity` bytes. Appends
/// nothing on failure.
fn append(
    out: &mut Vec<u8>,
    mut capacity: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>,
) -> Result<(), rustls::Error> {
    let start = out.len();
    loop {
        out.resize(start + capacity, 0);
        let written = write(&mut out[start..]);
        out.truncate(start + written.as_ref().unwrap_or(&0));
        match written {
            Ok(_) => return Ok(()),
            Err(EncryptError::InsufficientSize(size)) => capacity = size.required_size,
            Err(EncryptError::EncryptExhausted) => return Err(exhausted_key()),
        }
    }
}
