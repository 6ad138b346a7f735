//! Gives the memory of removed watches back.
//!
//! One watch keeps a whole chunk of slots resident, and a whole page of the allocator for its path.
//! A few watches among many removed ones therefore keep the memory of all. Compaction moves each
//! path to the lowest free slot and allocates it anew, which packs the survivors. It then shrinks
//! the index.
//!
//! It starts once the tables have lost a quarter of their peak, so its work is proportional to the
//! removals.

use super::Watches;

const FREED_BYTES_MIN: usize = 1 << 20;
/// Clients soon set their fired watches again, which fills the gaps for free.
const DELAY_MS: u64 = 1000;
/// The work of one step, in watches moved.
const STEP_WORK: usize = 1000;
/// Copying this much of a path costs as much as moving a watch.
const BYTES_PER_WORK: usize = 1024;

#[derive(Clone, Copy, Default)]
enum CompactionPhase {
    #[default]
    Idle,
    Due {
        at_ms: u64,
    },
    /// The paths in the slots below this one have yet to move.
    Paths {
        below: u32,
    },
    Index {
        next_part: usize,
    },
}

#[derive(Default)]
pub(super) struct Compaction {
    phase: CompactionPhase,
    /// The most memory that the tables have had since the last compaction began.
    peak_bytes: usize,
}

impl Compaction {
    pub(super) fn on_growth(&mut self, memory_bytes: usize) {
        self.peak_bytes = self.peak_bytes.max(memory_bytes);
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, CompactionPhase::Idle)
    }

    fn is_worthwhile(&self, memory_bytes: usize) -> bool {
        self.peak_bytes.saturating_sub(memory_bytes) >= FREED_BYTES_MIN.max(self.peak_bytes / 4)
    }
}

impl Watches {
    /// Takes one bounded step of compaction, if one is due. This invalidates every
    /// [`WatchAudience`](super::WatchAudience).
    #[inline]
    pub(crate) fn compact(&mut self, is_memory_short: bool, now_ms: u64) {
        use CompactionPhase::*;

        let is_worthwhile = self.compaction.is_worthwhile(self.memory_bytes);
        self.compaction.phase = match self.compaction.phase {
            Idle if !is_worthwhile => return,
            Due { .. } if !is_worthwhile => Idle,
            Idle => Due {
                at_ms: now_ms + DELAY_MS,
            },
            Due { at_ms } if now_ms < at_ms && !is_memory_short => return,
            Due { .. } => {
                self.compaction.peak_bytes = self.memory_bytes;
                Paths { below: u32::MAX }
            }
            Paths { below } => self.move_paths(below),
            Index { next_part } => self.shrink_index(next_part),
        };
    }

    /// Returns whether [`Watches::compact`] has work, whatever the time is.
    pub(crate) fn is_compacting(&self) -> bool {
        use CompactionPhase::*;
        matches!(self.compaction.phase, Paths { .. } | Index { .. })
    }

    /// Returns the number of slots that take memory, whether or not they hold a path.
    pub fn slot_count(&self) -> usize {
        self.paths.capacity()
    }

    #[cold]
    fn move_paths(&mut self, mut below: u32) -> CompactionPhase {
        let mut work = 0;
        while work < STEP_WORK {
            let Some(at) = self.paths.last_below(below) else {
                return CompactionPhase::Index { next_part: 0 };
            };
            work += self.move_path(at);
            below = at;
        }
        CompactionPhase::Paths { below }
    }

    /// Moves a path to the lowest free slot, which may be its own. Returns the work done.
    pub(super) fn move_path(&mut self, from: u32) -> usize {
        // Such a path would exceed a step, and its watchers take more memory than it keeps resident.
        if self.paths.get(from).watchers.len() > STEP_WORK {
            return 1;
        }

        // The copy is allocated first, or it would take the place of the original.
        let copy = self.paths.get(from).clone();
        let work = copy.watchers.len() + copy.path.len() / BYTES_PER_WORK;
        self.paths.remove(from);
        let to = self.paths.insert(copy);
        // A paged listing relies on this; see `WatchTableCursor`.
        debug_assert!(to <= from);

        if to != from {
            self.renumber(from, to);
        }
        work
    }

