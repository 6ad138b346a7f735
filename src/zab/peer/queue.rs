//! The send queue of a link, which keeps heartbeats from waiting behind bulk data.
//!
//! Each send takes a limited amount of bulk data, and the limit follows the speed of the link. A
//! larger message is split into fragments. Heartbeats, acknowledgements and other urgent messages
//! overtake queued bulk data, even between two fragments. All other order is kept.
//!
//! Consecutive small bulk messages, such as forwarded writes, share one frame and thus one MAC.
//!
//! ```text
//! fragment   length u32 | kind u8 | last u8 | the next bytes of a message, without its length
//! bundle     length u32 | kind u8 | whole messages, each with its length
//! ```

use super::{PeerFrame, PeerFrameError};
use crate::frame_kind::{FrameKind, Priority};
use crate::message::EncodedPeerMessage;
use falconer_wire::limits::PEER_FRAME_BYTES_MAX;
use falconer_wire::mutant;
use std::collections::VecDeque;
use std::sync::Arc;

/// The message kind of a fragment.
const FRAGMENT: u8 = FrameKind::Fragment as u8;
/// The message kind of a bundle.
const BUNDLE: u8 = FrameKind::Bundle as u8;
/// Size from which a bundle takes no further message, and up to which a message is bundled.
const BUNDLE_BYTES: usize = 64 << 10;
const BUNDLED_BYTES_MAX: usize = 2 << 10;
/// The bulk data of one send on a slow link, about 100 ms at 5 Mbit/s, and on a fast one.
const SEND_BYTES_MIN: usize = 64 << 10;
const SEND_BYTES_MAX: usize = 2 << 20;
/// A send that takes this long shows that the link is slower than the sender.
const SLOW_SEND_MS: u64 = 20;

/// The messages that wait for one link.
pub struct SendQueue {
    messages: VecDeque<(Priority, EncodedPeerMessage)>,
    /// The index in `messages` from which all are bulk data.
    bulk_from: usize,
    /// A message that is partly sent, and the offset of its next byte.
    fragmented: Option<(EncodedPeerMessage, usize)>,
    bytes: usize,
    send_bytes: usize,
    /// The start of the last send, unless it has been found slow.
    sent_ms: Option<u64>,
    /// The last send was limited by `send_bytes`.
    was_full: bool,
}

impl Default for SendQueue {
    fn default() -> SendQueue {
        SendQueue {
            messages: VecDeque::new(),
            bulk_from: 0,
            fragmented: None,
            bytes: 0,
            send_bytes: SEND_BYTES_MIN,
            sent_ms: None,
            was_full: false,
        }
    }
}

