//! A sans-I/O client session: handshake, xids, pending requests, pings and close. The caller supplies bytes and time.
//!
//! Checks that responses arrive in request order and that the zxid never decreases. It never reconnects by itself, so that no connection
//! loss goes unreported.

use crate::frames::{BadLength, FrameSplitter};
use falconer::cli::SaslClientExchange;
use falconer::config::SaslLogin;
use falconer::wire::code::Code;
use falconer::wire::jute::{JuteReader, Malformed, write_i32};
use falconer::wire::record::{ConnectRequest, ConnectResponse, xid};
use falconer::wire::request::{Request, opcode};
use falconer::wire::response::{ReplyHeader, WatchEvent};
use std::collections::VecDeque;

/// An error that ends the connection, because the rest of its stream cannot be trusted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SessionError {
    #[error("protocol violation: {0}")]
    Length(#[from] BadLength),
    #[error("protocol violation: {0}")]
    Record(#[from] Malformed),
    #[error("the server refused the session")]
    Refused,
    #[error("got a reply with xid {got}, expected {}: a reply was lost, duplicated or reordered", expected.map_or("none".into(), |x| x.to_string()))]
    WrongXid { expected: Option<i32>, got: i32 },
    #[error("zxid decreased from {before:#x} to {after:#x}")]
    ZxidWentBack { before: i64, after: i64 },
    #[error("no reply to request {xid} after {waited_ms} ms")]
    LostReply { xid: i32, waited_ms: u64 },
    #[error("handshake timed out after {waited_ms} ms")]
    NoHandshake { waited_ms: u64 },
    #[error("no reply to {0} pings")]
    Silent(u32),
    #[error("digest authentication failed with error {0}")]
    AuthRefused(Code),
    #[error("{0}")]
    NotLoggedIn(String),
    #[error("unexpected ping reply")]
    UnexpectedPing,
    #[error("the session expired")]
    Expired,
    #[error("the server closed the connection with {unanswered} requests unanswered")]
    ClosedByServer { unanswered: usize },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SessionPhase {
    Handshake,
    /// SASL authentication is in progress.
    LogIn,
    Open,
    Closing,
    Closed,
}

/// An unanswered request, with the caller's context.
struct PendingRequest<T> {
    xid: i32,
    since_ns: u64,
    span: OpTiming,
    /// `None` for close and auth requests, whose responses are not passed to the caller.
    what: Option<T>,
}

/// The scheduled and actual start of an operation, which may consist of several requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpTiming {
    /// Scheduled start. Response time is measured from here.
    pub due_ns: u64,
    /// Time the first request was sent. Service time is measured from here.
    pub begun_ns: u64,
}

/// A response matched to its request. `body` is the part after the header.
pub struct Reply<'a, T> {
    pub what: T,
    pub span: OpTiming,
    pub header: ReplyHeader,
    pub body: &'a [u8],
}

/// A message from the server, other than a ping response.
pub enum Incoming<'a, T> {
    /// The session is established.
    Opened,
    Reply(Reply<'a, T>),
    Event(WatchEvent<'a>),
}

/// The state needed to resume a session on another connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionIdentity {
    pub session: i64,
    pub password: [u8; 16],
    pub last_zxid: i64,
}

/// A client session. `T` is the caller's context for each request.
pub struct Session<T> {
    frames: FrameSplitter,
    /// Bytes waiting to be written to the socket.
    pub output: Vec<u8>,
    /// The SASL exchange and its first frame; `None` without SASL or once it is complete.
    login: Option<(SaslClientExchange, Vec<u8>)>,
    stage: SessionPhase,
    pending: VecDeque<PendingRequest<T>>,
    next_xid: i32,
    identity: SessionIdentity,
    resuming: bool,
    timeout_ms: i32,
    last_sent_ns: u64,
    /// Number of unanswered pings.
    pings: u32,
}

/// Unanswered pings after which the server is considered unresponsive. Pings are a third of the session timeout apart.
const PINGS_MAX: u32 = 3;
const MS: u64 = 1_000_000;

