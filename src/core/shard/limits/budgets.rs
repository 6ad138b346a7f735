//! Server-wide budgets that all shards draw on, so that what a client may do does not depend on the
//! number of shards: the `memory_pool`, and the limits that an operator has set.
//!
//! Each shard publishes its usage once per loop iteration, and may use whatever the others leave. A
//! budget can therefore be exceeded by what the shards add within one iteration. Usage is published
//! in steps of [`SMALL_SHARE`], so ordinary requests write no shared memory.

use super::bounds::ShardLimits;
use super::memory_gate::MemoryGate;
use super::memory_levels::HostReserves;
use super::memory_meter::MemoryMeter;
use super::memory_pool::{Grant, MemoryPool, MemoryReading, ShardMemory};
use super::memory_waiters::MemoryWaiters;
use falconer_tree::id_map::IdMap;
use falconer_wire::limits::SMALL_SHARE;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

/// The usage of all shards of one server.
#[derive(Default)]
pub struct SharedBudgets {
    unparsed: SharedUsage,
    queued: SharedUsage,
    watches: SharedUsage,
    sessions: Mutex<SessionUsage>,
    memory: MemoryGate,
    pool: Mutex<MemoryPool>,
}

impl SharedBudgets {
    /// Creates the budgets of a server with `memory_bytes`. Large requests and responses may take
    /// the process up to `process_bytes`.
    pub fn with_memory(
        memory_bytes: u64,
        process_bytes: u64,
        frame_bytes_max: usize,
        host_reserves: HostReserves,
        meter: Arc<dyn MemoryMeter>,
    ) -> SharedBudgets {
        SharedBudgets {
            memory: MemoryGate::new(process_bytes, meter),
            pool: Mutex::new(MemoryPool::new(
                memory_bytes,
                frame_bytes_max as u64,
                host_reserves,
            )),
            ..SharedBudgets::default()
        }
    }

    /// Returns the memory that the shards would take back from their clients for the tree, or have
    /// taken back while the process still holds it.
    pub fn reclaimable_bytes(&self, now_ms: u64) -> u64 {
        self.pool
            .lock()
            .expect("lock poisoned")
            .bytes_for_tree(now_ms)
    }

    /// Returns what clients hold, as a percentage of what they may hold before any is delayed.
    pub fn client_percent(&self) -> u64 {
        self.pool.lock().expect("lock poisoned").client_percent()
    }

    pub(crate) fn sessions(&self) -> MutexGuard<'_, SessionUsage> {
        self.sessions.lock().expect("lock poisoned")
    }
}

#[derive(Default)]
struct SharedUsage {
    bytes: AtomicU64,
    /// Shards that contribute to `bytes`.
    shards: AtomicU64,
}

/// One shard's view of one budget.
pub(crate) struct Budget {
    pub total: u64,
    published: u64,
    pub elsewhere: u64,
    other_shards: u64,
}

impl Budget {
    fn new(total: usize) -> Budget {
        Budget {
            total: total as u64,
            published: 0,
            elsewhere: 0,
            other_shards: 0,
        }
    }

    /// Publishes this shard's usage and reads that of the others. Returns whether theirs has
    /// changed.
    fn exchange(&mut self, shared: &SharedUsage, own: u64) -> bool {
        let own = own / SMALL_SHARE * SMALL_SHARE;
        if own != self.published {
            // A decrease wraps around, which still yields the correct sum.
            shared
                .bytes
                .fetch_add(own.wrapping_sub(self.published), Relaxed);
            shared.shards.fetch_add(
                u64::from(own > 0).wrapping_sub(u64::from(self.published > 0)),
                Relaxed,
            );
            self.published = own;
        }
        let before = self.elsewhere;
        self.elsewhere = shared.bytes.load(Relaxed) - own;
        self.other_shards = shared.shards.load(Relaxed) - u64::from(own > 0);
        self.elsewhere != before
    }

    /// Returns what the other shards leave of the budget.
    pub(crate) fn available(&self) -> u64 {
        self.total.saturating_sub(self.elsewhere)
    }

