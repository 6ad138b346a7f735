//! Encoding and decoding of responses and watch events. Encoding appends whole frames to an output
//! buffer and allocates nothing else.

use crate::code::Code;
use crate::jute::{
    JuteReader, Malformed, write_bool, write_buffer, write_i32, write_i64, write_string,
};
use crate::record::{ConnectResponse, STATE_SYNC_CONNECTED, Stat, xid as xids};
use crate::request::extension::opcode as extension;
use crate::request::{AclList, StringList, opcode};
use crate::zxid::Zxid;
use std::borrow::Cow;

pub use crate::framing::{end_frame, multi_end, multi_header};

/// Starts a response frame and returns its offset. Append the record, then pass the offset to
/// [`end_frame`].
#[must_use]
#[inline]
pub fn begin_reply(out: &mut Vec<u8>, xid: i32, zxid: Zxid, err: Code) -> usize {
    let mark = out.len();
    let mut head = [0u8; 20];
    head[4..8].copy_from_slice(&xid.to_be_bytes());
    head[8..16].copy_from_slice(&zxid.0.to_be_bytes());
    head[16..20].copy_from_slice(&err.0.to_be_bytes());
    out.extend_from_slice(&head);
    mark
}

/// Appends a response without a record, for an error or an operation that returns nothing.
pub fn reply(out: &mut Vec<u8>, xid: i32, zxid: Zxid, err: Code) {
    let mark = begin_reply(out, xid, zxid, err);
    end_frame(out, mark);
}

/// Appends a handshake response.
pub fn connect(
    out: &mut Vec<u8>,
    timeout_ms: i32,
    session: i64,
    password: &[u8; 16],
    read_only: Option<bool>,
) {
    ConnectResponse {
        protocol_version: 0,
        timeout_ms,
        session,
        password,
        read_only,
    }
    .encode(out);
}

/// Appends a watch event. `zxid` is the transaction's, or [`Zxid::MAX`] for an event missed while
/// the client was disconnected.
pub fn watch_event(out: &mut Vec<u8>, zxid: Zxid, kind: i32, path: &str) {
    let mark = begin_reply(out, xids::NOTIFICATION, zxid, Code::OK);
    write_i32(out, kind);
    write_i32(out, STATE_SYNC_CONNECTED);
    write_string(out, path);
    end_frame(out, mark);
}

/// Appends the result of a failed operation in a multi or multiRead.
pub fn multi_error(out: &mut Vec<u8>, err: Code) {
    multi_header(out, -1, false, err.0);
    write_i32(out, err.0);
}

/// Appends the response to a failed multi: the header's code is 0 and every result is an error
/// (T01, T02).
pub fn multi_refused(out: &mut Vec<u8>, xid: i32, zxid: Zxid, codes: impl Iterator<Item = Code>) {
    let mark = begin_reply(out, xid, zxid, Code::OK);
    for code in codes {
        multi_error(out, code);
    }
    multi_end(out);
    end_frame(out, mark);
}

/// The header of every response and watch event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyHeader {
    pub xid: i32,
    pub zxid: i64,
    pub err: Code,
}

impl ReplyHeader {
    pub fn decode(reader: &mut JuteReader<'_>) -> Result<ReplyHeader, Malformed> {
        Ok(ReplyHeader {
            xid: reader.i32()?,
            zxid: reader.i64()?,
            err: Code(reader.i32()?),
        })
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        write_i32(out, self.xid);
        write_i64(out, self.zxid);
        write_i32(out, self.err.0);
    }
}

/// A watch event as a client decodes it, after a header with the notification xid.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchEvent<'a> {
    /// One of [`crate::record::event`].
    pub kind: i32,
    pub state: i32,
    pub path: Cow<'a, str>,
}

