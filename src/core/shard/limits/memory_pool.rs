//! The one pool of memory that watches, requests, responses and sessions draw on: whatever the
//! process has not used, and the host has available. `memory_levels` computes these levels for each:
//!
//! ```text
//! memory in use   0 ────────── 13/16 ────────── 7/8 ────────── 61/64 ── all
//!                  no limit      │ long requests  │ the largest   │ input and output that
//!                                │ and responses  │ connections   │ cannot wait close
//!                                │ wait           │ are closed    │ their connection
//! ```
//!
//! The host measures the memory in use. The shards' own counts only tell when to measure again and
//! which connection is the largest. If the tree or the server's own work takes the memory, clients
//! keep a small reserve, because closing them would not help.
//!
//! A request is overdue if its client would soon time out. It then takes memory between the first
//! two levels, and the largest connections are closed if none is left there.

use super::eviction::{Eviction, EvictionRank, PoolState, Ranking};
use super::freed_memory::FreedMemory;
use super::memory_levels::{HostReserves, MemoryLevels, MemoryUse};
use falconer_wire::limits::QUEUED_BYTES_MAX;
use std::collections::BTreeMap;

/// What the kernel charges to the server's cgroup for an idle socket. It is not resident memory.
pub const SOCKET_BYTES: u64 = 4 << 10;
/// Memory of a session without its connection.
pub const SESSION_BYTES: u64 = 256;

/// A shard that has not reported for this long does not delay the others.
const SILENT_MS: u64 = 1000;
/// Intervals between a shard's reports, with ample and with little free memory.
const REPORT_MS: u64 = 100;
const URGENT_REPORT_MS: u64 = 5;
/// A long frame may overtake those that began to wait this much earlier. A strict order would need a
/// report from every shard for each frame.
const OVERTAKING_MS: u64 = 500;
/// A shard may take this fraction of the free memory before it reports again.
const GRANT_DIVISOR: u64 = 32;

/// What the connections of one shard hold.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ShardMemory {
    /// Requests, responses and large identities, including `promised_bytes`.
    pub buffer_bytes: u64,
    /// Memory that admitted requests have yet to allocate.
    pub promised_bytes: u64,
    /// The watches of open connections.
    pub watch_bytes: u64,
    /// The shard has yet to free the memory of other watches.
    pub is_freeing_watches: bool,
    pub connections: u64,
    /// An overdue request finds no memory.
    pub has_overdue_request: bool,
    /// When the oldest long frame that finds no memory began to wait.
    pub oldest_frame_ms: Option<u64>,
}

/// The state of the process.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct MemoryReading {
    pub now_ms: u64,
    pub resident_bytes: u64,
    /// See [`MemoryMeter::ceiling_bytes`](super::memory_meter::MemoryMeter::ceiling_bytes).
    pub ceiling_bytes: u64,
    /// Old versions of the tree, which become free without closing a connection.
    pub pinned_bytes: u64,
    /// The copies of large writes become free too. Their size is unknown, and the gate has checked
    /// that they fit.
    pub has_large_copies: bool,
}

/// What a shard may do until its next report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    /// The size of its buffers from which long requests and responses wait.
    pub pause_at_bytes: u64,
    /// The same for overdue requests.
    pub overdue_pause_at_bytes: u64,
    /// A long frame that began to wait after this time yields to older ones. Otherwise an idle
    /// shard would take all freed memory before a busy one.
    pub frame_cutoff_ms: u64,
    /// The size of its buffers from which output that cannot wait closes its connection.
    pub exhausted_at_bytes: u64,
    /// The same for input that has arrived and cannot be executed.
    pub input_exhausted_at_bytes: u64,
    /// Set while memory is short: what sockets or sessions may take nevertheless.
    pub reserve_bytes: Option<u64>,
    pub is_exhausted: bool,
    /// Input that cannot be executed yet may be received. This ends before anything must wait.
    pub may_receive_ahead: bool,
    /// Set while connections must be closed: see [`MemoryPool::select_victims`].
    pub eviction: Option<Ranking>,
    /// The next report is due after this much change, or at this time.
    pub step_bytes: u64,
    pub until_ms: u64,
}

