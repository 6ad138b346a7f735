//! The operations of a multi or multiRead.

use super::extension::ExtensionRequest;
use super::lists::between;
use super::scan::{self, NodeWrite};
use super::{Request, is_keeper_read, is_write, opcode};
use crate::create_mode::CreateMode;
use crate::framing::{multi_end, multi_header};
use crate::jute::{JuteReader, Malformed};
use crate::limits::BULK_NODES_MAX;

/// The validated operations of a multi or multiRead, borrowed from their frame.
#[derive(Clone, Copy, Debug)]
pub struct MultiOps<'a> {
    pub(super) raw: &'a [u8],
    pub count: usize,
    /// True if any operation is a recursive removal.
    pub removes_subtree: bool,
}

/// All that validation has found out about a multi, so that a copy of its bytes needs none.
#[derive(Clone, Copy, Debug)]
pub struct MultiShape {
    bytes: usize,
    pub count: usize,
    removes_subtree: bool,
}

impl MultiShape {
    /// `body` is a copy of the validated record.
    #[inline]
    pub fn with(self, body: &[u8]) -> MultiOps<'_> {
        MultiOps {
            raw: &body[..self.bytes],
            count: self.count,
            removes_subtree: self.removes_subtree,
        }
    }
}

impl<'a> MultiOps<'a> {
    pub fn shape(&self) -> MultiShape {
        MultiShape {
            bytes: self.raw.len(),
            count: self.count,
            removes_subtree: self.removes_subtree,
        }
    }

    /// Returns the encoded size of the operations.
    pub fn encoded_bytes(&self) -> usize {
        self.raw.len()
    }

    pub(super) fn read(
        r: &mut JuteReader<'a>,
        allowed: fn(i32) -> bool,
        ops_max: usize,
    ) -> Result<MultiOps<'a>, Malformed> {
        let start = *r;
        let mut count = 0;
        let mut removes_subtree = false;
        loop {
            while let Some(op) = NodeWrite::skip_in_multi(r)
                .map(|write| write.opcode)
                .or_else(|| scan::skip_read_in_multi(r))
            {
                count += 1;
                if !allowed(op) || count > ops_max {
                    return Err(Malformed);
                }
            }
            let Some(op) = MultiOps::read_op(r)? else {
                break;
            };
            removes_subtree |= matches!(
                op,
                Request::Extension(ExtensionRequest::RemoveRecursive { .. })
            );
            count += 1;
            if !allowed(op.opcode()) || count > ops_max || !mode_is_known(&op) {
                return Err(Malformed);
            }
        }
        Ok(MultiOps {
            raw: between(start, *r),
            count,
            removes_subtree,
        })
    }

    /// Reads one operation header and its record. Returns `None` at the end marker.
    pub(super) fn read_op(r: &mut JuteReader<'a>) -> Result<Option<Request<'a>>, Malformed> {
        let kind = r.i32()?;
        let done = r.bool()?;
        let _err = r.i32()?;
        if done {
            return Ok(None);
        }
        match kind {
            opcode::CHECK => {
                return Ok(Some(Request::Check {
                    path: r.required()?,
                    version: r.i32()?,
                }));
            }
            // A null path is an invalid path in a standalone setData, but makes a whole multi
            // malformed.
            opcode::SET_DATA => {
                return Ok(Some(Request::SetData {
                    path: r.required()?,
                    data: r.buffer()?,
                    version: r.i32()?,
                }));
            }
            opcode::GET_CHILDREN2 => {
                return Ok(Some(Request::GetChildren2 {
                    path: r.required()?,
                    watch: r.bool()?,
                }));
            }
            _ => {}
        }
        Request::decode_op(kind, r)?.ok_or(Malformed).map(Some)
    }

    pub fn iter(&self) -> impl Iterator<Item = Request<'a>> + use<'a> {
        let mut r = JuteReader::new(self.raw);
        std::iter::from_fn(move || MultiOps::read_op(&mut r).ok().flatten())
    }

    /// Yields for each operation the size of the frame that would send it alone.
    pub fn frame_bytes_alone(&self) -> impl Iterator<Item = usize> + use<'a> {
        /// The header of an operation has 9 bytes, and that of a request 8.
        const HEADER_DIFFERENCE: usize = 1;

        let mut r = JuteReader::new(self.raw);
        std::iter::from_fn(move || {
            let before = r.rest().len();
            MultiOps::read_op(&mut r).ok()??;
            Some(before - r.rest().len() - HEADER_DIFFERENCE)
        })
    }

    /// Encodes operations for a multi; borrow the result with [`MultiOps::from_encoded`].
    pub fn encode_ops(ops: &[Request<'_>]) -> Vec<u8> {
        let mut raw = Vec::new();
        for op in ops {
            multi_header(&mut raw, op.opcode(), false, -1);
            op.encode(&mut raw);
        }
        multi_end(&mut raw);
        raw
    }

    /// Validates encoded operations, such as the output of [`MultiOps::encode_ops`].
    pub fn from_encoded(raw: &'a [u8]) -> Result<MultiOps<'a>, Malformed> {
        MultiOps::read(
            &mut JuteReader::new(raw),
            |op| is_write(op) || is_keeper_read(op),
            BULK_NODES_MAX,
        )
    }
}

/// Returns false for an unknown create mode, or a TTL mode without a TTL. Either makes a whole
/// multi malformed (T74). The mode of createTTL is validated later, by prepare.
fn mode_is_known(op: &Request<'_>) -> bool {
    match op {
        Request::Create(c) | Request::Create2(c) | Request::CreateContainer(c) => {
            !matches!(c.mode, CreateMode::Unknown(_)) && !c.mode.has_ttl()
        }
        _ => true,
    }
}
