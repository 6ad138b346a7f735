//! Peer messages and their encoding: a length (u32), a kind (u8) and fixed little-endian fields.
//! Batches are sent in their log format. Synchronisation and broadcast share one ordered stream.
//! Decoding treats all input as untrusted.

use super::frame_kind::{FrameKind, Priority};
use crate::voting::watermarks::AckWatermark;
use falconer_log::repair::MissingBatch;
use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::code::Code;
use falconer_wire::data_format;
use falconer_wire::limits::{PEER_FRAME_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// The purpose of a `NewEpoch` message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EpochKind {
    /// A normal election: one vote per epoch, from servers whose log is not longer.
    Vote,
    /// The first epoch of an ensemble without any history. Must be unanimous.
    Bootstrap,
    /// A bootstrap by a majority of the voters, each of which an operator has told that the
    /// ensemble is new.
    Found,
    /// An invitation to follow the epoch's existing leader. Not a vote.
    Established,
}

impl EpochKind {
    /// Whether the epoch bootstraps the ensemble.
    pub(crate) fn is_first(self) -> bool {
        matches!(self, EpochKind::Bootstrap | EpochKind::Found)
    }
}

/// How a follower's log is synchronised with the leader's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncMode {
    Diff,
    Trunc(LogPosition),
    Snap(SnapshotPointer),
}

/// One message between two servers. `epoch` is always the epoch of the leader (or candidate) that
/// it belongs to.
#[derive(PartialEq, Eq, Debug)]
pub enum ZabMessage<'a> {
    /// Asks whether the receiver would vote for the sender. Promises nothing.
    PreVote {
        round: u64,
        last: LogPosition,
        /// The sender's membership version; 0 if it wants no vote or has only its static
        /// configuration.
        members: Zxid,
        /// The last epoch whose leader notified the sender that it stepped down.
        ended: u32,
    },
    /// Response to `PreVote`. `promised` and `last` are durable.
    PreVoteReply {
        round: u64,
        granted: bool,
        member: bool,
        /// An operator has told the sender that the ensemble is new.
        bootstraps: bool,
        cluster: u128,
        promised: u32,
        last: LogPosition,
    },
    /// The sender leads, or campaigns for, `epoch`.
    NewEpoch {
        epoch: u32,
        /// The kind of the message. It is not Raft's term, which is `epoch`.
        kind: EpochKind,
        cluster: u128,
        last: LogPosition,
        /// The sender's membership version.
        members: Zxid,
        /// The epoch's protocol version. Encoded in the bits above `kind`, which are zero in
        /// releases without versions.
        version: u16,
    },
    /// Response to `NewEpoch`. `attempt` identifies the sync attempt. If granted, the promise is
    /// durable and `table` describes the durable log: the last batch end of each epoch, oldest
    /// first.
    AckEpoch {
        epoch: u32,
        attempt: u64,
        granted: bool,
        member: bool,
        /// The sender's disk id.
        disk_id: u128,
        promised: u32,
        table: Vec<LogPosition>,
    },
    /// Tells the follower what to do before the first `Append`. Valid for one sync attempt only.
    SyncStart {
        epoch: u32,
        attempt: u64,
        sync: SyncMode,
    },
    /// The follower could not carry out `SyncStart` and needs a snapshot.
    NeedSnapshot { epoch: u32 },
    /// Requests the chunk at `offset` of the snapshot at `zxid`.
    SnapshotWanted { epoch: u32, zxid: Zxid, offset: u64 },
    SnapshotChunk {
        epoch: u32,
        zxid: Zxid,
        offset: u64,
        bytes: &'a [u8],
    },
    /// Proposals, commits and heartbeats. `round` counts the leader's heartbeats. The batch is not
    /// validated yet.
    Append {
        epoch: u32,
        committed: Zxid,
        round: u64,
        batch: Option<RawBatch>,
    },
    /// The log is durable up to `upto`. `round` is the last heartbeat seen; `full` reports a full
    /// disk.
    Ack {
        epoch: u32,
        upto: LogPosition,
        round: u64,
        full: bool,
    },
    /// `sessions` were active. All sockets were drained after heartbeat `round` arrived.
    Touch {
        epoch: u32,
        round: u64,
        sessions: Vec<i64>,
    },
    /// A client's write or sync: an encoded `SubmitRequest` from the given shard and server run.
    Forward {
        epoch: u32,
        boot: u32,
        shard: u16,
        submit: &'a [u8],
    },
    /// The response to a forwarded request that produced no transaction; see
    /// `handoff::message::FromSequencer`.
    Answer {
        epoch: u32,
        boot: u32,
        shard: u16,
        conn: u64,
        sequence: u32,
        after: Zxid,
        code: ForwardResponseCode,
    },
    /// The leader steps down. Its successor, `successor`, has the whole log and campaigns first; 0 for
    /// any server, and 65535 for server 0.
    StepDown { successor: u16 },
    /// The sender has persisted its admission and counts towards quorums.
    Admitted { epoch: u32 },
    /// Acknowledgement watermarks of disks.
    Watermarks { disks: Vec<AckWatermark> },
    /// The sender starts or stops relaying this epoch. From the leader: the observer is being
    /// promoted and must replicate directly.
    RelayOffer { epoch: u32, on: bool },
    /// An observer follows this epoch's leader but replicates from `source`. Other fields are as in
    /// `AckEpoch`.
    RelayedBy {
        epoch: u32,
        source: u16,
        member: bool,
        disk_id: u128,
    },
    /// Repair request for a batch that is corrupt in the sender's log.
    RepairRequest(MissingBatch),
    /// Repair response. Has no batch if the sender lacks it or cannot read it.
    RepairResponse(MissingBatch, Option<RawBatch>),
}

