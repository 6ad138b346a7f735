//! Runs both sides of a link in memory. Covers every refusal, and frames that are modified,
//! replayed, dropped, reordered or reflected.

use super::*;
use falconer_auth::tls::BadCertificate;
use falconer_wire::limits::{PEER_FRAME_BYTES_MAX, PEER_READ_AHEAD_BYTES};
use falconer_wire::link_version;
use falconer_wire::raw_batch::RawBatch;
use proptest::prelude::*;

const CLUSTER: u128 = 0xfeed;

fn us(server: u16) -> PeerHello {
    PeerHello {
        server,
        cluster: CLUSTER,
        has_history: true,
        run_id: 100 + u128::from(server),
        uses: 1,
        reads: link_version::CURRENT,
    }
}

fn secret() -> PeerSecretKey {
    PeerSecretKey::new(b"a secret of some length", None)
}

/// One side of a handshake and its outcome.
struct Side {
    handshake: PeerHandshake,
    outcome: Option<Result<HandshakeOutcome, HandshakeRefusal>>,
    /// Number of bytes consumed.
    read: usize,
}

impl Side {
    fn new(handshake: PeerHandshake) -> Side {
        Side {
            handshake,
            outcome: None,
            read: 0,
        }
    }

    /// Consumes as much of `bytes` as the handshake wants, in chunks of `chunk` bytes, and returns
    /// the response.
    fn hear(&mut self, bytes: &mut Vec<u8>, chunk: usize) -> Vec<u8> {
        let mut out = Vec::new();
        while self.outcome.is_none() && !bytes.is_empty() {
            let taken: Vec<u8> = bytes
                .drain(..self.handshake.wanted().min(chunk).min(bytes.len()))
                .collect();
            self.read += taken.len();
            self.outcome = self.handshake.receive(&taken, &mut out).transpose();
        }
        out
    }
}

/// Runs a handshake, letting `meddle` modify each message in transit. Returns the dialler and the
/// listener.
fn exchange(
    dials: PeerHandshake,
    first: Vec<u8>,
    listens: PeerHandshake,
    meddle: &mut dyn FnMut(usize, &mut Vec<u8>),
) -> [Side; 2] {
    let mut sides = [Side::new(listens), Side::new(dials)];
    let mut message = first;
    for step in 0..6 {
        meddle(step, &mut message);
        message = sides[step % 2].hear(&mut message, 7);
    }
    let [listens, dials] = sides;
    [dials, listens]
}

fn dial(me: PeerHello, peer: u16, secret: PeerSecretKey) -> (PeerHandshake, Vec<u8>) {
    let mut first = Vec::new();
    let dials = PeerHandshake::dial(me, peer, secret, [7; 32], &mut first);
    (dials, first)
}

fn run_handshake(
    me: PeerHello,
    peer: u16,
    own: PeerSecretKey,
    other: PeerHello,
    theirs: PeerSecretKey,
) -> [Option<Result<PeerHello, HandshakeRefusal>>; 2] {
    let (dials, first) = dial(me, peer, own);
    let listens = PeerHandshake::listen(other, vec![1, 2, 3], theirs, [8; 32]);
    exchange(dials, first, listens, &mut |_, _| {})
        .map(|side| side.outcome.map(|outcome| outcome.map(|e| e.peer)))
}

/// Returns the session keys of the dialler and of the listener.
fn session() -> (SessionKeys, SessionKeys) {
    let (dials, first) = dial(us(2), 1, secret());
    let [dials, listens] = exchange(
        dials,
        first,
        PeerHandshake::listen(us(1), vec![2], secret(), [8; 32]),
        &mut |_, _| {},
    );
    (
        dials.outcome.unwrap().ok().unwrap().keys,
        listens.outcome.unwrap().ok().unwrap().keys,
    )
}

#[test]
fn two_servers_complete_the_handshake() {
    for secret in [secret(), PeerSecretKey::none()] {
        assert_eq!(
            run_handshake(us(2), 1, secret.clone(), us(1), secret),
            [Some(Ok(us(1))), Some(Ok(us(2)))]
        );
    }
    let fresh = PeerHello {
        has_history: false,
        cluster: 5,
        ..us(2)
    };
    assert_eq!(
        run_handshake(fresh, 1, secret(), us(1), secret()),
        [Some(Ok(us(1))), Some(Ok(fresh))],
        "the cluster id is ignored without data"
    );
}

