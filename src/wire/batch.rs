//! The batch: the unit of replication, durability, commit, hash chaining and repair.
//!
//! A batch is one 4 KiB-aligned buffer. It has the same bytes on every server, in the log, on the
//! wire and in memory:
//!
//! ```text
//!   0   local header   64   specific to one disk; filled in by the log, never sent
//!  64   header        128   see `BatchHeader`
//! 192   transactions        each an rkyv archive at an 8-aligned offset
//!       offset table        count x (start u32, end u32), relative to the buffer
//!       zeros               to the next multiple of 4096, never sent
//! ```
//! All integers are little-endian. A closed batch is never split, merged or modified.

use crate::aligned::AlignedBuf;
use crate::archived::{self, ArchiveScratch};
use crate::limits::{BATCH_BYTES_POOLED, BATCH_TXNS_MAX, BLOCK_BYTES, TXN_BYTES_MAX};
use crate::prefetch;
use crate::txn::{ArchivedOp, ArchivedTxn, Change, Op, Txn};
use crate::zxid::Zxid;
use std::ops::Range;
use twox_hash::XxHash3_128;

/// Size of the local header, which precedes the batch header and is specific to one server's disk.
pub const LOCAL_HEADER_BYTES: usize = 64;
/// Size of the batch header.
pub const HEADER_BYTES: usize = 128;
/// Offset of the first transaction.
pub(crate) const BODY_START: usize = LOCAL_HEADER_BYTES + HEADER_BYTES;
/// The place of [`BatchHeader::chain`] in the buffer.
const CHAIN_FIELD: Range<usize> = LOCAL_HEADER_BYTES + 80..LOCAL_HEADER_BYTES + 96;
/// The place of the salt in the buffer: see [`BatchBuilder::set_salt`].
const SALT_FIELD: Range<usize> = LOCAL_HEADER_BYTES + 96..LOCAL_HEADER_BYTES + 112;
/// How far a builder prefetches beyond its last transaction.
const PREFETCH_AHEAD_BYTES: usize = 1024;
/// "FBAT", little endian.
pub const MAGIC: u32 = u32::from_le_bytes(*b"FBAT");
/// The only batch format that this code reads and writes.
pub const FORMAT: u16 = 1;

/// A position in the history: the last zxid of a batch and the chain hash of everything up to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogPosition {
    pub zxid: Zxid,
    pub chain: u128,
}

/// The fixed part of a batch, at byte 64 of its buffer.
///
/// ```text
///   0 magic u32   4 format u16   6 zero u16   8 cluster u128   24 epoch u32   28 count u32
///  32 first_zxid u64   40 last_zxid u64   48 committed u64 (watermark at creation)
///  56 bytes u32 (header + transactions + table)   60 table u32 (its start in the buffer)
///  64 prev chain u128   80 chain u128   96 salt u128 (zero in most batches)   112 zeros
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    pub cluster: u128,
    pub epoch: u32,
    pub count: u32,
    pub first_zxid: Zxid,
    pub last_zxid: Zxid,
    pub committed: Zxid,
    pub bytes: u32,
    pub table: u32,
    pub prev_chain: u128,
    pub chain: u128,
}

/// The reason why bytes are not a valid batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchError {
    #[error("invalid batch magic number")]
    Magic,
    #[error("written by a newer version (format {0})")]
    Format(u16),
    #[error("inconsistent batch lengths or counts")]
    Shape,
    #[error("chain hash mismatch")]
    Chain,
    #[error("transaction {0} is malformed")]
    Txn(u32),
}

/// Returns the `N` bytes at offset `at`. The caller has checked the length.
fn get<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a fixed-size range")
}

