//! Serves the change feed: starts and ends feeds, and builds their messages.
//!
//! `feed::access` states what a consumer may see.

use super::consumers::{Consumer, FeedPaths, PATH_BYTES_MAX, PATHS_MAX};
use super::readers::{Reader, ReaderWait, Readers};
use crate::acl::identities::{AclResultCache, Identities};
use crate::acl::schemes::OPERATOR;
use crate::acl::{is_owner, perm};
use crate::conn_id::ConnId;
use crate::cost;
use crate::feed::{
    AgeLimit, ArchiveRead, ChangeAccess, ChangeBatch, ChangeCursor, ChangeHistory, ReadCheck,
    ReaderScope, RecordedChange, ScanOutcome, SubtreeWalk,
};
use crate::shard::connection::conn::{ClientConn, ConnPhase, split_header};
use crate::shard::context::ShardContext;
use crate::shard::limits::client_limit::ClientLimit;
use crate::shard::read::reads::WatchLimit;
use crate::watch::Watches;
use falconer_tree::{TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::feed::{
    ChangesEncoder, FeedChange, FeedChangeKind, FeedError, FeedMessage, FeedPosition, FeedRequest,
    FeedSelection, FeedStart,
};
use falconer_wire::limits::TURN_WORK_MAX;
use falconer_wire::record::Acl;
use falconer_wire::request::Request;
use falconer_wire::response;

const PROGRESS_DEFAULT_MS: u64 = 1000;
/// Maximum number of nodes visited for one snapshot message.
const SNAPSHOT_NODES_MAX: u64 = 1000;
/// Enough for most messages, which are then not copied while they grow.
const MESSAGE_CAPACITY: usize = 32 << 10;
/// Size of a change without its path and data.
const CHANGE_BYTES: usize = 77;

/// What a consumer gets of a node with a given ACL.
#[derive(Clone, Copy)]
struct AclChecks<'a> {
    /// If not, the node's descendants are hidden too.
    may_read: ReadCheck<'a>,
    /// If not, the filter omits only this node.
    is_wanted: ReadCheck<'a>,
}

impl Readers {
    /// Makes every member record changes before a feed starts. Returns false if the feed is
    /// disabled.
    #[cold]
    pub(crate) fn prepare_feed(&mut self, cx: &mut ShardContext, conn: &mut ClientConn) -> bool {
        let is_enabled = cx.history.hub().is_enabled();
        if is_enabled {
            cx.history.hub().activate();
            if self.consumers.marks.is_stale(cx.now_ms) && !conn.session.is_read_only() {
                cx.submits.push_feed_mark(conn);
            }
        }
        is_enabled
    }

