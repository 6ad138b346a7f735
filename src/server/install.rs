//! A peer's snapshot takes the place of what a running server has, in one step for everybody who looks:
//!
//! ```text
//! stored, verified ──> Journal switches ──> every core closes its clients ─┐
//!                              └──> its State is loaded ───────────────────┴──> every core swaps ──> the Node goes on
//! ```
//! Nothing is published from the switch until all have swapped, so no client sees two histories.
//! Refuses to load anything itself: the pipeline has heartbeats to send.

use super::work::Task;
use super::{Effect, Now, Order, Pipeline, Tiding, Tree};
use crate::log::snapshot::SnapshotPointer;
use crate::tree::State;

/// On its way to the cores.
pub(super) struct Installing {
    pointer: SnapshotPointer,
    /// Cores that have closed their clients, and those that have their new view.
    evicted: usize,
    swapped: usize,
    /// Once it is loaded.
    state: Option<Box<State>>,
}

impl Pipeline {
    /// The snapshot is this server's history now.
    pub(super) fn begin_install(&mut self, pointer: SnapshotPointer) {
        assert!(self.installing.is_none(), "the Node waits for one before it fetches another");
        // Older than the snapshot: the new State has it.
        self.tidings.retain(|tiding| !matches!(tiding, Tiding::Batch(_)));
        if !self.unapplied.is_empty() {
            crate::mark!("a peer's snapshot comes before another tree is made");
            self.unapplied.clear();
        }
        self.installing = Some(Installing { pointer, evicted: 0, swapped: 0, state: None });
        self.effects.push_back(Effect::TellAll(Order::Evict));
        let (cluster, hash_seed) = (self.journal.superblock().cluster, self.config.hash_seed);
        self.effects.push_back(Effect::Work(Task::Load { pointer, cluster, hash_seed }));
    }

    fn installing(&mut self) -> &mut Installing {
        self.installing.as_mut().expect("it was asked for")
    }

    /// A core has closed its client connections.
    pub fn evicted(&mut self) {
        self.installing().evicted += 1;
        self.swap_when_ready();
    }

    pub(super) fn loaded(&mut self, state: Box<State>) {
        self.installing().state = Some(state);
        self.swap_when_ready();
    }

    /// Once nobody reads the old tree and the new one is there.
    pub(super) fn swap_when_ready(&mut self) {
        let (cores, is_busy) = (self.config.cores, self.is_busy());
        let Installing { pointer, evicted, state, .. } = self.installing();
        if *evicted < cores || is_busy {
            return;
        }
        let (position, Some(state)) = (pointer.position, state.take()) else { return };
        self.tree = Tree::new(*state, position);
        self.effects.push_back(Effect::TellAll(Order::Swap(self.tree.view().clone())));
    }

    /// A core has taken its view of the new tree.
    pub fn swapped(&mut self, now: Now) {
        let cores = self.config.cores;
        let installing = self.installing();
        installing.swapped += 1;
        let (pointer, swapped) = (installing.pointer, installing.swapped);
        if swapped == cores {
            self.installing = None;
            tracing::info!("the leader's snapshot at zxid {} is loaded", pointer.position.zxid);
            self.node.installed(pointer, now.ms);
            self.settle(now);
        }
    }
}