impl BatchHeader {
    /// Decodes the header at the start of `bytes` and runs the checks that do not need the body.
    pub fn decode(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        if bytes.len() < HEADER_BYTES || u32::from_le_bytes(get(bytes, 0)) != MAGIC {
            return Err(BatchError::Magic);
        }
        let format = u16::from_le_bytes(get(bytes, 4));
        if format != FORMAT {
            return Err(BatchError::Format(format));
        }
        let header = BatchHeader {
            cluster: u128::from_le_bytes(get(bytes, 8)),
            epoch: u32::from_le_bytes(get(bytes, 24)),
            count: u32::from_le_bytes(get(bytes, 28)),
            first_zxid: Zxid(u64::from_le_bytes(get(bytes, 32))),
            last_zxid: Zxid(u64::from_le_bytes(get(bytes, 40))),
            committed: Zxid(u64::from_le_bytes(get(bytes, 48))),
            bytes: u32::from_le_bytes(get(bytes, 56)),
            table: u32::from_le_bytes(get(bytes, 60)),
            prev_chain: u128::from_le_bytes(get(bytes, 64)),
            chain: u128::from_le_bytes(get(bytes, 80)),
        };
        header.check_shape()?;
        Ok(header)
    }

    fn check_shape(&self) -> Result<(), BatchError> {
        let count = self.count as usize;
        let bytes = self.bytes as usize;
        let table = self.table as usize;
        let fits = (1..=BATCH_TXNS_MAX).contains(&count)
            && bytes <= TXN_BYTES_MAX + BLOCK_BYTES + BATCH_BYTES_POOLED
            && table >= BODY_START
            && table.is_multiple_of(8)
            && table + count * 8 == LOCAL_HEADER_BYTES + bytes;
        // Evaluated only once `count` is known to be in range, because no checksum has verified the
        // header yet.
        let zxids = || {
            self.first_zxid.epoch() == self.epoch
                && self.last_zxid.since(self.first_zxid) == Some(u64::from(self.count) - 1)
        };
        if fits && zxids() {
            Ok(())
        } else {
            Err(BatchError::Shape)
        }
    }

    fn encode(&self, out: &mut [u8]) {
        out[..HEADER_BYTES].fill(0);
        out[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        out[4..6].copy_from_slice(&FORMAT.to_le_bytes());
        out[8..24].copy_from_slice(&self.cluster.to_le_bytes());
        out[24..28].copy_from_slice(&self.epoch.to_le_bytes());
        out[28..32].copy_from_slice(&self.count.to_le_bytes());
        out[32..40].copy_from_slice(&self.first_zxid.0.to_le_bytes());
        out[40..48].copy_from_slice(&self.last_zxid.0.to_le_bytes());
        out[48..56].copy_from_slice(&self.committed.0.to_le_bytes());
        out[56..60].copy_from_slice(&self.bytes.to_le_bytes());
        out[60..64].copy_from_slice(&self.table.to_le_bytes());
        out[64..80].copy_from_slice(&self.prev_chain.to_le_bytes());
        out[80..96].copy_from_slice(&self.chain.to_le_bytes());
    }
}

/// Computes the chain hash: xxh3-128 of the replicated bytes, which include the previous hash, with
/// the chain field taken as zero.
fn chain_hash(buf: &mut [u8], bytes: usize) -> u128 {
    let stored: [u8; 16] = get(buf, CHAIN_FIELD.start);
    buf[CHAIN_FIELD].fill(0);
    let hash = XxHash3_128::oneshot(&buf[LOCAL_HEADER_BYTES..LOCAL_HEADER_BYTES + bytes]);
    buf[CHAIN_FIELD].copy_from_slice(&stored);
    hash
}

/// An open batch, to which the pipeline appends transactions.
pub struct BatchBuilder {
    buf: AlignedBuf,
    end: usize,
    offsets: Vec<(u32, u32)>,
    first_zxid: Zxid,
    last_zxid: Zxid,
    scratch: ArchiveScratch,
    salt: u128,
}

/// The transaction does not fit in the open batch. Close the batch and retry; an empty builder
/// grows as needed, up to the size limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchFull;

impl Default for BatchBuilder {
    fn default() -> BatchBuilder {
        BatchBuilder {
            buf: AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
            end: BODY_START,
            offsets: Vec::with_capacity(256),
            first_zxid: Zxid::ZERO,
            last_zxid: Zxid::ZERO,
            scratch: ArchiveScratch::default(),
            salt: 0,
        }
    }
}

impl BatchBuilder {
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Returns the number of transactions in the open batch.
    pub fn count(&self) -> usize {
        self.offsets.len()
    }

