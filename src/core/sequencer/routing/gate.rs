//! Decides whether the server is open to clients, and which of their requests are still valid.

use crate::handoff::message::FromSequencer;
use falconer_wire::zxid::Zxid;

/// The caller sends [`ClientGate::announcement`] to the shards after each change.
pub(crate) struct ClientGate {
    is_open: bool,
    leaderless_since_ms: Option<u64>,
    /// Incremented when the requests in flight are abandoned. Requests that carry an older one are
    /// ignored.
    generation: u32,
    is_quorum_lost: bool,
    /// The start of the first epoch since startup. Until it is applied, the tree may lack writes
    /// that this server has acknowledged.
    current_from: Option<Zxid>,
}

impl ClientGate {
    pub(crate) fn new(is_open: bool, now_ms: u64) -> ClientGate {
        let current_from = is_open.then_some(Zxid::ZERO);
        ClientGate {
            is_open,
            leaderless_since_ms: Some(now_ms),
            generation: 0,
            is_quorum_lost: false,
            current_from,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn on_epoch(&mut self, epoch: u32) {
        self.current_from.get_or_insert(Zxid::begin(epoch));
    }

    /// Whether the gate is open only for requests that wait for a commit.
    pub(crate) fn is_starting(&self, applied: Zxid) -> bool {
        self.is_open && self.current_from.is_some_and(|from| applied < from)
    }

    pub(crate) fn generation(&self) -> u32 {
        self.generation
    }

    /// Returns how long the server has been without a leader, or `None` if it has one.
    pub(crate) fn leaderless_ms(&self, now_ms: u64) -> Option<u64> {
        self.leaderless_since_ms
            .map(|since_ms| now_ms.saturating_sub(since_ms))
    }

    pub(crate) fn announcement(&self) -> FromSequencer {
        FromSequencer::LeaderGeneration {
            number: self.generation,
            open: self.is_open,
        }
    }

    pub(crate) fn on_leader_lost(&mut self, now_ms: u64) {
        self.leaderless_since_ms = Some(now_ms);
    }

    /// Opens the gate, and returns true if it was closed.
    pub(crate) fn on_leader_found(&mut self) -> bool {
        self.leaderless_since_ms = None;
        !std::mem::replace(&mut self.is_open, true)
    }

    /// Returns a message for the shards when the quorum is lost, and when there is a leader with a
    /// quorum again. An election among connected voters is not a loss, so it turns no client
    /// read-only.
    pub(crate) fn update_quorum(
        &mut self,
        is_leader: bool,
        reaches_quorum: impl FnOnce() -> bool,
    ) -> Option<FromSequencer> {
        let is_lost = match self.leaderless_since_ms {
            Some(_) => self.is_quorum_lost || !reaches_quorum(),
            None => is_leader && !reaches_quorum(),
        };
        (std::mem::replace(&mut self.is_quorum_lost, is_lost) != is_lost)
            .then_some(FromSequencer::Quorum { is_lost })
    }

    pub(crate) fn abandon_requests(&mut self) {
        self.generation = self.generation.wrapping_add(1);
    }

    /// Closes the gate and abandons the requests in flight. Returns true if it was open.
    pub(crate) fn close(&mut self) -> bool {
        self.generation = self.generation.wrapping_add(u32::from(self.is_open));
        std::mem::take(&mut self.is_open)
    }
}
