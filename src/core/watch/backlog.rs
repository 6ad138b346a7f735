//! Backlog of watch events that could not be delivered immediately.
//!
//! One transaction can produce millions of notifications (changes times watchers). The backlog
//! stores each event once, with the watched paths that it affects, at a cost independent of the
//! number of watchers. Each connection catches up later: before its next response, or when the
//! round-robin reaches it.
//!
//! Invariants:
//! * A connection's watches change only after it has caught up, so it receives exactly the events
//!   that immediate delivery would give it.
//! * While the backlog is not empty, every new event goes into it, so events are never reordered.

use super::{ANCHOR, ONE_SHOT, RECURSIVE, Watches, modes_fired_by};
use crate::conn_id::ConnId;
use falconer_wire::record::Acl;
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Work, in nanoseconds, of visiting one watched path or one backlogged event.
const STEP_WORK: u64 = 50;
/// Maximum number of paths to merge. Each loop iteration restarts the merge, and setting up more
/// paths would exceed its budget.
const MERGED_PATHS_MAX: usize = 4096;

/// A watch event as delivered to watchers.
#[derive(Clone, Copy)]
pub(crate) struct PendingWatchEvent<'a> {
    /// One of [`falconer_wire::record::event`].
    pub kind: i32,
    /// The encoded notification, which ends with the path.
    pub frame: &'a [u8],
    pub path_bytes: u32,
    /// ACL that a watcher must satisfy to receive the event. `None` allows all watchers.
    pub acl: Option<&'a Arc<[Acl]>>,
}

impl<'a> PendingWatchEvent<'a> {
    pub(crate) fn path(self) -> &'a [u8] {
        &self.frame[self.frame.len() - self.path_bytes as usize..]
    }
}

/// Event numbers covered by one block. Events are stored in blocks to amortize allocation; a
/// block's key is its first event's number.
const BLOCK_EVENTS: u64 = u64::BITS as u64;
/// Capacity for the frames of one block, unless a single frame is larger.
const BLOCK_BYTES: usize = 4096;

struct StoredWatchEvent {
    kind: i32,
    frame: Range<u32>,
    path_bytes: u32,
    acl: Option<Arc<[Acl]>>,
}

struct EventBlock {
    /// Bitmap of the slots that hold an event.
    slots: u64,
    events: Vec<StoredWatchEvent>,
    frames: Vec<u8>,
    /// Number of [`EventBlockRef`] entries that refer to this block.
    users: usize,
}

impl EventBlock {
    /// Creates a block sized for events as large as `event`.
    fn for_events_like(event: PendingWatchEvent<'_>) -> EventBlock {
        let events = (BLOCK_BYTES / event.frame.len().max(1)).clamp(1, BLOCK_EVENTS as usize);
        EventBlock {
            slots: 0,
            events: Vec::with_capacity(events),
            frames: Vec::with_capacity(events * event.frame.len()),
            users: 0,
        }
    }

    fn has_capacity(&self, event: PendingWatchEvent<'_>) -> bool {
        self.events.len() < self.events.capacity()
            && self.frames.len() + event.frame.len() <= self.frames.capacity()
    }

    fn push(
        &mut self,
        PendingWatchEvent {
            kind,
            frame,
            path_bytes,
            acl,
        }: PendingWatchEvent<'_>,
    ) {
        let start = self.frames.len() as u32;
        self.frames.extend_from_slice(frame);
        self.events.push(StoredWatchEvent {
            kind,
            frame: start..self.frames.len() as u32,
            path_bytes,
            acl: acl.cloned(),
        });
    }

    fn event(&self, slot: u64) -> PendingWatchEvent<'_> {
        let StoredWatchEvent {
            kind,
            frame,
            path_bytes,
            acl,
        } = &self.events[(self.slots & ((1 << slot) - 1)).count_ones() as usize];
        PendingWatchEvent {
            kind: *kind,
            frame: &self.frames[frame.start as usize..frame.end as usize],
            path_bytes: *path_bytes,
            acl: acl.as_ref(),
        }
    }

    fn bytes(&self) -> usize {
        size_of::<EventBlock>()
            + self.events.capacity() * size_of::<StoredWatchEvent>()
            + self.frames.capacity()
    }
}

