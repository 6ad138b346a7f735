//! Subtree totals: the number, weight and data size of a node's descendants.
//!
//! Updating every ancestor with each change would make deep paths expensive, and few requests read
//! the totals. Changes to them are therefore deferred across versions, and thousands are merged
//! before they reach the records. A view carries the changes that its records lack, and sums them
//! for each ancestor on first use, so the totals that it returns are always exact.

use super::nodes::{NodeExtra, ROOT};
use super::{TreeState, TreeView, path};
use crate::id_map::IdMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// Bounds on what is deferred, which limit the time to write it or to sum it: changes, versions,
/// and the path bytes of distinct nodes.
const CHANGES_MAX: usize = 4096;
const VERSIONS_MAX: usize = 128;
const PATH_BYTES_MAX: usize = 64 << 10;
/// A node with a longer path always counts as distinct, because the test for that is inexact.
const SHORT_PATH_BYTES_MAX: usize = 256;

/// Totals over a set of nodes, or a difference between two. All arithmetic wraps.
#[derive(Clone, Copy, Default)]
pub(super) struct SubtreeTotals {
    pub nodes: u32,
    /// See [`path::weight`].
    pub weight: u32,
    pub data_bytes: u64,
}

impl SubtreeTotals {
    pub(super) fn of_node(path: &str, data_bytes: usize) -> SubtreeTotals {
        SubtreeTotals {
            nodes: 1,
            weight: path::weight(path),
            data_bytes: data_bytes as u64,
        }
    }

    pub(super) fn plus(self, other: SubtreeTotals) -> SubtreeTotals {
        SubtreeTotals {
            nodes: self.nodes.wrapping_add(other.nodes),
            weight: self.weight.wrapping_add(other.weight),
            data_bytes: self.data_bytes.wrapping_add(other.data_bytes),
        }
    }

    pub(super) fn negated(self) -> SubtreeTotals {
        SubtreeTotals {
            nodes: self.nodes.wrapping_neg(),
            weight: self.weight.wrapping_neg(),
            data_bytes: self.data_bytes.wrapping_neg(),
        }
    }
}

/// A node number, and what to add to the totals of that node and all its ancestors.
type TotalsChange = (u32, SubtreeTotals);

/// The changes that one version has deferred.
struct VersionChanges {
    changes: Box<[TotalsChange]>,
    earlier: Option<Arc<VersionChanges>>,
    /// See [`TotalsWriter::is_read`].
    is_read: Arc<AtomicBool>,
}

/// The changes that the records of a view lack.
#[derive(Default)]
pub(super) struct DeferredTotals {
    published: Option<Arc<VersionChanges>>,
    /// Empty in a published view.
    unpublished: Vec<TotalsChange>,
    by_ancestor: OnceLock<IdMap<u32, SubtreeTotals>>,
}

/// The writer's account of the deferred changes.
#[derive(Default)]
pub(super) struct TotalsWriter {
    /// The low bits of the numbers that have changes, as a bit set.
    numbers: [[u64; 2]; 32],
    changes: usize,
    versions: usize,
    path_bytes: usize,
    /// A reader has summed the changes. They are then written with the next version, so that
    /// readers do not sum them repeatedly.
    is_read: Arc<AtomicBool>,
}

impl TotalsWriter {
    #[inline]
    fn bit_of(&mut self, number: u32) -> (&mut u64, u64) {
        (
            &mut self.numbers.as_flattened_mut()[(number / u64::BITS) as usize % 64],
            1 << (number % u64::BITS),
        )
    }
}

impl DeferredTotals {
    /// Returns one change for each number that has any.
    fn merged(&self) -> Vec<TotalsChange> {
        let versions = std::iter::successors(self.published.as_deref(), |version| {
            version.earlier.as_deref()
        });
        let mut sums = IdMap::<u32, SubtreeTotals>::default();
        for (number, change) in versions
            .flat_map(|version| &version.changes)
            .chain(&self.unpublished)
        {
            let sum = sums.entry(*number).or_default();
            *sum = sum.plus(*change);
        }
        sums.into_iter().collect()
    }
}

