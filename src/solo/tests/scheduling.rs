//! Tests of small requests that cause much work or memory use: their clients are delayed or closed,
//! and others are served meanwhile.

use super::*;
use falconer_core::cost;
use falconer_core::shard::bounds::ShardLimits;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::jute::write_string;
use falconer_wire::limits::{EPHEMERALS_PER_SESSION_MAX, OUTPUT_BYTES_MAX, TURN_WORK_MAX};
use falconer_wire::record::event;
use falconer_wire::request::{AclList, opcode};

fn create_large(server: &mut SoloServer, client: SoloClient, path: &str, bytes: usize) {
    let data = vec![b'x'; bytes];
    server.call(
        client,
        &Request::Create(CreateRequest {
            path: path.into(),
            data: Some(&data),
            acl: OPEN_ACL,
            mode: CreateMode::Persistent,
        }),
    );
}

fn set_large(path: &'static str, data: &'static [u8]) -> Request<'static> {
    Request::SetData {
        path: path.into(),
        data: Some(data),
        version: -1,
    }
}

/// Sends all requests at once, without reading any response.
fn send_all(server: &mut SoloServer, client: SoloClient, requests: &[Request<'_>]) {
    let mut frames = Vec::new();
    for (xid, request) in (1..).zip(requests) {
        request.encode_frame(xid, &mut frames);
    }
    server.shards[client.shard].receive(client.conn, &frames);
}

/// Commits and applies all ordered writes while no client reads.
fn commit_unread(server: &mut SoloServer) {
    for _ in 0..3 {
        server.prepare();
        server.commit();
        for shard in server.shards.iter_mut() {
            shard.resume();
        }
    }
}

static LARGE: [u8; 1_000_000] = [b'x'; 1_000_000];

#[test]
fn reads_behind_a_write_are_charged_for_its_data() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create("/a"));
    let mut requests = vec![get("/a", false); 500];
    requests.insert(0, set_large("/a", &LARGE));
    send_all(&mut server, one, &requests);
    commit_unread(&mut server);
    let queued = server.shards[0].report().queued_bytes as usize;
    assert!(
        queued < OUTPUT_BYTES_MAX + 2 * LARGE.len(),
        "{queued} bytes for 500 requests of 30"
    );
    server.settle();
    let frames = server.frames(one);
    assert!(
        frames.len() == 501
            && frames[1..]
                .iter()
                .all(|(header, body)| header.err == Code::OK && body.len() > LARGE.len())
    );
}

#[test]
fn reads_enlarged_by_other_writes_wait_or_are_closed() {
    for (is_followed, closed) in [(false, false), (true, true)] {
        let mut server = SoloServer::new();
        let one = server.session(0);
        let other = server.session(1);
        server.call(one, &create("/a"));
        server.call(one, &create("/b"));
        server.send(other, 1, &set_large("/a", &LARGE));
        let mut requests = vec![get("/a", false); 500];
        requests.insert(0, set("/b", -1));
        requests.extend(is_followed.then(|| set("/b", -1)));
        server.prepare();
        send_all(&mut server, one, &requests);
        commit_unread(&mut server);
        let queued = server.shards[0].report().queued_bytes as usize;
        assert!(
            queued < 5 * OUTPUT_BYTES_MAX,
            "{queued} bytes, although a write follows: {is_followed}"
        );
        server.settle();
        assert_eq!(
            (
                server.is_closed(one),
                server.frames(one).len() == requests.len()
            ),
            (closed, !closed)
        );
    }
}

#[test]
fn waiting_clients_get_one_long_response_per_turn() {
    let mut server = SoloServer::new();
    let first = server.session(0);
    create_large(&mut server, first, "/large", 500_000);
    let later: Vec<SoloClient> = (0..3).map(|_| server.session(0)).collect();
    let reads = vec![get("/large", false); 4];

    // The first client spends the iteration's budget.
    server.shards[0].begin_iteration(1000);
    send_all(&mut server, first, &reads);
    for client in &later {
        send_all(&mut server, *client, &reads);
    }

    server.shards[0].resume();
    for client in &later {
        assert_eq!(server.shards[0].take_output(client.conn).len() / 500_000, 1);
    }
}

#[test]
fn after_a_long_send_only_small_responses_overtake_waiting_clients() {
    let mut server = SoloServer::new();
    let first = server.session(0);
    let waiting = server.session(0);
    create_large(&mut server, first, "/large", 500_000);

    server.shards[0].begin_iteration(1000);
    send_all(&mut server, first, &vec![get("/large", false); 4]);
    send_all(&mut server, waiting, &[get("/large", false)]);
    let output = server.shards[0].take_output(first.conn);

    server.shards[0].begin_iteration(2000);
    server.shards[0].sent(first.conn, output);
    send_all(
        &mut server,
        first,
        &[get("/none", false), get("/large", false)],
    );
    let bytes = server.shards[0].take_output(first.conn).len();
    assert!((1..100).contains(&bytes), "{bytes} bytes");
}

