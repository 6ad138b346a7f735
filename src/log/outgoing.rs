//! Reads snapshots in chunks for sending to peers, verifying them on the way.
//!
//! The last byte of a corrupt chunk is never sent. Otherwise the peer would detect the corruption
//! only at the end, request the snapshot again and receive the same bytes. A corrupt file is left
//! untouched for recovery to handle at the next startup.

use super::disk::{Disk, Errno};
use super::snapshot::{SnapshotFileError, SnapshotPointer, SnapshotVerifier};
use falconer_wire::limits::{PEER_WINDOW_BYTES, SNAPSHOT_CHUNK_BYTES};
use std::collections::{BTreeMap, VecDeque};

/// A peer that resumes lacks at most a window of the chunks that were read for it.
const CHECKPOINTS_MAX: usize = PEER_WINDOW_BYTES / SNAPSHOT_CHUNK_BYTES + 2;

/// The snapshot transfer of each peer and its progress. Used on the background thread.
#[derive(Default)]
pub struct OutgoingSnapshots {
    peers: BTreeMap<u16, SnapshotTransfer>,
}

struct SnapshotTransfer {
    pointer: SnapshotPointer,
    /// Has verified everything before the next chunk.
    checker: SnapshotVerifier,
    /// The checker's states before the last chunks, which the peer may request again.
    checkpoints: VecDeque<SnapshotVerifier>,
}

impl OutgoingSnapshots {
    /// Fills `buf` with the snapshot's bytes from `offset` on and returns their number, or 0 at the
    /// end. [`SnapshotFileError::Missing`] means that a newer snapshot has replaced this one. Any
    /// other error means that the disk is unreliable.
    pub fn read<D: Disk>(
        &mut self,
        disk: &D,
        cluster: u128,
        peer: u16,
        pointer: &SnapshotPointer,
        offset: u64,
        buf: &mut [u8],
    ) -> Result<usize, SnapshotFileError> {
        let file = disk
            .open(&pointer.file_name())?
            .ok_or(SnapshotFileError::Missing)?;
        if disk.len(&file)? != pointer.bytes {
            return Err(SnapshotFileError::Other);
        }
        let fresh = SnapshotVerifier::new(cluster, *pointer)?;
        let new = || SnapshotTransfer {
            pointer: *pointer,
            checker: fresh.clone(),
            checkpoints: VecDeque::new(),
        };
        let outgoing = self.peers.entry(peer).or_insert_with(new);
        if outgoing.pointer != *pointer {
            *outgoing = new();
        }
        let read = |at: u64, buf: &mut [u8]| {
            let len = pointer.bytes.saturating_sub(at).min(buf.len() as u64) as usize;
            if len > 0 {
                disk.read_at(&file, at, &mut buf[..len]).map(|()| len)
            } else {
                Ok(0)
            }
        };
        outgoing.seek(offset.min(pointer.bytes), fresh, buf, read)?;
        let len = read(offset, buf)?;
        outgoing
            .checker
            .pass(&buf[..len])
            .inspect_err(|_| falconer_wire::mark!("snapshot found corrupt while sending"))?;
        if outgoing.checker.passed() == pointer.bytes {
            self.peers.remove(&peer);
        }
        Ok(len)
    }
}

