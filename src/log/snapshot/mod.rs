//! The format of the files `snapshot.<zxid>`: the state at one batch boundary as a sequence of
//! checksummed chunks. The chunk contents are defined by `tree` and are opaque here.
//!
//! ```text
//! header   64   magic u32   format u32   cluster u128   zxid u64   chain u128   zeros   crc32c u32 (at 60)
//! chunk    16   magic u32   index u32    length u32     crc32c u32 over the 12 bytes before and the payload
//!               payload
//! trailer  64   magic u32   zero u32     chunks u64     payload bytes u64   digest u128 over all before   zeros   crc32c u32 (at 60)
//! ```
//! A snapshot is written under its final name and takes effect only when the superblock references
//! it. Each chunk is verified before it is passed on, but the file as a whole is known to be valid
//! only once its trailer has been checked.

mod file;
pub mod stream;

pub use file::SnapshotFile;

use super::disk::{Disk, Errno};
use crc32c::{crc32c, crc32c_append};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use xxhash_rust::xxh3::Xxh3;

const HEADER_MAGIC: u32 = u32::from_le_bytes(*b"FSNP");
const CHUNK_MAGIC: u32 = u32::from_le_bytes(*b"FCHK");
const TRAILER_MAGIC: u32 = u32::from_le_bytes(*b"FEND");
const FORMAT: u32 = 1;
const END_BYTES: usize = 64;
const CHUNK_HEADER_BYTES: usize = 16;
/// The largest payload of one chunk.
pub const CHUNK_BYTES_MAX: usize = 256 << 20;
/// See [`SnapshotFileEncoder::chunk_in_steps`].
const STEP_BYTES: usize = 2 << 20;

/// Identifies a complete snapshot, with the length and digest to verify its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotPointer {
    /// The batch boundary at which the snapshot was taken.
    pub position: LogPosition,
    /// Length of the file.
    pub bytes: u64,
    /// xxh3-128 over everything before the trailer.
    pub digest: u128,
}

impl SnapshotPointer {
    pub fn file_name(&self) -> String {
        file_name(self.position.zxid)
    }
}

/// Returns the file name of the snapshot at `zxid`.
pub fn file_name(zxid: Zxid) -> String {
    format!("snapshot.{zxid:016x}")
}

/// Returns the zxid in a snapshot file name, or `None` for any other name.
pub fn zxid_of(name: &str) -> Option<Zxid> {
    let digits = name.strip_prefix("snapshot.")?;
    (digits.len() == 16)
        .then(|| Zxid::from_hex(digits).ok())
        .flatten()
}

/// The reason why a file is not the expected snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotFileError {
    #[error("the snapshot file does not exist")]
    Missing,
    #[error("the snapshot header is corrupt or belongs to another snapshot")]
    Header,
    #[error("written by a newer version (format {0})")]
    Format(u32),
    #[error("snapshot chunk {0} is corrupt")]
    Chunk(u32),
    #[error("the snapshot trailer is missing or does not match the contents")]
    Trailer,
    #[error(
        "the file differs from the snapshot that the superblock references or the peer announced"
    )]
    Other,
    /// A received chunk has the wrong offset or length. The value is the expected offset.
    #[error("a snapshot chunk is out of order or too long: expected data at byte {0}")]
    Misplaced(u64),
    #[error(transparent)]
    Io(#[from] Errno),
}

fn get<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a fixed-size range")
}

/// Encodes chunks into the file format. It does no I/O: it appends to a buffer that the caller
/// drains.
pub struct SnapshotFileEncoder {
    position: LogPosition,
    hash: Xxh3,
    chunks: u32,
    payload_bytes: u64,
    bytes: u64,
}

impl SnapshotFileEncoder {
    /// Appends the header.
    pub fn new(cluster: u128, position: LogPosition, out: &mut Vec<u8>) -> SnapshotFileEncoder {
        let mut header = [0; END_BYTES];
        header[0..4].copy_from_slice(&HEADER_MAGIC.to_le_bytes());
        header[4..8].copy_from_slice(&FORMAT.to_le_bytes());
        header[8..24].copy_from_slice(&cluster.to_le_bytes());
        header[24..32].copy_from_slice(&position.zxid.0.to_le_bytes());
        header[32..48].copy_from_slice(&position.chain.to_le_bytes());
        let crc = crc32c(&header[..60]);
        header[60..64].copy_from_slice(&crc.to_le_bytes());
        let mut encoder = SnapshotFileEncoder {
            position,
            hash: Xxh3::new(),
            chunks: 0,
            payload_bytes: 0,
            bytes: 0,
        };
        encoder.emit(&header, out);
        encoder
    }

