//! The change feed protocol. `docs/internals/client-protocol.md` specifies it.
//!
//! A [`FeedRequest`] starts the connection's feed and gets an ordinary response without a record.
//! The server then pushes one [`FeedMessage`] per frame, with the reserved xid [`XID`], for as long
//! as the consumer has credit.

use crate::code::Code;
use crate::framing::end_frame;
use crate::jute::{
    JuteReader, Malformed, write_bool, write_buffer, write_i32, write_i64, write_string,
};
use crate::record::Stat;
use crate::response::begin_reply;
use crate::zxid::Zxid;
use std::fmt;
use std::str::FromStr;

/// The xid of every frame that holds a [`FeedMessage`].
pub const XID: i32 = -32;

/// Request opcodes.
pub mod opcode {
    pub const FEED: i32 = 2020;
    pub const FEED_CREDIT: i32 = 2021;
    pub const FEED_STOP: i32 = 2022;
    /// Like `FEED`, with a [`FeedSelection`](super::FeedSelection).
    pub const FEED_SELECT: i32 = 2023;
}

/// A point in the history of one ensemble. It is valid on every member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FeedPosition {
    /// The low 64 bits of the cluster id.
    pub cluster: u64,
    /// Every change up to and including this transaction precedes the position.
    pub zxid: Zxid,
    /// The low 64 bits of the chain hash of the batch that holds `zxid`. It tells apart histories
    /// that use the same zxids.
    pub chain: u64,
}

impl FeedPosition {
    /// Whether the position says no more than its zxid, so that anybody could have constructed it.
    /// A history starts with the chain 0.
    pub fn is_guessable(&self) -> bool {
        self.chain == 0
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for field in [self.cluster, self.zxid.0, self.chain] {
            write_i64(out, field as i64);
        }
    }

    fn decode(r: &mut JuteReader<'_>) -> Result<FeedPosition, Malformed> {
        Ok(FeedPosition {
            cluster: r.i64()? as u64,
            zxid: r.i64()?.into(),
            chain: r.i64()? as u64,
        })
    }
}

/// Formats the position as `CLUSTER-ZXID-CHAIN`, in hexadecimal.
impl fmt::Display for FeedPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:016x}-{:x}-{:016x}",
            self.cluster, self.zxid, self.chain
        )
    }
}

/// The text is not a [`FeedPosition`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("not a feed position: expected CLUSTER-ZXID-CHAIN in hexadecimal")]
pub struct ParsePositionError;

impl FromStr for FeedPosition {
    type Err = ParsePositionError;

    fn from_str(text: &str) -> Result<FeedPosition, ParsePositionError> {
        let number = |digits| u64::from_str_radix(digits, 16).map_err(|_| ParsePositionError);
        match text.split('-').collect::<Vec<_>>()[..] {
            [cluster, zxid, chain] if cluster.len() == 16 && chain.len() == 16 => {
                Ok(FeedPosition {
                    cluster: number(cluster)?,
                    zxid: Zxid(number(zxid)?),
                    chain: number(chain)?,
                })
            }
            _ => Err(ParsePositionError),
        }
    }
}

/// The start of a feed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FeedStart {
    /// After every write that was acknowledged before the request.
    Now,
    /// Like `Now`, preceded by the nodes that exist at that point.
    Snapshot,
    /// After this transaction. A zxid does not identify its history, so a consumer resumes with a
    /// position instead.
    Zxid(Zxid),
    /// After a position from an earlier feed.
    Position(FeedPosition),
}

/// The parameters of a feed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeedParams<'a> {
    /// The node need not exist.
    pub path: &'a str,
    /// Includes the node's descendants.
    pub recursive: bool,
    pub start: FeedStart,
    /// The server pauses once it has sent this many bytes of messages, not counting their length
    /// prefixes. 0 means no limit.
    pub credit_bytes: u32,
    /// Minimum interval between progress markers. 0 selects one second.
    pub progress_ms: u32,
}

