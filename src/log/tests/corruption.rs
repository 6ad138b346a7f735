//! Corruption tests: corrupt durable data is reported and never silently dropped, and data that was
//! not durable is truncated.

use crate::disk::Disk;
use crate::loss::describe_loss;
use crate::newest;
use crate::recovery::{RecoveryError, inspect, open, sync_and_inspect};
use crate::segment::{SegmentHeader, file_name};
use crate::superblock::Superblock;
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{LogModel, LogTestServer, SEGMENT_BYTES, batch_of, start};
use falconer_wire::limits::BLOCK_BYTES;

/// Builds a history that ends cleanly: every batch is acknowledged and a durability mark follows.
fn settled_log(seed: u64, steps: u32) -> (SimDisk, LogModel) {
    let disk = SimDisk::new(seed);
    let mut model = LogModel::default();
    let mut server = LogTestServer::run(&disk, &mut model, seed, steps).unwrap();
    server.tick(&mut model, 1000).unwrap();
    assert_eq!(model.acked, model.history.len());
    (disk, model)
}

/// Asserts that recovery either fails or loses nothing. Returns true if it fails.
fn fails_or_is_complete(disk: &SimDisk, model: &LogModel, what: &str) -> bool {
    match inspect(disk) {
        Err(RecoveryError::Corrupt(corruption)) => {
            assert!(
                corruption
                    .to_string()
                    .contains("falconer recover --data-dir sim --show")
            );
            true
        }
        Err(RecoveryError::Snapshot { .. } | RecoveryError::Foreign { .. }) => true,
        Err(other) => panic!("{what}: {other}"),
        Ok(found) => {
            assert_eq!(
                model.check(disk, &found),
                model.history.len(),
                "{what}: data was silently dropped"
            );
            false
        }
    }
}

#[test]
fn a_flipped_bit_anywhere_in_the_log_is_detected() {
    let (disk, model) = settled_log(2, 90);
    let slots = inspect(&disk).unwrap().superblock.slots;
    let mut refused = 0;
    for slot in 0..slots {
        for at in (0..SEGMENT_BYTES).step_by(61) {
            disk.flip(&file_name(slot), at, 1 << (at % 8));
            refused += u32::from(fails_or_is_complete(
                &disk,
                &model,
                &format!("slot {slot} byte {at}"),
            ));
            disk.flip(&file_name(slot), at, 1 << (at % 8));
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn a_zeroed_block_is_detected() {
    let (disk, model) = settled_log(3, 90);
    let slots = inspect(&disk).unwrap().superblock.slots;
    let mut refused = 0;
    for slot in 0..slots {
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
                &format!("slot {slot} block {block}"),
            ));
        }
    }
    assert!(refused > 10, "{refused}");
}

/// Returns the slot and offset of every non-zero block of the log.
fn used_blocks(disk: &SimDisk) -> Vec<(u32, u64)> {
    let slots = 0..inspect(disk).unwrap().superblock.slots;
    let offsets = (0..SEGMENT_BYTES).step_by(BLOCK_BYTES);
    let all = slots.flat_map(|slot| offsets.clone().map(move |at| (slot, at)));
    all.filter(|(slot, at)| block_at(disk, *slot, *at).iter().any(|byte| *byte != 0))
        .collect()
}

fn block_at(disk: &SimDisk, slot: u32, at: u64) -> Vec<u8> {
    disk.contents(&file_name(slot))[at as usize..at as usize + BLOCK_BYTES].to_vec()
}

/// Returns a copy of the disk on which the write of block `from` went to `to`, leaving zeros at
/// `from`. Returns `None` if a later write to `to` would have overwritten it.
fn misdirected(disk: &SimDisk, from: (u32, u64), to: (u32, u64)) -> Option<SimDisk> {
    let written = |(slot, at): (u32, u64)| disk.written(&file_name(slot), at);
    let copy = disk.fork();
    copy.overwrite(&file_name(to.0), to.1, &block_at(disk, from.0, from.1));
    copy.zero(&file_name(from.0), from.1, BLOCK_BYTES as u64);
    (written(from) > written(to)).then_some(copy)
}

#[test]
fn a_mark_that_overwrites_its_batch_is_detected() {
    let (disk, model) = settled_log(2, 3);
    let found = inspect(&disk).unwrap();
    assert_eq!(found.vouched, found.tail);
    let slot = found.segments.last().unwrap().header.slot;
    let mark = found.end - BLOCK_BYTES as u64;
    let copy = misdirected(&disk, (slot, mark), (slot, mark - BLOCK_BYTES as u64)).unwrap();
    assert!(fails_or_is_complete(
        &copy,
        &model,
        "the mark overwrote the batch that it records as durable"
    ));
}

