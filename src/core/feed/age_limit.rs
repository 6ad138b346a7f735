//! Keeps old changes from a consumer that starts at a bare zxid. Anybody can name a zxid, whereas a
//! position shows that a server has issued it at that time, unless it is in the `opening`.
//!
//! The consumer passes over old changes that it would not receive anyway. It gets no position until
//! they are behind it, because it could use that position for other paths.

use super::ChangeHistory;
use falconer_wire::feed::{FeedError, FeedPosition};
use falconer_wire::zxid::Zxid;

/// The state of a consumer that has not reached the recent changes yet.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit {
    /// Changes before this Unix time are old.
    recent_since_ms: i64,
    /// The last old transaction that the consumer would have received.
    withheld: Option<Zxid>,
    /// The position that the consumer has named, until it is judged.
    claimed: Option<FeedPosition>,
}

impl AgeLimit {
    pub(crate) fn new(recent_since_ms: i64, claimed: Option<FeedPosition>) -> AgeLimit {
        AgeLimit {
            recent_since_ms,
            withheld: None,
            claimed,
        }
    }

    /// Returns true if the consumer's position turns out to be one that only a server can issue.
    /// Call before each scan. The answer waits for the changes after the position, because those
    /// that the archive has to rebuild can show that it is in the opening.
    pub(crate) fn is_lifted(&mut self, history: &ChangeHistory) -> bool {
        self.claimed
            .take_if(|claimed| history.covers(claimed.zxid))
            .is_some_and(|claimed| !history.hub().is_computable(claimed))
    }

    pub(crate) fn is_old(&self, time_ms: i64) -> bool {
        time_ms < self.recent_since_ms
    }

    pub(crate) fn withhold(&mut self, zxid: Zxid) {
        self.withheld = Some(zxid);
    }

    /// Call once the old changes have ended. Fails if the feed would have a gap.
    pub(crate) fn finish(self) -> Result<(), FeedError> {
        self.withheld
            .map_or(Ok(()), |oldest| Err(FeedError::TooOld { oldest }))
    }
}
