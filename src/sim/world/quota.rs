//! Runs with a quota. The clients send nothing else until it is set.

use super::*;

impl World {
    /// Asserts that states with equal zxids have the same usage, which the digest omits (B4).
    pub(super) fn agree_on_quota_usage(&mut self, state: &TreeView) {
        let Some(quota) = state.quota(crate::model::quota::TOP) else {
            return;
        };
        let zxid = state.applied();
        let usage = (quota.used.count, quota.used.bytes);
        let known = *self.quota_usages.entry(zxid).or_insert(usage);
        assert_eq!(
            known, usage,
            "B4: two states at zxid {zxid} differ in a quota's usage"
        );
    }

    /// Returns true until a leader has applied the quota. Every later leader applies it before it
    /// proposes anything.
    pub(super) fn awaits_quota(&mut self) -> bool {
        let pipelines = || {
            self.machines
                .values()
                .filter_map(|machine| Some(&machine.process.as_ref()?.pipeline))
        };
        self.lacks_quota = self.lacks_quota
            && !pipelines().any(|at| {
                matches!(
                    at.sequencer().zab().role_status(),
                    RoleStatus::Leading { .. }
                ) && at.tree().view().has_quotas()
            });
        self.lacks_quota
    }
}