impl<'a> FeedParams<'a> {
    fn decode(r: &mut JuteReader<'a>) -> Result<FeedParams<'a>, Malformed> {
        let path = r.utf8()?;
        let recursive = r.bool()?;
        let start = match (r.u8()?, FeedPosition::decode(r)?) {
            (0, _) => FeedStart::Now,
            (1, _) => FeedStart::Snapshot,
            (2, position) => FeedStart::Zxid(position.zxid),
            (3, position) => FeedStart::Position(position),
            _ => return Err(Malformed),
        };
        Ok(FeedParams {
            path,
            recursive,
            start,
            credit_bytes: read_unsigned(r)?,
            progress_ms: read_unsigned(r)?,
        })
    }
}

fn read_unsigned(r: &mut JuteReader<'_>) -> Result<u32, Malformed> {
    u32::try_from(r.i32()?).map_err(|_| Malformed)
}

/// Which changes a feed delivers, and in which form. The default is every change with its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FeedFilter {
    /// Bit N stands for the kind with number N. 0 selects all kinds. A snapshot is not filtered.
    pub kinds: u32,
    /// Sends null instead of any data.
    pub omits_data: bool,
    /// Precedes a data change or a deletion with the node as it was before, as an `Existing` change
    /// in the same group.
    pub with_previous: bool,
    /// Delivers only the nodes whose ACL has a `digest` entry that lets the consumer read them,
    /// also in a snapshot.
    pub only_own: bool,
}

impl FeedFilter {
    pub fn selects(&self, kind: FeedChangeKind) -> bool {
        self.kinds == 0 || self.kinds & 1 << kind as u8 != 0
    }

    /// Returns the bit of the kind with this name.
    pub fn kind_bit(name: &str) -> Option<u32> {
        FeedChangeKind::ALL
            .into_iter()
            .find(|kind| kind.name() == name && *kind != FeedChangeKind::Existing)
            .map(|kind| 1 << kind as u8)
    }
}

/// A request that starts a feed with several paths or a filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedSelection<'a> {
    pub params: FeedParams<'a>,
    /// Followed in the same way as the path in `params`.
    pub more_paths: Vec<&'a str>,
    pub filter: FeedFilter,
}

impl<'a> FeedSelection<'a> {
    /// Returns whether `op` is the opcode of a request that starts a feed.
    #[inline]
    pub fn has_opcode(op: i32) -> bool {
        op == opcode::FEED || op == opcode::FEED_SELECT
    }

    /// Decodes the record of either request that starts a feed.
    pub fn decode(op: i32, body: &'a [u8]) -> Result<FeedSelection<'a>, Malformed> {
        let r = &mut JuteReader::new(body);
        let params = FeedParams::decode(r)?;
        if op == opcode::FEED {
            return Ok(FeedSelection {
                params,
                more_paths: Vec::new(),
                filter: FeedFilter::default(),
            });
        }
        let more_paths = (0..r.vector(4)?.ok_or(Malformed)?)
            .map(|_| r.utf8())
            .collect::<Result<_, _>>()?;
        Ok(FeedSelection {
            params,
            more_paths,
            filter: FeedFilter {
                kinds: read_unsigned(r)?,
                omits_data: r.bool()?,
                with_previous: r.bool()?,
                only_own: !r.rest().is_empty() && r.bool()?,
            },
        })
    }

    /// Appends the whole frame: length, header and record.
    pub fn encode_frame(&self, xid: i32, out: &mut Vec<u8>) {
        let mark = out.len();
        for field in [0, xid, opcode::FEED_SELECT] {
            write_i32(out, field);
        }
        FeedRequest::Start(self.params).encode(out);
        write_i32(out, self.more_paths.len() as i32);
        for path in &self.more_paths {
            write_string(out, path);
        }
        write_i32(out, self.filter.kinds as i32);
        write_bool(out, self.filter.omits_data);
        write_bool(out, self.filter.with_previous);
        if self.filter.only_own {
            write_bool(out, true);
        }
        end_frame(out, mark);
    }
}

/// A request that controls the connection's feed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FeedRequest<'a> {
    /// Starts a feed, replacing any earlier one. The messages that follow a successful response
    /// belong to the new feed.
    Start(FeedParams<'a>),
    /// Adds to the credit. Has no effect if there is no feed or its credit is unlimited.
    Credit { bytes: u32 },
    /// Ends the feed, if there is one.
    Stop,
}

impl<'a> FeedRequest<'a> {
    pub fn opcode(&self) -> i32 {
        match self {
            FeedRequest::Start(_) => opcode::FEED,
            FeedRequest::Credit { .. } => opcode::FEED_CREDIT,
            FeedRequest::Stop => opcode::FEED_STOP,
        }
    }