#[test]
fn a_peer_without_leases_is_refused_in_both_directions() {
    let old = |server| PeerHello {
        reads: link_version::OLDEST - 1,
        ..us(server)
    };
    let told = Some(Err(HandshakeRefusal::ByPeer(RemoteRefusal::Version)));
    let refused = Some(Err(HandshakeRefusal::NoLeases));
    assert_eq!(
        run_handshake(old(2), 1, secret(), us(1), secret()),
        [told, refused]
    );
    assert_eq!(
        run_handshake(us(2), 1, secret(), old(1), secret()),
        [refused, told]
    );
}

#[test]
fn a_newer_release_is_accepted_until_its_ensemble_upgrades() {
    let reads = link_version::CURRENT;
    let uses = reads + 1;
    let newer = |server| PeerHello {
        reads: reads + 1,
        ..us(server)
    };
    let upgraded = |server| PeerHello {
        uses,
        ..newer(server)
    };
    assert_eq!(
        run_handshake(us(2), 1, secret(), newer(1), secret()),
        [Some(Ok(newer(1))), Some(Ok(us(2)))]
    );
    assert_eq!(
        run_handshake(upgraded(2), 1, secret(), newer(1), secret()),
        [Some(Ok(newer(1))), Some(Ok(upgraded(2)))],
        "the peer does not know the new format yet"
    );
    let told = Some(Err(HandshakeRefusal::ByPeer(RemoteRefusal::Version)));
    let too_old = Some(Err(HandshakeRefusal::TooOld { reads, uses }));
    assert_eq!(
        run_handshake(us(2), 1, secret(), upgraded(1), secret()),
        [told, too_old]
    );
    let too_new = Some(Err(HandshakeRefusal::TooNew { uses, reads }));
    assert_eq!(
        run_handshake(upgraded(2), 1, secret(), us(1), secret()),
        [told, too_new]
    );
}

#[test]
fn every_rejection_is_distinct_and_reported_to_the_peer() {
    let by_peer = |told| Some(Err(HandshakeRefusal::ByPeer(told)));
    let stray = PeerHello {
        cluster: 5,
        ..us(2)
    };
    let wrong = PeerSecretKey::new(b"another secret of some length", None);
    let cases = [
        (
            run_handshake(us(9), 1, secret(), us(1), secret()),
            HandshakeRefusal::Unknown(9),
            RemoteRefusal::Unknown,
        ),
        (
            run_handshake(us(1), 1, secret(), us(1), secret()),
            HandshakeRefusal::Mine(1),
            RemoteRefusal::Mine,
        ),
        (
            run_handshake(us(3), 1, secret(), us(2), secret()),
            HandshakeRefusal::NotMe(1),
            RemoteRefusal::NotMe,
        ),
        (
            run_handshake(us(1), 2, secret(), us(2), secret()),
            HandshakeRefusal::Direction(1),
            RemoteRefusal::Direction,
        ),
        (
            run_handshake(us(2), 1, wrong, us(1), secret()),
            HandshakeRefusal::SecretWrong,
            RemoteRefusal::Secret,
        ),
        (
            run_handshake(us(2), 1, PeerSecretKey::none(), us(1), secret()),
            HandshakeRefusal::SecretMissing,
            RemoteRefusal::Secret,
        ),
        (
            run_handshake(us(2), 1, secret(), us(1), PeerSecretKey::none()),
            HandshakeRefusal::SecretUnexpected,
            RemoteRefusal::Secret,
        ),
        (
            run_handshake(stray, 1, secret(), us(1), secret()),
            HandshakeRefusal::Cluster {
                ours: CLUSTER,
                theirs: 5,
            },
            RemoteRefusal::Cluster,
        ),
    ];
    for (outcomes, refusal, told) in cases {
        assert_eq!(outcomes, [by_peer(told), Some(Err(refusal))], "{refusal}");
    }
}

