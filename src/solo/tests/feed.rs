//! The change feed's timers and limits. The simulator checks the content of its messages.

use super::*;
use falconer_core::feed::FeedConfig;
use falconer_core::shard::bounds::ShardLimits;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::feed::{
    FeedChange, FeedChangeKind, FeedError, FeedMessage, FeedParams, FeedRequest, FeedSelection,
    FeedStart, XID,
};
use falconer_wire::request::AclList;

fn start(path: &str, start: FeedStart, credit_bytes: u32) -> FeedRequest<'_> {
    FeedRequest::Start(FeedParams {
        path,
        recursive: true,
        start,
        credit_bytes,
        progress_ms: 500,
    })
}

/// Returns the result code of the request and the records of the messages after it.
fn request(
    server: &mut SoloServer,
    client: SoloClient,
    request: FeedRequest<'_>,
) -> (Code, Vec<Vec<u8>>) {
    let mut frame = Vec::new();
    request.encode_frame(1, &mut frame);
    server.receive(client, &frame);
    server.settle();
    let mut frames = server.frames(client).into_iter();
    let (response, _) = frames.next().expect("the response comes first");
    (
        response.err,
        frames
            .inspect(|(header, _)| assert_eq!(header.xid, XID))
            .map(|(_, record)| record)
            .collect(),
    )
}

fn decode(record: &[u8]) -> FeedMessage<'_> {
    FeedMessage::decode(&mut JuteReader::new(record)).unwrap()
}

/// Advances time, keeps the sessions alive and returns the feed messages of the first client.
fn wait(server: &mut SoloServer, clients: [SoloClient; 2], ms: u64) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    for _ in 0..ms / 250 {
        for client in clients {
            server.send(client, -2, &Request::Ping);
        }
        server.wait(250);
        messages.extend(
            server
                .frames(clients[0])
                .into_iter()
                .filter(|(header, _)| header.xid == XID)
                .map(|(_, record)| record),
        );
        server.frames(clients[1]);
    }
    messages
}

#[test]
fn a_marker_is_sent_only_when_due_and_if_the_position_has_moved() {
    let mut server = SoloServer::new();
    let clients @ [consumer, writer] = [server.session(0), server.session(1)];
    assert_eq!(
        request(&mut server, consumer, start("/a", FeedStart::Now, 0))
            .1
            .len(),
        1
    );
    let zxid = server.call(writer, &create("/b")).0.zxid;
    assert!(wait(&mut server, clients, 250).is_empty());
    let markers = wait(&mut server, clients, 2000);
    assert_eq!(markers.len(), 1);
    assert!(
        matches!(decode(&markers[0]), FeedMessage::Changes { position, groups } if groups.is_empty() && position.zxid == zxid.into())
    );
}

#[test]
fn a_feed_mark_is_logged_for_the_first_consumer_and_repeated_only_after_changes() {
    let mut server = SoloServer::new();
    let clients @ [consumer, writer] = [server.session(0), server.session(1)];
    server.call(writer, &create("/a"));
    assert!(!server.pipeline.feed_hub().is_recording());
    let mut logs = |step: &dyn Fn(&mut SoloServer)| {
        let before = server.pipeline.tree().view().applied();
        step(&mut server);
        server.pipeline.tree().view().applied() > before
    };
    assert!(logs(&|server| drop(request(
        server,
        consumer,
        start("/", FeedStart::Now, 0)
    ))));
    assert!(!logs(&|server| drop(request(
        server,
        consumer,
        start("/a", FeedStart::Now, 0)
    ))));
    assert!(!logs(&|server| drop(wait(server, clients, 70_000))));
    logs(&|server| _ = server.call(writer, &create("/b")));
    assert!(logs(&|server| drop(wait(server, clients, 1000))));
    assert!(server.pipeline.feed_hub().is_recording());
}

