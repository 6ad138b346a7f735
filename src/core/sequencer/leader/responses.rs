//! The leader's responses that have no transaction. They keep the order of the requests, and a
//! `sync` waits for a leadership check.

use super::leadership::Leader;
use crate::handoff::message::SequencerResponse;
use crate::sequencer::context::SequencerContext;
use crate::sequencer::outbox::ShardResponse;
use crate::sequencer::{ForwardResponseCode, SequencerMessage};
use falconer_wire::mutant;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use falconer_zab::message::EncodedPeerMessage;

/// A response that is held until a quorum has confirmed heartbeat `round`.
pub(crate) struct BarrierResponse {
    round: u64,
    origin: Origin,
    after: Zxid,
    what: SequencerResponse,
}

impl Leader {
    /// Queues a response that has no transaction, in request order.
    pub(crate) fn respond(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        what: SequencerResponse,
    ) {
        self.barriers.push_back(BarrierResponse {
            round: 0,
            origin: *origin,
            after: cx.proposals.last(),
            what,
        });
        self.release_responses(cx, None);
        cx.in_flight
            .release_tentative(cx.zab.committed(), &mut cx.outbox);
    }

    /// Queues the response to a `sync` until a quorum confirms that this server was still the
    /// leader after the request arrived (a read index). A later read then sees every acknowledged
    /// write. ZooKeeper responds at once, even from a deposed leader.
    pub(crate) fn respond_after_barrier(&mut self, cx: &mut SequencerContext, origin: &Origin) {
        let round = if mutant!(SyncWithoutQuorum) {
            0
        } else {
            cx.zab.barrier()
        };
        self.barriers.push_back(BarrierResponse {
            round,
            origin: *origin,
            after: cx.proposals.last(),
            what: SequencerResponse::Synced,
        });
    }

    pub(crate) fn drop_responses_to(&mut self, server: u16) {
        self.barriers
            .retain(|response| response.origin.server != server);
    }

    /// Releases the responses whose barrier is confirmed, and all that precede transaction
    /// `before`, whose commit also proves the barrier.
    pub(crate) fn release_responses(&mut self, cx: &mut SequencerContext, before: Option<Zxid>) {
        let confirmed = if self.barriers.is_empty() {
            0
        } else {
            cx.zab.confirmed_round()
        };
        let is_due = |p: &mut BarrierResponse| {
            p.round <= confirmed || before.is_some_and(|zxid| p.after < zxid)
        };

        while let Some(BarrierResponse {
            origin,
            after,
            what,
            ..
        }) = self.barriers.pop_front_if(is_due)
        {
            let Origin {
                conn,
                sequence,
                boot,
                server,
                shard,
            } = origin;

            if server == cx.server() {
                let response = ShardResponse {
                    shard,
                    conn,
                    sequence,
                    after,
                    what,
                };
                // The response may depend on proposals that the next leader discards.
                if cx.tracks_requests() && !mutant!(AnswersUncommitted) {
                    cx.in_flight.tentative.push_back(response);
                } else {
                    cx.in_flight.forwarded.done(shard, conn, sequence);
                    cx.outbox.respond(response);
                }
                continue;
            }

            let code = match what {
                SequencerResponse::Refused { code } => ForwardResponseCode::Refused(code),
                SequencerResponse::Drop => ForwardResponseCode::Drop,
                SequencerResponse::Synced => ForwardResponseCode::Synced,
                SequencerResponse::Attached { .. } | SequencerResponse::Closed => {
                    unreachable!("responses about local sessions never go through the leader")
                }
            };
            // It overtakes `zab`'s queued effects, which may announce a commit that must follow it.
            if let Some(epoch) = cx.zab.responding_epoch(server) {
                let answer = SequencerMessage::Response {
                    epoch,
                    boot,
                    shard,
                    conn,
                    sequence,
                    after,
                    code,
                };
                cx.outbox
                    .send_to_peer(server, EncodedPeerMessage::new(&answer));
            }
        }
    }
}
