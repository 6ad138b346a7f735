//! A versioned heap with one writer and any number of lock-free readers. Objects are arrays of
//! 64-bit words, addressed by handles.
//!
//! An object belongs to the version being built and is mutable until that version is published. An
//! object that a later version retires is freed once every [`HeapReader`] that can reach it has
//! been dropped. Two things change in place: [`rows`], and the unused end of a *log*, which is an
//! object of [`LOG_WORDS`] that grows by appending.
//!
//! ```text
//! chunk    slots of one size   descriptor: that size << 10 (LARGE for slots of large objects, 0 if the chunk is unassigned)
//! object   header: creating version << 10 | words with the header   payload
//! large    header: creating version << 10 | LARGE   address   words      the payload is a separate allocation (always so from 4 KiB)
//! free     EMPTY   next free slot in its chunk
//! ```
//! All `unsafe` code of the tree is in this module, except for the call of [`Heap::own_reader`].
//! Its rules:
//! 1. Apart from logs, only objects of the version being built are written. [`Heap::words_mut`]
//!    panics otherwise.
//! 2. A retired object is freed immediately only if no published version contains it.
//! 3. A retired object is unreachable from the version being built. The tree must guarantee this.
//! 4. A log is read only up to a length that the writer has shared, and written only beyond every
//!    such length. The tree must guarantee this too (`children::log`).
//!
//! Soundness depends on rules 3 and 4. A handle that breaks rule 3 may point anywhere, because
//! chunks are released and change their slot size. Every build panics if a handle is outside the
//! heap, and follows an address only if a slot for large objects holds it. A wrong handle therefore
//! never reaches memory outside the heap. But in a release build it can read another object without
//! a panic: [`HeapRef::log`] reads no header, and a recently freed slot keeps its old one. Debug
//! builds panic unless each handle is at the start of a slot that is in use, and `tree::model` uses
//! that to check the rule after every step.

mod chunks;
mod memory;
mod rows;
#[cfg(all(test, not(feature = "loom")))]
mod tests;

pub use memory::{PrefaultTask, discard_bytes, set_huge_pages, set_numa_node, set_prefaulter};

use super::versions::{VersionRef, VersionTracker};
use chunks::{ChunkAllocator, SPARE_CHUNKS};
use falconer_wire::prefetch;
use memory::{HeapRegion, LargeObject};
use rows::{Row, RowMut, RowTable, RowWriter};
use std::marker::PhantomData;
use std::num::NonZeroU64;
use std::ops::Range;
use std::ptr::slice_from_raw_parts_mut;
use std::sync::Arc;

/// Objects of one size class share 64 KiB chunks.
const CHUNK_WORDS: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: u32 = 13;
/// Size of the largest object stored in a chunk, including its header.
const SMALL_WORDS: usize = 512;
/// Payload of a log. With its header it fills a slot exactly.
pub(super) const LOG_WORDS: usize = 95;
/// Slots of a bucket of the path index, which takes two cache lines, and of a record, which takes one.
pub(super) const BUCKET_SLOTS: usize = 14;
pub(super) const RECORD_SLOTS: usize = 6;
/// Size of the slot that points to a large object.
const LARGE_WORDS: usize = 3;
/// Number of header bits that hold the object's length.
const LEN_BITS: u32 = 10;
const LEN_MASK: u64 = (1 << LEN_BITS) - 1;
/// Header of a free slot. Memory that is unused or released reads the same.
const EMPTY: u64 = 0;
/// In place of a length: the slot points to a large object.
const LARGE: usize = 1;
/// Offset of a chunk's descriptor. Its slots end here.
const DESCRIPTOR: usize = CHUNK_WORDS - 1;
/// Number of chunks made accessible at a time.
const STEP_CHUNKS: usize = 64;
/// Maximum number of objects freed per published version, in addition to as many as that version
/// retired.
const FREED_PER_VERSION: usize = 1024;
/// Amount of garbage that may stay unfreed while there are no writes.
const GARBAGE_WORDS: usize = 8 * CHUNK_WORDS;
/// Undoing a multi returns the pages of the values of this size to the operating system at once.
pub const DISCARDED_BYTES_MIN: usize = 64 << 10;
/// Words per cache line.
const LINE_WORDS: usize = 8;
/// Longer objects are left to the hardware prefetcher.
const PREFETCHED_WORDS_MAX: usize = 256;
/// Limit on the recently freed slots of all size classes: about what a few large batches replace.
/// Sanitizers must see every free.
const RECENT_WORDS_MAX: usize = if cfg!(asan) { 0 } else { 16 * CHUNK_WORDS };
/// Prefetch distance, in slots of one size class, while reusing them.
const REUSED_AHEAD: usize = 2;
/// Even a prefetch waits for a TLB miss. Touching this many slots at once lets their misses
/// overlap.
const REUSED_TOGETHER: usize = 8;
const FREED_TOGETHER: usize = 32;

