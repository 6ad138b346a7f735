//! Decides whether a committed batch may fire the watches of a shard, so that the pipeline can
//! leave the other shards asleep.

use super::committed::CommittedBatch;
use crate::watch::{FilterProbe, WatchFilter};
use falconer_wire::mutant;
use smallvec::SmallVec;

/// Testing more changes takes longer than waking a shard.
const CHANGES_MAX: usize = 256;
const PROBES_MAX: usize = 4 * CHANGES_MAX;

/// Tests one batch against the filters of several shards. It collects the probes once, and only if
/// a shard has watches.
pub struct BatchProbes<'a> {
    committed: &'a CommittedBatch,
    probes: SmallVec<[FilterProbe; 16]>,
    /// The levels whose ancestors are among the probes.
    levels: u64,
}

impl<'a> BatchProbes<'a> {
    pub fn new(committed: &'a CommittedBatch) -> BatchProbes<'a> {
        BatchProbes {
            committed,
            probes: SmallVec::new(),
            levels: 0,
        }
    }

    /// Returns false only if the batch fires none of the watches that `filter` summarizes.
    pub fn may_fire(&mut self, filter: &WatchFilter) -> bool {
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
            self.probes.extend_from_slice(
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
