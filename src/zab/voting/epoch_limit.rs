//! Bounds the epochs that peers may claim, so that a faulty peer cannot exhaust them.
//!
//! The bound grows with time, so a server that has missed very many elections is only delayed.

use crate::context::ZabContext;

/// Maximum number of elections assumed to have been held while this server was down.
const EPOCHS_MISSED_MAX: u64 = 1 << 20;
/// Servers that are restored one by one can start at distant epochs, because their clocks and their
/// old files differ. The clock yields epochs below this until 2057.
const START_EPOCH_MAX: u32 = 1 << 24;
/// Clients read the zxids of later epochs as negative numbers.
const POSITIVE_EPOCH_MAX: u32 = i32::MAX as u32;

#[derive(Clone, Debug)]
pub(crate) struct EpochLimit {
    /// The epoch from which elections are counted.
    from: u32,
    since_ms: u64,
}

impl EpochLimit {
    pub(crate) fn new(promised: u32, now_ms: u64) -> EpochLimit {
        EpochLimit {
            from: promised.max(START_EPOCH_MAX),
            since_ms: now_ms,
        }
    }

    /// Whether `epoch` is reachable by now, at one election per heartbeat.
    fn allows(&self, epoch: u32, now_ms: u64, heartbeat_ms: u64) -> bool {
        let elections = now_ms.saturating_sub(self.since_ms) / heartbeat_ms.max(1);
        epoch < u32::MAX && u64::from(epoch) <= u64::from(self.from) + EPOCHS_MISSED_MAX + elections
    }
}

impl ZabContext {
    pub(crate) fn is_plausible_epoch(&self, epoch: u32) -> bool {
        // A server without data cannot know how old its ensemble is.
        let is_joining = self.is_empty() && epoch <= POSITIVE_EPOCH_MAX;
        is_joining
            || self
                .epoch_limit
                .allows(epoch, self.now_ms, self.config.heartbeat_ms)
    }
}