    /// Decodes the record of a request.
    pub fn decode(op: i32, body: &'a [u8]) -> Result<FeedRequest<'a>, Malformed> {
        let r = &mut JuteReader::new(body);
        match op {
            opcode::FEED => FeedParams::decode(r).map(FeedRequest::Start),
            opcode::FEED_CREDIT => Ok(FeedRequest::Credit {
                bytes: read_unsigned(r)?,
            }),
            opcode::FEED_STOP => Ok(FeedRequest::Stop),
            _ => Err(Malformed),
        }
    }

    /// Appends the record, without header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let unsigned = |out: &mut Vec<u8>, value: u32| {
            write_i32(out, i32::try_from(value).unwrap_or(i32::MAX))
        };
        match *self {
            FeedRequest::Start(FeedParams {
                path,
                recursive,
                start,
                credit_bytes,
                progress_ms,
            }) => {
                write_string(out, path);
                write_bool(out, recursive);
                let (kind, position) = match start {
                    FeedStart::Now => (0, FeedPosition::default()),
                    FeedStart::Snapshot => (1, FeedPosition::default()),
                    FeedStart::Zxid(zxid) => (
                        2,
                        FeedPosition {
                            zxid,
                            ..FeedPosition::default()
                        },
                    ),
                    FeedStart::Position(position) => (3, position),
                };
                out.push(kind);
                position.encode(out);
                unsigned(out, credit_bytes);
                unsigned(out, progress_ms);
            }
            FeedRequest::Credit { bytes } => unsigned(out, bytes),
            FeedRequest::Stop => {}
        }
    }

    /// Appends the whole frame: length, header and record.
    pub fn encode_frame(&self, xid: i32, out: &mut Vec<u8>) {
        let mark = out.len();
        for field in [0, xid, self.opcode()] {
            write_i32(out, field);
        }
        self.encode(out);
        end_frame(out, mark);
    }
}

/// What happened to a node. The first three values equal those of the watch events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FeedChangeKind {
    Created = 1,
    /// Has no data and no Stat.
    Deleted = 2,
    DataChanged = 3,
    /// The ACL was set, and the consumer may read the node under the new one.
    AclChanged = 5,
    /// The ACL was set, and the consumer may no longer read the node or list its descendants. Has
    /// no data and no Stat.
    Revoked = 6,
    /// The node is part of a snapshot.
    Existing = 7,
}

impl FeedChangeKind {
    const ALL: [FeedChangeKind; 6] = [
        Self::Created,
        Self::Deleted,
        Self::DataChanged,
        Self::AclChanged,
        Self::Revoked,
        Self::Existing,
    ];

    /// Returns the name used in text and JSON.
    pub fn name(self) -> &'static str {
        match self {
            FeedChangeKind::Created => "created",
            FeedChangeKind::Deleted => "deleted",
            FeedChangeKind::DataChanged => "data_changed",
            FeedChangeKind::AclChanged => "acl_changed",
            FeedChangeKind::Revoked => "revoked",
            FeedChangeKind::Existing => "existing",
        }
    }
}

/// A change of one node, with the node's data and Stat immediately after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeedChange<'a> {
    pub kind: FeedChangeKind,
    pub path: &'a str,
    /// `None` for null data, and if there is no Stat.
    pub data: Option<&'a [u8]>,
    /// `None` if the consumer can no longer read the node: it was deleted, or access was revoked.
    pub stat: Option<Stat>,
}

