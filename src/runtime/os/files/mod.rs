//! The [`Disk`] implementation for real directories.
//!
//! Log segments use O_DIRECT where the file system supports it; all other files go through the page
//! cache. Durability comes from syncing in both cases. A lock file restricts each directory to one
//! process. Directories have mode 0700 and files 0600, because they hold session passwords and
//! client data.

mod checks;
mod deletions;
mod error;
mod pacing;
mod quarantine;
mod read_only;
mod removal;
mod reserve;
mod shortage;

pub use error::FilesError;
pub(crate) use error::{io_remedy, setup_remedy};
#[doc(hidden)]
pub use quarantine::outside_quarantine;
pub use read_only::ReadOnlyDisk;

use checks::{LOCK, PROBE, check_placement, lock, probe_direct};
use deletions::DeletionWatch;
use error::{errno, io_error_at};
use falconer_core::log::disk::{Disk, Errno};
use falconer_core::log::{is_in_log_dir, segment, superblock};
use pacing::WritePacer;
use reserve::DiskReserve;
use rustix::fs::FallocateFlags;
use shortage::FileRole;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, OnceLock, mpsc};

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Marker file that tells a server with an empty directory to bootstrap a new ensemble.
pub const INITIALIZE: &str = "initialize";

/// The data directory and the log directory, which may be the same. Both stay locked until this is
/// dropped.
pub struct FileDisk {
    data_dir: PathBuf,
    log_dir: PathBuf,
    direct: bool,
    /// That of the data directory, then that of a separate log directory.
    locks: Mutex<Vec<File>>,
    deletions: DeletionWatch,
    pacer: WritePacer,
    /// One per file system. Set once the server runs.
    reserves: OnceLock<Vec<DiskReserve>>,
    /// Asks the thread of the reserves to free space for the log.
    log_is_full: OnceLock<mpsc::SyncSender<()>>,
    shortages: AtomicU64,
    /// Free bytes of the log's file system, as last measured.
    free_bytes: AtomicU64,
}

/// An open data file.
pub struct DataFile(File, FileRole);

impl FileDisk {
    /// Creates the directories if needed, locks them and tests whether O_DIRECT works in `log_dir`.
    pub fn open(data_dir: &Path, log_dir: &Path) -> Result<FileDisk, FilesError> {
        for dir in [data_dir, log_dir] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .map_err(|error| io_error_at(dir, error))?;
        }
        let disk = FileDisk::open_existing(data_dir, log_dir)?;
        if disk.data_dir != disk.log_dir {
            // A read-only directory would otherwise go unnoticed until the first snapshot.
            probe_direct(&disk.data_dir)?;
        }
        Ok(disk)
    }

    /// Like [`FileDisk::open`], but fails if a directory does not exist.
    pub fn open_existing(data_dir: &Path, log_dir: &Path) -> Result<FileDisk, FilesError> {
        let data_dir = data_dir
            .canonicalize()
            .map_err(|error| io_error_at(data_dir, error))?;
        let log_dir = log_dir
            .canonicalize()
            .map_err(|error| io_error_at(log_dir, error))?;
        let mut locks = vec![lock(&data_dir)?];
        if log_dir != data_dir {
            locks.push(lock(&log_dir)?);
            check_placement(&data_dir, &log_dir)?;
        }
        let direct = probe_direct(&log_dir)?;
        let shortages = AtomicU64::new(0);
        let free_bytes = AtomicU64::new(u64::MAX);
        Ok(FileDisk {
            data_dir,
            log_dir,
            direct,
            locks: Mutex::new(locks),
            deletions: DeletionWatch::default(),
            pacer: WritePacer::new(),
            reserves: OnceLock::new(),
            log_is_full: OnceLock::new(),
            shortages,
            free_bytes,
        })
    }

    /// Returns the absolute paths of the data directory and the log directory.
    #[doc(hidden)]
    pub fn dirs(&self) -> (&Path, &Path) {
        (&self.data_dir, &self.log_dir)
    }

    /// Opens a slot's segment for the event loop. O_DSYNC is not set: the loop requests it with
    /// each write.
    pub fn segment(&self, slot: u32) -> Result<File, Errno> {
        self.options()
            .open(self.full_path(&segment::file_name(slot)))
            .map_err(errno)
    }

    /// Returns true if the `initialize` file exists. As in ZooKeeper, it marks the ensemble as new.
    pub fn has_initialize_file(&self) -> bool {
        self.data_dir.join(INITIALIZE).exists()
    }

    /// Removes the `initialize` file, so that a disk that is emptied later does not bootstrap
    /// again.
    pub fn forget_new(&self) -> Result<(), FilesError> {
        let marker = self.data_dir.join(INITIALIZE);
        match std::fs::remove_file(&marker) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io_error_at(&marker, error))
            }
            _ => Ok(()),
        }
    }

    fn full_path(&self, name: &str) -> PathBuf {
        if is_in_log_dir(name) {
            self.log_dir.join(name)
        } else {
            self.data_dir.join(name)
        }
    }

    fn options(&self) -> OpenOptions {
        let mut options = private_options();
        if self.direct {
            options.custom_flags(libc::O_NOFOLLOW | libc::O_DIRECT);
        }
        options
    }

    fn options_for(&self, name: &str) -> OpenOptions {
        if is_in_log_dir(name) {
            self.options()
        } else {
            private_options()
        }
    }
}

