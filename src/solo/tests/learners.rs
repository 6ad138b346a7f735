//! Tests of ZooKeeper learners: replaying the history gives them the same tree, and their requests
//! complete correctly. The takeover follower plays the learner.

use super::*;
use falconer_core::conn_id::ConnId;
use falconer_core::handoff::committed::CommittedBatch;
use falconer_core::zk_password::password;
use falconer_tree::{ChangeKind, TreeView};
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::request::AclList;
use falconer_wire::request::opcode;
use falconer_zookeeper::learners::{ZkLearnerEffect, ZkLearnersConfig};
use falconer_zookeeper::packet::{self, ZkLeaderPacket, ZkLearnerPacket};
use falconer_zookeeper::{
    ZkFollower, ZkInput, ZkLinkPhase, ZkTree, ZkTxn, entry, read_streamed, write_streamed,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

/// An ACL with a `world` entry and a `digest` entry, so not the open ACL.
const CLOSED: &[u8] =
    b"\0\0\0\x02\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone\0\0\0\x01\0\0\0\x06digest\0\0\0\x03u:x";

fn copy_of(view: &TreeView) -> ZkTree {
    let mut bytes = Vec::new();
    write_streamed(view, &mut bytes).unwrap();
    read_streamed(&mut ZkInput::new(&bytes[..])).unwrap()
}

/// Returns everything that clients can observe in the tree, and the sessions.
fn shown(tree: &ZkTree) -> (BTreeMap<String, String>, Vec<(i64, i32)>) {
    let node = |(path, node): (&str, &falconer_zookeeper::ZkNode)| {
        let acl = if node.acl == falconer_zookeeper::ZkAclId::OPEN {
            &[][..]
        } else {
            tree.acl(node.acl)
        };
        (
            path.to_owned(),
            format!("{:?} {acl:?} {:?}", node.data, node.stat),
        )
    };
    (tree.nodes().map(node).collect(), tree.sessions().collect())
}

fn follow(tree: &mut ZkTree, committed: &CommittedBatch) {
    for (txn, step) in committed.steps() {
        let deleted = step
            .changes
            .iter()
            .filter(|change| change.kind == ChangeKind::Deleted)
            .map(|change| committed.path(change));
        let entry = entry(txn, deleted).expect("no transaction here needs a new snapshot");
        let read = ZkTxn::decode(&entry).unwrap();
        assert_eq!(read.zxid, txn.zxid.to_native());
        tree.apply(&read);
    }
}

fn random_request<'r>(rng: &mut StdRng, path: &'r str) -> Request<'r> {
    use CreateMode::*;
    let mode = [
        Persistent,
        Persistent,
        PersistentSequential,
        Ephemeral,
        EphemeralSequential,
    ][rng.random_range(0..5)];
    let acl = if rng.random_bool(0.2) {
        AclList::from_encoded(CLOSED).unwrap()
    } else {
        OPEN_ACL
    };
    let data = [None, Some(&b""[..]), Some(&b"data"[..])][rng.random_range(0..3)];
    let path = path.into();
    let version = rng.random_range(-1..2);
    let create = |mode| CreateRequest {
        path: std::borrow::Cow::clone(&path),
        data,
        acl,
        mode,
    };
    match rng.random_range(0..16) {
        0..=3 => Request::Create(create(mode)),
        4 | 5 => Request::Create2(create(mode)),
        6 => Request::CreateContainer(create(Container)),
        7 => Request::CreateTtl(create(Ttl), 700),
        8 | 9 => Request::SetData {
            path,
            data,
            version,
        },
        10 => Request::SetAcl { path, acl, version },
        11 | 12 => Request::Delete { path, version },
        13 => Request::Extension(ExtensionRequest::CreateIfNotExists(create(Persistent))),
        14 => Request::Extension(ExtensionRequest::TryRemove { path, version }),
        _ => Request::Extension(ExtensionRequest::RemoveRecursive { path, nodes_max: 5 }),
    }
}

/// Encodes the requests that are allowed in a multi.
fn as_multi(mut requests: Vec<Request<'_>>) -> Vec<u8> {
    requests.retain(|request| !matches!(request, Request::SetAcl { .. }));
    MultiOps::encode_ops(&requests)
}

