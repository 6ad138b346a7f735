//! The buffers of applied batches, which are reused because a new buffer must be zeroed.

use falconer_wire::aligned::AlignedBuf;
use falconer_wire::limits::{BATCH_BYTES_POOLED, BLOCK_BYTES, SMALL_BATCH_BYTES_MAX};

const POOLED_MAX: usize = 16;
/// A shard that wakes up releases up to this many small batches at once.
const BLOCKS_MAX: usize = 128;

#[derive(Default)]
pub(super) struct Spares {
    /// Buffers of [`BATCH_BYTES_POOLED`].
    pooled: Vec<AlignedBuf>,
    /// Buffers of [`BLOCK_BYTES`].
    blocks: Vec<AlignedBuf>,
}

impl Spares {
    /// Returns a buffer for a frame of `bytes`. That of a small batch is no larger than its frame.
    pub(super) fn take(&mut self, bytes: usize) -> AlignedBuf {
        let spare = if bytes == BLOCK_BYTES {
            self.blocks.pop()
        } else if SMALL_BATCH_BYTES_MAX < bytes && bytes <= BATCH_BYTES_POOLED {
            self.pooled.pop()
        } else {
            None
        };
        spare.unwrap_or_else(|| AlignedBuf::with_capacity(bytes))
    }

    pub(super) fn put(&mut self, buffer: AlignedBuf) {
        match buffer.len() {
            BLOCK_BYTES if self.blocks.len() < BLOCKS_MAX => self.blocks.push(buffer),
            BATCH_BYTES_POOLED if self.pooled.len() < POOLED_MAX => self.pooled.push(buffer),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(bytes: usize) -> AlignedBuf {
        let mut buffer = AlignedBuf::with_capacity(bytes);
        buffer[0] = 1;
        buffer
    }

    #[test]
    fn a_bounded_number_of_buffers_is_reused() {
        for (bytes, max) in [(BLOCK_BYTES, BLOCKS_MAX), (BATCH_BYTES_POOLED, POOLED_MAX)] {
            let mut spares = Spares::default();
            for _ in 0..2 * max {
                spares.put(used(bytes));
            }
            let reused = (0..2 * max).filter(|_| spares.take(bytes)[0] == 1);
            assert_eq!(reused.count(), max);
        }
    }

    #[test]
    fn small_and_oversized_batches_get_no_pooled_buffer() {
        let mut spares = Spares::default();
        spares.put(used(BATCH_BYTES_POOLED));
        for bytes in [BLOCK_BYTES, SMALL_BATCH_BYTES_MAX, 2 * BATCH_BYTES_POOLED] {
            assert_eq!(spares.take(bytes).len(), bytes);
        }
    }
}