impl<'a> FeedChange<'a> {
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.kind as u8);
        write_string(out, self.path);
        if let Some(stat) = &self.stat {
            write_buffer(out, self.data);
            stat.encode(out);
        }
    }

    pub fn decode(r: &mut JuteReader<'a>) -> Result<FeedChange<'a>, Malformed> {
        let number = r.u8()?;
        let path = r.utf8()?;
        let kind = FeedChangeKind::ALL
            .into_iter()
            .find(|kind| *kind as u8 == number)
            .ok_or(Malformed)?;
        Ok(match kind {
            FeedChangeKind::Deleted | FeedChangeKind::Revoked => FeedChange {
                kind,
                path,
                data: None,
                stat: None,
            },
            _ => FeedChange {
                kind,
                path,
                data: r.buffer()?,
                stat: Some(Stat::decode(r)?),
            },
        })
    }

    fn decode_all(r: &mut JuteReader<'a>) -> Result<Vec<FeedChange<'a>>, Malformed> {
        (0..r.vector(5)?.ok_or(Malformed)?)
            .map(|_| FeedChange::decode(r))
            .collect()
    }
}

/// The changes of one transaction that the consumer sees. A group is never empty and never split.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedGroup<'a> {
    /// The position after this group. Its zxid is the transaction's.
    pub position: FeedPosition,
    /// The leader's clock, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    pub changes: Vec<FeedChange<'a>>,
}

/// The reason why a feed ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FeedError {
    #[error(
        "the position is too old: this server offers only the changes after zxid {oldest}. From a \
         bare zxid, changes older than the maximum session timeout need operator rights or \
         feed.open_history=true. The server's log says if it lacks the memory or disk space for \
         older ones"
    )]
    TooOld { oldest: Zxid },
    #[error("the tree was restored from a backup at zxid {at}, after the position")]
    Restored { at: Zxid },
    #[error("the position is from another ensemble, or from before this one was restored")]
    OtherEnsemble,
    #[error("the position is not in this ensemble's history, which ends at zxid {newest}")]
    NotInHistory { newest: Zxid },
    #[error("the consumer read its snapshot too slowly")]
    SnapshotStalled,
    /// The position may still be valid. Retry on another server.
    #[error("this server cannot read its history at the moment")]
    Unavailable,
}

/// A message that the server pushes to a consumer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FeedMessage<'a> {
    /// The next nodes of the snapshot, parents first. The first `Changes` message ends the
    /// snapshot: it is empty and has its position.
    Snapshot {
        zxid: Zxid,
        nodes: Vec<FeedChange<'a>>,
    },
    /// All changes up to `position` that earlier messages did not hold. Without groups it is a
    /// progress marker.
    Changes {
        position: FeedPosition,
        groups: Vec<FeedGroup<'a>>,
    },
    /// The feed has ended. The connection stays open.
    Error(FeedError),
}

const SNAPSHOT: u8 = 1;
const CHANGES: u8 = 2;
const ERROR: u8 = 3;

