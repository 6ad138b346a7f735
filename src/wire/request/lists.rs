//! Lists in a request: validated once, and then iterated in place.

use crate::jute::{JuteReader, Malformed};
use crate::text;
use crate::txn::AclRef;
use std::borrow::Cow;

/// Returns the bytes consumed between two states of a reader.
pub(super) fn between<'a>(start: JuteReader<'a>, end: JuteReader<'a>) -> &'a [u8] {
    let all = start.rest();
    &all[..all.len() - end.rest().len()]
}

/// A structurally valid ACL, borrowed from its frame.
#[derive(Clone, Copy, Debug)]
pub struct AclList<'a> {
    /// The encoded vector, its count included.
    raw: &'a [u8],
}

/// `world:anyone` with all permissions.
pub const OPEN_ACL: AclList<'static> = AclList {
    raw: b"\0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone",
};

impl<'a> AclList<'a> {
    #[inline]
    pub(crate) fn read(r: &mut JuteReader<'a>) -> Result<AclList<'a>, Malformed> {
        if let Some(rest) = r.rest().strip_prefix(OPEN_ACL.raw) {
            *r = JuteReader::new(rest);
            return Ok(OPEN_ACL);
        }
        // A copy of the reader stays in registers.
        let mut end = *r;
        for _ in 0..end.vector(12)?.unwrap_or(0) {
            end.i32()?;
            end.buffer()?;
            end.buffer()?;
        }
        Ok(AclList {
            raw: between(std::mem::replace(r, end), end),
        })
    }

    /// Validates the structure of an encoded ACL.
    pub fn from_encoded(raw: &'a [u8]) -> Result<AclList<'a>, Malformed> {
        AclList::read(&mut JuteReader::new(raw))
    }

    /// Returns the encoded vector, with its count.
    pub fn encoded(&self) -> &'a [u8] {
        self.raw
    }

    /// Returns whether the encoding is identical to [`OPEN_ACL`], which nearly every client sends.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.raw == OPEN_ACL.raw
    }

    /// Returns the index of the first entry with a null id and a scheme that needs an id. ZooKeeper
    /// rejects such an entry with MARSHALLINGERROR instead of INVALIDACL.
    pub fn null_id_at(&self) -> Option<usize> {
        let mut r = JuteReader::new(self.raw);
        let count = r.vector(12).ok().flatten().unwrap_or(0);
        (0..count).find(|_| {
            let scheme = r.i32().and_then(|_| r.buffer()).ok().flatten();
            r.buffer() == Ok(None) && matches!(scheme, Some(b"world" | b"digest" | b"ip"))
        })
    }

    /// Returns the entries. A null or non-UTF-8 string reads as empty, which no scheme accepts.
    pub fn iter(&self) -> impl Iterator<Item = AclRef<'a>> + use<'a> {
        let mut r = JuteReader::new(self.raw);
        let count = r.vector(12).ok().flatten().unwrap_or(0);
        (0..count).map_while(move |_| {
            Some(AclRef {
                perms: r.i32().ok()? as u32,
                scheme: read_str_or_empty(&mut r)?,
                id: read_str_or_empty(&mut r)?,
            })
        })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.raw);
    }
}

/// Reads a string of a validated list. A null or non-UTF-8 string reads as empty.
fn read_str_or_empty<'a>(r: &mut JuteReader<'a>) -> Option<&'a str> {
    let bytes = r.buffer().ok()?;
    Some(bytes.and_then(text::of).unwrap_or(""))
}

/// A validated list of strings, borrowed from its frame.
#[derive(Clone, Copy, Debug)]
pub struct StringList<'a> {
    /// The encoded vector, its count included.
    pub(super) raw: &'a [u8],
}

impl Default for StringList<'_> {
    fn default() -> Self {
        StringList { raw: &[0; 4] }
    }
}

impl<'a> StringList<'a> {
    pub(crate) fn read(r: &mut JuteReader<'a>) -> Result<StringList<'a>, Malformed> {
        let start = *r;
        // ZooKeeper fails on a null list or a null element when it uses the list.
        for _ in 0..r.vector(4)?.ok_or(Malformed)? {
            r.buffer()?.ok_or(Malformed)?;
        }
        Ok(StringList {
            raw: between(start, *r),
        })
    }

    /// Validates an encoded list.
    pub fn from_encoded(raw: &'a [u8]) -> Result<StringList<'a>, Malformed> {
        StringList::read(&mut JuteReader::new(raw))
    }

    /// Returns the number of strings.
    pub fn len(&self) -> usize {
        JuteReader::new(self.raw)
            .vector(4)
            .ok()
            .flatten()
            .unwrap_or(0)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
        let mut r = JuteReader::new(self.raw);
        let count = r.vector(4).ok().flatten().unwrap_or(0);
        (0..count).map_while(move |_| r.required().ok())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.raw);
    }
}
