//! Schedules the readers of the change history: consumers of the feed (`feeds`) and watch replays
//! (`replay`).
//!
//! A reader is only a cursor. It runs when it has changes to send and its connection has room for
//! them, so a slow client holds no history in memory. Readers take turns within a budget per loop
//! iteration, and running one needlessly is harmless.

use super::consumers::Consumers;
use super::replay::Replays;
use super::watch_delivery::WatchDelivery;
use crate::conn_id::ConnId;
use crate::feed::{ArchiveOutcome, ArchiveRead, ArchiveReply, is_mark};
use crate::handoff::committed::CommittedBatch;
use crate::shard::Shard;
use crate::shard::actions::EVENT_FLUSHES_PER_ITERATION;
use crate::shard::connection::conn::ClientConn;
use crate::shard::context::ShardContext;
use crate::shard::read::subtree_reads::SubtreeReads;
use falconer_wire::limits::TURN_WORK_MAX;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

/// Unsent output at which a connection's readers pause.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Work of running a reader, excluding that of its changes.
const RUN_WORK: u64 = 300;
/// Readers that run while the state of a later one is loaded.
const PREFETCH_DISTANCE: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reader {
    Feed(ConnId),
    Replay(ConnId),
}

/// The event that a reader needs before it runs again.
pub(crate) enum ReaderWait {
    Turn,
    /// Other work must run first, so retrying within this loop iteration is pointless.
    Iteration,
    /// The socket must take some of the connection's output.
    Output,
    Archive(ArchiveRead),
    /// The reader has ended, or its owner will wake it.
    Nothing,
    /// The replay has ended, and the requests that waited for it can run.
    Done,
}

/// A FIFO queue that holds each reader at most once.
#[derive(Default)]
struct ReadyReaders {
    queue: VecDeque<Reader>,
    /// By connection slot: whether its feed and its replay are queued.
    is_queued: Vec<[bool; 2]>,
}

impl ReadyReaders {
    /// Returns the previous value.
    fn set_queued(&mut self, reader: Reader, is_queued: bool) -> bool {
        let (Reader::Feed(id) | Reader::Replay(id)) = reader;
        if id.slot() >= self.is_queued.len() {
            self.is_queued.resize(id.slot() + 1, [false; 2]);
        }
        std::mem::replace(
            &mut self.is_queued[id.slot()][usize::from(matches!(reader, Reader::Replay(_)))],
            is_queued,
        )
    }

    fn insert(&mut self, reader: Reader) {
        if !self.set_queued(reader, true) {
            self.queue.push_back(reader);
        }
    }

    fn remove(&mut self, reader: Reader) {
        if self.set_queued(reader, false) {
            self.queue.retain(|queued| *queued != reader);
        }
    }

    fn pop(&mut self) -> Option<Reader> {
        self.queue
            .pop_front()
            .inspect(|reader| _ = self.set_queued(*reader, false))
    }

    fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

#[derive(Default)]
pub(crate) struct ReaderQueue {
    ready: ReadyReaders,
    blocked: BTreeSet<Reader>,
    fetching: BTreeMap<Reader, ArchiveRead>,
    /// The last reader that fetched. They are served round-robin.
    last_fetch: Option<Reader>,
    /// `Some` while an archive read is in flight, with its reader unless that has ended.
    in_flight: Option<Option<Reader>>,
    /// Readers that retry at the next tick.
    delayed: BTreeSet<Reader>,
    /// Buffer for one message or event.
    pub scratch: Vec<u8>,
}

impl ReaderQueue {
    /// Whether the reader waits for its client to take output.
    pub(crate) fn is_blocked(&self, reader: Reader) -> bool {
        self.blocked.contains(&reader)
    }

