//! Notices the files that another program deletes, moves or replaces under a running server, such
//! as a clean-up job that was written for ZooKeeper. The pipeline writes them again, and the status
//! reports them.

use super::directory::is_absent;
use super::error::{FilesError, io_error_at};
use super::{FileDisk, ReadOnlyDisk};
use falconer_log::disk::Disk;
use falconer_log::missing::MissingFiles;
use falconer_log::recovery::RecoveredLog;
use falconer_log::superblock::{self, Superblock};
use falconer_log::{newest, segment};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Long enough for an operator to see the work of a nightly job.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// On a full disk only a snapshot can free a segment, so it does not wait for one any longer.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(2);
const REPLACEMENT_CHECK_EVERY: Duration = Duration::from_millis(5);

/// What other programs have done to the directories.
#[derive(Clone, Default)]
pub(crate) struct FileChanges {
    /// The names of the data files that are missing.
    pub missing: Vec<String>,
    /// Those that the server has replaced recently.
    pub replaced: Vec<String>,
    /// The settings whose paths no longer lead to the directories in use.
    pub displaced: Vec<&'static str>,
}

#[derive(Default)]
pub(super) struct DeletionWatch {
    /// The event loop takes this lock, so it is never held during I/O.
    state: Mutex<WatchState>,
    /// The pipeline has yet to take [`WatchState::missing`].
    has_news: AtomicBool,
}

#[derive(Default)]
struct WatchState {
    /// The superblock on disk, or `None` while the files are not watched.
    expected: Option<Superblock>,
    /// The sequence number of an expected superblock that an older one has replaced.
    overwritten_sequence: Option<u64>,
    missing: MissingFiles,
    /// By name, when a file was last found missing.
    deleted: BTreeMap<String, Instant>,
}

impl FileDisk {
    /// Call once the superblock of this run is durable.
    pub(crate) fn watch_for_deletions(&self, recovered: &RecoveredLog) -> Result<(), FilesError> {
        if let Some(last) = recovered.last_segment() {
            self.continue_segment(last).map_err(|errno| {
                let path = self.log().path().join(segment::file_name(last.slot));
                io_error_at(&path, io::Error::from_raw_os_error(errno.0))
            })?;
        }
        self.on_durable(recovered.tail.zxid);

        self.begin_newest_record(recovered);
        for name in recovered.missing_segments() {
            self.note_deletion(name);
        }
        // A server that waits for a repair of its log has no tree to replace a file from.
        self.watch_state().expected = recovered
            .corrupt_range
            .is_none()
            .then_some(recovered.superblock);
        Ok(())
    }

    /// Call after each superblock write, before the snapshot that it replaces is removed.
    pub(crate) fn expect_files(&self, superblock: &Superblock) {
        if let Some(expected) = &mut self.watch_state().expected {
            *expected = *superblock;
        }
    }

    pub(super) fn expected_superblock(&self) -> Option<Superblock> {
        self.watch_state().expected
    }

    /// Returns the result of each check that has found missing files, once. Does not block.
    pub(crate) fn take_missing_files(&self) -> Option<MissingFiles> {
        if !self.deletions.has_news.load(Ordering::Acquire) {
            return None;
        }
        self.deletions.has_news.store(false, Ordering::Release);
        Some(self.watch_state().missing.clone())
    }

    /// Checks the paths and the names of the files, and starts to replace the missing ones. Reads
    /// no data file, but may block.
    pub(super) fn check_files(&self) -> FileChanges {
        if self.ignores_changes() {
            return FileChanges::default();
        }

        let displaced = self.check_paths();
        if let Some((expected, missing)) = self.find_missing() {
            let names = missing.names();
            let has_missing = !names.is_empty();
            for name in names {
                self.note_deletion(name);
            }

            // A stop must know of the repair as soon as the record exists.
            self.watch_state().missing = missing;

            // This comes before the repair, which can end the process with a disk error.
            self.update_acknowledged_record(&expected, has_missing || !displaced.is_empty());
            if has_missing {
                self.replace_newest_record(&expected);
            }
            self.deletions
                .has_news
                .store(has_missing, Ordering::Release);
        }

        let mut state = self.watch_state();
        state.deleted.retain(|_, at| at.elapsed() < REPORTED_FOR);
        let missing = state.missing.names();
        let replaced = state.deleted.keys().filter(|name| !missing.contains(name));
        FileChanges {
            replaced: replaced.cloned().collect(),
            missing,
            displaced,
        }
    }

