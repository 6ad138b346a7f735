//! Tests of replacing the whole tree with one that an operator has uploaded in parts.

use super::*;
use falconer_auth::digest;
use falconer_tree::replacement::PARTS;
use falconer_tree::snapshot::SnapshotEncoder;
use falconer_wire::extension::ExtensionRequest;

const REPLACE: Request<'static> = Request::Extension(ExtensionRequest::Replace);

pub(super) fn guarded() -> SoloServer {
    guarded_with(true)
}

fn guarded_with(restore_enabled: bool) -> SoloServer {
    let mut shard_config = ShardConfig {
        server: 1,
        restore_enabled,
        ..ShardConfig::default()
    };
    shard_config.auth.super_digest = Some(falconer_core::acl::digest_id(
        digest::DEFAULT,
        b"super:secret",
    ));
    SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    })
}

pub(super) fn become_super(server: &mut SoloServer, client: SoloClient) {
    let credentials = Request::Auth {
        scheme: "digest".into(),
        credentials: Some(b"super:secret"),
    };
    assert_eq!(server.err(client, &credentials), Code::OK);
}

/// Returns the current tree in snapshot format.
fn snapshot(server: &SoloServer) -> Vec<u8> {
    let mut walk = SnapshotEncoder::new(server.pipeline.tree().view().clone());
    let mut records = Vec::new();
    while walk.write(records.len() + 1, &mut records) {}
    records
}

fn upload(server: &mut SoloServer, client: SoloClient, records: &[u8], part_bytes: usize) {
    assert_eq!(server.err(client, &create(PARTS)), Code::OK);
    for part in records.chunks(part_bytes) {
        let path = format!("{PARTS}/").into();
        let part = Request::Create(CreateRequest {
            path,
            data: Some(part),
            acl: OPEN_ACL,
            mode: CreateMode::EphemeralSequential,
        });
        assert_eq!(server.err(client, &part), Code::OK);
    }
}

#[test]
fn a_replacement_restores_the_tree_and_ends_all_sessions() {
    let mut server = guarded();
    let writer = server.session(0);
    let operator = server.session(1);
    for request in &[
        create("/a"),
        create("/a/b"),
        create_as("/held", CreateMode::Ephemeral),
    ] {
        assert_eq!(server.err(writer, request), Code::OK);
    }
    let records = snapshot(&server);
    let before = server.pipeline.tree().view().clone();
    for request in &[
        create("/later"),
        Request::Delete {
            path: "/a/b".into(),
            version: -1,
        },
    ] {
        assert_eq!(server.err(writer, request), Code::OK);
    }
    become_super(&mut server, operator);
    upload(&mut server, operator, &records, 37);
    let (header, _) = server.call(operator, &REPLACE);
    assert_eq!(header.err, Code::OK);
    assert!(server.is_closed(writer) && server.is_closed(operator));
    let now = server.pipeline.tree().view().clone();
    let stat = |path| {
        (
            before.find(path).map(|node| node.stat()),
            now.find(path).map(|node| node.stat()),
        )
    };
    assert!(
        ["/a", "/a/b"]
            .map(stat)
            .iter()
            .all(|(before, now)| before.is_some() && before == now)
    );
    assert!(
        ["/later", "/held", PARTS]
            .iter()
            .all(|path| now.find(path).is_none())
    );
    assert_eq!(
        (now.session_count(), now.ephemeral_count(), now.applied()),
        (0, 0, header.zxid.into())
    );
    assert_eq!(now.digest(), now.digest().map(|_| now.compute_digest()));
    // A new client sees the new tree too.
    let reader = server.session(0);
    assert_eq!(server.err(reader, &get("/a/b", false)), Code::OK);
    assert_eq!(server.err(reader, &create("/a/c")), Code::OK);
}

