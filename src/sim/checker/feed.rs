//! Checks the change feed and watch replay against the committed history.
//!
//! * `K1` a consumer receives exactly the changes that it may see, in order, each transaction as
//!   one group; a snapshot is exact. It sees no data that it cannot read, and no name that it
//!   cannot list, in the tree of the shard that sends the message.
//! * `K2` no message refers to an uncommitted transaction.
//! * `K3` a feed ends only with an error that is true and final. It delivers nothing from before a
//!   restore, and accepts no foreign position.
//! * `K4` after the faults, every consumer catches up.
//! * `K5` a watcher's events have no gaps across reconnects, and repeat nothing from before its
//!   last response. A replay omits only the events of nodes that have been protected since, and all
//!   that still are.

use super::sessions::CheckedSessionClock;
use super::{CheckedConnId, ClientChecker, ConnKey, violated};
use crate::model::feed::{ModelFeedChange, is_within};
use crate::model::{Ids, parent};
use falconer_wire::code::Code;
use falconer_wire::feed::{FeedChange, FeedChangeKind, FeedError, FeedGroup, FeedMessage};
use falconer_wire::record::event;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};
use falconer_wire::zxid::Zxid;

/// The owner of all consumers' sessions. It is no connection of this checker.
pub(super) const CONSUMER: CheckedConnId = CheckedConnId(u64::MAX);

/// The nodes that a consumer or a watcher follows, and its identities.
#[derive(Clone, Debug)]
pub(crate) struct Interest {
    pub path: &'static str,
    pub is_recursive: bool,
    pub ids: Ids,
    /// The last zxid that the shard of its connection has applied.
    pub now: Zxid,
}

impl Interest {
    fn follows(&self, path: &str) -> bool {
        path == self.path || (self.is_recursive && is_within(path, self.path))
    }
}

/// A consumer's progress within one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FeedProgress {
    /// The feed starts at a zxid that the server chooses, no earlier than this one.
    Now {
        at_least: Zxid,
    },
    /// The same, after this many nodes of a snapshot.
    Snapshot {
        at_least: Zxid,
        nodes: usize,
    },
    After(Zxid),
    /// The request's position is not in the history.
    Forged,
}

/// A watch event: zxid, type and path.
type WatchEvent<'a> = (Zxid, i32, &'a str);

/// A watcher's progress within one session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchProgress {
    /// The zxid of the response that set the watch, which is the only one that the watcher has.
    pub since: Zxid,
    /// The number of events since then that it has received without a gap.
    pub received: usize,
    /// The number of the next event on this connection, once there has been one.
    pub next: Option<usize>,
    /// Events up to this zxid precede the connection, so they can only be replayed.
    pub connected_at: Zxid,
}

impl ClientChecker {
    /// Registers a consumer's connection. Its sessions are modelled, but only its messages are
    /// checked.
    pub(crate) fn consumer_connected(&mut self, key: ConnKey) {
        self.consumer_conns.insert(key);
    }

    /// Keeps the model's history, because a consumer may refer to any zxid.
    pub(crate) fn expect_consumers(&mut self) {
        self.keeps_history = true;
    }

    /// Returns the identities of a client that has authenticated with `credentials`.
    pub(crate) fn identities(&self, credentials: &[u8]) -> Ids {
        crate::model::access::authenticated(&self.first_ids, credentials).into()
    }

