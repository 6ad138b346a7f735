//! The part of a backup that its client has not read yet, kept on disk so that the backup's view of
//! the tree can be released.

use super::CHUNK_BYTES;
use crate::data_dir::Directory;
use crate::os::sys;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Dirty pages count towards a container's memory limit, so they are written back after this many
/// bytes.
const SYNC_BYTES: u64 = 4 << 20;

/// A byte queue in an unnamed file, which vanishes when it is dropped or the process ends.
pub(super) struct SpillFile {
    file: File,
    dir: Arc<Directory>,
    free_bytes_min: u64,
    read: u64,
    written: u64,
}

impl SpillFile {
    /// Creates a queue that leaves `free_bytes_min` of the file system free.
    pub(super) fn create(dir: Arc<Directory>, free_bytes_min: u64) -> io::Result<SpillFile> {
        Ok(SpillFile {
            file: dir.create_unnamed()?,
            dir,
            free_bytes_min,
            read: 0,
            written: 0,
        })
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (free_bytes, _) = self.dir.room()?;
        if free_bytes.saturating_sub(bytes.len() as u64) < self.free_bytes_min {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_all_at(bytes, self.written)?;
        let synced_steps = self.written / SYNC_BYTES;
        self.written += bytes.len() as u64;
        if self.written / SYNC_BYTES > synced_steps {
            self.file.sync_data()?;
            sys::drop_page_cache(&self.file)?;
        }
        Ok(())
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut chunk = vec![0; (self.written - self.read).min(CHUNK_BYTES as u64) as usize];
        self.file.read_exact_at(&mut chunk, self.read)?;
        self.read += chunk.len() as u64;
        Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spill_file_keeps_the_order_and_leaves_space_free() {
        let dir = tempfile::tempdir().unwrap();
        let held = Arc::new(Directory::open(dir.path()).unwrap());
        let mut spill = SpillFile::create(held.clone(), 0).unwrap();
        let bytes = b"abc".repeat(CHUNK_BYTES / 2);
        for part in bytes.chunks(100_000) {
            spill.push(part).unwrap();
        }
        assert_eq!(
            std::iter::from_fn(|| spill.pop().unwrap())
                .collect::<Vec<_>>()
                .concat(),
            bytes
        );
        assert_eq!(
            SpillFile::create(held.clone(), u64::MAX)
                .unwrap()
                .push(b"a")
                .unwrap_err()
                .kind(),
            io::ErrorKind::StorageFull
        );
    }
}
