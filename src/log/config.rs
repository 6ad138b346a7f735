//! The settings of the log.

/// Tunable settings of the log. The segment size is not among them; it is fixed when the directory
/// is formatted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// Minimum number of segment files. More are created on demand. Surplus segments retain older
    /// history.
    pub slots: u32,
    /// Maximum number of segment files when retaining batches for lagging peers. A large snapshot
    /// raises it. See `Journal::retain`.
    pub slots_for_peers: u32,
    /// Maximum number of segment files when retaining the log back to the previous snapshot, the
    /// fallback if the newest is unreadable.
    pub slots_for_fallback: u32,
    /// Bytes of a new segment zero-filled per job. A promise waits for at most one job.
    pub prepare_bytes: u64,
    /// Maximum size of a write that groups queued batches. The default takes a disk a few
    /// milliseconds.
    pub write_bytes_max: u64,
    /// Logged payload after which a snapshot is due. Half to all of the last snapshot's size
    /// applies instead if that is larger. Twice the growth of the tree does not count.
    pub snapshot_payload_bytes: u64,
    /// Logged payload after which a snapshot is due, whatever the size of the tree.
    pub payload_bytes_max: u64,
    /// Number of transactions after which a snapshot is also due, if snapshots are small or smaller
    /// than the logged payload.
    pub snapshot_txns: u64,
    /// Each snapshot is due up to this many percent before the three thresholds above, at random.
    pub early_percent_max: u64,
    /// Multiplies the thresholds that derive from `snapshot_payload_bytes` and the last snapshot, as
    /// far as the log may grow.
    pub spacing: u64,
    /// Number of complete snapshots to keep, at least 1.
    pub snapshots_retained: usize,
    /// Idle time after which a mark is written to record that the last batch is durable.
    pub mark_idle_ms: u64,
    /// Delay before retrying an operation that failed because the disk was full.
    pub retry_ms: u64,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            slots: 4,
            slots_for_peers: 8,
            slots_for_fallback: 0,
            prepare_bytes: 512 << 10,
            write_bytes_max: 1 << 20,
            snapshot_payload_bytes: 64 << 20,
            payload_bytes_max: u64::MAX,
            snapshot_txns: 1_000_000,
            early_percent_max: 0,
            spacing: 1,
            snapshots_retained: 3,
            mark_idle_ms: 5,
            retry_ms: 2_000,
        }
    }
}
