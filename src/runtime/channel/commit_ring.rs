//! The commit ring, which broadcasts committed batches from the pipeline core to every shard.
//!
//! There is one producer, one reader per shard and one `published` index, so a single store makes a
//! batch visible to all cores, and they read it in place. Each reader's cursor marks what it has
//! applied; a batch is reclaimed once all cursors have passed it. Batches are never dropped, copied
//! or reordered: publishing fails while the ring is full.

use crate::channel::atomic::{AtomicU64, Ordering, Padded, UnsafeCell};
use std::sync::Arc;

struct CommitRingShared<T> {
    slots: Box<[UnsafeCell<Option<Arc<T>>>]>,
    published: Padded<AtomicU64>,
    cursors: Box<[Padded<AtomicU64>]>,
}

// SAFETY: a slot is written only by the one producer, either at or beyond `published`, or below all
// cursors; readers look only between their cursor and `published`. Release stores and Acquire loads
// of both order the accesses. The batches are read from several threads and dropped on one of them,
// hence Send + Sync.
unsafe impl<T: Send + Sync> Send for CommitRingShared<T> {}
// SAFETY: as above.
unsafe impl<T: Send + Sync> Sync for CommitRingShared<T> {}

/// The producer end, on the pipeline core.
pub struct CommitProducer<T> {
    shared: Arc<CommitRingShared<T>>,
    published: u64,
    reclaimed: u64,
    /// The reader that was furthest behind when all cursors were last read.
    slowest: usize,
}

/// One shard's consumer end.
pub struct CommitReader<T> {
    shared: Arc<CommitRingShared<T>>,
    shard: usize,
    cursor: u64,
}

/// Creates a ring of `slots` batches (a power of two) with `shards` readers (at least 1).
pub fn commit_ring<T: Send + Sync>(
    slots: usize,
    shards: usize,
) -> (CommitProducer<T>, Vec<CommitReader<T>>) {
    assert!(
        slots.is_power_of_two() && shards > 0,
        "a commit ring has 2^n slots and at least one reader"
    );
    let shared = Arc::new(CommitRingShared {
        slots: (0..slots).map(|_| UnsafeCell::new(None)).collect(),
        published: Padded(AtomicU64::new(0)),
        cursors: (0..shards).map(|_| Padded(AtomicU64::new(0))).collect(),
    });
    let readers = (0..shards)
        .map(|shard| CommitReader {
            shared: shared.clone(),
            shard,
            cursor: 0,
        })
        .collect();
    (
        CommitProducer {
            shared,
            published: 0,
            reclaimed: 0,
            slowest: 0,
        },
        readers,
    )
}

/// Gives exclusive access to a slot, with either the `std` or the loom cell.
fn with_mut<T, R>(
    slot: &UnsafeCell<Option<Arc<T>>>,
    f: impl FnOnce(*mut Option<Arc<T>>) -> R,
) -> R {
    #[cfg(not(feature = "loom"))]
    return f(slot.get());
    #[cfg(feature = "loom")]
    return slot.with_mut(f);
}

/// Gives shared access to a slot, with either the `std` or the loom cell.
fn with<T, R>(slot: &UnsafeCell<Option<Arc<T>>>, f: impl FnOnce(*const Option<Arc<T>>) -> R) -> R {
    #[cfg(not(feature = "loom"))]
    return f(slot.get());
    #[cfg(feature = "loom")]
    return slot.with(f);
}

impl<T: Send + Sync> CommitProducer<T> {
    fn slot(&self, index: u64) -> &UnsafeCell<Option<Arc<T>>> {
        &self.shared.slots[(index & (self.shared.slots.len() as u64 - 1)) as usize]
    }

    /// Makes the batch visible to every shard. If the ring is full, returns the batch: the caller
    /// must hold it, in order, and stop admitting writes until `reclaim` frees a slot.
    pub fn publish(&mut self, batch: Arc<T>) -> Result<(), Arc<T>> {
        if self.published - self.reclaimed == self.shared.slots.len() as u64 {
            return Err(batch);
        }
        // SAFETY: the slot is at `published`, which no reader passes, and was emptied by `reclaim`.
        with_mut(self.slot(self.published), |slot| unsafe {
            *slot = Some(batch)
        });
        self.published += 1;
        self.shared
            .published
            .0
            .store(self.published, Ordering::Release);
        Ok(())
    }

    /// Passes the batches that every shard has applied to `f`, oldest first.
    pub fn reclaim(&mut self, mut f: impl FnMut(Arc<T>)) {
        if self.behind(self.slowest) == self.held() {
            return;
        }
        let cursors = self.shared.cursors.iter();
        let (passed, slowest) = cursors
            .map(|cursor| cursor.0.load(Ordering::Acquire))
            .zip(0..)
            .min()
            .expect("at least one reader");
        self.slowest = slowest;
        while self.reclaimed < passed {
            // SAFETY: every reader's cursor is beyond this slot, and the Acquire loads order their
            // reads before this.
            let batch = with_mut(self.slot(self.reclaimed), |slot| unsafe { (*slot).take() });
            self.reclaimed += 1;
            f(batch.expect("a published slot holds a batch"));
        }
    }

    /// Returns the number of published batches that the shard has not applied.
    pub(crate) fn behind(&self, shard: usize) -> u64 {
        self.published - self.shared.cursors[shard].0.load(Ordering::Relaxed)
    }

    /// Returns the number of batches not yet reclaimed.
    pub(crate) fn held(&self) -> u64 {
        self.published - self.reclaimed
    }
}

impl<T: Send + Sync> CommitReader<T> {
    /// Returns true if there are published batches that this shard has not applied.
    pub(crate) fn has_pending(&self) -> bool {
        self.published() != self.cursor
    }