    /// Takes note of the next bytes of the file.
    fn count(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    fn emit(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.count(bytes);
        out.extend_from_slice(bytes);
    }

    /// Appends a chunk of at most [`CHUNK_BYTES_MAX`] bytes. Loading preserves chunk boundaries.
    pub fn chunk(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        let header = self.begin_chunk(&[payload]);
        self.emit(&header, out);
        self.emit(payload, out);
    }

    /// Like [`SnapshotFileEncoder::chunk`], for a payload in `parts`. Calls `drain` after every few
    /// megabytes and at the end, so that `out` need not hold a large payload.
    pub fn chunk_in_steps<E>(
        &mut self,
        parts: &[&[u8]],
        out: &mut Vec<u8>,
        mut drain: impl FnMut(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let header = self.begin_chunk(parts);
        self.emit(&header, out);
        for step in parts.iter().flat_map(|part| part.chunks(STEP_BYTES)) {
            self.emit(step, out);
            drain(out)?;
        }
        Ok(())
    }

    /// Returns the header of the next chunk.
    fn begin_chunk(&mut self, parts: &[&[u8]]) -> [u8; CHUNK_HEADER_BYTES] {
        let payload_bytes: usize = parts.iter().map(|part| part.len()).sum();
        assert!(
            payload_bytes <= CHUNK_BYTES_MAX,
            "the snapshot chunk is too large"
        );
        let mut header = [0; CHUNK_HEADER_BYTES];
        header[0..4].copy_from_slice(&CHUNK_MAGIC.to_le_bytes());
        header[4..8].copy_from_slice(&self.chunks.to_le_bytes());
        header[8..12].copy_from_slice(&(payload_bytes as u32).to_le_bytes());
        let crc = parts
            .iter()
            .fold(crc32c(&header[..12]), |crc, part| crc32c_append(crc, part));
        header[12..16].copy_from_slice(&crc.to_le_bytes());
        self.chunks += 1;
        self.payload_bytes += payload_bytes as u64;
        header
    }

    /// Appends the trailer.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> SnapshotPointer {
        let digest = self.hash.digest128();
        let mut trailer = [0; END_BYTES];
        trailer[0..4].copy_from_slice(&TRAILER_MAGIC.to_le_bytes());
        trailer[8..16].copy_from_slice(&u64::from(self.chunks).to_le_bytes());
        trailer[16..24].copy_from_slice(&self.payload_bytes.to_le_bytes());
        trailer[24..40].copy_from_slice(&digest.to_le_bytes());
        let crc = crc32c(&trailer[..60]);
        trailer[60..64].copy_from_slice(&crc.to_le_bytes());
        self.emit(&trailer, out);
        SnapshotPointer {
            position: self.position,
            bytes: self.bytes,
            digest,
        }
    }
}

/// Returns the cluster id and position from a snapshot's header. Only [`read`] verifies the rest of
/// the file.
pub fn describe<D: Disk>(disk: &D, name: &str) -> Result<(u128, LogPosition), SnapshotFileError> {
    let file = disk.open(name)?.ok_or(SnapshotFileError::Missing)?;
    if disk.len(&file)? < 2 * END_BYTES as u64 {
        return Err(SnapshotFileError::Trailer);
    }
    let mut header = [0; END_BYTES];
    disk.read_at(&file, 0, &mut header)?;
    let cluster = u128::from_le_bytes(get(&header, 8));
    Ok((cluster, decode_header(&header, cluster)?))
}

/// Reads and verifies a snapshot, passes each chunk to `on_chunk` and returns the snapshot's
/// pointer. `progress` receives the size of each chunk read. The chunks are valid only if this
/// returns `Ok`.
pub fn read<D: Disk>(
    disk: &D,
    name: &str,
    cluster: u128,
    mut on_chunk: impl FnMut(&[u8]),
    mut progress: impl FnMut(u64),
) -> Result<SnapshotPointer, SnapshotFileError> {
    let file = disk.open(name)?.ok_or(SnapshotFileError::Missing)?;
    let mut reader = SnapshotReader::new(cluster, disk.len(&file)?);
    reader.read_until(disk, &file, u64::MAX, |payload| {
        on_chunk(payload);
        progress((CHUNK_HEADER_BYTES + payload.len()) as u64);
    })?;
    reader.finish(disk, &file)
}

/// Reads and verifies a snapshot file that may still be growing.
pub(super) struct SnapshotReader {
    cluster: u128,
    /// The final length of the file.
    bytes: u64,
    /// Set once the header is read.
    position: Option<LogPosition>,
    offset: u64,
    hash: Xxh3,
    chunks: u32,
    payload_bytes: u64,
    chunk: Vec<u8>,
}

impl SnapshotReader {
    pub(super) fn new(cluster: u128, bytes: u64) -> SnapshotReader {
        let offset = END_BYTES as u64;
        let hash = Xxh3::new();
        SnapshotReader {
            cluster,
            bytes,
            position: None,
            offset,
            hash,
            chunks: 0,
            payload_bytes: 0,
            chunk: Vec::new(),
        }
    }