    /// Updates everything that refers to a path by its slot.
    fn renumber(&mut self, from: u32, to: u32) {
        let watched = self.paths.get(to);
        let hash = watched.hash as u32;
        self.index.remove(hash, from);
        self.index
            .insert(hash, to, |at| self.paths.get(at).hash as u32);

        let mut conns = Vec::new();
        watched.watchers.collect(u8::MAX, &mut conns);
        for conn in conns {
            let watching = self.conns.get_mut(&conn).expect("a watcher has an entry");
            watching.paths.remove(&from);
            watching.paths.insert(to);

            if let Some(count) = self.anchored.remove(&(conn, from)) {
                self.anchored.insert((conn, to), count);
            }
        }

        self.backlog.renumber(from, to);
        self.last_search.invalidate();
    }

    #[cold]
    fn shrink_index(&mut self, mut next_part: usize) -> CompactionPhase {
        let hash_of = |at| self.paths.get(at).hash as u32;
        let mut work = 0;
        while work < STEP_WORK {
            let Some(entries) = self.index.shrink_part(next_part, hash_of) else {
                return CompactionPhase::Idle;
            };
            work += 1 + entries;
            next_part += 1;
        }
        CompactionPhase::Index { next_part }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conn_id::ConnId;
    use crate::watch::{WatchKind, WatchTableCursor, WatcherType};
    use std::collections::BTreeSet;

    const LEAKER: ConnId = ConnId(1);
    const BYSTANDER: ConnId = ConnId(2);

    fn paths() -> impl Iterator<Item = String> {
        (0..100_000).map(|number| format!("/{number}"))
    }

    /// Returns tables in which every twentieth of the slots that a leak has filled is still in use.
    fn after_a_leak() -> Watches {
        let mut watches = Watches::new([0; 16]);
        for (number, path) in paths().enumerate() {
            let conn = if number % 20 == 0 { BYSTANDER } else { LEAKER };
            watches.add(&path, conn, WatchKind::Data);
        }
        watches.drop_conn(LEAKER, usize::MAX);
        watches
    }

    #[test]
    fn the_survivors_of_a_leak_are_packed_in_steps() {
        let mut watches = after_a_leak();
        assert!(watches.slot_count() >= 100_000);

        let steps = (1..100).find(|_| {
            watches.compact(true, 0);
            !watches.is_freeing()
        });
        assert!(steps > Some(10), "{steps:?}");
        assert!(watches.slot_count() < 6000, "{}", watches.slot_count());

        let is_watched = |path: &String| watches.check(path, BYSTANDER, WatcherType::Data);
        assert!(paths().filter(is_watched).eq(paths().step_by(20)));
    }

    #[test]
    fn a_paged_listing_misses_no_watch_that_moves() {
        for pages_first in [0, 5, 10] {
            let mut watches = after_a_leak();
            let mut listed = BTreeSet::new();
            let mut next = Some(WatchTableCursor::default());
            for page in 0.. {
                let Some(from) = next else { break };
                next = watches.for_each_data(from, 30_000, |_, path| {
                    listed.insert(path.to_owned());
                });
                if page >= pages_first {
                    watches.compact(true, 0);
                }
            }
            assert_eq!(listed.len(), 5000, "after {pages_first} pages");
        }
    }

    #[test]
    fn nothing_moves_if_the_gaps_are_soon_filled() {
        let mut watches = after_a_leak();
        for now_ms in [0, DELAY_MS - 1] {
            watches.compact(false, now_ms);
            assert!(!watches.is_compacting());
        }

        for path in paths() {
            watches.add(&path, BYSTANDER, WatchKind::Data);
        }
        watches.compact(false, DELAY_MS);
        assert!(!watches.is_freeing());
    }
}
