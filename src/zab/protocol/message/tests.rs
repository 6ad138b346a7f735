//! Tests of the encoding: messages keep their bytes and round-trip, and corrupted bytes are either
//! rejected or the canonical encoding of another message.

use super::*;
use crate::protocol::frame_kind::Owner;
use crate::voting::watermarks::AckWatermark;
use falconer_log::repair::MissingBatch;
use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{BatchBuilder, LogPosition};
use falconer_wire::limits::SNAPSHOT_CHUNK_BYTES;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use proptest::prelude::*;
use std::sync::Arc;

fn samples() -> Vec<ZabMessage<'static>> {
    let position = |n: u32| LogPosition {
        zxid: Zxid::new(n, 7),
        chain: u128::from(n) << 90 | 5,
    };
    let pointer = SnapshotPointer {
        position: position(3),
        bytes: 1 << 40,
        digest: 77,
    };
    let missing = MissingBatch {
        before: Zxid(8),
        chain: 1 << 90,
    };
    let batch = || Some(RawBatch::copy_of(b"not a batch"));
    let new_epoch = |kind, version| ZabMessage::NewEpoch {
        epoch: 5,
        kind,
        cluster: 1 << 100,
        last: position(1),
        members: Zxid(6),
        version,
    };
    let pre_vote_reply = |granted, member, bootstraps| ZabMessage::PreVoteReply {
        round: 9,
        granted,
        member,
        bootstraps,
        cluster: 3,
        promised: 4,
        last: position(2),
    };
    let sync_start = |sync| ZabMessage::SyncStart {
        epoch: 5,
        attempt: 6,
        sync,
    };
    let append = |batch| ZabMessage::Append {
        epoch: 5,
        committed: Zxid(3),
        round: 4,
        batch,
    };
    let watermark = |server, disk_id| AckWatermark {
        server,
        disk_id,
        zxid: Zxid(8),
    };
    vec![
        ZabMessage::PreVote {
            round: 9,
            last: position(1),
            members: Zxid::begin(256),
            ended: 4,
        },
        pre_vote_reply(true, false, false),
        pre_vote_reply(false, true, false),
        pre_vote_reply(false, false, true),
        new_epoch(EpochKind::Vote, 2),
        new_epoch(EpochKind::Bootstrap, 1),
        new_epoch(EpochKind::Established, 4),
        new_epoch(EpochKind::Found, 5),
        ZabMessage::AckEpoch {
            epoch: 5,
            attempt: 6,
            granted: true,
            member: false,
            disk_id: 7,
            promised: 8,
            table: vec![position(1), position(2)],
        },
        sync_start(SyncMode::Diff),
        sync_start(SyncMode::Trunc(position(1))),
        sync_start(SyncMode::Snap(pointer)),
        ZabMessage::NeedSnapshot { epoch: 5 },
        ZabMessage::SnapshotWanted {
            epoch: 5,
            zxid: Zxid(8),
            offset: 9,
        },
        ZabMessage::SnapshotChunk {
            epoch: 5,
            zxid: Zxid(8),
            offset: 9,
            bytes: b"some",
        },
        append(None),
        append(batch()),
        ZabMessage::Ack {
            epoch: 5,
            upto: position(4),
            round: 6,
            full: true,
        },
        ZabMessage::StepDown { successor: 3 },
        ZabMessage::Admitted { epoch: 5 },
        ZabMessage::Watermarks {
            disks: vec![watermark(3, 1 << 90), watermark(4, 1)],
        },
        ZabMessage::RepairRequest(missing),
        ZabMessage::RepairResponse(missing, None),
        ZabMessage::RepairResponse(missing, batch()),
        ZabMessage::RelayOffer { epoch: 5, on: true },
        ZabMessage::RelayedBy {
            epoch: 5,
            source: 2,
            member: true,
            disk_id: 7,
        },
        ZabMessage::LargeRequest,
        ZabMessage::LeaderPriority(PriorityAnnouncement {
            priority: 70_000,
            asks_to_lead: true,
            links: vec![1, 300],
        }),
    ]
}

/// Servers of other releases are peers, so a line of `frames.txt` never changes.
#[test]
fn messages_keep_their_bytes() {
    let pinned: Vec<_> = include_str!("frames.txt").lines().collect();
    let line = |message| {
        let frame = EncodedPeerMessage::new(message).to_frame();
        let hex: String = frame.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{:?} {hex}", FrameKind::of(frame[4]).unwrap())
    };
    assert_eq!(samples().iter().map(line).collect::<Vec<_>>(), pinned);

    let kinds = (0..=u8::MAX).filter_map(FrameKind::of);
    for kind in kinds.filter(|kind| kind.owner() == Owner::Zab) {
        let name = format!("{kind:?} ");
        assert!(
            pinned.iter().any(|line| line.starts_with(&name)),
            "{kind:?} has no sample"
        );
    }
}

