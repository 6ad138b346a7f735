//! Every write waits while a large step is applied: a long multi, the removal of a large subtree, the end of a session with many nodes. So a
//! leader orders one at a time, whichever servers they come from, and pauses behind each. Meanwhile the next ones are set aside and
//! everybody else's requests pass them.
//! Refuses to change the order of one session's requests.

use super::super::work;
use super::waiting::ParkedRequest;
use super::*;
use crate::wire::request::Request;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// A large step may be proposed. Nothing is set aside.
    Free,
    /// One is proposed and not applied. If it `ends_session`, the overlay knows nothing of it, and nothing is proposed behind it.
    Step {
        zxid: Zxid,
        nodes: u64,
        ends_session: bool,
    },
    Pause {
        until_ms: u64,
    },
}

impl Node {
    /// The next transaction changes so many nodes. Returns whether that makes it a large step.
    pub(super) fn begin_step(&mut self, zxid: Zxid, nodes: u64, ends_session: bool) -> bool {
        let is_large = nodes >= self.config.large_step_nodes;
        if is_large {
            // Earlier writes need not wait for it.
            self.close_open_batch();
            self.pace = Pace::Step { zxid, nodes, ends_session };
        }
        is_large
    }

    /// The pause is about as long as the step was.
    pub(super) fn pause_if_applied(&mut self, applied: Zxid, now_ms: u64) {
        if let Pace::Step { zxid, nodes, .. } = self.pace
            && zxid <= applied
        {
            self.pace = Pace::Pause { until_ms: now_ms + (nodes * work::NODE).div_ceil(1_000_000) };
        }
    }

    /// When [`Node::tick`] has to end the pause behind a large step; never if there is none.
    pub fn pause_end_ms(&self) -> u64 {
        if let Pace::Pause { until_ms } = self.pace { until_ms } else { u64::MAX }
    }

    pub(super) fn allow_large_step(&mut self) {
        self.pace = Pace::Free;
        self.parked.recall();
    }

    pub(super) fn ends_large_session(&self) -> bool {
        matches!(self.pace, Pace::Step { ends_session: true, .. })
    }

    /// Gives the request back unless it has to let others pass.
    pub(super) fn keep_pace(&mut self, mut request: ParkedRequest, state: &State) -> Option<ParkedRequest> {
        if self.pace == Pace::Free {
            return Some(request);
        }
        request.is_large = request.is_large || nodes_asked(&request.submit(), state) >= self.config.large_step_nodes;
        let is_behind = self.parked.has_aside(request.submit().session) && !mutant!(RequestsPassTheirSession);
        if !request.is_large && !is_behind {
            return Some(request);
        }
        crate::mark!("a request is set aside behind a large step");
        self.parked.set_aside(request);
        // They must leave room for the requests that are to pass them.
        let WaitingConfig { forwarded_bytes_max, parked_bytes_max, .. } = self.config.waiting;
        if self.parked.aside_bytes() > forwarded_bytes_max.min(parked_bytes_max) / 2 && !self.expiry_waits {
            self.allow_large_step();
        }
        None
    }
}

fn nodes_asked(submit: &Submit<'_>, state: &State) -> u64 {
    Request::decode(submit.opcode, submit.body).map_or(0, |request| work::nodes_asked(state, submit.session, &request))
}
