//! Basic replication tests with three server processes and a third-party client: writes reach every
//! server, sessions move, servers restart, and a lagging follower installs a snapshot. Fault
//! injection is in tests/ensemble.

use crate::process::ensemble::{Ensemble, EnsembleSpec, Host};
use crate::process::{SERVING, WAIT_TIMEOUT, despite_connection_loss};
use std::time::{Duration, Instant};
use zookeeper_client as zk;

const OPEN: fn(zk::CreateMode) -> zk::CreateOptions<'static> =
    |mode| mode.with_acls(zk::Acls::anyone_all());
const SESSION_TIMEOUT: Duration = Duration::from_secs(40);
/// Failure detection is not under test here, so a stalled machine must not cause an election.
const LONG_TIMEOUTS: &str =
    "[replication]\nelection_timeout_ms = 3000\ndisk_stall_ms = 30000\nleaderless_ms = 30000\n";

/// Starts three servers with two shards each, linked without proxies.
fn start(data_settings: &str) -> Ensemble {
    let settings = LONG_TIMEOUTS.into();
    let data_settings = data_settings.into();
    let placement = Some(vec![Host::LOOPBACK; 3]);
    Ensemble::of(&EnsembleSpec {
        shards: 2,
        settings,
        data_settings,
        placement,
        ..EnsembleSpec::voters(3)
    })
}

fn restart(ensemble: &mut Ensemble, id: u16) {
    ensemble.launch(id);
    ensemble.wait_until_logged(id, SERVING);
}

async fn connect(hosts: &str) -> zk::Client {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match zk::Client::connector()
            .with_session_timeout(SESSION_TIMEOUT)
            .connect(hosts)
            .await
        {
            Ok(client) => return client,
            Err(error) => assert!(Instant::now() < deadline, "{hosts}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Creates a node, retrying with a new connection if the connection is lost.
async fn create(hosts: &str, path: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match connect(hosts)
            .await
            .create(path, path.as_bytes(), &OPEN(zk::CreateMode::Persistent))
            .await
        {
            Ok(_) | Err(zk::Error::NodeExists) => return,
            Err(error) => assert!(Instant::now() < deadline, "{path}: {error}"),
        }
    }
}

/// Reads a node from one server after a sync, so that the result reflects every acknowledged write.
async fn read_on(ensemble: &Ensemble, id: u16, path: &str) -> Option<Vec<u8>> {
    let client = connect(&ensemble.address(id)).await;
    despite_connection_loss(|| client.sync("/"))
        .await
        .expect("a serving server knows a leader");
    match despite_connection_loss(|| client.get_data(path)).await {
        Ok((data, _)) => Some(data),
        Err(zk::Error::NoNode) => None,
        Err(error) => panic!("{path}: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_on_one_server_is_readable_on_all() {
    let mut ensemble = start("");
    let leader = ensemble.wait_for_leader();
    let one = ensemble.others(leader)[0];
    let other = ensemble.others(leader)[1];
    let connector = || zk::Client::connector().with_session_timeout(SESSION_TIMEOUT);
    let writer = connector()
        .with_detached()
        .connect(&ensemble.address(one))
        .await
        .expect("the server serves clients");
    writer
        .create("/a", b"one", &OPEN(zk::CreateMode::Persistent))
        .await
        .unwrap();
    writer
        .create("/a/mine", b"", &OPEN(zk::CreateMode::Ephemeral))
        .await
        .unwrap();
    let mut lists = std::collections::BTreeSet::new();
    for id in ensemble.ids() {
        assert_eq!(
            read_on(&ensemble, id, "/a").await.as_deref(),
            Some(&b"one"[..]),
            "server {id}"
        );
        let (list, stat) = connect(&ensemble.address(id))
            .await
            .get_data("/zookeeper/config")
            .await
            .unwrap();
        let list = String::from_utf8(list).unwrap();
        let version = format!("\nversion={:x}", stat.mzxid);
        assert!(
            list.starts_with("server.1=127.0.0.1:")
                && list.ends_with(&version)
                && stat.version == -1,
            "{list}"
        );
        assert_eq!(
            lists.insert(list),
            id == 1,
            "all servers have the same list"
        );
    }
    // A watch on one server fires for a write on another.
    let watching = connect(&ensemble.address(leader)).await;
    let (_, _, watcher) = watching.get_and_watch_data("/a").await.unwrap();
    writer.set_data("/a", b"two", Some(0)).await.unwrap();
    assert_eq!(
        watcher.changed().await.event_type,
        zk::EventType::NodeDataChanged
    );
    // A session keeps its ephemeral nodes when it moves, and closing it deletes them on every
    // server.
    let session = writer.into_session();
    let moved = connector()
        .with_session(session)
        .connect(&ensemble.address(other))
        .await
        .expect("sessions move");
    assert!(moved.check_stat("/a/mine").await.unwrap().is_some());
    drop(moved);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while read_on(&ensemble, one, "/a/mine").await.is_some() {
        assert!(
            Instant::now() < deadline,
            "a closed session's node stays\n{}",
            ensemble.logs()
        );
    }
    let mntr = ensemble.four_letters(leader, "mntr");
    for line in [
        "zk_server_state\tleader",
        "zk_peer_state\tleading - broadcast",
        "zk_synced_followers\t2",
        "zk_quorum_size\t3",
    ] {
        assert!(mntr.lines().any(|l| l == line), "{line} in {mntr}");
    }
    assert!(
        ensemble
            .four_letters(one, "conf")
            .contains("\nmembership: \nserver.1=127.0.0.1:")
    );
    assert_eq!(ensemble.four_letters(one, "isro"), "rw");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminated_leader_transfers_leadership() {
    let mut ensemble = start("");
    for round in 0..3 {
        create(&ensemble.hosts(0), &format!("/before-{round}")).await;
        let leader = ensemble.wait_for_leader();
        let (status, _) = ensemble.terminate(leader);
        assert!(status.success(), "{status}");
        create(&ensemble.hosts(0), &format!("/after-{round}")).await;
        restart(&mut ensemble, leader);
        for path in [format!("/before-{round}"), format!("/after-{round}")] {
            assert_eq!(
                read_on(&ensemble, leader, &path).await.as_deref(),
                Some(path.as_bytes())
            );
        }
    }
    ensemble.check_alive();
}

/// A follower that lags beyond the retained log fetches a snapshot, and can then form a quorum
/// again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_far_behind_gets_a_snapshot() {
    let mut ensemble = start("snapshot_log_kb = 8192");
    create(&ensemble.hosts(0), "/old").await;
    create(&ensemble.hosts(0), "/large").await;
    let leader = ensemble.wait_for_leader();
    let late = ensemble.others(leader)[0];
    let third = ensemble.others(leader)[1];
    ensemble.kill(late);
    let client = connect(&ensemble.address(leader)).await;
    client.delete("/old", None).await.unwrap();
    let data = vec![7; 900_000];
    for _ in 0..700 {
        despite_connection_loss(|| client.set_data("/large", &data, None))
            .await
            .unwrap();
    }
    restart(&mut ensemble, late);
    assert_eq!(
        read_on(&ensemble, late, "/large").await,
        Some(data),
        "{}",
        ensemble.logs()
    );
    assert_eq!(read_on(&ensemble, late, "/old").await, None);
    let log = ensemble.log(late);
    assert!(log.contains("loaded the leader's snapshot"), "{log}");
    ensemble.kill(leader);
    let hosts = [ensemble.address(late), ensemble.address(third)].join(",");
    create(&hosts, "/new").await;
    assert!(read_on(&ensemble, late, "/new").await.is_some());
}
