//! Changes not yet matched against watches: most of a large transaction, and everything committed behind it.
//!
//! The view advances regardless. The events are numbered at once and added to the backlog in later iterations, so a watch set in the
//! meantime receives none of them. A connection that they may affect does not continue until they are matched.

use super::Shard;
use super::conn::ClientConn;
use crate::cost;
use crate::handoff::committed::CommittedBatch;
use crate::tree::path;
use crate::watch::WatchScope;
use falconer_wire::zxid::Zxid;
use std::ops::Range;
use std::sync::Arc;

/// One event for the node and one for its parent.
pub(super) const EVENTS_PER_CHANGE: u64 = 2;
/// A connection with more watch data than this (a few hundred watches) waits without its watches being checked.
const CHECKED_WATCH_BYTES_MAX: usize = 32 << 10;

/// A range of the changes of one transaction.
pub(super) struct ChangeRange {
    pub zxid: Zxid,
    /// Index of the transaction in its batch.
    pub step: usize,
    pub range: Range<usize>,
}

pub(super) struct UnmatchedChanges {
    committed: Arc<CommittedBatch>,
    changes: ChangeRange,
    first_event: u64,
}

impl Shard {
    /// Fires the watches for transaction `step`, now or later. Returns the approximate number of events fired now.
    pub(super) fn fire(&mut self, committed: &Arc<CommittedBatch>, step: usize) -> usize {
        let (zxid, count) = (self.applied, committed.step(step).changes.len());
        // Match twice as many as are added, so that the queue shrinks under any write load.
        self.match_changes(2 * count);
        // Enough for an ordinary multi, whose events raise the cost of its client's next write.
        let most = if self.delivery.unmatched.is_empty() { 1 + 5 * self.changes_per_iteration() } else { 0 };
        let told = self.notify_changes(committed, ChangeRange { zxid, step, range: 0..count.min(most) }, None);
        if count > most {
            let first_event = self.watches.number_events((count - most) as u64 * EVENTS_PER_CHANGE);
            let changes = ChangeRange { zxid, step, range: most..count };
            self.delivery.unmatched.push_back(UnmatchedChanges { committed: committed.clone(), changes, first_event });
        }
        told
    }

    pub(super) fn changes_per_iteration(&self) -> usize {
        (self.config.event_work_max / cost::WATCH) as usize
    }

    /// Matches up to `most` queued changes.
    pub(super) fn match_changes(&mut self, mut most: usize) {
        while most > 0
            && let Some(mut next) = self.delivery.unmatched.pop_front()
        {
            let (from, count) = (next.changes.range.start, next.changes.range.len().min(most));
            self.notify_changes(&next.committed, ChangeRange { range: from..from + count, ..next.changes }, Some(next.first_event));
            most -= count;
            next.changes.range.start += count;
            next.first_event += count as u64 * EVENTS_PER_CHANGE;
            if !next.changes.range.is_empty() {
                self.delivery.unmatched.push_front(next);
            }
        }
    }

    /// Returns whether the connection must wait until all changes are matched. It need not if the tree shows that nothing it watches has
    /// changed.
    pub(super) fn awaits_matching(&mut self, conn: &mut ClientConn) -> bool {
        if self.delivery.unmatched.is_empty() || !self.watches.is_behind(conn.id) {
            return false;
        }
        let price = self.watches.watched_by(conn.id) as u64 * cost::CHILD;
        if self.watches.bytes_of(conn.id) > CHECKED_WATCH_BYTES_MAX || !self.has_time(conn, price) {
            return true;
        }
        self.charge(conn, price);
        !self.watches.owes_on_fewer(conn.id, 1) || self.watches.interests(conn.id).any(|(path, interest)| self.may_concern(path, interest))
    }

    fn may_concern(&self, path: &str, interest: WatchScope) -> bool {
        let (Some(first), Some(last)) = (self.delivery.unmatched.front(), self.delivery.unmatched.back()) else { return false };
        let (since, view) = (first.changes.zxid, last.committed.view());
        match (interest, view.find(path)) {
            (WatchScope::Subtree, _) => true,
            (WatchScope::Node, Some(node)) => node.mzxid() >= since,
            (WatchScope::NodeAndChildren, Some(node)) => node.mzxid().max(node.pzxid()) >= since,
            (_, None) => path::parent(path).and_then(|parent| view.find(parent)).is_none_or(|parent| parent.pzxid() >= since),
        }
    }
}
