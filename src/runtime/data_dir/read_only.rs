//! Read-only access to data files. It takes no lock, so it works while their server is running.
//!
//! A file may change while it is read; callers detect that through checksums.

use super::{DataFile, errno, role_of};
use falconer_log::disk::{Disk, Errno};
use falconer_log::is_in_log_dir;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A [`Disk`] on which every modification fails with EROFS.
pub struct ReadOnlyDisk {
    data_dir: PathBuf,
    log_dir: PathBuf,
}

const READ_ONLY: Errno = Errno(libc::EROFS);

impl ReadOnlyDisk {
    pub fn new(data_dir: &Path, log_dir: &Path) -> ReadOnlyDisk {
        ReadOnlyDisk {
            data_dir: data_dir.into(),
            log_dir: log_dir.into(),
        }
    }

    /// Returns a disk for the directory that contains `file`, and the file's name in it.
    pub fn beside(file: &Path) -> (ReadOnlyDisk, String) {
        let dir = file
            .parent()
            .filter(|dir| !dir.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        (
            ReadOnlyDisk::new(dir, dir),
            file.file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned(),
        )
    }

    fn full_path(&self, name: &str) -> PathBuf {
        if is_in_log_dir(name) {
            self.log_dir.join(name)
        } else {
            self.data_dir.join(name)
        }
    }
}

impl Disk for ReadOnlyDisk {
    type File = DataFile;

    fn list(&self) -> Result<Vec<String>, Errno> {
        let mut names = Vec::new();
        for dir in [&self.data_dir, &self.log_dir] {
            for entry in std::fs::read_dir(dir).map_err(errno)? {
                names.extend(entry.map_err(errno)?.file_name().into_string());
            }
        }
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    fn open(&self, name: &str) -> Result<Option<DataFile>, Errno> {
        match File::open(self.full_path(name)) {
            Ok(file) => Ok(Some(DataFile(file, role_of(name)))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(errno(error)),
        }
    }

    fn len(&self, file: &DataFile) -> Result<u64, Errno> {
        file.0
            .metadata()
            .map(|metadata| metadata.len())
            .map_err(errno)
    }

    fn read_at(&self, file: &DataFile, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        file.0.read_exact_at(buf, offset).map_err(errno)
    }

    fn path(&self, name: &str) -> String {
        self.full_path(name).display().to_string()
    }

    fn directory(&self) -> String {
        self.data_dir.display().to_string()
    }

    fn forget_cache(&self, _: &DataFile) -> Result<(), Errno> {
        Ok(())
    }

    fn create(&self, _: &str) -> Result<DataFile, Errno> {
        Err(READ_ONLY)
    }

    fn allocate(&self, _: &DataFile, _: u64) -> Result<(), Errno> {
        Err(READ_ONLY)
    }

    fn write_at(&self, _: &DataFile, _: u64, _: &[u8]) -> Result<(), Errno> {
        Err(READ_ONLY)
    }

    fn sync(&self, _: &DataFile) -> Result<(), Errno> {
        Err(READ_ONLY)
    }

    fn sync_names(&self) -> Result<(), Errno> {
        Err(READ_ONLY)
    }

    fn remove(&self, _: &str) -> Result<(), Errno> {
        Err(READ_ONLY)
    }
}
