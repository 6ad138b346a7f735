//! What the host passes to the pipeline in each loop iteration: the time, events of peer links, and
//! requests.

use crate::handoff::long_record::LongRecord;
use falconer_zab::peer::PeerFrame;

/// The monotonic and wall clocks, read once per loop iteration.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// Monotonic time since the process started.
    pub ms: u64,
    /// `ms` in microseconds.
    pub us: u64,
    /// Time since the Unix epoch.
    pub wall_ms: i64,
}

/// An event on a link to another server.
#[derive(Debug)]
pub enum PeerEvent {
    /// A new link, on which nothing has been sent or received. The peer has the link
    /// `version`.
    Up {
        peer: u16,
        version: u16,
    },
    /// The link is closed, and messages in transit are lost.
    Down {
        peer: u16,
        why: String,
    },
    Message {
        peer: u16,
        frame: PeerFrame,
    },
}

impl PeerEvent {
    pub fn peer(&self) -> u16 {
        match self {
            PeerEvent::Up { peer, .. }
            | PeerEvent::Down { peer, .. }
            | PeerEvent::Message { peer, .. } => *peer,
        }
    }
}

/// The pipeline's inputs for a loop iteration.
pub trait PipelineInputs {
    /// Returns the next peer event. The events of each link are in order.
    fn next_peer_event(&mut self) -> Option<PeerEvent>;
    /// Returns a peer from which part of a message has arrived since it was last returned.
    fn next_receiving(&mut self) -> Option<u16> {
        None
    }
    /// Closes a link at once and discards its remaining events.
    fn refuse(&mut self, peer: u16, why: &'static str);
    /// Returns false only if a shard's ring is empty.
    fn has_requests(&self, _shard: usize) -> bool {
        true
    }
    /// Passes up to `max` records of a shard's ring to `take`, in order, until it returns false.
    /// That last record is consumed too. A record that has a buffer of its own comes with it.
    fn requests(
        &mut self,
        shard: usize,
        max: usize,
        take: impl FnMut(&[u8], Option<&LongRecord>) -> bool,
    );
}
