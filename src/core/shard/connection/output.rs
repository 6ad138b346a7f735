//! The output of one connection, from the encoding of a frame until the socket has accepted it.
//!
//! Bytes leave in this order: those in flight, the backlog, the newest frames. At most one send is
//! in flight, and at most one flush is queued.

use super::backlog::{CHUNK_BYTES, OutputBacklog, OutputPart};
use falconer_wire::limits::TURN_WORK_MAX;

/// Returns the memory to reserve if `count` more responses of this size are expected.
pub(crate) fn burst_bytes(count: usize, response_bytes: usize) -> usize {
    /// The guess may be wrong, and unused capacity does not count as the connection's memory.
    const RESPONSES_MAX: usize = 16;

    ((count.min(RESPONSES_MAX) + 1) * response_bytes).min(TURN_WORK_MAX as usize)
}

#[derive(Default)]
pub struct ConnOutput {
    /// The newest frames. Responses are encoded straight into this buffer.
    pub frames: Vec<u8>,
    backlog: OutputBacklog,
    /// Bytes of watch events in `backlog` and `frames`. Limited separately, because pausing the
    /// connection does not stop events.
    event_bytes: usize,
    /// Bytes of responses waiting for earlier watch events.
    withheld_bytes: usize,
    /// Bytes handed to the socket and not yet reported as sent.
    in_flight: usize,
    flush_queued: bool,
    /// Queued for a low-priority flush of watch events or a backlog chunk.
    defers_flush: bool,
    /// Closed without sending the remaining output.
    is_aborted: bool,
    /// When the last send completed.
    sent_ms: u64,
}

impl ConnOutput {
    pub(crate) fn event_bytes(&self) -> usize {
        self.event_bytes
    }

    pub(crate) fn withheld_bytes(&self) -> usize {
        self.withheld_bytes
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    pub(super) fn sent_ms(&self) -> u64 {
        self.sent_ms
    }

    /// Returns whether a response that is computed in the background has its place in the output.
    pub(crate) fn has_placeholder(&self) -> bool {
        self.backlog.has_placeholder()
    }

    /// Puts a response in the place that was kept for it.
    pub(crate) fn fill_placeholder(&mut self, response: Vec<u8>) {
        self.backlog.fill(response);
    }

    /// Moves the newest frames to the backlog, to be sent in chunks.
    pub(crate) fn move_to_backlog(&mut self) {
        self.backlog.push(Some(std::mem::take(&mut self.frames)));
    }

    /// Counts a response that waits for earlier watch events, until [`ConnOutput::release`].
    pub(crate) fn withhold(&mut self, response_bytes: usize) {
        self.withheld_bytes += response_bytes;
    }

    /// Gives up the responses that are not ready, and whatever follows them.
    pub(super) fn drop_unfinished(&mut self) {
        self.withheld_bytes = 0;
        if self.backlog.has_placeholder() {
            self.backlog.truncate_at_placeholder();
            self.frames = Vec::new();
        }
    }

    /// Returns whether there is output to send now and no flush is queued or in flight.
    pub(super) fn wants_flush(&self) -> bool {
        let has_output = if self.backlog.is_empty() {
            !self.frames.is_empty()
        } else {
            self.backlog.is_ready()
        };
        has_output && self.in_flight == 0 && !self.flush_queued
    }

    /// Returns whether the next send has a response, and not only watch events or a backlog chunk.
    pub(crate) fn is_urgent(&self) -> bool {
        self.backlog.is_empty() && self.event_bytes < self.frames.len()
    }

    pub(crate) fn on_flush_queued(&mut self) {
        self.flush_queued = true;
    }

    /// Records that a queued flush has sent nothing.
    pub(super) fn on_flush_skipped(&mut self) {
        self.flush_queued = false;
    }

    /// Marks the output for a low-priority flush. Returns false if it was marked already.
    pub(crate) fn defer_flush(&mut self) -> bool {
        !std::mem::replace(&mut self.defers_flush, true)
    }

    pub(crate) fn on_deferred_flush(&mut self) {
        self.defers_flush = false;
    }

    /// Records that the socket has accepted the bytes in flight.
    pub(super) fn on_sent(&mut self, now_ms: u64) {
        self.in_flight = 0;
        self.sent_ms = now_ms;
    }

    /// Returns the bytes that the socket has yet to accept, including those in flight.
    pub fn unsent(&self) -> usize {
        self.backlog.bytes() + self.frames.len() + self.in_flight
    }

    /// Makes room for `count` more responses of this size. A buffer that grows by doubling would
    /// copy each of them twice more.
    #[cold]
    pub(crate) fn reserve(&mut self, count: usize, response_bytes: usize) {
        // The last response must not find the buffer just too short.
        let spare_bytes = self.frames.capacity() - self.frames.len();
        if count == 0 || spare_bytes >= 2 * response_bytes {
            return;
        }

        // Growing copies the unused capacity too, which then stays resident if the guess is wrong.
        if spare_bytes > self.frames.len() / 8 {
            return;
        }
        self.frames.reserve(burst_bytes(count, response_bytes));
    }

    /// Appends a part after all existing output, without copying it.
    pub(crate) fn append(&mut self, part: OutputPart) {
        self.move_to_backlog();
        self.backlog.push(part);
    }

    /// Appends a watch event. Large bursts move to the backlog, to be sent in chunks.
    pub(crate) fn add_event(&mut self, frame: &[u8]) {
        if self.frames.len() + frame.len() > CHUNK_BYTES {
            self.move_to_backlog();
        }
        self.frames.extend_from_slice(frame);
        self.event_bytes += frame.len();
    }

    /// Like [`ConnOutput::add_event`], but takes the frame's buffer if the output would otherwise
    /// need as large a one.
    pub(crate) fn move_event(&mut self, frame: &mut Vec<u8>) {
        let bytes = self.frames.len() + frame.len();
        if bytes <= self.frames.capacity()
            || !(frame.capacity() / 4..=frame.capacity().min(CHUNK_BYTES)).contains(&bytes)
        {
            return self.add_event(frame);
        }
        self.event_bytes += frame.len();
        frame.splice(..0, self.frames.drain(..));
        self.frames = std::mem::take(frame);
    }

    /// Appends a withheld response to the output.
    pub(crate) fn release(&mut self, reply: &[u8]) {
        self.withheld_bytes -= reply.len();
        self.frames.extend_from_slice(reply);
    }

    /// Discards the output of a closing connection, including its send in flight.
    pub(crate) fn abort(&mut self) {
        self.is_aborted = true;
        self.discard();
    }

    pub(crate) fn discard(&mut self) {
        self.backlog = OutputBacklog::default();
        self.frames = Vec::new();
    }

    /// Takes the next bytes to send and marks them as in flight.
    #[inline]
    pub(super) fn take(&mut self) -> Vec<u8> {
        let output = if self.backlog.is_empty() {
            std::mem::take(&mut self.frames)
        } else {
            self.backlog.take()
        };
        self.flush_queued = false;
        self.in_flight = output.len();
        self.event_bytes = self.event_bytes.saturating_sub(output.len());
        output
    }
}
