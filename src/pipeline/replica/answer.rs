//! What a shard answers by itself, now or in its turn: behind the writes of its own connection, when there is time and memory.
//! Refuses to let a read see a write behind it.

use super::super::conn::Conn;
use super::super::identities::{Identities, Verdicts};
use super::super::reads::{After, Reads, TooMany};
use super::super::work;
use super::notices::Limit;
use super::shares::Wait;
use super::{Replica, split_header};
use crate::limits::TURN_WORK_MAX;
use crate::wire::code::Code;
use crate::wire::request::{Request, opcode};
use crate::wire::response;
use std::cell::Cell;
use std::rc::Rc;

/// Answers that must not wait may be so many times as long as those that may.
const OUTGROWN: usize = 4;
/// A setWatches beyond this length is done in pieces.
const PIECE_BYTES: usize = 128 << 10;

/// What became of a read.
#[derive(Clone, Copy)]
pub(super) struct Outcome {
    reply_bytes: usize,
    work: u64,
    is_forbidden: bool,
}

impl Outcome {
    pub(super) fn of(reply: &[u8], work: u64) -> Outcome {
        Outcome { reply_bytes: reply.len(), work, is_forbidden: response::error_of(reply) == Some(Code::NO_AUTH) }
    }
}

impl Replica {
    pub(super) fn read(&mut self, conn: &mut Conn, op: i32, frame: &[u8]) -> Result<(), Wait> {
        if !self.may_answer(conn, frame) {
            return Err(Wait::Turn);
        }
        if frame.len() > PIECE_BYTES && matches!(op, opcode::SET_WATCHES | opcode::SET_WATCHES2) {
            return self.watch_in_pieces(conn, frame);
        }
        if self.config.linearizable_reads && op != opcode::PING && conn.reader_heard_ms.is_none() {
            self.put_barrier(conn);
        }
        self.local(conn, frame);
        Ok(())
    }

    /// A long setWatches takes several turns. What changes meanwhile is noticed either way: by a watch that is there already, or
    /// when its path's turn comes.
    fn watch_in_pieces(&mut self, conn: &mut Conn, frame: &[u8]) -> Result<(), Wait> {
        let Some((xid, op, body)) = split_header(frame) else { unreachable!("it was split before") };
        if !conn.pending.is_empty() {
            return Err(Wait::Turn);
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
            // It is refused.
            self.local(conn, frame);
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
            return Err(Wait::Turn);
        }
        response::reply(&mut conn.output, xid, self.state.applied(), Code::OK);
        self.answered(conn, xid, op, self.now_us);
        self.sample(conn, &ids, frame, 0, cursor.paths as u64 * work::WATCH, self.now_us);
        Ok(())
    }

    fn reads<'a>(&'a mut self, conn: &Conn, ids: &'a Identities) -> Reads<'a> {
        Reads {
            state: &self.state,
            watches: &mut self.watches,
            listed: &mut self.listed,
            bounds: &self.config.bounds,
            auth: &self.config.auth,
            conn: conn.id,
            session: conn.session,
            ids,
            verdicts: Verdicts::default(),
            spent: Cell::new(0),
            work_max: self.config.read_work_max,
            of_keeper: conn.of_keeper,
            membership: &self.config.membership,
        }
    }

    /// Answers now if nothing waits before it, else in its turn.
    pub(super) fn local(&mut self, conn: &mut Conn, frame: &[u8]) {
        if conn.pending.is_empty() || crate::mutant!(ReadsOvertakeWrites) {
            let ids = conn.ids.clone();
            self.answer(conn, frame, &ids, self.now_us);
        } else {
            // What is read may be what its own writes are about to make of it.
            let reply_bytes = work::held_reply_bytes(&self.state, conn.session, frame, conn.write_bytes_max);
            conn.hold(frame, reply_bytes + conn.ids.encoded().len(), self.now_us);
            self.figures.outstanding += 1;
        }
    }

    fn answer(&mut self, conn: &mut Conn, frame: &[u8], ids: &Rc<Identities>, at_us: u64) {
        let Some((xid, op, body)) = split_header(frame) else { unreachable!("a held frame has its header") };
        let mut reads = self.reads(conn, ids);
        let before = conn.output.len();
        let after = reads.answer(xid, op, body, &mut conn.output);
        let reply = &conn.output[before..];
        let outcome = Outcome::of(reply, reads.work(reply.len()));
        conn.of_keeper = reads.of_keeper;
        if after != After::TooLong {
            self.charge(conn, outcome.work);
            self.account(conn, frame, ids, at_us, outcome);
        }
        match after {
            After::Open => {}
            After::TooLong => self.answer_elsewhere(conn, frame, ids.clone(), at_us),
            After::Close => self.close(conn),
            After::TooManyWatches(TooMany { most, what }) => {
                self.figures.watches_refused += 1;
                self.notice(Limit::Watches, conn.peer, || format!("a watch refused: there are {most} {what} already"));
            }
        }
    }

    /// What operators hear of a read that is answered.
    #[inline]
    pub(super) fn account(&mut self, conn: &mut Conn, frame: &[u8], ids: &Identities, at_us: u64, outcome: Outcome) {
        let Some((xid, op, body)) = split_header(frame) else { unreachable!("it was split before") };
        self.answered(conn, xid, op, at_us);
        if let Some(audit) = self.audit.as_mut().filter(|_| outcome.is_forbidden) {
            audit.refuses_read(conn, op, body);
        }
        self.sample(conn, ids, frame, outcome.reply_bytes, outcome.work, at_us);
    }

    /// Before one more answer that cannot wait: what the connection reads may have grown since it asked.
    pub(super) fn close_if_outgrown(&mut self, conn: &mut Conn) -> bool {
        let bytes = conn.unsent();
        let is_outgrown = bytes > self.config.bounds.output_bytes_max.saturating_mul(OUTGROWN);
        if is_outgrown {
            self.figures.readers_closed += 1;
            self.notice(Limit::Queued, conn.peer, || format!("has not read {bytes} bytes, and waits for more between writes, closed"));
            self.close(conn);
        }
        is_outgrown
    }

    /// Answers held requests up to the next submit: now, so that they see no write behind them. Where there is none they can
    /// wait until the client has read what it has.
    pub(super) fn answer_held(&mut self, conn: &mut Conn) {
        if conn.ordered_work > 0 && conn.reads_next() {
            self.catch_up_urgently(conn);
        } else if !self.catches_up(conn) {
            return;
        }
        let most = self.config.bounds.output_bytes_max;
        loop {
            if (conn.unsent() >= most || conn.backlog.awaits()) && conn.ordered_work == 0 {
                return;
            }
            if self.close_if_outgrown(conn) {
                return;
            }
            let Some((frame, ids, at_us)) = conn.next_held() else { return };
            self.figures.outstanding -= 1;
            self.answer(conn, &frame, &ids, at_us);
        }
    }
}