    pub(super) fn check_consumer_txn(&mut self, txn: &ArchivedTxn<'_>, now_ms: u64) {
        let zxid = txn.zxid.to_native();
        let session = txn.session.to_native();
        let timeout_ms = match &txn.op {
            ArchivedOp::CreateSession {
                timeout_ms,
                password,
            } if self
                .model
                .create_session(session, timeout_ms.to_native(), *password) =>
            {
                timeout_ms.to_native()
            }
            ArchivedOp::AttachSession { timeout_ms } if self.model.is_open(session) => {
                timeout_ms.to_native()
            }
            ArchivedOp::Error { code } if code.to_native() == Code::SESSION_EXPIRED => return,
            // A delivery mark.
            ArchivedOp::Multi(changes) if changes.is_empty() && self.model.is_open(session) => {
                return;
            }
            // A feed mark, which fails if the consumer cannot read the root. Its session may be
            // local, which is not modelled.
            ArchivedOp::Multi(changes) if matches!(changes[..], [ArchivedChange::Check]) => return,
            ArchivedOp::MultiError { codes }
                if codes.len() == 1 && codes[0].to_native() == Code::NO_AUTH =>
            {
                return;
            }
            _ => violated(
                "E8",
                format_args!("no request of a consumer matches {zxid}"),
            ),
        };
        self.clocks.insert(
            session,
            CheckedSessionClock::new(CONSUMER, timeout_ms, 0, now_ms),
        );
    }

    /// Checks a message and advances `progress`.
    pub(crate) fn feed_message(
        &self,
        interest: &Interest,
        progress: &mut FeedProgress,
        message: &FeedMessage<'_>,
    ) {
        match (message, *progress) {
            (FeedMessage::Error(error), _) => self.check_feed_error(interest, *progress, *error),
            (
                FeedMessage::Snapshot { zxid, nodes: got },
                FeedProgress::Snapshot { at_least, nodes },
            ) => {
                let expected = self.expected_snapshot(interest, *zxid, at_least);
                if expected.get(nodes..nodes + got.len()) != Some(got.as_slice()) {
                    violated(
                        "K1",
                        format_args!(
                            "{interest:?}: snapshot at {zxid} continues at {nodes} with {got:?}, expected {expected:?}"
                        ),
                    );
                }
                *progress = FeedProgress::Snapshot {
                    at_least: *zxid,
                    nodes: nodes + got.len(),
                };
            }
            (
                FeedMessage::Changes { position, groups },
                FeedProgress::Snapshot { at_least, nodes },
            ) => {
                let count = self
                    .expected_snapshot(interest, position.zxid, at_least)
                    .len();
                if count != nodes || !groups.is_empty() || (nodes > 0 && position.zxid != at_least)
                {
                    violated(
                        "K1",
                        format_args!(
                            "{interest:?}: snapshot of {count} nodes at {at_least} ends after {nodes} with {message:?}"
                        ),
                    );
                }
                *progress = FeedProgress::After(position.zxid);
            }
            (FeedMessage::Changes { position, groups }, FeedProgress::Now { at_least }) => {
                let start = groups
                    .first()
                    .map_or(position.zxid, |first| first.position.zxid.previous());
                if start < at_least {
                    violated(
                        "K1",
                        format_args!(
                            "{interest:?}: a feed requested after {at_least} starts at {start}"
                        ),
                    );
                }
                self.check_groups(interest, start, position.zxid, groups);
                *progress = FeedProgress::After(position.zxid);
            }
            (FeedMessage::Changes { position, groups }, FeedProgress::After(after)) => {
                self.check_groups(interest, after, position.zxid, groups);
                *progress = FeedProgress::After(position.zxid);
            }
            _ => violated(
                "K3",
                format_args!("{interest:?} in state {progress:?} receives {message:?}"),
            ),
        }
    }

    fn check_committed(&self, zxid: Zxid) {
        if zxid > self.model.zxid() {
            violated(
                "K2",
                format_args!(
                    "a consumer receives {zxid}, but only {} is committed",
                    self.model.zxid()
                ),
            );
        }
    }

