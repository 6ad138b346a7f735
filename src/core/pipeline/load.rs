//! Loads a `TreeState` from the data directory: a snapshot, then the log after it. Modifies no
//! file; the caller decides how much to replay.

use falconer_log::disk::Disk;
use falconer_log::recovery::{RecoveredLog, RecoveryError};
use falconer_log::snapshot::{self, SnapshotPointer};
use falconer_tree::TreeState;
use falconer_tree::snapshot::{SnapshotLoadError, SnapshotLoader};
use falconer_wire::zxid::Zxid;

/// An error while loading a `TreeState`.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("the snapshot is corrupt: {0}")]
    File(#[from] snapshot::SnapshotFileError),
    #[error("the snapshot does not match the one that was stored")]
    Other,
    #[error("the snapshot has valid checksums but malformed records: {0}")]
    Records(#[from] SnapshotLoadError),
}

/// Loads the `TreeState` up to zxid `until`. `seed`: see [`TreeState::with_seed`]. `report` is
/// called with the bytes read so far.
pub fn load_state<D: Disk>(
    disk: &D,
    recovered: &RecoveredLog,
    until: Zxid,
    seed: u64,
    report: impl Fn(u64),
) -> Result<TreeState, LoadError> {
    let mut state = if recovered.snapshot.is_some() {
        let mut loader = SnapshotLoader::with_seed(true, seed);
        recovered.load_snapshot(
            disk,
            |chunk| loader.push(chunk),
            |bytes, _total| report(bytes),
        )?;
        loader.finish()?
    } else {
        TreeState::with_seed(true, seed)
    };
    recovered.replay(
        disk,
        until,
        |batch| state.replay(batch),
        |bytes, _total| report(bytes),
    )?;
    Ok(state)
}

/// Loads the `TreeState` from a snapshot of this ensemble. `progress` is called as bytes are read.
pub fn load_snapshot<D: Disk>(
    disk: &D,
    pointer: &SnapshotPointer,
    cluster: u128,
    seed: u64,
    progress: impl FnMut(u64),
) -> Result<TreeState, LoadError> {
    Ok(read_snapshot(disk, pointer, cluster, seed, progress)?.finish()?)
}

/// Like [`load_snapshot`], but leaves it to the caller to link the nodes.
pub(super) fn read_snapshot<D: Disk>(
    disk: &D,
    pointer: &SnapshotPointer,
    cluster: u128,
    seed: u64,
    progress: impl FnMut(u64),
) -> Result<SnapshotLoader, LoadError> {
    let mut loader = SnapshotLoader::with_seed(true, seed);
    let read = snapshot::read(
        disk,
        &pointer.file_name(),
        cluster,
        |chunk| loader.push(chunk),
        progress,
    )?;
    if read == *pointer {
        Ok(loader)
    } else {
        Err(LoadError::Other)
    }
}
