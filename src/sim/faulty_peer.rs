//! Generates messages of an authenticated but faulty peer: every kind with nearly correct fields,
//! and occasionally malformed bytes. It never claims a newer membership, which correct servers
//! would have to trust.

use falconer_core::sequencer::{ForwardResponseCode, PeerMessage, SequencerMessage};
use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{BatchBuilder, LogPosition};
use falconer_wire::code::Code;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::txn::{AclRef, Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use falconer_zab::message::{Encode, EpochKind, SyncMode, ZabMessage};
use falconer_zab::watermarks::AckWatermark;

/// Real protocol state, which makes the generated messages plausible.
#[derive(Clone, Debug, Default)]
pub struct ProtocolFacts {
    pub cluster: u128,
    pub epoch: u32,
    /// Batch ends of real histories.
    pub positions: Vec<LogPosition>,
    /// Heartbeat rounds, sync attempts and pre-vote rounds seen so far.
    pub numbers: Vec<u64>,
    /// Origins of requests in flight.
    pub origins: Vec<Origin>,
}

/// Returns a frame, possibly malformed. `choose(n)` must return a number below `n`.
pub fn invent(known: &ProtocolFacts, choose: &mut dyn FnMut(usize) -> usize) -> Vec<u8> {
    let mut faulty = FaultyPeer { known, choose };
    let mut frame = Vec::new();
    faulty.message().encode(&mut frame);
    match faulty.one_in(12) {
        true => {
            // Keep the length prefix intact, because the link needs it.
            let at = 4 + faulty.below(frame.len() - 4);
            frame[at] ^= 1 << faulty.below(8);
        }
        false if faulty.one_in(20) => frame[4] = 50 + faulty.below(200) as u8,
        false => {}
    }
    frame
}

/// Returns an `Append` that continues the log after `after` and commits random, probably
/// inconsistent transactions.
pub fn invent_history(
    known: &ProtocolFacts,
    after: LogPosition,
    choose: &mut dyn FnMut(usize) -> usize,
) -> Vec<u8> {
    let mut faulty = FaultyPeer { known, choose };
    let mut frame = Vec::new();
    let count = 1 + faulty.below(3) as u64;
    let batch = Some(faulty.batch_of(after, after.zxid.0.wrapping_add(1), count));
    let committed = Zxid(after.zxid.0.saturating_add(count));
    ZabMessage::Append {
        epoch: known.epoch,
        committed,
        round: faulty.number(),
        batch,
    }
    .encode(&mut frame);
    frame
}

struct FaultyPeer<'k, 'c> {
    known: &'k ProtocolFacts,
    choose: &'c mut dyn FnMut(usize) -> usize,
}

impl FaultyPeer<'_, '_> {
    fn below(&mut self, n: usize) -> usize {
        (self.choose)(n) % n.max(1)
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == n - 1
    }

    fn epoch(&mut self) -> u32 {
        let now = self.known.epoch;
        [
            now,
            now,
            now,
            now,
            now + 1,
            now + 2,
            now.saturating_sub(1),
            now + (1 << 20),
            u32::MAX - 1,
            u32::MAX,
        ][self.below(10)]
    }

    fn number(&mut self) -> u64 {
        let known = self.known.numbers.len();
        match self.below(8) {
            0 => 0,
            1 => u64::MAX,
            _ if known > 0 => self.known.numbers[self.below(known)],
            _ => u64::MAX / 3 * self.below(3) as u64 + 7,
        }
    }

    fn position(&mut self) -> LogPosition {
        let known = self.known.positions.len();
        let real = if known > 0 {
            self.known.positions[self.below(known)]
        } else {
            LogPosition::default()
        };
        match self.below(8) {
            0 => LogPosition::default(),
            1 => LogPosition {
                chain: real.chain ^ 1,
                ..real
            },
            2 => LogPosition {
                zxid: real.zxid.next(),
                ..real
            },
            3 => LogPosition {
                zxid: Zxid::MAX,
                ..real
            },
            _ => real,
        }
    }

    fn table(&mut self) -> Vec<LogPosition> {
        let mut table: Vec<LogPosition> = (0..1 + self.below(4)).map(|_| self.position()).collect();
        table.sort_by_key(|position| position.zxid);
        table.dedup_by_key(|position| position.zxid.epoch());
        table
    }

    fn snapshot(&mut self) -> SnapshotPointer {
        SnapshotPointer {
            position: self.position(),
            bytes: [0, 1, 900, u64::MAX][self.below(4)],
            digest: self.below(2) as u128,
        }
    }

    fn origin(&mut self) -> Origin {
        let known = self.known.origins.len();
        let real = if known > 0 {
            self.known.origins[self.below(known)]
        } else {
            Origin::default()
        };
        match self.below(6) {
            0 => Origin {
                shard: u16::MAX,
                ..real
            },
            1 => Origin {
                sequence: real.sequence.wrapping_add(1),
                ..real
            },
            2 => Origin::default(),
            _ => real,
        }
    }

    /// Returns a batch that may continue some server's log.
    fn batch(&mut self) -> RawBatch {
        let after = self.position();
        let epoch = self.epoch();
        let first = if self.one_in(3) {
            Zxid::begin(epoch).0
        } else {
            after.zxid.0.wrapping_add(1)
        };
        let count = 1 + self.below(3) as u64;
        self.batch_of(after, first, count)
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns one of a few session ids, or none.
    fn session(&mut self) -> i64 {
        self.one_of(&[1 << 56 | 1, 1 << 56 | 1, 1 << 56 | 2, 0, i64::MIN, -1])
    }

    fn change(&mut self) -> Change<'static> {
        let odd = [
            "",
            "/",
            "a",
            "/a/",
            "//a",
            "/zookeeper",
            "/zookeeper/config",
            "/zookeeper/quota",
        ];
        let path = if self.one_in(4) {
            self.one_of(&odd)
        } else {
            self.one_of(&["/a", "/a", "/a/b", "/c"])
        };
        let path_hash = 0;
        let data = self.one_of(&[None, Some(&b"x"[..])]);
        let version = self.one_of(&[-1, 1, i32::MAX]);
        let acl = self.one_in(3).then(|| {
            vec![
                AclRef {
                    perms: u32::MAX,
                    scheme: "",
                    id: ""
                };
                self.below(3)
            ]
        });
        match self.below(10) {
            0..=4 => {
                let owner = if self.one_in(4) { self.session() } else { 0 };
                let parent_creates = self.one_of(&[1, 1, 1, 1, 1, 2, 3, 0]);
                Change::Create {
                    path,
                    path_hash,
                    data,
                    acl,
                    owner,
                    parent_creates,
                    with_stat: self.one_in(2),
                }
            }
            5 => Change::Delete { path, path_hash },
            6 => Change::DeleteTree { path, path_hash },
            7 => Change::SetData {
                path,
                path_hash,
                data,
                version,
            },
            8 => Change::SetAcl {
                path,
                path_hash,
                acl,
                aversion: version,
            },
            _ => Change::CreateSkipped { path },
        }
    }

    fn op(&mut self) -> Op<'static> {
        let timeout_ms = self.one_of(&[0, -1, 4000, i32::MAX]);
        match self.below(20) {
            0 => Op::NewEpoch { leader: u16::MAX },
            1..=3 => Op::CreateSession {
                timeout_ms,
                password: [0; 16],
            },
            4 => Op::AttachSession { timeout_ms },
            5 => Op::CloseSession,
            6 => Op::MultiError {
                codes: vec![Code::OK; self.below(3)],
            },
            7 => Op::Error {
                code: Code(-(self.below(120) as i32)),
            },
            8 if self.one_in(2) => Op::Members {
                text: self.one_of(&["", "server.x"]),
            },
            8 => Op::Replace,
            9 if self.one_in(2) => Op::MembersSettled,
            9 => Op::Admit {
                server: self.one_of(&[0, 2, u16::MAX]),
                disk_id: [1; 16],
            },
            10..=13 => Op::Multi((0..self.below(6)).map(|_| self.change()).collect()),
            _ => Op::Change(self.change()),
        }
    }

    fn batch_of(&mut self, after: LogPosition, first: u64, count: u64) -> RawBatch {
        let mut builder = BatchBuilder::default();
        for zxid in (0..count).filter_map(|more| first.checked_add(more)) {
            let origin = self.origin();
            let session = self.session();
            let op = self.op();
            builder
                .push(&Txn {
                    zxid: Zxid(zxid),
                    time_ms: i64::MIN,
                    session,
                    origin,
                    op,
                })
                .expect("a few small ones");
        }
        let cluster = self.known.cluster;
        let committed = Zxid(self.number());
        RawBatch::copy_of(
            builder
                .close(
                    cluster,
                    committed,
                    after.chain,
                    AlignedBuf::with_capacity(0),
                )
                .bytes(),
        )
    }

    fn message(&mut self) -> PeerMessage<'static> {
        let epoch = self.epoch();
        let cluster = self.known.cluster ^ u128::from(self.one_in(10));
        let member = !self.one_in(4);
        let granted = !self.one_in(3);
        let message = match self.below(19) {
            0 => ZabMessage::PreVote {
                round: self.number(),
                last: self.position(),
                members: Zxid::ZERO,
                ended: epoch,
            },
            1 => ZabMessage::PreVoteReply {
                round: self.number(),
                granted,
                member,
                bootstraps: member,
                cluster,
                promised: epoch,
                last: self.position(),
            },
            2 | 3 => {
                let kind = [
                    EpochKind::Vote,
                    EpochKind::Bootstrap,
                    EpochKind::Found,
                    EpochKind::Established,
                    EpochKind::Established,
                ][self.below(5)];
                ZabMessage::NewEpoch {
                    epoch,
                    kind,
                    cluster,
                    last: self.position(),
                    members: Zxid::ZERO,
                    version: 1,
                }
            }
            4 | 5 => {
                let attempt = self.number();
                let promised = self.epoch();
                ZabMessage::AckEpoch {
                    epoch,
                    attempt,
                    granted,
                    member,
                    disk_id: 1,
                    promised,
                    table: self.table(),
                }
            }
            6 | 7 => {
                let sync = match self.below(4) {
                    0 | 1 => SyncMode::Diff,
                    2 => SyncMode::Trunc(self.position()),
                    _ => SyncMode::Snap(self.snapshot()),
                };
                ZabMessage::SyncStart {
                    epoch,
                    attempt: self.number(),
                    sync,
                }
            }
            8 => ZabMessage::NeedSnapshot { epoch },
            9 => ZabMessage::SnapshotWanted {
                epoch,
                zxid: self.position().zxid,
                offset: [0, 1, 899, u64::MAX][self.below(4)],
            },
            10 => ZabMessage::SnapshotChunk {
                epoch,
                zxid: self.position().zxid,
                offset: self.below(2) as u64,
                bytes: &[7; 900][..1 + self.below(900)],
            },
            11..=13 => {
                let batch = (!self.one_in(4)).then(|| self.batch());
                let committed = if self.one_in(4) {
                    Zxid(self.number())
                } else {
                    self.position().zxid
                };
                ZabMessage::Append {
                    epoch,
                    committed,
                    round: self.number(),
                    batch,
                }
            }
            14 => ZabMessage::Ack {
                epoch,
                upto: self.position(),
                round: self.number(),
                full: self.one_in(4),
            },
            15 => {
                return PeerMessage::Sequencer(SequencerMessage::Touch {
                    epoch,
                    round: self.number(),
                    sessions: vec![0, i64::MIN, 1 << 56 | 1],
                });
            }
            16 => {
                let Origin {
                    conn,
                    sequence,
                    boot,
                    shard,
                    ..
                } = self.origin();
                let code = [
                    ForwardResponseCode::Refused(Code::MARSHALLING_ERROR),
                    ForwardResponseCode::Drop,
                    ForwardResponseCode::Synced,
                ][self.below(3)];
                return PeerMessage::Sequencer(SequencerMessage::Response {
                    epoch,
                    boot,
                    shard,
                    conn,
                    sequence,
                    after: self.position().zxid,
                    code,
                });
            }
            17 if self.one_in(2) => ZabMessage::Watermarks {
                disks: vec![AckWatermark {
                    server: self.below(5) as u16,
                    disk_id: 1,
                    zxid: Zxid(self.number()),
                }],
            },
            17 if self.one_in(2) => ZabMessage::Admitted { epoch },
            17 if self.one_in(2) => ZabMessage::RelayOffer { epoch, on: granted },
            17 => ZabMessage::RelayedBy {
                epoch,
                source: self.below(5) as u16,
                member,
                disk_id: 1,
            },
            _ if self.one_in(2) => ZabMessage::StepDown {
                successor: self.below(4) as u16,
            },
            // A malformed request.
            _ => {
                return PeerMessage::Sequencer(SequencerMessage::Forward {
                    epoch,
                    boot: 1,
                    shard: u16::MAX,
                    submit: &[1; 50][..self.below(50)],
                });
            }
        };
        PeerMessage::Zab(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::random::SimRng;
    use falconer_zab::message::frame_len;

    #[test]
    fn most_faulty_frames_decode() {
        let known = ProtocolFacts {
            cluster: 7,
            epoch: 3,
            positions: vec![LogPosition {
                zxid: Zxid::new(3, 4),
                chain: 5,
            }],
            ..ProtocolFacts::default()
        };
        let mut rng = SimRng::new(1);
        let frames: Vec<Vec<u8>> = (0..2000)
            .map(|_| invent(&known, &mut |n| rng.below(n)))
            .collect();
        let whole = |frame: &&Vec<u8>| {
            frame_len(frame) == Ok(Some(frame.len()))
                && PeerMessage::decode(&frame[4..], None).is_ok()
        };
        assert!(frames.iter().filter(whole).count() > 1500);
    }
}
