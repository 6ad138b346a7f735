//! Memory that one thread writes and any number of threads read without locks: objects of 64-bit words, named by handles.
//! Objects are made for the version that is being built and can be changed until that is published; from then on nobody
//! writes them. What a version replaces is freed when every [`Reader`] that can reach it is gone.
//!
//! ```text
//! object   header: version that made it << 10 | words with the header (0: large)   payload
//! large    header   address   words      the payload is an allocation of its own, always from 4 KiB on
//! free     EMPTY    next free place in its chunk
//! ```
//! All `unsafe` code of the tree is here. It rests on three rules, the first two of which are checked on every access:
//! 1. only objects of the version being built are written ([`Heap::words_mut`] panics for others);
//! 2. an object that is given up is freed at once only if no version was published with it;
//! 3. what is given up is not reached from the version being built any more. This the tree has to keep to. A handle that
//!    outlives its object finds an empty payload, or another object.
//!
//! Refuses to know what the words mean.

use super::versions::{Held, Versions};
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};

/// Objects of one size stand in chunks of 64 KiB.
const CHUNK_WORDS: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: u32 = 13;
/// The longest object in a chunk, header included.
const SMALL_WORDS: usize = 512;
/// A large object's place in a chunk.
const LARGE_WORDS: usize = 3;
/// Bits of a header that say how long the object is.
const LEN_BITS: u32 = 10;
/// The header of a free place: an object without a payload.
const EMPTY: u64 = 1;
/// Chunks become accessible so many at a time.
const STEP_CHUNKS: usize = 64;
/// Chunks without objects that keep their memory; that of others goes back to the system.
const SPARE_CHUNKS: usize = 64;
/// So many go back when a version is published, each by a system call. Chunks that are being emptied all become empty at the end.
const RELEASED_PER_VERSION: usize = 16;
/// Objects that are freed at most when a version is published, beyond as many as it has given up itself.
const FREED_PER_VERSION: usize = 1024;
/// So much may wait to be freed for as long as nothing is written.
const GARBAGE_WORDS: usize = 8 * CHUNK_WORDS;
/// Chunks are emptied when at least so much was freed since the last time.
const MOVED_FOR_WORDS: usize = 64 * CHUNK_WORDS;
/// And when so large a part of all memory is free in them: emptying them takes a walk through everything.
const MOVED_FOR_ONE_IN: usize = 32;
/// Words of a cache line.
const LINE_WORDS: usize = 8;
/// While a longer object is copied the processor fetches ahead by itself.
const PREFETCHED_WORDS_MAX: usize = 256;
/// So many objects ahead are prefetched while they are freed.
const FREED_AHEAD: usize = 12;
/// No free place.
const NOWHERE: u16 = u16::MAX;

/// Names an object: the place of its header in words. Fits 36 bits, so 512 GiB of objects, and large ones on top.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Handle(u64);

impl Handle {
    pub(super) const BITS: u32 = 36;
    pub(super) const NONE: Handle = Handle(0);

    pub(super) fn of(bits: u64) -> Handle {
        Handle(bits)
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    pub(super) fn is_none(self) -> bool {
        self.0 == 0
    }
}

/// The address range of one heap. Its pages come with their first use.
struct Region {
    base: *mut u64,
    words: usize,
    /// Large objects that outlived their heap.
    orphans: Mutex<Vec<Large>>,
}

/// In a build with AddressSanitizer nobody may look at free places: it ends the process.
#[cfg(asan)]
mod shadow {
    unsafe extern "C" {
        fn __asan_poison_memory_region(at: *const u64, bytes: usize);
        fn __asan_unpoison_memory_region(at: *const u64, bytes: usize);
    }

    pub fn hide(at: *const u64, words: usize) {
        // SAFETY: marks memory of ours, and leaves it as it is.
        unsafe { __asan_poison_memory_region(at, words * 8) }
    }

