//! Client side of a ZooKeeper session, without I/O. Encodes requests, assigns xids and matches replies to them. Used by the command line,
//! the simulator and the load generator.
//!
//! The caller owns the socket and the clock: it reconnects, enforces timeouts and sends pings.

use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::{ConnectRequest, ConnectResponse, Stat, xid};
use falconer_wire::request::Request;
use falconer_wire::response::ReplyHeader;
use std::borrow::Cow;
use std::collections::VecDeque;

/// Maximum reply size. A larger length prefix means that the server speaks another protocol. Large enough to list ten million children.
pub const REPLY_BYTES_MAX: usize = 512 << 20;
/// Number of consumed bytes above which the input buffer is compacted.
const CONSUMED_BYTES_MAX: usize = 256 << 10;

/// Credentials needed to resume a session on another connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SessionTicket {
    /// Session id; 0 requests a new session.
    pub session: i64,
    pub password: [u8; 16],
    /// Highest zxid seen. A server that is behind it rejects the connection.
    pub last_zxid: i64,
}

/// A request that is waiting for its reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingRequest {
    pub xid: i32,
    pub opcode: i32,
}

/// Protocol state of one connection of a session.
#[derive(Debug)]
pub struct ClientSession {
    ticket: SessionTicket,
    /// Negotiated timeout; `None` until the handshake completes.
    timeout_ms: Option<u32>,
    next_xid: i32,
    pending: VecDeque<PendingRequest>,
    input: Vec<u8>,
    consumed: usize,
    output: Vec<u8>,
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

/// The reply to one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientReply<'a> {
    pub to: PendingRequest,
    pub zxid: i64,
    /// 0 on success, otherwise a ZooKeeper error code, in which case `body` is empty.
    pub err: Code,
    /// The jute-encoded response record.
    pub body: &'a [u8],
}

/// A protocol violation by the server. The connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolError {
    #[error("invalid frame length {0}")]
    Length(i32),
    #[error("malformed reply")]
    Malformed,
    #[error("reply out of order: got xid {got}, expected {wanted:?}")]
    Order { got: i32, wanted: Option<i32> },
}

impl From<Malformed> for ProtocolError {
    fn from(_: Malformed) -> ProtocolError {
        ProtocolError::Malformed
    }
}

impl ClientSession {
    /// Creates a session with the connect request already queued in the output. Pass a default `ticket` for a new session. The server may
    /// adjust the requested timeout.
    pub fn new(ticket: SessionTicket, timeout_ms: u32) -> ClientSession {
        let mut output = Vec::new();
        let timeout_ms = i32::try_from(timeout_ms).unwrap_or(i32::MAX);
        let SessionTicket { session, password, last_zxid } = ticket;
        ConnectRequest { protocol_version: 0, last_zxid_seen: last_zxid, timeout_ms, session, password: &password, read_only: Some(false) }
            .encode(&mut output);
        ClientSession { ticket, timeout_ms: None, next_xid: 1, pending: VecDeque::new(), input: Vec::new(), consumed: 0, output }
    }

    /// Returns the credentials needed to resume this session on another connection.
    pub fn ticket(&self) -> SessionTicket {
        self.ticket
    }

    /// The negotiated timeout, once connected.
    pub fn timeout_ms(&self) -> Option<u32> {
        self.timeout_ms
    }

    /// Returns the requests that are waiting for a reply, oldest first.
    pub fn pending(&self) -> &VecDeque<PendingRequest> {
        &self.pending
    }

    /// Queues a request and returns its xid. Ping, auth and setWatches use ZooKeeper's reserved xids; all others count up from 1. May be
    /// called before the handshake completes.
    pub fn send(&mut self, request: &Request<'_>) -> i32 {
        let number = match request {
            Request::Ping => xid::PING,
            Request::Auth { .. } => xid::AUTH,
            Request::SetWatches(_) | Request::SetWatches2(_) => xid::SET_WATCHES,
            _ => {
                let next = self.next_xid;
                self.next_xid = if next == i32::MAX { 1 } else { next + 1 };
                next
            }
        };
        self.pending.push_back(PendingRequest { xid: number, opcode: request.opcode() });
        request.encode_frame(number, &mut self.output);
        number
    }

