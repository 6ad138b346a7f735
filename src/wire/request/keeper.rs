//! The reads that only ClickHouse Keeper has: the recursive list, and multiReads that may contain one.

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
    pub(super) fn decode(r: &mut JuteReader<'a>) -> Result<ListRecursive<'a>, Malformed> {
        Ok(ListRecursive {
            path: r.required()?,
            paths_max: r.i32()? as u32,
        })
    }
}

/// Decodes the record of a Keeper client's multiRead. An error is the last item.
pub fn decode_reads(body: &[u8]) -> impl Iterator<Item = Result<Request<'_>, Malformed>> {
    let mut reader = Some(JuteReader::new(body));
    std::iter::from_fn(move || {
        let op = decode_read(reader.as_mut()?).transpose();
        reader.take_if(|_| !matches!(op, Some(Ok(_))));
        op
    })
}

/// Returns `None` at the end marker.
fn decode_read<'a>(r: &mut JuteReader<'a>) -> Result<Option<Request<'a>>, Malformed> {
    let mut header = *r;
    match (header.i32()?, header.bool()?, header.i32()?) {
        (_, true, _) => Ok(None),
        (op, ..) if is_keeper_read(op) => MultiOps::read_op(r),
        _ => Err(Malformed),
    }
}
