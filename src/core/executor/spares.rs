//! The buffers of applied batches, which are reused because a new buffer must be zeroed.

use falconer_wire::aligned::AlignedBuf;
use falconer_wire::limits::{BATCH_BYTES_POOLED, BLOCK_BYTES, SMALL_BATCH_BYTES_MAX};
use std::sync::{Arc, Mutex, MutexGuard};

const POOLED_MAX: usize = 16;
/// A shard that wakes up releases up to this many small batches at once.
const BLOCKS_MAX: usize = 128;

/// Shared by the pipeline, which returns buffers, and the executor, which may be on another thread.
#[derive(Clone, Default)]
pub(crate) struct SpareBuffers(Arc<Mutex<Spares>>);

#[derive(Default)]
struct Spares {
    /// Buffers of [`BATCH_BYTES_POOLED`].
    pooled: Vec<AlignedBuf>,
    /// Buffers of [`BLOCK_BYTES`].
    blocks: Vec<AlignedBuf>,
}

impl SpareBuffers {
    fn lock(&self) -> MutexGuard<'_, Spares> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns a buffer for a frame of `bytes`. That of a small batch is no larger than its frame.
    pub(crate) fn take(&self, bytes: usize) -> AlignedBuf {
        let spare = if bytes == BLOCK_BYTES {
            self.lock().blocks.pop()
        } else if SMALL_BATCH_BYTES_MAX < bytes && bytes <= BATCH_BYTES_POOLED {
            self.lock().pooled.pop()
        } else {
            None
        };
        spare.unwrap_or_else(|| AlignedBuf::with_capacity(bytes))
    }

    pub(crate) fn put(&self, buffer: AlignedBuf) {
        let Spares { pooled, blocks } = &mut *self.lock();
        match buffer.len() {
            BLOCK_BYTES if blocks.len() < BLOCKS_MAX => blocks.push(buffer),
            BATCH_BYTES_POOLED if pooled.len() < POOLED_MAX => pooled.push(buffer),
            _ => {}
        }
    }

    pub(crate) fn clear(&self) {
        *self.lock() = Spares::default();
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
            let spares = SpareBuffers::default();
            for _ in 0..2 * max {
                spares.put(used(bytes));
            }
            let reused = (0..2 * max).filter(|_| spares.take(bytes)[0] == 1);
            assert_eq!(reused.count(), max);
        }
    }

    #[test]
    fn small_and_oversized_batches_get_no_pooled_buffer() {
        let spares = SpareBuffers::default();
        spares.put(used(BATCH_BYTES_POOLED));
        for bytes in [BLOCK_BYTES, SMALL_BATCH_BYTES_MAX, 2 * BATCH_BYTES_POOLED] {
            assert_eq!(spares.take(bytes).len(), bytes);
        }
    }
}
