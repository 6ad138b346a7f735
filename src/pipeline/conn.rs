//! One client connection: bytes in, frames out of them, the FIFO of requests that wait, bytes to send. It knows the
//! handshake's phases and its own bounds, nothing of trees or sockets. Refuses to hold more than its limits: the
//! Replica asks `may_execute` before every frame and the loop stops receiving when told to.

use super::backlog::{Backlog, PIECE_BYTES, Part};
use super::bounds::Bounds;
use super::identities::Identities;
use super::input::Input;
use super::message::ConnId;
use super::sasl::Challenge;
use crate::limits::{HANDSHAKE_BYTES_MAX, INPUT_SLACK_BYTES};
use crate::timing::Answers;
use crate::wire::record::{ConnectRequest, Id};
use crate::wire::request::{WatchCursor, opcode};
use crate::wire::txn::Origin;
use crate::wire::zxid::Zxid;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;

/// How far a connection has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Nothing but four-letter words or a ConnectRequest is understood.
    Handshake,
    /// The client has seen a zxid that is not applied here yet; its request waits until then or until `until_ms`.
    Parked {
        until_ms: u64,
        request: Connect,
    },
    /// The session's transaction is on its way.
    Attaching,
    Open,
    /// A four-letter word waits for its answer.
    FourLetter,
    /// Nothing more is read; the socket goes once the output is sent.
    Closing,
}

/// What a parked handshake needs later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Connect {
    pub last_zxid_seen: Zxid,
    pub timeout_ms: i32,
    pub session: i64,
    pub password: [u8; 16],
    /// Whether the request had the readOnly byte; the reply has it then too.
    pub read_only_field: bool,
}

impl Connect {
    pub fn of(request: &ConnectRequest<'_>) -> Connect {
        let mut password = [0; 16];
        if request.password.len() == 16 {
            password.copy_from_slice(request.password);
        }
        Connect {
            last_zxid_seen: request.last_zxid_seen.into(),
            timeout_ms: request.timeout_ms,
            session: request.session,
            password,
            read_only_field: request.read_only.is_some(),
        }
    }
}

/// A request that could not be answered when it was read.
pub enum Pending {
    /// In the pipeline's hands; answered when its transaction is applied.
    Submitted(Submitted),
    /// Answered here, once everything before it is. Its frame is the next `bytes` of the held bytes.
    Held { bytes: usize, reply_bytes: usize, ids: Rc<Identities>, at_us: u64 },
}

/// How far somebody has come with SASL.
pub enum Login {
    /// A challenge was sent and not answered yet.
    Challenged(Challenge),
    /// Tokens of Kerberos go to and fro.
    Kerberos(Token),
}

/// A token of the client's, or whose it is to say something.
pub enum Token {
    /// To be looked at elsewhere: `None` when it is on its way. The answer goes out under the `xid`, and nothing else is executed
    /// before, because it may depend on who asks.
    Asked { xid: i32, bytes: Option<Vec<u8>> },
    /// The client's turn.
    Expected,
}

/// What is remembered of a submit until its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Submitted {
    pub sequence: u32,
    pub xid: i32,
    pub opcode: i32,
    pub at_us: u64,
    /// The next so many held bytes are the record of the reply (sync repeats its path).
    pub echo_bytes: usize,
    /// See `work`.
    pub price: u64,
    /// Changes of nodes that its shard had passed when the price was found.
    pub changes_before: u64,
}

/// Figures of one connection, for `cons`. What is said of the last reply means nothing while there are no answers.
#[derive(Clone, Copy, Default, Debug)]
pub struct ConnFigures {
    pub received: u64,
    pub answers: Answers,
    pub last_opcode: i32,
    pub last_xid: i32,
    pub last_zxid: Zxid,
    pub last_response_us: u64,
    pub last_latency_ms: u64,
}

/// How many bytes belong to a four-letter word and follow it, as far as those tell that are there already. None: the four bytes are
/// no word.
pub type WordArgument = fn([u8; 4], &[u8]) -> Option<usize>;

