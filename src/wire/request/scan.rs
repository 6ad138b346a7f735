//! Finds or skips common operations without decoding them.

use super::{AclList, MultiOps, opcode};
use crate::create_mode::CreateMode;
use crate::jute::JuteReader;

/// A create, delete, setData or check. Its path is not validated.
#[derive(Clone, Copy)]
pub struct NodeWrite<'a> {
    pub opcode: i32,
    pub path: &'a [u8],
    pub is_sequential: bool,
}

impl<'a> NodeWrite<'a> {
    /// Returns the write in a request's record, or those of a multi up to its first uncommon
    /// operation. Only those of a multi are sure to be well-formed.
    #[inline]
    pub fn all(op: i32, body: &'a [u8]) -> impl Iterator<Item = NodeWrite<'a>> {
        let mut r = JuteReader::new(body);
        std::iter::from_fn(move || match op {
            opcode::MULTI => NodeWrite::skip_in_multi(&mut r),
            _ => NodeWrite::alone(op, std::mem::replace(&mut r, JuteReader::new(&[]))),
        })
    }

    /// Returns the write that `r` holds as its only record.
    #[inline(always)]
    fn alone(op: i32, mut r: JuteReader<'a>) -> Option<NodeWrite<'a>> {
        if !matches!(op, opcode::CREATE | opcode::CREATE2) {
            return NodeWrite::skip(op, &mut r);
        }
        // The mode ends the record, so the ACL need not be read.
        let path = r.buffer().ok()??;
        NodeWrite::create(op, path, i32::from_be_bytes(*r.rest().last_chunk()?))
    }

    #[inline(always)]
    fn create(op: i32, path: &'a [u8], mode: i32) -> Option<NodeWrite<'a>> {
        let mode = CreateMode::from(mode);
        let is_common = !matches!(mode, CreateMode::Unknown(_)) && !mode.has_ttl();
        is_common.then_some(NodeWrite {
            opcode: op,
            path,
            is_sequential: mode.is_sequential(),
        })
    }

    /// Skips the next operation of a multi. Returns `None` and reads nothing if that is anything
    /// else.
    #[inline(always)]
    pub(super) fn skip_in_multi(r: &mut JuteReader<'a>) -> Option<NodeWrite<'a>> {
        let mut after = *r;
        let (op, false, _err) = (after.i32().ok()?, after.bool().ok()?, after.i32().ok()?) else {
            return None;
        };
        NodeWrite::skip(op, &mut after).inspect(|_| *r = after)
    }

    #[inline(always)]
    fn skip(op: i32, r: &mut JuteReader<'a>) -> Option<NodeWrite<'a>> {
        let write = NodeWrite {
            opcode: op,
            path: r.buffer().ok()??,
            is_sequential: false,
        };
        match op {
            opcode::DELETE | opcode::CHECK => r.i32().ok().map(|_| write),
            opcode::SET_DATA => r.buffer().and_then(|_| r.i32()).ok().map(|_| write),
            opcode::CREATE | opcode::CREATE2 => {
                r.buffer().ok()?;
                AclList::read(r).ok()?;
                NodeWrite::create(op, write.path, r.i32().ok()?)
            }
            _ => None,
        }
    }

    /// Returns whether the write changes the child list of the node's parent.
    pub fn changes_parent(&self) -> bool {
        !matches!(self.opcode, opcode::SET_DATA | opcode::CHECK)
    }
}

/// Like [`NodeWrite::skip_in_multi`], for a getData, getChildren or exists. Returns its opcode.
#[inline]
pub(super) fn skip_read_in_multi(r: &mut JuteReader<'_>) -> Option<i32> {
    let mut after = *r;
    let (op, false, _err) = (after.i32().ok()?, after.bool().ok()?, after.i32().ok()?) else {
        return None;
    };
    let _path = after.buffer().ok()??;
    let _watch = after.bool().ok()?;
    matches!(op, opcode::GET_DATA | opcode::GET_CHILDREN | opcode::EXISTS)
        .then_some(op)
        .inspect(|_| *r = after)
}

impl<'a> MultiOps<'a> {
    /// See [`NodeWrite::all`].
    #[inline]
    pub fn node_writes(&self) -> impl Iterator<Item = NodeWrite<'a>> + use<'a> {
        NodeWrite::all(opcode::MULTI, self.raw)
    }
}