impl<'a> WatchEvent<'a> {
    pub fn decode(reader: &mut JuteReader<'a>) -> Result<WatchEvent<'a>, Malformed> {
        Ok(WatchEvent {
            kind: reader.i32()?,
            state: reader.i32()?,
            path: reader.required()?,
        })
    }
}

/// The record of a successful response, borrowed from its frame.
#[derive(Clone, Debug)]
pub enum Response<'a> {
    /// No record: delete, ping, the watch requests, auth and closeSession.
    Done,
    /// create, createIfNotExists and sync.
    Path(Cow<'a, str>),
    /// create2, createContainer, createTTL.
    Created(Cow<'a, str>, Stat),
    /// exists, setData, setACL.
    Stat(Stat),
    /// getData and reconfig.
    Data(Option<&'a [u8]>, Stat),
    /// getChildren and getEphemerals.
    Names(StringList<'a>),
    /// getChildren2 and the filtered list.
    Children(StringList<'a>, Stat),
    /// The listing with stats and data. Parts that were not requested are empty.
    Listing {
        names: StringList<'a>,
        stat: Stat,
        stats: Vec<Stat>,
        data: Vec<Option<&'a [u8]>>,
    },
    /// A page of children, whether more follow, and the parent's stat.
    Page(StringList<'a>, bool, Stat),
    /// getACL.
    Acl(AclList<'a>, Stat),
    /// getAllChildrenNumber, and addWatch, whose record is a second error code.
    Number(i32),
    /// whoAmI: scheme and user of every identity.
    Identities(Vec<(Cow<'a, str>, Cow<'a, str>)>),
    /// multi and multiRead, one per operation.
    Multi(Vec<OpResponse<'a>>),
}

/// The result of one operation of a multi or multiRead.
#[derive(Clone, Debug)]
pub struct OpResponse<'a> {
    /// The opcode reported by the server. Every create that returns a stat is reported as create2.
    pub kind: i32,
    /// The record, or the error code. In a failed multi every result is an error: 0 before the
    /// failed operation and RUNTIMEINCONSISTENCY after it.
    pub result: Result<Response<'a>, Code>,
}

impl<'a> Response<'a> {
    /// Decodes the response record for opcode `op`. An opcode without a known record decodes as
    /// `Done`.
    pub fn decode(op: i32, r: &mut JuteReader<'a>) -> Result<Response<'a>, Malformed> {
        Ok(match op {
            opcode::CREATE | opcode::SYNC | extension::CREATE_IF_NOT_EXISTS => {
                Response::Path(r.required()?)
            }
            opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
                Response::Created(r.required()?, Stat::decode(r)?)
            }
            opcode::EXISTS | opcode::SET_DATA | opcode::SET_ACL | extension::TYPED_STAT => {
                Response::Stat(Stat::decode(r)?)
            }
            opcode::GET_DATA | opcode::RECONFIG => Response::Data(r.buffer()?, Stat::decode(r)?),
            opcode::GET_CHILDREN | opcode::GET_EPHEMERALS => Response::Names(StringList::read(r)?),
            opcode::GET_CHILDREN2 | extension::FILTERED_LIST => {
                Response::Children(StringList::read(r)?, Stat::decode(r)?)
            }
            extension::LIST_WITH_STATS_AND_DATA => Response::Listing {
                names: StringList::read(r)?,
                stat: Stat::decode(r)?,
                stats: (0..r.vector(68)?.unwrap_or(0))
                    .map(|_| Stat::decode(r))
                    .collect::<Result<_, _>>()?,
                data: (0..r.vector(4)?.unwrap_or(0))
                    .map(|_| r.buffer())
                    .collect::<Result<_, _>>()?,
            },
            extension::CHILDREN_PAGE => {
                Response::Page(StringList::read(r)?, r.bool()?, Stat::decode(r)?)
            }
            opcode::GET_ACL => Response::Acl(AclList::read(r)?, Stat::decode(r)?),
            opcode::GET_ALL_CHILDREN_NUMBER | opcode::ADD_WATCH => Response::Number(r.i32()?),
            opcode::WHO_AM_I => {
                let count = r.vector(8)?.unwrap_or(0);
                Response::Identities(
                    (0..count)
                        .map(|_| Ok((r.required()?, r.required()?)))
                        .collect::<Result<_, _>>()?,
                )
            }
            opcode::MULTI | opcode::MULTI_READ => {
                let mut results = Vec::new();
                while let Some(result) = OpResponse::decode(r)? {
                    results.push(result);
                }
                Response::Multi(results)
            }
            _ => Response::Done,
        })
    }

    /// Appends the record, as a server sends it.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Response::Done => {}
            Response::Path(path) => write_string(out, path),
            Response::Created(path, stat) => {
                write_string(out, path);
                stat.encode(out);
            }
            Response::Stat(stat) => stat.encode(out),
            Response::Data(data, stat) => {
                write_buffer(out, *data);
                stat.encode(out);
            }
            Response::Names(names) => names.encode(out),
            Response::Children(names, stat) => {
                names.encode(out);
                stat.encode(out);
            }
            Response::Listing {
                names,
                stat,
                stats,
                data,
            } => {
                names.encode(out);
                stat.encode(out);
                write_i32(out, stats.len() as i32);
                for stat in stats {
                    stat.encode(out);
                }
                write_i32(out, data.len() as i32);
                for data in data {
                    write_buffer(out, *data);
                }
            }
            Response::Page(names, more, stat) => {
                names.encode(out);
                write_bool(out, *more);
                stat.encode(out);
            }
            Response::Acl(acl, stat) => {
                acl.encode(out);
                stat.encode(out);
            }
            Response::Number(number) => write_i32(out, *number),
            Response::Identities(list) => {
                write_i32(out, list.len() as i32);
                for text in list.iter().flat_map(|(scheme, user)| [scheme, user]) {
                    write_string(out, text);
                }
            }
            Response::Multi(results) => {
                for result in results {
                    result.encode(out);
                }
                multi_end(out);
            }
        }
    }
}

impl<'a> OpResponse<'a> {
    /// Decodes one result header and its record. Returns `None` at the end marker.
    fn decode(r: &mut JuteReader<'a>) -> Result<Option<OpResponse<'a>>, Malformed> {
        let kind = r.i32()?;
        let done = r.bool()?;
        let _err = r.i32()?;
        let result = match kind {
            _ if done => return Ok(None),
            -1 => Err(Code(r.i32()?)),
            opcode::CREATE
            | opcode::CREATE2
            | opcode::SET_DATA
            | opcode::GET_DATA
            | opcode::GET_CHILDREN => Ok(Response::decode(kind, r)?),
            opcode::EXISTS | opcode::GET_CHILDREN2 | extension::LIST_WITH_STATS_AND_DATA => {
                Ok(Response::decode(kind, r)?)
            }
            opcode::DELETE | opcode::CHECK => Ok(Response::Done),
            // The record's length is unknown, so the next result cannot be located.
            _ => return Err(Malformed),
        };
        Ok(Some(OpResponse { kind, result }))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match &self.result {
            Ok(record) => {
                multi_header(out, self.kind, false, Code::OK.0);
                record.encode(out);
            }
            Err(err) => multi_error(out, *err),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_event_frame_starts_with_its_length() {
        let mut out = vec![9];
        watch_event(&mut out, Zxid(5), 1, "/a");
        assert_eq!(out[1..5], [0, 0, 0, 16 + 8 + 6]);
        let mut reader = JuteReader::new(&out[5..]);
        assert_eq!(
            ReplyHeader::decode(&mut reader),
            Ok(ReplyHeader {
                xid: -1,
                zxid: 5,
                err: Code::OK
            })
        );
        assert_eq!(
            (reader.i32(), reader.i32(), reader.utf8()),
            (Ok(1), Ok(3), Ok("/a"))
        );
    }
}
