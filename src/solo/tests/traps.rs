//! Tests of surprising ZooKeeper behaviour that clients depend on. They complement the interop
//! tests, which use third-party clients.

use super::*;
use falconer_tree::TreeView;
use falconer_tree::snapshot::{SnapshotEncoder, SnapshotLoader};
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::record::event;
use falconer_wire::request::AclList;
use std::sync::Arc;

/// Returns the type and path of each watch event among the frames.
fn events(frames: &[DecodedReply]) -> Vec<(i32, String)> {
    let event = |body: &[u8]| {
        let mut reader = JuteReader::new(body);
        let kind = reader.i32().unwrap();
        let _state = reader.i32().unwrap();
        (kind, reader.utf8().unwrap().to_string())
    };
    frames
        .iter()
        .filter(|f| f.0.xid == -1)
        .map(|f| event(&f.1))
        .collect()
}

fn event_of(kind: i32, path: &str) -> (i32, String) {
    (kind, path.to_string())
}

#[test]
fn persistent_watches_stay_and_recursive_ones_cover_the_subtree() {
    let mut server = SoloServer::new();
    let writer = server.session(0);
    let watcher = server.session(1);
    server.call(writer, &create("/w"));
    for mode in [0, 1] {
        let (header, body) = server.call(
            watcher,
            &Request::AddWatch {
                path: "/w".into(),
                mode,
            },
        );
        assert_eq!((header.err, &body[..]), (Code::OK, &[0; 4][..]));
    }
    assert_eq!(
        server.err(
            watcher,
            &Request::AddWatch {
                path: "/w".into(),
                mode: 2
            }
        ),
        Code::MARSHALLING_ERROR
    );
    for request in [create("/w/x"), set("/w/x", 0), set("/w", 0), delete("/w/x")] {
        assert_eq!(server.err(writer, &request), Code::OK);
    }
    let created = event::NODE_CREATED;
    let deleted = event::NODE_DELETED;
    let changed = event::NODE_DATA_CHANGED;
    let children = event::NODE_CHILDREN_CHANGED;
    // The recursive watch reports the child. The parent's children-changed event comes only from
    // the other watch.
    let expected = [
        (created, "/w/x"),
        (children, "/w"),
        (changed, "/w/x"),
        (changed, "/w"),
        (deleted, "/w/x"),
        (children, "/w"),
    ];
    assert_eq!(
        events(&server.frames(watcher)),
        expected.map(|(kind, path)| event_of(kind, path))
    );
    let any = 3;
    assert_eq!(
        server.err(
            watcher,
            &Request::CheckWatches {
                path: "/w".into(),
                kind: 9
            }
        ),
        Code::MARSHALLING_ERROR
    );
    assert_eq!(
        server.err(
            watcher,
            &Request::RemoveWatches {
                path: "/w".into(),
                kind: any
            }
        ),
        Code::OK
    );
    assert_eq!(
        server.err(
            watcher,
            &Request::RemoveWatches {
                path: "/w".into(),
                kind: any
            }
        ),
        Code::NO_WATCHER
    );
    assert_eq!(server.err(writer, &set("/w", 1)), Code::OK);
    assert_eq!(server.frames(watcher).len(), 0);
}

#[test]
fn a_multi_read_sets_no_watches() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let raw = MultiOps::encode_ops(&[get("/", true), get("/none", true)]);
    let (header, body) = server.call(
        one,
        &Request::MultiRead(MultiOps::from_encoded(&raw).unwrap()),
    );
    let mut reader = JuteReader::new(&body);
    assert_eq!(
        (header.err, reader.i32(), reader.bool(), reader.i32()),
        (Code::OK, Ok(4), Ok(false), Ok(0))
    );
    assert!(server.shards[0].watches().is_empty());
}

