//! Matches committed changes against a shard's watches, within a budget per loop iteration. Each
//! event is encoded once.
//!
//! Work beyond the budget waits in two stages, while the view of the tree advances regardless:
//! * *Unmatched* changes: most of a large transaction, and everything committed behind it. Their
//!   events are numbered at once, so a watch set in the meantime receives none of them. A
//!   connection that they may affect does not continue until they are matched.
//! * Matched events in the backlog (`watch::backlog`). A connection receives its backlog before any
//!   later output.

use crate::acl::identities::AclResultCache;
use crate::conn_id::ConnId;
use crate::cost;
use crate::handoff::committed::CommittedBatch;
use crate::shard::connection::conn::{ClientConn, ConnPhase};
use crate::shard::connection::connection_table::ConnectionTable;
use crate::shard::limits::scheduler::Scheduler;
use crate::watch::{PendingWatchEvent, WatchScope, WatchSearch, Watches};
use falconer_tree::{ChangeKind, path};
use falconer_wire::record::{Acl, event};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// One event for the node and one for its parent.
const EVENTS_PER_CHANGE: u64 = 2;
/// A connection with more watch data than this (a few hundred watches) waits for unmatched changes
/// without its watches being checked.
const CHECKED_WATCH_BYTES_MAX: usize = 32 << 10;
/// Dropping one watch takes about 0.1 us.
const WATCHES_DROPPED_PER_ITERATION: usize = 5000;

/// A range of the changes of one transaction.
pub(crate) struct ChangeRange {
    pub zxid: Zxid,
    /// Index of the transaction in its batch.
    pub step: usize,
    pub range: Range<usize>,
}

/// An event that a change causes.
#[derive(Clone, Copy)]
pub(crate) struct ChangeEvent<'a> {
    kind: i32,
    path: &'a str,
    acl: Option<&'a Arc<[Acl]>>,
    zxid: Zxid,
}

impl<'a> ChangeEvent<'a> {
    pub(crate) fn encoded_as(self, frame: &'a [u8]) -> PendingWatchEvent<'a> {
        PendingWatchEvent {
            kind: self.kind,
            frame,
            path_bytes: self.path.len() as u32,
            acl: self.acl,
        }
    }
}

impl ChangeRange {
    /// Passes each event that may fire one of the `owner`'s `watches` to `notify`, with its offset
    /// from the first event number. Returns the sum of the results. `notify` returns the
    /// approximate number of recipients, which is 0 only if none has a persistent watch.
    #[inline]
    pub(crate) fn for_each_event<T>(
        self,
        committed: &CommittedBatch,
        owner: &mut T,
        watches: impl Fn(&T) -> &Watches,
        notify: impl Fn(&mut T, ChangeEvent<'_>, u64) -> usize,
    ) -> usize {
        // `consumed`: a parent whose watches this transaction has already consumed.
        let mut notified = 0;
        let mut consumed = None;
        let zxid = self.zxid;
        for (nth, change) in (0..).zip(&committed.step(self.step).changes[self.range]) {
            let [on_node, on_parent] = watches(owner)
                .filter()
                .may_fire(committed.probes(change), || committed.path(change));
            if !on_node && !on_parent {
                continue;
            }
            let changed = committed.path(change);
            let offset = nth * EVENTS_PER_CHANGE;
            let kind = match change.kind {
                ChangeKind::Deleted if falconer_wire::mutant!(DeletionsUnwatched) => continue,
                kind => kind.event(),
            };
            if on_node {
                notified += notify(
                    owner,
                    ChangeEvent {
                        kind,
                        path: changed,
                        acl: change.acl.as_ref(),
                        zxid,
                    },
                    offset,
                );
            }
            if on_parent
                && let Some(path) = path::parent(changed).filter(|parent| consumed != Some(*parent))
            {
                let event = ChangeEvent {
                    kind: event::NODE_CHILDREN_CHANGED,
                    path,
                    acl: change.parent_acl.as_ref(),
                    zxid,
                };
                let watchers = notify(owner, event, offset + 1);
                notified += watchers;
                consumed = (watchers == 0).then_some(path);
            }
        }
        notified
    }
}

struct UnmatchedChanges {
    committed: Arc<CommittedBatch>,
    changes: ChangeRange,
    first_event: u64,
}

/// An encoded event, and the connections that are to receive it at once.
#[derive(Default)]
pub(crate) struct FiredEvent {
    pub frame: Vec<u8>,
    pub conns: Vec<u64>,
}

pub(crate) struct WatchDelivery {
    watches: Watches,
    /// Work spent in this loop iteration on finding and notifying watchers, and its budget.
    work: u64,
    work_max: u64,
    unmatched: VecDeque<UnmatchedChanges>,
    /// Responses waiting for backlogged events, each with the number of the last event that
    /// precedes it.
    withheld: BTreeMap<ConnId, VecDeque<(u64, Vec<u8>)>>,
    /// Closed connections that still have watches, and the number of watches dropped in this loop
    /// iteration.
    closed: VecDeque<ConnId>,
    watches_dropped: usize,
    fired: FiredEvent,
}

impl WatchDelivery {
    pub(crate) fn new(hash_key: [u8; 16], work_max: u64) -> WatchDelivery {
        WatchDelivery {
            watches: Watches::new(hash_key),
            work: 0,
            work_max,
            unmatched: Default::default(),
            withheld: Default::default(),
            closed: Default::default(),
            watches_dropped: 0,
            fired: Default::default(),
        }
    }