impl Grant {
    /// The grant of a shard without connections. It reports as soon as it has one.
    pub(crate) const IDLE: Grant = Grant {
        pause_at_bytes: u64::MAX,
        overdue_pause_at_bytes: u64::MAX,
        frame_cutoff_ms: u64::MAX,
        exhausted_at_bytes: u64::MAX,
        input_exhausted_at_bytes: u64::MAX,
        reserve_bytes: None,
        is_exhausted: false,
        may_receive_ahead: true,
        eviction: None,
        step_bytes: 0,
        until_ms: 0,
    };
}

#[derive(Default)]
struct ShardEntry {
    memory: ShardMemory,
    reported_ms: u64,
    /// Set once it has ranked its connections for the current eviction.
    highest_rank: Option<EvictionRank>,
    /// `memory` still includes connections that the shard has closed since.
    is_outdated: bool,
}

/// Decides for all shards of a server when to pause and which connections to close.
pub(crate) struct MemoryPool {
    memory_bytes: u64,
    /// Space for a request or response of the maximum size while the next one arrives.
    frames_bytes: u64,
    host_reserves: HostReserves,
    shards: BTreeMap<u16, ShardEntry>,
    /// The levels as of the last report.
    process: MemoryLevels,
    host: MemoryLevels,
    eviction: Eviction,
    freed: FreedMemory,
    client_percent: u64,
}

impl Default for MemoryPool {
    /// Returns a pool that never runs short.
    fn default() -> MemoryPool {
        MemoryPool::new(u64::MAX, 0, HostReserves::default())
    }
}

impl MemoryPool {
    pub(crate) fn new(
        memory_bytes: u64,
        frame_bytes_max: u64,
        host_reserves: HostReserves,
    ) -> MemoryPool {
        MemoryPool {
            memory_bytes,
            frames_bytes: 2 * (frame_bytes_max + 1),
            host_reserves,
            shards: BTreeMap::new(),
            process: MemoryLevels::default(),
            host: MemoryLevels::default(),
            eviction: Eviction::default(),
            freed: FreedMemory::default(),
            client_percent: 0,
        }
    }

    /// Returns the total of unread responses above which each connection gets one long response at
    /// a time. More would not make a slow reader faster. It also bounds a multiRead, so an operator
    /// can raise it with a `queued_bytes_max` above 1 GiB.
    pub(crate) fn read_ahead_bytes(&self, queued_bytes_max: u64) -> u64 {
        if (QUEUED_BYTES_MAX as u64 + 1..self.memory_bytes).contains(&queued_bytes_max) {
            queued_bytes_max
        } else {
            (self.memory_bytes / 16)
                .max(self.frames_bytes)
                .min(queued_bytes_max)
                .min(QUEUED_BYTES_MAX as u64)
        }
    }

    /// Records a shard's usage, and returns what it may do next.
    pub(crate) fn report(&mut self, shard: u16, own: ShardMemory, reading: MemoryReading) -> Grant {
        let now_ms = reading.now_ms;
        let entry = self.shards.entry(shard).or_default();
        entry.memory = own;
        entry.reported_ms = now_ms;
        entry.is_outdated = false;

        let usage = self.usage(reading);
        // The ceiling is one of resident memory, which the sockets are not part of.
        let ceiling_bytes = reading.ceiling_bytes.saturating_add(usage.socket_bytes);
        self.process = MemoryLevels::of_process(
            usage,
            self.memory_bytes,
            self.frames_bytes,
            self.host_reserves,
        );
        self.host = MemoryLevels::of_host(usage, ceiling_bytes, self.host_reserves);

        self.update_freed(usage, now_ms);
        self.update_eviction(own, usage, now_ms);

        let passing_bytes = reading.pinned_bytes + self.freed.bytes(now_ms);
        let percent = |levels: MemoryLevels| levels.client_percent(passing_bytes);
        self.client_percent = percent(self.process).max(percent(self.host));

        self.grant(own, now_ms)
    }

    fn usage(&self, reading: MemoryReading) -> MemoryUse {
        let socket_bytes = self.total(|shard| shard.connections) * SOCKET_BYTES;
        MemoryUse {
            used_bytes: reading.resident_bytes + socket_bytes,
            transient_bytes: if reading.has_large_copies {
                u64::MAX
            } else {
                reading.pinned_bytes
            },
            buffer_bytes: self.total(|shard| shard.buffer_bytes),
            promised_bytes: self.total(|shard| shard.promised_bytes),
            watch_bytes: self.total(|shard| shard.watch_bytes),
            socket_bytes,
        }
    }

