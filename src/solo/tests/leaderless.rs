//! Tests of linearizable reads, and of clients of a server without a leader. Elections are tested
//! in `zab` and the simulator.

use super::*;
use falconer_core::handoff::message::FromSequencer;

fn strict() -> SoloServer {
    let shard_config = ShardConfig {
        linearizable_reads: true,
        ..ShardConfig::default()
    };
    SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    })
}

fn turn(server: &mut SoloServer) {
    let now_us = server.now.us;
    for shard in &mut server.shards {
        shard.begin_iteration(now_us);
    }
}

#[test]
fn a_linearizable_read_waits_for_a_barrier() {
    let mut server = strict();
    let one = server.session(0);
    turn(&mut server);
    server.send(one, 7, &get("/zookeeper", false));
    server.act();
    assert!(
        server.frames(one).is_empty(),
        "the barrier is not confirmed yet"
    );
    server.settle();
    let frames = server.frames(one);
    assert_eq!(
        frames
            .iter()
            .map(|f| (f.0.xid, f.0.err))
            .collect::<Vec<_>>(),
        [(7, Code::OK)],
        "the barrier has no response of its own"
    );
    assert_eq!(server.shards[0].report().outstanding, 0);
}

#[test]
fn reads_of_one_iteration_share_a_barrier() {
    let mut server = strict();
    let one = server.session(0);
    let outstanding = |server: &SoloServer| server.shards[0].report().outstanding;
    turn(&mut server);
    server.send(one, 1, &get("/zookeeper", false));
    server.send(one, 2, &get("/zookeeper", false));
    assert_eq!(outstanding(&server), 3, "two reads behind one barrier");
    turn(&mut server);
    server.send(one, 3, &get("/zookeeper", false));
    assert_eq!(
        outstanding(&server),
        5,
        "a later read needs another barrier"
    );
    server.settle();
    assert_eq!(
        server
            .frames(one)
            .iter()
            .map(|f| f.0.xid)
            .collect::<Vec<_>>(),
        [1, 2, 3]
    );
    // Order is also kept relative to writes, and pings need no barrier.
    turn(&mut server);
    server.send(one, 4, &Request::Ping);
    server.act();
    assert_eq!(server.frames(one).len(), 1);
    for (xid, request) in [
        (5, create("/a")),
        (6, get("/a", false)),
        (7, delete("/a")),
        (8, get("/a", false)),
    ] {
        server.send(one, xid, &request);
    }
    server.settle();
    let frames = server.frames(one);
    let expected = [
        (5, Code::OK),
        (6, Code::OK),
        (7, Code::OK),
        (8, Code::NO_NODE),
    ];
    assert_eq!(
        frames
            .iter()
            .map(|f| (f.0.xid, f.0.err))
            .collect::<Vec<_>>(),
        expected
    );
}

#[test]
fn without_a_leader_handshakes_fail_and_commands_are_answered() {
    // The sequencer is the leader but has not notified the shards.
    let word_argument = |word, _: &[u8]| (word == *b"ruok").then_some(0);
    let shard_config = ShardConfig {
        is_standalone: false,
        word_argument,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let request = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: 5000,
        session: 0,
        password: &[0; 16],
        read_only: None,
    };
    let mut handshake = Vec::new();
    request.encode(&mut handshake);
    let refused = server.open(0);
    server.shards[0].receive(refused.conn, &handshake);
    server.act();
    assert!(
        server.is_closed(refused) && server.take_received(refused).is_empty(),
        "closed without a response"
    );
    let operator = server.open(0);
    server.shards[0].receive(operator.conn, b"ruok");
    server.act();
    assert_eq!(server.take_received(operator), b"imok");
    server.shards[0].on_sequencer_message(FromSequencer::LeaderGeneration {
        number: 0,
        open: true,
    });
    let served = server.session(0);
    assert_eq!(server.err(served, &create("/a")), Code::OK);
}