/// Passes the changes up the tree one level at a time, merging those that meet. `add` returns the
/// parent of the node that it is given.
fn propagate(mut changes: Vec<TotalsChange>, mut add: impl FnMut(u32, SubtreeTotals) -> u32) {
    while !changes.is_empty() {
        changes.sort_unstable_by_key(|(number, _)| *number);
        changes.dedup_by(|next, kept| {
            if next.0 == kept.0 {
                kept.1 = kept.1.plus(next.1);
            }
            next.0 == kept.0
        });
        changes.retain_mut(|(number, change)| {
            std::mem::replace(number, add(*number, *change)) != ROOT
        });
    }
}

impl TreeView {
    /// Returns the totals over the descendants of the node with this number and record.
    pub(super) fn totals_below(&self, number: u32, record: &NodeExtra) -> SubtreeTotals {
        if record.count == 0 {
            return SubtreeTotals::default();
        }
        let deferred = self
            .totals
            .by_ancestor
            .get_or_init(|| self.sum_deferred_totals());
        deferred
            .get(&number)
            .map_or(record.below, |change| record.below.plus(*change))
    }

    fn sum_deferred_totals(&self) -> IdMap<u32, SubtreeTotals> {
        if let Some(version) = &self.totals.published {
            version.is_read.store(true, Ordering::Relaxed);
        }
        let mut sums = IdMap::<u32, SubtreeTotals>::default();
        propagate(self.totals.merged(), |number, change| {
            let sum = sums.entry(number).or_default();
            *sum = sum.plus(change);
            self.root.nodes.record(self.reader.mem(), number).parent
        });
        sums
    }
}

impl TreeState {
    /// Adds `change`, which happened at `path`, to the totals of its ancestor `number` and of all
    /// further ancestors.
    #[inline]
    pub(super) fn add_to_totals(&mut self, number: u32, change: SubtreeTotals, path: &str) {
        let writer = &mut self.totals_writer;
        let deferred = &mut self.view.totals;
        let (word, bit) = writer.bit_of(number);
        let is_first = std::mem::replace(word, *word | bit) & bit == 0;
        writer.path_bytes += if is_first || path.len() > SHORT_PATH_BYTES_MAX {
            path.len()
        } else {
            0
        };
        deferred.by_ancestor.take();
        match deferred.unpublished.last_mut() {
            Some((last, sum)) if *last == number => *sum = sum.plus(change),
            _ => deferred.unpublished.push((number, change)),
        }
        if writer.changes + deferred.unpublished.len() >= CHANGES_MAX
            || writer.path_bytes >= PATH_BYTES_MAX
        {
            self.write_totals();
        }
    }

    /// Call before a numbered node is removed, because its number may be reused.
    pub(super) fn release_totals_of(&mut self, number: u32) {
        let (word, bit) = self.totals_writer.bit_of(number);
        if *word & bit != 0 {
            self.write_totals();
        }
    }

    /// Writes all deferred changes to the records.
    pub(super) fn write_totals(&mut self) {
        let TreeState {
            totals_writer: writer,
            view,
            heap,
            ..
        } = self;
        propagate(view.totals.merged(), |number, change| {
            let mut parent = ROOT;
            view.root.nodes.change_extra(heap, number, |record| {
                record.below = record.below.plus(change);
                parent = record.parent;
            });
            parent
        });
        writer.numbers = Default::default();
        writer.changes = Default::default();
        writer.versions = Default::default();
        writer.path_bytes = Default::default();
        writer.is_read.store(false, Ordering::Relaxed);
        view.totals.unpublished.clear();
        view.totals.published = Default::default();
        view.totals.by_ancestor = Default::default();
    }

    /// Returns the deferred changes for the version that is about to be published.
    pub(super) fn publish_totals(&mut self) -> DeferredTotals {
        let writer = &mut self.totals_writer;
        writer.versions += usize::from(writer.changes > 0);
        if writer.versions >= VERSIONS_MAX || writer.is_read.load(Ordering::Relaxed) {
            self.write_totals();
        }
        let writer = &mut self.totals_writer;
        let DeferredTotals {
            published,
            unpublished,
            ..
        } = &mut self.view.totals;
        if !unpublished.is_empty() {
            writer.changes += unpublished.len();
            let changes = unpublished.drain(..).collect();
            *published = Some(Arc::new(VersionChanges {
                changes,
                earlier: published.take(),
                is_read: writer.is_read.clone(),
            }));
        }
        DeferredTotals {
            published: published.clone(),
            ..DeferredTotals::default()
        }
    }
}
