//! The data directory and the log directory: the [`Disk`] implementation for real files.
//!
//! Log segments, and snapshots while they are written, use O_DIRECT where the file system supports
//! it; all other files go through the page cache. Durability comes from syncing in both cases. A lock
//! file restricts each directory to one process. Directories have mode 0700 and files 0600, because
//! they hold session passwords and client data.
//!
//! Both directories are held open, and every data file is opened, created and removed relative to
//! them. `watcher` runs the checks of `displacement`, `deletions`, `segments` and `acknowledged`,
//! which deal with what other programs do to the directories meanwhile.

mod acknowledged;
mod checks;
mod copies;
mod deletions;
mod directory;
mod displacement;
mod error;
mod flaws;
mod locked;
mod newest_record;
mod pacing;
mod quarantine;
mod read_only;
mod removal;
mod reserve;
mod segments;
mod shortage;
mod shutdown;
mod stop_record;
mod watcher;
mod write_locks;

pub(crate) use directory::Directory;
pub use error::FilesError;
pub(crate) use error::{io_remedy, setup_remedy};
pub use quarantine::outside_quarantine;
pub use read_only::ReadOnlyDisk;
pub(crate) use segments::OpenSegment;
pub(crate) use write_locks::{lock_for_ring, unlock_after_ring};

use acknowledged::AcknowledgedWrites;
use checks::{LOCK, PROBE, check_placement, probe_direct};
use deletions::DeletionWatch;
use displacement::DisplacedPaths;
use error::{errno, io_error_at};
use falconer_log::disk::{Disk, Errno};
use falconer_log::{is_in_log_dir, segment, snapshot, superblock};
use locked::LockedDirectory;
use pacing::WritePacer;
use reserve::DiskReserve;
use rustix::fs::{FallocateFlags, OFlags};
use segments::OpenSegments;
use shortage::FileRole;
use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, mpsc};
use watcher::FileWatcher;

/// Marker file that tells a server with an empty directory to bootstrap a new ensemble.
pub const INITIALIZE: &str = "initialize";

