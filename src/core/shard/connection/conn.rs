//! The state of one client connection: framing, handshake phase, the FIFO of pending requests, and
//! output.
//!
//! Its memory is bounded: the shard checks `may_execute` before every frame, and the event loop
//! stops receiving when asked to pause.

use super::backlog::CHUNK_BYTES;
use super::input::{InputBuffer, InputOverflow};
use super::output::ConnOutput;
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use crate::shard::changes::replay::ReplayPhase;
use crate::shard::keeper::KeeperStream;
use crate::shard::limits::bounds::ShardLimits;
use crate::shard::limits::conn_schedule::ConnSchedule;
use crate::shard::limits::memory_wait::MemoryWait;
use crate::shard::session::conn_session::ConnSession;
use crate::shard::session::lease::LeaseVerdict;
use crate::timing::ResponseStats;
use falconer_auth::sasl::DigestChallenge;
use falconer_wire::limits::{HANDSHAKE_BYTES_MAX, INPUT_SLACK_BYTES};
use falconer_wire::record::{AuthId, ConnectRequest};
use falconer_wire::request::{SetWatchesCursor, opcode};
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;

/// The unused memory that one of a connection's buffers may keep. It does not count as the
/// connection's, so nothing would free it when memory is short.
pub(crate) const SPARE_BYTES_MAX: usize = 4 << 10;

/// The lifecycle phase of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnPhase {
    /// Only a four-letter command or a ConnectRequest is accepted.
    Handshake,
    /// The client has seen a zxid that is not applied here yet. Its request waits for that zxid, at
    /// most until `until_ms`.
    Parked {
        until_ms: u64,
        request: ConnectParams,
    },
    /// The session's transaction is in flight.
    Attaching,
    Open,
    /// A four-letter command is being executed.
    FourLetter,
    /// Nothing more is read. The socket is closed once the output is sent.
    Closing,
}

/// The fields of a ConnectRequest, kept while a handshake is parked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectParams {
    pub last_zxid_seen: Zxid,
    pub timeout_ms: i32,
    pub session: i64,
    pub password: [u8; 16],
    /// Whether the request had the readOnly byte. If so, the response has it too.
    pub read_only_field: bool,
}

impl ConnectParams {
    pub fn of(request: &ConnectRequest<'_>) -> ConnectParams {
        let mut password = [0; 16];
        if request.password.len() == 16 {
            password.copy_from_slice(request.password);
        }
        ConnectParams {
            last_zxid_seen: request.last_zxid_seen.into(),
            timeout_ms: request.timeout_ms,
            session: request.session,
            password,
            read_only_field: request.read_only.is_some(),
        }
    }
}

/// A request that could not be completed when it was read.
pub enum QueuedRequest {
    /// Submitted to the pipeline; completes when its transaction is applied.
    Submitted(SubmittedRequest),
    /// Served locally once all earlier requests have completed. Its frame is the next `bytes` of
    /// the held bytes.
    Held {
        bytes: usize,
        reply_bytes: usize,
        ids: Rc<Identities>,
        at_us: u64,
    },
}

/// The state of a SASL exchange in progress.
pub enum SaslState {
    /// A challenge was sent and awaits its response.
    Challenged(DigestChallenge),
    /// A Kerberos token exchange is in progress.
    Kerberos(KerberosTokenState),
}

/// The state of a Kerberos token exchange.
pub enum KerberosTokenState {
    /// The host is to verify the client's token; `bytes` is `None` once it has taken it. The
    /// response uses `xid`. No other request is executed meanwhile, because its result may depend
    /// on the client's identity.
    Asked { xid: i32, bytes: Option<Vec<u8>> },
    /// Waiting for the client's next token.
    Expected,
}

/// A submitted request that awaits its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubmittedRequest {
    pub sequence: u32,
    pub xid: i32,
    pub opcode: i32,
    pub at_us: u64,
    /// How long the shard has held it back.
    pub admission_us: u32,
    /// The size of its record.
    pub bytes: u32,
    /// Number of held bytes that form the response body (sync echoes its path).
    pub echo_bytes: usize,
    /// The request's cost: see `cost`.
    pub cost: u64,
    /// Number of node changes that the shard had applied when the cost was computed.
    pub changes_before: u64,
}