    pub fn show(at: *const u64, words: usize) {
        // SAFETY: as above.
        unsafe { __asan_unpoison_memory_region(at, words * 8) }
    }
}

#[cfg(not(asan))]
mod shadow {
    pub fn hide(_at: *const u64, _words: usize) {}

    pub fn show(_at: *const u64, _words: usize) {}
}

struct Large {
    at: *mut u64,
    words: usize,
}

// SAFETY: a pointer to memory that is only freed by whoever owns this value; see the module heading for who may write.
unsafe impl Send for Large {}
// SAFETY: as above.
unsafe impl Send for Region {}
// SAFETY: as above; what is behind `base` is written by the one Heap, where no Reader looks.
unsafe impl Sync for Region {}

impl Region {
    /// Twice the machine's memory of addresses, since holes are possible; they cost nothing.
    fn reserve() -> Region {
        // SAFETY: asks for numbers only.
        let (pages, page_bytes) = unsafe { (libc::sysconf(libc::_SC_PHYS_PAGES), libc::sysconf(libc::_SC_PAGESIZE)) };
        let machine_words = (pages.max(0) as usize).saturating_mul(page_bytes.max(0) as usize) / 8;
        let words = (machine_words * 2).clamp(1 << 27, 1 << Handle::BITS);
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: a new mapping where the kernel has room; nothing else is touched.
        let base = unsafe { libc::mmap(std::ptr::null_mut(), words * 8, libc::PROT_NONE, flags, -1, 0) };
        assert!(base != libc::MAP_FAILED, "{} MiB of addresses for the tree: {}", words >> 17, std::io::Error::last_os_error());
        Region { base: base.cast(), words, orphans: Mutex::default() }
    }

    /// Makes the chunks from `first` on accessible.
    fn open(&self, first: usize) {
        let words = STEP_CHUNKS * CHUNK_WORDS;
        assert!((first * CHUNK_WORDS + words) <= self.words, "the tree is larger than the machine's memory");
        // SAFETY: the range lies within the mapping, as just checked.
        let failed = unsafe { libc::mprotect(self.base.add(first * CHUNK_WORDS).cast(), words * 8, libc::PROT_READ | libc::PROT_WRITE) };
        assert!(failed == 0, "memory for the tree: {}", std::io::Error::last_os_error());
        // Another heap may have had these addresses.
        shadow::show(self.base.wrapping_add(first * CHUNK_WORDS), words);
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        for large in self.orphans.get_mut().expect("no panic under this lock").drain(..) {
            large.free();
        }
        // SAFETY: our own mapping; whoever could look into it had an Arc of this value.
        unsafe { libc::munmap(self.base.cast(), self.words * 8) };
    }
}

impl Large {
    fn layout(words: usize) -> Layout {
        Layout::array::<u64>(words).expect("objects are far smaller than memory")
    }

    fn new(words: usize) -> Large {
        // SAFETY: the layout is not empty: `alloc_large` has checked that.
        let at = unsafe { alloc(Large::layout(words)) }.cast::<u64>();
        if at.is_null() {
            handle_alloc_error(Large::layout(words));
        }
        // SAFETY: as long as it was asked for. Words must have a value before anybody makes a slice of them.
        unsafe { at.write_bytes(0, words) };
        Large { at, words }
    }

    fn free(self) {
        // SAFETY: allocated by `new` with this layout, and owned by `self`.
        unsafe { dealloc(self.at.cast(), Large::layout(self.words)) };
    }
}

/// Looks into the heap for as long as a borrow lasts.
#[derive(Clone, Copy)]
pub(super) struct Mem<'a> {
    base: *const u64,
    life: PhantomData<&'a [u64]>,
}

