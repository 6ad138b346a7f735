//! The log of the reference programs: one preallocated file that is written as a ring, with the
//! flags of the server's log.

use falconer_log::LogWriteBuffer;
use falconer_runtime::ring::{IoRing, WriteTarget};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::limits::BLOCK_BYTES;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// The size of a log segment.
pub const FILE_BYTES: u64 = 64 << 20;
/// Maximum size of one write.
const WRITE_BYTES_MAX: usize = 4 << 20;
/// Write buffers up to this size are reused.
const POOLED_BYTES_MAX: usize = 512 << 10;

/// A file of zeros that is open for synchronous writes. It has no name, so it disappears when the
/// process exits.
pub struct LogFile {
    pub file: File,
    /// True if writes bypass the page cache.
    pub direct: bool,
}

impl LogFile {
    pub fn create(dir: &Path) -> io::Result<LogFile> {
        let path = dir.join(format!("reference-log-{}.tmp", std::process::id()));
        let fresh = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        let fresh = fresh.map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot create {}: {error}", path.display()),
            )
        })?;
        let open = |flags| {
            OpenOptions::new()
                .write(true)
                .custom_flags(flags)
                .open(&path)
        };
        let log = match open(libc::O_DSYNC | libc::O_DIRECT) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                open(libc::O_DSYNC).map(|file| LogFile {
                    file,
                    direct: false,
                })
            }
            opened => opened.map(|file| LogFile { file, direct: true }),
        };
        fs::remove_file(&path)?;
        let zeros = AlignedBuf::with_capacity(1 << 20);
        for offset in (0..FILE_BYTES).step_by(zeros.len()) {
            fresh.write_all_at(&zeros, offset)?;
        }
        fresh.sync_all()?;
        log
    }
}

/// Group commit: one write is in flight, and whatever is appended meanwhile forms the next write. A
/// position counts appended bytes.
pub struct GroupLog {
    file: LogFile,
    offset: u64,
    unwritten: VecDeque<u8>,
    appended: u64,
    durable: u64,
    /// The position that the write in flight makes durable.
    writing: Option<u64>,
    /// Write buffers by size. The ring always writes a whole buffer.
    pool: BTreeMap<usize, Arc<AlignedBuf>>,
}

impl GroupLog {
    pub fn new(file: LogFile) -> GroupLog {
        GroupLog {
            file,
            offset: 0,
            unwritten: VecDeque::new(),
            appended: 0,
            durable: 0,
            writing: None,
            pool: BTreeMap::new(),
        }
    }

    /// Appends a record and returns the position of its end.
    pub(crate) fn append(&mut self, record: &[u8]) -> u64 {
        self.unwritten.extend(record);
        self.appended += record.len() as u64;
        self.appended
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    /// Takes a completed write from the ring.
    pub(crate) fn reap(&mut self, ring: &mut IoRing) -> io::Result<()> {
        if let Some(written) = ring.next_written() {
            if written.errno != 0 {
                return Err(io::Error::from_raw_os_error(written.errno));
            }
            self.durable = self.writing.take().expect("a write was in flight");
        }
        Ok(())
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Starts the next write, unless one is in flight.
    pub(crate) fn write(&mut self, ring: &mut IoRing) -> io::Result<()> {
        if self.is_writing() || self.unwritten.is_empty() {
            return Ok(());
        }
        let bytes = self.unwritten.len().min(WRITE_BYTES_MAX);
        let size = bytes.next_multiple_of(BLOCK_BYTES);
        let mut block = self
            .pool
            .remove(&size)
            .unwrap_or_else(|| Arc::new(AlignedBuf::with_capacity(size)));
        let (records, padding) = Arc::get_mut(&mut block)
            .expect("no write is in flight")
            .split_at_mut(bytes);
        self.unwritten.read_exact(records)?;
        padding.fill(0);
        if size <= POOLED_BYTES_MAX {
            self.pool.insert(size, block.clone());
        }
        if self.offset + size as u64 > FILE_BYTES {
            self.offset = 0;
        }
        let target = WriteTarget {
            file: self.file.file.as_raw_fd(),
            offset: self.offset,
            dsync: false,
        };
        ring.write(self.durable, target, LogWriteBuffer::Block(block));
        self.offset += size as u64;
        self.writing = Some(self.durable + bytes as u64);
        Ok(())
    }
}
