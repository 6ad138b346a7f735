//! Receive buffer for a batch from a peer.
//!
//! The buffer reserves space for the local header, so the log can write it without a copy. Its
//! contents are untrusted until [`RawBatch::check`] turns it into a [`Batch`].

use crate::aligned::AlignedBuf;
use crate::batch::{Batch, BatchError, HEADER_BYTES, LOCAL_HEADER_BYTES};

/// A received batch that has not been validated.
pub struct RawBatch {
    /// Zero-padded after the batch, because the log writes whole blocks.
    buf: AlignedBuf,
    bytes: usize,
}

impl RawBatch {
    /// Allocates space for a batch of `bytes` (header and body).
    pub fn with_room(bytes: usize) -> RawBatch {
        RawBatch {
            buf: AlignedBuf::with_capacity(LOCAL_HEADER_BYTES + bytes),
            bytes,
        }
    }

    /// Copies a batch that arrived in chunks or in a buffer shared with other data.
    pub fn copy_of(bytes: &[u8]) -> RawBatch {
        let mut raw = RawBatch::with_room(bytes.len());
        raw.bytes_mut().copy_from_slice(bytes);
        raw
    }

    pub fn bytes(&self) -> &[u8] {
        &self.buf[LOCAL_HEADER_BYTES..LOCAL_HEADER_BYTES + self.bytes]
    }

    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.buf[LOCAL_HEADER_BYTES..LOCAL_HEADER_BYTES + self.bytes]
    }

    /// Validates the batch and checks that its declared length matches the received length.
    pub fn check(self) -> Result<Batch, BatchError> {
        if self.bytes < HEADER_BYTES {
            return Err(BatchError::Shape);
        }
        let batch = Batch::check(self.buf)?;
        if batch.bytes().len() == self.bytes {
            Ok(batch)
        } else {
            Err(BatchError::Shape)
        }
    }
}

impl PartialEq for RawBatch {
    fn eq(&self, other: &RawBatch) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for RawBatch {}

impl std::fmt::Debug for RawBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RawBatch({} bytes)", self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchBuilder;
    use crate::txn::{Op, Origin, Txn};
    use crate::zxid::Zxid;

    fn batch() -> Batch {
        let mut builder = BatchBuilder::default();
        let txn = Txn {
            zxid: Zxid::begin(1),
            time_ms: 0,
            session: 0,
            origin: Origin::default(),
            op: Op::NewEpoch { leader: 1 },
        };
        builder.push(&txn).unwrap();
        builder.close(7, Zxid::ZERO, 0, AlignedBuf::with_capacity(4096))
    }

    #[test]
    fn a_complete_raw_batch_is_accepted() {
        let sent = batch();
        let received = RawBatch::copy_of(sent.bytes()).check().unwrap();
        assert!(received.bytes() == sent.bytes() && received.position() == sent.position());
        assert!(
            received.frame()[LOCAL_HEADER_BYTES + sent.bytes().len()..]
                .iter()
                .all(|byte| *byte == 0)
        );
    }

    #[test]
    fn a_batch_with_a_wrong_length_is_rejected() {
        let sent = batch();
        for len in [0, HEADER_BYTES - 1, HEADER_BYTES, sent.bytes().len() - 1] {
            assert!(
                RawBatch::copy_of(&sent.bytes()[..len]).check().is_err(),
                "{len}"
            );
        }
        let longer = [sent.bytes(), &[0]].concat();
        assert!(matches!(
            RawBatch::copy_of(&longer).check(),
            Err(BatchError::Shape)
        ));
    }
}