    /// Appends a transaction; its zxid must follow the last one. An empty builder grows to take one
    /// large transaction.
    pub fn push(&mut self, txn: &Txn<'_>) -> Result<(), BatchFull> {
        assert!(
            self.is_empty() || txn.zxid == self.last_zxid.next(),
            "zxids in a batch are consecutive"
        );
        // Estimate the size of a multi first, to avoid serializing it repeatedly into buffers that
        // are too small.
        let bytes_min = if let Op::Multi(changes) = &txn.op {
            changes.iter().map(Change::archived_bytes).sum()
        } else {
            0
        };
        loop {
            let table_bytes = (self.offsets.len() + 1) * 8 + 8;
            let limit = self.buf.len().saturating_sub(table_bytes);
            let room = if self.end < limit {
                &mut self.buf[self.end..limit]
            } else {
                &mut []
            };
            if self.offsets.len() < BATCH_TXNS_MAX
                && bytes_min <= room.len()
                && let Some(len) = archived::write(txn, room, &mut self.scratch)
            {
                self.accept(txn.zxid, len);
                return Ok(());
            }
            if !self.is_empty() || self.buf.len() > TXN_BYTES_MAX {
                return Err(BatchFull);
            }
            let bytes_min = if let Op::Change(change) = &txn.op {
                change.archived_bytes()
            } else {
                bytes_min
            };
            let bytes = if bytes_min > self.buf.len() {
                bytes_min + bytes_min / 8
            } else {
                self.buf.len() * 4
            };
            self.buf = AlignedBuf::with_capacity(bytes.min(TXN_BYTES_MAX + BLOCK_BYTES));
        }
    }

    /// Returns whether a transaction of this size fits. An empty builder grows as needed.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        let table_bytes = (self.offsets.len() + 2) * 8;
        let fits = self.end + bytes + table_bytes <= self.buf.len();
        self.is_empty() || (fits && self.offsets.len() < BATCH_TXNS_MAX)
    }

    /// Returns the last transaction, and the start of what will be [`Batch::bytes`].
    #[inline]
    pub fn last(&self) -> (&ArchivedTxn<'_>, &[u8]) {
        let (start, end) = *self.offsets.last().expect("a transaction was pushed");
        let txn = archived::access(&self.buf[start as usize..end as usize]);
        (txn, &self.buf[LOCAL_HEADER_BYTES..end as usize])
    }

    /// Makes the chain hash of the open batch, and so of all later ones, depend on `salt`.
    pub fn set_salt(&mut self, salt: u128) {
        self.salt = salt;
    }

    fn accept(&mut self, zxid: Zxid, len: usize) {
        if self.is_empty() {
            self.first_zxid = zxid;
        }
        self.last_zxid = zxid;
        self.offsets
            .push((self.end as u32, (self.end + len) as u32));
        self.end = (self.end + len).next_multiple_of(8);

        // The buffer was last read by the disk and by other cores. A store that misses would hold up
        // every later load that depends on an earlier store.
        let ahead = self
            .buf
            .as_ptr()
            .wrapping_add(self.end + PREFETCH_AHEAD_BYTES);
        let lines = len.min(PREFETCH_AHEAD_BYTES) / prefetch::LINE_BYTES + 1;
        prefetch::lines_for_write(ahead, lines);
    }

