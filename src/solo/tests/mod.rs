//! Scenario tests of a two-shard server without sockets or disk. The test decides when a batch
//! becomes durable.

mod limits;
mod quota;

use crate::{SoloClient, SoloConfig, SoloServer};
use falconer_core::feed::FeedHub;
use falconer_core::integrity::IntegrityConfig;
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::{LocalSessionConfig, MembersConfig, ReapConfig, SequencerConfig};
use falconer_core::shard::{ConnectionCounts, ShardAction, ShardConfig};
use falconer_tree::TreeState;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::JuteReader;
use falconer_wire::record::{ConnectRequest, ConnectResponse, Stat};
use falconer_wire::request::{CreateRequest, MultiOps, OPEN_ACL, Request};
use falconer_wire::response::ReplyHeader;
use std::sync::Arc;

mod agreement;
mod audit;
mod background;
mod bounds;
mod ensemble;
mod epochs;
mod execution;
mod extension;
mod feed;
mod integrity;
mod kerberos;
mod leaderless;
mod learners;
mod local;
mod members;
mod memory;
mod replacement;
mod samples;
mod scheduling;
mod scripts;
mod session_traps;
mod traps;

/// A decoded frame: header and record.
type DecodedReply = (ReplyHeader, Vec<u8>);

/// Settings that a test can override.
struct ScenarioSetup {
    shard_config: ShardConfig,
    prepare: PrepareConfig,
    members: MembersConfig,
    local: LocalSessionConfig,
    reap: ReapConfig,
    integrity: IntegrityConfig,
    feed: Arc<FeedHub>,
    /// The initial state.
    state: fn() -> TreeState,
    /// Transactions per epoch.
    counter_max: u32,
    tree_bytes_max: usize,
    waiting: falconer_core::sequencer::SequencerQueueLimits,
}

impl Default for ScenarioSetup {
    fn default() -> ScenarioSetup {
        let word_argument = |word, _: &[u8]| (word == *b"ruok").then_some(0);
        ScenarioSetup {
            shard_config: ShardConfig {
                connections_per_address_max: 3,
                word_argument,
                ..ShardConfig::default()
            },
            prepare: PrepareConfig {
                extended_types_enabled: true,
                enforce_quota: true,
                ..PrepareConfig::default()
            },
            members: MembersConfig::default(),
            local: LocalSessionConfig::default(),
            reap: ReapConfig {
                interval_ms: 1000,
                ..ReapConfig::default()
            },
            integrity: IntegrityConfig::default(),
            feed: Arc::default(),
            state: || TreeState::new(false),
            counter_max: u32::MAX / 2,
            tree_bytes_max: usize::MAX,
            waiting: Default::default(),
        }
    }
}

impl SoloServer {
    fn new() -> SoloServer {
        SoloServer::with(ScenarioSetup::default())
    }

    fn with(setup: ScenarioSetup) -> SoloServer {
        let ScenarioSetup {
            mut shard_config,
            mut prepare,
            members,
            local,
            reap,
            integrity,
            feed,
            state,
            counter_max,
            tree_bytes_max,
            waiting,
        } = setup;
        shard_config.auth.digest_enabled = true;
        prepare.auth = shard_config.auth.clone();
        prepare.lists_members = members.configured.is_some();
        let sequencer_config = SequencerConfig {
            prepare,
            members,
            local,
            reap,
            counter_max,
            tree_bytes_max,
            waiting,
            ..SequencerConfig::alone(shard_config.server, 2)
        };
        let config = SoloConfig {
            integrity,
            feed,
            state: state(),
            keeps_batches: true,
            ..SoloConfig::new(shard_config, sequencer_config)
        };
        SoloServer::start(config)
    }

    fn open(&mut self, shard: usize) -> SoloClient {
        self.accept(shard, [shard as u8 + 1; 16])
    }

    fn connect(&mut self, shard: usize, session: i64, password: [u8; 16]) -> (SoloClient, i64) {
        let client = self.open(shard);
        let session = self.shake_hands(client, session, &password, 5000);
        (client, session)
    }

    fn session(&mut self, shard: usize) -> SoloClient {
        self.connect(shard, 0, [0; 16]).0
    }

