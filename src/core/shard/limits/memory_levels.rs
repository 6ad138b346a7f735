//! The levels of memory in use at which the `memory_pool` acts. Two sets apply at once.
//!
//! * Those of the process are fractions of its own limit.
//! * Those of the host are the same fractions of what the clients hold plus what the host has
//!   available. They are the lower ones only if other programs take memory.
//!
//! Each set has its reserves, which clients keep whatever the memory in use is.

use super::eviction::Ranking;

/// What clients may hold however little memory the host has available. Other programs can take
/// any amount, so without this they could make the server useless.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HostReserves {
    /// For requests and responses.
    pub buffer_bytes: u64,
    pub watch_bytes: u64,
    /// For sockets, and as much again for sessions.
    pub socket_bytes: u64,
}

impl HostReserves {
    /// A kind of use that is within its reserve must not pay for the other. A client with a few
    /// megabytes of watches is larger than any of the slow readers that fill the memory.
    fn ranking(&self, usage: MemoryUse) -> Ranking {
        if falconer_wire::mutant!(WatchersPayForBuffers) {
            return Ranking::BuffersAndWatches;
        }

        let has_excess_buffers = usage.buffer_bytes > self.buffer_bytes;
        let has_excess_watches = usage.watch_bytes > self.watch_bytes;
        match (has_excess_buffers, has_excess_watches) {
            (true, false) => Ranking::Buffers,
            (false, true) => Ranking::Watches,
            _ => Ranking::BuffersAndWatches,
        }
    }
}

/// The memory of the process, and the part of it that the clients of all shards hold.
#[derive(Clone, Copy, Default)]
pub(super) struct MemoryUse {
    /// Includes `socket_bytes`.
    pub used_bytes: u64,
    /// Memory that becomes free without closing a connection.
    pub transient_bytes: u64,
    /// Includes `promised_bytes`, which are not yet in use.
    pub buffer_bytes: u64,
    pub promised_bytes: u64,
    pub watch_bytes: u64,
    pub socket_bytes: u64,
}

impl MemoryUse {
    pub(super) fn committed_bytes(&self) -> u64 {
        self.used_bytes + self.promised_bytes
    }

    /// Returns what the clients' buffers and watches have allocated.
    pub(super) fn held_bytes(&self) -> u64 {
        self.buffer_bytes - self.promised_bytes + self.watch_bytes
    }
}

/// One set of levels, and where a [`MemoryUse`] stands against them.
#[derive(Clone, Copy, Default)]
pub(super) struct MemoryLevels {
    usage: MemoryUse,
    /// The levels divide the `range_bytes` above `base_bytes`.
    base_bytes: u64,
    range_bytes: u64,
    buffer_reserve: u64,
    pub socket_reserve: u64,
    /// What clients hold beyond their reserves.
    pub reclaimable_bytes: u64,
    pub ranking: Ranking,
    /// How full the fullest reserve is.
    reserve_percent: u64,
}

impl MemoryLevels {
    /// Returns the levels within the limit of the process. Watches and buffers share one reserve.
    pub(super) fn of_process(
        usage: MemoryUse,
        memory_bytes: u64,
        frames_bytes: u64,
        reserves: HostReserves,
    ) -> MemoryLevels {
        let reserve = memory_bytes / 32;
        let counted_bytes = usage.watch_bytes + usage.buffer_bytes.saturating_sub(frames_bytes);
        MemoryLevels {
            usage,
            base_bytes: 0,
            range_bytes: memory_bytes,
            buffer_reserve: reserve + frames_bytes,
            socket_reserve: reserve,
            reclaimable_bytes: counted_bytes.saturating_sub(reserve),
            ranking: reserves.ranking(usage),
            reserve_percent: percent(counted_bytes.max(usage.socket_bytes), reserve),
        }
    }

    /// Returns the levels for a host that has no memory left once the process uses `ceiling_bytes`.
    ///
    /// They leave out the tree. Otherwise its size would decide how much of the available memory
    /// clients may use.
    pub(super) fn of_host(
        usage: MemoryUse,
        ceiling_bytes: u64,
        reserves: HostReserves,
    ) -> MemoryLevels {
        let client_bytes = usage.held_bytes() + usage.socket_bytes;
        let other_bytes = usage.used_bytes.saturating_sub(client_bytes);
        let range_bytes = ceiling_bytes
            .saturating_sub(other_bytes)
            .max(reserves.buffer_bytes + reserves.watch_bytes)
            .min(ceiling_bytes);

        let excess_buffers = usage.buffer_bytes.saturating_sub(reserves.buffer_bytes);
        let excess_watches = usage.watch_bytes.saturating_sub(reserves.watch_bytes);
        MemoryLevels {
            usage,
            base_bytes: ceiling_bytes - range_bytes,
            range_bytes,
            buffer_reserve: reserves.buffer_bytes,
            socket_reserve: reserves.socket_bytes,
            reclaimable_bytes: excess_buffers + excess_watches,
            ranking: reserves.ranking(usage),
            reserve_percent: percent(usage.buffer_bytes, reserves.buffer_bytes)
                .max(percent(usage.watch_bytes, reserves.watch_bytes))
                .max(percent(usage.socket_bytes, reserves.socket_bytes)),
        }
    }

