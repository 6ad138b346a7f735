//! The TLS layer between a shard's sockets and its connections. Plaintext connections pass through
//! unchanged.
//!
//! A port that accepts both tells them apart by the first byte. A handshake costs as much as a
//! thousand requests, so handshakes are queued and get a slice of each loop iteration. Thousands of
//! reconnecting clients therefore do not stall the others.

mod frames;

use falconer_auth::tls::{TlsAcceptor, TlsSession, TlsSessionError};
use falconer_core::conn_id::ConnId;
use frames::FrameCursor;
use std::collections::VecDeque;

/// First byte of a TLS handshake record. No ConnectRequest or four-letter command starts with it.
pub(crate) const HANDSHAKE_RECORD: u8 = 0x16;

/// The transports that a port accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PortTransport {
    Plain,
    Tls,
    Either,
}

enum ConnTransport {
    Plain,
    /// The port accepts both, and no byte has arrived yet.
    Unknown,
    Tls(Box<TlsSession>),
}

struct TlsLayerSlot {
    conn: ConnId,
    transport: ConnTransport,
    is_internal: bool,
    /// True while its handshake is queued.
    waits: bool,
    frames: FrameCursor,
}

/// The result of passing received bytes through the TLS layer.
pub(crate) enum TlsInput<'a> {
    /// Plaintext for the connection; may be empty.
    Text(&'a [u8]),
    /// The connection must be closed.
    Failed(TlsSessionError),
}

/// The TLS state of one shard's connections, indexed by connection slot.
#[derive(Default)]
pub(crate) struct TlsLayer {
    /// `None` if no port accepts TLS.
    acceptor: Option<TlsAcceptor>,
    slots: Vec<Option<TlsLayerSlot>>,
    waiting: VecDeque<ConnId>,
    /// Connections whose certificates must be re-verified after a reload.
    to_reverify: Vec<ConnId>,
    /// Decrypted bytes of the connection being processed.
    plaintext: Vec<u8>,
    /// Spare buffer for the next encrypted output.
    spare: Vec<u8>,
}

impl TlsLayer {
    /// Uses `acceptor` for new sessions, and queues the existing ones for re-verification against
    /// it.
    pub(crate) fn set_acceptor(&mut self, acceptor: TlsAcceptor) {
        self.acceptor = Some(acceptor);
        let sessions = self
            .slots
            .iter()
            .flatten()
            .filter(|slot| matches!(slot.transport, ConnTransport::Tls(_)));
        self.to_reverify = sessions.map(|slot| slot.conn).collect();
    }

    /// Re-verifies the next queued connection, which must be closed on error. Returns `None` if the
    /// queue is empty.
    pub(crate) fn reverify_next(&mut self) -> Option<(ConnId, Result<(), TlsSessionError>)> {
        let conn = self.to_reverify.pop()?;
        let acceptor = self.acceptor.clone()?;
        Some((
            conn,
            self.session_of(conn)
                .map_or(Ok(()), |session| session.reverify(&acceptor)),
        ))
    }

    /// Registers a new connection on a port of the given kind.
    pub(crate) fn insert(&mut self, conn: ConnId, port: PortTransport) {
        if conn.slot() >= self.slots.len() {
            self.slots.resize_with(conn.slot() + 1, || None);
        }
        let transport = match port {
            PortTransport::Plain => ConnTransport::Plain,
            PortTransport::Either => ConnTransport::Unknown,
            PortTransport::Tls => self.session(),
        };
        self.slots[conn.slot()] = Some(TlsLayerSlot {
            conn,
            transport,
            is_internal: false,
            waits: false,
            frames: FrameCursor::default(),
        });
    }

    fn session(&self) -> ConnTransport {
        let acceptor = self
            .acceptor
            .as_ref()
            .expect("certificates are set before a TLS port opens");
        ConnTransport::Tls(Box::new(TlsSession::new(acceptor)))
    }

    /// Marks a connection from the admin port, which is plaintext but never leaves the process.
    pub(crate) fn mark_internal(&mut self, conn: ConnId) {
        if let Some(slot) = &mut self.slots[conn.slot()] {
            slot.is_internal = true;
        }
    }

    pub(crate) fn is_internal(&self, conn: ConnId) -> bool {
        matches!(self.slots.get(conn.slot()), Some(Some(slot)) if slot.is_internal)
    }

    /// Removes a closed connection.
    pub(crate) fn remove(&mut self, conn: ConnId) {
        self.slots[conn.slot()] = None;
    }