impl SendQueue {
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the size of the queued messages.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, message: EncodedPeerMessage) {
        self.insert(message.priority(), message);
    }

    /// Queues a message whose order relative to bulk data does not matter.
    pub fn push_urgent(&mut self, message: EncodedPeerMessage) {
        self.insert(Priority::Urgent, message);
    }

    fn insert(&mut self, priority: Priority, message: EncodedPeerMessage) {
        let priority = if mutant!(HeartbeatsWaitForData) {
            Priority::Ordered
        } else {
            priority
        };
        self.bytes += message.bytes();
        let index = if priority == Priority::Urgent {
            self.bulk_from
        } else {
            self.messages.len()
        };
        self.messages.insert(index, (priority, message));
        if priority != Priority::Bulk {
            self.bulk_from = index + 1;
        }
    }

    /// Reports that the last send is still in flight.
    pub fn on_send_pending(&mut self, now_ms: u64) {
        if self
            .sent_ms
            .take_if(|sent_ms| now_ms >= *sent_ms + SLOW_SEND_MS)
            .is_some()
        {
            self.send_bytes = (self.send_bytes / 4).max(SEND_BYTES_MIN);
        }
    }

    /// Takes at most `count_max` messages and fragments for the next send. The previous send must
    /// have completed.
    pub fn take(&mut self, count_max: usize, now_ms: u64) -> Vec<EncodedPeerMessage> {
        if self.sent_ms.replace(now_ms).is_some() && self.was_full {
            self.send_bytes = (2 * self.send_bytes).min(SEND_BYTES_MAX);
        }
        let mut taken = Vec::new();
        let mut bytes = 0;
        while taken.len() < count_max && !self.is_empty() {
            let message = match self.messages.front() {
                Some((Priority::Urgent, _)) => self.pop(),
                _ if bytes >= self.send_bytes => break,
                _ if self.fragmented.is_some() => self.next_fragment(self.send_bytes - bytes),
                Some((Priority::Bulk, message)) if message.bytes() > self.send_bytes => {
                    self.bytes += message.bytes() - 4;
                    self.fragmented = Some((self.pop(), 4));
                    continue;
                }
                _ if self.is_bundled(0) && self.is_bundled(1) => {
                    self.next_bundle(BUNDLE_BYTES.min(self.send_bytes - bytes))
                }
                _ => self.pop(),
            };
            bytes += message.bytes();
            taken.push(message);
        }
        self.was_full = bytes >= self.send_bytes;
        taken
    }

    fn pop(&mut self) -> EncodedPeerMessage {
        self.bulk_from = self.bulk_from.saturating_sub(1);
        let (_, message) = self.messages.pop_front().expect("the queue is not empty");
        self.bytes -= message.bytes();
        message
    }

    fn is_bundled(&self, index: usize) -> bool {
        matches!(self.messages.get(index), Some((Priority::Bulk, message)) if message.batch.is_none() && message.bytes() <= BUNDLED_BYTES_MAX)
    }

    fn next_bundle(&mut self, bytes: usize) -> EncodedPeerMessage {
        let mut head = Vec::with_capacity(5 + self.bytes.min(bytes + BUNDLED_BYTES_MAX));
        head.extend_from_slice(&[0, 0, 0, 0, BUNDLE]);
        while head.len() - 5 < bytes && self.is_bundled(0) {
            head.extend_from_slice(&self.pop().head);
        }
        let length = head.len() as u32 - 4;
        head[..4].copy_from_slice(&length.to_le_bytes());
        EncodedPeerMessage {
            head: Arc::new(head),
            batch: None,
        }
    }

    fn next_fragment(&mut self, bytes_max: usize) -> EncodedPeerMessage {
        let (message, from) = self.fragmented.take().expect("a message is partly sent");
        let to = message.bytes().min(from + bytes_max);
        let head_bytes = message.head.len();
        let is_last = to == message.bytes();
        let in_head = &message.head[from.min(head_bytes)..to.min(head_bytes)];
        let in_batch =
            &message.batch_bytes()[from.saturating_sub(head_bytes)..to.saturating_sub(head_bytes)];
        let length = (2 + (to - from) as u32).to_le_bytes();
        let head = [
            &length[..],
            &[FRAGMENT, u8::from(is_last)],
            in_head,
            in_batch,
        ]
        .concat();
        self.bytes -= to - from;
        self.fragmented = (!is_last).then_some((message, to));
        EncodedPeerMessage {
            head: Arc::new(head),
            batch: None,
        }
    }
}

/// Joins the fragments and splits the bundles that arrive on one link.
#[derive(Default)]
pub struct Reassembly {
    fields: Vec<u8>,
}

impl Reassembly {
    /// Passes the messages that `frame` is, holds or completes to `deliver`. Returns false if it is
    /// only part of a message.
    pub fn on_frame(
        &mut self,
        frame: PeerFrame,
        mut deliver: impl FnMut(PeerFrame),
    ) -> Result<bool, PeerFrameError> {
        match (frame.fields.split_first(), &frame.batch) {
            (Some((&FRAGMENT, _)), _) => {
                return Ok(self.on_fragment(&frame)?.map(deliver).is_some());
            }
            (Some((&BUNDLE, mut rest)), None) => {
                while !rest.is_empty() {
                    let message = rest.split_first_chunk().and_then(|(len, rest)| {
                        rest.split_at_checked(u32::from_le_bytes(*len) as usize)
                    });
                    let (fields, after) = message
                        .filter(|(fields, _)| !fields.is_empty())
                        .ok_or(PeerFrameError::Shape)?;
                    deliver(PeerFrame {
                        fields: fields.to_vec(),
                        batch: None,
                    });
                    rest = after;
                }
            }
            _ => deliver(frame),
        }
        Ok(true)
    }

