//! The writer of the heap: it allocates and retires objects, publishes versions, and frees what no
//! reader can reach. The numbered rules are those of the [parent module](super).

use super::chunks::{ChunkAllocator, SPARE_CHUNKS};
use super::memory::{HeapRegion, LargeObject, discard_bytes};
use super::reader::{HeapReader, HeapRef, bytes, bytes_mut};
use super::rows::{RowMut, RowWriter};
use super::{
    BUCKET_SLOTS, CHUNK_WORDS, EMPTY, HeapHandle, LARGE, LEN_BITS, LOG_WORDS, RECORD_SLOTS,
    SMALL_WORDS, invalid_handle,
};
use crate::versions::{VersionRef, VersionTracker};
use falconer_wire::prefetch;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of objects freed per published version, in addition to as many as that version
/// retired.
const FREED_PER_VERSION: usize = 1024;
/// Amount of garbage that may stay unfreed while there are no writes.
const GARBAGE_WORDS: usize = 8 * CHUNK_WORDS;
/// Undoing a multi returns the pages of the values of this size to the operating system at once.
pub const DISCARDED_BYTES_MIN: usize = 64 << 10;
/// Limit on the recently freed slots of all size classes: about what a few large batches replace.
/// Sanitizers must see every free.
const RECENT_WORDS_MAX: usize = if cfg!(asan) { 0 } else { 16 * CHUNK_WORDS };
/// Prefetch distance, in slots of one size class, while reusing them.
const REUSED_AHEAD: usize = 2;
/// Even a prefetch waits for a TLB miss. Touching this many slots at once lets their misses
/// overlap.
const REUSED_TOGETHER: usize = 8;
const FREED_TOGETHER: usize = 32;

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

/// The writer of a heap.
pub(crate) struct Heap {
    region: Arc<HeapRegion>,
    pub(super) chunks: ChunkAllocator,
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
    pub(crate) fn new() -> Heap {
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
    pub(crate) fn mem(&self) -> HeapRef<'_> {
        HeapRef::new(&self.region)
    }

    /// Returns a reader that also sees the version being built.
    ///
    /// # Safety
    ///
    /// The reader must not be used while objects are written, so the owner of the heap must keep it
    /// private and lend the two only together.
    pub(crate) unsafe fn own_reader(&self) -> HeapReader {
        HeapReader::new(&self.region, None, VersionRef::new(self.region.clone()))
    }

    /// Returns the size of all objects, including those that only older versions reach.
    pub(crate) fn used_bytes(&self) -> usize {
        (self.chunks.used_words() - self.recent_words) * 8
            + self.buckets.used_bytes()
            + self.records.used_bytes()
    }

    /// Returns the size of the objects that only older versions reach, with their headers.
    pub(crate) fn garbage_bytes(&self) -> usize {
        self.garbage_words * 8 + self.buckets.copied_bytes() + self.records.copied_bytes()
    }

    pub(crate) fn freed_bytes(&self) -> usize {
        self.freed_bytes
    }

    /// Returns whether more objects or chunks are waiting to be freed than the few that every
    /// version leaves behind.
    pub(crate) fn has_garbage(&self) -> bool {
        self.garbage_bytes() > 8 * GARBAGE_WORDS
            || self.chunks.has_excess()
            || self.buckets.has_excess()
            || self.records.has_excess()
    }

    /// Returns the size of all chunks that are backed by memory.
    pub(crate) fn resident_bytes(&self) -> usize {
        self.chunks.resident_bytes() + self.buckets.resident_bytes() + self.records.resident_bytes()
    }

    /// Returns the number of the version being built.
    pub(crate) fn building(&self) -> u64 {
        self.building
    }

    pub(crate) fn add_bucket(&mut self) {
        self.buckets.push(self.building);
    }