/// The events of one block that apply to watchers of one path in any of `modes`.
struct EventBlockRef {
    modes: u8,
    block: u64,
    /// Bitmap of the events' slots in the block.
    slots: u64,
}

impl EventBlockRef {
    fn last(&self) -> u64 {
        self.block + u64::from(self.slots.ilog2())
    }

    /// Returns the first event number after `number`, which must be less than the last one.
    fn after(&self, number: u64) -> u64 {
        let from = (number + 1).max(self.block);
        from + u64::from((self.slots >> (from - self.block)).trailing_zeros())
    }
}

/// Backlog of one watched path. Its watchers catch up in rounds; the end of a round drops the
/// events present at its start.
#[derive(Default)]
struct PathBacklog {
    events: VecDeque<EventBlockRef>,
    round_until: Option<u64>,
    next_conn: u64,
}

/// The event backlog of one shard.
#[derive(Default)]
pub(super) struct EventBacklog {
    blocks: BTreeMap<u64, EventBlock>,
    paths: BTreeMap<u32, PathBacklog>,
    /// Round-robin cursor over paths, so that a path with one watcher does not wait for a path with
    /// many.
    next_path: u32,
    /// Last event number assigned.
    pub last: u64,
    bytes: usize,
}

impl EventBacklog {
    /// Stores an event. `paths` lists the affected watched paths, each with the modes that fire.
    pub(super) fn push(&mut self, number: u64, event: PendingWatchEvent<'_>, paths: &[(u32, u8)]) {
        if !self.blocks.last_key_value().is_some_and(|(first, block)| {
            number - first < BLOCK_EVENTS && block.has_capacity(event)
        }) {
            let block = EventBlock::for_events_like(event);
            self.bytes += block.bytes();
            self.blocks.insert(number, block);
        }
        let (&first, block) = self
            .blocks
            .iter_mut()
            .next_back()
            .expect("the last block has capacity");
        let slot = 1 << (number - first);
        block.slots |= slot;
        block.push(event);
        for &(at, modes) in paths {
            let events = &mut self.paths.entry(at).or_default().events;
            if let Some(block_ref) = events
                .back_mut()
                .filter(|block_ref| (block_ref.block, block_ref.modes) == (first, modes))
            {
                block_ref.slots |= slot;
            } else {
                events.push_back(EventBlockRef {
                    modes,
                    block: first,
                    slots: slot,
                });
                block.users += 1;
                self.bytes += size_of::<EventBlockRef>();
            }
        }
    }

    /// Returns the first event after `number`, with its own number.
    fn after(&self, number: u64) -> Option<(u64, PendingWatchEvent<'_>)> {
        self.blocks
            .range(number.saturating_sub(BLOCK_EVENTS)..)
            .find_map(|(&first, block)| {
                let all = EventBlockRef {
                    modes: 0,
                    block: first,
                    slots: block.slots,
                };
                (all.last() > number)
                    .then(|| all.after(number))
                    .map(|next| (next, block.event(next - first)))
            })
    }

    /// Follows a path to another slot.
    pub(super) fn renumber(&mut self, from: u32, to: u32) {
        if let Some(pending) = self.paths.remove(&from) {
            self.paths.insert(to, pending);
        }
    }

    /// Drops the path's events up to `until`, which none of its watchers still needs. Returns the
    /// number of steps taken.
    pub(super) fn drop_until(&mut self, at: u32, until: u64) -> u64 {
        let Some(pending) = self.paths.get_mut(&at) else {
            return 0;
        };
        let count = pending
            .events
            .partition_point(|block_ref| block_ref.last() <= until);
        for block_ref in pending.events.drain(..count) {
            let Entry::Occupied(mut block) = self.blocks.entry(block_ref.block) else {
                unreachable!("a referenced block is never removed")
            };
            block.get_mut().users -= 1;
            self.bytes -= size_of::<EventBlockRef>()
                + if block.get().users == 0 {
                    block.remove().bytes()
                } else {
                    0
                };
        }
        pending.round_until = None;
        pending.next_conn = 0;
        if pending.events.is_empty() {
            self.paths.remove(&at);
        }
        count as u64
    }
}

impl Watches {
    /// Returns the memory used by the backlog, or 0 if it is empty.
    pub fn backlog_bytes(&self) -> usize {
        self.backlog.bytes
    }

