//! Four-letter commands between servers, sent over the peer links. `status` and the console use
//! them to cover the whole ensemble without knowing or reaching the other servers' client ports.
//!
//! ```text
//! length u32 | kind u8 | id u64 | the command and its argument, or the response
//! ```
//! Queries never reach the replication state machine.
//!
//! Two requests get no response. `dupl` tells the receiver the address
//! of a second process with its id. `secr` carries the fingerprints of the sender's peer secrets.

use super::fingerprints::SecretFingerprints;
use crate::running_settings::SETTINGS_QUERY;
use falconer_admin::fourletter;
use falconer_admin::session_scope::SessionScope;
use falconer_wire::limits::PEER_FRAME_BYTES_MAX;
use falconer_zab::frame_kind::FrameKind;
use falconer_zab::message::{Encode, EncodedPeerMessage, FieldWriter};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::mpsc;
use std::time::Duration;

const REQUEST: u8 = FrameKind::StatusQuery as u8;
const RESPONSE: u8 = FrameKind::StatusResponse as u8;
const DUPLICATE: &[u8; 4] = b"dupl";
const SECRETS: &[u8; 4] = b"secr";
const HEADER_BYTES: usize = 9;
/// Limit on the unanswered queries of one link, in each direction.
const IN_FLIGHT_MAX: usize = 64;
/// Maximum wait for the status of peers. Shorter than the default timeout of `falconer status`.
pub(crate) const PEER_STATUS_WAIT: Duration = Duration::from_millis(300);
/// The error of an unanswered query. Clients match this text in the response to `stps`.
const TIMED_OUT: &str = "timed out";

/// The response of a connected peer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerResponse<T> {
    Value(T),
    Failed(String),
}

impl<T> PeerResponse<T> {
    pub(crate) fn has_timed_out(&self) -> bool {
        matches!(self, PeerResponse::Failed(error) if error == TIMED_OUT)
    }
}

/// Returns the values of the peers that have sent one.
pub(crate) fn values_of<T>(
    responses: impl IntoIterator<Item = (u16, PeerResponse<T>)>,
) -> impl Iterator<Item = (u16, T)> {
    responses
        .into_iter()
        .filter_map(|(peer, response)| match response {
            PeerResponse::Value(value) => Some((peer, value)),
            PeerResponse::Failed(_) => None,
        })
}

/// Receives the responses to one query. A later response of a peer replaces an earlier one.
type ResponseSender = mpsc::Sender<(u16, PeerResponse<String>)>;

/// A request to the core that drives the links.
pub(crate) struct PeerQueryMessage(pub(crate) QueryAction);

pub(crate) enum QueryAction {
    /// Send a command to every connected peer.
    Ask {
        command: Vec<u8>,
        to: ResponseSender,
    },
    Respond {
        peer: u16,
        id: u64,
        text: String,
    },
}

/// A peer's command, for the admin thread.
pub(crate) struct IncomingQuery {
    pub peer: u16,
    pub id: u64,
    pub word: [u8; 4],
    pub argument: Box<[u8]>,
}

/// The unanswered queries of one link.
pub(crate) struct LinkQueries {
    peer: u16,
    sent: VecDeque<(u64, ResponseSender)>,
    received: usize,
    /// The fingerprints that were last sent, and last received.
    own_secrets: Option<SecretFingerprints>,
    peer_secrets: Option<SecretFingerprints>,
}

impl LinkQueries {
    pub(crate) fn new(peer: u16) -> LinkQueries {
        LinkQueries {
            peer,
            sent: VecDeque::new(),
            received: 0,
            own_secrets: None,
            peer_secrets: None,
        }
    }

    /// Whether a frame, without its length prefix, belongs to a query.
    pub(crate) fn is_query(fields: &[u8]) -> bool {
        matches!(fields.first(), Some(&(REQUEST | RESPONSE)))
    }

    /// Returns the request to send. `id` must not have been used with this peer before, on any
    /// link.
    pub(crate) fn ask(
        &mut self,
        id: u64,
        command: &[u8],
        to: &ResponseSender,
    ) -> Option<EncodedPeerMessage> {
        let until_answered = PeerResponse::Failed(TIMED_OUT.into());
        to.send((self.peer, until_answered)).ok()?;
        if self.sent.len() == IN_FLIGHT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((id, to.clone()));
        Some(encode(FrameKind::StatusQuery, id, command))
    }

    /// Returns the notice that a second process with the peer's id is at `address`.
    pub(crate) fn duplicate_notice(address: IpAddr) -> EncodedPeerMessage {
        let address = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        encode(
            FrameKind::StatusQuery,
            0,
            &[&DUPLICATE[..], &address.octets()].concat(),
        )
    }

    /// Returns the notice of this server's secrets, unless the peer already has it.
    pub(crate) fn secrets_notice(&mut self, own: SecretFingerprints) -> Option<EncodedPeerMessage> {
        let has_changed = self.own_secrets.replace(own) != Some(own);
        has_changed.then(|| {
            encode(
                FrameKind::StatusQuery,
                0,
                &[SECRETS, own.as_bytes()].concat(),
            )
        })
    }

    pub(crate) fn has_other_secret(&self) -> bool {
        self.own_secrets
            .zip(self.peer_secrets)
            .is_some_and(|(own, peer)| !own.overlaps(&peer))
    }

