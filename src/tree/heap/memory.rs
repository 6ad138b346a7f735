//! The memory behind a heap: one address range for its chunks, and separate allocations for large
//! objects.

use super::rows::{Row, RowTable};
use super::{BUCKET_SLOTS, CHUNK_WORDS, HeapHandle, LEN_MASK, RECORD_SLOTS, STEP_CHUNKS};
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, OnceLock};

/// Where heaps are placed if address space is limited: from 32 to 64 TiB, between the areas that
/// mimalloc and the kernel use.
const UNRESERVED_ADDRESSES: std::ops::Range<usize> = 1 << 45..1 << 46;

/// Where a region holds the addresses of its tables. Read as a header, the first of them would cover
/// any word up to [`LEN_MASK`] further on.
const BUCKETS_WORD: usize = 1;
const RECORDS_WORD: usize = BUCKETS_WORD + 1 + LEN_MASK as usize;

/// The address range of one heap. Pages are allocated on first use. Its first word is the [limit
/// for handles](HeapRegion::handle_limit), and the addresses of `buckets` and `records` each follow a word
/// that looks like a free header.
pub(super) struct HeapRegion {
    pub base: *mut u64,
    words: usize,
    /// Length of the mapping. Less than `words` if the range is not reserved and the mapping grows
    /// with the heap.
    mapped_words: AtomicUsize,
    /// Large objects that outlived their heap.
    pub orphans: Mutex<Vec<LargeObject>>,
    pub buckets: Arc<RowTable<BUCKET_SLOTS>>,
    pub records: Arc<RowTable<RECORD_SLOTS>>,
}

/// Poisons free slots in AddressSanitizer builds, so that accessing one aborts the process.
#[cfg(asan)]
pub(super) mod shadow {
    unsafe extern "C" {
        fn __asan_poison_memory_region(at: *const u64, bytes: usize);
        fn __asan_unpoison_memory_region(at: *const u64, bytes: usize);
    }

    pub(crate) fn hide(at: *const u64, words: usize) {
        // SAFETY: only marks memory that the heap owns, without modifying it.
        unsafe { __asan_poison_memory_region(at, words * 8) }
    }

    pub fn show(at: *const u64, words: usize) {
        // SAFETY: as above.
        unsafe { __asan_unpoison_memory_region(at, words * 8) }
    }
}

#[cfg(not(asan))]
pub(super) mod shadow {
    pub(crate) fn hide(_at: *const u64, _words: usize) {}

    pub(crate) fn show(_at: *const u64, _words: usize) {}
}

pub(super) struct LargeObject {
    pub at: *mut u64,
    pub words: usize,
}

// SAFETY: the value owns the allocation and only its owner frees it. Writes follow the three rules
// of `heap`.
unsafe impl Send for LargeObject {}
// SAFETY: the value owns the mapping and only its owner unmaps it.
unsafe impl Send for HeapRegion {}
// SAFETY: only the `Heap` writes through `base`, to objects that no other thread can reach.
unsafe impl Sync for HeapRegion {}

impl HeapRegion {
    /// Returns a region whose first step is open.
    pub(super) fn new() -> HeapRegion {
        let region = HeapRegion::reserve();
        region.open(0);
        // SAFETY: the words are accessible, and the region is not shared yet.
        unsafe {
            *region.base.add(BUCKETS_WORD).cast() = Arc::as_ptr(&region.buckets);
            *region.base.add(RECORDS_WORD).cast() = Arc::as_ptr(&region.records);
        }
        region
    }

    /// # Safety
    /// `base` must be that of a region that lives for `'a`.
    #[inline]
    pub(super) unsafe fn buckets<'a>(base: *mut u64) -> &'a RowTable<BUCKET_SLOTS> {
        // SAFETY: `new` stored the address, and no object contains the word.
        unsafe { &**base.add(BUCKETS_WORD).cast::<*const _>() }
    }

    /// # Safety
    /// As for [`HeapRegion::buckets`].
    #[inline]
    pub(super) unsafe fn records<'a>(base: *mut u64) -> &'a RowTable<RECORD_SLOTS> {
        // SAFETY: as in `buckets`.
        unsafe { &**base.add(RECORDS_WORD).cast::<*const _>() }
    }

