//! The votes and pre-votes that a server has received or granted. `election` acts on them.

use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

/// A peer's response to our pre-vote.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreVoteResponse {
    pub granted: bool,
    /// The peer's disk is admitted, so its vote counts.
    pub member: bool,
    /// The peer is empty, and an operator has declared the ensemble new.
    pub bootstraps: bool,
    pub cluster: u128,
    /// The highest epoch that the peer has promised.
    pub promised: u32,
    pub last: LogPosition,
}

/// The contents of a granted `AckEpoch` message.
#[derive(Clone, Debug)]
pub(crate) struct EpochVote {
    pub attempt: u64,
    /// The voter's disk is admitted, so the vote counts.
    pub member: bool,
    pub disk_id: u128,
    /// The last position of each epoch in the voter's log. The leader finds from it where their
    /// logs diverge.
    pub table: Vec<LogPosition>,
}

impl EpochVote {
    /// Returns the zxid at which the voter's log ends.
    pub(crate) fn last(&self) -> Zxid {
        self.table.last().map_or(Zxid::ZERO, |last| last.zxid)
    }
}

/// A granted pre-vote. Until its holder has had time to campaign, candidates that rank lower by
/// (last zxid, server id) are rejected.
#[derive(Clone, Debug)]
pub(crate) struct PreVoteGrant {
    pub to: (Zxid, u16),
    pub until_ms: u64,
}

impl PreVoteGrant {
    pub(crate) fn holder(&self) -> u16 {
        self.to.1
    }
}
