//! Reads a ZooKeeper file or connection as a stream of jute fields, and maintains the running
//! Adler-32 checksum that snapshots use. Memory grows with the bytes actually read, never with a
//! length field.

use super::{ZkReadError, ZkReadErrorKind};
use simd_adler32::Adler32;
use std::io::{BufReader, ErrorKind, Read};

/// A reader of jute fields. It must not be used after an error.
pub struct ZkInput<R> {
    source: BufReader<R>,
    sum: Adler32,
    offset: u64,
}

impl<R: Read> ZkInput<R> {
    pub fn new(source: R) -> ZkInput<R> {
        ZkInput {
            source: BufReader::with_capacity(256 << 10, source),
            sum: Adler32::new(),
            offset: 0,
        }
    }

    /// Returns the number of bytes consumed.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns whether the buffer is empty, so that the next read may block.
    pub fn is_drained(&self) -> bool {
        self.source.buffer().is_empty()
    }

    /// Returns the Adler-32 checksum of all bytes consumed.
    pub fn sum(&self) -> i64 {
        i64::from(self.sum.finish())
    }

    /// Returns an error at the current offset.
    pub(crate) fn damage(&self, what: &'static str) -> ZkReadError {
        ZkReadError {
            offset: self.offset,
            fault: ZkReadErrorKind::Wrong(what),
        }
    }

    fn failed(&self, error: &std::io::Error) -> ZkReadError {
        let early = error.kind() == ErrorKind::UnexpectedEof;
        ZkReadError {
            offset: self.offset,
            fault: if early {
                ZkReadErrorKind::Early
            } else {
                ZkReadErrorKind::Unreadable(error.to_string())
            },
        }
    }

    /// Adds bytes returned by [`ZkInput::rest`] to the checksum and the offset.
    pub(crate) fn pass(&mut self, bytes: &[u8]) {
        self.sum.write(bytes);
        self.offset += bytes.len() as u64;
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], ZkReadError> {
        let mut bytes = [0; N];
        self.source
            .read_exact(&mut bytes)
            .map_err(|error| self.failed(&error))?;
        self.pass(&bytes);
        Ok(bytes)
    }

    pub fn i32(&mut self) -> Result<i32, ZkReadError> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, ZkReadError> {
        self.array().map(i64::from_be_bytes)
    }

    /// Replaces the contents of `into` with the next `len` bytes. If the input ends early, `into`
    /// holds the bytes that remained.
    pub fn bytes(&mut self, len: usize, into: &mut Vec<u8>) -> Result<(), ZkReadError> {
        into.clear();
        let read = self
            .source
            .by_ref()
            .take(len as u64)
            .read_to_end(into)
            .map_err(|error| self.failed(&error))?;
        if read < len {
            return Err(ZkReadError {
                offset: self.offset,
                fault: ZkReadErrorKind::Early,
            });
        }
        self.pass(into);
        Ok(())
    }

    /// Replaces the contents of `into` with the next buffer. Returns false for null.
    pub fn buffer(&mut self, into: &mut Vec<u8>) -> Result<bool, ZkReadError> {
        match self.i32()? {
            -1 => {
                into.clear();
                Ok(false)
            }
            len => {
                let len = usize::try_from(len).map_err(|_| self.damage("negative length"))?;
                self.bytes(len, into)?;
                Ok(true)
            }
        }
    }

    /// Reads a non-null string.
    pub fn text(&mut self, into: &mut Vec<u8>) -> Result<String, ZkReadError> {
        if !self.buffer(into)? {
            return Err(self.damage("unexpected null string"));
        }
        std::str::from_utf8(into)
            .map(str::to_string)
            .map_err(|_| self.damage("string is not valid UTF-8"))
    }

    /// Reads a vector's element count. A negative count means empty, as in Java.
    pub fn count(&mut self) -> Result<usize, ZkReadError> {
        self.i32().map(|count| count.max(0) as usize)
    }

    /// Consumes the remaining input and returns whether it is all zeros.
    pub(crate) fn only_zeros_left(&mut self) -> Result<bool, ZkReadError> {
        let mut piece = [0; 16 << 10];
        loop {
            match self.source.read(&mut piece) {
                Ok(0) => return Ok(true),
                Ok(len) if piece[..len].iter().any(|byte| *byte != 0) => return Ok(false),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failed(&error)),
            }
        }
    }

    /// Reads the remaining input, at most `max` bytes, without updating the checksum or the offset.
    pub fn rest(&mut self, max: usize) -> Result<Vec<u8>, ZkReadError> {
        let mut rest = Vec::new();
        self.source
            .by_ref()
            .take(max as u64 + 1)
            .read_to_end(&mut rest)
            .map_err(|error| self.failed(&error))?;
        if rest.len() > max {
            Err(self.damage("unexpected trailing data"))
        } else {
            Ok(rest)
        }
    }
}
