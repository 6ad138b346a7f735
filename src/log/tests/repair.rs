//! Tests of repairing a corrupt log from another server's disk without losing data.

use crate::Journal;
use crate::recovery::{RecoveredLog, inspect};
use crate::repair::{self, MissingBatch};
use crate::segment::file_name;
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{LogModel, LogTestServer, SEGMENT_BYTES};
use falconer_wire::batch::Batch;
use falconer_wire::limits::BLOCK_BYTES;

fn settled_log(seed: u64, steps: u32) -> (SimDisk, LogModel) {
    let disk = SimDisk::new(seed);
    let mut model = LogModel::default();
    LogTestServer::run(&disk, &mut model, seed, steps)
        .unwrap()
        .tick(&mut model, 1000)
        .unwrap();
    (disk, model)
}

fn fetch_batch(from: &SimDisk, found: &RecoveredLog, missing: MissingBatch) -> Option<Batch> {
    let journal = Journal::new(found, crate::testing::log_model::CONFIG, 1);
    repair::find(from, &journal.reader_map(), missing).unwrap()
}

/// Repairs each corrupt range in turn from the other disk. Returns false if one cannot be repaired.
fn repair_all(corrupt: &SimDisk, other: &SimDisk) -> bool {
    let peer_log = repair::open(&other.fork(), false, || ()).unwrap();
    for _ in 0..50 {
        let Ok(found) = repair::open(corrupt, false, || ()) else {
            return false;
        };
        let Some(corrupt_range) = found.corrupt_range else {
            return true;
        };
        let mut batches = Vec::new();
        let mut missing = corrupt_range.last;
        while missing.chain != corrupt_range.after.chain {
            let Some(batch) = fetch_batch(other, &peer_log, missing) else {
                return false;
            };
            missing = MissingBatch::before(batch.header());
            batches.insert(0, batch);
        }
        repair::fill(corrupt, &corrupt_range, batches).unwrap();
    }
    panic!("the repair does not terminate");
}

#[test]
fn corruption_anywhere_in_the_log_is_repaired() {
    let mut repaired = 0;
    let mut lost = 0;
    for seed in 2..6 {
        let (disk, model) = settled_log(seed, 70);
        for slot in 0..inspect(&disk).unwrap().superblock.slots {
            for at in (BLOCK_BYTES as u64..SEGMENT_BYTES).step_by(BLOCK_BYTES) {
                let copy = disk.fork();
                // Zero two blocks, so that a batch is lost together with the frame that identifies
                // it.
                copy.zero(
                    &file_name(slot),
                    at,
                    (2 * BLOCK_BYTES as u64).min(SEGMENT_BYTES - at),
                );
                if inspect(&copy).is_ok() {
                    continue;
                }
                if !repair_all(&copy, &disk) {
                    lost += 1;
                    continue;
                }
                repaired += 1;
                let found = inspect(&copy).unwrap();
                assert_eq!(
                    (model.check(&copy, &found), found.cut),
                    (model.history.len(), None),
                    "slot {slot} byte {at}"
                );
            }
        }
    }
    assert!(
        repaired > 50 && lost * 10 < repaired,
        "{repaired} repaired, {lost} not"
    );
}

/// Each log has the batches that the other lacks.
#[test]
fn two_corrupt_logs_repair_each_other() {
    let (first, model) = settled_log(3, 12);
    let second = first.fork();
    let blocks: Vec<u64> = (1..SEGMENT_BYTES / BLOCK_BYTES as u64)
        .map(|block| block * BLOCK_BYTES as u64)
        .collect();
    let breaks = |at: u64| {
        let copy = first.fork();
        copy.flip("log.0000", at + 100, 1);
        inspect(&copy).is_err()
    };
    let places: Vec<u64> = blocks.into_iter().filter(|at| breaks(*at)).collect();
    assert!(places.len() > 2, "{places:?}");
    first.flip("log.0000", places[0] + 100, 1);
    second.flip("log.0000", places[2] + 100, 1);
    let second_before = second.fork();
    assert!(repair_all(&second, &first) && repair_all(&first, &second_before));
    for disk in [first, second] {
        assert_eq!(
            model.check(&disk, &inspect(&disk).unwrap()),
            model.history.len()
        );
    }
}

/// A log that has lost the same batch cannot supply it.
#[test]
fn a_range_lost_on_all_servers_is_not_repaired() {
    let (disk, _) = settled_log(2, 3);
    let found = inspect(&disk).unwrap();
    let last = found.end - 2 * BLOCK_BYTES as u64;
    disk.flip("log.0000", last + 100, 1);
    assert!(
        repair::open(&disk.fork(), false, || ())
            .unwrap()
            .corrupt_range
            .is_some()
    );
    assert!(!repair_all(&disk.fork(), &disk));
}