/// Word offset of an object's header. Its 36 bits address 512 GiB, not counting the payloads of
/// large objects.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct HeapHandle(u64);

impl HeapHandle {
    pub(super) const BITS: u32 = 36;
    pub(super) const NONE: HeapHandle = HeapHandle(0);

    pub(super) fn of(bits: u64) -> HeapHandle {
        HeapHandle(bits)
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    pub(super) fn is_none(self) -> bool {
        self.0 == 0
    }
}

pub(super) type Bucket = Row<BUCKET_SLOTS>;
pub(super) type RecordRow = Row<RECORD_SLOTS>;

/// What only older versions reach. It takes one word, because a snapshot can retain millions.
#[derive(Clone, Copy)]
enum Retired {
    /// The low and the high bits of its handle.
    Object(u32, u16),
    /// The place of a row's copy.
    Bucket(u32),
    Record(u32),
}

const _: () = assert!(size_of::<Retired>() == size_of::<u64>());

impl HeapHandle {
    #[inline]
    fn retired(self) -> Retired {
        Retired::Object(self.0 as u32, (self.0 >> u32::BITS) as u16)
    }

    #[inline]
    fn of_halves(low: u32, high: u16) -> HeapHandle {
        HeapHandle(u64::from(high) << u32::BITS | u64::from(low))
    }
}

/// Read access to the heap for the lifetime of a borrow.
#[derive(Clone, Copy)]
pub(super) struct HeapRef<'a> {
    base: *mut u64,
    life: PhantomData<&'a [u64]>,
}