impl<'a> Mem<'a> {
    /// The object's payload.
    #[inline]
    pub(super) fn words(self, handle: Handle) -> &'a [u64] {
        // SAFETY: handles come from this heap, so that a header stands there, and what is behind it is as long as it says.
        // Nobody writes it during this borrow: it belongs to a published version that is held, or to the one being built,
        // whose Heap is borrowed.
        unsafe {
            let at = self.base.add(handle.0 as usize);
            match (*at & ((1 << LEN_BITS) - 1)) as usize {
                0 => std::slice::from_raw_parts(*at.add(1) as *const u64, *at.add(2) as usize),
                len => std::slice::from_raw_parts(at.add(1), len - 1),
            }
        }
    }

    /// Which version made the object.
    #[inline]
    fn born(self, handle: Handle) -> u64 {
        // SAFETY: a header stands there, which nobody writes while the object lasts.
        unsafe { *self.base.add(handle.0 as usize) >> LEN_BITS }
    }

    /// Asks the processor to have the object's first `lines` cache lines ready.
    #[inline]
    pub(super) fn prefetch(self, handle: Handle, lines: usize) {
        (0..lines).for_each(|line| self.prefetch_word(handle, line * LINE_WORDS));
    }

    /// The same for the lines that come behind the first `lines`. Waits for the first.
    #[inline]
    pub(super) fn prefetch_rest(self, handle: Handle, lines: usize) {
        let words = self.words(handle).len();
        if words <= PREFETCHED_WORDS_MAX {
            (lines..=words / LINE_WORDS).for_each(|line| self.prefetch_word(handle, line * LINE_WORDS));
            self.prefetch_word(handle, words);
        }
    }

    /// The same for one word of it; the header is word 0.
    #[inline]
    pub(super) fn prefetch_word(self, handle: Handle, word: usize) {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a hint, which never faults.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(self.base.wrapping_add(handle.0 as usize + word).cast());
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = (handle, word);
    }
}

/// The words as bytes, in the order of memory.
#[inline]
pub(super) fn bytes(words: &[u64]) -> &[u8] {
    // SAFETY: every byte of a word is a valid u8, and the length is the same in bytes.
    unsafe { std::slice::from_raw_parts(words.as_ptr().cast(), words.len() * 8) }
}

/// As [`bytes`].
#[inline]
pub(super) fn bytes_mut(words: &mut [u64]) -> &mut [u8] {
    // SAFETY: as above, and every pattern of bytes is a valid word.
    unsafe { std::slice::from_raw_parts_mut(words.as_mut_ptr().cast(), words.len() * 8) }
}

/// Reads one version, on any thread. Its objects stay as long as this does.
#[derive(Clone)]
pub(super) struct Reader {
    base: *const u64,
    /// Keeps the version's objects, and their addresses.
    _version: Held<Arc<Region>>,
}

// SAFETY: the objects behind `base` that a version reaches are not written any more, and the Region is alive.
unsafe impl Send for Reader {}
// SAFETY: as above.
unsafe impl Sync for Reader {}

impl Reader {
    #[inline]
    pub(super) fn mem(&self) -> Mem<'_> {
        Mem { base: self.base, life: PhantomData }
    }
}

/// Places given back stand in a list through themselves.
#[derive(Clone, Copy)]
struct Chunk {
    /// Words of each place; 0 without any.
    stride: u16,
    used: u16,
    /// Where the places begin that were never used.
    fresh: u16,
    free: u16,
    /// Whether `room` names it.
    listed: bool,
    /// Nothing new comes here: it is being emptied.
    closed: bool,
    large: bool,
}

/// The writing end. See the module heading.
pub(super) struct Heap {
    region: Arc<Region>,
    chunks: Vec<Chunk>,
    /// Chunks with room, by the size of their objects; that of large ones first.
    room: Vec<Vec<u32>>,
    /// Chunks without objects: those with memory, and those without.
    spare: VecDeque<u32>,
    bare: Vec<u32>,
    /// The version being built.
    building: u64,
    versions: Versions<Arc<Region>, Handle>,
    /// Not reached by anybody any more. Empty between versions.
    doomed: Vec<Handle>,
    used_words: usize,
    /// Of the payloads of objects that are given up and not freed.
    garbage_words: usize,
    /// Words freed since chunks were last closed.
    freed_words: usize,
}

