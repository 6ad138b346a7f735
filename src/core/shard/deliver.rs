//! Watch event delivery. Each event is encoded once and sent only to watchers that may read the node.
//!
//! Events that exceed a loop iteration's budget go to the event backlog (`watch::backlog`), and a connection receives its backlog before
//! any later output. An event that a connection may not see is dropped, and still consumes its one-shot watch (T10).

use super::conn::{ClientConn, ConnPhase};
use super::notices::ClientLimit;
use super::shares::{OVERDUE_MAX, WaitReason};
use super::unmatched::{ChangeRange, EVENTS_PER_CHANGE, UnmatchedChanges};
use super::{Shard, ShardConfig, ShardStats};
use crate::acl::identities::AclResultCache;
use crate::acl::perm;
use crate::conn_id::ConnId;
use crate::cost;
use crate::handoff::committed::CommittedBatch;
use crate::tree::{ChangeKind, path};
use crate::watch::{PendingWatchEvent, WatchSearch};
use falconer_wire::limits::{ARREARS_BYTES_MAX, SMALL_SHARE, TURN_WORK_MAX, URGENT_EVENT_WORK_MAX};
use falconer_wire::record::{Acl, event};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Event work allowed per connection once the iteration's budget is spent: about fifty events, on a few watched paths.
const FEW_EVENTS_WORK: u64 = SMALL_SHARE / OVERDUE_MAX;
const FEW_PATHS: usize = 8;

/// A shard's watch delivery state.
#[derive(Default)]
pub(super) struct WatchDelivery {
    /// Work spent in this loop iteration on finding and notifying watchers.
    pub work: u64,
    /// Responses waiting for backlogged events, each with the number of the last event that precedes it.
    pub withheld: BTreeMap<ConnId, VecDeque<(u64, Vec<u8>)>>,
    pub unmatched: VecDeque<UnmatchedChanges>,
    /// Reusable buffers.
    frame: Vec<u8>,
    fired: Vec<u64>,
}

impl Shard {
    /// Notifies the watchers of `changes` and returns the approximate number of events. If `first_event` is set, the events are numbered
    /// from it and go to the backlog.
    pub(super) fn notify_changes(&mut self, committed: &CommittedBatch, changes: ChangeRange, first_event: Option<u64>) -> usize {
        // `settled`: a parent whose watches this transaction has already consumed.
        let (mut told, mut settled) = (0, None);
        for (nth, change) in (0..).zip(&committed.step(changes.step).changes[changes.range]) {
            let number = |which| first_event.map(|first| first + nth * EVENTS_PER_CHANGE + which);
            let changed = committed.path(change);
            let kind = match change.kind {
                ChangeKind::Created => event::NODE_CREATED,
                ChangeKind::Deleted if falconer_wire::mutant!(DeletionsUnwatched) => continue,
                ChangeKind::Deleted => event::NODE_DELETED,
                ChangeKind::DataChanged => event::NODE_DATA_CHANGED,
            };
            told += self.notify_watchers(kind, changed, &change.acl, changes.zxid, number(0));
            if kind != event::NODE_DATA_CHANGED
                && let Some(parent) = path::parent(changed).filter(|parent| settled != Some(*parent))
            {
                let watchers = self.notify_watchers(event::NODE_CHILDREN_CHANGED, parent, &change.parent_acl, changes.zxid, number(1));
                (told, settled) = (told + watchers, (watchers == 0).then_some(parent));
            }
        }
        told
    }

