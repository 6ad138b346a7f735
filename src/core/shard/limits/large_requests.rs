//! Passes a shard's writes and responses of many megabytes through the server's `memory_gate`.
//!
//! A frame passes in steps while it arrives, a write once for its copies, and a read once for its
//! response. Smaller requests and responses only need a grant from the `memory_pool`.

use super::client_limit::ClientLimit;
use super::memory_gate::Admission;
use super::scheduler::WaitReason;
use crate::conn_id::ConnId;
use crate::shard::Shard;
use crate::shard::connection::conn::{ClientConn, QueuedRequest, SPARE_BYTES_MAX};
use crate::shard::connection::input::first_frame_bytes;
use crate::shard::context::ShardContext;
use falconer_wire::code::Code;
use falconer_wire::limits::{INPUT_SLACK_BYTES, LARGE_REQUEST_BYTES};
use falconer_wire::request::keeper::decode_reads;
use falconer_wire::request::{Request, opcode};
use falconer_wire::response;
use falconer_wire::txn::Origin;

/// How long a request waits for the allocator to return freed memory.
const TIMEOUT_MS: u64 = 2000;
/// How long it waits while old versions of the tree or other connections hold memory.
const TRANSIENT_TIMEOUT_MS: u64 = 10_000;
const RETRY_MS: u64 = 10;

/// Memory that is reserved until the submitted request with this sequence number has completed.
pub(crate) struct Reservation {
    conn: ConnId,
    sequence: u32,
    bytes: u64,
}

impl Reservation {
    fn is_for_next_write(&self, conn: &ClientConn) -> bool {
        self.conn == conn.id && self.sequence == conn.next_sequence
    }

    fn is_used_by(&self, conn: &ClientConn) -> bool {
        let awaits_submission = conn.schedule.is_waiting() && self.is_for_next_write(conn);
        let mut submitted = conn.pending.iter().filter_map(submitted_sequence);
        awaits_submission || submitted.any(|sequence| sequence == self.sequence)
    }
}

fn submitted_sequence(request: &QueuedRequest) -> Option<u32> {
    match request {
        QueuedRequest::Submitted(request) => Some(request.sequence & Origin::REQUEST_NUMBERS),
        QueuedRequest::Held { .. } => None,
    }
}

impl Shard {
    /// Panics unless the gate that `shards` share holds exactly what their connections wait for or
    /// use. Call after [`Shard::resume`], which ends reservations.
    pub fn check_shared_accounts(shards: &[Shard]) {
        let mut reserved_bytes = 0;
        let mut tickets = Vec::new();
        for Shard { cx, .. } in shards {
            for held in &cx.reservations {
                let conn = cx.conns.get(held.conn);
                assert!(conn.is_some(), "a reservation has outlived its connection");
                reserved_bytes += held.bytes;
            }
            tickets.extend(cx.conns.iter().filter_map(|conn| conn.memory_wait.ticket()));
        }

        let gate = shards[0].cx.budgets.memory();
        gate.assert_invariants(reserved_bytes, &tickets);
    }
}

/// Returns whether `received` is the start of a long frame that needs memory for its rest.
///
/// The frame asks early, because what thousands of waiting connections have received adds up.
#[inline]
pub(crate) fn needs_admission(received: &[u8]) -> bool {
    received.len() > SPARE_BYTES_MAX && first_frame_bytes(received) > INPUT_SLACK_BYTES
}

impl ShardContext {
    /// Reserves the memory for the connection's next write. Returns false if it has rejected the
    /// write instead.
    #[cold]
    pub(crate) fn admit_large_write(
        &mut self,
        conn: &mut ClientConn,
        xid: i32,
        op: i32,
        body: &[u8],
    ) -> Result<bool, WaitReason> {
        if self
            .reservations
            .iter()
            .any(|held| held.is_for_next_write(conn))
        {
            return Ok(true);
        }
        // Each stage copies the write and then frees its input. A member of an ensemble keeps a
        // copy to send to the next leader, and the change feed keeps one too. A multi enters the
        // tree while it is validated, before it is copied into its batch.
        let copies = 1
            + u64::from(op == opcode::MULTI)
            + u64::from(!self.config.is_standalone)
            + u64::from(self.history.hub().is_recording());
        let bytes = copies * body.len() as u64;
        if !self.reserve_memory(conn, bytes)? {
            self.audit.on_rejected(conn, op, body, self.now_ms);
            self.reject_for_memory(conn, xid, op, bytes);
            return Ok(false);
        }
        self.reservations.push(Reservation {
            conn: conn.id,
            sequence: conn.next_sequence,
            bytes,
        });
        Ok(true)
    }

    /// Releases the reservation of a write that will not be submitted.
    pub(crate) fn abandon_large_write(&mut self, conn: &ClientConn) {
        for held in self
            .reservations
            .extract_if(.., |held| held.is_for_next_write(conn))
        {
            self.budgets.memory().release(held.bytes, self.now_ms);
        }
    }

