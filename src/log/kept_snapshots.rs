//! Decides which snapshot files stay on disk, and queues the removal of the others.

use super::recovery::RecoveredLog;
use super::retention::HistoryRetention;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

pub(super) struct KeptSnapshots {
    /// Oldest first. The last is the one that recovery starts from.
    kept: VecDeque<Zxid>,
    removals: VecDeque<Zxid>,
    /// A learner is fetching the snapshot with this zxid.
    sent: Option<Zxid>,
    history: HistoryRetention,
}

impl KeptSnapshots {
    pub(super) fn new(recovered: &RecoveredLog) -> KeptSnapshots {
        KeptSnapshots {
            kept: recovered.snapshots.iter().copied().collect(),
            removals: recovered.garbage.iter().copied().collect(),
            sent: None,
            history: HistoryRetention::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.kept.len()
    }

    /// Returns the snapshot before the newest one.
    pub(super) fn previous(&self) -> Option<Zxid> {
        self.kept.iter().nth_back(1).copied()
    }

    pub(super) fn sent(&self) -> Option<Zxid> {
        self.sent
    }

    pub(super) fn set_sent(&mut self, zxid: Option<Zxid>) {
        self.sent = zxid;
    }

    // ---- the history of the change feed

    pub(super) fn set_history(&mut self, history: HistoryRetention) {
        self.history = history;
    }

    pub(super) fn history_slots_max(&self) -> u32 {
        self.history.slots_max()
    }

    /// Returns the zxids from which a log that starts at `base` can be applied, in order: 0 if it
    /// is complete, and those of the snapshots.
    pub(super) fn history_starts(&self, base: Zxid) -> impl Iterator<Item = Zxid> {
        std::iter::once(Zxid::ZERO)
            .chain(self.kept.iter().copied())
            .filter(move |zxid| *zxid >= base)
    }

    /// Returns the one of [`KeptSnapshots::history_starts`] from which history is retained.
    pub(super) fn history_retained_from(&self, base: Zxid, now_ms: u64) -> Option<Zxid> {
        self.history
            .retained_from(self.history_starts(base), now_ms)
    }

    /// Returns how many of the newest snapshots the retained history needs.
    pub(super) fn count_for_history(&self, base: Zxid, now_ms: u64) -> usize {
        let Some(from) = self.history_retained_from(base, now_ms) else {
            return 0;
        };
        let count = self.kept.iter().filter(|zxid| **zxid >= from).count();
        count.min(self.history.snapshots_max())
    }

    // ---- additions and removals

    /// Adds the snapshot that the superblock now references.
    pub(super) fn add(&mut self, zxid: Zxid, now_ms: u64) {
        self.kept.retain(|kept| *kept != zxid);
        self.kept.push_back(zxid);
        self.history.on_snapshot(&self.kept, now_ms);
    }

    /// Queues the removal of all but the newest `count` snapshots and the `spared` one.
    pub(super) fn keep_newest(&mut self, count: usize, spared: Option<Zxid>) {
        let (spared, removed): (Vec<Zxid>, Vec<Zxid>) = self
            .kept
            .drain(..self.kept.len().saturating_sub(count))
            .partition(|zxid| Some(*zxid) == spared);
        self.removals.extend(removed);
        for zxid in spared {
            self.kept.push_front(zxid);
        }
    }

    /// Queues the removal of a file that the superblock has never referenced.
    pub(super) fn discard(&mut self, zxid: Zxid) {
        self.removals.push_back(zxid);
    }

    /// Gives up the oldest snapshot, unless it is the only one. The caller removes its file.
    pub(super) fn take_oldest(&mut self) -> Option<Zxid> {
        let has_spare = self.kept.len() > 1;
        self.kept.pop_front_if(|_| has_spare)
    }

    pub(super) fn removals(&self) -> &VecDeque<Zxid> {
        &self.removals
    }

    pub(super) fn take_removal(&mut self) -> Option<Zxid> {
        self.removals.pop_front()
    }
}
