//! State machine for the receiving side of a peer link. It provides the buffers for the next read
//! and yields frames with a valid MAC.
//!
//! A batch is read directly into the buffer that the log will write. Only bytes that arrive
//! together with preceding small frames are copied: at most [`PEER_READ_AHEAD_BYTES`], and a few
//! bytes each in a stream of batches. Frame lengths are checked before allocating, and nothing is
//! accepted after an invalid frame.

use super::mac::{FrameMac, MAC_BYTES};
use falconer_wire::limits::{PEER_FRAME_BYTES_MAX, PEER_READ_AHEAD_BYTES, PEER_RECORDS_BYTES};
use falconer_wire::raw_batch::RawBatch;
use std::collections::VecDeque;

/// Size of the two length fields that start each frame.
const LENGTHS_BYTES: usize = 8;
/// Read-ahead past the end of a batch: its MAC, and a small frame or the start of the next batch.
const AHEAD_OF_BATCH_BYTES: usize = MAC_BYTES + LENGTHS_BYTES + 24 + MAC_BYTES;

/// A received message with a verified MAC: its kind and fields, and its batch if it has one.
#[derive(PartialEq, Eq, Debug)]
pub struct PeerFrame {
    pub fields: Vec<u8>,
    pub batch: Option<RawBatch>,
}

/// An invalid frame, which ends the link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerFrameError {
    #[error("frame of {0} bytes exceeds the maximum size")]
    Length(usize),
    #[error("frame lengths are inconsistent")]
    Shape,
    #[error("frame MAC verification failed: a frame was modified, dropped or inserted")]
    Seal,
}

/// An incomplete frame with its own buffers, because it has a batch or exceeds the link buffer.
struct PartialFrame {
    lengths: [u8; LENGTHS_BYTES],
    fields: Vec<u8>,
    batch: Option<RawBatch>,
    /// Bytes of `fields` and `batch` received so far.
    filled: usize,
}

impl PartialFrame {
    fn batch_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, |batch| batch.bytes().len())
    }

    fn missing(&self) -> usize {
        self.fields.len() + self.batch_bytes() - self.filled
    }

    /// Returns the unfilled parts of the buffers, in order.
    fn rest_mut(&mut self) -> [&mut [u8]; 2] {
        let filled = self.filled;
        let in_fields = filled.min(self.fields.len());
        let in_batch = filled.saturating_sub(self.fields.len());
        let batch = self
            .batch
            .as_mut()
            .map_or(&mut [][..], |batch| &mut batch.bytes_mut()[in_batch..]);
        [&mut self.fields[in_fields..], batch]
    }

    /// Copies bytes that were already received and returns how many fit.
    fn take(&mut self, bytes: &[u8]) -> usize {
        let [fields, batch] = self.rest_mut();
        let first = bytes.len().min(fields.len());
        fields[..first].copy_from_slice(&bytes[..first]);
        let second = (bytes.len() - first).min(batch.len());
        batch[..second].copy_from_slice(&bytes[first..first + second]);
        self.filled += first + second;
        first + second
    }
}

/// Buffers for the next read on a link. Owns its memory, because a kernel operation may hold it
/// while in flight.
///
/// It is boxed because it travels in the I/O events, whose size every request pays for.
pub struct ReceiveBuffers {
    inner: Box<LinkBuffers>,
}

struct LinkBuffers {
    partial: Option<PartialFrame>,
    link: Vec<u8>,
    /// `link[start..end]` holds received bytes, and the next read may fill `link[end..until]`.
    start: usize,
    end: usize,
    until: usize,
}

impl ReceiveBuffers {
    /// Returns the buffers to fill, in order. At least one is not empty.
    pub fn parts_mut(&mut self) -> [&mut [u8]; 3] {
        let buffers = &mut *self.inner;
        let link = &mut buffers.link[buffers.end..buffers.until];
        match &mut buffers.partial {
            Some(partial) => {
                let [fields, batch] = partial.rest_mut();
                [fields, batch, link]
            }
            None => [&mut [], &mut [], link],
        }
    }
}

impl ReceiveBuffers {
    /// Wraps a single buffer for bytes that are not frames, such as TLS records.
    pub fn plain(mut memory: Vec<u8>) -> ReceiveBuffers {
        memory.resize(PEER_RECORDS_BYTES, 0);
        let inner = Box::new(LinkBuffers {
            partial: None,
            start: 0,
            end: 0,
            until: memory.len(),
            link: memory,
        });
        ReceiveBuffers { inner }
    }

    /// Returns the buffer passed to [`ReceiveBuffers::plain`].
    pub fn into_plain(self) -> Vec<u8> {
        self.inner.link
    }
}

impl std::fmt::Debug for ReceiveBuffers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "Room({} bytes buffered)",
            self.inner.end - self.inner.start
        )
    }
}

/// Splits the bytes received on a link into verified frames.
pub struct FrameReceiver {
    frame_mac: FrameMac,
    /// `None` while a read is in flight.
    buffers: Option<Box<LinkBuffers>>,
    frames: VecDeque<PeerFrame>,
    failed: Option<PeerFrameError>,
}

impl FrameReceiver {
    pub fn new(frame_mac: FrameMac) -> FrameReceiver {
        let buffers = LinkBuffers {
            partial: None,
            link: vec![0; PEER_READ_AHEAD_BYTES],
            start: 0,
            end: 0,
            until: 0,
        };
        FrameReceiver {
            frame_mac,
            buffers: Some(Box::new(buffers)),
            frames: VecDeque::new(),
            failed: None,
        }
    }

