//! The errors of opening and writing a data directory.

use super::disk::{Disk, Errno};
use super::scan::{ScanFault, ScanFaultKind};
use super::segment::{SLOTS_AT_FORMAT, file_name};
use super::snapshot::SnapshotFileError;
use super::superblock::SuperblockError;
use falconer_wire::batch::BatchError;
use falconer_wire::shell::quote;
use falconer_wire::zxid::Zxid;

/// The reason why the data directory cannot be used. Nothing has been modified.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("{directory} contains no data")]
    Unformatted { directory: String },
    #[error(
        "an import, a restore or a takeover into {directory} was interrupted: run it again. \
         Nothing was changed. For a takeover, start `falconer takeover shadow`, which finds out \
         whether ZooKeeper or Falconer has the current data"
    )]
    Unfinished { directory: String },
    #[error("{directory} already contains data. To replace it, move its files away first")]
    Formatted { directory: String },
    #[error("{path}: {bad}, but a log or snapshots exist")]
    Superblock { path: String, bad: SuperblockError },
    #[error("{path}: I/O error at byte {offset}: {errno}{}", space_needed(*errno))]
    Io {
        path: String,
        offset: u64,
        errno: Errno,
    },
    #[error("{path} belongs to {what}")]
    Foreign { path: String, what: &'static str },
    #[error("{path}: {bad}")]
    Version { path: String, bad: SuperblockError },
    #[error("{path}: written by a newer version")]
    Newer { path: String },
    #[error("{0}")]
    Corrupt(LogCorruption),
    #[error("{path}: {bad}, and the log does not reach back far enough to recover without it")]
    Snapshot {
        path: String,
        bad: SnapshotFileError,
    },
}

fn space_needed(errno: Errno) -> String {
    let mib = (SLOTS_AT_FORMAT as usize * falconer_wire::limits::SEGMENT_BYTES) >> 20;
    if errno.is_full() {
        format!(". An empty log takes {mib} MiB, and more as it grows")
    } else {
        String::new()
    }
}

impl RecoveryError {
    /// Returns a description if the error is corruption, which means that the disk works and peers
    /// may still have the data.
    pub fn damage(&self) -> Option<String> {
        match self {
            RecoveryError::Corrupt(LogCorruption {
                path,
                offset,
                after,
                why,
                ..
            }) => Some(format!(
                "{path}: corrupt at byte {offset}, after zxid {after}: {why}"
            )),
            RecoveryError::Superblock {
                bad: SuperblockError::Lost | SuperblockError::Fork(_),
                ..
            } => Some(self.to_string()),
            RecoveryError::Snapshot { bad, .. } if !matches!(bad, SnapshotFileError::Io(_)) => {
                Some(self.to_string())
            }
            _ => None,
        }
    }
}

/// The location and cause of corruption in durable data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogCorruption {
    pub slot: u32,
    pub path: String,
    pub directory: String,
    pub offset: u64,
    /// The last zxid before the corruption.
    pub after: Zxid,
    pub why: &'static str,
}

impl std::fmt::Display for LogCorruption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let LogCorruption {
            path,
            offset,
            after,
            why,
            directory,
            ..
        } = self;
        write!(
            f,
            "{path}: corrupt at byte {offset}, after zxid {after}: {why}. Nothing was changed. "
        )?;
        let log_dir = path
            .rsplit_once('/')
            .map(|(parent, _)| parent)
            .filter(|parent| parent != directory);
        let log_dir = log_dir.map_or(String::new(), |log_dir| {
            format!(" --log-dir {}", quote(log_dir))
        });
        let directory = quote(directory);
        write!(
            f,
            "`falconer recover --data-dir {directory}{log_dir} --show` reports the data that would \
             be lost by discarding the corrupt part"
        )
    }
}

/// A failed disk operation. The process exits with the corresponding exit code.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot write {file} at byte {offset}: {errno}")]
pub struct DiskFailure {
    pub file: String,
    pub offset: u64,
    pub errno: Errno,
}

pub(super) fn io<D: Disk>(disk: &D, name: &str, offset: u64, errno: Errno) -> RecoveryError {
    RecoveryError::Io {
        path: disk.path(name),
        offset,
        errno,
    }
}

pub(super) fn corrupt<D: Disk>(
    disk: &D,
    slot: u32,
    offset: u64,
    after: Zxid,
    why: &'static str,
) -> RecoveryError {
    let path = disk.path(&file_name(slot));
    RecoveryError::Corrupt(LogCorruption {
        slot,
        path,
        directory: disk.directory(),
        offset,
        after,
        why,
    })
}

/// Converts a scan fault into a recovery error.
pub(super) fn to_recovery_error<D: Disk>(
    disk: &D,
    slot: u32,
    after: Zxid,
    fault: ScanFault,
) -> RecoveryError {
    let path = disk.path(&file_name(slot));
    match fault.kind {
        ScanFaultKind::Io(errno) => RecoveryError::Io {
            path,
            offset: fault.offset,
            errno,
        },
        ScanFaultKind::Batch(BatchError::Format(_)) => RecoveryError::Newer { path },
        ScanFaultKind::Batch(_) => corrupt(
            disk,
            slot,
            fault.offset,
            after,
            "a batch with a valid checksum is malformed",
        ),
        ScanFaultKind::Inconsistent(why) => corrupt(disk, slot, fault.offset, after, why),
    }
}