impl<'a> FeedMessage<'a> {
    /// Decodes the record that follows a response header with xid [`XID`].
    pub fn decode(r: &mut JuteReader<'a>) -> Result<FeedMessage<'a>, Malformed> {
        match r.u8()? {
            SNAPSHOT => Ok(FeedMessage::Snapshot {
                zxid: r.i64()?.into(),
                nodes: FeedChange::decode_all(r)?,
            }),
            CHANGES => {
                let position = FeedPosition::decode(r)?;
                let count = r.vector(28)?.ok_or(Malformed)?;
                let group = |_| {
                    let position = FeedPosition {
                        zxid: r.i64()?.into(),
                        chain: r.i64()? as u64,
                        ..position
                    };
                    Ok(FeedGroup {
                        position,
                        time_ms: r.i64()?,
                        changes: FeedChange::decode_all(r)?,
                    })
                };
                Ok(FeedMessage::Changes {
                    position,
                    groups: (0..count).map(group).collect::<Result<_, Malformed>>()?,
                })
            }
            ERROR => Ok(FeedMessage::Error(match (r.u8()?, Zxid::from(r.i64()?)) {
                (1, oldest) => FeedError::TooOld { oldest },
                (2, at) => FeedError::Restored { at },
                (3, _) => FeedError::OtherEnsemble,
                (4, newest) => FeedError::NotInHistory { newest },
                (5, _) => FeedError::SnapshotStalled,
                (6, _) => FeedError::Unavailable,
                _ => return Err(Malformed),
            })),
            _ => Err(Malformed),
        }
    }

    /// Appends the whole frame.
    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        match self {
            FeedMessage::Snapshot { zxid, nodes } => {
                let mark = begin_message(out, SNAPSHOT);
                write_i64(out, (*zxid).into());
                write_i32(out, nodes.len() as i32);
                for node in nodes {
                    node.encode(out);
                }
                end_frame(out, mark);
            }
            FeedMessage::Changes { position, groups } => {
                let mut encoder = ChangesEncoder::begin(out);
                for group in groups {
                    for change in &group.changes {
                        change.encode(encoder.add_change(group.position, group.time_ms))
                    }
                }
                encoder.finish(*position);
            }
            FeedMessage::Error(error) => {
                let (number, zxid) = match *error {
                    FeedError::TooOld { oldest } => (1, oldest),
                    FeedError::Restored { at } => (2, at),
                    FeedError::OtherEnsemble => (3, Zxid::ZERO),
                    FeedError::NotInHistory { newest } => (4, newest),
                    FeedError::SnapshotStalled => (5, Zxid::ZERO),
                    FeedError::Unavailable => (6, Zxid::ZERO),
                };
                let mark = begin_message(out, ERROR);
                out.push(number);
                write_i64(out, zxid.into());
                end_frame(out, mark);
            }
        }
    }
}

/// The header has no zxid: a message says nothing about the watch events that the connection has
/// received.
fn begin_message(out: &mut Vec<u8>, kind: u8) -> usize {
    let mark = begin_reply(out, XID, Zxid::MAX, Code::OK);
    out.push(kind);
    mark
}

/// Builds the frame of a [`FeedMessage::Changes`] from changes that are already encoded.
pub struct ChangesEncoder<'o> {
    out: &'o mut Vec<u8>,
    frame_at: usize,
    position_at: usize,
    /// The zxid of the last group, and the offset of its count.
    group: Option<(Zxid, usize)>,
}

impl<'o> ChangesEncoder<'o> {
    const POSITION_BYTES: usize = 24;