#[test]
fn a_client_over_its_budget_waits_for_the_next_iteration() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    create_large(&mut server, one, "/large", 1_000_000);
    let greedy: Vec<SoloClient> = (0..10).map(|_| server.session(0)).collect();
    server.shards[0].begin_iteration(1000);
    for client in &greedy {
        send_all(&mut server, *client, &[get("/large", false)]);
    }
    let served = TURN_WORK_MAX as usize / 1_000_000;
    assert_eq!(
        server.shards[0].report().queued_bytes as usize / 1_000_000,
        served
    );
    assert!(server.shards[0].is_stalled());
    send_all(&mut server, one, &[get("/none", false)]);
    let small = server.shards[0].take_output(one.conn);
    assert!(
        !small.is_empty(),
        "a small request completes in the same iteration"
    );
    server.shards[0].sent(one.conn, small);
    server.settle();
    assert!(
        greedy
            .iter()
            .all(|client| server.frames(*client).len() == 1)
    );
}

#[test]
fn expensive_writes_delay_only_each_other() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let clients = [server.session(0), server.session(0), server.session(0)];
    for tree in 0..3 {
        server.call(one, &create(&format!("/t{tree}")));
        for part in 0..3 {
            let paths: Vec<String> = (0..8000).map(|n| format!("/t{tree}/{part}{n}")).collect();
            let raw =
                MultiOps::encode_ops(&paths.iter().map(|path| create(path)).collect::<Vec<_>>());
            assert_eq!(
                server
                    .large_step(one, &Request::Multi(MultiOps::from_encoded(&raw).unwrap()))
                    .0
                    .err,
                Code::OK
            );
        }
    }
    for (tree, client) in clients.iter().enumerate() {
        let removal = ExtensionRequest::RemoveRecursive {
            path: format!("/t{tree}").into(),
            nodes_max: 100_000,
        };
        send_all(&mut server, *client, &[Request::Extension(removal)]);
    }
    assert_eq!(server.shards[0].report().outstanding, 1, "the others wait");
    send_all(&mut server, one, &[create("/small")]);
    assert_eq!(server.shards[0].report().outstanding, 2);
    for _ in 0..3 {
        server.wait(100);
    }
    assert!(
        clients
            .iter()
            .all(|client| server.frames(*client)[0].0.err == Code::OK)
    );
    assert_eq!(server.shards[1].state().node_count(), 5);
}

#[test]
fn a_removal_that_is_too_large_is_refused_at_once() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create("/t"));
    let paths: Vec<String> = (0..100).map(|n| format!("/t/{n}")).collect();
    for path in &paths {
        server.call(one, &create(path));
    }
    let remove = |nodes_max| {
        Request::Extension(ExtensionRequest::RemoveRecursive {
            path: "/t".into(),
            nodes_max,
        })
    };
    assert_eq!(server.err(one, &remove(100)), Code::NOT_EMPTY);
    assert_eq!(server.err(one, &remove(101)), Code::OK);
}

#[test]
fn passwords_of_the_super_user_are_tried_once_per_second() {
    let mut shard_config = ShardConfig::default();
    shard_config.auth.super_digest = Some(falconer_core::acl::digest_id(
        falconer_auth::digest::DEFAULT,
        b"root:right",
    ));
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    let two = server.session(0);
    let auth = |credentials: &'static [u8]| Request::Auth {
        scheme: "digest".into(),
        credentials: Some(credentials),
    };
    assert_eq!(server.err(one, &auth(b"root:wrong")), Code::OK);
    server.send(one, 2, &auth(b"root:other"));
    server.send(two, 2, &auth(b"root:right"));
    server.settle();
    assert!(
        server.frames(one).is_empty() && server.frames(two).is_empty(),
        "both wait, so the delay does not reveal which password is correct"
    );
    let three = server.session(0);
    assert_eq!(server.err(three, &auth(b"bob:right")), Code::OK);
    assert_eq!(server.shards[0].wake_ms(), Some(1000));
    let wait = |server: &mut SoloServer| {
        server.wait(1000);
        server.settle();
    };
    wait(&mut server);
    assert_eq!(
        server.frames(one).len() + server.frames(two).len(),
        1,
        "one at a time"
    );
    wait(&mut server);
    assert_eq!(server.frames(one).len() + server.frames(two).len(), 1);
    assert_eq!(server.shards[0].report().counters.auth_failures, 2);
}

