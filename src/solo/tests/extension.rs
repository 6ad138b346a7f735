//! Tests of the extensions to ZooKeeper: Keeper's operations, its two virtual nodes, and paged
//! child lists.

use super::*;
use falconer_wire::extension::{ChildFilter, ChildrenPageRequest, ExtensionRequest};
use falconer_wire::limits::REMOVE_NODES_MAX;
use falconer_wire::record::event;
use falconer_wire::request::{AclList, SetWatches, StringList};

fn check_not_exists(path: &str, version: i32) -> Request<'_> {
    Request::Extension(ExtensionRequest::CheckNotExists {
        path: path.into(),
        version,
    })
}

fn create_if_not_exists(path: &str, mode: CreateMode) -> Request<'_> {
    Request::Extension(ExtensionRequest::CreateIfNotExists(CreateRequest {
        path: path.into(),
        data: Some(b"d"),
        acl: OPEN_ACL,
        mode,
    }))
}

fn remove_recursive(path: &str, nodes_max: u32) -> Request<'_> {
    Request::Extension(ExtensionRequest::RemoveRecursive {
        path: path.into(),
        nodes_max,
    })
}

fn check_stat(path: &str, version: i32, stat: Stat) -> Request<'_> {
    Request::Extension(ExtensionRequest::CheckStat {
        path: path.into(),
        version,
        stat,
    })
}

fn try_remove(path: &str, version: i32) -> Request<'_> {
    Request::Extension(ExtensionRequest::TryRemove {
        path: path.into(),
        version,
    })
}

fn filtered(path: &str, filter: ChildFilter) -> Request<'_> {
    Request::Extension(ExtensionRequest::FilteredList {
        path: path.into(),
        watch: false,
        filter,
    })
}

fn names(reader: &mut JuteReader<'_>) -> Vec<String> {
    (0..reader.i32().unwrap())
        .map(|_| reader.utf8().unwrap().to_string())
        .collect()
}

fn stat_of(server: &mut SoloServer, client: SoloClient, path: &str) -> Stat {
    let (_, body) = server.call(
        client,
        &Request::Exists {
            path: path.into(),
            watch: false,
        },
    );
    Stat::decode(&mut JuteReader::new(&body)).unwrap()
}

/// Returns the type and error of each result of a multi. Only for results without a record.
fn multi(server: &mut SoloServer, client: SoloClient, ops: &[Request<'_>]) -> Vec<(i32, Code)> {
    let raw = MultiOps::encode_ops(ops);
    let (header, body) = server.large_step(
        client,
        &Request::Multi(MultiOps::from_encoded(&raw).unwrap()),
    );
    assert_eq!(header.err, Code::OK);
    let mut reader = JuteReader::new(&body);
    let mut results = Vec::new();
    loop {
        let kind = reader.i32().unwrap();
        let done = reader.bool().unwrap();
        let err = Code(reader.i32().unwrap());
        match kind {
            -1 if done => break,
            -1 => assert_eq!(reader.i32(), Ok(err.0)),
            1 => drop(reader.utf8().unwrap()),
            _ => {}
        }
        results.push((kind, err));
    }
    assert!(reader.rest().is_empty());
    results
}

#[test]
fn keeper_feature_nodes_are_read_only() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    for (path, data) in [
        ("/keeper/feature_flags", &[0xff, 0xf2][..]),
        ("/keeper/api_version", b"3"),
    ] {
        let (header, body) = server.call(one, &get(path, true));
        let mut reader = JuteReader::new(&body);
        assert_eq!((header.err, reader.buffer()), (Code::OK, Ok(Some(data))));
        let stat = Stat::decode(&mut reader).unwrap();
        assert_eq!(
            stat,
            Stat {
                data_length: data.len() as i32,
                ..Stat::default()
            }
        );
        assert_eq!(stat_of(&mut server, one, path), stat);
        assert_eq!(server.err(one, &set(path, -1)), Code::NO_NODE);
        assert_eq!(server.err(one, &delete(path)), Code::NO_NODE);
        assert_eq!(
            server.err(one, &create(path)),
            Code::NO_NODE,
            "their parent does not exist"
        );
    }
    assert_eq!(server.err(one, &get("/keeper", false)), Code::NO_NODE);
    let (_, body) = server.call(one, &filtered("/", ChildFilter::All));
    assert_eq!(names(&mut JuteReader::new(&body)), ["zookeeper"]);
    assert_eq!(server.shards[0].state().node_count(), 4);
    // A client that reconnects with a watch on a virtual node gets no deletion event.
    let mut list = 1i32.to_be_bytes().to_vec();
    falconer_wire::jute::write_string(&mut list, "/keeper/api_version");
    let data = StringList::from_encoded(&list).unwrap();
    let none = StringList::default();
    let again = SetWatches {
        relative_zxid: 0,
        data,
        exist: none,
        child: none,
        persistent: none,
        persistent_recursive: none,
    };
    server.send(one, -8, &Request::SetWatches(again));
    server.settle();
    assert_eq!(server.frames(one).len(), 1, "the reply and no event");
}

