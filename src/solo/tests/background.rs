//! Tests of work that runs on background threads: other clients are served meanwhile, and none sees
//! a partial result.

use super::*;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::limits::LARGE_STEP_NODES;

/// Creates `/d` with the given number of children.
fn grow(server: &mut SoloServer, client: SoloClient, children: u64, mode: CreateMode) {
    server.call(client, &create("/d"));
    let paths: Vec<String> = (0..children).map(|n| format!("/d/{n}")).collect();
    let raw = MultiOps::encode_ops(
        &paths
            .iter()
            .map(|path| create_as(path, mode))
            .collect::<Vec<_>>(),
    );
    assert_eq!(
        server
            .large_step(
                client,
                &Request::Multi(MultiOps::from_encoded(&raw).unwrap())
            )
            .0
            .err,
        Code::OK
    );
}

#[test]
fn reads_continue_while_a_long_multi_is_validated() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let other = server.session(0);
    // The last operation fails, so there is nothing to apply.
    let ops: Vec<_> = (0..LARGE_STEP_NODES as i32)
        .chain([0])
        .map(|version| set("/", version))
        .collect();
    server.without_background(|server| {
        server.send(
            one,
            1,
            &Request::Multi(MultiOps::from_encoded(&MultiOps::encode_ops(&ops)).unwrap()),
        );
        server.settle();
        assert_eq!(server.err(other, &get("/", false)), Code::OK);
        assert!(server.frames(one).is_empty());
    });
    assert_eq!(
        (server.frames(one).len(), server.err(other, &set("/", 0))),
        (1, Code::OK)
    );
}

#[test]
fn reads_continue_while_many_nodes_are_removed() {
    let removal = Request::Extension(ExtensionRequest::RemoveRecursive {
        path: "/d".into(),
        nodes_max: 100_000,
    });
    for request in [removal, Request::CloseSession] {
        let mut server = SoloServer::new();
        let one = server.session(0);
        let reader = server.session(0);
        let writer = server.session(0);
        grow(&mut server, one, LARGE_STEP_NODES, CreateMode::Ephemeral);
        server.without_background(|server| {
            server.send(one, 1, &request);
            server.send(writer, 1, &set("/d/7", -1));
            server.settle();
            assert_eq!(server.err(reader, &get("/d/7", true)), Code::OK);
            assert!(server.frames(one).is_empty() && server.frames(writer).is_empty());
        });
        assert_eq!(
            (server.frames(one)[0].0.err, server.frames(writer)[0].0.err),
            (Code::OK, Code::NO_NODE)
        );
        assert_eq!(
            server.frames(reader).len(),
            1,
            "a watch set in the meantime must fire"
        );
        assert_eq!(server.err(reader, &get("/d/7", false)), Code::NO_NODE);
    }
}

#[test]
fn nodes_with_long_or_deep_paths_count_as_many() {
    let long = "x".repeat(256_000);
    for (levels, folder, name, most) in [
        (1, &*long, "", 99),
        (1, "f", &*long, 99),
        (1000, "f", "", 1408),
    ] {
        let mut server = SoloServer::new();
        let client = server.session(0);
        let folder = format!("{}/{folder}", "/d".repeat(levels));
        for path in (1..=levels)
            .map(|level| "/d".repeat(level))
            .chain([folder.clone()])
        {
            server.call(client, &create(&path));
        }
        let path = |n| format!("{folder}/{name}{n}");
        let mut creates =
            (0..2000).map(|n| server.err(client, &create_as(&path(n), CreateMode::Ephemeral)));
        assert_eq!(
            creates.position(|code| code == Code::SYSTEM_ERROR),
            Some(most)
        );
        let removal = Request::Extension(ExtensionRequest::RemoveRecursive {
            path: folder.clone().into(),
            nodes_max: 2000,
        });
        server.send(client, 1, &create(&path(most)));
        server.send(client, 2, &removal);
        server.settle();
        assert_eq!(
            server.frames(client)[1].0.err,
            Code::NOT_EMPTY,
            "while one more is proposed"
        );
        assert_eq!(server.large_step(client, &removal).0.err, Code::NOT_EMPTY);
        server.call(client, &delete(&path(0)));
        assert_eq!(server.large_step(client, &removal).0.err, Code::OK);
    }
}

