//! Runs with a quota. A quota binds only writes that a leader validates after applying it, so the
//! clients send nothing else until then.

use super::*;

impl World {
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