#[test]
fn messages_round_trip() {
    for message in samples() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        assert_eq!(frame_len(&bytes), Ok(Some(bytes.len())));
        assert_eq!(ZabMessage::decode(&bytes[4..]), Ok(message));
    }
}

#[test]
fn short_and_long_frames_are_refused() {
    for message in samples() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let open_ended = matches!(
            message,
            ZabMessage::SnapshotChunk { .. }
                | ZabMessage::Append { .. }
                | ZabMessage::LeaderPriority(_)
                | ZabMessage::RepairResponse(..)
        );
        for len in 4..bytes.len() - if open_ended { 11 } else { 0 } {
            assert!(
                ZabMessage::decode(&bytes[4..len]).is_err(),
                "{message:?} truncated to {len} bytes"
            );
            assert_eq!(frame_len(&bytes[..len]), Ok(None));
        }
        bytes.push(0);
        assert!(
            open_ended || ZabMessage::decode(&bytes[4..]).is_err(),
            "{message:?} with a trailing byte"
        );
    }
}

#[test]
fn wrong_counts_and_lengths_are_rejected() {
    assert_eq!(
        frame_len(&u32::MAX.to_le_bytes()),
        Err(PeerDecodeError::Length(u32::MAX as usize))
    );
    assert_eq!(frame_len(&[0; 4]), Err(PeerDecodeError::Length(0)));
    let watermarks = [16, 0xff, 0xff, 0xff, 0xff];
    let bad_flag = [43, 0, 0, 0, 0, 2];
    let half_a_link = [43, 0, 0, 0, 0, 1, 7];
    let too_many_links = [&[43, 0, 0, 0, 0, 1][..], &vec![7; 2 << 16]].concat();
    for bad in [
        &watermarks[..],
        &bad_flag,
        &bad_flag[..5],
        &half_a_link,
        &too_many_links,
    ] {
        assert_eq!(ZabMessage::decode(bad), Err(PeerDecodeError::Shape));
    }
    assert_eq!(ZabMessage::decode(&[99]), Err(PeerDecodeError::Kind(99)));
}

#[test]
fn an_append_decodes_with_its_batch_in_a_separate_buffer() {
    let mut bytes = Vec::new();
    ZabMessage::Append {
        epoch: 5,
        committed: Zxid(3),
        round: 4,
        batch: None,
    }
    .encode(&mut bytes);
    let whole = ZabMessage::Append {
        epoch: 5,
        committed: Zxid(3),
        round: 4,
        batch: Some(RawBatch::copy_of(b"not a batch")),
    };
    assert_eq!(
        ZabMessage::with_batch(&bytes[4..], RawBatch::copy_of(b"not a batch")),
        Ok(whole)
    );
    bytes.extend_from_slice(b"twice");
    assert_eq!(
        ZabMessage::with_batch(&bytes[4..], RawBatch::copy_of(b"not a batch")),
        Err(PeerDecodeError::Shape)
    );
    assert_eq!(
        ZabMessage::with_batch(&[14], RawBatch::copy_of(b"not a batch")),
        Err(PeerDecodeError::Shape)
    );
}

#[test]
fn an_append_with_a_shared_batch_encodes_to_the_same_bytes() {
    let mut builder = BatchBuilder::default();
    let txn = Txn {
        zxid: Zxid::begin(5),
        time_ms: 0,
        session: 0,
        origin: Origin::default(),
        op: Op::NewEpoch { leader: 1 },
    };
    builder.push(&txn).unwrap();
    let batch = Arc::new(builder.close(7, Zxid::ZERO, 0, AlignedBuf::with_capacity(4096)));
    let outgoing = EncodedPeerMessage::append(5, Zxid(3), 4, batch.clone());
    let mut bytes = Vec::new();
    ZabMessage::Append {
        epoch: 5,
        committed: Zxid(3),
        round: 4,
        batch: Some(RawBatch::copy_of(batch.bytes())),
    }
    .encode(&mut bytes);
    assert!(outgoing.to_frame() == bytes && outgoing.bytes() == bytes.len());
    assert_eq!(frame_len(&bytes), Ok(Some(bytes.len())));
}

/// Generates the wire number of a kind of [`ZabMessage`].
fn kinds() -> impl Strategy<Value = u8> {
    let is_own = |byte: &u8| FrameKind::of(*byte).is_some_and(|kind| kind.owner() == Owner::Zab);
    prop::sample::select((0..=u8::MAX).filter(is_own).collect::<Vec<_>>())
}