/// Statistics of one connection, for `cons`. The `last_*` fields are meaningless before the first
/// response.
#[derive(Clone, Copy, Default, Debug)]
pub struct ConnStats {
    pub received: u64,
    pub responses: ResponseStats,
    pub last_opcode: i32,
    pub last_xid: i32,
    pub last_zxid: Zxid,
    pub last_response_us: u64,
    pub last_latency_ms: u64,
}

/// Returns the length of a four-letter command's argument, judging by the bytes received so far, or
/// `None` if the four bytes are not a command.
pub(crate) type FourLetterArgLen = fn([u8; 4], &[u8]) -> Option<usize>;

/// The result of parsing the start of the input.
#[derive(Debug, PartialEq, Eq)]
pub enum InputFrame<'a> {
    /// A complete frame, without its length prefix.
    Whole(&'a [u8]),
    /// More bytes are needed.
    Partial,
    /// A four-letter command and its argument, which is usually empty.
    FourLetter([u8; 4], &'a [u8]),
    /// The length is negative or above the limit. `xid` is set if it has been received.
    TooLong { len: i32, xid: Option<i32> },
}

/// One client connection.
pub struct ClientConn {
    pub id: ConnId,
    pub peer: SocketAddr,
    pub phase: ConnPhase,
    pub session: ConnSession,
    pub(crate) entropy: [u8; 16],
    pub established_ms: u64,
    pub ids: Rc<Identities>,
    pub(crate) login: Option<Box<SaslState>>,
    /// The leader generation in which `ids` were last sent. They are sent once per generation.
    pub(crate) ids_generation: Option<u32>,
    pub pending: VecDeque<QueuedRequest>,
    pub(crate) next_sequence: u32,
    pub output: ConnOutput,
    /// The event loop has been asked to stop receiving.
    pub paused: bool,
    pub(crate) schedule: ConnSchedule,
    /// The client is a ClickHouse Keeper client.
    pub(crate) of_keeper: bool,
    /// Progress of the setWatches at the start of the input.
    pub(crate) watches_set: Option<SetWatchesCursor>,
    /// The loop iteration of the last read barrier.
    pub(crate) barrier_iteration: u64,
    pub stats: ConnStats,
    pub input: InputBuffer,
    /// Follows `input`.
    pub(crate) overflow: InputOverflow,
    pub(crate) lease: LeaseVerdict,
    pub(crate) replay: ReplayPhase,
    /// Set if the client has asked for Keeper's framing.
    pub(crate) keeper: Option<Box<KeeperStream>>,
    pub(crate) memory_wait: MemoryWait,
    /// The memory of `ids` beyond what every connection may keep.
    pub(crate) identity_bytes: usize,
    held: VecDeque<u8>,
    held_reply_bytes: usize,
}

impl ClientConn {
    pub fn new(id: ConnId, peer: SocketAddr, entropy: [u8; 16], now_ms: u64) -> ClientConn {
        let ids = vec![AuthId {
            scheme: "ip".into(),
            id: peer.ip().to_canonical().to_string(),
        }];
        ClientConn {
            id,
            peer,
            phase: ConnPhase::Handshake,
            session: ConnSession::default(),
            entropy,
            established_ms: now_ms,
            ids: Rc::new(Identities::new(ids)),
            login: None,
            ids_generation: None,
            pending: VecDeque::new(),
            next_sequence: 0,
            output: ConnOutput::default(),
            paused: false,
            schedule: ConnSchedule::default(),
            of_keeper: false,
            watches_set: None,
            barrier_iteration: u64::MAX,
            stats: ConnStats::default(),
            input: InputBuffer::default(),
            overflow: InputOverflow::default(),
            lease: LeaseVerdict::Respond,
            replay: ReplayPhase::NotStarted,
            keeper: None,
            memory_wait: MemoryWait::default(),
            identity_bytes: 0,
            held: VecDeque::new(),
            held_reply_bytes: 0,
        }
    }

    /// Parses the frame at the start of `bytes`. `word_argument`: see `FourLetterArgLen`.
    pub fn frame<'a>(
        &self,
        bytes: &'a [u8],
        bounds: &ShardLimits,
        word_argument: FourLetterArgLen,
    ) -> InputFrame<'a> {
        let Some((first, rest)) = bytes.split_first_chunk::<4>() else {
            return InputFrame::Partial;
        };
        if self.phase == ConnPhase::Handshake
            && let Some(len) = word_argument(*first, rest)
        {
            return rest.get(..len).map_or(InputFrame::Partial, |argument| {
                InputFrame::FourLetter(*first, argument)
            });
        }
        let len = i32::from_be_bytes(*first);
        let header = |at: usize| {
            bytes
                .get(at..at + 4)
                .map(|b| i32::from_be_bytes(b.try_into().expect("four bytes")))
        };
        let max = match (self.phase, header(8)) {
            (ConnPhase::Handshake, _) => HANDSHAKE_BYTES_MAX,
            // An oversized multi is received whole, because its response has one result per
            // operation.
            (
                _,
                Some(
                    opcode::SET_WATCHES | opcode::SET_WATCHES2 | opcode::MULTI | opcode::MULTI_READ,
                ),
            ) => bounds.set_watches_bytes_max.max(bounds.frame_bytes_max),
            _ => bounds.frame_bytes_max,
        };
        if len < 0 || len as usize > max {
            // Wait for the opcode: its limit may be higher.
            let may_fit = (0..=bounds.set_watches_bytes_max as i32).contains(&len);
            if may_fit && self.phase == ConnPhase::Open && header(8).is_none() {
                return InputFrame::Partial;
            }
            return InputFrame::TooLong {
                len,
                xid: header(4).filter(|_| self.phase == ConnPhase::Open),
            };
        }
        bytes
            .get(4..4 + len as usize)
            .map_or(InputFrame::Partial, InputFrame::Whole)
    }

    /// Returns whether another request may be executed: the FIFO is within its limits and the
    /// output is below `output_bytes`.
    ///
    /// The responses to held requests already count as output. They cannot wait for the client to
    /// read, because they must not observe the writes queued after them.
    pub(crate) fn may_execute(&self, bounds: &ShardLimits, output_bytes: usize) -> bool {
        !self.is_verifying_token()
            && !self.output.has_placeholder()
            && self.replay != ReplayPhase::Running
            && self.pending.len() < bounds.requests_per_connection_max
            && self.held.len() < bounds.held_bytes_max
            && self.output.unsent() + self.held_reply_bytes < output_bytes
    }

    /// Clears the state of the request that has just been executed.
    pub(crate) fn on_executed(&mut self) {
        self.schedule.on_executed();
        self.memory_wait.end();
        self.stats.received += 1;
    }

    /// Notes that the next request finds no memory. If it is overdue, returns when its client
    /// times out.
    ///
    /// Later sends do not move the deadline: a client that is blocked in a write reads no events.
    pub(crate) fn wait_for_memory(&mut self, now_ms: u64) -> Option<u64> {
        // The response to an earlier request is about to restart the client's timeout.
        let is_response_due = !self.pending.is_empty() || self.queued() > 0;
        let since_ms = if is_response_due {
            now_ms
        } else {
            self.output.sent_ms()
        };

        let wait_ms = self.memory_wait_ms_max();
        let overdue_ms = self.memory_wait.on_shortage(since_ms + wait_ms);
        (now_ms >= overdue_ms).then_some(overdue_ms + (self.read_timeout_ms() - wait_ms))
    }

    /// Returns how long a request waits before it is overdue. This is as late as possible, because
    /// an overdue request can close transfers that are about to finish.
    pub(crate) fn memory_wait_ms_max(&self) -> u64 {
        /// Freeing memory takes time, and kazoo times out up to 0.8 s before other clients.
        const MARGIN_MS_MAX: u64 = 2000;

        let timeout_ms = self.read_timeout_ms();
        timeout_ms - (timeout_ms * 2 / 5).min(MARGIN_MS_MAX)
    }

    /// Returns how long the client has had to send its request or to read its response.
    pub(crate) fn transfer_ms(&self, now_us: u64) -> u64 {
        // The server delays this request, so the wait says nothing about the client.
        if self.memory_wait.is_frame_waiting() {
            return 0;
        }

        let admitted_us = self.memory_wait.admitted_us();
        let began_us = admitted_us.max(self.stats.last_response_us);
        now_us.saturating_sub(began_us) / 1000
    }

    /// Returns the time without a response after which a client disconnects.
    fn read_timeout_ms(&self) -> u64 {
        self.session.timeout_ms().max(0) as u64 * 2 / 3
    }

    /// Returns whether a Kerberos token is being verified, so that the client's identity is not yet
    /// known.
    fn is_verifying_token(&self) -> bool {
        matches!(
            self.login.as_deref(),
            Some(SaslState::Kerberos(KerberosTokenState::Asked { .. }))
        )
    }

    /// Returns the bytes of input that are incomplete or not yet executed.
    pub fn unparsed(&self) -> usize {
        self.input.len()
            + self.overflow.len()
            + self
                .keeper
                .as_ref()
                .map_or(0, |stream| stream.undecoded.len())
    }

    /// Returns whether its input fills `slack_bytes`. A long frame that waits for memory does so
    /// however little of it has arrived.
    #[inline]
    pub(crate) fn has_input_for(&self, slack_bytes: usize) -> bool {
        self.unparsed() >= slack_bytes || self.memory_wait.is_frame_waiting()
    }

    /// Returns the bytes of output, withheld responses and held requests.
    pub fn queued(&self) -> usize {
        self.output.unsent() + self.output.withheld_bytes() + self.held()
    }

    /// Returns the memory that its admitted requests have yet to allocate: for the rest of a long
    /// frame, and for the responses to held requests.
    pub(crate) fn promised_bytes(&self) -> usize {
        let admitted_bytes = self.memory_wait.admitted_bytes();
        admitted_bytes.saturating_sub(self.input.len()) + self.held_reply_bytes
    }

    /// Returns the memory of its requests, responses and identities, including what is promised.
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.unparsed() + self.queued() + self.promised_bytes() + self.identity_bytes
    }

    /// Replaces the identities of a connection that is checked out.
    pub(crate) fn set_identities(&mut self, ids: Identities) {
        self.identity_bytes = ids.memory_bytes().saturating_sub(SPARE_BYTES_MAX);
        self.ids = Rc::new(ids);
    }

    /// Frees the queues that a burst of requests has enlarged.
    #[inline]
    pub(crate) fn shrink_queues(&mut self) {
        if self.pending.capacity() > SPARE_BYTES_MAX / size_of::<QueuedRequest>() {
            self.pending.shrink_to_fit();
        }
        if self.held.capacity() > SPARE_BYTES_MAX {
            self.held.shrink_to_fit();
        }
    }

    /// Returns the bytes of held requests.
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// Discards all input and pending requests.
    pub(crate) fn drop_requests(&mut self) {
        self.pending.clear();
        self.schedule.forget_writes();
        self.held = VecDeque::new();
        self.held_reply_bytes = 0;
        self.input = InputBuffer::default();
        self.overflow = InputOverflow::default();
        self.memory_wait.end();
        if let Some(stream) = &mut self.keeper {
            stream.undecoded = InputBuffer::default();
        }
        self.output.drop_unfinished();
    }

    /// Returns whether the oldest pending request is a held one.
    pub(crate) fn is_held_next(&self) -> bool {
        matches!(self.pending.front(), Some(QueuedRequest::Held { .. }))
    }

    /// Returns whether the oldest pending request is closeSession.
    pub(crate) fn is_close_next(&self) -> bool {
        matches!(
            self.pending.front(),
            Some(QueuedRequest::Submitted(SubmittedRequest {
                opcode: opcode::CLOSE_SESSION,
                ..
            }))
        )
    }

    /// Returns whether there is output to send now and no flush is queued or in flight.
    pub(crate) fn wants_flush(&self) -> bool {
        self.output.wants_flush() && self.lease != LeaseVerdict::Withhold
    }

    /// Takes the next bytes to send and marks them as in flight.
    pub fn take_output(&mut self) -> Vec<u8> {
        if self.lease == LeaseVerdict::Withhold {
            self.output.on_flush_skipped();
            Vec::new()
        } else if self.keeper.is_some() {
            self.take_keeper_output()
        } else {
            self.output.take()
        }
    }

    /// Translates at most one chunk, so that no loop iteration compresses much.
    #[inline(never)]
    fn take_keeper_output(&mut self) -> Vec<u8> {
        if self.output.frames.len() > CHUNK_BYTES {
            self.output.move_to_backlog();
        }
        let frames = self.output.take();
        self.keeper
            .as_mut()
            .expect("the caller has checked")
            .framing
            .encode(&frames)
    }

    /// Returns the estimated size of the responses to held requests.
    pub(crate) fn held_reply_bytes(&self) -> usize {
        self.held_reply_bytes
    }

    /// Returns `Some(true)` to pause receiving, `Some(false)` to resume and `None` for no change.
    /// Call after executing everything possible: if `may_execute` is still true, the input is at
    /// most a partial frame, whose remainder must be received.
    pub(crate) fn pause_change(&mut self, may_execute: bool, slack_bytes: usize) -> Option<bool> {
        let change = if self.paused {
            (may_execute || !self.has_input_for(slack_bytes / 2)).then_some(false)
        } else {
            (!may_execute && self.has_input_for(slack_bytes)).then_some(true)
        };
        self.paused = change.unwrap_or(self.paused);
        change
    }

    /// Holds a frame until all earlier requests have completed. `reply_bytes`: the estimated
    /// response size.
    pub fn hold(&mut self, frame: &[u8], reply_bytes: usize, at_us: u64) {
        self.held.extend(frame);
        self.held_reply_bytes += reply_bytes;
        self.pending.push_back(QueuedRequest::Held {
            bytes: frame.len(),
            reply_bytes,
            ids: self.ids.clone(),
            at_us,
        });
    }

    /// Pops the oldest pending request into `frame` if it is a held one. Returns its identities and
    /// arrival time.
    pub(crate) fn next_held_into(&mut self, frame: &mut Vec<u8>) -> Option<(Rc<Identities>, u64)> {
        let head = self
            .pending
            .pop_front_if(|p| matches!(p, QueuedRequest::Held { .. }))?;
        let QueuedRequest::Held {
            bytes,
            reply_bytes,
            ids,
            at_us,
        } = head
        else {
            unreachable!("only a held request is popped")
        };
        self.held_reply_bytes -= reply_bytes;
        frame.clear();
        self.move_held(bytes, frame);
        Some((ids, at_us))
    }

    /// Records a submitted request. Its response will contain `echo`.
    pub(crate) fn submitted(&mut self, submitted: SubmittedRequest, echo: &[u8]) {
        debug_assert_eq!(submitted.echo_bytes, echo.len());
        if !echo.is_empty() {
            self.held.extend(echo);
        }
        self.pending.push_back(QueuedRequest::Submitted(submitted));
    }

    /// Takes the held bytes of the request that was just popped from the FIFO.
    pub(crate) fn take_held(&mut self, bytes: usize) -> Vec<u8> {
        let mut frame = Vec::new();
        self.move_held(bytes, &mut frame);
        frame
    }

    fn move_held(&mut self, bytes: usize, out: &mut Vec<u8>) {
        let (front, back) = self.held.as_slices();
        out.reserve(bytes);
        out.extend_from_slice(&front[..bytes.min(front.len())]);
        out.extend_from_slice(&back[..bytes.saturating_sub(front.len())]);
        self.held.drain(..bytes);
        if self.held.is_empty() && self.held.capacity() > INPUT_SLACK_BYTES {
            self.held = VecDeque::new();
        }
    }

    /// Returns the next sequence number, in the format of [`Origin::sequence`].
    pub(crate) fn take_sequence(&mut self) -> u32 {
        let sequence = self.next_sequence;
        self.next_sequence = (sequence + 1) % Origin::REQUEST_NUMBERS;
        // No response is empty, so this tests for held reads. All of them count, because a read can
        // wait behind a response that has no transaction.
        match self.pending.back() {
            _ if self.held_reply_bytes == 0 => sequence,
            Some(QueuedRequest::Submitted(_)) => {
                sequence | Origin::BEHIND_READS | Origin::FOLLOWS_SUBMIT
            }
            _ => sequence | Origin::BEHIND_READS,
        }
    }
}

