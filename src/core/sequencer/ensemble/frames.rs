//! Passes each frame that a link delivers from another server to its owner.
//! `zab::protocol::frame_kind` numbers the kinds, and names their owners.

use super::message::SequencerMessage;
use super::replication::bad_peer;
use crate::handoff::long_record::LongRecord;
use crate::integrity::DigestMessage;
use crate::sequencer::Sequencer;
use crate::sequencer::context::Now;
use crate::sequencer::outbox::ShardResponse;
use falconer_tree::TreeView;
use falconer_wire::raw_batch::RawBatch;
use falconer_zab::frame_kind::{FrameKind, Owner};
use falconer_zab::message::{Decode, Encode, FieldWriter, PeerDecodeError, ZabMessage};

/// One decoded frame.
#[derive(PartialEq, Debug)]
pub enum PeerMessage<'a> {
    /// Elections and replication.
    Zab(ZabMessage<'a>),
    /// Forwarded requests, sessions, leases and limits.
    Sequencer(SequencerMessage<'a>),
    /// The pipeline handles this one, because it owns the tree.
    Digest(DigestMessage),
}

impl<'a> PeerMessage<'a> {
    /// Decodes a frame without its length prefix. A batch in the frame arrives in a separate
    /// buffer.
    pub fn decode(frame: &'a [u8], batch: Option<RawBatch>) -> Result<Self, PeerDecodeError> {
        if let Some(batch) = batch {
            return ZabMessage::with_batch(frame, batch).map(PeerMessage::Zab);
        }
        let &byte = frame.first().ok_or(PeerDecodeError::Shape)?;
        match FrameKind::of(byte).map(FrameKind::owner) {
            Some(Owner::Zab) => ZabMessage::decode(frame).map(PeerMessage::Zab),
            Some(Owner::Sequencer) => SequencerMessage::decode(frame).map(PeerMessage::Sequencer),
            Some(Owner::Pipeline) => DigestMessage::decode(frame).map(PeerMessage::Digest),
            Some(Owner::Link) | None => Err(PeerDecodeError::Kind(byte)),
        }
    }
}

impl Encode for PeerMessage<'_> {
    fn write(&self, w: &mut FieldWriter<'_>) {
        match self {
            PeerMessage::Zab(message) => message.write(w),
            PeerMessage::Sequencer(message) => message.write(w),
            PeerMessage::Digest(message) => message.write(w),
        }
    }
}

impl Sequencer {
    /// Handles the result of decoding a frame from `peer`. Returns `None` if the connection must be
    /// closed. A long frame comes with its `buffer`.
    pub(crate) fn on_frame(
        &mut self,
        peer: u16,
        decoded: Result<PeerMessage<'_>, PeerDecodeError>,
        buffer: Option<&LongRecord>,
        state: &TreeView,
        now_ms: u64,
        wall_ms: i64,
    ) -> Option<()> {
        match decoded {
            Ok(PeerMessage::Zab(message)) => {
                self.on_zab_message(peer, message, now_ms);
                Some(())
            }
            Ok(PeerMessage::Sequencer(message)) => {
                let now = Now {
                    state,
                    ms: now_ms,
                    wall_ms,
                };
                self.on_sequencer_message(peer, message, buffer, now)
            }
            Ok(PeerMessage::Digest(_)) => bad_peer(peer, &"a digest needs a pipeline"),
            Err(error) => bad_peer(peer, &error),
        }
    }

    fn on_zab_message(&mut self, peer: u16, message: ZabMessage<'_>, now_ms: u64) {
        match message {
            // An announcement commits nothing and changes no role, so its effects can wait.
            ZabMessage::LargeRequest | ZabMessage::LeaderPriority(_) => {
                return self.cx.zab.receive(peer, message, now_ms);
            }
            ZabMessage::PreVote { .. } | ZabMessage::PreVoteReply { granted: true, .. } => {
                self.on_leaderless_peer(peer, now_ms);
            }
            _ => {}
        }
        self.cx.zab.receive(peer, message, now_ms);
        self.drain_zab_effects(now_ms);
    }