#[test]
fn names_of_ephemerals_identities_and_descendants() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    for path in ["/a", "/ab", "/b"] {
        server.call(one, &create_as(path, CreateMode::Ephemeral));
    }
    let (_, body) = server.call(
        one,
        &Request::GetEphemerals {
            prefix: "/a".into(),
        },
    );
    let mut reader = JuteReader::new(&body);
    assert_eq!(
        (reader.i32(), reader.utf8(), reader.utf8()),
        (Ok(2), Ok("/a"), Ok("/ab"))
    );
    let (_, body) = server.call(one, &Request::GetAllChildrenNumber { path: "/".into() });
    assert_eq!(
        JuteReader::new(&body).i32(),
        Ok(6),
        "all but the root: three test nodes and three system nodes"
    );
    server.call(
        one,
        &Request::Auth {
            scheme: "digest".into(),
            credentials: Some(b"bob:secret"),
        },
    );
    let (_, body) = server.call(one, &Request::WhoAmI);
    let mut reader = JuteReader::new(&body);
    let words: Vec<_> = std::iter::once(reader.i32().unwrap().to_string())
        .chain(std::iter::from_fn(|| Some(reader.utf8().ok()?.into())))
        .collect();
    assert_eq!(words, ["2", "ip", "127.0.0.1", "digest", "bob"]);
}

#[test]
fn the_opcode_makes_a_node_a_container() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let plain = CreateRequest {
        path: "/c".into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::Persistent,
    };
    server.call(one, &Request::CreateContainer(plain));
    server.call(one, &create_as("/p", CreateMode::Container));
    for path in ["/c/x", "/p/x"] {
        server.call(one, &create(path));
        server.call(one, &delete(path));
    }
    server.wait(1000);
    assert_eq!(
        (
            server.err(one, &get("/c", false)),
            server.err(one, &get("/p", false))
        ),
        (Code::NO_NODE, Code::OK)
    );
}

/// The records of a snapshot.
fn snapshot(view: Arc<TreeView>) -> Vec<u8> {
    let mut records = Vec::new();
    SnapshotEncoder::new(view).write(usize::MAX, &mut records);
    records
}

fn loaded(records: &[u8]) -> TreeState {
    let mut loader = SnapshotLoader::new(false);
    loader.push(records);
    loader.finish().unwrap()
}

/// Returns the initial state, as if 2^31 children of the root had already been created.
fn root_near_counter_limit() -> TreeState {
    let mut records = snapshot(TreeState::new(false).publish());
    let node = 3;
    let creates_at = 4 + 1 + 64;
    let mut at = 0;
    while records[at + 4] != node || records[at + 5..at + 9] != [0; 4] {
        at += 4 + u32::from_le_bytes(records[at..at + 4].try_into().unwrap()) as usize;
    }
    records[at + creates_at..at + creates_at + 4].copy_from_slice(&(1u32 << 31).to_le_bytes());
    loaded(&records)
}

#[test]
fn sequence_numbers_end_in_an_error() {
    let mut server = SoloServer::with(ScenarioSetup {
        state: root_near_counter_limit,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    assert_eq!(
        server.err(one, &create_as("/s-", CreateMode::PersistentSequential)),
        Code::SYSTEM_ERROR
    );
    assert_eq!(server.err(one, &create("/plain")), Code::OK);
}

/// Returns the type and record of each result of a successful multi.
fn results(body: &[u8]) -> Vec<i32> {
    let mut reader = JuteReader::new(body);
    let mut kinds = Vec::new();
    loop {
        let kind = reader.i32().unwrap();
        let done = reader.bool().unwrap();
        let _err = reader.i32().unwrap();
        if done {
            assert!(reader.rest().is_empty());
            return kinds;
        }
        kinds.push(kind);
        reader.utf8().unwrap();
        if kind == 15 {
            Stat::decode(&mut reader).unwrap();
        }
    }
}

#[test]
fn creates_in_a_multi_have_two_result_types() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let record = |path: &'static str, mode| CreateRequest {
        path: path.into(),
        data: None,
        acl: OPEN_ACL,
        mode,
    };
    let ops = [
        Request::Create(record("/plain", CreateMode::Persistent)),
        Request::Create2(record("/two", CreateMode::Persistent)),
        Request::CreateContainer(record("/container", CreateMode::Container)),
        Request::CreateTtl(record("/ttl", CreateMode::Ttl), 100_000),
    ];
    let raw = MultiOps::encode_ops(&ops);
    let (header, body) = server.call(one, &Request::Multi(MultiOps::from_encoded(&raw).unwrap()));
    assert_eq!(
        (header.err, results(&body)),
        (Code::OK, vec![1, 15, 15, 15])
    );
}

