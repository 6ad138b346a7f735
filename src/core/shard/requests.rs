//! Executes a connection's input: splits it into frames, applies the limits, and passes each
//! request on to `serve` or `writes`.

use super::connection::conn::{ClientConn, ConnPhase, InputFrame, SPARE_BYTES_MAX, split_header};
use super::context::ShardContext;
use super::keeper::detect_framing;
use super::limits::client_limit::{ClientLimit, other_protocol};
use super::limits::large_requests::needs_admission;
use super::limits::scheduler::WaitReason;
use super::write::writes::WriteOutcome;
use super::{Shard, ShardAction};
use crate::conn_id::ConnId;
use crate::cost;
use crate::handoff::message::{ToSequencer, is_sequenced};
use falconer_tree::PREFETCHED_TOGETHER;
use falconer_wire::code::Code;
use falconer_wire::limits::{INPUT_SLACK_BYTES, OUTPUT_BYTES_MAX};
use falconer_wire::request::{Request, leading_path, opcode};
use falconer_wire::{extension, jute, response};

/// The sequencer is told whenever this much more of one request has arrived.
const LARGE_REQUEST_STEP_BYTES: usize = 4 << 20;
/// A connection with too many unread responses may send this multiple of `output_bytes_max`.
const RECEIVE_AHEAD_FACTOR: usize = 64;

impl Shard {
    /// Handles bytes received from a socket.
    pub fn receive(&mut self, id: ConnId, bytes: &[u8]) {
        self.with_conn(id, |shard, conn| {
            match conn.phase {
                ConnPhase::Closing => return,
                ConnPhase::Handshake => detect_framing(conn, bytes),
                // A ping counts when it arrives: it may wait long behind unread responses.
                ConnPhase::Open => shard.cx.sessions.touch(conn, shard.cx.now_ms),
                _ => {}
            }
            if let Some(stream) = &mut conn.keeper {
                stream.undecoded.add(bytes);
            } else if conn.overflow.len() > 0 || conn.input.is_full() {
                conn.overflow.add(bytes);
            } else {
                let used = if conn.input.is_empty() {
                    shard.execute(conn, bytes)
                } else {
                    0
                };
                if used < bytes.len() {
                    shard.cx.buffer_input(conn, &bytes[used..]);
                }
            }
            shard.run(conn);
            shard.cx.close_sender_if_exhausted(conn);
            if !conn.paused {
                shard.enforce_unparsed_limit(conn);
            }
        });
    }

    /// Serves the connection's held requests and executes its buffered input, as far as limits
    /// allow.
    pub(super) fn run(&mut self, conn: &mut ClientConn) {
        self.reads().serve_held(conn);
        self.execute_buffered(conn);
        while conn.overflow.len() > 0
            && !conn.input.is_full()
            && let Some(chunk) = conn.overflow.pop()
        {
            self.cx.buffer_input(conn, &chunk);
            self.execute_buffered(conn);
        }
        while conn.keeper.is_some() && self.cx.decode_input(conn) {
            self.enforce_unparsed_limit(conn);
            self.execute_buffered(conn);
        }

        if conn.pending.is_empty() {
            conn.shrink_queues();
            self.cx.actions.detach_output(conn);
        }

        if self
            .shutdown
            .as_ref()
            .is_some_and(|shutdown| conn.id.slot() < shutdown.draining_slots())
        {
            if conn.pending.is_empty()
                && !conn.schedule.is_waiting()
                && !conn.output.has_placeholder()
                && conn.phase != ConnPhase::FourLetter
            {
                self.cx.dismiss(conn);
            }
            return;
        }
        if conn.paused || conn.has_input_for(self.input_slack_bytes) {
            self.pause_or_resume(conn);
        }
    }

