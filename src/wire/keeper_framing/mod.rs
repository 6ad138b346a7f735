//! Translates between ZooKeeper's frames and those of Keeper's handshake versions 10 to 12, which
//! add compression, 64-bit xids and a tracing context. `docs/internals/client-protocol.md` specifies
//! them. Both directions are streams that may be cut at any byte.

mod blocks;
mod responses;

pub use blocks::compress;
pub use responses::ResponseDecoder;

use crate::jute::{JuteReader, write_i32, write_i64};
use blocks::{Block, BlockError};
use smallvec::SmallVec;

/// The most plain input that one step decodes.
const CHUNK_BYTES: usize = 256 << 10;
/// The length and the version of a handshake.
pub const SIGNATURE_BYTES: usize = 8;
const COMPRESSION_VERSION: i32 = 10;
const TRACING_VERSION: i32 = 12;
/// A ConnectRequest with the readOnly byte. Keeper's clients declare this length even if they
/// insert options.
const CONNECT_BYTES: i32 = 45;
/// Trace id, span id, trace state and flags.
const TRACE_LINES: u8 = 4;
const TRACE_BYTES_MAX: usize = 64 << 10;
/// The shard sees this many low bits of a 64-bit xid.
const XID_BITS: u32 = 30;

/// The reason why a connection's input cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FramingError {
    #[error(transparent)]
    Block(#[from] BlockError),
    #[error("a request of {0} bytes is too short for its header")]
    Length(i32),
    #[error("a request has the invalid xid {0}")]
    Xid(i64),
    #[error("a request is not followed by a tracing context of at most {TRACE_BYTES_MAX} bytes")]
    Trace,
}

/// A position in the requests.
enum RequestPart {
    Handshake { connect_bytes: usize },
    Header(Header),
    Body { left: usize },
    TraceFlag,
    Trace { lines_left: u8, bytes: usize },
}

/// A position in the responses.
enum ResponsePart {
    Handshake,
    Header(Header),
    Body { left: usize },
}

/// The length and xid of a frame, as far as they have arrived.
#[derive(Default)]
struct Header(SmallVec<u8, 12>);

impl Header {
    /// Consumes bytes of the header, and returns its fields once it is complete.
    fn read(&mut self, input: &mut &[u8], xid_bytes: usize) -> Option<(i32, i64)> {
        let mut missing = 4 + xid_bytes - self.0.len();
        self.0.extend_from_slice_copy(take(input, &mut missing));
        let mut fields = JuteReader::new(&self.0);
        Some((
            fields.i32().ok()?,
            if xid_bytes == 8 {
                fields.i64().ok()?
            } else {
                fields.i32().ok()?.into()
            },
        ))
    }
}

/// Takes up to `left` bytes, and counts them off.
fn take<'a>(input: &mut &'a [u8], left: &mut usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(input.len().min(*left));
    *input = rest;
    *left -= taken.len();
    taken
}

/// Maps 64-bit xids to 32 bits and back. Clients count their xids up, so a response gets the xid
/// with its low bits that is nearest to the latest request's. The negative xids and the largest one
/// have fixed meanings.
#[derive(Default)]
struct WideXids {
    latest: i64,
}

impl WideXids {
    fn narrow(&mut self, xid: i64) -> Result<i32, FramingError> {
        match xid {
            i64::MAX => Ok(i32::MAX),
            ..0 => i32::try_from(xid).map_err(|_| FramingError::Xid(xid)),
            _ => {
                self.latest = xid;
                Ok((xid % (1 << XID_BITS)) as i32)
            }
        }
    }

    fn widen(&self, xid: i32) -> i64 {
        match xid {
            i32::MAX => i64::MAX,
            ..0 => xid.into(),
            _ => self
                .latest
                .wrapping_add((i64::from(xid) - self.latest) << (64 - XID_BITS) >> (64 - XID_BITS)),
        }
    }
}

/// The framing state of one connection.
pub struct Framing {
    version: i32,
    is_compressed: bool,
    wide_xids: Option<WideXids>,
    request: RequestPart,
    response: ResponsePart,
}

impl Framing {
    /// Recognizes a Keeper handshake by its first [`SIGNATURE_BYTES`].
    pub fn detect(first: &[u8]) -> Option<Framing> {
        let mut fields = JuteReader::new(first);
        let (len @ 44..=47, version @ COMPRESSION_VERSION..=TRACING_VERSION) =
            (fields.i32().ok()?, fields.i32().ok()?)
        else {
            return None;
        };
        let request = RequestPart::Handshake {
            connect_bytes: len.min(CONNECT_BYTES) as usize,
        };
        Some(Framing {
            version,
            is_compressed: false,
            wide_xids: None,
            request,
            response: ResponsePart::Handshake,
        })
    }

    /// Each version inserts one more option into the handshake.
    fn option_bytes(&self) -> usize {
        (self.version - COMPRESSION_VERSION) as usize
    }

