//! Decides about a multi or multiRead above the request limit.
//!
//! Clients such as Pulsar pack unrelated requests into one. They take the error of an operation as
//! final, and send the requests singly if the connection closes. So a limit on the whole is never
//! reported as the error of an operation that would succeed alone, except to Keeper's clients.

use super::client_limit::ClientLimit;
use super::scheduler::WaitReason;
use crate::cost;
use crate::shard::connection::conn::{ClientConn, split_header};
use crate::shard::context::ShardContext;
use falconer_wire::code::Code;
use falconer_wire::limits::{FRAME_BYTES_BASIC_MAX, FRAME_BYTES_CEILING};
use falconer_wire::request::{Request, opcode};
use falconer_wire::response;
use std::iter::{once, repeat_n};

enum Rejection {
    /// The operation at `index` would be too large alone.
    Operation {
        index: usize,
        count: usize,
    },
    Whole {
        count: usize,
    },
    Malformed,
}

impl ShardContext {
    /// Returns whether the request may be executed. Otherwise rejects it, in request order.
    #[cold]
    pub(in crate::shard) fn admit_large_multi(
        &mut self,
        conn: &mut ClientConn,
        frame: &[u8],
    ) -> Result<bool, WaitReason> {
        if conn.schedule.is_size_accepted() {
            return Ok(true);
        }
        if !self.scheduler.may_decode(frame) {
            return Err(WaitReason::Iteration);
        }
        self.scheduler
            .charge(conn, frame.len() as u64 * cost::BYTE_DECODED);
        let Some(rejection) = self.rejection_of(frame) else {
            conn.schedule.on_size_accepted();
            return Ok(true);
        };
        if !conn.pending.is_empty() {
            return Err(WaitReason::Iteration);
        }
        self.reject(conn, frame, rejection);
        Ok(false)
    }

    fn rejection_of(&self, frame: &[u8]) -> Option<Rejection> {
        let Some((_, op, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        let bounds = &self.config.bounds;
        // The limit exceeds the basic one only once the ensemble's format allows that.
        let txn_bytes_max = if bounds.frame_bytes_max > FRAME_BYTES_BASIC_MAX {
            FRAME_BYTES_CEILING
        } else {
            FRAME_BYTES_BASIC_MAX
        };
        let fits = frame.len() <= txn_bytes_max;
        match Request::decode_within(op, body, self.keeper.rules.multi_ops_max) {
            Ok(Request::Multi(ops)) if ops.count > 0 => {
                let count = ops.count;
                let mut sizes = ops.frame_bytes_alone();
                match sizes.position(|bytes| bytes > bounds.frame_bytes_max) {
                    Some(index) => Some(Rejection::Operation { index, count }),
                    None if fits && !bounds.has_zookeeper_followers => None,
                    None => Some(Rejection::Whole { count }),
                }
            }
            Ok(Request::MultiRead(ops)) => (!fits).then_some(Rejection::Whole { count: ops.count }),
            _ => Some(Rejection::Malformed),
        }
    }

    fn reject(&mut self, conn: &mut ClientConn, frame: &[u8], rejection: Rejection) {
        let Some((xid, op, _)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        if op == opcode::MULTI && !matches!(rejection, Rejection::Malformed) {
            self.audit.on_denied(conn, "multiOperation");
        }
        let len = frame.len();
        let limit = self.config.bounds.frame_bytes_max;
        let why = format!("multi rejected: {len} bytes exceed jute.maxbuffer ({limit})");

        let out = &mut conn.output.frames;
        let zxid = self.applied;
        match rejection {
            Rejection::Whole { .. } if !conn.of_keeper => {
                return self.close_at_limit(conn, ClientLimit::Frame, why);
            }
            Rejection::Whole { count } if op == opcode::MULTI => {
                response::multi_refused(out, xid, zxid, blaming(0, count));
            }
            Rejection::Operation { index, count } => {
                response::multi_refused(out, xid, zxid, blaming(index, count));
            }
            Rejection::Whole { .. } | Rejection::Malformed => {
                response::reply(out, xid, zxid, Code::BAD_ARGUMENTS);
            }
        }
        self.metrics.on_limit(ClientLimit::Frame, conn.peer, || why);
        self.metrics.on_response(conn, xid, op, zxid, self.now_us);
    }
}

/// Returns the results of a failed multi. Without an error other than RuntimeInconsistency, several
/// clients would report success.
fn blaming(index: usize, count: usize) -> impl Iterator<Item = Code> {
    repeat_n(Code::OK, index)
        .chain(once(Code::BAD_ARGUMENTS))
        .chain(repeat_n(Code::RUNTIME_INCONSISTENCY, count - index - 1))
}
