//! Jute, ZooKeeper's encoding: big-endian integers, length-prefixed buffers and strings (-1 is
//! null), and counted vectors.
//!
//! Reading borrows from a slice and fails only with [`Malformed`]. Writing appends to a vector. A
//! length or count from the wire is never trusted as an allocation size.

use crate::text;
use std::borrow::Cow;

/// The bytes are not a valid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed record")]
pub struct Malformed;

/// A cursor over a record.
#[derive(Clone, Copy, Debug)]
pub struct JuteReader<'a> {
    rest: &'a [u8],
}

impl<'a> JuteReader<'a> {
    pub fn new(bytes: &'a [u8]) -> JuteReader<'a> {
        JuteReader { rest: bytes }
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (first, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed)?;
        self.rest = rest;
        Ok(*first)
    }

    #[inline]
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(|[b]| b)
    }

    #[inline]
    pub fn i32(&mut self) -> Result<i32, Malformed> {
        self.array().map(i32::from_be_bytes)
    }

    #[inline]
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads a boolean. Any non-zero byte is true, as in Java's `readBoolean`.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        self.array().map(|[b]| b != 0)
    }

    /// Reads a buffer. Returns `None` for null (length -1).
    #[inline]
    pub fn buffer(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        let len = self.i32()?;
        if len == -1 {
            return Ok(None);
        }
        let len = usize::try_from(len).map_err(|_| Malformed)?;
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(Malformed)?;
        self.rest = rest;
        Ok(Some(bytes))
    }

    /// Reads a string. Invalid UTF-8 becomes U+FFFD, as in Java's `new String(bytes, UTF_8)`.
    #[inline(always)]
    pub(crate) fn string(&mut self) -> Result<Option<Cow<'a, str>>, Malformed> {
        Ok(self.buffer()?.map(|bytes| {
            text::of(bytes).map_or_else(|| String::from_utf8_lossy(bytes), Cow::Borrowed)
        }))
    }

    /// Reads a non-null string.
    #[inline(always)]
    pub fn required(&mut self) -> Result<Cow<'a, str>, Malformed> {
        self.string()?.ok_or(Malformed)
    }

    /// Reads a non-null string that must be valid UTF-8, without copying.
    pub fn utf8(&mut self) -> Result<&'a str, Malformed> {
        self.buffer()?.and_then(text::of).ok_or(Malformed)
    }

    /// Reads the count of a vector whose elements take at least `element_bytes_min` each. Returns
    /// `None` for null (count -1). Any other negative count is an empty vector, as in Java.
    #[inline]
    pub fn vector(&mut self, element_bytes_min: usize) -> Result<Option<usize>, Malformed> {
        let count = self.i32()?;
        if count == -1 {
            return Ok(None);
        }
        let count = count.max(0);
        if count as usize > self.rest.len() / element_bytes_min {
            return Err(Malformed);
        }
        Ok(Some(count as usize))
    }
}

#[inline]
pub fn write_i32(out: &mut Vec<u8>, value: i32) {
    out.extend_from_slice(&value.to_be_bytes());
}

#[inline]
pub fn write_i64(out: &mut Vec<u8>, value: i64) {
    out.extend_from_slice(&value.to_be_bytes());
}

#[inline]
pub fn write_bool(out: &mut Vec<u8>, value: bool) {
    out.push(u8::from(value));
}

/// Writes a buffer, or null for `None`.
#[inline]
pub fn write_buffer(out: &mut Vec<u8>, value: Option<&[u8]>) {
    match value {
        None => write_i32(out, -1),
        Some(bytes) => {
            write_i32(out, bytes.len() as i32);
            out.extend_from_slice(bytes);
        }
    }
}

#[inline]
pub fn write_string(out: &mut Vec<u8>, value: &str) {
    write_buffer(out, Some(value.as_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_lengths_are_rejected() {
        let mut reader = JuteReader::new(&[0x7f, 0xff, 0xff, 0xff, 1, 2]);
        assert_eq!(reader.buffer(), Err(Malformed));
        let mut reader = JuteReader::new(&[0, 0, 0, 3, 1, 2, 3, 4]);
        assert_eq!(reader.vector(2), Err(Malformed));
        let mut reader = JuteReader::new(&[0xff, 0xff, 0xff, 0xff, 0xff]);
        assert_eq!(reader.buffer(), Ok(None));
        assert_eq!(reader.i32(), Err(Malformed));
        let below_null = [0xff, 0xff, 0xff, 0xfe];
        assert_eq!(JuteReader::new(&below_null).buffer(), Err(Malformed));
        assert_eq!(JuteReader::new(&below_null).vector(4), Ok(Some(0)));
    }

    #[test]
    fn bad_utf8_is_replaced_or_refused() {
        let bytes = [0, 0, 0, 3, b'a', 0xff, b'b'];
        assert_eq!(JuteReader::new(&bytes).required().unwrap(), "a\u{fffd}b");
        assert_eq!(JuteReader::new(&bytes).utf8(), Err(Malformed));
    }
}
