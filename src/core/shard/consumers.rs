//! The change feed consumers of one shard, at most one per connection.
//!
//! A consumer that has caught up is *idle*: it is listed under its path and costs nothing until a batch changes a node there. Its cursor is
//! implicitly at the shard's last batch.

use super::readers::{Reader, ReaderQueue};
use crate::conn_id::ConnId;
use crate::feed::{ChangeBatch, ChangeCursor, SubtreeWalk};
use crate::tree::path;
use falconer_wire::feed::FeedPosition;
use falconer_wire::limits::BATCH_TXNS_MAX;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

/// Maximum length of a consumer's path, which bounds the search for the consumers of a change.
pub(super) const PATH_BYTES_MAX: usize = 4096;

pub(super) struct Consumer {
    pub path: Box<str>,
    pub is_recursive: bool,
    pub cursor: ChangeCursor,
    /// The rest of the snapshot, which precedes the cursor.
    pub snapshot: Option<SubtreeWalk>,
    /// Bytes that may still be sent. `i64::MAX` is never reduced.
    pub credit_bytes: i64,
    pub progress_ms: u64,
    /// The position in the last message that had one.
    pub reported: Option<Zxid>,
    /// The time of the last message, or of the request. It lags while a snapshot is taken too slowly.
    pub sent_ms: u64,
    pub is_idle: bool,
}

impl Consumer {
    pub fn follows(&self, changed: &str) -> bool {
        if self.is_recursive { path::is_within(changed, &self.path) } else { *changed == *self.path }
    }

    pub fn is_progress_due(&self, zxid: Zxid, now_ms: u64) -> bool {
        self.reported.is_none_or(|reported| reported != zxid && now_ms >= self.sent_ms + self.progress_ms)
    }
}

/// The consumers of one path.
#[derive(Default)]
struct PathConsumers {
    count: usize,
    /// The idle ones, indexed by whether they are recursive.
    idle: [Vec<ConnId>; 2],
}

#[derive(Default)]
pub(super) struct Consumers {
    by_conn: BTreeMap<ConnId, Consumer>,
    by_path: BTreeMap<Box<str>, PathConsumers>,
    idle_count: usize,
    changes_sent: u64,
}

impl Consumers {
    pub fn is_empty(&self) -> bool {
        self.by_conn.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConnId, &Consumer)> {
        self.by_conn.iter().map(|(id, consumer)| (*id, consumer))
    }

    pub fn get_mut(&mut self, id: ConnId) -> Option<&mut Consumer> {
        self.by_conn.get_mut(&id)
    }

    /// Adds a consumer that is not idle to a connection that has none.
    pub fn insert(&mut self, id: ConnId, consumer: Consumer) {
        self.by_path.entry(consumer.path.clone()).or_default().count += 1;
        assert!(self.by_conn.insert(id, consumer).is_none(), "a connection has one feed");
    }

    /// Returns whether the connection had a consumer.
    pub fn remove(&mut self, id: ConnId) -> bool {
        let Some(consumer) = self.by_conn.remove(&id) else { return false };
        let of_path = self.by_path.get_mut(&consumer.path).expect("every consumer is counted");
        if consumer.is_idle {
            of_path.idle[usize::from(consumer.is_recursive)].retain(|idle| *idle != id);
            self.idle_count -= 1;
        }
        of_path.count -= 1;
        if of_path.count == 0 {
            self.by_path.remove(&consumer.path);
        }
        true
    }

    /// Lists a consumer that has caught up.
    pub fn set_idle(&mut self, id: ConnId) {
        let Some(consumer) = self.by_conn.get_mut(&id).filter(|consumer| !consumer.is_idle) else { return };
        consumer.is_idle = true;
        self.idle_count += 1;
        self.by_path.get_mut(&consumer.path).expect("every consumer is counted").idle[usize::from(consumer.is_recursive)].push(id);
    }

    /// Wakes the idle consumers that a batch may concern. `start`: the position before it. `batch` is `None` if it was not recorded.
    pub fn on_batch(&mut self, batch: Option<&ChangeBatch>, start: FeedPosition, readers: &mut ReaderQueue) {
        let Consumers { by_conn, by_path, idle_count, .. } = self;
        let mut wake = |idle: &mut Vec<ConnId>| {
            let count = idle.len();
            for id in idle.drain(..) {
                let consumer = by_conn.get_mut(&id).expect("a listed consumer exists");
                (consumer.is_idle, consumer.cursor) = (false, ChangeCursor::at(start));
                readers.wake(Reader::Feed(id));
            }
            count
        };
        // Searching for every change of a very large batch would stall the shard, whereas the consumers' own scans have a budget.
        let Some(batch) = batch.filter(|batch| !batch.is_restore && batch.changes.len() <= BATCH_TXNS_MAX) else {
            *idle_count -= by_path.values_mut().flat_map(|of_path| &mut of_path.idle).map(wake).sum::<usize>();
            return;
        };
        for change in &batch.changes {
            if *idle_count == 0 {
                return;
            }
            let changed = batch.path(change);
            for at in std::iter::successors(Some(changed), |at| path::parent(at)).filter(|at| at.len() <= PATH_BYTES_MAX) {
                if let Some(PathConsumers { idle: [plain, recursive], .. }) = by_path.get_mut(at) {
                    *idle_count -= wake(recursive) + if at.len() == changed.len() { wake(plain) } else { 0 };
                }
            }
        }
    }

    pub fn count_changes_sent(&mut self, changes: u64) {
        self.changes_sent += changes;
    }

    pub fn take_changes_sent(&mut self) -> u64 {
        std::mem::take(&mut self.changes_sent)
    }

    pub fn assert_invariants(&self) {
        let listed: usize = self.by_path.values().flat_map(|of_path| &of_path.idle).map(Vec::len).sum();
        let idle = self.by_conn.values().filter(|consumer| consumer.is_idle).count();
        assert_eq!((listed, idle), (self.idle_count, self.idle_count), "idle consumers");
    }
}