#[test]
fn a_real_node_hides_a_virtual_one() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create("/keeper"));
    server.call(one, &get("/keeper/api_version", true));
    server.send(one, 9, &create("/keeper/api_version"));
    server.settle();
    let frames = server.frames(one);
    assert_eq!(
        (frames.len(), frames[0].0.xid, frames[1].0.err),
        (2, -1, Code::OK),
        "the watch reports the creation"
    );
    let data = |server: &mut SoloServer| {
        JuteReader::new(&server.call(one, &get("/keeper/api_version", false)).1)
            .buffer()
            .unwrap()
            .map(<[u8]>::to_vec)
    };
    assert_eq!(data(&mut server), Some(b"d".to_vec()));
    server.call(one, &delete("/keeper/api_version"));
    assert_eq!(data(&mut server), Some(b"3".to_vec()));
}

#[test]
fn lists_return_the_requested_fields() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    for request in [
        create("/l"),
        create("/l/a"),
        create_as("/l/b", CreateMode::Ephemeral),
        create("/l/c"),
    ] {
        server.call(one, &request);
    }
    server.call(
        one,
        &Request::SetData {
            path: "/l/c".into(),
            data: None,
            version: -1,
        },
    );
    for (filter, expected) in [
        (ChildFilter::All, &["a", "b", "c"][..]),
        (ChildFilter::Persistent, &["a", "c"]),
        (ChildFilter::Ephemeral, &["b"]),
    ] {
        let (header, body) = server.call(one, &filtered("/l", filter));
        let mut reader = JuteReader::new(&body);
        assert_eq!(
            (header.err, names(&mut reader)),
            (Code::OK, expected.iter().map(|n| n.to_string()).collect())
        );
        assert_eq!(Stat::decode(&mut reader).unwrap().num_children, 3);
        assert!(reader.rest().is_empty());
    }
    for (stats, data) in [(false, false), (true, false), (false, true), (true, true)] {
        let list = ExtensionRequest::ListWithStatsAndData {
            path: "/l".into(),
            watch: false,
            filter: ChildFilter::Persistent,
            stats,
            data,
        };
        let (_, body) = server.call(one, &Request::Extension(list));
        let mut reader = JuteReader::new(&body);
        assert_eq!(names(&mut reader), ["a", "c"]);
        Stat::decode(&mut reader).unwrap();
        let seen: Vec<i32> = (0..reader.i32().unwrap())
            .map(|_| Stat::decode(&mut reader).unwrap().version)
            .collect();
        assert_eq!(seen, if stats { vec![0, 1] } else { vec![] });
        let seen: Vec<Option<&[u8]>> = (0..reader.i32().unwrap())
            .map(|_| reader.buffer().unwrap())
            .collect();
        assert_eq!(
            seen,
            if data {
                vec![Some(&b"d"[..]), None]
            } else {
                vec![]
            }
        );
        assert!(reader.rest().is_empty());
    }
    assert_eq!(
        server.err(one, &filtered("/none", ChildFilter::All)),
        Code::NO_NODE
    );
}