/// The outcome carried by an `Answer`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardResponseCode {
    Refused(Code),
    Drop,
    Synced,
}

/// An encoded message: a head with the length and fields, and optionally a batch that stays in the
/// buffer shared with the log and the shards. Cheap to clone.
#[derive(Clone)]
pub struct EncodedPeerMessage {
    pub head: Arc<Vec<u8>>,
    pub batch: Option<Arc<Batch>>,
}

impl EncodedPeerMessage {
    pub(crate) fn priority(&self) -> Priority {
        match FrameKind::of(self.head[4]) {
            // A heartbeat.
            Some(FrameKind::Append) if self.batch.is_none() => Priority::Urgent,
            kind => kind.map_or(Priority::Bulk, FrameKind::priority),
        }
    }

    pub fn new(message: &ZabMessage<'_>) -> EncodedPeerMessage {
        const FIELDS_BYTES: usize = 48;
        let mut head = Vec::with_capacity(
            FIELDS_BYTES
                + if let ZabMessage::Forward { submit, .. } = message {
                    submit.len()
                } else {
                    0
                },
        );
        message.encode(&mut head);
        EncodedPeerMessage {
            head: Arc::new(head),
            batch: None,
        }
    }

    /// Encodes an `Append` with `batch`.
    pub fn append(
        epoch: u32,
        committed: Zxid,
        round: u64,
        batch: Arc<Batch>,
    ) -> EncodedPeerMessage {
        let mut outgoing = EncodedPeerMessage::new(&ZabMessage::Append {
            epoch,
            committed,
            round,
            batch: None,
        });
        outgoing.attach_batch(batch);
        outgoing
    }

    /// Attaches `batch` after the fields.
    fn attach_batch(&mut self, batch: Arc<Batch>) {
        let head = Arc::get_mut(&mut self.head).expect("the head is not shared yet");
        let len = (head.len() - 4 + batch.bytes().len()) as u32;
        head[..4].copy_from_slice(&len.to_le_bytes());
        self.batch = Some(batch);
    }

    /// Encodes a frame of a `kind` that no [`ZabMessage`] uses.
    pub fn extension(kind: FrameKind, fields: &[&[u8]]) -> EncodedPeerMessage {
        let fields = fields.concat();
        EncodedPeerMessage {
            head: Arc::new(
                [
                    &(1 + fields.len() as u32).to_le_bytes()[..],
                    &[kind as u8],
                    &fields,
                ]
                .concat(),
            ),
            batch: None,
        }
    }