    pub(crate) fn watches(&self) -> &Watches {
        &self.watches
    }

    /// Borrows the tables to set or remove the watches of a connection that has caught up.
    pub(crate) fn watches_mut(&mut self) -> &mut Watches {
        &mut self.watches
    }

    pub(crate) fn begin_iteration(&mut self, is_memory_short: bool, now_ms: u64) {
        self.work = 0;
        self.watches_dropped = 0;
        self.drop_watches();

        // Watches that are about to be dropped are not worth moving.
        if self.closed.is_empty() && !falconer_wire::mutant!(WatchesNeverCompacted) {
            self.watches.compact(is_memory_short, now_ms);
        }
    }

    /// Drops the connection's responses at once, and its watches over the next iterations.
    pub(crate) fn on_conn_closed(&mut self, conn: ConnId) {
        self.withheld.remove(&conn);
        if !falconer_wire::mutant!(ClosedWatchesCount) {
            self.watches.mark_closed(conn);
        }
        self.closed.push_back(conn);
        self.drop_watches();
    }

    fn drop_watches(&mut self) {
        while let Some(conn) = self.closed.front().copied() {
            self.watches_dropped += self
                .watches
                .drop_conn(conn, WATCHES_DROPPED_PER_ITERATION - self.watches_dropped);
            if self.watches.watched_by(conn) > 0 {
                return;
            }
            self.closed.pop_front();
        }
    }

    /// Returns whether any connection may have undelivered events.
    #[inline]
    pub(crate) fn has_backlog(&self) -> bool {
        self.watches.backlog_bytes() > 0 || !self.withheld.is_empty() || !self.unmatched.is_empty()
    }

    /// Returns whether the next loop iteration has work here even if no request arrives.
    pub(crate) fn has_work(&self) -> bool {
        self.watches.backlog_bytes() > 0
            || !self.unmatched.is_empty()
            || !self.closed.is_empty()
            || self.watches.is_compacting()
    }

    // ---- matching

    /// Matches an event. If this iteration's budget covers all its watchers, leaves them for
    /// [`WatchDelivery::take_fired`]; otherwise, or if the event has a `number`, adds it to the
    /// backlog. Returns the number of recipients for [`ChangeRange::for_each_event`].
    pub(crate) fn dispatch(&mut self, event: ChangeEvent<'_>, number: Option<u64>) -> usize {
        let search = if number.is_some() || self.work > self.work_max {
            WatchSearch::Bounded
        } else {
            WatchSearch::Complete
        };
        let audience = self.watches.audience(event.kind, event.path, search);
        self.work += audience.lookups * cost::LOOKUP;
        if audience.all == 0 {
            return 0;
        }
        self.fired.frame.clear();
        response::watch_event(&mut self.fired.frame, event.zxid, event.kind, event.path);
        let cost = cost::EVENT
            + event.path.len() as u64
            + event
                .acl
                .map_or(0, |acl| acl.len() as u64 * cost::ACL_ENTRY);
        self.work += audience.all as u64 * cost;
        if number.is_some() || self.has_backlog() || self.work > self.work_max {
            let number = number.unwrap_or_else(|| self.watches.number_events(1));
            self.watches
                .add_to_backlog(&audience, number, event.encoded_as(&self.fired.frame));
            return audience.persistent;
        }
        self.watches.fire(&audience, &mut self.fired.conns);
        self.fired.conns.len()
    }

    /// Takes the event just dispatched if it has recipients. The caller returns its buffers with
    /// [`WatchDelivery::recycle`].
    pub(crate) fn take_fired(&mut self) -> Option<FiredEvent> {
        (!self.fired.conns.is_empty()).then(|| std::mem::take(&mut self.fired))
    }

    pub(crate) fn recycle(&mut self, fired: FiredEvent) {
        self.fired = fired;
        self.fired.conns.clear();
    }

    /// Returns how many of a transaction's `count` changes the caller may dispatch now. It must
    /// defer the rest.
    pub(crate) fn admit_changes(&mut self, count: usize) -> usize {
        // Match twice as many as are added, so that the queue shrinks under any write load.
        if !self.unmatched.is_empty() {
            self.match_changes(2 * count);
        }
        // Enough for an ordinary multi, whose events raise the cost of its client's next write.
        if self.unmatched.is_empty() {
            count.min(1 + 5 * self.changes_per_iteration())
        } else {
            0
        }
    }

    pub(crate) fn defer_changes(&mut self, committed: &Arc<CommittedBatch>, changes: ChangeRange) {
        let first_event = self
            .watches
            .number_events(changes.range.len() as u64 * EVENTS_PER_CHANGE);
        self.unmatched.push_back(UnmatchedChanges {
            committed: committed.clone(),
            changes,
            first_event,
        });
    }

