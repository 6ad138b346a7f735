//! The link frames with which servers compare the digests of their trees.
//!
//! ```text
//! query   length u32 | 30 u8 | round u64 | zxid u64 | chain u128
//! reply   length u32 | 31 u8 | round u64 | 0 u8: abstains, 1 u8: holds the log, 2 u8 and digest u128: holds the log, with this digest
//! ```

use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use falconer_zab::frame_kind::FrameKind;
use falconer_zab::message::EncodedPeerMessage;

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

impl DigestMessage {
    pub(crate) fn encode(self) -> EncodedPeerMessage {
        let (kind, round, body) = match self {
            DigestMessage::Query { round, position } => (
                FrameKind::DigestQuery,
                round,
                [
                    &position.zxid.0.to_le_bytes()[..],
                    &position.chain.to_le_bytes(),
                ]
                .concat(),
            ),
            DigestMessage::Reply {
                round,
                reply: DigestReply::Abstains,
            } => (FrameKind::DigestReply, round, vec![0]),
            DigestMessage::Reply {
                round,
                reply: DigestReply::Holds(None),
            } => (FrameKind::DigestReply, round, vec![1]),
            DigestMessage::Reply {
                round,
                reply: DigestReply::Holds(Some(digest)),
            } => (
                FrameKind::DigestReply,
                round,
                [&[2][..], &digest.to_le_bytes()].concat(),
            ),
        };
        EncodedPeerMessage::extension(kind, &[&round.to_le_bytes(), &body])
    }

    /// Decodes the fields that follow the kind. Returns `None` if they are malformed.
    pub(crate) fn decode(kind: FrameKind, fields: &[u8]) -> Option<DigestMessage> {
        let (round, body) = fields.split_first_chunk()?;
        let round = u64::from_le_bytes(*round);
        let wide = |bytes: &[u8]| bytes.try_into().ok().map(u128::from_le_bytes);
        let reply = match (kind, body) {
            (FrameKind::DigestQuery, _) => {
                let (zxid, chain) = body.split_first_chunk::<8>()?;
                let position = LogPosition {
                    zxid: Zxid(u64::from_le_bytes(*zxid)),
                    chain: wide(chain)?,
                };
                return Some(DigestMessage::Query { round, position });
            }
            (FrameKind::DigestReply, [0]) => DigestReply::Abstains,
            (FrameKind::DigestReply, [1]) => DigestReply::Holds(None),
            (FrameKind::DigestReply, [2, digest @ ..]) => DigestReply::Holds(Some(wide(digest)?)),
            _ => return None,
        };
        Some(DigestMessage::Reply { round, reply })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_messages_decode() {
        let replies = [
            DigestReply::Abstains,
            DigestReply::Holds(None),
            DigestReply::Holds(Some(u128::MAX - 5)),
        ];
        let query = DigestMessage::Query {
            round: 3,
            position: LogPosition {
                zxid: Zxid::new(2, 9),
                chain: 1 << 100,
            },
        };
        for message in replies
            .map(|reply| DigestMessage::Reply { round: 4, reply })
            .into_iter()
            .chain([query])
        {
            let frame = message.encode().to_frame();
            let (length, fields) = frame.split_first_chunk().unwrap();
            assert_eq!(u32::from_le_bytes(*length) as usize, fields.len());
            let (kind, fields) = fields.split_first().unwrap();
            let decode =
                |fields: &[u8]| DigestMessage::decode(FrameKind::of(*kind).unwrap(), fields);
            assert_eq!(decode(fields), Some(message));
            assert!((0..fields.len()).all(|end| decode(&fields[..end]).is_none()));
            assert_eq!(decode(&[fields, &[0]].concat()), None);
        }
    }
}
