//! The format of the segment files `log.NNNN`: a header block followed by frames. Also creates new
//! segment files.
//!
//! ```text
//! block 0   segment header at byte 0 and again at byte 2048, see `SegmentHeader`
//! block 1.. frames, one after the other, each a whole number of blocks:
//!             batch: local header 64, batch bytes, zeros        mark: local header 64, zeros
//! rest      previous contents of the file: zeros, or frames of an older generation
//! ```
//! This module decodes single blocks. `scan` finds the end of the log and `recovery` interprets it.

use super::disk::{Disk, Errno};
use crc32c::{crc32c, crc32c_append};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, LOCAL_HEADER_BYTES, LogPosition};
use falconer_wire::limits::{
    BLOCK_BYTES, FRAME_BYTES_BASIC_MAX, SEGMENT_BYTES, TXN_GROWTH_BYTES_MAX,
};
use falconer_wire::zxid::Zxid;
use std::ops::Range;
use std::sync::LazyLock;

/// Offset of the first frame in a segment.
pub const FIRST_FRAME: u64 = BLOCK_BYTES as u64;
/// The smallest usable segment: a header, a frame, a durability mark and one more frame.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 4 * BLOCK_BYTES as u64;
/// The smallest segment that a server may use. It holds the largest transaction of release 0.1.0,
/// the header and a durability mark.
pub(crate) const SEGMENT_BYTES_SERVING_MIN: u64 = 16 << 20;
const _: () = assert!(
    (FRAME_BYTES_BASIC_MAX + TXN_GROWTH_BYTES_MAX + 4 * BLOCK_BYTES) as u64
        <= SEGMENT_BYTES_SERVING_MIN
);
const _: () = assert!(SEGMENT_BYTES as u64 >= SEGMENT_BYTES_SERVING_MIN);
/// Number of segments that formatting creates.
pub(crate) const SLOTS_AT_FORMAT: u32 = 2;
/// Maximum number of slots. File names have four digits.
pub(crate) const SLOTS_MAX: u32 = 10_000;

const SEGMENT_MAGIC: u32 = u32::from_le_bytes(*b"FSEG");
const FRAME_MAGIC: u32 = u32::from_le_bytes(*b"FLOG");
const SEGMENT_FORMAT: u32 = 1;
const SECOND_COPY: usize = 2048;
const ZERO_FILL_BYTES: usize = 1 << 20;

/// Returns the file name of a slot. It never changes.
pub fn file_name(slot: u32) -> String {
    format!("log.{slot:04}")
}

/// Returns the slot for a segment file name, or `None` for any other name.
pub fn slot_of(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("log.")?;
    (digits.len() == 4).then(|| digits.parse().ok()).flatten()
}

/// A location in the log: a segment's sequence number and a byte offset in that segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogLocation {
    pub sequence: u64,
    pub offset: u64,
}

/// Block 0 of a segment. Each time the file is reused, the new header is made durable before the
/// first frame is written.
///
/// ```text
///  0 magic u32   4 format u32   8 cluster u128   24 server u64   32 sequence u64   40 generation u64   48 salt u64
/// 56 base zxid u64   64 base chain u128   80 previous generation u64   88 slot u32   92 crc32c u32 over the 92 bytes before
/// ```
/// The first copy is followed by the salt of the preceding segment, or zeros. It identifies a
/// header that was misdirected into that segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    pub cluster: u128,
    pub server: u64,
    /// Position of the segment in the log: 1, 2, 3, ... without gaps.
    pub sequence: u64,
    /// Increases each time any segment is started, and never repeats. The segment with the highest
    /// generation is the end of the log.
    pub generation: u64,
    /// Random bits that prevent a client from writing data that looks like a frame.
    pub salt: u64,
    /// The last batch before this segment.
    pub base: LogPosition,
    /// Generation of the preceding segment, which may have been reused since, or 0 if there was
    /// none. After a truncation, several segments on disk may share a sequence number; this field
    /// identifies the one that belongs to the log.
    pub previous: u64,
    pub slot: u32,
}

const SEGMENT_HEADER_BYTES: usize = 96;

