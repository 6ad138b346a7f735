//! Authentication of peer frames.

use criterion::{Criterion, Throughput};
use falconer_zab::peer::{
    FrameReceiver, PeerHandshake, PeerHello, PeerSecretKey, SessionKeys, frame_around,
};
use std::hint::black_box;

/// Performs a peer handshake and returns the session keys of both ends.
fn session() -> Vec<SessionKeys> {
    let us = |server| PeerHello {
        server,
        cluster: 7,
        has_history: true,
        run_id: 9,
        uses: 1,
        reads: falconer_wire::link_version::CURRENT,
    };
    let mut said = Vec::new();
    let mut sides = [
        PeerHandshake::listen(us(1), vec![2], PeerSecretKey::none(), [2; 32]),
        PeerHandshake::dial(us(2), 1, PeerSecretKey::none(), [1; 32], &mut said),
    ];
    let mut keys = Vec::new();
    for step in 0..4 {
        let side = &mut sides[step % 2];
        let mut out = Vec::new();
        while !said.is_empty() {
            let rest = said.split_off(side.wanted().min(said.len()));
            keys.extend(
                side.receive(&said, &mut out)
                    .unwrap()
                    .map(|established| established.keys),
            );
            said = rest;
        }
        said = out;
    }
    keys
}

/// Measures one peer frame: computing its MAC, copying it once as the kernel would, verifying it
/// and parsing it.
pub(crate) fn measure(c: &mut Criterion) {
    let mut group = c.benchmark_group("peer-frame");
    for (name, bytes) in [
        ("heartbeat", 0),
        ("batch of 4 KiB", 4 << 10),
        ("batch of 256 KiB", 256 << 10),
    ] {
        let mut keys = session().into_iter();
        let mut receive = FrameReceiver::new(keys.next().unwrap().receive);
        let mut send = keys.next().unwrap().send;
        let batch = vec![7; bytes];
        let head = [&((21 + bytes) as u32).to_le_bytes()[..], &[9; 21]].concat();
        group.throughput(Throughput::Bytes(bytes.max(1) as u64));
        group.bench_function(name, |b| {
            b.iter(|| {
                let (before, mac) = frame_around(&mut send, &head, &batch);
                let mut pieces = [&before[..], &head, &batch, &mac].into_iter();
                let mut piece = pieces.next().unwrap();
                while !piece.is_empty() {
                    let mut room = receive.room();
                    let mut filled = 0;
                    for part in room.parts_mut() {
                        let mut at = 0;
                        while at < part.len() && !piece.is_empty() {
                            let count = (part.len() - at).min(piece.len());
                            part[at..at + count].copy_from_slice(&piece[..count]);
                            at += count;
                            piece = &piece[count..];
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
