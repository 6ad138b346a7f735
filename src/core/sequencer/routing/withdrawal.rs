//! Resolves a follower's requests in flight when it finds the same leader again.
//!
//! That leader may still have them queued, so resending them could execute them twice. The follower
//! first withdraws them. The leader drops those that it holds, and replies with the last zxid that
//! it has assigned. Once the follower has published that zxid, every request that it has not seen
//! in the log was never executed, and never will be.

use crate::sequencer::context::SequencerContext;
use crate::sequencer::{Sequencer, SequencerMessage};
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use falconer_zab::message::EncodedPeerMessage;

/// A follower's request to drop all that it has forwarded, or the leader's confirmation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Withdrawal {
    /// The run of the follower, and the number of the withdrawal within it.
    pub(crate) boot: u32,
    pub(crate) attempt: u32,
    /// No withdrawn request has a later zxid.
    pub(crate) last: Zxid,
}

/// The progress of this follower's latest withdrawal.
#[derive(Default)]
pub(crate) struct WithdrawalProgress {
    attempt: u32,
    stage: WithdrawalStage,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum WithdrawalStage {
    #[default]
    Idle,
    Requested {
        leader: u16,
    },
    Confirmed {
        last: Zxid,
    },
}

impl WithdrawalProgress {
    /// Whether newer requests must wait, so that they do not overtake the withdrawn ones.
    pub(crate) fn is_running(&self) -> bool {
        self.stage != WithdrawalStage::Idle
    }

    /// A confirmation says nothing about the log of another leader or epoch.
    pub(crate) fn on_leader_lost(&mut self) {
        self.stage = WithdrawalStage::Idle;
    }
}

impl SequencerContext {
    /// Asks `leader` to drop the requests that this server has forwarded. They precede this message
    /// on the link, or were lost with an earlier link.
    pub(super) fn withdraw_requests(&mut self, leader: u16) {
        falconer_wire::mark!("requests in flight withdrawn from the same leader");
        let progress = &mut self.in_flight.withdrawal;
        progress.attempt = progress.attempt.wrapping_add(1);
        progress.stage = WithdrawalStage::Requested { leader };

        let request = Withdrawal {
            boot: self.config.boot,
            attempt: progress.attempt,
            last: Zxid::ZERO,
        };
        self.outbox.send_to_peer(
            leader,
            EncodedPeerMessage::new(&SequencerMessage::Withdraw(request)),
        );
    }
}

impl Sequencer {
    pub(crate) fn on_withdraw(&mut self, server: u16, request: Withdrawal) {
        // Otherwise the follower is about to learn that this server no longer leads.
        let Some(leader) = self.leader.as_deref_mut() else {
            return;
        };
        self.cx.parked.forget(server);
        leader.withdrawals.insert(server, request);
    }

    /// On a leader, confirms the withdrawals that it has received.
    pub(crate) fn confirm_withdrawals(&mut self) {
        let Some(leader) = self.leader.as_deref_mut() else {
            return;
        };
        // A validation, reconfiguration or transfer in progress may yet produce a transaction or a
        // response for a withdrawn request.
        if leader.withdrawals.is_empty() || !leader.proposes(&self.cx) {
            return;
        }

        let last = self.cx.proposals.last();
        while let Some((server, request)) = leader.withdrawals.pop_first() {
            // The follower would take such a response for that of the resent request.
            leader.drop_responses_to(server);
            let confirmation = Withdrawal { last, ..request };
            self.cx.outbox.send_to_peer(
                server,
                EncodedPeerMessage::new(&SequencerMessage::Withdrawn(confirmation)),
            );
        }
    }

    pub(crate) fn on_withdrawn(&mut self, leader: u16, confirmation: Withdrawal) {
        let progress = &mut self.cx.in_flight.withdrawal;
        let is_awaited = progress.stage == WithdrawalStage::Requested { leader }
            && confirmation.boot == self.cx.config.boot
            && confirmation.attempt == progress.attempt;
        if is_awaited {
            progress.stage = WithdrawalStage::Confirmed {
                last: confirmation.last,
            };
            self.finish_withdrawal();
        }
    }

    /// Resubmits the withdrawn requests once the published batches show which were executed.
    pub(crate) fn finish_withdrawal(&mut self) {
        let in_flight = &mut self.cx.in_flight;
        let WithdrawalStage::Confirmed { last } = in_flight.withdrawal.stage else {
            return;
        };
        if in_flight.published < last && !mutant!(ResendsBeforeCommit) {
            return;
        }
        in_flight.withdrawal.stage = WithdrawalStage::Idle;
        self.cx.resubmit_undecided();
    }
}