fn get<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a fixed-size range")
}

impl SegmentHeader {
    /// Encodes block 0, with both copies of the header.
    pub fn block(&self) -> AlignedBuf {
        let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
        let mut out = [0; SEGMENT_HEADER_BYTES];
        out[0..4].copy_from_slice(&SEGMENT_MAGIC.to_le_bytes());
        out[4..8].copy_from_slice(&SEGMENT_FORMAT.to_le_bytes());
        out[8..24].copy_from_slice(&self.cluster.to_le_bytes());
        out[24..32].copy_from_slice(&self.server.to_le_bytes());
        out[32..40].copy_from_slice(&self.sequence.to_le_bytes());
        out[40..48].copy_from_slice(&self.generation.to_le_bytes());
        out[48..56].copy_from_slice(&self.salt.to_le_bytes());
        out[56..64].copy_from_slice(&self.base.zxid.0.to_le_bytes());
        out[64..80].copy_from_slice(&self.base.chain.to_le_bytes());
        out[80..88].copy_from_slice(&self.previous.to_le_bytes());
        out[88..92].copy_from_slice(&self.slot.to_le_bytes());
        let crc = crc32c(&out[..92]);
        out[92..96].copy_from_slice(&crc.to_le_bytes());
        block[..SEGMENT_HEADER_BYTES].copy_from_slice(&out);
        block[SECOND_COPY..SECOND_COPY + SEGMENT_HEADER_BYTES].copy_from_slice(&out);
        block
    }

    /// Like [`SegmentHeader::block`], for the segment that follows `previous`.
    pub(super) fn block_after(&self, previous: Option<&SegmentHeader>) -> AlignedBuf {
        let mut block = self.block();
        block[SEGMENT_HEADER_BYTES..][..8]
            .copy_from_slice(&previous.map_or(0, |previous| previous.salt).to_le_bytes());
        block
    }

    /// Whether `block` is the header of the next segment. Clients do not know the salt, so their
    /// data cannot pass for one.
    pub(super) fn is_continued_by(&self, block: &[u8]) -> bool {
        u64::from_le_bytes(get(block, SEGMENT_HEADER_BYTES)) == self.salt
            && Self::decode(block).is_some_and(|next| next.previous == self.generation)
    }

    /// Decodes the newer of the intact copies. A torn write leaves the older copy, which is then
    /// still correct.
    pub fn decode(block: &[u8]) -> Option<SegmentHeader> {
        let copies = [
            Self::decode_copy(&block[..SECOND_COPY]),
            Self::decode_copy(&block[SECOND_COPY..]),
        ];
        copies
            .into_iter()
            .flatten()
            .max_by_key(|header| header.generation)
    }

    fn decode_copy(bytes: &[u8]) -> Option<SegmentHeader> {
        let known = u32::from_le_bytes(get(bytes, 0)) == SEGMENT_MAGIC
            && u32::from_le_bytes(get(bytes, 4)) == SEGMENT_FORMAT;
        if !known || u32::from_le_bytes(get(bytes, 92)) != crc32c(&bytes[..92]) {
            return None;
        }
        Some(SegmentHeader {
            cluster: u128::from_le_bytes(get(bytes, 8)),
            server: u64::from_le_bytes(get(bytes, 24)),
            sequence: u64::from_le_bytes(get(bytes, 32)),
            generation: u64::from_le_bytes(get(bytes, 40)),
            salt: u64::from_le_bytes(get(bytes, 48)),
            base: LogPosition {
                zxid: Zxid(u64::from_le_bytes(get(bytes, 56))),
                chain: u128::from_le_bytes(get(bytes, 64)),
            },
            previous: u64::from_le_bytes(get(bytes, 80)),
            slot: u32::from_le_bytes(get(bytes, 88)),
        })
    }
}

