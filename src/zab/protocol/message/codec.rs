//! The encoding of every message between servers: a length (u32), a kind (u8) and little-endian
//! fields. The [owner](crate::frame_kind::Owner) of a kind lists its fields in an [`Encode`] and a
//! [`Decode`]. Decoding treats all input as untrusted.

use crate::protocol::frame_kind::{FrameKind, Priority};
use falconer_log::repair::MissingBatch;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::PEER_FRAME_BYTES_MAX;
use falconer_wire::raw_batch::RawBatch;
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// A message that can be sent to a peer.
pub trait Encode {
    /// Writes the kind, and then the fields.
    fn write(&self, w: &mut FieldWriter<'_>);

    /// Returns the length of a long last field, so that its frame is allocated only once.
    fn payload_bytes(&self) -> usize {
        0
    }

    /// Appends the whole frame to `out`.
    fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        self.write(&mut FieldWriter(out));
        let len = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    }
}

/// A message that can be received from a peer. It may borrow from its frame.
pub trait Decode<'a>: Sized {
    /// Reads the fields that follow `kind`. The kind of another owner is an error.
    fn read(kind: FrameKind, r: &mut FieldReader<'a>) -> Result<Self, PeerDecodeError>;

    /// Decodes a frame without its length prefix.
    fn decode(frame: &'a [u8]) -> Result<Self, PeerDecodeError> {
        let mut r = FieldReader(frame);
        let message = Self::read(r.kind()?, &mut r)?;
        if r.0.is_empty() {
            Ok(message)
        } else {
            Err(PeerDecodeError::Shape)
        }
    }
}

/// An encoded message: a head with the length and fields, and optionally a batch that stays in the
/// buffer shared with the log and the shards. Cheap to clone.
#[derive(Clone)]
pub struct EncodedPeerMessage {
    pub head: Arc<Vec<u8>>,
    pub batch: Option<Arc<Batch>>,
}

impl EncodedPeerMessage {
    pub(crate) fn priority(&self) -> Priority {
        match FrameKind::of(self.head[4]) {
            // A heartbeat.
            Some(FrameKind::Append) if self.batch.is_none() => Priority::Urgent,
            kind => kind.map_or(Priority::Bulk, FrameKind::priority),
        }
    }

    pub fn new(message: &impl Encode) -> EncodedPeerMessage {
        const FIELDS_BYTES: usize = 48;
        let mut head = Vec::with_capacity(FIELDS_BYTES + message.payload_bytes());
        message.encode(&mut head);
        EncodedPeerMessage {
            head: Arc::new(head),
            batch: None,
        }
    }

    /// Attaches `batch` after the fields.
    pub(super) fn attach_batch(&mut self, batch: Arc<Batch>) {
        let head = Arc::get_mut(&mut self.head).expect("the head is not shared yet");
        let len = (head.len() - 4 + batch.bytes().len()) as u32;
        head[..4].copy_from_slice(&len.to_le_bytes());
        self.batch = Some(batch);
    }

    /// Returns the bytes that follow the head.
    pub fn batch_bytes(&self) -> &[u8] {
        self.batch.as_ref().map_or(&[], |batch| batch.bytes())
    }

    /// Returns the length of the whole frame.
    pub fn bytes(&self) -> usize {
        self.head.len() + self.batch_bytes().len()
    }

    /// Copies the whole frame into one buffer.
    pub fn to_frame(&self) -> Vec<u8> {
        [&self.head, self.batch_bytes()].concat()
    }
}

/// A decoding error. The connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerDecodeError {
    #[error("invalid frame length {0}")]
    Length(usize),
    #[error("unknown message kind {0}")]
    Kind(u8),
    #[error("malformed message fields")]
    Shape,
}

/// Returns the length of the first frame in `bytes`, including its prefix; `None` if more bytes are
/// needed.
pub fn frame_len(bytes: &[u8]) -> Result<Option<usize>, PeerDecodeError> {
    let Some((len, rest)) = bytes.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let len = u32::from_le_bytes(*len) as usize;
    if len == 0 || len > PEER_FRAME_BYTES_MAX {
        return Err(PeerDecodeError::Length(len));
    }
    Ok((rest.len() >= len).then_some(4 + len))
}