    /// Returns the outgoing bytes. The caller removes them as it writes them to the socket.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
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
    /// The server violated the protocol. Close the connection; the session can be resumed on another one.
    pub fn next_event(&mut self) -> Result<Option<ClientEvent<'_>>, ProtocolError> {
        let Some((head, _)) = self.input[self.consumed..].split_first_chunk::<4>() else { return Ok(None) };
        let length = i32::from_be_bytes(*head);
        if length < 0 || length as usize > REPLY_BYTES_MAX {
            return Err(ProtocolError::Length(length));
        }
        let (start, end) = (self.consumed + 4, self.consumed + 4 + length as usize);
        if self.input.len() < end {
            return Ok(None);
        }
        self.consumed = end;
        let frame = &self.input[start..end];
        if self.timeout_ms.is_none() {
            return Self::on_connect_response(&mut self.ticket, &mut self.timeout_ms, frame).map(Some);
        }
        let mut reader = JuteReader::new(frame);
        let header = ReplyHeader::decode(&mut reader)?;
        // Watch events and error replies also carry a zxid, but it must never lower `last_zxid`.
        self.ticket.last_zxid = self.ticket.last_zxid.max(header.zxid);
        if header.xid == xid::NOTIFICATION {
            let (kind, _state, path) = (reader.i32()?, reader.i32()?, reader.utf8()?);
            return Ok(Some(ClientEvent::Watch { kind, path, zxid: header.zxid }));
        }
        let to = Self::take_pending(&mut self.pending, header.xid)?;
        Ok(Some(ClientEvent::Reply(ClientReply { to, zxid: header.zxid, err: header.err, body: reader.rest() })))
    }

    fn on_connect_response<'a>(
        ticket: &mut SessionTicket,
        timeout_ms: &mut Option<u32>,
        frame: &'a [u8],
    ) -> Result<ClientEvent<'a>, ProtocolError> {
        let response = ConnectResponse::decode(frame)?;
        if response.session == 0 || response.timeout_ms <= 0 {
            return Ok(ClientEvent::Expired);
        }
        let timeout = response.timeout_ms as u32;
        ticket.session = response.session;
        ticket.password = response.password.try_into().map_err(|_| ProtocolError::Malformed)?;
        *timeout_ms = Some(timeout);
        Ok(ClientEvent::Connected { session: response.session, timeout_ms: timeout, read_only: response.read_only == Some(true) })
    }

    /// Removes and returns the request that a reply belongs to. Replies arrive in order, except for auth replies.
    fn take_pending(pending: &mut VecDeque<PendingRequest>, number: i32) -> Result<PendingRequest, ProtocolError> {
        let at = match number {
            xid::AUTH => pending.iter().position(|p| p.xid == xid::AUTH),
            // A pending auth request does not block later replies.
            _ => pending.iter().position(|p| p.xid != xid::AUTH).filter(|&at| pending[at].xid == number),
        };
        let wrong = || ProtocolError::Order { got: number, wanted: pending.front().map(|p| p.xid) };
        let at = at.ok_or_else(wrong)?;
        Ok(pending.remove(at).expect("the index is in range"))
    }
}

impl<'a> ClientReply<'a> {
    /// Decodes the reply to exists, setData or setACL.
    pub fn stat(&self) -> Result<Stat, Malformed> {
        Stat::decode(&mut JuteReader::new(self.body))
    }

    /// Decodes the reply to getData.
    pub fn data_and_stat(&self) -> Result<(Option<&'a [u8]>, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((reader.buffer()?, Stat::decode(&mut reader)?))
    }

