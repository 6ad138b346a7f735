//! Sends watch events to connections, in order with their responses, and closes connections that
//! cannot keep up.
//!
//! An event for a node that the connection may not read is audited instead of sent, and still
//! consumes its one-shot watch (T10).

use super::watch_delivery::{ChangeEvent, ChangeRange, WatchDelivery};
use crate::acl::identities::AclResultCache;
use crate::acl::perm;
use crate::conn_id::ConnId;
use crate::handoff::committed::CommittedBatch;
use crate::shard::connection::conn::{ClientConn, ConnPhase};
use crate::shard::context::ShardContext;
use crate::shard::limits::client_limit::ClientLimit;
use crate::shard::limits::scheduler::{OVERDUE_MAX, WaitReason};
use crate::shard::monitoring::audit::ShardAuditLog;
use crate::shard::monitoring::metrics::ShardMetrics;
use crate::shard::{Shard, ShardConfig};
use crate::watch::PendingWatchEvent;
use falconer_wire::limits::{ARREARS_BYTES_MAX, SMALL_SHARE, URGENT_EVENT_WORK_MAX};
use std::sync::Arc;

/// Event work allowed per connection once the iteration's budget is spent: about fifty events, on a
/// few watched paths.
const FEW_EVENTS_WORK: u64 = SMALL_SHARE / OVERDUE_MAX;
const FEW_PATHS: usize = 8;

impl Shard {
    /// Fires the watches for transaction `step`, now or later. Returns the approximate number of
    /// events fired now.
    pub(crate) fn fire_watches(&mut self, committed: &Arc<CommittedBatch>, step: usize) -> usize {
        let zxid = self.cx.applied;
        let count = committed.step(step).changes.len();
        let admitted = self.delivery.admit_changes(count);
        let changes = ChangeRange {
            zxid,
            step,
            range: 0..admitted,
        };
        let notified =
            changes.for_each_event(committed, self, Shard::watches, |shard, event, _| {
                shard.notify_watchers(event)
            });
        if admitted < count {
            self.delivery.defer_changes(
                committed,
                ChangeRange {
                    zxid,
                    step,
                    range: admitted..count,
                },
            );
        }
        notified
    }

    fn notify_watchers(&mut self, event: ChangeEvent<'_>) -> usize {
        let notified = self.delivery.dispatch(event, None);
        if let Some(fired) = self.delivery.take_fired() {
            for id in &fired.conns {
                self.with_conn(ConnId(*id), |shard, conn| {
                    let ShardContext {
                        config,
                        metrics,
                        audit,
                        ..
                    } = &mut shard.cx;
                    send_event(
                        conn,
                        event.encoded_as(&fired.frame),
                        &AclResultCache::default(),
                        config,
                        metrics,
                        audit,
                    );
                    shard.cx.enforce_event_limit(conn);
                });
            }
            self.delivery.recycle(fired);
        }
        notified
    }
}

impl WatchDelivery {
    /// Delivers backlogged events to an idle connection. While the backlog exceeds its memory
    /// limit, a connection with more than a few events is closed.
    pub(crate) fn deliver_backlog(&mut self, cx: &mut ShardContext, conn: &mut ClientConn) {
        let is_full = self.watches().backlog_bytes() > ARREARS_BYTES_MAX;
        let work_max = if is_full {
            SMALL_SHARE
        } else {
            cx.config.event_work_max
        };
        if !self.send_backlog(cx, conn, work_max) && is_full {
            cx.close_lagging_watcher(conn);
        }
    }

    /// Runs `respond` and orders its output after all earlier watch events.
    pub(crate) fn respond_after_events(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        respond: impl FnOnce(&mut ShardContext, &mut ClientConn),
    ) {
        if self.has_backlog() && conn.is_close_next() {
            self.catch_up_urgently(cx, conn);
        }
        let is_caught_up = self.try_catch_up(cx, conn);
        let before = conn.output.frames.len();
        respond(cx, conn);
        if is_caught_up
            || conn.output.frames.len() <= before
            || falconer_wire::mutant!(RepliesOvertakeEvents)
        {
            return;
        }
        let response = conn.output.frames.split_off(before);
        if conn.phase != ConnPhase::Closing {
            self.withhold(conn, response);
        }
    }