    /// Reserves address space of twice the physical memory, to allow for fragmentation. Unused
    /// addresses cost nothing.
    fn reserve() -> HeapRegion {
        if cfg!(miri) {
            return HeapRegion::allocated();
        }
        let mut limit = libc::rlimit {
            rlim_cur: libc::RLIM_INFINITY,
            rlim_max: libc::RLIM_INFINITY,
        };
        // SAFETY: the kernel writes one rlimit. On failure the initial values remain.
        unsafe { libc::getrlimit(libc::RLIMIT_AS, &raw mut limit) };
        if limit.rlim_cur != libc::RLIM_INFINITY {
            return HeapRegion::unreserved();
        }
        // SAFETY: `sysconf` only returns numbers.
        let (pages, page_bytes) = unsafe {
            (
                libc::sysconf(libc::_SC_PHYS_PAGES),
                libc::sysconf(libc::_SC_PAGESIZE),
            )
        };
        let machine_words = (pages.max(0) as usize).saturating_mul(page_bytes.max(0) as usize) / 8;
        // Linux aligns a mapping for huge pages only if its length is a multiple of them. Otherwise
        // half of each step would get small pages.
        let words = (machine_words * 2)
            .next_multiple_of(STEP_CHUNKS * CHUNK_WORDS)
            .clamp(1 << 27, 1 << HeapHandle::BITS);
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: creates a new mapping at an address of the kernel's choice. No existing memory is
        // affected.
        let base = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                words * 8,
                libc::PROT_NONE,
                flags,
                -1,
                0,
            )
        };
        assert!(
            base != libc::MAP_FAILED,
            "cannot reserve {} MiB of address space for the tree: {}",
            words >> 17,
            std::io::Error::last_os_error()
        );
        HeapRegion {
            base: base.cast(),
            words,
            mapped_words: AtomicUsize::new(words),
            orphans: Mutex::default(),
            buckets: RowTable::new(),
            records: RowTable::new(),
        }
    }

    /// Under `ulimit -v` unused addresses count too, so this maps only the start of a range that
    /// nothing else uses.
    fn unreserved() -> HeapRegion {
        let words = 1 << HeapHandle::BITS;
        let first_words = STEP_CHUNKS * CHUNK_WORDS;
        let mut starts = UNRESERVED_ADDRESSES
            .step_by(words * 8)
            .map(std::ptr::with_exposed_provenance_mut::<u64>);
        let Some(base) = starts.find(|start| map_at(*start, first_words)) else {
            panic!(
                "cannot allocate memory for the tree: {}",
                std::io::Error::last_os_error()
            );
        };
        HeapRegion {
            base,
            words,
            mapped_words: AtomicUsize::new(first_words),
            orphans: Mutex::default(),
            buckets: RowTable::new(),
            records: RowTable::new(),
        }
    }

    /// Miri cannot run the system calls, so there a heap is one small allocation.
    fn allocated() -> HeapRegion {
        let words = 4 * STEP_CHUNKS * CHUNK_WORDS;
        let base = Box::into_raw(vec![0u64; words].into_boxed_slice()).cast();
        HeapRegion {
            base,
            words,
            mapped_words: AtomicUsize::new(words),
            orphans: Mutex::default(),
            buckets: RowTable::new(),
            records: RowTable::new(),
        }
    }

    /// Returns an exclusive upper bound for handles. A whole accessible chunk follows it.
    ///
    /// # Safety
    /// `base` must be that of a live region whose first step is open.
    #[inline]
    pub(super) unsafe fn handle_limit(base: *mut u64) -> u64 {
        // SAFETY: the word is accessible and aligned. It looks like a free header, so no object
        // contains it.
        unsafe { AtomicU64::from_ptr(base) }.load(Ordering::Relaxed)
    }

    /// Makes the step that starts at chunk `first` accessible. All earlier steps must be.
    pub(super) fn open(&self, first: usize) {
        assert!(
            (first + STEP_CHUNKS) * CHUNK_WORDS <= self.words,
            "the tree is larger than the machine's memory"
        );
        if !cfg!(miri) {
            self.map_step(first);
        }
        // SAFETY: as in `handle_limit`.
        unsafe { AtomicU64::from_ptr(self.base) }.fetch_max(
            ((first + STEP_CHUNKS - 1) * CHUNK_WORDS) as u64,
            Ordering::Relaxed,
        );
    }

    fn map_step(&self, first: usize) {
        let words = STEP_CHUNKS * CHUNK_WORDS;
        if first * CHUNK_WORDS == self.mapped_words.load(Ordering::Relaxed) {
            let is_mapped = map_at(self.base.wrapping_add(first * CHUNK_WORDS), words);
            assert!(
                is_mapped,
                "cannot allocate memory for the tree: {}",
                std::io::Error::last_os_error()
            );
            self.mapped_words.fetch_add(words, Ordering::Relaxed);
        }
        // SAFETY: the range lies within the mapping: both grow in steps of the same size.
        let failed = unsafe {
            libc::mprotect(
                self.base.add(first * CHUNK_WORDS).cast(),
                words * 8,
                libc::PROT_READ | libc::PROT_WRITE,
            )
        };
        assert!(
            failed == 0,
            "cannot allocate memory for the tree: {}",
            std::io::Error::last_os_error()
        );
        if WANTS_HUGE_PAGES.load(Ordering::Relaxed) {
            // SAFETY: as above, and this advice changes no contents. After a failure the pages are
            // small.
            unsafe {
                libc::madvise(
                    self.base.add(first * CHUNK_WORDS).cast(),
                    words * 8,
                    libc::MADV_HUGEPAGE,
                )
            };
        }
        if let Some(node) = NUMA_NODE.get() {
            prefer_node(self.base.wrapping_add(first * CHUNK_WORDS), words, *node);
        }
        // A dropped heap may have left these addresses poisoned.
        shadow::show(self.base.wrapping_add(first * CHUNK_WORDS), words);
    }

    /// Populates or releases the memory of one accessible chunk. A released chunk reads as zeros.
    ///
    /// # Safety
    /// With `MADV_DONTNEED`, the chunk must hold no objects.
    pub(super) unsafe fn advise(&self, chunk: usize, advice: i32) {
        let start = self.base.wrapping_add(chunk * CHUNK_WORDS);
        // SAFETY: the range is in this mapping. Populating changes no contents, and the caller
        // vouches for releasing.
        let is_done =
            !cfg!(miri) && unsafe { libc::madvise(start.cast(), CHUNK_WORDS * 8, advice) } == 0;
        if !is_done && advice == libc::MADV_DONTNEED {
            shadow::show(start, CHUNK_WORDS);
            // SAFETY: as above. Locked memory cannot be released, but the allocator relies on
            // zeros.
            unsafe { start.write_bytes(0, CHUNK_WORDS) };
        }
    }

    /// Has the pages of the step that starts at chunk `first` allocated on another thread, if the
    /// host has provided one.
    pub(super) fn prefault(self: &Arc<Self>, first: usize) {
        if let Some(prefaulter) = &*PREFAULTER.lock().expect("lock poisoned")
            && (first + STEP_CHUNKS) * CHUNK_WORDS <= self.words
        {
            self.open(first);
            // Without the task, the heap allocates the pages itself.
            let _ = prefaulter.try_send(PrefaultTask {
                region: self.clone(),
                first,
            });
        }
    }
}

