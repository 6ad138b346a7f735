//! ZooKeeper's quorum protocol: the packets between a leader and a follower or observer. Packets
//! have no length prefix and are read field by field.
//!
//! ```text
//! packet   type i32   zxid i64   data   identities: count i32 (-1: null)   count x (scheme   id)
//! ```
//! A packet type that is not valid in the direction being read is an error.

use super::ZkReadError;
use super::input::ZkInput;
use falconer_wire::jute;
use falconer_wire::zxid::Zxid;
use std::io::Read;

/// The protocol version since ZooKeeper 3.4.
const VERSION: i32 = 0x10000;
/// Maximum payload size, above any transaction that ZooKeeper accepts in practice (`jute.maxbuffer`
/// defaults to 1 MiB).
const DATA_BYTES_MAX: usize = 256 << 20;
/// Maximum number of identities in a packet, far above that of any real request.
const IDENTITIES_MAX: usize = 1 << 10;

/// Packet type numbers.
mod kind {
    pub(super) const REQUEST: i32 = 1;
    pub(super) const PROPOSAL: i32 = 2;
    pub(super) const ACK: i32 = 3;
    pub(super) const COMMIT: i32 = 4;
    pub(super) const PING: i32 = 5;
    pub(super) const REVALIDATE: i32 = 6;
    pub(super) const SYNC: i32 = 7;
    pub(super) const INFORM: i32 = 8;
    pub(super) const COMMIT_AND_ACTIVATE: i32 = 9;
    pub(super) const NEW_LEADER: i32 = 10;
    pub(super) const FOLLOWER_INFO: i32 = 11;
    pub(super) const UP_TO_DATE: i32 = 12;
    pub(super) const DIFF: i32 = 13;
    pub(super) const TRUNC: i32 = 14;
    pub(super) const SNAP: i32 = 15;
    pub(super) const OBSERVER_INFO: i32 = 16;
    pub(super) const LEADER_INFO: i32 = 17;
    pub(super) const ACK_EPOCH: i32 = 18;
}

/// A packet from a leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ZkLeaderPacket {
    /// The first packet, with the leader's epoch.
    LeaderInfo {
        epoch: u32,
    },
    /// The follower's history is a prefix of the leader's. The missing transactions follow.
    Diff,
    /// The follower has transactions that the leader lacks.
    Trunc,
    /// A snapshot follows. It contains everything up to `zxid` and possibly later changes.
    Snap {
        zxid: Zxid,
    },
    /// A proposed transaction, in log format.
    Proposal {
        entry: Vec<u8>,
    },
    /// Commits the oldest uncommitted proposal.
    Commit {
        zxid: Zxid,
    },
    /// Ends synchronization and carries the membership, which ZooKeeper 3.4 omits.
    NewLeader {
        zxid: Zxid,
        members: Vec<u8>,
    },
    /// A quorum follows the leader.
    UpToDate,
    Ping {
        zxid: Zxid,
    },
    /// A response to a request that this follower never sends.
    Other,
}

/// A packet as encoded on the wire.
struct RawQuorumPacket {
    kind: i32,
    zxid: Zxid,
    data: Vec<u8>,
    /// A jute vector of scheme and id, as in Falconer's requests.
    identities: Vec<u8>,
}

impl RawQuorumPacket {
    fn read<R: Read>(input: &mut ZkInput<R>) -> Result<RawQuorumPacket, ZkReadError> {
        let kind = input.i32()?;
        let zxid = Zxid::from(input.i64()?);
        let mut data = Vec::new();
        let len = input.i32()?.max(0) as usize;
        if len > DATA_BYTES_MAX {
            return Err(input.damage("packet is too large"));
        }
        input.bytes(len, &mut data)?;
        let count = input.count()?;
        let mut text = Vec::new();
        let mut identities = Vec::new();
        if count > IDENTITIES_MAX {
            return Err(input.damage("packet has too many identities"));
        }
        jute::write_i32(&mut identities, count as i32);
        for _ in 0..2 * count {
            jute::write_string(&mut identities, &input.text(&mut text)?);
        }
        Ok(RawQuorumPacket {
            kind,
            zxid,
            data,
            identities,
        })
    }
}

