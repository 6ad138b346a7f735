//! The state machine of a client session: handshake, SASL, credentials, xids, pings, close and
//! resumption. The caller supplies bytes and time, in nanoseconds since any fixed instant.
//!
//! A request is never sent twice. When a connection is lost, the caller takes the unanswered
//! requests and continues with the successor.

use crate::error::{ProtocolError, SessionError};
use crate::frames::FrameSplitter;
use crate::reply::{ClientReply, PendingRequest};
use crate::sasl::SaslExchange;
use falconer_wire::code::Code;
use falconer_wire::feed::{self, FeedMessage, FeedRequest};
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::{ConnectRequest, ConnectResponse, xid};
use falconer_wire::request::Request;
use falconer_wire::response::{ReplyHeader, WatchEvent};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;

/// Unanswered pings after which the server is considered unresponsive. Pings are a third of the
/// session timeout apart.
const PINGS_MAX: usize = 3;
const MS: u64 = 1_000_000;

/// Credentials needed to resume a session on another connection.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct SessionTicket {
    /// Session id; 0 requests a new session.
    pub session: i64,
    pub password: [u8; 16],
    /// Highest zxid seen. A server that is behind it rejects the connection.
    pub last_zxid: i64,
}

impl fmt::Debug for SessionTicket {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionTicket")
            .field("session", &self.session)
            .field("last_zxid", &self.last_zxid)
            .finish_non_exhaustive()
    }
}

