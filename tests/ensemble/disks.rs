//! Disk faults under write load, on one server or all: power loss, full disks, hanging disks and
//! I/O errors. After a power loss the file system is remounted, so that only data on stable storage
//! remains.

use crate::load::{Load, connect, persistent};
use crate::process::despite_connection_loss;
use crate::process::ensemble::{Ensemble, EnsembleSpec};
use crate::process::timing;
use crate::volumes::Volume;
use std::time::{Duration, Instant};
use zookeeper_client as zk;

const SESSIONS: usize = 6;
const PAUSE: Duration = Duration::from_millis(4);
const WRITES_BETWEEN_FAULTS: u64 = 60;
/// Volume size that fits the preallocated log segments and a few more.
const LOOP_DEVICE_MIB: u64 = 1024;
const SMALL_MIB: u64 = 512;
const LARGE_MIB: u64 = 1280;
/// Number of 512 KiB nodes that exceeds a server's preallocated log segments.
const NODES_TO_FILL_LOG: usize = 560;
/// Number of 512 KiB nodes whose snapshot exceeds the share of the disk reserve that snapshots may
/// use: 20 MiB on a large volume.
const NODES_TO_EXCEED_RESERVE: usize = 56;
/// Number of 500 kB writes that wraps the log around, including the segments retained for peers.
const WRITES_TO_WRAP_LOG: usize = 1700;
const EXIT_DISK_FAILED: i32 = 4;

fn spec(volumes: &[Volume]) -> EnsembleSpec {
    let data_dirs = volumes
        .iter()
        .map(|volume| volume.path().join("data"))
        .collect();
    EnsembleSpec {
        data_dirs: Some(data_dirs),
        ..EnsembleSpec::voters(volumes.len() as u16)
    }
}

fn start(volumes: &[Volume]) -> Ensemble {
    Ensemble::of(&spec(volumes))
}

fn volumes(make: impl Fn() -> Result<Volume, String>) -> Vec<Volume> {
    (0..3)
        .map(|_| make().expect("the prerequisite was probed"))
        .collect()
}

/// Cuts the power during writes, to one server at a time and then to all at once.
pub(crate) async fn power_loss() {
    let volumes = volumes(|| Volume::on_loop_device(LOOP_DEVICE_MIB));
    let mut ensemble = Ensemble::of(&EnsembleSpec {
        can_lose_power: true,
        ..spec(&volumes)
    });
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 21).await;
    for hit in [vec![1], vec![2], vec![1, 2, 3], vec![3, 1, 2]] {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let hit = if hit.len() == 1 {
            vec![ensemble.wait_for_leader()]
        } else {
            hit
        };
        for id in &hit {
            volumes[usize::from(*id) - 1]
                .power_off()
                .expect("the prerequisite was probed");
        }
        for id in &hit {
            // The server may already have exited because of an I/O error.
            ensemble.end(*id);
            volumes[usize::from(*id) - 1].power_on();
        }
        for id in hit {
            ensemble.launch(id);
        }
        ensemble.wait_until_all_serve();
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop().await.check("power loss", &mut ensemble).await;
}

/// Creates up to `most` large nodes. Returns true as soon as a write is rejected.
async fn fill_up(client: &zk::Client, name: &str, most: usize) -> bool {
    let data = vec![b'x'; 512 << 10];
    for number in 0..most {
        match client
            .create(&format!("/{name}-{number}"), &data, &persistent())
            .await
        {
            Err(zk::Error::UnexpectedErrorCode(-1)) => return true,
            Err(error @ (zk::Error::SessionExpired | zk::Error::UnexpectedErrorCode(_))) => {
                panic!("unexpected error on a full disk: {error}")
            }
            // A server that cannot write does not respond, and the client moves to another one.
            Ok(_) | Err(_) => {}
        }
    }
    false
}

/// Overwrites one large node repeatedly, which wraps the log while snapshots stay small.
async fn overwrite(client: &zk::Client, times: usize) {
    let data = vec![b'x'; 500_000];
    client
        .create("/overwritten", &data, &persistent())
        .await
        .expect("two of three servers have free space");
    for _ in 0..times {
        // A write can be rejected while the leader knows of no quorum with free space, or can lose
        // its connection.
        let set = client.set_data("/overwritten", &data, None).await;
        assert!(
            !matches!(set, Err(zk::Error::SessionExpired)),
            "a session outlives a full disk"
        );
    }
}

/// Workload that runs while a disk is full.
enum Writes {
    NewNodes,
    OneNode,
}

/// The other servers keep serving. The full follower stops serving clients, and catches up once it
/// has space.
pub(crate) async fn a_full_disk_under_a_follower() {
    full_disk_under_one("a full disk under a follower", false, Writes::NewNodes, 22).await;
}

/// The follower falls behind the retained logs and must fetch a snapshot once it has space. The
/// snapshot arrives before the follower has logged the batches that it received earlier.
pub(crate) async fn a_follower_left_behind_by_large_writes() {
    full_disk_under_one(
        "a follower left behind by large writes",
        false,
        Writes::OneNode,
        28,
    )
    .await;
}

/// Leadership moves to a server with free space.
pub(crate) async fn a_full_disk_under_the_leader() {
    full_disk_under_one("a full disk under the leader", true, Writes::NewNodes, 24).await;
}

