//! Tests of reading old segments for lagging peers: every durable batch is readable, and nothing
//! else is.

use super::follower::{FollowerLogModel, TestFollower, start};
use super::sync_driver::{log, run};
use crate::reader::{self, LogReadError};
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{self, CONFIG, batch_of};
use crate::{Journal, JournalEffect, LogConfig, recovery};
use falconer_wire::batch::LogPosition;
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::zxid::Zxid;

#[test]
fn reading_can_start_at_every_position() {
    let disk = SimDisk::new(1);
    // Use segments long enough to have seek points.
    let (mut journal, ends) = log(
        &disk,
        4 << 20,
        LogConfig {
            prepare_bytes: 1 << 20,
            ..CONFIG
        },
        1000,
        10_000,
    );
    for recovered in [false, true] {
        if recovered {
            let found = recovery::open(&disk).unwrap();
            assert_eq!(found.positions(), ends);
            journal = Journal::new(&found, CONFIG, 2);
        }
        let map = journal.reader_map();
        assert!(
            map.segments
                .iter()
                .all(|segment| segment.seeks.len() >= 2 || segment.header.sequence == 3)
        );
        for (index, after) in ends.iter().enumerate() {
            let batches = reader::read(&disk, &map, *after, 25_000).unwrap();
            let read: Vec<LogPosition> = batches.iter().map(|batch| batch.position()).collect();
            assert_eq!(
                read,
                ends[index + 1..ends.len().min(index + 3)],
                "position {index}"
            );
        }
        let all: Vec<LogPosition> = reader::read(&disk, &map, ends[0], usize::MAX)
            .unwrap()
            .iter()
            .map(|b| b.position())
            .collect();
        assert_eq!(all, ends[1..]);
        assert_eq!(journal.log_base(), LogPosition::default());
    }
}

#[test]
fn positions_that_are_not_in_the_log_are_gone() {
    let disk = SimDisk::new(1);
    let (journal, ends) = log(&disk, log_model::SEGMENT_BYTES, CONFIG, 20, 5000);
    let map = journal.reader_map();
    let gone = |after: LogPosition| {
        assert_eq!(
            reader::read(&disk, &map, after, 1000).err(),
            Some(LogReadError::Gone),
            "{after:?}"
        )
    };
    for end in &ends {
        gone(LogPosition {
            chain: end.chain ^ 1,
            ..*end
        })
    }
    gone(LogPosition {
        zxid: Zxid(5),
        ..ends[3]
    });
    gone(LogPosition {
        zxid: Zxid::begin(1).previous(),
        ..ends[3]
    });
    gone(LogPosition {
        zxid: Zxid::new(1, 21),
        ..ends[20]
    });
}

#[test]
fn only_durable_batches_are_read() {
    let disk = SimDisk::new(1);
    let (mut journal, ends) = log(&disk, log_model::SEGMENT_BYTES, CONFIG, 4, 5000);
    let mut effects = Vec::new();
    let batch = batch_of(ends[4], Zxid::new(1, 5), &[10]);
    journal.append(batch, |_| None, &mut effects);
    let write = effects
        .drain(..)
        .find(|effect| matches!(effect, JournalEffect::Write { .. }));
    let Some(JournalEffect::Write {
        op,
        slot,
        offset,
        frame,
    }) = write
    else {
        panic!("a batch is written")
    };
    log_model::write(&disk, slot, offset, frame.bytes()).unwrap();
    assert_eq!(
        reader::read(&disk, &journal.reader_map(), ends[3], 1 << 20)
            .unwrap()
            .len(),
        1
    );
    journal.on_written(op, Ok(()), 0, &mut effects);
    assert_eq!(
        reader::read(&disk, &journal.reader_map(), ends[3], 1 << 20)
            .unwrap()
            .len(),
        2
    );
}

