//! The allocator of a heap. It divides the region into chunks, each with slots of one size.

use super::memory::{HeapRegion, LargeObject, shadow};
use super::{
    CHUNK_BITS, CHUNK_WORDS, DESCRIPTOR, EMPTY, HeapHandle, LARGE, LARGE_WORDS, LEN_BITS, LEN_MASK,
    LINE_WORDS, SMALL_WORDS, STEP_CHUNKS,
};
use falconer_wire::prefetch;
use std::collections::VecDeque;
use std::sync::Arc;

/// From this many chunks on, a growing heap has the pages of its next step allocated in advance.
const PREFAULT_FROM_CHUNKS: usize = 4 * STEP_CHUNKS;
/// Number of empty chunks that keep their memory. The others are returned to the operating system.
pub(super) const SPARE_CHUNKS: usize = 64;
/// Chunks released per published version, at one system call each. Bounded because compaction
/// empties all its chunks at the end.
const RELEASED_PER_VERSION: usize = 16;
/// Minimum amount freed since the last compaction check before another is made.
const COMPACT_AFTER_FREED_WORDS: usize = 64 * CHUNK_WORDS;
/// Compaction walks the whole tree, so it also requires that sparse chunks waste at least one part
/// in this many of resident memory.
const COMPACT_WASTE_DIVISOR: usize = 32;
/// Under load, writes reuse most free slots soon, and compaction delays them. It then requires this
/// larger share, plus a fixed amount.
const BUSY_WASTE_DIVISOR: usize = 8;
const BUSY_WASTE_BYTES: usize = 8 << 20;
/// End of a chunk's free list.
const NO_SLOT: u16 = u16::MAX;

/// Metadata of a chunk. Its free slots form an intrusive linked list.
#[derive(Clone, Copy)]
struct HeapChunk {
    /// Words per slot, or 0 for an unassigned chunk.
    stride: u16,
    used: u16,
    /// Offset of the first slot that has never been used.
    fresh: u16,
    free: u16,
    /// True if the chunk is in [`ChunkAllocator::available`].
    listed: bool,
    /// True while the chunk is being compacted. It accepts no new objects.
    closed: bool,
    large: bool,
}

pub(super) struct ChunkAllocator {
    region: Arc<HeapRegion>,
    chunks: Vec<HeapChunk>,
    /// Chunks with free slots, indexed by stride. Index 0 holds the chunks for large objects.
    available: Vec<Vec<u32>>,
    /// Empty chunks: `spare` ones still have memory, `released` ones have released it.
    spare: VecDeque<u32>,
    released: Vec<u32>,
    used_words: usize,
    /// Words freed since the last compaction check.
    freed_words: usize,
    /// The last check found waste that is worth compacting only when the server is idle.
    awaits_idle: bool,
}

impl ChunkAllocator {
    pub(super) fn new(region: Arc<HeapRegion>) -> ChunkAllocator {
        // Chunk 0 holds no objects, because handle 0 is the null handle.
        let none = HeapChunk {
            stride: 0,
            used: 1,
            fresh: 0,
            free: NO_SLOT,
            listed: false,
            closed: false,
            large: false,
        };
        let available = vec![Vec::new(); SMALL_WORDS + 1];
        let spare = VecDeque::new();
        let released = Vec::new();
        ChunkAllocator {
            region,
            chunks: vec![none],
            available,
            spare,
            released,
            used_words: 0,
            freed_words: 0,
            awaits_idle: false,
        }
    }

    /// Returns the size of all slots that are taken, and of the payloads of large objects.
    pub(super) fn used_words(&self) -> usize {
        self.used_words
    }

    pub(super) fn resident_bytes(&self) -> usize {
        (self.chunks.len() - self.released.len()) * CHUNK_WORDS * 8
    }

    /// Returns whether empty chunks are waiting to be released.
    pub(super) fn has_excess(&self) -> bool {
        self.spare.len() > SPARE_CHUNKS
    }

    #[inline]
    pub(super) fn is_closed(&self, handle: HeapHandle) -> bool {
        self.chunks[handle.0 as usize >> CHUNK_BITS].closed
    }

    /// Returns the size of the slot, if another object may take it without the slot being freed.
    #[inline]
    pub(super) fn reusable_stride(&self, handle: HeapHandle) -> Option<usize> {
        let chunk = &self.chunks[handle.0 as usize >> CHUNK_BITS];
        (!chunk.large && !chunk.closed).then_some(chunk.stride.into())
    }

    /// Returns whether the handle is at the start of a slot with this many words.
    #[inline]
    pub(super) fn starts_slot(&self, handle: HeapHandle, stride: usize) -> bool {
        let chunk = &self.chunks[handle.0 as usize >> CHUNK_BITS];
        let offset = handle.0 as usize % CHUNK_WORDS;
        usize::from(chunk.stride) == stride
            && offset.is_multiple_of(stride)
            && offset < chunk.fresh.into()
    }

    fn at(&self, handle: HeapHandle) -> *mut u64 {
        self.region.base.wrapping_add(handle.0 as usize)
    }