#[test]
fn many_auth_packets_take_several_iterations() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let credentials: Vec<String> = (0..1200).map(|n| format!("{n}:p")).collect();
    let requests: Vec<Request<'_>> = credentials
        .iter()
        .map(|text| Request::Auth {
            scheme: "digest".into(),
            credentials: Some(text.as_bytes()),
        })
        .collect();
    server.shards[0].begin_iteration(1000);
    send_all(&mut server, one, &requests);
    assert!(server.shards[0].is_stalled());
    for _ in 0..200 {
        server.settle();
    }
    assert_eq!(server.frames(one).len(), 1200);
}

#[test]
fn sessions_per_address_are_limited() {
    let bounds = ShardLimits {
        sessions_per_address_max: 2,
        ..ShardLimits::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config: ShardConfig {
            bounds,
            ..ShardConfig::default()
        },
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    server.session(0);
    let mut hello = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: 5000,
        session: 0,
        password: &[0; 16],
        read_only: None,
    }
    .encode(&mut hello);
    let is_taken = |server: &mut SoloServer, from: &str| {
        let conn = server.shards[0]
            .accept(from.parse().unwrap(), ConnectionCounts::default(), [9; 16])
            .unwrap();
        server.shards[0].receive(conn, &hello);
        server.settle();
        !server.is_closed(SoloClient { shard: 0, conn })
    };
    assert!(!is_taken(&mut server, "127.0.0.1:7") && is_taken(&mut server, "10.0.0.1:7"));
    server.call(one, &Request::CloseSession);
    assert!(is_taken(&mut server, "127.0.0.1:7"));
}

#[test]
fn sessions_in_flight_count_for_their_address_even_after_a_disconnect() {
    let bounds = ShardLimits {
        sessions_per_address_max: 2,
        ..ShardLimits::default()
    };
    let shard_config = ShardConfig {
        bounds,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let mut handshake = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout_ms: 20_000,
        session: 0,
        password: &[0; 16],
        read_only: None,
    }
    .encode(&mut handshake);
    for _ in 0..2 {
        for _ in 0..5 {
            let client = server.open(0);
            server.receive(client, &handshake);
            server.hang_up(client);
        }
        server.settle();
        assert_eq!(server.shards[0].state().session_count(), 2);
        server.shards[0].check_accounts();
    }
}

/// Builds a setWatches with these data watches.
fn set_watches_frame(paths: &[String], seen: i64) -> Vec<u8> {
    let mut body = seen.to_be_bytes().to_vec();
    body.extend_from_slice(&(paths.len() as i32).to_be_bytes());
    for path in paths {
        write_string(&mut body, path);
    }
    body.extend_from_slice(&[0; 8]);
    body
}

#[test]
fn many_watches_are_restored_in_chunks() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(0);
    server.call(one, &create("/a"));
    let mut paths = vec!["/a".to_owned(); 20_000];
    paths.extend((0..10_000).map(|n| format!("/gone/{n}")));
    let body = set_watches_frame(&paths, i64::MAX);
    send_all(
        &mut server,
        one,
        &[
            Request::decode(opcode::SET_WATCHES, &body).unwrap(),
            get("/a", false),
        ],
    );
    assert!(server.shards[0].is_stalled());
    send_all(&mut server, two, &[get("/a", false)]);
    assert!(
        !server.shards[0].take_output(two.conn).is_empty(),
        "other clients are served between chunks"
    );
    for _ in 0..12 {
        server.settle();
    }
    let frames = server.frames(one);
    assert_eq!(
        (frames.len(), frames[10_000].0.xid, frames[10_001].0.xid),
        (10_002, 1, 2)
    );
    assert_eq!(server.shards[0].watches().watch_count(), 1);
}

#[test]
fn watches_of_a_closed_connection_are_dropped_in_chunks() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    for n in 0..12_000 {
        server.send(
            one,
            1,
            &Request::Exists {
                path: format!("/{n}").into(),
                watch: true,
            },
        );
    }
    server.settle();
    assert_eq!(server.frames(one).len(), 12_000);
    assert_eq!(server.shards[0].watches().watch_count(), 12_000);
    server.call(one, &Request::CloseSession);
    let mut left = vec![server.shards[0].watches().watch_count()];
    while server.shards[0].has_more() {
        server.shards[0].begin_iteration(0);
        left.push(server.shards[0].watches().watch_count());
    }
    assert!(
        left[0] > 0 && left.len() > 1 && left.last() == Some(&0),
        "{left:?}"
    );
}