    /// Stops receiving while much input waits, and receives again once that can be executed.
    fn pause_or_resume(&mut self, conn: &mut ClientConn) {
        let may_receive = self.cx.may_execute(conn) || self.cx.may_receive_ahead(conn);
        match conn.pause_change(may_receive, self.input_slack_bytes) {
            Some(true) => {
                let message = || {
                    format!(
                        "pausing connection: {} requests pending, {} bytes unread",
                        conn.pending.len(),
                        conn.output.unsent()
                    )
                };
                self.cx
                    .metrics
                    .on_limit(ClientLimit::Pause, conn.peer, message);
                self.cx.actions.push(ShardAction::Pause(conn.id));
            }
            Some(false) if falconer_wire::mutant!(ResumeIsLost) => {}
            Some(false) => self.cx.actions.push(ShardAction::Resume(conn.id)),
            None => {}
        }
    }

    #[inline(always)]
    fn execute_buffered(&mut self, conn: &mut ClientConn) {
        if !conn.input.is_empty() && conn.phase != ConnPhase::Closing {
            self.execute_input(conn);
        }
    }

    fn execute_input(&mut self, conn: &mut ClientConn) {
        let mut input = std::mem::take(&mut conn.input);
        let used = self.execute(conn, input.waiting());
        input.advance(used);
        conn.input = input;
        // A connection that waits for its client must not keep others from staging their writes.
        if !conn.schedule.is_waiting() {
            self.cx.submits.unstage(conn.id);
        }
    }

    /// Executes the complete frames at the start of `bytes`. Returns the number of bytes consumed.
    fn execute(&mut self, conn: &mut ClientConn, bytes: &[u8]) -> usize {
        let mut used = 0;
        let mut prefetched = 0;
        let before = conn.stats.received;
        self.cx.actions.attach_output(conn);
        if !self.delivery.try_catch_up(&mut self.cx, conn) {
            return 0;
        }
        while used < bytes.len() && self.cx.may_execute(conn) {
            match conn.frame(
                &bytes[used..],
                &self.cx.config.bounds,
                self.cx.config.word_argument,
            ) {
                InputFrame::Whole(frame) => {
                    // A connection that waits for credit submits only a few writes in each turn, and
                    // would look through the same frames again and again.
                    if used >= prefetched && used + 4 + frame.len() < bytes.len() && is_read(frame)
                    {
                        prefetched = used + self.cx.prefetch(&bytes[used..]);
                        self.cx.read_cache.burst_requests =
                            (bytes.len() - used) / (4 + frame.len());
                    }
                    let output_bytes = conn.output.frames.len();
                    if let Err(reason) = self.on_frame(conn, frame) {
                        self.cx.scheduler.charge(conn, cost::REQUEST);
                        self.cx.scheduler.wait(conn, reason);
                        break;
                    }
                    self.cx
                        .scheduler
                        .charge(conn, cost::REQUEST + frame.len() as u64);
                    used += 4 + frame.len();
                    conn.on_executed();
                    if conn.output.frames.len() > output_bytes + SPARE_BYTES_MAX {
                        let like_requests = (bytes.len() - used) / (4 + frame.len());
                        conn.output
                            .reserve(like_requests, conn.output.frames.len() - output_bytes);
                    }
                }
                InputFrame::Partial if needs_admission(&bytes[used..]) => {
                    self.cx.pace_frame(conn, &bytes[used..]);
                    break;
                }
                InputFrame::Partial => break,
                InputFrame::FourLetter(command, argument) => {
                    conn.phase = ConnPhase::FourLetter;
                    conn.stats.received += 1;
                    used += 4;
                    self.cx.actions.push(ShardAction::FourLetter(
                        conn.id,
                        command,
                        argument.into(),
                    ));
                }
                InputFrame::TooLong { len, xid } => {
                    // The client of a multi must send its operations singly: see `large_multis`.
                    let is_answered = conn.of_keeper || !is_multi(&bytes[used..]);
                    self.cx
                        .reject_oversized_frame(conn, len, xid.filter(|_| is_answered));
                }
            }
        }
        self.cx.read_cache.burst_requests = 0;
        self.cx
            .metrics
            .on_received(conn.stats.received - before, used);
        if matches!(conn.phase, ConnPhase::Closing | ConnPhase::FourLetter) {
            bytes.len()
        } else {
            used
        }
    }