#[test]
fn only_an_authenticated_peer_with_the_mark_supersedes() {
    let rebuilt = lineage::rebuilt_from(CLUSTER, 9 << 64);
    let marked = lineage::superseding(CLUSTER, rebuilt);
    // The fourth message is the listener's proof.
    let superseded = |dialler: u128, listener: u128, is_proof_intact: bool| {
        let hello = |server, cluster| PeerHello {
            cluster,
            ..us(server)
        };
        let (dials, first) = dial(hello(3, dialler), 1, secret());
        let listens = PeerHandshake::listen(hello(1, listener), vec![3], secret(), [8; 32]);
        let meddle = &mut |step: usize, bytes: &mut Vec<u8>| {
            if step == 3 && !is_proof_intact {
                bytes[4..68].fill(0);
            }
        };
        exchange(dials, first, listens, meddle).map(|side| side.handshake.superseded_cluster())
    };
    assert_eq!(superseded(marked, CLUSTER, true), [None, Some(CLUSTER)]);
    assert_eq!(superseded(CLUSTER, marked, true), [Some(CLUSTER), None]);
    assert_eq!(superseded(CLUSTER, marked, false), [None, None]);
    assert_eq!(superseded(rebuilt, CLUSTER, true), [None, None]);
    assert_eq!(superseded(CLUSTER, rebuilt, true), [None, None]);
}

#[test]
fn the_dialler_also_rejects() {
    // A listener that claims a different id, and one that uses a newer version.
    let response = |change: &dyn Fn(&mut Vec<u8>)| {
        let (dials, first) = dial(us(3), 1, secret());
        let listens = PeerHandshake::listen(us(1), vec![3], secret(), [8; 32]);
        let meddle = &mut |step: usize, bytes: &mut Vec<u8>| {
            if step == 1 {
                change(bytes)
            }
        };
        exchange(dials, first, listens, meddle)
            .map(|side| side.outcome.map(|outcome| outcome.map(|e| e.peer)))
    };
    let other = response(&|bytes| bytes[10] = 2);
    assert_eq!(
        other,
        [
            Some(Err(HandshakeRefusal::NotDialled {
                wanted: 1,
                found: 2
            })),
            None
        ]
    );
    let later = response(&|bytes| bytes[4..8].copy_from_slice(&[9, 0, 8, 0]));
    assert_eq!(
        later,
        [
            Some(Err(HandshakeRefusal::TooNew {
                uses: 8,
                reads: link_version::CURRENT
            })),
            Some(Err(HandshakeRefusal::ByPeer(RemoteRefusal::Version)))
        ]
    );
    assert_eq!(
        response(&|bytes| *bytes = b"HTTP/1.1 400 Bad Request".to_vec())[0],
        Some(Err(HandshakeRefusal::Stranger))
    );
    assert_eq!(
        response(&|bytes| *bytes = b"FREF\x63\0\0\0".to_vec())[0],
        Some(Err(HandshakeRefusal::ByPeer(RemoteRefusal::Other(99))))
    );
}

#[test]
fn input_from_an_unauthenticated_peer_is_bounded() {
    for garbage in [
        &b"GET / HTTP/1.1\r\n"[..],
        &[0; 500],
        &[0xff; 500],
        b"FPRF.................................",
    ] {
        let mut side = Side::new(PeerHandshake::listen(us(1), vec![2], secret(), [8; 32]));
        assert!(
            side.hear(&mut garbage.to_vec(), 100).is_empty(),
            "no response to another protocol"
        );
        assert!(matches!(
            side.outcome,
            Some(Err(HandshakeRefusal::Stranger))
        ));
        assert!(side.read <= HANDSHAKE_BYTES_MAX);
    }
    let (dials, first) = dial(us(2), 1, secret());
    let [dials, listens] = exchange(
        dials,
        first,
        PeerHandshake::listen(us(1), vec![2], secret(), [8; 32]),
        &mut |_, _| {},
    );
    assert!(dials.read <= HANDSHAKE_BYTES_MAX && listens.read == HANDSHAKE_BYTES_MAX);
}

#[test]
fn a_handshake_cannot_be_replayed() {
    let mut received = Vec::new();
    let (dials, first) = dial(us(2), 1, secret());
    let listens = PeerHandshake::listen(us(1), vec![2], secret(), [8; 32]);
    exchange(dials, first, listens, &mut |step, bytes| {
        if step % 2 == 0 {
            received.push(bytes.clone())
        }
    });
    let mut replay = Side::new(PeerHandshake::listen(us(1), vec![2], secret(), [9; 32]));
    for mut message in received {
        replay.hear(&mut message, 80);
    }
    assert!(matches!(
        replay.outcome,
        Some(Err(HandshakeRefusal::SecretWrong))
    ));
}