    pub(crate) fn changes_per_iteration(&self) -> usize {
        (self.work_max / cost::WATCH) as usize
    }

    /// Matches up to `limit` deferred changes.
    pub(crate) fn match_changes(&mut self, mut limit: usize) {
        while limit > 0
            && let Some(mut next) = self.unmatched.pop_front()
        {
            let from = next.changes.range.start;
            let count = next.changes.range.len().min(limit);
            let changes = ChangeRange {
                range: from..from + count,
                ..next.changes
            };
            changes.for_each_event(
                &next.committed,
                self,
                Self::watches,
                |own, event, offset| own.dispatch(event, Some(next.first_event + offset)),
            );
            limit -= count;
            next.changes.range.start += count;
            next.first_event += count as u64 * EVENTS_PER_CHANGE;
            if !next.changes.range.is_empty() {
                self.unmatched.push_front(next);
            }
        }
    }

    /// Returns whether the connection must wait until all changes are matched. It need not if the
    /// tree shows that nothing it watches has changed.
    pub(crate) fn awaits_matching(&self, conn: &mut ClientConn, scheduler: &mut Scheduler) -> bool {
        let (Some(first), Some(last)) = (self.unmatched.front(), self.unmatched.back()) else {
            return false;
        };
        if !self.watches.is_behind(conn.id) {
            return false;
        }
        let cost = self.watches.watched_by(conn.id) as u64 * cost::CHILD;
        if self.watches.bytes_of(conn.id) > CHECKED_WATCH_BYTES_MAX
            || !scheduler.has_time(conn, cost)
        {
            return true;
        }
        scheduler.charge(conn, cost);
        let since = first.changes.zxid;
        let view = last.committed.view();
        let may_have_changed = |(path, scope): (&str, WatchScope)| match (scope, view.find(path)) {
            (WatchScope::Subtree, _) => true,
            (WatchScope::Node, Some(node)) => node.mzxid() >= since,
            (WatchScope::NodeAndChildren, Some(node)) => node.mzxid().max(node.pzxid()) >= since,
            (_, None) => path::parent(path)
                .and_then(|parent| view.find(parent))
                .is_none_or(|parent| parent.pzxid() >= since),
        };
        !self.watches.has_backlog_on_fewer(conn.id, 1)
            || self.watches.interests(conn.id).any(may_have_changed)
    }

    // ---- the backlog

    /// Returns the next open connection with backlogged events, if all changes are matched and the
    /// round has time.
    pub(crate) fn next_behind(
        &mut self,
        conns: &ConnectionTable,
        scheduler: &mut Scheduler,
    ) -> Option<ConnId> {
        while self.unmatched.is_empty()
            && self.watches.backlog_bytes() > 0
            && !scheduler.is_round_spent()
        {
            let (behind, work) = self.watches.next_behind();
            scheduler.charge_shard(work);
            match behind {
                Some(id)
                    if conns
                        .get(id)
                        .is_some_and(|conn| conn.phase == ConnPhase::Open) =>
                {
                    return behind;
                }
                Some(id) => self.watches.skip(id),
                None => {}
            }
        }
        None
    }

    /// Passes backlogged events to `send`, and releases the withheld responses between them.
    /// Returns the work done, and whether nothing is left to deliver.
    pub(crate) fn catch_up(
        &mut self,
        conn: &mut ClientConn,
        work_max: u64,
        mut send: impl FnMut(&mut ClientConn, PendingWatchEvent<'_>, &AclResultCache),
    ) -> (u64, bool) {
        let mut responses = self.withheld.remove(&conn.id).unwrap_or_default();
        let acl_cache = AclResultCache::default();
        let search = self.watches.search_work(conn.id);
        let work = self.watches.catch_up(conn.id, work_max, |number, event| {
            while let Some((_, response)) = responses.pop_front_if(|(after, _)| *after < number) {
                conn.output.release(&response);
            }
            let compared = acl_cache.compared();
            send(conn, event, &acl_cache);
            event.frame.len() as u64 + (acl_cache.compared() - compared) as u64 * cost::ACL_ENTRY
        });
        let is_caught_up = self.watches.search_work(conn.id) == 0;
        if is_caught_up {
            for (_, response) in responses {
                conn.output.release(&response);
            }
        } else if !responses.is_empty() {
            self.withheld.insert(conn.id, responses);
        }
        (search + work, is_caught_up)
    }

    /// Withholds a response until the connection has received all events numbered so far.
    pub(crate) fn withhold(&mut self, conn: &mut ClientConn, response: Vec<u8>) {
        conn.output.withhold(response.len());
        self.withheld
            .entry(conn.id)
            .or_default()
            .push_back((self.watches.last_event_number(), response));
    }

    pub(crate) fn assert_invariants(&self, conns: &ConnectionTable) {
        assert!(self.fired.conns.is_empty(), "a fired event was not sent");
        let withheld: usize = self
            .withheld
            .values()
            .flatten()
            .map(|(_, response)| response.len())
            .sum();
        assert_eq!(
            withheld,
            conns
                .iter()
                .map(|conn| conn.output.withheld_bytes())
                .sum::<usize>(),
            "bytes of withheld responses"
        );
    }
}
