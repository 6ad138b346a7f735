//! A follower's progress in fetching a snapshot. It outlives roles and links, so that a transfer
//! resumes where it stopped.
//!
//! Chunks are written in order, and each write completes once: as stored, as failed, or for the
//! last chunk as installed.

use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::limits::{PEER_WINDOW_BYTES, SNAPSHOT_CHUNK_BYTES};

/// Limit on the bytes that wait for the disk. A sender's window ends one chunk after
/// `PEER_WINDOW_BYTES` at the latest, and a resumed transfer may start a second one.
const UNSTORED_BYTES_MAX: u64 = 2 * (PEER_WINDOW_BYTES + SNAPSHOT_CHUNK_BYTES) as u64;

#[derive(Clone, Default, Debug)]
pub(crate) struct SnapshotFetch {
    transfer: Option<Transfer>,
    /// Number of writes in flight, of any transfer.
    writes: usize,
    /// One of those is the last of its snapshot, which may be replacing the log.
    is_finishing: bool,
    is_paused: bool,
}

#[derive(Clone, Debug)]
struct Transfer {
    pointer: SnapshotPointer,
    /// `stored <= received <= pointer.bytes`
    received: u64,
    stored: u64,
}

impl SnapshotFetch {
    /// Whether a chunk is being written, or a snapshot is replacing the log. The log must not be
    /// reported to peers meanwhile.
    pub(crate) fn is_storing(&self) -> bool {
        self.writes > 0
    }

    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Starts or resumes a transfer. Returns the offset to request, unless the whole file has
    /// arrived or fetching is paused.
    pub(crate) fn start(&mut self, pointer: SnapshotPointer) -> Option<u64> {
        let transfer = self
            .transfer
            .take()
            .filter(|transfer| transfer.pointer == pointer);
        let transfer = self.transfer.insert(transfer.unwrap_or(Transfer {
            pointer,
            received: 0,
            stored: 0,
        }));
        (transfer.received < pointer.bytes && !self.is_paused).then_some(transfer.stored)
    }

    /// Returns the part of a chunk that continues the file, and its offset. The caller must write
    /// it.
    pub(crate) fn on_chunk<'b>(
        &mut self,
        offset: u64,
        bytes: &'b [u8],
    ) -> Result<Option<(u64, &'b [u8])>, &'static str> {
        let Some(transfer) = self
            .transfer
            .as_mut()
            .filter(|_| !self.is_finishing && bytes.len() <= SNAPSHOT_CHUNK_BYTES)
        else {
            return Ok(None);
        };
        // After a resume, the sender repeats what was received but not yet stored.
        let known = transfer
            .received
            .checked_sub(offset)
            .filter(|known| *known < bytes.len() as u64);
        let Some(new) = known.map(|known| &bytes[known as usize..]) else {
            return Ok(None);
        };
        let start = transfer.received;
        let end = transfer.received + new.len() as u64;
        if end > transfer.pointer.bytes {
            return Err("snapshot is longer than announced");
        }
        if end - transfer.stored > UNSTORED_BYTES_MAX {
            return Err("snapshot chunks exceed the window");
        }
        transfer.received = end;
        self.is_finishing = end == transfer.pointer.bytes;
        self.writes += 1;
        Ok(Some((start, new)))
    }

    /// Completes a write that ends at `end`. Returns whether it advances the current transfer.
    pub(crate) fn on_stored(&mut self, pointer: SnapshotPointer, end: u64) -> bool {
        self.complete_write();
        let advanced = |transfer: &&mut Transfer| {
            transfer.pointer == pointer && transfer.stored < end && end <= transfer.received
        };
        self.transfer
            .as_mut()
            .filter(advanced)
            .map(|transfer| transfer.stored = end)
            .is_some()
    }

    /// Completes a write that has failed or has installed its snapshot. The next transfer starts at
    /// offset 0.
    pub(crate) fn on_ended(&mut self) {
        self.complete_write();
        self.transfer = None;
    }

    fn complete_write(&mut self) {
        self.writes = self.writes.saturating_sub(1);
        self.is_finishing &= self.writes > 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::batch::LogPosition;

    fn pointer(bytes: u64) -> SnapshotPointer {
        SnapshotPointer {
            position: LogPosition::default(),
            bytes,
            digest: 1,
        }
    }

    #[test]
    fn a_resumed_transfer_writes_each_byte_once() {
        let mut fetch = SnapshotFetch::default();
        assert_eq!(fetch.start(pointer(9)), Some(0));
        assert_eq!(
            [fetch.on_chunk(0, b"abc"), fetch.on_chunk(3, b"def")],
            [Ok(Some((0, &b"abc"[..]))), Ok(Some((3, &b"def"[..])))]
        );
        assert!(fetch.on_stored(pointer(9), 3) && fetch.is_storing());
        assert_eq!(fetch.start(pointer(9)), Some(3));
        assert_eq!(
            [fetch.on_chunk(3, b"de"), fetch.on_chunk(7, b"hi")],
            [Ok(None); 2]
        );
        assert_eq!(fetch.on_chunk(5, b"fghi"), Ok(Some((6, &b"ghi"[..]))));
        assert_eq!(fetch.start(pointer(9)), None);
    }

    #[test]
    fn nothing_is_written_while_a_snapshot_may_replace_the_log() {
        let mut fetch = SnapshotFetch::default();
        fetch.start(pointer(3));
        fetch.on_chunk(0, b"abc").unwrap();
        assert_eq!(
            (fetch.start(pointer(9)), fetch.on_chunk(0, b"abc")),
            (Some(0), Ok(None))
        );
        fetch.on_ended();
        assert!(!fetch.is_storing());
    }

    #[test]
    fn a_sender_that_ignores_the_size_or_the_window_is_refused() {
        let mut fetch = SnapshotFetch::default();
        let chunk = vec![0; SNAPSHOT_CHUNK_BYTES];
        fetch.start(pointer(2));
        assert!(fetch.on_chunk(0, b"abc").is_err());
        fetch.start(pointer(1 << 40));
        let accepted = (0..1000)
            .take_while(|number| fetch.on_chunk(number * chunk.len() as u64, &chunk).is_ok())
            .count();
        assert_eq!((accepted * chunk.len()) as u64, UNSTORED_BYTES_MAX);
    }
}