    pub fn begin(out: &'o mut Vec<u8>) -> ChangesEncoder<'o> {
        let frame_at = begin_message(out, CHANGES);
        let position_at = out.len();
        out.extend_from_slice(&[0; ChangesEncoder::POSITION_BYTES + 4]);
        ChangesEncoder {
            out,
            frame_at,
            position_at,
            group: None,
        }
    }

    /// Counts a change of the transaction at `position`. The caller appends the change to the
    /// returned buffer.
    #[inline]
    pub fn add_change(&mut self, position: FeedPosition, time_ms: i64) -> &mut Vec<u8> {
        match self.group {
            Some((zxid, count_at)) if zxid == position.zxid => self.increment(count_at),
            _ => {
                self.increment(self.position_at + ChangesEncoder::POSITION_BYTES);
                self.out.extend_from_slice(
                    [position.zxid.0, position.chain, time_ms as u64]
                        .map(u64::to_be_bytes)
                        .as_flattened(),
                );
                self.group = Some((position.zxid, self.out.len()));
                write_i32(self.out, 1);
            }
        }
        self.out
    }

    #[inline]
    fn increment(&mut self, at: usize) {
        let count: &mut [u8; 4] = self.out[at..]
            .first_chunk_mut()
            .expect("the count was written");
        *count = (i32::from_be_bytes(*count) + 1).to_be_bytes();
    }

    pub fn finish(self, position: FeedPosition) {
        let fields = [position.cluster, position.zxid.0, position.chain].map(u64::to_be_bytes);
        self.out[self.position_at..][..ChangesEncoder::POSITION_BYTES]
            .copy_from_slice(fields.as_flattened());
        end_frame(self.out, self.frame_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::ReplyHeader;

    const POSITION: FeedPosition = FeedPosition {
        cluster: 0xab,
        zxid: Zxid::new(3, 7),
        chain: u64::MAX,
    };

    #[test]
    fn a_position_round_trips_as_text_and_a_truncated_one_is_rejected() {
        let text = POSITION.to_string();
        assert_eq!(
            (text.as_str(), text.parse()),
            ("00000000000000ab-300000007-ffffffffffffffff", Ok(POSITION))
        );
        assert!((0..text.len()).all(|end| text[..end].parse::<FeedPosition>().is_err()));
    }

    #[test]
    fn requests_round_trip_and_truncated_ones_are_rejected() {
        let starts = [
            FeedStart::Now,
            FeedStart::Snapshot,
            FeedStart::Zxid(POSITION.zxid),
            FeedStart::Position(POSITION),
        ];
        let starts = starts.map(|start| {
            FeedRequest::Start(FeedParams {
                path: "/a",
                recursive: true,
                start,
                credit_bytes: 9,
                progress_ms: 5,
            })
        });
        for request in starts
            .into_iter()
            .chain([FeedRequest::Credit { bytes: 70 }, FeedRequest::Stop])
        {
            let mut body = Vec::new();
            request.encode(&mut body);
            assert_eq!(FeedRequest::decode(request.opcode(), &body), Ok(request));
            assert!(
                (0..body.len())
                    .all(|end| FeedRequest::decode(request.opcode(), &body[..end]).is_err())
            );
        }
    }

    #[test]
    fn a_selection_round_trips_and_a_truncated_one_is_rejected() {
        let params = FeedParams {
            path: "/a",
            recursive: true,
            start: FeedStart::Position(POSITION),
            credit_bytes: 9,
            progress_ms: 5,
        };
        let filter = FeedFilter {
            kinds: 6,
            omits_data: false,
            with_previous: true,
            only_own: false,
        };
        let selection = FeedSelection {
            params,
            more_paths: vec!["/b", "/c"],
            filter,
        };
        let mut frame = Vec::new();
        selection.encode_frame(1, &mut frame);
        assert_eq!(
            FeedSelection::decode(opcode::FEED_SELECT, &frame[12..]),
            Ok(selection)
        );
        assert!(
            (12..frame.len()).all(|end| FeedSelection::decode(
                opcode::FEED_SELECT,
                &frame[12..end]
            )
            .is_err())
        );
    }

    #[test]
    fn messages_round_trip_and_truncated_ones_are_rejected() {
        let set = FeedChange {
            kind: FeedChangeKind::DataChanged,
            path: "/a",
            data: Some(b"x"),
            stat: Some(Stat::default()),
        };
        let deleted = FeedChange {
            kind: FeedChangeKind::Deleted,
            path: "/b",
            data: None,
            stat: None,
        };
        let group = |counter, changes| FeedGroup {
            position: FeedPosition {
                zxid: Zxid::new(3, counter),
                ..POSITION
            },
            time_ms: 4,
            changes,
        };
        let messages = [
            FeedMessage::Snapshot {
                zxid: POSITION.zxid,
                nodes: vec![FeedChange {
                    kind: FeedChangeKind::Existing,
                    data: None,
                    ..set
                }],
            },
            FeedMessage::Changes {
                position: POSITION,
                groups: vec![],
            },
            FeedMessage::Changes {
                position: POSITION,
                groups: vec![group(1, vec![set, deleted]), group(2, vec![deleted])],
            },
            FeedMessage::Error(FeedError::TooOld {
                oldest: POSITION.zxid,
            }),
            FeedMessage::Error(FeedError::Unavailable),
        ];
        for message in messages {
            let mut frame = Vec::new();
            message.encode_frame(&mut frame);
            let mut reader = JuteReader::new(JuteReader::new(&frame).buffer().unwrap().unwrap());
            assert_eq!(ReplyHeader::decode(&mut reader).unwrap().xid, XID);
            let record = reader.rest();
            assert_eq!(FeedMessage::decode(&mut reader), Ok(message));
            assert!(
                (0..record.len())
                    .all(|end| FeedMessage::decode(&mut JuteReader::new(&record[..end])).is_err())
            );
        }
    }
}