    fn frames(&mut self, client: SoloClient) -> Vec<DecodedReply> {
        let bytes = self.take_received(client);
        let mut rest = &bytes[..];
        let mut frames = Vec::new();
        while let Some((len, tail)) = rest.split_first_chunk::<4>() {
            let (frame, tail) = tail.split_at(u32::from_be_bytes(*len) as usize);
            let mut reader = JuteReader::new(frame);
            frames.push((
                ReplyHeader::decode(&mut reader).unwrap(),
                reader.rest().to_vec(),
            ));
            rest = tail;
        }
        frames
    }

    fn call(&mut self, client: SoloClient, request: &Request<'_>) -> DecodedReply {
        self.send(client, 1, request);
        self.settle();
        let mut frames = self.frames(client);
        assert_eq!(frames.len(), 1, "one request, one reply");
        frames.remove(0)
    }

    /// Advances time until the request has completed and the pause after it is over.
    fn large_step(&mut self, client: SoloClient, request: &Request<'_>) -> DecodedReply {
        self.send(client, 1, request);
        let reply = (0..100).find_map(|_| {
            self.settle();
            let reply = self.frames(client).pop();
            self.wait(100);
            reply
        });
        reply.expect("the request completes")
    }

    fn err(&mut self, client: SoloClient, request: &Request<'_>) -> Code {
        self.call(client, request).0.err
    }
}

fn create(path: &str) -> Request<'_> {
    create_as(path, CreateMode::Persistent)
}

fn create_as(path: &str, mode: CreateMode) -> Request<'_> {
    Request::Create(CreateRequest {
        path: path.into(),
        data: Some(b"d"),
        acl: OPEN_ACL,
        mode,
    })
}

fn get(path: &str, watch: bool) -> Request<'_> {
    Request::GetData {
        path: path.into(),
        watch,
    }
}

fn set(path: &str, version: i32) -> Request<'_> {
    Request::SetData {
        path: path.into(),
        data: Some(b"new"),
        version,
    }
}

fn delete(path: &str) -> Request<'_> {
    Request::Delete {
        path: path.into(),
        version: -1,
    }
}

#[test]
fn a_write_is_seen_by_every_shard_once_it_is_answered() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    let (header, body) = server.call(one, &create("/a"));
    assert_eq!(
        (header.err, JuteReader::new(&body).utf8()),
        (Code::OK, Ok("/a"))
    );
    let (header, body) = server.call(two, &get("/a", false));
    assert_eq!(
        (header.err, JuteReader::new(&body).buffer()),
        (Code::OK, Ok(Some(&b"d"[..])))
    );
    assert_eq!(server.err(two, &create("/a")), Code::NODE_EXISTS);
}

#[test]
fn reads_wait_only_for_their_own_sessions_writes() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(0);
    for (xid, request) in [
        (10, create("/a")),
        (11, get("/a", false)),
        (12, set("/a", 0)),
        (13, Request::Ping),
        (14, get("/a", false)),
    ] {
        server.send(one, xid, &request);
    }
    server.send(two, 20, &get("/a", false));
    server.act();
    assert!(server.frames(one).is_empty());
    assert_eq!(server.frames(two)[0].0.err, Code::NO_NODE);
    server.settle();
    let frames = server.frames(one);
    assert_eq!(
        frames
            .iter()
            .map(|f| (f.0.xid, f.0.err))
            .collect::<Vec<_>>(),
        [10, 11, 12, -2, 14].map(|xid| (xid, Code::OK))
    );
    assert!(
        frames.windows(2).all(|w| w[0].0.zxid <= w[1].0.zxid),
        "zxids never go back"
    );
    assert_eq!(
        JuteReader::new(&frames[4].1).buffer(),
        Ok(Some(&b"new"[..]))
    );
}

#[test]
fn sequential_names_and_stats_count_creations() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create("/q"));
    server.call(one, &create("/q/x"));
    let (_, body) = server.call(one, &create_as("/q/n-", CreateMode::PersistentSequential));
    assert_eq!(JuteReader::new(&body).utf8(), Ok("/q/n-0000000001"));
    server.call(one, &delete("/q/x"));
    let (_, body) = server.call(
        one,
        &Request::Exists {
            path: "/q".into(),
            watch: false,
        },
    );
    let stat = Stat::decode(&mut JuteReader::new(&body)).unwrap();
    assert_eq!(
        (stat.cversion, stat.num_children, stat.data_length),
        (3, 1, 1)
    );
}

