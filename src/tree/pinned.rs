//! Tells the holders of old views when the memory that they pin runs short.
//! `sequencer::leader::pinned` decides when that is.

use super::TreeView;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What a view knows about the older versions of its tree.
#[derive(Clone, Default)]
pub(super) struct PinnedVersions {
    /// Memory that only older versions reached when this one was published.
    bytes: usize,
    /// The same, with all that had been freed by then.
    retired_bytes: usize,
    marks: Arc<RecallMarks>,
}

impl PinnedVersions {
    pub(super) fn on_published(&mut self, memory: TreeMemory) {
        self.bytes = memory.garbage_bytes;
        self.retired_bytes = memory.garbage_bytes + memory.freed_bytes;
    }
}

/// The memory of a tree and all its versions at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct TreeMemory {
    /// See [`super::TreeState::memory_bytes`].
    pub total_bytes: usize,
    /// The part that only older versions reach.
    pub(super) garbage_bytes: usize,
    /// All garbage that has been freed since the tree was created.
    pub(super) freed_bytes: usize,
}

impl TreeMemory {
    /// Returns the memory of the newest version.
    pub fn live_bytes(&self) -> usize {
        self.total_bytes.saturating_sub(self.garbage_bytes)
    }

    /// Returns the memory that only versions before `view` reach. On a leader, this leaves out what
    /// uncommitted writes have replaced.
    pub fn pinned_before(&self, view: &TreeView) -> usize {
        view.pinned.retired_bytes.saturating_sub(self.freed_bytes)
    }
}

/// Zxids, shared by all views of one tree.
#[derive(Default)]
struct RecallMarks {
    recalled_before: AtomicU64,
    revoked_before: AtomicU64,
}

impl TreeView {
    /// Returns the part of [`super::TreeState::memory_bytes`] that only older views reached when
    /// this one was published.
    pub fn pinned_bytes(&self) -> usize {
        self.pinned.bytes
    }

    /// Whether the holder must stop waiting for anything remote, and either finish at once or drop
    /// this view.
    pub fn is_recalled(&self) -> bool {
        self.applied().0 < self.pinned.marks.recalled_before.load(Ordering::Relaxed)
    }

    /// Whether the holder must drop this view now.
    pub fn is_revoked(&self) -> bool {
        self.applied().0 < self.pinned.marks.revoked_before.load(Ordering::Relaxed)
    }

    pub fn recall_older_views(&self) {
        self.pinned
            .marks
            .recalled_before
            .store(self.applied().0, Ordering::Relaxed);
    }

    pub fn revoke_older_views(&self) {
        self.recall_older_views();
        self.pinned
            .marks
            .revoked_before
            .store(self.applied().0, Ordering::Relaxed);
    }
}
