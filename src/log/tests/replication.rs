//! Tests of the guarantees that replication relies on, with a power cut, process kill or disk error
//! at every operation. A promise is never lost, truncated batches never override their
//! replacements, and a log replaced by a snapshot never reappears.

use super::follower::{FollowerLogModel, TestFollower, start};
use crate::disk::Errno;
use crate::testing::disk::{DiskFault, SimDisk};
use crate::testing::power;
use falconer_wire::random::SimRng;

const STEPS: u32 = 260;
const SEEDS: std::ops::Range<u64> = 1..super::histories(4) + 1;

fn ops(seed: u64) -> u64 {
    let disk = SimDisk::new(seed);
    TestFollower::run(&disk, &mut FollowerLogModel::default(), seed, STEPS).unwrap();
    disk.ops()
}

/// Calls [`power::on`] and checks every startup that succeeds.
fn power_on(disk: &SimDisk, model: &mut FollowerLogModel, rng: &mut SimRng) {
    power::on(disk, rng, |disk| {
        if let Ok(found) = start(disk, model) {
            model.restart(disk, &found);
        }
    });
}

fn run_scenario(seed: u64, at: u64, fault: DiskFault, subset: u64) -> FollowerLogModel {
    let mut model = FollowerLogModel::default();
    let disk = SimDisk::new(subset);
    disk.strike(at, fault);
    let run = TestFollower::run(&disk, &mut model, seed, STEPS);
    assert!(
        run.is_err(),
        "seed {seed}, operation {at}: {fault:?} went unnoticed"
    );
    let mut rng = SimRng::new(at << 32 | subset);
    if fault == DiskFault::Kill {
        disk.restart();
        let found = start(&disk, &mut model).unwrap();
        model.restart(&disk, &found);
    }
    power_on(&disk, &mut model, &mut rng);
    TestFollower::run(&disk, &mut model, seed + 100, 40).unwrap();
    power_on(&disk, &mut model, &mut rng);
    let found = start(&disk, &mut model).unwrap();
    model.restart(&disk, &found);
    model
}

fn run_scenarios(fault: DiskFault, subsets: u64) {
    let mut reverted = 0;
    for seed in SEEDS {
        for at in 1..=ops(seed) {
            reverted += (0..subsets)
                .map(|subset| run_scenario(seed, at, fault, subset).tally.reverted)
                .sum::<u32>();
        }
    }
    assert!(
        reverted > 0,
        "no crash happened before a truncation became durable"
    );
}

#[test]
fn power_cut_at_every_operation() {
    run_scenarios(DiskFault::PowerCut, 3);
}

#[test]
fn kill_at_every_operation() {
    run_scenarios(DiskFault::Kill, 2);
}

#[test]
fn io_error_at_every_operation() {
    run_scenarios(DiskFault::Error(Errno::EIO), 2);
}

#[test]
fn disk_full_at_every_operation() {
    for at in 1..500 {
        let disk = SimDisk::new(at);
        let mut model = FollowerLogModel::default();
        disk.strike(at, DiskFault::Full);
        let Ok(mut follower) = TestFollower::run(&disk, &mut model, 1, 150) else {
            assert!(
                model.now.history.is_empty(),
                "only formatting may fail on a full disk"
            );
            continue;
        };
        disk.free_space();
        for _ in 0..12 {
            follower.pass(1000);
            follower.settle(&mut model).unwrap();
            follower.snapshot(&mut model).unwrap();
        }
        follower.settle(&mut model).unwrap();
        assert!(
            follower.journal.ready() && !follower.journal.space_low(),
            "operation {at}"
        );
        follower.append(&mut model).unwrap();
        follower.settle(&mut model).unwrap();
        assert_eq!(model.now.acked, model.now.history.len());
        disk.power_on(at);
        let found = start(&disk, &mut model).unwrap();
        model.restart(&disk, &found);
    }
}

#[test]
fn many_restarts() {
    let mut total = super::follower::ScenarioCounts::default();
    for seed in 0..30 {
        let disk = SimDisk::new(seed);
        let mut model = FollowerLogModel::default();
        for run in 0..6 {
            TestFollower::run(&disk, &mut model, seed * 100 + run, 250).unwrap();
            disk.power_on(seed + run);
        }
        let found = start(&disk, &mut model).unwrap();
        model.restart(&disk, &found);
        let t = model.tally;
        total.cuts += t.cuts;
        total.cuts_in_flight += t.cuts_in_flight;
        total.promises += t.promises;
        total.installs += t.installs;
        total.snapshots += t.snapshots;
        total.fed += t.fed;
        total.gone += t.gone;
        total.reverted += t.reverted;
    }
    let enough = total.cuts > 500
        && total.cuts_in_flight > 200
        && total.promises > 200
        && total.installs > 50;
    assert!(
        enough && total.snapshots > 50 && total.fed > 500 && total.gone > 20 && total.reverted > 5,
        "{total:?}"
    );
}
