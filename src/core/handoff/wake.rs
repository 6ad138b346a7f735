//! Decides which shards the pipeline can leave asleep after a commit, and for how long.

use super::committed::CommittedBatch;
use crate::watch::{FilterProbe, WatchFilter};
use falconer_wire::limits::SMALL_BATCH_BYTES_MAX;
use falconer_wire::mutant;
use smallvec::SmallVec;

/// Testing more changes takes longer than waking a shard.
const CHANGES_MAX: usize = 256;
const PROBES_MAX: usize = 4 * CHANGES_MAX;

/// Minimum interval between two wake-ups of the lagging shards.
const CATCH_UP_MS: u64 = 5;
/// The batches that a shard may sleep through. It applies them before its next request.
const UNAPPLIED_MAX: u64 = 128;
/// The memory that old versions of the tree may occupy while shards sleep.
const PINNED_BYTES_MAX: usize = 1 << 20;

/// Decides when to wake the shards that have slept through commits.
///
/// A few small writes wait for a shard's next tick or request, because waking every shard costs
/// more than such a write. Other batches are applied within `CATCH_UP_MS`.
#[derive(Default)]
pub struct CatchUpTimer {
    published: u64,
    /// The value of `published` after the last batch that must not wait.
    urgent: u64,
    /// Set while some shard has not applied that batch.
    is_armed: bool,
    next_ms: u64,
}

impl CatchUpTimer {
    pub fn on_published(&mut self, committed: &CommittedBatch) {
        self.count(can_wait(committed));
    }

    fn count(&mut self, can_wait: bool) {
        self.published += 1;
        if !can_wait {
            self.urgent = self.published;
        }
    }

    /// Returns whether to wake the lagging shards now. The slowest has `unapplied` batches left.
    pub fn poll(&mut self, unapplied: u64, now_ms: u64) -> bool {
        let applied = self.published - unapplied;
        self.is_armed = applied < self.urgent || unapplied >= UNAPPLIED_MAX;
        let is_due = self.is_armed && now_ms >= self.next_ms;
        if is_due {
            self.next_ms = now_ms + CATCH_UP_MS;
        }
        is_due
    }

    /// Returns when to call [`CatchUpTimer::poll`] again.
    pub fn deadline_ms(&self) -> Option<u64> {
        self.is_armed.then_some(self.next_ms)
    }
}

/// Returns whether a batch holds little memory, and concerns other shards only through watches.
fn can_wait(committed: &CommittedBatch) -> bool {
    let Some(batch) = committed.batch() else {
        // A compaction, which is meant to free memory.
        return false;
    };
    let is_small = batch.frame().len() <= SMALL_BATCH_BYTES_MAX
        && committed.view().pinned_bytes() <= PINNED_BYTES_MAX;
    is_small && !committed.audience().concerns_all()
}

/// What a shard that has announced its sleep waits for, apart from its own writes.
pub struct SleepingShard<'a> {
    /// See [`crate::shard::Shard::awaits_any_commit`].
    pub awaits_any_commit: bool,
    pub watches: &'a WatchFilter,
}

/// What the pipeline's host knows about the shards that read its commit ring.
pub trait CommitReaders {
    fn ring_slots(&self) -> u64;
    /// Returns at least the number of batches that the slowest shard has not applied. It is cheaper
    /// than [`CommitReaders::unapplied`].
    fn unapplied_max(&self) -> u64;
    fn unapplied(&self, shard: usize) -> u64;
    /// Returns `None` for a shard that will find the batch before it sleeps.
    fn sleeping(&self, shard: usize) -> Option<SleepingShard<'_>>;
}

/// Returns those of `shards` that a batch must wake once it is published: each that owes a client a
/// response or an event, or lags by more than half the ring.
pub fn shards_to_wake(
    committed: &CommittedBatch,
    readers: &impl CommitReaders,
    shards: impl Iterator<Item = usize>,
) -> impl Iterator<Item = usize> {
    let mut probes = BatchProbes::new(committed);
    let half_ring = readers.ring_slots() / 2;
    let is_ring_filling = readers.unapplied_max() > half_ring;
    shards.filter(move |shard| {
        // A compaction produces no output. The `CatchUpTimer` takes care of it.
        if committed.batch().is_none() {
            return false;
        }
        let owes_response = committed.audience().may_be_from(*shard);
        let is_late = is_ring_filling && readers.unapplied(*shard) > half_ring;
        let is_waiting = |sleeping: SleepingShard<'_>| {
            (sleeping.awaits_any_commit && !mutant!(ReadersSleep))
                || probes.may_fire(sleeping.watches)
        };
        owes_response || is_late || readers.sleeping(*shard).is_some_and(is_waiting)
    })
}

/// Tests one batch against the filters of several shards. It collects the probes once, and only if
/// a shard has watches.
struct BatchProbes<'a> {
    committed: &'a CommittedBatch,
    probes: SmallVec<FilterProbe, 16>,
    /// The levels whose ancestors are among the probes.
    levels: u64,
}

impl<'a> BatchProbes<'a> {
    fn new(committed: &'a CommittedBatch) -> BatchProbes<'a> {
        BatchProbes {
            committed,
            probes: SmallVec::new(),
            levels: 0,
        }
    }

    /// Returns false only if the batch fires none of the watches that `filter` summarizes.
    fn may_fire(&mut self, filter: &WatchFilter) -> bool {
        if filter.is_empty() || self.committed.changes().len() > CHANGES_MAX {
            return !filter.is_empty();
        }
        if self.probes.is_empty() {
            self.add_nodes();
        }
        self.add_ancestors(filter.recursive_levels() & !self.levels)
            .is_none()
            || self.probes.iter().any(|probe| filter.matches(*probe))
    }

    fn add_nodes(&mut self) {
        for change in self.committed.changes() {
            self.probes.extend_from_slice_copy(
                &self.committed.probes(change)[..if mutant!(ChildWatchersSleep) { 1 } else { 2 }],
            );
        }
    }

    /// Returns `None` if that would take too long.
    fn add_ancestors(&mut self, levels: u64) -> Option<()> {
        if levels != 0 {
            for change in self.committed.changes() {
                let more = FilterProbe::of_ancestors(self.committed.path(change), levels)
                    .filter(|_| self.probes.len() < PROBES_MAX)?;
                self.probes.extend(more);
            }
            self.levels |= levels;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_writes_wake_no_shard_until_many_have_accumulated() {
        let mut timer = CatchUpTimer::default();
        for unapplied in 1..UNAPPLIED_MAX {
            timer.count(true);
            assert!(!timer.poll(unapplied, 10 * unapplied));
            assert_eq!(timer.deadline_ms(), None);
        }
        timer.count(true);
        assert!(timer.poll(UNAPPLIED_MAX, 5000));
    }

    #[test]
    fn shards_are_woken_at_intervals_until_all_have_applied_an_urgent_batch() {
        let mut timer = CatchUpTimer::default();
        timer.count(false);
        timer.count(true);
        assert!(timer.poll(2, 100));
        assert!(!timer.poll(2, 101));
        assert_eq!(timer.deadline_ms(), Some(100 + CATCH_UP_MS));
        assert!(timer.poll(2, 100 + CATCH_UP_MS));
        assert!(!timer.poll(1, 200));
        assert_eq!(timer.deadline_ms(), None);
    }
}
