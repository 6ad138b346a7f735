//! Paces snapshots, their verification and the zero-filling of segments, so that the log comes first.
//!
//! A cloud volume or a cgroup limits the bandwidth. A bulk write at full speed uses up that budget,
//! and the next log write waits for a new one. The limit is unknown, so once a log write has been
//! slow beside a bulk write, bulk writes take only what they need to keep ahead of the log.

use super::shortage::FileRole;
use super::{DataFile, FileDisk};
use falconer_log::DeferrableWrites;
use rustix::fs::Advice;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// A log write that takes this long beside a bulk write starts the pacing.
const SLOW_MS: u64 = 10;
/// The pacing then lasts this long. Trying the full speed again may delay one more log write.
const PACED_FOR_MS: u64 = 60_000;
/// After this long without a write, the log or a bulk writer counts as idle.
const IDLE_MS: u64 = 250;
/// A log write may have to wait for one piece: 2 ms at 125 MB/s.
const PIECE_BYTES: u64 = 256 << 10;
/// The lowest paced rate, which is a quarter of a small cloud volume's.
const BYTES_PER_MS_MIN: u64 = 32_000;
const BURST_BYTES: u64 = 4 * PIECE_BYTES;
/// The next snapshot is due no sooner than the log has grown by half the size of this one.
const SNAPSHOT_PERCENT_OF_LOG: u64 = 200;
const SEGMENT_PERCENT_OF_LOG: u64 = 125;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Shared by the event loop, which takes no lock here, and the bulk writers.
pub(super) struct WritePacer {
    epoch: Instant,
    log_bytes: AtomicU64,
    log_idle_at_ms: AtomicU64,
    bulk_idle_at_ms: AtomicU64,
    paced_until_ms: AtomicU64,
    snapshot: BulkWriter,
    /// Has its own allowance, or reading would halve the speed of a snapshot.
    read_back: BulkWriter,
    segment: BulkWriter,
}

#[derive(Default)]
struct BulkWriter {
    percent_of_log: u64,
    may_wait: AtomicBool,
    /// The bytes taken from the allowance that grows with the time, and from the one that grows
    /// with the log. Either one admits a piece.
    spent: Mutex<[u64; 2]>,
}

impl WritePacer {
    pub(super) fn new() -> WritePacer {
        let writer = |percent_of_log| BulkWriter {
            percent_of_log,
            ..BulkWriter::default()
        };
        WritePacer {
            epoch: Instant::now(),
            log_bytes: AtomicU64::new(0),
            log_idle_at_ms: AtomicU64::new(0),
            bulk_idle_at_ms: AtomicU64::new(0),
            paced_until_ms: AtomicU64::new(0),
            snapshot: writer(SNAPSHOT_PERCENT_OF_LOG),
            read_back: writer(SNAPSHOT_PERCENT_OF_LOG),
            segment: writer(SEGMENT_PERCENT_OF_LOG),
        }
    }

    fn ms_at(&self, time: Instant) -> u64 {
        (time - self.epoch).as_millis() as u64
    }

    fn now_ms(&self) -> u64 {
        self.ms_at(Instant::now())
    }

    fn on_log_written(&self, bytes: u64, started_ms: u64, now_ms: u64) {
        self.log_bytes.fetch_add(bytes, Relaxed);
        self.log_idle_at_ms.store(now_ms + IDLE_MS, Relaxed);

        let was_beside_bulk = started_ms < self.bulk_idle_at_ms.load(Relaxed);
        if was_beside_bulk && now_ms - started_ms >= SLOW_MS {
            self.paced_until_ms.store(now_ms + PACED_FOR_MS, Relaxed);
        }
    }

    /// Waits until the writer may transfer some of `bytes`, and returns how many.
    fn wait_for_turn(&self, writer: &BulkWriter, bytes: usize) -> u64 {
        loop {
            match self.admit(writer, bytes as u64, self.now_ms()) {
                0 => std::thread::sleep(POLL_INTERVAL),
                admitted => return admitted,
            }
        }
    }

    /// Returns how many of `bytes` the writer may write now.
    fn admit(&self, writer: &BulkWriter, bytes: u64, now_ms: u64) -> u64 {
        self.bulk_idle_at_ms.store(now_ms + IDLE_MS, Relaxed);
        let is_paced = writer.may_wait.load(Relaxed)
            && now_ms < self.paced_until_ms.load(Relaxed)
            && now_ms < self.log_idle_at_ms.load(Relaxed);
        if !is_paced {
            return bytes;
        }

        let piece = bytes.min(PIECE_BYTES);
        let allowed = [
            now_ms * BYTES_PER_MS_MIN,
            self.log_bytes.load(Relaxed) / 100 * writer.percent_of_log,
        ];
        let mut spent = writer.spent.lock().expect("no panic under this lock");
        if spent
            .iter()
            .zip(allowed)
            .all(|(spent, allowed)| spent + piece > allowed)
        {
            return 0;
        }

        for (spent, allowed) in spent.iter_mut().zip(allowed) {
            *spent = (*spent + piece).clamp(allowed.saturating_sub(BURST_BYTES), allowed);
        }
        piece
    }
}