#[test]
fn a_list_leaves_a_child_watch() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    server.call(one, &create("/l"));
    let page = ChildrenPageRequest {
        path: "/l".into(),
        after: "".into(),
        names_max: 1,
        bytes_max: 0,
        watch: true,
    };
    for list in [
        ExtensionRequest::FilteredList {
            path: "/l".into(),
            watch: true,
            filter: ChildFilter::All,
        },
        ExtensionRequest::ListWithStatsAndData {
            path: "/l".into(),
            watch: true,
            filter: ChildFilter::All,
            stats: false,
            data: false,
        },
        ExtensionRequest::ChildrenPage(page),
    ] {
        server.call(two, &Request::Extension(list));
        server.call(one, &create("/l/x"));
        let frames = server.frames(two);
        assert_eq!(
            (frames.len(), JuteReader::new(&frames[0].1).i32()),
            (1, Ok(event::NODE_CHILDREN_CHANGED))
        );
        server.call(one, &delete("/l/x"));
    }
}

/// Returns an ACL that grants everyone exactly `perms`.
fn anyone(perms: u8) -> Vec<u8> {
    let mut raw = b"\0\0\0\x01\0\0\0\x00\0\0\0\x05world\0\0\0\x06anyone".to_vec();
    raw[7] = perms;
    raw
}

fn create_with<'a>(path: &'a str, acl: &'a [u8]) -> Request<'a> {
    Request::Create(CreateRequest {
        path: path.into(),
        data: None,
        acl: AclList::from_encoded(acl).unwrap(),
        mode: CreateMode::Persistent,
    })
}

#[test]
fn unreadable_nodes_are_not_returned() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let all_but_read = anyone(30);
    let no_delete = anyone(31 - 8);
    server.call(one, &create("/l"));
    server.call(one, &create("/l/a"));
    server.call(one, &create_with("/l/b", &all_but_read));
    assert_eq!(server.err(one, &filtered("/l", ChildFilter::All)), Code::OK);
    assert_eq!(
        server.err(one, &filtered("/l", ChildFilter::Persistent)),
        Code::NO_AUTH
    );
    assert_eq!(
        server.err(one, &filtered("/l", ChildFilter::Ephemeral)),
        Code::OK
    );
    let list = |data| ExtensionRequest::ListWithStatsAndData {
        path: "/l".into(),
        watch: data,
        filter: ChildFilter::All,
        stats: false,
        data,
    };
    assert_eq!(
        server.err(one, &Request::Extension(list(true))),
        Code::NO_AUTH
    );
    assert!(
        server.shards[0].watches().is_empty(),
        "a rejected request sets no watch"
    );
    assert_eq!(server.err(one, &Request::Extension(list(false))), Code::OK);
    for request in [
        check_not_exists("/l/b", -1),
        check_stat("/l/b", -1, Stat::default()),
    ] {
        assert_eq!(server.err(one, &request), Code::NO_AUTH);
        assert_eq!(multi(&mut server, one, &[request]), [(-1, Code::NO_AUTH)]);
    }
    // A removal needs the same permissions as individual deletes: DELETE on every node with
    // children, and on the parent.
    server.call(one, &create_with("/l/c", &no_delete));
    assert_eq!(server.err(one, &remove_recursive("/l/c", 9)), Code::OK);
    server.call(one, &create_with("/l/c", &no_delete));
    server.call(one, &create("/l/c/x"));
    for request in [
        remove_recursive("/l/c/x", 9),
        remove_recursive("/l/c", 9),
        remove_recursive("/l", 9),
        try_remove("/l/c/x", -1),
    ] {
        assert_eq!(server.err(one, &request), Code::NO_AUTH);
    }
    assert_eq!(server.err(one, &get("/l/c/x", false)), Code::OK);
}