/// A message for the caller. `T` is the context that the caller gave with the request.
pub enum Incoming<'a, T> {
    /// The handshake and the SASL exchange are complete.
    Opened {
        timeout_ms: u32,
        read_only: bool,
    },
    Reply(ClientReply<'a>, T),
    Watch {
        event: WatchEvent<'a>,
        zxid: i64,
    },
    /// A message of the change feed, and the credit that it used.
    Feed {
        message: FeedMessage<'a>,
        bytes: usize,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionPhase {
    Handshake,
    Sasl { read_only: bool },
    Open,
    Closing,
    Closed,
}

struct InFlight<T> {
    request: PendingRequest,
    sent_ns: u64,
    /// `None` for the session's own requests, whose replies are not passed to the caller.
    context: Option<T>,
}

/// One connection of a session. `T` is the caller's context for each request.
pub struct SessionMachine<T> {
    phase: SessionPhase,
    ticket: SessionTicket,
    is_resumed: bool,
    requested_timeout_ms: u32,
    /// The negotiated timeout; `None` until the handshake completes.
    timeout_ms: Option<u32>,
    /// Schemes and credentials to send on every connection.
    credentials: Vec<(String, String)>,
    /// The mutex is never locked. It keeps the session `Sync`, which a GSSAPI context is not.
    sasl: Option<Box<Mutex<SaslExchange>>>,
    verifies_zxids: bool,
    frames: FrameSplitter,
    output: Vec<u8>,
    next_xid: i32,
    in_flight: VecDeque<InFlight<T>>,
    /// Send times of the unanswered pings, whose replies may overtake others.
    pings: VecDeque<u64>,
    last_sent_ns: u64,
    /// Send time of the latest request that got a reply. The server's session timer started no
    /// earlier than this.
    confirmed_ns: u64,
}

impl<T> SessionMachine<T> {
    /// Creates a new session and queues its handshake. The server may adjust the timeout.
    pub fn new(timeout_ms: u32, now_ns: u64) -> SessionMachine<T> {
        SessionMachine::resume(SessionTicket::default(), timeout_ms, now_ns)
    }

    pub(crate) fn resume(
        ticket: SessionTicket,
        requested_timeout_ms: u32,
        now_ns: u64,
    ) -> SessionMachine<T> {
        let mut output = Vec::new();
        let timeout_ms = i32::try_from(requested_timeout_ms).unwrap_or(i32::MAX);
        let SessionTicket {
            session,
            password,
            last_zxid,
        } = ticket;
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: last_zxid,
            timeout_ms,
            session,
            password: &password,
            read_only: Some(false),
        }
        .encode(&mut output);
        SessionMachine {
            phase: SessionPhase::Handshake,
            ticket,
            is_resumed: session != 0,
            requested_timeout_ms,
            timeout_ms: None,
            credentials: Vec::new(),
            sasl: None,
            verifies_zxids: false,
            frames: FrameSplitter::default(),
            output,
            next_xid: 1,
            in_flight: VecDeque::new(),
            pings: VecDeque::new(),
            last_sent_ns: now_ns,
            confirmed_ns: now_ns,
        }
    }

    /// Returns the machine that continues this session on a new connection, with the same
    /// credentials. SASL must be started again.
    pub fn successor(&self, now_ns: u64) -> SessionMachine<T> {
        let next = SessionMachine::resume(self.ticket, self.requested_timeout_ms, now_ns);
        SessionMachine {
            credentials: self.credentials.clone(),
            verifies_zxids: self.verifies_zxids,
            ..next
        }
    }

    /// Runs `exchange` after the handshake. The session opens once that succeeds.
    pub fn use_sasl(&mut self, exchange: SaslExchange) {
        self.sasl = Some(Box::new(Mutex::new(exchange)));
    }

    /// Sends these credentials first whenever the session opens from now on.
    pub fn add_credentials(&mut self, scheme: &str, credentials: &str) {
        self.credentials.push((scheme.into(), credentials.into()));
    }

    /// Makes it an error if a reply has a lower zxid than the one before. Watch events then do not
    /// count for the ticket's zxid.
    pub fn verify_zxids(&mut self) {
        self.verifies_zxids = true;
    }

    pub fn ticket(&self) -> SessionTicket {
        self.ticket
    }

    /// Returns the negotiated timeout, once the handshake is complete.
    pub fn timeout_ms(&self) -> Option<u32> {
        self.timeout_ms
    }

    /// Returns the earliest time at which the server may expire the session.
    pub fn alive_until_ns(&self) -> u64 {
        self.confirmed_ns + u64::from(self.timeout_ms.unwrap_or(0)) * MS
    }

    pub fn is_open(&self) -> bool {
        self.phase == SessionPhase::Open
    }

    pub fn is_closed(&self) -> bool {
        self.phase == SessionPhase::Closed
    }

    /// Returns true if the session was created on an earlier connection.
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// Returns the number of unanswered requests.
    pub fn outstanding(&self) -> usize {
        self.in_flight.len()
    }

    /// Removes and returns the contexts of the unanswered requests, oldest first.
    pub fn take_unanswered(&mut self) -> impl Iterator<Item = T> {
        self.in_flight
            .drain(..)
            .filter_map(|request| request.context)
    }

    /// Returns the outgoing bytes. The caller removes them as it writes them to the socket.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Queues a request and returns its xid. With SASL, the session must be open.
    pub fn send(&mut self, request: &Request<'_>, context: T, now_ns: u64) -> i32 {
        self.queue(request, Some(context), now_ns)
    }

    /// Queues a request that controls the change feed. Without a context, its reply is not passed
    /// to the caller.
    pub fn send_feed(&mut self, request: &FeedRequest<'_>, context: Option<T>, now_ns: u64) {
        let xid = self.take_xid();
        request.encode_frame(xid, &mut self.output);
        self.on_queued(
            PendingRequest {
                xid,
                opcode: request.opcode(),
            },
            context,
            now_ns,
        );
    }

    /// Like [`SessionMachine::send_feed`], for a start with several paths or a filter.
    #[doc(hidden)]
    pub fn send_feed_selection(
        &mut self,
        selection: &falconer_wire::feed::FeedSelection<'_>,
        context: Option<T>,
        now_ns: u64,
    ) {
        let xid = self.take_xid();
        selection.encode_frame(xid, &mut self.output);
        self.on_queued(
            PendingRequest {
                xid,
                opcode: falconer_wire::feed::opcode::FEED_SELECT,
            },
            context,
            now_ns,
        );
    }

    /// Queues a request to close the session.
    pub fn close(&mut self, now_ns: u64) {
        self.queue(&Request::CloseSession, None, now_ns);
        self.phase = SessionPhase::Closing;
    }

    fn queue(&mut self, request: &Request<'_>, context: Option<T>, now_ns: u64) -> i32 {
        let xid = match request {
            Request::Ping => xid::PING,
            Request::Auth { .. } => xid::AUTH,
            Request::SetWatches(_) | Request::SetWatches2(_) => xid::SET_WATCHES,
            _ => self.take_xid(),
        };
        request.encode_frame(xid, &mut self.output);
        self.on_queued(
            PendingRequest {
                xid,
                opcode: request.opcode(),
            },
            context,
            now_ns,
        );
        xid
    }

    fn take_xid(&mut self) -> i32 {
        let xid = self.next_xid;
        self.next_xid = if xid == i32::MAX { 1 } else { xid + 1 };
        xid
    }

    fn on_queued(&mut self, request: PendingRequest, context: Option<T>, now_ns: u64) {
        assert!(
            self.sasl.is_none(),
            "a request would be taken for a part of the SASL exchange"
        );
        self.in_flight.push_back(InFlight {
            request,
            sent_ns: now_ns,
            context,
        });
        self.last_sent_ns = now_ns;
    }

    /// Queues a ping if one is due, and detects timeouts. Call it several times per third of the
    /// session timeout.
    pub fn tick(&mut self, now_ns: u64, reply_timeout_ms: u64) -> Result<(), SessionError> {
        let since_ms = |time_ns: u64| now_ns.saturating_sub(time_ns) / MS;
        if let Some(first) = self
            .in_flight
            .front()
            .filter(|first| since_ms(first.sent_ns) > reply_timeout_ms)
        {
            return Err(SessionError::LostReply {
                xid: first.request.xid,
                waited_ms: since_ms(first.sent_ns),
            });
        }
        let idle_ms = since_ms(self.last_sent_ns);
        if matches!(
            self.phase,
            SessionPhase::Handshake | SessionPhase::Sasl { .. }
        ) && idle_ms > reply_timeout_ms
        {
            return Err(SessionError::NoHandshake { waited_ms: idle_ms });
        }
        if self.is_open() && idle_ms > u64::from(self.timeout_ms.unwrap_or(0)) / 3 {
            if self.pings.len() == PINGS_MAX {
                return Err(SessionError::Silent(PINGS_MAX));
            }
            Request::Ping.encode_frame(xid::PING, &mut self.output);
            self.pings.push_back(now_ns);
            self.last_sent_ns = now_ns;
        }
        Ok(())
    }

    /// Consumes `bytes` and passes each message to `on_message`, in order, without copying it. The
    /// callback may queue requests.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        mut on_message: impl FnMut(&mut Self, Incoming<'_, T>),
    ) -> Result<(), SessionError> {
        let mut frames = std::mem::take(&mut self.frames);
        let result = frames.feed(bytes, |frame| {
            if let Some(message) = self.on_frame(frame)? {
                on_message(self, message);
            }
            Ok(())
        });
        self.frames = frames;
        result
    }

    /// Handles the end of the input, which is an error unless the session was closed first.
    pub fn on_end_of_input(&mut self) -> Result<(), SessionError> {
        match self.phase {
            SessionPhase::Closed => Ok(()),
            // ClickHouse Keeper closes the socket instead of responding to closeSession.
            SessionPhase::Closing if self.in_flight.len() == 1 => {
                self.in_flight.clear();
                self.phase = SessionPhase::Closed;
                Ok(())
            }
            SessionPhase::Handshake => Err(SessionError::Refused),
            // That is how ZooKeeper rejects a login.
            SessionPhase::Sasl { .. } => Err(SessionError::SaslClosed),
            SessionPhase::Open | SessionPhase::Closing => Err(SessionError::ClosedByServer {
                unanswered: self.in_flight.len(),
            }),
        }
    }

    /// Processes a frame without its length prefix.
    pub(crate) fn on_frame<'a>(
        &mut self,
        frame: &'a [u8],
    ) -> Result<Option<Incoming<'a, T>>, SessionError> {
        let read_only = match self.phase {
            SessionPhase::Handshake => self.on_connect_response(frame)?,
            SessionPhase::Sasl { read_only } => read_only,
            _ => return self.on_reply(frame),
        };
        if let Some(exchange) = &mut self.sasl {
            let exchange = exchange.get_mut().expect("the mutex is never locked");
            if self.phase == SessionPhase::Handshake || !exchange.on_reply(frame)? {
                self.output.extend(exchange.next_frame());
                self.phase = SessionPhase::Sasl { read_only };
                return Ok(None);
            }
        }
        self.phase = SessionPhase::Open;
        self.sasl = None;
        for (scheme, credentials) in self.credentials.clone() {
            self.queue(
                &Request::Auth {
                    scheme: scheme.into(),
                    credentials: Some(credentials.as_bytes()),
                },
                None,
                self.last_sent_ns,
            );
        }
        Ok(Some(Incoming::Opened {
            timeout_ms: self.timeout_ms.unwrap_or(0),
            read_only,
        }))
    }

    /// Returns true if the session is read-only.
    fn on_connect_response(&mut self, frame: &[u8]) -> Result<bool, SessionError> {
        let response = ConnectResponse::decode(frame)?;
        if response.session == 0 || response.timeout_ms <= 0 {
            return Err(if self.is_resumed {
                SessionError::Expired
            } else {
                SessionError::Refused
            });
        }
        self.ticket.session = response.session;
        self.ticket.password = response.password.try_into().map_err(|_| Malformed)?;
        self.timeout_ms = Some(response.timeout_ms as u32);
        Ok(response.read_only == Some(true))
    }

    fn on_reply<'a>(&mut self, frame: &'a [u8]) -> Result<Option<Incoming<'a, T>>, SessionError> {
        let mut reader = JuteReader::new(frame);
        let ReplyHeader { xid, zxid, err } = ReplyHeader::decode(&mut reader)?;
        if xid == feed::XID {
            return Ok(Some(Incoming::Feed {
                message: FeedMessage::decode(&mut reader)?,
                bytes: frame.len(),
            }));
        }
        let before = self.ticket.last_zxid;
        let is_ordered = !matches!(xid, xid::NOTIFICATION | xid::PING | xid::AUTH);
        if is_ordered || !self.verifies_zxids {
            self.ticket.last_zxid = before.max(zxid);
        }
        if xid == xid::NOTIFICATION {
            return Ok(Some(Incoming::Watch {
                event: WatchEvent::decode(&mut reader)?,
                zxid,
            }));
        }
        if let Some(sent_ns) = self.pings.pop_front_if(|_| xid == xid::PING) {
            self.confirmed_ns = self.confirmed_ns.max(sent_ns);
            return Ok(None);
        }
        let InFlight {
            request,
            sent_ns,
            context,
        } = self.take_request(xid)?;
        if self.verifies_zxids && is_ordered && zxid < before {
            return Err(SessionError::ZxidDecreased {
                before,
                after: zxid,
            });
        }
        self.confirmed_ns = self.confirmed_ns.max(sent_ns);
        if self.phase == SessionPhase::Closing && self.in_flight.is_empty() {
            self.phase = SessionPhase::Closed;
        }
        match context {
            Some(context) => Ok(Some(Incoming::Reply(
                ClientReply {
                    to: request,
                    zxid,
                    err,
                    body: reader.rest(),
                },
                context,
            ))),
            None if xid == xid::AUTH && err != Code::OK => Err(SessionError::AuthRefused(err)),
            None => Ok(None),
        }
    }

    /// Removes and returns the request that a reply belongs to. Replies to auth requests are
    /// ordered only among themselves.
    fn take_request(&mut self, got: i32) -> Result<InFlight<T>, ProtocolError> {
        if let Some(first) = self
            .in_flight
            .pop_front_if(|first| first.request.xid == got)
        {
            return Ok(first);
        }
        let next = self
            .in_flight
            .iter()
            .position(|sent| (sent.request.xid == xid::AUTH) == (got == xid::AUTH));
        let request = next
            .filter(|at| self.in_flight[*at].request.xid == got)
            .and_then(|at| self.in_flight.remove(at));
        request.ok_or_else(|| ProtocolError::Order {
            got,
            wanted: self.in_flight.front().map(|first| first.request.xid),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_auth::sasl::{DigestChallenge, SaslUsers};
    use falconer_wire::jute::write_buffer;
    use falconer_wire::response;
    use falconer_wire::zxid::Zxid;

    const GET: Request<'static> = Request::GetData {
        path: std::borrow::Cow::Borrowed("/a"),
        watch: false,
    };

    fn handshake(session: &mut SessionMachine<u32>, id: i64) -> Result<(), SessionError> {
        session.output.clear();
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 6000, id, &[1; 16], Some(false));
        session.receive(&bytes, |_, incoming| {
            assert!(matches!(
                incoming,
                Incoming::Opened {
                    timeout_ms: 6000,
                    ..
                }
            ))
        })
    }

    /// Returns an open session with `requests` in flight, whose contexts count from 10.
    fn open(requests: u32) -> SessionMachine<u32> {
        let mut session = SessionMachine::new(9000, 0);
        handshake(&mut session, 77).unwrap();
        for context in 10..10 + requests {
            session.send(&GET, context, 5 * MS);
        }
        session
    }

    /// Delivers replies with these xids and zxids, and returns the contexts that reach the caller.
    fn reply(
        session: &mut SessionMachine<u32>,
        replies: &[(i32, u64)],
    ) -> Result<Vec<u32>, SessionError> {
        let mut bytes = Vec::new();
        let mut seen = Vec::new();
        for &(xid, zxid) in replies {
            response::reply(&mut bytes, xid, Zxid(zxid), Code::OK);
        }
        session.receive(&bytes, |_, incoming| {
            let Incoming::Reply(_, context) = incoming else {
                panic!("only replies were sent")
            };
            seen.push(context);
        })?;
        Ok(seen)
    }

    #[test]
    fn xids_wrap_past_the_reserved_ones() {
        let mut session = open(0);
        session.next_xid = i32::MAX;
        session.send(&GET, 10, 5 * MS);
        session.send(&GET, 11, 5 * MS);

        let contexts = reply(&mut session, &[(i32::MAX, 1), (1, 1)]);
        assert_eq!(contexts.unwrap(), [10, 11]);
    }

    #[test]
    fn replies_arrive_in_order_around_pings() {
        let mut session = open(3);
        session.tick(2007 * MS, 5000).unwrap();
        assert_eq!(session.alive_until_ns(), 6000 * MS);
        assert_eq!(
            reply(&mut session, &[(1, 3), (xid::PING, 3), (2, 3), (3, 9)]),
            Ok(vec![10, 11, 12])
        );
        assert_eq!(
            (session.outstanding(), session.alive_until_ns()),
            (0, 8007 * MS)
        );
    }

    #[test]
    fn a_lost_or_repeated_reply_is_an_error() {
        assert_eq!(
            reply(&mut open(3), &[(1, 3), (3, 3)]),
            Err(ProtocolError::Order {
                got: 3,
                wanted: Some(2)
            }
            .into())
        );
        assert_eq!(
            reply(&mut open(1), &[(1, 3), (1, 3)]),
            Err(ProtocolError::Order {
                got: 1,
                wanted: None
            }
            .into())
        );
        assert_eq!(
            reply(&mut open(0), &[(xid::PING, 3)]),
            Err(ProtocolError::Order {
                got: xid::PING,
                wanted: None
            }
            .into())
        );
        assert_eq!(open(1).tick(1005 * MS, 1000), Ok(()));
        assert_eq!(
            open(1).tick(1006 * MS, 1000),
            Err(SessionError::LostReply {
                xid: 1,
                waited_ms: 1001
            })
        );
    }

    #[test]
    fn a_decreasing_zxid_is_ignored_unless_verified() {
        let mut session = open(3);
        reply(&mut session, &[(1, 8), (2, 7)]).unwrap();
        session.verify_zxids();
        assert_eq!(
            reply(&mut session, &[(3, 7)]),
            Err(SessionError::ZxidDecreased {
                before: 8,
                after: 7
            })
        );
    }

    #[test]
    fn an_idle_session_pings_every_third_of_its_negotiated_timeout() {
        let mut session = open(0);
        session.tick(1999 * MS, 1000).unwrap();
        assert!(session.output.is_empty());
        session.tick(2001 * MS, 1000).unwrap();
        assert_eq!(
            session.output,
            [0, 0, 0, 8, 0xff, 0xff, 0xff, 0xfe, 0, 0, 0, 11]
        );
        session.tick(4003 * MS, 1000).unwrap();
        session.tick(6005 * MS, 1000).unwrap();
        assert_eq!(session.tick(8007 * MS, 1000), Err(SessionError::Silent(3)));
    }

    #[test]
    fn a_refused_session_and_a_lost_connection_are_errors() {
        assert_eq!(
            handshake(&mut SessionMachine::new(9000, 0), 0),
            Err(SessionError::Refused)
        );
        assert_eq!(
            handshake(&mut open(0).successor(6), 0),
            Err(SessionError::Expired)
        );
        assert_eq!(
            open(1).on_end_of_input(),
            Err(SessionError::ClosedByServer { unanswered: 1 })
        );
    }

    #[test]
    fn the_successor_resumes_the_session_with_its_credentials() {
        let mut session = open(2);
        session.verify_zxids();
        session.add_credentials("digest", "me:secret");
        reply(&mut session, &[(1, 9)]).unwrap();
        assert_eq!(session.take_unanswered().collect::<Vec<_>>(), [11]);
        let mut next = session.successor(6);
        let request = ConnectRequest::decode(&next.output[4..]).unwrap();
        assert_eq!(
            (
                request.session,
                request.last_zxid_seen,
                request.password,
                request.timeout_ms
            ),
            (77, 9, &[1; 16][..], 9000)
        );
        handshake(&mut next, 77).unwrap();
        assert!(next.is_resumed() && next.output.ends_with(b"me:secret"));
        assert_eq!(
            (reply(&mut next, &[(xid::AUTH, 0)]), next.outstanding()),
            (Ok(vec![]), 0)
        );
        let mut next = next.successor(7);
        let mut bytes = Vec::new();
        handshake(&mut next, 77).unwrap();
        response::reply(&mut bytes, xid::AUTH, Zxid::ZERO, Code::AUTH_FAILED);
        assert_eq!(
            next.receive(&bytes, |_, _| {}),
            Err(SessionError::AuthRefused(Code::AUTH_FAILED))
        );
    }

    #[test]
    fn sasl_opens_the_session_only_if_the_server_knows_the_password() {
        let token_reply = |token: &[u8]| {
            let mut frame = vec![0; 16];
            write_buffer(&mut frame, Some(token));
            frame
        };
        for is_honest in [true, false] {
            let mut session = SessionMachine::new(9000, 0);
            session.use_sasl(SaslExchange::password("bob", "secret", 7));
            handshake(&mut session, 77).unwrap();
            assert_eq!(session.on_end_of_input(), Err(SessionError::SaslClosed));
            let challenge = DigestChallenge::new(&std::array::from_fn(|at| at as u8));
            session.output.clear();
            assert!(matches!(
                session.on_frame(&token_reply(&challenge.token())),
                Ok(None)
            ));
            let (_, proof) = challenge
                .check(
                    &SaslUsers(vec![("bob".into(), "secret".into())]),
                    &session.output[16..],
                )
                .unwrap();
            let accepted = session
                .on_frame(&token_reply(if is_honest { &proof } else { b"rspauth=0" }))
                .is_ok();
            assert_eq!((accepted, session.is_open()), (is_honest, is_honest));
        }
    }

    #[test]
    fn closing_ends_with_the_last_reply() {
        let mut session = open(1);
        session.close(6);
        reply(&mut session, &[(1, 3)]).unwrap();
        assert!(!session.is_closed());
        assert_eq!(reply(&mut session, &[(2, 4)]), Ok(vec![]));
        assert_eq!(
            (session.is_closed(), session.on_end_of_input()),
            (true, Ok(()))
        );
    }
}
