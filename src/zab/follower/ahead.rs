//! Commits ahead of a log that is slow or hangs, so that the follower's clients do not wait for it.
//!
//! A committed batch is durable on a quorum, so applying it needs nothing of this disk. The log gets
//! the batch later, in order, and only then is it acknowledged.

use super::{FollowerStage, FollowerState};
use crate::Zab;

impl FollowerState {
    /// Whether the leader's commit zxid holds for the queued batches, and clients may wait for them.
    fn may_commit_ahead(&self) -> bool {
        self.serving && self.stage == FollowerStage::Active
    }
}

impl Zab {
    /// Publishes the committed batches that wait for a follower's log. [`Zab::next_batch`] still
    /// returns them, but they need no [`Zab::on_appended`].
    ///
    /// `assured_bytes`: what the log is sure to take. A snapshot frees no space until the log has
    /// reached it, so a tree that is further ahead could block a full log forever.
    pub fn commit_ahead_of_log(&mut self, assured_bytes: usize, now_ms: u64) {
        // Each such batch is copied, which is not worth saving a short wait.
        if self.cx.log.stalled_ms(now_ms) < self.cx.config.heartbeat_ms {
            return;
        }
        let follower = self.role.follower();
        let Some(follower) = follower.filter(|follower| follower.may_commit_ahead()) else {
            return;
        };

        let committed = follower.leader_commit;
        let bytes_max = assured_bytes.min(self.cx.config.peer_window_bytes);
        while let Some(batch) = self.cx.at(now_ms).log.take_ahead(committed, bytes_max) {
            falconer_wire::mark!("batch applied before the follower logs it");
            self.on_appended(batch);
        }
    }

    /// Reports that the log has switched to a snapshot, which includes the batches that were ahead
    /// of it. [`Zab::on_snapshot_installed`] follows once the snapshot is loaded.
    pub fn on_log_replaced(&mut self) {
        self.cx.log.clear_ahead();
    }
}
