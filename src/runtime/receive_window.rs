//! Keeps the kernel's receive buffers of client sockets within the server's memory limit.
//!
//! The requests of a paused connection wait in its receive buffer, which cgroup v2 charges to the
//! server. TCP grows that buffer to megabytes in one step, and a window that it has advertised
//! cannot be taken back. Under such a limit the server therefore turns autotuning off, and grows
//! each buffer itself out of a shared budget:
//!
//! * A window follows the input per round trip, as with autotuning, so a long link stays full.
//! * One socket takes only a part of what the others leave.
//! * Shrinking a buffer drops what its window still allows. It is done only if memory runs out, or
//!   if idle long links leave too little for others.
//! * Once many sockets have the kernel's initial buffer, further ones start with a small one.

use crate::os::{memory, sys};
use crate::resources::ResourcePlan;
use socket2::SockRef;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The window in multiples of the input per round trip. A sender in slow start doubles its rate
/// twice before it learns of a larger window.
const GROWTH_FACTOR: u64 = 4;
/// Buffer bytes per byte of window. The rest is the kernel's overhead.
const BUFFER_FACTOR: u64 = 2;
/// The window is checked after this much input, or after a sixteenth of it if that is more.
const CHECK_BYTES_MIN: u64 = 16 << 10;
/// On a short link, the window must also last for an iteration of the event loop.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(2);
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// A socket takes at most this fraction of the budget that the others leave.
const LONG_LINK_DIVISOR: u64 = 2;
/// A short link is fast even with a small window, so it takes less, and of half the budget only.
const SHORT_LINK_DIVISOR: u64 = 16;

/// The initial buffer of a socket in a crowd. Its window is about what TCP sends in its first round
/// trip.
const SMALL_BUFFER_BYTES: u64 = 16 << 10;
/// The kernel's initial buffers may take this fraction of the memory.
const INITIAL_DIVISOR: u64 = 32;

/// What the receive buffers of all shards may take.
pub(crate) struct ReceiveBudget {
    memory_bytes: u64,
    /// What buffers have grown by.
    granted_bytes: AtomicU64,
    /// The initial buffers that are not small.
    initial_bytes: AtomicU64,
    /// The kernel's initial buffer, or `None` if the kernel is older than Linux 5.15.
    default_buffer_bytes: OnceLock<Option<u64>>,
}

impl ReceiveBudget {
    /// Returns `None` if sockets count towards no limit of this server. The kernel then limits them
    /// by the machine's memory.
    pub(crate) fn of(plan: &ResourcePlan) -> Option<Arc<ReceiveBudget>> {
        let has_own_limit = plan.memory_bytes < plan.system.memory_bytes;
        (has_own_limit || memory::are_sockets_charged()).then(|| {
            Arc::new(ReceiveBudget {
                memory_bytes: plan.memory_bytes,
                granted_bytes: AtomicU64::new(0),
                initial_bytes: AtomicU64::new(0),
                default_buffer_bytes: OnceLock::new(),
            })
        })
    }

    /// Chooses the initial buffer of the listener's next connections. An accepted socket has already
    /// advertised its window.
    pub(crate) fn size_listener(&self, listener: RawFd) {
        let initial_buffer_bytes = || sys::initial_receive_buffer(listener).ok();
        let Some(default_bytes) = *self.default_buffer_bytes.get_or_init(initial_buffer_bytes)
        else {
            return;
        };

        let is_crowded = self.initial_bytes.load(Relaxed) >= self.memory_bytes / INITIAL_DIVISOR;
        let wanted_bytes = if is_crowded {
            default_bytes.min(SMALL_BUFFER_BYTES)
        } else {
            default_bytes
        };
        if initial_buffer_bytes() != Some(wanted_bytes) {
            // After a failure, the next connection tries again.
            let _ = sys::set_initial_receive_buffer(listener, wanted_bytes);
        }
    }

    /// Returns a third of the memory that is free before the pool runs short. The rest is for the
    /// requests once they are read, and for the tree that they grow.
    fn total_bytes(&self) -> u64 {
        let usable_bytes = self.memory_bytes.min(memory::ceiling_bytes()) / 4 * 3;
        let free_bytes = usable_bytes.saturating_sub(memory::last_anonymous_bytes());
        (free_bytes / 3).max(self.memory_bytes / 64)
    }

    /// Returns by how much a socket's buffer may have grown, if it has `own_bytes` of the budget.
    fn share_bytes(&self, own_bytes: u64, is_long_link: bool) -> u64 {
        let others_bytes = self.granted_bytes() - own_bytes;
        if is_long_link {
            self.total_bytes().saturating_sub(others_bytes) / LONG_LINK_DIVISOR
        } else {
            (self.total_bytes() / 2).saturating_sub(others_bytes) / SHORT_LINK_DIVISOR
        }
    }

    fn granted_bytes(&self) -> u64 {
        self.granted_bytes.load(Relaxed)
    }
}

/// The receive buffer of one socket.
pub(crate) struct ReceiveWindow {
    budget: Arc<ReceiveBudget>,
    initial_buffer_bytes: u64,
    /// What the buffer takes from the budget.
    granted_bytes: u64,
    /// The window that was last asked for. `net.ipv4.tcp_rmem` may allow less.
    window_bytes: u64,
    unchecked_bytes: u64,
    rate: InputRate,
    is_long_link: bool,
    /// The largest window that the input has called for since the last review.
    needed_bytes: u64,
}