/// Objects of similar sizes share chunks, so that one takes the place of another: at most a sixteenth is lost.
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
        // Place 0 names nothing, so chunk 0 is never used.
        let none = Chunk { stride: 0, used: 1, fresh: 0, free: NOWHERE, listed: false, closed: false, large: false };
        Heap {
            region: Arc::new(Region::reserve()),
            chunks: vec![none],
            room: vec![Vec::new(); SMALL_WORDS + 1],
            spare: VecDeque::new(),
            bare: Vec::new(),
            building: 1,
            versions: Versions::new(),
            doomed: Vec::new(),
            used_words: 0,
            garbage_words: 0,
            freed_words: 0,
        }
    }

    #[inline]
    pub(super) fn mem(&self) -> Mem<'_> {
        Mem { base: self.region.base, life: PhantomData }
    }

    /// Reads the version being built too. Only for whoever owns this Heap, and lends both only together: nothing may read while
    /// objects are written.
    pub(super) fn own_reader(&self) -> Reader {
        Reader { base: self.region.base, _version: Held::new(self.region.clone()) }
    }

    /// Bytes of all objects, those included that only older versions reach.
    pub(super) fn used_bytes(&self) -> usize {
        self.used_words * 8
    }

    /// Whether objects or chunks wait to be freed, beyond the few that every version leaves behind.
    pub(super) fn has_garbage(&self) -> bool {
        self.garbage_words > GARBAGE_WORDS || self.spare.len() > SPARE_CHUNKS
    }

    /// Bytes of all chunks with memory.
    pub(super) fn resident_bytes(&self) -> usize {
        (self.chunks.len() - self.bare.len()) * CHUNK_WORDS * 8
    }

    fn at(&self, handle: Handle) -> *mut u64 {
        debug_assert!(handle.0 as usize >> CHUNK_BITS < self.chunks.len());
        // SAFETY: handles come from this heap and lie within its mapping.
        unsafe { self.region.base.add(handle.0 as usize) }
    }

    /// The object's payload, which must be of the version being built.
    #[inline]
    pub(super) fn words_mut(&mut self, handle: Handle) -> &mut [u64] {
        assert!(self.is_new(handle), "what is published does not change");
        // SAFETY: as in `Mem::words`; and nobody else looks there, since no Reader reaches the version being built, and this
        // Heap is borrowed.
        unsafe {
            let words = Mem { base: self.region.base, life: PhantomData }.words(handle);
            std::slice::from_raw_parts_mut(words.as_ptr().cast_mut(), words.len())
        }
    }

    /// Two different objects: one to read, and one to write.
    pub(super) fn pair(&mut self, from: Handle, to: Handle) -> (&[u64], &mut [u64]) {
        assert_ne!(from, to, "two objects");
        let from: *const [u64] = self.mem().words(from);
        // SAFETY: different objects do not overlap, and both are borrowed as long as this Heap is.
        (unsafe { &*from }, self.words_mut(to))
    }

    /// A new object with room for at least `words`, whose contents are arbitrary.
    pub(super) fn alloc(&mut self, words: usize) -> Handle {
        if words >= SMALL_WORDS {
            return self.alloc_large(words);
        }
        let stride = stride(words + 1);
        let handle = self.take(stride, false);
        // SAFETY: a place of `stride` words that nobody reaches.
        unsafe { *self.at(handle) = self.building << LEN_BITS | (stride as u64 & ((1 << LEN_BITS) - 1)) };
        handle
    }

    /// As [`Heap::alloc`], all zero.
    pub(super) fn alloc_zeroed(&mut self, words: usize) -> Handle {
        let handle = self.alloc(words);
        self.words_mut(handle).fill(0);
        handle
    }

    /// As [`Heap::alloc_zeroed`], in an allocation of its own, which is never [closed](Heap::is_closed).
    pub(super) fn alloc_large(&mut self, words: usize) -> Handle {
        assert!(words > 0, "an allocation is not empty");
        let handle = self.take(LARGE_WORDS, true);
        let large = Large::new(words);
        self.used_words += words;
        let at = self.at(handle);
        // SAFETY: a place of three words that nobody reaches.
        unsafe {
            *at = self.building << LEN_BITS;
            *at.add(1) = large.at as u64;
            *at.add(2) = large.words as u64;
        }
        handle
    }

    fn take(&mut self, stride: usize, large: bool) -> Handle {
        let list = if large { 0 } else { stride };
        self.used_words += stride;
        loop {
            let Some(&at) = self.room[list].last() else {
                self.add_chunk(stride, large);
                continue;
            };
            let start = (at as usize) << CHUNK_BITS;
            let chunk = &mut self.chunks[at as usize];
            if chunk.stride as usize == stride && chunk.large == large && !chunk.closed {
                if chunk.free != NOWHERE {
                    let handle = Handle((start + chunk.free as usize) as u64);
                    shadow::show(self.region.base.wrapping_add(handle.0 as usize), stride);
                    // SAFETY: a free place, whose second word is the offset of the next.
                    chunk.free = unsafe { *self.region.base.add(handle.0 as usize + 1) } as u16;
                    chunk.used += 1;
                    if chunk.free != NOWHERE {
                        let next = Handle((start + chunk.free as usize) as u64);
                        self.mem().prefetch(next, (stride / LINE_WORDS + 1).min(5));
                    }
                    return handle;
                }
                if chunk.fresh as usize + stride <= CHUNK_WORDS {
                    let handle = Handle((start + chunk.fresh as usize) as u64);
                    chunk.fresh += stride as u16;
                    chunk.used += 1;
                    return handle;
                }
                chunk.listed = false;
            }
            // Full, or by now of another size.
            self.room[list].pop();
        }
    }

    #[cold]
    fn add_chunk(&mut self, stride: usize, large: bool) {
        let chunk = Chunk { stride: stride as u16, used: 0, fresh: 0, free: NOWHERE, listed: true, closed: false, large };
        let has_memory = !self.spare.is_empty();
        let at = self.spare.pop_back().or_else(|| self.bare.pop()).unwrap_or(self.chunks.len() as u32);
        if at as usize == self.chunks.len() {
            if self.chunks.len() == 1 || self.chunks.len().is_multiple_of(STEP_CHUNKS) {
                self.region.open(self.chunks.len() / STEP_CHUNKS * STEP_CHUNKS);
            }
            self.chunks.push(chunk);
        } else {
            self.chunks[at as usize] = chunk;
            shadow::show(self.at(Handle(u64::from(at) << CHUNK_BITS)), CHUNK_WORDS);
        }
        // A tree that is not small will fill it. One system call is cheaper than a fault for each page.
        if !has_memory && at as usize >= STEP_CHUNKS {
            self.advise(at, libc::MADV_POPULATE_WRITE);
        }
        self.room[if large { 0 } else { stride }].push(at);
    }

    /// Whether the object is of the version being built, and so can be changed.
    #[inline]
    pub(super) fn is_new(&self, handle: Handle) -> bool {
        self.mem().born(handle) == self.building
    }

    /// The object as one of the version being built with room for `words` and what it holds: itself if it is, else a copy,
    /// and the old one is given up.
    #[inline]
    pub(super) fn own(&mut self, handle: Handle, words: usize) -> Handle {
        if self.is_new(handle) && (words == 0 || self.mem().words(handle).len() >= words) { handle } else { self.copy(handle, words) }
    }

    /// Out of line, so that [`Heap::own`] is small enough to stand in its callers.
    #[inline(never)]
    fn copy(&mut self, handle: Handle, words: usize) -> Handle {
        let len = self.mem().words(handle).len();
        let new = self.alloc(words.max(len));
        let (from, to) = self.pair(handle, new);
        to[..len].copy_from_slice(from);
        self.give_up(handle);
        new
    }

    /// The version being built does not reach the object any more.
    pub(super) fn give_up(&mut self, handle: Handle) {
        if self.is_new(handle) {
            return self.free(handle);
        }
        self.garbage_words += self.mem().words(handle).len();
        self.versions.give_up(handle);
    }

    fn free(&mut self, handle: Handle) {
        let at = handle.0 as usize >> CHUNK_BITS;
        let (place, chunk) = (self.at(handle), &mut self.chunks[at]);
        let stride = chunk.stride as usize;
        if chunk.large {
            // SAFETY: the place of a large object: address and length, as `alloc_large` left them.
            let large = unsafe { Large { at: *place.add(1) as *mut u64, words: *place.add(2) as usize } };
            self.used_words -= large.words;
            large.free();
        }
        chunk.used -= 1;
        self.used_words -= stride;
        self.freed_words += stride;
        // SAFETY: nobody reaches the object any more, by the rules of the module heading. Places have at least two words.
        unsafe {
            *place = EMPTY;
            *place.add(1) = u64::from(chunk.free);
            if cfg!(debug_assertions) {
                (2..stride).for_each(|i| *place.add(i) = 0xdddd_dddd_dddd_dddd);
            }
        }
        chunk.free = (handle.0 as usize & (CHUNK_WORDS - 1)) as u16;
        shadow::hide(place, stride);
        let list = if chunk.large { 0 } else { stride };
        // The only chunk with room keeps its memory, or a create and a delete in turn would make it anew each time.
        if chunk.used == 0 && (chunk.closed || self.room[list].last() != Some(&(at as u32))) {
            return self.put_aside(at as u32);
        }
        if !chunk.listed && !chunk.closed {
            chunk.listed = true;
            // One that was kept though it is empty is not the only one any more.
            let is_kept = |last: &mut u32| self.chunks[*last as usize].used == 0 && self.chunks[*last as usize].stride as usize == stride;
            if let Some(kept) = self.room[list].pop_if(is_kept) {
                self.put_aside(kept);
            }
            self.room[list].push(at as u32);
        }
    }

    /// The chunk is empty and may be used for any size.
    fn put_aside(&mut self, at: u32) {
        let chunk = &mut self.chunks[at as usize];
        (chunk.stride, chunk.listed, chunk.closed) = (0, false, false);
        self.spare.push_back(at);
    }

    /// Some chunks without objects give their memory back to the system, if there are more than `kept`.
    pub(super) fn release_spare(&mut self, kept: usize) {
        for _ in 0..self.spare.len().saturating_sub(kept).min(RELEASED_PER_VERSION) {
            let at = self.spare.pop_front().expect("more than none");
            self.advise(at, libc::MADV_DONTNEED);
            self.bare.push(at);
        }
    }

    /// Tells the kernel whether a chunk without objects needs memory. Should it refuse, the chunk can be used all the same.
    fn advise(&self, at: u32, advice: i32) {
        assert_eq!(self.chunks[at as usize].used, 0, "its contents may be lost");
        // SAFETY: a chunk of this heap in which nothing stands.
        unsafe { libc::madvise(self.at(Handle(u64::from(at) << CHUNK_BITS)).cast(), CHUNK_WORDS * 8, advice) };
    }

    /// The version being built is complete, and another begins. Whoever holds the Reader may look at it on any thread.
    pub(super) fn publish(&mut self) -> Reader {
        let given_up = self.versions.given_up();
        let reader = Reader { base: self.region.base, _version: self.versions.publish(self.building, self.region.clone()) };
        self.building += 1;
        let mem = Mem { base: self.region.base, life: PhantomData };
        self.versions.reclaim(given_up + FREED_PER_VERSION, |handle| mem.born(*handle), &mut self.doomed);
        while let Some(handle) = self.doomed.pop() {
            if let Some(ahead) = self.doomed.len().checked_sub(FREED_AHEAD) {
                self.mem().prefetch(self.doomed[ahead], 1);
            }
            self.garbage_words -= self.mem().words(handle).len();
            self.free(handle);
        }
        self.release_spare(SPARE_CHUNKS);
        reader
    }
}

