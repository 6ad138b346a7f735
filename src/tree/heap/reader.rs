//! Read access to the heap: for one borrow ([`HeapRef`]), or to one version from any thread
//! ([`HeapReader`]). The numbered rules are those of the [parent module](super).

use super::memory::{HeapRegion, LargeObject};
use super::rows::RowTable;
use super::{
    BUCKET_SLOTS, CHUNK_WORDS, DESCRIPTOR, HeapHandle, LARGE, LARGE_WORDS, LEN_BITS, LEN_MASK,
    LINE_WORDS, LOG_WORDS, RECORD_SLOTS, invalid_handle,
};
use crate::versions::VersionRef;
use falconer_wire::prefetch;
use std::marker::PhantomData;
use std::num::NonZeroU64;
use std::ptr::slice_from_raw_parts_mut;
use std::sync::Arc;

/// Longer objects are left to the hardware prefetcher.
const PREFETCHED_WORDS_MAX: usize = 256;

/// Read access to the heap for the lifetime of a borrow.
#[derive(Clone, Copy)]
pub(crate) struct HeapRef<'a> {
    base: *mut u64,
    life: PhantomData<&'a [u64]>,
}

impl<'a> HeapRef<'a> {
    #[inline]
    pub(super) fn new(region: &'a HeapRegion) -> HeapRef<'a> {
        HeapRef {
            base: region.base,
            life: PhantomData,
        }
    }

    #[inline]
    pub(crate) fn buckets(self) -> &'a RowTable<BUCKET_SLOTS> {
        // SAFETY: `base` is that of a region, which outlives this borrow.
        unsafe { HeapRegion::buckets(self.base) }
    }

    #[inline]
    pub(crate) fn records(self) -> &'a RowTable<RECORD_SLOTS> {
        // SAFETY: as in `buckets`.
        unsafe { HeapRegion::records(self.base) }
    }

    /// Returns the object's payload.
    #[inline]
    pub(crate) fn words(self, handle: HeapHandle) -> &'a [u64] {
        // SAFETY: the object is not written during this borrow: it belongs either to a published
        // version that is held, or to the version being built, whose `Heap` is borrowed.
        unsafe { &*self.payload(handle) }
    }

    /// Returns the first `len` words of a log. This does not read the header, which is usually in
    /// another cache line than the words that the caller needs.
    #[inline]
    pub(crate) fn log(self, handle: HeapHandle, len: usize) -> &'a [u64] {
        assert!(len <= LOG_WORDS, "a log has no more words");
        debug_assert_eq!(self.payload(handle).len(), LOG_WORDS);
        // SAFETY: `at` guarantees that the words are accessible. By rule 4 they are not written.
        unsafe { std::slice::from_raw_parts(self.at(handle).add(1), len) }
    }

    /// Returns the address of the object's header. Panics unless that and the [`LEN_MASK`] words
    /// after it are accessible.
    #[inline]
    fn at(self, handle: HeapHandle) -> *mut u64 {
        // SAFETY: `base` is that of a region, which outlives this borrow.
        if handle.0 >= unsafe { HeapRegion::handle_limit(self.base) } {
            invalid_handle(handle);
        }
        self.base.wrapping_add(handle.0 as usize)
    }

    /// Returns the accessible words that make up the object's payload. Shared and mutable borrows
    /// both derive from this pointer.
    #[inline(always)]
    pub(super) fn payload(self, handle: HeapHandle) -> *mut [u64] {
        // The limit for handles is atomic, so the compiler would not merge two checks of it.
        let start = self.at(handle);
        // SAFETY: as in `header`.
        match (unsafe { *start } & LEN_MASK) as usize {
            len @ 2.. => {
                debug_assert!(
                    self.starts_slot(handle, len),
                    "invalid heap handle {handle:?}"
                );
                slice_from_raw_parts_mut(start.wrapping_add(1), len - 1)
            }
            _ => self.large_payload(handle),
        }
    }

    #[cold]
    fn large_payload(self, handle: HeapHandle) -> *mut [u64] {
        if self.header(handle) & LEN_MASK != LARGE as u64 || !self.starts_slot(handle, LARGE) {
            invalid_handle(handle);
        }
        // SAFETY: this is a slot for large objects and is not free, so it holds what
        // `Heap::add_large` stored.
        let large = unsafe { LargeObject::read(self.at(handle)) };
        slice_from_raw_parts_mut(large.at, large.words)
    }

    /// Returns whether the handle is at the start of a slot whose objects have the length `len` in
    /// their header.
    fn starts_slot(self, handle: HeapHandle, len: usize) -> bool {
        let offset = handle.0 as usize % CHUNK_WORDS;
        let stride = if len == LARGE { LARGE_WORDS } else { len };
        let descriptor = self.header(HeapHandle(handle.0 | DESCRIPTOR as u64));
        descriptor == (len as u64) << LEN_BITS
            && offset.is_multiple_of(stride)
            && offset + stride <= DESCRIPTOR
    }

    /// Returns the version that created the object.
    #[inline]
    pub(super) fn created_in(self, handle: HeapHandle) -> u64 {
        self.header(handle) >> LEN_BITS
    }

    #[inline]
    pub(super) fn header(self, handle: HeapHandle) -> u64 {
        // SAFETY: the word is accessible. Headers and descriptors are not written during the
        // lifetime of their objects.
        unsafe { *self.at(handle) }
    }

    /// Prefetches the object's first `lines` cache lines.
    #[inline]
    pub(crate) fn prefetch(self, handle: HeapHandle, lines: usize) {
        for line in 0..lines {
            self.prefetch_word(handle, line * LINE_WORDS);
        }
    }

    /// Prefetches the cache lines after the first `lines`. Reads the header, so it waits for the
    /// first line.
    #[inline]
    pub(crate) fn prefetch_rest(self, handle: HeapHandle, lines: usize) {
        let words = self.words(handle).len();
        if ((lines - 1) * LINE_WORDS..=PREFETCHED_WORDS_MAX).contains(&words) {
            for line in lines..words / LINE_WORDS + 1 {
                self.prefetch_word(handle, line * LINE_WORDS);
            }
            self.prefetch_word(handle, words);
        }
    }

    /// Prefetches one word of the object. The header is word 0.
    #[inline]
    pub(crate) fn prefetch_word(self, handle: HeapHandle, word: usize) {
        prefetch::line(self.base.wrapping_add(handle.0 as usize + word).cast());
    }
}

