//! Changes that a turn had no time to match with watches: most of a large step, and whatever comes behind it meanwhile. The view of the tree
//! moves on regardless. Their events get numbers at once and are kept in later turns, so a watch that is set meanwhile hears none of them.
//! Refuses to let a connection go on that they may concern.

use super::super::committed::Committed;
use super::super::conn::Conn;
use super::super::work;
use super::Replica;
use crate::tree::path;
use crate::watch::Interest;
use crate::wire::zxid::Zxid;
use std::ops::Range;
use std::sync::Arc;

/// One of the node, one of its parent.
pub(super) const EVENTS_PER_CHANGE: u64 = 2;
/// Who has more than some hundred watches waits without a look at them.
const LOOKED_AT_BYTES_MAX: usize = 32 << 10;

/// Some changes of one transaction.
pub(super) struct Changes {
    pub zxid: Zxid,
    /// Its place in its batch.
    pub step: usize,
    pub range: Range<usize>,
}

pub(super) struct Unmatched {
    committed: Arc<Committed>,
    changes: Changes,
    first_event: u64,
}

impl Replica {
    /// Tells who watches what this step has changed, now or later. Returns about how many events that makes now.
    pub(super) fn fire(&mut self, committed: &Arc<Committed>, step: usize) -> usize {
        let (zxid, count) = (self.applied, committed.step(step).changes.len());
        // What is left shrinks however much is written.
        self.match_changes(2 * count);
        // Enough for an ordinary multi, whose events make its client's next write dearer.
        let most = if self.delivery.unmatched.is_empty() { 1 + 5 * self.changes_per_turn() } else { 0 };
        let told = self.announce_changes(committed, Changes { zxid, step, range: 0..count.min(most) }, None);
        if count > most {
            let first_event = self.watches.number_events((count - most) as u64 * EVENTS_PER_CHANGE);
            let changes = Changes { zxid, step, range: most..count };
            self.delivery.unmatched.push_back(Unmatched { committed: committed.clone(), changes, first_event });
        }
        told
    }

    pub(super) fn changes_per_turn(&self) -> usize {
        (self.config.event_work_max / work::WATCH) as usize
    }

    /// Goes on with up to so many.
    pub(super) fn match_changes(&mut self, mut most: usize) {
        while most > 0
            && let Some(mut next) = self.delivery.unmatched.pop_front()
        {
            let (from, count) = (next.changes.range.start, next.changes.range.len().min(most));
            self.announce_changes(&next.committed, Changes { range: from..from + count, ..next.changes }, Some(next.first_event));
            most -= count;
            next.changes.range.start += count;
            next.first_event += count as u64 * EVENTS_PER_CHANGE;
            if !next.changes.range.is_empty() {
                self.delivery.unmatched.push_front(next);
            }
        }
    }

    /// Whether the connection has to wait until all changes are matched. It need not if the tree shows that nothing it watches has changed.
    pub(super) fn awaits_matching(&mut self, conn: &mut Conn) -> bool {
        if self.delivery.unmatched.is_empty() || !self.watches.is_behind(conn.id) {
            return false;
        }
        let price = self.watches.watched_by(conn.id) as u64 * work::CHILD;
        if self.watches.bytes_of(conn.id) > LOOKED_AT_BYTES_MAX || !self.has_time(conn, price) {
            return true;
        }
        self.charge(conn, price);
        !self.watches.owes_on_fewer(conn.id, 1) || self.watches.interests(conn.id).any(|(path, interest)| self.may_concern(path, interest))
    }

    fn may_concern(&self, path: &str, interest: Interest) -> bool {
        let (Some(first), Some(last)) = (self.delivery.unmatched.front(), self.delivery.unmatched.back()) else { return false };
        let (since, view) = (first.changes.zxid, last.committed.view());
        match (interest, view.find(path)) {
            (Interest::Subtree, _) => true,
            (Interest::Node, Some(node)) => node.mzxid() >= since,
            (Interest::NodeAndChildren, Some(node)) => node.mzxid().max(node.pzxid()) >= since,
            (_, None) => path::parent(path).and_then(|parent| view.find(parent)).is_none_or(|parent| parent.pzxid() >= since),
        }
    }
}