    /// Closes the batch. `buffer` becomes the builder's next buffer.
    pub fn close(
        &mut self,
        cluster: u128,
        committed: Zxid,
        prev_chain: u128,
        buffer: AlignedBuf,
    ) -> Batch {
        let buf = std::mem::replace(&mut self.buf, buffer);
        self.seal(cluster, committed, prev_chain, buf)
    }

    /// Returns the length that [`Batch::frame`] will have.
    pub fn frame_bytes(&self) -> usize {
        (self.end + self.offsets.len() * 8).next_multiple_of(BLOCK_BYTES)
    }

    /// Closes the batch in `buffer`, which must hold [`BatchBuilder::frame_bytes`]. The builder
    /// keeps its own buffer.
    pub fn close_into(
        &mut self,
        cluster: u128,
        committed: Zxid,
        prev_chain: u128,
        mut buffer: AlignedBuf,
    ) -> Batch {
        buffer[..self.end].copy_from_slice(&self.buf[..self.end]);
        self.seal(cluster, committed, prev_chain, buffer)
    }

    /// Adds the offset table, the padding and the header to the transactions in `buf`.
    fn seal(
        &mut self,
        cluster: u128,
        committed: Zxid,
        prev_chain: u128,
        mut buf: AlignedBuf,
    ) -> Batch {
        assert!(!self.is_empty(), "an empty batch is never closed");
        let table = self.end;
        let mut at = table;
        for (start, end) in self.offsets.drain(..) {
            buf[at..at + 4].copy_from_slice(&start.to_le_bytes());
            buf[at + 4..at + 8].copy_from_slice(&end.to_le_bytes());
            at += 8;
        }
        let padded = at.next_multiple_of(BLOCK_BYTES);
        buf[at..padded].fill(0);
        let mut header = BatchHeader {
            cluster,
            epoch: self.first_zxid.epoch(),
            count: ((at - table) / 8) as u32,
            first_zxid: self.first_zxid,
            last_zxid: self.last_zxid,
            committed,
            bytes: (at - LOCAL_HEADER_BYTES) as u32,
            table: table as u32,
            prev_chain,
            chain: 0,
        };
        header.encode(&mut buf[LOCAL_HEADER_BYTES..]);
        buf[SALT_FIELD].copy_from_slice(&std::mem::take(&mut self.salt).to_le_bytes());
        header.chain = chain_hash(&mut buf, header.bytes as usize);
        buf[CHAIN_FIELD].copy_from_slice(&header.chain.to_le_bytes());
        self.end = BODY_START;
        Batch { buf, header }
    }
}

/// A closed batch. It was either validated or built by this process, so reading it needs no further
/// checks.
pub struct Batch {
    buf: AlignedBuf,
    header: BatchHeader,
}

impl Clone for Batch {
    fn clone(&self) -> Batch {
        self.copy(AlignedBuf::with_capacity(self.frame().len()))
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Batch({:x?})", self.position())
    }
}

impl Batch {
    /// Validates a batch from disk or from a peer: the header, the chain hash, the offset table and
    /// every transaction. `buf` starts with the 64-byte local header.
    pub fn check(mut buf: AlignedBuf) -> Result<Batch, BatchError> {
        let header = BatchHeader::decode(buf.get(LOCAL_HEADER_BYTES..).unwrap_or(&[]))?;
        if LOCAL_HEADER_BYTES + header.bytes as usize > buf.len() {
            return Err(BatchError::Shape);
        }
        if chain_hash(&mut buf, header.bytes as usize) != header.chain {
            return Err(BatchError::Chain);
        }
        let batch = Batch { buf, header };
        batch.check_txns()?;
        Ok(batch)
    }

    fn check_txns(&self) -> Result<(), BatchError> {
        let mut floor = BODY_START;
        for (i, Range { start, end }) in (0..).zip(self.ranges()) {
            let ordered = start == floor && start < end && end <= self.header.table as usize;
            if !ordered || !archived::check(&self.buf[start..end]) {
                return Err(BatchError::Txn(i));
            }
            if archived::access(&self.buf[start..end])
                .zxid
                .to_native()
                .since(self.header.first_zxid)
                != Some(u64::from(i))
            {
                return Err(BatchError::Txn(i));
            }
            floor = end.next_multiple_of(8);
        }
        Ok(())
    }