    /// Encodes a repair response.
    pub(crate) fn lends(missing: MissingBatch, batch: Option<Arc<Batch>>) -> EncodedPeerMessage {
        let mut outgoing = EncodedPeerMessage::new(&ZabMessage::RepairResponse(missing, None));
        if let Some(batch) = batch {
            outgoing.attach_batch(batch);
        }
        outgoing
    }

    /// Returns the bytes that follow the head.
    pub fn batch_bytes(&self) -> &[u8] {
        self.batch.as_ref().map_or(&[], |batch| batch.bytes())
    }

    /// Returns the length of the whole frame.
    pub fn bytes(&self) -> usize {
        self.head.len() + self.batch_bytes().len()
    }

    /// Copies the whole frame into one buffer.
    pub fn to_frame(&self) -> Vec<u8> {
        [&self.head, self.batch_bytes()].concat()
    }
}

/// A decoding error. The connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerDecodeError {
    #[error("invalid frame length {0}")]
    Length(usize),
    #[error("unknown message kind {0}")]
    Kind(u8),
    #[error("malformed message fields")]
    Shape,
}

/// Bits of the byte in `NewEpoch` that hold the [`EpochKind`]. The rest hold the version.
const EPOCH_KIND_BITS: u32 = 2;
const _: () =
    assert!(data_format::KEEPER_CVERSION - data_format::FIRST < 1 << (8 - EPOCH_KIND_BITS));

/// Returns the length of the first frame in `bytes`, including its prefix; `None` if more bytes are
/// needed.
pub fn frame_len(bytes: &[u8]) -> Result<Option<usize>, PeerDecodeError> {
    let Some((len, rest)) = bytes.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let len = u32::from_le_bytes(*len) as usize;
    if len == 0 || len > PEER_FRAME_BYTES_MAX {
        return Err(PeerDecodeError::Length(len));
    }
    Ok((rest.len() >= len).then_some(4 + len))
}

struct PeerMessageWriter<'o>(&'o mut Vec<u8>);

impl PeerMessageWriter<'_> {
    fn u8(&mut self, v: u8) {
        self.0.push(v);
    }
    fn kind(&mut self, kind: FrameKind) {
        self.0.push(kind as u8);
    }
    fn flag(&mut self, v: bool) {
        self.0.push(u8::from(v));
    }
    fn u16(&mut self, v: u16) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    fn u32(&mut self, v: u32) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    fn u64(&mut self, v: u64) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    fn u128(&mut self, v: u128) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    fn zxid(&mut self, v: Zxid) {
        self.u64(v.0);
    }
    fn position(&mut self, p: LogPosition) {
        self.zxid(p.zxid);
        self.u128(p.chain);
    }
    fn missing(&mut self, m: MissingBatch) {
        self.zxid(m.before);
        self.u128(m.chain);
    }
}

struct PeerMessageReader<'a>(&'a [u8]);