    /// Returns what this shard may keep if the server must close connections to get down to
    /// `target`. A shard below an even share among those that use the budget closes none, so that
    /// its clients do not pay for those of another.
    pub(crate) fn retained(&self, target: u64) -> u64 {
        target
            .saturating_sub(self.elsewhere)
            .max(target / (self.other_shards + 1))
    }
}

/// One shard's view of the budgets for memory.
pub(crate) struct ShardBudgets {
    shared: Arc<SharedBudgets>,
    pub unparsed: Budget,
    pub queued: Budget,
    pub watches: Budget,
    pub waiters: MemoryWaiters,
    grant: Grant,
    /// The usage of this shard and of the others at the last report to the pool.
    reported: ShardMemory,
    reported_elsewhere: u64,
    /// The size of the batches applied since then, by which the tree may have grown.
    applied_bytes: u64,
}

impl ShardBudgets {
    /// `totals` are the limits of the whole server.
    pub(crate) fn new(shared: Arc<SharedBudgets>, totals: &ShardLimits) -> ShardBudgets {
        let [unparsed, queued, watches] = [
            totals.unparsed_bytes_max,
            totals.queued_bytes_max,
            totals.watch_bytes_max,
        ]
        .map(Budget::new);
        ShardBudgets {
            shared,
            unparsed,
            queued,
            watches,
            waiters: MemoryWaiters::default(),
            grant: Grant::IDLE,
            reported: ShardMemory::default(),
            reported_elsewhere: 0,
            applied_bytes: 0,
        }
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, MemoryPool> {
        self.shared.pool.lock().expect("lock poisoned")
    }

    pub(crate) fn grant(&self) -> &Grant {
        &self.grant
    }

    pub(crate) fn on_applied(&mut self, batch_bytes: usize) {
        self.applied_bytes += batch_bytes as u64;
    }

    /// Measuring the process takes system calls, so a shard does it only if much may have changed.
    #[inline]
    pub(crate) fn has_grant_expired(
        &self,
        buffer_bytes: u64,
        watch_bytes: u64,
        now_ms: u64,
    ) -> bool {
        let changed_bytes = buffer_bytes.abs_diff(self.reported.buffer_bytes)
            + watch_bytes.abs_diff(self.reported.watch_bytes)
            + self.used_elsewhere().abs_diff(self.reported_elsewhere)
            + self.applied_bytes;
        now_ms >= self.grant.until_ms || changed_bytes >= self.grant.step_bytes.max(SMALL_SHARE)
    }

    /// A shard without connections has nothing to report once the pool knows that.
    pub(crate) fn needs_grant(&self, own: ShardMemory) -> bool {
        own.connections > 0 || own != self.reported
    }

    /// Measures the process, and renews this shard's grant.
    #[cold]
    pub(crate) fn report(&mut self, shard: u16, own: ShardMemory, pinned_bytes: u64, now_ms: u64) {
        let gate = self.memory();
        let reading = MemoryReading {
            now_ms,
            resident_bytes: gate.meter().used_bytes(),
            ceiling_bytes: gate.meter().ceiling_bytes(),
            pinned_bytes,
            has_large_copies: gate.is_in_use(now_ms),
        };
        let grant = self.pool().report(shard, own, reading);

        self.grant = if own.connections == 0 {
            Grant::IDLE
        } else {
            grant
        };
        self.reported = own;
        self.reported_elsewhere = self.used_elsewhere();
        self.applied_bytes = 0;
    }

    pub(crate) fn assert_invariants(&self, shard: u16) {
        self.pool().assert_invariants(shard, self.reported);
    }

    fn used_elsewhere(&self) -> u64 {
        self.buffered_elsewhere() + self.watches.elsewhere
    }

    pub(crate) fn memory(&self) -> &MemoryGate {
        &self.shared.memory
    }

    /// Returns the requests and responses that the other shards hold.
    pub(crate) fn buffered_elsewhere(&self) -> u64 {
        self.unparsed.elsewhere + self.queued.elsewhere
    }

    /// Publishes this shard's usage. Returns whether that of the other shards has changed.
    pub(crate) fn exchange(
        &mut self,
        unparsed_bytes: u64,
        queued_bytes: u64,
        watch_bytes: u64,
    ) -> bool {
        self.unparsed
            .exchange(&self.shared.unparsed, unparsed_bytes)
            | self.queued.exchange(&self.shared.queued, queued_bytes)
            | self.watches.exchange(&self.shared.watches, watch_bytes)
    }
}

/// The sessions of this server's clients: their number per address, and the memory of their large
/// identities. A session counts once, for the address that attached to it last.
#[derive(Default)]
pub(crate) struct SessionUsage {
    addresses: IdMap<i64, IpAddr>,
    /// Entries of `addresses`, plus sessions that are being created. None is 0.
    counts: BTreeMap<IpAddr, usize>,
    identity_bytes: IdMap<i64, u64>,
    total_identity_bytes: u64,
}

impl SessionUsage {
    pub(crate) fn count(&self, address: IpAddr) -> usize {
        self.counts.get(&address).copied().unwrap_or(0)
    }

