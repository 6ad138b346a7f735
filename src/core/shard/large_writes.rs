//! Keeps writes of many megabytes within the server's memory.
//!
//! Such a write is copied several times on its way into the tree, which no fixed share could cover
//! on a small server. It therefore reserves that memory from what the tree leaves. It waits while
//! other large writes hold the memory, and is rejected if there is not enough. For some time
//! afterwards, large responses also wait for free memory.

use super::client_limit::ClientLimit;
use super::conn::{ClientConn, QueuedRequest};
use super::context::ShardContext;
use super::scheduler::WaitReason;
use super::submits::STAGED_BYTES_MIN;
use crate::conn_id::ConnId;
use crate::cost;
use falconer_wire::code::Code;
use falconer_wire::limits::{GATHERED_BYTES_MAX, OUTPUT_BYTES_MAX};
use falconer_wire::response;
use falconer_wire::txn::Origin;

/// The peak memory of a write as a multiple of its size. Two copies exist at a time, and a snapshot
/// that it triggers makes two more.
const COPIES: u64 = 4;
/// The change feed adds one.
const RECORDED_COPIES: u64 = 5;
/// How long a write waits for the process to free memory that no budget counts, such as a running
/// snapshot's.
const RESIDENT_WAIT_MS: u64 = 10_000;
/// Time after the response in which the last copies and the node's old version are freed.
const RELEASE_DELAY_MS: u64 = 200;
const RETRY_MS: u64 = 10;
/// Memory of a node without its data.
const NODE_BYTES: u64 = 128;

struct Reservation {
    conn: ConnId,
    sequence: u32,
    bytes: u64,
    /// The last time at which the write was known to be in progress.
    used_ms: u64,
    /// Set until the process has had the memory free.
    waits_until_ms: Option<u64>,
}

impl Reservation {
    fn is_used_by(&self, conn: &ClientConn) -> bool {
        let is_own = |request: &QueuedRequest| match request {
            QueuedRequest::Submitted(write) => {
                write.sequence & Origin::REQUEST_NUMBERS == self.sequence
            }
            QueuedRequest::Held { .. } => false,
        };
        conn.waits && conn.next_sequence == self.sequence || conn.pending.iter().any(is_own)
    }
}

/// The reservations of one shard's connections.
#[derive(Default)]
pub(super) struct LargeWrites(Vec<Reservation>);

impl LargeWrites {
    /// Lets the reservation of a write that will not be submitted expire, so that the connection's
    /// next write is not taken for it.
    fn abandon(&mut self, conn: &ClientConn) {
        let unused = self
            .0
            .iter_mut()
            .filter(|held| held.conn == conn.id && held.sequence == conn.next_sequence);
        unused.for_each(|held| held.sequence = Origin::NO_REQUEST);
    }

    /// Pauses a connection in the middle of a large frame, if the writes in progress need the
    /// memory that the rest would take.
    #[cold]
    pub(super) fn pace_frame(
        &mut self,
        ctx: &mut ShardContext,
        conn: &mut ClientConn,
        partial: &[u8],
    ) {
        let frame_bytes = partial
            .first_chunk()
            .map_or(0, |len| u32::from_be_bytes(*len).into());
        // The previous frame may have been a malformed write.
        self.abandon(conn);
        let reserved_bytes = ctx.budgets.reserved_bytes();
        if reserved_bytes > 0 && reserved_bytes + frame_bytes > ctx.unbuffered_bytes() {
            ctx.scheduler
                .wait(conn, WaitReason::Until(ctx.now_ms + RETRY_MS));
        }
    }

