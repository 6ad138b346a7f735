//! The clock that leases and session deadlines use.

use std::time::Duration;

/// Returns `CLOCK_BOOTTIME`. Unlike `Instant`, it includes the time that the machine was suspended.
///
/// This calls the C library, unlike `rustix`, so that tests and benchmarks can replace the clock.
#[inline]
pub fn boot_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the kernel writes one timespec.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(result, 0, "Linux has had CLOCK_BOOTTIME since 2.6.39");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
