//! Receives a snapshot from a peer. It is written in chunks under its final name, read back, and
//! verified against the announced pointer.
//!
//! The file has no effect until `Journal::install` records it in the superblock. If that never
//! happens, the next startup removes it.

use super::disk::{Disk, Errno};
use super::snapshot::{self, SnapshotFileError, SnapshotPointer, SnapshotReader};

/// Amount of unsynced data that triggers an fsync.
const SYNC_BYTES: u64 = 16 << 20;
/// The disk writes each such part while the next one is loaded.
const WRITEBACK_BYTES: u64 = 1 << 20;

/// A snapshot being received on the background thread. It survives a lost link and resumes where it
/// stopped. Dropping it unfinished leaves an unreferenced file; [`IncomingSnapshot::abandon`]
/// removes the file.
pub struct IncomingSnapshot<D: Disk> {
    disk: D,
    file: D::File,
    cluster: u128,
    reader: SnapshotReader,
    pointer: SnapshotPointer,
    received: u64,
    synced: u64,
}

impl<D: Disk> IncomingSnapshot<D> {
    /// Creates the file, replacing any of the same name. Call only if `Journal::receivable` returns
    /// true.
    pub fn create(
        disk: D,
        cluster: u128,
        pointer: SnapshotPointer,
    ) -> Result<IncomingSnapshot<D>, Errno> {
        let file = disk.create(&pointer.file_name())?;
        Ok(IncomingSnapshot {
            disk,
            file,
            cluster,
            reader: SnapshotReader::new(cluster, pointer.bytes),
            pointer,
            received: 0,
            synced: 0,
        })
    }

    /// Returns the announced snapshot.
    pub fn pointer(&self) -> SnapshotPointer {
        self.pointer
    }