    /// Looks for older contents that were copied into the files, for [`FileDisk::check_files`] to
    /// report. Only the newest segment and the superblock can lose data this way without a trace.
    pub(super) fn check_contents(&self) {
        let Some(expected) = self.expected_superblock() else {
            return;
        };
        if let Some(segment) = self.newest_segment() {
            segment.check_contents();
        }

        if let Some(found) = self.superblock_on_disk()
            && found.sequence < expected.sequence
        {
            self.watch_state().overwritten_sequence = Some(expected.sequence);
        }
    }

    fn superblock_on_disk(&self) -> Option<Superblock> {
        // Unlike this disk, a read-only one does not wait for a free descriptor.
        let path = self.data_dir().location()?;
        let (found, _) = Superblock::read(&ReadOnlyDisk::new(&path, &path)).ok()??;
        Some(found)
    }

    /// Call before a snapshot is written. During a repair, other threads replace these two files at
    /// the same time, and a start needs them as soon as the snapshot is complete.
    pub(super) fn wait_for_superblock_and_segment(&self) {
        let has_segment = || {
            self.newest_segment().is_none_or(|newest| {
                !self.is_replaced(&newest) && newest.has_header().unwrap_or(false)
            })
        };
        let deadline = Instant::now() + REPLACEMENT_WAIT;
        while self.is_replacing_files() && Instant::now() < deadline {
            if has_segment() && self.superblock_on_disk().is_some() {
                return;
            }
            std::thread::sleep(REPLACEMENT_CHECK_EVERY);
        }
    }

    /// Returns whether the last check has found files missing, or a path that leads elsewhere.
    pub(super) fn has_noticed_change(&self) -> bool {
        self.is_replacing_files() || self.displaced.has_any()
    }

    /// Returns whether the last check has found files missing.
    fn is_replacing_files(&self) -> bool {
        !self.watch_state().missing.names().is_empty()
    }

    /// Returns whether the next start may need a file that the last check has found missing. The
    /// obsolete segments are replaced last, and slowly.
    pub(super) fn lacks_needed_files(&self) -> bool {
        let missing = self.watch_state().missing.names();
        let (Some(expected), Some(newest)) = (self.expected_superblock(), self.newest_segment())
        else {
            return !missing.is_empty();
        };
        let snapshot_zxid = expected.snapshot.map(|snapshot| snapshot.position.zxid);
        let needs_only_newest = snapshot_zxid.unwrap_or_default() >= newest.header.base.zxid
            && self.log().get().contains(newest::FILE_NAME);
        let is_obsolete = |name: &String| {
            needs_only_newest
                && segment::slot_of(name).is_some_and(|slot| slot != newest.header.slot)
        };
        !missing.iter().all(is_obsolete)
    }

    /// Returns whether the superblock or the newest segment exists, but is not the one last written.
    pub(super) fn has_overwritten_files(&self) -> bool {
        let Some((_, missing)) = self.find_missing() else {
            return false;
        };
        missing
            .names()
            .iter()
            .any(|name| self.dir_of(name).get().contains(name))
    }

    /// Returns the superblock on disk and the files that it lacks, unless they are not watched or
    /// the server has changed them during the check.
    fn find_missing(&self) -> Option<(Superblock, MissingFiles)> {
        let expected = self.expected_superblock()?;
        let is_superblock_old = self.watch_state().overwritten_sequence == Some(expected.sequence);

        // The slot of a segment that a peer's snapshot has made obsolete may be in other use.
        let newest = self
            .newest_segment()
            .filter(|newest| newest.header.generation >= expected.log_floor);
        let replaced = newest.as_ref().filter(|newest| self.is_replaced(newest));
        let replaced = replaced.map(|newest| newest.name());

        let missing = MissingFiles::find(&expected, |name, bytes| {
            self.lacks(name, bytes)
                || replaced.as_deref() == Some(name)
                || (is_superblock_old && superblock::FILES.contains(&name))
        });

        // The server itself removes a snapshot that it has replaced meanwhile.
        let current = self.expected_superblock()?;
        (current.snapshot == expected.snapshot).then_some((expected, missing))
    }

    pub(super) fn lacks(&self, name: &str, bytes: u64) -> bool {
        match self.dir_of(name).get().facts(name) {
            Ok(file) => file.bytes < bytes,
            Err(error) => is_absent(&error),
        }
    }

    pub(super) fn note_deletion(&self, name: String) {
        let path = self.path(&name);
        let is_new = self
            .watch_state()
            .deleted
            .insert(name, Instant::now())
            .is_none();
        if is_new {
            tracing::warn!(
                %path,
                "another program has deleted, moved or overwritten a data file; replacing it here, \
                 so restart the server on this path"
            );
        }
    }

    fn watch_state(&self) -> MutexGuard<'_, WatchState> {
        self.deletions.state.lock().expect("lock is not poisoned")
    }
}