impl<T> Session<T> {
    /// Creates a new session and queues its handshake in `output`.
    pub fn new(timeout_ms: i32, now_ns: u64) -> Session<T> {
        Session::resume(SessionIdentity { session: 0, password: [0; 16], last_zxid: 0 }, timeout_ms, now_ns)
    }

    /// Resumes an existing session on a new connection.
    pub fn resume(identity: SessionIdentity, timeout_ms: i32, now_ns: u64) -> Session<T> {
        let mut output = Vec::new();
        let SessionIdentity { session, password, last_zxid } = identity;
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: last_zxid,
            timeout_ms,
            session,
            password: &password,
            read_only: Some(false),
        };
        request.encode(&mut output);
        Session {
            frames: FrameSplitter::default(),
            output,
            login: None,
            stage: SessionPhase::Handshake,
            pending: VecDeque::new(),
            next_xid: 1,
            identity,
            resuming: session != 0,
            timeout_ms,
            last_sent_ns: now_ns,
            pings: 0,
        }
    }

    /// Schedules SASL authentication with `host` after the handshake. The session opens once that succeeds.
    pub fn log_in(&mut self, login: &SaslLogin, host: &str) -> Result<(), SessionError> {
        self.login = Some(SaslClientExchange::begin(login, host).map_err(not_logged_in)?);
        Ok(())
    }

    /// Returns the session's identity. `session` is 0 until a new session's handshake completes.
    pub fn identity(&self) -> SessionIdentity {
        self.identity
    }

    /// Returns the highest zxid seen in a response.
    pub fn last_zxid(&self) -> i64 {
        self.identity.last_zxid
    }

    /// Removes and returns the contexts of the unanswered requests, oldest first.
    pub fn take_unanswered(&mut self) -> impl Iterator<Item = T> {
        self.pending.drain(..).filter_map(|pending| pending.what)
    }

    pub fn is_open(&self) -> bool {
        self.stage == SessionPhase::Open
    }

    pub fn is_closed(&self) -> bool {
        self.stage == SessionPhase::Closed
    }

    /// Returns the number of unanswered requests.
    pub fn outstanding(&self) -> usize {
        self.pending.len()
    }

    /// Queues one request of an operation. The session must be open.
    pub fn send(&mut self, request: &Request<'_>, what: T, span: OpTiming, now_ns: u64) {
        self.queue(request, Some(what), span, now_ns);
    }

    fn queue(&mut self, request: &Request<'_>, what: Option<T>, span: OpTiming, now_ns: u64) {
        let xid = self.next_xid;
        self.next_xid = if xid == i32::MAX { 1 } else { xid + 1 };
        self.queue_as(xid, request, what, span, now_ns);
    }

    fn queue_as(&mut self, xid: i32, request: &Request<'_>, what: Option<T>, span: OpTiming, now_ns: u64) {
        assert_eq!(self.stage, SessionPhase::Open);
        request.encode_frame(xid, &mut self.output);
        self.pending.push_back(PendingRequest { xid, since_ns: now_ns, span, what });
        self.last_sent_ns = now_ns;
    }

    /// Queues a `setWatches`, which has a reserved xid. Call immediately after resuming the session.
    pub fn set_watches(&mut self, request: &Request<'_>, what: T, span: OpTiming, now_ns: u64) {
        self.queue_as(xid::SET_WATCHES, request, Some(what), span, now_ns);
    }

    /// Queues digest authentication. Call immediately after the session opens, because servers answer it out of order.
    pub fn authenticate(&mut self, user_and_password: &str, now_ns: u64) {
        let request = Request::Auth { scheme: "digest".into(), credentials: Some(user_and_password.as_bytes()) };
        self.queue_as(xid::AUTH, &request, None, OpTiming { due_ns: now_ns, begun_ns: now_ns }, now_ns);
    }

    /// Returns true if the session was resumed rather than created.
    pub fn is_resumed(&self) -> bool {
        self.resuming
    }

    /// Queues a request to close the session.
    pub fn close(&mut self, now_ns: u64) {
        self.queue(&Request::CloseSession, None, OpTiming { due_ns: now_ns, begun_ns: now_ns }, now_ns);
        self.stage = SessionPhase::Closing;
    }

    /// Sends pings and detects timeouts. Call about once a second.
    pub fn tick(&mut self, now_ns: u64, reply_timeout_ms: u64) -> Result<(), SessionError> {
        if let Some(first) = self.pending.front() {
            let waited_ms = now_ns.saturating_sub(first.since_ns) / MS;
            if waited_ms > reply_timeout_ms {
                return Err(SessionError::LostReply { xid: first.xid, waited_ms });
            }
        }
        let quiet_ms = now_ns.saturating_sub(self.last_sent_ns) / MS;
        if matches!(self.stage, SessionPhase::Handshake | SessionPhase::LogIn) && quiet_ms > reply_timeout_ms {
            return Err(SessionError::NoHandshake { waited_ms: quiet_ms });
        }
        if self.is_open() && quiet_ms > self.timeout_ms as u64 / 3 {
            self.ping(now_ns)?;
        }
        Ok(())
    }

    fn ping(&mut self, now_ns: u64) -> Result<(), SessionError> {
        if self.pings == PINGS_MAX {
            return Err(SessionError::Silent(self.pings));
        }
        self.pings += 1;
        self.last_sent_ns = now_ns;
        for word in [8, xid::PING, opcode::PING] {
            write_i32(&mut self.output, word);
        }
        Ok(())
    }

    /// Consumes `bytes` and passes each message to `on`, in order. The callback may queue requests.
    pub fn receive(&mut self, bytes: &[u8], mut on: impl FnMut(&mut Session<T>, Incoming<'_, T>)) -> Result<(), SessionError> {
        let mut frames = std::mem::take(&mut self.frames);
        let result = frames.feed(bytes, |frame| match self.stage {
            SessionPhase::Handshake => self.on_handshake(frame, &mut on),
            SessionPhase::LogIn => self.on_login_frame(frame, &mut on),
            _ => self.on_frame(frame, &mut on),
        });
        self.frames = frames;
        result
    }

    fn on_handshake(&mut self, frame: &[u8], on: &mut impl FnMut(&mut Session<T>, Incoming<'_, T>)) -> Result<(), SessionError> {
        let response = ConnectResponse::decode(frame)?;
        if response.session == 0 || response.timeout_ms <= 0 {
            return Err(if self.resuming { SessionError::Expired } else { SessionError::Refused });
        }
        self.timeout_ms = response.timeout_ms;
        self.identity.session = response.session;
        self.identity.password = response.password.try_into().map_err(|_| Malformed)?;
        match &self.login {
            Some((_, first)) => {
                self.output.extend_from_slice(first);
                self.stage = SessionPhase::LogIn;
            }
            None => self.open(on),
        }
        Ok(())
    }

    fn on_login_frame(&mut self, frame: &[u8], on: &mut impl FnMut(&mut Session<T>, Incoming<'_, T>)) -> Result<(), SessionError> {
        let (exchange, _) = self.login.as_mut().expect("the login stage has an exchange");
        match exchange.answer(frame).map_err(not_logged_in)? {
            Some(next) => self.output.extend(next),
            None => self.open(on),
        }
        Ok(())
    }

    fn open(&mut self, on: &mut impl FnMut(&mut Session<T>, Incoming<'_, T>)) {
        self.login = None;
        self.stage = SessionPhase::Open;
        on(self, Incoming::Opened);
    }

    fn on_frame(&mut self, frame: &[u8], on: &mut impl FnMut(&mut Session<T>, Incoming<'_, T>)) -> Result<(), SessionError> {
        let mut reader = JuteReader::new(frame);
        let header = ReplyHeader::decode(&mut reader)?;
        match header.xid {
            xid::PING => {
                self.pings = self.pings.checked_sub(1).ok_or(SessionError::UnexpectedPing)?;
                return Ok(());
            }
            xid::NOTIFICATION => {
                on(self, Incoming::Event(WatchEvent::decode(&mut reader)?));
                return Ok(());
            }
            _ => {}
        }
        let expected = self.pending.front().map(|first| first.xid);
        if expected != Some(header.xid) {
            return Err(SessionError::WrongXid { expected, got: header.xid });
        }
        let before = self.identity.last_zxid;
        match header {
            // An auth response carries no zxid.
            ReplyHeader { xid: xid::AUTH, err: Code::OK, .. } => {}
            ReplyHeader { xid: xid::AUTH, err, .. } => return Err(SessionError::AuthRefused(err)),
            ReplyHeader { zxid, .. } if zxid < before => return Err(SessionError::ZxidWentBack { before, after: zxid }),
            ReplyHeader { zxid, .. } => self.identity.last_zxid = zxid,
        }
        let first = self.pending.pop_front().expect("its xid was just compared");
        if self.stage == SessionPhase::Closing && self.pending.is_empty() {
            self.stage = SessionPhase::Closed;
        }
        if let Some(what) = first.what {
            on(self, Incoming::Reply(Reply { what, span: first.span, header, body: reader.rest() }));
        }
        Ok(())
    }

    /// Handles the server closing the socket, which is an error unless the session was closed first.
    pub fn closed_by_peer(&mut self) -> Result<(), SessionError> {
        match self.stage {
            SessionPhase::Closed => Ok(()),
            SessionPhase::Handshake => Err(SessionError::Refused),
            SessionPhase::LogIn => {
                Err(SessionError::NotLoggedIn("--sasl: the server closed the connection; authentication probably failed".into()))
            }
            _ => Err(SessionError::ClosedByServer { unanswered: self.pending.len() }),
        }
    }
}

fn not_logged_in(why: impl std::fmt::Display) -> SessionError {
    SessionError::NotLoggedIn(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer::wire::response;
    use falconer::wire::zxid::Zxid;

    fn open() -> Session<u32> {
        let mut session = Session::new(9000, 0);
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 6000, 77, &[1; 16], Some(false));
        session.receive(&bytes, |_, incoming| assert!(matches!(incoming, Incoming::Opened))).unwrap();
        assert!(session.is_open());
        session.output.clear();
        session
    }

    const SPAN: OpTiming = OpTiming { due_ns: 5, begun_ns: 5 };

    fn get() -> Request<'static> {
        Request::GetData { path: "/a".into(), watch: false }
    }

    fn replies(list: &[(i32, u64)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        list.iter().for_each(|&(xid, zxid)| response::reply(&mut bytes, xid, Zxid(zxid), Code::OK));
        bytes
    }

    #[test]
    fn replies_come_back_in_order_around_pings() {
        let mut session = open();
        (10..13).for_each(|what| session.send(&get(), what, SPAN, 5));
        session.tick(2002 * MS, 5000).unwrap();
        let mut seen = Vec::new();
        let note = |_: &mut Session<u32>, incoming: Incoming<'_, u32>| match incoming {
            Incoming::Reply(reply) => seen.push((reply.what, reply.header.zxid)),
            _ => panic!("replies only"),
        };
        session.receive(&replies(&[(1, 3), (-2, 3), (2, 3), (3, 9)]), note).unwrap();
        assert_eq!(seen, [(10, 3), (11, 3), (12, 9)]);
        assert_eq!(session.outstanding(), 0);
    }

    #[test]
    fn a_lost_or_repeated_reply_is_reported() {
        let mut session = open();
        (0..3).for_each(|what| session.send(&get(), what, SPAN, 5));
        let error = session.receive(&replies(&[(1, 3), (3, 3)]), |_, _| {}).unwrap_err();
        assert_eq!(error, SessionError::WrongXid { expected: Some(2), got: 3 });
        let mut session = open();
        session.send(&get(), 0, SPAN, 5);
        let error = session.receive(&replies(&[(1, 3), (1, 3)]), |_, _| {}).unwrap_err();
        assert_eq!(error, SessionError::WrongXid { expected: None, got: 1 });
    }

    #[test]
    fn a_reply_that_never_comes_is_reported() {
        let mut session = open();
        session.send(&get(), 0, SPAN, 5 * MS);
        assert_eq!(session.tick(1005 * MS, 1000), Ok(()));
        assert_eq!(session.tick(1006 * MS, 1000), Err(SessionError::LostReply { xid: 1, waited_ms: 1001 }));
    }

    #[test]
    fn time_does_not_run_backwards() {
        let mut session = open();
        (0..2).for_each(|what| session.send(&get(), what, SPAN, 5));
        let error = session.receive(&replies(&[(1, 8), (2, 7)]), |_, _| {}).unwrap_err();
        assert_eq!(error, SessionError::ZxidWentBack { before: 8, after: 7 });
    }

    #[test]
    fn an_idle_session_pings_every_third_of_its_negotiated_timeout_until_nobody_answers() {
        let mut session = open();
        session.tick(1999 * MS, 1000).unwrap();
        assert!(session.output.is_empty());
        session.tick(2001 * MS, 1000).unwrap();
        assert_eq!(session.output, [0, 0, 0, 8, 0xff, 0xff, 0xff, 0xfe, 0, 0, 0, 11]);
        session.tick(4003 * MS, 1000).unwrap();
        session.tick(6005 * MS, 1000).unwrap();
        assert_eq!(session.tick(8007 * MS, 1000), Err(SessionError::Silent(3)));
    }

    #[test]
    fn a_refused_session_and_a_lost_connection_are_errors() {
        let mut session = Session::<()>::new(9000, 0);
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 0, 0, &[0; 16], Some(false));
        assert_eq!(session.receive(&bytes, |_, _| {}), Err(SessionError::Refused));
        let mut session = open();
        session.send(&get(), 0, SPAN, 5);
        assert_eq!(session.closed_by_peer(), Err(SessionError::ClosedByServer { unanswered: 1 }));
    }

    #[test]
    fn a_session_is_taken_up_again_where_it_was() {
        let mut session = open();
        session.send(&get(), 7, SPAN, 5);
        session.receive(&replies(&[(1, 9)]), |_, _| {}).unwrap();
        session.send(&get(), 8, SPAN, 5);
        let identity = session.identity();
        assert_eq!((identity.session, identity.password, identity.last_zxid), (77, [1; 16], 9));
        assert_eq!(session.take_unanswered().collect::<Vec<_>>(), [8]);
        let mut again = Session::<u32>::resume(identity, 9000, 6);
        let request = ConnectRequest::decode(&again.output[4..]).unwrap();
        assert_eq!((request.session, request.last_zxid_seen, request.password), (77, 9, &[1; 16][..]));
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 0, 0, &[0; 16], Some(false));
        assert_eq!(again.receive(&bytes, |_, _| {}), Err(SessionError::Expired));
    }

    #[test]
    fn authenticating_has_an_id_of_its_own_and_no_zxid() {
        let mut session = open();
        session.send(&get(), 7, SPAN, 5);
        session.receive(&replies(&[(1, 9)]), |_, _| {}).unwrap();
        session.authenticate("me:secret", 6);
        session.receive(&replies(&[(-4, 0)]), |_, _| {}).unwrap();
        assert_eq!((session.outstanding(), session.last_zxid()), (0, 9));
        session.authenticate("me:wrong", 6);
        let mut bytes = Vec::new();
        response::reply(&mut bytes, -4, Zxid::ZERO, Code::AUTH_FAILED);
        assert_eq!(session.receive(&bytes, |_, _| {}), Err(SessionError::AuthRefused(Code::AUTH_FAILED)));
    }

    #[test]
    fn events_come_through_and_leave_the_queue_alone() {
        let mut session = open();
        session.send(&get(), 7, SPAN, 5);
        let mut bytes = Vec::new();
        response::watch_event(&mut bytes, Zxid(4), 3, "/a");
        let mut path = String::new();
        session
            .receive(&bytes, |_, incoming| {
                if let Incoming::Event(event) = incoming {
                    path = event.path.into_owned()
                }
            })
            .unwrap();
        assert_eq!((path.as_str(), session.outstanding()), ("/a", 1));
    }

    #[test]
    fn closing_ends_with_the_last_reply() {
        let mut session = open();
        session.send(&get(), 0, SPAN, 5);
        session.close(6);
        session.receive(&replies(&[(1, 3)]), |_, _| {}).unwrap();
        assert!(!session.is_closed());
        session.receive(&replies(&[(2, 4)]), |_, _| {}).unwrap();
        assert!(session.is_closed());
        assert_eq!(session.closed_by_peer(), Ok(()));
    }
}
