//! Applies a committed transaction that replaces the whole tree ([`crate::tree::replacement`]).
//!
//! A background thread builds the new `State`. Meanwhile clients read the old tree and later batches wait. One batch both closes the old
//! tree's clients and switches the view, so none of them sees the new tree.

use super::Pipeline;
use super::work::Task;
use crate::tree::snapshot::BadSnapshot;
use crate::tree::{State, View};
use falconer_wire::batch::Batch;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// The inputs for building the replacement tree.
pub struct Replacement {
    view: Arc<View>,
    session: i64,
    zxid: Zxid,
    time_ms: i64,
}

impl Replacement {
    /// Builds the new `State`, which takes as long as loading a snapshot.
    pub fn make(self) -> Result<Box<State>, BadSnapshot> {
        self.view.replacement(self.session, self.zxid, self.time_ms).map(Box::new)
    }
}

impl Pipeline {
    /// Starts building the new tree and queues the batch until it is ready.
    pub(super) fn begin_replacement(&mut self, batch: Arc<Batch>) {
        let txn = batch.txns().next().expect("a replacement batch has a transaction");
        let (session, zxid, time_ms) = (txn.session.to_native(), txn.zxid.to_native(), txn.time_ms.to_native());
        let view = self.tree.view().clone();
        self.effects.push_back(super::Effect::Work(Task::Replace(Replacement { view, session, zxid, time_ms })));
        self.unapplied.push_back(batch);
    }

    /// Handles the result of building the new tree.
    pub(super) fn replaced(&mut self, made: Result<Box<State>, BadSnapshot>) {
        // Empty if a newer snapshot from a peer has arrived in the meantime.
        let Some(batch) = self.unapplied.pop_front() else { return };
        match &made {
            Ok(state) => {
                falconer_wire::mark!("another tree takes the place of everything");
                tracing::warn!(nodes = state.node_count(), "restore replaced the tree and closed all sessions");
                self.node.begin_anew();
            }
            Err(bad) => tracing::warn!(error = %bad, "restore failed: invalid snapshot"),
        }
        let committed = self.tree.replace(made.map(|state| *state), batch);
        if !self.unapplied.is_empty() {
            falconer_wire::mark!("committed batches have waited for another tree");
        }
        self.go_on_behind(committed);
    }
}