impl FileDisk {
    /// Until this is called, nothing is paced.
    pub(crate) fn set_deferrable(&self, writes: DeferrableWrites) {
        self.pacer.snapshot.may_wait.store(writes.snapshot, Relaxed);
        self.pacer
            .read_back
            .may_wait
            .store(writes.snapshot, Relaxed);
        self.pacer.segment.may_wait.store(writes.segment, Relaxed);
    }

    pub(crate) fn on_log_written(&self, bytes: usize, started: Instant) {
        let pacer = &self.pacer;
        pacer.on_log_written(bytes as u64, pacer.ms_at(started), pacer.now_ms());
    }

    pub(super) fn read_paced(
        &self,
        file: &File,
        mut offset: u64,
        mut rest: &mut [u8],
    ) -> std::io::Result<()> {
        // Read-ahead would fetch megabytes at once, which a log write then waits for.
        rustix::fs::fadvise(file, 0, None, Advice::Random)?;

        while !rest.is_empty() {
            let bytes = self.pacer.wait_for_turn(&self.pacer.read_back, rest.len());
            let (piece, later) = rest.split_at_mut(bytes as usize);
            file.read_exact_at(piece, offset)?;
            offset += bytes;
            rest = later;
        }
        Ok(())
    }

    pub(super) fn write_paced(
        &self,
        DataFile(file, role): &DataFile,
        mut offset: u64,
        mut rest: &[u8],
    ) -> std::io::Result<()> {
        let pacer = &self.pacer;
        let writer = match role {
            FileRole::Snapshot => &pacer.snapshot,
            FileRole::Segment => &pacer.segment,
            FileRole::Superblock | FileRole::Changes => return file.write_all_at(rest, offset),
        };

        while !rest.is_empty() {
            let bytes = pacer.wait_for_turn(writer, rest.len());
            file.write_all_at(&rest[..bytes as usize], offset)?;
            offset += bytes;
            rest = &rest[bytes as usize..];

            // The page cache would otherwise collect the pieces for the next sync.
            if !rest.is_empty() {
                crate::os::sys::start_writeback(file);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: u64 = 2 << 20;

    /// Returns a pacer at 1000 ms, when a log write has taken `took_ms` beside a snapshot.
    fn after_log_write(took_ms: u64) -> WritePacer {
        let pacer = WritePacer::new();
        pacer.snapshot.may_wait.store(true, Relaxed);
        assert_eq!(pacer.admit(&pacer.snapshot, WANTED, 900), WANTED);
        pacer.on_log_written(4096, 1000 - took_ms, 1000);
        pacer
    }

    fn snapshot_mb_per_s(log_mb_per_s: u64) -> u64 {
        let pacer = after_log_write(SLOW_MS);
        let mut bytes = 0;
        for now_ms in 1000..11_000 {
            pacer.on_log_written(log_mb_per_s * 1000, now_ms, now_ms);
            bytes += pacer.admit(&pacer.snapshot, WANTED, now_ms);
        }
        bytes.div_ceil(1_000_000) / 10
    }

    #[test]
    fn a_paced_snapshot_keeps_ahead_of_the_log() {
        assert_eq!([1, 10, 50].map(snapshot_mb_per_s), [32, 32, 100]);
    }

    #[test]
    fn only_a_log_that_suffers_slows_a_snapshot_that_can_wait() {
        let is_paced =
            |pacer: &WritePacer, now_ms| pacer.admit(&pacer.snapshot, WANTED, now_ms) < WANTED;
        assert!(!is_paced(&after_log_write(1), 1000), "the disk is fast");

        let pacer = after_log_write(SLOW_MS);
        assert!(is_paced(&pacer, 1000));
        assert!(!is_paced(&pacer, 1000 + IDLE_MS), "the log is idle");

        let later_ms = 1000 + PACED_FOR_MS;
        pacer.on_log_written(4096, later_ms - SLOW_MS, later_ms);
        assert!(!is_paced(&pacer, later_ms), "the log is slow by itself");

        let pacer = after_log_write(SLOW_MS);
        pacer.snapshot.may_wait.store(false, Relaxed);
        assert!(!is_paced(&pacer, 1000), "the snapshot is urgent");
    }
}
