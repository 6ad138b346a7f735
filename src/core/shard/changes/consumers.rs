//! The change feed consumers of one shard, at most one per connection.
//!
//! A consumer that has caught up is *idle*: it is listed under the common ancestor of its paths and
//! costs nothing until a batch changes a node there. Its cursor is implicitly at the shard's last
//! batch.

use super::readers::{Reader, ReaderQueue};
use crate::conn_id::ConnId;
use crate::feed::{AgeLimit, ChangeBatch, ChangeCursor, LookAhead, SubtreeWalk};
use falconer_tree::path;
use falconer_wire::feed::{FeedFilter, FeedPosition};
use falconer_wire::limits::BATCH_TXNS_MAX;
use falconer_wire::prefetch;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum length of a consumer's path, which bounds the search for the consumers of a change.
pub(crate) const PATH_BYTES_MAX: usize = 4096;

/// Maximum number of paths in one feed.
pub(crate) const PATHS_MAX: usize = 64;
/// Interval at which the feed mark is repeated, for members that have joined or lost their data
/// since.
const MARK_EVERY_MS: u64 = 60_000;

/// The nodes that a consumer follows.
pub(crate) struct FeedPaths {
    /// The common ancestor of the paths. Shared by all consumers that are listed under it.
    top: Rc<str>,
    /// Sorted. Empty if `top` is the only path.
    several: Box<[Box<str>]>,
    pub is_recursive: bool,
}

impl FeedPaths {
    /// A path below another is kept, because an unreadable node between them may hide it from the
    /// other.
    pub(crate) fn new(requested: &[&str], is_recursive: bool) -> FeedPaths {
        let mut paths = requested.to_vec();
        paths.sort_unstable();
        paths.dedup();
        let is_common = |top: &&str| paths.iter().all(|path| path::is_within(path, top));
        let top = std::iter::successors(Some(paths[0]), |at| path::parent(at))
            .find(is_common)
            .expect("the root is above every path");
        FeedPaths {
            top: top.into(),
            several: paths
                .iter()
                .filter(|_| paths.len() > 1)
                .map(|path| Box::from(*path))
                .collect(),
            is_recursive,
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.several
            .iter()
            .map(|path| &**path)
            .chain(self.several.is_empty().then_some(&*self.top))
    }

    /// Returns the nearest path through which the consumer follows a node.
    pub(crate) fn above(&self, changed: &str) -> Option<&str> {
        self.iter().rfind(|path| {
            if self.is_recursive {
                path::is_within(changed, path)
            } else {
                changed == *path
            }
        })
    }

    /// Returns the list of `top` that the consumer joins when it is idle.
    fn idle_list(&self) -> usize {
        usize::from(self.is_recursive || !self.several.is_empty())
    }
}

/// When the ensemble last logged a feed mark, as far as this shard knows.
#[derive(Default)]
pub(crate) struct FeedMarks {
    last_ms: Option<u64>,
    has_changes_since: bool,
}

impl FeedMarks {
    pub(crate) fn on_batch(&mut self, batch: &ChangeBatch, now_ms: u64) {
        if batch.has_feed_mark {
            self.on_mark(now_ms);
        }
        self.has_changes_since |= !batch.changes.is_empty();
    }

    pub(crate) fn on_mark(&mut self, now_ms: u64) {
        *self = FeedMarks {
            last_ms: Some(now_ms),
            has_changes_since: false,
        };
    }

    /// Whether a feed that starts now logs a mark.
    pub(crate) fn is_stale(&self, now_ms: u64) -> bool {
        self.last_ms
            .is_none_or(|last_ms| now_ms >= last_ms + MARK_EVERY_MS)
    }

    /// Whether a running feed does. An idle ensemble stays idle.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.has_changes_since && self.is_stale(now_ms)
    }
}

pub(crate) struct Consumer {
    pub paths: FeedPaths,
    pub filter: FeedFilter,
    pub cursor: ChangeCursor,
    pub ahead: Option<Box<LookAhead>>,
    pub age_limit: Option<AgeLimit>,
    /// The consumer has neither named nor received a position.
    pub lacks_position: bool,
    /// The rest of the snapshot, which precedes the cursor.
    pub snapshot: Option<SubtreeWalk>,
    /// Bytes that may still be sent. `i64::MAX` is never reduced.
    pub credit_bytes: i64,
    pub progress_ms: u64,
    /// The position in the last message that had one.
    pub reported: Option<Zxid>,
    /// The time of the last message, or of the request.
    pub sent_ms: u64,
    pub is_idle: bool,
}

impl Consumer {
    pub(crate) fn is_progress_due(&self, zxid: Zxid, now_ms: u64) -> bool {
        self.reported
            .is_none_or(|reported| reported != zxid && now_ms >= self.sent_ms + self.progress_ms)
    }
}

const SCANNED_PATHS_MAX: usize = 4;

/// The consumers of one path.
#[derive(Default)]
struct PathConsumers {
    count: usize,
    /// The idle ones that follow only this node, and the others.
    idle: [Vec<ConnId>; 2],
}

#[derive(Default)]
pub(crate) struct Consumers {
    /// Indexed by connection slot.
    by_conn: Vec<Option<Box<(ConnId, Consumer)>>>,
    by_path: BTreeMap<Rc<str>, PathConsumers>,
    idle_count: usize,
    changes_sent: u64,
    pub marks: FeedMarks,
}

fn find(by_conn: &mut [Option<Box<(ConnId, Consumer)>>], id: ConnId) -> Option<&mut Consumer> {
    by_conn
        .get_mut(id.slot())?
        .as_deref_mut()
        .filter(|(own, _)| *own == id)
        .map(|(_, consumer)| consumer)
}

