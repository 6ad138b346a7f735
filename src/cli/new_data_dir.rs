//! A data directory that begins with a tree from somewhere else: an import, a backup, one server of an ensemble that was lost. It
//! counts only once a server could start from it. Refuses directories that hold data.

use crate::limits::SEGMENT_BYTES;
use crate::log::disk::Errno;
use crate::log::recovery::{self, Format, RecoveryError, format_with_snapshot};
use crate::log::snapshot::{SnapshotFile, SnapshotPointer};
use crate::runtime::files::FileDisk;
use crate::runtime::hash_seed;
use crate::server::{LoadError, load_snapshot};
use crate::tree::snapshot::Walk;
use crate::tree::{Applied, State, Want};
use crate::wire::aligned::AlignedBuf;
use crate::wire::batch::{BatchBuilder, Position};
use crate::wire::txn::{Op, Origin, Txn};
use crate::wire::zxid::Zxid;

/// Epochs go on so far above the old ones. Clients may have seen later ones than the tree is from, and would be refused; and servers of
/// the old ensemble that come back by mistake refuse whoever has been here.
pub const EPOCH_JUMP: u32 = 4096;
const CHUNK_BYTES: usize = 1 << 20;

/// Who begins, and with what. Servers with the same cluster and position are one ensemble.
pub struct NewDataDir {
    pub server: u64,
    pub cluster: u128,
    pub position: Position,
    /// The first epoch comes after it.
    pub epoch: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum NewDataDirError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("writing the snapshot failed: {0}")]
    Disk(#[from] Errno),
    #[error("what was written cannot be served: {0}")]
    Load(#[from] LoadError),
    #[error("the system has no random numbers: {0}")]
    Random(#[from] getrandom::Error),
}

/// Makes the files of the log, which takes longest. Until [`NewDataDir::store`] is done the directory counts as empty.
pub fn prepare(disk: &FileDisk) -> Result<(), RecoveryError> {
    recovery::prepare(disk, SEGMENT_BYTES as u64)
}

/// Takes back what [`NewDataDir::store`] has written, sealed or not, before any server was started on it.
pub fn take_back(disk: &FileDisk) -> Result<(), NewDataDirError> {
    recovery::unformat(disk)?;
    Ok(prepare(disk)?)
}

/// Data that stands in its directory and does not count yet.
pub struct Stored {
    format: Format,
    epoch: u32,
    snapshot: SnapshotPointer,
}

impl Stored {
    /// From here on a server starts from it.
    pub fn seal(&self, disk: &FileDisk) -> Result<(), NewDataDirError> {
        Ok(format_with_snapshot(disk, &self.format, self.epoch, self.snapshot)?)
    }
}

impl NewDataDir {
    /// After [`prepare`]. `write` fills the snapshot, which is loaded once as a server would.
    pub fn store(
        &self,
        disk: &FileDisk,
        write: impl FnOnce(&mut SnapshotFile<&FileDisk>) -> Result<(), Errno>,
    ) -> Result<Stored, NewDataDirError> {
        let NewDataDir { server, cluster, position, epoch } = *self;
        let (segment_bytes, incarnation) = (SEGMENT_BYTES as u64, random()?);
        let format = Format { cluster, server, incarnation, segment_bytes, member: true, after_damage: false, founds: false };
        let mut file = SnapshotFile::create(disk, cluster, position)?;
        write(&mut file)?;
        let snapshot = file.finish()?;
        load_snapshot(&disk, &snapshot, cluster, hash_seed(), |_| ())?;
        Ok(Stored { format, epoch, snapshot })
    }

    /// [`prepare`], [`NewDataDir::store`] and [`Stored::seal`], with everything that the State holds.
    pub fn store_state(&self, disk: &FileDisk, state: &mut State) -> Result<(), NewDataDirError> {
        prepare(disk)?;
        let view = state.publish();
        let stored = self.store(disk, |file| {
            let (mut walk, mut chunk, mut more) = (Walk::new(view), Vec::new(), true);
            while more {
                chunk.clear();
                more = walk.write(CHUNK_BYTES, &mut chunk);
                file.push(&chunk)?;
            }
            Ok(())
        })?;
        stored.seal(disk)
    }
}

pub fn random() -> Result<u128, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}

/// One more step of the history, which nobody has asked for.
pub fn apply(state: &mut State, time_ms: i64, op: Op<'_>) {
    let mut builder = BatchBuilder::default();
    let txn = Txn { zxid: state.applied().next(), time_ms, session: 0, origin: Origin::default(), op };
    builder.push(&txn).expect("an empty batch takes any small transaction");
    let batch = builder.close(0, Zxid::ZERO, 0, AlignedBuf::with_capacity(0));
    batch.txns().for_each(|txn| state.apply(txn, &mut Applied::default(), Want::default()));
}