    /// Returns the slot for a large object with a payload of `words`.
    pub(super) fn take_large(&mut self, words: usize) -> HeapHandle {
        self.used_words += words;
        self.take(LARGE_WORDS, true)
    }

    #[inline(never)]
    pub(super) fn take(&mut self, stride: usize, large: bool) -> HeapHandle {
        let list = if large { 0 } else { stride };
        self.used_words += stride;
        loop {
            let Some(&at) = self.available[list].last() else {
                self.add_chunk(stride, large);
                continue;
            };
            let start = (at as usize) << CHUNK_BITS;
            let chunk = &mut self.chunks[at as usize];
            if chunk.stride as usize == stride && chunk.large == large && !chunk.closed {
                if chunk.free != NO_SLOT {
                    let handle = HeapHandle((start + chunk.free as usize) as u64);
                    shadow::show(self.region.base.wrapping_add(handle.0 as usize), stride);
                    // SAFETY: the slot is free, so its second word is the offset of the next free
                    // slot.
                    chunk.free = unsafe { *self.region.base.add(handle.0 as usize + 1) } as u16;
                    assert!(
                        chunk.free == NO_SLOT || chunk.free < chunk.fresh,
                        "the heap's free list is corrupt"
                    );
                    chunk.used += 1;
                    if chunk.free != NO_SLOT {
                        let next = start + chunk.free as usize;
                        self.prefetch_slot(next, stride);
                    }
                    return handle;
                }
                if chunk.fresh as usize + stride <= DESCRIPTOR {
                    let handle = HeapHandle((start + chunk.fresh as usize) as u64);
                    chunk.fresh += stride as u16;
                    chunk.used += 1;
                    // Another core may have populated these pages.
                    self.prefetch_slot(handle.0 as usize + stride, stride);
                    return handle;
                }
                chunk.listed = false;
            }
            // The chunk is full, closed, or was reassigned to another size class.
            self.available[list].pop();
        }
    }

    /// Prepares the slot at this word offset for the next object of its size.
    #[inline]
    fn prefetch_slot(&self, offset: usize, stride: usize) {
        const LINES_MAX: usize = 6;
        let lines = (stride / LINE_WORDS + 2).min(LINES_MAX);
        prefetch::lines_for_write(self.region.base.wrapping_add(offset).cast(), lines);
    }

    #[cold]
    fn add_chunk(&mut self, stride: usize, large: bool) {
        let chunk = HeapChunk {
            stride: stride as u16,
            used: 0,
            fresh: 0,
            free: NO_SLOT,
            listed: true,
            closed: false,
            large,
        };
        let has_memory = !self.spare.is_empty();
        let at = self
            .spare
            .pop_back()
            .or_else(|| self.released.pop())
            .unwrap_or(self.chunks.len() as u32);
        if at as usize == self.chunks.len() {
            // The last accessible chunk is beyond the limit for handles.
            let next = self.chunks.len() + 1;
            if next.is_multiple_of(STEP_CHUNKS) {
                self.region.open(next);
                if next >= PREFAULT_FROM_CHUNKS {
                    self.region.prefault(next + STEP_CHUNKS);
                }
            }
            self.chunks.push(chunk);
        } else {
            self.chunks[at as usize] = chunk;
            let start = self.at(HeapHandle(u64::from(at) << CHUNK_BITS));
            shadow::show(start, CHUNK_WORDS);
            // Old contents must not pass for the header of a slot that has not been used yet.
            if has_memory && (large || cfg!(debug_assertions)) {
                // SAFETY: the chunk is accessible and holds no objects.
                unsafe { start.write_bytes(0, CHUNK_WORDS) };
            }
        }
        // A large tree will fill the chunk, and one system call is cheaper than a fault per page.
        if !has_memory && at as usize >= STEP_CHUNKS {
            self.advise(at, libc::MADV_POPULATE_WRITE);
        }
        self.describe(at, if large { LARGE } else { stride });
        self.available[if large { 0 } else { stride }].push(at);
    }

    /// Writes the descriptor of an empty chunk. `len` is the length in the headers of its objects,
    /// or 0.
    fn describe(&mut self, at: u32, len: usize) {
        // SAFETY: the chunk is accessible, and no thread reads its descriptor while it holds no
        // objects.
        unsafe {
            *self
                .at(HeapHandle(u64::from(at) << CHUNK_BITS))
                .add(DESCRIPTOR) = (len as u64) << LEN_BITS
        };
    }

