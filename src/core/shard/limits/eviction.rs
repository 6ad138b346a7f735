//! Decides when connections must be closed to free memory, how much they must free, and in which
//! order they go.
//!
//! An eviction begins when a pause stalls, or when the memory in use passes the level for closing.
//! It ends when the closed connections have paid what it owes, or when memory is no longer short.

use super::memory_levels::MemoryLevels;
use falconer_wire::mutant;

/// How long a pause may fail to free memory before the largest connections are closed.
pub(super) const STALL_MS: u64 = 2000;
/// The same while clients read their responses, each of which is freed only when all of it is sent.
pub(super) const READING_STALL_MS: u64 = 10_000;
/// The same while an overdue request finds no memory.
pub(super) const OVERDUE_STALL_MS: u64 = 200;
/// How long the allocator may take to return the memory of closed connections.
const RELEASE_MS: u64 = 500;

/// What counts when connections are ranked by size.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Ranking {
    #[default]
    BuffersAndWatches,
    Buffers,
    Watches,
}

/// The order in which connections are closed, highest first. Among those of about the same size, the
/// oldest transfer goes first, because the newest may be that of a fast client.
///
/// The steps are coarse, since the shards wait for each other at each one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct EvictionRank {
    rounded_bytes: u64,
    age_steps: u64,
}

impl EvictionRank {
    pub(super) const MAX: EvictionRank = EvictionRank {
        rounded_bytes: u64::MAX,
        age_steps: Self::AGE_STEPS_MAX,
    };
    const AGE_STEP_MS: u64 = 100;
    const AGE_STEPS_MAX: u64 = 10;

    pub(crate) fn new(bytes: u64, transfer_ms: u64) -> EvictionRank {
        let transfer_ms = if mutant!(FastTransfersRankAsSlow) {
            u64::MAX
        } else {
            transfer_ms
        };
        EvictionRank {
            rounded_bytes: bytes.next_multiple_of(bytes.next_power_of_two().div_ceil(16)),
            age_steps: (transfer_ms / Self::AGE_STEP_MS).min(Self::AGE_STEPS_MAX),
        }
    }

    /// Returns whether the client has had time for its transfer, and has not finished it.
    fn is_slow(self) -> bool {
        self.age_steps > 0
    }
}

/// The state of the pool at one report.
#[derive(Clone, Copy)]
pub(super) struct PoolState {
    pub now_ms: u64,
    pub used_bytes: u64,
    /// Totals of all shards.
    pub buffer_bytes: u64,
    pub promised_bytes: u64,
    /// Memory that was freed and may still be resident.
    pub freed_bytes: u64,
    /// The margin of the lower set of levels.
    pub margin_bytes: u64,
    /// A shard has closed connections, and has yet to report what that freed.
    pub awaits_report: bool,
}

/// A time in which requests have waited and the connections that hold the memory have freed little.
#[derive(Clone, Copy)]
struct Stall {
    since_ms: u64,
    buffer_bytes: u64,
    promised_bytes: u64,
    /// What clients have read of long responses since then.
    read_bytes: u64,
    ranking: Ranking,
}

#[derive(Default)]
pub(super) struct Eviction {
    stall: Option<Stall>,
    /// When a stall last caused an eviction, and how much that was to free.
    last_stall: Option<(u64, u64)>,
    /// Memory that closing connections has yet to free.
    owed_bytes: u64,
    /// The part of it that is freed only by closing slow clients.
    optional_bytes: u64,
    ranking: Ranking,
    /// The start of the last eviction, and the lowest memory in use since then.
    evicted_ms: u64,
    lowest_used_bytes: u64,
}

impl Eviction {
    pub(super) fn owed_bytes(&self) -> u64 {
        self.owed_bytes
    }

    /// Returns how connections are ranked, while some must be closed.
    pub(super) fn ranking(&self) -> Option<Ranking> {
        (self.owed_bytes > 0).then_some(self.ranking)
    }

    /// Returns whether the eviction continues, given the highest rank that is left.
    pub(super) fn must_close(&self, rank: EvictionRank) -> bool {
        if rank.rounded_bytes == 0 {
            // The rest belongs to connections that are already closing.
            false
        } else if rank.is_slow() {
            self.owed_bytes > 0
        } else {
            self.owed_bytes > self.optional_bytes
        }
    }

    pub(super) fn on_closed(&mut self, bytes: u64) {
        self.owed_bytes = self.owed_bytes.saturating_sub(bytes);
    }