    /// Passes the payloads of the next chunks to `on_chunk`, as far as they lie within the first
    /// `written` bytes.
    pub(super) fn read_until<D: Disk>(
        &mut self,
        disk: &D,
        file: &D::File,
        written: u64,
        mut on_chunk: impl FnMut(&[u8]),
    ) -> Result<(), SnapshotFileError> {
        let end = self
            .bytes
            .checked_sub(END_BYTES as u64)
            .filter(|end| *end >= END_BYTES as u64)
            .ok_or(SnapshotFileError::Trailer)?;
        if self.position.is_none() && written >= END_BYTES as u64 {
            let mut header = [0; END_BYTES];
            disk.read_at(file, 0, &mut header)?;
            self.position = Some(decode_header(&header, self.cluster)?);
            self.hash.update(&header);
        }
        while self.offset < end && self.offset + CHUNK_HEADER_BYTES as u64 <= written {
            let payload_at = self.offset + CHUNK_HEADER_BYTES as u64;
            let mut header = [0; CHUNK_HEADER_BYTES];
            let left = end
                .checked_sub(payload_at)
                .ok_or(SnapshotFileError::Chunk(self.chunks))?;
            disk.read_at(file, self.offset, &mut header)?;
            let len = chunk_len(&header, self.chunks, left)?;
            if payload_at + len as u64 > written {
                break;
            }
            self.chunk.resize(len, 0);
            disk.read_at(file, payload_at, &mut self.chunk)?;
            if crc32c_append(crc32c(&header[..12]), &self.chunk)
                != u32::from_le_bytes(get(&header, 12))
            {
                return Err(SnapshotFileError::Chunk(self.chunks));
            }
            self.hash.update(&header);
            self.hash.update(&self.chunk);
            self.offset = payload_at + len as u64;
            self.chunks += 1;
            self.payload_bytes += len as u64;
            on_chunk(&self.chunk);
        }
        Ok(())
    }