    /// Returns true if the connection is known to be plaintext.
    pub(crate) fn is_plain(&self, conn: ConnId) -> bool {
        matches!(
            &self.slots[conn.slot()],
            Some(TlsLayerSlot {
                transport: ConnTransport::Plain,
                ..
            })
        )
    }

    /// Returns true if the connection uses TLS.
    pub(crate) fn is_tls(&self, conn: ConnId) -> bool {
        matches!(
            self.slots.get(conn.slot()),
            Some(Some(TlsLayerSlot {
                transport: ConnTransport::Tls(_),
                ..
            }))
        )
    }

    fn session_of(&mut self, conn: ConnId) -> Option<&mut TlsSession> {
        match self.slots[conn.slot()].as_mut()? {
            TlsLayerSlot {
                conn: own,
                transport: ConnTransport::Tls(session),
                ..
            } if *own == conn => Some(session),
            _ => None,
        }
    }

    /// Processes bytes received on a connection that is not known to be plaintext.
    pub(crate) fn open<'a>(&'a mut self, conn: ConnId, bytes: &'a mut [u8]) -> TlsInput<'a> {
        if matches!(
            &self.slots[conn.slot()],
            Some(TlsLayerSlot {
                transport: ConnTransport::Unknown,
                ..
            })
        ) {
            let is_tls = bytes.first() == Some(&HANDSHAKE_RECORD);
            self.insert(
                conn,
                if is_tls {
                    PortTransport::Tls
                } else {
                    PortTransport::Plain
                },
            );
        }
        let Some(TlsLayerSlot {
            transport: ConnTransport::Tls(session),
            waits,
            ..
        }) = &mut self.slots[conn.slot()]
        else {
            return TlsInput::Text(bytes);
        };
        self.plaintext.clear();
        let outcome = if session.is_handshaking() {
            if !std::mem::replace(waits, true) {
                self.waiting.push_back(conn);
            }
            session.keep(bytes)
        } else {
            session.receive(bytes, &mut self.plaintext)
        };
        outcome.map_or_else(TlsInput::Failed, |()| TlsInput::Text(&self.plaintext))
    }

    /// Returns true if handshakes or re-verifications are queued.
    pub(crate) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.to_reverify.is_empty()
    }

    /// Returns the next connection whose handshake can advance.
    pub(crate) fn next_waiting(&mut self) -> Option<ConnId> {
        loop {
            let conn = self.waiting.pop_front()?;
            // The connection may have closed and its slot been reused.
            if let Some(slot) = self.slots[conn.slot()]
                .as_mut()
                .filter(|slot| slot.conn == conn)
            {
                slot.waits = false;
                return Some(conn);
            }
        }
    }

    /// Advances the connection's handshake. Once it completes, returns the name in the client's
    /// certificate, if one was presented, and any plaintext that followed.
    pub(crate) fn shake_hands(&mut self, conn: ConnId) -> (Option<String>, TlsInput<'_>) {
        let mut text = std::mem::take(&mut self.plaintext);
        text.clear();
        let Some(session) = self.session_of(conn) else {
            return (None, TlsInput::Text(&[]));
        };
        let outcome = session.go_on(&mut text);
        let name = if session.is_handshaking() || outcome.is_err() {
            None
        } else {
            session.client_name()
        };
        self.plaintext = text;
        (
            name,
            outcome.map_or_else(TlsInput::Failed, |()| TlsInput::Text(&self.plaintext)),
        )
    }

    /// Returns true if the TLS session has records of its own to send.
    pub(crate) fn has_outgoing(&mut self, conn: ConnId) -> bool {
        self.session_of(conn)
            .is_some_and(|session| session.has_outgoing())
    }

    /// Returns the bytes to send for `text`. `last` is true if no more output follows.
    pub(crate) fn seal(&mut self, conn: ConnId, mut text: Vec<u8>, last: bool) -> Vec<u8> {
        let Some(TlsLayerSlot {
            transport: ConnTransport::Tls(session),
            frames,
            ..
        }) = self.slots[conn.slot()]
            .as_mut()
            .filter(|slot| slot.conn == conn)
        else {
            return text;
        };
        let mut sealed = std::mem::take(&mut self.spare);
        // Growing with each record would copy the output repeatedly.
        sealed.reserve(text.len() + text.len() / 4);
        session.seal_parts(frames.split(&text), last, &mut sealed);
        text.clear();
        self.spare = text;
        sealed
    }
}