/// What stands at the start of the unread bytes.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A whole frame, without its length.
    Whole(&'a [u8]),
    /// More bytes are needed.
    Partial,
    /// A four-letter word and what belongs to it and follows it: for most nothing.
    FourLetter([u8; 4], &'a [u8]),
    /// The length is negative or beyond the limit; `xid` if it can be read already.
    TooLong { len: i32, xid: Option<i32> },
}

/// One connection. See the module heading.
pub struct Conn {
    pub id: ConnId,
    pub peer: SocketAddr,
    pub phase: Phase,
    pub session: i64,
    pub timeout_ms: i32,
    pub read_only_field: bool,
    /// Served without a leader, see `replica::readers`: when it was last heard from.
    pub reader_heard_ms: Option<u64>,
    pub entropy: [u8; 16],
    pub established_ms: u64,
    pub ids: Rc<Identities>,
    pub login: Option<Box<Login>>,
    /// The way to a leader on which `ids` were sent already: once is enough.
    pub ids_told: Option<u32>,
    pub pending: VecDeque<Pending>,
    pub next_sequence: u32,
    /// Leaves before `output`.
    pub backlog: Backlog,
    pub output: Vec<u8>,
    /// Of both, watch events: a client cannot be kept from causing them by not reading from it.
    pub event_bytes: usize,
    /// Of replies that wait for earlier watch events.
    pub withheld_bytes: usize,
    /// Bytes handed to the socket and not yet reported as sent.
    pub in_flight: usize,
    pub flush_queued: bool,
    /// It has watch events to hear, or a piece of its backlog, when there is time for it.
    pub hears_later: bool,
    pub paused: bool,
    /// For its turn or for room: nothing more is executed until then.
    pub waits: bool,
    /// Work that was done for it in a round, and which.
    pub turn_work: u64,
    pub round: u64,
    /// What its writes with the pipeline cost, and the length of the longest record among them or since the last pause.
    pub ordered_work: u64,
    pub write_bytes_max: usize,
    /// How many watchers of this shard its last write told: the next is taken to tell as many.
    pub told: usize,
    /// The next request has its part of all rates already.
    pub rated: bool,
    /// What the write costs that waits at the start of its input, if it was looked at already.
    pub next_price: u64,
    /// The client is one of ClickHouse Keeper's.
    pub of_keeper: bool,
    /// Of the setWatches at the start of its input: how far it is done.
    pub watches_set: Option<WatchCursor>,
    pub touched: bool,
    /// The turn in which reads were last put behind a barrier.
    pub barrier_turn: u64,
    pub figures: ConnFigures,
    pub input: Input,
    held: VecDeque<u8>,
    held_reply_bytes: usize,
}

impl Conn {
    pub fn new(id: ConnId, peer: SocketAddr, entropy: [u8; 16], now_ms: u64) -> Conn {
        let ids = vec![Id { scheme: "ip".into(), id: peer.ip().to_canonical().to_string() }];
        Conn {
            id,
            peer,
            phase: Phase::Handshake,
            session: 0,
            timeout_ms: 0,
            read_only_field: false,
            reader_heard_ms: None,
            entropy,
            established_ms: now_ms,
            ids: Rc::new(Identities::new(ids)),
            login: None,
            ids_told: None,
            pending: VecDeque::new(),
            next_sequence: 0,
            backlog: Backlog::default(),
            output: Vec::new(),
            event_bytes: 0,
            withheld_bytes: 0,
            in_flight: 0,
            flush_queued: false,
            hears_later: false,
            paused: false,
            waits: false,
            turn_work: 0,
            round: 0,
            ordered_work: 0,
            told: 0,
            write_bytes_max: 0,
            rated: false,
            next_price: 0,
            of_keeper: false,
            watches_set: None,
            touched: false,
            barrier_turn: u64::MAX,
            figures: ConnFigures::default(),
            input: Input::default(),
            held: VecDeque::new(),
            held_reply_bytes: 0,
        }
    }

    /// The frame at the start of `bytes`. `word_argument`: see [`WordArgument`].
    pub fn frame<'a>(&self, bytes: &'a [u8], bounds: &Bounds, word_argument: WordArgument) -> Frame<'a> {
        let Some((first, rest)) = bytes.split_first_chunk::<4>() else { return Frame::Partial };
        if self.phase == Phase::Handshake
            && let Some(len) = word_argument(*first, rest)
        {
            return rest.get(..len).map_or(Frame::Partial, |argument| Frame::FourLetter(*first, argument));
        }
        let len = i32::from_be_bytes(*first);
        let header = |at: usize| bytes.get(at..at + 4).map(|b| i32::from_be_bytes(b.try_into().expect("four bytes")));
        let max = match (self.phase, header(8)) {
            (Phase::Handshake, _) => HANDSHAKE_BYTES_MAX,
            (_, Some(opcode::SET_WATCHES | opcode::SET_WATCHES2)) => bounds.set_watches_bytes_max.max(bounds.frame_bytes_max),
            _ => bounds.frame_bytes_max,
        };
        if len < 0 || len as usize > max {
            // Wait for the opcode: a long setWatches is legal.
            let may_be_watches = (0..=bounds.set_watches_bytes_max as i32).contains(&len);
            if may_be_watches && self.phase == Phase::Open && header(8).is_none() {
                return Frame::Partial;
            }
            return Frame::TooLong { len, xid: header(4).filter(|_| self.phase == Phase::Open) };
        }
        bytes.get(4..4 + len as usize).map_or(Frame::Partial, Frame::Whole)
    }

    /// Whether another request may be executed now: the FIFO and the output, which may be `output_bytes`, are within their
    /// bounds.
    ///
    /// What held requests will answer counts as output already: their answers cannot wait for the client to read, because
    /// they must not see the writes behind them.
    pub fn may_execute(&self, bounds: &Bounds, output_bytes: usize) -> bool {
        !self.is_being_looked_at()
            && !self.backlog.awaits()
            && self.pending.len() < bounds.requests_per_connection_max
            && self.held.len() < bounds.held_bytes_max
            && self.unsent() + self.held_reply_bytes < output_bytes
    }

    /// Whether a token of SASL is somewhere else, and who this is not known before that has come back.
    fn is_being_looked_at(&self) -> bool {
        matches!(self.login.as_deref(), Some(Login::Kerberos(Token::Asked { .. })))
    }

    /// Bytes of input that are not a whole request yet, or wait to be executed.
    pub fn unparsed(&self) -> usize {
        self.input.waiting().len()
    }

    /// Bytes of output, and of replies and requests that wait.
    pub fn queued(&self) -> usize {
        self.unsent() + self.withheld_bytes + self.held()
    }

    /// A reply that was withheld goes into the output.
    pub fn release(&mut self, reply: &[u8]) {
        self.withheld_bytes -= reply.len();
        self.output.extend_from_slice(reply);
    }

    /// Bytes of requests that wait.
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// Nothing of what the client has sent will be executed or answered any more.
    pub fn drop_requests(&mut self) {
        self.withheld_bytes = 0;
        self.pending.clear();
        self.ordered_work = 0;
        self.held = VecDeque::new();
        self.held_reply_bytes = 0;
        self.input = Input::default();
        if self.backlog.awaits() {
            self.backlog.cut();
            self.output = Vec::new();
        }
    }

    pub fn unsent(&self) -> usize {
        self.backlog.bytes() + self.output.len() + self.in_flight
    }

    /// Puts a part behind all output so far, without copying it.
    pub fn append(&mut self, part: Part) {
        self.backlog.push(Some(std::mem::take(&mut self.output)));
        self.backlog.push(part);
    }

    /// Many events leave in pieces.
    pub fn add_event(&mut self, frame: &[u8]) {
        if self.output.len() + frame.len() > PIECE_BYTES {
            self.backlog.push(Some(std::mem::take(&mut self.output)));
        }
        self.output.extend_from_slice(frame);
        self.event_bytes += frame.len();
    }

    /// Whether the next request to be answered is a held one.
    pub fn reads_next(&self) -> bool {
        matches!(self.pending.front(), Some(Pending::Held { .. }))
    }

    /// Whether it is the end of the session.
    pub fn ends_next(&self) -> bool {
        matches!(self.pending.front(), Some(Pending::Submitted(Submitted { opcode: opcode::CLOSE_SESSION, .. })))
    }

    /// Whether there is something that its socket can take now and was not told of.
    pub fn wants_flush(&self) -> bool {
        let has_output = if self.backlog.is_empty() { !self.output.is_empty() } else { self.backlog.is_ready() };
        has_output && self.in_flight == 0 && !self.flush_queued
    }

    /// The next bytes to send. They are in flight from here on.
    pub fn take_output(&mut self) -> Vec<u8> {
        let output = if self.backlog.is_empty() { std::mem::take(&mut self.output) } else { self.backlog.take() };
        (self.flush_queued, self.in_flight) = (false, output.len());
        self.event_bytes = self.event_bytes.saturating_sub(output.len());
        output
    }

    /// About how long the replies to held requests will be.
    pub fn held_reply_bytes(&self) -> usize {
        self.held_reply_bytes
    }

    /// Whether receiving should stop (Some(true)), go on (Some(false)), or stay as it is. To be asked when everything that
    /// may be executed was: if more `may_execute`, the input is at most the beginning of a frame, whose rest must be let in.
    pub fn pause_change(&mut self, may_execute: bool) -> Option<bool> {
        let change = match self.paused {
            false => (!may_execute && self.unparsed() >= INPUT_SLACK_BYTES).then_some(true),
            true => (may_execute || self.unparsed() < INPUT_SLACK_BYTES / 2).then_some(false),
        };
        self.paused = change.unwrap_or(self.paused);
        change
    }

    /// Keeps a frame until everything before it is answered. `reply_bytes`: about how long its reply will be.
    pub fn hold(&mut self, frame: &[u8], reply_bytes: usize, at_us: u64) {
        self.held.extend(frame);
        self.held_reply_bytes += reply_bytes;
        self.pending.push_back(Pending::Held { bytes: frame.len(), reply_bytes, ids: self.ids.clone(), at_us });
    }

    /// The request at the head of the FIFO, if it is a held one: its frame, who asked, and when.
    pub fn next_held(&mut self) -> Option<(Vec<u8>, Rc<Identities>, u64)> {
        let head = self.pending.pop_front_if(|p| matches!(p, Pending::Held { .. }))?;
        let Pending::Held { bytes, reply_bytes, ids, at_us } = head else { unreachable!("it was looked at") };
        self.held_reply_bytes -= reply_bytes;
        Some((self.take_held(bytes), ids, at_us))
    }

    /// Remembers a submit whose record went up; the reply will repeat `echo`.
    pub fn submitted(&mut self, submitted: Submitted, echo: &[u8]) {
        debug_assert_eq!(submitted.echo_bytes, echo.len());
        self.held.extend(echo);
        self.pending.push_back(Pending::Submitted(submitted));
    }

    /// The held bytes of what was just taken from the head of the FIFO.
    pub fn take_held(&mut self, bytes: usize) -> Vec<u8> {
        let frame = self.held.drain(..bytes).collect();
        if self.held.is_empty() && self.held.capacity() > INPUT_SLACK_BYTES {
            self.held = VecDeque::new();
        }
        frame
    }

    /// The next number in this connection's FIFO of submits, as [`Origin::sequence`] has it.
    pub fn take_sequence(&mut self) -> u32 {
        let sequence = self.next_sequence;
        self.next_sequence = (sequence + 1) % Origin::NUMBERS;
        // No reply is empty. A read may wait behind answers that are no transactions, so all that wait count.
        sequence | if self.held_reply_bytes > 0 { Origin::BEHIND_READS } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::OUTPUT_BYTES_MAX;

    fn conn(phase: Phase) -> Conn {
        let mut conn = Conn::new(ConnId::new(0, 1), "127.0.0.1:9".parse().unwrap(), [0; 16], 0);
        conn.phase = phase;
        conn
    }

    fn frame(conn: &Conn, bytes: &[u8]) -> String {
        let argument: WordArgument = |word, _| [(*b"ruok", 0), (*b"stmk", 8)].iter().find(|known| known.0 == word).map(|known| known.1);
        match conn.frame(bytes, &Bounds::default(), argument) {
            Frame::Whole(b) => format!("whole {}", b.len()),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn frames_are_cut_by_length() {
        let open = conn(Phase::Open);
        assert_eq!(frame(&open, &[0, 0, 0]), "Partial");
        assert_eq!(frame(&open, &[0, 0, 0, 2, 9]), "Partial");
        assert_eq!(frame(&open, &[0, 0, 0, 2, 9, 9, 9]), "whole 2");
        assert_eq!(frame(&open, b"ruok"), "TooLong { len: 1920298859, xid: None }");
        assert_eq!(frame(&open, &[0xff, 0, 0, 0]), "TooLong { len: -16777216, xid: None }");
        let long = [0, 0x20, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1];
        assert_eq!(frame(&open, &long[..8]), "Partial");
        assert_eq!(frame(&open, &long), "TooLong { len: 2097152, xid: Some(7) }");
        assert_eq!(frame(&open, &[0, 0x20, 0, 0, 0, 0, 0, 7, 0, 0, 0, 101]), "Partial");
    }

    #[test]
    fn before_the_handshake_little_is_believed() {
        let new = conn(Phase::Handshake);
        assert_eq!(frame(&new, b"ruok\n"), "FourLetter([114, 117, 111, 107], [])");
        assert_eq!(frame(&new, b"stmk\0\0\0\0\0\0\x01"), "Partial");
        assert_eq!(frame(&new, b"stmk\0\0\0\0\0\0\x01\x02"), "FourLetter([115, 116, 109, 107], [0, 0, 0, 0, 0, 0, 1, 2])");
        assert_eq!(frame(&new, b"GET / HTTP"), "TooLong { len: 1195725856, xid: None }");
        assert_eq!(frame(&new, &[0, 0, 0x20, 0]), "TooLong { len: 8192, xid: None }");
    }

    #[test]
    fn receiving_stops_and_goes_on_at_the_bounds() {
        let mut conn = conn(Phase::Open);
        let may = |conn: &Conn| conn.may_execute(&Bounds::default(), OUTPUT_BYTES_MAX);
        conn.input.add(&vec![0; INPUT_SLACK_BYTES]);
        assert_eq!(conn.pause_change(may(&conn)), None);
        conn.in_flight = OUTPUT_BYTES_MAX;
        assert_eq!(conn.pause_change(may(&conn)), Some(true));
        assert_eq!(conn.pause_change(may(&conn)), None);
        conn.in_flight = 0;
        assert_eq!(conn.pause_change(may(&conn)), Some(false), "a long frame that has begun is let in");
    }
}
