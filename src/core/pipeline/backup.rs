//! The source of online backups: the tree as of the last committed batch in snapshot format, and
//! the committed batches in the log.
//!
//! The pipeline captures a view and a log position once; a thread that may block does all the
//! reading. Uncommitted data is never included.

use crate::feed::ArchiveSource;
use falconer_log::disk::Disk;
use falconer_log::reader::{self, LogReadError, LogReaderMap};
use falconer_log::snapshot::SnapshotFileEncoder;
use falconer_tree::TreeView;
use falconer_tree::snapshot::SnapshotEncoder;
use falconer_wire::batch::LogPosition;
use falconer_wire::limits::LOG_READ_BYTES;
use falconer_wire::positions::AppliedPosition;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// Size of a snapshot chunk, and of each buffer passed to the caller.
const CHUNK_BYTES: usize = 256 << 10;

/// The server's tree and log at one point in time.
pub struct BackupSource {
    pub view: Arc<TreeView>,
    /// The end of the last batch included in `view`.
    pub position: AppliedPosition,
    pub cluster: u128,
    pub log: LogReaderMap,
    /// The position just before the start of the log.
    pub log_base: LogPosition,
    /// The zxid of the current snapshot on disk.
    pub snapshot_zxid: Option<Zxid>,
}

impl BackupSource {
    /// Releases the view, and describes the files to the change feed's archive. `hash_seed`: see
    /// [`falconer_tree::TreeState::with_seed`].
    pub fn into_archive_source(self, hash_seed: u64, free_memory_bytes: u64) -> ArchiveSource {
        let BackupSource {
            cluster,
            log,
            log_base,
            position,
            snapshot_zxid,
            ..
        } = self;
        ArchiveSource {
            cluster,
            log,
            log_base,
            committed: position.0,
            snapshot_zxid,
            hash_seed,
            free_memory_bytes,
        }
    }

    /// Streams a snapshot file in chunks until `take` returns false. Releases the view as early as
    /// possible.
    pub fn snapshot(self, mut take: impl FnMut(Vec<u8>) -> bool) {
        let mut walk = SnapshotEncoder::without_copies(self.view);
        let mut chunk = Vec::with_capacity(2 * CHUNK_BYTES);
        let mut out = Vec::new();
        let mut encoder = SnapshotFileEncoder::new(self.cluster, self.position.0, &mut out);
        let mut more = true;
        while more {
            chunk.clear();
            more = walk.write(CHUNK_BYTES, &mut chunk);
            let drain = |out: &mut Vec<u8>| take(std::mem::take(out)).then_some(()).ok_or(());
            if encoder
                .chunk_in_steps(&walk.parts(&chunk), &mut out, drain)
                .is_err()
            {
                return;
            }
        }
        drop(walk);
        encoder.finish(&mut out);
        take(out);
    }

    /// Streams the batches after `after`, concatenated in wire format, until `take` returns false.
    pub fn batches<D: Disk>(
        &self,
        disk: &D,
        after: LogPosition,
        take: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<(), LogReadError> {
        stream_batches(disk, &self.log, after, self.position, take)
    }

    /// Like [`BackupSource::batches`], but releases the view first.
    pub fn into_batches<D: Disk>(
        self,
        disk: &D,
        after: LogPosition,
        take: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<(), LogReadError> {
        drop(self.view);
        stream_batches(disk, &self.log, after, self.position, take)
    }
}

fn stream_batches<D: Disk>(
    disk: &D,
    log: &LogReaderMap,
    mut after: LogPosition,
    AppliedPosition(end): AppliedPosition,
    mut take: impl FnMut(Vec<u8>) -> bool,
) -> Result<(), LogReadError> {
    if after.zxid == end.zxid && after != end {
        return Err(LogReadError::Gone);
    }
    while after.zxid < end.zxid {
        let mut out = Vec::new();
        for batch in reader::read(disk, log, after, LOG_READ_BYTES)? {
            // A follower's log can extend past the last known commit.
            if batch.position().zxid <= end.zxid {
                out.extend_from_slice(batch.bytes());
                after = batch.position();
            }
        }
        if out.is_empty() || !take(out) {
            break;
        }
    }
    Ok(())
}