    /// Decodes the path in the reply to create, create2, createContainer, createTTL or sync.
    pub fn path(&self) -> Result<Cow<'a, str>, Malformed> {
        JuteReader::new(self.body).required()
    }

    /// Decodes the reply to create2, createContainer or createTTL.
    pub fn path_and_stat(&self) -> Result<(Cow<'a, str>, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((reader.required()?, Stat::decode(&mut reader)?))
    }

    /// Decodes the names in the reply to getChildren or getChildren2, in the server's order.
    pub fn children(&self) -> Result<Vec<Cow<'a, str>>, Malformed> {
        names(&mut JuteReader::new(self.body))
    }

    /// Decodes the reply to getChildren2.
    pub fn children_and_stat(&self) -> Result<(Vec<Cow<'a, str>>, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((names(&mut reader)?, Stat::decode(&mut reader)?))
    }

    /// Decodes a page of children: the sorted names, whether more follow, and the parent's `Stat`.
    pub fn children_page(&self) -> Result<(Vec<Cow<'a, str>>, bool, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((names(&mut reader)?, reader.bool()?, Stat::decode(&mut reader)?))
    }

    /// Whether the request succeeded.
    pub fn is_ok(&self) -> bool {
        self.err == Code::OK
    }
}

fn names<'a>(reader: &mut JuteReader<'a>) -> Result<Vec<Cow<'a, str>>, Malformed> {
    let count = reader.vector(4)?.unwrap_or(0);
    (0..count).map(|_| reader.required()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::response;
    use falconer_wire::zxid::Zxid;

    fn connected() -> ClientSession {
        let mut session = ClientSession::new(SessionTicket::default(), 10_000);
        session.output().clear();
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 4000, 0x77, &[3; 16], Some(false));
        session.receive(&bytes);
        assert_eq!(session.next_event(), Ok(Some(ClientEvent::Connected { session: 0x77, timeout_ms: 4000, read_only: false })));
        session
    }

    fn exists(path: &str) -> Request<'_> {
        Request::Exists { path: path.into(), watch: true }
    }

    #[test]
    fn the_first_frame_is_the_handshake() {
        let ticket = SessionTicket { session: 5, password: [9; 16], last_zxid: 12 };
        let mut session = ClientSession::new(ticket, 10_000);
        let request = ConnectRequest::decode(&session.output()[4..]).unwrap();
        assert_eq!((request.session, request.password, request.last_zxid_seen, request.timeout_ms), (5, &[9; 16][..], 12, 10_000));
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 0, 0, &[0; 16], Some(false));
        session.receive(&bytes);
        assert_eq!(session.next_event(), Ok(Some(ClientEvent::Expired)));
    }

    #[test]
    fn replies_come_in_order_and_events_in_between() {
        let mut session = connected();
        let (first, second) = (session.send(&exists("/a")), session.send(&exists("/b")));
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
                    ClientEvent::Reply(reply) => format!("{} {} {}", reply.to.xid, reply.to.opcode, reply.err),
                    ClientEvent::Watch { kind, path, zxid } => format!("watch {kind} {path} {zxid}"),
                    other => format!("{other:?}"),
                });
            }
        }
        assert_eq!(seen, ["1 3 -101", "watch 1 /a 8", "2 3 -101"]);
        assert_eq!((session.ticket().last_zxid, session.pending().len()), (8, 0));
    }

    #[test]
    fn only_auth_responses_may_arrive_out_of_order() {
        let mut session = connected();
        session.send(&exists("/a"));
        session.send(&Request::Auth { scheme: "digest".into(), credentials: Some(b"u:p") });
        session.send(&exists("/b"));
        let mut bytes = Vec::new();
        for number in [xid::AUTH, 1, 2, 2] {
            response::reply(&mut bytes, number, Zxid(1), Code::NO_NODE);
        }
        session.receive(&bytes);
        for wanted in [xid::AUTH, 1, 2] {
            let Ok(Some(ClientEvent::Reply(reply))) = session.next_event() else { panic!("a reply") };
            assert_eq!(reply.to.xid, wanted);
        }
        assert_eq!(session.next_event(), Err(ProtocolError::Order { got: 2, wanted: None }));
    }

    #[test]
    fn absurd_lengths_are_refused() {
        for length in [-1, i32::MIN, i32::MAX] {
            let mut session = connected();
            session.receive(&length.to_be_bytes());
            assert_eq!(session.next_event(), Err(ProtocolError::Length(length)));
        }
    }
}
