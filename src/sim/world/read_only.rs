//! Runs with read-only mode, in which a visitor connects to servers that cannot commit writes.
//!
//! Such a server must not show a client an older state than it has seen or an uncommitted one, must
//! reject writes, and must disconnect its read-only clients once it has a leader again.

use super::*;
use crate::request::SimRequest;
use falconer_core::shard::Shard;
use falconer_core::shard::conn::ConnPhase;
use falconer_wire::code::Code;
use falconer_wire::jute::JuteReader;
use falconer_wire::record::{ConnectRequest, ConnectResponse};
use falconer_wire::response::ReplyHeader;

impl World {
    /// Visits the first shard of a random server.
    pub(super) fn visit_read_only(&mut self) {
        let server = 1 + self.rng.below(usize::from(self.plan.servers())) as u16;
        let committed = self.invariants.last_committed();
        let seen = *self.rng.pick(&[Zxid::ZERO, committed]);
        let entropy = u128::from(self.rng.roll()).to_le_bytes();
        let machine = self.machines.get_mut(&server).expect("the machine exists");
        let Some(process) = machine
            .process
            .as_mut()
            .filter(|_| machine.paused_until_us <= self.now_us)
        else {
            return;
        };
        let incarnation = process.incarnation;
        let shard = &mut process.shards[0].shard;
        // The previous visitor has stayed connected.
        if let Some((_, conn)) = self
            .visitors
            .remove(&server)
            .filter(|(visited, _)| *visited == incarnation)
        {
            let is_open = shard
                .conns()
                .any(|other| other.id == conn && other.phase == ConnPhase::Open);
            assert!(
                !is_open || !shard.is_writable(),
                "server {server} keeps a read-only client although it has a leader"
            );
            shard.closed(conn);
        }
        if shard.is_writable() {
            return;
        }
        let peer = "127.0.0.1:1000".parse().expect("an address");
        let Some(conn) = shard.accept(peer, ConnectionCounts::default(), entropy) else {
            return;
        };
        if visit(shard, conn, seen, committed).is_some() {
            falconer_wire::mark!("read-only client served");
            self.visitors.insert(server, (incarnation, conn));
        } else {
            shard.closed(conn);
        }
        self.on_socket_event(server, 0);
    }
}

/// Opens a read-only session, reads and tries to write. Returns `None` if the server does not
/// respond at once.
fn visit(shard: &mut Shard, conn: ConnId, seen: Zxid, committed: Zxid) -> Option<()> {
    let mut frame = Vec::new();
    let last_zxid_seen = seen.into();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen,
        timeout_ms: 4000,
        session: 0,
        password: &[0; 16],
        read_only: Some(true),
    }
    .encode(&mut frame);
    let welcome = exchange(shard, conn, &frame)?;
    let welcome = ConnectResponse::decode(&welcome).expect("a handshake response");
    assert!(
        welcome.session != 0 && welcome.read_only == Some(true),
        "a server without a leader answers with {welcome:?}"
    );

    let mut call = |xid, request: SimRequest| {
        frame.clear();
        request.encode_frame(xid, &mut frame);
        Some(
            ReplyHeader::decode(&mut JuteReader::new(&exchange(shard, conn, &frame)?))
                .expect("a response header"),
        )
    };
    let read = call(
        1,
        SimRequest::Exists {
            path: "/".into(),
            watch: false,
        },
    )?;
    let zxid = Zxid::from(read.zxid);
    assert!(
        read.err == Code::OK && (seen..=committed).contains(&zxid),
        "a read-only client that has seen {seen} reads at {zxid}: {read:?}"
    );
    let write = call(
        2,
        SimRequest::Delete {
            path: "/a".into(),
            version: -1,
        },
    )?;
    assert_eq!(
        write.err,
        Code::NOT_READ_ONLY,
        "a read-only client's write is not rejected"
    );
    Some(())
}

/// Sends one frame and returns the response without its length prefix.
fn exchange(shard: &mut Shard, conn: ConnId, frame: &[u8]) -> Option<Vec<u8>> {
    shard.receive(conn, frame);
    let output = shard.take_output(conn);
    let response = output.get(4..)?.to_vec();
    shard.sent(conn, output);
    Some(response)
}
