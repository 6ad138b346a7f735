//! Controls when mimalloc returns free memory to the system, and on which thread.

use mimalloc::sys::{
    mi_option_arena_purge_immediate_size, mi_option_arena_purge_min_size, mi_option_purge_delay,
    mi_option_remap_threshold,
};
use std::ffi::c_long;

/// The unit in which mimalloc manages its arenas.
const SLICE_KIB: c_long = 64;
const HUGE_PAGE_KIB: c_long = 2 << 10;
/// More than any one allocation.
const TEBIBYTE_KIB: c_long = 1 << 30;

/// Leaves all free memory to [`release_free_memory`].
pub(crate) fn configure() {
    // By default only whole huge pages are returned, although the server runs without them. The
    // rest would count towards its memory limit.
    mimalloc::option_set(mi_option_arena_purge_min_size, SLICE_KIB);

    // A core that frees a large block would otherwise wait while the kernel takes its pages.
    mimalloc::option_set(mi_option_arena_purge_immediate_size, TEBIBYTE_KIB);

    // A large block that grows would get its own mapping, with the same wait when it is freed.
    mimalloc::option_set(mi_option_remap_threshold, 0);
}

/// Returns only whole huge pages to the system. Any smaller part would split one for good.
pub(crate) fn keep_huge_pages_whole() {
    mimalloc::option_set(mi_option_arena_purge_min_size, HUGE_PAGE_KIB);
}

/// Returns the memory that all threads have freed to the system.
pub(crate) fn release_free_memory() {
    mimalloc::collect(true);
}

/// Makes the allocator return free pages to the system at once. By default it keeps them for a
/// while, to save page faults.
pub(crate) fn release_memory_eagerly() {
    mimalloc::option_set(mi_option_purge_delay, 0);
}

/// Makes this thread's empty pages available to [`release_free_memory`].
pub(crate) fn release_own_pages() {
    mimalloc::collect(false);
}

#[cfg(test)]
mod tests {
    use super::*;
    use mimalloc::MiMalloc;
    use procfs::process::{MemoryPageFlags, PageInfo, Process};

    fn is_resident(address: usize) -> bool {
        let mut pages = Process::myself().unwrap().pagemap().unwrap();
        let page = pages.get_info(address / procfs::page_size() as usize);
        matches!(page.unwrap(), PageInfo::MemoryPage(flags) if flags.contains(MemoryPageFlags::PRESENT))
    }

    #[test]
    fn free_memory_between_blocks_in_use_is_returned() {
        const BLOCK_BYTES: usize = 1 << 20;
        // The kernel could otherwise merge the pages again.
        crate::use_small_pages();
        configure();
        let block = || {
            let mut block = Vec::with_capacity_in(BLOCK_BYTES, MiMalloc);
            block.resize(BLOCK_BYTES, 1u8);
            block
        };
        let (_kept, freed): (Vec<_>, Vec<_>) = (0..16).map(|_| (block(), block())).unzip();
        let middles: Vec<usize> = freed
            .iter()
            .map(|block| block.as_ptr().addr() + BLOCK_BYTES / 2)
            .collect();
        assert!(middles.iter().copied().all(is_resident));

        drop(freed);
        release_free_memory();
        assert!(!middles.into_iter().any(is_resident));
    }
}
