//! Tests of applying batches while recovery scans the log.

use super::sync_driver::{log, run};
use crate::recovery::{ConcurrentLoad, sync_and_inspect_beside};
use crate::snapshot::SnapshotPointer;
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{CONFIG, SEGMENT_BYTES, batch_with, write_snapshot};
use crate::{LogConfig, ScannedBatches};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

struct EarlyReader<'a> {
    pointer: SnapshotPointer,
    scanned: ScannedBatches,
    applied: &'a mut Vec<LogPosition>,
}

impl ConcurrentLoad for EarlyReader<'_> {
    fn on_frame(&mut self, frame: &[u8], _log_bytes: u64) {
        self.scanned.push(frame, || AlignedBuf::with_capacity(0));
        self.applied.extend(
            std::iter::from_fn(|| self.scanned.pop_committed()).map(|batch| batch.position()),
        );
    }

    fn verdict(self) -> Option<SnapshotPointer> {
        Some(self.pointer)
    }
}

#[test]
fn the_batches_applied_during_the_scan_and_after_it_are_the_committed_log() {
    let disk = SimDisk::new(1);
    let (mut journal, mut ends) = log(
        &disk,
        SEGMENT_BYTES,
        LogConfig {
            slots: 12,
            ..CONFIG
        },
        3,
        5000,
    );
    let pointer = write_snapshot(&disk, ends[3]).unwrap();
    journal.snapshot_started();
    run(&disk, &mut journal, |journal, out| {
        journal.snapshot_written(Ok(pointer), 0, out)
    });
    for last in 3..23 {
        let batch = batch_with(
            ends[last],
            ends[last].zxid.next(),
            &[5000],
            ends[last - 1].zxid,
        );
        ends.push(batch.position());
        run(&disk, &mut journal, |journal, out| {
            drop(journal.append(batch, |_| None, out))
        });
    }
    // Returns how many batches were applied during the scan.
    let load = |start: LogPosition, until: Zxid| {
        let mut applied = Vec::new();
        let reader = EarlyReader {
            pointer,
            scanned: ScannedBatches::new(start, until),
            applied: &mut applied,
        };
        let found = sync_and_inspect_beside(&disk, || Some(reader)).unwrap();
        let early = applied.len();
        let after = applied.last().unwrap_or(&pointer.position).zxid;
        found
            .replay_after(
                &disk,
                after,
                found.committed,
                |batch| applied.push(batch.position()),
                |_, _| (),
            )
            .unwrap();
        assert_eq!(applied, ends[4..22]);
        early
    };
    assert_eq!(
        (load(ends[3], Zxid::MAX), load(ends[3], Zxid::ZERO)),
        (18, 0)
    );
    for last in 5..24 {
        assert_eq!(load(ends[3], ends[last].zxid), last - 5);
    }
    assert_eq!(
        load(
            LogPosition {
                chain: !ends[3].chain,
                ..ends[3]
            },
            Zxid::MAX
        ),
        0,
        "the log has another history"
    );
}