#[test]
fn a_recursive_delete_is_atomic_and_deletes_children_first() {
    let mut server = SoloServer::with(ScenarioSetup {
        state: || TreeState::new(true),
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    let two = server.session(1);
    for path in &["/t", "/t/b", "/t/b-", "/tt"] {
        server.call(one, &create(path));
    }
    for path in &["/t/b/x", "/t/a"] {
        server.call(one, &create_as(path, CreateMode::Ephemeral));
    }
    server.call(
        two,
        &Request::AddWatch {
            path: "/t".into(),
            mode: 1,
        },
    );
    server.call(
        two,
        &Request::GetChildren {
            path: "/t/b".into(),
            watch: true,
        },
    );
    server.call(
        two,
        &Request::GetChildren {
            path: "/".into(),
            watch: true,
        },
    );
    assert_eq!(server.err(one, &remove_recursive("/t", 4)), Code::NOT_EMPTY);
    assert!(server.frames(two).is_empty());
    let (header, body) = server.call(one, &remove_recursive("/t", 5));
    assert_eq!((header.err, body), (Code::OK, vec![]));
    let frames = server.frames(two);
    assert!(
        frames.iter().all(|f| f.0.zxid == header.zxid),
        "one transaction"
    );
    let events: Vec<(i32, String)> = frames
        .iter()
        .map(|f| {
            let mut reader = JuteReader::new(&f.1);
            let kind = reader.i32().unwrap();
            let _ = reader.i32().unwrap();
            (kind, reader.utf8().unwrap().to_string())
        })
        .collect();
    let gone = event::NODE_DELETED;
    let children = event::NODE_CHILDREN_CHANGED;
    let expected = [
        (gone, "/t/a"),
        (gone, "/t/b/x"),
        (children, "/t/b"),
        (gone, "/t/b"),
        (gone, "/t/b-"),
        (gone, "/t"),
        (children, "/"),
    ];
    assert_eq!(
        events,
        expected.map(|(kind, path)| (kind, path.to_string()))
    );
    let root = stat_of(&mut server, one, "/");
    assert_eq!(
        (root.num_children, root.cversion, root.pzxid),
        (2, 2, header.zxid)
    );
    let (_, body) = server.call(one, &Request::GetEphemerals { prefix: "/".into() });
    assert_eq!(JuteReader::new(&body).i32(), Ok(0));
    assert_eq!(server.err(one, &Request::CloseSession), Code::OK);
    for request in [
        remove_recursive("/", 9),
        remove_recursive("/zookeeper", 9),
        remove_recursive("/zookeeper/quota", 9),
    ] {
        assert_eq!(server.err(two, &request), Code::BAD_ARGUMENTS);
    }
    assert_eq!(server.err(two, &remove_recursive("/t", 9)), Code::OK);
    for shard in &server.shards {
        assert_eq!(shard.state().digest(), Some(shard.state().compute_digest()));
        assert_eq!(shard.state().digest(), server.shards[0].state().digest());
    }
}

#[test]
fn a_removal_sees_writes_in_flight() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(0);
    for path in ["/t", "/t/old", "/t/old/x"] {
        server.call(one, &create(path));
    }
    let requests = [
        create("/t/new"),
        create_as("/t/new/e", CreateMode::Ephemeral),
        remove_recursive("/t/old", 2),
        remove_recursive("/t", 2),
        remove_recursive("/t", 3),
        create("/t/new/late"),
        create("/t"),
        create("/t/old"),
        remove_recursive("/t/old", 1),
        delete("/t"),
        remove_recursive("/t", 1),
        delete("/t"),
    ];
    for request in &requests {
        server.send(one, 5, request);
    }
    server.send(two, 6, &Request::CloseSession);
    server.settle();
    let errs: Vec<Code> = server.frames(one).iter().map(|f| f.0.err).collect();
    let ok = Code::OK;
    let no_node = Code::NO_NODE;
    assert_eq!(
        errs,
        [
            ok,
            ok,
            ok,
            Code::NOT_EMPTY,
            ok,
            no_node,
            ok,
            ok,
            ok,
            ok,
            ok,
            no_node
        ]
    );
    assert_eq!(server.shards[0].state().node_count(), 4);
}

#[test]
fn a_removal_does_not_count_the_nodes_of_closing_sessions() {
    let cases = [("/t", 1), ("/t/sub", 1), ("/t", 3), ("/t/sub", 3)];
    for (parent, sessions) in cases {
        let mut server = SoloServer::new();
        let remover = server.session(0);
        for path in ["/t", "/t/sub"] {
            server.call(remover, &create(path));
        }
        let owners: Vec<_> = (0..sessions).map(|_| server.session(0)).collect();
        for (number, owner) in owners.iter().cycle().take(60).enumerate() {
            let path = format!("{parent}/{number}");
            server.call(*owner, &create_as(&path, CreateMode::Ephemeral));
        }

        for owner in owners {
            server.send(owner, 5, &Request::CloseSession);
        }
        server.prepare();
        server.send(remover, 6, &remove_recursive("/t", 1));
        server.send(remover, 7, &remove_recursive("/t", 2));
        server.prepare();
        server.settle();

        let errs: Vec<Code> = server.frames(remover).iter().map(|f| f.0.err).collect();
        assert_eq!(errs, [Code::NOT_EMPTY, Code::OK], "{parent}, {sessions}");
    }
}

#[test]
fn a_failed_multi_rolls_back_a_recursive_delete() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    for path in ["/t", "/t/a", "/t/a/b"] {
        server.call(one, &create(path));
    }
    let refused = multi(
        &mut server,
        one,
        &[remove_recursive("/t", 9), create("/t"), delete("/t/a")],
    );
    assert_eq!(
        refused,
        [(-1, Code::OK), (-1, Code::OK), (-1, Code::NO_NODE)]
    );
    assert_eq!(server.err(one, &get("/t/a/b", false)), Code::OK);
    let ops = [
        check_not_exists("/none", -1),
        check_not_exists("/t", 7),
        create_if_not_exists("/t", CreateMode::Persistent),
        create_if_not_exists("/u", CreateMode::Ephemeral),
        try_remove("/t", -1),
        try_remove("/none/x", -1),
        try_remove("/t/a/b", 0),
        remove_recursive("/t", 9),
        check_not_exists("/t", -1),
        create_if_not_exists("/t", CreateMode::Persistent),
    ];
    // Results use the types of the standard operations, which stock clients can decode.
    let kinds = [13, 13, 1, 1, 2, 2, 2, 2, 13, 1];
    assert_eq!(
        multi(&mut server, one, &ops),
        kinds.map(|kind| (kind, Code::OK))
    );
    assert_eq!(stat_of(&mut server, one, "/t").num_children, 0);
    assert_eq!(
        multi(&mut server, one, &[check_not_exists("/t", 0)]),
        [(-1, Code::NODE_EXISTS)]
    );
}