    /// Returns the `published` index. Everything sent to this core before that index was stored is
    /// visible afterwards.
    pub fn published(&self) -> u64 {
        self.shared.published.0.load(Ordering::Acquire)
    }

    /// Returns the index of the next batch that this shard applies.
    pub(crate) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Passes every batch before `published`, an earlier result of [`CommitReader::published`], to
    /// `f` in order and advances the cursor. Returns the number of batches.
    pub fn drain(&mut self, published: u64, mut f: impl FnMut(&Arc<T>)) -> u64 {
        let count = published - self.cursor;
        let mask = self.shared.slots.len() as u64 - 1;
        while self.cursor < published {
            let slot = &self.shared.slots[(self.cursor & mask) as usize];
            // SAFETY: the slot lies between cursor and published: the producer wrote it before the
            // Release store that the Acquire load saw, and takes it out only when this cursor has
            // passed.
            with(slot, |batch| {
                f(unsafe { (*batch).as_ref() }.expect("a published slot holds a batch"))
            });
            self.cursor += 1;
            self.shared.cursors[self.shard]
                .0
                .store(self.cursor, Ordering::Release);
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain_all<T: Send + Sync>(reader: &mut CommitReader<T>, f: impl FnMut(&Arc<T>)) -> u64 {
        let published = reader.published();
        reader.drain(published, f)
    }

    #[cfg(not(feature = "loom"))]
    #[test]
    fn a_full_ring_rejects_batches_until_the_slowest_reader_advances() {
        let (mut producer, mut readers) = commit_ring::<u64>(4, 2);
        for i in 0..4 {
            producer.publish(Arc::new(i)).unwrap();
        }
        assert_eq!(*producer.publish(Arc::new(4)).unwrap_err(), 4);
        assert_eq!(drain_all(&mut readers[0], |_| ()), 4);
        producer.reclaim(|_| panic!("one reader has not moved"));
        assert_eq!(
            (producer.behind(0), producer.behind(1), producer.held()),
            (0, 4, 4)
        );
        let mut expected = 0;
        drain_all(&mut readers[1], |batch| {
            assert_eq!(**batch, expected);
            expected += 1;
        });
        let mut back = Vec::new();
        producer.reclaim(|batch| {
            back.push(Arc::try_unwrap(batch).expect("no other reference remains"))
        });
        assert_eq!(back, [0, 1, 2, 3]);
        producer.publish(Arc::new(4)).unwrap();
        assert!(readers[0].has_pending());
    }

    #[cfg(not(feature = "loom"))]
    #[test]
    fn three_threads_see_every_batch_in_order() {
        const COUNT: u64 = 300_000;
        let (mut producer, readers) = commit_ring::<u64>(64, 3);
        let threads: Vec<_> = readers
            .into_iter()
            .map(|mut reader| {
                std::thread::spawn(move || {
                    let mut expected = 0;
                    while expected < COUNT {
                        let drained = drain_all(&mut reader, |batch| {
                            assert_eq!(**batch, expected);
                            expected += 1;
                        });
                        if drained == 0 {
                            std::thread::yield_now();
                        }
                    }
                })
            })
            .collect();
        let mut back = 0;
        let mut count = |batch: Arc<u64>| {
            assert_eq!(Arc::try_unwrap(batch), Ok(back));
            back += 1;
        };
        for i in 0..COUNT {
            let mut batch = Arc::new(i);
            while let Err(same) = producer.publish(batch) {
                batch = same;
                std::thread::yield_now();
                producer.reclaim(&mut count);
            }
        }
        for t in threads {
            t.join().unwrap();
        }
        producer.reclaim(&mut count);
        assert_eq!(back, COUNT);
    }

    /// Two readers of different speeds, one slot and two batches: publishing, a full ring and
    /// reclaiming interleave.
    #[cfg(feature = "loom")]
    #[test]
    fn loom_commit_ring() {
        loom::model(|| {
            let (mut producer, readers) = commit_ring::<u64>(1, 2);
            let threads: Vec<_> = readers
                .into_iter()
                .zip([1, 2])
                .map(|(mut reader, drains)| {
                    loom::thread::spawn(move || {
                        let mut expected = 0;
                        for _ in 0..drains {
                            drain_all(&mut reader, |batch| {
                                assert_eq!(**batch, expected);
                                expected += 1;
                            });
                        }
                    })
                })
                .collect();
            producer.publish(Arc::new(0)).unwrap();
            producer.reclaim(|batch| assert_eq!(Arc::try_unwrap(batch), Ok(0)));
            if producer.publish(Arc::new(1)).is_err() {
                assert_eq!(producer.held(), 1);
            }
            for t in threads {
                t.join().unwrap();
            }
        });
    }

    /// A shard sets a bit of its watch filter and goes to sleep while the pipeline publishes a
    /// batch that fires the watch.
    #[cfg(feature = "loom")]
    #[test]
    fn loom_a_watch_set_during_a_commit_is_not_slept_through() {
        loom::model(|| {
            let (mut producer, readers) = commit_ring::<u64>(1, 1);
            let sleep = Arc::new(crate::channel::mesh::SleepFlag::default());
            let filter = Arc::new(AtomicU64::new(0));
            let shard = loom::thread::spawn({
                let sleep = sleep.clone();
                let filter = filter.clone();
                move || {
                    filter.store(1, Ordering::Relaxed);
                    sleep.announce();
                    readers[0].has_pending()
                }
            });
            producer.publish(Arc::new(0)).unwrap();
            let published = crate::channel::mesh::Broadcast::published();
            let is_woken = sleep.is_announced(&published)
                && filter.load(Ordering::Relaxed) == 1
                && sleep.claim();
            assert!(shard.join().unwrap() || is_woken);
        });
    }
}