    fn on_fragment(&mut self, frame: &PeerFrame) -> Result<Option<PeerFrame>, PeerFrameError> {
        let ([_, last @ (0 | 1), bytes @ ..], None) = (&frame.fields[..], &frame.batch) else {
            return Err(PeerFrameError::Shape);
        };
        if self.fields.len() + bytes.len() > PEER_FRAME_BYTES_MAX {
            return Err(PeerFrameError::Length(self.fields.len() + bytes.len()));
        }
        // Moving a large message as it grows would stall the event loop. Reserved pages are only
        // allocated on first use.
        if self.fields.len() > SEND_BYTES_MAX {
            self.fields
                .reserve_exact(PEER_FRAME_BYTES_MAX - self.fields.len());
        }
        self.fields.extend_from_slice(bytes);
        Ok((*last == 1).then(|| PeerFrame {
            fields: std::mem::take(&mut self.fields),
            batch: None,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Encode, FieldWriter, ZabMessage};
    use falconer_wire::zxid::Zxid;

    /// A bulk message with the layout of a forwarded request.
    struct Forward(Vec<u8>);

    impl Encode for Forward {
        fn write(&self, w: &mut FieldWriter<'_>) {
            w.kind(FrameKind::Forward);
            w.u32(1);
            w.u32(1);
            w.u16(0);
            w.rest(&self.0);
        }
    }

    fn heartbeat(round: u64) -> EncodedPeerMessage {
        EncodedPeerMessage::new(&ZabMessage::Append {
            epoch: 1,
            committed: Zxid::ZERO,
            round,
            batch: None,
        })
    }

    fn bulk(bytes: usize) -> EncodedPeerMessage {
        let request: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        EncodedPeerMessage::new(&Forward(request))
    }

    /// Makes one slow send, and returns the fields of the messages that it completes.
    fn send(queue: &mut SendQueue, receiver: &mut Reassembly) -> Vec<Vec<u8>> {
        let frames = queue.take(100, 0).into_iter().map(|message| PeerFrame {
            fields: message.to_frame()[4..].to_vec(),
            batch: None,
        });
        queue.on_send_pending(SLOW_SEND_MS);
        let mut messages = Vec::new();
        for frame in frames {
            _ = receiver
                .on_frame(frame, |message| messages.push(message.fields))
                .unwrap()
        }
        messages
    }

    fn drain(queue: &mut SendQueue, receiver: &mut Reassembly) -> Vec<Vec<u8>> {
        std::iter::from_fn(|| (!queue.is_empty()).then(|| send(queue, receiver)))
            .flatten()
            .collect()
    }

    fn fields(messages: &[&EncodedPeerMessage]) -> Vec<Vec<u8>> {
        messages
            .iter()
            .map(|message| message.head[4..].to_vec())
            .collect()
    }

    #[test]
    fn a_heartbeat_overtakes_a_partly_sent_message_but_no_ordered_one() {
        let mut queue = SendQueue::default();
        let mut receiver = Reassembly::default();
        let large = bulk(300_000);
        let small = bulk(10);
        let ordered = EncodedPeerMessage::new(&ZabMessage::StepDown { successor: 0 });
        queue.push(large.clone());
        assert!(send(&mut queue, &mut receiver).is_empty());
        for message in [&small, &heartbeat(1), &ordered, &bulk(11), &heartbeat(2)] {
            queue.push(message.clone());
        }
        assert!(send(&mut queue, &mut receiver) == fields(&[&heartbeat(1)]));
        assert!(
            drain(&mut queue, &mut receiver)
                == fields(&[&large, &small, &ordered, &heartbeat(2), &bulk(11)])
        );
    }

    #[test]
    fn a_fast_link_soon_sends_large_messages_whole() {
        let mut queue = SendQueue::default();
        for _ in 0..6 {
            queue.push(bulk(1 << 20));
        }
        let sends: Vec<_> =
            std::iter::from_fn(|| (!queue.is_empty()).then(|| queue.take(100, 0))).collect();
        assert!(
            sends.len() < 10
                && sends
                    .last()
                    .unwrap()
                    .iter()
                    .all(|message| message.head[4] != FRAGMENT)
        );
    }

    #[test]
    fn small_messages_share_frames() {
        let messages: Vec<_> = (0..1000)
            .map(|index| bulk(if index == 500 { 5000 } else { index % 50 }))
            .collect();
        let filled = || {
            let mut queue = SendQueue::default();
            for message in &messages {
                queue.push(message.clone());
            }
            queue
        };
        assert_eq!(filled().take(2000, 0).len(), 3);
        assert!(
            drain(&mut filled(), &mut Reassembly::default())
                == fields(&messages.iter().collect::<Vec<_>>())
        );
    }

    #[test]
    fn malformed_and_endless_fragments_are_rejected() {
        let frame = |fields: Vec<u8>| PeerFrame {
            fields,
            batch: None,
        };
        for bad in [
            vec![FRAGMENT],
            vec![FRAGMENT, 2, 0],
            vec![BUNDLE, 1],
            vec![BUNDLE, 0, 0, 0, 0],
            vec![BUNDLE, 2, 0, 0, 0, 9],
        ] {
            assert_eq!(
                Reassembly::default().on_frame(frame(bad), drop),
                Err(PeerFrameError::Shape)
            );
        }
        let mut receiver = Reassembly::default();
        let half = [vec![FRAGMENT], vec![0; PEER_FRAME_BYTES_MAX / 2 + 2]].concat();
        assert_eq!(receiver.on_frame(frame(half.clone()), drop), Ok(false));
        assert!(matches!(
            receiver.on_frame(frame(half), drop),
            Err(PeerFrameError::Length(_))
        ));
    }
}