/// Reinterprets words as bytes in memory order.
#[inline]
pub(crate) fn bytes(words: &[u64]) -> &[u8] {
    // SAFETY: every byte of a word is a valid u8, and the length is the same in bytes.
    unsafe { std::slice::from_raw_parts(words.as_ptr().cast(), words.len() * 8) }
}

/// Mutable version of [`bytes`].
#[inline]
pub(crate) fn bytes_mut(words: &mut [u64]) -> &mut [u8] {
    // SAFETY: as above, and every pattern of bytes is a valid word.
    unsafe { std::slice::from_raw_parts_mut(words.as_mut_ptr().cast(), words.len() * 8) }
}

/// Read access to one version from any thread. The version's objects live at least as long as the
/// reader.
#[derive(Clone)]
pub(crate) struct HeapReader {
    base: *mut u64,
    /// `None` for the version being built.
    number: Option<NonZeroU64>,
    /// Keeps the version's objects and the mapping alive.
    _version: VersionRef<Arc<HeapRegion>>,
}

/// Tells a published version from all others, including those of other heaps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct VersionId {
    heap: usize,
    number: NonZeroU64,
}

// SAFETY: what a published version reaches is immutable or atomic, and `_version` keeps the
// `HeapRegion` alive.
unsafe impl Send for HeapReader {}
// SAFETY: as above.
unsafe impl Sync for HeapReader {}

impl HeapReader {
    /// `number` is `None` for the version being built.
    pub(super) fn new(
        region: &HeapRegion,
        number: Option<NonZeroU64>,
        version: VersionRef<Arc<HeapRegion>>,
    ) -> HeapReader {
        HeapReader {
            base: region.base,
            number,
            _version: version,
        }
    }

    pub(crate) fn is_of_same_heap(&self, other: &HeapReader) -> bool {
        self.base == other.base
    }

    /// Returns `None` for the version being built, which changes.
    #[inline]
    pub(crate) fn version(&self) -> Option<VersionId> {
        let heap = self.base.addr();
        self.number.map(|number| VersionId { heap, number })
    }

    #[inline]
    pub(crate) fn mem(&self) -> HeapRef<'_> {
        HeapRef {
            base: self.base,
            life: PhantomData,
        }
    }
}