#[test]
fn conditional_writes_leave_existing_state_unchanged() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let path = |frame: &DecodedReply| JuteReader::new(&frame.1).utf8().map(str::to_string);
    for _ in 0..2 {
        let frame = server.call(one, &create_if_not_exists("/c", CreateMode::Persistent));
        assert_eq!((frame.0.err, path(&frame)), (Code::OK, Ok("/c".into())));
        assert_eq!(
            stat_of(&mut server, one, "/").cversion,
            0,
            "one create, two children"
        );
    }
    for (request, expected) in [
        (
            create_if_not_exists("/none/x", CreateMode::Persistent),
            Code::NO_NODE,
        ),
        (
            create_if_not_exists("/c-", CreateMode::PersistentSequential),
            Code::BAD_ARGUMENTS,
        ),
        (
            create_if_not_exists("/c", CreateMode::Container),
            Code::BAD_ARGUMENTS,
        ),
        (
            create_if_not_exists("c", CreateMode::Persistent),
            Code::BAD_ARGUMENTS,
        ),
        (
            create_if_not_exists("/c//x", CreateMode::Persistent),
            Code::NO_NODE,
        ),
        (try_remove("/c", 9), Code::OK),
        (try_remove("/none", -1), Code::OK),
        (try_remove("/none/x", -1), Code::OK),
        (try_remove("/zookeeper", -1), Code::BAD_ARGUMENTS),
        (check_not_exists("/c", -1), Code::NODE_EXISTS),
        (check_not_exists("/c", 0), Code::NODE_EXISTS),
        (check_not_exists("/c", 1), Code::OK),
        (check_not_exists("/none", -1), Code::OK),
        (check_stat("/none", -1, Stat::default()), Code::NO_NODE),
    ] {
        assert_eq!(server.err(one, &request), expected, "{request:?}");
    }
    assert_eq!(server.err(one, &get("/c", false)), Code::OK);
    assert_eq!(server.err(one, &try_remove("/c", 0)), Code::OK);
    assert_eq!(server.err(one, &get("/c", false)), Code::NO_NODE);
}