    /// Executes one request. On `Err` the request has had no effect and is retried later.
    fn on_frame(&mut self, conn: &mut ClientConn, frame: &[u8]) -> Result<(), WaitReason> {
        if conn.phase == ConnPhase::Handshake {
            return self
                .handshakes
                .on_connect_request(&mut self.cx, conn, frame);
        }
        self.cx.sessions.touch(conn, self.cx.now_ms);
        if !self.rates.is_empty() && !conn.schedule.is_rated() {
            self.rates
                .take(&conn.ids, frame, self.cx.now_ms)
                .map_err(|(until_ms, rate)| {
                    self.cx.metrics.on_limit(ClientLimit::Rate, conn.peer, || {
                        format!(
                            "throttling connection: rate limit of {} exceeded",
                            rate.whose
                        )
                    });
                    WaitReason::Until(until_ms)
                })?;
            conn.schedule.on_rated();
        }
        let Some((xid, op, body)) = split_header(frame) else {
            self.cx.close(conn);
            return Ok(());
        };
        match op {
            opcode::AUTH | opcode::SASL => {
                self.authenticator
                    .on_credentials(&mut self.cx, conn, frame)?
            }
            _ if !self.cx.config.auth.schemes.satisfies_required(&conn.ids) => {
                self.cx.reject_unauthenticated(conn, xid)
            }
            opcode::MULTI | opcode::MULTI_READ
                if frame.len() > self.cx.config.bounds.frame_bytes_max
                    && !self.cx.admit_large_multi(conn, frame)? => {}
            _ if !is_sequenced(op) => self.reads().on_read(conn, op, frame)?,
            opcode::CLOSE_SESSION if conn.session.is_read_only() => {
                response::reply(&mut conn.output.frames, xid, self.cx.applied, Code::OK);
                self.cx.close(conn);
            }
            _ if conn.session.is_read_only() => response::reply(
                &mut conn.output.frames,
                xid,
                self.cx.applied,
                Code::NOT_READ_ONLY,
            ),
            extension::opcode::REPLACE if !self.writes.restore_enabled => {
                if !conn.pending.is_empty() {
                    return Err(WaitReason::Iteration);
                }
                self.cx.audit.on_denied(conn, "restore");
                response::reply(&mut conn.output.frames, xid, self.cx.applied, Code::NO_AUTH);
            }
            _ => match self
                .writes
                .on_write(&mut self.cx, conn, xid, op, body, frame)?
            {
                WriteOutcome::Handled => {}
                WriteOutcome::Malformed => self.reads().serve_or_hold(conn, frame),
            },
        }
        Ok(())
    }
}

#[inline]
fn is_read(frame: &[u8]) -> bool {
    split_header(frame).is_some_and(|(_, op, _)| !is_sequenced(op))
}

/// Whether `received` starts with the frame of a multi or multiRead.
fn is_multi(received: &[u8]) -> bool {
    let header = received.get(size_of::<i32>()..).and_then(split_header);
    matches!(header, Some((_, opcode::MULTI | opcode::MULTI_READ, _)))
}

impl ShardContext {
    /// Prefetches the nodes that the next few frames look up. Returns the total size of those
    /// frames.
    fn prefetch(&mut self, bytes: &[u8]) -> usize {
        if !self.state.is_worth_prefetching() {
            return bytes.len();
        }

        let mut frames = jute::JuteReader::new(bytes);
        let requests =
            std::iter::from_fn(|| split_header(frames.buffer().ok()??)).take(PREFETCHED_TOGETHER);
        let reads = &mut self.read_cache.hints;
        reads.clear();
        for (_, op, body) in requests {
            if !is_sequenced(op)
                && let Some(path) = leading_path(op, body)
            {
                reads.add(&self.state, path);
            }
        }
        reads.prefetch(&self.state);

        bytes.len() - frames.rest().len()
    }

    pub(super) fn buffer_input(&mut self, conn: &mut ClientConn, bytes: &[u8]) {
        let before = conn.input.len();
        conn.input.add(bytes);
        if conn.input.len() / LARGE_REQUEST_STEP_BYTES > before / LARGE_REQUEST_STEP_BYTES {
            self.submits.push(ToSequencer::LargeRequest);
        }
    }

