//! A fixed-size buffer aligned to 4 KiB, so that a prepared batch can be written with `O_DIRECT`
//! without a copy.

use crate::limits::BLOCK_BYTES;
use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};

/// A zero-initialized buffer. Its length equals its capacity and is a multiple of [`BLOCK_BYTES`].
pub struct AlignedBuf {
    ptr: std::ptr::NonNull<u8>,
    len: usize,
}

// SAFETY: the buffer is the sole owner of its memory, like a `Box<[u8]>`.
unsafe impl Send for AlignedBuf {}
// SAFETY: a shared reference only allows reading plain bytes.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    /// Allocates at least `bytes`, rounded up to one or more whole blocks.
    pub fn with_capacity(bytes: usize) -> AlignedBuf {
        let len = bytes
            .max(1)
            .checked_next_multiple_of(BLOCK_BYTES)
            .expect("a buffer is smaller than the address space");
        let layout = Self::layout(len);
        // SAFETY: the layout has a non-zero size.
        let raw = unsafe { alloc_zeroed(layout) };
        let Some(ptr) = std::ptr::NonNull::new(raw) else {
            handle_alloc_error(layout)
        };
        AlignedBuf { ptr, len }
    }

    fn layout(len: usize) -> Layout {
        Layout::from_size_align(len, BLOCK_BYTES).expect("a batch buffer is far below isize::MAX")
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        // SAFETY: `with_capacity` allocated the memory with the same layout, and ownership is never
        // transferred.
        unsafe { dealloc(self.ptr.as_ptr(), Self::layout(self.len)) }
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: `len` bytes at `ptr` are allocated, initialised and borrowed through self.
        unsafe { std::slice::from_raw_parts(self.ptr.as_ptr(), self.len) }
    }
}

impl DerefMut for AlignedBuf {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and the borrow is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.ptr.as_ptr(), self.len) }
    }
}
