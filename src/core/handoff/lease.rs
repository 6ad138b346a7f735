//! A server's lease: its permission to respond to clients.
//!
//! A client that gets a response believes that its session is alive. A shard therefore responds only
//! for [`lease_ms`] after the server's last contact with the leader that a quorum has confirmed. The
//! leader expires the sessions of a silent server only after that time and their timeout
//! (`sequencer::session::deadlines`).
//!
//! The sequencer renews the lease (`sequencer::session::lease`), and each shard compares it with the
//! clock itself (`shard::session::lease`). It ends without any action of the sequencer, which may be
//! the thread that hangs. All times are on the server's monotonic clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Outlasts an election on slow disks and links, so that a leader change disconnects no client.
pub const LEASE_MS_MIN: u64 = 5000;

/// Returns the duration of the lease for a session. Every server must use the same rule, so it is
/// part of the peer protocol and has no setting.
pub fn lease_ms(session_timeout_ms: u64) -> u64 {
    (session_timeout_ms / 3).max(LEASE_MS_MIN)
}

/// The lease as the threads of one server share it.
#[derive(Default)]
pub struct ServerLease {
    renewed_ms: AtomicU64,
    /// When the server last began to accept clients.
    opened_ms: AtomicU64,
    /// When each shard last ran. A shard takes the lock only at startup.
    shards_ran_ms: Mutex<Vec<Arc<AtomicU64>>>,
}

impl ServerLease {
    /// Whether the server may respond to sessions with any timeout.
    pub fn is_current(&self, now_ms: u64) -> bool {
        let opened_ms = self.opened_ms.load(Ordering::Relaxed);
        now_ms < self.renewed_ms().max(opened_ms) + LEASE_MS_MIN
    }

    pub(crate) fn renewed_ms(&self) -> u64 {
        self.renewed_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn renew(&self, from_ms: u64) {
        self.renewed_ms.fetch_max(from_ms, Ordering::Relaxed);
    }

    pub(crate) fn on_opened(&self, now_ms: u64) {
        self.opened_ms.fetch_max(now_ms, Ordering::Relaxed);
    }

    /// Returns the cell in which a new shard records that it runs.
    pub(crate) fn add_shard(&self) -> Arc<AtomicU64> {
        let ran_ms = Arc::<AtomicU64>::default();
        let mut shards = self.shards_ran_ms.lock().expect("lock poisoned");
        shards.push(ran_ms.clone());
        ran_ms
    }

    /// Returns the latest time since which every shard has run.
    pub(crate) fn all_shards_ran_ms(&self, now_ms: u64) -> u64 {
        let shards = self.shards_ran_ms.lock().expect("lock poisoned");
        shards
            .iter()
            .map(|ran_ms| ran_ms.load(Ordering::Relaxed))
            .fold(now_ms, u64::min)
    }
}
