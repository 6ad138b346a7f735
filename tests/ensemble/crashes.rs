//! Process faults under write load: SIGKILL of the leader, a follower or all servers, SIGSTOP,
//! rolling restarts and wiped disks. Each fault follows as soon as writes succeed again.

use crate::load::{Load, connect};
use crate::process::ensemble::{Ensemble, EnsembleSpec};
use crate::process::timing;
use std::ffi::OsString;
use std::time::{Duration, Instant};

const SESSIONS: usize = 6;
const PAUSE: Duration = Duration::from_millis(4);
/// Number of acknowledged writes between two faults, which shows that the ensemble has recovered.
const WRITES_BETWEEN_FAULTS: u64 = 60;

async fn load(ensemble: &Ensemble, seed: u64) -> Load {
    Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, seed).await
}

pub(crate) async fn kill_9_of_the_leader() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 1).await;
    for _ in 0..5 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let leader = ensemble.wait_for_leader();
        ensemble.kill(leader);
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        ensemble.launch(leader);
        ensemble.wait_until_serving(leader);
    }
    load.stop()
        .await
        .check("kill -9 of the leader", &mut ensemble)
        .await;
}

pub(crate) async fn kill_9_of_a_follower() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 2).await;
    for _ in 0..5 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let follower = ensemble.wait_for_follower();
        ensemble.kill(follower);
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        ensemble.launch(follower);
        ensemble.wait_until_serving(follower);
    }
    load.stop()
        .await
        .check("kill -9 of a follower", &mut ensemble)
        .await;
}

pub(crate) async fn kill_9_of_all() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 3).await;
    for round in 0..5 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let first = round % 3;
        for index in 0..3 {
            ensemble.kill((first + index) % 3 + 1);
        }
        for index in 0..3 {
            ensemble.launch((first + 2 * index) % 3 + 1);
        }
        ensemble.wait_until_all_serve();
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("kill -9 of all", &mut ensemble)
        .await;
}

/// A paused leader is replaced, and steps down when it resumes.
pub(crate) async fn pauses_of_the_leader() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 4).await;
    for pause_ms in [100, 300, 700, 1500, 3000] {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let leader = ensemble.wait_for_leader();
        ensemble.pause(leader);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        ensemble.resume(leader);
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("pauses of the leader", &mut ensemble)
        .await;
}

/// Restarts the servers one at a time with SIGTERM. Each must exit with code 0.
pub(crate) async fn a_rolling_restart() {
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        observers: 1,
        ..EnsembleSpec::voters(3)
    });
    let load = load(&ensemble, 5).await;
    for _ in 0..2 {
        for id in ensemble.ids() {
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            let (status, took) = ensemble.terminate(id);
            assert!(status.success(), "server {id} exited with {status}");
            timing::record("a_rolling_restart", "shutdown", took);
            ensemble.launch(id);
            ensemble.wait_until_serving(id);
        }
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("a rolling restart", &mut ensemble)
        .await;
}

/// Environment variable that names the second binary for [`an_upgrade_and_back`].
const OTHER_BUILD: &str = "FALCONER_OTHER_BIN";

pub(crate) fn missing_other_build() -> Option<String> {
    std::env::var_os(OTHER_BUILD)
        .is_none()
        .then(|| format!("{OTHER_BUILD} names no other build"))
}