#[test]
fn a_reflected_proof_is_rejected() {
    // The listener responds with a forged Hello and reflects the dialler's proof.
    let mut dials = Side::new(dial(us(2), 1, secret()).0);
    let mut mirror = Vec::new();
    PeerHandshake::dial(us(1), 2, secret(), [7; 32], &mut mirror);
    let mut proof = dials.hear(&mut mirror, 80);
    dials.hear(&mut proof, 80);
    assert!(matches!(
        dials.outcome,
        Some(Err(HandshakeRefusal::SecretWrong))
    ));
}

#[test]
fn no_bit_of_a_handshake_can_be_changed() {
    for (step, bytes) in [(0, 80), (1, 80), (2, 36), (3, 36)] {
        for bit in 0..bytes * 8 {
            let (dials, first) = dial(us(2), 1, secret());
            let listens = PeerHandshake::listen(us(1), vec![2], secret(), [8; 32]);
            let sides = exchange(dials, first, listens, &mut |at, message| {
                if at == step {
                    message[bit / 8] ^= 1 << (bit % 8);
                    // A Proof holds two MACs, and one valid MAC suffices.
                    if step >= 2 && bit >= 32 {
                        message[bit / 8 + 32] ^= 1 << (bit % 8);
                    }
                }
            });
            let established = sides
                .iter()
                .filter(|side| matches!(side.outcome, Some(Ok(_))))
                .count();
            assert!(
                established == usize::from(step == 3),
                "bit {bit} of message {step}"
            );
            assert!(
                sides.iter().all(|side| !matches!(side.outcome, Some(Ok(_)))
                    || side.handshake.claimed() == Some(2))
            );
        }
    }
}

#[test]
fn the_handshake_is_bound_to_the_tls_certificate_and_session() {
    let meet = |bindings: [u8; 2], vouched: Result<Vec<u16>, BadCertificate>| {
        let (mut dials, first) = dial(us(2), 1, secret());
        let mut listens = PeerHandshake::listen(us(1), vec![2, 3], secret(), [8; 32]);
        dials.within(TlsBinding {
            binding: [bindings[0]; 32],
            vouched: Ok(vec![1]),
        });
        listens.within(TlsBinding {
            binding: [bindings[1]; 32],
            vouched,
        });
        exchange(dials, first, listens, &mut |_, _| {})
            .map(|side| side.outcome.map(|outcome| outcome.map(|e| e.peer)))
    };
    assert_eq!(
        meet([5, 5], Ok(vec![2, 3])),
        [Some(Ok(us(1))), Some(Ok(us(2)))]
    );
    let by_peer = |told| Some(Err(HandshakeRefusal::ByPeer(told)));
    assert_eq!(
        meet([5, 6], Ok(vec![2])),
        [
            by_peer(RemoteRefusal::Secret),
            Some(Err(HandshakeRefusal::SecretWrong))
        ],
        "a relayed proof"
    );
    for (vouched, bad) in [
        (Ok(vec![3]), BadCertificate::Name),
        (Err(BadCertificate::Expired), BadCertificate::Expired),
    ] {
        assert_eq!(
            meet([5, 5], vouched),
            [
                by_peer(RemoteRefusal::Certificate),
                Some(Err(HandshakeRefusal::Certificate(bad)))
            ]
        );
    }
    let mut plain = Side::new(PeerHandshake::listen(
        us(1),
        vec![2],
        PeerSecretKey::none(),
        [8; 32],
    ));
    plain.hear(&mut vec![0x16, 3, 1, 2, 0, 1, 0, 1], 100);
    assert!(matches!(
        plain.outcome,
        Some(Err(HandshakeRefusal::Encrypted))
    ));
}

// ---- frames

/// An outgoing message: its length and fields, and a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Sent {
    head: Vec<u8>,
    batch: Vec<u8>,
}

impl Sent {
    fn new(fields: &[u8], batch: &[u8]) -> Sent {
        let mut head = ((fields.len() + batch.len()) as u32).to_le_bytes().to_vec();
        head.extend_from_slice(fields);
        Sent {
            head,
            batch: batch.to_vec(),
        }
    }

    fn sealed(&self, seal: &mut FrameMac) -> Vec<u8> {
        let (before, mac) = frame_around(seal, &self.head, &self.batch);
        [&before, &self.head[..], &self.batch, &mac].concat()
    }