#[test]
fn set_watches_sends_no_event_for_an_unreadable_node() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(0);
    server.call(
        one,
        &Request::Auth {
            scheme: "digest".into(),
            credentials: Some(b"bob:x"),
        },
    );
    let acl = AclList::from_encoded(b"\0\0\0\x01\0\0\0\x1f\0\0\0\x04auth\0\0\0\0").unwrap();
    server.call(
        one,
        &Request::Create(CreateRequest {
            path: "/secret".into(),
            data: None,
            acl,
            mode: CreateMode::Persistent,
        }),
    );
    let body = set_watches_frame(&["/secret".to_owned()], 0);
    let request = Request::decode(opcode::SET_WATCHES, &body).unwrap();
    assert_eq!(server.call(two, &request).0.err, Code::OK);
    server.send(one, 1, &request);
    server.settle();
    let frames = server.frames(one);
    assert_eq!(
        (frames.len(), JuteReader::new(&frames[0].1).i32()),
        (2, Ok(event::NODE_DATA_CHANGED))
    );
}

#[test]
fn a_keeper_client_gets_keepers_error_encoding() {
    let mut server = SoloServer::new();
    let stock = server.session(0);
    let keeper = server.session(0);
    server.call(stock, &create("/a"));
    server.call(keeper, &get("/keeper/feature_flags", false));
    let multi_read = |ops: &[Request<'_>]| MultiOps::encode_ops(ops);
    let first = |body: &[u8]| {
        let mut reader = JuteReader::new(body);
        (
            reader.i32().unwrap(),
            reader.bool().unwrap(),
            Code(reader.i32().unwrap()),
            reader.i32().unwrap(),
        )
    };
    let raw = multi_read(&[get("/none", false)]);
    let request = Request::MultiRead(MultiOps::from_encoded(&raw).unwrap());
    assert_eq!(
        first(&server.call(stock, &request).1),
        (-1, false, Code::NO_NODE, Code::NO_NODE.0)
    );
    assert_eq!(
        first(&server.call(keeper, &request).1),
        (opcode::GET_DATA, false, Code::NO_NODE, -1)
    );
    let raw = multi_read(&[Request::GetChildren2 {
        path: "/".into(),
        watch: false,
    }]);
    let request = Request::MultiRead(MultiOps::from_encoded(&raw).unwrap());
    assert_eq!(server.err(stock, &request), Code::MARSHALLING_ERROR);
    assert_eq!(
        first(&server.call(keeper, &request).1),
        (opcode::GET_CHILDREN2, false, Code::OK, 2)
    );
}

/// The cost of any write covers every node that it changes.
#[test]
fn no_write_does_more_than_it_was_charged_for() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let other = server.session(1);
    let remove = |path: &'static str, nodes_max| {
        Request::Extension(ExtensionRequest::RemoveRecursive {
            path: path.into(),
            nodes_max,
        })
    };
    let multi = |ops: &[Request<'_>]| MultiOps::encode_ops(ops);
    let grown = multi(&["/t", "/t/a", "/t/a/b", "/t/c", "/u", "/u/v"].map(|path| create(path)));
    let owned = multi(&["/e", "/f", "/g"].map(|path| create_as(path, CreateMode::Ephemeral)));
    let removed = multi(&[remove("/t/a", 9), remove("/u", 9), create("/w")]);
    let all = |raw| Request::Multi(MultiOps::from_encoded(raw).unwrap());
    let requests = [
        all(&grown),
        all(&owned),
        all(&removed),
        create("/x"),
        remove("/t", 9),
        remove("/w", 1),
        Request::CloseSession,
    ];
    for request in requests {
        let mut record = Vec::new();
        request.encode(&mut record);
        let session = server.shards[0]
            .conns()
            .find(|conn| conn.id == one.conn)
            .unwrap()
            .session
            .id();
        let charged = cost::of_write(server.shards[0].state(), session, &request, record.len());
        server.send(one, 1, &request);
        server.prepare();
        server.publish();
        let changes: usize = server
            .published(0)
            .flat_map(|batch| batch.steps())
            .map(|(_, step)| step.changes.len())
            .sum();
        server.settle();
        assert_eq!(server.frames(one)[0].0.err, Code::OK);
        assert!(
            changes > 0 && charged >= changes as u64 * cost::NODE,
            "{request:?}: {changes} changes for {charged}"
        );
    }
    assert_eq!(server.err(other, &get("/x", false)), Code::OK);
}

