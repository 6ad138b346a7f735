//! A session with an input buffer, whose caller polls for events. The caller also reconnects,
//! enforces timeouts and sends pings.

use crate::error::{ProtocolError, SessionError};
use crate::frames::frame_len;
use crate::reply::{ClientReply, PendingRequest};
use crate::session::{Incoming, SessionMachine, SessionTicket};
use falconer_wire::request::Request;
use falconer_wire::response::WatchEvent;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt;

/// Number of consumed bytes above which the input buffer is compacted.
const CONSUMED_BYTES_MAX: usize = 256 << 10;

/// Protocol state of one connection of a session.
pub struct ClientSession {
    machine: SessionMachine<()>,
    pending: VecDeque<PendingRequest>,
    input: Vec<u8>,
    consumed: usize,
}

/// A message received from the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientEvent<'a> {
    /// The handshake succeeded.
    Connected {
        session: i64,
        timeout_ms: u32,
        read_only: bool,
    },
    /// The session has expired or the password is wrong. No further events follow.
    Expired,
    Reply(ClientReply<'a>),
    /// A watch fired; `kind` is a constant from `falconer_wire::record::event`.
    Watch {
        kind: i32,
        path: &'a str,
        zxid: i64,
    },
}

impl ClientSession {
    /// Creates a session with the connect request already queued in the output. Pass a default
    /// `ticket` for a new session. The server may adjust the requested timeout.
    pub fn new(ticket: SessionTicket, timeout_ms: u32) -> ClientSession {
        ClientSession {
            machine: SessionMachine::resume(ticket, timeout_ms, 0),
            pending: VecDeque::new(),
            input: Vec::new(),
            consumed: 0,
        }
    }

    /// Returns the credentials needed to resume this session on another connection.
    pub fn ticket(&self) -> SessionTicket {
        self.machine.ticket()
    }

    /// The negotiated timeout, once connected.
    pub fn timeout_ms(&self) -> Option<u32> {
        self.machine.timeout_ms()
    }

    /// Returns the requests that are waiting for a reply, oldest first.
    pub fn pending(&self) -> &VecDeque<PendingRequest> {
        &self.pending
    }

    /// Queues a request and returns its xid. Ping, auth and setWatches use ZooKeeper's reserved
    /// xids; all others count up from 1. May be called before the handshake completes.
    pub fn send(&mut self, request: &Request<'_>) -> i32 {
        let xid = self.machine.send(request, (), 0);
        self.pending.push_back(PendingRequest {
            xid,
            opcode: request.opcode(),
        });
        xid
    }

    /// Returns the outgoing bytes. The caller removes them as it writes them to the socket.
    pub fn output(&mut self) -> &mut Vec<u8> {
        self.machine.output()
    }

    /// Buffers bytes read from the socket.
    pub fn receive(&mut self, bytes: &[u8]) {
        if self.consumed == self.input.len() {
            self.input.clear();
            self.consumed = 0;
        } else if self.consumed > CONSUMED_BYTES_MAX {
            self.input.drain(..self.consumed);
            self.consumed = 0;
        }
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next complete event, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The server violated the protocol. Close the connection; the session can be resumed on
    /// another one.
    pub fn next_event(&mut self) -> Result<Option<ClientEvent<'_>>, ProtocolError> {
        let rest = &self.input[self.consumed..];
        let Some(frame) = frame_len(rest)?.and_then(|length| rest.get(4..4 + length)) else {
            return Ok(None);
        };
        self.consumed += 4 + frame.len();
        Ok(Some(match self.machine.on_frame(frame) {
            Ok(Some(Incoming::Opened {
                timeout_ms,
                read_only,
            })) => ClientEvent::Connected {
                session: self.machine.ticket().session,
                timeout_ms,
                read_only,
            },
            Ok(Some(Incoming::Reply(reply, ()))) => {
                self.pending
                    .iter()
                    .position(|request| *request == reply.to)
                    .and_then(|at| self.pending.remove(at));
                ClientEvent::Reply(reply)
            }
            Ok(Some(Incoming::Watch {
                event:
                    WatchEvent {
                        kind,
                        path: Cow::Borrowed(path),
                        ..
                    },
                zxid,
            })) => ClientEvent::Watch { kind, path, zxid },
            Err(SessionError::Expired | SessionError::Refused) => ClientEvent::Expired,
            Err(SessionError::Protocol(error)) => return Err(error),
            // A path that is not UTF-8. The other results need pings, credentials or checks that
            // this type never asks the machine for.
            _ => return Err(ProtocolError::Malformed),
        }))
    }
}

