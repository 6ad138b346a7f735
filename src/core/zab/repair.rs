//! Repairs a corrupt range of the log from peers. Batches are fetched last to first, each verified by the chain hash in its successor, so
//! no other data can be substituted. During repair the server neither reports its log nor votes. Afterwards it keeps its disk id and vote.
//!
//! The lost batches may have been acknowledged as part of a quorum. Repair is therefore abandoned only if no peer can supply them and the
//! others have a leader, which holds everything committed. The server then rejoins as if with a new disk. There is no timeout.

use super::message::{EncodedPeerMessage, EpochKind, PeerMessage};
use super::{Zab, ZabEffect, ZabRole};
use crate::log::repair::{CorruptRange, MissingBatch};
use falconer_wire::batch::Batch;
use falconer_wire::raw_batch::RawBatch;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// Election timeouts to wait for a repair response before asking the next peer.
const REPAIR_RESPONSE_TIMEOUTS: u64 = 10;

/// State of a log repair.
pub(super) struct LogRepair {
    hole: CorruptRange,
    /// Batches received so far, last first.
    batches: Vec<Batch>,
    bytes: u64,
    /// The peer that was asked last.
    asked: u16,
    waits: bool,
    /// Time of the next request; `u64::MAX` for never.
    pub next_ms: u64,
    /// Peers that lack the missing batch in the current round of requests. `refused` holds those of the last complete round.
    without: BTreeSet<u16>,
    refused: BTreeSet<u16>,
    /// Last time a peer claimed to be the leader.
    led_ms: Option<u64>,
}

impl LogRepair {
    pub fn new(hole: CorruptRange, now_ms: u64) -> LogRepair {
        let (without, refused) = (BTreeSet::new(), BTreeSet::new());
        LogRepair { hole, batches: Vec::new(), bytes: 0, asked: 0, waits: false, next_ms: now_ms, without, refused, led_ms: None }
    }

    /// Returns the last batch still missing, if any.
    fn missing(&self) -> Option<MissingBatch> {
        let missing = self.batches.last().map_or(self.hole.last, |batch| MissingBatch::before(batch.header()));
        (missing.chain != self.hole.after.chain).then_some(missing)
    }
}

impl fmt::Display for LogRepair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. ", self.hole)?;
        if self.refused.is_empty() {
            return write!(f, "Requesting it from the other servers");
        }
        let refused: Vec<String> = self.refused.iter().map(ToString::to_string).collect();
        write!(f, "Server {} cannot read it either: waiting for a server that has it", refused.join(", "))
    }
}

impl Zab {
    /// Returns the next batch needed to repair the log.
    pub fn missing(&self) -> Option<MissingBatch> {
        if let ZabRole::Repairing(repair) = &self.role { repair.missing() } else { None }
    }

    /// Whether the log is being repaired.
    pub fn is_repairing(&self) -> bool {
        matches!(self.role, ZabRole::Repairing(_))
    }

    pub(super) fn repair_tick(&mut self) {
        if let ZabRole::Repairing(repair) = &mut self.role
            && self.now_ms >= repair.next_ms
        {
            repair.waits = false;
            self.send_repair_request();
        }
    }

    /// Sends a repair request to the next peer, unless one is in flight.
    pub(super) fn send_repair_request(&mut self) {
        let (now_ms, timeout_ms) = (self.now_ms, self.timeouts.response_ms(self.now_ms));
        let ZabRole::Repairing(repair) = &mut self.role else { return };
        if repair.next_ms == u64::MAX || repair.waits && self.outbox.is_up(repair.asked) {
            return;
        }
        let Some(missing) = repair.missing() else { return self.finish_repair() };
        let (asked, without) = (repair.asked, &repair.without);
        let others = || self.outbox.peers().filter(|peer| !without.contains(peer));
        let next = others().find(|peer| *peer > asked).or_else(|| others().next());
        repair.waits = next.is_some();
        repair.next_ms = now_ms + timeout_ms * if repair.waits { REPAIR_RESPONSE_TIMEOUTS } else { 1 };
        match next {
            Some(peer) => {
                repair.asked = peer;
                self.outbox.send(peer, &PeerMessage::Lacks(missing));
            }
            None if repair.without.is_empty() => {}
            None if repair.led_ms.is_some_and(|led_ms| now_ms < led_ms + timeout_ms) => {
                falconer_wire::mark!("log repair abandoned");
                tracing::error!(error = %repair.hole, "cannot repair log: no peer has the corrupt range");
                repair.next_ms = u64::MAX;
                self.outbox.push(ZabEffect::SetAside);
            }
            // A peer may have repaired its own log by the next round.
            None => repair.refused = std::mem::take(&mut repair.without),
        }
    }

    /// Writes the fetched batches back to the log.
    fn finish_repair(&mut self) {
        let ZabRole::Repairing(repair) = &mut self.role else { return };
        repair.next_ms = u64::MAX;
        let mut batches = std::mem::take(&mut repair.batches);
        batches.reverse();
        tracing::info!(error = %repair.hole, "fetched the corrupt log range from peers");
        self.outbox.push(ZabEffect::Fill { hole: repair.hole.clone(), batches });
    }

    /// Notes whether the peers have a leader. Messages are otherwise ignored during repair.
    pub(super) fn on_message_during_repair(&mut self, peer: u16, message: &PeerMessage<'_>) {
        if let PeerMessage::NewEpoch { term: EpochKind::Established, members, .. } = message
            && self.may_lead(peer, *members)
            && let ZabRole::Repairing(repair) = &mut self.role
        {
            repair.led_ms = Some(self.now_ms);
        }
    }

    /// Handles a repair response.
    pub(super) fn on_repair_response(&mut self, peer: u16, missing: MissingBatch, batch: Option<RawBatch>) {
        let ZabRole::Repairing(repair) = &mut self.role else { return };
        if repair.missing() != Some(missing) || repair.next_ms == u64::MAX {
            return;
        }
        match batch.map(RawBatch::check) {
            None => {
                repair.without.insert(peer);
            }
            Some(Ok(batch)) if batch.header().chain == missing.chain => {
                repair.bytes += batch.frame().len() as u64;
                if repair.bytes > repair.hole.bytes() {
                    return self.disconnect(peer, "repair response exceeds the corrupt range");
                }
                repair.batches.push(batch);
                repair.without.clear();
                // The same peer probably has the previous batch too.
                repair.asked = peer.wrapping_sub(1);
            }
            Some(_) => return self.disconnect(peer, "repair response does not match the request"),
        }
        repair.waits = false;
        self.send_repair_request();
    }

    // ---- serving repair requests

    /// Handles a repair request. At most one per peer is in flight.
    pub(super) fn on_repair_request(&mut self, peer: u16, missing: MissingBatch) {
        if self.finding_for.insert(peer) {
            self.outbox.push(ZabEffect::Find { peer, missing });
        }
    }

    /// Completes [`ZabEffect::Find`].
    pub fn found(&mut self, peer: u16, missing: MissingBatch, batch: Option<Arc<Batch>>) {
        self.finding_for.remove(&peer);
        if self.outbox.is_up(peer) {
            self.outbox.push(ZabEffect::Send { peer, message: EncodedPeerMessage::lends(missing, batch) });
        }
    }
}