/// Upgrades the servers to this build one at a time, and downgrades them again. Once all run this
/// build, the ensemble may adopt a data format that the other build cannot read. The other
/// build must then reject the data directory without changing it.
pub(crate) async fn an_upgrade_and_back() {
    let [before, this] = [
        std::env::var_os(OTHER_BUILD).expect("the variable was checked"),
        crate::process::binary(),
    ];
    let mut ensemble = Ensemble::prepare(&EnsembleSpec::voters(3));
    for id in ensemble.ids() {
        ensemble.use_binary(id, before.clone());
        ensemble.launch(id);
    }
    ensemble.wait_until_all_serve();
    ensemble.wait_until_all_admitted();
    let load = load(&ensemble, 10).await;
    let all = ensemble.ids();
    let version = data_version(&ensemble, all[0]);
    for (build, ids) in [(&this, &all[1..]), (&before, &all[1..]), (&this, &all[..])] {
        switch_binary(&mut ensemble, &load, build, ids).await;
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    let can_downgrade = data_version(&ensemble, all[0]) == version;
    if can_downgrade {
        switch_binary(&mut ensemble, &load, &before, &all).await;
    } else {
        let (status, _) = ensemble.terminate(all[0]);
        assert!(status.success(), "{status}");
        ensemble.use_binary(all[0], before);
        let (code, output) = ensemble.fails_to_start(all[0]);
        assert!(
            code.is_some_and(|code| code != 0) && output.contains("written by a"),
            "{code:?}: {output}"
        );
        ensemble.use_binary(all[0], this);
        ensemble.launch(all[0]);
        ensemble.wait_until_all_admitted();
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    let name = if can_downgrade {
        "an upgrade and back"
    } else {
        "an upgrade to another version, and no way back"
    };
    load.stop().await.check(name, &mut ensemble).await;
}

async fn switch_binary(ensemble: &mut Ensemble, load: &Load, build: &OsString, ids: &[u16]) {
    for id in ids {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let (status, _) = ensemble.terminate(*id);
        assert!(status.success(), "server {id} exited with {status}");
        ensemble.use_binary(*id, build.clone());
        ensemble.launch(*id);
        ensemble.wait_until_all_serve();
        ensemble.wait_until_all_admitted();
        assert!(
            !ensemble.log(*id).contains("quarantined corrupt data files"),
            "{}",
            ensemble.log(*id)
        );
    }
}

/// Returns the data format in a server's superblock (docs/internals/data-files.md).
fn data_version(ensemble: &Ensemble, id: u16) -> u32 {
    let superblock = std::fs::read(ensemble.data_dir(id).join("superblock"))
        .expect("the server has a superblock");
    u32::from_le_bytes(superblock[8..12].try_into().expect("four bytes"))
}

/// Stops all servers with SIGTERM and starts them again.
pub(crate) async fn a_full_restart() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 6).await;
    for _ in 0..2 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        for id in ensemble.ids() {
            let (status, _) = ensemble.terminate(id);
            assert!(status.success(), "server {id} exited with {status}");
        }
        for id in ensemble.ids() {
            ensemble.launch(id);
        }
        ensemble.wait_until_all_serve();
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("a full restart", &mut ensemble)
        .await;
}

/// Followers relay to the observers. When a source dies or hangs, its observers switch to another
/// one and their clients stay connected.
pub(crate) async fn observers_whose_source_dies() {
    let settings = "[replication]\nfeed_observers = true\n".into();
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        observers: 2,
        settings,
        ..EnsembleSpec::voters(3)
    });
    let load = Load::start(&ensemble.hosts(3), SESSIONS, PAUSE, 10).await;
    let mut watching = Vec::new();
    for observer in [4, 5] {
        let client = connect(&ensemble.address(observer)).await;
        let mut states = client.state_watcher();
        watching.push((tokio::spawn(async move { states.changed().await }), client));
    }
    for round in 0..4 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let feeds = |ensemble: &Ensemble, id: u16| {
            let output = ensemble.four_letters(id, "mntr");
            output.contains("zk_server_state\tfollower") && output.contains("zk_synced_observers\t")
        };
        let source = ensemble.wait_for("a follower that feeds an observer", |ensemble| {
            ensemble.ids().into_iter().find(|id| feeds(ensemble, *id))
        });
        if round % 2 == 0 {
            ensemble.kill(source);
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            ensemble.launch(source);
            ensemble.wait_until_serving(source);
        } else {
            ensemble.pause(source);
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            ensemble.resume(source);
        }
    }
    for (change, client) in watching {
        assert!(
            !change.is_finished(),
            "a client of an observer has lost its connection: {:?}",
            change.await
        );
        drop(client);
    }
    load.stop()
        .await
        .check("observers whose source dies", &mut ensemble)
        .await;
}

