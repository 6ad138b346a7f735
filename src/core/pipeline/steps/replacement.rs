//! Applies a committed transaction that replaces the whole tree ([`falconer_tree::replacement`]).
//!
//! A background thread builds the new `TreeState`. Meanwhile clients read the old tree and later
//! batches wait. One batch both closes the old tree's clients and switches the view, so none of
//! them sees the new tree.

use super::iteration::Pipeline;
use crate::pipeline::effects::PipelineEffect;
use crate::pipeline::work::BackgroundTask;
use crate::pipeline::work::tree_jobs::TreeReplacement;
use falconer_tree::TreeState;
use falconer_tree::snapshot::SnapshotLoadError;
use falconer_wire::batch::Batch;
use std::sync::Arc;

impl Pipeline {
    /// Starts building the new tree and queues the batch until it is ready.
    pub(super) fn begin_replacement(&mut self, batch: Arc<Batch>) {
        let txn = batch
            .txns()
            .next()
            .expect("a replacement batch has a transaction");
        let session = txn.session.to_native();
        let zxid = txn.zxid.to_native();
        let time_ms = txn.time_ms.to_native();
        let view = self.tree.view().clone();
        self.effects
            .push_back(PipelineEffect::Work(BackgroundTask::Replace(
                TreeReplacement {
                    view,
                    session,
                    zxid,
                    time_ms,
                },
            )));
        self.unapplied.push_back(batch);
    }

    /// Handles the result of building the new tree.
    pub(super) fn on_replaced(&mut self, made: Result<Box<TreeState>, SnapshotLoadError>) {
        // Empty if a newer snapshot from a peer has arrived in the meantime.
        let Some(batch) = self.unapplied.pop_front() else {
            return;
        };
        match &made {
            Ok(state) => {
                falconer_wire::mark!("tree replaced");
                tracing::warn!(
                    nodes = state.node_count(),
                    "restore replaced the tree and closed all sessions"
                );
                self.sequencer.forget_sessions();
            }
            Err(bad) => tracing::warn!(error = %bad, "restore failed: invalid snapshot"),
        }
        let committed = self.tree.replace(made.map(|state| *state), batch);
        if let Some(changes) = committed.recorded() {
            self.feed.record(changes);
        }
        if !self.unapplied.is_empty() {
            falconer_wire::mark!("committed batches held during a tree replacement");
        }
        self.send_to_shards(committed);
        self.publish_unapplied();
    }
}
