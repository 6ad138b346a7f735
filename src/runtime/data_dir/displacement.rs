//! Notices that a configured path no longer leads to the directory in use: an operator has moved or
//! deleted it, changed a symbolic link, or mounted or unmounted a volume.
//!
//! The server continues in the directory that it has locked. Only the next start would go astray.

use super::directory::{Directory, is_absent};
use super::locked::LockedDirectory;
use super::{FileDisk, ReadOnlyDisk};
use falconer_log::disk::Disk;
use falconer_log::is_data_file;
use falconer_log::segment::{self, SegmentHeader};
use falconer_log::superblock::Superblock;
use falconer_wire::limits::BLOCK_BYTES;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The names of the settings for the data directory and for a separate log directory.
const SETTINGS: [&str; 2] = ["data.dir", "data.log_dir"];
/// Long enough for the `mkdir` that follows an `rm -r` in a script.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(1);
const RETRY_EVERY: Duration = Duration::from_millis(10);

/// The settings whose paths led elsewhere at the last check.
#[derive(Default)]
pub(super) struct DisplacedPaths(Mutex<Vec<&'static str>>);

impl DisplacedPaths {
    pub(super) fn has_any(&self) -> bool {
        !self.0.lock().expect("lock is not poisoned").is_empty()
    }
}

impl FileDisk {
    /// Returns the settings whose paths lead elsewhere, and logs each change. May block.
    pub(super) fn check_paths(&self) -> Vec<&'static str> {
        let mut displaced = Vec::new();
        for (setting, dir) in SETTINGS.into_iter().zip(self.locked_dirs()) {
            self.replace_deleted(dir);
            dir.restore_lock();
            if dir.is_displaced() {
                displaced.push(setting);
            }
        }

        let last = &self.displaced.0;
        let before = std::mem::replace(
            &mut *last.lock().expect("lock is not poisoned"),
            displaced.clone(),
        );
        for (setting, dir) in SETTINGS.into_iter().zip(self.locked_dirs()) {
            match (before.contains(&setting), displaced.contains(&setting)) {
                (false, true) => report_displaced(dir),
                (true, false) => tracing::info!(
                    path = %dir.configured().display(),
                    "the path leads to the directory in use again"
                ),
                _ => {}
            }
        }
        displaced
    }

    /// Creates a file with `create`. If the directory was deleted, this waits a moment for its
    /// successor, because the error would end a server whose memory holds the only copy of the data.
    pub(super) fn create_in(
        &self,
        dir: &LockedDirectory,
        create: impl Fn(&Directory) -> io::Result<File>,
    ) -> io::Result<File> {
        let deadline = Instant::now() + SUCCESSOR_WAIT;
        loop {
            let current = dir.get();
            let created = create(&current);
            let is_deleted = created.as_ref().is_err_and(is_absent) && current.is_deleted();
            if !is_deleted || Instant::now() >= deadline {
                return created;
            }

            std::thread::sleep(RETRY_EVERY);
            self.replace_deleted(dir);
        }
    }

    /// Continues in the successor of a deleted directory. The server then replaces its files from
    /// memory, as it does after any deletion.
    fn replace_deleted(&self, dir: &LockedDirectory) {
        dir.replace_if_deleted(|path| {
            self.expected_superblock()
                .is_some_and(|own| holds_only_own_data(path, &own))
        });
    }
}

fn report_displaced(dir: &LockedDirectory) {
    let in_use = dir.get();
    let location = match in_use.location() {
        Some(path) => path.display().to_string(),
        None if in_use.is_deleted() => "deleted".into(),
        None => "unmounted, or hidden by a mount".into(),
    };
    tracing::error!(
        path = %dir.configured().display(),
        in_use = %location,
        "the path no longer leads to the directory in use, so a restart would not find this \
         server's data; undo the move, mount or link, or see \
         docs/operating/recover-from-disaster.md#moved-directories"
    );
}

/// Returns whether the directory has no data files, or only copies of those of the disk `own`.
pub(super) fn holds_only_own_data(path: &Path, own: &Superblock) -> bool {
    let disk = ReadOnlyDisk::new(path, path);
    if let Ok(Some((found, _))) = Superblock::read(&disk) {
        return found.disk_id == own.disk_id;
    }

    disk.list().is_ok_and(|names| {
        let mut data_files = names.iter().filter(|name| is_data_file(name));
        data_files.all(|name| is_own_segment(&disk, name, own))
    })
}

/// A segment without a header holds no data.
fn is_own_segment(disk: &ReadOnlyDisk, name: &str, own: &Superblock) -> bool {
    let mut block = [0; BLOCK_BYTES];
    segment::slot_of(name).is_some()
        && matches!(disk.open(name), Ok(Some(file)) if disk.read_at(&file, 0, &mut block).is_ok())
        && SegmentHeader::decode(&block)
            .is_none_or(|header| header.cluster == own.cluster && header.server == own.server)
}