    /// Returns the address in a frame from [`LinkQueries::duplicate_notice`].
    pub(crate) fn duplicate_in(fields: &[u8]) -> Option<IpAddr> {
        let ([REQUEST, ..], body) = fields.split_first_chunk::<HEADER_BYTES>()? else {
            return None;
        };
        Some(
            Ipv6Addr::from(<[u8; 16]>::try_from(body.strip_prefix(DUPLICATE)?).ok()?)
                .to_canonical(),
        )
    }

    /// Returns the response to send for an [`IncomingQuery`].
    pub(crate) fn respond(&mut self, id: u64, text: &str) -> Option<EncodedPeerMessage> {
        self.received = self.received.checked_sub(1)?;
        Some(encode(
            FrameKind::StatusResponse,
            id,
            if HEADER_BYTES + text.len() <= PEER_FRAME_BYTES_MAX {
                text
            } else {
                "the response is too large"
            }
            .as_bytes(),
        ))
    }

    /// Handles a frame for which [`LinkQueries::is_query`] is true. Malformed and excess frames are
    /// dropped, and their queries time out.
    pub(crate) fn on_frame(&mut self, fields: &[u8]) -> Option<IncomingQuery> {
        let (&[kind, id @ ..], body) = fields.split_first_chunk::<HEADER_BYTES>()?;
        let id = u64::from_le_bytes(id);
        if kind == RESPONSE {
            let (_, to) = self
                .sent
                .remove(self.sent.iter().position(|(sent, _)| *sent == id)?)?;
            // The requester may have timed out.
            let _ = to.send((
                self.peer,
                PeerResponse::Value(String::from_utf8_lossy(body).into_owned()),
            ));
            return None;
        }
        let (&word, argument) = body.split_first_chunk()?;
        if word == *SECRETS {
            self.peer_secrets = SecretFingerprints::decode(argument);
            return None;
        }
        let is_valid = fourletter::argument_bytes(word, argument) == Some(argument.len())
            || word == SETTINGS_QUERY
            || (word == fourletter::SESSIONS && argument == SessionScope::All.argument());
        (is_valid && self.received < IN_FLIGHT_MAX).then(|| {
            self.received += 1;
            IncomingQuery {
                peer: self.peer,
                id,
                word,
                argument: argument.into(),
            }
        })
    }
}

/// A query or its response.
struct QueryFrame<'a> {
    kind: FrameKind,
    id: u64,
    body: &'a [u8],
}

impl Encode for QueryFrame<'_> {
    fn write(&self, w: &mut FieldWriter<'_>) {
        w.kind(self.kind);
        w.u64(self.id);
        w.rest(self.body);
    }

    fn payload_bytes(&self) -> usize {
        self.body.len()
    }
}

fn encode(kind: FrameKind, id: u64, body: &[u8]) -> EncodedPeerMessage {
    EncodedPeerMessage::new(&QueryFrame { kind, id, body })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers of other releases are peers.
    #[test]
    fn queries_keep_their_bytes() {
        let query = encode(FrameKind::StatusQuery, 7, b"stts");
        assert_eq!(query.to_frame(), b"\x0d\0\0\0\x16\x07\0\0\0\0\0\0\0stts");
        let response = encode(FrameKind::StatusResponse, 7, b"{}");
        assert_eq!(response.to_frame(), b"\x0b\0\0\0\x17\x07\0\0\0\0\0\0\0{}");
    }

    #[test]
    fn a_query_times_out_until_its_response_arrives() {
        let mut at_one = LinkQueries::new(2);
        let mut at_two = LinkQueries::new(1);
        let (to, responses) = mpsc::channel();
        let request = at_one.ask(7, b"stts", &to).unwrap();
        let query = at_two.on_frame(&request.head[4..]).unwrap();
        assert_eq!((query.peer, &query.word), (1, b"stts"));
        assert!(
            at_one
                .on_frame(&at_two.respond(query.id, "{}").unwrap().head[4..])
                .is_none()
        );
        let expected = [
            (2, PeerResponse::Failed("timed out".into())),
            (2, PeerResponse::Value("{}".into())),
        ];
        assert_eq!(responses.try_iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn secrets_differ_only_once_a_rotation_has_dropped_the_common_one() {
        let mut rotating = LinkQueries::new(2);
        let mut missed = LinkQueries::new(1);
        missed.secrets_notice(SecretFingerprints::of(b"old", None));
        for (old, differs) in [(Some(&b"old"[..]), false), (None, true)] {
            let secrets = SecretFingerprints::of(b"new", old);
            missed.on_frame(&rotating.secrets_notice(secrets).unwrap().head[4..]);
            assert_eq!(missed.has_other_secret(), differs);
            assert!(rotating.secrets_notice(secrets).is_none());
        }
    }

    #[test]
    fn malformed_and_excess_requests_are_dropped() {
        let mut link = LinkQueries::new(2);
        for bad in [&b""[..], b"nope", b"sttsx", b"wnod\0"] {
            assert!(
                link.on_frame(&encode(FrameKind::StatusQuery, 1, bad).head[4..])
                    .is_none(),
                "{bad:?}"
            );
        }
        assert_eq!(
            (0..1000)
                .filter_map(
                    |id| link.on_frame(&encode(FrameKind::StatusQuery, id, b"stts").head[4..])
                )
                .count(),
            IN_FLIGHT_MAX
        );
    }
}