    fn expected_snapshot(
        &self,
        interest: &Interest,
        zxid: Zxid,
        at_least: Zxid,
    ) -> Vec<FeedChange<'_>> {
        self.check_committed(zxid);
        if zxid < at_least {
            violated(
                "K1",
                format_args!("{interest:?}: a snapshot requested after {at_least} is from {zxid}"),
            );
        }
        self.model
            .snapshot_at(zxid, interest.path, interest.is_recursive, &interest.ids)
    }

    /// Returns whether a reader may, as of zxid `now`, learn a node's name and, with `needs_read`,
    /// more than that it is gone.
    fn is_visible(
        &self,
        interest: &Interest,
        (path, needs_read): (&str, bool),
        change: &ModelFeedChange,
        now: Zxid,
    ) -> bool {
        self.model
            .is_listed_now((interest.path, path), change, now, &interest.ids)
            && (!needs_read || self.model.is_readable_now(path, change, now, &interest.ids))
    }

    /// Returns the zxid, time and changes of each group after `after`, up to and including `until`.
    fn expected_groups(
        &self,
        interest: &Interest,
        after: Zxid,
        until: Zxid,
    ) -> Vec<(Zxid, i64, Vec<FeedChange<'_>>)> {
        let txns = self
            .model
            .changes_between(after, until)
            .chunk_by(|one, next| one.zxid == next.zxid);
        let groups = txns.map(|txn| {
            let seen = txn
                .iter()
                .filter(|change| interest.follows(&change.path))
                .filter_map(|change| {
                    change.seen_by(&interest.ids).filter(|seen| {
                        self.is_visible(
                            interest,
                            (seen.path, seen.stat.is_some()),
                            change,
                            interest.now,
                        )
                    })
                });
            (txn[0].zxid, txn[0].time_ms, seen.collect::<Vec<_>>())
        });
        groups
            .filter(|(_, _, changes)| !changes.is_empty())
            .collect()
    }

    fn check_groups(
        &self,
        interest: &Interest,
        after: Zxid,
        until: Zxid,
        groups: &[FeedGroup<'_>],
    ) {
        self.check_committed(until);
        if let Some(at) = self
            .model
            .restore_after(after)
            .filter(|at| *at <= until.max(interest.now))
        {
            violated(
                "K3",
                format_args!(
                    "{interest:?} moves from {after} to {until}, despite the restore at {at}"
                ),
            );
        }
        let got: Vec<_> = groups
            .iter()
            .map(|group| (group.position.zxid, group.time_ms, group.changes.clone()))
            .collect();
        // A scan that finds nothing visible moves the cursor without a message, and an ACL may have
        // changed since.
        let was_scanned_earlier = |zxid: Zxid| {
            let is_hidden = |now| {
                self.expected_groups(
                    &Interest {
                        now,
                        ..interest.clone()
                    },
                    zxid.previous(),
                    zxid,
                )
                .is_empty()
            };
            got.first().is_none_or(|first| zxid < first.0)
                && self
                    .model
                    .changes_between(zxid.previous(), interest.now)
                    .iter()
                    .any(|later| is_hidden(later.zxid))
        };
        let mut expected = self.expected_groups(interest, after, until);
        expected.retain(|(zxid, ..)| !was_scanned_earlier(*zxid));
        if until < after || got != expected {
            violated(
                "K1",
                format_args!(
                    "{interest:?} receives from {after} to {until} {got:?}, expected {expected:?}"
                ),
            );
        }
    }

    fn check_feed_error(&self, interest: &Interest, progress: FeedProgress, error: FeedError) {
        let is_true = match (error, progress) {
            (
                FeedError::TooOld { oldest },
                FeedProgress::After(after) | FeedProgress::Now { at_least: after },
            ) => after < oldest,
            (FeedError::Restored { at }, FeedProgress::After(after)) => {
                self.model.restore_after(after) == Some(at)
            }
            (
                FeedError::NotInHistory { .. }
                | FeedError::OtherEnsemble
                | FeedError::TooOld { .. },
                FeedProgress::Forged,
            ) => true,
            (FeedError::SnapshotStalled, FeedProgress::Snapshot { .. }) => {
                self.memory_errors.may_end_snapshots
            }
            _ => false,
        };
        if !is_true {
            violated(
                "K3",
                format_args!("{interest:?} in state {progress:?} receives {error:?}"),
            );
        }
    }

    /// Asserts that the consumer has every change up to `zxid`.
    pub(crate) fn consumer_caught_up(
        &self,
        interest: &Interest,
        position: Option<Zxid>,
        zxid: Zxid,
    ) {
        if position.is_none_or(|position| position < zxid) {
            violated(
                "K4",
                format_args!("{interest:?} is at {position:?}, long after {zxid} was committed"),
            );
        }
    }

    /// Returns the events of a persistent watch after `after`, up to and including `until`.
    fn expected_events(
        &self,
        interest: &Interest,
        after: Zxid,
        until: Zxid,
    ) -> impl Iterator<Item = (WatchEvent<'_>, &ModelFeedChange)> {
        let changes = self
            .model
            .changes_between(after, until)
            .iter()
            .filter(|change| change.kind != FeedChangeKind::AclChanged);
        changes.filter_map(move |change| {
            let is_child = !interest.is_recursive
                && change.kind != FeedChangeKind::DataChanged
                && parent(&change.path) == Some(interest.path);
            let event = match is_child {
                true => change.is_parent_readable(&interest.ids).then_some((
                    change.zxid,
                    event::NODE_CHILDREN_CHANGED,
                    interest.path,
                )),
                false if interest.follows(&change.path) => change
                    .seen_by(&interest.ids)
                    .map(|seen| (change.zxid, seen.kind as i32, seen.path)),
                false => None,
            };
            event.zip(Some(change))
        })
    }

    fn is_replayed(
        &self,
        interest: &Interest,
        ((_, kind, path), change): (WatchEvent<'_>, &ModelFeedChange),
        now: Zxid,
    ) -> bool {
        self.is_visible(interest, (path, kind != event::NODE_DELETED), change, now)
    }

    /// Returns whether a replay at some time since the event would have omitted it.
    fn may_be_omitted(
        &self,
        interest: &Interest,
        event: (WatchEvent<'_>, &ModelFeedChange),
    ) -> bool {
        let since = self
            .model
            .changes_between(event.1.zxid.previous(), self.model.zxid());
        since
            .iter()
            .any(|later| !self.is_replayed(interest, event, later.zxid))
    }

    /// Checks a watcher's next event. The first one of a connection may go back to the start of any
    /// transaction that it has reached.
    pub(crate) fn watcher_event(
        &self,
        interest: &Interest,
        progress: &mut WatchProgress,
        got: WatchEvent<'_>,
    ) {
        self.check_committed(got.0);
        let events: Vec<_> = self
            .expected_events(interest, progress.since, got.0)
            .collect();
        let mut number = progress.next.unwrap_or_else(|| {
            events
                .partition_point(|(event, _)| event.0 < got.0)
                .min(progress.received)
        });
        while events
            .get(number)
            .is_some_and(|event| event.0 != got && self.may_be_omitted(interest, *event))
        {
            number += 1;
        }
        let expected = events.get(number).map(|(event, _)| *event);
        if expected != Some(got) {
            violated(
                "K5",
                format_args!(
                    "{interest:?} in state {progress:?} receives {got:?}, expected {expected:?}"
                ),
            );
        }
        let mut candidates = events[number..].iter().filter(|event| event.0 == got);
        if got.0 <= progress.connected_at
            && !candidates.any(|event| self.is_replayed(interest, *event, interest.now))
        {
            violated(
                "K5",
                format_args!(
                    "{interest:?} in state {progress:?} receives {got:?}, which is protected now"
                ),
            );
        }
        progress.received = progress.received.max(number + 1);
        progress.next = Some(number + 1);
    }

    /// Asserts that the watcher has every event up to `zxid`.
    pub(crate) fn watcher_caught_up(
        &self,
        interest: &Interest,
        progress: &WatchProgress,
        zxid: Zxid,
    ) {
        let mut rest = self
            .expected_events(interest, progress.since, zxid)
            .skip(progress.received);
        if let Some((missing, _)) = rest.find(|event| !self.may_be_omitted(interest, *event)) {
            violated(
                "K5",
                format_args!("{interest:?} in state {progress:?} never receives {missing:?}"),
            );
        }
    }
}