    /// Delivers one event if this iteration's budget covers all its watchers; otherwise adds it to the backlog. Returns the approximate
    /// number of recipients, which is 0 only if none has a persistent watch.
    fn notify_watchers(&mut self, kind: i32, path: &str, acl: &Option<Arc<[Acl]>>, zxid: Zxid, number: Option<u64>) -> usize {
        let search =
            if number.is_some() || self.delivery.work > self.config.event_work_max { WatchSearch::Bounded } else { WatchSearch::Complete };
        let audience = self.watches.audience(kind, path, search);
        self.delivery.work += audience.lookups * cost::LOOKUP;
        if audience.all == 0 {
            return 0;
        }
        let mut frame = std::mem::take(&mut self.delivery.frame);
        frame.clear();
        response::watch_event(&mut frame, zxid, kind, path);
        let event = PendingWatchEvent { kind, frame: &frame, path_bytes: path.len() as u32, acl: acl.as_ref() };
        let price = cost::EVENT + path.len() as u64 + acl.as_ref().map_or(0, |acl| acl.len() as u64 * cost::ACL_ENTRY);
        self.delivery.work += audience.all as u64 * price;
        let mut fired = std::mem::take(&mut self.delivery.fired);
        let told = if number.is_some() || self.has_arrears() || self.delivery.work > self.config.event_work_max {
            let number = number.unwrap_or_else(|| self.watches.number_events(1));
            self.watches.keep(&audience, number, event);
            audience.persistent
        } else {
            self.watches.fire(&audience, &mut fired);
            fired.len()
        };
        for id in fired.drain(..) {
            self.with_conn(ConnId(id), |replica, conn| {
                send_event(conn, event, &AclResultCache::default(), &replica.config, &mut replica.stats);
                replica.bound_events(conn);
            });
        }
        (self.delivery.frame, self.delivery.fired) = (frame, fired);
        told
    }

    /// Returns whether any connection may have undelivered events.
    pub fn has_arrears(&self) -> bool {
        self.watches.arrears_bytes() > 0 || !self.delivery.withheld.is_empty() || !self.delivery.unmatched.is_empty()
    }

    /// Delivers backlogged events to idle connections until the iteration's budget is spent. While the backlog exceeds its memory limit,
    /// connections with more than a few events are closed.
    pub(super) fn deliver_backlog(&mut self) {
        self.match_changes(self.changes_per_iteration().max(1));
        while self.delivery.unmatched.is_empty() && self.watches.arrears_bytes() > 0 && self.scheduler.turn_work < TURN_WORK_MAX {
            let (behind, work) = self.watches.next_behind();
            self.scheduler.turn_work += work;
            let Some(id) = behind else { continue };
            if self.conn(id).is_none_or(|conn| conn.phase != ConnPhase::Open) {
                self.watches.skip(id);
            } else if self.watches.arrears_bytes() > ARREARS_BYTES_MAX {
                self.with_conn(id, |replica, conn| replica.catch_up_or_close(conn, SMALL_SHARE));
            } else {
                self.with_conn(id, |replica, conn| _ = replica.catch_up(conn, replica.config.event_work_max));
            }
        }
    }

    /// Tries to deliver the connection's backlog and returns whether that succeeded. If not, the connection is queued.
    #[inline]
    pub(super) fn try_catch_up(&mut self, conn: &mut ClientConn) -> bool {
        !self.has_arrears() || conn.phase != ConnPhase::Open || self.catch_up_or_wait(conn)
    }

    fn catch_up_or_wait(&mut self, conn: &mut ClientConn) -> bool {
        let has_all = if self.awaits_matching(conn) {
            false
        } else if self.scheduler.turn_work < TURN_WORK_MAX {
            self.catch_up(conn, self.config.event_work_max)
        } else {
            let search = self.watches.search_work(conn.id);
            (search == 0 || self.has_time(conn, search)) && self.catch_up(conn, FEW_EVENTS_WORK)
        };
        if !has_all {
            self.wait(conn, WaitReason::Iteration);
        }
        has_all
    }

    /// Delivers the connection's backlog or closes it. Used before a response that cannot be delayed.
    pub(super) fn catch_up_urgently(&mut self, conn: &mut ClientConn) {
        if self.try_catch_up(conn) {
            return;
        }
        self.match_changes(usize::MAX);
        let work_left = URGENT_EVENT_WORK_MAX.saturating_sub(self.scheduler.turn_work);
        if work_left > 0 || self.watches.owes_on_fewer(conn.id, FEW_PATHS) {
            self.catch_up_or_close(conn, work_left + FEW_EVENTS_WORK);
        } else {
            self.close_lagging_watcher(conn);
        }
    }