/// Appends fields to a frame.
pub struct FieldWriter<'o>(&'o mut Vec<u8>);

impl FieldWriter<'_> {
    #[inline]
    pub fn u8(&mut self, v: u8) {
        self.0.push(v);
    }
    #[inline]
    pub fn kind(&mut self, kind: FrameKind) {
        self.0.push(kind as u8);
    }
    pub(super) fn flag(&mut self, v: bool) {
        self.0.push(u8::from(v));
    }
    #[inline]
    pub fn u16(&mut self, v: u16) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    #[inline]
    pub fn u32(&mut self, v: u32) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    #[inline]
    pub fn u64(&mut self, v: u64) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    #[inline]
    pub fn u128(&mut self, v: u128) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }
    #[inline]
    pub fn zxid(&mut self, v: Zxid) {
        self.u64(v.0);
    }
    #[inline]
    pub fn position(&mut self, p: LogPosition) {
        self.zxid(p.zxid);
        self.u128(p.chain);
    }
    pub(super) fn missing(&mut self, m: MissingBatch) {
        self.zxid(m.before);
        self.u128(m.chain);
    }
    /// Writes the last field, which extends to the end of the frame.
    #[inline]
    pub fn rest(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }
    pub(super) fn batch(&mut self, batch: Option<&RawBatch>) {
        self.rest(batch.map_or(&[], RawBatch::bytes));
    }
}

/// Takes fields from the front of a frame.
pub struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], PeerDecodeError> {
        let (head, rest) = self
            .0
            .split_first_chunk::<N>()
            .ok_or(PeerDecodeError::Shape)?;
        self.0 = rest;
        Ok(*head)
    }
    #[inline]
    pub fn u8(&mut self) -> Result<u8, PeerDecodeError> {
        Ok(self.take::<1>()?[0])
    }
    #[inline]
    fn kind(&mut self) -> Result<FrameKind, PeerDecodeError> {
        let byte = self.u8()?;
        FrameKind::of(byte).ok_or(PeerDecodeError::Kind(byte))
    }
    pub(super) fn flag(&mut self) -> Result<bool, PeerDecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(PeerDecodeError::Shape),
        }
    }
    #[inline]
    pub fn u16(&mut self) -> Result<u16, PeerDecodeError> {
        Ok(u16::from_le_bytes(self.take()?))
    }
    #[inline]
    pub fn u32(&mut self) -> Result<u32, PeerDecodeError> {
        Ok(u32::from_le_bytes(self.take()?))
    }
    #[inline]
    pub fn u64(&mut self) -> Result<u64, PeerDecodeError> {
        Ok(u64::from_le_bytes(self.take()?))
    }
    #[inline]
    pub fn u128(&mut self) -> Result<u128, PeerDecodeError> {
        Ok(u128::from_le_bytes(self.take()?))
    }
    #[inline]
    pub fn zxid(&mut self) -> Result<Zxid, PeerDecodeError> {
        self.u64().map(Zxid)
    }
    #[inline]
    pub fn position(&mut self) -> Result<LogPosition, PeerDecodeError> {
        Ok(LogPosition {
            zxid: self.zxid()?,
            chain: self.u128()?,
        })
    }
    pub(super) fn missing(&mut self) -> Result<MissingBatch, PeerDecodeError> {
        Ok(MissingBatch {
            before: self.zxid()?,
            chain: self.u128()?,
        })
    }
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    /// Reads the last field, which extends to the end of the frame.
    #[inline]
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
    /// Reads the batch at the end of the frame, if there is one.
    pub(super) fn batch(&mut self) -> Option<RawBatch> {
        let batch = self.rest();
        (!batch.is_empty()).then(|| RawBatch::copy_of(batch))
    }
    /// Reads an item count and checks that so many items of `size` bytes follow.
    #[inline]
    pub fn count(&mut self, size: usize) -> Result<usize, PeerDecodeError> {
        let count = self.u32()? as usize;
        if count
            .checked_mul(size)
            .is_some_and(|bytes| bytes <= self.0.len())
        {
            Ok(count)
        } else {
            Err(PeerDecodeError::Shape)
        }
    }
}
