//! What a stopping server does about changes to its directories.
//!
//! A script sends SIGTERM and then deletes or moves the data, without waiting for the exit. A change
//! that the server first notices while it stops therefore counts as made to a stopped server: the
//! server neither replaces the files nor records their loss. It still records a mount, and an old
//! copy of its files, because the next start could not detect those.

use super::displacement::holds_only_own_data;
use super::locked::LockedDirectory;
use super::{FileDisk, ReadOnlyDisk};
use falconer_log::disk::Disk;
use falconer_log::is_data_file;
use falconer_log::superblock::{self, Superblock};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const REPAIR_CHECK_EVERY: Duration = Duration::from_millis(100);

impl FileDisk {
    /// Call as soon as the server is told to stop. If it is replacing files, its memory may hold the
    /// only copy of the data, so this waits up to `wait` until the next start needs no missing file.
    pub(crate) fn begin_stopping(&self, wait: Duration) {
        let deadline = Instant::now() + wait;
        if self.lacks_needed_files() {
            tracing::info!("replacing the missing data files before stopping");
        }
        while self.lacks_needed_files() && Instant::now() < deadline {
            std::thread::sleep(REPAIR_CHECK_EVERY);
            self.wait_for_file_check();
        }

        // A repair that is unfinished goes on, and its record must cover the last writes.
        self.ignores_changes
            .store(!self.has_noticed_change(), Ordering::Release);
    }

    /// Returns whether the server must leave missing files missing.
    pub(super) fn ignores_changes(&self) -> bool {
        self.ignores_changes.load(Ordering::Acquire)
    }

    /// Returns whether a new file would be all that remains of the data.
    pub(super) fn is_being_emptied(&self) -> bool {
        self.ignores_changes() && !self.data_dir().contains(superblock::FILE_NAME)
    }

    /// Makes the last check of a run, so that the log and the next start know of a change that came
    /// just before the shutdown.
    pub(super) fn check_before_exit(&self) {
        self.check_contents();
        if self.ignores_changes() && !self.would_mislead_next_start() {
            return;
        }

        self.ignores_changes.store(false, Ordering::Release);
        let missing = self.check_files().missing;
        if self.lacks_needed_files() {
            tracing::error!(
                files = missing.join(", "),
                "stopping before the missing data files are replaced; put them back, or see \
                 docs/operating/recover-from-disaster.md#deleted-files"
            );
        }
    }

    /// Returns whether a mount hides the data, or the paths lead to an old copy of it.
    fn would_mislead_next_start(&self) -> bool {
        let Some(own) = self.expected_superblock() else {
            return false;
        };
        self.has_overwritten_files()
            || self
                .locked_dirs()
                .any(|dir| dir.is_displaced() && (is_hidden(dir) || leads_to_copy(dir, &own)))
    }
}

/// Returns whether the directory exists, but no path leads to it.
fn is_hidden(dir: &LockedDirectory) -> bool {
    let in_use = dir.get();
    in_use.location().is_none() && !in_use.is_deleted()
}

fn leads_to_copy(dir: &LockedDirectory, own: &Superblock) -> bool {
    let path = dir.configured();
    let names = ReadOnlyDisk::new(path, path).list().unwrap_or_default();
    names.iter().any(|name| is_data_file(name)) && holds_only_own_data(path, own)
}
