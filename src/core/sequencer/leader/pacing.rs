//! Pacing of large transactions: long multis, large recursive deletes, and the close of a session
//! with many ephemeral nodes.
//!
//! All writes wait while one is applied, so the leader orders one at a time, whichever server it
//! comes from, and pauses after each. Meanwhile further large requests are deferred and other
//! requests overtake them. Requests of one session are never reordered.

use crate::cost;
use crate::handoff::message::SubmitRequest;
use crate::sequencer::Sequencer;
use crate::sequencer::config::SequencerQueueLimits;
use crate::sequencer::context::SequencerContext;
use crate::sequencer::routing::waiting::ParkedRequest;
use falconer_tree::TreeView;
use falconer_wire::mutant;
use falconer_wire::request::Request;
use falconer_wire::zxid::Zxid;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LargeTxnPacing {
    /// A large transaction may be proposed. No request is deferred.
    Free,
    /// A large transaction is proposed but not applied.
    InFlight {
        zxid: Zxid,
        nodes: u64,
    },
    Pause {
        until_ms: u64,
    },
}

/// Why sessions that are due have not been expired.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpiryBacklog {
    None,
    /// The next one must wait until a large transaction is allowed.
    Paced,
    /// There were more than one loop iteration could handle.
    More,
}

impl Sequencer {
    /// Returns when [`Sequencer::tick`] must end the pause after a large transaction, or `u64::MAX`
    /// if there is no pause.
    pub(crate) fn pause_end_ms(&self) -> u64 {
        if let LargeTxnPacing::Pause { until_ms } = self.cx.pacing {
            until_ms
        } else {
            u64::MAX
        }
    }
}

impl SequencerContext {
    /// Notes that the next transaction asks for `nodes` nodes. Returns whether it is large.
    pub(crate) fn begin_if_large(&mut self, zxid: Zxid, nodes: u64) -> bool {
        let is_large = nodes >= self.config.large_step_nodes;
        if is_large {
            // Earlier writes need not wait for it.
            self.proposals.close();
            self.pacing = LargeTxnPacing::InFlight { zxid, nodes };
        }
        is_large
    }

    /// Corrects the size of the large transaction. One that was rejected needs no pause.
    pub(crate) fn on_large_executed(&mut self, executed: Zxid, changed_nodes: u64) {
        if let LargeTxnPacing::InFlight { zxid, nodes } = &mut self.pacing
            && *zxid == executed
        {
            *nodes = changed_nodes;
        }
    }

    /// Starts the pause once the large transaction is applied. The pause lasts about as long as
    /// applying it took.
    pub(crate) fn pause_if_applied(&mut self, applied: Zxid, now_ms: u64) {
        if let LargeTxnPacing::InFlight { zxid, nodes } = self.pacing
            && zxid <= applied
        {
            self.pacing = LargeTxnPacing::Pause {
                until_ms: now_ms + (nodes * cost::NODE).div_ceil(1_000_000),
            };
        }
    }

    pub(crate) fn allow_large_txn(&mut self) {
        self.pacing = LargeTxnPacing::Free;
        self.parked.recall();
    }

    /// Defers the request if pacing requires it; otherwise returns it.
    pub(crate) fn defer_if_paced(
        &mut self,
        mut request: ParkedRequest,
        state: &TreeView,
    ) -> Option<ParkedRequest> {
        if self.pacing == LargeTxnPacing::Free {
            return Some(request);
        }
        request.is_large = request.is_large
            || nodes_asked(&request.submit(), state) >= self.config.large_step_nodes;
        let is_behind = self.parked.has_deferred(request.submit().session)
            && !mutant!(RequestsPassTheirSession);
        if !request.is_large && !is_behind {
            return Some(request);
        }
        falconer_wire::mark!("request deferred behind a large transaction");
        self.parked.defer(request);
        // Deferred requests must leave queue capacity for those that overtake them.
        let SequencerQueueLimits {
            forwarded_bytes_max,
            parked_bytes_max,
            ..
        } = self.config.waiting;
        if self.parked.deferred_bytes() > forwarded_bytes_max.min(parked_bytes_max) / 2
            && self.expiry != ExpiryBacklog::Paced
        {
            self.allow_large_txn();
        }
        None
    }
}

fn nodes_asked(submit: &SubmitRequest<'_>, state: &TreeView) -> u64 {
    Request::decode(submit.opcode, submit.body).map_or(0, |request| {
        cost::nodes_asked(state, submit.session, &request)
    })
}