#[test]
fn a_discarded_header_that_overwrites_the_last_one_is_detected() {
    let (disk, model) = settled_log(2, 30);
    let found = inspect(&disk).unwrap();
    let first = found.segments[0].header;
    let last = found.segments.last().unwrap().header;
    Superblock {
        log_floor: first.generation,
        ..found.superblock.successor()
    }
    .write(&disk, found.spare)
    .unwrap();
    disk.overwrite(
        &file_name(last.slot),
        0,
        &SegmentHeader {
            generation: first.generation - 1,
            slot: last.slot + 1,
            ..first
        }
        .block(),
    );
    assert!(
        matches!(inspect(&disk), Err(RecoveryError::Corrupt(_))),
        "{} batches are acknowledged",
        model.acked
    );
}

#[test]
fn the_header_of_a_new_segment_in_the_previous_one_is_detected() {
    let (disk, _) = settled_log(2, 30);
    let [previous, last] = inspect(&disk)
        .unwrap()
        .segments
        .last_chunk()
        .unwrap()
        .each_ref()
        .map(|segment| segment.header.slot);
    let header = block_at(&disk, last, 0);
    disk.zero(&file_name(last), 0, SEGMENT_BYTES);
    disk.overwrite(
        &file_name(previous),
        inspect(&disk).unwrap().end - BLOCK_BYTES as u64,
        &header,
    );
    assert!(
        matches!(inspect(&disk), Err(RecoveryError::Corrupt(found)) if found.why.contains("the next segment's header"))
    );
}

#[test]
fn no_single_misdirected_write_loses_more_than_a_last_batch_without_a_mark() {
    let mut refused = 0;
    let mut lost = 0;
    for seed in 1..5 {
        let disk = SimDisk::new(seed);
        let mut model = LogModel::default();
        let mut server = LogTestServer::run(&disk, &mut model, seed, 14).unwrap();
        if seed.is_multiple_of(2) {
            server.tick(&mut model, 1000).unwrap();
        }
        let before = inspect(&disk).unwrap();
        let blocks = used_blocks(&disk);
        for (from, to) in blocks
            .iter()
            .flat_map(|from| blocks.iter().map(move |to| (*from, *to)))
        {
            let Some(copy) = misdirected(&disk, from, to) else {
                continue;
            };
            match inspect(&copy) {
                Ok(found) if found.tail == before.tail => {}
                Ok(found) => {
                    assert_ne!(
                        before.vouched, before.tail,
                        "{from:x?} went to {to:x?}: a mark records {:x?} as durable",
                        before.tail
                    );
                    assert_eq!(
                        model.count_to(found.tail) + 1,
                        model.history.len(),
                        "{from:x?} went to {to:x?}"
                    );
                    lost += 1;
                }
                Err(_) => refused += 1,
            }
        }
    }
    assert!(refused > 100, "{refused} refused, {lost} lost");
}

#[test]
fn a_missing_or_truncated_segment_is_detected() {
    let (disk, model) = settled_log(2, 60);
    // With this record, recovery does without unneeded segments: see `deletions`.
    disk.remove(newest::FILE_NAME).unwrap();
    for slot in 0..inspect(&disk).unwrap().superblock.slots {
        let copy = disk.fork();
        copy.remove(&file_name(slot)).unwrap();
        assert!(fails_or_is_complete(&copy, &model, "removed"));
        let copy = disk.fork();
        copy.cut(&file_name(slot), SEGMENT_BYTES - 1);
        assert!(fails_or_is_complete(&copy, &model, "cut"));
    }
}

#[test]
fn a_lost_superblock_is_not_an_empty_directory() {
    let (disk, _) = settled_log(2, 20);
    disk.remove("superblock").unwrap();
    assert!(inspect(&disk).is_ok(), "the second file suffices");
    disk.remove("superblock.copy").unwrap();
    assert!(matches!(
        inspect(&disk),
        Err(RecoveryError::Superblock { .. })
    ));
}

#[test]
fn detected_corruption_reports_the_data_loss() {
    let (disk, model) = settled_log(5, 12);
    assert!(describe_loss(&disk).unwrap().is_ok());
    disk.flip("log.0000", BLOCK_BYTES as u64 + 70, 1);
    let loss = describe_loss(&disk).unwrap().unwrap_err();
    let text = loss.to_string();
    assert!(text.contains("sim/log.0000: corrupt at byte"), "{text}");
    assert!(
        loss.batches > 0 && loss.last_zxid == model.tail().zxid,
        "{text}"
    );
    assert!(
        matches!(open(&disk), Err(RecoveryError::Corrupt(_))),
        "startup fails"
    );
}

