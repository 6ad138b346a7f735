//! Tests of a superblock that is older than the log. tests/interop/recovery/test_directories.py
//! mixes the files of real servers.

use super::sync_driver::log;
use crate::LogConfig;
use crate::recovery::{SLOTS_AT_FORMAT, inspect, open};
use crate::superblock::Superblock;
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{CONFIG, SEGMENT_BYTES};

#[test]
fn segments_missing_from_a_stale_superblock_are_recovered() {
    let disk = SimDisk::new(1);
    let (journal, ends) = log(
        &disk,
        SEGMENT_BYTES,
        LogConfig {
            slots: 12,
            ..CONFIG
        },
        22,
        5000,
    );
    let current = Superblock {
        promised_epoch: u32::MAX,
        ..journal.superblock().successor()
    };
    current.write(&disk, 1).unwrap();
    let complete = inspect(&disk).unwrap();
    assert!(complete.segments.len() > SLOTS_AT_FORMAT as usize && !complete.has_stale_superblock());

    Superblock {
        slots: SLOTS_AT_FORMAT,
        ..current.successor()
    }
    .write(&disk, 1)
    .unwrap();
    assert!(inspect(&disk).unwrap().has_stale_superblock());
    assert_eq!(Some(&open(&disk).unwrap().tail), ends.last());
    assert!(!inspect(&disk).unwrap().has_stale_superblock());
}