#[test]
fn null_data_and_a_write_behind_it_share_a_zxid() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let null = Request::Create(CreateRequest {
        path: "/broker".into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::Ephemeral,
    });
    let raw = MultiOps::encode_ops(&[
        null,
        Request::SetData {
            path: "/broker".into(),
            data: None,
            version: -1,
        },
    ]);
    let (header, body) = server.call(one, &Request::Multi(MultiOps::from_encoded(&raw).unwrap()));
    let stat = Stat::decode(&mut JuteReader::new(&body[9 + 4 + 7 + 9..])).unwrap();
    assert_eq!(
        (stat.czxid, stat.mzxid, stat.version, stat.data_length),
        (header.zxid, header.zxid, 1, 0)
    );
    let (_, body) = server.call(one, &get("/broker", false));
    assert_eq!(JuteReader::new(&body).buffer(), Ok(None));
}

#[test]
fn empty_values_are_not_encoded_as_null() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let empty = CreateRequest {
        path: "/leaf".into(),
        data: Some(b""),
        acl: OPEN_ACL,
        mode: CreateMode::Persistent,
    };
    server.call(one, &Request::Create(empty));
    for request in [
        get("/leaf", false),
        Request::GetChildren {
            path: "/leaf".into(),
            watch: false,
        },
        Request::GetChildren2 {
            path: "/leaf".into(),
            watch: false,
        },
        Request::GetEphemerals { prefix: "/".into() },
        Request::Sync { path: "".into() },
    ] {
        let (header, body) = server.call(one, &request);
        assert_eq!(
            (header.err, &body[..4]),
            (Code::OK, &[0; 4][..]),
            "{request:?}"
        );
    }
}

#[test]
fn set_acl_changes_no_zxid_and_fires_no_watch() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    server.call(one, &create("/acl"));
    server.call(two, &get("/acl", true));
    server.call(
        two,
        &Request::AddWatch {
            path: "/acl".into(),
            mode: 1,
        },
    );
    let stat = |server: &mut SoloServer| {
        let (_, body) = server.call(
            one,
            &Request::Exists {
                path: "/acl".into(),
                watch: false,
            },
        );
        Stat::decode(&mut JuteReader::new(&body)).unwrap()
    };
    let before = stat(&mut server);
    assert_eq!(
        server.err(
            one,
            &Request::SetAcl {
                path: "/acl".into(),
                acl: OPEN_ACL,
                version: 0
            }
        ),
        Code::OK
    );
    assert_eq!(
        stat(&mut server),
        Stat {
            aversion: before.aversion + 1,
            ..before
        }
    );
    assert_eq!(server.frames(two).len(), 0);
}

#[test]
fn a_time_to_live_belongs_to_its_opcode_and_flag() {
    use CreateMode::{Persistent, PersistentSequential, Ttl, TtlSequential};
    let mut server = SoloServer::new();
    let one = server.session(0);
    let record = |mode| CreateRequest {
        path: "/t".into(),
        data: None,
        acl: OPEN_ACL,
        mode,
    };
    for (mode, ttl_ms) in [
        (Persistent, -1),
        (Persistent, 100),
        (PersistentSequential, -1),
        (Ttl, 0),
        (Ttl, -1),
        (TtlSequential, 1 << 40),
    ] {
        assert_eq!(
            server.err(one, &Request::CreateTtl(record(mode), ttl_ms)),
            Code::BAD_ARGUMENTS,
            "{mode:?} {ttl_ms}"
        );
    }
    assert_eq!(
        server.err(one, &Request::Create(record(Ttl))),
        Code::BAD_ARGUMENTS
    );
    assert_eq!(
        server.err(one, &Request::CreateContainer(record(TtlSequential))),
        Code::BAD_ARGUMENTS
    );
    assert_eq!(server.err(one, &get("/t", false)), Code::NO_NODE);
}

/// Returns a state that contains a TTL node.
fn with_ttl_node() -> TreeState {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let record = CreateRequest {
        path: "/t".into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::Ttl,
    };
    assert_eq!(server.err(one, &Request::CreateTtl(record, 2500)), Code::OK);
    assert_eq!(server.err(one, &Request::CloseSession), Code::OK);
    loaded(&snapshot(server.pipeline.tree().view().clone()))
}

