//! Requests that a shard serves itself. A read runs at once, or after its connection's earlier writes and when the time and memory budgets
//! allow. It never observes a later write of its own connection.

use super::conn::ClientConn;
use super::notices::ClientLimit;
use super::reads::{AfterRead, ReadContext, WatchLimit};
use super::shares::WaitReason;
use super::{Shard, split_header};
use crate::acl::identities::{AclResultCache, Identities};
use crate::cost;
use falconer_wire::code::Code;
use falconer_wire::limits::TURN_WORK_MAX;
use falconer_wire::request::{Request, opcode};
use falconer_wire::response;
use std::cell::Cell;
use std::rc::Rc;

/// Output may reach this multiple of `output_bytes_max` for responses that cannot be delayed.
const URGENT_OUTPUT_FACTOR: usize = 4;
/// A setWatches request longer than this is processed in chunks.
const SET_WATCHES_CHUNK_BYTES: usize = 128 << 10;

/// Response size, cost and ACL result of a read.
#[derive(Clone, Copy)]
pub(super) struct ReadOutcome {
    reply_bytes: usize,
    work: u64,
    is_forbidden: bool,
}

impl ReadOutcome {
    pub(super) fn of(reply: &[u8], work: u64) -> ReadOutcome {
        ReadOutcome { reply_bytes: reply.len(), work, is_forbidden: response::error_of(reply) == Some(Code::NO_AUTH) }
    }
}

impl Shard {
    pub(super) fn read(&mut self, conn: &mut ClientConn, op: i32, frame: &[u8]) -> Result<(), WaitReason> {
        if !self.may_serve(conn, frame) {
            return Err(WaitReason::Iteration);
        }
        if frame.len() > SET_WATCHES_CHUNK_BYTES && matches!(op, opcode::SET_WATCHES | opcode::SET_WATCHES2) {
            return self.set_watches_in_chunks(conn, frame);
        }
        if self.config.linearizable_reads && op != opcode::PING && conn.reader_heard_ms.is_none() {
            self.put_barrier(conn);
        }
        self.serve_or_hold(conn, frame);
        Ok(())
    }

