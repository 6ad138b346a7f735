//! The link frames with which servers compare the digests of their trees.

use falconer_wire::batch::LogPosition;
use falconer_zab::frame_kind::FrameKind;
use falconer_zab::message::{Decode, Encode, FieldReader, FieldWriter, PeerDecodeError};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DigestMessage {
    Query { round: u64, position: LogPosition },
    Reply { round: u64, reply: DigestReply },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DigestReply {
    /// The sender is not admitted, is stopping or is corrupt itself.
    Abstains,
    /// The sender serves, and has committed and durably logged everything up to the zxid. Has its
    /// digest at the position, if it knows it.
    Holds(Option<u128>),
}

impl Encode for DigestMessage {
    fn write(&self, w: &mut FieldWriter<'_>) {
        match *self {
            DigestMessage::Query { round, position } => {
                w.kind(FrameKind::DigestQuery);
                w.u64(round);
                w.position(position);
            }
            DigestMessage::Reply { round, reply } => {
                w.kind(FrameKind::DigestReply);
                w.u64(round);
                match reply {
                    DigestReply::Abstains => w.u8(0),
                    DigestReply::Holds(None) => w.u8(1),
                    DigestReply::Holds(Some(digest)) => {
                        w.u8(2);
                        w.u128(digest);
                    }
                }
            }
        }
    }
}

impl Decode<'_> for DigestMessage {
    fn read(kind: FrameKind, r: &mut FieldReader<'_>) -> Result<Self, PeerDecodeError> {
        Ok(match kind {
            FrameKind::DigestQuery => DigestMessage::Query {
                round: r.u64()?,
                position: r.position()?,
            },
            FrameKind::DigestReply => DigestMessage::Reply {
                round: r.u64()?,
                reply: match r.u8()? {
                    0 => DigestReply::Abstains,
                    1 => DigestReply::Holds(None),
                    2 => DigestReply::Holds(Some(r.u128()?)),
                    _ => return Err(PeerDecodeError::Shape),
                },
            },
            kind => return Err(PeerDecodeError::Kind(kind as u8)),
        })
    }
}