#[test]
fn ttl_nodes_survive_disabling_extended_types() {
    let prepare = PrepareConfig {
        extended_types_enabled: false,
        ..PrepareConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        prepare,
        state: with_ttl_node,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    assert_eq!(
        server.err(one, &create("/t/child")),
        Code::OK,
        "a TTL node is not ephemeral"
    );
    let record = |path: &'static str| CreateRequest {
        path: path.into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::Ttl,
    };
    assert_eq!(
        server.err(one, &Request::CreateTtl(record("/new"), 100)),
        Code::UNIMPLEMENTED
    );
    assert_eq!(
        server.err(one, &delete("/t/child")),
        Code::OK,
        "the connection is still open"
    );
    assert_eq!(server.err(one, &get("/t", false)), Code::OK);
}

#[test]
fn a_ttl_node_in_use_is_not_deleted() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let record = CreateRequest {
        path: "/t".into(),
        data: None,
        acl: OPEN_ACL,
        mode: CreateMode::Ttl,
    };
    server.call(one, &Request::CreateTtl(record, 1500));
    // A write is in flight when the node becomes due.
    server.send(one, 7, &set("/t", 0));
    server.pass(2000);
    server.prepare();
    server.settle();
    assert_eq!(server.frames(one)[0].0.err, Code::OK);
    assert_eq!(server.err(one, &get("/t", false)), Code::OK);
}

#[test]
fn an_unused_container_is_deleted_if_configured() {
    for (never_used_ms, expected) in [(0, Code::OK), (1500, Code::NO_NODE)] {
        let reap = ReapConfig {
            interval_ms: 1000,
            never_used_ms,
            ..ReapConfig::default()
        };
        let mut server = SoloServer::with(ScenarioSetup {
            reap,
            ..ScenarioSetup::default()
        });
        let one = server.session(0);
        server.call(
            one,
            &Request::CreateContainer(CreateRequest {
                path: "/c".into(),
                data: None,
                acl: OPEN_ACL,
                mode: CreateMode::Container,
            }),
        );
        server.wait(1000);
        assert_eq!(server.err(one, &get("/c", false)), Code::OK);
        server.wait(1000);
        assert_eq!(
            server.err(one, &get("/c", false)),
            expected,
            "{never_used_ms}"
        );
    }
}

#[test]
fn a_client_of_another_ensemble_is_closed_without_a_response() {
    let mut shard_config = ShardConfig::default();
    shard_config.auth.schemes.ensembles = vec!["here".into()];
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let client = server.session(0);
    let ask = |name: &'static [u8]| Request::Auth {
        scheme: "ensemble".into(),
        credentials: Some(name),
    };
    assert_eq!(
        (
            server.err(client, &ask(b"here")),
            server.err(client, &ask(b""))
        ),
        (Code::OK, Code::OK)
    );
    assert_eq!(server.err(client, &ask(b"here")), Code::OK);
    assert_eq!(server.shards[0].report().counters.ensemble_auth_fail, 0);
    server.send(client, 1, &ask(b"there"));
    server.settle();
    assert!(server.frames(client).is_empty() && server.is_closed(client));
    let counters = server.shards[0].report().counters;
    assert_eq!(counters.ensemble_auth_success, 2);
    assert_eq!(counters.ensemble_auth_fail, 1);
    assert_eq!(counters.ensemble_auth_skip, 1);
}

#[test]
fn the_super_user_has_two_identities() {
    let digest = falconer_core::acl::digest_id(falconer_auth::digest::DEFAULT, b"super:secret");
    let mut shard_config = ShardConfig::default();
    shard_config.auth.super_digest = Some(digest);
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    let two = server.session(0);
    for (client, credentials) in [
        (one, &b"super:secret"[..]),
        (two, "j\u{1f600}:pw".as_bytes()),
    ] {
        server.call(
            client,
            &Request::Auth {
                scheme: "digest".into(),
                credentials: Some(credentials),
            },
        );
    }
    let closed = AclList::from_encoded(b"\0\0\0\x01\0\0\0\x1f\0\0\0\x04auth\0\0\0\0").unwrap();
    server.call(
        two,
        &Request::Create(CreateRequest {
            path: "/mine".into(),
            data: None,
            acl: closed,
            mode: CreateMode::Persistent,
        }),
    );
    assert_eq!(server.err(one, &set("/mine", 0)), Code::OK);
    let names = |server: &mut SoloServer, client| {
        let (_, body) = server.call(client, &Request::WhoAmI);
        let mut reader = JuteReader::new(&body);
        (0..reader.i32().unwrap())
            .map(|_| format!("{} {}", reader.utf8().unwrap(), reader.utf8().unwrap()))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        names(&mut server, one),
        ["ip 127.0.0.1", "super ", "digest super"]
    );
    assert_eq!(
        names(&mut server, two),
        ["ip 127.0.0.1", "digest j\u{1f600}"],
        "proper UTF-8, four bytes"
    );
}

