//! An open directory. Names resolve in it whatever its path leads to later, so a mount, a move or a
//! changed symbolic link cannot redirect a write.

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::{Errno, retry_on_intr};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) struct Directory {
    file: File,
    /// The path at the time of opening, for messages.
    path: PathBuf,
}

/// What `stat` reports about a name.
pub(crate) struct FileFacts {
    pub bytes: u64,
    pub modified_ms: i64,
    kind: FileType,
    id: (u64, u64),
}

impl FileFacts {
    fn of(stat: &Stat) -> FileFacts {
        FileFacts {
            bytes: stat.st_size as u64,
            modified_ms: stat.st_mtime * 1000 + stat.st_mtime_nsec as i64 / 1_000_000,
            kind: FileType::from_raw_mode(stat.st_mode),
            id: (stat.st_dev, stat.st_ino),
        }
    }
}

fn id_of(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Returns whether a lookup has proved that nothing has the name. Other errors prove nothing.
pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

impl Directory {
    pub(crate) fn open(path: &Path) -> io::Result<Directory> {
        let path = path.canonicalize()?;
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let file = retry_on_intr(|| rustix::fs::open(&path, flags, Mode::empty()))?.into();
        Ok(Directory { file, path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    // ---- files

    /// Opens a file. A new one is accessible only to this user. Symbolic links are not followed,
    /// since one could redirect a write to any file.
    pub(super) fn open_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        self.open_following(name, flags | OFlags::NOFOLLOW)
    }

    fn open_following(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        Ok(retry_on_intr(|| rustix::fs::openat(&self.file, name, flags, mode))?.into())
    }

    /// Creates an empty file in place of any other with that name.
    pub(crate) fn replace_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        self.remove_file(name)?;
        self.open_file(name, flags | OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)
    }

    /// Creates a file that vanishes when it is closed or the process ends.
    pub(crate) fn create_unnamed(&self) -> io::Result<File> {
        static NEXT: AtomicU64 = AtomicU64::new(0);

        self.open_file(".", OFlags::RDWR | OFlags::TMPFILE)
            .or_else(|error| match Errno::from_io_error(&error) {
                // The file system has no unnamed files.
                Some(Errno::OPNOTSUPP | Errno::ISDIR | Errno::NOENT) => {
                    let name = format!(".unnamed-{}", NEXT.fetch_add(1, Ordering::Relaxed));
                    let file = self.replace_file(&name, OFlags::empty())?;
                    self.remove_file(&name).map(|()| file)
                }
                _ => Err(error),
            })
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open_following(name, OFlags::RDONLY)?
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Succeeds if there is no such file.
    pub(super) fn remove_file(&self, name: &str) -> io::Result<()> {
        match rustix::fs::unlinkat(&self.file, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn rename(&self, name: &str, to: &Directory, new_name: &str) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.file, name, &to.file, new_name)?)
    }

    /// Makes the creations, removals and renames in this directory durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Follows a symbolic link.
    pub(crate) fn facts(&self, name: &str) -> io::Result<FileFacts> {
        self.stat(name, AtFlags::empty())
    }

    fn stat(&self, name: &str, flags: AtFlags) -> io::Result<FileFacts> {
        Ok(FileFacts::of(&rustix::fs::statat(&self.file, name, flags)?))
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.facts(name).is_ok()
    }

    /// Returns whether `name` is known to lead to something other than `file`, or to nothing.
    pub(super) fn has_lost(&self, name: &str, file: &File) -> bool {
        match self.facts(name) {
            Ok(named) => file.metadata().is_ok_and(|open| id_of(&open) != named.id),
            Err(error) => is_absent(&error),
        }
    }

    // ---- listings

    /// Returns every name that is valid UTF-8, and whether it is that of a directory.
    pub(super) fn entries(&self) -> io::Result<Vec<(String, bool)>> {
        let mut entries = Vec::new();
        for entry in Dir::read_from(&self.file)? {
            let entry = entry?;
            let name = match entry.file_name().to_str() {
                Ok("." | "..") | Err(_) => continue,
                Ok(name) => name,
            };
            let kind = match entry.file_type() {
                FileType::Unknown => self
                    .stat(name, AtFlags::SYMLINK_NOFOLLOW)
                    .map_or(FileType::Unknown, |facts| facts.kind),
                kind => kind,
            };
            entries.push((name.to_string(), kind.is_dir()));
        }
        Ok(entries)
    }

    /// Returns the regular files, or none if the directory cannot be read.
    pub(crate) fn files(&self) -> impl Iterator<Item = (String, FileFacts)> {
        let entries = self.entries().unwrap_or_default();
        entries.into_iter().filter_map(|(name, _)| {
            let facts = self.stat(&name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            facts.kind.is_file().then_some((name, facts))
        })
    }

    /// Returns the total length of the regular files.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.files().map(|(_, facts)| facts.bytes).sum()
    }

    // ---- subdirectories

    pub(super) fn child(&self, name: &str) -> io::Result<Directory> {
        Ok(Directory {
            file: self.open_following(name, OFlags::DIRECTORY)?,
            path: self.path.join(name),
        })
    }

    /// Succeeds if the directory exists already.
    pub(super) fn create_child(&self, name: &str) -> io::Result<Directory> {
        match rustix::fs::mkdirat(&self.file, name, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => self.child(name),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn remove_child(&self, name: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(&self.file, name, AtFlags::REMOVEDIR)?)
    }

    // ---- the directory itself

    /// Returns the available and total bytes of the file system.
    pub(crate) fn room(&self) -> io::Result<(u64, u64)> {
        let stat = rustix::fs::fstatvfs(&self.file)?;
        Ok((stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
    }

    /// Returns the available inodes, unless the file system has no such limit.
    pub(super) fn free_inodes(&self) -> Option<u64> {
        let stat = rustix::fs::fstatvfs(&self.file).ok()?;
        (stat.f_files > 0).then_some(stat.f_favail)
    }

    pub(super) fn device(&self) -> Option<u64> {
        self.file.metadata().ok().map(|metadata| metadata.dev())
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.file.metadata().is_ok_and(|own| own.nlink() == 0)
    }

    /// Returns whether `path` leads to this directory, or `None` if that cannot be determined.
    pub(super) fn is_at(&self, path: &Path) -> Option<bool> {
        match path.metadata() {
            Ok(named) => Some(id_of(&self.file.metadata().ok()?) == id_of(&named)),
            Err(error) => is_absent(&error).then_some(false),
        }
    }

    /// Returns the path that leads to this directory now. There is none if it is deleted, unmounted
    /// or hidden by a mount.
    pub(super) fn location(&self) -> Option<PathBuf> {
        let linked = std::fs::read_link(format!("/proc/self/fd/{}", self.file.as_raw_fd()));
        let path = linked.unwrap_or_else(|_| self.path.clone());
        self.is_at(&path)?.then_some(path)
    }
}