    /// Returns `None` if the connection must be closed.
    fn on_sequencer_message(
        &mut self,
        peer: u16,
        message: SequencerMessage<'_>,
        buffer: Option<&LongRecord>,
        now: Now<'_>,
    ) -> Option<()> {
        match message {
            SequencerMessage::Forward {
                epoch,
                boot,
                shard,
                submit,
            } => {
                if self.cx.zab.accept_forward(peer, epoch, now.ms) {
                    self.on_forward(peer, boot, shard, submit, buffer, now)?;
                }
                self.drain_zab_effects(now.ms);
            }
            SequencerMessage::Response {
                boot,
                shard,
                conn,
                sequence,
                after,
                code,
                ..
            } => {
                if self.cx.zab.accept_response(peer, now.ms) {
                    let what = code.into();
                    self.on_response(
                        boot,
                        ShardResponse {
                            shard,
                            conn,
                            sequence,
                            after,
                            what,
                        },
                    );
                }
                self.drain_zab_effects(now.ms);
            }
            SequencerMessage::Touch {
                epoch,
                round,
                sessions,
            } => {
                if self.cx.zab.accept_touch(peer, epoch, now.ms) {
                    self.on_activity_report(peer, round, &sessions, now.ms);
                }
                self.drain_zab_effects(now.ms);
            }
            SequencerMessage::ServerList(list) => self.cx.lists.on_announcement(peer, *list),
            SequencerMessage::MemoryLimits(limits) => self.cx.memory.on_announcement(peer, limits),
            SequencerMessage::LeaseRequest(request) => self.on_lease_request(peer, request, now.ms),
            SequencerMessage::LeaseGrant(grant) => self.on_lease_grant(grant),
            SequencerMessage::Withdraw(request) => self.on_withdraw(peer, request),
            SequencerMessage::Withdrawn(confirmation) => self.on_withdrawn(peer, confirmation),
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
            None,
            state,
            now_ms,
            wall_ms,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handoff::lease::LeaseStart;
    use crate::integrity::DigestReply;
    use crate::sequencer::ForwardResponseCode;
    use crate::sequencer::ensemble::memory::MemoryLimits;
    use crate::sequencer::ensemble::server_lists::ListAnnouncement;
    use crate::sequencer::routing::withdrawal::Withdrawal;
    use crate::sequencer::session::lease::LeaseRequest;
    use falconer_wire::batch::LogPosition;
    use falconer_wire::code::Code;
    use falconer_wire::members::Members;
    use falconer_wire::zxid::Zxid;
    use falconer_zab::message::EncodedPeerMessage;

    /// Returns a message of each kind that `zab` does not own, with its frame.
    fn samples() -> impl Iterator<Item = (PeerMessage<'static>, Vec<u8>)> {
        let answer = |code| SequencerMessage::Response {
            epoch: 5,
            boot: 9,
            shard: 1,
            conn: 2,
            sequence: 3,
            after: Zxid(4),
            code,
        };
        let list = |text| Members::parse(text).unwrap();
        let edited = ListAnnouncement {
            configured: list("server.1=a:1:2\nserver.2=b:1:2"),
            is_authoritative: true,
            started_with_data: false,
            membership: Some(list("server.1=a:1:2")),
        };
        let first = ListAnnouncement {
            configured: list("server.1=a:1:2"),
            is_authoritative: false,
            started_with_data: true,
            membership: None,
        };
        let limits = MemoryLimits {
            tree_bytes: 3 << 20,
            peak_bytes: usize::MAX,
        };
        let lease = LeaseRequest {
            start: LeaseStart(1 << 40),
            boot: 2,
            epoch: 5,
        };
        let withdrawal = Withdrawal {
            boot: 2,
            attempt: 3,
            last: Zxid::new(5, 7),
        };
        let position = LogPosition {
            zxid: Zxid::new(2, 9),
            chain: 1 << 100,
        };
        let reply = |reply| DigestMessage::Reply { round: 4, reply };
        let own = [
            SequencerMessage::Touch {
                epoch: 5,
                round: 4,
                sessions: vec![-1, 1 << 57],
            },
            SequencerMessage::Forward {
                epoch: 5,
                boot: 2,
                shard: 1,
                submit: b"raw",
            },
            answer(ForwardResponseCode::Refused(Code::SYSTEM_ERROR)),
            answer(ForwardResponseCode::Drop),
            answer(ForwardResponseCode::Synced),
            SequencerMessage::ServerList(Box::new(edited)),
            SequencerMessage::ServerList(Box::new(first)),
            SequencerMessage::MemoryLimits(limits),
            SequencerMessage::LeaseRequest(lease),
            SequencerMessage::LeaseGrant(lease),
            SequencerMessage::Withdraw(withdrawal),
            SequencerMessage::Withdrawn(withdrawal),
        ];
        let digests = [
            DigestMessage::Query { round: 3, position },
            reply(DigestReply::Abstains),
            reply(DigestReply::Holds(None)),
            reply(DigestReply::Holds(Some(u128::MAX - 5))),
        ];
        let messages = own
            .map(PeerMessage::Sequencer)
            .into_iter()
            .chain(digests.map(PeerMessage::Digest));
        messages.map(|message| {
            let frame = EncodedPeerMessage::new(&message).to_frame();
            (message, frame)
        })
    }

    /// Servers of other releases are peers, so a line of `frames.txt` never changes.
    #[test]
    fn messages_keep_their_bytes() {
        let pinned: Vec<_> = include_str!("frames.txt").lines().collect();
        let line = |(_, frame): (_, Vec<u8>)| {
            let hex: String = frame.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{:?} {hex}", FrameKind::of(frame[4]).unwrap())
        };
        assert_eq!(samples().map(line).collect::<Vec<_>>(), pinned);

        let kinds = (0..=u8::MAX).filter_map(FrameKind::of);
        for kind in kinds.filter(|kind| matches!(kind.owner(), Owner::Sequencer | Owner::Pipeline))
        {
            let name = format!("{kind:?} ");
            assert!(
                pinned.iter().any(|line| line.starts_with(&name)),
                "{kind:?} has no sample"
            );
        }
    }

    #[test]
    fn only_complete_messages_decode() {
        for (message, frame) in samples() {
            let fields = &frame[4..];
            assert_eq!(PeerMessage::decode(fields, None).as_ref(), Ok(&message));
            if let PeerMessage::Sequencer(
                SequencerMessage::Forward { .. } | SequencerMessage::ServerList(_),
            ) = message
            {
                // Their last field has any length.
                continue;
            }
            let is_refused = |fields: &[u8]| PeerMessage::decode(fields, None).is_err();
            assert!(
                (0..fields.len()).all(|len| is_refused(&fields[..len])),
                "{message:?}"
            );
            assert!(is_refused(&[fields, &[0]].concat()), "{message:?}");
        }
    }

    #[test]
    fn a_corrupted_message_is_rejected_or_decodes_differently() {
        for (message, frame) in samples() {
            for bit in 32..8 * frame.len() {
                let mut damaged = frame.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                let decoded = PeerMessage::decode(&damaged[4..], None);
                // A list is text, which has several spellings.
                if let Ok(other) = decoded
                    && !matches!(
                        other,
                        PeerMessage::Sequencer(SequencerMessage::ServerList(_))
                    )
                {
                    assert_eq!(
                        EncodedPeerMessage::new(&other).to_frame(),
                        damaged,
                        "{message:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn malformed_fields_are_rejected() {
        let endless_touch = [&[11][..], &[0; 12], &[0xff; 4]].concat();
        for bad in [
            &endless_touch[..],
            b"\x15",
            b"\x15\x04server.1=a:1:2\0",
            b"\x15\x01server.1=a:1:2",
            b"\x15\x01server.1=[[a]]:1:2\0",
            b"\x15\x01\xff\0",
        ] {
            assert_eq!(
                PeerMessage::decode(bad, None),
                Err(PeerDecodeError::Shape),
                "{bad:?}"
            );
        }
    }

    #[test]
    fn unknown_kinds_and_those_of_the_link_are_rejected() {
        for kind in [0, 22, 23, 24, 40, 42, 255] {
            assert_eq!(
                PeerMessage::decode(&[kind], None),
                Err(PeerDecodeError::Kind(kind))
            );
        }
    }
}