#[test]
fn watches_are_removed_by_their_kind() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create("/p"));
    server.call(
        one,
        &Request::AddWatch {
            path: "/p".into(),
            mode: 0,
        },
    );
    server.call(one, &get("/p", true));
    let children = 1;
    let data = 2;
    let persistent = 4;
    let recursive = 5;
    let check = |kind| Request::CheckWatches {
        path: "/p".into(),
        kind,
    };
    let remove = |kind| Request::RemoveWatches {
        path: "/p".into(),
        kind,
    };
    assert_eq!(server.err(one, &remove(recursive)), Code::NO_WATCHER);
    assert_eq!(server.err(one, &remove(persistent)), Code::OK);
    assert_eq!(
        server.err(one, &check(children)),
        Code::NO_WATCHER,
        "the watch was in both tables"
    );
    assert_eq!(
        server.err(one, &check(data)),
        Code::OK,
        "the one-shot watch is separate"
    );
    assert_eq!(server.err(one, &remove(data)), Code::OK);
    assert_eq!(server.err(one, &remove(3)), Code::NO_WATCHER);
    server.call(one, &set("/p", -1));
    assert_eq!(server.frames(one).len(), 0);
}

#[test]
fn restored_persistent_watches_report_no_missed_events() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    server.call(one, &create("/p"));
    let list = |paths: &[&str]| {
        let mut raw = (paths.len() as i32).to_be_bytes().to_vec();
        for path in paths {
            falconer_wire::jute::write_string(&mut raw, path);
        }
        raw
    };
    let both = list(&["/p", "/none"]);
    let none = list(&[]);
    let mut body = 0i64.to_be_bytes().to_vec();
    for raw in &[&none, &none, &none, &both, &both] {
        body.extend_from_slice(raw);
    }
    let request = Request::decode(falconer_wire::request::opcode::SET_WATCHES2, &body).unwrap();
    server.send(two, -8, &request);
    server.settle();
    let frames = server.frames(two);
    assert_eq!(
        (frames.len(), frames[0].0.xid, frames[0].0.err),
        (1, -8, Code::OK)
    );
    server.call(one, &set("/p", -1));
    server.call(one, &create("/none"));
    let expected = [
        event_of(event::NODE_DATA_CHANGED, "/p"),
        event_of(event::NODE_CREATED, "/none"),
    ];
    assert_eq!(
        events(&server.frames(two)),
        expected,
        "once, though two of them match"
    );
}

fn set_to<'a>(path: &'a str, data: &'a [u8]) -> Request<'a> {
    Request::SetData {
        path: path.into(),
        data: Some(data),
        version: -1,
    }
}

/// The view advances once per batch, and within a batch only where a pending read would observe the
/// difference.
#[test]
fn a_read_between_two_writes_of_one_batch_sees_the_first_only() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    server.call(one, &create("/a"));
    for round in 0..3 {
        server.send(one, round * 10, &set_to("/a", b"first"));
        server.send(one, round * 10 + 1, &get("/a", true));
        server.send(two, round * 10, &set_to("/a", b"second"));
        server.send(one, round * 10 + 2, &set_to("/a", b"third"));
        server.send(one, round * 10 + 3, &get("/a", false));
        server.settle();
        assert_eq!(
            server.batches().last().unwrap().header().count,
            if round == 0 { 4 } else { 3 },
            "one batch has all writes and the client's identity"
        );
        let frames = server.frames(one);
        let data = |xid: i32| {
            let at = frames.iter().position(|f| f.0.xid == xid).unwrap();
            (
                at,
                JuteReader::new(&frames[at].1)
                    .buffer()
                    .unwrap()
                    .unwrap()
                    .to_vec(),
            )
        };
        // Shard 0 is read first, so the other client's write is the last of the three.
        let (first, before) = data(round * 10 + 1);
        let (last, behind) = data(round * 10 + 3);
        assert_eq!((&before[..], &behind[..]), (&b"first"[..], &b"second"[..]));
        assert_eq!(
            events(&frames),
            [event_of(event::NODE_DATA_CHANGED, "/a")],
            "the watch was set before the second write"
        );
        let told = frames.iter().position(|f| f.0.xid == -1).unwrap();
        assert!(first < told && told < last);
        assert!(
            frames.windows(2).all(|w| w[0].0.zxid <= w[1].0.zxid),
            "zxids never go back"
        );
        server.frames(two);
    }
}

