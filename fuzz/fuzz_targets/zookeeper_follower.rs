//! Fuzzes the messages of a ZooKeeper follower after a valid handshake, and ZooKeeper's election
//! messages. Falconer's own clients must be unaffected, unless the follower takes over their
//! sessions.
#![no_main]

use falconer_core::conn_id::ConnId;
use falconer_fuzz::server;
use falconer_solo::SoloServer;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_zookeeper::ZkInput;
use falconer_zookeeper::election::{ElectionGreeting, read_notification};
use falconer_zookeeper::learners::ZkLearnersConfig;
use falconer_zookeeper::packet::ZkLearnerPacket;
use libfuzzer_sys::fuzz_target;

const CONFIG: ZkLearnersConfig = ZkLearnersConfig {
    server: 1,
    shard: 1,
    boot: 1,
    ping_ms: 500,
    greeting_ms: 5000,
    silence_ms: 3000,
};
/// The session of the follower's only client.
const SESSION: i64 = 5 << 56 | 1;
const CREATE_SESSION: i32 = -10;

fn say(server: &mut SoloServer, link: ConnId, said: ZkLearnerPacket) {
    server
        .learners
        .as_mut()
        .expect("learners are enabled")
        .take(link, said);
}

fn follow(server: &mut SoloServer) -> ConnId {
    server.expect_learners(CONFIG);
    let last = server.shards[0].applied();
    let learners = server.learners.as_mut().expect("learners are enabled");
    learners.lead(Some(last.epoch()));
    let link = learners.accept("127.0.0.1:5000".into());
    let record = 4000i32.to_be_bytes().to_vec();
    let request = ZkLearnerPacket::Request {
        session: SESSION,
        cxid: 0,
        opcode: CREATE_SESSION,
        identities: vec![0; 4],
        record,
    };
    for said in [
        ZkLearnerPacket::Info {
            server: 5,
            observes: true,
            epoch: 0,
        },
        ZkLearnerPacket::AckEpoch { last },
        ZkLearnerPacket::Ack,
        request,
    ] {
        say(server, link, said);
    }
    server.settle();
    link
}

fuzz_target!(|data: &[u8]| {
    // Neither parser may read beyond its input.
    let _ = ElectionGreeting::read(&mut ZkInput::new(data));
    let _ = read_notification(&mut ZkInput::new(data));
    let mut server = server::start(1, false);
    let client = server::session(&mut server, 0, [7; 16]);
    let link = follow(&mut server);
    let mut input = ZkInput::new(data);
    while let Ok(said) = ZkLearnerPacket::read(&mut input) {
        say(&mut server, link, said);
        server.settle();
        let _ = server
            .learners
            .as_mut()
            .expect("learners are enabled")
            .take_effects();
    }
    if !server.is_closed(client) {
        server.take_received(client);
        let create = CreateRequest {
            path: "/here-".into(),
            data: None,
            acl: OPEN_ACL,
            mode: CreateMode::EphemeralSequential,
        };
        server.send(client, 1, &Request::Create(create));
        server.settle();
        assert!(
            !server.take_received(client).is_empty(),
            "the server stopped serving its own client"
        );
    }
});
