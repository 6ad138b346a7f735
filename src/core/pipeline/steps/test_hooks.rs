//! What the scenario tests in `falconer-solo` need of the pipeline's private state.

use super::iteration::Pipeline;
use crate::feed::FeedHub;
use crate::sequencer::Sequencer;

impl Pipeline {
    pub fn feed_hub(&self) -> &FeedHub {
        &self.feed
    }

    pub fn sequencer_mut(&mut self) -> &mut Sequencer {
        &mut self.sequencer
    }

    /// Acts as if writing a snapshot had just verified the tree.
    pub fn count_verified_snapshot(&mut self, now_ms: u64) {
        self.integrity.on_snapshot_verified();
        self.postpone_scrub(now_ms);
    }
}