fn run(seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut server = SoloServer::with(ScenarioSetup {
        state: || TreeState::new(false),
        ..ScenarioSetup::default()
    });
    let mut clients = vec![server.session(0), server.session(1)];
    let mut tree = copy_of(server.shards[0].state());
    for _ in 0..60 {
        for _ in 0..rng.random_range(1..20) {
            let paths: Vec<String> = (0..3)
                .map(|_| {
                    (0..rng.random_range(1..=3))
                        .map(|_| ["/a", "/b", "/b-"][rng.random_range(0..3)])
                        .collect()
                })
                .collect();
            let mut requests: Vec<Request<'_>> =
                paths.iter().map(|path| random_request(rng, path)).collect();
            let raw;
            let request = if rng.random_bool(0.3) {
                raw = as_multi(requests);
                Request::Multi(MultiOps::from_encoded(&raw).unwrap())
            } else {
                requests.swap_remove(0)
            };
            let client = clients[rng.random_range(0..clients.len())];
            server.send(client, 1, &request);
        }
        if rng.random_bool(0.1) {
            let gone = clients.swap_remove(0);
            server.send(gone, 2, &Request::CloseSession);
        }
        server.pass(rng.random_range(0..400));
        for client in &clients {
            server.send(*client, -2, &Request::Ping);
        }
        loop {
            server.prepare();
            let published = server.publish();
            for committed in server.published(0) {
                follow(&mut tree, committed);
            }
            if !(published | server.apply(0) | server.apply(1) | server.act()) {
                break;
            }
        }
        let ours = copy_of(server.shards[0].state());
        assert_eq!(shown(&tree), shown(&ours), "seed {seed}");
        assert_eq!(tree.digest(), ours.digest(), "seed {seed}");
        while clients.len() < 2 {
            clients.push(server.open(0));
            let client = *clients.last().unwrap();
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
            server.receive(client, &frame);
        }
    }
}

#[test]
fn learners_have_the_same_tree() {
    for seed in 0..15 {
        run(seed);
    }
}

// ---- over a link

const CONFIG: ZkLearnersConfig = ZkLearnersConfig {
    server: 1,
    shard: 1,
    boot: 1,
    ping_ms: 500,
    greeting_ms: 5000,
    silence_ms: 3000,
};
/// A session id chosen by the learner.
const SESSION: i64 = 0x0500_0000_0000_0001;
const CREATE_SESSION: i32 = -10;

/// A simulated ZooKeeper learner.
struct SimulatedZkLearner {
    link: ConnId,
    follower: ZkFollower,
    /// Responses received: session, cxid, type and result of each transaction with a cxid, and the
    /// type of other packets.
    packets: Vec<(i64, i32, i32, i32)>,
}

const SYNC: i32 = 7;
const REVALIDATE: i32 = 6;

impl SimulatedZkLearner {
    fn join(server: &mut SoloServer) -> SimulatedZkLearner {
        let link = server
            .learners
            .as_mut()
            .unwrap()
            .accept("127.0.0.1:5000".into());
        let mut stock = SimulatedZkLearner {
            link,
            follower: ZkFollower::default(),
            packets: Vec::new(),
        };
        stock.follower.dial(5);
        for _ in 0..4 {
            stock.exchange(server);
        }
        assert_eq!(stock.follower.phase(), ZkLinkPhase::Following);
        stock
    }

    /// Delivers the pending packets in both directions. The test responds to pings itself.
    fn exchange(&mut self, server: &mut SoloServer) {
        let packets = self.follower.outgoing();
        self.send(server, &packets);
        server.settle();
        for effect in server.learners.as_mut().unwrap().take_effects() {
            match effect {
                ZkLearnerEffect::Say { link, bytes } if link == self.link => self.receive(&bytes),
                ZkLearnerEffect::SendTree { link, view } if link == self.link => {
                    let zxid = view.applied();
                    self.follower.install(copy_of(&view), zxid);
                }
                ZkLearnerEffect::Close { link } if link == self.link => self.follower.hang_up(),
                _ => {}
            }
        }
    }