#[inline]
fn prefetch_consumer(by_conn: &[Option<Box<(ConnId, Consumer)>>], id: ConnId) {
    for entry in by_conn.get(id.slot()).into_iter().flatten() {
        prefetch::value(&**entry);
    }
}

impl Consumers {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_path.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnId, &Consumer)> {
        self.by_conn
            .iter()
            .flatten()
            .map(|entry| (entry.0, &entry.1))
    }

    pub(crate) fn get_mut(&mut self, id: ConnId) -> Option<&mut Consumer> {
        find(&mut self.by_conn, id)
    }

    /// Starts loading a consumer that is about to run into the CPU cache.
    #[inline]
    pub(crate) fn prefetch(&self, id: ConnId) {
        prefetch_consumer(&self.by_conn, id);
    }

    /// Adds a consumer that is not idle to a connection that has none.
    pub(crate) fn insert(&mut self, id: ConnId, mut consumer: Consumer) {
        let of_path = self.by_path.entry(consumer.paths.top);
        consumer.paths.top = of_path.key().clone();
        of_path.or_default().count += 1;
        self.by_conn
            .resize_with(self.by_conn.len().max(id.slot() + 1), || None);
        assert!(
            self.by_conn[id.slot()]
                .replace(Box::new((id, consumer)))
                .is_none(),
            "a connection has one feed"
        );
    }

    /// Returns whether the connection had a consumer.
    pub(crate) fn remove(&mut self, id: ConnId) -> bool {
        let Some(entry) = self
            .by_conn
            .get_mut(id.slot())
            .and_then(|entry| entry.take_if(|entry| entry.0 == id))
        else {
            return false;
        };
        let (_, consumer) = *entry;
        let of_path = self
            .by_path
            .get_mut(&consumer.paths.top)
            .expect("every consumer is counted");
        if consumer.is_idle {
            of_path.idle[consumer.paths.idle_list()].retain(|idle| *idle != id);
            self.idle_count -= 1;
        }
        of_path.count -= 1;
        if of_path.count == 0 {
            self.by_path.remove(&consumer.paths.top);
        }
        true
    }

    /// Lists a consumer that has caught up.
    pub(crate) fn set_idle(&mut self, id: ConnId) {
        let Some(consumer) = find(&mut self.by_conn, id).filter(|consumer| !consumer.is_idle)
        else {
            return;
        };
        consumer.is_idle = true;
        consumer.ahead = None;
        self.idle_count += 1;
        self.by_path
            .get_mut(&consumer.paths.top)
            .expect("every consumer is counted")
            .idle[consumer.paths.idle_list()]
        .push(id);
    }

    /// Wakes the idle consumers that a batch may concern. `start`: the position before it. `batch`
    /// is `None` if it was not recorded.
    pub(crate) fn on_batch(
        &mut self,
        batch: Option<&ChangeBatch>,
        start: FeedPosition,
        readers: &mut ReaderQueue,
    ) {
        let Consumers {
            by_conn,
            by_path,
            idle_count,
            ..
        } = self;
        let mut wake = |idle: &mut Vec<ConnId>| {
            let count = idle.len();
            for id in idle.iter() {
                prefetch_consumer(by_conn, *id);
            }
            for id in idle.drain(..) {
                let consumer = find(by_conn, id).expect("a listed consumer exists");
                consumer.is_idle = false;
                consumer.cursor = ChangeCursor::at(start);
                readers.wake(Reader::Feed(id));
            }
            count
        };
        // Searching for every change of a very large batch would stall the shard, whereas the
        // consumers' own scans have a budget.
        let Some(batch) =
            batch.filter(|batch| !batch.is_restore && batch.changes.len() <= BATCH_TXNS_MAX)
        else {
            *idle_count -= by_path
                .values_mut()
                .flat_map(|of_path| &mut of_path.idle)
                .map(wake)
                .sum::<usize>();
            return;
        };
        // Few paths are compared with a change faster than its ancestors are looked up.
        if by_path.len() <= SCANNED_PATHS_MAX {
            for (
                top,
                PathConsumers {
                    idle: [plain, recursive],
                    ..
                },
            ) in by_path
            {
                let mut changed = batch
                    .changes
                    .iter()
                    .map(|change| batch.path(change))
                    .filter(|changed| path::is_within(changed, top));
                while !(plain.is_empty() && recursive.is_empty())
                    && let Some(changed) = changed.next()
                {
                    *idle_count -= wake(recursive)
                        + if top.len() == changed.len() {
                            wake(plain)
                        } else {
                            0
                        };
                }
            }
            return;
        }
        for change in &batch.changes {
            if *idle_count == 0 {
                return;
            }
            let changed = batch.path(change);
            for at in std::iter::successors(Some(changed), |at| path::parent(at))
                .filter(|at| at.len() <= PATH_BYTES_MAX)
            {
                if let Some(PathConsumers {
                    idle: [plain, recursive],
                    ..
                }) = by_path.get_mut(at)
                {
                    *idle_count -= wake(recursive)
                        + if at.len() == changed.len() {
                            wake(plain)
                        } else {
                            0
                        };
                }
            }
        }
    }

    pub(crate) fn count_changes_sent(&mut self, changes: u64) {
        self.changes_sent += changes;
    }

    pub(crate) fn take_changes_sent(&mut self) -> u64 {
        std::mem::take(&mut self.changes_sent)
    }

    pub(crate) fn assert_invariants(&self) {
        let listed: usize = self
            .by_path
            .values()
            .flat_map(|of_path| &of_path.idle)
            .map(Vec::len)
            .sum();
        let idle = self.iter().filter(|(_, consumer)| consumer.is_idle).count();
        assert_eq!(
            (listed, idle),
            (self.idle_count, self.idle_count),
            "idle consumers"
        );
    }
}