impl<'a> PeerMessageReader<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], PeerDecodeError> {
        let (head, rest) = self
            .0
            .split_first_chunk::<N>()
            .ok_or(PeerDecodeError::Shape)?;
        self.0 = rest;
        Ok(*head)
    }
    fn u8(&mut self) -> Result<u8, PeerDecodeError> {
        Ok(self.take::<1>()?[0])
    }
    fn kind(&mut self) -> Result<FrameKind, PeerDecodeError> {
        let byte = self.u8()?;
        FrameKind::of(byte).ok_or(PeerDecodeError::Kind(byte))
    }
    fn flag(&mut self) -> Result<bool, PeerDecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(PeerDecodeError::Shape),
        }
    }
    fn u16(&mut self) -> Result<u16, PeerDecodeError> {
        Ok(u16::from_le_bytes(self.take()?))
    }
    fn u32(&mut self) -> Result<u32, PeerDecodeError> {
        Ok(u32::from_le_bytes(self.take()?))
    }
    fn u64(&mut self) -> Result<u64, PeerDecodeError> {
        Ok(u64::from_le_bytes(self.take()?))
    }
    fn u128(&mut self) -> Result<u128, PeerDecodeError> {
        Ok(u128::from_le_bytes(self.take()?))
    }
    fn zxid(&mut self) -> Result<Zxid, PeerDecodeError> {
        self.u64().map(Zxid)
    }
    fn position(&mut self) -> Result<LogPosition, PeerDecodeError> {
        Ok(LogPosition {
            zxid: self.zxid()?,
            chain: self.u128()?,
        })
    }
    fn missing(&mut self) -> Result<MissingBatch, PeerDecodeError> {
        Ok(MissingBatch {
            before: self.zxid()?,
            chain: self.u128()?,
        })
    }
    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
    /// Reads the batch at the end of the frame, if there is one.
    fn batch(&mut self) -> Option<RawBatch> {
        let batch = self.rest();
        (!batch.is_empty()).then(|| RawBatch::copy_of(batch))
    }
    /// Reads an item count and checks that so many items of `size` bytes follow.
    fn count(&mut self, size: usize) -> Result<usize, PeerDecodeError> {
        let count = self.u32()? as usize;
        if count
            .checked_mul(size)
            .is_some_and(|bytes| bytes <= self.0.len())
        {
            Ok(count)
        } else {
            Err(PeerDecodeError::Shape)
        }
    }
}

