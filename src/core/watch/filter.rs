//! A summary of one shard's watches, which rules out most changes that fire none.
//!
//! Each watch sets one bit, chosen by its path and by the kind of event. The shard tests the bits
//! before it searches its tables, and the pipeline tests them before it wakes the shard. A false
//! positive costs only that search or wake-up, so the hash needs no key.

use super::recursive::{ancestor_ends, level};
use super::{CHILD_TABLE, DATA, PERSISTENT, RECURSIVE};
use falconer_tree::{ChangeKind, path};
use falconer_wire::record::event;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

const SLOTS: usize = 1 << u16::BITS;
/// With recursive watches on more levels, or for a longer path, hashing the ancestors is not worth
/// its cost.
const LEVELS_MAX: u32 = 8;
const PATH_BYTES_MAX: usize = 1024;
/// Stands for all deeper levels too.
const LAST_LEVEL: usize = 63;

/// The modes that share a bit. The bits of one path are adjacent.
const CLASSES: [u8; 3] = [DATA | PERSISTENT, CHILD_TABLE, RECURSIVE];

/// The bits of one path that an event tests: a word of the filter and a mask.
#[derive(Clone, Copy)]
pub(crate) struct FilterProbe(usize, u64);

#[inline]
fn first_slot(hash: u64) -> u16 {
    hash as u16 / 64 * 64 + (((hash >> 32) * (65 - CLASSES.len() as u64)) >> 32) as u16
}

/// The first bits of a changed node and of its parent.
#[derive(Clone, Copy)]
pub(crate) struct ChangeSlots(u16, u16);

impl ChangeSlots {
    /// Takes the [`path::hash`] of both paths.
    #[inline]
    pub(crate) fn of((node, parent): (u64, u64)) -> ChangeSlots {
        ChangeSlots(first_slot(node), first_slot(parent))
    }

    #[inline]
    pub(crate) fn probes(self, kind: ChangeKind) -> [FilterProbe; 2] {
        let of = |event, parent_modes| {
            [
                FilterProbe::of(self.0, super::modes_fired_by(event)),
                FilterProbe::of(self.1, parent_modes),
            ]
        };
        match kind {
            ChangeKind::Created => of(event::NODE_CREATED, CHILD_TABLE),
            ChangeKind::Deleted => of(event::NODE_DELETED, CHILD_TABLE),
            ChangeKind::DataChanged => of(event::NODE_DATA_CHANGED, 0),
        }
    }
}

impl FilterProbe {
    #[inline]
    fn of(slot: u16, modes: u8) -> FilterProbe {
        let classes = (0..)
            .zip(CLASSES)
            .filter(|(_, class)| modes & class == *class);
        FilterProbe(
            usize::from(slot / 64),
            classes.map(|(bit, _)| 1 << bit).sum::<u64>() << (slot % 64),
        )
    }

    /// Returns the probes for recursive watches on the ancestors at these `levels`, or `None` if
    /// that would take too long.
    pub(crate) fn of_ancestors(
        path: &str,
        levels: u64,
    ) -> Option<impl Iterator<Item = FilterProbe>> {
        let ends = (0..u64::BITS - levels.leading_zeros()).zip(ancestor_ends(path.as_bytes()));
        let probes = ends
            .filter(move |(level, _)| levels >> level & 1 == 1)
            .map(|(_, end)| FilterProbe::of(first_slot(path::hash(&path[..end])), RECURSIVE));
        (levels.count_ones() <= LEVELS_MAX
            && levels >> LAST_LEVEL == 0
            && path.len() <= PATH_BYTES_MAX)
            .then_some(probes)
    }
}

/// The part of the summary that other threads read. Only the shard writes it. A reader must first
/// synchronize with the shard.
#[derive(Default)]
pub struct WatchFilter {
    has_watches: AtomicBool,
    /// One bit per tree level that has a recursive watch.
    levels: AtomicU64,
    /// Allocated for the first watch.
    words: OnceLock<Box<[AtomicU64]>>,
}

impl WatchFilter {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_watches.load(Relaxed)
    }

    pub(crate) fn recursive_levels(&self) -> u64 {
        self.levels.load(Relaxed)
    }

    #[inline]
    pub(crate) fn matches(&self, FilterProbe(word, mask): FilterProbe) -> bool {
        self.words
            .get()
            .is_some_and(|words| words[word].load(Relaxed) & mask != 0)
    }

    /// Returns whether a change with these probes may fire watches on its node, and on its parent.
    #[inline]
    pub(crate) fn may_fire<'p>(
        &self,
        [node, parent]: [FilterProbe; 2],
        path: impl FnOnce() -> &'p str,
    ) -> [bool; 2] {
        [
            self.matches(node) || (self.recursive_levels() != 0 && self.matches_above(path())),
            self.matches(parent),
        ]
    }

    /// Returns whether an ancestor of the node may have a recursive watch.
    fn matches_above(&self, path: &str) -> bool {
        FilterProbe::of_ancestors(path, self.recursive_levels())
            .is_none_or(|mut probes| probes.any(|probe| self.matches(probe)))
    }
}

/// Maintains a [`WatchFilter`] by counting the watches behind each of its bits.
#[derive(Default)]
pub(super) struct FilterCounts {
    pub filter: Arc<WatchFilter>,
    all: usize,
    by_slot: Vec<u32>,
    by_level: Vec<u32>,
}

impl FilterCounts {
    /// Records that a connection's modes on a path have changed.
    pub(super) fn update(&mut self, path: &str, old: u8, new: u8) {
        let words = self.filter.words.get_or_init(|| {
            self.by_slot = vec![0; SLOTS];
            self.by_level = vec![0; LAST_LEVEL + 1];
            (0..SLOTS / 64).map(|_| AtomicU64::new(0)).collect()
        });
        for (slot, class) in (usize::from(first_slot(path::hash(path)))..)
            .zip(CLASSES)
            .filter(|(_, class)| (old & class == 0) != (new & class == 0))
        {
            let change = if new & class == 0 { -1 } else { 1 };
            let count = |count: &mut u32, word: &AtomicU64, bit: usize| {
                *count = count.strict_add_signed(change);
                word.store(
                    word.load(Relaxed) & !(1 << bit) | u64::from(*count > 0) << bit,
                    Relaxed,
                );
            };
            count(&mut self.by_slot[slot], &words[slot / 64], slot % 64);
            if class == RECURSIVE {
                let level = level(path).min(LAST_LEVEL);
                count(&mut self.by_level[level], &self.filter.levels, level);
            }
            self.all = self.all.strict_add_signed(change as isize);
        }
        self.filter.has_watches.store(self.all > 0, Relaxed);
    }
}
