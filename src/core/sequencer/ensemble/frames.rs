//! Every frame that a link delivers from another server: its type, its decoder and its handler.
//! `zab::protocol::frame_kind` numbers the kinds.

use super::memory::MemoryLimits;
use super::replication::bad_peer;
use super::server_lists::ListAnnouncement;
use crate::integrity::DigestMessage;
use crate::sequencer::Sequencer;
use crate::sequencer::context::Now;
use crate::sequencer::routing::withdrawal::Withdrawal;
use crate::sequencer::session::lease::LeaseRequest;
use falconer_tree::TreeView;
use falconer_wire::raw_batch::RawBatch;
use falconer_zab::frame_kind::FrameKind;
use falconer_zab::message::{PeerDecodeError, ZabMessage};
use falconer_zab::priority::PriorityAnnouncement;

/// One decoded frame.
#[derive(PartialEq, Debug)]
pub enum PeerMessage<'a> {
    /// Elections, replication and forwarded requests.
    Zab(ZabMessage<'a>),
    ServerList(ListAnnouncement),
    MemoryLimits(MemoryLimits),
    /// The pipeline handles this one, because it owns the tree.
    Digest(DigestMessage),
    /// The sender is handling a large request.
    LargeRequest,
    LeaderPriority(PriorityAnnouncement),
    LeaseRequest(LeaseRequest),
    LeaseGrant(LeaseRequest),
    Withdraw(Withdrawal),
    Withdrawn(Withdrawal),
}

impl<'a> PeerMessage<'a> {
    /// Decodes a frame without its length prefix. A batch in the frame arrives in a separate
    /// buffer.
    pub fn decode(frame: &'a [u8], batch: Option<RawBatch>) -> Result<Self, PeerDecodeError> {
        if let Some(batch) = batch {
            return ZabMessage::with_batch(frame, batch).map(PeerMessage::Zab);
        }
        let (&byte, fields) = frame.split_first().ok_or(PeerDecodeError::Shape)?;
        match FrameKind::of(byte).ok_or(PeerDecodeError::Kind(byte))? {
            FrameKind::ServerList => ListAnnouncement::decode(fields).map(PeerMessage::ServerList),
            FrameKind::MemoryLimits => MemoryLimits::decode(fields).map(PeerMessage::MemoryLimits),
            kind @ (FrameKind::DigestQuery | FrameKind::DigestReply) => {
                DigestMessage::decode(kind, fields)
                    .map(PeerMessage::Digest)
                    .ok_or(PeerDecodeError::Shape)
            }
            FrameKind::LargeRequest if fields.is_empty() => Ok(PeerMessage::LargeRequest),
            FrameKind::LeaderPriority => {
                PriorityAnnouncement::decode(fields).map(PeerMessage::LeaderPriority)
            }
            FrameKind::LeaseRequest => LeaseRequest::decode(fields).map(PeerMessage::LeaseRequest),
            FrameKind::LeaseGrant => LeaseRequest::decode(fields).map(PeerMessage::LeaseGrant),
            FrameKind::Withdraw => Withdrawal::decode(fields).map(PeerMessage::Withdraw),
            FrameKind::Withdrawn => Withdrawal::decode(fields).map(PeerMessage::Withdrawn),
            _ => ZabMessage::decode(frame).map(PeerMessage::Zab),
        }
    }
}

impl Sequencer {
    /// Handles the result of decoding a frame from `peer`. Returns `None` if the connection must be
    /// closed.
    pub(crate) fn on_frame(
        &mut self,
        peer: u16,
        decoded: Result<PeerMessage<'_>, PeerDecodeError>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) -> Option<()> {
        let frame = match decoded {
            Ok(frame) => frame,
            Err(error) => return bad_peer(peer, &error),
        };
        match frame {
            PeerMessage::Zab(message) => {
                if let ZabMessage::PreVote { .. } | ZabMessage::PreVoteReply { granted: true, .. } =
                    message
                {
                    self.on_leaderless_peer(peer, now_ms);
                }
                if let Some(message) = self.cx.zab.receive(peer, message, now_ms) {
                    let now = Now {
                        state,
                        ms: now_ms,
                        wall_ms,
                    };
                    self.peer_message(peer, &message, now)?;
                }
                self.drain_zab_effects(now_ms);
            }
            PeerMessage::ServerList(list) => self.cx.lists.on_announcement(peer, list),
            PeerMessage::MemoryLimits(limits) => self.cx.memory.on_announcement(peer, limits),
            PeerMessage::Digest(_) => return bad_peer(peer, &"a digest needs a pipeline"),
            PeerMessage::LargeRequest => self.cx.zab.on_large_request(now_ms),
            PeerMessage::LeaderPriority(priority) => self.cx.zab.on_priority(peer, priority),
            PeerMessage::LeaseRequest(request) => self.on_lease_request(peer, request, now_ms),
            PeerMessage::LeaseGrant(grant) => self.on_lease_grant(grant),
            PeerMessage::Withdraw(request) => self.on_withdraw(peer, request),
            PeerMessage::Withdrawn(confirmation) => self.on_withdrawn(peer, confirmation),
        }
        Some(())
    }

    /// Decodes and handles one frame from `peer`, without its length prefix. A batch in the frame
    /// arrives in a separate buffer. Returns `None` if the connection must be closed.
    pub fn peer_frame(
        &mut self,
        peer: u16,
        fields: &[u8],
        batch: Option<RawBatch>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) -> Option<()> {
        self.on_frame(
            peer,
            PeerMessage::decode(fields, batch),
            state,
            now_ms,
            wall_ms,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are those of docs/internals/peer-protocol.md.
    #[test]
    fn frames_keep_their_kinds() {
        let decode = |kind: u8, fields: &[u8]| {
            let frame = [&[kind], fields].concat();
            PeerMessage::decode(&frame, None).map(|frame| format!("{frame:?}"))
        };
        let frames: [(u8, &[u8], &str); 11] = [
            (15, &[0; 4], "Zab(Admitted"),
            (21, b"\x01server.1=a:1:2\0", "ServerList"),
            (29, &[0; 16], "MemoryLimits"),
            (30, &[0; 32], "Digest(Query"),
            (31, &[0; 9], "Digest(Reply"),
            (41, &[], "LargeRequest"),
            (43, &[0; 5], "LeaderPriority"),
            (44, &[0; 16], "LeaseRequest"),
            (45, &[0; 16], "LeaseGrant"),
            (46, &[0; 16], "Withdraw("),
            (47, &[0; 16], "Withdrawn("),
        ];
        for (kind, fields, name) in frames {
            assert!(decode(kind, fields).unwrap().starts_with(name), "{kind}");
            assert!(decode(kind, &[fields, &[0xff]].concat()).is_err(), "{kind}");
        }
        for kind in [0, 22, 23, 24, 40, 42, 255] {
            assert_eq!(decode(kind, &[]), Err(PeerDecodeError::Kind(kind)));
        }
    }
}