    fn catch_up_or_close(&mut self, conn: &mut ClientConn, work_max: u64) {
        if !self.catch_up(conn, work_max) {
            self.close_lagging_watcher(conn);
        }
    }

    fn close_lagging_watcher(&mut self, conn: &mut ClientConn) {
        self.stats.watchers_closed += 1;
        self.log_limit(ClientLimit::Events, conn.peer, || "closing connection: watch events cannot be delivered fast enough".into());
        self.close(conn);
    }

    /// Writes backlogged events to the output, interleaved with withheld responses. Returns true if nothing is left to deliver.
    fn catch_up(&mut self, conn: &mut ClientConn, work_max: u64) -> bool {
        let Shard { watches, delivery, config, stats: figures, .. } = self;
        let (mut replies, verdicts) = (delivery.withheld.remove(&conn.id).unwrap_or_default(), AclResultCache::default());
        let search = watches.search_work(conn.id);
        let work = watches.catch_up(conn.id, work_max, |number, event| {
            while let Some((_, reply)) = replies.pop_front_if(|(after, _)| *after < number) {
                conn.release(&reply);
            }
            let compared = verdicts.compared();
            send_event(conn, event, &verdicts, config, figures);
            event.frame.len() as u64 + (verdicts.compared() - compared) as u64 * cost::ACL_ENTRY
        });
        let has_all = watches.search_work(conn.id) == 0;
        if has_all {
            replies.into_iter().for_each(|(_, reply)| conn.release(&reply));
        } else if !replies.is_empty() {
            delivery.withheld.insert(conn.id, replies);
        }
        self.charge(conn, search + work);
        self.bound_events(conn);
        has_all || conn.phase == ConnPhase::Closing
    }

    /// Runs `answer` and orders its output after all earlier watch events.
    pub(super) fn behind_events(&mut self, conn: &mut ClientConn, answer: impl FnOnce(&mut Shard, &mut ClientConn)) {
        if self.has_arrears() && conn.ends_next() {
            self.catch_up_urgently(conn);
        }
        let (has_all, before) = (self.try_catch_up(conn), conn.output.len());
        answer(self, conn);
        if has_all || conn.output.len() <= before || falconer_wire::mutant!(RepliesOvertakeEvents) {
            return;
        }
        let reply = conn.output.split_off(before);
        if conn.phase != ConnPhase::Closing {
            conn.withheld_bytes += reply.len();
            self.delivery.withheld.entry(conn.id).or_default().push_back((self.watches.last_kept(), reply));
        }
    }

    /// Closes a connection with too many unread events. Backpressure cannot help: events occur even if its requests are not read.
    fn bound_events(&mut self, conn: &mut ClientConn) {
        let all = self.stats.queued_bytes + conn.queued() as u64;
        let squeezed = all > self.config.bounds.queued_bytes_max as u64;
        let most = if squeezed { SMALL_SHARE as usize } else { self.config.bounds.event_bytes_max };
        let bytes = conn.event_bytes;
        if bytes > most && conn.phase == ConnPhase::Open {
            self.stats.watchers_closed += 1;
            self.log_limit(ClientLimit::Events, conn.peer, || {
                format!("closing connection: {bytes} bytes of unread watch events, limit is {most}")
            });
            self.close(conn);
        }
    }
}

/// Appends the event to the connection's output if the ACL allows it.
fn send_event(
    conn: &mut ClientConn,
    event: PendingWatchEvent<'_>,
    verdicts: &AclResultCache,
    config: &ShardConfig,
    figures: &mut ShardStats,
) {
    if conn.phase == ConnPhase::Open && event.acl.is_none_or(|acl| verdicts.permits(&config.auth, acl, perm::READ, &conn.ids)) {
        conn.add_event(event.frame);
        figures.watch_bytes += event.frame.len() as u64;
        // Event types are numbered from 1.
        figures.events[(event.kind - 1) as usize % 4] += 1;
        figures.sent_besides += 1;
    }
}
