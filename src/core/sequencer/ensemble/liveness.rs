//! Signs of life between servers.

use crate::sequencer::Sequencer;
use crate::sequencer::context::SequencerContext;
use falconer_wire::limits::FRAME_BYTES_BASIC_MAX;
use falconer_wire::mutant;

impl Sequencer {
    /// Starts a loop iteration, in which part of a message has arrived from each of the peers in
    /// `receiving`.
    pub(crate) fn begin_iteration(&mut self, receiving: impl Iterator<Item = u16>, now_ms: u64) {
        self.cx.zab.begin_iteration(now_ms);
        for peer in receiving.filter(|_| !mutant!(OnlyWholeMessagesCount)) {
            self.cx.zab.on_partial_message(peer, now_ms);
        }
    }

    /// Sends a heartbeat or an acknowledgement, if one is due, while a background thread holds up
    /// the loop iterations.
    pub(crate) fn keep_alive(&mut self, now_ms: u64) {
        if !mutant!(BusyServerFallsSilent) {
            self.cx.zab.keep_alive(now_ms);
        }
        self.drain_zab_effects(now_ms);
    }
}

impl SequencerContext {
    /// Keeps the ensemble patient until a large request of this server has committed, which takes
    /// long on a slow link.
    pub(crate) fn announce_large_request_in_flight(&mut self, now_ms: u64) {
        let may_be_large = self.in_flight.forwarded.bytes() > FRAME_BYTES_BASIC_MAX
            && self.zab.may_announce_large_request(now_ms);
        if may_be_large && self.in_flight.forwarded.longest_bytes() > FRAME_BYTES_BASIC_MAX {
            self.zab.announce_large_request(now_ms);
        }
    }
}
