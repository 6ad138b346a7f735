//! Tests of per-shard limits: a client that exceeds one is rejected or closed, and other clients
//! are unaffected. They check the server's byte counts, not process memory.

use super::*;
use falconer_core::shard::bounds::ShardLimits;
use falconer_wire::jute::write_string;
use falconer_wire::limits::{EVENT_BYTES_MAX, GATHERED_BYTES_MAX};
use falconer_wire::request::{AclList, opcode};
use falconer_wire::response::Response;

/// Simulates a blocked socket: the client's output is taken but never reported as sent.
fn stop_reading(server: &mut SoloServer, client: SoloClient) {
    server.send(client, -2, &Request::Ping);
    assert!(
        !server.shards[client.shard]
            .take_output(client.conn)
            .is_empty()
    );
    while server.shards[client.shard].next_action().is_some() {}
}

#[test]
fn a_watcher_that_does_not_read_is_closed() {
    let mut server = SoloServer::new();
    let writer = server.session(0);
    let slow_reader = server.session(1);
    server.call(
        slow_reader,
        &Request::AddWatch {
            path: "/".into(),
            mode: 1,
        },
    );
    let name = format!("/{}", "n".repeat(100_000));
    server.call(writer, &create(&name));
    stop_reading(&mut server, slow_reader);
    let mut writes = 0;
    while !server.is_closed(slow_reader) && writes < 1000 {
        server.call(writer, &set(&name, -1));
        writes += 1;
    }
    assert!(
        server.is_closed(slow_reader),
        "unread events must not grow without limit"
    );
    assert_eq!(writes, EVENT_BYTES_MAX / (100_000 + 33) + 1);
    assert_eq!(server.err(writer, &get(&name, false)), Code::OK);
}

#[test]
fn identities_per_connection_are_limited() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let credentials = vec![b'u'; 10_000];
    let auth = |n: u8| -> Vec<u8> { [&[n], &credentials[..], b":p"].concat() };
    let mut accepted = 0;
    for n in 0..20 {
        if server.is_closed(one) {
            break;
        }
        let added = server.err(
            one,
            &Request::Auth {
                scheme: "digest".into(),
                credentials: Some(&auth(n)),
            },
        );
        accepted += u8::from(added == Code::OK);
    }
    assert_eq!((accepted, server.is_closed(one)), (6, true));
}

#[test]
fn a_multi_above_the_transaction_size_is_rejected() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    for n in 0..6u8 {
        let credentials = [&[n], &[b'u'; 9000][..], b":p"].concat();
        server.call(
            one,
            &Request::Auth {
                scheme: "digest".into(),
                credentials: Some(&credentials),
            },
        );
    }
    let mut acl = vec![0, 0, 0, 10];
    for perms in 1..=10u8 {
        acl.extend_from_slice(&[0, 0, 0, perms]);
        for text in &["auth", ""] {
            write_string(&mut acl, text);
        }
    }
    let acl = AclList::from_encoded(&acl).unwrap();
    let paths: Vec<String> = (0..40).map(|n| format!("/n{n}")).collect();
    let ops: Vec<_> = paths
        .iter()
        .map(|p| {
            Request::Create(CreateRequest {
                path: p.as_str().into(),
                data: None,
                acl,
                mode: CreateMode::Persistent,
            })
        })
        .collect();
    let raw = MultiOps::encode_ops(&ops);
    let (header, body) = server.call(one, &Request::Multi(MultiOps::from_encoded(&raw).unwrap()));
    let mut reader = JuteReader::new(&body);
    let codes: Vec<Code> = (0..40)
        .map(|_| {
            (
                reader.i32(),
                reader.bool(),
                reader.i32(),
                Code(reader.i32().unwrap()),
            )
                .3
        })
        .collect();
    assert_eq!(
        (
            header.err,
            codes[0],
            codes.contains(&Code::BAD_ARGUMENTS),
            codes[39]
        ),
        (Code::OK, Code::OK, true, Code::RUNTIME_INCONSISTENCY)
    );
    assert_eq!(server.err(one, &create("/n0")), Code::OK);
}

