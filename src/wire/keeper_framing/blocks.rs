//! ClickHouse's compressed blocks. Integers are little-endian.
//!
//! ```text
//! CityHash128 1.0.2 of the rest | method u8 | size of the rest, from the method on, u32 | plain size u32 | LZ4 block
//! ```

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

const CHECKSUM_BYTES: usize = 16;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 9;
const LZ4: u8 = 0x82;
/// Twice the size of ClickHouse's blocks.
const PLAIN_BYTES_MAX: usize = 2 << 20;
const BLOCK_BYTES_MAX: usize = HEADER_BYTES + get_maximum_output_size(PLAIN_BYTES_MAX);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BlockError {
    #[error("compression method {0:#04x} is not LZ4")]
    Method(u8),
    #[error("a compressed block declares a size that is invalid or above {PLAIN_BYTES_MAX} bytes")]
    Size,
    #[error("a compressed block has a wrong checksum")]
    Checksum,
    #[error("a compressed block is not LZ4 data of the declared size")]
    Content,
}

/// A complete block with a valid header.
pub(super) struct Block<'a> {
    pub bytes: &'a [u8],
    pub plain_bytes: usize,
}

impl<'a> Block<'a> {
    /// Returns the block at the start of `input`, or `None` if it is incomplete.
    pub(super) fn first(input: &'a [u8]) -> Result<Option<Block<'a>>, BlockError> {
        let Some(&[method, ref sizes @ ..]) = input.get(CHECKSUM_BYTES..HEADER_BYTES) else {
            return Ok(None);
        };
        let size = |index: usize| u32::from_le_bytes(sizes.as_chunks().0[index]) as usize;
        let block_bytes = CHECKSUM_BYTES + size(0);
        let plain_bytes = size(1);
        if method != LZ4 {
            return Err(BlockError::Method(method));
        }
        if !(HEADER_BYTES..=BLOCK_BYTES_MAX).contains(&block_bytes) || plain_bytes > PLAIN_BYTES_MAX
        {
            return Err(BlockError::Size);
        }
        Ok(input
            .get(..block_bytes)
            .map(|bytes| Block { bytes, plain_bytes }))
    }

    pub(super) fn decompress(&self) -> Result<Vec<u8>, BlockError> {
        if self.bytes[..CHECKSUM_BYTES] != checksum(self.bytes) {
            return Err(BlockError::Checksum);
        }
        let mut plain = vec![0; self.plain_bytes];
        match decompress_into(&self.bytes[HEADER_BYTES..], &mut plain) {
            Ok(bytes) if bytes == plain.len() => Ok(plain),
            _ => Err(BlockError::Content),
        }
    }
}

/// Appends one block.
pub fn compress(plain: &[u8], out: &mut Vec<u8>) {
    let mark = out.len();
    out.resize(
        mark + HEADER_BYTES + get_maximum_output_size(plain.len()),
        0,
    );
    let compressed_bytes = compress_into(plain, &mut out[mark + HEADER_BYTES..])
        .expect("the buffer has the maximum size");
    out.truncate(mark + HEADER_BYTES + compressed_bytes);
    let block = &mut out[mark..];
    let sizes = [block.len() - CHECKSUM_BYTES, plain.len()].map(|size| (size as u32).to_le_bytes());
    block[CHECKSUM_BYTES] = LZ4;
    block[CHECKSUM_BYTES + 1..HEADER_BYTES].copy_from_slice(sizes.as_flattened());
    let sum = checksum(block);
    block[..CHECKSUM_BYTES].copy_from_slice(&sum);
}

fn checksum(block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    // The crate puts CityHash's first word in the upper half.
    cityhash_rs::cityhash_102_128(&block[CHECKSUM_BYTES..])
        .rotate_right(64)
        .to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The first request of ClickHouse 26.11.
    const CAPTURED: &[u8] =
        b"\x5b\x33\x1a\xd8\x21\x02\xb3\x89\x40\xe3\x12\xb3\x55\x25\x6d\xd8\x82\x31\0\0\0\x26\0\0\0\
        \xf0\x17\0\0\0\x22\0\0\0\x01\0\0\0\x04\0\0\0\x15/keeper/feature_flags\0";

    fn open(input: &[u8]) -> Result<Option<Vec<u8>>, BlockError> {
        Block::first(input)?
            .map(|block| block.decompress())
            .transpose()
    }

    #[test]
    fn a_block_from_clickhouse_opens_and_damage_is_named() {
        assert_eq!(open(CAPTURED), Ok(Some(CAPTURED[27..].to_vec())));
        assert!((0..CAPTURED.len()).all(|end| open(&CAPTURED[..end]) == Ok(None)));
        use BlockError::*;
        for (at, error) in [
            (0, Checksum),
            (16, Method(1)),
            (17, Size),
            (20, Size),
            (24, Size),
            (50, Checksum),
        ] {
            let mut damaged = CAPTURED.to_vec();
            damaged[at] = 1;
            assert_eq!(open(&damaged), Err(error));
        }
    }

    proptest! {
        #[test]
        fn damage_under_a_valid_checksum_never_changes_the_size(plain in "[ab]{1,400}", at: prop::sample::Index, byte: u8) {
            let mut block = Vec::new();
            compress(plain.as_bytes(), &mut block);
            *at.get_mut(&mut block[HEADER_BYTES..]) = byte;
            let sum = checksum(&block);
            block[..CHECKSUM_BYTES].copy_from_slice(&sum);
            let size = open(&block).map(|opened| opened.unwrap().len());
            prop_assert!(size == Ok(plain.len()) || size == Err(BlockError::Content));
        }
    }
}