#[test]
fn errors_are_checked_in_zookeepers_order() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    server.call(one, &create_as("/e", CreateMode::Ephemeral));
    for (request, expected) in [
        (create("/e/x"), Code::NO_CHILDREN_FOR_EPHEMERALS),
        (create("/"), Code::NODE_EXISTS),
        (create("nope"), Code::BAD_ARGUMENTS),
        (create("/no/x"), Code::NO_NODE),
        (create("/a/"), Code::NO_NODE),
        (create("//a"), Code::BAD_ARGUMENTS),
        (create_as("/a", CreateMode::Unknown(9)), Code::BAD_ARGUMENTS),
        (create_as("/a", CreateMode::Ttl), Code::BAD_ARGUMENTS),
        (delete("/"), Code::BAD_ARGUMENTS),
        (delete("/zookeeper"), Code::BAD_ARGUMENTS),
        (delete("/no/x"), Code::NO_NODE),
        (set("/e", 7), Code::BAD_VERSION),
        (set("bad", 0), Code::BAD_ARGUMENTS),
        (get("bad", false), Code::NO_NODE),
        (
            Request::Exists {
                path: "/a\0".into(),
                watch: false,
            },
            Code::BAD_ARGUMENTS,
        ),
    ] {
        assert_eq!(server.err(one, &request), expected, "{request:?}");
    }
}

#[test]
fn events_come_before_the_reply_that_shows_the_change() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    assert_eq!(
        server.err(
            two,
            &Request::Exists {
                path: "/w".into(),
                watch: true
            }
        ),
        Code::NO_NODE
    );
    server.send(one, 5, &create("/w"));
    server.prepare();
    server.commit();
    server.send(two, 6, &get("/w", true));
    server.send(two, 7, &set("/w", -1));
    server.settle();
    let frames = server.frames(two);
    let kinds: Vec<(i32, i32)> = frames
        .iter()
        .map(|f| (f.0.xid, JuteReader::new(&f.1).i32().unwrap()))
        .collect();
    assert_eq!(
        (kinds[0], kinds[1].0, kinds[2], kinds[3].0),
        ((-1, 1), 6, (-1, 3), 7)
    );
}

#[test]
fn a_multi_is_all_or_nothing() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let raw = MultiOps::encode_ops(&[
        create("/m"),
        create_as("/m/s-", CreateMode::PersistentSequential),
        create_as("/m/s-", CreateMode::PersistentSequential),
        set("/m", 0),
    ]);
    assert_eq!(
        server.err(one, &Request::Multi(MultiOps::from_encoded(&raw).unwrap())),
        Code::OK
    );
    assert_eq!(server.err(one, &get("/m/s-0000000001", false)), Code::OK);
    let raw = MultiOps::encode_ops(&[create("/n"), set("/m", 9), delete("/m/s-0000000001")]);
    let (header, body) = server.call(one, &Request::Multi(MultiOps::from_encoded(&raw).unwrap()));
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
            vec![Code::OK, Code::BAD_VERSION, Code::RUNTIME_INCONSISTENCY]
        )
    );
    assert_eq!(server.err(one, &create("/n")), Code::OK);
}

#[test]
fn an_idle_session_expires_with_its_ephemerals() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(1);
    server.call(one, &create_as("/mine", CreateMode::Ephemeral));
    server.call(two, &get("/mine", true));
    let mut notifications = Vec::new();
    for _ in 0..10 {
        server.wait(600);
        server.send(two, -2, &Request::Ping);
        server.settle();
        notifications.extend(server.frames(two));
    }
    assert!(server.is_closed(one) && !server.is_closed(two));
    assert_eq!(
        notifications.iter().filter(|f| f.0.xid == -1).count(),
        1,
        "the watch fired once"
    );
    assert_eq!(server.err(two, &get("/mine", false)), Code::NO_NODE);
}

