//! A connection's buffer of received but unexecuted bytes. Requests are consumed from the front,
//! possibly thousands one by one, and each byte is moved at most once on average.

use super::backlog::CHUNK_BYTES;
use super::conn::SPARE_BYTES_MAX;
use falconer_wire::limits::FRAME_BYTES_CEILING;
use std::collections::VecDeque;

/// Moving more than this would stall the event loop, so capacity for the whole frame or the longest
/// setWatches is reserved at once. Its pages are only allocated on first use.
const LONG_BYTES: usize = 2 << 20;

/// The rest of a partial frame is reserved once the buffer then grows by at most this factor, so
/// that a false length reserves little.
const GROWTH_MAX: usize = 16;

/// Buffered input of one connection.
#[derive(Default)]
pub struct InputBuffer {
    bytes: Vec<u8>,
    /// Number of consumed bytes: fewer than all.
    consumed: usize,
}

impl InputBuffer {
    pub(crate) fn waiting(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.consumed
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns whether further bytes belong in an [`InputOverflow`]: the buffer is long, and its
    /// first frame is complete.
    pub(crate) fn is_full(&self) -> bool {
        self.len() > LONG_BYTES / 2 && self.len() >= first_frame_bytes(self.waiting())
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        if bytes.len() > self.bytes.spare_capacity_mut().len() {
            self.make_room(bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
    }

    fn make_room(&mut self, more: usize) {
        if 2 * self.consumed >= self.bytes.len() {
            self.bytes.drain(..std::mem::take(&mut self.consumed));
        }
        if more <= self.bytes.spare_capacity_mut().len() {
            return;
        }
        let frame_bytes = first_frame_bytes(self.waiting()).min(FRAME_BYTES_CEILING);
        if self.bytes.len() > LONG_BYTES {
            return self.bytes.reserve(frame_bytes.max(8 * LONG_BYTES));
        }

        // A step part of the way would only make the last one copy more.
        let wanted_bytes = frame_bytes.min(LONG_BYTES);
        let is_plausible = wanted_bytes <= GROWTH_MAX * self.len();
        self.bytes
            .reserve(more + if is_plausible { wanted_bytes } else { 0 });
    }

    /// Consumes the next `used` bytes. Frees the buffer when it becomes empty.
    pub(crate) fn advance(&mut self, used: usize) {
        self.consumed += used;
        if self.consumed == self.bytes.len() {
            *self = InputBuffer::default();
        } else if self.consumed > self.len().max(SPARE_BYTES_MAX) {
            // The start of the next request must not keep the previous one in memory.
            self.bytes = self.waiting().to_vec();
            self.consumed = 0;
        }
    }
}

/// Returns the size of the frame that starts `input`, including its length, or 0 if that is not yet
/// known.
#[inline]
pub(crate) fn first_frame_bytes(input: &[u8]) -> usize {
    input.first_chunk().map_or(0, |length| {
        length.len() + u32::from_be_bytes(*length) as usize
    })
}

/// Input that follows an [`InputBuffer`] whose requests cannot be executed yet. It is kept in
/// chunks, so that it grows without being moved and shrinks as it is consumed.
#[derive(Default)]
pub(crate) struct InputOverflow {
    chunks: VecDeque<Vec<u8>>,
    len: usize,
}

impl InputOverflow {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        let fits = |last: &Vec<u8>| last.len() + bytes.len() <= CHUNK_BYTES;
        if !self.chunks.back().is_some_and(fits) {
            self.chunks.push_back(Vec::with_capacity(CHUNK_BYTES));
        }
        let last = self.chunks.back_mut().expect("a chunk has room");
        last.extend_from_slice(bytes);
    }

    pub(crate) fn pop(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunks.pop_front()?;
        self.len -= chunk.len();
        Some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_consumed_in_order_and_rarely_moved() {
        let mut input = InputBuffer::default();
        let all: Vec<u8> = (0..60_000u32).map(|n| n as u8).collect();
        for chunk in all.chunks(1000) {
            input.add(chunk);
        }
        let mut taken = Vec::new();
        let mut moves = 0;
        for chunk in all.chunks(60) {
            taken.extend_from_slice(&input.waiting()[..60]);
            input.advance(60);
            input.add(chunk);
            moves += usize::from(input.consumed == 0);
        }
        assert!(
            taken == all && input.waiting() == all && moves < 3,
            "{moves}"
        );
        input.advance(all.len());
        assert!(input.is_empty() && input.bytes.capacity() == 0);
    }

    #[test]
    fn a_consumed_request_is_freed_although_the_next_has_begun() {
        let mut input = InputBuffer::default();
        input.add(&[0; 60_000]);
        input.add(b"next");

        input.advance(60_000);
        assert_eq!(input.waiting(), b"next");
        assert!(input.bytes.capacity() < SPARE_BYTES_MAX);
    }

    #[test]
    fn a_declared_length_reserves_only_a_multiple_of_what_has_arrived() {
        let mut input = InputBuffer::default();
        input.add(&(1u32 << 20).to_be_bytes());
        input.add(&[0; 100]);
        assert!(input.bytes.capacity() < 200);
    }

    #[test]
    fn a_long_frame_is_hardly_moved_wherever_its_first_receive_ends() {
        const FRAME_BYTES: usize = 64 << 10;
        let frame = [&(FRAME_BYTES as u32).to_be_bytes()[..], &[0; FRAME_BYTES]].concat();

        for first_bytes in [1, 100, 2000, 4096] {
            let mut input = InputBuffer::default();
            let mut moved_bytes = 0;
            let (first, rest) = frame.split_at(first_bytes);
            for part in std::iter::once(first).chain(rest.chunks(4096)) {
                let (len, capacity) = (input.len(), input.bytes.capacity());
                input.add(part);
                moved_bytes += len * usize::from(input.bytes.capacity() > capacity);
            }
            assert!(
                moved_bytes < FRAME_BYTES / 4,
                "{first_bytes}: {moved_bytes}"
            );
        }
    }
}
