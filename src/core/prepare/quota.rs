//! Quota enforcement.
//!
//! A write's growth is checked against the innermost quota, on top of both applied and proposed
//! usage, so that writes in flight cannot overshoot a hard limit. A limit takes effect when its
//! node is applied. The `TreeState` maintains the stats nodes.

use super::RequestContext;
use falconer_tree::{QuotaRoot, QuotaValues, TreeView};
use falconer_wire::code::Code;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Minimum interval between warnings about exceeded quotas, over all quotas.
const WARN_EVERY_MS: i64 = 1000;

/// A change in node count and data bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct QuotaDelta {
    pub nodes: i64,
    pub bytes: i64,
}

impl QuotaDelta {
    fn add(&mut self, other: QuotaDelta) {
        self.nodes += other.nodes;
        self.bytes += other.bytes;
    }

    fn minus(self) -> QuotaDelta {
        QuotaDelta {
            nodes: -self.nodes,
            bytes: -self.bytes,
        }
    }
}

/// The contents of one quota's nodes in one version of the tree.
struct ParsedQuota {
    /// Only the versions of one tree share this allocation, so with `applied` it identifies one.
    top: Arc<str>,
    applied: Zxid,
    limits_and_usage: Option<(QuotaValues, QuotaValues)>,
}

/// Tracks the proposed but unapplied growth of subtrees with a quota, and checks writes against it.
#[derive(Default)]
pub struct QuotaEnforcer {
    sums: BTreeMap<Arc<str>, QuotaDelta>,
    /// In zxid order.
    order: VecDeque<(Zxid, Arc<str>, QuotaDelta)>,
    /// Length of `order` when the current multi began.
    mark: usize,
    next_warning_ms: i64,
    /// Rejected writes since startup, by first component of the quota's path.
    refused: BTreeMap<String, u64>,
    /// The writes of a batch are validated against the same version, and mostly the same quota.
    last_parsed: Option<ParsedQuota>,
}

/// The usage freed by a bulk deletion, by quota root.
#[derive(Default)]
pub(crate) struct FreedQuota<'s>(BTreeMap<&'s str, QuotaDelta>);

impl<'s> FreedQuota<'s> {
    /// Adds the deletion of the node at `path`.
    pub(crate) fn add(
        &mut self,
        state: &'s TreeView,
        path: &str,
        data_bytes: impl FnOnce() -> usize,
    ) {
        if let Some(top) = state.quota_top(path) {
            self.0.entry(top).or_default().add(QuotaDelta {
                nodes: -1,
                bytes: -(data_bytes() as i64),
            });
        }
    }
}

impl QuotaEnforcer {
    /// Returns a copy with the statistics but no proposals.
    pub(crate) fn usage_only(&self) -> QuotaEnforcer {
        QuotaEnforcer {
            refused: self.refused.clone(),
            ..QuotaEnforcer::default()
        }
    }

    /// Like [`TreeView::limits_and_usage`], without parsing the same nodes again.
    fn limits_and_usage(
        &mut self,
        state: &TreeView,
        quota: &QuotaRoot,
    ) -> Option<(QuotaValues, QuotaValues)> {
        if let Some(last) = &self.last_parsed
            && last.applied == state.applied()
            && Arc::ptr_eq(&last.top, quota.top())
        {
            debug_assert_eq!(last.limits_and_usage, state.limits_and_usage(quota));
            return last.limits_and_usage;
        }
        let parsed = self.last_parsed.insert(ParsedQuota {
            top: quota.top().clone(),
            applied: state.applied(),
            limits_and_usage: state.limits_and_usage(quota),
        });
        parsed.limits_and_usage
    }

