//! The file abstraction used by startup and background jobs: a flat set of named files, read and
//! written at offsets.
//!
//! `FileDisk` in the runtime implements it on real directories, and `testing::disk::SimDisk` on a
//! simulated disk that loses unsynced writes. There is no rename, because no file format needs one.

use std::fmt;
use std::ops::Deref;

/// An operating system error number. Every disk error is reported as one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Errno(pub i32);

impl Errno {
    pub(super) const ENOENT: Errno = Errno(2);
    pub const EIO: Errno = Errno(5);
    pub const ENOSPC: Errno = Errno(28);

    /// Returns whether a file cannot grow: the disk is full, or a quota or the file size limit is
    /// reached.
    pub fn is_full(self) -> bool {
        matches!(self.0, libc::ENOSPC | libc::EDQUOT | libc::EFBIG)
    }

    /// Returns what the error says about the disk. An unknown error is a failure.
    pub fn class(self) -> ErrorClass {
        match self.0 {
            // io_uring cancels an operation for which it cannot start a worker thread.
            libc::EINTR | libc::EAGAIN | libc::ECANCELED => ErrorClass::Transient,
            libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS => ErrorClass::Exhausted,
            _ if self.is_full() => ErrorClass::Exhausted,
            _ => ErrorClass::Failed,
        }
    }

    /// Returns whether the error is fatal. After any other, the operation may be repeated from its
    /// first write.
    pub fn is_failure(self) -> bool {
        self.class() == ErrorClass::Failed || falconer_wire::mutant!(ShortageIsFatal)
    }
}

/// The three kinds of I/O error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorClass {
    /// The operation was interrupted or could not start.
    Transient,
    /// Descriptors, memory or disk space ran out. The operation can succeed once some are free.
    Exhausted,
    /// The disk can no longer be trusted.
    Failed,
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        std::io::Error::from_raw_os_error(self.0).fmt(f)
    }
}

impl std::error::Error for Errno {}

/// Synchronous access to the data files. For `superblock` and `log.*`, offsets, lengths and buffers
/// must be block-aligned (`limits::BLOCK_BYTES`), because those files may be open with `O_DIRECT`.
/// `snapshot.*` has no such requirement.
pub trait Disk {
    type File;

    /// Returns all file names, sorted.
    fn list(&self) -> Result<Vec<String>, Errno>;
    /// Opens a file, or returns `None` if it does not exist.
    fn open(&self, name: &str) -> Result<Option<Self::File>, Errno>;
    /// Creates an empty file, first removing any file with that name.
    fn create(&self, name: &str) -> Result<Self::File, Errno>;
    fn len(&self, file: &Self::File) -> Result<u64, Errno>;
    /// Sets the file's length to `bytes`. New bytes read as zero. Whether space is reserved depends
    /// on the file system.
    fn allocate(&self, file: &Self::File, bytes: u64) -> Result<(), Errno>;
    /// Whether a new segment gets its disk space at once, and not with each write.
    fn preallocates(&self) -> bool {
        true
    }
    /// Fills `buf` or fails. Reading past the end fails with EIO.
    fn read_at(&self, file: &Self::File, offset: u64, buf: &mut [u8]) -> Result<(), Errno>;
    /// Like [`Disk::read_at`], to verify a bulk write. It may wait so that the log comes first.
    fn read_back_at(&self, file: &Self::File, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        self.read_at(file, offset, buf)
    }
    /// Writes all of `buf` or fails. The data is not durable until [`Disk::sync`].
    fn write_at(&self, file: &Self::File, offset: u64, buf: &[u8]) -> Result<(), Errno>;
    /// Like [`Disk::write_at`], for consecutive parts.
    fn write_parts_at(&self, file: &Self::File, offset: u64, parts: &[&[u8]]) -> Result<(), Errno> {
        self.write_at(file, offset, &parts.concat())
    }
    /// Makes the file's data and length durable. After an error, the data must be written again: a
    /// second sync would report success.
    fn sync(&self, file: &Self::File) -> Result<(), Errno>;
    /// Starts writing the file's cached data to the disk, so that the next [`Disk::sync`] has less
    /// to wait for. Makes nothing durable, and leaves errors to that sync.
    fn start_writeback(&self, _file: &Self::File) {}
    /// Sets whether reads and writes of a snapshot bypass the page cache, if the file system allows
    /// that. They must then be block-aligned.
    fn bypass_cache(&self, _file: &Self::File, _bypasses: bool) {}
    /// Frees the disk space of the file from `offset` on, if the file system can. Its length stays,
    /// and those bytes may then read as zero.
    fn release_from(&self, _file: &Self::File, _offset: u64) -> Result<(), Errno> {
        Ok(())
    }

    /// Drops cached data, so that the next read comes from stable storage. Call after
    /// [`Disk::sync`].
    fn forget_cache(&self, file: &Self::File) -> Result<(), Errno>;
    /// Makes all earlier file creations and removals durable.
    fn sync_names(&self) -> Result<(), Errno>;
    fn remove(&self, name: &str) -> Result<(), Errno>;
    /// Returns the file's path, for messages.
    fn path(&self, name: &str) -> String;
    /// Returns the data directory's path, for messages.
    fn directory(&self) -> String;
}

/// References and smart pointers to a disk are disks too.
impl<P> Disk for P
where
    P: Deref,
    P::Target: Disk,
{
    type File = <P::Target as Disk>::File;

    fn list(&self) -> Result<Vec<String>, Errno> {
        (**self).list()
    }
    fn open(&self, name: &str) -> Result<Option<Self::File>, Errno> {
        (**self).open(name)
    }
    fn create(&self, name: &str) -> Result<Self::File, Errno> {
        (**self).create(name)
    }
    fn len(&self, file: &Self::File) -> Result<u64, Errno> {
        (**self).len(file)
    }
    fn allocate(&self, file: &Self::File, bytes: u64) -> Result<(), Errno> {
        (**self).allocate(file, bytes)
    }
    fn preallocates(&self) -> bool {
        (**self).preallocates()
    }
    fn read_at(&self, file: &Self::File, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        (**self).read_at(file, offset, buf)
    }
    fn read_back_at(&self, file: &Self::File, offset: u64, buf: &mut [u8]) -> Result<(), Errno> {
        (**self).read_back_at(file, offset, buf)
    }
    fn write_at(&self, file: &Self::File, offset: u64, buf: &[u8]) -> Result<(), Errno> {
        (**self).write_at(file, offset, buf)
    }
    fn write_parts_at(&self, file: &Self::File, offset: u64, parts: &[&[u8]]) -> Result<(), Errno> {
        (**self).write_parts_at(file, offset, parts)
    }
    fn sync(&self, file: &Self::File) -> Result<(), Errno> {
        (**self).sync(file)
    }
    fn start_writeback(&self, file: &Self::File) {
        (**self).start_writeback(file);
    }
    fn bypass_cache(&self, file: &Self::File, bypasses: bool) {
        (**self).bypass_cache(file, bypasses);
    }
    fn forget_cache(&self, file: &Self::File) -> Result<(), Errno> {
        (**self).forget_cache(file)
    }
    fn release_from(&self, file: &Self::File, offset: u64) -> Result<(), Errno> {
        (**self).release_from(file, offset)
    }

    fn sync_names(&self) -> Result<(), Errno> {
        (**self).sync_names()
    }
    fn remove(&self, name: &str) -> Result<(), Errno> {
        (**self).remove(name)
    }
    fn path(&self, name: &str) -> String {
        (**self).path(name)
    }
    fn directory(&self) -> String {
        (**self).directory()
    }
}
