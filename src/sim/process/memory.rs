//! The memory of a simulated server whose host has little left for clients.

use falconer_core::shard::{HostReserves, MemoryMeter, Shard, SharedBudgets};
use falconer_wire::limits::FRAME_BYTES_MAX;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The limit of the process, which no run reaches.
const PROCESS_BYTES: u64 = 1 << 30;
/// The memory that belongs to no client.
const BASE_BYTES: u64 = 1 << 20;
/// The clients of a run hold only kilobytes. Their few sockets always fit.
const RESERVES: HostReserves = HostReserves {
    buffer_bytes: 2 << 10,
    watch_bytes: 256,
    socket_bytes: 1 << 20,
};

pub(crate) struct SmallPool {
    room_bytes: u64,
    held_bytes: AtomicU64,
    is_healed: AtomicBool,
}

impl SmallPool {
    /// The host has `room_bytes` for the buffers and watches of all shards.
    pub(super) fn new(room_bytes: u64) -> Arc<SmallPool> {
        Arc::new(SmallPool {
            room_bytes,
            held_bytes: AtomicU64::new(0),
            is_healed: AtomicBool::new(false),
        })
    }

    pub(super) fn budgets(self: Arc<Self>) -> Arc<SharedBudgets> {
        Arc::new(SharedBudgets::with_memory(
            PROCESS_BYTES,
            PROCESS_BYTES,
            FRAME_BYTES_MAX,
            RESERVES,
            self,
        ))
    }

    pub(super) fn measure<'a>(&self, shards: impl Iterator<Item = &'a Shard>) {
        let held = |shard: &Shard| {
            let buffers = shard.conns().map(|conn| conn.unparsed() + conn.queued());
            buffers.sum::<usize>() + shard.watches().memory_bytes()
        };
        self.held_bytes
            .store(shards.map(held).sum::<usize>() as u64, Relaxed);
    }

    /// Ends the shortage.
    pub(crate) fn heal(&self) {
        self.is_healed.store(true, Relaxed);
    }
}

impl MemoryMeter for SmallPool {
    fn used_bytes(&self) -> u64 {
        BASE_BYTES + self.held_bytes.load(Relaxed)
    }

    fn ceiling_bytes(&self) -> u64 {
        if self.is_healed.load(Relaxed) {
            PROCESS_BYTES
        } else {
            BASE_BYTES + self.room_bytes
        }
    }
}