    fn update_freed(&mut self, usage: MemoryUse, now_ms: u64) {
        let is_freeing = self.total(|own| own.is_freeing_watches.into()) > 0;
        let step_bytes = self.margin_bytes() / 4;
        self.freed.update(
            usage.held_bytes(),
            usage.used_bytes,
            is_freeing,
            step_bytes,
            now_ms,
        );
    }

    fn update_eviction(&mut self, own: ShardMemory, usage: MemoryUse, now_ms: u64) {
        let is_awaited =
            |entry: &ShardEntry| entry.is_outdated && now_ms < entry.reported_ms + SILENT_MS;
        let state = PoolState {
            now_ms,
            used_bytes: usage.used_bytes,
            buffer_bytes: usage.buffer_bytes,
            promised_bytes: usage.promised_bytes,
            freed_bytes: self.freed.bytes(now_ms),
            margin_bytes: self.margin_bytes(),
            awaits_report: self.shards.values().any(is_awaited),
        };
        let was_evicting = self.eviction.owed_bytes() > 0;

        match self.levels().find(|levels| levels.free_bytes() == 0) {
            Some(levels) => {
                let is_urgent =
                    own.has_overdue_request && self.least(MemoryLevels::overdue_free_bytes) == 0;
                self.eviction.on_pause(levels, is_urgent, state);
            }
            None => self.eviction.on_memory_free(),
        }

        for levels in self.levels() {
            self.eviction.check_level(levels, state);
        }

        // The shards rank their connections anew for each eviction.
        if !was_evicting && self.eviction.owed_bytes() > 0 {
            for entry in self.shards.values_mut() {
                entry.highest_rank = None;
            }
        }

        let short = self.levels().filter(MemoryLevels::is_short);
        let reclaimable_bytes = short.map(|levels| levels.reclaimable_bytes).max();
        self.eviction.limit_to(reclaimable_bytes.unwrap_or(0));
    }

    fn grant(&self, own: ShardMemory, now_ms: u64) -> Grant {
        let is_calm = |levels: MemoryLevels| levels.is_ample() || levels.reclaimable_bytes == 0;
        let report_ms = if self.levels().all(is_calm) {
            REPORT_MS
        } else {
            URGENT_REPORT_MS
        };

        let free = self.least(MemoryLevels::free_bytes);
        let pause_at = |free: u64| match free {
            0 => 0,
            _ => own.buffer_bytes + free.div_ceil(GRANT_DIVISOR),
        };
        // Once nothing is left, closed connections make no room for others. Their memory can stay
        // resident, in pages that buffers of another size cannot use.
        let input_exhausted_at_bytes = match self.least(MemoryLevels::last_input_bytes) {
            0 => 0,
            left_bytes => own.buffer_bytes + left_bytes,
        };
        let short = self.levels().filter(MemoryLevels::is_short);
        Grant {
            pause_at_bytes: pause_at(free),
            overdue_pause_at_bytes: pause_at(self.least(MemoryLevels::overdue_free_bytes)),
            frame_cutoff_ms: self.frame_cutoff_ms(now_ms),
            exhausted_at_bytes: own.buffer_bytes + self.least(MemoryLevels::last_free_bytes),
            input_exhausted_at_bytes,
            reserve_bytes: short.map(|levels| levels.socket_reserve).min(),
            is_exhausted: self.levels().any(|levels| levels.is_exhausted()),
            may_receive_ahead: self.levels().all(|levels| levels.may_receive_ahead()),
            eviction: self.eviction.ranking(),
            step_bytes: free.div_ceil(GRANT_DIVISOR),
            until_ms: now_ms + report_ms,
        }
    }

    /// Returns both sets of levels, the lower one first.
    fn levels(&self) -> impl Iterator<Item = MemoryLevels> + use<> {
        let mut both = [self.process, self.host];
        both.sort_by_key(MemoryLevels::pause_level);
        both.into_iter()
    }

    fn least(&self, of: fn(&MemoryLevels) -> u64) -> u64 {
        of(&self.process).min(of(&self.host))
    }

    fn frame_cutoff_ms(&self, now_ms: u64) -> u64 {
        self.shards
            .values()
            .filter(|entry| now_ms < entry.reported_ms + SILENT_MS)
            .filter_map(|entry| entry.memory.oldest_frame_ms)
            .min()
            .map_or(u64::MAX, |oldest_ms| oldest_ms + OVERTAKING_MS)
    }