    /// Releases the reservation of a read, at once or with the request behind which it is held.
    pub(crate) fn finish_large_read(&mut self, conn: &ClientConn, bytes: u64) {
        let last_submitted = conn.pending.iter().rev().find_map(submitted_sequence);
        match last_submitted {
            Some(sequence) => self.reservations.push(Reservation {
                conn: conn.id,
                sequence,
                bytes,
            }),
            None => self.budgets.memory().release(bytes, self.now_ms),
        }
    }

    /// Releases the reservations of completed requests and closed connections.
    pub(crate) fn release_finished_reservations(&mut self) {
        let is_finished = |held: &mut Reservation| {
            let conn = self.conns.get(held.conn);
            conn.is_none_or(|conn| !held.is_used_by(conn))
        };
        for held in self.reservations.extract_if(.., is_finished) {
            self.budgets.memory().release(held.bytes, self.now_ms);
        }
    }

    /// Pauses a connection in the middle of a long frame until there is memory for the next step.
    #[cold]
    pub(crate) fn pace_frame(&mut self, conn: &mut ClientConn, received: &[u8]) {
        let received_bytes = received.len();
        if received_bytes < conn.memory_wait.admitted_bytes() {
            return;
        }

        let frame_bytes = first_frame_bytes(received);
        if received_bytes < LARGE_REQUEST_BYTES {
            // A frame is admitted whole, and one at a time always is. Otherwise partial frames
            // could fill the memory and wait for each other.
            if self.conns.usage().admitted_frames == 0 || self.has_memory_for_frame(conn) {
                conn.memory_wait
                    .admit_frame(frame_bytes.min(LARGE_REQUEST_BYTES), self.now_us);
            } else {
                self.scheduler.wait(conn, WaitReason::Iteration);
            }
            return;
        }

        let bytes = LARGE_REQUEST_BYTES as u64;
        match self.reserve_memory(conn, bytes) {
            Ok(true) => {
                // The client decides when the bytes arrive, so they must not hold a reservation.
                self.budgets.memory().release(bytes, self.now_ms);
                conn.memory_wait
                    .extend_frame(frame_bytes.min(received_bytes + LARGE_REQUEST_BYTES));
            }
            Ok(false) => self.close_at_limit(
                conn,
                ClientLimit::Unparsed,
                "no memory is free for the rest of its request; add memory or delete nodes",
            ),
            Err(reason) => self.scheduler.wait(conn, reason),
        }
    }

    /// Returns the size of the node data in the response to a read, if that is large.
    #[inline]
    pub(crate) fn large_response_bytes(&self, op: i32, body: &[u8]) -> Option<u64> {
        if self.state.largest_object_bytes() <= LARGE_REQUEST_BYTES {
            return None;
        }
        let data_bytes = |op: Request<'_>| match op {
            Request::GetData { path, .. } => {
                self.state.find(&path).map_or(0, |node| node.data_bytes())
            }
            _ => 0,
        };
        let bytes = match op {
            opcode::GET_DATA => data_bytes(Request::decode(op, body).ok()?),
            opcode::MULTI_READ => {
                let ops = decode_reads(body).flatten();
                let bytes: usize = ops.map(data_bytes).sum();
                bytes.min(self.config.bounds.multi_read_bytes_max())
            }
            _ => 0,
        };
        (bytes > LARGE_REQUEST_BYTES).then_some(bytes as u64)
    }

    /// Reserves memory for the connection's next request. Returns false if the request must fail,
    /// which happens only after all earlier ones have completed.
    pub(crate) fn reserve_memory(
        &self,
        conn: &mut ClientConn,
        bytes: u64,
    ) -> Result<bool, WaitReason> {
        let timeout_ms = if !conn.pending.is_empty() {
            u64::MAX
        } else if self.transient_bytes() >= LARGE_REQUEST_BYTES as u64 {
            TRANSIENT_TIMEOUT_MS
        } else {
            TIMEOUT_MS
        };
        let ticket = conn.memory_wait.take_ticket();
        let gate = self.budgets.memory();
        match gate.reserve(ticket, bytes, timeout_ms, self.now_ms) {
            Admission::Granted => Ok(true),
            Admission::Rejected => Ok(false),
            Admission::Wait(ticket) => {
                conn.memory_wait.keep_ticket(ticket);
                Err(WaitReason::Until(self.now_ms + RETRY_MS))
            }
        }
    }

    pub(crate) fn reject_for_memory(
        &mut self,
        conn: &mut ClientConn,
        xid: i32,
        op: i32,
        bytes: u64,
    ) {
        self.metrics.on_refused_for_memory();
        self.metrics.on_limit(ClientLimit::Frame, conn.peer, || {
            let mib = bytes.div_ceil(1 << 20);
            format!(
                "request rejected: it needs {mib} MiB of free memory; add memory or delete nodes"
            )
        });
        response::reply(
            &mut conn.output.frames,
            xid,
            self.applied,
            Code::SYSTEM_ERROR,
        );
        self.metrics
            .on_response(conn, xid, op, self.applied, self.now_us);
    }

    /// Returns the memory that will become free without a change to the tree, apart from that of
    /// the connection that is checked out.
    fn transient_bytes(&self) -> u64 {
        let usage = self.conns.usage();
        self.state.pinned_bytes() as u64
            + usage.unparsed_bytes
            + usage.queued_bytes
            + self.budgets.buffered_elsewhere()
    }
}
