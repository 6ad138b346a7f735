//! The thread that rebuilds old changes for the shards' consumers and watch replays.

use crate::control::{CoreMessage, PipelineMessage, ServerShared};
use crate::lifecycle::AbortOnPanic;
use crate::os::files::FileDisk;
use crate::os::{memory, sys};
use falconer_core::feed::{ArchiveRead, ArchiveSource, FeedArchive};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use tokio::sync::oneshot;

/// Interval at which an idle thread drops what the archive no longer uses.
const EXPIRE_EVERY: Duration = Duration::from_secs(2);
/// Interval at which the free memory is measured.
const MEASURE_EVERY_MS: u64 = 1000;

/// Starts the thread. It takes reads with the index of their core, and exits when all senders are dropped.
pub(crate) fn start(server: Arc<ServerShared>, disk: Arc<FileDisk>) -> std::io::Result<mpsc::Sender<(usize, ArchiveRead)>> {
    let (sender, reads) = mpsc::channel::<(usize, ArchiveRead)>();
    std::thread::Builder::new().name("archive".into()).spawn(move || {
        let _abort = AbortOnPanic;
        sys::lower_priority();
        let (mut archive, mut free_bytes, mut next_measure_ms) = (FeedArchive::new(disk, server.feed.clone()), 0, 0);
        let mut timeout = EXPIRE_EVERY;
        loop {
            let received = reads.recv_timeout(timeout);
            timeout = if received.is_err() && archive.is_empty() { Duration::MAX } else { EXPIRE_EVERY };
            let now_ms = server.now().ms;
            match received {
                Ok((core, read)) => {
                    if now_ms >= next_measure_ms {
                        (free_bytes, next_measure_ms) =
                            (server.plan.memory_bytes.saturating_sub(memory::used_bytes()), now_ms + MEASURE_EVERY_MS);
                    }
                    server.cores[core].post(CoreMessage::Archive(archive.read(source(&server, free_bytes), read, now_ms)));
                }
                Err(RecvTimeoutError::Timeout) => sys::release_own_pages(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
            archive.expire(server.now().ms);
        }
    })?;
    Ok(sender)
}

fn source(server: &ServerShared, free_memory_bytes: u64) -> Option<ArchiveSource> {
    let (to, source) = oneshot::channel();
    server.post_pipeline(PipelineMessage::BackupSource(to));
    Some(source.blocking_recv().ok()??.into_archive_source(sys::hash_seed(), free_memory_bytes))
}
