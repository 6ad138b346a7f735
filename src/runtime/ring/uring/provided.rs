//! The pool of provided receive buffers of one io_uring.
//!
//! The kernel picks a buffer when bytes arrive, so idle connections use no memory. A filled buffer
//! is returned in the same loop iteration. The kernel cycles through all buffers it has, so it
//! starts with a few and gets more whenever it runs out; the rest stay untouched and use no
//! physical memory.

use crate::ring::ReceivedBuffer;
use falconer_wire::aligned::AlignedBuf;
use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

/// Number of buffers that the kernel starts with.
const OFFERED_MIN: u16 = 16;
/// The kernel requires the ring to start on a page boundary, and aarch64 kernels have pages of up
/// to this size.
const PAGE_BYTES_MAX: usize = 64 << 10;

/// A registered buffer ring and its buffers.
pub(super) struct ProvidedBuffers {
    /// The ring shared with the kernel: `count` entries of 16 bytes, the tail inside the first.
    entries: NonNull<BufRingEntry>,
    /// `count` contiguous buffers.
    data: NonNull<u8>,
    /// The allocations behind the pointers; `None` once leaked.
    memory: Option<(AlignedBuf, AlignedBuf)>,
    count: u16,
    /// Number of buffers in circulation. `ran_out` is true if they were too few since the last
    /// `publish`.
    offered: u16,
    ran_out: bool,
    buffer_bytes: u32,
    tail: u16,
    lent: u16,
}

impl ProvidedBuffers {
    /// Registers `count` buffers (a power of two up to 32768) of `buffer_bytes` each as `group` of
    /// `uring`.
    pub(super) fn register(
        uring: &IoUring,
        group: u16,
        count: u16,
        buffer_bytes: u32,
    ) -> io::Result<ProvidedBuffers> {
        assert!(
            count.is_power_of_two() && count <= 1 << 15,
            "a buffer ring has 2^n entries"
        );
        let mut entries = AlignedBuf::with_capacity(
            usize::from(count) * size_of::<BufRingEntry>() + PAGE_BYTES_MAX,
        );
        let padding = entries.as_ptr().addr().wrapping_neg() % PAGE_BYTES_MAX;
        let mut data = AlignedBuf::with_capacity(usize::from(count) * buffer_bytes as usize);
        let mut provided = ProvidedBuffers {
            entries: NonNull::from(&mut entries[padding..]).cast(),
            data: NonNull::from(&mut data[..]).cast(),
            memory: Some((entries, data)),
            count,
            buffer_bytes,
            tail: 0,
            lent: 0,
            offered: 0,
            ran_out: false,
        };
        // SAFETY: the entries live until the ring is gone: `Uring` drops its io_uring first, and
        // leaks them if in doubt.
        unsafe {
            uring.submitter().register_buf_ring_with_flags(
                provided.entries.expose_provenance().get() as u64,
                count,
                group,
                0,
            )
        }?;
        provided.offer(OFFERED_MIN);
        provided.publish();
        Ok(provided)
    }

    /// Puts up to `more` unused buffers into circulation.
    fn offer(&mut self, more: u16) {
        for _ in 0..more.min(self.count - self.offered) {
            let unused = self.filled(self.offered, 0);
            self.recycle(unused);
            self.offered += 1;
        }
    }

    /// Records that a receive failed for lack of a buffer.
    pub(super) fn ran_out(&mut self) {
        self.ran_out = true;
    }

    /// Records that the kernel has filled `buffer` with `len` bytes.
    pub(super) fn filled(&mut self, buffer: u16, len: u32) -> ReceivedBuffer {
        assert!(
            buffer < self.count && len <= self.buffer_bytes,
            "the kernel returned an invalid buffer id or length"
        );
        self.lent += 1;
        ReceivedBuffer { buffer, len }
    }

    /// Returns the received bytes. Panics if they lie outside the pool, because they come from
    /// another one.
    fn range(&self, data: &ReceivedBuffer) -> *mut [u8] {
        assert!(
            data.buffer < self.count && data.len <= self.buffer_bytes,
            "the buffer belongs to another ring"
        );
        let start = self
            .data
            .as_ptr()
            .wrapping_add(usize::from(data.buffer) * self.buffer_bytes as usize);
        std::ptr::slice_from_raw_parts_mut(start, data.len as usize)
    }

    pub(super) fn bytes(&self, data: &ReceivedBuffer) -> &[u8] {
        // SAFETY: the kernel is done with this buffer. It gets it back through `recycle`, which
        // needs the pool mutably.
        unsafe { &*self.range(data) }
    }

    /// Returns the bytes mutably, for in-place decryption.
    pub(super) fn bytes_mut(&mut self, data: &mut ReceivedBuffer) -> &mut [u8] {
        // SAFETY: as above, and the pool is borrowed mutably for as long as the bytes are.
        unsafe { &mut *self.range(data) }
    }

    /// Queues the buffer for the kernel; `publish` hands over all that are queued.
    pub(super) fn recycle(&mut self, data: ReceivedBuffer) {
        let address = self.range(&data).expose_provenance();
        let at = usize::from(self.tail & (self.count - 1));
        // SAFETY: this entry is in the ring's memory and beyond the published tail, so the kernel
        // does not read it. The ring's tail occupies the last two bytes of the first entry, which
        // these three stores do not touch.
        let entry = unsafe { self.entries.add(at).as_mut() };
        entry.set_addr(address as u64);
        entry.set_len(self.buffer_bytes);
        entry.set_bid(data.buffer);
        self.tail = self.tail.wrapping_add(1);
        self.lent -= 1;
    }

    /// Makes the returned buffers visible to the kernel.
    pub(super) fn publish(&mut self) {
        if std::mem::take(&mut self.ran_out) {
            self.offer(self.offered);
        }
        // SAFETY: the first entry of the ring that was registered with the kernel.
        let tail = unsafe { BufRingEntry::tail(self.entries.as_ptr()) };
        // SAFETY: the kernel reads the tail concurrently, so it is written as an atomic; aligned
        // and alive as the ring is.
        unsafe { AtomicU16::from_ptr(tail.cast_mut()) }.store(self.tail, Ordering::Release);
    }

    /// Returns the number of filled buffers not yet returned.
    #[cfg(test)]
    pub(super) fn lent(&self) -> u16 {
        self.lent
    }

    /// Leaks the memory, because the kernel may still write to it.
    pub(super) fn leak(&mut self) {
        std::mem::forget(self.memory.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_is_aligned_for_every_page_size() {
        // Declared before the io_uring, so that they outlive it.
        let mut pools = Vec::new();
        let uring = IoUring::new(2).unwrap();
        pools.extend((0..8).map(|group| ProvidedBuffers::register(&uring, group, 16, 64).unwrap()));
        assert!(
            pools
                .iter()
                .all(|pool| pool.entries.addr().get().is_multiple_of(64 << 10))
        );
    }
}
