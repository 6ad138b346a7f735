//! Turns the messages of a peer link into the bytes to send: framed, with their MACs, and encrypted
//! if the link uses TLS.

use crate::ring::SendBuffer;
use falconer_auth::tls::PeerTlsSession;
use falconer_zab::message::EncodedPeerMessage;
use falconer_zab::peer::{FrameMac, MAC_BYTES, PING, frame_around};
use std::sync::{Arc, Mutex, MutexGuard};

/// Message heads and batches longer than this are sent in place instead of being copied.
const COPIED_BYTES_MAX: usize = 4096;
/// What a frame adds to its message.
const FRAMING_BYTES: usize = 4 + MAC_BYTES;

/// The MAC and TLS state of one link. Its output must be sent in order.
pub(super) struct LinkSealer {
    mac: FrameMac,
    pub(super) tls: Option<Box<PeerTlsSession>>,
}

/// A [`LinkSealer`] that the send thread can use too.
#[derive(Clone)]
pub(super) struct SharedSealer(Arc<Mutex<LinkSealer>>);

impl SharedSealer {
    pub(super) fn new(mac: FrameMac, tls: Option<Box<PeerTlsSession>>) -> SharedSealer {
        SharedSealer(Arc::new(Mutex::new(LinkSealer { mac, tls })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LinkSealer> {
        self.0.lock().expect("lock poisoned")
    }
}

impl LinkSealer {
    /// Returns the bytes of `messages`, or of a ping if there are none.
    pub(super) fn seal(&mut self, messages: Vec<EncodedPeerMessage>) -> Vec<SendBuffer> {
        let pieces = if messages.is_empty() {
            vec![self.ping()]
        } else {
            self.frame(messages)
        };
        match &mut self.tls {
            Some(tls) => {
                let records = tls.seal(pieces.iter().map(SendBuffer::bytes));
                vec![SendBuffer::Own(records)]
            }
            None => pieces,
        }
    }

    fn ping(&mut self) -> SendBuffer {
        let (before, mac) = frame_around(&mut self.mac, PING, &[]);
        SendBuffer::Own([&before, PING, &mac].concat())
    }

    /// Frames messages and adds their MACs. Small parts are coalesced; large ones are not copied.
    fn frame(&mut self, messages: Vec<EncodedPeerMessage>) -> Vec<SendBuffer> {
        let mut pieces = Vec::with_capacity(1);
        let first_bytes = messages[0].bytes().min(COPIED_BYTES_MAX);
        let mut run = Vec::with_capacity(FRAMING_BYTES + first_bytes);

        for message in messages {
            let (before, mac) = frame_around(&mut self.mac, &message.head, message.batch_bytes());
            run.extend_from_slice(&before);

            if message.head.len() <= COPIED_BYTES_MAX {
                run.extend_from_slice(&message.head);
            } else {
                pieces.push(SendBuffer::Own(std::mem::take(&mut run)));
                pieces.push(SendBuffer::Shared(message.head));
            }

            match message.batch {
                Some(batch) if batch.bytes().len() > COPIED_BYTES_MAX => {
                    pieces.push(SendBuffer::Own(std::mem::take(&mut run)));
                    pieces.push(SendBuffer::Batch(batch));
                }
                Some(batch) => run.extend_from_slice(batch.bytes()),
                None => {}
            }
            run.extend_from_slice(&mac);
        }

        pieces.push(SendBuffer::Own(run));
        pieces
    }
}
