//! Decides which snapshot files stay on disk, and queues the removal of the others.

use super::recovery::RecoveredLog;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

pub(super) struct KeptSnapshots {
    /// Oldest first. The last is the one that recovery starts from.
    kept: VecDeque<Zxid>,
    removals: VecDeque<Zxid>,
    /// A learner is fetching the snapshot with this zxid.
    sent: Option<Zxid>,
}

impl KeptSnapshots {
    pub(super) fn new(recovered: &RecoveredLog) -> KeptSnapshots {
        KeptSnapshots {
            kept: recovered.snapshots.iter().copied().collect(),
            removals: recovered.garbage.iter().copied().collect(),
            sent: None,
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

    /// Returns the zxids from which a log that starts at `base` can be applied, in order: 0 if it
    /// is complete, and those of the snapshots.
    pub(super) fn history_starts(&self, base: Zxid) -> impl Iterator<Item = Zxid> {
        std::iter::once(Zxid::ZERO)
            .chain(self.kept.iter().copied())
            .filter(move |zxid| *zxid >= base)
    }

    /// Adds the snapshot that the superblock now references.
    pub(super) fn add(&mut self, zxid: Zxid) {
        self.kept.retain(|kept| *kept != zxid);
        self.kept.push_back(zxid);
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
