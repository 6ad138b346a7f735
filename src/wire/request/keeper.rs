//! The reads of ClickHouse Keeper that [`Request`] cannot represent: the recursive list, and
//! multiReads that may contain one.

use super::{MultiOps, Request, is_keeper_read};
use crate::jute::{JuteReader, Malformed};
use std::borrow::Cow;

/// The opcode of [`ListRecursive`].
pub const LIST_RECURSIVE: i32 = 507;

/// Asks for the paths below a node, breadth first.
#[derive(Clone, Debug)]
pub struct ListRecursive<'a> {
    pub path: Cow<'a, str>,
    pub paths_max: u32,
}

impl<'a> ListRecursive<'a> {
    pub fn decode(r: &mut JuteReader<'a>) -> Result<ListRecursive<'a>, Malformed> {
        Ok(ListRecursive {
            path: r.required()?,
            paths_max: r.i32()? as u32,
        })
    }
}

/// One operation of a multiRead.
#[derive(Clone, Debug)]
pub enum ReadOp<'a> {
    Request(Request<'a>),
    ListRecursive(ListRecursive<'a>),
}

impl<'a> ReadOp<'a> {
    /// Decodes the record of a Keeper client's multiRead. An error is the last item.
    pub fn decode_all(body: &'a [u8]) -> impl Iterator<Item = Result<ReadOp<'a>, Malformed>> {
        let mut reader = Some(JuteReader::new(body));
        std::iter::from_fn(move || {
            let op = ReadOp::decode(reader.as_mut()?).transpose();
            reader.take_if(|_| !matches!(op, Some(Ok(_))));
            op
        })
    }

    /// Returns `None` at the end marker.
    fn decode(r: &mut JuteReader<'a>) -> Result<Option<ReadOp<'a>>, Malformed> {
        let mut record = *r;
        match (record.i32()?, record.bool()?, record.i32()?) {
            (_, true, _) => Ok(None),
            (LIST_RECURSIVE, ..) => {
                *r = record;
                Ok(Some(ReadOp::ListRecursive(ListRecursive::decode(r)?)))
            }
            (op, ..) if is_keeper_read(op) => Ok(MultiOps::read_op(r)?.map(ReadOp::Request)),
            _ => Err(Malformed),
        }
    }

    pub fn opcode(&self) -> i32 {
        match self {
            ReadOp::Request(request) => request.opcode(),
            ReadOp::ListRecursive(_) => LIST_RECURSIVE,
        }
    }

    pub fn path(&self) -> &str {
        match self {
            ReadOp::Request(request) => request.path().unwrap_or_default(),
            ReadOp::ListRecursive(list) => &list.path,
        }
    }
}
