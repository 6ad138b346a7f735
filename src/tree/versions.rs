//! Tracks the published versions and determines when retired objects become unreachable. The caller
//! frees them.
//!
//! A reader holds the `Arc` of its version. A retired object is unreachable once no version that
//! contains it is held. The reference count is the only state that readers share with the writer,
//! and they touch it only when they acquire or drop a version.

#[cfg(feature = "loom")]
use loom::sync::Arc;
use std::collections::VecDeque;
#[cfg(not(feature = "loom"))]
use std::sync::Arc;

/// Maximum number of held versions skipped in one search for released ones.
const HELD_SKIPPED_MAX: usize = 8;
/// Maximum number of versions reclaimed per publish. A slow reader can leave many behind.
const RECLAIMED_PER_VERSION: usize = 4;
/// The objects that a small batch retires.
const SMALL_STACK: usize = 32;

/// A reader's reference to a version, which keeps `V` alive.
pub(super) type VersionRef<V> = Arc<V>;

struct PublishedVersion<V, T> {
    number: u64,
    version: VersionRef<V>,
    /// Objects that this version reaches and the next one does not.
    retired: BlockStack<T>,
}

/// A stack stored in blocks, so that growth never copies. A version held for a snapshot can
/// accumulate millions of objects.
struct BlockStack<T> {
    full: Vec<Vec<T>>,
    top: Vec<T>,
}

impl<T> BlockStack<T> {
    const BLOCK: usize = 4096;

    fn with_capacity(items: usize) -> BlockStack<T> {
        BlockStack {
            full: Vec::new(),
            top: Vec::with_capacity(items.min(Self::BLOCK)),
        }
    }

    fn len(&self) -> usize {
        self.full.len() * Self::BLOCK + self.top.len()
    }

    #[inline]
    fn push(&mut self, what: T) {
        if self.top.len() == Self::BLOCK {
            self.add_block();
        }
        self.top.push(what);
    }

    #[cold]
    fn add_block(&mut self) {
        self.full.push(std::mem::replace(
            &mut self.top,
            Vec::with_capacity(Self::BLOCK),
        ));
    }

    /// Removes up to `most` items from the top block.
    fn take(&mut self, most: usize) -> std::vec::Drain<'_, T> {
        if self.top.is_empty() {
            self.top = self.full.pop().unwrap_or_default();
        }
        self.top.drain(self.top.len().saturating_sub(most)..)
    }
}

/// The published versions that have not been reclaimed, oldest first.
pub(super) struct VersionTracker<V, T> {
    published: VecDeque<PublishedVersion<V, T>>,
    /// The retired objects of the newest version, until it has a successor.
    retired: BlockStack<T>,
    /// The emptied stack of a reclaimed version. With small batches, allocating one is much of the
    /// cost of a version.
    spare: Option<BlockStack<T>>,
    /// Where the search behind the oldest held versions continues.
    resume_at: usize,
}

impl<V, T> VersionTracker<V, T> {
    pub(super) fn new() -> VersionTracker<V, T> {
        VersionTracker {
            published: VecDeque::new(),
            retired: BlockStack::with_capacity(0),
            spare: None,
            resume_at: 0,
        }
    }

    /// Adds a version and returns the reference for its readers. Numbers must ascend.
    pub(super) fn publish(&mut self, number: u64, version: V) -> VersionRef<V> {
        debug_assert!(
            self.published
                .back()
                .is_none_or(|last| last.number < number),
            "versions are published in order"
        );
        if let Some(last) = self.published.back_mut() {
            // The next version probably retires about as much.
            let wanted = self.retired.len();
            let fits = |spare: &BlockStack<T>| {
                (wanted..=4 * wanted.max(SMALL_STACK)).contains(&spare.top.capacity())
            };
            let next = self
                .spare
                .take()
                .filter(fits)
                .unwrap_or_else(|| BlockStack::with_capacity(wanted.max(SMALL_STACK)));
            last.retired = std::mem::replace(&mut self.retired, next);
        }
        let version = Arc::new(version);
        self.published.push_back(PublishedVersion {
            number,
            version: version.clone(),
            retired: BlockStack::with_capacity(0),
        });
        version
    }

    /// Retires an object. The newest published version is the last that reaches it.
    #[inline]
    pub(super) fn retire(&mut self, what: T) {
        self.retired.push(what);
    }

    /// Returns a number that no held version is below.
    pub(super) fn oldest(&self) -> u64 {
        self.published.front().map_or(0, |version| version.number)
    }