/// Returns a server with these shard limits and otherwise default settings.
fn bounded(bounds: ShardLimits) -> SoloServer {
    SoloServer::with(ScenarioSetup {
        shard_config: ShardConfig {
            bounds,
            ..ShardConfig::default()
        },
        ..ScenarioSetup::default()
    })
}

/// Returns an incomplete setWatches frame of the given size.
fn partial_frame(bytes: usize, sent: usize) -> Vec<u8> {
    let mut frame = (bytes as i32).to_be_bytes().to_vec();
    frame.extend_from_slice(&[0xff, 0xff, 0xff, 0xf8, 0, 0, 0, opcode::SET_WATCHES as u8]);
    frame.resize(sent, 0);
    frame
}

#[test]
fn partial_requests_share_a_budget() {
    let mut server = bounded(ShardLimits {
        unparsed_bytes_max: 300_000,
        ..ShardLimits::default()
    });
    let clients = [0, 0, 0].map(|shard| server.session(shard));
    let elsewhere = server.session(1);
    let closed = |server: &SoloServer| {
        clients
            .into_iter()
            .filter(|client| server.is_closed(*client))
            .collect::<Vec<_>>()
    };
    for client in [clients[0], clients[1], elsewhere] {
        server.shards[client.shard].receive(client.conn, &partial_frame(1 << 20, 140_000));
    }
    server.act();
    assert_eq!(
        (server.shards[0].report().unparsed_bytes, closed(&server)),
        (280_000, vec![])
    );
    // A small partial request is always allowed, as is any complete one.
    server.shards[0].receive(clients[2].conn, &partial_frame(1 << 20, 40_000)[..40_000]);
    server.act();
    assert_eq!(
        (server.shards[0].report().unparsed_bytes, closed(&server)),
        (320_000, vec![])
    );
    // A client that continues a long request is closed; the others are unaffected.
    server.shards[0].receive(clients[1].conn, &[0; 1000]);
    server.act();
    assert_eq!(closed(&server), [clients[1]]);
    assert_eq!(
        (
            server.shards[0].report().unparsed_bytes,
            server.shards[0].report().counters.partial_requests_closed
        ),
        (180_000, 1)
    );
    server.shards[0].receive(clients[0].conn, &vec![0; (1 << 20) + 4 - 140_000]);
    server.settle();
    assert_eq!(server.frames(clients[0])[0].0.xid, -8);
    assert_eq!(server.shards[0].report().unparsed_bytes, 40_000);
    server.shards[0].closed(clients[2].conn);
    assert_eq!(
        (
            server.shards[0].report().unparsed_bytes,
            server.shards[1].report().unparsed_bytes
        ),
        (0, 140_000)
    );
}

#[test]
fn a_long_request_is_received_to_its_end() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let whole = partial_frame(10 << 20, 4 + (10 << 20));
    for piece in whole.chunks(100_000) {
        server.shards[0].receive(one.conn, piece);
        while let Some(action) = server.shards[0].next_action() {
            assert!(
                !matches!(action, ShardAction::Pause(_)),
                "a paused partial request could never complete"
            );
        }
    }
    assert!(!server.shards[0].take_output(one.conn).is_empty());
    assert_eq!(server.shards[0].report().unparsed_bytes, 0);
}