/// A sync response has no transaction, and can be due in the middle of a batch.
#[test]
fn a_sync_behind_a_read_waits_for_it() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create("/a"));
    let read = || get("/a", false);
    let sync = Request::Sync { path: "/a".into() };
    let requests = [
        set_to("/a", b"first"),
        read(),
        sync,
        read(),
        set_to("/a", b"second"),
        read(),
    ];
    for (xid, request) in (1..).zip(&requests) {
        server.send(one, xid, request);
    }
    server.settle();
    assert_eq!(
        server.batches().last().unwrap().header().count,
        2,
        "one batch has both writes"
    );
    let frames = server.frames(one);
    assert_eq!(
        frames
            .iter()
            .map(|f| (f.0.xid, f.0.err))
            .collect::<Vec<_>>(),
        [1, 2, 3, 4, 5, 6].map(|xid| (xid, Code::OK))
    );
    let data = [1, 3, 5].map(|at| {
        JuteReader::new(&frames[at].1)
            .buffer()
            .unwrap()
            .unwrap()
            .to_vec()
    });
    assert_eq!(data, [&b"first"[..], b"first", b"second"]);
}

/// The `TreeState` applies a batch when it commits; a shard applies it later.
#[test]
fn a_watch_set_before_its_shard_applies_a_batch_fires() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    for request in [
        create("/w"),
        create("/t"),
        create("/t/x"),
        create_as("/e", CreateMode::Ephemeral),
    ] {
        assert_eq!(server.err(one, &request), Code::OK);
    }
    server.send(one, 5, &set_to("/w", b"later"));
    server.send(
        one,
        6,
        &Request::Extension(ExtensionRequest::RemoveRecursive {
            path: "/t".into(),
            nodes_max: 100,
        }),
    );
    server.send(one, 7, &Request::CloseSession);
    server.prepare();
    server.publish();
    for (xid, path) in (10..).zip(["/w", "/t/x", "/e"]) {
        server.send(two, xid, &get(path, true));
    }
    server.act();
    let frames = server.frames(two);
    assert_eq!(
        frames.iter().map(|f| f.0.err).collect::<Vec<_>>(),
        [Code::OK; 3]
    );
    assert_eq!(JuteReader::new(&frames[0].1).buffer(), Ok(Some(&b"d"[..])));
    server.apply(1);
    server.act();
    let told = [
        event_of(event::NODE_DATA_CHANGED, "/w"),
        event_of(event::NODE_DELETED, "/t/x"),
        event_of(event::NODE_DELETED, "/e"),
    ];
    assert_eq!(events(&server.frames(two)), told);
}

/// A long child list is encoded once for all clients that request it.
#[test]
fn a_cached_child_list_is_never_stale() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(0);
    server.call(one, &create("/s"));
    let names: Vec<String> = (0..100).map(|n| format!("/s/instance-{n:05}")).collect();
    for name in &names {
        server.call(one, &create(name));
    }
    let list = |server: &mut SoloServer, client| {
        let (_, body) = server.call(
            client,
            &Request::GetChildren2 {
                path: "/s".into(),
                watch: false,
            },
        );
        let mut reader = JuteReader::new(&body);
        let count = reader.vector(4).unwrap().unwrap();
        let last = (0..count).map(|_| reader.utf8().unwrap().to_owned()).max();
        (count, last, Stat::decode(&mut reader).unwrap().num_children)
    };
    assert_eq!(
        list(&mut server, one),
        (100, Some("instance-00099".into()), 100)
    );
    assert_eq!(list(&mut server, two), list(&mut server, one));
    server.call(one, &delete("/s/instance-00099"));
    assert_eq!(
        list(&mut server, two),
        (99, Some("instance-00098".into()), 99)
    );
    server.call(one, &create("/s/instance-00100"));
    assert_eq!(
        list(&mut server, two),
        (100, Some("instance-00100".into()), 100)
    );
}
