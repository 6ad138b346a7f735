//! The memory of a modelled process: a fixed base, the tree, and each shard's buffers and watches.
//! Freed memory stays resident for a while, and no other part can use it meanwhile.

use super::client::PATH_BYTES;
use crate::SoloServer;
use falconer_core::shard::{HostReserves, MemoryMeter, Shard};
use falconer_core::watch;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub(super) const MEMORY_BYTES: u64 = 64 << 20;
pub(super) const BASE_BYTES: u64 = 6 << 20;
pub(super) const HOST_RESERVES: HostReserves = HostReserves {
    buffer_bytes: 5 << 20,
    watch_bytes: 5 << 20,
    socket_bytes: 3 << 20,
};
const RELEASE_MS: u64 = 100;

#[derive(Default)]
pub(super) struct ModelMemory {
    /// The size of each part at each recent step.
    recent: Mutex<VecDeque<(u64, Vec<usize>)>>,
    /// What another program takes of the same memory.
    neighbour_bytes: AtomicU64,
}

impl ModelMemory {
    pub(super) fn set_neighbour(&self, bytes: u64) {
        self.neighbour_bytes.store(bytes, Relaxed);
    }

    pub(super) fn record(&self, server: &SoloServer) {
        let mut parts = vec![server.pipeline.tree().memory().total_bytes];
        for shard in &server.shards {
            parts.extend([buffer_bytes(shard), watch_bytes(shard)]);
        }

        let mut recent = self.recent.lock().unwrap();
        recent.retain(|(at_ms, _)| server.now.ms < at_ms + RELEASE_MS);
        recent.push_back((server.now.ms, parts));
    }
}

impl MemoryMeter for ModelMemory {
    fn used_bytes(&self) -> u64 {
        let recent = self.recent.lock().unwrap();
        let part_count = recent.front().map_or(0, |(_, parts)| parts.len());
        let resident = |part: usize| recent.iter().map(|(_, parts)| parts[part]).max();
        BASE_BYTES + (0..part_count).filter_map(resident).sum::<usize>() as u64
    }

    fn ceiling_bytes(&self) -> u64 {
        MEMORY_BYTES - self.neighbour_bytes.load(Relaxed)
    }
}

fn buffer_bytes(shard: &Shard) -> usize {
    let sizes = shard.conns().map(|conn| conn.unparsed() + conn.queued());
    sizes.sum()
}

/// A free slot keeps its path's memory too, which shares a page with those of its neighbours.
fn watch_bytes(shard: &Shard) -> usize {
    shard.watches().slot_count() * watch::watch_bytes(PATH_BYTES)
}
