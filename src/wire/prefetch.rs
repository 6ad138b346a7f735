//! CPU cache hints. They never fault, whatever the address, and do nothing under Miri or on other
//! architectures than x86-64 and AArch64.

/// Size of a cache line.
pub const LINE_BYTES: usize = 64;

/// Starts loading the cache line at `address`.
#[inline]
pub fn line(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch is a hint and never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: as above.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(any(miri, not(any(target_arch = "x86_64", target_arch = "aarch64"))))]
    let _ = address;
}

/// Starts taking the cache line at `address` from other cores. Without this, a store to a line that
/// another core has read delays all later stores.
#[inline]
pub fn line_for_write(address: *const u8) {
    // The intrinsic emits `prefetchw` only with a target feature that is not stable.
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch is a hint and never faults. Processors without this instruction execute it
    // as a no-op.
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: as above.
    unsafe {
        std::arch::asm!("prfm pstl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(any(miri, not(any(target_arch = "x86_64", target_arch = "aarch64"))))]
    let _ = address;
}

/// Calls [`line_for_write`] for `lines` consecutive cache lines.
#[inline]
pub fn lines_for_write(start: *const u8, lines: usize) {
    for number in 0..lines {
        line_for_write(start.wrapping_add(number * LINE_BYTES));
    }
}

/// Prepares the part of `vec` that is written a few pushes from now.
#[inline]
pub fn tail<T>(vec: &[T]) {
    const PUSHES_AHEAD: usize = 4;
    lines_for_write(
        vec.as_ptr_range().end.wrapping_add(PUSHES_AHEAD).cast(),
        size_of::<T>().div_ceil(LINE_BYTES),
    );
}

/// Starts loading all of `value`.
#[inline]
pub fn value<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    // The compiler does not unroll a loop over an inclusive range.
    for number in 0..size_of_val(value) / LINE_BYTES + 1 {
        line(start.wrapping_add(number * LINE_BYTES));
    }
}