/// Splits a request frame into xid, opcode and body.
pub(crate) fn split_header(frame: &[u8]) -> Option<(i32, i32, &[u8])> {
    let (xid, rest) = frame.split_first_chunk::<4>()?;
    let (op, body) = rest.split_first_chunk::<4>()?;
    Some((i32::from_be_bytes(*xid), i32::from_be_bytes(*op), body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::limits::OUTPUT_BYTES_MAX;

    fn conn(phase: ConnPhase) -> ClientConn {
        let mut conn = ClientConn::new(
            ConnId::new(0, 1),
            "127.0.0.1:9".parse().unwrap(),
            [0; 16],
            0,
        );
        conn.phase = phase;
        conn
    }

    #[test]
    fn a_wait_for_memory_is_not_part_of_a_transfer() {
        let mut conn = conn(ConnPhase::Open);
        conn.memory_wait.on_frame_asks(0);
        assert_eq!(conn.transfer_ms(3_000_000), 0);

        conn.memory_wait.admit_frame(900_000, 3_000_000);
        assert_eq!(conn.transfer_ms(3_250_000), 250);
    }

    fn frame(conn: &ClientConn, bytes: &[u8]) -> String {
        let argument: FourLetterArgLen = |word, _| {
            [(*b"ruok", 0), (*b"stmk", 8)]
                .iter()
                .find(|known| known.0 == word)
                .map(|known| known.1)
        };
        match conn.frame(bytes, &ShardLimits::default(), argument) {
            InputFrame::Whole(b) => format!("whole {}", b.len()),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn frames_are_split_by_length() {
        let open = conn(ConnPhase::Open);
        assert_eq!(frame(&open, &[0, 0, 0]), "Partial");
        assert_eq!(frame(&open, &[0, 0, 0, 2, 9]), "Partial");
        assert_eq!(frame(&open, &[0, 0, 0, 2, 9, 9, 9]), "whole 2");
        assert_eq!(
            frame(&open, b"ruok"),
            "TooLong { len: 1920298859, xid: None }"
        );
        assert_eq!(
            frame(&open, &[0xff, 0, 0, 0]),
            "TooLong { len: -16777216, xid: None }"
        );
        let long = [0, 0x20, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1];
        assert_eq!(frame(&open, &long[..8]), "Partial");
        assert_eq!(
            frame(&open, &long),
            "TooLong { len: 2097152, xid: Some(7) }"
        );
        assert_eq!(
            frame(&open, &[0, 0x20, 0, 0, 0, 0, 0, 7, 0, 0, 0, 101]),
            "Partial"
        );
    }

    #[test]
    fn frames_before_the_handshake_have_a_small_limit() {
        let new = conn(ConnPhase::Handshake);
        assert_eq!(
            frame(&new, b"ruok\n"),
            "FourLetter([114, 117, 111, 107], [])"
        );
        assert_eq!(frame(&new, b"stmk\0\0\0\0\0\0\x01"), "Partial");
        assert_eq!(
            frame(&new, b"stmk\0\0\0\0\0\0\x01\x02"),
            "FourLetter([115, 116, 109, 107], [0, 0, 0, 0, 0, 0, 1, 2])"
        );
        assert_eq!(
            frame(&new, b"GET / HTTP"),
            "TooLong { len: 1195725856, xid: None }"
        );
        assert_eq!(
            frame(&new, &[0, 0, 0x20, 0]),
            "TooLong { len: 8192, xid: None }"
        );
    }

    #[test]
    fn a_moved_event_follows_earlier_output() {
        for (len, is_taken) in [(10, false), (900, true), (1000, false)] {
            let mut conn = conn(ConnPhase::Open);
            let mut event = Vec::with_capacity(1000);
            event.resize(len, 2);
            conn.output.frames.push(1);
            conn.output.move_event(&mut event);
            assert_eq!(
                (conn.output.event_bytes(), event.is_empty()),
                (len, is_taken)
            );
            assert_eq!(conn.take_output(), [vec![1], vec![2; len]].concat());
        }
    }

    #[test]
    fn receiving_pauses_and_resumes_at_the_limits() {
        let mut conn = conn(ConnPhase::Open);
        let may = |conn: &ClientConn| conn.may_execute(&ShardLimits::default(), OUTPUT_BYTES_MAX);
        conn.input.add(&vec![0; INPUT_SLACK_BYTES]);
        assert_eq!(conn.pause_change(may(&conn), INPUT_SLACK_BYTES), None);
        conn.output.frames = vec![0; OUTPUT_BYTES_MAX];
        conn.take_output();
        assert_eq!(conn.pause_change(may(&conn), INPUT_SLACK_BYTES), Some(true));
        assert_eq!(conn.pause_change(may(&conn), INPUT_SLACK_BYTES), None);
        conn.output.on_sent(0);
        assert_eq!(
            conn.pause_change(may(&conn), INPUT_SLACK_BYTES),
            Some(false),
            "the rest of a partial frame must be received"
        );
    }
}
