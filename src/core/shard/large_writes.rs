//! Keeps writes of many megabytes within the server's memory.
//!
//! Such a write is copied several times on its way into the tree, which no fixed share could cover on a small server. It therefore reserves
//! that memory from what the tree leaves. It waits while other large writes hold the memory, and is rejected if there is not enough.

use super::Shard;
use super::client_limit::ClientLimit;
use super::conn::{ClientConn, QueuedRequest};
use super::scheduler::WaitReason;
use crate::conn_id::ConnId;
use falconer_wire::code::Code;
use falconer_wire::limits::OUTPUT_BYTES_MAX;
use falconer_wire::response;
use falconer_wire::txn::Origin;

/// The peak memory of a write in halves of its size: two copies exist at a time, and the allocator wastes some. The change feed adds the
/// new and the previous value, and still has the record of the last write.
const HALVES: u64 = 5;
const RECORDED_HALVES: u64 = 9;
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
}

impl Reservation {
    fn is_used_by(&self, conn: &ClientConn) -> bool {
        let is_own = |request: &QueuedRequest| matches!(request, QueuedRequest::Submitted(write) if write.sequence & Origin::REQUEST_NUMBERS == self.sequence);
        conn.waits && conn.next_sequence == self.sequence || conn.pending.iter().any(is_own)
    }
}

/// The reservations of one shard's connections.
#[derive(Default)]
pub(super) struct LargeWrites(Vec<Reservation>);

impl Shard {
    /// Returns the memory that the tree leaves for large requests and responses.
    fn spare_bytes(&self) -> u64 {
        self.budgets.memory_bytes().saturating_sub(self.state.data_bytes() + self.state.node_count() as u64 * NODE_BYTES)
    }

    /// Returns what the buffers of the other connections leave of that. `conn` must be checked out.
    fn unbuffered_bytes(&self) -> u64 {
        let usage = self.conns.usage();
        self.spare_bytes().saturating_sub(usage.unparsed_bytes + usage.queued_bytes + self.budgets.buffered_elsewhere())
    }

    /// Pauses a connection in the middle of a large frame, if the writes in progress need the memory that the rest would take.
    #[cold]
    pub(super) fn pace_large_frame(&mut self, conn: &mut ClientConn, partial: &[u8]) {
        let frame_bytes = partial.first_chunk().map_or(0, |len| u32::from_be_bytes(*len).into());
        // A malformed write was never submitted, and this frame must not be taken for it.
        let is_unused = |held: &&mut Reservation| held.conn == conn.id && held.sequence == conn.next_sequence;
        self.large_writes.0.iter_mut().filter(is_unused).for_each(|held| held.sequence = Origin::NO_REQUEST);
        let reserved_bytes = self.budgets.reserved_bytes();
        if reserved_bytes > 0 && reserved_bytes + frame_bytes > self.unbuffered_bytes() {
            self.scheduler.wait(conn, WaitReason::Until(self.now_ms + RETRY_MS));
        }
    }

    /// Reserves the memory for the connection's next write. Returns false if it has rejected the write instead.
    #[cold]
    pub(super) fn admit_large_write(&mut self, conn: &mut ClientConn, xid: i32, op: i32, body: &[u8]) -> Result<bool, WaitReason> {
        let (sequence, spare_bytes) = (conn.next_sequence, self.unbuffered_bytes());
        if self.large_writes.0.iter().any(|held| held.conn == conn.id && held.sequence == sequence) {
            return Ok(true);
        }
        let bytes = body.len() as u64 * if self.history.hub().is_recording() { RECORDED_HALVES } else { HALVES } / 2;
        match self.budgets.reserve(bytes, spare_bytes) {
            Ok(()) => {
                self.large_writes.0.push(Reservation { conn: conn.id, sequence, bytes, used_ms: self.now_ms });
                return Ok(true);
            }
            // The rejection must also follow the responses to earlier requests.
            Err(reserved_bytes) if reserved_bytes > 0 || !conn.pending.is_empty() => return Err(WaitReason::Until(self.now_ms + RETRY_MS)),
            Err(_) => {}
        }
        let (needed, spare) = (bytes >> 20, spare_bytes >> 20);
        let message = || format!("write rejected: it needs {needed} MiB of memory, but {spare} are free; add memory or delete nodes");
        self.metrics.on_limit(ClientLimit::Frame, conn.peer, message);
        self.audit.on_rejected(conn, op, body, self.now_ms);
        response::reply(&mut conn.output, xid, self.applied, Code::SYSTEM_ERROR);
        self.metrics.on_response(conn, xid, op, self.applied, self.now_us);
        Ok(false)
    }

    /// Releases the reservations of finished writes, and keeps unread responses within the memory that the tree leaves.
    pub(super) fn tick_large_writes(&mut self) {
        let Shard { large_writes, conns, budgets, now_ms, .. } = self;
        for held in large_writes.0.iter_mut().filter(|held| conns.get(held.conn).is_some_and(|conn| held.is_used_by(conn))) {
            held.used_ms = *now_ms;
        }
        large_writes.0.extract_if(.., |held| *now_ms >= held.used_ms + RELEASE_DELAY_MS).for_each(|held| budgets.release(held.bytes));
        // The limit on unread responses can be exceeded by one.
        let queued_bytes_max = self.spare_bytes().saturating_sub(self.config.bounds.frame_bytes_max as u64).max(OUTPUT_BYTES_MAX as u64);
        if self.budgets.queued.cap(queued_bytes_max) {
            self.apply_budgets();
        }
    }
}