impl<'a> HeapRef<'a> {
    #[inline]
    pub(super) fn buckets(self) -> &'a RowTable<BUCKET_SLOTS> {
        // SAFETY: `base` is that of a region, which outlives this borrow.
        unsafe { HeapRegion::buckets(self.base) }
    }

    #[inline]
    pub(super) fn records(self) -> &'a RowTable<RECORD_SLOTS> {
        // SAFETY: as in `buckets`.
        unsafe { HeapRegion::records(self.base) }
    }

    /// Returns the object's payload.
    #[inline]
    pub(super) fn words(self, handle: HeapHandle) -> &'a [u64] {
        // SAFETY: the object is not written during this borrow: it belongs either to a published
        // version that is held, or to the version being built, whose `Heap` is borrowed.
        unsafe { &*self.payload(handle) }
    }

    /// Returns the first `len` words of a log. This does not read the header, which is usually in
    /// another cache line than the words that the caller needs.
    #[inline]
    pub(super) fn log(self, handle: HeapHandle, len: usize) -> &'a [u64] {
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
    fn payload(self, handle: HeapHandle) -> *mut [u64] {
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
    fn created_in(self, handle: HeapHandle) -> u64 {
        self.header(handle) >> LEN_BITS
    }

    #[inline]
    fn header(self, handle: HeapHandle) -> u64 {
        // SAFETY: the word is accessible. Headers and descriptors are not written during the
        // lifetime of their objects.
        unsafe { *self.at(handle) }
    }

    /// Prefetches the object's first `lines` cache lines.
    #[inline]
    pub(super) fn prefetch(self, handle: HeapHandle, lines: usize) {
        for line in 0..lines {
            self.prefetch_word(handle, line * LINE_WORDS);
        }
    }

    /// Prefetches the cache lines after the first `lines`. Reads the header, so it waits for the
    /// first line.
    #[inline]
    pub(super) fn prefetch_rest(self, handle: HeapHandle, lines: usize) {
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
    pub(super) fn prefetch_word(self, handle: HeapHandle, word: usize) {
        prefetch::line(self.base.wrapping_add(handle.0 as usize + word).cast());
    }
}

#[cold]
#[inline(never)]
fn invalid_handle(handle: HeapHandle) -> ! {
    panic!("invalid heap handle {handle:?}")
}

/// Reinterprets words as bytes in memory order.
#[inline]
pub(super) fn bytes(words: &[u64]) -> &[u8] {
    // SAFETY: every byte of a word is a valid u8, and the length is the same in bytes.
    unsafe { std::slice::from_raw_parts(words.as_ptr().cast(), words.len() * 8) }
}

/// Mutable version of [`bytes`].
#[inline]
pub(super) fn bytes_mut(words: &mut [u64]) -> &mut [u8] {
    // SAFETY: as above, and every pattern of bytes is a valid word.
    unsafe { std::slice::from_raw_parts_mut(words.as_mut_ptr().cast(), words.len() * 8) }
}

/// Read access to one version from any thread. The version's objects live at least as long as the
/// reader.
#[derive(Clone)]
pub(super) struct HeapReader {
    base: *mut u64,
    /// `None` for the version being built.
    number: Option<NonZeroU64>,
    /// Keeps the version's objects and the mapping alive.
    _version: VersionRef<Arc<HeapRegion>>,
}

/// Tells a published version from all others, including those of other heaps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct VersionId {
    heap: usize,
    number: NonZeroU64,
}

// SAFETY: what a published version reaches is immutable or atomic, and `_version` keeps the
// `HeapRegion` alive.
unsafe impl Send for HeapReader {}
// SAFETY: as above.
unsafe impl Sync for HeapReader {}

impl HeapReader {
    pub(super) fn is_of_same_heap(&self, other: &HeapReader) -> bool {
        self.base == other.base
    }

    /// Returns `None` for the version being built, which changes.
    #[inline]
    pub(super) fn version(&self) -> Option<VersionId> {
        let heap = self.base.addr();
        self.number.map(|number| VersionId { heap, number })
    }

    #[inline]
    pub(super) fn mem(&self) -> HeapRef<'_> {
        HeapRef {
            base: self.base,
            life: PhantomData,
        }
    }
}

/// The writer of a heap.
pub(super) struct Heap {
    region: Arc<HeapRegion>,
    chunks: ChunkAllocator,
    buckets: RowWriter<BUCKET_SLOTS>,
    records: RowWriter<RECORD_SLOTS>,
    /// The numbers of the records that are not in use.
    free_records: Vec<u32>,
    /// Recently freed slots by stride, and their total size. Their chunks still count them as used.
    /// Most objects replace one of the same size, and these stacks pass a slot on without reading
    /// it.
    recent: Box<[Vec<HeapHandle>; SMALL_WORDS + 1]>,
    recent_words: usize,
    /// The version being built.
    building: u64,
    versions: VersionTracker<Arc<HeapRegion>, Retired>,
    /// Unreachable objects that are about to be freed. Empty except during `publish`.
    unreachable: Vec<Retired>,
    /// The objects whose retirement is postponed, and those among them that are in use again.
    postponed: Vec<HeapHandle>,
    revived: Vec<HeapHandle>,
    postpones_frees: bool,
    /// The size of all garbage that has been freed.
    freed_bytes: usize,
    /// The size of the objects that are retired but not yet freed, with their headers.
    garbage_words: usize,
    /// The size of the largest object that was ever allocated.
    largest_words: usize,
}

/// Rounds a size up to its size class, so that objects of similar size can reuse each other's
/// slots. Wastes at most a sixteenth.
#[inline]
fn stride(words: usize) -> usize {
    match words {
        ..=32 => words.max(2),
        33..=64 => words.next_multiple_of(2),
        65..=128 => words.next_multiple_of(4),
        129..=256 => words.next_multiple_of(8),
        _ => words.next_multiple_of(16),
    }
}