    /// Returns the last event number assigned. Numbers ascend from 1.
    pub(crate) fn last_event_number(&self) -> u64 {
        self.backlog.last
    }

    /// Reserves `count` event numbers and returns the first. Some may stay unused. No affected
    /// connection may catch up until the events that use them are in the backlog.
    pub(crate) fn number_events(&mut self, count: u64) -> u64 {
        self.backlog.last += count;
        self.backlog.last + 1 - count
    }

    /// Returns whether the connection has watches and event numbers were assigned since it last
    /// caught up.
    pub(crate) fn is_behind(&self, conn: ConnId) -> bool {
        self.conns
            .get(&conn.0)
            .is_some_and(|watching| watching.caught_up_to < self.backlog.last)
    }

    /// Returns the work of finding the connection's pending events, or 0 if it has caught up.
    pub(crate) fn search_work(&self, conn: ConnId) -> u64 {
        let behind = self
            .conns
            .get(&conn.0)
            .filter(|watching| watching.caught_up_to < self.backlog.last);
        behind.map_or(0, |watching| {
            watching
                .paths
                .len()
                .min(self.backlog.paths.len())
                .min(MERGED_PATHS_MAX) as u64
                * STEP_WORK
        })
    }

    /// Advances the round-robin by one step. Returns the next connection to catch up, if the step
    /// found one, and the work done.
    pub(crate) fn next_behind(&mut self) -> (Option<ConnId>, u64) {
        let EventBacklog {
            paths,
            next_path,
            last,
            ..
        } = &mut self.backlog;
        let Some((&at, pending)) = paths.range_mut(std::mem::take(next_path)..).next() else {
            return (None, STEP_WORK);
        };
        *next_path = at + 1;
        let until = *pending.round_until.get_or_insert(*last);
        let mut steps = 4;
        match self.paths.get(at).watchers.first_from(pending.next_conn) {
            Some(conn) if self.conns[&conn].caught_up_to < until => {
                return (Some(ConnId(conn)), steps * STEP_WORK);
            }
            Some(conn) => pending.next_conn = conn + 1,
            None => steps += self.backlog.drop_until(at, until),
        }
        (None, steps * STEP_WORK)
    }

    /// Marks the connection as caught up without delivering its pending events.
    pub fn skip(&mut self, conn: ConnId) {
        self.set_caught_up_to(conn.0, self.backlog.last);
    }

    fn set_caught_up_to(&mut self, conn: u64, number: u64) {
        self.conns
            .entry(conn)
            .and_modify(|watching| watching.caught_up_to = number);
    }

