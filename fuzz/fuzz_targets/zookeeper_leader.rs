//! Fuzzes the messages and snapshots that a ZooKeeper leader sends during a takeover. The commit
//! position must never decrease.
#![no_main]

use falconer_zookeeper::{ZkFollower, ZkInput, ZkLeaderPacket, read_streamed};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let (mut input, mut follower) = (ZkInput::new(data), ZkFollower::default());
    follower.dial(1 << 32);
    while let Ok(packet) = ZkLeaderPacket::read(&mut input) {
        let before = follower.committed();
        match follower.take(packet) {
            Ok(None) => assert!(follower.committed() >= before),
            Ok(Some(zxid)) => match read_streamed(&mut input) {
                Ok(tree) => follower.install(tree, zxid),
                Err(_) => return,
            },
            Err(_) => follower.dial(1 << 32),
        }
    }
    if follower.barrier().is_some() {
        let _ = follower.take_over();
    }
});