/// Returns the memory of free rows to the operating system. They may then read as zeros.
pub(super) fn discard_pages<const SLOTS: usize>(rows: &[Row<SLOTS>]) {
    // SAFETY: the slice consists of atomic integers, which may change behind a shared reference.
    unsafe { discard_range(rows.as_ptr().cast::<u8>().cast_mut(), size_of_val(rows)) };
}

/// Returns the whole pages of `bytes` to the operating system. They then read as zeros.
pub fn discard_bytes(bytes: &mut [u8]) {
    // SAFETY: the bytes are borrowed mutably.
    unsafe { discard_range(bytes.as_mut_ptr(), bytes.len()) };
}

/// Returns the whole pages in a range to the operating system.
///
/// # Safety
/// The caller must have the right to overwrite the range with zeros.
unsafe fn discard_range(start: *mut u8, len: usize) {
    // SAFETY: `sysconf` only returns a number.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let skipped = start.align_offset(page_bytes);
    let bytes = len.saturating_sub(skipped) / page_bytes * page_bytes;

    // SAFETY: the pages lie within the range.
    unsafe {
        libc::madvise(
            start.wrapping_add(skipped).cast(),
            bytes,
            libc::MADV_DONTNEED,
        )
    };
}

static WANTS_HUGE_PAGES: AtomicBool = AtomicBool::new(false);

/// Sets whether the trees of this process ask for transparent huge pages as they grow. This never
/// affects results.
pub fn set_huge_pages(is_wanted: bool) {
    WANTS_HUGE_PAGES.store(is_wanted, Ordering::Relaxed);
}

static NUMA_NODE: OnceLock<usize> = OnceLock::new();

/// Keeps the heaps of this process on a NUMA node from now on, as far as it has free memory. This
/// never affects results.
pub fn set_numa_node(node: usize) {
    NUMA_NODE.get_or_init(|| node);
}

