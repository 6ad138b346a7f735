//! The sequencer's settings.

use super::{LocalSessionConfig, MembersConfig};
use crate::prepare::PrepareConfig;
use falconer_wire::limits::{
    FORWARDED_BYTES_MAX, LARGE_STEP_NODES, PARKED_BYTES_MAX, PROPOSED_BYTES_MAX,
};
use falconer_zab::ZabConfig;
use falconer_zab::quorum::Ensemble;

/// Configuration of the sequencer.
#[derive(Clone, Debug)]
pub struct SequencerConfig {
    /// Identifies this run of the server (see `RecoveredLog::run`). Part of every origin.
    pub boot: u32,
    pub shards: usize,
    /// An event loop pause longer than this does not count toward session timeouts.
    pub tick_ms: u64,
    /// All client connections are closed after this long without a leader.
    pub leaderless_ms: u64,
    /// The zxid counter value at which the leader starts a new epoch.
    pub counter_max: u32,
    pub waiting: SequencerQueueLimits,
    /// Memory limit of the tree. Above it, writes that could grow the tree are rejected.
    pub tree_bytes_max: usize,
    /// Limit on the old and the new tree together, while one replaces the other.
    pub peak_bytes_max: usize,
    /// Number of changed nodes from which a transaction counts as large: see `pacing`.
    pub large_step_nodes: u64,
    /// Derive session passwords as ZooKeeper does, instead of using the connection's random bytes.
    pub zookeeper_passwords: bool,
    pub members: MembersConfig,
    pub local: LocalSessionConfig,
    pub prepare: PrepareConfig,
    pub reap: ReapConfig,
    pub zab: ZabConfig,
}

/// Leaves headroom for requests in flight when an epoch's counter runs out.
const COUNTER_MAX: u32 = u32::MAX - (1 << 20);

impl SequencerConfig {
    /// Returns the configuration of a standalone server in its first run.
    pub fn alone(server: u16, shards: usize) -> SequencerConfig {
        SequencerConfig {
            boot: 1,
            shards,
            tick_ms: 1000,
            leaderless_ms: 4000,
            counter_max: COUNTER_MAX,
            waiting: SequencerQueueLimits::default(),
            tree_bytes_max: usize::MAX,
            peak_bytes_max: usize::MAX,
            large_step_nodes: LARGE_STEP_NODES,
            zookeeper_passwords: false,
            members: MembersConfig::default(),
            local: LocalSessionConfig::default(),
            prepare: PrepareConfig::default(),
            reap: ReapConfig::default(),
            zab: ZabConfig::new(server, Ensemble::alone(server)),
        }
    }
}

/// Queue limits in bytes. When one is reached, the sequencer stops reading from the shards' rings.
#[derive(Clone, Copy, Debug)]
pub struct SequencerQueueLimits {
    /// Limit on batches that this leader has proposed but not committed.
    pub proposed_bytes_max: usize,
    /// Limit on requests that were forwarded to the leader and have not completed.
    pub forwarded_bytes_max: usize,
    /// Limit on requests that wait for a leader.
    pub parked_bytes_max: usize,
}

impl Default for SequencerQueueLimits {
    fn default() -> SequencerQueueLimits {
        SequencerQueueLimits {
            proposed_bytes_max: PROPOSED_BYTES_MAX,
            forwarded_bytes_max: FORWARDED_BYTES_MAX,
            parked_bytes_max: PARKED_BYTES_MAX,
        }
    }
}

/// Automatic deletion of container and TTL nodes (ZooKeeper's `znode.container.*`).
#[derive(Clone, Copy, Debug)]
pub struct ReapConfig {
    pub interval_ms: u64,
    /// Maximum deletions per minute.
    pub per_minute_max: usize,
    /// Age at which a container that never had a child is deleted; 0 for never.
    pub never_used_ms: i64,
}

impl Default for ReapConfig {
    fn default() -> ReapConfig {
        ReapConfig {
            interval_ms: 60_000,
            per_minute_max: 10_000,
            never_used_ms: 0,
        }
    }
}