/// A server that lost its disk fetches all data and is readmitted, so that it forms a quorum with
/// the leader.
pub(crate) async fn a_wiped_server() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 7).await;
    load.wait_for_writes(2 * WRITES_BETWEEN_FAULTS).await;
    let wiped = ensemble.wait_for_leader();
    ensemble.kill(wiped);
    ensemble.wipe(wiped);
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    ensemble.launch(wiped);
    ensemble.wait_until_all_admitted();
    let third = ensemble
        .others(wiped)
        .into_iter()
        .next_back()
        .expect("there are two others");
    ensemble.kill(third);
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    ensemble.launch(third);
    ensemble.wait_until_all_admitted();
    load.stop()
        .await
        .check("a wiped server", &mut ensemble)
        .await;
}

/// With rollback protection, all servers die while only the leader and a new disk have that disk's
/// admission. The leader stays down.
pub(crate) async fn a_new_disk_with_the_longest_log() {
    let settings = "[replication]\nrollback_protection = true\nelection_timeout_ms = 3000\nleaderless_ms = 6000\n".into();
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        settings,
        ..EnsembleSpec::voters(5)
    });
    let load = load(&ensemble, 10).await;
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    let leader = ensemble.wait_for_leader();
    let wiped = ensemble.wait_for_follower();
    ensemble.kill(wiped);
    ensemble.wipe(wiped);
    for follower in ensemble
        .others(leader)
        .into_iter()
        .filter(|id| *id != wiped)
    {
        ensemble
            .network
            .delay(leader, follower, Duration::from_secs(2));
    }
    ensemble.launch(wiped);
    ensemble.wait_until_logged(leader, "admitting the new disk");
    tokio::time::sleep(Duration::from_millis(200)).await;
    // The leader last, so that no election starts.
    for id in ensemble.others(leader).into_iter().chain([leader]) {
        ensemble.kill(id);
    }
    ensemble.network.heal();
    for id in ensemble.others(leader) {
        ensemble.launch(id);
    }
    ensemble.wait_for_leader();
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    println!(
        "  the new disk has led: {}",
        ensemble.log(wiped).contains("leading with a new disk")
    );
    ensemble.launch(leader);
    ensemble.wait_until_all_admitted();
    load.stop()
        .await
        .check("a new disk with the longest log", &mut ensemble)
        .await;
}

/// Replaces each disk in turn with an empty one, in two rounds. After the first round, the original
/// data exists only as replicated copies.
pub(crate) async fn every_disk_replaced() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 9).await;
    for _ in 0..2 {
        for id in ensemble.ids() {
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            ensemble.kill(id);
            ensemble.wipe(id);
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            ensemble.launch(id);
            let launched = Instant::now();
            ensemble.wait_until_all_admitted();
            println!(
                "  server {id} is readmitted {} ms after it was started",
                launched.elapsed().as_millis()
            );
        }
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("every disk replaced", &mut ensemble)
        .await;
}

/// With `replication.linearizable_reads`, reads without a sync are linearizable on every server,
/// including a deposed leader.
pub(crate) async fn linearizable_reads() {
    let settings = "[replication]\nlinearizable_reads = true\n".into();
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        settings,
        ..EnsembleSpec::voters(3)
    });
    let load = Load::without_sync(&ensemble.hosts(0), SESSIONS, PAUSE, 8).await;
    for round in 0..6 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let leader = ensemble.wait_for_leader();
        if round % 2 == 0 {
            ensemble.pause(leader);
            tokio::time::sleep(Duration::from_millis(600)).await;
            ensemble.resume(leader);
        } else {
            ensemble.network.isolate(leader, ensemble.others(leader));
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            ensemble.network.heal();
            ensemble.wait_until_serving(leader);
        }
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("linearizable reads", &mut ensemble)
        .await;
}
