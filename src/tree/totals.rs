//! Subtree totals: the number, weight and data size of a node's descendants.
//!
//! Updating every ancestor with each change would make deep paths expensive, and few requests read
//! the totals. Changes to them are therefore deferred across versions, and thousands are merged
//! before they reach the records. A view carries the changes that its records lack, and sums them
//! for each ancestor on first use, so the totals that it returns are always exact.

use super::records::Record;
use super::{TreeState, TreeView, path};
use crate::id_map::IdMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// Bounds on what is deferred, which limit the time to write it or to sum it: changes, versions,
/// and the ancestors of all changes.
const CHANGES_MAX: usize = 4096;
const VERSIONS_MAX: usize = 128;
const ANCESTORS_MAX: usize = 8 * CHANGES_MAX;
/// The table of records never shrinks, so only one number in this many may wait to be reused.
const NUMBERS_PER_WAITING: usize = if cfg!(test) { 2 } else { 32 };
/// The records that are prefetched at once.
const ADDED_TOGETHER: usize = 64;

/// Totals over a set of nodes, or a difference between two. All arithmetic wraps.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct SubtreeTotals {
    pub nodes: u32,
    /// See [`path::weight`].
    pub weight: u32,
    pub data_bytes: u64,
}

impl SubtreeTotals {
    #[inline]
    pub(super) fn of_node(path: &str, data_bytes: usize) -> SubtreeTotals {
        SubtreeTotals::of_node_at(path, path::levels(path), data_bytes)
    }

    #[inline]
    pub(super) fn of_node_at(path: &str, levels: usize, data_bytes: usize) -> SubtreeTotals {
        SubtreeTotals {
            nodes: 1,
            weight: path::weight_at(path, levels),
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

/// What to add to the totals of a node and of all its ancestors.
#[derive(Clone, Copy)]
struct TotalsChange {
    number: u32,
    /// The number of the node's ancestors.
    depth: u32,
    totals: SubtreeTotals,
}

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
    changes: usize,
    versions: usize,
    ancestors: usize,
    /// The numbers of deleted parents. Changes may still pass through their records.
    released: Vec<u32>,
    /// A reader has summed the changes. They are then written with the next version, so that
    /// readers do not sum them repeatedly.
    is_read: Arc<AtomicBool>,
}

impl DeferredTotals {
    /// Passes the changes up the tree one level at a time, merging those that meet. `add` gets each
    /// node once, in groups that are worth prefetching, and replaces its number with its parent's.
    fn propagate(&self, mut add: impl FnMut(&mut [(u32, SubtreeTotals)])) {
        let mut changes = self.unpublished.clone();
        let mut earlier = self.published.as_deref();
        while let Some(version) = earlier {
            changes.extend_from_slice(&version.changes);
            earlier = version.earlier.as_deref();
        }
        changes.sort_unstable_by_key(|change| change.depth);

        let deepest = changes.last().map_or(0, |change| change.depth);
        let mut level = Vec::new();
        for depth in (0..=deepest).rev() {
            while let Some(change) = changes.pop_if(|change| change.depth == depth) {
                level.push((change.number, change.totals));
            }

            let mut sums = IdMap::<u32, SubtreeTotals>::default();
            sums.reserve(level.len());
            for (number, totals) in level.drain(..) {
                let sum = sums.entry(number).or_default();
                *sum = sum.plus(totals);
            }

            // Creates and deletes often cancel.
            level.extend(
                sums.into_iter()
                    .filter(|(_, sum)| *sum != SubtreeTotals::default()),
            );
            for group in level.chunks_mut(ADDED_TOGETHER) {
                add(group);
            }
        }
    }
}

impl TreeView {
    /// Returns the totals over the descendants of the node with this number and record.
    pub(super) fn totals_below(&self, number: u32, record: &Record) -> SubtreeTotals {
        if record.children.stat().count == 0 {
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
        let mut sums = IdMap::default();
        self.totals.propagate(|group| {
            let numbers = group.iter().map(|(number, _)| *number);
            self.root.nodes.prefetch_records(self.reader.mem(), numbers);
            for (number, sum) in group {
                sums.insert(*number, *sum);
                *number = self.record(*number).parent;
            }
        });
        sums
    }
}

impl TreeState {
    /// Adds `totals` to those of all ancestors of a node whose path has `levels`. `parent` is the
    /// number of the nearest.
    #[inline(always)]
    pub(super) fn add_to_totals(&mut self, parent: u32, totals: SubtreeTotals, levels: usize) {
        let writer = &mut self.totals_writer;
        let deferred = &mut self.view.totals;
        deferred.by_ancestor.take();

        if let Some(last) = deferred.unpublished.last_mut()
            && last.number == parent
        {
            last.totals = last.totals.plus(totals);
            return;
        }

        let depth = levels - 1;
        deferred.unpublished.push(TotalsChange {
            number: parent,
            depth: depth as u32,
            totals,
        });
        writer.changes += 1;
        writer.ancestors += depth;
        if writer.changes >= CHANGES_MAX || writer.ancestors >= ANCESTORS_MAX {
            self.write_totals();
        }
    }

    /// Frees the number of a deleted parent, once no deferred change can refer to it.
    pub(super) fn release_number(&mut self, number: u32) {
        let waiting_max = self.root.nodes.numbers() as usize / NUMBERS_PER_WAITING;
        self.totals_writer.released.push(number);
        if self.totals_writer.released.len() > waiting_max.min(CHANGES_MAX) {
            self.write_totals();
        }
    }

    /// Writes all deferred changes to the records. Call before reading totals from the state, which
    /// would otherwise sum the same changes again after each further one.
    pub fn write_totals(&mut self) {
        let TreeState {
            totals_writer: writer,
            view,
            heap,
            ..
        } = self;
        let nodes = &mut view.root.nodes;
        view.totals.propagate(|group| {
            nodes.prefetch_records(heap.mem(), group.iter().map(|(number, _)| *number));
            for (number, sum) in group {
                nodes.change_record(heap, *number, |record| {
                    record.below = record.below.plus(*sum);
                    *number = record.parent;
                });
            }
        });

        for number in writer.released.drain(..) {
            heap.free_record(number);
        }
        writer.changes = 0;
        writer.versions = 0;
        writer.ancestors = 0;
        writer.is_read.store(false, Ordering::Relaxed);
        view.totals.unpublished.clear();
        view.totals.published = None;
        view.totals.by_ancestor.take();
    }

    /// Returns the deferred changes for the version that is about to be published.
    pub(super) fn publish_totals(&mut self) -> DeferredTotals {
        let writer = &mut self.totals_writer;
        writer.versions += usize::from(writer.changes > 0);
        if writer.versions >= VERSIONS_MAX || writer.is_read.load(Ordering::Relaxed) {
            self.write_totals();
        }

        let deferred = &mut self.view.totals;
        if !deferred.unpublished.is_empty() {
            deferred.published = Some(Arc::new(VersionChanges {
                changes: deferred.unpublished.drain(..).collect(),
                earlier: deferred.published.take(),
                is_read: self.totals_writer.is_read.clone(),
            }));
        }
        DeferredTotals {
            published: deferred.published.clone(),
            ..DeferredTotals::default()
        }
    }
}