#[test]
fn corruption_is_distinguished_from_a_reused_slot() {
    let disk = SimDisk::new(1);
    let (mut journal, ends) = log(&disk, log_model::SEGMENT_BYTES, CONFIG, 12, 5000);
    let map = journal.reader_map();
    let first = map.segments[0].header.slot;
    disk.flip(
        &crate::segment::file_name(first),
        3 * BLOCK_BYTES as u64 + 100,
        1,
    );
    assert!(matches!(
        reader::read(&disk, &map, ends[0], 1 << 20),
        Err(LogReadError::Corrupt { .. })
    ));
    disk.flip(
        &crate::segment::file_name(first),
        3 * BLOCK_BYTES as u64 + 100,
        1,
    );
    assert_eq!(
        reader::read(&disk, &map, ends[0], 1 << 20).unwrap().len(),
        12
    );
    // A zeroed header and another slot's header are corruption, not reuse.
    let copy = disk.fork();
    copy.zero(&crate::segment::file_name(first), 0, BLOCK_BYTES as u64);
    assert!(matches!(
        reader::read(&copy, &map, ends[0], 1 << 20),
        Err(LogReadError::Corrupt { .. })
    ));
    copy.overwrite(
        &crate::segment::file_name(first),
        0,
        &map.segments[1].header.block(),
    );
    assert!(matches!(
        reader::read(&copy, &map, ends[0], 1 << 20),
        Err(LogReadError::Corrupt { .. })
    ));
    // Reuse the same files for a different history.
    let pointer = log_model::write_snapshot(
        &disk,
        LogPosition {
            zxid: Zxid::begin(9),
            chain: 7,
        },
    )
    .unwrap();
    run(&disk, &mut journal, |journal, out| {
        journal.install(pointer, out)
    });
    assert_eq!(
        (journal.log_base(), journal.durable().0),
        (pointer.position, pointer.position)
    );
    assert_eq!(
        reader::read(&disk, &journal.reader_map(), pointer.position, 1)
            .unwrap()
            .len(),
        0
    );
    let mut after = pointer.position;
    for zxid in 1..30 {
        let batch = batch_of(after, Zxid::new(9, zxid), &[5000]);
        after = batch.position();
        run(&disk, &mut journal, |journal, out| {
            journal.append(batch, |_| None, out);
        });
    }
    assert_eq!(
        reader::read(&disk, &map, ends[0], 1 << 20).err(),
        Some(LogReadError::Gone)
    );
    assert_eq!(
        reader::read(&disk, &journal.reader_map(), pointer.position, usize::MAX)
            .unwrap()
            .len(),
        29
    );
}

#[test]
fn corruption_in_segments_kept_for_peers_affects_only_peers() {
    let disk = SimDisk::new(3);
    let mut model = FollowerLogModel::default();
    let mut seed = 0;
    // Find a run that still has segments older than the snapshot.
    let found = loop {
        seed += 1;
        TestFollower::run(&disk, &mut model, seed, 120).unwrap();
        let found = start(&disk, &mut model).unwrap();
        model.restart(&disk, &found);
        if found.first_segment > 0 {
            break found;
        }
        assert!(seed < 50);
    };
    let header = found.segments[0].header;
    disk.flip(
        &crate::segment::file_name(header.slot),
        BLOCK_BYTES as u64 + 80,
        1,
    );
    let again = recovery::inspect(&disk).unwrap();
    assert_eq!(
        (again.tail, again.first_segment),
        (found.tail, found.first_segment - 1)
    );
    assert!(
        again.positions().len() < found.positions().len()
            && found.positions().ends_with(again.positions())
    );
    assert!(again.blank.contains(&header.slot));
}

/// Returns the zxid counter of the log's base after many batches and snapshots, with or without a
/// lagging peer.
fn reach(config: LogConfig, lags: bool) -> u32 {
    let disk = SimDisk::new(1);
    let (mut journal, mut ends) = log(&disk, log_model::SEGMENT_BYTES, config, 5, 5000);
    journal.retain(lags.then_some(ends[1].zxid));
    for zxid in 6..120 {
        assert!(journal.ready(), "the log never waits for a peer");
        let batch = batch_of(ends[ends.len() - 1], Zxid::new(1, zxid), &[5000]);
        ends.push(batch.position());
        run(&disk, &mut journal, |journal, out| {
            journal.append(batch, |_| None, out);
        });
        if journal.wants_snapshot() {
            journal.snapshot_started();
            let pointer = log_model::write_snapshot(&disk, ends[ends.len() - 1]).unwrap();
            run(&disk, &mut journal, |journal, out| {
                journal.snapshot_written(Ok(pointer), 0, out)
            });
        }
    }
    let base = journal.log_base();
    assert_eq!(
        reader::read(&disk, &journal.reader_map(), base, usize::MAX)
            .unwrap()
            .last()
            .unwrap()
            .position(),
        ends[ends.len() - 1]
    );
    assert!(
        journal.superblock().slots <= config.slots_for_peers.max(config.slots + 2),
        "within the budget"
    );
    base.zxid.counter()
}