#[test]
fn a_session_moves_and_its_old_connection_closes() {
    let mut server = SoloServer::new();
    let (one, session) = server.connect(0, 0, [0; 16]);
    server.call(one, &create_as("/mine", CreateMode::Ephemeral));
    let (stranger, refused) = server.connect(1, session, [9; 16]);
    assert_eq!(
        (refused, server.is_closed(stranger), server.is_closed(one)),
        (0, true, false)
    );
    server.send(one, 3, &set("/mine", -1));
    let (two, moved) = server.connect(1, session, [1; 16]);
    assert_eq!((moved, server.is_closed(one)), (session, true));
    assert_eq!(server.err(two, &set("/mine", 1)), Code::OK);
    assert_eq!(server.err(two, &Request::CloseSession), Code::OK);
    assert!(server.is_closed(two));
    let three = server.session(0);
    assert_eq!(server.err(three, &get("/mine", false)), Code::NO_NODE);
    assert_eq!(server.connect(0, session, [1; 16]).1, 0);
}

#[test]
fn a_deleted_parent_is_seen_through_a_closing_session() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let two = server.session(0);
    server.call(two, &create("/p"));
    server.call(one, &create_as("/p/e", CreateMode::Ephemeral));
    server.send(one, 4, &Request::CloseSession);
    server.send(two, 5, &delete("/p"));
    server.settle();
    assert_eq!(server.frames(two)[0].0.err, Code::OK);
}

#[test]
fn containers_and_ttl_nodes_are_deleted_when_due() {
    let mut server = SoloServer::new();
    let one = server.session(0);
    let record = |path: &'static str, mode| CreateRequest {
        path: path.into(),
        data: None,
        acl: OPEN_ACL,
        mode,
    };
    server.call(
        one,
        &Request::CreateContainer(record("/c", CreateMode::Container)),
    );
    server.call(
        one,
        &Request::CreateTtl(record("/t", CreateMode::Ttl), 1500),
    );
    server.call(one, &create("/c/x"));
    server.wait(1000);
    assert_eq!(
        (
            server.err(one, &get("/c", false)),
            server.err(one, &get("/t", false))
        ),
        (Code::OK, Code::OK)
    );
    server.call(one, &delete("/c/x"));
    server.wait(1000);
    assert_eq!(
        (
            server.err(one, &get("/c", false)),
            server.err(one, &get("/t", false))
        ),
        (Code::NO_NODE, Code::NO_NODE)
    );
    assert_eq!(
        server.err(
            one,
            &Request::CreateTtl(record("/t", CreateMode::Persistent), 100)
        ),
        Code::BAD_ARGUMENTS
    );
    assert_eq!(
        server.err(one, &Request::CreateTtl(record("/t", CreateMode::Ttl), 0)),
        Code::BAD_ARGUMENTS
    );
}

#[test]
fn malformed_input_affects_only_its_sender() {
    let mut server = SoloServer::new();
    let good = server.session(0);
    let bad = server.session(0);
    let short = [0, 0, 0, 10, 0, 0, 0, 9, 0, 0, 0, 1, 0, 0];
    server.shards[0].receive(bad.conn, &short);
    server.settle();
    assert_eq!(server.frames(bad)[0].0.err, Code::MARSHALLING_ERROR);
    server.shards[0].receive(bad.conn, &[0, 0, 0, 8, 0, 0, 0, 9, 0, 0, 0, 77]);
    server.settle();
    assert_eq!(
        (server.frames(bad)[0].0.err, server.is_closed(bad)),
        (Code::UNIMPLEMENTED, true)
    );
    let greedy = server.session(0);
    server.shards[0].receive(greedy.conn, &[0x7f, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 1]);
    server.settle();
    assert_eq!(
        (server.frames(greedy)[0].0.xid, server.is_closed(greedy)),
        (3, true)
    );
    assert_eq!(server.err(good, &Request::Ping), Code::OK);
}

#[test]
fn a_four_letter_command_is_answered_and_closed() {
    let mut server = SoloServer::new();
    let client = server.open(1);
    server.shards[1].receive(client.conn, b"ruok\n");
    server.settle();
    assert_eq!(server.take_received(client), b"imok");
    assert!(server.is_closed(client));
}