    /// Lowers the debt to what closing connections can still free.
    pub(super) fn limit_to(&mut self, reclaimable_bytes: u64) {
        self.owed_bytes = self.owed_bytes.min(reclaimable_bytes);
    }

    pub(super) fn on_output_read(&mut self, bytes: u64) {
        if let Some(stall) = &mut self.stall
            && !mutant!(SlowReadersCountAsStalled)
        {
            stall.read_bytes += bytes;
        }
    }

    /// Notes that no request waits for memory.
    pub(super) fn on_memory_free(&mut self) {
        self.stall = None;
    }

    /// Notes that requests wait at `levels`, and begins an eviction if that has freed too little
    /// for too long. `is_urgent`: an overdue request finds no memory.
    pub(super) fn on_pause(&mut self, levels: MemoryLevels, is_urgent: bool, pool: PoolState) {
        let PoolState {
            now_ms,
            buffer_bytes,
            promised_bytes,
            margin_bytes,
            ..
        } = pool;
        let starting_now = |ranking| Stall {
            since_ms: now_ms,
            buffer_bytes,
            promised_bytes,
            read_bytes: 0,
            ranking,
        };
        let stall = *self.stall.get_or_insert(starting_now(levels.ranking));

        let extensions = stall.read_bytes / margin_bytes;
        let timeout_ms = if is_urgent {
            OVERDUE_STALL_MS
        } else {
            (STALL_MS * (1 + extensions)).min(READING_STALL_MS)
        };

        // Counted separately: each new waiter buffers the start of its request, which would hide
        // the progress of the admitted ones.
        let freed_bytes = stall.buffer_bytes.saturating_sub(buffer_bytes);
        let arrived_bytes = stall.promised_bytes.saturating_sub(promised_bytes);

        if freed_bytes + arrived_bytes >= margin_bytes {
            self.stall = Some(starting_now(stall.ranking));
        } else if now_ms >= stall.since_ms + timeout_ms {
            // If further stalled clients take the freed memory, the others must not wait for each
            // of them in turn.
            let escalated_bytes = self
                .last_stall
                .filter(|(at_ms, _)| stall.since_ms < at_ms + STALL_MS)
                .map(|(_, bytes)| (4 * (bytes + margin_bytes)).min(buffer_bytes / 2));
            let bytes = escalated_bytes.unwrap_or(levels.excess_bytes());
            self.last_stall = Some((now_ms, bytes));
            self.begin(bytes, stall.ranking, margin_bytes);

            // Most of the increase spares the clients that it is meant to serve. A fast one may be
            // the largest of them, because much of its request arrives before a pause takes effect.
            // The rest is freed in any case, or waiting clients could keep all the memory.
            self.optional_bytes = escalated_bytes.map_or(0, |bytes| bytes / 4 * 3);

            // Closing a watcher may free no page. One stall must not close them all in turn.
            self.stall = Some(starting_now(Ranking::Buffers));
        }
    }

    /// Begins an eviction if the memory in use is above the level for closing.
    ///
    /// The watches of many connections share pages, so memory that an eviction has freed can stay
    /// resident. It is reused first. Only further growth therefore shows that more must be freed.
    pub(super) fn check_level(&mut self, levels: MemoryLevels, pool: PoolState) {
        let PoolState {
            now_ms, used_bytes, ..
        } = pool;
        self.lowest_used_bytes = self.lowest_used_bytes.min(used_bytes);

        // The connections that were just closed may have freed enough.
        if pool.awaits_report {
            return;
        }

        let close_level = levels.close_level(pool.freed_bytes);
        let level = close_level.max(self.lowest_used_bytes + levels.margin_bytes() / 4);
        let is_exhausted = levels.is_exhausted() && now_ms >= self.evicted_ms + RELEASE_MS;

        if (used_bytes > level || is_exhausted) && levels.reclaimable_bytes > 0 {
            self.begin(
                used_bytes.saturating_sub(level),
                levels.ranking,
                pool.margin_bytes,
            );
            self.lowest_used_bytes = used_bytes;
            self.evicted_ms = now_ms;
        }
    }

    fn begin(&mut self, excess_bytes: u64, ranking: Ranking, margin_bytes: u64) {
        if self.owed_bytes == 0 {
            self.ranking = ranking;
        }
        self.owed_bytes = self.owed_bytes.max(margin_bytes) + excess_bytes;
        self.optional_bytes = 0;
    }
}