/// However often the log has wrapped, recovery works without the newest snapshot, even just before
/// the next one is due.
#[test]
fn the_log_reaches_back_to_the_snapshot_before_the_newest() {
    let starts = |slots_for_fallback: u32| {
        let disk = SimDisk::new(1);
        let config = LogConfig {
            slots_for_fallback,
            snapshot_payload_bytes: 300 << 10,
            snapshot_txns: 10_000,
            ..CONFIG
        };
        let (mut journal, mut ends) = log(&disk, log_model::SEGMENT_BYTES, config, 5, 5000);
        let mut newest: Option<String> = None;
        let mut tries: u32 = 0;
        let mut starts: u32 = 0;
        for zxid in 6..800 {
            let batch = batch_of(ends[ends.len() - 1], Zxid::new(1, zxid), &[5000]);
            ends.push(batch.position());
            run(&disk, &mut journal, |journal, out| {
                journal.append(batch, |_| None, out);
            });
            if !journal.wants_snapshot() {
                continue;
            }
            if let Some(name) = &newest {
                let corrupt = disk.fork();
                corrupt.flip(name, 70, 1);
                tries += 1;
                starts += u32::from(
                    recovery::inspect(&corrupt)
                        .is_ok_and(|found| found.tail == ends[ends.len() - 1]),
                );
            }
            journal.snapshot_started();
            let pointer = log_model::write_snapshot(&disk, ends[ends.len() - 1]).unwrap();
            newest = Some(pointer.file_name());
            run(&disk, &mut journal, |journal, out| {
                journal.snapshot_written(Ok(pointer), 0, out)
            });
        }
        (tries, starts)
    };
    let (tries, with_room) = starts(60);
    assert!(tries > 5 && with_room == tries, "{with_room} of {tries}");
    let (tries, without) = starts(0);
    assert!(
        without < tries,
        "{without} of {tries}: the fallback must depend on the extra slots"
    );
}

#[test]
fn a_start_scans_few_segments_before_the_snapshot_and_keeps_the_others() {
    let disk = SimDisk::new(1);
    let config = LogConfig {
        slots: 12,
        ..CONFIG
    };
    let (mut journal, ends) = log(&disk, log_model::SEGMENT_BYTES, config, 70, 5000);
    journal.snapshot_started();
    let pointer = log_model::write_snapshot(&disk, ends[70]).unwrap();
    run(&disk, &mut journal, |journal, out| {
        journal.snapshot_written(Ok(pointer), 0, out)
    });
    assert_eq!(recovery::inspect(&disk).unwrap().positions(), ends);
    let found = recovery::open(&disk).unwrap();
    assert_eq!(found.positions(), &ends[35..]);
    let map = Journal::new(&found, config, 2).reader_map();
    for index in (0..70).chain([5, 3, 4]) {
        assert_eq!(
            reader::read(&disk, &map, ends[index], 1).unwrap()[0].position(),
            ends[index + 1]
        );
    }
    assert!(
        map.segments[0].seek(ends[5].zxid).after == ends[5],
        "the next read starts where the last one stopped"
    );
}

#[test]
fn segments_for_a_lagging_peer_are_kept_within_the_budget() {
    let large = LogConfig {
        slots_for_peers: 60,
        ..CONFIG
    };
    assert!(
        reach(large, false) > 60,
        "segments are reused as early as allowed"
    );
    assert!(reach(large, true) <= 1, "all segments are retained");
    let small = reach(
        LogConfig {
            slots_for_peers: 8,
            ..CONFIG
        },
        true,
    );
    assert!(
        (20..115).contains(&small),
        "{small}: segments are retained up to the budget"
    );
}
