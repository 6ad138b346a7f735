//! The checks of a directory before it is used: the place of its files, its lock, and O_DIRECT.

use super::directory::Directory;
use super::error::{FilesError, io_error_at};
use falconer_log::disk::Errno;
use falconer_log::{segment, superblock};
use falconer_wire::aligned::AlignedBuf;
use rustix::fs::OFlags;
use std::fs::{File, TryLockError};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;

pub(super) const LOCK: &str = "lock";
pub(super) const PROBE: &str = "probe";

/// Fails if the log or the superblock exists only in the other directory. The server would not see
/// it, and might start empty.
pub(super) fn check_placement(data_dir: &Directory, log_dir: &Directory) -> Result<(), FilesError> {
    let check = |is_wanted: fn(&str) -> bool, right: &Directory, wrong: &Directory| {
        let find = |dir: &Directory| {
            let entries = dir
                .entries()
                .map_err(|error| io_error_at(dir.path(), error))?;
            let names = entries.into_iter().map(|(name, _)| name);
            let first = names.filter(|name| is_wanted(name)).min();
            Ok::<_, FilesError>(first.map(|name| dir.path().join(name)))
        };
        match (find(right)?, find(wrong)?) {
            (None, Some(path)) => Err(FilesError::Misplaced {
                path,
                data_dir: data_dir.path().into(),
                log_dir: log_dir.path().into(),
            }),
            _ => Ok(()),
        }
    };
    check(|name| superblock::FILES.contains(&name), data_dir, log_dir)?;
    check(|name| segment::slot_of(name).is_some(), log_dir, data_dir)
}

pub(super) fn lock(dir: &Directory) -> Result<File, FilesError> {
    let path = dir.path().join(LOCK);
    let mut file = dir
        .open_file(LOCK, OFlags::RDWR | OFlags::CREATE)
        .map_err(|error| io_error_at(&path, error))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::Error(error)) => return Err(io_error_at(&path, error)),
        Err(TryLockError::WouldBlock) => {
            let mut pid = String::new();
            file.read_to_string(&mut pid)
                .map_err(|error| io_error_at(&path, error))?;
            return Err(FilesError::Busy {
                path: dir.path().into(),
                pid: pid.trim().to_string(),
            });
        }
    }
    match file
        .set_len(0)
        .and_then(|()| writeln!(file, "{}", std::process::id()))
    {
        // The process id is only for messages, so a full disk must not prevent startup.
        Err(error)
            if !error
                .raw_os_error()
                .is_some_and(|code| Errno(code).is_full()) =>
        {
            Err(io_error_at(&path, error))
        }
        _ => Ok(file),
    }
}

/// Tests O_DIRECT with a write and a read: some file systems reject it on open, others on first
/// use.
pub(super) fn probe_direct(dir: &Directory) -> Result<bool, FilesError> {
    let mut block = AlignedBuf::with_capacity(falconer_wire::limits::BLOCK_BYTES);
    let attempt = dir.replace_file(PROBE, OFlags::DIRECT).and_then(|file| {
        file.write_all_at(&block, 0)?;
        file.read_exact_at(&mut block, 0)
    });
    dir.remove_file(PROBE)
        .map_err(|error| io_error_at(&dir.path().join(PROBE), error))?;
    match attempt {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP)) => {
            Ok(false)
        }
        // A full disk must not prevent startup: the data files are already allocated.
        Err(error)
            if error
                .raw_os_error()
                .is_some_and(|code| Errno(code).is_full()) =>
        {
            Ok(false)
        }
        Err(error) => Err(io_error_at(dir.path(), error)),
    }
}
