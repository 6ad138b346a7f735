//! Graceful shutdown of a server.
//!
//! A leader first transfers leadership, because once its clients reconnect to the other servers an
//! election would queue behind them. While it drains client requests, the server orders, forwards
//! and commits as usual. Then it accepts nothing more and marks the log as durable.
//!
//! ```text
//! Running ── stop ──> HandingOver ── it follows, or LEADER_TRANSFER_MS ──> Draining ── all cores drained, or DRAIN_MS ──> Leaving ── settled
//!    └────── stop, with no leadership transfer ──────────────────────────────^
//! ```
//! Both waits have a timeout, because requests may never complete without a leader.

use super::iteration::Pipeline;
use crate::pipeline::effects::{CoreControl, PipelineEffect};
use crate::pipeline::inputs::ClockReading;
use falconer_zab::RoleStatus;

/// Maximum time after the stop for completing client requests. Long enough for an election and the
/// requests queued behind it.
pub const DRAIN_MS: u64 = 2000;
/// The part of that time allowed for a leadership transfer. It is short because the other servers
/// may be stopping too.
const LEADER_TRANSFER_MS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ShutdownStage {
    Running,
    HandingOver { stopped_ms: u64 },
    Draining { stopped_ms: u64, cores_left: usize },
    Leaving,
}

impl Pipeline {
    /// Begins shutdown. The cores will receive [`CoreControl::Leave`].
    pub fn stop(&mut self, now: ClockReading) {
        if self.integrity.has_withdrawn() {
            return;
        }
        if self.sequencer.transfer_before_shutdown() {
            self.stage = ShutdownStage::HandingOver { stopped_ms: now.ms };
        } else {
            self.dismiss_clients(now.ms);
        }
    }

    fn dismiss_clients(&mut self, stopped_ms: u64) {
        self.stage = ShutdownStage::Draining {
            stopped_ms,
            cores_left: self.config.cores,
        };
        self.effects
            .push_back(PipelineEffect::Broadcast(CoreControl::Leave));
    }

    /// Reports that a core has completed all requests and closed its connections.
    pub fn on_shard_drained(&mut self, now: ClockReading) {
        if let ShutdownStage::Draining { cores_left, .. } = &mut self.stage {
            *cores_left -= 1;
        }
        self.advance_shutdown(now);
    }

    pub(super) fn advance_shutdown(&mut self, now: ClockReading) {
        let follows = || {
            matches!(
                self.sequencer.zab().role_status(),
                RoleStatus::Following { serving: true, .. }
            )
        };
        match self.stage {
            ShutdownStage::HandingOver { stopped_ms }
                if follows() || now.ms >= stopped_ms + LEADER_TRANSFER_MS =>
            {
                self.dismiss_clients(stopped_ms)
            }
            ShutdownStage::Draining {
                stopped_ms,
                cores_left,
            } if cores_left == 0 || now.ms >= stopped_ms + DRAIN_MS => {
                self.stage = ShutdownStage::Leaving;
                self.sequencer.leave();
            }
            _ => {}
        }
    }

    /// After [`Pipeline::stop`], returns whether shutdown is complete: a leader has committed its
    /// proposals and notified its followers, all shard messages are delivered, and the log is
    /// marked as durable.
    pub fn is_settled(&self) -> bool {
        let written = self.journal.ready()
            && self.journal.durable().0 == self.journal.appended()
            && self.journal.is_written_down();
        let quiet = self.journal.deadline_ms().is_none() || self.journal.space_low();
        self.stage == ShutdownStage::Leaving
            && written
            && quiet
            && self.sequencer.zab().has_left()
            && self.shard_messages.is_empty()
            && !self.is_busy()
            && self.apply_stage.is_idle()
    }
}