    pub(crate) fn increment(&mut self, address: IpAddr) {
        *self.counts.entry(address).or_default() += 1;
    }

    pub(crate) fn decrement(&mut self, address: IpAddr) {
        let count = self
            .counts
            .get_mut(&address)
            .expect("every session is counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&address);
        }
    }

    pub(crate) fn insert(&mut self, session: i64, address: IpAddr) {
        self.increment(address);
        if let Some(previous) = self.addresses.insert(session, address) {
            self.decrement(previous);
        }
    }

    pub(crate) fn remove(&mut self, session: i64) {
        if let Some(address) = self.addresses.remove(&session) {
            self.decrement(address);
        }
        self.total_identity_bytes -= self.identity_bytes.remove(&session).unwrap_or(0);
    }

    /// Counts the largest identities that a session has had. The sequencer may still hold those of
    /// an earlier connection.
    pub(crate) fn count_identities(&mut self, session: i64, bytes: u64) {
        // Nothing would remove the entry of a session that is not attached.
        if !self.addresses.contains_key(&session) {
            return;
        }

        let counted = self.identity_bytes.entry(session).or_default();
        let growth = bytes.saturating_sub(*counted);
        *counted += growth;
        self.total_identity_bytes += growth;
    }

    pub(crate) fn identity_bytes(&self) -> u64 {
        self.total_identity_bytes
    }

    /// Returns the number of sessions that are being created.
    pub(crate) fn creating(&self) -> usize {
        self.counts.values().sum::<usize>() - self.addresses.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn identities_count_until_their_session_ends() {
        let mut sessions = SessionUsage::default();
        sessions.insert(1, [127, 0, 0, 1].into());
        for (session, bytes) in [(1, 100), (1, 500), (1, 200), (2, 900)] {
            sessions.count_identities(session, bytes);
        }
        assert_eq!(sessions.identity_bytes(), 500);

        sessions.remove(1);
        assert_eq!(sessions.identity_bytes(), 0);
    }

    #[test]
    fn a_shard_may_use_what_the_others_leave() {
        let shared = SharedUsage::default();
        let mut shards: Vec<Budget> = (0..64).map(|_| Budget::new(64 << 20)).collect();
        assert!(
            shards
                .iter_mut()
                .all(|shard| !shard.exchange(&shared, SMALL_SHARE - 1))
        );
        assert_eq!(
            (shards[0].available(), shards[0].retained(64 * MIB)),
            (64 * MIB, 64 * MIB)
        );

        shards[0].exchange(&shared, 60 * MIB);
        assert!(shards[1].exchange(&shared, 6 * MIB) && shards[0].exchange(&shared, 60 * MIB));
        assert_eq!(
            [0, 1].map(|shard| shards[shard].available()),
            [58 * MIB, 4 * MIB]
        );
        assert_eq!(
            [0, 1].map(|shard| shards[shard].retained(64 * MIB)),
            [58 * MIB, 32 * MIB],
            "only the larger user closes connections"
        );

        shards[0].exchange(&shared, 0);
        shards[1].exchange(&shared, 6 * MIB);
        assert_eq!(
            (shards[1].available(), shards[1].other_shards),
            (64 * MIB, 0)
        );
    }
}
