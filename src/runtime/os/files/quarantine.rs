//! Moves corrupt data files aside into a numbered directory, and prunes old ones.

use super::checks::LOCK;
use super::error::{FilesError, io_error_at};
use super::{FileDisk, ReadOnlyDisk, sync_dir};
use falconer_core::log::disk::Disk;
use falconer_core::log::{is_data_file, superblock};
use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Staging directory for corrupt files while they are being quarantined.
pub(super) const QUARANTINE_STAGING: &str = "damaged";
/// Besides the first quarantine directory, which has the data from before a recurring fault, this
/// many of the latest are kept.
const LATEST_QUARANTINES_KEPT: usize = 2;

/// Returns the name of the quarantine directory with this number.
pub(super) fn quarantine_dir_name(number: impl std::fmt::Display) -> String {
    format!("{QUARANTINE_STAGING}-{number}")
}

/// Returns the directory that `dir` was quarantined from, or `dir` itself if it is not a quarantine
/// directory.
#[doc(hidden)]
pub fn outside_quarantine(dir: &Path) -> &Path {
    dir.parent().filter(|_| is_quarantine(dir)).unwrap_or(dir)
}

fn is_quarantine(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name == QUARANTINE_STAGING || quarantine_number(path).is_some()
}

fn quarantine_number(path: &Path) -> Option<u32> {
    path.file_name()?
        .to_str()?
        .strip_prefix(&quarantine_dir_name(""))?
        .parse()
        .ok()
}

/// Returns false if the superblock shows that the disk's acknowledgements have never counted.
fn was_admitted(disk: &impl Disk) -> bool {
    !matches!(superblock::Superblock::read(disk), Ok(Some((superblock, _))) if !superblock.member)
}

/// Returns the cluster id of a disk whose acknowledgements have counted.
fn admitted_cluster(disk: &impl Disk) -> Option<u128> {
    let (superblock, _) = superblock::Superblock::read(disk).ok()??;
    superblock.member.then_some(superblock.cluster)
}

/// Deletes the server's own files in a quarantine directory, and then the directory unless an
/// operator has put something else there.
fn remove_quarantine(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry
            .file_name()
            .to_str()
            .is_some_and(|name| is_data_file(name) || name == LOCK)
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    std::fs::remove_dir(dir)
}

impl FileDisk {
    /// Moves the data files into a new quarantine directory and returns its path. Completes a move
    /// that a crash interrupted. Deletes the earlier quarantine directories that exceed the limit.
    pub fn quarantine(&self) -> Result<PathBuf, FilesError> {
        let mut dirs = vec![&self.data_dir];
        dirs.extend((self.log_dir != self.data_dir).then_some(&self.log_dir));
        let earlier: BTreeSet<u32> = self
            .quarantine_dirs()
            .filter_map(|path| quarantine_number(&path))
            .collect();
        let number = earlier.last().map_or(1, |last| u64::from(*last) + 1);
        self.prune_quarantines(&earlier);
        for dir in &dirs {
            let moving = dir.join(QUARANTINE_STAGING);
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&moving)
                .map_err(|error| io_error_at(&moving, error))?;
        }
        let names = self
            .list()
            .map_err(|errno| io_error_at(&self.data_dir, io::Error::from_raw_os_error(errno.0)))?;
        for name in names.iter().filter(|name| is_data_file(name)) {
            let path = self.full_path(name);
            let dir = path.parent().expect("a data file has a parent directory");
            std::fs::rename(&path, dir.join(QUARANTINE_STAGING).join(name))
                .map_err(|error| io_error_at(&path, error))?;
        }
        for dir in &dirs {
            let moved = sync_dir(&dir.join(QUARANTINE_STAGING)).and_then(|()| {
                std::fs::rename(
                    dir.join(QUARANTINE_STAGING),
                    dir.join(quarantine_dir_name(number)),
                )
            });
            moved
                .and_then(|()| sync_dir(dir))
                .map_err(|error| io_error_at(dir, error))?;
        }
        Ok(self.data_dir.join(quarantine_dir_name(number)))
    }

    /// Makes room for another quarantine directory. The files of an admitted disk may be the last
    /// copy of acknowledged writes, so they are deleted only if the current disk has caught up and
    /// been admitted since. The last files of another ensemble are never deleted: no peer has their
    /// writes.
    fn prune_quarantines(&self, earlier: &BTreeSet<u32>) {
        let is_superseded = was_admitted(self);
        let mut later_clusters = BTreeSet::from_iter(admitted_cluster(self));
        for (age, number) in earlier.iter().skip(1).rev().enumerate() {
            let paths =
                [&self.data_dir, &self.log_dir].map(|dir| dir.join(quarantine_dir_name(number)));
            let disk = ReadOnlyDisk::new(&paths[0], &paths[1]);
            let is_last_of_its_ensemble =
                admitted_cluster(&disk).is_some_and(|cluster| later_clusters.insert(cluster));
            let is_recent = age < LATEST_QUARANTINES_KEPT - 1;
            if is_recent || is_last_of_its_ensemble || (!is_superseded && was_admitted(&disk)) {
                continue;
            }
            for path in paths.iter().filter(|path| path.exists()) {
                match remove_quarantine(path) {
                    Ok(()) => {
                        tracing::warn!(
                            path = %path.display(),
                            "deleted an earlier quarantine directory to bound their size"
                        )
                    }
                    Err(error) => {
                        tracing::warn!(path = %path.display(), %error, "cannot delete an earlier quarantine directory")
                    }
                }
            }
        }
    }

    /// Marks the data files for quarantine at the next start.
    pub fn condemn(&self) -> Result<(), FilesError> {
        let moving = self.data_dir.join(QUARANTINE_STAGING);
        let made = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&moving);
        made.and_then(|()| sync_dir(&self.data_dir))
            .map_err(|error| io_error_at(&moving, error))
    }

    /// Returns true if a quarantine was requested or interrupted and has not completed.
    pub fn is_quarantine_pending(&self) -> bool {
        [&self.data_dir, &self.log_dir]
            .iter()
            .any(|dir| dir.join(QUARANTINE_STAGING).exists())
    }

    /// Returns true if a quarantine directory exists, which means that this server has had data.
    pub fn has_quarantine(&self) -> bool {
        self.quarantine_dirs()
            .any(|path| !path.ends_with(QUARANTINE_STAGING))
    }

    /// Returns a quarantine directory, complete or not, if there is one.
    pub(crate) fn quarantine_dir(&self) -> Option<PathBuf> {
        self.quarantine_dirs().min()
    }

    /// Returns the oldest complete quarantine directory in the data directory, if there is one.
    #[doc(hidden)]
    pub fn first_quarantine(&self) -> Option<PathBuf> {
        self.quarantine_dirs()
            .filter(|path| path.parent() == Some(&self.data_dir))
            .filter(|path| quarantine_number(path).is_some())
            .min_by_key(|path| quarantine_number(path))
    }

    fn quarantine_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let entries = [&self.data_dir, &self.log_dir]
            .into_iter()
            .flat_map(std::fs::read_dir)
            .flatten()
            .flatten();
        entries
            .map(|entry| entry.path())
            .filter(|path| is_quarantine(path))
    }
}
