//! The connected peers, and the effects that the driver has not taken yet. A message is queued only
//! for a connected peer.

use super::protocol::message::{Encode, EncodedPeerMessage, ZabMessage};
use super::{ZabEffect, ZabEvent, ZabOutput};
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
pub(crate) struct Outbox {
    /// The link version of each connected peer.
    peers: BTreeMap<u16, u16>,
    outputs: VecDeque<ZabOutput>,
}

/// A state machine is copied and printed only between two inputs, when the driver has taken all
/// effects.
impl Clone for Outbox {
    fn clone(&self) -> Outbox {
        assert!(
            self.outputs.is_empty(),
            "effects must not be performed twice"
        );
        Outbox {
            peers: self.peers.clone(),
            outputs: VecDeque::new(),
        }
    }
}

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox")
            .field("peers", &self.peers)
            .field("outputs", &self.outputs.len())
            .finish()
    }
}

impl Outbox {
    pub(super) fn on_peer_up(&mut self, peer: u16, version: u16) {
        self.peers.insert(peer, version);
    }

    pub(super) fn on_peer_down(&mut self, peer: u16) {
        self.peers.remove(&peer);
    }

    pub(super) fn is_up(&self, peer: u16) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Returns the connected peers, sorted by id.
    pub(super) fn peers(&self) -> impl Iterator<Item = u16> + Clone + '_ {
        self.peers.keys().copied()
    }

    /// Returns the link version of `peer`, or 0 if it is not connected.
    pub(super) fn link_version(&self, peer: u16) -> u16 {
        self.peers.get(&peer).copied().unwrap_or(0)
    }

    pub(super) fn send(&mut self, peer: u16, message: &impl Encode) {
        if self.is_up(peer) {
            self.push(ZabEffect::Send {
                peer,
                message: EncodedPeerMessage::new(message),
            });
        }
    }

    /// Sends `message` to the connected peers that satisfy `to`.
    pub(super) fn broadcast(&mut self, message: &ZabMessage<'_>, to: impl Fn(u16) -> bool) {
        let message = EncodedPeerMessage::new(message);
        let peers = self.peers.keys().copied().filter(|peer| to(*peer));
        let sends = peers.map(|peer| ZabEffect::Send {
            peer,
            message: message.clone(),
        });
        self.outputs.extend(sends.map(ZabOutput::Effect));
    }

    pub(super) fn push(&mut self, effect: ZabEffect) {
        self.outputs.push_back(ZabOutput::Effect(effect));
    }

    pub(super) fn notify(&mut self, event: ZabEvent) {
        self.outputs.push_back(ZabOutput::Event(event));
    }

    pub(super) fn pop(&mut self) -> Option<ZabOutput> {
        self.outputs.pop_front()
    }
}