/// The 64 disk-specific bytes that start each frame, in front of a batch or alone in a durability
/// mark.
///
/// ```text
///  0 magic u32   4 zero u32   8 generation u64   16 salt u64   24 sequence u64   32 offset u32
/// 36 length u32 (batch bytes, 0: a mark)   40 durable sequence u64   48 durable offset u32   52 zero u32
/// 56 crc32c u32 over bytes 0..56 and the batch   60 crc32c u32 over bytes 0..60
/// ```
/// The second checksum keeps the header's durability record usable even if its batch is torn. In a
/// mark, the header is followed by the position of the preceding batch: zxid u64, chain u128, and a
/// crc32c u32 over the first 88 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalHeader {
    pub generation: u64,
    pub salt: u64,
    pub at: LogLocation,
    /// Length of the batch that follows, or 0 for a durability mark.
    pub length: u32,
    /// Everything before this location was on stable storage when the frame's write was issued.
    pub durable_upto: LogLocation,
    body_crc: u32,
}

impl LocalHeader {
    pub fn new(
        segment: &SegmentHeader,
        offset: u64,
        length: u32,
        durable_upto: LogLocation,
    ) -> LocalHeader {
        let at = LogLocation {
            sequence: segment.sequence,
            offset,
        };
        LocalHeader {
            generation: segment.generation,
            salt: segment.salt,
            at,
            length,
            durable_upto,
            body_crc: 0,
        }
    }

