//! A frame that is larger than a segment extends the segment's file.

use crate::disk::{Disk, Errno};
use crate::segment::file_name;
use crate::testing::disk::{DiskFault, SimDisk};
use crate::testing::log_model::{FORMAT, SEGMENT_BYTES, batch_of};
use crate::{Journal, JournalEffect, LogConfig, recovery};
use falconer_wire::batch::LogPosition;

const OVERSIZED: usize = 3 * SEGMENT_BYTES as usize / 2;

/// Recovers the log and appends a batch of each size, each followed by a durability mark. Records
/// what was reported as durable.
fn append(disk: &SimDisk, sizes: &[usize], durable: &mut Vec<LogPosition>) -> Result<(), Errno> {
    let found = recovery::open(disk).map_err(|_| Errno::EIO)?;
    assert!(
        durable
            .iter()
            .all(|position| found.positions().contains(position)),
        "a durable batch is lost"
    );
    let mut journal = Journal::new(&found, LogConfig::default(), u128::from(disk.ops()));
    let mut effects = Vec::new();
    for (step, size) in sizes
        .iter()
        .flat_map(|size| [None, Some(*size), None])
        .enumerate()
    {
        let tail = journal.appended();
        let now_ms = 1000 * step as u64;
        match size {
            Some(size) => drop(journal.append(
                batch_of(tail, tail.zxid.next(), &[size]),
                |_| None,
                &mut effects,
            )),
            None => journal.tick(now_ms, &mut effects),
        }
        while let Some(effect) = effects.pop() {
            match effect {
                JournalEffect::Write {
                    op,
                    slot,
                    offset,
                    frame,
                } => {
                    let file = disk.open(&file_name(slot))?.expect("the slot exists");
                    disk.write_at(&file, offset, frame.bytes())?;
                    disk.sync(&file)?;
                    journal.on_written(op, Ok(()), now_ms, &mut effects);
                }
                JournalEffect::Background(job) => {
                    journal.background_done(Ok(job.run(disk)?), now_ms, &mut effects)
                }
                JournalEffect::Durable(position) => durable.push(position),
                _ => unreachable!("the test makes no promise and installs no snapshot"),
            }
        }
    }
    Ok(())
}

#[test]
fn oversized_batches_survive_a_power_cut_at_every_operation() {
    let formatted = SimDisk::new(1);
    recovery::format(&formatted, &FORMAT).unwrap();
    for at in 1.. {
        let outcomes = [0, 1, 2].map(|subset| {
            let disk = formatted.fork();
            let mut durable = Vec::new();
            disk.strike(disk.ops() + at, DiskFault::PowerCut);
            if append(&disk, &[10, OVERSIZED, OVERSIZED], &mut durable).is_ok() {
                return durable.len() == 3;
            }
            disk.power_on(at << 8 | subset);
            append(&disk, &[OVERSIZED, 10], &mut durable).unwrap();
            append(&disk, &[], &mut durable).unwrap();
            false
        });
        if outcomes == [true; 3] {
            return assert!(at > 12, "the run has only {at} operations");
        }
    }
}
