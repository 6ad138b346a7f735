//! Classifies a data directory: formatted, empty, left by an interrupted format or takeover, or
//! missing its superblock.

use super::disk::{Disk, Errno};
use super::error::{RecoveryError, io};
use super::newest;
use super::segment::{LocalHeader, SegmentHeader, read_start, slot_of};
use super::snapshot;
use super::superblock::{self, Superblock, SuperblockError};
use falconer_wire::limits::BLOCK_BYTES;

/// Marker file that exists while formatting is in progress. It distinguishes an interrupted format
/// from foreign files.
pub(super) const FORMAT_MARKER: &str = "formatting";

/// Marks the directory of a shadow server. The file is empty until a switch writes data, and then
/// holds the attempt as a little-endian i64.
pub const TAKEOVER_MARKER: &str = "takeover";

/// Returns whether `name` is that of a superblock, a segment or a snapshot. Other files in the
/// directories belong to the operator.
pub fn is_data_file(name: &str) -> bool {
    superblock::FILES.contains(&name)
        || slot_of(name).is_some()
        || snapshot::zxid_of(name).is_some()
}

/// Returns whether the file belongs in the log directory, where it is written in whole blocks.
pub fn is_in_log_dir(name: &str) -> bool {
    slot_of(name).is_some() || name == newest::FILE_NAME
}

pub(super) fn read_superblock<D: Disk>(disk: &D) -> Result<(Superblock, usize), RecoveryError> {
    let path = disk.path(superblock::FILE_NAME);
    match Superblock::read(disk) {
        Ok(Some(found)) => Ok(found),
        Err(SuperblockError::Io(errno)) => Err(RecoveryError::Io {
            path,
            offset: 0,
            errno,
        }),
        Err(bad @ SuperblockError::Fork(_)) => Err(RecoveryError::Superblock { path, bad }),
        Err(bad @ SuperblockError::Version(_)) => Err(RecoveryError::Version { path, bad }),
        Ok(None) | Err(SuperblockError::Lost) => Err(without_superblock(disk)?),
    }
}

/// Classifies a directory without a superblock. Formatting writes it last, so a directory with no
/// sign of use is merely unformatted.
fn without_superblock<D: Disk>(disk: &D) -> Result<RecoveryError, RecoveryError> {
    let directory = disk.directory();
    let path = disk.path(superblock::FILE_NAME);
    if is_unsealed_takeover(disk)? {
        return Ok(RecoveryError::Unfinished { directory });
    }
    let names = disk
        .list()
        .map_err(|e| io(disk, superblock::FILE_NAME, 0, e))?;
    for name in names.iter().filter(|name| slot_of(name).is_some()) {
        if segment_was_used(disk, name).map_err(|e| io(disk, name, 0, e))? {
            return Ok(RecoveryError::Superblock {
                path,
                bad: SuperblockError::Lost,
            });
        }
    }
    let has_snapshot = names.iter().any(|name| snapshot::zxid_of(name).is_some());
    let unfinished = is_unfinished(disk).map_err(|e| io(disk, "", 0, e))?;
    Ok(match (has_snapshot, unfinished) {
        (false, _) => RecoveryError::Unformatted { directory },
        (true, true) => RecoveryError::Unfinished { directory },
        (true, false) => RecoveryError::Superblock {
            path,
            bad: SuperblockError::Lost,
        },
    })
}

fn segment_was_used<D: Disk>(disk: &D, name: &str) -> Result<bool, Errno> {
    let Some(blocks) = read_start(disk, name)? else {
        return Ok(false);
    };
    Ok(SegmentHeader::decode(&blocks[..BLOCK_BYTES]).is_some()
        || LocalHeader::decode(&blocks[BLOCK_BYTES..]).is_some())
}

/// Returns whether formatting was interrupted, with or without a snapshot.
pub(super) fn is_unfinished<D: Disk>(disk: &D) -> Result<bool, Errno> {
    Ok(disk.open(FORMAT_MARKER)?.is_some())
}

/// Returns whether the directory belongs to a takeover that has not sealed it. Its files may lack
/// acknowledged writes.
pub fn is_unsealed_takeover<D: Disk>(disk: &D) -> Result<bool, RecoveryError> {
    let is_marked = || Ok(disk.open(TAKEOVER_MARKER)?.is_some() && is_unfinished(disk)?);
    Ok(has_no_superblock(disk)
        && is_marked().map_err(|errno| io(disk, TAKEOVER_MARKER, 0, errno))?)
}

pub(super) fn has_no_superblock<D: Disk>(disk: &D) -> bool {
    matches!(
        Superblock::read(disk),
        Ok(None) | Err(SuperblockError::Lost)
    )
}