    fn frame(&self) -> PeerFrame {
        let batch = (!self.batch.is_empty()).then(|| RawBatch::copy_of(&self.batch));
        PeerFrame {
            fields: self.head[4..].to_vec(),
            batch,
        }
    }
}

/// Feeds all bytes to the receiver, cycling through the chunk sizes in `chunks`. Returns the frames
/// and the error, if any.
fn deliver(
    receiver: &mut FrameReceiver,
    mut bytes: &[u8],
    chunks: &[usize],
) -> (Vec<PeerFrame>, Option<PeerFrameError>) {
    let mut frames = Vec::new();
    let mut bad = None;
    for chunk in chunks.iter().copied().cycle() {
        let mut buffers = receiver.room();
        let mut filled = 0;
        let mut left = chunk.min(bytes.len());
        for part in buffers.parts_mut() {
            let count = part.len().min(left);
            part[..count].copy_from_slice(&bytes[filled..filled + count]);
            filled += count;
            left -= count;
        }
        assert!(
            filled > 0 || bytes.is_empty(),
            "a buffer is always available"
        );
        bytes = &bytes[filled..];
        bad = receiver.filled(buffers, filled).err();
        frames.extend(std::iter::from_fn(|| receiver.next_frame()));
        if bytes.is_empty() || bad.is_some() {
            break;
        }
    }
    (frames, bad)
}

