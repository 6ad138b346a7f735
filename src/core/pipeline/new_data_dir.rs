//! Initializes an empty data directory with an existing tree, from an import, a backup or a
//! surviving server.
//!
//! The directory counts as empty until it is sealed, which is possible only after its snapshot has
//! been loaded successfully.

use super::load::{LoadError, load_snapshot};
use falconer_log::disk::{Disk, Errno};
use falconer_log::recovery::{FormatOptions, RecoveryError, format_with_snapshot};
use falconer_log::snapshot::{SnapshotFile, SnapshotPointer};
use falconer_tree::TreeState;
use falconer_tree::snapshot::SnapshotEncoder;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{BatchBuilder, LogPosition};
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;

/// Gap between the old epoch and the new one. Clients may have seen later epochs than the tree's,
/// and would be rejected without it. It also makes old servers that return by mistake reject
/// clients of the new ensemble.
pub const EPOCH_JUMP: u32 = 4096;
const CHUNK_BYTES: usize = 1 << 20;
/// 2026-01-01, in minutes since 1970.
const FIRST_MINUTE: i64 = 29_453_760;
/// From 2028-01-01, this many minutes after [`FIRST_MINUTE`], the clock counts tens of minutes.
const SINGLE_MINUTES: i64 = 730 * 24 * 60;
/// A clock or an operator cannot raise the epoch beyond this, which leaves half of the positive
/// zxids for elections.
pub const REQUESTED_EPOCH_MAX: u32 = 1 << 30;

/// Returns the epoch at which a new history starts. `known` is the highest epoch that an earlier
/// history is known to have reached.
///
/// The clock orders the histories that have left no trace. It counts slowly enough to keep zxids
/// below 2^53 until 2047, because JavaScript and many JSON readers round larger numbers.
pub fn birth_epoch(known: u32, wall_ms: i64) -> u32 {
    let minutes = wall_ms / 60_000 - FIRST_MINUTE;
    let ticks = minutes.min(SINGLE_MINUTES) + (minutes - SINGLE_MINUTES).max(0) / 10;
    let clock = ticks.clamp(0, REQUESTED_EPOCH_MAX.into());
    known.max(clock as u32).saturating_add(EPOCH_JUMP)
}

/// Identity and starting position of a new data directory. Servers with the same cluster id and
/// position form one ensemble.
pub struct NewDataDir {
    pub server: u64,
    pub cluster: u128,
    pub position: LogPosition,
    /// The first leader's epoch will be higher than this.
    pub epoch: u32,
}

/// The properties of a new data directory that its peers need not share.
#[derive(Clone, Copy)]
pub struct LocalOptions {
    /// The disk id. It must be random.
    pub disk_id: u128,
    /// The size that was passed to [`falconer_log::recovery::prepare`].
    pub segment_bytes: u64,
    /// See [`TreeState::with_seed`].
    pub hash_seed: u64,
}

/// The reason why a snapshot could not be stored.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("cannot write the snapshot: {0}")]
    Disk(#[from] Errno),
    #[error("cannot load the snapshot that was written: {0}")]
    Load(#[from] LoadError),
}

/// A snapshot that has been written but is not yet referenced by the superblock.
pub struct UnsealedDataDir {
    pub format: FormatOptions,
    pub epoch: u32,
    pub snapshot: SnapshotPointer,
}

impl UnsealedDataDir {
    /// Writes the superblock, after which a server can start from the directory.
    pub fn seal<D: Disk>(&self, disk: &D) -> Result<(), RecoveryError> {
        format_with_snapshot(disk, &self.format, self.epoch, self.snapshot)
    }
}

impl NewDataDir {
    /// Writes the snapshot to a prepared directory with `write`, and verifies it by loading it as a
    /// server would.
    pub fn store_and_load<'d, D: Disk>(
        &self,
        disk: &'d D,
        local: LocalOptions,
        write: impl FnOnce(&mut SnapshotFile<&'d D>) -> Result<(), Errno>,
    ) -> Result<(UnsealedDataDir, TreeState), StoreError> {
        let NewDataDir {
            server,
            cluster,
            position,
            epoch,
        } = *self;
        let LocalOptions {
            disk_id,
            segment_bytes,
            hash_seed,
        } = local;
        let format = FormatOptions {
            cluster,
            server,
            disk_id,
            segment_bytes,
            member: true,
            after_damage: false,
            bootstraps: false,
        };
        let mut file = SnapshotFile::create(disk, cluster, position)?;
        write(&mut file)?;
        let snapshot = file.finish()?;
        let state = load_snapshot(disk, &snapshot, cluster, hash_seed, |_| ())?;
        Ok((
            UnsealedDataDir {
                format,
                epoch,
                snapshot,
            },
            state,
        ))
    }

    /// Runs [`NewDataDir::store_and_load`] with the contents of `state`.
    pub fn store_state<D: Disk>(
        &self,
        disk: &D,
        local: LocalOptions,
        state: &mut TreeState,
    ) -> Result<UnsealedDataDir, StoreError> {
        let view = state.publish();
        let (stored, _) = self.store_and_load(disk, local, |file| {
            let mut walk = SnapshotEncoder::new(view);
            let mut chunk = Vec::new();
            let mut more = true;
            while more {
                chunk.clear();
                more = walk.write(CHUNK_BYTES, &mut chunk);
                file.push(&chunk)?;
            }
            Ok(())
        })?;
        Ok(stored)
    }
}

/// Applies `op` to `state` as a transaction that belongs to no session.
pub fn apply(state: &mut TreeState, time_ms: i64, op: Op<'_>) {
    let mut builder = BatchBuilder::default();
    let txn = Txn {
        zxid: state.applied().next(),
        time_ms,
        session: 0,
        origin: Origin::default(),
        op,
    };
    builder
        .push(&txn)
        .expect("a small transaction fits in an empty batch");
    state.replay(&builder.close(0, Zxid::ZERO, 0, AlignedBuf::with_capacity(0)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_counts_once_however_many_histories_follow_each_other() {
        let wall_ms = (FIRST_MINUTE + 500_000) * 60_000;
        let first = birth_epoch(7, wall_ms);
        assert_eq!(first, 500_000 + EPOCH_JUMP);
        assert_eq!(birth_epoch(first, wall_ms), first + EPOCH_JUMP);
    }

    #[test]
    fn from_2028_the_clock_counts_tens_of_minutes() {
        let start_of_2028_ms = 1_830_297_600_000;
        let after = |minutes: i64| birth_epoch(0, start_of_2028_ms + minutes * 60_000);
        let first = 1_051_200 + EPOCH_JUMP;
        assert_eq!(
            [-1, 0, 9, 10].map(after),
            [first - 1, first, first, first + 1]
        );

        let july_2047_ms = 2_445_552_000_000;
        assert!(Zxid::new(birth_epoch(0, july_2047_ms), u32::MAX).0 < 1 << 53);
    }

    #[test]
    fn a_wrong_clock_neither_lowers_nor_exhausts_the_epochs() {
        assert_eq!(birth_epoch(7, 0), 7 + EPOCH_JUMP);
        assert_eq!(birth_epoch(7, i64::MAX), REQUESTED_EPOCH_MAX + EPOCH_JUMP);
    }
}