    /// Returns the number of bytes received, which is the offset at which the sender must resume.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Writes the next chunk. A chunk at the wrong offset or past the announced length has no
    /// effect and returns [`SnapshotFileError::Misplaced`].
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), SnapshotFileError> {
        if offset != self.received || bytes.len() as u64 > self.pointer.bytes - self.received {
            return Err(SnapshotFileError::Misplaced(self.received));
        }
        if self.received - self.synced >= SYNC_BYTES {
            self.disk.sync(&self.file)?;
            // Reusing a few pages is cheaper than allocating pages for the whole file.
            self.disk.forget_cache(&self.file)?;
            self.synced = self.received;
        }
        self.disk.write_at(&self.file, offset, bytes)?;
        self.received += bytes.len() as u64;
        if self.received / WRITEBACK_BYTES > offset / WRITEBACK_BYTES {
            self.disk.start_writeback(&self.file);
        }
        Ok(())
    }

    /// Verifies what was written since the last call, and passes its records to `on_records`. They
    /// are valid only if the file finishes.
    pub fn read_back(&mut self, on_records: impl FnMut(&[u8])) -> Result<(), SnapshotFileError> {
        self.reader
            .read_until(&self.disk, &self.file, self.received, on_records)
    }

    /// Syncs the file and its directory, then verifies that it is the announced snapshot. On
    /// success, the caller may install it. If verification fails, the file is removed. Only
    /// [`SnapshotFileError::Io`] indicates a problem with the local disk.
    pub fn finish(mut self) -> Result<SnapshotPointer, SnapshotFileError> {
        let checked = self.check();
        match checked {
            Ok(()) => Ok(self.pointer),
            // A disk failure ends the process, so do not try to remove the file.
            Err(SnapshotFileError::Io(errno)) if errno.is_failure() => {
                Err(SnapshotFileError::Io(errno))
            }
            Err(bad) => {
                self.abandon()?;
                Err(bad)
            }
        }
    }

    fn check(&mut self) -> Result<(), SnapshotFileError> {
        self.disk.sync(&self.file)?;
        self.disk.sync_names()?;
        self.read_back(|_| ())?;
        if self.received < self.pointer.bytes {
            return Err(SnapshotFileError::Trailer);
        }
        let cached = self.reader.finish(&self.disk, &self.file)?;

        // Those reads came from the page cache, and installing the file discards the log.
        self.disk.forget_cache(&self.file)?;
        let name = self.pointer.file_name();
        let stored = snapshot::read(&self.disk, &name, self.cluster, |_| (), |_| ())?;
        self.disk.forget_cache(&self.file)?;

        if cached == self.pointer && stored == self.pointer {
            Ok(())
        } else {
            Err(SnapshotFileError::Other)
        }
    }

    /// Removes the partial file.
    pub fn abandon(self) -> Result<(), Errno> {
        self.disk.remove(&self.pointer.file_name())?;
        self.disk.sync_names()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outgoing::OutgoingSnapshots;
    use crate::snapshot::{SnapshotFile, read};
    use crate::testing::disk::SimDisk;
    use falconer_wire::batch::LogPosition;
    use falconer_wire::zxid::Zxid;

    fn sender() -> (SimDisk, SnapshotPointer) {
        let disk = SimDisk::new(1);
        let mut file = SnapshotFile::create(
            &disk,
            5,
            LogPosition {
                zxid: Zxid::new(1, 7),
                chain: 9,
            },
        )
        .unwrap();
        for i in 0..50 {
            file.push(&vec![i; 1000 * usize::from(i)]).unwrap();
        }
        let pointer = file.finish().unwrap();
        (disk, pointer)
    }

    /// Sends the next `chunks` chunks.
    fn send(
        from: &SimDisk,
        pointer: &SnapshotPointer,
        to: &mut IncomingSnapshot<&SimDisk>,
        chunks: u64,
    ) {
        let mut outgoing = OutgoingSnapshots::default();
        let mut buf = vec![0; 70_000];
        for _ in 0..chunks {
            let len = outgoing
                .read(from, 5, 2, pointer, to.received(), &mut buf)
                .unwrap();
            to.write(to.received(), &buf[..len]).unwrap();
        }
    }

    #[test]
    fn the_announced_snapshot_is_accepted() {
        let (from, pointer) = sender();
        let disk = SimDisk::new(2);
        let mut incoming = IncomingSnapshot::create(&disk, 5, pointer).unwrap();
        send(&from, &pointer, &mut incoming, 3);
        let received = incoming.received();
        assert_eq!(
            incoming.write(received - 1, b"x"),
            Err(SnapshotFileError::Misplaced(received))
        );
        assert_eq!(
            incoming.write(received + 1, b"x"),
            Err(SnapshotFileError::Misplaced(received))
        );
        send(
            &from,
            &pointer,
            &mut incoming,
            pointer.bytes.div_ceil(70_000) - 3,
        );
        assert_eq!(incoming.received(), pointer.bytes);
        assert_eq!(
            incoming.write(pointer.bytes, b"x"),
            Err(SnapshotFileError::Misplaced(pointer.bytes))
        );
        assert_eq!(incoming.finish(), Ok(pointer));
        disk.power_on_worst();
        assert_eq!(
            read(&disk, &pointer.file_name(), 5, |_| (), |_| ()),
            Ok(pointer)
        );
    }

    #[test]
    fn records_are_passed_on_once_and_as_soon_as_their_chunk_is_complete() {
        let (from, pointer) = sender();
        let disk = SimDisk::new(2);
        let mut incoming = IncomingSnapshot::create(&disk, 5, pointer).unwrap();
        let mut chunks = Vec::new();
        for part in from.contents(&pointer.file_name()).chunks(997) {
            incoming.write(incoming.received(), part).unwrap();
            let before = chunks.len();
            incoming
                .read_back(|records| chunks.push(records.len()))
                .unwrap();
            assert!(chunks.len() <= before + 1);
        }
        assert!(chunks.into_iter().eq((0..50).map(|number| 1000 * number)));
        assert_eq!(incoming.finish(), Ok(pointer));
    }

    #[test]
    fn a_mismatching_snapshot_is_rejected_and_removed() {
        let (from, pointer) = sender();
        for (what, announced) in [
            (
                "digest",
                SnapshotPointer {
                    digest: pointer.digest ^ 1,
                    ..pointer
                },
            ),
            (
                "chain",
                SnapshotPointer {
                    position: LogPosition {
                        chain: 8,
                        ..pointer.position
                    },
                    ..pointer
                },
            ),
            (
                "zxid",
                SnapshotPointer {
                    position: LogPosition {
                        zxid: Zxid(9),
                        ..pointer.position
                    },
                    ..pointer
                },
            ),
            (
                "length",
                SnapshotPointer {
                    bytes: pointer.bytes + 1,
                    ..pointer
                },
            ),
        ] {
            let disk = SimDisk::new(2);
            let mut incoming = IncomingSnapshot::create(&disk, 5, announced).unwrap();
            send(
                &from,
                &pointer,
                &mut incoming,
                pointer.bytes.div_ceil(70_000),
            );
            assert!(
                matches!(incoming.finish(), Err(bad) if !matches!(bad, SnapshotFileError::Io(_))),
                "{what}"
            );
            assert!(
                disk.open(&announced.file_name()).unwrap().is_none(),
                "{what}"
            );
        }
        let disk = SimDisk::new(2);
        let mut incoming = IncomingSnapshot::create(&disk, 5, pointer).unwrap();
        send(&from, &pointer, &mut incoming, 3);
        assert!(
            incoming.finish().is_err(),
            "an incomplete snapshot is rejected"
        );
        let mut incoming = IncomingSnapshot::create(&disk, 6, pointer).unwrap();
        send(
            &from,
            &pointer,
            &mut incoming,
            pointer.bytes.div_ceil(70_000),
        );
        assert_eq!(
            incoming.finish(),
            Err(SnapshotFileError::Header),
            "another ensemble's snapshot is rejected"
        );
    }
}