/// Random field values for a message of any kind.
#[derive(Clone, Debug)]
struct MessageFields {
    kind: u8,
    choice: u8,
    flags: [bool; 2],
    numbers: [u64; 4],
    wide: [u128; 2],
    bytes: Vec<u8>,
    /// Epoch delta, counter and chain hash of each entry.
    table: Vec<(u8, u32, u128)>,
}

fn draw() -> impl Strategy<Value = MessageFields> {
    let table = prop::collection::vec((1..u8::MAX, any::<u32>(), any::<u128>()), 1..6);
    // Favour small numbers: zeros and ones expose shifted fields.
    let number = || prop_oneof![any::<u64>(), 0..3u64];
    let numbers = [number(), number(), number(), number()];
    let bytes = prop::collection::vec(any::<u8>(), 1..60);
    (
        kinds(),
        0..12u8,
        any::<[bool; 2]>(),
        numbers,
        any::<[u128; 2]>(),
        bytes,
        table,
    )
        .prop_map(
            |(kind, choice, flags, numbers, wide, bytes, table)| MessageFields {
                kind,
                choice,
                flags,
                numbers,
                wide,
                bytes,
                table,
            },
        )
}

impl MessageFields {
    fn message(&self) -> ZabMessage<'_> {
        let MessageFields {
            flags: [granted, member],
            numbers: [a, b, c, d],
            wide: [chain, cluster],
            ref bytes,
            ..
        } = *self;
        let epoch = a as u32;
        let zxid = Zxid(b);
        let position = LogPosition {
            zxid: Zxid(b),
            chain,
        };
        match self.kind {
            1 => ZabMessage::PreVote {
                round: a,
                last: position,
                members: zxid,
                ended: c as u32,
            },
            2 => ZabMessage::PreVoteReply {
                round: a,
                granted,
                member,
                bootstraps: d.is_multiple_of(2),
                cluster,
                promised: c as u32,
                last: position,
            },
            3 => {
                let kind = [
                    EpochKind::Vote,
                    EpochKind::Bootstrap,
                    EpochKind::Established,
                    EpochKind::Found,
                ][usize::from(self.choice % 4)];
                ZabMessage::NewEpoch {
                    epoch,
                    kind,
                    cluster,
                    last: position,
                    members: zxid,
                    version: 1 + c as u16 % 64,
                }
            }
            4 => ZabMessage::AckEpoch {
                epoch,
                attempt: c,
                granted,
                member,
                disk_id: 7 << 70,
                promised: d as u32,
                table: self.table(),
            },
            5 => {
                let pointer = SnapshotPointer {
                    position,
                    bytes: c,
                    digest: cluster,
                };
                let sync = [
                    SyncMode::Diff,
                    SyncMode::Trunc(position),
                    SyncMode::Snap(pointer),
                ][usize::from(self.choice % 3)];
                ZabMessage::SyncStart {
                    epoch,
                    attempt: d,
                    sync,
                }
            }
            6 => ZabMessage::NeedSnapshot { epoch },
            7 => ZabMessage::SnapshotWanted {
                epoch,
                zxid,
                offset: c,
            },
            8 => ZabMessage::SnapshotChunk {
                epoch,
                zxid,
                offset: c,
                bytes,
            },
            9 => ZabMessage::Append {
                epoch,
                committed: zxid,
                round: c,
                batch: granted.then(|| RawBatch::copy_of(bytes)),
            },
            10 => ZabMessage::Ack {
                epoch,
                upto: position,
                round: c,
                full: granted,
            },
            14 => ZabMessage::StepDown {
                successor: a as u16,
            },
            15 => ZabMessage::Admitted { epoch },
            16 => ZabMessage::Watermarks {
                disks: bytes
                    .iter()
                    .map(|byte| AckWatermark {
                        server: c as u16,
                        disk_id: chain,
                        zxid: Zxid(b ^ u64::from(*byte)),
                    })
                    .collect(),
            },
            17 => ZabMessage::RepairRequest(MissingBatch {
                before: zxid,
                chain,
            }),
            18 => ZabMessage::RepairResponse(
                MissingBatch {
                    before: zxid,
                    chain,
                },
                granted.then(|| RawBatch::copy_of(bytes)),
            ),
            19 => ZabMessage::RelayOffer { epoch, on: granted },
            20 => ZabMessage::RelayedBy {
                epoch,
                source: c as u16,
                member,
                disk_id: chain,
            },
            41 => ZabMessage::LargeRequest,
            43 => ZabMessage::LeaderPriority(PriorityAnnouncement {
                priority: a as u32,
                asks_to_lead: granted,
                links: bytes[1..]
                    .iter()
                    .map(|byte| c as u16 ^ u16::from(*byte))
                    .collect(),
            }),
            other => unreachable!("kind {other}"),
        }
    }

    fn table(&self) -> Vec<LogPosition> {
        let mut epoch = 0;
        let entry = |&(gap, counter, chain): &(u8, u32, u128)| {
            epoch += u32::from(gap);
            LogPosition {
                zxid: Zxid::new(epoch, counter),
                chain,
            }
        };
        self.table.iter().map(entry).collect()
    }

    fn frame(&self) -> Vec<u8> {
        let mut frame = Vec::new();
        self.message().encode(&mut frame);
        frame
    }
}

