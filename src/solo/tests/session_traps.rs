//! Tests of session and connection edge cases: late requests, responses that may overtake others,
//! and numbers that look reserved. They complement the interop tests, which use real sockets.

use super::*;
use falconer_wire::request::opcode;

#[test]
fn a_request_of_a_session_that_is_gone_closes_its_connection() {
    let mut server = SoloServer::new();
    let one = server.session(1);
    // The session times out, and only the pipeline's core knows that when the next write arrives.
    for _ in 0..10 {
        server.pass(600);
        server.prepare();
    }
    server.publish();
    server.apply(0);
    assert_eq!(server.shards[0].state().session_count(), 0);
    server.send(one, 3, &create("/late"));
    server.settle();
    assert!(server.is_closed(one) && server.frames(one).is_empty());
    let two = server.session(0);
    assert_eq!(server.err(two, &get("/late", false)), Code::NO_NODE);
}

#[test]
fn writes_of_a_session_that_has_moved_are_dropped_and_never_refused() {
    let mut server = SoloServer::new();
    let (old, session) = server.connect(1, 0, [0; 16]);
    server.call(old, &create_as("/mine", CreateMode::Ephemeral));
    // The pipeline sees the new connection first, because shard 0 is read before shard 1.
    let raw = MultiOps::encode_ops(&[set("/mine", 0)]);
    server.send(old, 3, &set("/mine", 0));
    server.send(
        old,
        4,
        &Request::Multi(MultiOps::from_encoded(&raw).unwrap()),
    );
    let (new, moved) = server.connect(0, session, [2; 16]);
    assert_eq!(
        (moved, server.is_closed(old), server.frames(old).len()),
        (session, true, 0)
    );
    assert_eq!(
        server.err(new, &set("/mine", 0)),
        Code::OK,
        "neither write was executed"
    );
}

#[test]
fn an_auth_response_overtakes_pending_requests() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.send(one, 5, &create("/a"));
    server.send(
        one,
        -4,
        &Request::Auth {
            scheme: "digest".into(),
            credentials: Some(b"u:p"),
        },
    );
    server.act();
    let heads = |frames: Vec<DecodedReply>| {
        frames
            .iter()
            .map(|f| (f.0.xid, f.0.zxid, f.0.err))
            .collect::<Vec<_>>()
    };
    assert_eq!(heads(server.frames(one)), [(-4, 0, Code::OK)]);
    server.settle();
    assert_eq!(server.frames(one)[0].0.xid, 5);
}

#[test]
fn an_identity_applies_from_the_next_request() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    server.call(
        one,
        &Request::Auth {
            scheme: "digest".into(),
            credentials: Some(b"u:p"),
        },
    );
    let acl = falconer_wire::request::AclList::from_encoded(
        b"\0\0\0\x01\0\0\0\x1f\0\0\0\x04auth\0\0\0\0",
    )
    .unwrap();
    server.call(
        one,
        &Request::Create(CreateRequest {
            path: "/mine".into(),
            data: None,
            acl,
            mode: CreateMode::Persistent,
        }),
    );
    // Pipelined: a write that is not yet allowed, the auth packet, and a write that is allowed.
    server.send(two, 1, &set("/mine", -1));
    server.send(
        two,
        -4,
        &Request::Auth {
            scheme: "digest".into(),
            credentials: Some(b"u:p"),
        },
    );
    server.send(two, 2, &set("/mine", -1));
    server.settle();
    let heads: Vec<_> = server
        .frames(two)
        .iter()
        .map(|f| (f.0.xid, f.0.err))
        .collect();
    assert_eq!(heads, [(-4, Code::OK), (1, Code::NO_AUTH), (2, Code::OK)]);
}

#[test]
fn a_ping_that_waits_keeps_its_session_alive() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.send(one, 1, &create("/slow"));
    // The disk is slow: nothing commits for six seconds, and the session timeout is five.
    server.prepare();
    for second in 1..=6 {
        if second == 3 {
            server.send(one, -2, &Request::Ping);
        }
        server.pass(1000);
        server.prepare();
    }
    server.act();
    assert!(
        !server.is_closed(one) && server.frames(one).is_empty(),
        "the ping waits behind the write"
    );
    server.settle();
    assert_eq!(
        server
            .frames(one)
            .iter()
            .map(|f| f.0.xid)
            .collect::<Vec<_>>(),
        [1, -2]
    );
}

#[test]
fn no_xid_is_reserved() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    for xid in [-1, -2, -4, -8, 0, i32::MIN, i32::MAX] {
        server.send(one, xid, &get("/", false));
        server.send(one, xid, &set("/", -1));
        server.settle();
        let heads: Vec<_> = server
            .frames(one)
            .iter()
            .map(|f| (f.0.xid, f.0.err))
            .collect();
        assert_eq!(heads, [(xid, Code::OK); 2]);
    }
    for (xid, request, answered) in [
        (7, Request::Ping, -2),
        (
            7,
            Request::Auth {
                scheme: "ip".into(),
                credentials: None,
            },
            7,
        ),
        (
            7,
            Request::decode(opcode::SET_WATCHES, &[0; 20]).unwrap(),
            7,
        ),
    ] {
        server.send(one, xid, &request);
        assert_eq!(
            {
                server.act();
                server.frames(one)[0].0.xid
            },
            answered,
            "{request:?}"
        );
    }
}