#[test]
fn check_stat_sees_writes_in_flight() {
    let any = Stat {
        czxid: -1,
        mzxid: -1,
        ctime: -1,
        mtime: -1,
        version: -1,
        cversion: -1,
        aversion: -1,
        ephemeral_owner: -1,
        data_length: -1,
        num_children: -1,
        pzxid: -1,
    };
    let mut server = SoloServer::new();
    let one = server.session(0);
    let z = server.call(one, &create("/before")).0.zxid;
    server.pass(5);
    let requests = [
        create("/s"),
        create("/s/x"),
        set("/s", 0),
        create("/s/y"),
        delete("/s/x"),
    ];
    for request in &requests {
        server.send(one, 5, request);
    }
    let time_ms = server.now.wall_ms;
    let will = Stat {
        czxid: z + 1,
        mzxid: z + 3,
        ctime: time_ms,
        mtime: time_ms,
        version: 1,
        cversion: 3,
        aversion: 0,
        ephemeral_owner: 0,
        data_length: 3,
        num_children: 1,
        pzxid: z + 5,
    };
    let wrong = [
        Stat { czxid: 9, ..any },
        Stat { mzxid: 9, ..any },
        Stat { ctime: 9, ..any },
        Stat { mtime: 9, ..any },
        Stat { version: 9, ..any },
        Stat { cversion: 9, ..any },
        Stat { aversion: 9, ..any },
        Stat {
            ephemeral_owner: 9,
            ..any
        },
        Stat {
            data_length: 9,
            ..any
        },
        Stat {
            num_children: 9,
            ..any
        },
        Stat { pzxid: 9, ..any },
    ];
    let checks = |stat, version| MultiOps::encode_ops(&[check_stat("/s", version, stat)]);
    let mut all = vec![
        (checks(will, 1), true),
        (checks(any, -1), true),
        (checks(any, 2), false),
    ];
    all.extend(wrong.map(|stat| (checks(stat, -1), false)));
    for (raw, _) in &all {
        server.send(
            one,
            6,
            &Request::Multi(MultiOps::from_encoded(raw).unwrap()),
        );
    }
    server.settle();
    let frames = server.frames(one);
    for (frame, (_, held)) in frames[requests.len()..].iter().zip(&all) {
        let mut reader = JuteReader::new(&frame.1);
        let result = (
            reader.i32().unwrap(),
            reader.bool().unwrap(),
            Code(reader.i32().unwrap()),
        );
        assert_eq!(
            result,
            if *held {
                (13, false, Code::OK)
            } else {
                (-1, false, Code::BAD_VERSION)
            }
        );
    }
    assert_eq!(
        stat_of(&mut server, one, "/s"),
        will,
        "the applied Stat equals the proposed one"
    );
    assert_eq!(server.err(one, &check_stat("/s", 1, will)), Code::OK);
    for stat in &wrong {
        assert_eq!(
            server.err(one, &check_stat("/s", -1, *stat)),
            Code::BAD_VERSION
        )
    }
}

/// Returns the names on a page, and whether there are more.
fn page(
    server: &mut SoloServer,
    client: SoloClient,
    after: &str,
    names_max: i32,
    bytes_max: i32,
) -> (Vec<String>, bool) {
    let page = ChildrenPageRequest {
        path: "/d".into(),
        after: after.into(),
        names_max,
        bytes_max,
        watch: false,
    };
    let (header, body) = server.call(
        client,
        &Request::Extension(ExtensionRequest::ChildrenPage(page)),
    );
    assert_eq!(header.err, Code::OK);
    let mut reader = JuteReader::new(&body);
    let page = (names(&mut reader), reader.bool().unwrap());
    Stat::decode(&mut reader).unwrap();
    assert!(reader.rest().is_empty());
    page
}