    /// Returns the entries of the offset table.
    #[inline]
    fn ranges(&self) -> impl ExactSizeIterator<Item = Range<usize>> {
        let (entries, _) = self.buf[self.header.table as usize..].as_chunks::<8>();
        entries[..self.header.count as usize].iter().map(|entry| {
            u32::from_le_bytes(get(entry, 0)) as usize..u32::from_le_bytes(get(entry, 4)) as usize
        })
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    pub fn position(&self) -> LogPosition {
        LogPosition {
            zxid: self.header.last_zxid,
            chain: self.header.chain,
        }
    }

    /// Copies the batch, reusing `buffer` if it is large enough.
    pub fn copy(&self, buffer: AlignedBuf) -> Batch {
        let frame = self.frame();
        let mut buf = if frame.len() <= buffer.len() {
            buffer
        } else {
            AlignedBuf::with_capacity(frame.len())
        };
        buf[..frame.len()].copy_from_slice(frame);
        Batch {
            buf,
            header: self.header,
        }
    }

    /// Returns the transactions in order, read in place.
    #[inline]
    pub fn txns(&self) -> impl ExactSizeIterator<Item = &ArchivedTxn<'_>> {
        let bytes = &self.buf[..];
        self.ranges().map(|range| archived::access(&bytes[range]))
    }

    /// Returns whether the batch replaces the whole tree.
    pub fn replaces_tree(&self) -> bool {
        self.txns()
            .next()
            .is_some_and(|txn| matches!(txn.op, ArchivedOp::Replace))
    }

    /// Returns whether a membership change or tree replacement, which must be alone in its batch,
    /// shares it with other transactions.
    pub fn mixes_what_stands_alone(&self) -> bool {
        self.header.count > 1
            && self
                .txns()
                .any(|txn| matches!(txn.op, ArchivedOp::Members { .. } | ArchivedOp::Replace))
    }

