//! Requests that a shard serves itself. A read runs at once, or after its connection's earlier
//! writes and when the time and memory budgets allow. It never observes a later write of its own
//! connection.

use super::long_reads::{LongRead, LongReply};
use super::reads::{AfterRead, WatchLimit};
use super::subtree_reads::PageCall;
use crate::acl::identities::Identities;
use crate::cost;
use crate::handoff::message::op::BARRIER;
use crate::shard::Shard;
use crate::shard::changes::feeds::has_feed_position;
use crate::shard::changes::readers::Readers;
use crate::shard::changes::replay::ReplayPhase;
use crate::shard::changes::watch_delivery::WatchDelivery;
use crate::shard::connection::conn::{ClientConn, ConnPhase, split_header};
use crate::shard::context::ShardContext;
use crate::shard::limits::client_limit::ClientLimit;
use crate::shard::limits::scheduler::WaitReason;
use crate::shard::monitoring::audit::DeniedReads;
use crate::shard::monitoring::metrics::ServedRequest;
use falconer_wire::code::Code;
use falconer_wire::extension::opcode::SUBTREE_PAGE;
use falconer_wire::feed::{self, FeedSelection};
use falconer_wire::limits::{LARGE_REQUEST_BYTES, SMALL_SHARE, TURN_WORK_MAX};
use falconer_wire::record::xid as xids;
use falconer_wire::request::{Request, opcode};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;
use std::rc::Rc;

/// Output may reach this multiple of `output_bytes_max` for responses that cannot be delayed.
const URGENT_OUTPUT_FACTOR: usize = 4;
/// A setWatches request longer than this is processed in chunks.
const SET_WATCHES_CHUNK_BYTES: usize = 128 << 10;

/// The components that a read needs.
pub(crate) struct LocalReads<'s> {
    cx: &'s mut ShardContext,
    delivery: &'s mut WatchDelivery,
    readers: &'s mut Readers,
}

