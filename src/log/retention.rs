//! Retention of old log segments and snapshots for the change feed.
//!
//! Old changes are rebuilt from a snapshot and the log after it, so history is retained in whole
//! intervals between snapshots. Retention never blocks appends: if no other slot is ready, the
//! oldest segment is reused.

use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};

/// Bounds the snapshots that a very low snapshot threshold would retain.
const SNAPSHOTS_PER_SLOT_MAX: usize = 4;

#[derive(Default)]
pub(super) struct HistoryRetention {
    /// 0 disables retention.
    keep_ms: u64,
    slots_max: u32,
    /// The time at which each snapshot of this run was completed. Older ones count from the start
    /// of the run.
    completed_ms: BTreeMap<Zxid, u64>,
}

impl HistoryRetention {
    pub(super) fn new(keep_ms: u64, slots_max: u32) -> HistoryRetention {
        HistoryRetention {
            keep_ms,
            slots_max,
            completed_ms: BTreeMap::new(),
        }
    }

    pub(super) fn slots_max(&self) -> u32 {
        self.slots_max
    }

    pub(super) fn snapshots_max(&self) -> usize {
        self.slots_max as usize * SNAPSHOTS_PER_SLOT_MAX
    }

    /// Records the completion of the last of `snapshots`.
    pub(super) fn on_snapshot(&mut self, snapshots: &VecDeque<Zxid>, now_ms: u64) {
        self.completed_ms.retain(|zxid, _| snapshots.contains(zxid));
        self.completed_ms
            .extend(snapshots.back().map(|zxid| (*zxid, now_ms)));
    }

    /// Returns the start from which history is to be retained: the newest of `starts` that is old
    /// enough, or else the oldest.
    pub(super) fn retained_from(
        &self,
        starts: impl Iterator<Item = Zxid>,
        now_ms: u64,
    ) -> Option<Zxid> {
        if self.keep_ms == 0 {
            return None;
        }
        let is_old =
            |start: Zxid| self.completed_ms.get(&start).unwrap_or(&0) + self.keep_ms <= now_ms;
        starts.reduce(|kept, start| if is_old(start) { start } else { kept })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_retained_from_the_newest_snapshot_that_is_old_enough() {
        let mut retention = HistoryRetention::new(1000, 16);
        let mut snapshots = VecDeque::new();
        for (zxid, at_ms) in [(10, 100), (20, 600), (30, 900)] {
            snapshots.push_back(Zxid(zxid));
            retention.on_snapshot(&snapshots, at_ms);
        }
        let from = |now_ms| {
            retention
                .retained_from(snapshots.iter().copied(), now_ms)
                .map(|zxid| zxid.0)
        };
        assert_eq!(
            [from(900), from(1599), from(1600), from(5000)],
            [Some(10), Some(10), Some(20), Some(30)]
        );
        assert_eq!(
            HistoryRetention::default().retained_from(snapshots.iter().copied(), 0),
            None
        );
    }
}