    /// Returns QUOTAEXCEEDED if `growth` at `path` exceeds a hard limit; exceeding a soft limit is
    /// only logged. As in ZooKeeper, a hard limit overrides the soft one, and a data change that
    /// leaves the subtree over its limit is rejected even if it shrinks the node. Otherwise returns
    /// the quota whose usage would change, if there is one.
    pub(super) fn check<'s>(
        &mut self,
        context: &RequestContext<'s>,
        path: &str,
        growth: QuotaDelta,
    ) -> Result<Option<&'s QuotaRoot>, Code> {
        if growth == QuotaDelta::default() {
            return Ok(None);
        }
        let Some(quota) = context.state.quota_root(path) else {
            return Ok(None);
        };
        let Some((limits, used)) = self.limits_and_usage(context.state, quota) else {
            return Ok(None);
        };
        let proposed = self
            .sums
            .get(quota.top())
            .copied()
            .filter(|_| !falconer_wire::mutant!(QuotaIgnoresProposals))
            .unwrap_or_default();
        let checks = [
            (
                "count",
                growth.nodes,
                used.count.saturating_add(proposed.nodes),
                limits.count,
                limits.count_hard,
            ),
            (
                "bytes",
                growth.bytes,
                used.bytes.saturating_add(proposed.bytes),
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
            if context.time_ms >= self.next_warning_ms {
                self.next_warning_ms = context.time_ms + WARN_EVERY_MS;
                tracing::warn!(path = %quota.top(), resource = %what, usage = wanted, limit, %kind, "quota exceeded");
            }
            if hard > -1 {
                let namespace = quota.top().split('/').nth(1).unwrap_or_default();
                *self.refused.entry(namespace.to_owned()).or_default() += 1;
                return Err(Code::QUOTA_EXCEEDED);
            }
        }
        Ok(Some(quota))
    }

    pub(crate) fn refused(&self) -> &BTreeMap<String, u64> {
        &self.refused
    }

    /// Discards all proposals.
    pub(crate) fn reset(&mut self) {
        *self = QuotaEnforcer {
            refused: std::mem::take(&mut self.refused),
            ..QuotaEnforcer::default()
        };
    }

    /// Records a proposed change below `quota`.
    pub(super) fn add(
        &mut self,
        context: &RequestContext<'_>,
        quota: &QuotaRoot,
        growth: QuotaDelta,
    ) {
        let top = quota.top();
        self.sums.entry(top.clone()).or_default().add(growth);
        self.order.push_back((context.zxid, top.clone(), growth));
    }

    /// Records a proposed change at `path` that needs no check.
    pub(super) fn add_at(&mut self, context: &RequestContext<'_>, path: &str, growth: QuotaDelta) {
        if let Some(quota) = context.state.quota_root(path)
            && self.limits_and_usage(context.state, quota).is_some()
        {
            self.add(context, quota, growth);
        }
    }

    /// Records a proposed bulk deletion.
    pub(crate) fn free(&mut self, context: &RequestContext<'_>, freed: FreedQuota<'_>) {
        for (top, growth) in freed.0 {
            self.add_at(context, top, growth);
        }
    }

    /// Starts a multi, whose proposals can be rolled back.
    pub(crate) fn begin(&mut self) {
        self.mark = self.order.len();
    }

    /// Rolls back the proposals made since `begin`.
    pub(crate) fn take_back(&mut self) {
        while self.order.len() > self.mark {
            let (_, top, growth) = self
                .order
                .pop_back()
                .expect("the queue is longer than the mark");
            self.subtract_pending(top, growth);
        }
    }

    /// Drops the proposals up to `zxid`, which the `TreeState` now counts.
    pub(crate) fn applied(&mut self, zxid: Zxid) {
        while let Some((_, top, growth)) = self.order.pop_front_if(|(at, ..)| *at <= zxid) {
            self.subtract_pending(top, growth);
        }
    }

    fn subtract_pending(&mut self, top: Arc<str>, growth: QuotaDelta) {
        let sum = self.sums.entry(top.clone()).or_default();
        sum.add(growth.minus());
        if *sum == QuotaDelta::default() {
            self.sums.remove(&top);
        }
    }
}