    /// Returns the number of retired objects that the newest version is the last to reach.
    pub(super) fn retired_count(&self) -> usize {
        self.retired.len()
    }

    /// Reclaims versions that are no longer held. Objects that only such a version reached go to
    /// `unreachable`; the others pass to the preceding version. `created_in` returns the first
    /// version that reached an object. Processes at most `most` objects per call.
    pub(super) fn reclaim(
        &mut self,
        mut most: usize,
        created_in: impl Fn(&T) -> u64,
        unreachable: &mut Vec<T>,
    ) {
        let mut at = 0;
        let mut skipped = 0;
        let mut reclaimed = 0;
        while most > 0
            && at + 1 < self.published.len()
            && skipped < 2 * HELD_SKIPPED_MAX
            && reclaimed < RECLAIMED_PER_VERSION
        {
            // A successful `get_mut` synchronizes with the last reader's drop, and so with all its
            // reads.
            if Arc::get_mut(&mut self.published[at].version).is_none() {
                at += 1;
                skipped += 1;

                // Any number of versions may be held for long. Successive calls pass over them all.
                if skipped == HELD_SKIPPED_MAX {
                    at = at.max(self.resume_at);
                }
                continue;
            }
            let mut older = self.published.range_mut(..=at).rev();
            let gone = older.next().expect("the range includes `at`");
            let before = older.next();
            let part = gone.retired.take(most);
            most -= part.len();
            match before {
                None => unreachable.extend(part),
                Some(before) => {
                    for what in part {
                        if created_in(&what) <= before.number {
                            before.retired.push(what)
                        } else {
                            unreachable.push(what)
                        }
                    }
                }
            }
            if gone.retired.len() == 0 {
                self.spare = self.published.remove(at).map(|version| version.retired);
                reclaimed += 1;
            }
        }

        if skipped >= HELD_SKIPPED_MAX {
            self.resume_at = if at + 1 < self.published.len() { at } else { 0 };
        }
    }
}

#[cfg(all(test, not(feature = "loom")))]
mod tests {
    use super::*;

    #[test]
    fn objects_are_freed_with_the_last_version_that_reaches_them() {
        let mut versions = VersionTracker::<(), (u64, char)>::new();
        let mut unreachable = Vec::new();
        let first = versions.publish(1, ());
        versions.retire((1, 'a'));
        let second = versions.publish(2, ());
        versions.retire((1, 'b'));
        versions.retire((2, 'c'));
        let _third = versions.publish(3, ());
        drop(second);
        versions.reclaim(9, |what| what.0, &mut unreachable);
        assert_eq!(unreachable, [(2, 'c')], "the first version still reaches b");
        drop(first);
        versions.reclaim(9, |what| what.0, &mut unreachable);
        assert_eq!(unreachable, [(2, 'c'), (1, 'a'), (1, 'b')]);
    }

    #[test]
    fn any_number_of_held_versions_keeps_only_their_own_objects() {
        // The newest versions are held too, as by a shard that lags.
        for (held_count, lag) in [(8, 0), (10, 3), (100, 0), (1000, 50)] {
            let mut versions = VersionTracker::<(), u64>::new();
            let mut held = Vec::new();
            let mut recent = VecDeque::new();
            let mut unreachable = Vec::new();

            // Each version replaces the only object of the one before.
            for number in 1..5000 {
                let version = versions.publish(number, ());
                versions.reclaim(100, |created_in| *created_in, &mut unreachable);
                versions.retire(number);

                if number <= held_count {
                    held.push(version.clone());
                }
                recent.push_back(version);
                recent.drain(..recent.len().saturating_sub(lag));

                let kept = number - unreachable.len() as u64;
                assert!(
                    kept <= (held_count + lag as u64) * 5 / 4 + 8,
                    "{kept} of {number}"
                );
            }
            assert!(unreachable.iter().all(|number| *number > held_count));
        }
    }

    #[test]
    fn garbage_of_a_version_is_freed_incrementally() {
        let mut versions = VersionTracker::<(), u64>::new();
        let mut unreachable = Vec::new();
        versions.publish(1, ());
        for what in 0..9000 {
            versions.retire(what);
        }
        versions.publish(2, ());
        for count in [5000, 9000] {
            versions.reclaim(5000, |_| 1, &mut unreachable);
            assert_eq!(unreachable.len(), count);
        }
        unreachable.sort_unstable();
        assert!(unreachable.into_iter().eq(0..9000) && versions.published.len() == 1);
    }
}