    #[inline(never)]
    pub(super) fn free(&mut self, handle: HeapHandle) {
        let at = handle.0 as usize >> CHUNK_BITS;
        let place = self.at(handle);
        let chunk = &mut self.chunks[at];
        let stride = chunk.stride as usize;
        let offset = handle.0 as usize % CHUNK_WORDS;
        assert!(
            at > 0 && chunk.used > 0 && offset + stride <= chunk.fresh as usize,
            "invalid heap handle {handle:?}"
        );
        if chunk.large {
            // SAFETY: the slot is accessible. Unless it is free, it holds what `Heap::add_large`
            // stored.
            let large = unsafe {
                assert!(
                    offset.is_multiple_of(LARGE_WORDS) && *place & LEN_MASK == LARGE as u64,
                    "invalid heap handle {handle:?}"
                );
                LargeObject::read(place)
            };
            self.used_words -= large.words;
            large.free();
        }
        chunk.used -= 1;
        self.used_words -= stride;
        self.freed_words += stride;
        // SAFETY: the object is unreachable by rules 2 and 3 of `heap`. Every slot has at least two
        // words.
        unsafe {
            *place = EMPTY;
            *place.add(1) = u64::from(chunk.free);
            if cfg!(debug_assertions) {
                for i in 2..stride {
                    *place.add(i) = 0xdddd_dddd_dddd_dddd;
                }
            }
        }
        chunk.free = offset as u16;
        shadow::hide(place, stride);
        let list = if chunk.large { 0 } else { stride };
        // Keep the chunk that is allocated from next even if empty, or alternating creates and
        // deletes would rebuild it each time.
        if chunk.used == 0 && (chunk.closed || self.available[list].last() != Some(&(at as u32))) {
            return self.recycle_chunk(at as u32);
        }
        if !chunk.listed && !chunk.closed {
            chunk.listed = true;
            // An empty chunk kept for that reason is no longer needed.
            let is_kept = |last: &mut u32| {
                self.chunks[*last as usize].used == 0
                    && self.chunks[*last as usize].stride as usize == stride
            };
            if let Some(kept) = self.available[list].pop_if(is_kept) {
                self.recycle_chunk(kept);
            }
            self.available[list].push(at as u32);
        }
    }

    /// Makes an empty chunk available to any size class.
    fn recycle_chunk(&mut self, at: u32) {
        let chunk = &mut self.chunks[at as usize];
        chunk.stride = 0;
        chunk.listed = false;
        chunk.closed = false;
        self.describe(at, 0);
        self.spare.push_back(at);
    }

    /// Returns the memory of some empty chunks to the operating system if there are more than
    /// `kept`.
    pub(super) fn release_spare(&mut self, kept: usize) {
        for _ in 0..self
            .spare
            .len()
            .saturating_sub(kept)
            .min(RELEASED_PER_VERSION)
        {
            let at = self
                .spare
                .pop_front()
                .expect("the loop is bounded by the length");
            self.advise(at, libc::MADV_DONTNEED);
            self.released.push(at);
        }
    }

    /// Populates or releases the memory of an empty chunk.
    fn advise(&self, at: u32, advice: i32) {
        assert_eq!(
            self.chunks[at as usize].used, 0,
            "madvise may discard the contents of the chunk"
        );
        // SAFETY: the range is a chunk of this heap that holds no objects.
        unsafe { self.region.advise(at as usize, advice) };
    }

    /// Returns whether enough has been freed to look for sparse chunks.
    pub(super) fn is_check_due(&self, is_idle: bool) -> bool {
        self.freed_words >= COMPACT_AFTER_FREED_WORDS.max(self.resident_bytes() / 8 / 4)
            || (is_idle && self.awaits_idle)
    }

    /// Closes the sparse chunks, and returns true, if they waste enough memory.
    pub(super) fn close_sparse(&mut self, is_idle: bool) -> bool {
        self.freed_words = 0;
        let free_words = |at: usize| {
            CHUNK_WORDS - self.chunks[at].used as usize * self.chunks[at].stride as usize
        };
        let is_sparse = |at: &usize| {
            let chunk = &self.chunks[*at];
            // One chunk of each size class stays open to receive the moved objects.
            let takes = self.available[chunk.stride as usize].last() == Some(&(*at as u32));
            chunk.used > 0 && free_words(*at) > CHUNK_WORDS / 3 && !takes && !chunk.large
        };
        let sparse: Vec<usize> = (1..self.chunks.len()).filter(is_sparse).collect();
        let waste_bytes: usize = sparse.iter().map(|at| free_words(*at) * 8).sum();
        let is_wasteful = waste_bytes >= self.resident_bytes() / COMPACT_WASTE_DIVISOR;
        self.awaits_idle = is_wasteful
            && !is_idle
            && waste_bytes < self.resident_bytes() / BUSY_WASTE_DIVISOR + BUSY_WASTE_BYTES;
        if !is_wasteful || self.awaits_idle {
            return false;
        }
        for at in sparse {
            self.chunks[at].closed = true;
        }
        true
    }
}

impl Drop for ChunkAllocator {
    /// Hands the large objects to the region, because published versions may outlive the heap.
    fn drop(&mut self) {
        let mut orphans = self
            .region
            .orphans
            .lock()
            .expect("no panic under this lock");
        for (at, chunk) in self
            .chunks
            .iter()
            .enumerate()
            .filter(|(_, chunk)| chunk.large && chunk.used > 0)
        {
            for offset in (0..chunk.fresh as usize).step_by(LARGE_WORDS) {
                let place = self.at(HeapHandle((at << CHUNK_BITS | offset) as u64));
                shadow::show(place, LARGE_WORDS);
                // SAFETY: the slot has been used, so it holds a large object unless its header
                // marks it as free.
                unsafe {
                    if *place != EMPTY {
                        orphans.push(LargeObject::read(place));
                    }
                }
            }
        }
    }
}
