//! Step-by-step truncation tests: the log that recovery finds before and after a truncation is
//! durable, at every position.

use super::follower::{self, TestFollower};
use super::sync_driver::{log, run};
use crate::disk::Disk;
use crate::loss::describe_loss;
use crate::recovery::{RecoveryError, inspect, open};
use crate::segment::file_name;
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{self, CONFIG, SEGMENT_BYTES, batch_of};
use crate::{Journal, LogConfig};
use falconer_wire::batch::LogPosition;
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::zxid::Zxid;

/// A configuration with enough segments that none is reused.
const ROOMY: LogConfig = LogConfig {
    slots: 12,
    snapshot_payload_bytes: 1 << 30,
    snapshot_txns: 1 << 30,
    ..CONFIG
};

/// Builds a log of slightly more than three segments.
fn three_segments(disk: &SimDisk) -> (Journal, Vec<LogPosition>) {
    log(disk, SEGMENT_BYTES, ROOMY, 22, 5000)
}

fn append(disk: &SimDisk, journal: &mut Journal, ends: &mut Vec<LogPosition>, zxid: Zxid) {
    let batch = batch_of(ends[ends.len() - 1], zxid, &[5000]);
    ends.push(batch.position());
    run(disk, journal, |journal, out| {
        journal.append(batch, |_| None, out);
    });
}

fn truncate(disk: &SimDisk, journal: &mut Journal, ends: &mut Vec<LogPosition>, count: usize) {
    run(disk, journal, |journal, out| {
        journal.truncate(ends[count], out)
    });
    ends.truncate(count + 1);
    assert_eq!(
        (journal.appended(), journal.durable().0),
        (ends[count], ends[count])
    );
    assert!(journal.ready());
}

fn assert_recovered(disk: &SimDisk, ends: &[LogPosition]) {
    let found = inspect(disk).unwrap();
    assert_eq!(found.positions(), ends);
    assert_eq!(found.tail, ends[ends.len() - 1]);
    let mut replayed = vec![LogPosition::default()];
    found
        .replay(
            disk,
            found.tail.zxid,
            |batch| replayed.push(batch.position()),
            |_, _| (),
        )
        .unwrap();
    assert_eq!(replayed, ends);
}

#[test]
fn at_every_batch_end() {
    let disk = SimDisk::new(1);
    let (_, ends) = three_segments(&disk);
    assert!(inspect(&disk).unwrap().segments.len() >= 3);
    for count in 0..ends.len() {
        let disk = disk.fork();
        let mut journal = Journal::new(&open(&disk).unwrap(), ROOMY, 9);
        run(&disk, &mut journal, |journal, out| journal.tick(0, out));
        let mut now = ends.clone();
        truncate(&disk, &mut journal, &mut now, count);
        assert_recovered(&disk, &ends);
        for i in 0..10 {
            append(&disk, &mut journal, &mut now, Zxid::new(2, i));
            assert_recovered(&disk, &now);
        }
    }
}

#[test]
fn twice_with_or_without_appends_between() {
    let disk = SimDisk::new(1);
    let (_, ends) = three_segments(&disk);
    for (first, second) in [(20, 19), (20, 3), (9, 8), (8, 1), (1, 0), (15, 0)] {
        for between in [0, 1, 9] {
            let disk = disk.fork();
            let mut journal = Journal::new(&open(&disk).unwrap(), ROOMY, 9);
            run(&disk, &mut journal, |journal, out| journal.tick(0, out));
            let mut now = ends.clone();
            truncate(&disk, &mut journal, &mut now, first);
            for i in 0..between {
                append(&disk, &mut journal, &mut now, Zxid::new(2, i));
            }
            let before = if between == 0 {
                ends.clone()
            } else {
                now.clone()
            };
            truncate(&disk, &mut journal, &mut now, second);
            assert_recovered(&disk, &before);
            for i in 0..9 {
                append(&disk, &mut journal, &mut now, Zxid::new(3, i));
                assert_recovered(&disk, &now);
            }
        }
    }
}

#[test]
fn truncated_segments_are_reused() {
    let disk = SimDisk::new(1);
    let (mut journal, mut ends) = log(&disk, SEGMENT_BYTES, CONFIG, 20, 5000);
    for epoch in 2..60 {
        let count = ends.len() - 15;
        truncate(&disk, &mut journal, &mut ends, count);
        for i in 0..14 {
            append(&disk, &mut journal, &mut ends, Zxid::new(epoch, i));
        }
        assert_recovered(&disk, &ends);
    }
    let slots = journal.superblock().slots;
    assert!(slots <= 7, "{slots} files hold 20 batches");
}

#[test]
fn truncating_at_the_end_is_a_no_op() {
    let disk = SimDisk::new(1);
    let (mut journal, mut ends) = three_segments(&disk);
    let sequence = inspect(&disk).unwrap().segments.len();
    truncate(&disk, &mut journal, &mut ends, 22);
    append(&disk, &mut journal, &mut ends, Zxid::new(1, 23));
    assert_recovered(&disk, &ends);
    assert_eq!(
        inspect(&disk).unwrap().segments.len(),
        sequence,
        "no new segment is started"
    );
}

