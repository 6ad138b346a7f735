//! Replays the events that a reconnecting client's persistent watches have missed.
//!
//! The connection executes nothing, not even its setWatches2, until the replay has reached the
//! shard's last transaction. The watches are set at that moment, so replayed and live events form
//! one sequence, and no response lets the client's last zxid pass a missing event. Only pings are
//! answered meanwhile, with the client's own zxid. `feed::access` states which events the client
//! may see.
//!
//! A replay starts at the client's last zxid or at its session's watermark (`feed::watermarks`),
//! whichever is later. The protocol has no acknowledgement for events. A client counts as having
//! received them if it still sends requests [`CONFIRM_TIMEOUTS`] session timeouts after the kernel
//! took them, because stock clients drop a connection that has been silent for two thirds of the
//! timeout.

use super::events::send_event;
use super::readers::{Reader, ReaderQueue, ReaderWait, Readers};
use super::watch_delivery::WatchDelivery;
use crate::acl::identities::AclResultCache;
use crate::acl::perm;
use crate::conn_id::ConnId;
use crate::cost;
use crate::feed::{
    ArchiveRead, ChangeBatch, ChangeCursor, LookAhead, ReaderScope, ScanOutcome, Watermarks,
};
use crate::shard::connection::conn::{ClientConn, ConnPhase, split_header};
use crate::shard::connection::pings::answer_pings;
use crate::shard::context::ShardContext;
use crate::shard::limits::scheduler::WaitReason;
use crate::shard::session::session_table::SessionTable;
use crate::watch::{PendingWatchEvent, WatchKind, WatchSearch, Watches};
use falconer_tree::path;
use falconer_wire::feed::{FeedChangeKind, FeedError};
use falconer_wire::record::{Acl, event};
use falconer_wire::request::{Request, WatchList, opcode};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

const CONFIRM_TIMEOUTS: u64 = 2;
/// Minimum interval between warnings about replays that failed.
const WARN_EVERY_MS: u64 = 1000;

/// The replay for the setWatches2 at the start of a connection's input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplayPhase {
    NotStarted,
    Running,
    Done,
}

struct Replay {
    /// The request's persistent watches, as a sorted list and as a table for matching.
    paths: Vec<(Box<str>, WatchKind)>,
    watches: Watches,
    cursor: ChangeCursor,
    ahead: Option<Box<LookAhead>>,
    /// The client's last zxid.
    seen: Zxid,
    /// The archive is to be asked for the session's watermark first.
    needs_watermark: bool,
    error: Option<FeedError>,
}

/// Returns whether the sorted `paths` have a watch on `at` that covers `path`, which is `at` or
/// below it.
fn is_watched_at(paths: &[(Box<str>, WatchKind)], at: &str, path: &str) -> bool {
    let from = paths[paths.partition_point(|(watched, _)| **watched < *at)..].iter();
    from.take_while(|(watched, _)| **watched == *at)
        .any(|(_, watch)| at.len() == path.len() || *watch == WatchKind::PersistentRecursive)
}

/// The steps by which a connection confirms that its client has the events up to the session's last
/// delivery mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Confirmation {
    Start,
    /// The kernel has yet to take this much output.
    Sending {
        bytes: usize,
    },
    Waiting {
        until_ms: u64,
    },
    /// The client must send a request after this many.
    Listening {
        requests: u64,
    },
    /// The next mark is in flight.
    Marking,
}

#[derive(Default)]
pub(crate) struct Replays {
    pub is_enabled: bool,
    running: BTreeMap<ConnId, Replay>,
    /// The connections that have set persistent watches.
    watchers: BTreeMap<ConnId, Confirmation>,
    watermarks: Watermarks,
    /// The last batch that consisted of more than marks. A watermark beyond it need not advance, so
    /// an idle ensemble stays idle.
    last_activity: Zxid,
    next_warning_ms: u64,
}

impl Replays {
    pub(crate) fn new(is_enabled: bool) -> Replays {
        Replays {
            is_enabled,
            ..Replays::default()
        }
    }

    pub(crate) fn on_batch(&mut self, batch: &ChangeBatch, sessions: &SessionTable) {
        if batch.marks.is_empty() || !batch.changes.is_empty() {
            self.last_activity = batch.end.zxid;
        }
        for &(session, zxid) in &batch.marks {
            self.watermarks.on_mark(session, zxid);
            if let Some(id) = sessions.conn_of(session) {
                self.restart_confirmation(id);
            }
        }
    }

    pub(crate) fn on_session_ended(&mut self, session: i64) {
        self.watermarks.remove(session);
    }