    pub(crate) fn wake(&mut self, reader: Reader) {
        self.ready.insert(reader);
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(crate) fn cancel(&mut self, reader: Reader) {
        self.ready.remove(reader);
        self.blocked.remove(&reader);
        self.fetching.remove(&reader);
        self.delayed.remove(&reader);
        if self.in_flight == Some(Some(reader)) {
            self.in_flight = Some(None);
        }
    }

    fn wait(&mut self, reader: Reader, wait: ReaderWait) {
        match wait {
            ReaderWait::Turn | ReaderWait::Iteration => self.wake(reader),
            ReaderWait::Output => _ = self.blocked.insert(reader),
            ReaderWait::Archive(read) if self.in_flight != Some(Some(reader)) => {
                _ = self.fetching.insert(reader, read)
            }
            ReaderWait::Archive(_) | ReaderWait::Nothing | ReaderWait::Done => {}
        }
    }

    fn start_fetch(&mut self) -> Option<ArchiveRead> {
        if self.fetching.is_empty() || self.in_flight.is_some() {
            return None;
        }
        let mut later = self
            .fetching
            .range((self.last_fetch.map_or(Unbounded, Excluded), Unbounded));
        let reader = *later.next().or(self.fetching.first_key_value())?.0;
        self.last_fetch = Some(reader);
        self.in_flight = Some(Some(reader));
        self.fetching.remove(&reader)
    }
}

/// The readers of one shard, and their schedule.
pub(crate) struct Readers {
    pub queue: ReaderQueue,
    pub consumers: Consumers,
    pub replays: Replays,
    /// These run only on request, so they are never in the queue.
    pub subtrees: SubtreeReads,
}

impl Readers {
    pub(crate) fn new(watch_replay: bool) -> Readers {
        Readers {
            queue: ReaderQueue::default(),
            consumers: Consumers::default(),
            replays: Replays::new(watch_replay),
            subtrees: SubtreeReads::default(),
        }
    }

    /// Adds a batch to the history before the shard applies it.
    #[inline]
    pub(crate) fn on_batch(&mut self, cx: &mut ShardContext, committed: &CommittedBatch) {
        let Some(batch) = committed.batch() else {
            return;
        };
        let changes = committed.recorded();
        cx.history.on_batch(batch, changes);
        if !self.consumers.is_empty() {
            self.consumers.on_batch(
                changes.map(Arc::as_ref),
                cx.history.previous_tip(),
                &mut self.queue,
            );
        }
        if let Some(changes) = changes {
            self.consumers.marks.on_batch(changes, cx.now_ms);
            if self.replays.is_enabled {
                self.replays.on_batch(changes, &cx.sessions);
            }
        } else if cx.history.hub().is_recording() && batch.txns().any(is_mark) {
            // The mark that starts the recording is not recorded itself.
            self.consumers.marks.on_mark(cx.now_ms);
        }
    }

    /// Handles the completion of a send, before `in_flight` is cleared.
    #[inline]
    pub(crate) fn on_sent(&mut self, conn: &ClientConn) {
        if !self.queue.blocked.is_empty() {
            for reader in [Reader::Feed(conn.id), Reader::Replay(conn.id)] {
                if self.queue.blocked.remove(&reader) {
                    self.queue.wake(reader);
                }
            }
        }
        self.replays.on_sent(conn);
    }

    pub(crate) fn tick(&mut self, cx: &mut ShardContext, delivery: &WatchDelivery) {
        let ReaderQueue {
            ready,
            delayed,
            fetching,
            in_flight,
            ..
        } = &mut self.queue;
        if ready.is_empty() && fetching.is_empty() && in_flight.is_none() {
            cx.history.set_fetched(Vec::new());
        }
        for reader in std::mem::take(delayed) {
            ready.insert(reader);
        }
        if !self.consumers.is_empty() {
            self.tick_consumers(cx);
        }
        self.replays.tick(cx, delivery, &self.queue);
        self.subtrees.tick(cx.now_ms);
    }

