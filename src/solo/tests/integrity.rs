//! Tests of what a server does with a corrupt tree or snapshot. The simulator covers ensembles.

use super::*;
use falconer_core::integrity::{Corruption, IntegrityConfig, Repair};
use falconer_core::pipeline::work::{BackgroundTask, LaneWorker, SnapshotSource, TaskResult};
use falconer_core::pipeline::{CoreControl, PipelineEffect};
use falconer_log::disk::Disk;
use falconer_log::snapshot::SnapshotFile;
use falconer_log::testing::disk::SimDisk;
use falconer_tree::snapshot::SnapshotEncoder;
use falconer_tree::{BitFlip, TreeDamage};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

fn server_with_node(was_reloaded: bool) -> SoloServer {
    let mut server = SoloServer::with(ScenarioSetup {
        state: || TreeState::new(true),
        integrity: IntegrityConfig {
            scrub_interval_ms: 100,
            was_reloaded,
        },
        ..ScenarioSetup::default()
    });
    let client = server.session(0);
    let request = CreateRequest {
        path: "/a".into(),
        data: Some(b"value"),
        acl: OPEN_ACL,
        mode: CreateMode::Persistent,
    };
    assert_eq!(
        server.call(client, &Request::Create(request)).0.err,
        Code::OK
    );
    server
}

fn flip(server: &mut SoloServer) {
    assert!(server.pipeline.flip_bit("/a", BitFlip::Data, 3));
}

/// Runs the next scrub, and returns whether the server closes its clients.
fn scrub(server: &mut SoloServer) -> bool {
    server.wait(100);
    let view = server
        .pipeline
        .next_scrub(server.now)
        .expect("a scrub is due");
    server
        .pipeline
        .scrubbed(view.applied(), view.scrub(), 0, server.now);
    let effects: Vec<PipelineEffect> =
        std::iter::from_fn(|| server.pipeline.next_effect()).collect();
    effects
        .iter()
        .any(|effect| matches!(effect, PipelineEffect::Broadcast(CoreControl::Evict)))
}

#[test]
fn a_standalone_server_closes_its_clients_and_reloads() {
    for was_reloaded in [false, true] {
        let mut server = server_with_node(was_reloaded);
        assert!(!scrub(&mut server));
        flip(&mut server);
        assert!(scrub(&mut server) && server.pipeline.backup_source().is_none());
        for _ in 0..3 {
            server.pass(10);
            server.prepare();
            server.publish();
        }
        assert!(matches!(
            server.pipeline.repair(),
            Some((
                Corruption::Memory {
                    damage: TreeDamage::Digest,
                    ..
                },
                Repair::Reload
            ))
        ));
    }
}

#[test]
fn a_snapshot_takes_the_place_of_a_periodic_scrub() {
    let mut server = server_with_node(false);
    server.wait(60);
    server.pipeline.count_verified_snapshot(server.now.ms);
    server.wait(60);
    assert!(server.pipeline.next_scrub(server.now).is_none() && !scrub(&mut server));
    assert_eq!(server.pipeline.integrity_stats().scrubs_passed, 2);
}

#[test]
fn damage_that_a_reload_reproduces_causes_no_restart_loop() {
    let mut server = server_with_node(true);
    flip(&mut server);
    assert!(!scrub(&mut server) && !scrub(&mut server));
    assert!(
        server.pipeline.repair().is_none()
            && server.pipeline.integrity_stats().corruption.is_some()
    );
}

#[test]
fn a_snapshot_of_a_corrupt_tree_is_neither_kept_nor_accepted() {
    let mut server = server_with_node(false);
    let own = SimDisk::new(1);
    let peer = SimDisk::new(2);
    flip(&mut server);
    let view = server.pipeline.tree().view().clone();
    let position = server.pipeline.tree().position();
    let source = SnapshotSource {
        view: view.clone(),
        position,
        cluster: 1,
        still: Arc::new(AtomicBool::new(true)),
    };
    assert!(matches!(
        LaneWorker::new(&own).run(BackgroundTask::Snapshot(source)),
        Ok(TaskResult::SnapshotCancelled)
    ));
    assert!(own.list().unwrap().is_empty());

    // Release 0.1.0 writes such a file with valid checksums.
    let mut file = SnapshotFile::create(&peer, 1, position.0).unwrap();
    let mut records = Vec::new();
    SnapshotEncoder::new(view).write(usize::MAX, &mut records);
    file.push(&records).unwrap();
    let pointer = file.finish().unwrap();
    let store = BackgroundTask::StoreChunk {
        pointer,
        cluster: 1,
        offset: 0,
        bytes: peer.contents(&pointer.file_name()),
        last: true,
    };
    assert!(matches!(
        LaneWorker::new(&own).run(store),
        Ok(TaskResult::SnapshotReceived(_))
    ));
    let verify = BackgroundTask::Verify {
        pointer,
        cluster: 1,
        hash_seed: 0,
    };
    assert!(matches!(
        LaneWorker::new(&own).run(verify),
        Ok(TaskResult::ChunkStored { end: None, .. })
    ));
    assert!(own.list().unwrap().is_empty());
}
