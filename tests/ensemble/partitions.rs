//! Network faults under write load: one-way and two-way partitions, delays and resets, injected by
//! proxies or by a router that drops packets. Connections between clients and servers are not
//! affected.

use crate::load::Load;
use crate::namespaces::Namespaces;
use crate::process::ensemble::{Ensemble, EnsembleSpec, Host};
use std::time::Duration;

const SESSIONS: usize = 6;
const PAUSE: Duration = Duration::from_millis(4);
const WRITES_BETWEEN_FAULTS: u64 = 60;

async fn load(ensemble: &Ensemble, seed: u64) -> Load {
    Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, seed).await
}

/// The other servers replace an isolated leader. It steps down, and rejoins when the partition
/// heals.
pub(crate) async fn an_isolated_leader() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 11).await;
    for _ in 0..3 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let leader = ensemble.wait_for_leader();
        ensemble.network.isolate(leader, ensemble.others(leader));
        ensemble.wait_for("another leader", |ensemble| {
            ensemble.leader().filter(|now| *now != leader)
        });
        ensemble.wait_for("the old leader steps down", |ensemble| {
            (ensemble.mode(leader) != "leader").then_some(())
        });
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        ensemble.network.heal();
        ensemble.wait_until_serving(leader);
    }
    load.stop()
        .await
        .check("an isolated leader", &mut ensemble)
        .await;
}

/// Cuts links in one direction only.
pub(crate) async fn one_way_partitions() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 12).await;
    for from_leader in [true, false] {
        for all in [true, false] {
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            let leader = ensemble.wait_for_leader();
            let others = ensemble.others(leader);
            for other in others.into_iter().take(if all { 2 } else { 1 }) {
                let (from, to) = if from_leader {
                    (leader, other)
                } else {
                    (other, leader)
                };
                ensemble.network.cut(from, to);
            }
            // Writes must continue during the partition, under whichever server is leader.
            tokio::time::sleep(Duration::from_millis(1500)).await;
            load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
            ensemble.network.heal();
            ensemble.wait_until_all_serve();
        }
    }
    load.stop()
        .await
        .check("one-way partitions", &mut ensemble)
        .await;
}

/// Partitions two servers from each other while both still reach the third.
pub(crate) async fn a_partition_between_two() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 13).await;
    for (one, other) in [(1, 2), (2, 3), (3, 1)] {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        ensemble.network.isolate(one, [other]);
        tokio::time::sleep(Duration::from_millis(1200)).await;
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        ensemble.network.heal();
        ensemble.wait_until_all_serve();
    }
    load.stop()
        .await
        .check("a partition between two", &mut ensemble)
        .await;
}

/// The leader must not stop while its followers cannot reach each other, whichever server is asked.
pub(crate) async fn can_stop_without_a_link() {
    let mut ensemble = Ensemble::start();
    let leader = ensemble.wait_for_leader();
    let [one, other] = ensemble.others(leader)[..] else {
        unreachable!("there are three servers")
    };
    let says = |ensemble: &Ensemble, asked, id: u16, text| {
        let mut command = crate::process::falconer();
        command.args([
            "status",
            "--can-stop",
            &id.to_string(),
            "--server",
            &ensemble.address(asked),
        ]);
        String::from_utf8_lossy(&command.output().expect("the binary runs").stdout)
            .contains(text)
            .then_some(())
    };
    ensemble.wait_for("the leader can stop", |ensemble| {
        says(ensemble, leader, leader, "can be stopped")
    });
    ensemble.wait_for("server 99 is unknown", |ensemble| {
        says(ensemble, leader, 99, "it is not a member")
    });
    ensemble.network.isolate(one, [other]);
    ensemble.wait_for("the missing link is named", |ensemble| {
        says(ensemble, leader, leader, "have no link to each other")
    });
    for asked in [one, other] {
        ensemble.wait_for("a follower says no", |ensemble| {
            says(ensemble, asked, leader, "are not ready")
        });
    }
    ensemble.wait_for("a follower can stop", |ensemble| {
        says(ensemble, leader, one, "can be stopped")
    });
    ensemble.network.heal();
    ensemble.wait_for("the leader can stop again", |ensemble| {
        says(ensemble, leader, leader, "can be stopped")
    });
}

/// Delays links and repeatedly resets them, also in the middle of frames.
pub(crate) async fn resets_and_delays() {
    let mut ensemble = Ensemble::start();
    let load = load(&ensemble, 14).await;
    for round in 0..12 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS / 2).await;
        let (one, other) = [(1, 2), (2, 3), (3, 1)][round % 3];
        ensemble
            .network
            .delay(one, other, Duration::from_millis(10 * (round as u64 % 4)));
        ensemble.network.reset(one, other);
    }
    ensemble.network.heal();
    ensemble.wait_until_all_serve();
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("resets and delays", &mut ensemble)
        .await;
}

/// Silently drops the leader's packets: in both directions, then in each direction alone.
pub(crate) async fn lost_packets() {
    let namespaces = Namespaces::new(3).expect("the prerequisite was probed");
    let place = |id| Host {
        address: namespaces.address(id),
        prefix: namespaces.inside(id),
    };
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        placement: Some((1..=3).map(place).collect()),
        ..EnsembleSpec::voters(3)
    });
    let load = load(&ensemble, 15).await;
    for (there, back) in [(true, true), (true, false), (false, true)] {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let leader = ensemble.wait_for_leader();
        for other in ensemble.others(leader) {
            if there {
                namespaces.cut(leader, other);
            }
            if back {
                namespaces.cut(other, leader);
            }
        }
        ensemble.wait_for("another leader", |ensemble| {
            ensemble.leader().filter(|now| *now != leader)
        });
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        namespaces.heal();
        ensemble.wait_until_all_serve();
    }
    load.stop().await.check("lost packets", &mut ensemble).await;
}