#[test]
fn a_request_that_began_while_others_waited_is_received_to_its_end() {
    let mut server = bounded(ShardLimits {
        requests_per_connection_max: 2,
        ..ShardLimits::default()
    });
    let one = server.session(0);
    for n in 0..3 {
        server.send(one, n, &create(&format!("/n{n}")));
    }
    let large = vec![b'x'; 900_000];
    let mut frame = Vec::new();
    Request::SetData {
        path: "/n0".into(),
        data: Some(&large),
        version: -1,
    }
    .encode_frame(3, &mut frame);
    let (first, rest) = frame.split_at(800_000);
    server.shards[0].receive(one.conn, first);
    assert_eq!(
        server.shards[0].next_action(),
        Some(ShardAction::Pause(one.conn))
    );
    assert_eq!(server.shards[0].report().counters.receive_pauses, 1);
    server.prepare();
    server.commit();
    assert!(
        std::iter::from_fn(|| server.shards[0].next_action())
            .any(|action| action == ShardAction::Resume(one.conn))
    );
    server.shards[0].receive(one.conn, rest);
    let answered = server.shards[0].take_output(one.conn);
    server.shards[0].sent(one.conn, answered);
    server.settle();
    assert_eq!(server.frames(one).last().unwrap().0.xid, 3);
}

#[test]
fn unread_output_shares_a_budget() {
    let mut server = bounded(ShardLimits {
        queued_bytes_max: 500_000,
        ..ShardLimits::default()
    });
    let writer = server.session(0);
    let data = vec![b'x'; 100_000];
    server.call(
        writer,
        &Request::Create(CreateRequest {
            path: "/large".into(),
            data: Some(&data),
            acl: OPEN_ACL,
            mode: CreateMode::Persistent,
        }),
    );
    let slow_reader = [server.session(0), server.session(0)];
    for client in slow_reader {
        stop_reading(&mut server, client);
        for n in 0..10 {
            server.send(client, n, &get("/large", false));
        }
    }
    let queued = |server: &SoloServer| server.shards[0].report().queued_bytes;
    // The first client gets responses until the total limit is reached; the second is limited to
    // its small budget.
    assert_eq!(queued(&server) / 100_000, 5);
    assert_eq!(
        server.err(writer, &get("/none", false)),
        Code::NO_NODE,
        "small responses are always admitted"
    );
    for client in slow_reader {
        server.shards[0].closed(client.conn);
    }
    assert_eq!(queued(&server), 0);
}

#[test]
fn slow_watchers_are_closed_earlier_under_memory_pressure() {
    let mut server = bounded(ShardLimits {
        queued_bytes_max: 1_000_000,
        ..ShardLimits::default()
    });
    let writer = server.session(0);
    let name = format!("/{}", "n".repeat(20_000));
    let slow_reader = [server.session(0), server.session(0)];
    for client in slow_reader {
        server.call(
            client,
            &Request::AddWatch {
                path: "/".into(),
                mode: 1,
            },
        );
        stop_reading(&mut server, client);
    }
    for _ in 0..60 {
        server.call(writer, &create(&name));
        server.call(writer, &delete(&name));
    }
    let stats = server.shards[0].report();
    assert!(
        stats.counters.watchers_closed == 2 && stats.queued_bytes < 1_200_000,
        "{stats:?}"
    );
}

#[test]
fn total_sessions_are_limited() {
    let mut server = bounded(ShardLimits {
        sessions_max: 2,
        ..ShardLimits::default()
    });
    let one = server.session(0);
    let _ = server.session(1);
    let late = server.open(0);
    let mut frame = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: 5000,
        session: 0,
        password: &[0; 16],
        read_only: None,
    }
    .encode(&mut frame);
    server.shards[0].receive(late.conn, &frame);
    server.settle();
    assert!(server.is_closed(late) && server.frames(late).is_empty());
    assert_eq!(server.shards[0].report().counters.sessions_refused, 1);
    server.call(one, &Request::CloseSession);
    server.session(0);
}