impl SnapshotTransfer {
    /// Moves the checker to `offset`, rereading the file from the start if necessary.
    fn seek(
        &mut self,
        offset: u64,
        fresh: SnapshotVerifier,
        buf: &mut [u8],
        read: impl Fn(u64, &mut [u8]) -> Result<usize, Errno>,
    ) -> Result<(), SnapshotFileError> {
        if self.checker.passed() > offset {
            self.checkpoints
                .retain(|checkpoint| checkpoint.passed() <= offset);
            self.checker = self.checkpoints.pop_back().unwrap_or(fresh);
        }
        while self.checker.passed() < offset {
            let most = (offset - self.checker.passed()).min(buf.len() as u64) as usize;
            let len = read(self.checker.passed(), &mut buf[..most])?;
            self.checker.pass(&buf[..len])?;
        }
        self.checkpoints
            .drain(..self.checkpoints.len().saturating_sub(CHECKPOINTS_MAX - 1));
        self.checkpoints.push_back(self.checker.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::SnapshotFile;
    use crate::testing::disk::SimDisk;
    use falconer_wire::batch::LogPosition;
    use falconer_wire::zxid::Zxid;

    const CLUSTER: u128 = 5;

    fn disk() -> (SimDisk, SnapshotPointer) {
        let disk = SimDisk::new(1);
        let mut file = SnapshotFile::create(
            &disk,
            CLUSTER,
            LogPosition {
                zxid: Zxid::new(1, 7),
                chain: 9,
            },
        )
        .unwrap();
        for chunk in [&b"one"[..], b"", &[3; 500], b"four"] {
            file.push(chunk).unwrap();
        }
        let pointer = file.finish().unwrap();
        (disk, pointer)
    }

    /// Fetches the whole snapshot in chunks of `chunk` bytes.
    fn fetch(
        disk: &SimDisk,
        pointer: &SnapshotPointer,
        chunk: usize,
    ) -> Result<Vec<u8>, SnapshotFileError> {
        let mut outgoing = OutgoingSnapshots::default();
        let mut got = Vec::new();
        let mut buf = vec![0; chunk];
        while (got.len() as u64) < pointer.bytes {
            let len = outgoing.read(disk, CLUSTER, 2, pointer, got.len() as u64, &mut buf)?;
            got.extend_from_slice(&buf[..len]);
        }
        assert!(
            outgoing.peers.is_empty(),
            "a finished transfer leaves no state"
        );
        Ok(got)
    }

    #[test]
    fn chunks_of_any_size_reassemble_the_file() {
        let (disk, pointer) = disk();
        for chunk in [1, 7, 64, 80, 100, 4096] {
            assert_eq!(
                fetch(&disk, &pointer, chunk),
                Ok(disk.contents(&pointer.file_name()))
            );
        }
    }

    #[test]
    fn a_corrupt_file_is_never_sent_completely() {
        let (disk, pointer) = disk();
        for at in 0..pointer.bytes {
            for chunk in [33, 4096] {
                let copy = disk.fork();
                copy.flip(&pointer.file_name(), at, 1 << (at % 8));
                assert!(fetch(&copy, &pointer, chunk).is_err(), "byte {at}");
            }
        }
        disk.cut(&pointer.file_name(), pointer.bytes - 1);
        assert_eq!(fetch(&disk, &pointer, 64), Err(SnapshotFileError::Other));
    }

    #[test]
    fn another_snapshot_of_the_same_name_is_not_sent() {
        let (disk, pointer) = disk();
        assert_eq!(
            fetch(
                &disk,
                &SnapshotPointer {
                    digest: 1,
                    ..pointer
                },
                64
            ),
            Err(SnapshotFileError::Other)
        );
        let elsewhere = LogPosition {
            chain: 8,
            ..pointer.position
        };
        assert_eq!(
            fetch(
                &disk,
                &SnapshotPointer {
                    position: elsewhere,
                    ..pointer
                },
                64
            ),
            Err(SnapshotFileError::Other)
        );
        disk.remove(&pointer.file_name()).unwrap();
        assert_eq!(fetch(&disk, &pointer, 64), Err(SnapshotFileError::Missing));
    }

    #[test]
    fn a_peer_resumes_within_its_window_without_rereading_the_file() {
        let (disk, pointer) = disk();
        let mut outgoing = OutgoingSnapshots::default();
        let mut buf = [0; 10];
        for chunk in 0..60 {
            assert_eq!(
                outgoing.read(&disk, CLUSTER, 2, &pointer, 10 * chunk, &mut buf),
                Ok(10)
            )
        }
        disk.flip(&pointer.file_name(), 70, 1);
        assert_eq!(
            outgoing.read(&disk, CLUSTER, 2, &pointer, 275, &mut buf),
            Ok(10)
        );
        assert!(
            outgoing
                .read(&disk, CLUSTER, 2, &pointer, 200, &mut buf)
                .is_err()
        );
    }

    #[test]
    fn peers_fetch_concurrently_and_resume() {
        let (disk, pointer) = disk();
        let file = disk.contents(&pointer.file_name());
        let mut outgoing = OutgoingSnapshots::default();
        let mut buf = vec![0; 90];
        // Requests repeat, go back, continue and skip ahead, as after a reconnect or a change of
        // sender.
        for (peer, offset) in [
            (2, 0),
            (2, 0),
            (3, 0),
            (2, 90),
            (3, 90),
            (2, 90),
            (2, 30),
            (3, 400),
            (4, 77),
            (2, 120),
        ] {
            let len = outgoing
                .read(&disk, CLUSTER, peer, &pointer, offset, &mut buf)
                .unwrap();
            assert_eq!(
                buf[..len],
                file[offset as usize..][..90],
                "peer {peer} from {offset}"
            );
        }
        assert_eq!(
            outgoing.read(&disk, CLUSTER, 2, &pointer, pointer.bytes - 4, &mut buf),
            Ok(4)
        );
        assert_eq!(
            outgoing.read(&disk, CLUSTER, 2, &pointer, pointer.bytes, &mut buf),
            Ok(0)
        );
        assert_eq!(
            outgoing.read(&disk, CLUSTER, 2, &pointer, pointer.bytes + 4, &mut buf),
            Ok(0)
        );
        disk.flip(&pointer.file_name(), 70, 1);
        assert!(
            outgoing
                .read(&disk, CLUSTER, 5, &pointer, 300, &mut buf)
                .is_err(),
            "the bytes before the offset are verified for a new peer"
        );
    }
}