    fn level(&self, sixty_fourths: u64) -> u64 {
        self.base_bytes + self.range_bytes / 64 * sixty_fourths
    }

    fn transient_bytes(&self) -> u64 {
        self.usage.transient_bytes.min(self.range_bytes / 64 * 5)
    }

    pub(super) fn pause_level(&self) -> u64 {
        self.level(52) + self.transient_bytes()
    }

    /// Memory that is on its way back, `freed_bytes`, raises this level as far as is safe.
    pub(super) fn close_level(&self, freed_bytes: u64) -> u64 {
        let level = self.level(56) + self.transient_bytes();
        level.max((level + freed_bytes).min(self.level(60)))
    }

    pub(super) fn is_ample(&self) -> bool {
        self.usage.committed_bytes() < self.level(48)
    }

    pub(super) fn is_short(&self) -> bool {
        self.usage.committed_bytes() >= self.pause_level()
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.usage.used_bytes >= self.level(61)
    }

    /// Returns what an eviction frees beyond the excess, so that the next is not due at once.
    pub(super) fn margin_bytes(&self) -> u64 {
        (self.range_bytes / 64).max(1)
    }

    /// Returns what buffers may take before they wait.
    pub(super) fn free_bytes(&self) -> u64 {
        self.free_below(self.pause_level(), self.usage.committed_bytes())
    }

    /// The same for overdue requests. One that crossed the close level could be selected as the
    /// largest.
    pub(super) fn overdue_free_bytes(&self) -> u64 {
        let level = self.close_level(0).saturating_sub(self.margin_bytes());
        let reserve = self.buffer_reserve + self.margin_bytes();
        level
            .saturating_sub(self.usage.committed_bytes())
            .max(reserve.saturating_sub(self.usage.buffer_bytes))
    }

    /// The same for output that cannot wait.
    pub(super) fn last_free_bytes(&self) -> u64 {
        self.free_below(self.level(61), self.usage.used_bytes)
    }

    /// The same for input that has already arrived. Its reserve exceeds that of overdue requests,
    /// or one could be closed as soon as it is admitted.
    pub(super) fn last_input_bytes(&self) -> u64 {
        let reserve = self.buffer_reserve + 2 * self.margin_bytes();
        let unused_reserve = reserve.saturating_sub(self.usage.buffer_bytes);
        self.last_free_bytes().max(unused_reserve)
    }

    pub(super) fn may_receive_ahead(&self) -> bool {
        self.free_below(self.level(48), self.usage.committed_bytes()) > 0
    }

    /// Returns what must be freed before buffers need not wait.
    pub(super) fn excess_bytes(&self) -> u64 {
        let above_level = self
            .usage
            .committed_bytes()
            .saturating_sub(self.pause_level());
        above_level.min(self.usage.buffer_bytes.saturating_sub(self.buffer_reserve))
    }

    /// Returns what clients hold, as a percentage of what they may hold before any is delayed.
    /// `passing_bytes` are in use, but will become free.
    pub(super) fn client_percent(&self, passing_bytes: u64) -> u64 {
        let usage = &self.usage;
        let client_bytes = usage.buffer_bytes + usage.watch_bytes + usage.socket_bytes;
        let passing_bytes = passing_bytes.max(self.transient_bytes());
        let lasting_bytes = usage.committed_bytes().saturating_sub(passing_bytes);

        let free_bytes = self.level(52).saturating_sub(lasting_bytes);
        percent(client_bytes, client_bytes + free_bytes).min(self.reserve_percent)
    }

    fn free_below(&self, level: u64, used_bytes: u64) -> u64 {
        let unused_reserve = self.buffer_reserve.saturating_sub(self.usage.buffer_bytes);
        level.saturating_sub(used_bytes).max(unused_reserve)
    }
}

fn percent(part: u64, whole: u64) -> u64 {
    part * 100 / whole.max(1)
}