    /// Returns how many bytes [`Framing::decode`] would process, or `None` if it needs more input.
    pub fn next_step_bytes(&self, input: &[u8]) -> Option<usize> {
        match self.request {
            RequestPart::Handshake { connect_bytes } => {
                Some(4 + connect_bytes + self.option_bytes()).filter(|all| *all <= input.len())
            }
            _ if self.is_compressed => Some(
                Block::first(input)
                    .transpose()?
                    .map_or(0, |block| block.bytes.len().max(block.plain_bytes)),
            ),
            _ => Some(input.len().min(CHUNK_BYTES)).filter(|bytes| *bytes > 0),
        }
    }

    /// Translates the handshake, one block or one chunk. Returns the number of bytes consumed.
    pub fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, FramingError> {
        if self.is_compressed {
            let Some(block) = Block::first(input)? else {
                return Ok(0);
            };
            self.decode_plain(&block.decompress()?, out)?;
            return Ok(block.bytes.len());
        }
        let bytes = self.next_step_bytes(input).unwrap_or(0);
        self.decode_plain(&input[..bytes], out).map(|()| bytes)
    }

    fn decode_plain(&mut self, mut input: &[u8], out: &mut Vec<u8>) -> Result<(), FramingError> {
        let next_header = || RequestPart::Header(Header::default());
        while !input.is_empty() {
            self.request = match &mut self.request {
                RequestPart::Handshake { .. } => {
                    self.decode_handshake(std::mem::take(&mut input), out);
                    next_header()
                }
                RequestPart::Header(header) => {
                    let xid_bytes = if self.wide_xids.is_some() { 8 } else { 4 };
                    let Some((len, xid)) = header.read(&mut input, xid_bytes) else {
                        break;
                    };
                    let left = len
                        .checked_sub(xid_bytes as i32)
                        .filter(|left| *left >= 4)
                        .ok_or(FramingError::Length(len))?;
                    write_i32(out, 4 + left);
                    write_i32(
                        out,
                        self.wide_xids
                            .as_mut()
                            .map_or(Ok(xid as i32), |xids| xids.narrow(xid))?,
                    );
                    RequestPart::Body {
                        left: left as usize,
                    }
                }
                RequestPart::Body { left } => {
                    out.extend_from_slice(take(&mut input, left));
                    match left {
                        1.. => break,
                        0 if self.version == TRACING_VERSION => RequestPart::TraceFlag,
                        0 => next_header(),
                    }
                }
                RequestPart::TraceFlag => match input.split_off_first() {
                    Some(0) => next_header(),
                    Some(1) => RequestPart::Trace {
                        lines_left: TRACE_LINES,
                        bytes: 0,
                    },
                    _ => return Err(FramingError::Trace),
                },
                RequestPart::Trace {
                    bytes: TRACE_BYTES_MAX,
                    ..
                } => return Err(FramingError::Trace),
                RequestPart::Trace { lines_left, bytes } => {
                    match *lines_left - u8::from(input.split_off_first() == Some(&b'\n')) {
                        0 => next_header(),
                        lines_left => RequestPart::Trace {
                            lines_left,
                            bytes: *bytes + 1,
                        },
                    }
                }
            };
        }
        Ok(())
    }

    fn decode_handshake(&mut self, handshake: &[u8], out: &mut Vec<u8>) {
        let (options, fields) = handshake[SIGNATURE_BYTES..].split_at(self.option_bytes());
        let (has_wide_xids, is_compressed) = match *options {
            [] => (false, true),
            [compression] => (true, compression != 0),
            [wide_xids, compression, ..] => (wide_xids != 0, compression != 0),
        };
        self.wide_xids = has_wide_xids.then(WideXids::default);
        self.is_compressed = is_compressed;
        write_i32(out, 4 + fields.len() as i32);
        write_i32(out, 0);
        out.extend_from_slice(fields);
    }

    /// Translates the next bytes of output. The first ones hold the whole handshake response, which
    /// is never compressed.
    ///
    /// A block ends with its frame. ClickHouse waits for the socket after each response, so it
    /// would not notice a second one in the block.
    pub fn encode(&mut self, mut frames: &[u8]) -> Vec<u8> {
        // The shortest frame has 20 bytes, and gains 4 with a wide xid.
        let mut out = Vec::with_capacity(frames.len() + frames.len() / 5);
        let mut block = Vec::new();
        while !frames.is_empty() {
            if self.is_compressed && !matches!(self.response, ResponsePart::Handshake) {
                block.clear();
                self.encode_frame(&mut frames, &mut block);
                for plain in block.chunks(2 * CHUNK_BYTES) {
                    compress(plain, &mut out);
                }
            } else {
                self.encode_frame(&mut frames, &mut out);
            }
        }
        out
    }

