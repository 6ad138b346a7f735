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

/// An event loop that has not run for this long was stalled. An idle one runs twice as often.
const STALL_MS: u64 = 1000;
/// A server that resumes may have to connect to its peers and follow a new leader before it renews.
const RENEWAL_AFTER_STALL_MS: u64 = LEASE_MS_MIN;
/// A step of an election, or the first grant after it, takes at most this long on the slowest
/// supported links.
pub(crate) const ELECTION_STEP_MS: u64 = 3000;

/// The start of a lease, in ms on the clock of the server that holds it. The leader can compare it
/// only with other starts from the same run of that server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct LeaseStart(pub u64);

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
    /// Until this time, clients are better off waiting for a renewal than moving to another server.
    /// No safety property depends on it.
    renewal_expected_ms: AtomicU64,
    sequencer_ran_ms: AtomicU64,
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

    pub(crate) fn renew(&self, start: LeaseStart) {
        self.renewed_ms.fetch_max(start.0, Ordering::Relaxed);
    }

    pub(crate) fn expects_renewal(&self, now_ms: u64) -> bool {
        now_ms < self.renewal_expected_ms.load(Ordering::Relaxed)
    }

    /// Records that a quorum is electing a leader, so that no other server can renew either.
    pub(crate) fn on_election(&self, now_ms: u64) {
        self.renewal_expected_ms
            .fetch_max(now_ms + ELECTION_STEP_MS, Ordering::Relaxed);
    }

    /// Records that an event loop runs. After a stall, the server has had no chance to renew yet.
    pub(crate) fn on_thread_ran(&self, last_ran_ms: u64, now_ms: u64) {
        if now_ms >= last_ran_ms + STALL_MS {
            self.renewal_expected_ms
                .fetch_max(now_ms + RENEWAL_AFTER_STALL_MS, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn on_sequencer_ran(&self, now_ms: u64) {
        let last_ran_ms = self.sequencer_ran_ms.load(Ordering::Relaxed);
        if now_ms != last_ran_ms {
            self.on_thread_ran(last_ran_ms, now_ms);
            self.sequencer_ran_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_sequencer_running(&self, now_ms: u64) -> bool {
        now_ms < self.sequencer_ran_ms.load(Ordering::Relaxed) + LEASE_MS_MIN
    }

    pub fn on_opened(&self, now_ms: u64) {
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