impl Heap {
    pub(super) fn new() -> Heap {
        let region = Arc::new(HeapRegion::new());
        Heap {
            chunks: ChunkAllocator::new(region.clone()),
            buckets: RowWriter::new(region.buckets.clone()),
            records: RowWriter::new(region.records.clone()),
            free_records: Vec::new(),
            region,
            recent: Box::new([const { Vec::new() }; SMALL_WORDS + 1]),
            recent_words: 0,
            building: 1,
            versions: VersionTracker::new(),
            unreachable: Vec::new(),
            postponed: Vec::new(),
            revived: Vec::new(),
            postpones_frees: false,
            freed_bytes: 0,
            garbage_words: 0,
            largest_words: 0,
        }
    }

    #[inline]
    pub(super) fn mem(&self) -> HeapRef<'_> {
        HeapRef {
            base: self.region.base,
            life: PhantomData,
        }
    }

    /// Returns a reader that also sees the version being built.
    ///
    /// # Safety
    ///
    /// The reader must not be used while objects are written, so the owner of the heap must keep it
    /// private and lend the two only together.
    pub(super) unsafe fn own_reader(&self) -> HeapReader {
        HeapReader {
            base: self.region.base,
            number: None,
            _version: VersionRef::new(self.region.clone()),
        }
    }

    /// Returns the size of all objects, including those that only older versions reach.
    pub(super) fn used_bytes(&self) -> usize {
        (self.chunks.used_words() - self.recent_words) * 8
            + self.buckets.used_bytes()
            + self.records.used_bytes()
    }

    /// Returns the size of the objects that only older versions reach, with their headers.
    pub(super) fn garbage_bytes(&self) -> usize {
        self.garbage_words * 8 + self.buckets.copied_bytes() + self.records.copied_bytes()
    }

    pub(super) fn freed_bytes(&self) -> usize {
        self.freed_bytes
    }

    /// Returns whether more objects or chunks are waiting to be freed than the few that every
    /// version leaves behind.
    pub(super) fn has_garbage(&self) -> bool {
        self.garbage_bytes() > 8 * GARBAGE_WORDS
            || self.chunks.has_excess()
            || self.buckets.has_excess()
            || self.records.has_excess()
    }

    /// Returns the size of all chunks that are backed by memory.
    pub(super) fn resident_bytes(&self) -> usize {
        self.chunks.resident_bytes() + self.buckets.resident_bytes() + self.records.resident_bytes()
    }

    /// Returns the number of the version being built.
    pub(super) fn building(&self) -> u64 {
        self.building
    }

    pub(super) fn add_bucket(&mut self) {
        self.buckets.push(self.building);
    }

    #[inline(always)]
    pub(super) fn bucket_mut(&mut self, number: u32) -> RowMut<'_, BUCKET_SLOTS> {
        let retire = |copy| self.versions.retire(Retired::Bucket(copy));
        self.buckets.make_mut(number, self.building, retire)
    }

    /// Returns false if the bucket is full.
    #[inline(always)]
    pub(super) fn append_to_bucket(&mut self, number: u32, word: u64) -> bool {
        let retire = |copy| self.versions.retire(Retired::Bucket(copy));
        self.buckets.try_append(number, self.building, word, retire)
    }

    /// Returns the number of a record with arbitrary contents. Freed numbers come first.
    pub(super) fn add_record(&mut self) -> u32 {
        let free = self.free_records.pop();
        free.unwrap_or_else(|| self.records.push(self.building))
    }

    /// Lets [`Heap::add_record`] return this number again. Older versions keep their contents.
    pub(super) fn free_record(&mut self, number: u32) {
        self.free_records.push(number);
    }

    #[inline(always)]
    pub(super) fn record_mut(&mut self, number: u32) -> RowMut<'_, RECORD_SLOTS> {
        let retire = |copy| self.versions.retire(Retired::Record(copy));
        self.records.make_mut(number, self.building, retire)
    }

    pub(super) fn largest_object_bytes(&self) -> usize {
        self.largest_words * size_of::<u64>()
    }

    /// Returns the address of a slot that the allocator has provided.
    fn at(&self, handle: HeapHandle) -> *mut u64 {
        self.region.base.wrapping_add(handle.0 as usize)
    }

    /// Returns the payload of an object that belongs to the version being built. Panics for any
    /// other object.
    #[inline]
    pub(super) fn words_mut(&mut self, handle: HeapHandle) -> &mut [u64] {
        // SAFETY: the access is exclusive, because no published version reaches the object and the
        // `Heap` is mutably borrowed.
        unsafe { &mut *self.new_payload(handle) }
    }

    #[inline(always)]
    fn new_payload(&self, handle: HeapHandle) -> *mut [u64] {
        assert!(self.is_new(handle), "a published object is immutable");
        self.mem().payload(handle)
    }

    /// Borrows two distinct objects, one for reading and one for writing.
    #[inline(always)]
    pub(super) fn pair(&mut self, from: HeapHandle, to: HeapHandle) -> (&[u64], &mut [u64]) {
        let from = self.mem().payload(from);
        let to = self.new_payload(to);
        let precedes =
            |first: *mut [u64], second: *mut [u64]| first.addr() + 8 * first.len() <= second.addr();
        assert!(
            precedes(from, to) | precedes(to, from),
            "the objects must be distinct"
        );
        // SAFETY: as in `words_mut`. The objects do not overlap, and both borrows are tied to that
        // of the `Heap`.
        unsafe { (&*from, &mut *to) }
    }

    /// Allocates an object of at least `words` with arbitrary contents.
    #[inline(always)]
    pub(super) fn alloc(&mut self, words: usize) -> HeapHandle {
        if words >= SMALL_WORDS {
            return self.alloc_large(words);
        }
        self.alloc_slot(stride(words + 1))
    }

    #[inline(always)]
    fn alloc_slot(&mut self, stride: usize) -> HeapHandle {
        let recent = &mut self.recent[stride];
        let handle = match recent.pop() {
            Some(handle) => {
                let ahead = recent
                    .get(recent.len().wrapping_sub(REUSED_AHEAD))
                    .copied()
                    .unwrap_or(handle);
                if recent.len().is_multiple_of(REUSED_TOGETHER) {
                    let group = recent
                        .iter()
                        .rev()
                        .skip(REUSED_AHEAD + 1)
                        .take(REUSED_TOGETHER);
                    for slot in group {
                        prefetch::line_for_write(
                            self.region.base.wrapping_add(slot.0 as usize).cast(),
                        )
                    }
                }
                // Five addresses that span the slot need no branch on its size.
                for part in 0..5 {
                    prefetch::line_for_write(
                        self.region
                            .base
                            .wrapping_add(ahead.0 as usize + part * (stride / 4))
                            .cast(),
                    )
                }
                self.recent_words -= stride;
                handle
            }
            None => self.chunks.take(stride, false),
        };
        // SAFETY: the slot is `stride` words long and unreachable from any version.
        unsafe { *self.at(handle) = self.building << LEN_BITS | stride as u64 };
        handle
    }

    /// Like [`Heap::alloc`], but uses a separate allocation, which compaction never
    /// [moves](Heap::is_closed).
    pub(super) fn alloc_large(&mut self, words: usize) -> HeapHandle {
        self.add_large(LargeObject::new(words, 0, &[]))
    }

    /// Like [`Heap::alloc`], for an object that holds `bytes` at byte `offset`. A large object is
    /// then written only once.
    #[inline(always)]
    pub(super) fn alloc_holding(
        &mut self,
        words: usize,
        offset: usize,
        bytes: &[u8],
    ) -> HeapHandle {
        if words >= SMALL_WORDS {
            return self.add_large(LargeObject::new(words, offset, bytes));
        }
        let handle = self.alloc(words);
        bytes_mut(self.words_mut(handle))[offset..offset + bytes.len()].copy_from_slice(bytes);
        handle
    }

    fn add_large(&mut self, large: LargeObject) -> HeapHandle {
        self.largest_words = self.largest_words.max(large.words);
        let handle = self.chunks.take_large(large.words);
        let at = self.at(handle);
        // SAFETY: the slot is three words long and unreachable from any version.
        unsafe {
            *at = self.building << LEN_BITS | LARGE as u64;
            large.write(at);
        }
        handle
    }

    /// Returns whether the object belongs to the version being built and is therefore mutable.
    #[inline]
    pub(super) fn is_new(&self, handle: HeapHandle) -> bool {
        self.mem().created_in(handle) == self.building
    }

    /// Copy-on-write: returns a mutable object with the same contents. If that requires a copy, the
    /// original is retired.
    #[inline(always)]
    pub(super) fn make_mut(&mut self, handle: HeapHandle) -> HeapHandle {
        if self.is_new(handle) {
            handle
        } else {
            self.copy(handle)
        }
    }

    /// Kept out of line so that [`Heap::make_mut`] is small enough to inline.
    #[inline(never)]
    fn copy(&mut self, handle: HeapHandle) -> HeapHandle {
        let from = self.mem().payload(handle);
        let len = from.len();
        if len >= SMALL_WORDS {
            std::hint::cold_path();
            return self.splice(handle, 8 * len, 0..0, 0, len);
        }
        let new = self.alloc_slot(len + 1);
        self.retire_published(handle, len);
        // SAFETY: both payloads have `len` words. The new slot is unreachable, and the old one is
        // not freed before the next version.
        unsafe { self.at(new).add(1).copy_from(from.cast(), len) };
        new
    }

    /// Like [`Heap::make_mut`], for an object that has `used` bytes in use. Replaces the bytes in
    /// `gap` with `len` arbitrary ones, and resizes the object to about `words`.
    #[inline(always)]
    pub(super) fn splice(
        &mut self,
        handle: HeapHandle,
        used: usize,
        gap: Range<usize>,
        len: usize,
        words: usize,
    ) -> HeapHandle {
        if self.is_new(handle) && (words..=2 * words).contains(&self.mem().words(handle).len()) {
            bytes_mut(self.words_mut(handle)).copy_within(gap.end..used, gap.start + len);
            return handle;
        }
        let new = self.alloc(words);
        let (from, to) = self.pair(handle, new);
        let from = &bytes(from)[..used];
        let to = bytes_mut(to);
        to[..gap.start].copy_from_slice(&from[..gap.start]);
        to[gap.start + len..][..used - gap.end].copy_from_slice(&from[gap.end..]);
        self.retire(handle);
        new
    }

    /// Returns the words of a log after the first `len`, also if the log is published.
    #[inline]
    pub(super) fn log_tail_mut(&mut self, handle: HeapHandle, len: usize) -> &mut [u64] {
        // The header would cost a cache miss. This check also keeps a stale handle from overwriting
        // a descriptor, or the address of a large object.
        if !self.chunks.starts_slot(handle, LOG_WORDS + 1) {
            invalid_handle(handle);
        }
        assert!(len <= LOG_WORDS, "a log has no more words");
        debug_assert_eq!(self.mem().payload(handle).len(), LOG_WORDS);

        // SAFETY: the words lie within the slot. By rule 4 no reader has borrowed them, and the
        // `Heap` is mutably borrowed.
        unsafe { std::slice::from_raw_parts_mut(self.at(handle).add(1 + len), LOG_WORDS - len) }
    }

    /// Retires an object that the version being built no longer reaches.
    #[inline(always)]
    pub(super) fn retire(&mut self, handle: HeapHandle) {
        if self.postpones_frees {
            self.postponed.push(handle)
        } else if self.is_new(handle) {
            self.discard(handle)
        } else {
            self.retire_published(handle, self.mem().words(handle).len())
        }
    }

    #[inline]
    fn retire_published(&mut self, handle: HeapHandle, words: usize) {
        self.garbage_words += 1 + words;
        self.versions.retire(handle.retired());
    }

    #[inline(never)]
    fn discard(&mut self, handle: HeapHandle) {
        debug_assert!(!self.mem().words(handle).is_empty(), "the handle is valid");
        if self.keep_for_reuse(handle).is_none() {
            self.chunks.free(handle);
        }
    }

    /// Keeps every retired object readable until [`Heap::resume_frees`].
    #[inline]
    pub(super) fn postpone_frees(&mut self) {
        self.postpones_frees = true;
    }

    /// Takes back a retirement that is still postponed.
    pub(super) fn revive(&mut self, handle: HeapHandle) {
        assert!(self.postpones_frees, "the object may have been freed");
        self.revived.push(handle);
    }

    #[inline]
    pub(super) fn resume_frees(&mut self) {
        self.postpones_frees = false;
        if !self.revived.is_empty() {
            self.forget_revived();
        }
        while let Some(handle) = self.postponed.pop() {
            self.retire(handle);
        }
    }

    /// Returns the pages of the long objects that [`Heap::resume_frees`] is about to free to the
    /// operating system. The allocator would do that only later.
    pub(super) fn discard_postponed_pages(&mut self) {
        self.forget_revived();
        for at in 0..self.postponed.len() {
            let handle = self.postponed[at];
            if self.is_new(handle) && 8 * self.mem().words(handle).len() >= DISCARDED_BYTES_MIN {
                discard_bytes(bytes_mut(self.words_mut(handle)));
            }
        }
    }

    /// Each revival cancels one retirement. An object may have been retired again after it.
    #[cold]
    fn forget_revived(&mut self) {
        self.postponed.sort_unstable_by_key(|handle| handle.0);
        self.revived.sort_unstable_by_key(|handle| handle.0);
        let mut revived = self.revived.drain(..).peekable();
        self.postponed
            .retain(|handle| revived.next_if_eq(handle).is_none());
        assert!(revived.next().is_none(), "only retired objects are revived");
    }

    /// Adds an unreachable object to the recently freed slots if it qualifies, and returns the
    /// length of its payload.
    #[inline]
    fn keep_for_reuse(&mut self, handle: HeapHandle) -> Option<usize> {
        let stride = self.chunks.reusable_stride(handle)?;
        if cfg!(debug_assertions) {
            // SAFETY: the object is unreachable by rules 2 and 3 of this module.
            unsafe { *self.at(handle) = EMPTY };
        }
        self.recent[stride].push(handle);
        self.recent_words += stride;
        while self.recent_words > RECENT_WORDS_MAX {
            self.trim_recent();
        }
        Some(stride - 1)
    }

    /// Frees the older half of the size class that has the most recently freed memory. A size that
    /// nobody asks for would otherwise keep all others out.
    #[cold]
    fn trim_recent(&mut self) {
        let classes = self.recent.iter_mut().enumerate();
        let (stride, slots) = classes
            .max_by_key(|(stride, slots)| stride * slots.len())
            .expect("there are size classes");
        let count = slots.len().div_ceil(2);

        for group in slots[..count].chunks(FREED_TOGETHER) {
            for slot in group {
                prefetch::line_for_write(self.region.base.wrapping_add(slot.0 as usize).cast());
            }
            for slot in group {
                self.chunks.free(*slot);
            }
        }
        slots.drain(..count);
        self.recent_words -= stride * count;
    }

    /// Returns the recently freed slots to their chunks.
    pub(super) fn free_recent(&mut self) {
        if self.recent_words > 0 {
            self.recent_words = 0;
            for stride in 0..self.recent.len() {
                for handle in std::mem::take(&mut self.recent[stride]) {
                    self.chunks.free(handle);
                }
            }
        }
    }

    /// Returns the memory of some empty chunks to the operating system.
    pub(super) fn release_spare(&mut self) {
        self.chunks.release_spare(0);
    }

    /// Publishes the version being built and starts the next. The returned reader may be used on
    /// any thread.
    pub(super) fn publish(&mut self) -> HeapReader {
        assert!(!self.postpones_frees, "publishing frees retired objects");
        let retired = self.versions.retired_count();
        let reader = HeapReader {
            base: self.region.base,
            number: NonZeroU64::new(self.building),
            _version: self.versions.publish(self.building, self.region.clone()),
        };
        self.building += 1;
        let mem = HeapRef {
            base: self.region.base,
            life: PhantomData,
        };
        self.versions.reclaim(
            retired + FREED_PER_VERSION,
            |retired| match *retired {
                Retired::Object(low, high) => mem.created_in(HeapHandle::of_halves(low, high)),
                Retired::Bucket(copy) => self.buckets.created_in(copy),
                Retired::Record(copy) => self.records.created_in(copy),
            },
            &mut self.unreachable,
        );

        self.buckets.set_oldest(self.versions.oldest());
        self.records.set_oldest(self.versions.oldest());
        let garbage_bytes = self.garbage_bytes();
        let mut unreachable = std::mem::take(&mut self.unreachable);
        for retired in unreachable.drain(..) {
            match retired {
                Retired::Object(low, high) => self.free_garbage(HeapHandle::of_halves(low, high)),
                Retired::Bucket(copy) => self.buckets.free(copy),
                Retired::Record(copy) => self.records.free(copy),
            }
        }
        self.unreachable = unreachable;
        self.freed_bytes += garbage_bytes - self.garbage_bytes();

        self.chunks.release_spare(SPARE_CHUNKS);
        self.buckets.release_spare();
        self.records.release_spare();
        reader
    }

    /// Frees a retired object that no held version reaches.
    #[inline]
    fn free_garbage(&mut self, handle: HeapHandle) {
        let words = self.keep_for_reuse(handle).unwrap_or_else(|| {
            let words = self.mem().words(handle).len();
            self.chunks.free(handle);
            words
        });
        self.garbage_words -= 1 + words;
    }
}