    /// Drops the watermarks when sessions may have ended without a transaction.
    pub(crate) fn on_tree_replaced(&mut self) {
        self.watermarks = Watermarks::default();
    }

    pub(crate) fn add_watcher(&mut self, id: ConnId) {
        self.watchers.entry(id).or_insert(Confirmation::Start);
    }

    /// Handles a mark that was applied or rejected.
    pub(crate) fn restart_confirmation(&mut self, id: ConnId) {
        self.watchers
            .entry(id)
            .and_modify(|confirmation| *confirmation = Confirmation::Start);
    }

    /// Returns the connections that have a mark in flight.
    pub(crate) fn marking_conns(&self) -> Vec<ConnId> {
        self.watchers
            .iter()
            .filter(|(_, confirmation)| **confirmation == Confirmation::Marking)
            .map(|(id, _)| *id)
            .collect()
    }

    #[inline]
    pub(crate) fn on_sent(&mut self, conn: &ClientConn) {
        if !self.watchers.is_empty()
            && let Some(Confirmation::Sending { bytes }) = self.watchers.get_mut(&conn.id)
        {
            *bytes = bytes.saturating_sub(conn.output.in_flight());
        }
    }

    pub(crate) fn on_watermark(&mut self, id: ConnId, watermark: Option<Zxid>) {
        let Some(replay) = self.running.get_mut(&id) else {
            return;
        };
        replay.needs_watermark = false;
        replay.cursor = ChangeCursor::after(
            replay
                .cursor
                .position
                .zxid
                .max(watermark.unwrap_or_default()),
        );
    }

    pub(crate) fn on_failed(&mut self, id: ConnId, error: FeedError) {
        let Some(replay) = self.running.get_mut(&id) else {
            return;
        };
        // The replay can start without a watermark.
        replay.error = (!std::mem::take(&mut replay.needs_watermark)).then_some(error);
    }

    /// Returns the connections whose replay waits for the server. One that waits for its client
    /// must not keep the session alive.
    pub(crate) fn waiting_conns(&self, readers: &ReaderQueue) -> impl Iterator<Item = ConnId> {
        self.running
            .keys()
            .copied()
            .filter(|id| !readers.is_blocked(Reader::Replay(*id)))
    }

    /// Replaces the zxid in the response to a setWatches, which ends the output, with the client's
    /// own. A client splits its watches over several requests, and must not advance its last zxid
    /// until all of them have been replayed.
    #[inline]
    pub(crate) fn hold_back_zxid(&self, conn: &mut ClientConn, op: i32, body: &[u8]) {
        if opcode::is_set_watches(op)
            && self.is_enabled
            && let (Some(relative_zxid), Some(zxid_and_code)) = (
                body.first_chunk::<8>(),
                conn.output.frames.last_chunk_mut::<12>(),
            )
        {
            zxid_and_code[..8].copy_from_slice(relative_zxid);
        }
    }

    /// Answers waiting pings, advances the confirmation of every watcher, and submits the delivery
    /// marks that are due.
    pub(crate) fn tick(
        &mut self,
        cx: &mut ShardContext,
        delivery: &WatchDelivery,
        readers: &ReaderQueue,
    ) {
        // A client that does not take its output would not read the responses either.
        let waiting: Vec<_> = self
            .waiting_conns(readers)
            .map(|id| (id, self.running[&id].seen))
            .collect();
        for (id, seen) in waiting {
            cx.send_to(id, |cx, conn| answer_pings(cx, conn, seen));
        }
        let ShardContext {
            conns,
            state,
            submits,
            now_ms,
            ..
        } = cx;
        for (id, confirmation) in &mut self.watchers {
            let Some(conn) = conns
                .get_mut(*id)
                .filter(|conn| conn.phase == ConnPhase::Open && !conn.session.is_read_only())
            else {
                continue;
            };
            let is_behind = conn.replay == ReplayPhase::Running
                || (delivery.has_backlog() && delivery.watches().is_behind(*id));
            // A local session has no transactions.
            let needs_mark = || {
                let is_stale = self
                    .watermarks
                    .get(conn.session.id())
                    .is_none_or(|watermark| watermark < self.last_activity);
                is_stale && state.session(conn.session.id()).is_some()
            };
            *confirmation = match *confirmation {
                Confirmation::Start if !is_behind => Confirmation::Sending {
                    bytes: conn.output.unsent() + conn.output.withheld_bytes(),
                },
                Confirmation::Sending { bytes } if bytes == 0 || conn.output.unsent() == 0 => {
                    Confirmation::Waiting {
                        until_ms: *now_ms + CONFIRM_TIMEOUTS * conn.session.timeout_ms() as u64,
                    }
                }
                Confirmation::Waiting { until_ms }
                    if *now_ms >= until_ms && conn.unparsed() == 0 =>
                {
                    Confirmation::Listening {
                        requests: conn.stats.received,
                    }
                }
                Confirmation::Listening { requests }
                    if conn.stats.received > requests && needs_mark() && !submits.is_full() =>
                {
                    submits.push_delivery_mark(conn);
                    Confirmation::Marking
                }
                unchanged => unchanged,
            };
        }
    }
}