/// The data directory and the log directory, which may be the same. Both stay locked until this is
/// dropped.
pub struct FileDisk {
    data: Arc<LockedDirectory>,
    separate_log: Option<Arc<LockedDirectory>>,
    direct: bool,
    preallocates: bool,
    segments: OpenSegments,
    deletions: DeletionWatch,
    displaced: DisplacedPaths,
    acknowledged: AcknowledgedWrites,
    /// Whether this run leaves a [`stop_record`].
    records_stop: AtomicBool,
    /// See [`shutdown`].
    ignores_changes: AtomicBool,
    /// Set once the server runs.
    watcher: OnceLock<FileWatcher>,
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
        if disk.separate_log.is_some() {
            // A read-only directory would otherwise go unnoticed until the first snapshot.
            probe_direct(&disk.data_dir())?;
        }
        Ok(disk)
    }

    /// Like [`FileDisk::open`], but fails if a directory does not exist.
    pub fn open_existing(data_dir: &Path, log_dir: &Path) -> Result<FileDisk, FilesError> {
        let data = LockedDirectory::open(data_dir)?;
        let separate_log = match data.get().is_at(log_dir) {
            Some(true) => None,
            _ => Some(LockedDirectory::open(log_dir)?),
        };
        if let Some(log) = &separate_log {
            check_placement(&data.get(), &log.get())?;
        }

        let direct = probe_direct(&separate_log.as_ref().unwrap_or(&data).get())?;
        Ok(FileDisk {
            data: Arc::new(data),
            separate_log: separate_log.map(Arc::new),
            direct,
            preallocates: true,
            segments: OpenSegments::default(),
            deletions: DeletionWatch::default(),
            displaced: DisplacedPaths::default(),
            acknowledged: AcknowledgedWrites::default(),
            records_stop: AtomicBool::new(false),
            ignores_changes: AtomicBool::new(false),
            watcher: OnceLock::new(),
            pacer: WritePacer::new(),
            reserves: OnceLock::new(),
            log_is_full: OnceLock::new(),
            shortages: AtomicU64::new(0),
            free_bytes: AtomicU64::new(u64::MAX),
        })
    }

    /// See [`Disk::preallocates`].
    pub(crate) fn preallocating(mut self, preallocates: bool) -> FileDisk {
        self.preallocates = preallocates;
        self
    }

    /// Returns the absolute paths that the data directory and the log directory had when they were
    /// opened.
    pub fn dirs(&self) -> (&Path, &Path) {
        (self.data.path(), self.log().path())
    }

    pub(crate) fn data_dir(&self) -> Arc<Directory> {
        self.data.get()
    }

    /// Returns the data directory, and then the log directory if it is separate.
    pub(crate) fn directories(&self) -> Vec<Arc<Directory>> {
        self.locked_dirs().map(|dir| dir.get()).collect()
    }

    /// Opens a slot's segment for the event loop. O_DSYNC is not set: the loop requests it with
    /// each write.
    pub fn segment(&self, slot: u32) -> Result<File, Errno> {
        self.open_file(&segment::file_name(slot)).map_err(errno)
    }

    /// Returns true if the `initialize` file exists. As in ZooKeeper, it marks the ensemble as new.
    pub(crate) fn has_initialize_file(&self) -> bool {
        self.data_dir().contains(INITIALIZE)
    }

    /// Removes the `initialize` file, so that a disk that is emptied later does not bootstrap
    /// again.
    pub(crate) fn forget_new(&self) -> Result<(), FilesError> {
        self.data_dir()
            .remove_file(INITIALIZE)
            .map_err(|error| io_error_at(&self.data.path().join(INITIALIZE), error))
    }

    fn log(&self) -> &LockedDirectory {
        self.separate_log.as_ref().unwrap_or(&self.data)
    }

    fn locked_dirs(&self) -> impl Iterator<Item = &Arc<LockedDirectory>> {
        std::iter::once(&self.data).chain(&self.separate_log)
    }

    fn dir_of(&self, name: &str) -> &LockedDirectory {
        if is_in_log_dir(name) {
            self.log()
        } else {
            &self.data
        }
    }

    fn flags_for(&self, name: &str) -> OFlags {
        if self.direct && is_in_log_dir(name) {
            OFlags::RDWR | OFlags::DIRECT
        } else {
            OFlags::RDWR
        }
    }

    fn open_file(&self, name: &str) -> std::io::Result<File> {
        self.dir_of(name)
            .get()
            .open_file(name, self.flags_for(name))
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

impl Disk for FileDisk {
    type File = DataFile;

    fn list(&self) -> Result<Vec<String>, Errno> {
        let mut names = Vec::new();
        for (dir, is_log) in [(self.data.get(), false), (self.log().get(), true)] {
            for (name, is_dir) in self.open_with_retries(|| dir.entries()).map_err(errno)? {
                let ours = is_in_log_dir(&name) == is_log && name != LOCK && name != PROBE;
                names.extend((ours && !is_dir).then_some(name));
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, name: &str) -> Result<Option<DataFile>, Errno> {
        match self.open_with_retries(|| self.open_file(name)) {
            Ok(file) => Ok(Some(DataFile(file, role_of(name)))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(errno(error)),
        }
    }

    fn create(&self, name: &str) -> Result<DataFile, Errno> {
        self.remove(name)?;
        if snapshot::zxid_of(name).is_some() {
            self.wait_for_superblock_and_segment();
        }
        let role = role_of(name);
        // The last update goes where it would have gone if the deletion had come just after it.
        if role == FileRole::Superblock && self.ignores_changes() {
            let nowhere = rustix::fs::memfd_create(name, rustix::fs::MemfdFlags::CLOEXEC);
            let file = nowhere.map_err(|error| errno(error.into()))?;
            return Ok(DataFile(file.into(), role));
        }
        // A routine update can replace a missing superblock before any check has seen the gap.
        if role == FileRole::Superblock && self.expected_superblock().is_some() {
            self.note_deletion(name.into());
        }
        if !self.may_create(role) || self.is_being_emptied() {
            return Err(Errno::ENOSPC);
        }
        let flags = self.flags_for(name) | OFlags::CREATE | OFlags::EXCL;
        let created = self.create_in(self.dir_of(name), |dir| {
            // The successor of a deleted directory may hold an old copy.
            dir.remove_file(name)?;
            self.open_with_retries(|| dir.open_file(name, flags))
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

    fn preallocates(&self) -> bool {
        self.preallocates
    }

    fn read_at(&self, file: &DataFile, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        file.0.read_exact_at(buf, offset).map_err(errno)
    }

    fn read_back_at(&self, file: &DataFile, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        self.read_paced(&file.0, offset, buf).map_err(errno)
    }

    fn write_at(&self, file: &DataFile, offset: u64, buf: &[u8]) -> Result<(), Errno> {
        let mut result = self.write_paced(file, offset, buf);

        // A file system may reject O_DIRECT only now, and a file size limit may cut a write short of
        // a block.
        let is_rejected = |error: &std::io::Error| error.kind() == ErrorKind::InvalidInput;
        if file.1 == FileRole::Snapshot && result.as_ref().is_err_and(is_rejected) {
            self.bypass_cache(file, false);
            result = self.write_paced(file, offset, buf);
        }
        result.map_err(|error| self.on_write_error(file.1, errno(error)))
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
        crate::os::sys::start_writeback(&file.0);
    }

    fn bypass_cache(&self, file: &DataFile, bypasses: bool) {
        let flags = if bypasses {
            OFlags::DIRECT
        } else {
            OFlags::empty()
        };
        // If the file system refuses, the page cache gives the same result.
        let _ = rustix::fs::fcntl_setfl(&file.0, flags);
    }

    fn forget_cache(&self, file: &DataFile) -> Result<(), Errno> {
        crate::os::sys::drop_page_cache(&file.0).map_err(errno)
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
        self.locked_dirs()
            .try_for_each(|dir| dir.get().sync())
            .map_err(errno)
    }

    fn remove(&self, name: &str) -> Result<(), Errno> {
        removal::remove(&self.dir_of(name).get(), name)
            .map(drop)
            .map_err(errno)
    }

    fn path(&self, name: &str) -> String {
        self.dir_of(name).path().join(name).display().to_string()
    }

    fn directory(&self) -> String {
        self.data.path().display().to_string()
    }
}

#[cfg(test)]
mod tests;