    /// Records that clients have read part of the long responses that are being sent.
    pub(crate) fn on_output_read(&mut self, bytes: u64) {
        self.eviction.on_output_read(bytes);
    }

    /// Returns how many of a shard's connections to close, given their ranks in descending order
    /// and their sizes. A shard closes none while another may have one of a higher rank.
    pub(crate) fn select_victims(
        &mut self,
        shard: u16,
        conns: impl Iterator<Item = (EvictionRank, u64)>,
        now_ms: u64,
    ) -> usize {
        let highest_elsewhere = self
            .shards
            .iter()
            .filter(|(other, entry)| **other != shard && entry.memory.connections > 0)
            .filter(|(_, entry)| now_ms < entry.reported_ms + SILENT_MS)
            .map(|(_, entry)| entry.highest_rank.unwrap_or(EvictionRank::MAX))
            .max()
            .unwrap_or_default();

        let mut conns = conns.peekable();
        let mut count = 0;
        while let Some((_, bytes)) =
            conns.next_if(|(rank, _)| *rank >= highest_elsewhere && self.eviction.must_close(*rank))
        {
            self.eviction.on_closed(bytes);
            count += 1;
        }

        let (highest, _) = conns.next().unwrap_or_default();
        let entry = self.shards.entry(shard).or_default();
        entry.highest_rank = Some(highest);
        entry.is_outdated |= count > 0;

        if !self.eviction.must_close(highest.max(highest_elsewhere)) {
            self.eviction.limit_to(0);
        }
        count
    }

    /// Returns the memory of clients that the tree can count on. Other programs have no part in it.
    pub(crate) fn bytes_for_tree(&self, now_ms: u64) -> u64 {
        self.process.reclaimable_bytes + self.freed.bytes(now_ms)
    }

    /// See [`MemoryLevels::client_percent`].
    pub(crate) fn client_percent(&self) -> u64 {
        self.client_percent
    }

    /// Panics unless the pool knows `reported` as the shard's usage, and can collect what it is owed.
    pub(crate) fn assert_invariants(&self, shard: u16, reported: ShardMemory) {
        let known = self.shards.get(&shard).map(|entry| entry.memory);
        assert_eq!(known.unwrap_or_default(), reported);
        assert!(
            self.eviction.owed_bytes()
                <= self.total(|shard| shard.buffer_bytes + shard.watch_bytes),
            "an eviction is to free more than the clients hold"
        );
    }

    fn total(&self, of: fn(&ShardMemory) -> u64) -> u64 {
        self.shards.values().map(|entry| of(&entry.memory)).sum()
    }

