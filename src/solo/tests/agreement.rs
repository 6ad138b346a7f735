//! Regression tests for byte-level differences found by differential testing against ZooKeeper. See
//! also traps.rs.

use super::*;
use falconer_core::acl::identities::Identities;
use falconer_core::prepare::{Preparer, Requester};
use falconer_wire::record::event;
use falconer_wire::request::opcode;

/// Returns the type and code of each result in a multi response.
fn results(server: &mut SoloServer, client: SoloClient, ops: &[Request<'_>]) -> Vec<(i32, i32)> {
    let raw = MultiOps::encode_ops(ops);
    let (header, body) = server.call(
        client,
        &Request::Multi(MultiOps::from_encoded(&raw).unwrap()),
    );
    assert_eq!(header.err, Code::OK);
    let mut reader = JuteReader::new(&body);
    let mut found = Vec::new();
    loop {
        let kind = reader.i32().unwrap();
        let done = reader.bool().unwrap();
        let err = reader.i32().unwrap();
        if done {
            assert!(reader.rest().is_empty());
            return found;
        }
        found.push((kind, err));
        match kind {
            opcode::CREATE => drop(reader.utf8().unwrap()),
            opcode::CREATE2 => {
                reader.utf8().unwrap();
                Stat::decode(&mut reader).unwrap();
            }
            -1 => assert_eq!(reader.i32(), Ok(err)),
            other => panic!("unexpected result type {other}"),
        }
    }
}

fn plain(path: &str, mode: CreateMode) -> CreateRequest<'_> {
    CreateRequest {
        path: path.into(),
        data: None,
        acl: OPEN_ACL,
        mode,
    }
}

#[test]
fn in_a_multi_only_container_and_ttl_flags_change_the_opcode() {
    use CreateMode::{Container, EphemeralSequential, Persistent};
    let mut server = SoloServer::new();
    let one = server.session(0);
    let ops = [
        Request::CreateContainer(plain("/container-", EphemeralSequential)),
        Request::CreateContainer(plain("/c", Persistent)),
        Request::Create(plain("/flag", Container)),
        Request::Create2(plain("/flag2", Container)),
        Request::CreateTtl(plain("/ttl", Persistent), 7),
        Request::CreateTtl(plain("/ttl-flag", Container), 7),
        Request::Create2(plain("/two", Persistent)),
        Request::Create(plain("/one", Persistent)),
    ];
    let kinds: Vec<i32> = results(&mut server, one, &ops)
        .iter()
        .map(|result| result.0)
        .collect();
    let create = opcode::CREATE;
    let create2 = opcode::CREATE2;
    assert_eq!(
        kinds,
        [
            create2, create2, create2, create2, create, create2, create2, create
        ]
    );
    // Those that are containers are deleted after their last child.
    let containers = [
        "/container-0000000000",
        "/c",
        "/flag",
        "/flag2",
        "/ttl-flag",
    ];
    for path in containers.iter().chain(&["/ttl", "/two"]) {
        let child = format!("{path}/x");
        assert_eq!(
            (
                server.err(one, &create_of(&child)),
                server.err(one, &delete(&child))
            ),
            (Code::OK, Code::OK)
        );
    }
    server.wait(1000);
    for path in containers {
        assert_eq!(server.err(one, &get(path, false)), Code::NO_NODE, "{path}");
    }
    assert_eq!(
        (
            server.err(one, &get("/ttl", false)),
            server.err(one, &get("/two", false))
        ),
        (Code::OK, Code::OK)
    );
}

fn create_of(path: &str) -> Request<'_> {
    Request::Create(plain(path, CreateMode::Persistent))
}

#[test]
fn the_empty_path_counts_the_root_as_a_descendant() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let mut count = |path: &str| {
        let (_, body) = server.call(one, &Request::GetAllChildrenNumber { path: path.into() });
        JuteReader::new(&body).i32().unwrap()
    };
    assert_eq!((count("/"), count("")), (3, 4));
}

#[test]
fn a_prefix_of_javas_white_space_names_all_ephemerals() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create_as("/e", CreateMode::Ephemeral));
    let mut count = |prefix: &str| {
        let (_, body) = server.call(
            one,
            &Request::GetEphemerals {
                prefix: prefix.into(),
            },
        );
        JuteReader::new(&body).i32().unwrap()
    };
    for (prefix, found) in [
        ("\0", 1),
        (" / \x1f", 1),
        (" /e", 0),
        ("\u{a0}", 0),
        ("\u{3000}/", 0),
    ] {
        assert_eq!(count(prefix), found, "{prefix:?}");
    }
}

