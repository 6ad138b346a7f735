//! Writes a [`NewDataDir`] to real directories. A command that fails or is interrupted leaves no
//! snapshot behind.

use crate::storage::private_files::Unfinished;
use falconer_core::pipeline::new_data_dir::{
    LocalOptions, NewDataDir, StoreError, UnsealedDataDir,
};
use falconer_log::initial::discard_unsealed_takeover;
use falconer_log::recovery::{self, RecoveryError};
use falconer_log::snapshot;
use falconer_runtime::data_dir::FileDisk;
use falconer_runtime::hash_seed;
use falconer_tree::TreeState;
use falconer_wire::limits::SEGMENT_BYTES;
use falconer_wire::zxid::Zxid;

#[derive(Debug, thiserror::Error)]
pub(crate) enum NewDataDirError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot generate random bytes: {0}")]
    Random(#[from] getrandom::Error),
    #[error("cannot handle signals: {0}")]
    Signals(std::io::Error),
}

/// Preallocates the log segments, which is the slowest step. The directory still counts as empty.
pub(crate) fn prepare(disk: &FileDisk) -> Result<(), RecoveryError> {
    recovery::prepare(disk, SEGMENT_BYTES as u64)
}

pub(crate) fn local_options() -> Result<LocalOptions, getrandom::Error> {
    Ok(LocalOptions {
        disk_id: random()?,
        segment_bytes: SEGMENT_BYTES as u64,
        hash_seed: hash_seed(),
    })
}

/// Prepares the directory, calls `store` to write the snapshot at `zxid`, and seals the directory.
/// Returns the other result of `store`.
pub(crate) fn create_with<T>(
    disk: &FileDisk,
    zxid: Zxid,
    store: impl FnOnce() -> Result<(UnsealedDataDir, T), NewDataDirError>,
) -> Result<T, NewDataDirError> {
    discard_unsealed_takeover(disk)?;
    prepare(disk)?;
    let (snapshot, ()) =
        Unfinished::create(disk.dirs().0.join(snapshot::file_name(zxid)), |_| Ok(()))
            .map_err(NewDataDirError::Signals)?;
    let (stored, result) = store()?;
    snapshot.finish(|_| stored.seal(disk))?;
    Ok(result)
}

/// Creates the directory with the contents of `state`.
pub(crate) fn create(
    disk: &FileDisk,
    new: &NewDataDir,
    state: &mut TreeState,
) -> Result<(), NewDataDirError> {
    create_with(disk, new.position.zxid, || {
        Ok((new.store_state(disk, local_options()?, state)?, ()))
    })
}

pub(crate) fn random() -> Result<u128, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}
