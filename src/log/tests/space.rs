//! Full-disk tests: deletes can still be logged, growth is rejected, and the log recovers
//! automatically once space is available.

use crate::LogJob;
use crate::snapshot::SnapshotPointer;
use crate::space::{LogConfig, LogSpace};
use crate::testing::disk::{DiskFault, SimDisk};
use crate::testing::log_model::{CONFIG, LogModel, LogTestServer, batch_of, start};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

#[test]
fn disk_full_at_every_operation() {
    for at in 1..400 {
        let disk = SimDisk::new(at);
        let mut model = LogModel::default();
        disk.strike(at, DiskFault::Full);
        let Ok(mut server) = LogTestServer::run(&disk, &mut model, 1, 90) else {
            assert!(
                model.history.is_empty(),
                "only formatting may fail on a full disk"
            );
            disk.free_space();
            LogTestServer::run(&disk, &mut model, 1, 90).unwrap();
            continue;
        };
        let stuck = !server.journal.ready();
        assert!(!stuck || server.journal.space_low());
        disk.free_space();
        server.tick(&mut model, 1000).unwrap();
        for _ in 0..12 {
            server.background(&mut model).unwrap();
            server.snapshot(&mut model).unwrap();
        }
        assert!(
            server.journal.ready() && !server.journal.space_low(),
            "operation {at}"
        );
        let before = model.acked;
        server.append_random(&mut model).unwrap();
        assert!(model.acked > before);
        disk.power_on(at);
        let found = start(&disk, &mut model).unwrap();
        model.check(&disk, &found);
    }
}

#[test]
fn low_space_is_reported_before_the_disk_is_full() {
    let disk = SimDisk::new(1);
    let mut model = LogModel::default();
    let mut server = LogTestServer::run(&disk, &mut model, 1, 0).unwrap();
    disk.strike(disk.ops() + 1, DiskFault::Full);
    server.tick(&mut model, 0).unwrap();
    let mut appended_while_low = 0;
    for _ in 0..200 {
        server.tick(&mut model, 1000).unwrap();
        server.background(&mut model).unwrap();
        let before = model.acked;
        server.append_random(&mut model).unwrap();
        appended_while_low += u32::from(server.journal.space_low() && model.acked > before);
    }
    assert!(!server.journal.ready() && server.journal.space_low());
    assert!(
        appended_while_low > 2,
        "appends while space was low: {appended_while_low}"
    );
}

#[test]
fn space_is_not_low_once_a_peers_snapshot_replaces_a_refused_one() {
    let found = start(&SimDisk::new(1), &mut LogModel::default()).unwrap();
    let mut space = LogSpace::new(&found, CONFIG, 1);
    space.schedule.on_started(0);
    space.snapshot_refused(0);
    assert!(space.low());
    space.install(SnapshotPointer {
        position: LogPosition {
            zxid: Zxid(5),
            chain: 1,
        },
        bytes: 4096,
        digest: 1,
    });
    assert!(matches!(
        space.start_due_job(Zxid::ZERO, 0),
        Some(LogJob::WriteSuperblock(_))
    ));
    assert!(
        space
            .job_done(Ok(()), 0)
            .is_ok_and(|changes| changes.installed.is_some())
    );
    assert!(!space.low());
}

#[test]
fn a_log_without_a_free_slot_prepares_one_in_larger_steps() {
    let found = start(&SimDisk::new(1), &mut LogModel::default()).unwrap();
    let first_step = |free_slots: usize| {
        let mut space = LogSpace::new(
            &found,
            LogConfig {
                slots: 9,
                prepare_bytes: 4096,
                ..CONFIG
            },
            1,
        );
        while space.available() > free_slots {
            space.take(LogPosition {
                zxid: Zxid(5),
                chain: 0,
            });
        }
        let Some(LogJob::Create { part, .. }) = space.start_due_job(Zxid::ZERO, 0) else {
            panic!("no segment is prepared")
        };
        part.end
    };
    assert!(first_step(1) == 4096 && first_step(0) > 4 * 4096);
}

#[test]
fn bulk_writes_are_deferrable_until_the_log_needs_them() {
    let found = start(&SimDisk::new(1), &mut LogModel::default()).unwrap();
    let mut space = LogSpace::new(&found, CONFIG, 1);
    space.schedule.on_started(0);
    let writes = space.deferrable_writes(0);
    assert!(writes.snapshot && writes.segment);

    space.set_reserve_in_use(true);
    assert!(!space.deferrable_writes(0).snapshot, "the disk is full");
    space.set_reserve_in_use(false);

    space.schedule.growth_mut().payload_bytes = CONFIG.snapshot_payload_bytes;
    assert!(!space.deferrable_writes(0).snapshot, "the next one is due");

    while space.available() > 0 {
        space.take(LogPosition {
            zxid: Zxid(5),
            chain: 0,
        });
    }
    assert!(!space.deferrable_writes(0).segment, "no slot is left");
}

#[test]
fn large_transactions_space_snapshots_further_apart() {
    let log_kib = |snapshot_kib: u64, txn_bytes: usize, slots_for_fallback: u32| {
        let mut found = start(&SimDisk::new(1), &mut LogModel::default()).unwrap();
        found.superblock.snapshot = Some(SnapshotPointer {
            position: LogPosition::default(),
            bytes: snapshot_kib << 10,
            digest: 0,
        });
        let mut space = LogSpace::new(
            &found,
            LogConfig {
                snapshot_payload_bytes: 100 << 10,
                snapshot_txns: u64::MAX,
                slots_for_fallback,
                ..CONFIG
            },
            1,
        );
        let batch = batch_of(
            LogPosition::default(),
            Zxid::new(1, 1),
            &vec![txn_bytes; 10_000 / txn_bytes],
        );
        let mut bytes = 0;
        while !space.wants_snapshot(0) {
            space.count(batch.header(), batch.frame().len() as u64);
            bytes += batch.bytes().len();
        }
        (bytes >> 10) / 100 * 100
    };
    assert_eq!(
        [
            log_kib(25, 1000, 99),
            log_kib(25, 5000, 99),
            log_kib(5, 5000, 99)
        ],
        [100, 400, 100]
    );
    assert_eq!([log_kib(500, 5000, 99), log_kib(100, 5000, 0)], [800, 100]);
    assert!((1000..=2000).contains(&log_kib(2000, 5000, 99)));
}
