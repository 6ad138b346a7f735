//! The threads that write the change files, read them for the shards' consumers and watch replays,
//! and rebuild older ones.

use crate::control::{CoreMessage, PipelineMessage, ServerShared};
use crate::data_dir::FileDisk;
use crate::os::abort::AbortOnPanic;
use crate::os::{allocator, memory, sys};
use falconer_core::feed::{
    ArchiveRead, ArchiveSource, Backfill, BackfillHost, ChangeFileLimits, FeedArchive,
};
use falconer_log::disk::Disk;
use falconer_log::snapshot;
use falconer_wire::limits::SEGMENT_BYTES;
use std::sync::{Arc, Weak, mpsc};
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;

/// Time for which the writer collects batches, unless many are waiting.
const WRITE_DELAY: Duration = Duration::from_millis(50);
/// Interval at which the free memory and disk space are measured.
const MEASURE_EVERY_MS: u64 = 1000;
/// The change files take at most this fraction of the space that the log and the next snapshot do
/// not need.
const SPARE_DIVISOR: u64 = 4;
/// A backfill leaves this fraction of the memory free, so that it does not lower the limit of the
/// tree.
const HEADROOM_DIVISOR: u64 = 8;
/// The record of one batch copies previous values up to this fraction of the memory. Writing it
/// needs as much again.
const COPY_DIVISOR: u64 = 64;
/// A shorter history may not outlast a consumer's restart. `docs/monitoring/alerts.yml` has the same
/// threshold.
const SHORT_HISTORY_S: u64 = 300;
/// Minimum interval between warnings about a short history.
const WARN_EVERY_MS: u64 = 600_000;

type Archive = FeedArchive<Arc<FileDisk>>;

/// Starts the threads. The reader takes reads with the index of their core. They exit when all
/// senders are dropped.
pub(crate) fn start(
    server: Arc<ServerShared>,
    disk: Arc<FileDisk>,
) -> std::io::Result<mpsc::Sender<(usize, ArchiveRead)>> {
    if !server.plan.is_feed_enabled {
        server.feed.disable();
    }
    if server.plan.change_files.keep_ms > 0 {
        server.feed.activate();
    }
    server
        .feed
        .limit_copies((server.plan.memory_bytes / COPY_DIVISOR) as usize);
    let archive = Arc::new(FeedArchive::new(disk.clone(), server.feed.clone()));
    archive.set_limits(limits(&server, &disk, archive.bytes()));
    let writer = {
        let server = server.clone();
        let disk = disk.clone();
        let archive = Arc::downgrade(&archive);
        thread::Builder::new()
            .name("changes".into())
            .spawn(move || write(&server, &disk, &archive))?
            .thread()
            .clone()
    };
    let woken = writer.clone();
    server.feed.set_writer(move || woken.unpark());
    let (sender, reads) = mpsc::channel();
    let (backfiller, backfills) = mpsc::channel();
    {
        let server = server.clone();
        let archive = Arc::downgrade(&archive);
        thread::Builder::new()
            .name("backfill".into())
            .spawn(move || backfill(&server, &archive, backfills))?;
    }
    thread::Builder::new()
        .name("archive".into())
        .spawn(move || {
            read(&server, &disk, &archive, reads, &backfiller);
            drop(archive);
            writer.unpark();
        })?;
    Ok(sender)
}

/// The pipeline wakes this thread for the first batch of its queue, and again if the queue grows
/// quickly.
fn write(server: &ServerShared, disk: &FileDisk, archive: &Weak<Archive>) {
    let _abort = AbortOnPanic;
    let mut next_measure_ms = 0;
    let mut next_warning_ms = 0;
    while let Some(archive) = archive.upgrade() {
        let now_ms = server.now().ms;
        if now_ms >= next_measure_ms {
            archive.set_limits(limits(server, disk, archive.bytes()));
            next_measure_ms = now_ms + MEASURE_EVERY_MS;
        }
        archive.write(now_ms);
        archive.measure_reach();
        if now_ms >= next_warning_ms
            && let Some(reach_s) = short_reach_s(server)
        {
            let remedy = remedy(
                server.plan.change_files,
                limits(server, disk, archive.bytes()),
            );
            tracing::warn!(
                reach_s,
                size_mb = archive.bytes() >> 20,
                "the history of the change feed is short, and a consumer that is away for longer \
                 loses its position; {remedy}"
            );
            next_warning_ms = now_ms + WARN_EVERY_MS;
        }
        // Files must give way even if another program fills the disk.
        let has_files = archive.bytes() > 0;
        drop(archive);
        if has_files {
            thread::park_timeout(Duration::from_millis(MEASURE_EVERY_MS))
        } else {
            thread::park()
        }
        if !server.feed.is_backlogged() {
            thread::park_timeout(WRITE_DELAY);
        }
    }
}

