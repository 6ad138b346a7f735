//! Derives the state from which replication starts from a recovered log.

use falconer_log::disk::Disk;
use falconer_log::recovery::{RecoveredLog, RecoveryError};
use falconer_zab::ZabStartState;
use falconer_zab::positions::Positions;
use std::sync::Arc;

/// Reads ZAB's initial state from stable storage. Batches not known to be committed are published
/// once an epoch is established.
pub fn read_start_state(
    disk: &impl Disk,
    recovered: &RecoveredLog,
) -> Result<ZabStartState, RecoveryError> {
    let pending = recovered.pending(disk, recovered.committed)?;
    Ok(ZabStartState {
        promise: recovered.promise(),
        positions: Positions::new(recovered.positions().iter().copied()),
        committed: recovered.committed,
        pending: pending.into_iter().map(Arc::new).collect(),
        snapshot: recovered.snapshot,
        disk_id: recovered.superblock.disk_id,
        after_damage: recovered.superblock.after_damage,
        bootstraps: recovered.superblock.bootstraps,
        corrupt_range: recovered.corrupt_range.clone(),
        seen: recovered.superblock.seen.to_vec(),
    })
}