#[test]
fn pages_show_every_child_once_and_in_order() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create("/d"));
    assert_eq!(page(&mut server, one, "", 10, 0), (vec![], false));
    let all: Vec<String> = (0..500).map(|i| format!("n{i:03}")).collect();
    let paths: Vec<String> = all.iter().map(|name| format!("/d/{name}")).collect();
    let ops: Vec<Request<'_>> = paths.iter().rev().map(|path| create(path)).collect();
    multi(&mut server, one, &ops);
    // Each name takes eight bytes. A page ends at the count or byte limit, whichever comes first,
    // and has at least one name.
    for (names_max, bytes_max, expected) in [
        (7, 0, 7),
        (0, 50, 6),
        (7, 50, 6),
        (0, 1, 1),
        (0, 0, 500),
        (500, 0, 500),
        (499, 4000, 499),
    ] {
        let mut seen: Vec<String> = Vec::new();
        let mut pages: usize = 0;
        loop {
            let after = seen.last().cloned().unwrap_or_default();
            let (names, more) = page(&mut server, one, &after, names_max, bytes_max);
            assert!(!names.is_empty() && (!more || names.len() == expected));
            seen.extend(names);
            pages += 1;
            if !more {
                break;
            }
        }
        assert_eq!(
            (seen, pages),
            (all.clone(), 500usize.div_ceil(expected)),
            "{names_max} {bytes_max}"
        );
    }
    // The name to continue from need not exist any more.
    server.call(one, &delete("/d/n100"));
    assert_eq!(
        page(&mut server, one, "n100", 1, 0),
        (vec!["n101".into()], true)
    );
    assert_eq!(page(&mut server, one, "zzz", 1, 0), (vec![], false));
    for (names_max, bytes_max) in [(-1, 0), (0, -1)] {
        let bad = ChildrenPageRequest {
            path: "/d".into(),
            after: "".into(),
            names_max,
            bytes_max,
            watch: false,
        };
        assert_eq!(
            server.err(
                one,
                &Request::Extension(ExtensionRequest::ChildrenPage(bad))
            ),
            Code::BAD_ARGUMENTS
        );
    }
}

#[test]
fn recursive_deletes_are_limited_alone_and_in_a_multi() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let half = REMOVE_NODES_MAX / 2;
    for (top, below) in [("/a", half - 1), ("/b", half), ("/b/0", half - 1)] {
        server.call(one, &create(top));
        for chunk in (0..below).collect::<Vec<_>>().chunks(10_000) {
            let paths: Vec<String> = chunk.iter().map(|i| format!("{top}/{i}")).collect();
            let ops: Vec<Request<'_>> = paths
                .iter()
                .filter(|path| *path != "/b/0")
                .map(|path| create_with(path, OPEN_ACL_BYTES))
                .collect();
            multi(&mut server, one, &ops);
        }
    }
    // /b: itself, half - 1 children, /b/0 and half - 1 below that.
    assert_eq!(
        server
            .large_step(one, &remove_recursive("/b", u32::MAX))
            .0
            .err,
        Code::OK
    );
    server.call(one, &create("/b"));
    for chunk in (0..half).collect::<Vec<_>>().chunks(10_000) {
        let paths: Vec<String> = chunk.iter().map(|i| format!("/b/{i}")).collect();
        multi(
            &mut server,
            one,
            &paths
                .iter()
                .map(|path| create_with(path, OPEN_ACL_BYTES))
                .collect::<Vec<_>>(),
        );
    }
    let both = [
        remove_recursive("/a", u32::MAX),
        remove_recursive("/b", u32::MAX),
    ];
    assert_eq!(
        multi(&mut server, one, &both),
        [(-1, Code::OK), (-1, Code::NOT_EMPTY)]
    );
    server.call(one, &create("/a/b"));
    assert_eq!(
        server
            .large_step(one, &remove_recursive("/a", half as u32))
            .0
            .err,
        Code::NOT_EMPTY
    );
    server.call(one, &delete("/b/0"));
    server.call(one, &delete("/a/b"));
    assert_eq!(multi(&mut server, one, &both), [(2, Code::OK); 2]);
    assert_eq!(server.shards[1].state().node_count(), 4);
}

const OPEN_ACL_BYTES: &[u8] = b"\0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone";