    pub(crate) fn on_conn_closed(&mut self, cx: &ShardContext, id: ConnId) {
        self.end_feed(cx, id);
        self.end_replay(id);
        self.subtrees.on_conn_closed(id);
    }
}

impl Shard {
    /// Runs the ready readers until this iteration's budget is spent.
    pub(crate) fn run_readers(&mut self) {
        // Output beyond one iteration's flushes would leave the cache before it is sent, and need
        // more buffers.
        let mut work = 0;
        let flushes_max = self.cx.actions.event_flushes() + EVENT_FLUSHES_PER_ITERATION;
        while work < TURN_WORK_MAX
            && self.cx.actions.event_flushes() < flushes_max
            && let Some(reader) = self.readers.queue.ready.pop()
        {
            // With many consumers, each has left the cache since the last change.
            if let Some(Reader::Feed(id)) = self.readers.queue.ready.queue.get(PREFETCH_DISTANCE) {
                self.cx.conns.prefetch(*id);
                self.readers.consumers.prefetch(*id);
            }
            work += self.run_reader(reader);
        }
        let sent = self.readers.consumers.take_changes_sent();
        self.cx
            .history
            .hub()
            .update_stats(|stats| stats.changes_sent += sent);
    }

    fn run_reader(&mut self, reader: Reader) -> u64 {
        let (Reader::Feed(id) | Reader::Replay(id)) = reader;
        let mut work = RUN_WORK;
        self.readers.queue.fetching.remove(&reader);
        self.with_conn(id, |shard, conn| {
            // Half of the output limit, so that the connection's requests are still executed.
            let limit = shard.cx.output_bytes_max(conn) / 2;
            let wait = match (
                limit
                    .clamp(1, OUTPUT_BYTES_MAX)
                    .saturating_sub(conn.output.unsent()),
                reader,
            ) {
                (0, _) => ReaderWait::Output,
                (room, Reader::Feed(_)) => {
                    shard
                        .readers
                        .run_consumer(&mut shard.cx, conn, room, &mut work)
                }
                (room, Reader::Replay(_)) => shard.readers.run_replay(
                    &mut shard.cx,
                    &mut shard.delivery,
                    conn,
                    room,
                    &mut work,
                ),
            };
            match wait {
                ReaderWait::Iteration => work += TURN_WORK_MAX / 8,
                ReaderWait::Done => shard.run(conn),
                _ => {}
            }
            shard.readers.queue.wait(reader, wait);
        });
        // One large transaction must not leave a large buffer behind.
        self.readers.queue.scratch.clear();
        self.readers.queue.scratch.shrink_to(2 * OUTPUT_BYTES_MAX);
        work
    }

    /// Takes the next read for the archive. Call at the end of every loop iteration and pass the
    /// result to [`Shard::archive_reply`].
    pub fn next_archive_read(&mut self) -> Option<ArchiveRead> {
        self.readers.queue.start_fetch()
    }

    pub fn archive_reply(&mut self, reply: ArchiveReply) {
        let Some(reader) = self
            .readers
            .queue
            .in_flight
            .take()
            .expect("an archive read is in flight")
        else {
            return;
        };
        let (Reader::Feed(id) | Reader::Replay(id)) = reader;
        match (reply.0, reader) {
            (ArchiveOutcome::Batches(batches), _) => {
                self.cx.history.set_fetched(batches);
                let ReaderQueue {
                    ready, fetching, ..
                } = &mut self.readers.queue;
                let is_served = |_: &Reader, read: &mut ArchiveRead| {
                    read.watermark_of.is_none() && self.cx.history.covers(read.after)
                };
                for (reader, _) in fetching.extract_if(.., is_served) {
                    ready.insert(reader);
                }
                // At once, because the next reply replaces these batches.
                self.run_reader(reader);
            }
            (ArchiveOutcome::NotYet, _) => _ = self.readers.queue.delayed.insert(reader),
            (ArchiveOutcome::Watermark(watermark), _) => {
                self.readers.replays.on_watermark(id, watermark);
                self.readers.queue.wake(reader);
            }
            (ArchiveOutcome::Failed(error), Reader::Feed(_)) => self
                .with_conn(id, |shard, conn| {
                    shard.readers.fail_feed(&shard.cx, conn, error)
                }),
            (ArchiveOutcome::Failed(error), Reader::Replay(_)) => {
                self.readers.replays.on_failed(id, error);
                self.readers.queue.wake(reader);
            }
        }
    }
}