impl ZkLeaderPacket {
    pub fn read<R: Read>(input: &mut ZkInput<R>) -> Result<ZkLeaderPacket, ZkReadError> {
        let RawQuorumPacket {
            kind, zxid, data, ..
        } = RawQuorumPacket::read(input)?;
        Ok(match kind {
            kind::LEADER_INFO => ZkLeaderPacket::LeaderInfo {
                epoch: zxid.epoch(),
            },
            kind::DIFF => ZkLeaderPacket::Diff,
            kind::TRUNC => ZkLeaderPacket::Trunc,
            kind::SNAP => ZkLeaderPacket::Snap { zxid },
            kind::PROPOSAL => ZkLeaderPacket::Proposal { entry: data },
            kind::COMMIT | kind::COMMIT_AND_ACTIVATE => ZkLeaderPacket::Commit { zxid },
            kind::NEW_LEADER => ZkLeaderPacket::NewLeader {
                zxid,
                members: data,
            },
            kind::UP_TO_DATE => ZkLeaderPacket::UpToDate,
            kind::PING => ZkLeaderPacket::Ping { zxid },
            kind::REVALIDATE | kind::SYNC => ZkLeaderPacket::Other,
            _ => return Err(input.damage("unexpected packet type from a leader")),
        })
    }
}

fn write(kind: i32, zxid: Zxid, data: Option<&[u8]>, out: &mut Vec<u8>) {
    jute::write_i32(out, kind);
    jute::write_i64(out, zxid.into());
    jute::write_buffer(out, data);
    // Write an empty identity list. A leader rejects a request whose list is null.
    jute::write_i32(out, 0);
}

/// Appends FOLLOWERINFO, the follower's first packet, with its id and last epoch.
pub fn follower_info(server: i64, epoch: u32, out: &mut Vec<u8>) {
    let mut data = Vec::new();
    jute::write_i64(&mut data, server);
    jute::write_i32(&mut data, VERSION);
    jute::write_i64(&mut data, 0);
    write(kind::FOLLOWER_INFO, Zxid::begin(epoch), Some(&data), out);
}

/// Appends ACKEPOCH with the last zxid. The epoch is -1, so that this server does not count towards
/// establishing the new one.
pub(crate) fn ack_epoch(last: Zxid, out: &mut Vec<u8>) {
    write(kind::ACK_EPOCH, last, Some(&(-1i32).to_be_bytes()), out);
}

/// Appends an ACK for `zxid`. Nothing is on disk, but leaders do not rely on acknowledgements from
/// non-voters.
pub(crate) fn ack(zxid: Zxid, out: &mut Vec<u8>) {
    write(kind::ACK, zxid, None, out);
}

/// Appends the response to a ping, with an empty list of active sessions.
pub fn pong(zxid: Zxid, out: &mut Vec<u8>) {
    write(kind::PING, zxid, Some(&[]), out);
}

/// Appends a forwarded client request.
pub fn request(session: i64, cxid: i32, opcode: i32, record: &[u8], out: &mut Vec<u8>) {
    let mut data = Vec::new();
    jute::write_i64(&mut data, session);
    jute::write_i32(&mut data, cxid);
    jute::write_i32(&mut data, opcode);
    data.extend(record);
    write(kind::REQUEST, Zxid::MAX, Some(&data), out);
}

// ---- leader side

/// A packet from a follower or observer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ZkLearnerPacket {
    /// The first packet. `epoch` is the sender's last accepted epoch.
    Info {
        server: i64,
        observes: bool,
        epoch: u32,
    },
    /// Accepts the leader's epoch and reports the sender's last zxid.
    AckEpoch { last: Zxid },
    /// Acknowledges the transactions up to some zxid.
    Ack,
    /// The response to a ping, with the sessions whose clients have been active.
    Pong { sessions: Vec<i64> },
    /// A forwarded client request. `identities` is the client's authenticated identities, as a jute
    /// vector of scheme and id.
    Request {
        session: i64,
        cxid: i32,
        opcode: i32,
        identities: Vec<u8>,
        record: Vec<u8>,
    },
    /// A client wants to resume a session on the sender.
    Revalidate { session: i64, timeout_ms: i32 },
}