fn any_message() -> impl Strategy<Value = Sent> {
    let fields = prop_oneof![8 => 1..200usize, 1 => (PEER_READ_AHEAD_BYTES - 100)..(PEER_READ_AHEAD_BYTES + 100), 1 => 30_000..40_000usize];
    let batch = prop_oneof![3 => Just(0), 3 => 1..5000usize, 1 => 10_000..70_000usize];
    (fields, batch, any::<u8>()).prop_map(|(fields, batch, salt)| {
        let bytes: Vec<u8> = (0..fields + batch)
            .map(|i| (i as u8).wrapping_mul(31).wrapping_add(salt))
            .collect();
        Sent::new(&bytes[..fields], &bytes[fields..])
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn messages_arrive_intact_however_the_stream_is_split(
        messages in prop::collection::vec(any_message(), 1..12), chunks in prop::collection::vec(1..20_000usize, 1..20)
    ) {
        let (mut from, to) = session();
        let bytes: Vec<u8> = messages
            .iter()
            .flat_map(|message| message.sealed(&mut from.send))
            .collect();
        let (frames, bad) = deliver(&mut FrameReceiver::new(to.receive), &bytes, &chunks);
        prop_assert!(bad.is_none());
        prop_assert!(frames == messages.iter().map(Sent::frame).collect::<Vec<_>>());
    }

    #[test]
    fn a_corrupted_frame_is_never_delivered(
        messages in prop::collection::vec(any_message(), 1..6), at in any::<prop::sample::Index>(), bit in 0..8u32, chunk in 1..20_000usize
    ) {
        let (mut from, to) = session();
        let sealed: Vec<Vec<u8>> = messages
            .iter()
            .map(|message| message.sealed(&mut from.send))
            .collect();
        let mut bytes = sealed.concat();
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        // A modified length can make the receiver wait for more bytes, which a live link would
        // deliver.
        let (frames, _) = deliver(&mut FrameReceiver::new(to.receive), &bytes, &[chunk]);
        let mut ends = sealed.iter().scan(0, |end, frame| {
            *end += frame.len();
            Some(*end)
        });
        let whole = ends.position(|end| at < end).unwrap();
        prop_assert!(frames.len() <= whole);
        prop_assert!(
            frames
                .iter()
                .zip(&messages)
                .all(|(frame, message)| *frame == message.frame())
        );
    }
}

#[test]
fn frames_cannot_be_replayed_dropped_reordered_or_reflected() {
    let messages = [
        Sent::new(b"first", b""),
        Sent::new(b"second", &[7; 5000]),
        Sent::new(b"third", b""),
    ];
    let read = |order: &[usize]| {
        let (mut from, to) = session();
        let sealed: Vec<Vec<u8>> = messages
            .iter()
            .map(|message| message.sealed(&mut from.send))
            .collect();
        let bytes: Vec<u8> = order
            .iter()
            .flat_map(|index| sealed[*index].clone())
            .collect();
        let (frames, bad) = deliver(&mut FrameReceiver::new(to.receive), &bytes, &[usize::MAX]);
        (bad, frames.len())
    };
    assert_eq!(read(&[0, 1, 2]), (None, 3));
    for (order, good) in [
        (&[0, 0][..], 1),
        (&[0, 2], 1),
        (&[1, 0, 2], 0),
        (&[0, 1, 1], 2),
        (&[2], 0),
        (&[0, 1, 0], 2),
    ] {
        let (bad, frames) = read(order);
        assert_eq!(
            (bad, frames),
            (Some(PeerFrameError::Seal), good),
            "{order:?}"
        );
    }
    let (mut from, _) = session();
    let back = messages[0].sealed(&mut from.send);
    assert_eq!(
        deliver(&mut FrameReceiver::new(from.receive), &back, &[99]).1,
        Some(PeerFrameError::Seal)
    );
}

#[test]
fn no_frame_is_delivered_after_an_invalid_one() {
    let (mut from, to) = session();
    let mut receiver = FrameReceiver::new(to.receive);
    assert!(deliver(&mut receiver, &[1; 100], &[100]).1.is_some());
    let good = Sent::new(b"good", b"").sealed(&mut from.send);
    let (frames, bad) = deliver(&mut receiver, &good, &[100]);
    assert!(frames.is_empty() && bad.is_some());
}

#[test]
fn pings_yield_no_message_but_advance_the_sequence() {
    let (mut from, to) = session();
    let ping = |seal: &mut FrameMac| {
        let (before, mac) = frame_around(seal, PING, &[]);
        [&before, PING, &mac].concat()
    };
    let bytes = [
        ping(&mut from.send),
        Sent::new(b"a", b"").sealed(&mut from.send),
        ping(&mut from.send),
    ]
    .concat();
    let mut receiver = FrameReceiver::new(to.receive);
    assert_eq!(
        deliver(&mut receiver, &bytes, &[3]),
        (vec![Sent::new(b"a", b"").frame()], None)
    );
    let bytes = ping(&mut from.send);
    assert!(
        deliver(&mut receiver, &[&bytes[..], &bytes].concat(), &[1000])
            .1
            .is_some(),
        "a ping cannot be repeated either"
    );
}

#[test]
fn invalid_lengths_are_rejected_before_allocating() {
    let lengths = |batch: u32, len: u32| {
        let bytes = [batch.to_le_bytes(), len.to_le_bytes()].concat();
        deliver(&mut FrameReceiver::new(session().1.receive), &bytes, &[100]).1
    };
    let max = PEER_FRAME_BYTES_MAX as u32;
    assert_eq!(
        lengths(0, max + 1),
        Some(PeerFrameError::Length(PEER_FRAME_BYTES_MAX + 1))
    );
    assert_eq!(
        lengths(u32::MAX, u32::MAX),
        Some(PeerFrameError::Length(u32::MAX as usize))
    );
    assert_eq!(lengths(10, 10), Some(PeerFrameError::Shape));
    assert_eq!(lengths(1, 0), Some(PeerFrameError::Shape));
    assert_eq!(lengths(max - 1, max), None);
}

#[test]
fn batches_are_received_into_log_buffers() {
    let (mut from, to) = session();
    let messages: Vec<Sent> = (0..10)
        .map(|i| Sent::new(&[i; 21], &[i; 200_000]))
        .collect();
    let bytes: Vec<u8> = messages
        .iter()
        .flat_map(|message| message.sealed(&mut from.send))
        .collect();
    let mut receiver = FrameReceiver::new(to.receive);
    let mut at = 0;
    let mut moved = 0;
    while at < bytes.len() {
        let mut buffers = receiver.room();
        let [fields, batch, link] = buffers.parts_mut().map(|part| {
            let count = part.len().min(bytes.len() - at);
            part[..count].copy_from_slice(&bytes[at..at + count]);
            at += count;
            count
        });
        moved += link;
        receiver.filled(buffers, fields + batch + link).unwrap();
    }
    let frames: Vec<PeerFrame> = std::iter::from_fn(|| receiver.next_frame()).collect();
    assert!(frames == messages.iter().map(Sent::frame).collect::<Vec<_>>());
    assert!(
        moved <= PEER_READ_AHEAD_BYTES + 10 * 150,
        "{moved} of {} bytes were moved",
        bytes.len()
    );
}