/// Emptying chunks that are mostly free, so that their memory goes back to the system.
impl Heap {
    /// Closes such chunks if there are many. True: their objects are to be made anew elsewhere ([`Heap::is_closed`]).
    /// Comes right after a version was published.
    pub(super) fn close_sparse_chunks(&mut self) -> bool {
        if self.freed_words < MOVED_FOR_WORDS.max(self.resident_bytes() / 8 / 4) {
            return false;
        }
        self.freed_words = 0;
        let free_words = |at: usize| CHUNK_WORDS - self.chunks[at].used as usize * self.chunks[at].stride as usize;
        let is_sparse = |at: &usize| {
            let chunk = &self.chunks[*at];
            // One chunk of each size takes what comes out of the others.
            let takes = self.room[chunk.stride as usize].last() == Some(&(*at as u32));
            chunk.used > 0 && free_words(*at) > CHUNK_WORDS / 3 && !takes && !chunk.large
        };
        let sparse: Vec<usize> = (1..self.chunks.len()).filter(is_sparse).collect();
        if sparse.iter().map(|at| free_words(*at) * 8).sum::<usize>() < self.resident_bytes() / MOVED_FOR_ONE_IN {
            return false;
        }
        sparse.into_iter().for_each(|at| self.chunks[at].closed = true);
        true
    }

