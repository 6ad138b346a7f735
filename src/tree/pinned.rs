//! Tells the holders of old views when the memory that they pin runs short.
//! `sequencer::leader::pinned` decides when that is.

use super::TreeView;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What a view knows about the older versions of its tree.
#[derive(Clone, Default)]
pub(super) struct PinnedVersions {
    /// Memory that only older versions reached when this one was published.
    pub bytes: usize,
    marks: Arc<RecallMarks>,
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
