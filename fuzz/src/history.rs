//! Builds a realistic data directory on the simulated disk, with several log segments and a
//! snapshot. The result is deterministic. Targets build it once per process and copy it for each
//! input.

use crate::server;
use falconer_log::disk::Disk;
use falconer_log::recovery::{self, FormatOptions};
use falconer_log::segment::file_name;
use falconer_log::snapshot::{SnapshotFile, SnapshotPointer};
use falconer_log::testing::disk::SimDisk;
use falconer_log::{Journal, JournalEffect, LogConfig};
use falconer_tree::snapshot::SnapshotEncoder;
use falconer_tree::{ApplyOptions, ApplyOutput, TreeState};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};

const SEGMENT_BYTES: u64 = 16 * BLOCK_BYTES as u64;
pub const CLUSTER: u128 = 1;

fn config() -> LogConfig {
    LogConfig {
        slots: 3,
        snapshot_payload_bytes: 8 << 10,
        snapshot_txns: 30,
        snapshots_retained: 2,
        retry_ms: 100,
        ..LogConfig::default()
    }
}

/// Returns the batches of a short history: one session that creates 40 nodes.
pub fn batches() -> Vec<Batch> {
    let mut server = server::start(CLUSTER, true);
    let client = server::session(&mut server, 0, [7; 16]);
    for i in 0..40 {
        let path = format!("/node-{i}");
        let data = vec![i as u8; 100 * i];
        let create = CreateRequest {
            path: path.as_str().into(),
            data: Some(&data),
            acl: OPEN_ACL,
            mode: (i as i32 % 3).into(),
        };
        server.send(client, i as i32, &Request::Create2(create));
        server.settle();
    }
    server
        .batches()
        .iter()
        .map(|batch| copy(batch.frame()))
        .collect()
}

/// Copies the bytes of a frame into a new batch.
pub fn copy(frame: &[u8]) -> Batch {
    let mut buf = AlignedBuf::with_capacity(frame.len());
    buf[..frame.len()].copy_from_slice(frame);
    Batch::check(buf).expect("a copy of a valid batch is valid")
}

/// Returns the snapshot records of `state`.
pub fn snapshot_records(state: &mut TreeState) -> Vec<u8> {
    let mut out = Vec::new();
    SnapshotEncoder::new(state.publish()).write(usize::MAX, &mut out);
    out
}

/// Returns the state after applying `batches`.
pub fn state_of(batches: &[Batch]) -> TreeState {
    let mut state = TreeState::new(true);
    for batch in batches.iter() {
        apply(&mut state, batch);
    }
    state
}

fn apply(state: &mut TreeState, batch: &Batch) {
    let mut applied = ApplyOutput::default();
    for txn in batch.txns() {
        state.apply(
            txn,
            &mut applied,
            ApplyOptions {
                results: false,
                paths: false,
            },
        )
    }
}

/// Builds the data directory.
pub fn disk() -> SimDisk {
    let disk = SimDisk::new(1);
    let format = FormatOptions {
        cluster: CLUSTER,
        server: 1,
        disk_id: 77,
        segment_bytes: SEGMENT_BYTES,
        member: true,
        after_damage: false,
        bootstraps: false,
    };
    recovery::format(&disk, &format).expect("an empty disk can be formatted");
    let found = recovery::open(&disk).expect("a freshly formatted disk opens");
    let mut journal = Journal::new(&found, config(), 5);
    let mut state = TreeState::new(true);
    let mut now_ms = 0;
    for batch in batches() {
        now_ms += 10;
        while !journal.ready() {
            step(&disk, &mut journal, now_ms, |journal, out| {
                journal.tick(now_ms, out)
            });
            now_ms += 100;
        }
        let position = batch.position();
        apply(&mut state, &batch);
        step(&disk, &mut journal, now_ms, |journal, out| {
            journal.append(batch, |_| None, out);
        });
        step(&disk, &mut journal, now_ms + 6, |journal, out| {
            journal.tick(now_ms + 6, out)
        });
        if journal.wants_snapshot() {
            journal.snapshot_started();
            let written = write_snapshot(&disk, position, &mut state);
            step(&disk, &mut journal, now_ms, |journal, out| {
                journal.snapshot_written(Ok(written), now_ms, out)
            });
        }
    }
    disk
}

fn write_snapshot(disk: &SimDisk, position: LogPosition, state: &mut TreeState) -> SnapshotPointer {
    let mut file = SnapshotFile::create(disk, CLUSTER, position).expect("nothing fails here");
    for chunk in snapshot_records(state).chunks(2000) {
        file.push(chunk).expect("nothing fails here");
    }
    file.finish().expect("nothing fails here")
}

fn step(
    disk: &SimDisk,
    journal: &mut Journal,
    now_ms: u64,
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
                let file = disk
                    .open(&file_name(slot))
                    .expect("no fault")
                    .expect("a slot that exists");
                disk.write_at(&file, offset, frame.bytes())
                    .expect("no fault");
                disk.sync(&file).expect("no fault");
                journal.on_written(op, Ok(()), now_ms, &mut effects);
            }
            JournalEffect::Background(job) => {
                let result = job.run(disk);
                journal.background_done(result, now_ms, &mut effects);
            }
            JournalEffect::Durable(_)
            | JournalEffect::Promised(_)
            | JournalEffect::Installed(_) => {}
            JournalEffect::Fatal(failure) => panic!("{failure}"),
        }
    }
}