    /// Whether the object stands where nothing should stand any more. Making it one of the version being built moves it.
    #[inline]
    pub(super) fn is_closed(&self, handle: Handle) -> bool {
        self.chunks[handle.0 as usize >> CHUNK_BITS].closed
    }
}

impl Drop for Heap {
    /// Versions may outlive the heap, and with them its large objects.
    fn drop(&mut self) {
        let mut orphans = self.region.orphans.lock().expect("no panic under this lock");
        for (at, chunk) in self.chunks.iter().enumerate().filter(|(_, chunk)| chunk.large && chunk.used > 0) {
            for offset in (0..chunk.fresh as usize).step_by(LARGE_WORDS) {
                let place = self.at(Handle((at << CHUNK_BITS | offset) as u64));
                shadow::show(place, LARGE_WORDS);
                // SAFETY: a place that was used; free ones say so in their header.
                unsafe {
                    if *place != EMPTY {
                        orphans.push(Large { at: *place.add(1) as *mut u64, words: *place.add(2) as usize });
                    }
                }
            }
        }
    }
}

#[cfg(all(test, feature = "loom"))]
mod tests {
    use super::*;
    use loom::cell::UnsafeCell;

    /// A place in the heap, of which only the accesses count.
    struct Place(UnsafeCell<()>);

    // SAFETY: nothing is accessed; loom is told who would, and finds what is not ordered.
    unsafe impl Sync for Place {}

    /// Two versions reach an object, each is read on a thread, and the writer uses its place again as soon as it may.
    #[test]
    fn loom_versions_keep_what_is_read() {
        loom::model(|| {
            let place = loom::sync::Arc::new(Place(UnsafeCell::new(())));
            let (mut versions, mut doomed) = (Versions::<(), u64>::new(), Vec::new());
            let readers = [1, 2].map(|number| {
                let (held, place) = (versions.publish(number, ()), place.clone());
                loom::thread::spawn(move || {
                    place.0.with(|_| ());
                    drop(held);
                })
            });
            versions.give_up(1);
            drop(versions.publish(3, ()));
            versions.reclaim(9, |born| *born, &mut doomed);
            if !doomed.is_empty() {
                place.0.with_mut(|_| ());
            }
            readers.into_iter().for_each(|reader| reader.join().expect("it only reads"));
            versions.reclaim(9, |born| *born, &mut doomed);
            assert_eq!(doomed, [1]);
            place.0.with_mut(|_| ());
        });
    }
}
