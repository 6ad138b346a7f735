//! Moves corrupt data files aside into a numbered directory, and prunes old ones.

use super::checks::LOCK;
use super::directory::Directory;
use super::error::{FilesError, io_error_at};
use super::{FileDisk, ReadOnlyDisk};
use falconer_log::disk::Disk;
use falconer_log::{is_data_file, superblock};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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
fn remove_quarantine(parent: &Directory, name: &str) -> io::Result<()> {
    let dir = parent.child(name)?;
    for (file, _) in dir.entries()? {
        if is_data_file(&file) || file == LOCK {
            dir.remove_file(&file)?;
        }
    }
    parent.remove_child(name)
}

fn create_staging(dir: &Directory) -> Result<Directory, FilesError> {
    dir.create_child(QUARANTINE_STAGING)
        .map_err(|error| io_error_at(&dir.path().join(QUARANTINE_STAGING), error))
}

impl FileDisk {
    /// Moves the data files into a new quarantine directory and returns its path. Completes a move
    /// that a crash interrupted. Deletes the earlier quarantine directories that exceed the limit.
    pub(crate) fn quarantine(&self) -> Result<PathBuf, FilesError> {
        let earlier: BTreeSet<u32> = self
            .quarantine_dirs()
            .filter_map(|path| quarantine_number(&path))
            .collect();
        let number = earlier.last().map_or(1, |last| u64::from(*last) + 1);
        self.prune_quarantines(&earlier);

        // Any staging directory makes the next start complete the move.
        for dir in self.directories() {
            create_staging(&dir)?;
        }

        let names = self.list().map_err(|errno| {
            io_error_at(self.data.path(), io::Error::from_raw_os_error(errno.0))
        })?;
        for name in names.iter().filter(|name| is_data_file(name)) {
            let dir = self.dir_of(name).get();
            dir.rename(name, &create_staging(&dir)?, name)
                .map_err(|error| io_error_at(&dir.path().join(name), error))?;
        }

        let name = quarantine_dir_name(number);
        for dir in self.directories() {
            create_staging(&dir)?
                .sync()
                .and_then(|()| dir.rename(QUARANTINE_STAGING, &dir, &name))
                .and_then(|()| dir.sync())
                .map_err(|error| io_error_at(dir.path(), error))?;
        }
        Ok(self.data.path().join(name))
    }

    /// Makes room for another quarantine directory. The files of an admitted disk may be the last
    /// copy of acknowledged writes, so they are deleted only if the current disk has caught up and
    /// been admitted since. The last files of another ensemble are never deleted: no peer has their
    /// writes.
    fn prune_quarantines(&self, earlier: &BTreeSet<u32>) {
        // The superblocks below are read by path, and those of another volume must not decide.
        if self.data_dir().is_at(self.data.path()) != Some(true) {
            return;
        }

        let is_superseded = was_admitted(self);
        let mut later_clusters = BTreeSet::from_iter(admitted_cluster(self));
        for (age, number) in earlier.iter().skip(1).rev().enumerate() {
            let name = quarantine_dir_name(number);
            let disk = ReadOnlyDisk::new(
                &self.data.path().join(&name),
                &self.log().path().join(&name),
            );
            let is_last_of_its_ensemble =
                admitted_cluster(&disk).is_some_and(|cluster| later_clusters.insert(cluster));
            let is_recent = age < LATEST_QUARANTINES_KEPT - 1;
            if is_recent || is_last_of_its_ensemble || (!is_superseded && was_admitted(&disk)) {
                continue;
            }
            for dir in self.directories().iter().filter(|dir| dir.contains(&name)) {
                let path = dir.path().join(&name);
                match remove_quarantine(dir, &name) {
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
    pub(crate) fn condemn(&self) -> Result<(), FilesError> {
        let dir = self.data_dir();
        create_staging(&dir)?;
        dir.sync().map_err(|error| io_error_at(dir.path(), error))
    }

    /// Returns true if a quarantine was requested or interrupted and has not completed.
    pub(crate) fn is_quarantine_pending(&self) -> bool {
        self.locked_dirs()
            .any(|dir| dir.get().contains(QUARANTINE_STAGING))
    }

    /// Returns true if a quarantine directory exists, which means that this server has had data.
    pub(crate) fn has_quarantine(&self) -> bool {
        self.quarantine_dirs()
            .any(|path| !path.ends_with(QUARANTINE_STAGING))
    }

    /// Returns a quarantine directory, complete or not, if there is one.
    pub(crate) fn quarantine_dir(&self) -> Option<PathBuf> {
        self.quarantine_dirs().min()
    }

    /// Returns the oldest complete quarantine directory in the data directory, if there is one.
    pub fn first_quarantine(&self) -> Option<PathBuf> {
        self.quarantine_dirs()
            .filter(|path| path.parent() == Some(self.data.path()))
            .filter(|path| quarantine_number(path).is_some())
            .min_by_key(|path| quarantine_number(path))
    }

    fn quarantine_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let paths = |dir: Arc<Directory>| {
            let entries = dir.entries().unwrap_or_default().into_iter();
            entries.map(move |(name, _)| dir.path().join(name))
        };
        self.directories()
            .into_iter()
            .flat_map(paths)
            .filter(|path| is_quarantine(path))
    }
}
