//! The actions that a shard asks its event loop to perform. Flushes of responses go before flushes
//! of watch events, which have a budget.

use super::connection::backlog::CHUNK_BYTES;
use super::connection::conn::{ClientConn, SPARE_BYTES_MAX};
use super::connection::connection_table::ConnectionTable;
use crate::conn_id::ConnId;
use std::collections::VecDeque;

/// Connections flushed per loop iteration for watch events alone. Each costs about 10 us in the
/// kernel, which delays responses.
pub(super) const EVENT_FLUSHES_PER_ITERATION: usize = 200;
/// Sending this many bytes costs as much as flushing one more connection.
const BYTES_PER_EVENT_FLUSH: usize = 8 << 10;

/// Output buffers are kept for all flushes of one iteration. Only this many may be large.
const LARGE_SPARES_MAX: usize = 64;
const SMALL_SPARE_BYTES_MAX: usize = 1 << 10;

/// An action that the event loop must perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShardAction {
    /// The connection has output to send.
    Flush(ConnId),
    /// Send the remaining output, close the socket and call `closed`.
    Close(ConnId),
    /// Stop receiving.
    Pause(ConnId),
    /// Resume receiving.
    Resume(ConnId),
    /// Run a four-letter command with its argument, and pass the output to `four_letter_response`.
    FourLetter(ConnId, [u8; 4], Box<[u8]>),
    /// Verify the token from `kerberos_token`, and pass the result to `kerberos_step`.
    Kerberos(ConnId),
    /// Wake this other shard, which now [has a loan](super::Shard::has_loan).
    WakeShard(u16),
}

#[derive(Default)]
pub(super) struct ActionQueue {
    actions: VecDeque<ShardAction>,
    /// Connections with only watch events or backlog to send. Each has `defers_flush` set and is
    /// listed once.
    event_flushes: VecDeque<ConnId>,
    /// The part of `EVENT_FLUSHES_PER_ITERATION` that is spent.
    event_flushes_done: usize,
    spare_outputs: Vec<Vec<u8>>,
}

impl ActionQueue {
    pub(super) fn push(&mut self, action: ShardAction) {
        self.actions.push_back(action);
    }

    /// Schedules a flush if the connection needs one.
    pub(super) fn queue_flush(&mut self, conn: &mut ClientConn) {
        if !conn.wants_flush() {
            return;
        }
        if conn.output.is_urgent() {
            conn.output.on_flush_queued();
            self.push(ShardAction::Flush(conn.id));
        } else if conn.output.defer_flush() {
            self.event_flushes.push_back(conn.id);
        }
    }

    pub(super) fn pop(&mut self, conns: &mut ConnectionTable) -> Option<ShardAction> {
        self.actions
            .pop_front()
            .or_else(|| self.next_event_flush(conns))
    }

    fn next_event_flush(&mut self, conns: &mut ConnectionTable) -> Option<ShardAction> {
        while self.event_flushes_done < EVENT_FLUSHES_PER_ITERATION
            && let Some(id) = self.event_flushes.pop_front()
        {
            let Some(conn) = conns.get_mut(id) else {
                continue;
            };
            conn.output.on_deferred_flush();
            // The events may already have been sent with a response.
            if conn.wants_flush() {
                self.event_flushes_done +=
                    1 + conn.output.unsent().min(CHUNK_BYTES) / BYTES_PER_EVENT_FLUSH;
                return Some(ShardAction::Flush(id));
            }
        }
        self.event_flushes_done = 0;
        None
    }

    /// Returns the number of connections that wait for a low-priority flush.
    pub(super) fn event_flushes(&self) -> usize {
        self.event_flushes.len()
    }

    pub(super) fn has_event_flushes(&self) -> bool {
        !self.event_flushes.is_empty()
    }

    /// Keeps the buffer of a completed flush for reuse.
    pub(super) fn recycle_output(&mut self, mut buffer: Vec<u8>) {
        let bytes_max = if self.spare_outputs.len() < LARGE_SPARES_MAX {
            CHUNK_BYTES
        } else {
            SMALL_SPARE_BYTES_MAX
        };
        if self.spare_outputs.len() < EVENT_FLUSHES_PER_ITERATION && buffer.capacity() <= bytes_max
        {
            buffer.clear();
            self.spare_outputs.push(buffer);
        }
    }

    /// Gives the connection a recycled output buffer if it has none.
    pub(super) fn attach_output(&mut self, conn: &mut ClientConn) {
        if conn.output.frames.capacity() == 0 {
            conn.output.frames = self.spare_outputs.pop().unwrap_or_default();
        }
    }

    /// Takes back a large output buffer that the connection has not used.
    #[inline]
    pub(super) fn detach_output(&mut self, conn: &mut ClientConn) {
        if conn.output.frames.is_empty() && conn.output.frames.capacity() > SPARE_BYTES_MAX {
            self.recycle_output(std::mem::take(&mut conn.output.frames));
        }
    }
}
