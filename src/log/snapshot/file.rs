//! Writes a snapshot file, and reads each part back from the device.
//!
//! No part stays in the page cache, because a snapshot is as large as the tree and rarely read. All
//! but the last bypass it, which saves allocating its pages and two copies.

use super::{SnapshotFileEncoder, SnapshotPointer, file_name};
use crate::disk::{Disk, Errno};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::LogPosition;
use falconer_wire::limits::BLOCK_BYTES;

/// Bytes written per fsync. Kept small because a log write may have to wait for them.
const WRITE_BYTES: usize = 2 << 20;
/// Read size for verifying written data.
const READ_BACK_BYTES: usize = 256 << 10;

/// The bytes of the next write, at an aligned address. Unlike an [`AlignedBuf`], it touches only the
/// memory that it fills.
struct PendingWrite {
    buffer: Vec<u8>,
    start: usize,
}

impl PendingWrite {
    fn new() -> PendingWrite {
        let mut buffer: Vec<u8> = Vec::with_capacity(BLOCK_BYTES + WRITE_BYTES);
        let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        buffer.resize(start, 0);
        PendingWrite { buffer, start }
    }

    fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    fn is_full(&self) -> bool {
        self.bytes().len() == WRITE_BYTES
    }

    /// Appends as many of `bytes` as fit, and returns the rest.
    fn fill<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let room = WRITE_BYTES - self.bytes().len();
        let (fitting, rest) = bytes.split_at(room.min(bytes.len()));
        self.buffer.extend_from_slice(fitting);
        rest
    }

    fn clear(&mut self) {
        self.buffer.truncate(self.start);
    }
}

/// A snapshot file being written on the background thread. Dropping it unfinished leaves an
/// unreferenced file; [`SnapshotFile::abandon`] removes the file.
pub struct SnapshotFile<D: Disk> {
    disk: D,
    file: D::File,
    name: String,
    encoder: SnapshotFileEncoder,
    pending: PendingWrite,
    written: u64,
}

impl<D: Disk> SnapshotFile<D> {
    /// Creates the file for the snapshot at `position`.
    pub fn create(disk: D, cluster: u128, position: LogPosition) -> Result<SnapshotFile<D>, Errno> {
        let name = file_name(position.zxid);
        let file = disk.create(&name)?;
        let mut header = Vec::new();
        let encoder = SnapshotFileEncoder::new(cluster, position, &mut header);
        let mut snapshot = SnapshotFile {
            disk,
            file,
            name,
            encoder,
            pending: PendingWrite::new(),
            written: 0,
        };
        snapshot.append(&header)?;
        Ok(snapshot)
    }

    /// Returns the number of bytes encoded so far, for rate limiting.
    pub fn bytes(&self) -> u64 {
        self.encoder.bytes
    }

    /// Adds one chunk.
    pub fn push(&mut self, payload: &[u8]) -> Result<(), Errno> {
        self.push_parts(&[payload])
    }

    /// Adds one chunk whose payload is in `parts`.
    pub fn push_parts(&mut self, parts: &[&[u8]]) -> Result<(), Errno> {
        let header = self.encoder.begin_chunk(parts);
        for part in [&header[..]].iter().chain(parts) {
            self.encoder.count(part);
            self.append(part)?;
        }
        Ok(())
    }

    fn append(&mut self, mut bytes: &[u8]) -> Result<(), Errno> {
        while !bytes.is_empty() {
            bytes = self.pending.fill(bytes);
            if self.pending.is_full() {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Writes and syncs the pending bytes, and compares them with what the device returns.
    fn flush(&mut self) -> Result<(), Errno> {
        let SnapshotFile { disk, file, .. } = &*self;
        let bytes = self.pending.bytes();
        // The last write need not end with a block.
        disk.bypass_cache(file, self.pending.is_full());
        disk.write_at(file, self.written, bytes)?;
        disk.sync(file)?;
        disk.forget_cache(file)?;

        let mut buffer = AlignedBuf::with_capacity(READ_BACK_BYTES.min(bytes.len()));
        let mut offset = self.written;
        for expected in bytes.chunks(READ_BACK_BYTES) {
            let read = &mut buffer[..expected.len()];
            disk.read_back_at(file, offset, read)?;
            if read != expected {
                return Err(Errno::EIO);
            }
            offset += expected.len() as u64;
        }
        disk.forget_cache(file)?;

        self.written = offset;
        self.pending.clear();
        Ok(())
    }

    /// Writes the trailer and syncs the directory. The journal must not be notified before this
    /// succeeds.
    pub fn finish(mut self) -> Result<SnapshotPointer, Errno> {
        let mut trailer = Vec::new();
        let pointer = self.encoder.finish(&mut trailer);
        self.append(&trailer)?;
        self.flush()?;
        self.disk.sync_names()?;
        Ok(pointer)
    }

    /// Removes the partial file.
    pub fn abandon(self) -> Result<(), Errno> {
        self.disk.remove(&self.name)?;
        self.disk.sync_names()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{CHUNK_HEADER_BYTES, END_BYTES, read};
    use super::*;
    use crate::testing::disk::SimDisk;
    use falconer_wire::zxid::Zxid;

    fn create(disk: &SimDisk) -> SnapshotFile<&SimDisk> {
        let position = LogPosition {
            zxid: Zxid::new(1, 7),
            chain: 9,
        };
        SnapshotFile::create(disk, 5, position).unwrap()
    }

    #[test]
    fn an_unreadable_chunk_fails_at_once() {
        let disk = SimDisk::new(1);
        let mut file = create(&disk);
        disk.strike_read((WRITE_BYTES / READ_BACK_BYTES - 1) as u64);
        assert_eq!(file.push(&vec![3; WRITE_BYTES]), Err(Errno::EIO));
    }

    #[test]
    fn a_file_may_end_before_with_or_after_a_whole_write() {
        let filling_bytes = WRITE_BYTES - 2 * END_BYTES - CHUNK_HEADER_BYTES;
        for bytes in [-1, 0, 1, 64, 65].map(|more| filling_bytes.strict_add_signed(more)) {
            let disk = SimDisk::new(1);
            let mut file = create(&disk);
            let payload = vec![3; bytes];
            file.push(&payload).unwrap();
            let pointer = file.finish().unwrap();

            let check = |chunk: &[u8]| assert!(chunk == payload);
            let found = read(&disk, &pointer.file_name(), 5, check, |_| ());
            assert_eq!(found, Ok(pointer), "{bytes}");
        }
    }
}
