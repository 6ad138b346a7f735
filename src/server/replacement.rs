//! A committed transaction puts another tree in the place of everything ([`crate::tree::replacement`]). To make a State of it takes a while,
//! so a thread does that; until then clients read the old tree, and what is committed behind it waits.
//! Refuses to let anybody see the new tree before the old one's clients are gone: both come with the same batch.

use super::Pipeline;
use super::work::Task;
use crate::tree::snapshot::BadSnapshot;
use crate::tree::{State, View};
use crate::wire::batch::Batch;
use crate::wire::zxid::Zxid;
use std::sync::Arc;

/// The tree that is replaced, and what with.
pub struct Replacement {
    view: Arc<View>,
    session: i64,
    zxid: Zxid,
    time_ms: i64,
}

impl Replacement {
    /// Takes as long as loading a snapshot.
    pub fn make(self) -> Result<Box<State>, BadSnapshot> {
        self.view.replacement(self.session, self.zxid, self.time_ms).map(Box::new)
    }
}

impl Pipeline {
    /// The batch waits until its tree is made.
    pub(super) fn begin_replacement(&mut self, batch: Arc<Batch>) {
        let txn = batch.txns().next().expect("it replaces the tree");
        let (session, zxid, time_ms) = (txn.session.to_native(), txn.zxid.to_native(), txn.time_ms.to_native());
        let view = self.tree.view().clone();
        self.effects.push_back(super::Effect::Work(Task::Replace(Replacement { view, session, zxid, time_ms })));
        self.unapplied.push_back(batch);
    }

    /// The other tree is made, or cannot be.
    pub(super) fn replaced(&mut self, made: Result<Box<State>, BadSnapshot>) {
        // None: a peer's snapshot has come meanwhile, which is further on.
        let Some(batch) = self.unapplied.pop_front() else { return };
        match &made {
            Ok(state) => {
                crate::mark!("another tree takes the place of everything");
                tracing::warn!("another tree has taken the place of everything: {} nodes; all sessions have ended", state.node_count());
                self.node.begin_anew();
            }
            Err(bad) => tracing::warn!("another tree was to take the place of everything, but makes no sense: {bad}"),
        }
        let committed = self.tree.replace(made.map(|state| *state), batch);
        if !self.unapplied.is_empty() {
            crate::mark!("committed batches have waited for another tree");
        }
        self.go_on_behind(committed);
    }
}