    #[inline(always)]
    pub(crate) fn bucket_mut(&mut self, number: u32) -> RowMut<'_, BUCKET_SLOTS> {
        let retire = |copy| self.versions.retire(Retired::Bucket(copy));
        self.buckets.make_mut(number, self.building, retire)
    }

    /// Returns false if the bucket is full.
    #[inline(always)]
    pub(crate) fn append_to_bucket(&mut self, number: u32, word: u64) -> bool {
        let retire = |copy| self.versions.retire(Retired::Bucket(copy));
        self.buckets.try_append(number, self.building, word, retire)
    }

    /// Returns the number of a record with arbitrary contents. Freed numbers come first.
    pub(crate) fn add_record(&mut self) -> u32 {
        let free = self.free_records.pop();
        free.unwrap_or_else(|| self.records.push(self.building))
    }

    /// Lets [`Heap::add_record`] return this number again. Older versions keep their contents.
    pub(crate) fn free_record(&mut self, number: u32) {
        self.free_records.push(number);
    }

    #[inline(always)]
    pub(crate) fn record_mut(&mut self, number: u32) -> RowMut<'_, RECORD_SLOTS> {
        let retire = |copy| self.versions.retire(Retired::Record(copy));
        self.records.make_mut(number, self.building, retire)
    }

    pub(crate) fn largest_object_bytes(&self) -> usize {
        self.largest_words * size_of::<u64>()
    }

    /// Returns the address of a slot that the allocator has provided.
    fn at(&self, handle: HeapHandle) -> *mut u64 {
        self.region.base.wrapping_add(handle.0 as usize)
    }

    /// Returns the payload of an object that belongs to the version being built. Panics for any
    /// other object.
    #[inline]
    pub(crate) fn words_mut(&mut self, handle: HeapHandle) -> &mut [u64] {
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
    pub(crate) fn pair(&mut self, from: HeapHandle, to: HeapHandle) -> (&[u64], &mut [u64]) {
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
    pub(crate) fn alloc(&mut self, words: usize) -> HeapHandle {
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
    pub(crate) fn alloc_large(&mut self, words: usize) -> HeapHandle {
        self.add_large(LargeObject::new(words, 0, &[]))
    }

    /// Like [`Heap::alloc`], for an object that holds `bytes` at byte `offset`. A large object is
    /// then written only once.
    #[inline(always)]
    pub(crate) fn alloc_holding(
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
    pub(crate) fn is_new(&self, handle: HeapHandle) -> bool {
        self.mem().created_in(handle) == self.building
    }

    /// Copy-on-write: returns a mutable object with the same contents. If that requires a copy, the
    /// original is retired.
    #[inline(always)]
    pub(crate) fn make_mut(&mut self, handle: HeapHandle) -> HeapHandle {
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
    pub(crate) fn splice(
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
    pub(crate) fn log_tail_mut(&mut self, handle: HeapHandle, len: usize) -> &mut [u64] {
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
    pub(crate) fn retire(&mut self, handle: HeapHandle) {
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
    pub(crate) fn postpone_frees(&mut self) {
        self.postpones_frees = true;
    }

    /// Takes back a retirement that is still postponed.
    pub(crate) fn revive(&mut self, handle: HeapHandle) {
        assert!(self.postpones_frees, "the object may have been freed");
        self.revived.push(handle);
    }

    #[inline]
    pub(crate) fn resume_frees(&mut self) {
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
    pub(crate) fn discard_postponed_pages(&mut self) {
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
    /// is no longer allocated would otherwise keep all others out.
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
    pub(crate) fn free_recent(&mut self) {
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
    pub(crate) fn release_spare(&mut self) {
        self.chunks.release_spare(0);
    }

    /// Publishes the version being built and starts the next. The returned reader may be used on
    /// any thread.
    pub(crate) fn publish(&mut self) -> HeapReader {
        assert!(!self.postpones_frees, "publishing frees retired objects");
        let retired = self.versions.retired_count();
        let version = self.versions.publish(self.building, self.region.clone());
        let reader = HeapReader::new(&self.region, NonZeroU64::new(self.building), version);
        self.building += 1;
        let mem = HeapRef::new(&self.region);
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
    pub(crate) fn close_sparse_chunks(&mut self, is_idle: bool) -> bool {
        if !self.chunks.is_check_due(is_idle) {
            return false;
        }
        self.free_recent();
        self.chunks.close_sparse(is_idle)
    }

    /// Returns whether the object is in a chunk that is being compacted. Copying it into the
    /// version being built moves it.
    #[inline]
    pub(crate) fn is_closed(&self, handle: HeapHandle) -> bool {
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
