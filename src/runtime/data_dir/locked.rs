//! A directory that this process has locked, and the path by which it was configured.

use super::checks::{LOCK, lock};
use super::directory::Directory;
use super::error::{FilesError, io_error_at};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

pub(super) struct LockedDirectory {
    /// Absolute, with its symbolic links unresolved: the next start goes wherever this leads then.
    configured: PathBuf,
    /// Where that led at the start.
    path: PathBuf,
    /// The event loop takes this mutex, so it is never held during I/O.
    directory: Mutex<Arc<Directory>>,
    lock_file: Mutex<File>,
}

impl LockedDirectory {
    pub(super) fn open(path: &Path) -> Result<LockedDirectory, FilesError> {
        let failed = |error| io_error_at(path, error);
        let directory = Directory::open(path).map_err(failed)?;
        Ok(LockedDirectory {
            configured: std::path::absolute(path).map_err(failed)?,
            path: directory.path().into(),
            lock_file: Mutex::new(lock(&directory)?),
            directory: Mutex::new(Arc::new(directory)),
        })
    }

    pub(super) fn get(&self) -> Arc<Directory> {
        self.directory.lock().expect("lock is not poisoned").clone()
    }

    pub(super) fn configured(&self) -> &Path {
        &self.configured
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the configured path is known to lead elsewhere, or nowhere.
    pub(super) fn is_displaced(&self) -> bool {
        self.get().is_at(&self.configured) == Some(false)
    }

    /// Without its lock file, a directory would admit a second server.
    pub(super) fn restore_lock(&self) {
        let mut held = self.lock_file.lock().expect("lock is not poisoned");
        let directory = self.get();
        if directory.has_lost(LOCK, &held)
            && let Ok(file) = lock(&directory)
        {
            *held = file;
        }
    }

    /// If the directory was deleted, locks and uses the one that has taken its place, provided that
    /// `is_usable` accepts its contents. No file can be created in a deleted directory.
    pub(super) fn replace_if_deleted(&self, is_usable: impl FnOnce(&Path) -> bool) {
        if !self.get().is_deleted() {
            return;
        }

        let mut held = self.lock_file.lock().expect("lock is not poisoned");
        if let Ok(successor) = Directory::open(&self.configured)
            && self.is_displaced()
            && is_usable(successor.path())
            && let Ok(file) = lock(&successor)
        {
            *held = file;
            *self.directory.lock().expect("lock is not poisoned") = Arc::new(successor);
        }
    }
}