    /// Passes the connection's pending events and their numbers to `deliver`, in order, until the
    /// work exceeds `work_max`. `deliver` returns the work that it did. Returns the total work,
    /// excluding [`Watches::search_work`].
    pub(crate) fn catch_up(
        &mut self,
        conn: ConnId,
        work_max: u64,
        deliver: impl FnMut(u64, PendingWatchEvent<'_>) -> u64,
    ) -> u64 {
        let paths = self.watched_by(conn).min(self.backlog.paths.len());
        if paths > MERGED_PATHS_MAX {
            self.scan(conn, work_max, deliver)
        } else {
            self.merge(conn, work_max, deliver)
        }
    }

    /// Catches up by scanning the whole backlog.
    pub(super) fn scan(
        &mut self,
        ConnId(conn): ConnId,
        work_max: u64,
        mut deliver: impl FnMut(u64, PendingWatchEvent<'_>) -> u64,
    ) -> u64 {
        let mut work = 0;
        let mut position = self
            .conns
            .get(&conn)
            .map_or(self.backlog.last, |watching| watching.caught_up_to);
        while work <= work_max {
            let Some((number, event)) = self.backlog.after(position) else {
                position = self.backlog.last;
                break;
            };
            let modes = modes_fired_by(event.kind);
            let own = self
                .find(std::str::from_utf8(event.path()).expect("paths are UTF-8"))
                .filter(|at| self.modes(*at, conn) & modes != 0);
            let (above, lookups) = if modes & RECURSIVE != 0 {
                self.watches_above(event.path(), conn)
            } else {
                (false, 0)
            };
            position = number;
            work = work + (3 + lookups) * STEP_WORK + u64::from(event.path_bytes);
            if own.is_some() || above {
                work += deliver(number, event);
            }
            if let Some(at) = own {
                self.set(at, conn, self.modes(at, conn) & !(modes & ONE_SHOT));
                work += 20 * STEP_WORK;
            }
        }
        self.set_caught_up_to(conn, position);
        work
    }

    /// Catches up by merging the events of the connection's paths.
    fn merge(
        &mut self,
        ConnId(conn): ConnId,
        work_max: u64,
        mut deliver: impl FnMut(u64, PendingWatchEvent<'_>) -> u64,
    ) -> u64 {
        let mut sources = self.sources(conn, usize::MAX);
        let mut merged: BinaryHeap<_> = sources
            .iter()
            .enumerate()
            .filter_map(|(index, source)| source.key(index))
            .collect();
        let mut work = 0;
        let mut seen = 0;
        let mut delivered = 0;
        let mut consumed = Vec::new();
        // An event may match several paths. Never stop between its occurrences.
        while merged
            .peek()
            .is_some_and(|Reverse((number, _))| work <= work_max || *number == seen)
            && let Some(Reverse((number, index))) = merged.pop()
        {
            let source = &mut sources[index];
            let block_ref = &source.events[source.next];
            let event = || self.backlog.blocks[&block_ref.block].event(number - block_ref.block);
            let fired = source.modes & block_ref.modes;
            let mut delivers = fired != 0 && delivered != number;
            if delivers && fired == ANCHOR {
                let (found, lookups) = self.watches_above(event().path(), conn);
                delivers = found;
                work = work + lookups * STEP_WORK + u64::from(event().path_bytes);
            }
            if delivers {
                delivered = number;
                work += deliver(number, event());
            }
            if fired & ONE_SHOT != 0 {
                source.modes &= !(fired & ONE_SHOT);
                consumed.push((source.at, source.modes));
                work += 20 * STEP_WORK;
            }
            source.next += usize::from(number == block_ref.last());
            source.caught_up_to = number;
            seen = number;
            work += STEP_WORK;
            merged.extend(source.key(index));
        }
        work += sources.len() as u64 * 4 * STEP_WORK;
        self.set_caught_up_to(
            conn,
            if merged.is_empty() {
                self.backlog.last
            } else {
                seen
            },
        );
        for (at, modes) in consumed {
            self.set(at, conn, modes);
        }
        work
    }

    /// Returns whether fewer than `paths` of the connection's watched paths have backlogged events.
    pub(crate) fn has_backlog_on_fewer(&self, conn: ConnId, paths: usize) -> bool {
        self.sources(conn.0, paths).len() < paths
    }

    /// Returns up to `limit` of the connection's paths that have backlogged events. Iterates over
    /// the smaller of the two sets.
    fn sources(&self, conn: u64, limit: usize) -> Vec<EventMergeSource<'_>> {
        let Some(watching) = self
            .conns
            .get(&conn)
            .filter(|watching| watching.caught_up_to < self.backlog.last)
        else {
            return Vec::new();
        };
        let pending = &self.backlog.paths;
        let source = |&at: &u32| {
            let events = &pending.get(&at)?.events;
            let next =
                events.partition_point(|block_ref| block_ref.last() <= watching.caught_up_to);
            Some(EventMergeSource {
                at,
                modes: self.modes(at, conn),
                events,
                next,
                caught_up_to: watching.caught_up_to,
            })
        };
        if watching.paths.len() < pending.len() {
            watching
                .paths
                .iter()
                .filter_map(source)
                .take(limit)
                .collect()
        } else {
            pending
                .keys()
                .filter(|at| watching.paths.contains(at))
                .filter_map(source)
                .take(limit)
                .collect()
        }
    }
}

/// One input of the merge: a connection's modes on a path and its position in that path's events.
struct EventMergeSource<'a> {
    at: u32,
    modes: u8,
    events: &'a VecDeque<EventBlockRef>,
    next: usize,
    caught_up_to: u64,
}

impl EventMergeSource<'_> {
    /// Returns the merge heap key of this source, which is at `index`, or `None` if it is
    /// exhausted.
    fn key(&self, index: usize) -> Option<Reverse<(u64, usize)>> {
        self.events
            .get(self.next)
            .filter(|_| self.modes != 0)
            .map(|block_ref| Reverse((block_ref.after(self.caught_up_to), index)))
    }
}