impl ReceiveWindow {
    /// Takes over the buffer of a new socket. Returns `None` if the kernel is older than Linux 5.15.
    pub(crate) fn new(socket: &OwnedFd, budget: &Arc<ReceiveBudget>) -> Option<ReceiveWindow> {
        let initial_buffer_bytes = SockRef::from(socket).recv_buffer_size().ok()? as u64;
        sys::stop_receive_autotuning(socket).ok()?;
        budget
            .initial_bytes
            .fetch_add(counted_bytes(initial_buffer_bytes), Relaxed);
        Some(ReceiveWindow {
            budget: budget.clone(),
            initial_buffer_bytes,
            granted_bytes: 0,
            window_bytes: initial_buffer_bytes / BUFFER_FACTOR,
            unchecked_bytes: 0,
            rate: InputRate::new(Instant::now()),
            is_long_link: false,
            needed_bytes: 0,
        })
    }

    /// Counts input, and returns whether the window has grown.
    #[inline]
    pub(crate) fn on_received(&mut self, socket: &OwnedFd, bytes: usize) -> bool {
        self.unchecked_bytes += bytes as u64;
        self.unchecked_bytes >= CHECK_BYTES_MIN.max(self.window_bytes / 16) && self.check(socket)
    }

    fn check(&mut self, socket: &OwnedFd) -> bool {
        let round_trip = sys::shortest_round_trip(socket).clamp(ROUND_TRIP_MIN, ROUND_TRIP_MAX);
        let bytes = std::mem::take(&mut self.unchecked_bytes);
        let needed_bytes = GROWTH_FACTOR * self.rate.add(bytes, round_trip, Instant::now());
        self.needed_bytes = self.needed_bytes.max(needed_bytes);
        self.is_long_link = round_trip > ROUND_TRIP_MIN;

        let share_bytes = self
            .budget
            .share_bytes(self.granted_bytes, self.is_long_link);
        let allowed_bytes = (self.initial_buffer_bytes + share_bytes) / BUFFER_FACTOR;
        let window_bytes = needed_bytes.min(allowed_bytes);

        // A small step is not worth its system calls.
        if window_bytes < self.window_bytes + self.window_bytes / 8 {
            return false;
        }

        self.window_bytes = window_bytes;
        if let Ok(buffer_bytes) = sys::grow_receive_window(socket, window_bytes) {
            self.set_granted(buffer_bytes.saturating_sub(self.initial_buffer_bytes));
        }
        true
    }

    /// Returns to the initial window if its memory is needed. Call every second for a window that
    /// has grown. Returns whether it has kept its size.
    ///
    /// The client may still send what the larger window allowed, however long it has been idle. The
    /// kernel drops what exceeds the buffer, and TCP waits at least 200 ms before it sends it again.
    pub(crate) fn review(&mut self, socket: &OwnedFd, is_paused: bool) -> bool {
        let needed_bytes = std::mem::take(&mut self.needed_bytes);
        let is_unused = !is_paused && needed_bytes < self.window_bytes / 4;
        let total_bytes = self.budget.total_bytes();
        // Only long links can take the whole budget, and a later one would crawl without its share.
        let granted_bytes_max = if is_unused && self.is_long_link {
            total_bytes / 4 * 3
        } else {
            total_bytes * 2
        };
        if self.budget.granted_bytes() <= granted_bytes_max {
            return true;
        }

        // The kernel doubles the size for its overhead.
        let window_bytes = self.initial_buffer_bytes / BUFFER_FACTOR;
        let shrunk = SockRef::from(socket).set_recv_buffer_size(window_bytes as usize);
        if shrunk.is_ok() {
            self.window_bytes = window_bytes;
            self.set_granted(0);
        }
        shrunk.is_err()
    }

    fn set_granted(&mut self, bytes: u64) {
        // A decrease wraps around, which still yields the correct sum.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.granted_bytes, bytes));
        self.budget.granted_bytes.fetch_add(change, Relaxed);
    }
}

impl Drop for ReceiveWindow {
    fn drop(&mut self) {
        self.set_granted(0);
        let counted_bytes = counted_bytes(self.initial_buffer_bytes);
        self.budget.initial_bytes.fetch_sub(counted_bytes, Relaxed);
    }
}

/// Returns what an initial buffer counts towards a crowd.
fn counted_bytes(buffer_bytes: u64) -> u64 {
    if buffer_bytes > SMALL_BUFFER_BYTES {
        buffer_bytes
    } else {
        0
    }
}

/// Estimates the input of the last round trip from two periods of that length.
struct InputRate {
    period_start: Instant,
    current_bytes: u64,
    previous_bytes: u64,
}

impl InputRate {
    fn new(now: Instant) -> InputRate {
        InputRate {
            period_start: now,
            current_bytes: 0,
            previous_bytes: 0,
        }
    }

    /// Counts `bytes`, and returns the estimate.
    fn add(&mut self, bytes: u64, round_trip: Duration, now: Instant) -> u64 {
        let elapsed = now - self.period_start;
        if elapsed >= 2 * round_trip {
            *self = InputRate::new(now);
        } else if elapsed >= round_trip {
            self.period_start += round_trip;
            self.previous_bytes = std::mem::take(&mut self.current_bytes);
        }
        self.current_bytes += bytes;

        let overlap = 1.0 - (now - self.period_start).div_duration_f64(round_trip);
        self.current_bytes + (self.previous_bytes as f64 * overlap) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_covers_one_round_trip_and_forgets_an_idle_time() {
        let start = Instant::now();
        let mut rate = InputRate::new(start);
        let mut add = |bytes, at_ms| {
            let now = start + Duration::from_millis(at_ms);
            rate.add(bytes, Duration::from_millis(100), now)
        };

        assert_eq!(add(1000, 0), 1000);
        assert_eq!(add(1000, 50), 2000);
        assert_eq!(add(500, 150), 1500);
        assert_eq!(add(10, 300), 10);
    }
}
