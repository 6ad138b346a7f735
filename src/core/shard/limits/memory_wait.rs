//! Where one connection's next request stands in its wait for memory.

use super::memory_gate::Ticket;

/// A long frame first waits, and is then admitted. Any request can become overdue while it waits.
/// All of this ends when the request is executed.
#[derive(Default)]
pub(crate) struct MemoryWait {
    /// The request's place in the queue of the `memory_gate`.
    ticket: Option<Ticket>,
    /// When the long frame first asked for memory.
    frame_since_ms: Option<u64>,
    /// How much of the frame may arrive before it needs memory again.
    admitted_bytes: usize,
    /// When the last long frame was admitted.
    admitted_us: u64,
    overdue_ms: Option<u64>,
}

impl MemoryWait {
    /// Notes that a long frame asks for memory. Returns when it first did.
    pub(crate) fn on_frame_asks(&mut self, now_ms: u64) -> u64 {
        *self.frame_since_ms.get_or_insert(now_ms)
    }

    pub(crate) fn admit_frame(&mut self, bytes: usize, now_us: u64) {
        self.admitted_bytes = bytes;
        self.admitted_us = now_us;
    }

    /// Lets an admitted frame grow to `bytes`.
    pub(crate) fn extend_frame(&mut self, bytes: usize) {
        self.admitted_bytes = bytes;
    }

    #[inline]
    pub(crate) fn admitted_bytes(&self) -> usize {
        self.admitted_bytes
    }

    pub(crate) fn admitted_us(&self) -> u64 {
        self.admitted_us
    }

    pub(crate) fn is_frame_waiting(&self) -> bool {
        self.frame_since_ms.is_some() && self.admitted_bytes == 0
    }

    /// Notes that the request finds no memory. Returns when it is overdue, which the first call sets.
    pub(crate) fn on_shortage(&mut self, overdue_ms: u64) -> u64 {
        *self.overdue_ms.get_or_insert(overdue_ms)
    }

    #[inline]
    pub(crate) fn has_deadline(&self) -> bool {
        self.overdue_ms.is_some()
    }

    pub(crate) fn postpone(&mut self, overdue_ms: u64) {
        self.overdue_ms = Some(overdue_ms);
    }

    /// Ends the wait of a long read. The frame behind it may already be admitted.
    pub(crate) fn on_long_reply(&mut self) {
        self.overdue_ms = None;
    }

    pub(crate) fn ticket(&self) -> Option<Ticket> {
        self.ticket
    }

    pub(crate) fn take_ticket(&mut self) -> Option<Ticket> {
        self.ticket.take()
    }

    pub(crate) fn keep_ticket(&mut self, ticket: Ticket) {
        self.ticket = Some(ticket);
    }

    /// Ends the wait of a request that is executed or discarded.
    #[inline]
    pub(crate) fn end(&mut self) {
        self.frame_since_ms = None;
        self.admitted_bytes = 0;
        self.overdue_ms = None;
    }
}
