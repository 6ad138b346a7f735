//! Injects a power cut, a process kill or an I/O error at every disk operation of a history, and
//! further power cuts during recovery.

use crate::disk::{Disk, Errno};
use crate::recovery::inspect;
use crate::segment::slot_of;
use crate::testing::disk::{DiskFault, SimDisk};
use crate::testing::log_model::{LogModel, LogTestServer, start};
use crate::testing::power;
use falconer_wire::random::SimRng;

const STEPS: u32 = 180;
const SEEDS: std::ops::Range<u64> = 1..super::histories(3) + 1;

/// Returns the number of disk operations in a run without faults.
fn ops(seed: u64) -> u64 {
    let disk = SimDisk::new(seed);
    LogTestServer::run(&disk, &mut LogModel::default(), seed, STEPS).unwrap();
    disk.ops()
}

/// Calls [`power::on`] and checks every startup that succeeds.
fn power_on(disk: &SimDisk, model: &mut LogModel, rng: &mut SimRng) {
    power::on(disk, rng, |disk| {
        if let Ok(found) = start(disk, model) {
            model.restart(disk, &found);
        }
    });
}

fn run_scenario(seed: u64, at: u64, fault: DiskFault, subset: u64) {
    let mut model = LogModel::default();
    let disk = SimDisk::new(subset);
    disk.strike(at, fault);
    assert!(
        LogTestServer::run(&disk, &mut model, seed, STEPS).is_err(),
        "seed {seed}, operation {at}: {fault:?} went unnoticed"
    );
    let mut rng = SimRng::new(at << 32 | subset);
    if fault == DiskFault::Kill {
        disk.restart();
        let found = start(&disk, &mut model).unwrap();
        model.restart(&disk, &found);
    }
    power_on(&disk, &mut model, &mut rng);
    LogTestServer::run(&disk, &mut model, seed + 100, 12).unwrap();
    power_on(&disk, &mut model, &mut rng);
    let found = start(&disk, &mut model).unwrap();
    model.check(&disk, &found);
}

#[test]
fn power_cut_at_every_operation() {
    for seed in SEEDS {
        for at in 1..=ops(seed) {
            for subset in 0..4 {
                run_scenario(seed, at, DiskFault::PowerCut, subset);
            }
        }
    }
}

/// Cuts the power at operation `at`, and deletes each segment in turn. Returns whether recovery has
/// accepted a log that lacks a durable batch.
fn hides_a_deleted_segment(seed: u64, at: u64) -> bool {
    let mut model = LogModel::default();
    let disk = SimDisk::new(seed);
    disk.strike(at, DiskFault::PowerCut);
    assert!(LogTestServer::run(&disk, &mut model, seed, STEPS).is_err());
    disk.power_on(at);

    let names = disk.list().unwrap();
    let mut segments = names.iter().filter(|name| slot_of(name).is_some());
    segments.any(|name| {
        let copy = disk.fork();
        copy.remove(name).unwrap();
        inspect(&copy).is_ok_and(|found| model.count_to(found.tail) < model.acked)
    })
}

#[test]
fn a_segment_that_is_deleted_after_a_power_cut_hides_no_loss() {
    for seed in SEEDS {
        for at in 1..=ops(seed) {
            assert!(
                !hides_a_deleted_segment(seed, at),
                "seed {seed}, operation {at}"
            );
        }
    }
}

#[test]
#[cfg(debug_assertions)]
fn a_late_record_of_the_newest_segment_is_detected() {
    falconer_wire::marks::activate(Some("RecordsSegmentLate"));
    let is_detected = (1..=ops(1)).any(|at| hides_a_deleted_segment(1, at));
    falconer_wire::marks::activate(None);
    assert!(is_detected);
}

#[test]
fn state_recovered_after_a_kill_survives_a_power_cut() {
    for seed in SEEDS {
        for at in 1..=ops(seed) {
            for subset in 0..2 {
                run_scenario(seed, at, DiskFault::Kill, subset);
            }
        }
    }
}

#[test]
fn an_io_error_at_every_operation_ends_the_process_and_loses_nothing() {
    for seed in SEEDS {
        for at in 1..=ops(seed) {
            for subset in 0..2 {
                run_scenario(seed, at, DiskFault::Error(Errno::EIO), subset);
            }
        }
    }
}

#[test]
fn the_crash_scenario_covers_snapshots_and_segment_reuse() {
    for seed in SEEDS {
        let disk = SimDisk::new(seed);
        let mut model = LogModel::default();
        let server = LogTestServer::run(&disk, &mut model, seed, STEPS).unwrap();
        let superblock = server.journal.superblock();
        assert!(superblock.snapshot.is_some(), "a snapshot was switched in");
        let found = start(&disk, &mut model).unwrap();
        assert!(
            found.segments.last().unwrap().header.sequence > u64::from(superblock.slots),
            "a segment was reused"
        );
    }
}