impl Readers {
    /// Starts the replay for a setWatches2. Returns `Ok` if the request can be served: the replay
    /// is done, or there is nothing to replay.
    pub(crate) fn replay_first(
        &mut self,
        cx: &mut ShardContext,
        live: &mut Watches,
        conn: &mut ClientConn,
        frame: &[u8],
    ) -> Result<(), WaitReason> {
        let Some((_, op, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        if conn.replay == ReplayPhase::Done {
            return Ok(());
        }
        if !conn.pending.is_empty() || !cx.scheduler.may_decode(frame) {
            return Err(WaitReason::Iteration);
        }
        conn.replay = ReplayPhase::Done;
        // If the request is malformed or over a limit, the normal path produces the error.
        let Ok(request) = Request::decode(op, body) else {
            return Ok(());
        };
        let (Request::SetWatches2(set), ids) = (&request, conn.ids.clone()) else {
            unreachable!("checked by the caller")
        };
        if set.persistent.len() + set.persistent_recursive.len() == 0
            || cx
                .read_context(live, conn, &ids)
                .too_many_watches(&request)
                .is_some()
        {
            return Ok(());
        }
        let persistent = set.iter().filter_map(|(list, path)| match list {
            WatchList::Persistent => Some((Box::from(path), WatchKind::Persistent)),
            WatchList::PersistentRecursive => {
                Some((Box::from(path), WatchKind::PersistentRecursive))
            }
            WatchList::Data | WatchList::Exist | WatchList::Child => None,
        });
        let mut paths: Vec<(Box<str>, WatchKind)> = persistent.collect();
        let mut watches = Watches::new(cx.config.hash_key);
        paths.sort_by(|(one, _), (other, _)| one.cmp(other));
        for (path, kind) in &paths {
            watches.add(path, conn.id, *kind);
        }
        cx.scheduler.charge(conn, paths.len() as u64 * cost::WATCH);
        let watermark = self.replays.watermarks.get(conn.session.id());
        // A client that has no zxid cannot have missed anything that it knew about.
        let seen = if set.relative_zxid > 0 {
            Zxid::from(set.relative_zxid)
        } else {
            cx.state.applied()
        };
        let after = seen.max(watermark.unwrap_or_default());
        let needs_watermark = watermark.is_none() && !cx.history.covers(after);
        self.replays.running.insert(
            conn.id,
            Replay {
                paths,
                watches,
                cursor: ChangeCursor::after(after),
                ahead: None,
                seen: set.relative_zxid.into(),
                needs_watermark,
                error: None,
            },
        );
        self.queue.wake(Reader::Replay(conn.id));
        conn.replay = ReplayPhase::Running;
        Err(WaitReason::Replay)
    }

    /// Sends the next events, and no further transaction once they take `room` bytes.
    pub(crate) fn run_replay(
        &mut self,
        cx: &mut ShardContext,
        delivery: &mut WatchDelivery,
        conn: &mut ClientConn,
        room: usize,
        work: &mut u64,
    ) -> ReaderWait {
        // The client has taken output, and its pings are queued behind the setWatches2.
        cx.sessions.touch(conn, cx.now_ms);
        let ShardContext {
            history,
            config,
            metrics,
            audit,
            state,
            ..
        } = cx;
        let Some(Replay {
            paths,
            watches,
            cursor,
            ahead,
            needs_watermark,
            error,
            ..
        }) = self.replays.running.get_mut(&conn.id)
        else {
            return ReaderWait::Nothing;
        };
        if let Some(error) = *error {
            return self.finish_replay(cx, delivery, conn, Some(error));
        }
        if cursor.position.zxid >= history.tip().zxid {
            return self.finish_replay(cx, delivery, conn, None);
        }
        if *needs_watermark {
            return ReaderWait::Archive(ArchiveRead {
                after: cursor.position.zxid,
                watermark_of: Some(conn.session.id()),
            });
        }
        let frame = &mut self.queue.scratch;
        let acl_cache = AclResultCache::default();
        let mut fired = Vec::new();
        let mut bytes = 0;
        let ids = conn.ids.clone();
        let may_read = |acl: &[Acl]| acl_cache.permits(&config.auth, acl, perm::READ, &ids);
        let follows = |path: &str| {
            std::iter::successors(Some(path), |at| path::parent(at))
                .any(|at| is_watched_at(paths, at, path))
        };
        let scope = ReaderScope {
            follows: &follows,
            permits: &may_read,
        };
        let (outcome, scanned) =
            history.scan((cursor, ahead), (state, scope), |batch, group, access| {
                for change in group {
                    let (changed, kind) = match change.kind {
                        FeedChangeKind::Created => (batch.path(change), event::NODE_CREATED),
                        FeedChangeKind::Deleted => (batch.path(change), event::NODE_DELETED),
                        FeedChangeKind::DataChanged => {
                            (batch.path(change), event::NODE_DATA_CHANGED)
                        }
                        _ => continue,
                    };
                    let parent = path::parent(changed).filter(|_| kind != event::NODE_DATA_CHANGED);
                    let of_parent = parent
                        .map(|parent| (event::NODE_CHILDREN_CHANGED, parent, change.other_acl));
                    for (kind, path, acl) in
                        std::iter::once((kind, changed, change.acl)).chain(of_parent)
                    {
                        let audience = watches.audience(kind, path, WatchSearch::Complete);
                        *work += (1 + audience.lookups) * cost::LOOKUP;
                        watches.fire(&audience, &mut fired);
                        let is_watched = |at: &str| is_watched_at(paths, at, path);
                        if fired.pop().is_some()
                            && access.can_read(path, change, is_watched).is_some_and(
                                |is_readable| is_readable || kind == event::NODE_DELETED,
                            )
                        {
                            frame.clear();
                            response::watch_event(frame, change.zxid, kind, path);
                            let event = PendingWatchEvent {
                                kind,
                                frame,
                                path_bytes: path.len() as u32,
                                acl: batch.acl(acl),
                            };
                            send_event(conn, event, &acl_cache, config, metrics, audit);
                            bytes += frame.len();
                        }
                    }
                }
                bytes < room
            });
        *work += scanned.work + bytes as u64 + acl_cache.compared() as u64 * cost::ACL_ENTRY;
        match outcome {
            ScanOutcome::Paused => ReaderWait::Turn,
            ScanOutcome::Missing(after) => ReaderWait::Archive(ArchiveRead {
                after,
                watermark_of: None,
            }),
            ScanOutcome::CaughtUp => self.finish_replay(cx, delivery, conn, None),
            ScanOutcome::Failed(error) => self.finish_replay(cx, delivery, conn, Some(error)),
        }
    }

    /// Sets the watches and resumes the connection. After an error the client misses events, as it
    /// does without replay.
    fn finish_replay(
        &mut self,
        cx: &mut ShardContext,
        delivery: &mut WatchDelivery,
        conn: &mut ClientConn,
        error: Option<FeedError>,
    ) -> ReaderWait {
        // Only a connection without backlogged events may set watches.
        if !delivery.try_catch_up(cx, conn) {
            return ReaderWait::Iteration;
        }
        // Catching up closes a connection that has too many events.
        if conn.phase == ConnPhase::Closing {
            return ReaderWait::Nothing;
        }
        let Some(replay) = self.replays.running.remove(&conn.id) else {
            return ReaderWait::Nothing;
        };
        self.queue.cancel(Reader::Replay(conn.id));
        for (path, kind) in &replay.paths {
            delivery.watches_mut().add(path, conn.id, *kind);
        }
        cx.history.hub().update_stats(|stats| {
            if error.is_some() {
                stats.replays_failed += 1
            } else {
                stats.replays += 1
            }
        });
        if let Some(error) = error.filter(|_| cx.now_ms >= self.replays.next_warning_ms) {
            self.replays.next_warning_ms = cx.now_ms + WARN_EVERY_MS;
            let session = format!("0x{:x}", conn.session.id());
            let after = replay.cursor.position.zxid;
            tracing::warn!(address = %conn.peer, %session, %after, %error, "cannot replay missed watch events");
        }
        self.replays.add_watcher(conn.id);
        conn.replay = ReplayPhase::Done;
        ReaderWait::Done
    }

    /// Removes a closing connection.
    pub(crate) fn end_replay(&mut self, id: ConnId) {
        self.replays.watchers.remove(&id);
        if self.replays.running.remove(&id).is_some() {
            self.queue.cancel(Reader::Replay(id));
        }
    }
}
