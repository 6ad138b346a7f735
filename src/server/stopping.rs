//! How a server stops that was told to. A leader hands over first, while everything is calm: once its clients are closed they all come to the
//! other servers, and an election would wait behind them. While its clients are answered it is a server like any other: it orders or forwards, and
//! commits. Then it takes nothing on any more, and the log says that everything was durable.
//!
//! ```text
//! Running ── stop ──> HandingOver ── it follows, or HAND_OVER_MS ──> Answering ── every core has answered, or ANSWERS_MS ──> Leaving ── settled
//!    └────── stop, and nobody to hand over to ─────────────────────────^
//! ```
//! Refuses to wait for long: without a leader there may be no answer.

use super::{Effect, Now, Order, Pipeline};
use crate::zab::Standing;

/// How long after the stop clients are answered before the server leaves all the same: long enough for an election and what waits for it.
pub const ANSWERS_MS: u64 = 2000;
/// How long of that they stay for the sake of a hand-over. The others may be stopping, too.
const HAND_OVER_MS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Running,
    HandingOver { stopped_ms: u64 },
    Answering { stopped_ms: u64, cores_left: usize },
    Leaving,
}

impl Pipeline {
    /// The cores will get [`Order::Leave`].
    pub fn stop(&mut self, now: Now) {
        if self.node.make_way() {
            self.stage = Stage::HandingOver { stopped_ms: now.ms };
        } else {
            self.dismiss_clients(now.ms);
        }
    }

    fn dismiss_clients(&mut self, stopped_ms: u64) {
        self.stage = Stage::Answering { stopped_ms, cores_left: self.config.cores };
        self.effects.push_back(Effect::TellAll(Order::Leave));
    }

    /// A core has given its clients every answer, and closed their connections.
    pub fn answered(&mut self, now: Now) {
        if let Stage::Answering { cores_left, .. } = &mut self.stage {
            *cores_left -= 1;
        }
        self.go_on_stopping(now);
    }

    pub(super) fn go_on_stopping(&mut self, now: Now) {
        let follows = || matches!(self.node.standing(), Standing::Following { serving: true, .. });
        match self.stage {
            Stage::HandingOver { stopped_ms } if follows() || now.ms >= stopped_ms + HAND_OVER_MS => self.dismiss_clients(stopped_ms),
            Stage::Answering { stopped_ms, cores_left } if cores_left == 0 || now.ms >= stopped_ms + ANSWERS_MS => {
                self.stage = Stage::Leaving;
                self.node.leave();
            }
            _ => {}
        }
    }

    /// After [`Pipeline::stop`]: a leader has committed what it proposed and said farewell, everything is handed out, and the log
    /// says that everything was durable.
    pub fn is_settled(&self) -> bool {
        let written = self.journal.ready() && self.journal.durable() == self.journal.appended() && self.journal.is_written_down();
        let quiet = self.journal.deadline_ms().is_none() || self.journal.space_low();
        self.stage == Stage::Leaving && written && quiet && self.node.has_left() && self.tidings.is_empty() && !self.is_busy()
    }
}
