//! Repairs a corrupt range of the log from peers. Batches are fetched last to first, each verified
//! by the chain hash in its successor, so no other data can be substituted. During repair the
//! server neither reports its log nor votes. Afterwards it keeps its disk id and vote.
//!
//! The lost batches may have been acknowledged as part of a quorum. Repair is therefore abandoned
//! only if no peer can supply them and the others have a leader, which holds everything committed.
//! The server then rejoins as if with a new disk. There is no timeout.

use crate::ZabEffect;
use crate::context::ZabContext;
use crate::protocol::message::{EncodedPeerMessage, EpochKind, ZabMessage};
use falconer_log::repair::{CorruptRange, MissingBatch};
use falconer_wire::batch::Batch;
use falconer_wire::raw_batch::RawBatch;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// Election timeouts to wait for a repair response before asking the next peer.
const REPAIR_RESPONSE_TIMEOUTS: u64 = 10;

/// State of a log repair.
#[derive(Clone, Debug)]
pub(crate) struct LogRepair {
    range: CorruptRange,
    /// Batches received so far, last first.
    batches: Vec<Batch>,
    bytes: u64,
    /// The peer that was asked last.
    last_peer: u16,
    waits: bool,
    /// Time of the next request; `u64::MAX` for never.
    next_ms: u64,
    /// Peers that lack the missing batch in the current round of requests. `refused` holds those of
    /// the last complete round.
    without: BTreeSet<u16>,
    refused: BTreeSet<u16>,
    /// Last time a peer claimed to be the leader.
    led_ms: Option<u64>,
}

impl LogRepair {
    pub(crate) fn new(range: CorruptRange, now_ms: u64) -> LogRepair {
        let without = BTreeSet::new();
        let refused = BTreeSet::new();
        LogRepair {
            range,
            batches: Vec::new(),
            bytes: 0,
            last_peer: 0,
            waits: false,
            next_ms: now_ms,
            without,
            refused,
            led_ms: None,
        }
    }

    /// Returns the last batch still missing, if any.
    pub(crate) fn missing(&self) -> Option<MissingBatch> {
        let missing = self.batches.last().map_or(self.range.last, |batch| {
            MissingBatch::before(batch.header())
        });
        (missing.chain != self.range.after.chain).then_some(missing)
    }

    pub(crate) fn deadline_ms(&self) -> u64 {
        self.next_ms
    }

    pub(crate) fn tick(&mut self, cx: &mut ZabContext) {
        if cx.now_ms >= self.next_ms {
            self.waits = false;
            self.send_repair_request(cx);
        }
    }

    /// Handles repair responses, and notes whether the peers have a leader.
    pub(crate) fn on_message(&mut self, cx: &mut ZabContext, peer: u16, message: ZabMessage<'_>) {
        match message {
            ZabMessage::RepairResponse(missing, batch) => {
                self.on_response(cx, peer, missing, batch)
            }
            ZabMessage::NewEpoch {
                kind: EpochKind::Established,
                members,
                ..
            } if cx.may_lead(peer, members) => self.led_ms = Some(cx.now_ms),
            _ => {}
        }
    }

    /// Sends a repair request to the next peer, unless one is in flight.
    pub(crate) fn send_repair_request(&mut self, cx: &mut ZabContext) {
        let now_ms = cx.now_ms;
        let timeout_ms = cx.timeouts.response_ms(cx.now_ms);
        let awaits_response = self.waits && cx.outbox.is_up(self.last_peer);
        if self.next_ms == u64::MAX || awaits_response {
            return;
        }
        let Some(missing) = self.missing() else {
            return self.finish_repair(cx);
        };
        let last_peer = self.last_peer;
        let without = &self.without;
        let others = || cx.outbox.peers().filter(|peer| !without.contains(peer));
        let next = others()
            .find(|peer| *peer > last_peer)
            .or_else(|| others().next());
        self.waits = next.is_some();
        self.next_ms = now_ms
            + timeout_ms
                * if self.waits {
                    REPAIR_RESPONSE_TIMEOUTS
                } else {
                    1
                };
        match next {
            Some(peer) => {
                self.last_peer = peer;
                cx.outbox.send(peer, &ZabMessage::RepairRequest(missing));
            }
            None if self.without.is_empty() => {}
            None if self
                .led_ms
                .is_some_and(|led_ms| now_ms < led_ms + timeout_ms) =>
            {
                falconer_wire::mark!("log repair abandoned");
                tracing::error!(error = %self.range, "cannot repair log: no peer has the corrupt range");
                self.next_ms = u64::MAX;
                cx.outbox.push(ZabEffect::Quarantine);
            }
            // A peer may have repaired its own log by the next round.
            None => self.refused = std::mem::take(&mut self.without),
        }
    }

    /// Writes the fetched batches back to the log.
    fn finish_repair(&mut self, cx: &mut ZabContext) {
        self.next_ms = u64::MAX;
        let mut batches = std::mem::take(&mut self.batches);
        batches.reverse();
        tracing::info!(error = %self.range, "fetched the corrupt log range from peers");
        cx.outbox.push(ZabEffect::WriteRepairBatches {
            corrupt_range: self.range.clone(),
            batches,
        });
    }

    fn on_response(
        &mut self,
        cx: &mut ZabContext,
        peer: u16,
        missing: MissingBatch,
        batch: Option<RawBatch>,
    ) {
        if self.missing() != Some(missing) || self.next_ms == u64::MAX {
            return;
        }
        match batch.map(RawBatch::check) {
            None => {
                self.without.insert(peer);
            }
            Some(Ok(batch)) if batch.header().chain == missing.chain => {
                self.bytes += batch.frame().len() as u64;
                if self.bytes > self.range.bytes() {
                    return cx.disconnect(peer, "repair response exceeds the corrupt range");
                }
                self.batches.push(batch);
                self.without.clear();
                // The same peer probably has the previous batch too.
                self.last_peer = peer.wrapping_sub(1);
            }
            Some(_) => return cx.disconnect(peer, "repair response does not match the request"),
        }
        self.waits = false;
        self.send_repair_request(cx);
    }
}

impl fmt::Display for LogRepair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. ", self.range)?;
        if self.refused.is_empty() {
            return write!(f, "Requesting it from the other servers");
        }
        let refused: Vec<String> = self.refused.iter().map(ToString::to_string).collect();
        write!(
            f,
            "Server {} cannot read it either: waiting for a server that has it",
            refused.join(", ")
        )
    }
}

/// A server in any role serves the repair requests of its peers.
impl ZabContext {
    /// Handles a repair request. At most one per peer is in flight.
    pub(crate) fn on_repair_request(&mut self, peer: u16, missing: MissingBatch) {
        if self.finding_for.insert(peer) {
            self.outbox
                .push(ZabEffect::FindRepairBatch { peer, missing });
        }
    }

    pub(crate) fn send_repair_response(
        &mut self,
        peer: u16,
        missing: MissingBatch,
        batch: Option<Arc<Batch>>,
    ) {
        self.finding_for.remove(&peer);
        if self.outbox.is_up(peer) {
            self.outbox.push(ZabEffect::Send {
                peer,
                message: EncodedPeerMessage::repair_response(missing, batch),
            });
        }
    }
}