#[test]
fn corruption_in_an_unconfirmed_tail_is_truncated() {
    let disk = SimDisk::new(7);
    let mut model = LogModel::default();
    let mut server = LogTestServer::run(&disk, &mut model, 7, 0).unwrap();
    for _ in 0..3 {
        server.append_random(&mut model).unwrap();
    }
    // Treat the last frame as in flight, so that it was never reported as durable.
    model.acked -= 1;
    let end = inspect(&disk).unwrap().end;
    let last = end
        - (64 + model.history.last().unwrap().1.len() as u64).next_multiple_of(BLOCK_BYTES as u64);
    for at in (last..end).step_by(37) {
        let copy = disk.fork();
        copy.flip("log.0000", at, 4);
        let mut model = model.clone();
        let found = open(&copy).unwrap();
        model.restart(&copy, &found);
        assert!(found.cut.is_some() || found.tail == model.tail());
        LogTestServer::run(&copy, &mut model, 8, 20).unwrap();
    }
}

#[test]
fn a_truncated_frame_never_reappears() {
    let disk = SimDisk::new(7);
    let mut model = LogModel::default();
    let mut server = LogTestServer::run(&disk, &mut model, 7, 0).unwrap();
    let before = inspect(&disk).unwrap();
    let batch = batch_of(model.tail(), model.tail().zxid.next(), &[3000]);
    server.append(&mut model, batch).unwrap();
    let torn_at = before.end + 2000;
    disk.flip("log.0000", torn_at, 1);
    assert_eq!(
        open(&disk).unwrap().cut,
        Some(("sim/log.0000".to_string(), before.end))
    );
    // The next write at this offset is torn too, and persists exactly the sector that was missing.
    disk.flip("log.0000", torn_at, 1);
    assert_eq!(open(&disk).unwrap().tail, before.tail);
}

#[test]
fn a_corrupt_snapshot_is_replaced_by_an_older_one_if_the_log_allows() {
    let mut fell_back = 0;
    let mut refused = 0;
    for seed in 1..12 {
        let (disk, mut model) = settled_log(seed, 80);
        let Some(pointer) = inspect(&disk).unwrap().snapshot else {
            continue;
        };
        disk.flip(&pointer.file_name(), pointer.bytes / 2, 1);
        match start(&disk, &mut model) {
            Err(RecoveryError::Snapshot { .. }) => refused += 1,
            Err(other) => panic!("{other}"),
            Ok(found) => {
                assert!(found.fell_back.is_some());
                assert_eq!(model.check(&disk, &found), model.history.len());
                let server = LogTestServer::run(&disk, &mut model, seed, 60).unwrap();
                assert_ne!(
                    server.journal.superblock().snapshot,
                    found.snapshot,
                    "a new snapshot was written"
                );
                fell_back += 1;
            }
        }
    }
    assert!(
        fell_back > 0 && fell_back + refused > 5,
        "{fell_back} {refused}"
    );
}

#[test]
fn a_snapshot_is_trusted_only_if_its_reader_confirms_it() {
    let with_snapshot =
        |(disk, _): (SimDisk, LogModel)| Some((inspect(&disk).unwrap().snapshot?, disk));
    let (pointer, disk) = (1..12)
        .map(|seed| settled_log(seed, 80))
        .find_map(with_snapshot)
        .expect("a history has a snapshot");
    let inspect_with = |verdict| sync_and_inspect(&disk, || Some(Box::new(move || verdict)));
    let intact = inspect_with(None);
    assert_eq!(
        (&inspect_with(Some(pointer)), &intact),
        (&intact, &inspect(&disk))
    );
    disk.flip(&pointer.file_name(), pointer.bytes / 2, 1);
    assert_eq!(
        inspect_with(Some(pointer)),
        intact,
        "a confirmed snapshot is not read again"
    );
    assert_eq!(inspect_with(None), inspect(&disk));
    assert_ne!(inspect_with(None), intact);
}

#[test]
fn files_of_another_server_and_renamed_files_are_refused() {
    let (disk, _) = settled_log(2, 30);
    let first = disk.contents("log.0000");
    let second = disk.contents("log.0001");
    let replace = |bytes: &[u8]| {
        let copy = disk.fork();
        let file = copy.open("log.0000").unwrap().unwrap();
        copy.write_at(&file, 0, bytes).unwrap();
        inspect(&copy)
    };
    assert!(replace(&first).is_ok());
    assert!(matches!(
        replace(&second),
        Err(RecoveryError::Foreign { .. })
    ));
}
