//! Submits a client's writes to the sequencer, once the shard has the time, the credit and the
//! memory for them.

use crate::cost;
use crate::handoff::message::ToSequencer;
use crate::shard::config::ShardConfig;
use crate::shard::connection::conn::ClientConn;
use crate::shard::context::ShardContext;
use crate::shard::limits::scheduler::WaitReason;
use falconer_wire::jute;
use falconer_wire::limits::{LARGE_REQUEST_BYTES, REMOVE_NODES_MAX, TURN_WORK_MAX, WRITE_WORK_MAX};
use falconer_wire::request::{Request, opcode};

/// The sequencer is told of a write with this cost under Keeper's rules, which let a short request
/// delay heartbeats like a large one.
const BULK_WORK_MIN: u64 = REMOVE_NODES_MAX as u64 * cost::NODE;

pub(crate) enum WriteOutcome {
    /// The write was submitted or rejected.
    Handled,
    /// The caller serves the request like a read, which produces the error in request order.
    Malformed,
}

pub(crate) struct WriteAdmission {
    pub restore_enabled: bool,
}

impl WriteAdmission {
    pub(crate) fn new(config: &ShardConfig) -> WriteAdmission {
        WriteAdmission {
            restore_enabled: config.restore_enabled,
        }
    }

    /// Submits a write. On `Err` it has had no effect and is retried later.
    #[inline]
    pub(crate) fn on_write(
        &self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        xid: i32,
        op: i32,
        body: &[u8],
        frame: &[u8],
    ) -> Result<WriteOutcome, WaitReason> {
        if op == opcode::CLOSE_SESSION && Self::must_delay_close(cx, conn) {
            return Err(WaitReason::Iteration);
        }
        if body.len() > LARGE_REQUEST_BYTES {
            if !cx.admit_large_write(conn, xid, op, body)? {
                return Ok(WriteOutcome::Handled);
            }
            Self::stage_large_write(cx, conn, body)?;
        }

        // Check the cost from the previous attempt first, to avoid decoding a waiting request
        // repeatedly.
        let least_cost = conn.schedule.next_cost().max(body.len() as u64);
        if !cx.scheduler.may_decode(frame) || !cx.scheduler.may_submit(conn, least_cost, cx.now_us)
        {
            return Err(WaitReason::Iteration);
        }
        cx.scheduler
            .charge(conn, body.len() as u64 * cost::BYTE_DECODED);
        let Ok(request) = Request::decode_within(op, body, cx.keeper.rules.multi_ops_max) else {
            cx.submits.unstage(conn.id);
            cx.abandon_large_write(conn);
            return Ok(WriteOutcome::Malformed);
        };

        // An ACL with the `auth` scheme expands to all of the connection's identities.
        let cost = cost::of_write(
            &cx.state,
            conn.session.id(),
            &request,
            body.len() + conn.ids.encoded().len(),
        );
        let cost =
            (cost + conn.schedule.watchers_notified() as u64 * cost::EVENT).min(WRITE_WORK_MAX);
        if !cx.scheduler.try_spend(conn, cost, cx.now_us) {
            conn.schedule.set_next_cost(cost);
            return Err(WaitReason::Iteration);
        }
        if cost >= BULK_WORK_MIN && cx.keeper.rules.removed_weight_max > REMOVE_NODES_MAX {
            cx.submits.push(ToSequencer::LargeRequest);
        }

        // The response to sync repeats its path.
        let mut echo = Vec::new();
        if let Request::Sync { path } = &request {
            jute::write_string(&mut echo, path);
        }
        if cx.config.local_sessions && request.makes_ephemeral() {
            conn.session.on_ephemeral_create();
        }
        cx.submit(conn, xid, op, body, &echo, cost);
        cx.metrics.sample(conn, frame, cost);
        Ok(WriteOutcome::Handled)
    }

    /// closeSession waits for pending requests that may upgrade a local session, and for long
    /// reads, whose responses would be lost.
    fn must_delay_close(cx: &ShardContext, conn: &ClientConn) -> bool {
        /// The most work that a read takes per byte of its response.
        const WORK_PER_RESPONSE_BYTE: u64 = 16;
        let may_upgrade = cx.config.local_sessions && !conn.pending.is_empty();
        let held_work = conn.held_reply_bytes() as u64 * WORK_PER_RESPONSE_BYTE;
        may_upgrade || held_work > cx.config.read_work_max
    }

    /// Copies the next part of a large write, which takes the rest of this round.
    #[cold]
    fn stage_large_write(
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        body: &[u8],
    ) -> Result<(), WaitReason> {
        if !cx.scheduler.is_round_spent() && cx.submits.stage(conn, body) {
            cx.scheduler.charge(conn, TURN_WORK_MAX);
        }
        if cx.submits.has_staged(conn, body) {
            Ok(())
        } else {
            Err(WaitReason::Iteration)
        }
    }
}
