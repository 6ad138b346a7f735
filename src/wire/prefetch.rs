//! CPU cache hints. They never fault, whatever the address, and do nothing on other architectures than x86-64.

/// Size of a cache line.
pub const LINE_BYTES: usize = 64;

/// Starts loading the cache line at `address`.
#[inline(always)]
pub fn line(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint and never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Starts loading all of `value`.
#[inline(always)]
pub fn value<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    (0..=size_of_val(value) / LINE_BYTES).for_each(|number| line(start.wrapping_add(number * LINE_BYTES)));
}
