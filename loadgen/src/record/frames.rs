//! Splits both directions of a connection into ZooKeeper's frames, whichever framing its handshake
//! selects.

use falconer_client::REPLY_BYTES_MAX;
use falconer_wire::jute::Malformed;
use falconer_wire::keeper_framing::{Framing, FramingError, ResponseDecoder, SIGNATURE_BYTES};

const HANDSHAKE_BYTES_MAX: u32 = 1024;
const TLS_HANDSHAKE: u8 = 0x16;

/// The reason why the rest of a connection cannot be recorded.
#[derive(Debug, thiserror::Error)]
pub(super) enum Undecodable {
    #[error("it uses TLS")]
    Tls,
    #[error("it does not begin with a known handshake")]
    Handshake,
    #[error("it violates ClickHouse Keeper's framing")]
    Framing(#[from] FramingError),
    #[error("it has a malformed frame")]
    Frame(#[from] Malformed),
}

#[derive(Default)]
enum Protocol {
    /// The first bytes have not arrived.
    #[default]
    Unknown,
    FourLetterWord,
    ZooKeeper,
    /// The decoder exists from the first response on.
    Keeper(Box<Framing>, Option<ResponseDecoder>),
}

impl Protocol {
    fn detect(first: &[u8]) -> Result<Protocol, Undecodable> {
        if first.first() == Some(&TLS_HANDSHAKE) {
            return Err(Undecodable::Tls);
        }
        let Some(length) = first.first_chunk::<4>() else {
            return Ok(Protocol::Unknown);
        };
        if length.iter().all(u8::is_ascii_lowercase) {
            return Ok(Protocol::FourLetterWord);
        }
        if u32::from_be_bytes(*length) > HANDSHAKE_BYTES_MAX {
            return Err(Undecodable::Handshake);
        }
        if first.len() < SIGNATURE_BYTES {
            return Ok(Protocol::Unknown);
        }
        Ok(match Framing::detect(first) {
            Some(framing) => Protocol::Keeper(Box::new(framing), None),
            None => Protocol::ZooKeeper,
        })
    }
}

/// The bytes of one direction that do not form a frame yet.
#[derive(Default)]
struct Stream {
    received: Vec<u8>,
    /// What has been translated from Keeper's framing.
    translated: Vec<u8>,
}

impl Stream {
    /// `step` translates some input, and returns how much that was.
    fn translate(
        &mut self,
        mut step: impl FnMut(&[u8], &mut Vec<u8>) -> Result<usize, FramingError>,
    ) -> Result<Vec<Vec<u8>>, Undecodable> {
        let mut used = 0;
        while let count @ 1.. = step(&self.received[used..], &mut self.translated)? {
            used += count;
        }
        self.received.drain(..used);
        take_frames(&mut self.translated)
    }
}

/// Removes the complete frames, and returns them without their lengths.
fn take_frames(bytes: &mut Vec<u8>) -> Result<Vec<Vec<u8>>, Undecodable> {
    let mut frames = Vec::new();
    let mut rest = &bytes[..];
    while let Some((length, body)) = rest.split_first_chunk() {
        let length = u32::from_be_bytes(*length) as usize;
        if length > REPLY_BYTES_MAX {
            return Err(Malformed.into());
        }
        let Some(frame) = body.get(..length) else {
            break;
        };
        frames.push(frame.to_vec());
        rest = &body[length..];
    }
    // A new buffer, so that an idle connection does not keep the memory of its largest frame.
    if !frames.is_empty() {
        *bytes = rest.to_vec();
    }
    Ok(frames)
}

#[derive(Default)]
pub(super) struct Frames {
    protocol: Protocol,
    requests: Stream,
    responses: Stream,
}

impl Frames {
    pub(super) fn requests(&mut self, bytes: &[u8]) -> Result<Vec<Vec<u8>>, Undecodable> {
        if matches!(self.protocol, Protocol::FourLetterWord) {
            return Ok(Vec::new());
        }
        let stream = &mut self.requests;
        stream.received.extend_from_slice(bytes);
        if matches!(self.protocol, Protocol::Unknown) {
            self.protocol = Protocol::detect(&stream.received)?;
        }
        match &mut self.protocol {
            Protocol::Unknown | Protocol::FourLetterWord => Ok(Vec::new()),
            Protocol::ZooKeeper => take_frames(&mut stream.received),
            Protocol::Keeper(framing, _) => {
                stream.translate(|input, out| framing.decode(input, out))
            }
        }
    }

    pub(super) fn responses(&mut self, bytes: &[u8]) -> Result<Vec<Vec<u8>>, Undecodable> {
        let stream = &mut self.responses;
        match &mut self.protocol {
            Protocol::Unknown => Err(Undecodable::Handshake),
            Protocol::FourLetterWord => Ok(Vec::new()),
            Protocol::ZooKeeper => {
                stream.received.extend_from_slice(bytes);
                take_frames(&mut stream.received)
            }
            Protocol::Keeper(framing, decoder) => {
                let decoder = decoder.get_or_insert_with(|| ResponseDecoder::new(framing));
                stream.received.extend_from_slice(bytes);
                stream.translate(|input, out| decoder.decode(input, out))
            }
        }
    }
}
