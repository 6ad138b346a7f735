//! The messages between the sequencers of two servers, and their fields on a link.

use super::memory::MemoryLimits;
use super::server_lists::ListAnnouncement;
use crate::handoff::lease::LeaseStart;
use crate::handoff::message::SequencerResponse;
use crate::sequencer::routing::withdrawal::Withdrawal;
use crate::sequencer::session::lease::LeaseRequest;
use falconer_wire::code::Code;
use falconer_wire::members::{Member, Members};
use falconer_wire::zxid::Zxid;
use falconer_zab::frame_kind::FrameKind;
use falconer_zab::message::{Decode, Encode, FieldReader, FieldWriter, PeerDecodeError};

/// A message of a sequencer. `epoch` is the epoch of the leader that it belongs to.
#[derive(PartialEq, Eq, Debug)]
pub enum SequencerMessage<'a> {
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
    Response {
        epoch: u32,
        boot: u32,
        shard: u16,
        conn: u64,
        sequence: u32,
        after: Zxid,
        code: ForwardResponseCode,
    },
    ServerList(Box<ListAnnouncement>),
    MemoryLimits(MemoryLimits),
    LeaseRequest(LeaseRequest),
    LeaseGrant(LeaseRequest),
    Withdraw(Withdrawal),
    Withdrawn(Withdrawal),
}

/// The outcome carried by a `Response`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardResponseCode {
    Refused(Code),
    Drop,
    Synced,
}

impl From<ForwardResponseCode> for SequencerResponse {
    fn from(code: ForwardResponseCode) -> SequencerResponse {
        match code {
            ForwardResponseCode::Refused(code) => SequencerResponse::Refused { code },
            ForwardResponseCode::Drop => SequencerResponse::Drop,
            ForwardResponseCode::Synced => SequencerResponse::Synced,
        }
    }
}

/// The flags of a `ServerList`.
const IS_AUTHORITATIVE: u8 = 1;
const STARTED_WITH_DATA: u8 = 2;

impl Encode for SequencerMessage<'_> {
    fn write(&self, w: &mut FieldWriter<'_>) {
        match self {
            SequencerMessage::Touch {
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
            SequencerMessage::Forward {
                epoch,
                boot,
                shard,
                submit,
            } => {
                w.kind(FrameKind::Forward);
                w.u32(*epoch);
                w.u32(*boot);
                w.u16(*shard);
                w.rest(submit);
            }
            SequencerMessage::Response {
                epoch,
                boot,
                shard,
                conn,
                sequence,
                after,
                code,
            } => {
                w.kind(FrameKind::Response);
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
            SequencerMessage::ServerList(list) => encode_list(w, list),
            SequencerMessage::MemoryLimits(limits) => {
                w.kind(FrameKind::MemoryLimits);
                w.u64(limits.tree_bytes as u64);
                w.u64(limits.peak_bytes as u64);
            }
            SequencerMessage::LeaseRequest(request) => {
                encode_lease(w, FrameKind::LeaseRequest, request)
            }
            SequencerMessage::LeaseGrant(grant) => encode_lease(w, FrameKind::LeaseGrant, grant),
            SequencerMessage::Withdraw(request) => {
                encode_withdrawal(w, FrameKind::Withdraw, request)
            }
            SequencerMessage::Withdrawn(confirmation) => {
                encode_withdrawal(w, FrameKind::Withdrawn, confirmation)
            }
        }
    }

    fn payload_bytes(&self) -> usize {
        match self {
            SequencerMessage::Forward { submit, .. } => submit.len(),
            _ => 0,
        }
    }
}

impl<'a> Decode<'a> for SequencerMessage<'a> {
    fn read(kind: FrameKind, r: &mut FieldReader<'a>) -> Result<Self, PeerDecodeError> {
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        Ok(match kind {
            FrameKind::Touch => {
                let epoch = r.u32()?;
                let round = r.u64()?;
                let count = r.count(8)?;
                let sessions = (0..count)
                    .map(|_| Ok(r.u64()? as i64))
                    .collect::<Result<_, PeerDecodeError>>()?;
                SequencerMessage::Touch {
                    epoch,
                    round,
                    sessions,
                }
            }
            FrameKind::Forward => SequencerMessage::Forward {
                epoch: r.u32()?,
                boot: r.u32()?,
                shard: r.u16()?,
                submit: r.rest(),
            },
            FrameKind::Response => {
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
                SequencerMessage::Response {
                    epoch,
                    boot,
                    shard,
                    conn,
                    sequence,
                    after,
                    code,
                }
            }
            FrameKind::ServerList => SequencerMessage::ServerList(decode_list(r)?),
            FrameKind::MemoryLimits => SequencerMessage::MemoryLimits(MemoryLimits {
                tree_bytes: size(r.u64()?),
                peak_bytes: size(r.u64()?),
            }),
            FrameKind::LeaseRequest => SequencerMessage::LeaseRequest(decode_lease(r)?),
            FrameKind::LeaseGrant => SequencerMessage::LeaseGrant(decode_lease(r)?),
            FrameKind::Withdraw => SequencerMessage::Withdraw(decode_withdrawal(r)?),
            FrameKind::Withdrawn => SequencerMessage::Withdrawn(decode_withdrawal(r)?),
            kind => return Err(PeerDecodeError::Kind(kind as u8)),
        })
    }
}