/// Returns a server in which listing `/d` is a long read, and two clients on one shard.
fn with_long_list() -> (SoloServer, SoloClient, SoloClient) {
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config: ShardConfig {
            read_work_max: 5000,
            ..ShardConfig::default()
        },
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    let other = server.session(0);
    grow(&mut server, one, 100, CreateMode::Persistent);
    (server, one, other)
}

fn list(watch: bool) -> Request<'static> {
    Request::GetChildren {
        path: "/d".into(),
        watch,
    }
}

fn xids(frames: &[DecodedReply]) -> Vec<i32> {
    frames.iter().map(|(header, _)| header.xid).collect()
}

#[test]
fn a_long_list_reflects_its_request_time_and_precedes_its_event() {
    let (mut server, one, other) = with_long_list();
    server.without_background(|server| {
        server.send(one, 1, &list(true));
        server.send(one, 2, &get("/d/7", false));
        assert_eq!(server.err(other, &delete("/d/7")), Code::OK);
        assert!(server.frames(one).is_empty());
    });
    let frames = server.frames(one);
    assert_eq!(
        (
            xids(&frames),
            JuteReader::new(&frames[0].1).i32(),
            frames[2].0.err
        ),
        (vec![1, -1, 2], Ok(100), Code::NO_NODE)
    );
}

#[test]
fn long_lists_between_writes_see_those_before_them_and_are_answered_before_the_end() {
    let (mut server, one, _) = with_long_list();
    let requests = [
        delete("/d/1"),
        list(false),
        delete("/d/2"),
        list(false),
        Request::CloseSession,
    ];
    for (xid, request) in (1..).zip(&requests) {
        server.send(one, xid, request);
    }
    server.without_background(SoloServer::settle);
    let frames = server.frames(one);
    assert_eq!(
        (
            xids(&frames),
            [1, 3].map(|at| JuteReader::new(&frames[at].1).i32())
        ),
        (vec![1, 2, 3, 4, 5], [Ok(99), Ok(98)])
    );
}

#[test]
fn a_disconnect_during_a_long_list_leaks_nothing() {
    let (mut server, one, other) = with_long_list();
    for client in [one, other] {
        server.send(client, 1, &list(true));
    }
    let in_flight = server.shards[0].next_long_read().unwrap();
    assert!(server.shards[0].next_long_read().is_none(), "one at a time");
    for client in [one, other] {
        server.hang_up(client);
    }
    let shard = &mut server.shards[0];
    shard.long_reply(in_flight.answer());
    assert!(
        shard.next_long_read().is_none()
            && shard.watches().is_empty()
            && shard.report().queued_bytes == 0
    );
}

/// Sets up many watchers of every change to `/a` and one watcher of another node, all on one shard,
/// and submits the changes to `/a`.
fn before_many_events(changes: usize) -> (SoloServer, Vec<SoloClient>, SoloClient) {
    let mut server = SoloServer::new();
    let many_clients: Vec<SoloClient> = (0..30).map(|_| server.session(0)).collect();
    let other = server.session(0);
    server.call(other, &create("/a"));
    server.call(other, &get("/zookeeper", true));
    for client in &many_clients {
        drop(server.call(
            *client,
            &Request::AddWatch {
                path: "/".into(),
                mode: 1,
            },
        ))
    }
    let raw = MultiOps::encode_ops(&vec![set("/a", -1); changes]);
    server.send(
        other,
        1,
        &Request::Multi(MultiOps::from_encoded(&raw).unwrap()),
    );
    server.pass(1);
    (server, many_clients, other)
}

