//! Quota enforcement.
//!
//! A write's growth is checked against the innermost quota. The `TreeState` maintains the stats
//! nodes, which include every earlier write, so writes in flight cannot overshoot a hard limit.

use super::RequestContext;
use falconer_wire::code::Code;

/// Minimum interval between warnings about exceeded quotas, over all quotas.
const WARN_EVERY_MS: i64 = 1000;

/// A change in node count and data bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct QuotaDelta {
    pub nodes: i64,
    pub bytes: i64,
}

#[derive(Default)]
pub(super) struct QuotaEnforcer {
    next_warning_ms: i64,
    /// For each rejected write, the first component of the quota's path.
    refusals: Vec<String>,
}

impl QuotaEnforcer {
    /// Returns QUOTAEXCEEDED if `growth` at `path` exceeds a hard limit; exceeding a soft limit is
    /// only logged. As in ZooKeeper, a hard limit overrides the soft one, and a data change that
    /// leaves the subtree over its limit is rejected even if it shrinks the node.
    pub(super) fn check(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        growth: QuotaDelta,
    ) -> Result<(), Code> {
        if growth == QuotaDelta::default() {
            return Ok(());
        }
        let Some(quota) = context.state.quota(path) else {
            return Ok(());
        };

        let (limits, used) = (quota.limits, quota.used);
        let checks = [
            (
                "count",
                growth.nodes,
                used.count,
                limits.count,
                limits.count_hard,
            ),
            (
                "bytes",
                growth.bytes,
                used.bytes,
                limits.bytes,
                limits.bytes_hard,
            ),
        ];
        for (what, grown, now, soft, hard) in checks {
            let limit = if hard > -1 { hard } else { soft };
            let wanted = now.saturating_add(grown);
            if grown == 0 || limit < 0 || wanted <= limit {
                continue;
            }

            let kind = if hard > -1 { "hard" } else { "soft" };
            let time_ms = context.requester.time_ms;
            if time_ms >= self.next_warning_ms {
                self.next_warning_ms = time_ms + WARN_EVERY_MS;
                tracing::warn!(path = %quota.top, resource = %what, usage = wanted, limit, %kind, "quota exceeded");
            }
            if hard > -1 && !falconer_wire::mutant!(IgnoresHardQuota) {
                let namespace = quota.top.split('/').nth(1).unwrap_or_default();
                self.refusals.push(namespace.to_owned());
                return Err(Code::QUOTA_EXCEEDED);
            }
        }
        Ok(())
    }

    pub(super) fn take_refusals(&mut self) -> Vec<String> {
        std::mem::take(&mut self.refusals)
    }
}
