//! A driver that executes the effects of a `Journal` synchronously, for step-by-step tests.

use crate::testing::disk::SimDisk;
use crate::testing::log_model::{FORMAT, batch_of, write};
use crate::{Journal, JournalEffect, LogConfig, recovery};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

/// Calls `act` and executes all resulting effects.
pub(super) fn run(
    disk: &SimDisk,
    journal: &mut Journal,
    act: impl FnOnce(&mut Journal, &mut Vec<JournalEffect>),
) {
    let mut effects = Vec::new();
    act(journal, &mut effects);
    while let Some(effect) = effects.pop() {
        match effect {
            JournalEffect::Write {
                op,
                slot,
                offset,
                frame,
            } => {
                write(disk, slot, offset, frame.bytes()).unwrap();
                journal.on_written(op, Ok(()), 0, &mut effects);
            }
            JournalEffect::Background(job) => {
                journal.background_done(job.run(disk), 0, &mut effects)
            }
            JournalEffect::Durable(_)
            | JournalEffect::Promised(_)
            | JournalEffect::Installed(_) => {}
            JournalEffect::Fatal(failure) => panic!("{failure}"),
        }
    }
}

/// Builds a log of `count` batches with `bytes` of data each, in segments of `segment_bytes`.
pub(super) fn log(
    disk: &SimDisk,
    segment_bytes: u64,
    config: LogConfig,
    count: u32,
    bytes: usize,
) -> (Journal, Vec<LogPosition>) {
    recovery::format(
        disk,
        &recovery::FormatOptions {
            segment_bytes,
            ..FORMAT
        },
    )
    .unwrap();
    let found = recovery::open(disk).unwrap();
    let mut journal = Journal::new(&found, config, 1);
    run(disk, &mut journal, |journal, out| journal.tick(0, out));
    let mut ends = vec![LogPosition::default()];
    for zxid in 1..=count {
        let batch = batch_of(ends[ends.len() - 1], Zxid::new(1, zxid), &[bytes]);
        ends.push(batch.position());
        run(disk, &mut journal, |journal, out| {
            journal.append(batch, |_| None, out);
        });
    }
    (journal, ends)
}
