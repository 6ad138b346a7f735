//! The peer links of one simulated server, as its pipeline sees them. Incoming bytes are split into
//! frames; outgoing messages go to the most recently announced link.

use falconer_core::pipeline::PeerEvent;
use falconer_wire::zxid::Zxid;
use falconer_zab::message::{Decode, ZabMessage, frame_len};
use falconer_zab::peer::{IdHolders, PeerFrame, Reassembly};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Longer frames hold no watermarks, and are not worth decoding.
const SEEN_BYTES_MAX: usize = 512;

struct SimPeerLink {
    generation: u64,
    /// The pipeline has received the `Up` event.
    announced: bool,
    /// The received part of an incomplete frame.
    partial: Vec<u8>,
    fragments: Reassembly,
}

/// The peer links of one server and their pending events.
#[derive(Default)]
pub(crate) struct SimPeerLinks {
    links: BTreeMap<u16, SimPeerLink>,
    events: VecDeque<PeerEvent>,
    /// Peers whose `Down` event was delivered in this loop iteration.
    went_down: BTreeSet<u16>,
    /// Peers from which part of a message has arrived since the pipeline was last told.
    receiving: BTreeSet<u16>,
    holders: IdHolders,
    /// Peers with which this process has had a link.
    met: BTreeSet<u16>,
    /// By server, the highest watermark in the messages that this process has read or sent.
    watermarks: BTreeMap<u16, Zxid>,
}

impl SimPeerLinks {
    /// Adds a connection to `peer`, replacing any existing one.
    pub(crate) fn up(&mut self, peer: u16, version: u16, generation: u64) {
        self.end(peer);
        self.met.insert(peer);
        self.links.insert(
            peer,
            SimPeerLink {
                generation,
                announced: false,
                partial: Vec::new(),
                fragments: Reassembly::default(),
            },
        );
        self.events.push_back(PeerEvent::Up { peer, version });
        self.holders.on_link_up(peer, generation.into());
    }

    pub(crate) fn has_met(&self, peer: u16) -> bool {
        self.met.contains(&peer)
    }

    /// Returns the processes that hold the peers' ids. Every open link counts as alive, as if pings
    /// arrived on it.
    pub(crate) fn holders(&mut self, now_ms: u64) -> &mut IdHolders {
        self.holders
            .tick(now_ms, self.links.keys().map(|peer| (*peer, now_ms)));
        &mut self.holders
    }

    /// Reports that this generation of the connection to `peer` is closed.
    pub(crate) fn down(&mut self, peer: u16, generation: u64) {
        if self.know(peer, generation) {
            self.end(peer);
        }
    }

    /// Closes the connection and drops its undelivered events.
    pub(crate) fn close(&mut self, peer: u16) {
        self.events.retain(
            |events| !matches!(events, PeerEvent::Message { peer: from, .. } if *from == peer),
        );
        self.end(peer);
    }

    fn end(&mut self, peer: u16) {
        self.receiving.remove(&peer);
        self.holders.on_link_down(peer);
        match self.links.remove(&peer) {
            Some(link) if link.announced => self.events.push_back(PeerEvent::Down {
                peer,
                why: String::new(),
            }),
            // The link was never announced, so it needs no `Down` event.
            Some(_) => self.forget_last(peer),
            None => {}
        }
    }

    fn forget_last(&mut self, peer: u16) {
        let begin = self
            .events
            .iter()
            .position(|events| matches!(events, PeerEvent::Up { peer: up, .. } if *up == peer))
            .expect("an unannounced link has a queued Up event");
        let later = self.events.split_off(begin);
        self.events
            .extend(later.into_iter().filter(|events| events.peer() != peer));
    }

    /// Whether `generation` is the server's current connection to `peer`.
    pub(crate) fn know(&self, peer: u16, generation: u64) -> bool {
        self.links
            .get(&peer)
            .is_some_and(|link| link.generation == generation)
    }

    /// Handles bytes received from `peer`.
    pub(crate) fn receive(&mut self, peer: u16, bytes: &[u8]) {
        let link = self.links.get_mut(&peer).expect("the link is registered");
        link.partial.extend_from_slice(bytes);
        while let Some(len) = frame_len(&link.partial).expect("servers send frames") {
            let rest = link.partial.split_off(len);
            let fields = std::mem::replace(&mut link.partial, rest).split_off(4);
            let mut deliver = |frame| self.events.push_back(PeerEvent::Message { peer, frame });
            match link.fragments.on_frame(
                PeerFrame {
                    fields,
                    batch: None,
                },
                &mut deliver,
            ) {
                Ok(true) => {}
                Ok(false) => self.receiving.extend([peer]),
                // The pipeline closes the link of a peer whose fragment is malformed, as it does
                // for any other frame.
                Err(_) => deliver(PeerFrame {
                    fields: vec![0],
                    batch: None,
                }),
            }
        }
        if !link.partial.is_empty() && !bytes.is_empty() {
            self.receiving.insert(peer);
        }
    }

    /// Returns a peer from which part of a message has arrived since it was last returned.
    pub(crate) fn next_receiving(&mut self) -> Option<u16> {
        self.receiving.pop_first()
    }

    /// Returns the generation of the connection on which messages for `peer` are sent.
    pub(crate) fn current(&self, peer: u16) -> Option<u64> {
        self.links
            .get(&peer)
            .filter(|link| link.announced)
            .map(|link| link.generation)
    }

    pub(crate) fn note_watermarks(&mut self, message: &ZabMessage<'_>) {
        let ZabMessage::Watermarks { disks } = message else {
            return;
        };
        for disk in disks {
            let highest = self.watermarks.entry(disk.server).or_default();
            *highest = disk.zxid.max(*highest);
        }
    }

    /// Whether a message has said that `server` acknowledged more than `last`.
    pub(crate) fn was_told_of_rollback(&self, server: u16, last: Zxid) -> bool {
        self.watermarks
            .get(&server)
            .is_some_and(|zxid| *zxid > last)
    }

    /// Returns the next event. An `Up` that follows a `Down` of the same peer waits for the next
    /// loop iteration.
    pub(crate) fn next_peer_event(&mut self) -> Option<PeerEvent> {
        let went_down = &self.went_down;
        let events = self.events.pop_front_if(
            |events| !matches!(events, PeerEvent::Up { peer, .. } if went_down.contains(peer)),
        )?;
        match &events {
            PeerEvent::Up { peer, .. } => {
                if let Some(link) = self.links.get_mut(peer) {
                    link.announced = true;
                }
            }
            PeerEvent::Down { peer, .. } => drop(self.went_down.insert(*peer)),
            PeerEvent::Message { frame, .. } => {
                if frame.fields.len() <= SEEN_BYTES_MAX
                    && let Ok(message) = ZabMessage::decode(&frame.fields)
                {
                    self.note_watermarks(&message);
                }
            }
        }
        Some(events)
    }

    pub(crate) fn end_turn(&mut self) {
        self.went_down.clear();
    }

    /// Whether any event is pending.
    pub(crate) fn has_pending(&self) -> bool {
        !self.events.is_empty()
    }
}
