//! Work on the tree that takes too long for the thread of the pipeline.

use crate::feed::FeedHub;
use crate::handoff::committed::{BatchTimes, CommittedBatch};
use falconer_tree::snapshot::SnapshotLoadError;
use falconer_tree::{TreeState, TreeView};
use falconer_wire::batch::Batch;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// A batch that changes very many nodes, and the `TreeState` to apply it to.
pub struct LargeBatch {
    pub(crate) state: Box<TreeState>,
    pub(crate) batch: Arc<Batch>,
    pub(crate) times: Option<BatchTimes>,
    pub(crate) boot: u32,
    pub(crate) server: u16,
    pub(crate) feed: Arc<FeedHub>,
}

impl LargeBatch {
    /// Applies the batch. Returns the new `TreeState` and the results.
    pub fn apply(mut self) -> (Box<TreeState>, CommittedBatch) {
        let committed = CommittedBatch::apply(
            &mut self.state,
            self.batch,
            self.boot,
            self.server,
            Some(&self.feed),
        );
        (self.state, committed.timed(self.times))
    }
}

/// The inputs for building the replacement tree.
pub struct TreeReplacement {
    pub(crate) view: Arc<TreeView>,
    pub(crate) session: i64,
    pub(crate) zxid: Zxid,
    pub(crate) time_ms: i64,
}

impl TreeReplacement {
    /// Builds the new `TreeState`, which takes as long as loading a snapshot.
    pub fn make(self) -> Result<Box<TreeState>, SnapshotLoadError> {
        self.view
            .replacement(self.session, self.zxid, self.time_ms)
            .map(Box::new)
    }
}