#[test]
fn watches_are_limited() {
    let mut server = bounded(ShardLimits {
        watches_per_connection_max: 3,
        watches_max: 5,
        ..ShardLimits::default()
    });
    let [one, two, three] = [(); 3].map(|()| server.session(0));
    let watch = |path: &str| Request::Exists {
        path: path.to_owned().into(),
        watch: true,
    };
    let errs = |server: &mut SoloServer, client, paths: &[&str]| {
        paths
            .iter()
            .map(|p| server.err(client, &watch(p)))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        errs(&mut server, one, &["/a", "/b", "/c"]),
        [Code::NO_NODE; 3]
    );
    assert_eq!(errs(&mut server, one, &["/d"]), [Code::SYSTEM_ERROR]);
    assert_eq!(errs(&mut server, two, &["/a", "/b"]), [Code::NO_NODE; 2]);
    let long = "/l".repeat(40_000);
    assert_eq!(
        errs(&mut server, three, &["/a", &long]),
        [Code::NO_NODE, Code::SYSTEM_ERROR],
        "every connection may have a few watches"
    );
    assert_eq!(server.shards[0].report().counters.watches_refused, 2);
    assert_eq!(server.err(one, &get("/", false)), Code::OK);
}

/// Restores watches on `count` missing nodes with paths of 1 kB, as after a reconnect.
fn restore_watches(server: &mut SoloServer, client: SoloClient, prefix: &str, count: i32) {
    let mut body = vec![0; 12];
    body.extend_from_slice(&count.to_be_bytes());
    for number in 0..count {
        write_string(&mut body, &format!("/{prefix}{number:0998}"));
    }
    body.extend_from_slice(&[0; 4]);
    server.send(
        client,
        -8,
        &Request::decode(opcode::SET_WATCHES, &body).unwrap(),
    );
    server.settle();
}

#[test]
fn watches_are_restored_above_the_limit_or_their_session_ends() {
    let mut server = bounded(ShardLimits {
        watch_bytes_max: 200 * falconer_core::watch::watch_bytes(1000),
        ..ShardLimits::default()
    });
    let [first, second, third] = [(); 3].map(|()| server.session(0));
    restore_watches(&mut server, first, "a", 200);
    restore_watches(&mut server, second, "b", 200);
    assert_eq!(server.shards[0].watches().watch_count(), 400);
    assert_eq!(server.shards[0].state().session_count(), 3);

    restore_watches(&mut server, third, "c", 200);
    assert!(server.is_closed(third));
    assert_eq!(server.shards[0].state().session_count(), 2);
    assert_eq!(server.shards[0].watches().watch_count(), 400);
    server.shards[0].check_accounts();
}

#[test]
fn acl_length_follows_the_setting() {
    let mut shard_config = ShardConfig::default();
    shard_config.auth.acl_entries_max = 2;
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    for (entries, expected) in [(2, Code::OK), (3, Code::INVALID_ACL)] {
        let mut raw = vec![0, 0, 0, entries];
        for perms in 1..=entries {
            raw.extend_from_slice(&[0, 0, 0, perms]);
            for text in &["world", "anyone"] {
                write_string(&mut raw, text);
            }
        }
        let acl = AclList::from_encoded(&raw).unwrap();
        let request = Request::Create(CreateRequest {
            path: "/a".into(),
            data: None,
            acl,
            mode: CreateMode::PersistentSequential,
        });
        assert_eq!(server.err(one, &request), expected, "{entries}");
    }
    assert_eq!(
        server.shards[0]
            .report()
            .counters
            .writes_refused_invalid_acl,
        1
    );
}

#[test]
fn an_unfinished_handshake_times_out() {
    let shard_config = ShardConfig {
        handshake_timeout_ms: 500,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let silent = server.open(0);
    server.wait(499);
    assert!(!server.is_closed(silent));
    server.wait(1);
    assert!(server.is_closed(silent));
    assert_eq!(server.shards[0].report().counters.sessionless_expired, 1);
}

#[test]
fn a_multi_read_response_is_bounded() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let data = vec![1; 1_000_000];
    server.call(
        one,
        &Request::Create(CreateRequest {
            path: "/big".into(),
            data: Some(&data),
            acl: OPEN_ACL,
            mode: CreateMode::Persistent,
        }),
    );
    server.call(one, &create("/small"));
    let mut ops = vec![get("/big", false); 100];
    ops.push(get("/small", false));
    let raw = MultiOps::encode_ops(&ops);
    let read = Request::MultiRead(MultiOps::from_encoded(&raw).unwrap());

    let stock = server.session(0);
    server.send(stock, 1, &read);
    server.settle();
    assert!(server.frames(stock).is_empty() && server.is_closed(stock));

    server.call(one, &get("/keeper/api_version", false));
    let (header, body) = server.call(one, &read);
    let codes = codes_for_keeper(&body);
    let fit = GATHERED_BYTES_MAX / (1_000_000 + 81);
    assert_eq!((header.err, codes.len()), (Code::OK, 101));
    assert!(codes[..fit].iter().all(|code| *code == Code::OK));
    assert!(
        codes[fit..100]
            .iter()
            .all(|code| *code == Code::BAD_ARGUMENTS)
    );
    assert_eq!(codes[100], Code::OK, "a small result still fits");
}