    fn send(&self, server: &mut SoloServer, mut packets: &[u8]) {
        while !packets.is_empty() {
            let mut input = ZkInput::new(packets);
            let packet = ZkLearnerPacket::read(&mut input).unwrap();
            server.learners.as_mut().unwrap().take(self.link, packet);
            packets = &packets[input.offset() as usize..];
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let mut rest = bytes;
        while !rest.is_empty() {
            let mut reader = JuteReader::new(rest);
            let kind = reader.i32().unwrap();
            let _zxid = reader.i64().unwrap();
            let data = reader.buffer().unwrap().unwrap_or_default();
            let mut fields = JuteReader::new(data);
            match kind {
                2 => {
                    let session = fields.i64().unwrap();
                    let cxid = fields.i32().unwrap();
                    let _ = fields.i64();
                    let _ = fields.i64();
                    let kind = fields.i32().unwrap();
                    if cxid != 0 || kind == CREATE_SESSION {
                        self.packets.push((
                            session,
                            cxid,
                            kind,
                            if kind == -1 { fields.i32().unwrap() } else { 0 },
                        ));
                    }
                }
                SYNC => self.packets.push((0, 0, SYNC, 0)),
                REVALIDATE => self.packets.push((
                    fields.i64().unwrap(),
                    0,
                    REVALIDATE,
                    i32::from(fields.bool().unwrap()),
                )),
                _ => {}
            }
            let mut input = ZkInput::new(rest);
            let packet = ZkLeaderPacket::read(&mut input).unwrap();
            // Here the tree is passed separately from the byte stream.
            self.follower.take(packet).unwrap();
            rest = &rest[input.offset() as usize..];
        }
    }

    fn submit(&self, server: &mut SoloServer, session: i64, cxid: i32, request: &Request<'_>) {
        let mut frame = Vec::new();
        request.encode_frame(0, &mut frame);
        let opcode = i32::from_be_bytes(frame[8..12].try_into().unwrap());
        self.submit_raw(server, session, cxid, opcode, &frame[12..]);
    }

    fn submit_raw(
        &self,
        server: &mut SoloServer,
        session: i64,
        cxid: i32,
        opcode: i32,
        record: &[u8],
    ) {
        let mut packets = Vec::new();
        packet::request(session, cxid, opcode, record, &mut packets);
        self.send(server, &packets);
    }

    fn revalidate(&self, server: &mut SoloServer, session: i64) {
        server.learners.as_mut().unwrap().take(
            self.link,
            ZkLearnerPacket::Revalidate {
                session,
                timeout_ms: 4000,
            },
        );
    }

    /// Takes the responses received since the last call.
    fn answers(&mut self, server: &mut SoloServer) -> Vec<(i64, i32, i32, i32)> {
        self.exchange(server);
        assert_eq!(
            shown(self.follower.tree()),
            shown(&copy_of(server.shards[0].state()))
        );
        std::mem::take(&mut self.packets)
    }
}

fn followed() -> (SoloServer, SimulatedZkLearner) {
    let mut server = SoloServer::new();
    server.expect_learners(CONFIG);
    let epoch = server.shards[0].applied().epoch();
    server.learners.as_mut().unwrap().lead(Some(epoch));
    let stock = SimulatedZkLearner::join(&mut server);
    (server, stock)
}

#[test]
fn every_request_is_answered_by_a_transaction() {
    let (mut server, mut stock) = followed();
    stock.submit_raw(
        &mut server,
        SESSION,
        0,
        CREATE_SESSION,
        &4000i32.to_be_bytes(),
    );
    assert_eq!(
        stock.answers(&mut server),
        [(SESSION, 0, CREATE_SESSION, 0)]
    );
    stock.submit(
        &mut server,
        SESSION,
        1,
        &create_as("/e", CreateMode::Ephemeral),
    );
    stock.submit(&mut server, SESSION, 2, &create("/e/x"));
    stock.submit(&mut server, SESSION, 3, &Request::Sync { path: "/".into() });
    stock.submit(&mut server, SESSION, 4, &set("/e", 0));
    // Requests that no ZooKeeper sends, and malformed ones.
    stock.submit_raw(&mut server, SESSION, 5, opcode::RECONFIG, &[]);
    stock.submit_raw(&mut server, SESSION, 6, opcode::SET_DATA, &[1]);
    let wanted = [
        (SESSION, 1, opcode::CREATE, 0),
        (SESSION, 2, -1, Code::NO_CHILDREN_FOR_EPHEMERALS.0),
        (SESSION, 4, opcode::SET_DATA, 0),
        (SESSION, 5, -1, Code::UNIMPLEMENTED.0),
        (SESSION, 6, -1, Code::MARSHALLING_ERROR.0),
    ];
    let mut answers = stock.answers(&mut server);
    let sync = answers.iter().position(|answer| answer.2 == SYNC).unwrap();
    answers.remove(sync);
    assert!(sync >= 2 && answers == wanted, "{answers:?}");
    stock.submit_raw(&mut server, SESSION, 7, opcode::CLOSE_SESSION, &[]);
    assert_eq!(
        stock.answers(&mut server),
        [(SESSION, 7, opcode::CLOSE_SESSION, 0)]
    );
    let client = server.session(0);
    assert_eq!(server.err(client, &get("/e", false)), Code::NO_NODE);
}

#[test]
fn a_session_belongs_to_the_server_that_resumed_it_last() {
    let (mut server, mut stock) = followed();
    stock.submit_raw(
        &mut server,
        SESSION,
        0,
        CREATE_SESSION,
        &4000i32.to_be_bytes(),
    );
    stock.answers(&mut server);
    // The session moves to a direct client, and requests on its old connection are rejected. So is
    // a sync, which still gets a response.
    let (client, session) = server.connect(0, SESSION, password(SESSION));
    assert_eq!(session, SESSION);
    stock.answers(&mut server);
    stock.submit(&mut server, SESSION, 9, &create("/late"));
    stock.submit(
        &mut server,
        SESSION,
        10,
        &Request::Sync { path: "/".into() },
    );
    let moved = -118;
    assert_eq!(
        stock.answers(&mut server),
        [(SESSION, 9, -1, moved), (0, 0, SYNC, 0)]
    );
    assert_eq!(server.err(client, &get("/late", false)), Code::NO_NODE);
    // The session moves back.
    stock.revalidate(&mut server, SESSION);
    stock.revalidate(&mut server, 77);
    let answers: Vec<_> = stock
        .answers(&mut server)
        .into_iter()
        .filter(|answer| answer.2 == REVALIDATE)
        .collect();
    assert_eq!(
        answers,
        [(SESSION, 0, REVALIDATE, 1), (77, 0, REVALIDATE, 0)]
    );
    assert!(server.is_closed(client));
    stock.submit(&mut server, SESSION, 1, &create("/here"));
    assert_eq!(
        stock.answers(&mut server),
        [(SESSION, 1, opcode::CREATE, 0)]
    );
}

#[test]
fn sessions_live_while_a_learner_reports_activity() {
    let (mut server, mut stock) = followed();
    for session in [SESSION, SESSION + 1] {
        stock.submit_raw(
            &mut server,
            session,
            0,
            CREATE_SESSION,
            &2000i32.to_be_bytes(),
        );
    }
    stock.answers(&mut server);
    for _ in 0..10 {
        server.wait(500);
        stock.exchange(&mut server);
        server.learners.as_mut().unwrap().take(
            stock.link,
            ZkLearnerPacket::Pong {
                sessions: vec![SESSION],
            },
        );
    }
    server.wait(500);
    let left: Vec<i64> = server.shards[0]
        .state()
        .sessions()
        .map(|(id, _)| id)
        .collect();
    assert_eq!(left, [SESSION]);
}

#[test]
fn links_close_on_a_leader_change_and_on_timeout() {
    let (mut server, mut stock) = followed();
    server.learners.as_mut().unwrap().lead(None);
    stock.exchange(&mut server);
    assert_eq!(stock.follower.phase(), ZkLinkPhase::Apart);
    let link = server
        .learners
        .as_mut()
        .unwrap()
        .accept("127.0.0.1:5000".into());
    server.learners.as_mut().unwrap().take(
        link,
        ZkLearnerPacket::Info {
            server: 5,
            observes: true,
            epoch: 0,
        },
    );
    assert!(
        server.learners.as_ref().unwrap().is_empty(),
        "no learner is accepted without a leader"
    );
    let (mut server, _) = followed();
    server.wait(3500);
    assert!(server.learners.as_ref().unwrap().is_empty());
}

/// A learner that is ahead would append this history to its own, and have both after its next
/// restart.
#[test]
fn a_server_with_data_from_elsewhere_is_refused() {
    let (mut server, _) = followed();
    let applied = server.shards[0].applied();
    for (epoch, last, is_taken) in [
        (1, applied, true),
        (1, applied.next(), false),
        (2, applied, false),
    ] {
        let learners = server.learners.as_mut().unwrap();
        let link = learners.accept("127.0.0.1:5000".into());
        learners.take(
            link,
            ZkLearnerPacket::Info {
                server: 6,
                observes: true,
                epoch,
            },
        );
        learners.take(link, ZkLearnerPacket::AckEpoch { last });
        let sends_tree = learners
            .take_effects()
            .iter()
            .any(|effect| matches!(effect, ZkLearnerEffect::SendTree { .. }));
        assert_eq!(sends_tree, is_taken, "{epoch} {last}");
    }
}

#[test]
fn a_learner_that_cannot_be_updated_gets_a_new_snapshot() {
    let mut server = SoloServer::with(ScenarioSetup {
        counter_max: 20,
        ..ScenarioSetup::default()
    });
    server.expect_learners(CONFIG);
    server.learners.as_mut().unwrap().lead(Some(1));
    let mut stock = SimulatedZkLearner::join(&mut server);
    let client = server.session(0);
    while server.shards[0].applied().epoch() == 1 {
        assert_eq!(stock.follower.phase(), ZkLinkPhase::Following);
        server.call(client, &set("/", -1));
        stock.exchange(&mut server);
    }
    assert_eq!(
        stock.follower.phase(),
        ZkLinkPhase::Apart,
        "an epoch cannot begin in the middle"
    );
}

/// A learner is trusted for its clients' identities and for nothing else.
#[test]
fn arbitrary_learner_packets_do_not_affect_local_clients() {
    let rng = &mut StdRng::seed_from_u64(7);
    let (mut server, mut stock) = followed();
    let client = server.session(0);
    let ours = server.shards[0].state().sessions().next().unwrap().0;
    server.call(client, &create_as("/ours", CreateMode::Ephemeral));
    let sessions = [
        SESSION,
        SESSION + 1,
        ours,
        0,
        -1,
        i64::MIN,
        !0xff_ffff,
        0x7f << 56,
    ];
    let opcodes = [
        1, 2, 5, 7, 9, 13, 14, 15, 16, 19, 20, 21, 501, 503, -10, -11, -12, -13, -14, -15, 0,
    ];
    for round in 0..3000 {
        let session = sessions[rng.random_range(0..sessions.len())];
        let cxid = rng.random_range(0..9);
        let paths: Vec<String> = (0..2)
            .map(|_| format!("/{}", rng.random_range(0..3)))
            .collect();
        match rng.random_range(0..10) {
            0..=4 => {
                let request = random_request(rng, &paths[0]);
                let other = random_request(rng, &paths[1]);
                let raw = as_multi(vec![request.clone(), other]);
                let multi = Request::Multi(MultiOps::from_encoded(&raw).unwrap());
                stock.submit(
                    &mut server,
                    session,
                    cxid,
                    if rng.random_bool(0.3) {
                        &multi
                    } else {
                        &request
                    },
                );
            }
            5 | 6 => stock.submit_raw(
                &mut server,
                session,
                0,
                CREATE_SESSION,
                &rng.random_range(-9..9000i32).to_be_bytes(),
            ),
            // Any learner that knows a session id can resume it.
            7 if session != ours => stock.revalidate(&mut server, session),
            _ => {
                let record: Vec<u8> = (0..rng.random_range(0..30))
                    .map(|_| rng.random_range(0..4))
                    .collect();
                stock.submit_raw(
                    &mut server,
                    session,
                    cxid,
                    opcodes[rng.random_range(0..opcodes.len())],
                    &record,
                );
            }
        }
        if round % 20 == 0 {
            stock.answers(&mut server);
            assert_eq!(stock.follower.phase(), ZkLinkPhase::Following);
            assert_eq!(server.err(client, &set("/ours", -1)), Code::OK);
        }
    }
}