#[test]
fn a_malformed_snapshot_changes_nothing() {
    let mut server = guarded();
    let stranger = server.session(0);
    let operator = server.session(1);
    assert_eq!(server.err(stranger, &REPLACE), Code::NO_AUTH);
    become_super(&mut server, operator);
    assert_eq!(server.err(operator, &REPLACE), Code::BAD_ARGUMENTS);
    let records = snapshot(&server);
    upload(&mut server, operator, &records[..records.len() - 1], 1000);
    let count = server.pipeline.tree().view().node_count();
    assert_eq!(server.err(operator, &REPLACE), Code::BAD_ARGUMENTS);
    assert_eq!(server.pipeline.tree().view().node_count(), count);
    // Parts uploaded by other sessions are ignored.
    become_super(&mut server, stranger);
    assert_eq!(server.err(stranger, &REPLACE), Code::BAD_ARGUMENTS);
    assert!(!server.is_closed(stranger) && !server.is_closed(operator));
}

#[test]
fn only_an_operator_can_touch_the_staged_nodes() {
    let mut server = guarded();
    let stranger = server.session(0);
    let operator = server.session(1);
    let squat = create_as(PARTS, CreateMode::Ephemeral);
    assert_eq!(server.err(stranger, &squat), Code::NO_AUTH);
    let similar = create("/zookeeper/restored");
    assert_eq!(server.err(stranger, &similar), Code::OK);

    become_super(&mut server, operator);
    let records = snapshot(&server);
    upload(&mut server, operator, &records, 1000);
    let delete_part = Request::Delete {
        path: "/zookeeper/restore/0000000000".into(),
        version: -1,
    };
    let set_acl = Request::SetAcl {
        path: PARTS.into(),
        acl: OPEN_ACL,
        version: -1,
    };
    for request in &[create("/zookeeper/restore/x"), delete_part, set_acl] {
        assert_eq!(server.err(stranger, request), Code::NO_AUTH);
    }
    assert_eq!(server.err(operator, &REPLACE), Code::OK);
}

#[test]
fn a_disabled_restore_is_denied_even_to_the_super_user() {
    let mut server = guarded_with(false);
    let client = server.session(0);
    become_super(&mut server, client);
    server.send(client, 1, &create("/kept"));
    server.send(client, 2, &REPLACE);
    server.settle();
    let responses: Vec<_> = server
        .frames(client)
        .iter()
        .map(|frame| (frame.0.xid, frame.0.err))
        .collect();
    assert_eq!(responses, [(1, Code::OK), (2, Code::NO_AUTH)]);
}

#[test]
fn the_estimate_covers_the_new_tree_and_an_unaffordable_one_is_rejected() {
    let long = "n".repeat(300);
    let large = vec![1; 3000];
    type Shape<'a> = (&'a dyn Fn(usize) -> String, &'a [u8]);
    let shapes: [Shape<'_>; 4] = [
        (&|n| format!("/{n}"), b""),
        (&|n| format!("/{n}"), &large),
        (&|n| format!("/{long}{n}"), b""),
        (&|n| format!("/{}{}", n / 4, "/a".repeat(n % 4)), b""),
    ];
    for (path, data) in shapes {
        let mut server = guarded();
        let operator = server.session(0);
        become_super(&mut server, operator);
        let empty_bytes = server.pipeline.tree().memory().total_bytes;
        for n in 0..600 {
            let node = CreateRequest {
                path: path(n).into(),
                data: Some(data),
                acl: OPEN_ACL,
                mode: CreateMode::Persistent,
            };
            assert_eq!(server.err(operator, &Request::Create(node)), Code::OK);
        }
        let records = snapshot(&server);
        upload(&mut server, operator, &records, 10_007);
        let view = server.pipeline.tree().view().clone();
        let session = view.sessions().next().unwrap().0;
        let built = view
            .replacement(session, view.applied(), 0)
            .unwrap()
            .memory_bytes()
            - empty_bytes;
        let estimate = view.replacement_bytes(session);
        // Empty leaves are overestimated most, because their blocks are smaller than their records.
        assert!(
            built <= estimate && estimate <= 5 * built,
            "{}: estimated {estimate}, built {built}",
            path(3)
        );

        let current = server.pipeline.tree().memory().total_bytes;
        server
            .pipeline
            .sequencer_mut()
            .set_peak_bytes_max(current + built / 2);
        assert_eq!(server.err(operator, &REPLACE), Code::SYSTEM_ERROR);
        server
            .pipeline
            .sequencer_mut()
            .set_peak_bytes_max(2 * (current + estimate));
        assert_eq!(server.err(operator, &REPLACE), Code::OK);
    }
}