    fn margin_bytes(&self) -> u64 {
        let lower = self.levels().next().expect("there are two sets of levels");
        lower.margin_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::limits::eviction::{OVERDUE_STALL_MS, READING_STALL_MS, STALL_MS};

    const MIB: u64 = 1 << 20;

    /// Pauses at 416 MiB, and closes at 448 MiB.
    fn pool() -> MemoryPool {
        let reserves = HostReserves {
            buffer_bytes: 36 * MIB,
            watch_bytes: 36 * MIB,
            socket_bytes: 24 * MIB,
        };
        MemoryPool::new(512 * MIB, MIB - 1, reserves)
    }

    fn holding(buffer_mib: u64, watch_mib: u64) -> ShardMemory {
        ShardMemory {
            buffer_bytes: buffer_mib * MIB,
            watch_bytes: watch_mib * MIB,
            connections: 1,
            ..ShardMemory::default()
        }
    }

    fn resident(mib: u64, now_ms: u64) -> MemoryReading {
        MemoryReading {
            now_ms,
            resident_bytes: mib * MIB,
            ceiling_bytes: 512 * MIB,
            ..MemoryReading::default()
        }
    }

    fn victims(pool: &mut MemoryPool, shard: u16, sizes_mib: &[u64], now_ms: u64) -> usize {
        pool.select_victims(
            shard,
            sizes_mib.iter().map(|mib| ranked(mib * MIB, STALL_MS)),
            now_ms,
        )
    }

    fn ranked(bytes: u64, transfer_ms: u64) -> (EvictionRank, u64) {
        (EvictionRank::new(bytes, transfer_ms), bytes)
    }

    #[test]
    fn either_use_may_take_all_free_memory() {
        for own in [holding(380, 0), holding(0, 380)] {
            let grant = pool().report(0, own, resident(410, 0));
            assert!(grant.pause_at_bytes > own.buffer_bytes);
            assert_eq!((grant.eviction, grant.reserve_bytes), (None, None));
        }
    }

    #[test]
    fn closed_connections_make_no_room_for_input_until_their_memory_is_returned() {
        let mut pool = pool();
        let mut input_bytes_max = |buffer_mib, resident_mib| {
            let grant = pool.report(0, holding(buffer_mib, 0), resident(resident_mib, 0));
            grant.input_exhausted_at_bytes
        };
        assert_eq!(input_bytes_max(200, 490), 0);
        assert_eq!(input_bytes_max(120, 490), 0);
        assert!(input_bytes_max(120, 480) > 120 * MIB);
    }

    #[test]
    fn an_overdue_request_can_arrive_although_the_host_has_no_memory() {
        let own = holding(36, 0);
        let reading = MemoryReading {
            ceiling_bytes: 100 * MIB,
            ..resident(100, 0)
        };
        let grant = pool().report(0, own, reading);
        assert!(grant.overdue_pause_at_bytes > own.buffer_bytes);
        assert!(grant.input_exhausted_at_bytes > grant.overdue_pause_at_bytes + MIB);
    }

    #[test]
    fn connections_are_closed_only_if_a_pause_frees_nothing() {
        let mut pool = pool();
        let mut eviction = |buffer_mib, now_ms| {
            let grant = pool.report(0, holding(buffer_mib, 0), resident(420, now_ms));
            assert_eq!(grant.pause_at_bytes, 0);
            grant.eviction
        };
        assert_eq!(eviction(300, 0), None);
        assert_eq!(eviction(290, STALL_MS), None);
        assert_eq!(eviction(290, 2 * STALL_MS - 1), None);
        assert!(eviction(290, 2 * STALL_MS).is_some());
        assert_eq!(victims(&mut pool, 0, &[5; 58], 2 * STALL_MS), 3);

        pool.report(0, holding(290, 0), resident(420, 3 * STALL_MS));
        assert_eq!(victims(&mut pool, 0, &[5; 58], 3 * STALL_MS), 12);
    }

    /// Returns a pool whose second stall has begun an eviction of just over 56 MiB, of which 36 are
    /// optional.
    fn after_two_stalls() -> MemoryPool {
        let mut pool = pool();
        pool.report(0, holding(300, 0), resident(420, 0));
        pool.report(0, holding(300, 0), resident(420, STALL_MS));
        victims(&mut pool, 0, &[5; 60], STALL_MS);
        pool.report(0, holding(300, 0), resident(420, 2 * STALL_MS));
        pool
    }

    #[test]
    fn a_repeated_stall_spares_waiting_clients_if_slow_ones_free_enough() {
        let closed = |slow_count: usize| {
            let slow = std::iter::repeat_n(ranked(MIB, STALL_MS), slow_count);
            let waiting = std::iter::repeat(ranked(MIB, 0));
            let mut pool = after_two_stalls();
            let count = pool.select_victims(0, slow.chain(waiting), 2 * STALL_MS);
            assert_eq!(pool.eviction.owed_bytes(), 0);
            count
        };

        assert_eq!(closed(100), 57);
        assert_eq!(closed(30), 30);
        assert_eq!(closed(5), 21);
    }

    #[test]
    fn a_waiting_client_does_not_shield_the_slow_ones_of_another_shard() {
        let now_ms = 2 * STALL_MS;
        let mut pool = after_two_stalls();
        pool.report(1, holding(0, 0), resident(420, now_ms));
        let slow = [ranked(MIB, STALL_MS); 25];
        let waiting = [ranked(MIB, 0); 100];
        let both = || slow.into_iter().chain(waiting);

        assert_eq!(pool.select_victims(0, both(), now_ms), 0);
        assert_eq!(pool.select_victims(1, both(), now_ms), 25);
        assert_eq!(pool.select_victims(0, both(), now_ms), 25);
        assert_eq!(pool.eviction.owed_bytes(), 0);
    }

    #[test]
    fn memory_above_the_close_level_is_freed_although_no_client_is_slow() {
        let now_ms = 2 * STALL_MS;
        let mut pool = after_two_stalls();
        let waiting = || std::iter::repeat(ranked(MIB, 0));
        pool.select_victims(0, waiting(), now_ms);

        pool.report(0, holding(300, 0), resident(450, now_ms));
        assert_eq!(pool.select_victims(0, waiting(), now_ms), 11);
    }

    #[test]
    fn new_waiters_do_not_hide_that_admitted_requests_arrive() {
        let mut pool = pool();
        let mut eviction = |buffer_mib, promised_mib: u64, now_ms| {
            let own = ShardMemory {
                promised_bytes: promised_mib * MIB,
                ..holding(buffer_mib, 0)
            };
            pool.report(0, own, resident(200, now_ms)).eviction
        };

        assert_eq!(eviction(300, 250, 0), None);
        assert_eq!(eviction(310, 240, STALL_MS), None);
        assert!(eviction(320, 240, 2 * STALL_MS).is_some());
    }

    #[test]
    fn frames_yield_to_those_of_another_shard_unless_it_has_stopped() {
        let mut pool = pool();
        let waiting = ShardMemory {
            oldest_frame_ms: Some(100),
            ..holding(150, 0)
        };
        pool.report(0, waiting, resident(410, 1000));

        let mut grant = |now_ms| pool.report(1, holding(150, 0), resident(410, now_ms));
        assert_eq!(grant(1000).frame_cutoff_ms, 100 + OVERTAKING_MS);
        assert_eq!(grant(1000 + SILENT_MS).frame_cutoff_ms, u64::MAX);
    }

    #[test]
    fn slow_readers_get_more_time_but_not_without_bound() {
        let first_eviction_ms = |read_mib_per_s: u64| {
            let mut pool = pool();
            (0..60_000).step_by(1000).find(|now_ms| {
                pool.on_output_read(read_mib_per_s * MIB);
                let grant = pool.report(0, holding(300, 0), resident(420, *now_ms));
                grant.eviction.is_some()
            })
        };
        assert_eq!(first_eviction_ms(1), Some(STALL_MS));
        assert_eq!(first_eviction_ms(20), Some(READING_STALL_MS));
    }

    #[test]
    fn an_overdue_request_takes_spare_memory_before_a_connection_is_closed() {
        let mut pool = pool();
        let own = ShardMemory {
            has_overdue_request: true,
            ..holding(300, 0)
        };
        pool.report(0, own, resident(420, 0));

        let grant = pool.report(0, own, resident(420, OVERDUE_STALL_MS));
        assert_eq!((grant.pause_at_bytes, grant.eviction), (0, None));
        assert!(grant.overdue_pause_at_bytes > own.buffer_bytes);

        let full = resident(440, OVERDUE_STALL_MS);
        assert_eq!(pool.report(0, holding(300, 0), full).eviction, None);
        assert!(pool.report(0, own, full).eviction.is_some());
    }

    #[test]
    fn the_largest_connection_of_any_shard_pays() {
        let mut pool = pool();
        pool.report(1, holding(0, 100), resident(200, 0));
        pool.report(0, holding(0, 300), resident(450, 0));
        assert_eq!(victims(&mut pool, 0, &[3; 100], 0), 0);
        assert_eq!(victims(&mut pool, 1, &[99, 1], 0), 1);
        assert_eq!(victims(&mut pool, 0, &[3; 100], 0), 0);
    }

    #[test]
    fn among_equals_the_oldest_transfers_of_any_shard_pay() {
        let mut pool = pool();
        pool.report(1, holding(200, 0), resident(200, 0));
        pool.report(0, holding(200, 0), resident(450, 0));
        let slow = ranked(900_000, 3000);
        let fast = ranked(900_100, 20);

        assert_eq!(pool.select_victims(1, [slow; 50].into_iter(), 0), 0);
        assert_eq!(pool.select_victims(0, [slow, fast].into_iter(), 0), 1);
        assert_eq!(pool.select_victims(1, [slow; 50].into_iter(), 0), 11);
    }

    #[test]
    fn a_silent_shard_does_not_prevent_an_eviction() {
        let mut pool = pool();
        pool.report(1, holding(0, 1), resident(200, 0));
        pool.report(0, holding(0, 300), resident(450, SILENT_MS));
        assert_eq!(victims(&mut pool, 0, &[300], SILENT_MS), 1);
    }

    #[test]
    fn freed_memory_that_stays_resident_closes_no_further_connection() {
        let mut pool = pool();
        pool.report(0, holding(0, 400), resident(450, 0));
        assert_eq!(victims(&mut pool, 0, &[40; 10], 0), 1);

        pool.report(0, holding(0, 360), resident(450, 1));
        let mut eviction = |mib| {
            pool.report(0, holding(0, 360), resident(mib, 60_000))
                .eviction
        };
        assert_eq!(eviction(450), None);
        assert!(eviction(453).is_some());
    }

    #[test]
    fn memory_on_its_way_back_closes_no_connection_while_the_process_is_safe() {
        let mut pool = pool();
        pool.report(0, holding(0, 400), resident(450, 0));
        assert_eq!(victims(&mut pool, 0, &[300, 100], 0), 1);
        assert_eq!(
            pool.report(1, holding(0, 0), resident(455, 1)).eviction,
            None
        );

        let mut eviction = |mib| pool.report(0, holding(0, 100), resident(mib, 2)).eviction;
        assert_eq!(eviction(479), None);
        assert!(eviction(481).is_some());
    }

    /// Returns the grant in a process of 300 MiB, on a host that has `available_mib` left.
    fn beside_a_neighbour(own: ShardMemory, available_mib: u64) -> Grant {
        let reading = MemoryReading {
            ceiling_bytes: (300 + available_mib) * MIB,
            ..resident(300, 0)
        };
        pool().report(0, own, reading)
    }

    #[test]
    fn a_large_tree_does_not_keep_clients_from_what_the_host_has() {
        let grant = beside_a_neighbour(holding(70, 0), 30);
        assert!(grant.pause_at_bytes > 70 * MIB && grant.eviction.is_none());
        assert_eq!(beside_a_neighbour(holding(85, 0), 15).pause_at_bytes, 0);
    }

    #[test]
    fn on_a_full_host_only_the_kind_of_use_beyond_its_reserve_pays() {
        let grant = beside_a_neighbour(holding(35, 35), 0);
        assert!(grant.pause_at_bytes > 35 * MIB && grant.eviction.is_none());
        assert_eq!(grant.reserve_bytes, Some(24 * MIB));

        let eviction = |own| beside_a_neighbour(own, 0).eviction;
        assert_eq!(eviction(holding(35, 40)), Some(Ranking::Watches));
        assert_eq!(eviction(holding(40, 35)), Some(Ranking::Buffers));
    }

    fn client_percent(own: ShardMemory, reading: MemoryReading) -> u64 {
        let mut pool = pool();
        pool.report(0, own, reading);
        pool.client_percent()
    }

    #[test]
    fn clients_reach_a_hundred_percent_when_requests_begin_to_wait() {
        for ceiling_mib in [512, 300] {
            for buffer_mib in 0..ceiling_mib - 100 {
                let own = holding(buffer_mib, 0);
                let reading = MemoryReading {
                    ceiling_bytes: ceiling_mib * MIB,
                    ..resident(100 + buffer_mib, 0)
                };
                let waits = pool().report(0, own, reading).pause_at_bytes == 0;
                assert_eq!(client_percent(own, reading) == 100, waits, "{buffer_mib}");
            }
        }
    }

    #[test]
    fn the_tree_a_snapshot_or_a_neighbour_does_not_make_modest_clients_look_large() {
        let during_snapshot = MemoryReading {
            pinned_bytes: 150 * MIB,
            ..resident(470, 0)
        };
        let on_a_full_host = MemoryReading {
            ceiling_bytes: 100 * MIB,
            ..resident(100, 0)
        };
        for reading in [resident(370, 0), during_snapshot, on_a_full_host] {
            assert!(client_percent(holding(10, 20), reading) < 60, "{reading:?}");
        }
    }

    #[test]
    fn clients_do_not_pay_for_the_tree_or_its_old_versions() {
        let grant = pool().report(0, holding(5, 5), resident(500, 0));
        assert!(grant.eviction.is_none() && grant.pause_at_bytes > 5 * MIB);

        let during_snapshot = MemoryReading {
            pinned_bytes: 100 * MIB,
            ..resident(480, 0)
        };
        let grant = pool().report(0, holding(0, 100), during_snapshot);
        assert_eq!(grant.eviction, None);
    }
}