impl<'a> ZabMessage<'a> {
    /// Appends the encoded frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        self.encode_fields(&mut PeerMessageWriter(out));
        let len = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    }

    fn encode_fields(&self, w: &mut PeerMessageWriter<'_>) {
        match self {
            ZabMessage::PreVote {
                round,
                last,
                members,
                ended,
            } => {
                w.kind(FrameKind::PreVote);
                w.u64(*round);
                w.position(*last);
                w.zxid(*members);
                w.u32(*ended);
            }
            ZabMessage::PreVoteReply {
                round,
                granted,
                member,
                bootstraps,
                cluster,
                promised,
                last,
            } => {
                w.kind(FrameKind::PreVoteReply);
                w.u64(*round);
                w.flag(*granted);
                w.flag(*member);
                w.flag(*bootstraps);
                w.u128(*cluster);
                w.u32(*promised);
                w.position(*last);
            }
            ZabMessage::NewEpoch {
                epoch,
                kind,
                cluster,
                last,
                members,
                version,
            } => {
                w.kind(FrameKind::NewEpoch);
                w.u32(*epoch);
                let kind = match kind {
                    EpochKind::Vote => 0,
                    EpochKind::Bootstrap => 1,
                    EpochKind::Established => 2,
                    EpochKind::Found => 3,
                };
                w.u8(((version - data_format::FIRST) as u8) << EPOCH_KIND_BITS | kind);
                w.u128(*cluster);
                w.position(*last);
                w.zxid(*members);
            }
            ZabMessage::AckEpoch {
                epoch,
                attempt,
                granted,
                member,
                disk_id,
                promised,
                table,
            } => {
                w.kind(FrameKind::AckEpoch);
                w.u32(*epoch);
                w.u64(*attempt);
                w.flag(*granted);
                w.flag(*member);
                w.u128(*disk_id);
                w.u32(*promised);
                w.u32(table.len() as u32);
                for p in table {
                    w.position(*p);
                }
            }
            ZabMessage::SyncStart {
                epoch,
                attempt,
                sync,
            } => {
                w.kind(FrameKind::SyncStart);
                w.u32(*epoch);
                w.u64(*attempt);
                encode_sync(w, sync);
            }
            ZabMessage::NeedSnapshot { epoch } => {
                w.kind(FrameKind::NeedSnapshot);
                w.u32(*epoch);
            }
            ZabMessage::SnapshotWanted {
                epoch,
                zxid,
                offset,
            } => {
                w.kind(FrameKind::SnapshotWanted);
                w.u32(*epoch);
                w.zxid(*zxid);
                w.u64(*offset);
            }
            ZabMessage::SnapshotChunk {
                epoch,
                zxid,
                offset,
                bytes,
            } => {
                w.kind(FrameKind::SnapshotChunk);
                w.u32(*epoch);
                w.zxid(*zxid);
                w.u64(*offset);
                w.0.extend_from_slice(bytes);
            }
            ZabMessage::Append {
                epoch,
                committed,
                round,
                batch,
            } => {
                w.kind(FrameKind::Append);
                w.u32(*epoch);
                w.zxid(*committed);
                w.u64(*round);
                w.0.extend_from_slice(batch.as_ref().map_or(&[], RawBatch::bytes));
            }
            ZabMessage::Ack {
                epoch,
                upto,
                round,
                full,
            } => {
                w.kind(FrameKind::Ack);
                w.u32(*epoch);
                w.position(*upto);
                w.u64(*round);
                w.flag(*full);
            }
            ZabMessage::Touch {
                epoch,
                round,
                sessions,
            } => {
                w.kind(FrameKind::Touch);
                w.u32(*epoch);
                w.u64(*round);
                w.u32(sessions.len() as u32);
                for id in sessions {
                    w.u64(*id as u64);
                }
            }
            ZabMessage::Forward {
                epoch,
                boot,
                shard,
                submit,
            } => {
                w.kind(FrameKind::Forward);
                w.u32(*epoch);
                w.u32(*boot);
                w.u16(*shard);
                w.0.extend_from_slice(submit);
            }
            ZabMessage::Answer {
                epoch,
                boot,
                shard,
                conn,
                sequence,
                after,
                code,
            } => {
                w.kind(FrameKind::Answer);
                w.u32(*epoch);
                w.u32(*boot);
                w.u16(*shard);
                w.u64(*conn);
                w.u32(*sequence);
                w.zxid(*after);
                let (kind, value) = match code {
                    ForwardResponseCode::Refused(code) => (0, code.0),
                    ForwardResponseCode::Drop => (1, 0),
                    ForwardResponseCode::Synced => (2, 0),
                };
                w.u8(kind);
                w.u32(value as u32);
            }
            ZabMessage::StepDown { successor } => {
                w.kind(FrameKind::StepDown);
                w.u16(*successor);
            }
            ZabMessage::Admitted { epoch } => {
                w.kind(FrameKind::Admitted);
                w.u32(*epoch);
            }
            ZabMessage::Watermarks { disks } => {
                w.kind(FrameKind::Watermarks);
                w.u32(disks.len() as u32);
                for AckWatermark {
                    server,
                    disk_id,
                    zxid,
                } in disks
                {
                    w.u16(*server);
                    w.u128(*disk_id);
                    w.zxid(*zxid);
                }
            }
            ZabMessage::RelayOffer { epoch, on } => {
                w.kind(FrameKind::RelayOffer);
                w.u32(*epoch);
                w.flag(*on);
            }
            ZabMessage::RelayedBy {
                epoch,
                source,
                member,
                disk_id,
            } => {
                w.kind(FrameKind::RelayedBy);
                w.u32(*epoch);
                w.u16(*source);
                w.flag(*member);
                w.u128(*disk_id);
            }
            ZabMessage::RepairRequest(missing) => {
                w.kind(FrameKind::RepairRequest);
                w.missing(*missing);
            }
            ZabMessage::RepairResponse(missing, batch) => {
                w.kind(FrameKind::RepairResponse);
                w.missing(*missing);
                w.0.extend_from_slice(batch.as_ref().map_or(&[], RawBatch::bytes));
            }
        }
    }

    /// Returns the highest epoch that the message claims; 0 for messages that must refer to a known
    /// epoch.
    pub(crate) fn epoch_claimed(&self) -> u32 {
        match self {
            ZabMessage::PreVoteReply { promised, .. } => *promised,
            ZabMessage::NewEpoch { epoch, .. } => *epoch,
            ZabMessage::AckEpoch {
                epoch, promised, ..
            } => *promised.max(epoch),
            _ => 0,
        }
    }

    /// Decodes a frame without its length prefix.
    pub fn decode(frame: &'a [u8]) -> Result<ZabMessage<'a>, PeerDecodeError> {
        let mut r = PeerMessageReader(frame);
        let message = decode_fields(&mut r)?;
        if r.0.is_empty() {
            Ok(message)
        } else {
            Err(PeerDecodeError::Shape)
        }
    }

    /// Decodes a frame without its length prefix, whose batch was received into a separate buffer.
    pub fn with_batch(
        fields: &'a [u8],
        batch: RawBatch,
    ) -> Result<ZabMessage<'a>, PeerDecodeError> {
        match ZabMessage::decode(fields)? {
            ZabMessage::Append {
                epoch,
                committed,
                round,
                batch: None,
            } => Ok(ZabMessage::Append {
                epoch,
                committed,
                round,
                batch: Some(batch),
            }),
            ZabMessage::RepairResponse(missing, None) => {
                Ok(ZabMessage::RepairResponse(missing, Some(batch)))
            }
            _ => Err(PeerDecodeError::Shape),
        }
    }
}