    /// Reserves the memory for the connection's next write. Returns false if it has rejected the
    /// write instead.
    #[cold]
    pub(super) fn admit(
        &mut self,
        ctx: &mut ShardContext,
        conn: &mut ClientConn,
        xid: i32,
        op: i32,
        body: &[u8],
    ) -> Result<bool, WaitReason> {
        let (sequence, spare_bytes, retry) = (
            conn.next_sequence,
            ctx.unbuffered_bytes(),
            WaitReason::Until(ctx.now_ms + RETRY_MS),
        );
        let bytes = body.len() as u64
            * if ctx.history.hub().is_recording() {
                RECORDED_COPIES
            } else {
                COPIES
            };
        let is_own = |held: &Reservation| held.conn == conn.id && held.sequence == sequence;
        if !self.0.iter().any(is_own) {
            match ctx.budgets.reserve(bytes, spare_bytes) {
                Ok(()) => {
                    let waits_until_ms = Some(ctx.now_ms + RESIDENT_WAIT_MS);
                    self.0.push(Reservation {
                        conn: conn.id,
                        sequence,
                        bytes,
                        used_ms: ctx.now_ms,
                        waits_until_ms,
                    });
                }
                Err(0) => {}
                Err(_) => return Err(retry),
            }
        }
        if let Some(held) = self.0.iter_mut().find(|held| is_own(held)) {
            // The request itself is resident already, and the rest is not needed at once.
            held.waits_until_ms
                .take_if(|_| ctx.budgets.has_free(bytes / 2));
            match held.waits_until_ms {
                None => {
                    ctx.budgets.pace_reads_until(ctx.now_ms + RESIDENT_WAIT_MS);
                    return Ok(true);
                }
                Some(until_ms) if ctx.now_ms < until_ms => return Err(retry),
                Some(_) => {}
            }
        }
        // The rejection must follow the responses to earlier requests.
        if !conn.pending.is_empty() {
            return Err(retry);
        }
        self.abandon(conn);
        let message = || {
            format!(
                "write rejected: it needs {} MiB of free memory; add memory or delete nodes",
                bytes >> 20
            )
        };
        ctx.metrics.on_limit(ClientLimit::Frame, conn.peer, message);
        ctx.audit.on_rejected(conn, op, body, ctx.now_ms);
        response::reply(&mut conn.output, xid, ctx.applied, Code::SYSTEM_ERROR);
        ctx.metrics
            .on_response(conn, xid, op, ctx.applied, ctx.now_us);
        Ok(false)
    }

    /// Releases the reservations of finished writes, and keeps unread responses within the memory
    /// that the tree leaves.
    pub(super) fn tick(&mut self, ctx: &mut ShardContext) {
        let ShardContext {
            conns,
            budgets,
            now_ms,
            ..
        } = ctx;
        for held in self.0.iter_mut().filter(|held| {
            conns
                .get(held.conn)
                .is_some_and(|conn| held.is_used_by(conn))
        }) {
            held.used_ms = *now_ms;
        }
        self.0
            .extract_if(.., |held| *now_ms >= held.used_ms + RELEASE_DELAY_MS)
            .for_each(|held| budgets.release(held.bytes));
        // The other half is for the responses that exceed the limit, and for requests.
        if ctx
            .budgets
            .queued
            .cap((ctx.spare_bytes() / 2).max(OUTPUT_BYTES_MAX as u64))
        {
            ctx.apply_budgets();
        }
    }
}

impl ShardContext {
    /// Delays a large response while the copies of recent large writes, or the snapshot that they
    /// triggered, hold the memory for it.
    #[inline]
    pub(super) fn pace_large_read(
        &self,
        conn: &ClientConn,
        frame: &[u8],
    ) -> Result<(), WaitReason> {
        let frame_bytes_max = self.config.bounds.frame_bytes_max;
        if frame_bytes_max <= STAGED_BYTES_MIN || self.now_ms >= self.budgets.reads_paced_until_ms()
        {
            return Ok(());
        }
        if !self.scheduler.may_decode(frame) {
            return Err(WaitReason::Iteration);
        }
        let bytes = match cost::held_reply_bytes(&self.state, conn.session, frame, 0) {
            ..=STAGED_BYTES_MIN => return Ok(()),
            // The estimate stops there.
            GATHERED_BYTES_MAX.. => frame_bytes_max.max(GATHERED_BYTES_MAX),
            bytes => bytes,
        };
        // A held read would take the memory later. The second half is for other shards, and for a
        // snapshot that has yet to start.
        let may_serve = conn.pending.is_empty() && self.budgets.has_free(2 * bytes as u64);
        if may_serve {
            Ok(())
        } else {
            Err(WaitReason::Until(self.now_ms + RETRY_MS))
        }
    }

    /// Returns the memory that the tree leaves for large requests and responses.
    fn spare_bytes(&self) -> u64 {
        self.budgets
            .memory_bytes()
            .saturating_sub(self.state.data_bytes() + self.state.node_count() as u64 * NODE_BYTES)
    }

    /// Returns what the buffers of the other connections leave of that. `conn` must be checked out.
    fn unbuffered_bytes(&self) -> u64 {
        let usage = self.conns.usage();
        self.spare_bytes().saturating_sub(
            usage.unparsed_bytes + usage.queued_bytes + self.budgets.buffered_elsewhere(),
        )
    }
}