    /// Consumes `frames` up to the end of the current frame.
    fn encode_frame(&mut self, frames: &mut &[u8], out: &mut Vec<u8>) {
        let mut left = match &mut self.response {
            ResponsePart::Handshake => {
                let (len, _) = Header::default()
                    .read(frames, 4)
                    .expect("the handshake response is whole");
                write_i32(out, len);
                write_i32(out, self.version);
                len as usize - 4
            }
            ResponsePart::Header(header) => {
                let Some((len, xid)) = header.read(frames, 4) else {
                    return;
                };
                if let Some(xids) = &self.wide_xids {
                    write_i32(out, len + 4);
                    write_i64(out, xids.widen(xid as i32));
                } else {
                    out.extend_from_slice(&header.0);
                }
                len as usize - 4
            }
            ResponsePart::Body { left } => *left,
        };
        out.extend_from_slice(take(frames, &mut left));
        self.response = if left == 0 {
            ResponsePart::Header(Header::default())
        } else {
            ResponsePart::Body { left }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn handshake(options: &[u8]) -> Vec<u8> {
        [
            &[0, 0, 0, 45, 0, 0, 0, 10 + options.len() as u8],
            options,
            &[7; 41],
        ]
        .concat()
    }

    fn frame(xid: &[u8], body: &[u8]) -> Vec<u8> {
        [&((xid.len() + body.len()) as u32).to_be_bytes(), xid, body].concat()
    }

    /// Decodes a stream that arrives `step` bytes at a time.
    fn decode(stream: &[u8], step: usize) -> Result<(Framing, Vec<u8>), FramingError> {
        let mut framing = Framing::detect(stream).unwrap();
        let mut input = Vec::new();
        let mut out = Vec::new();
        for bytes in stream.chunks(step) {
            input.extend(bytes);
            while framing.next_step_bytes(&input).is_some() {
                let used = framing.decode(&input, &mut out)?;
                assert!(input.drain(..used).count() > 0);
            }
        }
        Ok((framing, out))
    }

    fn open(mut sent: &[u8]) -> Vec<Vec<u8>> {
        let blocks = std::iter::from_fn(|| {
            Block::first(sent)
                .unwrap()
                .inspect(|block| sent = &sent[block.bytes.len()..])
        });
        blocks.map(|block| block.decompress().unwrap()).collect()
    }

    #[test]
    fn malformed_requests_are_named() {
        let error = |requests: &[&[u8]]| {
            decode(&[handshake(&[1, 0]), requests.concat()].concat(), 1000)
                .err()
                .unwrap()
        };
        let request = frame(&[0; 8], &[0; 4]);
        assert_eq!(error(&[&frame(&[0; 8], &[])]), FramingError::Length(8));
        assert_eq!(
            error(&[&frame(&i64::MIN.to_be_bytes(), &[0; 4])]),
            FramingError::Xid(i64::MIN)
        );
        assert_eq!(error(&[&request, &[2]]), FramingError::Trace);
        assert_eq!(
            error(&[&request, &[1; TRACE_BYTES_MAX + 2]]),
            FramingError::Trace
        );
    }

    proptest! {
        #[test]
        fn echoed_requests_get_their_xids_back_wherever_the_streams_are_cut(
            bodies in vec(vec(any::<u8>(), 4..60), 8), wraps in 1..9i64, step in 1..99usize, is_compressed: bool,
        ) {
            let xids = [-2, i64::MAX].into_iter().chain((wraps << XID_BITS) - 3..);
            let frames: Vec<_> = xids
                .zip(&bodies)
                .map(|(xid, body)| frame(&xid.to_be_bytes(), body))
                .collect();
            let contexts = [&b"\0"[..], b"\x01id\n7\n\n1\n"].into_iter().cycle();
            let plain: Vec<u8> = frames
                .iter()
                .zip(contexts)
                .flat_map(|(frame, context)| [frame, context].concat())
                .collect();
            let mut stream = handshake(&[1, is_compressed.into()]);
            for part in plain.chunks(step) {
                if is_compressed {
                    compress(part, &mut stream)
                } else {
                    stream.extend(part)
                }
            }

            let (mut framing, decoded) = decode(&stream, step).unwrap();
            let (connect, requests) = decoded.split_at(49);
            prop_assert_eq!(connect, frame(&[0; 4], &[7; 41]));
            prop_assert_eq!(framing.encode(connect), frame(&[0, 0, 0, 12], &[7; 41]));
            let sent: Vec<u8> = requests
                .chunks(step)
                .flat_map(|part| framing.encode(part))
                .collect();
            prop_assert_eq!(
                if is_compressed {
                    open(&sent).concat()
                } else {
                    sent
                },
                frames.concat()
            );
            prop_assert!(
                !is_compressed || open(&framing.encode(requests)) == frames,
                "each frame has its own block"
            );
        }

        #[test]
        fn arbitrary_input_has_one_outcome_however_it_is_cut(
            options in vec(0..2u8, 0..3), input in vec(prop_oneof![4 => Just(0), 2 => 0..20u8, 1 => any::<u8>()], 0..200), step in 1..20usize,
        ) {
            let stream = [handshake(&options), input].concat();
            prop_assert_eq!(
                decode(&stream, step).map(|(_, out)| out),
                decode(&stream, stream.len()).map(|(_, out)| out)
            );
        }
    }
}