#[test]
fn every_server_reports_its_own_membership() {
    let membership = "server.1=a:1:1:participant\nversion=0".to_owned();
    let shard_config = ShardConfig {
        membership: membership.clone(),
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    let (_, body) = server.call(one, &get("/zookeeper/config", false));
    let mut reader = JuteReader::new(&body);
    assert_eq!(reader.buffer(), Ok(Some(membership.as_bytes())));
    let stat = Stat::decode(&mut reader).unwrap();
    assert_eq!(
        (stat.version, stat.aversion, stat.data_length),
        (-1, -1, membership.len() as i32)
    );
    let (_, body) = server.call(
        one,
        &Request::Exists {
            path: "/zookeeper/config".into(),
            watch: false,
        },
    );
    assert_eq!(Stat::decode(&mut JuteReader::new(&body)).unwrap(), stat);
}

#[test]
fn without_a_leader_read_only_clients_are_served() {
    let shard_config = ShardConfig {
        is_standalone: false,
        read_only_mode: true,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let start_handshake =
        |server: &mut SoloServer, session: i64, password: &[u8; 16], read_only: Option<bool>| {
            let client = server.open(0);
            let mut handshake = Vec::new();
            ConnectRequest {
                protocol_version: 0,
                last_zxid_seen: 0,
                timeout_ms: 5000,
                session,
                password,
                read_only,
            }
            .encode(&mut handshake);
            server.shards[0].receive(client.conn, &handshake);
            server.act();
            let answer = Some(server.take_received(client)).filter(|answer| !answer.is_empty());
            (
                client,
                answer.map(|answer| {
                    ConnectResponse::decode(&answer[4..])
                        .map(|hello| (hello.session, hello.read_only))
                        .unwrap()
                }),
            )
        };
    assert!(
        [None, Some(false)]
            .into_iter()
            .all(|flag| start_handshake(&mut server, 0, &[0; 16], flag).1.is_none())
    );
    assert_eq!(
        start_handshake(&mut server, 77, &[0; 16], Some(true)).1,
        None,
        "another server may know it"
    );
    let (reader, hello) = start_handshake(&mut server, 0, &[0; 16], Some(true));
    assert!(hello.is_some_and(|(session, read_only)| session > 0 && read_only == Some(true)));
    for (xid, request) in [
        (1, get("/zookeeper", true)),
        (2, create("/a")),
        (3, Request::Sync { path: "/".into() }),
        (4, get("/a", false)),
    ] {
        server.send(reader, xid, &request);
    }
    server.act();
    let answers: Vec<_> = server
        .frames(reader)
        .iter()
        .map(|f| (f.0.xid, f.0.err))
        .collect();
    assert_eq!(
        answers,
        [
            (1, Code::OK),
            (2, Code::NOT_READ_ONLY),
            (3, Code::NOT_READ_ONLY),
            (4, Code::NO_NODE)
        ]
    );
    // An idle client is closed.
    let (silent, _) = start_handshake(&mut server, 0, &[0; 16], Some(true));
    for now_ms in [4000, 8000] {
        server.shards[0].begin_iteration(now_ms * 1000);
        server.send(reader, -2, &Request::Ping);
        server.shards[0].tick();
        server.act();
    }
    assert!(server.is_closed(silent) && !server.is_closed(reader));
    // Once there is a leader, read-only clients are disconnected so that they get global sessions.
    server.shards[0].on_sequencer_message(FromSequencer::LeaderGeneration {
        number: 0,
        open: true,
    });
    server.act();
    assert!(server.is_closed(reader));
    let served = server.session(0);
    assert_eq!(server.err(served, &create("/a")), Code::OK);
}

#[test]
fn a_lost_quorum_gives_new_and_waiting_clients_a_read_only_session() {
    let shard_config = ShardConfig {
        read_only_mode: true,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let connect = |server: &mut SoloServer, read_only| {
        let client = server.open(0);
        let mut frame = Vec::new();
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout_ms: 5000,
            session: 0,
            password: &[0; 16],
            read_only,
        }
        .encode(&mut frame);
        server.receive(client, &frame);
        client
    };
    let established = server.session(0);
    let waiting = connect(&mut server, Some(true));
    let writer = connect(&mut server, Some(false));
    server.shards[0].on_sequencer_message(FromSequencer::Quorum { is_lost: true });
    let new = connect(&mut server, Some(true));
    server.act();
    for reader in [waiting, new] {
        assert_eq!(
            ConnectResponse::decode(&server.take_received(reader)[4..])
                .unwrap()
                .read_only,
            Some(true)
        );
    }
    assert!(server.take_received(writer).is_empty());
    // The abandoned request for a session commits after all.
    server.settle();
    assert_eq!(
        (
            server.err(waiting, &get("/", false)),
            server.err(waiting, &create("/a"))
        ),
        (Code::OK, Code::NOT_READ_ONLY)
    );
    server.shards[0].on_sequencer_message(FromSequencer::Quorum { is_lost: false });
    server.act();
    assert_eq!(
        [established, writer, waiting, new].map(|client| server.is_closed(client)),
        [false, false, true, true]
    );
}