/// The flags are followed by the configured list, a zero byte, and the membership or nothing.
fn encode_list(w: &mut FieldWriter<'_>, list: &ListAnnouncement) {
    let flag = |is_set, bit| if is_set { bit } else { 0 };
    let membership = list.membership.as_ref().map(Members::to_string);
    let text = format!("{}\0{}", list.configured, membership.unwrap_or_default());
    w.kind(FrameKind::ServerList);
    w.u8(flag(list.is_authoritative, IS_AUTHORITATIVE)
        | flag(list.started_with_data, STARTED_WITH_DATA));
    w.rest(text.as_bytes());
}

fn decode_list(r: &mut FieldReader<'_>) -> Result<Box<ListAnnouncement>, PeerDecodeError> {
    let flags = r.u8()?;
    if flags & !(IS_AUTHORITATIVE | STARTED_WITH_DATA) != 0 {
        return Err(PeerDecodeError::Shape);
    }
    let (configured, membership) = str::from_utf8(r.rest())
        .ok()
        .and_then(|text| text.split_once('\0'))
        .ok_or(PeerDecodeError::Shape)?;
    let configured = Members::parse(configured)
        .ok()
        .filter(|list| list.servers().iter().all(Member::has_valid_hosts))
        .ok_or(PeerDecodeError::Shape)?;
    let membership = (!membership.is_empty())
        .then(|| Members::parse(membership))
        .transpose()
        .map_err(|_| PeerDecodeError::Shape)?;
    Ok(Box::new(ListAnnouncement {
        configured,
        is_authoritative: flags & IS_AUTHORITATIVE != 0,
        started_with_data: flags & STARTED_WITH_DATA != 0,
        membership,
    }))
}

fn encode_lease(w: &mut FieldWriter<'_>, kind: FrameKind, request: &LeaseRequest) {
    w.kind(kind);
    w.u64(request.start.0);
    w.u32(request.boot);
    w.u32(request.epoch);
}

fn decode_lease(r: &mut FieldReader<'_>) -> Result<LeaseRequest, PeerDecodeError> {
    Ok(LeaseRequest {
        start: LeaseStart(r.u64()?),
        boot: r.u32()?,
        epoch: r.u32()?,
    })
}

fn encode_withdrawal(w: &mut FieldWriter<'_>, kind: FrameKind, withdrawal: &Withdrawal) {
    w.kind(kind);
    w.u32(withdrawal.boot);
    w.u32(withdrawal.attempt);
    w.zxid(withdrawal.last);
}

fn decode_withdrawal(r: &mut FieldReader<'_>) -> Result<Withdrawal, PeerDecodeError> {
    Ok(Withdrawal {
        boot: r.u32()?,
        attempt: r.u32()?,
        last: r.zxid()?,
    })
}
