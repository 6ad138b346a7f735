//! How a server stops that was told to. While its clients are answered it is the server that it was: it orders, forwards and commits.
//! Then it takes nothing on any more, a leader hands over, and the log says that everything was durable.
//!
//! ```text
//! Running ── stop ──> Answering ── every core has answered its clients, or ANSWERS_MS ──> Leaving ── settled
//! ```
//! Refuses to wait for long: without a leader there may be no answer.

use super::{Now, Pipeline};

/// How long clients are answered before the server leaves all the same: long enough for an election and what waits for it.
pub const ANSWERS_MS: u64 = 2000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Running,
    Answering { until_ms: u64 },
    Leaving,
}

impl Pipeline {
    /// Clients ask for nothing new any more. Each core says [`Pipeline::answered`] when its clients have every answer.
    pub fn stop(&mut self, now: Now) {
        self.stage = Stage::Answering { until_ms: now.ms + ANSWERS_MS };
        self.leave_when_answered(now);
    }

    /// A core has given its clients every answer, and closed their connections. It may have heard of the stop first.
    pub fn answered(&mut self, now: Now) {
        self.cores_answered += 1;
        self.leave_when_answered(now);
    }

    pub(super) fn leave_when_answered(&mut self, now: Now) {
        if let Stage::Answering { until_ms } = self.stage
            && (self.cores_answered == self.config.cores || now.ms >= until_ms)
        {
            self.stage = Stage::Leaving;
            self.node.leave();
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