    fn encode(&self, body: &[u8]) -> [u8; LOCAL_HEADER_BYTES] {
        let mut out = [0; LOCAL_HEADER_BYTES];
        out[0..4].copy_from_slice(&FRAME_MAGIC.to_le_bytes());
        out[8..16].copy_from_slice(&self.generation.to_le_bytes());
        out[16..24].copy_from_slice(&self.salt.to_le_bytes());
        out[24..32].copy_from_slice(&self.at.sequence.to_le_bytes());
        out[32..36].copy_from_slice(&(self.at.offset as u32).to_le_bytes());
        out[36..40].copy_from_slice(&self.length.to_le_bytes());
        out[40..48].copy_from_slice(&self.durable_upto.sequence.to_le_bytes());
        out[48..52].copy_from_slice(&(self.durable_upto.offset as u32).to_le_bytes());
        let crc = crc32c_append(crc32c(&out[..56]), body);
        out[56..60].copy_from_slice(&crc.to_le_bytes());
        let crc = crc32c(&out[..60]);
        out[60..64].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Writes this header into the space reserved in front of `batch`.
    pub(crate) fn stamp(&self, batch: &mut Batch) {
        assert_eq!(self.length as usize, batch.bytes().len());
        let bytes = self.encode(batch.bytes());
        batch.local_header_mut().copy_from_slice(&bytes);
    }

    /// Encodes a durability mark: a block with this header and no batch. `last` is the preceding
    /// batch.
    pub(crate) fn mark(&self, last: LogPosition) -> AlignedBuf {
        assert_eq!(self.length, 0, "a mark has no batch");
        let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
        block[..LOCAL_HEADER_BYTES].copy_from_slice(&self.encode(&[]));
        block[64..72].copy_from_slice(&last.zxid.0.to_le_bytes());
        block[72..88].copy_from_slice(&last.chain.to_le_bytes());
        let crc = crc32c(&block[..88]);
        block[88..92].copy_from_slice(&crc.to_le_bytes());
        block
    }

    /// Returns the position of the preceding batch that the mark in `block` records, if it is
    /// intact.
    pub(crate) fn marked(block: &[u8]) -> Option<LogPosition> {
        let last = || LogPosition {
            zxid: Zxid(u64::from_le_bytes(get(block, 64))),
            chain: u128::from_le_bytes(get(block, 72)),
        };
        (u32::from_le_bytes(get(block, 88)) == crc32c(&block[..88])).then(last)
    }

    /// Decodes the header at the start of `block`. Returns `None` if its magic number or checksum
    /// is wrong.
    pub fn decode(block: &[u8]) -> Option<LocalHeader> {
        let intact = u32::from_le_bytes(get(block, 0)) == FRAME_MAGIC
            && u32::from_le_bytes(get(block, 60)) == crc32c(&block[..60]);
        intact.then(|| LocalHeader {
            generation: u64::from_le_bytes(get(block, 8)),
            salt: u64::from_le_bytes(get(block, 16)),
            at: LogLocation {
                sequence: u64::from_le_bytes(get(block, 24)),
                offset: u64::from(u32::from_le_bytes(get(block, 32))),
            },
            length: u32::from_le_bytes(get(block, 36)),
            durable_upto: LogLocation {
                sequence: u64::from_le_bytes(get(block, 40)),
                offset: u64::from(u32::from_le_bytes(get(block, 48))),
            },
            body_crc: u32::from_le_bytes(get(block, 56)),
        })
    }

    /// Returns whether the frame was written for this generation of the segment and for this
    /// offset.
    pub fn belongs(&self, segment: &SegmentHeader, offset: u64) -> bool {
        self.is_of(segment) && self.at.offset == offset
    }

    /// Returns whether the frame was written for this generation of the segment. Ignores the
    /// offset, because writes can be misdirected.
    pub(crate) fn is_of(&self, segment: &SegmentHeader) -> bool {
        self.at.sequence == segment.sequence
            && self.generation == segment.generation
            && self.salt == segment.salt
    }

    /// Returns the size of the frame, rounded up to whole blocks.
    pub fn frame_bytes(&self) -> u64 {
        (LOCAL_HEADER_BYTES as u64 + u64::from(self.length)).next_multiple_of(BLOCK_BYTES as u64)
    }

    /// Returns whether the body of `frame`, which starts with this header, matches its checksum.
    pub(crate) fn body_intact(&self, frame: &[u8]) -> bool {
        let body = &frame[LOCAL_HEADER_BYTES..LOCAL_HEADER_BYTES + self.length as usize];
        crc32c_append(crc32c(&frame[..56]), body) == self.body_crc
    }
}

/// Reads the header block and the first block of frames. Returns `None` if the file is missing or
/// shorter.
pub(super) fn read_start<D: Disk>(disk: &D, name: &str) -> Result<Option<AlignedBuf>, Errno> {
    let Some(file) = disk.open(name)? else {
        return Ok(None);
    };
    let mut blocks = AlignedBuf::with_capacity(2 * BLOCK_BYTES);
    if disk.len(&file)? < blocks.len() as u64 {
        return Ok(None);
    }
    disk.read_at(&file, 0, &mut blocks)?;
    Ok(Some(blocks))
}

/// Creates the file of a new slot, zero-filled and synced so that later writes change no metadata.
/// Removes the file if the disk is full.
pub fn prepare<D: Disk>(disk: &D, slot: u32, bytes: u64) -> Result<(), Errno> {
    prepare_slice(disk, slot, bytes, 0..bytes)
}

/// Runs one step of [`prepare`]: zero-fills `slice`, which must start where the previous step
/// ended. The file is durable once the slice that ends at `bytes` is done.
pub(crate) fn prepare_slice<D: Disk>(
    disk: &D,
    slot: u32,
    bytes: u64,
    slice: Range<u64>,
) -> Result<(), Errno> {
    let name = file_name(slot);
    let result = fill(disk, &name, bytes, slice);
    if result.is_err_and(Errno::is_full) {
        disk.remove(&name)?;
        disk.sync_names()?;
    }
    result
}

fn fill<D: Disk>(disk: &D, name: &str, bytes: u64, slice: Range<u64>) -> Result<(), Errno> {
    let file = if slice.start == 0 {
        let file = disk.create(name)?;
        disk.allocate(&file, bytes)?;
        file
    } else {
        reopen(disk, name)?
    };
    if disk.preallocates() {
        write_zeros(disk, &file, slice.clone())?;
    } else if slice.end == bytes {
        // A new file reads as zeros, so only its length must be durable.
        disk.sync(&file)?;
    }
    if slice.end == bytes {
        disk.sync_names()
    } else {
        Ok(())
    }
}

/// Opens a segment that holds no part of the log. Its deletion is no disk failure: the job is
/// repeated once the file has been created again.
pub(super) fn reopen<D: Disk>(disk: &D, name: &str) -> Result<D::File, Errno> {
    disk.open(name)?.ok_or(Errno::ENOENT)
}

/// Overwrites a part of the file with zeros, and syncs it.
pub(super) fn write_zeros<D: Disk>(
    disk: &D,
    file: &D::File,
    part: Range<u64>,
) -> Result<(), Errno> {
    static ZEROS: LazyLock<AlignedBuf> =
        LazyLock::new(|| AlignedBuf::with_capacity(ZERO_FILL_BYTES));
    for offset in part.clone().step_by(ZEROS.len()) {
        disk.write_at(
            file,
            offset,
            &ZEROS[..(part.end - offset).min(ZEROS.len() as u64) as usize],
        )?;
    }
    disk.sync(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        SegmentHeader {
            cluster: 1,
            server: 2,
            sequence: 3,
            generation: 4,
            salt: 5,
            base: LogPosition {
                zxid: Zxid(6),
                chain: 7,
            },
            previous: 9,
            slot: 8,
        }
    }

    /// Checks the layout documented in `docs/internals/data-files.md`.
    #[test]
    fn fields_are_at_their_documented_offsets() {
        let mut expected = [0; SEGMENT_HEADER_BYTES];
        let fields: [(usize, u64); 9] = [
            (0, u64::from(SEGMENT_MAGIC) | 1 << 32),
            (8, 1),
            (24, 2),
            (32, 3),
            (40, 4),
            (48, 5),
            (56, 6),
            (64, 7),
            (80, 9),
        ];
        for (at, value) in &fields {
            expected[*at..at + 8].copy_from_slice(&value.to_le_bytes());
        }
        expected[88] = 8;
        let sum = crc32c(&expected[..92]).to_le_bytes();
        expected[92..].copy_from_slice(&sum);
        assert_eq!(header().block()[..SEGMENT_HEADER_BYTES], expected);
    }

    #[test]
    fn a_segment_header_survives_one_bad_copy() {
        let mut block = header().block();
        assert_eq!(SegmentHeader::decode(&block), Some(header()));
        block[40] ^= 1;
        assert_eq!(SegmentHeader::decode(&block), Some(header()));
        block[SECOND_COPY + 40] ^= 1;
        assert_eq!(SegmentHeader::decode(&block), None);
    }

    #[test]
    fn only_the_salt_identifies_the_next_header() {
        let next = SegmentHeader {
            generation: 5,
            sequence: 4,
            previous: 4,
            ..header()
        };
        assert!(
            header().is_continued_by(&next.block_after(Some(&header())))
                && !header().is_continued_by(&next.block())
        );
    }

    #[test]
    fn the_newer_copy_of_a_torn_header_wins() {
        let newer = SegmentHeader {
            generation: 9,
            sequence: 10,
            ..header()
        };
        let mut block = header().block();
        block[..512].copy_from_slice(&newer.block()[..512]);
        assert_eq!(SegmentHeader::decode(&block), Some(newer));
    }

    #[test]
    fn a_mark_is_bound_to_its_location_and_generation() {
        let local = LocalHeader::new(
            &header(),
            8192,
            0,
            LogLocation {
                sequence: 3,
                offset: 8192,
            },
        );
        let last = LogPosition {
            zxid: Zxid(6),
            chain: 7,
        };
        let mut mark = local.mark(last);
        let read = LocalHeader::decode(&mark).unwrap();
        assert!(read.belongs(&header(), 8192) && read.body_intact(&mark));
        assert_eq!(
            (read.durable_upto, read.frame_bytes()),
            (local.durable_upto, 4096)
        );
        assert!(!read.belongs(&header(), 4096));
        assert!(!read.belongs(
            &SegmentHeader {
                salt: 6,
                ..header()
            },
            8192
        ));
        assert_eq!(LocalHeader::marked(&mark), Some(last));
        mark[70] ^= 1;
        assert_eq!(LocalHeader::marked(&mark), None);
    }

    #[test]
    fn slots_and_names() {
        assert_eq!(
            (file_name(7).as_str(), slot_of("log.0007")),
            ("log.0007", Some(7))
        );
        assert_eq!(
            (slot_of("log.7"), slot_of("log.00x7"), slot_of("snapshot.0")),
            (None, None, None)
        );
    }
}
