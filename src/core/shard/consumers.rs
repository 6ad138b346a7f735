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
use falconer_wire::prefetch;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum length of a consumer's path, which bounds the search for the consumers of a change.
pub(super) const PATH_BYTES_MAX: usize = 4096;

pub(super) struct Consumer {
    /// Shared by all consumers of the path.
    pub path: Rc<str>,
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
    /// Indexed by connection slot.
    by_conn: Vec<Option<Box<(ConnId, Consumer)>>>,
    by_path: BTreeMap<Rc<str>, PathConsumers>,
    idle_count: usize,
    changes_sent: u64,
}

fn find(by_conn: &mut [Option<Box<(ConnId, Consumer)>>], id: ConnId) -> Option<&mut Consumer> {
    by_conn.get_mut(id.slot())?.as_deref_mut().filter(|(own, _)| *own == id).map(|(_, consumer)| consumer)
}

#[inline]
fn prefetch_consumer(by_conn: &[Option<Box<(ConnId, Consumer)>>], id: ConnId) {
    by_conn.get(id.slot()).into_iter().flatten().for_each(|entry| prefetch::value(&**entry));
}

impl Consumers {
    pub fn is_empty(&self) -> bool {
        self.by_path.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConnId, &Consumer)> {
        self.by_conn.iter().flatten().map(|entry| (entry.0, &entry.1))
    }

    pub fn get_mut(&mut self, id: ConnId) -> Option<&mut Consumer> {
        find(&mut self.by_conn, id)
    }

    /// Starts loading a consumer that is about to run into the CPU cache.
    #[inline]
    pub fn prefetch(&self, id: ConnId) {
        prefetch_consumer(&self.by_conn, id);
    }

    /// Adds a consumer that is not idle to a connection that has none.
    pub fn insert(&mut self, id: ConnId, mut consumer: Consumer) {
        let of_path = self.by_path.entry(consumer.path);
        consumer.path = of_path.key().clone();
        of_path.or_default().count += 1;
        self.by_conn.resize_with(self.by_conn.len().max(id.slot() + 1), || None);
        assert!(self.by_conn[id.slot()].replace(Box::new((id, consumer))).is_none(), "a connection has one feed");
    }

    /// Returns whether the connection had a consumer.
    pub fn remove(&mut self, id: ConnId) -> bool {
        let Some(entry) = self.by_conn.get_mut(id.slot()).and_then(|entry| entry.take_if(|entry| entry.0 == id)) else { return false };
        let (_, consumer) = *entry;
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
        let Some(consumer) = find(&mut self.by_conn, id).filter(|consumer| !consumer.is_idle) else { return };
        consumer.is_idle = true;
        self.idle_count += 1;
        self.by_path.get_mut(&consumer.path).expect("every consumer is counted").idle[usize::from(consumer.is_recursive)].push(id);
    }

    /// Wakes the idle consumers that a batch may concern. `start`: the position before it. `batch` is `None` if it was not recorded.
    pub fn on_batch(&mut self, batch: Option<&ChangeBatch>, start: FeedPosition, readers: &mut ReaderQueue) {
        let Consumers { by_conn, by_path, idle_count, .. } = self;
        let mut wake = |idle: &mut Vec<ConnId>| {
            let count = idle.len();
            idle.iter().for_each(|id| prefetch_consumer(by_conn, *id));
            for id in idle.drain(..) {
                let consumer = find(by_conn, id).expect("a listed consumer exists");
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
        let idle = self.iter().filter(|(_, consumer)| consumer.is_idle).count();
        assert_eq!((listed, idle), (self.idle_count, self.idle_count), "idle consumers");
    }
}