    /// Tries to deliver the connection's backlog and returns whether that succeeded. If not, the
    /// connection is queued.
    #[inline]
    pub(crate) fn try_catch_up(&mut self, cx: &mut ShardContext, conn: &mut ClientConn) -> bool {
        !self.has_backlog() || conn.phase != ConnPhase::Open || self.catch_up_or_wait(cx, conn)
    }

    #[inline(never)]
    fn catch_up_or_wait(&mut self, cx: &mut ShardContext, conn: &mut ClientConn) -> bool {
        let is_caught_up = if self.awaits_matching(conn, &mut cx.scheduler) {
            false
        } else if cx.scheduler.is_round_spent() {
            let search = self.watches().search_work(conn.id);
            (search == 0 || cx.scheduler.has_time(conn, search))
                && self.send_backlog(cx, conn, FEW_EVENTS_WORK)
        } else {
            self.send_backlog(cx, conn, cx.config.event_work_max)
        };
        if !is_caught_up {
            cx.scheduler.wait(conn, WaitReason::Iteration);
        }
        is_caught_up
    }

    /// Delivers the connection's backlog or closes it. Used before a response that cannot be
    /// delayed.
    pub(crate) fn catch_up_urgently(&mut self, cx: &mut ShardContext, conn: &mut ClientConn) {
        if self.try_catch_up(cx, conn) {
            return;
        }
        self.match_changes(usize::MAX);
        let work_left = URGENT_EVENT_WORK_MAX.saturating_sub(cx.scheduler.round_work());
        let may_try = work_left > 0 || self.watches().has_backlog_on_fewer(conn.id, FEW_PATHS);
        if !may_try || !self.send_backlog(cx, conn, work_left + FEW_EVENTS_WORK) {
            cx.close_lagging_watcher(conn);
        }
    }

    /// Sends backlogged events. Returns true if nothing is left to deliver.
    fn send_backlog(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        work_max: u64,
    ) -> bool {
        let ShardContext {
            config,
            metrics,
            audit,
            ..
        } = cx;
        let (work, is_caught_up) = self.catch_up(conn, work_max, |conn, event, cache| {
            send_event(conn, event, cache, config, metrics, audit)
        });
        cx.scheduler.charge(conn, work);
        cx.enforce_event_limit(conn);
        is_caught_up || conn.phase == ConnPhase::Closing
    }
}

impl ShardContext {
    fn close_lagging_watcher(&mut self, conn: &mut ClientConn) {
        self.close_at_limit(
            conn,
            ClientLimit::Events,
            "watch events cannot be delivered fast enough",
        );
    }

    /// Closes a connection with too many unread events. Backpressure cannot help: events occur even
    /// if its requests are not read.
    fn enforce_event_limit(&mut self, conn: &mut ClientConn) {
        let bounds = &self.config.bounds;
        let bytes = conn.output.event_bytes();
        let is_memory_short = self.conns.queued_bytes_with(conn) > self.budgets.queued.available();
        let limit = if is_memory_short {
            SMALL_SHARE as usize
        } else {
            bounds.event_bytes_max
        };
        if bytes > limit && conn.phase == ConnPhase::Open {
            self.close_at_limit(
                conn,
                ClientLimit::Events,
                format_args!("{bytes} bytes of unread watch events, limit is {limit}"),
            );
        }
        self.close_if_exhausted(conn);
    }
}

/// Appends the event to the connection's output if the ACL allows it.
pub(crate) fn send_event(
    conn: &mut ClientConn,
    event: PendingWatchEvent<'_>,
    cache: &AclResultCache,
    config: &ShardConfig,
    metrics: &mut ShardMetrics,
    audit: &mut ShardAuditLog,
) {
    if conn.phase != ConnPhase::Open {
        return;
    }
    if event
        .acl
        .is_none_or(|acl| cache.permits(&config.auth, acl, perm::READ, &conn.ids))
    {
        conn.output.add_event(event.frame);
        metrics.on_watch_event(event);
    } else if audit.is_enabled() {
        audit.on_denied_read(conn, "watchEvent", &String::from_utf8_lossy(event.path()));
    }
}