    /// Serves a feed request. If any server has reported its position, this one has it by now.
    #[cold]
    pub(crate) fn serve_feed_request(
        &mut self,
        cx: &mut ShardContext,
        watches: &mut Watches,
        conn: &mut ClientConn,
        frame: &[u8],
        ids: &Identities,
        at_us: u64,
    ) {
        let Some((xid, op, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        let start = if !cx.history.hub().is_enabled() {
            Err(Code::UNIMPLEMENTED)
        } else if FeedSelection::has_opcode(op) {
            let selection = FeedSelection::decode(op, body).map_err(|_| Code::MARSHALLING_ERROR);
            selection.and_then(|selection| {
                Ok(Some((
                    admit_feed(cx, watches, conn, &selection, ids)?,
                    selection,
                )))
            })
        } else {
            FeedRequest::decode(op, body)
                .map_err(|_| Code::MARSHALLING_ERROR)
                .map(|request| self.control_feed(cx, conn.id, request))
                .map(|()| None)
        };
        response::reply(
            &mut conn.output.frames,
            xid,
            cx.state.applied(),
            start.as_ref().err().copied().unwrap_or(Code::OK),
        );
        cx.metrics.on_response(conn, xid, op, cx.applied, at_us);
        if let Ok(Some((paths, selection))) = start {
            self.start_feed(cx, conn, paths, selection);
        }
    }

    fn control_feed(&mut self, cx: &ShardContext, id: ConnId, request: FeedRequest<'_>) {
        match (request, self.consumers.get_mut(id)) {
            (FeedRequest::Credit { bytes }, Some(consumer)) => {
                consumer.credit_bytes = consumer.credit_bytes.saturating_add(bytes.into());
                self.queue.wake(Reader::Feed(id));
            }
            (FeedRequest::Stop, _) => self.end_feed(cx, id),
            _ => {}
        }
    }

    fn start_feed(
        &mut self,
        cx: &ShardContext,
        conn: &mut ClientConn,
        paths: FeedPaths,
        FeedSelection { params, filter, .. }: FeedSelection<'_>,
    ) {
        self.end_feed(cx, conn.id);
        let now = cx.history.position_of_view(cx.state.applied());
        let cursor = match params.start {
            FeedStart::Now | FeedStart::Snapshot => ChangeCursor::at(now),
            FeedStart::Zxid(zxid) => ChangeCursor::at_zxid(zxid),
            FeedStart::Position(position) if position.cluster != now.cluster => {
                return self.fail_feed(cx, conn, FeedError::OtherEnsemble);
            }
            FeedStart::Position(position) => ChangeCursor::at(position),
        };
        if cursor.position.zxid > now.zxid {
            // A read-only server has no barrier and may just be behind.
            let error = if conn.session.is_read_only() {
                FeedError::Unavailable
            } else {
                FeedError::NotInHistory { newest: now.zxid }
            };
            return self.fail_feed(cx, conn, error);
        }
        let consumer = Consumer {
            snapshot: (params.start == FeedStart::Snapshot).then(|| {
                SubtreeWalk::new(cx.state.clone(), paths.iter(), params.recursive, cx.now_ms)
            }),
            paths,
            filter,
            cursor,
            ahead: None,
            age_limit: age_limit(cx, &conn.ids, params.start),
            lacks_position: params.start == FeedStart::Now || is_bare_zxid(params.start),
            credit_bytes: if params.credit_bytes == 0 {
                i64::MAX
            } else {
                params.credit_bytes.into()
            },
            progress_ms: if params.progress_ms == 0 {
                PROGRESS_DEFAULT_MS
            } else {
                params.progress_ms.into()
            },
            reported: None,
            sent_ms: cx.now_ms,
            is_idle: false,
        };
        self.consumers.insert(conn.id, consumer);
        cx.history.hub().update_stats(|stats| stats.consumers += 1);
        self.queue.wake(Reader::Feed(conn.id));
    }

    /// Ends the connection's feed, if it has one.
    pub(crate) fn end_feed(&mut self, cx: &ShardContext, id: ConnId) {
        if self.consumers.remove(id) {
            self.queue.cancel(Reader::Feed(id));
            cx.history.hub().update_stats(|stats| stats.consumers -= 1);
        }
    }

    pub(crate) fn fail_feed(&mut self, cx: &ShardContext, conn: &mut ClientConn, error: FeedError) {
        tracing::debug!(address = %conn.peer, %error, "ending a change feed");
        FeedMessage::Error(error).encode_frame(&mut conn.output.frames);
        cx.history.hub().update_stats(|stats| stats.errors += 1);
        self.end_feed(cx, conn.id);
    }

    /// Repeats the feed mark, schedules due progress markers, and ends snapshots that have stalled
    /// or hold too much memory.
    pub(crate) fn tick_consumers(&mut self, cx: &mut ShardContext) {
        let may_submit = |id: &ConnId| {
            cx.conns
                .get(*id)
                .is_some_and(|conn| conn.phase == ConnPhase::Open && !conn.session.is_read_only())
        };
        if self.consumers.marks.is_due(cx.now_ms)
            && !cx.submits.is_full()
            && let Some(id) = { self.consumers.iter().map(|(id, _)| id).find(may_submit) }
        {
            self.consumers.marks.on_mark(cx.now_ms);
            cx.send_to(id, |cx, conn| cx.submits.push_feed_mark(conn));
        }
        let tip = cx.history.tip().zxid;
        let mut stalled = Vec::new();
        for (id, consumer) in self.consumers.iter() {
            if consumer.is_idle && consumer.is_progress_due(tip, cx.now_ms) {
                self.queue.wake(Reader::Feed(id));
            } else if let Some(walk) = &consumer.snapshot
                && walk.must_end(cx.now_ms)
            {
                stalled.push(id);
            }
        }
        for id in stalled {
            cx.send_to(id, |cx, conn| {
                self.fail_feed(cx, conn, FeedError::SnapshotStalled)
            })
        }
    }

    /// Sends the consumer's next message, which takes no further transaction once it has `room`
    /// bytes.
    pub(crate) fn run_consumer(
        &mut self,
        cx: &mut ShardContext,
        conn: &mut ClientConn,
        room: usize,
        work: &mut u64,
    ) -> ReaderWait {
        let Some(consumer) = self
            .consumers
            .get_mut(conn.id)
            .filter(|consumer| consumer.credit_bytes > 0)
        else {
            return ReaderWait::Nothing;
        };
        let room = room.min(consumer.credit_bytes as usize);
        let acl_cache = AclResultCache::default();
        let may_read = |acl: &[Acl]| acl_cache.permits(&cx.config.auth, acl, perm::READ, &conn.ids);
        let only_own = consumer.filter.only_own;
        let is_wanted = |acl: &[Acl]| !only_own || names_digest(acl, &conn.ids);
        let checks = AclChecks {
            may_read: &may_read,
            is_wanted: &is_wanted,
        };
        let message = &mut self.queue.scratch;
        message.reserve(MESSAGE_CAPACITY);
        let (outcome, changes) = if consumer.snapshot.is_some() {
            (
                ScanOutcome::Paused,
                encode_snapshot(consumer, checks, room, message, work),
            )
        } else {
            if consumer.is_idle {
                consumer.cursor = ChangeCursor::at(cx.history.tip());
            }
            encode_changes(
                consumer,
                &cx.history,
                (&cx.state, checks),
                (room, cx.now_ms),
                message,
                work,
            )
        };
        *work += message.len() as u64 + acl_cache.compared() as u64 * cost::ACL_ENTRY;
        if !message.is_empty() {
            if let Some(walk) = &mut consumer.snapshot {
                walk.on_sent(message.len(), cx.now_ms);
            }
            consumer.sent_ms = cx.now_ms;
            if consumer.credit_bytes < i64::MAX {
                consumer.credit_bytes -= message.len() as i64 - 4;
            }
            cx.actions.attach_output(conn);
            conn.output.move_event(message);
            cx.metrics.stats.sent_besides += 1;
        }
        self.consumers.count_changes_sent(changes);
        match outcome {
            ScanOutcome::Paused => return ReaderWait::Turn,
            ScanOutcome::Missing(after) => {
                return ReaderWait::Archive(ArchiveRead {
                    after,
                    watermark_of: None,
                });
            }
            ScanOutcome::CaughtUp => self.consumers.set_idle(conn.id),
            ScanOutcome::Failed(error) => self.fail_feed(cx, conn, error),
        }
        ReaderWait::Nothing
    }
}

/// Returns whether the request resumes a feed at a position that this shard has applied. Any other
/// start needs a barrier.
#[cold]
pub(crate) fn has_feed_position(cx: &ShardContext, frame: &[u8]) -> bool {
    let start = split_header(frame)
        .and_then(|(_, op, body)| FeedSelection::decode(op, body).ok())
        .map(|request| request.params.start);
    matches!(start, Some(FeedStart::Position(at)) if at.cluster == cx.history.tip().cluster && at.zxid <= cx.state.applied())
}

/// Whether `start` names a point in the past by no more than its zxid.
fn is_bare_zxid(start: FeedStart) -> bool {
    match start {
        FeedStart::Now | FeedStart::Snapshot => false,
        FeedStart::Zxid(_) => true,
        FeedStart::Position(position) => position.is_guessable(),
    }
}

/// Returns the limit for a consumer that may need one to start at `start`.
fn age_limit(cx: &ShardContext, ids: &Identities, start: FeedStart) -> Option<AgeLimit> {
    let root = cx.state.find(path::ROOT).expect("the root always exists");
    let is_operator = ids.have(OPERATOR) || is_owner(cx.state.acl(root.acl_id()), ids);
    let hub = cx.history.hub();
    if is_operator || hub.is_history_open() {
        return None;
    }
    let claimed = match start {
        FeedStart::Now | FeedStart::Snapshot => return None,
        FeedStart::Zxid(_) => None,
        FeedStart::Position(position) => Some(position),
    };
    let age_ms_max = i64::from(cx.config.session_timeout_ms_max);
    Some(AgeLimit::new(hub.wall_ms(cx.now_ms) - age_ms_max, claimed))
}

/// Whether an entry for one of the `digest` identities in `ids` grants read permission.
fn names_digest(acl: &[Acl], ids: &Identities) -> bool {
    acl.iter().any(|entry| {
        entry.perms & perm::READ != 0
            && entry.scheme == "digest"
            && ids.contain("digest", &entry.id)
    })
}

/// Checks the paths, their ACLs and the watch limits.
fn admit_feed(
    cx: &mut ShardContext,
    watches: &mut Watches,
    conn: &ClientConn,
    selection: &FeedSelection<'_>,
    ids: &Identities,
) -> Result<FeedPaths, Code> {
    let tops = [&[selection.params.path], &selection.more_paths[..]].concat();
    let is_too_large =
        tops.len() > PATHS_MAX || tops.iter().map(|top| top.len()).sum::<usize>() > PATH_BYTES_MAX;
    if is_too_large || !tops.iter().all(|top| path::validate(top)) {
        return Err(Code::BAD_ARGUMENTS);
    }
    let reads = cx.read_context(watches, conn, ids);
    let denied = tops
        .iter()
        .find(|top| matches!(reads.readable(top), Err(Code::NO_AUTH)));
    if let Some(WatchLimit { most, what }) = reads.too_many_watches(&Request::AddWatch {
        path: tops[0].into(),
        mode: 0,
    }) {
        cx.metrics.on_limit(ClientLimit::Watches, conn.peer, || {
            format!("feed rejected: limit of {most} {what} reached")
        });
        return Err(Code::SYSTEM_ERROR);
    }
    if let Some(top) = denied.filter(|_| cx.audit.is_enabled()) {
        cx.audit.on_denied_read(conn, "feed", top);
    }
    if denied.is_some() {
        Err(Code::NO_AUTH)
    } else {
        Ok(FeedPaths::new(&tops, selection.params.recursive))
    }
}

/// Appends the next snapshot message, and after the last node the marker that ends the snapshot.
/// Returns the number of nodes.
fn encode_snapshot(
    consumer: &mut Consumer,
    checks: AclChecks<'_>,
    room: usize,
    out: &mut Vec<u8>,
    work: &mut u64,
) -> u64 {
    let omits_data = consumer.filter.omits_data;
    let walk = consumer.snapshot.as_mut().expect("checked by the caller");
    let position = consumer.cursor.position;
    let view = walk.view().clone();
    let mut paths = Vec::new();
    let mut bytes = 0;
    let mut visited = 0;
    let mut is_wanted = false;
    while bytes < room
        && visited < SNAPSHOT_NODES_MAX
        && let Some(step) = walk.step(|_, node| {
            bytes += CHANGE_BYTES + if omits_data { 0 } else { node.data_bytes() };
            let acl = view.acl(node.acl_id());
            is_wanted = (checks.is_wanted)(acl);
            (checks.may_read)(acl)
        })
    {
        visited += 1;
        bytes += step.as_ref().map_or(0, String::len);
        paths.extend(step.filter(|_| is_wanted));
    }
    *work += visited * cost::NODE;
    if visited == 0 {
        consumer.snapshot = None;
        consumer.reported = Some(position.zxid);
        FeedMessage::Changes {
            position,
            groups: Vec::new(),
        }
        .encode_frame(out);
    } else if !paths.is_empty() {
        let nodes = paths.iter().map(|path| {
            let node = view.find(path).expect("the walk names only existing nodes");
            FeedChange {
                kind: FeedChangeKind::Existing,
                path,
                data: node.data().filter(|_| !omits_data),
                stat: Some(node.stat()),
            }
        });
        FeedMessage::Snapshot {
            zxid: position.zxid,
            nodes: nodes.collect(),
        }
        .encode_frame(out);
    }
    paths.len() as u64
}

/// Returns the kind as which the consumer receives a change, if it does, and whether it may see the
/// node's data.
fn seen_as(
    consumer: &Consumer,
    batch: &ChangeBatch,
    change: &RecordedChange,
    access: &ChangeAccess<'_>,
    is_wanted: ReadCheck<'_>,
) -> Option<(FeedChangeKind, bool)> {
    let changed = batch.path(change);
    let top = consumer.paths.above(changed)?;
    // The open ACL is recorded without entries.
    let was_visible = |acl| {
        access.could_read(batch, acl) && is_wanted(batch.acl(acl).map_or(&[], |acl| &acl[..]))
    };
    let kind = match change.kind {
        kind if was_visible(change.acl) => kind,
        FeedChangeKind::AclChanged if was_visible(change.other_acl) => FeedChangeKind::Revoked,
        _ => return None,
    };
    if !consumer.filter.selects(kind) {
        return None;
    }
    let is_readable = access.can_read(changed, change, |path| path.len() == top.len())?
        && kind != FeedChangeKind::Revoked;
    (is_readable || matches!(kind, FeedChangeKind::Deleted | FeedChangeKind::Revoked))
        .then_some((kind, is_readable))
}

/// Appends the next changes, or a progress marker if one is due, or nothing. Also returns the
/// number of changes.
fn encode_changes(
    consumer: &mut Consumer,
    history: &ChangeHistory,
    (view, checks): (&TreeView, AclChecks<'_>),
    (room, now_ms): (usize, u64),
    out: &mut Vec<u8>,
    work: &mut u64,
) -> (ScanOutcome, u64) {
    let mut encoder = ChangesEncoder::begin(out);
    let mut cursor = consumer.cursor;
    let mut count = 0;
    let mut bytes = 0;
    let mut ahead = consumer.ahead.take();
    let mut age_limit = consumer.age_limit;
    age_limit.take_if(|limit| limit.is_lifted(history));
    let mut refusal = None;
    let mut first_position = None;
    let scope = ReaderScope {
        follows: &|path| consumer.paths.above(path).is_some(),
        permits: checks.may_read,
    };
    let (mut outcome, scanned) = history.scan(
        (&mut cursor, &mut ahead),
        (view, scope),
        |batch, group, access| {
            let seen_as = |change| seen_as(consumer, batch, change, access, checks.is_wanted);
            let is_visible = || group.iter().any(|change| seen_as(change).is_some());
            if let Some(limit) = &mut age_limit
                && limit.is_old(group[0].time_ms)
            {
                if is_visible() {
                    limit.withhold(group[0].zxid);
                }
                return true;
            }
            if let Some(Err(error)) = age_limit.take().map(AgeLimit::finish) {
                refusal = Some(error);
                return false;
            }
            // A consumer that fails in its first group needs a position to resume from.
            if consumer.lacks_position && is_visible() {
                first_position = Some(batch.position_before(group[0].zxid));
                return false;
            }
            let position = FeedPosition {
                zxid: group[0].zxid,
                ..batch.end
            };
            for change in group {
                let Some((kind, is_readable)) = seen_as(change) else {
                    continue;
                };
                let mut add = |sent: FeedChange<'_>| {
                    let sent = FeedChange {
                        data: sent.data.filter(|_| !consumer.filter.omits_data),
                        ..sent
                    };
                    sent.encode(encoder.add_change(position, change.time_ms));
                    bytes += CHANGE_BYTES + sent.path.len() + sent.data.map_or(0, <[u8]>::len);
                };
                if consumer.filter.with_previous
                    && is_readable
                    && let Some(previous) = batch.previous(change)
                {
                    add(previous);
                }
                if kind == FeedChangeKind::Revoked {
                    add(FeedChange {
                        kind,
                        path: batch.path(change),
                        data: None,
                        stat: None,
                    });
                } else if consumer.filter.omits_data {
                    add(batch.decoded(change));
                } else if batch.lacks_data(change) {
                    *work += batch.changes.len() as u64 * cost::LOOKUP;
                    let Some(completed) = batch.completed(change, view) else {
                        refusal = Some(FeedError::TooOld {
                            oldest: batch.end.zxid,
                        });
                        return false;
                    };
                    add(completed);
                } else {
                    encoder
                        .add_change(position, change.time_ms)
                        .extend_from_slice(batch.encoded(change));
                    bytes += batch.encoded(change).len();
                }
                count += 1;
            }
            bytes < room && *work < TURN_WORK_MAX
        },
    );
    *work += scanned.work;
    consumer.ahead = ahead;
    if outcome == ScanOutcome::CaughtUp {
        refusal = age_limit.take().and_then(|limit| limit.finish().err());
    }
    consumer.age_limit = age_limit;
    if let Some(error) = refusal {
        out.clear();
        return (ScanOutcome::Failed(error), 0);
    }
    if let Some(position) = first_position {
        // The next scan visits that group again.
        cursor = ChangeCursor::at(position);
        outcome = ScanOutcome::Paused;
    }
    let reached = cursor.position.zxid;
    consumer.cursor = cursor;
    // A marker vouches for its position, so none is sent before the scan has found the cursor in
    // the history.
    let may_send_marker = scanned.has_checked_cursor && age_limit.is_none();
    if count > 0 || (may_send_marker && consumer.is_progress_due(reached, now_ms)) {
        encoder.finish(cursor.position);
        consumer.lacks_position = false;
        consumer.reported = Some(reached);
    } else {
        out.clear();
    }
    (outcome, count)
}