#[test]
fn sync_is_answered_behind_everything_proposed_before_it() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    server.send(one, 1, &create("/a"));
    server.prepare();
    server.send(two, 2, &Request::Sync { path: "/a".into() });
    server.send(two, 3, &get("/a", false));
    server.prepare();
    server.act();
    assert!(server.frames(two).is_empty());
    server.settle();
    let heads: Vec<_> = server
        .frames(two)
        .iter()
        .map(|f| (f.0.xid, f.0.err))
        .collect();
    assert_eq!(heads, [(2, Code::OK), (3, Code::OK)]);
}

#[test]
fn responses_meet_the_clickhouse_clients_checks() {
    let mut server = SoloServer::new();
    let one = server.open(0);
    let mut bytes = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: 5000,
        session: 0,
        password: &[0; 16],
        read_only: Some(true),
    }
    .encode(&mut bytes);
    Request::Auth {
        scheme: "digest".into(),
        credentials: Some(b"u:p"),
    }
    .encode_frame(-4, &mut bytes);
    get("/", true).encode_frame(1, &mut bytes);
    server.shards[0].receive(one.conn, &bytes);
    server.settle();
    let received = server.take_received(one);
    let hello = ConnectResponse::decode(&received[4..41]).unwrap();
    assert_eq!(
        (&received[..4], hello.protocol_version, hello.read_only),
        (&[0, 0, 0, 37][..], 0, Some(false))
    );
    // The auth reply is the very next frame, and 16 bytes long.
    assert_eq!(received[41..49], [0, 0, 0, 16, 0xff, 0xff, 0xff, 0xfc]);
    let reply = &received[61..];
    assert_eq!((reply[3], reply[7]), (16 + 4 + 68, 1), "an exact length");
    server.send(one, 2, &set("/", -1));
    server.settle();
    let heads: Vec<_> = server
        .frames(one)
        .iter()
        .map(|f| (f.0.xid, f.0.zxid))
        .collect();
    let zxid = server.shards[0].applied().into();
    assert_eq!(
        heads,
        [(-1, zxid), (2, zxid)],
        "clients also take their last zxid from events"
    );
}

#[test]
fn session_ids_are_positive_and_never_look_like_a_ttl() {
    for server_id in [0, 1, 127, 128, 254] {
        let shard_config = ShardConfig {
            server: server_id,
            ..ShardConfig::default()
        };
        let mut server = SoloServer::with(ScenarioSetup {
            shard_config,
            ..ScenarioSetup::default()
        });
        let session = server.connect(0, 0, [0; 16]).1;
        assert!(
            session > 0 && session >> 56 == i64::from(server_id & 127),
            "{session:x}"
        );
    }
}

/// Requests a session without waiting for the response.
fn start_handshake(server: &mut SoloServer, session: i64) -> SoloClient {
    let client = server.open(0);
    let password = [1; 16];
    let mut frame = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: 5000,
        session,
        password: &password,
        read_only: None,
    }
    .encode(&mut frame);
    server.receive(client, &frame);
    client
}

/// An established session waits behind a few handshakes, not behind all.
#[test]
fn handshakes_in_the_pipeline_are_limited() {
    let mut server = SoloServer::new();
    let known: Vec<i64> = (0..300).map(|_| server.connect(0, 0, [0; 16]).1).collect();
    let back: Vec<SoloClient> = known
        .iter()
        .map(|session| start_handshake(&mut server, *session))
        .collect();
    server.act();
    assert_eq!(server.shards[0].report().outstanding, 64);
    server.settle();
    let mut answered = |client| {
        ConnectResponse::decode(&server.take_received(client)[4..])
            .unwrap()
            .session
    };
    assert!(back.into_iter().map(&mut answered).eq(known));
}

#[test]
fn resumed_sessions_have_priority_over_new_ones() {
    let mut server = SoloServer::new();
    let known: Vec<i64> = (0..50).map(|_| server.connect(0, 0, [0; 16]).1).collect();
    let back: Vec<SoloClient> = known
        .iter()
        .map(|session| start_handshake(&mut server, *session))
        .collect();
    let new = start_handshake(&mut server, 0);
    server.act();
    assert_eq!(
        server.shards[0].report().outstanding,
        50,
        "the new one waits"
    );
    server.settle();
    let mut answered = |client| {
        ConnectResponse::decode(&server.take_received(client)[4..])
            .unwrap()
            .session
    };
    assert!(back.into_iter().map(&mut answered).eq(known));
    assert_ne!(answered(new), 0);
}
