//! Memory that clients have given up, and that the process still holds. A shard drops the watches
//! of a closed connection in steps, and the allocator returns their pages later still.
//!
//! Closing further connections would not bring this memory back sooner, and the tree can count on it.

/// How long the allocator may keep free pages. What stays longer is lost to fragmentation.
const RETURN_MS: u64 = 2000;

#[derive(Default)]
pub(super) struct FreedMemory {
    bytes: u64,
    /// When the memory is no longer expected back. `None` while a shard is still freeing it.
    until_ms: Option<u64>,
    /// What clients held at the last update.
    held_bytes: u64,
    /// The lowest memory in use since the first of `bytes` were freed.
    lowest_used_bytes: u64,
}

impl FreedMemory {
    pub(super) fn bytes(&self, now_ms: u64) -> u64 {
        let is_expected = self.until_ms.is_none_or(|until_ms| now_ms < until_ms);
        if is_expected && !falconer_wire::mutant!(ClosedWatchesCount) {
            self.bytes
        } else {
            0
        }
    }

    /// Records what clients hold and what the process uses. Only a fall of `step_bytes` restarts
    /// the allocator's time, because ordinary requests free a little at every update.
    pub(super) fn update(
        &mut self,
        held_bytes: u64,
        used_bytes: u64,
        is_freeing: bool,
        step_bytes: u64,
        now_ms: u64,
    ) {
        let freed_bytes = self.held_bytes.saturating_sub(held_bytes);
        let reused_bytes = held_bytes.saturating_sub(self.held_bytes);
        let returned_bytes = self.lowest_used_bytes.saturating_sub(used_bytes);

        let earlier_bytes = self.bytes(now_ms);
        self.bytes = (earlier_bytes + freed_bytes).saturating_sub(reused_bytes + returned_bytes);
        self.held_bytes = held_bytes;
        if earlier_bytes == 0 || returned_bytes > 0 {
            self.lowest_used_bytes = used_bytes;
        }

        if is_freeing {
            self.until_ms = None;
        } else if self.until_ms.is_none() || freed_bytes >= step_bytes {
            self.until_ms = Some(now_ms + RETURN_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state after clients have freed 80 of their 100 bytes.
    fn after_a_leak(is_freeing: bool) -> FreedMemory {
        let mut freed = FreedMemory::default();
        freed.update(100, 200, false, 10, 0);
        freed.update(20, 200, is_freeing, 10, 0);
        freed
    }

    #[test]
    fn memory_counts_until_it_is_returned_or_reused() {
        let mut freed = after_a_leak(false);
        assert_eq!(freed.bytes(0), 80);

        freed.update(20, 170, false, 10, 1);
        assert_eq!(freed.bytes(1), 50);

        freed.update(60, 170, false, 10, 2);
        assert_eq!(freed.bytes(2), 10);
    }

    #[test]
    fn the_allocators_time_starts_when_the_shards_have_finished() {
        let mut freed = after_a_leak(true);
        freed.update(20, 200, false, 10, 60_000);
        freed.update(19, 200, false, 10, 61_000);

        assert_eq!(freed.bytes(60_000 + RETURN_MS - 1), 81);
        assert_eq!(freed.bytes(60_000 + RETURN_MS), 0);
    }
}