#[test]
fn a_stalled_snapshot_ends() {
    let mut server = SoloServer::new();
    let clients @ [consumer, _] = [server.session(0), server.session(1)];
    assert_eq!(
        request(&mut server, consumer, start("/", FeedStart::Snapshot, 1))
            .1
            .len(),
        1
    );
    assert!(wait(&mut server, clients, 59_000).is_empty());
    assert_eq!(
        decode(&wait(&mut server, clients, 2000)[0]),
        FeedMessage::Error(FeedError::SnapshotStalled)
    );
    assert_eq!(server.pipeline.feed_hub().stats().consumers, 0);
}

#[test]
fn a_trickling_snapshot_ends() {
    let mut server = SoloServer::new();
    let clients @ [consumer, writer] = [server.session(0), server.session(1)];
    for path in ["/a", "/b", "/c"] {
        server.call(writer, &create(path));
    }
    request(&mut server, consumer, start("/", FeedStart::Snapshot, 1));
    wait(&mut server, clients, 40_000);
    assert_eq!(
        request(&mut server, consumer, FeedRequest::Credit { bytes: 150 })
            .1
            .len(),
        1
    );
    assert_eq!(
        decode(&wait(&mut server, clients, 22_000)[0]),
        FeedMessage::Error(FeedError::SnapshotStalled)
    );
}

#[test]
fn the_watch_limits_apply() {
    let bounds = ShardLimits {
        watches_per_connection_max: 0,
        ..ShardLimits::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config: ShardConfig {
            bounds,
            ..ShardConfig::default()
        },
        ..Default::default()
    });
    let consumer = server.session(0);
    assert_eq!(
        request(&mut server, consumer, start("/", FeedStart::Now, 0)),
        (Code::SYSTEM_ERROR, vec![])
    );
}

#[test]
fn watchers_that_wait_for_a_flush_do_not_hold_up_consumers() {
    let mut server = SoloServer::new();
    let [consumer, writer] = [server.session(0), server.session(1)];
    server.call(writer, &create("/a"));
    request(&mut server, consumer, start("/a", FeedStart::Now, 0));
    for _ in 0..250 {
        let watcher = server.session(0);
        server.call(watcher, &get("/a", true));
    }
    server.send(writer, 1, &set("/a", -1));
    server.prepare();
    server.commit();
    server.shards[0].resume();
    assert!(
        server.shards[0]
            .conns()
            .any(|conn| conn.id == consumer.conn && conn.output.unsent() > 0)
    );
}

/// Returns the kind, path and length of the data of the changes that the consumer has received.
fn changes(server: &mut SoloServer, consumer: SoloClient) -> Vec<(FeedChangeKind, String, usize)> {
    let of = |change: &FeedChange<'_>| {
        (
            change.kind,
            change.path.to_owned(),
            change.data.map_or(0, <[u8]>::len),
        )
    };
    let of_message = |(_, record): DecodedReply| match decode(&record) {
        FeedMessage::Changes { groups, .. } => groups
            .iter()
            .flat_map(|group| &group.changes)
            .map(of)
            .collect::<Vec<_>>(),
        other => panic!("unexpected message: {other:?}"),
    };
    server
        .frames(consumer)
        .into_iter()
        .filter(|(header, _)| header.xid == XID)
        .flat_map(of_message)
        .collect()
}

#[test]
fn every_set_acl_is_delivered_with_the_data_of_its_time() {
    let mut server = SoloServer::new();
    server.pipeline.feed_hub().limit_copies(1500);
    let [consumer, writer] = [server.session(0), server.session(1)];
    for path in ["/a", "/b", "/c"] {
        server.call(writer, &create(path));
        server.call(
            writer,
            &Request::SetData {
                path: path.into(),
                data: Some(&[7; 1000]),
                version: -1,
            },
        );
    }
    request(&mut server, consumer, start("/", FeedStart::Now, 0));
    let paths = ["/a", "/b", "/c", "/a", "/c"];
    for path in paths {
        server.send(
            writer,
            1,
            &Request::SetAcl {
                path: path.into(),
                acl: OPEN_ACL,
                version: -1,
            },
        )
    }
    server.send(writer, 2, &set("/a", -1));
    server.settle();
    let expected = paths.map(|path| (FeedChangeKind::AclChanged, path.to_owned(), 1000));
    assert_eq!(
        changes(&mut server, consumer),
        [
            &expected[..],
            &[(FeedChangeKind::DataChanged, "/a".into(), 3)]
        ]
        .concat()
    );
}