impl ZkLearnerPacket {
    pub fn read<R: Read>(input: &mut ZkInput<R>) -> Result<ZkLearnerPacket, ZkReadError> {
        let raw = RawQuorumPacket::read(input)?;
        ZkLearnerPacket::of(raw).ok().flatten().ok_or_else(|| {
            input.damage("unexpected or malformed packet from a follower or observer")
        })
    }

    fn of(raw: RawQuorumPacket) -> Result<Option<ZkLearnerPacket>, jute::Malformed> {
        let RawQuorumPacket {
            kind,
            zxid,
            data,
            identities,
        } = raw;
        let mut reader = jute::JuteReader::new(&data);
        Ok(Some(match kind {
            kind::FOLLOWER_INFO | kind::OBSERVER_INFO => ZkLearnerPacket::Info {
                server: reader.i64()?,
                observes: kind == kind::OBSERVER_INFO,
                epoch: zxid.epoch(),
            },
            kind::ACK_EPOCH => ZkLearnerPacket::AckEpoch { last: zxid },
            kind::ACK => ZkLearnerPacket::Ack,
            kind::PING => {
                let mut sessions = Vec::new();
                while !reader.rest().is_empty() {
                    sessions.push(reader.i64()?);
                    reader.i32()?;
                }
                ZkLearnerPacket::Pong { sessions }
            }
            kind::REQUEST => {
                let session = reader.i64()?;
                let cxid = reader.i32()?;
                let opcode = reader.i32()?;
                ZkLearnerPacket::Request {
                    session,
                    cxid,
                    opcode,
                    identities,
                    record: reader.rest().to_vec(),
                }
            }
            kind::REVALIDATE => ZkLearnerPacket::Revalidate {
                session: reader.i64()?,
                timeout_ms: reader.i32()?,
            },
            _ => return Ok(None),
        }))
    }
}

/// Appends LEADERINFO, the leader's first packet.
pub(crate) fn leader_info(epoch: u32, out: &mut Vec<u8>) {
    write(
        kind::LEADER_INFO,
        Zxid::begin(epoch),
        Some(&VERSION.to_be_bytes()),
        out,
    );
}

/// Appends SNAP, which announces the snapshot as of `zxid`.
pub(crate) fn snap(zxid: Zxid, out: &mut Vec<u8>) {
    write(kind::SNAP, zxid, None, out);
}

/// Appends NEWLEADER, which ends synchronization. It carries no membership, so each server keeps
/// its own.
pub(crate) fn new_leader(epoch: u32, out: &mut Vec<u8>) {
    write(kind::NEW_LEADER, Zxid::begin(epoch), None, out);
}

/// Appends UPTODATE, which allows the receiver to serve clients.
pub(crate) fn up_to_date(out: &mut Vec<u8>) {
    write(kind::UP_TO_DATE, Zxid::MAX, None, out);
}

/// Appends a ping. `zxid` is that of the last transaction.
pub fn ping(zxid: Zxid, out: &mut Vec<u8>) {
    write(kind::PING, zxid, None, out);
}

/// Appends a committed transaction: INFORM for an observer, or PROPOSAL and COMMIT for a follower.
pub fn committed(zxid: Zxid, entry: &[u8], observes: bool, out: &mut Vec<u8>) {
    if observes {
        return write(kind::INFORM, zxid, Some(entry), out);
    }
    write(kind::PROPOSAL, zxid, Some(entry), out);
    write(kind::COMMIT, zxid, None, out);
}

/// Appends the response that says whether a client may resume its session.
pub(crate) fn revalidated(session: i64, is_valid: bool, out: &mut Vec<u8>) {
    let mut data = session.to_be_bytes().to_vec();
    jute::write_bool(&mut data, is_valid);
    write(kind::REVALIDATE, Zxid::MAX, Some(&data), out);
}

/// Appends the response to the oldest pending sync. Everything committed before that sync must have
/// been sent.
pub fn synced(out: &mut Vec<u8>) {
    write(kind::SYNC, Zxid::ZERO, None, out);
}
