//! Notices the files that another program deletes under a running server, such as a clean-up job
//! that was written for ZooKeeper. The pipeline replaces them, and the status reports them.

use super::checks::{LOCK, lock};
use super::error::errno;
use super::{FileDisk, sync_dir};
use falconer_core::log::disk::{Disk, Errno};
use falconer_core::log::missing::MissingFiles;
use falconer_core::log::recovery::RecoveredLog;
use falconer_core::log::superblock::Superblock;
use falconer_core::log::{newest, segment};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// Long enough for an operator to see the work of a nightly job.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// The paths of the deleted data files.
pub(crate) struct DeletedFiles {
    pub missing: Vec<String>,
    /// Those that the server has replaced recently.
    pub replaced: Vec<String>,
}

#[derive(Default)]
pub(super) struct DeletionWatch {
    /// The event loop takes this lock, so it is never held during I/O.
    state: Mutex<WatchState>,
    /// The pipeline has yet to take [`WatchState::missing`].
    has_news: AtomicBool,
    newest_record: OnceLock<File>,
}

#[derive(Default)]
struct WatchState {
    /// The superblock on disk, or `None` while the files are not watched.
    expected: Option<Superblock>,
    missing: MissingFiles,
    /// By name, when a file was last found missing.
    deleted: BTreeMap<String, Instant>,
}

impl FileDisk {
    /// Call once the superblock of this run is durable.
    pub(crate) fn watch_for_deletions(&self, recovered: &RecoveredLog) {
        match newest::begin_run(self, &recovered.superblock, recovered.last_generation()) {
            Ok(file) => _ = self.deletions.newest_record.set(file.0),
            Err(error) => {
                // A failed write may still have left a valid record, which would go stale.
                let _ = self.remove(newest::FILE_NAME);
                let path = self.path(newest::FILE_NAME);
                tracing::warn!(%path, %error, "cannot write this file; the next start needs every log segment");
            }
        }
        for name in recovered.missing_segments() {
            self.note_deletion(name);
        }
        // A server that waits for a repair of its log has no tree to replace a file from.
        self.watch_state().expected = recovered.hole.is_none().then_some(recovered.superblock);
    }

    /// Call after each superblock write, before the snapshot that it replaces is removed.
    pub(crate) fn expect_files(&self, superblock: &Superblock) {
        if let Some(expected) = &mut self.watch_state().expected {
            *expected = *superblock;
        }
    }

    /// Returns the file that must record each new segment. See [`newest`].
    pub(crate) fn newest_record(&self) -> Option<&File> {
        self.deletions.newest_record.get()
    }

    /// Returns the result of each check that has found missing files, once. Does not block.
    pub(crate) fn take_missing_files(&self) -> Option<MissingFiles> {
        if !self.deletions.has_news.load(Ordering::Acquire) {
            return None;
        }
        self.deletions.has_news.store(false, Ordering::Release);
        Some(self.watch_state().missing.clone())
    }

    /// Checks the directories, and returns what the status reports. May block.
    pub(crate) fn deleted_files(&self) -> DeletedFiles {
        self.check_for_deletions();
        let state = self.watch_state();
        let missing = state.missing.names();
        let replaced = state.deleted.keys().filter(|name| !missing.contains(name));
        DeletedFiles {
            missing: missing.iter().map(|name| self.path(name)).collect(),
            replaced: replaced.map(|name| self.path(name)).collect(),
        }
    }

    pub(super) fn check_for_deletions(&self) {
        let Some(expected) = self.watch_state().expected else {
            return;
        };
        self.restore_locks();
        let missing = MissingFiles::find(&expected, |name, bytes| self.lacks(name, bytes));
        let names = missing.names();

        let mut state = self.watch_state();
        // The server itself removes a snapshot that it has replaced meanwhile.
        if state
            .expected
            .is_some_and(|current| current.snapshot != expected.snapshot)
        {
            return;
        }
        state.missing = missing;
        state.deleted.retain(|_, at| at.elapsed() < REPORTED_FOR);
        drop(state);

        self.deletions
            .has_news
            .store(!names.is_empty(), Ordering::Release);
        for name in names {
            self.note_deletion(name);
        }
    }

    /// Opens a slot in which the log starts a new segment. Its old contents are obsolete, so a file
    /// that is missing or shorter than `bytes` is created on the spot.
    pub(crate) fn segment_to_reuse(&self, slot: u32, bytes: u64) -> Result<File, Errno> {
        let name = segment::file_name(slot);
        if !self.lacks(&name, bytes) {
            return self.segment(slot);
        }
        let create = || -> io::Result<File> {
            let file = self.options().create(true).open(self.full_path(&name))?;
            // The length comes last, so that the next attempt repeats a step that has failed.
            sync_dir(&self.log_dir)?;
            file.set_len(bytes)?;
            file.sync_all()?;
            Ok(file)
        };
        let created = create();
        self.note_deletion(name);
        created.map_err(errno)
    }

    fn lacks(&self, name: &str, bytes: u64) -> bool {
        match self.full_path(name).metadata() {
            Ok(metadata) => metadata.len() < bytes,
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    /// Without its lock file, a directory would admit a second server.
    fn restore_locks(&self) {
        let mut locks = self.locks.lock().expect("lock is not poisoned");
        for (held, dir) in locks.iter_mut().zip([&self.data_dir, &self.log_dir]) {
            if !dir.join(LOCK).exists()
                && let Ok(file) = lock(dir)
            {
                *held = file;
            }
        }
    }

    fn note_deletion(&self, name: String) {
        let path = self.path(&name);
        let is_new = self
            .watch_state()
            .deleted
            .insert(name, Instant::now())
            .is_none();
        if is_new {
            tracing::warn!(%path, "another program has deleted or truncated a data file; replacing it");
        }
    }

    fn watch_state(&self) -> MutexGuard<'_, WatchState> {
        self.deletions.state.lock().expect("lock is not poisoned")
    }
}