impl fmt::Debug for ClientSession {
    /// Omits the buffers, which may contain passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSession")
            .field("ticket", &self.ticket())
            .field("pending", &self.pending)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::code::Code;
    use falconer_wire::record::{ConnectRequest, xid};
    use falconer_wire::response;
    use falconer_wire::zxid::Zxid;

    fn connected() -> ClientSession {
        let mut session = ClientSession::new(SessionTicket::default(), 10_000);
        session.output().clear();
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 4000, 0x77, &[3; 16], Some(false));
        session.receive(&bytes);
        assert_eq!(
            session.next_event(),
            Ok(Some(ClientEvent::Connected {
                session: 0x77,
                timeout_ms: 4000,
                read_only: false
            }))
        );
        session
    }

    fn exists(path: &str) -> Request<'_> {
        Request::Exists {
            path: path.into(),
            watch: true,
        }
    }

    #[test]
    fn the_first_frame_is_the_handshake() {
        let ticket = SessionTicket {
            session: 5,
            password: [9; 16],
            last_zxid: 12,
        };
        let mut session = ClientSession::new(ticket, 10_000);
        let request = ConnectRequest::decode(&session.output()[4..]).unwrap();
        assert_eq!(
            (
                request.session,
                request.password,
                request.last_zxid_seen,
                request.timeout_ms
            ),
            (5, &[9; 16][..], 12, 10_000)
        );
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 0, 0, &[0; 16], Some(false));
        session.receive(&bytes);
        assert_eq!(session.next_event(), Ok(Some(ClientEvent::Expired)));
    }

    #[test]
    fn replies_come_in_order_and_events_in_between() {
        let mut session = connected();
        let first = session.send(&exists("/a"));
        let second = session.send(&exists("/b"));
        assert_eq!((first, second), (1, 2));
        let mut bytes = Vec::new();
        response::reply(&mut bytes, 1, Zxid(7), Code::NO_NODE);
        response::watch_event(&mut bytes, Zxid(8), 1, "/a");
        response::reply(&mut bytes, 2, Zxid(8), Code::NO_NODE);
        // Feed one byte at a time: decoding must not depend on how the input is split.
        let mut seen = Vec::new();
        for byte in bytes {
            session.receive(&[byte]);
            while let Some(event) = session.next_event().unwrap() {
                seen.push(match event {
                    ClientEvent::Reply(reply) => {
                        format!("{} {} {}", reply.to.xid, reply.to.opcode, reply.err)
                    }
                    ClientEvent::Watch { kind, path, zxid } => {
                        format!("watch {kind} {path} {zxid}")
                    }
                    other => format!("{other:?}"),
                });
            }
        }
        assert_eq!(seen, ["1 3 -101", "watch 1 /a 8", "2 3 -101"]);
        assert_eq!(
            (session.ticket().last_zxid, session.pending().len()),
            (8, 0)
        );
    }

    #[test]
    fn only_auth_responses_may_arrive_out_of_order() {
        let mut session = connected();
        session.send(&exists("/a"));
        session.send(&Request::Auth {
            scheme: "digest".into(),
            credentials: Some(b"u:p"),
        });
        session.send(&exists("/b"));
        let mut bytes = Vec::new();
        for number in [xid::AUTH, 1, 2, 2] {
            response::reply(&mut bytes, number, Zxid(1), Code::NO_NODE);
        }
        session.receive(&bytes);
        for wanted in [xid::AUTH, 1, 2] {
            let Ok(Some(ClientEvent::Reply(reply))) = session.next_event() else {
                panic!("a reply")
            };
            assert_eq!(reply.to.xid, wanted);
        }
        assert_eq!(
            session.next_event(),
            Err(ProtocolError::Order {
                got: 2,
                wanted: None
            })
        );
    }

    #[test]
    fn invalid_lengths_are_rejected() {
        for length in [-1, i32::MIN, i32::MAX] {
            let mut session = connected();
            session.receive(&length.to_be_bytes());
            assert_eq!(session.next_event(), Err(ProtocolError::Length(length)));
        }
    }
}