async fn full_disk_under_one(name: &str, leads: bool, writes: Writes, seed: u64) {
    const FULL: u16 = 2;
    let volumes = volumes(|| Volume::in_memory(LARGE_MIB));
    let mut ensemble = start(&volumes);
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, seed).await;
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    while (ensemble.wait_for_leader() == FULL) != leads {
        let leader = ensemble.wait_for_leader();
        ensemble.kill(leader);
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        ensemble.launch(leader);
        ensemble.wait_until_all_serve();
    }
    let filling = volumes[usize::from(FULL) - 1].fill();
    let client = connect(&ensemble.hosts(0)).await;
    match &writes {
        Writes::NewNodes => assert!(
            !fill_up(&client, "large", NODES_TO_FILL_LOG).await,
            "two of three servers have free space"
        ),
        Writes::OneNode => {
            // With a snapshot that fits in its reserve, the full server would reuse its log and
            // keep up.
            assert!(
                !fill_up(&client, "large", NODES_TO_EXCEED_RESERVE).await,
                "two of three servers have free space"
            );
            overwrite(&client, WRITES_TO_WRAP_LOG).await;
        }
    }
    // Confirms that the server ran out of space: it lacks writes that the others have.
    ensemble.wait_for(
        "another server leads and is ahead of the full one",
        |ensemble| {
            let full = ensemble.zxid(FULL);
            ensemble
                .leader()
                .filter(|leader| *leader != FULL && full < ensemble.zxid(*leader))
        },
    );
    ensemble.wait_for("the full server stops serving", |ensemble| {
        ensemble.mode(FULL).is_empty().then_some(())
    });
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    ensemble.check_alive();
    drop(filling);
    ensemble.wait_until_serving(FULL);
    if matches!(writes, Writes::OneNode) {
        assert!(
            ensemble
                .log(FULL)
                .contains("fetching the leader's snapshot"),
            "a follower behind the retained logs must fetch a snapshot"
        );
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop().await.check(name, &mut ensemble).await;
}

/// Writes that grow the tree are rejected and reads continue. Writes resume without a restart once
/// there is space.
pub(crate) async fn full_disks_under_all() {
    full_disks_under("full disks under all", 3, 23).await;
}

/// The one server with free space is not a quorum, so growth must be rejected before the full disks
/// block all commits.
pub(crate) async fn full_disks_under_two() {
    full_disks_under("full disks under two", 2, 25).await;
}

async fn full_disks_under(name: &str, full: usize, seed: u64) {
    let volumes = volumes(|| Volume::in_memory(SMALL_MIB));
    let mut ensemble = start(&volumes);
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, seed).await;
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    let filling: Vec<_> = volumes.iter().take(full).map(Volume::fill).collect();
    let client = connect(&ensemble.hosts(0)).await;
    assert!(
        fill_up(&client, "large", 2 * SMALL_MIB as usize).await,
        "the disks fill up"
    );
    despite_connection_loss(|| client.get_data("/large-0"))
        .await
        .expect("reads continue");
    client
        .delete("/large-0", None)
        .await
        .expect("deletes continue");
    ensemble.check_alive();
    drop(filling);
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(error) = client.create("/room-again", b"", &persistent()).await {
        if error == zk::Error::NodeExists {
            break; // An earlier attempt succeeded and its response was lost.
        }
        assert!(
            Instant::now() < deadline,
            "writes still fail with free space: {error}"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop().await.check(name, &mut ensemble).await;
}

/// A leader whose disk hangs steps down. It rejoins as a follower when the disk responds, and no
/// write is lost.
pub(crate) async fn hanging_disks_under_leaders() {
    let volumes = volumes(|| Volume::on_loop_device(LOOP_DEVICE_MIB));
    let mut ensemble = start(&volumes);
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 26).await;
    for _ in 0..3 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let leader = ensemble.wait_for_leader();
        let frozen = volumes[usize::from(leader) - 1]
            .freeze()
            .expect("a file system can be frozen");
        let since = Instant::now();
        ensemble.wait_for("another leader", |ensemble| {
            ensemble.leader().filter(|now| *now != leader)
        });
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        timing::record("hanging_disks_under_leaders", "failover", since.elapsed());
        ensemble.check_alive();
        drop(frozen);
        ensemble.wait_until_all_serve();
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("hanging disks under leaders", &mut ensemble)
        .await;
}

/// A write error terminates the server with a message and a dedicated exit code, as does a read
/// error at the next start. The other servers keep serving, and the server rejoins once its disk
/// works.
pub(crate) async fn failing_disks_under_leaders() {
    let volumes = volumes(|| Volume::on_loop_device(LOOP_DEVICE_MIB));
    let mut ensemble = start(&volumes);
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 27).await;
    for _ in 0..3 {
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let leader = ensemble.wait_for_leader();
        let volume = &volumes[usize::from(leader) - 1];
        volume.fail().expect("the prerequisite was probed");
        let (status, output) = ensemble.wait_for_exit(leader);
        assert_eq!(status.code(), Some(EXIT_DISK_FAILED), "{output}");
        assert!(
            output.contains("cannot write ")
                && output.contains(" at byte ")
                && output.contains("no acknowledged write is lost"),
            "{output}"
        );
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        let (code, output) = ensemble.fails_to_start(leader);
        assert_eq!(code, Some(EXIT_DISK_FAILED), "{output}");
        volume.power_on();
        ensemble.launch(leader);
        ensemble.wait_until_all_serve();
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("failing disks under leaders", &mut ensemble)
        .await;
}