#[test]
#[should_panic(expected = "cannot truncate the log before the snapshot")]
fn truncation_before_the_snapshot_is_rejected() {
    let disk = SimDisk::new(1);
    let (mut journal, ends) = log(
        &disk,
        SEGMENT_BYTES,
        LogConfig {
            snapshot_txns: 10,
            ..CONFIG
        },
        10,
        50,
    );
    assert!(journal.wants_snapshot());
    journal.snapshot_started();
    let pointer = log_model::write_snapshot(&disk, ends[8]).unwrap();
    run(&disk, &mut journal, |journal, out| {
        journal.snapshot_written(Ok(pointer), 0, out)
    });
    run(&disk, &mut journal, |journal, out| {
        journal.truncate(ends[7], out)
    });
}

/// Runs truncations, promises and snapshot installations, and ends with every batch acknowledged
/// and marked as durable.
fn settled_log(seed: u64) -> (SimDisk, follower::FollowerLogModel) {
    let disk = SimDisk::new(seed);
    let mut model = follower::FollowerLogModel::default();
    let mut follower = TestFollower::run(&disk, &mut model, seed, 400).unwrap();
    follower.settle(&mut model).unwrap();
    for _ in 0..4 {
        follower.append(&mut model).unwrap();
        follower.settle(&mut model).unwrap();
    }
    follower.settle(&mut model).unwrap();
    assert!(model.former.is_empty() && model.now.acked == model.now.history.len());
    (disk, model)
}

/// Asserts that recovery either fails or finds exactly the current history. Returns true if it
/// fails.
fn fails_or_is_complete(disk: &SimDisk, model: &follower::FollowerLogModel, what: &str) -> bool {
    match inspect(disk) {
        Err(RecoveryError::Corrupt(_) | RecoveryError::Snapshot { .. }) => true,
        Err(other) => panic!("{what}: {other}"),
        Ok(found) => {
            assert_eq!(
                found.tail,
                model.tail(),
                "{what}: batches were silently dropped or restored"
            );
            model.clone().restart(disk, &found);
            false
        }
    }
}

#[test]
fn corruption_does_not_resurrect_truncated_batches() {
    let mut refused = 0;
    let mut cuts = 0;
    let seeds = super::histories(8) as u32;
    for seed in 1..=u64::from(seeds) {
        let (disk, model) = settled_log(seed);
        cuts += model.tally.cuts;
        for slot in 0..inspect(&disk).unwrap().superblock.slots {
            for block in 0..SEGMENT_BYTES / BLOCK_BYTES as u64 {
                let copy = disk.fork();
                copy.zero(
                    &file_name(slot),
                    block * BLOCK_BYTES as u64,
                    BLOCK_BYTES as u64,
                );
                refused += u32::from(fails_or_is_complete(
                    &copy,
                    &model,
                    &format!("seed {seed} slot {slot} block {block} zero"),
                ));
            }
            for at in (0..SEGMENT_BYTES).step_by(251) {
                disk.flip(&file_name(slot), at, 1 << (at % 8));
                refused += u32::from(fails_or_is_complete(
                    &disk,
                    &model,
                    &format!("seed {seed} slot {slot} byte {at}"),
                ));
                disk.flip(&file_name(slot), at, 1 << (at % 8));
            }
        }
    }
    assert!(refused > 13 * seeds && cuts > 7 * seeds, "{refused} {cuts}");
}

#[test]
fn truncated_batches_are_not_reported_as_lost() {
    let disk = SimDisk::new(1);
    let (mut journal, mut ends) = three_segments(&disk);
    truncate(&disk, &mut journal, &mut ends, 10);
    append(&disk, &mut journal, &mut ends, Zxid::begin(2));
    append(&disk, &mut journal, &mut ends, Zxid::new(2, 1));
    // Corrupt the last batch before the truncation point. The two batches after it stay readable.
    let holder = inspect(&disk)
        .unwrap()
        .segments
        .iter()
        .rev()
        .nth(1)
        .unwrap()
        .header;
    let inside = ends
        .iter()
        .filter(|end| end.zxid > holder.base.zxid && end.zxid < Zxid::begin(2))
        .count() as u64;
    disk.flip(
        &file_name(holder.slot),
        (1 + 2 * (inside - 1)) * BLOCK_BYTES as u64 + 200,
        1,
    );
    let loss = describe_loss(&disk).unwrap().unwrap_err();
    assert_eq!(
        (loss.damage.after, loss.last_zxid),
        (ends[9].zxid, ends[12].zxid)
    );
    // Truncated frames in that segment have the same generation, so they cannot be distinguished
    // from lost ones.
    assert!(loss.batches >= 3, "{loss}");
    let cut_off = disk
        .list()
        .unwrap()
        .iter()
        .filter(|name| name.starts_with("log."))
        .count();
    assert!(loss.batches < 8, "{} of {cut_off} files", loss.batches);
}
