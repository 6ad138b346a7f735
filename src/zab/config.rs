//! The inputs that the replication state machine starts from: its settings, and the state recovered
//! from disk.

use super::replication::positions::Positions;
use super::replication::relay::RELAY_SEATS;
use super::voting::priority::DEFAULT_PRIORITY;
use super::voting::quorum::Ensemble;
use falconer_log::repair::CorruptRange;
use falconer_log::snapshot::SnapshotPointer;
use falconer_log::{AckWatermark, EpochPromise};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::data_format;
use falconer_wire::limits::{DISK_LAG_BYTES_MAX, PEER_WINDOW_BYTES};
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// Configuration of the replication state machine.
#[derive(Clone, Debug)]
pub struct ZabConfig {
    pub server: u16,
    /// The newest data format that this server moves the ensemble to as its leader.
    pub version: u16,
    /// The last membership known to be committed, or else the static configuration.
    pub ensemble: Ensemble,
    /// The zxid of that membership; 0 for the static configuration.
    pub ensemble_since: Zxid,
    /// The minimum time that a follower waits for its leader, or a leader for a quorum, before
    /// starting an election.
    pub election_timeout_ms: u64,
    /// Maximum interval between heartbeats. Well below `election_timeout_ms`.
    pub heartbeat_ms: u64,
    /// A leader steps down if a write takes this long to become durable while the other disks are
    /// much faster, or if more than `disk_lag_bytes_max` bytes are not durable yet.
    pub disk_stall_ms: u64,
    pub disk_lag_bytes_max: usize,
    /// Unacknowledged bytes per peer, above which it is served from the log on disk.
    pub peer_window_bytes: usize,
    /// `initLimit`. A learner is reconnected if catching up makes no progress for this long. An
    /// observer avoids a failed relay for as long, and no campaign waits longer for votes.
    pub join_stall_ms: u64,
    /// `syncLimit`. A synced learner is disconnected if it acknowledges nothing for this long, and
    /// no peer may be silent for longer.
    pub ack_stall_ms: u64,
    /// Interval at which acknowledgement watermarks are persisted.
    pub persist_watermarks_ms: u64,
    /// Whether this server relays batches to observers and, as an observer, replicates from a
    /// relay.
    pub relays: bool,
    /// Observers per relay, as long as other relays are available.
    pub relay_seats: usize,
    /// How long an empty server waits for an existing ensemble to dial it before it bootstraps a
    /// new one.
    pub bootstrap_delay_ms: u64,
    /// After a restart, vote only once enough peers have been heard to reveal that the disk is an
    /// old copy.
    pub rollback_protection: bool,
    /// If the log may be a copy, the file that the operator creates to use it all the same. This
    /// start then has rollback protection.
    pub accept_copy_path: Option<String>,
    /// Whether an empty disk that replaces lost files has those files in a quarantine directory.
    pub has_quarantine: bool,
    /// `replication.leader_priority`.
    pub priority: u32,
    /// Seeds the election timer jitter. Differs at every start.
    pub seed: u64,
}

impl ZabConfig {
    /// Returns a configuration with timeouts for a local network.
    pub fn new(server: u16, ensemble: Ensemble) -> ZabConfig {
        ZabConfig {
            server,
            version: data_format::DEFAULT,
            ensemble,
            ensemble_since: Zxid::ZERO,
            election_timeout_ms: 300,
            heartbeat_ms: 50,
            disk_stall_ms: 1000,
            disk_lag_bytes_max: DISK_LAG_BYTES_MAX,
            peer_window_bytes: PEER_WINDOW_BYTES,
            join_stall_ms: 20_000,
            ack_stall_ms: 10_000,
            persist_watermarks_ms: 10_000,
            relays: false,
            relay_seats: RELAY_SEATS,
            bootstrap_delay_ms: 0,
            rollback_protection: false,
            accept_copy_path: None,
            has_quarantine: true,
            priority: DEFAULT_PRIORITY,
            seed: u64::from(server),
        }
    }
}

/// The durable state recovered at startup.
pub struct ZabStartState {
    pub promise: EpochPromise,
    /// The end position of every batch in the log, starting with the log's base.
    pub positions: Positions,
    /// The last zxid known to be committed. The tree is loaded up to it.
    pub committed: Zxid,
    /// The batches in the log after `committed`.
    pub pending: Vec<Arc<Batch>>,
    /// The newest usable snapshot.
    pub snapshot: Option<SnapshotPointer>,
    /// The disk id. A replacement disk has a different one and none of this disk's promises.
    pub disk_id: u128,
    /// The disk replaces a corrupt one, so a history exists even if the log is empty.
    pub after_damage: bool,
    /// An operator has declared the ensemble new, so a majority may bootstrap it.
    pub bootstraps: bool,
    /// A corrupt range, recorded before the last shutdown. It must be repaired before the server
    /// reports its log to a peer.
    pub corrupt_range: Option<CorruptRange>,
    /// The persisted acknowledgement watermarks.
    pub seen: Vec<AckWatermark>,
}

impl ZabStartState {
    /// Returns the state of a member with an empty log.
    pub fn fresh(cluster: u128) -> ZabStartState {
        let promise = EpochPromise {
            epoch: 0,
            to: 0,
            cluster,
            member: true,
            version: data_format::FIRST,
        };
        let positions = Positions::new([LogPosition::default()]);
        let pending = Vec::new();
        let disk_id = cluster;
        let after_damage = false;
        let bootstraps = false;
        let corrupt_range = None;
        let seen = Vec::new();
        ZabStartState {
            promise,
            positions,
            committed: Zxid::ZERO,
            pending,
            snapshot: None,
            disk_id,
            after_damage,
            bootstraps,
            corrupt_range,
            seen,
        }
    }
}