    /// Returns the bytes sent to peers: header, transactions and offset table.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.buf[LOCAL_HEADER_BYTES..LOCAL_HEADER_BYTES + self.header.bytes as usize]
    }

    /// Returns the bytes written to the log: local header, [`Batch::bytes`] and zero padding to a
    /// whole block.
    pub fn frame(&self) -> &[u8] {
        &self.buf[..(LOCAL_HEADER_BYTES + self.header.bytes as usize).next_multiple_of(BLOCK_BYTES)]
    }

    /// Returns the local header, which the log fills in before the batch is shared.
    pub fn local_header_mut(&mut self) -> &mut [u8] {
        &mut self.buf[..LOCAL_HEADER_BYTES]
    }

    /// Returns the buffer for reuse.
    pub fn into_buffer(self) -> AlignedBuf {
        self.buf
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::{Change, Op, Origin};

    fn txn(zxid: Zxid, data: &[u8]) -> Txn<'_> {
        let change = Change::SetData {
            path: "/x",
            path_hash: 1,
            data: Some(data),
            version: 1,
        };
        Txn {
            zxid,
            time_ms: 5,
            session: 1,
            origin: Origin::default(),
            op: Op::Change(change),
        }
    }

    fn close(builder: &mut BatchBuilder) -> Batch {
        builder.close(
            9,
            Zxid::ZERO,
            77,
            AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
        )
    }

    fn copy(batch: &Batch) -> AlignedBuf {
        let mut buf = AlignedBuf::with_capacity(batch.frame().len());
        buf.copy_from_slice(batch.frame());
        buf
    }

    #[test]
    fn a_batch_reads_back_what_was_pushed() {
        let mut builder = BatchBuilder::default();
        for i in 0..100 {
            builder
                .push(&txn(Zxid::new(1, 5 + i), &vec![b'a'; i as usize]))
                .unwrap();
        }
        let batch = Batch::check(copy(&close(&mut builder))).unwrap();
        assert_eq!(
            (
                batch.header().count,
                batch.header().first_zxid,
                batch.position().zxid
            ),
            (100, Zxid::new(1, 5), Zxid::new(1, 104))
        );
        assert!(
            batch
                .txns()
                .zip(5..)
                .all(|(txn, counter)| txn.zxid.to_native() == Zxid::new(1, counter))
        );
        assert!(builder.is_empty());
    }

    #[test]
    fn closing_into_a_used_buffer_gives_the_same_frame() {
        for bytes in (0..16).chain(BLOCK_BYTES - 400..BLOCK_BYTES) {
            let [mut moved, mut copied] = [(); 2].map(|()| BatchBuilder::default());
            let data = vec![7; bytes];
            moved.push(&txn(Zxid::new(1, 1), &data)).unwrap();
            copied.push(&txn(Zxid::new(1, 1), &data)).unwrap();
            let mut used = AlignedBuf::with_capacity(copied.frame_bytes());
            used.fill(0xff);
            let batch = copied.close_into(9, Zxid::ZERO, 77, used);
            assert_eq!(&batch.into_buffer()[..], close(&mut moved).frame());
            assert!(copied.is_empty());
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let mut builder = BatchBuilder::default();
        builder.push(&txn(Zxid::new(1, 1), b"hello")).unwrap();
        let batch = close(&mut builder);
        for bit in LOCAL_HEADER_BYTES * 8..(LOCAL_HEADER_BYTES + batch.header().bytes as usize) * 8
        {
            let mut buf = copy(&batch);
            buf[bit / 8] ^= 1 << (bit % 8);
            assert!(Batch::check(buf).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn counts_and_zxids_that_do_not_add_up_are_refused() {
        let mut builder = BatchBuilder::default();
        builder.push(&txn(Zxid::new(1, 1), b"hello")).unwrap();
        let sound = *close(&mut builder).header();
        for (epoch, first_zxid, count) in [
            (0, Zxid::ZERO, 0),
            (u32::MAX, Zxid::MAX, 2),
            (1, Zxid::begin(1), u32::MAX),
        ] {
            let mut bytes = [0; HEADER_BYTES];
            BatchHeader {
                epoch,
                first_zxid,
                count,
                ..sound
            }
            .encode(&mut bytes);
            assert_eq!(BatchHeader::decode(&bytes), Err(BatchError::Shape));
        }
    }

    #[test]
    fn a_salt_changes_the_chain_hash_of_one_batch() {
        let mut builder = BatchBuilder::default();
        let [plain, salted, next] = [None, Some(7), None].map(|salt| {
            builder.push(&txn(Zxid::new(1, 1), b"same")).unwrap();
            if let Some(salt) = salt {
                builder.set_salt(salt);
            }
            close(&mut builder).header().chain
        });
        assert_ne!(salted, plain);
        assert_eq!(next, plain);
    }

    #[test]
    fn a_large_transaction_stands_alone() {
        let mut builder = BatchBuilder::default();
        let large = vec![7; 5 << 20];
        builder.push(&txn(Zxid::new(1, 1), b"small")).unwrap();
        assert_eq!(builder.push(&txn(Zxid::new(1, 2), &large)), Err(BatchFull));
        close(&mut builder);
        builder.push(&txn(Zxid::new(1, 2), &large)).unwrap();
        let batch = Batch::check(copy(&close(&mut builder))).unwrap();
        assert_eq!(batch.header().count, 1);
        assert_eq!(
            builder.push(&txn(Zxid::new(1, 3), &vec![0; TXN_BYTES_MAX + BLOCK_BYTES])),
            Err(BatchFull)
        );
    }
}