    /// Verifies the trailer. Call after reading the whole file.
    pub(super) fn finish<D: Disk>(
        &self,
        disk: &D,
        file: &D::File,
    ) -> Result<SnapshotPointer, SnapshotFileError> {
        let position = self
            .position
            .filter(|_| self.offset + END_BYTES as u64 == self.bytes)
            .ok_or(SnapshotFileError::Trailer)?;
        let mut trailer = [0; END_BYTES];
        let digest = self.hash.digest128();
        disk.read_at(file, self.offset, &mut trailer)?;
        check_trailer(&trailer, self.chunks, self.payload_bytes, digest)?;
        Ok(SnapshotPointer {
            position,
            bytes: self.bytes,
            digest,
        })
    }
}

/// Verifies a snapshot file as a stream of bytes, in slices of any size.
#[derive(Clone)]
pub(super) struct SnapshotVerifier {
    cluster: u128,
    pointer: SnapshotPointer,
    passed: u64,
    /// Hash of everything before the trailer.
    hash: Xxh3,
    chunks: u32,
    payload_bytes: u64,
    /// The bytes seen so far of the current header, chunk header or trailer.
    head: Vec<u8>,
    /// Remaining payload bytes, running checksum and expected checksum of the current chunk.
    left: usize,
    crc: u32,
    expected_crc: u32,
}

impl SnapshotVerifier {
    pub(super) fn new(
        cluster: u128,
        pointer: SnapshotPointer,
    ) -> Result<SnapshotVerifier, SnapshotFileError> {
        if pointer.bytes < 2 * END_BYTES as u64 {
            return Err(SnapshotFileError::Trailer);
        }
        let hash = Xxh3::new();
        let head = Vec::new();
        Ok(SnapshotVerifier {
            cluster,
            pointer,
            passed: 0,
            hash,
            chunks: 0,
            payload_bytes: 0,
            head,
            left: 0,
            crc: 0,
            expected_crc: 0,
        })
    }

    /// Returns the number of bytes processed.
    pub(super) fn passed(&self) -> u64 {
        self.passed
    }