fn encode_sync(w: &mut PeerMessageWriter<'_>, sync: &SyncMode) {
    match sync {
        SyncMode::Diff => w.u8(0),
        SyncMode::Trunc(to) => {
            w.u8(1);
            w.position(*to);
        }
        SyncMode::Snap(pointer) => {
            w.u8(2);
            w.position(pointer.position);
            w.u64(pointer.bytes);
            w.u128(pointer.digest);
        }
    }
}

fn decode_sync(r: &mut PeerMessageReader<'_>) -> Result<SyncMode, PeerDecodeError> {
    Ok(match r.u8()? {
        0 => SyncMode::Diff,
        1 => SyncMode::Trunc(r.position()?),
        2 => SyncMode::Snap(SnapshotPointer {
            position: r.position()?,
            bytes: r.u64()?,
            digest: r.u128()?,
        }),
        _ => return Err(PeerDecodeError::Shape),
    })
}

fn decode_fields<'a>(r: &mut PeerMessageReader<'a>) -> Result<ZabMessage<'a>, PeerDecodeError> {
    Ok(match r.kind()? {
        FrameKind::PreVote => ZabMessage::PreVote {
            round: r.u64()?,
            last: r.position()?,
            members: r.zxid()?,
            ended: r.u32()?,
        },
        FrameKind::PreVoteReply => ZabMessage::PreVoteReply {
            round: r.u64()?,
            granted: r.flag()?,
            member: r.flag()?,
            bootstraps: r.flag()?,
            cluster: r.u128()?,
            promised: r.u32()?,
            last: r.position()?,
        },
        FrameKind::NewEpoch => {
            let epoch = r.u32()?;
            let (kind, version) = decode_epoch_kind(r)?;
            let cluster = r.u128()?;
            ZabMessage::NewEpoch {
                epoch,
                kind,
                cluster,
                last: r.position()?,
                members: r.zxid()?,
                version,
            }
        }
        FrameKind::AckEpoch => ZabMessage::AckEpoch {
            epoch: r.u32()?,
            attempt: r.u64()?,
            granted: r.flag()?,
            member: r.flag()?,
            disk_id: r.u128()?,
            promised: r.u32()?,
            table: decode_table(r)?,
        },
        FrameKind::SyncStart => ZabMessage::SyncStart {
            epoch: r.u32()?,
            attempt: r.u64()?,
            sync: decode_sync(r)?,
        },
        FrameKind::NeedSnapshot => ZabMessage::NeedSnapshot { epoch: r.u32()? },
        FrameKind::SnapshotWanted => ZabMessage::SnapshotWanted {
            epoch: r.u32()?,
            zxid: r.zxid()?,
            offset: r.u64()?,
        },
        FrameKind::SnapshotChunk => decode_chunk(r)?,
        FrameKind::Append => ZabMessage::Append {
            epoch: r.u32()?,
            committed: r.zxid()?,
            round: r.u64()?,
            batch: r.batch(),
        },
        FrameKind::Ack => ZabMessage::Ack {
            epoch: r.u32()?,
            upto: r.position()?,
            round: r.u64()?,
            full: r.flag()?,
        },
        FrameKind::Touch => {
            let epoch = r.u32()?;
            let round = r.u64()?;
            let count = r.count(8)?;
            let sessions = (0..count)
                .map(|_| Ok(r.u64()? as i64))
                .collect::<Result<_, PeerDecodeError>>()?;
            ZabMessage::Touch {
                epoch,
                round,
                sessions,
            }
        }
        FrameKind::Forward => ZabMessage::Forward {
            epoch: r.u32()?,
            boot: r.u32()?,
            shard: r.u16()?,
            submit: r.rest(),
        },
        FrameKind::Answer => {
            let epoch = r.u32()?;
            let boot = r.u32()?;
            let shard = r.u16()?;
            let conn = r.u64()?;
            let sequence = r.u32()?;
            let after = r.zxid()?;
            let code = match (r.u8()?, r.u32()? as i32) {
                (0, code) => ForwardResponseCode::Refused(Code(code)),
                (1, 0) => ForwardResponseCode::Drop,
                (2, 0) => ForwardResponseCode::Synced,
                _ => return Err(PeerDecodeError::Shape),
            };
            ZabMessage::Answer {
                epoch,
                boot,
                shard,
                conn,
                sequence,
                after,
                code,
            }
        }
        FrameKind::StepDown => ZabMessage::StepDown {
            successor: r.u16()?,
        },
        FrameKind::Admitted => ZabMessage::Admitted { epoch: r.u32()? },
        FrameKind::Watermarks => {
            let count = r.count(26)?;
            let disk = |_| {
                Ok(AckWatermark {
                    server: r.u16()?,
                    disk_id: r.u128()?,
                    zxid: r.zxid()?,
                })
            };
            ZabMessage::Watermarks {
                disks: (0..count)
                    .map(disk)
                    .collect::<Result<_, PeerDecodeError>>()?,
            }
        }
        FrameKind::RelayOffer => ZabMessage::RelayOffer {
            epoch: r.u32()?,
            on: r.flag()?,
        },
        FrameKind::RelayedBy => ZabMessage::RelayedBy {
            epoch: r.u32()?,
            source: r.u16()?,
            member: r.flag()?,
            disk_id: r.u128()?,
        },
        FrameKind::RepairRequest => ZabMessage::RepairRequest(r.missing()?),
        FrameKind::RepairResponse => ZabMessage::RepairResponse(r.missing()?, r.batch()),
        kind => return Err(PeerDecodeError::Kind(kind as u8)),
    })
}