/// Gives a range a memory policy of its own. Automatic NUMA balancing would otherwise move its pages
/// to the shards that read them.
fn prefer_node(start: *mut u64, words: usize, node: usize) {
    let mut mask = vec![0u64; node / 64 + 1];
    mask[node / 64] = 1 << (node % 64);
    // The kernel reads one bit less than this.
    let mask_bits = 64 * mask.len() + 1;
    let mode = libc::c_long::from(libc::MPOL_PREFERRED);

    // SAFETY: the kernel reads the mask, and changes no contents. If the host forbids the call, the
    // policy of the thread applies.
    unsafe {
        libc::syscall(
            libc::SYS_mbind,
            start,
            words * 8,
            mode,
            mask.as_ptr(),
            mask_bits,
            0usize,
        )
    };
}

static PREFAULTER: Mutex<Option<SyncSender<PrefaultTask>>> = Mutex::new(None);

/// Sets where all growing trees of this process send their [`PrefaultTask`]s. This never affects
/// results.
pub fn set_prefaulter(prefaulter: Option<SyncSender<PrefaultTask>>) {
    *PREFAULTER.lock().expect("lock poisoned") = prefaulter;
}

/// Allocates the pages that a growing tree needs next, so that its writer takes no page faults.
pub struct PrefaultTask {
    region: Arc<HeapRegion>,
    first: usize,
}

impl PrefaultTask {
    pub fn run(self) {
        // One chunk at a time, because each call blocks changes to the process's mappings.
        for chunk in self.first..self.first + STEP_CHUNKS {
            // SAFETY: populating is always allowed.
            unsafe { self.region.advise(chunk, libc::MADV_POPULATE_WRITE) };
        }
    }
}

/// Maps inaccessible memory at exactly this address. Returns false if it is in use or the address
/// space limit is reached.
fn map_at(at: *mut u64, words: usize) -> bool {
    let flags =
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_FIXED_NOREPLACE;
    // SAFETY: with MAP_FIXED_NOREPLACE, mmap never replaces an existing mapping, so no existing
    // memory is affected.
    unsafe { libc::mmap(at.cast(), words * 8, libc::PROT_NONE, flags, -1, 0) == at.cast() }
}

impl Drop for HeapRegion {
    fn drop(&mut self) {
        for large in self
            .orphans
            .get_mut()
            .expect("no panic under this lock")
            .drain(..)
        {
            large.free();
        }
        // SAFETY: this value owns the memory, and every reader held an `Arc` of it.
        unsafe {
            if cfg!(miri) {
                drop(Box::from_raw(std::ptr::slice_from_raw_parts_mut(
                    self.base, self.words,
                )));
            } else {
                libc::munmap(self.base.cast(), *self.mapped_words.get_mut() * 8);
            }
        }
    }
}

impl LargeObject {
    fn layout(words: usize) -> Layout {
        Layout::array::<u64>(words).expect("objects are far smaller than memory")
    }

    /// Allocates `words` that hold `bytes` at byte `offset`, and zeros elsewhere.
    pub(super) fn new(words: usize, offset: usize, bytes: &[u8]) -> LargeObject {
        let end = offset + bytes.len();
        assert!(
            words > 0 && end <= 8 * words,
            "the bytes fit in an object that is not empty"
        );
        // SAFETY: the layout is not empty.
        let at = unsafe { alloc(LargeObject::layout(words)) };
        if at.is_null() {
            handle_alloc_error(LargeObject::layout(words));
        }
        // SAFETY: the three ranges make up the new allocation, which must be initialized before a
        // slice of it is created.
        unsafe {
            at.write_bytes(0, offset);
            at.add(offset)
                .copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
            at.add(end).write_bytes(0, 8 * words - end);
        }
        LargeObject {
            at: at.cast(),
            words,
        }
    }

    /// Stores the address and the length after the header at `slot`.
    ///
    /// # Safety
    /// `slot` must be a slot for large objects that no other thread can reach.
    pub(super) unsafe fn write(self, slot: *mut u64) {
        // SAFETY: the slot has three words. Storing a pointer, not its address, keeps its
        // provenance.
        unsafe {
            slot.add(1).cast::<*mut u64>().write(self.at);
            slot.add(2).write(self.words as u64);
        }
    }

    /// # Safety
    /// `slot` must hold what [`LargeObject::write`] stored.
    #[inline]
    pub(super) unsafe fn read(slot: *const u64) -> LargeObject {
        // SAFETY: by the caller's promise.
        unsafe {
            LargeObject {
                at: slot.add(1).cast::<*mut u64>().read(),
                words: slot.add(2).read() as usize,
            }
        }
    }

    pub(super) fn free(self) {
        // SAFETY: allocated by `new` with this layout, and owned by `self`.
        unsafe { dealloc(self.at.cast(), LargeObject::layout(self.words)) };
    }
}
