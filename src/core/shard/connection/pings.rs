//! Answers pings out of order while a connection's requests are delayed on purpose, so that its
//! client does not time out. Clients match these responses by their xid alone.

use super::conn::{ClientConn, split_header};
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
            cx.actions.attach_output(conn);
            response::reply(&mut conn.output.frames, xid, seen, Code::OK);
            cx.metrics
                .on_response(conn, xid, opcode::PING, seen, cx.now_us);
        }
    }
    if kept == 0 {
        conn.input = input
    } else {
        conn.input.add(&bytes[kept..])
    }
}