impl LocalReads<'_> {
    pub(crate) fn on_read(
        &mut self,
        conn: &mut ClientConn,
        op: i32,
        frame: &[u8],
    ) -> Result<(), WaitReason> {
        match op {
            opcode::SET_WATCHES2 if self.readers.replays.is_enabled => {
                self.readers
                    .replay_first(self.cx, self.delivery.watches_mut(), conn, frame)?;
                self.admit_read(conn, op, frame)
                    .inspect(|()| conn.replay = ReplayPhase::NotStarted)
            }
            opcode::ADD_WATCH if self.readers.replays.is_enabled => self
                .admit_read(conn, op, frame)
                .inspect(|()| self.readers.replays.add_watcher(conn.id)),
            _ => self.admit_read(conn, op, frame),
        }
    }

    fn admit_read(
        &mut self,
        conn: &mut ClientConn,
        op: i32,
        frame: &[u8],
    ) -> Result<(), WaitReason> {
        if !self.cx.may_serve(conn, frame) || self.awaits_eviction(conn, op, frame) {
            return Err(WaitReason::Iteration);
        }
        if frame.len() > SET_WATCHES_CHUNK_BYTES && opcode::is_set_watches(op) {
            return self.set_watches_in_chunks(conn, frame);
        }
        let Some((xid, _, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        if op == opcode::PING && self.cx.may_ping_overtake(conn) {
            falconer_wire::mark!("ping overtakes the write of a local session");
            self.cx.answer_ping(conn, xid, Zxid::ZERO);
            return Ok(());
        }
        let large_bytes = self.cx.large_response_bytes(op, body);
        if let Some(bytes) = large_bytes
            && !self.cx.reserve_memory(conn, bytes)?
        {
            self.cx.reject_for_memory(conn, xid, op, bytes);
            return Ok(());
        }
        // A barrier holds reads until the leader confirms that this server has every acknowledged
        // write. Reads received in one loop iteration share a barrier, because the pipeline sees it
        // only after all of them have arrived.
        let feed_waits = FeedSelection::has_opcode(op)
            && self.readers.prepare_feed(self.cx, conn)
            && !has_feed_position(self.cx, frame);
        let needs_barrier = (self.cx.config.linearizable_reads && op != opcode::PING) || feed_waits;
        if needs_barrier
            && !conn.session.is_read_only()
            && conn.barrier_iteration != self.cx.iteration
        {
            conn.barrier_iteration = self.cx.iteration;
            self.cx.submit(conn, 0, BARRIER, &[], &[], cost::REQUEST);
        }
        self.serve_or_hold(conn, frame);
        if let Some(bytes) = large_bytes {
            self.cx.finish_large_read(conn, bytes);
        }
        Ok(())
    }

    /// Large watchers must not grow while the shards look for the largest connection.
    #[inline]
    fn awaits_eviction(&self, conn: &ClientConn, op: i32, frame: &[u8]) -> bool {
        self.cx.budgets.grant().eviction.is_some()
            && op != opcode::PING
            && (self.delivery.watches().bytes_of(conn.id) + frame.len()) as u64 > SMALL_SHARE
    }

    /// Processes a long setWatches over several loop iterations. A concurrent change is detected
    /// either by a watch that is already set, or when its path is reached.
    fn set_watches_in_chunks(
        &mut self,
        conn: &mut ClientConn,
        frame: &[u8],
    ) -> Result<(), WaitReason> {
        let Some((xid, op, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        if !conn.pending.is_empty() {
            return Err(WaitReason::Iteration);
        }
        let ids = conn.ids.clone();
        let mut denied = DeniedReads::new(self.cx.audit.is_enabled());
        let mut reads = self
            .cx
            .read_context(self.delivery.watches_mut(), conn, &ids);
        let begin = || match &Request::decode(op, body) {
            Ok(request @ (Request::SetWatches(set) | Request::SetWatches2(set)))
                if reads.too_many_watches(request).is_none() =>
            {
                Some(set.cursor())
            }
            _ => None,
        };
        let Some(mut cursor) = conn.watches_set.take().or_else(begin) else {
            // Malformed or over the watch limit: the normal path produces the error.
            self.serve_or_hold(conn, frame);
            return Ok(());
        };
        while reads.work(0) < TURN_WORK_MAX
            && let Some((list, path)) = cursor.next(body)
        {
            reads.restore_watch(
                list,
                &path,
                cursor.relative_zxid,
                &mut conn.output.frames,
                &mut denied,
            );
        }
        let work = reads.work(0);
        self.cx.audit.on_denied_reads(conn, denied);
        self.cx.scheduler.charge(conn, work);
        if work >= TURN_WORK_MAX {
            conn.watches_set = Some(cursor);
            return Err(WaitReason::Iteration);
        }
        response::reply(
            &mut conn.output.frames,
            xid,
            self.cx.state.applied(),
            Code::OK,
        );
        self.readers.replays.hold_back_zxid(conn, op, body);
        self.cx.record_read(
            conn,
            frame,
            &ids,
            self.cx.now_us,
            0,
            cursor.paths as u64 * cost::WATCH,
        );
        Ok(())
    }

    /// Serves the request at once if nothing is pending on the connection; otherwise queues it.
    pub(crate) fn serve_or_hold(&mut self, conn: &mut ClientConn, frame: &[u8]) {
        if conn.pending.is_empty() || falconer_wire::mutant!(ReadsOvertakeWrites) {
            let ids = conn.ids.clone();
            self.serve_read(conn, frame, &ids, self.cx.now_us);
        } else {
            // The connection's pending writes may enlarge the response.
            let reply_bytes = cost::held_reply_bytes(
                &self.cx.state,
                conn.session.id(),
                frame,
                conn.schedule.write_bytes_max(),
            );
            conn.hold(
                frame,
                reply_bytes + conn.ids.encoded().len(),
                self.cx.now_us,
            );
        }
    }

    fn serve_read(
        &mut self,
        conn: &mut ClientConn,
        frame: &[u8],
        ids: &Rc<Identities>,
        at_us: u64,
    ) {
        let Some((xid, op, body)) = split_header(frame) else {
            unreachable!("a held frame has its header")
        };
        if (feed::opcode::FEED..=SUBTREE_PAGE).contains(&op) {
            if op == SUBTREE_PAGE {
                return self.serve_subtree_page(conn, frame, ids, at_us);
            }
            return self.readers.serve_feed_request(
                self.cx,
                self.delivery.watches_mut(),
                conn,
                frame,
                ids,
                at_us,
            );
        }
        let before = conn.output.frames.len();
        let mut denied = DeniedReads::new(self.cx.audit.is_enabled());
        let (mut reads, keeper) =
            self.cx
                .read_context_and_profile(self.delivery.watches_mut(), conn, ids);
        let after = reads.serve(keeper, xid, op, body, &mut conn.output.frames, &mut denied);
        let reply_bytes = conn.output.frames.len() - before;
        let work = reads.work(reply_bytes);
        conn.of_keeper = reads.of_keeper;
        self.readers.replays.hold_back_zxid(conn, op, body);
        if reply_bytes > LARGE_REQUEST_BYTES {
            // The backlog is sent in chunks, so TLS makes no second copy of the response.
            conn.output.move_to_backlog();
        }
        if after != AfterRead::TooLong {
            self.cx.scheduler.charge(conn, work);
            self.cx.audit.on_denied_reads(conn, denied);
            self.cx
                .record_read(conn, frame, ids, at_us, reply_bytes, work);
        }
        match after {
            AfterRead::Open => {}
            AfterRead::TooLong => {
                self.cx.scheduler.charge(conn, self.cx.config.read_work_max);
                self.cx.long_reads.push(
                    conn,
                    frame,
                    ids.clone(),
                    (at_us, self.cx.now_us),
                    self.cx.state.clone(),
                );
            }
            AfterRead::TooLarge => self.cx.close_at_multi_read_limit(conn),
            AfterRead::Close => self.cx.close(conn),
            AfterRead::TooManyWatches(limit) => self.cx.on_watches_rejected(conn, op, limit),
        }
    }

    #[cold]
    fn serve_subtree_page(
        &mut self,
        conn: &mut ClientConn,
        frame: &[u8],
        ids: &Identities,
        at_us: u64,
    ) {
        let Some((xid, _, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        let mut denied = DeniedReads::new(self.cx.audit.is_enabled());
        let call = PageCall {
            conn: conn.id,
            ids,
            body,
            denied: &mut denied,
        };
        let zxid = self.cx.state.applied();
        let out = &mut conn.output.frames;
        let mark = response::begin_reply(out, xid, zxid, Code::OK);
        let watches = self.delivery.watches_mut();
        let page = self
            .readers
            .subtrees
            .encode_page(self.cx, watches, call, out);
        match page {
            Ok(_) => response::end_frame(out, mark),
            Err(code) => {
                out.truncate(mark);
                response::reply(out, xid, zxid, code);
            }
        }

        let reply_bytes = out.len() - mark;
        if reply_bytes > LARGE_REQUEST_BYTES {
            conn.output.move_to_backlog();
        }
        let work = page.unwrap_or(cost::REQUEST);
        self.cx.scheduler.charge(conn, work);
        self.cx.audit.on_denied_reads(conn, denied);
        self.cx
            .record_read(conn, frame, ids, at_us, reply_bytes, work);
    }

    /// Serves held requests up to the next submitted one. They must run now so that they do not
    /// observe that write. If no write follows, they can wait until the client has read its output.
    pub(crate) fn serve_held(&mut self, conn: &mut ClientConn) {
        if conn.schedule.ordered_work() > 0 && conn.is_held_next() {
            self.delivery.catch_up_urgently(self.cx, conn);
        } else if !self.delivery.try_catch_up(self.cx, conn) {
            return;
        }
        if conn.is_held_next() {
            self.serve_held_in_order(conn);
        }
    }

    #[inline(never)]
    fn serve_held_in_order(&mut self, conn: &mut ClientConn) {
        let limit = self.cx.config.bounds.output_bytes_max;
        let mut frame = Vec::new();
        loop {
            if (conn.output.unsent() >= limit || conn.output.has_placeholder())
                && conn.schedule.ordered_work() == 0
            {
                return;
            }
            if conn.is_held_next() && self.cx.close_if_output_exceeded(conn) {
                return;
            }
            let Some((ids, at_us)) = conn.next_held_into(&mut frame) else {
                return;
            };
            self.serve_read(conn, &frame, &ids, at_us);
            self.cx.close_if_exhausted(conn);
        }
    }
}

impl Shard {
    pub(crate) fn reads(&mut self) -> LocalReads<'_> {
        LocalReads {
            cx: &mut self.cx,
            delivery: &mut self.delivery,
            readers: &mut self.readers,
        }
    }

    /// Takes the next long read to run. Call at the end of every loop iteration and pass the result
    /// to [`Shard::long_reply`].
    pub fn next_long_read(&mut self) -> Option<LongRead> {
        if self.cx.long_reads.has_waiting() && self.cx.has_memory_for_long_read() {
            self.cx
                .long_reads
                .start_next(&self.cx.config, &self.cx.keeper, &self.cx.conns)
        } else {
            None
        }
    }

    pub fn long_reply(&mut self, reply: LongReply) {
        let request = self.cx.long_reads.finish();
        self.with_conn(request.conn, |shard, conn| {
            conn.memory_wait.on_long_reply();
            shard.cx.audit.on_denied_reads(conn, reply.denied);
            if conn.phase != ConnPhase::Closing && reply.after == AfterRead::TooLarge {
                shard.cx.close_at_multi_read_limit(conn);
            }
            if conn.phase != ConnPhase::Closing && !shard.cx.close_if_output_exceeded(conn) {
                let read = ServedRequest {
                    ids: &request.ids,
                    frame: &request.frame,
                    reply_bytes: reply.bytes.len(),
                    work: reply.work,
                    at_us: request.at_us,
                    begun_us: request.begun_us,
                };
                shard.cx.record_served(conn, read);
                conn.output.fill_placeholder(reply.bytes);
                shard.run(conn);
            }
        });
    }
}

impl ShardContext {
    #[cold]
    fn close_at_multi_read_limit(&mut self, conn: &mut ClientConn) {
        let limit = self.config.bounds.multi_read_bytes_max();
        let why = format_args!("the results of a multiRead exceed {limit} bytes");
        self.close_at_limit(conn, ClientLimit::Frame, why);
    }

    /// Logs a request that a watch limit has rejected. If it was restoring watches, ends the
    /// session: clients ignore that response, and would wait for events forever. After a mere
    /// disconnect they would keep their locks, and be rejected again.
    #[cold]
    fn on_watches_rejected(&mut self, conn: &mut ClientConn, op: i32, limit: WatchLimit) {
        let WatchLimit { most, what } = limit;
        if !opcode::is_set_watches(op) {
            self.metrics.on_limit(ClientLimit::Watches, conn.peer, || {
                format!("watch rejected: limit of {most} {what} reached")
            });
            return;
        }
        self.metrics.on_limit(ClientLimit::Watches, conn.peer, || {
            format!("ending session: restoring its watches would exceed {most} {what}")
        });
        if conn.session.is_read_only() {
            self.close(conn);
        } else {
            // The client has not sent this request, and ignores a response to a ping.
            self.end_session(conn, xids::PING);
        }
    }

    #[inline(always)]
    fn record_read(
        &mut self,
        conn: &mut ClientConn,
        frame: &[u8],
        ids: &Identities,
        at_us: u64,
        reply_bytes: usize,
        work: u64,
    ) {
        let read = ServedRequest {
            ids,
            frame,
            reply_bytes,
            work,
            at_us,
            begun_us: self.now_us,
        };
        self.record_served(conn, read);
    }

    #[inline(always)]
    fn record_served(&mut self, conn: &mut ClientConn, read: ServedRequest<'_>) {
        let Some((xid, op, _)) = split_header(read.frame) else {
            unreachable!("header was already parsed")
        };
        self.metrics
            .on_response(conn, xid, op, self.applied, read.at_us);
        self.metrics.sample_read(conn, read);
    }

    /// Closes the connection if its unsent responses are far above the limit. Needed before a response
    /// that cannot be delayed, because the data may have grown since the request arrived.
    fn close_if_output_exceeded(&mut self, conn: &mut ClientConn) -> bool {
        let bytes = conn
            .output
            .unsent()
            .saturating_sub(conn.output.event_bytes());
        let is_exceeded = bytes
            > self
                .config
                .bounds
                .output_bytes_max
                .saturating_mul(URGENT_OUTPUT_FACTOR);
        if is_exceeded {
            self.close_at_limit(
                conn,
                ClientLimit::Queued,
                format_args!("{bytes} bytes unread, with more reads pending between writes"),
            );
        }
        is_exceeded
    }
}
