//! Translates the responses of a connection with Keeper's framing back into ZooKeeper's frames, for
//! a program that observes the connection.

use super::blocks::Block;
use super::{Framing, FramingError, Header, ResponsePart, WideXids, take};
use crate::jute::write_i32;

/// The decoding state of one connection's responses.
pub struct ResponseDecoder {
    is_compressed: bool,
    has_wide_xids: bool,
    part: ResponsePart,
}

impl ResponseDecoder {
    /// `requests` must have decoded the client's handshake.
    pub fn new(requests: &Framing) -> ResponseDecoder {
        ResponseDecoder {
            is_compressed: requests.is_compressed,
            has_wide_xids: requests.wide_xids.is_some(),
            part: ResponsePart::Handshake,
        }
    }

    /// Translates the handshake, one block or all plain input. Returns the number of bytes
    /// consumed, which is 0 if it needs more.
    pub fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, FramingError> {
        if matches!(self.part, ResponsePart::Handshake) {
            let Some(handshake) = first_frame(input) else {
                return Ok(0);
            };
            out.extend_from_slice(handshake);
            self.part = ResponsePart::Header(Header::default());
            return Ok(handshake.len());
        }
        if !self.is_compressed {
            self.decode_plain(input, out)?;
            return Ok(input.len());
        }
        let Some(block) = Block::first(input)? else {
            return Ok(0);
        };
        self.decode_plain(&block.decompress()?, out)?;
        Ok(block.bytes.len())
    }

    fn decode_plain(&mut self, mut input: &[u8], out: &mut Vec<u8>) -> Result<(), FramingError> {
        if !self.has_wide_xids {
            out.extend_from_slice(input);
            return Ok(());
        }
        while !input.is_empty() {
            match &mut self.part {
                ResponsePart::Header(header) => {
                    let Some((len, xid)) = header.read(&mut input, 8) else {
                        break;
                    };
                    if len < 8 {
                        return Err(FramingError::Length(len));
                    }
                    write_i32(out, len - 4);
                    write_i32(out, WideXids::default().narrow(xid)?);
                    let left = len as usize - 8;
                    self.part = ResponsePart::Body { left };
                }
                ResponsePart::Body { left } if *left > 0 => {
                    out.extend_from_slice(take(&mut input, left));
                }
                _ => self.part = ResponsePart::Header(Header::default()),
            }
        }
        Ok(())
    }
}

/// Returns the first frame with its length, if it is complete.
fn first_frame(input: &[u8]) -> Option<&[u8]> {
    let length = u32::from_be_bytes(*input.first_chunk()?);
    input.get(..4 + length as usize)
}
