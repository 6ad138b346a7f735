//! Deletes empty containers and expired TTL nodes, at the configured interval and rate.
//!
//! The regular tick checks for them. A check between two ticks wakes the pipeline only if a node is
//! due by then, so a short interval costs nothing while there is nothing to delete.

use crate::executor::OrderedOp;
use crate::sequencer::config::ReapConfig;
use crate::sequencer::context::SequencerContext;
use falconer_tree::{TreeState, path};
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;

const MINUTE_MS: i64 = 60_000;
/// Unused deletions add up for one interval, and at least for this long.
const SAVED_MS_MIN: u64 = 250;

pub(crate) struct Reaper {
    config: ReapConfig,
    next_check_ms: u64,
    /// When a check will find a node, or `u64::MAX` if that is not known.
    wake_ms: u64,
    /// The deletions that the rate allowed at `counted_ms`, times [`MINUTE_MS`]. It is negative
    /// after one that it covered only in part.
    allowance: i64,
    counted_ms: u64,
    /// The last deletion that was ordered.
    last_zxid: Zxid,
}

impl Reaper {
    pub(crate) fn new(config: ReapConfig, now_ms: u64) -> Reaper {
        Reaper {
            config,
            next_check_ms: now_ms + config.interval_ms,
            wake_ms: u64::MAX,
            allowance: 0,
            counted_ms: now_ms,
            last_zxid: Zxid::ZERO,
        }
    }

    pub(crate) fn next_check_ms(&self) -> u64 {
        self.next_check_ms
    }

    pub(crate) fn wake_ms(&self) -> u64 {
        self.wake_ms
    }

    /// Sets the time to wake. `state` is `None` if this server cannot delete nodes now.
    pub(crate) fn plan(&mut self, state: Option<&TreeState>, now_ms: u64, wall_ms: i64) {
        let due_wall_ms = state.and_then(|state| state.next_reap_ms(self.config.never_used_ms));
        self.wake_ms = due_wall_ms.map_or(u64::MAX, |due_wall_ms| {
            let wait_ms = due_wall_ms.saturating_sub(wall_ms).max(1) as u64;
            self.next_check_ms.max(now_ms.saturating_add(wait_ms))
        });
    }

    /// Proposes the deletion of due nodes. The executor checks their age and emptiness again.
    pub(crate) fn reap(
        &mut self,
        cx: &mut SequencerContext,
        state: &TreeState,
        now_ms: u64,
        wall_ms: i64,
    ) {
        // A node stays a candidate until its deletion is executed, and must count only once.
        if self.last_zxid > state.applied() {
            self.next_check_ms = now_ms + self.config.interval_ms;
            return;
        }

        self.add_allowance(now_ms);
        let unused_before_ms = match self.config.never_used_ms {
            0 => i64::MIN,
            age_ms => wall_ms - age_ms,
        };
        let mut candidates = state
            .idle_containers()
            .chain(state.unused_containers(unused_before_ms))
            .chain(state.expired_ttl(wall_ms));
        while self.allowance > 0
            && let Some(node) = candidates.next()
        {
            let path = node.path();
            self.allowance -= path::weight(&path) as i64 * MINUTE_MS;
            self.last_zxid = cx.next_zxid();
            let op = OrderedOp::Reap { path: path.into() };
            cx.propose(self.last_zxid, wall_ms, 0, &Origin::default(), op);
        }

        let repaid_ms = (-self.allowance).max(0) as u64 / self.config.per_minute_max as u64;
        self.next_check_ms = now_ms + self.config.interval_ms.max(repaid_ms);
    }

    fn add_allowance(&mut self, now_ms: u64) {
        let earned = |ms: u64| (ms as i64).saturating_mul(self.config.per_minute_max as i64);
        let most = earned(self.config.interval_ms.max(SAVED_MS_MIN));
        let added = earned(now_ms - self.counted_ms);
        self.allowance = self.allowance.saturating_add(added).min(most);
        self.counted_ms = now_ms;
    }
}