    /// Processes the next bytes. The file is verified once `pointer.bytes` have been processed.
    pub(super) fn pass(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotFileError> {
        while !bytes.is_empty() {
            let len = if self.left > 0 {
                self.payload(bytes)?
            } else {
                self.header_bytes(bytes)?
            };
            self.passed += len as u64;
            bytes = &bytes[len..];
        }
        Ok(())
    }

    fn payload(&mut self, bytes: &[u8]) -> Result<usize, SnapshotFileError> {
        let part = &bytes[..self.left.min(bytes.len())];
        self.hash.update(part);
        self.crc = crc32c_append(self.crc, part);
        self.payload_bytes += part.len() as u64;
        self.left -= part.len();
        self.end_chunk()?;
        Ok(part.len())
    }

    /// Verifies the chunk's checksum if its whole payload has been processed.
    fn end_chunk(&mut self) -> Result<(), SnapshotFileError> {
        if self.left == 0 {
            if self.crc != self.expected_crc {
                return Err(SnapshotFileError::Chunk(self.chunks));
            }
            self.chunks += 1;
        }
        Ok(())
    }

    fn header_bytes(&mut self, bytes: &[u8]) -> Result<usize, SnapshotFileError> {
        let start = self.passed - self.head.len() as u64;
        let end = self.pointer.bytes - END_BYTES as u64;
        let whole = if start == 0 || start == end {
            END_BYTES
        } else {
            CHUNK_HEADER_BYTES
        };
        let part = &bytes[..(whole - self.head.len()).min(bytes.len())];
        self.head.extend_from_slice(part);
        if self.head.len() == whole {
            let head = std::mem::take(&mut self.head);
            match start {
                0 if decode_header(&head, self.cluster)? != self.pointer.position => {
                    return Err(SnapshotFileError::Other);
                }
                0 => self.hash.update(&head),
                _ if start == end => self.end(&head)?,
                _ => self.begin_chunk(&head, end.checked_sub(start + whole as u64))?,
            }
        }
        Ok(part.len())
    }

    /// Starts a chunk. `capacity` is the maximum payload length, or `None` if even the chunk header
    /// overlaps the trailer.
    fn begin_chunk(&mut self, head: &[u8], capacity: Option<u64>) -> Result<(), SnapshotFileError> {
        self.left = chunk_len(
            head,
            self.chunks,
            capacity.ok_or(SnapshotFileError::Chunk(self.chunks))?,
        )?;
        self.hash.update(head);
        self.crc = crc32c(&head[..12]);
        self.expected_crc = u32::from_le_bytes(get(head, 12));
        self.end_chunk()
    }

    fn end(&self, trailer: &[u8]) -> Result<(), SnapshotFileError> {
        let digest = self.hash.digest128();
        check_trailer(trailer, self.chunks, self.payload_bytes, digest)?;
        if digest == self.pointer.digest {
            Ok(())
        } else {
            Err(SnapshotFileError::Other)
        }
    }
}

fn decode_header(header: &[u8], cluster: u128) -> Result<LogPosition, SnapshotFileError> {
    let intact = u32::from_le_bytes(get(header, 0)) == HEADER_MAGIC
        && u32::from_le_bytes(get(header, 60)) == crc32c(&header[..60]);
    if !intact {
        return Err(SnapshotFileError::Header);
    }
    match u32::from_le_bytes(get(header, 4)) {
        FORMAT if u128::from_le_bytes(get(header, 8)) != cluster => Err(SnapshotFileError::Header),
        FORMAT => Ok(LogPosition {
            zxid: Zxid(u64::from_le_bytes(get(header, 24))),
            chain: u128::from_le_bytes(get(header, 32)),
        }),
        newer => Err(SnapshotFileError::Format(newer)),
    }
}

fn chunk_len(header: &[u8], index: u32, left: u64) -> Result<usize, SnapshotFileError> {
    let len = u32::from_le_bytes(get(header, 8)) as usize;
    let sane = u32::from_le_bytes(get(header, 0)) == CHUNK_MAGIC
        && u32::from_le_bytes(get(header, 4)) == index;
    if sane && len <= CHUNK_BYTES_MAX && len as u64 <= left {
        Ok(len)
    } else {
        Err(SnapshotFileError::Chunk(index))
    }
}

fn check_trailer(
    trailer: &[u8],
    chunks: u32,
    payload_bytes: u64,
    digest: u128,
) -> Result<(), SnapshotFileError> {
    let matches = u32::from_le_bytes(get(trailer, 0)) == TRAILER_MAGIC
        && u32::from_le_bytes(get(trailer, 60)) == crc32c(&trailer[..60])
        && u64::from_le_bytes(get(trailer, 8)) == u64::from(chunks)
        && u64::from_le_bytes(get(trailer, 16)) == payload_bytes
        && u128::from_le_bytes(get(trailer, 24)) == digest;
    if matches {
        Ok(())
    } else {
        Err(SnapshotFileError::Trailer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::disk::SimDisk;

    fn write(disk: &SimDisk, chunks: &[&[u8]]) -> SnapshotPointer {
        let mut file = SnapshotFile::create(
            disk,
            5,
            LogPosition {
                zxid: Zxid::new(1, 7),
                chain: 9,
            },
        )
        .unwrap();
        for chunk in chunks {
            file.push(chunk).unwrap();
        }
        file.finish().unwrap()
    }

    #[test]
    fn chunks_round_trip() {
        let disk = SimDisk::new(1);
        let large = vec![3; 3 << 20];
        let pointer = write(&disk, &[b"one", b"", &large, b"four"]);
        assert_eq!(pointer.file_name(), "snapshot.0000000100000007");
        let mut chunks = Vec::new();
        let mut bytes = 0;
        let read = read(
            &disk,
            &pointer.file_name(),
            5,
            |c| chunks.push(c.to_vec()),
            |b| bytes += b,
        )
        .unwrap();
        assert_eq!(read, pointer);
        assert_eq!(bytes + 2 * END_BYTES as u64, pointer.bytes);
        assert_eq!(chunks, [b"one".to_vec(), vec![], large, b"four".to_vec()]);
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let disk = SimDisk::new(1);
        let pointer = write(&disk, &[b"some state", b"and more"]);
        for at in 0..pointer.bytes {
            disk.flip(&pointer.file_name(), at, 1 << (at % 8));
            assert!(
                read(&disk, &pointer.file_name(), 5, |_| (), |_| ()).is_err(),
                "byte {at}"
            );
            disk.flip(&pointer.file_name(), at, 1 << (at % 8));
        }
        for len in 0..pointer.bytes {
            let copy = disk.fork();
            copy.cut(&pointer.file_name(), len);
            assert!(
                read(&copy, &pointer.file_name(), 5, |_| (), |_| ()).is_err(),
                "length {len}"
            );
        }
        assert!(read(&disk, &pointer.file_name(), 5, |_| (), |_| ()).is_ok());
    }

    #[test]
    fn the_zxid_is_parsed_from_the_file_name() {
        assert_eq!(
            zxid_of("snapshot.00000001000000ff"),
            Some(Zxid::new(1, 0xff))
        );
        assert_eq!((zxid_of("snapshot.1"), zxid_of("log.0000")), (None, None));
    }
}