/// A corruption of bytes in transit.
#[derive(Clone, Debug)]
enum WireCorruption {
    Flip(usize, u8),
    Cut(usize),
    Insert(usize, u8),
    Remove(usize),
    Swap(usize, usize),
}

fn corruption() -> impl Strategy<Value = WireCorruption> {
    prop_oneof![
        (any::<usize>(), 0..8u8).prop_map(|(at, bit)| WireCorruption::Flip(at, bit)),
        any::<usize>().prop_map(WireCorruption::Cut),
        (any::<usize>(), any::<u8>()).prop_map(|(at, byte)| WireCorruption::Insert(at, byte)),
        any::<usize>().prop_map(WireCorruption::Remove),
        (any::<usize>(), any::<usize>()).prop_map(|(a, b)| WireCorruption::Swap(a, b)),
    ]
}

impl WireCorruption {
    fn apply_to(&self, bytes: &mut Vec<u8>) {
        let len = bytes.len();
        if len == 0 {
            return;
        }
        match *self {
            WireCorruption::Flip(at, bit) => bytes[at % len] ^= 1 << bit,
            WireCorruption::Cut(at) => bytes.truncate(at % len),
            WireCorruption::Insert(at, byte) => bytes.insert(at % (len + 1), byte),
            WireCorruption::Remove(at) => drop(bytes.remove(at % len)),
            WireCorruption::Swap(a, b) => bytes.swap(a % len, b % len),
        }
    }
}

/// Asserts that `fields` is rejected or is the canonical encoding of the decoded message.
fn refused_or_canonical(fields: &[u8]) {
    if let Ok(message) = ZabMessage::decode(fields) {
        let mut again = Vec::new();
        message.encode(&mut again);
        assert_eq!(&again[4..], fields, "{message:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn arbitrary_messages_round_trip(draw in draw()) {
        let frame = draw.frame();
        prop_assert_eq!(frame_len(&frame), Ok(Some(frame.len())));
        prop_assert_eq!(ZabMessage::decode(&frame[4..]), Ok(draw.message()));
        prop_assert_eq!(frame[4], draw.kind);
    }

    #[test]
    fn a_corrupted_message_is_rejected_or_decodes_differently(
        draw in draw(),
        damages in prop::collection::vec(corruption(), 1..4),
    ) {
        let mut fields = draw.frame().split_off(4);
        for damage in &damages {
            damage.apply_to(&mut fields);
        }
        refused_or_canonical(&fields);
    }

    #[test]
    fn random_bytes_are_rejected_or_decode_canonically(fields in prop::collection::vec(any::<u8>(), 0..120), kind in kinds()) {
        refused_or_canonical(&fields);
        refused_or_canonical(&[&[kind], &fields[..]].concat());
    }

    #[test]
    fn a_corrupted_length_never_exceeds_the_input(draw in draw(), damage in corruption(), more in 0..9usize) {
        let mut bytes = draw.frame();
        bytes.resize(bytes.len() + more, 7);
        let mut prefix = bytes[..4].to_vec();
        damage.apply_to(&mut prefix);
        bytes.splice(..4, prefix);
        if let Ok(Some(len)) = frame_len(&bytes) {
            prop_assert!(len > 4 && len <= bytes.len());
        }
    }
}

#[test]
fn empty_and_oversized_snapshot_chunks_are_rejected() {
    let chunk = |bytes: &[u8]| {
        let mut frame = Vec::new();
        ZabMessage::SnapshotChunk {
            epoch: 1,
            zxid: Zxid(2),
            offset: 3,
            bytes,
        }
        .encode(&mut frame);
        ZabMessage::decode(&frame[4..]).map(|_| ())
    };
    assert_eq!(chunk(&vec![1; SNAPSHOT_CHUNK_BYTES]), Ok(()));
    assert_eq!(
        chunk(&vec![1; SNAPSHOT_CHUNK_BYTES + 1]),
        Err(PeerDecodeError::Shape)
    );
    assert_eq!(chunk(&[]), Err(PeerDecodeError::Shape));
}
