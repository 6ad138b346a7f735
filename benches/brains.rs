//! Measures the state machines without I/O: pipelined reads and writes from request frame to response, and peer frame verification.
//! Run with `cargo bench --bench brains`. Under `cargo test --benches`, each benchmark runs once.

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use falconer_core::peer::{FrameReceiver, PeerHandshake, PeerHello, PeerSecretKey, SessionKeys, frame_around};
use falconer_core::pipeline::solo::{SoloClient, SoloConfig, SoloServer};
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::SequencerConfig;
use falconer_core::shard::ShardConfig;
use falconer_core::tree::TreeState;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use std::hint::black_box;

const PIPELINED: usize = 20;

/// A server with one client.
struct BenchServer {
    server: SoloServer,
    client: SoloClient,
}

impl BenchServer {
    fn new() -> BenchServer {
        let prepare = PrepareConfig { extended_types_enabled: true, ..PrepareConfig::default() };
        let node = SequencerConfig { prepare, ..SequencerConfig::alone(1, 1) };
        let config = SoloConfig { cluster: 1, replica: ShardConfig::default(), node, state: TreeState::new(false), keeps_batches: false };
        let mut server = SoloServer::start(config);
        let client = server.accept(0, [1; 16]);
        assert!(server.shake_hands(client, 0, &[0; 16], 5000) > 0);
        BenchServer { server, client }
    }

    /// Runs `requests` through the whole server and returns the size of the responses in bytes.
    fn answer(&mut self, requests: &[u8]) -> usize {
        self.server.receive(self.client, requests);
        self.server.prepare();
        self.server.commit();
        self.server.act();
        self.server.take_received(self.client).len()
    }
}

fn frames(request: &Request<'_>) -> Vec<u8> {
    let mut frames = Vec::new();
    (0..PIPELINED).for_each(|xid| request.encode_frame(xid as i32, &mut frames));
    frames
}

fn brains(c: &mut Criterion) {
    let mut server = BenchServer::new();
    let data = vec![7u8; 1024];
    let mut create = Vec::new();
    for path in ["/bench", "/bench/node"] {
        Request::Create(CreateRequest { path: path.into(), data: Some(&data), acl: OPEN_ACL, mode: CreateMode::Persistent })
            .encode_frame(1, &mut create);
    }
    server.answer(&create);
    let mut group = c.benchmark_group("brains");
    group.throughput(Throughput::Elements(PIPELINED as u64));
    let get = frames(&Request::GetData { path: "/bench/node".into(), watch: false });
    group.bench_function("get 1 KiB", |b| b.iter(|| black_box(server.answer(&get))));
    let set = frames(&Request::SetData { path: "/bench/node".into(), data: Some(&data[..100]), version: -1 });
    group.bench_function("set 100 B", |b| b.iter(|| black_box(server.answer(&set))));
    let create = frames(&Request::Create(CreateRequest {
        path: "/bench/n-".into(),
        data: Some(&data[..100]),
        acl: OPEN_ACL,
        mode: CreateMode::PersistentSequential,
    }));
    group.bench_function("create 100 B", |b| b.iter(|| black_box(server.answer(&create))));
    group.finish();
}

/// Performs a peer handshake and returns the session keys of both ends.
fn session() -> Vec<SessionKeys> {
    let us = |server| PeerHello { server, cluster: 7, has_history: true, incarnation: 9, uses: 1, reads: 2 };
    let mut said = Vec::new();
    let mut sides = [
        PeerHandshake::listen(us(1), vec![2], PeerSecretKey::none(), [2; 32]),
        PeerHandshake::dial(us(2), 1, PeerSecretKey::none(), [1; 32], &mut said),
    ];
    let mut keys = Vec::new();
    for step in 0..4 {
        let (side, mut out) = (&mut sides[step % 2], Vec::new());
        while !said.is_empty() {
            let rest = said.split_off(side.wanted().min(said.len()));
            keys.extend(side.receive(&said, &mut out).unwrap().map(|established| established.keys));
            said = rest;
        }
        said = out;
    }
    keys
}

/// Measures one peer frame: computing its MAC, copying it once as the kernel would, verifying it and parsing it.
fn links(c: &mut Criterion) {
    let mut group = c.benchmark_group("links");
    for (name, bytes) in [("heartbeat", 0), ("batch of 4 KiB", 4 << 10), ("batch of 256 KiB", 256 << 10)] {
        let mut keys = session().into_iter();
        let (mut receive, mut send) = (FrameReceiver::new(keys.next().unwrap().receive), keys.next().unwrap().send);
        let batch = vec![7; bytes];
        let head = [&((21 + bytes) as u32).to_le_bytes()[..], &[9; 21]].concat();
        group.throughput(Throughput::Bytes(bytes.max(1) as u64));
        group.bench_function(name, |b| {
            b.iter(|| {
                let (before, mac) = frame_around(&mut send, &head, &batch);
                let mut pieces = [&before[..], &head, &batch, &mac].into_iter();
                let mut piece = pieces.next().unwrap();
                while !piece.is_empty() {
                    let (mut room, mut filled) = (receive.room(), 0);
                    for part in room.parts_mut() {
                        let mut at = 0;
                        while at < part.len() && !piece.is_empty() {
                            let count = (part.len() - at).min(piece.len());
                            part[at..at + count].copy_from_slice(&piece[..count]);
                            (at, piece) = (at + count, &piece[count..]);
                            while piece.is_empty() && pieces.len() > 0 {
                                piece = pieces.next().unwrap();
                            }
                        }
                        filled += at;
                    }
                    receive.filled(room, filled).unwrap();
                }
                black_box(receive.next_frame().expect("the frame is complete"))
            });
        });
    }
    group.finish();
}

criterion_group!(benches, brains, links);
criterion_main!(benches);