#[test]
fn a_recursive_watch_of_the_empty_path_never_fires() {
    let mut server = SoloServer::new();
    let writer = server.session(0);
    let watcher = server.session(1);
    for path in ["", "/"] {
        assert_eq!(
            server.err(
                watcher,
                &Request::AddWatch {
                    path: path.into(),
                    mode: 1
                }
            ),
            Code::OK
        );
    }
    assert_eq!(
        server.err(
            watcher,
            &Request::RemoveWatches {
                path: "/".into(),
                kind: 5
            }
        ),
        Code::OK
    );
    for request in [create("/a"), set("/a", 0), delete("/a")] {
        assert_eq!(server.err(writer, &request), Code::OK);
    }
    assert_eq!(server.frames(watcher).len(), 0);
    assert_eq!(
        server.err(
            watcher,
            &Request::CheckWatches {
                path: "".into(),
                kind: 5
            }
        ),
        Code::OK
    );
    // A recursive watch on "/" does fire.
    server.call(
        watcher,
        &Request::AddWatch {
            path: "/".into(),
            mode: 1,
        },
    );
    server.call(writer, &create("/a"));
    assert_eq!(
        JuteReader::new(&server.frames(watcher)[0].1).i32(),
        Ok(event::NODE_CREATED)
    );
}

#[test]
fn a_negative_length_is_null_only_if_it_is_minus_one() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let mut err = |op: i32, record: &[&[u8]]| {
        let mut frame = Vec::new();
        frame.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 1]);
        frame.extend_from_slice(&op.to_be_bytes());
        for part in record {
            frame.extend_from_slice(part);
        }
        let len = (frame.len() as i32 - 4).to_be_bytes();
        frame[..4].copy_from_slice(&len);
        server.shards[one.shard].receive(one.conn, &frame);
        server.settle();
        server.frames(one)[0].0.err
    };
    const NULL: &[u8] = &(-1i32).to_be_bytes();
    const BELOW: &[u8] = &(-2i32).to_be_bytes();
    const ROOT: &[u8] = b"\0\0\0\x01/";
    for op in [opcode::SET_DATA, opcode::SET_ACL] {
        assert_eq!(
            err(op, &[NULL, NULL, NULL]),
            Code::BAD_ARGUMENTS,
            "null is a bad path"
        );
        assert_eq!(err(op, &[BELOW, NULL, NULL]), Code::MARSHALLING_ERROR);
    }
    let begin: &[u8] = b"\0\0\0\x05\0\xff\xff\xff\xff";
    let end: &[u8] = b"\xff\xff\xff\xff\x01\xff\xff\xff\xff";
    assert_eq!(
        err(opcode::MULTI, &[begin, ROOT, NULL, NULL, end]),
        Code::OK
    );
    assert_eq!(
        err(opcode::MULTI, &[begin, NULL, NULL, NULL, end]),
        Code::MARSHALLING_ERROR,
        "in a multi, null fails the whole request"
    );
    assert_eq!(err(opcode::SET_DATA, &[ROOT, NULL, NULL]), Code::OK);
    assert_eq!(
        err(opcode::SET_DATA, &[ROOT, BELOW, NULL]),
        Code::MARSHALLING_ERROR
    );
    // A list with a negative count is empty. Only null is rejected, and only where a list is
    // required.
    assert_eq!(
        err(opcode::SET_ACL, &[ROOT, BELOW, NULL]),
        Code::INVALID_ACL
    );
    let zxid: &[u8] = &[0; 8];
    assert_eq!(
        err(opcode::SET_WATCHES, &[zxid, BELOW, BELOW, BELOW]),
        Code::OK
    );
    assert_eq!(
        err(opcode::SET_WATCHES, &[zxid, BELOW, NULL, BELOW]),
        Code::MARSHALLING_ERROR
    );
}

#[test]
fn with_ttl_nodes_disabled_only_their_flags_are_unimplemented() {
    use CreateMode::{Persistent, Ttl, TtlSequential, Unknown};
    let state = TreeState::new(false);
    let anonymous = Identities::default();
    let requester = Requester::new(1, &anonymous, 0, false);
    let refused = |mode, ttl_ms| {
        Preparer::default()
            .change(
                &requester.context(&state),
                &Request::CreateTtl(plain("/t", mode), ttl_ms),
                &mut { falconer_tree::PathPlan::NONE },
            )
            .err()
    };
    assert_eq!(
        (refused(Ttl, 1000), refused(TtlSequential, 0)),
        (Some(Code::UNIMPLEMENTED), Some(Code::UNIMPLEMENTED))
    );
    assert_eq!(
        (refused(Persistent, 1000), refused(Unknown(7), 1000)),
        (Some(Code::BAD_ARGUMENTS), Some(Code::BAD_ARGUMENTS))
    );
}