/// Compaction: empties sparse chunks so that their memory can be returned to the operating system.
impl Heap {
    /// Closes sparse chunks if they waste enough memory. If it returns true, the caller must move
    /// their objects ([`Heap::is_closed`]). Call immediately after publishing a version. More waste
    /// is tolerated unless the server `is_idle`.
    pub(super) fn close_sparse_chunks(&mut self, is_idle: bool) -> bool {
        if !self.chunks.is_check_due(is_idle) {
            return false;
        }
        self.free_recent();
        self.chunks.close_sparse(is_idle)
    }

    /// Returns whether the object is in a chunk that is being compacted. Copying it into the
    /// version being built moves it.
    #[inline]
    pub(super) fn is_closed(&self, handle: HeapHandle) -> bool {
        self.chunks.is_closed(handle)
    }
}

#[cfg(all(test, feature = "loom"))]
mod loom_tests {
    use super::*;
    use loom::cell::UnsafeCell;

    /// A heap slot without contents. Only the accesses to it matter.
    struct Place(UnsafeCell<()>);

    // SAFETY: the cell holds no data. It only reports accesses to loom, which detects unordered
    // ones.
    unsafe impl Sync for Place {}

    /// Two threads each read a version that reaches the same object, and the writer reuses its slot
    /// as early as allowed.
    #[test]
    fn loom_versions_keep_what_is_read() {
        loom::model(|| {
            let place = loom::sync::Arc::new(Place(UnsafeCell::new(())));
            let mut versions = VersionTracker::<(), u64>::new();
            let mut unreachable = Vec::new();
            let readers = [1, 2].map(|number| {
                let held = versions.publish(number, ());
                let place = place.clone();
                loom::thread::spawn(move || {
                    place.0.with(|_| ());
                    drop(held);
                })
            });
            versions.retire(1);
            drop(versions.publish(3, ()));
            versions.reclaim(9, |created_in| *created_in, &mut unreachable);
            if !unreachable.is_empty() {
                place.0.with_mut(|_| ());
            }
            for reader in readers {
                reader.join().expect("the reader does not panic");
            }
            versions.reclaim(9, |created_in| *created_in, &mut unreachable);
            assert_eq!(unreachable, [1]);
            place.0.with_mut(|_| ());
        });
    }
}
