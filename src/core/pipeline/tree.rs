//! The server's single `TreeState`. It is only ever exposed at a batch boundary.

use crate::feed::FeedHub;
use crate::handoff::committed::CommittedBatch;
use crate::integrity::DigestHistory;
use falconer_tree::snapshot::SnapshotLoadError;
use falconer_tree::{TreeState, TreeView};
use falconer_wire::batch::{Batch, LogPosition};
use std::sync::Arc;

/// Parts of the tree compacted with each batch: about 10 us.
const PARTS_PER_BATCH: usize = 2;
/// Parts compacted at each tick: less than a millisecond.
const PARTS_PER_TICK: usize = 64;

/// Applies a batch, after a share of the compaction work.
pub(super) fn apply_batch(
    state: &mut TreeState,
    batch: Arc<Batch>,
    boot: u32,
    server: u16,
    feed: &FeedHub,
) -> CommittedBatch {
    state.compact(PARTS_PER_BATCH, false);
    CommittedBatch::apply(state, batch, boot, server, Some(feed))
}

/// The `TreeState`, its published view and its log position.
pub struct AppliedTree {
    /// `None` while lent to a background thread.
    state: Option<Box<TreeState>>,
    /// [`TreeState::memory_bytes`] as last reported, while the state is lent.
    lent_bytes: usize,
    /// The view that the shards use once they have applied the last batch.
    view: Arc<TreeView>,
    position: LogPosition,
    /// The digests before `position`.
    history: DigestHistory,
}

impl AppliedTree {
    pub fn new(mut state: TreeState, position: LogPosition) -> AppliedTree {
        assert_eq!(
            state.applied(),
            position.zxid,
            "the state is at the given log position"
        );
        AppliedTree {
            view: state.publish(),
            state: Some(Box::new(state)),
            lent_bytes: 0,
            position,
            history: DigestHistory::default(),
        }
    }

    pub fn state(&self) -> &TreeState {
        self.state
            .as_ref()
            .expect("the state is not read while it is lent")
    }

    pub(super) fn state_mut(&mut self) -> &mut TreeState {
        self.state
            .as_mut()
            .expect("the state is not modified while it is lent")
    }

    /// See [`TreeState::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        self.state
            .as_ref()
            .map_or(self.lent_bytes, |state| state.memory_bytes())
    }

    /// Lends the state to a thread that validates a request or applies a batch. The view and
    /// position are unchanged.
    pub(super) fn lend(&mut self) -> Box<TreeState> {
        self.lent_bytes = self.memory_bytes();
        self.state.take().expect("the state is not already lent")
    }

    /// Returns the state unless it is lent.
    pub(super) fn state_if_home(&self) -> Option<&TreeState> {
        self.state.as_deref()
    }

    /// Moves the view and the position past a batch that another thread has applied to the lent
    /// state.
    pub(super) fn advance(&mut self, committed: &CommittedBatch, memory_bytes: usize) {
        self.move_to(
            committed
                .batch()
                .expect("the state was lent to apply a batch")
                .position(),
        );
        self.view = committed.view().clone();
        self.lent_bytes = memory_bytes;
    }

    pub(super) fn is_lent(&self) -> bool {
        self.state.is_none()
    }

    /// Takes the lent state back. `committed`: the batch applied to it in the meantime, if any.
    pub(super) fn take_back(&mut self, state: Box<TreeState>, committed: Option<&CommittedBatch>) {
        if let Some(committed) = committed {
            self.advance(committed, state.memory_bytes());
        }
        self.state = Some(state);
    }

    pub fn view(&self) -> &Arc<TreeView> {
        &self.view
    }

    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns the digest as of a recent batch.
    pub(super) fn digest_at(&self, position: LogPosition) -> Option<u128> {
        if position == self.position {
            self.view.digest()
        } else {
            self.history.at(position)
        }
    }

    /// Moves to the position of the next batch. Call before replacing the view.
    fn move_to(&mut self, position: LogPosition) {
        let before = std::mem::replace(&mut self.position, position);
        if let Some(digest) = self.view.digest() {
            self.history.push(before, digest);
        }
    }

    /// Applies a batch: see [`CommittedBatch::apply`].
    pub(super) fn apply(
        &mut self,
        batch: Arc<Batch>,
        boot: u32,
        server: u16,
        feed: &FeedHub,
    ) -> CommittedBatch {
        self.move_to(batch.position());
        let committed = apply_batch(self.state_mut(), batch, boot, server, feed);
        self.view = committed.view().clone();
        committed
    }

    /// Applies a replacement batch, given the new `TreeState` or the error from building it.
    pub(super) fn replace(
        &mut self,
        made: Result<TreeState, SnapshotLoadError>,
        batch: Arc<Batch>,
    ) -> CommittedBatch {
        let before = self.view.clone();
        self.move_to(batch.position());
        let result = self.state_mut().take_on(made, batch.position().zxid);
        assert_eq!(
            self.state().applied(),
            self.position.zxid,
            "the new state was built for this batch"
        );
        let committed = CommittedBatch::replaced(self.state_mut(), before, batch, result);
        self.view = committed.view().clone();
        committed
    }

    /// Continues compaction between batches. Returns `None` if there is nothing to do.
    pub(super) fn compact(&mut self, is_idle: bool) -> Option<CommittedBatch> {
        if !self.state_mut().compact(PARTS_PER_TICK, is_idle) && !self.state().has_garbage() {
            return None;
        }
        Some(CommittedBatch::nothing(self.republish()))
    }

    /// Publishes a new view at the same position.
    pub(super) fn republish(&mut self) -> Arc<TreeView> {
        self.view = self.state_mut().publish();
        self.view.clone()
    }
}
