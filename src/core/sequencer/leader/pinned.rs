//! The budget for old versions of the tree, which snapshots, backups, scrubs and feeds pin while
//! writes replace their nodes.
//!
//! Once half of the budget is used, old views are recalled and batches are paced, as by a slow
//! disk. The rate is proportional to what is left, so a job that reads at the assumed speed
//! finishes before the budget runs out. If it does run out, the jobs are aborted. No write fails.

/// The assumed speed of a job that reads the whole tree.
const JOB_BYTES_PER_MS: usize = 100 << 10;
const JOB_MS_MIN: usize = 2500;
/// The longest pause after one batch.
const PAUSE_US_MAX: u64 = 250_000;
/// Each aborted snapshot halves the rate. After this many, a snapshot may exceed the budget,
/// because the log grows until one completes.
const SNAPSHOT_ABORTS_MAX: u32 = 4;

/// How much of the budget is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum PinPressure {
    #[default]
    Low,
    High,
    Exhausted,
}

#[derive(Default)]
pub(crate) struct PinnedBudget {
    pressure: PinPressure,
    is_quarter_used: bool,
    bytes_per_s: u64,
    snapshot_aborts: u32,
    now_ms: u64,
    /// When the batches so far have been paid for.
    paid_until_us: u64,
}

impl PinnedBudget {
    pub(crate) fn update(
        &mut self,
        live_bytes: usize,
        pinned_bytes: usize,
        budget_bytes: usize,
        now_ms: u64,
    ) {
        self.now_ms = now_ms;
        self.is_quarter_used = pinned_bytes > budget_bytes / 4;
        if pinned_bytes <= budget_bytes / 2 {
            self.pressure = PinPressure::Low;
            self.paid_until_us = 0;
            return;
        }
        if self.pressure == PinPressure::Low {
            falconer_wire::mark!("writes paced for pinned versions");
            tracing::debug!(
                pinned_mib = pinned_bytes >> 20,
                budget_mib = budget_bytes >> 20,
                "pacing writes until old versions are released"
            );
        }
        self.pressure = if pinned_bytes > budget_bytes {
            PinPressure::Exhausted
        } else {
            PinPressure::High
        };
        let job_ms = (live_bytes / JOB_BYTES_PER_MS).max(JOB_MS_MIN) << self.snapshot_aborts;
        self.bytes_per_s =
            (budget_bytes.saturating_sub(pinned_bytes) * 1000 / job_ms).max(1) as u64;
    }

    /// Returns whether jobs must run at full speed, so that they finish before writes are paced.
    pub(crate) fn hurries_jobs(&self) -> bool {
        self.is_quarter_used
    }

    pub(crate) fn pressure(&self) -> PinPressure {
        self.pressure
    }

    /// Returns when the next batch may be logged or replicated, if it has to wait.
    pub(crate) fn pause_end_ms(&self) -> Option<u64> {
        Some(self.paid_until_us / 1000).filter(|end_ms| *end_ms > self.now_ms)
    }

    pub(crate) fn charge(&mut self, batch_bytes: usize) {
        if self.pressure != PinPressure::Low {
            let pause_us = (batch_bytes as u64 * 1_000_000 / self.bytes_per_s).min(PAUSE_US_MAX);
            self.paid_until_us = self.paid_until_us.max(self.now_ms * 1000) + pause_us;
        }
    }

    /// Returns whether the snapshot in progress must be aborted, and if so slows writes further for
    /// the next one.
    pub(crate) fn take_snapshot_abort(&mut self) -> bool {
        let aborts =
            self.pressure == PinPressure::Exhausted && self.snapshot_aborts < SNAPSHOT_ABORTS_MAX;
        if aborts {
            falconer_wire::mark!("snapshot aborted for pinned versions");
            tracing::warn!(
                "restarting a snapshot: writes have replaced more of the tree than fits in memory beside it"
            );
            self.snapshot_aborts += 1;
        }
        aborts
    }

    pub(crate) fn on_snapshot_written(&mut self) {
        self.snapshot_aborts = self.snapshot_aborts.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Overwrites a tree of 280 MiB as fast as `budget` allows, beside a snapshot. Returns the
    /// pinned bytes if it completes.
    fn snapshot(budget: &mut PinnedBudget, takes_ms: u64) -> Option<usize> {
        let mut pinned = 0;
        for now_ms in 0..takes_ms {
            budget.update(280 * MIB, pinned, 100 * MIB, now_ms);
            if budget.take_snapshot_abort() {
                return None;
            }
            if budget.pause_end_ms().is_none() {
                budget.charge(MIB / 4);
                pinned += MIB / 4;
            }
            assert!(budget.pause_end_ms() <= Some(now_ms + 250));
        }
        Some(pinned)
    }

    #[test]
    fn a_snapshot_on_a_slow_disk_completes_within_the_budget() {
        assert_eq!(
            snapshot(&mut PinnedBudget::default(), 200),
            Some(50 * MIB),
            "the first half is free"
        );
        for (takes_ms, aborts) in [(3000, 0), (10_000, 0), (25_000, 2)] {
            let mut budget = PinnedBudget::default();
            let pinned = std::iter::repeat_with(|| snapshot(&mut budget, takes_ms))
                .flatten()
                .next();
            assert!(
                pinned <= Some(100 * MIB) && budget.snapshot_aborts == aborts,
                "{takes_ms} ms: {} aborts",
                budget.snapshot_aborts
            );
        }
    }

    #[test]
    fn a_snapshot_is_not_aborted_forever() {
        let mut budget = PinnedBudget::default();
        assert_eq!(
            (0..9).position(|_| snapshot(&mut budget, 100_000).is_some()),
            Some(4)
        );
    }
}
