//! Tests of local sessions on one server. The simulator covers ensembles.

use super::*;
use falconer_core::handoff::message::FromSequencer;

fn server(upgrading: bool) -> SoloServer {
    let shard_config = ShardConfig {
        is_standalone: false,
        local_sessions: true,
        ..ShardConfig::default()
    };
    let local = LocalSessionConfig {
        enabled: true,
        upgrading,
        sessions_max: 3,
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        local,
        ..ScenarioSetup::default()
    });
    // The sequencer is the leader but has not notified the shards.
    for shard in &mut server.shards {
        shard.on_sequencer_message(FromSequencer::LeaderGeneration {
            number: 0,
            open: true,
        })
    }
    server
}

fn local_sessions(server: &SoloServer) -> usize {
    server.pipeline.sequencer().status().local_sessions
}

#[test]
fn a_session_that_only_reads_is_not_logged() {
    let mut server = server(true);
    let before = server.batches().len();
    let one = server.session(0);
    assert_eq!(server.err(one, &get("/zookeeper", true)), Code::OK);
    assert_eq!(local_sessions(&server), 1);
    assert_eq!(server.err(one, &Request::CloseSession), Code::OK);
    assert!(server.is_closed(one));
    assert_eq!(
        (local_sessions(&server), server.batches().len()),
        (0, before)
    );
}

#[test]
fn an_ephemeral_create_upgrades_the_session_in_order() {
    let mut server = server(true);
    let (one, session) = server.connect(0, 0, [0; 16]);
    let asked = [
        create("/a"),
        create_as("/e", CreateMode::Ephemeral),
        create_as("/f", CreateMode::Ephemeral),
        get("/f", false),
    ];
    for (xid, request) in (10..).zip(&asked) {
        server.send(one, xid, request);
    }
    server.settle();
    let answers: Vec<_> = server
        .frames(one)
        .iter()
        .map(|frame| (frame.0.xid, frame.0.err))
        .collect();
    assert_eq!(answers, [10, 11, 12, 13].map(|xid| (xid, Code::OK)));
    let known = server
        .pipeline
        .tree()
        .view()
        .session(session)
        .expect("the session is global");
    assert_eq!(
        (known.ephemeral_count(), known.timeout_ms, known.password),
        (2, 5000, [1; 16])
    );
    assert_eq!(local_sessions(&server), 0);
    // A closeSession pipelined behind an upgrade waits for it.
    let two = server.session(1);
    server.send(two, 1, &create_as("/g", CreateMode::Ephemeral));
    server.send(two, 2, &Request::CloseSession);
    server.settle();
    assert_eq!(
        server
            .frames(two)
            .iter()
            .map(|frame| frame.0.err)
            .collect::<Vec<_>>(),
        [Code::OK; 2]
    );
    assert_eq!(
        (
            server.err(one, &get("/g", false)),
            server.err(one, &get("/e", false))
        ),
        (Code::NO_NODE, Code::OK)
    );
}

#[test]
fn a_multi_upgrades_the_session() {
    let mut server = server(true);
    let (one, session) = server.connect(1, 0, [0; 16]);
    let ops = MultiOps::encode_ops(&[create_as("/e", CreateMode::Ephemeral)]);
    server.call(one, &Request::Multi(MultiOps::from_encoded(&ops).unwrap()));
    assert_eq!(server.pipeline.tree().view().ephemerals(session), ["/e"]);
}

#[test]
fn ephemeral_creates_fail_without_upgrading() {
    let mut server = server(false);
    let one = server.session(0);
    assert_eq!(server.err(one, &create("/a")), Code::OK);
    assert_eq!(
        server.err(one, &create_as("/a/e", CreateMode::Ephemeral)),
        Code::EPHEMERAL_ON_LOCAL_SESSION
    );
    let ops = MultiOps::encode_ops(&[
        set("/a", 0),
        create_as("/a/e-", CreateMode::EphemeralSequential),
        set("/a", 1),
    ]);
    let (header, body) = server.call(one, &Request::Multi(MultiOps::from_encoded(&ops).unwrap()));
    let mut reader = JuteReader::new(&body);
    let codes: Vec<Code> = (0..3)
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
        (header.err, codes),
        (
            Code::OK,
            vec![
                Code::OK,
                Code::EPHEMERAL_ON_LOCAL_SESSION,
                Code::RUNTIME_INCONSISTENCY
            ]
        )
    );
    assert_eq!(
        (server.err(one, &set("/a", 0)), local_sessions(&server)),
        (Code::OK, 1)
    );
}

#[test]
fn a_local_session_moves_between_connections_of_its_server() {
    let mut server = server(true);
    let (one, session) = server.connect(0, 0, [0; 16]);
    let (stranger, refused) = server.connect(1, session, [9; 16]);
    assert_eq!(
        (refused, server.is_closed(stranger), server.is_closed(one)),
        (0, true, false)
    );
    let (two, moved) = server.connect(1, session, [1; 16]);
    assert_eq!(
        (moved, server.is_closed(one), local_sessions(&server)),
        (session, true, 1)
    );
    assert_eq!(
        server.err(two, &create_as("/e", CreateMode::Ephemeral)),
        Code::OK
    );
    let (three, moved) = server.connect(0, session, [1; 16]);
    assert_eq!(
        (moved, server.is_closed(two)),
        (session, true),
        "a local session moves like any other"
    );
    assert_eq!(server.err(three, &get("/e", false)), Code::OK);
}

#[test]
fn an_idle_local_session_expires() {
    let mut server = server(true);
    let silent = server.session(0);
    let alive = server.session(1);
    let before = server.batches().len();
    for _ in 0..10 {
        server.wait(600);
        server.send(alive, -2, &Request::Ping);
        server.settle();
    }
    assert!(server.is_closed(silent) && !server.is_closed(alive));
    assert_eq!(
        (local_sessions(&server), server.batches().len()),
        (1, before)
    );
}

#[test]
fn local_sessions_are_limited() {
    let mut server = server(true);
    let all: Vec<SoloClient> = (0..3).map(|shard| server.session(shard % 2)).collect();
    assert_eq!(
        server.err(all[0], &create_as("/e", CreateMode::Ephemeral)),
        Code::OK
    );
    assert_eq!(server.connect(0, 0, [0; 16]).1, 0);
    assert_eq!(server.shards[0].report().counters.sessions_refused, 1);
    server.call(all[1], &Request::CloseSession);
    assert_ne!(server.connect(0, 0, [0; 16]).1, 0);
}
