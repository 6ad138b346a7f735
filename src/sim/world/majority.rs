//! Checks that the other servers keep committing, whatever one server's file, id, disk or memory
//! limit is (M3).

use super::*;
use falconer_core::pipeline::Pipeline;
use falconer_tree::TreeState;
use std::sync::LazyLock;

/// Covers a restart of the leader and the election.
const OUTAGE_US_MAX: u64 = 1_500_000;

/// The limit of [`RunPlan::limited_server`], which leaves room for a few nodes.
pub(super) static LOW_TREE_LIMIT: LazyLock<usize> =
    LazyLock::new(|| TreeState::new(true).memory_bytes() + 2500);

/// When the ensemble was last seen to accept writes.
#[derive(Default)]
pub(super) struct MajorityProgress {
    at_us: u64,
    committed: Zxid,
}

impl World {
    /// Call after each step of a server.
    pub(super) fn check_majority_commits(&mut self, server: u16, pipeline: &Pipeline) {
        let Some(progress) = &mut self.majority_progress else {
            return;
        };
        let sequencer = pipeline.sequencer();
        let tree = pipeline.tree();
        // A member's limit applies to the current version of the tree, until that member is
        // removed.
        let is_member = |limited| {
            limited == server
                || self
                    .invariants
                    .ensemble()
                    .servers()
                    .any(|member| member == limited)
        };
        let may_reject = self.plan.limited_server.is_some_and(is_member)
            && tree.memory().live_bytes() > *LOW_TREE_LIMIT;
        let commits = sequencer.zab().committed() > progress.committed
            || sequencer.waits().proposed_bytes == 0;
        // An operator may make the limited server one of two voters, and then no majority is
        // healthy.
        let is_needed = self
            .plan
            .limited_server
            .is_some_and(|limited| !self.invariants.is_quorum(|other| other != limited));
        if is_needed
            || (sequencer.proposes() && commits && (may_reject || !sequencer.status().is_tree_full))
        {
            *progress = MajorityProgress {
                at_us: self.now_us,
                committed: sequencer.zab().committed(),
            };
        }
        let outage_us = self.now_us - progress.at_us;
        assert!(
            outage_us <= OUTAGE_US_MAX,
            "M3: one mistake stops writes for {} ms: {}",
            outage_us / 1000,
            self.describe()
        );
    }
}