#[test]
fn ephemerals_per_session_are_limited_to_one_transaction() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let other = server.session(0);
    server.call(one, &create("/e"));
    let ops = MultiOps::encode_ops(&vec![
        create_as("/e/", CreateMode::EphemeralSequential);
        EPHEMERALS_PER_SESSION_MAX / 10
    ]);
    for _ in 0..10 {
        assert_eq!(
            server
                .large_step(one, &Request::Multi(MultiOps::from_encoded(&ops).unwrap()))
                .0
                .err,
            Code::OK
        );
    }
    assert_eq!(
        server.err(one, &create_as("/e/one-more", CreateMode::Ephemeral)),
        Code::SYSTEM_ERROR
    );
    assert_eq!(
        (
            server.err(other, &create_as("/e/other", CreateMode::Ephemeral)),
            server.err(one, &create("/mine"))
        ),
        (Code::OK, Code::OK)
    );
    server.call(one, &delete("/e/0000000007"));
    assert_eq!(
        server.err(one, &create_as("/e/one-more", CreateMode::Ephemeral)),
        Code::OK
    );
    server.call(one, &Request::CloseSession);
    assert_eq!(server.shards[1].state().ephemeral_count(), 1);
}

#[test]
fn other_writes_run_between_large_session_closes() {
    let mut server = SoloServer::new();
    let ops = MultiOps::encode_ops(&vec![
        create_as("/e", CreateMode::EphemeralSequential);
        6000
    ]);
    let owners = [server.session(0), server.session(0)];
    for owner in owners {
        server.large_step(
            owner,
            &Request::Multi(MultiOps::from_encoded(&ops).unwrap()),
        );
    }
    // Both sessions are last active at the same time.
    for owner in owners {
        server.call(owner, &get("/", false));
    }
    let other = server.session(1);
    let mut between = 0;
    while server.shards[1].state().ephemeral_count() > 0 {
        server.pass(1);
        assert_eq!(server.err(other, &set("/", -1)), Code::OK);
        between += usize::from(server.shards[1].state().ephemeral_count() == 6000);
    }
    assert!(between >= 5, "{between}");
}

#[test]
fn the_writes_of_all_shards_have_one_budget() {
    let mut server = SoloServer::new();
    let clients = [0, 0, 1, 1].map(|shard| server.session(shard));
    let small = server.session(1);
    let raw = MultiOps::encode_ops(&vec![set("/", -1); 4000]);
    for client in clients {
        server.pass(0);
        server.send(
            client,
            1,
            &Request::Multi(MultiOps::from_encoded(&raw).unwrap()),
        );
    }
    assert_eq!(server.err(small, &set("/", 8000)), Code::OK);
    assert_eq!(clients.map(|client| server.frames(client).len()), [1; 4]);
}

#[test]
fn shards_take_turns_with_expensive_writes() {
    let mut server = SoloServer::new();
    let expensive = [server.session(0), server.session(1)];
    let small = server.session(1);
    let raw = MultiOps::encode_ops(&vec![set("/", -1); 6000]);
    for client in &expensive {
        server.send(
            *client,
            1,
            &Request::Multi(MultiOps::from_encoded(&raw).unwrap()),
        )
    }
    assert_eq!(server.err(small, &set("/", 6000)), Code::OK);
    server.wait(40);
    assert_eq!(server.err(small, &get("/", false)), Code::OK);
    assert_eq!(expensive.map(|client| server.frames(client).len()), [1, 1]);
}

#[test]
fn an_overestimated_write_of_a_closed_connection_does_not_block_large_writes() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let other = server.session(0);
    server.call(one, &create("/t"));
    for n in 0..500 {
        server.call(one, &create(&format!("/t/{n}")));
    }
    let raw = MultiOps::encode_ops(&vec![
        Request::Extension(ExtensionRequest::RemoveRecursive {
            path: "/t".into(),
            nodes_max: 1000
        });
        20_000
    ]);
    server.send(
        one,
        1,
        &Request::Multi(MultiOps::from_encoded(&raw).unwrap()),
    );
    server.hang_up(one);
    server.wait(500);
    assert_eq!(server.err(other, &set_large("/", &LARGE)), Code::OK);
}

#[test]
fn deleting_large_nodes_frees_memory_without_another_write() {
    let mut server = SoloServer::with(ScenarioSetup {
        tree_bytes_max: 1_500_000,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    for path in ["/a", "/b"] {
        create_large(&mut server, one, path, 1_000_000);
    }
    assert_eq!(
        (
            server.err(one, &create("/c")),
            server.err(one, &delete("/b"))
        ),
        (Code::SYSTEM_ERROR, Code::OK)
    );
    server.wait(10);
    assert_eq!(server.err(one, &create("/c")), Code::OK);
}