fn role_of(name: &str) -> FileRole {
    match segment::slot_of(name) {
        Some(_) => FileRole::Segment,
        None if superblock::FILES.contains(&name) => FileRole::Superblock,
        None if falconer_core::feed::is_change_file(name) => FileRole::Changes,
        None => FileRole::Snapshot,
    }
}

/// Returns options for files that only this user may access. Symlinks are not followed, since one
/// could redirect a write to any file.
fn private_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW);
    options
}

impl Disk for FileDisk {
    type File = DataFile;

    fn list(&self) -> Result<Vec<String>, Errno> {
        let mut names = Vec::new();
        for (dir, is_log) in [(&self.data_dir, false), (&self.log_dir, true)] {
            for entry in self
                .open_with_retries(|| std::fs::read_dir(dir))
                .map_err(errno)?
            {
                let entry = entry.map_err(errno)?;
                let Ok(name) = entry.file_name().into_string() else {
                    continue;
                };
                if entry.file_type().map_err(errno)?.is_dir() {
                    continue;
                }
                let ours = is_in_log_dir(&name) == is_log && name != LOCK && name != PROBE;
                names.extend(ours.then_some(name));
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, name: &str) -> Result<Option<DataFile>, Errno> {
        match self.open_with_retries(|| self.options_for(name).open(self.full_path(name))) {
            Ok(file) => Ok(Some(DataFile(file, role_of(name)))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(errno(error)),
        }
    }

    fn create(&self, name: &str) -> Result<DataFile, Errno> {
        self.remove(name)?;
        let role = role_of(name);
        if !self.may_create(role) {
            return Err(Errno::ENOSPC);
        }
        let created = self.open_with_retries(|| {
            self.options_for(name)
                .create_new(true)
                .open(self.full_path(name))
        });
        created
            .map(|file| DataFile(file, role))
            .map_err(|error| self.on_write_error(role, errno(error)))
    }

    fn len(&self, file: &DataFile) -> Result<u64, Errno> {
        file.0
            .metadata()
            .map(|metadata| metadata.len())
            .map_err(errno)
    }

    fn allocate(&self, file: &DataFile, bytes: u64) -> Result<(), Errno> {
        file.0.set_len(bytes).map_err(errno)
    }

    fn read_at(&self, file: &DataFile, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        file.0.read_exact_at(buf, offset).map_err(errno)
    }

    fn write_at(&self, file: &DataFile, offset: u64, buf: &[u8]) -> Result<(), Errno> {
        self.write_paced(file, offset, buf)
            .map_err(|error| self.on_write_error(file.1, errno(error)))
    }

    fn write_parts_at(
        &self,
        file: &DataFile,
        mut offset: u64,
        parts: &[&[u8]],
    ) -> Result<(), Errno> {
        let mut slices: Vec<IoSlice<'_>> = parts
            .iter()
            .filter(|part| !part.is_empty())
            .map(|part| IoSlice::new(part))
            .collect();
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(&file.0, rest, offset));
            let bytes =
                written.map_err(|error| self.on_write_error(file.1, errno(error.into())))?;
            if bytes == 0 {
                return Err(Errno::EIO);
            }
            IoSlice::advance_slices(&mut rest, bytes);
            offset += bytes as u64;
        }
        Ok(())
    }

    fn sync(&self, file: &DataFile) -> Result<(), Errno> {
        file.0
            .sync_data()
            .map_err(|error| self.on_write_error(file.1, errno(error)))
    }

    fn start_writeback(&self, file: &DataFile) {
        super::sys::start_writeback(&file.0);
    }

    fn forget_cache(&self, file: &DataFile) -> Result<(), Errno> {
        super::sys::drop_page_cache(&file.0).map_err(errno)
    }

    fn release_from(&self, file: &DataFile, offset: u64) -> Result<(), Errno> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match rustix::fs::fallocate(
            &file.0,
            flags,
            offset,
            self.len(file)?.saturating_sub(offset),
        ) {
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(errno(error.into())),
        }
    }

    fn sync_names(&self) -> Result<(), Errno> {
        for dir in [&self.data_dir, &self.log_dir] {
            self.open_with_retries(|| File::open(dir))
                .and_then(|dir| dir.sync_all())
                .map_err(errno)?;
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), Errno> {
        match removal::remove(&self.full_path(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(errno(error)),
            _ => Ok(()),
        }
    }

    fn path(&self, name: &str) -> String {
        self.full_path(name).display().to_string()
    }

    fn directory(&self) -> String {
        self.data_dir.display().to_string()
    }
}

#[cfg(test)]
mod tests;
