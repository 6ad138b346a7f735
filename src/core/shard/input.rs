//! A connection's buffer of received but unexecuted bytes. Requests are consumed from the front, possibly thousands one by one, and each
//! byte is moved once on average.

use falconer_wire::limits::FRAME_BYTES_CEILING;

/// Moving more than this would stall the event loop, so capacity for the whole frame or the longest setWatches is reserved at once. Its
/// pages are only allocated on first use.
const LONG_BYTES: usize = 2 << 20;

/// Buffered input of one connection.
#[derive(Default)]
pub struct InputBuffer {
    bytes: Vec<u8>,
    /// Number of consumed bytes: always less than half of `bytes`.
    consumed: usize,
}

impl InputBuffer {
    pub fn waiting(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn add(&mut self, bytes: &[u8]) {
        if self.bytes.len() > LONG_BYTES && bytes.len() > self.bytes.spare_capacity_mut().len() {
            let frame_bytes = self.waiting().first_chunk().map_or(0, |len| u32::from_be_bytes(*len) as usize).min(FRAME_BYTES_CEILING);
            self.bytes.reserve(frame_bytes.max(8 * LONG_BYTES));
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Consumes the next `used` bytes. Frees the buffer when it becomes empty.
    pub fn advance(&mut self, used: usize) {
        self.consumed += used;
        if self.consumed == self.bytes.len() {
            *self = InputBuffer::default();
        } else if 2 * self.consumed >= self.bytes.len() {
            self.bytes.drain(..self.consumed);
            self.consumed = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_in_order_and_are_seldom_moved() {
        let mut input = InputBuffer::default();
        let all: Vec<u8> = (0..60_000u32).map(|n| n as u8).collect();
        all.chunks(1000).for_each(|chunk| input.add(chunk));
        let (mut taken, mut moves) = (Vec::new(), 0);
        while !input.is_empty() {
            let chunk = &input.waiting()[..60];
            taken.extend_from_slice(chunk);
            input.advance(60);
            moves += usize::from(input.consumed == 0);
        }
        assert!(taken == all && moves < 12 && input.bytes.capacity() == 0, "{moves}");
    }
}