    /// Processes a long setWatches over several loop iterations. A concurrent change is detected either by a watch that is already set, or
    /// when its path is reached.
    fn set_watches_in_chunks(&mut self, conn: &mut ClientConn, frame: &[u8]) -> Result<(), WaitReason> {
        let Some((xid, op, body)) = split_header(frame) else { unreachable!("header was already parsed") };
        if !conn.pending.is_empty() {
            return Err(WaitReason::Iteration);
        }
        let ids = conn.ids.clone();
        let mut reads = self.reads(conn, &ids);
        let begin = || match &Request::decode(op, body) {
            Ok(request @ (Request::SetWatches(set) | Request::SetWatches2(set))) if reads.too_many_watches(request).is_none() => {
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
            reads.set_watch(list, &path, cursor.relative_zxid, &mut conn.output);
        }
        let work = reads.work(0);
        self.charge(conn, work);
        if work >= TURN_WORK_MAX {
            conn.watches_set = Some(cursor);
            return Err(WaitReason::Iteration);
        }
        response::reply(&mut conn.output, xid, self.state.applied(), Code::OK);
        self.record_response(conn, xid, op, self.now_us);
        self.sample(conn, &ids, frame, 0, cursor.paths as u64 * cost::WATCH, self.now_us);
        Ok(())
    }

    fn reads<'a>(&'a mut self, conn: &ClientConn, ids: &'a Identities) -> ReadContext<'a> {
        ReadContext {
            state: &self.state,
            watches: &mut self.watches,
            listed: &mut self.children_cache,
            bounds: &self.config.bounds,
            auth: &self.config.auth,
            conn: conn.id,
            session: conn.session,
            ids,
            verdicts: AclResultCache::default(),
            spent: Cell::new(0),
            work_max: self.config.read_work_max,
            of_keeper: conn.of_keeper,
            membership: &self.config.membership,
        }
    }

    /// Serves the request at once if nothing is pending on the connection; otherwise queues it.
    pub(super) fn serve_or_hold(&mut self, conn: &mut ClientConn, frame: &[u8]) {
        if conn.pending.is_empty() || falconer_wire::mutant!(ReadsOvertakeWrites) {
            let ids = conn.ids.clone();
            self.serve_read(conn, frame, &ids, self.now_us);
        } else {
            // The connection's pending writes may enlarge the response.
            let reply_bytes = cost::held_reply_bytes(&self.state, conn.session, frame, conn.write_bytes_max);
            conn.hold(frame, reply_bytes + conn.ids.encoded().len(), self.now_us);
            self.stats.outstanding += 1;
        }
    }

    fn serve_read(&mut self, conn: &mut ClientConn, frame: &[u8], ids: &Rc<Identities>, at_us: u64) {
        let Some((xid, op, body)) = split_header(frame) else { unreachable!("a held frame has its header") };
        let mut reads = self.reads(conn, ids);
        let before = conn.output.len();
        let after = reads.answer(xid, op, body, &mut conn.output);
        let reply = &conn.output[before..];
        let outcome = ReadOutcome::of(reply, reads.work(reply.len()));
        conn.of_keeper = reads.of_keeper;
        if after != AfterRead::TooLong {
            self.charge(conn, outcome.work);
            self.account(conn, frame, ids, at_us, outcome);
        }
        match after {
            AfterRead::Open => {}
            AfterRead::TooLong => self.queue_long_read(conn, frame, ids.clone(), at_us),
            AfterRead::Close => self.close(conn),
            AfterRead::TooManyWatches(WatchLimit { most, what }) => {
                self.stats.watches_refused += 1;
                self.log_limit(ClientLimit::Watches, conn.peer, || format!("watch rejected: limit of {most} {what} reached"));
            }
        }
    }

    /// Records a completed read in the statistics, the audit log and the sampler.
    #[inline]
    pub(super) fn account(&mut self, conn: &mut ClientConn, frame: &[u8], ids: &Identities, at_us: u64, outcome: ReadOutcome) {
        let Some((xid, op, body)) = split_header(frame) else { unreachable!("header was already parsed") };
        self.record_response(conn, xid, op, at_us);
        if let Some(audit) = self.audit.as_mut().filter(|_| outcome.is_forbidden) {
            audit.refuses_read(conn, op, body);
        }
        self.sample(conn, ids, frame, outcome.reply_bytes, outcome.work, at_us);
    }

    /// Closes the connection if its unsent output is far above the limit. Needed before a response that cannot be delayed, because the data
    /// may have grown since the request arrived.
    pub(super) fn close_if_output_exceeded(&mut self, conn: &mut ClientConn) -> bool {
        let bytes = conn.unsent();
        let is_outgrown = bytes > self.config.bounds.output_bytes_max.saturating_mul(URGENT_OUTPUT_FACTOR);
        if is_outgrown {
            self.stats.readers_closed += 1;
            self.log_limit(ClientLimit::Queued, conn.peer, || {
                format!("closing connection: {bytes} bytes unread, with more reads pending between writes")
            });
            self.close(conn);
        }
        is_outgrown
    }

    /// Serves held requests up to the next submitted one. They must run now so that they do not observe that write. If no write follows,
    /// they can wait until the client has read its output.
    pub(super) fn serve_held(&mut self, conn: &mut ClientConn) {
        if conn.ordered_work > 0 && conn.reads_next() {
            self.catch_up_urgently(conn);
        } else if !self.try_catch_up(conn) {
            return;
        }
        let most = self.config.bounds.output_bytes_max;
        loop {
            if (conn.unsent() >= most || conn.backlog.awaits()) && conn.ordered_work == 0 {
                return;
            }
            if self.close_if_output_exceeded(conn) {
                return;
            }
            let Some((frame, ids, at_us)) = conn.next_held() else { return };
            self.stats.outstanding -= 1;
            self.serve_read(conn, &frame, &ids, at_us);
        }
    }
}
