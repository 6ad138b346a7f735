//! Keeps old changes from a consumer that starts at a bare zxid. Anybody can name a zxid, whereas a
//! position shows that a server has issued it at that time.
//!
//! The consumer passes over old changes that it would not receive anyway. It gets no position until
//! they are behind it, because it could use that position for other paths.

use falconer_wire::feed::FeedError;
use falconer_wire::zxid::Zxid;

/// The state of a consumer that has not reached the recent changes yet.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit {
    /// Changes before this Unix time are old.
    recent_since_ms: i64,
    /// The last old transaction that the consumer would have received.
    withheld: Option<Zxid>,
}

impl AgeLimit {
    pub(crate) fn new(recent_since_ms: i64) -> AgeLimit {
        AgeLimit {
            recent_since_ms,
            withheld: None,
        }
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
