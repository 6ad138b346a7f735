//! The messages of the replication layer, and the codec of all messages between servers. Batches
//! are sent in their log format. Synchronisation and broadcast share one ordered stream.

mod codec;

pub use codec::{
    Decode, Encode, EncodedPeerMessage, FieldReader, FieldWriter, PeerDecodeError, frame_len,
};

use super::frame_kind::FrameKind;
use falconer_log::AckWatermark;
use falconer_log::repair::MissingBatch;
use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::data_format;
use falconer_wire::limits::SNAPSHOT_CHUNK_BYTES;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// A server's priority and links.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PriorityAnnouncement {
    pub(crate) priority: u32,
    /// An operator wants the sender to lead now.
    pub(crate) asks_to_lead: bool,
    pub(crate) links: Vec<u16>,
}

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

/// A message of the replication layer. `epoch` is always the epoch of the leader (or candidate)
/// that it belongs to.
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
        /// The epoch's data format. Encoded in the bits above `kind`.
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
    NeedSnapshot {
        epoch: u32,
    },
    /// Requests the chunk at `offset` of the snapshot at `zxid`.
    SnapshotWanted {
        epoch: u32,
        zxid: Zxid,
        offset: u64,
    },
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
    /// The leader steps down. `successor` has the whole log and campaigns first; 0 for any server,
    /// and 65535 for server 0.
    StepDown {
        successor: u16,
    },
    /// The sender has persisted its admission and counts towards quorums.
    Admitted {
        epoch: u32,
    },
    /// Acknowledgement watermarks of disks.
    Watermarks {
        disks: Vec<AckWatermark>,
    },
    /// The sender starts or stops relaying this epoch. From the leader: the observer is being
    /// promoted and must replicate directly.
    RelayOffer {
        epoch: u32,
        on: bool,
    },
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
    /// The sender is handling a large request.
    LargeRequest,
    LeaderPriority(PriorityAnnouncement),
}

impl EncodedPeerMessage {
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

    /// Encodes a repair response.
    pub(crate) fn repair_response(
        missing: MissingBatch,
        batch: Option<Arc<Batch>>,
    ) -> EncodedPeerMessage {
        let mut outgoing = EncodedPeerMessage::new(&ZabMessage::RepairResponse(missing, None));
        if let Some(batch) = batch {
            outgoing.attach_batch(batch);
        }
        outgoing
    }
}

/// Bits of the byte in `NewEpoch` that hold the [`EpochKind`]. The rest hold the version.
const EPOCH_KIND_BITS: u32 = 2;
const _: () =
    assert!(data_format::KEEPER_CVERSION - data_format::FIRST < 1 << (8 - EPOCH_KIND_BITS));

impl Encode for ZabMessage<'_> {
    fn write(&self, w: &mut FieldWriter<'_>) {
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
                w.rest(bytes);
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
                w.batch(batch.as_ref());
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
                w.batch(batch.as_ref());
            }
            ZabMessage::LargeRequest => w.kind(FrameKind::LargeRequest),
            ZabMessage::LeaderPriority(announcement) => {
                w.kind(FrameKind::LeaderPriority);
                w.u32(announcement.priority);
                w.flag(announcement.asks_to_lead);
                for server in &announcement.links {
                    w.u16(*server);
                }
            }
        }
    }
}

impl<'a> ZabMessage<'a> {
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

fn encode_sync(w: &mut FieldWriter<'_>, sync: &SyncMode) {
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

fn decode_sync(r: &mut FieldReader<'_>) -> Result<SyncMode, PeerDecodeError> {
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

impl<'a> Decode<'a> for ZabMessage<'a> {
    fn read(kind: FrameKind, r: &mut FieldReader<'a>) -> Result<Self, PeerDecodeError> {
        Ok(match kind {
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
            FrameKind::LargeRequest => ZabMessage::LargeRequest,
            FrameKind::LeaderPriority => ZabMessage::LeaderPriority(decode_priority(r)?),
            kind => return Err(PeerDecodeError::Kind(kind as u8)),
        })
    }
}

fn decode_priority(r: &mut FieldReader<'_>) -> Result<PriorityAnnouncement, PeerDecodeError> {
    let priority = r.u32()?;
    let asks_to_lead = r.flag()?;
    let mut links = Vec::new();
    // A longer list than there are server ids leaves bytes in the frame, which is an error.
    while !r.is_empty() && links.len() < u16::MAX.into() {
        links.push(r.u16()?);
    }
    Ok(PriorityAnnouncement {
        priority,
        asks_to_lead,
        links,
    })
}

/// Decodes the kind of an epoch and the data format.
fn decode_epoch_kind(r: &mut FieldReader<'_>) -> Result<(EpochKind, u16), PeerDecodeError> {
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
fn decode_table(r: &mut FieldReader<'_>) -> Result<Vec<LogPosition>, PeerDecodeError> {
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

fn decode_chunk<'a>(r: &mut FieldReader<'a>) -> Result<ZabMessage<'a>, PeerDecodeError> {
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
