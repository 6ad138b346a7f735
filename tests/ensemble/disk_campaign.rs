//! Injects random disk faults for the duration set in `campaign`: corruption, missing files, empty
//! disks, old copies, power loss, and replacement of every disk in turn. The only operator action
//! is to restart servers. Each fault waits until all voters are admitted again, so that the
//! ensemble can always recover.

use crate::campaign;
use crate::corruption::{flip_different_entries, inject_random_corruption};
use crate::load::Load;
use crate::process::data_dir;
use crate::process::ensemble::{Ensemble, EnsembleSpec};
use crate::volumes::{Volume, missing_power_loss};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

const SESSIONS: usize = 6;
const PAUSE: std::time::Duration = std::time::Duration::from_millis(3);
const VOLUME_MIB: u64 = 1024;
/// Transactions between snapshots, few enough that snapshots and log segments rotate continuously.
const SNAPSHOT_TXNS: u32 = 300;

pub(crate) async fn any_disk() {
    campaign::rounds(round).await;
}

async fn round(seed: u64, end: Instant) {
    let mut random = SmallRng::seed_from_u64(seed);
    let voters = if seed.is_multiple_of(3) { 5 } else { 3 };
    // Without loop devices, the campaign runs without power loss.
    let volumes: Vec<Volume> = match missing_power_loss() {
        None => (0..voters)
            .map(|_| Volume::on_loop_device(VOLUME_MIB).expect("the prerequisite was probed"))
            .collect(),
        Some(_) => Vec::new(),
    };
    println!(
        "any disk: seed {seed}, {voters} servers, {} can lose power",
        volumes.len()
    );
    let data_dirs = (!volumes.is_empty()).then(|| {
        volumes
            .iter()
            .map(|volume| volume.path().join("data"))
            .collect()
    });
    let data_settings = format!("snapshot_txns = {SNAPSHOT_TXNS}");
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        data_dirs,
        data_settings,
        can_lose_power: !volumes.is_empty(),
        ..EnsembleSpec::voters(voters)
    });
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, seed).await;
    let mut faults = 0;
    while Instant::now() < end || faults < 3 {
        load.wait_for_writes(random.random_range(20..400)).await;
        let what = one_fault(&mut random, &mut ensemble, &volumes, &load).await;
        let begin = Instant::now();
        ensemble.wait_until_all_serve();
        ensemble.wait_until_all_admitted();
        println!(
            "  {} ms: {what}; all admitted after {} ms",
            load.now_ms(),
            begin.elapsed().as_millis()
        );
        for id in &ensemble.ids() {
            remove_quarantined(&ensemble.data_dir(*id));
        }
        faults += 1;
    }
    load.wait_for_writes(50).await;
    load.stop()
        .await
        .check(
            &format!("any disk: seed {seed}, {faults} faults"),
            &mut ensemble,
        )
        .await;
}

async fn one_fault(
    random: &mut SmallRng,
    ensemble: &mut Ensemble,
    volumes: &[Volume],
    load: &Load,
) -> String {
    let ids = ensemble.ids();
    let victim = if random.random_bool(0.4) {
        ensemble.wait_for_leader()
    } else {
        *ids.choose(random).expect("there are servers")
    };
    match random.random_range(0..9) {
        0 => {
            empty_disk(ensemble, victim);
            format!("an empty disk under server {victim}")
        }
        1..=3 => {
            let killed = if random.random_bool(0.3) {
                ids
            } else {
                vec![victim]
            };
            for id in &killed {
                ensemble.kill(*id);
            }
            let what =
                inject_random_corruption(&ensemble.data_dir(victim), random).unwrap_or("kill -9");
            for id in &killed {
                ensemble.launch(*id);
            }
            format!("{what}, server {victim}, {} killed", killed.len())
        }
        4 => {
            for id in &ids {
                ensemble.kill(*id);
            }
            flip_different_entries(
                ids.iter().map(|id| ensemble.data_dir(*id)),
                random.random_range(0..1000),
            );
            for id in &ids {
                ensemble.launch(*id);
            }
            "a different corrupt entry in every log".into()
        }
        5 => {
            old_copy(ensemble, victim, load).await;
            format!("an old copy under server {victim}")
        }
        6 if !volumes.is_empty() => {
            let hit = if random.random_bool(0.5) {
                ids
            } else {
                vec![victim]
            };
            cut_power(ensemble, volumes, &hit);
            format!("power loss on {hit:?}")
        }
        7 => {
            for id in ids {
                empty_disk(ensemble, id);
                ensemble.wait_until_all_serve();
                ensemble.wait_until_all_admitted();
            }
            "every disk replaced".into()
        }
        _ => {
            let (status, took) = ensemble.terminate(victim);
            assert!(status.success(), "server {victim} exited with {status}");
            ensemble.launch(victim);
            format!("SIGTERM, server {victim} took {} ms", took.as_millis())
        }
    }
}

fn empty_disk(ensemble: &mut Ensemble, victim: u16) {
    ensemble.kill(victim);
    ensemble.wipe(victim);
    ensemble.launch(victim);
}

/// Copies a data directory, and restores the copy after the server has acknowledged more writes.
async fn old_copy(ensemble: &mut Ensemble, victim: u16, load: &Load) {
    let data = ensemble.data_dir(victim);
    let copies = data_dir();
    let copy = |from: &Path, to: &Path| {
        let copied = Command::new("cp")
            .args(["-a", "--sparse=always"])
            .arg(from.join("."))
            .arg(to)
            .status();
        assert!(
            copied.is_ok_and(|status| status.success()),
            "{} can be copied",
            from.display()
        );
    };
    ensemble.kill(victim);
    copy(&data, copies.path());
    ensemble.launch(victim);
    ensemble.wait_until_all_admitted();
    load.wait_for_writes(100).await;
    ensemble.kill(victim);
    ensemble.wipe(victim);
    copy(copies.path(), &data);
    ensemble.launch(victim);
}

fn cut_power(ensemble: &mut Ensemble, volumes: &[Volume], hit: &[u16]) {
    for id in hit {
        volumes[usize::from(*id) - 1]
            .power_off()
            .expect("the prerequisite was probed");
    }
    for id in hit {
        ensemble.end(*id);
        volumes[usize::from(*id) - 1].power_on();
    }
    for id in hit {
        ensemble.launch(*id);
    }
}

/// Deletes quarantined files, as an operator would after readmission. They would otherwise fill the
/// volume.
fn remove_quarantined(dir: &Path) {
    let entries = fs::read_dir(dir).expect("a data directory").flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("damaged-"))
    {
        fs::remove_dir_all(entry.path()).expect("the directory is unused");
    }
}
