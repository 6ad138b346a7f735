//! The directory of a continuous backup, locked and held open. A move, a mount or a changed symbolic
//! link therefore cannot redirect the backup into the files of another one.

use super::archive::is_backup_file;
use super::file_error;
use crate::error::CliError;
use crate::storage::private_files;
use std::fs::{File, TryLockError};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const LOCK: &str = "lock";

pub(super) struct HeldDirectory {
    /// The path that the operator has named.
    named: PathBuf,
    path: PathBuf,
    dir: File,
    _lock: File,
}

impl HeldDirectory {
    /// Creates the directory if necessary.
    pub(super) fn lock(named: &Path) -> Result<HeldDirectory, CliError> {
        private_files::directory()
            .recursive(true)
            .create(named)
            .map_err(file_error(named))?;
        let dir = File::open(named).map_err(file_error(named))?;

        // Without /proc, only the name leads to the directory.
        let path = Some(PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())))
            .filter(|path| leads_to(path, &dir))
            .unwrap_or_else(|| named.into());

        let lock = private_files::options()
            .create(true)
            .open(path.join(LOCK))
            .map_err(file_error(named))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => CliError::Failed(format!(
                "{}: another process is writing to this backup",
                named.display()
            )),
            TryLockError::Error(error) => file_error(named)(error),
        })?;

        Ok(HeldDirectory {
            named: named.into(),
            path,
            dir,
            _lock: lock,
        })
    }

    pub(super) fn named(&self) -> &Path {
        &self.named
    }

    /// Returns a path that leads to this directory while it is held. Not for messages.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the operator's name for a file under [`HeldDirectory::path`].
    pub(super) fn shown(&self, file: &Path) -> PathBuf {
        self.named
            .join(file.strip_prefix(&self.path).unwrap_or(file))
    }

    /// Replaces [`HeldDirectory::path`] in a message with the operator's name for the directory.
    pub(super) fn reword(&self, text: &str) -> String {
        let held = self.path.display().to_string();
        // Both end with one slash, however the operator has written the name.
        let held_prefix = self.path.join("").display().to_string();
        let named_prefix = self.named.join("").display().to_string();
        text.replace(&held_prefix, &named_prefix)
            .replace(&held, &self.named.display().to_string())
    }

    pub(super) fn reword_error(&self, error: CliError) -> CliError {
        match error {
            CliError::Failed(text) => CliError::Failed(self.reword(&text)),
            CliError::Damaged(text) => CliError::Damaged(self.reword(&text)),
            CliError::NoServer(text) => CliError::NoServer(self.reword(&text)),
            other => other,
        }
    }

    /// Returns whether the operator's path has ceased to lead to this directory.
    pub(super) fn is_displaced(&self) -> bool {
        !leads_to(&self.named, &self.dir)
    }

    /// Locks the directory that the operator's path leads to now. Fails if there is none, or if it
    /// holds a backup, which may be one that must not be pruned or extended.
    pub(super) fn lock_successor(&self) -> Result<HeldDirectory, CliError> {
        // The first check keeps the lock file out of another backup, and creates no directory.
        check_no_backup(&self.named)?;
        let successor = HeldDirectory::lock(&self.named)?;
        check_no_backup(successor.path()).map_err(|error| successor.reword_error(error))?;
        Ok(successor)
    }
}

fn check_no_backup(dir: &Path) -> Result<(), CliError> {
    for entry in std::fs::read_dir(dir).map_err(file_error(dir))? {
        if is_backup_file(&entry?.path()) {
            return Err(CliError::Failed(format!(
                "{} holds another backup",
                dir.display()
            )));
        }
    }
    Ok(())
}

/// Returns whether a running backup holds `dir`.
pub(super) fn is_locked(dir: &Path) -> bool {
    File::open(dir.join(LOCK))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Returns whether `path` names the open `file`.
pub(super) fn leads_to(path: &Path, file: &File) -> bool {
    match (path.metadata(), file.metadata()) {
        (Ok(named), Ok(open)) => (named.dev(), named.ino()) == (open.dev(), open.ino()),
        _ => false,
    }
}
