//! Splits a byte stream into frames with four-byte length prefixes. Complete frames are borrowed
//! from the caller's buffer; only a frame that spans reads is copied.

use crate::error::ProtocolError;

/// Maximum reply size. A larger length prefix means that the server speaks another protocol. Large
/// enough to list ten million children.
pub const REPLY_BYTES_MAX: usize = 512 << 20;

/// Buffers the partial frame of one connection.
#[derive(Default)]
pub(crate) struct FrameSplitter {
    partial: Vec<u8>,
}

impl FrameSplitter {
    /// Consumes `bytes` and passes each complete frame, without its length prefix, to `on_frame`.
    pub(crate) fn feed<E: From<ProtocolError>>(
        &mut self,
        mut bytes: &[u8],
        mut on_frame: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        while !self.partial.is_empty() {
            let wanted = self.missing()?;
            if wanted == 0 {
                let whole = std::mem::take(&mut self.partial);
                on_frame(&whole[4..])?;
                break;
            }
            if bytes.is_empty() {
                return Ok(());
            }
            let (now, later) = bytes.split_at(wanted.min(bytes.len()));
            self.partial.extend_from_slice(now);
            bytes = later;
        }
        while let Some(len) = frame_len(bytes)? {
            let Some(frame) = bytes.get(4..4 + len) else {
                break;
            };
            on_frame(frame)?;
            bytes = &bytes[4 + len..];
        }
        self.partial.extend_from_slice(bytes);
        Ok(())
    }

    /// Returns the bytes needed to complete the partial frame's length prefix, or else the frame.
    fn missing(&self) -> Result<usize, ProtocolError> {
        Ok(match frame_len(&self.partial)? {
            None => 4 - self.partial.len(),
            Some(len) => 4 + len - self.partial.len(),
        })
    }
}

/// Returns the length in the prefix, or `None` if the prefix is incomplete.
pub(crate) fn frame_len(bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
    let Some(head) = bytes.first_chunk::<4>() else {
        return Ok(None);
    };
    let len = i32::from_be_bytes(*head);
    if len < 0 || len as usize > REPLY_BYTES_MAX {
        Err(ProtocolError::Length(len))
    } else {
        Ok(Some(len as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_split_gives_the_same_frames() {
        let mut stream = Vec::new();
        for frame in [&b"first"[..], b"", b"the third one", b"x"] {
            stream.extend_from_slice(&(frame.len() as i32).to_be_bytes());
            stream.extend_from_slice(frame);
        }
        for first in 0..=stream.len() {
            for second in first..=stream.len() {
                let mut frames = FrameSplitter::default();
                let mut seen = Vec::new();
                for part in [&stream[..first], &stream[first..second], &stream[second..]] {
                    let on_frame = |frame: &[u8]| {
                        seen.push(frame.to_vec());
                        Ok::<(), ProtocolError>(())
                    };
                    frames.feed(part, on_frame).unwrap();
                }
                assert_eq!(
                    seen,
                    [&b"first"[..], b"", b"the third one", b"x"],
                    "cut at {first} and {second}"
                );
            }
        }
    }

    #[test]
    fn invalid_lengths_are_rejected() {
        let result =
            FrameSplitter::default().feed::<ProtocolError>(&[0xff, 0, 0, 0, 1], |_| Ok(()));
        assert_eq!(
            result,
            Err(ProtocolError::Length(i32::from_be_bytes([0xff, 0, 0, 0])))
        );
    }
}