#[test]
fn many_events_span_iterations_and_delay_only_their_watchers() {
    let (mut server, many_clients, other) = before_many_events(10_000);
    for client in &many_clients[..20] {
        server.send(*client, 7, &set("/a", -1));
    }
    server.prepare();
    server.commit();
    for client in many_clients.iter().chain([&other]) {
        server.send(*client, 8, &get("/a", false));
    }
    server.act();
    assert_eq!(xids(&server.frames(other)), [1, 8]);
    assert!(
        server.shards[0].report().events.iter().sum::<u64>() < 150_000,
        "of 300,000"
    );
    server.settle();
    for (at, client) in many_clients.into_iter().enumerate() {
        let mut expected = [vec![-1; 10_020], vec![8]].concat();
        if at < 20 {
            expected.insert(10_001 + at, 7);
        }
        assert!(xids(&server.frames(client)) == expected, "client {at}");
    }
    assert_eq!(server.shards[0].report().queued_bytes, 0);
}

#[test]
fn a_client_reading_between_writes_gets_all_events_first_or_is_closed() {
    let (mut server, many_clients, other) = before_many_events(20_000);
    for client in many_clients.iter().chain([&other]) {
        for (xid, request) in (1..).zip([delete("/none"), get("/a", false), delete("/none")]) {
            server.send(*client, xid, &request);
        }
    }
    server.settle();
    server.wait(1000);
    let first = many_clients[0];
    let last = many_clients[29];
    assert!(xids(&server.frames(first)) == [vec![-1; 20_000], vec![1, 2, 3]].concat());
    assert!(server.is_closed(last) && xids(&server.frames(last)).iter().all(|xid| *xid == -1));
    assert_eq!(xids(&server.frames(other)), [1, 1, 2, 3]);
}

#[test]
fn watchers_with_a_growing_event_backlog_are_closed() {
    let (mut server, many_clients, other) = before_many_events(1);
    let long = format!("/{}", "x".repeat(1_000_000));
    let writer = server.session(0);
    server.call(writer, &create(&long));
    for _ in 0..=falconer_wire::limits::ARREARS_BYTES_MAX / long.len() {
        server.pass(0);
        server.send(writer, 1, &set(&long, -1));
        server.prepare();
        server.commit();
    }
    assert!(server.shards[0].watches().backlog_bytes() > falconer_wire::limits::ARREARS_BYTES_MAX);
    server.settle();
    assert!(
        many_clients.iter().all(|client| server.is_closed(*client)) && !server.is_closed(other)
    );
}

#[test]
fn reads_continue_while_a_large_transaction_is_matched_against_watches() {
    let mut server = SoloServer::new();
    let [one, concerned, other, late] = [0; 4].map(|shard| server.session(shard));
    server.call(one, &create("/d"));
    let raw = MultiOps::encode_ops(&vec![
        create_as("/d/", CreateMode::PersistentSequential);
        10_000
    ]);
    for _ in 0..4 {
        drop(server.large_step(one, &Request::Multi(MultiOps::from_encoded(&raw).unwrap())))
    }
    server.call(concerned, &get("/d", true));
    server.call(other, &get("/zookeeper", true));
    server.send(
        one,
        1,
        &Request::Extension(ExtensionRequest::RemoveRecursive {
            path: "/d".into(),
            nodes_max: 100_000,
        }),
    );
    server.prepare();
    server.commit();
    let readers = [concerned, other, late];
    for client in &readers {
        server.send(
            *client,
            2,
            &Request::Exists {
                path: "/d".into(),
                watch: true,
            },
        )
    }
    server.act();
    let codes = readers.map(|client| server.frames(client).pop().map(|reply| reply.0.err));
    assert_eq!(codes, [None, Some(Code::NO_NODE), Some(Code::NO_NODE)]);
    server.settle();
    assert_eq!(
        readers.map(|client| xids(&server.frames(client))),
        [vec![-1, 2], vec![], vec![]]
    );
}