/// Decodes a multiRead of getData as Keeper's clients get it: a failed read has no record.
fn codes_for_keeper(body: &[u8]) -> Vec<Code> {
    let mut reader = JuteReader::new(body);
    let mut codes = Vec::new();
    while reader.i32().unwrap() == opcode::GET_DATA {
        assert!(!reader.bool().unwrap());
        let code = Code(reader.i32().unwrap());
        if code == Code::OK {
            Response::decode(opcode::GET_DATA, &mut reader).unwrap();
        }
        codes.push(code);
    }
    codes
}

#[test]
fn a_tree_that_takes_too_much_memory_only_shrinks() {
    let mut server = SoloServer::with(ScenarioSetup {
        tree_bytes_max: 2 << 20,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    let path = |n: usize| format!("/n{n}");
    let data = vec![0; 100_000];
    let grow = |server: &mut SoloServer, n| {
        server.err(
            one,
            &Request::Create(CreateRequest {
                path: path(n).as_str().into(),
                data: Some(&data),
                acl: OPEN_ACL,
                mode: CreateMode::Persistent,
            }),
        )
    };
    let count = (0..100)
        .take_while(|n| grow(&mut server, *n) == Code::OK)
        .count();
    assert!(
        (15..=21).contains(&count),
        "{count} nodes of 100 kB in 2 MiB"
    );
    // What a backup pins does not count.
    let backup = server.pipeline.backup_source().unwrap();
    // A client can still create a session in order to delete nodes.
    let other = server.session(1);
    for (bytes, code) in [(100_001, Code::SYSTEM_ERROR), (100_000, Code::OK)] {
        assert_eq!(
            server.err(
                other,
                &Request::SetData {
                    path: "/n0".into(),
                    data: Some(&vec![1; bytes]),
                    version: -1
                }
            ),
            code
        );
    }
    assert_eq!(server.err(other, &get(&path(0), false)), Code::OK);
    for n in 0..5 {
        assert_eq!(server.err(other, &delete(&path(n))), Code::OK);
    }
    assert_eq!(grow(&mut server, 0), Code::OK);
    backup.snapshot(|chunk| {
        assert!(
            chunk.len() < 400_000,
            "a chunk ends with the node that fills it"
        );
        true
    });
}

#[test]
fn a_response_does_not_wait_for_a_large_watch_fanout() {
    let shard_config = ShardConfig {
        connections_per_address_max: 1000,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let many_clients: Vec<SoloClient> = (0..500).map(|_| server.session(0)).collect();
    let writer = server.session(0);
    server.call(writer, &create("/n"));
    for watcher in many_clients {
        server.call(watcher, &get("/n", true));
    }
    server.send(writer, 1, &set("/n", -1));
    server.prepare();
    server.commit();
    let mut turn = || std::iter::from_fn(|| server.shards[0].next_action()).collect::<Vec<_>>();
    let turns = [turn(), turn(), turn(), turn()];
    assert_eq!(turns[0][0], ShardAction::Flush(writer.conn));
    assert_eq!(turns.map(|actions| actions.len()), [201, 200, 100, 0]);
}