#[test]
fn deletions_beyond_the_index_of_acls_end_no_feed_and_reveal_nothing() {
    let mut server = SoloServer::with(ScenarioSetup {
        feed: Arc::new(FeedHub::new(FeedConfig {
            buffer_bytes: 1 << 20,
            always_buffer: true,
            ..FeedConfig::default()
        })),
        ..ScenarioSetup::default()
    });
    let [other, stranger, owner, writer] = [
        server.session(0),
        server.session(0),
        server.session(0),
        server.session(1),
    ];
    for client in [owner, writer] {
        server.call(
            client,
            &Request::Auth {
                scheme: "digest".into(),
                credentials: Some(format!("{:060000}:x", 0).as_bytes()),
            },
        );
    }
    let private = AclList::from_encoded(b"\0\0\0\x01\0\0\0\x1f\0\0\0\x04auth\0\0\0\0").unwrap();
    server.call(writer, &create("/jobs"));
    for job in (0..20).map(|number| format!("/jobs/{number}")) {
        server.call(
            writer,
            &Request::Create(CreateRequest {
                path: job.as_str().into(),
                data: None,
                acl: private,
                mode: CreateMode::Persistent,
            }),
        );
        server.call(writer, &create(&format!("{job}/state")));
    }
    for (consumer, path) in [(other, "/orders"), (stranger, "/jobs"), (owner, "/jobs")] {
        request(&mut server, consumer, start(path, FeedStart::Now, 0));
    }
    server.send(writer, 1, &create("/orders"));
    server.send(
        writer,
        2,
        &Request::Extension(ExtensionRequest::RemoveRecursive {
            path: "/jobs".into(),
            nodes_max: 100,
        }),
    );
    server.settle();
    assert_eq!(
        changes(&mut server, other),
        [(FeedChangeKind::Created, "/orders".into(), 1)]
    );
    assert_eq!(
        changes(&mut server, stranger),
        [(FeedChangeKind::Deleted, "/jobs".into(), 0)]
    );
    assert_eq!(changes(&mut server, owner).len(), 41);
}

#[test]
fn a_path_below_another_is_followed_even_if_a_node_between_them_is_unreadable() {
    let mut server = SoloServer::new();
    let [consumer, writer] = [server.session(0), server.session(1)];
    for path in [
        "/app",
        "/app/open",
        "/app/teams",
        "/app/teams/ann",
        "/app/teams/bob",
    ] {
        server.call(writer, &create(path));
    }
    let unreadable =
        AclList::from_encoded(b"\0\0\0\x01\0\0\0\x1e\0\0\0\x05world\0\0\0\x06anyone").unwrap();
    server.call(
        writer,
        &Request::SetAcl {
            path: "/app/teams".into(),
            acl: unreadable,
            version: -1,
        },
    );
    let params = FeedParams {
        path: "/app/teams/bob",
        recursive: true,
        start: FeedStart::Snapshot,
        credit_bytes: 0,
        progress_ms: 0,
    };
    let mut frame = Vec::new();
    FeedSelection {
        params,
        more_paths: vec!["/app", "/app/open"],
        filter: Default::default(),
    }
    .encode_frame(1, &mut frame);
    server.receive(consumer, &frame);
    server.settle();
    let frames = server.frames(consumer);
    let FeedMessage::Snapshot { nodes, .. } = decode(&frames[1].1) else {
        panic!("a snapshot follows the response")
    };
    assert_eq!(
        nodes.iter().map(|node| node.path).collect::<Vec<_>>(),
        ["/app", "/app/open", "/app/teams/bob"]
    );
    for path in ["/app/open", "/app/teams/ann", "/app/teams/bob"] {
        server.call(writer, &set(path, -1));
    }
    assert_eq!(
        changes(&mut server, consumer),
        ["/app/open", "/app/teams/bob"].map(|path| (FeedChangeKind::DataChanged, path.into(), 3))
    );
}
