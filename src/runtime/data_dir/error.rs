//! Why a data directory cannot be used, and what an operator can do about it.

use falconer_log::disk::{Errno, ErrorClass};
use std::io;
use std::path::{Path, PathBuf};

/// Reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("{}: {error}. {}", path.display(), io_remedy(error.raw_os_error().map_or(Errno::EIO, Errno)))]
    Io { path: PathBuf, error: io::Error },
    #[error(
        "{} is in use by process {pid}; stop that process first, or use another directory",
        path.display()
    )]
    Busy { path: PathBuf, pid: String },
    #[error(
        "{} is in the wrong directory: log files belong in {}, and the superblock and snapshots in \
         {}. Nothing was changed. Correct dataDir and dataLogDir, or move the files",
        path.display(), log_dir.display(), data_dir.display()
    )]
    Misplaced {
        path: PathBuf,
        data_dir: PathBuf,
        log_dir: PathBuf,
    },
}

/// Returns the remedy if `errno` is caused by how the files were set up, and not by the disk.
pub(crate) fn setup_remedy(errno: Errno) -> Option<&'static str> {
    match errno.0 {
        libc::EACCES | libc::EPERM => Some(
            "Give the server's user write access to the directory and its data files, with chown or chmod",
        ),
        libc::EROFS => Some("Mount the volume read-write, and check dmesg for disk errors"),
        libc::ELOOP | libc::EISDIR => Some(
            "Replace it with a regular file: a data file cannot be a symbolic link or a directory",
        ),
        libc::ENOENT | libc::ENOTDIR | libc::EEXIST => {
            Some("Check that the path names a directory and that its volume is mounted")
        }
        _ => None,
    }
}

/// Returns the next step after an operation on a data file has failed.
pub(crate) fn io_remedy(errno: Errno) -> &'static str {
    setup_remedy(errno).unwrap_or(match errno.class() {
        ErrorClass::Exhausted if errno.is_full() => "Free disk space",
        ErrorClass::Exhausted => "Raise the limits that `falconer doctor` shows",
        ErrorClass::Transient => "Try again",
        ErrorClass::Failed => "Check dmesg for disk errors",
    })
}

pub(super) fn io_error_at(path: &Path, error: io::Error) -> FilesError {
    FilesError::Io {
        path: path.to_path_buf(),
        error,
    }
}

pub(super) fn errno(error: io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno)
}
