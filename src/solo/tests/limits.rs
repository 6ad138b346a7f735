//! Tests of server-wide limits on outstanding requests and connections. Per-shard limits are tested
//! in `bounds`.

use super::*;
use falconer_core::shard::bounds::ShardLimits;

#[test]
fn the_outstanding_limit_pauses_connections_with_pending_requests() {
    let shard_config = ShardConfig {
        requests_outstanding_max: 3,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config,
        ..ScenarioSetup::default()
    });
    let one = server.session(0);
    let two = server.session(0);
    for i in 0..10 {
        server.send(one, i, &create(&format!("/a{i}")));
    }
    server.send(two, 0, &create("/b0"));
    server.send(two, 1, &create("/b1"));
    // Three requests of the first client, and one of the second because it had none pending.
    assert_eq!(server.shards[0].report().outstanding, 4);
    server.shards[1].set_outstanding_elsewhere(4);
    let three = server.session(1);
    server.settle();
    let errs =
        |frames: Vec<DecodedReply>| frames.iter().map(|frame| frame.0.err).collect::<Vec<_>>();
    assert_eq!(
        (errs(server.frames(one)), errs(server.frames(two))),
        (vec![Code::OK; 10], vec![Code::OK; 2])
    );
    // Outstanding requests on other shards count too.
    server.shards[1].set_outstanding_elsewhere(3);
    server.send(three, 0, &create("/c0"));
    server.send(three, 1, &create("/c1"));
    assert_eq!(server.shards[1].report().outstanding, 1);
    server.settle();
    assert_eq!(errs(server.frames(three)), [Code::OK; 2]);
}

#[test]
fn backpressure_delays_every_shard_equally() {
    let mut setup = ScenarioSetup::default();
    setup.waiting.proposed_bytes_max = 64 << 10;
    let mut server = SoloServer::with(setup);
    let clients = [server.session(0), server.session(1)];
    // About 60 of these fill a batch, which reaches the limit.
    let write = Request::SetData {
        path: "/".into(),
        data: Some(&[0; 4096]),
        version: -1,
    };
    for client in clients {
        for xid in 1..=400 {
            server.send(client, xid, &write);
        }
    }
    for _ in 0..4 {
        server.prepare();
        server.commit();
    }
    server.act();
    let [first, second] = clients.map(|client| server.frames(client).len());
    assert!(
        first > 0 && 2 * second >= first && 2 * first >= second,
        "{first} and {second}"
    );
}

#[test]
fn connections_are_limited_per_address_and_in_total() {
    let shard_config = ShardConfig {
        connections_per_address_max: 2,
        connections_max: 5,
        ..ShardConfig::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config: shard_config.clone(),
        ..ScenarioSetup::default()
    });
    let mut accepted = |peer: &str, from_address, total| {
        server.shards[0]
            .accept(
                peer.parse().unwrap(),
                ConnectionCounts {
                    from_address,
                    total,
                },
                [0; 16],
            )
            .is_some()
    };
    assert!(accepted("10.0.0.1:1", 1, 4));
    assert!(!accepted("10.0.0.1:1", 2, 4), "the third from one address");
    assert!(!accepted("10.0.0.2:1", 0, 5), "the sixth in total");
    assert!(
        accepted("127.0.0.1:1", 4, 4)
            && accepted("[::1]:1", 4, 4)
            && accepted("[::ffff:127.0.0.1]:1", 4, 4),
        "loopback is exempt"
    );
    assert_eq!(server.shards[0].report().counters.connections_rejected, 2);
    let strict = ShardConfig {
        loopback_exempt: false,
        ..shard_config
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config: strict,
        ..ScenarioSetup::default()
    });
    assert!(
        server.shards[0]
            .accept(
                "127.0.0.1:1".parse().unwrap(),
                ConnectionCounts {
                    from_address: 2,
                    total: 2
                },
                [0; 16]
            )
            .is_none()
    );
}

#[test]
fn a_client_that_does_not_read_holds_up_no_other_large_write() {
    let bounds = ShardLimits {
        frame_bytes_max: 8 << 20,
        output_bytes_max: 20,
        ..ShardLimits::default()
    };
    let mut server = SoloServer::with(ScenarioSetup {
        shard_config: ShardConfig {
            bounds,
            ..ShardConfig::default()
        },
        ..Default::default()
    });
    let [stalled, other] = [server.session(0), server.session(0)];
    server.call(stalled, &create("/a"));
    server.listen(stalled, false);
    let data = vec![7; 7 << 20];
    let large = Request::SetData {
        path: "/a".into(),
        data: Some(&data),
        version: -1,
    };
    // The response to the first write fills the output while the second is being staged.
    server.send(stalled, 1, &set("/a", -1));
    server.send(stalled, 2, &large);
    server.send(other, 1, &large);
    let version_after = |server: &mut SoloServer| {
        for _ in 0..30 {
            server.wait(10);
        }
        server.shards[0].state().find("/a").unwrap().version()
    };
    assert_eq!(version_after(&mut server), 2);
    server.listen(stalled, true);
    assert_eq!(version_after(&mut server), 3);
}