/// Returns the reach of the history, if a size limit has cut it short while consumers run.
fn short_reach_s(server: &ServerShared) -> Option<u64> {
    let stats = server.feed.stats();
    let reach_s = stats.reach.seconds(server.now().wall_ms);
    (stats.reach.is_cut && stats.consumers > 0 && reach_s < SHORT_HISTORY_S).then_some(reach_s)
}

/// Names what would make a history longer that a size limit has cut.
fn remedy(planned: ChangeFileLimits, current: ChangeFileLimits) -> &'static str {
    let has_retention = planned.keep_ms > 0;
    let planned_bytes = if has_retention {
        planned.bytes_max
    } else {
        planned.bytes_kept
    };
    if current.bytes_max < planned_bytes {
        "free disk space, which limits it to less than feed.retention_mb"
    } else if has_retention {
        "raise feed.retention_mb"
    } else {
        "set feed.retention_s, and raise feed.retention_mb if necessary"
    }
}

/// Returns the plan's limits, lowered so that the log can grow by two segments and the next
/// snapshot fits.
fn limits(server: &ServerShared, disk: &FileDisk, used_bytes: u64) -> ChangeFileLimits {
    let size = |name: &String| disk.len(&disk.open(name).ok()??).ok();
    let snapshot_bytes = disk
        .list()
        .unwrap_or_default()
        .iter()
        .filter(|name| snapshot::zxid_of(name).is_some())
        .filter_map(size)
        .max();
    let needed_bytes = 2 * SEGMENT_BYTES as u64 + 2 * snapshot_bytes.unwrap_or(0);
    let free_bytes = disk
        .data_dir()
        .room()
        .map_or(0, |(free_bytes, _)| free_bytes);
    let spare_bytes = if disk.is_reserve_in_use() {
        0
    } else {
        (free_bytes + used_bytes).saturating_sub(needed_bytes)
    };
    let planned = server.plan.change_files;
    ChangeFileLimits {
        bytes_max: planned.bytes_max.min(spare_bytes / SPARE_DIVISOR),
        ..planned
    }
}

fn free_bytes(server: &ServerShared) -> u64 {
    let memory_bytes = server.plan.memory_bytes;
    (memory_bytes - memory_bytes / HEADROOM_DIVISOR).saturating_sub(memory::used_bytes())
}

fn read(
    server: &ServerShared,
    disk: &FileDisk,
    archive: &Archive,
    reads: mpsc::Receiver<(usize, ArchiveRead)>,
    backfiller: &mpsc::Sender<Backfill>,
) {
    let _abort = AbortOnPanic;
    let mut free_memory_bytes = 0;
    let mut next_measure_ms = 0;
    for (core, read) in reads {
        let now_ms = server.now().ms;
        if now_ms >= next_measure_ms {
            archive.set_limits(limits(server, disk, archive.bytes()));
            free_memory_bytes = free_bytes(server);
            next_measure_ms = now_ms + MEASURE_EVERY_MS;
        }
        let (reply, backfill) = archive.start_read(source(server, free_memory_bytes), read, now_ms);
        if let Some(backfill) = backfill {
            backfiller
                .send(backfill)
                .expect("that thread outlives this one")
        }
        server.cores[core].post(CoreMessage::Archive(reply));
    }
}

fn backfill(server: &ServerShared, archive: &Weak<Archive>, backfills: mpsc::Receiver<Backfill>) {
    let _abort = AbortOnPanic;
    for backfill in backfills {
        let Some(archive) = archive.upgrade() else {
            return;
        };
        archive.backfill(
            backfill,
            BackfillHost {
                now_ms: &|| server.now().ms,
                has_memory: &|| free_bytes(server) > 0,
            },
        );
        allocator::release_own_pages();
    }
}

fn source(server: &ServerShared, free_memory_bytes: u64) -> Option<ArchiveSource> {
    let (to, source) = oneshot::channel();
    server.post_pipeline(PipelineMessage::BackupSource(to));
    Some(
        source
            .blocking_recv()
            .ok()??
            .into_archive_source(sys::hash_seed(), free_memory_bytes),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_limit_that_applies() {
        for (keep_ms, bytes_max, expected) in [
            (0, 300, "set feed.retention_s"),
            (0, 200, "free disk space"),
            (1000, 1024, "raise feed.retention_mb"),
            (1000, 300, "free disk space"),
        ] {
            let planned = ChangeFileLimits {
                bytes_max: 1024,
                bytes_kept: 256,
                keep_ms,
            };
            let current = ChangeFileLimits {
                bytes_max,
                ..planned
            };
            assert!(
                remedy(planned, current).starts_with(expected),
                "{current:?}"
            );
        }
    }
}