/// Decodes the kind of an epoch and the protocol version.
fn decode_epoch_kind(r: &mut PeerMessageReader<'_>) -> Result<(EpochKind, u16), PeerDecodeError> {
    let byte = r.u8()?;
    let kind = match byte & ((1 << EPOCH_KIND_BITS) - 1) {
        0 => EpochKind::Vote,
        1 => EpochKind::Bootstrap,
        2 => EpochKind::Established,
        _ => EpochKind::Found,
    };
    Ok((
        kind,
        data_format::FIRST + u16::from(byte >> EPOCH_KIND_BITS),
    ))
}

/// Decodes an epoch table, which must be non-empty and ordered.
fn decode_table(r: &mut PeerMessageReader<'_>) -> Result<Vec<LogPosition>, PeerDecodeError> {
    let count = r.count(24)?;
    let table = (0..count)
        .map(|_| r.position())
        .collect::<Result<Vec<_>, _>>()?;
    let rises = table
        .windows(2)
        .all(|pair| pair[0].zxid.epoch() < pair[1].zxid.epoch());
    if rises && !table.is_empty() {
        Ok(table)
    } else {
        Err(PeerDecodeError::Shape)
    }
}

fn decode_chunk<'a>(r: &mut PeerMessageReader<'a>) -> Result<ZabMessage<'a>, PeerDecodeError> {
    let epoch = r.u32()?;
    let zxid = r.zxid()?;
    let offset = r.u64()?;
    let bytes = r.rest();
    if bytes.is_empty() || bytes.len() > SNAPSHOT_CHUNK_BYTES {
        return Err(PeerDecodeError::Shape);
    }
    Ok(ZabMessage::SnapshotChunk {
        epoch,
        zxid,
        offset,
        bytes,
    })
}

#[cfg(test)]
mod tests;