    /// Takes the buffers for the next read. Return them with [`FrameReceiver::filled`].
    pub fn room(&mut self) -> ReceiveBuffers {
        let mut buffers = self.buffers.take().expect("one receive at a time");
        buffers.link.copy_within(buffers.start..buffers.end, 0);
        buffers.end -= buffers.start;
        buffers.start = 0;
        buffers.until = match &buffers.partial {
            Some(_) => (buffers.end + AHEAD_OF_BATCH_BYTES).min(buffers.link.len()),
            None => buffers.link.len(),
        };
        ReceiveBuffers { inner: buffers }
    }

    /// Takes the buffers back after a read of `bytes` bytes and parses the complete frames.
    pub fn filled(
        &mut self,
        buffers: ReceiveBuffers,
        mut bytes: usize,
    ) -> Result<(), PeerFrameError> {
        let mut buffers = buffers.inner;
        if let Some(partial) = &mut buffers.partial {
            let into_partial = bytes.min(partial.missing());
            partial.filled += into_partial;
            bytes -= into_partial;
        }
        buffers.end += bytes;
        assert!(buffers.end <= buffers.until, "the read fits the buffers");
        let result = match self.failed {
            Some(bad) => Err(bad),
            None => self.read(&mut buffers),
        };
        self.failed = result.err();
        self.buffers = Some(buffers);
        result
    }

    /// Copies and parses bytes from the caller's buffer, such as plaintext decrypted by TLS.
    pub fn take(&mut self, mut bytes: &[u8]) -> Result<(), PeerFrameError> {
        while !bytes.is_empty() {
            let mut buffers = self.room();
            let mut taken = 0;
            for part in buffers.parts_mut() {
                let (now, later) = bytes.split_at(part.len().min(bytes.len()));
                part[..now.len()].copy_from_slice(now);
                taken += now.len();
                bytes = later;
            }
            self.filled(buffers, taken)?;
        }
        Ok(())
    }

    /// Whether part of a frame has been received. Call between reads.
    pub fn is_within_frame(&self) -> bool {
        self.buffers
            .as_ref()
            .is_some_and(|buffers| buffers.partial.is_some() || buffers.start < buffers.end)
    }

    /// Returns the next message. Pings are dropped.
    pub fn next_frame(&mut self) -> Option<PeerFrame> {
        self.frames.pop_front()
    }

    fn read(&mut self, buffers: &mut LinkBuffers) -> Result<(), PeerFrameError> {
        loop {
            let more = match buffers.partial.take() {
                Some(partial) => self.read_partial(buffers, partial)?,
                None => self.read_small(buffers)?,
            };
            if !more {
                return Ok(());
            }
        }
    }

    /// Completes a frame that has its own buffers, if its MAC has arrived.
    fn read_partial(
        &mut self,
        buffers: &mut LinkBuffers,
        partial: PartialFrame,
    ) -> Result<bool, PeerFrameError> {
        let there = &buffers.link[buffers.start..buffers.end];
        let Some(mac) = there
            .first_chunk::<MAC_BYTES>()
            .filter(|_| partial.missing() == 0)
        else {
            buffers.partial = Some(partial);
            return Ok(false);
        };
        let PartialFrame {
            lengths,
            fields,
            batch,
            ..
        } = partial;
        let batch_bytes = batch.as_ref().map_or(&[][..], RawBatch::bytes);
        if !self
            .frame_mac
            .verify(&[&lengths, &fields, batch_bytes], mac)
        {
            return Err(PeerFrameError::Seal);
        }
        buffers.start += MAC_BYTES;
        self.frames.push_back(PeerFrame { fields, batch });
        Ok(true)
    }

    /// Parses a frame that lies entirely in the link buffer, or allocates the buffers for one that
    /// cannot.
    fn read_small(&mut self, buffers: &mut LinkBuffers) -> Result<bool, PeerFrameError> {
        let there = &buffers.link[buffers.start..buffers.end];
        let Some((lengths, rest)) = there.split_first_chunk::<LENGTHS_BYTES>() else {
            return Ok(false);
        };
        let (batch, len) = check_lengths(lengths)?;
        if batch > 0 || LENGTHS_BYTES + len + MAC_BYTES > PEER_READ_AHEAD_BYTES {
            let batch = (batch > 0).then(|| RawBatch::with_room(batch));
            let fields = vec![0; len - batch.as_ref().map_or(0, |batch| batch.bytes().len())];
            let mut partial = PartialFrame {
                lengths: *lengths,
                fields,
                batch,
                filled: 0,
            };
            let moved = partial.take(rest);
            buffers.start += LENGTHS_BYTES + moved;
            buffers.partial = Some(partial);
            return Ok(true);
        }
        let Some((fields, rest)) = rest.split_at_checked(len) else {
            return Ok(false);
        };
        let Some(mac) = rest.first_chunk::<MAC_BYTES>() else {
            return Ok(false);
        };
        if !self.frame_mac.verify(&[lengths, fields], mac) {
            return Err(PeerFrameError::Seal);
        }
        if len > 0 {
            self.frames.push_back(PeerFrame {
                fields: fields.to_vec(),
                batch: None,
            });
        }
        buffers.start += LENGTHS_BYTES + len + MAC_BYTES;
        Ok(true)
    }
}

/// Returns the lengths of the batch and of the whole message. A batch is always preceded by a
/// message kind.
fn check_lengths(lengths: &[u8; LENGTHS_BYTES]) -> Result<(usize, usize), PeerFrameError> {
    let [batch, len] = [0, 4]
        .map(|at| u32::from_le_bytes(lengths[at..at + 4].try_into().expect("four bytes")) as usize);
    if len > PEER_FRAME_BYTES_MAX {
        return Err(PeerFrameError::Length(len));
    }
    if batch > 0 && batch >= len {
        Err(PeerFrameError::Shape)
    } else {
        Ok((batch, len))
    }
}
