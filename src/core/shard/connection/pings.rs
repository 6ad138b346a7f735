//! Answers pings out of order while a connection's requests are delayed and its client is better
//! off waiting than timing out. Clients match these responses by their xid alone.

use super::conn::{ClientConn, QueuedRequest, split_header};
use crate::conn_id::ConnId;
use crate::shard::context::ShardContext;
use falconer_wire::code::Code;
use falconer_wire::jute::JuteReader;
use falconer_wire::limits::INPUT_SLACK_BYTES;
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::zxid::Zxid;

impl ShardContext {
    /// Answers the pings of the connections that wait for a rate limit or for memory.
    pub(crate) fn answer_delayed_pings(&mut self) {
        if !self.is_writable() {
            return;
        }
        // Removing a ping copies the input, which must therefore be short.
        let may_answer = |id: &ConnId| {
            self.conns.get(*id).is_some_and(|conn| {
                conn.unparsed() <= INPUT_SLACK_BYTES && conn.output.unsent() == 0
            })
        };
        let delayed: Vec<ConnId> = self.scheduler.delayed_conns().filter(may_answer).collect();
        for id in delayed {
            self.send_to(id, |cx, conn| answer_pings(cx, conn, Zxid::ZERO));
        }
    }

    /// Returns whether a local session has waited long for a quorum. If its client timed out, it
    /// would lose the session on the next server.
    pub(crate) fn may_ping_overtake(&self, conn: &ClientConn) -> bool {
        let Some(QueuedRequest::Submitted(oldest)) = conn.pending.front() else {
            return false;
        };
        let waited_ms = self.now_us.saturating_sub(oldest.at_us) / 1000;
        waited_ms >= conn.session.timeout_ms() as u64 / 8 && self.needs_no_lease(conn)
    }

    /// Responds to a ping with the zxid `seen`, ahead of the connection's earlier requests.
    pub(crate) fn answer_ping(&mut self, conn: &mut ClientConn, xid: i32, seen: Zxid) {
        self.actions.attach_output(conn);
        response::reply(&mut conn.output.frames, xid, seen, Code::OK);
        self.metrics
            .on_response(conn, xid, opcode::PING, seen, self.now_us);
    }
}

/// Answers the pings in the input with the zxid `seen`, and removes them.
pub(crate) fn answer_pings(cx: &mut ShardContext, conn: &mut ClientConn, seen: Zxid) {
    let input = std::mem::take(&mut conn.input);
    let mut kept = 0;
    let bytes = input.waiting();
    let mut frames = JuteReader::new(input.waiting());
    while let Ok(Some(frame)) = frames.buffer() {
        if let Some((xid, opcode::PING, _)) = split_header(frame) {
            let end = bytes.len() - frames.rest().len();
            conn.input.add(&bytes[kept..end - 4 - frame.len()]);
            kept = end;
            cx.answer_ping(conn, xid, seen);
        }
    }
    if kept == 0 {
        conn.input = input
    } else {
        conn.input.add(&bytes[kept..])
    }
}