    /// Closes a connection at shutdown. ClickHouse never resumes a session and would wait for its
    /// ephemeral nodes, so its session ends too.
    #[cold]
    fn dismiss(&mut self, conn: &mut ClientConn) {
        /// The xid with which ClickHouse closes a session.
        const CLOSE_XID: i32 = i32::MAX;
        // If the request fails, the next call closes the connection.
        if std::mem::take(&mut conn.of_keeper)
            && conn.phase == ConnPhase::Open
            && !conn.session.is_read_only()
            && self.is_writable()
        {
            self.end_session(conn, CLOSE_XID);
        } else {
            self.close(conn);
        }
    }

    /// Closes the session on the client's behalf. The response has `xid`, and ends the connection.
    pub(super) fn end_session(&mut self, conn: &mut ClientConn, xid: i32) {
        let cost = cost::of_write(&self.state, conn.session.id(), &Request::CloseSession, 0);
        self.submit(conn, xid, opcode::CLOSE_SESSION, &[], &[], cost);
    }

    /// Returns whether to keep receiving from a connection that has too many unread responses.
    ///
    /// kazoo reads nothing until it has written a whole request. If that exceeds the free space of
    /// the socket's buffers, a pause would block both sides. Shorter requests always fit.
    fn may_receive_ahead(&self, conn: &ClientConn) -> bool {
        const LONG_REQUEST_BYTES: i32 = 4 << 10;
        let bounds = &self.config.bounds;
        let unparsed_bytes = self.conns.usage().unparsed_bytes + conn.unparsed() as u64;
        if !conn.has_input_for(INPUT_SLACK_BYTES / 2)
            || conn.output.unsent() < self.output_bytes_max(conn)
            || conn.unparsed() / RECEIVE_AHEAD_FACTOR
                >= bounds.output_bytes_max.max(OUTPUT_BYTES_MAX)
            || unparsed_bytes >= self.unparsed_bytes_max() / 4
            || !self.budgets.grant().may_receive_ahead
        {
            return false;
        }
        let input = conn.input.waiting();
        let mut frames = jute::JuteReader::new(&input[..input.len().min(INPUT_SLACK_BYTES)]);
        while let Ok(len) = frames.i32() {
            if len > LONG_REQUEST_BYTES {
                return true;
            }
            let Some(rest) = frames.rest().get(len as usize..) else {
                break;
            };
            frames = jute::JuteReader::new(rest);
        }
        false
    }

    pub(super) fn may_execute(&mut self, conn: &mut ClientConn) -> bool {
        let bounds = &self.config.bounds;
        if conn.schedule.is_waiting()
            || !matches!(conn.phase, ConnPhase::Handshake | ConnPhase::Open)
            || !conn.may_execute(bounds, self.output_bytes_max(conn))
        {
            return false;
        }
        // The connection needs no wakeup: the response to a pending request resumes it.
        let own = conn.pending.len() as u64;
        let limit = self.config.requests_outstanding_max;
        if limit > 0
            && own > 0
            && own + self.conns.usage().outstanding + self.outstanding_elsewhere >= limit
        {
            return false;
        }
        if self.submits.is_full() {
            self.scheduler.wait(conn, WaitReason::Iteration);
            return false;
        }
        true
    }

    /// ZooKeeper just closes the connection; an error on the request's xid tells the client not to
    /// retry.
    fn reject_oversized_frame(&mut self, conn: &mut ClientConn, len: i32, xid: Option<i32>) {
        if let Some(xid) = xid.filter(|_| conn.pending.is_empty()) {
            response::reply(
                &mut conn.output.frames,
                xid,
                self.applied,
                Code::BAD_ARGUMENTS,
            );
        }
        let limit = self.config.bounds.frame_bytes_max;
        match other_protocol(len.to_be_bytes()).filter(|_| conn.phase == ConnPhase::Handshake) {
            Some(protocol) => self.close_at_limit(conn, ClientLimit::Frame, protocol),
            None => self.close_at_limit(
                conn,
                ClientLimit::Frame,
                format_args!("frame of {len} bytes exceeds jute.maxbuffer ({limit})"),
            ),
        }
    }
}
