//! The link frames of a digest comparison. They are sent only to peers that advertise
//! `version::LINK_EXTENSIONS`.
//!
//! ```text
//! query   length u32 | 30 u8 | round u64 | zxid u64 | chain u128
//! reply   length u32 | 31 u8 | round u64 | 0 u8: abstains, 1 u8: holds the log, 2 u8 and digest u128: holds the log, with this digest
//! ```

use crate::zab::message::EncodedPeerMessage;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

const QUERY: u8 = 30;
const REPLY: u8 = 31;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DigestMessage {
    Query { round: u64, position: LogPosition },
    Reply { round: u64, reply: DigestReply },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DigestReply {
    /// The sender is not admitted, is stopping or is corrupt itself.
    Abstains,
    /// The sender serves, and has committed and durably logged everything up to the zxid. Has its
    /// digest at the position, if it knows it.
    Holds(Option<u128>),
}

/// Whether a frame, without its length prefix, belongs to a digest comparison.
pub fn is_digest_frame(fields: &[u8]) -> bool {
    matches!(fields.first(), Some(&(QUERY | REPLY)))
}

impl DigestMessage {
    pub(crate) fn encode(self) -> EncodedPeerMessage {
        let (kind, round, body) = match self {
            DigestMessage::Query { round, position } => (
                QUERY,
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
            } => (REPLY, round, vec![0]),
            DigestMessage::Reply {
                round,
                reply: DigestReply::Holds(None),
            } => (REPLY, round, vec![1]),
            DigestMessage::Reply {
                round,
                reply: DigestReply::Holds(Some(digest)),
            } => (REPLY, round, [&[2][..], &digest.to_le_bytes()].concat()),
        };
        EncodedPeerMessage::extension(kind, &[&round.to_le_bytes(), &body])
    }

    /// Decodes a frame without its length prefix. Returns `None` if it is malformed.
    pub(crate) fn decode(fields: &[u8]) -> Option<DigestMessage> {
        let (&[kind, round @ ..], body) = fields.split_first_chunk::<9>()?;
        let (round, wide) = (u64::from_le_bytes(round), |bytes: &[u8]| {
            bytes.try_into().ok().map(u128::from_le_bytes)
        });
        let reply = match (kind, body) {
            (QUERY, _) => {
                let (zxid, chain) = body.split_first_chunk::<8>()?;
                let position = LogPosition {
                    zxid: Zxid(u64::from_le_bytes(*zxid)),
                    chain: wide(chain)?,
                };
                return Some(DigestMessage::Query { round, position });
            }
            (REPLY, [0]) => DigestReply::Abstains,
            (REPLY, [1]) => DigestReply::Holds(None),
            (REPLY, [2, digest @ ..]) => DigestReply::Holds(Some(wide(digest)?)),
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
            assert_eq!(
                (
                    u32::from_le_bytes(*length) as usize,
                    DigestMessage::decode(fields)
                ),
                (fields.len(), Some(message))
            );
            assert!(
                is_digest_frame(fields)
                    && (0..fields.len()).all(|end| DigestMessage::decode(&fields[..end]).is_none())
            );
            assert_eq!(DigestMessage::decode(&[fields, &[0]].concat()), None);
        }
    }
}
