//! [`Fault::LateVote`]: two candidates campaign in one epoch, and the loser gets a vote when it
//! already follows the winner.
//!
//! The first candidate is muted as it requests votes. The others therefore learn nothing of its
//! epoch, and elect a rival in the same one. One voter hears nothing of that, so it is still free
//! to grant the request when that arrives.

use super::*;
use falconer_zab::message::EpochKind;

/// Election timeouts for each step: the rival wins, the loser catches up, and the voter responds.
const STEP_TIMEOUTS: u64 = 3;

impl World {
    /// Starts the partitions if `message` is the awaited vote request. Call before sending it.
    pub(super) fn delay_vote_request(
        &mut self,
        candidate: u16,
        voter: u16,
        message: &ZabMessage<'_>,
    ) {
        let is_request = matches!(
            message,
            ZabMessage::NewEpoch {
                kind: EpochKind::Vote,
                ..
            }
        );
        if !is_request || !self.awaits_candidate || self.faults_over {
            return;
        }
        self.awaits_candidate = false;

        let step_us = STEP_TIMEOUTS * self.plan.election_timeout_ms * 1000;
        self.cut_off(candidate, step_us, true, false);
        self.net.cut(candidate, voter, self.now_us + 2 * step_us);
        for other in (1..=self.plan.servers()).filter(|other| *other != candidate) {
            self.net.cut(other, voter, self.now_us + 3 * step_us);
        }
    }
}
